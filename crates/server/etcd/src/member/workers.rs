//! Pools of threads that are started on demand. Each has a runtime of its own, which runs no tasks, but lets its threads
//! have a name and a priority. Jobs beyond its number of threads wait.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

/// How long a worker without work stays.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// The threads of a pool whose callers limit the number of jobs themselves.
const THREADS_MAX: usize = 512;
/// Enough for every member of a large cluster to request a hash at the same time.
const HASHERS_MAX: usize = 8;

/// The workers for expensive reads, shared by all network threads. Other requests take precedence.
pub(crate) fn readers() -> &'static Runtime {
    static WORKERS: OnceLock<Runtime> = OnceLock::new();
    WORKERS.get_or_init(|| pool("reader", THREADS_MAX, telemetry::system::lower_thread_priority))
}

/// The workers for watchers, at most three for each network thread. Live events wait for them, so they keep their priority.
pub(crate) fn prefetchers() -> &'static Runtime {
    static WORKERS: OnceLock<Runtime> = OnceLock::new();
    WORKERS.get_or_init(|| pool("prefetch", THREADS_MAX, || ()))
}

/// The workers for the hashes by which members are compared. Each reads all keys, so requests take precedence.
pub(crate) fn hashers() -> &'static Runtime {
    static WORKERS: OnceLock<Runtime> = OnceLock::new();
    WORKERS.get_or_init(|| pool("hash", HASHERS_MAX, telemetry::system::lower_thread_priority))
}

fn pool(name: &str, threads_max: usize, on_start: fn()) -> Runtime {
    let mut builder = Builder::new_current_thread();
    builder.thread_name(name).max_blocking_threads(threads_max);
    builder.thread_keep_alive(IDLE_MAX).on_thread_start(on_start);
    builder.build().expect("a runtime without sockets and timers needs nothing from the system")
}

/// Limits how many large reads run at once on all network threads. They take turns in the order of their arrival.
pub(crate) struct ReadSlots(tokio::sync::Semaphore);

impl ReadSlots {
    const PERMITS: usize = 1_024;

    pub(crate) fn new() -> ReadSlots {
        ReadSlots(tokio::sync::Semaphore::new(ReadSlots::PERMITS))
    }

    /// Waits for one of so many slots. There are at least two, so that one long read does not stop all others.
    pub(crate) async fn one_of(&self, slots: usize) -> tokio::sync::SemaphorePermit<'_> {
        let permits = ReadSlots::PERMITS / slots.max(2);
        self.0.acquire_many(permits as u32).await.expect("the semaphore is never closed")
    }
}
