//! Finds the programs of a release.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use crate::stale::newer_source;

/// The programs of one release.
#[derive(Clone, Debug)]
pub struct Binaries {
    /// What to call it in messages: `ours`, `3.7.5`.
    pub label: String,
    /// The server.
    pub etcd: PathBuf,
    /// The client tool.
    pub etcdctl: PathBuf,
    /// The file tool; missing before 3.5.
    pub etcdutl: Option<PathBuf>,
    /// bbolt's own tool, where it was built with the release.
    pub bbolt: Option<PathBuf>,
}

/// Our programs, built by `cargo xtask test` before the tests that need them.
///
/// Panics if they are missing or older than their sources, because the test would be meaningless.
pub fn ours() -> Binaries {
    let dir = match std::env::var_os("MAINSTAY_BIN_DIR") {
        Some(dir) => PathBuf::from(dir),
        None => up_to_date_dir(),
    };
    let program = |name: &str| {
        let path = dir.join(name);
        assert!(path.exists(), "{} is missing: run `cargo xtask test`, which builds it", path.display());
        path
    };
    Binaries {
        label: "ours".into(),
        etcd: program("etcd"),
        etcdctl: program("etcdctl"),
        etcdutl: Some(program("etcdutl")),
        bbolt: None,
    }
}

/// The flag that `MAINSTAY_NETWORK_THREADS` selects, if the program is our server. A test's own flag overrides it.
pub(crate) fn network_threads_flag(program: &Path) -> Option<String> {
    let threads = std::env::var("MAINSTAY_NETWORK_THREADS").ok()?;
    (program == ours().etcd).then(|| format!("--network-threads={threads}"))
}

/// `cargo test` does not rebuild the binaries of other packages, so this checks them, once for each process.
fn up_to_date_dir() -> PathBuf {
    static NEWER_SOURCE: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
        ["etcd", "etcdctl", "etcdutl"].iter().find_map(|name| newer_source(&built_dir().join(name)))
    });
    if let Some(source) = &*NEWER_SOURCE {
        panic!(
            "{} has changed since the binaries were built: run `cargo build` first, or use `cargo xtask test NAME`",
            source.display()
        );
    }
    built_dir()
}

/// The folder of the profile that the running test was built with.
fn built_dir() -> PathBuf {
    let test = std::env::current_exe().expect("a running test has a path");
    let deps = test.parent().expect("a test lies in a folder");
    let dir =
        if deps.ends_with("deps") { deps.parent().expect("deps lies in the profile's folder") } else { deps };
    dir.to_path_buf()
}

/// The newest patch of each minor that tests compare with.
const NEWEST: [&str; 4] = ["3.7.5", "3.6.18", "3.5.37", "3.4.23"];

/// The programs of a Go release that `cargo xtask peers` has built. `3.7` means its newest patch, `3.7.3`
/// exactly that one.
///
/// If they are missing, prints that the test is skipped and returns `None`. In CI (`CI=true`) it panics.
pub fn go_release(version: &str) -> Option<Binaries> {
    let newest =
        NEWEST.iter().find(|newest| newest.rsplit_once('.').is_some_and(|(minor, _)| minor == version));
    let version = newest.copied().unwrap_or(version);
    let found = if version == "3.4.23" { debian() } else { cached(version) };
    if found.is_none() {
        crate::skip(&format!("upstream etcd {version} is not installed; run `cargo xtask peers`"));
    }
    found
}

/// A tool that `.ci/run` installs in this directory of the cache, or else the one on the `PATH`.
///
/// If it is missing, prints that the test is skipped and returns `None`. In CI (`CI=true`) it panics.
pub fn installed(directory: &str, tool: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let cached = cache().map(|cache| cache.join(directory).join("bin"));
    let mut candidates = cached.into_iter().chain(std::env::split_paths(&path)).map(|bin| bin.join(tool));
    let found = candidates.find(|binary| binary.is_file());
    if found.is_none() {
        crate::skip(&format!("{tool} is not installed; .ci/run shows how to install it"));
    }
    found
}

fn cache() -> Option<PathBuf> {
    std::env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| std::env::var_os("HOME").map(|home| Path::new(&home).join(".cache")))
}

fn cached(version: &str) -> Option<Binaries> {
    let dir = cache()?.join("etcd-peers").join(version);
    let program = |name: &str| Some(dir.join(name)).filter(|path| path.exists());
    Some(Binaries {
        label: version.into(),
        etcd: program("etcd")?,
        etcdctl: program("etcdctl")?,
        etcdutl: program("etcdutl"),
        bbolt: program("bbolt"),
    })
}

fn debian() -> Option<Binaries> {
    let program = |name: &str| Some(Path::new("/usr/bin").join(name)).filter(|path| path.exists());
    Some(Binaries {
        label: "3.4.23".into(),
        etcd: program("etcd")?,
        etcdctl: program("etcdctl")?,
        etcdutl: None,
        bbolt: None,
    })
}
