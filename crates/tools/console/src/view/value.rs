//! A value in the selected representation. Large values are shown one part at a time.

use api::mvccpb::KeyValue;
use keyspace::lines::boundary;
use maud::{Markup, html};

use crate::app::Visit;
use crate::error::Error;
use crate::params::Link;
use crate::store::Store;
use crate::store::format::{Decoded, Format, hex_dump};
use crate::store::secret::is_secret;
use crate::store::versions::{Earlier, previous};
use crate::ui::{Choice, Tone, choices, diff, empty, notice, text, units};

const TEXT_PART: usize = 32 << 10;
const HEX_PART: usize = 8 << 10;
const LINES_MAX: usize = 2000;
/// The tab that compares the value with its previous version.
const DIFF: &str = "diff";

pub(super) async fn render(visit: &Visit<'_>, store: &Store, kv: &KeyValue) -> Result<Markup, Error> {
    let reveal = || masked(&visit.here().with("reveal", 1));
    if is_secret(kv) && !visit.reveals() {
        return Ok(html! { section #value .card { (reveal()) } });
    }
    let (decoded, wanted) = (Decoded::new(&kv.value), visit.params.text("as"));
    let formats = decoded.formats();
    let format = formats.iter().copied().find(|format| format.id() == wanted).unwrap_or(formats[0]);
    let content = if wanted == DIFF {
        match previous(store, kv).await? {
            Ok(before) if is_secret(&before) && !visit.reveals() => reveal(),
            Ok(before) => diff::render(&before.value, &kv.value),
            Err(Earlier::Nothing) => diff::render(&[], &kv.value),
            Err(_) => empty("Nothing to compare with", "The previous version has been compacted."),
        }
    } else {
        part(visit, decoded.bytes(format), format)?
    };
    let tab = |title, id: &str, is_selected| Choice {
        title,
        link: visit.here().without("offset").with("as", id),
        is_selected,
    };
    let tabs = formats.iter().map(|one| tab(one.title(), one.id(), *one == format && wanted != DIFF));
    Ok(html! {
        section #value .card {
            header {
                (choices("Representation", tabs.chain([tab("Diff", DIFF, wanted == DIFF)])))
                div.aside {
                    @if wanted == DIFF { "Compared with the previous version" }
                    @if visit.reveals() { a.button.small href=(visit.here().without("reveal")) { "Mask" } }
                    a.button.small href=(Link::new("download", visit.params.clone())) download { "Download" }
                }
            }
            @if let Some(problem) = &decoded.problem {
                (notice(Tone::Warning, html! { "This Kubernetes object cannot be decoded: " (text::name(problem.as_bytes())) }))
            }
            (content)
        }
    })
}

pub(super) fn masked(reveal: &Link) -> Markup {
    html! {
        div.empty {
            h3 { "This value is masked" }
            p { "It looks like a secret, so it has not been sent to the browser." }
            a.button href=(reveal) { "Reveal" }
        }
    }
}

fn part(visit: &Visit<'_>, all: &[u8], format: Format) -> Result<Markup, Error> {
    if all.is_empty() {
        return Ok(empty("Empty value", "The key exists, and its value has no bytes."));
    }
    let start = visit.params.optional::<usize>("offset")?.unwrap_or(0).min(all.len());
    let rest = &all[start..];
    let shown = &rest[..if format == Format::Hex { rest.len().min(HEX_PART) } else { text_part(rest) }];
    let (end, lines) =
        (start + shown.len(), shown.strip_suffix(b"\n").unwrap_or(shown).split(|byte| *byte == b'\n'));
    Ok(html! {
        @match format {
            Format::Hex => pre.code.hex { (hex_dump(shown, start)) },
            Format::Text => div.code.numbered[start == 0] { @for line in lines { div { (text::inline(line)) } } },
            Format::Yaml => div.code.numbered[start == 0] { (folded(&lines.collect::<Vec<_>>())) },
            Format::Json => div.code.numbered[start == 0] { (field_lines(&lines.collect::<Vec<_>>())) },
        }
        @if shown.len() < all.len() {
            footer {
                span { "Bytes " (units::count(start as u64 + 1)) " to " (units::count(end as u64)) " of " (units::count(all.len() as u64)) }
                div.row {
                    @if start > 0 { a.button.small href=(visit.here().without("offset")) { "First part" } }
                    @if end < all.len() { a.button.small href=(visit.here().with("offset", end)) { "Next part" } }
                }
            }
        }
    })
}

fn field_lines(lines: &[&[u8]]) -> Markup {
    html! { @for line in lines { div { (text::field_line(line)) } } }
}

/// A Kubernetes object, with `metadata.managedFields` closed at first. That field is often longer than the rest.
fn folded(lines: &[&[u8]]) -> Markup {
    let mut metadata = (0..).zip(lines).skip_while(|(_, line)| **line != b"metadata:").skip(1);
    let found =
        metadata.find(|(_, line)| **line == b"  managedFields:" || !line.is_empty() && line[0] != b' ');
    let Some((at, _)) = found.filter(|(_, line)| line[0] == b' ') else { return field_lines(lines) };
    let (before, (head, rest)) = (&lines[..at], (lines[at], &lines[at + 1..]));
    let is_inside = |line: &&&[u8]| line.starts_with(b"  - ") || line.starts_with(b"    ");
    let (inside, after) = rest.split_at(rest.iter().take_while(is_inside).count());
    html! {
        (field_lines(before))
        details {
            summary { (text::field_line(head)) " " span.badge.neutral { (units::plural(inside.len() as u64, "line")) } }
            (field_lines(inside))
        }
        (field_lines(after))
    }
}

/// The length of the first part. It ends with a line if it can.
fn text_part(text: &[u8]) -> usize {
    let limit = boundary(text, TEXT_PART);
    let line_ends: Vec<usize> = (1..=limit).filter(|end| text[end - 1] == b'\n').take(LINES_MAX).collect();
    let is_complete = limit == text.len() && line_ends.len() < LINES_MAX;
    line_ends.last().copied().filter(|_| !is_complete).unwrap_or(limit)
}
