//! The command line of the proxies: `etcd NAME start [flags]`, parsed and explained like the Go library that
//! etcd uses for commands.
//!
//! Flags may be anywhere before `--`, as `--name=value` or `--name value`. Other words are ignored. The
//! member's own flags follow other rules (`config/raw.rs`).

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use config::value;
use gotext::number::{self, Wrong};
use gotext::quote;

/// What values a flag takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Bool,
    Duration,
    /// Texts separated by commas. A repeated flag adds to them.
    List,
    Int,
    Uint,
    Uint32,
}

impl Kind {
    /// What the help calls a value.
    fn word(self) -> &'static str {
        match self {
            Kind::Text => "string",
            Kind::Bool => "",
            Kind::Duration => "duration",
            Kind::List => "strings",
            Kind::Int => "int",
            Kind::Uint => "uint",
            Kind::Uint32 => "uint32",
        }
    }

    /// Whether the help leaves this default out.
    fn is_nothing(self, default: &str) -> bool {
        match self {
            Kind::Text | Kind::List => default.is_empty(),
            Kind::Bool => default == "false",
            Kind::Duration => default == "0s",
            Kind::Int | Kind::Uint | Kind::Uint32 => default == "0",
        }
    }

    fn check(self, text: &str) -> Result<(), String> {
        let uint = |max| value::parse_uint(text, max).map(drop).map_err(|wrong| wrong.of("ParseUint", text));
        match self {
            Kind::Text => Ok(()),
            Kind::List => parse_record(text).map(drop),
            Kind::Bool => {
                value::parse_bool(text).map(drop).ok_or_else(|| Wrong::Syntax.of("ParseBool", text))
            }
            Kind::Duration => gotext::quantity::parse_duration(text).map(drop),
            Kind::Int => number::parse_int(text, 0).map(drop).map_err(|wrong| wrong.of("ParseInt", text)),
            Kind::Uint => uint(u64::MAX),
            Kind::Uint32 => uint(u64::from(u32::MAX)),
        }
    }
}

/// One flag.
#[derive(Debug)]
pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) default: &'static str,
    pub(super) about: &'static str,
}

/// Makes a flag, to keep the tables of flags short.
pub(super) const fn flag(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag { name, kind, default, about }
}

/// The command of a proxy. `flags` belong to its subcommand `start`, and are sorted by name.
#[derive(Debug)]
pub(super) struct Command {
    pub(super) name: &'static str,
    pub(super) start_about: &'static str,
    pub(super) flags: &'static [Flag],
}

/// What the user asked for.
#[derive(Debug)]
pub(super) enum Outcome {
    Start(Given),
    /// For standard output.
    Help(String),
    /// For standard error.
    Wrong(String),
}

/// The values of all flags.
#[derive(Debug, Default)]
pub(super) struct Given {
    values: BTreeMap<&'static str, Vec<String>>,
}

impl Given {
    fn of_defaults(flags: &[Flag]) -> Given {
        let list = |flag: &Flag| match flag.kind {
            Kind::List => parse_record(flag.default).unwrap_or_default(),
            _ => vec![flag.default.to_string()],
        };
        Given { values: flags.iter().map(|flag| (flag.name, list(flag))).collect() }
    }

    /// The values of a list.
    pub(super) fn list(&self, name: &str) -> &[String] {
        self.values.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// The text of a flag.
    pub(super) fn text(&self, name: &str) -> &str {
        self.list(name).first().map(String::as_str).unwrap_or_default()
    }

    /// Whether a switch is on.
    pub(super) fn switch(&self, name: &str) -> bool {
        value::parse_bool(self.text(name)) == Some(true)
    }

    /// A number. One that is too large becomes `i64::MAX`.
    pub(super) fn number(&self, name: &str) -> i64 {
        value::parse_int(self.text(name)).unwrap_or(i64::MAX)
    }

    /// A duration. A negative one becomes zero.
    pub(super) fn duration(&self, name: &str) -> Duration {
        value::parse_duration(self.text(name)).unwrap_or_default()
    }
}

impl Command {
    /// Reads what follows the command's name.
    pub(super) fn read(&self, words: &[String]) -> Outcome {
        let place = subcommand(words);
        let starts = place.is_some_and(|at| words[at] == "start");
        let mut words = words.to_vec();
        if let (true, Some(at)) = (starts, place) {
            words.remove(at);
        }
        let usage = || if starts { self.usage_of_start() } else { self.usage() };
        let about =
            || if starts { self.start_about.to_string() } else { format!("{} related command", self.name) };
        match read_flags(if starts { self.flags } else { &[] }, &words) {
            Err(error) => Outcome::Wrong(format!("Error: {error}\n{}\n{error}", usage())),
            Ok((given, false)) if starts => Outcome::Start(given),
            Ok(_) => Outcome::Help(format!("{}\n\n{}", about(), usage())),
        }
    }

