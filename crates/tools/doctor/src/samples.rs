//! The last few values of something that is polled, for rates and for rules that compare two moments.

use std::time::Duration;

use tokio::time::Instant;

/// A problem counts as lasting if two samples that are this far apart show it. Polls at intervals of one second qualify.
const BASELINE_AGE: Duration = Duration::from_millis(900);
/// Older samples are dropped, unless one is the baseline.
const KEPT: usize = 4;
/// Enough to reach the baseline at the shortest interval of `top`.
const KEPT_MAX: usize = 16;

/// A value, and when it arrived.
#[derive(Clone, Debug)]
pub struct Sample<T> {
    /// What the member returned.
    pub value: T,
    /// By the local clock, because a member's own may jump.
    pub at: Instant,
}

/// The oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Samples<T>(Vec<Sample<T>>);

impl<T> Samples<T> {
    pub(crate) fn push(&mut self, value: T, at: Instant) {
        self.0.push(Sample { value, at });
        while self.0.len() > KEPT_MAX || self.0.len() > KEPT && at - self.0[1].at >= BASELINE_AGE {
            self.0.remove(0);
        }
    }

    pub(crate) fn prepend(&mut self, earlier: Samples<T>) {
        for Sample { value, at } in std::mem::replace(self, earlier).0 {
            self.push(value, at);
        }
    }

    pub(crate) fn all(&self) -> &[Sample<T>] {
        &self.0
    }

    pub(crate) fn latest(&self) -> Option<&Sample<T>> {
        self.0.last()
    }

    /// The sample with which the latest one is compared.
    pub(crate) fn baseline(&self) -> Option<&Sample<T>> {
        let latest = self.latest()?.at;
        self.0.iter().rfind(|sample| latest - sample.at >= BASELINE_AGE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_baseline_is_about_a_second_old_at_any_interval() {
        for (interval_ms, baseline, kept) in
            [(100, Some(41), 10), (2_000, Some(49), KEPT), (1, None, KEPT_MAX)]
        {
            let (mut samples, start) = (Samples::default(), Instant::now());
            (0..=50).for_each(|n| samples.push(n, start + Duration::from_millis(n * interval_ms)));
            assert_eq!((samples.baseline().map(|one| one.value), samples.all().len()), (baseline, kept));
        }
    }
}
