//! Group commit on the leader: while many clients write, proposals wait briefly so that they share a sync.
//!
//! On a fast disk each proposal would otherwise get its own messages, wake-ups and page write on every member. As with
//! PostgreSQL's `commit_siblings`, waiting begins only once many proposals have been pending at the same time, which a
//! few sequential writers never cause. It ends as soon as waiting gains no further proposals, or when the disk is slow
//! enough to form the batches itself. `cohorts.rs` covers that case.

use crate::config::Batching;
use crate::now::SECOND;

/// For how long high concurrency justifies waiting.
const EVIDENCE_NS: u64 = 10 * SECOND;
/// Waiting ends after this many consecutive batches that did not grow in the second half of their interval.
const FUTILE_BATCHES_MAX: u32 = 6;
/// After this many consecutive WAL writes that outlast the interval, the disk is slow enough to form the batches itself.
const SLOW_WRITES_MAX: u32 = 32;
/// Beyond these, a larger batch saves little.
const BATCH_ENTRIES_MAX: usize = 32;
pub(super) const BATCH_BYTES_MAX: usize = 128 << 10;

/// The proposals that a leader has not committed yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    /// Those that are in its log.
    pub(super) appended: usize,
    /// Those that are not, and their size.
    pub(super) parked: usize,
    pub(super) parked_bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Batcher {
    settings: Batching,
    is_alone: bool,
    active_until_ns: u64,
    /// A batch of this size is appended at once. It is at most half of the observed concurrency, so that clients that
    /// wait for their responses fill it before the interval ends.
    target: usize,
    futile: u32,
    slow_writes: u32,
    released_ns: u64,
    /// The size of the waiting batch, and when it last grew.
    held: usize,
    grown_ns: u64,
}

impl Batcher {
    pub(super) fn new(settings: Batching) -> Batcher {
        Batcher { settings, ..Batcher::default() }
    }

    pub(super) fn set_alone(&mut self, is_alone: bool) {
        self.is_alone = is_alone;
    }

    /// A single member commits in half the time of a cluster, so the whole interval would make it slower than upstream etcd.
    fn interval_ns(&self) -> u64 {
        if self.is_alone { self.settings.interval_ns / 2 } else { self.settings.interval_ns }
    }

    /// A cluster's threshold is low enough for a steady 2,000 writes per second to reach it whenever a commit takes 4 ms.
    /// At that rate a single member is cheap without waiting, and would have a higher median latency than upstream etcd.
    fn concurrency_min(&self) -> usize {
        if self.is_alone { 2 * self.settings.concurrency } else { self.settings.concurrency }
    }

    /// Notes how many proposals are pending. Returns whether proposals may wait at present.
    pub(super) fn observe(&mut self, now_ns: u64, concurrency: usize) -> bool {
        if self.settings.interval_ns > 0 && concurrency >= self.concurrency_min() {
            self.active_until_ns = now_ns + EVIDENCE_NS;
            self.target = (concurrency / 2).clamp(2, BATCH_ENTRIES_MAX);
            self.futile = 0;
        }
        now_ns < self.active_until_ns
            && self.futile < FUTILE_BATCHES_MAX
            && self.slow_writes < SLOW_WRITES_MAX
    }

    /// Notes how long a write to the WAL has taken to become durable.
    pub(super) fn observe_write(&mut self, took_ns: u64) {
        self.slow_writes = if took_ns < self.interval_ns() { 0 } else { self.slow_writes.saturating_add(1) };
    }

    /// Whether the parked proposals should wait for further ones. If not, the caller appends them.
    pub(super) fn holds(&mut self, now_ns: u64, pending: Pending) -> bool {
        let is_active = self.observe(now_ns, pending.appended + pending.parked);
        let is_full = pending.parked >= self.target || pending.parked_bytes >= BATCH_BYTES_MAX;
        let interval_ns = self.interval_ns();
        if is_active && !is_full && now_ns < self.released_ns + interval_ns {
            if pending.parked > std::mem::replace(&mut self.held, pending.parked) {
                self.grown_ns = now_ns;
            }
            return true;
        }
        if self.held > 0 {
            let has_gained = pending.parked > self.held
                || (self.held > 1 && self.grown_ns >= self.released_ns + interval_ns / 2);
            self.futile = if has_gained { 0 } else { self.futile + 1 };
        }
        (self.released_ns, self.held) = (now_ns, 0);
        false
    }

    /// The waiting batch no longer depends on the interval.
    pub(super) fn cancel(&mut self) {
        self.held = 0;
    }

