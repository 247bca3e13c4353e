//! The functions with which handlers answer calls, and the sending of queued replies in turns.
//!
//! Invariants:
//! - Data of one stream stays in order: while its queue is not empty, everything goes through the queue.
//! - Every DATA byte is deducted from both windows before it is written. Headers and trailers need no window.
//! - Queued data is moved to the output only while that holds less than `TURN_OUTPUT_BYTES`.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::abuse::Abuse;
use crate::decline::{Library, PendingGoAway};
use crate::error::Reason;
use crate::frame::{self, flag, kind};
use crate::header_block::{put_declined, put_status};
use crate::hpack::encode::{self, Encoder, index};
use crate::limits::{
    CRUMB_BYTES, DIRECT_MAX_BYTES, ENDED_MAX, FRAME_MAX_BYTES, OUTPUT_PAUSE_BYTES, RESET_MEMORY,
    SENT_MESSAGE_MAX_BYTES, SHARE_MIN_BYTES, TURN_OUTPUT_BYTES,
};
use crate::message::{PREFIX_BYTES, code};
use crate::out::OutBuf;
use crate::stream::{Finish, SendQueue, Streams};
use crate::tally::Tally;

/// The replies to a connection's calls. The functions of [`Sink`](crate::Sink) get it as an argument. At
/// other times it is [`Connection::replies`](crate::Connection::replies).
///
/// Replies to a call that is no longer open (cancelled, past its deadline, finished) are ignored. Functions
/// that return a `bool` say whether it was open.
pub struct Replies {
    pub(crate) out: OutBuf,
    pub(crate) streams: Streams,
    pub(crate) encoder: Encoder,
    pub(crate) abuse: Abuse,
    /// How much data the client allows the server to send on the connection.
    pub(crate) send_window: i64,
    /// HEADERS or DATA were sent since the last ping, which resets the count of bad pings, as in grpc-go.
    pub(crate) ping_reset: bool,
    pub(crate) is_blocked: bool,
    pub(crate) now_ms: u64,
    /// Maximum length of a message that is sent.
    pub(crate) message_max: usize,
    /// Answered calls whose client has not closed its side yet, oldest first.
    ended: VecDeque<u32>,
    /// The streams that the server has reset most recently.
    resets: VecDeque<u32>,
    /// How many answered calls were reset because their clients had not closed their side yet. So many ends
    /// may still come.
    late_ends: u32,
    drained: Vec<u32>,
    /// The streams with messages to compress, in the order of their turns. Some may be closed.
    pub(crate) compressing: VecDeque<u32>,
    pub(crate) tally: Tally,
    /// On a connection without a socket: the calls with something to fetch.
    pub(crate) changed: Option<Vec<u32>>,
    pub(crate) library: Option<Library>,
    pub(crate) go_away: Option<PendingGoAway>,
}

impl Replies {
    pub(crate) fn new(now_ms: u64) -> Replies {
        Replies {
            out: OutBuf::default(),
            streams: Streams::default(),
            encoder: Encoder::new(),
            abuse: Abuse::new(now_ms),
            send_window: 65_535,
            ping_reset: false,
            is_blocked: false,
            now_ms,
            message_max: SENT_MESSAGE_MAX_BYTES,
            ended: VecDeque::new(),
            resets: VecDeque::new(),
            late_ends: 0,
            drained: Vec::new(),
            compressing: VecDeque::new(),
            tally: Tally::default(),
            changed: None,
            library: None,
            go_away: None,
        }
    }

    /// Whether the call still waits for an answer.
    pub fn is_open(&mut self, call: u32) -> bool {
        self.answerable(call).is_some()
    }

    /// The method of a call that still waits for an answer, and when it began.
    pub fn begun(&mut self, call: u32) -> Option<(u16, u64)> {
        let slot = self.answerable(call)?;
        let s = self.streams.at(slot);
        Some((s.method, s.opened_ms))
    }

    /// Answers a unary call with the message that `encode` appends. If it fits into one frame and the
    /// windows, it is encoded directly into the output.
    #[inline]
    pub fn reply(&mut self, call: u32, encode: impl FnOnce(&mut Vec<u8>)) -> bool {
        let Some(slot) = self.answerable(call) else { return false };
        let written = self.write_message(slot, encode);
        self.finish_slot(slot, written.err().unwrap_or(Finish::Ok));
        true
    }

