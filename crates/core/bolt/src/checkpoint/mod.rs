//! The index checkpoint: a derived file with a summary of each leaf of the directory's bucket, so that opening need
//! not read those leaves. A summary holds the leaf's entries, with values that the caller has abridged.
//!
//! A checkpoint does not describe a state of the database. Each summary stands alone, and opening still walks the
//! branches of the current state. It therefore passes on the same entries as a full scan, whatever has been added or
//! deleted since the checkpoint was written.
//!
//! Invariants:
//! 1. A summary replaces a leaf only if key, page id and the checksums of all its pages are the recorded ones of that
//!    leaf. Every other leaf is read.
//! 2. A checkpoint is used only in the [`Epoch`] in which it was written.
//! 3. A summary is made from pages that have just been verified. A leaf that opening has skipped is verified when it
//!    is first read.
//! 4. No failure of this file is a failure of the database.
//!
//! Reading order: `format.rs`, `../scan.rs` (opening), `writer.rs`. See `docs/internals/formats/index-checkpoint.md`.

mod format;
mod writer;

use std::io::ErrorKind;
use std::num::NonZeroU32;
use std::path::Path;

use disk::Disk;

pub(crate) use format::{Reader, Summary};
pub use writer::{Error, Settings, Step, Writer};

const FILE: &str = "index";
const TEMPORARY_FILE: &str = "index.tmp";

/// Identifies a series of commits whose checksums were all recorded by writers that keep checkpoints. It is stored
/// with the checksums. Any other writer erases it or leaves them stale, and the next opening begins a new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Epoch(NonZeroU32);

impl Epoch {
    /// An epoch of 31 bits, for a series that begins at the state with this fingerprint.
    pub(crate) fn begin(seed: u64, fingerprint: u64) -> Epoch {
        let hash = crc32c::crc32c([seed.to_le_bytes(), fingerprint.to_le_bytes()].as_flattened());
        Epoch(NonZeroU32::new(hash >> 1).unwrap_or(NonZeroU32::MIN))
    }

    pub(crate) fn decode(stored: u32) -> Option<Epoch> {
        NonZeroU32::new(stored).map(Epoch)
    }

    pub(crate) fn encode(self) -> u32 {
        self.0.get()
    }
}

/// Removes the checkpoint in `dir`, so that the next opening reads and verifies every page.
pub fn remove(disk: &dyn Disk, dir: &Path) -> disk::Result<()> {
    remove_file(disk, &dir.join(FILE))?;
    remove_file(disk, &dir.join(TEMPORARY_FILE))
}

fn remove_file(disk: &dyn Disk, path: &Path) -> disk::Result<()> {
    match disk.remove_file(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(()),
        removed => removed,
    }
}
