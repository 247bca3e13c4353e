//! Restores snapshots into data directories, and opens the files of a stopped member. All tools share it.
//!
//! Must not know: the network, argument parsing, the layout of a backup repository.
//!
//! Reading order: [`restore`], which writes into a [`target`] and changes the revision with [`history`]; then
//! [`snapshot_db`] for read access.

#![allow(clippy::disallowed_methods, reason = "log messages have a time")]

pub mod database;
pub mod history;
pub mod locate;
pub mod log;
pub mod ownership;
pub mod restore;
pub mod snapshot_db;
pub mod target;
