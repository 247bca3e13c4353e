//! Requests to other members that are not part of raft: the member list, versions, leases, promotions,
//! hashes.
//!
//! All of them run on the runtime of the caller. Errors are texts like those of Go's HTTP client, because
//! they appear in log lines. Errors that a caller reacts to have variants of their own.

use std::fmt;
use std::time::{Duration, Instant};

use ::transport::http::client::{self, Dialer};
use ::transport::http::response::field;
use api::error::ErrorCode;
use api::{Status, etcdserverpb as pb, lease_http};
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use bytes::Bytes;
use config::value::parse_url;
use etcdserver::member::Standing;
use etcdserver::membership::Member;
use prost::Message as _;
use serde_json::Value;
use telemetry::logging::Logger;

use crate::link::MEMBER_HEADER;

/// Longest wait for the member list of a running cluster, for each address.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(10);
/// Most bytes of an answer, as in etcd for answers about leases.
const ANSWER_MAX: usize = 100 << 20;
/// Most bytes of short answers.
const SHORT_ANSWER_MAX: usize = 1 << 20;

pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    body: Bytes,
}

impl Answer {
    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim_end_matches('\n').to_string()
    }
}

/// A request whose answer is short enough to be taken as a whole.
pub(super) struct Ask<'a> {
    pub(super) method: Method,
    pub(super) url: &'a str,
    pub(super) path: &'a str,
    pub(super) headers: &'a [(header::HeaderName, &'a str)],
    pub(super) body: Vec<u8>,
    pub(super) timeout: Duration,
    pub(super) most: usize,
}

impl<'a> Ask<'a> {
    pub(super) fn get(url: &'a str, path: &'a str, timeout: Duration) -> Ask<'a> {
        Ask {
            method: Method::GET,
            url,
            path,
            headers: &[],
            body: Vec::new(),
            timeout,
            most: SHORT_ANSWER_MAX,
        }
    }

    pub(super) fn post(url: &'a str, path: &'a str, timeout: Duration) -> Ask<'a> {
        Ask { method: Method::POST, ..Ask::get(url, path, timeout) }
    }

    pub(super) async fn send(self, dialer: &Dialer) -> Result<Answer, String> {
        let word = if self.method == Method::GET { "Get" } else { "Post" };
        let named = |why: String| format!("{word} \"{}{}\": {why}", self.url, self.path);
        let url = parse_url(self.url).map_err(named)?;
        let body = Bytes::from(self.body);
        let make = || {
            let body = Body::from(body.clone());
            let mut request = client::request(self.method.clone(), &url, self.path, body);
            for (name, value) in self.headers {
                if let Ok(value) = HeaderValue::from_str(value) {
                    request.headers_mut().insert(name, value);
                }
            }
            request
        };
        let answered = dialer.ask(&url, make, (self.most, self.timeout));
        match tokio::time::timeout(self.timeout, answered).await {
            Ok(Ok(answer)) => {
                let (head, body) = answer.into_parts();
                Ok(Answer { status: head.status, headers: head.headers, body })
            }
            Ok(Err(why)) => Err(named(why.into())),
            Err(_) => Err(named("context deadline exceeded".into())),
        }
    }
}

/// Why a member's version or the member list could not be fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchError {
    /// The request failed. It holds the text of Go's HTTP client.
    Request(String),
    /// The response is not the expected JSON.
    Malformed(String),
    /// The member list is empty.
    NoMembers,
    /// None of the URLs returned a member list.
    NoResponse,
}

impl fmt::Display for FetchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(text) | Self::Malformed(text) => f.write_str(text),
            Self::NoMembers => f.write_str("failed to get raft cluster member(s) from the given URLs"),
            Self::NoResponse => f.write_str("could not retrieve cluster information from the given URLs"),
        }
    }
}

impl std::error::Error for FetchError {}

impl From<FetchError> for String {
    fn from(error: FetchError) -> String {
        error.to_string()
    }
}

/// The members of a running cluster.
#[derive(Debug)]
pub struct Members {
    pub cluster_id: u64,
    pub members: Vec<Member>,
}

