//! Commits with packed puts, whose pages are written while they are built.

use std::io::ErrorKind;

use bytes::Bytes;
use disk::mem::MemDisk;

use crate::tests::support::{Changes, check, checked, dump, open, revision_key};
use crate::{Batch, Db, Error, Op, Options, PackedPuts};

fn streaming() -> Options {
    Options { stream_bytes: 32 << 10, ..checked() }
}

/// A database with scattered free pages.
fn aged(disk: &MemDisk) -> Db {
    let (mut db, mut changes) = (open(disk, &streaming()).unwrap(), Changes::new(5));
    for _ in 0..6 {
        db.commit(&changes.next()).unwrap();
    }
    db
}

fn packed() -> Batch {
    let mut batch = Batch::default();
    for main in 1_000_000..1_000_040 {
        let keys = (0..100).flat_map(|sub| revision_key(main, sub)).collect();
        let puts =
            PackedPuts { keys, data: (0..200).collect(), values: (0..100).map(|at| at..2 * at).collect() };
        batch.bucket(b"key").changes.push((revision_key(main, 0).into(), Op::Append(Box::new(puts))));
    }
    batch
}

#[test]
fn the_result_equals_that_of_single_puts_and_needs_only_a_small_buffer() {
    let mut single = packed();
    let changes = &mut single.bucket(b"key").changes;
    let puts = changes.iter().flat_map(|(key, op)| op.puts(key));
    *changes = puts
        .map(|(key, value)| (Bytes::copy_from_slice(key), Op::Put(Bytes::copy_from_slice(value))))
        .collect();
    let results = [(single, false), (packed(), true)].map(|(batch, is_streamed)| {
        let disk = MemDisk::new();
        let mut db = aged(&disk);
        db.buffer = Vec::new();
        let committed = db.commit(&batch).unwrap();
        assert_eq!(db.buffer.capacity() < 100_000, is_streamed);
        db.close().unwrap();
        let db = open(&disk, &streaming()).unwrap();
        check(&db, "after reopening");
        assert_eq!(db.rescan(), None);
        (committed, dump(&db.reader().view()))
    });
    assert!(results[0] == results[1]);
}

#[test]
fn a_failure_of_any_operation_leaves_all_of_the_commit_or_nothing() {
    let mut db = aged(&MemDisk::new());
    let before = dump(&db.reader().view());
    db.commit(&packed()).unwrap();
    let after = dump(&db.reader().view());
    let fails = |&operation: &u64| {
        let disk = MemDisk::new();
        let mut db = aged(&disk);
        disk.fail_after(operation, ErrorKind::Other);
        let result = db.commit(&packed());
        let has_failed = disk.clear_fault();
        let reopened = open(&disk.snapshot_after_crash(operation), &streaming()).unwrap();
        check(&reopened, "after a power cut");
        let found = dump(&reopened.reader().view());
        assert!(found == after || (result.is_err() && found == before), "operation {operation}");
        has_failed
    };
    assert!((10..200).contains(&(1..=200).take_while(fails).count()));
}

#[test]
fn puts_that_span_existing_leaves_are_rejected() {
    let mut db = aged(&MemDisk::new());
    db.commit(&packed()).unwrap();
    assert!(matches!(db.commit(&packed()), Err(Error::Corrupt(_))));
}
