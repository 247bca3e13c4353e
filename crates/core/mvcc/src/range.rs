//! Range: every option of a range request, in etcd's order of work.
//!
//! 1. future revision, then compacted revision
//! 2. the interval at the revision; its size is `count`, whatever follows
//! 3. the four revision filters
//! 4. order, of all keys; without an explicit direction, upstream sorts only the first `limit + 1`
//! 5. limit; `more` tells that something was cut
//! 6. what is shown of each key: all of it, or all but its value
//!
//! In the plain case (key order) the results are streamed: records are fetched a dozen keys behind the scan
//! of the index, so that their pages are loaded while the scan goes on.

use crate::error::{Error, Result};
use crate::gosort;
use crate::key_index::{KeyState, RangeEnd, Reading};
use crate::kv::KeyValue;
use crate::records::Records;
use crate::{Budget, DiskAccess, Interruption, Revision};
use bolt::{Near, VerifiedLeaves};
use bytes::Bytes;
use std::cmp::Ordering;

/// In which direction results are sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// The same as `Ascend`.
    #[default]
    None,
    /// Smallest first.
    Ascend,
    /// Largest first.
    Descend,
}

/// What results are sorted by. Equal ones come in the order in which Go's sort leaves them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The version.
    Version,
    /// The create revision.
    Create,
    /// The mod revision.
    Mod,
    /// The value.
    Value,
}

/// A range request.
#[derive(Clone, Debug)]
pub struct RangeQuery {
    /// First key.
    pub key: Bytes,
    /// Where the interval ends.
    pub end: RangeEnd,
    /// At which revision; 0 and negative for the latest.
    pub revision: i64,
    /// How many keys at most; 0 and negative for all.
    pub limit: i64,
    /// Direction of sorting.
    pub order: SortOrder,
    /// What to sort by.
    pub target: SortTarget,
    /// Leave out the value.
    pub keys_only: bool,
    /// Only count.
    pub count_only: bool,
    /// Leave keys beyond the limit uncounted: then `count` is right only if `more` is false.
    pub uncounted: bool,
    /// Verify the pages that are read, even if that was done recently. A write transaction always does.
    pub verifies: bool,
    /// Lowest mod revision; 0 for no bound, as with the other three.
    pub min_mod: i64,
    /// Highest mod revision.
    pub max_mod: i64,
    /// Lowest create revision.
    pub min_create: i64,
    /// Highest create revision.
    pub max_create: i64,
}

impl RangeQuery {
    /// All of an interval at the latest revision, in key order.
    pub fn new(key: Bytes, end: RangeEnd) -> RangeQuery {
        RangeQuery {
            key,
            end,
            revision: 0,
            limit: 0,
            order: SortOrder::None,
            target: SortTarget::Key,
            keys_only: false,
            count_only: false,
            uncounted: false,
            verifies: false,
            min_mod: 0,
            max_mod: 0,
            min_create: 0,
            max_create: 0,
        }
    }

    fn is_filtered(&self) -> bool {
        self.min_mod != 0 || self.max_mod != 0 || self.min_create != 0 || self.max_create != 0
    }

    fn passes(&self, state: &KeyState) -> bool {
        let within = |value, min, max| (min == 0 || value >= min) && (max == 0 || value <= max);
        within(state.modified.main, self.min_mod, self.max_mod)
            && within(state.created, self.min_create, self.max_create)
    }

    /// Whether the index yields the results in this order already.
    fn is_natural(&self) -> bool {
        self.target == SortTarget::Key && self.order != SortOrder::Descend
    }

    /// The limit as a number of keys.
    fn limit(&self) -> usize {
        if self.limit <= 0 { usize::MAX } else { usize::try_from(self.limit).unwrap_or(usize::MAX) }
    }

    fn shown(&self) -> Shown {
        if self.keys_only { Shown::Index } else { Shown::All }
    }
}

/// What a range found, besides the keys themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeSummary {
    /// Keys in the interval, before filters and limit.
    pub count: i64,
    /// Whether the limit cut something.
    pub more: bool,
    /// The store's revision when it was read.
    pub revision: i64,
}

/// What is shown of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shown {
    /// The stored bytes.
    All,
    /// What the index knows: all but the value.
    Index,
}

/// What a record costs besides its key, in the units of [`Budget`], and how many of its bytes cost one more.
const RECORD_WORK: u64 = 4;
pub(crate) const BYTES_PER_WORK: u64 = 128;
/// What sorting costs for each key.
const SORT_WORK: u64 = 8;
/// After so many keys, a range estimates whether its budget suffices for the rest.
const FORECAST_KEYS: usize = 256;

/// What a range reads.
pub(crate) struct Source<'a> {
    /// The index of a view, or the writer's own during a transaction. It spends `budget`.
    pub(crate) index: Reading<'a>,
    pub(crate) budget: &'a Budget,
    pub(crate) records: Records<'a>,
    /// Present if records must be verified by this request.
    pub(crate) verified: Option<&'a VerifiedLeaves>,
    pub(crate) current: i64,
    pub(crate) compact: i64,
}

