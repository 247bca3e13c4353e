//! Every limit of the member's core in one place, with the relations between them checked at compile time.
//!
//! Where etcd has the same limit, its number is used. The other limits say what happens when they are
//! reached.

use crate::now::{MILLISECOND, SECOND};

/// Most bytes of entries in one message to another member, and of committed entries in one ready. A single
/// entry may be larger.
pub const RAFT_MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Append messages that may be in flight to one follower.
pub const RAFT_INFLIGHT_MAX: usize = 512;
/// Committed entries that apply may lag behind before proposals are answered "too many requests".
pub const APPLY_GAP_MAX: u64 = 5_000;
/// Requests that may wait for their entry to be applied; beyond it "too many requests".
pub const WAITING_MAX: usize = 1 << 16;
/// Bytes of the entries of waiting requests, and of those that followers forwarded and the next leader is to
/// have; beyond it "too many requests". More would time out, or exceed the default quota.
pub const WAITING_BYTES_MAX: u64 = 2 << 30;
/// Cost of the client requests that a member admits to raft at a time: a few milliseconds of work. Further ones wait
/// for their turn.
pub const PROPOSAL_WINDOW_BYTES: u64 = 2 << 20;
/// The most to which that window widens for members that are far apart, or that overload makes seem so.
pub const PROPOSAL_WINDOW_BYTES_MAX: u64 = 32 << 20;
/// What a request costs besides its bytes.
pub const PROPOSAL_OVERHEAD_BYTES: u32 = 2 << 10;
/// Cost of the requests that one connection gets admitted before it is the next one's turn.
pub const PROPOSAL_QUANTUM_BYTES: u32 = 32 << 10;
/// Membership changes that may wait. Beyond it those that have waited longer than other requests may are
/// answered with a time-out, and if there are none, "too many requests".
pub const CONF_QUEUE_MAX: usize = 64;
/// Reads that may wait for a read index; beyond it "too many requests".
pub const READS_MAX: usize = 1 << 16;
/// Read index requests of followers that a new leader keeps until the first commit of its term. Further ones
/// are dropped, and their senders ask again.
pub const EARLY_READS_MAX: usize = 1_024;
/// Rounds of read index that a leader may have in progress before it takes no more from followers. Further
/// requests are dropped, and their senders ask again.
pub const FOLLOWER_ROUNDS_MAX: usize = 4_096;
/// Bytes of entries handed to apply and not reported as applied. Beyond it no more entries are handed over.
pub const APPLY_CREDIT_BYTES: u64 = 64 << 20;
/// Bytes of applied entries kept in memory although every follower has them.
pub const LOG_BYTES_MAX: u64 = 64 << 20;
/// The same limit while a follower lacks them. A follower that is further behind gets a snapshot.
pub const LOG_BYTES_LAGGING_MAX: u64 = 512 << 20;
/// The same limit for the only member of a cluster. A member that joins it and needs older entries gets a
/// snapshot.
pub const LOG_BYTES_ALONE: u64 = 4 << 20;
/// Bytes of all log entries in memory. Beyond it a follower drops appends until its disk and apply have caught
/// up.
pub const LOG_BYTES_HARD_MAX: u64 = 1 << 30;
/// The in-memory log is cut in steps of this many entries, and whenever `--snapshot-count` entries were applied.
pub const LOG_CUT_STEP: u64 = 100;
/// The share of the leader's log that a learner must have to become a voter.
pub const LEARNER_READY: f64 = 0.9;
/// Estimate of the memory that an entry takes besides its data. The sums of bytes above include it.
pub const ENTRY_OVERHEAD_BYTES: u64 = 192;
/// The entries after a snapshot are kept while it is being sent to a follower, and then until the follower has
/// made no progress for this time. All that is kept stays below [`LOG_BYTES_HARD_MAX`].
pub const SNAPSHOT_RELEASE_DELAY_NS: u64 = 30 * SECOND;
/// For how long a follower keeps entries for a lagging member after a leader last reported it. This outlasts elections.
pub const LAG_REPORT_NS: u64 = 30 * SECOND;
/// Delay before a snapshot that could not be sent is tried again.
pub const SNAPSHOT_RETRY_NS: u64 = SECOND;
/// A member whose disk was full takes part again once this much space is available beyond what waits to be
/// written. Free space inside the database file counts too. It is twice the reserve of that file.
pub const ROOM_BYTES: u64 = 16 << 20;
/// Default for the largest encoded request, in bytes.
pub const REQUEST_BYTES_DEFAULT: u32 = 1_572_864;
/// Default number of log entries between two snapshots on disk.
pub const SNAPSHOT_COUNT_DEFAULT: u64 = 10_000;
/// Bytes of applied entries after which a snapshot is due, however few they are. A start loads all entries since the
/// newest snapshot into memory.
pub const SNAPSHOT_INTERVAL_BYTES: u64 = 256 << 20;
/// Default number of applied entries kept in memory for followers that lag.
pub const CATCH_UP_ENTRIES_DEFAULT: u64 = 5_000;
/// A read index request that got no answer is sent again after this time.
pub const READ_RETRY_NS: u64 = 500 * MILLISECOND;
/// Time between two searches for expired leases and due checkpoints.
pub const LEASE_SWEEP_NS: u64 = 500 * MILLISECOND;
/// Revokes of expired leases that may be proposed per second while upstream members may be present.
pub const LEASE_REVOKES_PER_SECOND: u64 = 1_000;
/// Revokes of expired leases in the batch that a sweep proposes.
pub const LEASE_REVOKES_PER_SWEEP: usize = 500;
/// Revokes in each batch between two sweeps. These follow each other without a pause, so every write waits behind one.
pub const LEASE_REVOKES_BETWEEN_SWEEPS: usize = 200;
/// Most leases that a new leader lets expire within one second.
pub const LEASE_SPREAD_PER_SECOND: usize = 750;
/// Number of leases from which on a new leader spreads their deadlines.
pub const LEASE_SPREAD_FROM: usize = 1_000;
/// Time between two checkpoints of a lease, and the shortest time to live that is worth one.
pub const LEASE_CHECKPOINT_NS: u64 = 300 * SECOND;
/// Leases in one checkpoint entry.
pub const LEASE_CHECKPOINT_BATCH: usize = 1_000;
/// How long a request about leases waits for the applied index to reach the committed index.
pub const LEASE_APPLY_WAIT_NS: u64 = SECOND;
/// Keepalives and questions about leases that may wait; beyond it "too many requests".
pub const LEASE_WAITING_MAX: usize = 1 << 16;
/// When a tick is more than this many heartbeat intervals late, a leader confirms with a quorum that it still
/// leads before it renews or revokes leases.
pub const LATE_TICKS: u64 = 3;
/// When a write to the log takes longer than this many election timeouts, the leader hands leadership to
/// another member.
pub const STALL_ELECTIONS: u64 = 2;
/// A round trip to a quorum that takes longer is a reason to look for a closer leader.
pub const FAR_RTT_NS: u64 = 10 * MILLISECOND;
/// For how many election timeouts another member must be the better leader before leadership moves to it.
pub const TRANSFER_STEADY_ELECTIONS: u64 = 2;
/// For how many election timeouts neither priority nor distance moves a leader that a transfer has installed.
pub const TRANSFER_HOLD_ELECTIONS: u64 = 600;
/// The same after the first automatic transfer that fails. Each further failure quadruples it.
pub const TRANSFER_RETRY_ELECTIONS: u64 = 5;
/// Work that a read may do on a thread that others wait for, in the units of [`mvcc::Budget`]: a fraction of a
/// millisecond. A read that needs more is done by a worker.
pub const INLINE_READ_WORK: u64 = 16 << 10;
/// Log lines of the raft library that are kept until the process takes them. Beyond it the oldest are
/// dropped.
pub const RAFT_LINES_MAX: usize = 1_024;
/// Fixed part of the time that a request may take; two election timeouts are added.
pub const REQUEST_TIMEOUT_BASE_NS: u64 = 5 * SECOND;
/// Time between two checks by the leader whether the cluster version must change.
pub const VERSION_CHECK_NS: u64 = 4 * SECOND;
/// When this many bytes of changes wait for the writer of the database file, the next batch is made at once
/// instead of after the batch interval. It is a quarter of the space that the file holds in reserve (8 MiB).
/// When the disk is full, the next batch should fit in that reserve, together with what gathered while the
/// previous one was written. A larger batch has to wait until deletions and compaction have made it smaller.
pub const FLUSH_BYTES: usize = 2 << 20;
/// Bytes of applied changes that are not in the database file yet. Beyond it, requests of this member's
/// clients wait. Commits are much faster than changes arrive, so only a stalled disk leads there.
pub const UNFLUSHED_BYTES_MAX: usize = 256 << 20;
/// The least to which a small memory lowers that limit.
const UNFLUSHED_BYTES_MIN: u64 = 5 << 20;
/// Default number of learners that a cluster may have at one time.
pub const MAX_LEARNERS_DEFAULT: usize = 1;

