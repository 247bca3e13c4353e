//! Tests of the checks before a proposal. Numbers in assertions are cases of `tests/parity/cases/kv.txt`.

use proptest::prelude::*;

use super::*;
use crate::apply::request::Compare;

fn p(key: &'static str) -> Op<'static> {
    Op::Put(Put { key: key.as_bytes(), value: b"1", ..Put::default() })
}

fn d(key: &'static str, end: &'static str) -> Op<'static> {
    Op::DeleteRange(DeleteRange { key: key.as_bytes(), end: end.as_bytes(), ..DeleteRange::default() })
}

fn t(success: Vec<Op<'static>>, failure: Vec<Op<'static>>) -> Op<'static> {
    Op::Txn(Txn { success, failure, ..Txn::default() })
}

fn check(success: Vec<Op<'static>>, failure: Vec<Op<'static>>) -> Result<(), ErrorCode> {
    txn(&Txn { success, failure, ..Txn::default() }, TXN_OPS_MAX_DEFAULT)
}

const DUPLICATE: Result<(), ErrorCode> = Err(ErrorCode::DuplicateKey);

/// Cases KV-003, KV-004, KV-030, KV-031 and KV-170.
#[test]
fn ranges_need_a_key_and_a_known_sort_order() {
    assert_eq!(range(&Range::default()), Err(ErrorCode::EmptyKey));
    assert_eq!(range(&Range { end: b"\0", ..Range::default() }), Err(ErrorCode::EmptyKey));
    let a = Range { key: b"a", ..Range::default() };
    for (order, target) in [(9, 0), (0, 9), (-1, 0), (0, -1), (3, 0), (0, 5)] {
        assert_eq!(range(&Range { order, target, ..a }), Err(ErrorCode::InvalidSortOption));
        assert_eq!(range(&Range { order, target, ..Range::default() }), Err(ErrorCode::EmptyKey));
    }
    assert_eq!(range(&Range { order: 2, target: 4, ..a }), Ok(()));
    assert_eq!(check(vec![Op::Range(Range { order: 9, ..a })], vec![]), Err(ErrorCode::InvalidSortOption));
}

/// Case KV-162.
#[test]
fn streamed_ranges_must_be_in_key_order_without_filters() {
    let a = Range { key: b"a", ..Range::default() };
    assert_eq!(range_stream(&Range { target: 3, ..a }), Ok(()));
    assert_eq!(range_stream(&Range { order: 1, ..a }), Ok(()));
    assert_eq!(range_stream(&Range { order: 2, ..a }), Err(ErrorCode::RangeStreamSorted));
    assert_eq!(range_stream(&Range { order: 1, target: 3, ..a }), Err(ErrorCode::RangeStreamSorted));
    assert_eq!(range_stream(&Range { min_mod: 1, ..a }), Err(ErrorCode::RangeStreamFiltered));
}

/// Cases KV-055, KV-057, KV-058 and KV-106.
#[test]
fn puts_cannot_both_keep_and_set_value_or_lease() {
    let both =
        Put { key: b"k", value: b"x", lease: 3, ignore_value: true, ignore_lease: true, ..Put::default() };
    assert_eq!(put(&both), Err(ErrorCode::ValueProvided));
    assert_eq!(put(&Put { key: b"", ..both }), Err(ErrorCode::EmptyKey));
    assert_eq!(put(&Put { ignore_value: false, ..both }), Err(ErrorCode::LeaseProvided));
    assert_eq!(put(&Put { value: b"", lease: 0, ..both }), Ok(()));
    assert_eq!(
        check(vec![Op::Put(Put { ignore_lease: false, ..both })], vec![]),
        Err(ErrorCode::ValueProvided)
    );
}

/// Cases KV-079 to KV-092.
#[test]
fn transactions_cannot_put_a_key_twice_or_put_and_delete_it() {
    assert_eq!(check(vec![p("p"), d("p", "")], vec![]), DUPLICATE);
    assert_eq!(check(vec![d("p", ""), p("p")], vec![]), DUPLICATE);
    assert_eq!(check(vec![p("p"), p("p")], vec![]), DUPLICATE);
    assert_eq!(check(vec![d("a", "c"), d("a", "")], vec![]), Ok(()), "080");
    assert_eq!(check(vec![d("a", "z"), p("m")], vec![]), DUPLICATE, "081");
    assert_eq!(check(vec![d("a", "m"), p("m")], vec![]), Ok(()), "082");
    assert_eq!(check(vec![], vec![p("p"), p("p")]), DUPLICATE, "083");
    assert_eq!(check(vec![p("p")], vec![p("p")]), Ok(()), "084");
    assert_eq!(check(vec![p("p"), t(vec![p("p")], vec![])], vec![]), DUPLICATE, "085");
    assert_eq!(check(vec![t(vec![p("q")], vec![p("q")])], vec![]), Ok(()), "086");
    assert_eq!(check(vec![t(vec![p("q")], vec![]), t(vec![p("q")], vec![])], vec![]), DUPLICATE, "087");
    assert_eq!(check(vec![t(vec![d("a", "z")], vec![]), p("q")], vec![]), DUPLICATE, "088");
    assert_eq!(check(vec![d("a", "z"), t(vec![p("q")], vec![])], vec![]), DUPLICATE, "088");
    assert_eq!(check(vec![t(vec![p("q")], vec![]), t(vec![d("q", "")], vec![])], vec![]), Ok(()), "089");
    assert_eq!(check(vec![t(vec![d("q", "")], vec![]), t(vec![p("q")], vec![])], vec![]), DUPLICATE, "090");
    assert_eq!(check(vec![d("\0", "\0"), p("q")], vec![]), Ok(()), "091");
    assert_eq!(check(vec![p("r"), d("q", "\0")], vec![]), Ok(()), "092");
    assert_eq!(check(vec![d("z", "a"), p("m")], vec![]), Ok(()), "an empty interval");
}

