//! The peer protocol for repairs. Upstream etcd responds to it with 404.
//!
//! - `GET /mainstay/repair` returns the member's health, and facts about its database in a header.
//! - `POST /mainstay/repair` requests a database. The response never contains it, because anyone who reaches the peer
//!   port can send this request.
//! - `POST /mainstay/repair/database` is how the database arrives instead, at the peer URL that is registered for the
//!   member. It repeats the request's random token, so the member takes only what it has just asked for.

use std::fmt;
use std::time::Duration;

use ::transport::http::client::{self, Dialer};
use ::transport::http::response::field;
use api::ids::{hex, parse_hex};
use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use bytes::Bytes;
use config::value::parse_url;
use etcdserver::repair::quarantine::Health;
pub use etcdserver::repair::report::{Position, Report};
use tokio::sync::mpsc;

use super::call::{Answer, Ask};
use super::put;
use super::snapshot::{self, ANSWER_TIMEOUT, PIECES, Pieces, STALL};

/// The route for health and for requests.
pub const PATH: &str = "/mainstay/repair";
/// The route on which a database arrives.
pub const DATABASE_PATH: &str = "/mainstay/repair/database";
/// The header that holds a `DatabaseReport` as JSON.
pub const DATABASE_HEADER: &str = "x-mainstay-database";
/// The header that holds a [`Position`].
pub const POSITION_HEADER: &str = "x-mainstay-position";
/// The header that is present if the member has repairs turned off.
pub const DISABLED_HEADER: &str = "x-mainstay-repair-disabled";

const CLUSTER_HEADER: &str = "x-etcd-cluster-id";
const MEMBER_HEADER: &str = "x-mainstay-member";
const TOKEN_HEADER: &str = "x-mainstay-token";
const TERM_HEADER: &str = "x-mainstay-term";

/// One request for a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The cluster of both members.
    pub cluster_id: u64,
    /// The member that needs the database.
    pub member_id: u64,
    /// A random number that only the two members know.
    pub token: u64,
}

impl Ticket {
    /// The ticket in the headers of a request.
    pub fn of(headers: &HeaderMap) -> Option<Ticket> {
        let number = |name| parse_hex(field(headers, name)).ok();
        Some(Ticket {
            cluster_id: number(CLUSTER_HEADER)?,
            member_id: number(MEMBER_HEADER)?,
            token: number(TOKEN_HEADER)?,
        })
    }

    fn headers(self) -> [(&'static str, String); 3] {
        [(CLUSTER_HEADER, self.cluster_id), (MEMBER_HEADER, self.member_id), (TOKEN_HEADER, self.token)]
            .map(|(name, number)| (name, hex(number).to_string()))
    }
}

/// The raft term of the member that pushes a database.
pub fn sender_term(headers: &HeaderMap) -> Option<u64> {
    field(headers, TERM_HEADER).parse().ok()
}

/// The report of the member at this URL; `None` if it does not respond, or belongs to another cluster. Upstream etcd is
/// healthy if it can serve a linearizable read, which its route for downgrades does.
pub async fn report(dialer: &Dialer, url: &str, cluster_id: u64, timeout: Duration) -> Option<Report> {
    let cluster_of = |response: &Answer| parse_hex(field(&response.headers, CLUSTER_HEADER)).ok();
    let is_ok =
        |response: &Answer| response.status == StatusCode::OK && cluster_of(response) == Some(cluster_id);
    let response = Ask::get(url, PATH, timeout).send(dialer).await.ok()?;
    if response.status != StatusCode::NOT_FOUND {
        let database = serde_json::from_str(field(&response.headers, DATABASE_HEADER)).ok();
        let health = Health::of_name(&response.text());
        let can_send = !response.headers.contains_key(DISABLED_HEADER);
        let position = Position::parse(field(&response.headers, POSITION_HEADER));
        return is_ok(&response).then_some(Report { health, database, position, can_send });
    }
    let read = Ask::get(url, "/downgrade/enabled", timeout).send(dialer).await.ok();
    let health = if read.as_ref().is_some_and(is_ok) { Health::Healthy } else { Health::Unhealthy };
    let is_member = read.as_ref().and_then(cluster_of).is_none_or(|id| id == cluster_id);
    is_member.then_some(Report { health, database: None, position: None, can_send: false })
}

/// Why a peer does not send its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Declined {
    /// It runs upstream etcd, or has repairs turned off.
    Unsupported,
    /// The requesting member is not in the cluster.
    NotAMember,
    /// It is repairing another member.
    Busy,
    /// It is unreachable, or its database is in doubt.
    Unavailable(String),
}

