//! The copy on disk. The format is described in `docs/internals/formats/flight-recorder.md`.
//!
//! Invariants:
//! - The file is never synced, so that it does not compete with the WAL. Each record has its own checksum instead.
//! - A write starts behind the newest record of a ring, so a torn write cannot harm the records before it in its block.
//! - A write reaches the end of its block, so that nothing stale follows the newest record.
//! - A batch that fails leaves the cursors unchanged, so the next one overwrites whatever part of it was written.
//! - The file is open only during a call, so deleting it frees its space at once.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, OpenMode};

use crate::recording::{Batch, Recording};
use crate::ring::{BLOCK_BYTES, HEADER_BYTES, PAYLOAD_MAX, RINGS, Ring};

/// The name of the file in its directory.
pub const FILE_NAME: &str = "flight-recorder";
/// Part of every checksum, so that records of another format are invalid.
const FORMAT: &[u8] = b"MSTYREC1";

/// Where the next record of a ring goes.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    /// Counted from the ring's first block.
    block: usize,
    offset: usize,
    sequence: u64,
}

/// The file, with the position of each ring.
#[derive(Debug)]
pub struct RingFile {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    cursors: [Cursor; RINGS],
    /// The length that the file had after the last call.
    len: u64,
}

impl RingFile {
    /// Reads every valid record of the file in `dir`. A missing file has none.
    pub fn load(disk: Arc<dyn Disk>, dir: &Path) -> disk::Result<(RingFile, Recording)> {
        let mut loaded = RingFile { disk, dir: dir.to_owned(), cursors: Default::default(), len: 0 };
        let mut recording = Recording::default();
        let Some(metadata) = loaded.disk.metadata(&loaded.path())? else { return Ok((loaded, recording)) };
        loaded.len = metadata.len;
        let file = loaded.disk.open(&loaded.path(), OpenMode::Read, 0)?;
        let mut buffer = vec![0; BLOCK_BYTES];
        let mut has_bad_block = false;
        for ring in Ring::all() {
            let mut records = Vec::new();
            for (block, position) in ring.blocks().map(position_of).enumerate() {
                if position >= metadata.len {
                    break;
                }
                let read = match file.read_at(&mut buffer, position) {
                    Err(error) if error.is_unreadable() => {
                        has_bad_block = true;
                        continue;
                    }
                    read => read?,
                };
                let mut offset = 0;
                while let Some((sequence, payload)) = parse(ring, &buffer[offset..read]) {
                    offset += HEADER_BYTES + payload.len();
                    let next = Cursor { block, offset, sequence: sequence.saturating_add(1) };
                    records.push((next, Box::from(payload)));
                }
            }
            records.sort_by_key(|(next, _)| next.sequence);
            for (next, payload) in records {
                loaded.cursors[ring.0] = next;
                recording.push(ring, payload);
            }
        }
        if has_bad_block {
            // No record could be written into that block. `reset_if_lost` begins a new file with the readable ones.
            loaded.disk.remove_file(&loaded.path())?;
        }
        recording.mark_saved(&recording.unsaved());
        Ok((loaded, recording))
    }

    /// Starts over if somebody has deleted or truncated the file, and returns whether that was so. The caller then has to
    /// write all records again.
    pub fn reset_if_lost(&mut self) -> disk::Result<bool> {
        let len = self.disk.metadata(&self.path())?.map_or(0, |metadata| metadata.len);
        if len >= self.len {
            return Ok(false);
        }
        if len > 0 {
            self.disk.remove_file(&self.path())?;
        }
        (self.cursors, self.len) = (Default::default(), 0);
        Ok(true)
    }

    /// Appends a batch to the rings. This creates the file and its directory, but not a data directory that was removed.
    pub fn append(&mut self, batch: &Batch) -> disk::Result<()> {
        if self.len == 0
            && let Some(parent) = self.dir.parent()
            && self.disk.metadata(parent)?.is_some()
        {
            self.disk.create_dir_all(&self.dir, 0o700)?;
        }
        let file = self.disk.open(&self.path(), OpenMode::Create, 0o600)?;
        let mut cursors = self.cursors;
        for ring in Ring::all() {
            append_to_ring(&*file, ring, &mut cursors[ring.0], &batch.payloads[ring.0])?;
        }
        (self.cursors, self.len) = (cursors, file.len()?);
        Ok(())
    }

    fn path(&self) -> PathBuf {
        self.dir.join(FILE_NAME)
    }
}

fn position_of(block: usize) -> u64 {
    (block * BLOCK_BYTES) as u64
}

fn append_to_ring(
    file: &dyn disk::File,
    ring: Ring,
    cursor: &mut Cursor,
    payloads: &[Box<[u8]>],
) -> disk::Result<()> {
    let mut payloads = payloads.iter().peekable();
    while payloads.peek().is_some() {
        let (start, mut bytes) = (cursor.offset, Vec::new());
        while let Some(payload) =
            payloads.next_if(|next| cursor.offset + HEADER_BYTES + next.len() <= BLOCK_BYTES)
        {
            let body =
                [&(payload.len() as u16).to_le_bytes()[..], &cursor.sequence.to_le_bytes(), payload].concat();
            bytes.extend_from_slice(&checksum(ring, &body).to_le_bytes());
            bytes.extend_from_slice(&body);
            cursor.offset = start + bytes.len();
            cursor.sequence = cursor.sequence.saturating_add(1);
        }
        if !bytes.is_empty() {
            bytes.resize(BLOCK_BYTES - start, 0);
            file.write_all_at(&bytes, position_of(ring.blocks().start + cursor.block) + start as u64)?;
        }
        if payloads.peek().is_some() {
            (cursor.block, cursor.offset) = ((cursor.block + 1) % ring.block_count(), 0);
        }
    }
    Ok(())
}

fn checksum(ring: Ring, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(FORMAT), &[ring.0 as u8]), body)
}

/// The sequence number and payload of the record at the start of `bytes`, if it is valid.
fn parse(ring: Ring, bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (stored, body) = bytes.split_first_chunk()?;
    let (length, rest) = body.split_first_chunk()?;
    let (sequence, rest) = rest.split_first_chunk()?;
    let payload = rest.get(..usize::from(u16::from_le_bytes(*length)))?;
    let body = &body[..body.len() - rest.len() + payload.len()];
    let is_valid =
        (1..=PAYLOAD_MAX).contains(&payload.len()) && checksum(ring, body) == u32::from_le_bytes(*stored);
    is_valid.then_some((u64::from_le_bytes(*sequence), payload))
}
