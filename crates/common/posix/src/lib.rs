//! What Go's runtime does for every program, and what upstream etcd's users therefore rely on.
//!
//! What it must not know: other crates, and which binary it is part of.
//!
//! Reading order: [`signals`], [`file_limit`], [`socket`], `blocking.rs`.

mod blocking;
pub mod file_limit;
pub mod signals;
pub mod socket;

pub use blocking::Blocking;
