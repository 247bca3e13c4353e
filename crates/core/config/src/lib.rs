//! The configuration: flags, environment variables and configuration file as given ([`raw`]), and checked as
//! a whole ([`Config`]).
//!
//! What it must not know: files other than the configuration file, sockets, and a member's state.
//!
//! Reading order: `flags.rs` (the table), `value.rs` (one value), `raw.rs` (all values, not yet checked
//! together), `secrets.rs` (what of them may be shown), `file.rs` (the configuration file, on top of
//! `yaml.rs`), this file (the checked whole), `security.rs` and `protection.rs` (settings of TLS), `discovery.rs` (how founding
//! members find each other), `special.rs` (settings that are used in one place each), `setting.rs` (flags without a field),
//! `help.rs`, `show.rs` (prints the result, to compare it with etcd's).

#![allow(missing_docs, reason = "most fields are named after their flag")]

mod autopilot;
pub mod discovery;
mod error;
pub mod file;
pub mod flags;
pub mod help;
pub mod protection;
pub mod raw;
pub mod secrets;
pub mod security;
mod setting;
pub mod show;
pub mod space;
mod special;
pub mod value;
pub mod yaml;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

pub use autopilot::Autopilot;
use discovery::Discovery;
pub use error::{ConfigError, ValueError};
use raw::{RawConfig, Source};
use security::Security;
pub use setting::Setting;
use space::Space;
use special::Special;
use value::Address;

/// The sampling rate of traces is given in parts per million.
const TRACES_MAX: i64 = 1_000_000;

/// The shortest read and write time-out between members that etcd accepts.
pub const RAFT_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// How much history automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// There is no automatic compaction.
    Off,
    /// History of this length is kept.
    Periodic(Duration),
    /// This many revisions are kept.
    Revision(i64),
}

/// The settings of a member, each checked, and checked against each other.
#[derive(Clone, Debug)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// Whether `data_dir` was made from the name because none was given.
    pub data_dir_is_default: bool,
    pub wal_dir: Option<PathBuf>,
    pub listen_peer: Vec<Address>,
    pub listen_client: Vec<Address>,
    pub listen_client_http: Vec<Address>,
    pub listen_metrics: Vec<Address>,
    pub advertise_peer: Vec<Address>,
    pub advertise_client: Vec<Address>,
    /// The founding members that the flags list; empty when they are to be discovered.
    pub initial_cluster: String,
    pub initial_cluster_token: String,
    pub discovery: Discovery,
    pub is_existing: bool,
    pub heartbeat: Duration,
    pub election: Duration,
    pub election_tick_advance: bool,
    pub pre_vote: bool,
    pub snapshot_count: u64,
    pub snapshot_catchup_entries: u64,
    pub max_wals: u64,
    pub max_snapshots: u64,
    /// Bytes; `None` when there is no quota.
    pub quota: Option<u64>,
    pub quota_is_default: bool,
    pub max_request_bytes: u64,
    pub max_txn_ops: u64,
    pub max_concurrent_streams: u32,
    pub batch_interval: Duration,
    pub batch_limit: u64,
    /// How long a connection between members may be silent, and how long a write on it may take.
    pub raft_read_timeout: Duration,
    pub raft_write_timeout: Duration,
    pub keepalive_min_time: Duration,
    pub keepalive_interval: Duration,
    pub keepalive_timeout: Duration,
    /// The setting, or what is wrong with it: as in etcd that is reported at start, after the flags were
    /// verified.
    pub auto_compaction: Result<AutoCompaction, ConfigError>,
    pub compaction_batch_limit: u64,
    pub compaction_sleep: Duration,
    pub watch_progress_interval: Duration,
    /// Requests that take longer at apply are logged.
    pub slow_apply: Duration,
    /// Unary calls that take longer are logged.
    pub slow_call: Duration,
    pub max_learners: i64,
    pub no_fsync: bool,
    pub reuse_port: bool,
    pub cors: Vec<String>,
    pub host_whitelist: Vec<String>,
    /// Effective state of every gate, in the order of the table.
    pub gates: Vec<(&'static str, bool)>,
    /// The gates that were given, and those that `AllAlpha` or `AllBeta` set, as etcd lists them.
    pub gates_given: String,
    /// Minor version that is shown and stored: 5, 6 or 7.
    pub emulated_minor: u64,
    pub special: Special,
    pub autopilot: Autopilot,
    /// Everything as given. Other crates read it through [`Config::get`].
    raw: RawConfig,
}

