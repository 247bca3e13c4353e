//! The bytes of an index checkpoint: a header, and blocks of leaf summaries in key order.
//!
//! Each block's CRC continues that of the block before it. Reading stops at the first block that is invalid or
//! unreadable, so a torn or corrupt file is just a shorter one.

use std::fmt;
use std::path::Path;

use disk::{Disk, File, OpenMode};
use planted::Fault;

use super::{Epoch, FILE};
use crate::error::Result;
use crate::page::Page;
use crate::read::Entry;

const MAGIC: [u8; 8] = *b"MSTYIDX1";
const HEADER: usize = 12;
/// Bytes of a block before its body: length and CRC.
const FRAME: usize = 8;
/// A block is written once it has this many bytes.
const BLOCK_BYTES: usize = 256 << 10;
/// A leaf with a longer summary is left out. This bounds the memory that a corrupt length can claim.
const SUMMARY_BYTES_MAX: usize = 16 << 20;

fn header(epoch: Epoch) -> Vec<u8> {
    [&MAGIC[..], &epoch.encode().to_le_bytes()].concat()
}

fn take_u32(bytes: &mut &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?))
}

fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = take_u32(bytes)?;
    bytes.split_off(..len as usize)
}

fn take_entry<'a>(bytes: &mut &'a [u8]) -> Option<Entry<'a>> {
    Some((take_field(bytes)?, take_field(bytes)?))
}

/// Appends what `fill` appends, after its length.
fn put_field(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    fill(out);
    let len = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
}

/// The entries of one leaf, with abridged values.
pub(crate) struct Summary {
    /// Pages that the leaf occupies.
    pub(crate) span: u64,
    entries: Vec<u8>,
}

impl Summary {
    /// `None` for a leaf that opening must read: one with a nested bucket, or with too long a summary.
    pub(super) fn of(leaf: &Page<'_>, abridge: fn(&[u8], &mut Vec<u8>)) -> Result<Option<Summary>> {
        let mut entries = Vec::new();
        for index in 0..leaf.count() {
            let element = leaf.element(index)?;
            put_field(&mut entries, |out| out.extend_from_slice(element.key));
            put_field(&mut entries, |out| abridge(element.value, out));
            if element.bucket || entries.len() > SUMMARY_BYTES_MAX {
                return Ok(None);
            }
        }
        Ok(Some(Summary { span: leaf.span(), entries }))
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut rest = self.entries.as_slice();
        std::iter::from_fn(move || take_entry(&mut rest))
    }
}

/// A summary in a block, and the leaf that it was made from.
struct Stored<'a> {
    key: &'a [u8],
    page: u64,
    checksums: &'a [[u8; 4]],
    entries: &'a [u8],
}

impl<'a> Stored<'a> {
    fn take(bytes: &mut &'a [u8]) -> Option<Stored<'a>> {
        let key = take_field(bytes)?;
        let page = u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?);
        Some(Stored { key, page, checksums: take_field(bytes)?.as_chunks().0, entries: take_field(bytes)? })
    }

    /// The summary, if it is that of the leaf that is now at `page`.
    fn summary_of(&self, page: u64, checksum_of: ChecksumOf<'_>) -> Option<Summary> {
        let is_same = |(stored, id): (&[u8; 4], u64)| {
            checksum_of(id).is_some_and(|checksum| {
                checksum == u32::from_le_bytes(*stored) || Fault::StaleSummaryUsed.is_on()
            })
        };
        if self.page != page
            || self.checksums.is_empty()
            || !self.checksums.iter().zip(page..u64::MAX).all(is_same)
        {
            return None;
        }
        let mut rest = self.entries;
        while !rest.is_empty() {
            take_entry(&mut rest)?;
        }
        Some(Summary { span: self.checksums.len() as u64, entries: self.entries.to_vec() })
    }
}

/// The recorded checksum of a page; `None` if it has none.
pub(crate) type ChecksumOf<'a> = &'a dyn Fn(u64) -> Option<u32>;

/// Reads a checkpoint once, from front to back.
#[derive(Debug)]
pub(crate) struct Reader {
    file: Box<dyn File>,
    /// The length of the file.
    pub(super) len: u64,
    /// Where the next block begins; `None` once a block was invalid.
    next: Option<u64>,
    crc: u32,
    block: Vec<u8>,
    /// Where the next summary begins in `block`.
    at: usize,
}

