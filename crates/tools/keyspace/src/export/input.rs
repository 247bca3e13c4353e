//! Turns a file into text for the JSON parser, and limits how much of it the parser can hold.

use std::cell::{Cell, RefCell};
use std::io::{self, Read};

use cli::progress::Progress;

use super::file_type::{FileType, HEAD_BYTES};
use super::{ENTRY_MIB_MAX, FILE_GIB_MAX, Problem};
use crate::Error;

const CHUNK_BYTES: u64 = 64 << 10;

/// What the reader and the parser share, because neither can pass a typed error through serde.
pub(super) struct State<'a> {
    pub(super) name: &'a str,
    /// The number of entries that have been parsed.
    pub(super) entries: Cell<i64>,
    /// The text that has been read since the last of them.
    pub(super) entry_bytes: Cell<u64>,
    pub(super) failure: RefCell<Option<Error>>,
}

impl State<'_> {
    pub(super) fn error(&self, problem: Problem) -> Error {
        Error::Export(self.name.to_owned(), problem)
    }
}

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    /// The function assembles a code unit.
    Utf16(fn([u8; 2]) -> u16),
}

pub(super) struct Input<'a, R> {
    file: R,
    state: &'a State<'a>,
    encoding: Encoding,
    file_bytes: u64,
    text: io::Cursor<Vec<u8>>,
    progress: Progress,
}

impl<'a, R: Read> Input<'a, R> {
    /// Reads the start of the file, and rejects other kinds of files.
    pub(super) fn new(file: R, len: Option<u64>, state: &'a State<'a>) -> Result<Input<'a, R>, Error> {
        let progress = Progress::new("reading the file", len);
        let mut input = Input {
            file,
            state,
            encoding: Encoding::Utf8,
            file_bytes: 0,
            text: io::Cursor::default(),
            progress,
        };
        let mut head = input.chunk(HEAD_BYTES)?;
        let binary = FileType::of(&head);
        let (little, big) = (Encoding::Utf16(u16::from_le_bytes), Encoding::Utf16(u16::from_be_bytes));
        let (encoding, mark_len) = match head[..] {
            [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, 3),
            [0xff, 0xfe, ..] => (little, 2),
            [0xfe, 0xff, ..] => (big, 2),
            [1..=0x7f, 0, ..] => (little, 0),
            [0, 1..=0x7f, ..] => (big, 0),
            _ => (Encoding::Utf8, 0),
        };
        input.encoding = encoding;
        input.decode(head.split_off(mark_len));
        if let Some(other) = binary.or_else(|| FileType::of_text(input.text.get_ref())) {
            return Err(state.error(Problem::OtherType(other)));
        }
        if len.is_some_and(|len| len > FILE_GIB_MAX << 30) {
            return Err(state.error(Problem::FileTooLarge));
        }
        if input.file_bytes < HEAD_BYTES && input.text.get_ref().trim_ascii().is_empty() {
            return Err(state.error(Problem::NoKeys));
        }
        Ok(input)
    }

    /// Shorter than `len` only at the end of the file, so no code unit is split.
    fn chunk(&mut self, len: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::with_capacity(len as usize);
        let read = self.file.by_ref().take(len).read_to_end(&mut bytes);
        let read = read.map_err(|error| self.state.error(Problem::Unreadable(gotext::os_words(&error))))?;
        self.progress.add(read as u64);
        self.file_bytes += read as u64;
        if self.file_bytes > FILE_GIB_MAX << 30 {
            return Err(self.state.error(Problem::FileTooLarge));
        }
        if self.state.entry_bytes.get() > ENTRY_MIB_MAX << 20 {
            return Err(self.state.error(Problem::EntryTooLarge(self.state.entries.get() + 1)));
        }
        Ok(bytes)
    }

    fn decode(&mut self, mut bytes: Vec<u8>) {
        if let Encoding::Utf16(unit) = self.encoding {
            // All that an export means is in ASCII. A question mark is invalid wherever another character would be.
            let ascii = |pair: &[u8]| u8::try_from(unit(pair.try_into().ok()?)).ok().filter(u8::is_ascii);
            bytes = bytes.chunks(2).map(|pair| ascii(pair).unwrap_or(b'?')).collect();
        }
        self.state.entry_bytes.update(|read| read + bytes.len() as u64);
        self.text = io::Cursor::new(bytes);
    }
}

impl<R: Read> Read for Input<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.text.position() == self.text.get_ref().len() as u64 {
            let chunk = self.chunk(CHUNK_BYTES).map_err(|error| {
                self.state.failure.replace(Some(error));
                io::ErrorKind::InvalidData
            })?;
            self.decode(chunk);
        }
        self.text.read(buffer)
    }
}
