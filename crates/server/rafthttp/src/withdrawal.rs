//! Makes this member look stopped to its peers while it is out of raft.
//!
//! A peer counts as active after any stream or POST has succeeded (`peerStatus` in etcd's rafthttp), and membership changes
//! rely on that. So there are no streams, and POSTs fail after their message has been read.

use std::sync::Arc;

use api::raftpb::Message;

use super::event::Rejection;
use super::peer::Peer;
use super::transport::{Inner, Transport};

impl Transport {
    /// Ends all streams after the messages that were sent, and opens no new ones.
    pub fn close_streams(&self) {
        let inner = self.inner();
        inner.route_all();
        inner.withdrawn.send_replace(true);
        let peers: Vec<Arc<Peer>> = inner.peers.read().values().cloned().collect();
        for peer in peers {
            peer.disconnect(inner);
            peer.end_streams(inner);
        }
    }

    /// Undoes [`Transport::close_streams`].
    pub fn open_streams(&self) {
        self.inner().withdrawn.send_replace(false);
    }

    /// Whether the streams are closed.
    pub fn is_withdrawn(&self) -> bool {
        self.inner().is_withdrawn()
    }

    /// Takes a message that arrived as a request of its own. The error says why that request must fail.
    pub fn accept(&self, message: Message, bytes: usize) -> Result<(), Rejection> {
        let inner = self.inner();
        inner.check(&message)?;
        inner.counts.of(message.from()).received_bytes.add(bytes as u64);
        inner.deliver(None, &mut vec![message]);
        if inner.is_withdrawn() { Err(Rejection::Withdrawn) } else { Ok(()) }
    }
}

impl Inner {
    pub(super) fn is_withdrawn(&self) -> bool {
        *self.withdrawn.borrow()
    }

    /// Completes while the streams are closed.
    pub(super) async fn withdrawal(&self) {
        // The sender lives as long as this.
        let _told = self.withdrawn.subscribe().wait_for(|is_withdrawn| *is_withdrawn).await.is_ok();
    }
}
