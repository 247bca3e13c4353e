//! Starts real servers and tools, ours and Go's, for the tests that need processes.
//!
//! What it offers: [`Binaries`] (the programs of a release), [`Member`] (a server process with its own
//! scratch directory and ports), [`run`] (a tool's output and exit code). Everything listens on loopback and
//! ends with the test.
//!
//! What it must not know: any etcd type. It sees what a user sees: files, ports, text.
//!
//! Reading order: `binaries.rs`, `member.rs`, `cluster.rs` (several members), `ports.rs`, `network.rs`,
//! `fabric.rs` (members that can be cut off from each other), `names.rs` (a DNS server), `deaf.rs` (ports
//! behind a dead route), `waits.rs`, `tool.rs`, `process.rs`, `certificates.rs`, `counts.rs`, `skip.rs`, `stale.rs`.

// Tests of processes wait and watch the clock.
#![allow(clippy::disallowed_methods, reason = "processes are waited for")]

mod binaries;
mod certificates;
mod cluster;
mod counts;
mod deaf;
mod fabric;
mod member;
mod names;
mod network;
mod ports;
mod process;
mod rootless;
mod skip;
mod stale;
mod tool;
mod waits;

pub use binaries::{Binaries, go_release, installed, ours};
pub use certificates::{Authority, CLIENT, Files, LOOPBACK, Owner};
pub use cluster::Cluster;
pub use counts::say;
pub use deaf::Deaf;
pub use fabric::{Fabric, Room};
pub use member::{Member, Options};
pub use names::{Manner, Names, Record, with_names};
pub use network::with_default_ports;
pub use ports::free_port;
pub use process::{Process, lone_member};
pub use rootless::{as_process_1, ran_in_a_namespace};
pub use skip::{has_ipv6_loopback, skip};
pub use tool::{CONNECTION_CAUSE, Output, is_duration, run, run_with_input};
pub use waits::{
    AtEnd, BUILD_LIMIT, Beside, Killed, PATIENCE, connect, first_line, joined, output, output_with_input,
};
