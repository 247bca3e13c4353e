//! DATA frames: flow control of received data, and the gRPC messages in it.

use crate::connection::Connection;
use crate::error::{Error, Reason};
use crate::frame::{self, Head, be32, flag};
use crate::hpack::name::Name;
use crate::limits::{
    PARTIAL_MAX_BYTES, PLAIN_BODY_MAX_BYTES, SPARE_STREAM_BYTES, SPARE_STREAMS_MAX, UNREAD_PAUSE_BYTES,
    UPLOAD_ACK_MS,
};
use crate::message::{self, GunzipError, PREFIX_BYTES, code};
use crate::reply::Replies;
use crate::sink::{PlainRequest, Sink};
use crate::stream::Kind;
use crate::tally::Event;

impl Connection {
    #[inline]
    pub(crate) fn on_data<S: Sink>(&mut self, head: Head, payload: &[u8], sink: &mut S) -> Result<(), Error> {
        let id = head.stream;
        if id & 1 == 0 || id > self.max_stream {
            return Err(Error::Protocol("DATA on an idle stream"));
        }
        let data = frame::unpad(head, payload).ok_or(Error::Protocol("padding longer than the frame"))?;
        let end = head.has(flag::END_STREAM);
        if data.is_empty() && !end {
            self.replies.abuse.idle_frame(self.replies.now_ms)?;
        }
        self.count_received(payload.len())?;
        let Some(slot) = self.replies.streams.find(id) else { return self.late_data(id, end) };
        let s = self.replies.streams.at(slot);
        if s.remote_closed {
            return self.stream_error(slot, Reason::StreamClosed, sink);
        }
        s.recv_window -= payload.len() as i64;
        if s.recv_window < 0 {
            return self.stream_error(slot, Reason::FlowControl, sink);
        }
        if s.length_left != u64::MAX {
            match s.length_left.checked_sub(data.len() as u64) {
                Some(left) => s.length_left = left,
                None => return self.stream_error(slot, Reason::Protocol, sink),
            }
        }
        if end {
            // Set before the message is delivered, so that an immediate reply closes the stream without
            // RST_STREAM.
            if s.length_left != 0 && s.length_left != u64::MAX {
                return self.stream_error(slot, Reason::Protocol, sink);
            }
            s.remote_closed = true;
        }
        if s.ended {
            // Answered already. Only the client's END_STREAM still matters.
        } else if s.plain {
            self.plain_body(slot, data, sink);
        } else {
            self.messages(slot, id, data, sink);
        }
        let Some(slot) = self.replies.streams.find(id) else { return Ok(()) };
        if end {
            self.client_closed(slot, sink);
        } else {
            self.give_stream_window(slot, payload.len());
        }
        Ok(())
    }

    /// Counts data against the connection's window. The window is replenished as data is read, not as
    /// messages complete, so that many large messages that arrive interleaved cannot block each other.
    fn count_received(&mut self, n: usize) -> Result<(), Error> {
        self.recv_window -= n as i64;
        if self.recv_window < 0 {
            return Err(Error::FlowControl("DATA exceeds the connection flow-control window"));
        }
        self.recv_unacked += n as u32;
        if self.recv_unacked >= self.settings.connection_window / 2 {
            self.give_connection_window();
        }
        Ok(())
    }

    fn give_connection_window(&mut self) {
        frame::put_window_update(self.replies.out.buf(), 0, self.recv_unacked);
        self.recv_window += i64::from(self.recv_unacked);
        self.recv_unacked = 0;
        self.replenished_ms = self.replies.now_ms;
    }

    fn give_stream_window(&mut self, slot: usize, n: usize) {
        let s = self.replies.streams.at(slot);
        s.recv_unacked += n as u32;
        if !s.body.is_empty()
            && self.recv_unacked > 0
            && self.replies.now_ms >= self.replenished_ms + UPLOAD_ACK_MS
        {
            self.give_connection_window();
        }
        self.replies.replenish(slot);
    }

