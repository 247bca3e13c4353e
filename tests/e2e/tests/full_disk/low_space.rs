//! Disks that have little free space, or report none, but are not full. The member must work normally.
//!
//! Regression: XFS wants free space for the whole range of `fallocate`, and the first commit reserved the whole
//! database file again. With less free space than the size of the database, every write was rejected.

use std::path::Path;

use api::etcdserverpb as pb;
use disk::Disk;
use disk::os::OsDisk;
use e2e::rpc::Link;
use e2e::small_disk::FileSystem;
use harness::{Cluster, Member, Options, ours, run};

use super::{Acknowledged, Setup, alarms, check, put_all, start_again, wait};

/// Values that make a database of about [`DATABASE_MEGABYTES`].
const VALUES: usize = 200;
const DATABASE_MEGABYTES: u64 = 60;

/// Enough for the database's reserve and for a few writes, but far less than the database. With copy-on-write, the
/// pages that a defragmentation moves need space as well.
fn spare_megabytes(setup: &Setup) -> u64 {
    if setup.file_system == FileSystem::Btrfs { 32 + 2 * DATABASE_MEGABYTES } else { 32 }
}

/// Checks that writes, compaction, defragmentation and snapshots work, and that nothing is lost.
fn works_normally(member: &Member, acknowledged: &mut Acknowledged) {
    wait(async {
        let link = Link::new(&member.client_url());
        for round in 0..2 {
            acknowledged.extend(put_all(&link, round * 3..round * 3 + 3).await);
            let revision = *acknowledged.values().max().expect("values were written");
            link.call(pb::CompactionRequest { revision, physical: true }).await.expect("compaction works");
            link.call(pb::DefragmentRequest {}).await.expect("defragmentation works");
        }
        let mut snapshot = link.stream(pb::SnapshotRequest {}).await.expect("a snapshot starts");
        while snapshot.message().await.expect("the snapshot is complete").is_some() {}
        assert_eq!(alarms(&link).await, []);
        check(&link, acknowledged).await;
    });
}

fn stopped_after_writing(member: &mut Member, values: usize) -> Acknowledged {
    let acknowledged = wait(async { put_all(&Link::new(&member.client_url()), 0..values).await });
    assert_eq!(member.stop(), Some(0));
    acknowledged
}

pub(crate) fn a_restart_needs_no_space_for_the_existing_database(setup: &Setup) {
    setup.disk.leave(200);
    let mut member = setup.database_on_disk(&[]);
    let mut acknowledged = stopped_after_writing(&mut member, VALUES);
    setup.disk.leave(spare_megabytes(setup));
    start_again(&mut member);
    works_normally(&member, &mut acknowledged);
}

/// Regression: one step of growth could take all free space. Then a `.snap` file raised the alarm, and on btrfs the
/// member exited at the next overwrite.
pub(crate) fn growth_ahead_of_need_leaves_free_space(setup: &Setup) {
    let mut member = setup.database_on_disk(&[]);
    wait(async {
        let link = Link::new(&member.client_url());
        put_all(&link, 0..VALUES / 2).await;
        link.call(pb::DefragmentRequest {}).await.expect("defragmentation works");
    });
    assert_eq!(member.stop(), Some(0));
    setup.disk.leave(20);
    let len = || std::fs::metadata(setup.database()).expect("it exists").len();
    let before = len();
    start_again(&mut member);
    wait(async {
        let link = Link::new(&member.client_url());
        put_all(&link, 0..1).await;
        link.call(pb::HashRequest {}).await.expect("the write is in the database");
    });
    assert!(len() < before + (10 << 20), "it grew from {before} to {} bytes", len());
}

/// Upstream grows its database by truncation, and `cp` and `tar` can turn zeros into holes.
pub(crate) fn a_sparse_database_may_be_longer_than_the_free_space(setup: &Setup) {
    setup.disk.leave(200);
    let mut member = setup.database_on_disk(&[]);
    let mut acknowledged = stopped_after_writing(&mut member, VALUES);
    let database = std::fs::File::options().write(true).open(setup.database()).expect("it exists");
    let in_use = database.metadata().expect("it is open").len().min(64 << 20);
    database
        .set_len(in_use)
        .and_then(|()| database.set_len(in_use + (200 << 20)))
        .expect("it can be resized");
    setup.disk.leave(spare_megabytes(setup));
    start_again(&mut member);
    works_normally(&member, &mut acknowledged);
}

