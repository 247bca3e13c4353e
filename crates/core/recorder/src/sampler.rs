//! Turns the totals of a member into the samples of intervals.

use std::collections::BTreeMap;
use std::time::Duration;

use usage::Key;
use usage::history::{PrefixWrites, Sample};

/// How often something was done, and how long that took in total.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timed {
    /// How often.
    pub count: u64,
    /// How long.
    pub total: Duration,
}

impl Timed {
    pub(crate) fn since(self, earlier: Timed) -> Timed {
        Timed {
            count: self.count.saturating_sub(earlier.count),
            total: self.total.saturating_sub(earlier.total),
        }
    }
}

/// Remembers the totals at the end of the last interval.
#[derive(Debug)]
pub struct Sampler {
    uptime: Duration,
    totals: Sample,
}

impl Sampler {
    /// Begins the first interval. In `totals`, every count is that since the process started, and `writes` is
    /// ignored in favor of `prefix_writes`.
    pub fn new(uptime: Duration, totals: Sample) -> Sampler {
        Sampler { uptime, totals }
    }

    /// Whether the clock shows another second than at the end of the last interval.
    pub fn is_due(&self, unix_seconds: u64) -> bool {
        unix_seconds != self.totals.unix_seconds
    }

    /// Ends an interval. Its length comes from the monotonic clock, so rates stay right if the system clock jumps.
    pub fn sample(&mut self, uptime: Duration, totals: Sample) -> Sample {
        let before = &self.totals;
        let known: BTreeMap<&Key, u64> =
            before.prefix_writes.iter().map(|row| (&row.prefix, row.writes)).collect();
        let increase = |row: &PrefixWrites| {
            // A count that has fallen started again at zero, as it does after a snapshot from the leader.
            let writes = row.writes.checked_sub(*known.get(&row.prefix).unwrap_or(&0)).unwrap_or(row.writes);
            (writes > 0).then(|| PrefixWrites { prefix: row.prefix.clone(), writes })
        };
        let prefix_writes: Vec<PrefixWrites> = totals.prefix_writes.iter().filter_map(increase).collect();
        let sample = Sample {
            seconds: (uptime.saturating_sub(self.uptime) + Duration::from_millis(500)).as_secs().max(1),
            reads: totals.reads.saturating_sub(before.reads),
            writes: prefix_writes.iter().map(|row| row.writes).sum(),
            wal_syncs: totals.wal_syncs.saturating_sub(before.wal_syncs),
            wal_sync_us: totals.wal_sync_us.saturating_sub(before.wal_sync_us),
            prefix_writes,
            ..totals
        };
        *self = Sampler { uptime, totals };
        sample
    }
}
