//! `etcdserverpb.Watch`: streams of watchers on this thread's hub.
//!
//! The hub decides who gets which events. This file turns requests into calls of the hub, and the hub's
//! output into messages. A stream with too much in its queue is full: its watchers wait until it has drained,
//! and then read from history what they missed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Status;
use api::etcdserverpb as pb;
use bytes::Bytes;
use etcdserver::apply::reply::{HeaderIds, put_header};
use etcdserver::auth::Access;
use grpc::Replies;
use mvcc::RangeEnd;
use mvcc::watch::{Hub, HubOutput, Kind, WatchSpec, fragments};
use pb::watch_create_request::FilterType;
use pb::watch_request::RequestUnion;
use prost::Message;
use telemetry::metrics;

use super::watch_pacing::WatchLoad;
use super::{Clients, Handler, Services, Waiting};
use crate::auth;
use crate::member::handle::{Shared, State};

/// Bytes queued for a stream beyond which its watchers wait.
const STREAM_QUEUE_BYTES: usize = 4 << 20;
const _: () = assert!(2 * STREAM_QUEUE_BYTES <= grpc::limits::UNREAD_PAUSE_BYTES);
/// Bytes of history read in one step. This takes about a millisecond, for which everybody else on this thread
/// waits. With less, clients would get more and smaller responses than from etcd.
const CATCH_UP_BYTES: usize = 256 << 10;
/// Events above this size are not copied into the response of each watcher. The store gives them memory of their
/// own, while shorter ones would keep their neighbours alive. Those are copied once for all if they are many.
const SHARED_EVENT_BYTES: usize = 16 << 10;
/// Longest sleep of the watch task; it is woken when there is something to do.
const IDLE_SLEEP_MS: u64 = 60_000;

/// The watchers of a network thread.
pub(crate) struct WatchService {
    hub: Hub,
    outputs: Vec<HubOutput>,
    /// When each stream gets its next progress notification.
    ticks: BTreeSet<(u64, u64)>,
    /// The entry of each stream in `ticks`.
    due: BTreeMap<u64, u64>,
    progress_interval_ms: u64,
    fragment_bytes: usize,
    pub(super) load: WatchLoad,
}

fn stream_of(connection: u32, call: u32) -> u64 {
    u64::from(connection) << 32 | u64::from(call)
}

fn place_of(stream: u64) -> (u32, u32) {
    ((stream >> 32) as u32, stream as u32)
}

impl WatchService {
    pub(super) fn new(shared: &Shared) -> WatchService {
        let interval = shared.config.watch_progress_interval.as_millis() as u64;
        WatchService {
            hub: Hub::new(&shared.published.load().store.view),
            outputs: Vec::new(),
            ticks: BTreeSet::new(),
            due: BTreeMap::new(),
            progress_interval_ms: interval,
            fragment_bytes: shared.grpc.max_message_bytes,
            load: WatchLoad::default(),
        }
    }

    /// A connection is gone with all its streams.
    pub(crate) fn drop_connection(&mut self, connection: u32, calls: impl Iterator<Item = u32>) {
        for call in calls {
            self.drop_call(connection, call);
        }
    }

    fn tick_at(&mut self, at: u64, stream: u64) {
        if let Some(before) = self.due.insert(stream, at) {
            self.ticks.remove(&(before, stream));
        }
        self.ticks.insert((at, stream));
    }

    /// The interval and up to a tenth more, so that not all streams send at the same time.
    fn interval_of(&self, stream: u64) -> u64 {
        let jitter = stream.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        self.progress_interval_ms + (self.progress_interval_ms / 10) * (jitter & 0xff) / 256
    }

    /// Sends progress on all streams whose interval is over. Returns whether there was one.
    fn tick(&mut self, now_ms: u64) -> bool {
        let mut any = false;
        while let Some((_, stream)) = self.ticks.first().copied().filter(|(at, _)| *at <= now_ms) {
            self.tick_at(now_ms + self.interval_of(stream), stream);
            self.hub.progress_tick(stream, &mut self.outputs);
            any = true;
        }
        any
    }

    /// A stream is gone.
    pub(super) fn drop_call(&mut self, connection: u32, call: u32) {
        let stream = stream_of(connection, call);
        let before = self.hub.counts().watchers;
        self.hub.drop_stream(stream);
        self.load.dropped += before - self.hub.counts().watchers;
        if let Some(at) = self.due.remove(&stream) {
            self.ticks.remove(&(at, stream));
        }
    }

