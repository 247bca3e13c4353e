//! Paced streams: those whose producer can stop and continue later, such as watches.
//!
//! Their messages wait in their queues instead of the connection's output, where the producer can see them. Their bytes
//! are counted separately, and they are reported as drained only when nothing is left. Long pieces of their messages
//! are queued by reference, and the producer accounts for them, because many streams share them.

use crate::error::Reason;
use crate::limits::OUTPUT_PAUSE_BYTES;
use crate::message::code;
use crate::reply::Replies;

/// The progress of a paced stream.
#[derive(Clone, Copy, Debug)]
pub struct PacedStream {
    /// Its id.
    pub call: u32,
    /// The bytes in its queue.
    pub queued: usize,
    /// A counter of the bytes that have left it.
    pub sent: u64,
}

/// The unsent bytes of a connection, without the shared pieces in the queues of paced streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unsent {
    /// Copies and references in the queues of paced streams.
    pub paced: usize,
    /// Shared pieces of paced streams that have moved to the output.
    pub shared_output: usize,
    /// All other bytes.
    pub other: usize,
}

impl Replies {
    /// What the connection holds for its client.
    #[inline]
    pub fn unsent(&self) -> Unsent {
        Unsent {
            paced: self.streams.paced_memory,
            shared_output: self.out.accounted,
            other: self.unpaced_bytes() + self.out.len() - self.out.accounted,
        }
    }

    /// The bytes in the queues of streams that are not paced.
    #[inline]
    pub fn unpaced_bytes(&self) -> usize {
        self.streams.queued - self.streams.paced
    }

    /// A counter of the bytes that have left those queues.
    pub fn unpaced_sent(&self) -> u64 {
        self.streams.sent
    }

    /// All paced streams.
    pub fn paced_streams(&self) -> impl Iterator<Item = PacedStream> {
        self.streams.paced_streams()
    }

    /// Makes a stream paced. It must have nothing queued.
    pub fn pace(&mut self, call: u32) {
        if let Some(slot) = self.answerable(call) {
            let stream = self.streams.at(slot);
            assert_eq!(stream.queue.len(), 0, "a stream is paced from its start");
            stream.is_paced = true;
        }
    }

    /// The part of [`Replies::queued_bytes`] that belongs to paced streams.
    pub fn paced_bytes(&self) -> usize {
        self.streams.paced
    }

    /// Notes whether the socket has refused the last write. Until it takes another, queued data stays in the queues.
    pub fn set_blocked(&mut self, is_blocked: bool) {
        self.is_blocked = is_blocked;
    }

    /// The queued bytes of a stream that cannot be sent before its client reads.
    pub fn unsendable_bytes(&mut self, call: u32) -> usize {
        let Some(slot) = self.streams.find(call) else { return 0 };
        let stream = self.streams.at(slot);
        let window = if self.is_blocked { 0 } else { stream.send_window.min(self.send_window) };
        stream.queue.len().saturating_sub(window.clamp(0, OUTPUT_PAUSE_BYTES as i64) as usize)
    }

    /// Whether each message of a stream is copied as a whole, to be compressed or converted.
    pub fn copies_messages(&mut self, call: u32) -> bool {
        self.changed.is_some() || self.streams.find(call).is_some_and(|slot| self.streams.at(slot).gzip)
    }

    /// Ends a stream and frees its queue at once. Clients see `Unavailable`, but not the message, which is for the tally.
    pub fn evict(&mut self, call: u32, message: &str) {
        if let Some(slot) = self.streams.find(call) {
            self.tally.add(self.streams.at(slot).method, crate::tally::Event::SendFailed);
        }
        self.finish(call, code::UNAVAILABLE, message);
        if let Some(slot) = self.streams.find(call) {
            self.reset_slot(slot, Reason::Refused);
        }
    }
}
