//! Bugs that etcd has had, replayed to show that they do not occur here.

use super::{FILE, Member, everything_at, options, value_at};
use crate::schema::{self, Bucket};
use crate::{Error, EventKind, RangeEnd, Revision, Store};
use bolt::Op;
use bytes::Bytes;
use disk::Disk;
use disk::mem::MemDisk;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

/// etcd 17780: the newest record was a tombstone, compaction removed it, and the process was killed before the
/// finished mark was written. At the next start the revision was taken from what was left, and went down.
/// Here the current revision is never below the scheduled mark.
#[test]
fn the_revision_does_not_go_down_after_a_crash_in_a_compaction() {
    let mut member = Member::fresh();
    member.put("k", "1");
    member.put("l", "1");
    let last = member.delete("k");
    member.flush();
    // As an older etcd leaves it: the tombstone at the compacted revision gone, only the scheduled mark set.
    let mut batch = bolt::Batch::default();
    let dead = [Revision::new(2, 0).key().to_vec(), Revision::new(4, 0).tombstone_key().to_vec()];
    batch.bucket(b"key").changes = dead.into_iter().map(|key| (Bytes::from(key), Op::Delete)).collect();
    let mark = (Bytes::from_static(schema::SCHEDULED_COMPACT_REV), Op::Put(schema::write_compact_rev(last)));
    batch.bucket(b"meta").changes = vec![mark];
    member.db.commit(&batch).unwrap();
    let mut member = member.reopen();
    assert_eq!((member.restored.current_revision, member.restored.scheduled), (4, Some(4)));
    assert_eq!(member.put("m", "1"), 5);
    member.finish_compaction();
    member.flush();
    let member = member.reopen();
    assert_eq!((member.restored.current_revision, member.restored.compact_revision), (5, 4));
    assert_eq!(member.restored.scheduled, None);
}

/// The same with our own compaction, killed after each of its commits in turn.
#[test]
fn no_kill_in_a_compaction_changes_what_is_read() {
    for steps in 0..40 {
        let mut member = Member::fresh();
        for round in 0..6 {
            member.put("a", &round.to_string());
            member.put("b", &round.to_string());
            member.delete("b");
        }
        let last = member.store.revision();
        let before = everything_at(&member.store.view(), last).unwrap();
        member.store.schedule_compaction(last).unwrap();
        for _ in 0..steps {
            member.flush();
            member.store.compaction_step(1).unwrap();
        }
        member.flush();
        let mut member = member.reopen();
        assert_eq!(member.store.revision(), last);
        assert_eq!(member.store.compact_revision(), last);
        assert_eq!(everything_at(&member.store.view(), last).unwrap(), before);
        member.finish_compaction();
        member.flush();
        assert_eq!(
            member.file_keys().len(),
            2,
            "the last put of a, and the tombstone of the revision itself"
        );
    }
}

/// Go counts a key's versions from the first record that it finds in the file. With little room, a compaction is
/// written bit by bit. Old puts were still in the file then, while later ones that it had removed never got there. A
/// Go member that was given such a file counted too few, and its next put differed from that of the others.
#[test]
fn a_compaction_that_is_written_bit_by_bit_leaves_no_gaps() {
    for (deletes_max, is_refused) in (1..6).flat_map(|max| [(max, false), (max, true)]) {
        let mut member = Member::fresh();
        (2..=5).for_each(|revision| assert_eq!(member.put("k", "old"), revision));
        member.flush();
        member.delete("k");
        (7..=9).for_each(|revision| assert_eq!(member.put("k", "new"), revision));
        member.compact(9);
        member.store.limit_deletes(deletes_max);
        assert!(member.freeze());
        if is_refused {
            member.out = None;
            member.store.take_back();
            assert!(member.freeze());
        }
        member.commit();
        let revisions = |member: &Member| -> Vec<i64> {
            member.file_keys().iter().map(|key| Revision::from_key(key).unwrap().0.main).collect()
        };
        let deleted = deletes_max as i64;
        let expected: Vec<i64> = if deleted < 4 { (2 + deleted..=9).collect() } else { vec![9] };
        assert_eq!(revisions(&member), expected, "{deletes_max} deletions, refused before: {is_refused}");
        member.flush();
        assert_eq!(revisions(&member), [9]);
    }
}

/// etcd 18089 and 19179: a watcher that starts at the compact revision must still see that a key was deleted in
/// it; the tombstone had been removed with the compaction. Here it stays until a later compaction.
#[test]
fn a_watch_from_the_compact_revision_sees_its_deletion() {
    for (offset, sees_it) in [(-1, true), (0, true), (1, false)] {
        let mut member = Member::fresh();
        member.put("k", "1");
        member.put("other", "1");
        let deleted = member.delete("k");
        member.put("other", "2");
        member.put("other", "3");
        let at = deleted + offset;
        member.compact(at);
        member.flush();
        let check = |member: &Member| {
            let view = member.store.view();
            let history = view.history(at, view.revision(), usize::MAX, &mut |_| true).unwrap();
            let deletions: Vec<i64> = history
                .batches
                .iter()
                .filter(|batch| batch.events.iter().any(|event| event.kind == EventKind::Delete))
                .map(|batch| batch.revision)
                .collect();
            assert_eq!(deletions, if sees_it { vec![deleted] } else { vec![] }, "compacted at {at}");
            assert_eq!(history.batches.last().unwrap().revision, view.revision());
            let too_early = view.history(at - 1, view.revision(), usize::MAX, &mut |_| true);
            assert!(matches!(too_early, Err(Error::Compacted)));
            // Reads do not change with it.
            assert_eq!(value_at(&view, "k", at).unwrap().is_some(), offset < 0);
            assert_eq!(value_at(&view, "k", view.revision()).unwrap(), None);
        };
        check(&member);
        let mut member = member.reopen();
        check(&member);
        // The next compaction removes the tombstone that this one has kept.
        let last = member.store.revision();
        member.compact(last);
        member.flush();
        assert_eq!(member.file_keys(), [Revision::new(last, 0).key()]);
    }
}

