//! Limits the memory of the watch responses that clients have not read.
//!
//! At the limit, the proxy stops reading the watches whose clients are behind. It then closes streams that are hardly read,
//! and their clients resume them from the last revision that they have received.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use grpc::limits::SHARE_MIN_BYTES;
use telemetry::logging::Logger;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::link::{Caller, QueueId, SendQueue};

/// The limit is this fraction of memory, up to a maximum.
const MEMORY_SHARE: u64 = 4;
const BYTES_MAX: u64 = 96 << 20;
/// What a queued response costs besides its bytes.
const RESPONSE_BYTES: usize = 128;
/// What the entry of a stream costs, if its connection is closed before the next recount.
const STREAM_BYTES: usize = 2 << 10;
/// A stream is stalled if its client reads less than this within [`PATIENCE`].
const PROGRESS_BYTES_MIN: usize = 256 << 10;
const PATIENCE: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) const NOT_READING: &str = "the client is not reading its watch responses";

pub(super) struct Backlog {
    limit: usize,
    /// The bytes of long events, which streams share.
    shared: Arc<AtomicUsize>,
    /// The sum of [`Lag::private`].
    private: Cell<usize>,
    streams: RefCell<BTreeMap<QueueId, Lag>>,
    relieving: Mutex<()>,
}

/// What a stream has queued, including what its client has read since the last recount.
struct Lag {
    queue: SendQueue,
    queued: usize,
    /// The memory that only this stream uses for it.
    private: usize,
    /// What its client still has to read in this round in order not to count as stalled.
    owed: usize,
}

/// Events that count until the last stream has sent them.
struct Block(Vec<u8>, Arc<AtomicUsize>);

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.len(), Relaxed);
    }
}

impl Backlog {
    /// The backlog of a process that may use so many bytes.
    pub(super) fn within(memory: u64) -> Backlog {
        Backlog {
            limit: (memory / MEMORY_SHARE).min(BYTES_MAX) as usize,
            shared: Arc::default(),
            private: Cell::new(0),
            streams: RefCell::default(),
            relieving: Mutex::new(()),
        }
    }

    pub(super) fn share(&self, events: Vec<u8>) -> Bytes {
        self.shared.fetch_add(events.len(), Relaxed);
        Bytes::from_owner(Block(events, self.shared.clone()))
    }

    /// Sends a response, and returns the bytes that are then queued on its stream.
    pub(super) fn send(&self, caller: &Caller, pieces: [Bytes; 2]) -> usize {
        let lengths = pieces.each_ref().map(Bytes::len);
        let queued = caller.send(pieces);
        if queued > 0 {
            let cost =
                RESPONSE_BYTES + lengths.iter().filter(|length| **length < SHARE_MIN_BYTES).sum::<usize>();
            let (queue, mut streams) = (caller.queue(), self.streams.borrow_mut());
            let lag = streams.entry(queue.id()).or_insert(Lag { queue, queued: 0, private: 0, owed: 0 });
            let cost = cost + if lag.queued == 0 { STREAM_BYTES } else { 0 };
            lag.queued = queued.max(lag.queued + lengths.iter().sum::<usize>());
            lag.private += cost;
            self.private.update(|private| private + cost);
        }
        queued
    }

    fn bytes(&self) -> usize {
        self.shared.load(Relaxed) + self.private.get()
    }

    /// Relief goes on below the limit, so that it is rare.
    fn is_relieved(&self) -> bool {
        self.bytes() <= self.limit / 4 * 3
    }

    /// Subtracts what clients have read.
    fn recount(&self) {
        let mut streams = self.streams.borrow_mut();
        streams.retain(|_, lag| {
            let queued = lag.queue.bytes().min(lag.queued);
            lag.owed = lag.owed.saturating_sub(lag.queued - queued);
            (lag.private, lag.queued) = (lag.private * queued / lag.queued, queued);
            queued > 0
        });
        self.private.set(streams.values().map(|lag| lag.private).sum());
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes() > self.limit
    }

    /// Waits for up to [`PATIENCE`] until clients have read enough, and closes stalled streams if they have not.
    pub(super) async fn relieve(&self, logger: &Logger) {
        let Ok(_relieving) = self.relieving.try_lock() else { return sleep(POLL_INTERVAL).await };
        let deadline = Instant::now() + PATIENCE;
        self.recount();
        self.streams.borrow_mut().values_mut().for_each(|lag| lag.owed = lag.queued.min(PROGRESS_BYTES_MIN));
        while !self.is_relieved() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            self.recount();
        }
        if let evicted @ 1.. = self.evict() {
            let text = "closed watch streams whose clients are not reading, because their responses exhausted the memory";
            logger.warn(text, &[("streams", evicted.into())]);
        }
    }

    /// Returns the number of streams that it has closed.
    fn evict(&self) -> u64 {
        let streams = self.streams.borrow();
        let mut behind: Vec<&Lag> = streams.values().filter(|lag| lag.owed > 0).collect();
        behind.sort_by_key(|lag| lag.queued);
        let mut evicted = 0;
        while !self.is_relieved()
            && let Some(lag) = behind.pop()
        {
            lag.queue.evict(NOT_READING);
            self.private.update(|private| private - lag.private);
            evicted += 1;
        }
        evicted
    }
}
