//! A running member whose database is corrupt: polls its peers until it may stop, and restarts the process in place.
//! The new process then repairs the database (`start/replace.rs`).

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use disk::Disk;
use etcdserver::member::Absence;
use etcdserver::repair::archive::Archive;
use etcdserver::repair::compare::DatabaseReport;
use etcdserver::repair::decision::{Action, Agreement, Database, Evidence, Occasion, decide};
use etcdserver::repair::diagnosis::{Symptom, diagnose, wal_can_rebuild};
use etcdserver::repair::quarantine::{Health, may_quarantine};
use etcdserver::repair::{Delay, Refusal};
use futures_util::future::{LocalBoxFuture, join_all};
use parking_lot::Mutex;
use rafthttp::repair::{Position, Report};
use rafthttp::survey::{LocalMember, Surveyor};
use telemetry::logging::{Field, Level, Logger};
use telemetry::metrics::{Counter, Page};
use tokio::sync::Semaphore;

use crate::mail::MemberInput;
use crate::member::autopilot::{id_value, may_replace};
use crate::member::consistency::{Consistency, is_trusted};
use crate::member::handle::Shared;
use crate::member::lines::data_remedy;

/// Passes the finding to the restarted process, which might not find it again by itself. A file would outlive its cause.
pub(crate) const FINDING_VARIABLE: &str = "MAINSTAY_REPAIR_FINDING";
/// Time between two checks for a finding.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two polls of the peers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for the linearizable read in a report, which the peer must outlast.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A step of a repair. Each is one log message and one value of the metric's label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Detected,
    Postponed,
    Quarantined,
    Requested,
    Rebuilt,
    Installed,
    Refused,
    Sent,
}

impl Step {
    const ALL: [Step; 8] = [
        Step::Detected,
        Step::Postponed,
        Step::Quarantined,
        Step::Requested,
        Step::Rebuilt,
        Step::Installed,
        Step::Refused,
        Step::Sent,
    ];

    fn describe(self) -> (&'static str, Level, &'static str) {
        match self {
            Step::Detected => ("detected", Level::Error, "the database is corrupt or missing"),
            Step::Postponed => ("postponed", Level::Warn, "the repair of the database has to wait"),
            Step::Quarantined => ("quarantined", Level::Warn, "restarting in place to repair the database"),
            Step::Requested => ("requested", Level::Info, "receiving a database from a peer"),
            Step::Rebuilt => ("rebuilt", Level::Warn, "repaired the database from the WAL"),
            Step::Installed => ("installed", Level::Warn, "repaired the database from a peer"),
            Step::Refused => ("refused", Level::Error, "cannot repair the database automatically"),
            Step::Sent => ("sent", Level::Info, "sent the database to repair a peer"),
        }
    }
}

/// The state of repairs in this process.
pub(crate) struct Repairs {
    logger: Logger,
    steps: [Counter; Step::ALL.len()],
    /// Why this process attempts no repair, if it does not.
    refusal: Mutex<Option<Refusal>>,
    /// Why the flags rule out repairs, if they do.
    configured: Option<Refusal>,
    /// Whether the flags let the member rejoin under a new id.
    has_autopilot: bool,
    /// Why the repair waits, if it does.
    delay: Mutex<Option<Delay>>,
    pub(crate) consistency: Consistency,
    is_quarantined: AtomicBool,
    /// Set by SIGTERM and SIGINT, which a restart must not swallow.
    pub(crate) is_signalled: Arc<AtomicBool>,
    /// Held while this member sends its database to another one.
    pub(crate) sending: Arc<Semaphore>,
}

impl Repairs {
    pub(crate) fn new(config: &config::Config, logger: &Logger) -> Repairs {
        let refusal = if !config.raw.is_on("auto-repair") {
            Some(Refusal::Disabled)
        } else {
            config.special.force_new_cluster.then_some(Refusal::ForcedNewCluster)
        };
        Repairs {
            logger: logger.clone(),
            steps: Default::default(),
            refusal: Mutex::new(refusal),
            configured: refusal,
            has_autopilot: may_replace(config),
            delay: Mutex::new(None),
            consistency: Consistency::new(config, logger),
            is_quarantined: AtomicBool::new(false),
            is_signalled: Arc::default(),
            sending: Arc::new(Semaphore::new(1)),
        }
    }

