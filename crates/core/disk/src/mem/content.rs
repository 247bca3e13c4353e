//! Bytes of one file in memory, and which of them a power cut may undo.
//!
//! # Invariants
//!
//! 1. `live` holds what readers see; mappings show the same pages.
//! 2. A sector whose bytes differ from what the last successful sync made durable has an entry in `unsynced`, oldest
//!    version first. A sector without entry is durable as it is.
//! 3. `lengths` holds the durable length first and the live one last.
//! 4. After a failed sync the sectors it covered stay `lost`: a later sync does not make them durable, because the
//!    kernel has dropped them from its list of dirty pages. Writing them again heals them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;

use super::bad_blocks::BadBlocks;
use super::live::Live;
use super::random::Random;

/// A device writes this many bytes as a whole or not at all.
pub(super) const SECTOR: u64 = 512;
/// A file system allocates in units of this many bytes.
pub(super) const BLOCK: u64 = 4096;
/// Versions kept per sector between two syncs. When there are more, those after the oldest are forgotten
/// first.
const VERSIONS_MAX: usize = 4;
/// Longer writes reach the disk in pieces of this size, so that a power cut can leave a file that has grown in part.
const CHUNK: usize = 64 * 1024;

type Sector = [u8; SECTOR as usize];

#[derive(Clone, Debug)]
struct Unsynced {
    /// `None` stands for zeros.
    versions: Vec<Option<Box<Sector>>>,
    lost: bool,
}

/// Contents of one file.
#[derive(Debug)]
pub(super) struct Content {
    live: Live,
    lengths: Vec<u64>,
    unsynced: BTreeMap<u64, Unsynced>,
    /// One bit per block, set when the block is allocated.
    blocks: Vec<u64>,
    /// How many syncs and write-backs have failed.
    pub(super) failures: u64,
    pub(super) bad_blocks: BadBlocks,
}

impl Content {
    pub(super) fn new() -> Content {
        Content {
            live: Live::default(),
            lengths: vec![0],
            unsynced: BTreeMap::new(),
            blocks: Vec::new(),
            failures: 0,
            bad_blocks: BadBlocks::default(),
        }
    }

    pub(super) fn mapped(&mut self) -> io::Result<&File> {
        self.live.mapped()
    }

    pub(super) fn len(&self) -> u64 {
        self.live.len()
    }

    pub(super) fn allocated(&self) -> u64 {
        self.blocks.iter().map(|word| u64::from(word.count_ones())).sum::<u64>() * BLOCK
    }

    /// Bytes of new blocks that a write or reservation of the range would take.
    pub(super) fn blocks_missing(&self, offset: u64, len: u64) -> u64 {
        let range = offset / BLOCK..offset.saturating_add(len).div_ceil(BLOCK);
        let known = range.start..range.end.min(self.blocks.len() as u64 * 64);
        let there = known.filter(|&block| self.has_block(block)).count() as u64;
        (range.end - range.start - there).saturating_mul(BLOCK)
    }

    fn has_block(&self, block: u64) -> bool {
        self.blocks.get((block / 64) as usize).is_some_and(|word| word & (1 << (block % 64)) != 0)
    }

    fn take_blocks(&mut self, offset: u64, len: u64) {
        for block in offset / BLOCK..(offset + len).div_ceil(BLOCK) {
            let word = (block / 64) as usize;
            if self.blocks.len() <= word {
                self.blocks.resize(word + 1, 0);
            }
            self.blocks[word] |= 1 << (block % 64);
        }
    }

    fn drop_blocks_from(&mut self, first: u64) {
        self.blocks.truncate(first.div_ceil(64) as usize);
        if !first.is_multiple_of(64)
            && let Some(word) = self.blocks.get_mut((first / 64) as usize)
        {
            *word &= (1 << (first % 64)) - 1;
        }
    }

    pub(super) fn read(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.bad_blocks.read(offset, buf.len())?;
        Ok(self.live.read(buf, offset))
    }

    pub(super) fn write(&mut self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.bad_blocks.write(offset, buf.len())?;
        let (mut at, mut rest) = (offset, buf);
        while !rest.is_empty() {
            let (chunk, further) = rest.split_at((CHUNK - (at % CHUNK as u64) as usize).min(rest.len()));
            self.write_chunk(chunk, at)?;
            (at, rest) = (at + chunk.len() as u64, further);
        }
        Ok(())
    }

