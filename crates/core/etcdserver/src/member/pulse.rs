//! Work that cannot wait for the end of a long apply: ticks, messages of other members, and the log.
//!
//! Deleting a million keys takes a second. Meanwhile a leader must send heartbeats, and a follower must
//! answer. So apply calls back every few milliseconds, and the driver gives raft its turn: it steps raft,
//! sends its messages and passes on its writes to the log. Keepalives are answered or passed on to the leader,
//! since a lease may end before the apply does. Everything else that raft asks for waits for the end of the
//! apply, in order.

use api::raftpb;

use super::{Effect, Error};
use crate::apply::{Applied, Applier};
use crate::effect::{RaftEffect, RaftInput};
use crate::now::Now;
use crate::raft::Node;

/// What a driver can observe while entries are applied.
pub trait Watch {
    /// These entries are about to be applied. If apply pauses, the remaining ones are passed again later.
    fn begin(&mut self, _applier: &Applier, _entries: &[raftpb::Entry]) {}

    /// A request has just been applied.
    fn applied(&mut self, _applied: &Applied<'_>) {}

    /// Called before every entry, and every few milliseconds during an entry that takes long.
    fn pulse(&mut self, _pulse: &mut Pulse<'_>) {}

    /// Whether more may be applied in this turn. If not, [`Member::settle`](super::Member::settle) returns, and the
    /// next turn is due at once. A member that gets entries as fast as it applies them would have no end of a turn
    /// otherwise: it would neither publish what is applied nor write it to its file.
    fn may_go_on(&self) -> bool {
        true
    }

    /// The apply has ended or paused. Returns the present time; `begun` is the time when the apply began.
    fn end(&mut self, _applier: &Applier, begun: Now) -> Now {
        begun
    }
}

/// Observes nothing.
impl Watch for () {}

/// Access to raft during an apply.
pub struct Pulse<'a> {
    pub(super) node: &'a mut Node,
    pub(super) held: &'a mut Vec<RaftEffect>,
}

impl Pulse<'_> {
    /// Gives raft an input: a message from a peer, the report that a write or a message is done, or keepalives.
    pub fn input(&mut self, now: Now, input: RaftInput) -> Result<(), Error> {
        Ok(self.node.step(now, input)?)
    }

    /// Ticks raft if that is due, and adds to `out` what cannot wait: messages, writes to the log, keepalives.
    pub fn turn(&mut self, now: Now, out: &mut Vec<Effect>) -> Result<(), Error> {
        if now.mono_ns >= self.node.next_wakeup_ns() {
            self.node.step(now, RaftInput::Tick)?;
        }
        let first = self.held.len();
        self.node.drain(self.held);
        for effect in self.held.split_off(first) {
            match effect {
                RaftEffect::Send(messages) => out.push(Effect::Send(messages)),
                RaftEffect::Append(append) => out.push(Effect::Append(append)),
                RaftEffect::RenewElsewhere { leader, renewals } => {
                    out.push(Effect::RenewElsewhere { leader, renewals });
                }
                RaftEffect::Renewed(renewed) => {
                    // That a lease is gone is told once readers can see it.
                    let (going_on, gone): (Vec<_>, Vec<_>) = renewed.into_iter().partition(|row| row.1 > 0);
                    out.push(Effect::Renewed(going_on));
                    if !gone.is_empty() {
                        self.held.push(RaftEffect::Renewed(gone));
                    }
                }
                other => self.held.push(other),
            }
        }
        Ok(())
    }
}
