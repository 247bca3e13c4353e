//! Calls that begin in this process: the same handlers and answers as for a client's call, without frames.
//!
//! - The streams of such a connection have a send window of zero, so every reply stays in its queue until
//!   [`Connection::take`] fetches it. Nothing is ever written to the output.
//! - `changed` lists the calls with something to fetch. It may contain duplicates.

use bytes::Bytes;

use crate::connection::{Connection, Settings, Stage};
use crate::limits::OPEN_STREAMS_MAX;
use crate::message::{PREFIX_BYTES, code};
use crate::metadata::Metadata;
use crate::sink::{Method, Sink};
use crate::stream::Finish;

/// The next part of an answer.
#[derive(Debug, PartialEq, Eq)]
pub enum Taken {
    /// Nothing yet.
    Nothing,
    /// The next message.
    Message(Bytes),
    /// The call has ended, with this status code and text.
    End(i32, Box<str>),
}

impl Connection {
    /// A connection without a socket: [`open`](Connection::open) begins calls on it, and
    /// [`take`](Connection::take) fetches their answers.
    pub fn inside(mut settings: Settings, now_ms: u64) -> Connection {
        settings.keepalive_interval_ms = u64::MAX;
        let mut connection = Connection::new(settings, now_ms);
        connection.stage = Stage::Open;
        connection.replies.out.take_all();
        connection.replies.changed = Some(Vec::new());
        connection
    }

    /// Begins a call. Returns `None` if too many calls are open.
    /// `message` is the request of a `Unary` or `ServerStream` method, and ignored for the others.
    pub fn open<S: Sink>(
        &mut self,
        now_ms: u64,
        method: Method,
        mut meta: Metadata,
        message: &[u8],
        sink: &mut S,
    ) -> Option<u32> {
        self.replies.now_ms = now_ms;
        if self.replies.open_calls() >= OPEN_STREAMS_MAX as usize || self.is_closed() {
            return None;
        }
        // After 2^32 calls the numbers start again, so skip those that are still open.
        loop {
            self.max_stream = self.max_stream.wrapping_add(1).max(1);
            if self.replies.streams.find(self.max_stream).is_none() {
                break;
            }
        }
        let id = self.max_stream;
        let slot = self.replies.streams.insert(id);
        let s = self.replies.streams.at(slot);
        s.method = method.id;
        s.kind = method.kind;
        s.send_window = 0;
        s.headers_sent = true;
        s.opened_ms = now_ms;
        if method.kind.one_request() {
            s.remote_closed = true;
            self.replies.streams.keep_meta(slot, &mut meta);
            self.message(slot, id, 0, message, sink);
        } else {
            s.surfaced = true;
            sink.on_open(&mut self.replies, id, method.id, &meta);
        }
        Some(id)
    }

    /// Sends a message on a `ClientStream` or `BidiStream` call.
    pub fn give<S: Sink>(&mut self, now_ms: u64, call: u32, message: &[u8], sink: &mut S) {
        self.replies.now_ms = now_ms;
        let Some(slot) = self.replies.streams.find(call) else { return };
        if self.replies.streams.at(slot).is_answerable() {
            self.message(slot, call, 0, message, sink);
        }
    }

    /// Ends the caller's side of a `ClientStream` or `BidiStream` call.
    pub fn close_side<S: Sink>(&mut self, now_ms: u64, call: u32, sink: &mut S) {
        self.replies.now_ms = now_ms;
        let Some(slot) = self.replies.streams.find(call) else { return };
        self.replies.streams.at(slot).remote_closed = true;
        self.end_of_messages(slot, call, sink);
    }

    /// Cancels a call.
    pub fn cancel<S: Sink>(&mut self, call: u32, sink: &mut S) {
        if let Some(slot) = self.replies.streams.find(call) {
            self.drop_stream(slot, sink);
        }
    }

    /// Moves the calls that may have something to fetch into `into`.
    pub fn take_changed(&mut self, into: &mut Vec<u32>) {
        if let Some(changed) = &mut self.replies.changed {
            into.append(changed);
        }
    }

