//! A running member whose database is corrupt: polls its peers until it may stop, and restarts the process in place.
//! The new process then repairs the database (`start/replace.rs`).

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcdserver::repair::Refusal;
use etcdserver::repair::archive::Archive;
use etcdserver::repair::quarantine::{Health, may_quarantine};
use futures_util::future::join_all;
use parking_lot::Mutex;
use telemetry::logging::{Field, Level, Logger};
use telemetry::metrics::{Counter, Page};
use tokio::sync::Semaphore;

use crate::member::handle::Shared;
use crate::member::lines::data_remedy;

/// Passes the finding to the restarted process, which might not find it again by itself. A file would outlive its cause.
pub(crate) const FINDING_VARIABLE: &str = "MAINSTAY_REPAIR_FINDING";
/// Time between two checks for a finding.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two polls of the peers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for the health of a peer.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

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
    refusal: Mutex<Option<String>>,
    /// Why the repair waits, if it does.
    delay: Mutex<Option<String>>,
    /// Set while a majority of the voters has other data than this member.
    mismatch: Mutex<Option<String>>,
    is_quarantined: AtomicBool,
    /// Set by SIGTERM and SIGINT, which a restart must not swallow.
    pub(crate) is_signalled: Arc<AtomicBool>,
    /// Held while this member sends its database to another one.
    pub(crate) sending: Arc<Semaphore>,
}

impl Repairs {
    pub(crate) fn new(config: &config::Config, logger: &Logger) -> Repairs {
        let refusal = if !config.raw.is_on("auto-repair") {
            Some("--auto-repair is off")
        } else {
            // A restart with this flag would remove all other members.
            config.special.force_new_cluster.then_some("--force-new-cluster is set")
        };
        Repairs {
            logger: logger.clone(),
            steps: Default::default(),
            refusal: Mutex::new(refusal.map(str::to_owned)),
            delay: Mutex::new(None),
            mismatch: Mutex::new(None),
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
    pub(crate) fn refusal(&self) -> Option<String> {
        self.refusal.lock().clone()
    }

    /// Ends all attempts of this process, so that it does not restart again and again.
    pub(crate) fn refuse(&self, reason: String, config: &etcdserver::Config) {
        self.record(Step::Refused, &[("reason", (&reason).into()), ("remedy", data_remedy(config).into())]);
        *self.refusal.lock() = Some(reason);
    }

    /// Why the repair waits, if it does.
    pub(crate) fn delay(&self) -> Option<String> {
        self.delay.lock().clone()
    }

    /// Notes why the repair waits, and logs that with `details` unless it is the same reason as before.
    pub(crate) fn postpone(&self, reason: String, details: &[Field<'_>]) {
        if self.delay.lock().replace(reason.clone()).as_ref() != Some(&reason) {
            self.record(Step::Postponed, &[&[("reason", reason.into())], details].concat());
        }
    }

    /// Notes that the repair no longer waits.
    pub(crate) fn resume(&self) {
        *self.delay.lock() = None;
    }

    /// Notes the result of a comparison of hashes.
    pub(super) fn set_mismatch(&self, finding: Option<String>) {
        *self.mismatch.lock() = finding;
    }

    /// Adds the metrics. They exist only once something has happened, so that the page otherwise has upstream's.
    pub(crate) fn put_metrics(&self, page: &mut Page, is_corrupt: bool) {
        if is_corrupt {
            page.value("mainstay_database_corrupt", 1.0);
        }
        for (step, count) in Step::ALL.iter().zip(&self.steps).filter(|(_, count)| count.get() > 0) {
            page.labelled("mainstay_repair_steps_total", &[("step", step.describe().0)], count.get() as f64);
        }
    }
}

/// The first corruption that any thread has found in the database, or else a mismatch with the other members.
pub(crate) fn finding(shared: &Shared) -> Option<String> {
    let found = shared.published.load().store.view.file().corruption().map(ToString::to_string);
    found.or_else(|| shared.repairs.mismatch.lock().clone())
}

/// What this member's own state says about its health. A finding shows here before [`await_quarantine`] polls the peers.
pub(crate) fn health(shared: &Shared) -> Health {
    match finding(shared) {
        _ if shared.repairs.is_quarantined.load(Ordering::Acquire) => Health::Repairing,
        Some(_) if shared.repairs.refusal().is_none() => Health::Corrupt,
        Some(_) => Health::Unhealthy,
        None if shared.disk_health.is_hung() => Health::Unhealthy,
        None if shared.stops() || shared.published.load().standing != etcdserver::member::Standing::Room => {
            Health::Unhealthy
        }
        None => Health::Healthy,
    }
}

/// Completes when the database is corrupt and this member may stop for a repair. Returns the finding.
pub(crate) async fn await_quarantine(shared: &Shared) -> String {
    let repairs = &shared.repairs;
    let mut is_reported = false;
    loop {
        tokio::time::sleep(if is_reported { POLL_INTERVAL } else { CHECK_INTERVAL }).await;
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
        if repairs.refusal().is_some() {
            continue;
        }
        match Archive::of(&*shared.disk, &shared.core).allows_repair(shared.now()) {
            Ok(true) => {}
            Ok(false) => {
                repairs.refuse(Refusal::TooManyRepairs.to_string(), &shared.core);
                continue;
            }
            Err(error) => {
                repairs.refuse(error.to_string(), &shared.core);
                continue;
            }
        }
        let peers = poll_peers(shared).await;
        match may_quarantine(&shared.published.load().store.cluster, &peers) {
            Ok(()) => {
                repairs.is_quarantined.store(true, Ordering::Release);
                repairs.record(Step::Quarantined, &[]);
                return finding;
            }
            Err(delay) => repairs.postpone(delay.to_string(), &[]),
        }
    }
}

/// The health of each other member that responds.
pub(crate) async fn poll_peers(shared: &Shared) -> BTreeMap<u64, Health> {
    let cluster = shared.published.load().store.cluster.clone();
    let polls = cluster.members().filter(|member| member.id != shared.member_id).map(async |member| {
        for url in &member.peer_urls {
            let health =
                rafthttp::repair::health(shared.transport.dialer(), url, shared.cluster_id, HEALTH_TIMEOUT);
            if let Some(health) = health.await {
                return Some((member.id, health));
            }
        }
        None
    });
    join_all(polls).await.into_iter().flatten().collect()
}

/// Replaces the process by a new one with the same arguments and process id. Returns only if a signal has asked this
/// process to stop.
pub(crate) fn restart(shared: &Shared, finding: &str) {
    remove_checkpoint(shared);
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
