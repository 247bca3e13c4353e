//! Limits how much the streamed responses of one thread encode between two polls of its sockets.
//!
//! The runtime runs dozens of tasks in a row. If each of them encoded a large watch event, keepalives would wait for all.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};

/// About a millisecond of encoding.
const SLICE_BYTES: usize = 128 << 10;
/// Limits a slice whose messages turn out to be longer than the earlier ones.
const STREAMS_PER_SLICE_MAX: usize = 32;

#[derive(Default)]
struct Queue {
    spent_bytes: usize,
    /// The length of the last message predicts the next, because most streams send the same events.
    last_bytes: usize,
    is_scheduling: bool,
    /// At most one for each stream.
    waiting: VecDeque<oneshot::Sender<()>>,
    /// Locked while another thread encodes a message for one of the streams.
    offloaded: Arc<Mutex<()>>,
}

thread_local! {
    static QUEUE: RefCell<Queue> = RefCell::default();
}

/// One stream's place in the queue of its thread, which must run a `LocalSet`. A stream that is not polled delays no other.
#[derive(Default)]
pub struct Slices(Option<oneshot::Receiver<()>>);

impl Slices {
    /// Ready when the stream may encode one message.
    pub fn poll_admit(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        QUEUE.with_borrow_mut(|queue| {
            if self.0.is_none() && queue.is_scheduling {
                let (admit, admitted) = oneshot::channel();
                queue.waiting.push_back(admit);
                self.0 = Some(admitted);
            }
        });
        if let Some(admitted) = &mut self.0 {
            // Dropping the sender is the signal.
            let _closed = ready!(Pin::new(admitted).poll(cx));
            self.0 = None;
        }
        Poll::Ready(())
    }

    /// Whether the current slice is used up, so that a stream must be admitted first.
    pub fn is_crowded() -> bool {
        QUEUE.with_borrow(|queue| queue.is_scheduling)
    }

    /// Extends the slice while another thread encodes a message. Otherwise all streams would take their copy of a large
    /// event at once, and wait with it.
    pub async fn extend() -> OwnedMutexGuard<()> {
        QUEUE.with_borrow(|queue| queue.offloaded.clone()).lock_owned().await
    }

    /// Notes that a message of this length is about to be encoded.
    pub fn charge(bytes: usize) {
        QUEUE.with_borrow_mut(|queue| {
            (queue.spent_bytes, queue.last_bytes) = (queue.spent_bytes + bytes, bytes);
            if queue.spent_bytes >= SLICE_BYTES && !std::mem::replace(&mut queue.is_scheduling, true) {
                tokio::task::spawn_local(schedule());
            }
        });
    }
}

/// Admits the waiting streams in order, a slice for each poll of the sockets.
async fn schedule() {
    while Slices::is_crowded() {
        tokio::task::yield_now().await;
        drop(Slices::extend().await);
        QUEUE.with_borrow_mut(|queue| {
            let streams = (SLICE_BYTES / queue.last_bytes.max(1)).clamp(1, STREAMS_PER_SLICE_MAX);
            (queue.spent_bytes, queue.is_scheduling) = (0, !queue.waiting.is_empty());
            queue.waiting.drain(..streams.min(queue.waiting.len()));
        });
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::task::Waker;

    use super::*;

    /// With 1,000 JSON watchers, keepalives waited for 61 encodings of a deletion of 20,000 keys.
    #[tokio::test]
    async fn other_work_passes_between_long_messages_and_an_idle_stream_blocks_none() {
        let test = async {
            let (encoded, mut idle) = (Rc::new(RefCell::new(Vec::new())), Slices::default());
            Slices::charge(SLICE_BYTES);
            assert!(idle.poll_admit(&mut Context::from_waker(Waker::noop())).is_pending());
            for stream in 0..50 {
                let (encoded, mut slices) = (encoded.clone(), Slices::default());
                tokio::task::spawn_local(async move {
                    std::future::poll_fn(|cx| slices.poll_admit(cx)).await;
                    Slices::charge(SLICE_BYTES);
                    encoded.borrow_mut().push(stream);
                });
            }
            for _ in 0..200 {
                let before = encoded.borrow().len();
                tokio::task::yield_now().await;
                assert!(encoded.borrow().len() <= before + 1);
            }
            assert_eq!(*encoded.borrow(), Vec::from_iter(0..50));
            assert!(!Slices::is_crowded());
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }
}
