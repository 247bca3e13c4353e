//! Where a JSON value ends, and what is wrong with a malformed one, in the words of Go's `encoding/json`.
//!
//! Requests to the JSON gateway are one value, or several in a row on a stream. A [`Scanner`] takes their bytes
//! as they come and never looks at one twice. It keeps no more than a byte for each level of nesting.

/// Deepest nesting that Go reads.
const DEPTH_MAX: usize = 10_000;

/// What may come next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Value,
    /// A value, or the end of an empty array.
    ValueOrEnd,
    /// The key of a pair.
    Key,
    /// A key, or the end of an empty object.
    KeyOrEnd,
    AfterValue,
    InString,
    Escape,
    /// Digits of an escape still to come.
    Hex(u8),
    Minus,
    Zero,
    Digits,
    Dot,
    Fraction,
    Exponent,
    ExponentSign,
    ExponentDigits,
    /// A word, and how much of it has been read.
    Word(&'static str, usize),
}

/// What encloses the place that is being read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Around {
    Key,
    Member,
    Array,
}

/// Finds the end of a JSON value, byte by byte.
#[derive(Debug)]
pub struct Scanner {
    step: Step,
    around: Vec<Around>,
    /// Something other than white space has been read.
    has_begun: bool,
}

impl Default for Scanner {
    fn default() -> Scanner {
        Scanner { step: Step::Value, around: Vec::new(), has_begun: false }
    }
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

/// A character as Go quotes it.
fn quote(byte: u8) -> String {
    match byte {
        b'\'' => "'\\''".into(),
        b'"' => "'\"'".into(),
        byte => {
            let quoted = crate::quote(char::from(byte).encode_utf8(&mut [0; 2]).as_bytes());
            format!("'{}'", &quoted[1..quoted.len() - 1])
        }
    }
}

impl Scanner {
    /// Reads on until the value ends, and returns where that is; `None` if it goes on after these bytes.
    ///
    /// # Errors
    /// The JSON is malformed.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<Option<usize>, String> {
        for (at, byte) in bytes.iter().enumerate() {
            self.has_begun |= !is_space(*byte);
            match self.next(*byte) {
                Ok(false) => {}
                Ok(true) => return Ok(Some(at)),
                Err(context) => return Err(format!("invalid character {} {context}", quote(*byte))),
            }
            if self.step == Step::AfterValue && self.around.is_empty() && matches!(byte, b'}' | b']') {
                return Ok(Some(at + 1));
            }
        }
        Ok(None)
    }

    /// No more bytes follow. Returns whether the value is complete; `None` if there was none at all.
    pub fn finish(&mut self) -> Option<Result<(), String>> {
        if !self.has_begun {
            return None;
        }
        let ends = matches!(self.next(b' '), Ok(true));
        Some(if ends { Ok(()) } else { Err("unexpected EOF".into()) })
    }

