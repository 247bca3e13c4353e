//! Leases in the raft lane: keepalives, questions about the time left, revokes of expired leases.
//!
//! Rules:
//! 1. Only the primary lessor answers. That is a member that leads, has applied an entry of its own term and,
//!    if its ticks ever stood still, has confirmed with a quorum since then that it still leads. Which leases
//!    there are is known to every member, and each says so at any time.
//! 2. A revoke is proposed only while rule 1 holds. It is appended to this member's own log and never
//!    forwarded, so that it cannot commit if the member turns out to be deposed.
//! 3. A request that cannot be answered yet waits for a bounded time, in the order of arrival. A keepalive of
//!    an expired lease waits until the revoke is applied or leadership is lost. It takes no place of others.
//! 4. While upstream members may be present, revokes keep to upstream's rate, which they can apply. Otherwise the next
//!    batch follows as soon as one is applied, so that clients wait behind one batch at most.
//! 5. A leader that has not heard from a quorum for most of an election timeout is not the primary lessor. An upstream
//!    successor extends leases by only one election timeout, so it would not honor a later renewal.
//! 6. An upstream successor drops that extension when it renews a lease itself. So while one is possible, a renewal is
//!    acknowledged only if no successor can have been elected yet, not even early or by a transfer.
//! 7. A lease is reported as missing or expired only after a quorum has confirmed this leader. A successor that it does
//!    not know of yet may have granted or renewed the lease. The same holds for the keys of a lease.
//! 8. While a keepalive waits here, those behind it on its stream cannot arrive. So expiry is delayed by as much.

use std::collections::BTreeSet;

use api::error::ErrorCode;
use api::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest};
use prost::Message;
use raft::GetEntriesContext;
use raft::eraftpb::Entry;

use super::lease_clock::{Blocked, LeaseClock, Renewed};
use super::node::Node;
use crate::apply::request::Envelope;
use crate::effect::{LeaseQuestion, LeaseTimes, RaftEffect, Renewal, ReplyTo};
use crate::limits;
use crate::now::Now;
use planted::Fault;

/// Field number in `InternalRaftRequest`.
const LEASE_REVOKE: u32 = 9;
/// Field number in `InternalRaftRequest`.
const LEASE_CHECKPOINT: u32 = 11;

#[derive(Clone, Copy, Debug)]
enum Ask {
    Renew(Renewal),
    Times(LeaseQuestion),
}

/// A request about leases that cannot be answered yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseWaiter {
    ask: Ask,
    since_ns: u64,
    /// The last tick before it. While this member was busy, the request may have waited since then.
    heard_ns: u64,
    /// The index that must be applied before the answer; 0 until a primary lessor has looked at the request.
    needs_applied: u64,
    /// The first round of read index that starts after it.
    round: u64,
    /// Whether the log must clear the checkpoint of the lease before the answer.
    is_clearing: bool,
}

impl LeaseWaiter {
    fn reply_to(&self) -> ReplyTo {
        match self.ask {
            Ask::Renew(renewal) => renewal.reply_to,
            Ask::Times(question) => question.reply_to,
        }
    }
}

/// The deadlines of a sole member's leases, while it waits for its disk.
#[derive(Debug)]
pub struct LentLeases {
    clock: LeaseClock,
    heard_ns: u64,
}

impl LentLeases {
    /// Renews a lease and returns its time to live. `None` if the member itself must decide.
    pub fn renew(&mut self, now: Now, id: i64) -> Option<i64> {
        if self.clock.is_recorded(id) {
            return None;
        }
        match self.clock.renew(now.mono_ns, self.heard_ns, id) {
            Renewed::For { ttl } => Some(ttl),
            Renewed::Recorded { .. } | Renewed::Unknown | Renewed::Expired => None,
        }
    }
}

/// Answers of one pass, grouped by effect.
#[derive(Default)]
struct Answers {
    renewed: Vec<(Renewal, i64)>,
    times: Vec<(LeaseQuestion, LeaseTimes)>,
    renew_elsewhere: Vec<Renewal>,
    times_elsewhere: Vec<LeaseQuestion>,
    refused: Vec<(ReplyTo, ErrorCode)>,
    /// Checkpoints that the log must clear before there is an answer.
    cleared: Vec<(i64, i64)>,
}

impl Node {
    pub(super) fn renew(&mut self, renewals: Vec<Renewal>) {
        self.wait_for_leases(renewals.into_iter().map(|renewal| (Ask::Renew(renewal), 0)));
    }

