//! Applies the memory budget to the connections of a network thread. The `budget` crate has the policy. Reads wait for
//! memory in `offload.rs`, and the buffers of writes and of raft are `etcdserver::limits::Buffers`.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::Status;
use api::error::Code;
use budget::{
    Action, Budget, Charge, Holder, Overdraft, Pressure, SMALL_BYTES, StallDetector, TINY_BYTES, Use,
};
use etcdserver::apply::reply::Reply;
use grpc::Replies;
use grpc::limits::QUEUED_MAX_BYTES;
use telemetry::system::memory;

use super::client::Client;
use super::thread::{Connections, Thread};
use super::{Clients, Services};

/// A read leaves this fraction of memory to writes, raft and the kernel.
const RESERVE_SHARE: u64 = 32;
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// A read that has taken less is never rejected, so that paging works on a member at its limit.
const GROWTH_BYTES_MIN: u64 = 4 << 20;
const RECLAIM_INTERVAL: Duration = Duration::from_secs(1);
/// A thread logs at most one delay and one rejection in this time.
const LOG_INTERVAL_MS: u64 = 1_000;

/// Clients do not retry this code. On another member the request would fail in the same way.
pub(super) const RESPONSE_TOO_LARGE: Status = Status::fixed(
    Code::ResourceExhausted,
    "etcdserver: the response does not fit into the memory of this member; use paging (set a limit, and continue after the last key)",
);
pub(super) const TXN_RESPONSE_TOO_LARGE: Status = Status::fixed(
    Code::ResourceExhausted,
    "etcdserver: the transaction was applied, but its response does not fit into the memory of this member; read its ranges with paging",
);

fn describe(action: Action, purpose: Use) -> &'static str {
    match (action, purpose) {
        (Action::Delayed, _) => "delaying a client for lack of memory",
        (Action::Rejected, _) => "rejected a request for lack of memory",
        (_, Use::Requests) => {
            "closing a connection whose request has stopped arriving while others are rejected for lack of memory"
        }
        (_, Use::Responses) => {
            "closing a connection whose client is not reading its responses while other requests are queued"
        }
        (_, Use::Watches) => {
            "closing a watch stream whose client is not reading, because watch responses have exhausted their memory"
        }
    }
}

/// Whether the process uses more than so many eighths of its memory. This asks the kernel.
fn uses_eighths(budget: &Budget, eighths: u64) -> bool {
    memory::anonymous().is_some_and(|used| used > budget.limit() as u64 / 8 * eighths)
}

/// Whether the process is about to be killed, perhaps for memory that the budget does not know.
pub(super) fn is_critical(budget: &Budget) -> bool {
    uses_eighths(budget, 7) && {
        memory::give_back(true);
        uses_eighths(budget, 7)
    }
}

/// What the codec of one connection holds of the budget.
pub(super) struct Holdings {
    requests: Charge,
    responses: Charge,
    watches: Charge,
    /// Counters of the bytes on its socket.
    pub(super) read: u64,
    pub(super) written: u64,
}

impl Holdings {
    pub(super) fn new(budget: &Arc<Budget>) -> Holdings {
        let [requests, responses, watches] = Use::ALL.map(|purpose| budget.charge(purpose, 0));
        Holdings { requests, responses, watches, read: 0, written: 0 }
    }
}

/// A connection, or one watch stream of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HolderId {
    connection: u32,
    call: Option<u32>,
}

impl Client {
    /// Charges what is left after a write.
    #[inline]
    pub(super) fn charge_unsent(&mut self) {
        let unsent = self.connection.replies().unsent();
        self.memory.responses.set(unsent.other);
        self.memory.watches.set(unsent.paced);
    }

    /// Charges the incomplete requests, and returns whether they have grown.
    #[inline]
    pub(super) fn charge_incomplete(&mut self) -> bool {
        let before = self.memory.requests.bytes();
        self.memory.requests.set(self.connection.incomplete_bytes());
        self.memory.requests.bytes() > before
    }

    fn add_holders(&mut self, connection: u32, holders: &mut Vec<Holder<HolderId>>) {
        let (id, replies) = (HolderId { connection, call: None }, self.connection.replies());
        if let Some(share) = &self.http1 {
            // What is queued behind an idle socket waits for this thread, and not for the client.
            let busy = Use::ALL.into_iter().map(|purpose| share.holder(id, purpose)).filter(|it| it.held > 0);
            return holders.extend(busy.map(|it| Holder { held: it.held + replies.queued_bytes(), ..it }));
        }
        holders.extend(replies.paced_streams().map(|stream| Holder {
            id: HolderId { connection, call: Some(stream.call) },
            purpose: Use::Watches,
            held: stream.queued,
            transferred: stream.sent,
        }));
        if self.pipes.is_some() {
            return;
        }
        let (Holdings { read, written, .. }, unsent) = (&self.memory, replies.unsent());
        // Events that flow must not hide responses that do not.
        let sent = if replies.unpaced_bytes() > 0 { replies.unpaced_sent() } else { *written };
        // The output keeps the blocks of streams that have been closed.
        let orphaned = if replies.paced_bytes() == 0 { unsent.shared_output } else { 0 };
        holders.extend([
            Holder { id, purpose: Use::Requests, held: self.memory.requests.bytes(), transferred: *read },
            Holder { id, purpose: Use::Responses, held: unsent.other, transferred: sent },
            Holder { id, purpose: Use::Watches, held: orphaned, transferred: *written },
        ]);
    }
}

