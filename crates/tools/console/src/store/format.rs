//! The representations of a value.

use std::fmt::Write;

use keyspace::lines::indent_json;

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
