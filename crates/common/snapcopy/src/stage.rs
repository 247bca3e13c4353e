//! One stage of a pipeline: a thread behind a bounded queue.
//!
//! Invariants:
//! 1. The thread ends before its queue is closed only with an error, which the next `send` or `finish` returns.
//! 2. It does not outlive its stage, so a file that is removed after a failure frees its space at once.

use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;

use disk::{Error, Result};

/// A thread that takes items of type `I`, and ends with a `T`. After an error, it must not be used again.
pub(crate) struct Stage<I, T> {
    running: Option<(SyncSender<I>, JoinHandle<Result<T>>)>,
}

impl<I: Send + 'static, T: Send + 'static> Stage<I, T> {
    /// Starts a thread that works on the file at `path`. A sender waits while `capacity` items are queued.
    pub(crate) fn start(
        name: &str,
        path: &Path,
        capacity: usize,
        work: impl FnOnce(Receiver<I>) -> Result<T> + Send + 'static,
    ) -> Result<Stage<I, T>> {
        let (queue, items) = sync_channel(capacity);
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || work(items));
        let thread = thread.map_err(|error| Error::new("start a thread for", path, error))?;
        Ok(Stage { running: Some((queue, thread)) })
    }

    pub(crate) fn send(&mut self, item: I) -> Result<()> {
        let (queue, _) = self.running.as_ref().expect("a stage is not used after an error");
        queue.send(item).map_err(|_| self.failure())
    }

    /// Returns false, and drops the item, if the queue is full.
    pub(crate) fn try_send(&mut self, item: I) -> Result<bool> {
        let (queue, _) = self.running.as_ref().expect("a stage is not used after an error");
        match queue.try_send(item) {
            Err(TrySendError::Disconnected(_)) => Err(self.failure()),
            sent => Ok(sent.is_ok()),
        }
    }

    /// Waits until all items are processed.
    pub(crate) fn finish(mut self) -> Result<T> {
        self.join()
    }

    fn failure(&mut self) -> Error {
        self.join().err().expect("only an error ends a stage early")
    }

    fn join(&mut self) -> Result<T> {
        let (queue, thread) = self.running.take().expect("a stage is not used after an error");
        drop(queue);
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl<I, T> Drop for Stage<I, T> {
    fn drop(&mut self) {
        if let Some((queue, thread)) = self.running.take() {
            drop(queue);
            // The owner is abandoning the file because of an earlier error, which is the one to report.
            drop(thread.join());
        }
    }
}
