//! Cancels watchers whose user may no longer read their keys, unless `--watch-recheck-permissions` is off.
//!
//! The check uses the name of the user and not the token, so a token that expires cancels nothing.

use std::collections::BTreeMap;

use api::error::Code;
use api::etcdserverpb as pb;
use api::{ErrorCode, Status};
use etcdserver::apply::reply::put_header;
use etcdserver::auth::{Access, AuthState, Caller};
use etcdserver::effect::Identity;
use mvcc::RangeEnd;
use mvcc::watch::{Hub, WatcherStatus};
use prost::Message;

use super::place_of;
use crate::mail::Door;
use crate::member::handle::State;
use crate::v3rpc::{Clients, Services};

/// Sent with `Unavailable`, after which clients open a new stream, with a token if they have a password, and resume.
const AUTH_ENABLED: &str = "etcdserver: authentication was enabled; log in and watch again";

/// The user of each stream that has created a watcher.
#[derive(Default)]
pub(super) struct Owners {
    by_stream: BTreeMap<u64, Owner>,
    /// The last revocation that has been checked; `None` if authentication was disabled.
    checked: Option<u64>,
}

#[derive(Default)]
struct Owner {
    /// Empty if the user is unknown.
    name: String,
    /// It has a watcher that was never checked, because authentication was disabled. Its client could not log in then.
    predates_auth: bool,
}

/// What must stop because it lacks permission.
enum Forbidden {
    Watcher {
        id: i64,
        /// It has been sent its events up to this revision, so its client may resume from there.
        sent_to: i64,
    },
    /// The whole stream, with this error.
    Stream(Status),
}

impl Owners {
    /// Notes who creates a watcher on a stream.
    pub(super) fn record(&mut self, stream: u64, identity: Option<&Identity>, auth: &AuthState) {
        let owner = self.by_stream.entry(stream).or_default();
        owner.predates_auth |= !auth.enabled();
        if let Some(identity) = identity {
            owner.name.clone_from(&identity.username);
        }
    }

    pub(super) fn remove(&mut self, stream: u64) {
        self.by_stream.remove(&stream);
    }

    /// What has lost its permission since the last call, by stream.
    fn forbidden(&mut self, hub: &Hub, auth: &AuthState) -> Vec<(u64, Forbidden)> {
        let current = auth.enabled().then(|| auth.last_revocation());
        if std::mem::replace(&mut self.checked, current) == current || current.is_none() {
            return Vec::new();
        }
        let (revision, mut forbidden) = (auth.revision(), Vec::new());
        for (stream, watchers) in hub.streams() {
            let owner = self.by_stream.entry(stream).or_default();
            let predates_auth = std::mem::take(&mut owner.predates_auth);
            let caller = Caller { name: &owner.name, revision };
            let mut denied = watchers.iter().filter(|watcher| !may_read(auth, caller, watcher));
            if predates_auth {
                // Its client may have credentials that it has not sent.
                let status = || Status::new(Code::Unavailable, AUTH_ENABLED);
                forbidden.extend(denied.next().map(|_| (stream, Forbidden::Stream(status()))));
                continue;
            }
            let before = forbidden.len();
            forbidden.extend(denied.map(|watcher| {
                let sent_to = hub.revision() - watcher.lag.cast_signed();
                (stream, Forbidden::Watcher { id: watcher.id, sent_to })
            }));
            // JSON clients such as older releases of Patroni ignore a cancellation, and would keep a stale cache.
            let is_emptied = !watchers.is_empty() && forbidden.len() - before == watchers.len();
            if is_emptied && Door::is_gateway(place_of(stream).0) {
                forbidden.push((stream, Forbidden::Stream(ErrorCode::PermissionDenied.into())));
            }
        }
        forbidden
    }
}

fn may_read(auth: &AuthState, caller: Caller<'_>, watcher: &WatcherStatus<'_>) -> bool {
    let end: &[u8] = match watcher.end {
        RangeEnd::Single => &[],
        RangeEnd::Before(end) => end,
        RangeEnd::Unbounded => &[0],
    };
    auth.check_keys(caller, Access::Read, watcher.key, end).is_ok()
}

impl Services {
    /// Must be called with a state before any of its events are sent.
    pub(super) fn cancel_forbidden(&mut self, state: &State, clients: &mut Clients) {
        let Some(owners) = &mut self.watch.owners else { return };
        for (stream, forbidden) in owners.forbidden(&self.watch.delivery.hub, &state.store.auth) {
            let (connection, call) = place_of(stream);
            let Some(client) = clients.get_mut(&connection) else { continue };
            let replies = client.connection.replies();
            self.send_pending(stream, replies);
            match forbidden {
                Forbidden::Watcher { id: watch_id, sent_to } => {
                    self.watch.delivery.hub.cancel(stream, watch_id);
                    let cancel_reason = Status::from(ErrorCode::PermissionDenied).to_string();
                    let response =
                        pb::WatchResponse { watch_id, canceled: true, cancel_reason, ..Default::default() };
                    replies.send(call, |out| {
                        put_header(out, &state.store.ids, sent_to);
                        response.encode(out).expect("a vector grows");
                    });
                }
                Forbidden::Stream(status) => {
                    self.end(self.address(connection, call), &mut client.calls, replies, Some(&status));
                }
            }
            self.touch(connection, client);
        }
    }
}
