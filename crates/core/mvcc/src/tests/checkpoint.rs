//! A start from an index checkpoint builds the same store as a full scan, or does not use the checkpoint.

use super::{FILE, Member, options};
use crate::{KeyReader, RangeEnd, Store};
use bolt::checkpoint::{Error, Settings, Step, Writer};
use disk::mem::MemDisk;
use disk::{Disk, OpenMode};
use planted::Fault;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

const DIR: &str = "/derived";
const CHECKPOINT: &str = "/derived/index";

fn settings() -> Settings {
    Settings { live_bytes_min: 0, free_bytes_min: 0, abridge: KeyReader::abridge }
}

/// With such small pages, a few dozen records make a tree of three levels.
fn member_options(seed: u64) -> bolt::Options {
    bolt::Options {
        page_size: 1024,
        leaf_pages: 2,
        reserve_bytes: 0,
        checksums: Some(DIR.into()),
        checkpoint_seed: Some(seed),
        ..options()
    }
}

struct Machine {
    disk: MemDisk,
    member: Member,
    writer: Writer,
    starts: u64,
}

impl Machine {
    fn start(disk: MemDisk, options: bolt::Options) -> bolt::Result<Machine> {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let starts = options.checkpoint_seed.unwrap_or(0);
        let (mut db, keys) = bolt::Db::open_and_read(&shared, Path::new(FILE), options, KeyReader::read)?;
        let (store, restored) = Store::restore_with(db.reader().view(), keys).unwrap();
        db.save_checksums()?;
        let writer = Writer::new(shared.clone(), DIR.into(), settings());
        Ok(Machine { disk, member: Member { disk: shared, db, store, restored, out: None }, writer, starts })
    }

    fn fresh() -> Machine {
        Machine::start(MemDisk::new(), member_options(0)).unwrap()
    }

    /// A store of many leaves, all of which the checkpoint covers.
    fn with_checkpoint() -> Machine {
        let mut machine = Machine::fresh();
        machine.put(0, 120, 500, 7);
        machine.member.flush();
        machine.write_checkpoint().unwrap();
        machine
    }

    /// Starts on `disk`, and compares the result with a full scan.
    fn restart_on(&self, disk: MemDisk) -> Machine {
        let machine = Machine::start(disk, member_options(self.starts + 1)).unwrap();
        let Member { db, store, restored, .. } = &machine.member;
        let (scanned, expected) = Store::restore(db.reader().view()).unwrap();
        assert_eq!(format!("{restored:?}"), format!("{expected:?}"));
        assert_eq!(store.index.records(), scanned.index.records());
        let revisions = (0..store.revision()).step_by(1 + store.revision() as usize / 16);
        for revision in revisions.chain([store.revision()]) {
            let [found, expected] = [store, &scanned].map(|store| {
                let mut keys = Vec::new();
                store.index.range(&[], &RangeEnd::Unbounded, revision, &mut |key, state| {
                    keys.push((key.to_vec(), state));
                    true
                });
                keys
            });
            assert_eq!(found, expected, "at revision {revision}");
        }
        bolt::check::check_db(db).unwrap();
        machine
    }

    fn kill(&self) -> Machine {
        self.restart_on(self.disk.snapshot_after_kill())
    }

    fn skipped_pages(&self) -> u64 {
        self.member.db.skipped_pages()
    }

    /// Puts `count` keys, three in each transaction.
    fn put(&mut self, first: u8, count: u8, len: usize, lease: i64) {
        for keys in (first..first + count).collect::<Vec<u8>>().chunks(3) {
            self.member.transaction(|txn| {
                for key in keys {
                    txn.put(&[b'k', *key], &vec![*key; len], lease, false).unwrap();
                }
            });
        }
    }

    fn step(&mut self) -> Result<Step, Error> {
        self.writer.step(&self.member.db.reader().view())
    }

    fn write_checkpoint(&mut self) -> Result<Step, Error> {
        loop {
            match self.step()? {
                Step::Working => {}
                step => return Ok(step),
            }
        }
    }

