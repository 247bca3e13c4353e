//! Decides which responses a network thread sends next, and when it must serve other requests instead.
//!
//! Events wait in a backlog. They pass through the hub in rounds, and the responses of a round are sent over as many
//! slices as they need. When the backlog grows old, several revisions share a response. When it grows too old, the
//! watchers of popular keys keep only a position and read the history later. When it grows too large, all affected ones do.
//!
//! Invariants:
//! - The responses of a stream are sent in the order in which the hub made them.
//! - A round begins only when the last one has been sent, so the hub knows which streams are full.
//! - While both wait, live events and history get the same amount of work.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use etcdserver::apply::reply::HeaderIds;
use grpc::Replies;
use grpc::limits::SHARE_MIN_BYTES;
use mvcc::watch::{Hub, HubOutput, Pace};
use mvcc::{EventBatch, View};

use crate::memory::{Blocks, WatchMemory};
use crate::response::{Encoder, Response};

/// The work in one slice, which takes about a millisecond. The unit is one byte written to a socket.
const SLICE_WORK: usize = 2 << 20;
/// The work of one message, of matching one event, and of one write to a socket.
const MESSAGE_WORK: usize = 512;
const EVENT_WORK: usize = 512;
const WRITE_WORK: usize = 16 << 10;
/// A round is longer than a slice, so that one write to a connection carries several revisions.
const ROUND_WORK: usize = 4 * SLICE_WORK;
/// Events are merged, or popular keys are shed, once they have waited for this much work.
const MERGE_AFTER_WORK: u64 = 16 * SLICE_WORK as u64;
const SHED_AFTER_WORK: u64 = 512 * SLICE_WORK as u64;
/// The most bytes of events that are merged into one response.
const MERGED_BYTES_MAX: usize = 64 << 10;
/// The most bytes of history in one round. With less, clients would get more and smaller responses than from upstream.
const HISTORY_BYTES_MAX: usize = 256 << 10;
/// The memory of a batch besides its encoded events.
const BATCH_OVERHEAD_BYTES: usize = 128;
/// A stream is stalled if its client reads less than this between two calls of [`Delivery::stalled_streams`].
const DRAIN_BYTES_MIN: usize = 1 << 20;

/// What is left to do after a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outlook {
    /// Nothing, until an event arrives, a stream drains or a prefetch ends.
    Idle,
    /// New events are waiting.
    Live,
    /// Only history is waiting.
    History,
    /// History is waiting for memory.
    Exhausted,
}

/// The events of one revision that the hub has not got yet.
struct Queued {
    batch: Arc<EventBatch>,
    bytes: usize,
    /// [`Delivery::clock`] at its arrival.
    since: u64,
}

/// The watchers of one network thread, and what they have yet to be sent.
pub struct Delivery {
    /// Before a stream gets any other message, [`Delivery::take_pending`] must have been sent.
    pub hub: Hub,
    memory: Arc<WatchMemory>,
    encoder: Encoder,
    backlog: VecDeque<Queued>,
    backlog_bytes: usize,
    /// The last view before each compaction that has overtaken the backlog, and the newest one. Events need them for `prev_kv`.
    views: VecDeque<View>,
    /// The number of streams, as far as the budget knows.
    counted_streams: usize,
    /// The unsent responses of the current round, and whether that is one of history.
    pending: VecDeque<Response>,
    is_history: bool,
    /// Whether a round of history may begin, and how much work on live events must precede it.
    may_read_history: bool,
    history_debt: usize,
    /// The work done in this slice, and since the start.
    slice_work: usize,
    clock: u64,
    /// The queued bytes of each full stream at the last check for stalled ones.
    samples: BTreeMap<u64, usize>,
    /// Kept for reuse.
    outputs: Vec<HubOutput>,
    run: Vec<Arc<EventBatch>>,
}

impl Delivery {
    /// Starts at the revision of the view. Responses above `fragment_bytes` are fragmented on request.
    pub fn new(view: &View, memory: Arc<WatchMemory>, fragment_bytes: usize) -> Delivery {
        Delivery {
            hub: Hub::new(view).with_prefetch(),
            encoder: Encoder { blocks: Blocks::new(memory.clone()), fragment_bytes },
            memory,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            views: VecDeque::new(),
            counted_streams: 0,
            pending: VecDeque::new(),
            is_history: false,
            may_read_history: false,
            history_debt: 0,
            slice_work: 0,
            clock: 0,
            samples: BTreeMap::new(),
            outputs: Vec::new(),
            run: Vec::new(),
        }
    }

