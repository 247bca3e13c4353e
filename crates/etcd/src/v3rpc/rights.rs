//! Who makes a call, and whether the caller may make it.
//!
//! The table of methods says which permission each call needs. Permissions on keys are checked where the keys
//! are: for reads together with the read, for writes at apply. The caller is identified only after the
//! request was validated, so that a malformed request gets its own error first, as in etcd.
//!
//! A simple token that another member has given out may not be known here yet. The call is held until the
//! entry with that token is applied, which takes some milliseconds.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use api::Status;
use api::error::ErrorCode;
use api::etcdserverpb as pb;
use api::methods::{Kind, Method, Right};
use authn::Credentials;
use bytes::Bytes;
use etcdserver::auth::Access;
use etcdserver::effect::{Identity, ReplyTo};
use grpc::Replies;
use pb::alarm_request::AlarmAction;

use super::client::{Calls, Client};
use super::usage::Attribution;
use super::{Clients, Handler, Services, Waiting};
use crate::mail::Mail;
pub(super) use crate::member::caller::check;
use crate::member::change;

/// Limit of the bytes of held calls on one thread. Their clients have not proved anything yet.
const HELD_BYTES_MAX: usize = 16 << 20;
/// What a held call costs besides its messages.
const HELD_CALL_BYTES: usize = 512;

/// Bytes of the held calls of a thread.
#[derive(Clone, Default)]
pub(super) struct HeldBytes(Rc<Cell<usize>>);

/// A call whose token is not known here yet, with what its client has sent so far.
pub(crate) struct Held {
    method: Method,
    who: Credentials,
    with_leader: bool,
    messages: Vec<Bytes>,
    half_closed: bool,
    /// Waits for the token. Without it, the first message decides whether the call has to wait.
    wait: Option<Task>,
    /// The bytes that this call has added to `all`.
    bytes: usize,
    all: HeldBytes,
}

impl Held {
    /// Another message.
    pub(super) fn push(&mut self, message: &[u8]) -> Result<(), Status> {
        let bytes = message.len() + HELD_CALL_BYTES;
        let all = &self.all.0;
        if all.get() + bytes > HELD_BYTES_MAX {
            return Err(ErrorCode::InvalidAuthToken.into());
        }
        all.set(all.get() + bytes);
        self.bytes += bytes;
        self.messages.push(Bytes::copy_from_slice(message));
        Ok(())
    }

    /// The client sends no more.
    pub(super) fn half_closed(&mut self) {
        self.half_closed = true;
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.all.0.set(self.all.0.get() - self.bytes);
    }
}

/// Passes on what the client of a held stream has sent, for as long as the stream is open: any message may end it.
fn hand_over(
    replies: &mut Replies,
    call: u32,
    messages: &[Bytes],
    mut take: impl FnMut(&mut Replies, &[u8]),
) {
    for message in messages {
        if !replies.is_open(call) {
            return;
        }
        take(replies, message);
    }
}

/// A task that works for a call and ends with it.
pub(crate) struct Task(tokio::task::AbortHandle);

