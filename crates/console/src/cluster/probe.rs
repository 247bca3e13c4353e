//! Polls one endpoint. Its metrics need no login, so they replace the Status RPC when that is denied.

use std::fmt;
use std::rc::Rc;

use api::ErrorCode;
use api::etcdserverpb as pb;
use axum::http::StatusCode;
use client::{Client, Context, page};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use usage::report::Report;

use super::MemberId;
use super::connection::{Connection, Poll};

/// Why a member did not provide something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unavailable {
    /// The member is upstream etcd, or an older Mainstay.
    Unsupported,
    Unauthenticated,
    Forbidden,
    AddressUnknown,
    OtherMember,
    Failed(String),
}

impl From<client::Error> for Unavailable {
    fn from(error: client::Error) -> Unavailable {
        match error {
            _ if error.is(ErrorCode::PermissionDenied) => Unavailable::Forbidden,
            _ if error.is(ErrorCode::UserEmpty) => Unavailable::Unauthenticated,
            _ => Unavailable::Failed(error.to_string()),
        }
    }
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unavailable::Unsupported => "upstream etcd and older versions of Mainstay do not record this",
            Unavailable::Unauthenticated => "the console is not logged in",
            Unavailable::Forbidden => "permission denied, because this needs the root role",
            Unavailable::AddressUnknown => "its client URL is not known",
            Unavailable::OtherMember => "another member responds at this address",
            Unavailable::Failed(reason) => reason,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Alarm {
    pub(crate) kind: pb::AlarmType,
    pub(crate) member: MemberId,
}

impl Alarm {
    /// Reads `memberID:5 alarm:NOSPACE`. Listing alarms with the Alarm RPC would write a raft entry on every poll.
    fn parse(text: &str) -> Option<Alarm> {
        let field = |name: &str| text.split_whitespace().find_map(|field| field.strip_prefix(name));
        let member = MemberId(field("memberID:").map_or(Ok(0), str::parse).ok()?);
        Some(Alarm { kind: pb::AlarmType::from_str_name(field("alarm:")?)?, member })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    pub(crate) id: MemberId,
    pub(crate) version: String,
    pub(crate) is_learner: bool,
    pub(crate) has_leader: bool,
    /// Metrics name the leader only on the leader itself.
    pub(crate) leader: Option<MemberId>,
    /// Metrics lack the term and the alarms.
    pub(crate) term: Option<u64>,
    pub(crate) alarms: Vec<Alarm>,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    pub(crate) revision: i64,
    pub(crate) db_bytes: u64,
    pub(crate) db_bytes_in_use: u64,
    pub(crate) quota: Option<u64>,
    pub(crate) metrics: Option<Metrics>,
}

/// Counters are totals since the member started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    pub(crate) wal_syncs: u64,
    pub(crate) wal_sync_us: u64,
    pub(crate) keys: u64,
    pub(crate) watchers: u64,
    pub(crate) slow_watchers: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) compact_revision: i64,
    pub(crate) is_disk_full: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Probe {
    pub(super) endpoint: String,
    pub(super) status: Result<Status, Unavailable>,
    pub(super) usage: Result<Rc<Report>, Unavailable>,
}

impl Probe {
    pub(super) fn is_of(&self, id: MemberId) -> bool {
        self.status.as_ref().is_ok_and(|status| status.id == id)
    }
}

pub(super) async fn probe(connection: &Connection, endpoint: &str) -> Probe {
    let timeout = connection.poll_timeout();
    let (until, any) = (Instant::now() + timeout, connection.any());
    let call = connection.unless_denied(Poll::Status(endpoint.to_owned()), async {
        Ok(connection.to(endpoint)?.call(pb::StatusRequest {}, Context::timeout(timeout)).await?)
    });
    let metrics = async {
        let response = page::ask(endpoint, any.config().tls.as_ref(), until).await?.response;
        page::text(response, until).await
    };
    let usage = fetch(&any, endpoint, usage::report::PATH, until);
    let usage = connection.unless_denied(Poll::Usage(endpoint.to_owned()), usage);
    let (call, metrics, usage) = tokio::join!(call, metrics, usage);
    let measured = metrics.as_deref().ok().and_then(from_metrics);
    let status = match call {
        Ok(response) => Ok(from_response(response, measured)),
        // The error of the HTTP request names the cause, where that of the call is only a timeout.
        Err(error) => measured.ok_or_else(|| metrics.err().map_or(error, Unavailable::Failed)),
    };
    Probe { endpoint: endpoint.to_owned(), status, usage: usage.map(Rc::new) }
}

/// Requests a route of the usage API.
pub(super) async fn fetch<T: DeserializeOwned>(
    client: &Client,
    endpoint: &str,
    path: &str,
    until: Instant,
) -> Result<T, Unavailable> {
    let response = page::get_as(client, endpoint, path, until).await.map_err(Unavailable::Failed)?.response;
    match response.status() {
        StatusCode::OK => {
            let text = page::text(response, until).await.map_err(Unavailable::Failed)?;
            serde_json::from_str(&text)
                .map_err(|error| Unavailable::Failed(format!("invalid response: {error}")))
        }
        StatusCode::UNAUTHORIZED => Err(Unavailable::Unauthenticated),
        StatusCode::FORBIDDEN => Err(Unavailable::Forbidden),
        StatusCode::NOT_FOUND => Err(Unavailable::Unsupported),
        other => Err(Unavailable::Failed(format!("HTTP status {other}"))),
    }
}

fn from_response(response: pb::StatusResponse, measured: Option<Status>) -> Status {
    let header = response.header.unwrap_or_default();
    // Behind a load balancer, the metrics may be those of another member.
    let measured = measured.filter(|measured| measured.id.0 == header.member_id).unwrap_or_default();
    Status {
        id: MemberId(header.member_id),
        is_learner: response.is_learner,
        has_leader: response.leader != 0,
        leader: (response.leader != 0).then_some(MemberId(response.leader)),
        term: Some(response.raft_term),
        alarms: response.errors.iter().filter_map(|text| Alarm::parse(text)).collect(),
        committed: response.raft_index,
        applied: response.raft_applied_index,
        revision: header.revision,
        db_bytes: response.db_size.unsigned_abs(),
        db_bytes_in_use: response.db_size_in_use.unsigned_abs(),
        quota: measured.quota.or(u64::try_from(response.db_size_quota).ok().filter(|quota| *quota > 0)),
        metrics: measured.metrics,
        version: response.version,
    }
}

fn from_metrics(page: &str) -> Option<Status> {
    // Most of the page is comments, histogram buckets and gRPC counters, and each lookup scans all of it.
    let is_needed = |line: &&str| !line.starts_with(['#', 'g']) && !line.contains("_bucket{");
    let text = page.lines().filter(is_needed).collect::<Vec<_>>().join("\n");
    let value = |name: &str| page::value(&text, name).unwrap_or_default();
    let count = |name: &str| value(name) as u64;
    let label = |start: &str| text.lines().find_map(|line| line.strip_prefix(start)?.strip_suffix("\"} 1"));
    let id = MemberId(u64::from_str_radix(label("etcd_server_id{server_id=\"")?, 16).ok()?);
    Some(Status {
        id,
        version: label("etcd_server_version{server_version=\"").unwrap_or_default().to_owned(),
        is_learner: count("etcd_server_is_learner") == 1,
        has_leader: count("etcd_server_has_leader") == 1,
        leader: (count("etcd_server_is_leader") == 1).then_some(id),
        term: None,
        alarms: Vec::new(),
        committed: count("etcd_server_proposals_committed_total"),
        applied: count("etcd_server_proposals_applied_total"),
        revision: value("etcd_debugging_mvcc_current_revision") as i64,
        db_bytes: count("etcd_mvcc_db_total_size_in_bytes"),
        db_bytes_in_use: count("etcd_mvcc_db_total_size_in_use_in_bytes"),
        quota: Some(count("etcd_server_quota_backend_bytes")).filter(|quota| *quota > 0),
        metrics: Some(Metrics {
            reads: count("etcd_mvcc_range_total"),
            writes: count("etcd_mvcc_put_total").saturating_add(count("etcd_mvcc_delete_total")),
            wal_syncs: count("etcd_disk_wal_fsync_duration_seconds_count"),
            wal_sync_us: (value("etcd_disk_wal_fsync_duration_seconds_sum") * 1e6) as u64,
            keys: count("etcd_debugging_mvcc_keys_total"),
            watchers: count("etcd_debugging_mvcc_watcher_total"),
            slow_watchers: count("etcd_debugging_mvcc_slow_watcher_total"),
            memory_bytes: count("process_resident_memory_bytes"),
            compact_revision: value("etcd_debugging_mvcc_compact_revision") as i64,
            is_disk_full: count("mainstay_disk_full") == 1,
        }),
    })
}
