//! Checks requests against `--limits-file` before they are served or proposed.

use std::time::Duration;

use api::Status;
use api::methods::Method;
use api::v3electionpb::ProclaimRequest;
use bytes::Bytes;
use etcdserver::apply::alarm::NOSPACE;
use etcdserver::apply::request::{Put, Range, Txn};
use etcdserver::auth::{Access, Caller};
use etcdserver::effect::ReplyTo;
use limits::{CallId, Charge, Limiter, Request, Size, Space, Store, Stored, Write};

use super::call::{Call, Stage, Wait};
use super::{Handler, Services};
use crate::mail::{Door, Mail};
use crate::member::handle::{Shared, State};

/// The published state, as one user may see it.
struct UserView<'a> {
    shared: &'a Shared,
    state: &'a State,
    user: &'a str,
}

impl Store for UserView<'_> {
    fn stored(&self, key: &[u8]) -> Stored {
        let store = &self.state.store;
        let caller = Caller { name: self.user, revision: store.auth.revision() };
        match store.auth.check_keys(caller, Access::Write, key, b"") {
            Ok(()) => store.view.value_len(key).map_or(Stored::Absent, |bytes| Stored::Value(bytes as usize)),
            Err(_) => Stored::Forbidden,
        }
    }

    fn used(&self, prefix: &[u8]) -> Option<Size> {
        self.shared.usage.size_of(prefix)
    }
}

impl Handler<'_> {
    /// Pays for a call and reserves the space of its puts, or returns what it must wait for.
    #[cold]
    pub(super) fn apply_limits(
        &mut self,
        Call { id: call, method, stage, .. }: Call,
        message: &[u8],
    ) -> Result<Option<Wait>, Status> {
        let charges = with_request(method, message, |request| {
            let charges = if stage == Stage::Paid { Vec::new() } else { self.charges(request)? };
            // A write that would be rejected must not wait, or use up the allowance of others.
            self.reserve(call, method, request)?;
            let is_doomed = || {
                message.len() > self.services.shared.config.max_request_bytes as usize
                    || self.state().store.alarms.any(NOSPACE)
            };
            Ok(if !charges.is_empty() && is_doomed() { Vec::new() } else { charges })
        })?;
        Ok(self.delay(call, charges).inspect(|_| self.services.release_reservation(self.reply_to(call))))
    }

    /// Counts a request toward the rate of its client, and returns what it must wait for. A call of the lock or election
    /// service counts once, and not with each of the calls that it consists of.
    pub(super) fn charges(&self, request: Request<'_>) -> Result<Vec<Charge>, Status> {
        let shared = &self.services.shared;
        let Some(limiter) = shared.limits.as_ref().filter(|_| self.connection != Door::Services.connection())
        else {
            return Ok(Vec::new());
        };
        let (client, state) = (&self.attribution.source.id, shared.published.load());
        let view = UserView { shared, state: &state, user: &client.user };
        let rate = limiter.check_rate(client, request, &view, shared.uptime())?;
        Ok(rate.into_iter().chain(limiter.history_charges(request, &view, space(shared))).collect())
    }

    fn reserve(&self, call: u32, method: Method, request: Request<'_>) -> Result<(), Status> {
        let shared = &self.services.shared;
        let Some(limiter) = shared.limits.as_ref().filter(|_| proposes_puts(method)) else { return Ok(()) };
        let (client, state) = (&self.attribution.source.id, shared.published.load());
        let view = UserView { shared, state: &state, user: &client.user };
        // The member responds within the request timeout, unless it drops the proposal of a cancelled call.
        let expires = shared.uptime() + shared.request_timeout() + Duration::from_secs(1);
        let write = Write { call: self.services.call_id(self.reply_to(call)), request, expires };
        Ok(limiter.reserve(&write, &view, &|| client.to_string())?)
    }
}

/// Whether a call of this method proposes puts itself, rather than through further calls.
fn proposes_puts(method: Method) -> bool {
    matches!(method, Method::KvPut | Method::KvTxn)
}

/// Calls `check` if limits apply to this method.
fn with_request<T: Default>(
    method: Method,
    message: &[u8],
    check: impl FnOnce(Request<'_>) -> Result<T, Status>,
) -> Result<T, Status> {
    match method {
        Method::KvPut => check(Request::Put(&Put::parse(message)?)),
        Method::KvTxn => check(Request::Txn(&Txn::parse(message)?)),
        Method::KvRange | Method::KvRangeStream => check(Request::Range(&Range::parse(message)?)),
        Method::ElectionProclaim => {
            let request: ProclaimRequest = api::wire::decode(Bytes::copy_from_slice(message))?;
            let key = request.leader.unwrap_or_default().key;
            check(Request::Put(&Put { key: &key, value: &request.value, ..Put::default() }))
        }
        Method::Lock | Method::ElectionCampaign | Method::ElectionLeader | Method::ElectionObserve => {
            check(Request::Other)
        }
        _ => Ok(T::default()),
    }
}

pub(super) fn space(shared: &Shared) -> Space {
    let state = shared.published.load();
    Space { in_use: state.size_in_use(), quota: state.store.quota.limit() }
}

impl Services {
    fn call_id(&self, to: ReplyTo) -> CallId {
        CallId { thread: self.thread, connection: to.connection, stream: to.stream }
    }

    /// Releases the reservation of a write that is not going to be proposed.
    pub(super) fn release_reservation(&self, to: ReplyTo) {
        if let Some(limiter) = &self.shared.limits {
            limiter.release([self.call_id(to)]);
        }
    }

    /// Releases the reservations of the writes that this mail completes, even if their clients have disconnected.
    pub(super) fn release_reservations(&self, limiter: &Limiter, mail: &Mail) {
        match mail {
            Mail::Replies(replies) => limiter.release(replies.iter().map(|(to, _)| self.call_id(*to))),
            Mail::Refused(refused) => limiter.release(refused.iter().map(|(to, _)| self.call_id(*to))),
            _ => {}
        }
    }
}
