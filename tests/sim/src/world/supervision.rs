//! Drives the supervisor of each process, and plays the service manager that restarts whatever exits.
//!
//! Requests to peers take time, and are answered from the state at their end. Files are inspected at once, so that the
//! checkers see the same state as the decision that they judge.

use std::collections::BTreeMap;

use etcdserver::effect::RaftInput;
use etcdserver::now::SECOND;
use etcdserver::repair::archive::Archive;
use etcdserver::repair::compare::DatabaseReport;
use etcdserver::repair::diagnosis::wal_can_rebuild;
use etcdserver::repair::quarantine::Health;
use etcdserver::repair::report::{Position, Report};
use etcdserver::supervisor::{self, Effect, Facts, HashOutcome, Status, Stop, Supervisor};

use super::{Event, World};
use crate::member::{Input, disk_of};
use crate::random::Random;

/// The supervisor's intervals are meant for this heartbeat interval, and are scaled with the simulated one.
const DEFAULT_HEARTBEAT_MS: u64 = 100;
const COMPARISON_TICKS: u64 = 50;

/// The supervisors of all running processes.
pub(super) struct Supervision {
    random: Random,
    processes: BTreeMap<usize, Process>,
}

struct Process {
    supervisor: Supervisor,
    wake_at: u64,
    /// Whether only its supervisor and its diagnostics still work.
    is_halted: bool,
}

impl Supervision {
    pub(super) fn new(seed: u64) -> Supervision {
        Supervision { random: Random::new(seed, 30), processes: BTreeMap::new() }
    }
}

impl World {
    pub(super) fn supervisor_settings(&self) -> supervisor::Settings {
        supervisor::Settings {
            may_rejoin: self.settings.has_autopilot,
            comparison_interval_ns: if self.settings.corrupts {
                COMPARISON_TICKS * self.tick_ns()
            } else {
                0
            },
            initial_members: self.settings.members,
            seed: self.settings.seed,
            millisecond_ns: self.settings.heartbeat_ms * SECOND / 1_000 / DEFAULT_HEARTBEAT_MS,
            ..supervisor::Settings::default()
        }
    }

    pub(super) fn start_supervisor(&mut self, member: usize) {
        let now = self.members[member].now(self.now);
        let supervisor = Supervisor::new(self.supervisor_settings(), self.provenance(member), false, now);
        self.supervision
            .processes
            .insert(member, Process { supervisor, wake_at: u64::MAX, is_halted: false });
        self.supervise(member, None);
    }

    /// The status of a running member.
    pub(super) fn status(&self, member: usize) -> Status {
        self.supervision.processes[&member].supervisor.status()
    }

    pub(super) fn is_halted(&self, member: usize) -> bool {
        self.members[member].run.is_some() && self.supervision.processes[&member].is_halted
    }

    pub(super) fn halt(&mut self, member: usize) {
        self.supervision.processes.get_mut(&member).expect("it runs").is_halted = true;
    }

    /// An operation of a running member has failed.
    pub(super) fn report_failure(&mut self, member: usize) {
        self.halt(member);
        self.supervise(member, Some(supervisor::Input::Failed(supervisor::Failure::Database)));
    }

    /// Passes an input or a tick to the supervisor of a running member, and performs its effects.
    pub(super) fn supervise(&mut self, member: usize, input: Option<supervisor::Input>) {
        let this = &self.members[member];
        let (run, now, boot) = (this.run.as_ref().expect("it runs"), this.now(self.now), this.boot);
        let corruption = self.is_corrupt(member).then(|| "a page does not match its checksum".to_owned());
        let facts = Facts { corruption, ..Facts::of(&run.published, run.member.node().role()) };
        let process = self.supervision.processes.get_mut(&member).expect("it runs");
        match input {
            Some(input) => process.supervisor.input(now, &facts, input),
            None => process.supervisor.tick(now, &facts),
        }
        let effects = process.supervisor.take_effects();
        let due = process.supervisor.deadline_ns().saturating_sub(this.mono_ahead);
        if due < process.wake_at && process.supervisor.deadline_ns() != u64::MAX {
            process.wake_at = due;
            self.after(due.saturating_sub(self.now), Event::Supervise { member, boot, request: None });
        }
        for effect in effects {
            if !self.is_stale(member, boot) {
                self.perform(member, effect);
            }
        }
    }

