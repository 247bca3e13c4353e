//! Prints sizes as `go-humanize` does. Prints and parses durations as Go's package `time` does.

use std::time::Duration;

use crate::number::sign;

const UNITS: &[&str] = &["B", "kB", "MB", "GB", "TB", "PB", "EB"];

/// Prints a size in powers of 1000: `25 kB`, `2.1 GB`.
#[must_use]
pub fn bytes(size: u64) -> String {
    if size < 10 {
        return format!("{size} B");
    }
    let mut unit = 0;
    let mut scale = 1.0_f64;
    while size as f64 / scale >= 1000.0 && unit + 1 < UNITS.len() {
        scale *= 1000.0;
        unit += 1;
    }
    let value = (size as f64 / scale * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 { format!("{value:.1} {}", UNITS[unit]) } else { format!("{value:.0} {}", UNITS[unit]) }
}

/// Prints a duration: `1.5s`, `2.034567ms`, `1m0s`.
#[must_use]
pub fn duration(duration: Duration) -> String {
    let nanoseconds = duration.as_nanos();
    if nanoseconds == 0 {
        return "0s".into();
    }
    if nanoseconds < 1_000 {
        return format!("{nanoseconds}ns");
    }
    if nanoseconds < 1_000_000 {
        return format!("{}µs", decimal(nanoseconds, 1_000, 3));
    }
    if nanoseconds < 1_000_000_000 {
        return format!("{}ms", decimal(nanoseconds, 1_000_000, 6));
    }
    let minutes_all = nanoseconds / 60_000_000_000;
    let seconds = decimal(nanoseconds % 60_000_000_000, 1_000_000_000, 9);
    match (minutes_all / 60, minutes_all % 60) {
        (0, 0) => format!("{seconds}s"),
        (0, minutes) => format!("{minutes}m{seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

/// Parses a duration into nanoseconds: `300ms`, `1.5h`, `-2h45m`. A bare `0` is allowed.
///
/// # Errors
/// The text is not a duration. The message is that of Go's package `time`.
pub fn parse_duration(text: &str) -> Result<i64, String> {
    const LIMIT: u64 = 1 << 63;
    let bad = || format!("time: invalid duration {text:?}");
    let (negative, mut rest) = sign(text);
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(bad());
    }
    let mut total = 0u64;
    while !rest.is_empty() {
        let (whole, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
        let (fraction, after) = match after.strip_prefix('.') {
            Some(after) => after.split_at(after.find(|c: char| !c.is_ascii_digit()).unwrap_or(after.len())),
            None => ("", after),
        };
        if whole.is_empty() && fraction.is_empty() {
            return Err(bad());
        }
        let (name, after) =
            after.split_at(after.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(after.len()));
        rest = after;
        let unit: u64 = match name {
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            "" => return Err(format!("time: missing unit in duration {text:?}")),
            _ => return Err(format!("time: unknown unit {name:?} in duration {text:?}")),
        };
        let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().map_err(|_| bad())? };
        // Even of an hour, digits after the 18th are less than a nanosecond.
        let fraction = &fraction[..fraction.len().min(18)];
        let part =
            fraction.parse::<u64>().unwrap_or(0) as f64 * (unit as f64 / 10f64.powi(fraction.len() as i32));
        let nanos = whole.checked_mul(unit).and_then(|nanos| nanos.checked_add(part as u64));
        total = nanos
            .and_then(|nanos| total.checked_add(nanos))
            .filter(|total| *total <= LIMIT)
            .ok_or_else(bad)?;
    }
    match (negative, i64::try_from(total)) {
        (true, _) => Ok(0i64.wrapping_sub_unsigned(total)),
        (false, Ok(total)) => Ok(total),
        (false, Err(_)) => Err(bad()),
    }
}

fn decimal(value: u128, unit: u128, digits: usize) -> String {
    let whole = value / unit;
    let fraction = format!("{:0digits$}", value % unit);
    let fraction = fraction.trim_end_matches('0');
    if fraction.is_empty() { whole.to_string() } else { format!("{whole}.{fraction}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_printed_in_powers_of_1000() {
        for (size, text) in [
            (0, "0 B"),
            (9, "9 B"),
            (10, "10 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (1_500, "1.5 kB"),
            (16_777_216, "17 MB"),
            (20_480, "20 kB"),
            (24_576, "25 kB"),
            (9_949, "9.9 kB"),
            (999_999, "1000 kB"),
            (2_147_483_648, "2.1 GB"),
        ] {
            assert_eq!(bytes(size), text);
        }
    }

    #[test]
    fn durations_are_printed() {
        for (nanoseconds, text) in [
            (0, "0s"),
            (17, "17ns"),
            (1_500, "1.5µs"),
            (2_034_567, "2.034567ms"),
            (1_000_000_000, "1s"),
            (60_000_000_000, "1m0s"),
            (3_661_500_000_000, "1h1m1.5s"),
        ] {
            assert_eq!(duration(Duration::from_nanos(nanoseconds)), text);
        }
    }

    #[test]
    fn durations_read_and_print_as_go_does() {
        for (text, printed) in [
            ("5s", "5s"),
            ("100ms", "100ms"),
            ("2h", "2h0m0s"),
            ("1.5s", "1.5s"),
            ("90s", "1m30s"),
            ("10m", "10m0s"),
            ("1us", "1µs"),
            ("7ns", "7ns"),
            ("1h1ms", "1h0m0.001s"),
        ] {
            let read = parse_duration(text).expect("a duration");
            assert_eq!(duration(Duration::from_nanos(read.unsigned_abs())), printed, "{text}");
        }
    }

    #[test]
    fn durations_are_read() {
        for (text, nanoseconds) in [
            ("1m2.5s", 62_500_000_000),
            ("0", 0),
            ("-3s", -3_000_000_000),
            (".5s", 500_000_000),
            ("1.5ms", 1_500_000),
        ] {
            assert_eq!(parse_duration(text), Ok(nanoseconds), "{text}");
        }
        assert_eq!(parse_duration("5").unwrap_err(), "time: missing unit in duration \"5\"");
        assert!(parse_duration("1.2.3s").is_err());
        assert_eq!(parse_duration("5x").unwrap_err(), "time: unknown unit \"x\" in duration \"5x\"");
        for text in ["", "s", "--1s", "9999999h"] {
            assert_eq!(parse_duration(text).unwrap_err(), format!("time: invalid duration {text:?}"));
        }
    }
}
