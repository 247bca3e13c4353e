//! Makes writes wait for a read index before the NOSPACE alarm rejects them.
//!
//! The alarm rejects a write before it is proposed (`quota.rs`), so the raft log does not order the write after an
//! `alarm disarm` that has returned on another member. The read index does.

use std::sync::Arc;

use api::Status;
use api::methods::Method;
use authn::Credentials;
use bytes::Bytes;
use etcdserver::apply::alarm::NOSPACE;
use etcdserver::apply::quota;
use etcdserver::apply::request::{Put, Txn};
use etcdserver::member::Standing;
use grpc::Replies;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::rights::Task;
use super::{Handler, Waiting};
use crate::mail::Mail;

/// The memory of all waiting writes. Further ones are rejected without waiting.
const BYTES_MAX: usize = 16 << 20;
/// Each write counts at least this much, so that small ones leave most of `Shared::tasks` to other requests.
const WRITE_BYTES_MIN: usize = 16 << 10;

/// The memory budget of the waiting writes. Its clones share it.
#[derive(Clone)]
pub(super) struct AlarmBarrier(Arc<Semaphore>);

/// A write that waits for its read index.
pub(crate) struct PendingWrite {
    method: Method,
    who: Credentials,
    message: Bytes,
    _memory: OwnedSemaphorePermit,
    _wait: Task,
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
    /// Whether an alarm that may have been disarmed would reject the request. If so, the call is kept
    /// until [`Handler::pass_alarm_barrier`].
    pub(super) fn waits_at_alarm_barrier(&mut self, call: u32, method: Method, message: &[u8]) -> bool {
        let state = self.services.shared.published.load();
        if !state.store.alarms.any(NOSPACE) || state.store.reads_are_local {
            return false;
        }
        let cost = cost_of(method, message);
        if cost == 0 || self.exceeds_quota(cost) || state.standing != Standing::Room {
            return false;
        }
        let Some(memory) = self.services.memory.alarm_barrier.reserve(message.len()) else { return false };
        let (shared, to) = (self.services.shared.clone(), self.reply_to(call));
        let wait = Task::start(async move {
            // Without a read index, local state decides. The raft lane logs the failure.
            let _or_failed = tokio::time::timeout(shared.request_timeout(), shared.read_index()).await;
            shared.tell_call(to, Mail::Admitted(to));
        });
        let message = Bytes::copy_from_slice(message);
        let write = PendingWrite { method, who: self.who.clone(), message, _memory: memory, _wait: wait };
        self.calls.insert(call, Waiting::AlarmBarrier(Box::new(write)));
        true
    }

    /// Handles a write whose wait is over.
    pub(super) fn pass_alarm_barrier(&mut self, replies: &mut Replies, call: u32) -> Result<(), Status> {
        let Some(Waiting::AlarmBarrier(write)) = self.calls.remove(&call) else { return Ok(()) };
        self.act_for(write.who);
        self.audit_user(call);
        self.admit(write.method.row(), &grpc::Metadata::default(), &write.message)?;
        self.limit_and_dispatch(replies, call, write.method, &write.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_writes_are_limited_in_number_and_size() {
        let barrier = AlarmBarrier::new();
        let admitted = |bytes| Vec::from_iter(std::iter::from_fn(|| barrier.reserve(bytes))).len();
        assert_eq!([0, 1 << 20, usize::MAX].map(admitted), [1024, 16, 1]);
    }
}
