//! The scrubber on a member's files in memory, while they are written, purged and corrupted.

use std::sync::Arc;

use api::raftpb;
use bolt::{Batch, Op};
use disk::mem::MemDisk;
use prost::Message;

use super::*;
use crate::bootstrap::{self, Recovered, StorageOptions};

const INTERVAL_NS: u64 = 1_000 * SECOND;
static VALUE: [u8; 30_000] = [b'v'; 30_000];
/// Entries that fill a segment, which then takes two steps.
const ENTRIES_PER_SEGMENT: u64 = 10;

struct Fixture {
    disk: Arc<MemDisk>,
    config: Config,
    member: Recovered,
    scrubber: Scrubber,
    snapshot_index: u64,
}

impl Fixture {
    /// Three and a half segments, and snapshots in the second and the third.
    fn new() -> Fixture {
        let disk = Arc::new(MemDisk::new());
        let config = Config { data_dir: "/data".into(), ..Config::default() };
        let mut options = StorageOptions::default();
        options.wal.segment_bytes = ENTRIES_PER_SEGMENT * VALUE.len() as u64;
        (options.db.grow_bytes, options.db.reserve_bytes) = (0, 0);
        let member = bootstrap::bootstrap(&(disk.clone() as Arc<dyn Disk>), &config, &options).unwrap();
        let scrubber = Scrubber::new(INTERVAL_NS, 0, Now::default());
        let mut fixture = Fixture { disk, config, member, scrubber, snapshot_index: 0 };
        for n in 0..35 {
            fixture.write();
            if n == 14 || n == 24 {
                fixture.snapshot();
            }
        }
        fixture
    }

    fn write(&mut self) {
        let index = self.member.wal.last_index() + 1;
        let entry = raftpb::Entry {
            index: Some(index),
            term: Some(1),
            data: Some(VALUE[..].into()),
            ..<_>::default()
        };
        let encoded = wal::EncodedEntry { index, term: 1, bytes: entry.encode_to_vec().into() };
        self.member.wal.append(&[encoded], None, true).unwrap();
        let mut batch = Batch::default();
        let change = batch.bucket(b"values");
        change.create = true;
        change.changes.push(((index % 40).to_be_bytes().to_vec().into(), Op::Put(VALUE[..].into())));
        self.member.db.commit(&batch).unwrap();
    }

    fn snapshot(&mut self) {
        self.snapshot_index = self.member.wal.last_index();
        let snapshot = crate::snapshot::contents(&self.member.cluster, self.snapshot_index, 1);
        wal::snap::save(&*self.disk, &self.config.snap_dir(), &snapshot).unwrap();
        self.member.wal.release_to(self.snapshot_index);
    }

    /// Runs one pass, and calls `between` after each step. Returns the findings and the bytes read.
    fn pass_with(&mut self, between: impl Fn(&mut Fixture)) -> (Vec<Finding>, u64) {
        let (mut findings, mut total) = (Vec::new(), 0);
        loop {
            let (now, database) =
                (Now::default().plus(self.scrubber.due_ns()), self.member.db.reader().view());
            let (wal_end, snapshot_index) = (&self.member.wal.end(), self.snapshot_index);
            let files = Files {
                disk: &*self.disk,
                config: &self.config,
                database: &database,
                wal_end,
                snapshot_index,
            };
            match self.scrubber.step(now, files) {
                Step::Read(bytes) => {
                    assert!(bytes <= STEP_BYTES && self.scrubber.due_ns() == now.mono_ns + PAUSE_NS);
                    total += bytes;
                }
                Step::Found(finding) => findings.push(finding),
                Step::Failed(error) => panic!("{error}"),
                Step::Finished { is_complete } => {
                    assert!(is_complete);
                    return (findings, total);
                }
            }
            findings.extend(self.scrubber.database_finding(&database));
            drop(database);
            between(self);
        }
    }

    fn findings(&mut self) -> Vec<(FileKind, PathBuf, bool)> {
        let findings = self.pass_with(|_| ()).0.into_iter();
        findings.map(|finding| (finding.kind, finding.path, finding.is_obsolete)).collect()
    }

    /// The files with this suffix, oldest first.
    fn files(&self, dir: &Path, suffix: &str) -> Vec<PathBuf> {
        let names = self.disk.read_dir(dir).unwrap().into_iter();
        names.filter(|name| name.ends_with(suffix)).map(|name| dir.join(name)).collect()
    }

