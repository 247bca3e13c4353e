//! `--fast-failover`: replaces a leader that hangs or is cut off before the election timeout has passed.
//!
//! A follower *suspects* its leader when that has been silent for longer than a threshold, or reports that it hears from no
//! quorum. It tells the other voters, and changes nothing else. Only when a quorum suspects the leader do they hold an
//! election (`early.rs`). So one bad link disturbs nobody.
//!
//! Stability comes first:
//! - The threshold grows with the delays that a member has seen lately. A member that was paused suspects nobody.
//! - Detection pauses after a large message, because on a slow link heartbeats and their responses wait behind it.
//! - If the former leader turns out to be alive, the new one suspends detection for the whole cluster.
//! - The leader allows detection only while all members fence their writes, because an election fails the writes of others.

use std::collections::BTreeMap;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::node::Node;
use crate::now::MILLISECOND;

/// A busy host or a CPU quota pauses a healthy process for about half as long, whatever the election timeout is.
const THRESHOLD_MIN_NS: u64 = 200 * MILLISECOND;
/// The threshold exceeds a heartbeat interval by at least this many times the longest recent delay.
const DELAY_MARGIN: u64 = 4;
/// In election timeouts: how long a leader is observed before detection begins, for how long a delay is remembered at
/// least, and for how long a false alarm suspends detection.
const WARM_UP_ELECTIONS: u64 = 1;
const DELAY_MEMORY_ELECTIONS: u64 = 60;
const SUSPENSION_ELECTIONS: u64 = 900;
/// Two messages of this size occupy a link of 10 Mbit/s for a default heartbeat interval.
const LARGE_MESSAGE_BYTES: usize = 64 << 10;
/// For how many election timeouts a large message pauses detection. Raft itself does not tolerate a longer silence.
const LARGE_MESSAGE_ELECTIONS: u64 = 2;

/// The part of a member's status that concerns a silent leader.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct SilenceStatus {
    /// The leader allows detection.
    #[prost(bool, tag = "1")]
    is_allowed: bool,
    /// A follower suspects the leader, or the leader hears from no quorum.
    #[prost(bool, tag = "2")]
    suspects_leader: bool,
    /// For how much longer detection is suspended.
    #[prost(uint64, tag = "3")]
    suspended_ns: u64,
}

/// The state of the detector.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    pub(super) is_enabled: bool,
    /// The longest delay in the current period and in the one before, and the end of the current one.
    delays_ns: [u64; 2],
    period_end_ns: u64,
    /// Since when this member has run, and heard its leader, without an interruption.
    awake_ns: u64,
    suspended_until_ns: u64,
    /// Until when a large message may delay others.
    congested_until_ns: u64,
    /// When a forwarded proposal last arrived. Responses may be queued behind further ones.
    proposal_ns: u64,
    /// What the current leader has last reported.
    of_leader: SilenceStatus,
    /// When each voter last reported that it suspects the current leader, and when this member did.
    suspicions: BTreeMap<u64, u64>,
    reported_ns: u64,
    verdict: Option<Verdict>,
}

/// A leader that a quorum has suspected.
#[derive(Clone, Copy, Debug)]
struct Verdict {
    leader: u64,
    term: u64,
    at_ns: u64,
}

impl Silence {
    pub(super) fn new(is_enabled: bool) -> Silence {
        Silence { is_enabled, ..Silence::default() }
    }

    /// Forgets what concerned the former leader.
    pub(super) fn leader_changed(&mut self) {
        self.of_leader = SilenceStatus::default();
        self.suspicions.clear();
    }
}

fn is_large(message: &Message) -> bool {
    message.entries.iter().map(|entry| entry.data.len()).sum::<usize>() >= LARGE_MESSAGE_BYTES
}

impl Node {
    /// For how long the leader may be silent.
    fn silence_threshold_ns(&self) -> u64 {
        let delay_ns = self.silence.delays_ns[0].max(self.silence.delays_ns[1]);
        let base_ns = (self.election_ns / 4).max(self.heartbeat_ns * 5 / 2).max(THRESHOLD_MIN_NS);
        base_ns.max(self.heartbeat_ns + DELAY_MARGIN * delay_ns)
    }

    /// Notes that something came this late. A delay beyond the election timeout was an outage, and predicts nothing.
    fn observe_delay(&mut self, delay_ns: u64) {
        if delay_ns < self.election_ns && self.role.leader != 0 {
            self.silence.delays_ns[0] = self.silence.delays_ns[0].max(delay_ns);
        }
    }

    /// Notes how late a tick or a message of the leader is. After an interruption, silence must be observed anew: the leader
    /// has then heard nothing either, and reports that in its first heartbeat.
    pub(super) fn observe_lateness(&mut self, delay_ns: u64) {
        if delay_ns > self.heartbeat_ns {
            self.silence.awake_ns = self.now.mono_ns;
        }
        self.observe_delay(delay_ns);
    }

    /// Measures delays. Called at the start of every tick.
    pub(super) fn observe_tick(&mut self) {
        let now_ns = self.now.mono_ns;
        if now_ns >= self.silence.period_end_ns {
            self.silence.period_end_ns = now_ns + DELAY_MEMORY_ELECTIONS * self.election_ns;
            self.silence.delays_ns = [0, self.silence.delays_ns[0]];
        }
        self.observe_lateness(self.tick_delay_ns());
        self.observe_delay(self.leader_rtt_ns().unwrap_or(0));
    }

    fn tick_delay_ns(&self) -> u64 {
        self.now.mono_ns.saturating_sub(self.next_wakeup_ns())
    }

