//! The encoding of messages on streams: `message` frames, the compact `msgapp` frames, and the head of a
//! snapshot.
//!
//! - A `message` frame is a length in eight bytes, in big-endian order, and a message.
//! - A `msgapp` frame begins with its kind. `00` is a link heartbeat. `02` is followed by a length and a
//!   whole append. `01` is a short append: the number of entries, each entry with its length, and the commit
//!   index. Everything else follows from the append before. Both ends remember the term and index of the last
//!   append, and the short form is used exactly when the next one continues there.
//!
//! Decoders take bytes in pieces of any size. What they hold is bounded by what has arrived, never by what a
//! length claims. A length beyond the limit ends the stream.

use std::collections::VecDeque;

use api::raftpb::{Entry, Message, MessageType};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};

/// Longest message or entry on a stream, as in etcd.
const FRAME_MAX: u64 = 512 << 20;
/// Most entries in one short append. An append holds about a megabyte, and each entry takes some bytes.
const ENTRIES_MAX: u64 = 1 << 20;

/// Longer data of an entry is sent by reference.
const COPIED_BYTES_MAX: usize = 256 << 10;
const MESSAGE_ENTRIES_FIELD: u32 = 7;
const ENTRY_DATA_FIELD: u32 = 4;
/// A longer message is received in a buffer of its own. A stream's buffer would be copied each time it grows, and then kept.
const SHARED_BUFFER_MAX: usize = 2 << 20;
/// Such a buffer is allocated once this fraction of the message has arrived.
const ARRIVED_ONE_IN: usize = 16;

/// Why the rest of a stream cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// A length beyond the limit.
    TooLong(u64),
    /// Bytes that are not a valid message.
    NoMessage(String),
    /// Unknown first byte in a `msgapp` frame.
    Kind(u8),
}

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Malformed::TooLong(_) => f.write_str("rafthttp: error limit exceeded"),
            Malformed::NoMessage(why) => write!(f, "proto: {why}"),
            Malformed::Kind(kind) => write!(f, "failed to parse type {kind} in msgappv2 stream"),
        }
    }
}

/// The message that only shows that a stream is alive.
pub(crate) fn link_heartbeat() -> Message {
    Message { r#type: Some(MessageType::MsgHeartbeat as i32), ..Message::default() }
}

/// Whether the message only shows that a stream is alive.
pub(crate) fn is_link_heartbeat(message: &Message) -> bool {
    message.r#type.unwrap_or(0) == MessageType::MsgHeartbeat as i32
        && message.from() == 0
        && message.to() == 0
}

/// About how many bytes of memory a message takes while it waits. It is not encoded for that.
pub(crate) fn weight(message: &Message) -> usize {
    /// A message or an entry without its bytes.
    const OVERHEAD: usize = 192;
    let entries: usize = message.entries.iter().map(|entry| OVERHEAD + entry.data().len()).sum();
    let snapshot = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.data().len());
    OVERHEAD + entries + message.context().len() + snapshot
}

/// A frame of the `message` stream; also the head of a snapshot.
pub(crate) fn put_message(message: &Message, out: &mut BytesMut) {
    out.put_u64(message.encoded_len() as u64);
    message.encode(out).expect("a buffer grows");
}

/// The sending end of one stream.
#[derive(Debug)]
pub(crate) enum Encoder {
    Message,
    Append { term: u64, index: u64 },
}

impl Encoder {
    /// Appends one frame.
    pub(crate) fn put(&mut self, message: &Message, out: &mut Output) {
        let Encoder::Append { term, index } = self else { return out.put_message(message) };
        if is_link_heartbeat(message) {
            out.buffer.put_u8(0);
        } else if *index == message.index() && *term == message.log_term() && *term == message.term() {
            out.buffer.put_u8(1);
            out.buffer.put_u64(message.entries.len() as u64);
            for entry in &message.entries {
                out.buffer.put_u64(entry.encoded_len() as u64);
                out.put_entry(entry);
            }
            out.buffer.put_u64(message.commit());
            *index += message.entries.len() as u64;
        } else {
            out.buffer.put_u8(2);
            out.put_message(message);
            (*term, *index) = position(message);
        }
    }
}

