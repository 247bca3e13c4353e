//! Real server processes under hard conditions: kills under load, foreign clients, hostile networks, full disks.
//!
//! This library holds what the tests of this package and the command `kill-loop`
//! share. Nothing here is shipped.
//!
//! Reading order: `rpc.rs` (one connection), `raw.rs` (the same, byte by byte), `history.rs` (what the watch stream
//! says happened), `ledger.rs` (what was asked for and what was answered), `book.rs` (both, and what clients share),
//! `load.rs` (a client), then `kill_loop.rs` with its writers and its checks, and `partitions.rs`, clusters whose
//! members are cut off from each other, paused and killed; and `steady.rs`, clients that only write, through whatever
//! happens. `corruption_loop.rs` corrupts the members of a `secured.rs` cluster. Apart from these: `lanes.rs`, a whole member on one thread, over `faulty_disk.rs`;
//! `small_disk.rs`, a file system that is soon full.

// Tests of processes wait and watch the clock.
#![allow(clippy::disallowed_methods, reason = "processes are waited for")]

pub mod book;
pub mod corrupt;
pub mod corruption_loop;
pub mod dist;
pub mod faulty_disk;
pub mod history;
pub mod kill_loop;
pub mod lanes;
pub mod ledger;
pub mod load;
pub mod partitions;
pub mod process;
pub mod raw;
pub mod rpc;
pub mod secured;
pub mod small_disk;
pub mod steady;
