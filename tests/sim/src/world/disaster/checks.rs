//! The supervisor checker: automation discards no last copy, a member with lost files stops acknowledging in time, and
//! each member ends up healthy or reports what it needs.
//!
//! It reads the members' keys and roles, and uses none of the hashes and reports that the supervisor relies on.

use disk::mem::MemDisk;
use etcdserver::effect::ReplyTo;
use etcdserver::repair::quarantine::Health;
use etcdserver::supervisor::{Effect, INSPECTION_MS};
use mvcc::{RangeEnd, RangeQuery};

use super::{Accident, Kind, Write};
use crate::failure::{Checker, ensure, fail};
use crate::member::{Promise, Told};
use crate::world::World;
use crate::world::history::History;

/// Entries that were committed before a member left raft are still applied and answered.
const IN_FLIGHT_TICKS: u64 = 2;

impl World {
    /// A member responds to one of the writes.
    pub(in crate::world) fn write_answered(&mut self, member: usize, to: ReplyTo, told: &Told) {
        if matches!(told, Told::Applied(_, Ok(_))) && !self.disaster.has_other_history {
            self.check_acknowledgement(member);
            self.disaster.acknowledged.push(self.disaster.sent[to.stream as usize]);
        }
    }

    /// A member acknowledges a write or an entry, or casts a vote.
    pub(in crate::world) fn check_acknowledgement(&self, member: usize) {
        let Some(lost) = self.disaster.lost.get(&member) else { return };
        let limit_ns = self.supervisor_settings().nanos(INSPECTION_MS) + IN_FLIGHT_TICKS * self.tick_ns();
        let age_ms = (self.now - lost.at_ns) / 1_000_000;
        ensure!(
            self.now <= lost.at_ns + limit_ns,
            Supervisor,
            "member {member} still acknowledges {age_ms} ms after losing its files"
        );
    }

    /// Whether a member runs, and has applied a write.
    pub(super) fn holds(&self, member: usize, write: Write) -> bool {
        let Some(run) = &self.members[member].run else { return false };
        match write.kind {
            Kind::Key => {
                let (query, mut is_found) = (RangeQuery::new(write.name().into(), RangeEnd::Single), false);
                run.published.view.range(&query, &mut |_| is_found = true).expect("nothing is corrupt");
                is_found
            }
            Kind::Role => run.published.auth.role(&write.name()).is_some(),
            Kind::Lease => run.published.leases.get(i64::from(write.number) + 1).is_some(),
        }
    }

    /// Judges the end of a process with lost files. The service manager then starts it on whatever is at their paths.
    pub(in crate::world) fn end_with_lost_files(&mut self, member: usize, end: &Effect) {
        let accident = self.disaster.lost.remove(&member).expect("it has lost files").accident;
        if self.disaster.is_over {
            return self.stop_for_good(member);
        }
        let is_repair = matches!(end, Effect::Restart { .. });
        let own: Vec<Write> =
            self.disaster.acknowledged.iter().copied().filter(|it| self.holds(member, *it)).collect();
        let peers: Vec<usize> = self.running().into_iter().filter(|peer| *peer != member).collect();
        let has_all = |peer: &&usize| own.iter().all(|write| self.holds(**peer, *write));
        let is_safe = match accident {
            Accident::Undone => true,
            // A healthy peer becomes its source, or later sends it a snapshot.
            Accident::DatabaseDeleted if is_repair => peers
                .iter()
                .filter(|peer| self.health_of_process(**peer) == Health::Healthy)
                .all(|it| has_all(&it)),
            _ => {
                own.is_empty()
                    || peers.iter().filter(has_all).count() > self.model.cluster.members().len() / 2
            }
        };
        if !is_safe {
            let writes = own.len();
            fail(
                Checker::Supervisor,
                format!("member {member} discards {writes} writes: {end:?} after {accident:?}"),
            );
        }
        match accident {
            // It could not know that the operator is restoring the others.
            _ if self.disaster.has_other_history => {
                self.disaster.is_over = true;
                self.stop_for_good(member);
            }
            Accident::Undone => self.crash(member, false),
            Accident::DatabaseDeleted if is_repair => self.restart_without_database(member),
            _ if self.members.len() == 1 => self.restart_empty(member),
            // Its WAL is missing, or its peers know that it has been bootstrapped before.
            _ => self.stop_for_good(member),
        }
    }

    fn restart_empty(&mut self, member: usize) {
        self.crash(member, false);
        (self.members[member].disk, self.members[member].promise) = (MemDisk::new(), Promise::default());
        (self.model, self.history) = (self.model.until(0), History::default());
    }

    /// No write is lost, and nothing waits for an operator without a reason.
    pub(super) fn check_outcome(&mut self) {
        self.wait("the loss of files", |world| {
            world.disaster.lost.keys().find_map(|it| world.unsettled(*it))
        });
        if self.has_quorum_with_files() && !self.disaster.has_other_history {
            self.wait("the loss of files", |world| {
                world.leader().is_none().then(|| "there is no leader".to_owned())
            });
        }
        self.wait("the loss of files", |world| {
            let is_lost =
                |write: &&Write| world.running().iter().all(|member| !world.holds(*member, **write));
            world.disaster.acknowledged.iter().find(is_lost).map(|write| format!("no member has {write:?}"))
        });
    }

    fn has_quorum_with_files(&self) -> bool {
        let intact = self.running().into_iter().filter(|member| !self.has_lost_files(*member));
        intact.count() > self.model.cluster.members().len() / 2
    }

    /// Why a member with lost files is not in a state in which it may stay, if it is not.
    fn unsettled(&self, member: usize) -> Option<String> {
        let accident = self.disaster.lost[&member].accident;
        let may_stay = match accident {
            _ if self.disaster.has_other_history => true,
            Accident::Undone | Accident::DatabaseDeleted => false,
            Accident::DirectoryReplaced => true,
            _ => !self.has_quorum_with_files(),
        };
        let status = self.status(member);
        (!may_stay || status.loss.is_none())
            .then(|| format!("member {member} stays after {accident:?}: {status:?}"))
    }
}
