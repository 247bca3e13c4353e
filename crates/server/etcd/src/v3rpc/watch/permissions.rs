//! `--watch-recheck-permissions`: cancels watchers whose user may no longer read their keys.
//!
//! The check uses the name of the user and not the token, so a token that expires cancels nothing.

use std::collections::BTreeMap;

use api::etcdserverpb as pb;
use api::{ErrorCode, Status};
use etcdserver::apply::reply::put_header;
use etcdserver::auth::{Access, AuthState, Caller};
use mvcc::RangeEnd;
use mvcc::watch::{Hub, WatcherStatus};
use prost::Message;

use super::place_of;
use crate::member::handle::State;
use crate::v3rpc::{Clients, Services};

/// The user of each stream that has created a watcher while authentication was enabled.
#[derive(Default)]
pub(super) struct Owners {
    names: BTreeMap<u64, String>,
    /// The auth revision of the last check; `None` if authentication was disabled.
    checked: Option<u64>,
}

/// A watcher that has lost its permission.
struct Forbidden {
    stream: u64,
    watch_id: i64,
    /// It has been sent its events up to this revision, so its client may resume from there.
    sent_to: i64,
}

impl Owners {
    pub(super) fn insert(&mut self, stream: u64, name: &str) {
        self.names.entry(stream).or_insert_with(|| name.to_owned());
    }

    pub(super) fn remove(&mut self, stream: u64) {
        self.names.remove(&stream);
    }

    /// The watchers that have lost their permission since the last call.
    fn forbidden(&mut self, hub: &Hub, auth: &AuthState) -> Vec<Forbidden> {
        let current = auth.enabled().then(|| auth.revision());
        let is_new = std::mem::replace(&mut self.checked, current) != current;
        let Some(revision) = current.filter(|_| is_new) else { return Vec::new() };
        let mut forbidden = Vec::new();
        for (stream, watchers) in hub.streams() {
            let caller = Caller { name: self.names.get(&stream).map_or("", String::as_str), revision };
            for WatcherStatus { id, key, end, lag } in watchers {
                let end: &[u8] = match end {
                    RangeEnd::Single => &[],
                    RangeEnd::Before(end) => end,
                    RangeEnd::Unbounded => &[0],
                };
                if auth.check_keys(caller, Access::Read, key, end).is_err() {
                    forbidden.push(Forbidden {
                        stream,
                        watch_id: id,
                        sent_to: hub.revision() - lag.cast_signed(),
                    });
                }
            }
        }
        forbidden
    }
}

impl Services {
    /// Must be called with a state before any of its events are sent.
    pub(super) fn cancel_forbidden(&mut self, state: &State, clients: &mut Clients) {
        let Some(owners) = &mut self.watch.owners else { return };
        for Forbidden { stream, watch_id, sent_to } in
            owners.forbidden(&self.watch.delivery.hub, &state.store.auth)
        {
            self.watch.delivery.hub.cancel(stream, watch_id);
            let (connection, call) = place_of(stream);
            let Some(client) = clients.get_mut(&connection) else { continue };
            let cancel_reason = Status::from(ErrorCode::PermissionDenied).to_string();
            let response =
                pb::WatchResponse { watch_id, canceled: true, cancel_reason, ..Default::default() };
            self.send_pending(stream, client.connection.replies());
            client.connection.replies().send(call, |out| {
                put_header(out, &state.store.ids, sent_to);
                response.encode(out).expect("a vector grows");
            });
            self.touch(connection, client);
        }
    }
}