    /// Fetches the next part of an answer. A call that has ended or was cancelled before is unknown, and
    /// gives `Taken::End` with the code `CANCELED`.
    pub fn take(&mut self, call: u32) -> Taken {
        let Some(slot) = self.replies.streams.find(call) else {
            return Taken::End(code::CANCELED, "context canceled".into());
        };
        let s = self.replies.streams.at(slot);
        if let Some(message) = s.queue.take_message() {
            self.replies.streams.dequeued(slot, message.len() + PREFIX_BYTES);
            self.replies.note_drained(slot);
            return Taken::Message(message);
        }
        let end = match s.finish.take() {
            None => return Taken::Nothing,
            Some(Finish::Ok | Finish::Plain) => Taken::End(code::OK, "".into()),
            Some(Finish::Status(code, text)) => Taken::End(code, text),
            Some(Finish::Declined(declined)) => Taken::End(code::UNAVAILABLE, declined.reason),
        };
        self.replies.remove(slot);
        self.replies.streams.trim();
        end
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::Replies;
    use crate::sink::PlainRequest;
    use crate::stream::Kind;

    /// Echoes each message. Unary calls need a token.
    #[derive(Default)]
    struct Echo {
        cancelled: Vec<u32>,
    }

    impl Sink for Echo {
        fn method(&mut self, _path: &[u8]) -> Option<Method> {
            None
        }
        fn has_service(&mut self, _service: &[u8]) -> bool {
            false
        }
        fn on_unary(&mut self, replies: &mut Replies, call: u32, _: u16, meta: &Metadata, message: &[u8]) {
            match meta.token() {
                Some(_) => replies.reply_bytes(call, Bytes::copy_from_slice(message)),
                None => replies.reply_status(call, 7, "who?"),
            };
        }
        fn on_open(&mut self, _: &mut Replies, _: u32, _: u16, _: &Metadata) {}
        fn on_message(&mut self, replies: &mut Replies, call: u32, _: u16, message: &[u8]) {
            replies.send_pieces(call, message.chunks(5000).map(Bytes::copy_from_slice));
        }
        fn on_half_close(&mut self, replies: &mut Replies, call: u32) {
            replies.finish(call, 0, "");
        }
        fn on_cancelled(&mut self, _: &mut Replies, call: u32) {
            self.cancelled.push(call);
        }
        fn on_plain(&mut self, _: &mut Replies, _: u32, _: &PlainRequest<'_>) {}
    }

    fn connection() -> Connection {
        Connection::inside(Settings::default(), 0)
    }

    #[test]
    fn a_unary_call_is_answered_and_forgotten() {
        let (mut c, mut echo) = (connection(), Echo::default());
        let method = Method { id: 1, kind: Kind::Unary };
        let meta = Metadata::of([("token", "t")]);
        for len in [0, 1, 4095, 4096, 100_000] {
            let message = vec![7; len];
            let call = c.open(1, method, meta.clone(), &message, &mut echo).unwrap();
            let mut changed = Vec::new();
            c.take_changed(&mut changed);
            assert!(changed.contains(&call));
            assert_eq!(c.take(call), Taken::Message(message.into()));
            assert_eq!(c.take(call), Taken::End(0, "".into()));
        }
        let call = c.open(1, method, Metadata::default(), b"", &mut echo).unwrap();
        assert_eq!(c.take(call), Taken::End(7, "who?".into()));
        let large = vec![0; Settings::default().max_message_bytes + 1];
        let call = c.open(1, method, meta, &large, &mut echo).unwrap();
        assert!(matches!(c.take(call), Taken::End(8, text) if text.contains("larger than max")));
        assert!(c.output().is_empty() && c.replies().open_calls() == 0 && c.replies().queued_bytes() == 0);
    }

    #[test]
    fn messages_wait_in_the_queue_until_they_are_taken() {
        let (mut c, mut echo) = (connection(), Echo::default());
        let call =
            c.open(1, Method { id: 1, kind: Kind::BidiStream }, Metadata::default(), b"", &mut echo).unwrap();
        assert_eq!(c.take(call), Taken::Nothing);
        let messages: Vec<Vec<u8>> = (0..20).map(|i| vec![i; usize::from(i) * 3000]).collect();
        messages.iter().for_each(|message| c.give(1, call, message, &mut echo));
        assert!(c.output().is_empty() && !c.replies().has_drained());
        c.close_side(1, call, &mut echo);
        for message in messages {
            assert_eq!(c.take(call), Taken::Message(message.into()));
        }
        assert_eq!(c.take(call), Taken::End(0, "".into()));
        let call =
            c.open(1, Method { id: 1, kind: Kind::BidiStream }, Metadata::default(), b"", &mut echo).unwrap();
        c.give(1, call, &[1; 50_000], &mut echo);
        assert!(matches!(c.take(call), Taken::Message(_)));
        assert!(c.replies().has_drained());
        c.cancel(call, &mut echo);
        assert_eq!(echo.cancelled, [call]);
        assert!(matches!(c.take(call), Taken::End(1, _)));
    }
}
