//! `+stress`: runs a sequence under a heavy mixed load, whose ledger must explain every revision.
//!
//! That ledger needs one uninterrupted history, so such a sequence has no restore and loses no quorum's files.
//!
//! Reading order: `record.rs` (what the clients share), `clients.rs`, `maintenance.rs` and `watchers.rs` (the load),
//! `reach.rs` (who must serve), `verify.rs` (the checks) and `corruption.rs`.

mod clients;
mod corruption;
mod maintenance;
mod reach;
mod record;
mod verify;
mod watchers;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use harness::PATIENCE;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

use self::reach::Reach;
use self::record::Record;
use crate::machine::{Machine, Release};
use crate::plan::Action::{self, *};
use crate::plan::{Plan, Setting, Step, name};
use crate::verdict::{Check, Checked};
use crate::world::World;

const OWN_STEPS: &[Action] = &[Stop, KillStarting, Swap, CorruptStopped, CorruptKilled, CorruptRunning];
const SHARED_STEPS: &[Action] = &[Kill, Pause, Isolate, Cut, Mute, Deafen, MoveLeader, Age, Idle, Heal];
const SETTINGS: &[Setting] = {
    use Setting::*;
    &[Stress, Tls, Auth, Autopilot, SnapshotCount, Peer35, Peer36]
};
const PROGRESS_LIMIT: Duration = Duration::from_secs(30);
/// On a slow machine, the steps alone may leave little to check.
const WRITES_MIN: u64 = 200;

pub(crate) fn check_supported(plan: &Plan) -> Checked {
    let mut actions = plan.steps.iter().map(|step| step.action);
    if !plan.has(Setting::Stress) {
        let own = actions.find(|action| OWN_STEPS.contains(action));
        return own.map_or(Ok(()), |action| Check::Setup.fail(format!("{} needs +stress", name(&action))));
    }
    let action = actions.find(|action| !OWN_STEPS.contains(action) && !SHARED_STEPS.contains(action));
    let setting = plan.settings.iter().find(|setting| !SETTINGS.contains(setting));
    let word = action.as_ref().map(name).or(setting.map(name));
    word.map_or(Ok(()), |word| {
        Check::Setup.fail(format!("{word} cannot be used with +stress; see docs/internals/drills.md"))
    })
}

struct Stress<'a, 'b> {
    world: &'b mut World<'a>,
    record: Arc<Record>,
    random: SmallRng,
    clients: JoinSet<()>,
    watchers: JoinSet<()>,
    /// The longest time until the members with a quorum served again during a fault.
    longest_stall: Duration,
}

/// Returns a summary of what was checked.
pub(crate) fn run(world: &mut World<'_>) -> Checked<String> {
    let (steps, members, runtime) = (&world.plan.steps, world.members(), world.runtime.clone());
    let _runtime = runtime.enter();
    let mut stress = Stress {
        record: Arc::new(Record::new(world)),
        random: SmallRng::seed_from_u64(steps.iter().fold(0, |sum, step| step.seed.wrapping_add(sum))),
        world,
        clients: JoinSet::new(),
        watchers: JoinSet::new(),
        longest_stall: Duration::ZERO,
    };
    let (swaps, steps) = steps.split_at(steps.iter().take_while(|step| step.action == Swap).count());
    swaps.iter().try_for_each(|step| stress.perform(step))?;
    stress.world.bootstrap()?;
    stress.move_load(&members)?;
    for step in steps.iter().chain([&Step::new(Heal, Vec::new())]) {
        stress.perform(step)?;
    }
    stress.finish()?;
    Ok(stress.summary())
}

impl Stress<'_, '_> {
    fn perform(&mut self, step: &Step) -> Checked {
        self.world.trace(&format!("STEP {step}"));
        let mut each = self.world.targets(step).into_iter();
        let time = Duration::from_millis(step.seed);
        match step.action {
            Idle => self.idle(time)?,
            Heal => self.heal()?,
            Kill | Stop => each.try_for_each(|i| self.end_process(step.action, i))?,
            KillStarting => each.try_for_each(|i| {
                self.world.start(i);
                std::thread::sleep(time);
                self.world.kill(i)
            })?,
            MoveLeader => {
                self.world.perform(step)?;
                // A transfer can drop proposals, and the next fault should find requests in flight.
                self.await_progress(&Reach::of(self.world).serving())?;
            }
            Swap => each.for_each(|i| self.swap(i)),
            CorruptStopped | CorruptKilled | CorruptRunning => {
                each.try_for_each(|i| self.corrupt(step, i))?;
            }
            action => {
                if action == Pause && each.any(|i| self.record.is_upstream(i)) {
                    self.record.state.lock().was_upstream_paused = true;
                }
                self.world.perform(step)?;
                self.record.set_cut_off(&Reach::of(self.world).cut_off());
            }
        }
        self.record.check()
    }

    fn swap(&mut self, i: usize) {
        let machine = &mut self.world.machines[i];
        if !machine.process.is_running() {
            let is_upstream = machine.release != Release::Upstream;
            machine.release = if is_upstream { Release::Upstream } else { Release::Current };
            self.record.state.lock().members[i].is_upstream = is_upstream;
        }
    }

