//! The decisions of the limiter, against a store that is a list of keys.

use etcdserver::apply::request::{DeleteRange, Op, Put, Range, Txn};

use super::*;
use crate::growth::Stored;

struct Keys(&'static [(&'static str, usize)]);

impl Store for Keys {
    fn stored(&self, key: &[u8]) -> Stored {
        match self.0.iter().find(|(known, _)| known.as_bytes() == key) {
            _ if key.ends_with(b"forbidden") => Stored::Forbidden,
            Some((_, bytes)) => Stored::Value(*bytes),
            None => Stored::Absent,
        }
    }

    fn used(&self, prefix: &[u8]) -> Option<Size> {
        let keys = self.0.iter().filter(|(key, _)| key.as_bytes().starts_with(prefix));
        Some(
            keys.fold(Size::ZERO, |sum, (key, bytes)| {
                sum + Size { keys: 1, bytes: (key.len() + bytes) as i64 }
            }),
        )
    }
}

/// Two keys and 20 bytes under `a/`.
const STORE: Keys = Keys(&[("a/1", 7), ("a/2", 7)]);
const EXPIRES: Duration = Duration::from_secs(7);

fn limiter(file: &str) -> Limiter {
    let limiter = Limiter::default();
    limiter.set_rules(&Rules::parse(file.as_bytes()).unwrap());
    limiter
}

fn put(key: &str, bytes: usize) -> Op<'_> {
    Op::Put(Put { key: key.as_bytes(), value: &[0; 100][..bytes], ..Put::default() })
}

fn delete(key: &str) -> Op<'_> {
    Op::DeleteRange(DeleteRange { key: key.as_bytes(), ..DeleteRange::default() })
}

