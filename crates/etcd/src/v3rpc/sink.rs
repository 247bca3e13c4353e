//! What the codec calls while it parses the input of a connection.

use std::sync::Arc;

use api::Status;
use api::error::Code;
use api::methods::{self, Method};
use authn::Credentials;
use grpc::{Metadata, PlainRequest, Replies};
use tokio::sync::Semaphore;
use transport::http::plain;
use transport::http::unread::Share;

use super::{Handler, Waiting, lock_queue, maintenance, method_of};
use crate::http;
use crate::mail::{Door, Mail};

/// Parts of an HTTP answer, other than gRPC, that may be queued for the client.
const PLAIN_AHEAD: usize = 4;

/// Go parses messages of a stream in another place than that of a unary call, and has other words for a
/// malformed one.
pub(super) fn on_stream(status: Status) -> Status {
    match status.message.strip_prefix("grpc: error unmarshalling request: ") {
        Some(why) => {
            Status::new(Code::Internal, format!("grpc: failed to unmarshal the received message: {why}"))
        }
        None => status,
    }
}

/// A method in the form that the codec needs.
pub(super) fn sink_method(method: Method) -> grpc::Method {
    let kind = match method.row().kind {
        methods::Kind::Unary => grpc::Kind::Unary,
        methods::Kind::ServerStream => grpc::Kind::ServerStream,
        methods::Kind::BidiStream => grpc::Kind::BidiStream,
    };
    grpc::Method { id: method as u16, kind }
}

impl grpc::Sink for Handler<'_> {
    fn method(&mut self, path: &[u8]) -> Option<grpc::Method> {
        Method::of_path(path).map(sink_method)
    }

    fn has_service(&mut self, service: &[u8]) -> bool {
        std::str::from_utf8(service).is_ok_and(methods::service_exists)
    }

    fn on_unary(&mut self, replies: &mut Replies, call: u32, method: u16, meta: &Metadata, message: &[u8]) {
        let method = method_of(method);
        self.services.call_started(self.connection, method, meta, Some(message.len()));
        self.trace(replies, call, method, meta, Some(message));
        self.who = Credentials::of(meta, self.common_name);
        self.attribute();
        self.count_request(method, message.len());
        self.audit_call(replies, call, method, message);
        self.with_leader = meta.has_leader();
        if self.declines(replies, call, method, message) {
            return;
        }
        let answer = self.admit(method.row(), meta, message).and_then(|()| {
            match self.is_held(call, method, meta.has_leader(), Some(message)) {
                true => Ok(()),
                false => self.unary(replies, call, method, message),
            }
        });
        if self.services.logs_all_calls() && (answer.is_err() || !replies.is_open(call)) {
            self.services.note_other(self.connection, call, method);
        }
        if let Err(status) = answer {
            let status = if method.row().kind == methods::Kind::Unary { status } else { on_stream(status) };
            replies.reply_status(call, status.code, &status.message);
        }
    }

    fn on_open(&mut self, replies: &mut Replies, call: u32, method: u16, meta: &Metadata) {
        let method = method_of(method);
        self.services.call_started(self.connection, method, meta, None);
        self.trace(replies, call, method, meta, None);
        self.who = Credentials::of(meta, self.common_name);
        self.attribute();
        self.count_request(method, 0);
        self.audit_call(replies, call, method, &[]);
        if self.declines(replies, call, method, &[]) {
            return;
        }
        if let Err(status) = self.admit(method.row(), meta, &[]) {
            replies.finish(call, status.code, &status.message);
            return;
        }
        if method == Method::Watch {
            replies.pace(call);
        }
        if !self.is_held(call, method, meta.has_leader(), None) {
            self.open(call, method, meta.has_leader());
        }
    }

    fn on_message(&mut self, replies: &mut Replies, call: u32, method: u16, message: &[u8]) {
        if self.connection != Door::Services.connection() {
            self.services.metrics().message_received(method_of(method), message.len());
        }
        self.services.received += 1;
        self.count_message(call, method_of(method), message.len());
        self.message(replies, call, method_of(method), message);
    }

    fn on_half_close(&mut self, replies: &mut Replies, call: u32) {
        self.decide(call);
        // A watch goes on: the client may still want events.
        match self.calls.get_mut(&call) {
            Some(Waiting::KeepAlive { renewals, .. }) => {
                renewals.end_with(Ok(()));
                self.renew(replies, call);
            }
            Some(Waiting::Held(held)) => held.half_closed(),
            _ => {}
        }
    }

    fn on_cancelled(&mut self, _replies: &mut Replies, call: u32) {
        if Waiting::is_proposed(self.calls.get(&call)) {
            let to = self.reply_to(call);
            self.services.turn.abandoned.push(to);
        }
        self.forget(call);
    }

    fn on_rejected(&mut self, method: u16, meta: &Metadata) {
        self.who = Credentials::of(meta, self.common_name);
        self.attribute();
        self.audit_rejection(method_of(method));
    }

    fn on_plain(&mut self, replies: &mut Replies, call: u32, request: &PlainRequest<'_>) {
        let Some(request) = plain::request(request) else {
            replies.plain_reply(
                call,
                400,
                &[("content-type", "text/plain; charset=utf-8")],
                "400 Bad Request".into(),
            );
            return;
        };
        if request.uri().path().ends_with("/watch") {
            replies.pace(call);
        }
        let (listener, mut gone) = lock_queue::Listener::new();
        let permits = Arc::new(Semaphore::new(PLAIN_AHEAD));
        self.calls.insert(call, Waiting::Feed(maintenance::Feed::new(&permits, Some(listener), false)));
        let (shared, thread, to) = (self.services.shared.clone(), self.services.thread, self.reply_to(call));
        let unread = Share::new(self.services.unread.clone());
        let is_named = self.common_name.is_some_and(|name| !name.is_empty());
        let port = if is_named { http::Port::NamedClient } else { http::Port::SecureClient };
        let source = self.attribution.source.clone();
        tokio::task::spawn_local(async move {
            let arrival = http::Arrival { port, thread, goes_on: None, unread: unread.clone(), source };
            let tell = |part| shared.tell_call(to, Mail::Plain(to, part));
            let answer = http::answer_plain(shared.clone(), arrival, request, &permits, &tell);
            let _client_may_go = gone
                .or(async {
                    tokio::select! {
                        () = answer => {}
                        _ = unread.stalled() => tell(plain::PlainAnswer::Evict(super::watch::EVICTED)),
                    }
                    Ok(())
                })
                .await;
        });
    }
}

