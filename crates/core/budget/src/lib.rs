//! The memory that a process holds for its clients, and who may have more of it.
//!
//! It must not know sockets, clocks or etcd's messages. It measures memory through a [`Process`].
//!
//! - Without pressure, nobody waits for memory.
//! - Under pressure, a client may hold a fraction of what is left, so the largest holders stop first (Choudhury and Hahne,
//!   "Dynamic Queue Length Thresholds", 1998).
//! - A client that holds nothing always gets [`SMALL_BYTES`].
//! - Memory is taken from a client only while another one lacks it (`stall.rs`), or replicated writes do (`process.rs`).
//!
//! Reading order: this file, `levels.rs`, `responses.rs`, `process.rs`, `blocks.rs`, `stall.rs`.

mod blocks;
mod levels;
mod process;
mod responses;
mod stall;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

pub use blocks::SHARED_BYTES_MIN;
use levels::Level;
pub use levels::Pressure;
pub use process::{Process, WriteReservation};
pub use responses::GrowingResponse;
pub use stall::{Holder, StallDetector};

/// What each client may hold under any pressure.
pub const SMALL_BYTES: usize = 32 << 10;
/// Under pressure, one client may hold this fraction of what is left.
const HOLDER_SHARE: usize = 4;
/// A response of this size is admitted whatever its client holds, because waiting would take about as much.
pub const TINY_BYTES: usize = 1 << 10;

/// What memory is held for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    /// Requests that have arrived in part, or wait to be served.
    Requests,
    /// Responses that are being made, or have not been read.
    Responses,
    /// The same for watch events.
    Watches,
}

impl Use {
    /// All of them.
    pub const ALL: [Use; 3] = [Use::Requests, Use::Responses, Use::Watches];

    /// Its name in metrics and log messages.
    pub fn label(self) -> &'static str {
        match self {
            Use::Requests => "requests",
            Use::Responses => "responses",
            Use::Watches => "watches",
        }
    }
}

/// What was done to a client for lack of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// It has to wait. This is counted again while the wait lasts.
    Delayed,
    /// A request has failed.
    Rejected,
    /// A stream or a connection was closed.
    Disconnected,
}

impl Action {
    /// All of them.
    pub const ALL: [Action; 3] = [Action::Delayed, Action::Rejected, Action::Disconnected];

    /// Its name in metrics and log messages.
    pub fn label(self) -> &'static str {
        match self {
            Action::Delayed => "delayed",
            Action::Rejected => "rejected",
            Action::Disconnected => "disconnected",
        }
    }
}

/// The account that all threads share.
#[derive(Debug, Default)]
pub struct Budget {
    limit: AtomicUsize,
    capacity: AtomicUsize,
    /// The memory of the process that was not charged to clients when it was last measured.
    uncharged: AtomicUsize,
    /// See [`Budget::set_socket_bytes`].
    sockets: AtomicUsize,
    process: Process,
    purging: parking_lot::Mutex<Option<process::EagerPurging>>,
    is_overdrawn: AtomicBool,
    /// See [`Budget::set_has_peers`].
    has_peers: AtomicBool,
    used: [AtomicUsize; Use::ALL.len()],
    /// See [`Budget::reserve_write`].
    writes: AtomicUsize,
    actions: [AtomicUsize; Action::ALL.len()],
    blocks: parking_lot::Mutex<blocks::Table>,
}

impl Budget {
    /// The budget of a process that may use `limit` bytes, and uses none yet.
    pub fn new(limit: u64) -> Arc<Budget> {
        Budget::of(Process::default(), limit)
    }

    /// The same for a process that can be measured.
    pub fn of(process: Process, limit: u64) -> Arc<Budget> {
        let budget = Arc::new(Budget { process, ..Budget::default() });
        budget.resize(limit, 0);
        budget
    }

    /// Sets the capacity to what the limit leaves beside all other memory of the process, which uses `resident` bytes in
    /// total. A quarter of the limit stays free for bursts of writes and for the kernel.
    pub fn resize(&self, limit: u64, resident: u64) {
        let [limit, resident] = [limit, resident].map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let uncharged = resident.saturating_sub(self.used());
        self.limit.store(limit, Relaxed);
        self.uncharged.store(uncharged, Relaxed);
        let left = self.threshold(Level::Scarce).saturating_sub(uncharged);
        self.capacity.store(left.max(self.capacity_min()).min(self.capacity_max()), Relaxed);
    }

    /// The memory that the whole process may use.
    pub fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    /// The memory that clients may hold.
    pub fn capacity(&self) -> usize {
        self.capacity.load(Relaxed)
    }

    /// The memory that clients hold.
    #[inline]
    pub fn used(&self) -> usize {
        self.used.iter().map(|used| used.load(Relaxed)).sum()
    }

    /// The part of it for one purpose.
    pub fn used_for(&self, purpose: Use) -> usize {
        self.used[purpose as usize].load(Relaxed)
    }

    /// What is left of the capacity.
    pub fn free(&self) -> usize {
        self.capacity().saturating_sub(self.used())
    }

    /// What is left of the fair share, which other kinds of traffic cannot take, as far as the process has it.
    pub fn reserved_for(&self, purpose: Use) -> usize {
        self.fair_share().saturating_sub(self.used_for(purpose)).min(self.left_below(Level::Critical))
    }

