//! Moves proposals, membership changes, reads and lease requests between their queues and raft.

use api::error::ErrorCode;
use api::raftpb::ConfChange;
use planted::Fault;

use super::Node;
use crate::effect::{RaftEffect, ReplyTo};
use crate::raft::engine::{ConfirmedRead, Entry, EntryType, Message, MessageType};
use crate::raft::leases::{LeaseProposal, LeaseRequest};
use crate::raft::proposals::{
    ChangeDecision, Outgoing, alarms, can_fence, conf_change_of, is_fenced_out, removes,
};
use crate::raft::units::Instant;

impl Node {
    pub(super) fn handle_conf_change(&mut self, reply_to: Option<ReplyTo>, mut change: ConfChange) {
        change.id = Some(self.ids.next());
        let given_up = self.changes.handle_request(reply_to, &change, &self.state, &mut self.effects);
        self.report_dropped_changes(given_up);
    }

    pub(super) fn handle_abandoned(&mut self, gone: Vec<ReplyTo>) {
        let given_up = self.changes.handle_abandoned(&gone);
        self.report_dropped_changes(given_up);
        self.proposals.handle_abandoned(gone);
    }

    /// Takes requests that another member has passed on.
    pub(super) fn handle_forwarded(&mut self, mut message: Message) {
        let raft = &self.state.raft;
        if is_fenced_out(&message, raft) {
            return;
        }
        let leads = raft.is_leader();
        // Raft would drop the proposal, and its client would wait for a time-out. A membership change is checked first.
        let must_wait = self.state.is_leaving()
            || raft.transferee().is_some()
            || raft.leader().is_none()
            || (leads && message.entries.iter().any(|entry| entry.entry_type == EntryType::EntryConfChange));
        if must_wait {
            return self.proposals.park_forwarded(message, &mut self.changes, &self.state);
        }
        if leads {
            if self.state.log_is_full() {
                // Their senders notice by their time-out.
                return;
            }
            if self.proposals.offer_to_batch(&message, &self.state) {
                return self.proposals.add_to_batch(message, &mut self.changes, &self.state);
            }
            // The batch goes first, to keep the order.
            self.append_batch();
        }
        // The leader may be the member that it came from, which takes nothing that seems to be its own.
        (message.from, message.term) = (self.state.id().0, 0);
        self.step_proposal(message);
    }

    /// Fails the requests that have timed out, and repeats a round of read index whose answer is late.
    pub(super) fn expire_requests(&mut self) {
        self.proposals.expire(&self.connections, &self.state, &mut self.effects);
        let given_up = self.changes.expire(&self.connections, &self.state, &mut self.effects);
        self.report_dropped_changes(given_up);
        let now = self.state.now();
        self.effects
            .refuse(self.reads.take_late(now.0, self.state.timing.request_timeout.0), ErrorCode::Timeout);
        if let Some(context) = self.reads.again(now.0, false, || self.ids.next()) {
            self.state.raft.request_read_index(context);
        }
    }

    /// Proposes the writes again that are known to be lost. Apply's responses must have been taken.
    pub(super) fn repeat_lost_writes(&mut self) {
        let Some(lost) = self.fencing.poll_lost_writes(&self.state) else { return };
        self.proposals.handle_lost_writes(lost, self.state.now());
        if lost.repeat_before.is_some() {
            self.flush_proposals();
        }
    }

    pub(super) fn announce(&mut self) {
        if self.fencing.awaits_snapshot(self.state.applied) {
            self.announce.handle_pending_snapshot();
        } else if !self.participation().is_out()
            && let Some(request) = self.announce.poll_publish(&self.ids, &self.state)
        {
            self.proposals.handle_own_request(request, &self.state);
        }
        if let Some(request) = self.announce.poll_version(&self.ids, &self.state) {
            self.proposals.handle_own_request(request, &self.state);
        }
    }

    pub(super) fn leader_takes_proposals(&self) -> bool {
        let raft = &self.state.raft;
        raft.leader().is_some()
            && raft.transferee().is_none()
            && !self.early.leader_is_out_of_reach(&self.state)
            // A leader that has been removed, or is about to be, takes no more requests.
            && (raft.is_follower() || (raft.is_leader() && raft.has_member(raft.id()) && !self.state.is_leaving()))
    }

    /// Gives raft what is parked, if there is a leader to take it.
    pub(super) fn flush_proposals(&mut self) {
        let has_changes = self.changes.next_id().is_some();
        if self.proposals.is_empty() && !has_changes {
            return self.proposals.release_batch();
        }
        if !self.leader_takes_proposals() {
            self.reject_changes_if_leaving();
            return self.proposals.release_batch();
        }
        self.proposals.fill_window();
        if !(self.state.raft.is_leader() && !has_changes && self.proposals.hold_batch(&self.state)) {
            self.propose_parked();
        }
    }

    /// Ends the wait of the leader's batch, if there is one.
    pub(super) fn append_batch(&mut self) {
        if self.proposals.batch_deadline().is_some()
            && self.state.raft.is_leader()
            && self.leader_takes_proposals()
        {
            self.propose_parked();
        }
    }

