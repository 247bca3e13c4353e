//! The flight recorder: recent figures and events in memory, with a copy in a file of limited size.
//!
//! Must not know: clocks, threads, sockets, how a member measures anything.
//!
//! Reading order: `ring.rs` (what is kept), `record.rs` (samples and events as bytes), `recording.rs` (the copy in
//! memory), `file.rs` (the copy on disk), `sampler.rs` and `detector.rs` (samples and events from a member's state).

mod detector;
mod file;
mod record;
mod recording;
mod ring;
mod sampler;
#[cfg(test)]
mod tests;

pub use detector::{ActiveAlarm, Detector, Observation, Peer};
pub use file::{FILE_NAME, RingFile};
pub use recording::{Batch, Recording};
pub use sampler::{Sampler, Timed};
