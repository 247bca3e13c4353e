//! What the transport reports to the member that owns it.

use std::fmt;

use api::raftpb::Message;
use tokio::sync::Notify;

/// Something that happened on the connections to other members.
#[derive(Debug)]
pub enum PeerEvent {
    /// A message from a peer of the same cluster.
    Message(Message),
    /// A snapshot from the leader, whose database is saved as `<index>.snap.db`.
    SnapshotReceived(Message),
    /// A database of this many bytes was rejected, because the disk has no space for it.
    SnapshotTooLarge(u64),
    /// The transfer of a snapshot has finished.
    SnapshotDone {
        /// The recipient.
        to: u64,
        /// Whether it arrived.
        ok: bool,
    },
    /// A peer has become active or inactive.
    Connected {
        /// The peer.
        id: u64,
        /// Whether it is active now.
        is_connected: bool,
    },
    /// A message to this peer was not delivered.
    Unreachable(u64),
    /// The process of this peer has exited.
    Exited(u64),
}

/// Why a message is not passed to the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The sender was removed from the cluster.
    RemovedSender,
    /// The message is for another member.
    OtherRecipient,
    /// A snapshot arrived without its database.
    NoDatabase,
    /// This member is out of raft.
    Withdrawn,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RemovedSender => f.write_str("cannot process message from removed member"),
            Self::OtherRecipient => f.write_str("cannot process message to mismatch member"),
            Self::Withdrawn => f.write_str("this member does not take part in raft"),
            Self::NoDatabase => f.write_str("the snapshot message has no database"),
        }
    }
}

impl std::error::Error for Rejection {}

/// The queue of the member thread. That thread also runs the connections while it has no input (`drive.rs`), so the
/// transport must be able to wait for the queue as well as fill it.
pub trait Inbox: Send + Sync {
    /// Appends one event.
    fn push(&self, event: PeerEvent);
    /// Appends several events with a single wake-up.
    fn push_all(&self, events: Vec<PeerEvent>);
    /// Whether no input of any kind is waiting.
    fn is_empty(&self) -> bool;
    /// Wakes the member thread although there is no new input.
    fn wake(&self);
    /// Notified when the queue stops being empty, and by [`Inbox::wake`].
    fn woken(&self) -> &Notify;
}

/// An inbox that holds only events.
#[cfg(test)]
#[derive(Default)]
pub(crate) struct Events {
    queue: parking_lot::Mutex<Vec<PeerEvent>>,
    woken: Notify,
}

#[cfg(test)]
impl Events {
    pub(crate) fn take(&self) -> Vec<PeerEvent> {
        std::mem::take(&mut self.queue.lock())
    }
}

#[cfg(test)]
impl Inbox for Events {
    fn push(&self, event: PeerEvent) {
        self.push_all(vec![event]);
    }

    fn push_all(&self, events: Vec<PeerEvent>) {
        self.queue.lock().extend(events);
        self.wake();
    }

    fn is_empty(&self) -> bool {
        self.queue.lock().is_empty()
    }

    fn wake(&self) {
        self.woken.notify_one();
    }

    fn woken(&self) -> &Notify {
        &self.woken
    }
}
