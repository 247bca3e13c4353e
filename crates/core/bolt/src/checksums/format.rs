//! The bytes of a checksum file: a header, a checkpoint with all checksums, and one record per later commit.
//!
//! Each record's CRC continues that of the record before it. Reading stops at the first record that does not match,
//! so whatever a crash leaves of a file is a prefix of what was written. See `docs/internals/formats/checksums.md`.

use std::path::{Path, PathBuf};

use disk::{Disk, OpenMode};

use crate::checkpoint::Epoch;

const MAGIC: [u8; 8] = *b"MSTYSUM1";
const HEADER: usize = 16;
/// Bytes of a record before its body: length and CRC.
const FRAME: usize = 8;
/// Bytes that are read of a file at most: the checkpoint and records of a database of 512 GiB.
const READ_MAX: u64 = 1 << 30;

/// The path of one of the two files, which take turns.
pub(super) fn path(dir: &Path, slot: usize) -> PathBuf {
    dir.join(format!("checksums.{slot}"))
}

/// Identifies the state of the database that a record describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StateId {
    /// The fingerprint of its meta page.
    pub(super) meta: u64,
    /// The fingerprint of the other meta page; 0 if that was invalid.
    pub(super) previous_meta: u64,
    /// The checksum of the root page that the other meta page names.
    pub(super) previous_root: u32,
}

/// Checksums of runs of consecutive pages, in encoded form.
#[derive(Debug, Default)]
pub(super) struct Runs(Vec<u8>);

impl Runs {
    pub(super) fn push(&mut self, start: u64, checksums: impl ExactSizeIterator<Item = u32>) {
        self.0.extend_from_slice(&start.to_le_bytes());
        self.0.extend_from_slice(&(checksums.len() as u32).to_le_bytes());
        self.0.extend(checksums.flat_map(u32::to_le_bytes));
    }

    /// Each page id with its checksum.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, u32)> {
        let mut rest = self.0.as_slice();
        let runs = std::iter::from_fn(move || {
            let start = u64::from_le_bytes(take(&mut rest)?);
            let count = u32::from_le_bytes(take(&mut rest)?);
            let checksums = rest.split_off(..count as usize * 4)?;
            Some((start..u64::MAX).zip(checksums.as_chunks().0.iter().copied().map(u32::from_le_bytes)))
        });
        runs.flatten()
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

/// A state of the database, and the checksums in which it differs from that of the record before.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) state: StateId,
    pub(super) is_trusted: bool,
    pub(super) epoch: Option<Epoch>,
    pub(super) runs: Runs,
}

impl Record {
    /// Appends the record to `buffer`. `crc` is that of the record or header before it; returns its own.
    pub(super) fn encode(&self, crc: u32, buffer: &mut Vec<u8>) -> u32 {
        let start = buffer.len();
        buffer.extend_from_slice(&[0; FRAME]);
        buffer.extend_from_slice(&self.state.meta.to_le_bytes());
        buffer.extend_from_slice(&self.state.previous_meta.to_le_bytes());
        buffer.extend_from_slice(&self.state.previous_root.to_le_bytes());
        let flags = self.epoch.map_or(0, Epoch::encode) << 1 | u32::from(self.is_trusted);
        buffer.extend_from_slice(&flags.to_le_bytes());
        buffer.extend_from_slice(&self.runs.0);
        let (frame, body) = buffer[start..].split_at_mut(FRAME);
        let crc = crc32c::crc32c_append(crc, body);
        frame[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
        frame[4..].copy_from_slice(&crc.to_le_bytes());
        crc
    }

    fn decode(rest: &mut &[u8], crc: &mut u32) -> Option<Record> {
        let len = u32::from_le_bytes(take(rest)?);
        let stored = u32::from_le_bytes(take(rest)?);
        let mut body = rest.split_off(..len as usize)?;
        *crc = crc32c::crc32c_append(*crc, body);
        if *crc != stored {
            return None;
        }
        let state = StateId {
            meta: u64::from_le_bytes(take(&mut body)?),
            previous_meta: u64::from_le_bytes(take(&mut body)?),
            previous_root: u32::from_le_bytes(take(&mut body)?),
        };
        let flags = u32::from_le_bytes(take(&mut body)?);
        let (is_trusted, epoch) = (flags & 1 == 1, Epoch::decode(flags >> 1));
        Some(Record { state, is_trusted, epoch, runs: Runs(body.to_vec()) })
    }
}

/// The header of a file, and the CRC that its first record continues.
pub(super) fn header(generation: u64) -> (Vec<u8>, u32) {
    let header = [MAGIC, generation.to_le_bytes()].concat();
    let crc = crc32c::crc32c(&header);
    (header, crc)
}

/// The valid part of a file.
#[derive(Debug)]
pub(super) struct Contents {
    pub(super) slot: usize,
    pub(super) generation: u64,
    /// The checkpoint and the records after it. Never empty.
    pub(super) records: Vec<Record>,
}

/// What the directory holds.
#[derive(Debug)]
pub(super) enum Stored {
    /// Neither file exists.
    Missing,
    /// Neither file can be read up to the end of its checkpoint.
    Invalid,
    /// The newer of the valid files.
    Valid(Contents),
}

/// Reads the newer of the two files. A file that cannot be read is treated like a corrupt one: both are replaced.
pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Stored {
    let files = [0, 1].map(|slot| read_file(disk, &path(dir, slot)));
    if files.iter().all(|file| file.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound))
    {
        return Stored::Missing;
    }
    let valid = files.iter().enumerate().filter_map(|(slot, file)| decode(slot, file.as_ref().ok()?));
    valid.max_by_key(|contents| contents.generation).map_or(Stored::Invalid, Stored::Valid)
}

fn read_file(disk: &dyn Disk, path: &Path) -> disk::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read, 0)?;
    let mut bytes = vec![0; file.len()?.min(READ_MAX) as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

fn decode(slot: usize, bytes: &[u8]) -> Option<Contents> {
    let (header, mut rest) = bytes.split_at_checked(HEADER)?;
    let generation = u64::from_le_bytes(header.strip_prefix(&MAGIC)?.try_into().ok()?);
    let mut crc = crc32c::crc32c(header);
    let records: Vec<Record> = std::iter::from_fn(|| Record::decode(&mut rest, &mut crc)).collect();
    (!records.is_empty()).then_some(Contents { slot, generation, records })
}
