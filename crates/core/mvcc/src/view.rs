//! Views: the store as it was between two transactions, for readers.
//!
//! Cloning a view increments one reference count, and a view never waits for anybody. It pins pages of the
//! file and records of the index, so a view that is kept makes both grow: hold it for the length of a read.

use crate::accounting::Accounts;
use crate::error::{Error, Result};
use crate::event::{Arena, EventBatch};
use crate::hash::{self, CompactionHash, HashKv};
use crate::history::{self, History};
use crate::key_index::{IndexView, RangeEnd};
use crate::range::{RangeQuery, RangeSummary, Source, Visit};
use crate::records::Records;
use crate::schema::Bucket;
use crate::side::SideBuckets;
use crate::write_buf::{BufView, Frozen};
use crate::{Budget, KeyState, Revision};
use bytes::Bytes;
use std::fmt;
use std::sync::Arc;

/// The store at one moment, cheap to copy and never changed.
#[derive(Clone)]
pub struct View(Arc<State>);

pub(crate) struct State {
    pub(crate) revision: i64,
    pub(crate) compact_revision: i64,
    pub(crate) index: IndexView,
    pub(crate) active: BufView,
    pub(crate) frozen: Option<Arc<Frozen>>,
    pub(crate) file: bolt::View,
    pub(crate) side: Arc<SideBuckets>,
    pub(crate) hashes: Arc<Vec<CompactionHash>>,
}

impl State {
    pub(crate) fn records(&self) -> Records<'_> {
        Records {
            active: &self.active,
            frozen: self.frozen.as_ref().map(|frozen| &frozen.view),
            file: &self.file,
        }
    }
}

impl View {
    pub(crate) fn new(state: State) -> View {
        View(Arc::new(state))
    }

    /// The store's revision.
    pub fn revision(&self) -> i64 {
        self.0.revision
    }

    /// Keys and bytes by prefix. Holding them pins nothing.
    pub fn accounts(&self) -> &Arc<Accounts> {
        self.0.index.accounts()
    }

    /// The length of the key's current value, without reading the file. `None` if the key does not exist.
    pub fn value_len(&self, key: &[u8]) -> Option<u32> {
        self.0.index.value_len(key)
    }

    /// The revision of the last compaction that was scheduled; below it nothing can be read. -1 before the
    /// first.
    pub fn compact_revision(&self) -> i64 {
        self.0.compact_revision
    }

    /// Number of keys that exist.
    pub fn live_keys(&self) -> usize {
        self.0.index.live_keys()
    }

    /// Answers a range request; each key goes to `visit`, encoded.
    pub fn range(&self, query: &RangeQuery, visit: &mut Visit<'_>) -> Result<RangeSummary> {
        self.range_within(query, &Budget::unlimited(), visit)
    }

    /// Like [`View::range`], but fails with [`Error::Interrupted`] if the budget stops it.
    pub fn range_within(
        &self,
        query: &RangeQuery,
        budget: &Budget,
        visit: &mut Visit<'_>,
    ) -> Result<RangeSummary> {
        let state = &*self.0;
        let verified = query.verifies.then(bolt::VerifiedLeaves::default);
        let source = Source {
            index: state.index.reading().within(budget),
            budget,
            records: state.records(),
            verified: verified.as_ref(),
            current: state.revision,
            compact: state.compact_revision,
        };
        source.range(query, visit)
    }

