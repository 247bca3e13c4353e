//! The checksums in memory, which the writer and all views of an open file share.
//!
//! Invariants:
//! 1. A page that any view reaches has its checksum here. A free page has [`NONE`].
//! 2. The writer changes only the entries of pages that no view reaches, and publishes a state under a lock. So
//!    relaxed atomic operations suffice.
//! 3. Growing adds chunks and shares the existing ones, so an older view sees every entry below its high-water mark.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, OnceLock};

use crate::alloc::Extent;
use crate::checkpoint::Epoch;

/// The entry of a page without a checksum.
pub(crate) const NONE: u32 = 0;
const CHUNK_PAGES: usize = 4096;

/// The checksum of one page. It is never [`NONE`].
pub(crate) fn checksum(page: &[u8]) -> u32 {
    crc32c::crc32c(page).max(1)
}

struct Chunk {
    checksums: [AtomicU32; CHUNK_PAGES],
    /// One bit per page: the leaf or branch that begins there has been verified, and that has not expired.
    verified: [AtomicU64; CHUNK_PAGES / 64],
    /// One bit per page: it is in use, and was written or read at opening since the last index checkpoint began.
    changed: [AtomicU64; CHUNK_PAGES / 64],
}

#[derive(Default)]
struct Status {
    is_trusted: AtomicBool,
    epoch: OnceLock<Epoch>,
}

/// The checksum of each page, by page id. Clones share the entries.
#[derive(Clone, Default)]
pub(crate) struct Table {
    chunks: Arc<[Arc<Chunk>]>,
    status: Arc<Status>,
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Table({} chunks)", self.chunks.len())
    }
}

impl Table {
    /// Makes sure that there are entries for the pages below `high_water`.
    pub(crate) fn grow(&mut self, high_water: u64) {
        let missing = (high_water as usize).div_ceil(CHUNK_PAGES).saturating_sub(self.chunks.len());
        if missing == 0 {
            return;
        }
        let new = std::iter::repeat_with(|| {
            Arc::new(Chunk {
                checksums: [const { AtomicU32::new(NONE) }; CHUNK_PAGES],
                verified: [const { AtomicU64::new(0) }; CHUNK_PAGES / 64],
                changed: [const { AtomicU64::new(0) }; CHUNK_PAGES / 64],
            })
        });
        self.chunks = self.chunks.iter().cloned().chain(new.take(missing)).collect();
    }

    #[inline]
    fn entry(&self, page: u64) -> &AtomicU32 {
        &self.chunks[page as usize / CHUNK_PAGES].checksums[page as usize % CHUNK_PAGES]
    }

    #[inline]
    fn verified_bit(&self, page: u64) -> (&AtomicU64, u64) {
        let chunk = &self.chunks[page as usize / CHUNK_PAGES];
        (&chunk.verified[page as usize % CHUNK_PAGES / 64], 1 << (page % 64))
    }

    fn changed_bit(&self, page: u64) -> (&AtomicU64, u64) {
        let chunk = &self.chunks[page as usize / CHUNK_PAGES];
        (&chunk.changed[page as usize % CHUNK_PAGES / 64], 1 << (page % 64))
    }

    /// The checksum of any page id; `None` if it has none.
    pub(crate) fn recorded(&self, page: u64) -> Option<u32> {
        let has_entry = page < (self.chunks.len() * CHUNK_PAGES) as u64;
        has_entry.then(|| self.get(page)).filter(|checksum| *checksum != NONE)
    }

    /// Stores the checksum of a page that has not been read.
    pub(super) fn set(&self, page: u64, checksum: u32) {
        self.entry(page).store(checksum, Relaxed);
    }

    pub(crate) fn get(&self, page: u64) -> u32 {
        self.entry(page).load(Relaxed)
    }

    /// Stores the checksums of the pages in `bytes`, the first of which is `start`.
    pub(crate) fn compute(&self, start: u64, bytes: &[u8], page_size: usize) {
        self.set_changed(start, bytes.chunks_exact(page_size).map(checksum));
    }

    /// The same for checksums that are known.
    pub(super) fn set_changed(&self, start: u64, checksums: impl Iterator<Item = u32>) {
        for (id, checksum) in (start..).zip(checksums) {
            self.entry(id).store(checksum, Relaxed);
            let (word, bit) = self.changed_bit(id);
            word.fetch_or(bit, Relaxed);
        }
    }

    /// Forgets a leaf or branch whose pages have become free.
    pub(crate) fn release(&self, extent: Extent) {
        let (word, bit) = self.verified_bit(extent.start);
        word.fetch_and(!bit, Relaxed);
        for page in extent.start..extent.end() {
            self.entry(page).store(NONE, Relaxed);
            let (word, bit) = self.changed_bit(page);
            word.fetch_and(!bit, Relaxed);
        }
    }

    pub(crate) fn is_changed(&self, page: u64) -> bool {
        let (word, bit) = self.changed_bit(page);
        word.load(Relaxed) & bit != 0
    }

    /// About how many pages the index checkpoint does not cover. It only decides when the next one is written.
    pub(crate) fn changed_pages(&self) -> u64 {
        let words = self.chunks.iter().flat_map(|chunk| &chunk.changed);
        words.map(|word| u64::from(word.load(Relaxed).count_ones())).sum()
    }

    pub(crate) fn reset_changed_pages(&self) {
        self.chunks.iter().flat_map(|chunk| &chunk.changed).for_each(|word| word.store(0, Relaxed));
    }

    /// `None` if the file was opened without index checkpoints.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.status.epoch.get().copied()
    }

    pub(super) fn set_epoch(&self, epoch: Epoch) {
        self.status.epoch.set(epoch).expect("the epoch is set once, at opening");
    }

    #[inline]
    pub(crate) fn is_verified(&self, page: u64) -> bool {
        let (word, bit) = self.verified_bit(page);
        word.load(Relaxed) & bit != 0
    }

    pub(crate) fn set_verified(&self, page: u64) {
        let (word, bit) = self.verified_bit(page);
        word.fetch_or(bit, Relaxed);
    }

    /// Makes the next reader of each page verify it again.
    pub(crate) fn expire_verifications(&self) {
        for word in self.chunks.iter().flat_map(|chunk| &chunk.verified) {
            word.store(0, Relaxed);
        }
    }

    pub(crate) fn is_trusted(&self) -> bool {
        self.status.is_trusted.load(Relaxed)
    }

    pub(crate) fn trust(&self) {
        self.status.is_trusted.store(true, Relaxed);
    }
}
