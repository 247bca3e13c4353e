//! The command line for files of a member.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

/// The exit code of a Go program that runs as process 1 and is ended by a signal.
const ENDED_AS_FIRST: i32 = 2;

fn main() {
    posix::signals::init(posix::signals::Discard::InKernel);
    posix::file_limit::raise();
    if std::process::id() == 1 {
        end_at_signals();
    }
    std::process::exit(cli::main(&etcdutl::command::TOOL));
}

/// Process 1 of a container gets only signals for which it has a handler. Without one, nothing but a kill would end it
/// while it restores or waits.
fn end_at_signals() {
    for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
        let always = Arc::new(AtomicBool::new(true));
        signal_hook::flag::register_conditional_shutdown(signal, ENDED_AS_FIRST, always)
            .expect("these signals can be caught");
    }
}
