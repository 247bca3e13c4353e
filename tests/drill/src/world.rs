//! The cluster of one drill: its setup, and a supervisor that restarts members as systemd or the kubelet would.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use client::Rpc;
use harness::{Fabric, Member, Options, PATIENCE};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use crate::ledger::{BackupContents, Doubt, INITIAL_WRITES};
use crate::load::{self, Client, Shared, WatchPace};
use crate::log_pipe::LogPipe;
use crate::machine::{Harm, LIMITS_FILE, Machine, Outage, Release, Role, remove};
use crate::plan::{Action, MACHINES, Plan, Setting};
use crate::runner::{Job, Subject};
use crate::tools::{Pki, ROOT_PASSWORD};
use crate::verdict::{Check, Checked, Outcomes};
use crate::volume::{self, DiskFault, Volume};

/// How long to wait for something that must happen. It takes a few seconds on an idle machine.
pub(crate) const MUST_HAPPEN: Duration = Duration::from_secs(40);
/// How long to wait for something that earlier steps may have made impossible.
pub(crate) const MAY_HAPPEN: Duration = Duration::from_secs(6);
/// Kubernetes' default. While clients watch, upstream etcd needs 7 s before it even transfers leadership.
const COMPARISON_GRACE_PERIOD: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);
pub(crate) const RESTARTS: u32 = 2;
/// A tmpfs that only this drill's mount namespace has. Its path needs no quoting.
pub(crate) const SCRATCH: &str = "/dev/shm";
/// Upstream etcd ignores these variables, and a comparison keeps the defaults.
const TUNING: [(&str, &str); 3] = [
    // Background checks run often enough to act within a drill.
    ("ETCD_HASH_CHECK_INTERVAL", "1500ms"),
    ("ETCD_SCRUB_INTERVAL", "3s"),
    // Production hosts run several, and the default on a small test machine is one.
    ("ETCD_NETWORK_THREADS", "3"),
];
const FREQUENT_REPAIRS: [(&str, &str); 2] =
    [("ETCD_AUTOPILOT_REPLACEMENTS_PER_HOUR", "1000"), ("ETCD_SCRUB_INTERVAL", "1s")];

pub(crate) struct World<'a> {
    pub(crate) job: &'a Job,
    pub(crate) plan: &'a Plan,
    pub(crate) fabric: &'a Fabric,
    pub(crate) machines: Vec<Machine>,
    pub(crate) shared: Arc<Mutex<Shared>>,
    pub(crate) runtime: Handle,
    pub(crate) pki: Option<Pki>,
    pub(crate) backup: Option<BackupContents>,
    /// Senders and receivers between which packets are dropped.
    pub(crate) cuts: Vec<(usize, usize)>,
    /// The worst that a database may contain which one member has sent to another.
    pub(crate) circulating: Doubt,
    started: Instant,
}

