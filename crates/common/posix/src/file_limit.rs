//! The limit of file descriptors, as Go sets it (`syscall/rlimit.go`).

use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

static INHERITED: OnceLock<Rlimit> = OnceLock::new();

/// Raises the soft limit to the hard one. The usual 1,024 is meant for programs that use `select`.
pub fn raise() {
    let maximum = INHERITED.get_or_init(|| getrlimit(Resource::Nofile)).maximum;
    set(Rlimit { current: maximum, maximum });
}

/// Returns to the inherited limit, before running a user's command that may use `select`.
pub fn restore() {
    if let Some(limit) = INHERITED.get() {
        set(*limit);
    }
}

fn set(limit: Rlimit) {
    if getrlimit(Resource::Nofile) != limit {
        // A sandbox may forbid this. As in Go, the process then runs with the limit that it has.
        let _unchanged = setrlimit(Resource::Nofile, limit);
    }
}
