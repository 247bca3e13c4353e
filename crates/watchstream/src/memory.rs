//! The memory that the watch streams of a process may hold.
//!
//! Each stream may queue a fraction of what is left of a common allowance, so a few slow streams get deep queues and
//! thousands get short ones (Choudhury and Hahne, "Dynamic Queue Length Thresholds", 1998). Whatever the others hold, it may
//! queue an equal part of half the allowance.
//!
//! A response cannot be split, so every stream may also hold one.
//! Long responses therefore consist of blocks that equal responses share, and blocks have a
//! hard limit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;

/// The common allowance is this fraction of memory, up to a maximum. Blocks may take a larger one.
const QUEUES_SHARE: usize = 16;
const QUEUES_BYTES_MAX: usize = 64 << 20;
const BLOCKS_SHARE: usize = 4;
/// One stream may queue this fraction of what is left, up to a maximum.
const STREAM_SHARE: usize = 8;
const STREAM_BYTES_MAX: usize = 4 << 20;
const _: () = assert!(2 * STREAM_BYTES_MAX <= grpc::limits::UNREAD_PAUSE_BYTES);
/// Blocks are looked up by their length and this many leading bytes, which contain the first key and its revision.
const FINGERPRINT_BYTES: usize = 1024;
/// The table of blocks may grow to this size before those that have been freed are removed.
const TABLE_LEN_MIN: usize = 64;

/// The budget that all network threads share.
#[derive(Debug)]
pub struct WatchMemory {
    queued: AtomicUsize,
    queued_max: usize,
    streams: AtomicUsize,
    blocks: AtomicUsize,
    blocks_max: usize,
}

impl WatchMemory {
    /// The budget of a process that may use so many bytes.
    pub fn within(memory: usize) -> Arc<WatchMemory> {
        Arc::new(WatchMemory {
            queued: AtomicUsize::new(0),
            queued_max: (memory / QUEUES_SHARE).min(QUEUES_BYTES_MAX),
            streams: AtomicUsize::new(0),
            blocks: AtomicUsize::new(0),
            blocks_max: memory / BLOCKS_SHARE,
        })
    }

    /// Notes what the watch streams of a connection have queued. `counted` holds what was last noted for it.
    pub fn count(&self, counted: &mut usize, queued: usize) {
        update(&self.queued, counted, queued);
    }

    /// The same for the number of streams of a thread.
    pub(crate) fn count_streams(&self, counted: &mut usize, streams: usize) {
        update(&self.streams, counted, streams);
    }

    /// Whether blocks have reached their limit.
    pub fn is_exhausted(&self) -> bool {
        self.block_bytes() > self.blocks_max
    }

    /// Whether blocks take more than half of their limit. Evictions continue to that level, so that they are rare.
    pub fn is_tight(&self) -> bool {
        self.block_bytes() > self.blocks_max / 2
    }

    pub(crate) fn block_bytes(&self) -> usize {
        self.blocks.load(Ordering::Relaxed)
    }

    /// The queued bytes beyond which a stream is full.
    pub(crate) fn stream_allowance(&self) -> usize {
        let left = self.queued_max.saturating_sub(self.queued.load(Ordering::Relaxed));
        let guaranteed = self.queued_max / 2 / self.streams.load(Ordering::Relaxed).max(STREAM_SHARE);
        (left / STREAM_SHARE).max(guaranteed).min(STREAM_BYTES_MAX)
    }

    /// The bytes of events that may wait for delivery. All threads share the same events.
    pub(crate) fn backlog_max(&self) -> usize {
        self.queued_max / 2
    }
}

/// Replaces one term of a sum that threads share.
fn update(sum: &AtomicUsize, term: &mut usize, new: usize) {
    if *term != new {
        sum.fetch_add(new.wrapping_sub(std::mem::replace(term, new)), Ordering::Relaxed);
    }
}

/// Bytes that count against the budget until the last stream has sent them.
struct Block {
    bytes: Bytes,
    memory: Arc<WatchMemory>,
}

impl Drop for Block {
    fn drop(&mut self) {
        self.memory.blocks.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

struct BlockRef(Arc<Block>);

impl AsRef<[u8]> for BlockRef {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

/// The blocks that the streams of one thread hold.
pub(crate) struct Blocks {
    memory: Arc<WatchMemory>,
    known: BTreeMap<(usize, u32), Weak<Block>>,
    purge_at: usize,
}

impl Blocks {
    pub(crate) fn new(memory: Arc<WatchMemory>) -> Blocks {
        Blocks { memory, known: BTreeMap::new(), purge_at: TABLE_LEN_MIN }
    }

    /// Returns the same bytes, in the memory of an equal block if a stream still holds one. Short ones are copied by the
    /// stream in any case.
    pub(crate) fn share(&mut self, bytes: Bytes) -> Bytes {
        if bytes.len() < grpc::limits::SHARE_MIN_BYTES {
            return bytes;
        }
        if self.known.len() >= self.purge_at {
            self.known.retain(|_, block| block.strong_count() > 0);
            self.purge_at = TABLE_LEN_MIN + 2 * self.known.len();
        }
        let known = self.known.entry((bytes.len(), crc32c::crc32c(&bytes[..FINGERPRINT_BYTES]))).or_default();
        let equal =
            known.upgrade().filter(|block| block.bytes.as_ptr() == bytes.as_ptr() || block.bytes == bytes);
        let block = equal.unwrap_or_else(|| {
            self.memory.blocks.fetch_add(bytes.len(), Ordering::Relaxed);
            Arc::new(Block { bytes, memory: self.memory.clone() })
        });
        *known = Arc::downgrade(&block);
        Bytes::from_owner(BlockRef(block))
    }
}
