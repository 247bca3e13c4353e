//! One other member, as the sender of messages sees it: its connections, what waits on each of them, and
//! whether it can be reached.
//!
//! Invariants:
//! - Each queue is bounded by number and by bytes. What does not fit is dropped, and raft is told that the
//!   peer cannot be reached. Raft sends again what matters.
//! - Behind a dropped append the peer can use no later one. So the stream of appends takes none until what waits has
//!   left, and only then is raft told. It then goes on from what the peer has acknowledged. Told at once, it would fill
//!   each place that becomes free with entries that wait already, and a slow link would carry little else.
//! - Appends of a former term do not hold up those of the present one: the peer takes none of them any more.
//! - A stream is written by one connection at most, the newest. An older connection notices that it was
//!   replaced, and ends.
//! - Messages that wait on a stream leave with the connection that carries it. When that connection ends,
//!   those that still wait are dropped.
//! - The streams of a stopped peer end after the messages that already wait, unless those are a backlog. They tell a
//!   removed follower that its removal is committed, so that it can respond to a client that requested it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Instant;

use api::raftpb::{Message, MessageType};
use api::url::without_slash;
use config::value::{Address, parse_url};
use parking_lot::Mutex;
use telemetry::logging::Value;
use telemetry::metrics;
use tokio::sync::{Notify, watch};

use super::codec::weight;
use super::link::Link;
use super::transport::Inner;

/// Most messages that wait on one stream, as in etcd.
const STREAM_QUEUE: usize = 4096;
/// Most bytes that wait on one stream. Raft has at most 512 appends of a megabyte under way; a peer that slow
/// is better off with fewer.
const STREAM_QUEUE_BYTES: usize = 64 << 20;
/// Most bytes that are still written to a stream after its peer is stopped. A stalled connection would retain them.
const DRAIN_BYTES: usize = 4 << 20;
/// Most messages that wait to be sent as requests of their own, as in etcd.
const PIPELINE_QUEUE: usize = 64;

/// The most bytes of appends that wait for one peer, in a process with so much memory. They keep entries in memory that the
/// raft log has dropped.
pub(crate) fn append_queue_bytes(memory: usize) -> usize {
    (memory / 8).min(STREAM_QUEUE_BYTES)
}

/// One of the two streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Append,
    Message,
}

impl Kind {
    pub(crate) const BOTH: [Kind; 2] = [Kind::Append, Kind::Message];

    /// As log lines call it.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Append => "stream MsgApp v2",
            Kind::Message => "stream Message",
        }
    }

    /// As paths call it.
    pub fn path(self) -> &'static str {
        match self {
            Kind::Append => "msgapp",
            Kind::Message => "message",
        }
    }

    /// The one that a path names.
    pub fn of_path(path: &str) -> Option<Kind> {
        Kind::BOTH.into_iter().find(|kind| kind.path() == path)
    }
}

/// Messages that wait, with their bytes.
#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Message>,
    bytes: usize,
    /// An append that belongs behind these messages was dropped.
    has_gap: bool,
}

/// Whether an append says all that the one before it says. While a peer is slow to answer, raft sends it the same
/// entries with each heartbeat.
fn replaces(message: &Message, before: &Message) -> bool {
    let place = |m: &Message| (m.r#type.unwrap_or(0), m.term(), m.log_term(), m.index());
    message.r#type.unwrap_or(0) == MessageType::MsgApp as i32
        && place(message) == place(before)
        && message.entries.len() >= before.entries.len()
}

impl Queue {
    /// Takes a message, or gives it back if there is no room. A single message always fits.
    #[must_use]
    fn push(&mut self, message: Message, most: usize, bytes_max: usize) -> Option<Message> {
        if let Some(before) = self.messages.pop_back_if(|before| replaces(&message, before)) {
            self.bytes -= weight(&before);
        }
        if self.messages.len() >= most || self.bytes >= bytes_max {
            return Some(message);
        }
        self.bytes += weight(&message);
        self.messages.push_back(message);
        None
    }

    /// Makes way for an append: drops those of former terms.
    fn make_way(&mut self, message: &Message) {
        if self.messages.back().is_some_and(|before| before.term() < message.term()) {
            *self = Queue::default();
        }
    }

    fn pop(&mut self) -> Option<Message> {
        let message = self.messages.pop_front()?;
        self.bytes -= weight(&message);
        Some(message)
    }
}

/// A message that was dropped because there was no room for it.
#[derive(Debug)]
pub(crate) struct Dropped {
    pub message: Message,
    /// The queue that was full, as log lines call it.
    pub queue: &'static str,
    /// Whether raft is to be told only when the queue is empty.
    pub(crate) is_told_later: bool,
}

/// What a connection that carries a stream got from its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// Nothing, because the connection no longer carries the stream.
    Replaced,
    /// What there was.
    Messages,
    /// The last messages before a dropped one. Raft must be told now.
    UpToGap,
}

