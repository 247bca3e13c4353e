//! Rejects a limit of file descriptors that is too low.

use telemetry::logging::Logger;
use telemetry::metrics::file_limit;

use crate::v3rpc::DESCRIPTORS_RESERVED;

/// Ends the process before it touches anything if there would be no descriptors for clients.
pub(super) fn check_limit(logger: &Logger) {
    let limit = file_limit();
    let reserved = DESCRIPTORS_RESERVED as u64;
    // Zero means that the limit is unknown.
    if (1..=reserved).contains(&limit) {
        logger.fatal(
            "file descriptor limit of etcd process is too low; please set higher",
            &[("limit", limit.into()), ("recommended-limit", reserved.into())],
        );
    }
}
