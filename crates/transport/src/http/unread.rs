//! The memory of answers that clients have not read yet: one account for each network thread, and a share in
//! it for each of its connections that speak HTTP/1.1.
//!
//! - An answer counts from the moment it leaves the handlers until its last byte was written to the socket.
//! - Whoever waits for room is woken when the account is no longer full.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::texts::{SharedText, Texts};

/// Bytes that are given to the connection at a time.
const PIECE_BYTES: usize = 64 << 10;
/// Unsent bytes of a streamed response beyond which its producer waits.
const STREAM_AHEAD_BYTES: usize = 2 << 10;
/// From this length on, equal parts of streams share their text.
const SHARED_PART_BYTES: usize = 4 << 10;
/// A request of up to this size is never rejected for lack of memory.
const SMALL_REQUEST_BYTES: usize = 16 << 10;
/// A request counts as at most this much, because the excess of a body is read but not kept.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Longer than the default request timeout, because a complete request counts until its response.
const UPLOAD_PATIENCE: Duration = Duration::from_secs(10);

/// The limit of unread responses that all network threads share.
///
/// A thread may use all of it. When it is used up, each thread may still use an equal part, so a thread waits only for
/// its own clients.
#[derive(Debug)]
pub struct Pool {
    bytes: AtomicUsize,
    max: usize,
    texts: Arc<Texts>,
}

impl Pool {
    pub fn new(max: usize) -> Arc<Pool> {
        Arc::new(Pool { bytes: AtomicUsize::new(0), max, texts: Texts::new(max) })
    }

    /// The account of one of so many threads. `room` is notified when its own clients have made space.
    pub fn account(self: &Arc<Pool>, threads: usize, room: Arc<Notify>) -> Arc<Account> {
        let (bytes, excused) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Arc::new(Account { pool: self.clone(), bytes, guaranteed: self.max / threads, excused, room })
    }
}

/// The unread answers of one network thread, in bytes.
#[derive(Debug)]
pub struct Account {
    bytes: AtomicUsize,
    pool: Arc<Pool>,
    guaranteed: usize,
    /// How many of the bytes do not count; see [`Account::excuse`].
    excused: AtomicUsize,
    room: Arc<Notify>,
}

impl Account {
    /// An account that is full above `max` bytes. `room` is notified when it is no longer.
    pub fn new(max: usize, room: Arc<Notify>) -> Arc<Account> {
        Pool::new(max).account(1, room)
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn is_full(&self) -> bool {
        !self.has_space_for(0)
    }

    /// Whether the account would not be full with so many bytes more.
    pub fn has_space_for(&self, bytes: usize) -> bool {
        self.bytes().saturating_add(bytes) <= self.limit()
    }

    /// Whether the account would hold about twice its limit with so many bytes more.
    pub fn is_overfull_with(&self, bytes: usize) -> bool {
        let total = self.bytes().saturating_add(bytes);
        total > self.guaranteed && total - self.guaranteed > self.limit()
    }

    fn limit(&self) -> usize {
        let of_others = self.pool.bytes.load(Ordering::Relaxed).saturating_sub(self.bytes());
        self.pool.max.saturating_sub(of_others).max(self.guaranteed).saturating_add(self.excused())
    }

    pub fn excused(&self) -> usize {
        self.excused.load(Ordering::Relaxed)
    }

    /// Sets how many of the bytes do not count. They are those of one client, which may read slowly.
    pub fn excuse(&self, bytes: usize) {
        self.excused.store(bytes, Ordering::Relaxed);
    }

    /// Notes that something took up `before` bytes, and now takes up `after`.
    pub fn change(&self, before: usize, after: usize) {
        self.pool.bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
        if after >= before {
            self.bytes.fetch_add(after - before, Ordering::Relaxed);
            return;
        }
        let less = before - after;
        let had = self.bytes.fetch_sub(less, Ordering::Relaxed);
        let limit = self.limit();
        if had > limit && had - less <= limit {
            self.room.notify_one();
        }
    }
}

/// What a client has stopped transferring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    Request,
    Response,
}

