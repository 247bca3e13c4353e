//! The second phase: there are no more faults, and the cluster must recover completely within a bound of
//! ticks.

use super::{Event, World};
use etcdserver::member::{Member, Standing};

use crate::OPERATIONS_MIN;
use crate::failure::{Checker, ensure, fail};
use crate::member::check_state;
use crate::trace::NOBODY;

/// Ticks between two checks of a condition.
const LOOK_TICKS: u64 = 20;

/// So many times it is checked whether nothing is wrong any more.
const CALM_LOOKS: u32 = 5;

/// How many times the usual bound a condition may take that depends on the random choices of clients.
const CLIENT_PATIENCE: u64 = 10;

/// Leases that last longer than this, in seconds, are revoked at the end.
const LONG_TTL: i64 = 60;

/// Only events of a paused process are this far ahead.
const WAITS_FOR_END_NS: u64 = 1_000_000_000;

impl World {
    /// Ends all faults and starts all members. Disks have room again.
    pub(super) fn heal(&mut self) {
        self.trace.note(self.now, NOBODY, "heal", 0, 0);
        self.is_healed = true;
        // Without pre-vote, a member that was cut off comes back with a higher term, and the leader steps down.
        self.disturbances += 1;
        self.cut.clear();
        self.confidant = None;
        self.end_divergence();
        (self.network.is_steady, self.timing.is_steady) = (true, true);
        self.wake_all();
        for member in 0..self.members.len() {
            let this = &mut self.members[member];
            this.disk.clear_fault();
            this.paused_until = 0;
            this.log_stalled_until = 0;
            this.commit_stalled_until = 0;
            this.disk.set_capacity(None);
            this.is_tight = false;
            if this.run.is_none() {
                self.after(1_000, Event::Start { member });
            } else {
                self.wake(member, self.now + 1_000);
            }
        }
    }

    /// Events that wait for the end of a pause come soon after this: requests that are seconds old would
    /// disturb the rest.
    fn wake_all(&mut self) {
        let late = (self.now + WAITS_FOR_END_NS, 0)..;
        let waiting = self.queue.range(late).filter(|(_, event)| event.process().is_some());
        // A supervisor ignores a timer that expires early, and would then have none.
        let waiting = waiting.filter(|(_, event)| !matches!(***event, Event::Supervise { .. }));
        for key in waiting.map(|(key, _)| *key).collect::<Vec<_>>() {
            let event = self.queue.remove(&key).expect("it was there");
            let delay = self.timing.below(5_000_000);
            self.number += 1;
            self.queue.insert((self.now + delay, self.number), event);
        }
    }

    /// With autopilot, one machine after the other becomes a voter again.
    fn regain_strength(&mut self) {
        for goal in 1..=if self.settings.has_autopilot { self.full_strength() } else { 0 } {
            self.wait("healing, with autopilot", |world| {
                (world.strength() < goal).then(|| format!("{} voters, {goal} are wanted", world.strength()))
            });
        }
    }

    /// The checker for room: a full disk affects only the member that has it. While the disks of a minority
    /// are full, writes go on, and nobody raises an alarm.
    fn carry_on_beside_full_disks(&mut self) {
        // With a quota there may be alarms that have nothing to do with disks.
        if !self.settings.fills_disks || self.settings.quota_bytes > 0 {
            return;
        }
        self.wait("healing, before disks fill", |world| {
            (!world.has_rest()).then(|| "a member has no leader, or no room".to_owned())
        });
        let voters = self.voters();
        let minority = &voters[..(voters.len() - 1) / 2];
        for member in minority {
            self.trace.note(self.now, *member, "disk full", 0, 0);
            let this = &mut self.members[*member];
            this.disk.set_capacity(Some(this.disk.used_bytes()));
            this.is_tight = true;
            self.counts.full_disks += 1;
        }
        // If clients send fewer requests, fewer writes come in the same time.
        let goal = self.model.keys.revision + 50 * self.settings.request_milliticks as i64 / 1_000;
        // An alarm of before may still be on its way, so what counts is when a member decides.
        let raised = self.alarms_raised;
        // If the members change meanwhile, there may be no quorum that has room.
        self.wait("the disks of a minority filled", |world| {
            let revision = world.model.keys.revision;
            (revision < goal && world.voters() == voters)
                .then(|| format!("revision {revision}, {goal} is wanted"))
        });
        ensure!(
            self.alarms_raised == raised || self.voters() != voters,
            Room,
            "members raised {} alarms, though a quorum has room",
            self.alarms_raised - raised
        );
        for member in minority {
            self.room(*member);
        }
    }

