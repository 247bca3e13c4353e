//! Sizes by prefix agree with the records in the file.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::Member;
use crate::accounting::LiveSize;
use crate::kv::KeyValue;
use crate::records::{stored, walk_whole_file};
use crate::{CompactionProgress, RangeEnd};

fn put(member: &mut Member, key: &str, len: usize) {
    let mut txn = member.store.write();
    txn.put(key.as_bytes(), &vec![b'v'; len], 0, false).unwrap();
    txn.end();
}

fn delete(member: &mut Member, key: &str, end: &RangeEnd) {
    let mut txn = member.store.write();
    txn.delete_range(key.as_bytes(), end, false).unwrap();
    txn.end();
}

fn compact(member: &mut Member) {
    if member.store.schedule_compaction(member.store.revision()).is_ok() {
        while member.store.compaction_step(3).unwrap() != CompactionProgress::Idle {}
    }
}

/// Compares every row with the records of the keys that count in it. Returns the size of each key that exists.
fn check(member: &mut Member) -> BTreeMap<Vec<u8>, u64> {
    member.flush();
    let view = member.store.view();
    let accounts = view.accounts();
    let (mut live, mut expected) = (BTreeMap::new(), vec![(LiveSize::default(), 0); accounts.rows().len()]);
    walk_whole_file(view.file(), &mut |key, value| {
        let kv = KeyValue::decode(value).unwrap();
        let bytes = (kv.key.len() + kv.value.len()) as u64;
        expected[accounts.position_of(kv.key)].1 += bytes;
        match stored(key, value).unwrap().tombstone {
            true => live.remove(kv.key),
            false => live.insert(kv.key.to_vec(), bytes),
        };
    })
    .unwrap();
    for (key, bytes) in &live {
        let size = &mut expected[accounts.position_of(key)].0;
        *size = LiveSize { keys: size.keys + 1, bytes: size.bytes + bytes };
        assert_eq!(view.value_len(key), Some((bytes - key.len() as u64) as u32));
    }
    assert_eq!(
        accounts.rows().iter().map(|row| (row.live(), row.history_bytes())).collect::<Vec<_>>(),
        expected
    );
    live
}

proptest! {
    #![proptest_config(property::config(64))]
    #[test]
    fn rows_and_tracked_prefixes_are_exact(steps in prop::collection::vec((0..12, "[a./]{1,6}", 0..50_usize), 0..80)) {
        let mut member = Member::fresh();
        let mut census = member.store.track(&[]);
        for (kind, key, len) in steps {
            match kind {
                0 => compact(&mut member),
                1 => delete(&mut member, &key, &RangeEnd::Single),
                2 => delete(&mut member, &key, &RangeEnd::Before(format!("{key}z").into())),
                3 => {
                    census.run();
                    census = member.store.track(&[Vec::new(), key.as_bytes()[..1].to_vec()]);
                }
                4 => {
                    check(&mut member);
                    drop(census);
                    member = member.reopen();
                    census = member.store.track(&[b"/".to_vec()]);
                }
                _ => put(&mut member, &key, len),
            }
        }
        let (live, prefixes) = (check(&mut member), census.prefixes().to_vec());
        census.run();
        for tracked in prefixes {
            let sizes = live.iter().filter(|(key, _)| key.starts_with(tracked.prefix())).map(|(_, bytes)| bytes);
            prop_assert_eq!(tracked.size(), Some(LiveSize { keys: sizes.clone().count() as u64, bytes: sizes.sum() }));
        }
    }
}

#[test]
fn a_flood_of_prefixes_is_bounded_and_displaces_no_resource() {
    let mut member = Member::fresh();
    for number in 0..3000 {
        put(&mut member, &format!("/{}/{number}/key", if number < 2000 { number % 5 } else { number }), 10);
    }
    put(&mut member, "/registry/pods/default/web", 10);
    let rows = |member: &Member| member.store.view().accounts().rows().to_vec();
    for _ in 0..2 {
        check(&mut member);
        assert!(rows(&member).len() <= 1026, "{}", rows(&member).len());
        assert_eq!(rows(&member).last().unwrap().prefix().as_bytes(), b"/registry/pods/");
        member = member.reopen();
    }
    // Rows become free while spilled keys remain, and those are written again.
    delete(&mut member, "/0/", &RangeEnd::Before("/2".into()));
    put(&mut member, "/4/1999/key", 20);
    compact(&mut member);
    put(&mut member, "/4/1999/key", 30);
    put(&mut member, "/2999/2999/key", 30);
    check(&mut member);
    delete(&mut member, "/", &RangeEnd::Unbounded);
    put(&mut member, "last", 1);
    compact(&mut member);
    put(&mut member, "/newer/prefix/key", 1);
    check(&mut member);
    assert_eq!(rows(&member).last().unwrap().prefix().as_bytes(), b"/newer/prefix/");
    assert!(rows(&member).len() <= 5);
}