impl Declined {
    /// The status of the response that says so.
    pub fn status(&self) -> StatusCode {
        match self {
            Declined::Unsupported => StatusCode::NOT_FOUND,
            Declined::NotAMember => StatusCode::GONE,
            Declined::Busy => StatusCode::TOO_MANY_REQUESTS,
            Declined::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl fmt::Display for Declined {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Declined::Unsupported => "sending the database for a repair is not supported",
            Declined::NotAMember => "the requesting member is not in the cluster",
            Declined::Busy => "another member is being repaired",
            Declined::Unavailable(reason) => reason,
        })
    }
}

/// Requests a database from the member at this URL. After `Ok`, it is on its way.
pub async fn request(dialer: &Dialer, url: &str, ticket: Ticket, timeout: Duration) -> Result<(), Declined> {
    let values = ticket.headers();
    let headers = values.each_ref().map(|(name, value)| (HeaderName::from_static(name), value.as_str()));
    let sent = Ask { headers: &headers, ..Ask::post(url, PATH, timeout) }.send(dialer).await;
    let response = sent.map_err(|error| Declined::Unavailable(error.to_string()))?;
    if response.status == StatusCode::ACCEPTED {
        return Ok(());
    }
    let known = [Declined::Unsupported, Declined::NotAMember, Declined::Busy];
    let declined = known.into_iter().find(|declined| declined.status() == response.status);
    Err(declined.unwrap_or_else(|| Declined::Unavailable(response.text())))
}

/// Pushes a database to a member's registered peer URL. Each page is verified as it is read, and the first corrupt one
/// breaks the transfer off.
pub async fn push(
    dialer: &Dialer,
    url: &str,
    ticket: Ticket,
    term: u64,
    database: bolt::View,
) -> Result<(), String> {
    let url = parse_url(url)?;
    let (sender, pieces) = mpsc::channel(PIECES);
    let length = database.stream_len();
    // This ends when the request's body is dropped, and passes its errors on through that body.
    drop(tokio::task::spawn_blocking(move || snapshot::read(&database, Bytes::new(), &sender)));
    let mut request =
        client::request(Method::POST, &url, DATABASE_PATH, Body::new(Pieces { pieces, left: length }));
    for (name, value) in ticket.headers().into_iter().chain([(TERM_HEADER, term.to_string())]) {
        put(request.headers_mut(), name, &value);
    }
    let timeout = ANSWER_TIMEOUT + super::pipeline::time_for(length);
    match dialer.patient(STALL).request(&url, request, timeout).await?.status() {
        StatusCode::NO_CONTENT => Ok(()),
        status => Err(format!("unexpected HTTP status {status}")),
    }
}

/// A pushed database, for the thread that writes it. It yields `Ok(None)` only after the last byte.
#[derive(Debug)]
pub struct Download(mpsc::Receiver<Result<Option<Bytes>, String>>);

impl Download {
    /// The download of a request's body, and the future that feeds it. That returns whether the body arrived in full.
    pub fn new(mut body: Body) -> (Download, impl Future<Output = bool>) {
        let (sender, receiver) = mpsc::channel(PIECES);
        let feed = async move {
            loop {
                let next = snapshot::next(&mut body).await;
                let end = match next {
                    Ok(Some(_)) => None,
                    _ => Some(next.is_ok()),
                };
                if sender.send(next).await.is_err() {
                    return false;
                }
                if let Some(is_complete) = end {
                    return is_complete;
                }
            }
        };
        (Download(receiver), feed)
    }

    /// Blocks until the next bytes have arrived.
    pub fn next_bytes(&mut self) -> Result<Option<Bytes>, String> {
        self.0.blocking_recv().unwrap_or_else(|| Err("unexpected EOF".to_owned()))
    }
}
