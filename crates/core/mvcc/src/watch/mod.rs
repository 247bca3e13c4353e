//! Watching: which changes each watcher is sent, in which order, and what it is sent when nothing has
//! happened.
//!
//! A [`Hub`] belongs to one thread and serves the watch streams of that thread. It is given every revision's
//! [`EventBatch`](crate::EventBatch), shared with all other hubs, and reads history from a
//! [`View`](crate::View) for watchers that are behind; it takes no lock. It puts out [`HubOutput`]s, which
//! must be sent in the same order. They share the encoded events, but can keep a view alive.
//!
//! Reading order: this file, `hub.rs` (the state of each watcher), `group.rs` (live events), `catch_up.rs`
//! (history), `events.rs` (the bytes), `prefetch.rs`, `interval.rs`, `fragment.rs`.

mod catch_up;
mod events;
mod fragment;
mod group;
mod hub;
mod interval;
mod prefetch;
mod slots;

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
pub use events::WatchEvent;
pub use fragment::fragments;
pub use hub::Hub;
pub use prefetch::Prefetch;

use crate::RangeEnd;

/// A watcher, for reports.
#[derive(Clone, Copy, Debug)]
pub struct WatcherStatus<'a> {
    /// Its id on its stream.
    pub id: i64,
    /// The start of its range.
    pub key: &'a [u8],
    /// The end of its range.
    pub end: &'a RangeEnd,
    /// How many revisions the hub has that were not yet looked at for it.
    pub lag: u64,
}

/// How [`Hub::publish`] delivers events. The later ones cost less.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// One revision in each response.
    Live,
    /// Several revisions in one response, as for a watcher that is behind.
    Merged,
    /// `Deferred` for keys and ranges with many watchers, which cause the load, and `Merged` for the others.
    Shedding,
    /// No response. The watchers that are affected read the events from history.
    Deferred,
}

/// A map whose keys clients have a say in. It must not be a hash map: they could choose keys that collide.
type Map<K, V> = std::collections::BTreeMap<K, V>;

/// The watch id of a progress notification that speaks for its whole stream.
pub const WHOLE_STREAM: i64 = -1;

/// What a new watcher wants.
#[derive(Clone, Debug)]
pub struct WatchSpec {
    /// The stream it is on: any number by which the caller tells its streams apart.
    pub stream: u64,
    /// The id it wants; 0 to be given one.
    pub id: i64,
    /// The key, or the first of the range. Empty means the key of one zero byte.
    pub key: Bytes,
    /// Where the range ends.
    pub end: RangeEnd,
    /// The first revision it wants events of; 0 for all events from now on.
    pub start_revision: i64,
    /// Leave puts out.
    pub no_put: bool,
    /// Leave deletions out.
    pub no_delete: bool,
    /// Add the previous record of the key to every event.
    pub prev_kv: bool,
    /// Send it progress notifications when it has no events.
    pub progress_notify: bool,
    /// It accepts one response in several parts.
    pub fragment: bool,
}

/// Why a watcher was not created. Its stream stays open, and no id was used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreateError {
    /// The start revision is negative.
    Compacted,
    /// The range ends at or before its key.
    EmptyRange,
    /// The id is in use on the stream.
    DuplicateId,
}

impl CreateError {
    /// The cancel reason that clients see.
    pub fn message(self) -> &'static str {
        match self {
            CreateError::Compacted => api::error::ErrorCode::Compacted.message(),
            CreateError::EmptyRange => api::error::cancel_reason::EMPTY_RANGE,
            CreateError::DuplicateId => api::error::cancel_reason::DUPLICATE_ID,
        }
    }
}

impl fmt::Display for CreateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for CreateError {}

/// Something to send on a stream.
#[derive(Clone, Debug)]
pub struct HubOutput {
    /// The stream.
    pub stream: u64,
    /// One response is sent for each of these ids. They differ in nothing but the id.
    pub watch_ids: Arc<[i64]>,
    /// What the response says.
    pub kind: Kind,
}

/// What a response says.
#[derive(Clone, Debug)]
pub enum Kind {
    /// Events: never empty, in revision order, every revision whole.
    Events {
        /// For the header: with this response, the watcher has all its events up to this revision.
        revision: i64,
        /// With previous values where the watcher wants them.
        events: Arc<[WatchEvent]>,
        /// The watcher can take the response in parts; see [`fragments`].
        fragment: bool,
    },
    /// The watcher needs history that compaction has removed; it is sent nothing more. Its id stays in use
    /// until it is cancelled. The response has no revision in its header and no reason.
    Compacted {
        /// The store's compact revision.
        compact_revision: i64,
    },
    /// Every event up to this revision has been put out before. [`WHOLE_STREAM`] as id speaks for all
    /// watchers.
    Progress {
        /// For the header.
        revision: i64,
    },
}

/// How many streams and watchers a hub has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubCounts {
    /// Streams that have or had a watcher.
    pub streams: usize,
    /// Watchers, without those that compaction has ended and that still hold their id.
    pub watchers: usize,
    /// Watchers that are behind, whether they read history or wait for their stream.
    pub slow: usize,
}

/// What a watcher wants of each event and response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Options {
    no_put: bool,
    no_delete: bool,
    prev_kv: bool,
    progress_notify: bool,
    fragment: bool,
}

impl Options {
    fn of(spec: &WatchSpec) -> Options {
        let WatchSpec { no_put, no_delete, prev_kv, progress_notify, fragment, .. } = *spec;
        Options { no_put, no_delete, prev_kv, progress_notify, fragment }
    }

    /// Watchers of one variant are sent the same bytes.
    fn variant(self) -> usize {
        usize::from(self.no_put) | usize::from(self.no_delete) << 1 | usize::from(self.prev_kv) << 2
    }
}

/// How many variants there are.
const VARIANTS: usize = 8;