    /// Handles data on a closed stream. Some clients send the end of a request apart from its message, and after
    /// the messages of all other calls. With many calls at a time, most of these ends come too late.
    fn late_data(&mut self, id: u32, is_end: bool) -> Result<(), Error> {
        if self.replies.was_reset(id) || (is_end && self.replies.take_late_end()) {
            return Ok(());
        }
        self.replies.reset_id(id, Reason::StreamClosed);
        self.replies.abuse.reset(self.replies.now_ms)
    }

    /// Handles the client's END_STREAM, whether it came with HEADERS or DATA.
    pub(crate) fn client_closed<S: Sink>(&mut self, slot: usize, sink: &mut S) {
        let s = self.replies.streams.at(slot);
        let id = s.id;
        if s.ended {
            self.replies.remove(slot);
        } else if s.plain {
            self.plain_complete(slot, sink);
        } else {
            self.end_of_messages(slot, id, sink);
        }
    }

    /// Splits a gRPC stream into messages. A message that is complete in `data` is not copied.
    fn messages<S: Sink>(&mut self, slot: usize, id: u32, mut data: &[u8], sink: &mut S) {
        while !data.is_empty() {
            let s = self.replies.streams.at(slot);
            if s.id != id || !s.is_answerable() {
                return;
            }
            if s.body.is_empty() && data.len() >= PREFIX_BYTES {
                let len = be32(&data[1..]) as usize;
                if let Some(message) = data.get(PREFIX_BYTES..PREFIX_BYTES.saturating_add(len)) {
                    let packed = data[0];
                    data = &data[PREFIX_BYTES + len..];
                    self.message(slot, id, packed, message, sink);
                    continue;
                }
            }
            match self.collect(slot, data) {
                Collected::All => return,
                Collected::TooLarge(len) => return self.reject_oversized(slot, len, sink),
                Collected::NoRoom => {
                    let text = "grpc: too many bytes of incomplete messages on this connection";
                    return self.fail_call(slot, code::RESOURCE_EXHAUSTED, text, sink);
                }
                Collected::Message(rest) => {
                    data = rest;
                    let body = std::mem::take(&mut self.replies.streams.at(slot).body);
                    self.replies.streams.partial -= body.len();
                    self.message(slot, id, body[0], &body[PREFIX_BYTES..], sink);
                    self.keep_body(slot, id, body);
                }
            }
        }
    }

    fn keep_body(&mut self, slot: usize, id: u32, mut body: Vec<u8>) {
        let s = self.replies.streams.at(slot);
        if s.id == id && body.capacity() <= SPARE_STREAM_BYTES && slot < SPARE_STREAMS_MAX {
            body.clear();
            s.body = body;
        }
    }

