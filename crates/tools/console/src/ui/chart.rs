//! Line charts over time. The SVG stretches with the page, so its labels are HTML.

use maud::{Markup, html};
use usage::history::Sample;

use super::{COLORS, units};
use crate::cluster::past::Past;

/// The intervals of a period.
pub(crate) const BUCKETS: usize = 60;

/// Divides a period into intervals. They start at multiples of their length, so a refresh does not reshape the past.
#[derive(Clone, Copy)]
pub(crate) struct Axis {
    start: u64,
    pub(crate) step: u64,
}

impl Axis {
    pub(crate) fn of(past: &Past) -> Axis {
        let step = past.period.seconds / BUCKETS as u64;
        Axis { start: past.end_unix_seconds.next_multiple_of(step).saturating_sub(past.period.seconds), step }
    }

    /// The interval in which a sample that ends at this time belongs.
    pub(crate) fn bucket(self, unix_seconds: u64) -> Option<usize> {
        Some((unix_seconds.checked_sub(self.start + 1)? / self.step) as usize).filter(|at| *at < BUCKETS)
    }

    /// The end of each interval, in Unix seconds.
    pub(crate) fn ends(self) -> impl Iterator<Item = u64> {
        (1..=BUCKETS as u64).map(move |nth| self.start + nth * self.step)
    }

    pub(crate) fn time(self, bucket: usize) -> String {
        units::time(self.start + bucket as u64 * self.step)
    }

    pub(crate) fn labels(self) -> Markup {
        html! { div.axis { span { (self.time(0)) } span { (self.time(BUCKETS)) " UTC" } } }
    }

    /// One sample for each interval that has any: the sum of their counts, with the levels of the last.
    pub(crate) fn merge(self, samples: &[Sample]) -> Vec<Option<Sample>> {
        let mut merged = vec![None::<Sample>; BUCKETS];
        for sample in samples {
            let Some(at) = self.bucket(sample.unix_seconds) else { continue };
            let sum = merged[at].take().unwrap_or_default();
            merged[at] = Some(Sample {
                seconds: sum.seconds.saturating_add(sample.seconds),
                reads: sum.reads.saturating_add(sample.reads),
                writes: sum.writes.saturating_add(sample.writes),
                wal_syncs: sum.wal_syncs.saturating_add(sample.wal_syncs),
                wal_sync_us: sum.wal_sync_us.saturating_add(sample.wal_sync_us),
                prefix_writes: Vec::new(),
                ..*sample
            });
        }
        merged
    }
}

pub(crate) struct Series<'a> {
    pub(crate) name: &'a str,
    /// One for each interval.
    pub(crate) values: Vec<Option<f64>>,
}

pub(crate) struct Chart<'a> {
    pub(crate) title: &'a str,
    /// The current figure.
    pub(crate) headline: Option<f64>,
    pub(crate) format: fn(f64) -> String,
    pub(crate) series: Vec<Series<'a>>,
    pub(crate) axis: Axis,
    /// The intervals with an election.
    pub(crate) marks: &'a [usize],
}

impl Chart<'_> {
    pub(crate) fn render(&self) -> Markup {
        let values = self.series.iter().flat_map(|series| series.values.iter().flatten());
        let top = round_up(values.copied().fold(1.0, f64::max));
        html! {
            figure.chart {
                figcaption { span { (self.title) } strong { (self.headline.map_or("–".to_owned(), self.format)) } }
                span.scale { ((self.format)(top)) }
                svg viewBox={ "0 0 " (BUCKETS) " 100" } preserveAspectRatio="none" role="img" aria-label=(self.title) {
                    path.grid d={ "M0 0H" (BUCKETS) "M0 50H" (BUCKETS) "M0 100H" (BUCKETS) } {}
                    path.mark d={ @for at in self.marks { "M" (at) ".5 0V100" } } {}
                    @for (at, series) in self.series.iter().enumerate() {
                        g class={ "c" (at % COLORS) } {
                            path.area d=(outline(&series.values, top, Shape::Area)) {}
                            path.line d=(outline(&series.values, top, Shape::Line)) {}
                        }
                    }
                    @for at in 0..BUCKETS { rect.hover x=(at) width="1" height="100" data-tip=(self.tip(at)) {} }
                }
                (self.axis.labels())
            }
        }
    }

    fn tip(&self, at: usize) -> String {
        let line =
            |series: &Series<'_>| Some(format!("\n{}  {}", series.name, (self.format)(series.values[at]?)));
        let election = if self.marks.contains(&at) { " · election" } else { "" };
        format!("{}{election}{}", self.axis.time(at), self.series.iter().filter_map(line).collect::<String>())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Line,
    Area,
}

/// A path with a gap wherever there is no value.
fn outline(values: &[Option<f64>], top: f64, shape: Shape) -> String {
    let (mut path, mut start) = (String::new(), 0);
    for run in values.split(Option::is_none) {
        let point = |(at, value): (usize, &f64)| format!("{at}.5 {:.1}", 100.0 - value / top * 100.0);
        let points: Vec<String> = (start..).zip(run.iter().flatten()).map(point).collect();
        if !points.is_empty() {
            // A line of no length draws a single value as a dot.
            let end = if shape == Shape::Area { format!("V100H{start}.5Z") } else { "h0".to_owned() };
            path.push_str(&format!("M{}{end}", points.join("L")));
        }
        start += run.len() + 1;
    }
    path
}

/// The next of 1, 2 or 5 times a power of ten, so that the scale rarely changes.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 5.0].into_iter().map(|factor| factor * power).find(|top| *top >= value).unwrap_or(10.0 * power)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_samples_leave_a_gap() {
        let values = [None, Some(1.0), Some(2.0), None, Some(0.0)];
        assert_eq!(outline(&values, 2.0, Shape::Line), "M1.5 50.0L2.5 0.0h0M4.5 100.0h0");
    }
}
