//! Handles SIGTERM and SIGINT until the member does so itself, and ends a shutdown that hangs.
//!
//! By default these signals end a process, but not process 1 of a container: the kernel only delivers signals
//! to it for which it has a handler. Until the member serves, handlers end such a process here, wherever it
//! waits: for the discovery service, for a directory in use, for a large database. All of that can be
//! interrupted safely, as by SIGKILL.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use telemetry::logging::Logger;

/// The exit code of a Go program that runs as process 1 and is ended by a signal.
const CODE: i32 = 2;
/// A shutdown waits up to one request timeout for clients and one for the next leader, and then writes its last files.
const SHUTDOWN_REQUEST_TIMEOUTS: u32 = 6;
/// How long the last log message may take, which can go to the disk that hangs.
const LOG_TIMEOUT: Duration = Duration::from_secs(2);

/// Ends the process on a signal, until [`Early::end`] is called.
pub(crate) struct Early(Arc<AtomicBool>);

impl Early {
    /// Starts handling signals. Handlers are installed only where the system would not end the process by
    /// itself.
    pub(crate) fn listen() -> Early {
        let is_early = Arc::new(AtomicBool::new(true));
        if std::process::id() == 1 {
            for signal in [SIGTERM, SIGINT] {
                signal_hook::flag::register_conditional_shutdown(signal, CODE, is_early.clone())
                    .expect("failed to install the signal handlers");
            }
        }
        Early(is_early)
    }

    /// From now on the member handles signals itself. Each also sets `is_signalled`.
    pub(super) fn end(&self, is_signalled: &Arc<AtomicBool>) {
        for signal in [SIGTERM, SIGINT] {
            signal_hook::flag::register(signal, is_signalled.clone())
                .expect("failed to install the signal handlers");
        }
        self.0.store(false, Ordering::Release);
    }
}

/// Starts a thread that ends the process if it outlasts a signal for too long, as when a sync never returns. That is as
/// safe as SIGKILL. The thread takes no lock of the member, so it also works while the supervisor cannot run.
pub(super) fn limit_shutdown(logger: &Logger, request_timeout: Duration) {
    let (limit, last_words) = (SHUTDOWN_REQUEST_TIMEOUTS * request_timeout, logger.clone());
    let started = Signals::new([SIGTERM, SIGINT]).and_then(|mut signals| {
        std::thread::Builder::new().name("shutdown-limit".into()).spawn(move || {
            signals.forever().next();
            std::thread::sleep(limit);
            let log = move || -> () {
                let fields = [("timeout", limit.into()), ("remedy", "Check whether the disk hangs".into())];
                last_words.fatal("exiting, because the shutdown has not finished in time", &fields)
            };
            if std::thread::Builder::new().spawn(log).is_ok() {
                std::thread::sleep(LOG_TIMEOUT);
            }
            signal_hook::low_level::exit(1)
        })
    });
    if let Err(error) = started {
        logger.warn("failed to limit the duration of a shutdown", &[("error", error.to_string().into())]);
    }
}
