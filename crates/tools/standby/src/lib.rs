//! A standby: a restore that is kept nearly finished, and can be promoted to a cluster.
//!
//! Must not know: argument parsing, exit codes, the source cluster (it reads only the repository), the layout of a
//! database. Log messages and warnings go to standard error; everything else is returned.
//!
//! Reading order: `directory.rs` (files and locks), `state.rs` (what is recorded), `source.rs` (the repository),
//! `replica.rs` (applies it), then `follow.rs` with `metrics.rs`, and `promote.rs` with `staging.rs`.

#![allow(clippy::disallowed_methods, reason = "the repository and the locks are polled")]

mod directory;
mod error;
mod follow;
mod metrics;
mod promote;
mod replica;
mod source;
mod staging;
mod state;

pub use directory::{is_being_promoted, is_standby};
pub use error::Error;
pub use follow::Follower;
pub use metrics::Metrics;
pub use promote::{
    Comparison, PromoteOptions, Promoted, check, check_request, compare, later_histories, prepare, promote,
};
pub use source::Source;
pub use state::{Hashes, Phase, Position, Problem, ProblemKind, Status};