impl Config {
    /// Checks the settings as a whole. The error is what etcd logs with `failed to verify flags`.
    pub fn check(raw: RawConfig) -> Result<Config, ConfigError> {
        let (urls, on) = (|name: &str| urls(&raw, name), |name: &str| raw.is_on(name));
        let (duration, uint) = (|name: &str| raw.duration(name), |name: &str| raw.uint(name));
        let int = |name: &str| value::parse_int(raw.text(name)).expect("checked when it was given");
        // In etcd's order, so that of several mistakes the same one is reported.
        check_urls(&raw).map_err(ConfigError::Urls)?;
        let initial_cluster = initial_cluster(&raw);
        let discovery = Discovery::check(&raw, &initial_cluster).map_err(ConfigError::Discovery)?;
        let (heartbeat, election) = (uint("heartbeat-interval"), uint("election-timeout"));
        check_timing(heartbeat, election).map_err(ConfigError::Timing)?;
        check_advertised(&raw)?;
        let gates = check_rest(&raw).map_err(ConfigError::Setting)?;
        let quota = int("quota-backend-bytes");
        let (name, data_dir) = (raw.text("name").to_string(), raw.text("data-dir"));
        let (progress, release) = (duration("watch-progress-notify-interval"), raw.text("emulated-version"));
        Ok(Config {
            data_dir: if data_dir.is_empty() { format!("{name}.etcd").into() } else { data_dir.into() },
            data_dir_is_default: data_dir.is_empty(),
            wal_dir: Some(raw.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from),
            listen_peer: urls("listen-peer-urls"),
            listen_client: urls("listen-client-urls"),
            listen_client_http: urls("listen-client-http-urls"),
            listen_metrics: urls("listen-metrics-urls"),
            advertise_peer: urls("initial-advertise-peer-urls"),
            advertise_client: urls("advertise-client-urls"),
            initial_cluster,
            initial_cluster_token: raw.text("initial-cluster-token").into(),
            discovery,
            is_existing: raw.text("initial-cluster-state") == "existing",
            heartbeat: Duration::from_millis(heartbeat),
            election: Duration::from_millis(election),
            election_tick_advance: on("initial-election-tick-advance"),
            pre_vote: on("pre-vote"),
            snapshot_count: or(uint("snapshot-count"), 10_000),
            snapshot_catchup_entries: or(uint("snapshot-catchup-entries"), 5000),
            max_wals: uint("max-wals"),
            max_snapshots: uint("max-snapshots"),
            quota: if quota < 0 { None } else { Some(or(quota as u64, 2 << 30)) },
            quota_is_default: quota == 0,
            max_request_bytes: uint("max-request-bytes"),
            max_txn_ops: uint("max-txn-ops"),
            max_concurrent_streams: uint("max-concurrent-streams") as u32,
            batch_interval: or(duration("backend-batch-interval"), Duration::from_millis(100)),
            batch_limit: or(int("backend-batch-limit").max(0) as u64, 10_000),
            raft_read_timeout: duration("raft-read-timeout").max(RAFT_TIMEOUT_MIN),
            raft_write_timeout: duration("raft-write-timeout").max(RAFT_TIMEOUT_MIN),
            keepalive_min_time: duration("grpc-keepalive-min-time"),
            keepalive_interval: duration("grpc-keepalive-interval"),
            keepalive_timeout: duration("grpc-keepalive-timeout"),
            auto_compaction: auto_compaction(&raw).map_err(ConfigError::Setting),
            compaction_batch_limit: or(int("compaction-batch-limit").max(0) as u64, 1000),
            compaction_sleep: or(duration("compaction-sleep-interval"), Duration::from_millis(10)),
            watch_progress_interval: or(progress, Duration::from_secs(600)).max(Duration::from_millis(100)),
            // Zero is no default here: as in etcd, every request is logged then.
            slow_apply: duration("warning-apply-duration"),
            slow_call: or(duration("warning-unary-request-duration"), Duration::from_millis(300)),
            max_learners: int("max-learners"),
            no_fsync: on("unsafe-no-fsync"),
            reuse_port: on("socket-reuse-port"),
            cors: raw.list("cors"),
            host_whitelist: raw.list("host-whitelist"),
            gates,
            gates_given: gates_given(raw.text("feature-gates")).map_err(ConfigError::Setting)?,
            emulated_minor: release.trim_start_matches("3.").parse().expect("one of the choices"),
            special: Special::of(&raw)?,
            autopilot: Autopilot::of(&raw),
            name,
            raw,
        })
    }

