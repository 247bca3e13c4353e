//! Parses booleans and integers as `strconv` does.

use std::fmt;

/// Why a text is not a valid number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wrong {
    /// The text has no digits, or characters that are not digits of its base.
    Syntax,
    /// The number is too large or too small for its type.
    Range,
}

impl fmt::Display for Wrong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Wrong::Syntax => "invalid syntax",
            Wrong::Range => "value out of range",
        })
    }
}

impl Wrong {
    /// The full error message of a `strconv` function such as `ParseInt`.
    #[must_use]
    pub fn of(self, function: &str, text: &str) -> String {
        format!("strconv.{function}: parsing {}: {self}", crate::quote(text.as_bytes()))
    }
}

/// Parses a boolean: `true`, `t`, `1` and the like.
#[must_use]
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Splits a number into its digits and their base. With base 0 the prefix decides (`0x`, `0o`, `0b`, `0`),
/// and underscores are allowed between digits.
fn digits(text: &str, base: u32) -> Result<(String, u32), Wrong> {
    if base != 0 {
        return Ok((text.to_owned(), base));
    }
    let lower = text.to_ascii_lowercase();
    let (base, prefix) = match lower.get(..2) {
        Some("0x") if lower.len() > 2 => (16, 2),
        Some("0o") if lower.len() > 2 => (8, 2),
        Some("0b") if lower.len() > 2 => (2, 2),
        Some(two) if two.starts_with('0') => (8, 1),
        _ => (10, 0),
    };
    // A prefix may be followed by an underscore, as a digit may.
    let digits = &lower[prefix..];
    let is_apart =
        !digits.contains("__") && !digits.ends_with('_') && (prefix > 0 || !digits.starts_with('_'));
    if is_apart { Ok((digits.replace('_', ""), base)) } else { Err(Wrong::Syntax) }
}

/// Parses an unsigned number.
///
/// # Errors
/// Not a number, or too large.
pub fn parse_uint(text: &str, base: u32) -> Result<u64, Wrong> {
    let (digits, base) = digits(text, base)?;
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(base)) {
        return Err(Wrong::Syntax);
    }
    u64::from_str_radix(&digits, base).map_err(|_| Wrong::Range)
}

/// Parses a number with or without a sign.
///
/// # Errors
/// Not a number, too large or too small.
pub fn parse_int(text: &str, base: u32) -> Result<i64, Wrong> {
    let (is_negative, rest) = sign(text);
    let number = i128::from(parse_uint(rest, base)?);
    i64::try_from(if is_negative { -number } else { number }).map_err(|_| Wrong::Range)
}

/// Whether the text begins with a minus, and the text after the sign.
pub(crate) fn sign(text: &str) -> (bool, &str) {
    match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_go_literals() {
        for (text, number) in
            [("0x10", 16), ("1_000", 1000), ("0", 0), ("010", 8), ("0b11", 3), ("0_7", 7), ("0x_f", 15)]
        {
            assert_eq!(parse_uint(text, 0), Ok(number), "{text}");
        }
        for text in ["-1", "+1", "", "1__0", "_1", "1_", "08", "0x", "1.5", "1e3"] {
            assert_eq!(parse_uint(text, 0), Err(Wrong::Syntax), "{text}");
        }
        assert_eq!((parse_int("-5", 0), parse_int("+5", 0), parse_int("010", 10)), (Ok(-5), Ok(5), Ok(10)));
        assert_eq!(parse_uint("8e9e05c52164694d", 16), Ok(0x8e9e_05c5_2164_694d));
        assert_eq!(parse_int("-9223372036854775808", 10), Ok(i64::MIN));
        assert_eq!(parse_int("9223372036854775808", 10), Err(Wrong::Range));
        assert_eq!(parse_uint("99999999999999999999", 10), Err(Wrong::Range));
    }

    #[test]
    fn errors_name_the_function_and_the_text() {
        assert_eq!(
            Wrong::Syntax.of("ParseInt", "x\""),
            "strconv.ParseInt: parsing \"x\\\"\": invalid syntax"
        );
        assert_eq!(Wrong::Range.of("ParseUint", "9"), "strconv.ParseUint: parsing \"9\": value out of range");
    }
}
