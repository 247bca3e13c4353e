//! `etcdserverpb.Lease`: grants and revokes through the log, keepalives and times from the raft lane.

use api::Status;
use api::error::{Code, ErrorCode};
use api::etcdserverpb as pb;
use api::methods::Method;
use api::wire::{Fields, Malformed, Value};
use budget::{Action, Use};
use bytes::Bytes;
use etcdserver::apply::policy::field;
use etcdserver::apply::quota::LEASE_COST;
use etcdserver::apply::reply::put_header;
use etcdserver::auth::{Access, Caller};
use etcdserver::effect::{LeaseQuestion, LeaseTimes, Renewal};
use etcdserver::read;
use grpc::Replies;
use prost::Message;
use telemetry::tracing;

use super::client::Client;
use super::{Clients, Handler, Services, Waiting, on_stream};
use crate::member::handle::State;

/// While more than this is queued for a stream of keepalives, its client is not reading the answers, and no
/// more are made. It must be more than the codec reports as drained.
const ANSWERS_MAX_BYTES: usize = 64 << 10;

impl Handler<'_> {
    pub(super) fn lease_grant(&mut self, state: &State, call: u32, message: &[u8]) -> Result<(), Status> {
        let mut request: pb::LeaseGrantRequest = api::wire::decode(Bytes::copy_from_slice(message))?;
        if request.id == 0 {
            request.id = self.services.shared.request_ids.next_lease();
            self.trace_lease(call, request.id);
        }
        let proposal = self.proposal(call, field::LEASE_GRANT, request.encode_to_vec().into())?;
        self.propose_at_cost(state, LEASE_COST, call, proposal, 0)
    }

    pub(super) fn lease_revoke(&mut self, call: u32, message: &[u8]) -> Result<(), Status> {
        let request: pb::LeaseRevokeRequest = api::wire::decode(Bytes::copy_from_slice(message))?;
        self.propose(call, field::LEASE_REVOKE, request.encode_to_vec().into())?;
        self.doubt_under_alarm(call)
    }

    pub(super) fn lease_time_to_live(&mut self, call: u32, message: &[u8]) -> Result<(), Status> {
        let request: pb::LeaseTimeToLiveRequest = api::wire::decode(Bytes::copy_from_slice(message))?;
        let state = self.state();
        let identity = self.identity_in(&state, &self.who)?;
        let caller = authn::caller(identity.as_deref());
        let was_current = identity.is_some() && caller.revision >= state.store.auth.revision();
        if request.keys {
            state.store.auth.check_lease(caller, Access::Read, request.id, &state.store.leases)?;
        }
        let reply_to = self.reply_to(call);
        self.services.turn.questions.push(LeaseQuestion {
            reply_to,
            lease: Some(request.id),
            keys: request.keys,
        });
        self.calls
            .insert(call, Waiting::TimeToLive { id: request.id, keys: request.keys, identity, was_current });
        Ok(())
    }

    pub(super) fn lease_leases(&mut self, call: u32, message: &[u8]) -> Result<(), Status> {
        let _checked: pb::LeaseLeasesRequest = api::wire::decode(Bytes::copy_from_slice(message))?;
        let identity = self.identity()?;
        let reply_to = self.reply_to(call);
        self.services.turn.questions.push(LeaseQuestion { reply_to, lease: None, keys: false });
        self.calls.insert(call, Waiting::Leases(identity));
        Ok(())
    }

    /// One keepalive on a stream.
    pub(super) fn keep_alive(&mut self, replies: &mut Replies, call: u32, message: &[u8]) {
        let Some(Waiting::KeepAlive { renewals, .. }) = self.calls.get_mut(&call) else { return };
        match lease_to_renew(message) {
            Ok(lease) => renewals.push(lease),
            Err(status) => {
                self.services.metrics().receive_failures[Method::LeaseKeepAlive as usize].bump(1);
                renewals.end_with(Err(on_stream(status.into())));
            }
        }
        self.renew(replies, call);
    }

    /// Begins the keepalives of a stream for which there is room, and ends the stream after the last one.
    pub(super) fn renew(&mut self, replies: &mut Replies, call: u32) {
        while let Some(Waiting::KeepAlive { renewals, who, .. }) = self.calls.get(&call)
            && let Some(lease) = renewals.next()
            && replies.buffered(call) <= ANSWERS_MAX_BYTES
        {
            let state = self.state();
            let header = (state.store.ids, state.store.view.revision());
            let checked = self.may_renew(&state, lease, who);
            if checked.is_ok() {
                let reply_to = self.reply_to(call);
                self.services.turn.renewals.push(Renewal { reply_to, lease });
                self.trace_work(call, lease, || tracing::renewal(lease));
            }
            let Some(Waiting::KeepAlive { renewals, .. }) = self.calls.get_mut(&call) else { return };
            renewals.begin(checked.map(|()| header));
        }
        let Some(Waiting::KeepAlive { renewals, .. }) = self.calls.get_mut(&call) else { return };
        replies.hold_input(call, renewals.has_waiting());
        if let Some(end) = renewals.take_end() {
            self.calls.remove(&call);
            match end {
                Ok(()) => replies.finish(call, Code::Ok.number(), ""),
                Err(status) => replies.finish(call, status.code, &status.message),
            };
        }
    }
}

