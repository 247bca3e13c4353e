//! The space that values take, compared with bbolt's layout.

use std::path::Path;
use std::sync::Arc;

use disk::Disk;
use disk::mem::MemDisk;

use crate::bulk::BulkWriter;
use crate::page::{ELEMENT, HEADER};
use crate::tests::support::{PATH, check, dump, open, puts, revision_key, small};
use crate::{Batch, Op, Options};

const PAGE: usize = 4096;
const RECORDS: usize = 60;

/// The metas, the root bucket and a branch.
const OTHER_BYTES: u64 = 4 * PAGE as u64;

/// bbolt fills a leaf to nine tenths of a page, but with at least two elements (`splitIndex` in its `node.go`).
fn bbolt_bytes(entries: &[(&[u8], &[u8])]) -> u64 {
    let (mut total, mut count, mut bytes) = (0, 0, HEADER);
    for size in entries.iter().map(|(key, value)| ELEMENT + key.len() + value.len()) {
        if count >= 2 && bytes + size > PAGE * 9 / 10 {
            (total, count, bytes) = (total + bytes.next_multiple_of(PAGE), 0, HEADER);
        }
        (count, bytes) = (count + 1, bytes + size);
    }
    (total + bytes.next_multiple_of(PAGE)) as u64
}

/// A value of 9,000 bytes had a leaf of three pages to itself, while two of them share five pages in upstream etcd.
#[test]
fn values_of_up_to_64_kib_take_no_more_pages_than_in_bbolt() {
    let keys: Vec<Vec<u8>> = (0..RECORDS as u64).map(|n| revision_key(n, 0)).collect();
    for len in [1_000, 2_100, 4_200, 6_200, 8_200, 9_000, 10_300, 12_400, 17_000, 33_000, 46_000, 65_536] {
        // Commits do not pair the largest values, because the file would grow far more under updates.
        let percent = if len > 44 << 10 { 105 } else { 103 };
        let value = vec![1; len];
        let entries: Vec<(&[u8], &[u8])> = keys.iter().map(|key| (&key[..], &value[..])).collect();
        let limit = bbolt_bytes(&entries) * percent / 100 + OTHER_BYTES;
        for per_commit in [1, 7, RECORDS] {
            let disk = MemDisk::new();
            let mut db = open(&disk, &small()).unwrap();
            for part in entries.chunks(per_commit) {
                db.commit(&puts(b"key", part)).unwrap();
            }
            check(&db, "filled");
            assert!(
                db.sizes().live <= limit,
                "{len} bytes, {per_commit} per commit: {:?} > {limit}",
                db.sizes()
            );
            let disk: Arc<dyn Disk> = Arc::new(disk);
            let copied = crate::bulk::copy(&db.reader().view(), &disk, Path::new("/copy"), &small()).unwrap();
            assert!(copied <= limit, "{len} bytes: a copy has {copied} > {limit}");
        }
    }
}

/// A leaf with a value of 2,100 bytes ended after eight elements, although its page was half empty. With one such value
/// among 15 tiny ones, the file was twice as large as upstream's, and reached the quota after half as many puts.
#[test]
fn values_of_two_sizes_take_no_more_pages_than_in_bbolt() {
    const GROUPS: usize = 30;
    let (keys, value): (Vec<_>, _) =
        ((0..40 * GROUPS as u64).map(|n| revision_key(n, 0)).collect(), [1; 17_000]);
    for large in [2_100, 2_500, 3_000, 3_900, 4_200, 6_200, 10_000, 17_000] {
        for (small_len, period) in
            [40, 120, 400].into_iter().flat_map(|len| [3, 9, 12, 16, 24, 40].map(|it| (len, it)))
        {
            let len = |n: usize| if n.is_multiple_of(period) { large } else { small_len };
            let entries: Vec<(&[u8], &[u8])> =
                (0..period * GROUPS).map(|n| (&keys[n][..], &value[..len(n)])).collect();
            let limit = bbolt_bytes(&entries) * 105 / 100 + OTHER_BYTES;
            for per_commit in [7, entries.len()] {
                let mut db = open(&MemDisk::new(), &small()).unwrap();
                for part in entries.chunks(per_commit) {
                    db.commit(&puts(b"key", part)).unwrap();
                }
                let (live, case) = (db.sizes().live, (large, small_len, period, per_commit));
                assert!(live <= limit, "large, small, period and commit {case:?}: {live} > {limit}");
            }
        }
    }
}

/// Small records filled the last page of a large one, and sparse leaves were merged with it. A compaction then copied
/// most large values, and during a snapshot the file grew by as much.
#[test]
fn deleting_small_records_copies_few_large_ones() {
    const GROUP: u64 = 20;
    let keys: Vec<Vec<u8>> = (0..50 * GROUP).map(|n| revision_key(n, 0)).collect();
    for large in [60_000, 200_000] {
        let value = vec![1; large];
        let len = |n: u64| if n.is_multiple_of(GROUP) { large - 80 * (n / GROUP) as usize } else { 200 };
        let entries: Vec<(&[u8], &[u8])> =
            (0..).zip(&keys).map(|(n, key)| (&key[..], &value[..len(n)])).collect();
        let mut db = open(&MemDisk::new(), &small()).unwrap();
        db.commit(&puts(b"key", &entries)).unwrap();
        let before = db.sizes().total;
        // No page is reused, so the file grows by all that is written.
        let _snapshot = db.reader().view();
        // The direct neighbors of a large record may share its leaf.
        for deleted in [2..3, 3..GROUP - 2] {
            let mut batch = Batch::default();
            let dead = (0..).zip(&keys).filter(|(n, _)| deleted.contains(&(n % GROUP)));
            batch.bucket(b"key").changes = dead.map(|(_, key)| (key.clone().into(), Op::Delete)).collect();
            db.commit(&batch).unwrap();
        }
        check(&db, "compacted");
        let written = db.sizes().total - before;
        assert!(written < before / 4, "{large}: wrote {written} bytes to a file of {before}");
    }
}

/// Earlier releases left such leaves under scattered updates. The waste counted as space in use, so no defragmentation
/// released it.
#[test]
fn a_defragmentation_merges_leaves_of_one_record() {
    // Two values of these sizes save no page by sharing a leaf, so the bulk writer gives each its own. Three do.
    for len in [2_600, 6_200, 10_300] {
        let disk = MemDisk::new();
        let options = Options { leaf_pages: 1, ..small() };
        let mut writer = BulkWriter::create(&disk, Path::new(PATH), &options).unwrap();
        let value = vec![1; len];
        writer
            .bucket(b"key", 0, &mut |push| (0..2000).try_for_each(|n| push(&revision_key(n, 0), &value)))
            .unwrap();
        let before = writer.finish(1).unwrap();
        let mut db = open(&disk, &small()).unwrap();
        let content = dump(&db.reader().view());
        while !db.defragment_step().unwrap().done {
            assert!(db.sizes().total < before * 11 / 10, "{len}: {:?}, before {before}", db.sizes());
        }
        check(&db, "merged");
        assert!(dump(&db.reader().view()) == content);
        assert!(db.sizes().total < before * 93 / 100, "{len}: {:?}, before {before}", db.sizes());
    }
}
