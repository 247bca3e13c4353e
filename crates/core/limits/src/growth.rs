//! By how much a request can enlarge a prefix.
//!
//! The comparisons of a transaction are evaluated only during apply, so the branch that grows most is assumed.

use std::collections::BTreeMap;
use std::ops::{Add, Sub};

use etcdserver::apply::request::{Op, Put, Range, Txn};

use crate::rules::{is_exempt, is_health_check};

/// kube-apiserver marks an object before it deletes it, and a kubelet reports the final state of a pod first. An update
/// that adds at most this much is never rejected.
pub(crate) const DELETION_MARK_BYTES: i64 = 2 << 10;
/// What a revision takes in the database besides its key and value.
const REVISION_BYTES: usize = 64;

/// An amount of live data, or a change of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The number of keys.
    pub keys: i64,
    /// The bytes of those keys and their values.
    pub bytes: i64,
}

impl Size {
    pub(crate) const ZERO: Size = Size { keys: 0, bytes: 0 };

    fn max(self, other: Size) -> Size {
        Size { keys: self.keys.max(other.keys), bytes: self.bytes.max(other.bytes) }
    }

    pub(crate) fn grows(self) -> bool {
        self.keys > 0 || self.bytes > 0
    }
}

impl Add for Size {
    type Output = Size;

    fn add(self, other: Size) -> Size {
        Size { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Size {
    type Output = Size;

    fn sub(self, other: Size) -> Size {
        Size { keys: self.keys - other.keys, bytes: self.bytes - other.bytes }
    }
}

/// The state of a key that a request writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    /// It does not exist.
    Absent,
    /// Its value has this many bytes.
    Value(usize),
    /// The caller lacks the permission to write it. A decision that depended on the key would reveal its size.
    Forbidden,
}

/// The store, as the caller of one request sees it.
pub trait Store {
    /// The state of one key.
    fn stored(&self, key: &[u8]) -> Stored;

    /// The current size of a prefix of the rules; `None` while it is still being counted.
    fn used(&self, prefix: &[u8]) -> Option<Size>;
}

/// The part of a request that matters to limits.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// A range request.
    Range(&'a Range<'a>),
    /// A put.
    Put(&'a Put<'a>),
    /// A transaction.
    Txn(&'a Txn<'a>),
    /// A request to create a watcher.
    Watcher,
    /// Any other request that counts toward the rate.
    Other,
}

/// What one operation changes.
enum Change<'a> {
    Key { key: &'a [u8], by: Size },
    Either([Vec<Change<'a>>; 2]),
}

/// What a request changes, in each of its two branches.
pub(crate) struct Changes<'a> {
    branches: [Vec<Change<'a>>; 2],
    /// The request is going to be denied.
    pub(crate) is_forbidden: bool,
}

impl<'a> Changes<'a> {
    /// Looks up the keys that `is_relevant` selects.
    pub(crate) fn of(request: Request<'a>, store: &dyn Store, is_relevant: &dyn Fn(&[u8]) -> bool) -> Self {
        let mut lookup = Lookup { store, is_relevant, is_forbidden: false };
        let branches = match request {
            Request::Put(put) => [lookup.put(put).into_iter().collect(), Vec::new()],
            Request::Txn(txn) => lookup.txn(txn),
            Request::Range(_) | Request::Watcher | Request::Other => Default::default(),
        };
        Changes { branches, is_forbidden: lookup.is_forbidden }
    }

    /// The growth of a prefix if nothing that the request frees is subtracted.
    pub(crate) fn gross(&self, prefix: &[u8]) -> Size {
        gross(&self.branches[0], prefix).max(gross(&self.branches[1], prefix))
    }

    /// The growth of a prefix after subtracting what the request frees in the keys that `may_credit` selects.
    /// Nested transactions get no credit, because several of them may delete the same key.
    pub(crate) fn net(&self, prefix: &[u8], may_credit: &dyn Fn(&[u8]) -> bool) -> Size {
        let net = |branch: &[Change<'a>]| {
            let freed: BTreeMap<&[u8], Size> =
                freed(branch).filter(|(key, _)| key.starts_with(prefix) && may_credit(key)).collect();
            freed.into_values().fold(gross(branch, prefix), Size::add)
        };
        net(&self.branches[0]).max(net(&self.branches[1]))
    }

    /// The keys for which [`Changes::net`] can give credit.
    pub(crate) fn freed_keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.branches.iter().flat_map(|branch| freed(branch)).map(|(key, _)| key)
    }
}

fn gross(branch: &[Change<'_>], prefix: &[u8]) -> Size {
    let growth = |change: &Change<'_>| match change {
        Change::Key { key, by } if key.starts_with(prefix) => by.max(Size::ZERO),
        Change::Key { .. } => Size::ZERO,
        Change::Either([success, failure]) => gross(success, prefix).max(gross(failure, prefix)),
    };
    branch.iter().map(growth).fold(Size::ZERO, Size::add)
}

fn freed<'a>(branch: &[Change<'a>]) -> impl Iterator<Item = (&'a [u8], Size)> {
    branch.iter().filter_map(|change| match change {
        Change::Key { key, by } if by.bytes < 0 => Some((*key, *by)),
        Change::Key { .. } | Change::Either(_) => None,
    })
}

struct Lookup<'s> {
    store: &'s dyn Store,
    is_relevant: &'s dyn Fn(&[u8]) -> bool,
    is_forbidden: bool,
}