    /// The budget that this thread shares with the others.
    pub fn memory(&self) -> &Arc<WatchMemory> {
        &self.memory
    }

    /// Takes new events, which the view must have. If the backlog is full, the oldest ones are deferred.
    pub fn push(&mut self, batches: &[Arc<EventBatch>], view: &View, ids: &HeaderIds) -> mvcc::Result<()> {
        self.views.pop_back_if(|last| last.compact_revision() == view.compact_revision());
        self.views.push_back(view.clone());
        for batch in batches {
            let bytes = batch.encoded_len() + BATCH_OVERHEAD_BYTES;
            self.backlog_bytes += bytes;
            self.backlog.push_back(Queued { batch: batch.clone(), bytes, since: self.clock });
        }
        while self.backlog_bytes > self.memory.backlog_max() && self.backlog.len() > 1 {
            self.publish(Pace::Deferred, ids)?;
        }
        Ok(())
    }

    /// Begins a slice. To be called when the thread has written to its connections.
    pub fn begin_slice(&mut self) {
        self.slice_work = 0;
        self.memory.count_streams(&mut self.counted_streams, self.hub.counts().streams);
    }

    /// Allows one more round of history.
    pub fn allow_history(&mut self) {
        self.may_read_history = true;
    }

    /// The next response for [`Delivery::send`], unless the slice is over. It fails if the database cannot be read.
    pub fn next(&mut self, view: &View, ids: &HeaderIds) -> mvcc::Result<Option<Response>> {
        while self.slice_work < SLICE_WORK {
            if let Some(response) = self.pending.pop_front() {
                return Ok(Some(response));
            }
            if !self.can_publish() {
                self.history_debt = 0;
            }
            self.is_history = self.may_read_history
                && self.history_debt == 0
                && self.hub.needs_history()
                && !self.memory.is_exhausted();
            if self.is_history {
                self.read_history(view, ids)?;
            } else if !self.can_publish() {
                break;
            } else {
                self.publish_round(view.compact_revision(), ids)?;
            }
            // The streams of a connection have neighboring numbers.
            self.pending.make_contiguous().sort_by_key(|response| response.stream);
        }
        Ok(None)
    }

    /// Sends a response on its stream, which is `call` of these replies.
    pub fn send(&mut self, response: &Response, replies: &mut Replies, call: u32) {
        let unsendable = if response.send(replies, call) > 0 { replies.unsendable_bytes(call) } else { 0 };
        if unsendable > self.memory.stream_allowance() {
            self.hub.stream_full(response.stream);
        }
        self.charge(response.watchers() * MESSAGE_WORK + response.bytes());
    }

    /// Notes that this slice makes the thread write to one more connection.
    pub fn charge_write(&mut self) {
        self.charge(WRITE_WORK);
    }

    /// Removes the unsent responses of a stream.
    pub fn take_pending(&mut self, stream: u64) -> Vec<Response> {
        if !self.pending.iter().any(|response| response.stream == stream) {
            return Vec::new();
        }
        let mut others = Vec::from(std::mem::take(&mut self.pending));
        let taken = others.extract_if(.., |response| response.stream == stream).collect();
        self.pending = others.into();
        taken
    }

    /// See [`Hub::request_progress`].
    pub fn request_progress(&mut self, stream: u64, view: &View, ids: &HeaderIds) {
        self.hub.request_progress(stream, view, &mut self.outputs);
        self.encode(ids);
    }

    /// See [`Hub::progress_tick`].
    pub fn progress_tick(&mut self, stream: u64, ids: &HeaderIds) {
        self.hub.progress_tick(stream, &mut self.outputs);
        self.encode(ids);
    }

    /// What is left to do.
    pub fn outlook(&self) -> Outlook {
        let is_sending = !self.pending.is_empty();
        if self.can_publish() || (is_sending && !self.is_history) {
            Outlook::Live
        } else if !is_sending && !self.hub.needs_history() {
            Outlook::Idle
        } else if !is_sending && self.memory.is_exhausted() {
            Outlook::Exhausted
        } else {
            Outlook::History
        }
    }

