//! What the responses of all network threads may take of the memory of the process. The shares of writes and of raft are
//! `etcdserver::limits::Buffers`.

use std::cell::Cell;
use std::sync::Arc;

use api::Status;
use api::error::Code;
use telemetry::system::memory;
use transport::http::unread::{Account, Pool};
use watchstream::WatchMemory;

use super::alarm_barrier::AlarmBarrier;

/// Beyond this fraction of memory in unread responses, further lists wait. A single response may be larger.
const UNREAD_SHARE: usize = 8;
const UNREAD_BYTES_MIN: usize = 32 << 20;
const UNREAD_BYTES_MAX: usize = 1 << 30;
/// Beyond this fraction of memory in incomplete requests, those of the connection that has most are rejected.
const INCOMPLETE_SHARE: usize = 4;
/// A read leaves this fraction of memory to writes, raft and the kernel.
const RESERVE_SHARE: u64 = 32;
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// A read that has taken less is never rejected, so that paging works on a member at its limit.
const GROWTH_BYTES_MIN: u64 = 4 << 20;

/// Clients do not retry this code. On another member the request would fail in the same way.
pub(super) const RESPONSE_TOO_LARGE: Status = Status::fixed(
    Code::ResourceExhausted,
    "etcdserver: the response does not fit into the memory of this member; use paging (set a limit, and continue after the last key)",
);
pub(super) const TXN_RESPONSE_TOO_LARGE: Status = Status::fixed(
    Code::ResourceExhausted,
    "etcdserver: the transaction was applied, but its response does not fit into the memory of this member; read its ranges with paging",
);

/// The budget of the process. Its clones share it.
#[derive(Clone)]
pub(crate) struct MemoryBudget {
    limit: u64,
    pub(super) responses: Arc<Pool>,
    /// Requests that have arrived only in part.
    pub(super) requests: Arc<Pool>,
    /// The same over HTTP/1. They are separate, because a gRPC connection cannot have them rejected.
    pub(super) uploads: Arc<Account>,
    pub(super) watches: Arc<WatchMemory>,
    pub(super) alarm_barrier: AlarmBarrier,
}

impl MemoryBudget {
    /// The budget of a process that may use so many bytes.
    pub(crate) fn within(limit: u64) -> MemoryBudget {
        let bytes = usize::try_from(limit).unwrap_or(usize::MAX);
        let responses = Pool::new((bytes / UNREAD_SHARE).clamp(UNREAD_BYTES_MIN, UNREAD_BYTES_MAX));
        let incomplete = (bytes / INCOMPLETE_SHARE).max(UNREAD_BYTES_MIN);
        let (requests, uploads) = (Pool::new(incomplete), Account::new(incomplete, Arc::default()));
        MemoryBudget {
            limit,
            responses,
            requests,
            uploads,
            watches: WatchMemory::within(bytes),
            alarm_barrier: AlarmBarrier::new(),
        }
    }

    /// Whether the process uses three quarters of its memory. This asks the kernel.
    pub(super) fn is_tight(&self) -> bool {
        memory::anonymous().is_some_and(|used| used > self.limit / 4 * 3)
    }

    /// The same for seven eighths.
    pub(super) fn is_critical(&self) -> bool {
        let is_over = || memory::anonymous().is_some_and(|used| used > self.limit / 8 * 7);
        is_over() && {
            memory::give_back(true);
            is_over()
        }
    }

    /// The guard of a read whose result will be copied so many times before it is sent.
    pub(super) fn guard(&self, copies: u64) -> ReadGuard {
        let ceiling = self.limit - (self.limit / RESERVE_SHARE).min(RESERVE_BYTES_MAX);
        ReadGuard { ceiling, copies, lowest: Cell::new(u64::MAX) }
    }
}

/// Stops a read before the kernel would kill the process. It goes by the memory in use and not by a fixed share, so that a
/// response that fits is sent.
#[derive(Debug)]
pub(super) struct ReadGuard {
    ceiling: u64,
    copies: u64,
    /// The least memory that was in use during the read.
    lowest: Cell<u64>,
}

impl ReadGuard {
    fn fits(&self, used: u64, bytes: u64) -> bool {
        self.lowest.update(|lowest| lowest.min(used));
        // Other reads add to the first figure, and keys that are filtered out to the second.
        let growth = (used - self.lowest.get()).min(bytes);
        growth < GROWTH_BYTES_MIN || used + self.copies * growth <= self.ceiling
    }
}

impl mvcc::MemoryGuard for ReadGuard {
    fn allows_more(&self, bytes: u64) -> bool {
        let fits = || memory::anonymous().is_none_or(|used| self.fits(used, bytes));
        // Freed memory that the allocator keeps would hide the growth at first, and count against the read later.
        if self.lowest.get() == u64::MAX && memory::anonymous().is_some_and(|used| used > self.ceiling / 4) {
            memory::give_back(true);
        }
        fits() || {
            memory::give_back(true);
            fits()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_may_use_all_free_memory_except_for_its_copies_and_a_reserve() {
        let largest = |copies, used: u64| {
            let guard = MemoryBudget::within(256 << 20).guard(copies);
            (0..).take_while(|growth| guard.fits((used + growth) << 20, growth << 20)).last()
        };
        assert_eq!([largest(0, 40), largest(1, 40), largest(0, 250)], [Some(208), Some(104), Some(3)]);
    }
}