    /// Appends bytes to the stream's incomplete message.
    fn collect<'a>(&mut self, slot: usize, data: &'a [u8]) -> Collected<'a> {
        let max = self.settings.max_message_bytes;
        let streams = &mut self.replies.streams;
        let full = streams.partial + data.len() > PARTIAL_MAX_BYTES && !self.settings.has_budget;
        let s = streams.at(slot);
        let before = s.body.len();
        let prefix = PREFIX_BYTES.saturating_sub(before).min(data.len());
        s.body.extend_from_slice(&data[..prefix]);
        let mut rest = &data[prefix..];
        if s.body.len() >= PREFIX_BYTES {
            let len = be32(&s.body[1..]) as usize;
            if len > max {
                let n = s.body.len() - before;
                streams.partial += n;
                return Collected::TooLarge(len);
            }
            let (part, after) = rest.split_at((PREFIX_BYTES + len - s.body.len()).min(rest.len()));
            if full {
                let n = s.body.len() - before;
                streams.partial += n;
                return Collected::NoRoom;
            }
            s.body.extend_from_slice(part);
            rest = after;
            if s.body.len() == PREFIX_BYTES + len {
                let n = s.body.len() - before;
                streams.partial += n;
                return Collected::Message(rest);
            }
        }
        let n = s.body.len() - before;
        streams.partial += n;
        Collected::All
    }

    /// Checks and decompresses a complete message, and delivers it.
    #[inline]
    pub(crate) fn message<S: Sink>(
        &mut self,
        slot: usize,
        id: u32,
        packed: u8,
        message: &[u8],
        sink: &mut S,
    ) {
        let max = self.settings.max_message_bytes;
        if message.len() > max {
            return self.reject_oversized(slot, message.len(), sink);
        }
        if packed == 0 {
            return self.deliver(slot, id, message, sink);
        }
        let gzip = self.replies.streams.at(slot).gzip;
        match packed {
            1 if gzip => match message::gunzip(message, max) {
                Ok(message) => {
                    self.decompressed += message.len();
                    self.deliver(slot, id, &message, sink);
                }
                Err(GunzipError::TooLarge) => {
                    self.decompressed += max;
                    let text = format!("grpc: received message after decompression larger than max {max}");
                    self.fail_call(slot, code::RESOURCE_EXHAUSTED, &text, sink);
                }
                Err(GunzipError::Broken(text)) => {
                    self.fail_call(slot, code::INTERNAL, &text, sink);
                }
            },
            1 => {
                let text = "grpc: compressed flag set with identity or empty encoding";
                self.fail_call(slot, code::INTERNAL, text, sink);
            }
            _ => {
                let text = format!("grpc: received unexpected payload format {packed}");
                self.fail_call(slot, code::INTERNAL, &text, sink);
            }
        }
    }

    #[inline]
    fn deliver<S: Sink>(&mut self, slot: usize, id: u32, message: &[u8], sink: &mut S) {
        let s = self.replies.streams.at(slot);
        let method = s.method;
        if !s.kind.one_request() {
            let before = s.queue.len();
            sink.on_message(&mut self.replies, id, method, message);
            let s = self.replies.streams.at(slot);
            if s.id == id {
                s.asked += s.queue.len().saturating_sub(before);
            }
            return;
        }
        if s.surfaced && s.kind == Kind::Unary {
            // grpc-go reads only the first message of a unary call.
            return;
        }
        if s.surfaced {
            let text =
                "cardinality violation: received multiple request messages for non-client-streaming RPC";
            return self.fail_call(slot, code::INTERNAL, text, sink);
        }
        s.surfaced = true;
        let meta = self.replies.streams.take_meta(slot);
        sink.on_unary(&mut self.replies, id, method, &meta, message);
        self.replies.streams.reuse_meta(slot, meta);
    }

    /// The client's side of a gRPC stream is complete.
    pub(crate) fn end_of_messages<S: Sink>(&mut self, slot: usize, id: u32, sink: &mut S) {
        let s = self.replies.streams.at(slot);
        if s.id != id || !s.is_answerable() {
            return;
        }
        // grpc-go reports the same event with different codes, depending on the kind of method.
        if s.body.len() >= PREFIX_BYTES {
            let code = if s.kind == Kind::Unary { code::UNKNOWN } else { code::INTERNAL };
            return self.fail_call(slot, code, "unexpected EOF", sink);
        }
        if s.kind == Kind::Unary && !s.surfaced {
            return self.fail_call(slot, code::UNKNOWN, "EOF", sink);
        }
        if !s.body.is_empty() && !s.kind.one_request() {
            return self.fail_call(slot, code::INTERNAL, "unexpected EOF", sink);
        }
        if !s.kind.one_request() {
            sink.on_half_close(&mut self.replies, id);
        } else if !s.surfaced {
            let text = "cardinality violation: received no request message from non-client-streaming RPC";
            self.fail_call(slot, code::INTERNAL, text, sink);
        }
    }

    fn reject_oversized<S: Sink>(&mut self, slot: usize, len: usize, sink: &mut S) {
        let text =
            format!("grpc: received message larger than max ({len} vs. {})", self.settings.max_message_bytes);
        self.fail_call(slot, code::RESOURCE_EXHAUSTED, &text, sink);
    }

    /// The bytes of requests that have arrived only in part.
    pub fn incomplete_bytes(&self) -> usize {
        self.replies.streams.partial
    }

    /// Frees the memory of those requests. gRPC calls fail with `ResourceExhausted` and this text.
    pub fn reject_incomplete<S: Sink>(&mut self, text: &str, sink: &mut S) {
        for id in self.replies.streams.incomplete() {
            let Some(slot) = self.replies.streams.find(id) else { continue };
            if !self.replies.streams.at(slot).plain {
                self.fail_call(slot, code::RESOURCE_EXHAUSTED, text, sink);
            }
            if let Some(slot) = self.replies.streams.find(id) {
                self.replies.reset_slot(slot, Reason::Refused);
            }
        }
    }

    /// The codec itself ends a call with an error status.
    pub(crate) fn fail_call<S: Sink>(&mut self, slot: usize, code: i32, text: &str, sink: &mut S) {
        let s = self.replies.streams.at(slot);
        let (id, owed) = (s.id, s.surfaced && s.is_answerable());
        if owed {
            let call = (id, s.method, s.opened_ms);
            self.replies.tally.ended(call, code, text);
            if matches!(code, code::INTERNAL | code::RESOURCE_EXHAUSTED) {
                self.replies.tally.add(call.1, Event::ReceiveFailed);
            }
        } else if code == code::RESOURCE_EXHAUSTED && s.is_answerable() && s.kind.one_request() && !s.plain {
            sink.on_rejected(s.method, &s.meta);
        }
        let s = self.replies.streams.at(slot);
        // Marked as unknown to the sink, so that the stream is reset at once instead of waiting for
        // END_STREAM.
        s.surfaced = false;
        self.replies.finish(id, code, text);
        if owed {
            sink.on_cancelled(&mut self.replies, id);
        }
    }

    fn plain_body<S: Sink>(&mut self, slot: usize, data: &[u8], sink: &mut S) {
        // It may hold a message as text, which takes more room.
        let max = PLAIN_BODY_MAX_BYTES.max(self.settings.max_message_bytes.saturating_mul(2));
        let streams = &mut self.replies.streams;
        let no_room = streams.partial + data.len() > PARTIAL_MAX_BYTES && !self.settings.has_budget;
        let s = streams.at(slot);
        if no_room || s.body.len() + data.len() > max {
            let id = s.id;
            let owed = s.surfaced;
            self.replies.plain_reply(
                id,
                413,
                &[("content-type", "text/plain")],
                "request body too large\n".into(),
            );
            if owed {
                sink.on_cancelled(&mut self.replies, id);
            }
            return;
        }
        s.body.extend_from_slice(data);
        streams.partial += data.len();
    }

    /// Delivers a plain request whose body is complete.
    pub(crate) fn plain_complete<S: Sink>(&mut self, slot: usize, sink: &mut S) {
        let s = self.replies.streams.at(slot);
        if !s.is_answerable() {
            return;
        }
        s.surfaced = true;
        let id = s.id;
        let body = std::mem::take(&mut s.body);
        self.replies.streams.partial -= body.len();
        let meta = self.replies.streams.take_meta(slot);
        let request = PlainRequest {
            method: meta.known(Name::Method).unwrap_or_default(),
            path: meta.known(Name::Path).unwrap_or_default(),
            headers: &meta,
            body: &body,
        };
        sink.on_plain(&mut self.replies, id, &request);
    }
}

