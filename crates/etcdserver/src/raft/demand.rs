//! What raft's messages show about whether the cluster needs a member whose disk is full.
//!
//! That member asks its peers about their disks. A peer that does not respond may be down, or may be working with the leader
//! behind a broken link, and only the leader can tell which.

use super::node::Node;

/// Who asks for this member's part in the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Demand {
    /// The leader has a quorum of other voters with free space.
    Dispensable,
    /// The leader has no such quorum, or does not report on it, like upstream etcd.
    Leader,
    /// No leader is heard, and another member has asked for a vote.
    Candidate,
    /// Neither a leader nor a candidate is heard.
    Nobody,
}

impl Node {
    pub(crate) fn demand(&self) -> Demand {
        let is_dispensable = if self.has_heard_quorum_within(self.election_ns) {
            self.has_quorum_without(self.id)
        } else if self.leader_seems_alive() {
            self.peer_status(self.role.leader).is_some_and(|status| status.is_receiver_dispensable)
        } else {
            // A candidate repeats its request after one to two election timeouts.
            let is_recent = |at_ns: u64| self.now.mono_ns <= at_ns + 2 * self.election_ns;
            let has_candidate = self.early.vote_requested_ns.is_some_and(is_recent);
            return if has_candidate { Demand::Candidate } else { Demand::Nobody };
        };
        if is_dispensable { Demand::Dispensable } else { Demand::Leader }
    }

    /// Whether this leader has a quorum of voters with free space, not counting `excluded`.
    pub(super) fn has_quorum_without(&self, excluded: u64) -> bool {
        let voters = self.raft.raft.prs().conf().voters().ids();
        voters.iter().filter(|id| *id != excluded && self.has_space(*id)).count() > voters.len() / 2
    }

    /// Whether a member responds to this leader and has free space. Upstream etcd exits when it has none.
    pub(super) fn has_space(&self, id: u64) -> bool {
        if id == self.id {
            return !self.is_disk_full;
        }
        self.responds(id)
            && self.peer_status(id).is_none_or(|status| !status.is_disk_full.unwrap_or(status.is_unfit))
    }
}
