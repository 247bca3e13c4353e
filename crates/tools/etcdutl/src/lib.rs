//! The command line for files of a member.
//!
//! Must not know: the network, except for resolving the peer URLs of a restored member.
//!
//! Reading order: [`command`] (one file per command), then the modules that do their work: `inspect/`
//! and `recovery/`. Restores are in the `datadir` crate.

// A command line tool may wait and measure time.
#![allow(clippy::disallowed_methods, reason = "took = ... is printed")]

pub mod command;
mod copy;
mod inspect;
mod recovery;

pub use recovery::FINDING_IDS;