impl Handler<'_> {
    /// Begins a stream.
    pub(super) fn open(&mut self, call: u32, method: Method, with_leader: bool) {
        let who = self.who.clone();
        match method {
            Method::Watch => {
                let source = self.attribution.source.clone();
                self.calls.insert(call, Waiting::Watch { with_leader, who, source, delayed: None });
                self.services.open_watches(self.connection, call);
            }
            Method::LeaseKeepAlive => {
                self.calls.insert(call, Waiting::KeepAlive { renewals: Box::default(), with_leader, who });
            }
            _ => unreachable!("{method:?} is not a bidirectional stream"),
        }
    }

    /// A message on a stream.
    pub(super) fn message(&mut self, replies: &mut Replies, call: u32, method: Method, message: &[u8]) {
        self.decide(call);
        let answer = match self.calls.get_mut(&call) {
            Some(Waiting::Held(held)) => held.push(message),
            _ => match method {
                Method::Watch => match self.postpones_watch(replies, call, message) {
                    Ok(false) => self.watch_message(replies, call, message),
                    postponed => postponed.map(drop),
                },
                Method::LeaseKeepAlive => {
                    self.keep_alive(replies, call, message);
                    Ok(())
                }
                _ => Ok(()),
            },
        };
        if let Err(status) = answer.map_err(on_stream) {
            self.forget(call);
            replies.finish(call, status.code, &status.message);
        }
    }

    pub(super) fn forget(&mut self, call: u32) {
        if let Some(Waiting::Watch { .. }) = self.calls.remove(&call) {
            self.services.watch.drop_call(self.connection, call);
            // The watch worker updates the metrics about streams and watchers.
            self.services.watch_wake.notify_one();
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use bytes::Bytes;

    use super::*;

    /// Answers each call and message with itself.
    pub(crate) struct Echo;

    impl grpc::Sink for Echo {
        fn method(&mut self, _: &[u8]) -> Option<grpc::Method> {
            None
        }
        fn has_service(&mut self, _: &[u8]) -> bool {
            false
        }
        fn on_unary(&mut self, replies: &mut Replies, call: u32, _: u16, _: &Metadata, message: &[u8]) {
            replies.reply_bytes(call, Bytes::copy_from_slice(message));
        }
        fn on_open(&mut self, _: &mut Replies, _: u32, _: u16, _: &Metadata) {}
        fn on_message(&mut self, replies: &mut Replies, call: u32, _: u16, message: &[u8]) {
            replies.send_bytes(call, Bytes::copy_from_slice(message));
        }
        fn on_half_close(&mut self, _: &mut Replies, _: u32) {}
        fn on_cancelled(&mut self, _: &mut Replies, _: u32) {}
        fn on_plain(&mut self, _: &mut Replies, _: u32, _: &PlainRequest<'_>) {}
    }
}
