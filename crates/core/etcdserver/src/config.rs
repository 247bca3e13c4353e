//! Settings of one member as its core needs them: plain values, already parsed and checked by the process.

use std::path::{Path, PathBuf};

use api::version::{SERVER, Version};

use crate::limits;
use crate::membership::Founding;
use crate::now::{MILLISECOND, SECOND};

/// Permissions of the directories that a member creates.
pub const DIR_MODE: u32 = 0o700;

/// The subdirectory of the data and WAL directories in which the promotion of a standby builds the member.
pub const PROMOTION_DIR: &str = ".promoting";

/// Settings of one member.
#[derive(Clone, Debug)]
pub struct Config {
    /// The member's name.
    pub name: String,
    /// Directory that holds `member/`.
    pub data_dir: PathBuf,
    /// Directory of the log, when it is not `member/wal`.
    pub wal_dir: Option<PathBuf>,
    /// Founders by name, each with its peer URLs.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// Part of the text from which the ids of the founding members are computed.
    pub initial_cluster_token: String,
    /// Whether a member without a log founds a cluster; otherwise it joins one.
    pub new_cluster: bool,
    /// The running cluster that a member without a log joins, and which of its members it is.
    pub joining: Option<Founding>,
    /// Whether to go on as the only member of a new cluster, with the data of this directory.
    pub force_new_cluster: bool,
    /// Whether the initial members come from a discovery service.
    pub discovery: bool,
    /// Peer URLs that this member advertises.
    pub advertise_peer_urls: Vec<String>,
    /// Whether the process has already compared them with this member's entry in `initial_cluster`, after
    /// resolving host names.
    pub advertise_checked: bool,
    /// Client URLs that this member advertises.
    pub advertise_client_urls: Vec<String>,
    /// Time between two ticks, in milliseconds.
    pub heartbeat_ms: u64,
    /// Election timeout in milliseconds.
    pub election_ms: u64,
    /// Whether a member first asks the others, in a pre-vote, whether it could win an election.
    pub pre_vote: bool,
    /// Whether a membership change that would cause quorum loss is rejected.
    pub strict_reconfig_check: bool,
    /// Whether a silent leader may be replaced before the election timeout.
    pub fast_failover: bool,
    /// When a leader lets proposals wait for further ones.
    pub batching: Batching,
    /// How much this member is preferred as the leader.
    pub leader_priority: LeaderPriority,
    /// Entries between two snapshots on disk.
    pub snapshot_count: u64,
    /// Entries kept for followers that lag.
    pub catch_up_entries: u64,
    /// Largest encoded request.
    pub max_request_bytes: u32,
    /// Limits on the memory that is used for work in progress.
    pub buffers: limits::Buffers,
    /// Learners that a cluster may have at one time.
    pub max_learners: usize,
    /// The version that this member speaks, reports and stores as: our own, or an older minor that it
    /// emulates.
    pub version: Version,
    /// Whether the time that long leases have left is recorded in the log at intervals (feature gate
    /// LeaseCheckpoint).
    pub lease_checkpoint: bool,
    /// Whether these checkpoints are also stored below cluster version 3.6 (feature gate
    /// LeaseCheckpointPersist).
    pub lease_checkpoint_persist: bool,
    /// Space quota of the database file in bytes; 0 is the default, negative is off.
    pub quota_bytes: i64,
    /// Cost of hashing a password that an entry written by 3.4 holds in plain text.
    pub bcrypt_cost: u32,
    /// Whether a known lease is renewed without waiting for the applied index to reach the committed index
    /// (feature gate FastLeaseKeepAlive).
    pub fast_lease_keep_alive: bool,
    /// Whether the pages of the database have checksums.
    pub checksums: bool,
    /// Whether to start on a directory with data of the v2 API, which erases that data.
    pub discards_v2_data: bool,
    /// Seed of every pseudo-random choice that this member's lanes make.
    pub seed: u64,
}

