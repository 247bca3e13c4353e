//! Tests of single properties of the engine.

use std::path::Path;
use std::sync::Arc;

use crate::{Batch, Db, Error, Op, Options, Reserve, SyncMode};
use bytes::Bytes;
use disk::mem::MemDisk;
use disk::os::OsDisk;
use disk::{Disk, OpenMode};
use rand::Rng;

use crate::page::Root;
use crate::tests::support::{PATH, check, dump, open, puts, small};

/// The file of a new member has 20 kB in all and 16 kB in use, as with Go.
#[test]
fn a_new_member_has_the_sizes_that_go_reports() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &Options::default()).unwrap();
    assert_eq!(db.sizes().total, 4 * 4096);
    let names =
        ["alarm", "auth", "authRoles", "authUsers", "cluster", "key", "lease", "members", "members_removed"];
    let mut batch = Batch::default();
    for name in names.iter().chain(&["meta"]) {
        batch.bucket(name.as_bytes()).create = true;
    }
    db.commit(&batch).unwrap();
    for i in 0..5_u64 {
        db.commit(&puts(b"meta", &[(&b"consistent_index"[..], &i.to_be_bytes()[..]), (b"term", &[0; 8])]))
            .unwrap();
        check(&db, "new member");
    }
    let sizes = db.sizes();
    assert_eq!((sizes.total, sizes.in_use), (20_480, 16_384));
}

#[test]
fn a_new_file_has_the_bytes_that_go_writes() {
    let disk = MemDisk::new();
    drop(open(&disk, &Options::default()).unwrap());
    let file = disk.open(Path::new(PATH), OpenMode::Read, 0).unwrap();
    let mut bytes = vec![0; 4 * 4096];
    file.read_exact_at(&mut bytes, 0).unwrap();
    for (page, flags) in [(0, 4), (1, 4), (2, 0x10), (3, 2)] {
        assert_eq!(bytes[page * 4096..][..16], [page as u8, 0, 0, 0, 0, 0, 0, 0, flags, 0, 0, 0, 0, 0, 0, 0]);
    }
    let root_and_freelist = [3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 4];
    assert_eq!(bytes[16 + 16..][..25], root_and_freelist);
    assert_eq!(bytes[4096 + 16 + 48], 1);
}

#[test]
fn one_value_is_read_without_opening_the_file() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &small()).unwrap();
    db.commit(&puts(b"meta", &[(&b"index"[..], &b"7"[..])])).unwrap();
    let read = |path: &str, bucket: &[u8], key: &[u8]| crate::read_value(&disk, Path::new(path), bucket, key);
    assert_eq!(read(PATH, b"meta", b"index").unwrap().as_deref(), Some(&b"7"[..]));
    assert_eq!(read(PATH, b"meta", b"other").unwrap(), None);
    assert_eq!(read(PATH, b"other", b"index").unwrap(), None);
    disk.open(Path::new("/text"), OpenMode::CreateNew, 0o600).unwrap().write_all_at(b"pages", 0).unwrap();
    assert!(matches!(read("/text", b"meta", b"index"), Err(Error::Corrupt(_))));
}

#[test]
fn a_second_opener_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::new());
    let db = Db::open(&disk, &path, Options::default()).unwrap();
    assert!(matches!(Db::open(&disk, &path, Options::default()), Err(Error::Locked { .. })));
    db.close().unwrap();
    Db::open(&disk, &path, Options::default()).unwrap();
}

/// Regression: two programs that checked the same snapshot excluded each other.
#[test]
fn readers_share_a_file_and_exclude_a_writer() {
    let disk = MemDisk::new();
    drop(open(&disk, &small()).unwrap());
    let read_only = Options { read_only: true, ..small() };
    let readers = [open(&disk, &read_only).unwrap(), open(&disk, &read_only).unwrap()];
    assert!(matches!(open(&disk, &small()), Err(Error::Locked { .. })));
    drop(readers);
    open(&disk, &small()).unwrap();
}

