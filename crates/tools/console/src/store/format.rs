//! The representations of a value.

use std::borrow::Cow;
use std::fmt::Write;

/// Indentation can multiply the size of JSON. Beyond this, the value is shown as text.
const INDENTED_MAX: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Yaml,
    Json,
    Text,
    Hex,
}

impl Format {
    pub(crate) fn id(self) -> &'static str {
        match self {
            Format::Yaml => "yaml",
            Format::Json => "json",
            Format::Text => "text",
            Format::Hex => "hex",
        }
    }

    pub(crate) fn title(self) -> &'static str {
        match self {
            Format::Yaml => "YAML",
            Format::Json => "JSON",
            Format::Text => "Text",
            Format::Hex => "Hex",
        }
    }
}

/// A value, and what it decodes to.
pub(crate) struct Decoded<'a> {
    raw: &'a [u8],
    yaml: Option<Vec<u8>>,
    json: Option<Vec<u8>>,
    /// Why a Kubernetes object has no YAML.
    pub(crate) problem: Option<String>,
}

impl<'a> Decoded<'a> {
    pub(crate) fn new(raw: &'a [u8]) -> Decoded<'a> {
        let (yaml, problem) = match kubernetes::readable(raw) {
            Ok(text) => (Some(text).filter(|text| text != raw), None),
            Err(problem) => (None, Some(problem.to_string())),
        };
        Decoded { raw, yaml, json: indent_json(raw), problem }
    }

    /// The formats that apply, the most readable one first.
    pub(crate) fn formats(&self) -> Vec<Format> {
        let decoded = [self.yaml.as_ref().map(|_| Format::Yaml), self.json.as_ref().map(|_| Format::Json)];
        let start = &self.raw[..self.raw.len().min(1024)];
        let odd = String::from_utf8_lossy(start).matches(|c: char| c == '\u{fffd}' || c < '\t').count();
        let raw =
            if odd * 4 > start.len() { [Format::Hex, Format::Text] } else { [Format::Text, Format::Hex] };
        decoded.into_iter().flatten().chain(raw).collect()
    }

    /// For [`Format::Hex`], the bytes that [`hex_dump`] takes.
    pub(crate) fn bytes(&self, format: Format) -> &[u8] {
        match format {
            Format::Yaml => self.yaml.as_deref().unwrap_or(self.raw),
            Format::Json => self.json.as_deref().unwrap_or(self.raw),
            Format::Text | Format::Hex => self.raw,
        }
    }
}

/// Two values in the most readable format in which they differ.
pub(crate) fn comparable<'a>(old: &'a [u8], new: &'a [u8]) -> (Cow<'a, [u8]>, Cow<'a, [u8]>) {
    let (one, other) = (Decoded::new(old), Decoded::new(new));
    let or_empty = |text: Option<Vec<u8>>, raw: &[u8]| text.or(raw.is_empty().then(Vec::new));
    let mut pairs = [(one.yaml, other.yaml), (one.json, other.json)].into_iter();
    let decoded =
        pairs.find_map(|(one, other)| or_empty(one, old).zip(or_empty(other, new)).filter(|(a, b)| a != b));
    decoded.map_or((old.into(), new.into()), |(one, other)| (one.into(), other.into()))
}

/// Changes only white space, so that the order of fields and the digits of numbers stay as they are stored.
fn indent_json(raw: &[u8]) -> Option<Vec<u8>> {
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

/// Like `hexdump -C`, for bytes that start at `offset` of a value.
pub(crate) fn hex_dump(bytes: &[u8], offset: usize) -> String {
    let mut out = String::new();
    for (row, chunk) in bytes.chunks(16).enumerate() {
        let pairs: Vec<String> = chunk.iter().map(|byte| format!("{byte:02x}")).collect();
        let shown =
            chunk.iter().map(|byte| if matches!(byte, b' '..=b'~') { char::from(*byte) } else { '.' });
        let (pairs, shown) = (pairs.join(" "), shown.collect::<String>());
        writeln!(out, "{:08x}  {pairs:<47}  {shown}", offset + row * 16).expect("a string accepts any text");
    }
    out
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
        let (old, new) = comparable(b"[1]", b"[ 1]");
        assert_eq!((&*old, &*new), (&b"[1]"[..], &b"[ 1]"[..]));
    }
}