/// etcd 18667 and 21432: members had carried out a compaction to a different extent, and a transaction reading
/// at the compacted revision came out differently on each. Here only the scheduled revision decides, and what is
/// read does not depend on how far the work has come.
#[test]
fn the_progress_of_a_compaction_is_invisible() {
    let script = |member: &mut Member| {
        for round in 0..5 {
            member.put("a", &format!("a{round}"));
            member.put("b", &format!("b{round}"));
            member.delete("b");
        }
        member.store.schedule_compaction(9).unwrap();
    };
    let mut reference = Member::fresh();
    script(&mut reference);
    for steps in 0..30 {
        let mut member = Member::fresh();
        script(&mut member);
        for _ in 0..steps {
            member.store.compaction_step(1).unwrap();
            if steps % 2 == 0 {
                member.flush();
            }
        }
        let (mine, other) = (member.store.view(), reference.store.view());
        for at in [8, 9, 10, mine.revision()] {
            match (everything_at(&mine, at), everything_at(&other, at)) {
                (Err(Error::Compacted), Err(Error::Compacted)) => assert_eq!(at, 8),
                (a, b) => assert_eq!(a.unwrap(), b.unwrap(), "at {at} after {steps} steps"),
            }
        }
        let guarded = |member: &mut Member| {
            member.transaction(|txn| {
                let existed = txn.key_state(b"b").is_some();
                let lease = txn.lease_of(b"a").unwrap();
                let put = txn.put(b"a", &[u8::from(existed)], lease, true).unwrap();
                txn.put(b"old", &put.previous.unwrap(), 0, false).unwrap();
                txn.delete_range(b"b", &RangeEnd::Unbounded, false).unwrap();
            })
        };
        let mut again = Member::fresh();
        script(&mut again);
        assert_eq!(guarded(&mut member), guarded(&mut again));
        let last = member.store.revision();
        assert_eq!(
            everything_at(&member.store.view(), last).unwrap(),
            everything_at(&again.store.view(), last).unwrap()
        );
        member.finish_compaction();
        again.finish_compaction();
        assert_eq!(member.store.view().hash_kv(last).unwrap(), again.store.view().hash_kv(last).unwrap());
        assert_eq!(member.store.view().compaction_hashes(), again.store.view().compaction_hashes());
    }
}

/// etcd 13766: the consistent index was saved apart from the data, so that after a crash entries were applied
/// twice or not at all. Here both are in one batch, so they belong together whatever a power cut leaves.
#[test]
fn data_and_consistent_index_are_never_apart() {
    for fail_at in 0..60 {
        let disk = MemDisk::new();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let mut member = Member::open(shared);
        member.flush();
        disk.fail_from(fail_at, ErrorKind::Other);
        for index in 1..20u64 {
            member.transaction(|txn| {
                txn.put(b"k", index.to_string().as_bytes(), 0, false).unwrap();
            });
            member.store.set_consistent_index(index, 2);
            let Some(batch) = member.store.freeze_all() else { continue };
            match member.db.commit(&batch) {
                Ok(_) => member.store.committed(member.db.reader().view()),
                Err(_) => break,
            }
        }
        disk.clear_fault();
        for seed in 0..4 {
            let crashed: Arc<dyn Disk> = Arc::new(disk.snapshot_after_crash(seed * 1000 + fail_at));
            let db = bolt::Db::open(&crashed, Path::new(FILE), options()).unwrap();
            let (store, restored) = Store::restore(db.reader().view()).unwrap();
            let index = restored.consistent_index;
            assert_eq!(store.revision(), 1 + index as i64);
            let value = value_at(&store.view(), "k", store.revision()).unwrap();
            assert_eq!(value, (index > 0).then(|| index.to_string()));
            let term = store.side(Bucket::Meta, schema::TERM).and_then(|term| schema::read_u64(&term));
            assert_eq!(term, (index > 0).then_some(2));
        }
    }
}

/// A compaction that was queued or resumed computes no hash, and so requested no read-ahead. The commit of its
/// deletions read uncached leaves one at a time, and writes timed out behind it.
#[test]
fn a_compaction_without_a_hash_deletes_only_what_was_read_ahead() {
    for is_resumed in [false, true] {
        let mut member = Member::fresh();
        for _ in 2..=10 {
            member.put("key", "value");
        }
        member.store.schedule_compaction(2).unwrap();
        member.store.schedule_compaction(10).unwrap();
        member.flush();
        if is_resumed {
            member = member.reopen();
        } else {
            while member.store.finished_compaction() < 2 {
                member.store.compaction_step(100).unwrap();
            }
        }
        let mut pieces = Vec::new();
        while member.store.is_compacting() {
            let from = member.store.compaction_reads_from();
            let end = from.and_then(|from| member.store.view().read_ahead(from, 1).unwrap());
            member.store.compaction_step_before(100, end).unwrap();
            member.flush();
            pieces.extend(from.map(|from| from.main));
            assert_eq!(member.file_keys().len(), 9 - pieces.len(), "resumed: {is_resumed}");
        }
        assert_eq!(pieces, [2, 3, 4, 5, 6, 7, 8, 9], "resumed: {is_resumed}");
    }
}
