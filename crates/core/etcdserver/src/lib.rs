//! One member of a cluster as state machines: a raft lane, an apply lane, and the code that builds them from
//! a data directory.
//!
//! What it is: synchronous code. It takes one input at a time, with the time as an argument, and produces
//! effects for its driver to carry out. The same code runs in the server process and in the simulator, which
//! runs a whole cluster on one thread.
//!
//! What it must not know: sockets, threads, wall clocks, runtimes, flags, metrics exporters.
//!
//! Reading order: `effect.rs` (every input and effect of every lane), `now.rs`, `limits.rs`, `config.rs`;
//! `raft/` (the raft lane, the only place that uses the raft crate), `membership/` (members, versions,
//! downgrade), `bootstrap.rs`, `snapshot.rs` and `install.rs` (from a directory to lanes and back), `member/`
//! (joins the lanes), `version.rs`; `apply/` (what a committed entry does), `lease.rs`, `renewals.rs`, `auth/`, `side.rs`,
//! `read.rs` (what a network thread reads), `fair.rs` (queues that clients share); `space/` (staying below the quota);
//! `supervisor/` (how a member ends), with `repair/`.

pub mod apply;
pub mod auth;
pub mod bootstrap;
pub mod config;
pub mod derived;
pub mod effect;
pub mod fair;
pub mod image;
pub mod install;
pub mod lease;
pub mod limits;
pub mod member;
pub mod membership;
pub mod now;
pub mod raft;
pub mod read;
pub mod remedy;
pub mod renewals;
pub mod repair;
pub mod scrub;
pub mod side;
pub mod snapshot;
pub mod space;
pub mod supervisor;
pub mod version;

pub use config::Config;
pub use now::Now;
