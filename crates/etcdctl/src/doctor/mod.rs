//! `doctor`: collects facts about a cluster and derives findings from them.
//!
//! Reading order: `facts.rs` and `finding.rs` (input and output of the rules), `collect.rs` (finds the members),
//! `connection.rs` (queries one endpoint), `pages.rs` and `metrics.rs` (what a member reports without a login),
//! `settings.rs`, `command_line.rs` (the commands in remedies), `rules/` (no clock, no sockets), `report.rs`.

mod collect;
mod command_line;
mod connection;
mod facts;
mod finding;
mod metrics;
mod pages;
pub(crate) mod report;
mod rules;
mod settings;

pub(crate) use collect::collect;
pub(crate) use finding::{Kind, Severity};
pub(crate) use rules::diagnose;