    fn end_process(&mut self, action: Action, i: usize) -> Checked {
        self.world.supervise()?;
        let machine = &mut self.world.machines[i];
        if action == Stop && machine.process.is_running() {
            machine.process.signal(libc::SIGCONT);
            let code = machine.process.stop();
            if code != Some(0) && machine.release == Release::Current {
                return Check::Crash.fail(format!("m{i} exits with {code:?} after SIGTERM"));
            }
        }
        self.world.kill(i)?;
        if self.record.is_single_member() {
            self.stop_clients();
            self.check_database(i)?;
        }
        Ok(())
    }

    fn check_database(&self, i: usize) -> Checked {
        let line = format!("bbolt check {}", self.world.machines[i].database().display());
        match self.world.shell(Release::Upstream, &line)? {
            output if output.code == 0 && output.stdout.trim() == "OK" => Ok(()),
            output => Check::Tool.fail(format!("`{line}`: {}{}", output.stdout, output.stderr)),
        }
    }

    fn stop_clients(&mut self) {
        self.world.runtime.block_on(self.clients.shutdown());
        self.record.book.ledger.lock().write_off();
    }

    /// From now on, clients and watchers use only these members.
    fn move_load(&mut self, members: &[usize]) -> Checked {
        self.stop_clients();
        self.world.runtime.block_on(self.watchers.shutdown());
        self.watchers = watchers::start(&self.record, members);
        self.clients = clients::start(&self.record, members, &mut self.random);
        self.await_progress(members)
    }

    fn await_that(
        &mut self,
        what: &str,
        limit: Duration,
        holds: impl Fn(&World<'_>, &Record) -> bool,
    ) -> Checked {
        if self.world.wait(limit, |world| self.record.check().map(|()| holds(world, &self.record)))? {
            return Ok(());
        }
        Check::Progress.fail(format!("not within {limit:?}: {what}"))
    }

    /// Waits until each member has served more requests than were in flight.
    fn await_progress(&mut self, members: &[usize]) -> Checked {
        let in_flight = clients::per_member(&self.record);
        let goals: Vec<usize> = members.iter().map(|i| self.record.responses(*i) + in_flight).collect();
        self.await_that(&format!("the members {members:?} serve"), PROGRESS_LIMIT, |_, record| {
            members.iter().zip(&goals).all(|(i, goal)| record.responses(*i) > *goal)
        })
    }

    fn idle(&mut self, time: Duration) -> Checked {
        let (reach, started) = (Reach::of(self.world), Instant::now());
        self.await_progress(&reach.serving())?;
        self.longest_stall = self.longest_stall.max(started.elapsed());
        std::thread::sleep(time);
        let read = pb::RangeRequest { key: "a/01".into(), serializable: true, ..Default::default() };
        for i in self.world.select(Machine::can_respond).into_iter().filter(|i| reach.cut_off().contains(i)) {
            let client = self.world.machines[i].client.with_limit(PROGRESS_LIMIT);
            if let Err(error) = self.world.runtime.block_on(client.call(read.clone())) {
                return Check::Progress
                    .fail(format!("m{i} serves no serializable read without a quorum: {error}"));
            }
        }
        Ok(())
    }

    fn heal(&mut self) -> Checked {
        // This comes first, because a response is legitimate as soon as packets flow.
        self.record.set_cut_off(&[]);
        self.world.heal()?;
        let members = self.world.members();
        // Nobody has written since the only member stopped, so the outcome of every request is final.
        if self.clients.is_empty() {
            self.verify()?;
            self.clients = clients::start(&self.record, &members, &mut self.random);
            return Ok(());
        }
        self.await_progress(&members)
    }

    fn verify(&mut self) -> Checked {
        self.world.runtime.block_on(verify::everything(&self.record, &mut self.random))
    }

    fn finish(&mut self) -> Checked {
        self.await_that("there is enough load to check", PATIENCE, |_, record| {
            let has_compacted = !record.is_single_member() || record.state.lock().compacted > 0;
            has_compacted && record.book.ledger.lock().counts().acknowledged > WRITES_MIN
        })?;
        self.stop_clients();
        if self.record.is_single_member() {
            self.check_hash_across_restarts()?;
        } else {
            verify::error_messages(&self.record)?;
        }
        self.verify()
    }

    /// The first restart settles the requests that are in flight.
    fn check_hash_across_restarts(&mut self) -> Checked {
        let mut first: Option<record::Hash> = None;
        for action in [Kill, Stop, Kill, Stop] {
            self.end_process(action, 0)?;
            if self.world.plan.has_step(Swap) {
                self.swap(0);
            }
            self.world.heal()?;
            let revision = first.map_or(0, |hash| hash.revision);
            let hash = self.world.runtime.block_on(verify::hash(&self.record.link(0), revision))?;
            if *first.get_or_insert(hash) != hash {
                return Check::Data.fail(format!("{first:?} has become {hash:?} after a restart"));
            }
        }
        Ok(())
    }

    fn summary(&self) -> String {
        let machines = &self.world.machines;
        let snapshots: usize = machines.iter().map(|one| one.log().matches("applied snapshot").count()).sum();
        let repairs: usize = machines.iter().map(corruption::repairs).sum();
        let writes = self.record.book.ledger.lock().counts().acknowledged;
        self.world.trace(&format!("errors: {:#?}", self.record.book.doubts.lock()));
        let record::State { reads, renewals, leaderless, .. } = *self.record.state.lock();
        format!(
            "writes={writes} reads={reads} renewals={renewals} leaderless-watches={leaderless} snapshots={snapshots} \
             repairs={repairs} longest-stall-ms={}",
            self.longest_stall.as_millis()
        )
    }
}
