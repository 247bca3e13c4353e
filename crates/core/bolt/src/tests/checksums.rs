//! Checksums: corruption of a live page is found, and nothing else is reported. Power cuts and failing operations are
//! in `power_loss.rs` and `faults.rs`, which run with checksums.

use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::mem::MemDisk;
use disk::{Disk, OpenMode};
use planted::Fault;
use rand::Rng;

use crate::tests::support::{CHECKSUMS, Changes, PATH, checked, dump, open, puts, revision_key, rng, small};
use crate::walk::{Visitors, Walk};
use crate::{Batch, Db, Error, Options, RescanReason, View};

pub(super) const PAGE: u64 = 4096;

fn read(disk: &MemDisk, path: impl AsRef<Path>) -> Vec<u8> {
    let file = disk.open(path.as_ref(), OpenMode::Read, 0).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn write(disk: &MemDisk, offset: u64, bytes: &[u8]) {
    disk.open(Path::new(PATH), OpenMode::ReadWrite, 0).unwrap().write_all_at(bytes, offset).unwrap();
}

fn replace(disk: &MemDisk, path: impl AsRef<Path>, bytes: &[u8]) {
    disk.open(path.as_ref(), OpenMode::Truncate, 0o600).unwrap().write_all_at(bytes, 0).unwrap();
}

fn flip(disk: &MemDisk, bit: u64) {
    let mut byte = [0];
    disk.open(Path::new(PATH), OpenMode::Read, 0).unwrap().read_exact_at(&mut byte, bit / 8).unwrap();
    write(disk, bit / 8, &[byte[0] ^ 1 << (bit % 8)]);
}

pub(super) fn checksum_files(disk: &MemDisk) -> Vec<PathBuf> {
    disk.read_dir(Path::new(CHECKSUMS)).unwrap().iter().map(|name| Path::new(CHECKSUMS).join(name)).collect()
}

pub(super) fn live_pages(view: &View) -> Vec<u64> {
    let state = view.state();
    let walk = Walk::run(&state.pages, &state.meta, None, false, Visitors::default()).unwrap();
    (2..state.meta.high_water).filter(|page| walk.is_used(*page)).collect()
}

fn commit_random(db: &mut Db, changes: &mut Changes, commits: usize) {
    for _ in 0..commits {
        db.commit(&changes.next()).unwrap();
    }
}

/// Appends revisions, and stores the last one in an inline bucket, as a member stores its consistent index.
pub(super) fn revisions(range: std::ops::Range<u64>) -> Batch {
    let keys: Vec<Vec<u8>> = range.clone().map(|n| revision_key(n, 0)).collect();
    let mut batch = puts(b"key", &keys.iter().map(|key| (&key[..], &[7; 900][..])).collect::<Vec<_>>());
    batch.buckets.extend(puts(b"meta", &[(b"index", &range.end.to_be_bytes())]).buckets);
    batch
}

/// A database with a branch and several leaves, and the offset of a value in the last leaf, which has been read.
fn with_last_value(disk: &MemDisk) -> (Db, u64) {
    let mut db = open(disk, &checked()).unwrap();
    db.commit(&revisions(0..60)).unwrap();
    let view = db.reader().view();
    let value = view.get_by_directory(&revision_key(59, 0)).unwrap().unwrap();
    let offset = value.as_ptr().addr() - view.mapping().bytes(0, 1).unwrap().as_ptr().addr();
    (db, offset as u64)
}

pub(super) fn is_corrupt<T>(result: &crate::Result<T>) -> bool {
    matches!(result, Err(Error::Corrupt(_)))
}

#[test]
fn every_flipped_bit_of_a_live_page_is_found_at_opening() {
    let disk = MemDisk::new();
    let options = Options { page_size: 1024, leaf_pages: 2, ..checked() };
    let mut db = open(&disk, &options).unwrap();
    for start in [0, 2, 4] {
        db.commit(&revisions(start..start + 2)).unwrap();
    }
    let (live, high_water) = (live_pages(&db.reader().view()), db.state.meta.high_water);
    assert!(live.len() >= 8 && (live.len() as u64) < high_water - 2, "{live:?} of {high_water}");
    db.close().unwrap();
    let options = Options { read_only: true, ..options };
    for page in 2..high_water {
        // The headers and element tables in full, and of each other byte one bit.
        for bit in (0..1024 * 8).filter(|bit| *bit < 128 * 8 || bit % 8 == bit / 8 % 8) {
            flip(&disk, page * 1024 * 8 + bit);
            assert_eq!(is_corrupt(&open(&disk, &options)), live.contains(&page), "page {page}, bit {bit}");
            flip(&disk, page * 1024 * 8 + bit);
        }
    }
}

#[test]
fn random_corruption_is_found_after_a_kill_and_again_at_the_next_opening() {
    for seed in property::seeds(0..12) {
        let (disk, mut changes) = (MemDisk::new(), Changes::new(seed));
        let mut db = open(&disk, &checked()).unwrap();
        commit_random(&mut db, &mut changes, 12);
        while seed % 3 == 0 && !db.defragment_step().unwrap().done {}
        let live = live_pages(&db.reader().view());
        drop(db);
        let mut rng = rng(seed);
        for _ in 0..=seed % 3 {
            flip(&disk, live[rng.random_range(0..live.len())] * PAGE * 8 + rng.random_range(0..PAGE * 8));
        }
        assert!(is_corrupt(&open(&disk, &checked())), "seed {seed}");
        assert!(is_corrupt(&open(&disk, &checked())), "seed {seed}");
    }
}

#[test]
fn a_lost_write_is_found_although_the_old_pages_form_a_valid_tree() {
    let disk = MemDisk::new();
    let (mut db, _) = with_last_value(&disk);
    let mut before = Vec::new();
    for value in 0..6 {
        before = read(&disk, PATH);
        db.commit(&puts(b"key", &[(&revision_key(59, 0), &[value; 900])])).unwrap();
    }
    let (live, root) = (live_pages(&db.reader().view()), db.state.meta.root);
    db.close().unwrap();
    for page in live.into_iter().filter(|page| *page != root) {
        write(&disk, page * PAGE, &before[(page * PAGE) as usize..][..PAGE as usize]);
    }
    let unchecked = open(&disk, &small()).unwrap().reader().view();
    assert_eq!(unchecked.get(b"key", &revision_key(59, 0)).unwrap(), Some(&[3; 900][..]));
    drop(unchecked);
    assert!(is_corrupt(&open(&disk, &checked())));
}

#[test]
fn a_read_of_a_corrupt_page_fails_and_other_reads_go_on() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &checked()).unwrap();
    db.commit(&revisions(0..60)).unwrap();
    let view = db.reader().view();
    let leaf = view.state().directory.places().next().unwrap().page;
    // A misdirected write, into the middle of a value.
    write(&disk, (leaf + 1) * PAGE, &[9; 512]);
    assert_eq!(view.corruption(), None);
    assert!(is_corrupt(&view.get_by_directory(&revision_key(0, 0))));
    assert!(is_corrupt(&view.bucket(b"key").unwrap().unwrap().cursor().next()));
    assert_eq!(view.get_by_directory(&revision_key(59, 0)).unwrap(), Some(&[7; 900][..]));
    let expected = format!("page {} does not match its checksum", leaf + 1);
    assert_eq!(db.reader().view().corruption().unwrap().what, expected);
}

