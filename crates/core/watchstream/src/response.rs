//! Encodes the output of a hub. Events are encoded once for all streams that get them.

use std::rc::Rc;
use std::sync::Arc;

use api::wire::{put_bool, put_bytes, put_int, put_length};
use budget::{Charge, Use};
use bytes::Bytes;
use etcdserver::apply::reply::{HeaderIds, put_header};
use grpc::Replies;
use grpc::limits::SHARE_MIN_BYTES;
use mvcc::watch::{Kind, WatchEvent, fragments};

use crate::memory::WatchMemory;

/// Events above this size are not copied. The store gives them memory of their own, while shorter ones would keep their
/// neighbors alive.
const UNCOPIED_EVENT_BYTES: usize = 16 << 10;
/// Other bytes are shared in blocks of about this size, so threads that encode the same response never hold a copy each.
const BLOCK_BYTES: usize = 256 << 10;
/// Above this size, memory is reserved for so many copies of a response that will be compressed or converted to JSON.
const UNRESERVED_BYTES_MAX: usize = 4 << 20;
const COPIES: usize = 3;
/// The longest tag and length of an event, and the longest watch ID and fragment flag of a response.
const EVENT_PREFIX_BYTES: usize = 6;
const ID_BYTES: usize = 12;
/// What gRPC puts before a message.
const MESSAGE_PREFIX_BYTES: usize = 5;

const TOO_LARGE: &str = "etcdserver: the events of a revision do not fit into the memory of this member; read the keys again, or watch without prev_kv";

/// Field numbers of `WatchResponse`.
const WATCH_ID: u32 = 2;
const CANCELED: u32 = 4;
const COMPACT_REVISION: u32 = 5;
const CANCEL_REASON: u32 = 6;
const FRAGMENT: u32 = 7;
const EVENTS: u32 = 11;

/// What follows the watch ID in a message.
enum Body {
    Short(Vec<u8>),
    Long(Vec<Bytes>),
}

impl Body {
    /// Sends a message with this body after what `begin` appends.
    fn send(&self, replies: &mut Replies, call: u32, begin: impl FnOnce(&mut Vec<u8>)) -> usize {
        match self {
            Body::Short(bytes) => replies.send(call, |out| {
                begin(out);
                out.extend_from_slice(bytes);
            }),
            Body::Long(pieces) => {
                let mut head = Vec::new();
                begin(&mut head);
                replies.send_pieces(call, std::iter::once(Bytes::from(head)).chain(pieces.iter().cloned()))
            }
        }
    }
}

/// A response without its watch ID.
pub(crate) struct Content {
    header: Vec<u8>,
    /// More than one if it is fragmented.
    bodies: Vec<Body>,
    events: usize,
    revisions: usize,
    event_bytes: usize,
}

/// The same response for some watchers of one stream.
pub struct Response {
    /// The stream.
    pub stream: u64,
    pub(crate) watch_ids: Arc<[i64]>,
    pub(crate) content: Rc<Content>,
}

impl Response {
    /// The number of watchers that get it.
    pub fn watchers(&self) -> usize {
        self.watch_ids.len()
    }

    /// The number of events that each gets.
    pub fn events(&self) -> usize {
        self.content.events
    }

    /// The number of revisions that all get together.
    pub(crate) fn revisions(&self) -> usize {
        self.watchers() * self.content.revisions
    }

    /// The bytes that all get together, rounded up.
    pub(crate) fn bytes(&self) -> usize {
        let Content { header, bodies, events, event_bytes, .. } = &*self.content;
        let heads = bodies.len() * (MESSAGE_PREFIX_BYTES + header.len() + ID_BYTES);
        self.watchers() * (heads + events * EVENT_PREFIX_BYTES + event_bytes)
    }

    /// Returns how much is queued for the stream afterwards.
    pub(crate) fn send(&self, replies: &mut Replies, call: u32) -> usize {
        let (Content { header, bodies, .. }, mut queued) = (&*self.content, 0);
        // Clients join consecutive fragments, so one watcher gets all of its own first.
        for id in self.watch_ids.iter() {
            for (number, body) in (1..).zip(bodies) {
                queued = body.send(replies, call, |out| {
                    out.extend_from_slice(header);
                    put_int(WATCH_ID, *id, out);
                    put_bool(FRAGMENT, number < bodies.len(), out);
                });
            }
        }
        queued
    }
}

impl Content {
    fn without_events(ids: &HeaderIds, revision: i64, body: Vec<u8>) -> Content {
        let mut header = Vec::new();
        put_header(&mut header, ids, revision);
        Content { header, bodies: vec![Body::Short(body)], events: 0, revisions: 1, event_bytes: 0 }
    }

    fn compacted(ids: &HeaderIds, compact_revision: i64, reason: &str) -> Content {
        let mut body = Vec::new();
        put_bool(CANCELED, true, &mut body);
        put_int(COMPACT_REVISION, compact_revision, &mut body);
        put_bytes(CANCEL_REASON, reason.as_bytes(), &mut body);
        Content::without_events(ids, 0, body)
    }

