//! A disk that tracks its unfinished operations, so that another thread can see that one has stalled.
//!
//! Each operation is timed by itself, so long work that makes progress is not a stall. Removals and truncations are not
//! timed, because their duration grows with the file. Neither are reads through a [`Mapping`].
#![warn(clippy::missing_trait_methods, reason = "a default method would bypass that of the wrapped disk")]

use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::{Disk, File, LockKind, Mapping, Metadata, OpenMode, Result};

/// An operation that has not returned yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stall {
    /// The operation, as in [`crate::Error`].
    pub operation: &'static str,
    /// The file or directory.
    pub path: Arc<Path>,
    /// How long it has been running.
    pub duration: Duration,
}

struct Operation {
    name: &'static str,
    path: Arc<Path>,
    started: Duration,
}

struct Pending {
    clock: Box<dyn Fn() -> Duration + Send + Sync>,
    /// Slots are reused, so there is at most one for each thread.
    slots: Mutex<Vec<Option<Operation>>>,
}

impl Pending {
    fn slots(&self) -> MutexGuard<'_, Vec<Option<Operation>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn track<T>(&self, name: &'static str, path: Arc<Path>, run: impl FnOnce() -> T) -> T {
        let operation = Operation { name, path, started: (self.clock)() };
        let mut slots = self.slots();
        let slot = slots.iter().position(Option::is_none).unwrap_or_else(|| {
            slots.push(None);
            slots.len() - 1
        });
        slots[slot] = Some(operation);
        drop(slots);
        let result = run();
        self.slots()[slot] = None;
        result
    }
}

impl fmt::Debug for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}

/// Another disk, with its operations timed.
#[derive(Debug)]
pub struct MonitoredDisk {
    disk: Box<dyn Disk>,
    pending: Arc<Pending>,
}

impl MonitoredDisk {
    /// `clock` returns a monotonic time.
    pub fn new(
        disk: impl Disk + 'static,
        clock: impl Fn() -> Duration + Send + Sync + 'static,
    ) -> MonitoredDisk {
        let pending = Arc::new(Pending { clock: Box::new(clock), slots: Mutex::default() });
        MonitoredDisk { disk: Box::new(disk), pending }
    }

    /// The oldest unfinished operation. This never waits for the disk.
    pub fn longest_stall(&self) -> Option<Stall> {
        let now = (self.pending.clock)();
        let slots = self.pending.slots();
        let oldest = slots.iter().flatten().min_by_key(|operation| operation.started)?;
        Some(Stall {
            operation: oldest.name,
            path: oldest.path.clone(),
            duration: now.saturating_sub(oldest.started),
        })
    }
}

#[derive(Debug)]
struct MonitoredFile {
    file: Box<dyn File>,
    path: Arc<Path>,
    pending: Arc<Pending>,
}

impl MonitoredFile {
    fn track<T>(&self, name: &'static str, run: impl FnOnce() -> T) -> T {
        self.pending.track(name, self.path.clone(), run)
    }
}

impl Disk for MonitoredDisk {
    fn open(&self, path: &Path, how: OpenMode, mode: u32) -> Result<Box<dyn File>> {
        let file = self.pending.track("open", path.into(), || self.disk.open(path, how, mode))?;
        Ok(Box::new(MonitoredFile { file, path: path.into(), pending: self.pending.clone() }))
    }

    fn create_dir_all(&self, path: &Path, mode: u32) -> Result<()> {
        self.pending.track("create directory", path.into(), || self.disk.create_dir_all(path, mode))
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<String>> {
        self.pending.track("list", path.into(), || self.disk.read_dir(path))
    }

    fn metadata(&self, path: &Path) -> Result<Option<Metadata>> {
        self.pending.track("stat", path.into(), || self.disk.metadata(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.pending.track("rename", from.into(), || self.disk.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> Result<()> {
        self.disk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        self.pending.track("sync directory", path.into(), || self.disk.sync_dir(path))
    }

    fn free_bytes(&self, path: &Path) -> Result<u64> {
        self.pending.track("statvfs", path.into(), || self.disk.free_bytes(path))
    }
}

impl File for MonitoredFile {
    fn path(&self) -> &Path {
        self.file.path()
    }

    fn len(&self) -> Result<u64> {
        self.track("stat", || self.file.len())
    }

    fn is_empty(&self) -> Result<bool> {
        self.track("stat", || self.file.is_empty())
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        self.track("read", || self.file.read_at(buf, offset))
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> Result<()> {
        self.track("read", || self.file.read_exact_at(buf, offset))
    }

    fn read_uncached(&self, buf: &mut [u8], offset: u64) -> Result<()> {
        self.track("read", || self.file.read_uncached(buf, offset))
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> Result<()> {
        self.track("write", || self.file.write_all_at(buf, offset))
    }

    fn write_zeros_at(&self, len: usize, offset: u64) -> Result<()> {
        self.track("write", || self.file.write_zeros_at(len, offset))
    }

    fn sync_data(&self) -> Result<()> {
        self.track("sync", || self.file.sync_data())
    }

    fn sync_all(&self) -> Result<()> {
        self.track("sync", || self.file.sync_all())
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, offset: u64, len: u64) -> Result<()> {
        self.track("allocate", || self.file.allocate(offset, len))
    }

    fn start_write_back(&self, offset: u64, len: u64) -> Result<()> {
        self.track("write back", || self.file.start_write_back(offset, len))
    }

    fn allocated_bytes(&self) -> Result<u64> {
        self.track("stat", || self.file.allocated_bytes())
    }

    fn try_lock(&self, kind: LockKind) -> Result<bool> {
        self.track("lock", || self.file.try_lock(kind))
    }

    fn map(&self, reserve: u64) -> Result<Arc<dyn Mapping>> {
        self.file.map(reserve)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::mem::MemDisk;

    #[test]
    fn only_the_oldest_unfinished_operation_counts() {
        static SECONDS: AtomicU64 = AtomicU64::new(0);
        let disk =
            MonitoredDisk::new(MemDisk::new(), || Duration::from_secs(SECONDS.load(Ordering::Relaxed)));
        let write_for_a_second = || {
            disk.pending.track("write", Path::new("/db").into(), || {
                SECONDS.fetch_add(1, Ordering::Relaxed);
                disk.longest_stall().map(|stall| (stall.operation, stall.duration.as_secs()))
            })
        };
        for _ in 0..100 {
            assert_eq!(write_for_a_second(), Some(("write", 1)), "long work that makes progress");
        }
        disk.pending.track("sync", Path::new("/wal").into(), || {
            for seconds in 1..100 {
                assert_eq!(write_for_a_second(), Some(("sync", seconds)), "progress on another disk");
            }
        });
        assert!(disk.open(Path::new("/missing"), OpenMode::Read, 0).is_err());
        assert_eq!((disk.longest_stall(), disk.pending.slots().len()), (None, 2));
    }
}
