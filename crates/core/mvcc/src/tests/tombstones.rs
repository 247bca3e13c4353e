//! Deletions that span several runs of tombstones.

use super::Member;
use crate::kv::KeyValue;
use crate::{RangeEnd, Revision};

#[test]
fn a_large_deletion_has_few_entries_and_reads_the_same_from_the_buffer_and_the_file() {
    let keys: Vec<_> = (0..2_000).map(|n| format!("{n:04}{}", "x".repeat(n % 150)).into_bytes()).collect();
    let mut member = Member::fresh();
    member.transaction(|txn| keys.iter().for_each(|key| drop(txn.put(key, b"v", 0, false).unwrap())));
    member.flush();
    let batch = member.transaction_with_events(|txn| {
        for key in &keys[..500] {
            txn.delete_range(key, &RangeEnd::Single, false).unwrap();
        }
        txn.put(&keys[500], b"w", 0, false).unwrap();
        assert_eq!(txn.delete_range(&keys[501], &RangeEnd::Unbounded, false).unwrap().count(), 1_499);
    });
    assert!(batch.unwrap().events.iter().map(|event| event.key().to_vec()).eq(keys.clone()));
    let check = |member: &Member| {
        for from in [0, 1, 499, 500, 501, 1_234, 1_999, 2_000] {
            let mut sub = from;
            let walked = member.store.records().walk(Revision::new(3, from), &mut |stored| {
                let kv = KeyValue::decode(stored.value).unwrap();
                assert_eq!((stored.revision, stored.tombstone), (Revision::new(3, sub), sub != 500));
                assert_eq!((kv.key, kv.mod_revision == 0), (&keys[sub as usize][..], stored.tombstone));
                sub += 1;
                true
            });
            assert!(walked.is_ok() && sub == 2_000);
        }
    };
    check(&member);
    assert!(member.freeze() && member.out.as_mut().unwrap().bucket(b"key").changes.len() < 60);
    member.flush();
    check(&member.reopen());
}
