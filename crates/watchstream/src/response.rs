//! Encodes the output of a hub. Events are encoded once for all streams that get them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use api::wire::{put_bool, put_int, put_length};
use bytes::Bytes;
use etcdserver::apply::reply::{HeaderIds, put_header};
use grpc::Replies;
use grpc::limits::SHARE_MIN_BYTES;
use mvcc::watch::{HubOutput, Kind, fragments};

use crate::memory::Blocks;

/// Events above this size are not copied. The store gives them memory of their own, while shorter ones would keep their
/// neighbors alive.
const UNCOPIED_EVENT_BYTES: usize = 16 << 10;
/// The longest tag and length of an event, and the longest watch ID and fragment flag of a response.
const EVENT_PREFIX_BYTES: usize = 6;
const ID_BYTES: usize = 12;

/// Field numbers of `WatchResponse`.
const WATCH_ID: u32 = 2;
const CANCELED: u32 = 4;
const COMPACT_REVISION: u32 = 5;
const FRAGMENT: u32 = 7;
const EVENTS: u32 = 11;

/// What follows the watch ID in a message.
enum Body {
    Short(Vec<u8>),
    Long(Vec<Bytes>),
}

impl Body {
    fn of(events: &[Bytes], blocks: &mut Blocks) -> Body {
        let is_long = |event: &Bytes| event.len() > UNCOPIED_EVENT_BYTES;
        let copied =
            events.iter().map(|event| EVENT_PREFIX_BYTES + if is_long(event) { 0 } else { event.len() });
        let (mut short, mut pieces) = (Vec::with_capacity(copied.sum()), Vec::new());
        for event in events {
            put_length(EVENTS, event.len(), &mut short);
            if is_long(event) {
                pieces.extend([std::mem::take(&mut short).into(), event.clone()]);
            } else {
                short.extend_from_slice(event);
            }
        }
        if pieces.is_empty() && short.len() < SHARE_MIN_BYTES {
            return Body::Short(short);
        }
        pieces.extend((!short.is_empty()).then(|| short.into()));
        Body::Long(pieces.into_iter().map(|piece| blocks.share(piece)).collect())
    }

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
struct Content {
    header: Vec<u8>,
    /// More than one if it is fragmented.
    bodies: Vec<Body>,
    events: usize,
    event_bytes: usize,
}

/// The same response for some watchers of one stream.
pub struct Response {
    /// The stream.
    pub stream: u64,
    watch_ids: Arc<[i64]>,
    content: Rc<Content>,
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

    /// The bytes of events that all get together.
    pub(crate) fn bytes(&self) -> usize {
        self.watchers() * self.content.event_bytes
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

/// Turns outputs into responses.
pub(crate) struct Encoder {
    pub(crate) blocks: Blocks,
    /// The size above which a response is fragmented, if its watcher allows that.
    pub(crate) fragment_bytes: usize,
}

impl Encoder {
    pub(crate) fn encode<'a>(
        &'a mut self,
        outputs: &'a [HubOutput],
        ids: &'a HeaderIds,
    ) -> impl Iterator<Item = Response> {
        // The outputs keep their events alive, so an address identifies a list.
        let mut shared: BTreeMap<(*const Bytes, bool), Rc<Content>> = BTreeMap::new();
        outputs.iter().map(move |HubOutput { stream, watch_ids, kind }| {
            let mut encode = || Rc::new(self.content(kind, ids));
            let content = match kind {
                Kind::Events { events, fragment, .. } if Arc::strong_count(events) > 1 => {
                    shared.entry((events.as_ptr(), *fragment)).or_insert_with(encode).clone()
                }
                _ => encode(),
            };
            Response { stream: *stream, watch_ids: watch_ids.clone(), content }
        })
    }

    fn content(&mut self, kind: &Kind, ids: &HeaderIds) -> Content {
        let (mut header, mut body) = (Vec::with_capacity(64), Vec::new());
        match kind {
            Kind::Events { revision, events, fragment } => {
                put_header(&mut header, ids, *revision);
                let bodies = if *fragment {
                    let parts = fragments(events, header.len() + ID_BYTES, self.fragment_bytes);
                    parts.into_iter().map(|part| Body::of(&events[part], &mut self.blocks)).collect()
                } else {
                    vec![Body::of(events, &mut self.blocks)]
                };
                return Content {
                    header,
                    bodies,
                    events: events.len(),
                    event_bytes: events.iter().map(Bytes::len).sum(),
                };
            }
            Kind::Compacted { compact_revision } => {
                put_header(&mut header, ids, 0);
                put_bool(CANCELED, true, &mut body);
                put_int(COMPACT_REVISION, *compact_revision, &mut body);
            }
            Kind::Progress { revision } => put_header(&mut header, ids, *revision),
        }
        Content { header, bodies: vec![Body::Short(body)], events: 0, event_bytes: 0 }
    }
}
