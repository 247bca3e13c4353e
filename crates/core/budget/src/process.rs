//! The decisions that depend on the real memory of the process, and not only on what clients were charged.

use std::ffi::c_long;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::levels::Level;
use crate::{Action, Budget, SMALL_BYTES, Use};

/// Purging stays eager for this many calls of [`Budget::refresh`] after memory was last scarce.
const EAGER_ROUNDS: u32 = 3;
/// Commits above this fraction of the memory can free enough buffers to fill it before the allocator returns any.
const LARGE_COMMIT_SHARE: usize = 32;
/// Clients may hold this fraction of the memory even if the process has none left, so that large writes continue in turn.
const GUARANTEED_SHARE: usize = 64;
/// See [`Budget::growth_for_entries`].
const BURST_FACTOR: usize = 16;
/// A write is copied for the WAL, for the store and for the pages of the database.
const WRITE_COPIES: usize = 3;

/// The allocator and the kernel's figures. The default reports no memory.
#[derive(Clone, Copy, Debug)]
pub struct Process {
    /// The bytes that the kernel cannot reclaim.
    pub resident: fn() -> Option<u64>,
    /// Sets how long the allocator keeps freed memory, and returns the previous value.
    pub replace_purge_delay: fn(c_long) -> c_long,
}

impl Default for Process {
    fn default() -> Process {
        Process { resident: || None, replace_purge_delay: |ms| ms }
    }
}

/// The allocator returns freed memory at once, which is slower.
#[derive(Debug)]
pub(crate) struct EagerPurging {
    usual_delay: c_long,
    rounds_left: u32,
}

impl Budget {
    /// Measures the process, and adapts to it and to the limit. To be called about once a second.
    pub fn refresh(&self, limit: u64) {
        if self.is_most_of_capacity(self.used()) || self.is_major(Use::Requests) {
            self.purge_eagerly();
        } else {
            let mut purging = self.purging.lock();
            purging.iter_mut().for_each(|eager| eager.rounds_left -= 1);
            if let Some(eager) = purging.take_if(|eager| eager.rounds_left == 0) {
                (self.process.replace_purge_delay)(eager.usual_delay);
            }
        }
        self.resize(limit, self.resident() as u64);
    }

    /// Keeps memory that has been freed from counting against clients, for a while.
    pub(crate) fn purge_eagerly(&self) {
        let mut purging = self.purging.lock();
        let usual_delay =
            purging.take().map_or_else(|| (self.process.replace_purge_delay)(0), |it| it.usual_delay);
        *purging = Some(EagerPurging { usual_delay, rounds_left: EAGER_ROUNDS });
    }

    /// Prepares for a commit of so many bytes to the database.
    pub fn prepare_commit(&self, bytes: usize) {
        if bytes > self.limit() / LARGE_COMMIT_SHARE {
            self.purge_eagerly();
        }
    }

    /// Whether the allocator may be keeping enough freed memory to hide the growth of a large response.
    pub fn may_hide_growth(&self) -> bool {
        self.resident() > self.write_margin()
    }

    /// Notes the socket buffers that the kernel charges against the limit.
    pub fn set_socket_bytes(&self, bytes: usize) {
        self.sockets.store(bytes, Relaxed);
    }

    /// The memory that the process uses now. This asks the kernel.
    pub fn resident(&self) -> usize {
        (self.process.resident)().unwrap_or(0) as usize + self.sockets.load(Relaxed)
    }

    /// Whether the process needs more than so many bytes, not counting what it has freed.
    pub(crate) fn exceeds(&self, bytes: usize) -> bool {
        self.resident() > bytes && {
            self.purge_eagerly();
            self.resident() > bytes
        }
    }

    /// Whether the process is about to be killed, perhaps for memory that the budget does not know.
    pub fn is_critical(&self) -> bool {
        self.would_reach(Level::Critical, 0)
    }

    /// Notes whether other members can admit writes, which this one then cannot reject.
    pub fn set_has_peers(&self, has_peers: bool) {
        self.has_peers.store(has_peers, Relaxed);
    }

    /// Whether further reads must leave the write margin to peers, whose writes this member applies before it can
    /// disconnect anybody. While clients hold little, those writes may already be what fills the memory.
    pub(crate) fn must_leave_room_for_peers(&self) -> bool {
        self.has_peers.load(Relaxed) && self.used() > self.write_margin()
    }

