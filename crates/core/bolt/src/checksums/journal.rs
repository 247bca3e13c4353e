//! Writes the checksum files. A failure only interrupts the recording; it never reaches a commit.
//!
//! Invariants:
//! 1. A new checkpoint goes into the other file, so a crash that tears it leaves the previous one.
//! 2. The files that were found at opening are removed before the first commit. They may describe states that the
//!    database has lost, and the same transaction ids will now be used again.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use disk::{Disk, File, OpenMode};

use super::format::{self, Record, Stored};
use crate::db::MODE;

const DIR_MODE: u32 = 0o700;
/// A new checkpoint is written once the records after the last one take as much space as it does, and at least this.
const RECORD_BYTES_MIN: u64 = 256 << 10;
/// Commits that go unrecorded after a failure, before a new checkpoint is tried.
const RETRY_AFTER: u32 = 64;

/// The file that records are appended to.
#[derive(Debug)]
struct Active {
    file: Box<dyn File>,
    len: u64,
    /// The length at which a new checkpoint is due.
    len_max: u64,
    crc: u32,
    is_synced: bool,
    is_name_synced: bool,
}

/// The writer of the two checksum files.
#[derive(Debug)]
pub(super) struct Journal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The newest valid file, and its generation.
    slot: usize,
    generation: u64,
    active: Option<Active>,
    is_started: bool,
    /// After a failure, the commits that are still to be skipped.
    retry_in: Option<u32>,
    error: Option<disk::Error>,
}

impl Journal {
    /// Does not touch the disk yet.
    pub(super) fn new(disk: Arc<dyn Disk>, dir: PathBuf, stored: &Stored) -> Journal {
        let (slot, generation) = match stored {
            Stored::Valid(contents) => (contents.slot, contents.generation),
            Stored::Missing | Stored::Invalid => (1, 0),
        };
        Journal { disk, dir, slot, generation, active: None, is_started: false, retry_in: None, error: None }
    }

    pub(super) fn is_started(&self) -> bool {
        self.is_started
    }

    /// Replaces the files that were found at opening (invariant 2).
    pub(super) fn start(&mut self, checkpoint: &Record) {
        self.is_started = true;
        let old = self.slot;
        let written = disk::create_dir_durable(&*self.disk, &self.dir, DIR_MODE)
            .and_then(|()| self.write_checkpoint(checkpoint))
            .and_then(|()| self.sync_active());
        let removed = self.remove(old);
        if let Err(error) = written.and(removed) {
            self.fail(error);
            // Without a newer file, the removal itself must be durable.
            if let Err(error) = self.disk.sync_dir(&self.dir) {
                self.fail(error);
            }
        }
    }

    /// Records the next state, as `change` or as a new checkpoint. Does not sync.
    pub(super) fn record(&mut self, change: &Record, checkpoint: &dyn Fn() -> Record) {
        let written = match (&mut self.active, &mut self.retry_in) {
            (Some(active), _) if active.len < active.len_max => active.append(Vec::new(), change),
            (None, Some(left @ 1..)) => return *left -= 1,
            _ => self.write_checkpoint(&checkpoint()),
        };
        if let Err(error) = written {
            self.fail(error);
        }
    }

    /// Makes the recorded state durable. After a failure, it tries a new checkpoint first.
    pub(super) fn sync(&mut self, checkpoint: &dyn Fn() -> Record) {
        let written = if self.active.is_some() { Ok(()) } else { self.write_checkpoint(&checkpoint()) };
        if let Err(error) = written.and_then(|()| self.sync_active()) {
            self.fail(error);
        }
    }

    pub(super) fn take_error(&mut self) -> Option<disk::Error> {
        self.error.take()
    }

    /// Keeps only the first error of a series, because a full disk fails every retry.
    fn fail(&mut self, error: disk::Error) {
        self.active = None;
        if self.retry_in.replace(RETRY_AFTER).is_none() {
            self.error = Some(error);
        }
    }

    fn write_checkpoint(&mut self, checkpoint: &Record) -> disk::Result<()> {
        let (slot, generation) = (1 - self.slot, self.generation.wrapping_add(1));
        // The directory is derived data too, so an operator may have deleted it.
        self.disk.create_dir_all(&self.dir, DIR_MODE)?;
        self.remove(slot)?;
        let file = self.disk.open(&format::path(&self.dir, slot), OpenMode::CreateNew, MODE)?;
        let (header, crc) = format::header(generation);
        let mut active = Active { file, len: 0, len_max: 0, crc, is_synced: false, is_name_synced: false };
        if let Err(error) = active.append(header, checkpoint) {
            // On a full disk, the WAL has better use for the space.
            return self.remove(slot).and(Err(error));
        }
        active.len_max = active.len + active.len.max(RECORD_BYTES_MIN);
        (self.slot, self.generation) = (slot, generation);
        (self.active, self.retry_in) = (Some(active), None);
        Ok(())
    }

    fn sync_active(&mut self) -> disk::Result<()> {
        let active = self.active.as_mut().expect("a checkpoint has been written");
        if !active.is_synced {
            active.file.sync_data()?;
        }
        if !active.is_name_synced {
            self.disk.sync_dir(&self.dir)?;
        }
        (active.is_synced, active.is_name_synced) = (true, true);
        Ok(())
    }

    fn remove(&self, slot: usize) -> disk::Result<()> {
        match self.disk.remove_file(&format::path(&self.dir, slot)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

impl Active {
    /// Writes `buffer` and the record in one call.
    fn append(&mut self, mut buffer: Vec<u8>, record: &Record) -> disk::Result<()> {
        self.crc = record.encode(self.crc, &mut buffer);
        self.is_synced = false;
        self.file.write_all_at(&buffer, self.len)?;
        self.len += buffer.len() as u64;
        Ok(())
    }
}