    fn apply(mut self, op: &Op) -> Machine {
        match *op {
            Op::Put { first, count, len, lease } => self.put(first, count, len, lease),
            Op::Delete { first, count } => drop(self.member.transaction(|txn| {
                let end = RangeEnd::Before(vec![b'k', first + count].into());
                txn.delete_range(&[b'k', first], &end, false).unwrap();
            })),
            Op::Compact { keep, steps } => {
                let store = &mut self.member.store;
                let _or_already_compacted = store.schedule_compaction(store.revision() - keep);
                for _ in 0..steps {
                    store.compaction_step(8).unwrap();
                }
            }
            Op::Defragment => {
                self.member.db.defragment_step().unwrap();
                self.member.store.moved(self.member.db.reader().view());
            }
            Op::CheckpointStep => _ = self.step().unwrap(),
            Op::Checkpoint => _ = self.write_checkpoint().unwrap(),
            Op::Kill => return self.kill(),
            Op::KillInCommit(operations) => {
                self.put(0, 4, 300, 0);
                self.member.freeze();
                self.disk.fail_from(operations, ErrorKind::Other);
                let _or_it_failed = self.member.db.commit(&self.member.out.take().unwrap());
                self.disk.clear_fault();
                return self.kill();
            }
            Op::PowerFailure(seed) => return self.restart_on(self.disk.snapshot_after_crash(seed)),
        }
        self.member.flush();
        self
    }
}

#[derive(Clone, Debug)]
enum Op {
    Put {
        first: u8,
        count: u8,
        len: usize,
        lease: i64,
    },
    Delete {
        first: u8,
        count: u8,
    },
    /// Leaves the compaction unfinished if the steps do not suffice.
    Compact {
        keep: i64,
        steps: usize,
    },
    Defragment,
    CheckpointStep,
    Checkpoint,
    Kill,
    /// After so many disk operations.
    KillInCommit(u64),
    PowerFailure(u64),
}

fn histories() -> impl Strategy<Value = Vec<Op>> {
    let put = |(first, count, len, lease)| Op::Put { first, count, len, lease };
    let op = prop_oneof![
        2 => (0..60u8, 1..60u8, 0..2500usize, 0..3i64).prop_map(put),
        8 => (0..60u8, 1..3u8, 0..60usize, 0..3i64).prop_map(put),
        2 => (0..100u8, 1..20u8).prop_map(|(first, count)| Op::Delete { first, count }),
        2 => (0..30i64, 0..60usize).prop_map(|(keep, steps)| Op::Compact { keep, steps }),
        1 => Just(Op::Defragment),
        3 => Just(Op::CheckpointStep),
        2 => Just(Op::Checkpoint),
        2 => Just(Op::Kill),
        1 => (0..10u64).prop_map(Op::KillInCommit),
        1 => any::<u64>().prop_map(Op::PowerFailure),
    ];
    prop::collection::vec(op, 20..60)
}

/// Runs random histories, and returns how many of them ended with a start from a checkpoint.
fn run_histories(max_shrink_iters: u32) -> Result<u32, String> {
    let mut runner = TestRunner::new(Config { max_shrink_iters, ..property::config(100) });
    let used = std::cell::Cell::new(0);
    let result = runner.run(&histories(), |ops| {
        let machine = ops.iter().fold(Machine::fresh(), Machine::apply).kill();
        used.set(used.get() + u32::from(machine.skipped_pages() > 0));
        Ok(())
    });
    result.map(|()| used.get()).map_err(|error| error.to_string())
}

