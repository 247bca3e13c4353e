//! One member's raft: the parts, and everything that the rest of the crate may call.
//!
//! The other files route inputs to the parts and carry out their decisions: `messages.rs` for the messages of peers,
//! `leadership.rs` for elections and transfers, `requests.rs` for clients, and `storage.rs` for the WAL and apply.
//!
//! Invariants, restored at the end of every step and asserted by [`Node::check_invariants`]:
//! 1. The election timeout is pinned (`engine/timeouts.rs`).
//! 2. The role, term and leader that were last reported are the current ones of raft (a [`RoleChange`] is
//!    queued when they differ).
//! 3. Every admitted request that can be proposed has been proposed, or waits for a batch. If any read waits, a round of
//!    read index is in progress.
//! 4. Leases have deadlines only while this member leads, and always once it has applied an entry of its own term.
//! 5. A lone voter does not campaign while the end of its log is not durable: the crate counts the member's
//!    own vote, and with it the whole log, at once. The crate itself asserts this when the member wins.

mod leadership;
mod messages;
mod requests;
mod storage;

use api::ids::RequestIds;
use planted::Fault;

use super::effects::Effects;
use super::engine::convert::Dropped;
use super::engine::{Line, mix};
use super::leadership::{EarlyElection, Loss, Placement, SilenceDetector, SuccessorRank, Voter};
use super::leases::{LeaseRequest, LentLeases, Lessor};
use super::peers::{Connections, Demand, Participation, Peers, Presence};
use super::proposals::{Announce, Changes, Fencing, Proposals, alarms};
use super::reads::Reads;
use super::start::{Error, Start, Status};
use super::state::State;
use super::storage::{Handover, Retention, SnapshotSchedule, SnapshotTransfers, Writes};
use super::units::{Instant, LogIndex, MemberId};
use crate::apply::quota::Quota;
use crate::config::Config;
use crate::effect::{RaftEffect, RaftInput, ReplyTo, RoleChange};
use crate::limits::Buffers;
use crate::now::{MILLISECOND, Now};

/// The raft lane of one member.
pub struct Node {
    state: State,
    ids: RequestIds,
    effects: Effects,
    /// How many messages were dropped, and why the last one was.
    dropped: (u64, Option<Dropped>),

    placement: Placement,
    early: EarlyElection,
    silence: SilenceDetector,
    /// Whether a lone voter may still elect itself without waiting. It does so once.
    is_eager: bool,
    pause_noticed: Instant,

    peers: Peers,
    connections: Connections,
    presence: Presence,

    proposals: Proposals,
    changes: Changes,
    fencing: Fencing,
    announce: Announce,
    reads: Reads,
    lessor: Lessor,

    writes: Writes,
    handover: Handover,
    retention: Retention,
    snapshots: SnapshotSchedule,
    transfers: SnapshotTransfers,
}

impl Node {
    /// A member's raft, in the state that its data directory holds.
    pub fn new(config: &Config, start: Start, now: Now) -> Result<Node, Error> {
        let state = State::new(config, &start, now)?;
        let applied_bytes = state.raft.log().bytes_through(start.applied);
        let has_fast_failover = config.fast_failover && config.pre_vote;
        let mut node = Node {
            ids: request_ids(start.id, now.wall_ns / MILLISECOND),
            effects: Effects::default(),
            dropped: (0, None),
            placement: Placement::new(state.id(), config.leader_priority, state.timing.election),
            early: EarlyElection::new(config.pre_vote, config.leader_priority),
            silence: SilenceDetector::new(has_fast_failover),
            is_eager: true,
            pause_noticed: Instant::default(),
            peers: Peers::new(Quota::new(config.quota_bytes)),
            connections: Connections::default(),
            presence: Presence::default(),
            proposals: Proposals::new(config),
            changes: Changes::new(config),
            fencing: Fencing::new(has_fast_failover),
            announce: Announce::new(config),
            reads: Reads::default(),
            writes: Writes::default(),
            handover: Handover::new(state.applied),
            retention: Retention::new(config, &start),
            snapshots: SnapshotSchedule::new(config.snapshot_count, &start, applied_bytes),
            transfers: SnapshotTransfers::default(),
            lessor: Lessor::new(config, start.leases, state.now()),
            state,
        };
        // The log on disk goes back to the last snapshot, which may be more than belongs in memory.
        node.cut_log();
        node.snapshot_if_due();
        node.settle();
        Ok(node)
    }