    fn propose_parked(&mut self) {
        self.proposals.release_batch();
        let can_fence = can_fence(&self.state.raft, &self.peers);
        while let Some(outgoing) = self.proposals.poll_message(can_fence, &self.state) {
            match outgoing {
                Outgoing::Plain(entries) => self.propose(entries),
                Outgoing::Fenced(entries) => self.state.raft.forward_fenced(entries),
            }
            // Requests whose clients have gone have left space in the window.
            self.proposals.fill_window();
        }
        if self.changes.next_id().is_some() {
            self.propose_changes();
        }
    }

    fn propose_changes(&mut self) {
        let leads = self.state.raft.is_leader();
        if leads && self.changes.poll_probe(self.state.raft.last_index() + 1, &self.state) {
            self.propose(vec![Entry::default()]);
        }
        while let Some(decision) = self.changes.poll_decision(&self.state) {
            match decision {
                ChangeDecision::Reject { id, silent } => {
                    self.effects
                        .push(RaftEffect::ChangeRejected { silent: silent.iter().map(|id| id.0).collect() });
                    self.reject_change(id);
                }
                ChangeDecision::Propose(entry) => {
                    let is_own_removal = leads && removes(&entry, self.state.id());
                    self.propose(vec![entry]);
                    if is_own_removal && let Some(leading) = &mut self.state.leading {
                        leading.handle_own_removal(&self.state.raft);
                        self.reject_changes_if_leaving();
                    }
                }
            }
        }
    }

    /// A leader can neither propose changes after its own removal, nor pass them on, because the others then ignore it.
    fn reject_changes_if_leaving(&mut self) {
        while self.state.is_leaving()
            && let Some(id) = self.changes.next_id()
        {
            self.reject_change(id);
        }
    }

    /// Drops a change, and fails its request at whichever member its client waits.
    fn reject_change(&mut self, id: u64) {
        if !self.changes.fail(id, ErrorCode::Unhealthy, &mut self.effects) {
            self.report_dropped_changes([id]);
        }
    }

    fn propose(&mut self, entries: Vec<Entry>) {
        let (msg_type, from) = (MessageType::MsgPropose, self.state.id().0);
        self.step_proposal(Message { msg_type, from, entries: entries.into(), ..Message::default() });
    }

    /// Every proposal reaches raft through here, except for fenced writes.
    fn step_proposal(&mut self, mut message: Message) {
        let raft = &mut self.state.raft;
        if !alarms::drop_stale_disarms(raft, &mut message) {
            return;
        }
        // The removal of the only voter was checked against the members of that time, but may have waited for another
        // removal. Apply would refuse it. Go's releases do not: with such an entry in its log, a member could not be
        // swapped for Go's any more, and Go's learners would end.
        if message.entries.iter().any(|entry| removes(entry, raft.id())) && raft.is_lone_voter() {
            for change in message.entries.iter().filter_map(conf_change_of) {
                self.changes.fail(change.id(), ErrorCode::MemberNotEnoughStarted, &mut self.effects);
            }
            return;
        }
        raft.step(message);
    }

    pub(super) fn start_reads(&mut self) {
        if self.state.is_unconfirmed() {
            // Asked for until it succeeds: a round may have begun before the pause, or may fail.
            self.reads.want_confirmation();
        }
        let next =
            || if Fault::ContextReused.is_on() { self.state.id().0 << 48 | 1 } else { self.ids.next() };
        if let Some(context) = self.reads.start(self.state.now().0, next) {
            self.state.raft.request_read_index(context);
        }
    }

    /// Ends the rounds that these confirmations cover.
    pub(super) fn handle_confirmed_reads(&mut self, reads: &[ConfirmedRead]) {
        let mut outdated = reads.last();
        for read in reads {
            let Some(round) = self.reads.confirmed(self.state.now().0, &read.context, read.index.0) else {
                continue;
            };
            outdated = None;
            if let Some(leading) = &mut self.state.leading {
                leading.handle_confirmation(Instant(round.started_ns));
            }
            self.presence.handle_read_index(read.index, &self.state);
            if !round.reads.is_empty() {
                self.effects.push(RaftEffect::ReadReady { waiting: round.reads, index: round.index });
            }
        }
        if let Some(read) = outdated {
            self.reads.is_outdated(&read.context);
        }
    }

    pub(super) fn handle_leases(&mut self, requests: impl Iterator<Item = LeaseRequest>) {
        self.lessor.handle_requests(requests, &self.reads, &self.state, &mut self.effects);
    }

    pub(super) fn serve_leases(&mut self) {
        if self.lessor.has_waiters() {
            let checkpoints = self.lessor.serve(&self.peers, &mut self.reads, &self.state, &mut self.effects);
            self.propose_as_leader(checkpoints);
        }
    }

    pub(super) fn sweep_leases(&mut self) {
        let proposals = self.lessor.poll_sweep(&self.proposals, &self.peers, &self.state);
        self.propose_as_leader(proposals);
    }

    pub(super) fn propose_as_leader(&mut self, proposals: Vec<LeaseProposal>) {
        for LeaseProposal { field, body } in proposals {
            self.proposals.handle_leader_request(self.ids.next(), field, &body, &self.state);
        }
    }
}
