//! Every flag of the server, as one table: name, YAML key, kind of value, default, and help text.
//!
//! Parsing, environment names, the configuration file and the help text all come from here. Flags of older
//! releases that etcd has dropped are in [`DROPPED`], each with what became of it, so that old unit files
//! keep working (see COMPAT.md).

/// The kind of value a flag takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`; the name alone means `true`.
    Bool,
    /// Unsigned, 64 bits.
    Uint,
    /// Unsigned, 32 bits.
    Uint32,
    /// Signed, 64 bits.
    Int,
    /// Go's form: `1h2m3.5s`.
    Duration,
    /// Anything.
    Text,
    /// URLs, separated by commas; sorted, each once.
    Urls,
    /// Texts, separated by commas.
    List,
    /// Texts, separated by commas; sorted, each once.
    UniqueList,
    /// As [`Kind::UniqueList`], but one text with commas in the configuration file, too, where other lists
    /// are YAML lists.
    Hosts,
    /// URLs, or `*`, separated by commas.
    Origins,
    /// One of these texts.
    Choice(&'static [&'static str]),
    /// `NAME=true,NAME=false`.
    Gates,
    /// The phases of the v2 store.
    V2Deprecation,
}

/// One flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flag {
    /// Name, without dashes.
    pub name: &'static str,
    /// Path of its key in the configuration file, dots between levels.
    pub yaml: Option<&'static str>,
    /// What it takes.
    pub kind: Kind,
    /// Its value when nothing is given, in the form it would be given in.
    pub default: &'static str,
    /// The default as help shows it.
    pub shown: &'static str,
    /// What it is for.
    pub help: &'static str,
}

/// What became of a flag that etcd dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It lives on under another name.
    Renamed(&'static str),
    /// It is a feature gate now.
    Gate(&'static str),
    /// `true` means the same as this flag with this value.
    Means(&'static str, &'static str),
    /// The value goes to the first flag, and the second becomes `true`.
    WithSwitch(&'static str, &'static str),
    /// It has no effect any more.
    Nothing,
    /// Nothing has its effect today, so a first start is refused with this text, except for the listed values,
    /// which are harmless. It never had an effect on a member with data.
    Refused(&'static [&'static str], &'static str),
}

impl Fate {
    /// The flag of today that it sets.
    pub fn flag(self) -> Option<&'static str> {
        match self {
            Fate::Renamed(name) | Fate::Means(name, _) | Fate::WithSwitch(name, _) => Some(name),
            Fate::Gate(_) => Some("feature-gates"),
            Fate::Nothing | Fate::Refused(..) => None,
        }
    }
}

/// A flag of an older release.
#[derive(Clone, Copy, Debug)]
pub struct Dropped {
    /// Name, without dashes.
    pub name: &'static str,
    /// Whether the name alone means `true`.
    pub is_bool: bool,
    /// What became of it.
    pub fate: Fate,
}

/// The table by sections, in the order of the help text.
pub const SECTIONS: &[(&str, &[Flag])] = &[
    ("Member", MEMBER),
    ("Clustering", CLUSTERING),
    ("Security", SECURITY),
    ("Auth", AUTH),
    ("Profiling and Monitoring", MONITORING),
    ("Logging", LOGGING),
    ("Distributed tracing", TRACING),
    ("Features", FEATURES),
    ("Unsafe feature", UNSAFE),
    ("Mainstay", OWN),
];

/// The flag of that name. This is `const` for the sake of [`flag!`](crate::flag), and therefore uses no iterators.
pub const fn find(name: &str) -> Option<&'static Flag> {
    let (mut flags, mut sections) = (GENERAL, SECTIONS);
    loop {
        match (flags, sections) {
            ([flag, ..], _) if is_equal(flag.name.as_bytes(), name.as_bytes()) => return Some(flag),
            ([_, rest @ ..], _) => flags = rest,
            ([], [(_, next), rest @ ..]) => (flags, sections) = (next, rest),
            ([], []) => return None,
        }
    }
}

const fn is_equal(left: &[u8], right: &[u8]) -> bool {
    match (left, right) {
        ([a, left @ ..], [b, right @ ..]) => *a == *b && is_equal(left, right),
        _ => left.is_empty() && right.is_empty(),
    }
}

/// The flag, or key of the file, of that name.
///
/// Panics if there is none: names come from our own code only.
pub(super) fn known(name: &str) -> &'static Flag {
    let found = find(name).or_else(|| FILE_ONLY.iter().find(|flag| flag.name == name));
    found.unwrap_or_else(|| panic!("no flag {name} in the table"))
}

/// All flags of the table.
pub fn all() -> impl Iterator<Item = &'static Flag> {
    SECTIONS.iter().flat_map(|(_, flags)| flags.iter()).chain(GENERAL)
}

/// The dropped flag of that name.
pub fn find_dropped(name: &str) -> Option<&'static Dropped> {
    DROPPED.iter().find(|flag| flag.name == name)
}

