//! What the clients, the steps and the checks of `+stress` share.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use e2e::book::Book;
use e2e::rpc::Link;
use parking_lot::Mutex;
use tonic::transport::Endpoint;

use super::watchers::Watcher;
use crate::machine::Release;
use crate::verdict::{Check, Checked};
use crate::world::World;

/// The hash of the revisions after a compaction, up to `revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hash {
    pub(super) revision: i64,
    pub(super) compacted: i64,
    pub(super) value: u32,
}

#[derive(Default)]
pub(super) struct MemberState {
    pub(super) is_upstream: bool,
    cut_off_since: Option<Instant>,
    /// Those that needed a quorum.
    responses: usize,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) members: Vec<MemberState>,
    /// The last revision that each watcher has received.
    pub(super) watched: BTreeMap<Watcher, i64>,
    /// The newest ones, to be compared after the next restart.
    pub(super) hashes: VecDeque<Hash>,
    /// The highest revisions whose compaction was requested, and acknowledged.
    pub(super) compacting: i64,
    pub(super) compacted: i64,
    /// An upstream leader that is paused and replaced revokes leases that its successor has renewed.
    pub(super) was_upstream_paused: bool,
    pub(super) reads: u64,
    pub(super) renewals: u64,
    /// Watches that were cancelled because their member had no leader.
    pub(super) leaderless: u64,
}

pub(super) struct Record {
    pub(super) book: Book,
    /// No other lock is taken while this one is held.
    pub(super) state: Mutex<State>,
    endpoints: Vec<Endpoint>,
}

impl Record {
    pub(super) fn new(world: &World<'_>) -> Record {
        let machines = &world.machines[..world.plan.voters];
        let members = machines
            .iter()
            .map(|one| MemberState { is_upstream: one.release == Release::Upstream, ..<_>::default() });
        Record {
            book: Book::default(),
            state: Mutex::new(State { members: members.collect(), ..State::default() }),
            endpoints: machines.iter().map(|one| one.client.endpoint.clone()).collect(),
        }
    }

    /// A new connection.
    pub(super) fn link(&self, i: usize) -> Link {
        Link::to(self.endpoints[i].clone())
    }

    pub(super) fn links(&self) -> Vec<Link> {
        self.endpoints.iter().cloned().map(Link::to).collect()
    }

    pub(super) fn is_single_member(&self) -> bool {
        self.endpoints.len() == 1
    }

    pub(super) fn is_upstream(&self, i: usize) -> bool {
        self.state.lock().members[i].is_upstream
    }

    pub(super) fn responses(&self, i: usize) -> usize {
        self.state.lock().members[i].responses
    }

    pub(super) fn set_cut_off(&self, cut_off: &[usize]) {
        for (i, member) in self.state.lock().members.iter_mut().enumerate() {
            member.cut_off_since =
                cut_off.contains(&i).then(|| member.cut_off_since.unwrap_or_else(Instant::now));
        }
    }

    /// Counts a response that needs a quorum.
    pub(super) fn count_response(&self, i: usize, sent: Instant) {
        let cut_off_since = self.state.lock().members[i].cut_off_since;
        if cut_off_since.is_some_and(|since| since < sent) {
            self.book.fail(format!("m{i} has responded without a quorum"));
        }
        self.state.lock().members[i].responses += 1;
    }

    /// Fails if a client or a watcher has noticed an error.
    pub(super) fn check(&self) -> Checked {
        self.book.failure().or_else(|wrong| Check::Data.fail(wrong))
    }
}
