//! The configuration of a member, as far as it can be seen from outside.
//!
//! Mainstay reports its effective settings. Upstream etcd shows only its command line, so what it takes from the
//! environment or from a configuration file stays unknown.

use std::path::Path;
use std::time::Duration;

use gotext::{number, quantity};

use super::pages::Pages;

/// A setting that should be equal on all members. Flags that depend on each other form one setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    Timeouts,
    MaxRequestBytes,
    MaxTxnOps,
    PreVote,
    Compaction,
    NoFsync,
}

/// The value of a setting, in a form that is equal for equivalent spellings. Of two values, the greater one is the
/// more permissive or the safer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Timeouts { election_ms: i64, heartbeat_ms: i64 },
    MaxRequestBytes(i64),
    MaxTxnOps(i64),
    PreVote(bool),
    Compaction(AutoCompaction),
    Fsync(bool),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AutoCompaction {
    Off,
    Revisions(i64),
    Periodic(Duration),
}

/// Where a member stores its data. Paths may be relative to its working directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Directories {
    pub(crate) data: String,
    pub(crate) wal: Option<String>,
}

impl Directories {
    /// The path of the WAL directory below `member`, if it is there and therefore moves with it.
    pub(crate) fn nested_wal(&self) -> Option<String> {
        // Joining gives relative paths the same first component, with or without a leading `./`.
        let (wal, data) = (Path::new(".").join(self.wal.as_ref()?), Path::new(".").join(&self.data));
        Some(wal.strip_prefix(data.join("member")).ok()?.display().to_string())
    }
}

impl Setting {
    pub(crate) const ALL: [Setting; 6] = [
        Setting::Timeouts,
        Setting::MaxRequestBytes,
        Setting::MaxTxnOps,
        Setting::PreVote,
        Setting::Compaction,
        Setting::NoFsync,
    ];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Setting::Timeouts => "raft timeouts",
            Setting::MaxRequestBytes => "request size limits",
            Setting::MaxTxnOps => "transaction size limits",
            Setting::PreVote => "pre-vote settings",
            Setting::Compaction => "auto-compaction settings",
            Setting::NoFsync => "fsync settings",
        }
    }

    /// Its flags, with their defaults in etcd 3.5 to 3.7.
    fn flags(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Setting::Timeouts => &[("election-timeout", "1000"), ("heartbeat-interval", "100")],
            Setting::MaxRequestBytes => &[("max-request-bytes", "1572864")],
            Setting::MaxTxnOps => &[("max-txn-ops", "128")],
            Setting::PreVote => &[("pre-vote", "true")],
            Setting::Compaction => {
                &[("auto-compaction-retention", "0"), ("auto-compaction-mode", "periodic")]
            }
            Setting::NoFsync => &[("unsafe-no-fsync", "false")],
        }
    }

    /// `texts` are the values of [`Setting::flags`].
    fn parse(self, texts: &[&str]) -> Option<Value> {
        let number = |at: usize| number::parse_int(texts[at], 0).ok();
        let is_on = matches!(texts[0], "1" | "t" | "T" | "true" | "True" | "TRUE");
        Some(match self {
            Setting::Timeouts => Value::Timeouts { election_ms: number(0)?, heartbeat_ms: number(1)? },
            Setting::MaxRequestBytes => Value::MaxRequestBytes(number(0)?),
            Setting::MaxTxnOps => Value::MaxTxnOps(number(0)?),
            Setting::PreVote => Value::PreVote(is_on),
            Setting::Compaction => Value::Compaction(AutoCompaction::parse(texts[0], texts[1])?),
            Setting::NoFsync => Value::Fsync(!is_on),
        })
    }
}

impl AutoCompaction {
    fn parse(retention: &str, mode: &str) -> Option<AutoCompaction> {
        let period = match retention.parse::<u32>() {
            Ok(revisions @ 1..) if mode == "revision" => {
                return Some(AutoCompaction::Revisions(revisions.into()));
            }
            Ok(hours) => Duration::from_secs(u64::from(hours) * 3600),
            Err(_) if retention.is_empty() => Duration::ZERO,
            Err(_) => Duration::from_nanos(quantity::parse_duration(retention).ok()?.max(0).unsigned_abs()),
        };
        Some(match period {
            Duration::ZERO => AutoCompaction::Off,
            // etcd takes a duration in this mode for its number of nanoseconds.
            _ if mode == "revision" => AutoCompaction::Revisions(i64::try_from(period.as_nanos()).ok()?),
            _ => AutoCompaction::Periodic(period),
        })
    }
}

impl Value {
    /// The flags that select this value.
    pub(crate) fn flags(self) -> Vec<String> {
        let compaction = |mode: &str, retention: String| {
            vec![format!("--auto-compaction-mode={mode}"), format!("--auto-compaction-retention={retention}")]
        };
        match self {
            Value::Timeouts { election_ms, heartbeat_ms } => {
                vec![
                    format!("--heartbeat-interval={heartbeat_ms}"),
                    format!("--election-timeout={election_ms}"),
                ]
            }
            Value::MaxRequestBytes(bytes) => vec![format!("--max-request-bytes={bytes}")],
            Value::MaxTxnOps(operations) => vec![format!("--max-txn-ops={operations}")],
            Value::PreVote(is_on) => vec![format!("--pre-vote={is_on}")],
            Value::Fsync(is_on) => vec![format!("--unsafe-no-fsync={}", !is_on)],
            Value::Compaction(AutoCompaction::Off) => vec!["--auto-compaction-retention=0".to_owned()],
            Value::Compaction(AutoCompaction::Revisions(count)) => compaction("revision", count.to_string()),
            Value::Compaction(AutoCompaction::Periodic(time)) => {
                compaction("periodic", quantity::duration(time))
            }
        }
    }
}

