//! What this member knows about its data compared with that of the others, for all threads. It mirrors the provenance file.

use std::sync::atomic::{AtomicBool, Ordering};

use api::Status;
use api::error::Code;
use disk::Disk;
use etcdserver::Config;
use etcdserver::repair::archive::Archive;
use etcdserver::repair::compare::Judgment;
use etcdserver::repair::decision::{Action, Evidence, decide};
use etcdserver::repair::provenance::Provenance;
use parking_lot::Mutex;
use telemetry::logging::Logger;
use telemetry::metrics::Page;
use tokio::sync::Notify;

use crate::member::handle::Shared;

/// The response of an isolated member to a request that depends on its data.
pub(crate) const ISOLATED: Status = Status::fixed(Code::Unavailable, api::error::DATA_DIFFERS);

/// Identifies one database among those that this process has used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Generation(u64);

#[derive(Clone, Copy, Default)]
pub(super) struct Findings {
    pub(super) provenance: Provenance,
    pub(super) generation: Generation,
    /// The number of members that differed in the last comparison.
    pub(super) differing: usize,
    /// Whether the data should be compared before the next regular comparison.
    pub(super) is_unconfirmed: bool,
}

/// The results of comparisons.
pub(crate) struct Consistency {
    logger: Logger,
    /// Without comparisons nothing could end a divergence, so it is dismissed.
    is_compared: bool,
    findings: Mutex<Findings>,
    /// Follows `findings`, so that requests take no lock.
    is_isolated: AtomicBool,
    /// Held while the file is written, which can block.
    writing: Mutex<()>,
    /// Notified when a comparison may have a new result.
    pub(crate) outdated: Notify,
}

impl Consistency {
    pub(super) fn new(config: &config::Config, logger: &Logger) -> Consistency {
        Consistency {
            logger: logger.clone(),
            is_compared: !config.raw.duration("hash-check-interval").is_zero(),
            findings: Mutex::default(),
            is_isolated: AtomicBool::new(false),
            writing: Mutex::default(),
            outdated: Notify::new(),
        }
    }

    /// Reads the file once the directory is open. A new member removes that of its predecessor.
    pub(crate) fn open(
        &self,
        disk: &dyn Disk,
        config: &Config,
        recovered: &etcdserver::bootstrap::Recovered,
    ) {
        if recovered.report.is_new {
            self.save(disk, config);
        }
        let mut provenance = Provenance::load(disk, config).unwrap_or_else(|error| {
            self.logger.warn(
                "failed to read the results of earlier comparisons",
                &[("error", error.to_string().into())],
            );
            Provenance::default()
        });
        let is_dismissed = !self.is_compared && provenance.dismiss();
        // An empty database has trusted checksums, but the others may have been restored from a snapshot.
        let is_unconfirmed = recovered.report.consistent_index == 0
            || provenance.copy_of.is_some()
            || !is_trusted(config, &recovered.db.reader().view());
        self.change(|findings| *findings = Findings { provenance, is_unconfirmed, ..*findings });
        if is_dismissed {
            self.logger.warn(
                "serving data that differed from that of other members, because --hash-check-interval is 0",
                &[],
            );
            self.save(disk, config);
        }
    }

    pub(super) fn findings(&self) -> Findings {
        *self.findings.lock()
    }

    pub(crate) fn provenance(&self) -> Provenance {
        self.findings().provenance
    }

    /// Whether this member must serve no keys.
    pub(crate) fn is_isolated(&self) -> bool {
        self.is_isolated.load(Ordering::Acquire)
    }

    /// Adds the result of a comparison, unless the database has been replaced since that began.
    pub(super) fn observe(&self, compared: Generation, judgment: &Judgment) {
        self.change(|findings| {
            if findings.generation == compared {
                findings.provenance.observe(judgment);
                findings.differing = judgment.differing;
                findings.is_unconfirmed &= !judgment.is_confirmed();
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut Findings)) {
        let mut findings = self.findings.lock();
        change(&mut findings);
        let action = decide(&Evidence { agreement: findings.provenance.agreement(), ..Evidence::default() });
        self.is_isolated.store(action == Action::Isolate, Ordering::Release);
    }

    /// Writes the file. If that fails, the findings last as long as the process.
    pub(super) fn save(&self, disk: &dyn Disk, config: &Config) {
        let _writing = self.writing.lock();
        if let Err(error) = self.provenance().store(disk, config) {
            self.logger
                .warn("failed to store the result of a comparison", &[("error", error.to_string().into())]);
        }
    }

    /// Adds the metrics, which exist only while members differ.
    pub(super) fn put_metrics(&self, page: &mut Page) {
        let findings = self.findings();
        if findings.provenance.divergence.is_some() {
            page.value("mainstay_data_divergent", 1.0);
        }
        if findings.differing > 0 {
            page.value("mainstay_data_divergent_peers", findings.differing as f64);
        }
    }
}

/// Whether checksums show that the data is unchanged since this member wrote it, or since a comparison confirmed it.
pub(super) fn is_trusted(config: &Config, file: &bolt::View) -> bool {
    config.checksums && file.checksums_trusted()
}

/// Prepares for a snapshot from the leader, which makes the database a copy of the leader's. A database that differs is
/// kept, because it may be the only copy of its data.
pub(super) fn before_snapshot(shared: &Shared) -> disk::Result<()> {
    let (consistency, leader) = (&shared.repairs.consistency, shared.published.load().role.leader);
    consistency.change(|findings| {
        findings.provenance.replace_with((leader != 0).then_some(leader));
        findings.generation.0 += 1;
        findings.is_unconfirmed = true;
    });
    consistency.save(&*shared.disk, &shared.core);
    consistency.outdated.notify_one();
    if consistency.provenance().divergence.is_some() {
        let kept =
            Archive::of_divergent(&*shared.disk, &shared.core).store_database(&shared.core, shared.now())?;
        shared.logger.warn(
            "a snapshot from the leader replaces a database that differs from those of other members",
            &[("old-database-dir", kept.display().to_string().into())],
        );
    }
    Ok(())
}