    /// Takes one input. Its effects wait for [`Node::drain`]; several steps may precede one drain.
    pub fn step(&mut self, now: Now, input: RaftInput) -> Result<(), Error> {
        self.state.clocks = now;
        self.detect_pause();
        match input {
            RaftInput::Tick => self.tick(),
            RaftInput::Timer => self.campaign_if_due(),
            RaftInput::Message(message) => self.handle_message(message)?,
            RaftInput::Propose(batch) => {
                self.proposals.handle_requests(batch, &self.ids, &self.state, &mut self.effects);
            }
            RaftInput::ConfChange { reply_to, change } => self.handle_conf_change(reply_to, change),
            RaftInput::Abandoned(gone) => self.handle_abandoned(gone),
            RaftInput::ReadIndex(reads) => {
                self.effects.refuse(self.reads.add(reads), api::error::ErrorCode::TooManyRequests);
            }
            RaftInput::Renew(renewals) => self.handle_leases(renewals.into_iter().map(LeaseRequest::Renew)),
            RaftInput::LeaseTimes(asked) => self.handle_leases(asked.into_iter().map(LeaseRequest::Times)),
            RaftInput::Persisted { ready } => self.handle_persisted(ready),
            RaftInput::Applied { index, leases } => self.handle_applied(LogIndex(index), leases),
            RaftInput::ConfApplied(_) if Fault::RaftNotTold.is_on() => {}
            RaftInput::ConfApplied(applied) => self.handle_conf_applied(applied),
            RaftInput::Versions(versions) => self.announce.told(versions, now.mono_ns),
            RaftInput::OwnIdentity(identity) => self.proposals.set_own_identity(identity),
            RaftInput::SnapshotSaved { index } => {
                self.snapshots.handle_saved(LogIndex(index));
                self.snapshot_if_due();
            }
            RaftInput::ForceSnapshot => {
                self.snapshots.force();
                self.snapshot_if_due();
            }
            RaftInput::SnapshotDone { to, ok: true } => {
                self.transfers.handle_sent(MemberId(to), self.state.now());
                self.state.raft.report_snapshot_sent(MemberId(to));
            }
            RaftInput::SnapshotDone { to, ok: false } => {
                self.transfers.handle_failed(MemberId(to), self.state.now());
            }
            RaftInput::Unreachable(id) => self.state.raft.report_unreachable(MemberId(id)),
            RaftInput::Gone(id) => self.early.handle_loss(MemberId(id), Loss::Gone, &self.state),
            RaftInput::Connected { id, is_connected: true } => {
                self.connections.handle_connected(MemberId(id), self.state.now());
            }
            RaftInput::Connected { id, is_connected: false } => {
                self.connections.handle_disconnected(MemberId(id));
            }
            RaftInput::Withdraw { successors } => self.withdraw(&successors),
            RaftInput::Return => self.presence.end_withdrawal(),
            RaftInput::Retire => self.retire(),
            RaftInput::Isolated(is_isolated) => self.placement.set_isolated(is_isolated),
            RaftInput::HoldBack(is_behind) => self.proposals.set_held_back(is_behind),
            RaftInput::Resize(buffers) => {
                self.proposals.set_waiting_bytes_max(buffers.waiting);
                self.state.buffers = buffers;
            }
            RaftInput::Stopping => self.placement.handle_stopping(),
            RaftInput::TransferLeader { to } => self.handle_transfer_request(MemberId::nonzero(to)),
        }
        self.settle();
        Ok(())
    }

