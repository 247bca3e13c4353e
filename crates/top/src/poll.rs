//! Queries one endpoint for its usage, its status and the members of its cluster.

use std::fmt;
use std::time::Duration;

use api::etcdserverpb as pb;
use client::probe::{Failure, probe};
use client::{Client, Context, Endpoint, page};
use tokio::time::Instant;
use usage::report::{PATH, Report};

/// Why a member's usage is not shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// The first poll has not finished.
    Connecting,
    Unreachable(String),
    /// It has published no client URL.
    NotStarted,
    /// Another member responds at its client URL.
    SharedUrl,
    /// It does not have the route.
    Unsupported,
    NoCredentials,
    LoginFailed,
    NotRoot,
    /// It accepts connections, but the request failed.
    Failed(String),
}

impl Problem {
    /// One word for the table and for scripts.
    pub(crate) fn state(&self) -> &'static str {
        match self {
            Problem::Connecting => "connecting",
            Problem::Unreachable(_) | Problem::NotStarted | Problem::SharedUrl => "unreachable",
            Problem::Unsupported => "unsupported",
            Problem::NoCredentials | Problem::LoginFailed | Problem::NotRoot => "denied",
            Problem::Failed(_) => "failed",
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Problem::Connecting => f.write_str("waiting for a response"),
            Problem::Unreachable(why) => write!(f, "unreachable ({why}); run etcdctl doctor"),
            Problem::NotStarted => f.write_str("added to the cluster, but never started"),
            Problem::SharedUrl => {
                f.write_str("another member responds at its client URL; add its own address to --endpoints")
            }
            Problem::Unsupported => {
                f.write_str("upstream etcd, proxies and older versions of Mainstay do not report usage")
            }
            Problem::NoCredentials => f.write_str("authentication is enabled; use --user with the root role"),
            Problem::LoginFailed => {
                f.write_str("the credentials were rejected, or there is no quorum to log in")
            }
            Problem::NotRoot => f.write_str("permission denied; usage needs the root role"),
            Problem::Failed(why) => write!(f, "cannot read its usage ({why})"),
        }
    }
}

/// A report, and when it arrived. Rates use this clock, because a member's own may jump.
#[derive(Clone, Debug)]
pub(crate) struct Reading {
    pub(crate) report: Report,
    pub(crate) at: Instant,
}

/// What an endpoint returned.
#[derive(Clone, Debug)]
pub(crate) struct Polled {
    pub(crate) usage: Result<Reading, Problem>,
    pub(crate) status: Option<pb::StatusResponse>,
    pub(crate) members: Option<Vec<pb::Member>>,
}

impl Polled {
    pub(crate) fn failed(problem: Problem) -> Polled {
        Polled { usage: Err(problem), status: None, members: None }
    }

    pub(crate) fn member_id(&self) -> Option<u64> {
        match &self.usage {
            Ok(reading) => u64::from_str_radix(&reading.report.member_id, 16).ok(),
            Err(_) => Some(self.status.as_ref()?.header?.member_id),
        }
    }
}

/// `client` has only this endpoint.
pub(crate) async fn poll(client: &Client, endpoint: &str, timeout: Duration) -> Polled {
    let until = Instant::now() + timeout;
    let usage = read_usage(client, endpoint, until).await;
    if let Err(Problem::Failed(why)) = &usage {
        if Instant::now() >= until {
            return Polled::failed(Problem::Unreachable(why.clone()));
        }
        // gRPC calls would retry a refused connection until their deadline, and then not say why.
        if let Err(failure) = probe(&Endpoint::parse(endpoint), client.config().tls.as_ref(), until).await {
            return Polled::failed(Problem::Unreachable(failure.to_string()));
        }
    }
    // Neither needs quorum. If they are denied or fail, their columns stay empty, and `usage` has the reason.
    let (status, list) = tokio::join!(
        client.call(pb::StatusRequest {}, Context::timeout(timeout)),
        client.call(pb::MemberListRequest { linearizable: false }, Context::timeout(timeout))
    );
    if matches!(usage, Err(Problem::Unsupported)) && status.is_err() {
        let probed =
            probe(&Endpoint::parse(endpoint), client.config().tls.as_ref(), Instant::now() + timeout).await;
        if matches!(probed, Err(Failure::NotGrpc)) {
            return Polled::failed(Problem::Unreachable(
                "it is not a client port; it may be a peer port".to_owned(),
            ));
        }
    }
    // A gRPC proxy lists itself, without an id, instead of the members.
    let members = list.ok().map(|list| list.members).filter(|all| all.iter().all(|member| member.id != 0));
    Polled { usage, status: status.ok(), members }
}

async fn read_usage(client: &Client, endpoint: &str, until: Instant) -> Result<Reading, Problem> {
    let response = page::get_as(client, endpoint, PATH, until).await.map_err(Problem::Failed)?.response;
    let at = Instant::now();
    match response.status().as_u16() {
        200 => {}
        401 if client.config().credentials.is_some() => return Err(Problem::LoginFailed),
        401 => return Err(Problem::NoCredentials),
        403 => return Err(Problem::NotRoot),
        404 => return Err(Problem::Unsupported),
        _ => return Err(Problem::Failed(format!("HTTP status {}", response.status()))),
    }
    let body = page::text(response, until).await.map_err(Problem::Failed)?;
    let report =
        serde_json::from_str(&body).map_err(|error| Problem::Failed(format!("invalid report: {error}")))?;
    Ok(Reading { report, at })
}