    pub(super) fn lease_times(&mut self, questions: Vec<LeaseQuestion>) {
        self.wait_for_leases(questions.into_iter().map(|question| (Ask::Times(question), 0)));
    }

    /// Takes back keepalives that waited for a revoke when leadership was lost. The next leader decides about
    /// them.
    pub(super) fn park_renewals(&mut self, blocked: Vec<Blocked>) {
        self.wait_for_leases(blocked.into_iter().map(|blocked| (Ask::Renew(blocked.renewal), 0)));
    }

    /// Takes back keepalives whose leases are revoked now. There is no such lease any more, unless it was granted
    /// anew and its client knows that already.
    pub(super) fn free_renewals(&mut self, blocked: Vec<Blocked>) {
        let ask = |blocked: Blocked| (Ask::Renew(blocked.renewal), blocked.needs_applied);
        self.wait_for_leases(blocked.into_iter().map(ask));
    }

    /// Each request comes with the index that must be applied before its answer, or 0.
    fn wait_for_leases(&mut self, asks: impl Iterator<Item = (Ask, u64)>) {
        let (since_ns, heard_ns) = (self.now.mono_ns, self.last_tick_ns);
        let round = self.reads.next_round();
        let mut refused = Vec::new();
        for (ask, needs_applied) in asks {
            let waiter = LeaseWaiter { ask, since_ns, heard_ns, needs_applied, round, is_clearing: false };
            if self.lease_waiters.len() < limits::LEASE_WAITING_MAX {
                self.lease_waiters.push_back(waiter);
            } else {
                refused.push(waiter.reply_to());
            }
        }
        self.refuse(refused, ErrorCode::TooManyRequests);
    }

    /// Whether this member may renew and revoke now (rules 1 and 5).
    fn is_confirmed_primary(&self) -> bool {
        self.leases.is_primary()
            && !self.is_unconfirmed()
            && (self.has_heard_quorum_within(self.election_ns * 3 / 4) || Fault::PauseUnnoticed.is_on())
    }

    /// Whether an upstream member may have been the leader when a request arrived (rule 6).
    fn may_have_upstream_successor(&self, arrived_ns: u64) -> bool {
        let span_ns = self.heartbeat_ns + self.now.mono_ns.saturating_sub(arrived_ns);
        let raft = &self.raft.raft;
        let may_be_upstream = |id| id != self.id && self.peer_status(id).is_none();
        raft.lead_transferee.is_some_and(|id| self.responds(id) && may_be_upstream(id))
            || (raft.prs().conf().voters().ids().iter().any(may_be_upstream)
                && !self.has_heard_quorum_within(span_ns))
    }

    /// Whether this member is known to have led when the request arrived (rule 7). If not, it starts to find out.
    fn confirm_leadership(&mut self, waiter: &LeaseWaiter) -> bool {
        self.reads_are_local() || Fault::PauseUnnoticed.is_on() || self.reads.require_round(waiter.round)
    }

    /// Rule 8. A leader without a quorum steps down within two election timeouts, which limits the delay.
    fn delay_expiry(&mut self) {
        if self.leases.is_primary()
            && let Some(oldest) = self.lease_waiters.iter().find(|waiter| matches!(waiter.ask, Ask::Renew(_)))
        {
            let held_ns = self.now.mono_ns.saturating_sub(oldest.since_ns.max(self.leader_since_ns));
            self.leases.delay_expiry(self.now.mono_ns, held_ns.min(2 * self.election_ns));
        }
    }

    /// Lets deadlines begin once this leader has applied an entry of its own term.
    pub(super) fn promote_leases(&mut self) {
        self.notice_sleep();
        if self.has_applied_own_term() {
            self.leases.promote(self.now.mono_ns, self.lease_extension_ns());
        }
    }

    /// A leader whose machine was suspended cannot know whether it was replaced meanwhile. To its own clock it has not
    /// missed a single tick.
    fn notice_sleep(&mut self) {
        let has_slept = self.leases.slept_ns(self.now) > limits::LATE_TICKS * self.heartbeat_ns;
        if has_slept
            && !self.is_lone_voter()
            && let Some(leading) = &mut self.leading
        {
            leading.unconfirmed_since_ns = Some(self.now.mono_ns);
        }
    }

    pub(super) fn work_off_lease_waiters(&mut self) {
        if self.lease_waiters.is_empty() {
            return;
        }
        self.delay_expiry();
        let mut answers = Answers::default();
        let mut waiters = std::mem::take(&mut self.lease_waiters);
        waiters.retain_mut(|waiter| !self.try_answer(waiter, &mut answers));
        self.lease_waiters = waiters;
        for cleared in answers.cleared.chunks(limits::LEASE_CHECKPOINT_BATCH) {
            self.propose_checkpoints(cleared);
        }
        self.push_answers(answers);
    }

