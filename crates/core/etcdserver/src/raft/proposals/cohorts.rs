//! Group commit on a slow disk: clients that write again as soon as they get a response share their syncs.
//!
//! Such clients split into cohorts that keep the disk busy all the time. Each cohort returns just after the sync of
//! another has begun, and waits for it. So a leader has only as many batches in flight as syncs fit into the time that a
//! write takes, and a batch waits for the clients that have just got their responses. The cohorts then merge until none
//! finds the disk busy.
//!
//! This applies only while clients have been seen to return, which requests at a fixed rate do not. A lone writer has
//! nobody to wait for. A follower forwards writes at once, because its clients gain less than the wait costs them.

use std::collections::VecDeque;

use crate::raft::units::{Instant, Span};

/// With shorter syncs, the CPU is the limit, and timers are too coarse.
const SLOW_SYNC: Span = Span::from_millis(1);
/// Clients count as returning if they do so within this fraction of a sync.
const RETURN_DIVISOR: u64 = 2;
/// Further batches in flight are not tracked.
const BATCHES_MAX: usize = 256;

/// A moving average that one long sample hardly moves, and that recovers from a stall at once.
#[derive(Clone, Copy, Debug, Default)]
struct Estimate(Span);

impl Estimate {
    fn add(&mut self, sample: Span) {
        let average = if self.0 == Span::ZERO { sample } else { (self.0 * 7 + sample.min(self.0 * 2)) / 8 };
        self.0 = average.min(sample * 2);
    }
}

/// Requests of this member's clients that raft got together.
#[derive(Debug)]
struct Batch {
    last_id: u64,
    sent: Instant,
}

/// Clients that have just got their responses.
#[derive(Debug)]
struct Expected {
    answered: usize,
    returned: usize,
    since: Instant,
    until: Instant,
}

impl Expected {
    fn have_most_returned(&self) -> bool {
        4 * self.returned >= 3 * self.answered
    }
}

/// Decides when the writes of this member's clients wait for those that are about to follow.
#[derive(Debug)]
pub(super) struct Cohorts {
    /// See [`crate::config::Batching::returns`].
    evidence_min: u32,
    /// Grows by one whenever most clients return, and is halved whenever they do not.
    evidence: u32,
    sync: Estimate,
    synced: Instant,
    /// From sending a batch to its responses.
    latency: Estimate,
    in_flight: VecDeque<Batch>,
    expected: Option<Expected>,
}

impl Cohorts {
    pub(super) fn new(evidence_min: u32) -> Cohorts {
        Cohorts {
            evidence_min,
            evidence: 0,
            sync: Estimate::default(),
            synced: Instant::default(),
            latency: Estimate::default(),
            in_flight: VecDeque::new(),
            expected: None,
        }
    }

    /// A write to the WAL has become durable. Its `age` includes the time for which it waited for the previous one.
    pub(super) fn handle_sync(&mut self, now: Instant, age: Span) {
        self.sync.add(age.min(now.since(self.synced)));
        self.synced = now;
    }

    /// Raft has been given requests, the last of which has this id.
    pub(super) fn handle_sent(&mut self, now: Instant, last_id: u64) {
        if self.in_flight.len() < BATCHES_MAX {
            self.in_flight.push_back(Batch { last_id, sent: now });
        }
    }

    /// So many clients get their responses. `is_waiting` tells whether a request has none yet.
    pub(super) fn handle_answers(&mut self, now: Instant, count: usize, is_waiting: impl Fn(u64) -> bool) {
        let mut last = None;
        self.in_flight.retain(|batch| {
            let is_waiting = is_waiting(batch.last_id);
            last = if is_waiting { last } else { Some(batch.sent) };
            is_waiting
        });
        if let Some(sent) = last {
            self.latency.add(now.since(sent));
        }
        self.judge(now);
        let until = now + self.sync.0 / RETURN_DIVISOR;
        self.expected.get_or_insert(Expected { answered: 0, returned: 0, since: now, until }).answered +=
            count;
    }

    /// So many requests have arrived.
    pub(super) fn handle_requests(&mut self, now: Instant, count: usize) {
        if let Some(expected) = self.expected.as_mut().filter(|expected| now < expected.until) {
            expected.returned += count;
            // The rest may not write again, so they get only as long as the others have taken.
            if expected.have_most_returned() {
                expected.until = expected.until.min(now + now.since(expected.since));
            }
        }
        self.judge(now);
    }

    /// Until when new requests should wait, unless responses or further requests come first.
    pub(super) fn hold_until(&mut self, now: Instant) -> Option<Instant> {
        self.judge(now);
        let (sync, latency) = (self.sync.0, self.latency.0);
        // If writes are faster than this member's disk, they do not wait for it.
        if self.evidence < self.evidence_min || sync < SLOW_SYNC || sync > latency + latency / 8 {
            return None;
        }
        // A batch that takes twice the usual time may be lost, and must not hold up others.
        let batches_max = (latency.0 / sync.0).max(1) as usize;
        let next_free = self.in_flight.iter().nth_back(batches_max - 1).map(|batch| batch.sent + latency * 2);
        next_free.max(self.expected.as_ref().map(|expected| expected.until)).filter(|until| now < *until)
    }