/// Called with each result, an encoded `mvccpb.KeyValue`.
pub type Visit<'a> = dyn FnMut(&[u8]) + 'a;

impl<'a> Source<'a> {
    pub(crate) fn range(&self, query: &RangeQuery, visit: &mut Visit<'_>) -> Result<RangeSummary> {
        let at = self.revision_to_read(query.revision)?;
        let (count, more) = if query.count_only {
            (self.index.count(&query.key, &query.end, at), false)
        } else if query.is_natural() {
            self.stream(query, at, visit)?
        } else {
            self.sort(query, at, visit)?
        };
        self.budget.check()?;
        Ok(RangeSummary { count: count as i64, more, revision: self.current })
    }

    /// Whether the budget suffices for up to `keys` keys of the interval, if all are like the first ones. Those have cost
    /// what was spent since `began`.
    #[cold]
    fn may_finish(&self, query: &RangeQuery, keys: usize, began: u64) -> bool {
        let keys = keys.min(self.index.count(&query.key, &query.end, self.current));
        let further = (keys.saturating_sub(FORECAST_KEYS) / FORECAST_KEYS) as u64;
        self.budget.allows((self.budget.spent() - began).saturating_mul(further))
    }

    fn revision_to_read(&self, asked: i64) -> Result<i64> {
        if asked > self.current {
            return Err(Error::FutureRevision);
        }
        let at = if asked <= 0 { self.current } else { asked };
        if at < self.compact {
            return Err(Error::Compacted);
        }
        Ok(at)
    }

    /// Key order: results are passed on at once, except for the few records that are being prefetched.
    fn stream(&self, query: &RangeQuery, at: i64, visit: &mut Visit<'_>) -> Result<(usize, bool)> {
        let limit = query.limit();
        let (filtered, began) = (query.is_filtered(), self.budget.spent());
        let mut out = Output::new(self, query.shown(), visit);
        out.ahead = query.end != RangeEnd::Single;
        let (mut walked, mut sent, mut more) = (0, 0, false);
        let complete = self.index.range(&query.key, &query.end, at, &mut |key, state| {
            walked += 1;
            // With a filter and a limit, the end may come at any key.
            if walked == FORECAST_KEYS && !self.may_finish(query, limit, began) {
                return false;
            }
            if filtered && !query.passes(&state) {
                return true;
            }
            if sent == limit {
                more = true;
                return false;
            }
            sent += 1;
            out.send(key, state)
        });
        self.budget.check()?;
        out.finish()?;
        let is_known = complete || query.uncounted;
        let count = if is_known { walked } else { self.index.count(&query.key, &query.end, at) };
        Ok((count, more))
    }

    fn sort(&self, query: &RangeQuery, at: i64, visit: &mut Visit<'_>) -> Result<(usize, bool)> {
        let limit = query.limit();
        let shown = query.shown();
        let (mut found, began) = (Found::default(), self.budget.spent());
        let mut count = 0;
        self.index.range(&query.key, &query.end, at, &mut |key, state| {
            count += 1;
            if count == FORECAST_KEYS && !self.may_finish(query, usize::MAX, began) {
                return false;
            }
            if query.passes(&state) {
                found.push(key, state, shown);
            }
            true
        });
        self.budget.check()?;
        self.budget.spend(found.items.len() as u64 * SORT_WORK);
        self.budget.check()?;
        self.order(query, &mut found)?;
        let more = found.items.len() > limit;
        let mut out = Output::new(self, shown, visit);
        for item in found.items.iter().take(limit) {
            if !out.send(&found.keys[item.key.0..item.key.1], item.state) {
                break;
            }
        }
        out.finish()?;
        Ok((count, more))
    }

    /// Reads a record, as far as the budget allows.
    #[inline]
    fn record(&self, revision: Revision, near: Option<Near>) -> Result<&'a [u8]> {
        let disk = self.budget.disk;
        if disk != DiskAccess::Unchecked
            && !self.records.is_cached(revision, disk == DiskAccess::Wait)
            && disk == DiskAccess::Avoid
        {
            self.budget.interrupt(Interruption::Uncached(revision));
            return Err(Error::Interrupted);
        }
        let record = match self.verified {
            Some(verified) => self.records.must_get_verified(revision, verified)?,
            None => self.records.must_get_near(revision, near)?,
        };
        let may_go_on = self.budget.spend(RECORD_WORK + record.len() as u64 / BYTES_PER_WORK);
        if may_go_on { Ok(record) } else { Err(Error::Interrupted) }
    }

    fn order(&self, query: &RangeQuery, found: &mut Found) -> Result<()> {
        let items = &mut found.items;
        let comes_first = match query.order {
            SortOrder::Descend => Ordering::Greater,
            SortOrder::None | SortOrder::Ascend => Ordering::Less,
        };
        let by = |items: &mut [Item], number: fn(&KeyState) -> i64| {
            gosort::sort(items, |a, b| number(&a.state).cmp(&number(&b.state)) == comes_first);
        };
        match query.target {
            SortTarget::Key => items.reverse(),
            SortTarget::Version => by(items, |state| state.version),
            SortTarget::Create => by(items, |state| state.created),
            SortTarget::Mod => by(items, |state| state.modified.main),
            SortTarget::Value => {
                let mut values = Vec::with_capacity(items.len());
                for (at, item) in items.iter().enumerate() {
                    let record = self.record(item.state.modified, None)?;
                    values.push((abbreviated(decode(record, item.state.modified)?.value), at));
                }
                gosort::sort(&mut values, |a, b| a.0.cmp(&b.0) == comes_first);
                *items = values.into_iter().map(|(_, at)| items[at]).collect();
            }
        }
        Ok(())
    }
}

