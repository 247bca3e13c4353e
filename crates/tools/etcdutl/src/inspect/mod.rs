//! Shows the files of a member in words. Nothing is changed, and nothing is locked for longer than it takes
//! to read.
//!
//! `database.rs`: what takes the space, and the history of one key. `log.rs`: entries of the log.
//! `snap.rs`: raft snapshots.

mod database;
mod log;
mod snap;

pub(crate) use database::{KeyQuery, Wanted, history, space, value};
pub(crate) use log::entries;
pub(crate) use snap::snapshots;

/// The output format. JSON has one object per line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    Text,
    Json,
}
