//! Requests that were given to a former leader and have not been applied.
//!
//! Most of them are lost, and their clients would wait until their deadlines. But the former leader may still pass
//! them on, so proposing them again could apply them twice. Instead they fail soon after the election, with upstream's
//! error for an unknown outcome.

use api::error::ErrorCode;

use super::node::Node;
use crate::effect::RaftEffect;

/// What is known about the requests of earlier terms.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Stranded {
    /// None is waiting.
    #[default]
    None,
    /// There is a new leader, and the former one may be passing requests on to it.
    InGrace,
    /// Those that have been passed on are in the log up to this index.
    Until(u64),
}

impl Node {
    /// Fails the requests of earlier terms once they are overdue. Apply's responses must have been taken.
    pub(super) fn fail_stranded(&mut self) {
        if matches!(self.stranded, Stranded::InGrace) && self.grace_is_over() {
            self.stranded = Stranded::Until(self.raft.raft.raft_log.last_index());
        }
        if matches!(self.stranded, Stranded::Until(index) if self.applied >= index) && self.role.leader != 0 {
            self.stranded = Stranded::None;
            let failed = self.proposals.waiting.take_sent_before(self.role.term);
            if !failed.is_empty() {
                self.effects.push(RaftEffect::ProposalsFailed(failed.len()));
                self.refuse(failed, ErrorCode::TimeoutDueToLeaderFail);
            }
        }
    }

    /// A leader that has handed over is alive and passes on everything, so its requests get more time.
    fn grace_is_over(&self) -> bool {
        let transferred_ns = self.placement.transferred_ns;
        let is_transfer =
            transferred_ns.is_some_and(|at_ns| at_ns + 2 * self.election_ns >= self.leader_since_ns);
        let grace_ns = if is_transfer { 2 * self.election_ns } else { self.heartbeat_ns };
        self.now.mono_ns >= self.leader_since_ns + grace_ns
            && self.raft.raft.raft_log.last_term() == self.role.term
    }
}
