//! The web console of etcdctl: an HTTP server on loopback that renders a cluster's state and keys as HTML.
//!
//! Must not know: argument parsing, the terminal, the files of a member, how a server handles a request.
//!
//! Everything runs on one thread. Views of the cluster's state render what background tasks have collected, so a member
//! that does not respond never delays them.
//!
//! Reading order: `server.rs` (connections), `access.rs` (who may send requests), `routes.rs`, `app.rs` (the state),
//! `params.rs` (URLs). Then the sources of data, `cluster/` and `store/`, and `action/`, the only code that changes a
//! cluster. `view/` has one file per page, built from the parts in `ui/`.

#![allow(clippy::disallowed_methods, reason = "deadlines and time axes need a clock")]

mod access;
mod action;
mod app;
mod cluster;
mod error;
mod params;
mod routes;
mod server;
mod store;
mod ui;
mod view;

use std::net::SocketAddr;
use std::time::Duration;

pub use server::{Server, StartError};

/// How to reach the cluster, and what to offer.
pub struct Options {
    /// The endpoints, TLS settings and credentials.
    pub config: client::Config,
    /// Further URLs at which members serve HTTP.
    pub http_endpoints: Vec<String>,
    /// Determines the flags of the `etcdctl` commands that the console shows.
    pub flags: doctor::GlobalFlags,
    /// A loopback address. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// How long a request to the cluster may take, except for defragmentation and snapshots.
    pub command_timeout: Duration,
    /// Whether actions can be run.
    pub allow_writes: bool,
    /// Is told if the first attempt to reach the cluster or to log in fails.
    pub warn: fn(&str),
}