    /// The settings of automatic space management.
    pub fn space(&self) -> Space {
        Space::of(&self.raw)
    }

    /// The TLS settings for clients.
    pub fn client_security(&self) -> Security {
        Security::of_clients(&self.raw)
    }

    /// The TLS settings for peers.
    pub fn peer_security(&self) -> Security {
        Security::of_peers(&self.raw)
    }

    /// The TLS versions and cipher suites that may be used.
    pub fn tls_policy(&self) -> pki::suites::Policy {
        security::policy(&self.raw)
    }

    /// Why a member without data must not start with these settings.
    pub fn no_first_start(&self) -> Option<String> {
        self.raw.no_first_start.clone()
    }

    /// Whether a gate is on.
    pub fn gate(&self, name: &str) -> bool {
        self.gates.iter().any(|(gate, on)| *gate == name && *on)
    }

    /// Advertises this host where the member listens on all addresses and still has the default URL, under which
    /// no other machine finds it. Returns whether that was so anywhere.
    pub fn advertise_host(&mut self, host: IpAddr) -> bool {
        let peer = on_host(host, &self.listen_peer, &self.advertise_peer, "initial-advertise-peer-urls");
        let client = on_host(host, &self.listen_client, &self.advertise_client, "advertise-client-urls");
        let is_used = peer.is_some() || client.is_some();
        if let Some(url) = peer {
            // A list of this member alone was made from the old URL, or is the default.
            if self.initial_cluster == format!("{}={}", self.name, self.advertise_peer[0]) {
                self.initial_cluster = format!("{}={url}", self.name);
            }
            self.advertise_peer = vec![url];
        }
        if let Some(url) = client {
            self.advertise_client = vec![url];
        }
        is_used
    }
}

/// The URL to advertise instead of the default of this flag, if the first listener is on all addresses.
fn on_host(host: IpAddr, listen: &[Address], advertised: &[Address], flag: &str) -> Option<Address> {
    let ([given], Some(first)) = (advertised, listen.first()) else { return None };
    if given.to_string() != flags::known(flag).default || first.hostname() != "0.0.0.0" {
        return None;
    }
    let (_, port) = first.host.rsplit_once(':')?;
    let host = if host.is_ipv6() { format!("[{host}]") } else { host.to_string() };
    value::parse_url(&format!("{}://{host}:{port}", given.scheme)).ok()
}

/// The value, or the default if it is zero.
fn or<T: Default + PartialEq>(value: T, default: T) -> T {
    if value == T::default() { default } else { value }
}

