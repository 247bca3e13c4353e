//! Sends what the member thread, a worker or a task has returned for a call.

use api::Status;
use api::error::{Code, ErrorCode};
use axum::http::StatusCode;
use budget::{Action, Use};
use etcdserver::apply::reply::Reply;
use etcdserver::effect::ReplyTo;
use grpc::Replies;
use transport::http::plain::PlainAnswer;

use super::quota::{is_ahead_of_alarm, wait_for_alarm};
use super::read::offload::Offload;
use crate::mail::Done;
use crate::v3rpc::call::client::{Client, Clients};
use crate::v3rpc::call::context::Context;
use crate::v3rpc::call::decline::decline;
use crate::v3rpc::call::memory::dropped_reply_status;
use crate::v3rpc::call::waiting::Waiting;

/// Sends the result of a proposal, unless the call must wait for more.
pub(crate) fn deliver_reply(
    cx: &mut Context,
    offload: &mut Offload,
    to: ReplyTo,
    result: Result<Reply, Status>,
    clients: &mut impl Clients,
) {
    let Some(client) = clients.find_mut(to.connection) else { return };
    let waiting = client.calls.remove(&to.stream);
    let result = match (result, waiting) {
        (Ok(reply), Some(Waiting::PhysicalCompaction(revision)))
            if cx.shared.compaction_finished.load(std::sync::atomic::Ordering::Acquire) < revision =>
        {
            client.calls.insert(to.stream, Waiting::Compaction(Ok(reply), revision));
            return;
        }
        (Err(status), Some(Waiting::PhysicalCompaction(_))) if status == ErrorCode::Compacted.into() => {
            // The compaction of another caller may still be under way. This caller waits for it, too.
            let state = cx.shared.published.load();
            if state.store.compacting {
                let revision = state.store.view.compact_revision();
                client.calls.insert(to.stream, Waiting::Compaction(Err(status), revision));
                return;
            }
            Err(status)
        }
        (Ok(reply), _) if !admits_reply(cx, offload, &reply, to.connection, client.codec.replies()) => {
            cx.memory.report_shortage(Action::Rejected, Use::Responses, &client.source_of(to.stream).remote);
            Err(dropped_reply_status(&reply))
        }
        (Ok(Reply::Deferred(txn)), _) => {
            if client.codec.replies().is_open(to.stream) {
                offload.push_txn(to, txn, &mut client.calls);
            }
            return;
        }
        (_, Some(Waiting::Alarm)) => Err(ErrorCode::NoSpace.into()),
        (Err(status), None | Some(Waiting::Proposed(_))) if is_ahead_of_alarm(cx, &status) => {
            return wait_for_alarm(cx, to, &mut client.calls);
        }
        (result, _) => result,
    };
    cx.slow.note_answer(to, client, false);
    answer(cx, to.stream, result, client);
    cx.turn.touch(to.connection, client);
}

/// Whether the reply to a write may be queued. A deferred one holds memory outside the budget while it waits.
fn admits_reply(
    cx: &mut Context,
    offload: &Offload,
    reply: &Reply,
    connection: u32,
    replies: &Replies,
) -> bool {
    match reply {
        Reply::Deferred(_) => !(offload.has_bulk() && cx.shared.budget.is_critical()),
        _ => cx.memory.admits_response(reply.record_bytes(), connection, replies),
    }
}

/// Ends a unary call.
fn answer(cx: &Context, call: u32, result: Result<Reply, Status>, client: &mut Client) {
    let replies = client.codec.replies();
    match result {
        Ok(reply) => {
            let ids = cx.shared.published.load().store.ids;
            replies.reply(call, |out| reply.encode(&ids, out));
        }
        Err(status) => {
            replies.reply_status(call, status.code, &status.message);
        }
    }
}

pub(crate) fn deliver_compaction(cx: &mut Context, revision: i64, clients: &mut impl Clients) {
    for (number, client) in clients.each_mut() {
        let done: Vec<u32> = client
            .calls
            .iter()
            .filter(|(_, waiting)| matches!(waiting, Waiting::Compaction(_, at) if *at <= revision))
            .map(|(call, _)| *call)
            .collect();
        for call in done {
            let Some(Waiting::Compaction(result, _)) = client.calls.remove(&call) else { continue };
            answer(cx, call, result, client);
            cx.turn.touch(number, client);
        }
    }
}

