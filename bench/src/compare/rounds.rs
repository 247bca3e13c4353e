//! Runs a measurement on both servers in alternation, and repeats the rounds that were disturbed.
//!
//! Invariants:
//! - A round is kept or discarded for both servers together, so every ratio compares adjacent measurements.
//! - Rounds are selected by their disturbance, never by their result.

use std::cell::Cell;
use std::fmt::Display;
use std::time::{Duration, Instant};

use super::Options;
use super::disturbance::{Disturbance, Meter};
use super::error::Result;

/// Indexes of the two servers in every array of sides.
pub(super) const UPSTREAM: usize = 0;
pub(super) const MAINSTAY: usize = 1;
/// Their names for `--side`.
pub(super) const SIDES: [&str; 2] = ["go", "ours"];

/// The rounds that were kept for one row.
pub(super) struct Series<T> {
    /// One value per round; empty for a server that `--side` excludes.
    pub(super) sides: [Vec<T>; 2],
    /// Whether a disturbed round had to be kept.
    pub(super) disturbed: bool,
}

impl<T> Series<T> {
    pub(super) fn values(&self, side: usize, of: impl Fn(&T) -> f64) -> Vec<f64> {
        self.sides[side].iter().map(of).collect()
    }

    pub(super) fn medians(&self, of: impl Fn(&T) -> f64) -> [f64; 2] {
        [UPSTREAM, MAINSTAY].map(|side| median(&self.values(side, &of)))
    }

    /// Upstream's figure divided by Mainstay's, for each round.
    pub(super) fn ratios(&self, of: impl Fn(&T) -> f64) -> Vec<f64> {
        let [upstream, mainstay] = &self.sides;
        upstream.iter().zip(mainstay).map(|(upstream, mainstay)| of(upstream) / of(mainstay)).collect()
    }
}

/// NaN if there are no values.
pub(super) fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => f64::NAN,
        n => f64::midpoint(values[(n - 1) / 2], values[n / 2]),
    }
}

/// The lowest and the highest value.
pub(super) fn spread(values: &[f64]) -> [f64; 2] {
    [f64::min, f64::max].map(|extreme| values.iter().copied().fold(f64::NAN, extreme))
}

struct Round<T> {
    sides: [Option<T>; 2],
    /// See [`Disturbance::excess`].
    excess: f64,
    took: Duration,
}

/// Schedules the rounds of a whole run.
pub(super) struct Rounds<'a> {
    pub(super) options: &'a Options,
    /// The time that is left for repeated rounds.
    budget: Cell<Duration>,
}

impl Rounds<'_> {
    pub(super) fn new(options: &Options) -> Rounds<'_> {
        Rounds { options, budget: Cell::new(Duration::from_secs(options.repeat_budget)) }
    }

    /// Measures one row. `run` receives the side.
    pub(super) fn measure<T: Display>(
        &self,
        name: &str,
        count: usize,
        mut run: impl FnMut(usize, &mut Meter) -> Result<T>,
    ) -> Result<Series<T>> {
        Ok(self.interleave(&[name], count, |_, side, meter| run(side, meter))?.remove(0))
    }

    /// Measures rows that readers compare with each other, one round of each at a time. `run` receives the index of
    /// the row and the side.
    pub(super) fn interleave<T: Display>(
        &self,
        names: &[&str],
        count: usize,
        mut run: impl FnMut(usize, usize, &mut Meter) -> Result<T>,
    ) -> Result<Vec<Series<T>>> {
        let mut rows: Vec<Vec<Round<T>>> = names.iter().map(|_| Vec::new()).collect();
        for attempt in 0..count + self.options.repeats {
            for (at, row) in rows.iter_mut().enumerate() {
                if attempt < count || self.grant_repeat(row, count) {
                    row.push(self.round(names[at], row.len(), |side, meter| run(at, side, meter))?);
                }
            }
        }
        Ok(rows.into_iter().map(|row| least_disturbed(row, count)).collect())
    }

    /// Charges the budget for another round, if the row needs one and the budget covers it.
    fn grant_repeat<T>(&self, row: &[Round<T>], count: usize) -> bool {
        let undisturbed = row.iter().filter(|round| round.excess <= 0.0).count();
        match row.last().and_then(|last| self.budget.get().checked_sub(last.took)) {
            Some(left) if undisturbed < count => {
                self.budget.set(left);
                true
            }
            _ => false,
        }
    }

    fn round<T: Display>(
        &self,
        name: &str,
        index: usize,
        mut run: impl FnMut(usize, &mut Meter) -> Result<T>,
    ) -> Result<Round<T>> {
        // The second server inherits the first one's writeback, so neither is always second.
        let order = if index.is_multiple_of(2) { [UPSTREAM, MAINSTAY] } else { [MAINSTAY, UPSTREAM] };
        let (began, mut sides, mut worst) = (Instant::now(), [None, None], Disturbance::default());
        for side in order.into_iter().filter(|side| self.options.measures(*side)) {
            let mut meter = Meter::start()?;
            let value = run(side, &mut meter)?;
            let disturbance = meter.read()?;
            eprintln!("round {} {:>4} {name:<24} {value} ({disturbance})", index + 1, SIDES[side]);
            (sides[side], worst) = (Some(value), worst.max(disturbance));
        }
        let limit = Disturbance { steal: self.options.max_steal, foreign: self.options.max_foreign };
        Ok(Round { sides, excess: worst.excess(limit), took: began.elapsed() })
    }
}

