//! The settings as given, from the command line, the environment or the configuration file: values by flag
//! name. Nothing here looks at more than one value at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::flags::{self, Fate, Flag, IGNORED, Kind};
use super::protection::Unprotected;
use super::secrets;
use super::value::{self, Reading};

/// Where a value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// `--name=value`.
    CommandLine,
    /// `ETCD_NAME=value`.
    Environment,
    /// A key of the configuration file.
    File,
}

/// One value as it was given.
#[derive(Clone, Debug)]
struct Given {
    reading: Reading,
    source: Source,
}

/// Values by flag name. Flags that are missing have their default.
#[derive(Clone, Debug, Default)]
pub struct RawConfig {
    values: BTreeMap<&'static str, Given>,
    /// Flags that are on the command line under the names of today.
    typed: BTreeSet<&'static str>,
    /// Warnings about settings that have no effect or an outdated name, each a sentence.
    pub warnings: Vec<String>,
    /// Those of them that name an unknown key of the configuration file.
    pub unknown_key_warnings: Vec<String>,
    /// Why a member without data must not start with these settings.
    pub(super) no_first_start: Option<String>,
    /// Settings that ask for certificates, and that were dropped while the configuration file was read.
    pub(super) ignored_protection: Vec<Unprotected>,
}

/// Why the command line was not accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UsageError {
    /// Help was asked for: print it and exit with 0.
    Help,
    /// Print this text and the usage, and exit with 2.
    Wrong(String),
}

/// A log line about an environment variable: its name, and its value if the line shows one. Passwords are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EnvironmentNote {
    /// The variable was used.
    Used(String, String),
    /// It has the name of a flag that only the command line can set (`--version`).
    Special(String, String),
    /// It begins with `ETCD_` but belongs to no flag. This is `NAME=(not shown)`, because any name may hold a secret.
    Unknown(String),
    /// Its flag is on the command line as well: the process must not start.
    Shadowed(String),
}

/// The environment variable of a flag.
pub(super) fn variable(name: &str) -> String {
    format!("ETCD_{}", name.to_uppercase().replace('-', "_"))
}

impl RawConfig {
    /// The value of a flag, or its default.
    ///
    /// Panics if there is no such flag: names come from our own code only.
    pub(super) fn text(&self, name: &str) -> &str {
        match self.values.get(name) {
            Some(given) => &given.reading.text,
            None => flags::known(name).default,
        }
    }

    /// The value of a flag that takes a list.
    pub(super) fn list(&self, name: &str) -> Vec<String> {
        match self.values.get(name) {
            Some(given) => given.reading.parts.clone(),
            None => {
                let flag = flags::known(name);
                let default = Some(flag.default).filter(|default| !default.is_empty());
                default.map_or(Vec::new(), |text| {
                    value::read(flag.kind, text).expect("defaults are values").parts
                })
            }
        }
    }

    /// The value of a flag that is a duration.
    pub(super) fn duration(&self, name: &str) -> Duration {
        value::parse_duration(self.text(name)).expect("checked when it was given")
    }

    /// The value of a flag that is a number without a sign.
    pub(super) fn uint(&self, name: &str) -> u64 {
        value::parse_uint(self.text(name), u64::MAX).expect("checked when it was given")
    }

    /// Whether a switch is on.
    pub(super) fn is_on(&self, name: &str) -> bool {
        self.text(name) == "true"
    }

    /// Whether the flag was set, from any source.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// Where the value came from; `None` when it is the default.
    pub(super) fn source(&self, name: &str) -> Option<Source> {
        self.values.get(name).map(|given| given.source)
    }

    /// Sets a value that has been read.
    pub(super) fn set(&mut self, flag: &'static Flag, reading: Reading, source: Source) {
        self.values.insert(flag.name, Given { reading, source });
    }

