//! Runs a sequence on one side of a comparison.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use harness::{Manner, PATIENCE};

use super::SIDES;
use super::clients::{self, Program};
use super::excuses::{Excuse, Sample, Scope, Second};
use super::faults::{MemoryLimit, Network, Unreachable};
use super::generate::{HICCUPS, LINK_FAULTS, TRANSFERS, WORKLOADS, has_proxy};
use super::link::{Link, Shape};
use super::measures::{Experience, Measure, Reading};
use super::proxy::Proxy;
use crate::exemption::Exemption;
use crate::machine::{Machine, Release};
use crate::plan::Action::{self, *};
use crate::plan::{Plan, Setting, Step, name};
use crate::verdict::Checked;
use crate::volume::DiskFault;
use crate::world::World;

const POLL: Duration = Duration::from_millis(100);
/// Before the first step, members learn each other's versions, and leases age enough to show a renewal.
const WARM_UP: Duration = Duration::from_secs(2);
/// After the last step, the clients go on for as long as an election can take.
const COOL_DOWN: Duration = Duration::from_secs(2);
pub(super) const LARGE_PUT_MEAN_KB: u64 = 1100;
pub(super) const UPLOAD_KB: u64 = 1000;
const SMALL_MEMORY_MIB: u64 = 128;
/// A member first compares hashes a minute after its start, and confirms a difference within seconds.
pub(super) const HASH_CHECK_SECONDS: u64 = 70;
/// A page that has been verified once is read again by the daily scrub.
const SCRUB_SECONDS: u64 = 24 * 3600;

struct Side<'a, 'b> {
    world: &'b mut World<'a>,
    clients: Program,
    /// Only in sequences that change it. Otherwise the clients are at the bridge.
    link: Option<Link>,
    proxy: Option<Proxy>,
    network: Network<'a>,
    memory: MemoryLimit,
    /// The machine that each member number of a step stands for.
    machines: Vec<usize>,
    /// The machines that a step has stopped or damaged.
    faulted: BTreeSet<usize>,
    excuses: Vec<Excuse>,
    /// The machines that may be serving a transfer.
    transferring: BTreeSet<usize>,
    /// When the last value that a step has changed must have been detected.
    detection_due: Option<Second>,
    /// The duration of the bulk writes since the first `mirror` step, if there was one.
    mirrored_write_ms: Option<u64>,
    /// Restarts and exempt faults of a leader. Each requires an election.
    /// A side that has lost quorum has no leader to restart, and is no better for it.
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
    let has_link = LINK_FAULTS.iter().any(|action| world.plan.has_step(*action));
    let link = has_link.then(|| Link::new(program, world.fabric)).transpose()?;
    let room = link.as_ref().map(|link| &link.room);
    let proxy = has_proxy(world.plan).then(|| Proxy::start(world, room)).transpose()?;
    let machines = world.members();
    let clients = clients::start(program, world, room)?;
    Side {
        world,
        clients,
        link,
        proxy,
        network,
        memory,
        machines,
        faulted: BTreeSet::new(),
        excuses: Vec::new(),
        transferring: BTreeSet::new(),
        detection_due: None,
        mirrored_write_ms: None,
        leader_restarts: 0,
    }
    .run()
}

/// Why the step may make a member leave service on one side only.
fn exemption_of(action: Action) -> Option<Exemption> {
    match action {
        ChangeValue | ChangeHistory | BadBlock | LoseDb | DeleteDb => Some(Exemption::Repair),
        ChangeUnchecked => Some(Exemption::Differs),
        FillDisk => Some(Exemption::FullDisk),
        _ => None,
    }
}

/// What forwarding and replicating the bulk writes takes. A side on which they fail is no better for having saved it.
fn bulk_traffic_kb(plan: &Plan) -> u64 {
    let size = |step: &Step| match step.action {
        BulkLoad => step.seed,
        LargePuts => step.seed * LARGE_PUT_MEAN_KB,
        ProxyPut | CtlPut => step.seed * UPLOAD_KB,
        _ => 0,
    };
    if plan.voters == 1 { 0 } else { plan.steps.iter().map(size).sum::<u64>() * plan.voters as u64 }
}

fn leads(status: &pb::StatusResponse) -> bool {
    status.header.is_some_and(|own| own.member_id == status.leader)
}

