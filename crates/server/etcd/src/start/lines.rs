//! Log lines of start and stop, in etcd's words and order.

use std::io::ErrorKind;
use std::thread;
use std::time::Duration;

use api::ids;
use config::discovery::Discovery;
use config::{AutoCompaction, Config, flag, value};
use etcdserver::bootstrap::Report;
use etcdserver::membership::Cluster;
use gotext::{os_words, quantity};
use telemetry::logging::{Field, Level, Logger};
use telemetry::system::go_arch;
use transport::listen::MaybeTlsListener;

use super::{initial, local};
use crate::member::handle::Shared;

/// The URLs as the user gave them.
pub(super) fn texts(urls: &[config::value::Address]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

/// Warns about settings that are not recommended.
pub(crate) fn say_advice(config: &Config, logger: &Logger) {
    if config.listen_client_http.is_empty() {
        logger.warn(
            "Running http and grpc server on single port. This is not recommended for production.",
            &[],
        );
    }
    if config.gate("LeaseCheckpoint") && !config.gate("LeaseCheckpointPersist") {
        logger.warn(
            "Detected that checkpointing is enabled without persistence. Consider enabling feature gate \
             LeaseCheckpointPersist",
            &[],
        );
    }
    let retention = config.get(flag!("auto-compaction-retention")).text();
    if let Ok(AutoCompaction::Revision(revisions)) = config.auto_compaction
        && retention.parse::<i64>().is_err()
    {
        logger.warn(
            "--auto-compaction-retention is a duration, but revision mode keeps one revision for each nanosecond of it \
             and may never compact; give a number of revisions, or set --auto-compaction-mode=periodic",
            &[("auto-compaction-retention", retention.into()), ("retained-revisions", revisions.into())],
        );
    }
    if config.name == "default" {
        logger.warn(
            "it isn't recommended to use default name, please set a value for --name. Note that etcd might run into \
             issue when multiple members have the same default name",
            &[("name", "default".into())],
        );
    }
}

/// Logs what the data directory is, and unknown files in it. Ends the process if no member can start there.
pub(super) fn say_directory(config: &Config, logger: &Logger) {
    let dir = config.data_dir.display().to_string();
    if config.data_dir_is_default {
        logger.warn("'data-dir' was empty; using default", &[("data-dir", (&dir).into())]);
    }
    let names = names_in(&config.data_dir).unwrap_or_else(|why| {
        logger.fatal("failed to list data directory", &[("dir", (&dir).into()), ("error", why.into())])
    });
    // As in etcd, `fixtures` is among these, which holds the member's self-signed certificates.
    for name in names.iter().filter(|name| !matches!(name.as_str(), MEMBER | PROXY)) {
        let fields = [("filename", name.into()), ("data-dir", (&dir).into())];
        logger.warn("found invalid file under data directory", &fields);
    }
    let kind = kind_of(&names).unwrap_or_else(|why| logger.fatal(why, &[]));
    let text = match kind {
        EMPTY => "Initialize and start etcd server",
        _ => "server has already been initialized",
    };
    logger.info(text, &[("data-dir", dir.into()), ("dir-type", kind.into())]);
    if kind == PROXY {
        // Its clients would get the answers of an empty store. The exit code is that of a panic in Go.
        let fields = [("dir-type", kind.into())];
        logger.named("", Level::Panic, "v2 http proxy has already been deprecated in 3.6", &fields);
        telemetry::logging::exit(2);
    }
}

/// What a data directory can be. Two of these are also the names of what is in it.
const MEMBER: &str = "member";
const PROXY: &str = "proxy";
const EMPTY: &str = "empty";

/// What a data directory with these names in it is. The error is etcd's text.
fn kind_of(names: &[String]) -> Result<&'static str, &'static str> {
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    match (has(MEMBER), has(PROXY)) {
        (true, true) => Err("invalid datadir; both member and proxy directories exist"),
        (true, false) => Ok(MEMBER),
        (false, true) => Ok(PROXY),
        (false, false) => Ok(EMPTY),
    }
}

/// The names in the data directory, sorted. The error is Go's text.
fn names_in(data_dir: &std::path::Path) -> Result<Vec<String>, String> {
    let entries = match std::fs::read_dir(data_dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => {
            let doing = if error.kind() == ErrorKind::NotADirectory { "readdirent" } else { "open" };
            return Err(format!("{doing} {}: {}", data_dir.display(), os_words(&error)));
        }
    };
    let names = entries.filter_map(Result::ok).map(|entry| entry.file_name().to_string_lossy().into_owned());
    let mut names: Vec<String> = names.collect();
    names.sort();
    Ok(names)
}

/// Logs what bootstrap has found.
pub(super) fn say_bootstrap(logger: &Logger, db_path: String, took: Duration, report: &Report) {
    logger.info("opened backend db", &[("path", db_path.into()), ("took", took.into())]);
    logger.info("restore consistentIndex", &[("index", report.consistent_index.into())]);
    for warning in &report.warnings {
        logger.warn(warning, &[]);
    }
    if report.snapshot_index > 0 {
        let is_replaced = report.swapped_database.is_some();
        logger.info(
            if is_replaced { "Recovering from snapshot backend" } else { "Skipping snapshot backend" },
            &[
                ("consistent-index", report.consistent_index.into()),
                ("snapshot-index", report.snapshot_index.into()),
            ],
        );
    }
    for stage in ["bootstrapping cluster", "bootstrapping storage", "bootstrapping raft"] {
        logger.info(stage, &[]);
    }
    let [member, cluster] = [
        ("local-member-id", ids::hex(report.member_id).to_string().into()),
        ("cluster-id", ids::hex(report.cluster_id).to_string().into()),
    ];
    if report.is_new {
        logger.info("starting local member", &[member, cluster]);
    } else {
        logger.info(
            "restarting local member",
            &[cluster, member, ("commit-index", report.commit_index.into())],
        );
    }
    logger.info("bootstrap successfully", &[]);
}

/// Costs that bcrypt accepts, and the default that replaces any other value.
const BCRYPT_COSTS: std::ops::RangeInclusive<u64> = 4..=31;
const BCRYPT_COST_DEFAULT: u32 = 10;

/// The bcrypt cost for hashes of passwords.
pub(super) fn bcrypt_cost(config: &Config) -> u32 {
    let given = Some(config.special.bcrypt_cost).filter(|cost| BCRYPT_COSTS.contains(cost));
    given.map_or(BCRYPT_COST_DEFAULT, |cost| cost as u32)
}

/// Warns about a cost that bcrypt does not accept.
pub(super) fn say_bcrypt_cost(config: &Config, logger: &Logger) {
    let given = config.special.bcrypt_cost;
    if BCRYPT_COSTS.contains(&given) {
        return;
    }
    logger.warn(
        "use default bcrypt cost instead of the invalid given cost",
        &[
            ("min-cost", (*BCRYPT_COSTS.start()).into()),
            ("max-cost", (*BCRYPT_COSTS.end()).into()),
            ("default-cost", BCRYPT_COST_DEFAULT.into()),
            ("given-cost", given.into()),
        ],
    );
}

/// What etcd recommends: the largest quota and request, and the shortest time between progress notifications.
const QUOTA_MAX: u64 = 8 << 30;
const REQUEST_BYTES_MAX: u64 = 10 << 20;
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Warns about limits that are beyond what etcd recommends.
pub(super) fn say_limits(config: &Config, logger: &Logger) {
    let request = config.max_request_bytes;
    if request > REQUEST_BYTES_MAX {
        logger.warn(
            "exceeded recommended request limit",
            &[
                ("max-request-bytes", request.into()),
                ("max-request-size", quantity::bytes(request).into()),
                ("recommended-request-bytes", REQUEST_BYTES_MAX.into()),
                ("recommended-request-size", quantity::bytes(REQUEST_BYTES_MAX).into()),
            ],
        );
    }
    let interval = config.get(flag!("watch-progress-notify-interval")).duration();
    if !interval.is_zero() && interval < PROGRESS_INTERVAL_MIN {
        logger.warn(
            "adjusting watch progress notify interval to minimum period",
            &[("min-watch-progress-notify-interval", PROGRESS_INTERVAL_MIN.into())],
        );
    }
}

/// Logs options of listening sockets that are not the default.
pub(super) fn say_socket_options(config: &Config, logger: &Logger) {
    let (address, port) = (config.get(flag!("socket-reuse-address")).is_on(), config.reuse_port);
    if address || port {
        let fields = [("reuse-address", address.into()), ("reuse-port", port.into())];
        logger.info("configuring socket options", &fields);
    }
}

/// Logs the quota.
pub(super) fn say_quota(config: &Config, logger: &Logger) {
    let Some(quota) = config.quota else {
        logger.info(
            "disabled backend quota",
            &[("quota-name", "v3-applier".into()), ("quota-size-bytes", (-1i64).into())],
        );
        return;
    };
    let fields: [Field<'_>; 3] = [
        ("quota-name", "v3-applier".into()),
        ("quota-size-bytes", quota.into()),
        ("quota-size", quantity::bytes(quota).into()),
    ];
    if quota > QUOTA_MAX {
        let mut fields = fields.to_vec();
        fields.push(("quota-maximum-size-bytes", QUOTA_MAX.into()));
        fields.push(("quota-maximum-size", quantity::bytes(QUOTA_MAX).into()));
        logger.warn("quota exceeds the maximum value", &fields);
    }
    if config.quota_is_default {
        logger.info("enabled backend quota with default value", &fields);
    } else {
        logger.info("enabled backend quota", &fields);
    }
}

/// Logs that 0 stands for the default.
fn say_snapshot_counts(config: &Config, logger: &Logger) {
    if config.get(flag!("snapshot-count")).uint() == 0 {
        logger.info(
            "updating snapshot-count to default",
            &[
                ("given-snapshot-count", 0u64.into()),
                ("updated-snapshot-count", config.snapshot_count.into()),
            ],
        );
    }
    if config.get(flag!("snapshot-catchup-entries")).uint() == 0 {
        logger.info(
            "updating snapshot catch-up entries to default",
            &[
                ("given-snapshot-catchup-entries", 0u64.into()),
                ("updated-snapshot-catchup-entries", config.snapshot_catchup_entries.into()),
            ],
        );
    }
}

/// Logs that the member is about to run.
pub(super) fn say_member(config: &Config, logger: &Logger, report: &Report, server: &str, cluster: &Cluster) {
    say_snapshot_counts(config, logger);
    let member = ("local-member-id", ids::hex(report.member_id).to_string().into());
    let version = ("local-server-version", server.into());
    match cluster.version() {
        Some(known) => logger.info(
            "starting etcd server",
            &[
                member,
                version,
                ("cluster-id", ids::hex(report.cluster_id).to_string().into()),
                ("cluster-version", known.minor().to_string().into()),
            ],
        ),
        None => logger
            .info("starting etcd server", &[member, version, ("cluster-version", "to_be_decided".into())]),
    }
    logger.info(
        "now serving peer/client/metrics",
        &[
            ("local-member-id", ids::hex(report.member_id).to_string().into()),
            ("initial-advertise-peer-urls", texts(&config.advertise_peer).into()),
            ("listen-peer-urls", texts(&config.listen_peer).into()),
            ("advertise-client-urls", texts(&config.advertise_client).into()),
            ("listen-client-urls", texts(&config.listen_client).into()),
            ("listen-metrics-urls", texts(&config.listen_metrics).into()),
        ],
    );
}

/// Logs which sockets are served from now on, and what else begins with the member's work.
pub(super) fn say_serving(shared: &Shared, peer: &[MaybeTlsListener]) {
    for MaybeTlsListener { listener, .. } in peer {
        shared.logger.info("serving peer traffic", &[("address", listener.address().into())]);
        shared.logger.info("cmux::serve", &[("address", listener.address().into())]);
    }
    say_metrics(&shared.config, &shared.logger);
    say_single_node(shared);
    say_purge(shared);
}

/// Logs where metrics are served: unlike the lines about other ports, this one has the URL.
fn say_metrics(config: &Config, logger: &Logger) {
    for url in texts(&config.listen_metrics) {
        logger.info("serving metrics", &[("address", url.into())]);
    }
}

/// Logs that a member without others does not wait for a leader.
fn say_single_node(shared: &Shared) {
    if shared.published.load().store.cluster.members().len() > 1 || shared.core.initial_cluster.len() > 1 {
        return;
    }
    let ticks = shared.core.election_ticks().saturating_sub(1);
    let skipped = shared.config.heartbeat * u32::try_from(ticks).unwrap_or(u32::MAX);
    shared.logger.info(
        "started as single-node; fast-forwarding election ticks",
        &[
            ("local-member-id", ids::hex(shared.member_id).to_string().into()),
            ("forward-ticks", ticks.into()),
            ("forward-duration", quantity::duration(skipped).into()),
            ("election-ticks", shared.core.election_ticks().into()),
            ("election-timeout", quantity::duration(shared.config.election).into()),
        ],
    );
}

/// Logs that old files are purged from now on.
fn say_purge(shared: &Shared) {
    let snap = shared.core.snap_dir().display().to_string();
    let wal = shared.core.wal_path().display().to_string();
    let (snaps, wals) = (shared.config.max_snapshots, shared.config.max_wals);
    for (dir, suffix, max) in [(&snap, "snap.db", snaps), (&snap, "snap", snaps), (&wal, "wal", wals)] {
        if max == 0 {
            continue;
        }
        shared.logger.info(
            "started to purge file",
            &[
                ("dir", dir.into()),
                ("suffix", suffix.into()),
                ("max", max.into()),
                ("interval", crate::chores::purge::INTERVAL.into()),
            ],
        );
    }
}

/// Logs the beginning or the end of a stop.
pub(super) fn say_closing(config: &Config, logger: &Logger, text: &str) {
    logger.info(
        text,
        &[
            ("name", (&config.name).into()),
            ("data-dir", config.data_dir.display().to_string().into()),
            ("advertise-peer-urls", texts(&config.advertise_peer).into()),
            ("advertise-client-urls", texts(&config.advertise_client).into()),
        ],
    );
}

/// Logs what a stop ends.
pub(super) fn say_stop(shared: &Shared) {
    shared.logger.info("server has stopped; stopping storage version's monitor", &[]);
    shared.logger.info("server has stopped; stopping cluster version's monitor", &[]);
}

/// Logs that the member cannot start with this directory or cluster.
pub(super) fn say_bootstrap_failed(logger: &Logger, error: &str) {
    logger.error("bootstrap failed", &[("error", error.into())]);
}

/// Logs that the discovery service had no place for this member, or could not be used.
pub(super) fn say_discovery_failed(config: &Config, logger: &Logger, error: &str) {
    if let Discovery::Service(service) = &config.discovery {
        logger.warn(
            "failed to bootstrap; discovery token was already used",
            &[
                ("discovery-token", (&service.token).into()),
                ("discovery-endpoints", service.endpoints.clone().into()),
                ("error", error.into()),
            ],
        );
    }
    logger.warn("do not reuse discovery token; generate a new one to bootstrap a cluster", &[]);
}

/// Logs all settings that are in force. The initial cluster and its token mean nothing to a member that has a
/// log.
pub(super) fn say_start(config: &Config, logger: &Logger, core: &etcdserver::Config, has_log: bool) {
    let (members, token) = match has_log {
        true => (String::new(), String::new()),
        false => (initial::show(&core.initial_cluster), core.initial_cluster_token.clone()),
    };
    let cpus = thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let duration = |flag| value::parse_duration(config.get(flag).text()).unwrap_or_default();
    let (mode, retention) = compaction_settings(config);
    let wal_dir = config.get(flag!("wal-dir")).text();
    let local = local::address(config).map_or_else(String::new, |address| address.to_string());
    let mut fields: Vec<Field<'_>> = vec![
        ("etcd-version", core.version.to_string().into()),
        ("git-sha", env!("MAINSTAY_COMMIT").into()),
        ("go-version", "none".into()),
        ("go-os", std::env::consts::OS.into()),
        ("go-arch", go_arch().into()),
        ("max-cpu-set", cpus.into()),
        ("max-cpu-available", cpus.into()),
        ("member-initialized", has_log.into()),
        ("name", (&config.name).into()),
        ("data-dir", config.data_dir.display().to_string().into()),
        ("wal-dir", wal_dir.into()),
        ("wal-dir-dedicated", wal_dir.into()),
        ("member-dir", core.member_dir().display().to_string().into()),
        ("force-new-cluster", core.force_new_cluster.into()),
        ("heartbeat-interval", config.heartbeat.into()),
        ("election-timeout", Duration::from_nanos(core.election_ns()).into()),
        ("initial-election-tick-advance", config.election_tick_advance.into()),
        ("snapshot-count", config.get(flag!("snapshot-count")).uint().into()),
        ("max-wals", config.max_wals.into()),
        ("max-snapshots", config.max_snapshots.into()),
        ("snapshot-catchup-entries", config.get(flag!("snapshot-catchup-entries")).uint().into()),
        ("initial-advertise-peer-urls", texts(&config.advertise_peer).into()),
        ("listen-peer-urls", texts(&config.listen_peer).into()),
        ("advertise-client-urls", texts(&config.advertise_client).into()),
        ("listen-client-urls", texts(&config.listen_client).into()),
        ("listen-metrics-urls", texts(&config.listen_metrics).into()),
        ("local-address", local.into()),
        ("cors", config.cors.clone().into()),
        ("host-whitelist", config.host_whitelist.clone().into()),
        ("initial-cluster", members.into()),
        ("initial-cluster-state", if config.is_existing { "existing" } else { "new" }.into()),
        ("initial-cluster-token", token.into()),
        ("quota-backend-bytes", config.quota.map_or(-1, |quota| quota as i64).into()),
        ("max-request-bytes", config.max_request_bytes.into()),
        ("max-concurrent-streams", config.max_concurrent_streams.into()),
        ("pre-vote", config.pre_vote.into()),
        ("feature-gates", (&config.gates_given).into()),
        ("initial-corrupt-check", config.gate("InitialCorruptCheck").into()),
        ("corrupt-check-time-interval", duration(flag!("corrupt-check-time")).into()),
        ("compact-check-time-interval", duration(flag!("compact-hash-check-time")).into()),
        ("auto-compaction-mode", mode.into()),
        ("auto-compaction-retention", retention.into()),
        ("auto-compaction-interval", retention.into()),
    ];
    fields.extend(discovery_fields(config));
    fields.extend([
        ("downgrade-check-interval", duration(flag!("downgrade-check-time")).into()),
        ("max-learners", config.max_learners.into()),
        ("v2-deprecation", "write-only".into()),
    ]);
    logger.info("starting an etcd server", &fields);
    warn_if_unoptimized(logger);
    if has_log && core.discovery {
        logger.warn(
            "discovery token is ignored since cluster already initialized; valid logs are found",
            &[("wal-dir", core.wal_path().display().to_string().into())],
        );
    }
}