    /// While memory is exhausted, returns the streams that hold some and hardly drain, largest first. To be called about
    /// once a second. `queued` returns the queued bytes of a stream.
    pub fn stalled_streams(&mut self, mut queued: impl FnMut(u64) -> usize) -> Vec<u64> {
        let before = std::mem::take(&mut self.samples);
        if !self.memory.is_exhausted() {
            return Vec::new();
        }
        self.samples = self.hub.full_streams().iter().map(|stream| (*stream, queued(*stream))).collect();
        let is_stalled = |stream: &u64| {
            let drained = before.get(stream).and_then(|before| before.checked_sub(self.samples[stream]));
            self.samples[stream] >= SHARE_MIN_BYTES && drained.is_some_and(|bytes| bytes < DRAIN_BYTES_MIN)
        };
        let mut stalled: Vec<u64> = self.samples.keys().copied().filter(is_stalled).collect();
        stalled.sort_by_key(|stream| std::cmp::Reverse(self.samples[stream]));
        stalled
    }

    fn can_publish(&self) -> bool {
        !self.backlog.is_empty() && !self.hub.events_await_disk()
    }

    fn charge(&mut self, work: usize) {
        self.slice_work += work;
        self.clock += work as u64;
        self.history_debt =
            if self.is_history { self.history_debt + work } else { self.history_debt.saturating_sub(work) };
    }

    /// The bytes of events that a stream may get at once: few when memory is short, but enough to be shared.
    fn portion(&self) -> usize {
        self.memory.stream_allowance().max(2 * SHARE_MIN_BYTES)
    }

    fn read_history(&mut self, view: &View, ids: &HeaderIds) -> mvcc::Result<()> {
        self.may_read_history = false;
        self.hub.catch_up(view, self.portion().min(HISTORY_BYTES_MAX), &mut self.outputs)?;
        self.encode(ids);
        self.charge(SLICE_WORK / 4);
        Ok(())
    }

    fn publish_round(&mut self, compact_revision: i64, ids: &HeaderIds) -> mvcc::Result<()> {
        let (rest_bytes, mut work) = (self.backlog_bytes.saturating_sub(self.portion()), 0);
        while work < ROUND_WORK && self.slice_work < SLICE_WORK && self.backlog_bytes > rest_bytes {
            let sent = self.pending.len();
            self.publish(self.pace(compact_revision), ids)?;
            work +=
                self.pending.range(sent..).map(|it| it.watchers() * MESSAGE_WORK + it.bytes()).sum::<usize>();
            if self.hub.events_await_disk() {
                // The backlog ages during the wait, so that a long one is merged and its records are read in parallel.
                self.clock += SLICE_WORK as u64;
                break;
            }
        }
        Ok(())
    }

    fn pace(&self, compact_revision: i64) -> Pace {
        let oldest = self.backlog.front().expect("the backlog has bytes");
        match self.clock - oldest.since {
            _ if self.memory.is_exhausted() && oldest.bytes >= SHARE_MIN_BYTES => Pace::Deferred,
            SHED_AFTER_WORK.. if oldest.batch.revision > compact_revision => Pace::Shedding,
            MERGE_AFTER_WORK.. => Pace::Merged,
            _ => Pace::Live,
        }
    }

    /// Gives the hub the oldest revision, or several.
    fn publish(&mut self, pace: Pace, ids: &HeaderIds) -> mvcc::Result<()> {
        let first = self.backlog.front().expect("the backlog has bytes").batch.revision;
        while self.views.len() > 1 && self.views[0].revision() < first {
            self.views.pop_front();
        }
        let view = self.views.front().expect("events come with a view");
        let mut left = if matches!(pace, Pace::Merged | Pace::Shedding) {
            self.portion().min(MERGED_BYTES_MAX)
        } else {
            0
        };
        for Queued { batch, bytes, .. } in &self.backlog {
            self.run.push(batch.clone());
            left = left.saturating_sub(bytes - BATCH_OVERHEAD_BYTES);
            if left == 0 || batch.revision >= view.revision() {
                break;
            }
        }
        let count = self.hub.publish(&self.run, pace, view, &mut self.outputs);
        self.run.clear();
        for _ in 0..count? {
            let Queued { batch, bytes, .. } = self.backlog.pop_front().expect("the hub took it from there");
            self.backlog_bytes -= bytes;
            self.charge(batch.events.len() * EVENT_WORK);
        }
        if self.backlog.is_empty() {
            self.views.clear();
        }
        self.encode(ids);
        Ok(())
    }

    fn encode(&mut self, ids: &HeaderIds) {
        self.pending.extend(self.encoder.encode(&self.outputs, ids));
        self.outputs.clear();
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.memory.count_streams(&mut self.counted_streams, 0);
    }
}