    /// Takes one byte. Returns whether it is the first one after the value.
    fn next(&mut self, byte: u8) -> Result<bool, &'static str> {
        self.step = match (self.step, byte) {
            (Step::Value | Step::ValueOrEnd | Step::Key | Step::KeyOrEnd, byte) if is_space(byte) => {
                self.step
            }
            (Step::ValueOrEnd, b']') | (Step::KeyOrEnd, b'}') => {
                self.around.pop();
                Step::AfterValue
            }
            (Step::Value | Step::ValueOrEnd, byte) => self.begin(byte)?,
            (Step::Key | Step::KeyOrEnd, b'"') => Step::InString,
            (Step::Key | Step::KeyOrEnd, _) => return Err("looking for beginning of object key string"),
            (Step::InString, b'"') => Step::AfterValue,
            (Step::InString, b'\\') => Step::Escape,
            (Step::InString, 0..0x20) => return Err("in string literal"),
            (Step::InString, _) => Step::InString,
            (Step::Escape, b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"') => Step::InString,
            (Step::Escape, b'u') => Step::Hex(4),
            (Step::Escape, _) => return Err("in string escape code"),
            (Step::Hex(left), b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F') => match left {
                1 => Step::InString,
                left => Step::Hex(left - 1),
            },
            (Step::Hex(_), _) => return Err("in \\u hexadecimal character escape"),
            (Step::Minus, b'0') => Step::Zero,
            (Step::Minus, b'1'..=b'9') => Step::Digits,
            (Step::Minus, _) => return Err("in numeric literal"),
            (Step::Digits, b'0'..=b'9') => Step::Digits,
            (Step::Zero | Step::Digits, b'.') => Step::Dot,
            (Step::Dot | Step::Fraction, b'0'..=b'9') => Step::Fraction,
            (Step::Dot, _) => return Err("after decimal point in numeric literal"),
            (Step::Zero | Step::Digits | Step::Fraction, b'e' | b'E') => Step::Exponent,
            (Step::Exponent, b'+' | b'-') => Step::ExponentSign,
            (Step::Exponent | Step::ExponentSign | Step::ExponentDigits, b'0'..=b'9') => Step::ExponentDigits,
            (Step::Exponent | Step::ExponentSign, _) => return Err("in exponent of numeric literal"),
            (Step::Word(word, at), byte) => return self.word(word, at, byte),
            (Step::AfterValue | Step::Zero | Step::Digits | Step::Fraction | Step::ExponentDigits, byte) => {
                self.step = Step::AfterValue;
                return self.after(byte);
            }
        };
        Ok(false)
    }

    fn begin(&mut self, byte: u8) -> Result<Step, &'static str> {
        Ok(match byte {
            b'{' => self.enter(Around::Key, Step::KeyOrEnd)?,
            b'[' => self.enter(Around::Array, Step::ValueOrEnd)?,
            b'"' => Step::InString,
            b'-' => Step::Minus,
            b'0' => Step::Zero,
            b'1'..=b'9' => Step::Digits,
            b't' => Step::Word("true", 1),
            b'f' => Step::Word("false", 1),
            b'n' => Step::Word("null", 1),
            _ => return Err("looking for beginning of value"),
        })
    }

    fn enter(&mut self, around: Around, step: Step) -> Result<Step, &'static str> {
        self.around.push(around);
        if self.around.len() > DEPTH_MAX { Err("exceeded max depth") } else { Ok(step) }
    }

    fn word(&mut self, word: &'static str, at: usize, byte: u8) -> Result<bool, &'static str> {
        if word.as_bytes()[at] != byte {
            return Err(match (word, at) {
                ("true", 1) => "in literal true (expecting 'r')",
                ("true", 2) => "in literal true (expecting 'u')",
                ("true", _) => "in literal true (expecting 'e')",
                ("false", 1) => "in literal false (expecting 'a')",
                ("false", 2) => "in literal false (expecting 'l')",
                ("false", 3) => "in literal false (expecting 's')",
                ("false", _) => "in literal false (expecting 'e')",
                (_, 1) => "in literal null (expecting 'u')",
                _ => "in literal null (expecting 'l')",
            });
        }
        self.step = if at + 1 == word.len() { Step::AfterValue } else { Step::Word(word, at + 1) };
        Ok(false)
    }

    /// Takes a byte that follows a value.
    fn after(&mut self, byte: u8) -> Result<bool, &'static str> {
        let Some(around) = self.around.last_mut() else { return Ok(true) };
        if is_space(byte) {
            return Ok(false);
        }
        self.step = match (*around, byte) {
            (Around::Key, b':') => {
                *around = Around::Member;
                Step::Value
            }
            (Around::Key, _) => return Err("after object key"),
            (Around::Member, b',') => {
                *around = Around::Key;
                Step::Key
            }
            (Around::Array, b',') => Step::Value,
            (Around::Member, b'}') | (Around::Array, b']') => {
                self.around.pop();
                Step::AfterValue
            }
            (Around::Member, _) => return Err("after object key:value pair"),
            (Around::Array, _) => return Err("after array element"),
        };
        Ok(false)
    }
}