    /// Stops expecting clients once all have returned or their time is over, and notes whether most of them did.
    fn judge(&mut self, now: Instant) {
        if let Some(over) = self.expected.take_if(|it| it.returned >= it.answered || now >= it.until) {
            self.evidence = if over.have_most_returned() {
                (self.evidence + 1).min(2 * self.evidence_min)
            } else {
                self.evidence / 2
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Batching;

    const STEP_NS: u64 = 10_000;

    /// Times are in steps of 10 µs.
    #[derive(Clone, Copy)]
    enum Load {
        /// So many clients, each of which writes again this long after its response, plus up to 16 steps.
        Closed(u64, u64),
        /// One request in each such interval.
        Even(u64),
    }

    /// The median latency in a model: a batch travels for half of `rtt`, waits for the disk, is synced and travels back.
    fn median(mut cohorts: Option<Cohorts>, load: Load, sync: u64, rtt: u64) -> u64 {
        let end = 500 * sync;
        let mut arrivals: Vec<u64> = match load {
            Load::Closed(clients, _) => (0..clients).map(|client| client * 37 % sync).collect(),
            Load::Even(interval) => (0..end / interval).map(|n| n * interval).collect(),
        };
        arrivals.sort_unstable_by(|a, b| b.cmp(a));
        // Of each request: its id, its arrival, and when it is answered.
        let (mut parked, mut sent) = (Vec::new(), Vec::<(u64, u64, u64)>::new());
        let (mut next_id, mut sync_begins, mut latencies) = (0, 0, Vec::new());
        for step in 0..end {
            let now = Instant(step * STEP_NS);
            let answered: Vec<_> = sent.extract_if(.., |request| request.2 == step).collect();
            for (id, arrived, _) in &answered {
                latencies.push(step - arrived);
                if let Load::Closed(_, pause) = load {
                    arrivals.push(step + pause + id % 16);
                    arrivals.sort_unstable_by(|a, b| b.cmp(a));
                }
            }
            let arrived = std::iter::from_fn(|| arrivals.pop_if(|at| *at <= step)).count();
            parked.extend(std::iter::repeat_n(step, arrived));
            if let Some(cohorts) = &mut cohorts {
                if !answered.is_empty() {
                    cohorts.handle_sync(now, Span(sync * STEP_NS));
                    cohorts.handle_answers(now, answered.len(), |id| sent.iter().any(|it| it.0 == id));
                }
                cohorts.handle_requests(now, arrived);
            }
            if parked.is_empty() || cohorts.as_mut().is_some_and(|it| it.hold_until(now).is_some()) {
                continue;
            }
            if step + rtt / 2 > sync_begins {
                sync_begins = (step + rtt / 2).max(sync_begins + sync);
            }
            for arrived in parked.drain(..) {
                next_id += 1;
                sent.push((next_id, arrived, sync_begins + sync + rtt / 2));
            }
            cohorts.iter_mut().for_each(|cohorts| cohorts.handle_sent(now, next_id));
        }
        latencies.sort_unstable();
        latencies[latencies.len() / 2]
    }

    fn cohorts() -> Option<Cohorts> {
        Some(Cohorts::new(Batching::default().returns))
    }

    const DISKS_AND_LINKS: [(u64, u64); 6] =
        [(200, 0), (200, 50), (200, 200), (200, 400), (1_000, 0), (1_000, 3_000)];

    #[test]
    fn clients_that_return_at_once_need_one_sync() {
        for (sync, rtt) in DISKS_AND_LINKS {
            let floor = sync + rtt;
            assert!(median(None, Load::Closed(64, 5), sync, rtt) > floor + sync / 2, "{sync} {rtt}");
            for clients in [2, 4, 8, 64] {
                let latency = median(cohorts(), Load::Closed(clients, 5), sync, rtt);
                assert!(latency <= floor + 20, "{clients} clients, {sync} {rtt}: {latency}");
            }
        }
    }

    #[test]
    fn a_lone_writer_never_waits() {
        for (sync, rtt) in DISKS_AND_LINKS {
            for pause in [1, 50, 70, 500] {
                assert_eq!(median(cohorts(), Load::Closed(1, pause), sync, rtt), sync + rtt);
            }
        }
    }

    #[test]
    fn requests_at_a_fixed_rate_are_no_slower() {
        for (sync, rtt) in DISKS_AND_LINKS {
            for interval in [7, 50, 100, 130, 190, 200, 210, 450, 1_100] {
                let [before, after] = [None, cohorts()].map(|it| median(it, Load::Even(interval), sync, rtt));
                assert!(after <= before + before / 20, "every {interval}, {sync} {rtt}: {before} {after}");
            }
        }
    }

    fn at(milliseconds: u64) -> Instant {
        Instant::default() + Span::from_millis(milliseconds)
    }

    /// Eight clients have just been answered, after a write and a sync of so many milliseconds.
    fn answered(latency: u64, sync: u64) -> Cohorts {
        let mut cohorts = Cohorts::new(0);
        cohorts.handle_sent(at(1_000 - latency), 1);
        cohorts.handle_sync(at(1_000), Span::from_millis(sync));
        cohorts.handle_answers(at(1_000), 8, |_| false);
        cohorts
    }

    /// A client that wrote now and then made all others wait for half a sync.
    #[test]
    fn a_client_that_does_not_return_is_hardly_waited_for() {
        let mut cohorts = answered(40, 40);
        cohorts.handle_requests(at(1_001), 5);
        assert_eq!(cohorts.hold_until(at(1_001)), Some(at(1_020)));
        cohorts.handle_requests(at(1_002), 2);
        assert_eq!(cohorts.hold_until(at(1_002)), Some(at(1_004)));
    }

    /// Its writes took twice as long, although the followers had committed them.
    #[test]
    fn a_leader_does_not_wait_for_a_disk_that_writes_do_not_need() {
        assert_eq!(answered(127, 200).hold_until(at(1_000)), None);
    }

    #[test]
    fn a_lost_batch_holds_up_others_for_twice_the_usual_time() {
        let mut cohorts = answered(2, 2);
        cohorts.handle_sent(at(1_001), 2);
        assert_eq!(cohorts.hold_until(at(1_002)), Some(at(1_005)));
        assert_eq!(cohorts.hold_until(at(1_005)), None);
    }
}