fn warn_if_unoptimized(logger: &Logger) {
    if env!("MAINSTAY_OPT_LEVEL") == "0" {
        let advice = "for production and benchmarks, use a package or `cargo build --release`";
        logger.warn("this build is not optimized", &[("advice", advice.into())]);
    }
}

fn discovery_fields(config: &Config) -> Vec<Field<'_>> {
    let duration = |flag| value::parse_duration(config.get(flag).text()).unwrap_or_default();
    let endpoints = match &config.discovery {
        Discovery::Service(service) => service.endpoints.join(","),
        _ => String::new(),
    };
    vec![
        ("discovery-token", config.get(flag!("discovery-token")).text().into()),
        ("discovery-endpoints", endpoints.into()),
        ("discovery-dial-timeout", duration(flag!("discovery-dial-timeout")).into()),
        ("discovery-request-timeout", duration(flag!("discovery-request-timeout")).into()),
        ("discovery-keepalive-time", duration(flag!("discovery-keepalive-time")).into()),
        ("discovery-keepalive-timeout", duration(flag!("discovery-keepalive-timeout")).into()),
        ("discovery-insecure-transport", config.get(flag!("discovery-insecure-transport")).is_on().into()),
        (
            "discovery-insecure-skip-tls-verify",
            config.get(flag!("discovery-insecure-skip-tls-verify")).is_on().into(),
        ),
        ("discovery-cert", config.get(flag!("discovery-cert")).text().into()),
        ("discovery-key", config.get(flag!("discovery-key")).text().into()),
        ("discovery-cacert", config.get(flag!("discovery-cacert")).text().into()),
        (
            "discovery-user",
            config::secrets::shown("discovery-user", config.get(flag!("discovery-user")).text())
                .into_owned()
                .into(),
        ),
    ]
}