/// Sorts like `value`. Most comparisons are decided by the number, and need not read the value from its page.
fn abbreviated(value: &[u8]) -> (u64, &[u8]) {
    let (mut first, len) = ([0; 8], value.len().min(8));
    first[..len].copy_from_slice(&value[..len]);
    (u64::from_be_bytes(first), value)
}

/// Results that wait to be sorted.
#[derive(Default)]
struct Found {
    items: Vec<Item>,
    /// The keys, one after the other. Empty unless they are needed.
    keys: Vec<u8>,
}

#[derive(Clone, Copy)]
struct Item {
    state: KeyState,
    key: (usize, usize),
}

impl Found {
    fn push(&mut self, key: &[u8], state: KeyState, shown: Shown) {
        let start = self.keys.len();
        if shown == Shown::Index {
            self.keys.extend_from_slice(key);
        }
        self.items.push(Item { state, key: (start, self.keys.len()) });
    }
}

/// How many records are prefetched at once.
const IN_FLIGHT: usize = 12;

/// Turns revisions into results, in order.
struct Output<'a, 'v> {
    source: &'v Source<'a>,
    shown: Shown,
    /// Whether prefetching records is of any use.
    ahead: bool,
    visit: &'v mut Visit<'v>,
    waiting: [(Revision, Option<Near>); IN_FLIGHT],
    sent: usize,
    delivered: usize,
    scratch: Vec<u8>,
    failed: Option<Error>,
}

impl<'a, 'v> Output<'a, 'v> {
    fn new(source: &'v Source<'a>, shown: Shown, visit: &'v mut (dyn FnMut(&[u8]) + '_)) -> Output<'a, 'v> {
        Output {
            source,
            shown,
            ahead: true,
            visit,
            waiting: [(Revision::default(), None); IN_FLIGHT],
            sent: 0,
            delivered: 0,
            scratch: Vec::new(),
            failed: None,
        }
    }

    /// Takes the next result; false after an error, when there is no point in going on.
    fn send(&mut self, key: &[u8], state: KeyState) -> bool {
        if self.shown == Shown::Index {
            let kv = KeyValue {
                key,
                create_revision: state.created,
                mod_revision: state.modified.main,
                version: state.version,
                lease: state.lease,
                value: b"",
            };
            self.show(&kv);
            return self.source.budget.spend(RECORD_WORK / 2);
        }
        if self.sent - self.delivered == IN_FLIGHT && !self.deliver() {
            return false;
        }
        let near = if self.ahead { self.source.records.prefetch(state.modified) } else { None };
        self.waiting[self.sent % IN_FLIGHT] = (state.modified, near);
        self.sent += 1;
        true
    }

    fn deliver(&mut self) -> bool {
        let (revision, near) = self.waiting[self.delivered % IN_FLIGHT];
        self.delivered += 1;
        match self.fetch(revision, near) {
            Ok(()) => true,
            Err(error) => {
                self.failed = Some(error);
                false
            }
        }
    }

    fn fetch(&mut self, revision: Revision, near: Option<Near>) -> Result<()> {
        (self.visit)(self.source.record(revision, near)?);
        Ok(())
    }

    fn show(&mut self, kv: &KeyValue<'_>) {
        self.scratch.clear();
        kv.encode(&mut self.scratch);
        (self.visit)(&self.scratch);
    }

    fn finish(mut self) -> Result<()> {
        while self.failed.is_none() && self.delivered < self.sent {
            self.deliver();
        }
        self.failed.map_or(Ok(()), Err)
    }
}

/// Decodes a record. The error names its revision.
pub(crate) fn decode(record: &[u8], revision: Revision) -> Result<KeyValue<'_>> {
    KeyValue::decode(record).map_err(|_| {
        Error::Corrupt(format!("the record of revision {revision} is not a valid key-value pair"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abbreviated_values_sort_like_the_values() {
        let values: [&[u8]; 9] =
            [b"", b"\0", b"a", b"a\0", b"a\x01", b"a\0\0\0\0\0\0\0\0", b"12345678", b"123456789", b"\xff"];
        for (a, b) in values.iter().flat_map(|a| values.map(|b| (*a, b))) {
            assert_eq!(abbreviated(a).cmp(&abbreviated(b)), a.cmp(b), "{a:?} and {b:?}");
        }
    }
}
