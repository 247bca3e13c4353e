//! Messages that are sent as requests of their own while there is no stream: `POST /raft`.

use std::sync::Arc;
use std::time::Duration;

use ::transport::http::client::{self, Kept};
use ::transport::http::response::field;
use api::raftpb::Message;
use axum::body::Body;
use axum::http::{HeaderValue, Method, StatusCode, header};
use config::value::Address;
use prost::Message as _;

use super::peer::Peer;
use super::transport::Inner;

/// Most requests under way to one peer, as in etcd.
pub(crate) const WORKERS: usize = 4;
/// Longest wait for an answer, in addition to the time that the message needs. etcd waits forever, but a peer
/// that needs longer counts as unreachable here.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes per second of the slowest link that members may have: a megabit.
const SLOWEST: u64 = 128 << 10;
/// Most bytes of an answer.
const ANSWER_MAX: usize = 64 << 10;

/// Posts messages that no stream carries, one after the other, until the peer is stopped.
pub(crate) async fn work(inner: Arc<Inner>, peer: Arc<Peer>) {
    let mut kept = Kept::default();
    loop {
        let Some(message) = peer.next_post() else {
            tokio::select! {
                () = peer.stopped() => return,
                () = peer.pipeline_ready.notified() => continue,
            }
        };
        let bytes = message.encoded_len() as u64;
        let posted = tokio::select! {
            // A remote is stopped when it becomes a peer. What is being sent to it must still arrive. This
            // may be the answer of a new member to its first entries, without which the leader takes the new
            // member for one that lags.
            () = peer.stopped(), if !peer.is_remote => return,
            posted = post(&inner, &peer, &message, &mut kept) => posted,
        };
        match posted {
            Ok(()) => {
                peer.activate(&inner);
                peer.counts.sent_bytes.add(bytes);
            }
            Err(why) => {
                peer.request_failed(&inner, "pipeline", "write", &why);
                inner.unreachable(peer.id);
                peer.counts.sent_failures.add(1);
            }
        }
    }
}

/// Longest time that so many bytes take to a peer.
pub(super) fn time_for(bytes: u64) -> Duration {
    Duration::from_secs(bytes / SLOWEST)
}

/// Longest time from the beginning of a request to its answer. The others under way share the link.
fn timeout(bytes: usize) -> Duration {
    ANSWER_TIMEOUT + time_for(bytes as u64 * WORKERS as u64)
}

async fn post(inner: &Arc<Inner>, peer: &Peer, message: &Message, kept: &mut Kept) -> Result<(), String> {
    let url = peer.urls.lock().pick().ok_or("the peer has no address")?;
    let body = bytes::Bytes::from(message.encode_to_vec());
    let make = || request(inner, &url, body.clone());
    let answered = kept.request(&inner.dialer, &url, make, (ANSWER_MAX, timeout(body.len()))).await;
    let posted = answered.map_err(String::from).and_then(|answer| {
        let cluster = field(answer.headers(), "x-etcd-cluster-id");
        check(inner, peer, (&url, "/raft"), answer.status(), cluster, answer.body())
    });
    if posted.is_err() {
        peer.urls.lock().unreachable(&url);
    }
    posted
}

fn request(inner: &Inner, url: &Address, body: bytes::Bytes) -> axum::http::Request<Body> {
    let mut request = client::request(Method::POST, url, "/raft", Body::from(body));
    inner.identity.sign(request.headers_mut());
    request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/protobuf"));
    request
}

/// Interprets the answer to a post. If the peer says that this member was removed, this member stops.
pub(crate) fn check(
    inner: &Arc<Inner>,
    peer: &Peer,
    (url, path): (&Address, &str),
    status: StatusCode,
    cluster: &str,
    text: &[u8],
) -> Result<(), String> {
    match status {
        StatusCode::NO_CONTENT => Ok(()),
        // Members name their cluster in every answer. A proxy between them, which may have this status for
        // everybody, does not.
        StatusCode::FORBIDDEN if cluster == inner.identity.cluster => {
            inner.expelled();
            Err(super::REMOVED.into())
        }
        StatusCode::PRECONDITION_FAILED => {
            let why = String::from_utf8_lossy(text).trim_end_matches('\n').to_string();
            Err(inner.say_ignored(peer, cluster, why))
        }
        other => {
            let reason = other.canonical_reason().unwrap_or_default();
            Err(format!("unexpected http status {reason} while posting to \"{url}{path}\""))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Messages of a megabyte to a new member behind a slow link ran into the time-out, each time anew.
    #[test]
    fn a_long_message_has_time_to_arrive() {
        assert_eq!(timeout(100), ANSWER_TIMEOUT);
        assert_eq!(timeout(1 << 20), ANSWER_TIMEOUT + Duration::from_secs(32));
    }
}