    /// Counts a step that an earlier process has logged.
    pub(crate) fn count(&self, step: Step) {
        self.steps[step as usize].add(1);
    }

    /// Whether a step has been counted.
    pub(crate) fn has_taken(&self, step: Step) -> bool {
        self.steps[step as usize].get() > 0
    }

    #[track_caller]
    pub(crate) fn record(&self, step: Step, fields: &[Field<'_>]) {
        self.count(step);
        let (_, level, message) = step.describe();
        self.logger.named("", level, message, fields);
    }

    /// Why this process attempts no repair, if it does not.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        *self.refusal.lock()
    }

    /// Ends all attempts of this process, so that it does not restart again and again.
    pub(crate) fn refuse(&self, refusal: Refusal, error: Option<String>, config: &etcdserver::Config) {
        if self.refusal.lock().replace(refusal) != Some(refusal) {
            self.log_refusal(refusal, error, config);
        }
    }

    /// Lets a member that has rejoined or has found a source repair itself again, unless its flags forbid that.
    pub(crate) fn forget_refusal(&self) {
        *self.refusal.lock() = self.configured;
    }

    fn log_refusal(&self, refusal: Refusal, error: Option<String>, config: &etcdserver::Config) {
        let mut fields =
            vec![("reason", refusal.to_string().into()), ("remedy", remedy(refusal, config).into())];
        fields.extend(error.map(|error| ("error", error.into())));
        self.record(Step::Refused, &fields);
    }

    /// The evidence of the data directory and the flags, for a member that cannot continue.
    pub(crate) fn diagnose(
        &self,
        disk: &dyn Disk,
        config: &etcdserver::Config,
        symptom: Symptom<'_>,
    ) -> Option<Evidence> {
        match diagnose(disk, config, symptom) {
            Ok(evidence) => {
                Some(Evidence { obstacle: self.configured, may_rejoin: self.has_autopilot, ..evidence })
            }
            Err(error) => {
                self.refuse(Refusal::Failed, Some(error.to_string()), config);
                None
            }
        }
    }

    /// Whether a member that has lost entries may give up its id. Logs why not, if its flags would allow it.
    pub(crate) fn may_rejoin(&self, disk: &dyn Disk, config: &etcdserver::Config) -> bool {
        self.rejoin_refusal(disk, config).is_none()
    }

    /// Why a member that has lost entries may not give up its id, if it may not.
    pub(crate) fn rejoin_refusal(&self, disk: &dyn Disk, config: &etcdserver::Config) -> Option<Refusal> {
        if !self.has_autopilot {
            return Some(Refusal::Disabled);
        }
        match self.diagnose(disk, config, Symptom::LostEntries).as_ref().map(decide) {
            Some(Action::Rejoin(_)) => None,
            Some(Action::Refuse(refusal)) => {
                self.log_refusal(refusal, None, config);
                Some(refusal)
            }
            _ => Some(Refusal::Failed),
        }
    }

    /// Why the repair waits, if it does.
    pub(crate) fn delay(&self) -> Option<String> {
        self.delay.lock().map(|delay| delay.to_string())
    }

