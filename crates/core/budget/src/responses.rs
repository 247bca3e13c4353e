//! How large a response may be, and how much of it a socket may hold.

use crate::levels::Level;
use crate::{Budget, Pressure, SMALL_BYTES, TINY_BYTES, Use};

/// A client with unread responses may add one that takes this fraction of what is left, so the largest wait first.
const SPARE_SHARE: usize = 16;
/// The same for a client that has read all its responses.
const READER_SPARE_SHARE: usize = 2;
/// Responses above this fraction of the capacity wait for each other instead of taking the memory of writes.
const LARGE_RESPONSE_SHARE: usize = 6;
/// See [`Budget::socket_allowance`].
const SOCKET_SHARE: usize = 64;

/// A response that is being made.
#[derive(Clone, Copy, Debug)]
pub struct GrowingResponse {
    /// Its size so far with all its copies, which has been charged.
    pub bytes: usize,
    /// The part of that which has not been allocated yet.
    pub unallocated: usize,
    /// False for the result of a write.
    pub is_repeatable: bool,
}

impl Budget {
    /// The largest response for a client that has so many bytes unread; `None` for any size.
    #[inline]
    pub fn response_allowance(&self, unread: usize) -> Option<usize> {
        let least = match self.pressure() {
            Pressure::None => return None,
            Pressure::High => SMALL_BYTES.max(self.free() / SPARE_SHARE),
            Pressure::Exhausted => TINY_BYTES,
        };
        let spare = match unread {
            0 if self.must_leave_room_for_peers() => {
                // Readers stop one reserve earlier. One large response can use up the first figure, and must not stop
                // the pages of others.
                let left_below = |level| self.left_below(level).saturating_sub(self.reserve());
                (left_below(Level::Scarce) / READER_SPARE_SHARE)
                    .max(left_below(Level::Critical) / SPARE_SHARE)
            }
            0 => self.left_below(Level::Critical) / READER_SPARE_SHARE,
            _ => self.left_below(Level::Scarce) / SPARE_SHARE,
        };
        Some(self.allowance(unread).max(spare.saturating_sub(unread)).max(least))
    }

    /// Whether a response that exceeds its allowance and cannot wait must be dropped to keep the process alive.
    pub fn drops_response(&self, bytes: usize) -> bool {
        let level = if bytes <= SMALL_BYTES { Level::Critical } else { Level::Scarce };
        self.pressure() == Pressure::Exhausted && self.would_reach(level, 0)
    }

    /// Whether the process has the memory for a response.
    pub fn fits(&self, GrowingResponse { bytes, unallocated, is_repeatable }: GrowingResponse) -> bool {
        let others_hold_most = |used: usize| self.is_most_of_capacity(used.saturating_sub(bytes));
        if is_repeatable {
            let must_leave_room = self.must_leave_room_for_peers()
                || (bytes > self.capacity() / LARGE_RESPONSE_SHARE
                    && others_hold_most(self.used_for(Use::Responses)));
            !self.would_reach(if must_leave_room { Level::Scarce } else { Level::Full }, unallocated)
        } else if others_hold_most(self.used()) && self.pressure() == Pressure::Exhausted {
            // It would be dropped anyway.
            !self.would_reach(Level::Scarce, unallocated)
        } else {
            !self.exceeds(self.hard_ceiling().saturating_sub(unallocated))
        }
    }

    /// The unsent bytes that the socket of a new connection may hold while so many are open. cgroup v2 charges them, and
    /// unlike queued events they are neither shared nor reclaimed. The allowances form a harmonic series, so their sum
    /// stays near a tenth of the memory without changing those of older connections.
    pub fn socket_allowance(&self, connections: usize) -> usize {
        (self.limit() / SOCKET_SHARE / connections.max(1)).max(SMALL_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Process;

    #[test]
    fn a_client_whose_large_responses_wait_still_gets_smaller_ones() {
        let budget = Budget::new(512 << 20);
        let mut unread = budget.charge(Use::Responses, 0);
        while budget.response_allowance(unread.bytes()).is_none_or(|bytes| bytes >= 3 << 20) {
            unread.set(unread.bytes() + (3 << 20));
        }
        assert!(budget.response_allowance(unread.bytes()) > Some(2 << 20));
        assert_eq!(budget.pressure(), Pressure::High);
    }

    #[test]
    fn small_responses_are_dropped_last_and_socket_buffers_count() {
        let budget = Budget::of(Process { resident: || Some(180 << 20), ..Process::default() }, 256 << 20);
        let _unread = budget.charge(Use::Responses, 150 << 20);
        for (socket_mib, expected) in [(0, [false, false]), (20, [false, true]), (50, [true, true])] {
            budget.set_socket_bytes(socket_mib << 20);
            assert_eq!([2_000, 1 << 20].map(|bytes| budget.drops_response(bytes)), expected);
        }
    }

    #[test]
    fn sockets_are_bounded_only_as_far_as_the_memory_requires() {
        let [small, large] = [256 << 20, 16 << 30].map(Budget::new);
        assert!((1..=1_000).map(|open| small.socket_allowance(open)).sum::<usize>() < 50 << 20);
        assert_eq!(large.socket_allowance(64), 4 << 20);
    }
}
