//! The single-threaded runtime that every thread with sockets runs.
//!
//! Work that would block it (hashing a database, reading it from a file or writing it to one) goes to a few
//! worker threads, which end after a while without work. Such a runtime is ended with `shutdown_background`,
//! which does not wait for workers that are still busy: what they use outlives the runtime.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use crate::SetupError;

/// Workers beside a runtime; further work waits for one of them.
const WORKERS_MAX: usize = 8;
/// How long a worker waits for work.
const WORKER_IDLE_MAX: Duration = Duration::from_secs(5);

/// Fails if the system has no descriptors left.
pub fn of_one_thread() -> Result<Runtime, SetupError> {
    Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(WORKERS_MAX)
        .thread_keep_alive(WORKER_IDLE_MAX)
        .build()
        .map_err(SetupError::Runtime)
}