/// The sending side of a stream.
#[derive(Debug, Default)]
struct Outgoing {
    queue: Queue,
    /// The connection that carries the stream; 0 if there is none.
    carrier: u64,
    /// The connection that carried the stream when the peer was stopped. It may still empty the queue.
    draining: Option<u64>,
    /// Wakes the connection when there is something to carry, or when it no longer carries the stream.
    waker: Option<Waker>,
}

/// The addresses of a peer, one of them in use.
#[derive(Debug)]
pub(crate) struct Urls {
    pub(crate) all: Vec<Address>,
    at: usize,
}

impl Urls {
    /// Malformed URLs are left out. The URLs of members were checked when they were added.
    pub(crate) fn new(urls: &[String]) -> Urls {
        Urls { all: urls.iter().filter_map(|url| parse_url(without_slash(url)).ok()).collect(), at: 0 }
    }

    /// Exchanges the addresses. Returns false if they are the same.
    pub(crate) fn change(&mut self, urls: &[String]) -> bool {
        let next = Urls::new(urls);
        let is_new = next.all != self.all;
        if is_new {
            *self = next;
        }
        is_new
    }

    pub(crate) fn pick(&self) -> Option<Address> {
        self.all.get(self.at).cloned()
    }

    /// `HOST:PORT` of each; `None` when one of them is a socket file or behind a proxy.
    pub(crate) fn hosts(&self) -> Option<Vec<String>> {
        // Behind a proxy, a refused direct connection may come from a firewall while the peer is alive.
        let is_direct_tcp =
            |url: &Address| !url.is_unix() && ::transport::http::client::proxy_for(url).is_none();
        self.all.iter().map(|url| is_direct_tcp(url).then(|| url.host.clone())).collect()
    }

    /// Goes on to the next address, if `url` is still the one in use.
    pub(crate) fn unreachable(&mut self, url: &Address) {
        if self.all.get(self.at) == Some(url) {
            self.at = (self.at + 1) % self.all.len();
        }
    }
}

/// Another member, with the connections and queues that lead to it.
pub(crate) struct Peer {
    pub id: u64,
    /// The id as text.
    pub hex: String,
    /// Whether this is a remote, which named its own addresses and is not known as a member yet. It gets
    /// requests, not streams.
    pub(crate) is_remote: bool,
    pub urls: Mutex<Urls>,
    pub(crate) link: Link,
    pub counts: Arc<metrics::Peer>,
    active_since: Mutex<Option<Instant>>,
    outgoing: [Mutex<Outgoing>; 2],
    pipeline: Mutex<Queue>,
    pub(crate) pipeline_ready: Notify,
    /// How many streams of the peer are being read.
    pub reading: AtomicUsize,
    stop: watch::Sender<bool>,
}

impl Peer {
    pub(crate) fn new(id: u64, urls: &[String], is_remote: bool, counts: Arc<metrics::Peer>) -> Peer {
        Peer {
            id,
            hex: api::ids::hex(id).to_string(),
            is_remote,
            urls: Mutex::new(Urls::new(urls)),
            link: Link::default(),
            counts,
            active_since: Mutex::new(None),
            outgoing: Default::default(),
            pipeline: Mutex::default(),
            pipeline_ready: Notify::new(),
            reading: AtomicUsize::new(0),
            stop: watch::Sender::new(false),
        }
    }

