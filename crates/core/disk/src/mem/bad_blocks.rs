//! Blocks of a file in memory that cannot be read, neither by a call nor through a mapping.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};

use super::content::BLOCK;
use super::lock;
use crate::map::FileMapping;
use crate::{Advice, Mapping};

/// The offsets of the unreadable blocks. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct BadBlocks(Arc<Mutex<BTreeSet<u64>>>);

impl BadBlocks {
    pub(super) fn add(&self, offset: u64) {
        lock(&self.0).insert(offset / BLOCK * BLOCK);
    }

    /// The same blocks, for a copy of the disk.
    pub(super) fn copy(&self) -> BadBlocks {
        BadBlocks(Arc::new(Mutex::new(lock(&self.0).clone())))
    }

    fn first(&self, offset: u64, len: usize) -> Option<u64> {
        let blocks = offset / BLOCK * BLOCK..offset.saturating_add(len as u64);
        lock(&self.0).range(blocks).next().filter(|_| len > 0).map(|block| offset.max(*block))
    }

    pub(super) fn read(&self, offset: u64, len: usize) -> io::Result<()> {
        self.first(offset, len).map_or(Ok(()), |_| Err(io::Error::from_raw_os_error(libc::EIO)))
    }

    /// Writing all of a block makes it readable again. Writing a part fails, because the kernel must read the rest.
    pub(super) fn write(&self, offset: u64, len: usize) -> io::Result<()> {
        lock(&self.0).retain(|block| *block < offset || block + BLOCK > offset + len as u64);
        self.read(offset, len)
    }

    pub(super) fn truncate(&self, len: u64) {
        lock(&self.0).retain(|block| *block < len);
    }
}

/// The mapping of a file in memory.
#[derive(Debug)]
pub(super) struct MemMapping {
    pub(super) mapping: FileMapping,
    pub(super) bad_blocks: BadBlocks,
    pub(super) is_cached: bool,
}

impl Mapping for MemMapping {
    fn bytes(&self, offset: u64, len: usize) -> Result<&[u8], crate::Unreadable> {
        match self.bad_blocks.first(offset, len) {
            Some(offset) => Err(crate::Unreadable { offset }),
            None => self.mapping.bytes(offset, len),
        }
    }

    fn advise(&self, offset: u64, len: u64, advice: Advice) {
        self.mapping.advise(offset, len, advice);
    }

    fn is_cached(&self, offset: u64, len: usize) -> bool {
        self.is_cached && self.mapping.is_cached(offset, len)
    }
}
