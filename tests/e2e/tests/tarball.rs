//! The programs of `cargo xtask dist` run where there is nothing else, and where the system names other sources of names.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use harness::{Process, free_port, lone_member, ran_in_a_namespace, run};

/// The tarball of this version.
fn tarball() -> Option<PathBuf> {
    e2e::dist::made(&format!("etcd-v{}-linux-", api::version::TRACKED), ".tar.gz")
}

/// A root folder with the three programs and nothing else.
fn root_of(tarball: &Path, scratch: &Path) -> PathBuf {
    let root = scratch.join("root");
    std::fs::create_dir(&root).expect("scratch is writable");
    let unpacked = Command::new("tar")
        .arg("-xzf")
        .arg(tarball)
        .arg("-C")
        .arg(&root)
        .args(["--strip-components=1", "--wildcards", "*/etcd", "*/etcdctl", "*/etcdutl"])
        .status()
        .expect("tar starts");
    assert!(unpacked.success());
    root
}

/// The root folder of the image that lies beside the tarball.
fn root_of_image(tarball: &Path, scratch: &Path) -> PathBuf {
    let name = tarball.file_name().expect("it is a file").to_string_lossy().replace(".tar.gz", ".image.tar");
    let (layout, root) = (scratch.join("layout"), scratch.join("root"));
    let unpack = |what: &Path, to: &Path| {
        std::fs::create_dir_all(to).expect("scratch is writable");
        let status = Command::new("tar").arg("-xf").arg(what).arg("-C").arg(to).status().expect("tar starts");
        assert!(status.success(), "{}", what.display());
    };
    unpack(&tarball.with_file_name(name), &layout);
    let read = |path: &str| -> serde_json::Value {
        let text = std::fs::read(layout.join(path)).expect("the layout has it");
        serde_json::from_slice(&text).expect("it is JSON")
    };
    let list = read("manifest.json");
    unpack(&layout.join(list[0]["Layers"][0].as_str().expect("a layer")), &root);
    let config = read(list[0]["Config"].as_str().expect("a configuration"));
    assert_eq!(config["config"]["Cmd"][0], "/usr/local/bin/etcd");
    // `index.json`, the other entry to the layout, leads to the same layer.
    let index = read("index.json");
    let digest =
        index["manifests"][0]["digest"].as_str().expect("a digest").replace("sha256:", "blobs/sha256/");
    let layer = &read(&digest)["layers"][0]["digest"];
    assert!(
        list[0]["Layers"][0].as_str().is_some_and(|path| path.ends_with(&layer.as_str().unwrap_or("-")[7..]))
    );
    root
}

fn chroot() -> &'static Path {
    let places = ["/usr/sbin/chroot", "/usr/bin/chroot", "/bin/chroot"];
    places.into_iter().map(Path::new).find(|path| path.exists()).expect("chroot is installed")
}

/// A development build is linked dynamically.
fn add_libraries(root: &Path) {
    for program in ["etcd", "etcdctl", "etcdutl"] {
        let listing = run(Path::new("ldd"), &[&*root.join(program).to_string_lossy()]).stdout;
        for library in listing.split_whitespace().filter(|word| word.starts_with('/')) {
            run(Path::new("install"), &["-D", library, &format!("{}{library}", root.display())]).ok();
        }
    }
}

#[test]
fn binaries_need_only_the_libraries_that_they_link() {
    run_in_empty_root(add_libraries);
}

#[test]
fn release_binaries_need_no_libraries() {
    run_in_empty_root(|_| {});
}