fn txn<'a>(success: &[Op<'a>], failure: &[Op<'a>]) -> Txn<'a> {
    Txn { success: success.to_vec(), failure: failure.to_vec(), ..Txn::default() }
}

fn call(stream: u32) -> CallId {
    CallId { thread: 0, connection: 1, stream }
}

fn passes(limiter: &Limiter, stream: u32, ops: &[Op<'_>]) -> bool {
    let txn = txn(ops, &[]);
    let write = Write { call: call(stream), request: Request::Txn(&txn), expires: EXPIRES };
    limiter.reserve(&write, &STORE, &|| "alice".into()).is_ok()
}

#[test]
fn only_growth_beyond_the_limit_is_rejected() {
    let keep_value = Op::Put(Put { key: b"a/9", ignore_value: true, ..Put::default() });
    let either = |success, failure| Op::Txn(txn(&[success], &[failure]));
    for (limit, ops, expected) in [
        ("max-bytes: 30", vec![put("a/3", 7)], true),
        ("max-bytes: 30", vec![put("a/3", 8)], false),
        ("max-bytes: 30", vec![put("a/1", 17)], true),
        ("max-bytes: 30", vec![put("a/1", 13), put("a/2", 13)], false),
        ("max-bytes: 30", vec![either(put("a/3", 7), put("a/4", 7))], true),
        ("max-bytes: 30", vec![either(delete("a/1"), either(delete("a/2"), put("a/4", 8)))], false),
        ("max-bytes: 0", vec![put("a/1", 7), put("a/2", 0), put("b", 99), keep_value], true),
        ("max-bytes: 0", vec![delete("a/1"), put("a/3", 7)], true),
        ("max-bytes: 0", vec![put("a/1", 0), put("a/2", 14)], true),
        ("max-bytes: 0", vec![delete("a/1"), delete("a/1"), put("a/3", 8)], false),
        ("max-bytes: 0", vec![put("a/3", 1), put("a/forbidden", 1)], true),
        ("max-keys: 1", vec![put("a/1", 99)], true),
        ("max-keys: 2", vec![put("a/3", 0)], false),
        ("max-keys: 2", vec![delete("a/9"), put("a/3", 0)], false),
        ("max-keys: 2, warn-only: true", vec![put("a/3", 0)], true),
    ] {
        let limiter = limiter(&format!("prefixes: [{{name: a, prefix: a/, {limit}}}]"));
        assert_eq!(passes(&limiter, 1, &ops), expected, "{limit} {ops:?}");
    }
}

#[test]
fn kubernetes_can_always_compact_and_renew_leases() {
    let limiter = limiter("prefixes: [{name: all, prefix: '', max-keys: 0}]");
    for key in ["compact_rev_key", "/registry/leases/kube-node-lease/n", "/registry/masterleases/10.0.0.1"] {
        assert!(passes(&limiter, 1, &[put(key, 9)]), "{key}");
    }
    assert!(!passes(&limiter, 1, &[put("/registry/pods/p", 9)]));
}

#[test]
fn writes_in_flight_count_until_they_are_released_or_expire() {
    let file = "prefixes: [{name: a, prefix: a/, max-keys: 4}, {name: b, prefix: a/, max-bytes: 1MB}]";
    let limiter = limiter(file);
    let flood =
        |from: u32| (from..from + 9).filter(|n| passes(&limiter, *n, &[put(&format!("a/x{n}"), 1)])).count();
    assert_eq!(flood(0), 2);
    limiter.set_rules(&Rules::parse(file.as_bytes()).unwrap());
    limiter.release([call(0), call(5)]);
    assert_eq!(flood(10), 1);
    limiter.maintain(EXPIRES);
    assert_eq!(flood(20), 2);
    assert_eq!(limiter.report(&|prefix| STORE.used(prefix))[0].exceeded, 22);
}

#[test]
fn one_deletion_pays_for_one_write_in_flight() {
    let limiter = limiter("prefixes: [{name: a, prefix: a/, max-keys: 2}]");
    assert!(passes(&limiter, 1, &[delete("a/1"), put("a/3", 1)]));
    assert!(!passes(&limiter, 2, &[delete("a/1"), put("a/4", 1)]));
    assert!(passes(&limiter, 3, &[delete("a/2"), put("a/4", 1)]));
    limiter.release([call(1)]);
    assert!(passes(&limiter, 4, &[delete("a/1"), put("a/5", 1)]));
}

#[test]
fn notices_are_rate_limited_and_count_every_request() {
    let limiter = limiter("prefixes: [{name: a, prefix: a/, max-keys: 0, warn-only: true}]");
    let requests_at = |second| {
        assert!(passes(&limiter, 1, &[put("a/3", 1)]));
        limiter.maintain(Duration::from_secs(second)).iter().map(|notice| notice.requests).sum::<u64>()
    };
    assert_eq!([0, 1, 9, 10].map(requests_at), [1, 0, 0, 3]);
    assert_eq!(limiter.maintain(Duration::from_secs(99)), []);
    assert_eq!(limiter.totals(), Totals { rejected: 0, warned: 4, delayed: 0 });
}

#[test]
fn the_first_enforced_rate_applies_and_spares_what_does_not_grow() {
    let limiter = limiter(
        "clients:\n- {name: trial, requests-per-second: 1, warn-only: true}\n\
         - {name: root, user: root, requests-per-second: 5}\n- {name: others, requests-per-second: 2}",
    );
    let check = |user: &str, request: Request<'_>| {
        let client = ClientId { user: user.into(), ..ClientId::default() };
        limiter.check_rate(&client, request, &STORE, Duration::ZERO)
    };
    let admitted = |user| (0..9).filter(|_| check(user, Request::Other).is_ok()).count();
    assert_eq!(["root", "alice", "bob"].map(admitted), [5, 2, 2]);
    let message = "etcdserver: limit \"others\" exceeded: the client may send at most 2 requests per second";
    assert_eq!(check("bob", Request::Other).unwrap_err().to_string(), message);
    let get = |key: &'static str| Range { key: key.as_bytes(), ..Range::default() };
    for (op, expected) in [
        (put("a/1", 7), true),
        (delete("a/1"), true),
        (put("compact_rev_key", 9), true),
        (put("a/1", 8), false),
        (put("a/forbidden", 0), false),
        (Op::Range(get("a/1")), false),
    ] {
        assert_eq!(
            check("bob", Request::Txn(&txn(std::slice::from_ref(&op), &[]))).is_ok(),
            expected,
            "{op:?}"
        );
    }
    let reads =
        ["health", "/registry/health", "a/1"].map(|key| check("bob", Request::Range(&get(key))).is_ok());
    assert_eq!(reads, [true, true, false]);
}

/// `kubectl delete` failed under a full prefix, because kube-apiserver first adds `deletionTimestamp`.
#[test]
fn existing_kubernetes_objects_may_grow_a_little_beyond_the_limit() {
    let store = Keys(&[("a/1", 1_000_000), ("a/2", 100)]);
    for (limit, key, start, growth, expected) in [
        ("1MB", "a/2", "k8s\0", 30_000, true),
        ("1MB", "a/2", "k8s\0", 40_000, false),
        ("1MB", "a/3", "k8s\0", 0, false),
        ("1MB", "a/2", "other", 1, false),
        ("0", "a/2", "k8s:enc:aescbc:", 16, true),
        ("0", "a/2", r#"{"apiVersion":"a/v1","metadata":{"creationTimestamp":"#, 2000, true),
        ("0", "a/2", r#"{"kind":"log""#, 1, false),
        ("0", "a/2", "k8s\0", 3000, false),
    ] {
        let limiter = limiter(&format!("prefixes: [{{name: a, prefix: a/, max-bytes: {limit}}}]"));
        let mut value = start.as_bytes().to_vec();
        value.resize(100 + growth, 0);
        let update = txn(&[Op::Put(Put { key: key.as_bytes(), value: &value, ..Put::default() })], &[]);
        let write = Write { call: call(1), request: Request::Txn(&update), expires: EXPIRES };
        assert_eq!(
            limiter.reserve(&write, &store, &String::new).is_ok(),
            expected,
            "{limit} {key} {start} {growth}"
        );
    }
}

#[test]
fn rewrites_and_watchers_wait_for_separate_allowances_and_deletes_for_none() {
    let limiter = limiter("clients: [{name: all, requests-per-second: 10, burst: 1}]");
    let check = |request| limiter.check_rate(&ClientId::default(), request, &STORE, Duration::ZERO).unwrap();
    let [rewrite, removal, exempt] =
        [put("a/1", 7), delete("a/1"), put("compact_rev_key", 1)].map(|op| txn(&[op], &[]));
    for request in [Request::Watcher, Request::Txn(&rewrite)] {
        assert_eq!(check(request), None);
        let (charge, space) = (check(request).unwrap(), Space { in_use: 0, quota: 100 });
        let paid = (0..1000).filter(|ms| limiter.pay(&charge, space, Duration::from_millis(*ms)).is_ok());
        assert_eq!(paid.count(), 10);
    }
    assert_eq!([check(Request::Txn(&removal)), check(Request::Txn(&exempt))], [None, None]);
}

#[test]
fn history_is_charged_to_enforced_prefixes_once_the_database_is_half_full() {
    let limiter = limiter(
        "prefixes: [{name: a, prefix: a/, max-keys: 9}, {name: b, prefix: '', max-keys: 9, warn-only: true}]",
    );
    let touch = Op::Put(Put { key: b"a/1", ignore_value: true, ..Put::default() });
    let write = txn(&[touch, put("b", 50), put("a/forbidden", 50)], &[]);
    let charges =
        |in_use| limiter.history_charges(Request::Txn(&write), &STORE, Space { in_use, quota: 100 });
    assert_eq!(charges(50), []);
    assert_eq!(charges(51), [Charge { allowance: Allowance::History(b"a/"[..].into()), amount: 74 }]);
}