#[test]
fn a_read_only_database_refuses_commits_and_a_missing_file() {
    let disk = MemDisk::new();
    let read_only = Options { read_only: true, ..Options::default() };
    assert!(matches!(open(&disk, &read_only), Err(Error::Disk(_))));
    let mut db = open(&disk, &small()).unwrap();
    db.commit(&puts(b"a", &[(b"k", b"v")])).unwrap();
    db.close().unwrap();
    let before = disk.operations();
    let mut db = open(&disk, &read_only).unwrap();
    assert!(matches!(db.commit(&Batch::default()), Err(Error::ReadOnly { .. })));
    assert!(matches!(db.defragment_step(), Err(Error::ReadOnly { .. })));
    assert_eq!(db.reader().view().get(b"a", b"k").unwrap(), Some(&b"v"[..]));
    assert!(disk.operations() > before);
}

/// The limit is a quarter of a page: 16 bytes for the header, and for each entry 16 and its own bytes.
#[test]
fn buckets_are_inline_by_gos_rule_both_ways() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &small()).unwrap();
    let inline = |db: &Db| db.reader().view().bucket(b"a").unwrap().unwrap().is_inline();
    let value = vec![7; 1024 - 16 - 16 - 1];
    db.commit(&puts(b"a", &[(b"k", &value)])).unwrap();
    assert!(inline(&db));
    db.commit(&puts(b"a", &[(b"kk", &value)])).unwrap();
    assert!(!inline(&db));
    let mut batch = Batch::default();
    batch.bucket(b"a").changes = vec![(Bytes::from_static(b"kk"), Op::Delete)];
    db.commit(&batch).unwrap();
    assert!(inline(&db));
    check(&db, "inline");
}

#[test]
fn changes_that_the_format_cannot_hold_are_refused_and_change_nothing() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &small()).unwrap();
    db.commit(&puts(b"a", &[(b"k", b"v")])).unwrap();
    let before = (db.txid(), db.sizes(), dump(&db.reader().view()));
    assert!(matches!(db.commit(&puts(b"a", &[(b"", b"v")])), Err(Error::KeyLength { len: 0 })));
    let long = vec![1; 32_769];
    assert!(matches!(db.commit(&puts(b"a", &[(&long, b"v")])), Err(Error::KeyLength { len: 32_769 })));
    let mut batch = puts(b"b", &[(b"k", b"v")]);
    batch.bucket(b"b").create = false;
    assert!(matches!(db.commit(&batch), Err(Error::BucketMissing { .. })));
    assert_eq!((db.txid(), db.sizes(), dump(&db.reader().view())), before);
    check(&db, "refused");
    db.commit(&puts(b"a", &[(&long[1..], b"v")])).unwrap();
    check(&db, "longest key");
}

#[test]
fn a_full_device_changes_nothing_and_the_reserve_serves_deletes() {
    let disk = MemDisk::new();
    let options = Options { reserve_bytes: 256 << 10, ..small() };
    let mut db = open(&disk, &options).unwrap();
    disk.set_capacity(Some(8 << 20));
    let value = vec![1; 10_000];
    let mut model = dump(&db.reader().view());
    let mut keys: Vec<[u8; 8]> = Vec::new();
    loop {
        let key = (keys.len() as u64).to_be_bytes();
        match db.commit(&puts(b"key", &[(&key, &value)])) {
            Ok(_) => {
                keys.push(key);
                model.entry(b"key".to_vec()).or_default().insert(key.to_vec(), value.clone());
            }
            Err(error) => {
                assert!(matches!(error, Error::NoSpace { .. }), "{error}");
                break;
            }
        }
        assert!(keys.len() < 2000, "the device never fills");
    }
    assert!(keys.len() > 600, "{} keys of 10 kB on 8 MB", keys.len());
    check(&db, "full");
    assert!(dump(&db.reader().view()) == model);
    // With the capacity lowered to what is in use, no file can grow. Deletes must still work.
    disk.set_capacity(Some(disk.used_bytes()));
    // A commit of puts may use most of the reserve, and leaves the part that deletes need.
    let mut last = Vec::new();
    for nth in 0.. {
        let key = format!("x{nth}");
        let mut batch = puts(b"key", &[(key.as_bytes(), &value)]);
        assert!(matches!(db.commit(&batch), Err(Error::NoSpace { .. })), "the reserve is held");
        batch.reserve = Reserve::Most;
        match db.commit(&batch) {
            Ok(_) => last.push(key),
            Err(error) => {
                assert!(matches!(error, Error::NoSpace { .. }), "{error}");
                break;
            }
        }
    }
    assert!((5..26).contains(&last.len()), "{} keys of 10 kB in a reserve of 256 kB", last.len());
    for chunk in keys.chunks(20) {
        let mut batch = Batch { reserve: Reserve::All, ..Batch::default() };
        batch.bucket(b"key").changes =
            chunk.iter().map(|key| (Bytes::copy_from_slice(key), Op::Delete)).collect();
        db.commit(&batch).unwrap();
        check(&db, "deleting");
    }
    let mut batch = Batch { reserve: Reserve::All, ..Batch::default() };
    last.sort_unstable();
    batch.bucket(b"key").changes = last.into_iter().map(|key| (key.into(), Op::Delete)).collect();
    db.commit(&batch).unwrap();
    db.commit(&puts(b"key", &[(b"again", &value)])).unwrap();
    while !db.defragment_step().unwrap().done {}
    check(&db, "shrunk");
    assert!(db.sizes().total < 20 * 4096, "{:?}", db.sizes());
}

