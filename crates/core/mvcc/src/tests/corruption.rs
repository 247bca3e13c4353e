//! A page that changes after it was verified. Transactions used to be decided on it, so the members diverged.

use disk::OpenMode;

use super::*;
use crate::Error;

fn with_checksums() -> Member {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let options = bolt::Options { checksums: Some("/derived".into()), reserve_bytes: 0, ..options() };
    let db = bolt::Db::open(&disk, Path::new(FILE), options).unwrap();
    let (store, restored) = Store::restore(db.reader().view()).unwrap();
    Member { disk, db, store, restored, out: None }
}

/// Changes the first byte of the stored value `precious`.
fn change_value(member: &Member) {
    let file = member.disk.open(Path::new(FILE), OpenMode::ReadWrite, 0).unwrap();
    let mut bytes = vec![0; member.db.sizes().total as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    let at = bytes.windows(8).position(|text| text == b"precious").unwrap();
    file.write_all_at(b"X", at as u64).unwrap();
}

/// A store in which the value of `key` was read, and then changed in the file. Without `others`, its bucket is inline.
fn with_changed_value(others: usize) -> Member {
    let mut member = with_checksums();
    // Every commit reads the first leaf, so the key must be in another one.
    for n in 0..others {
        member.put(&format!("earlier{n}"), &"x".repeat(1000));
    }
    let revision = member.put("key", "precious");
    for n in 0..others {
        member.put(&format!("other{n}"), &"x".repeat(1000));
    }
    member.flush();
    assert_eq!(value_at(&member.store.view(), "key", revision).unwrap().unwrap(), "precious");
    change_value(&member);
    member
}

fn key() -> RangeQuery {
    RangeQuery::new(Bytes::from_static(b"key"), RangeEnd::Single)
}

#[test]
fn transactions_and_hashes_verify_what_they_read() {
    type Read = fn(&mut WriteTxn<'_>) -> Result<()>;
    let reads: [(&str, Read); 9] = [
        ("range", |txn| txn.range(&key(), &mut |_| panic!("served")).map(drop)),
        ("current", |txn| txn.current(b"key").map(drop)),
        ("lease", |txn| txn.lease_of(b"key").map(drop)),
        ("put", |txn| txn.put(b"key", b"new", 0, true).map(drop)),
        ("delete", |txn| txn.delete_range(b"key", &RangeEnd::Single, true).map(drop)),
        ("deferred range", |txn| range(&txn.view(), &RangeQuery { verifies: true, ..key() }).map(drop)),
        ("HashKV", |txn| txn.view().hash_kv(0).map(drop)),
        ("Hash", |txn| crate::hash::hash_file(txn.view().file(), &[]).map(drop)),
        ("ordinary read after expiry", |txn| {
            txn.view().file().expire_verifications();
            range(&txn.view(), &key()).map(drop)
        }),
    ];
    for others in [0, 60] {
        for (name, read) in reads {
            let mut member = with_changed_value(others);
            member.transaction(|txn| {
                let result = read(txn);
                assert!(
                    matches!(result, Err(Error::File(bolt::Error::Corrupt(_)))),
                    "{name}, {others}: {result:?}"
                );
            });
            assert!(member.store.view().file().corruption().is_some(), "{name}, {others}");
        }
    }
}

#[test]
fn a_comparison_of_revisions_and_a_plain_put_read_no_page() {
    let mut member = with_changed_value(60);
    member.transaction(|txn| {
        assert_eq!(txn.range(&RangeQuery { keys_only: true, ..key() }, &mut |_| ()).unwrap().count, 1);
        txn.put(b"key", b"new", 0, false).unwrap();
    });
    assert_eq!(member.store.view().file().corruption(), None);
}

#[test]
fn a_compaction_reports_the_page_and_finishes_without_a_hash() {
    let mut member = with_changed_value(60);
    let revision = member.put("other59", "new");
    member.compact(revision);
    member.flush();
    let view = member.store.view();
    assert!(view.file().corruption().is_some() && view.compaction_hashes().is_empty());
    assert_eq!(member.store.finished_compaction(), revision);
    assert_eq!(view.get_at(crate::Revision::new(revision - 1, 0)).unwrap(), None);
}

/// A member exited when a compaction or a put reached a leaf in which only an old revision was corrupt.
#[test]
fn commits_continue_around_a_corrupt_leaf_and_no_deleted_key_reappears() {
    let commit = |member: &mut Member| {
        while let Some(batch) = member.store.freeze_pending() {
            batch.commit(&mut member.db, &mut || ()).unwrap();
            member.store.committed(member.db.reader().view());
        }
    };
    let churn =
        |member: &mut Member, count| (0..count).for_each(|_| _ = member.put("churn", &"x".repeat(1000)));
    // The first, a middle and the last leaf, in trees of two and three levels.
    for (before, after) in [(0, 60), (60, 60), (60, 0), (0, 2500), (2500, 2500), (2500, 0)] {
        let mut member = with_checksums();
        churn(&mut member, before);
        member.put("key", "precious");
        churn(&mut member, after);
        member.flush();
        change_value(&member);
        member.store.view().file().expire_verifications();
        for round in 0..6 {
            member.put("key", "again");
            member.delete("key");
            if round % 2 == 0 {
                commit(&mut member);
            }
            churn(&mut member, 100);
            let revision = member.put("current", "intact");
            member.compact(revision);
            commit(&mut member);
            assert_eq!(value_at(&member.store.view(), "current", revision).unwrap().unwrap(), "intact");
        }
        assert!(member.db.sizes().live < 100_000, "compactions still free space");
        assert!(member.db.reader().view().verify().is_err(), "the corruption is not hidden");

        // Without checksums, as upstream etcd would open it.
        let mut member = member.reopen();
        bolt::check::check(&member.db.reader().view()).unwrap();
        assert!(member.store.is_compacting());
        for _ in 0..2 {
            assert_eq!(value_at(&member.store.view(), "key", member.store.revision()).unwrap(), None);
            while member.store.is_compacting() {
                member.store.compaction_step(100).unwrap();
            }
            member.flush();
            member = member.reopen();
        }
        let mut records = 0;
        let mut count = |_| {
            records += 1;
            true
        };
        member.store.records().walk_all(&mut count).unwrap();
        assert_eq!(records, 2, "{before}, {after}");
    }
}
