//! Paces the writes under a limited prefix while their history threatens to fill the database.
//!
//! The rate is proportional to the free space, so it falls as the database fills, and recovers with a compaction.

use std::time::Duration;

/// The time that the free space must last. kube-apiserver keeps between five and ten minutes of history.
const HORIZON_SECONDS: u64 = 600;
/// A prefix may write the bytes of this many seconds at once.
const BURST_SECONDS: u64 = 10;
/// The rate stays at that of this fraction of the quota, so that every write passes eventually.
const FREE_SHARE_MIN: u64 = 100;

/// How full the database is, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// What keys and their history take.
    pub in_use: u64,
    /// The quota; 0 if there is none.
    pub quota: u64,
}

impl Space {
    /// The bytes per second that a prefix may write; `None` while half of the quota is free.
    pub(crate) fn rate(self) -> Option<u64> {
        let free = self.quota.saturating_sub(self.in_use).max(self.quota / FREE_SHARE_MIN);
        (self.quota > 0 && self.in_use > self.quota / 2).then_some((free / HORIZON_SECONDS).max(1))
    }
}

/// A leaky bucket of written bytes.
#[derive(Default)]
pub(crate) struct History {
    bytes: f64,
    updated: Duration,
}

impl History {
    /// Counts a write, unless earlier ones still exceed the burst. The error is the time until they no longer do.
    pub(crate) fn take(&mut self, bytes: u64, space: Space, now: Duration) -> Result<(), Duration> {
        let Some(rate) = space.rate() else { return Ok(()) };
        self.bytes = (self.bytes - now.saturating_sub(self.updated).as_secs_f64() * rate as f64).max(0.0);
        self.updated = now.max(self.updated);
        let excess = self.bytes - (rate * BURST_SECONDS) as f64;
        if excess >= 1.0 {
            return Err(Duration::from_secs_f64(excess / rate as f64));
        }
        self.bytes += bytes as f64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_runs_freely_to_half_the_quota_and_does_not_fill_the_rest_in_half_an_hour() {
        let (mut history, mut space, mut now) =
            (History::default(), Space { in_use: 0, quota: 2 << 30 }, Duration::ZERO);
        while now.as_secs() < 1800 {
            match history.take(1 << 20, space, now) {
                Ok(()) => space.in_use += 1 << 20,
                Err(wait) => now += wait,
            }
            assert!(now.is_zero() || space.in_use > 1 << 30);
        }
        assert_eq!(space.in_use * 100 / space.quota, 97);
    }
}