pub(crate) fn deliver_refusals(
    cx: &mut Context,
    refused: Vec<(ReplyTo, Status)>,
    clients: &mut impl Clients,
) {
    for (to, status) in refused {
        with_call(cx, to, clients, |cx, waiting, replies, call| {
            let status = match waiting {
                // Its write may have been applied, so it is never declined.
                Some(Waiting::Alarm) => ErrorCode::NoSpace.into(),
                // The member thread returns this instead of proposing.
                _ if etcdserver::member::Absence::ALL.iter().any(|absence| status == absence.status()) => {
                    return decline(&cx.shared, replies, call, &status);
                }
                _ => status,
            };
            replies.reply_status(call, status.code, &status.message);
        });
    }
}

/// Takes a call out of the table of waiting calls and lets `act` answer it. Does nothing if the
/// connection is gone.
pub(super) fn with_call(
    cx: &mut Context,
    to: ReplyTo,
    clients: &mut impl Clients,
    act: impl FnOnce(&mut Context, Option<Waiting>, &mut Replies, u32),
) {
    let Some(client) = clients.find_mut(to.connection) else { return };
    let waiting = client.calls.remove(&to.stream);
    cx.slow.note_answer(to, client, true);
    act(cx, waiting, client.codec.replies(), to.stream);
    cx.turn.touch(to.connection, client);
}

/// Sends a part of the answer to an HTTP request that is not gRPC.
pub(crate) fn deliver_plain(cx: &mut Context, to: ReplyTo, part: PlainAnswer, clients: &mut impl Clients) {
    let Some(client) = clients.find_mut(to.connection) else { return };
    let replies = client.codec.replies();
    match part {
        PlainAnswer::Head(status, _) => {
            if status == StatusCode::SERVICE_UNAVAILABLE && cx.shared.sends_clients_away() {
                replies.go_away();
            }
            part.tell(replies, to.stream);
        }
        PlainAnswer::Data(_) => {
            let Some(Waiting::Feed(feed)) = client.calls.get_mut(&to.stream) else { return };
            feed.sent(part.tell(replies, to.stream), &cx.shared.budget);
        }
        PlainAnswer::End => {
            client.calls.remove(&to.stream);
            part.tell(replies, to.stream);
        }
    }
    cx.turn.touch(to.connection, client);
}

pub(crate) fn deliver_done(cx: &mut Context, to: ReplyTo, done: Done, clients: &mut impl Clients) {
    let Some(client) = clients.find_mut(to.connection) else { return };
    if matches!(done, Done::Answer(_)) {
        cx.slow.note_answer(to, client, false);
    }
    let replies = client.codec.replies();
    match done {
        Done::Answer(answer) => {
            client.calls.remove(&to.stream);
            match answer {
                Ok(message) => replies.reply_bytes(to.stream, message),
                Err(status) => replies.reply_status(to.stream, status.code, &status.message),
            };
        }
        Done::Chunk(message) => {
            let Some(Waiting::Feed(feed)) = client.calls.get_mut(&to.stream) else { return };
            // A snapshot has reserved its messages, but those of an observer come when others write.
            if feed.is_endless && !cx.memory.admits_response(message.len(), to.connection, replies) {
                cx.memory.report_shortage(
                    Action::Rejected,
                    Use::Responses,
                    &client.attribution.source.remote,
                );
                client.calls.remove(&to.stream);
                cx.fail(to, replies, &ErrorCode::TooManyRequests.into());
            } else {
                feed.sent(replies.send_bytes(to.stream, message), &cx.shared.budget);
            }
        }
        Done::End(end) => {
            client.calls.remove(&to.stream);
            let status = end.err().unwrap_or(Status::fixed(Code::Ok, ""));
            replies.finish(to.stream, status.code, &status.message);
        }
    }
    cx.turn.touch(to.connection, client);
}