    /// Visits the watchers of each stream, given its connection and call.
    pub(super) fn each_stream(&self, mut visit: impl FnMut(u32, u32, &[mvcc::watch::WatcherStatus<'_>])) {
        for (stream, watchers) in self.hub.streams() {
            let (connection, call) = place_of(stream);
            visit(connection, call, &watchers);
        }
    }

    /// A stream has room again.
    pub(super) fn drained(&mut self, connection: u32, call: u32) {
        self.hub.stream_drained(stream_of(connection, call));
    }
}

impl Handler<'_> {
    /// Handles a message on a stream: create, cancel or progress. Anything else is ignored, as in etcd.
    pub(super) fn watch_message(
        &mut self,
        replies: &mut Replies,
        call: u32,
        message: &[u8],
    ) -> Result<(), Status> {
        let request: pb::WatchRequest = api::wire::decode(Bytes::copy_from_slice(message))?;
        self.services.watch.load.requests += 1;
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create_watch(replies, call, create),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel_watch(replies, call, cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.tell_progress(replies, call),
            None => {}
        }
        Ok(())
    }

    /// Answers at once, if the hub has an answer. A client takes progress for that of all watchers it knows.
    /// If it came after the response that another one was created, the client would not ask for the history
    /// of that one again when the connection breaks.
    fn tell_progress(&mut self, replies: &mut Replies, call: u32) {
        let (start, state, stream) = (Instant::now(), self.state(), stream_of(self.connection, call));
        let watch = &mut self.services.watch;
        let mut answer = Vec::new();
        watch.hub.request_progress(stream, &state.store.view, &mut answer);
        for output in &answer {
            let (ids, none) = (&state.store.ids, &mut Encoded::default());
            let queued = send_output(output, ids, watch.fragment_bytes, replies, call, none);
            if queued > STREAM_QUEUE_BYTES {
                watch.hub.stream_full(stream);
            }
        }
        if !answer.is_empty() {
            self.services.metrics().send_control.observe(start.elapsed());
        }
    }

    /// Checks the permission to watch; the error is the reason that the client gets. A negative start
    /// revision is not checked here, because the hub refuses it with an error of its own. A permission that
    /// is revoked later does not end a watcher, as in etcd.
    fn check_watch(&self, call: u32, state: &State, create: &pb::WatchCreateRequest) -> Result<(), Status> {
        let who = match self.calls.get(&call) {
            Some(Waiting::Watch { who, .. }) if state.store.auth.enabled() && create.start_revision >= 0 => {
                who
            }
            _ => return Ok(()),
        };
        let key = if create.key.is_empty() { &[0][..] } else { &create.key };
        let identity = self.identity_of(who)?;
        let caller = auth::caller(identity.as_deref());
        Ok(state.store.auth.check_keys(caller, Access::Read, key, &create.range_end)?)
    }

    fn create_watch(&mut self, replies: &mut Replies, call: u32, create: pb::WatchCreateRequest) {
        let state = self.state();
        let allowed =
            self.check_watch(call, &state, &create).and_then(|()| self.check_rate(limits::Request::Other));
        let record = self.watcher_record(&create);
        let traced = self.services.traces.is_some().then(|| create.clone());
        let filters = create.filters;
        let has = |filter: FilterType| filters.contains(&(filter as i32));
        let spec = WatchSpec {
            stream: stream_of(self.connection, call),
            id: create.watch_id,
            end: RangeEnd::from_wire(create.range_end),
            no_put: has(FilterType::Noput),
            no_delete: has(FilterType::Nodelete),
            key: create.key,
            start_revision: create.start_revision,
            prev_kv: create.prev_kv,
            progress_notify: create.progress_notify,
            fragment: create.fragment,
        };
        let created = allowed.clone().map_err(|status| status.to_string()).and_then(|()| {
            self.services
                .watch
                .hub
                .create(spec, &state.store.view)
                .map_err(|error| error.message().to_string())
        });
        if let Some(record) = record {
            self.audit_watcher(record, &allowed, created.is_ok());
        }
        if let (Some(create), Ok(id)) = (&traced, &created) {
            self.trace_watcher(call, *id, create);
        }
        let store = &state.store;
        let response = pb::WatchResponse {
            header: Some(pb::ResponseHeader {
                cluster_id: store.ids.cluster_id,
                member_id: store.ids.member_id,
                revision: store.view.revision(),
                raft_term: store.ids.raft_term,
            }),
            created: true,
            ..Default::default()
        };
        let response = match created {
            Ok(id) => pb::WatchResponse { watch_id: id, ..response },
            Err(reason) => {
                pb::WatchResponse { watch_id: -1, canceled: true, cancel_reason: reason, ..response }
            }
        };
        let start = Instant::now();
        replies.send(call, |out| response.encode(out).expect("a vector grows"));
        self.services.metrics().send_control.observe(start.elapsed());
        self.services.measure_watchers();
        self.services.watch_wake.notify_one();
    }

    fn cancel_watch(&mut self, replies: &mut Replies, call: u32, id: i64) {
        if !self.services.watch.hub.cancel(stream_of(self.connection, call), id) {
            return;
        }
        self.trace_done(call, id);
        let state = self.state();
        replies.send(call, |out| {
            put_header(out, &state.store.ids, state.store.view.revision());
            api::wire::put_int(2, id, out);
            api::wire::put_bool(4, true, out);
        });
    }
}

impl Services {
    /// Registers a new stream.
    pub(super) fn open_watches(&mut self, connection: u32, call: u32) {
        if self.watch.ticks.is_empty() {
            // Events from the time without watchers are in the view that is loaded after this.
            self.shared.set_watching(self.thread, true);
            self.watch.hub.replaced(&self.shared.published.load().store.view);
        }
        let stream = stream_of(connection, call);
        let first_tick = self.now_ms() + self.watch.interval_of(stream);
        self.watch.tick_at(first_tick, stream);
        self.watch_wake.notify_one();
    }

