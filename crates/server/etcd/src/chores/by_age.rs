//! When history is compacted by its age, step by step as in etcd.

use std::collections::VecDeque;
use std::time::Duration;

/// Longest time between two compactions.
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// Steps from one compaction to the next. After a failure it is tried again with the next step.
const STEPS: u32 = 10;
/// Shortest step, for periods that make no sense.
const STEP_MIN: Duration = Duration::from_millis(1);

/// The plan. Times count from its beginning.
pub(super) struct ByAge {
    period: Duration,
    /// The revision at the beginning of each step, back to the one that is a period old.
    revisions: VecDeque<i64>,
    /// The last compaction that succeeded: its revision and when that was.
    last: (i64, Duration),
    /// Time that must pass after it: the whole period at first, so that all that is removed is old enough.
    pause: Duration,
}

impl ByAge {
    pub(super) fn new(period: Duration) -> ByAge {
        ByAge { period, revisions: VecDeque::new(), last: (0, Duration::ZERO), pause: period }
    }

    /// How long a step lasts.
    pub(super) fn step(&self) -> Duration {
        (self.period.min(INTERVAL_MAX) / STEPS).max(STEP_MIN)
    }

    /// A step begins at this revision.
    pub(super) fn begin_step(&mut self, revision: i64) {
        self.revisions.push_back(revision);
        if self.revisions.len() as u128 > self.period.as_nanos() / self.step().as_nanos() + 1 {
            self.revisions.pop_front();
        }
    }

    /// The revision to compact at the end of a step, if it is time.
    pub(super) fn due(&mut self, now: Duration) -> Option<i64> {
        let oldest = *self.revisions.front()?;
        if now.saturating_sub(self.last.1) < self.pause || oldest == self.last.0 {
            return None;
        }
        self.pause = self.period.min(INTERVAL_MAX);
        Some(oldest)
    }

    /// The compaction has succeeded.
    pub(super) fn done(&mut self, revision: i64, now: Duration) {
        self.last = (revision, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Compactions of `hours` with a new revision each minute, as minutes and revisions. `works` says whether this
    /// member leads and its proposal succeeds, `leads` whether it would propose at all.
    fn walk(period: Duration, hours: u32, leads: fn(u32) -> bool, works: fn(u32) -> bool) -> Vec<(u32, i64)> {
        let (mut plan, mut now, mut all) = (ByAge::new(period), Duration::ZERO, Vec::new());
        let minute = |now: Duration| (now.as_secs() / 60) as u32;
        while now < MINUTE * 60 * hours {
            plan.begin_step(i64::from(minute(now)) + 1);
            now += plan.step();
            if !leads(minute(now)) {
                continue;
            }
            if let Some(revision) = plan.due(now) {
                all.push((minute(now), revision));
                if works(minute(now)) {
                    plan.done(revision, now);
                }
            }
        }
        all
    }

    #[test]
    fn hours_pass_as_in_etcd() {
        let always = |_| true;
        // The first one came after nearly two hours.
        assert_eq!(walk(MINUTE * 60, 4, always, always), [(60, 1), (120, 55), (180, 115), (240, 175)]);
        assert_eq!(walk(MINUTE * 120, 4, always, always), [(120, 1), (180, 55), (240, 115)]);
        assert_eq!(walk(MINUTE * 10, 1, always, always).len(), 6);
    }

    #[test]
    fn a_failure_is_tried_again_after_a_tenth() {
        let tried = walk(MINUTE * 60, 3, |_| true, |minute| !(60..72).contains(&minute));
        assert_eq!(tried, [(60, 1), (66, 1), (72, 7), (132, 67)]);
    }

    #[test]
    fn a_new_leader_goes_on_with_what_it_has_seen() {
        assert_eq!(walk(MINUTE * 60, 3, |minute| minute > 90, |_| true), [(96, 31), (156, 91)]);
    }

    #[test]
    fn nothing_new_is_not_compacted_again_and_little_is_remembered() {
        let mut plan = ByAge::new(MINUTE * 60);
        for step in 1..=1000 {
            plan.begin_step(7);
            if let Some(revision) = plan.due(plan.step() * step) {
                assert_eq!((step, revision), (10, 7));
                plan.done(revision, plan.step() * step);
            }
        }
        assert_eq!(plan.revisions.len(), 11);
        assert_eq!(ByAge::new(Duration::from_nanos(1)).step(), STEP_MIN);
    }
}