impl Task {
    pub(super) fn start(work: impl Future<Output = ()> + 'static) -> Task {
        Task(tokio::task::spawn_local(work).abort_handle())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<'a> Handler<'a> {
    /// A handler for the input of one connection.
    pub(crate) fn new(
        services: &'a mut Services,
        calls: &'a mut Calls,
        connection: u32,
        common_name: Option<&'a Arc<str>>,
        attribution: &'a mut Attribution,
    ) -> Handler<'a> {
        Handler {
            services,
            calls,
            connection,
            common_name,
            attribution,
            who: Credentials::None,
            with_leader: false,
        }
    }

    /// Who makes the current call; `None` for nobody, and while auth is off.
    pub(super) fn identity(&self) -> Result<Option<Arc<Identity>>, Status> {
        self.identity_of(&self.who)
    }

    pub(super) fn identity_of(&self, who: &Credentials) -> Result<Option<Arc<Identity>>, Status> {
        let shared = &self.services.shared;
        Ok(shared.auth.identify(&shared.published.load().store.auth, who)?)
    }

    /// Refuses a caller who may not make the current call, as far as that depends on the caller alone.
    pub(super) fn authorize(&self, method: Method, message: &[u8]) -> Result<(), Status> {
        let right = match method.row().right {
            Right::Keys | Right::None | Right::GoodToken | Right::OwnUser | Right::OwnRole | Right::Parts => {
                return Ok(());
            }
            // Users and roles are changed through the log, and the permission for that is checked at apply.
            Right::Root if super::auth::is_auth(method) => return Ok(()),
            // This is checked together with the read: until then a member that lags may not know whether auth is on.
            Right::User if method == Method::MemberList => return Ok(()),
            Right::RootToChange => {
                let request: pb::AlarmRequest = api::wire::decode(Bytes::copy_from_slice(message))?;
                if request.action == AlarmAction::Get as i32 { Right::User } else { Right::Root }
            }
            right => right,
        };
        // etcd checks the URLs before the permission.
        if method == Method::MemberAdd {
            let request: pb::MemberAddRequest = api::wire::decode(Bytes::copy_from_slice(message))?;
            change::checked_urls(&request.peer_ur_ls)?;
        }
        check(&self.services.shared, &self.who, right == Right::Root).map(drop)
    }

    /// Checks that the caller may renew a lease, which takes write permission for all its keys.
    pub(super) fn may_renew(&self, lease: i64, who: &Credentials) -> Result<(), Status> {
        let state = self.services.shared.published.load();
        if !state.store.auth.enabled() {
            return Ok(());
        }
        let identity = self.identity_of(who)?.ok_or(ErrorCode::UserEmpty)?;
        let caller = authn::caller(Some(&identity));
        Ok(state.store.auth.check_lease(caller, Access::Write, lease, &state.store.leases)?)
    }

    /// Holds a call if its token may become known later, and returns whether it does. `message` is that of a
    /// unary call. While auth is off, tokens do not matter. For a stream this may have changed by its first
    /// message, so the question is asked again then.
    pub(super) fn is_held(
        &mut self,
        call: u32,
        method: Method,
        with_leader: bool,
        message: Option<&[u8]>,
    ) -> bool {
        let shared = &self.services.shared;
        let Some(index) = shared.auth.awaits(&self.who) else { return false };
        let state = shared.published.load();
        let (waits, is_unary) = (state.store.auth.enabled(), message.is_some());
        if index <= state.store.applied || method.row().right == Right::None || (is_unary && !waits) {
            return false;
        }
        let mut held = Held {
            method,
            who: self.who.clone(),
            with_leader,
            messages: Vec::new(),
            half_closed: false,
            wait: None,
            bytes: 0,
            all: self.services.held.clone(),
        };
        // Without room for the call, its token is checked against what is known now.
        if held.push(message.unwrap_or_default()).is_err() {
            return false;
        }
        if message.is_none() {
            held.messages.clear();
        }
        if waits {
            let (shared, to) = (shared.clone(), self.reply_to(call));
            held.wait = Some(Task::start(async move {
                shared.token_known(index).await;
                shared.tell_call(to, Mail::TokenKnown(to));
            }));
        }
        self.calls.insert(call, Waiting::Held(Box::new(held)));
        true
    }

    /// Handles the first message, or the end, of a stream that was opened while auth was off: its token may
    /// matter by now.
    pub(super) fn decide(&mut self, call: u32) {
        let (method, with_leader) = match self.calls.get(&call) {
            Some(Waiting::Held(held)) if held.wait.is_none() => (held.method, held.with_leader),
            _ => return,
        };
        if let Some(Waiting::Held(held)) = self.calls.remove(&call) {
            self.who = held.who.clone();
            self.attribute();
            self.audit_user(call);
        }
        let matters = self.services.shared.published.load().store.auth.enabled();
        if !matters || !self.is_held(call, method, with_leader, None) {
            self.open(call, method, with_leader);
        }
    }
}

impl Client {
    /// A handler that continues an open call.
    pub(super) fn handler_for<'a>(
        &'a mut self,
        to: ReplyTo,
        services: &'a mut Services,
    ) -> (Handler<'a>, &'a mut Replies) {
        if self.pipes.is_some() {
            self.attribution = Attribution::new(self.source_of(to.stream).clone());
        }
        let Client { connection, calls, common_name, attribution, .. } = self;
        (
            Handler::new(services, calls, to.connection, common_name.as_ref(), attribution),
            connection.replies(),
        )
    }
}

impl Services {
    /// Continues a held call.
    pub(super) fn release(&mut self, to: ReplyTo, clients: &mut Clients) {
        let Some(client) = clients.get_mut(&to.connection) else { return };
        let call = to.stream;
        match client.calls.remove(&call) {
            Some(Waiting::Held(mut held)) => {
                let (mut handler, replies) = client.handler_for(to, self);
                handler.who = held.who.clone();
                handler.attribute();
                handler.audit_user(call);
                handler.with_leader = held.with_leader;
                let method = held.method;
                let messages = std::mem::take(&mut held.messages);
                if method.row().kind == Kind::BidiStream {
                    handler.open(call, method, held.with_leader);
                    hand_over(replies, call, &messages, |replies, message| {
                        handler.message(replies, call, method, message);
                    });
                    if held.half_closed {
                        grpc::Sink::on_half_close(&mut handler, replies, call);
                    }
                } else if let Err(status) = handler.unary(replies, call, method, &messages[0]) {
                    replies.reply_status(call, status.code, &status.message);
                }
            }
            Some(other) => {
                client.calls.insert(call, other);
            }
            None => {}
        }
        self.touch(to.connection, client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v3rpc::sink::tests::Echo;
    use crate::v3rpc::sink_method;

    /// After a malformed message had ended a held watch, each further message made a watcher, for a caller whom nobody
    /// had checked. It stayed for as long as the process.
    #[test]
    fn a_held_stream_that_has_ended_takes_no_more_messages() {
        let mut client = grpc::Connection::inside(grpc::Settings::default(), 0);
        let method = sink_method(Method::Watch);
        let call = client.open(0, method, grpc::Metadata::default(), b"", &mut Echo).unwrap();
        let mut taken = 0;
        hand_over(client.replies(), call, &[Bytes::new(), Bytes::new()], |replies, _| {
            taken += 1;
            replies.finish(call, 13, "malformed");
        });
        assert_eq!(taken, 1);
    }

    /// The task of a cancelled call used to go on until the request would have timed out.
    #[test]
    fn a_cancelled_call_takes_its_task_and_its_bytes_with_it() {
        let runtime = telemetry::runtime::of_one_thread().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let (all, in_use) = (HeldBytes::default(), Rc::new(()));
            let by_task = in_use.clone();
            let mut held = Held {
                method: Method::KvPut,
                who: Credentials::None,
                with_leader: false,
                messages: Vec::new(),
                half_closed: false,
                wait: Some(Task::start(async move {
                    std::future::pending::<()>().await;
                    drop(by_task);
                })),
                bytes: 0,
                all: all.clone(),
            };
            held.push(b"request").unwrap();
            tokio::task::yield_now().await;
            assert_eq!((Rc::strong_count(&in_use), all.0.get()), (2, HELD_CALL_BYTES + 7));
            drop(held);
            tokio::task::yield_now().await;
            assert_eq!((Rc::strong_count(&in_use), all.0.get()), (1, 0));
        });
    }
}
