//! The open streams of a connection, and the data queued on each.
//!
//! Invariants of [`Streams`]:
//! - `index` holds exactly the streams in use; `slots[index[id]].id == id`. A slot in `free` has id 0.
//! - `queued` is the sum of the streams' queue lengths, `partial` that of what they keep of their requests.
//! - A stream that has something to send, and whose window allows it, is in `ready`. An entry of `ready`
//!   whose slot has another id is stale and is skipped.

use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;

use crate::compression::Backlog;
use crate::limits::{DRAINED_BYTES, FRAME_MAX_BYTES, SHARE_MIN_BYTES, SPARE_STREAM_BYTES, SPARE_STREAMS_MAX};
use crate::message::PREFIX_BYTES;
use crate::metadata::Metadata;
use crate::out::OutBuf;
use crate::paced::PacedStream;

/// How a method exchanges messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One message each way.
    Unary,
    /// One request, a stream of replies.
    ServerStream,
    /// A stream of requests, one reply.
    ClientStream,
    /// Streams both ways.
    BidiStream,
}

impl Kind {
    /// Whether the client sends exactly one request message.
    pub(crate) fn one_request(self) -> bool {
        matches!(self, Kind::Unary | Kind::ServerStream)
    }
}

/// How a stream ends once its queue is empty.
#[derive(Debug)]
pub(crate) enum Finish {
    /// Trailers with status 0.
    Ok,
    /// Trailers with another status.
    Status(i32, Box<str>),
    /// Trailers with `Unavailable` and a separate reason.
    Declined(Box<crate::decline::Declined>),
    /// END_STREAM on the last DATA frame.
    Plain,
}

/// A part of a stream's queue.
#[derive(Debug)]
enum Piece {
    /// Copied bytes; the number says how many have been sent.
    Own(Vec<u8>, usize),
    /// What is left of a piece, and how much memory it holds: none if its owner accounts for it.
    Shared(Bytes, usize),
}

/// What is left of a shared piece is copied once the piece holds more than this many times as much. Otherwise
/// a client could read all of its answers but the last byte, and the server would keep them whole.
const HELD_MAX_TIMES: usize = 8;
/// What a piece takes besides its bytes. Thousands of stalled streams can each refer to hundreds of shared ones.
const PIECE_OVERHEAD_BYTES: usize = 96;

/// Content for DATA frames, not yet divided into frames.
#[derive(Debug, Default)]
pub(crate) struct SendQueue {
    pieces: VecDeque<Piece>,
    bytes: usize,
    /// The part of `bytes` that its owners account for.
    accounted: usize,
    /// Its part of [`Streams::paced_memory`].
    reported: usize,
    /// A counter of the bytes that have left a paced queue.
    sent: u64,
    /// What follows the pieces once it is compressed.
    pub(crate) backlog: Option<Box<Backlog>>,
}

impl SendQueue {
    pub(crate) fn len(&self) -> usize {
        self.bytes + self.backlog.as_ref().map_or(0, |backlog| backlog.bytes)
    }