impl Side<'_, '_> {
    fn run(mut self) -> Checked<Experience> {
        self.await_clients()?;
        // The clients of both sides start together. If the other side fails, it reports that itself.
        std::fs::write("ready", "")?;
        self.world.wait(PATIENCE, |_| {
            Ok(SIDES.iter().all(|side| Path::new("..").join(side).join("ready").exists()))
        })?;
        self.instruct_clients("begin", 0, &self.machines.clone())?;
        self.idle(WARM_UP)?;
        let (first_term, first_bytes) = (self.term(), Network::peer_bytes()?);
        for step in &self.world.plan.steps {
            self.perform(step)?;
        }
        // `heal` would speed up their link.
        self.instruct_clients("await-transfers", 0, &self.machines.clone())?;
        self.perform(&Step::new(Heal, Vec::new()))?;
        self.idle(COOL_DOWN)?;
        let last_term = self.term();
        self.clients.request_report();
        let samples = serde_json::from_str(&self.await_clients()?).map_err(std::io::Error::from)?;
        let mut experience = self.summarize(samples);
        let value = ((Network::peer_bytes()? - first_bytes) / 1000).max(bulk_traffic_kb(self.world.plan));
        let traffic = Reading { value, example: "between all members".into(), ..Reading::default() };
        experience.add("cluster", Measure::PeerTraffic, traffic);
        if let (Some(first), Some(last)) = (first_term, last_term) {
            let value = last.saturating_sub(first + self.leader_restarts);
            let example =
                format!("from term {first} to {last}, with {} restarts of a leader", self.leader_restarts);
            experience.add("cluster", Measure::Elections, Reading { value, example, ..Reading::default() });
        }
        std::fs::write("measures.json", format!("{:#}\n", serde_json::json!(experience)))?;
        self.world.trace("END");
        Ok(experience)
    }

    /// Groups the clients that have one endpoint by what has happened to it, and sets apart what is exempt.
    fn summarize(&self, samples: Vec<Sample>) -> Experience {
        let mut experience = Experience::default();
        for sample in samples {
            let exemption =
                self.excuses.iter().find(|excuse| excuse.covers(&sample)).map(|excuse| excuse.exemption);
            let client = match sample.only_endpoint() {
                Some(i) if self.faulted.contains(&i) => "go-one-faulted",
                Some(_) => "go-one",
                None => &sample.client,
            };
            let client =
                exemption.map_or_else(|| client.to_owned(), |why| format!("{client} ({})", name(&why)));
            let measure = match sample.measure {
                Measure::PlantedValues if self.detection_due < Some(sample.began) => Measure::WrongAnswers,
                measure => measure,
            };
            let is_on_slow_link = measure == Measure::EventDelay && client.starts_with(&name(&Mirror));
            let write_ms = self.mirrored_write_ms.filter(|_| is_on_slow_link).unwrap_or(0);
            let Sample { value, example, .. } = sample;
            experience.add(&client, measure, Reading { value, example, exemption, write_ms });
        }
        experience
    }

    /// The other side is the yardstick, so all of its calls count.
    fn excuse(&mut self, exemption: Exemption, machine: usize, scope: Scope) {
        if self.world.job.dir.ends_with(SIDES[0]) {
            self.leader_restarts += u64::from(scope == Scope::LeaseOverrun);
            self.excuses.push(Excuse { exemption, machine, scope, began: Second::now(), ended: None });
        }
    }

    fn excuse_fault(&mut self, action: Action, targets: &[usize], leader: Option<usize>) {
        let Some(exemption) = exemption_of(action) else { return };
        let mut intact = self.world.select(Machine::is_sound);
        intact.retain(|i| !targets.contains(i));
        for &i in targets {
            match action {
                _ if !intact.is_empty() => self.excuse(exemption, i, Scope::OwnClient),
                FillDisk => self.excuse(exemption, i, Scope::AllClients),
                ChangeHistory => self.excuse(Exemption::NoRepairSource, i, Scope::Scan),
                _ => self.excuse(Exemption::NoRepairSource, i, Scope::AllClients),
            }
            if leader == Some(i) && !(intact.is_empty() && action == ChangeHistory) {
                self.excuse(exemption, i, Scope::LeaseOverrun);
            }
        }
    }

    /// Excuses the alarm if an outage leaves no quorum without the members whose disk is full.
    fn excuse_alarm(&mut self, targets: &[usize]) {
        let mut left = self.world.select(|machine| machine.outages.is_empty());
        left.retain(|i| !targets.contains(i));
        let has_quorum = self.world.is_quorum(&left);
        left.retain(|i| self.world.machines[*i].volume.fault() != Some(DiskFault::Full));
        if has_quorum && !self.world.is_quorum(&left) {
            targets.iter().for_each(|i| self.excuse(Exemption::NeededWhileFull, *i, Scope::NoSpaceErrors));
        }
    }

