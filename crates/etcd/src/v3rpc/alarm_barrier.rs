//! Makes writes wait for a read index before the NOSPACE alarm rejects them.
//!
//! The alarm rejects a write before it is proposed (`quota.rs`), so the raft log does not order the write after an
//! `alarm disarm` that has returned on another member. The read index does.

use std::sync::Arc;

use api::methods::Method;
use authn::Credentials;
use bytes::Bytes;
use etcdserver::apply::alarm::NOSPACE;
use etcdserver::apply::quota;
use etcdserver::apply::request::{Put, Txn};
use etcdserver::effect::ReplyTo;
use etcdserver::member::Standing;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::client::Client;
use super::{Handler, Services, Waiting};

/// The memory of the writes that wait on one network thread. Further ones are rejected without waiting.
const BYTES_MAX: usize = 16 << 20;
/// Each write counts at least this much, so that small ones do not fill the queue of linearizable reads.
const WRITE_BYTES_MIN: usize = 8 << 10;

/// The memory budget of a network thread's waiting writes.
pub(super) struct AlarmBarrier(Arc<Semaphore>);

/// A write that waits for its read index.
pub(crate) struct PendingWrite {
    method: Method,
    who: Credentials,
    message: Bytes,
    _memory: OwnedSemaphorePermit,
}

impl AlarmBarrier {
    pub(super) fn new() -> AlarmBarrier {
        AlarmBarrier(Arc::new(Semaphore::new(BYTES_MAX)))
    }

    fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.0.clone().try_acquire_many_owned(bytes.clamp(WRITE_BYTES_MIN, BYTES_MAX) as u32).ok()
    }
}

/// The quota cost of a request. A malformed one has none, and its handler reports the error.
fn cost_of(method: Method, message: &[u8]) -> u64 {
    match method {
        Method::KvPut => Put::parse(message).map_or(0, |put| quota::put_cost(&put)),
        Method::KvTxn => Txn::parse(message).map_or(0, |txn| quota::txn_cost(&txn)),
        Method::LeaseGrant => quota::LEASE_COST,
        _ => 0,
    }
}

impl Handler<'_> {
    /// Whether only the alarm stands in the way of a request, and it may have been disarmed. If so, the call is kept
    /// until [`Services::pass_alarm_barrier`].
    pub(super) fn waits_at_alarm_barrier(&mut self, call: u32, method: Method, message: &[u8]) -> bool {
        let state = self.services.shared.published.load();
        if !state.store.alarms.any(NOSPACE) || state.store.reads_are_local {
            return false;
        }
        // A member that cannot catch up would only turn a clear error into a timeout.
        let can_catch_up = state.role.leader != 0 && state.standing == Standing::Room;
        let cost = cost_of(method, message);
        if !can_catch_up || cost == 0 || self.exceeds_quota(cost) {
            return false;
        }
        let Some(memory) = self.services.alarm_barrier.reserve(message.len()) else { return false };
        let (to, message) = (self.reply_to(call), Bytes::copy_from_slice(message));
        let write = PendingWrite { method, who: self.who.clone(), message, _memory: memory };
        self.calls.insert(call, Waiting::AlarmBarrier(Box::new(write)));
        self.services.turn.reads.push(to);
        true
    }
}

impl Services {
    /// Handles a write whose read index has been applied.
    pub(super) fn pass_alarm_barrier(&mut self, to: ReplyTo, write: PendingWrite, client: &mut Client) {
        let (mut handler, replies) = client.handler_for(to, self);
        handler.act_for(write.who);
        if let Err(status) = handler.limit_and_dispatch(replies, to.stream, write.method, &write.message) {
            replies.reply_status(to.stream, status.code, &status.message);
        }
        self.touch(to.connection, client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_writes_are_limited_in_number_and_size() {
        let barrier = AlarmBarrier::new();
        let admitted = |bytes| Vec::from_iter(std::iter::from_fn(|| barrier.reserve(bytes))).len();
        assert_eq!([0, 1 << 20, usize::MAX].map(admitted), [2048, 16, 1]);
    }
}