    /// Answers a unary call with a message that is already encoded. Large messages are not copied.
    pub fn reply_bytes(&mut self, call: u32, message: Bytes) -> bool {
        self.reply_pieces(call, [message])
    }

    /// Answers a unary call with a message whose encoding is the concatenation of the pieces.
    pub fn reply_pieces(&mut self, call: u32, pieces: impl IntoIterator<Item = Bytes>) -> bool {
        let Some(slot) = self.answerable(call) else { return false };
        let written = self.write_pieces(slot, pieces);
        self.finish_slot(slot, written.err().unwrap_or(Finish::Ok));
        true
    }

    /// Ends a call with a status. If there was no message before, headers and trailers share one frame.
    pub fn reply_status(&mut self, call: u32, code: i32, message: &str) -> bool {
        self.finish(call, code, message)
    }

    /// Sends one message on a stream. Returns the bytes then queued on it, 0 if the call is not open. A
    /// message that is too long ends the call with an error.
    pub fn send(&mut self, call: u32, encode: impl FnOnce(&mut Vec<u8>)) -> usize {
        let Some(slot) = self.answerable(call) else { return 0 };
        let written = self.write_message(slot, encode);
        self.queued_after(slot, written)
    }

    /// As [`send`](Replies::send), for a message that is already encoded.
    pub fn send_bytes(&mut self, call: u32, message: Bytes) -> usize {
        self.send_pieces(call, [message])
    }

    /// As [`send`](Replies::send), for a message whose encoding is the concatenation of the pieces.
    pub fn send_pieces(&mut self, call: u32, pieces: impl IntoIterator<Item = Bytes>) -> usize {
        let Some(slot) = self.answerable(call) else { return 0 };
        let written = self.write_pieces(slot, pieces);
        self.queued_after(slot, written)
    }

    /// Ends a call once its queued messages are sent. Code 0 is success.
    pub fn finish(&mut self, call: u32, code: i32, message: &str) -> bool {
        let Some(slot) = self.answerable(call) else { return false };
        let finish = if code == code::OK { Finish::Ok } else { Finish::Status(code, message.into()) };
        self.finish_slot(slot, finish);
        true
    }

    /// Bytes queued on a stream, because the client's windows or the output have no room for them yet.
    pub fn buffered(&mut self, call: u32) -> usize {
        self.streams.find(call).map_or(0, |slot| self.streams.at(slot).queue.len())
    }

    /// Moves into `into` the streams whose queues were longer than 16 KiB and have drained to that or less.
    pub fn take_drained(&mut self, into: &mut Vec<u32>) {
        into.append(&mut self.drained);
    }

    /// Whether [`take_drained`](Replies::take_drained) would return any stream.
    pub fn has_drained(&self) -> bool {
        !self.drained.is_empty()
    }

    /// The counts of ended calls and sent messages.
    pub fn tally(&mut self) -> &mut Tally {
        &mut self.tally
    }

    /// Number of open streams on this connection, including answered ones that the client has not closed yet.
    pub fn open_calls(&self) -> usize {
        self.streams.open()
    }

    /// Bytes queued on all streams.
    pub fn queued_bytes(&self) -> usize {
        self.streams.queued
    }

    /// Aborts a call with RST_STREAM.
    pub fn reset(&mut self, call: u32, reason: Reason) -> bool {
        let Some(slot) = self.answerable(call) else { return false };
        self.reset_slot(slot, reason);
        true
    }

    // ---- below: internals of the codec

    #[inline]
    pub(crate) fn answerable(&mut self, call: u32) -> Option<usize> {
        let slot = self.streams.find(call)?;
        self.streams.at(slot).is_answerable().then_some(slot)
    }

    /// Whether `n` bytes may be written directly into the output.
    fn may_write(&self, n: usize) -> bool {
        self.out.len() < if n <= DIRECT_MAX_BYTES { OUTPUT_PAUSE_BYTES } else { TURN_OUTPUT_BYTES }
    }

    fn queued_after(&mut self, slot: usize, written: Result<(), Finish>) -> usize {
        match written {
            Ok(()) => self.streams.at(slot).queue.len(),
            Err(finish) => {
                self.finish_slot(slot, finish);
                0
            }
        }
    }

