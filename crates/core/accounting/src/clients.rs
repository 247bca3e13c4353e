//! The counters of clients. Each network thread has its own, so counting needs no atomics.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use usage::report::{self, ClientId};

use crate::written::WrittenPrefixes;

/// The most accounts of one [`Registry`].
const ACCOUNTS_MAX: usize = 1024;

/// Where a call comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    /// The client.
    pub id: ClientId,
    /// The address of its connection, with the port.
    pub remote: String,
}

impl Source {
    /// A connection on which nobody has logged in. `remote` is an IP address with a port, or `@` for a socket file.
    pub fn new(remote: String, certificate: &str) -> Source {
        let address = remote.rsplit_once(':').map_or("unix", |(host, _)| host.trim_matches(['[', ']']));
        let id = ClientId {
            user: String::new(),
            certificate: certificate.to_owned(),
            address: address.to_owned(),
        };
        Source { id, remote }
    }

    /// The same connection, for a call of this user.
    pub fn with_user(&self, user: &str) -> Source {
        Source { id: ClientId { user: user.to_owned(), ..self.id.clone() }, remote: self.remote.clone() }
    }
}

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(Cell<u64>);

impl Counter {
    /// Adds to it.
    #[inline]
    pub fn add(&self, amount: u64) {
        self.0.set(self.0.get().wrapping_add(amount));
    }
}

/// What one client has done. The fields are those of [`report::Client`].
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "documented in the report")]
pub struct Account {
    pub requests: Counter,
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
    pub work: Counter,
    pub lease_grants: Counter,
    pub lease_keepalives: Counter,
    writes: Counter,
    written: RefCell<WrittenPrefixes>,
    /// When it was last opened, on the clock of its registry.
    opened: Cell<u64>,
}

impl Account {
    /// Counts a request of `bytes` that changes this key, and perhaps others.
    #[inline]
    pub fn wrote(&self, key: &[u8], bytes: usize) {
        self.writes.add(1);
        self.written.borrow_mut().add(key, bytes as u64);
    }

    fn report(&self, id: ClientId) -> report::Client {
        report::Client {
            id,
            requests: self.requests.0.get(),
            writes: self.writes.0.get(),
            received_bytes: self.received_bytes.0.get(),
            sent_bytes: self.sent_bytes.0.get(),
            work: self.work.0.get(),
            lease_grants: self.lease_grants.0.get(),
            lease_keepalives: self.lease_keepalives.0.get(),
            written: self.written.borrow().report(),
            ..report::Client::default()
        }
    }
}

/// The accounts of one network thread. When it is full, the older accounts that nobody holds are dropped. If all are held,
/// further clients share one account.
#[derive(Debug, Default)]
pub struct Registry {
    accounts: BTreeMap<ClientId, Rc<Account>>,
    overflow: Rc<Account>,
    /// Counts the calls of [`Registry::open`].
    clock: u64,
    /// No accounts are dropped before this time, so that a full registry is not searched for every client.
    next_eviction: u64,
}

impl Registry {
    /// The account of a client.
    pub fn open(&mut self, id: &ClientId) -> Rc<Account> {
        self.clock += 1;
        if self.accounts.len() >= ACCOUNTS_MAX && self.clock >= self.next_eviction {
            self.evict();
        }
        let is_full = self.accounts.len() >= ACCOUNTS_MAX;
        let account = match self.accounts.get(id) {
            Some(account) => account,
            None if is_full => &self.overflow,
            None => self.accounts.entry(id.clone()).or_default(),
        };
        account.opened.set(self.clock);
        account.clone()
    }

    fn evict(&mut self) {
        let unused = self.accounts.values().filter(|account| Rc::strong_count(account) == 1);
        let mut times: Vec<u64> = unused.map(|account| account.opened.get()).collect();
        times.sort_unstable();
        if let Some(limit) = times.get(times.len() / 4) {
            self.accounts.retain(|_, account| Rc::strong_count(account) > 1 || account.opened.get() > *limit);
        }
        self.next_eviction = self.clock + ACCOUNTS_MAX as u64 / 16;
    }

    /// The name of the row in which a client counts.
    pub(crate) fn row_of(&self, id: &ClientId) -> ClientId {
        if self.accounts.contains_key(id) { id.clone() } else { others() }
    }

    /// The rows of all clients that have sent a request.
    pub(crate) fn report(&self) -> impl Iterator<Item = report::Client> {
        let rows = self.accounts.iter().map(|(id, account)| account.report(id.clone()));
        rows.chain([self.overflow.report(others())]).filter(|row| row.requests > 0)
    }
}

fn others() -> ClientId {
    ClientId { address: "other".to_owned(), ..ClientId::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(registry: &mut Registry, number: usize) -> Rc<Account> {
        let account = registry.open(&Source::new(format!("host{number}:1"), "").id);
        account.requests.add(1);
        account
    }

    #[test]
    fn clients_that_have_left_make_room_for_new_ones() {
        let mut registry = Registry::default();
        let _connected = request(&mut registry, 0);
        (1..10 * ACCOUNTS_MAX).for_each(|number| drop(request(&mut registry, number)));
        let addresses: Vec<String> = registry.report().map(|row| row.id.address).collect();
        assert!(addresses.len() <= ACCOUNTS_MAX);
        let has = |address: &str| addresses.iter().any(|known| known == address);
        assert!(has("host0") && has("host10239") && !has("host1") && !has("other"));
    }

    #[test]
    fn connected_clients_beyond_the_limit_share_a_row() {
        let mut registry = Registry::default();
        let _connected: Vec<_> = (0..ACCOUNTS_MAX + 7).map(|number| request(&mut registry, number)).collect();
        let last = registry.report().last().unwrap();
        assert_eq!((last.id.address.as_str(), last.requests), ("other", 7));
    }

    #[test]
    fn a_client_is_known_by_its_address_without_the_port() {
        for (remote, address) in [("10.0.0.7:4711", "10.0.0.7"), ("[::1]:4711", "::1"), ("@", "unix")] {
            assert_eq!(Source::new(remote.to_owned(), "").id.address, address);
        }
    }
}
