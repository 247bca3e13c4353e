//! What an HTTP/1 connection, or an HTTP/2 stream that is not gRPC, holds of the memory budget.
//!
//! A request counts until its response begins, and a response until its last byte has been written to the socket.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use axum::body::{Body, HttpBody};
use budget::{Budget, Charge, Holder, SHARED_BYTES_MIN, SMALL_BYTES, Use};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;

/// Bytes that are given to the connection at a time.
const PIECE_BYTES: usize = 64 << 10;
/// Unsent bytes of a streamed response beyond which its producer waits.
const STREAM_AHEAD_BYTES: usize = 2 << 10;
/// A request counts as at most this much, because the excess of a body is read but not kept.
const REQUEST_BYTES_MAX: usize = 8 << 20;

/// The part of one connection or stream.
#[derive(Debug)]
pub struct Share {
    budget: Arc<Budget>,
    /// The unsent responses of all streams of its connection.
    responses: Arc<AtomicUsize>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The bytes received since the last response.
    request: Charge,
    was_rejected: bool,
    /// By [`Use`], including shared texts.
    unsent: [usize; Use::ALL.len()],
    /// A counter of the bytes in both directions.
    transferred: u64,
    /// The producer of a streamed response that waits for the socket.
    producer: Option<Waker>,
}

impl Share {
    pub fn new(budget: Arc<Budget>) -> Arc<Share> {
        Share::of_stream(budget, Arc::default())
    }

    /// The share of one of several streams, which add up their unsent responses in `responses`.
    pub fn of_stream(budget: Arc<Budget>, responses: Arc<AtomicUsize>) -> Arc<Share> {
        let request = budget.charge(Use::Requests, 0);
        let state = State {
            request,
            was_rejected: false,
            unsent: Default::default(),
            transferred: 0,
            producer: None,
        };
        Arc::new(Share { budget, responses, state: Mutex::new(state) })
    }

    pub fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    /// Counts bytes of a request. Returns false if it must be rejected.
    pub(super) fn receive(&self, bytes: usize) -> bool {
        let mut state = self.state.lock();
        let received = (state.request.bytes() + bytes).min(REQUEST_BYTES_MAX);
        let is_admitted = bytes == 0 || self.budget.admits_requests(received);
        state.request.set(if is_admitted { received } else { 0 });
        state.transferred += bytes as u64;
        state.was_rejected |= !is_admitted;
        is_admitted
    }

    /// Whether a request was rejected for lack of memory, which ends its connection.
    pub fn was_rejected(&self) -> bool {
        self.state.lock().was_rejected
    }

    /// What it holds for one purpose.
    pub fn holder<K>(&self, id: K, purpose: Use) -> Holder<K> {
        let state = self.state.lock();
        let held = match purpose {
            // A small request may be complete, and wait for a lock.
            Use::Requests if state.request.bytes() > SMALL_BYTES => state.request.bytes(),
            _ => state.unsent[purpose as usize],
        };
        Holder { id, purpose, held, transferred: state.transferred }
    }

    /// A line of a watch stream, in memory that streams with an equal one share. `None` if there is no memory.
    pub fn watch_part(self: &Arc<Share>, text: Vec<u8>) -> Option<Bytes> {
        let (len, own) = (text.len(), text.as_ptr());
        let text = self.budget.share(text.into());
        if len > SMALL_BYTES
            && text.as_ptr() == own
            && self.budget.used_for(Use::Watches) > self.budget.capacity()
        {
            return None;
        }
        let charged = if len < SHARED_BYTES_MIN { len } else { 0 };
        Some(Bytes::from_owner(Text { text, _held: self.hold_for(Use::Watches, len, charged) }))
    }

    /// Ready when so little is unsent that the next part of a streamed response should be made.
    pub fn poll_drained(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.unsent.iter().sum::<usize>() <= STREAM_AHEAD_BYTES {
            return Poll::Ready(());
        }
        state.producer = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Notes that the socket took so many bytes.
    pub(super) fn took(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.transferred += bytes as u64;
        state.request.set(0);
    }

    /// Counts these bytes of a response until the result is dropped.
    pub fn hold(self: &Arc<Share>, bytes: usize) -> Held {
        self.responses.fetch_add(bytes, Ordering::Relaxed);
        self.hold_for(Use::Responses, bytes, bytes)
    }

    fn hold_for(self: &Arc<Share>, purpose: Use, bytes: usize, charged: usize) -> Held {
        self.state.lock().unsent[purpose as usize] += bytes;
        Held { share: self.clone(), purpose, bytes, _charge: self.budget.charge(purpose, charged) }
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
    purpose: Use,
    bytes: usize,
    _charge: Charge,
}

impl Drop for Held {
    fn drop(&mut self) {
        if self.purpose == Use::Responses {
            self.share.responses.fetch_sub(self.bytes, Ordering::Relaxed);
        }
        let mut state = self.share.state.lock();
        state.unsent[self.purpose as usize] -= self.bytes;
        if let Some(producer) = state.producer.take() {
            drop(state);
            producer.wake();
        }
    }
}

/// A text that counts.
struct Text<T> {
    text: T,
    _held: Held,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Text<T> {
    fn as_ref(&self) -> &[u8] {
        self.text.as_ref()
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
        let budget = Budget::new(1 << 20);
        let share = Share::new(budget.clone());
        let mut body = share.body(vec![b'x'; 150_000], true);
        assert_eq!(body.size_hint().exact(), Some(150_000));
        let mut pieces = Vec::new();
        while let Some(frame) = body.frame().await {
            pieces.push(frame.unwrap().into_data().unwrap());
        }
        drop(body);
        assert_eq!((pieces.len(), pieces.concat()), (3, vec![b'x'; 150_000]));
        pieces.truncate(1);
        assert_eq!((budget.used(), share.holder((), Use::Responses).held), (150_000, 150_000));
        pieces.clear();
        assert_eq!((budget.used(), share.holder((), Use::Responses).held), (0, 0));
    }

    #[test]
    fn equal_lines_count_once_and_others_fail_beyond_the_capacity() {
        let budget = Budget::new(300_000);
        let lines = [1, 1, 2, 1].map(|byte| Share::new(budget.clone()).watch_part(vec![byte; 100_000]));
        assert_eq!(
            (lines.each_ref().map(Option::is_some), budget.used()),
            ([true, true, false, true], 100_000)
        );
    }
}
