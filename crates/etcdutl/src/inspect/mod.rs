//! Shows the files of a member in words. Nothing is changed, and nothing is locked for longer than it takes
//! to read.
//!
//! `database.rs`: what takes the space, and the history of one key. `log.rs`: entries of the log.
//! `snap.rs`: raft snapshots.
//! `object.rs`: values of Kubernetes, by kind and name or as a whole (`kubernetes.rs`, `yaml.rs`).

mod database;
mod kubernetes;
mod log;
mod object;
mod snap;
mod yaml;

pub(crate) use database::{KeyQuery, Wanted, history, record, space, typed_key, value};
pub(crate) use log::entries;
pub use object::{name as object_name, readable as readable_value};
pub(crate) use snap::snapshots;

/// The output format. JSON has one object per line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    Text,
    Json,
}