/// The part of one connection.
#[derive(Debug)]
pub struct Share {
    account: Arc<Account>,
    bytes: AtomicUsize,
    taken: AtomicUsize,
    /// The producer of a streamed response that waits for the socket.
    producer: Mutex<Option<Waker>>,
    /// How many shared texts are unsent.
    shared_texts: AtomicUsize,
    /// The account of incomplete requests, if the connection speaks HTTP/1.
    requests: Option<Arc<Account>>,
    /// The bytes received since the last response.
    received: AtomicUsize,
}

impl Share {
    pub fn new(account: Arc<Account>) -> Arc<Share> {
        Share::with_requests(account, None)
    }

    /// The part of an HTTP/1 connection, whose requests count in `requests` until they are answered.
    pub fn with_requests(account: Arc<Account>, requests: Option<Arc<Account>>) -> Arc<Share> {
        let [bytes, taken, shared_texts, received] = [0; 4].map(AtomicUsize::new);
        Arc::new(Share {
            account,
            bytes,
            taken,
            producer: Mutex::default(),
            shared_texts,
            requests,
            received,
        })
    }

    /// Counts bytes of a request. Returns false if it must be rejected.
    pub(super) fn receive(&self, bytes: usize) -> bool {
        let received = (self.received.load(Ordering::Relaxed) + bytes).min(REQUEST_BYTES_MAX);
        let is_large = bytes > 0 && received > SMALL_REQUEST_BYTES;
        let full = self.requests.as_ref().filter(|requests| is_large && !requests.has_space_for(bytes));
        self.set_received(if full.is_some() { 0 } else { received });
        full.inspect(|requests| requests.room.notify_waiters()).is_none()
    }

    /// Returns when a large request has made no progress after another one was rejected.
    async fn upload_stalled(&self) {
        let Some(requests) = &self.requests else { return std::future::pending().await };
        let progress = || [&self.received, &self.taken].map(|bytes| bytes.load(Ordering::Relaxed));
        loop {
            requests.room.notified().await;
            let before = progress();
            tokio::time::sleep(UPLOAD_PATIENCE).await;
            if before[0] > SMALL_REQUEST_BYTES && before == progress() {
                return;
            }
        }
    }

    fn set_received(&self, bytes: usize) {
        let before = self.received.swap(bytes, Ordering::Relaxed);
        if let Some(requests) = self.requests.as_ref().filter(|_| before != bytes) {
            requests.change(before, bytes);
        }
    }

    /// The same part of a stream, in memory that connections with an equal one share. `None` if there is no memory.
    pub fn shared_part(self: &Arc<Share>, part: Bytes) -> Option<Bytes> {
        // An HTTP/2 stream can be closed only for a shared text, so its short parts count there too.
        if part.len() < SHARED_PART_BYTES && self.requests.is_some() {
            return Some(part);
        }
        let Some(text) = self.account.pool.texts.share(&part) else {
            return (!self.account.is_full()).then_some(part);
        };
        self.shared_texts.fetch_add(1, Ordering::Relaxed);
        Some(Bytes::from_owner(SharedPart { text, share: self.clone() }))
    }

    /// Returns when the connection or HTTP/2 stream must be closed, because it makes no progress while others wait for its
    /// memory.
    pub async fn stalled(&self) -> Stall {
        let progress =
            || (self.shared_texts.load(Ordering::Relaxed) > 0).then(|| self.taken.load(Ordering::Relaxed));
        tokio::select! {
            () = self.account.pool.texts.stalled(progress) => Stall::Response,
            () = self.upload_stalled() => Stall::Request,
        }
    }

    fn wake_producer(&self) {
        if let Some(producer) = self.producer.lock().take() {
            producer.wake();
        }
    }

    /// How much the socket has taken, which grows as long as its client reads; `None` if there are no unread
    /// answers.
    pub fn progress(&self) -> Option<usize> {
        (self.bytes.load(Ordering::Relaxed) > 0).then(|| self.taken.load(Ordering::Relaxed))
    }

