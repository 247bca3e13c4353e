//! Rejects the calls that a degraded member cannot serve, in the way that makes each client library use another member.
//!
//! Invariant: [`Services::decline`] makes clients repeat a call, so it is only for calls that have had no effect.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use accounting::Source;
use api::Status;
use api::error::Code;
use api::methods::{Kind, Method};
use client::{NOT_TAKEN, REASON_TRAILER};
use grpc::{Fingerprint, Library, Replies};
use transport::net::io::Stream;

use super::client::Client;
use super::reads::Request;
use super::{Clients, Handler, Services, Waiting, method_of};
use crate::member::availability::{CHECK_INTERVAL, Degradation, is_diagnostic};
use crate::member::handle::{Shared, State};

/// The debug data of a GOAWAY, which some libraries add to their error.
const REFUSAL: &str = "this etcd member is degraded; use another member, and run etcdctl doctor";

/// Limits of the wait for a client's first SETTINGS frame. Beyond them, the connection is served.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);
const GREETING_MAX_BYTES: usize = 256;

/// Whether a new HTTP/2 connection probably belongs to a client that is repeating a refused call. Appends what it reads
/// to `greeting`.
pub(super) async fn follows_refusal(shared: &Shared, stream: &Stream, greeting: &mut Vec<u8>) -> bool {
    if shared.degradation().is_none() {
        return false;
    }
    let read = async {
        while Fingerprint::of_greeting(greeting).is_none() && greeting.len() < GREETING_MAX_BYTES {
            stream.ready(true, false).await.ok()?;
            let mut chunk = [0; GREETING_MAX_BYTES];
            match stream.read(&mut chunk).ok()? {
                Some(0) => return None,
                read => greeting.extend_from_slice(&chunk[..read.unwrap_or(0)]),
            }
        }
        Fingerprint::of_greeting(greeting)
    };
    // A connection that has failed is left to the codec, which closes it.
    let Ok(Some(fingerprint)) = tokio::time::timeout(GREETING_TIMEOUT, read).await else { return false };
    shared.rejected_grpc.take(&(Source::new(stream.remote(), "").id.address, fingerprint), Instant::now())
}

fn is_serializable_read(method: Method, message: &[u8]) -> bool {
    matches!(method, Method::KvRange | Method::KvRangeStream | Method::KvTxn)
        && Request::parse(method, message).is_ok_and(|request| match request {
            Request::Range(range) => range.serializable,
            Request::Txn(txn) => txn.is_read_only() && txn.is_serializable(),
        })
}

fn needs_no_raft(waiting: &Waiting) -> bool {
    match waiting {
        Waiting::Read(read) => is_serializable_read(read.method, &read.request),
        other => matches!(other, Waiting::Queued(_) | Waiting::Running(_)),
    }
}

impl Handler<'_> {
    /// Why the member does not serve a call, if it does not.
    #[inline]
    pub(super) fn unserved(
        &self,
        state: &State,
        method: Method,
        message: &[u8],
        lacks_token: bool,
    ) -> Option<Degradation> {
        let degradation = Degradation::of(&self.services.shared, state)?;
        let is_served = degradation.serves(method)
            || (degradation.serves_serializable_reads() && is_serializable_read(method, message));
        // The member would wait in vain for the entry that has created the token.
        (!is_served || (lacks_token && degradation.is_outdated())).then_some(degradation)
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
        match (replies.library(), method.row().kind) {
            (Library::Grpc, _) | (Library::EtcdClient, Kind::ServerStream) => replies.refuse(call, REFUSAL),
            // See isSafeRetryMutableRPC in etcd's client/v3/retry.go. Ranges and streams are repeated after any message.
            (Library::EtcdClient, Kind::Unary) if method != Method::KvRange => {
                replies.decline(call, NOT_TAKEN, REASON_TRAILER, &reason.message);
            }
            _ => _ = replies.finish(call, reason.code, &reason.message),
        }
        replies.go_away();
    }

    /// Makes the next connection of a refused client fail. A client with one endpoint then fails all its calls for a second,
    /// which is too high a price while the member serves everything but one page.
    pub(super) fn record_refusal(&self, client: &mut Client) {
        if client.connection.replies().library() == Library::Grpc
            && self.shared.degradation() != Some(Degradation::CorruptPage)
        {
            let program = (client.attribution.source.id.address.clone(), client.connection.fingerprint());
            self.shared.rejected_grpc.record(&program, Instant::now());
        }
    }

    /// Declines a read that has failed because of this member's state. Any other error is returned.
    pub(super) fn fail_read(&self, replies: &mut Replies, call: u32, error: Status) -> Result<(), Status> {
        match self.shared.degradation() {
            // A revision or a permission may be missing only here.
            Some(outdated @ Degradation::Outdated { .. }) if error != api::ErrorCode::Compacted.into() => {
                self.decline(replies, call, &outdated.status());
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
        if !degradation.is_outdated() {
            return;
        }
        // The member thread rejects the linearizable ranges that it cannot serve.
        let is_stalled = |method: u16| match method_of(method) {
            Method::KvRange | Method::KvRangeStream => false,
            method => !degradation.serves(method),
        };
        let before_ms = self.now_ms().saturating_sub(CHECK_INTERVAL.as_millis() as u64);
        for (number, client) in clients.iter_mut().filter(|(_, client)| client.connection.has_unanswered()) {
            let local: BTreeSet<u32> = client
                .calls
                .iter()
                .filter(|(_, waiting)| needs_no_raft(waiting))
                .map(|(call, _)| *call)
                .collect();
            let is_stalled = |call, method| is_stalled(method) && !local.contains(&call);
            let (mut handler, codec) = client.handler(*number, self);
            codec.fail_calls(before_ms, is_stalled, &status.message, &mut handler);
            self.touch(*number, client);
        }
    }
}