/// The encoded bytes of a stream. The data of large entries is shared with the raft log, and not copied for each peer.
#[derive(Debug, Default)]
pub(crate) struct Output {
    pieces: VecDeque<Bytes>,
    /// What follows the pieces.
    buffer: BytesMut,
}

fn large_data(entry: &Entry) -> Option<&Bytes> {
    entry.data.as_ref().filter(|data| data.len() > COPIED_BYTES_MAX)
}

impl Output {
    /// Removes the next bytes to write, if there are any.
    pub(crate) fn pop(&mut self) -> Option<Bytes> {
        self.pieces.pop_front().or_else(|| (!self.buffer.is_empty()).then(|| self.buffer.split().freeze()))
    }

    fn put_message(&mut self, message: &Message) {
        if message.entries.iter().all(|entry| large_data(entry).is_none()) {
            return put_message(message, &mut self.buffer);
        }
        self.buffer.put_u64(message.encoded_len() as u64);
        // Protobuf allows fields in any order.
        Message { entries: Vec::new(), ..message.clone() }.encode(&mut self.buffer).expect("a buffer grows");
        for entry in &message.entries {
            self.begin_field(MESSAGE_ENTRIES_FIELD, entry.encoded_len());
            self.put_entry(entry);
        }
    }

    fn put_entry(&mut self, entry: &Entry) {
        let Some(data) = large_data(entry) else {
            return entry.encode(&mut self.buffer).expect("a buffer grows");
        };
        Entry { data: None, ..*entry }.encode(&mut self.buffer).expect("a buffer grows");
        self.begin_field(ENTRY_DATA_FIELD, data.len());
        self.pieces.push_back(self.buffer.split().freeze());
        // A connection without vectored writes copies each piece.
        self.pieces.extend(data.chunks(COPIED_BYTES_MAX).map(|chunk| data.slice_ref(chunk)));
    }

    fn begin_field(&mut self, number: u32, len: usize) {
        encode_key(number, WireType::LengthDelimited, &mut self.buffer);
        encode_varint(len as u64, &mut self.buffer);
    }
}

/// The position of both ends after a whole append: its term, and the index of its last entry.
fn position(message: &Message) -> (u64, u64) {
    (message.term(), message.entries.last().map_or(message.index(), Entry::index))
}

/// The receiving end of one stream.
#[derive(Debug)]
pub(crate) struct Decoder {
    buffer: BytesMut,
    state: State,
    /// `None` on the `message` stream.
    append: Option<Append>,
}

/// What short appends leave out.
#[derive(Debug)]
struct Append {
    local: u64,
    remote: u64,
    term: u64,
    index: u64,
}

#[derive(Debug)]
enum State {
    /// Between two frames.
    Between,
    /// In a message that begins with its length.
    Full,
    /// In a short append: entries that are still to come, those that came, and bytes so far.
    Short { left: u64, entries: Vec<Entry>, bytes: u64 },
}

impl Decoder {
    /// The receiving end of a `message` stream.
    pub(crate) fn message() -> Decoder {
        Decoder { buffer: BytesMut::new(), state: State::Full, append: None }
    }

    /// The receiving end of a `msgapp` stream from `remote` to this member.
    pub(crate) fn append(local: u64, remote: u64) -> Decoder {
        let append = Append { local, remote, term: 0, index: 0 };
        Decoder { buffer: BytesMut::new(), state: State::Between, append: Some(append) }
    }

    /// Takes what has arrived.
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Whether the stream may end here.
    pub(crate) fn is_between(&self) -> bool {
        self.buffer.is_empty()
            && !matches!((&self.state, &self.append), (State::Full, Some(_)) | (State::Short { .. }, _))
    }

