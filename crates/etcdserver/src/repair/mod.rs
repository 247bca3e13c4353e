//! Automatic repair of a member whose database is corrupt or missing.
//!
//! Reading order: `compare.rs` (what other members' hashes say),
//! `quarantine.rs` (when a running member stops for a repair), `database.rs` (how the database is
//! replaced before raft starts), `archive.rs` (where the old files go).

pub mod archive;
pub mod compare;
mod database;
mod error;
pub mod quarantine;

pub use database::{Repair, Repaired, is_database_fault};
pub use error::{Error, Refusal};
