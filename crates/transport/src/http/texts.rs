//! Long texts that many HTTP streams send, such as the JSON of a watch event, are in memory once.
//!
//! When they reach their limit, connections that hold one and hardly read are closed. At twice the limit, no text is added.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A new text is compared with this many recent ones.
const RECENT_MAX: usize = 256;
/// A connection that reads less in such an interval has stalled.
const DRAIN_BYTES_MIN: usize = 1 << 20;
const DRAIN_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Texts {
    bytes: AtomicUsize,
    max: usize,
    recent: Mutex<VecDeque<Weak<SharedText>>>,
    exhausted: Notify,
}

pub(super) struct SharedText {
    pub(super) bytes: Box<[u8]>,
    texts: Arc<Texts>,
}

impl Drop for SharedText {
    fn drop(&mut self) {
        self.texts.bytes.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

impl Texts {
    pub(super) fn new(max: usize) -> Arc<Texts> {
        Arc::new(Texts { max, ..Texts::default() })
    }

    fn is_exhausted(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.max
    }

    pub(super) fn share(self: &Arc<Texts>, bytes: &[u8]) -> Option<Arc<SharedText>> {
        let mut recent = self.recent.lock();
        if let Some(equal) = recent.iter().filter_map(Weak::upgrade).find(|text| *text.bytes == *bytes) {
            return Some(equal);
        }
        if self.bytes.load(Ordering::Relaxed) / 2 > self.max {
            return None;
        }
        let text = Arc::new(SharedText { bytes: bytes.into(), texts: self.clone() });
        recent.retain(|text| text.strong_count() > 0);
        recent.push_front(Arc::downgrade(&text));
        recent.truncate(RECENT_MAX);
        if self.bytes.fetch_add(bytes.len(), Ordering::Relaxed) + bytes.len() > self.max {
            self.exhausted.notify_waiters();
        }
        Some(text)
    }

    /// Returns when a connection must give up its text. `progress` is what it has sent, while it holds one.
    pub(super) async fn stalled(&self, progress: impl Fn() -> Option<usize>) {
        loop {
            let exhausted = self.exhausted.notified();
            if !self.is_exhausted() {
                exhausted.await;
            }
            let before = progress();
            tokio::time::sleep(DRAIN_INTERVAL).await;
            let is_slow = before.zip(progress()).is_some_and(|(before, now)| now - before < DRAIN_BYTES_MIN);
            // Freeing half of the memory keeps this rare.
            if is_slow && self.bytes.load(Ordering::Relaxed) > self.max / 2 {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn equal_texts_count_once_and_their_holders_stall_at_the_limit() {
        let texts = Texts::new(5);
        let held = [texts.share(b"same"), texts.share(b"same")];
        assert!(!texts.is_exhausted());
        let _other = texts.share(b"else");
        assert!(texts.is_exhausted());
        assert_eq!(
            [b"more", b"much", b"same"].map(|text| texts.share(text)).map(|text| text.is_some()),
            [true, false, true]
        );
        tokio::select! {
            biased;
            () = texts.stalled(|| None) => panic!("it holds no text"),
            () = texts.stalled(|| Some(0)) => {}
        }
        drop(held);
        assert!(!texts.is_exhausted());
    }
}