    /// How many more bytes a client may have that holds so many.
    pub fn allowance(&self, held: usize) -> usize {
        let (used, capacity) = (self.used(), self.capacity());
        let share = (capacity.saturating_sub(used) / HOLDER_SHARE).max(SMALL_BYTES);
        Pressure::onset(capacity).saturating_sub(used).max(share.saturating_sub(held))
    }

    /// Whether such a client may have `bytes` more. Without pressure it may, so nothing is too large to ever be admitted.
    #[inline]
    pub fn admits(&self, held: usize, bytes: usize) -> bool {
        self.pressure() == Pressure::None || bytes <= self.allowance(held)
    }

    /// Whether a client may keep so many bytes of requests. Unread responses stop them only if the process has no memory.
    /// Requests get only half of the capacity, because their buffers grow by doubling and are then copied.
    pub fn admits_requests(&self, bytes: usize) -> bool {
        let is_major = self.is_major(Use::Requests);
        // A burst frees buffers faster than `refresh` would notice.
        if is_major {
            self.purge_eagerly();
        }
        bytes <= SMALL_BYTES
            || (!self.is_most_of_capacity(self.used_for(Use::Requests))
                && (!is_major || self.admits(0, bytes))
                && self.has_room_for_requests())
    }

    /// Lets a response that holds so many bytes grow beyond its allowance, unless there is pressure even without it. Only
    /// one may at a time, so that it completes while the others wait.
    pub fn try_overdraft(self: &Arc<Budget>, held: usize) -> Option<Overdraft> {
        let is_own_pressure = self.used().saturating_sub(held) <= Pressure::onset(self.capacity());
        (is_own_pressure && !self.is_overdrawn.swap(true, Relaxed)).then(|| Overdraft(self.clone()))
    }

    /// Counts bytes until the result is dropped, whatever the pressure.
    pub fn charge(self: &Arc<Budget>, purpose: Use, bytes: usize) -> Charge {
        let mut charge = Charge { budget: self.clone(), purpose, bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// The same if the bytes are free or reserved. Of several threads that compete for them, at most one succeeds.
    pub fn try_charge(self: &Arc<Budget>, purpose: Use, bytes: usize) -> Option<Charge> {
        let charge =
            (bytes <= self.free().max(self.reserved_for(purpose))).then(|| self.charge(purpose, bytes));
        charge.filter(|_| self.pressure() < Pressure::Exhausted || !self.is_major(purpose))
    }

    /// Counts an action. Delays and rejections make the [`StallDetector`]s of all threads look for memory.
    pub fn record(&self, action: Action) {
        self.actions[action as usize].fetch_add(1, Relaxed);
    }

    /// How often an action was recorded.
    pub fn count(&self, action: Action) -> usize {
        self.actions[action as usize].load(Relaxed)
    }
}

/// See [`Budget::try_overdraft`].
#[derive(Debug)]
pub struct Overdraft(Arc<Budget>);

impl Drop for Overdraft {
    fn drop(&mut self) {
        self.0.is_overdrawn.store(false, Relaxed);
    }
}

/// Bytes that count against a [`Budget`] until this is dropped.
#[derive(Debug)]
pub struct Charge {
    budget: Arc<Budget>,
    purpose: Use,
    bytes: usize,
}

impl Charge {
    /// The amount.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the amount. The same amount touches no shared memory.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
            self.budget.used[self.purpose as usize].fetch_add(change, Relaxed);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_oversized_response_stops_neither_writes_nor_the_pages_of_others() {
        let budget = Budget::new(1 << 30);
        let _unread = budget.charge(Use::Responses, 608 << 20);
        assert_eq!(
            [0, 608 << 20].map(|unread| budget.response_allowance(unread)),
            [Some(144 << 20), Some(TINY_BYTES)]
        );
        assert!(budget.admits_requests(100 << 20));
        let _incomplete = budget.charge(Use::Requests, 129 << 20);
        assert!(!budget.admits_requests(1 << 20) && budget.admits_requests(SMALL_BYTES));
    }

    #[test]
    fn large_requests_stop_at_half_of_the_capacity() {
        let budget = Budget::new(256 << 20);
        let mut incomplete = budget.charge(Use::Requests, 64 << 20);
        assert!(budget.admits_requests(1 << 20) && budget.is_worth_reclaiming(Use::Requests));
        incomplete.set(65 << 20);
        assert!(!budget.admits_requests(1 << 20) && budget.admits_requests(SMALL_BYTES));
    }

    #[test]
    fn the_capacity_follows_the_limit_and_the_other_memory() {
        let budget = Budget::new(0);
        let _held = budget.charge(Use::Responses, 50);
        for (limit, resident, capacity) in [(256, 60, 128), (256, 178, 64), (256, 250, 32), (1024, 250, 512)]
        {
            budget.resize(limit, resident);
            assert_eq!(budget.capacity(), capacity);
        }
    }

    #[test]
    fn the_largest_holders_stop_first_and_small_requests_never_do() {
        let budget = Budget::new(256 << 20);
        let admitted =
            || [(96 << 20, 1), (0, 1 << 20), (0, SMALL_BYTES)].map(|(held, more)| budget.admits(held, more));
        let mut charge = budget.charge(Use::Responses, 96 << 20);
        assert_eq!(admitted(), [true; 3]);
        charge.set(97 << 20);
        assert_eq!(admitted(), [false, true, true]);
        assert!(budget.try_charge(Use::Watches, 33 << 20).is_none());
        charge.set(200 << 20);
        assert_eq!(admitted(), [false, false, true]);
        drop(charge);
        assert_eq!(budget.used(), 0);
    }
}