    /// The bytes that are ready to be sent.
    pub(crate) fn framed_len(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push_copy(&mut self, data: &[u8]) {
        self.bytes += data.len();
        match self.pieces.back_mut() {
            Some(Piece::Own(v, _)) if v.len() + data.len() <= 64 * 1024 => v.extend_from_slice(data),
            _ => self.pieces.push_back(Piece::Own(data.to_vec(), 0)),
        }
    }

    pub(crate) fn push_shared(&mut self, data: Bytes) {
        if data.len() < SPARE_STREAM_BYTES {
            self.push_copy(&data);
        } else {
            let held = data.len();
            self.bytes += held;
            self.pieces.push_back(Piece::Shared(data, held));
        }
    }

    /// Queues bytes whose owner accounts for them until they are dropped, so no part of them is copied.
    pub(crate) fn push_accounted(&mut self, data: Bytes) {
        self.bytes += data.len();
        self.accounted += data.len();
        self.pieces.push_back(Piece::Shared(data, 0));
    }

    /// Moves the first `n` bytes to the output.
    pub(crate) fn take(&mut self, mut n: usize, out: &mut OutBuf) {
        self.bytes -= n;
        while n > 0 {
            match self.pieces.front_mut().expect("length was checked") {
                Piece::Own(v, sent) => {
                    let step = n.min(v.len() - *sent);
                    out.buf().extend_from_slice(&v[*sent..*sent + step]);
                    *sent += step;
                    n -= step;
                    if *sent == v.len() {
                        self.pieces.pop_front();
                    }
                }
                Piece::Shared(b, held) => {
                    let step = n.min(b.len());
                    out.push(b.split_to(step), *held == 0);
                    self.accounted -= if *held == 0 { step } else { 0 };
                    n -= step;
                    if b.is_empty() {
                        self.pieces.pop_front();
                    } else if *held > HELD_MAX_TIMES * b.len() {
                        *b = Bytes::copy_from_slice(b);
                        *held = b.len();
                    }
                }
            }
        }
    }

    /// Takes the first message, without its prefix. Only for queues of which no part was sent.
    pub(crate) fn take_message(&mut self) -> Option<Bytes> {
        if self.bytes == 0 {
            return None;
        }
        let prefix = self.take_bytes(PREFIX_BYTES);
        let len = u32::from_be_bytes(prefix[1..].try_into().expect("five bytes")) as usize;
        Some(self.take_bytes(len))
    }

    /// Takes the first `n` bytes. They are not copied if they are exactly one shared piece.
    fn take_bytes(&mut self, n: usize) -> Bytes {
        self.bytes -= n;
        if let Some(Piece::Shared(whole, held)) = self.pieces.front().filter(|_| n > 0)
            && whole.len() == n
        {
            self.accounted -= if *held == 0 { n } else { 0 };
            let whole = whole.clone();
            self.pieces.pop_front();
            return whole;
        }
        let mut taken = Vec::with_capacity(n);
        while taken.len() < n {
            let left = n - taken.len();
            let is_used = match self.pieces.front_mut().expect("messages are whole") {
                Piece::Own(bytes, sent) => {
                    let step = left.min(bytes.len() - *sent);
                    taken.extend_from_slice(&bytes[*sent..*sent + step]);
                    *sent += step;
                    *sent == bytes.len()
                }
                Piece::Shared(bytes, held) => {
                    let step = left.min(bytes.len());
                    taken.extend_from_slice(&bytes.split_to(step));
                    self.accounted -= if *held == 0 { step } else { 0 };
                    bytes.is_empty()
                }
            };
            if is_used {
                self.pieces.pop_front();
            }
        }
        taken.into()
    }
}

/// One open stream.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) id: u32,
    pub(crate) method: u16,
    pub(crate) kind: Kind,
    /// A request that is not gRPC.
    pub(crate) plain: bool,
    /// The sink knows of this call.
    pub(crate) surfaced: bool,
    /// The client has sent END_STREAM.
    pub(crate) remote_closed: bool,
    /// The response headers have been sent.
    pub(crate) headers_sent: bool,
    /// The server has sent END_STREAM and only waits for the client's.
    pub(crate) ended: bool,
    pub(crate) in_ready: bool,
    /// More than `DRAINED_BYTES` were queued. The stream is reported once it has drained below that.
    pub(crate) was_full: bool,
    /// See `paced.rs`.
    pub(crate) is_paced: bool,
    pub(crate) gzip: bool,
    pub(crate) send_window: i64,
    pub(crate) recv_window: i64,
    pub(crate) recv_unacked: u32,
    /// The client's window is not replenished for now.
    pub(crate) held: bool,
    /// How much of the queue answers messages of the client, at most.
    pub(crate) asked: usize,
    pub(crate) opened_ms: u64,
    /// `u64::MAX` without a deadline.
    pub(crate) deadline_ms: u64,
    /// Bytes still to come according to `content-length`; `u64::MAX` without one.
    pub(crate) length_left: u64,
    /// An incomplete message or plain body.
    pub(crate) body: Vec<u8>,
    pub(crate) meta: Metadata,
    pub(crate) subtype: Option<Box<[u8]>>,
    pub(crate) queue: SendQueue,
    pub(crate) finish: Option<Finish>,
}

