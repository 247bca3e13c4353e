//! Append-only storage that moves to a temporary file when it grows. The file has no name, so no copy of the data
//! remains if the process is killed.

use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::{Buf, Bytes};
use prost::Message;

use crate::Error;

const MEMORY_BYTES: usize = 4 << 20;
/// How much a reader of records fetches at once. A merge has one reader for each run.
const READ_BYTES: usize = 32 << 10;
const LENGTH_BYTES: usize = size_of::<u64>();

#[derive(Default)]
pub(crate) struct Spool {
    file: Option<File>,
    file_len: u64,
    /// Follows the contents of the file.
    tail: Vec<u8>,
}

impl Spool {
    pub(crate) fn len(&self) -> u64 {
        self.file_len + self.tail.len() as u64
    }

    /// Returns the offset of the bytes.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<u64, Error> {
        let offset = self.len();
        self.tail.extend_from_slice(bytes);
        if self.tail.len() > MEMORY_BYTES {
            let mut file = self.file.take().map_or_else(tempfile::tempfile, Ok).map_err(Error::Scratch)?;
            file.write_all(&self.tail).map_err(Error::Scratch)?;
            (self.file_len, self.file) = (self.len(), Some(file));
            self.tail.clear();
        }
        Ok(offset)
    }

    pub(crate) fn read(&self, offset: u64, len: usize) -> Result<Bytes, Error> {
        let mut bytes = vec![0; len.min(self.file_len.saturating_sub(offset) as usize)];
        if let Some(file) = &self.file {
            file.read_exact_at(&mut bytes, offset).map_err(Error::Scratch)?;
        }
        let in_tail = offset.saturating_sub(self.file_len) as usize;
        bytes.extend_from_slice(&self.tail[in_tail..in_tail + len - bytes.len()]);
        Ok(bytes.into())
    }

    pub(crate) fn push(&mut self, record: &impl Message) -> Result<(), Error> {
        self.append(&(record.encoded_len() as u64).to_be_bytes())?;
        self.append(&record.encode_to_vec()).map(drop)
    }

    /// The records that were pushed between two offsets. It ends after an error.
    pub(crate) fn records<M: Message + Default>(
        &self,
        range: Range<u64>,
    ) -> impl Iterator<Item = Result<M, Error>> {
        let mut reader = Reader { spool: self, range, buffer: Bytes::new() };
        std::iter::from_fn(move || {
            (!reader.range.is_empty()).then(|| reader.record().inspect_err(|_| reader.range = 0..0))
        })
    }
}

struct Reader<'a> {
    spool: &'a Spool,
    /// What has not been taken yet.
    range: Range<u64>,
    /// The start of that range.
    buffer: Bytes,
}

impl Reader<'_> {
    fn take(&mut self, len: usize) -> Result<Bytes, Error> {
        let left = (self.range.end - self.range.start) as usize;
        if len > left {
            return Err(Error::Scratch(std::io::ErrorKind::UnexpectedEof.into()));
        }
        if self.buffer.len() < len {
            self.buffer = self.spool.read(self.range.start, len.max(READ_BYTES).min(left))?;
        }
        self.range.start += len as u64;
        Ok(self.buffer.split_to(len))
    }

    fn record<M: Message + Default>(&mut self) -> Result<M, Error> {
        let len = self.take(LENGTH_BYTES)?.get_u64();
        // Decoded from a slice, so that a record that is kept does not keep the buffer.
        M::decode(&self.take(len as usize)?[..]).map_err(|error| Error::Scratch(std::io::Error::other(error)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_read_across_the_end_of_the_file() {
        let written: Vec<Vec<u8>> = (0..300).map(|n| vec![n as u8; n * 131]).collect();
        let mut spool = Spool::default();
        written.iter().for_each(|record| spool.push(record).unwrap());
        assert!(spool.file_len > 0 && !spool.tail.is_empty());
        let read: Result<Vec<Vec<u8>>, _> = spool.records(0..spool.len()).collect();
        assert!(read.unwrap() == written);
    }
}