    /// Whether clients hold memory that raft entries of so many bytes need for their remaining copies. A single member has
    /// admitted each write itself, and rejects those that do not fit.
    pub fn crowds_out_entries(&self, bytes: usize) -> bool {
        self.used() > self.capacity_min()
            && self.has_peers.load(Relaxed)
            && self.exceeds(self.hard_ceiling().saturating_sub(self.growth_for_entries(bytes)))
    }

    /// Large entries tend to come in bursts, of which more arrives while clients are disconnected.
    fn growth_for_entries(&self, bytes: usize) -> usize {
        let burst = (BURST_FACTOR * bytes).min(self.burst_margin());
        burst.max((WRITE_COPIES - 1) * bytes)
    }

    /// Like [`Budget::crowds_out_entries`]. If they do, the copies count as used until the next measurement, or the retries
    /// of disconnected clients would take the memory again.
    pub fn claim_for_entries(&self, bytes: usize) -> bool {
        let is_short = self.crowds_out_entries(bytes);
        if is_short {
            self.resize(self.limit() as u64, (self.resident() + self.growth_for_entries(bytes)) as u64);
        }
        is_short
    }

    /// Whether further entries should wait at the leader, because those that have arrived may need the remaining memory.
    /// That counts as a delay.
    pub fn delays_entries(&self) -> bool {
        let is_short = self.would_reach(Level::Full, self.burst_margin());
        if is_short {
            self.record(Action::Delayed);
        }
        is_short
    }

    /// The sizes above which holders are disconnected for such entries, in descending order. All threads take these steps
    /// at the same pace, so the largest holders go first although no thread knows those of the others.
    pub fn eviction_thresholds(&self) -> impl Iterator<Item = usize> + use<> {
        let next = |&bytes: &usize| (bytes > SMALL_BYTES).then_some(SMALL_BYTES.max(bytes / 4));
        std::iter::successors(next(&self.used()), next)
    }

    /// Whether less than half of the memory is left, which is what the buffers of writes can take.
    pub fn is_tight(&self) -> bool {
        self.left_below(Level::Tight) <= self.reserved_for_writes()
    }

    /// Notes the copies that a proposed write will need. They are not part of [`Budget::used`], because the measurements
    /// already take the write path out of the capacity.
    pub fn reserve_write(self: &Arc<Budget>, bytes: usize) -> WriteReservation {
        self.writes.fetch_add(bytes, Relaxed);
        WriteReservation { budget: self.clone(), bytes }
    }

    /// The memory of all [`WriteReservation`]s.
    pub fn reserved_for_writes(&self) -> usize {
        WRITE_COPIES * self.writes.load(Relaxed)
    }

    /// Whether the process has memory for the copies of all requests.
    pub fn has_room_for_requests(&self) -> bool {
        let (limit, requests) = (self.limit(), self.used_for(Use::Requests));
        let (copies, unread) = (requests + self.reserved_for_writes(), self.used().saturating_sub(requests));
        // The write path bounds its copies. If it has filled the memory itself, most of them exist already.
        // Peers add their own writes, which this member learns of only later.
        let least = if self.has_peers.load(Relaxed) { self.write_margin() } else { self.write_bytes_max() };
        let growth = copies.min(unread.max(least).min(self.write_margin()));
        !self.is_tight()
            || copies + unread <= limit / GUARANTEED_SHARE
            || !self.would_reach(Level::Full, growth)
    }

    /// Whether all pending writes fit into memory together. The write path bounds only the size of raft entries, and apply
    /// does not pause while the disk is full.
    pub fn can_apply_at_once(&self) -> bool {
        let needed = self.reserved_for_writes();
        needed <= self.reserve()
            || (needed <= self.threshold(Level::Full) && !self.would_reach(Level::Full, needed))
    }
}

/// See [`Budget::reserve_write`].
#[derive(Debug)]
pub struct WriteReservation {
    budget: Arc<Budget>,
    bytes: usize,
}