    /// The next message that is complete, link heartbeats included.
    pub(crate) fn next(&mut self) -> Result<Option<Message>, Malformed> {
        loop {
            match &mut self.state {
                State::Between => {
                    if self.buffer.is_empty() {
                        return Ok(None);
                    }
                    match self.buffer[0] {
                        0 => {
                            self.buffer.advance(1);
                            return Ok(Some(link_heartbeat()));
                        }
                        1 => {
                            let Some(left) = length(&self.buffer[1..], ENTRIES_MAX)? else { return Ok(None) };
                            self.buffer.advance(9);
                            self.state = State::Short { left, entries: Vec::new(), bytes: 0 };
                        }
                        2 => {
                            self.buffer.advance(1);
                            self.state = State::Full;
                        }
                        kind => return Err(Malformed::Kind(kind)),
                    }
                }
                State::Full => {
                    let Some(bytes) = piece(&mut self.buffer)? else { return Ok(None) };
                    let message: Message = parse(bytes)?;
                    if let Some(append) = &mut self.append {
                        self.state = State::Between;
                        (append.term, append.index) = position(&message);
                    }
                    return Ok(Some(message));
                }
                State::Short { left: 0, entries, .. } => {
                    if self.buffer.len() < 8 {
                        return Ok(None);
                    }
                    let commit = self.buffer.get_u64();
                    let entries = std::mem::take(entries);
                    self.state = State::Between;
                    let append = self.append.as_mut().expect("only msgapp streams have short frames");
                    return Ok(Some(append.complete(entries, commit)));
                }
                State::Short { left, entries, bytes } => {
                    let Some(piece) = piece(&mut self.buffer)? else { return Ok(None) };
                    *bytes += 8 + piece.len() as u64;
                    if *bytes > FRAME_MAX {
                        return Err(Malformed::TooLong(*bytes));
                    }
                    entries.push(parse(piece)?);
                    *left -= 1;
                }
            }
        }
    }
}

impl Append {
    fn complete(&mut self, entries: Vec<Entry>, commit: u64) -> Message {
        let index = self.index;
        self.index += entries.len() as u64;
        Message {
            r#type: Some(MessageType::MsgApp as i32),
            from: Some(self.remote),
            to: Some(self.local),
            term: Some(self.term),
            log_term: Some(self.term),
            index: Some(index),
            entries,
            commit: Some(commit),
            ..Message::default()
        }
    }
}

/// A number in eight bytes; `None` until all of them have arrived.
fn length(bytes: &[u8], max: u64) -> Result<Option<u64>, Malformed> {
    let Some(bytes) = bytes.first_chunk::<8>() else { return Ok(None) };
    let length = u64::from_be_bytes(*bytes);
    if length > max { Err(Malformed::TooLong(length)) } else { Ok(Some(length)) }
}

/// The bytes that follow a length; `None` until all of them have arrived.
fn piece(buffer: &mut BytesMut) -> Result<Option<Bytes>, Malformed> {
    let Some(len) = length(buffer, FRAME_MAX)? else { return Ok(None) };
    let len = len as usize;
    let (arrived, is_large) = (buffer.len() - 8, len > SHARED_BUFFER_MAX);
    if arrived < len {
        if is_large && arrived >= len / ARRIVED_ONE_IN {
            // The last read also brings the beginning of the next frame.
            buffer.reserve(len - arrived + SHARED_BUFFER_MAX / 2);
        }
        return Ok(None);
    }
    buffer.advance(8);
    let piece = buffer.split_to(len).freeze();
    if is_large {
        *buffer = BytesMut::from(&buffer[..]);
    }
    Ok(Some(piece))
}

/// The head of a snapshot: a length and a message. `None` while bytes are missing. What follows the head
/// stays in `buffer`.
pub(crate) fn snapshot_head(buffer: &mut BytesMut, max: u64) -> Result<Option<Message>, Malformed> {
    let Some(len) = length(buffer, max)? else { return Ok(None) };
    if buffer.len() - 8 < len as usize {
        return Ok(None);
    }
    let bytes = piece(buffer)?.expect("all of it is there");
    parse(bytes).map(Some)
}

/// Parses a message or an entry like Go: a field with an unexpected wire type counts as unknown. The slower
/// parser that does this is used only if the fast one fails.
pub fn parse<M: prost::Message + prost::Name + Default>(bytes: Bytes) -> Result<M, Malformed> {
    M::decode(bytes.clone())
        .or_else(|_| api::wire::decode(bytes))
        .map_err(|_| Malformed::NoMessage("cannot parse invalid wire-format data".into()))
}

#[cfg(test)]
mod tests;