#[test]
fn a_commit_does_not_copy_a_page_that_was_corrupted_after_it_was_read() {
    let disk = MemDisk::new();
    let (mut db, value) = with_last_value(&disk);
    flip(&disk, value * 8);
    assert!(is_corrupt(&db.commit(&revisions(60..61))));
    db.commit(&puts(b"other", &[(b"k", b"v")])).unwrap();
    db.close().unwrap();
    assert!(is_corrupt(&open(&disk, &checked())));
}

#[test]
fn a_corrupt_page_is_never_streamed() {
    let disk = MemDisk::new();
    let (db, value) = with_last_value(&disk);
    let view = db.reader().view();
    let stream = |chunk: usize| -> crate::Result<Vec<u8>> {
        let mut bytes = vec![0; view.stream_len() as usize];
        for (i, part) in bytes.chunks_mut(chunk).enumerate() {
            view.read_chunk((i * chunk) as u64, part)?;
        }
        Ok(bytes)
    };
    assert!(stream(1000).unwrap() == stream(1 << 20).unwrap());
    flip(&disk, value * 8);
    assert!(is_corrupt(&view.read_chunk(value, &mut [0; 1])));
    assert!(is_corrupt(&stream(1000)) && is_corrupt(&stream(1 << 20)));
    assert!(is_corrupt(&view.verify()) && is_corrupt(&view.scrub(value..value + 1)));
    assert!(is_corrupt(&view.get_by_directory(&revision_key(59, 0))), "it is verified again");
}

