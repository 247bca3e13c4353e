//! Log messages about the checksums of the database.

use bolt::{Db, RescanReason};
use telemetry::logging::Logger;

/// Logs what has happened to the checksums of a database that has just been opened.
pub(crate) fn log_opened(logger: &Logger, db: &mut Db) {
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
