//! The messages that other threads send to the member thread.

use std::time::Instant;

use api::{Status, raftpb};
use etcdserver::effect::{LeaseQuestion, Proposal, Renewal, ReplyTo};
use etcdserver::limits::Buffers;
use rafthttp::{Inbox, PeerEvent};
use tokio::sync::{Notify, oneshot};

use super::ThreadMailbox;

/// A message to the member thread.
pub(crate) enum MemberInput {
    /// Requests for the log, one batch per turn of a network thread, and when it was sent.
    Propose(Vec<Proposal>, Instant),
    /// Linearizable reads.
    Read(Vec<ReplyTo>),
    /// Keepalives.
    Renew(Vec<Renewal>),
    /// Questions about the time that leases have left.
    LeaseTimes(Vec<LeaseQuestion>),
    /// The log thread has written and synced everything up to this ready number.
    Persisted(u64),
    /// An input of another thread for the `Member` itself.
    Member(etcdserver::member::Input),
    /// Write all that is applied now to the database file, and answer with a view of it.
    CommitNow(oneshot::Sender<Result<bolt::View, Status>>),
    /// An event on the connections to other members.
    Peer(PeerEvent),
    /// A change of the members, checked against the published ones.
    ConfChange {
        /// Who waits for the answer.
        reply_to: Option<ReplyTo>,
        /// The change; its id is filled in later.
        change: raftpb::ConfChange,
    },
    /// How much of the leader's log a learner has; `None` when this member does not lead, or does not know it.
    LearnerShare {
        /// The learner.
        id: u64,
        /// Who asks.
        answer: oneshot::Sender<Option<f64>>,
    },
    /// Report the state of raft. The published state lacks the entries that are not committed.
    RaftStatus(oneshot::Sender<etcdserver::raft::Status>),
    /// Report the other voters, with their ranks as the next leader.
    Successors(oneshot::Sender<Vec<(u64, etcdserver::raft::SuccessorRank)>>),
    /// Let this many ticks pass at once: a starting member that has connected to its peers need not wait for
    /// a whole election timeout.
    FastForward(usize),
    /// Hand leadership to a member; 0 leaves the choice to raft.
    TransferLeader(u64),
    /// The memory limit has changed.
    Resize(Buffers),
    /// Keep the size of these prefixes current in `Usage::tracked`, instead of that of earlier ones.
    Track(Vec<Vec<u8>>),
    /// Stop. Everything that is applied is written to the database file first, and waiting proposals are
    /// refused.
    Stop,
}

impl Inbox for ThreadMailbox<MemberInput> {
    fn push(&self, event: PeerEvent) {
        ThreadMailbox::push(self, MemberInput::Peer(event));
    }

    fn push_all(&self, events: Vec<PeerEvent>) {
        self.extend(events.into_iter().map(MemberInput::Peer));
    }

    fn is_empty(&self) -> bool {
        ThreadMailbox::is_empty(self)
    }

    fn wake(&self) {
        ThreadMailbox::wake(self);
    }

    fn woken(&self) -> &Notify {
        &self.waker().task
    }
}
