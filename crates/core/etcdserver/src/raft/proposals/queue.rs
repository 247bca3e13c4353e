//! The queue of requests that raft has not been given yet, and the clients that wait for them.
//!
//! Rules:
//! 1. A `MsgPropose` carries as many requests as one message to another member may hold. For each, raft sends its
//!    followers one append. If it were given more, the rest would leave only when they have answered.
//! 2. Requests are parked, not refused, while there is no leader, while the leader's process has ended, and
//!    while leadership is being transferred. They stay parked until they time out or their clients have gone:
//!    whoever has given up a write and made another one elsewhere must not find the first in its place.
//! 3. Membership changes have a queue of their own (`changes.rs`).
//! 4. A leader proposes nothing after its own removal. A remaining member that does not know yet that the
//!    removal is committed needs the vote of the leaving one, and would not get it with the shorter log.
//! 5. Whatever exceeds a limit is refused at once: requests that are too large, too many waiting requests,
//!    and any request while apply is too far behind or the log is full. The member's own proposals are exempt
//!    from the last two: they are few, and some of them relieve the overload. So are membership changes.
//! 6. Only a window of client requests is admitted to raft at a time, because the log is one queue for everybody. The
//!    others wait here, where connections take turns, and so do the large and the small requests of one connection.
//!    The end of the waiting table is kept for connections without a backlog.

use std::collections::VecDeque;
use std::sync::Arc;

use api::Status;
use api::error::ErrorCode;
use api::ids::RequestIds;
use planted::Fault;

use super::batching::{BATCH_BYTES_MAX, Batcher, Pending};
use super::cohorts::Cohorts;
use super::fencing::LostWrites;
use super::waiting::{Fence, Waiting, is_large};
use super::window::{Backlog, Window};
use super::{Changes, Origin, OwnRequest, Parked};
use crate::config::Config;
use crate::effect::{Asker, Identity, Proposal, RaftEffect, ReplyTo};
use crate::fair::FairQueue;
use crate::limits::{APPLY_GAP_MAX, PROPOSAL_QUANTUM_BYTES, PROPOSAL_WINDOW_BYTES, RAFT_MESSAGE_BYTES_MAX};
use crate::raft::effects::Effects;
use crate::raft::engine::{Entry, EntryType, Message, convert};
use crate::raft::peers::Connections;
use crate::raft::state::State;
use crate::raft::units::{Instant, Span};

/// Requests that wait behind each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Flow {
    asker: Asker,
    connection: u32,
    is_large: bool,
}

impl Flow {
    fn of(reply_to: ReplyTo, bytes: usize) -> Flow {
        let ReplyTo { asker, connection, .. } = reply_to;
        Flow { asker, connection, is_large: is_large(bytes) }
    }
}

/// The entries of one message. They may be empty.
#[derive(Debug)]
pub(crate) enum Outgoing {
    /// For raft, which appends them or forwards them.
    Plain(Vec<Entry>),
    /// For the leader of the current term and nobody else (`fencing.rs`).
    Fenced(Vec<Entry>),
}

/// Requests on their way into the log, and those that wait for their entry to be applied.
#[derive(Debug)]
pub(crate) struct Proposals {
    max_request_bytes: usize,
    waiting: Waiting,
    own_identity: Option<Arc<Identity>>,
    parked: VecDeque<Parked>,
    /// The database file is far behind: no request of a client is admitted.
    is_held_back: bool,
    /// Requests of clients that are not admitted yet.
    held: FairQueue<Flow, Parked>,
    window: Window,
    /// See [`crate::limits::Buffers::unapplied`].
    unapplied_bytes_max: u64,
    /// The cost of the small requests that go before the next large one. A large request overdraws its turn, and a flow
    /// that has no further one never pays that back.
    owed_to_small: u32,
    own_parked: OwnParked,
    batcher: Batcher,
    /// `None` if group commit is off.
    cohorts: Option<Cohorts>,
    /// Until when the parked requests wait for their cohort.
    cohort_deadline: Option<Instant>,
    /// Responses that `cohorts` has not been told of.
    answered: usize,
}

/// How many parked proposals no client of this member waits for, and their bytes.
#[derive(Debug, Default)]
struct OwnParked {
    count: usize,
    bytes: usize,
}