/// Asks for the member list, at one address after the other until one has an answer.
pub async fn get_members(dialer: &Dialer, logger: &Logger, urls: &[String]) -> Result<Members, FetchError> {
    for url in urls {
        let address = || ("address", format!("{url}/members").into());
        let answer = match Ask::get(url, "/members", MEMBERS_TIMEOUT).send(dialer).await {
            Ok(answer) => answer,
            Err(why) => {
                logger.warn("failed to get cluster response", &[address(), ("error", why.into())]);
                continue;
            }
        };
        let members = match parse_members(&answer.body) {
            Ok(members) => members,
            Err(why) => {
                logger.warn("failed to unmarshal cluster response", &[address(), ("error", why.into())]);
                continue;
            }
        };
        let id = field(&answer.headers, "x-etcd-cluster-id");
        let Ok(cluster_id) = api::ids::parse_hex(id) else {
            logger.warn("failed to parse cluster ID", &[address(), ("header", id.into())]);
            continue;
        };
        if members.is_empty() {
            return Err(FetchError::NoMembers);
        }
        return Ok(Members { cluster_id, members });
    }
    Err(FetchError::NoResponse)
}

fn parse_members(body: &[u8]) -> Result<Vec<Member>, String> {
    let list: Vec<Value> = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    list.iter().map(|member| Member::from_json(member.to_string().as_bytes())).collect()
}

/// The versions that a member reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    pub server: String,
    pub cluster: String,
    /// Reported since 3.6.
    pub storage: String,
}

/// Asks the member at this address for its versions.
pub async fn get_version(dialer: &Dialer, url: &str, timeout: Duration) -> Result<Versions, FetchError> {
    let answer = Ask::get(url, "/version", timeout).send(dialer).await.map_err(FetchError::Request)?;
    let shown: Value =
        serde_json::from_slice(&answer.body).map_err(|error| FetchError::Malformed(error.to_string()))?;
    let text = |name: &str| shown.get(name).and_then(Value::as_str).unwrap_or_default().to_string();
    Ok(Versions { server: text("etcdserver"), cluster: text("etcdcluster"), storage: text("storage") })
}

/// Asks the member at this address about its disk; `None` if it cannot be reached. Members running etcd do
/// not know this request. They count as having room, because they end when they have none.
pub async fn get_standing(dialer: &Dialer, url: &str, timeout: Duration) -> Option<Standing> {
    let answer = Ask::get(url, "/mainstay/room", timeout).send(dialer).await.ok()?;
    Some(match answer.text().as_str() {
        "full" => Standing::Full,
        "aside" => Standing::Withdrawn,
        _ => Standing::Room,
    })
}

/// Why there is no answer about a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseError {
    NotFound,
    /// The same from a leader that may not have applied the grant yet. Upstream waits only for the entries that raft has
    /// handed to it, about 1 MiB at a time (`updateCommittedIndex` in raft.go), and a follower can be far ahead of that.
    NotFoundUnconfirmed,
    /// The member does not lead, is not up to date, or cannot be reached.
    Other(String),
}

/// Asks one address after the other, until one answers or says that there is no such lease.
async fn about_lease(
    (dialer, timeout): (&Dialer, Duration),
    urls: &[String],
    path: &str,
    body: &[u8],
) -> Result<Answer, LeaseError> {
    let mut last = LeaseError::Other("no address".into());
    for url in urls {
        let headers = [
            (header::CONTENT_TYPE, "application/protobuf"),
            (header::HeaderName::from_static(MEMBER_HEADER), "?"),
        ];
        let ask =
            Ask { headers: &headers, body: body.to_vec(), most: ANSWER_MAX, ..Ask::post(url, path, timeout) };
        let answer = ask.send(dialer).await.map_err(LeaseError::Other);
        last = match answer.and_then(|answer| of_lease(&answer).map(|()| answer)) {
            Err(error @ LeaseError::Other(_)) => error,
            told => return told,
        };
    }
    Err(last)
}

/// What an answer says about a lease. That there is none counts only in the words of a member: something between the
/// members may have a 404 of its own, and clients give up what they hold with a lease that is gone.
fn of_lease(answer: &Answer) -> Result<(), LeaseError> {
    match answer.status {
        StatusCode::OK => Ok(()),
        StatusCode::NOT_FOUND if answer.text() == "lease not found" => {
            let is_mainstay = answer.headers.contains_key(MEMBER_HEADER);
            Err(if is_mainstay { LeaseError::NotFound } else { LeaseError::NotFoundUnconfirmed })
        }
        StatusCode::REQUEST_TIMEOUT => Err(LeaseError::Other(answer.text())),
        _ => Err(LeaseError::Other(format!("lease: unknown error({})", answer.text()))),
    }
}