    /// Writes or queues a message. The error says how the call must end if the message cannot be sent.
    #[inline]
    fn write_message(&mut self, slot: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Result<(), Finish> {
        let s = self.streams.at(slot);
        if s.gzip
            || s.queue.len() > 0
            || s.send_window <= PREFIX_BYTES as i64
            || (self.is_blocked && s.is_paced)
        {
            let mut message = Vec::new();
            encode(&mut message);
            let method = s.method;
            self.tally.sent(method, message.len());
            return self.queue_message(slot, message);
        }
        let (id, method, stream_window) = (s.id, s.method, s.send_window);
        self.write_grpc_head(slot);
        let room = stream_window.min(self.send_window).min(FRAME_MAX_BYTES as i64);
        let may_write = self.may_write(0);
        let buf = self.out.buf();
        let at = buf.len();
        frame::put_head(buf, 0, kind::DATA, 0, id);
        buf.extend_from_slice(&[0; PREFIX_BYTES]);
        let start = buf.len();
        encode(buf);
        let n = buf.len() - start;
        self.tally.sent(method, n);
        if (n + PREFIX_BYTES) as i64 <= room && may_write {
            frame::patch_len(buf, at, n + PREFIX_BYTES);
            buf[start - 4..start].copy_from_slice(&(n as u32).to_be_bytes());
            self.send_window -= (n + PREFIX_BYTES) as i64;
            self.streams.at(slot).send_window -= (n + PREFIX_BYTES) as i64;
            self.ping_reset = true;
            return Ok(());
        }
        let message = buf.split_off(start);
        buf.truncate(at);
        self.queue_message(slot, message)
    }

    fn queue_message(&mut self, slot: usize, message: Vec<u8>) -> Result<(), Finish> {
        if self.streams.at(slot).gzip {
            self.queue_compressed(slot, vec![message.into()])
        } else {
            self.queue_framed(slot, 0, message.len(), |queue| queue.push_shared(message.into()))
        }
    }

    fn write_pieces(&mut self, slot: usize, pieces: impl IntoIterator<Item = Bytes>) -> Result<(), Finish> {
        let pieces: Vec<Bytes> = pieces.into_iter().collect();
        let n = pieces.iter().map(Bytes::len).sum();
        if n <= self.streams.at(slot).copied_bytes_max() {
            return self.write_message(slot, |out| pieces.iter().for_each(|p| out.extend_from_slice(p)));
        }
        let method = self.streams.at(slot).method;
        self.tally.sent(method, n);
        if self.streams.at(slot).gzip {
            return self.queue_compressed(slot, pieces);
        }
        let is_paced = self.streams.at(slot).is_paced;
        self.queue_framed(slot, 0, n, |queue| {
            for piece in pieces {
                if is_paced && piece.len() >= SHARE_MIN_BYTES {
                    queue.push_accounted(piece);
                } else {
                    queue.push_shared(piece);
                }
            }
        })
    }

    pub(crate) fn queue_framed(
        &mut self,
        slot: usize,
        packed: u8,
        len: usize,
        push: impl FnOnce(&mut SendQueue),
    ) -> Result<(), Finish> {
        let max = self.message_max;
        if len > max {
            self.tally.add(self.streams.at(slot).method, crate::tally::Event::SendFailed);
            let text = format!("grpc: trying to send message larger than max ({len} vs. {max})");
            return Err(Finish::Status(code::RESOURCE_EXHAUSTED, text.into()));
        }
        self.write_grpc_head(slot);
        let s = self.streams.at(slot);
        let mut prefix = [packed, 0, 0, 0, 0];
        prefix[1..].copy_from_slice(&(len as u32).to_be_bytes());
        s.queue.push_copy(&prefix);
        push(&mut s.queue);
        self.streams.enqueued(slot, len + PREFIX_BYTES);
        self.queued_more(slot);
        Ok(())
    }

    pub(crate) fn queued_more(&mut self, slot: usize) {
        let s = self.streams.at(slot);
        s.was_full |= !s.is_drained();
        match &mut self.changed {
            Some(changed) => changed.push(s.id),
            None => self.streams.make_ready(slot),
        }
    }

    pub(crate) fn finish_slot(&mut self, slot: usize, finish: Finish) {
        let s = self.streams.at(slot);
        assert!(s.id != 0 && s.is_answerable(), "a call ends only once");
        let idle = s.queue.len() == 0;
        let how = match &finish {
            Finish::Ok => Some((code::OK, "")),
            Finish::Status(code, text) => Some((*code, &**text)),
            Finish::Declined(declined) => Some((code::UNAVAILABLE, &*declined.reason)),
            Finish::Plain => None,
        };
        if let Some((code, text)) = how.filter(|_| s.surfaced && !s.plain) {
            self.tally.ended((s.id, s.method, s.opened_ms), code, text);
        }
        s.finish = Some(finish);
        match &mut self.changed {
            Some(changed) => changed.push(s.id),
            None if idle => self.write_end(slot),
            None => self.streams.make_ready(slot),
        }
    }

    /// Writes the response headers unless they were sent before.
    #[inline]
    fn write_grpc_head(&mut self, slot: usize) {
        let s = self.streams.at(slot);
        if s.headers_sent {
            return;
        }
        s.headers_sent = true;
        self.ping_reset = true;
        let id = s.id;
        if self.encoder.is_warm() && !s.gzip && s.subtype.is_none() {
            let n = id.to_be_bytes();
            let head = [0, 0, 2, kind::HEADERS, flag::END_HEADERS, n[0], n[1], n[2], n[3], 0x88, 0xbf];
            return self.out.buf().extend_from_slice(&head);
        }
        let at = self.open_headers(id);
        self.put_grpc_head(slot);
        if self.streams.at(slot).gzip {
            encode::literal(self.out.buf(), 0, b"grpc-encoding", b"gzip");
        }
        self.close_headers(at, id, 0);
    }

    fn put_grpc_head(&mut self, slot: usize) {
        let buf = self.out.buf();
        match &self.streams.at(slot).subtype {
            None => self.encoder.grpc_head(buf),
            Some(subtype) => {
                encode::http_status(buf, 200);
                let mut value = b"application/grpc+".to_vec();
                value.extend_from_slice(subtype);
                encode::literal(buf, index::CONTENT_TYPE, b"", &value);
            }
        }
    }

    /// Writes the trailers, or END_STREAM for a plain answer, and closes the stream.
    #[inline]
    fn write_end(&mut self, slot: usize) {
        let s = self.streams.at(slot);
        let (id, headers_sent) = (s.id, s.headers_sent);
        let finish = s.finish.take().expect("only called with an end to write");
        match finish {
            Finish::Ok if headers_sent && self.encoder.is_warm() => {
                let n = id.to_be_bytes();
                let flags = flag::END_HEADERS | flag::END_STREAM;
                self.out.buf().extend_from_slice(&[
                    0,
                    0,
                    1,
                    kind::HEADERS,
                    flags,
                    n[0],
                    n[1],
                    n[2],
                    n[3],
                    0xbe,
                ]);
            }
            Finish::Plain => {
                frame::put_head(self.out.buf(), 0, kind::DATA, flag::END_STREAM, id);
            }
            Finish::Ok | Finish::Status(..) | Finish::Declined(_) => {
                let at = self.open_headers(id);
                if !headers_sent {
                    self.put_grpc_head(slot);
                }
                match &finish {
                    Finish::Status(code, message) => put_status(self.out.buf(), *code, message),
                    Finish::Declined(declined) => put_declined(self.out.buf(), declined),
                    _ => self.encoder.status_ok(self.out.buf()),
                }
                self.close_headers(at, id, flag::END_STREAM);
            }
        }
        self.ping_reset = true;
        self.sent_end(slot);
    }

    fn sent_end(&mut self, slot: usize) {
        let s = self.streams.at(slot);
        s.finish = None;
        s.headers_sent = true;
        let id = s.id;
        if s.remote_closed {
            self.streams.remove(slot);
        } else if s.kind.one_request() && s.surfaced && !s.plain {
            // The request is complete, so END_STREAM usually comes next: wait for it, without RST_STREAM.
            s.ended = true;
            s.deadline_ms = u64::MAX;
            self.ended.push_back(id);
            if self.ended.len() > ENDED_MAX {
                self.reset_oldest_ended();
            }
        } else {
            self.reset_slot(slot, Reason::NoError);
        }
    }

    fn reset_oldest_ended(&mut self) {
        while let Some(id) = self.ended.pop_front() {
            if let Some(slot) = self.streams.find(id) {
                self.late_ends = self.late_ends.saturating_add(1);
                self.reset_slot(slot, Reason::NoError);
                return;
            }
        }
    }

    /// Removes a stream that is closed on both sides.
    pub(crate) fn remove(&mut self, slot: usize) {
        if self.streams.at(slot).ended {
            let id = self.streams.at(slot).id;
            // It is nearly always the newest, so search from the end.
            if let Some(i) = self.ended.iter().rposition(|e| *e == id) {
                self.ended.remove(i);
            }
        }
        self.streams.remove(slot);
    }

    /// Resets an open stream.
    pub(crate) fn reset_slot(&mut self, slot: usize, reason: Reason) {
        let id = self.streams.at(slot).id;
        self.remove(slot);
        self.reset_id(id, reason);
    }

    /// Resets a stream that is not in the table.
    pub(crate) fn reset_id(&mut self, id: u32, reason: Reason) {
        if self.changed.is_some() {
            return;
        }
        frame::put_rst(self.out.buf(), id, reason);
        self.remember_reset(id);
    }

    pub(crate) fn remember_reset(&mut self, id: u32) {
        if self.resets.len() == RESET_MEMORY {
            self.resets.pop_front();
        }
        self.resets.push_back(id);
    }

    /// Number of open streams, without answered ones that the client has not closed yet.
    pub(crate) fn active(&self) -> usize {
        self.streams.open() - self.ended.len()
    }

    pub(crate) fn was_reset(&self, id: u32) -> bool {
        self.resets.contains(&id)
    }

    /// Whether the end of a client's side on a closed stream may be that of an answered call.
    pub(crate) fn take_late_end(&mut self) -> bool {
        let left = self.late_ends.checked_sub(1);
        self.late_ends = left.unwrap_or(0);
        left.is_some()
    }

    /// The client has reset the stream too, so no more frames of it can arrive.
    pub(crate) fn forget_reset(&mut self, id: u32) {
        self.resets.retain(|r| *r != id);
    }

    /// Refuses a request before it becomes a call, with a single HEADERS frame, as grpc-go's early abort.
    pub(crate) fn abort(&mut self, id: u32, http: u16, code: i32, message: &str, client_done: bool) {
        let at = self.open_headers(id);
        let buf = self.out.buf();
        if http == 200 {
            self.encoder.grpc_head(buf);
        } else {
            encode::http_status(buf, http);
            encode::literal(buf, index::CONTENT_TYPE, b"", b"application/grpc");
        }
        put_status(self.out.buf(), code, message);
        self.close_headers(at, id, flag::END_STREAM);
        self.ping_reset = true;
        if !client_done {
            self.reset_id(id, Reason::NoError);
        }
    }

    /// Moves queued data into the output, one frame per stream in turn, as far as the limits allow.
    pub(crate) fn pump(&mut self) {
        while self.out.len() < TURN_OUTPUT_BYTES && !self.is_blocked {
            let Some(slot) = self.streams.next_ready() else { return };
            let s = self.streams.at(slot);
            let (id, queued) = (s.id, s.queue.framed_len());
            let n = (queued.min(FRAME_MAX_BYTES) as i64).min(s.send_window).min(self.send_window) as usize;
            if queued > 0 && self.send_window <= 0 {
                // The stream keeps its place until the connection's window opens.
                s.in_ready = true;
                self.streams.ready.push_front((slot as u32, id));
                return;
            }
            if n > 0 {
                let ends = n == queued && matches!(s.finish, Some(Finish::Plain));
                let flags = if ends { flag::END_STREAM } else { 0 };
                frame::put_head(self.out.buf(), n, kind::DATA, flags, id);
                s.queue.take(n, &mut self.out);
                s.send_window -= n as i64;
                self.send_window -= n as i64;
                self.streams.dequeued(slot, n);
                self.ping_reset = true;
                if n < CRUMB_BYTES && n < queued {
                    self.abuse.crumb(self.now_ms);
                }
                self.note_drained(slot);
                if ends {
                    self.sent_end(slot);
                    continue;
                }
            }
            let s = self.streams.at(slot);
            if s.queue.len() == 0 && s.finish.is_some() {
                self.write_end(slot);
            } else {
                self.streams.make_ready(slot);
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn footprint(&self) -> usize {
        self.out.footprint()
            + self.streams.footprint()
            + (self.ended.capacity() + self.resets.capacity() + self.drained.capacity()) * 4
    }

    /// To be called when something was taken from a stream's queue.
    pub(crate) fn note_drained(&mut self, slot: usize) {
        let s = self.streams.at(slot);
        s.asked = s.asked.min(s.queue.len());
        let has_drained = s.is_drained() && std::mem::take(&mut s.was_full);
        if s.finish.is_some() {
            return;
        }
        if has_drained {
            self.drained.push(s.id);
        }
        self.replenish(slot);
    }
}