#[test]
fn stripped_binaries_have_matching_debug_symbols() {
    let Some(tarball) = tarball() else { return };
    let name = tarball.file_name().expect("it is a file").to_string_lossy();
    let platform = &name[name.find("-linux-").expect("it names its platform")..];
    let archive =
        format!("mainstay-v{}{}", env!("CARGO_PKG_VERSION"), platform.replace(".tar", ".debug.tar"));
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let root = root_of(&tarball, scratch.path());
    let text = |path: &Path| path.to_string_lossy().into_owned();
    run(Path::new("tar"), &["-xzf", &text(&tarball.with_file_name(archive)), "-C", &text(&root)]).ok();

    let readelf =
        |flag: &str, file: &str| run(Path::new("readelf"), &["-W", flag, &text(&root.join(file))]).ok();
    let build_id = |file: &str| {
        let notes = readelf("--notes", file);
        let id = notes.split_once("Build ID: ").and_then(|(_, rest)| rest.split_whitespace().next());
        id.expect("it has a build id").to_owned()
    };
    let segments = |file: &str| {
        let headers = readelf("--program-headers", file);
        headers.lines().filter(|line| line.contains(" LOAD ")).map(str::to_owned).collect::<Vec<_>>()
    };
    for program in ["etcd", "etcdctl", "etcdutl"] {
        assert!(!segments(program).is_empty());
        let sections = readelf("--sections", program);
        assert!(!sections.contains(".symtab") && !sections.contains(".debug_info"), "{sections}");
        let (id, link) = (build_id(program), format!("{program}.debug"));
        assert!(readelf("--string-dump=.gnu_debuglink", program).contains(&link));
        for symbols in [link, format!(".build-id/{}/{}.debug", &id[..2], &id[2..])] {
            assert_eq!(build_id(&symbols), id);
            assert_eq!(segments(&symbols), segments(program), "perf maps addresses to names with these");
            assert!(readelf("--sections", &symbols).contains(".symtab"), "{symbols}");
        }
    }
}

fn run_in_empty_root(prepare: fn(&Path)) {
    let Some(tarball) = tarball() else { return };
    if ran_in_a_namespace() {
        return;
    }
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let root = root_of(&tarball, scratch.path());
    prepare(&root);
    let inside = root.to_str().expect("scratch has a plain name");
    let (client, peer) = (free_port(), free_port());
    let urls = [client, peer].map(|port| format!("http://localhost:{port}"));
    let mut arguments = vec![inside.to_owned(), "/etcd".to_owned()];
    arguments.extend(lone_member(Path::new("/data"), &urls[0], &urls[1]));
    let mut member = Process::start(chroot(), &arguments, &scratch.path().join("log"));
    member.wait_for("ready to serve client requests", Duration::from_secs(30));

    let tool = |endpoint: &str, words: &[&str]| {
        let endpoints = format!("--endpoints={endpoint}:{client}");
        run(chroot(), &[&[inside, "/etcdctl", "--command-timeout=5s", &endpoints], words].concat())
    };
    assert_eq!(tool("127.0.0.1", &["put", "a", "b"]).ok(), "OK\n");
    assert_eq!(tool("127.0.0.1", &["get", "a", "--print-value-only"]).ok(), "b\n");
    tool("127.0.0.1", &["snapshot", "save", "/copy.db"]).ok();
    let status = run(chroot(), &[inside, "/etcdutl", "snapshot", "status", "/copy.db", "-w", "fields"]).ok();
    assert!(status.contains("\"Revision\" : 2"), "{status}");

    // A static program cannot use this source of names. It must skip it, even if the library
    // of that source is broken.
    std::fs::create_dir_all(root.join("etc")).expect("the root is writable");
    std::fs::create_dir_all(root.join("lib64")).expect("the root is writable");
    std::fs::write(root.join("etc/nsswitch.conf"), "hosts: resolve files dns\n")
        .expect("the root is writable");
    std::fs::write(root.join("etc/hosts"), "127.0.0.1 member.test\n").expect("the root is writable");
    std::fs::write(root.join("lib64/libnss_resolve.so.2"), "no library").expect("the root is writable");
    assert_eq!(tool("member.test", &["get", "a", "--print-value-only"]).ok(), "b\n");
    let unknown = tool("nobody.test", &["get", "a"]);
    assert_eq!(unknown.code, 1);
    assert!(unknown.stderr.contains("lookup nobody.test"), "{}", unknown.stderr);
}

#[test]
fn the_image_starts_a_member() {
    let Some(tarball) = tarball() else { return };
    if ran_in_a_namespace() {
        return;
    }
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let root = root_of_image(&tarball, scratch.path());
    let inside = root.to_str().expect("scratch has a plain name");
    let (client, peer) = (free_port(), free_port());
    let urls = [client, peer].map(|port| format!("http://localhost:{port}"));
    let mut arguments = vec![inside.to_owned(), "/usr/local/bin/etcd".to_owned()];
    arguments.extend(lone_member(Path::new("/var/lib/etcd"), &urls[0], &urls[1]));
    let mut member = Process::start(chroot(), &arguments, &scratch.path().join("log"));
    member.wait_for("ready to serve client requests", Duration::from_secs(30));
    let endpoints = format!("--endpoints=127.0.0.1:{client}");
    let put = run(chroot(), &[inside, "/usr/local/bin/etcdctl", &endpoints, "put", "a", "b"]);
    assert_eq!(put.ok(), "OK\n");
}
