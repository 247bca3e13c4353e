//! Log lines in etcd's form: one JSON object, or one line with tabs, per event.
//!
//! A [`Logger`] is a cheap handle. Keys stand in etcd's order: `level`, `ts`, `logger`, `caller`, `msg`, then
//! the fields of the call. Lines of one level and text are sampled as in etcd: the first hundred of a second,
//! then every hundredth.

mod encode;
mod output;
pub mod requests;
mod rotated;
mod rotation;
mod sink;
pub mod users;

use std::collections::BTreeMap;
use std::panic::Location;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

use crate::SetupError;
use output::Output;
pub(crate) use output::{STDERR, dropped};
pub use output::{exit, flush};
pub use rotated::Rotated;
pub use rotation::Rotation;

/// The severity of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Info,
    Warn,
    Error,
    DPanic,
    Panic,
    Fatal,
}

impl Level {
    /// The level of that name, in any case; empty means info.
    pub fn parse(name: &str) -> Option<Level> {
        Some(match name.to_ascii_lowercase().as_str() {
            "debug" => Level::Debug,
            "" | "info" => Level::Info,
            "warn" | "warning" => Level::Warn,
            "error" => Level::Error,
            "dpanic" => Level::DPanic,
            "panic" => Level::Panic,
            "fatal" => Level::Fatal,
            _ => return None,
        })
    }

    fn name(self) -> &'static str {
        match self {
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Error => "error",
            Level::DPanic => "dpanic",
            Level::Panic => "panic",
            Level::Fatal => "fatal",
        }
    }
}

/// The form of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Json,
    Console,
}

/// The value of a field.
#[derive(Clone, Debug)]
pub enum Value {
    Text(String),
    Number(i128),
    Fraction(f64),
    Bool(bool),
    List(Vec<String>),
    Duration(Duration),
}

impl From<&str> for Value {
    fn from(text: &str) -> Value {
        Value::Text(text.into())
    }
}
impl From<String> for Value {
    fn from(text: String) -> Value {
        Value::Text(text)
    }
}
impl From<&String> for Value {
    fn from(text: &String) -> Value {
        Value::Text(text.clone())
    }
}
impl From<bool> for Value {
    fn from(on: bool) -> Value {
        Value::Bool(on)
    }
}
impl From<u64> for Value {
    fn from(number: u64) -> Value {
        Value::Number(number.into())
    }
}
impl From<i64> for Value {
    fn from(number: i64) -> Value {
        Value::Number(number.into())
    }
}
impl From<u32> for Value {
    fn from(number: u32) -> Value {
        Value::Number(number.into())
    }
}
impl From<f64> for Value {
    fn from(fraction: f64) -> Value {
        Value::Fraction(fraction)
    }
}
impl From<usize> for Value {
    fn from(number: usize) -> Value {
        Value::Number(number as i128)
    }
}
impl From<Vec<String>> for Value {
    fn from(list: Vec<String>) -> Value {
        Value::List(list)
    }
}
impl From<Duration> for Value {
    fn from(duration: Duration) -> Value {
        Value::Duration(duration)
    }
}

/// One field of a line.
pub type Field<'a> = (&'a str, Value);

/// One line before it is encoded.
pub struct Line<'a> {
    level: Level,
    unix_nanos: u128,
    logger: &'a str,
    caller: &'a str,
    text: &'a str,
    fields: &'a [Field<'a>],
}

/// Which lines are written, how, and where to.
pub struct Settings {
    pub level: Level,
    pub form: Form,
    /// As given with `--log-outputs`; empty means standard error.
    pub outputs: Vec<String>,
    pub rotation: Option<Rotation>,
}

/// Lines of one level and text in the current second.
#[derive(Default)]
struct Sampler {
    second: u128,
    counts: BTreeMap<(Level, String), u64>,
}

/// This many lines of one level and text are always written within a second.
const SAMPLE_FIRST: u64 = 100;
/// Of further ones, one in this many is written.
const SAMPLE_EACH: u64 = 100;
/// Different texts remembered within a second; further ones are written unsampled.
const SAMPLE_TEXTS_MAX: usize = 4096;

impl Sampler {
    fn admits(&mut self, level: Level, text: &str, unix_nanos: u128) -> bool {
        let second = unix_nanos / 1_000_000_000;
        if second != self.second {
            self.second = second;
            self.counts.clear();
        }
        if self.counts.len() >= SAMPLE_TEXTS_MAX {
            return true;
        }
        let count = self.counts.entry((level, text.to_string())).or_insert(0);
        *count += 1;
        *count <= SAMPLE_FIRST || (*count - SAMPLE_FIRST).is_multiple_of(SAMPLE_EACH)
    }
}

struct Inner {
    level: Level,
    form: Form,
    offset_seconds: i32,
    samples: bool,
    sampler: Mutex<Sampler>,
    outputs: Vec<Output>,
}

/// A handle for writing lines; clones share everything.
#[derive(Clone)]
pub struct Logger(Arc<Inner>);

