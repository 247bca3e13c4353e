//! What `--log-rotation-config-json` says, as Go's `encoding/json` reads it: names count in any letter case,
//! and `null` leaves the default as it is.

use config::file::folded;
use gotext::syntax::{Scanner, fault_of_all};

/// Megabytes after which a new file is begun, if nothing else is said.
const MEGABYTES: u64 = 100;

/// How one log file is rotated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// Bytes after which a new file is begun.
    pub(crate) max_bytes: u64,
    /// Old files are removed after this many days; 0 keeps all.
    pub(crate) max_age_days: u64,
    /// Old files beyond this number are removed; 0 keeps all.
    pub(crate) max_backups: u64,
    /// Names of old files carry local time.
    pub(crate) local_time: bool,
    /// Old files are compressed with gzip.
    pub(crate) compress: bool,
}

impl Rotation {
    /// Rotates at this size, or never if it is 0, and keeps this many old files, or all if it is 0.
    pub fn by_size(mebibytes: u64, max_backups: u64) -> Rotation {
        let max_bytes = if mebibytes == 0 { u64::MAX } else { mebibytes.saturating_mul(1 << 20) };
        Rotation { max_bytes, max_age_days: 0, max_backups, local_time: false, compress: false }
    }

    /// Reads the JSON of the flag; the errors are etcd's.
    pub fn parse(text: &str) -> Result<Rotation, crate::SetupError> {
        Rotation::read(text).map_err(crate::SetupError::LogRotation)
    }

    fn read(text: &str) -> Result<Rotation, String> {
        if let Some(fault) = fault_of_all(text.as_bytes()) {
            return Err(format!("improperly formatted log rotation config: {fault}"));
        }
        let text = text.trim();
        if !text.starts_with('{') && text != "null" {
            let kind = kind_of(text);
            return Err(format!(
                "invalid log rotation config: json: cannot unmarshal {kind} into Go value of type \
                 embed.logRotationConfig"
            ));
        }
        let (mut megabytes, mut max_age_days, mut max_backups) = (0, 0, 0);
        let (mut local_time, mut compress) = (false, false);
        for (name, value) in members(text).filter(|(_, value)| *value != "null") {
            let name = folded(&name);
            let read = match name.as_str() {
                "maxsize" => value.parse().map(|number| megabytes = number).map_err(|_| "int"),
                "maxage" => value.parse().map(|number| max_age_days = number).map_err(|_| "int"),
                "maxbackups" => value.parse().map(|number| max_backups = number).map_err(|_| "int"),
                "localtime" => value.parse().map(|on| local_time = on).map_err(|_| "bool"),
                "compress" => value.parse().map(|on| compress = on).map_err(|_| "bool"),
                // The name of the file is that in `--log-outputs`.
                "filename" if !value.starts_with('"') => Err("string"),
                _ => Ok(()),
            };
            read.map_err(|wanted| wrong_type(&name, value, wanted))?;
        }
        // A number below zero counts as not given.
        let given = |number: i64| u64::try_from(number).unwrap_or(0);
        Ok(Rotation {
            max_bytes: Some(given(megabytes))
                .filter(|size| *size > 0)
                .unwrap_or(MEGABYTES)
                .saturating_mul(1 << 20),
            max_age_days: given(max_age_days),
            max_backups: given(max_backups),
            local_time,
            compress,
        })
    }
}

/// The names and values of a JSON object, which must be well-formed. Values are as they are written.
fn members(object: &str) -> impl Iterator<Item = (String, &str)> {
    let mut rest = object.strip_prefix('{').unwrap_or_default();
    let mut next = move || {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', ',', ':']);
        let (value, after) = rest.split_at(Scanner::default().feed(rest.as_bytes()).ok()??);
        rest = after;
        Some(value)
    };
    // A name with half a surrogate pair matches no known field.
    std::iter::from_fn(move || Some((serde_json::from_str(next()?).unwrap_or_default(), next()?)))
}

/// What Go calls a value of this kind.
fn kind_of(value: &str) -> &'static str {
    match value.as_bytes()[0] {
        b'"' => "string",
        b'[' => "array",
        b'{' => "object",
        b't' | b'f' => "bool",
        _ => "number",
    }
}

/// The error for a value of the wrong type, in the words of Go's JSON decoder.
fn wrong_type(name: &str, value: &str, wanted: &str) -> String {
    let number =
        if wanted == "int" && kind_of(value) == "number" { format!(" {value}") } else { String::new() };
    format!(
        "invalid log rotation config: json: cannot unmarshal {}{number} into Go struct field \
         logRotationConfig.Logger.{name} of type {wanted}",
        kind_of(value)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_count_in_any_letter_case_and_null_says_nothing() {
        let rotation = Rotation {
            max_bytes: 10 << 20,
            max_age_days: 3,
            max_backups: 2,
            local_time: true,
            compress: false,
        };
        let text = r#" {"maxSize" : 10, "MAXAGE":3,"maxBackups":2, "LocalTime":true,"compress":null, "x":[{"maxage":9}]} "#;
        assert_eq!(Rotation::read(text), Ok(rotation));
        let default = Rotation {
            max_bytes: 100 << 20,
            max_age_days: 0,
            max_backups: 0,
            local_time: false,
            compress: false,
        };
        for text in ["{}", "null", r#"{"maxsize":null}"#, r#"{"maxsize":0,"maxage":-1}"#, r#"{"maxsize":-5}"#]
        {
            assert_eq!(Rotation::read(text).as_ref(), Ok(&default), "{text}");
        }
        assert_eq!(
            Rotation::parse(r#"{"maxsize":1,"maxSize":2}"#).unwrap().max_bytes,
            2 << 20,
            "the last one counts"
        );
        assert_eq!(Rotation::parse(r#"{"maxsize":9223372036854775807}"#).unwrap().max_bytes, u64::MAX);
    }

    #[test]
    fn what_is_wrong_is_said_in_the_words_of_go() {
        let field = "invalid log rotation config: json: cannot unmarshal";
        for (text, words) in [
            ("{", "improperly formatted log rotation config: unexpected end of JSON input".to_owned()),
            (
                "{} x",
                "improperly formatted log rotation config: invalid character 'x' after top-level value"
                    .to_owned(),
            ),
            ("[1]", format!("{field} array into Go value of type embed.logRotationConfig")),
            (
                r#"{"MaxSize":1e2,"maxage":"x"}"#,
                format!(
                    "{field} number 1e2 into Go struct field logRotationConfig.Logger.maxsize of type int"
                ),
            ),
            (
                r#"{"compress":1}"#,
                format!("{field} number into Go struct field logRotationConfig.Logger.compress of type bool"),
            ),
            (
                r#"{"filename":{}}"#,
                format!(
                    "{field} object into Go struct field logRotationConfig.Logger.filename of type string"
                ),
            ),
        ] {
            assert_eq!(Rotation::read(text), Err(words), "{text}");
        }
    }
}
