//! Paces connections that create or drop watchers in bulk, as clients do after an outage.
//!
//! A watch request has a few dozen bytes, but costs the network thread several microseconds. So one read of a socket
//! can hold milliseconds of work, and so can the end of a connection.

/// A read with this many watch requests is part of a burst.
const BURST_REQUESTS: usize = 16;
/// Bytes read at a time during a burst: about a millisecond of work.
const BURST_READ_BYTES: usize = 8 << 10;
/// Bytes read at a time from a connection that may be about to begin a burst.
const PROBE_READ_BYTES: usize = 2 << 10;
/// A connection that has sent this many watch requests may be expensive to close.
const MANY_REQUESTS: usize = 64;
/// A connection is new for this many reads, which cover its HTTP/2 handshake and its first request.
const NEW_READS: u8 = 8;
/// Watch requests and dropped watchers after which an iteration of the event loop has done enough of them.
const ITERATION_REQUESTS: usize = 256;
const ITERATION_DROPS: usize = 512;
/// The most iterations for which one read is postponed.
pub const POSTPONED_ITERATIONS_MAX: usize = 64;

/// The work on watchers in this iteration of the event loop.
#[derive(Clone, Copy, Debug, Default)]
pub struct WatchLoad {
    /// Requests on watch streams.
    pub requests: usize,
    /// Watchers whose streams were closed.
    pub dropped: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// The connection is new, or has sent a few watch requests.
    #[default]
    Probe,
    Burst,
    /// It has filled a read with other input.
    Unpaced,
}

/// What the recent input of one connection predicts about its next.
#[derive(Debug, Default)]
pub struct WatchPacing {
    phase: Phase,
    requests: usize,
    reads: u8,
}

impl WatchPacing {
    /// The most bytes that the next read may take.
    pub fn read_limit(&self) -> usize {
        match self.phase {
            Phase::Probe => PROBE_READ_BYTES,
            Phase::Burst => BURST_READ_BYTES,
            Phase::Unpaced => usize::MAX,
        }
    }

    /// Notes that `bytes` of input contained `requests` watch requests.
    pub fn observe(&mut self, bytes: usize, requests: usize) {
        self.requests = self.requests.saturating_add(requests);
        self.reads = self.reads.saturating_add(1);
        let has_more = bytes >= PROBE_READ_BYTES;
        self.phase = match requests {
            BURST_REQUESTS.. if has_more => Phase::Burst,
            0 if has_more || self.phase == Phase::Unpaced => Phase::Unpaced,
            _ => Phase::Probe,
        };
    }

    /// Whether the connection is sending watch requests in bulk.
    pub fn is_in_burst(&self) -> bool {
        self.phase == Phase::Burst
    }

    /// Whether the next read should wait for another iteration, because it may well add to this load.
    pub fn postpones(&self, load: WatchLoad) -> bool {
        (load.requests >= ITERATION_REQUESTS && self.reads < NEW_READS && self.phase == Phase::Probe)
            || (load.dropped >= ITERATION_DROPS && self.requests >= MANY_REQUESTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: each of a hundred connections had a thousand watchers created in one read.
    #[test]
    fn a_burst_is_read_in_pieces_from_its_start_and_ends_with_its_input() {
        let mut pacing = WatchPacing::default();
        pacing.observe(50, 0);
        pacing.observe(150, 1);
        assert_eq!((pacing.read_limit(), pacing.is_in_burst()), (2048, false));
        pacing.observe(2048, 50);
        assert_eq!((pacing.read_limit(), pacing.is_in_burst()), (8192, true));
        pacing.observe(800, 20);
        assert!(!pacing.is_in_burst());
    }

    #[test]
    fn only_new_connections_wait_for_creations_and_only_those_with_many_watchers_for_drops() {
        let loads =
            [(10, 10), (1000, 0), (0, 1000)].map(|(requests, dropped)| WatchLoad { requests, dropped });
        let mut pacing = WatchPacing::default();
        assert_eq!(loads.map(|load| pacing.postpones(load)), [false, true, false]);
        (0..10).for_each(|_| pacing.observe(40, 1));
        assert_eq!(loads.map(|load| pacing.postpones(load)), [false, false, false]);
        (0..100).for_each(|_| pacing.observe(40, 1));
        assert_eq!(loads.map(|load| pacing.postpones(load)), [false, false, true]);
    }

    #[test]
    fn other_input_is_limited_for_one_read_only() {
        for requests_before in [0, 1, 200] {
            let mut pacing = WatchPacing::default();
            pacing.observe(40 * requests_before, requests_before);
            pacing.observe(pacing.read_limit(), 0);
            pacing.observe(100, 0);
            assert_eq!((pacing.read_limit(), pacing.is_in_burst()), (usize::MAX, false));
        }
    }
}
