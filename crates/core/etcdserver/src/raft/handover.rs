//! Committed entries on their way to apply.
//!
//! An entry that a quorum has on disk is committed, whether or not this member has synced it. So it is applied without
//! waiting for the local WAL, and a slow disk does not delay this member's clients. TiKV does the same
//! (`max_apply_unpersisted_log_limit`).
//!
//! Invariants:
//! 1. Entries reach apply in their order, each once.
//! 2. A membership change or a snapshot is applied only when it is durable here. Otherwise this member could count votes
//!    under a membership that it forgets in a power failure.
//! 3. The raft crate is told of applied entries only up to [`Node::durable`], so the others stay in memory. When they
//!    fill the log, this member takes no more. The database file must not pass that index either (`member/file.rs`).
//! 4. Entries handed over and not yet applied exceed a limit in bytes by one entry at most.

use std::collections::VecDeque;

use api::raftpb;
use raft::eraftpb::{Entry, EntryType};

use super::convert;
use super::log::cost;
use super::node::Node;
use crate::effect::{Committed, LeaseChange, RaftEffect};

/// What apply is yet to get, and what it has not reported as applied.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    snapshot: Option<raftpb::Snapshot>,
    backlog: VecDeque<Entry>,
    handed: VecDeque<Batch>,
    handed_bytes: u64,
    /// Index of the last entry that has entered the backlog.
    queued: u64,
    /// Index of the last entry that is both committed and durable here.
    durable: u64,
    /// The member is stopping, so its WAL may never get further entries.
    is_stopping: bool,
}

/// Entries that apply has got, and has not reported as applied.
#[derive(Debug)]
struct Batch {
    last_index: u64,
    /// 0 for a snapshot without entries.
    last_term: u64,
    bytes: u64,
}

impl Handover {
    pub(super) fn new(applied: u64) -> Handover {
        Handover { queued: applied, durable: applied, ..Handover::default() }
    }

    /// Takes entries that are committed and durable.
    pub(super) fn add_durable(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            self.durable = entry.index;
            if entry.index > self.queued {
                self.queued = entry.index;
                self.backlog.push_back(entry);
            }
        }
    }

    /// Takes a snapshot that is durable. What was committed before it is part of it.
    pub(super) fn add_snapshot(&mut self, snapshot: raftpb::Snapshot) {
        let index = index_of(&snapshot);
        (self.queued, self.durable) = (index, index);
        self.backlog.clear();
        self.snapshot = Some(snapshot);
    }
}

fn index_of(snapshot: &raftpb::Snapshot) -> u64 {
    snapshot.metadata.as_ref().map_or(0, raftpb::SnapshotMetadata::index)
}

impl Node {
    /// Index of the last entry that is both committed and durable on this member.
    pub fn durable(&self) -> u64 {
        self.handover.durable
    }

    /// From now on, only durable entries are applied, so that the last commit of the database can hold all of them.
    pub fn prepare_to_stop(&mut self) {
        self.handover.is_stopping = true;
    }

    /// Queues committed entries that are still being written.
    fn queue_unsynced(&mut self) {
        // With a full disk, a commit that waits for the WAL could be the one that frees space for it.
        if self.participation().is_withdrawing() || self.handover.is_stopping {
            return;
        }
        while self.handover.queued < self.raft.raft.raft_log.committed {
            // While a snapshot is being written, the log in memory begins after it, and the entry is not there.
            let next = self.raft.store().get(self.handover.queued + 1);
            let Some(entry) = next.filter(|entry| entry.entry_type == EntryType::EntryNormal) else { return };
            self.handover.queued = entry.index;
            self.handover.backlog.push_back(entry.clone());
        }
    }

    /// Hands committed entries to apply, as far as its credit goes. The log in memory must hold all of raft's entries.
    pub(super) fn hand_over(&mut self) {
        self.release_applied();
        self.queue_unsynced();
        let mut committed = Committed { snapshot: self.handover.snapshot.take(), entries: Vec::new() };
        let mut bytes = 0;
        while self.handover.handed_bytes + bytes < self.buffers.apply_credit {
            let Some(entry) = self.handover.backlog.pop_front() else { break };
            bytes += cost(&entry);
            committed.entries.push(convert::entry_out(entry));
        }
        let snapshot_index = committed.snapshot.as_ref().map(index_of);
        if let Some(last) = committed.entries.last().map(raftpb::Entry::index).or(snapshot_index) {
            let last_term = committed.entries.last().map_or(0, raftpb::Entry::term);
            self.handover.handed.push_back(Batch { last_index: last, last_term, bytes });
            self.handover.handed_bytes += bytes;
            self.effects.push(RaftEffect::Apply(committed));
        }
    }

    /// Apply has reached `index`.
    pub(super) fn applied_to(&mut self, index: u64, leases: Vec<LeaseChange>) {
        let mut freed = Vec::new();
        for change in leases {
            freed.extend(self.leases.change(self.now.mono_ns, change));
        }
        self.free_renewals(freed);
        if index <= self.applied {
            return;
        }
        self.applied = index;
        while let Some(Batch { last_term, bytes, .. }) =
            self.handover.handed.pop_front_if(|batch| batch.last_index <= index)
        {
            self.fencing.applied_term = last_term;
            self.handover.handed_bytes -= bytes;
            self.bytes_since_snapshot += bytes;
        }
        self.release_applied();
        self.notice_snapshot_due();
    }

    /// Tells the crate which entries are both applied and durable, and drops those that followers do not need.
    fn release_applied(&mut self) {
        let index = self.applied.min(self.handover.durable);
        if index > self.raft.raft.raft_log.applied {
            self.raft.advance_apply_to(index);
            self.raft.mut_store().set_applied(index);
            self.cut_log();
        }
    }
}
