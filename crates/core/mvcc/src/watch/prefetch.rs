//! Keeps disk reads off the thread of a hub.
//!
//! Before the hub reads history or previous records, it checks a sample of them against the page cache. After a miss, that
//! kind of delivery pauses while another thread runs a [`Prefetch`]. What was prefetched is then read without a check, so
//! delivery advances even if the kernel evicts it at once.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use crate::{Revision, View};

/// A check takes two system calls, so only one of this many records is checked while none is missing.
const SAMPLE_INTERVAL: u32 = 16;
/// After a miss, this many records are all checked.
const CHECKS_AFTER_MISS: u32 = 1 << 14;
/// One prefetch ends with the transaction that reaches this size.
const PREFETCH_BYTES: usize = 1 << 20;
/// The most scattered records that are requested from the disk at once.
pub(super) const PARALLEL_READS: usize = 64;

/// The record that an event of `revision` has replaced.
#[derive(Clone, Copy, Debug)]
pub(super) struct Previous {
    pub(super) revision: i64,
    pub(super) record: Revision,
}

#[derive(Debug)]
enum Wanted {
    History,
    Previous(Vec<Previous>),
}

/// Reads records into the page cache. The hub waits until it has run.
#[derive(Debug)]
#[must_use]
pub struct Prefetch {
    view: View,
    wanted: Wanted,
    revisions: Range<i64>,
    end: Arc<OnceLock<i64>>,
}

impl Prefetch {
    /// Waits for the disk.
    pub fn run(self) {
        // The hub repeats a read that has failed, and reports its error.
        self.end.get_or_init(|| self.read().unwrap_or(self.revisions.end));
    }

    /// Returns the first revision that was left out.
    fn read(&self) -> crate::Result<i64> {
        let records = self.view.records();
        let (mut bytes, mut last, mut end) = (0, 0, self.revisions.end);
        // Finding a record reads all pages of its leaf.
        let mut count = |revision: i64, value: &[u8]| {
            if revision >= end || (bytes >= PREFETCH_BYTES && revision > last) {
                end = end.min(revision);
                return false;
            }
            (bytes, last) = (bytes + value.len(), revision);
            true
        };
        match &self.wanted {
            Wanted::History => {
                let from = Revision::new(self.revisions.start, 0);
                records.walk_uncached(from, &mut |stored| count(stored.revision.main, stored.value))?;
            }
            Wanted::Previous(all) => {
                let started = all.chunks(PARALLEL_READS).inspect(|chunk| {
                    chunk.iter().for_each(|previous| self.view.start_loading(previous.record));
                });
                for previous in started.flatten() {
                    if !count(previous.revision, records.must_get(previous.record)?) {
                        break;
                    }
                }
            }
        }
        Ok(end)
    }
}

/// The revisions of the last [`Prefetch`]. Their end is known once it has run.
struct Prefetched {
    start: i64,
    end: Arc<OnceLock<i64>>,
}

/// Decides how far one kind of read may proceed.
#[derive(Default)]
pub(super) struct Gate {
    /// Without a driver that runs prefetches, the hub waits for the disk itself.
    pub(super) is_enabled: bool,
    pub(super) request: Option<Prefetch>,
    last: Option<Prefetched>,
    skips: u32,
    checks: u32,
}

impl Gate {
    pub(super) fn is_waiting(&self) -> bool {
        self.last.as_ref().is_some_and(|last| last.end.get().is_none())
    }

    /// Whether the next record is part of the sample.
    pub(super) fn samples(&mut self) -> bool {
        let is_due = self.skips == 0 || self.checks > 0;
        self.skips = (self.skips + 1) % SAMPLE_INTERVAL;
        self.checks = self.checks.saturating_sub(1);
        self.is_enabled && is_due
    }

    pub(super) fn misses(&mut self, view: &View, record: Revision) -> bool {
        let is_missing = self.is_enabled && !view.records().is_cached(record, false);
        if is_missing {
            self.checks = CHECKS_AFTER_MISS;
        }
        is_missing
    }

    /// The end of the prefetched revisions, if they include this one.
    pub(super) fn prefetched_until(&self, revision: i64) -> Option<i64> {
        let last = self.last.as_ref()?;
        last.end.get().copied().filter(|end| (last.start..*end).contains(&revision))
    }

    /// The end of the revisions whose history can be read now. If that is their start, a prefetch has been requested.
    pub(super) fn admit_history(&mut self, view: &View, revisions: Range<i64>) -> i64 {
        let cached =
            cached_until(revisions.clone(), |revision| self.misses(view, Revision::new(revision, 0)));
        let admitted = cached.max(self.prefetched_until(revisions.start).unwrap_or(0)).min(revisions.end);
        if admitted == revisions.start {
            self.prefetch(view, Wanted::History, revisions);
        }
        admitted
    }

    /// Requests these records, which are in the order of their events.
    pub(super) fn prefetch_previous(&mut self, view: &View, all: Vec<Previous>) {
        let revisions = all[0].revision..all[all.len() - 1].revision + 1;
        self.prefetch(view, Wanted::Previous(all), revisions);
    }

    /// Requests records without exempting any revision from later checks.
    pub(super) fn prefetch_records(&mut self, view: &View, records: Vec<Revision>) {
        self.prefetch_previous(
            view,
            records.into_iter().map(|record| Previous { revision: 0, record }).collect(),
        );
    }

    fn prefetch(&mut self, view: &View, wanted: Wanted, revisions: Range<i64>) {
        let end = Arc::new(OnceLock::new());
        self.last = Some(Prefetched { start: revisions.start, end: end.clone() });
        self.request = Some(Prefetch { view: view.clone(), wanted, revisions, end });
    }
}

/// The end of the revisions that seem to be cached. A read also looks at the record there, to find that it is complete.
fn cached_until(revisions: Range<i64>, mut is_missing: impl FnMut(i64) -> bool) -> i64 {
    let mut cached = revisions.start;
    // The length of a piece is not known in advance, so the sample covers every order of magnitude.
    let offsets = (0..=crate::history::RECORDS_MAX.ilog2()).map(|power| (1 << power) - 1);
    for revision in offsets.map(|offset| revisions.start + offset).take_while(|it| *it < revisions.end) {
        if is_missing(revision) {
            return cached;
        }
        cached = revision;
    }
    revisions.end
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each piece of one revision read the next one from the disk, so no prefetch was ever requested.
    #[test]
    fn the_record_after_a_piece_is_cached_too() {
        let until = |first_missing| cached_until(10..100, |revision| revision >= first_missing);
        assert_eq!([10, 11, 12, 20, 100].map(until), [10, 10, 11, 17, 100]);
    }
}
