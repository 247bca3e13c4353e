//! An election without waiting for the election timeout, when the leader's process has ended.
//!
//! When a process ends, its connections break and its port refuses new ones. The other members know at once
//! what silence would tell them only after an election timeout.
//!
//! - The state of connections counts only together with overdue heartbeats. A member that still hears the
//!   leader goes on refusing votes for its sake, so that a broken link, a firewall or a restart of the
//!   transport does not depose it.
//! - Only the waiting is left out. A member that has lost the leader in this way no longer refuses votes, and
//!   asks for votes itself, by pre-vote as usual. Raft decides about both as always.
//! - A leader that was removed from the cluster counts as ended, too. Members that have applied its removal refuse
//!   its messages and have closed the connections with it, so that nothing else would tell them of its end.
//! - A member that is the only voter left does not campaign early. A leader that was removed may not know it yet, and
//!   goes on renewing leases. Go's leads for another second, in which it takes the one voter for itself and answers
//!   reads without asking anybody.
//! - Members that do not know this rule (Go's) ignore the request until their own election timeout has
//!   passed. They are asked again.
//! - A candidate waits for its votes as long as in any other election, unless it has a rival. Each vote has to
//!   be durable on two disks first. On slow ones that takes longer than the time after which members are asked
//!   again, and each attempt would put an end to the one before.
//! - Once a candidate has raised its term, the election is completed even if the leader has returned. That leader steps
//!   down at the candidate's first response, so ignoring the candidate for its sake would leave no leader at all.

use api::raftpb;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::node::Node;
use planted::Fault;

/// A leader whose process has ended, or that was removed.
#[derive(Clone, Copy, Debug)]
struct Lost {
    leader: u64,
    /// It was removed. Messages of it may still be on their way.
    is_removed: bool,
    /// Its heartbeats do not count, because it hears nobody or a candidate has a later term.
    is_disregarded: bool,
    since_ns: u64,
    /// When this member asks for votes next.
    next_ns: u64,
    /// When one of the first two attempts is due. They do not wait for a tick.
    timer_ns: Option<u64>,
    has_campaigned: bool,
}

/// When the leader was last heard from, and whether its process has ended.
#[derive(Debug, Default)]
pub(crate) struct Early {
    /// Whether `--pre-vote` is on. Without it a campaign would disturb a leader that others still hear.
    is_on: bool,
    pub(super) heard_ns: u64,
    lost: Option<Lost>,
    /// The last loss that a message of a leader has ended.
    retracted: Option<Lost>,
}

impl Early {
    pub(crate) fn new(is_on: bool) -> Early {
        Early { is_on, ..Early::default() }
    }

    /// When [`Node::campaign_early`] must be called between ticks.
    pub(super) fn deadline_ns(&self) -> Option<u64> {
        self.lost?.timer_ns
    }
}

impl Node {
    /// A member refuses connections, or a quorum agrees that it is silent (`silence.rs`).
    pub(super) fn gone(&mut self, id: u64) {
        self.lose(id, false);
    }