/// A leaf of large values can be longer than any gap in front of it. Such leaves once stayed where they were,
/// and the file did not get shorter.
#[test]
fn defragmentation_moves_leaves_of_large_values() {
    for sync in [SyncMode::Full, SyncMode::Lazy] {
        large_leaves_move(sync);
    }
}

fn large_leaves_move(sync: SyncMode) {
    let disk = MemDisk::new();
    let mut db = open(&disk, &Options { sync, ..small() }).unwrap();
    let value = vec![1; 100_000];
    for i in 0..200u64 {
        db.commit(&puts(b"key", &[(&i.to_be_bytes(), &value)])).unwrap();
    }
    let mut batch = Batch::default();
    let gone = 0..196u64;
    batch.bucket(b"key").changes =
        gone.map(|i| (Bytes::copy_from_slice(&i.to_be_bytes()), Op::Delete)).collect();
    db.commit(&batch).unwrap();
    while !db.defragment_step().unwrap().done {}
    check(&db, "shrunk");
    let sizes = db.sizes();
    assert!(sizes.live > 400_000 && sizes.total < 2 * sizes.live, "{sizes:?}");
}

#[test]
fn a_stream_is_a_database_of_the_same_content() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &small()).unwrap();
    let mut changes = crate::tests::support::Changes::new(5);
    for _ in 0..20 {
        db.commit(&changes.next()).unwrap();
    }
    let view = db.reader().view();
    let model = changes.model.clone();
    for _ in 0..20 {
        db.commit(&changes.next()).unwrap();
    }
    let copy = disk.open(Path::new("/copy"), OpenMode::Create, 0o600).unwrap();
    let mut offset = 0;
    let len = view
        .write_to::<Error>(&mut |bytes| {
            copy.write_all_at(bytes, offset)?;
            offset += bytes.len() as u64;
            Ok(())
        })
        .unwrap();
    assert_eq!((len, offset), (view.stream_len(), view.stream_len()));
    let mut odd = vec![0; 5000];
    assert_eq!(view.read_chunk(len - 4999, &mut odd).unwrap(), 4999);
    drop(copy);
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut db = Db::open(&disk, Path::new("/copy"), small()).unwrap();
    assert_eq!(db.txid(), view.txid());
    assert!(dump(&db.reader().view()) == model);
    check(&db, "copy");
    db.commit(&puts(b"a", &[(b"k", b"v")])).unwrap();
    check(&db, "copy, changed");
}

#[test]
fn a_search_from_a_wrong_guess_ends_at_the_key() {
    for count in [0, 1, 2, 3, 7, 40, 700] {
        let disk = MemDisk::new();
        let mut db = open(&disk, &Options { leaf_pages: 16, ..small() }).unwrap();
        let keys: Vec<[u8; 8]> = (0..count).map(|key: u64| (key * 2 + 1).to_be_bytes()).collect();
        let entries: Vec<(&[u8], &[u8])> = keys.iter().map(|key| (&key[..], &key[..])).collect();
        db.commit(&puts(b"a", &entries)).unwrap();
        let view = db.reader().view();
        let Root::Tree(root) = view.bucket(b"a").unwrap().unwrap().value().root else { continue };
        let page = view.state().pages.page(root).unwrap();
        assert_eq!(page.count() as u64, count);
        for guess in (0..=page.count()).step_by(1 + page.count() / 40).chain([usize::MAX]) {
            for n in (0..count * 2 + 2).step_by(1 + page.count() / 40) {
                let expected = (n % 2 == 1).then_some(n as usize / 2);
                assert_eq!(page.find_near(&n.to_be_bytes(), guess).unwrap(), expected);
            }
        }
    }
}