impl WriteReservation {
    /// The size of the write, without its copies.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for WriteReservation {
    fn drop(&mut self) {
        self.budget.writes.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn purging_is_eager_from_the_start_of_a_burst_until_memory_has_been_plentiful_for_a_while() {
        thread_local!(static DELAY: Cell<c_long> = const { Cell::new(700) });
        let budget = Budget::of(
            Process { replace_purge_delay: |ms| DELAY.replace(ms), ..Process::default() },
            256 << 20,
        );
        let round = |()| {
            budget.refresh(256 << 20);
            DELAY.get()
        };
        assert!(budget.admits_requests(1 << 20) && round(()) == 700);
        let burst = budget.charge(Use::Requests, 33 << 20);
        assert!(budget.admits_requests(1 << 20) && DELAY.get() == 0);
        assert_eq!([(); 4].map(round), [0; 4]);
        drop(burst);
        assert_eq!([(); 4].map(round), [0, 0, 700, 700]);
    }

    #[test]
    fn pending_writes_stop_requests_only_near_the_limit() {
        let admits = |has_peers, resident: fn() -> Option<u64>| {
            let budget = Budget::of(Process { resident, ..Process::default() }, 256 << 20);
            budget.set_has_peers(has_peers);
            let _pending = budget.reserve_write(50 << 20);
            budget.admits_requests(1 << 20)
        };
        assert!(admits(false, || Some(200 << 20)) && !admits(false, || Some(210 << 20)));
        assert!(admits(true, || Some(170 << 20)) && !admits(true, || Some(180 << 20)));
    }

    #[test]
    fn entries_take_memory_from_clients_only_if_they_would_not_fit_and_clients_hold_much() {
        let budget = Budget::of(Process { resident: || Some(200 << 20), ..Process::default() }, 256 << 20);
        let mut unread = budget.charge(Use::Responses, 96 << 20);
        assert!(!budget.crowds_out_entries(100 << 20));
        budget.set_has_peers(true);
        assert_eq!([0, 24, 25].map(|mib| budget.crowds_out_entries(mib << 20)), [false, false, true]);
        assert!(budget.eviction_thresholds().eq([24_576, 6_144, 1_536, 384, 96, 32].map(|kib| kib << 10)));
        budget.resize(230 << 20, 0);
        assert_eq!([1, 2].map(|mib| budget.crowds_out_entries(mib << 20)), [false, true]);
        unread.set(28 << 20);
        assert!(!budget.crowds_out_entries(100 << 20));
    }

    #[test]
    fn many_readers_leave_a_quarter_of_the_memory_to_the_writes_of_peers() {
        let held_mib = |has_peers| {
            let budget = Budget::new(256 << 20);
            budget.set_has_peers(has_peers);
            budget.resize(256 << 20, 20 << 20);
            let mut unread = budget.charge(Use::Responses, 0);
            while budget.response_allowance(0).is_none_or(|bytes| bytes >= 3 << 20) {
                unread.set(unread.bytes() + (3 << 20));
            }
            unread.bytes() >> 20
        };
        assert_eq!([false, true].map(held_mib), [201, 153]);
    }

    #[test]
    fn the_largest_response_of_a_member_with_peers_does_not_stop_the_pages_of_others() {
        let budget = Budget::new(256 << 20);
        budget.set_has_peers(true);
        let _unread = budget.charge(Use::Responses, 192 << 20);
        assert_eq!(budget.response_allowance(0), Some(1 << 20));
    }

    #[test]
    fn a_disconnected_client_does_not_get_back_the_memory_that_entries_have_claimed() {
        let budget = Budget::of(Process { resident: || Some(230 << 20), ..Process::default() }, 256 << 20);
        budget.set_has_peers(true);
        let mut unread = budget.charge(Use::Responses, 150 << 20);
        assert!(budget.claim_for_entries(30 << 20));
        unread.set(90 << 20);
        assert!(budget.response_allowance(0).is_some_and(|bytes| bytes <= SMALL_BYTES));
    }

    #[test]
    fn entries_wait_at_the_leader_only_near_the_limit() {
        let budget = Budget::of(Process { resident: || Some(210 << 20), ..Process::default() }, 260 << 20);
        assert!(!budget.delays_entries());
        budget.resize(256 << 20, 0);
        assert!(budget.delays_entries() && budget.count(Action::Delayed) == 1);
    }

    #[test]
    fn requests_get_only_the_memory_that_unread_responses_leave() {
        let budget = Budget::of(Process { resident: || Some(220 << 20), ..Process::default() }, 256 << 20);
        let (_unread, mut requests) =
            (budget.charge(Use::Responses, 170 << 20), budget.charge(Use::Requests, 20 << 20));
        assert!(budget.admits_requests(1 << 20));
        requests.set(21 << 20);
        assert!(!budget.admits_requests(1 << 20) && budget.admits_requests(SMALL_BYTES));
    }
}