    /// Answers a waiting request. Returns false if it must go on waiting.
    fn try_answer(&mut self, waiter: &mut LeaseWaiter, answers: &mut Answers) -> bool {
        if let Ask::Times(question) = waiter.ask
            && question.lease.is_none()
        {
            answers.times.push((question, LeaseTimes::All(self.leases.all())));
            return true;
        }
        let age_ns = self.now.mono_ns.saturating_sub(waiter.since_ns);
        if !self.role.is_leader && self.role.leader != 0 {
            match waiter.ask {
                Ask::Renew(renewal) => answers.renew_elsewhere.push(renewal),
                Ask::Times(question) => answers.times_elsewhere.push(question),
            }
            return true;
        }
        if !self.is_confirmed_primary() {
            if age_ns >= self.timeout_ns {
                let why = if self.role.leader == 0 { ErrorCode::NoLeader } else { ErrorCode::Timeout };
                answers.refused.push((waiter.reply_to(), why));
            }
            return age_ns >= self.timeout_ns;
        }
        if waiter.needs_applied == 0 {
            waiter.needs_applied = self.raft.raft.raft_log.committed;
        }
        let is_current = self.applied >= waiter.needs_applied;
        if self.answer_as_primary(waiter, is_current, answers) {
            return true;
        }
        // Clearing a checkpoint may take as long as any request.
        let (most_ns, why) = if is_current || (waiter.is_clearing && self.fast_lease_keep_alive) {
            (self.timeout_ns, ErrorCode::Timeout)
        } else {
            (limits::LEASE_APPLY_WAIT_NS, ErrorCode::TimeoutWaitAppliedIndex)
        };
        if age_ns >= most_ns {
            answers.refused.push((waiter.reply_to(), why));
        }
        age_ns >= most_ns
    }

    /// `is_current` says that everything that was committed when the request came has been applied, so that a
    /// lease that is unknown does not exist.
    fn answer_as_primary(
        &mut self,
        waiter: &mut LeaseWaiter,
        is_current: bool,
        answers: &mut Answers,
    ) -> bool {
        let now_ns = self.now.mono_ns;
        match waiter.ask {
            Ask::Times(_) if !is_current => false,
            Ask::Times(question) => {
                let times = question.lease.and_then(|id| self.leases.times(now_ns, id));
                let may_be_stale = question.keys || times.is_none_or(|(_, left)| left <= 0);
                if may_be_stale && !self.confirm_leadership(waiter) {
                    return false;
                }
                let times =
                    times.map_or(LeaseTimes::None, |(granted, left)| LeaseTimes::One { granted, left });
                answers.times.push((question, times));
                true
            }
            Ask::Renew(renewal) => {
                // The lease goes on at once, also where the answer must wait.
                match self.leases.renew(now_ns, waiter.heard_ns, renewal.lease) {
                    Renewed::Expired if self.leases.blocked_count() < limits::LEASE_WAITING_MAX => {
                        self.leases.block(Blocked { renewal, needs_applied: waiter.needs_applied });
                    }
                    Renewed::Expired => {
                        answers.refused.push((renewal.reply_to, ErrorCode::TooManyRequests));
                    }
                    Renewed::Recorded { clear } => {
                        waiter.is_clearing = true;
                        answers.cleared.extend(clear.then_some((renewal.lease, 0)));
                        return false;
                    }
                    Renewed::For { ttl }
                        if (is_current || self.fast_lease_keep_alive)
                            && !self.may_have_upstream_successor(waiter.since_ns) =>
                    {
                        answers.renewed.push((renewal, ttl));
                    }
                    Renewed::Unknown if is_current && self.confirm_leadership(waiter) => {
                        answers.renewed.push((renewal, 0));
                    }
                    Renewed::For { .. } | Renewed::Unknown => return false,
                }
                true
            }
        }
    }

    fn push_answers(&mut self, answers: Answers) {
        let leader = self.role.leader;
        if !answers.renewed.is_empty() {
            self.effects.push(RaftEffect::Renewed(answers.renewed));
        }
        if !answers.times.is_empty() {
            self.effects.push(RaftEffect::LeaseTimes(answers.times));
        }
        if !answers.renew_elsewhere.is_empty() {
            let renewals = answers.renew_elsewhere;
            self.effects.push(RaftEffect::RenewElsewhere { leader, renewals });
        }
        if !answers.times_elsewhere.is_empty() {
            let questions = answers.times_elsewhere;
            self.effects.push(RaftEffect::LeaseTimesElsewhere { leader, questions });
        }
        if !answers.refused.is_empty() {
            let refused = answers.refused.into_iter().map(|(to, why)| (to, api::Status::from(why))).collect();
            self.effects.push(RaftEffect::Refused(refused));
        }
    }