#[test]
fn readers_on_other_threads_see_whole_transactions() {
    fn any_thread<T: Send + Sync>(_: &T) {}
    let disk = MemDisk::new();
    let mut db = open(&disk, &small()).unwrap();
    db.commit(&puts(b"key", &[])).unwrap();
    let reader = db.reader();
    any_thread(&reader);
    any_thread(&reader.view());
    let done = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !done.load(std::sync::atomic::Ordering::Relaxed) {
                    let view = reader.view();
                    // Each transaction gives all keys the same value, so that a mix of two transactions would
                    // show.
                    let first = view.get_by_directory(b"000").unwrap().map(<[u8]>::to_vec);
                    let mut cursor = view.bucket(b"key").unwrap().unwrap().cursor();
                    while let Some((key, value)) = cursor.next().unwrap() {
                        assert_eq!(Some(value), first.as_deref());
                        assert_eq!(view.clone().get_by_directory(key).unwrap(), Some(value));
                    }
                }
            });
        }
        for i in 0..150_usize {
            let value = vec![i as u8; 200 + 10 * (i % 20)];
            let keys: Vec<String> = (0..50 + i).map(|key| format!("{key:03}")).collect();
            let entries: Vec<(&[u8], &[u8])> = keys.iter().map(|key| (key.as_bytes(), &value[..])).collect();
            db.commit(&puts(b"key", &entries)).unwrap();
        }
        done.store(true, std::sync::atomic::Ordering::Relaxed);
    });
    check(&db, "after readers");
}

/// A copy has its newest meta in page 0 even if the number of its transaction is odd. The next transaction is
/// then even, and its meta would go to the same page.
#[test]
fn the_newest_meta_of_a_copy_is_not_overwritten() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &small()).unwrap();
    while db.txid() < 5 {
        db.commit(&puts(b"a", &[(b"k", &db.txid().to_le_bytes())])).unwrap();
    }
    let mut head = vec![0; 2 * 4096];
    db.reader().view().read_chunk(0, &mut head).unwrap();
    db.close().unwrap();
    let file = disk.open(Path::new(PATH), OpenMode::ReadWrite, 0).unwrap();
    file.write_all_at(&head, 0).unwrap();
    drop(file);
    let mut db = open(&disk, &small()).unwrap();
    assert_eq!(db.txid(), 5);
    assert_eq!(db.commit(&puts(b"a", &[(b"k", b"v")])).unwrap().txid, 7);
    let mut now = vec![0; 4096];
    let file = disk.open(Path::new(PATH), OpenMode::Read, 0).unwrap();
    file.read_exact_at(&mut now, 0).unwrap();
    assert_eq!(now, head[..4096], "the newest meta was overwritten");
    assert_eq!(db.commit(&puts(b"a", &[(b"k", b"w")])).unwrap().txid, 8);
    check(&db, "two more");
}

/// When most of the content has been deleted, one defragmentation makes the file short, whatever lies at its
/// end.
#[test]
fn a_file_emptied_in_any_order_shrinks_at_once() {
    use rand::Rng;
    for seed in property::seeds(0..200) {
        let mut rng = crate::tests::support::rng(seed);
        let disk = MemDisk::new();
        let mut db = open(&disk, &Options { sync: crate::SyncMode::Lazy, ..small() }).unwrap();
        let names: [&[u8]; 4] = [b"alarm", b"key", b"meta", b"zero"];
        let mut create = Batch::default();
        for name in names {
            create.bucket(name).create = true;
        }
        db.commit(&create).unwrap();
        let mut keys = Vec::new();
        for n in 0..rng.random_range(1..12_u64) {
            let value = vec![1; rng.random_range(1..40_000)];
            let key = n.to_be_bytes();
            db.commit(&puts(b"key", &[(&key, &value)])).unwrap();
            keys.push(key);
            if rng.random_bool(0.5) {
                db.commit(&puts(b"meta", &[(b"index", &n.to_be_bytes())])).unwrap();
            }
        }
        if rng.random_bool(0.5) {
            db.commit(&puts(b"alarm", &[(b"nospace", b"")])).unwrap();
        }
        let mut delete = Batch::default();
        delete.bucket(b"key").changes =
            keys.iter().map(|key| (Bytes::copy_from_slice(key), Op::Delete)).collect();
        if rng.random_bool(0.5) {
            delete
                .bucket(b"meta")
                .changes
                .push((Bytes::from_static(b"index"), Op::Put(Bytes::from_static(b"last"))));
        }
        db.commit(&delete).unwrap();
        while !db.defragment_step().unwrap().done {}
        assert!(db.sizes().total <= 20 * 4096, "seed {seed}: {:?}", db.sizes());
        check(&db, "shrunk");
    }
}