    /// Reads a value and sets it. If a flag is repeated, the last value counts, with the exceptions that Go
    /// makes: feature gates add up, `*` is added to the origins before it, and an empty list of URLs, or a
    /// URL that is already there, changes nothing.
    pub(super) fn give(&mut self, flag: &'static Flag, text: &str, source: Source) -> Result<(), String> {
        let known = || self.list(flag.name);
        let reading = match flag.kind {
            Kind::Urls if text.is_empty() || known().iter().any(|url| url == text) => Reading::list(known()),
            Kind::Origins if known().iter().any(|origin| origin == text) => Reading::list(known()),
            Kind::Origins if text == "*" => Reading::list([vec![text.to_string()], known()].concat()),
            Kind::Gates if !self.text(flag.name).is_empty() => {
                value::read(flag.kind, text)?;
                Reading::of(format!("{},{text}", self.text(flag.name)))
            }
            kind => value::read(kind, text)?,
        };
        self.set(flag, reading, source);
        Ok(())
    }

    /// Sets what a flag of an older release means today.
    pub(super) fn give_dropped(
        &mut self,
        dropped: &flags::Dropped,
        text: &str,
        source: Source,
    ) -> Result<(), String> {
        // The release that a member has replaced may not know the new names.
        let replace =
            |flags: String| format!("use {flags} once you no longer need to roll back to that release");
        let note = match dropped.fate {
            Fate::Renamed(name) => {
                self.give(flags::known(name), text, source)?;
                replace(format!("--{name}"))
            }
            Fate::Gate(gate) => {
                let on = value::parse_bool(text).ok_or("parse error")?;
                self.give(flags::known("feature-gates"), &format!("{gate}={on}"), source)?;
                replace(format!("--feature-gates={gate}={on}"))
            }
            Fate::Means(name, meaning) if value::parse_bool(text).ok_or("parse error")? => {
                self.give(flags::known(name), meaning, source)?;
                replace(format!("--{name}={meaning}"))
            }
            Fate::WithSwitch(name, switch) if !text.is_empty() => {
                self.give(flags::known(name), text, source)?;
                self.give(flags::known(switch), "true", source)?;
                replace(format!("--{name} and --{switch}"))
            }
            Fate::Refused(harmless, why) if !harmless.contains(&text) => {
                self.no_first_start = Some(format!("--{}: {why}", dropped.name));
                "it has no effect on a member that already has data".to_string()
            }
            // Configuration files are full of keys that have lost their effect. etcd ignores them silently.
            _ if source == Source::File => return Ok(()),
            _ => "it has no effect".to_string(),
        };
        self.warnings.push(format!("--{} is a flag of an older release: {note}", dropped.name));
        Ok(())
    }

    /// Reads arguments as Go's flag package does. The name of the program is not among them. Returns what
    /// follows the flags.
    pub fn read_arguments(&mut self, arguments: &[String]) -> Result<Vec<String>, UsageError> {
        let mut rest = arguments;
        while let Some(argument) = rest.first() {
            if argument.len() < 2 || !argument.starts_with('-') {
                break;
            }
            if argument == "--" {
                rest = &rest[1..];
                break;
            }
            rest = &rest[1..];
            let body = argument.strip_prefix("--").unwrap_or(&argument[1..]);
            if body.is_empty() || body.starts_with('-') || body.starts_with('=') {
                return Err(UsageError::Wrong(format!("bad flag syntax: {argument}")));
            }
            let (name, given) = match body.split_once('=') {
                Some((name, text)) => (name, Some(text.to_string())),
                None => (body, None),
            };
            rest = self.read_one(name, given, rest)?;
        }
        Ok(rest.to_vec())
    }