/// Limits on the memory that a member uses for work in progress. With little memory they are lower, and the
/// member answers "too many requests" sooner.
#[derive(Clone, Copy, Debug)]
pub struct Buffers {
    /// Instead of [`WAITING_BYTES_MAX`].
    pub waiting: u64,
    /// Instead of [`PROPOSAL_WINDOW_BYTES_MAX`].
    pub window: u64,
    /// Instead of [`UNFLUSHED_BYTES_MAX`].
    pub unflushed: usize,
    /// Instead of [`LOG_BYTES_MAX`].
    pub log: u64,
    /// Instead of [`LOG_BYTES_LAGGING_MAX`].
    pub log_lagging: u64,
    /// Instead of [`LOG_BYTES_HARD_MAX`].
    pub log_hard: u64,
    /// Instead of [`SNAPSHOT_INTERVAL_BYTES`].
    pub snapshot_interval: u64,
    /// Instead of [`APPLY_CREDIT_BYTES`].
    pub apply_credit: u64,
    /// Instead of [`INLINE_READ_WORK`], for the ranges of a transaction that writes.
    pub apply_read_work: u64,
}

impl Default for Buffers {
    fn default() -> Buffers {
        Buffers {
            waiting: WAITING_BYTES_MAX,
            window: PROPOSAL_WINDOW_BYTES_MAX,
            unflushed: UNFLUSHED_BYTES_MAX,
            log: LOG_BYTES_MAX,
            log_lagging: LOG_BYTES_LAGGING_MAX,
            log_hard: LOG_BYTES_HARD_MAX,
            snapshot_interval: SNAPSHOT_INTERVAL_BYTES,
            apply_credit: APPLY_CREDIT_BYTES,
            apply_read_work: INLINE_READ_WORK,
        }
    }
}