/// The bucket of buckets had two leaves. One lay at the end of the file and held inline buckets alone, which had not
/// changed since. Nothing moved it, and the file stayed as long as it was.
#[test]
fn defragmentation_moves_every_page_of_inline_buckets() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &small()).unwrap();
    let value = vec![1; 200_000];
    let mut batch = puts(b"key", &[(b"k", &value)]);
    for nth in 0..8 {
        let change = batch.bucket(format!("a{nth}").as_bytes());
        change.create = true;
        change.changes.push((Bytes::from_static(b"k"), Op::Put(vec![1; 900].into())));
    }
    db.commit(&batch).unwrap();
    let mut delete = Batch::default();
    delete.bucket(b"key").changes.push((Bytes::from_static(b"k"), Op::Delete));
    db.commit(&delete).unwrap();
    let before = dump(&db.reader().view());
    assert!(db.sizes().total > 50 * 4096, "{:?}", db.sizes());
    while !db.defragment_step().unwrap().done {}
    check(&db, "shrunk");
    assert!(dump(&db.reader().view()) == before);
    assert!(db.sizes().total <= 20 * 4096, "{:?}", db.sizes());
}

/// Of all pages only the root of a tree lay at the end of the file. It stayed there, as everything below it lay where
/// it should.
#[test]
fn defragmentation_moves_a_branch_above_pages_that_stay() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &Options { page_size: 1024, leaf_pages: 1, ..small() }).unwrap();
    let keys: Vec<Vec<u8>> = (1..17).map(|n| vec![n; 400]).collect();
    let entries: Vec<(&[u8], &[u8])> = keys.iter().map(|key| (&key[..], &b"v"[..])).collect();
    db.commit(&puts(b"key", &entries)).unwrap();
    let value = vec![1; 50_000];
    db.commit(&puts(b"big", &[(b"k", &value)])).unwrap();
    // This leaves three free pages. The next commit needs them for a leaf and two of the three branches above it.
    db.commit(&Batch::default()).unwrap();
    db.commit(&puts(b"key", &entries[15..])).unwrap();
    let mut delete = Batch::default();
    delete.bucket(b"big").delete = true;
    db.commit(&delete).unwrap();
    assert!(db.sizes().total > 70 * 1024, "{:?}", db.sizes());
    while !db.defragment_step().unwrap().done {}
    check(&db, "shrunk");
    assert_eq!(db.reader().view().get(b"key", &keys[15]).unwrap(), Some(&b"v"[..]));
    assert!(db.sizes().total <= 34 * 1024, "{:?}", db.sizes());
}

/// Somebody held a view during the defragmentation, as whoever is sent a snapshot does. The file then stayed as long as
/// it was, until the next defragmentation.
#[test]
fn what_a_view_holds_back_is_cut_off_by_later_commits() {
    for sync in [SyncMode::Full, SyncMode::Lazy] {
        let disk = MemDisk::new();
        let mut db = open(&disk, &Options { sync, ..small() }).unwrap();
        let value = vec![1; 10_000];
        for n in 0..100u64 {
            db.commit(&puts(b"key", &[(&n.to_be_bytes(), &value)])).unwrap();
        }
        let mut delete = Batch::default();
        delete.bucket(b"key").changes =
            (0..95u64).map(|n| (Bytes::copy_from_slice(&n.to_be_bytes()), Op::Delete)).collect();
        for batch in [delete, Batch::default(), Batch::default()] {
            db.commit(&batch).unwrap();
        }
        let view = db.reader().view();
        let before = dump(&view);
        while !db.defragment_step().unwrap().done {}
        assert!(db.sizes().total > 900_000, "{:?}", db.sizes());
        db.commit(&Batch::default()).unwrap();
        assert!(dump(&view) == before);
        drop(view);
        for _ in 0..8 {
            db.commit(&Batch::default()).unwrap();
            check(&db, "the view is gone");
        }
        let sizes = db.sizes();
        assert!(sizes.total < 400_000 && sizes.allocated < 600_000, "{sizes:?}");
        assert!(dump(&db.reader().view()) == before);
    }
}