    /// The checker for space: after the quota was exhausted, writes resume without anybody defragmenting or disarming.
    fn recover_from_full_quota(&mut self) {
        if !self.settings.space.disarms {
            return;
        }
        let writable = |world: &World| {
            (!world.has_rest()).then(|| "an alarm is active, or there is no leader".to_owned())
        };
        self.wait("healing, before the quota is exhausted", writable);
        let Some(leader) = self.leader() else { return };
        self.exhaust_quota(leader);
        self.run_until(self.now + LOOK_TICKS * self.tick_ns());
        // If clients send fewer requests, fewer writes come in the same time.
        let goal =
            self.model.keys.revision + (20 * self.settings.request_milliticks as i64 / 1_000).clamp(5, 20);
        let resumed = |world: &World| {
            let revision = world.model.keys.revision;
            writable(world)
                .or_else(|| (revision < goal).then(|| format!("revision {revision}, {goal} is wanted")))
        };
        // Unless members compact, there is no space until a client happens to choose a recent revision.
        if !self.settings.space.compacts {
            self.wait_up_to(CLIENT_PATIENCE * self.bound(), "the quota was exhausted", |world| {
                resumed(world).filter(|_| world.history_fills_quota())
            });
        }
        self.wait("the quota was exhausted", resumed);
    }

    fn voters(&self) -> Vec<usize> {
        let voters = self.model.cluster.members().filter(|record| !record.is_learner);
        voters.filter_map(|record| self.by_id.get(&record.id).copied()).collect()
    }

    /// Whether all members run, know the leader and have room.
    fn has_rest(&self) -> bool {
        let Some(leader) = self.leader().map(|leader| self.members[leader].id) else { return false };
        let members = self.model.cluster.members();
        let mut runs = members.map(|record| self.members[*self.by_id.get(&record.id)?].run.as_ref());
        let has_rest = |member: &Member| {
            member.standing() == Standing::Room
                && member.absence().is_none()
                && member.node().role().leader == leader
        };
        runs.all(|run| run.is_some_and(|run| has_rest(&run.member)))
            && self.model.no_space_alarms().is_empty()
    }

    /// Waits a little for a moment at which nothing is wrong. From then on no request may get lost, although members
    /// get several membership changes at once and leadership moves.
    fn await_calm(&mut self) {
        if !self.settings.promises_answers() {
            return;
        }
        for _ in 0..CALM_LOOKS {
            if self.has_rest() {
                self.trace.note(self.now, NOBODY, "calm", 0, 0);
                self.calm_since = Some(self.now);
                self.queue.retain(|_, event| !matches!(**event, Event::Operator));
                return self.after(self.tick_ns(), Event::Operator);
            }
            self.run_until(self.now + LOOK_TICKS * self.tick_ns());
        }
    }

    /// How many ticks the cluster may take to reach one condition: enough for some elections, a request that
    /// times out, and a snapshot that is sent again.
    fn bound(&self) -> u64 {
        let second = 1_000 / self.settings.heartbeat_ms;
        60 * self.settings.election_ticks + 40 * second
    }

    pub(super) fn wait(&mut self, what: &str, is_there: impl Fn(&World) -> Option<String>) {
        self.wait_up_to(self.bound(), what, is_there);
    }

    fn wait_up_to(&mut self, ticks: u64, what: &str, is_there: impl Fn(&World) -> Option<String>) {
        let deadline = self.now + ticks * self.tick_ns();
        while let Some(why) = is_there(self) {
            if self.now > deadline {
                fail(Checker::Liveness, format!("{ticks} ticks after {what}: {why}"));
            }
            self.run_until(self.now + LOOK_TICKS * self.tick_ns());
        }
    }

