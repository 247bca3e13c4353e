//! Values of flags: reads and checks one text at a time, in Go's forms and with Go's error texts.

use std::time::Duration;

use super::ValueError;
use super::flags::{GATES, Kind};
pub use api::url::{Address, parse as parse_url};
pub use gotext::number::parse_bool;
use gotext::number::{self, Wrong};
use gotext::quantity;

/// A value that was read. Its text is the same for every way to spell it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// `true` or `false`, decimal digits, nanoseconds; lists with commas in between.
    pub text: String,
    /// The items of a list. Those of a list in the configuration file may contain commas.
    pub parts: Vec<String>,
}

impl Reading {
    #[expect(clippy::needless_pass_by_value, reason = "numbers are handed over as they are read")]
    pub fn of(text: impl ToString) -> Reading {
        Reading { text: text.to_string(), parts: Vec::new() }
    }

    pub fn list(parts: Vec<String>) -> Reading {
        Reading { text: parts.join(","), parts }
    }
}

/// Reads the value of a flag or variable; the error is the text that Go's flag package would show after its
/// name.
pub fn read(kind: Kind, text: &str) -> Result<Reading, String> {
    Ok(match kind {
        Kind::Text => Reading::of(text),
        Kind::Bool => Reading::of(parse_bool(text).ok_or("parse error")?),
        Kind::Uint => Reading::of(parse_uint(text, u64::MAX).map_err(flag_words)?),
        // This kind of flag is etcd's own, and repeats the words of `strconv`.
        Kind::Uint32 => {
            let number = parse_uint(text, u64::from(u32::MAX));
            Reading::of(number.map_err(|wrong| wrong.of("ParseUint", text))?)
        }
        Kind::Int => Reading::of(parse_int(text)?),
        Kind::Duration => Reading::of(format!("{}ns", parse_duration_signed(text)?)),
        Kind::Urls => unique(parse_urls(text)?),
        Kind::Origins if text == "*" => Reading::list(vec![text.into()]),
        Kind::Origins => unique(parse_urls(text)?),
        Kind::List => Reading::list(split(text)),
        Kind::UniqueList | Kind::Hosts => unique(split(text)),
        Kind::Choice(choices) if choices.contains(&text) => Reading::of(text),
        Kind::Choice(_) => return Err("invalid value".into()),
        Kind::Gates => parse_gates(text).map(|_| Reading::of(text))?,
        Kind::V2Deprecation => {
            let phases = ["write-only", "write-only-skip-check", "write-only-drop-data", "gone"];
            match text.split(',').find(|phase| !phases.contains(phase)) {
                Some(wrong) => return Err(format!("invalid value {wrong:?}")),
                None => Reading::of(text),
            }
        }
    })
}

fn split(text: &str) -> Vec<String> {
    text.split(',').map(str::to_string).collect()
}

fn unique(mut parts: Vec<String>) -> Reading {
    parts.sort();
    parts.dedup();
    Reading::list(parts)
}

/// URLs separated by commas, as Go writes them, sorted.
pub(crate) fn parse_urls(text: &str) -> Result<Vec<String>, String> {
    let mut urls = text.split(',').map(parse_url).collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    Ok(urls.iter().map(ToString::to_string).collect())
}

/// Why a text is not a number, in the words of Go's flag package.
fn flag_words(wrong: Wrong) -> ValueError {
    match wrong {
        Wrong::Syntax => ValueError::Syntax,
        Wrong::Range => ValueError::Range,
    }
}

/// An unsigned number up to `max`, in Go's forms.
pub fn parse_uint(text: &str, max: u64) -> Result<u64, Wrong> {
    let number = number::parse_uint(text, 0)?;
    if number <= max { Ok(number) } else { Err(Wrong::Range) }
}

/// A signed number of 64 bits.
pub fn parse_int(text: &str) -> Result<i64, ValueError> {
    number::parse_int(text, 0).map_err(flag_words)
}

/// A duration in Go's form. A negative one counts as zero, which is how etcd treats them wherever it uses
/// this.
pub fn parse_duration(text: &str) -> Result<Duration, ValueError> {
    Ok(Duration::from_nanos(parse_duration_signed(text)?.max(0) as u64))
}

/// A duration in Go's form, in nanoseconds. The error is that of Go's flag package.
pub(crate) fn parse_duration_signed(text: &str) -> Result<i64, ValueError> {
    quantity::parse_duration(text).map_err(|_| ValueError::Syntax)
}

/// Gates as given, in order; the error is etcd's.
pub(crate) fn parse_gates(text: &str) -> Result<Vec<(String, bool)>, String> {
    let mut gates = Vec::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let Some((name, value)) = part.split_once('=') else {
            return Err(format!("missing bool value for {}", part.trim()));
        };
        let (name, value) = (name.trim(), value.trim());
        let Some(on) = parse_bool(value) else {
            let why = Wrong::Syntax.of("ParseBool", value);
            return Err(format!("invalid value of {name}={value}, err: {why}"));
        };
        if !GATES.iter().any(|(known, _, _)| *known == name) {
            return Err(format!("unrecognized feature gate: {name}"));
        }
        gates.push((name.to_string(), on));
    }
    Ok(gates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_numbers_have_the_words_of_gos_flags() {
        let wrong = |kind: Kind, text: &str| read(kind, text).unwrap_err();
        assert_eq!(wrong(Kind::Uint, "x"), "parse error");
        assert_eq!(wrong(Kind::Uint, "18446744073709551616"), "value out of range");
        assert_eq!(
            wrong(Kind::Uint32, "4294967296"),
            "strconv.ParseUint: parsing \"4294967296\": value out of range"
        );
        assert_eq!(wrong(Kind::Uint32, "\u{7f}"), "strconv.ParseUint: parsing \"\\x7f\": invalid syntax");
        assert_eq!(
            (parse_duration("-1s"), parse_duration("1x")),
            (Ok(Duration::ZERO), Err(ValueError::Syntax))
        );
    }

    #[test]
    fn every_spelling_reads_the_same() {
        let text = |kind: Kind, text: &str| read(kind, text).unwrap().text;
        assert_eq!(text(Kind::Bool, "T"), "true");
        assert_eq!(text(Kind::Uint, "0x10"), "16");
        assert_eq!(text(Kind::Duration, "1.5ms"), "1500000ns");
        assert_eq!(text(Kind::Urls, "HTTP://b:2, http://a:1,http://b:2"), "http://a:1,http://b:2");
        assert_eq!(
            read(Kind::Urls, "http://a:1,").unwrap_err(),
            "URL scheme must be http, https, unix, or unixs: "
        );
        assert_eq!(read(Kind::UniqueList, "b,a,b").unwrap().parts, ["a", "b"]);
        assert_eq!(read(Kind::List, "").unwrap().parts, [""]);
        assert_eq!(read(Kind::V2Deprecation, "").unwrap_err(), "invalid value \"\"");
    }

    #[test]
    fn gates_are_checked_against_the_table() {
        assert_eq!(parse_gates("A=true").unwrap_err(), "unrecognized feature gate: A");
        assert_eq!(parse_gates("LeaseCheckpoint").unwrap_err(), "missing bool value for LeaseCheckpoint");
        assert_eq!(
            parse_gates("LeaseCheckpoint=\u{7f}").unwrap_err(),
            "invalid value of LeaseCheckpoint=\u{7f}, err: strconv.ParseBool: parsing \"\\x7f\": invalid syntax"
        );
        assert_eq!(parse_gates("LeaseCheckpoint=true").unwrap(), [("LeaseCheckpoint".to_string(), true)]);
    }
}