    /// Sends changes of keys to the watchers that are up to date.
    pub(super) fn deliver_events(&mut self, batches: &[Arc<mvcc::EventBatch>], clients: &mut Clients) {
        if self.watch.ticks.is_empty() {
            return self.shared.set_watching(self.thread, false);
        }
        let state = self.shared.published.load_full();
        let mut left = batches;
        while !left.is_empty() {
            let watch = &mut self.watch;
            left = match watch.hub.publish_some(left, &state.store.view, &mut watch.outputs) {
                Ok(left) => left,
                Err(error) => return self.unreadable(&error, clients),
            };
            self.send_outputs(&state.store.ids, clients);
        }
        if self.watch.hub.counts().slow > 0 {
            // Watchers that are behind may continue.
            self.watch_wake.notify_one();
        }
    }

    /// The store was replaced by a snapshot from the leader. Watchers read from it what they missed. It also
    /// includes the compactions that callers wait for.
    pub(super) fn store_replaced(&mut self, clients: &mut Clients) {
        let state = self.shared.published.load_full();
        self.watch.hub.replaced(&state.store.view);
        self.watch_wake.notify_one();
        self.deliver_compaction(state.store.view.compact_revision(), clients);
    }

    /// Does one bounded step for watchers that are behind. Returns whether there is more to do at once, and
    /// how long to sleep otherwise.
    pub(crate) fn watch_step(&mut self, clients: &mut Clients) -> (bool, Duration) {
        let state = self.shared.published.load_full();
        let watch = &mut self.watch;
        let more = match watch.hub.catch_up(&state.store.view, CATCH_UP_BYTES, &mut watch.outputs) {
            Ok(more) => more,
            Err(error) => {
                self.unreadable(&error, clients);
                false
            }
        };
        let now = self.shared.now_ms();
        let ticks = Instant::now();
        if self.watch.tick(now) {
            self.metrics().send_progress.observe(ticks.elapsed());
        }
        self.send_outputs(&state.store.ids, clients);
        let next = self.watch.ticks.first().map_or(u64::MAX, |(at, _)| *at);
        (more, Duration::from_millis(next.saturating_sub(now).clamp(1, IDLE_SLEEP_MS)))
    }

    /// Closes the watch streams of this thread, because history cannot be read from the file: to go on would leave events
    /// out. Clients resume them. Unless the corruption is known to the repair, the process exits.
    fn unreadable(&mut self, error: &mvcc::Error, clients: &mut Clients) {
        let fields = crate::member::lines::fields_of_corruption(error, &self.shared.core);
        if crate::member::repair::finding(&self.shared).is_none() {
            self.shared.logger.fatal("failed to read history", &fields);
        }
        self.shared.logger.error("failed to read history", &fields);
        self.watch = WatchService::new(&self.shared);
        let status =
            Status::new(api::error::Code::Unavailable, "etcdserver: the database of this member is corrupt");
        self.end_calls(clients, &status, |waiting| matches!(waiting, Waiting::Watch { .. }));
    }