impl OwnParked {
    fn add(&mut self, parked: &Parked) {
        self.count += 1;
        self.bytes += parked.entry.data.len();
    }

    fn remove(&mut self, parked: &Parked) {
        self.count -= 1;
        self.bytes -= parked.entry.data.len();
    }
}

/// Parked proposals that no client of this member waits for. Further ones are dropped: this member proposes
/// its own again later, and the senders of forwarded ones time out.
const OWN_PARKED_MAX: usize = 4_096;

fn uncommitted(state: &State) -> usize {
    state.raft.last_index().entries_since(state.raft.committed()) as usize
}

impl Proposals {
    pub(crate) fn new(config: &Config) -> Proposals {
        Proposals {
            max_request_bytes: config.max_request_bytes as usize,
            waiting: Waiting::new(config.buffers.waiting),
            own_identity: None,
            parked: VecDeque::new(),
            is_held_back: false,
            held: FairQueue::new(PROPOSAL_QUANTUM_BYTES),
            window: Window::new(),
            unapplied_bytes_max: PROPOSAL_WINDOW_BYTES,
            owed_to_small: 0,
            own_parked: OwnParked::default(),
            batcher: Batcher::new(config.batching),
            cohorts: (config.batching.interval_ns > 0).then(|| Cohorts::new(config.batching.returns)),
            cohort_deadline: None,
            answered: 0,
        }
    }

    /// Whether raft has been given everything.
    pub(crate) fn is_empty(&self) -> bool {
        self.parked.is_empty() && self.held.is_empty()
    }

