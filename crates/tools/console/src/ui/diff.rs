//! The differences between two values, by line.

use std::time::{Duration, Instant};

use maud::{Markup, html};
use similar::{Algorithm, ChangeTag, capture_diff_slices_deadline, group_diff_ops};

use super::{empty, text, units};
use crate::store::format::comparable;

/// After this time the result is still correct, but no longer minimal.
const TIMEOUT: Duration = Duration::from_millis(80);
/// Longer lines are compared in pieces, so that a change at their end is visible.
const LINE_MAX: usize = 512;
/// Further lines of a hunk's side, and of the result, are left out.
const RUN_MAX: usize = 200;
const ROWS_MAX: usize = 600;
const CONTEXT: usize = 3;

/// Each piece keeps its line break, so that a missing last one is a difference.
fn pieces(value: &[u8]) -> Vec<&[u8]> {
    let mut pieces = Vec::new();
    for mut line in value.split_inclusive(|byte| *byte == b'\n') {
        while !line.is_empty() {
            let (piece, rest) = line.split_at(text::boundary(line, LINE_MAX));
            pieces.push(piece);
            line = rest;
        }
    }
    pieces
}

pub(crate) fn render(old: &[u8], new: &[u8]) -> Markup {
    if old == new {
        return empty("No differences", "Both values are the same.");
    }
    let (old, new) = comparable(old, new);
    let shows_breaks = !old.is_empty() && !new.is_empty() && old.ends_with(b"\n") != new.ends_with(b"\n");
    let (old, new) = (pieces(&old), pieces(&new));
    let operations =
        capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(Instant::now() + TIMEOUT));
    let gap = |text: &str| html! { div.gap { (text) } };
    let unchanged = |skipped: &[&[u8]]| {
        let bytes: usize = skipped.iter().map(|piece| piece.len()).sum();
        (bytes > 0).then(|| gap(&format!("{} unchanged", units::bytes(bytes as u64))))
    };
    let (mut rows, mut shown_until) = (Vec::new(), 0);
    for hunk in group_diff_ops(operations, CONTEXT) {
        let (Some(first), Some(last)) = (hunk.first(), hunk.last()) else { continue };
        rows.extend(old.get(shown_until..first.old_range().start).and_then(unchanged));
        shown_until = last.old_range().end;
        for (tag, lines) in hunk.iter().flat_map(|operation| operation.iter_slices(&old[..], &new[..])) {
            rows.extend(lines.iter().take(RUN_MAX).map(|line| row(tag, line, shows_breaks)));
            if lines.len() > RUN_MAX {
                rows.push(gap(&format!("{} more lines are not shown", lines.len() - RUN_MAX)));
            }
            if rows.len() > ROWS_MAX {
                rows.push(gap(
                    "Any further differences are not shown. Download both values to compare them.",
                ));
                return html! { div.code.diff { @for row in rows { (row) } } };
            }
        }
    }
    rows.extend(old.get(shown_until..).and_then(unchanged));
    html! { div.code.diff { @for row in rows { (row) } } }
}

fn row(tag: ChangeTag, line: &[u8], shows_breaks: bool) -> Markup {
    let stripped = line.strip_suffix(b"\n");
    let shown = html! {
        (text::inline(stripped.unwrap_or(line)))
        @if shows_breaks && stripped.is_some() && tag != ChangeTag::Equal { span.escape { "\\n" } }
    };
    match tag {
        ChangeTag::Equal => html! { div { (shown) } },
        ChangeTag::Delete => html! { del { (shown) } },
        ChangeTag::Insert => html! { ins { (shown) } },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_at_the_end_of_a_large_value_is_shown_briefly() {
        let old = vec![b'a'; 1 << 20];
        let shown = render(&old, &[&old[..], b"<end>"].concat()).into_string();
        assert!(shown.contains("<ins>&lt;end&gt;</ins>") && shown.len() < 4096, "{shown}");
        assert!(shown.contains(">1.0 MB unchanged<"), "{shown}");
    }
}
