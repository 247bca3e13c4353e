//! A transaction: changes that share one main revision and become visible together.
//!
//! All checks must come before the first change, because there is no rollback. After that only reading the
//! file can fail, and then the process cannot go on anyway.

use crate::error::Result;
use crate::event::{Event, EventBatch};
use crate::key_index::{KeyState, RangeEnd, ValueInfo};
use crate::kv::KeyValue;
use crate::range::{RangeQuery, RangeSummary, Source, Visit, decode};
use crate::tombstones::OpenRun;
use crate::{Budget, Counts, Revision, Store, View};
use bolt::VerifiedLeaves;
use bytes::Bytes;
use planted::Fault;
use std::cell::Cell;
use std::sync::Arc;

/// Keys between two pulses of a long deletion: a few milliseconds.
const PULSE_KEYS: usize = 4_096;

/// An open transaction. It must be ended with [`WriteTxn::end`].
#[must_use = "a transaction that is not ended stops the store"]
pub struct WriteTxn<'a> {
    store: &'a mut Store,
    events: Vec<Event>,
    /// The changes after `events`.
    run: OpenRun,
    /// What this transaction did so far; its `txns` stays 0.
    counts: Counts,
    /// Counted separately, because reading needs only a shared reference to the transaction.
    ranges: Cell<u64>,
    /// Every record that is read from the file is verified, because a changed byte would make the members diverge.
    verified: VerifiedLeaves,
}

/// What a put did.
#[derive(Clone, Debug)]
pub struct Put {
    /// Its revision.
    pub revision: Revision,
    /// The encoded `mvccpb.KeyValue` it replaced, if asked for.
    pub previous: Option<Bytes>,
    /// Whether the key did not exist before.
    pub created: bool,
}

/// What a delete of a range did.
#[derive(Clone, Debug)]
pub struct Deleted {
    count: usize,
    /// The encoded `mvccpb.KeyValue`s, in order, if asked for.
    pub previous: Vec<Bytes>,
}

impl Deleted {
    /// How many keys were deleted.
    pub fn count(&self) -> usize {
        self.count
    }
}