    /// How many requests wait for their entry to be applied.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn is_held_back(&self) -> bool {
        self.is_held_back
    }

    /// The entries that raft gets next.
    pub(crate) fn parked_entries(&self) -> impl Iterator<Item = &Entry> {
        self.parked.iter().map(|parked| &parked.entry)
    }

    /// When the leader's waiting batch must be appended.
    pub(crate) fn batch_deadline(&self) -> Option<Instant> {
        self.cohort_deadline.or(self.batcher.deadline_ns().map(Instant))
    }

    pub(crate) fn set_held_back(&mut self, is_held_back: bool) {
        self.is_held_back = is_held_back;
    }

    pub(crate) fn set_own_identity(&mut self, identity: Option<Arc<Identity>>) {
        self.own_identity = identity;
    }

    pub(crate) fn set_waiting_bytes_max(&mut self, bytes: u64) {
        self.waiting.resize(bytes);
    }

    /// Removes and returns who waits for the entry with this request id.
    pub(crate) fn take_waiting(&mut self, id: u64) -> Option<ReplyTo> {
        self.waiting.take(id).inspect(|_| self.answered += 1)
    }

    /// Notes the responses that were taken since the last call. Returns whether they affect the waiting batch.
    pub(crate) fn poll_answers(&mut self, now: Instant) -> bool {
        let answered = std::mem::take(&mut self.answered);
        let Some(cohorts) = self.cohorts.as_mut().filter(|_| answered > 0) else { return false };
        cohorts.handle_answers(now, answered, |id| self.waiting.contains(id));
        self.cohort_deadline.is_some()
    }

    /// Takes the requests of one turn of a network thread.
    pub(crate) fn handle_requests(
        &mut self,
        batch: Vec<Proposal>,
        ids: &RequestIds,
        state: &State,
        effects: &mut Effects,
    ) {
        let behind = state.raft.committed() > state.applied + APPLY_GAP_MAX || state.log_is_full();
        let now = state.now();
        if let Some(cohorts) = &mut self.cohorts {
            cohorts.handle_requests(now, batch.len());
        }
        let (mut too_many, mut too_large) = (Vec::new(), Vec::new());
        for proposal in batch {
            if behind && let Some(reply_to) = proposal.reply_to {
                too_many.push(reply_to);
                continue;
            }
            let id = ids.next();
            let data =
                convert::encode_request(id, proposal.identity.as_deref(), proposal.field, &proposal.body);
            match proposal.reply_to {
                Some(reply_to) if data.len() > self.max_request_bytes => too_large.push(reply_to),
                Some(reply_to) if !self.accepts(Flow::of(reply_to, data.len()), data.len()) => {
                    too_many.push(reply_to);
                }
                Some(reply_to) => {
                    self.waiting.insert(id, reply_to, now.0, data.len());
                    self.enqueue(Flow::of(reply_to, data.len()), Parked::new(id, Origin::Client, data, now));
                }
                None => self.park_own(Parked::new(id, Origin::Own, data, now), state),
            }
        }
        effects.refuse(too_many, ErrorCode::TooManyRequests);
        effects.refuse(too_large, ErrorCode::RequestTooLarge);
    }

    pub(crate) fn handle_own_request(&mut self, request: OwnRequest, state: &State) {
        self.park_own(Parked::new(request.id, Origin::Own, request.data, state.now()), state);
    }

    /// Takes something that this member may say only as leader. It goes into this member's own log or
    /// nowhere. With auth on, apply checks who made the request: the root user, as in etcd.
    pub(crate) fn handle_leader_request(&mut self, id: u64, field: u32, body: &[u8], state: &State) {
        assert!(state.role.is_leader, "only a leader makes such proposals");
        let data = convert::encode_request(id, self.own_identity.as_deref(), field, body);
        let origin = if Fault::RevokePassedOn.is_on() { Origin::Own } else { Origin::OwnLog };
        self.park_own(Parked::new(id, origin, data, state.now()), state);
    }

    /// Keeps requests that followers forwarded until raft can take them, as far as there is room. The senders of
    /// the others notice by their time-out. Membership changes go to their own queue.
    pub(crate) fn park_forwarded(&mut self, message: Message, changes: &mut Changes, state: &State) {
        self.park_message(message, Origin::Own, changes, state);
    }

    /// Whether forwarded requests may join the leader's next batch.
    pub(crate) fn offer_to_batch(&mut self, message: &Message, state: &State) -> bool {
        let entries = &message.entries;
        self.batcher.observe(state.now().0, uncommitted(state) + entries.len())
            && self.own_parked.count + entries.len() <= OWN_PARKED_MAX
            && self.has_room(entries.iter().map(|entry| entry.data.len()).sum())
            && state.raft.has_member(state.id())
    }

    /// Keeps forwarded requests that [`Proposals::offer_to_batch`] has accepted.
    pub(crate) fn add_to_batch(&mut self, message: Message, changes: &mut Changes, state: &State) {
        self.park_message(message, Origin::Batched, changes, state);
    }

    /// Nobody waits for these answers any more. What raft does not have yet is left out.
    pub(crate) fn handle_abandoned(&mut self, gone: Vec<ReplyTo>) {
        self.waiting.abandon(gone);
    }

    /// Notes how long a write to the WAL has taken to become durable.
    pub(crate) fn handle_write(&mut self, now: Instant, took: Span) {
        self.batcher.observe_write(took.0);
        if let Some(cohorts) = &mut self.cohorts {
            cohorts.handle_sync(now, took);
        }
    }

    /// Parks the unanswered requests again that an election has lost, ahead of newer ones.
    pub(crate) fn handle_lost_writes(&mut self, lost: LostWrites, now: Instant) {
        self.waiting.forget_fences_before(lost.forget_before.0);
        let Some(term) = lost.repeat_before else { return };
        for (id, data) in self.waiting.take_fenced_before(term.0).into_iter().rev() {
            self.parked.push_front(Parked::new(id, Origin::Client, data, now));
        }
    }

    /// Leadership is lost. What only this member as leader could propose is void, even if it leads again
    /// later: a revoke that waited for a transfer to end could meet a lease that has been renewed in the
    /// meantime.
    pub(crate) fn handle_deposed(&mut self) {
        self.retain_parked(|parked, _| parked.origin != Origin::OwnLog);
    }

    /// Answers requests whose entry was not applied in time, and drops those for which nobody waits. If a request has
    /// waited for a leader all the time and there is still none, its answer is only that its deadline has passed, as in etcd.
    pub(crate) fn expire(&mut self, connections: &Connections, state: &State, effects: &mut Effects) {
        let late = self.waiting.take_late(state.now().0, state.timing.request_timeout.0);
        if !late.is_empty() {
            let mut unsent: Vec<u64> = match state.role.leader {
                None => self.parked.iter().chain(self.held.iter()).map(|parked| parked.id).collect(),
                Some(_) => Vec::new(),
            };
            unsent.sort_unstable();
            let why = |(id, reply_to, since_ns): (u64, ReplyTo, u64)| match unsent.binary_search(&id) {
                Ok(_) => (reply_to, ErrorCode::ContextDeadlineExceeded.into()),
                Err(_) => (reply_to, connections.timeout_error(Instant(since_ns), state).into()),
            };
            let refused: Vec<(ReplyTo, Status)> = late.into_iter().map(why).collect();
            effects.push(RaftEffect::ProposalsFailed(refused.len()));
            effects.push(RaftEffect::Refused(refused));
        }
        self.held.retain(|parked| parked.is_wanted(&self.waiting, state));
        self.retain_parked(|parked, waiting| parked.is_wanted(waiting, state));
    }

    /// Adjusts the admission window. Called with every tick.
    pub(crate) fn resize_window(&mut self, leader_rtt: Option<Span>, state: &State) {
        self.window.tick(leader_rtt.map(|rtt| rtt.0), state.buffers.window);
        self.unapplied_bytes_max =
            state.buffers.unapplied(state.raft.members().len(), self.max_request_bytes);
        self.waiting.tick();
    }

    /// Admits the requests whose turn has come, as far as the window allows.
    pub(crate) fn fill_window(&mut self) {
        while !self.held.is_empty()
            && self.may_admit()
            && let Some(request) = self.next_in_turn()
        {
            self.admit_in_turn(request);
        }
    }

    /// Whether the leader's parked proposals should wait for further ones.
    pub(crate) fn hold_batch(&mut self, state: &State) -> bool {
        if self.parked.is_empty() || !self.held.is_empty() {
            return false;
        }
        let parked_bytes = self.parked.iter().map(|parked| parked.entry.data.len()).sum();
        let may_wait = self.own_parked.count == 0 && parked_bytes < BATCH_BYTES_MAX;
        self.cohort_deadline =
            self.cohorts.as_mut().filter(|_| may_wait).and_then(|it| it.hold_until(state.now()));
        if self.cohort_deadline.is_some() {
            return true;
        }
        let pending = Pending { appended: uncommitted(state), parked: self.parked.len(), parked_bytes };
        self.batcher.set_alone(state.raft.is_alone());
        self.batcher.holds(state.now().0, pending)
    }

    /// The waiting batch no longer has a deadline.
    pub(crate) fn release_batch(&mut self) {
        self.cohort_deadline = None;
        self.batcher.cancel();
    }

    /// Takes the entries for one message; `None` if nothing is parked. Requests that nobody waits for any more are left
    /// out. When another member leads, proposals that only this member as leader could make are left out as well.
    pub(crate) fn poll_message(&mut self, can_fence: bool, state: &State) -> Option<Outgoing> {
        let first_origin = self.parked.front()?.origin;
        let leads = state.raft.is_leader();
        // A single member cannot be replaced, so it need not keep the data.
        let fence = (can_fence && !(leads && state.raft.is_alone())).then_some(state.raft.term().0);
        let (mut entries, mut bytes, mut last_id) = (Vec::new(), 0, None);
        while let Some(next) = self.parked.front() {
            // A forwarded message is fenced as a whole.
            if !leads && fence.is_some() && next.origin != first_origin {
                break;
            }
            let size = (convert::RECORD_OVERHEAD + next.entry.data.len()) as u64;
            if !entries.is_empty() && bytes + size > RAFT_MESSAGE_BYTES_MAX {
                break;
            }
            let Some(next) = self.parked.pop_front() else { break };
            if next.origin != Origin::Client {
                self.own_parked.remove(&next);
            }
            let wanted = match next.origin {
                Origin::Client => {
                    let fence = fence.map(|term| Fence { term, data: next.entry.data.clone() });
                    self.waiting.send(next.id, fence)
                }
                Origin::Own => true,
                Origin::OwnLog => leads,
                Origin::Batched => leads || state.now() < next.since + state.timing.heartbeat,
            };
            if wanted {
                bytes += size;
                last_id = if next.origin == Origin::Client { Some(next.id) } else { last_id };
                entries.push(next.entry);
            }
        }
        if let Some((cohorts, last_id)) = self.cohorts.as_mut().zip(last_id) {
            cohorts.handle_sent(state.now(), last_id);
        }
        let is_fenced = !leads && can_fence && first_origin == Origin::Client && !entries.is_empty();
        Some(if is_fenced { Outgoing::Fenced(entries) } else { Outgoing::Plain(entries) })
    }

    pub(crate) fn check_invariants(&self) {
        let own = self.parked.iter().filter(|parked| parked.origin != Origin::Client);
        let counted = own.fold((0, 0), |(count, bytes), parked| (count + 1, bytes + parked.entry.data.len()));
        assert_eq!(counted, (self.own_parked.count, self.own_parked.bytes), "own proposals are miscounted");
    }

    fn park_message(&mut self, message: Message, unfenced: Origin, changes: &mut Changes, state: &State) {
        let is_fenced = message.term != 0 && !Fault::FenceIgnored.is_on();
        let origin = if is_fenced { Origin::OwnLog } else { unfenced };
        for entry in message.entries {
            let parked = Parked { id: 0, origin, since: state.now(), entry };
            if parked.entry.get_entry_type() != EntryType::EntryNormal {
                changes.handle_forwarded(parked);
            } else if self.has_room(parked.entry.data.len()) {
                self.park_own(parked, state);
            }
        }
    }

    fn park_own(&mut self, parked: Parked, state: &State) {
        // They go on while requests of clients are refused, but not for ever.
        let has_room = state.raft.log().bytes() <= 2 * state.buffers.log_hard;
        if has_room && self.own_parked.count < OWN_PARKED_MAX {
            self.own_parked.add(&parked);
            self.parked.push_back(parked);
        }
    }

    fn retain_parked(&mut self, keep: impl Fn(&Parked, &Waiting) -> bool) {
        self.parked.retain(|parked| {
            let is_kept = keep(parked, &self.waiting);
            if !is_kept && parked.origin != Origin::Client {
                self.own_parked.remove(parked);
            }
            is_kept
        });
    }

    /// Whether there is room for one more request of this size that is to wait here.
    fn has_room(&self, bytes: usize) -> bool {
        self.waiting.has_room(self.own_parked.bytes + bytes)
    }

    /// Whether a client's request may wait.
    fn accepts(&self, flow: Flow, bytes: usize) -> bool {
        self.has_room(bytes) && !(self.waiting.is_nearly_full() && self.held.contains(flow))
    }

    fn may_admit(&self) -> bool {
        !self.is_held_back && self.window.admits(self.waiting.in_flight())
    }

    fn may_admit_large(&self) -> bool {
        self.waiting.unapplied_bytes() < self.unapplied_bytes_max
    }

    /// A small request of a connection without a backlog need not wait for the window of those that have one.
    fn may_pass(&mut self, flow: Flow, request: &Parked) -> bool {
        let backlog = Backlog { cost: self.held.cost(), flows: self.held.flows() };
        !self.is_held_back
            && !flow.is_large
            && !self.held.contains(flow)
            && self.window.lets_pass(request.cost().into(), backlog)
    }

    fn admit(&mut self, request: Parked) {
        self.waiting.admit(request.id);
        self.parked.push_back(request);
    }

    fn admit_in_turn(&mut self, request: Parked) {
        self.window.admitted(request.cost().into());
        self.owed_to_small = if is_large(request.entry.data.len()) {
            request.cost() - PROPOSAL_QUANTUM_BYTES
        } else {
            self.owed_to_small.saturating_sub(request.cost())
        };
        self.admit(request);
    }

    /// Takes a client's request.
    fn enqueue(&mut self, flow: Flow, request: Parked) {
        if self.held.is_empty() && self.may_admit() && (!flow.is_large || self.may_admit_large()) {
            self.admit_in_turn(request);
        } else if !self.held.is_empty() && self.may_pass(flow, &request) {
            self.admit(request);
        } else {
            self.held.push(flow, request.cost(), request);
        }
    }

    fn next_in_turn(&mut self) -> Option<Parked> {
        let may_be_large = self.may_admit_large();
        if may_be_large && self.owed_to_small == 0 {
            return self.held.pop();
        }
        self.held.pop_among(|flow| !flow.is_large).or_else(|| may_be_large.then(|| self.held.pop())?)
    }
}
