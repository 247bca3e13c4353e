//! What is measured: etcd's names, labels and bounds, counted where things happen, at the cost of a plain
//! addition.
//!
//! Each network thread owns a [`Thread`], the member thread a [`Lane`]; nobody else writes there, and a
//! scrape adds them up. No series is looked up by name while a request is served.
//!
//! Reading order: this file (what is counted), `value.rs` (counter, gauge, histogram), `families.rs` (names),
//! `peers.rs` (per peer), `process.rs` (what the system knows), `page.rs` (the text form), `protobuf.rs` (the
//! other one).

mod families;
mod page;
mod peers;
mod process;
mod protobuf;
pub mod scrape;
mod scrub;
mod space;
mod value;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::Status;
use api::methods::{self, Kind, Method};
use etcdserver::apply::policy::POLICIES;
use grpc::tally::{Event, Tally};
use parking_lot::Mutex;

pub use page::{Labels, Page};
pub use peers::{Peer, Peers};
pub use process::{Process, file_limit, open_files};
pub use scrub::Scrub;
pub use space::Space;
pub use value::{CallTimes, Counter, Gauge, Histogram, Snapshot};

/// gRPC's status codes, by number.
pub(crate) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// A histogram of what succeeded, and one of what failed.
pub type BySuccess = [Histogram; 2];

fn by_success(make: impl Fn() -> Histogram) -> BySuccess {
    [make(), make()]
}

/// The histogram of the pair for this outcome.
pub fn of(pair: &BySuccess, success: bool) -> &Histogram {
    &pair[usize::from(!success)]
}

/// Bounds from 100 us to 52 s: times of apply and of ranges.
fn fine() -> Histogram {
    Histogram::new(Duration::from_micros(100), 20)
}

/// Most versions of clients that are counted separately. Further ones count as "unknown".
pub(crate) const CLIENT_VERSIONS_MAX: usize = 16;

/// Calls by the version that the client reports.
#[derive(Debug, Default)]
pub struct ClientVersions {
    pub names: Mutex<Vec<Vec<u8>>>,
    /// Unary calls and streams.
    pub calls: [[Counter; 2]; CLIENT_VERSIONS_MAX + 1],
}

/// What one network thread counts. On cache lines of its own.
#[derive(Debug)]
#[repr(align(128))]
pub struct Thread {
    pub started: Box<[Counter]>,
    pub received: Box<[Counter]>,
    pub sent: Box<[Counter]>,
    /// By method: calls that ended because a message could not be received, or not be sent.
    pub receive_failures: Box<[Counter]>,
    pub send_failures: Box<[Counter]>,
    /// By method, then by code.
    pub(crate) handled: Box<[[Counter; CODES.len()]]>,
    /// By method, with `--metrics=extensive`.
    pub(crate) handling: Option<Box<[CallTimes]>>,
    pub clients: ClientVersions,
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
    /// Ranges answered here, those of read-only transactions included.
    pub ranges: Counter,
    /// Read-only transactions of more than one range.
    pub txns: Counter,
    pub range_seconds: BySuccess,
    pub range_requests: BySuccess,
    pub txn_requests: BySuccess,
    /// Reads that took longer than the limit for warnings.
    pub slow: Counter,
    pub events: Counter,
    pub streams: Gauge,
    pub watchers: Gauge,
    pub slow_watchers: Gauge,
    pub send_events: Histogram,
    pub send_per_event: Histogram,
    pub send_control: Histogram,
    pub send_progress: Histogram,
}