/// While all commits made the file longer, each of them reserved room for the next ones and cut it off again.
#[test]
fn a_file_that_grows_again_is_cut_once() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &small()).unwrap();
    let value = vec![1; 200_000];
    db.commit(&puts(b"key", &[(b"a", &value)])).unwrap();
    // As after a defragmentation that a view has held back.
    db.cutting = true;
    for key in [b"b", b"c", b"d"] {
        db.commit(&puts(b"key", &[(key, &value)])).unwrap();
    }
    assert!(!db.cutting);
    check(&db, "cut");
}

/// What a crash may still bring back is not cut off at once. It then stayed until the next defragmentation.
#[test]
fn what_only_the_meta_before_reaches_is_cut_by_the_next_commit() {
    let disk = MemDisk::new();
    let mut db = open(&disk, &small()).unwrap();
    let value = vec![1; 200_000];
    db.commit(&puts(b"key", &[(b"a", &value)])).unwrap();
    let mut delete = Batch::default();
    delete.bucket(b"key").changes.push((Bytes::from_static(b"a"), Op::Delete));
    for batch in [delete, Batch::default()] {
        db.commit(&batch).unwrap();
    }
    (db.lowering, db.cutting) = (true, true);
    for _ in 0..2 {
        db.commit(&Batch::default()).unwrap();
        // As the last step of a defragmentation does.
        assert!(!db.cut_excess().unwrap());
        check(&db, "cut");
    }
    assert!(!db.cutting && db.sizes().allocated < 200_000, "{:?}", db.sizes());
}

/// With large values a tenth of the file once stayed unused. Jobs that defragment until less is unused never
/// ended.
#[test]
fn large_values_leave_next_to_nothing_unused() {
    for (value_bytes, keys) in [(9_000, 3000), (30_000, 1500), (100_000, 400), (300_000, 150)] {
        let disk = MemDisk::new();
        let mut db = open(&disk, &Options { sync: SyncMode::Lazy, ..small() }).unwrap();
        let mut rng = super::support::rng(value_bytes);
        // As with revisions, the values have many lengths, most of them are replaced, and the old ones are
        // deleted later.
        for revision in 0..2 * keys {
            let len = rng.random_range(value_bytes / 2..value_bytes) as usize;
            let mut batch = puts(b"key", &[(&super::support::revision_key(revision, 0), &vec![1; len])]);
            if revision >= keys && revision % 7 != 0 {
                let old = super::support::revision_key(revision - keys, 0);
                batch.bucket(b"key").changes.insert(0, (old.into(), Op::Delete));
            }
            db.commit(&batch).unwrap();
        }
        while !db.defragment_step().unwrap().done {}
        check(&db, "shrunk");
        let sizes = db.sizes();
        let unused = 100.0 * (1.0 - sizes.live as f64 / sizes.total as f64);
        assert!(unused < 5.0, "{unused} % unused with values of {value_bytes} bytes: {sizes:?}");
    }
}

/// Regression: a database that was behind allocated the buffer again for every commit, and fell further behind.
#[test]
fn the_buffer_of_a_large_commit_is_kept_until_a_small_one() {
    let mut db = open(&MemDisk::new(), &small()).unwrap();
    for (bucket, bytes, is_kept) in [(b"a", 33 << 20, true), (b"b", 16 << 20, true), (b"c", 1 << 20, false)] {
        db.commit(&puts(bucket, &[(b"key", &vec![1; bytes])])).unwrap();
        assert_eq!(db.has_large_buffer(), is_kept, "{bytes} bytes");
    }
}
