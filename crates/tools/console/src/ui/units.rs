//! Numbers and times as text. Times are in UTC, like those in the members' logs.

pub(crate) use gotext::quantity::bytes;

/// Like `1,234,567`.
pub(crate) fn count(number: u64) -> String {
    let mut digits = number.to_string();
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    digits
}

pub(crate) fn plural(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

pub(crate) fn rate(number: f64) -> String {
    if number > 0.0 && number < 9.95 { format!("{number:.1}") } else { count(number.round() as u64) }
}

pub(crate) fn percent(share: f64) -> String {
    if share > 0.0 && share < 0.01 { "<1%".to_owned() } else { format!("{:.0}%", share * 100.0) }
}

pub(crate) fn share(part: u64, total: u64) -> f64 {
    part as f64 / total.max(1) as f64
}

pub(crate) fn microseconds(us: f64) -> String {
    match us {
        ..1e3 => format!("{us:.0} µs"),
        ..1e6 => format!("{} ms", rate(us / 1e3)),
        _ => format!("{} s", rate(us / 1e6)),
    }
}

pub(crate) fn seconds(total: u64) -> String {
    match total {
        ..60 => format!("{total} s"),
        60..3600 => format!("{} min {} s", total / 60, total % 60),
        3600..86_400 => format!("{} h {} min", total / 3600, total % 3600 / 60),
        _ => format!("{} d {} h", total / 86_400, total % 86_400 / 3600),
    }
}

/// The time of day, preceded by the date unless that is today.
pub(crate) fn time(unix_seconds: u64) -> String {
    let text = cli::text::date_and_time(unix_seconds).replace('T', " ");
    let is_today = unix_seconds / 86_400 == crate::cluster::unix_ms() / 86_400_000;
    text[if is_today { "2006-01-02 ".len() } else { "2006-".len() }..].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_are_grouped() {
        assert_eq!(
            [0, 999, 1000, 123_456, 1_234_567].map(count),
            ["0", "999", "1,000", "123,456", "1,234,567"]
        );
    }
}
