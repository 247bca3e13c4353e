//! Remembers the hosts that a degraded member has just rejected.
//!
//! Some clients try their next endpoint only after a connection has failed, such as gRPC's `pick_first` policy and
//! Patroni. So each rejection makes the next attempt from that host fail in this way. Closing all connections would lock
//! operators out.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Longer than the delay with which those clients retry.
const RETRY_WINDOW: Duration = Duration::from_secs(2);
/// How long a rejection still applies after the first attempt, which may have come from another client on that host.
const SHARED_WINDOW: Duration = Duration::from_millis(200);
/// Beyond this, the oldest rejection is forgotten, and its client is rejected once more.
const REJECTIONS_MAX: usize = 1_024;

/// The hosts of recent rejections, oldest first, and until when each applies. `H` may also tell the programs on
/// a host apart.
#[derive(Default)]
pub(crate) struct RejectedHosts<H = String>(Mutex<VecDeque<(H, Instant)>>);

impl<H: Clone + PartialEq> RejectedHosts<H> {
    pub(crate) fn record(&self, host: &H, now: Instant) {
        let mut rejections = self.0.lock();
        if rejections.len() == REJECTIONS_MAX {
            rejections.pop_front();
        }
        rejections.push_back((host.clone(), now + RETRY_WINDOW));
    }

    /// Whether an attempt from this host follows a rejection, which then expires soon.
    pub(crate) fn take(&self, host: &H, now: Instant) -> bool {
        let mut rejections = self.0.lock();
        rejections.retain(|(_, until)| now < *until);
        let latest = rejections.iter_mut().filter(|(known, _)| known == host).map(|(_, until)| until).max();
        latest.map(|until| *until = (*until).min(now + SHARED_WINDOW)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_affects_only_the_next_attempts_of_its_host() {
        let (hosts, now) = (RejectedHosts::<usize>::default(), Instant::now());
        hosts.record(&0, now);
        assert_eq!([1, 0, 0].map(|host| hosts.take(&host, now)), [false, true, true]);
        assert!(!hosts.take(&0, now + SHARED_WINDOW));
        hosts.record(&0, now);
        assert!(!hosts.take(&0, now + RETRY_WINDOW));
        (0..=REJECTIONS_MAX).for_each(|host| hosts.record(&host, now));
        assert_eq!([0, 1].map(|host| hosts.take(&host, now)), [false, true]);
    }
}
