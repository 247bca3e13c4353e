//! The checker for membership changes: a leader proposes one only if a quorum of the resulting voters has synced an entry
//! that was appended after the request, and had not failed before it.

use std::collections::{BTreeMap, BTreeSet};

use api::raftpb::{ConfChange, ConfChangeType};

use super::World;
use crate::failure::ensure;
use crate::member::{Position, ProposedChange};

/// The first time that a member took a request.
struct Requested {
    at: u64,
    /// [`Reconfigurations::appended`] at that time.
    appended: BTreeMap<u64, u64>,
}

/// When changes were requested, and what members have done since.
#[derive(Default)]
pub(super) struct Reconfigurations {
    /// By the type of change and the id that it concerns.
    requested: BTreeMap<(ConfChangeType, u64), Requested>,
    /// The last index that the leader of each term has appended.
    appended: BTreeMap<u64, u64>,
    /// The newest entry that each member id has ever synced.
    stored: BTreeMap<u64, Position>,
    /// When a member last sent a message that could arrive, by sender and receiver.
    sent: BTreeMap<(usize, usize), u64>,
}

impl Reconfigurations {
    pub(super) fn requested(&mut self, change: &ConfChange, at: u64) {
        let first = || Requested { at, appended: self.appended.clone() };
        self.requested.entry((change.r#type(), change.node_id())).or_insert_with(first);
    }

    pub(super) fn appended(&mut self, last: Position) {
        self.appended.insert(last.term, last.index);
    }

    pub(super) fn sent(&mut self, from: usize, to: usize, now: u64) {
        self.sent.insert((from, to), now);
    }
}

impl World {
    pub(super) fn notice_stored(&mut self, member: usize) {
        let this = &self.members[member];
        if let Some(run) = &this.run {
            let last = run.promise.last.map_or(run.log_start, |(index, term)| Position { term, index });
            let stored = self.reconfigurations.stored.entry(this.id).or_default();
            *stored = last.max(*stored);
        }
    }

    pub(super) fn check_proposed_change(&mut self, leader: usize, proposed: &ProposedChange) {
        let ProposedChange { term, change, voters: before, learners } = proposed;
        let (kind, id) = (change.r#type(), change.node_id());
        let mut after: BTreeSet<u64> = before.iter().copied().collect();
        let is_second_voter = before.len() == 1 && !learners.contains(&id);
        let changes_voters = match kind {
            ConfChangeType::ConfChangeAddNode => !is_second_voter && after.insert(id),
            ConfChangeType::ConfChangeRemoveNode => after.remove(&id),
            ConfChangeType::ConfChangeUpdateNode | ConfChangeType::ConfChangeAddLearnerNode => false,
        };
        if !changes_voters {
            return;
        }
        let Requested { at: requested, ref appended } = self.reconfigurations.requested[&(kind, id)];
        let old_end = Position { term: *term, index: appended.get(term).copied().unwrap_or(0) };
        let is_behind =
            |voter: &u64| self.reconfigurations.stored.get(voter).is_none_or(|last| *last <= old_end);
        let has_failed = |voter: &u64| {
            let Some(&member) = self.by_id.get(voter) else { return true };
            let is_unreachable = self.members[member].run.is_none()
                || self.is_cut(member, leader)
                || self.is_cut(leader, member);
            let last_sent = self.reconfigurations.sent.get(&(member, leader));
            member != leader && is_unreachable && last_sent.is_none_or(|sent| *sent < requested)
        };
        let failed: Vec<u64> =
            after.iter().copied().filter(|voter| has_failed(voter) || is_behind(voter)).collect();
        ensure!(
            after.len() - failed.len() > after.len() / 2,
            Membership,
            "member {leader} proposes {kind:?} for {id:x}, which leaves the voters {after:x?}; {failed:x?} failed \
             before the request at {requested}, or have synced nothing after {old_end:?}"
        );
    }
}
