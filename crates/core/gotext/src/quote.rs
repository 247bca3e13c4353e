//! Quotes and unquotes strings as `strconv` and `%q` do.

use crate::printable::is_printable;

/// Puts bytes between quotes, with Go's escapes. Invalid UTF-8 becomes `\xNN`.
#[must_use]
pub fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::with_capacity(bytes.len() + 2);
    quoted.push('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' => quoted.push_str("\\\""),
                '\\' => quoted.push_str("\\\\"),
                '\u{7}' => quoted.push_str("\\a"),
                '\u{8}' => quoted.push_str("\\b"),
                '\u{c}' => quoted.push_str("\\f"),
                '\n' => quoted.push_str("\\n"),
                '\r' => quoted.push_str("\\r"),
                '\t' => quoted.push_str("\\t"),
                '\u{b}' => quoted.push_str("\\v"),
                ' '..='~' => quoted.push(c),
                '\0'..='\u{7f}' => escape(&mut quoted, 'x', 2, u32::from(c)),
                c if is_printable(c) => quoted.push(c),
                '\0'..='\u{ffff}' => escape(&mut quoted, 'u', 4, u32::from(c)),
                c => escape(&mut quoted, 'U', 8, u32::from(c)),
            }
        }
        for byte in chunk.invalid() {
            escape(&mut quoted, 'x', 2, u32::from(*byte));
        }
    }
    quoted.push('"');
    quoted
}

/// Appends an escape with a number of so many hex digits. Errors quote outside input, in which every byte may
/// need one, so this does without the formatter.
fn escape(quoted: &mut String, letter: char, digits: u32, number: u32) {
    quoted.extend(['\\', letter]);
    for place in (0..digits).rev() {
        let digit = char::from_digit(number >> (4 * place) & 15, 16);
        quoted.push(digit.expect("less than 16"));
    }
}

/// Reads a quoted string at the start of `text`: `"..."` with escapes, or `` `...` `` without. Returns its
/// contents and the bytes after it.
#[must_use]
pub fn unquote(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    match text.first()? {
        b'`' => {
            let end = text[1..].iter().position(|byte| *byte == b'`')?;
            Some((text[1..=end].to_vec(), &text[end + 2..]))
        }
        b'"' => unquote_escaped(&text[1..]),
        _ => None,
    }
}

fn unquote_escaped(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut plain = Vec::new();
    loop {
        let (&byte, after) = rest.split_first()?;
        rest = after;
        match byte {
            b'"' => return Some((plain, rest)),
            b'\n' => return None,
            b'\\' => {
                let (&kind, after) = rest.split_first()?;
                rest = after;
                let digits = match kind {
                    b'a' => {
                        plain.push(7);
                        continue;
                    }
                    b'b' => {
                        plain.push(8);
                        continue;
                    }
                    b'f' => {
                        plain.push(12);
                        continue;
                    }
                    b'n' => {
                        plain.push(b'\n');
                        continue;
                    }
                    b'r' => {
                        plain.push(b'\r');
                        continue;
                    }
                    b't' => {
                        plain.push(b'\t');
                        continue;
                    }
                    b'v' => {
                        plain.push(11);
                        continue;
                    }
                    b'\\' | b'"' => {
                        plain.push(kind);
                        continue;
                    }
                    b'x' => 2,
                    b'u' => 4,
                    b'U' => 8,
                    b'0'..=b'7' => {
                        let octal = std::str::from_utf8(rest.get(..2)?).ok()?;
                        let number = u32::from_str_radix(octal, 8).ok()? + u32::from(kind - b'0') * 64;
                        plain.push(u8::try_from(number).ok()?);
                        rest = &rest[2..];
                        continue;
                    }
                    _ => return None,
                };
                let hex = std::str::from_utf8(rest.get(..digits)?).ok()?;
                let number = u32::from_str_radix(hex, 16).ok()?;
                rest = &rest[digits..];
                if kind == b'x' {
                    plain.push(u8::try_from(number).ok()?);
                } else {
                    let mut buffer = [0; 4];
                    plain.extend_from_slice(char::from_u32(number)?.encode_utf8(&mut buffer).as_bytes());
                }
            }
            byte => plain.push(byte),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_and_unquoting_are_inverse() {
        for (plain, quoted) in [
            (&b"foo"[..], r#""foo""#),
            (b"a\"b\\c\n\t\0\x7f", r#""a\"b\\c\n\t\x00\x7f""#),
            ("grün".as_bytes(), "\"grün\""),
            (b"\xff\xfe", r#""\xff\xfe""#),
            ("\u{a0}\u{1}".as_bytes(), "\"\\u00a0\\x01\""),
            // An accent that is a character of its own.
            ("e\u{301}\u{e0001}".as_bytes(), "\"e\u{301}\\U000e0001\""),
        ] {
            assert_eq!(quote(plain), quoted);
            assert_eq!(unquote(quoted.as_bytes()), Some((plain.to_vec(), &b""[..])));
        }
        assert_eq!(unquote(b"`a\\n` x"), Some((b"a\\n".to_vec(), &b" x"[..])));
        assert_eq!(unquote(br#""\101\u00e4""#), Some(("Aä".as_bytes().to_vec(), &b""[..])));
        assert_eq!(unquote(br#""open"#), None);
        assert_eq!(unquote(b"bare"), None);
    }
}