impl Stream {
    fn vacant() -> Stream {
        Stream {
            id: 0,
            method: 0,
            kind: Kind::Unary,
            plain: false,
            surfaced: false,
            remote_closed: false,
            headers_sent: false,
            ended: false,
            in_ready: false,
            was_full: false,
            is_paced: false,
            gzip: false,
            send_window: 0,
            recv_window: 0,
            recv_unacked: 0,
            held: false,
            asked: 0,
            opened_ms: 0,
            deadline_ms: u64::MAX,
            length_left: u64::MAX,
            body: Vec::new(),
            meta: Metadata::default(),
            subtype: None,
            queue: SendQueue::default(),
            finish: None,
        }
    }

    #[cfg(test)]
    fn pieces_len(&self) -> usize {
        let len = |p: &Piece| match p {
            Piece::Own(v, sent) => v.len() - sent,
            Piece::Shared(b, _) => b.len(),
        };
        self.queue.pieces.iter().map(len).sum()
    }

    /// Bytes that are kept of the request: header fields that wait for their message, and an incomplete
    /// message.
    fn kept(&self) -> usize {
        self.body.len() + self.meta.len() + self.subtype.as_ref().map_or(0, |subtype| subtype.len())
    }

    /// Whether so little is queued that the producer should continue.
    pub(crate) fn is_drained(&self) -> bool {
        self.queue.len() <= if self.is_paced { 0 } else { DRAINED_BYTES }
    }

    /// The longest message that is copied rather than queued by reference. Many paced streams get the same message.
    pub(crate) fn copied_bytes_max(&self) -> usize {
        if self.is_paced { SHARE_MIN_BYTES } else { FRAME_MAX_BYTES - PREFIX_BYTES }
    }

    /// Whether the sink may still reply on this stream.
    pub(crate) fn is_answerable(&self) -> bool {
        !self.ended && self.finish.is_none()
    }

    /// Whether the stream has a frame to send that its own window allows.
    pub(crate) fn can_send(&self) -> bool {
        if self.queue.bytes > 0 {
            self.send_window > 0
        } else {
            self.finish.is_some() && !self.ended && self.queue.backlog.is_none()
        }
    }
}

#[derive(Default)]
pub(crate) struct Streams {
    slots: Vec<Stream>,
    free: Vec<u32>,
    index: HashMap<u32, u32, FixedState>,
    /// The stream looked up last: HEADERS and DATA of one call usually follow each other.
    last: (u32, u32),
    pub(crate) ready: VecDeque<(u32, u32)>,
    pub(crate) queued: usize,
    /// The part of `queued` that belongs to paced streams.
    pub(crate) paced: usize,
    /// The memory of their queues, without the pieces that their owners account for.
    pub(crate) paced_memory: usize,
    /// A counter of the bytes that have left the other queues.
    pub(crate) sent: u64,
    pub(crate) partial: usize,
    /// How often somebody went through all streams.
    #[cfg(test)]
    pub(crate) looks: std::cell::Cell<usize>,
}

impl Streams {
    /// The streams that keep a part of a request.
    pub(crate) fn incomplete(&self) -> Vec<u32> {
        self.slots
            .iter()
            .filter(|s| !s.body.is_empty() || (!s.surfaced && s.kept() > 0))
            .map(|s| s.id)
            .collect()
    }

    /// The slot of an open stream.
    #[inline]
    pub(crate) fn find(&mut self, id: u32) -> Option<usize> {
        if self.last.0 == id && id != 0 {
            return Some(self.last.1 as usize);
        }
        let slot = *self.index.get(&id)?;
        self.last = (id, slot);
        Some(slot as usize)
    }

    #[inline]
    pub(crate) fn at(&mut self, slot: usize) -> &mut Stream {
        &mut self.slots[slot]
    }

    /// Counts bytes that were added to the queue of a stream.
    pub(crate) fn enqueued(&mut self, slot: usize, bytes: usize) {
        self.queued += bytes;
        if self.slots[slot].is_paced {
            self.paced += bytes;
            self.update_paced_memory(slot);
        }
    }

    /// Counts bytes that were taken from it.
    pub(crate) fn dequeued(&mut self, slot: usize, bytes: usize) {
        self.queued -= bytes;
        if self.slots[slot].is_paced {
            self.paced -= bytes;
            self.slots[slot].queue.sent += bytes as u64;
            self.update_paced_memory(slot);
        } else {
            self.sent += bytes as u64;
        }
    }