    fn write_chunk(&mut self, buf: &[u8], offset: u64) -> io::Result<()> {
        let before = self.len();
        let (mut at, mut rest, mut is_same) = (offset, buf, true);
        while !rest.is_empty() {
            let (sector, head) = (at / SECTOR, (at % SECTOR) as usize);
            let (part, further) = rest.split_at((SECTOR as usize - head).min(rest.len()));
            let stays = self.live.sector(sector)[head..head + part.len()] == *part;
            self.note(sector, stays);
            is_same &= stays;
            (at, rest) = (at + part.len() as u64, further);
        }
        // Writing the bytes that are already there takes no memory. This matters for logs, which are filled
        // with zeros ahead of use.
        if !is_same {
            self.live.write(buf, offset)?;
        } else if at > before {
            self.live.set_len(at)?;
        }
        self.take_blocks(offset, buf.len() as u64);
        if at > before {
            self.note_len();
        }
        Ok(())
    }

    /// Notes that a sector is about to be written, and keeps its present version if that changes it.
    fn note(&mut self, sector: u64, stays: bool) {
        if let Some(known) = self.unsynced.get_mut(&sector) {
            known.lost = false;
            if !stays {
                known.versions.push(boxed(self.live.sector(sector)));
                if known.versions.len() > VERSIONS_MAX {
                    known.versions.remove(1);
                }
            }
        } else if !stays {
            let versions = vec![boxed(self.live.sector(sector))];
            self.unsynced.insert(sector, Unsynced { versions, lost: false });
        }
    }

    fn note_len(&mut self) {
        self.lengths.push(self.len());
        if self.lengths.len() > VERSIONS_MAX {
            self.lengths.remove(1);
        }
    }

    pub(super) fn set_len(&mut self, len: u64) -> io::Result<()> {
        let before = self.len();
        let cut = if len < before { len / SECTOR..before.div_ceil(SECTOR) } else { 0..0 };
        for sector in cut {
            let kept = len.saturating_sub(sector * SECTOR) as usize;
            let stays = is_zero(&self.live.sector(sector)[kept..]);
            self.note(sector, stays);
        }
        self.live.set_len(len)?;
        self.bad_blocks.truncate(len);
        self.drop_blocks_from(len.div_ceil(BLOCK));
        if len != before {
            self.note_len();
        }
        Ok(())
    }

    pub(super) fn allocate(&mut self, offset: u64, len: u64) -> io::Result<()> {
        let end = offset + len;
        self.take_blocks(offset, len);
        if end > self.len() {
            self.live.set_len(end)?;
            self.note_len();
        }
        Ok(())
    }

    pub(super) fn synced(&mut self) {
        self.unsynced.retain(|_, sector| sector.lost);
        self.lengths = vec![self.len()];
    }

    pub(super) fn sync_failed(&mut self) {
        for sector in self.unsynced.values_mut() {
            sector.lost = true;
        }
    }

    /// What a power cut leaves: every unsynced sector in one of its versions, the length one of those since the last
    /// sync.
    pub(super) fn after_crash(&self, random: &mut Random) -> io::Result<Content> {
        let mut survivor = self.after_kill();
        let len = self.lengths[random.below(self.lengths.len())];
        survivor.live.set_len(len)?;
        for (&sector, known) in &self.unsynced {
            let pick = random.below(known.versions.len() + 1);
            let start = sector * SECTOR;
            if pick == known.versions.len() || start >= len {
                continue; // the newest version, or cut off
            }
            let zeros = [0; SECTOR as usize];
            let old = known.versions[pick].as_deref().unwrap_or(&zeros);
            survivor.live.write(&old[..(len - start).min(SECTOR) as usize], start)?;
        }
        survivor.lengths = vec![len];
        survivor.drop_blocks_from(len.div_ceil(BLOCK));
        Ok(survivor)
    }

    /// What a killed process leaves: everything, all of it regarded as durable.
    pub(super) fn after_kill(&self) -> Content {
        Content {
            live: self.live.copy(),
            lengths: vec![self.len()],
            blocks: self.blocks.clone(),
            bad_blocks: self.bad_blocks.copy(),
            ..Content::new()
        }
    }
}

fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

fn boxed(sector: &[u8]) -> Option<Box<Sector>> {
    (!is_zero(sector)).then(|| Box::new(sector.try_into().expect("cut into whole sectors")))
}