impl Thread {
    pub fn new(extensive: bool) -> Thread {
        let by_method = || methods::TABLE.iter().map(|_| Counter::default()).collect();
        Thread {
            started: by_method(),
            received: by_method(),
            sent: by_method(),
            receive_failures: by_method(),
            send_failures: by_method(),
            handled: methods::TABLE.iter().map(|_| Default::default()).collect(),
            handling: extensive.then(|| methods::TABLE.iter().map(|_| CallTimes::default()).collect()),
            clients: ClientVersions::default(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            ranges: Counter::default(),
            txns: Counter::default(),
            range_seconds: by_success(fine),
            range_requests: by_success(Histogram::millis),
            txn_requests: by_success(Histogram::millis),
            slow: Counter::default(),
            events: Counter::default(),
            streams: Gauge::default(),
            watchers: Gauge::default(),
            slow_watchers: Gauge::default(),
            send_events: Histogram::millis(),
            send_per_event: Histogram::millis(),
            send_control: Histogram::millis(),
            send_progress: Histogram::millis(),
        }
    }

    /// A call has begun; `client` is the index of its client's version.
    pub fn call_started(&self, method: Method, client: usize) {
        self.started[method as usize].bump(1);
        let is_stream = method.row().kind != Kind::Unary;
        self.clients.calls[client][usize::from(is_stream)].bump(1);
    }

    /// Whether the time of every call is wanted.
    pub fn measures_calls(&self) -> bool {
        self.handling.is_some()
    }

    /// A message has come in.
    pub fn message_received(&self, method: Method, bytes: usize) {
        self.received[method as usize].bump(1);
        self.received_bytes.bump(bytes as u64);
    }

    /// The index of a client's version in the counters. It takes a lock, so it is only asked for when the
    /// version is not the one before.
    pub fn client_version(&self, version: &[u8]) -> usize {
        let mut names = self.clients.names.lock();
        if let Some(at) = names.iter().position(|name| name == version) {
            return at;
        }
        if names.len() == CLIENT_VERSIONS_MAX {
            return CLIENT_VERSIONS_MAX;
        }
        names.push(version.to_vec());
        names.len() - 1
    }

    /// Takes over what a connection's codec has counted up to now.
    pub fn take(&self, tally: &mut Tally, now_ms: impl FnOnce() -> u64) {
        if let Some(handling) = &self.handling {
            let now_ms = now_ms();
            tally.take_times(|(method, opened_ms)| {
                handling[usize::from(method)].observe(now_ms.saturating_sub(opened_ms));
            });
        }
        let sent_bytes = tally.take(|row| {
            let (method, count) = (usize::from(row.method), u64::from(row.count));
            let kind = methods::TABLE[method].kind;
            match row.event {
                // Counted when the call ends: etcd counts one answer per unary call, even if it is an error.
                Event::Sent if kind == Kind::Unary => {}
                Event::Sent => self.sent[method].bump(count),
                Event::ReceiveFailed => self.receive_failures[method].bump(count),
                Event::SendFailed => self.send_failures[method].bump(count),
                Event::Ended(code) => {
                    let code = usize::try_from(code).ok().filter(|code| *code < CODES.len()).unwrap_or(2);
                    self.handled[method][code].bump(count);
                    match kind {
                        Kind::Unary => self.sent[method].bump(count),
                        // etcd also counts the attempt to receive a message that finds the end.
                        Kind::BidiStream => self.received[method].bump(count),
                        Kind::ServerStream => {}
                    }
                }
            }
        });
        self.sent_bytes.bump(sent_bytes);
    }
}

/// What the member thread counts.
#[derive(Debug)]
#[repr(align(128))]
pub struct Lane {
    /// By row of the policy table.
    pub apply: Box<[BySuccess]>,
    pub requests: Box<[BySuccess]>,
    pub slow: Counter,
    pub proposals_failed: Counter,
    pub proposals_committed: Gauge,
    pub proposals_applied: Gauge,
    pub proposals_pending: Gauge,
    pub leader_changes: Counter,
    pub heartbeats_late: Counter,
    /// Rounds of read index that a new leader has ended.
    pub reads_failed: Counter,
    /// Rounds of read index without an answer in time, and answers to earlier rounds.
    pub reads_slow: Counter,
    /// 1 while a snapshot of the leader replaces all state.
    pub snapshot_applying: Gauge,
    pub lease_granted: Counter,
    pub lease_revoked: Counter,
    pub lease_renewed: Counter,
    pub lease_expired: Counter,
    pub lease_ttl: Histogram,
    pub ranges: Counter,
    pub puts: Counter,
    pub deletes: Counter,
    pub txns: Counter,
    pub put_bytes: Counter,
    pub compacted_keys: Counter,
    pub compaction_last: Gauge,
    /// Duration of the steps of compaction, which other work has to wait for.
    pub compaction_pause: Histogram,
    /// The first step, which works on the index alone.
    pub index_compaction_pause: Histogram,
    pub compaction_total: Histogram,
}

impl Lane {
    fn new() -> Lane {
        Lane {
            apply: POLICIES.iter().map(|_| by_success(fine)).collect(),
            requests: POLICIES.iter().map(|_| by_success(Histogram::millis)).collect(),
            slow: Counter::default(),
            proposals_failed: Counter::default(),
            proposals_committed: Gauge::default(),
            proposals_applied: Gauge::default(),
            proposals_pending: Gauge::default(),
            leader_changes: Counter::default(),
            heartbeats_late: Counter::default(),
            reads_failed: Counter::default(),
            reads_slow: Counter::default(),
            snapshot_applying: Gauge::default(),
            lease_granted: Counter::default(),
            lease_revoked: Counter::default(),
            lease_renewed: Counter::default(),
            lease_expired: Counter::default(),
            lease_ttl: Histogram::new(Duration::from_secs(1), 24),
            ranges: Counter::default(),
            puts: Counter::default(),
            deletes: Counter::default(),
            txns: Counter::default(),
            put_bytes: Counter::default(),
            compacted_keys: Counter::default(),
            compaction_last: Gauge::default(),
            // These three count milliseconds: one "second" in them is a millisecond.
            compaction_pause: Histogram::new(Duration::from_secs(1), 13),
            index_compaction_pause: Histogram::new(Duration::from_millis(500), 14),
            compaction_total: Histogram::new(Duration::from_secs(100), 14),
        }
    }