#[test]
fn corruption_of_a_page_that_only_an_older_view_reaches_is_ignored() {
    let disk = MemDisk::new();
    let (mut db, value) = with_last_value(&disk);
    let older = db.reader().view();
    db.commit(&revisions(60..61)).unwrap();
    flip(&disk, value * 8);
    db.reader().view().verify().unwrap();
    assert_eq!(older.corruption(), None);
    assert!(is_corrupt(&older.verify()));
}

#[test]
fn changes_by_a_writer_without_checksums_are_rescanned_and_untrusted_until_confirmed() {
    for commits in 1..6 {
        let (disk, mut changes) = (MemDisk::new(), Changes::new(commits as u64));
        let mut db = open(&disk, &checked()).unwrap();
        commit_random(&mut db, &mut changes, 20);
        assert!(db.rescan().is_none() && db.reader().view().checksums_trusted());
        db.close().unwrap();
        commit_random(&mut open(&disk, &small()).unwrap(), &mut changes, commits);

        let db = open(&disk, &checked()).unwrap();
        let (rescan, view) = (db.rescan().unwrap(), db.reader().view());
        assert_eq!(rescan.reason, RescanReason::Stale);
        assert!(rescan.pages < live_pages(&view).len() as u64 && !view.checksums_trusted());
        drop(view);
        db.close().unwrap();
        let db = open(&disk, &checked()).unwrap();
        assert!(db.rescan().is_none() && !db.reader().view().checksums_trusted());
        db.reader().view().trust_checksums();
        db.close().unwrap();
        assert!(open(&disk, &checked()).unwrap().reader().view().checksums_trusted());
    }
}

#[test]
fn older_pages_are_still_verified_when_the_last_commit_was_not_recorded() {
    let disk = MemDisk::new();
    let (db, value) = with_last_value(&disk);
    drop(db);
    open(&disk, &small()).unwrap().commit(&puts(b"other", &[(b"k", b"v")])).unwrap();
    flip(&disk, value * 8);
    assert!(is_corrupt(&open(&disk, &checked())));
}

/// Two members apply the same revisions in other batches, and one's database is copied over the other's.
#[test]
fn another_database_after_as_many_commits_is_not_corrupt() {
    assert!(copy_between_members(&small()) >= 4, "consecutive transaction ids lead to the same meta pages");
    assert_eq!(copy_between_members(&checked()), 0);
}