    fn read_one<'a>(
        &mut self,
        name: &str,
        given: Option<String>,
        rest: &'a [String],
    ) -> Result<&'a [String], UsageError> {
        let (flag, dropped) = (flags::find(name), flags::find_dropped(name));
        let is_bool =
            flag.is_some_and(|flag| flag.kind == Kind::Bool) || dropped.is_some_and(|flag| flag.is_bool);
        if flag.is_none() && dropped.is_none() {
            return match name {
                _ if IGNORED.contains(&name) => Ok(rest),
                "help" | "h" => Err(UsageError::Help),
                _ => Err(UsageError::Wrong(format!("flag provided but not defined: -{name}{}", meant(name)))),
            };
        }
        let (text, rest) = match (given, is_bool) {
            (Some(text), _) => (text, rest),
            (None, true) => ("true".to_string(), rest),
            (None, false) => match rest.split_first() {
                Some((text, rest)) => (text.clone(), rest),
                None => return Err(UsageError::Wrong(format!("flag needs an argument: -{name}"))),
            },
        };
        let result = match (flag, dropped) {
            (Some(flag), _) => self.give(flag, &text, Source::CommandLine),
            (None, Some(dropped)) => self.give_dropped(dropped, &text, Source::CommandLine),
            (None, None) => unreachable!("both missing was handled above"),
        };
        let what = if is_bool { "boolean value" } else { "value" };
        let joint = if is_bool { "for" } else { "for flag" };
        result.map_err(|why| UsageError::Wrong(format!("invalid {what} {text:?} {joint} -{name}: {why}")))?;
        self.typed.extend(flag.map(|flag| flag.name));
        Ok(rest)
    }

    /// Reads variables that begin with `ETCD_`. A flag on the command line does not override its variable: to
    /// set both is an error, as in etcd.
    pub fn read_environment(
        &mut self,
        variables: &[(String, String)],
    ) -> Result<Vec<EnvironmentNote>, String> {
        let (mut notes, mut used) = (Vec::new(), BTreeSet::new());
        let find =
            |variable: &str| variables.iter().find(|(key, _)| key == variable).map(|(_, text)| text.as_str());
        let images_version = variable("version");
        if let Some(text) = find(&images_version).filter(|text| !text.is_empty()) {
            notes.push(EnvironmentNote::Special(images_version.clone(), text.to_string()));
        }
        used.insert(images_version);
        let mut names: Vec<&str> =
            flags::all().map(|flag| flag.name).chain(IGNORED.iter().copied()).collect();
        names.sort_unstable();
        let gates = flags::known("feature-gates");
        let typed_gates = self.text(gates.name).to_string();
        // Old names come first, so that the variable of today counts where both are set.
        for name in flags::DROPPED.iter().map(|old| old.name).chain(names) {
            let variable = variable(name);
            let Some(text) = find(&variable).filter(|_| !used.contains(&variable)) else { continue };
            if self.typed.contains(name) {
                notes.push(EnvironmentNote::Shadowed(variable.clone()));
                used.insert(variable);
                continue;
            }
            let (flag, dropped) = (flags::find(name), flags::find_dropped(name));
            let today = flag.map(|flag| flag.name).or_else(|| dropped?.fate.flag());
            // Whoever says it on the command line, in the words of any release, does not mean the variable. Gates
            // share a flag, but each is a setting of its own.
            let is_said =
                |today: &str| today != gates.name && self.source(today) == Some(Source::CommandLine);
            if text.is_empty() || today.is_some_and(is_said) {
                continue;
            }
            match (flag, dropped) {
                (Some(flag), _) => self
                    .give(flag, text, Source::Environment)
                    .map_err(|why| format!("invalid value {text:?} for {variable}: {why}"))?,
                // etcd does not know this variable any more. It may be somebody else's, and must not stop a start.
                (None, Some(old)) if self.give_dropped(old, text, Source::Environment).is_err() => continue,
                _ => {}
            }
            notes.push(EnvironmentNote::Used(variable.clone(), secrets::shown(&variable, text).to_string()));
            used.insert(variable);
        }
        // The last word on a gate counts, and that is the command line's.
        if !typed_gates.is_empty() && self.source(gates.name) == Some(Source::Environment) {
            self.give(gates, &typed_gates, Source::CommandLine)?;
        }
        for (key, text) in variables {
            if key.starts_with("ETCD_") && !used.contains(key) {
                let shown = if text.is_empty() { "" } else { secrets::HIDDEN };
                notes.push(EnvironmentNote::Unknown(format!("{key}={shown}")));
            }
        }
        Ok(notes)
    }
}

