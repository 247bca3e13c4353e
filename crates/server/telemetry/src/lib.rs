//! What a process reports about itself: log messages, metrics and traces. It also has the operating system
//! facilities that these need.
//!
//! What it must not know: listeners, peers, and how a request is served.
//!
//! Reading order: `logging`, `metrics`, `tracing`, `notify.rs` (systemd), `system.rs`, `runtime.rs`.

#![allow(clippy::disallowed_methods, reason = "clocks and threads belong to the process")]
#![allow(missing_docs, reason = "fields and accessors whose names say everything have no comment")]

mod error;
pub mod logging;
pub mod metrics;
pub mod notify;
pub mod runtime;
pub mod system;
pub mod tracing;

pub use error::SetupError;
