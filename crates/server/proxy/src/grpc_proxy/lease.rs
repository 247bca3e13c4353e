//! Calls about leases: the time that they have left, and keepalives.
//!
//! For a client's stream of keepalives, the proxy has a stream of its own to the cluster. If that breaks, it
//! is opened again, at another member if need be, and keepalives without an answer are sent again. Keepalives
//! of one lease that arrive while another one is on its way share its answer.

use std::collections::BTreeMap;
use std::time::Duration;

use api::error::Code;
use api::etcdserverpb::{LeaseKeepAliveRequest, LeaseTimeToLiveRequest};
use api::{ErrorCode, Status};
use bytes::Bytes;
use client::{Context, Error, Outgoing, Streaming};
use tokio::sync::mpsc;

use super::link::{Caller, Inbox};
use super::service::{read, with_code, without_code, write};

/// Wait before a broken stream is opened again.
const RETRY_WAIT: Duration = Duration::from_millis(100);
/// Time to live of a lease that does not exist, in the answers of etcd's proxy. Members answer 0.
const GONE: i64 = -1;
/// Most leases of one stream that have a keepalive on its way; further requests wait.
const RENEWALS_MAX: usize = 1024;

pub(super) async fn time_to_live(caller: &Caller, request: LeaseTimeToLiveRequest) -> Result<Bytes, Status> {
    let mut answer = caller.client.call(request, caller.context).await.map_err(without_code)?;
    caller.proxy().namespace.leave_keys(&mut answer.keys);
    Ok(write(caller, &answer))
}

/// Keepalives on their way: for each lease, how many answers the client waits for.
type Asked = BTreeMap<i64, usize>;

/// Serves a client's stream of keepalives.
pub(super) async fn keep_alive(caller: &Caller, inbox: &Inbox) {
    let mut asked = Asked::new();
    let result = loop {
        if asked.is_empty() {
            match caller.next(inbox).await.map(|message| read::<LeaseKeepAliveRequest>(caller, message)) {
                Some(Ok(request)) => drop(asked.insert(request.id, 1)),
                Some(Err(status)) => break Err(status),
                None => break ended(),
            }
        }
        match renew(caller, inbox, &mut asked).await {
            Ok(true) => break ended(),
            Ok(false) => {}
            Err(status) if may_go_on(&status, caller.context.require_leader) => {}
            Err(status) => break Err(status),
        }
        tokio::time::sleep(RETRY_WAIT).await;
    };
    caller.finish(result);
}

/// Whether renewals go on after this error. Only a client that wants a leader is told that there is none: others wait
/// for the next one.
fn may_go_on(status: &Status, wants_leader: bool) -> bool {
    let has_no_leader = status.message == ErrorCode::NoLeader.message();
    [Code::Unavailable, Code::Internal].contains(&Code::of(status.code)) && !(has_no_leader && wants_leader)
}

/// How the stream of a client ends that sends no more, as in etcd's proxy.
fn ended() -> Result<(), Status> {
    Err(Status::new(Code::Canceled, "context canceled"))
}

/// Sends keepalives on one stream to the cluster until it breaks (`false`), or until the client has no more
/// (`true`).
async fn renew(caller: &Caller, inbox: &Inbox, asked: &mut Asked) -> Result<bool, Status> {
    let (requests, outgoing) = mpsc::channel(RENEWALS_MAX);
    for id in asked.keys() {
        requests
            .try_send(LeaseKeepAliveRequest { id: *id })
            .map_err(|_| Status::unknown("too many pending keepalives"))?;
    }
    let context = Context { require_leader: caller.context.require_leader, ..Context::none() };
    let mut answers: Streaming<_> =
        caller.client.duplex(Outgoing(outgoing), context).await.map_err(with_code)?;
    let mut is_ended = false;
    while !(is_ended && asked.is_empty()) {
        tokio::select! {
            // A request must not share an answer that had arrived before it.
            biased;
            answer = answers.message() => {
                let Some(mut answer) = answer.map_err(|status| with_code(Error::of_stream(&status)))? else { return Ok(false) };
                if answer.ttl <= 0 {
                    answer.ttl = GONE;
                }
                let encoded = write(caller, &answer);
                for _ in 0..asked.remove(&answer.id).unwrap_or(0) {
                    caller.send([encoded.clone()]);
                }
                caller.room().await;
            }
            message = caller.next(inbox), if !is_ended && asked.len() < RENEWALS_MAX => {
                let Some(message) = message else {
                    is_ended = true;
                    continue;
                };
                let LeaseKeepAliveRequest { id } = read(caller, message)?;
                let waiting = asked.entry(id).or_insert(0);
                *waiting += 1;
                // A stream that accepts no more requests counts as broken. Everything without an answer is
                // sent again on the next one.
                if *waiting == 1 && requests.try_send(LeaseKeepAliveRequest { id }).is_err() {
                    return Ok(false);
                }
            }
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stream of a client that can do without a leader ended when the cluster had none for some seconds.
    #[test]
    fn only_who_wants_a_leader_is_told_that_there_is_none() {
        let ends = |error: ErrorCode, wants_leader| !may_go_on(&Status::from(error), wants_leader);
        assert!(ends(ErrorCode::NoLeader, true) && !ends(ErrorCode::NoLeader, false));
        assert!(!ends(ErrorCode::Timeout, true));
        assert!(ends(ErrorCode::PermissionDenied, false));
    }
}
