//! Verifies the segments of a log in small steps, while another thread appends to it and purges it.
//!
//! Invariants:
//! 1. Nothing after the end of the log, as it was when the pass began, is read. All bytes before it are complete
//!    records that never change, so no fault there is a torn write.
//! 2. No lock is taken, and only one segment is open at a time. A segment that has been purged is skipped.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, File, OpenMode};
use parking_lot::Mutex;

use crate::decoder::{Decoder, Fault, Frame};
use crate::segment::{self, SegmentName};
use crate::{Error, Result};

/// The place up to which a log consists of complete records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    pub(crate) sequence: u64,
    pub(crate) offset: u64,
}

/// Follows the end of a log that is open for writing. It can be used on any thread.
#[derive(Clone, Debug)]
pub struct LogEnd(Arc<Mutex<End>>);

impl LogEnd {
    pub(crate) fn new(end: End) -> LogEnd {
        LogEnd(Arc::new(Mutex::new(end)))
    }

    pub(crate) fn set(&self, end: End) {
        *self.0.lock() = end;
    }
}

/// The segment that is being read.
#[derive(Debug)]
struct Reading {
    name: SegmentName,
    file: Box<dyn File>,
    /// Where its records end, or the file does.
    len: u64,
    decoder: Decoder,
    /// The checksum in its first record, which is the last one of the segment before it.
    first_crc: Option<u32>,
    /// What has been read from the decoder's offset on.
    buffer: Vec<u8>,
}

/// A segment that has been read without a fault.
#[derive(Clone, Copy, Debug)]
struct Verified {
    name: SegmentName,
    records_end: u64,
    crc: u32,
}

/// One pass over a log.
#[derive(Debug)]
pub struct Scrub {
    dir: PathBuf,
    end: End,
    waiting: VecDeque<SegmentName>,
    reading: Option<Reading>,
    previous: Option<Verified>,
}

impl Scrub {
    /// Begins a pass over the records that the log holds now.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn begin(disk: &dyn Disk, dir: &Path, end: &LogEnd) -> Result<Scrub> {
        let end = *end.0.lock();
        let waiting =
            segment::list(disk, dir)?.into_iter().filter(|name| name.sequence <= end.sequence).collect();
        Ok(Scrub { dir: dir.to_path_buf(), end, waiting, reading: None, previous: None })
    }

    /// Whether all segments have been read.
    pub fn is_done(&self) -> bool {
        self.reading.is_none() && self.waiting.is_empty()
    }

    /// Reads at most `bytes_max` bytes from the device, and returns how many.
    ///
    /// # Errors
    /// [`Error::Corrupt`], or a disk operation fails. The next step continues with the next segment.
    pub fn step(&mut self, disk: &dyn Disk, bytes_max: u64) -> Result<u64> {
        let mut reading = match self.reading.take() {
            Some(reading) => reading,
            None => match self.open_next(disk)? {
                Some(reading) => reading,
                None => return Ok(0),
            },
        };
        let filled = reading.buffer.len();
        let from = reading.decoder.offset() + filled as u64;
        let bytes = bytes_max.min(reading.len - from);
        reading.buffer.resize(filled + bytes as usize, 0);
        reading
            .file
            .read_uncached(&mut reading.buffer[filled..], from)
            .map_err(|error| Error::of_read(error, from))?;
        let (name, decoded) = (reading.name, self.decode(&mut reading));
        let (records_end, first_crc) = (reading.decoder.offset(), reading.first_crc);
        let previous = self.previous.take_if(|_| first_crc.is_some());
        match decoded {
            Ok(false) => self.reading = Some(reading),
            Ok(true) => self.previous = Some(Verified { name, records_end, crc: reading.decoder.crc() }),
            Err(Fault::Torn(what) | Fault::Corrupt(what)) => {
                return Err(Error::corrupt(&self.path(name), records_end, what));
            }
        }
        let Some(previous) = previous else { return Ok(bytes) };
        let (path, is_adjacent) = (self.path(previous.name), previous.name.sequence + 1 == name.sequence);
        let what = match is_adjacent {
            // Zeros in place of its last records look like the end of a segment. Only the next one reveals them.
            true if first_crc != Some(previous.crc) => {
                "the records end here, but the next segment continues after later ones"
            }
            // A purge removes the oldest segment first.
            false if disk.metadata(&path)?.is_some() => "the segment after this one is missing",
            _ => return Ok(bytes),
        };
        Err(Error::corrupt(&path, previous.records_end, what))
    }

    fn path(&self, name: SegmentName) -> PathBuf {
        self.dir.join(name.to_string())
    }

    fn open_next(&mut self, disk: &dyn Disk) -> Result<Option<Reading>> {
        let Some(name) = self.waiting.pop_front() else { return Ok(None) };
        let file = match disk.open(&self.path(name), OpenMode::Read, 0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let len =
            if name.sequence == self.end.sequence { self.end.offset.min(file.len()?) } else { file.len()? };
        Ok(Some(Reading {
            name,
            file,
            len,
            decoder: Decoder::new(0, len, false),
            first_crc: None,
            buffer: Vec::new(),
        }))
    }

    /// Decodes the complete frames in the buffer. Returns whether the segment has ended.
    fn decode(&self, reading: &mut Reading) -> std::result::Result<bool, Fault> {
        let Reading { name, decoder, first_crc, buffer, .. } = reading;
        let mut used = 0;
        loop {
            match decoder.frame(&buffer[used..])? {
                Frame::Whole { record, len } => {
                    let record = decoder.take(&buffer[used..used + len], record)?;
                    first_crc.get_or_insert(record.crc);
                    used += len;
                }
                Frame::More(_) => {
                    buffer.drain(..used);
                    return Ok(false);
                }
                Frame::End if name.sequence == self.end.sequence && decoder.offset() < self.end.offset => {
                    let what = format!("the records end here, but {} bytes were written", self.end.offset);
                    return Err(Fault::Corrupt(what));
                }
                Frame::End if first_crc.is_none() => {
                    return Err(Fault::Corrupt("the segment has no records".to_owned()));
                }
                Frame::End => return Ok(true),
            }
        }
    }
}
