//! Request latency and CPU time of a member. Flight recorders lack them, so they are derived from the polled metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use doctor::Latency;

use super::Status;
use super::past::Period;
use crate::ui::chart::BUCKETS;

/// The sums of one interval of a chart.
#[derive(Clone, Copy, Default)]
pub(crate) struct Load {
    pub(crate) reads: Latency,
    pub(crate) writes: Latency,
    cpu_seconds: f64,
    /// The time that `cpu_seconds` covers.
    observed: Duration,
}

impl Load {
    /// How many cores were busy on average.
    pub(crate) fn cores(&self) -> Option<f64> {
        (!self.observed.is_zero()).then(|| self.cpu_seconds / self.observed.as_secs_f64())
    }
}

/// By the end of each interval, in Unix seconds.
pub(crate) type Loads = BTreeMap<u64, Load>;

/// For each period, the intervals that its charts show. Others are dropped.
#[derive(Default)]
pub(super) struct LoadHistory(BTreeMap<Period, Loads>);

impl LoadHistory {
    pub(super) fn of(&self, period: Period) -> Loads {
        self.0.get(&period).cloned().unwrap_or_default()
    }

    /// Adds what happened between two polls, unless the member restarted.
    pub(super) fn record(&mut self, before: &Status, now: &Status, unix_seconds: u64) {
        let (Some(earlier), Some(later)) = (&before.metrics, &now.metrics) else { return };
        let (Some(start), Some(end)) = (before.received, now.received) else { return };
        if earlier.process_start != later.process_start || later.cpu_seconds < earlier.cpu_seconds {
            return;
        }
        for period in Period::ALL {
            let loads = self.0.entry(period).or_default();
            let newest = unix_seconds.next_multiple_of(period.seconds / BUCKETS as u64);
            loads.retain(|end, _| *end <= newest && end + period.seconds > newest);
            let load = loads.entry(newest).or_default();
            load.reads.add_increase(&earlier.read_latency, &later.read_latency);
            load.writes.add_increase(&earlier.write_latency, &later.write_latency);
            if let Some((earlier, later)) = earlier.cpu_seconds.zip(later.cpu_seconds) {
                load.cpu_seconds += later - earlier;
                load.observed += end - start;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use doctor::overview::Figures;

    use super::*;

    #[test]
    fn late_polls_and_restarts_do_not_distort_cpu_usage() {
        let (start, mut history) = (tokio::time::Instant::now(), LoadHistory::default());
        let status = |(second, cpu)| Status {
            received: Some(start + Duration::from_secs(second)),
            metrics: Some(Figures { cpu_seconds: Some(cpu), ..Figures::default() }),
            ..Status::default()
        };
        let polls = [(0, 9.0), (0, 9.0), (10, 14.0), (15, 1.0), (20, 6.0)].map(status);
        for (pair, nth) in polls.windows(2).zip(1..) {
            history.record(&pair[0], &pair[1], nth * 5);
        }
        let cores: Vec<_> = history.of(Period::ALL[0]).values().map(Load::cores).collect();
        assert_eq!(cores, [None, Some(0.5), Some(1.0)]);
        history.record(&polls[3], &polls[4], 1000);
        assert_eq!([0, 1].map(|at| history.of(Period::ALL[at]).len()), [1, 2]);
    }
}