fn malformed(error: &prost::DecodeError) -> LeaseError {
    LeaseError::Other(format!("lease: {error}"))
}

/// Renews a lease at the leader. Returns its time to live.
pub async fn renew_lease(by: (&Dialer, Duration), urls: &[String], id: i64) -> Result<i64, LeaseError> {
    let body = pb::LeaseKeepAliveRequest { id }.encode_to_vec();
    let answer = about_lease(by, urls, "/leases", &body).await?;
    let answer = pb::LeaseKeepAliveResponse::decode(answer.body).map_err(|error| malformed(&error))?;
    if answer.id == id { Ok(answer.ttl) } else { Err(LeaseError::Other("lease: renew id mismatch".into())) }
}

/// In a response with the keys of a lease: the revision of the permissions that the leader enforced when it read them.
pub const AUTH_REVISION_HEADER: &str = "x-mainstay-auth-revision";

/// What the leader reports about a lease.
pub struct LeaseReport {
    pub response: pb::LeaseTimeToLiveResponse,
    /// See [`AUTH_REVISION_HEADER`]. Upstream etcd does not send it.
    pub auth_revision: Option<u64>,
}

/// Asks the leader how much time a lease has left, and which keys it has if the request wants them.
pub async fn lease_times(
    by: (&Dialer, Duration),
    urls: &[String],
    request: pb::LeaseTimeToLiveRequest,
) -> Result<LeaseReport, LeaseError> {
    let body = lease_http::LeaseInternalRequest { lease_time_to_live_request: Some(request) }.encode_to_vec();
    let Answer { headers, body, .. } = about_lease(by, urls, "/leases/internal", &body).await?;
    let auth_revision = headers.get(AUTH_REVISION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    let answer = lease_http::LeaseInternalResponse::decode(body).map_err(|error| malformed(&error))?;
    match answer.lease_time_to_live_response {
        Some(response) if response.id == request.id => Ok(LeaseReport { response, auth_revision }),
        _ => Err(LeaseError::Other("lease: TTL id mismatch".into())),
    }
}

/// Why a learner was not promoted.
#[derive(Clone, Debug, PartialEq)]
pub enum PromoteError {
    /// The leader's answer.
    Refused(Status),
    /// There is no answer. Another member may lead by now.
    Failed(String),
}

/// Asks the leader to promote a learner, with the token of the client who wants that. Returns the members
/// afterwards.
pub async fn promote(
    (dialer, deadline): (&Dialer, Instant),
    urls: &[String],
    id: u64,
    token: Option<&str>,
) -> Result<Vec<Member>, PromoteError> {
    let path = format!("/members/promote/{id}");
    let headers: Vec<_> = token.map(|token| (header::AUTHORIZATION, token)).into_iter().collect();
    let mut last = PromoteError::Failed("no address".into());
    for url in urls {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let ask = Ask { headers: &headers, ..Ask::post(url, &path, timeout) };
        last = match ask.send(dialer).await {
            Err(why) => PromoteError::Failed(why),
            Ok(answer) if answer.status == StatusCode::OK => {
                return parse_members(&answer.body).map_err(PromoteError::Failed);
            }
            Ok(answer) => match refusal(answer.status, &answer.text()) {
                Some(code) => return Err(PromoteError::Refused(code.into())),
                None => PromoteError::Failed(format!("member promote: unknown error({})", answer.text())),
            },
        };
    }
    Err(last)
}

/// The meaning of the leader's refusal; `None` if it is not known.
fn refusal(status: StatusCode, text: &str) -> Option<ErrorCode> {
    match status {
        StatusCode::NOT_FOUND => Some(ErrorCode::MemberNotFound),
        StatusCode::PRECONDITION_FAILED if text.contains("in sync with leader") => {
            Some(ErrorCode::LearnerNotReady)
        }
        StatusCode::PRECONDITION_FAILED if text.contains("can only promote a learner member") => {
            Some(ErrorCode::MemberNotLearner)
        }
        _ => None,
    }
}

/// The hash of a member's keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerHash {
    /// The member's revision.
    pub current: i64,
    pub hash: u32,
    pub compact_revision: i64,
    /// The revision of the hash; 0 from members before 3.6.
    pub revision: i64,
}

/// Why there is no hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashError {
    Compacted,
    FutureRevision,
    /// The address belongs to another cluster.
    OtherCluster,
    Other(String),
}

