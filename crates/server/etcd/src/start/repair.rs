//! Log messages about a repaired WAL, and what to do when the data directory cannot be opened.

use std::fmt::Display;

use disk::Disk;
use etcdserver::bootstrap::Error;
use etcdserver::repair::Refusal;
use etcdserver::repair::decision::Action;
use etcdserver::{Config, raft};
use telemetry::logging::Logger;

use super::join::Failure;
use super::replace::Unopened;
use crate::member::lines::data_remedy;
use crate::member::repair::remedy;

/// Logs in etcd's words that the log was repaired and why, and where the copy from before the repair is.
pub(super) fn say(repair: &wal::Repair, logger: &Logger) {
    let path = || ("path", repair.path.display().to_string().into());
    let eof = "unexpected EOF";
    logger.info("repairing", &[path()]);
    logger.info("repaired", &[path(), ("error", eof.into())]);
    let why = format!("{eof}: {} (at offset {})", repair.what, repair.offset);
    let mut fields = vec![("error", why.into())];
    fields.extend(repair.copy.iter().map(|copy| ("copy", copy.display().to_string().into())));
    logger.info("repaired WAL", &fields);
}

/// Logs why the data directory could not be opened, and returns the final error.
pub(super) fn say_failed(unopened: &Unopened, disk: &dyn Disk, config: &Config, logger: &Logger) -> Failure {
    let error = &*unopened.error;
    if let Some(repair) = error.repair() {
        say(repair, logger);
    }
    if let Error::CommitAhead { commit, last } = error.cause() {
        let fields = [("adjusted-commit-index", (*commit).into()), ("last-wal-entry-index", (*last).into())];
        logger.error("adjusted commit index is ahead of the last WAL entry", &fields);
    }
    match unopened.action {
        Some(Action::Rejoin(_)) => Failure::Data(with_remedy(error, disk, config)),
        Some(Action::Refuse(refusal @ (Refusal::NoSpace | Refusal::Divergent))) => {
            Failure::Start(format!("{error}, and {refusal}. {}", remedy(refusal, config)))
        }
        Some(Action::Refuse(Refusal::Placed)) => Failure::Start(format!(
            "{}. That does not apply to a backup that was put in place. {}",
            with_remedy(error, disk, config),
            remedy(Refusal::Placed, config)
        )),
        _ if error.is_data_fault() => Failure::Start(with_remedy(error, disk, config)),
        _ => Failure::Start(error.to_string()),
    }
}

/// The final error when raft cannot start.
pub(super) fn raft_failed(error: &raft::Error, disk: &dyn Disk, config: &Config) -> Failure {
    match error {
        raft::Error::Settings(_) => Failure::Start(error.to_string()),
        _ => Failure::Data(with_remedy(error, disk, config)),
    }
}

/// Adds the recovery commands to an error about the data directory. Also names the newest copy of a repaired WAL
/// segment, if there is one, because it may hold entries that the WAL lacks.
pub(super) fn with_remedy(error: &dyn Display, disk: &dyn Disk, config: &Config) -> String {
    let mut text = error.to_string();
    if let Some(copy) = wal::copies(disk, &config.wal_path()).unwrap_or_default().last() {
        text += &format!(" (a WAL segment was truncated at startup; the original is {})", copy.display());
    }
    let stop = if text.ends_with('?') { "" } else { "." };
    format!("{text}{stop} {}", data_remedy(config))
}