    /// Notes whether a received message shows that the links are busy.
    pub(super) fn observe_incoming(&mut self, message: &Message) {
        if message.msg_type == MessageType::MsgPropose {
            self.silence.proposal_ns = self.now.mono_ns;
        }
        if self.silence.is_enabled && is_large(message) {
            self.expect_congestion();
        }
    }

    /// The same for the messages that are about to be sent.
    pub(super) fn observe_outgoing(&mut self) {
        if self.silence.is_enabled && self.raft.raft.msgs.iter().any(is_large) {
            self.expect_congestion();
        }
    }

    fn expect_congestion(&mut self) {
        let was_allowed = self.silence_status().is_allowed;
        self.silence.congested_until_ns = self.now.mono_ns + LARGE_MESSAGE_ELECTIONS * self.election_ns;
        if was_allowed {
            // The followers must learn this ahead of the large message. The next heartbeat would be too late.
            let pending = self.raft.raft.msgs.len();
            self.send_status_to_followers();
            self.raft.raft.msgs.rotate_left(pending);
        }
    }

    fn may_detect(&self) -> bool {
        let Silence { is_enabled, suspended_until_ns, congested_until_ns, .. } = self.silence;
        is_enabled && self.now.mono_ns >= suspended_until_ns.max(congested_until_ns)
    }

    fn suspects_leader(&self) -> bool {
        let (now_ns, threshold_ns) = (self.now.mono_ns, self.silence_threshold_ns());
        let is_awake =
            self.tick_delay_ns() <= self.heartbeat_ns && now_ns >= self.silence.awake_ns + threshold_ns;
        if !self.may_detect() || !is_awake || threshold_ns >= self.election_ns {
            return false;
        }
        if self.role.is_leader {
            return !self.has_heard_quorum_within(threshold_ns)
                && now_ns >= self.silence.proposal_ns + threshold_ns;
        }
        let of_leader = self.silence.of_leader;
        of_leader.is_allowed
            && self.raft.raft.promotable()
            && (of_leader.suspects_leader || now_ns >= self.early.heard_ns + threshold_ns)
    }

    /// What this member reports to the others.
    pub(super) fn silence_status(&self) -> SilenceStatus {
        let is_warm = self.now.mono_ns >= self.leader_since_ns + WARM_UP_ELECTIONS * self.election_ns;
        SilenceStatus {
            is_allowed: self.role.is_leader && self.may_detect() && is_warm && self.all_members_fence(),
            suspects_leader: self.suspects_leader(),
            suspended_ns: self.silence.suspended_until_ns.saturating_sub(self.now.mono_ns),
        }
    }

    /// Takes what another member has reported in the current term.
    pub(super) fn take_silence_status(&mut self, from: u64, status: SilenceStatus) {
        let (now_ns, suspension_ns) = (self.now.mono_ns, SUSPENSION_ELECTIONS * self.election_ns);
        if from == self.role.leader {
            self.silence.of_leader = status;
            self.silence.suspended_until_ns = now_ns + status.suspended_ns.min(suspension_ns);
        } else if status.suspects_leader && self.raft.raft.prs().conf().voters().contains(from) {
            self.silence.suspicions.insert(from, now_ns);
        }
        // The election timeout would probably have kept a leader that is back so soon.
        let is_false_alarm = self.silence.verdict.is_some_and(|verdict| {
            verdict.leader == from
                && verdict.term < self.role.term
                && now_ns < verdict.at_ns + self.election_ns
        });
        if is_false_alarm && self.role.is_leader {
            self.silence.verdict = None;
            self.silence.suspended_until_ns = now_ns + suspension_ns;
            self.lines.false_alarm(from, suspension_ns);
        }
        if status.suspects_leader {
            self.detect_silence();
        }
    }

    /// Reports a suspicion, and begins an election if a quorum shares it.
    pub(super) fn detect_silence(&mut self) {
        let (now_ns, leader) = (self.now.mono_ns, self.raft.raft.leader_id);
        if self.raft.raft.state != StateRole::Follower || leader == 0 || !self.suspects_leader() {
            return;
        }
        if now_ns >= self.silence.reported_ns + self.heartbeat_ns / 2 {
            self.silence.reported_ns = now_ns;
            self.send_status_to_followers();
        }
        self.silence.suspicions.retain(|_, at_ns| now_ns <= *at_ns + self.heartbeat_ns * 3 / 2);
        let suspecting = self.silence.suspicions.keys().copied().chain([self.id]).collect();
        if !self.leader_is_out_of_reach() && self.raft.raft.prs().has_quorum(&suspecting) {
            self.silence.verdict = Some(Verdict { leader, term: self.raft.raft.term, at_ns: now_ns });
            self.lines.leader_is_silent(leader, self.raft.raft.term);
            self.gone(leader);
            if self.silence.of_leader.suspects_leader {
                self.disregard_heartbeats();
            }
            self.campaign_early();
        }
    }

    /// Whether a message comes from a leader that is being replaced because it hears nobody. It would end the election.
    pub(super) fn is_from_deaf_leader(&self, message: &Message) -> bool {
        self.silence.of_leader.suspects_leader
            && matches!(message.msg_type, MessageType::MsgAppend | MessageType::MsgHeartbeat)
            && self.silence.verdict.is_some_and(|verdict| {
                (verdict.leader, verdict.term) == (message.from, message.term)
                    && self.now.mono_ns < verdict.at_ns + self.election_ns / 2
            })
    }
}
