//! Unreadable blocks and files that are truncated under the mapping. Both used to end the process with SIGBUS.

use std::path::Path;
use std::sync::Arc;

use disk::mem::MemDisk;
use disk::os::OsDisk;
use disk::{Disk, OpenMode};

use super::checksums::{PAGE, checksum_files, is_corrupt, live_pages, revisions};
use super::support::{PATH, checked, open, revision_key, small};
use crate::salvage::Salvage;
use crate::{Db, Options, RescanReason};

const KEYS: u64 = 60;

/// Calls `test` for each page of a new database, with and without checksums, and tells it whether the page is in use.
fn for_each_page(test: impl Fn(&MemDisk, &Options, u64, bool)) {
    for options in [small(), checked()] {
        let disk = MemDisk::new();
        let mut db = open(&disk, &options).unwrap();
        db.commit(&revisions(0..KEYS - 1)).unwrap();
        db.commit(&revisions(KEYS - 1..KEYS)).unwrap();
        let live = live_pages(&db.reader().view());
        for page in 0..db.state.meta.high_water {
            test(&disk.snapshot_after_kill(), &options, page, page < 2 || live.contains(&page));
        }
    }
}

#[test]
fn opening_rejects_an_unreadable_page_unless_it_is_free() {
    for_each_page(|disk, options, page, is_live| {
        disk.make_unreadable(Path::new(PATH), page * PAGE);
        let opened = open(disk, options);
        assert_eq!(is_corrupt(&opened), is_live, "page {page}: {opened:?}");
        if !is_live {
            opened.unwrap().commit(&revisions(0..KEYS)).unwrap();
        }
    });
}

#[test]
fn scrubs_snapshots_and_commits_report_an_unreadable_page_unless_it_is_free() {
    for_each_page(|disk, options, page, is_live| {
        let mut db = open(disk, options).unwrap();
        let view = db.reader().view();
        disk.make_unreadable(Path::new(PATH), page * PAGE);
        assert_eq!(view.scrub(0..view.stream_len()).is_err(), is_live, "page {page}");
        assert_eq!(view.corruption().map(|found| found.offset), is_live.then_some(page * PAGE));
        if page >= 2 {
            for result in [view.write_to(&mut |_| Ok(())).map(drop), db.commit(&revisions(0..KEYS)).map(drop)]
            {
                assert!(
                    if is_live { is_corrupt(&result) } else { result.is_ok() },
                    "page {page}: {result:?}"
                );
            }
        }
    });
}

#[test]
fn salvage_loses_at_most_the_leaf_of_an_unreadable_page() {
    for_each_page(|disk, _, page, _| {
        disk.make_unreadable(Path::new(PATH), page * PAGE);
        let salvage = Salvage::open(disk, Path::new(PATH)).unwrap();
        assert!(salvage.all_entries().all(|(_, value)| value == [7; 900]), "page {page}");
        assert!(salvage.all_entries().count() as u64 >= KEYS - 4 * PAGE / 900, "page {page}");
    });
}

#[test]
fn an_unreadable_checksum_file_is_rebuilt() {
    let disk = MemDisk::new();
    open(&disk, &checked()).unwrap().commit(&revisions(0..KEYS)).unwrap();
    disk.make_unreadable(&checksum_files(&disk)[0], 0);
    let db = open(&disk, &checked()).unwrap();
    assert_eq!(db.rescan().unwrap().reason, RescanReason::Invalid);
    db.close().unwrap();
    assert_eq!(open(&disk, &checked()).unwrap().rescan(), None);
}

#[test]
fn truncating_a_real_file_fails_only_the_reads_of_what_is_gone() {
    for has_checksums in [false, true] {
        let (scratch, disk): (_, Arc<dyn Disk>) = (tempfile::tempdir().unwrap(), Arc::new(OsDisk));
        let (path, checksums) =
            (scratch.path().join("db"), has_checksums.then(|| scratch.path().join("derived")));
        let mut db = Db::open(&disk, &path, Options { checksums, ..small() }).unwrap();
        db.commit(&revisions(0..300)).unwrap();
        let view = db.reader().view();
        let get = |n| view.get_by_directory(&revision_key(n, 0));
        assert!((0..300).all(|n| get(n).is_ok()));
        disk.open(&path, OpenMode::ReadWrite, 0).unwrap().set_len(128 << 10).unwrap();
        assert!((0..300).map(get).all(|read| is_corrupt(&read) || read.unwrap() == Some(&[7; 900][..])));
        assert!(get(0).is_ok() && is_corrupt(&get(299)) && view.corruption().is_some());
        assert!(is_corrupt(&view.verify()) && is_corrupt(&db.commit(&revisions(300..301))));
    }
}
