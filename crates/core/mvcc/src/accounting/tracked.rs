//! The size of prefixes that the operator has chosen, which may overlap.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use crate::key_index::IndexView;

/// The keys that exist under a prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LiveSize {
    /// How many.
    pub keys: u64,
    /// The bytes of keys and current values.
    pub bytes: u64,
}

/// A prefix whose size the store keeps current. Any thread may read it.
#[derive(Debug)]
pub struct TrackedPrefix {
    prefix: Box<[u8]>,
    /// The size when tracking began, and the changes since.
    base: OnceLock<LiveSize>,
    keys: AtomicI64,
    bytes: AtomicI64,
}

impl TrackedPrefix {
    pub(super) fn new(prefix: &[u8]) -> TrackedPrefix {
        let (keys, bytes) = Default::default();
        TrackedPrefix { prefix: prefix.into(), base: OnceLock::new(), keys, bytes }
    }

    /// The prefix.
    pub fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// The size with all that has been applied. `None` until its [`Census`] has run.
    pub fn size(&self) -> Option<LiveSize> {
        let base = self.base.get()?;
        Some(LiveSize {
            keys: base.keys.saturating_add_signed(self.keys.load(Relaxed)),
            bytes: base.bytes.saturating_add_signed(self.bytes.load(Relaxed)),
        })
    }

    pub(super) fn add(&self, keys: i64, bytes: i64) {
        self.keys.store(self.keys.load(Relaxed) + keys, Relaxed);
        self.bytes.store(self.bytes.load(Relaxed) + bytes, Relaxed);
    }
}

/// Counts what newly tracked prefixes held at the start. That walks the key index, so it is left to another thread.
#[must_use = "the sizes are unknown until it has run"]
pub struct Census {
    pub(crate) index: IndexView,
    pub(crate) prefixes: Vec<Arc<TrackedPrefix>>,
    /// Those of `prefixes` that were not tracked before.
    pub(crate) new: Vec<Arc<TrackedPrefix>>,
}

impl Census {
    /// All tracked prefixes, in the order in which they were given.
    pub fn prefixes(&self) -> &[Arc<TrackedPrefix>] {
        &self.prefixes
    }

    /// Counts, without reading the database file.
    pub fn run(self) {
        for tracked in self.new {
            tracked.base.get_or_init(|| self.index.live_size(&tracked.prefix));
        }
    }
}
