//! What the server takes from the operating system: its architecture, random bytes, memory, the address of the
//! machine and standard output.

pub mod host;
pub mod memory;
pub mod output;

use crate::SetupError;

/// Go's name of this architecture.
pub fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

/// Random bytes of the system. This works without `/dev`, too.
pub fn random(bytes: &mut [u8]) -> Result<(), SetupError> {
    getrandom::fill(bytes).map_err(SetupError::Random)
}

/// A random number from the operating system.
pub fn random_u64() -> Result<u64, SetupError> {
    getrandom::u64().map_err(SetupError::Random)
}

/// Bytes that the other threads of this process have read from devices; `None` if the kernel does not report them.
pub fn device_reads_of_other_threads() -> Option<u64> {
    let bytes = |path| {
        let text = std::fs::read_to_string(path).ok()?;
        text.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse::<u64>().ok()
    };
    Some(bytes("/proc/self/io")?.saturating_sub(bytes("/proc/thread-self/io")?))
}

/// How much the nice value of a worker exceeds that of the process. With much more, a busy machine would starve it.
const WORKER_NICENESS: i32 = 5;

/// Gives the calling thread a lower priority than the main thread. On Linux each thread has its own.
pub fn lower_thread_priority() {
    use rustix::process::{getpid, getpriority_process, setpriority_process};
    // A thread that is not allowed to do this works as well at the normal priority.
    let _ = getpriority_process(Some(getpid()))
        .and_then(|nice| setpriority_process(None, nice + WORKER_NICENESS));
}