impl Replies {
    /// Replenishes a stream's window once half of it is used up. This waits while the stream is held, and while
    /// its client leaves too many answers to its own messages unread.
    pub(crate) fn replenish(&mut self, slot: usize) {
        let s = self.streams.at(slot);
        // What is left of the window and what was used up are together the whole window.
        let is_due = s.recv_unacked > 0 && i64::from(s.recv_unacked) >= s.recv_window;
        if is_due && !s.held && s.asked <= UNREAD_PAUSE_BYTES && !s.remote_closed {
            let (id, more) = (s.id, std::mem::take(&mut s.recv_unacked));
            s.recv_window += i64::from(more);
            frame::put_window_update(self.out.buf(), id, more);
        }
    }

    /// Holds up the client of a stream, or lets it go on. While it is held, its window is not replenished, so
    /// that no more messages can arrive than fit into the window.
    pub fn hold_input(&mut self, call: u32, held: bool) {
        let Some(slot) = self.streams.find(call) else { return };
        self.streams.at(slot).held = held;
        self.replenish(slot);
    }
}

enum Collected<'a> {
    /// All bytes were consumed, but the message is not complete.
    All,
    /// The message is complete. These bytes follow it.
    Message(&'a [u8]),
    TooLarge(usize),
    NoRoom,
}