impl Buffers {
    /// The limits for a process that may use `memory` bytes and takes requests of up to `request` bytes.
    /// Together the buffers hold about two thirds of the memory at most, but the queue and the log always hold a few requests.
    pub fn within(memory: u64, request: u32) -> Buffers {
        let few = 2 * (u64::from(request) + RAFT_MESSAGE_BYTES_MAX);
        let part = |of: u64, full: u64| full.min((memory / of).max(few));
        let full = Buffers::default();
        Buffers {
            waiting: part(4, full.waiting),
            // A request of any size passes a window that is not full.
            window: (memory / 64).clamp(PROPOSAL_WINDOW_BYTES, full.window),
            // Apply takes an entry of any size before it pauses, and a commit copies all changes once more.
            unflushed: (memory / 32).clamp(UNFLUSHED_BYTES_MIN, full.unflushed as u64) as usize,
            log: part(16, full.log),
            log_lagging: (memory / 16).clamp(part(16, full.log), full.log_lagging),
            log_hard: part(4, full.log_hard).max(2 * few).min(full.log_hard),
            snapshot_interval: part(8, full.snapshot_interval),
            apply_credit: part(16, full.apply_credit),
            ..full
        }
    }

    /// The bytes of large requests in replication at which a member admits no further one. The shares of all members must
    /// fit into the leader's log, or it drops forwarded requests, whose clients then wait for their timeout.
    pub(crate) fn unapplied(&self, members: usize, request_bytes: usize) -> u64 {
        // Two more shares are for small requests, and for those that are repeated after an election.
        let share = self.log_hard / (members as u64 + 2);
        share.saturating_sub(request_bytes as u64).min(PROPOSAL_WINDOW_BYTES_MAX).max(self.window)
    }
}