impl Lookup<'_> {
    /// The current size of a key; `None` if limits ignore it.
    fn size(&mut self, key: &[u8]) -> Option<Size> {
        if !(self.is_relevant)(key) || is_exempt(key) {
            return None;
        }
        match self.store.stored(key) {
            Stored::Absent => Some(Size::ZERO),
            Stored::Value(bytes) => Some(Size { keys: 1, bytes: (key.len() + bytes) as i64 }),
            Stored::Forbidden => {
                self.is_forbidden = true;
                None
            }
        }
    }

    fn put<'a>(&mut self, put: &Put<'a>) -> Option<Change<'a>> {
        // Such a put keeps the value, and fails if the key does not exist.
        if put.ignore_value {
            return None;
        }
        let after = Size { keys: 1, bytes: (put.key.len() + put.value.len()) as i64 };
        Some(Change::Key { key: put.key, by: after - self.size(put.key)? })
    }

    fn txn<'a>(&mut self, txn: &Txn<'a>) -> [Vec<Change<'a>>; 2] {
        [&txn.success, &txn.failure].map(|ops| ops.iter().filter_map(|op| self.op(op)).collect())
    }

    fn op<'a>(&mut self, op: &Op<'a>) -> Option<Change<'a>> {
        match op {
            Op::Put(put) => self.put(put),
            Op::DeleteRange(delete) if delete.end.is_empty() => {
                Some(Change::Key { key: delete.key, by: Size::ZERO - self.size(delete.key)? })
            }
            Op::Txn(txn) => Some(Change::Either(self.txn(txn))),
            Op::DeleteRange(_) | Op::Range(_) | Op::Empty => None,
        }
    }
}

/// What happens to a request whose client exceeds a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OverRate {
    Pass,
    Delay,
    Reject,
}

impl Request<'_> {
    pub(crate) fn over_rate(self, store: &dyn Store) -> OverRate {
        match self {
            Request::Watcher => OverRate::Delay,
            Request::Range(range)
                if range.end.is_empty() && (is_exempt(range.key) || is_health_check(range.key)) =>
            {
                OverRate::Pass
            }
            Request::Range(_) | Request::Other => OverRate::Reject,
            Request::Txn(txn) if !writes(txn) => OverRate::Reject,
            Request::Put(_) | Request::Txn(_) => {
                let changes = Changes::of(self, store, &|_| true);
                let growth = changes.net(b"", &|_| true);
                if changes.is_forbidden
                    || (growth.grows() && !self.updates_object(growth, DELETION_MARK_BYTES))
                {
                    OverRate::Reject
                } else if self.history_bytes(b"", store) > 0 {
                    OverRate::Delay
                } else {
                    OverRate::Pass
                }
            }
        }
    }

    /// Whether the request enlarges an existing Kubernetes object by at most so many bytes.
    pub(crate) fn updates_object(self, growth: Size, bytes_max: i64) -> bool {
        let put = match self {
            Request::Put(put) => put,
            Request::Txn(txn) => match (&txn.success[..], &txn.failure[..]) {
                ([Op::Put(put)], [] | [Op::Range(_)]) => put,
                _ => return false,
            },
            _ => return false,
        };
        growth.keys <= 0 && growth.bytes <= bytes_max && is_kubernetes_object(put)
    }

    /// The bytes that its puts under a prefix add to the database until the next compaction.
    pub(crate) fn history_bytes(self, prefix: &[u8], store: &dyn Store) -> u64 {
        let of_op = |op: &Op<'_>| match op {
            Op::Put(put) => Request::Put(put).history_bytes(prefix, store),
            Op::Txn(txn) => Request::Txn(txn).history_bytes(prefix, store),
            Op::DeleteRange(_) | Op::Range(_) | Op::Empty => 0,
        };
        match self {
            Request::Put(put) if put.key.starts_with(prefix) && !is_exempt(put.key) => {
                let value = match store.stored(put.key) {
                    Stored::Forbidden => return 0,
                    Stored::Value(bytes) if put.ignore_value => bytes,
                    Stored::Value(_) | Stored::Absent => put.value.len(),
                };
                (REVISION_BYTES + put.key.len() + value) as u64
            }
            Request::Txn(txn) => {
                txn.success.iter().map(of_op).sum::<u64>().max(txn.failure.iter().map(of_op).sum())
            }
            _ => 0,
        }
    }
}

/// `--etcd-prefix` can be anything, so protobuf, encrypted and JSON objects are also recognized by their values.
fn is_kubernetes_object(put: &Put<'_>) -> bool {
    let starts = |bytes: &[u8], texts: [&str; 2]| texts.iter().any(|text| bytes.starts_with(text.as_bytes()));
    let contains = |text: &str| put.value.windows(text.len()).any(|part| part == text.as_bytes());
    starts(put.key, ["/registry/", "/kubernetes.io/"])
        || starts(put.value, ["k8s\0", "k8s:enc:"])
        || (starts(put.value, [r#"{"apiVersion":"#, r#"{"kind":"#]) && contains(r#""creationTimestamp":"#))
}

fn writes(txn: &Txn<'_>) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Put(_) | Op::DeleteRange(_) => true,
        Op::Txn(txn) => writes(txn),
        Op::Range(_) | Op::Empty => false,
    })
}
