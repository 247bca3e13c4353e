//! Turns raft's output into writes, messages and work for apply, and takes the reports of the WAL and of apply.

use api::raftpb::{self, ConfChangeType};
use planted::Fault;

use super::Node;
use crate::effect::{Append, ConfApplied, LeaseChange, RaftEffect};
use crate::raft::engine::{Message, MessageType, Ready, convert};
use crate::raft::leadership::Loss;
use crate::raft::storage::Write;
use crate::raft::units::{LogIndex, MemberId, Term};

impl Node {
    /// Queues the messages that may leave, the write, and what has to wait for it.
    pub(super) fn process_ready(&mut self) {
        let ready = self.state.raft.take_ready();
        self.writes.handle_ready(&ready);
        let Ready { number, must_sync, snapshot, entries, hard_state, messages, committed, reads, .. } =
            ready;
        self.handle_confirmed_reads(&reads);
        if let Some(metadata) = snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref()) {
            self.fencing.handle_snapshot(LogIndex(metadata.index()));
        }
        if self.state.log_is_full() {
            self.cut_log();
        }
        self.handover.add_durable(committed);
        let messages = self.send_or_hold(messages);
        let first_entry = entries.first().map(|entry| LogIndex(entry.index));
        if must_sync || hard_state.is_some() {
            let (ready, snapshot) = (must_sync.then_some(number), snapshot.clone());
            self.effects.push(RaftEffect::Append(Append { ready, snapshot, entries, hard_state, must_sync }));
        }
        if Fault::OwnVoteBeforeSync.is_on() {
            self.state.raft.report_durable(number, None);
        }
        let write =
            Write { number, is_synced: must_sync, first_entry, since: self.state.now(), messages, snapshot };
        if let Some(messages) = self.writes.hold(write) {
            self.state.raft.report_durable(number, None);
            self.effects.send(messages);
        }
    }

    /// Sends the messages that may leave at once, and returns those that wait for the write.
    fn send_or_hold(&mut self, messages: Vec<Message>) -> Vec<raftpb::Message> {
        let (mut now, mut later) = (Vec::new(), Vec::new());
        for mut message in messages {
            self.annotate(&mut message);
            if message.msg_type == MessageType::MsgSnapshot {
                self.send_snapshot(message);
            } else if self.writes.may_send_at_once(message.msg_type, &self.state.raft) {
                now.push(convert::message_out(message));
            } else {
                later.push(convert::message_out(message));
            }
        }
        self.effects.send(now);
        later
    }

    /// Instead of sending a snapshot message, asks for the snapshot to be built.
    fn send_snapshot(&mut self, message: Message) {
        let (state, to) = (&self.state, MemberId(message.to));
        if self.is_isolated() {
            return self.transfers.handle_failed(to, state.now());
        }
        // This member may have been replaced in the same turn. Databases of a former term are not sent, and nobody would
        // report the end of the transfer.
        if state.leading.is_some() && state.raft.is_leader() && state.raft.term() == Term(message.term) {
            self.transfers.handle_started(to, LogIndex(message.get_snapshot().get_metadata().index));
            self.effects.push(RaftEffect::BuildSnapshot(convert::message_out(message)));
        }
    }

    /// The log lane has made everything up to this ready durable.
    pub(super) fn handle_persisted(&mut self, number: u64) {
        let now = self.state.now();
        self.proposals.handle_write(now, self.writes.oldest_age(now));
        let Some(durable) = self.writes.handle_persisted(number) else { return };
        if let Some(snapshot) = durable.snapshot {
            self.handover.add_snapshot(snapshot);
        }
        self.state.raft.report_durable(durable.number, durable.replaced_from);
        self.effects.send(durable.messages);
    }

    /// Hands committed entries to apply. Raft must have no ready left.
    pub(super) fn apply_committed(&mut self) {
        self.release_applied();
        // With a full disk, a commit that waits for the WAL could be the one that frees space for it.
        if !self.participation().is_withdrawing() {
            self.handover.add_unsynced(&self.state.raft);
        }
        if let Some(committed) = self.handover.poll_committed(self.state.buffers.apply_credit) {
            self.effects.push(RaftEffect::Apply(committed));
        }
    }

    /// Apply has reached `index`.
    pub(super) fn handle_applied(&mut self, index: LogIndex, leases: Vec<LeaseChange>) {
        self.lessor.handle_applied(leases, &self.reads, &self.state, &mut self.effects);
        if index <= self.state.applied {
            return;
        }
        self.state.applied = index;
        while let Some(batch) = self.handover.poll_applied(index) {
            self.fencing.handle_applied(batch.last_term);
            self.snapshots.handle_applied(batch.bytes);
        }
        self.release_applied();
        self.snapshot_if_due();
    }

    /// Raft follows an applied membership change.
    pub(super) fn handle_conf_applied(&mut self, applied: ConfApplied) {
        if applied.index < self.state.raft.log().first() {
            // A snapshot from the leader, with a later configuration, arrived while apply was still busy with
            // this change.
            return self.effects.push(RaftEffect::ConfChanged(applied));
        }
        self.retention.handle_conf_change(&applied.change);
        let had_company = !self.state.raft.is_alone();
        self.state.raft.apply_conf_change(&applied);
        if applied.change.r#type() == ConfChangeType::ConfChangeRemoveNode {
            self.early.handle_loss(MemberId(applied.change.node_id()), Loss::Removed, &self.state);
        }
        let raft = &self.state.raft;
        if had_company
            && raft.is_alone()
            && let Some(leading) = &mut self.state.leading
        {
            leading.handle_left_alone(raft);
        }
        self.effects.push(RaftEffect::ConfChanged(applied));
        // Go's leader goes on after its own removal until its process ends a second later. The crate cannot do that: at
        // the next commit it looks for the leader's own progress, which is gone.
        if raft.is_leader() && !raft.has_member(raft.id()) {
            self.step_down();
        }
    }

    /// Tells raft which entries are both applied and durable, and drops those that followers do not need.
    fn release_applied(&mut self) {
        let index = self.state.applied.min(self.handover.durable());
        if index > self.state.raft.released() {
            self.state.raft.release_to(index);
            self.cut_log();
        }
    }

    pub(super) fn cut_log(&mut self) {
        let needed_after = self.transfers.poll_needed_after(&self.state);
        let cut = self.retention.poll_cut(needed_after, &self.state);
        cut.apply(self.state.raft.log_mut(), &self.state.buffers);
    }

    pub(super) fn snapshot_if_due(&mut self) {
        if self.snapshots.poll_due(&self.state) {
            self.effects.push(RaftEffect::SnapshotDue { applied: self.state.applied.0 });
        }
    }
}
