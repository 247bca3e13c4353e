//! Delivers the events of a watch hub to gRPC streams, in time slices and within a memory budget.
//!
//! What it must not know: sockets, threads, clocks and users. Time is counted in units of work.
//!
//! Reading order: `delivery.rs` (what is sent when), `memory.rs` (what streams may hold), `response.rs` (the bytes),
//! `pacing.rs` (how fast requests are read).

mod delivery;
mod memory;
mod overdraft;
pub mod pacing;
mod response;
#[cfg(test)]
mod tests;

pub use delivery::{Delivery, Outlook};
pub use memory::WatchMemory;
pub use response::Response;
