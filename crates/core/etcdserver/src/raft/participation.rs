//! Whether this member takes part in raft. To its peers, one that is out looks like a stopped member.
//!
//! It still reads heartbeats, which name the leader, but responds to nothing. Raft tolerates any loss of messages, so
//! leaving and returning cannot affect safety.
//!
//! Invariants:
//! 1. A member that has withdrawn stays out only while it hears a leader. A leader without a quorum steps down (thesis,
//!    section 6.2), so a member that is needed always returns, whatever it knows about the membership.
//! 2. A member that has retired never returns, acknowledges no entry and casts no vote.
//! 3. A member that has returned becomes active once it has applied a recent read index.

use api::raftpb;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::demand::Demand;
use super::node::Node;
use crate::effect::{RaftEffect, ReplyTo};

/// A read index that takes more election timeouts than this to apply does not show that the member has caught up.
const CATCH_UP_ELECTIONS: u64 = 2;

/// A member's part in raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Participation {
    #[default]
    Active,
    /// It withdraws as soon as another member leads.
    Leaving,
    /// It is out until it is needed, or told to return.
    Withdrawn,
    /// It is in raft again, but may be far behind.
    CatchingUp,
    /// It is out until the process exits.
    Retired,
}

impl Participation {
    pub(crate) fn is_out(self) -> bool {
        matches!(self, Participation::Withdrawn | Participation::Retired)
    }

    pub(crate) fn is_withdrawing(self) -> bool {
        matches!(self, Participation::Leaving | Participation::Withdrawn)
    }

    pub(super) fn may_lead(self) -> bool {
        matches!(self, Participation::Active | Participation::CatchingUp)
    }
}

/// The participation, and what changes it next.
#[derive(Debug, Default)]
pub(super) struct Presence {
    participation: Participation,
    /// Ticks are counted instead of time, so that a pause of this process does not look like a lost leader.
    leaderless_ticks: usize,
    target: Option<Target>,
}

/// The index at which a member has caught up.
#[derive(Clone, Copy, Debug)]
struct Target {
    index: u64,
    valid_until_ns: u64,
}

impl Node {
    pub(crate) fn participation(&self) -> Participation {
        self.presence.participation
    }

    fn set_participation(&mut self, participation: Participation) {
        self.presence = Presence { participation, ..Presence::default() };
    }

    /// Leaves raft. A leader first hands over, preferably to one of `successors`.
    pub(super) fn withdraw(&mut self, successors: &[u64]) {
        if self.participation().may_lead() {
            self.set_participation(Participation::Leaving);
        }
        if self.raft.raft.state == StateRole::Leader
            && let Some(successor) = self
                .best_successor_among(|id| successors.contains(&id))
                .or_else(|| self.best_successor_among(|id| self.has_space(id)))
        {
            self.transfer_leader(successor);
        }
    }

    pub(super) fn end_withdrawal(&mut self) {
        if self.participation().is_withdrawing() {
            self.set_participation(Participation::CatchingUp);
        }
    }

    /// A leader does not wait for a transfer, during which its own log would still count towards the quorum.
    pub(super) fn retire(&mut self) {
        self.set_participation(Participation::Retired);
        if self.raft.raft.state != StateRole::Follower {
            self.step_down();
        }
    }

    /// Whether raft gets this message.
    pub(super) fn admits(&mut self, message: &Message) -> bool {
        if !self.participation().is_out() {
            return true;
        }
        match message.msg_type {
            MessageType::MsgHeartbeat => true,
            // Its database is on the disk already. If it were left there, the next one would not fit.
            MessageType::MsgSnapshot => self.participation() == Participation::Withdrawn,
            // A candidate that has merely lost its own link to the leader does not need this member.
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote if !self.leader_seems_alive() => {
                self.end_withdrawal();
                !self.participation().is_out()
            }
            _ => false,
        }
    }

    /// Drops the messages that would make a leader count on a member that is out. It may still clear its alarm, and
    /// complete a handover.
    pub(super) fn mute_if_out(&mut self) {
        use raftpb::MessageType::{MsgHeartbeat, MsgProp, MsgTimeoutNow};
        if !self.participation().is_out() {
            return;
        }
        self.effects.retain_mut(|effect| {
            let RaftEffect::Send(messages) = effect else { return true };
            messages.retain(|message| matches!(message.r#type(), MsgProp | MsgHeartbeat | MsgTimeoutNow));
            !messages.is_empty()
        });
    }

    /// Removes all reads that wait for a read index.
    pub(crate) fn take_reads(&mut self) -> Vec<ReplyTo> {
        self.reads.take_all()
    }

    pub(super) fn tick_participation(&mut self) {
        match self.participation() {
            Participation::Active => {}
            Participation::CatchingUp => {
                self.presence.target.take_if(|target| self.now.mono_ns > target.valid_until_ns);
                if self.presence.target.is_none() && self.role.leader != 0 {
                    self.reads.require_round(self.reads.next_round());
                }
            }
            Participation::Leaving | Participation::Withdrawn | Participation::Retired => match self.demand()
            {
                Demand::NoLeader => self.tick_without_leader(),
                Demand::Needed if self.participation().is_withdrawing() => self.end_withdrawal(),
                _ => self.presence.leaderless_ticks = 0,
            },
        }
    }

    /// The leader has been silent for an election timeout. The others get one more to elect the next one.
    fn tick_without_leader(&mut self) {
        self.presence.leaderless_ticks += 1;
        if self.presence.leaderless_ticks >= self.election_ticks {
            // Other members forget a silent leader when they campaign.
            if self.raft.raft.state == StateRole::Follower {
                self.raft.raft.leader_id = raft::INVALID_ID;
            }
            self.end_withdrawal();
        }
    }

    pub(super) fn notice_read_index(&mut self, index: u64) {
        if self.participation() == Participation::CatchingUp {
            let valid_until_ns = self.now.mono_ns + CATCH_UP_ELECTIONS * self.election_ns;
            self.presence.target.get_or_insert(Target { index, valid_until_ns });
        }
    }

    pub(super) fn settle_participation(&mut self) {
        if self.participation() == Participation::Leaving && self.leader_seems_alive() {
            self.set_participation(Participation::Withdrawn);
        } else if self.presence.target.is_some_and(|target| self.applied >= target.index) {
            self.set_participation(Participation::Active);
        }
    }
}