    /// Turns the output of the hub into messages.
    fn send_outputs(&mut self, ids: &HeaderIds, clients: &mut Clients) {
        self.measure_watchers();
        let mut outputs = std::mem::take(&mut self.watch.outputs);
        if outputs.is_empty() {
            self.watch.outputs = outputs;
            return;
        }
        let (start, mut sent, mut encoded) = (Instant::now(), Sent::default(), Encoded::default());
        for output in outputs.drain(..) {
            let (connection, call) = place_of(output.stream);
            let Some(client) = clients.get_mut(&connection) else { continue };
            let replies = client.connection.replies();
            let queued = send_output(&output, ids, self.watch.fragment_bytes, replies, call, &mut encoded);
            sent.add(&output);
            if queued > STREAM_QUEUE_BYTES {
                self.watch.hub.stream_full(output.stream);
            }
            // An answer that is too long to send has ended the call.
            if !replies.is_open(call) && client.calls.remove(&call).is_some() {
                self.watch.drop_call(connection, call);
            }
            self.touch(connection, client);
        }
        self.watch.outputs = outputs;
        sent.measure(self.metrics(), start.elapsed());
    }

    fn measure_watchers(&self) {
        let (metrics, counts) = (self.metrics(), self.watch.hub.counts());
        metrics.streams.set(self.watch.ticks.len() as i64);
        metrics.watchers.set(counts.watchers as i64);
        metrics.slow_watchers.set(counts.slow as i64);
    }
}

/// Numbers of responses and events that were sent together.
#[derive(Default)]
struct Sent {
    responses: u64,
    events: u64,
    control: u64,
}

impl Sent {
    fn add(&mut self, output: &HubOutput) {
        let receivers = output.watch_ids.len() as u64;
        match &output.kind {
            Kind::Events { events, .. } => {
                self.responses += receivers;
                self.events += receivers * events.len() as u64;
            }
            Kind::Progress { .. } | Kind::Compacted { .. } => self.control += receivers,
        }
    }

    /// Adds to the metrics how long all of it took, in equal parts for each response.
    fn measure(&self, metrics: &metrics::Thread, took: Duration) {
        let part = |of: u64| took / u32::try_from(of.max(1)).unwrap_or(u32::MAX);
        if self.responses > 0 {
            metrics.events.bump(self.events);
            metrics.send_events.observe_many(part(self.responses + self.control), self.responses);
            metrics.send_per_event.observe_many(part(self.events), self.responses);
        }
        if self.control > 0 {
            metrics.send_control.observe_many(part(self.responses + self.control), self.control);
        }
    }
}

/// The events of a response, encoded.
enum Body {
    Short(Vec<u8>),
    /// Shared by all streams with watchers of their keys: single events that are long, and long lists of others.
    Long(Vec<Bytes>),
}

impl Body {
    fn of(events: &[Bytes]) -> Body {
        let is_long = |event: &Bytes| event.len() > SHARED_EVENT_BYTES;
        let copied = events.iter().map(|event| 6 + if is_long(event) { 0 } else { event.len() });
        let mut short = Vec::with_capacity(copied.sum());
        let mut pieces: Vec<Bytes> = Vec::new();
        for event in events {
            api::wire::put_length(11, event.len(), &mut short);
            if is_long(event) {
                pieces.push(std::mem::take(&mut short).into());
                pieces.push(event.clone());
            } else {
                short.extend_from_slice(event);
            }
        }
        if pieces.is_empty() && short.len() <= SHARED_EVENT_BYTES {
            return Body::Short(short);
        }
        if !short.is_empty() {
            pieces.push(short.into());
        }
        Body::Long(pieces)
    }

