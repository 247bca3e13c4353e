//! Compresses long replies in steps, so that one client's gzip does not delay the others on its thread.
//!
//! gRPC sends a message's compressed length first, so nothing of it can be sent before all of it is compressed.
//!
//! Invariants:
//! - A stream's messages stay in order: while it has a backlog, all further ones join that.
//! - The backlog counts as part of the stream's queue, so producers and the memory budget see it.
//! - A stream with a backlog is in `Replies::compressing`.

use std::collections::VecDeque;
use std::io::Write;

use bytes::Bytes;
use flate2::write::GzEncoder;

use crate::connection::Connection;
use crate::limits::COMPRESSION_STEP_BYTES;
use crate::message::{self, PREFIX_BYTES};
use crate::reply::Replies;
use crate::stream::{Finish, SendQueue};

/// How many streams of a connection take turns. Each has an encoder of about 300 KiB, so further ones wait.
const ENCODERS_MAX: usize = 8;

/// The messages of a stream that are not compressed yet.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    messages: VecDeque<VecDeque<Bytes>>,
    /// Of the first message, once it has been begun.
    encoder: Option<GzEncoder<Vec<u8>>>,
    output: Vec<Bytes>,
    /// The size of the input, of the output, and of the messages' prefixes.
    pub(crate) bytes: usize,
}

/// The result of [`Backlog::advance`].
struct Step {
    consumed: usize,
    produced: usize,
    /// The compressed message, if it is complete. It has left the backlog.
    message: Option<Vec<Bytes>>,
}

impl Backlog {
    /// Compresses the next part of the first message.
    fn advance(&mut self) -> Step {
        let input = self.messages.front_mut().expect("an empty backlog is dropped");
        // As in grpc-go, an empty message is not compressed.
        if input.is_empty() {
            self.messages.pop_front();
            return Step { consumed: 0, produced: 0, message: Some(Vec::new()) };
        }
        let mut encoder = self.encoder.take().unwrap_or_else(message::gzip_encoder);
        let mut consumed = 0;
        while let Some(piece) = input.front_mut().filter(|_| consumed < COMPRESSION_STEP_BYTES) {
            let part = piece.split_to(piece.len().min(COMPRESSION_STEP_BYTES - consumed));
            encoder.write_all(&part).expect("writing to memory");
            consumed += part.len();
            input.pop_front_if(|piece| piece.is_empty());
        }
        let is_complete = input.is_empty();
        let mut output = if is_complete {
            self.messages.pop_front();
            encoder.finish().expect("writing to memory")
        } else {
            std::mem::take(self.encoder.insert(encoder).get_mut())
        };
        output.shrink_to_fit();
        let produced = output.len();
        self.output.extend((produced > 0).then(|| output.into()));
        Step { consumed, produced, message: is_complete.then(|| std::mem::take(&mut self.output)) }
    }
}

impl Replies {
    /// Queues a message for a client that has asked for gzip. A short one is compressed at once.
    pub(crate) fn queue_compressed(&mut self, slot: usize, mut pieces: Vec<Bytes>) -> Result<(), Finish> {
        pieces.retain(|piece| !piece.is_empty());
        let len: usize = pieces.iter().map(Bytes::len).sum();
        let stream = self.streams.at(slot);
        if stream.queue.backlog.is_none() {
            if len <= COMPRESSION_STEP_BYTES {
                let packed = if len == 0 { Vec::new() } else { message::gzip(&pieces.concat()) };
                return self.queue_framed(slot, u8::from(len > 0), packed.len(), |queue| {
                    queue.push_shared(packed.into());
                });
            }
            self.compressing.push_back(stream.id);
        }
        let backlog = stream.queue.backlog.get_or_insert_default();
        backlog.messages.push_back(pieces.into());
        backlog.bytes += PREFIX_BYTES + len;
        self.streams.enqueued(slot, PREFIX_BYTES + len);
        self.queued_more(slot);
        Ok(())
    }

    /// Compresses the next part of a stream's backlog, and returns how many bytes that was.
    fn compress_backlog(&mut self, slot: usize) -> usize {
        let queue = &mut self.streams.at(slot).queue;
        let backlog = queue.backlog.as_mut().expect("it is being compressed");
        let Step { consumed, produced, message } = backlog.advance();
        let complete =
            message.as_ref().map_or(0, |pieces| PREFIX_BYTES + pieces.iter().map(Bytes::len).sum::<usize>());
        backlog.bytes = backlog.bytes + produced - consumed - complete;
        queue.backlog.take_if(|backlog| backlog.messages.is_empty());
        self.streams.enqueued(slot, produced);
        // This counts as progress, so the client is not taken for stalled while it waits.
        self.streams.dequeued(slot, consumed + complete);
        let Some(pieces) = message else { return consumed };
        let (packed, len) = (u8::from(!pieces.is_empty()), complete - PREFIX_BYTES);
        let push = |queue: &mut SendQueue| {
            pieces.into_iter().for_each(|piece| queue.push_shared(piece));
        };
        if let Err(finish) = self.queue_framed(slot, packed, len, push) {
            self.fail_backlog(slot, finish);
        }
        consumed
    }

    /// Ends a call with an error instead of its remaining messages.
    fn fail_backlog(&mut self, slot: usize, finish: Finish) {
        let dropped = self.streams.at(slot).queue.backlog.take().map_or(0, |backlog| backlog.bytes);
        self.streams.dequeued(slot, dropped);
        let stream = self.streams.at(slot);
        if stream.is_answerable() {
            self.finish_slot(slot, finish);
        } else {
            stream.finish = Some(finish);
            self.streams.make_ready(slot);
        }
    }
}

impl Connection {
    /// Compresses a part of the long replies, which takes a few milliseconds at most. Returns whether more remains. In
    /// that case, call it again once other connections have had their turn.
    #[inline]
    pub fn compress(&mut self) -> bool {
        let replies = &mut self.replies;
        let mut work = 0;
        while work < COMPRESSION_STEP_BYTES
            && let Some(&call) = replies.compressing.front()
        {
            let slot =
                replies.streams.find(call).filter(|slot| replies.streams.at(*slot).queue.backlog.is_some());
            replies.compressing.pop_front();
            let Some(slot) = slot else { continue };
            // Setting up an encoder costs about as much as compressing a kilobyte.
            work += replies.compress_backlog(slot).max(1 << 10);
            if replies.streams.at(slot).queue.backlog.is_some() {
                replies.compressing.insert(replies.compressing.len().min(ENCODERS_MAX - 1), call);
            }
        }
        !replies.compressing.is_empty()
    }
}
