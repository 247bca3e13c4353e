//! Runs a sequence on one side of a comparison.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use harness::{Manner, PATIENCE};

use super::SIDES;
use super::clients::Clients;
use super::faults::{MemoryLimit, Network, Unreachable};
use super::generate::{HICCUPS, WORKLOADS};
use super::measures::{Experience, Measure, Reading};
use crate::exemption::Exemption;
use crate::machine::{Harm, Machine};
use crate::plan::Action::{self, *};
use crate::plan::{Setting, Step, name};
use crate::verdict::Checked;
use crate::world::World;

const POLL: Duration = Duration::from_millis(100);
/// Before the first step, members learn each other's versions, and leases age enough to show a renewal.
const WARM_UP: Duration = Duration::from_secs(2);
/// After the last step, the clients go on for as long as an election can take.
const COOL_DOWN: Duration = Duration::from_secs(2);
const SMALL_MEMORY_MIB: u64 = 128;

struct Side<'a, 'b> {
    world: &'b mut World<'a>,
    clients: Clients,
    network: Network<'a>,
    memory: MemoryLimit,
    /// The machine that each member number of a step stands for.
    machines: Vec<usize>,
    /// The last step that has stopped or damaged a machine.
    faulted: BTreeMap<usize, Action>,
    /// Why the leader may have had to step down on one side only.
    leader_exemption: Option<Exemption>,
    /// Whether a brief outage has left no quorum without the members whose disk is full.
    has_needed_full_member: bool,
    /// The duration of the bulk writes since the first `mirror` step, if there was one.
    mirrored_write_ms: Option<u64>,
    /// Each of these requires an election. A side that has lost quorum has no leader to restart, and is no better for it.
    leader_restarts: u64,
}

pub(crate) fn run(world: &mut World<'_>, program: &Path) -> Checked<Experience> {
    let (network, mut memory) = (Network::new(world)?, MemoryLimit::new()?);
    if world.plan.has(Setting::SmallMemory) {
        memory.set(SMALL_MEMORY_MIB)?;
    }
    world.bootstrap()?;
    if world.plan.has(Setting::Restored) {
        world.save_first_backup()?;
        world.perform(&Step::new(Restore, Vec::new()))?;
    }
    // The clients of both sides start together. If the other side fails, it reports that itself.
    std::fs::write("ready", "")?;
    world
        .wait(PATIENCE, |_| Ok(SIDES.iter().all(|side| Path::new("..").join(side).join("ready").exists())))?;
    let machines = world.members();
    let clients = Clients::start(program, machines.iter().map(|i| world.machines[*i].process.endpoint()))?;
    Side {
        world,
        clients,
        network,
        memory,
        machines,
        faulted: BTreeMap::new(),
        leader_exemption: None,
        has_needed_full_member: false,
        mirrored_write_ms: None,
        leader_restarts: 0,
    }
    .run()
}

/// Why the step may make a member leave service on one side only.
fn exemption_of(action: Action) -> Option<Exemption> {
    match action {
        ChangeValue | ChangeHistory | BadBlock | LoseDb => Some(Exemption::Repair),
        ChangeUnchecked => Some(Exemption::Differs),
        FillDisk => Some(Exemption::FullDisk),
        _ => None,
    }
}

fn leads(status: &pb::StatusResponse) -> bool {
    status.header.is_some_and(|own| own.member_id == status.leader)
}

impl Side<'_, '_> {
    fn run(mut self) -> Checked<Experience> {
        self.await_clients()?;
        self.idle(WARM_UP)?;
        let first_term = self.term();
        for step in &self.world.plan.steps {
            self.perform(step)?;
        }
        self.perform(&Step::new(Heal, Vec::new()))?;
        self.idle(COOL_DOWN)?;
        let last_term = self.term();
        self.clients.request_report();
        let mut report: Experience =
            serde_json::from_str(&self.await_clients()?).map_err(std::io::Error::from)?;
        if let (Some(first), Some(last)) = (first_term, last_term) {
            let value = last.saturating_sub(first + self.leader_restarts);
            let example =
                format!("from term {first} to {last}, with {} restarts of a leader", self.leader_restarts);
            report.add("cluster", Measure::Elections, Reading { value, example, ..Reading::default() });
        }
        let experience = self.summarize(report);
        std::fs::write("measures.json", format!("{:#}\n", serde_json::json!(experience)))?;
        self.world.trace("END");
        Ok(experience)
    }