/// What is wrong with bytes that should be one value and nothing else, `None` if nothing.
#[must_use]
pub fn fault_of_all(bytes: &[u8]) -> Option<String> {
    let mut scanner = Scanner::default();
    match scanner.feed(bytes) {
        Ok(Some(end)) => {
            let next = bytes[end..].iter().find(|byte| !is_space(**byte))?;
            Some(format!("invalid character {} after top-level value", quote(*next)))
        }
        Ok(None) if matches!(scanner.finish(), Some(Ok(()))) => None,
        Ok(None) => Some("unexpected end of JSON input".into()),
        Err(text) => Some(text),
    }
}

/// What is wrong with the first value in these bytes, `None` if nothing.
#[must_use]
pub fn fault(bytes: &[u8]) -> Option<String> {
    let mut scanner = Scanner::default();
    match scanner.feed(bytes) {
        Ok(Some(_)) => None,
        Ok(None) => scanner.finish()?.err(),
        Err(text) => Some(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_end_where_they_do_in_go() {
        for (text, end) in [
            ("{}x", Some(2)),
            (" {\"a\":[1,{\"b\":\"}\\\"\"}]} {", Some(22)),
            ("12 ", Some(2)),
            ("12x", Some(2)),
            ("[]", Some(2)),
            ("\"a\"b", Some(3)),
            ("null", None),
            ("{", None),
            ("  ", None),
            ("true,", Some(4)),
        ] {
            assert_eq!(Scanner::default().feed(text.as_bytes()), Ok(end), "{text}");
            let mut scanner = Scanner::default();
            let one_by_one = text
                .bytes()
                .enumerate()
                .find_map(|(at, byte)| scanner.feed(&[byte]).unwrap().map(|more| at + more));
            assert_eq!(one_by_one, end, "{text}");
        }
    }

    #[test]
    fn faults_have_the_words_of_go() {
        for (text, words) in [
            ("x", "invalid character 'x' looking for beginning of value"),
            ("{x", "invalid character 'x' looking for beginning of object key string"),
            ("{\"a\"1", "invalid character '1' after object key"),
            ("{\"a\":1 2", "invalid character '2' after object key:value pair"),
            ("{\"a\":1,}", "invalid character '}' looking for beginning of object key string"),
            ("[1 2", "invalid character '2' after array element"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("\"\n", "invalid character '\\n' in string literal"),
            ("\"\\x", "invalid character 'x' in string escape code"),
            ("\"\\u00g", "invalid character 'g' in \\u hexadecimal character escape"),
            ("-x", "invalid character 'x' in numeric literal"),
            ("1.x", "invalid character 'x' after decimal point in numeric literal"),
            ("1ex", "invalid character 'x' in exponent of numeric literal"),
            ("[01]", "invalid character '1' after array element"),
            ("nul1", "invalid character '1' in literal null (expecting 'l')"),
            ("{\"a\":", "unexpected EOF"),
            ("{\"a\":'", "invalid character '\\'' looking for beginning of value"),
            ("\u{e9}", "invalid character '\u{c3}' looking for beginning of value"),
        ] {
            assert_eq!(fault(text.as_bytes()).as_deref(), Some(words), "{text}");
        }
        for (text, words) in [
            ("{\"a\":1} ", None),
            (" 12", None),
            ("{} x", Some("invalid character 'x' after top-level value")),
            ("{x", Some("invalid character 'x' looking for beginning of object key string")),
            ("[1", Some("unexpected end of JSON input")),
            (" ", Some("unexpected end of JSON input")),
        ] {
            assert_eq!(fault_of_all(text.as_bytes()).as_deref(), words, "{text}");
        }
        assert_eq!(fault(b" "), None);
        assert_eq!(fault(b"{} x"), None);
        assert_eq!(
            fault("[".repeat(20_000).as_bytes()).as_deref(),
            Some("invalid character '[' exceeded max depth")
        );
    }
}
