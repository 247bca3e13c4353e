//! The differences between two values, by line.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use kubernetes::ManagedFields;
pub use similar::ChangeTag;
use similar::{Algorithm, capture_diff_slices_deadline, group_diff_ops};

/// After this time the result is still correct, but no longer minimal.
const TIMEOUT: Duration = Duration::from_millis(80);
/// Longer lines are compared in pieces, so that a change at their end is visible.
const LINE_MAX: usize = 512;
const CONTEXT: usize = 3;
/// Indentation can multiply the size of JSON. Beyond this, the value is shown as text.
const INDENTED_MAX: usize = 16 << 20;

/// A part of the result.
pub enum Block<'a> {
    /// So many unchanged bytes are left out.
    Unchanged(usize),
    /// Lines that were removed or added, or that surround such lines. Each has its line break.
    Lines(ChangeTag, Vec<&'a [u8]>),
}

/// Two values in the most readable format in which they differ.
pub struct Comparison<'a> {
    old: Cow<'a, [u8]>,
    new: Cow<'a, [u8]>,
}

impl<'a> Comparison<'a> {
    /// Hidden `managedFields` are still shown if nothing else differs.
    pub fn new(old: &'a [u8], new: &'a [u8], fields: ManagedFields) -> Comparison<'a> {
        let yaml =
            |raw: &[u8], fields| Some(kubernetes::parse(raw).ok()??.with(fields).yaml().ok()?.into_bytes());
        let differing = |format: &dyn Fn(&[u8]) -> Option<Vec<u8>>| {
            let text = |raw: &[u8]| format(raw).or(raw.is_empty().then(Vec::new));
            text(old).zip(text(new)).filter(|(old, new)| old != new)
        };
        let decoded = differing(&|raw| yaml(raw, fields))
            .or_else(|| differing(&|raw| yaml(raw, ManagedFields::Shown)))
            .or_else(|| differing(&indent_json));
        let (old, new) = decoded.map_or((old.into(), new.into()), |(old, new)| (old.into(), new.into()));
        Comparison { old, new }
    }

    /// Whether only one value ends with a line break, so that line breaks must be made visible.
    pub fn differs_in_last_break(&self) -> bool {
        let (old, new) = (&self.old, &self.new);
        !old.is_empty() && !new.is_empty() && old.ends_with(b"\n") != new.ends_with(b"\n")
    }

    /// The changed lines with their context, in order.
    pub fn blocks(&self) -> Vec<Block<'_>> {
        let (old, new) = (pieces(&self.old), pieces(&self.new));
        let operations =
            capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(Instant::now() + TIMEOUT));
        let unchanged = |skipped: &[&[u8]]| {
            let bytes: usize = skipped.iter().map(|piece| piece.len()).sum();
            (bytes > 0).then_some(Block::Unchanged(bytes))
        };
        let (mut blocks, mut shown_until) = (Vec::new(), 0);
        for hunk in group_diff_ops(operations, CONTEXT) {
            let (Some(first), Some(last)) = (hunk.first(), hunk.last()) else { continue };
            blocks.extend(old.get(shown_until..first.old_range().start).and_then(unchanged));
            shown_until = last.old_range().end;
            let runs = hunk.iter().flat_map(|operation| operation.iter_slices(&old[..], &new[..]));
            blocks.extend(runs.map(|(tag, lines)| Block::Lines(tag, lines.to_vec())));
        }
        blocks.extend(old.get(shown_until..).and_then(unchanged));
        blocks
    }
}

/// Each piece keeps its line break, so that a missing last one is a difference.
fn pieces(value: &[u8]) -> Vec<&[u8]> {
    let mut pieces = Vec::new();
    for mut line in value.split_inclusive(|byte| *byte == b'\n') {
        while !line.is_empty() {
            let (piece, rest) = line.split_at(boundary(line, LINE_MAX));
            pieces.push(piece);
            line = rest;
        }
    }
    pieces
}

/// The last position up to `at` that does not split a character.
pub fn boundary(bytes: &[u8], at: usize) -> usize {
    let at = at.min(bytes.len());
    (at.saturating_sub(3)..=at)
        .rev()
        .find(|at| bytes.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80))
        .unwrap_or(at)
}

/// Changes only white space, so that the order of fields and the digits of numbers stay as they are stored.
pub fn indent_json(raw: &[u8]) -> Option<Vec<u8>> {
    if !matches!(raw.trim_ascii_start().first(), Some(b'{' | b'[')) {
        return None;
    }
    serde_json::from_slice::<serde::de::IgnoredAny>(raw).ok()?;
    let (mut out, mut depth) = (Vec::new(), 0);
    let (mut in_string, mut is_escaped, mut last) = (false, false, 0);
    for &byte in raw {
        if in_string {
            in_string = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
            out.push(byte);
        } else if !byte.is_ascii_whitespace() {
            let (opened, closes) = (matches!(last, b'{' | b'['), matches!(byte, b'}' | b']'));
            depth = depth + usize::from(opened) - usize::from(closes);
            if opened != closes || last == b',' {
                out.push(b'\n');
                out.resize(out.len() + 2 * depth, b' ');
            } else if last == b':' {
                out.push(b' ');
            }
            out.push(byte);
            (in_string, last) = (byte == b'"', byte);
        }
        if out.len() > INDENTED_MAX {
            return None;
        }
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indenting_keeps_order_digits_and_strings() {
        let indented = indent_json(br#"{"z":[1.10, {}],"a":"\\\",{ :"}"#).unwrap();
        let expected = "{\n  \"z\": [\n    1.10,\n    {}\n  ],\n  \"a\": \"\\\\\\\",{ :\"\n}";
        assert_eq!(String::from_utf8(indented).unwrap(), expected);
        assert_eq!(indent_json(b"{]"), None);
        assert_eq!(indent_json(&[vec![b'['; 100_000], vec![b']'; 100_000]].concat()), None);
    }

    #[test]
    fn values_that_differ_only_in_white_space_are_compared_as_stored() {
        let Comparison { old, new } = Comparison::new(b"[1]", b"[ 1]", ManagedFields::Shown);
        assert_eq!((&*old, &*new), (&b"[1]"[..], &b"[ 1]"[..]));
    }

    #[test]
    fn managed_fields_are_hidden_unless_nothing_else_differs() {
        let object = |manager: &str, data: u8| {
            format!(
                r#"{{"apiVersion":"v1","kind":"K","metadata":{{"managedFields":["{manager}"]}},"data":{data}}}"#
            )
        };
        let shows_manager = |new: String| {
            let old = object("one", 1);
            let comparison = Comparison::new(old.as_bytes(), new.as_bytes(), ManagedFields::Hidden);
            String::from_utf8_lossy(&comparison.new).contains("- two")
        };
        assert_eq!([object("two", 2), object("two", 1)].map(shows_manager), [false, true]);
    }
}
