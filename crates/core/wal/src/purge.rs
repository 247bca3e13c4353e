//! Removes the segments that a start no longer needs.
//!
//! Invariants:
//! - Segments are removed oldest first, and each removal is durable before the next, so a crash leaves no gap.
//! - Only segments that the snapshot covers are considered. The locks alone would not protect the others, because a
//!   purge may outlast the open log.

use std::collections::VecDeque;
use std::path::Path;

use disk::{Disk, OpenMode};

use crate::segment::{self, SegmentName};
use crate::{Error, Result};

/// A purge in progress. The caller sets its pace.
#[must_use = "planning a purge removes nothing"]
pub struct Purge<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    pending: VecDeque<SegmentName>,
}

impl<'a> Purge<'a> {
    /// Selects the segments before the newest `max` (0 keeps all) that the snapshot at `snapshot_index` covers.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn plan(disk: &'a dyn Disk, dir: &'a Path, max: usize, snapshot_index: u64) -> Result<Purge<'a>> {
        let mut names = segment::list(disk, dir)?;
        let beyond_max = if max == 0 { 0 } else { names.len().saturating_sub(max) };
        names.truncate(beyond_max.min(segment::count_covered(names.iter().copied(), snapshot_index)));
        Ok(Purge { disk, dir, pending: names.into() })
    }

    /// The number of selected segments that have not been removed.
    pub fn remaining(&self) -> usize {
        self.pending.len()
    }

    /// Removes the oldest segment. Returns `None` if none remains, or if it is locked; see [`crate::Wal::release_to`].
    ///
    /// # Errors
    /// The file cannot be opened or removed, or the directory cannot be synced.
    pub fn remove_next(&mut self) -> Result<Option<SegmentName>> {
        let Some(name) = self.pending.front() else { return Ok(None) };
        let path = self.dir.join(name.to_string());
        match segment::open_locked(self.disk, &path, OpenMode::ReadWrite) {
            Ok(_lock) => self.disk.remove_file(&path)?,
            Err(Error::Locked(_)) => return Ok(None),
            Err(error) => return Err(error),
        }
        self.disk.sync_dir(self.dir)?;
        Ok(self.pending.pop_front())
    }
}

/// Runs a [`Purge`] without pauses, and returns the names of the removed files.
///
/// # Errors
/// Those of [`Purge::plan`] and [`Purge::remove_next`].
pub fn purge(disk: &dyn Disk, dir: &Path, max: usize, snapshot_index: u64) -> Result<Vec<String>> {
    let mut purge = Purge::plan(disk, dir, max, snapshot_index)?;
    std::iter::from_fn(|| purge.remove_next().transpose()).map(|name| Ok(name?.to_string())).collect()
}