    pub(crate) fn records(&self) -> Records<'_> {
        self.0.records()
    }

    /// Starts reading the record of `revision` from the disk, so that one thread can wait for several records at once.
    pub fn start_loading(&self, revision: Revision) {
        self.file().start_loading(&revision.key());
    }

    /// What the index knows of a key as of transaction `at`, without reading its record.
    pub fn key_state(&self, key: &[u8], at: i64) -> Option<KeyState> {
        self.0.index.get(key, at)
    }

    /// How many keys an interval has at the latest revision.
    pub fn count(&self, key: &[u8], end: &RangeEnd) -> usize {
        self.0.index.count(key, end, self.0.revision)
    }

    /// About how large the current values of the first `limit` keys of an interval are, without reading the file. It
    /// takes time in proportion to `limit`.
    pub fn value_bytes(&self, key: &[u8], end: &RangeEnd, limit: usize) -> u64 {
        self.0.index.value_bytes(key, end, limit)
    }

    /// The record written by the put at `revision`, if it is there.
    pub fn get_at(&self, revision: Revision) -> Result<Option<Bytes>> {
        self.0.records().get_owned(revision, &mut Arena::default())
    }

    /// The key's record as of transaction `at`; `None` when the key did not exist then.
    pub fn key_at(&self, key: &[u8], at: i64) -> Result<Option<Bytes>> {
        if at > self.0.revision {
            return Err(Error::FutureRevision);
        }
        if at < self.0.compact_revision {
            return Err(Error::Compacted);
        }
        let Some(state) = self.0.index.get(key, at) else { return Ok(None) };
        let record = self.0.records().get_owned(state.modified, &mut Arena::default())?;
        record.map(Some).ok_or_else(|| Error::missing(state.modified))
    }

    /// The events of the transactions `from` to `to`, oldest first, at most about `budget` bytes of them but
    /// at least one whole transaction. Events of keys that `wanted` rejects are left out, and so are
    /// transactions that have no others.
    pub fn history(
        &self,
        from: i64,
        to: i64,
        budget: usize,
        wanted: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<History> {
        if from < self.0.compact_revision {
            return Err(Error::Compacted);
        }
        history::read(self.0.records(), from, to.min(self.0.revision), budget, wanted)
    }

    /// The events of one key in the transactions `from` to `to`, found through the key index. `None` if they are more
    /// than about `budget` bytes, or if `from` is not above the compact revision, where only the records tell what is left.
    pub(crate) fn key_history(
        &self,
        key: &[u8],
        (from, to): (i64, i64),
        budget: usize,
        arena: &mut Arena,
    ) -> Result<Option<Vec<EventBatch>>> {
        const CHANGES_MAX: usize = 1_000;
        if from <= self.0.compact_revision || to > self.0.revision {
            return Ok(None);
        }
        match self.0.index.changes(key, (from, to), CHANGES_MAX) {
            Some(changes) => history::of_key(self.0.records(), key, &changes, budget, arena),
            None => Ok(None),
        }
    }

    /// All changes of one transaction.
    pub fn batch_of(&self, main: i64) -> Result<Option<EventBatch>> {
        Ok(self.history(main, main, 0, &mut |_| true)?.batches.pop())
    }

    /// The hash of all keys as of `revision` (0: the latest), equal on every member.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv> {
        hash::hash_kv(&self.0, revision)
    }

    /// The hash that a member with the same data answers with if it has compacted at the latest revision of this one.
    /// `own` is the hash of this one at that revision.
    pub fn hash_if_compacted(&self, own: &HashKv) -> Result<u32> {
        hash::hash_if_compacted(&self.0, own)
    }

    /// The hashes of the last compactions, oldest first; at most ten.
    pub fn compaction_hashes(&self) -> &[CompactionHash] {
        &self.0.hashes
    }

    /// A value of a small bucket.
    pub fn side(&self, bucket: Bucket, key: &[u8]) -> Option<Bytes> {
        self.0.side.map(bucket).get(key).cloned()
    }

    /// All of a small bucket in key order.
    pub fn side_iter(&self, bucket: Bucket) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.0.side.map(bucket).iter()
    }

    /// Reads about `bytes` of records, from `from` on, from the disk into memory, for a reader that must not
    /// wait for the disk. Returns the first record that was not read; `None` at the end of the file.
    pub fn read_ahead(&self, from: Revision, bytes: usize) -> Result<Option<Revision>> {
        let Some(bucket) = self.0.file.bucket(Bucket::Key.name())? else { return Ok(None) };
        let mut cursor = bucket.cursor().reading_ahead();
        let mut entry = cursor.seek(&from.key())?;
        let mut read = 0;
        while let Some((key, value)) = entry {
            if read >= bytes {
                return Ok(Revision::from_key(key).map(|(revision, _)| revision));
            }
            read += key.len() + value.len();
            entry = cursor.next()?;
        }
        Ok(None)
    }

    /// Continues a survey with about `budget` bytes of records.
    pub fn survey(&self, survey: &mut crate::Survey, budget: u64) -> Result<()> {
        survey.advance(&self.0, budget)
    }

    /// The file as this view sees it: what was committed when the view was made.
    pub fn file(&self) -> &bolt::View {
        &self.0.file
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View")
            .field("revision", &self.0.revision)
            .field("compact_revision", &self.0.compact_revision)
            .finish_non_exhaustive()
    }
}