/// Regression: this passed as another database, whose checksums were then rebuilt.
#[test]
fn changed_bytes_in_the_root_page_and_any_other_page_are_corruption() {
    let intact = MemDisk::new();
    let (mut db, _) = with_last_value(&intact);
    db.commit(&revisions(60..61)).unwrap();
    let view = db.reader().view();
    let index = view.get(b"meta", b"index").unwrap().unwrap();
    let in_root = (index.as_ptr().addr() - view.mapping().bytes(0, 1).unwrap().as_ptr().addr()) as u64;
    for page in 2..db.state.meta.high_water {
        let disk = intact.snapshot_after_kill();
        flip(&disk, in_root * 8);
        flip(&disk, (page * PAGE + 2000) * 8);
        assert!(is_corrupt(&open(&disk, &checked())), "page {page}");
    }
}

#[test]
fn a_changed_previous_root_hides_no_corruption_after_a_kill() {
    let disk = MemDisk::new();
    let (db, value) = with_last_value(&disk);
    drop(db);
    let mut db = open(&disk, &Options { sync: crate::SyncMode::Lazy, ..checked() }).unwrap();
    db.commit(&puts(b"other", &[(b"k", b"recorded")])).unwrap();
    let previous_root = db.state.meta.root;
    db.commit(&puts(b"other", &[(b"k", b"unrecorded")])).unwrap();
    drop(db);
    flip(&disk, previous_root * PAGE * 8);
    open(&disk, &checked()).unwrap();
    flip(&disk, value * 8);
    assert!(is_corrupt(&open(&disk, &checked())));
}

/// Returns the number of pairs of members whose meta pages are the same.
fn copy_between_members(writer: &Options) -> usize {
    let build = |ends: [u64; 4]| {
        let disk = MemDisk::new();
        let mut db = open(&disk, writer).unwrap();
        for (start, end) in [0].into_iter().chain(ends).zip(ends) {
            db.commit(&revisions(start..end)).unwrap();
        }
        let meta = db.state.meta;
        drop(db);
        open(&disk, &checked()).unwrap().close().unwrap();
        (disk, meta)
    };
    let mut same_metas = 0;
    let histories =
        [[20, 21, 22, 23], [20, 21, 22, 24], [20, 21, 23, 24], [19, 21, 22, 23], [20, 22, 23, 24]];
    let members = histories.map(build);
    for (i, (own, own_meta)) in members.iter().enumerate() {
        for (j, (other, other_meta)) in members.iter().enumerate().filter(|(j, _)| *j != i) {
            let disk = own.snapshot_after_kill();
            replace(&disk, PATH, &read(other, PATH));
            open(&disk, &checked()).unwrap_or_else(|error| panic!("{j} over {i}: {error}"));
            same_metas += usize::from(own_meta == other_meta);
        }
    }
    same_metas
}

/// A database that was rebuilt in one commit had the meta pages of the lost one's first commit, and another root page.
#[test]
fn a_rebuilt_database_is_not_corrupt() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &checked()).unwrap();
    for index in 1..4 {
        db.commit(&puts(b"meta", &[(b"index", &[index])])).unwrap();
    }
    db.close().unwrap();
    disk.remove_file(Path::new(PATH)).unwrap();
    open(&disk, &small()).unwrap().commit(&puts(b"meta", &[(b"index", &[3])])).unwrap();
    assert!(!open(&disk, &checked()).unwrap().reader().view().checksums_trusted());
}

#[test]
fn an_older_copy_a_snapshot_and_a_compacted_copy_are_not_corrupt() {
    let (disk, mut changes) = (MemDisk::new(), Changes::new(1));
    let mut db = open(&disk, &checked()).unwrap();
    let mut copies = Vec::new();
    for i in 0..6 {
        commit_random(&mut db, &mut changes, 2);
        let view = db.reader().view();
        let mut stream = vec![0; view.stream_len() as usize];
        view.read_chunk(0, &mut stream).unwrap();
        let (shared, path): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), format!("/copy{i}"));
        crate::bulk::copy(&view, &shared, Path::new(&path), &small()).unwrap();
        copies.extend([read(&disk, PATH), stream, read(&disk, path)].map(|copy| (copy, dump(&view))));
    }
    db.close().unwrap();
    for (copy, model) in copies {
        let disk = disk.snapshot_after_kill();
        replace(&disk, PATH, &copy);
        assert!(dump(&open(&disk, &checked()).unwrap().reader().view()) == model);
    }
}

