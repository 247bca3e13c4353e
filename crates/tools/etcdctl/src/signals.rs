//! Signals that end the process, caught where the system would not do that, or not well:
//!
//! - Process 1 of a container gets only signals for which it has a handler.
//! - At a prompt the terminal does not show what is typed, and would stay like that.
//!
//! Whoever has caught a signal once cannot leave it to the system again. So a thread goes on to catch them, and does
//! what the system would do, unless a command listens itself.

use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use crate::password;

/// The exit code of a Go program that runs as process 1 and is ended by a signal.
const ENDED_AS_FIRST: i32 = 2;

/// Whether a command listens to SIGINT and SIGTERM.
static HAS_LISTENER: AtomicBool = AtomicBool::new(false);

/// Catches signals if this is process 1.
pub(crate) fn catch_as_first() {
    if std::process::id() == 1 {
        catch();
    }
}

/// Catches signals from now on.
pub(crate) fn catch() {
    static CATCHING: Once = Once::new();
    CATCHING.call_once(|| {
        // This takes descriptors. Without any, everything stays as it is.
        let Ok(mut signals) = Signals::new([SIGHUP, SIGINT, SIGQUIT, SIGTERM]) else { return };
        std::thread::spawn(move || signals.forever().for_each(end));
    });
}

/// From now on a command is told of SIGINT and SIGTERM, and they end nothing here.
pub(crate) fn leave() {
    HAS_LISTENER.store(true, Ordering::Relaxed);
}

fn end(signal: i32) {
    password::end_at_prompt();
    if HAS_LISTENER.load(Ordering::Relaxed) && [SIGINT, SIGTERM].contains(&signal) {
        return;
    }
    let _terminal_may_be_gone = top::restore_terminal();
    if std::process::id() == 1 {
        std::process::exit(ENDED_AS_FIRST);
    }
    // It does not come back: the system ends a process at each of these signals.
    let _ended = emulate_default_handler(signal);
}