impl Logger {
    /// A logger; the error says which output could not be opened.
    ///
    /// The first call must happen while the process has a single thread, because it reads the time zone.
    pub fn new(settings: &Settings) -> Result<Logger, SetupError> {
        static OFFSET: LazyLock<time::UtcOffset> =
            LazyLock::new(|| time::UtcOffset::current_local_offset().unwrap_or(time::UtcOffset::UTC));
        let offset = *OFFSET;
        let (sinks, samples) = sink::open(&settings.outputs, settings.rotation.as_ref(), offset)
            .map_err(SetupError::LogOutput)?;
        let outputs = sinks
            .into_iter()
            .map(Output::new)
            .collect::<Result<_, _>>()
            .map_err(|error| SetupError::LogOutput(format!("cannot start a thread: {error}")))?;
        Ok(Logger(Arc::new(Inner {
            level: settings.level,
            form: settings.form,
            offset_seconds: offset.whole_seconds(),
            samples,
            sampler: Mutex::default(),
            outputs,
        })))
    }

    /// The logger before settings are known: JSON at info to standard error.
    pub fn early() -> Logger {
        Logger::new(&Settings { level: Level::Info, form: Form::Json, outputs: Vec::new(), rotation: None })
            .expect("standard error needs no opening")
    }

    /// A logger that writes nothing, for attempts whose failure does not matter.
    pub fn silent() -> Logger {
        Logger(Arc::new(Inner {
            level: Level::Fatal,
            form: Form::Json,
            offset_seconds: 0,
            samples: false,
            sampler: Mutex::default(),
            outputs: Vec::new(),
        }))
    }

    #[track_caller]
    pub fn info(&self, text: &str, fields: &[Field<'_>]) {
        self.write(Level::Info, "", text, fields, Location::caller());
    }

    #[track_caller]
    pub fn warn(&self, text: &str, fields: &[Field<'_>]) {
        self.write(Level::Warn, "", text, fields, Location::caller());
    }

    #[track_caller]
    pub fn error(&self, text: &str, fields: &[Field<'_>]) {
        self.write(Level::Error, "", text, fields, Location::caller());
    }

    /// Writes a line of level fatal and ends the process with exit code 1.
    #[track_caller]
    pub fn fatal(&self, text: &str, fields: &[Field<'_>]) -> ! {
        self.write(Level::Fatal, "", text, fields, Location::caller());
        exit(1);
    }

    /// A time in the form that it has in log lines.
    pub fn time(&self, unix_nanos: u128) -> String {
        encode::timestamp(unix_nanos, self.0.offset_seconds)
    }

    /// Whether lines of this level are written at all.
    pub fn admits(&self, level: Level) -> bool {
        level >= self.0.level
    }

    /// A line of a named part, such as `raft`.
    #[track_caller]
    pub fn named(&self, logger: &str, level: Level, text: &str, fields: &[Field<'_>]) {
        self.write(level, logger, text, fields, Location::caller());
    }

    fn write(&self, level: Level, logger: &str, text: &str, fields: &[Field<'_>], at: &Location<'_>) {
        if level < self.0.level {
            return;
        }
        let unix_nanos = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos());
        if self.0.samples && !self.0.sampler.lock().admits(level, text, unix_nanos) {
            return;
        }
        let caller = short_caller(at);
        let line = Line { level, unix_nanos, logger, caller: &caller, text, fields };
        let encoded = self.encode(&line);
        for output in &self.0.outputs {
            if let Some(count) = output.take_unreported() {
                let text = "dropped log messages because their reader was too slow";
                let fields = [("dropped", count.into())];
                let notice = Line { level: Level::Warn, logger: "", text, fields: &fields, ..line };
                output.write_line(&notice, &self.encode(&notice));
            }
            output.write_line(&line, &encoded);
        }
    }

    fn encode(&self, line: &Line<'_>) -> String {
        match self.0.form {
            Form::Json => encode::json(line, self.0.offset_seconds),
            Form::Console => encode::console(line, self.0.offset_seconds),
        }
    }
}

#[doc(hidden)] // for tests; a feature would make them compile the crate again
impl Logger {
    /// The lines that `work` logs at level info and above.
    pub fn lines_of(work: impl FnOnce(&Logger)) -> Vec<serde_json::Value> {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("log").display().to_string();
        let outputs = vec![path.clone()];
        let settings = Settings { level: Level::Info, form: Form::Json, outputs, rotation: None };
        work(&Logger::new(&settings).unwrap());
        let text = std::fs::read_to_string(path).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// The texts of these lines.
    pub fn texts_of(work: impl FnOnce(&Logger)) -> Vec<String> {
        let lines = Logger::lines_of(work);
        lines.iter().map(|line| line["msg"].as_str().unwrap().to_string()).collect()
    }
}

/// The last directory and the file: `member/start.rs:12`.
fn short_caller(at: &Location<'_>) -> String {
    let file = at.file();
    // A file at the top of a crate is named after the crate.
    let mut parts = file.rsplit('/').filter(|part| *part != "src");
    let (name, dir) = (parts.next().unwrap_or(file), parts.next().unwrap_or("etcd"));
    format!("{dir}/{name}:{}", at.line())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_sampled() {
        let mut sampler = Sampler::default();
        let written = (0..1000).filter(|_| sampler.admits(Level::Warn, "slow", 5_000_000_000)).count();
        assert_eq!(written, 109);
        assert!(sampler.admits(Level::Warn, "slow", 6_000_000_000), "a new second starts anew");
    }

    #[test]
    fn levels_have_names_in_any_case() {
        assert_eq!(Level::parse("WARN"), Some(Level::Warn));
        assert_eq!(Level::parse(""), Some(Level::Info));
        assert_eq!(Level::parse("foo"), None);
    }
}