#[test]
fn a_corrupt_truncated_or_missing_checksum_file_is_rebuilt() {
    let (disk, mut changes) = (MemDisk::new(), Changes::new(2));
    let mut db = open(&disk, &checked()).unwrap();
    commit_random(&mut db, &mut changes, 5);
    db.close().unwrap();
    let [path] = &checksum_files(&disk)[..] else { panic!("one file") };
    let intact = read(&disk, path);
    let reason = || open(&disk, &checked()).unwrap().rescan().map(|rescan| rescan.reason);
    for at in (0..intact.len()).step_by(7) {
        let mut flipped = intact.clone();
        flipped[at] ^= 1 << (at % 8);
        for bytes in [&flipped[..], &intact[..at]] {
            replace(&disk, path, bytes);
            assert!(matches!(reason(), Some(RescanReason::Invalid | RescanReason::Stale)), "byte {at}");
        }
    }
    disk.remove_file(path).unwrap();
    assert_eq!(reason(), Some(RescanReason::Missing));
    open(&disk, &checked()).unwrap().close().unwrap();
    assert_eq!(reason(), None);
}

#[test]
fn commits_add_no_sync_and_the_files_stay_small() {
    let disk = MemDisk::new();
    let (mut db, _) = with_last_value(&disk);
    let (syncs, commits) = (disk.syncs(), 5000);
    for n in 0..commits {
        db.commit(&puts(b"key", &[(&revision_key(59, 0), &u64::to_le_bytes(n))])).unwrap();
    }
    assert_eq!(disk.syncs() - syncs, 2 * commits);
    let sizes: Vec<usize> = checksum_files(&disk).iter().map(|path| read(&disk, path).len()).collect();
    assert!(sizes.len() == 2 && sizes.iter().all(|size| *size < 300 << 10), "{sizes:?}");
    open(&disk.snapshot_after_crash(7), &checked()).unwrap();
    assert_eq!(open(&disk.snapshot_after_kill(), &checked()).unwrap().rescan(), None);
}

#[test]
fn a_full_disk_fails_no_commit_and_recording_resumes() {
    let disk = MemDisk::new();
    let (mut db, _) = with_last_value(&disk);
    let commit = |db: &mut Db, n: u8| db.commit(&puts(b"key", &[(&revision_key(59, 0), &[n])])).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    let mut errors = Vec::new();
    for n in 0..200 {
        commit(&mut db, n);
        errors.extend(db.take_checksum_error());
    }
    assert!(matches!(&errors[..], [error] if error.is_no_space()), "{errors:?}");
    open(&disk.snapshot_after_kill(), &checked()).unwrap().close().unwrap();
    disk.set_capacity(None);
    (0..70).for_each(|n| _ = commit(&mut db, n));
    let after = open(&disk.snapshot_after_kill(), &checked()).unwrap();
    assert!(after.rescan().is_none() && after.reader().view().checksums_trusted());
}

#[test]
fn a_planted_fault_is_found() {
    let foreign = changes_by_a_writer_without_checksums_are_rescanned_and_untrusted_until_confirmed;
    let tests: [(Fault, fn()); 5] = [
        (Fault::StaleChecksumsEnforced, foreign),
        (Fault::RescanTrusted, foreign),
        (Fault::CopyUnverified, a_commit_does_not_copy_a_page_that_was_corrupted_after_it_was_read),
        (Fault::SendUnverified, a_corrupt_page_is_never_streamed),
        (Fault::FreePagesVerified, corruption_of_a_page_that_only_an_older_view_reaches_is_ignored),
    ];
    for (fault, test) in tests {
        planted::choose(Some(fault));
        let result = catch_unwind(test);
        planted::choose(None);
        assert!(result.is_err(), "{fault:?} was not found");
    }
}
