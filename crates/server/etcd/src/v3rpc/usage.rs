//! Attributes calls to clients, and contributes this thread's part to the usage report.

use std::rc::Rc;
use std::sync::Arc;

use accounting::{Account, Source, Summary, first_key};
use api::methods::Method;
use authn::Credentials;

use super::client::Client;
use super::reads::Request;
use super::{Clients, Handler, Services, Waiting};
use crate::member::handle::State;

/// Whose call a connection has begun last. On most connections that never changes.
pub(crate) struct Attribution {
    pub(super) source: Arc<Source>,
    pub(super) account: Rc<Account>,
    /// The credentials of the user in `source`; `None` while they have to be checked for every call.
    pub(super) checked: Option<Credentials>,
    has_calls: bool,
}

impl Attribution {
    /// Nothing is counted in the registry before the first call, which tells the user.
    pub(super) fn new(source: Arc<Source>) -> Attribution {
        Attribution { source, account: Rc::default(), checked: None, has_calls: false }
    }
}

impl Handler<'_> {
    /// Finds the client of the current call, whose credentials are in `who`.
    #[inline]
    pub(super) fn attribute(&mut self) {
        if self.attribution.checked.as_ref() != Some(&self.who) {
            self.identify_client();
        }
    }

    fn identify_client(&mut self) {
        let shared = &self.services.shared;
        let (auth, certificate) =
            (&shared.published.load().store.auth, &self.attribution.source.id.certificate);
        // The gateway does not pass a certificate on. It accepts one with a name only while authentication is disabled.
        let user = if self.who == Credentials::None && !auth.enabled() && !certificate.is_empty() {
            shared.auth.name_that_counts(Some(certificate.clone())).map(|name| name.to_string())
        } else {
            shared.auth.user_of(auth, &self.who)
        };
        // A token of another member may become known here later.
        let is_final = user.is_some() || self.who == Credentials::None;
        let attribution = &mut *self.attribution;
        let user = user.as_deref().unwrap_or_default();
        if attribution.source.id.user != user {
            attribution.source = Arc::new(attribution.source.with_user(user));
        }
        attribution.account = self.services.registry.open(&attribution.source.id);
        attribution.checked = is_final.then(|| self.who.clone());
        attribution.has_calls = true;
    }

    /// Counts a call, or a message on a stream.
    #[inline]
    pub(super) fn count_request(&self, method: Method, bytes: usize) {
        let account = &self.attribution.account;
        account.requests.add(1);
        account.received_bytes.add(bytes as u64);
        match method {
            Method::LeaseGrant => account.lease_grants.add(1),
            Method::LeaseKeepAlive => account.lease_keepalives.add(u64::from(bytes > 0)),
            _ => {}
        }
    }

    /// Counts a message on a stream, for the user who has opened the stream.
    pub(super) fn count_message(&mut self, call: u32, method: Method, bytes: usize) {
        if let Some(Waiting::Watch { who, .. } | Waiting::KeepAlive { who, .. }) = self.calls.get(&call) {
            self.act_for(who.clone());
        }
        self.count_request(method, bytes);
    }
}

impl Client {
    /// Where an open call comes from. On a connection without a socket, each has its own source.
    pub(super) fn source_of(&self, call: u32) -> &Arc<Source> {
        let pipe = self.pipes.as_ref().and_then(|pipes| pipes.open.get(&call));
        pipe.and_then(|pipe| pipe.source.get()).unwrap_or(&self.attribution.source)
    }
}

impl Services {
    /// Counts a read for the prefixes where its ranges start.
    #[inline]
    pub(super) fn count_read(&mut self, state: &State, request: &Request<'_>) {
        match request {
            Request::Range(range) => self.reads.count(state.store.view.accounts(), range.key),
            Request::Txn(txn) => self.reads.count(state.store.view.accounts(), first_key(txn)),
        }
    }

    /// Charges the work of the reads since the last charge to the client of this call.
    #[inline]
    pub(super) fn charge_work(&mut self, client: &Client, call: u32) {
        let work = std::mem::take(&mut self.work);
        match client.pipes {
            None => client.attribution.account.work.add(work),
            Some(_) => self.registry.open(&client.source_of(call).id).work.add(work),
        }
    }

    /// Adds the clients and watchers of this thread.
    pub(super) fn summarize(&self, summary: &mut Summary, clients: &Clients) {
        summary.add_clients(&self.registry);
        for client in clients.values().filter(|client| client.pipes.is_none() && client.attribution.has_calls)
        {
            summary.add_connection(&self.registry, &client.attribution.source);
        }
        self.watch.each_stream(|connection, call, watchers| {
            let waiting = clients.get(&connection).and_then(|client| client.calls.get(&call));
            if let Some(Waiting::Watch { source, .. }) = waiting {
                summary.add_watchers(&self.registry, source, watchers);
            }
        });
    }
}