    fn outgoing(&self, kind: Kind) -> &Mutex<Outgoing> {
        &self.outgoing[usize::from(kind == Kind::Message)]
    }

    /// Whether there is no stream in either direction.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.reading.load(Ordering::Relaxed) == 0
            && self.outgoing.iter().all(|outgoing| outgoing.lock().carrier == 0)
    }

    /// Since when the peer is active; `None` if it is not.
    pub(crate) fn active_since(&self) -> Option<Instant> {
        *self.active_since.lock()
    }

    /// Queues a message. If there is no room, gives it back.
    #[must_use]
    pub(crate) fn send(&self, message: Message, append_bytes_max: usize) -> Option<Dropped> {
        let append = message.r#type.unwrap_or(0) == MessageType::MsgApp as i32;
        let bytes_max = if append { append_bytes_max } else { STREAM_QUEUE_BYTES };
        let kinds = if append { &Kind::BOTH[..] } else { &Kind::BOTH[1..] };
        for kind in kinds.iter().filter(|_| !self.is_remote) {
            let mut outgoing = self.outgoing(*kind).lock();
            if outgoing.carrier == 0 {
                continue;
            }
            let is_told_later = *kind == Kind::Append;
            if is_told_later {
                outgoing.queue.make_way(&message);
            }
            if outgoing.queue.has_gap {
                self.counts.sent_failures.add(1);
                return None;
            }
            let queue = if is_told_later { "streamMsgAppV2" } else { "streamMsg" };
            let refused = outgoing.queue.push(message, STREAM_QUEUE, bytes_max);
            outgoing.queue.has_gap = is_told_later && refused.is_some();
            let waker = outgoing.waker.take();
            drop(outgoing);
            if let Some(waker) = waker {
                waker.wake();
            }
            return refused.map(|message| Dropped { message, queue, is_told_later });
        }
        let refused = self.pipeline.lock().push(message, PIPELINE_QUEUE, bytes_max);
        self.pipeline_ready.notify_one();
        refused.map(|message| Dropped { message, queue: "pipeline", is_told_later: false })
    }

    /// Notes that messages were dropped before they came here. Returns whether raft is to be told of that only when
    /// the appends that wait have left.
    pub(crate) fn leaves_gap(&self) -> bool {
        let mut outgoing = self.outgoing(Kind::Append).lock();
        outgoing.queue.has_gap |= !outgoing.queue.messages.is_empty();
        outgoing.queue.has_gap
    }

    /// The next message for a request of its own.
    pub(crate) fn next_post(&self) -> Option<Message> {
        self.pipeline.lock().pop()
    }

    /// Takes over the messages that wait for the remote that this new peer replaces.
    pub(crate) fn take_posts_of(&self, remote: &Peer) {
        std::mem::swap(&mut *self.pipeline.lock(), &mut *remote.pipeline.lock());
    }

    /// Lets a new connection carry a stream. Returns whether it has replaced another one; `None` if this peer
    /// is stopped.
    pub(crate) fn attach(&self, kind: Kind, carrier: u64) -> Option<bool> {
        let mut outgoing = self.outgoing(kind).lock();
        // Whoever stops the peer says so first, and only then takes this lock to end the stream.
        if self.is_stopped() {
            return None;
        }
        // What an earlier connection could not deliver before a withdrawal is outdated.
        if outgoing.draining.take().is_some() {
            outgoing.queue = Queue::default();
        }
        let replaced = outgoing.carrier != 0;
        outgoing.carrier = carrier;
        if let Some(waker) = outgoing.waker.take() {
            waker.wake();
        }
        Some(replaced)
    }

    /// Notes that a connection that carried a stream has ended. Returns the number of messages lost with it;
    /// `None` if another connection carries the stream.
    pub(crate) fn detach(&self, kind: Kind, carrier: u64) -> Option<usize> {
        let mut outgoing = self.outgoing(kind).lock();
        if outgoing.carrier != carrier {
            return None;
        }
        outgoing.carrier = 0;
        outgoing.waker = None;
        Some(std::mem::take(&mut outgoing.queue).messages.len())
    }

    /// Moves the messages that a connection is to write now, up to about `bytes`, into an empty vector. If
    /// there are none, the waker is kept.
    pub(crate) fn take(
        &self,
        kind: Kind,
        carrier: u64,
        bytes: usize,
        into: &mut Vec<Message>,
        waker: &Waker,
    ) -> Taken {
        let mut outgoing = self.outgoing(kind).lock();
        let is_draining = outgoing.draining == Some(carrier) && !outgoing.queue.messages.is_empty();
        if outgoing.carrier != carrier && !is_draining {
            return Taken::Replaced;
        }
        let mut taken = 0;
        while taken < bytes
            && let Some(message) = outgoing.queue.pop()
        {
            taken += weight(&message);
            into.push(message);
        }
        if into.is_empty() {
            outgoing.waker = Some(waker.clone());
        }
        let is_at_gap = outgoing.queue.messages.is_empty() && std::mem::take(&mut outgoing.queue.has_gap);
        if is_at_gap { Taken::UpToGap } else { Taken::Messages }
    }

    /// Ends all tasks and streams of this peer.
    pub(crate) fn stop(&self, inner: &Inner) {
        self.stop.send_replace(true);
        // A remote shares its counts with the peer that replaces it, which would otherwise look active for ever.
        self.disconnect(inner);
        if self.is_remote {
            return;
        }
        inner.logger.info("stopping remote peer", &[("remote-peer-id", self.field())]);
        self.end_streams(inner);
        inner.logger.info("stopped HTTP pipelining with remote peer", &inner.both(self));
        inner.logger.info("stopped remote peer", &[("remote-peer-id", self.field())]);
    }

    /// Marks the peer as inactive, although nothing has failed.
    pub(crate) fn disconnect(&self, inner: &Inner) {
        if self.active_since.lock().take().is_some() {
            self.counts.disconnected.add(1);
            inner.connected(self, false);
        }
    }

    /// Ends the streams to this peer after the messages that wait on them.
    pub(crate) fn end_streams(&self, inner: &Inner) {
        for kind in Kind::BOTH {
            let mut outgoing = self.outgoing(kind).lock();
            let (carrier, waker) = (std::mem::take(&mut outgoing.carrier), outgoing.waker.take());
            outgoing.draining = Some(carrier);
            if outgoing.queue.bytes > DRAIN_BYTES {
                outgoing.queue = Queue::default();
            }
            drop(outgoing);
            if let Some(waker) = waker {
                waker.wake();
            }
            let fields = [("stream-writer-type", kind.name().into()), ("remote-peer-id", self.field())];
            if carrier != 0 {
                inner.logger.warn("closed TCP streaming connection with remote peer", &fields);
            }
            inner.logger.info("stopped TCP streaming connection with remote peer", &fields);
        }
    }

    /// Waits until this peer is stopped.
    pub(crate) async fn stopped(&self) {
        let mut stop = self.stop.subscribe();
        // The sender lives as long as this peer.
        let _told = stop.wait_for(|stopped| *stopped).await;
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.stop.borrow()
    }

    /// The id as a field of a line.
    pub(crate) fn field(&self) -> Value {
        (&self.hex).into()
    }

    /// Marks the peer as active.
    pub(crate) fn activate(&self, inner: &Inner) {
        let mut since = self.active_since.lock();
        if since.is_none() && !self.is_stopped() && !inner.is_withdrawn() {
            *since = Some(Instant::now());
            self.counts.connected.add(1);
            inner.connected(self, true);
            drop(since);
            inner.logger.info("peer became active", &[("peer-id", self.field())]);
        }
    }

    /// Marks the peer as inactive, because something that was sent as a request of its own has failed. That
    /// does not count while the peer has its stream: the request may be older, and as long as the stream
    /// stands, nothing would mark the peer as active again.
    pub(crate) fn request_failed(&self, inner: &Inner, source: &str, action: &str, why: &str) {
        if self.outgoing(Kind::Message).lock().carrier == 0 {
            self.deactivate(inner, source, action, why);
        }
    }

    /// Marks the peer as inactive, because `action` on `source` has failed.
    pub(crate) fn deactivate(&self, inner: &Inner, source: &str, action: &str, why: &str) {
        let was_active = self.active_since.lock().take().is_some();
        if was_active {
            inner.connected(self, false);
        }
        let error = || format!("failed to {action} {} on {source} ({why})", self.hex);
        if was_active {
            self.counts.disconnected.add(1);
            let fields = [("peer-id", self.field()), ("error", error().into())];
            inner.logger.warn("peer became inactive (message send to peer failed)", &fields);
        } else if inner.logger.admits(telemetry::logging::Level::Debug) {
            let fields = [("peer-id", self.field()), ("error", error().into())];
            inner.logger.named("", telemetry::logging::Level::Debug, "peer deactivated again", &fields);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn peer() -> Peer {
        Peer::new(
            7,
            &["http://a:1".into(), "nonsense".into(), "http://b:2".into()],
            false,
            metrics::Peers::default().of(7),
        )
    }

    fn send(peer: &Peer, message: Message) -> Option<Dropped> {
        peer.send(message, STREAM_QUEUE_BYTES)
    }

    fn message(kind: MessageType, bytes: usize) -> Message {
        let entry = api::raftpb::Entry { data: Some(vec![0; bytes].into()), ..Default::default() };
        Message { r#type: Some(kind as i32), entries: vec![entry], ..Message::default() }
    }

    #[test]
    fn addresses_take_turns_when_one_fails() {
        let peer = peer();
        let mut urls = peer.urls.lock();
        let first = urls.pick().unwrap();
        urls.unreachable(&first);
        let second = urls.pick().unwrap();
        assert_eq!((first.host.as_str(), second.host.as_str()), ("a:1", "b:2"));
        urls.unreachable(&first);
        assert_eq!(urls.pick().unwrap(), second, "a late report about the one before changes nothing");
        urls.unreachable(&second);
        assert_eq!(urls.pick().unwrap(), first);
    }

    #[test]
    fn appends_prefer_their_stream_and_fall_back() {
        let peer = peer();
        let count = |kind: Kind| peer.outgoing(kind).lock().queue.messages.len();
        assert!(send(&peer, message(MessageType::MsgApp, 1)).is_none());
        assert!(peer.next_post().is_some(), "no stream stands");
        peer.attach(Kind::Message, 1);
        assert!(send(&peer, message(MessageType::MsgApp, 1)).is_none());
        peer.attach(Kind::Append, 2);
        assert!(send(&peer, message(MessageType::MsgApp, 1)).is_none());
        assert!(send(&peer, message(MessageType::MsgHeartbeat, 1)).is_none());
        assert_eq!((count(Kind::Append), count(Kind::Message)), (1, 2));
        assert_eq!(peer.attach(Kind::Append, 3), Some(true), "a newer connection replaces the older");
        let mut taken = Vec::new();
        assert_eq!(peer.take(Kind::Append, 2, 1000, &mut taken, Waker::noop()), Taken::Replaced);
        assert_eq!(peer.take(Kind::Append, 3, 1000, &mut taken, Waker::noop()), Taken::Messages);
        assert_eq!(taken.len(), 1, "what waited goes over the newer one");
        assert_eq!(peer.detach(Kind::Append, 2), None);
        assert_eq!(peer.detach(Kind::Message, 1), Some(2));
    }

    /// A megabyte of entries that begins behind this index.
    fn append(index: u64) -> Message {
        Message { index: Some(index), ..message(MessageType::MsgApp, 1 << 20) }
    }

    /// What raft sent while the queue was full took each place that became free, and began with what waited already.
    /// A member that had got a snapshot over a slow link received the same megabyte dozens of times, and never caught
    /// up.
    #[test]
    fn raft_begins_anew_only_when_a_full_queue_has_left() {
        let peer = peer();
        peer.attach(Kind::Append, 1);
        let fits = (0..1000).take_while(|index| send(&peer, append(*index)).is_none()).count();
        let mut taken = Vec::new();
        for left in (1..fits).rev() {
            assert_eq!(peer.take(Kind::Append, 1, 1, &mut taken, Waker::noop()), Taken::Messages, "{left}");
            assert!(send(&peer, append(1)).is_none(), "nobody is told now");
        }
        assert_eq!(peer.take(Kind::Append, 1, 1, &mut taken, Waker::noop()), Taken::UpToGap);
        assert!(taken.iter().map(Message::index).eq(0..fits as u64));
        assert!(!peer.leaves_gap(), "nothing waits");
        assert!(send(&peer, append(1)).is_none() && peer.leaves_gap());
        assert_eq!(peer.detach(Kind::Append, 1), Some(1));
        assert!(!peer.leaves_gap());
    }

    /// With each heartbeat that is answered raft sends the same entries again, until the peer has acknowledged them.
    /// Over a megabit per second that made eighty megabytes of one.
    #[test]
    fn an_append_that_waits_is_not_queued_twice() {
        let peer = peer();
        peer.attach(Kind::Append, 1);
        let longer = |mut message: Message| {
            message.entries.push(api::raftpb::Entry::default());
            message
        };
        for message in [append(7), append(7), longer(append(7)), append(7), append(8)] {
            assert!(send(&peer, message).is_none());
        }
        let mut taken = Vec::new();
        peer.take(Kind::Append, 1, usize::MAX, &mut taken, Waker::noop());
        let shapes: Vec<_> = taken.iter().map(|message| (message.index(), message.entries.len())).collect();
        assert_eq!(shapes, [(7, 2), (7, 1), (8, 1)], "one with fewer entries says less");
        assert_eq!(peer.outgoing(Kind::Append).lock().queue.bytes, 0);
    }

    /// A leader that was elected again first sent all that had waited since its former term. Over a slow link it could
    /// commit nothing for minutes.
    #[test]
    fn appends_of_a_former_term_make_way() {
        let peer = peer();
        peer.attach(Kind::Append, 1);
        for index in 0..100 {
            let _dropped = send(&peer, append(index));
        }
        let next = Message { term: Some(1), ..append(9) };
        assert!(send(&peer, next.clone()).is_none());
        let mut taken = Vec::new();
        assert_eq!(peer.take(Kind::Append, 1, usize::MAX, &mut taken, Waker::noop()), Taken::Messages);
        assert!(taken == [next]);
    }

    /// A paused follower held a quarter of a small leader's memory.
    #[test]
    fn only_the_queue_of_appends_follows_the_memory() {
        let peer = peer();
        assert_eq!(Kind::BOTH.map(|kind| peer.attach(kind, 1)), [Some(false); 2]);
        let fits = |message| peer.send(message, append_queue_bytes(256 << 20)).is_none();
        assert_eq!((0..100).take_while(|index| fits(append(*index))).count(), 32);
        assert_eq!((0..100).take_while(|_| fits(message(MessageType::MsgProp, 1 << 20))).count(), 64);
    }

    #[test]
    fn a_slow_peer_costs_bounded_memory() {
        let peer = peer();
        peer.attach(Kind::Append, 1);
        let taken = (0..1000).take_while(|index| send(&peer, append(*index)).is_none()).count();
        assert!((60..=64).contains(&taken), "{taken} messages of a megabyte");
        peer.attach(Kind::Message, 1);
        let small = message(MessageType::MsgHeartbeat, 1);
        let taken = (0..10_000).take_while(|_| send(&peer, small.clone()).is_none()).count();
        assert_eq!(taken, STREAM_QUEUE);
        assert_eq!(peer.detach(Kind::Message, 1), Some(STREAM_QUEUE));
        let taken = (0..10_000).take_while(|_| send(&peer, small.clone()).is_none()).count();
        assert_eq!(taken, PIPELINE_QUEUE);
    }
}
