//! The differences between two values, by line.

use keyspace::lines::{Block, ChangeTag, Comparison};
use kubernetes::ManagedFields;
use maud::{Markup, html};

use super::{empty, text, units};

/// Further lines of a hunk's side, and of the result, are left out.
const RUN_MAX: usize = 200;
const ROWS_MAX: usize = 600;

pub(crate) fn render(old: &[u8], new: &[u8]) -> Markup {
    if old == new {
        return empty("No differences", "Both values are the same.");
    }
    let comparison = Comparison::new(old, new, ManagedFields::Shown);
    let shows_breaks = comparison.differs_in_last_break();
    let gap = |text: &str| html! { div.gap { (text) } };
    let mut rows = Vec::new();
    for block in comparison.blocks() {
        match block {
            Block::Unchanged(bytes) => rows.push(gap(&format!("{} unchanged", units::bytes(bytes as u64)))),
            Block::Lines(tag, lines) => {
                rows.extend(lines.iter().take(RUN_MAX).map(|line| row(tag, line, shows_breaks)));
                if lines.len() > RUN_MAX {
                    rows.push(gap(&format!("{} more lines are not shown", lines.len() - RUN_MAX)));
                }
            }
        }
        if rows.len() > ROWS_MAX {
            rows.push(gap("Any further differences are not shown. Download both values to compare them."));
            break;
        }
    }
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
