//! The client side of etcd's API: endpoints and their connections, TLS, retries, auth tokens, watches, leases, locks.
//!
//! Must not know: the files of a member, how a server handles a request, how results are displayed.
//!
//! Everything runs on the caller's tokio runtime; a current-thread one is enough. Each call gets its deadline
//! from the caller ([`Context`]). By default there is none.
//!
//! Reading order: [`Config`] and [`Client`] (`client.rs`), one call with its retries (`call.rs`, `encoded.rs`). Then the
//! layers below a call: `pool.rs` (chooses a connection), `connection.rs` (opens one), `proxy.rs`, `tcp.rs` (hosts
//! with several addresses), `lookup.rs`, `endpoint.rs`, `tls.rs`. Then the layers above: `watch.rs`, `lease.rs`,
//! `concurrency.rs`, `monitor.rs`. Independent of these are `http.rs` (HTTP/1.1 requests), `page.rs` (a member's
//! HTTP pages), `listen.rs` (binding an address), `srv.rs` (the resolver) and `names.rs` (name lookups in static programs).

// The client waits for sockets and deadlines, so it needs a clock.
#![allow(clippy::disallowed_methods, reason = "deadlines and backoff need a clock")]

mod call;
mod client;
mod concurrency;
mod connection;
mod encoded;
mod endpoint;
mod error;
pub mod file_thread;
pub mod http;
mod lease;
pub mod listen;
pub mod lookup;
mod monitor;
pub mod names;
pub mod page;
mod pool;
pub mod probe;
pub mod proxy;
pub mod srv;
pub mod tcp;
mod tls;
mod transfers;
mod watch;

pub use call::{Context, NOT_TAKEN, REASON_TRAILER, Rpc, StreamRpc};
pub use client::{Client, Config, Credentials, Field, Log, LogLine};
pub use concurrency::{Election, Mutex, Session, observe};
pub use connection::Window;
pub use endpoint::{Endpoint, Scheme};
pub use error::Error;
pub use lease::KeepAlive;
pub use tls::Settings as TlsSettings;
pub use tonic::Streaming;
pub use watch::{Outgoing, Watch, WatchOptions};

/// The end of the range of all keys that start with `prefix`. If no such end exists, `"\0"`, which stands for
/// all following keys.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.last_mut() {
        if *last < 0xff {
            *last += 1;
            return end;
        }
        end.pop();
    }
    vec![0]
}

/// Key and range end for all keys with a prefix. The empty prefix stands for all keys.
#[must_use]
pub fn prefix_range(prefix: &[u8]) -> (Vec<u8>, Vec<u8>) {
    if prefix.is_empty() { (vec![0], vec![0]) } else { (prefix.to_vec(), prefix_end(prefix)) }
}

/// Key and range end for the arguments of a command: a prefix, all keys from one on, a range, or a single
/// key.
#[must_use]
pub fn key_range(key: &[u8], end: Option<&Vec<u8>>, prefix: bool, from_key: bool) -> (Vec<u8>, Vec<u8>) {
    match end {
        _ if prefix => prefix_range(key),
        _ if from_key && key.is_empty() => (vec![0], vec![0]),
        _ if from_key => (key.to_vec(), vec![0]),
        Some(end) => (key.to_vec(), end.clone()),
        None => (key.to_vec(), Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_prefix_range() {
        assert_eq!(prefix_end(b"a"), b"b");
        assert_eq!(prefix_end(b"a\xff"), b"b");
        assert_eq!(prefix_end(b"\xff\xff"), b"\0");
        assert_eq!(prefix_range(b""), (vec![0], vec![0]));
    }

    #[test]
    fn key_ranges_from_the_arguments_of_commands() {
        let range = |key: &str, end: Option<&Vec<u8>>, prefix, from_key| {
            key_range(key.as_bytes(), end, prefix, from_key)
        };
        let end = b"z".to_vec();
        assert_eq!(range("a", None, false, false), (b"a".to_vec(), Vec::new()));
        assert_eq!(range("a", Some(&end), false, false), (b"a".to_vec(), end));
        assert_eq!(range("a", None, true, false), (b"a".to_vec(), b"b".to_vec()));
        assert_eq!(range("a", None, false, true), (b"a".to_vec(), vec![0]));
        assert_eq!(range("", None, false, true), (vec![0], vec![0]));
        assert_eq!(range("", None, false, false), (Vec::new(), Vec::new()));
    }
}