impl<'a> WriteTxn<'a> {
    pub(crate) fn new(store: &'a mut Store) -> WriteTxn<'a> {
        WriteTxn {
            store,
            events: Vec::new(),
            run: OpenRun::default(),
            counts: Counts::default(),
            ranges: Cell::new(0),
            verified: VerifiedLeaves::default(),
        }
    }

    /// The revision that reads of this transaction see: the store's, and one more once something was changed.
    pub fn revision(&self) -> i64 {
        self.store.revision + i64::from(self.changes() > 0)
    }

    /// The store's compact revision.
    pub fn compact_revision(&self) -> i64 {
        if Fault::TxnSeesProgress.is_on() {
            return self.store.finished_compaction();
        }
        self.store.compact_revision
    }

    /// How many keys it has put or deleted so far.
    pub fn changes(&self) -> usize {
        self.events.len() + self.run.count()
    }

    fn close_run(&mut self) {
        let Store { revision, arena, active, .. } = &mut *self.store;
        self.run.close(*revision + 1, arena, active, &mut self.events);
    }

    fn next_revision(&self) -> Revision {
        Revision::new(self.store.revision + 1, self.changes() as i64)
    }

    /// Makes space for so many further changes. A list that grows step by step needs up to twice the memory.
    pub fn reserve(&mut self, changes: usize) {
        self.events.reserve(self.run.count() + changes);
    }

    /// Counts a range that is answered by other means.
    pub fn count_range(&self) {
        self.ranges.set(self.ranges.get() + 1);
    }

    /// Counts what was done so far as a transaction of its own. In etcd the comparisons of a client's
    /// transaction are one transaction of the store, and its operations are another.
    pub fn settle_counts(&mut self) {
        let (done, total) = (std::mem::take(&mut self.counts), &mut self.store.counts);
        let ranges = self.ranges.take();
        total.ranges += ranges;
        total.puts += done.puts;
        total.deletes += done.deletes;
        total.put_bytes += done.put_bytes;
        total.txns += u64::from(ranges + done.puts + done.deletes > 1);
    }

    /// Answers a range request. Like all reads here, it sees the changes of this transaction.
    pub fn range(&self, query: &RangeQuery, visit: &mut Visit<'_>) -> Result<RangeSummary> {
        self.range_within(query, &Budget::unlimited(), visit)
    }

    /// The store with the changes that this transaction has made so far, and without its later ones.
    pub fn view(&self) -> View {
        self.store.view_at(self.revision())
    }

    /// Like [`WriteTxn::range`], but fails with [`crate::Error::Interrupted`] if the budget stops it.
    pub fn range_within(
        &self,
        query: &RangeQuery,
        budget: &Budget,
        visit: &mut Visit<'_>,
    ) -> Result<RangeSummary> {
        self.count_range();
        self.read(query, budget, visit)
    }

    /// Whether the budget suffices for a range, whose cost it is charged.
    pub fn affords(&self, query: &RangeQuery, budget: &Budget) -> Result<bool> {
        match self.read(query, budget, &mut |_| ()) {
            Err(crate::Error::Interrupted) => Ok(false),
            read => read.map(|_| true),
        }
    }

    fn read(&self, query: &RangeQuery, budget: &Budget, visit: &mut Visit<'_>) -> Result<RangeSummary> {
        let source = Source {
            index: self.store.index.reading().within(budget),
            budget,
            records: self.store.records(),
            verified: Some(&self.verified),
            current: self.revision(),
            compact: self.store.compact_revision,
        };
        source.range(query, visit)
    }

    /// What the index knows of a key, without reading its record.
    pub fn key_state(&self, key: &[u8]) -> Option<KeyState> {
        self.store.index.get(key, self.revision())
    }

    /// How many keys an interval has.
    pub fn count(&self, key: &[u8], end: &RangeEnd) -> usize {
        self.store.index.count(key, end, self.revision())
    }

    /// The key's record.
    pub fn current(&mut self, key: &[u8]) -> Result<Option<Bytes>> {
        self.count_range();
        match self.key_state(key) {
            Some(state) => self.store.record(state.modified, &self.verified).map(Some),
            None => Ok(None),
        }
    }

    /// Passes the key's decoded record to `read`; `None` when there is no such key.
    pub fn with_current<T>(&self, key: &[u8], read: impl FnOnce(&KeyValue<'_>) -> T) -> Result<Option<T>> {
        let Some(state) = self.key_state(key) else { return Ok(None) };
        let record = self.store.records().must_get_verified(state.modified, &self.verified)?;
        Ok(Some(read(&decode(record, state.modified)?)))
    }

    /// The lease the key is attached to; 0 for none, and for a key that does not exist.
    pub fn lease_of(&self, key: &[u8]) -> Result<i64> {
        Ok(self.with_current(key, |kv| kv.lease)?.unwrap_or(0))
    }

    /// Writes a key. With `want_previous` the replaced record is returned.
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: i64, want_previous: bool) -> Result<Put> {
        let previous = if want_previous { self.current(key)? } else { None };
        self.close_run();
        let revision = self.next_revision();
        self.counts.puts += 1;
        self.counts.put_bytes += (key.len() + value.len()) as u64;
        let store = &mut *self.store;
        let len = u32::try_from(value.len()).expect("messages are shorter than 4 GiB");
        let info = store.index.put(key, revision, ValueInfo { len, lease });
        let kv = KeyValue {
            key,
            create_revision: info.created,
            mod_revision: revision.main,
            version: info.version,
            value,
            lease,
        };
        let event = Event::put(&mut store.arena, &kv);
        store.active.append(revision, false, event.record());
        self.events.push(event);
        Ok(Put { revision, previous, created: info.previous.is_none() })
    }

    /// Deletes the keys of an interval.
    pub fn delete_range(&mut self, key: &[u8], end: &RangeEnd, want_previous: bool) -> Result<Deleted> {
        self.delete_range_with(key, end, want_previous, &mut || ())
    }

    /// The same; `pulse` is called every few thousand keys, so that the caller can do other work in between.
    pub fn delete_range_with(
        &mut self,
        key: &[u8],
        end: &RangeEnd,
        want_previous: bool,
        pulse: &mut dyn FnMut(),
    ) -> Result<Deleted> {
        self.counts.deletes += 1;
        if want_previous {
            self.count_range();
        }
        let (first, before) = (self.next_revision(), self.changes());
        let Store { index, arena, active, .. } = &mut *self.store;
        let (events, run) = (&mut self.events, &mut self.run);
        events.reserve(run.count() + index.count(key, end, i64::MAX));
        let mut replaced = Vec::new();
        let mut deleted = |key: &[u8], modified: Revision| {
            if (events.len() + run.count()) % PULSE_KEYS == PULSE_KEYS - 1 {
                pulse();
            }
            run.push(key, first.main);
            if run.is_full() {
                run.close(first.main, arena, active, events);
            }
            replaced.extend(want_previous.then_some(modified));
        };
        match end {
            _ if end.is_empty_from(key) => {}
            RangeEnd::Single => {
                if let Some(state) = index.get(key, i64::MAX) {
                    assert!(index.tombstone(key, first), "a key found a moment ago is there");
                    deleted(key, state.modified);
                }
            }
            RangeEnd::Before(end) => index.tombstone_range((key, Some(end)), first, &mut deleted),
            RangeEnd::Unbounded => index.tombstone_range((key, None), first, &mut deleted),
        }
        let mut previous = Vec::with_capacity(replaced.len());
        for part in replaced.chunks(PULSE_KEYS) {
            pulse();
            for modified in part {
                previous.push(self.store.record(*modified, &self.verified)?);
            }
        }
        Ok(Deleted { count: self.changes() - before, previous })
    }

    /// Ends the transaction. If anything was changed, the store's revision rises and the changes are
    /// returned.
    pub fn end(mut self) -> Option<Arc<EventBatch>> {
        self.close_run();
        let events = std::mem::take(&mut self.events);
        if events.is_empty() {
            return None;
        }
        self.store.revision += 1;
        Some(Arc::new(EventBatch { revision: self.store.revision, events }))
    }
}

impl Drop for WriteTxn<'_> {
    fn drop(&mut self) {
        self.settle_counts();
        // The index and the buffer hold changes beyond the store's revision. The next transaction would use
        // that revision again.
        assert!(self.changes() == 0 || std::thread::panicking(), "a transaction with changes was not ended");
    }
}

impl Store {
    /// A record that the index knows.
    fn record(&mut self, revision: Revision, verified: &VerifiedLeaves) -> Result<Bytes> {
        let records = crate::records::Records {
            active: self.active.view(),
            frozen: self.frozen.as_ref().map(|frozen| &frozen.view),
            file: &self.file,
        };
        records.must_get_verified_owned(revision, verified, &mut self.arena)
    }
}
