//! Builds Kubernetes' tests from its Go modules, and gives each the files that it expects.
//!
//! All packages are built in one module, so that what they share is compiled once. In it, `tests/conformance/launcher`
//! replaces both the test server of `k8s.io/apiserver` and etcd's server module. No test file is changed.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::peers;
use crate::shell::{Cmd, Doing, Failure, Result, root};

pub(super) const RELEASE: &str = "1.37.2";

const MODULE: &str = "k8s.io/kubernetes";
const APISERVER: &str = "k8s.io/apiserver";
const ETCD_SERVER: &str = "go.etcd.io/etcd/server/v3";

pub(super) const TEST_SERVER: &str = "tests/conformance/launcher/testserver/launcher.go";
pub(super) const EMBED: &str = "tests/conformance/launcher/embed/config.go";

/// A Go package whose tests are one suite.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Package {
    pub(super) suite: &'static str,
    module: &'static str,
    dir: &'static str,
    /// What its tests cover, for the page.
    pub(super) subject: &'static str,
}

impl Package {
    pub(super) fn import_path(&self) -> String {
        format!("{}/{}", self.module, self.dir)
    }
}

pub(super) const PACKAGES: &[Package] = &[
    Package {
        suite: "storage-etcd3",
        module: APISERVER,
        dir: "pkg/storage/etcd3",
        subject: "Reads, writes, pagination, watches, leases and compaction",
    },
    Package {
        suite: "storage-cacher",
        module: APISERVER,
        dir: "pkg/storage/cacher",
        subject: "The watch cache",
    },
    Package {
        suite: "storage-factory",
        module: APISERVER,
        dir: "pkg/storage/storagebackend/factory",
        subject: "Connections, TLS and health checks",
    },
    Package {
        suite: "storage-registry",
        module: APISERVER,
        dir: "pkg/registry/generic/registry",
        subject: "Creating, updating and deleting objects",
    },
    Package {
        suite: "integration-etcd",
        module: MODULE,
        dir: "test/integration/etcd",
        subject: "The key and encoding of every stored resource",
    },
    Package {
        suite: "integration-apiserver",
        module: MODULE,
        dir: "test/integration/apiserver",
        subject: "The API server, including pagination, large objects and conflicting patches",
    },
    Package {
        suite: "integration-apimachinery",
        module: MODULE,
        dir: "test/integration/apimachinery",
        subject: "Watches, their restarts and their timeouts",
    },
    Package {
        suite: "integration-transformation",
        module: MODULE,
        dir: "test/integration/controlplane/transformation",
        subject: "Encryption at rest",
    },
];

/// The modules and directories in which the API servers of the tests find their certificates.
const CERTIFICATES: [(&str, &str); 2] = [
    (MODULE, "cmd/kube-apiserver/app/testing/testdata"),
    ("k8s.io/apiextensions-apiserver", "pkg/cmd/server/testing/testdata"),
];

/// The version of the modules that Kubernetes publishes from its `staging` directory.
pub(super) fn staging_version() -> String {
    RELEASE.replacen("1.", "v0.", 1)
}

/// The name of the cached build. It changes with the launcher and the packages, so a stale build is never used.
pub(super) fn build_name() -> Result<String> {
    let mut hasher = DefaultHasher::new();
    (super::read(TEST_SERVER)?, super::read(EMBED)?).hash(&mut hasher);
    PACKAGES.iter().for_each(|package| (package.suite, package.import_path()).hash(&mut hasher));
    Ok(format!("kubernetes-suites-{RELEASE}-{:016x}", hasher.finish()))
}

/// Writes a test binary for each package into `dir`, and their data into `dir/fixtures`.
pub(super) fn build(dir: &Path) -> Result<()> {
    peers::need_go().doing("building Kubernetes' tests needs Go 1.26 or newer")?;
    eprintln!("building the tests of Kubernetes {RELEASE}; this happens once and can take half an hour");
    let source = dir.join("source");
    write_module(&source)?;
    for package in PACKAGES {
        eprintln!("building {}", package.import_path());
        let build = go(&source).args(["test", "-c", "-vet=off", "-ldflags=-s -w", "-o"]);
        build.args([dir.join(package.suite)]).args([package.import_path()]).output()?;
    }

    let fixtures = dir.join("fixtures");
    let field = |module: &str, field: &str| {
        let value = go(&source).args(["list", "-m", "-f", &format!("{{{{.{field}}}}}"), module]).output()?;
        Ok::<_, Failure>(value.trim_end().to_owned())
    };
    for (module, path) in CERTIFICATES {
        // The servers derive the directory from the path of their source file, which `-trimpath` writes in this form.
        let trimmed = format!("{module}@{}/{path}", field(module, "Version")?);
        copy(&Path::new(&field(module, "Dir")?).join(path), &fixtures.join(trimmed))?;
    }
    let objects = Path::new(&field("k8s.io/api", "Dir")?).join("testdata");
    copy(&objects, &fixtures.join("staging/src/k8s.io/api/testdata"))?;
    std::fs::remove_dir_all(&source).doing(source.display())
}

