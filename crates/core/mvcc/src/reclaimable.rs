//! Estimates how much space a compaction would free, for each revision that it could be made at.
//!
//! A compaction at revision r removes every record that a record up to r has replaced, and every tombstone before r.
//! One pass over the records in revision order therefore gives the result for all r. The pass is split into pieces,
//! each with a view of its own, because a view that is held for long makes the file grow.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

use crate::records::Stored;
use crate::view::State;
use crate::{Error, KeyValue, Result, Revision};

/// What a record takes in a leaf besides its value: the element header and the revision key.
const RECORD_OVERHEAD: u64 = 16 + 17;
/// A survey keeps about this many points.
const POINTS: u64 = 256;

/// A compaction at `revision` frees about `bytes`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reclaimable {
    /// The revision of the compaction.
    pub revision: i64,
    /// Bytes of the records that it removes. The pages that hold them take somewhat more.
    pub bytes: u64,
}

/// A pass over the history, continued by [`crate::View::survey`]. It is valid only while no compaction is made.
#[derive(Debug)]
pub struct Survey {
    last_revision: i64,
    wanted_bytes: u64,
    /// The first record that has not been read; `None` when the survey is complete.
    next: Option<Revision>,
    /// Sizes of the records that a later record will replace, by the hash of their key.
    replaced: BTreeMap<u64, u64>,
    /// Tombstones of the transaction that is being read. Only a later compaction removes them.
    tombstone_bytes: u64,
    reached: Reclaimable,
    /// Whether the records after `last_revision` are counted too.
    counts_all: bool,
    counted_bytes: u64,
    /// Ascending in revision and in bytes.
    points: Vec<Reclaimable>,
}

impl Survey {
    /// A survey that stops once a compaction would free `wanted_bytes`, and at `last_revision` at the latest.
    pub fn new(wanted_bytes: u64, last_revision: i64) -> Survey {
        Survey {
            last_revision,
            wanted_bytes,
            next: Some(Revision::default()),
            replaced: BTreeMap::new(),
            tombstone_bytes: 0,
            reached: Reclaimable::default(),
            counts_all: false,
            counted_bytes: 0,
            points: Vec::new(),
        }
    }

    /// The same survey, which also measures [`Survey::total_bytes`].
    pub fn counting_all(self) -> Survey {
        Survey { counts_all: true, ..self }
    }

    /// The bytes of all records, if they were counted and a compaction would free some, but less than was wanted.
    pub fn total_bytes(&self) -> Option<u64> {
        (self.counts_all && (1..self.wanted_bytes).contains(&self.reached.bytes))
            .then_some(self.counted_bytes)
    }

    /// Whether nothing more has to be read.
    pub fn is_complete(&self) -> bool {
        self.next.is_none()
    }

    /// The compaction that frees the most of those surveyed; `None` if none frees anything.
    pub fn most(&self) -> Option<Reclaimable> {
        Some(self.reached).filter(|reached| reached.bytes > 0)
    }

    /// The earliest compaction that frees at least `bytes`, or else [`Survey::most`].
    pub fn at_least(&self, bytes: u64) -> Option<Reclaimable> {
        self.points.iter().copied().find(|point| point.bytes >= bytes).or_else(|| self.most())
    }

    /// Reads about `budget` bytes of records.
    pub(crate) fn advance(&mut self, state: &State, budget: u64) -> Result<()> {
        let Some(from) = self.next.take() else { return Ok(()) };
        let (mut read, mut transaction, mut outcome) = (0, None, Ok(()));
        state.records().walk(from, &mut |stored| {
            let main = stored.revision.main;
            if transaction.replace(main) != Some(main) {
                self.keep_point();
                if (main > self.last_revision && (!self.counts_all || self.reached.bytes == 0))
                    || self.reached.bytes >= self.wanted_bytes
                {
                    return false;
                }
                if read > budget {
                    self.next = Some(stored.revision);
                    return false;
                }
                let tombstones = std::mem::take(&mut self.tombstone_bytes);
                self.free(state, main, tombstones);
            }
            read += RECORD_OVERHEAD + stored.value.len() as u64;
            if main <= self.last_revision {
                outcome = self.read(state, stored);
            }
            outcome.is_ok()
        })?;
        self.counted_bytes += read;
        outcome
    }

    fn read(&mut self, state: &State, stored: Stored<'_>) -> Result<()> {
        let Stored { revision, tombstone, value } = stored;
        let key = KeyValue::key_of(value)
            .map_err(|_| Error::Corrupt(format!("revision {revision} is not an encoded key")))?;
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        let (hash, bytes) = (hasher.finish(), RECORD_OVERHEAD + value.len() as u64);
        if let Some(previous) = self.replaced.remove(&hash) {
            self.free(state, revision.main, previous);
        }
        if tombstone {
            self.tombstone_bytes += bytes;
        } else if state.index.get(key, state.revision).is_none_or(|newest| newest.modified != revision) {
            self.replaced.insert(hash, bytes);
        }
        Ok(())
    }

    /// Notes that a compaction at `revision` frees `bytes` more than an earlier one.
    fn free(&mut self, state: &State, revision: i64, bytes: u64) {
        if bytes > 0 && revision > state.compact_revision && revision <= self.last_revision {
            self.reached = Reclaimable { revision, bytes: self.reached.bytes + bytes };
        }
    }

    fn keep_point(&mut self) {
        let last = self.points.last().map_or(0, |point| point.bytes);
        if self.reached.bytes > last + self.wanted_bytes / POINTS {
            self.points.push(self.reached);
        }
    }
}
