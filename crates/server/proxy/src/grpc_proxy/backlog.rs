//! Limits the memory of the watch responses that clients have not read.
//!
//! At the limit, the proxy stops reading the watches whose clients are behind (`broadcast.rs`). It then closes streams that are
//! hardly read, and their clients resume them from the last revision that they have received.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use budget::{Action, Budget, Charge, Holder, Pressure, SHARED_BYTES_MIN, StallDetector, Use};
use bytes::Bytes;
use telemetry::system::memory;
use tokio::time::{Instant, sleep};

use super::cache::Cache;
use super::link::{Caller, QueueId, SendQueue};

/// The rest of the memory is for the cache and for responses from the cluster.
const MEMORY_SHARE: u64 = 2;
/// What a queued response costs besides its bytes.
const RESPONSE_BYTES: usize = 256;
/// What the entry of a stream costs, if its connection is closed before the next recount.
const STREAM_BYTES: usize = 2 << 10;
/// A stream may exceed one of these, but not both. Upstream queues 1,024 responses.
const QUEUED_BYTES_MAX: usize = 64 << 20;
const QUEUED_RESPONSES_MAX: usize = 2_048;
const RECOUNT_INTERVAL: Duration = Duration::from_millis(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) const NOT_READING: &str = "the client is not reading its watch responses";

pub(super) struct Backlog {
    pub(super) budget: Arc<Budget>,
    streams: RefCell<BTreeMap<QueueId, Lag>>,
    recounted: Cell<Instant>,
}

/// What a stream has queued, including what its client has read since the last recount.
struct Lag {
    queue: SendQueue,
    queued: usize,
    responses: usize,
    /// The memory that only this stream uses for it.
    private: Charge,
    transferred: u64,
}

impl Backlog {
    pub(super) fn new() -> Backlog {
        Backlog {
            budget: Budget::new(memory::limit() / MEMORY_SHARE),
            streams: RefCell::default(),
            recounted: Cell::new(Instant::now()),
        }
    }

    /// Sends a response. Returns false if its stream is then too far behind.
    pub(super) fn send(&self, caller: &Caller, pieces: [Bytes; 2]) -> bool {
        let lengths = pieces.each_ref().map(Bytes::len);
        let queued @ 1.. = caller.send(pieces) else { return true };
        let (queue, mut streams) = (caller.queue(), self.streams.borrow_mut());
        let lag = streams.entry(queue.id()).or_insert_with(|| {
            let private = self.budget.charge(Use::Watches, STREAM_BYTES);
            Lag { queue, queued: 0, responses: 0, private, transferred: 0 }
        });
        let copied: usize = lengths.iter().filter(|length| **length < SHARED_BYTES_MIN).sum();
        lag.private.set(lag.private.bytes() + RESPONSE_BYTES + copied);
        lag.queued = queued.max(lag.queued + lengths.iter().sum::<usize>());
        lag.responses += 1;
        queued <= QUEUED_BYTES_MAX || lag.responses <= QUEUED_RESPONSES_MAX
    }

    /// Subtracts what clients have read.
    fn recount(&self) {
        self.recounted.set(Instant::now());
        self.streams.borrow_mut().retain(|_, lag| {
            let queued = lag.queue.bytes().min(lag.queued);
            lag.transferred += (lag.queued - queued) as u64;
            lag.private.set(lag.private.bytes() * queued / lag.queued);
            (lag.responses, lag.queued) = (lag.responses * queued / lag.queued, queued);
            queued > 0
        });
    }

    /// Whether watches must wait for their clients. If so, stalled streams will be closed.
    pub(super) fn delays_watches(&self) -> bool {
        let is_full = || self.budget.pressure() == Pressure::Exhausted;
        if is_full() && self.recounted.get().elapsed() >= RECOUNT_INTERVAL {
            self.budget.record(Action::Delayed);
            self.recount();
        }
        is_full()
    }

    /// Adapts itself and the cache to the memory limit, and closes stalled streams while watches wait.
    pub(super) async fn supervise(&self, cache: &RefCell<Cache>) {
        let (began, mut detector) = (Instant::now(), StallDetector::default());
        let mut files = memory::LimitFiles::default();
        loop {
            if let Some(limit) = files.read() {
                self.budget.resize(limit / MEMORY_SHARE, 0);
                cache.borrow_mut().resize(limit);
            }
            sleep(CHECK_INTERVAL).await;
            self.recount();
            let holder = |(id, lag): (&QueueId, &Lag)| Holder {
                id: *id,
                purpose: Use::Watches,
                held: lag.queued,
                transferred: lag.transferred,
            };
            let holders = || self.streams.borrow().iter().map(holder).collect();
            let stalled = detector.check(&self.budget, began.elapsed().as_millis() as u64, holders);
            for holder in stalled.iter().take_while(|_| self.budget.is_worth_reclaiming(Use::Watches)) {
                self.evict(holder.id);
            }
        }
    }

    pub(super) fn evict(&self, id: QueueId) {
        let lag = self.streams.borrow_mut().remove(&id);
        if let Some(lag) = lag {
            lag.queue.evict(NOT_READING);
        }
    }
}