impl<'a> World<'a> {
    pub(crate) fn new(job: &'a Job, plan: &'a Plan, fabric: &'a Fabric) -> Checked<World<'a>> {
        volume::run(Command::new("mount").args(["--no-mtab", "-t", "tmpfs", "drill", SCRATCH]))?;
        std::fs::write(LIMITS_FILE, "prefixes:\n  - name: keys\n    prefix: key/\n    max-keys: 1000000\n")?;
        let runtime = e2e::rpc::runtime();
        let mut world = World {
            job,
            plan,
            fabric,
            machines: Vec::new(),
            shared: Arc::default(),
            runtime: runtime.handle().clone(),
            pki: plan.has_tls().then(|| Pki::new(Path::new(SCRATCH))).transpose()?,
            backup: None,
            cuts: Vec::new(),
            circulating: Doubt::Nothing,
            started: Instant::now(),
        };
        std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
        world.machines = (0..MACHINES).map(|i| world.new_machine(i)).collect::<Checked<_>>()?;
        Ok(world)
    }

    fn new_machine(&mut self, i: usize) -> Checked<Machine> {
        let (name, room) = (format!("m{i}"), self.fabric.room(i));
        let endpoint = |scheme| Endpoint::from_shared(format!("{scheme}://{}:2379", room.address()));
        let endpoint = match &mut self.pki {
            Some(pki) => {
                pki.issue(&name, room.address());
                let tls = pki.for_grpc()?;
                endpoint("https").and_then(|endpoint| endpoint.tls_config(tls))
            }
            None => endpoint("http"),
        };
        let has_old_peer = self.plan.settings.iter().any(|setting| setting.peer_version().is_some());
        let release = match self.newest_release() {
            _ if has_old_peer && i + 1 == self.plan.voters => Release::Upstream,
            _ if self.plan.has(Setting::FromUpstream) => Release::Upstream,
            Release::Current if self.plan.has(Setting::FromPrevious) => Release::Previous,
            release => release,
        };
        let binaries = self.job.releases.binaries(release);
        let log = self.job.dir.join(format!("{name}.log"));
        let _runtime = self.runtime.enter();
        Ok(Machine {
            address: room.address().to_owned(),
            process: Member::place_in(room, &binaries, &self.job.dir.join(&name), Options::default()),
            volume: if self.plan.has(Setting::Stress) {
                Volume::directory(Path::new(".").join(&name))
            } else {
                Volume::mount(Path::new(SCRATCH).join(&name))?
            },
            log_pipe: self.plan.has_step(Action::StallLog).then(|| LogPipe::to_file(&log)).transpose()?,
            client: Client::new(i, endpoint.map_err(std::io::Error::other)?, self.shared.clone()),
            name,
            release,
            settings: self.plan.settings.clone(),
            pki: self.pki.as_ref().map(|pki| pki.dir.clone()),
            cluster_flags: Vec::new(),
            role: if i < self.plan.voters { Role::Voter } else { Role::Absent },
            requested_role: None,
            outages: [Outage::Stopped].into(),
            harm: Harm::Intact,
            clone_of: None,
            log_len_before_damage: 0,
            restarts_left: 0,
        })
    }

    pub(crate) fn run(&mut self) -> Checked<Outcomes> {
        self.bootstrap()?;
        self.save_first_backup()?;
        self.start_load()?;
        for step in &self.plan.steps {
            self.trace(&format!("STEP {step}"));
            self.perform(step)?;
            self.pass(3 * POLL)?;
        }
        self.trace("END of the steps");
        let during = self.check()?;
        let has_outages = self.members().into_iter().any(|i| !self.machines[i].is_up());
        self.heal()?;
        let after = if has_outages { self.check()? } else { during };
        if self.job.subject == Subject::Mainstay {
            self.follow_advice()?;
        }
        Ok([during, after])
    }

    pub(crate) fn bootstrap(&mut self) -> Checked {
        self.trace(&self.plan.to_string());
        self.configure_cluster("new")?;
        self.members().into_iter().for_each(|i| self.start(i));
        if !self.wait(PATIENCE, |world| Ok(world.all_serve()))? {
            return Check::Setup.fail("the new cluster does not serve");
        }
        // The clients of `+stress` must account for every revision.
        let initial_writes = if self.plan.has(Setting::Stress) { 0 } else { INITIAL_WRITES };
        for _ in 0..initial_writes {
            let write = self.shared.lock().ledger.next_write();
            self.set_up(&load::initial_write(write))?;
        }
        if self.plan.has(Setting::Auth) {
            let (name, password) = ("root".to_owned(), ROOT_PASSWORD.to_owned());
            self.set_up(&pb::AuthUserAddRequest { name: name.clone(), password, ..Default::default() })?;
            self.set_up(&pb::AuthUserGrantRoleRequest { user: name.clone(), role: name })?;
            self.set_up(&pb::AuthEnableRequest {})?;
        }
        // With the same leader, a replay is more likely to take the same course.
        self.move_leader(0);
        Ok(())
    }

    pub(crate) fn save_first_backup(&mut self) -> Checked {
        if !self.wait(PATIENCE, |world| world.save().map(|()| world.backup.is_some()))? {
            return Check::Setup.fail("no snapshot of the new cluster can be saved");
        }
        Ok(())
    }

    fn start_load(&mut self) -> Checked {
        for machine in &self.machines {
            self.runtime.spawn(machine.client.clone().keep_busy());
            self.runtime.spawn(machine.client.clone().keep_watching(WatchPace::Prompt));
        }
        self.pass(5 * POLL)
    }

    fn set_up<R: Rpc + Clone>(&mut self, request: &R) -> Checked {
        // A repeated request finds that the user already exists.
        let is_done = |error: Status| error.code() == Code::FailedPrecondition;
        if self.wait(PATIENCE, |world| Ok(world.call(0, request.clone()).err().is_none_or(is_done)))? {
            return Ok(());
        }
        Check::Setup.fail(format!("the new cluster rejects {}", R::METHOD.path()))
    }

    pub(crate) fn trace(&self, text: &str) {
        eprintln!("{:6.1} {text}", self.started.elapsed().as_secs_f64());
    }

    pub(crate) fn newest_release(&self) -> Release {
        if self.job.subject == Subject::Upstream { Release::Upstream } else { Release::Current }
    }

    pub(crate) fn select(&self, wanted: impl Fn(&Machine) -> bool) -> Vec<usize> {
        (0..MACHINES).filter(|i| wanted(&self.machines[*i])).collect()
    }

    pub(crate) fn members(&self) -> Vec<usize> {
        self.select(|machine| machine.role != Role::Absent)
    }

    pub(crate) fn voters(&self) -> Vec<usize> {
        self.select(|machine| machine.role == Role::Voter)
    }

    pub(crate) fn runs_only_current_release(&self) -> bool {
        self.members().into_iter().all(|i| self.machines[i].release == Release::Current)
    }

    pub(crate) fn is_quorum(&self, members: &[usize]) -> bool {
        let voters = self.voters();
        voters.iter().filter(|i| members.contains(i)).count() > voters.len() / 2
    }

    pub(crate) fn is_forked(&self) -> bool {
        self.shared.lock().ledger.is_forked()
    }

    pub(crate) fn fork(&self, why: &str) {
        self.trace(&format!("writes may be lost from here on: {why}"));
        self.shared.lock().ledger.fork();
    }

    /// Whether the steps have left a quorum alone.
    pub(crate) fn has_sound_quorum(&self) -> bool {
        !self.is_forked() && self.is_quorum(&self.select(Machine::is_sound))
    }

    pub(crate) fn initial_cluster(&self) -> String {
        let pairs = self.members().into_iter().map(|i| format!("m{i}={}", self.machines[i].peer_url()));
        format!("--initial-cluster={}", pairs.collect::<Vec<_>>().join(","))
    }

    /// Writes the current membership into every member's flags, and discards copies that have an older one.
    pub(crate) fn configure_cluster(&mut self, state: &str) -> Checked {
        let flags = vec![self.initial_cluster(), format!("--initial-cluster-state={state}")];
        for i in self.members() {
            self.machines[i].cluster_flags.clone_from(&flags);
            remove(&self.machines[i].saved_copy())?;
        }
        Ok(())
    }

    pub(crate) fn call<R: Rpc>(&self, i: usize, request: R) -> Result<R::Response, Status> {
        self.runtime.block_on(self.machines[i].client.call(request))
    }

    pub(crate) fn serves(&self, i: usize) -> bool {
        let serializable = self.machines[i].role == Role::Learner;
        let request = pb::RangeRequest { key: "probe".into(), serializable, ..Default::default() };
        self.machines[i].can_respond() && self.call(i, request).is_ok()
    }

    pub(crate) fn all_serve(&self) -> bool {
        self.members().into_iter().all(|i| self.serves(i))
    }

    /// A voter to which the operator can send a request.
    pub(crate) fn contact(&self, except: Option<usize>) -> Option<usize> {
        self.voters().into_iter().find(|i| Some(*i) != except && self.machines[*i].is_up() && self.serves(*i))
    }

    /// Polls until a condition holds, and returns whether it did.
    pub(crate) fn wait(
        &mut self,
        limit: Duration,
        mut holds: impl FnMut(&mut Self) -> Checked<bool>,
    ) -> Checked<bool> {
        let started = Instant::now();
        loop {
            self.supervise()?;
            if holds(self)? {
                return Ok(true);
            }
            if started.elapsed() >= limit {
                return Ok(false);
            }
            std::thread::sleep((started.elapsed() / 5).clamp(POLL, 15 * POLL));
        }
    }

    pub(crate) fn pass(&mut self, time: Duration) -> Checked {
        self.wait(time, |_| Ok(false)).map(drop)
    }

    /// Waits for members that were started, as far as they can be expected to serve.
    pub(crate) fn await_members(&mut self, members: &[usize]) -> Checked {
        // The mild faults of a comparison, such as a DNS outage, are not recorded as outages.
        let is_certain = self.job.clients.is_none()
            && self.has_sound_quorum()
            && members.iter().all(|i| self.machines[*i].is_sound());
        let is_done = |world: &mut Self| {
            let running = world.select(|machine| machine.is_up() && machine.can_respond());
            Ok(!world.is_quorum(&running) || members.iter().all(|i| !running.contains(i) || world.serves(*i)))
        };
        self.wait(if is_certain { MUST_HAPPEN } else { MAY_HAPPEN }, is_done).map(drop)
    }

    pub(crate) fn supervise(&mut self) -> Checked {
        for i in 0..MACHINES {
            let machine = &mut self.machines[i];
            if machine.outages.contains(&Outage::DeletedFiles) && machine.has_files() {
                machine.outages.remove(&Outage::DeletedFiles);
            }
            let process = &mut machine.process;
            if process.is_running() && process.has_exited() {
                let code = process.wait(PATIENCE);
                self.note_exit(i);
                self.trace(&format!("m{i} exited with {code:?}"));
                self.check_exit(i, code)?;
                if self.machines[i].restarts_left > 0 {
                    self.machines[i].restarts_left -= 1;
                    self.launch(i);
                }
            }
        }
        self.check_safety()
    }

    fn note_exit(&mut self, i: usize) {
        let mut shared = self.shared.lock();
        (shared.is_running[i], shared.has_checksums[i]) = (false, false);
        self.machines[i].outages.retain(|outage| !matches!(outage, Outage::Paused | Outage::DeletedFiles));
        self.machines[i].resume_log();
    }

    fn launch(&mut self, i: usize) {
        let machine = &mut self.machines[i];
        machine.refresh_files();
        let mut options = machine.options();
        let tuning: &[_] = match (self.plan.has(Setting::Stress), &self.job.clients) {
            (false, None) => &TUNING,
            (true, _) if self.plan.has(Setting::Autopilot) => &FREQUENT_REPAIRS,
            _ => &[],
        };
        options.environment.extend(tuning.iter().map(|&(name, value)| (name.into(), value.into())));
        machine.process.swap(&self.job.releases.binaries(machine.release), options);
        match &machine.log_pipe {
            Some(pipe) => machine.process.launch_logging_to(pipe.input()),
            None => machine.process.launch(),
        }
        self.shared.lock().is_running[i] = true;
    }

    pub(crate) fn start(&mut self, i: usize) {
        self.machines[i].outages.remove(&Outage::Stopped);
        self.machines[i].restarts_left = RESTARTS;
        if !self.machines[i].process.is_running() {
            // A start reads every page, so it no longer matters that the damaged revision is old.
            if self.machines[i].harm == Harm::History {
                self.machines[i].harm = Harm::Database;
            }
            self.launch(i);
        }
    }

    /// Sends SIGTERM, and SIGKILL after a grace period.
    pub(crate) fn stop(&mut self, i: usize) -> Checked {
        let machine = &mut self.machines[i];
        if machine.can_respond()
            && machine.volume.fault() != Some(DiskFault::Hung)
            && !machine.process.has_exited()
        {
            machine.process.signal(libc::SIGTERM);
            let sent = Instant::now();
            let grace_period =
                if self.job.clients.is_some() { COMPARISON_GRACE_PERIOD } else { MAY_HAPPEN / 2 };
            while !machine.process.has_exited() && sent.elapsed() < grace_period {
                std::thread::sleep(POLL / 5);
            }
        }
        self.kill(i)
    }

    pub(crate) fn kill(&mut self, i: usize) -> Checked {
        let machine = &mut self.machines[i];
        if machine.process.is_running() && !machine.process.has_exited() {
            machine.process.signal(libc::SIGKILL);
        }
        // A process cannot exit during a sync.
        let fault = machine.volume.fault();
        machine.volume.set_fault(None)?;
        machine.process.kill();
        machine.volume.set_fault(fault)?;
        machine.outages.insert(Outage::Stopped);
        self.note_exit(i);
        Ok(())
    }

    /// Records what a step is about to do to a member's files.
    pub(crate) fn record_harm(&mut self, i: usize, harm: Harm, doubt: Doubt) {
        self.machines[i].harm = self.machines[i].harm.max(harm);
        if self.circulating == Doubt::Nothing {
            self.machines.iter_mut().for_each(|machine| machine.log_len_before_damage = machine.log().len());
        }
        self.circulating = self.circulating.max(doubt);
        let mut shared = self.shared.lock();
        shared.ledger.doubts[i] = shared.ledger.doubts[i].max(doubt);
        shared.has_checksums = Default::default();
    }

    /// Gives a machine an empty, working disk.
    pub(crate) fn wipe(&mut self, i: usize) -> Checked {
        self.kill(i)?;
        self.machines[i].volume.set_fault(None)?;
        remove(&self.machines[i].file(""))?;
        self.machines[i].harm = Harm::Intact;
        self.machines[i].clone_of = None;
        self.shared.lock().ledger.doubts[i] = Doubt::Nothing;
        Ok(())
    }
}
