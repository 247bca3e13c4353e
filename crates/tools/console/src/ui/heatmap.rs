//! The heat map of writes: a row for each prefix, and a column for each interval.

use std::collections::BTreeMap;

use maud::{Markup, html};
use usage::Key;
use usage::history::Sample;

use super::chart::{Axis, BUCKETS};
use super::{empty, text, units};
use crate::app::App;

/// The prefixes with the most writes are shown.
const ROWS_MAX: usize = 16;
/// Shades above that of no writes.
const LEVELS: u32 = 6;

pub(crate) fn render(app: &App, axis: Axis, samples: &[Sample]) -> Markup {
    let mut by_prefix: BTreeMap<&Key, [u64; BUCKETS]> = BTreeMap::new();
    for sample in samples {
        let Some(at) = axis.bucket(sample.unix_seconds) else { continue };
        for written in &sample.prefix_writes {
            let cell = &mut by_prefix.entry(&written.prefix).or_insert([0; BUCKETS])[at];
            *cell = cell.saturating_add(written.writes);
        }
    }
    let mut rows: Vec<_> = by_prefix.into_iter().collect();
    rows.sort_by_cached_key(|(_, cells)| {
        std::cmp::Reverse(cells.iter().copied().fold(0, u64::saturating_add))
    });
    rows.truncate(ROWS_MAX);
    // In the order of keys, rows keep their places when their ranks change.
    rows.sort_by_key(|(prefix, _)| *prefix);
    let Some(most) = rows.iter().flat_map(|(_, cells)| *cells).max() else {
        return empty("No writes in this period", "Prefixes appear here as soon as keys are written.");
    };
    // Logarithmic, so that a flood does not hide ordinary traffic.
    let level = |writes: u64| {
        ((writes as f64).ln_1p() / (most.max(1) as f64).ln_1p() * f64::from(LEVELS)).ceil() as u32
    };
    html! {
        div.heatmap {
            @for (prefix, cells) in &rows {
                a href=(app.prefix_link(&prefix.0)) { @if prefix.0.is_empty() { "Other keys" } @else { (text::name(&prefix.0)) } }
                div.cells { @for (at, writes) in cells.iter().enumerate() {
                    @let tip = (*writes > 0).then(|| format!("{}\n{}", axis.time(at), units::plural(*writes, "write")));
                    i class={ "h" (level(*writes)) } data-tip=[tip] {}
                } }
            }
            div.shades { "0" @for shade in 0..=LEVELS { i class={ "h" (shade) } {} } (units::rate(most as f64 / axis.step as f64)) "/s" }
            (axis.labels())
        }
    }
}