    /// Notes whether a membership change that was applied removes the leader. What was passed on to it from now on
    /// would be lost.
    pub(super) fn notice_removal(&mut self, change: &raftpb::ConfChange) {
        if change.r#type() == raftpb::ConfChangeType::ConfChangeRemoveNode {
            self.lose(change.node_id(), true);
        }
    }

    /// Notes the loss of a member, if that is the leader.
    fn lose(&mut self, id: u64, is_removed: bool) {
        let raft = &self.raft.raft;
        if !self.early.is_on || id == 0 || raft.leader_id != id || raft.state == StateRole::Leader {
            return;
        }
        let now_ns = self.now.mono_ns;
        // Members campaign one after the other, so that votes are not split.
        let voters = raft.prs().conf().to_conf_state().voters;
        let before_us = voters.iter().filter(|voter| **voter != id && **voter < self.id).count() as u64;
        let behind_all = if self.placement.priority.is_low() { voters.len() as u64 + 4 } else { 0 };
        let next_ns = now_ns + (before_us + behind_all) * self.heartbeat_ns / 2;
        // The others may have received the last heartbeat slightly later, and would ignore the request.
        let turn_ns = self.overdue_ns() + (1 + 4 * (before_us + behind_all)) * self.heartbeat_ns / 32;
        let timer_ns = (!is_removed).then_some(turn_ns.max(next_ns));
        self.early.lost = Some(Lost {
            leader: id,
            is_removed,
            is_disregarded: false,
            since_ns: now_ns,
            next_ns,
            timer_ns,
            has_campaigned: false,
        });
    }

    /// When the leader's next heartbeat is overdue.
    fn overdue_ns(&self) -> u64 {
        self.early.heard_ns + self.heartbeat_ns * 9 / 8
    }

    /// Whether this member has lost the leader: it was removed, or its connections are closed and its heartbeats are
    /// overdue.
    fn has_lost_leader(&mut self) -> bool {
        let Some(lost) = self.early.lost else { return false };
        let raft = &self.raft.raft;
        let has_another = raft.leader_id != 0 && raft.leader_id != lost.leader;
        // The last voter is the only one that can follow. If it forgot the loss, it would pass writes on to nobody.
        let is_old = !self.is_lone_voter() && self.now.mono_ns > lost.since_ns + 2 * self.election_ns;
        if has_another || is_old || raft.state == StateRole::Leader {
            self.early.lost = None;
            return false;
        }
        lost.is_removed || lost.is_disregarded || self.now.mono_ns >= self.overdue_ns()
    }

    /// Whether this member was the leader until it was removed.
    fn is_removed_leader(&self, id: u64) -> bool {
        self.early.lost.is_some_and(|lost| lost.is_removed && lost.leader == id)
    }

    /// Whether a request that is forwarded to the leader now would be lost, and its client would wait for a
    /// time-out. Such a request is kept for the next leader. If the present leader is heard from after all,
    /// it gets the request.
    pub(super) fn leader_is_out_of_reach(&self) -> bool {
        self.early.lost.is_some_and(|lost| lost.leader == self.raft.raft.leader_id)
    }

    /// Whether this follower has heard from its leader too recently for an election to have replaced it.
    pub(super) fn leader_seems_alive(&self) -> bool {
        let raft = &self.raft.raft;
        raft.state == StateRole::Follower
            && raft.leader_id != 0
            && self.early.lost.is_none()
            && self.now.mono_ns < self.early.heard_ns + self.election_ns
    }

    /// Notes what a message says about the leader, before raft is given the message.
    pub(super) fn hear(&mut self, message: &Message) {
        let now_ns = self.now.mono_ns;
        match message.msg_type {
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
                if message.term >= self.raft.raft.term && !self.is_removed_leader(message.from) =>
            {
                if (message.from, message.term) == (self.role.leader, self.role.term) {
                    self.observe_lateness(now_ns.saturating_sub(self.early.heard_ns + self.heartbeat_ns));
                }
                self.early.heard_ns = now_ns;
                self.early.retracted = self.early.lost.take().or(self.early.retracted);
            }
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => {
                let is_pre_vote = message.msg_type == MessageType::MsgRequestPreVote;
                if !is_pre_vote && message.term > self.raft.raft.term {
                    self.resume_election();
                }
                let has_lost_leader = self.has_lost_leader();
                // A candidate knows of no leader. Only another candidate is its rival.
                let is_no_rival = self.raft.raft.state == StateRole::Candidate && is_pre_vote;
                if (has_lost_leader || Fault::LoneComplainer.is_on()) && !is_no_rival {
                    // Raft refuses votes until an election timeout has passed since it last heard from the
                    // leader.
                    let raft = &mut self.raft.raft;
                    raft.election_elapsed = raft.election_elapsed.max(self.election_ticks);
                }
                // Waiting for another member's campaign avoids a split vote. But one that lacks this member's pre-vote
                // is likely to fail, and each of its retries would delay the member that can win.
                let is_up_to_date = self.raft.raft.raft_log.is_up_to_date(message.index, message.log_term);
                let may_win = !is_pre_vote || (has_lost_leader && is_up_to_date);
                if may_win && let Some(lost) = &mut self.early.lost {
                    lost.next_ns = lost.next_ns.max(now_ns + self.heartbeat_ns);
                    self.break_tie(message);
                }
            }
            _ => {}
        }
    }

    /// Treats a leader that has just returned as lost again. This member then votes, or campaigns itself if the leader
    /// has meanwhile given it entries that the candidate lacks.
    fn resume_election(&mut self) {
        let leader = self.raft.raft.leader_id;
        let retracted = self.early.retracted.take().filter(|lost| lost.leader == leader);
        self.early.lost = self.early.lost.or(retracted.map(|lost| Lost { timer_ns: None, ..lost }));
        self.disregard_heartbeats();
    }

    /// Lets the election for a lost leader begin although its heartbeats are not overdue.
    pub(super) fn disregard_heartbeats(&mut self) {
        if let Some(lost) = &mut self.early.lost {
            lost.is_disregarded = true;
        }
    }

    /// Responds to a pre-vote. If its sender cannot win this member's vote, this member need not wait for its own turn.
    pub(super) fn take_pre_vote(&mut self, request: Message) {
        let is_behind = !self.raft.raft.raft_log.is_up_to_date(request.index, request.log_term);
        self.raft_step(request);
        if is_behind
            && self.leader_is_out_of_reach()
            && !self.placement.priority.is_low()
            && let Some(lost) = &mut self.early.lost
        {
            lost.next_ns = self.now.mono_ns;
            self.campaign_early();
        }
    }

    /// Withdraws from a pre-vote in favour of a rival with a lower id. Members whose ticks coincide would otherwise
    /// grant each other's pre-vote and split the vote, and retry at the same time with the same result.
    fn break_tie(&mut self, request: &Message) {
        let raft = &mut self.raft.raft;
        if raft.state == StateRole::PreCandidate && request.term > raft.term && request.from < self.id {
            raft.become_follower(raft.term, raft::INVALID_ID);
            self.timeouts.pin(&mut self.raft);
        }
    }

    /// Whether this member has asked for votes and may still get them. [`Node::hear`] ends this wait when there is
    /// a rival.
    fn awaits_votes(&self) -> bool {
        let raft = &self.raft.raft;
        raft.state == StateRole::Candidate && raft.election_elapsed < self.election_ticks
    }

    /// Campaigns if it is time to. Called with every tick.
    pub(super) fn campaign_early(&mut self) {
        if let Some(lost) = &mut self.early.lost {
            lost.timer_ns.take_if(|at_ns| *at_ns <= self.now.mono_ns);
        }
        if !self.has_lost_leader()
            || !self.may_campaign()
            || !self.raft.raft.promotable()
            || self.is_lone_voter()
            || self.awaits_votes()
        {
            return;
        }
        let now_ns = self.now.mono_ns;
        let Some(lost) = self.early.lost.as_mut().filter(|lost| now_ns >= lost.next_ns) else { return };
        // The first attempt may come too early for a member that is further from the leader.
        let is_first = !std::mem::replace(&mut lost.has_campaigned, true) && !lost.is_removed;
        lost.timer_ns = is_first.then_some(now_ns + self.heartbeat_ns / 2);
        lost.next_ns = lost.timer_ns.unwrap_or(now_ns + 2 * self.heartbeat_ns);
        // Raft does not campaign while a membership change waits to be applied. A later tick tries again.
        let _ = self.raft.campaign();
        self.timeouts.pin(&mut self.raft);
    }

    /// How much longer leases last when this member begins to lead, because a former leader that was cut off
    /// may go on renewing them for that long. It notices within two election timeouts. The others may have
    /// voted at once: early, or because it had just handed over.
    pub(super) fn lease_extension_ns(&self) -> u64 {
        if self.is_lone_voter() { self.election_ns } else { 2 * self.election_ns }
    }
}
