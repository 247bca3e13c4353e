//! Distributed tracing: the same spans as etcd's, sent to a collector over OTLP.
//!
//! Each sampled call has a span like that of etcd's gRPC library. Spans below it describe what the server
//! does for the call: a range, a proposal, a watcher, a renewal. A network thread keeps the spans of its
//! calls until they end. Then they go through a bounded queue to a thread of its own, so a slow or missing
//! collector costs spans and nothing else.
//!
//! Reading order: `context.rs` (trace contexts and sampling), `calls.rs` (open spans of a network thread),
//! `requests.rs` (names and attributes of spans), `export.rs` (sending to the collector).

mod calls;
mod context;
mod export;
mod requests;

pub use calls::CallTraces;
pub use export::{Exporter, Traces};
pub use requests::{Work, renewal, watcher};