/// The founding members: the list that was given or, if only the name of this member was given, this member
/// alone.
fn initial_cluster(raw: &RawConfig) -> String {
    if discovery::replaces_default(raw) {
        return String::new();
    }
    let (given, name) = (raw.text("initial-cluster"), raw.text("name"));
    let is_default = |flag: &str| flags::find(flag).is_some_and(|flag| raw.text(flag.name) == flag.default);
    if !is_default("initial-cluster") || is_default("name") {
        return given.to_string();
    }
    let name = if name.is_empty() { "default" } else { name };
    let urls = raw.list("initial-advertise-peer-urls");
    urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}

fn urls(raw: &RawConfig, name: &str) -> Vec<Address> {
    raw.list(name).iter().map(|url| value::parse_url(url).expect("checked when it was given")).collect()
}

/// Effective gates: what was given, else what `AllAlpha` or `AllBeta` set for their stage, else the default.
fn gates(given: &str) -> Result<Vec<(&'static str, bool)>, String> {
    let given = value::parse_gates(given)?;
    let said = |name: &str| given.iter().rev().find(|(gate, _)| gate == name).map(|(_, on)| *on);
    let gates: Vec<_> = flags::GATES
        .iter()
        .map(|(name, stage, default)| {
            let by_stage = said(if *stage == "ALPHA" { "AllAlpha" } else { "AllBeta" });
            (*name, said(name).or(by_stage).unwrap_or(*default))
        })
        .collect();
    let is_on = |name: &str| gates.iter().any(|(gate, on)| *gate == name && *on);
    if is_on("LeaseCheckpointPersist") && !is_on("LeaseCheckpoint") {
        return Err(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
                .into(),
        );
    }
    Ok(gates)
}

fn gates_given(text: &str) -> Result<String, String> {
    let mut given = BTreeMap::new();
    for (name, on) in value::parse_gates(text)? {
        let stage = name.strip_prefix("All").map(str::to_uppercase);
        let of_stage = flags::GATES
            .iter()
            .filter(|(gate, of, _)| Some(*of) == stage.as_deref() && !gate.starts_with("All"));
        for (gate, ..) in of_stage {
            given.entry(gate.to_string()).or_insert(on);
        }
        given.insert(name, on);
    }
    Ok(given.iter().map(|(name, on)| format!("{name}={on}")).collect::<Vec<_>>().join(","))
}

/// Checks the settings of the logger. This comes first, because everything else that is wrong goes to that
/// logger.
pub fn check_logging(raw: &RawConfig) -> Result<(), ConfigError> {
    check_log_settings(raw).map_err(ConfigError::Logging)
}

fn check_log_settings(raw: &RawConfig) -> Result<(), String> {
    match raw.text("logger") {
        "zap" => {}
        // The default of 3.4: unit files that name it keep working.
        "capnslog" => {}
        other => return Err(format!("unknown logger option {other:?}")),
    }
    match raw.text("log-format") {
        "" | "json" | "console" => {}
        other => return Err(format!("unknown log format: {other}, supported values json, console")),
    }
    let mut outputs = raw.list("log-outputs");
    outputs.sort_unstable();
    outputs.dedup();
    if outputs.len() > 1 && outputs.iter().any(|output| output == "default") {
        return Err("multi logoutput for \"default\" is not supported yet".into());
    }
    if outputs.len() > 1 && outputs.iter().any(|output| output == "systemd/journal") {
        return Err(format!(
            "running with systemd/journal but other '--log-outputs' values ([{}]) are configured with 'default'; \
             override 'default' value with something else",
            outputs.iter().map(|output| format!("{output:?}")).collect::<Vec<_>>().join(" ")
        ));
    }
    Ok(())
}