/// Cases KV-104 and KV-105.
#[test]
fn empty_operations_and_keys_are_refused() {
    assert_eq!(check(vec![Op::Empty], vec![]), Err(ErrorCode::KeyNotFound));
    assert_eq!(check(vec![p("")], vec![]), Err(ErrorCode::EmptyKey));
    assert_eq!(check(vec![], vec![p("")]), Err(ErrorCode::EmptyKey));
    let compare = Txn { compares: vec![Compare::default()], ..Txn::default() };
    assert_eq!(txn(&compare, 128), Err(ErrorCode::EmptyKey));
}

/// Cases KV-107 to KV-111.
#[test]
fn operations_are_counted_before_keys_are_checked() {
    let many = |count: usize| -> Vec<Op<'static>> {
        (0..count).map(|i| Op::Put(Put { key: i.to_string().leak().as_bytes(), ..Put::default() })).collect()
    };
    let empty = |count: usize| vec![p(""); count];
    assert_eq!(check(many(129), vec![]), Err(ErrorCode::TooManyOps));
    assert_eq!(check(empty(129), vec![]), Err(ErrorCode::TooManyOps));
    assert_eq!(check(many(128), vec![]), Ok(()));
    let compares = Txn { compares: vec![Compare::default(); 129], ..Txn::default() };
    assert_eq!(txn(&compares, 128), Err(ErrorCode::TooManyOps));
    let with =
        |count: usize, nested: Op<'static>| many(count).into_iter().chain([nested]).collect::<Vec<_>>();
    assert_eq!(check(with(126, t(vec![p("x"), p("y")], vec![])), vec![]), Err(ErrorCode::TooManyOps), "109");
    assert_eq!(check(with(126, t(vec![p("x")], vec![])), vec![]), Ok(()), "110");
    assert_eq!(check(with(127, t(vec![], vec![])), vec![]), Ok(()), "110");
    let nested = (0..64)
        .map(|i| {
            let puts = (0..64)
                .map(|j| Op::Put(Put { key: format!("{i}/{j}").leak().as_bytes(), ..Put::default() }))
                .collect();
            t(puts, vec![])
        })
        .collect();
    assert_eq!(check(nested, vec![]), Ok(()), "111");
}

#[test]
fn a_put_that_keeps_the_lease_of_a_deleted_key_is_found() {
    // `delete_range("\0","\0")` beside a put that keeps the lease: Go panics when it applies this, and again
    // at every start.
    let keep = |key: &'static str| {
        Op::Put(Put { key: key.as_bytes(), value: b"v", ignore_lease: true, ..Put::default() })
    };
    // Like Go, we accept all of these before the proposal, because it is not known which branch will be
    // taken.
    let check = |success: Vec<Op<'static>>, failure: Vec<Op<'static>>| {
        let request = Txn { success, failure, ..Txn::default() };
        assert_eq!(txn(&request, TXN_OPS_MAX_DEFAULT), Ok(()));
        may_keep_deleted(&request)
    };
    assert!(check(vec![d("\0", "\0"), keep("q")], vec![]));
    assert!(check(vec![], vec![d("\0", "\0"), keep("q")]));
    assert!(check(vec![d("a", "\0"), t(vec![], vec![keep("q")])], vec![]));
    assert!(check(vec![t(vec![], vec![d("a", "\0")]), keep("q")], vec![]));
    assert!(!check(vec![keep("q"), d("\0", "\0")], vec![]), "deleted afterwards");
    assert!(!check(vec![d("r", "\0"), keep("q")], vec![]), "another key");
    assert!(!check(vec![d("\0", "\0"), p("q")], vec![]), "an ordinary put");
    assert!(!check(vec![t(vec![d("a", "\0")], vec![keep("q")])], vec![]), "branches exclude each other");
}

/// Keys of one or two out of three letters, so that intervals often overlap.
fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(b"\0ab".to_vec()), 1..3)
}

proptest! {
    #![proptest_config(property::config(256))]
    #[test]
    fn key_sets_answer_as_a_list_of_operations_does(
        ops in prop::collection::vec((key(), prop::option::of(key()), any::<bool>()), 0..30),
        asked in prop::collection::vec(key(), 1..10),
    ) {
        let mut set = KeySet::default();
        for (key, end, remove) in &ops {
            match end {
                _ if *remove => set.remove(key),
                Some(end) => set.insert_range(key, end),
                None => set.insert_range(key, b""),
            }
        }
        let by_list = |asked: &[u8]| {
            let mut held = false;
            for (key, end, remove) in &ops {
                let hit = match end.as_deref() {
                    _ if *remove => key == asked,
                    None => key == asked,
                    Some([0]) => &key[..] <= asked,
                    Some(end) => &key[..] <= asked && asked < end,
                };
                if hit {
                    held = !*remove;
                }
            }
            held
        };
        for key in asked {
            prop_assert_eq!(set.contains(&key), by_list(&key));
        }
    }
}
