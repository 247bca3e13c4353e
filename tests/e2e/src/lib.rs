//! Real server processes under hard conditions: kills under load, foreign clients, hostile networks, full disks.
//!
//! This library holds what the tests of this package and the drill share. Nothing here is shipped.
//!
//! Reading order: `rpc.rs` (one connection), `raw.rs` (the same, byte by byte), `history.rs` (what the watch stream
//! says happened), `ledger.rs` (what was asked for and what was answered), `book.rs` (both, and what clients share),
//! `load.rs` (a client), and `steady.rs`, clients that only write, through whatever happens.
//! Apart from these: `lanes.rs`, a whole member on one thread, over `faulty_disk.rs`;
//! `small_disk.rs`, a file system that is soon full.

// Tests of processes wait and watch the clock.
#![allow(clippy::disallowed_methods, reason = "processes are waited for")]

pub mod book;
pub mod corrupt;
pub mod dist;
pub mod faulty_disk;
pub mod history;
pub mod lanes;
pub mod ledger;
pub mod load;
pub mod process;
pub mod raw;
pub mod rpc;
pub mod secured;
pub mod small_disk;
pub mod steady;