    /// Looks for expired leases, and for those whose remaining time should be recorded.
    pub(super) fn sweep_leases(&mut self) {
        let now_ns = self.now.mono_ns;
        if now_ns.saturating_sub(self.lease_sweep_ns) < limits::LEASE_SWEEP_NS {
            return;
        }
        self.lease_sweep_ns = now_ns;
        if !self.is_confirmed_primary() || Fault::LeaseNeverEnds.is_on() {
            return;
        }
        self.delay_expiry();
        self.revoke_expired(limits::LEASE_REVOKES_PER_SWEEP);
        for _ in 0..LEASE_CHECKPOINT_ENTRIES_PER_SWEEP {
            let due = self.leases.due_checkpoints(now_ns, limits::LEASE_CHECKPOINT_BATCH);
            if due.is_empty() {
                break;
            }
            self.propose_checkpoints(&due);
        }
    }

    /// Proposes one batch of revokes, for leases that had expired at the last sweep.
    fn revoke_expired(&mut self, batch_size: usize) {
        let due = self.leases.due(self.lease_sweep_ns, batch_size);
        let is_continued = due.len() == batch_size && !self.may_lead_upstream();
        let mut last = self.raft.raft.raft_log.last_index();
        let under_way = if due.is_empty() { BTreeSet::new() } else { self.revokes_under_way() };
        for id in due {
            if self.leases.needs_revoke(id, under_way.contains(&id)) {
                self.propose_as_leader(LEASE_REVOKE, &LeaseRevokeRequest { id }.encode_to_vec());
                last += 1;
            }
        }
        if let Some(leading) = &mut self.leading {
            leading.next_revokes_at = is_continued.then_some(last);
        }
    }

    /// Proposes the next batch of revokes once the one before it is applied (rule 4).
    pub(super) fn continue_revokes(&mut self) {
        let next = self.leading.as_ref().and_then(|leading| leading.next_revokes_at);
        if next.is_some_and(|index| self.applied >= index) && self.is_confirmed_primary() {
            self.revoke_expired(limits::LEASE_REVOKES_BETWEEN_SWEEPS);
        }
    }

    /// Gives the deadlines away while a sole member waits for its disk, so that another thread can renew leases.
    /// `None` if it has no leases. Nothing else may be called before [`Node::return_leases`].
    pub fn lend_leases(&mut self) -> Option<LentLeases> {
        let is_current = self.fast_lease_keep_alive || self.applied >= self.committed();
        let may_lend =
            !self.leases.is_empty() && self.is_alone() && self.is_confirmed_primary() && is_current;
        may_lend.then(|| LentLeases { clock: std::mem::take(&mut self.leases), heard_ns: self.last_tick_ns })
    }

    /// Takes back what [`Node::lend_leases`] gave away.
    pub fn return_leases(&mut self, lent: LentLeases) {
        assert!(
            self.leases.is_empty() && !self.leases.is_primary(),
            "leases have changed while they were lent"
        );
        self.leases = lent.clock;
    }

    /// Leases whose revoke is in the log and not applied yet.
    fn revokes_under_way(&self) -> BTreeSet<i64> {
        let log = &self.raft.raft.raft_log;
        // An error means that the entries are compacted, and compacted entries are applied.
        let entries =
            log.entries(self.applied + 1, None, GetEntriesContext::empty(false)).unwrap_or_default();
        let revoked = |entry: &Entry| {
            let request =
                Envelope::parse(&entry.data).ok().filter(|request| request.field == LEASE_REVOKE)?;
            request.decode::<LeaseRevokeRequest>().ok().map(|revoke| revoke.id)
        };
        entries.iter().chain(self.proposals.parked_entries()).filter_map(revoked).collect()
    }

    fn propose_checkpoints(&mut self, checkpoints: &[(i64, i64)]) {
        let checkpoints =
            checkpoints.iter().map(|(id, left)| LeaseCheckpoint { id: *id, remaining_ttl: *left }).collect();
        self.propose_as_leader(LEASE_CHECKPOINT, &LeaseCheckpointRequest { checkpoints }.encode_to_vec());
    }
}

/// Checkpoint entries per sweep; each holds many leases.
const LEASE_CHECKPOINT_ENTRIES_PER_SWEEP: usize = 500;