/// The current segment ends in a small hole, and its unused part is larger than the free space.
pub(crate) fn a_restart_needs_no_space_for_the_existing_wal(setup: &Setup) {
    setup.disk.leave(100);
    let mut member = setup.wal_on_disk(&[]);
    let mut acknowledged = stopped_after_writing(&mut member, 10);
    let segment = setup.disk.path().join("wal/0000000000000000-0000000000000000.wal");
    let segment = std::fs::File::options().write(true).open(segment).expect("it exists");
    let len = segment.metadata().expect("it is open").len();
    segment.set_len(len - (4 << 20)).and_then(|()| segment.set_len(len)).expect("it can be resized");
    setup.disk.leave(spare_megabytes(setup));
    start_again(&mut member);
    works_normally(&member, &mut acknowledged);
}

pub(crate) fn a_restore_needs_space_for_one_copy(setup: &Setup) {
    let (binaries, scratch) = (ours(), setup.scratch.path());
    let source = Member::start(&binaries, &scratch.join("source"), Options::default());
    let mut acknowledged = wait(async { put_all(&Link::new(&source.client_url()), 0..VALUES).await });
    let snapshot = scratch.join("snapshot.db").display().to_string();
    run(&binaries.etcdctl, &["--endpoints", &source.endpoint(), "snapshot", "save", &snapshot]).ok();
    drop(source);

    setup.disk.leave(DATABASE_MEGABYTES + spare_megabytes(setup));
    let wal_dir = format!("--wal-dir={}", scratch.join("wal").display());
    let data = setup.disk.path().join("data");
    let options = Options { flags: vec![wal_dir.clone()], ..Options::default() };
    let mut member = Member::place(&binaries, &scratch.join("data"), options);
    let flags = [
        wal_dir,
        format!("--data-dir={}", data.display()),
        format!("--initial-cluster=m0={}", member.peer_url()),
        format!("--initial-advertise-peer-urls={}", member.peer_url()),
    ];
    let command = ["snapshot", "restore", &snapshot, "--name=m0"];
    run(
        binaries.etcdutl.as_ref().expect("ours has one"),
        &[&command[..], &flags.each_ref().map(String::as_str)].concat(),
    )
    .ok();
    setup.disk.link_data_dir(member.data_dir());
    member.start_again();
    works_normally(&member, &mut acknowledged);
}

pub(crate) fn a_snapshot_from_the_leader_needs_space_for_one_copy(setup: &Setup) {
    setup.disk.leave(DATABASE_MEGABYTES + spare_megabytes(setup));
    joins_by_snapshot(setup, VALUES);
}

/// Regression: a member took zero available blocks for a full disk, and never accepted the leader's snapshot.
pub(crate) fn zero_available_blocks_are_not_a_full_disk(setup: &Setup) {
    setup.disk.leave(0);
    let free = OsDisk.free_bytes(setup.disk.path()).expect("it is mounted");
    assert!(free > 256 << 20, "{free} bytes are free");
    joins_by_snapshot(setup, 30);
}

/// The reserve must not hide a disk that is full, or the member would clear its alarm too early.
pub(crate) fn a_full_disk_reports_no_free_space(setup: &Setup) {
    setup.disk.leave(8);
    if setup.file_system == FileSystem::Ext4WithReserve {
        let reserve = OsDisk.free_bytes(setup.disk.path()).expect("it is mounted");
        let file = OsDisk.open(&setup.disk.path().join("reserve"), disk::OpenMode::Create, 0o600);
        file.and_then(|file| file.allocate(0, reserve - (4 << 20)))
            .expect("the reported space can be allocated");
    }
    setup.disk.fill_up();
    let free = OsDisk.free_bytes(setup.disk.path()).expect("it is mounted");
    assert!(free < 2 << 20, "{free} bytes are free");
}

/// A new member with its database on the disk receives a snapshot, is promoted, and works.
fn joins_by_snapshot(setup: &Setup, values: usize) {
    let (binaries, dir) = (ours(), setup.scratch.path().join("cluster"));
    let mut cluster =
        Cluster::start(&[&binaries], &dir, &["--snapshot-count=10", "--snapshot-catchup-entries=5"]);
    let mut acknowledged =
        wait(async { put_all(&Link::new(&cluster.member(0).client_url()), 0..values).await });
    let new = cluster.join_after(&binaries, true, |member| link_snap_dir(setup, member.data_dir()));
    cluster
        .until("the snapshot is applied", |cluster| cluster.member(new).log().contains("applied snapshot"));
    cluster.until("the new member serves", |cluster| cluster.field(new, "MemberID").is_some());
    cluster.retry(&["member", "promote", &format!("{:x}", cluster.id(new))]);
    cluster.member_mut(new).wait_until_ready();
    cluster.agree();
    works_normally(cluster.member(new), &mut acknowledged);
}

/// All members of a test cluster have the same flags, so `--wal-dir` cannot keep the WAL off the disk.
fn link_snap_dir(setup: &Setup, data_dir: &Path) {
    std::fs::create_dir_all(data_dir.join("member")).expect("scratch is writable");
    setup.disk.link_data_dir(&data_dir.join("member/snap"));
}
