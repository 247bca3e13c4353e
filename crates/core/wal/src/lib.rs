//! The raft log on disk: etcd's segments, records and checksums, its `.snap` files, and their repair.
//!
//! What it is: [`Wal`], the log open for writing; [`Replay`], what [`Wal::open`] has read from it;
//! [`PrepareJob`], which zero-fills ahead of the log on another thread; [`snapshot_records`], [`read`] and
//! [`verify`](verify()) for read-only access; [`snap`] for the snapshot files beside the log. The bytes are
//! described in `docs/internals/formats/wal.md` and `docs/internals/formats/snap.md`.
//!
//! What it must not know: what an entry means, the database, peers, what time it is.
//!
//! Reading order: `record.rs`, `encoder.rs`, `decoder.rs` (bytes only, the rules for torn writes), `reader.rs`,
//! `segment.rs`, `ahead.rs`, `wal.rs`, `open.rs`, `repair.rs`; then `purge.rs`, `snap.rs`, `verify.rs`, `scrub.rs`,
//! `salvage.rs`.

mod ahead;
pub mod decoder;
pub mod encoder;
mod error;
mod open;
mod purge;
mod reader;
pub mod record;
mod repair;
pub mod salvage;
pub mod scrub;
pub mod segment;
pub mod snap;
mod verify;
mod wal;

pub use ahead::PrepareJob;
pub use error::{Error, Result};
pub use open::{Replay, Survey, is_zero, read, recorded_snapshots, snapshot_records, survey, survey_from};
pub use purge::{Purge, purge};
pub use repair::{Repair, copies};
pub use segment::exists;
pub use verify::{Problem, Report, SegmentReport, verify};
pub use wal::{EncodedEntry, Options, SEGMENT_BYTES, Wal, Written};

#[cfg(test)]
mod tests;