fn read(disk: &MemDisk, path: &str) -> Vec<u8> {
    let file = disk.open(Path::new(path), OpenMode::Read, 0).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn write(disk: &MemDisk, path: &str, bytes: &[u8]) {
    disk.open(Path::new(path), OpenMode::Truncate, 0o600).unwrap().write_all_at(bytes, 0).unwrap();
}

/// The names of the checkpoint's files.
fn files(disk: &MemDisk) -> Vec<String> {
    disk.read_dir(Path::new(DIR)).unwrap().into_iter().filter(|name| name.starts_with("index")).collect()
}

#[test]
fn a_start_from_a_checkpoint_equals_a_full_scan() {
    let used = run_histories(200).unwrap();
    assert!(used >= 40, "only {used} histories ended with a usable checkpoint");
}

#[test]
fn the_histories_find_a_summary_of_a_rewritten_leaf() {
    planted::choose(Some(Fault::StaleSummaryUsed));
    let result = run_histories(0);
    planted::choose(None);
    assert!(result.is_err());
}

#[test]
fn a_kill_at_any_point_of_a_commit_keeps_the_checkpoint() {
    let all = Machine::with_checkpoint().kill().skipped_pages();
    assert!(all >= 60, "{all} pages");
    for operations in 0..12 {
        let skipped = Machine::with_checkpoint().apply(&Op::KillInCommit(operations)).skipped_pages();
        assert!(skipped >= all - 4, "{skipped} of {all} pages after {operations} operations");
    }
}

#[test]
fn a_checkpoint_is_stale_after_another_writer() {
    let like_etcdutl = bolt::Options { checkpoint_seed: None, ..member_options(0) };
    let like_upstream = bolt::Options { checksums: None, ..like_etcdutl.clone() };
    for options in [like_etcdutl, like_upstream] {
        let machine = Machine::with_checkpoint();
        let mut other = Machine::start(machine.disk.snapshot_after_kill(), options).unwrap();
        for key in ["a", "b"] {
            other.member.put(key, "value");
            other.member.flush();
        }
        // The first start makes the checksums current again, which must not revive the checkpoint.
        let first = other.kill();
        let mut second = first.kill();
        assert_eq!((first.skipped_pages(), second.skipped_pages()), (0, 0));
        second.write_checkpoint().unwrap();
        assert!(second.kill().skipped_pages() > 0);
    }
}

#[test]
fn a_checkpoint_is_stale_after_the_database_was_replaced() {
    let machine = Machine::with_checkpoint();
    // A snapshot, a repair or a restore leaves no checksums, even if the new database is the same.
    let disk = machine.disk.snapshot_after_kill();
    disk.remove_dir_all(Path::new(DIR)).unwrap();
    disk.create_dir_all(Path::new(DIR), 0o700).unwrap();
    write(&disk, CHECKPOINT, &read(&machine.disk, CHECKPOINT));
    assert_eq!(machine.restart_on(disk).kill().skipped_pages(), 0);
}

/// An operator may copy another member's database over this one and leave the derived files.
#[test]
fn a_checkpoint_is_stale_for_another_database_with_the_same_meta_pages() {
    let [machine, other] = [8, 9].map(|index| {
        // Only a writer without checksums gives different databases the same transaction ids.
        let options = bolt::Options { checksums: None, ..member_options(0) };
        let mut machine = Machine::start(MemDisk::new(), options).unwrap();
        machine.put(0, 120, 500, 7);
        for index in [index, index + 2] {
            machine.member.store.set_consistent_index(index, 1);
            machine.member.flush();
        }
        let mut machine = machine.kill();
        machine.write_checkpoint().unwrap();
        assert!(machine.kill().skipped_pages() > 0);
        machine
    });
    let database = read(&other.disk, FILE);
    assert_eq!(read(&machine.disk, FILE)[..2048], database[..2048]);
    let disk = machine.disk.snapshot_after_kill();
    write(&disk, FILE, &database);
    let first = machine.restart_on(disk);
    assert_eq!((first.skipped_pages(), first.kill().skipped_pages()), (0, 0));
}

#[test]
fn a_corrupt_or_torn_checkpoint_is_not_used() {
    let machine = Machine::with_checkpoint();
    let intact = read(&machine.disk, CHECKPOINT);
    for at in (0..40).chain((40..intact.len()).step_by(151)) {
        let mut flipped = intact.clone();
        flipped[at] ^= 1 << (at % 8);
        for bytes in [&flipped[..], &intact[..at]] {
            let disk = machine.disk.snapshot_after_kill();
            write(&disk, CHECKPOINT, bytes);
            let mut restarted = machine.restart_on(disk);
            assert_eq!(restarted.skipped_pages(), 0, "at byte {at}");
            restarted.write_checkpoint().unwrap();
            assert_eq!(read(&restarted.disk, CHECKPOINT), intact);
        }
    }
}

#[test]
fn the_blocks_before_a_corrupt_one_are_used() {
    let mut machine = Machine::fresh();
    for key in 0..300 {
        machine.member.put(&format!("{key:02000}"), "value");
    }
    machine.member.flush();
    machine.write_checkpoint().unwrap();
    let all = machine.kill().skipped_pages();
    let mut bytes = read(&machine.disk, CHECKPOINT);
    *bytes.last_mut().unwrap() ^= 1;
    write(&machine.disk, CHECKPOINT, &bytes);
    assert!((all / 2..all).contains(&machine.kill().skipped_pages()));
}

#[test]
fn a_corrupt_leaf_that_the_start_skipped_is_not_served() {
    let disk = Machine::with_checkpoint().disk.snapshot_after_kill();
    let mut bytes = read(&disk, FILE);
    let value = bytes.windows(500).position(|window| window == [60; 500]).unwrap();
    bytes[value] ^= 1;
    write(&disk, FILE, &bytes);
    let mut machine = Machine::start(disk, member_options(1)).unwrap();
    let view = machine.member.store.view();
    assert!(view.key_at(&[b'k', 10], view.revision()).unwrap().is_some());
    let error = view.key_at(&[b'k', 60], view.revision()).unwrap_err().to_string();
    assert!(error.contains("does not match its checksum"), "{error}");
    // The finding removes the checkpoint, so the next start rejects the database.
    machine.step().unwrap();
    let restarted = Machine::start(machine.disk.snapshot_after_kill(), member_options(2));
    assert!(matches!(restarted, Err(bolt::Error::Corrupt(_))));
}

#[test]
fn a_failure_keeps_the_previous_checkpoint_and_is_retried() {
    for operations in 0.. {
        let mut machine = Machine::with_checkpoint();
        let before = machine.kill().skipped_pages();
        machine.put(0, 60, 500, 0);
        machine.member.flush();
        // The first step reads the previous checkpoint, and one that cannot be read is discarded.
        assert_eq!(machine.step().unwrap(), Step::Working);
        machine.disk.fail_after(operations, ErrorKind::StorageFull);
        let result = machine.write_checkpoint();
        machine.disk.clear_fault();
        assert_eq!(files(&machine.disk), ["index"]);
        assert!(machine.kill().skipped_pages() >= before - 4);
        machine.write_checkpoint().unwrap();
        assert!(machine.kill().skipped_pages() > before);
        if result.is_ok() && operations > 20 {
            break;
        }
    }
}

#[test]
fn a_checkpoint_is_written_only_when_it_is_due_and_there_is_space() {
    let mut machine = Machine::with_checkpoint();
    // The last leaf and its branches must be a small part of the file.
    machine.put(0, 120, 500, 0);
    machine.member.flush();
    machine.write_checkpoint().unwrap();
    machine.put(0, 1, 10, 0);
    machine.member.flush();
    assert_eq!(machine.step().unwrap(), Step::Idle);
    machine.put(0, 60, 500, 0);
    machine.member.flush();
    let writer = |settings| Writer::new(machine.member.disk.clone(), DIR.into(), settings);
    let view = machine.member.db.reader().view();
    machine.disk.set_capacity(Some(machine.disk.used_bytes() + (1 << 20)));
    let result = writer(Settings { free_bytes_min: 2 << 20, ..settings() }).step(&view);
    assert!(matches!(result, Err(Error::LowDiskSpace { .. })), "{result:?}");
    assert_eq!(files(&machine.disk), ["index"]);
    let mut for_small_database = writer(Settings::new(KeyReader::abridge));
    assert_eq!(for_small_database.step(&view).unwrap(), Step::Idle);
    assert!(files(&machine.disk).is_empty() && !for_small_database.may_have_work(&view));
}
