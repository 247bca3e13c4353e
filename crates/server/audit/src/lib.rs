//! The audit log: one JSON line for each request that changes something or is denied.
//!
//! Must not know: sockets, how a request is served, how a caller is identified.
//!
//! Reading order: `subject.rs` (what is copied from a request), `outcome.rs`, `record.rs` (the line), `log.rs` (the
//! queue and the thread that writes it).

#![allow(clippy::disallowed_methods, reason = "the log has its own thread, and records the time")]

mod log;
mod outcome;
mod record;
mod subject;

pub use log::{AuditLog, OpenError, Settings};
pub use outcome::Outcome;
pub use record::Record;
pub use subject::{Class, Subject};
