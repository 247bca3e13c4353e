//! The limit of file descriptors: raised as far as the system allows, with a clear error if it is still too
//! low.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use telemetry::logging::Logger;
use telemetry::metrics::file_limit;

use crate::v3rpc::DESCRIPTORS_RESERVED;

/// Raises the soft limit to the hard one, as Go's runtime does at start. The usual soft limit of 1,024 is
/// meant for programs that use `select`, not for servers.
pub(crate) fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum {
        // If this fails, the limit stays as it was. `check_limit` reports one that is too low.
        let _as_before = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    }
}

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
