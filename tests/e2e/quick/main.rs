//! The end-to-end suites of the quick set. They are a binary of their own, so that the quick set compiles no others.

// Tests of processes wait and watch the clock.
#![allow(clippy::disallowed_methods, reason = "processes are waited for")]

mod cluster;
mod faults;
mod leader_ends;
mod start_stop;