#[doc(hidden)] // for tests; a feature would make them compile the crate again
impl RawConfig {
    /// Reads a command line, which must be well-formed.
    pub fn of(arguments: &[&str]) -> RawConfig {
        RawConfig::read(arguments).unwrap().0
    }

    fn read(arguments: &[&str]) -> Result<(RawConfig, Vec<String>), UsageError> {
        let mut raw = RawConfig::default();
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        let rest = raw.read_arguments(&arguments)?;
        Ok((raw, rest))
    }
}

/// A hint at the flag that was probably meant, if one differs by two letters at most.
fn meant(typed: &str) -> String {
    let near = flags::all().map(|flag| (strsim::levenshtein(typed, flag.name), flag.name)).min();
    near.filter(|(letters, _)| *letters <= 2)
        .map(|(_, name)| format!("\n\nDid you mean this?\n\t--{name}\n"))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_of_repeated_flags_wins() {
        let (raw, rest) = RawConfig::read(&[
            "--name",
            "a",
            "-name=b",
            "--pre-vote=false",
            "--auto-tls",
            "x",
            "--name",
            "c",
        ])
        .unwrap();
        assert_eq!((raw.text("name"), raw.text("pre-vote"), raw.text("auto-tls")), ("b", "false", "true"));
        assert_eq!(rest, ["x", "--name", "c"]);
    }

    #[test]
    fn wrong_arguments_read_as_in_etcd() {
        let wrong = |arguments: &[&str]| match RawConfig::read(arguments) {
            Err(UsageError::Wrong(text)) => text,
            other => panic!("{other:?}"),
        };
        assert_eq!(wrong(&["--nosuch"]), "flag provided but not defined: -nosuch");
        assert_eq!(
            wrong(&["--listen-client-url=x"]),
            "flag provided but not defined: -listen-client-url\n\nDid you mean this?\n\t--listen-client-urls\n"
        );
        assert_eq!(wrong(&["--name"]), "flag needs an argument: -name");
        assert_eq!(
            wrong(&["--election-timeout=abc"]),
            "invalid value \"abc\" for flag -election-timeout: parse error"
        );
        assert_eq!(
            wrong(&["--force-new-cluster=maybe"]),
            "invalid boolean value \"maybe\" for -force-new-cluster: parse error"
        );
        assert_eq!(wrong(&["--=x"]), "bad flag syntax: --=x");
        assert_eq!(RawConfig::read(&["-h"]).unwrap_err(), UsageError::Help);
        assert!(RawConfig::read(&["--snapshot=9", "--vv"]).is_ok());
    }

    #[test]
    fn flags_of_older_releases_are_taken_for_what_they_mean() {
        let (raw, _) = RawConfig::read(&[
            "--experimental-initial-corrupt-check",
            "--experimental-watch-progress-notify-interval=5s",
            "--ca-file=ca.pem",
            "--debug",
            "--enable-v2=false",
            "--proxy=off",
        ])
        .unwrap();
        assert_eq!(raw.text("feature-gates"), "InitialCorruptCheck=true");
        assert_eq!(raw.text("watch-progress-notify-interval"), "5000000000ns");
        assert_eq!((raw.text("trusted-ca-file"), raw.text("client-cert-auth")), ("ca.pem", "true"));
        assert_eq!(raw.text("log-level"), "debug");
        assert_eq!(raw.warnings.len(), 6);
        // Operators replaced these flags as advised, and etcd 3.5 then no longer started.
        for warning in &raw.warnings {
            assert_eq!(warning.contains(": use --"), warning.contains("roll back"), "{warning}");
        }
        assert_eq!(raw.warnings[5], "--proxy is a flag of an older release: it has no effect");
        assert_eq!(raw.no_first_start, None);
        // An empty file name turned on the demand for certificates, and no client got in.
        let raw = RawConfig::of(&["--ca-file=", "--debug=false"]);
        assert!(!raw.is_on("client-cert-auth") && raw.text("log-level") == "info");
    }

    /// A member that was founded by discovery keeps the flag for ever, and could not start any more.
    #[test]
    fn flags_that_have_no_successor_stop_a_first_start_only() {
        let raw = RawConfig::of(&["--discovery=https://discovery.etcd.io/x"]);
        assert_eq!(
            raw.warnings,
            ["--discovery is a flag of an older release: it has no effect on a member that already has data"]
        );
        assert!(raw.no_first_start.unwrap().starts_with("--discovery: v2 discovery was removed"));
        assert!(RawConfig::of(&["--proxy=on"]).no_first_start.is_some());
    }

    #[test]
    fn repeated_flags_combine_as_in_go() {
        let (raw, _) = RawConfig::read(&[
            "--listen-peer-urls=http://127.0.0.1:1,http://127.0.0.1:2",
            "--listen-peer-urls=http://127.0.0.1:1",
            "--listen-client-urls=",
            "--cors=http://a:1",
            "--cors=*",
            "--feature-gates=LeaseCheckpoint=true",
            "--feature-gates=CompactHashCheck=true",
            "--max-wals=0x10",
        ])
        .unwrap();
        assert_eq!(raw.list("listen-peer-urls").len(), 2);
        assert_eq!(raw.list("listen-client-urls"), ["http://localhost:2379"]);
        assert!(raw.is_set("listen-client-urls") && raw.list("listen-metrics-urls").is_empty());
        assert_eq!(raw.list("cors"), ["*", "http://a:1"]);
        assert_eq!(raw.text("feature-gates"), "LeaseCheckpoint=true,CompactHashCheck=true");
        assert_eq!(raw.text("max-wals"), "16");
    }

    #[test]
    fn the_environment_is_used_unless_a_flag_hides_it() {
        let (mut raw, _) = RawConfig::read(&["--name=y"]).unwrap();
        let variables: Vec<(String, String)> = [
            ("ETCD_NAME", ""),
            ("ETCD_DATA_DIR", "d"),
            ("ETCD_FOO", "1"),
            ("ETCD_WAL_DIR", ""),
            ("PATH", "p"),
            ("ETCD_VERSION", "3.5.0"),
            ("ETCD_PRE_VOTE", "f"),
        ]
        .iter()
        .map(|(key, value)| (key.to_string(), value.to_string()))
        .collect();
        let notes = raw.read_environment(&variables).unwrap();
        let pair = |key: &str, value: &str| (key.to_string(), value.to_string());
        let used = |(key, value)| EnvironmentNote::Used(key, value);
        let (version, image) = pair("ETCD_VERSION", "3.5.0");
        let expected = [
            EnvironmentNote::Special(version, image),
            used(pair("ETCD_DATA_DIR", "d")),
            EnvironmentNote::Shadowed("ETCD_NAME".into()),
            used(pair("ETCD_PRE_VOTE", "f")),
            EnvironmentNote::Unknown("ETCD_FOO=(not shown)".into()),
            EnvironmentNote::Unknown("ETCD_WAL_DIR=".into()),
        ];
        assert_eq!(notes, expected);
        assert_eq!((raw.text("data-dir"), raw.is_on("pre-vote")), ("d", false));
    }

    /// Images give the password of the user `root` to all processes in them, and the log told it to all its readers.
    #[test]
    fn passwords_in_the_environment_are_not_shown() {
        let (mut raw, _) = RawConfig::read(&[]).unwrap();
        let variables = [("ETCD_ROOT_PASSWORD", "a"), ("ETCD_DISCOVERY_PASSWORD", "b")]
            .map(|(key, value)| (key.to_string(), value.to_string()));
        let notes = raw.read_environment(&variables).unwrap();
        let expected = [
            EnvironmentNote::Used("ETCD_DISCOVERY_PASSWORD".into(), "(not shown)".into()),
            EnvironmentNote::Unknown("ETCD_ROOT_PASSWORD=(not shown)".into()),
        ];
        assert_eq!(notes, expected);
        assert_eq!(raw.text("discovery-password"), "b");
    }

    /// The old name won wherever both were there, even over the command line.
    #[test]
    fn variables_of_older_releases_give_way_to_the_names_of_today() {
        let (mut raw, _) = RawConfig::read(&["--max-learners=2"]).unwrap();
        let variables = [
            ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "3"),
            ("ETCD_CORRUPT_CHECK_TIME", "1s"),
            ("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "2s"),
            ("ETCD_EXPERIMENTAL_WARNING_APPLY_DURATION", "3s"),
            ("ETCD_UNSUPPORTED_ARCH", "arm64"),
        ]
        .map(|(key, value)| (key.to_string(), value.to_string()));
        let notes = raw.read_environment(&variables).unwrap();
        let unknown = |text: &str| EnvironmentNote::Unknown(text.into());
        assert!(notes.contains(&unknown("ETCD_EXPERIMENTAL_MAX_LEARNERS=(not shown)")));
        assert!(notes.contains(&unknown("ETCD_UNSUPPORTED_ARCH=(not shown)")));
        assert_eq!((raw.text("max-learners"), raw.text("corrupt-check-time")), ("2", "1000000000ns"));
        assert_eq!(raw.text("warning-apply-duration"), "3000000000ns");
    }

    /// Notes of a start with this command line and these variables, and the settings.
    fn started(arguments: &[&str], variables: &[(&str, &str)]) -> (Vec<EnvironmentNote>, RawConfig) {
        let mut raw = RawConfig::of(arguments);
        let variables: Vec<(String, String)> =
            variables.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        (raw.read_environment(&variables).unwrap(), raw)
    }

    /// kubeadm wrote `--experimental-initial-corrupt-check=true`. Beside it `ETCD_FEATURE_GATES` ended the start, and
    /// variables for other gates had no effect.
    #[test]
    fn gates_of_variables_and_of_the_command_line_add_up() {
        let (notes, raw) = started(
            &["--experimental-initial-corrupt-check=true"],
            &[
                ("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "true"),
                ("ETCD_FEATURE_GATES", "LeaseCheckpoint=true,InitialCorruptCheck=false"),
            ],
        );
        assert!(notes.iter().all(|note| matches!(note, EnvironmentNote::Used(..))), "{notes:?}");
        let config = crate::Config::check(raw).unwrap();
        assert_eq!(config.gates_given, "CompactHashCheck=true,InitialCorruptCheck=true,LeaseCheckpoint=true");
        let shadowed = [EnvironmentNote::Shadowed("ETCD_FEATURE_GATES".into())];
        let variables = [("ETCD_FEATURE_GATES", "LeaseCheckpoint=true")];
        assert_eq!(started(&["--feature-gates=CompactHashCheck=true"], &variables).0, shadowed);
    }

    /// The start ended with a complaint about a flag that nobody had given.
    #[test]
    fn a_flag_of_an_older_release_counts_more_than_the_variable_of_today() {
        let (notes, raw) = started(
            &["--experimental-watch-progress-notify-interval=5s"],
            &[("ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL", "10s")],
        );
        assert!(matches!(notes[..], [EnvironmentNote::Unknown(_)]), "{notes:?}");
        assert_eq!(raw.text("watch-progress-notify-interval"), "5000000000ns");
    }

    /// `ETCD_DEBUG=yes` of an image ended the start. etcd passes over variables that it does not know.
    #[test]
    fn variables_of_older_releases_that_cannot_be_read_are_passed_over() {
        let (notes, raw) = started(&[], &[("ETCD_DEBUG", "yes")]);
        assert_eq!(notes, [EnvironmentNote::Unknown("ETCD_DEBUG=(not shown)".into())]);
        assert_eq!(raw.text("log-level"), "info");
    }
}