    /// Ready when so little is unsent that the next part of a streamed response should be made.
    pub fn poll_drained(&self, cx: &Context<'_>) -> Poll<()> {
        let mut producer = self.producer.lock();
        if self.bytes.load(Ordering::Relaxed) <= STREAM_AHEAD_BYTES
            && self.shared_texts.load(Ordering::Relaxed) == 0
        {
            return Poll::Ready(());
        }
        *producer = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Notes that the socket took so many bytes.
    pub(super) fn took(&self, bytes: usize) {
        self.taken.fetch_add(bytes, Ordering::Relaxed);
        self.set_received(0);
    }

    /// Counts these bytes until the result is dropped.
    pub fn hold(self: &Arc<Share>, bytes: usize) -> Held {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.account.change(0, bytes);
        Held { share: self.clone(), bytes }
    }

    /// A body that counts until it was sent. Without `has_length` it is sent in chunks.
    pub fn body(self: &Arc<Share>, text: Vec<u8>, has_length: bool) -> Body {
        let (length, mut rest) = (text.len() as u64, self.part(text));
        let next = move || (!rest.is_empty()).then(|| rest.split_to(rest.len().min(PIECE_BYTES)));
        Share::lazy_body(std::iter::from_fn(next), length, has_length)
    }

    /// A body of `length` bytes whose parts are made as the client reads them. Without `has_length` it is sent in chunks.
    pub fn lazy_body(
        parts: impl Iterator<Item = Bytes> + Send + Unpin + 'static,
        length: u64,
        has_length: bool,
    ) -> Body {
        Body::new(Lazy { parts, left: length, has_length })
    }

    /// A part of a streamed answer, which counts until it was sent.
    pub fn part(self: &Arc<Share>, text: Vec<u8>) -> Bytes {
        let _held = self.hold(text.capacity());
        Bytes::from_owner(Text { text, _held })
    }
}

/// Bytes that count.
pub struct Held {
    share: Arc<Share>,
    bytes: usize,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.share.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.share.account.change(self.bytes, 0);
        self.share.wake_producer();
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set_received(0);
    }
}

struct SharedPart {
    text: Arc<SharedText>,
    share: Arc<Share>,
}

impl AsRef<[u8]> for SharedPart {
    fn as_ref(&self) -> &[u8] {
        &self.text.bytes
    }
}

impl Drop for SharedPart {
    fn drop(&mut self) {
        // An HTTP/2 stream has no socket of its own that would report its progress.
        if self.share.requests.is_none() {
            self.share.took(self.text.bytes.len());
        }
        self.share.shared_texts.fetch_sub(1, Ordering::Relaxed);
        self.share.wake_producer();
    }
}

/// A text that counts.
struct Text {
    text: Vec<u8>,
    _held: Held,
}

impl AsRef<[u8]> for Text {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

struct Lazy<I> {
    parts: I,
    left: u64,
    has_length: bool,
}

impl<I: Iterator<Item = Bytes> + Unpin> HttpBody for Lazy<I> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(part) = self.parts.next() else { return Poll::Ready(None) };
        self.left -= part.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        if self.has_length { SizeHint::with_exact(self.left) } else { SizeHint::default() }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn an_answer_counts_until_its_last_piece_is_gone() {
        let room = Arc::new(Notify::new());
        let account = Account::new(100_000, room.clone());
        let share = Share::new(account.clone());
        assert_eq!(share.progress(), None);
        let mut body = share.body(vec![b'x'; 150_000], true);
        assert_eq!((account.is_full(), body.size_hint().exact()), (true, Some(150_000)));
        let mut pieces = Vec::new();
        while let Some(frame) = body.frame().await {
            pieces.push(frame.unwrap().into_data().unwrap());
        }
        // Nothing of it has reached the socket yet.
        assert_eq!(share.progress(), Some(0));
        drop(body);
        assert_eq!((pieces.len(), pieces.concat()), (3, vec![b'x'; 150_000]));
        pieces.truncate(1);
        assert_eq!((account.is_full(), account.bytes()), (true, 150_000));
        pieces.clear();
        assert_eq!((account.bytes(), share.progress()), (0, None));
        room.notified().await;
        let part = share.part(vec![b'x'; 10]);
        share.took(7);
        assert_eq!((account.bytes(), share.progress()), (10, Some(7)));
        drop(part);
        assert_eq!(share.progress(), None);
    }

    /// The limit was divided by the number of threads.
    #[test]
    fn a_thread_may_use_the_whole_pool_but_keeps_its_part() {
        let pool = Pool::new(800);
        let [first, second] = [(); 2].map(|()| pool.account(8, Arc::default()));
        first.change(0, 800);
        assert!(!first.is_full() && second.has_space_for(100) && !second.has_space_for(101));
        first.change(800, 300);
        assert!(second.has_space_for(500) && !second.has_space_for(501));
    }
}