/// `-trimpath` lets Go's build cache serve a build in another directory. Debug information would only slow the build.
fn go(source: &Path) -> Cmd {
    let flags = "-mod=mod -buildvcs=false -trimpath -gcflags=all=-dwarf=false";
    Cmd::new("go").dir(source).env("GOFLAGS", flags).env("CGO_ENABLED", "0")
}

fn write_module(source: &Path) -> Result<()> {
    let write = |path: &str, text: &str| std::fs::write(source.join(path), text).doing(path);
    std::fs::create_dir_all(source).doing(source.display())?;
    write("go.mod", "module suites\n")?;
    let download = |module: String| {
        go(source).args(["mod", "download", &module]).output()?;
        let dir = go(source).args(["list", "-m", "-f", "{{.Dir}}", &module]).output()?;
        Ok::<_, Failure>(PathBuf::from(dir.trim_end()))
    };
    let upstream = download(format!("{MODULE}@v{RELEASE}"))?.join("go.mod");
    let upstream = std::fs::read_to_string(&upstream).doing(upstream.display())?;

    copy(&download(format!("{APISERVER}@{}", staging_version()))?, &source.join("apiserver"))?;
    let test_server = source.join("apiserver/pkg/storage/etcd3/testserver");
    std::fs::remove_dir_all(&test_server).doing(test_server.display())?;
    copy(&root().join(TEST_SERVER), &test_server.join("launcher.go"))?;
    copy(&root().join(EMBED), &source.join("etcd-server/embed/config.go"))?;
    write("etcd-server/go.mod", &format!("module {ETCD_SERVER}\n\ngo 1.26\n"))?;
    write("go.mod", &go_mod(&upstream))
}

/// Kubernetes' own `go.mod` takes the staging modules from directories that its published module lacks.
fn go_mod(upstream: &str) -> String {
    let mut text = format!(
        "module suites\n\ngo 1.26.0\n\nrequire {MODULE} v{RELEASE}\n\n\
         replace {APISERVER} => ./apiserver\nreplace {ETCD_SERVER} => ./etcd-server\n"
    );
    let staged = upstream.lines().filter_map(|line| Some(line.split_once(" => ./staging/")?.0.trim()));
    for module in staged.filter(|module| *module != APISERVER) {
        text += &format!("replace {module} => {module} {}\n", staging_version());
    }
    text
}

/// The copy is writable, unlike the files in Go's module cache.
fn copy(from: &Path, to: &Path) -> Result<()> {
    let parent = to.parent().expect("the copy is inside a directory");
    std::fs::create_dir_all(parent).doing(parent.display())?;
    Cmd::new("cp").args(["-R", "--no-preserve=mode"]).args([from, to]).output().map(drop)
}

/// Lays out `scratch` like Kubernetes' repository, and returns the directory in which the tests of `package` run.
pub(super) fn lay_out(package: &Package, fixtures: &Path, scratch: &Path) -> Result<PathBuf> {
    // An API server adds a certificate if it finds none for its address, so tests cannot share these.
    copy(&fixtures.join("k8s.io"), &scratch.join("k8s.io"))?;
    let dir = scratch.join(package.dir);
    std::fs::create_dir_all(&dir)
        .and_then(|()| symlink(fixtures.join("staging"), scratch.join("staging")))
        .doing(scratch.display())?;
    Ok(dir)
}

/// Makes the tests start the `etcd` in `binaries`, and find the certificates in `scratch`.
pub(super) fn set_environment(command: &mut Command, binaries: &Path, scratch: &Path) -> Result<()> {
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let path =
        std::env::join_paths([binaries.to_owned()].into_iter().chain(std::env::split_paths(&inherited)));
    command.env("PATH", path.doing(binaries.display())?);
    command.env("TEST_SRCDIR", scratch).env("TEST_WORKSPACE", ".");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staging_modules_come_from_their_releases_except_the_one_with_the_launcher() {
        let upstream = "require (\n\tk8s.io/api v0.0.0\n)\n\nreplace (\n\
                        \tk8s.io/api => ./staging/src/k8s.io/api\n\
                        \tk8s.io/apiserver => ./staging/src/k8s.io/apiserver\n)\n";
        let text = go_mod(upstream);
        let expected = [
            "replace k8s.io/apiserver => ./apiserver".to_owned(),
            "replace go.etcd.io/etcd/server/v3 => ./etcd-server".to_owned(),
            format!("replace k8s.io/api => k8s.io/api v0{}", &RELEASE[1..]),
        ];
        assert_eq!(text.lines().filter(|line| line.starts_with("replace")).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_binary_under_test_precedes_any_other_etcd() {
        let mut command = Command::new("test");
        set_environment(&mut command, Path::new("/under-test"), Path::new("/scratch")).unwrap();
        let path = command.get_envs().find(|(name, _)| *name == "PATH").unwrap().1.unwrap();
        assert_eq!(std::env::split_paths(path).next().unwrap(), Path::new("/under-test"));
    }
}
