//! What the process does during a long apply: it takes messages of other members, answers them, writes the
//! log, and lets leases go on whose keepalives arrive. All other input waits for the end of the apply, in its
//! order. That queue needs no limit of its own: as in the mailbox, inputs are bounded where they are made.

use std::time::{Duration, Instant};

use api::raftpb;
use etcdserver::Now;
use etcdserver::apply::{Applied, Applier};
use etcdserver::effect::RaftInput;
use etcdserver::member::{Effect, Error, Pulse, Watch};
use rafthttp::PeerEvent;

use super::effects::sort_renewed;
use super::{Outgoing, end, post};
use crate::mail::{Mail, MemberInput};
use crate::member::handle::Shared;
use crate::member::log;
use crate::member::meter::Meter;

/// Time between two turns of raft during an apply: a small part of the shortest sensible heartbeat interval.
const PULSE: Duration = Duration::from_millis(5);
/// After this time what is applied is published before more is. Entries can arrive as fast as they are applied, because
/// those that come during an apply are written to the log and committed meanwhile.
const UNPUBLISHED_MAX: Duration = Duration::from_millis(100);

/// How long a turn may go on applying. Raft has its turn during an apply that takes long, but not between many short
/// ones, and the others must not miss more than one heartbeat.
fn longest_turn(heartbeat_ms: u64) -> Duration {
    UNPUBLISHED_MAX.min(Duration::from_millis(heartbeat_ms))
}

/// The work of the member thread during an apply.
pub(super) struct Beside<'a> {
    shared: &'a Shared,
    log: &'a log::Lane,
    meter: &'a mut Meter,
    later: &'a mut Vec<MemberInput>,
    /// Empty but for answers to keepalives.
    outgoing: &'a mut [Outgoing],
    has_company: bool,
    /// When raft had its last turn; `None` for a member without peers to talk to.
    last: Option<Instant>,
    /// When the first entries of this turn began to be applied.
    began: &'a mut Option<Instant>,
}

impl<'a> Beside<'a> {
    pub(super) fn new(
        shared: &'a Shared,
        log: &'a log::Lane,
        meter: &'a mut Meter,
        later: &'a mut Vec<MemberInput>,
        outgoing: &'a mut [Outgoing],
        has_company: bool,
        began: &'a mut Option<Instant>,
    ) -> Beside<'a> {
        Beside { shared, log, meter, later, outgoing, has_company, last: None, began }
    }

    fn turn(&mut self, pulse: &mut Pulse<'_>) -> Result<(), Error> {
        let mut batch = Vec::new();
        self.shared.member.take(&mut batch);
        for input in batch {
            let Some(input) = urgent(input, self.later) else { continue };
            if let RaftInput::Message(message) = &input {
                self.shared.transport.taken(message);
            }
            if matches!(input, RaftInput::Renew(_)) {
                self.shared.keepalives.taken();
            }
            pulse.input(self.shared.now(), input)?;
        }
        self.shared.transport.lend();
        let mut effects = Vec::new();
        pulse.turn(self.shared.now(), &mut effects)?;
        for effect in effects {
            match effect {
                Effect::Send(messages) => self.shared.send(messages),
                Effect::Append(append) => self.log.push(log::Job::Append(append)),
                Effect::Renewed(renewed) => {
                    sort_renewed(self.shared, self.outgoing, renewed);
                    for (network, outgoing) in self.shared.networks.iter().zip(self.outgoing.iter_mut()) {
                        let mut mail = Vec::new();
                        post(&mut mail, &mut outgoing.renewed, Mail::Renewed);
                        network.push_all(&mut mail);
                    }
                }
                Effect::RenewElsewhere { renewals, .. } => self.shared.renew_elsewhere(renewals),
                other => unreachable!("{other:?} can wait"),
            }
        }
        Ok(())
    }
}

/// What raft must be told during an apply. An input that can wait goes to the others.
fn urgent(input: MemberInput, later: &mut Vec<MemberInput>) -> Option<RaftInput> {
    Some(match input {
        MemberInput::Peer(PeerEvent::Message(message)) => RaftInput::Message(message),
        MemberInput::Persisted(ready) => RaftInput::Persisted { ready },
        MemberInput::Peer(PeerEvent::SnapshotDone { to, ok }) => RaftInput::SnapshotDone { to, ok },
        MemberInput::Peer(PeerEvent::Unreachable(id)) => RaftInput::Unreachable(id),
        MemberInput::Peer(PeerEvent::Exited(id)) => RaftInput::Gone(id),
        // Raft ticks meanwhile, and revokes leases whose time is over.
        MemberInput::Renew(renewals) => RaftInput::Renew(renewals),
        other => {
            later.push(other);
            return None;
        }
    })
}

impl Watch for Beside<'_> {
    fn begin(&mut self, _: &Applier, _: &[raftpb::Entry]) {
        self.meter.begin();
        self.last = self.has_company.then(Instant::now);
        self.began.get_or_insert_with(Instant::now);
    }

    fn applied(&mut self, applied: &Applied<'_>) {
        self.meter.applied(self.shared, applied);
    }

    fn pulse(&mut self, pulse: &mut Pulse<'_>) {
        if self.last.is_none_or(|last| last.elapsed() < PULSE) {
            return;
        }
        if let Err(error) = self.turn(pulse) {
            end(self.shared, &error);
        }
        self.last = Some(Instant::now());
    }

    /// Without company nothing arrives during an apply, and the turn ends by itself.
    fn may_go_on(&self) -> bool {
        let most = longest_turn(self.shared.core.heartbeat_ms);
        !self.has_company || self.began.is_none_or(|began| began.elapsed() < most)
    }

    fn end(&mut self, _: &Applier, _: Now) -> Now {
        self.shared.now()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With heartbeats every 10 ms and an election timeout of 100 ms, a leader that applied many short batches was
    /// replaced.
    #[test]
    fn a_turn_is_not_longer_than_a_heartbeat_interval() {
        assert_eq!([10, 100, 1000].map(|ms| longest_turn(ms).as_millis()), [10, 100, 100]);
    }

    /// A lease ended although it was renewed in time: its keepalives waited for the end of a long apply.
    #[test]
    fn keepalives_do_not_wait_for_the_end_of_an_apply() {
        let mut later = Vec::new();
        assert!(matches!(urgent(MemberInput::Renew(Vec::new()), &mut later), Some(RaftInput::Renew(_))));
        assert!(later.is_empty());
        assert!(urgent(MemberInput::LeaseTimes(Vec::new()), &mut later).is_none());
        assert!(matches!(later[..], [MemberInput::LeaseTimes(_)]));
    }
}