    /// Moves the effects of all steps so far into `out`, in the order in which they may be carried out.
    pub fn drain(&mut self, out: &mut Vec<RaftEffect>) {
        self.repeat_lost_writes();
        if self.proposals.poll_answers(self.state.now()) {
            self.flush_proposals();
        }
        while self.state.raft.has_ready() {
            if self.silence.handle_outbox(&self.peers, &self.state) {
                self.warn_of_congestion();
            }
            self.process_ready();
            self.settle();
        }
        self.apply_committed();
        if self.participation().is_out() {
            self.effects.retain_messages(Presence::may_send_while_out);
        }
        self.reads.troubles().for_each(|trouble| self.effects.push(RaftEffect::Reads(trouble)));
        self.effects.drain_into(out);
    }

    fn tick(&mut self) {
        self.silence.handle_tick(&self.peers, &self.state);
        self.state.last_tick = self.state.now();
        self.tick_presence();
        self.tick_raft();
        self.peers.handle_tick(&self.state);
        self.attach_status_to_heartbeats();
        self.detect_silence();
        self.campaign_if_due();
        for to in self.transfers.poll_failures(self.state.now()) {
            self.state.raft.report_snapshot_failed(to);
        }
        self.expire_requests();
        self.sweep_leases();
        // Keepalives that waited for an aborted transfer must not wait for the next one too.
        self.serve_leases();
        self.transfer_if_due();
        // What was kept for a follower is freed even if no further entry is applied.
        if self.state.raft.log().bytes() > self.state.buffers.log {
            self.cut_log();
        }
        self.proposals.resize_window(self.peers.leader_rtt(&self.state), &self.state);
    }

    /// Restores the invariants at the head of this file.
    fn settle(&mut self) {
        self.state.raft.pin_timeout();
        self.elect_lone_voter();
        self.report_role();
        self.presence.settle(self.early.leader_seems_alive(&self.state), self.state.applied);
        self.detect_first_commit();
        self.detect_sleep();
        self.lessor.settle(&self.state);
        if let Some(leading) = &mut self.state.leading {
            leading.settle(&self.state.raft);
        }
        self.announce();
        self.serve_leases();
        if let Some(revokes) = self.lessor.poll_revokes(&self.proposals, &self.peers, &self.state) {
            self.propose_as_leader(revokes);
        }
        self.flush_proposals();
        self.start_reads();
    }

    /// Asserts the invariants of this file and of the parts. The simulator calls it between steps.
    ///
    /// # Panics
    /// If one of them does not hold.
    pub fn check_invariants(&self) {
        let state = &self.state;
        assert!(state.raft.is_timeout_pinned(), "the election timeout is not pinned");
        assert_eq!(state.role, state.current_role(), "the role was not reported");
        assert_eq!(state.leading.is_some(), state.role.is_leader, "only a leader has a leader's state");
        let is_parked = self.proposals.parked_entries().next().is_some();
        assert!(
            !is_parked || !self.leader_takes_proposals() || self.proposals.batch_deadline().is_some(),
            "a request was not proposed"
        );
        assert!(!self.reads.is_stalled(), "reads wait without a round of read index");
        assert!(state.role.is_leader || !self.lessor.is_primary(), "a follower has deadlines for leases");
        assert!(self.lessor.is_primary() || !state.has_applied_own_term(), "the leader lets no lease expire");
        self.proposals.check_invariants();
        self.writes.check_invariants(&state.raft);
        self.handover.check_invariants(state);
    }

    /// When [`RaftInput::Timer`] is needed for a batch of proposals, a round of read index or an early election, unless
    /// another input comes first.
    pub fn timer_ns(&self) -> u64 {
        self.proposals
            .batch_deadline()
            .into_iter()
            .chain(self.reads.deadline_ns().map(Instant))
            .chain(self.early.deadline())
            .min()
            .unwrap_or(Instant::NEVER)
            .0
    }