fn least_disturbed<T>(mut rounds: Vec<Round<T>>, count: usize) -> Series<T> {
    rounds.sort_by(|a, b| a.excess.total_cmp(&b.excess));
    let mut series = Series { sides: [Vec::new(), Vec::new()], disturbed: false };
    for round in rounds.into_iter().take(count) {
        series.disturbed |= round.excess > 0.0;
        series.sides.iter_mut().zip(round.sides).for_each(|(values, value)| values.extend(value));
    }
    series
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(excesses: &[f64]) -> Vec<Round<usize>> {
        let took = Duration::from_secs(4);
        let round = |(at, &excess)| Round { sides: [Some(at), Some(at + 10)], excess, took };
        excesses.iter().enumerate().map(round).collect()
    }

    #[test]
    fn median_and_spread() {
        assert_eq!([median(&[9.0, 1.0, 2.0]), median(&[4.0, 2.0])], [2.0, 3.0]);
        assert_eq!(spread(&[9.0, 1.0, 2.0]), [1.0, 9.0]);
        assert!(median(&[]).is_nan());
    }

    #[test]
    fn either_limit_makes_a_round_disturbed() {
        let limit = Disturbance { steal: 3.0, foreign: 10.0 };
        let excess = |steal, foreign| Disturbance { steal, foreign }.excess(limit);
        assert_eq!([excess(2.0, 5.0), excess(4.0, 0.0), excess(0.0, 12.0)], [-1.0, 1.0, 2.0]);
    }

    #[test]
    fn the_least_disturbed_rounds_are_kept_for_both_servers() {
        let series = least_disturbed(rounds(&[-2.0, 5.0, -1.0]), 2);
        assert_eq!((series.sides, series.disturbed), ([vec![0, 2], vec![10, 12]], false));
        let series = least_disturbed(rounds(&[7.0, 5.0, -1.0]), 2);
        assert_eq!((series.sides, series.disturbed), ([vec![2, 1], vec![12, 11]], true));
    }

    #[test]
    fn only_disturbed_rows_are_repeated_and_only_within_the_budget() {
        let options = Options::from_flags("--repeat-budget 7");
        let schedule = Rounds::new(&options);
        assert!(!schedule.grant_repeat(&rounds(&[-1.0, 0.0]), 2));
        assert!(schedule.grant_repeat(&rounds(&[-1.0, 1.0]), 2));
        assert!(!schedule.grant_repeat(&rounds(&[-1.0, 1.0]), 2));
    }

    #[test]
    fn servers_and_rows_alternate_until_the_repeats_are_used_up() {
        // With a negative limit, every round is disturbed.
        let options = Options::from_flags("--repeats 1 --max-steal=-1");
        let mut calls = Vec::new();
        let series = Rounds::new(&options).interleave(&["a", "b"], 1, |row, side, _| {
            calls.push((row, side));
            Ok(0)
        });
        assert_eq!(calls, [(0, 0), (0, 1), (1, 0), (1, 1), (0, 1), (0, 0), (1, 1), (1, 0)]);
        assert!(series.unwrap().iter().all(|row| row.disturbed && row.sides[MAINSTAY].len() == 1));
    }
}