fn compaction_settings(config: &Config) -> (&str, Duration) {
    match config.auto_compaction {
        Ok(AutoCompaction::Off) | Err(_) => {
            (config.get(flag!("auto-compaction-mode")).text(), Duration::ZERO)
        }
        Ok(AutoCompaction::Periodic(period)) => ("periodic", period),
        Ok(AutoCompaction::Revision(revisions)) => ("revision", Duration::from_nanos(revisions as u64)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The texts of what is logged with these flags.
    fn said(arguments: &[&str], say: fn(&Config, &Logger)) -> Vec<String> {
        let config = Config::of(arguments).unwrap();
        Logger::texts_of(|logger| say(&config, logger))
    }

    /// These lines were missing.
    #[test]
    fn settings_that_etcd_does_not_recommend_are_warned_about() {
        let quota = |bytes: &str| said(&[&format!("--quota-backend-bytes={bytes}")], say_quota);
        assert_eq!(quota("8589934592"), ["enabled backend quota"]);
        assert_eq!(quota("8589934593"), ["quota exceeds the maximum value", "enabled backend quota"]);
        let beyond = ["--max-request-bytes=10485761", "--watch-progress-notify-interval=99ms"];
        assert_eq!(
            said(&beyond, say_limits),
            [
                "exceeded recommended request limit",
                "adjusting watch progress notify interval to minimum period"
            ]
        );
        let within = ["--max-request-bytes=10485760", "--watch-progress-notify-interval=100ms"];
        assert!(said(&within, say_limits).is_empty() && said(&[], say_limits).is_empty());
        let halfway = said(&["--name=a", "--feature-gates=LeaseCheckpoint=true"], say_advice);
        assert!(halfway[1].starts_with("Detected that checkpointing is enabled without persistence"));
        let both = "--feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true";
        assert_eq!(said(&["--name=a", both], say_advice).len(), 1);
    }

    /// The directory of a proxy became that of a new cluster, which answered the proxy's clients.
    #[test]
    fn only_a_member_or_nothing_may_be_in_the_directory() {
        let kind = |names: &[&str]| kind_of(&names.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!((kind(&[]), kind(&["fixtures", "member"])), (Ok(EMPTY), Ok(MEMBER)));
        assert_eq!(kind(&["proxy"]), Ok(PROXY));
        assert!(kind(&["member", "proxy"]).is_err());
    }

    #[test]
    fn options_of_sockets_are_logged_if_there_are_any() {
        assert!(said(&[], say_socket_options).is_empty());
        assert_eq!(said(&["--socket-reuse-port"], say_socket_options), ["configuring socket options"]);
    }

    #[test]
    fn metrics_are_served_at_urls() {
        let config = Config::of(&["--listen-metrics-urls=http://127.0.0.1:1,https://127.0.0.1:2"]).unwrap();
        let lines = Logger::lines_of(|logger| say_metrics(&config, logger));
        let addresses: Vec<_> = lines.iter().map(|line| line["address"].as_str().unwrap()).collect();
        assert_eq!(addresses, ["http://127.0.0.1:1", "https://127.0.0.1:2"]);
    }

    /// A directory that a failed first start had left counted as initialized.
    #[test]
    fn a_member_is_initialized_once_it_has_a_log() {
        let scratch = tempfile::tempdir().unwrap();
        std::fs::create_dir(scratch.path().join("member")).unwrap();
        let dir = format!("--data-dir={}", scratch.path().display());
        let config = Config::of(&[&dir, "--heartbeat-interval=300", "--election-timeout=1600"]).unwrap();
        let core = super::super::core_config(&config).unwrap();
        for has_log in [false, true] {
            let lines = Logger::lines_of(|logger| say_start(&config, logger, &core, has_log));
            assert_eq!(lines[0]["member-initialized"], has_log);
            assert_eq!(lines[0]["election-timeout"], "1.5s", "whole heartbeats count");
        }
    }
}
