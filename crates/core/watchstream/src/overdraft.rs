//! What a slow stream may queue beyond its allowance, so that a compaction cancels its watchers no sooner than upstream's.
//!
//! Upstream queues 128 responses for a stream, whatever their size (`chanBufLen` in watchable_store.go). A live response has
//! one revision. While the queue is not full, each watcher that is behind gets a response with 1,000 revisions every 100 ms
//! (`syncWatchersLoop`). A compaction cannot take away what is queued.

use std::collections::VecDeque;

use crate::memory::STREAM_BYTES_MAX;

/// Four full spans and the current one cover 128 live revisions.
const SPAN_REVISIONS: usize = 32;
const SPANS: usize = 5;
/// The time between two batches of history.
pub(crate) const BATCH_INTERVAL_MS: u64 = 100;
const BATCH_REVISIONS: usize = 1_000;
const BATCHES_MAX: usize = 128;

/// The queue of one stream beyond its allowance.
pub(crate) struct Overdraft {
    /// What the stream had queued before.
    base: usize,
    /// The bytes of the last revisions, newest first.
    spans: [usize; SPANS],
    /// The live revisions in the newest span.
    revisions: usize,
    /// The revisions of history that the current batch may still add.
    credit: usize,
    /// The bytes that have been queued in total, and that number at the end of each batch that has not been read.
    total: usize,
    batch_ends: VecDeque<usize>,
    /// The length of the queue after the last response.
    queued: usize,
}

impl Overdraft {
    pub(crate) fn above(before: usize) -> Overdraft {
        Overdraft {
            base: before.min(STREAM_BYTES_MAX),
            spans: [0; SPANS],
            revisions: 0,
            credit: BATCH_REVISIONS,
            total: before,
            batch_ends: VecDeque::new(),
            queued: before,
        }
    }

    /// Notes a response that has made the queue `queued` bytes long.
    pub(crate) fn add(&mut self, bytes: usize, queued: usize) {
        self.spans[0] += bytes;
        self.total += bytes;
        self.queued = queued;
    }

    /// Counts that response as live revisions, and returns whether the stream takes more.
    pub(crate) fn count_live(&mut self, revisions: usize) -> bool {
        self.revisions += revisions;
        for _ in 0..(self.revisions / SPAN_REVISIONS).min(SPANS) {
            self.spans.rotate_right(1);
            self.spans[0] = 0;
        }
        self.revisions %= SPAN_REVISIONS;
        self.queued <= self.limit()
    }

    /// The same for history.
    pub(crate) fn count_history(&mut self, revisions: usize) -> bool {
        self.credit = self.credit.saturating_sub(revisions);
        self.credit > 0
    }

    /// Begins a batch of history for so many watchers, unless upstream's queue would be full.
    pub(crate) fn begin_batch(&mut self, queued: usize, watchers: usize) -> bool {
        let read = self.total.saturating_sub(queued);
        while self.batch_ends.pop_front_if(|end| *end <= read).is_some() {}
        // A queue that live events have filled takes nothing until its client reads.
        let has_space = queued <= self.limit() || queued < self.queued;
        if !has_space || self.batch_ends.len() >= BATCHES_MAX {
            return false;
        }
        if self.batch_ends.back() != Some(&self.total) {
            self.batch_ends.push_back(self.total);
        }
        self.credit = watchers * BATCH_REVISIONS;
        true
    }

    fn limit(&self) -> usize {
        self.base + self.spans.iter().sum::<usize>()
    }
}
