//! Dates, and the names of environment variables.

use time::format_description::well_known::{Rfc2822, Rfc3339};

/// A Unix time in UTC as `2006-01-02T15:04:05`.
#[must_use]
pub fn date_and_time(unix_seconds: u64) -> String {
    let seconds = i64::try_from(unix_seconds).unwrap_or_default();
    let at = time::OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    let (date, clock) = (at.date(), at.time());
    format!(
        "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}",
        date.year(),
        u8::from(date.month()),
        date.day(),
        clock.hour(),
        clock.minute(),
        clock.second()
    )
}

/// A Unix time as log lines have it: the time of day here, and then how far that is from UTC, with `colon` between
/// hours and minutes. `fraction` stands after the seconds.
#[must_use]
pub fn log_time(unix_seconds: u64, fraction: &str, colon: &str) -> String {
    let offset = time::UtcOffset::current_local_offset().map_or(0, time::UtcOffset::whole_seconds);
    format!(
        "{}{fraction}{}",
        date_and_time(unix_seconds.saturating_add_signed(offset.into())),
        zone(offset, colon)
    )
}

/// How many seconds a time zone is ahead of UTC, as Go writes that.
fn zone(offset: i32, colon: &str) -> String {
    let minutes = offset.abs() / 60;
    match offset {
        0 => "Z".to_owned(),
        _ => format!("{}{:02}{colon}{:02}", if offset < 0 { '-' } else { '+' }, minutes / 60, minutes % 60),
    }
}

/// The Unix time of a date in an HTTP header: `Sun, 06 Nov 1994 08:49:37 GMT`.
#[must_use]
pub fn http_date(text: &str) -> Option<i64> {
    time::OffsetDateTime::parse(text, &Rfc2822).ok().map(time::OffsetDateTime::unix_timestamp)
}

/// Parses an RFC 3339 time, such as `2006-01-02T15:04:05.5+01:00`, into Unix milliseconds.
#[must_use]
pub fn rfc3339_millis(text: &str) -> Option<i64> {
    let at = time::OffsetDateTime::parse(text, &Rfc3339).ok()?;
    i64::try_from(at.unix_timestamp_nanos() / 1_000_000).ok()
}

/// The environment variable from which `etcdctl` reads a flag.
#[must_use]
pub fn variable(flag: &str) -> String {
    format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"))
}

/// The offset of local time at a Unix time in milliseconds, as `Z` or `+05:30`.
#[must_use]
pub fn local_zone_at(unix_millis: i64) -> String {
    let at = time::OffsetDateTime::from_unix_timestamp(unix_millis / 1000).ok();
    let offset = at.and_then(|at| time::UtcOffset::local_offset_at(at).ok());
    zone(offset.map_or(0, time::UtcOffset::whole_seconds), ":")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_read() {
        assert_eq!(http_date("Sun, 06 Nov 1994 08:49:37 GMT"), Some(784_111_777));
        for text in ["1994-11-06T08:49:37Z", "1994-11-06T09:49:37+01:00"] {
            assert_eq!(rfc3339_millis(text), Some(784_111_777_000), "{text}");
        }
        assert_eq!(rfc3339_millis("1994-11-06T08:49:37.25Z"), Some(784_111_777_250));
        assert_eq!(
            (rfc3339_millis("yesterday"), rfc3339_millis("1994-11-06T08:49:37"), http_date("")),
            (None, None, None)
        );
    }

    #[test]
    fn dates_are_written() {
        let written = [0, 951_827_696, 1_795_253_625].map(date_and_time);
        assert_eq!(written, ["1970-01-01T00:00:00", "2000-02-29T12:34:56", "2026-11-21T09:33:45"]);
    }

    #[test]
    fn time_zones_are_written_as_go_writes_them() {
        assert_eq!([0, 7200, -12600, 20700].map(|offset| zone(offset, "")), ["Z", "+0200", "-0330", "+0545"]);
        assert_eq!(zone(-12600, ":"), "-03:30");
    }
}
