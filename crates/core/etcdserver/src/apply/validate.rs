//! Checks of a request before it is proposed, with etcd's errors and in etcd's order.
//!
//! Apply does not rely on these checks, because an entry may come from another member or an older release.

use std::collections::{BTreeMap, BTreeSet};

use api::error::ErrorCode;

use super::request::{DeleteRange, Op, Put, Range, Txn};
use crate::auth::perm::is_open;

/// Most operations in one list of a transaction, unless the process configures another number.
pub const TXN_OPS_MAX_DEFAULT: usize = 128;

/// The numbers of the known sort orders.
const SORT_ORDERS: std::ops::RangeInclusive<i32> = 0..=2;
/// The numbers of the known sort targets.
const SORT_TARGETS: std::ops::RangeInclusive<i32> = 0..=4;

/// Checks a range.
pub fn range(request: &Range<'_>) -> Result<(), ErrorCode> {
    if request.key.is_empty() {
        return Err(ErrorCode::EmptyKey);
    }
    if !SORT_ORDERS.contains(&request.order) || !SORT_TARGETS.contains(&request.target) {
        return Err(ErrorCode::InvalidSortOption);
    }
    Ok(())
}

/// Checks a streamed range, which must be in key order and have no filters.
pub fn range_stream(request: &Range<'_>) -> Result<(), ErrorCode> {
    range(request)?;
    if !request.is_in_key_order() {
        return Err(ErrorCode::RangeStreamSorted);
    }
    if request.is_filtered() {
        return Err(ErrorCode::RangeStreamFiltered);
    }
    Ok(())
}

/// Checks a put.
pub fn put(request: &Put<'_>) -> Result<(), ErrorCode> {
    if request.key.is_empty() {
        return Err(ErrorCode::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(ErrorCode::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(ErrorCode::LeaseProvided);
    }
    Ok(())
}

/// Checks a deletion.
pub fn delete_range(request: &DeleteRange<'_>) -> Result<(), ErrorCode> {
    if request.key.is_empty() { Err(ErrorCode::EmptyKey) } else { Ok(()) }
}

/// Checks both branches of a transaction: first the operations, then whether they overlap. Conditions on
/// keys, leases and revisions only matter for the branch that is taken, so they are checked when the
/// transaction is applied.
pub fn txn(request: &Txn<'_>, ops_max: usize) -> Result<(), ErrorCode> {
    operations(request, ops_max)?;
    written(&request.success)?;
    written(&request.failure)?;
    Ok(())
}

/// Counts the operations before it looks at keys. Each nested transaction may use what is left of the limit.
fn operations(request: &Txn<'_>, ops_max: usize) -> Result<(), ErrorCode> {
    let count = request.compares.len().max(request.success.len()).max(request.failure.len());
    let left = ops_max.checked_sub(count).ok_or(ErrorCode::TooManyOps)?;
    if request.compares.iter().any(|compare| compare.key.is_empty()) {
        return Err(ErrorCode::EmptyKey);
    }
    request.success.iter().chain(&request.failure).try_for_each(|op| match op {
        Op::Range(request) => range(request),
        Op::Put(request) => put(request),
        Op::DeleteRange(request) => delete_range(request),
        Op::Txn(request) => operations(request, left),
        Op::Empty => Err(ErrorCode::KeyNotFound),
    })
}

/// A set of keys, as disjoint half-open intervals. An end of `None` means no upper bound.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeySet<'a> {
    /// From beginning to end.
    intervals: BTreeMap<Bound<'a>, Option<Bound<'a>>>,
}

/// A position between keys: before the key or, if the flag is set, directly after it. Positions sort like
/// keys.
type Bound<'a> = (&'a [u8], bool);

impl<'a> KeySet<'a> {
    fn insert(&mut self, begin: Bound<'a>, end: Option<Bound<'a>>) {
        let (mut begin, mut end) = (begin, end);
        if end.is_some_and(|end| end <= begin) {
            return;
        }
        // The interval before may reach into the new one, and is merged with it. So are those that begin
        // inside.
        if let Some((from, to)) = self.intervals.range(..=begin).next_back().map(|(from, to)| (*from, *to))
            && to.is_none_or(|to| to >= begin)
        {
            begin = from;
            end = later(end, to);
        }
        while let Some((from, to)) = self.intervals.range(begin..).next().map(|(from, to)| (*from, *to)) {
            if end.is_some_and(|end| from > end) {
                break;
            }
            end = later(end, to);
            self.intervals.remove(&from);
        }
        self.intervals.insert(begin, end);
    }

