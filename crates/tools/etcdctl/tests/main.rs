//! The suites that run the `etcdctl` binary, linked into one test binary.

// Tests of processes wait and watch the clock.
#![allow(clippy::disallowed_methods, reason = "processes are waited for")]

mod against_go;
mod side_by_side;
mod without_a_server;

// Shared code, not a suite.
pub(crate) mod terminal;