/// The lease in a `LeaseKeepAliveRequest`. Members get so many of them that they are not decoded, but read in place.
fn lease_to_renew(message: &[u8]) -> Result<i64, Malformed> {
    let mut lease = 0;
    for field in Fields::new(message) {
        let field = field?;
        if let (1, Value::Varint(id)) = (field.number, field.value) {
            lease = id.cast_signed();
        }
    }
    Ok(lease)
}

impl Services {
    pub(super) fn deliver_renewed(&mut self, renewed: Vec<(Renewal, i64)>, clients: &mut Clients) {
        for (renewal, ttl) in renewed {
            let to = renewal.reply_to;
            let Some(client) = clients.get_mut(&to.connection) else { continue };
            let Some(Waiting::KeepAlive { renewals, .. }) = client.calls.get_mut(&to.stream) else {
                continue;
            };
            renewals.answered(renewal.lease, ttl);
            let replies = client.connection.replies();
            while let Some((lease, (ids, revision), ttl)) = renewals.take_answer() {
                replies.send(to.stream, |out| {
                    put_header(out, &ids, revision);
                    api::wire::put_int(2, lease, out);
                    api::wire::put_int(3, ttl, out);
                });
                self.trace_done(to.connection, to.stream, lease);
            }
            self.go_on_with_renewals(to.connection, to.stream, client);
        }
    }

    /// Begins further keepalives of a stream that has room for their answers.
    pub(super) fn go_on_with_renewals(&mut self, connection: u32, call: u32, client: &mut Client) {
        let (mut handler, codec) = client.handler(connection, self);
        handler.renew(codec.replies(), call);
        self.touch(connection, client);
    }

    /// `leader_keys` are the keys of the lease, if another member has answered.
    pub(super) fn deliver_lease_times(
        &mut self,
        question: LeaseQuestion,
        times: LeaseTimes,
        leader_keys: Option<Vec<Bytes>>,
        clients: &mut Clients,
    ) {
        let to = question.reply_to;
        let Some(source) = clients.get(&to.connection).map(|client| client.source_of(to.stream).clone())
        else {
            return;
        };
        self.with_call(to, clients, |services, waiting, replies, call| {
            let status =
                match encode_times(&services.shared.published.load_full(), waiting, times, leader_keys) {
                    Ok(None) => return,
                    Ok(Some(response))
                        if services.admits_response(response.len(), to.connection, replies) =>
                    {
                        replies.reply_bytes(call, response.into());
                        return;
                    }
                    Ok(Some(_)) => {
                        services.report_shortage(Action::Rejected, Use::Responses, &source.remote);
                        ErrorCode::TooManyRequests.into()
                    }
                    Err(status) => status,
                };
            replies.reply_status(call, status.code, &status.message);
        });
    }
}

/// The response of `LeaseTimeToLive` or `LeaseLeases`; `None` if the call has ended.
fn encode_times(
    state: &State,
    waiting: Option<Waiting>,
    times: LeaseTimes,
    leader_keys: Option<Vec<Bytes>>,
) -> Result<Option<Vec<u8>>, Status> {
    let (store, mut out) = (&state.store, Vec::new());
    put_header(&mut out, &store.ids, store.view.revision());
    match (waiting, times) {
        (Some(Waiting::TimeToLive { id, keys, identity, was_current }), times) => {
            let (granted, left) = match times {
                LeaseTimes::One { granted, left } => (granted, left),
                // Go answers -1 for a lease that does not exist, and no error.
                LeaseTimes::None | LeaseTimes::All(_) => (0, -1),
            };
            api::wire::put_int(2, id, &mut out);
            api::wire::put_int(3, left, &mut out);
            api::wire::put_int(4, granted, &mut out);
            // A member that lags may still have the keys of a lease that the leader has revoked.
            if keys && matches!(times, LeaseTimes::One { .. }) {
                // Checked again: keys may have been attached to the lease since.
                let caller = authn::caller(identity.as_deref());
                let keys = match leader_keys {
                    // This member may have caught up with changes of other users since it accepted the token.
                    Some(keys) if was_current => {
                        store.auth.readable(Caller { revision: store.auth.revision(), ..caller }, keys)?
                    }
                    Some(keys) => store.auth.readable(caller, keys)?,
                    None => read::lease_keys(store, caller, id)?,
                };
                keys.iter().for_each(|key| api::wire::put_bytes(5, key, &mut out));
            }
        }
        (Some(Waiting::Leases(identity)), LeaseTimes::All(leases)) => {
            store.auth.check_lease_list(authn::caller(identity.as_deref()), &store.leases)?;
            let mut row = Vec::new();
            for lease in leases {
                row.clear();
                api::wire::put_int(1, lease, &mut row);
                api::wire::put_message(2, &row, &mut out);
            }
        }
        _ => return Ok(None),
    }
    Ok(Some(out))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keepalive_read_in_place_is_that_of_the_decoder() {
        let request = |id| pb::LeaseKeepAliveRequest { id }.encode_to_vec();
        let (one, other) = (request(7), request(-1));
        let with = |more: &[u8]| [&one[..], more].concat();
        // A second id, an unknown field, a wrong wire type, and what is no message.
        let odd = [with(&other), with(b"\x12\x01a"), with(b"\x0a\x01a"), with(b"\x08"), with(b"\x00\x00")];
        for message in odd.into_iter().chain([request(0), request(i64::MAX), one.clone()]) {
            let decoded = api::wire::decode::<pb::LeaseKeepAliveRequest>(message.clone().into());
            assert_eq!(lease_to_renew(&message), decoded.map(|request| request.id), "{message:x?}");
        }
    }
}