/// Everything that holds memory on a thread.
pub(super) fn holders(clients: &mut Clients) -> Vec<Holder<HolderId>> {
    let mut holders = Vec::new();
    clients.iter_mut().for_each(|(number, client)| client.add_holders(*number, &mut holders));
    holders
}

impl Services {
    /// Counts and logs what a client suffers for lack of memory.
    pub(super) fn report_shortage(&self, action: Action, purpose: Use, remote: &str) {
        let (budget, now, next_ms) = (&self.shared.budget, self.now_ms(), &self.next_log_ms[action as usize]);
        budget.record(action);
        if action == Action::Disconnected || now >= next_ms.get() {
            next_ms.set(now + LOG_INTERVAL_MS);
            let fields = [
                ("remote-addr", remote.into()),
                ("use", purpose.label().into()),
                ("used-bytes", budget.used().into()),
                ("budget-bytes", budget.capacity().into()),
            ];
            self.shared.logger.warn(describe(action, purpose), &fields);
        }
    }

    /// The largest response that a connection may get now; `None` for any size.
    #[inline]
    pub(super) fn allowance(&self, replies: &Replies) -> Option<usize> {
        let unread = replies.unpaced_bytes();
        // Such a client waits only for itself.
        self.shared.budget.response_allowance(unread).or((unread > QUEUED_MAX_BYTES).then_some(SMALL_BYTES))
    }

    /// Counts a response of this turn. Its connection is charged only after the write, and a turn can make gigabytes.
    #[inline]
    pub(super) fn count_response(&mut self, bytes: usize) {
        self.answered_bytes += bytes;
        if bytes > SMALL_BYTES || self.answered_bytes > super::kv::TURN_ANSWER_BYTES {
            self.unflushed.set(self.unflushed.bytes() + bytes);
        }
    }

    /// Whether a response that cannot wait for memory may be queued. It is dropped only to keep the process alive.
    pub(super) fn admits_response(&mut self, bytes: usize, replies: &Replies) -> bool {
        if bytes <= TINY_BYTES {
            return true;
        }
        let budget = &self.shared.budget;
        let is_admitted = budget.pressure() < Pressure::Exhausted
            || self.allowance(replies).is_none_or(|allowance| bytes <= allowance)
            || !uses_eighths(budget, 6);
        if is_admitted {
            self.count_response(bytes);
        }
        is_admitted
    }

    /// The same for the reply to a write. A deferred one holds memory outside the budget while it waits.
    pub(super) fn admits_reply(&mut self, reply: &Reply, replies: &Replies) -> bool {
        match reply {
            Reply::Deferred(_) => !(self.offload.has_bulk() && is_critical(&self.shared.budget)),
            _ => self.admits_response(reply.record_bytes(), replies),
        }
    }

    /// Rejects the incomplete requests of the connection that has most, if they exceed its allowance. Withholding
    /// flow-control credit instead would keep them from ever completing.
    pub(super) fn shed_incomplete(&mut self, clients: &mut Clients) {
        // A burst frees buffers faster than `follow_memory` would notice.
        if self.shared.budget.is_major(Use::Requests) {
            memory::set_eager_purging(true);
        }
        if !self.shared.budget.admits_requests(usize::MAX)
            && let Some((number, client)) =
                clients.iter_mut().max_by_key(|(_, it)| it.memory.requests.bytes())
            && !self.shared.budget.admits_requests(client.memory.requests.bytes())
        {
            client.reject_incomplete(*number, self);
        }
    }

    /// Takes the memory of a stalled holder, unless enough has been freed.
    pub(super) fn reclaim(&mut self, Holder { id, purpose, .. }: Holder<HolderId>, clients: &mut Clients) {
        let is_needed = self.shared.budget.is_worth_reclaiming(purpose);
        let Some(client) = clients.get_mut(&id.connection).filter(|_| is_needed) else { return };
        if purpose == Use::Requests && client.http1.is_none() {
            return client.reject_incomplete(id.connection, self);
        }
        self.report_shortage(Action::Disconnected, purpose, &client.attribution.source.remote);
        let Some(call) = id.call else { return self.turn.closed.push(id.connection) };
        let replies = client.connection.replies();
        replies.evict(call, describe(Action::Disconnected, purpose));
        self.end(self.address(id.connection, call), &mut client.calls, replies, None);
        self.touch(id.connection, client);
    }
}

