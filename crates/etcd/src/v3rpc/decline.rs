//! Rejects the calls that a degraded member cannot serve, in the way that makes each client library use another member.
//!
//! Invariant: [`Services::decline`] makes clients repeat a call, so it is only for calls that have had no effect.

use api::Status;
use api::error::Code;
use api::methods::{Kind, Method, Right};
use client::{NOT_TAKEN, REASON_TRAILER};
use grpc::{Library, Replies};

use super::reads::Request;
use super::{Clients, Handler, Services, Waiting, method_of};
use crate::member::availability::{CHECK_INTERVAL, Degradation, is_diagnostic};

/// The debug data of a GOAWAY, which some libraries add to their error.
const REFUSAL: &str = "this etcd member is degraded; use another member, and run etcdctl doctor";

fn is_serializable_read(method: Method, message: &[u8]) -> bool {
    matches!(method, Method::KvRange | Method::KvRangeStream | Method::KvTxn)
        && Request::parse(method, message).is_ok_and(|request| match request {
            Request::Range(range) => range.serializable,
            Request::Txn(txn) => txn.is_read_only() && txn.is_serializable(),
        })
}

impl Handler<'_> {
    /// Declines a new call if the member does not serve it, and returns whether it has done so.
    pub(super) fn declines(&self, replies: &mut Replies, call: u32, method: Method, message: &[u8]) -> bool {
        let shared = &self.services.shared;
        let state = shared.published.load();
        let Some(degradation) = Degradation::of(shared, &state) else { return false };
        let is_served = degradation.serves(method)
            || (degradation.serves_serializable_reads() && is_serializable_read(method, message));
        // The member would wait in vain for the entry that has created the token.
        let lacks_token = degradation == Degradation::DiskFull
            && method.row().right != Right::None
            && state.store.auth.enabled()
            && shared.auth.awaits(&self.who).is_some_and(|index| index > state.store.applied);
        if is_served && !lacks_token {
            return false;
        }
        self.services.decline(replies, call, &degradation.status());
        true
    }
}

impl Services {
    /// Ends a call that has had no effect, so that its client repeats it on another member if there is one.
    pub(super) fn decline(&self, replies: &mut Replies, call: u32, reason: &Status) {
        let method = replies.begun(call).map(|(method, _)| method_of(method));
        let Some(method) = method.filter(|it| !is_diagnostic(*it) && self.shared.sends_clients_away()) else {
            replies.finish(call, reason.code, &reason.message);
            return;
        };
        let serves_most = self.shared.degradation() == Some(Degradation::CorruptPage);
        match (replies.library(), method.row().kind) {
            // A refusal costs the next connection, and with it the other calls of a client that has one endpoint.
            (Library::Grpc, _) if serves_most => _ = replies.finish(call, reason.code, &reason.message),
            (Library::Grpc, _) | (Library::EtcdClient, Kind::ServerStream) => replies.refuse(call, REFUSAL),
            // See isSafeRetryMutableRPC in etcd's client/v3/retry.go. Ranges and streams are repeated after any message.
            (Library::EtcdClient, Kind::Unary) if method != Method::KvRange => {
                replies.decline(call, NOT_TAKEN, REASON_TRAILER, &reason.message);
            }
            _ => _ = replies.finish(call, reason.code, &reason.message),
        }
        replies.go_away();
    }

    /// Declines a read that has failed because of this member's state. Any other error is returned.
    pub(super) fn fail_read(&self, replies: &mut Replies, call: u32, error: Status) -> Result<(), Status> {
        match self.shared.degradation() {
            // A revision or a permission may be missing only here.
            Some(full @ Degradation::DiskFull) if error != api::ErrorCode::Compacted.into() => {
                self.decline(replies, call, &full.status());
            }
            Some(_) if error.code == Code::Unavailable.number() => self.decline(replies, call, &error),
            _ => return Err(error),
        }
        Ok(())
    }

    /// Ends the open calls that the member no longer serves. A write among them may still be applied, so clients get
    /// the plain reason, after which they repeat only reads and streams.
    pub(super) fn end_unserved_calls(&mut self, clients: &mut Clients) {
        let Some(degradation) = self.shared.degradation().filter(|it| !it.serves(Method::Watch)) else {
            return;
        };
        let status = degradation.status();
        self.end_calls(clients, &status, |waiting| match waiting {
            Waiting::KeepAlive { .. } => !degradation.serves(Method::LeaseKeepAlive),
            Waiting::Health => false,
            other => other.is_endless(),
        });
        // An isolated member still applies entries, so its other calls complete.
        if degradation != Degradation::DiskFull {
            return;
        }
        // The member thread rejects the linearizable ranges that it cannot serve.
        let is_stalled = |method: u16| match method_of(method) {
            Method::KvRange | Method::KvRangeStream => false,
            method => !degradation.serves(method),
        };
        let before_ms = self.now_ms().saturating_sub(CHECK_INTERVAL.as_millis() as u64);
        for (number, client) in clients.iter_mut().filter(|(_, client)| client.connection.has_unanswered()) {
            let name = client.common_name.as_ref();
            let mut handler = Handler::new(self, &mut client.calls, *number, name, &mut client.attribution);
            client.connection.fail_calls(before_ms, is_stalled, &status.message, &mut handler);
            self.touch(*number, client);
        }
    }
}
