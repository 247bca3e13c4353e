//! The flight recorder's part of the shared state.

use std::sync::Arc;

use parking_lot::Mutex;
use recorder::Recording;

/// The recent samples and events, which `chores/recorder.rs` adds.
#[derive(Default)]
pub(crate) struct Recorder {
    /// The lock is never held during I/O, and never taken by a thread that serves requests.
    pub(crate) recording: Arc<Mutex<Recording>>,
}