impl Thread {
    /// Closes stalled streams and connections while others lack memory.
    pub(super) async fn reclaimer(self: Rc<Thread>) {
        let (shared, mut detector) =
            (self.connections.borrow().services.shared.clone(), StallDetector::default());
        loop {
            tokio::time::sleep(RECLAIM_INTERVAL).await;
            let all = || holders(&mut self.connections.borrow_mut().clients);
            for holder in detector.check(&shared.budget, shared.now_ms(), all) {
                {
                    let Connections { clients, services, .. } = &mut *self.connections.borrow_mut();
                    services.reclaim(holder, clients);
                }
                self.flush_turn();
                // The task of a JSON client must run to free its memory.
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Charges a response while a worker makes it, and stops the read before the kernel would kill the process. That goes by
/// the memory in use and not by the capacity, so that a response that fits is sent.
#[derive(Debug)]
pub(super) struct ReadGuard {
    budget: Arc<Budget>,
    copies: u64,
    /// The least memory that was in use during the read.
    lowest: Cell<u64>,
    charge: RefCell<Charge>,
    overdraft: OnceCell<Overdraft>,
    yielded: Option<Arc<AtomicUsize>>,
}

impl ReadGuard {
    /// The guard of a read whose result will be copied so many times before it is sent. A read that can be repeated has
    /// `yielded`, which gets its size if it is stopped in favor of another one.
    pub(super) fn new(budget: &Arc<Budget>, copies: u64, yielded: Option<Arc<AtomicUsize>>) -> ReadGuard {
        let (lowest, charge) = (Cell::new(u64::MAX), RefCell::new(budget.charge(Use::Responses, 0)));
        ReadGuard { budget: budget.clone(), copies, lowest, charge, overdraft: OnceCell::new(), yielded }
    }

    fn fits(&self, used: u64, bytes: u64) -> bool {
        self.lowest.update(|lowest| lowest.min(used));
        // Other reads add to the first figure, and keys that are filtered out to the second.
        let (growth, limit) = ((used - self.lowest.get()).min(bytes), self.budget.limit() as u64);
        self.charge.borrow_mut().set(((1 + self.copies) * growth) as usize);
        // `admits_response` would drop such a response anyway.
        let is_doomed = self.yielded.is_none()
            && self.budget.used().saturating_sub(self.charge.borrow().bytes()) > self.budget.capacity() / 2
            && self.budget.pressure() == Pressure::Exhausted;
        let reserve = if is_doomed { limit / 4 } else { (limit / RESERVE_SHARE).min(RESERVE_BYTES_MAX) };
        growth < GROWTH_BYTES_MIN || used + self.copies * growth <= limit - reserve
    }

    fn must_yield(&self) -> bool {
        let size = self.charge.borrow().bytes();
        let is_allowed = self.overdraft.get().is_some()
            || self.budget.response_allowance(0).is_none_or(|allowance| size <= allowance)
            || self.budget.try_overdraft(size).is_some_and(|overdraft| self.overdraft.set(overdraft).is_ok());
        let yielded = self.yielded.as_ref().filter(|_| !is_allowed);
        yielded.inspect(|yielded| yielded.store(size, Ordering::Relaxed)).is_some()
    }
}

impl mvcc::MemoryGuard for ReadGuard {
    fn allows_more(&self, bytes: u64) -> bool {
        let fits = || memory::anonymous().is_none_or(|used| self.fits(used, bytes));
        // Freed memory that the allocator keeps would hide the growth at first, and count against the read later.
        if self.lowest.get() == u64::MAX && uses_eighths(&self.budget, 2) {
            memory::give_back(true);
        }
        let has_memory = fits() || {
            memory::give_back(true);
            fits()
        };
        !self.must_yield() && has_memory
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_may_use_all_free_memory_except_for_its_copies_and_a_reserve() {
        let largest = |copies, used: u64| {
            let guard = ReadGuard::new(&Budget::new(256 << 20), copies, None);
            (0..).take_while(|growth| guard.fits((used + growth) << 20, growth << 20)).last()
        };
        assert_eq!([largest(0, 40), largest(1, 40), largest(0, 250)], [Some(208), Some(104), Some(3)]);
    }

    #[test]
    fn of_reads_that_do_not_fit_together_one_continues() {
        let budget = Budget::new(256 << 20);
        let guards = [(); 3].map(|()| ReadGuard::new(&budget, 0, Some(Arc::default())));
        assert!(guards.iter().all(|guard| guard.fits(0, 0) && guard.fits(120 << 20, 40 << 20)));
        assert_eq!(guards.each_ref().map(ReadGuard::must_yield), [false, true, true]);
        drop(guards);
        assert!(budget.used() == 0 && budget.try_overdraft(0).is_some());
        let _unread = budget.charge(Use::Responses, 100 << 20);
        assert!(budget.try_overdraft(0).is_none());
    }
}
