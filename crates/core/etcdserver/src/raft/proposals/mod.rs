//! Requests on their way into the log.
//!
//! - [`Proposals`] admits the requests of clients (`window.rs`), batches them (`batching.rs`, `cohorts.rs`), and knows
//!   who waits for each (`waiting.rs`).
//! - [`Changes`] does the same for membership changes, after the check in `reconfiguration.rs`.
//! - [`Fencing`] decides which writes are proposed again after an election.
//! - [`Announce`] decides what a member proposes about itself and the cluster version.
//! - `alarms.rs` finds the requests to clear an alarm that a leader must drop.

pub(crate) mod alarms;
mod announce;
mod batching;
mod changes;
mod cohorts;
mod fencing;
mod queue;
mod reconfiguration;
mod waiting;
mod window;

use bytes::Bytes;

pub(crate) use self::announce::Announce;
pub(crate) use self::changes::{ChangeDecision, Changes, conf_change_of, removes};
pub(crate) use self::fencing::{Fencing, can_fence, is_fenced_out};
pub(crate) use self::queue::{Outgoing, Proposals};
use self::waiting::Waiting;
use super::engine::Entry;
use super::state::State;
use super::units::Instant;

/// Where a proposal comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// A client that waits for the answer.
    Client,
    /// This member itself, or a follower that forwarded it. Nobody waits for an answer here.
    Own,
    /// This member as leader, or a follower that fenced it. It must not enter the log of another leader.
    OwnLog,
    /// A follower that did not fence it, and it waits only for a batch. It may follow a handover of leadership. After a
    /// pause, its client may have made a newer write.
    Batched,
}

/// A proposal that raft has not been given yet.
#[derive(Debug)]
struct Parked {
    id: u64,
    origin: Origin,
    since: Instant,
    entry: Entry,
}

impl Parked {
    fn new(id: u64, origin: Origin, data: Bytes, since: Instant) -> Parked {
        Parked { id, origin, since, entry: Entry { data, ..Entry::default() } }
    }

    fn cost(&self) -> u32 {
        waiting::cost(self.entry.data.len())
    }

    /// Whether somebody still waits for it: a client in this table, or its sender until the request timeout.
    fn is_wanted(&self, clients: &Waiting, state: &State) -> bool {
        match self.origin {
            Origin::Client => clients.contains(self.id),
            Origin::Own | Origin::OwnLog | Origin::Batched => {
                state.now().since(self.since) < state.timing.request_timeout
            }
        }
    }
}

/// A request of this member itself.
#[derive(Debug)]
pub(crate) struct OwnRequest {
    id: u64,
    data: Bytes,
}