    /// When the next tick is due.
    pub fn next_wakeup_ns(&self) -> u64 {
        self.state.next_tick().0
    }

    /// Lets a number of ticks pass at once, so that a member that has just connected to its peers does not
    /// wait its whole election timeout. They are always fewer than an election timeout has, so that they
    /// alone start no campaign.
    pub fn fast_forward(&mut self, ticks: usize) {
        for _ in 0..ticks.min(self.state.timing.election_ticks.saturating_sub(1)) {
            self.tick_raft();
        }
        self.settle();
    }

    /// Removes and returns who waits for the entry with this request id. To be called once for each answer of
    /// apply. Drain afterwards: the entry may be the one with which this member publishes itself, which has
    /// an effect of its own.
    pub fn take_waiting(&mut self, id: u64) -> Option<ReplyTo> {
        if self.announce.applied(id) {
            self.effects.push(RaftEffect::Published);
        }
        self.proposals.take_waiting(id).or_else(|| self.changes.take_waiting(id))
    }

    /// Removes all reads that wait for a read index.
    pub(crate) fn take_reads(&mut self) -> Vec<ReplyTo> {
        self.reads.take_all()
    }

    /// Lines of the raft library since the last call, in etcd's words.
    pub fn take_lines(&mut self) -> Vec<Line> {
        self.state.raft.take_lines()
    }

    /// From now on, only durable entries are applied, so that the last commit of the database can hold all of them.
    pub fn prepare_to_stop(&mut self) {
        self.handover.handle_stopping();
    }

    /// Gives the deadlines away while a sole member waits for its disk, so that another thread can renew leases.
    /// `None` if it has no leases. Nothing else may be called before [`Node::return_leases`].
    pub fn lend_leases(&mut self) -> Option<LentLeases> {
        self.lessor.lend(&self.state)
    }

    /// Takes back what [`Node::lend_leases`] gave away.
    pub fn return_leases(&mut self, lent: LentLeases) {
        self.lessor.take_back(lent);
    }

    /// Notes whether this member's disk is full, whether or not the others need it.
    pub(crate) fn set_disk_full(&mut self, is_disk_full: bool) {
        self.peers.set_disk_full(is_disk_full);
    }

    /// The current state of raft.
    pub fn status(&self) -> Status {
        let (raft, conf) = (&self.state.raft, self.state.raft.conf_state());
        Status {
            role: raft.role(),
            term: raft.term().0,
            leader: raft.leader().map_or(0, |id| id.0),
            committed: raft.committed().0,
            applied: self.state.applied.0,
            last_index: raft.last_index().0,
            last_term: raft.last_term().0,
            voters: conf.voters,
            learners: conf.learners,
        }
    }

    /// The role as it was last reported with [`RaftEffect::Role`].
    pub fn role(&self) -> RoleChange {
        self.state.role.into()
    }

    /// Whether linearizable reads need no round of read index: see [`RoleChange::reads_are_local`].
    pub fn reads_are_local(&self) -> bool {
        self.state.reads_are_local()
    }

    /// Index of the last committed entry.
    pub fn committed(&self) -> u64 {
        self.state.raft.committed().0
    }

    /// Index of the last entry that is both committed and durable on this member.
    pub fn durable(&self) -> u64 {
        self.handover.durable().0
    }

    /// Whether the oldest write to the WAL has been under way for longer than a heartbeat interval.
    pub fn wal_is_behind(&self) -> bool {
        self.writes.oldest_age(self.state.now()) > self.state.timing.heartbeat
    }

    /// Whether raft has just taken the leader's snapshot at this index. To be asked right after the message, before
    /// [`Node::drain`].
    pub fn takes_snapshot(&self, index: u64) -> bool {
        self.state.raft.pending_snapshot() == Some(LogIndex(index))
    }