    /// Notes why the repair waits, and logs that with `details` unless it is the same reason as before.
    pub(crate) fn postpone(&self, delay: Delay, details: &[Field<'_>]) {
        if self.delay.lock().replace(delay) != Some(delay) {
            self.record(Step::Postponed, &[&[("reason", delay.to_string().into())], details].concat());
        }
    }

    /// Notes that the repair no longer waits.
    pub(crate) fn resume(&self) {
        *self.delay.lock() = None;
    }

    /// Adds the metrics. They exist only once something has happened, so that the page otherwise has upstream's.
    pub(crate) fn put_metrics(&self, page: &mut Page, is_corrupt: bool) {
        if is_corrupt {
            page.value("mainstay_database_corrupt", 1.0);
        }
        self.consistency.put_metrics(page);
        for (step, count) in Step::ALL.iter().zip(&self.steps).filter(|(_, count)| count.get() > 0) {
            page.labelled("mainstay_repair_steps_total", &[("step", step.describe().0)], count.get() as f64);
        }
    }
}

/// What an operator can do about a refusal.
pub(crate) fn remedy(refusal: Refusal, config: &etcdserver::Config) -> String {
    let general = data_remedy(config);
    let choice = format!(
        "To take the data of the other members instead, move {} out of the data directory and start the member again. \
         That needs a peer that runs Mainstay; otherwise remove this member and add it again",
        config.db_path().display()
    );
    match refusal {
        Refusal::NoSpace => {
            "Free some disk space without deleting the member's files, and start it again".to_owned()
        }
        Refusal::Placed => format!(
            "To finish a restore, stop all members, move their data directories aside, and run `etcdutl snapshot restore` \
             with the same snapshot for each. {choice}"
        ),
        Refusal::Divergent => format!("{general}. {choice}"),
        _ => general,
    }
}

/// The first corruption that any thread has found in the database.
pub(crate) fn finding(shared: &Shared) -> Option<String> {
    shared.published.load().store.view.file().corruption().map(ToString::to_string)
}

/// The evidence that a running member has without querying its peers.
pub(crate) fn evidence(shared: &Shared, occasion: Occasion) -> Evidence {
    Evidence {
        occasion,
        database: if finding(shared).is_some() { Database::Degraded } else { Database::Intact },
        agreement: shared.repairs.consistency.provenance().agreement(),
        obstacle: shared.repairs.refusal(),
        ..Evidence::default()
    }
}

/// Whether a linearizable read succeeds promptly.
pub(crate) async fn is_current(shared: &Shared) -> bool {
    shared.published.load().role.leader != 0
        && matches!(tokio::time::timeout(READ_TIMEOUT, shared.read_index()).await, Ok(Ok(())))
}

/// What this member reports to its peers. It is healthy only if it can serve a linearizable read.
pub(crate) async fn report(shared: &Shared) -> Report {
    let is_current = is_current(shared).await;
    let (state, provenance) = (shared.published.load(), shared.repairs.consistency.provenance());
    let view = &state.store.view;
    let database = DatabaseReport {
        member_id: shared.member_id,
        revision: view.revision(),
        compact_revision: view.compact_revision(),
        keys: view.live_keys(),
        is_current,
        is_trusted: is_trusted(&shared.core, view.file()),
        is_outvoted: provenance.agreement() == Agreement::Outvoted,
        copy_of: provenance.copy_of,
    };
    let health = match health(shared) {
        Health::Healthy if !is_current => Health::Unhealthy,
        health => health,
    };
    Report {
        health,
        database: Some(database),
        position: Some(position(shared)),
        can_send: shared.repairs.configured != Some(Refusal::Disabled)
            && state.absence != Some(Absence::FilesLost),
    }
}

pub(super) fn position(shared: &Shared) -> Position {
    let store = &shared.published.load().store;
    Position { applied_index: store.applied, auth_revision: store.auth.revision() }
}

/// What this member's own state says about its health. A finding shows here before [`await_quarantine`] polls the peers.
pub(crate) fn health(shared: &Shared) -> Health {
    match finding(shared) {
        _ if shared.repairs.is_quarantined.load(Ordering::Acquire) => Health::Repairing,
        _ if shared.repairs.consistency.is_isolated() => Health::Unhealthy,
        Some(_) if shared.repairs.refusal().is_none() => Health::Corrupt,
        Some(_) => Health::Unhealthy,
        None if shared.disk_health.is_hung() || shared.published.load().absence.is_some() => {
            Health::Unhealthy
        }
        None if shared.stops() || shared.published.load().standing != etcdserver::member::Standing::Room => {
            Health::Unhealthy
        }
        None => Health::Healthy,
    }
}

/// Completes when the database is corrupt and this member may stop for a repair. Returns the finding.
pub(crate) async fn await_quarantine(shared: &Shared) -> String {
    let repairs = &shared.repairs;
    let (mut is_reported, mut is_wal_complete, mut handed_over_in) = (false, false, None);
    // A refusal from the start stays, because the restart that led to it would only be repeated.
    let may_reconsider = repairs.refusal().is_none();
    loop {
        tokio::time::sleep(if is_reported { POLL_INTERVAL } else { CHECK_INTERVAL }).await;
        // A restart would close files that may be the last copy.
        if shared.published.load().absence == Some(Absence::FilesLost) {
            continue;
        }
        // A snapshot from the leader also ends a finding.
        let Some(finding) = finding(shared) else {
            if std::mem::take(&mut is_reported) {
                repairs.resume();
            }
            continue;
        };
        if !std::mem::replace(&mut is_reported, true) {
            let mut fields = vec![("error", (&finding).into())];
            if repairs.refusal().is_some() || shared.published.load().store.cluster.is_sole_voter() {
                fields.push(("remedy", format!("Stop the member. {}", data_remedy(&shared.core)).into()));
            }
            repairs.record(Step::Detected, &fields);
        }
        let reports = poll_peers(shared).await;
        let peers = reports.iter().map(|(id, report)| (*id, report.health)).collect();
        let has_sender = reports.values().any(|it| it.can_send && it.health == Health::Healthy);
        if has_sender && may_reconsider && repairs.refusal() == Some(Refusal::NoCapablePeer) {
            // The peers must see that this member wants a repair before it relies on their reports.
            repairs.forget_refusal();
            continue;
        }
        if repairs.refusal().is_some() {
            hand_over(shared, &peers, &mut handed_over_in);
            continue;
        }
        let obstacle = match Archive::of(&*shared.disk, &shared.core).allows_repair(shared.now()) {
            Ok(allows) => (!allows).then_some(Refusal::TooManyRepairs),
            Err(error) => {
                repairs.refuse(Refusal::Failed, Some(error.to_string()), &shared.core);
                continue;
            }
        };
        let has_source = is_wal_complete || repairs.has_autopilot || has_sender;
        let needed = may_quarantine(&shared.published.load().store.cluster, &peers).err();
        match decide(&Evidence { obstacle, needed, ..evidence(shared, Occasion::Running) }) {
            // The check takes a while, so the peers are polled again afterwards.
            Action::Quarantine if !has_source => is_wal_complete = check_wal(shared).await,
            Action::Quarantine => {
                repairs.is_quarantined.store(true, Ordering::Release);
                repairs.record(Step::Quarantined, &[]);
                return finding;
            }
            Action::Wait(delay) => {
                repairs.postpone(delay, &[]);
                hand_over(shared, &peers, &mut handed_over_in);
            }
            Action::Isolate => repairs.postpone(Delay::Disagreement, &[]),
            Action::Refuse(refusal) => repairs.refuse(refusal, None, &shared.core),
            _ => {}
        }
    }
}

/// Whether the WAL can rebuild the database. If not, the repair is refused until a peer can send one, because the
/// member would stop and be unable to start again.
async fn check_wal(shared: &Shared) -> bool {
    let (disk, core) = (shared.disk.clone(), shared.core.clone());
    let (refusal, error) = match tokio::task::spawn_blocking(move || wal_can_rebuild(&*disk, &core)).await {
        Ok(Ok(true)) => return true,
        Ok(Ok(false)) => (Refusal::NoCapablePeer, None),
        Ok(Err(error)) => (Refusal::Failed, Some(error.to_string())),
        Err(error) => (Refusal::Failed, Some(error.to_string())),
    };
    shared.repairs.refuse(refusal, error, &shared.core);
    false
}

/// Transfers leadership to a healthy voter, at most once per term. A corrupt leader sends no snapshot, so it would wait
/// forever for a member that needs one.
fn hand_over(shared: &Shared, peers: &BTreeMap<u64, Health>, last_term: &mut Option<u64>) {
    let state = shared.published.load();
    let mut voters = state.store.cluster.members().filter(|member| !member.is_learner);
    if state.role.is_leader
        && let Some(successor) = voters.find(|member| peers.get(&member.id) == Some(&Health::Healthy))
        && last_term.replace(state.role.term) != Some(state.role.term)
    {
        let fields = [("transferee-member-id", id_value(successor.id))];
        shared.logger.warn("transferring leadership, because the database is corrupt", &fields);
        shared.member.push(MemberInput::TransferLeader(successor.id));
    }
}

/// A survey in which this member takes part.
pub(super) fn surveyor(shared: &Shared) -> Surveyor<'_> {
    Surveyor { dialer: shared.transport.dialer(), cluster_id: shared.cluster_id, local: Some(shared) }
}