    /// Ends the excuses whose member has recovered.
    fn expire_excuses(&mut self) {
        for excuse in self.excuses.iter_mut().filter(|excuse| excuse.ended.is_none()) {
            let machine = &self.world.machines[excuse.machine];
            let is_intact = match excuse.exemption {
                Exemption::FullDisk | Exemption::NeededWhileFull | Exemption::Draining => true,
                _ => machine.log().rfind("repaired the database") >= Some(machine.log_len_before_damage),
            };
            // A longer wait would stretch the steps of this side only.
            let client = machine.client.with_limit(POLL);
            let read = client.call(pb::RangeRequest { key: "probe".into(), ..Default::default() });
            if is_intact && machine.is_up() && self.world.runtime.block_on(read).is_ok() {
                excuse.ended = Some(Second::now());
            }
        }
    }

    fn plant_value(&mut self, step: &Step) -> Checked {
        self.world.perform(step)?;
        let compares_hashes = step.action == ChangeUnchecked
            && self.world.has_sound_quorum()
            && step.members.iter().all(|i| self.world.machines[*i].release == Release::Current);
        let due = Second::now().plus(if compares_hashes { HASH_CHECK_SECONDS } else { SCRUB_SECONDS });
        self.detection_due = self.detection_due.max(Some(due));
        Ok(())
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
        if exemption.is_some() || is_outage || step.action == Remove {
            self.faulted.extend(&targets);
        }
        if is_outage || HICCUPS.contains(&step.action) {
            self.excuse_alarm(&targets);
        }
        self.excuse_fault(step.action, &targets, leader);
        targets
    }

    fn perform(&mut self, step: &Step) -> Checked {
        let targets = self.aim(step);
        self.world.trace(&format!("STEP {step}, on the machines {targets:?}"));
        let (mut each, time) = (targets.iter().copied(), Duration::from_millis(step.seed));
        match step.action {
            // The clients do not know the new member, so it keeps its number.
            AddLearner => self.world.perform(step)?,
            _ if targets.is_empty() => {}
            ChangeValue | ChangeUnchecked => self.plant_value(&Step { members: targets, ..step.clone() })?,
            Recover => self.world.heal()?,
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
            DelayClients => self.change_link(|shape| shape.round_trip = time)?,
            LimitClients => self.change_link(|shape| shape.megabits = step.seed)?,
            Heal => {
                self.change_link(|shape| *shape = Shape::default())?;
                self.network.heal()?;
                self.world.machines.iter().for_each(|machine| machine.volume.delay_syncs(Duration::ZERO));
                self.world.heal()?;
            }
            action if WORKLOADS.contains(&action) || TRANSFERS.contains(&action) => {
                self.run_workload(step, &targets)?;
            }
            _ => self.world.perform(&Step { members: targets, ..step.clone() })?,
        }
        Ok(())
    }

    fn restart(&mut self, step: &Step, i: usize) -> Checked {
        let is_leader = self.status(i).is_some_and(|status| leads(&status));
        self.leader_restarts += u64::from(is_leader);
        if self.transferring.remove(&i) {
            let scope = if self.world.voters() == [i] { Scope::AllButTransfers } else { Scope::OwnClient };
            self.excuse(Exemption::Draining, i, scope);
        }
        self.world.perform(&Step { members: vec![i], ..step.clone() })
    }

    fn change_link(&mut self, change: impl FnOnce(&mut Shape)) -> Checked {
        self.link.as_mut().map_or(Ok(()), |link| link.change(change))
    }

    fn instruct_clients(&mut self, workload: &str, size: u64, targets: &[usize]) -> Checked {
        let endpoints: Vec<String> =
            targets.iter().map(|i| self.world.machines[*i].process.endpoint()).collect();
        self.clients.send(&format!("{workload} {size} {}", endpoints.join(",")))?;
        self.await_clients().map(drop)
    }

    fn run_workload(&mut self, step: &Step, targets: &[usize]) -> Checked {
        let started = Instant::now();
        self.instruct_clients(&name(&step.action), step.seed, targets)?;
        if TRANSFERS.contains(&step.action) {
            self.transferring.extend(targets);
        }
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
        self.proxy.as_mut().map_or(Ok(()), Proxy::check_running)?;
        self.expire_excuses();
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
