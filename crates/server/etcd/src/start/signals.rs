//! Handles SIGTERM and SIGINT until the member does so itself.
//!
//! By default these signals end a process, but not process 1 of a container: the kernel only delivers signals
//! to it for which it has a handler. Until the member serves, handlers end such a process here, wherever it
//! waits: for the discovery service, for a directory in use, for a large database. All of that can be
//! interrupted safely, as by SIGKILL.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGINT, SIGTERM};

/// The exit code of a Go program that runs as process 1 and is ended by a signal.
const CODE: i32 = 2;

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
