//! Between members: etcd's peer protocol over HTTP/1.1.
//!
//! Every member dials every other one twice, for two kinds of streams. A stream is an HTTP response that
//! never ends, over which the dialled side sends its messages. While there is no stream, each message is sent
//! as a request of its own, and databases always are. None of this runs on the network threads, so client
//! load does not delay heartbeats (`drive.rs`).
//!
//! Nothing here waits for a peer that is slow or gone. Queues are bounded, what does not fit is dropped, and
//! raft is told that the peer cannot be reached.
//!
//! Reading order: this file (who this member is), `transport.rs` (peers, and messages to and from the member
//! thread), `drive.rs` (which thread runs the connections), `peer.rs` (queues and state of one peer),
//! `codec.rs` (bytes), `stream.rs`, `pipeline.rs`, `snapshot.rs` (the three ways to send), `received.rs`
//! (databases that came in vain), `gone.rs` (peers whose process has ended), `probe.rs` (round trips), `link.rs` (new connections),
//! `event.rs` (what the member is told), `call.rs` (other requests to members), `repair.rs`, `autopilot.rs`. Requests of other
//! members arrive in `http/peer_raft.rs` of the `etcd` crate.
//!
//! What it must not know: what a message means to raft, and clients.

#![allow(clippy::disallowed_methods, reason = "clocks and threads belong to the process")]
#![allow(missing_docs, reason = "fields and accessors whose names say everything have no comment")]

pub mod autopilot;
pub mod call;
mod codec;
mod drive;
mod event;
mod gone;
pub mod link;
mod peer;
mod pipeline;
mod probe;
mod received;
pub mod repair;
pub mod snapshot;
mod stream;
pub mod survey;
mod throttle;
mod transport;
mod withdrawal;

use api::version::{MIN_CLUSTER, Minor, Version};
use axum::http::{HeaderMap, HeaderName, HeaderValue};

pub use codec::parse;
pub use event::{Inbox, PeerEvent, Rejection};
pub use peer::Kind;
pub use throttle::LacksMemory;
pub use transport::{Local, Transport};

/// Peers of older versions are refused.
pub const VERSION_MIN: Minor = MIN_CLUSTER.minor();
/// The error text for a member that was removed from the cluster.
pub(crate) const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Who this member is, as it tells its peers.
#[derive(Clone, Debug)]
pub struct Identity {
    pub member: u64,
    /// The same as text.
    pub hex: String,
    pub cluster: String,
    pub version: String,
    peer_urls: String,
}

impl Identity {
    pub fn new(member: u64, cluster: u64, version: Version, peer_urls: &[String]) -> Identity {
        Identity {
            member,
            hex: api::ids::hex(member).to_string(),
            cluster: api::ids::hex(cluster).to_string(),
            version: version.to_string(),
            peer_urls: peer_urls.join(","),
        }
    }

    /// Adds the headers that every message to a peer has.
    fn sign(&self, headers: &mut HeaderMap) {
        put(headers, "x-server-from", &self.hex);
        put(headers, "x-server-version", &self.version);
        put(headers, "x-min-cluster-version", &MIN_CLUSTER.to_string());
        put(headers, "x-etcd-cluster-id", &self.cluster);
        put(headers, "x-peerurls", &self.peer_urls);
    }

    /// Adds the header that names the recipient.
    fn address(&self, headers: &mut HeaderMap, to: &str) {
        put(headers, "x-raft-to", to);
    }
}

fn put(headers: &mut HeaderMap, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(HeaderName::from_static(name), value);
    }
}

#[cfg(test)]
mod tests;