/// Feature gates with their stage and default.
pub const GATES: &[(&str, &str, bool)] = &[
    ("AllAlpha", "ALPHA", false),
    ("AllBeta", "BETA", false),
    ("CompactHashCheck", "ALPHA", false),
    ("FastLeaseKeepAlive", "BETA", true),
    ("InitialCorruptCheck", "ALPHA", false),
    ("LeaseCheckpoint", "ALPHA", false),
    ("LeaseCheckpointPersist", "ALPHA", false),
    ("PriorityRequest", "ALPHA", false),
    ("SetMemberLocalAddr", "ALPHA", false),
    ("StopGRPCServiceOnDefrag", "ALPHA", false),
    ("TxnModeWriteWithSharedBuffer", "BETA", true),
];

/// Names that are accepted with any value and do nothing, as in etcd since its second release.
pub const IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-election-timeout",
    "peer-heartbeat-interval",
    "retry-interval",
    "snapshot",
    "test.coverprofile",
    "test.outputdir",
    "v",
    "vv",
];

/// Settings that only the configuration file has, named by their path there.
#[rustfmt::skip]
pub const FILE_ONLY: &[Flag] = &[
    only_in_file("client-transport-security.allowed-cn", Kind::List, ""),
    only_in_file("client-transport-security.skip-client-san-verification", Kind::Bool, "false"),
    only_in_file("discovery-config.client.secure.server-name", Kind::Text, ""),
    only_in_file("discovery-config.client.auth.token", Kind::Text, ""),
    only_in_file("discovery-config.client.max-request-bytes", Kind::Int, "0"),
    only_in_file("discovery-config.client.max-recv-bytes", Kind::Int, "0"),
];

const fn only_in_file(path: &'static str, kind: Kind, default: &'static str) -> Flag {
    Flag { name: path, yaml: Some(path), kind, default, shown: "", help: "" }
}

#[rustfmt::skip]
const GENERAL: &[Flag] = &[
    Flag { name: "config-file", yaml: None, kind: Kind::Text, default: "", shown: "", help: "" },
    Flag { name: "version", yaml: None, kind: Kind::Bool, default: "false", shown: "", help: "" },
];