    /// A request from the log was applied; `whole` is the time since it arrived, if it arrived at this
    /// member.
    pub fn applied(&self, field: u32, success: bool, took: Duration, whole: Option<Duration>) {
        let Ok(row) = POLICIES.binary_search_by_key(&field, |policy| policy.field) else { return };
        of(&self.apply[row], success).observe_own(took);
        if let Some(whole) = whole {
            // A request that apply refuses has been answered, too, so it counts as a success here.
            of(&self.requests[row], true).observe_own(whole);
        }
    }
}

/// A duration in the form that histograms of milliseconds take.
pub fn as_millis(duration: Duration) -> Duration {
    Duration::from_secs(duration.as_millis() as u64)
}

/// The last result of a health check, and how many there were of each.
#[derive(Clone, Copy, Debug, Default)]
pub struct Check {
    pub healthy: bool,
    pub succeeded: u64,
    pub failed: u64,
}

/// What the HTTP endpoints count.
#[derive(Debug)]
pub struct Http {
    pub health_success: Counter,
    pub health_failures: Counter,
    /// By endpoint and name.
    pub checks: Mutex<BTreeMap<(&'static str, &'static str), Check>>,
    pub scrapes: Counter,
    /// Reads made for health checks.
    pub ranges: Counter,
    pub range_seconds: BySuccess,
    pub range_requests: BySuccess,
}

impl Http {
    fn new() -> Http {
        Http {
            health_success: Counter::default(),
            health_failures: Counter::default(),
            checks: Mutex::default(),
            scrapes: Counter::default(),
            ranges: Counter::default(),
            range_seconds: by_success(fine),
            range_requests: by_success(Histogram::millis),
        }
    }

    /// One check of `/livez` or `/readyz` was made.
    pub fn checked(&self, endpoint: &'static str, name: &'static str, healthy: bool) {
        let mut checks = self.checks.lock();
        let check = checks.entry((endpoint, name)).or_default();
        check.healthy = healthy;
        if healthy { check.succeeded += 1 } else { check.failed += 1 }
    }
}

/// Learners that this member promoted to voters, or failed to promote.
#[derive(Debug, Default)]
pub struct Promotions {
    pub succeeded: Counter,
    /// By the reason, which is one of a few fixed texts.
    pub failed: Mutex<BTreeMap<String, u64>>,
}

impl Promotions {
    /// A promotion has ended.
    pub fn ended(&self, error: Option<&Status>) {
        let Some(error) = error else { return self.succeeded.add(1) };
        // etcd's labels are its internal error texts, not those for clients.
        *self.failed.lock().entry(error.inner().to_string()).or_default() += 1;
    }
}

/// All that a member measures.
#[derive(Debug)]
pub struct Metrics {
    pub threads: Box<[Thread]>,
    pub lane: Lane,
    pub http: Http,
    pub promotions: Promotions,
    pub space: Space,
    pub wal_fsync: Histogram,
    pub wal_write: Histogram,
    pub wal_write_bytes: Counter,
    pub backend_commit: Histogram,
    pub backend_build: Histogram,
    pub backend_write: Histogram,
    pub backend_defrag: Histogram,
    pub defrag_inflight: Gauge,
    pub backend_snapshot: Histogram,
    pub snap_fsync: Histogram,
    pub snap_save: Histogram,
    pub snap_marshal: Histogram,
    pub hash: Histogram,
    pub hash_revision: Histogram,
    pub scrub: Scrub,
    pub peers: Arc<Peers>,
}

impl Metrics {
    /// Counters for this many network threads. With `extensive` the duration of every call is measured, too.
    pub fn new(network_threads: usize, extensive: bool) -> Metrics {
        let hash = || Histogram::new(Duration::from_millis(10), 15);
        Metrics {
            threads: (0..network_threads).map(|_| Thread::new(extensive)).collect(),
            lane: Lane::new(),
            http: Http::new(),
            promotions: Promotions::default(),
            space: Space::default(),
            wal_fsync: Histogram::millis(),
            wal_write: Histogram::millis(),
            wal_write_bytes: Counter::default(),
            backend_commit: Histogram::millis(),
            backend_build: Histogram::millis(),
            backend_write: Histogram::millis(),
            backend_defrag: Histogram::new(Duration::from_millis(100), 13),
            defrag_inflight: Gauge::default(),
            backend_snapshot: Histogram::new(Duration::from_millis(10), 17),
            snap_fsync: Histogram::millis(),
            snap_save: Histogram::millis(),
            snap_marshal: Histogram::millis(),
            hash: hash(),
            hash_revision: hash(),
            scrub: Scrub::default(),
            peers: Arc::default(),
        }
    }

    /// What network thread `number` counts.
    pub fn thread(&self, number: u16) -> &Thread {
        &self.threads[usize::from(number)]
    }
}
