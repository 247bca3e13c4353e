//! The checksums of the database and its index checkpoint: how a member opens them, and its log messages.

use bolt::{Db, RescanReason};
use etcdserver::bootstrap::StorageOptions;
use telemetry::logging::Logger;

/// How a member opens its database. The tools use no index checkpoint, because they must verify every page.
pub(crate) fn database_options(config: &etcdserver::Config) -> bolt::Options {
    bolt::Options { checkpoint_seed: Some(config.seed), ..StorageOptions::default().db }
}

/// Logs what has happened to the checksums of a database that has just been opened.
pub(crate) fn log_opened(logger: &Logger, db: &mut Db) {
    if db.skipped_pages() > 0 {
        logger.info(
            "restored the key index from its checkpoint",
            &[("skipped-pages", db.skipped_pages().into())],
        );
    }
    if let Some(rescan) = db.rescan() {
        let fields = [("reason", rescan.reason.to_string().into()), ("pages", rescan.pages.into())];
        let message = "rebuilt database checksums";
        match rescan.reason {
            RescanReason::Missing | RescanReason::Stale => logger.info(message, &fields),
            RescanReason::Invalid => logger.warn(message, &fields),
        }
    }
    log_write_error(logger, db);
}

/// Logs a failure to write the checksum files, if there has been one since the last call.
pub(crate) fn log_write_error(logger: &Logger, db: &mut Db) {
    if let Some(error) = db.take_checksum_error() {
        let message =
            "failed to write database checksums; the data is not affected, and the member will retry";
        logger.warn(message, &[("error", error.to_string().into())]);
    }
}
