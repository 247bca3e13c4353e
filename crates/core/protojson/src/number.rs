//! Whole numbers in JSON, as Go's `protojson` takes them: `5`, `5.0`, `50e-1`, or one of these in a string.

/// Digits of the largest 64-bit number.
const DIGITS_MAX: usize = 20;

/// A number within these bounds, as it is encoded.
pub(super) fn signed(text: &str, min: i64, max: i64) -> Option<u64> {
    let number = whole(text)?;
    (i128::from(min)..=i128::from(max)).contains(&number).then(|| (number as i64).cast_unsigned())
}

/// A number from 0 to `max`.
pub(super) fn unsigned(text: &str, max: u64) -> Option<u64> {
    u64::try_from(whole(text)?).ok().filter(|number| *number <= max)
}

/// The number that the text begins with. In a string, something may follow that could not be a part of it,
/// except white space at the end.
fn whole(text: &str) -> Option<i128> {
    if text.ends_with(char::is_whitespace) {
        return None;
    }
    let (is_negative, digits) = text.strip_prefix('-').map_or((false, text), |rest| (true, rest));
    let (int, rest) = digits_of(digits);
    if int.is_empty() || (int.len() > 1 && int.starts_with('0')) {
        return None;
    }
    let (mut fraction, rest) = match rest.strip_prefix('.').map(digits_of) {
        Some((fraction, rest)) if !fraction.is_empty() => (fraction, rest),
        _ => ("", rest),
    };
    let (exponent, rest) = match rest.strip_prefix(['e', 'E']) {
        Some(rest) if !rest.is_empty() => {
            let unsigned = rest.strip_prefix(['+', '-']).unwrap_or(rest);
            let (exponent, rest) = rest.split_at(rest.len() - digits_of(unsigned).1.len());
            if matches!(exponent, "+" | "-") {
                return None;
            }
            (exponent, rest)
        }
        _ => ("", rest),
    };
    if rest.starts_with(|next: char| next.is_ascii_alphanumeric() || matches!(next, '-' | '+' | '.' | '_')) {
        return None;
    }
    fraction = fraction.trim_end_matches('0');
    let int = int.trim_start_matches('0');
    if int.is_empty() && fraction.is_empty() {
        return Some(0);
    }
    let exponent: i32 = if exponent.is_empty() { 0 } else { exponent.parse().ok()? };
    let shift = exponent.unsigned_abs() as usize;
    let number = if exponent >= 0 {
        if fraction.len() > shift || int.len() + shift > DIGITS_MAX {
            return None;
        }
        format!("{int}{fraction}{}", "0".repeat(shift - fraction.len()))
    } else {
        let kept = int.len().checked_sub(shift).filter(|_| fraction.is_empty())?;
        if int[kept..].bytes().any(|digit| digit != b'0') {
            return None;
        }
        int[..kept].to_string()
    };
    let number: i128 = number.parse().ok()?;
    Some(if is_negative { -number } else { number })
}

fn digits_of(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().position(|byte| !byte.is_ascii_digit()).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_numbers_in_range_are_taken() {
        for (text, number) in [
            ("0", Some(0)),
            ("-0", Some(0)),
            ("5", Some(5)),
            ("-5", Some(-5)),
            ("5.0", Some(5)),
            ("1.5", None),
            ("1.5e1", Some(15)),
            ("50e-1", Some(5)),
            ("5e-1", None),
            ("1e18", Some(10i64.pow(18))),
            ("1e19", None),
            ("1e99999999999", None),
            ("", None),
            ("-", None),
            ("05", None),
            ("5x", None),
            ("5,6", Some(5)),
            (" 5", None),
            ("5 ", None),
            ("5\u{a0}", None),
            ("5 6", Some(5)),
            ("5e", None),
            ("5e+", None),
            ("5e+1", Some(50)),
            ("5e--1", None),
            // What follows makes the exponent an empty one.
            ("5e,", Some(5)),
            ("5e+,", None),
            ("0e+,", None),
            ("9223372036854775807", Some(i64::MAX)),
            ("9223372036854775808", None),
            ("-9223372036854775808", Some(i64::MIN)),
            ("0.00e5", Some(0)),
            ("true", None),
        ] {
            assert_eq!(signed(text, i64::MIN, i64::MAX), number.map(i64::cast_unsigned), "{text}");
        }
        assert_eq!(unsigned("18446744073709551615", u64::MAX), Some(u64::MAX));
        assert_eq!((unsigned("-1", u64::MAX), unsigned("300", 255)), (None, None));
    }
}
