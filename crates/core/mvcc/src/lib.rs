//! Revisioned keys: index, views, transactions, compaction, hash, schema, watch hub.
//!
//! What it is: etcd's multi-version store on top of a [`bolt`] file. One [`Store`], owned by one thread,
//! takes changes. Any number of [`View`]s show the state between two transactions, on any thread and without
//! a lock. A [`Revision`] names one change; an [`EventBatch`] holds the changes of one transaction.
//!
//! What it must not know: raft, members, users, lease clocks, streams.
//!
//! Reading order: `revision.rs` and `kv.rs` (the bytes of a record), `schema.rs` (all that the file holds),
//! `key_index/` (which revisions each key has), `write_buf.rs` and `pending_batch.rs` (what is not in the file yet),
//! `records.rs` (file and buffers as one), `store.rs` and `write_txn.rs` (the writer), `view.rs` and `range.rs` (the
//! readers), `event.rs` and `history.rs` (what watchers see), `watch/` (the hub), `compaction.rs`,
//! `defragmentation.rs`, `hash.rs`, `restore.rs`, `reclaimable.rs` (what a compaction would free), `accounting/` (sizes by prefix).

pub mod accounting;
mod budget;
mod compaction;
mod defragmentation;
mod error;
pub mod event;
pub mod gosort;
mod hash;
mod history;
pub mod key_index;
pub mod kv;
mod pending_batch;
mod range;
mod reclaimable;
mod records;
mod restore;
pub mod revision;
pub mod schema;
mod side;
mod store;
mod tombstones;
mod view;
pub mod watch;
mod write_buf;
mod write_txn;

#[cfg(test)]
mod tests;

pub use budget::{Budget, DiskAccess, Interruption, MemoryGuard};
pub use compaction::CompactionProgress;
pub use defragmentation::{Defragmentation, DefragmentationError, DefragmentationStep};
pub use error::{Error, Result};
pub use event::{Event, EventBatch, EventKind};
pub use hash::{CompactionHash, HashKv, hash_file};
pub use history::History;
pub use key_index::{KeyState, RangeEnd};
pub use kv::KeyValue;
pub use pending_batch::PendingBatch;
pub use range::{RangeQuery, RangeSummary, SortOrder, SortTarget, Visit};
pub use reclaimable::{Reclaimable, Survey};
pub use restore::{KeyReader, Restored};
pub use revision::Revision;
pub use store::{Counts, Store};
pub use view::View;
pub use write_txn::{Deleted, Put, WriteTxn};
