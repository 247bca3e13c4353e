//! The HTTP pages of a member. They need no login, so they still work after quorum is lost.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use api::etcdserverpb::{ResponseHeader, StatusResponse};
use client::page;
use client::{Endpoint, TlsSettings};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::facts::MemberId;
use super::metrics::Metrics;

/// Each page is optional: a Unix socket, a proxy or a port for gRPC only does not serve them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pages {
    pub(crate) metrics: Metrics,
    /// How many seconds the member's clock is ahead of the local one.
    pub(crate) clock_ahead: Option<i64>,
    pub(crate) vars: Option<Vars>,
    pub(crate) mainstay: Option<MainstayStatus>,
}

/// `/mainstay/status`.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct MainstayStatus {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: MemberId,
    pub(crate) name: String,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) data_dir: String,
    pub(crate) wal_dir: Option<String>,
    pub(crate) last_term: u64,
    pub(crate) last_index: u64,
    pub(crate) voters: Vec<MemberId>,
    pub(crate) learners: Vec<MemberId>,
    pub(crate) settings: BTreeMap<String, String>,
    #[serde(default)]
    pub(crate) is_promotion_pending: bool,
    #[serde(default)]
    pub(crate) repair: RepairStatus,
}

/// The state of a member's automatic repairs.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct RepairStatus {
    pub(crate) corrupt: bool,
    pub(crate) automatic: bool,
    pub(crate) postponed: Option<String>,
    pub(crate) archived: Option<Vec<ArchivedFiles>>,
}

/// The files that one repair has replaced.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ArchivedFiles {
    pub(crate) path: String,
    pub(crate) unix_seconds: u64,
    pub(crate) bytes: u64,
}

/// `/mainstay/status` of a member that has no usable data, and does not serve gRPC yet.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct WaitingStatus {
    pub(crate) waiting: Waiting,
    /// Whether nothing shows that a member has run in its directory.
    #[serde(default)]
    pub(crate) is_empty: bool,
}

impl WaitingStatus {
    /// Whether the member has its WAL, and only waits for a peer's database.
    pub(crate) fn is_repairing(&self) -> bool {
        self.waiting.reason == "repair"
    }
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Waiting {
    #[serde(default)]
    reason: String,
    pub(crate) message: String,
}

/// `/debug/vars`.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Vars {
    pub(crate) cmdline: Vec<String>,
    #[serde(rename = "raft.status")]
    pub(crate) raft: RaftVars,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct RaftVars {
    /// In hex, like `lead`.
    id: String,
    lead: String,
    term: u64,
    commit: u64,
    applied: u64,
}

/// Where the pages are requested.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) endpoint: &'a str,
    pub(super) tls: Option<&'a TlsSettings>,
    pub(super) until: Instant,
}

impl Pages {
    pub(super) async fn fetch(source: Source<'_>) -> Pages {
        let (measured, vars, mainstay) =
            tokio::join!(source.metrics(), source.json("/debug/vars"), source.json("/mainstay/status"));
        Pages { vars, mainstay, ..measured.unwrap_or_default() }
    }

    /// Drops the pages of other members. Behind a load balancer, each request may reach a different one.
    pub(super) fn of_member(self, id: MemberId) -> Pages {
        let is_own = self.metrics.member_id == Some(id);
        Pages {
            metrics: if is_own { self.metrics } else { Metrics::default() },
            clock_ahead: self.clock_ahead.filter(|_| is_own),
            vars: self.vars.filter(|vars| vars.raft.id == id.to_string()),
            mainstay: self.mainstay.filter(|own| own.member_id == id),
        }
    }

    /// A substitute for the response to a status request that was denied.
    pub(super) fn status(&self) -> Option<StatusResponse> {
        let (raft, metrics) = (&self.vars.as_ref()?.raft, &self.metrics);
        let header = ResponseHeader {
            cluster_id: self.mainstay.as_ref().map_or(0, |own| own.cluster_id),
            member_id: u64::from_str_radix(&raft.id, 16).ok()?,
            revision: metrics.revision?,
            raft_term: raft.term,
        };
        (metrics.member_id? == MemberId(header.member_id)).then_some(StatusResponse {
            header: Some(header),
            version: metrics.version.clone()?,
            db_size: metrics.db_size?,
            db_size_in_use: metrics.db_size_in_use?,
            leader: u64::from_str_radix(&raft.lead, 16).ok()?,
            raft_term: raft.term,
            raft_index: raft.commit,
            raft_applied_index: raft.applied,
            is_learner: metrics.is_learner,
            ..StatusResponse::default()
        })
    }
}

impl Source<'_> {
    async fn metrics(self) -> Option<Pages> {
        let sent = now() as i64;
        let response = page::ask(self.endpoint, self.tls, self.until).await.ok()?.response;
        let received = now() as i64;
        let date = response.headers().get("date").and_then(|date| date.to_str().ok());
        // The member read its clock between `sent` and `received`, so a time in that range is no difference.
        let clock_ahead = date
            .and_then(cli::text::http_date)
            .map(|theirs| if theirs < sent { theirs - sent } else { (theirs - received).max(0) });
        let metrics = Metrics::read(&page::text(response, self.until).await.ok()?, now());
        Some(Pages { metrics, clock_ahead, ..Pages::default() })
    }

    async fn json<T: DeserializeOwned>(self, path: &str) -> Option<T> {
        let response = page::get(self.endpoint, path, self.tls, self.until).await.ok()?.response;
        serde_json::from_str(&page::text(response, self.until).await.ok()?).ok()
    }

    pub(super) async fn waiting_status(self) -> Option<WaitingStatus> {
        self.json("/mainstay/status").await
    }

    /// If the endpoint is a peer port, the client URLs of its member; of all members if it has another address.
    pub(super) async fn client_urls_of_peer(self) -> Option<Vec<String>> {
        #[derive(Deserialize)]
        struct Peer {
            #[serde(rename = "peerURLs")]
            peer_urls: Vec<String>,
            #[serde(rename = "clientURLs", default)]
            client_urls: Vec<String>,
        }
        let mut peers: Vec<Peer> = self.json("/members").await?;
        let is_here = |peer: &Peer| peer.peer_urls.iter().any(|url| is_same_address(url, self.endpoint));
        if peers.iter().any(is_here) {
            peers.retain(is_here);
        }
        Some(peers.into_iter().filter_map(|peer| peer.client_urls.into_iter().next()).collect())
    }
}

pub(super) fn is_same_address(one: &str, other: &str) -> bool {
    Endpoint::parse(one).authority() == Endpoint::parse(other).authority()
}

/// Unix time in seconds.
pub(super) fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
