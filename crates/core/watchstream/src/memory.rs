//! What watch streams may take of the memory budget.
//!
//! Events can be read again from the history, so queues stay far below the budget. Each stream may queue a fraction of what is
//! left of a common allowance: a few slow streams get deep queues and thousands get short ones. A revision cannot be split,
//! so a single response may take most of the budget.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use budget::{Budget, Use};

/// The common allowance is this fraction of the budget, up to a maximum.
const QUEUES_SHARE: usize = 8;
const QUEUES_BYTES_MAX: usize = 64 << 20;
/// One stream may queue this fraction of what is left, up to a maximum.
const STREAM_SHARE: usize = 8;
pub(crate) const STREAM_BYTES_MAX: usize = 4 << 20;
const _: () = assert!(2 * STREAM_BYTES_MAX <= grpc::limits::UNREAD_PAUSE_BYTES);
/// Streams may exceed their allowance until events take this fraction of the budget. History stops earlier, so that a
/// long replay does not take the queues of watchers that are only briefly behind. Both stop when all clients hold two
/// thirds, before other requests would have to wait.
const LIVE_OVERDRAFT_SHARE: usize = 2;
const HISTORY_OVERDRAFT_SHARE: usize = 3;
/// What a thread is assumed to need while it reads history or matches a large revision.
const SCRATCH_BYTES: usize = 64 << 20;

/// What the watchers of all network threads share.
#[derive(Debug)]
pub struct WatchMemory {
    pub(crate) budget: Arc<Budget>,
    streams: AtomicUsize,
    /// Has one more reference for each [`Permit`].
    permits: Arc<()>,
}

/// Lets a thread build lists of events whose size is not known in advance.
pub(crate) struct Permit(Arc<()>);

impl WatchMemory {
    /// One for each process.
    pub fn new(budget: Arc<Budget>) -> Arc<WatchMemory> {
        Arc::new(WatchMemory { budget, streams: AtomicUsize::new(0), permits: Arc::default() })
    }

    /// Notes the number of streams of a thread. `counted` holds what was last noted for it.
    pub(crate) fn count_streams(&self, counted: &mut usize, streams: usize) {
        if *counted != streams {
            self.streams.fetch_add(streams.wrapping_sub(std::mem::replace(counted, streams)), Relaxed);
        }
    }

    /// One permit is always available, and more if memory is free.
    pub(crate) fn permit(&self) -> Option<Permit> {
        let permit = Permit(self.permits.clone());
        (Arc::strong_count(&permit.0) - 1 <= (self.budget.free() / SCRATCH_BYTES).max(1)).then_some(permit)
    }

    pub(crate) fn common_allowance(&self) -> usize {
        (self.budget.capacity() / QUEUES_SHARE).min(QUEUES_BYTES_MAX)
    }

    fn allowance_left(&self) -> usize {
        self.common_allowance().saturating_sub(self.budget.used_for(Use::Watches))
    }

    /// The queued bytes beyond which a stream is full. Whatever the others hold, that is an equal part of half the allowance.
    pub(crate) fn stream_allowance(&self) -> usize {
        let guaranteed = self.common_allowance() / 2 / self.streams.load(Relaxed).max(STREAM_SHARE);
        (self.allowance_left() / STREAM_SHARE).max(guaranteed).min(STREAM_BYTES_MAX)
    }

    /// Whether live events may exceed the allowance of their stream; see `overdraft.rs`.
    pub(crate) fn allows_live_overdraft(&self) -> bool {
        self.allows_overdraft(LIVE_OVERDRAFT_SHARE)
    }

    /// The same for history.
    pub(crate) fn allows_history_overdraft(&self) -> bool {
        self.allows_overdraft(HISTORY_OVERDRAFT_SHARE)
    }

    fn allows_overdraft(&self, share: usize) -> bool {
        self.budget.used_for(Use::Watches) < self.budget.capacity() / share
            && self.budget.used() < self.budget.capacity() / 3 * 2
    }

    /// The bytes that are available to a response of this size. It must leave some for smaller ones, so the largest wait first.
    /// Other kinds of traffic cannot take the common allowance, or what the budget reserves for events.
    pub(crate) fn available_to(&self, bytes: usize) -> usize {
        let guaranteed = self.allowance_left().max(self.budget.reserved_for(Use::Watches));
        self.budget.free().saturating_sub(bytes.min(self.common_allowance())).max(guaranteed)
    }

    /// Whether a response may wait in vain, because it can lack memory while no stalled client is disconnected.
    pub(crate) fn is_large(&self, bytes: usize) -> bool {
        bytes > self.budget.fair_share()
    }

    /// Whether a response would not fit even if the member held nothing else.
    pub(crate) fn is_too_large(&self, bytes: usize) -> bool {
        bytes + self.common_allowance() > self.budget.capacity_max()
    }
}