impl LocalMember for Shared {
    fn id(&self) -> u64 {
        self.member_id
    }

    fn own_report(&self) -> LocalBoxFuture<'_, Report> {
        Box::pin(report(self))
    }

    fn view(&self) -> mvcc::View {
        self.published.load().store.view.clone()
    }

    fn workers(&self) -> &tokio::runtime::Runtime {
        super::workers::hashers()
    }

    fn logger(&self) -> &Logger {
        &self.logger
    }
}

/// The report of each other member that responds.
pub(super) async fn poll_peers(shared: &Shared) -> BTreeMap<u64, Report> {
    let (cluster, surveyor) = (shared.published.load().store.cluster.clone(), surveyor(shared));
    let others = cluster.members().filter(|member| member.id != shared.member_id);
    let polls = others.map(async |member| Some((member.id, surveyor.reach(member).await?.1)));
    join_all(polls).await.into_iter().flatten().collect()
}

/// Replaces the process by a new one with the same arguments and process id. Returns only if a signal has asked this
/// process to stop.
pub(crate) fn restart(shared: &Shared, finding: &str) {
    remove_checkpoint(shared);
    telemetry::logging::flush();
    if shared.repairs.is_signalled.load(Ordering::Acquire) {
        return;
    }
    // The real path keeps the process's name. It is gone if a package upgrade has replaced the binary.
    let own =
        std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut arguments = std::env::args_os();
    let mut command = Command::new(own);
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    let error = command.env(FINDING_VARIABLE, finding.replace('\0', "")).exec();
    shared
        .logger
        .fatal("failed to restart in place; start the member again", &[("error", error.to_string().into())])
}