    /// A supervisor's timer has expired, or a request of its has taken its time.
    pub(super) fn supervisor_event(&mut self, member: usize, request: Option<&Effect>) {
        let Some(request) = request else {
            let process = self.supervision.processes.get_mut(&member).expect("it runs");
            if process.wake_at <= self.now {
                process.wake_at = u64::MAX;
                self.supervise(member, None);
            }
            return;
        };
        let this = &self.members[member];
        let (disk, now) = (disk_of(this), this.now(self.now));
        let input = match *request {
            Effect::Poll(topic) => supervisor::Input::Polled(topic, self.poll_reports(member)),
            Effect::Hash { peer, revision } => {
                supervisor::Input::Hashed(peer, self.hash(member, peer, revision))
            }
            Effect::CheckWal(topic) => {
                let can_rebuild = wal_can_rebuild(
                    &*disk,
                    &this.config,
                    topic,
                    &this.run.as_ref().expect("it runs").published,
                );
                supervisor::Input::WalChecked(topic, can_rebuild.map_err(|error| error.to_string()))
            }
            Effect::CheckArchive => {
                let allows_repair = Archive::of(&*disk, &this.config).allows_repair(now);
                supervisor::Input::ArchiveChecked(allows_repair.map_err(|error| error.to_string()))
            }
            Effect::Compare => return self.compare_with_peers(member),
            _ => unreachable!("{request:?} takes no time"),
        };
        self.supervise(member, Some(input));
    }

    fn perform(&mut self, member: usize, effect: Effect) {
        match effect {
            Effect::InspectFiles => {
                let inspection = self.inspect_files(member);
                self.supervise(member, Some(supervisor::Input::Inspected(inspection)));
            }
            Effect::Poll(_)
            | Effect::Hash { .. }
            | Effect::CheckWal(_)
            | Effect::CheckArchive
            | Effect::Compare => {
                let (delay, boot) =
                    (self.supervision.random.below(2 * self.tick_ns()), self.members[member].boot);
                self.after(delay, Event::Supervise { member, boot, request: Some(effect) });
            }
            Effect::StoreProvenance => self.store_provenance(member),
            Effect::TrustChecksums | Effect::Notice(_) => {}
            Effect::LeaveRaft => self.tell_raft(member, RaftInput::Retire),
            Effect::Isolate(is_isolated) => self.tell_raft(member, RaftInput::Isolated(is_isolated)),
            Effect::HandOver(successor) => {
                self.disturbances += 1;
                self.move_asked_at = Some(self.now);
                self.tell_raft(member, RaftInput::TransferLeader { to: successor });
            }
            Effect::Stop(Stop::Signal(_)) => self.stop_for_good(member),
            _ if self.has_lost_files(member) => self.end_with_lost_files(member, &effect),
            Effect::Stop(Stop::Removed) => self.stop_for_good(member),
            Effect::Stop(Stop::Repair { .. }) => self.quarantine(member),
            // After a failed sync the page cache cannot be trusted, so the whole machine goes down.
            Effect::Restart { .. } | Effect::Exit(_) => self.crash(member, true),
        }
    }

    pub(super) fn tell_raft(&mut self, member: usize, input: RaftInput) {
        self.members[member].run.as_mut().expect("it runs").inbox.push_back(Input::Raft(input));
        self.wake(member, self.now + 1_000);
    }

    /// What a running member reports about its health.
    pub(super) fn health_of_process(&self, member: usize) -> Health {
        let run = self.members[member].run.as_ref().expect("it runs");
        let is_impaired =
            run.member.node().role().leader == 0 || run.member.absence().is_some() || self.is_halted(member);
        let otherwise = if is_impaired { Health::Unhealthy } else { Health::Healthy };
        self.status(member).health(self.is_corrupt(member), otherwise)
    }

    fn poll_reports(&self, member: usize) -> BTreeMap<u64, Report> {
        let own = &self.members[member].run.as_ref().expect("it runs").published;
        let mut peers = self.poll_health(member);
        peers.retain(|id, _| own.cluster.member(*id).is_some());
        let report = |(id, health): (u64, Health)| {
            let at = self.by_id[&id];
            let Some(run) = &self.members[at].run else {
                return (id, Report { health, database: None, position: None, can_send: true });
            };
            // A real report waits for a linearizable read.
            let is_lagging = run.published.applied < self.model.last().min(own.applied);
            let health = if is_lagging && health == Health::Healthy { Health::Unhealthy } else { health };
            let database =
                DatabaseReport { revision: run.published.view.revision(), ..DatabaseReport::default() };
            let (position, can_send) = (Some(Position::of(&run.published)), self.status(at).loss.is_none());
            (id, Report { health, database: Some(database), position, can_send })
        };
        peers.into_iter().map(report).collect()
    }

    fn hash(&self, member: usize, peer: u64, revision: i64) -> HashOutcome {
        let hash = |at: usize| Some(self.members[at].run.as_ref()?.published.view.hash_kv(revision));
        match (hash(member), hash(self.by_id[&peer])) {
            (Some(Ok(own)), Some(Ok(peer))) => HashOutcome::Hashes { own, peer },
            (_, Some(Err(mvcc::Error::Compacted))) => HashOutcome::Compacted,
            (_, Some(Err(mvcc::Error::FutureRevision))) => HashOutcome::FutureRevision,
            _ => HashOutcome::Unavailable,
        }
    }
}