impl std::fmt::Display for HashError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            HashError::Compacted => api::error::ErrorCode::Compacted.message(),
            HashError::FutureRevision => api::error::ErrorCode::FutureRev.message(),
            HashError::OtherCluster => "etcdserver: cluster ID mismatch",
            HashError::Other(why) => why,
        })
    }
}

/// Asks the member at this address for the hash of its keys up to a revision; 0 means all keys.
pub async fn hashkv(
    dialer: &Dialer,
    url: &str,
    cluster_id: u64,
    revision: i64,
    timeout: Duration,
) -> Result<PeerHash, HashError> {
    let cluster = api::ids::hex(cluster_id).to_string();
    let name = header::HeaderName::from_static("x-etcd-cluster-id");
    let headers = [(header::CONTENT_TYPE, "application/json"), (name, cluster.as_str())];
    let body = format!("{{\"revision\":{revision}}}").into_bytes();
    let ask = Ask { headers: &headers, body, ..Ask::get(url, "/members/hashkv", timeout) };
    let answer = ask.send(dialer).await.map_err(HashError::Other)?;
    let text = answer.text();
    match answer.status {
        StatusCode::OK => parse_hash(&answer.body).map_err(HashError::Other),
        StatusCode::BAD_REQUEST if text.contains("has been compacted") => Err(HashError::Compacted),
        StatusCode::BAD_REQUEST if text.contains("is a future revision") => Err(HashError::FutureRevision),
        StatusCode::PRECONDITION_FAILED if text.contains("cluster ID mismatch") => {
            Err(HashError::OtherCluster)
        }
        _ => Err(HashError::Other(format!("unknown error: {text}"))),
    }
}

/// Parses a hash. Numbers that are 0 are missing in the answer.
fn parse_hash(body: &[u8]) -> Result<PeerHash, String> {
    let shown: Value = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    let number = |value: Option<&Value>| value.and_then(Value::as_i64).unwrap_or_default();
    Ok(PeerHash {
        current: number(shown.get("header").and_then(|header| header.get("revision"))),
        hash: u32::try_from(number(shown.get("hash"))).map_err(|error| error.to_string())?,
        compact_revision: number(shown.get("compact_revision")),
        revision: number(shown.get("hash_revision")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_read_as_any_release_writes_them() {
        let body = b"[{\"id\":31510469843430673,\"peerURLs\":[\"http://127.0.0.1:13422\"],\"isLearner\":true,\"name\":\"\"},\
            {\"id\":18446744073709551615,\"peerURLs\":null}]\n";
        let members = parse_members(body).unwrap();
        assert_eq!((members[0].id, members[0].is_learner), (31_510_469_843_430_673, true));
        assert_eq!((members[1].id, members[1].peer_urls.len()), (u64::MAX, 0));
        for wrong in [&b""[..], b"null", b"{}", b"[1]", b"[{\"peerURLs\":[]}]"] {
            assert!(parse_members(wrong).is_err(), "{wrong:?}");
        }
    }

    /// A proxy between the members knew no way to the leader for a moment, and said so with a 404. Clients of the
    /// followers took their leases for ended.
    #[test]
    fn only_a_member_says_that_there_is_no_lease() {
        let told = |text: &'static str| {
            of_lease(&Answer { status: StatusCode::NOT_FOUND, headers: HeaderMap::new(), body: text.into() })
        };
        assert_eq!(told("lease not found\n"), Err(LeaseError::NotFoundUnconfirmed));
        assert!(matches!(told("404 page not found\n"), Err(LeaseError::Other(_))));
    }

    #[test]
    fn a_missing_lease_needs_no_confirmation_if_the_leader_runs_mainstay() {
        let headers = HeaderMap::from_iter([(MEMBER_HEADER.parse().unwrap(), HeaderValue::from(1))]);
        let answer = Answer { status: StatusCode::NOT_FOUND, headers, body: "lease not found\n".into() };
        assert_eq!(of_lease(&answer), Err(LeaseError::NotFound));
    }

    #[test]
    fn hashes_are_read_with_and_without_their_revision() {
        let body = br#"{"header":{"revision":5409},"hash":2155254536,"compact_revision":-1}"#;
        let hash = PeerHash { current: 5409, hash: 2_155_254_536, compact_revision: -1, revision: 0 };
        assert_eq!(parse_hash(body), Ok(hash));
        assert_eq!(parse_hash(b"{}"), Ok(PeerHash::default()));
        assert!(parse_hash(b"{\"hash\":4294967296}").is_err());
    }
}