    /// Whether requests of clients wait until the database file has caught up.
    pub fn holds_back(&self) -> bool {
        self.proposals.is_held_back()
    }

    /// How many requests wait for their entry to be applied.
    pub fn waiting(&self) -> usize {
        self.proposals.waiting()
    }

    /// The generator of request ids, for proposals that carry an id inside (lease ids).
    pub fn ids(&self) -> &RequestIds {
        &self.ids
    }

    /// How many messages were dropped since the start, and why the last one was.
    pub fn dropped(&self) -> (u64, Option<Dropped>) {
        self.dropped
    }

    /// How much of the leader's own log a learner has. Only a leader knows; `None` when this member does not
    /// lead, or the learner is unknown.
    pub fn learner_share(&self, id: u64) -> Option<f64> {
        let raft = &self.state.raft;
        let matched = |id| Some(raft.replication(id)?.matched.0 as f64);
        raft.is_leader().then(|| Some(matched(MemberId(id))? / matched(raft.id())?))?
    }

    /// The other voters, each with its rank as the next leader.
    pub fn successors(&self) -> Vec<(u64, SuccessorRank)> {
        Voter::others(&self.state, &self.peers).iter().map(|voter| (voter.id.0, voter.rank())).collect()
    }

    /// Whether this member's data differs from that of a majority.
    pub fn is_isolated(&self) -> bool {
        self.placement.is_isolated()
    }

    pub(crate) fn election_ns(&self) -> u64 {
        self.state.timing.election.0
    }

    pub(crate) fn timeout_ns(&self) -> u64 {
        self.state.timing.request_timeout.0
    }

    pub(crate) fn buffers(&self) -> &Buffers {
        &self.state.buffers
    }

    pub(crate) fn participation(&self) -> Participation {
        self.presence.participation()
    }

    pub(crate) fn demand(&self) -> Demand {
        Demand::assess(self.early.leader_seems_alive(&self.state), &self.peers, &self.state)
    }

    /// See [`Peers::largest_quota`].
    pub(crate) fn largest_quota(&self) -> Option<u64> {
        self.peers.largest_quota(&self.state)
    }

    /// Whether this member is connected to a quorum of voters, but not to the member `absent`.
    pub(crate) fn reaches_quorum_but_not(&self, absent: u64) -> bool {
        self.connections.reach_quorum_but_not(MemberId(absent), &self.state)
    }

    /// Whether another member has lately reported that its disk is not full.
    pub(crate) fn reports_space(&self, id: u64) -> bool {
        self.peers.status(MemberId(id), &self.state).is_some_and(|status| !status.is_disk_full)
    }

    /// See [`alarms::shows_disk_alarm`].
    pub(crate) fn shows_disk_alarm(&self, member_id: u64, applied: u64) -> bool {
        alarms::shows_disk_alarm(&self.state.raft, MemberId(member_id), LogIndex(applied))
    }

    /// See [`alarms::shows_restored_alarm`].
    pub(crate) fn shows_restored_alarm(&self, member_id: u64, applied: u64) -> bool {
        alarms::shows_restored_alarm(&self.state.raft, MemberId(member_id), LogIndex(applied))
    }

    #[cfg(test)]
    pub(super) fn state(&self) -> &State {
        &self.state
    }

    #[cfg(test)]
    pub(super) fn peers(&self) -> &Peers {
        &self.peers
    }
}

/// The generator of a member's request ids or lease ids.
///
/// An id has only the low 16 bits of the member id, followed by a counter that upstream starts at the current time. Two
/// members that share those bits would take each other's entries for their own. So the other bits of the member id
/// shift the counter. The shift is the same at every start, which keeps ids unique across restarts.
pub fn request_ids(member: u64, start_unix_ms: u64) -> RequestIds {
    RequestIds::new(member, start_unix_ms.wrapping_add(mix(member >> 16)))
}