// One message of forwarded proposals, and one request of the default size, must fit in the credit of apply.
const _: () = assert!(RAFT_MESSAGE_BYTES_MAX + (REQUEST_BYTES_DEFAULT as u64) < APPLY_CREDIT_BYTES);
// Entries handed to apply stay in the log until applied: the credit must not exceed what the log may hold.
const _: () = assert!(APPLY_CREDIT_BYTES <= LOG_BYTES_HARD_MAX);
const _: () =
    assert!(LOG_BYTES_MAX <= LOG_BYTES_LAGGING_MAX && 2 * LOG_BYTES_LAGGING_MAX <= LOG_BYTES_HARD_MAX);
// The admitted requests of all members are in the leader's log.
const _: () = assert!(16 * PROPOSAL_WINDOW_BYTES_MAX <= LOG_BYTES_HARD_MAX);
// Catch-up entries are what remains after a cut: the cut step must be smaller, or nothing would ever remain.
const _: () =
    assert!(LOG_CUT_STEP < CATCH_UP_ENTRIES_DEFAULT && CATCH_UP_ENTRIES_DEFAULT < SNAPSHOT_COUNT_DEFAULT);
// All sweeps of a second together stay within the rate of revokes.
const _: () = assert!(LEASE_REVOKES_PER_SWEEP as u64 * (SECOND / LEASE_SWEEP_NS) <= LEASE_REVOKES_PER_SECOND);
// Spread leases leave room in the revoke rate for ordinary ones.
const _: () = assert!((LEASE_SPREAD_PER_SECOND as u64) < LEASE_REVOKES_PER_SECOND);
// A lost read must be asked again well before its request times out.
const _: () = assert!(READ_RETRY_NS * 4 < REQUEST_TIMEOUT_BASE_NS);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_follow_the_memory_and_keep_their_order() {
        for request in [REQUEST_BYTES_DEFAULT, 100 << 20] {
            for memory in [64 << 20, 512 << 20, 4 << 30, u64::MAX] {
                let buffers = Buffers::within(memory, request);
                assert!(buffers.log <= buffers.log_hard && buffers.apply_credit <= buffers.log_hard);
                assert!(buffers.log <= buffers.log_lagging && 2 * buffers.log_lagging <= buffers.log_hard);
                assert!(buffers.log_lagging <= buffers.log.max(memory / 16));
                assert!(8 * buffers.window <= buffers.log_hard);
            }
        }
        let small = Buffers::within(512 << 20, REQUEST_BYTES_DEFAULT);
        assert_eq!((small.waiting, small.unflushed, small.log), (128 << 20, 16 << 20, 32 << 20));
        assert_eq!((small.snapshot_interval, small.window), (64 << 20, 8 << 20));
        assert_eq!(Buffers::within(u64::MAX, REQUEST_BYTES_DEFAULT).log_hard, LOG_BYTES_HARD_MAX);
        let large_requests = Buffers::within(256 << 20, 10 << 20);
        assert_eq!((large_requests.window, large_requests.unflushed), (4 << 20, 8 << 20));
        assert_eq!(Buffers::within(4 << 30, REQUEST_BYTES_DEFAULT).waiting, 1 << 30);
        assert_eq!([3, 5].map(|members| small.unapplied(members, 1 << 20) >> 20), [24, 17]);
        assert_eq!(large_requests.unapplied(3, 10 << 20), 4 << 20);
        // One request of the largest size always fits.
        assert!(Buffers::within(64 << 20, 100 << 20).waiting >= 100 << 20);
    }
}