    /// Groups the clients that have one endpoint by what has happened to it, and marks what is exempt.
    fn summarize(&self, report: Experience) -> Experience {
        let mut experience = Experience::default();
        let has_source = !self.world.select(Machine::is_sound).is_empty();
        let has_corrupt_keys = !self.world.select(|machine| machine.harm > Harm::History).is_empty();
        for (client, readings) in report.0 {
            let machine = client.strip_prefix("go-one-").and_then(|i| i.parse::<usize>().ok());
            let fault = machine.and_then(|i| self.faulted.get(&i).copied());
            let client =
                machine.map_or(&*client, |_| if fault.is_some() { "go-one-faulted" } else { "go-one" });
            for (measure, reading) in readings {
                let exemption = match measure {
                    Measure::WrongAnswers => None,
                    Measure::RejectedCalls if self.has_needed_full_member => Some(Exemption::NeededWhileFull),
                    // An old revision shares its page with keys that only this client reads.
                    _ if !has_source => {
                        (has_corrupt_keys || client == "scan").then_some(Exemption::NoRepairSource)
                    }
                    _ if self.machines.len() == 1 => self.leader_exemption,
                    // A new leader renews every lease.
                    Measure::Elections | Measure::LeaseOverrun => self.leader_exemption,
                    _ => fault.and_then(exemption_of),
                };
                let is_on_slow_link = measure == Measure::EventDelay && client.starts_with(&name(&Mirror));
                let write_ms = self.mirrored_write_ms.filter(|_| is_on_slow_link).unwrap_or(0);
                experience.add(client, measure, Reading { exemption, write_ms, ..reading });
            }
        }
        experience
    }

    fn status(&self, i: usize) -> Option<pb::StatusResponse> {
        let machine = &self.world.machines[i];
        if !machine.is_up() || !machine.can_respond() {
            return None;
        }
        self.world.call(i, pb::StatusRequest::default()).ok()
    }

    fn statuses(&self) -> impl Iterator<Item = (usize, pb::StatusResponse)> {
        self.world.members().into_iter().filter_map(|i| Some((i, self.status(i)?)))
    }

    fn term(&self) -> Option<u64> {
        self.statuses().map(|(_, status)| status.raft_term).max()
    }

    fn leader(&self) -> Option<usize> {
        self.statuses().find(|(_, status)| leads(status)).map(|(i, _)| i)
    }

    /// Gives the leader the lowest number of a member without an outage. Elections have different winners on the two
    /// sides, and a step must still hit the same role.
    fn renumber(&mut self, leader: usize) {
        let lowest = self.machines.iter().position(|i| self.world.machines[*i].is_up());
        if let (Some(lowest), Some(own)) = (lowest, self.machines.iter().position(|i| *i == leader)) {
            self.machines.swap(lowest, own);
        }
    }

    /// Returns the machines that the step acts on.
    fn aim(&mut self, step: &Step) -> Vec<usize> {
        let exemption = exemption_of(step.action);
        let leader = if step.members.is_empty() && exemption.is_none() { None } else { self.leader() };
        if let Some(leader) = leader {
            self.renumber(leader);
        }
        let numbers =
            (0..self.machines.len()).filter(|i| step.members.is_empty() || step.members.contains(i));
        let targets: Vec<usize> = numbers.map(|number| self.machines[number]).collect();
        let is_outage = matches!(step.action, Kill | Pause | Isolate | HangDisk | FailSyncs | Restart);
        if exemption.is_some() {
            self.faulted.extend(targets.iter().map(|i| (*i, step.action)));
        } else if is_outage {
            for i in &targets {
                self.faulted.entry(*i).or_insert(step.action);
            }
        }
        if is_outage || HICCUPS.contains(&step.action) {
            let full = self.faulted.iter().filter(|(i, action)| **action == FillDisk && !targets.contains(i));
            let (left, minority) = (self.machines.len() - targets.len(), self.machines.len() / 2);
            self.has_needed_full_member |= left > minority && left - full.count() <= minority;
        }
        if leader.is_some_and(|leader| targets.contains(&leader)) {
            self.leader_exemption = self.leader_exemption.or(exemption);
        }
        targets
    }

