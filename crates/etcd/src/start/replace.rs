//! Opens the data directory, and first replaces the database if that is corrupt or missing: from the WAL if possible,
//! and otherwise from a peer. `etcdserver::repair` decides what is safe.

mod fetch;

use std::sync::Arc;
use std::time::Instant;

use disk::Disk;
use etcdserver::bootstrap::{self, Recovered, StorageOptions};
use etcdserver::repair::decision::{Action, Database, Evidence, Wal, decide};
use etcdserver::repair::diagnosis::Symptom;
use etcdserver::repair::{self, Refusal, Repair};
use futures_util::FutureExt;
use parking_lot::Mutex;
use telemetry::logging::Logger;
use telemetry::metrics::Page;

use self::fetch::{Expected, respond};
use super::{Listeners, directory, waiting};
use crate::http::waiting::{Pages, Server};
use crate::member::handle::now_since;
use crate::member::repair::{FINDING_VARIABLE, Repairs, Step};

/// What opening the directory needs.
pub(super) struct Opening<'a> {
    pub(super) disk: &'a Arc<dyn Disk>,
    pub(super) core: &'a etcdserver::Config,
    pub(super) config: &'a config::Config,
    pub(super) logger: &'a Logger,
    pub(super) listeners: &'a Listeners,
    pub(super) repairs: &'a Arc<Repairs>,
}

/// A directory that does not open, and what to do about it.
pub(super) struct Unopened {
    pub(super) error: Box<bootstrap::Error>,
    /// `None` if the files are not at fault, or nothing could be decided.
    pub(super) action: Option<Action>,
}

/// Why the database was not replaced.
enum Failure {
    Repair(repair::Error),
    Other(String),
}

impl<T: Into<repair::Error>> From<T> for Failure {
    fn from(error: T) -> Failure {
        Failure::Repair(error.into())
    }
}

impl Opening<'_> {
    /// As [`directory::recover`]. If the database is not replaced, the result is that of opening it unchanged.
    pub(super) fn recover(&self, options: &StorageOptions) -> Result<Recovered, Unopened> {
        let open = || directory::recover(self.disk, self.core, options, self.logger);
        self.repairs.forget_refusal();
        let mut opened = open();
        if opened.as_ref().is_ok_and(|recovered| recovered.report.is_rebuilt) {
            [Step::Detected, Step::Rebuilt].into_iter().for_each(|step| self.repairs.count(step));
        }
        let Some(mut evidence) = self.diagnose(&opened) else {
            return opened.map_err(|error| Unopened { error: error.into(), action: None });
        };
        let mut details = None;
        if !matches!(decide(&evidence), Action::Rejoin(_) | Action::Refuse(_)) {
            drop(opened);
            match self.replace(options, &mut evidence) {
                Ok(()) => evidence = Evidence::default(),
                Err(Failure::Repair(error)) => {
                    evidence.add_failure(&error);
                    details = (!matches!(error, repair::Error::Refused(_))).then(|| error.to_string());
                }
                Err(Failure::Other(error)) => {
                    (evidence.obstacle, details) = (Some(Refusal::Failed), Some(error));
                }
            }
            self.repairs.resume();
            opened = open();
        }
        let action = decide(&evidence);
        if let (Action::Rejoin(refusal) | Action::Refuse(refusal), false) =
            (action, evidence.database == Database::Intact)
        {
            self.repairs.refuse(refusal, details, self.core);
        }
        opened.map_err(|error| Unopened { error: error.into(), action: Some(action) })
    }

    /// The evidence, if there is anything to decide.
    fn diagnose(&self, opened: &Result<Recovered, bootstrap::Error>) -> Option<Evidence> {
        let is_enabled = self.repairs.refusal().is_none();
        let is_quarantined = is_enabled && std::env::var_os(FINDING_VARIABLE).is_some();
        if is_quarantined {
            self.repairs.count(Step::Quarantined);
        }
        let symptom = match opened {
            Err(error) if error.is_data_fault() => Symptom::StartFailed(error),
            Ok(recovered) if is_quarantined && !recovered.report.is_new => Symptom::Quarantined,
            _ => return None,
        };
        let evidence = self.repairs.diagnose(&**self.disk, self.core, symptom)?;
        match (opened, evidence.database) {
            (Err(error), Database::Corrupt | Database::Missing) if is_enabled => {
                self.repairs.record(Step::Detected, &[("error", error.to_string().into())]);
            }
            (Ok(_), _) => self.repairs.count(Step::Detected),
            (Err(_), _) => {}
        }
        Some(evidence)
    }

    fn replace(&self, options: &StorageOptions, evidence: &mut Evidence) -> Result<(), Failure> {
        let began = Instant::now();
        let repair = Repair::begin(self.disk, self.core, options, now_since(began))?;
        let expected = Expected::default();
        let server = self.server(&repair, expected.clone());
        let repair = Arc::new(Mutex::new(repair));
        let work = async {
            if decide(evidence) == Action::Rebuild
                && let Some(repaired) =
                    on_worker(&repair, move |repair| repair.rebuild(now_since(began))).await??
            {
                return Ok((Step::Rebuilt, repaired));
            }
            evidence.wal = Wal::Partial;
            self.fetch(&repair, &expected, evidence).await.map(|repaired| (Step::Installed, repaired))
        };
        let work = telemetry::notify::extending_start_timeout(self.logger, work);
        let (step, repaired) = waiting::run(self.listeners, server, work).map_err(Failure::Other)??;
        let kept = ("old-database-dir", repaired.archived.display().to_string().into());
        self.repairs
            .record(step, &[("index", repaired.index.into()), kept, ("took", began.elapsed().into())]);
        Ok(())
    }

    fn server(&self, repair: &Repair, expected: Expected) -> Server {
        let (repairs, cluster_id, member_id) =
            (self.repairs.clone(), repair.cluster_id(), repair.member_id());
        let pages = move || {
            let mut page = Page::default();
            repairs.put_metrics(&mut page, true);
            page.value("etcd_server_has_leader", 0.0);
            let state = repairs.delay().map_or_else(
                || "it is being replaced".to_owned(),
                |delay| format!("the repair waits: {delay}"),
            );
            let ids = [("cluster_id", cluster_id), ("member_id", member_id)];
            Pages {
                reason: "repair",
                message: format!("the database is corrupt or missing, and {state}"),
                status: ids.into_iter().map(|(name, id)| (name.to_owned(), id.into())).collect(),
                metrics: page.render(),
            }
        };
        Server {
            config: self.config.clone(),
            logger: self.logger.clone(),
            pages: Box::new(pages),
            peer: Box::new(move |request| respond(request, cluster_id, expected.clone()).boxed_local()),
        }
    }
}

/// Runs a step that blocks on the disk, so that probes still get their responses.
async fn on_worker<T: Send + 'static>(
    repair: &Arc<Mutex<Repair>>,
    step: impl FnOnce(&mut Repair) -> T + Send + 'static,
) -> Result<T, Failure> {
    let repair = repair.clone();
    let worker = tokio::task::spawn_blocking(move || step(&mut repair.lock()));
    worker.await.map_err(|error| Failure::Other(error.to_string()))
}
