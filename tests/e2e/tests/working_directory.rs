//! Relative directories in the container image, which runs in `/` where upstream's runs in `/var/lib/etcd`.

use std::path::Path;

use harness::{PATIENCE, Process, free_port, lone_member, ours, run};

/// Starts a member in this working directory and runs one `etcdctl` command. Returns its output and the member's log.
fn run_in(dir: &Path, command: &[&str]) -> (String, String) {
    let [client, peer] = [free_port(), free_port()];
    let log = dir.join(format!("{client}.log"));
    let [client, peer] = [client, peer].map(|port| format!("http://127.0.0.1:{port}"));
    let mut flags = lone_member(Path::new("data"), &client, &peer);
    flags.push("--wal-dir=wal".into());
    let mut member = Process::start(&ours().etcd, &flags, &log);
    member.wait_for("ready to serve client requests", PATIENCE);
    (run(&ours().etcdctl, &[&["--endpoints", &client], command].concat()).ok(), member.log())
}

/// After a change from upstream's image, the member started an empty store outside its volume.
#[test]
fn the_location_with_data_is_used_and_a_second_one_is_reported() {
    let scratch = tempfile::tempdir().unwrap();
    let (root, volume) = (scratch.path(), scratch.path().join("var/lib/etcd"));
    run_in(root, &["put", "k", "root"]);
    std::fs::create_dir_all(&volume).unwrap();
    run_in(&volume, &["put", "k", "volume"]);

    let (found, log) = run_in(root, &["get", "k"]);
    assert_eq!(found, "k\nroot\n");
    assert!(log.contains(r#""ignored-dir":"/var/lib/etcd/data""#), "{log}");

    for name in ["data", "wal"] {
        std::fs::remove_dir_all(root.join(name)).unwrap();
    }
    assert_eq!(run_in(root, &["get", "k"]).0, "k\nvolume\n");
}