    fn perform(&mut self, step: &Step) -> Checked {
        let targets = self.aim(step);
        self.world.trace(&format!("STEP {step}, on the machines {targets:?}"));
        let (mut each, time) = (targets.iter().copied(), Duration::from_millis(step.seed));
        match step.action {
            _ if targets.is_empty() => {}
            Idle => self.idle(time)?,
            Restart => each.try_for_each(|i| self.restart(step, i))?,
            Stall => self.stall(&targets, time),
            Blip | Unplug => {
                let from = if step.action == Blip { Unreachable::Peers } else { Unreachable::Everybody };
                each.try_for_each(|i| self.network.cut(i, from, time))?;
                self.idle(time)?;
            }
            LimitBandwidth => each.try_for_each(|i| self.network.limit_bandwidth(i, step.seed))?,
            LosePackets => each.try_for_each(|i| self.network.lose_packets(i, step.seed))?,
            SlowSyncs => each.for_each(|i| self.world.machines[i].volume.delay_syncs(time)),
            StopDns => self.network.set_dns(Manner::Silence),
            LimitMemory => self.memory.set(step.seed)?,
            Heal => {
                self.network.heal()?;
                self.world.machines.iter().for_each(|machine| machine.volume.delay_syncs(Duration::ZERO));
                self.world.heal()?;
            }
            action if WORKLOADS.contains(&action) => self.run_workload(step)?,
            _ => self.world.perform(&Step { members: targets, ..step.clone() })?,
        }
        Ok(())
    }

    fn restart(&mut self, step: &Step, i: usize) -> Checked {
        let is_leader = self.status(i).is_some_and(|status| leads(&status));
        self.leader_restarts += u64::from(is_leader);
        self.world.perform(&Step { members: vec![i], ..step.clone() })
    }

    fn run_workload(&mut self, step: &Step) -> Checked {
        let started = Instant::now();
        self.clients.start_workload(step)?;
        self.await_clients()?;
        match (step.action, &mut self.mirrored_write_ms) {
            (Mirror, total @ None) => *total = Some(0),
            (LargePuts | BulkLoad, Some(total)) => *total += started.elapsed().as_millis() as u64,
            _ => {}
        }
        Ok(())
    }

    fn stall(&self, targets: &[usize], time: Duration) {
        let running = || targets.iter().map(|i| &self.world.machines[*i]).filter(|one| one.can_respond());
        running().for_each(|machine| machine.process.signal(libc::SIGSTOP));
        std::thread::sleep(time);
        running().for_each(|machine| machine.process.signal(libc::SIGCONT));
    }

    fn supervise(&mut self) -> Checked {
        self.world.supervise()?;
        for i in self.world.select(Machine::can_respond) {
            if self.memory.is_exceeded_by(self.world.machines[i].process.pid())? {
                self.world.trace(&format!("m{i} has exceeded its memory limit"));
                self.world.kill(i)?;
                self.world.start(i);
            }
        }
        Ok(())
    }

    fn idle(&mut self, time: Duration) -> Checked {
        let started = Instant::now();
        while let Some(left) = time.checked_sub(started.elapsed()) {
            std::thread::sleep(left.min(POLL));
            self.supervise()?;
        }
        Ok(())
    }

    /// Every call of the clients has a deadline, and the drill's time limit applies too.
    fn await_clients(&mut self) -> Checked<String> {
        loop {
            if let Some(line) = self.clients.response(POLL)? {
                return Ok(line);
            }
            self.supervise()?;
        }
    }
}
