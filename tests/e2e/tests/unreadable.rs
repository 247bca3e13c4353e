//! Blocks that a real file system cannot read. They used to end the server and the tools with SIGBUS.

use e2e::small_disk::{FileSystem, Small};
use harness::{Cluster, Member, Options, ours, run};

const MARKER: &str = "<marked value>";

/// Its marker is not in the first page of a leaf.
fn value() -> String {
    format!("{0}{MARKER}{0}", "x".repeat(9_000))
}

#[test]
fn the_tools_and_the_server_recover_from_an_unreadable_block() {
    let scratch = tempfile::tempdir().unwrap();
    let Some(btrfs) = Small::mount(FileSystem::Btrfs, scratch.path().join("btrfs"), 500) else { return };
    let path = |name: &str| scratch.path().join(name).display().to_string();
    let (dir, wal, db) = (path("m"), path("wal"), path("m/member/snap/db"));
    btrfs.link_data_dir(dir.as_ref());
    let options = Options { flags: vec![format!("--wal-dir={wal}")], ..Options::default() };
    let mut member = Member::start(&ours(), dir.as_ref(), options);
    run(&ours().etcdctl, &["--endpoints", &member.endpoint(), "put", "key", &value()]).ok();
    member.stop();
    btrfs.make_unreadable(db.as_ref(), MARKER);

    let etcdutl = ours().etcdutl.unwrap();
    for arguments in [
        &["check", &dir, "--wal-dir", &wal][..],
        &["defrag", "--data-dir", &dir],
        &["hashkv", &db],
        &["snapshot", "status", &db],
    ] {
        let output = run(&etcdutl, arguments);
        let text = format!("{}{}", output.stdout, output.stderr);
        assert!(output.code != 0 && text.contains("unreadable block"), "{arguments:?}: {output:?}");
    }
    run(&etcdutl, &["repair", &dir, "--wal-dir", &wal, "--output-dir", &path("repaired"), "--yes"]).ok();
    member.start_again();
    assert!(member.log().contains("unreadable block"), "{}", member.log());
    for member in [member, Member::start(&ours(), path("repaired").as_ref(), Options::default())] {
        assert!(
            run(&ours().etcdctl, &["--endpoints", &member.endpoint(), "get", "key"]).ok().contains(&value())
        );
    }
}

#[test]
fn a_member_without_checksums_repairs_a_database_that_is_truncated_while_it_runs() {
    let (scratch, ours) = (tempfile::tempdir().unwrap(), ours());
    let mut cluster = Cluster::start(&[&ours; 3], scratch.path(), &["--database-checksums=false"]);
    cluster.retry(&["put", "key", &value()]);
    cluster.agree();
    // After a restart, the value is read from the file.
    cluster.member_mut(0).stop();
    cluster.member_mut(0).start_again();
    let db = cluster.member(0).data_dir().join("member/snap/db");
    std::fs::File::options().write(true).open(db).unwrap().set_len(0).unwrap();
    cluster.until("the repair", |cluster| {
        let read = cluster.ctl_on(0, &["get", "key"]);
        assert!(read.code != 0 || read.stdout.contains(&value()), "{read:?}");
        read.code == 0 && cluster.member(0).log().contains("repaired the database")
    });
}