/// Listeners need an IP address or `localhost`, because any other name may belong to another machine.
/// Advertised URLs need a host.
fn check_urls(raw: &RawConfig) -> Result<(), String> {
    if raw.text("discovery-fallback") == "proxy" {
        return Err(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"".into()
        );
    }
    for name in ["listen-peer-urls", "listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"] {
        for url in urls(raw, name).iter().filter(|url| !url.is_unix()) {
            let host = url.hostname();
            if host != "localhost" && host.parse::<std::net::IpAddr>().is_err() {
                return Err(format!("expected IP in URL for binding ({url})"));
            }
        }
    }
    for (name, form) in [
        ("initial-advertise-peer-urls", "\"host:port\""),
        (
            "advertise-client-urls",
            "in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\"",
        ),
    ] {
        if let Some(url) = urls(raw, name).iter().find(|url| !url.is_unix() && url.hostname().is_empty()) {
            return Err(format!(
                "--{name} {:?} must be {form} (unexpected empty host ({url}))",
                raw.text(name)
            ));
        }
    }
    Ok(())
}

fn check_advertised(raw: &RawConfig) -> Result<(), ConfigError> {
    // A configuration file need not set the second one: the default is advertised then.
    let is_by_hand = raw.source("listen-client-urls").is_some_and(|source| source != Source::File);
    if is_by_hand && !raw.is_set("advertise-client-urls") {
        return Err(ConfigError::NotAdvertised);
    }
    Ok(())
}

/// The checks that follow those of URLs, discovery and timing. Returns the feature gates.
fn check_rest(raw: &RawConfig) -> Result<Vec<(&'static str, bool)>, String> {
    match raw.text("auto-compaction-mode") {
        "periodic" | "revision" => {}
        "" => return Err("undefined auto-compaction-mode".into()),
        other => return Err(format!("unknown auto-compaction-mode {other:?}")),
    }
    let rate = value::parse_int(raw.text("distributed-tracing-sampling-rate"))?;
    if raw.is_on("enable-distributed-tracing") && !(0..=TRACES_MAX).contains(&rate) {
        let bound = if rate < 0 { "positive".to_string() } else { format!("less than {TRACES_MAX}") };
        return Err(format!(
            "distributed tracing configurition is not valid: (tracing sampling rate must be {bound})"
        ));
    }
    let gates = gates(raw.text("feature-gates"))?;
    let interval = value::parse_duration_signed(raw.text("compact-hash-check-time"))?;
    if interval <= 0 {
        let sign = if interval < 0 { "-" } else { "" };
        let shown = gotext::quantity::duration(Duration::from_nanos(interval.unsigned_abs()));
        return Err(format!("--compact-hash-check-time must be >0 (set to {sign}{shown})"));
    }
    for flag in [
        "proposal-batch-interval",
        "scrub-interval",
        "hash-check-interval",
        "autopilot-min-history",
        "autopilot-promote-after",
    ] {
        if value::parse_duration_signed(raw.text(flag))? < 0 {
            return Err(format!("--{flag} must not be negative (set to {})", raw.text(flag)));
        }
    }
    check_tls_versions(raw)?;
    Ok(gates)
}