    /// Sends a response with these events after what `begin` appends. Returns how much is queued.
    fn send(&self, replies: &mut Replies, call: u32, begin: impl FnOnce(&mut Vec<u8>)) -> usize {
        match self {
            Body::Short(events) => replies.send(call, |out| {
                begin(out);
                out.extend_from_slice(events);
            }),
            Body::Long(pieces) => {
                let mut head = Vec::new();
                begin(&mut head);
                replies.send_pieces(call, std::iter::once(Bytes::from(head)).chain(pieces.iter().cloned()))
            }
        }
    }
}

/// The events of the last output, encoded. The next output is often for another stream, with the same events.
#[derive(Default)]
struct Encoded {
    events: Option<Arc<[Bytes]>>,
    cut: Option<(usize, usize)>,
    parts: Vec<Body>,
}

impl Encoded {
    /// The parts in which a response is sent; `cut` is what [`fragments`] must know, if there may be several.
    fn parts(&mut self, events: &Arc<[Bytes]>, cut: Option<(usize, usize)>) -> &[Body] {
        let is_known = self.events.as_ref().is_some_and(|known| Arc::ptr_eq(known, events));
        if !is_known || self.cut != cut {
            self.parts = match cut {
                Some((rest, limit)) => {
                    fragments(events, rest, limit).into_iter().map(|part| Body::of(&events[part])).collect()
                }
                None => vec![Body::of(events)],
            };
            (self.events, self.cut) = (Some(Arc::clone(events)), cut);
        }
        &self.parts
    }
}

/// Sends one output to all its watchers. Returns how much is queued for the stream.
fn send_output(
    output: &HubOutput,
    ids: &HeaderIds,
    fragment_bytes: usize,
    replies: &mut Replies,
    call: u32,
    encoded: &mut Encoded,
) -> usize {
    let mut queued = 0;
    match &output.kind {
        Kind::Events { revision, events, fragment } => {
            let mut head = Vec::with_capacity(64);
            put_header(&mut head, ids, *revision);
            let parts = encoded.parts(events, fragment.then_some((head.len() + 12, fragment_bytes)));
            // Clients put together parts that follow each other, so one watcher gets all of its parts first.
            for id in output.watch_ids.iter() {
                for (number, body) in parts.iter().enumerate() {
                    let is_last = number + 1 == parts.len();
                    queued = body.send(replies, call, |out| {
                        out.extend_from_slice(&head);
                        api::wire::put_int(2, *id, out);
                        api::wire::put_bool(7, !is_last, out);
                    });
                }
            }
        }
        Kind::Compacted { compact_revision } => {
            for id in output.watch_ids.iter() {
                queued = replies.send(call, |out| {
                    put_header(out, ids, 0);
                    api::wire::put_int(2, *id, out);
                    api::wire::put_bool(4, true, out);
                    api::wire::put_int(5, *compact_revision, out);
                });
            }
        }
        Kind::Progress { revision } => {
            for id in output.watch_ids.iter() {
                queued = replies.send(call, |out| {
                    put_header(out, ids, *revision);
                    api::wire::put_int(2, *id, out);
                });
            }
        }
    }
    queued
}

#[cfg(test)]
mod tests {
    use grpc::Taken;

    use super::*;
    use crate::v3rpc::sink::tests::Echo;
    use crate::v3rpc::sink_method;

    /// Each of many watchers on one stream had its own copy of a large value, all at once.
    #[test]
    fn watchers_share_long_events() {
        let event = |len: usize| {
            let kv = api::mvccpb::KeyValue { value: vec![b'v'; len].into(), ..Default::default() };
            Bytes::from(api::mvccpb::Event { kv: Some(kv), ..Default::default() }.encode_to_vec())
        };
        let (long, short) = (event(100_000), event(100));
        let mut client = grpc::Connection::inside(grpc::Settings::default(), 0);
        let method = sink_method(api::methods::Method::Watch);
        let call = client.open(0, method, grpc::Metadata::default(), b"", &mut Echo).unwrap();
        let events = [short.clone(), long.clone(), short.clone(), short.clone()];
        let kind = Kind::Events { revision: 5, events: Arc::from(&events[..]), fragment: false };
        let output = HubOutput { stream: 0, watch_ids: Arc::from([3, 4]), kind };
        let ids = HeaderIds::default();
        let queued = send_output(&output, &ids, usize::MAX, client.replies(), call, &mut Encoded::default());
        assert!(queued > 200_000);
        drop((output, events));
        assert!(short.is_unique() && !long.is_unique(), "only the long one is still in use");
        for id in [3, 4] {
            let Taken::Message(message) = client.take(call) else { panic!("no response") };
            let response = pb::WatchResponse::decode(message).unwrap();
            let lengths: Vec<usize> =
                response.events.iter().map(|event| event.kv.as_ref().unwrap().value.len()).collect();
            assert_eq!((response.watch_id, lengths), (id, vec![100, 100_000, 100, 100]));
        }
        assert!(long.is_unique());
    }

    /// What told of the deletion of a million keys was in memory once for each watcher.
    #[test]
    fn watchers_share_long_lists() {
        let list = |len| -> Arc<[Bytes]> { std::iter::repeat_n(Bytes::from(vec![0; 100]), len).collect() };
        let (long, short, mut encoded) = (list(1_000), list(3), Encoded::default());
        let mut place = |events| match encoded.parts(events, None) {
            [Body::Long(pieces)] => Some(pieces[0].as_ptr()),
            _ => None,
        };
        let first = place(&long);
        assert!(first.is_some() && place(&long) == first);
        assert!(place(&short).is_none());
    }
}