    /// When the waiting batch must be appended.
    pub(super) fn deadline_ns(&self) -> Option<u64> {
        (self.held > 0).then(|| self.released_ns + self.interval_ns())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::now::MILLISECOND;

    const STEP_NS: u64 = MILLISECOND / 10;

    fn batcher(concurrency: usize) -> Batcher {
        let mut batcher = Batcher::new(Batching { interval_ns: 2 * MILLISECOND, ..Batching::default() });
        batcher.observe(0, concurrency);
        batcher
    }

    /// The writes in one second of clients that send the next one half a millisecond after the last was appended.
    fn sequential_writes(mut batcher: Batcher, clients: u64) -> usize {
        let (mut arrivals, mut writes): (Vec<u64>, _) = ((0..clients).map(|client| client % 5).collect(), 0);
        for step in 0..10_000 {
            let parked = arrivals.iter().filter(|at| **at <= step).count();
            let pending = Pending { appended: arrivals.len() - parked, parked, parked_bytes: 0 };
            if parked > 0 && !batcher.holds(step * STEP_NS, pending) {
                arrivals.iter_mut().filter(|at| **at <= step).for_each(|at| *at = step + 5);
                writes += parked;
            }
        }
        writes
    }

    #[test]
    fn sequential_writers_keep_their_rate_even_after_a_burst() {
        for clients in [1, 2, 4, 7, 8, 15, 16, 64, 500] {
            let undelayed = 2_000 * clients as usize;
            assert!(clients > 7 || sequential_writes(batcher(0), clients) == undelayed, "{clients}");
            assert!(sequential_writes(batcher(1_000), clients) >= undelayed / 100 * 98, "{clients}");
        }
    }

    /// The batches in each of 30 seconds, for 2,000 even arrivals per second. A commit takes 0.5 ms, except for the first,
    /// which takes 4 ms, and for one of 2.5 ms in each second.
    fn steady_batches(mut batcher: Batcher) -> [usize; 30] {
        let (mut parked, mut appended, mut committed_ns, mut batches) = (0, 0, 0, [0; 30]);
        for now_ns in (0..60_000).map(|arrival| arrival * 5 * STEP_NS) {
            parked += 1;
            appended = if now_ns < committed_ns { appended } else { 0 };
            if !batcher.holds(now_ns, Pending { appended, parked, parked_bytes: 0 }) {
                let count = &mut batches[(now_ns / SECOND) as usize];
                let steps = if now_ns == 0 {
                    40
                } else if *count == 0 {
                    25
                } else {
                    5
                };
                committed_ns = committed_ns.max(now_ns + steps * STEP_NS);
                (appended, parked, *count) = (appended + parked, 0, *count + 1);
            }
        }
        batches
    }

    /// Waiting used to begin only after a stall of 8 ms, and needed another one every ten seconds.
    #[test]
    fn ordinary_jitter_keeps_a_steady_load_batched_on_a_cluster_but_not_on_a_single_member() {
        let batches = steady_batches(batcher(0));
        assert!(batches.iter().all(|count| (490..510).contains(count)), "{batches:?}");
        let mut alone = batcher(0);
        alone.set_alone(true);
        assert_eq!(steady_batches(alone), [2_000; 30]);
    }

    /// With syncs of 2 ms, waiting cost 64 clients a tenth of their throughput and saved nothing.
    #[test]
    fn nothing_waits_while_syncs_outlast_the_interval() {
        let (mut batcher, pending) = (batcher(64), Pending { appended: 60, parked: 4, parked_bytes: 0 });
        (0..SLOW_WRITES_MAX).for_each(|_| batcher.observe_write(2 * MILLISECOND));
        assert!(!batcher.holds(STEP_NS, pending));
        batcher.observe_write(MILLISECOND);
        assert!(batcher.holds(2 * STEP_NS, pending));
    }

    #[test]
    fn a_steady_stream_is_appended_once_per_interval_until_the_evidence_expires() {
        let (mut batcher, mut parked, mut batches) = (batcher(16), 0, [0; 11]);
        for now_ns in (1..27_500).map(|arrival| arrival * 4 * STEP_NS) {
            parked += 1;
            if batcher.holds(now_ns, Pending { appended: 0, parked, parked_bytes: 0 }) {
                assert!(batcher.deadline_ns().unwrap() <= now_ns + 2 * MILLISECOND);
            } else {
                batches[(now_ns / SECOND) as usize] += 1;
                parked = 0;
            }
        }
        assert_eq!(batches[9..], [500, 2_500]);
    }
}