fn check_timing(heartbeat: u64, election: u64) -> Result<(), String> {
    if heartbeat == 0 {
        return Err("--heartbeat-interval must be >0 (set to 0ms)".into());
    }
    if election == 0 {
        return Err("--election-timeout must be >0 (set to 0ms)".into());
    }
    if heartbeat.saturating_mul(5) > election {
        return Err(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > 50_000 {
        return Err(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than 50000ms"
        ));
    }
    Ok(())
}

/// What `--auto-compaction-retention` means in the given mode. etcd reads it only at start, after it has
/// verified the flags.
fn auto_compaction(raw: &RawConfig) -> Result<AutoCompaction, String> {
    let retention = match raw.text("auto-compaction-retention") {
        "" => "0",
        given => given,
    };
    // Unlike the numbers of other flags, this one is always decimal.
    let number = retention.parse::<i64>().ok().filter(|number| *number >= 0).map(i64::cast_unsigned);
    let duration = || {
        let nanos = gotext::quantity::parse_duration(retention)
            .map_err(|why| format!("error parsing CompactionRetention: {why}"))?;
        Ok::<u64, String>(nanos.max(0).cast_unsigned())
    };
    let is_periodic = raw.text("auto-compaction-mode") == "periodic";
    // In revision mode a duration counts as its number of nanoseconds. Hardly anybody means that, but etcd
    // does the same.
    let kept = match number {
        Some(hours) if is_periodic => hours.saturating_mul(3600 * 1_000_000_000),
        Some(revisions) => revisions,
        None => duration()?,
    };
    Ok(match kept {
        0 => AutoCompaction::Off,
        nanos if is_periodic => AutoCompaction::Periodic(Duration::from_nanos(nanos)),
        revisions => AutoCompaction::Revision(i64::try_from(revisions).unwrap_or(i64::MAX)),
    })
}

/// TLS versions are validated even when TLS is off.
fn check_tls_versions(raw: &RawConfig) -> Result<(), String> {
    let order = |name: &str| match raw.text(name) {
        "" => Ok(None),
        "TLS1.2" => Ok(Some(2)),
        "TLS1.3" => Ok(Some(3)),
        other => Err(format!("unexpected TLS version {other:?} (must be one of: TLS1.2, TLS1.3)")),
    };
    let (min, max) = (order("tls-min-version")?, order("tls-max-version")?);
    if min == Some(3) && !raw.text("cipher-suites").is_empty() {
        return Err("cipher suites cannot be configured when only TLS1.3 is enabled".into());
    }
    if min.zip(max).is_some_and(|(min, max)| min > max) {
        let (min, max) = (raw.text("tls-min-version"), raw.text("tls-max-version"));
        return Err(format!("min version ({min}) is greater than max version ({max})"));
    }
    Ok(())
}

#[doc(hidden)] // for tests; a feature would make them compile the crate again
impl Config {
    /// The configuration that a command line results in.
    pub fn of(arguments: &[&str]) -> Result<Config, String> {
        Ok(Config::check(RawConfig::of(arguments))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_a_lone_member() {
        let config = Config::of(&[]).unwrap();
        assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
        assert_eq!(config.initial_cluster, "default=http://localhost:2380");
        assert_eq!(
            (config.quota, config.batch_limit, config.snapshot_count),
            (Some(2 << 30), 10_000, 10_000)
        );
        assert!(config.gate("FastLeaseKeepAlive") && !config.gate("LeaseCheckpoint"));
    }

    /// `localhost` was advertised, where no other machine found the member.
    #[test]
    fn the_address_of_the_machine_replaces_the_default_url_only() {
        let urls = |arguments: &[&str], host: &str| {
            let mut config = Config::of(arguments).unwrap();
            let is_used = config.advertise_host(host.parse().unwrap());
            let [peer, client] =
                [&config.advertise_peer, &config.advertise_client].map(|urls| urls[0].to_string());
            (is_used, peer, client, config.initial_cluster)
        };
        let (peers, clients) =
            ("--listen-peer-urls=http://0.0.0.0:5", "--listen-client-urls=https://0.0.0.0:6");
        let (default, local) = ("--advertise-client-urls=http://localhost:2379", "http://localhost:2379");
        assert_eq!(
            urls(&["--name=m", peers, clients, default], "10.0.0.1"),
            (true, "http://10.0.0.1:5".into(), "http://10.0.0.1:6".into(), "m=http://10.0.0.1:5".into())
        );
        assert_eq!(
            urls(&[peers], "fd00::1"),
            (true, "http://[fd00::1]:5".into(), local.into(), "default=http://[fd00::1]:5".into())
        );
        let list = "--initial-cluster=m=http://localhost:2380,n=http://10.0.0.2:5";
        assert_eq!(urls(&["--name=m", peers, list], "10.0.0.1").3, list[18..]);
        let (given, one) =
            ("--initial-advertise-peer-urls=http://a:2380", "--listen-client-urls=http://127.0.0.1:6");
        assert_eq!(
            urls(&["--name=m", peers, given, one, default], "10.0.0.1"),
            (false, "http://a:2380".into(), local.into(), "m=http://a:2380".into())
        );
    }

    #[test]
    fn snapshot_counts_of_0_are_the_defaults() {
        let config = Config::of(&["--snapshot-count=0", "--snapshot-catchup-entries=0"]).unwrap();
        assert_eq!((config.snapshot_count, config.snapshot_catchup_entries), (10_000, 5000));
    }

    /// Who wanted every request in the log got those above 100 ms.
    #[test]
    fn a_limit_of_0_for_slow_requests_is_no_default() {
        let limit = |arguments: &[&str]| Config::of(arguments).unwrap().slow_apply;
        assert_eq!(limit(&["--warning-apply-duration=0"]), Duration::ZERO);
        assert_eq!(limit(&[]), Duration::from_millis(100));
    }

    #[test]
    fn time_outs_between_members_have_a_lower_bound() {
        let config = Config::of(&["--raft-read-timeout=1s", "--raft-write-timeout=30s"]).unwrap();
        assert_eq!((config.raft_read_timeout.as_secs(), config.raft_write_timeout.as_secs()), (5, 30));
    }

    #[test]
    fn settings_that_do_not_fit_are_refused_in_etcds_words() {
        for (arguments, text) in [
            (
                vec!["--listen-peer-urls=http://example.com:2380"],
                "expected IP in URL for binding (http://example.com:2380)",
            ),
            (
                vec!["--heartbeat-interval=300"],
                "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]",
            ),
            (
                vec!["--election-timeout=50001"],
                "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
            ),
            (
                vec!["--listen-client-urls=http://127.0.0.1:1"],
                "--advertise-client-urls is required when --listen-client-urls is set explicitly",
            ),
            (vec!["--auto-compaction-mode=foo"], "unknown auto-compaction-mode \"foo\""),
            (vec!["--tls-min-version=x"], "unexpected TLS version \"x\" (must be one of: TLS1.2, TLS1.3)"),
        ] {
            assert_eq!(Config::of(&arguments).unwrap_err(), text);
        }
        assert!(Config::of(&["--feature-gates=LeaseCheckpointPersist=true"]).is_err());
        let given = |text: &str| Config::of(&[&format!("--feature-gates={text}")]).unwrap().gates_given;
        assert_eq!(
            given("LeaseCheckpoint=T,CompactHashCheck=0"),
            "CompactHashCheck=false,LeaseCheckpoint=true"
        );
        assert_eq!(
            given("AllBeta=false"),
            "AllBeta=false,FastLeaseKeepAlive=false,TxnModeWriteWithSharedBuffer=false"
        );
    }

    #[test]
    fn retention_counts_hours_durations_or_revisions() {
        let mode = |mode: &str, keep: &str| {
            Config::of(&[
                &format!("--auto-compaction-mode={mode}"),
                &format!("--auto-compaction-retention={keep}"),
            ])
            .and_then(|config| Ok(config.auto_compaction?))
        };
        assert_eq!(mode("periodic", "2"), Ok(AutoCompaction::Periodic(Duration::from_secs(7200))));
        assert_eq!(mode("periodic", "5m"), Ok(AutoCompaction::Periodic(Duration::from_secs(300))));
        assert_eq!(mode("revision", "1000"), Ok(AutoCompaction::Revision(1000)));
        assert_eq!(mode("revision", "0"), Ok(AutoCompaction::Off));
        assert_eq!(mode("periodic", ""), Ok(AutoCompaction::Off));
        assert_eq!(mode("revision", "1us"), Ok(AutoCompaction::Revision(1000)));
        assert!(mode("revision", "x").is_err() && mode("periodic", "-1x").is_err());
    }
}
