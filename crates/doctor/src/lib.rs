//! Collects facts about a running cluster, and derives findings and remedies from them. It changes nothing.
//!
//! Must not know: argument parsing, exit codes, the terminal, the files of a member.
//!
//! Reading order: `facts.rs` and `finding.rs` (input and output of the rules), `collect.rs` (finds the members),
//! `connection.rs` (queries one endpoint), `pages.rs` and `metrics.rs` (what a member reports without a login),
//! `activity.rs` (what it reports to root), `settings.rs`, `command_line.rs` (the commands in remedies), `rules/` (no
//! clock, no sockets), `report.rs`.

#![allow(clippy::disallowed_methods, reason = "deadlines and the comparison of clocks")]

mod activity;
mod collect;
mod command_line;
mod connection;
mod facts;
mod finding;
mod metrics;
mod pages;
mod report;
mod rules;
mod settings;

use std::fmt;
use std::time::Duration;

pub use command_line::GlobalFlags;
pub use finding::{Action, Finding, Kind, Remedy, Severity, Step};

/// How to reach the cluster.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    /// The endpoints to start from, TLS settings and credentials.
    pub config: &'a client::Config,
    /// How long a member may take to hash its keys.
    pub hash_timeout: Duration,
    /// Determines the flags of the `etcdctl` commands in remedies.
    pub flags: &'a GlobalFlags,
}

/// Why no check could be made. A problem with the cluster is a [`Finding`] instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// The configuration lists no endpoint.
    NoEndpoints,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::NoEndpoints => f.write_str("etcdclient: no available endpoints"),
        }
    }
}

impl std::error::Error for Error {}

/// The state of a cluster.
#[derive(Debug)]
pub struct Report {
    cluster: facts::Cluster,
    /// The worst first.
    pub findings: Vec<Finding>,
}

impl Report {
    /// The severity of the worst finding, if there is one.
    pub fn severity(&self) -> Option<Severity> {
        self.findings.iter().map(|finding| finding.severity).max()
    }

    /// The findings and their remedies, for a terminal.
    pub fn text(&self) -> String {
        report::text(&self.cluster, &self.findings)
    }

    /// One table row per finding.
    pub fn table(&self) -> String {
        report::table(&self.findings)
    }

    /// The members and the findings as one line of JSON.
    pub fn json(&self) -> String {
        report::json(&self.cluster, &self.findings)
    }
}

/// Checks the given endpoints and every member of their cluster.
///
/// # Errors
/// There is no endpoint to check.
pub async fn examine(options: Options<'_>) -> Result<Report, Error> {
    let cluster = collect::collect(options).await?;
    Ok(Report { findings: rules::diagnose(&cluster), cluster })
}