    fn update_paced_memory(&mut self, slot: usize) {
        let queue = &mut self.slots[slot].queue;
        let memory = queue.len() - queue.accounted + queue.pieces.len() * PIECE_OVERHEAD_BYTES;
        self.paced_memory = self.paced_memory + memory - std::mem::replace(&mut queue.reported, memory);
    }

    pub(crate) fn paced_streams(&self) -> impl Iterator<Item = PacedStream> {
        let paced = self.slots.iter().filter(|s| s.is_paced);
        paced.map(|s| PacedStream { call: s.id, queued: s.queue.len(), sent: s.queue.sent })
    }

    pub(crate) fn open(&self) -> usize {
        self.index.len()
    }

    /// Whether the sink has still to answer any of them.
    pub(crate) fn has_unanswered(&self) -> bool {
        self.slots.iter().any(|s| s.id != 0 && s.surfaced && s.is_answerable())
    }

    /// Number of slots, those without a stream included: what a look at all streams costs.
    pub(crate) fn slots(&self) -> usize {
        self.slots.len()
    }

    /// Takes a slot for a new stream. All fields but the id are as in a vacant slot.
    pub(crate) fn insert(&mut self, id: u32) -> usize {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Stream::vacant());
            (self.slots.len() - 1) as u32
        });
        self.slots[slot as usize].id = id;
        self.index.insert(id, slot);
        self.last = (id, slot);
        slot as usize
    }

    pub(crate) fn remove(&mut self, slot: usize) {
        let s = &mut self.slots[slot];
        self.index.remove(&s.id);
        if self.last.0 == s.id {
            self.last = (0, 0);
        }
        self.queued -= s.queue.len();
        self.paced -= if std::mem::take(&mut s.is_paced) { s.queue.len() } else { 0 };
        self.partial -= s.kept();
        let left_in_line = s.in_ready;
        s.id = 0;
        s.plain = false;
        s.surfaced = false;
        s.remote_closed = false;
        s.headers_sent = false;
        s.ended = false;
        s.in_ready = false;
        s.was_full = false;
        s.gzip = false;
        s.recv_unacked = 0;
        s.held = false;
        s.asked = 0;
        s.deadline_ms = u64::MAX;
        s.length_left = u64::MAX;
        s.meta.clear();
        s.body.clear();
        // Only so many slots keep their buffers for the next stream.
        if slot >= SPARE_STREAMS_MAX {
            s.meta = Metadata::default();
        }
        if slot >= SPARE_STREAMS_MAX || s.body.capacity() > SPARE_STREAM_BYTES {
            s.body = Vec::new();
        }
        s.subtype = None;
        s.finish = None;
        if s.queue.len() > 0 || s.queue.pieces.capacity() > 0 {
            self.paced_memory -= std::mem::take(&mut s.queue).reported;
        }
        self.free.push(slot as u32);
        // Stale entries are dropped when their turn comes. While the connection's window is closed no turn
        // comes, so they must not pile up.
        if left_in_line && self.ready.len() > 2 * self.index.len() + 64 {
            let slots = &self.slots;
            self.ready.retain(|(slot, id)| slots[*slot as usize].id == *id);
        }
    }

    /// Lets a new stream keep the header fields until its request is complete. `meta` becomes an empty buffer
    /// for those of the next one.
    pub(crate) fn keep_meta(&mut self, slot: usize, meta: &mut Metadata) {
        let s = &mut self.slots[slot];
        std::mem::swap(&mut s.meta, meta);
        self.partial += s.meta.len();
    }

    /// Takes the header fields of a complete request.
    pub(crate) fn take_meta(&mut self, slot: usize) -> Metadata {
        let meta = std::mem::take(&mut self.slots[slot].meta);
        self.partial -= meta.len();
        meta
    }

    /// Gives the buffer of header fields back to a slot, even if its stream has ended.
    pub(crate) fn reuse_meta(&mut self, slot: usize, mut meta: Metadata) {
        if slot < SPARE_STREAMS_MAX {
            meta.clear();
            self.slots[slot].meta = meta;
        }
    }

    /// Puts a stream into `ready` if it has something to send.
    pub(crate) fn make_ready(&mut self, slot: usize) {
        let s = &mut self.slots[slot];
        if !s.in_ready && s.can_send() {
            s.in_ready = true;
            self.ready.push_back((slot as u32, s.id));
        }
    }

    /// The next stream in `ready` that still has something to send.
    pub(crate) fn next_ready(&mut self) -> Option<usize> {
        while let Some((slot, id)) = self.ready.pop_front() {
            let s = &mut self.slots[slot as usize];
            if s.id == id {
                s.in_ready = false;
                if s.can_send() {
                    return Some(slot as usize);
                }
            }
        }
        None
    }

    /// Slots of all open streams.
    pub(crate) fn open_slots(&self) -> impl Iterator<Item = usize> {
        #[cfg(test)]
        self.looks.update(|looks| looks + 1);
        self.slots.iter().enumerate().filter(|(_, s)| s.id != 0).map(|(i, _)| i)
    }

    /// Checks the invariants at the head of this file.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        assert_eq!(self.queued, self.slots.iter().map(|s| s.queue.len()).sum::<usize>());
        assert_eq!(self.partial, self.slots.iter().map(Stream::kept).sum::<usize>());
        for (id, slot) in &self.index {
            assert_eq!(self.slots[*slot as usize].id, *id);
        }
        assert_eq!(self.slots.iter().filter(|s| s.id != 0).count(), self.index.len());
        assert_eq!(self.index.len() + self.free.len(), self.slots.len());
        for (i, s) in self.slots.iter().enumerate().filter(|(_, s)| s.id != 0) {
            let sent = s.pieces_len();
            assert_eq!(sent, s.queue.bytes);
            let in_line = self.ready.contains(&(i as u32, s.id));
            assert!(in_line || !s.can_send(), "stream {} is not in line", s.id);
        }
    }

    #[cfg(test)]
    pub(crate) fn footprint(&self) -> usize {
        let of_streams: usize =
            self.slots.iter().map(|s| s.body.capacity() + s.meta.footprint() + s.queue.len()).sum();
        self.slots.capacity() * size_of::<Stream>()
            + of_streams
            + (self.free.capacity() + 2 * self.ready.capacity()) * 4
            + self.index.capacity() * 9
    }

    /// Frees the memory of a burst once no stream is open.
    pub(crate) fn trim(&mut self) {
        if self.index.is_empty() && self.slots.len() > SPARE_STREAMS_MAX {
            let ready = std::mem::take(&mut self.ready);
            assert!(ready.iter().all(|(slot, id)| self.slots[*slot as usize].id != *id || *id == 0));
            *self = Streams::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_reused_and_stale_entries_skipped() {
        let mut s = Streams::default();
        let a = s.insert(1);
        s.at(a).finish = Some(Finish::Ok);
        s.make_ready(a);
        s.remove(a);
        let b = s.insert(3);
        assert_eq!(a, b);
        assert_eq!((s.find(1), s.find(3)), (None, Some(b)));
        assert_eq!(s.next_ready(), None);
        s.at(b).finish = Some(Finish::Ok);
        s.make_ready(b);
        s.make_ready(b);
        assert_eq!(s.next_ready(), Some(b));
        assert_eq!(s.next_ready(), None);
        assert_eq!(s.open(), 1);
    }

    #[test]
    fn the_last_bytes_of_a_piece_do_not_hold_all_of_it() {
        let piece = Bytes::from(vec![7; 1_000_000]);
        let mut q = SendQueue::default();
        q.push_shared(piece.clone());
        let mut out = OutBuf::default();
        while q.len() > 100 {
            q.take(q.len().min(9_999), &mut out);
            assert_eq!(out.take_all().iter().filter(|b| **b != 7).count(), 0);
            assert_eq!(piece.is_unique(), q.len() < 125_000, "{}", q.len());
        }
    }

    #[test]
    fn queue_keeps_order_over_copied_and_shared_pieces() {
        let mut q = SendQueue::default();
        let mut all = Vec::new();
        for i in 0..40u8 {
            let piece = vec![i; usize::from(i) * 400];
            all.extend_from_slice(&piece);
            q.push_shared(piece.into());
        }
        let mut out = OutBuf::default();
        let mut left = q.len();
        while left > 0 {
            let n = left.min(5000);
            q.take(n, &mut out);
            left -= n;
            assert_eq!(q.len(), left);
        }
        assert_eq!(out.take_all(), all);
    }
}
