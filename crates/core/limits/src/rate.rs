//! A token bucket for each client, kept as the time at which it is full again (the generic cell rate algorithm).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::rules::ClientRule;

/// The most clients with a bucket of their own, for one rule. Further clients share one bucket.
const CLIENTS_MAX: usize = 16_384;

pub(crate) struct Buckets {
    /// The time in which one token is added.
    interval: Duration,
    /// The time in which an empty bucket fills.
    window: Duration,
    /// By the hash of the client's identity, whose names can be long. A client without an entry has a full bucket.
    full_at: BTreeMap<u64, Duration>,
    overflow_full_at: Duration,
}

impl Buckets {
    pub(crate) fn new(rule: &ClientRule) -> Buckets {
        let interval_ns = 1_000_000_000 / rule.per_second;
        Buckets {
            interval: Duration::from_nanos(interval_ns),
            window: Duration::from_nanos(interval_ns * rule.burst),
            full_at: BTreeMap::new(),
            overflow_full_at: Duration::ZERO,
        }
    }

    /// Takes a token, and returns whether there was one.
    pub(crate) fn take(&mut self, client: u64, now: Duration) -> bool {
        self.take_within(client, now, self.window).is_ok()
    }

    /// Takes a token up to one interval before it is added, so that a request that has waited comes before new ones.
    /// The error is the time until that is possible.
    pub(crate) fn borrow(&mut self, client: u64, now: Duration) -> Result<(), Duration> {
        self.take_within(client, now, self.window + self.interval)
    }

    fn take_within(&mut self, client: u64, now: Duration, window: Duration) -> Result<(), Duration> {
        let full_at = if self.full_at.len() < CLIENTS_MAX {
            self.full_at.entry(client).or_default()
        } else {
            self.full_at.get_mut(&client).unwrap_or(&mut self.overflow_full_at)
        };
        let after = now.max(*full_at) + self.interval;
        if after > now + window {
            return Err(after - now - window);
        }
        *full_at = after;
        Ok(())
    }

    /// Forgets the clients whose buckets are full.
    pub(crate) fn expire(&mut self, now: Duration) {
        self.full_at.retain(|_, full_at| *full_at > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rules;

    fn buckets() -> Buckets {
        let rules = Rules::parse(b"clients: [{name: a, requests-per-second: 10, burst: 3}]").unwrap();
        Buckets::new(&rules.clients[0])
    }

    #[test]
    fn a_client_gets_its_burst_and_then_its_rate() {
        let mut buckets = buckets();
        assert_eq!((0..10).filter(|_| buckets.take(1, Duration::ZERO)).count(), 3);
        assert!(buckets.take(2, Duration::ZERO));
        assert_eq!((1..=2000).filter(|ms| buckets.take(1, Duration::from_millis(*ms))).count(), 20);
        assert_eq!((0..10).filter(|_| buckets.take(1, Duration::from_secs(60))).count(), 3);
    }

    #[test]
    fn clients_beyond_the_table_share_a_bucket() {
        let mut buckets = buckets();
        let admitted =
            (0..2 * CLIENTS_MAX as u64).filter(|client| buckets.take(*client, Duration::ZERO)).count();
        assert_eq!((admitted, buckets.full_at.len()), (CLIENTS_MAX + 3, CLIENTS_MAX));
        assert!(buckets.take(0, Duration::ZERO), "known clients keep their buckets");
        buckets.expire(Duration::from_millis(100));
        assert_eq!(buckets.full_at.len(), 1);
    }
}