    fn segments(&self) -> Vec<PathBuf> {
        self.files(&self.config.wal_path(), ".wal")
    }

    fn overwrite(&self, path: &Path, offset: u64, bytes: &[u8]) {
        self.disk.open(path, OpenMode::ReadWrite, 0).unwrap().write_all_at(bytes, offset).unwrap();
    }
}

#[test]
fn passes_begin_once_per_interval_and_read_everything() {
    let mut fixture = Fixture::new();
    for pass in 1..=2 {
        assert_eq!(fixture.scrubber.due_ns(), pass * INTERVAL_NS);
        let (findings, bytes) = fixture.pass_with(|_| ());
        assert!(findings.is_empty() && bytes > 2 * 35 * VALUE.len() as u64, "{findings:?}, {bytes}");
    }
    let first = |interval, seed| Scrubber::new(interval, seed, Now::default()).due_ns();
    assert!((INTERVAL_NS / 2..INTERVAL_NS).contains(&first(INTERVAL_NS, u64::MAX)));
    assert_eq!(first(0, 7), u64::MAX);
}

#[test]
fn writes_cuts_purges_and_defragmentation_between_steps_cause_no_finding() {
    let mut fixture = Fixture::new();
    for _ in 0..3 {
        let (findings, _) = fixture.pass_with(|fixture| {
            (0..3).for_each(|_| fixture.write());
            fixture.snapshot();
            fixture.member.db.defragment_step().unwrap();
            wal::purge(&*fixture.disk, &fixture.config.wal_path(), 2, u64::MAX).unwrap();
            wal::snap::purge(&*fixture.disk, &fixture.config.snap_dir(), 2, u64::MAX).unwrap();
        });
        assert_eq!(findings, []);
    }
}

#[test]
fn each_corrupt_file_is_reported_once_and_obsolete_ones_are_marked() {
    assert_each_file_is_reported(|fixture, path, offset| fixture.overwrite(path, offset, b"~"));
}

/// Regression: a read error only caused a warning, and no repair.
#[test]
fn an_unreadable_block_is_corruption() {
    assert_each_file_is_reported(|fixture, path, offset| fixture.disk.make_unreadable(path, offset));
}

fn assert_each_file_is_reported(corrupt: fn(&Fixture, &Path, u64)) {
    let mut fixture = Fixture::new();
    let (segments, snapshots) = (fixture.segments(), fixture.files(&fixture.config.snap_dir(), ".snap"));
    let database = fixture.config.db_path();
    for page in 2..fixture.member.db.sizes().total / 4096 {
        corrupt(&fixture, &database, page * 4096 + 2000);
    }
    segments.iter().for_each(|path| corrupt(&fixture, path, 100_000));
    snapshots.iter().for_each(|path| corrupt(&fixture, path, 20));
    let mut expected = vec![(FileKind::Database, database, false)];
    expected.extend(
        segments.into_iter().zip([true, true, false, false]).map(|(path, old)| (FileKind::Wal, path, old)),
    );
    expected.extend(
        snapshots.into_iter().zip([true, false]).rev().map(|(path, old)| (FileKind::Snapshot, path, old)),
    );
    assert_eq!(fixture.findings(), expected);
    assert_eq!(fixture.findings(), []);
}

/// A start skips such segments, so nothing showed that upstream etcd could no longer open the directory.
#[test]
fn a_gap_between_old_segments_is_found() {
    let mut fixture = Fixture::new();
    let segments = fixture.segments();
    fixture.disk.remove_file(&segments[1]).unwrap();
    assert_eq!(fixture.findings(), [(FileKind::Wal, segments[0].clone(), true)]);
}

/// A lost write leaves zeros, which a start takes for the end of the segment.
#[test]
fn a_lost_write_at_the_end_of_a_segment_is_found() {
    for is_cut in [false, true] {
        let mut fixture = Fixture::new();
        let (path, start) = (fixture.segments().pop().unwrap(), fixture.member.wal.offset());
        fixture.write();
        let lost = vec![0; (fixture.member.wal.offset() - start) as usize];
        assert!(!is_cut || fixture.member.wal.start_segment().unwrap());
        fixture.overwrite(&path, start, &lost);
        assert_eq!(fixture.findings(), [(FileKind::Wal, path, false)]);
    }
}