/// The value of `--leader-priority`. Among healthy members, one with the highest priority leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderPriority(pub u32);

impl LeaderPriority {
    pub(crate) fn is_low(self) -> bool {
        self < LeaderPriority::default()
    }
}

impl Default for LeaderPriority {
    fn default() -> LeaderPriority {
        LeaderPriority(50)
    }
}

impl From<LeaderPriority> for u32 {
    fn from(priority: LeaderPriority) -> u32 {
        priority.0
    }
}

/// The settings of group commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batching {
    /// The longest time between two batches. With 0, no proposal waits.
    pub interval_ns: u64,
    /// How many proposals must have been pending at the same time; twice as many on a single member.
    pub concurrency: usize,
    /// How often in a row clients must have written again at once, before writes on a slow disk wait for them.
    pub returns: u32,
}

impl Default for Batching {
    fn default() -> Batching {
        Batching { interval_ns: 0, concurrency: 8, returns: 32 }
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            name: "default".to_owned(),
            data_dir: PathBuf::from("default.etcd"),
            wal_dir: None,
            initial_cluster: vec![("default".to_owned(), vec!["http://localhost:2380".to_owned()])],
            initial_cluster_token: "etcd-cluster".to_owned(),
            new_cluster: true,
            joining: None,
            force_new_cluster: false,
            discovery: false,
            advertise_peer_urls: vec!["http://localhost:2380".to_owned()],
            advertise_checked: false,
            advertise_client_urls: vec!["http://localhost:2379".to_owned()],
            heartbeat_ms: 100,
            election_ms: 1_000,
            pre_vote: true,
            strict_reconfig_check: true,
            fast_failover: false,
            batching: Batching::default(),
            leader_priority: LeaderPriority::default(),
            snapshot_count: limits::SNAPSHOT_COUNT_DEFAULT,
            catch_up_entries: limits::CATCH_UP_ENTRIES_DEFAULT,
            max_request_bytes: limits::REQUEST_BYTES_DEFAULT,
            buffers: limits::Buffers::default(),
            max_learners: limits::MAX_LEARNERS_DEFAULT,
            version: SERVER,
            lease_checkpoint: false,
            lease_checkpoint_persist: false,
            quota_bytes: 0,
            bcrypt_cost: 10,
            fast_lease_keep_alive: true,
            checksums: true,
            discards_v2_data: false,
            seed: 0,
        }
    }
}

impl Config {
    /// Ticks in an election timeout.
    pub fn election_ticks(&self) -> usize {
        (self.election_ms / self.heartbeat_ms.max(1)) as usize
    }

    /// Election timeout in nanoseconds, as whole ticks.
    pub fn election_ns(&self) -> u64 {
        self.election_ticks() as u64 * self.heartbeat_ms * MILLISECOND
    }

    /// How long a request may take: 5 s and two election timeouts.
    pub fn request_timeout_ns(&self) -> u64 {
        limits::REQUEST_TIMEOUT_BASE_NS + 2 * self.election_ns()
    }

    /// `DATA/member`.
    pub fn member_dir(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    /// Where `.snap` files and the database are.
    pub fn snap_dir(&self) -> PathBuf {
        self.member_dir().join("snap")
    }

    /// Where the log is.
    pub fn wal_path(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.member_dir().join("wal"))
    }

    /// Where the files are that only Mainstay uses.
    pub fn derived_dir(&self) -> PathBuf {
        self.member_dir().join("mainstay")
    }

    /// The files with the checksums of the database.
    pub fn checksum_paths(&self) -> [PathBuf; 2] {
        ["checksums.0", "checksums.1"].map(|name| self.derived_dir().join(name))
    }

    /// The database file.
    pub fn db_path(&self) -> PathBuf {
        Path::join(&self.snap_dir(), "db")
    }
}

const _: () = assert!(limits::LEASE_APPLY_WAIT_NS < 5 * SECOND);
