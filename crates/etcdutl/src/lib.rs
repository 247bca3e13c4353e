//! The command line for files of a member.
//!
//! Must not know: the network.
//!
//! Reading order: [`command`] (one file per command), then the modules that do their work: [`restore`],
//! `inspect/` and `recovery/`.

// A command line tool may wait and measure time.
#![allow(clippy::disallowed_methods, reason = "took = ... is printed")]

pub mod command;
mod copy;
mod database;
mod history;
mod inspect;
mod locate;
mod log;
pub mod ownership;
mod recovery;
pub mod restore;
pub mod snapshot_db;
mod target;

pub use recovery::FINDING_IDS;