impl Pages {
    /// The value of a flag on the member's command line. With a configuration file, flags are ignored.
    pub(crate) fn flag(&self, name: &str) -> Option<&str> {
        let words = self.vars.as_ref()?.cmdline.get(1..)?;
        if find_flag(words, "config-file").is_some_and(|file| !file.is_empty()) {
            return None;
        }
        find_flag(words, name)
    }

    /// Whether the command line has any flag of this setting.
    pub(crate) fn has_flag_for(&self, setting: Setting) -> bool {
        setting.flags().iter().any(|(flag, _)| self.flag(flag).is_some())
    }

    /// The value that the member reports, or that its command line sets.
    pub(crate) fn setting(&self, setting: Setting) -> Option<Value> {
        let is_known = self.mainstay.is_some() || self.has_flag_for(setting);
        is_known.then(|| self.setting_or_default(setting))?
    }

    /// Like [`Pages::setting`], but a member that is configured by flags is assumed to use the default for an absent one.
    pub(crate) fn assumed_setting(&self, setting: Setting) -> Option<Value> {
        let uses_flags =
            ["name", "data-dir", "listen-client-urls"].iter().any(|flag| self.flag(flag).is_some());
        self.setting(setting).or_else(|| uses_flags.then(|| self.setting_or_default(setting))?)
    }

    fn setting_or_default(&self, setting: Setting) -> Option<Value> {
        let text = |(flag, default): &(&str, &'static str)| match &self.mainstay {
            Some(own) => own.settings.get(*flag).map(String::as_str),
            None => self.flag(flag).or(Some(default)),
        };
        setting.parse(&setting.flags().iter().map(text).collect::<Option<Vec<&str>>>()?)
    }

    /// Its `--initial-advertise-peer-urls`, if that is visible and was set.
    pub(crate) fn configured_peer_urls(&self) -> Option<&str> {
        const FLAG: &str = "initial-advertise-peer-urls";
        let reported = self.mainstay.as_ref().and_then(|own| own.settings.get(FLAG)).map(String::as_str);
        reported.or_else(|| self.flag(FLAG)).filter(|urls| !["", "http://localhost:2380"].contains(urls))
    }

    pub(crate) fn directories(&self) -> Option<Directories> {
        if let Some(own) = &self.mainstay {
            return Some(Directories { data: own.data_dir.clone(), wal: own.wal_dir.clone() });
        }
        let path = |flag: &str| self.flag(flag).filter(|path| !path.is_empty()).map(str::to_owned);
        Some(Directories { data: path("data-dir")?, wal: path("wal-dir") })
    }
}

/// The last value of a flag, by the rules of Go's `flag` package. A switch without a value yields `true`.
fn find_flag<'a>(words: &'a [String], name: &str) -> Option<&'a str> {
    let value_at = |at: usize| {
        let rest = words[at].strip_prefix('-')?.trim_start_matches('-').strip_prefix(name)?;
        if !rest.is_empty() {
            return rest.strip_prefix('=');
        }
        Some(words.get(at + 1).map(String::as_str).filter(|next| !next.starts_with('-')).unwrap_or("true"))
    };
    (0..words.len()).rev().find_map(value_at)
}

#[cfg(test)]
mod tests {
    use super::super::pages::Vars;
    use super::*;

    fn upstream(cmdline: &str) -> Pages {
        let cmdline = cmdline.split(' ').map(str::to_owned).collect();
        Pages { vars: Some(Vars { cmdline, ..Vars::default() }), ..Pages::default() }
    }

    #[test]
    fn equivalent_spellings_are_equal() {
        let compaction = |cmdline: &str| upstream(cmdline).setting(Setting::Compaction);
        let hour = Some(Value::Compaction(AutoCompaction::Periodic(Duration::from_secs(3600))));
        assert_eq!(compaction("etcd --auto-compaction-retention 1"), hour);
        assert_eq!(compaction("etcd -auto-compaction-retention=5 -auto-compaction-retention=60m"), hour);
        let no_fsync = upstream("etcd --unsafe-no-fsync --name a").setting(Setting::NoFsync);
        assert_eq!(no_fsync, Some(Value::Fsync(false)));
    }

    #[test]
    fn a_default_is_assumed_only_for_a_member_that_is_configured_by_flags() {
        let assumed = |cmdline: &str| upstream(cmdline).assumed_setting(Setting::MaxTxnOps);
        assert_eq!(assumed("etcd --name=a"), Some(Value::MaxTxnOps(128)));
        assert_eq!(assumed("etcd"), None);
        assert_eq!(assumed("etcd --name=a --max-txn-ops=5 --config-file etcd.yaml"), None);
        assert_eq!(upstream("etcd --name=a").setting(Setting::MaxTxnOps), None);
    }
}