    fn usage(&self) -> String {
        let name = self.name;
        format!(
            "Usage:\n  etcd {name} [command]\n\nAvailable Commands:\n  start       {}\n\nFlags:\n  -h, --help   help for \
             {name}\n\nUse \"etcd {name} [command] --help\" for more information about a command.\n",
            self.start_about
        )
    }

    fn usage_of_start(&self) -> String {
        let mut lines: Vec<(String, String)> = self.flags.iter().map(explain).collect();
        let at = self.flags.partition_point(|flag| flag.name < "help");
        lines.insert(at, ("  -h, --help".into(), "help for start".into()));
        let width = lines.iter().map(|(head, _)| head.len()).max().unwrap_or_default();
        let mut usage = format!("Usage:\n  etcd {} start [flags]\n\nFlags:\n", self.name);
        for (head, about) in lines {
            writeln!(usage, "{head:width$}   {about}").expect("a string grows");
        }
        usage
    }
}

fn explain(flag: &Flag) -> (String, String) {
    let Flag { name, kind, default, about } = flag;
    let head = format!("      --{name} {}", kind.word()).trim_end().to_string();
    let about = match kind {
        _ if kind.is_nothing(default) => (*about).to_string(),
        Kind::Text => format!("{about} (default {default:?})"),
        Kind::List => format!("{about} (default [{default}])"),
        _ => format!("{about} (default {default})"),
    };
    (head, about)
}

/// Finds the subcommand. The flags before it are not known yet. Each is assumed to take the next word as its
/// value, unless it contains `=`. If no more than one word follows such a flag, there is no subcommand.
fn subcommand(words: &[String]) -> Option<usize> {
    let mut at = 0;
    while let Some(word) = words.get(at) {
        at += 1;
        let takes_next =
            !word.contains('=') && (word.starts_with("--") || word.starts_with('-') && word.len() == 2);
        if word == "--" || takes_next && words.len() - at <= 1 {
            return None;
        }
        if takes_next {
            at += 1;
        } else if !word.is_empty() && !word.starts_with('-') {
            return Some(at - 1);
        }
    }
    None
}

/// The values of the flags, and whether help was requested.
fn read_flags(flags: &'static [Flag], words: &[String]) -> Result<(Given, bool), String> {
    let mut given = Given::of_defaults(flags);
    let (mut help, mut seen) = (false, Vec::new());
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word == "--" {
            break;
        }
        let Some(long) = word.strip_prefix("--") else {
            if let Some(short) = word.strip_prefix('-').filter(|short| !short.is_empty()) {
                read_short(short, &mut help)?;
            }
            continue;
        };
        if long.starts_with(['-', '=']) {
            return Err(format!("bad flag syntax: {word}"));
        }
        let (name, value) = long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
        if name == "help" {
            help = read_switch("-h, --help", value.unwrap_or("true"))?;
            continue;
        }
        let Some(flag) = flags.iter().find(|flag| flag.name == name) else {
            return Err(format!("unknown flag: --{name}"));
        };
        let value = match value {
            Some(value) => value,
            None if flag.kind == Kind::Bool => "true",
            None => words.next().ok_or_else(|| format!("flag needs an argument: --{name}"))?.as_str(),
        };
        flag.kind.check(value).map_err(|why| {
            format!("invalid argument {} for \"--{name}\" flag: {why}", quote(value.as_bytes()))
        })?;
        let values = given.values.entry(flag.name).or_default();
        match flag.kind {
            Kind::List => {
                if !seen.contains(&name) {
                    values.clear();
                    seen.push(name);
                }
                values.extend(parse_record(value)?);
            }
            _ => *values = vec![value.to_string()],
        }
    }
    Ok((given, help))
}

fn read_switch(name: &str, value: &str) -> Result<bool, String> {
    Kind::Bool
        .check(value)
        .map_err(|why| format!("invalid argument {} for {name:?} flag: {why}", quote(value.as_bytes())))?;
    Ok(value::parse_bool(value) == Some(true))
}

/// Reads the letters after a single dash. The only valid one is `h` for help.
fn read_short(letters: &str, help: &mut bool) -> Result<(), String> {
    let mut rest = letters;
    while let Some(letter) = rest.chars().next() {
        if letter != 'h' {
            return Err(format!("unknown shorthand flag: {letter:?} in -{rest}"));
        }
        rest = &rest[1..];
        if let Some(value) = rest.strip_prefix('=').filter(|value| !value.is_empty()) {
            *help = read_switch("-h, --help", value)?;
            return Ok(());
        }
        *help = true;
    }
    Ok(())
}

