//! A key or a prefix in a report.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Arbitrary bytes. As text and in JSON they are escaped like the inside of a Go string literal, which loses nothing and
/// contains no control characters.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(pub Vec<u8>);

impl Key {
    /// The inverse of `Display`.
    pub fn unescape(text: &str) -> Option<Key> {
        match gotext::unquote(format!("\"{text}\"").as_bytes())? {
            (bytes, b"") => Some(Key(bytes)),
            _ => None,
        }
    }
}

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Key {
        Key(bytes.to_vec())
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = gotext::quote(&self.0);
        f.pad(&quoted[1..quoted.len() - 1])
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Key, D::Error> {
        Key::unescape(&String::deserialize(deserializer)?)
            .ok_or_else(|| serde::de::Error::custom("invalid escape sequence in a key"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_survives_as_printable_text() {
        let key = Key((0..=255).chain("\u{202e}\u{9b}é".bytes()).collect());
        let text = key.to_string();
        assert!(!text.chars().any(|c| c.is_control() || c == '\u{202e}'), "{text}");
        assert_eq!(Key::unescape(&text), Some(key));
        assert_eq!(Key::unescape("a\"b"), None);
    }
}
