//! Limits the work of a read, so that a thread that others wait for can leave an expensive one to a worker.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::Revision;
use crate::error::{Error, Result};

/// What a read does about records that may not be in the page cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskAccess {
    /// It does not check. A page that is not cached blocks the thread.
    #[default]
    Unchecked,
    /// It stops with [`Interruption::Uncached`]. The check is a system call for each record.
    Avoid,
    /// It checks as well, and then waits for all pages of the leaf at once.
    Wait,
}

/// Why a read has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// It needs more work than the budget allows.
    Exhausted,
    /// It would have to wait for the disk, to read the record of this revision.
    Uncached(Revision),
    /// Nobody waits for its result any more.
    Cancelled,
    /// Its result would not fit into memory.
    OutOfMemory,
}

/// Decides whether a long read may allocate more.
pub trait MemoryGuard: std::fmt::Debug + Send {
    /// Called after about every megabyte. The read has produced at most about `bytes` so far.
    fn allows_more(&self, bytes: u64) -> bool;
}

/// The work between two calls of a [`MemoryGuard`].
const GUARD_INTERVAL_WORK: u64 = 8 << 10;

/// The work that reads may do. The unit is one key of the index, which takes some tens of nanoseconds.
#[derive(Debug)]
pub struct Budget {
    limit: u64,
    spent: Cell<u64>,
    pub(crate) disk: DiskAccess,
    cancelled: Option<Arc<AtomicBool>>,
    guard: Option<Box<dyn MemoryGuard>>,
    interruption: Cell<Option<Interruption>>,
}

impl Budget {
    /// A budget of so many units.
    pub fn of(limit: u64) -> Budget {
        Budget {
            limit,
            spent: Cell::new(0),
            disk: DiskAccess::Unchecked,
            cancelled: None,
            guard: None,
            interruption: Cell::new(None),
        }
    }

    /// A budget that is never exhausted.
    pub fn unlimited() -> Budget {
        Budget::of(u64::MAX)
    }

    /// A budget that lasts until the flag is set.
    pub fn until(cancelled: Arc<AtomicBool>) -> Budget {
        Budget { cancelled: Some(cancelled), ..Budget::unlimited() }
    }

    /// The same budget, with so many units.
    pub fn with_limit(self, limit: u64) -> Budget {
        Budget { limit, ..self }
    }

    /// The same budget, with another rule for the disk.
    pub fn with_disk(self, disk: DiskAccess) -> Budget {
        Budget { disk, ..self }
    }

    /// The same budget, which also ends when the guard says so.
    pub fn with_guard(self, guard: impl MemoryGuard + 'static) -> Budget {
        Budget { guard: Some(Box::new(guard)), ..self }
    }

    /// The work done so far.
    pub fn spent(&self) -> u64 {
        self.spent.get()
    }

    /// Why reads fail with [`Error::Interrupted`], if they do.
    pub fn interruption(&self) -> Option<Interruption> {
        self.interruption.get()
    }

    /// Counts work. Returns whether the read may go on.
    #[inline]
    pub(crate) fn spend(&self, work: u64) -> bool {
        let before = self.spent.replace(self.spent.get() + work);
        if let Some(guard) = &self.guard
            && before % GUARD_INTERVAL_WORK + work >= GUARD_INTERVAL_WORK
            && !guard.allows_more(self.spent() * crate::range::BYTES_PER_WORK)
        {
            self.interrupt(Interruption::OutOfMemory);
        }
        if self.cancelled.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed)) {
            self.interrupt(Interruption::Cancelled);
        }
        self.allows(0)
    }

    /// Whether this much further work fits. If not, the read is interrupted now, which wastes less.
    #[inline]
    pub(crate) fn allows(&self, work: u64) -> bool {
        if self.spent.get().saturating_add(work) > self.limit {
            self.interrupt(Interruption::Exhausted);
        }
        self.interruption.get().is_none()
    }

    pub(crate) fn interrupt(&self, why: Interruption) {
        self.interruption.set(self.interruption.get().or(Some(why)));
    }

    /// Fails if a read was interrupted, because its result is incomplete.
    #[inline]
    pub(crate) fn check(&self) -> Result<()> {
        self.interruption.get().map_or(Ok(()), |_| Err(Error::Interrupted))
    }
}