/// Splits texts separated by commas. Each may be in quotes, and a quote within them is doubled.
fn parse_record(text: &str) -> Result<Vec<String>, String> {
    let wrong = |at: usize, why: &str| Err(format!("parse error on line 1, column {}: {why}", at + 1));
    let (mut fields, mut at) = (Vec::new(), 0);
    if text.is_empty() {
        return Ok(fields);
    }
    loop {
        let rest = &text[at..];
        if !rest.starts_with('"') {
            let end = rest.find(',').unwrap_or(rest.len());
            if let Some(quote) = rest[..end].find('"') {
                return wrong(at + quote, "bare \" in non-quoted-field");
            }
            fields.push(rest[..end].to_string());
            at += end;
        } else {
            let mut field = String::new();
            at += 1;
            loop {
                let Some(quote) = text[at..].find('"') else {
                    return wrong(text.len(), "extraneous or missing \" in quoted-field");
                };
                field.push_str(&text[at..at + quote]);
                at += quote + 1;
                match text[at..].chars().next() {
                    Some('"') => {
                        field.push('"');
                        at += 1;
                    }
                    None | Some(',') => break,
                    Some(_) => return wrong(at - 1, "extraneous or missing \" in quoted-field"),
                }
            }
            fields.push(field);
        }
        if at == text.len() {
            return Ok(fields);
        }
        at += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMAND: Command = Command {
        name: "gateway",
        start_about: "start the gateway",
        flags: &[
            flag("delay", Kind::Duration, "1m0s", "a time"),
            flag("endpoints", Kind::List, "a:1", "hosts"),
            flag("on", Kind::Bool, "false", "a switch"),
            flag("uint", Kind::Uint32, "0", "a number"),
        ],
    };

    fn read(line: &str) -> Outcome {
        COMMAND.read(&line.split(' ').map(str::to_string).collect::<Vec<_>>())
    }

    fn given(line: &str) -> Given {
        match read(line) {
            Outcome::Start(given) => given,
            other => panic!("{line}: {other:?}"),
        }
    }

    fn error(line: &str) -> String {
        match read(line) {
            Outcome::Wrong(text) => text.lines().last().unwrap_or_default().to_string(),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn flags_stand_anywhere_and_lists_grow() {
        let given_here = given("start --endpoints b:2,c:3 word --on --endpoints=\"d,e\"");
        assert_eq!(given_here.list("endpoints"), ["b:2", "c:3", "d,e"]);
        assert!(given_here.switch("on"));
        assert_eq!(given_here.duration("delay"), Duration::from_secs(60));
        assert_eq!(given("--delay=5s start").duration("delay"), Duration::from_secs(5));
        assert_eq!(given("start -- --wrong").list("endpoints"), ["a:1"]);
        assert!(given("start --endpoints=").list("endpoints").is_empty());
    }

    #[test]
    fn errors_about_flags_have_the_texts_of_the_go_library() {
        for (line, words) in [
            ("start --foo", "unknown flag: --foo"),
            ("--foo", "unknown flag: --foo"),
            ("start ---a", "bad flag syntax: ---a"),
            ("start -hx", "unknown shorthand flag: 'x' in -x"),
            ("start --delay", "flag needs an argument: --delay"),
            (
                "start --delay=5",
                "invalid argument \"5\" for \"--delay\" flag: time: missing unit in duration \"5\"",
            ),
            (
                "start --delay=5x",
                "invalid argument \"5x\" for \"--delay\" flag: time: unknown unit \"x\" in duration \"5x\"",
            ),
            ("start --delay=", "invalid argument \"\" for \"--delay\" flag: time: invalid duration \"\""),
            (
                "start --uint=5000000000",
                "invalid argument \"5000000000\" for \"--uint\" flag: strconv.ParseUint: parsing \"5000000000\": value out of range",
            ),
            (
                "start --uint=\u{7f}",
                "invalid argument \"\\x7f\" for \"--uint\" flag: strconv.ParseUint: parsing \"\\x7f\": invalid syntax",
            ),
            (
                "start --endpoints=a\"b",
                "invalid argument \"a\\\"b\" for \"--endpoints\" flag: parse error on line 1, column 2: bare \" in non-quoted-field",
            ),
        ] {
            assert_eq!(error(line), words, "{line}");
        }
    }

    #[test]
    fn help_comes_without_a_subcommand_too() {
        for line in ["", "word", "--help", "-h start", "start -h", "start --help word"] {
            assert!(matches!(read(line), Outcome::Help(_)), "{line}");
        }
    }
}