/// The flags that upstream etcd does not have.
#[rustfmt::skip]
pub const OWN: &[Flag] = &[
    Flag { name: "emulated-version", yaml: Some("emulated-version"), kind: Kind::Choice(&["3.5", "3.6", "3.7"]), default: "3.7", shown: "'3.7'", help: "The etcd release to emulate in protocols, reported version and storage format, so that you can roll back to its binaries on the same data directory. Also takes effect with --config-file." },
    Flag { name: "leader-priority", yaml: Some("leader-priority"), kind: Kind::Uint, default: "50", shown: "'50'", help: "Preference for this member as the leader. A leader hands over to a healthy member with a higher value." },
    Flag { name: "proposal-batch-interval", yaml: Some("proposal-batch-interval"), kind: Kind::Duration, default: "2ms", shown: "'2ms'", help: "While many clients write to a fast disk, the longest time that the leader collects proposals for one WAL sync, up to --heartbeat-interval (0 disables group commit on any disk)." },
    Flag { name: "fast-failover", yaml: Some("fast-failover"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Replace a leader that hangs or is cut off before the election timeout, if a quorum agrees that it is silent. Short pauses then cause elections, which restart the TTL of every lease." },
    Flag { name: "network-threads", yaml: Some("network-threads"), kind: Kind::Uint, default: "0", shown: "'0'", help: "Number of threads that serve client connections, at most 64 (0 uses half of the available CPUs, at most 16)." },
    Flag { name: "watch-recheck-permissions", yaml: Some("watch-recheck-permissions"), kind: Kind::Bool, default: "true", shown: "'true'", help: "Cancel a watcher whose user has been deleted or has lost the permission to read its keys." },
    Flag { name: "auto-repair", yaml: Some("auto-repair"), kind: Kind::Bool, default: "true", shown: "'true'", help: "Replace a corrupt or missing database with one that is rebuilt from the WAL or sent by another member, and send this member's database to others for the same purpose. The old file is kept." },
    Flag { name: "hash-check-interval", yaml: Some("hash-check-interval"), kind: Kind::Duration, default: "1h", shown: "'1h'", help: "Time between two comparisons of this member's keys with those of the other members. A member that differs from a majority keeps its data, but serves no keys. 0 turns this off." },
    Flag { name: "autopilot", yaml: Some("autopilot"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Let the cluster manage itself: admit members that join, replace members that have lost their data, and compact history near the quota. Do not use it if kubeadm or an operator manages the members." },
    Flag { name: "autopilot-allow-insecure", yaml: Some("autopilot-allow-insecure"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Accept joins and replacements without a verified peer client certificate. Anybody who reaches the peer port can then join and read all data." },
    Flag { name: "autopilot-promote-after", yaml: Some("autopilot-promote-after"), kind: Kind::Duration, default: "10s", shown: "'10s'", help: "Time for which a member that has joined by itself must keep up with the leader before it becomes a voter." },
    Flag { name: "autopilot-replacements-per-hour", yaml: Some("autopilot-replacements-per-hour"), kind: Kind::Uint, default: "3", shown: "'3'", help: "Maximum number of members that are replaced within an hour in the whole cluster (0 disables replacement)." },
    Flag { name: "join", yaml: Some("join"), kind: Kind::Urls, default: "", shown: "''", help: "Peer URLs of a cluster with --autopilot that this member joins. Ignored once the member has data." },
    Flag { name: "auto-defrag", yaml: Some("auto-defrag"), kind: Kind::Bool, default: "true", shown: "'true'", help: "Defragment the database online when much of it is free space, and before it reaches the quota." },
    Flag { name: "auto-disarm", yaml: Some("auto-disarm"), kind: Kind::Bool, default: "true", shown: "'true'", help: "Clear a NOSPACE alarm that this member raised for its quota, once the database is well below the quota." },
    Flag { name: "autopilot-compaction", yaml: Some("autopilot-compaction"), kind: Kind::Bool, default: "true", shown: "'true'", help: "With --autopilot, compact the oldest history when the database nears the quota." },
    Flag { name: "autopilot-min-history", yaml: Some("autopilot-min-history"), kind: Kind::Duration, default: "0s", shown: "'0s'", help: "History younger than this is never compacted by --autopilot, even if writes are then rejected." },
    Flag { name: "database-checksums", yaml: Some("database-checksums"), kind: Kind::Bool, default: "true", shown: "'true'", help: "Keep a checksum for each page of the database, and verify data before it is served, copied or sent." },
    Flag { name: "scrub-interval", yaml: Some("scrub-interval"), kind: Kind::Duration, default: "24h0m0s", shown: "'24h'", help: "Interval at which the database, the WAL and the snapshot files are read again to detect corruption (0 disables this)." },
    Flag { name: "usage-metrics", yaml: Some("usage-metrics"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Export metrics that are labelled with key prefixes and client names. Anybody who can read /metrics sees those names." },
    Flag { name: "flight-recorder", yaml: Some("flight-recorder"), kind: Kind::Bool, default: "true", shown: "'true'", help: "Record the main figures and events of the last week in the data directory." },
    Flag { name: "limits-file", yaml: Some("limits-file"), kind: Kind::Text, default: "", shown: "''", help: "File with limits on the size of key prefixes and on the request rate of clients. It is reloaded when it changes." },
    Flag { name: "audit-log-path", yaml: Some("audit-log-path"), kind: Kind::Text, default: "", shown: "''", help: "File to which writes, administrative requests and denied requests are logged as JSON lines." },
    Flag { name: "audit-log-reads", yaml: Some("audit-log-reads"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Also log successful reads and watches to the audit log." },
    Flag { name: "audit-log-maxsize", yaml: Some("audit-log-maxsize"), kind: Kind::Uint, default: "100", shown: "'100'", help: "Size in MiB at which the audit log is rotated (0 disables rotation)." },
    Flag { name: "audit-log-maxbackup", yaml: Some("audit-log-maxbackup"), kind: Kind::Uint, default: "10", shown: "'10'", help: "Number of rotated audit log files to keep (0 keeps all)." },
];

#[rustfmt::skip]
const MEMBER: &[Flag] = &[
    Flag { name: "name", yaml: Some("name"), kind: Kind::Text, default: "default", shown: "'default'", help: "Human-readable name of this member." },
    Flag { name: "data-dir", yaml: Some("data-dir"), kind: Kind::Text, default: "", shown: "'${name}.etcd'", help: "Directory that stores all data of this member." },
    Flag { name: "wal-dir", yaml: Some("wal-dir"), kind: Kind::Text, default: "", shown: "''", help: "Directory for the write-ahead log (WAL). By default, the WAL is in the data directory." },
    Flag { name: "snapshot-count", yaml: Some("snapshot-count"), kind: Kind::Uint, default: "10000", shown: "'10000'", help: "Number of applied entries after which a raft snapshot is written. Large entries cause one sooner." },
    Flag { name: "heartbeat-interval", yaml: Some("heartbeat-interval"), kind: Kind::Uint, default: "100", shown: "'100'", help: "Interval between heartbeats, in milliseconds." },
    Flag { name: "election-timeout", yaml: Some("election-timeout"), kind: Kind::Uint, default: "1000", shown: "'1000'", help: "Time without a leader before an election starts, in milliseconds." },
    Flag { name: "initial-election-tick-advance", yaml: Some("initial-election-tick-advance"), kind: Kind::Bool, default: "true", shown: "'true'", help: "Skip most of the first election timeout at startup, so that a leader is elected sooner." },
    Flag { name: "listen-peer-urls", yaml: Some("listen-peer-urls"), kind: Kind::Urls, default: "http://localhost:2380", shown: "'http://localhost:2380'", help: "URLs on which to accept connections from other members." },
    Flag { name: "listen-client-urls", yaml: Some("listen-client-urls"), kind: Kind::Urls, default: "http://localhost:2379", shown: "'http://localhost:2379'", help: "URLs on which to accept client requests: gRPC, and also HTTP unless --listen-client-http-urls is set." },
    Flag { name: "listen-client-http-urls", yaml: Some("listen-client-http-urls"), kind: Kind::Urls, default: "", shown: "''", help: "URLs on which to accept only HTTP client requests. If set, --listen-client-urls serves only gRPC." },
    Flag { name: "max-snapshots", yaml: Some("max-snapshots"), kind: Kind::Uint, default: "5", shown: "'5'", help: "Number of snapshot files to keep (0 keeps all). Deprecated since 3.6." },
    Flag { name: "max-wals", yaml: Some("max-wals"), kind: Kind::Uint, default: "5", shown: "'5'", help: "Number of WAL files to keep (0 keeps all)." },
    Flag { name: "memory-mlock", yaml: Some("memory-mlock"), kind: Kind::Bool, default: "false", shown: "", help: "Accepted for compatibility; has no effect. The database file is not locked in memory." },
    Flag { name: "quota-backend-bytes", yaml: Some("quota-backend-bytes"), kind: Kind::Int, default: "0", shown: "'0'", help: "Database size in bytes at which the NOSPACE alarm is raised (0 means 2 GiB; a negative value disables the quota)." },
    Flag { name: "backend-bbolt-freelist-type", yaml: Some("backend-bbolt-freelist-type"), kind: Kind::Text, default: "", shown: "'map'", help: "Accepted for compatibility (array or map); has no effect." },
    Flag { name: "backend-batch-interval", yaml: Some("backend-batch-interval"), kind: Kind::Duration, default: "0s", shown: "''", help: "Maximum interval between database commits." },
    Flag { name: "backend-batch-limit", yaml: Some("backend-batch-limit"), kind: Kind::Int, default: "0", shown: "'0'", help: "Maximum number of changes between database commits." },
    Flag { name: "max-txn-ops", yaml: Some("max-txn-ops"), kind: Kind::Uint, default: "128", shown: "'128'", help: "Maximum number of operations in a transaction." },
    Flag { name: "max-request-bytes", yaml: Some("max-request-bytes"), kind: Kind::Uint, default: "1572864", shown: "'1572864'", help: "Maximum size of a client request, in bytes." },
    Flag { name: "max-concurrent-streams", yaml: Some("max-concurrent-streams"), kind: Kind::Uint32, default: "4294967295", shown: "'math.MaxUint32'", help: "Maximum number of concurrent streams on one client connection." },
    Flag { name: "grpc-keepalive-min-time", yaml: Some("grpc-keepalive-min-time"), kind: Kind::Duration, default: "5s", shown: "'5s'", help: "Minimum interval allowed between a client's keepalive pings." },
    Flag { name: "grpc-keepalive-interval", yaml: Some("grpc-keepalive-interval"), kind: Kind::Duration, default: "2h0m0s", shown: "'2h'", help: "Interval between keepalive pings to an idle client (0 disables them)." },
    Flag { name: "grpc-keepalive-timeout", yaml: Some("grpc-keepalive-timeout"), kind: Kind::Duration, default: "20s", shown: "'20s'", help: "How long to wait for a client's response to a keepalive ping (0 means no limit)." },
    Flag { name: "socket-reuse-port", yaml: Some("socket-options.reuse-port"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Set SO_REUSEPORT on listeners." },
    Flag { name: "socket-reuse-address", yaml: Some("socket-options.reuse-address"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Set SO_REUSEADDR on listeners." },
    Flag { name: "enable-grpc-gateway", yaml: Some("enable-grpc-gateway"), kind: Kind::Bool, default: "true", shown: "", help: "Serve the JSON gateway." },
    Flag { name: "raft-read-timeout", yaml: None, kind: Kind::Duration, default: "5s", shown: "'5s'", help: "Read timeout for peer connections." },
    Flag { name: "raft-write-timeout", yaml: None, kind: Kind::Duration, default: "5s", shown: "'5s'", help: "Write timeout for peer connections." },
    Flag { name: "feature-gates", yaml: Some("feature-gates"), kind: Kind::Gates, default: "", shown: "''", help: "Features to enable or disable, as NAME=true,NAME=false. PriorityRequest and StopGRPCServiceOnDefrag have no effect. The gates are:" },
];

#[rustfmt::skip]
const CLUSTERING: &[Flag] = &[
    Flag { name: "initial-advertise-peer-urls", yaml: Some("initial-advertise-peer-urls"), kind: Kind::Urls, default: "http://localhost:2380", shown: "'http://localhost:2380'", help: "Peer URLs that other members use to connect to this member." },
    Flag { name: "initial-cluster", yaml: Some("initial-cluster"), kind: Kind::Text, default: "default=http://localhost:2380", shown: "'default=http://localhost:2380'", help: "Initial members of a new cluster, as name=URL,name=URL." },
    Flag { name: "initial-cluster-state", yaml: Some("initial-cluster-state"), kind: Kind::Choice(&["new", "existing"]), default: "new", shown: "'new'", help: "'new' to bootstrap a cluster, or 'existing' to join a running one. Used only at the first start." },
    Flag { name: "initial-cluster-token", yaml: Some("initial-cluster-token"), kind: Kind::Text, default: "etcd-cluster", shown: "'etcd-cluster'", help: "Token that distinguishes clusters that have the same URLs." },
    Flag { name: "advertise-client-urls", yaml: Some("advertise-client-urls"), kind: Kind::Urls, default: "http://localhost:2379", shown: "'http://localhost:2379'", help: "URLs that clients use to connect to this member." },
    Flag { name: "discovery-token", yaml: Some("discovery-config.token"), kind: Kind::Text, default: "", shown: "''", help: "Token that identifies the cluster in the discovery service." },
    Flag { name: "discovery-endpoints", yaml: Some("discovery-config.client.endpoints"), kind: Kind::UniqueList, default: "", shown: "''", help: "Endpoints of the discovery service." },
    Flag { name: "discovery-dial-timeout", yaml: Some("discovery-config.client.dial-timeout"), kind: Kind::Duration, default: "2s", shown: "'2s'", help: "Timeout for connecting to the discovery service." },
    Flag { name: "discovery-request-timeout", yaml: Some("discovery-config.client.request-timeout"), kind: Kind::Duration, default: "5s", shown: "'5s'", help: "Timeout for a request to the discovery service." },
    Flag { name: "discovery-keepalive-time", yaml: Some("discovery-config.client.keepalive-time"), kind: Kind::Duration, default: "2s", shown: "'2s'", help: "Interval between keepalive pings to the discovery service." },
    Flag { name: "discovery-keepalive-timeout", yaml: Some("discovery-config.client.keepalive-timeout"), kind: Kind::Duration, default: "6s", shown: "'6s'", help: "How long to wait for the discovery service's response to a keepalive ping." },
    Flag { name: "discovery-insecure-transport", yaml: Some("discovery-config.client.secure.insecure-transport"), kind: Kind::Bool, default: "true", shown: "'true'", help: "Connect to the discovery service without TLS." },
    Flag { name: "discovery-insecure-skip-tls-verify", yaml: Some("discovery-config.client.secure.insecure-skip-tls-verify"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Do not verify the discovery service's certificate (for testing only)." },
    Flag { name: "discovery-cert", yaml: Some("discovery-config.client.secure.cert"), kind: Kind::Text, default: "", shown: "''", help: "TLS client certificate file for the discovery service." },
    Flag { name: "discovery-key", yaml: Some("discovery-config.client.secure.key"), kind: Kind::Text, default: "", shown: "''", help: "Private key file for --discovery-cert." },
    Flag { name: "discovery-cacert", yaml: Some("discovery-config.client.secure.cacert"), kind: Kind::Text, default: "", shown: "''", help: "CA bundle used to verify the discovery service's certificate." },
    Flag { name: "discovery-user", yaml: Some("discovery-config.client.auth.username"), kind: Kind::Text, default: "", shown: "''", help: "User name for the discovery service. Requires a password." },
    Flag { name: "discovery-password", yaml: Some("discovery-config.client.auth.password"), kind: Kind::Text, default: "", shown: "''", help: "Password for --discovery-user." },
    Flag { name: "discovery-fallback", yaml: None, kind: Kind::Choice(&["exit", "proxy"]), default: "exit", shown: "'exit'", help: "Action to take if discovery fails. Only 'exit' is still supported." },
    Flag { name: "discovery-srv", yaml: Some("discovery-srv"), kind: Kind::Text, default: "", shown: "''", help: "DNS domain whose SRV records list the members." },
    Flag { name: "discovery-srv-name", yaml: Some("discovery-srv-name"), kind: Kind::Text, default: "", shown: "''", help: "Suffix of the SRV service name." },
    Flag { name: "strict-reconfig-check", yaml: Some("strict-reconfig-check"), kind: Kind::Bool, default: "true", shown: "'true'", help: "Reject membership changes after which the cluster would have no quorum." },
    Flag { name: "pre-vote", yaml: Some("pre-vote"), kind: Kind::Bool, default: "true", shown: "'true'", help: "Hold a pre-vote before an election, so that a member increments its term only if it can win." },
    Flag { name: "auto-compaction-retention", yaml: Some("auto-compaction-retention"), kind: Kind::Text, default: "0", shown: "'0'", help: "How much history auto-compaction retains (0 disables auto-compaction)." },
    Flag { name: "auto-compaction-mode", yaml: Some("auto-compaction-mode"), kind: Kind::Text, default: "periodic", shown: "'periodic'", help: "Unit of --auto-compaction-retention: 'periodic' for a duration, or 'revision' for a number of revisions." },
    Flag { name: "v2-deprecation", yaml: Some("v2-deprecation"), kind: Kind::V2Deprecation, default: "", shown: "'write-only'", help: "Deprecation stage of the v2 store. 'write-only-skip-check' or 'write-only-drop-data' starts a member on a data directory with v2 keys, and erases them." },
];

#[rustfmt::skip]
const SECURITY: &[Flag] = &[
    Flag { name: "cert-file", yaml: Some("client-transport-security.cert-file"), kind: Kind::Text, default: "", shown: "''", help: "TLS certificate file for the client listeners." },
    Flag { name: "key-file", yaml: Some("client-transport-security.key-file"), kind: Kind::Text, default: "", shown: "''", help: "Private key file for --cert-file." },
    Flag { name: "client-cert-auth", yaml: Some("client-transport-security.client-cert-auth"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Require a valid TLS certificate from every client." },
    Flag { name: "client-cert-file", yaml: Some("client-transport-security.client-cert-file"), kind: Kind::Text, default: "", shown: "''", help: "TLS client certificate file for the server's connections to itself. Defaults to --cert-file." },
    Flag { name: "client-key-file", yaml: Some("client-transport-security.client-key-file"), kind: Kind::Text, default: "", shown: "''", help: "Private key file for --client-cert-file." },
    Flag { name: "client-crl-file", yaml: Some("ClientTLSInfo.CRLFile"), kind: Kind::Text, default: "", shown: "''", help: "Certificate revocation list (CRL) for client certificates." },
    Flag { name: "client-cert-allowed-hostname", yaml: Some("client-transport-security.allowed-hostname"), kind: Kind::List, default: "", shown: "''", help: "Allowed hostnames. A client certificate must match one of them." },
    Flag { name: "trusted-ca-file", yaml: Some("client-transport-security.trusted-ca-file"), kind: Kind::Text, default: "", shown: "''", help: "CA bundle used to verify client certificates." },
    Flag { name: "auto-tls", yaml: Some("client-transport-security.auto-tls"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Use a self-signed certificate for client connections." },
    Flag { name: "peer-cert-file", yaml: Some("peer-transport-security.cert-file"), kind: Kind::Text, default: "", shown: "''", help: "TLS certificate file for the peer listeners." },
    Flag { name: "peer-key-file", yaml: Some("peer-transport-security.key-file"), kind: Kind::Text, default: "", shown: "''", help: "Private key file for --peer-cert-file." },
    Flag { name: "peer-client-cert-auth", yaml: Some("peer-transport-security.client-cert-auth"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Require a valid TLS certificate from every peer." },
    Flag { name: "peer-client-cert-file", yaml: Some("peer-transport-security.client-cert-file"), kind: Kind::Text, default: "", shown: "''", help: "TLS client certificate file for connections to peers. Defaults to --peer-cert-file." },
    Flag { name: "peer-client-key-file", yaml: Some("peer-transport-security.client-key-file"), kind: Kind::Text, default: "", shown: "''", help: "Private key file for --peer-client-cert-file." },
    Flag { name: "peer-trusted-ca-file", yaml: Some("peer-transport-security.trusted-ca-file"), kind: Kind::Text, default: "", shown: "''", help: "CA bundle used to verify peer certificates." },
    Flag { name: "peer-cert-allowed-cn", yaml: Some("peer-transport-security.allowed-cn"), kind: Kind::List, default: "", shown: "''", help: "Allowed common names (CN). A peer certificate must have one of them." },
    Flag { name: "peer-cert-allowed-hostname", yaml: Some("peer-transport-security.allowed-hostname"), kind: Kind::List, default: "", shown: "''", help: "Allowed hostnames. A peer certificate must match one of them." },
    Flag { name: "peer-auto-tls", yaml: Some("peer-transport-security.auto-tls"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Use a self-signed certificate for peer connections." },
    Flag { name: "self-signed-cert-validity", yaml: Some("self-signed-cert-validity"), kind: Kind::Uint, default: "1", shown: "'1'", help: "Lifetime of self-signed certificates, in years." },
    Flag { name: "peer-crl-file", yaml: Some("PeerTLSInfo.CRLFile"), kind: Kind::Text, default: "", shown: "''", help: "Certificate revocation list (CRL) for peer certificates." },
    Flag { name: "cipher-suites", yaml: Some("cipher-suites"), kind: Kind::List, default: "", shown: "''", help: "TLS cipher suites to offer (empty selects secure defaults)." },
    Flag { name: "cors", yaml: Some("cors"), kind: Kind::Origins, default: "*", shown: "'*'", help: "Origins from which browsers may send cross-origin requests, or * for all. Unless this flag is given, the JSON gateway rejects such requests." },
    Flag { name: "host-whitelist", yaml: Some("host-whitelist"), kind: Kind::Hosts, default: "*", shown: "'*'", help: "Hostnames accepted in HTTP requests without TLS, or * for all." },
    Flag { name: "tls-min-version", yaml: Some("tls-min-version"), kind: Kind::Text, default: "TLS1.2", shown: "'TLS1.2'", help: "Minimum TLS version: TLS1.2 or TLS1.3." },
    Flag { name: "tls-max-version", yaml: Some("tls-max-version"), kind: Kind::Text, default: "", shown: "''", help: "Maximum TLS version (empty allows the newest)." },
];

#[rustfmt::skip]
const AUTH: &[Flag] = &[
    Flag { name: "auth-token", yaml: Some("auth-token"), kind: Kind::Text, default: "simple", shown: "'simple'", help: "Type of authentication token: 'simple', or 'jwt' followed by its options." },
    Flag { name: "bcrypt-cost", yaml: Some("bcrypt-cost"), kind: Kind::Uint, default: "10", shown: "10", help: "The bcrypt cost for hashing passwords, from 4 to 31." },
    Flag { name: "auth-token-ttl", yaml: Some("auth-token-ttl"), kind: Kind::Uint, default: "300", shown: "300", help: "Lifetime of an authentication token, in seconds." },
];

#[rustfmt::skip]
const MONITORING: &[Flag] = &[
    Flag { name: "enable-pprof", yaml: Some("enable-pprof"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Accepted for compatibility. Mainstay has no Go profiles, so /debug/pprof returns 501; use perf(1) instead." },
    Flag { name: "metrics", yaml: Some("metrics"), kind: Kind::Text, default: "basic", shown: "'basic'", help: "Metrics to collect: 'basic', or 'extensive' to add histograms." },
    Flag { name: "listen-metrics-urls", yaml: Some("listen-metrics-urls"), kind: Kind::Urls, default: "", shown: "''", help: "Additional URLs on which to serve /metrics and the health checks." },
];

#[rustfmt::skip]
const LOGGING: &[Flag] = &[
    Flag { name: "logger", yaml: Some("logger"), kind: Kind::Text, default: "zap", shown: "'zap'", help: "Logger to use. Only 'zap' (structured logging) is supported." },
    Flag { name: "log-outputs", yaml: Some("log-outputs"), kind: Kind::UniqueList, default: "default", shown: "'default'", help: "Log destinations: 'default' (standard error), 'stdout', 'stderr', 'systemd/journal', or file paths." },
    Flag { name: "log-level", yaml: Some("log-level"), kind: Kind::Text, default: "info", shown: "'info'", help: "Minimum log level: debug, info, warn, error, dpanic, panic or fatal." },
    Flag { name: "log-format", yaml: Some("log-format"), kind: Kind::Text, default: "json", shown: "'json'", help: "Format of log messages: 'json' or 'console'." },
    Flag { name: "enable-log-rotation", yaml: Some("enable-log-rotation"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Rotate the log file. --log-outputs must name exactly one file." },
    Flag { name: "log-rotation-config-json", yaml: Some("log-rotation-config-json"), kind: Kind::Text, default: "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", shown: "'{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}'", help: "Log rotation settings as JSON: maxsize (megabytes), maxage (days), maxbackups, localtime and compress." },
    Flag { name: "warning-unary-request-duration", yaml: Some("warning-unary-request-duration"), kind: Kind::Duration, default: "300ms", shown: "'300ms'", help: "Log a warning for unary requests that take longer than this." },
];

#[rustfmt::skip]
const TRACING: &[Flag] = &[
    Flag { name: "enable-distributed-tracing", yaml: Some("enable-distributed-tracing"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Export OpenTelemetry traces." },
    Flag { name: "distributed-tracing-address", yaml: Some("distributed-tracing-address"), kind: Kind::Text, default: "localhost:4317", shown: "'localhost:4317'", help: "Address of the trace collector." },
    Flag { name: "distributed-tracing-service-name", yaml: Some("distributed-tracing-service-name"), kind: Kind::Text, default: "etcd", shown: "'etcd'", help: "Service name in traces. Use the same name on all members." },
    Flag { name: "distributed-tracing-instance-id", yaml: Some("distributed-tracing-instance-id"), kind: Kind::Text, default: "", shown: "''", help: "Instance ID in traces. Use a different ID on each member." },
    Flag { name: "distributed-tracing-sampling-rate", yaml: Some("distributed-tracing-sampling-rate"), kind: Kind::Int, default: "0", shown: "'0'", help: "Number of spans sampled out of every million." },
];

#[rustfmt::skip]
const FEATURES: &[Flag] = &[
    Flag { name: "corrupt-check-time", yaml: Some("corrupt-check-time"), kind: Kind::Duration, default: "0s", shown: "'0s'", help: "Interval between corruption checks, which compare the data of all members (0 disables them)." },
    Flag { name: "compact-hash-check-time", yaml: Some("compact-hash-check-time"), kind: Kind::Duration, default: "1m0s", shown: "'1m'", help: "Interval between comparisons of the members' compaction hashes." },
    Flag { name: "compaction-batch-limit", yaml: Some("compaction-batch-limit"), kind: Kind::Int, default: "0", shown: "1000", help: "Maximum number of revisions deleted in one compaction step." },
    Flag { name: "peer-skip-client-san-verification", yaml: Some("peer-transport-security.skip-client-san-verification"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Do not verify the addresses (SANs) in peer certificates." },
    Flag { name: "watch-progress-notify-interval", yaml: Some("watch-progress-notify-interval"), kind: Kind::Duration, default: "0s", shown: "'10m'", help: "Interval between progress notifications to an idle watcher." },
    Flag { name: "warning-apply-duration", yaml: Some("warning-apply-duration"), kind: Kind::Duration, default: "100ms", shown: "'100ms'", help: "Log a warning for requests that take longer than this to apply." },
    Flag { name: "bootstrap-defrag-threshold-megabytes", yaml: Some("bootstrap-defrag-threshold-megabytes"), kind: Kind::Uint, default: "0", shown: "", help: "Defragment at startup if that would free at least this many megabytes (0 disables this)." },
    Flag { name: "max-learners", yaml: Some("max-learners"), kind: Kind::Int, default: "1", shown: "'1'", help: "Maximum number of learners in the cluster." },
    Flag { name: "compaction-sleep-interval", yaml: Some("compaction-sleep-interval"), kind: Kind::Duration, default: "0s", shown: "", help: "Pause between compaction steps." },
    Flag { name: "downgrade-check-time", yaml: Some("downgrade-check-time"), kind: Kind::Duration, default: "5s", shown: "", help: "Interval between status checks of a downgrade in progress." },
    Flag { name: "snapshot-catchup-entries", yaml: Some("snapshot-catchup-entries"), kind: Kind::Uint, default: "5000", shown: "", help: "Number of raft entries kept after a snapshot, so that slow followers can catch up." },
];

#[rustfmt::skip]
const UNSAFE: &[Flag] = &[
    Flag { name: "force-new-cluster", yaml: Some("force-new-cluster"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Start a new single-member cluster from this member's existing data." },
    Flag { name: "unsafe-no-fsync", yaml: Some("unsafe-no-fsync"), kind: Kind::Bool, default: "false", shown: "'false'", help: "Do not fsync writes to disk. A power failure then causes data loss." },
];

/// Flags of etcd 3.3 to 3.6 that 3.7 refuses.
#[rustfmt::skip]
pub const DROPPED: &[Dropped] = &[
    Dropped { name: "ca-file", is_bool: false, fate: Fate::WithSwitch("trusted-ca-file", "client-cert-auth") },
    Dropped { name: "peer-ca-file", is_bool: false, fate: Fate::WithSwitch("peer-trusted-ca-file", "peer-client-cert-auth") },
    Dropped { name: "debug", is_bool: true, fate: Fate::Means("log-level", "debug") },
    Dropped { name: "log-output", is_bool: false, fate: Fate::Renamed("log-outputs") },
    Dropped { name: "log-package-levels", is_bool: false, fate: Fate::Nothing },
    Dropped { name: "next-cluster-version-compatible", is_bool: true, fate: Fate::Nothing },
    Dropped { name: "experimental-backend-bbolt-freelist-type", is_bool: false, fate: Fate::Renamed("backend-bbolt-freelist-type") },
    Dropped { name: "enable-v2", is_bool: true, fate: Fate::Nothing },
    Dropped { name: "experimental-enable-v2v3", is_bool: false, fate: Fate::Nothing },
    Dropped { name: "proxy", is_bool: false, fate: Fate::Refused(&["off"], "the v2 proxy was removed; use 'etcd gateway' or 'etcd grpc-proxy'") },
    Dropped { name: "proxy-failure-wait", is_bool: false, fate: Fate::Nothing },
    Dropped { name: "proxy-refresh-interval", is_bool: false, fate: Fate::Nothing },
    Dropped { name: "proxy-dial-timeout", is_bool: false, fate: Fate::Nothing },
    Dropped { name: "proxy-write-timeout", is_bool: false, fate: Fate::Nothing },
    Dropped { name: "proxy-read-timeout", is_bool: false, fate: Fate::Nothing },
    Dropped { name: "discovery", is_bool: false, fate: Fate::Refused(&[""], "v2 discovery was removed; use --discovery-token and --discovery-endpoints") },
    Dropped { name: "discovery-proxy", is_bool: false, fate: Fate::Nothing },
    Dropped { name: "experimental-initial-corrupt-check", is_bool: true, fate: Fate::Gate("InitialCorruptCheck") },
    Dropped { name: "experimental-corrupt-check-time", is_bool: false, fate: Fate::Renamed("corrupt-check-time") },
    Dropped { name: "experimental-compact-hash-check-enabled", is_bool: true, fate: Fate::Gate("CompactHashCheck") },
    Dropped { name: "experimental-compact-hash-check-time", is_bool: false, fate: Fate::Renamed("compact-hash-check-time") },
    Dropped { name: "experimental-enable-lease-checkpoint", is_bool: true, fate: Fate::Gate("LeaseCheckpoint") },
    Dropped { name: "experimental-enable-lease-checkpoint-persist", is_bool: true, fate: Fate::Gate("LeaseCheckpointPersist") },
    Dropped { name: "experimental-compaction-batch-limit", is_bool: false, fate: Fate::Renamed("compaction-batch-limit") },
    Dropped { name: "experimental-compaction-sleep-interval", is_bool: false, fate: Fate::Renamed("compaction-sleep-interval") },
    Dropped { name: "experimental-watch-progress-notify-interval", is_bool: false, fate: Fate::Renamed("watch-progress-notify-interval") },
    Dropped { name: "experimental-warning-apply-duration", is_bool: false, fate: Fate::Renamed("warning-apply-duration") },
    Dropped { name: "experimental-warning-unary-request-duration", is_bool: false, fate: Fate::Renamed("warning-unary-request-duration") },
    Dropped { name: "experimental-downgrade-check-time", is_bool: false, fate: Fate::Renamed("downgrade-check-time") },
    Dropped { name: "experimental-max-learners", is_bool: false, fate: Fate::Renamed("max-learners") },
    Dropped { name: "experimental-memory-mlock", is_bool: true, fate: Fate::Renamed("memory-mlock") },
    Dropped { name: "experimental-txn-mode-write-with-shared-buffer", is_bool: true, fate: Fate::Gate("TxnModeWriteWithSharedBuffer") },
    Dropped { name: "experimental-stop-grpc-service-on-defrag", is_bool: true, fate: Fate::Gate("StopGRPCServiceOnDefrag") },
    Dropped { name: "experimental-bootstrap-defrag-threshold-megabytes", is_bool: false, fate: Fate::Renamed("bootstrap-defrag-threshold-megabytes") },
    Dropped { name: "experimental-snapshot-catchup-entries", is_bool: false, fate: Fate::Renamed("snapshot-catchup-entries") },
    Dropped { name: "experimental-enable-distributed-tracing", is_bool: true, fate: Fate::Renamed("enable-distributed-tracing") },
    Dropped { name: "experimental-distributed-tracing-address", is_bool: false, fate: Fate::Renamed("distributed-tracing-address") },
    Dropped { name: "experimental-distributed-tracing-service-name", is_bool: false, fate: Fate::Renamed("distributed-tracing-service-name") },
    Dropped { name: "experimental-distributed-tracing-instance-id", is_bool: false, fate: Fate::Renamed("distributed-tracing-instance-id") },
    Dropped { name: "experimental-distributed-tracing-sampling-rate", is_bool: false, fate: Fate::Renamed("distributed-tracing-sampling-rate") },
    Dropped { name: "experimental-peer-skip-client-san-verification", is_bool: true, fate: Fate::Renamed("peer-skip-client-san-verification") },
];