    /// Adds the keys that a deletion deletes.
    pub(crate) fn insert_range(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        match range_end {
            [] => self.insert((key, false), Some((key, true))),
            end if is_open(end) => self.insert((key, false), None),
            end => self.insert((key, false), Some((end, false))),
        }
    }

    /// Removes one key.
    pub(crate) fn remove(&mut self, key: &'a [u8]) {
        let Some((from, to)) = self.intervals.range(..=(key, false)).next_back().map(|(f, t)| (*f, *t))
        else {
            return;
        };
        if to.is_some_and(|to| to <= (key, false)) {
            return;
        }
        self.intervals.remove(&from);
        self.insert(from, Some((key, false)));
        self.insert((key, true), to);
    }

    /// Whether the set contains the key.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let before =
            self.intervals.range((std::ops::Bound::Unbounded, std::ops::Bound::Included((key, false))));
        before.last().is_some_and(|(_, to)| to.is_none_or(|to| to > (key, false)))
    }

    /// Adds all of another set.
    fn merge(&mut self, other: KeySet<'a>) {
        for (from, to) in other.intervals {
            self.insert(from, to);
        }
    }
}

fn later<'a>(a: Option<Bound<'a>>, b: Option<Bound<'a>>) -> Option<Bound<'a>> {
    Some(a?.max(b?))
}

/// The keys that a list of operations puts and deletes.
#[derive(Default)]
struct Written<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: KeySet<'a>,
}

/// Checks that a list of operations does not put a key twice, or put a key that it also deletes. The order of
/// the steps decides what passes: first the deletions of this list, then nested transactions in order, then
/// the puts of this list. A deletion from a key on counts as an empty interval here, so it may overlap with
/// puts; these are executed in order.
fn written<'a>(ops: &'a [Op<'a>]) -> Result<Written<'a>, ErrorCode> {
    let mut all = Written::default();
    for op in ops {
        if let Op::DeleteRange(delete) = op
            && !is_open(delete.end)
        {
            all.deletes.insert_range(delete.key, delete.end);
        }
    }
    for op in ops {
        let Op::Txn(nested) = op else { continue };
        let (then, otherwise) = (written(&nested.success)?, written(&nested.failure)?);
        // Only one branch is executed, so both may put the same key. Neither may put a key that came before.
        if then
            .puts
            .iter()
            .chain(&otherwise.puts)
            .any(|key| all.puts.contains(key) || all.deletes.contains(key))
        {
            return Err(ErrorCode::DuplicateKey);
        }
        all.puts.extend(then.puts);
        all.puts.extend(otherwise.puts);
        all.deletes.merge(then.deletes);
        all.deletes.merge(otherwise.deletes);
    }
    for op in ops {
        let Op::Put(put) = op else { continue };
        if all.deletes.contains(put.key) || !all.puts.insert(put.key) {
            return Err(ErrorCode::DuplicateKey);
        }
    }
    Ok(all)
}

/// Whether a put may keep the value or lease of a key that the same transaction has deleted before it. Go
/// accepts such a request but panics when it executes the put, and again at every start. We refuse it when it
/// is applied. Since other members of the cluster may be Go's, the member that receives the request also
/// tries it out before it proposes it, if this function returns true.
///
/// All other overlaps have been refused by now. So only a deletion from a key on can have deleted the key,
/// and no other put of the same path can have brought it back. After a nested transaction, a key counts as
/// deleted if either branch deletes it.
pub fn may_keep_deleted(request: &Txn<'_>) -> bool {
    walk_deleted(&request.success, None).is_none() || walk_deleted(&request.failure, None).is_none()
}

/// Walks through the operations in order of execution. `from` is the smallest key from which on everything
/// has been deleted, and is returned at the end. Returns `None` if it finds such a put.
fn walk_deleted<'a>(ops: &'a [Op<'a>], mut from: Option<&'a [u8]>) -> Option<Option<&'a [u8]>> {
    let lower = |a: Option<&'a [u8]>, b: Option<&'a [u8]>| a.into_iter().chain(b).min();
    for op in ops {
        match op {
            Op::DeleteRange(delete) if is_open(delete.end) => from = lower(from, Some(delete.key)),
            Op::Put(put) if put.needs_previous() && from.is_some_and(|from| from <= put.key) => {
                return None;
            }
            Op::Txn(txn) => {
                from = lower(walk_deleted(&txn.success, from)?, walk_deleted(&txn.failure, from)?);
            }
            Op::DeleteRange(_) | Op::Put(_) | Op::Range(_) | Op::Empty => {}
        }
    }
    Some(from)
}

#[cfg(test)]
#[path = "validate/tests.rs"]
mod tests;
