//! The command line for files of a member, and what it shares with the command line for clusters.
//!
//! Must not know: the network.
//!
//! Reading order: [`cli`] (a table of commands and flags, and how a command line is read against it), then what
//! output is made of: [`json`], [`table`], [`text`]; then `command/`, one file per command.

// A command line tool may wait and measure time.
#![allow(clippy::disallowed_methods, reason = "took = ... is printed")]

pub mod cli;
pub mod command;
mod copy;
mod database;
mod history;
mod inspect;
pub mod json;
mod locate;
mod log;
pub mod ownership;
pub mod progress;
mod recovery;
pub mod restore;
pub mod snapshot_db;
pub mod table;
mod target;
pub mod text;

pub use recovery::FINDING_IDS;