impl Reader {
    /// `None` if there is no readable checkpoint of this epoch.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, epoch: Epoch) -> Option<Reader> {
        let file = disk.open(&dir.join(FILE), OpenMode::Read, 0).ok()?;
        let mut found = [0; HEADER];
        file.read_exact_at(&mut found, 0).ok()?;
        let (len, crc) = (file.len().ok()?, crc32c::crc32c(&found));
        let reader = Reader { file, len, next: Some(HEADER as u64), crc, block: Vec::new(), at: 0 };
        (found[..] == header(epoch)).then_some(reader)
    }

    /// The summary of the leaf at `page`, whose key in its parent is `key`. Keys must ascend from call to call.
    pub(crate) fn find(&mut self, key: &[u8], page: u64, checksum_of: ChecksumOf<'_>) -> Option<Summary> {
        loop {
            if self.at == self.block.len() {
                self.read_block()?;
            }
            let mut rest = &self.block[self.at..];
            let stored = Stored::take(&mut rest).filter(|stored| stored.key <= key)?;
            self.at = self.block.len() - rest.len();
            if stored.key == key {
                return stored.summary_of(page, checksum_of);
            }
        }
    }

    /// Whether [`Reader::find`] has passed the last valid block.
    pub(super) fn is_exhausted(&self) -> bool {
        self.next.is_none()
    }

    fn read_block(&mut self) -> Option<()> {
        let offset = self.next.take()?;
        let mut frame = [0; FRAME];
        self.file.read_exact_at(&mut frame, offset).ok()?;
        let mut frame = &frame[..];
        let (len, crc) = (take_u32(&mut frame)? as usize, take_u32(&mut frame)?);
        let end = offset + (FRAME + len) as u64;
        if len > 2 * SUMMARY_BYTES_MAX || end > self.len {
            return None;
        }
        // Taken out, so that the bytes of an invalid block are never left behind.
        let mut block = std::mem::take(&mut self.block);
        self.at = 0;
        block.resize(len, 0);
        self.file.read_exact_at(&mut block, offset + FRAME as u64).ok()?;
        if crc32c::crc32c_append(self.crc, &block) != crc {
            return None;
        }
        (self.block, self.crc, self.next) = (block, crc, Some(end));
        Some(())
    }
}

/// A checkpoint that is being written.
pub(super) struct Output {
    file: Box<dyn File>,
    len: u64,
    crc: u32,
    /// The next block, with space for its frame.
    block: Vec<u8>,
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Output({} bytes)", self.len)
    }
}

impl Output {
    pub(super) fn new(file: Box<dyn File>, epoch: Epoch) -> disk::Result<Output> {
        let header = header(epoch);
        file.write_all_at(&header, 0)?;
        Ok(Output { file, len: HEADER as u64, crc: crc32c::crc32c(&header), block: vec![0; FRAME] })
    }

    /// Adds the summary of the leaf at `page`. Keys must ascend from call to call.
    pub(super) fn push(
        &mut self,
        key: &[u8],
        page: u64,
        summary: &Summary,
        checksum_of: ChecksumOf<'_>,
    ) -> disk::Result<()> {
        let checksums = (page..page + summary.span).map(|id| checksum_of(id).expect("the leaf is pinned"));
        put_field(&mut self.block, |out| out.extend_from_slice(key));
        self.block.extend_from_slice(&page.to_le_bytes());
        put_field(&mut self.block, |out| out.extend(checksums.flat_map(u32::to_le_bytes)));
        put_field(&mut self.block, |out| out.extend_from_slice(&summary.entries));
        if self.block.len() < BLOCK_BYTES { Ok(()) } else { self.write_block() }
    }

    fn write_block(&mut self) -> disk::Result<()> {
        let (frame, body) = self.block.split_at_mut(FRAME);
        self.crc = crc32c::crc32c_append(self.crc, body);
        frame[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
        frame[4..].copy_from_slice(&self.crc.to_le_bytes());
        self.file.write_all_at(&self.block, self.len)?;
        // Otherwise the final sync would write the whole file at once, and syncs of the WAL would wait for it.
        self.file.start_write_back(self.len, self.block.len() as u64)?;
        self.len += self.block.len() as u64;
        self.block.truncate(FRAME);
        Ok(())
    }

    /// Makes the file durable, and returns its length.
    pub(super) fn finish(&mut self) -> disk::Result<u64> {
        if self.block.len() > FRAME {
            self.write_block()?;
        }
        self.file.sync_data()?;
        Ok(self.len)
    }
}
