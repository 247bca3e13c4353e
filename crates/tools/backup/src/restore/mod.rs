//! Reading a backup: restoring it into a data directory or a running cluster, and verifying it.
//!
//! Reading order: `reader.rs` (fetches and checks files), `target.rs` with `choice.rs` (from flags to a timeline and a revision),
//! `replay.rs` (runs the plan of `repository/past.rs`, avoiding corrupt files), `rebuild.rs` (adds compaction and leases from
//! `states.rs`, and `users.rs`), then its users: `data_dir.rs` and `mirror.rs`. `verify.rs` and
//! `history.rs` only read. `cursor.rs` lists for a standby.

pub mod choice;
pub mod cursor;
pub mod data_dir;
pub mod history;
pub mod mirror;
pub mod point;
pub mod reader;
mod rebuild;
pub mod replay;
mod states;
pub mod target;
pub mod time;
pub mod users;
pub mod verify;

use cli::err;

pub use crate::repository::timeline::revisions;

/// Prints a warning on standard error.
pub fn warn(text: &str) {
    err(&format!("Warning: {text}\n"));
}