    /// First the cluster must make progress with clients, then come to rest without them. At the end
    /// everything is compared once more.
    pub(super) fn finish(&mut self) {
        self.regain_strength();
        self.carry_on_beside_full_disks();
        let goal = self.model.keys.revision + 20;
        self.wait("healing", |world| {
            let revision = world.model.keys.revision;
            let no_space = !world.model.no_space_alarms().is_empty();
            (revision < goal && !no_space).then(|| format!("revision {revision}, {goal} is wanted"))
        });
        self.recover_from_full_quota();
        self.await_calm();
        let least = 5_000 * self.tick_ns();
        if self.now < least {
            self.run_until(least);
        }
        self.wait("the time for them", |world| {
            let requests = world.counts.operations;
            (requests < OPERATIONS_MIN).then(|| format!("{requests} requests, {OPERATIONS_MIN} are wanted"))
        });
        self.queue.retain(|_, event| !matches!(**event, Event::Client | Event::Operator | Event::Fault));
        self.leave_strangers();
        self.wait("the last request", |world| {
            world.not_together().or_else(|| world.lagging_watcher()).or_else(|| world.unanswered())
        });
        self.end_long_leases();
        self.wait_for_leases();
        self.wait("the last lease", |world| world.not_together().or_else(|| world.lagging_watcher()));
        self.check_refused();
        self.check_everybody();
    }

    /// Says why not all members are at the end of the log, if they are not.
    pub(super) fn not_together(&self) -> Option<String> {
        if self.leader().is_none() {
            return Some("there is no leader".to_owned());
        }
        for record in self.model.cluster.members() {
            let Some(&at) = self.by_id.get(&record.id) else {
                return Some(format!("member {:x} was never set up", record.id));
            };
            let Some(run) = &self.members[at].run else { return Some(format!("member {at} does not run")) };
            let status = run.member.node().status();
            let applied = run.member.applier().applied().0;
            if applied < self.model.last() || status.committed < self.model.last() || status.leader == 0 {
                return Some(format!(
                    "member {at} has applied {applied} of {}: {status:?}",
                    self.model.last()
                ));
            }
        }
        None
    }

    /// Revokes the leases that would outlast the run by far.
    fn end_long_leases(&mut self) {
        let Some(leader) = self.leader() else { return };
        for lease in self.long_leases() {
            self.revoke(leader, lease);
        }
        self.wait("the last revokes", |world| {
            world.long_leases().first().map(|lease| format!("lease {lease:x} is still there"))
        });
    }

    fn long_leases(&self) -> Vec<i64> {
        let leases = self.model.leases_at(self.model.last()).into_iter();
        leases.filter(|(_, ttl)| *ttl > LONG_TTL).map(|(lease, _)| lease).collect()
    }

    /// The lease checker, second half: no lease outlives its time by more than the rule allows. With a stable
    /// leader, a lease ends within its time, plus an election timeout if that leader is new, plus a sweep or
    /// two.
    fn wait_for_leases(&mut self) {
        let election = self.settings.election_ticks * self.tick_ns();
        let longest = self.model.leases_at(self.model.last()).into_values().max();
        let longest = longest.unwrap_or(0).unsigned_abs() * 1_000_000_000;
        let time = longest + election + 3_000_000_000 + self.tick_ns() * 20;
        let elections = self.counts.elections;
        self.run_until(self.now + time);
        if self.counts.elections > elections && self.move_asked_at.is_some_and(|at| at + time >= self.now) {
            // The leader has handed over by itself, and its successor gives each lease its full time.
            self.run_until(self.now + time);
        }
        let left = self.model.leases_at(self.model.last());
        ensure!(
            left.is_empty(),
            Lease,
            "leases {left:?} are still there at {} ms; the first was promised until {} ms",
            self.now / 1_000_000,
            left.keys().next().map_or(0, |lease| self.history.kept_until(*lease)) / 1_000_000
        );
    }

    /// At the end, compares the state of all members with the model, and their hashes with each other.
    fn check_everybody(&mut self) {
        let mut hashes = Vec::new();
        for record in self.model.cluster.clone().members() {
            let at = self.by_id[&record.id];
            let run = self.members[at].run.as_ref().expect("it was seen to run");
            check_state(run.member.applier(), &self.model);
            let hash = run.member.applier().store().view().hash_kv(0);
            ensure!(hash.is_ok(), Hash, "member {at} cannot be hashed: {hash:?}");
            if let Ok(hash) = hash {
                hashes.push((at, hash));
            }
        }
        self.members[hashes[0].0].check_rebuilds(&self.model);
        for (at, hash) in &hashes {
            ensure!(
                *hash == hashes[0].1,
                Hash,
                "member {at} has {hash:?}, member {} {:?}",
                hashes[0].0,
                hashes[0].1
            );
        }
    }
}