    /// Cancels a watcher that cannot be sent this revision. Clients recover from a compaction by reading the keys again, while
    /// after any other error they would request the same revision forever.
    pub(crate) fn too_large(ids: &HeaderIds, revision: i64) -> Content {
        Content::compacted(ids, revision + 1, TOO_LARGE)
    }
}

/// A response needs this many bytes, which are not available.
#[derive(Clone, Copy)]
pub(crate) struct NoMemory(pub(crate) usize);

/// Encodes an output. It is fragmented above `fragment_bytes` if its watcher allows that. See [`Replies::copies_messages`] for
/// `is_copied`.
pub(crate) fn encode(
    kind: &Kind,
    ids: &HeaderIds,
    memory: &WatchMemory,
    fragment_bytes: usize,
    is_copied: bool,
) -> mvcc::Result<Result<Content, NoMemory>> {
    let (revision, events, fragment) = match kind {
        Kind::Events { revision, events, fragment } => (*revision, events, *fragment),
        Kind::Compacted { compact_revision } => {
            return Ok(Ok(Content::compacted(ids, *compact_revision, "")));
        }
        Kind::Progress { revision } => return Ok(Ok(Content::without_events(ids, *revision, Vec::new()))),
    };
    let mut header = Vec::with_capacity(64);
    put_header(&mut header, ids, revision);
    let lengths = || events.iter().map(WatchEvent::encoded_len);
    let event_bytes: usize = lengths().sum();
    let copies =
        if is_copied && !fragment && event_bytes > UNRESERVED_BYTES_MAX { COPIES * event_bytes } else { 0 };
    let mut writer = BlockWriter { memory, total: event_bytes + copies, left: event_bytes, copies: None };
    if copies > 0 && writer.total <= memory.available_to(writer.total) {
        writer.copies = memory.budget.try_charge(Use::Watches, copies);
    }
    let bodies = if copies > 0 && writer.copies.is_none() {
        None
    } else if fragment {
        let parts = fragments(&Vec::from_iter(lengths()), header.len() + ID_BYTES, fragment_bytes);
        parts.into_iter().map(|part| writer.body(&events[part])).collect::<mvcc::Result<_>>()?
    } else {
        writer.body(events)?.map(|body| vec![body])
    };
    let revisions = events.chunk_by(|a, b| a.revision == b.revision).count();
    let content = |bodies| Content { header, bodies, events: events.len(), revisions, event_bytes };
    Ok(bodies.map(content).ok_or(NoMemory(writer.total)))
}

/// Writes the events of one response into shared blocks.
struct BlockWriter<'a> {
    memory: &'a WatchMemory,
    /// The memory that the response needs, and the bytes that are not in blocks yet.
    total: usize,
    left: usize,
    copies: Option<Charge>,
}

/// A block that keeps the reservation for the copies of its message.
struct Reserved {
    block: Bytes,
    _copies: Charge,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.block
    }
}

impl BlockWriter<'_> {
    /// Returns `None` for lack of memory.
    fn body(&mut self, events: &[WatchEvent]) -> mvcc::Result<Option<Body>> {
        let bytes: usize = events.iter().map(|event| EVENT_PREFIX_BYTES + event.encoded_len()).sum();
        let (mut buffer, mut pieces) = (Vec::with_capacity(bytes.min(BLOCK_BYTES)), Vec::new());
        for event in events {
            put_length(EVENTS, event.encoded_len(), &mut buffer);
            if event.current.len() <= UNCOPIED_EVENT_BYTES {
                buffer.extend_from_slice(&event.current);
            } else if !(self.flush(&mut buffer, &mut pieces) && self.push(event.current.clone(), &mut pieces))
            {
                return Ok(None);
            }
            event.put_previous(&mut buffer)?;
            if buffer.len() >= BLOCK_BYTES - UNCOPIED_EVENT_BYTES && !self.flush(&mut buffer, &mut pieces) {
                return Ok(None);
            }
        }
        if pieces.is_empty() && buffer.len() < SHARE_MIN_BYTES {
            return Ok(Some(Body::Short(buffer)));
        }
        if !buffer.is_empty() && !self.flush(&mut buffer, &mut pieces) {
            return Ok(None);
        }
        // Only the last block outlives the copying.
        if let Some(_copies) = self.copies.take()
            && let Some(last) = pieces.iter_mut().rfind(|piece| piece.len() >= SHARE_MIN_BYTES)
        {
            *last = Bytes::from_owner(Reserved { block: last.clone(), _copies });
        }
        Ok(Some(Body::Long(pieces)))
    }

    fn flush(&mut self, buffer: &mut Vec<u8>, pieces: &mut Vec<Bytes>) -> bool {
        self.push(Bytes::copy_from_slice(buffer.drain(..).as_slice()), pieces)
    }

    /// A new block is added only while all the rest fits, so of two responses that compete for memory, one gives up early.
    fn push(&mut self, bytes: Bytes, pieces: &mut Vec<Bytes>) -> bool {
        let may_grow = self.left.max(1) <= self.memory.available_to(self.total);
        let Some(block) = self.memory.budget.share_if(bytes, may_grow) else { return false };
        self.left = self.left.saturating_sub(block.len());
        pieces.push(block);
        true
    }
}
