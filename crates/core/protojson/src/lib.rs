//! Converts between the encoded messages of the API and JSON, as Go's `protojson` does.
//!
//! What it must not know: HTTP, sockets, what a message means.
//!
//! Reading order: `read.rs` (JSON to messages), `number.rs`, `write.rs` (messages to JSON).

mod number;
pub mod parts;
pub mod read;
pub mod write;
