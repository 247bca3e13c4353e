//! JSON as Go's encoder writes it from structs: fields in order, empty ones left out where the struct says so.

use std::fmt::{Display, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// An object or a list that is being written.
#[derive(Debug)]
pub struct Writer {
    text: String,
    first: bool,
    close: char,
}

/// Text between quotes, with the characters escaped that have a meaning in HTML.
#[must_use]
pub fn quoted(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    gotext::json::put(&mut quoted, text);
    quoted
}

/// Text between quotes, as log lines have it.
#[must_use]
pub fn plain(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    gotext::json::put_log(&mut quoted, text);
    quoted
}

/// Bytes in base 64, between quotes.
#[must_use]
pub fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(bytes))
}

impl Writer {
    /// An object.
    #[must_use]
    pub fn object() -> Writer {
        Writer { text: "{".into(), first: true, close: '}' }
    }

    /// A list.
    #[must_use]
    pub fn list() -> Writer {
        Writer { text: "[".into(), first: true, close: ']' }
    }

    fn comma(&mut self) {
        if !std::mem::take(&mut self.first) {
            self.text.push(',');
        }
    }

    /// A field with a value that already is JSON.
    pub fn field(&mut self, name: &str, value: impl Display) -> &mut Writer {
        self.comma();
        let _ = write!(self.text, "{}:{value}", quoted(name));
        self
    }

    /// A number, left out when it is 0.
    pub fn number(&mut self, name: &str, value: impl Display + Default + PartialEq) -> &mut Writer {
        if value == Default::default() { self } else { self.field(name, value) }
    }

    /// A switch, left out when it is off.
    pub fn switch(&mut self, name: &str, value: bool) -> &mut Writer {
        if value { self.field(name, "true") } else { self }
    }

    /// Text, left out when it is empty.
    pub fn text(&mut self, name: &str, value: &str) -> &mut Writer {
        if value.is_empty() { self } else { self.field(name, quoted(value)) }
    }

    /// Bytes, left out when there are none.
    pub fn bytes(&mut self, name: &str, value: &[u8]) -> &mut Writer {
        if value.is_empty() { self } else { self.field(name, base64(value)) }
    }

    /// A list, left out when it is empty.
    pub fn items(&mut self, name: &str, values: impl IntoIterator<Item = String>) -> &mut Writer {
        let mut list = Writer::list();
        for value in values {
            list.item(value);
        }
        if list.first { self } else { self.field(name, list.end()) }
    }

    /// A value of a list that already is JSON.
    pub fn item(&mut self, value: impl Display) -> &mut Writer {
        self.comma();
        let _ = write!(self.text, "{value}");
        self
    }

    /// The text.
    #[must_use]
    pub fn end(&mut self) -> String {
        self.text.push(self.close);
        std::mem::take(&mut self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_go_writes_it() {
        let mut object = Writer::object();
        object.number("a", 0).number("b", 7_u64).switch("c", false).switch("d", true);
        object.text("e", "<\"\u{1}\n>").bytes("f", b"foo").items("g", ["1".to_owned(), "2".to_owned()]);
        object.items("h", []);
        assert_eq!(
            object.end(),
            "{\"b\":7,\"d\":true,\"e\":\"\\u003c\\\"\\u0001\\n\\u003e\",\"f\":\"Zm9v\",\"g\":[1,2]}"
        );
        assert_eq!(base64(b"f"), "\"Zg==\"");
        assert_eq!(base64(b"fo"), "\"Zm8=\"");
        assert_eq!(base64(&[0xff, 0xfe, 0xfd, 0xfc]), "\"//79/A==\"");
    }
}