/// Undoes the name `exe`, which a process gets when [`restart`] runs a binary that has been replaced.
pub(crate) fn restore_process_name(argument: &str, logger: &Logger) {
    if std::env::var_os(FINDING_VARIABLE).is_some()
        && let Err(error) = std::fs::write("/proc/self/comm", argument.rsplit('/').next().unwrap_or(argument))
    {
        logger.warn("failed to restore the name of the process", &[("error", error.to_string().into())]);
    }
}

/// Ends a process that cannot continue. If the database is corrupt and a repair is allowed, a new process takes its place.
/// For the files, that is the same as a crash.
#[track_caller]
pub(crate) fn restart_or_exit(shared: &Shared, message: &str, fields: &[Field<'_>]) -> ! {
    if let Some(finding) = finding(shared).filter(|_| shared.repairs.refusal().is_none()) {
        shared.logger.error(message, fields);
        shared.repairs.record(Step::Quarantined, &[]);
        restart(shared, &finding);
    }
    if finding(shared).is_some() {
        remove_checkpoint(shared);
    }
    shared.logger.fatal(message, fields)
}

/// Makes the next start verify every page, so that it finds the corruption again instead of skipping it.
fn remove_checkpoint(shared: &Shared) {
    if let Err(error) = bolt::checkpoint::remove(&*shared.disk, &shared.core.derived_dir()) {
        shared
            .logger
            .warn("failed to remove the key index checkpoint", &[("error", error.to_string().into())]);
    }
}
