//! Bodies of requests, which are one JSON value or several in a row, and of streamed answers, which have one
//! line for each message.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use api::Status;
use api::error::Code;
use api::methods::{Kind, Method, Row};
use api::schema::{self, Message};
use axum::body::{Body, HttpBody};
use budget::Use;
use bytes::Bytes;
use gotext::syntax::Scanner;
use http_body_util::BodyExt;
use hyper::body::Frame;
use protojson::read::{self, Dialect};
use protojson::write::{self, Style};
use tokio::task::JoinHandle;
use tokio::time::Sleep;
use transport::http::slices::Slices;

use super::errors::ErrorFormat;
use crate::http::Share;
use crate::member::inside::{Call, Caller};

/// Requests of a stream that are passed on before other work has its turn.
const REQUESTS_PER_TURN: usize = 64;
const STREAMS_EXHAUSTED: Status = Status::fixed(
    Code::Unavailable,
    "etcdserver: too many events are unsent; watch again from the last revision",
);

/// Reads a body to its end. Beyond `max` bytes the first value in it must be complete. What follows is read,
/// as in Go, but not kept: a client that is still sending would take an early answer for a broken connection.
pub(super) async fn whole(mut body: Body, max: usize) -> Result<Bytes, Status> {
    let mut text: Vec<u8> = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(|error| broken(&error))?.into_data() else { continue };
        if text.is_empty() && body.is_end_stream() {
            return Ok(data);
        }
        text.extend_from_slice(&data);
        if text.len() > max {
            let (len, first) = (text.len(), Scanner::default().feed(&text));
            let end = first.ok().flatten();
            match end {
                Some(end) => text.truncate(end),
                None => text = Vec::new(),
            }
            while let Some(frame) = body.frame().await {
                frame.map_err(|error| broken(&error))?;
            }
            if end.is_none() {
                return Err(too_large(len, max));
            }
        }
    }
    Ok(text.into())
}

fn broken(error: &axum::Error) -> Status {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    if causes
        .filter_map(|cause| cause.downcast_ref())
        .any(|cause: &io::Error| cause.kind() == io::ErrorKind::OutOfMemory)
    {
        return api::ErrorCode::TooManyRequests.into();
    }
    Status::new(Code::InvalidArgument, error.to_string())
}

fn too_large(len: usize, max: usize) -> Status {
    Status::new(Code::ResourceExhausted, format!("grpc: received message larger than max ({len} vs. {max})"))
}

/// The requests on a stream, as they come. A malformed one ends them, and the client is not told, as in etcd.
/// The answers go on.
pub(super) struct Requests {
    kind: &'static Message,
    text: Vec<u8>,
    /// Where the next request begins, and how far the scanner has looked for its end.
    start: usize,
    seen: usize,
    scanner: Scanner,
    max: usize,
    dialect: Dialect,
    is_over: bool,
}

impl Requests {
    pub(super) fn new(caller: &Caller, row: &Row) -> Requests {
        let kind = schema::message(row.request).expect("every method's messages are in the table");
        Requests {
            kind,
            text: Vec::new(),
            start: 0,
            seen: 0,
            scanner: Scanner::default(),
            max: super::text_max(caller),
            dialect: super::dialect(caller),
            is_over: false,
        }
    }

    /// Adds more of the body, and drops the requests that were passed on.
    pub(super) fn push(&mut self, more: &[u8]) {
        if !self.is_over {
            self.text.drain(..self.start);
            self.seen -= self.start;
            self.start = 0;
            self.text.extend_from_slice(more);
        }
    }

    /// Passes requests on to the call, up to [`REQUESTS_PER_TURN`]. Returns whether there may be more of them
    /// in what was pushed. They take turns with other work, because a short text may hold many.
    pub(super) fn give(&mut self, call: &Call) -> bool {
        for _ in 0..REQUESTS_PER_TURN {
            if self.is_over {
                return false;
            }
            match self.scanner.feed(&self.text[self.seen..]) {
                Ok(Some(len)) => {
                    let end = self.seen + len;
                    let message = read::message_in(self.dialect, self.kind, &self.text[self.start..end]);
                    (self.start, self.seen) = (end, end);
                    self.scanner = Scanner::default();
                    match message {
                        Ok(message) => call.give(message.into()),
                        Err(_) => self.end(call),
                    }
                }
                Ok(None) if self.text.len() - self.start <= self.max => {
                    self.seen = self.text.len();
                    return false;
                }
                Ok(None) | Err(_) => self.end(call),
            }
        }
        true
    }

    /// The body has ended. The last request may be complete only now: a number has no other end.
    pub(super) fn finish(&mut self, call: &Call) {
        if !self.is_over
            && matches!(self.scanner.finish(), Some(Ok(())))
            && let Ok(message) = read::message_in(self.dialect, self.kind, &self.text[self.start..])
        {
            call.give(message.into());
        }
        self.end(call);
    }

    fn end(&mut self, call: &Call) {
        if !std::mem::replace(&mut self.is_over, true) {
            self.text = Vec::new();
            call.close_side();
        }
    }
}

/// How the messages of a call become lines. A line is `None` if there is no memory for it.
#[derive(Clone, Copy)]
struct LineFormat {
    kind: &'static Message,
    is_stream: bool,
    is_watch: bool,
}

impl LineFormat {
    fn text(self, message: &[u8]) -> Result<Vec<u8>, Status> {
        let mut out = Vec::with_capacity(message.len() * 4 / 3 + 512);
        if self.is_stream {
            out.extend_from_slice(b"{\"result\":");
            write::message(self.kind, message, Style::Line, &mut out)?;
            out.push(b'}');
        } else {
            write::message(self.kind, message, Style::Whole, &mut out)?;
        }
        out.push(b'\n');
        Ok(out)
    }

    fn line(self, text: Vec<u8>, unread: &Arc<Share>) -> Option<Bytes> {
        if self.is_watch { unread.watch_part(text) } else { Some(unread.part(text)) }
    }

    /// Makes the text on another thread, because all other calls of this one would have to wait.
    async fn large_line(self, message: Bytes, unread: Arc<Share>) -> Result<Option<Bytes>, Status> {
        let _slice = Slices::extend().await;
        // An event is a copy, and both it and its text must fit.
        let charge = self.is_watch.then(|| unread.budget().try_charge(Use::Watches, 2 * message.len()));
        if matches!(charge, Some(None)) {
            return Ok(None);
        }
        let text = super::on_worker(move || self.text(&message)).await??;
        drop(charge);
        Ok(self.line(text, &unread))
    }
}

/// A call whose answers are lines.
pub(super) struct Lines {
    call: Call,
    format: LineFormat,
    errors: ErrorFormat,
    slices: Slices,
    requests: Option<(Body, Requests)>,
    unread: Arc<Share>,
    /// Over when the caller does not want to wait any longer.
    limit: Option<Pin<Box<Sleep>>>,
    /// The first line, if it was taken before there was a body to put it in.
    first: Option<Bytes>,
    /// The next line, while another thread makes it from a large message.
    converting: Option<JoinHandle<Result<Option<Bytes>, Status>>>,
    is_over: bool,
}

impl Lines {
    /// Lines for the answers of a call; `requests` is the body from which its further requests come.
    pub(super) fn new(
        row: &Row,
        call: Call,
        requests: Option<(Body, Requests)>,
        limit: Option<Duration>,
        unread: &Arc<Share>,
        errors: ErrorFormat,
    ) -> Lines {
        let kind = schema::message(row.response).expect("every method's messages are in the table");
        let limit = limit.map(|limit| Box::pin(tokio::time::sleep(limit)));
        Lines {
            call,
            format: LineFormat {
                kind,
                is_stream: row.kind != Kind::Unary,
                is_watch: row.method == Method::Watch,
            },
            errors,
            slices: Slices::default(),
            requests,
            unread: unread.clone(),
            limit,
            first: None,
            converting: None,
            is_over: false,
        }
    }

    pub(super) fn call(&self) -> &Call {
        &self.call
    }

    /// The next line; `None` at the end. An error is the last line.
    pub(super) fn poll_line(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        while let Some((body, requests)) = &mut self.requests {
            if requests.give(&self.call) {
                cx.waker().wake_by_ref();
                break;
            }
            match Pin::new(body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => {
                    if let Ok(data) = frame.into_data() {
                        requests.push(&data);
                    }
                }
                Poll::Ready(None | Some(Err(_))) => {
                    requests.finish(&self.call);
                    self.requests = None;
                }
                Poll::Pending => break,
            }
        }
        if self.limit.as_mut().is_some_and(|limit| limit.as_mut().poll(cx).is_ready()) {
            self.is_over = true;
            return Poll::Ready(Some(Err(super::too_late())));
        }
        let line = ready!(self.poll_converted(cx));
        self.is_over = !matches!(line, Ok(Some(_)));
        Poll::Ready(line.transpose())
    }

    /// Waits for the next line.
    pub(super) async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        std::future::poll_fn(|cx| self.poll_line(cx)).await
    }

    /// The line of the next message.
    fn poll_converted(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        if self.converting.is_none() {
            ready!(self.unread.poll_drained(cx));
            if self.format.is_watch {
                ready!(self.call.poll_slice(&mut self.slices, cx));
            }
            let Some(message) = ready!(self.call.poll_next(cx))? else { return Poll::Ready(Ok(None)) };
            if message.len() < super::LAZY_BYTES {
                let line = self.format.line(self.format.text(&message)?, &self.unread);
                return Poll::Ready(line.ok_or_else(|| self.exhausted()).map(Some));
            }
            // A task of its own finishes the line even if the client has stalled, so that other streams can share it.
            let convert = self.format.large_line(message, self.unread.clone());
            self.converting = Some(tokio::task::spawn_local(convert));
        }
        let converted = ready!(Pin::new(self.converting.as_mut().expect("it was just set")).poll(cx));
        self.converting = None;
        let line = converted.map_err(|error| Status::new(Code::Internal, error.to_string()))??;
        Poll::Ready(line.ok_or_else(|| self.exhausted()).map(Some))
    }

    fn exhausted(&self) -> Status {
        self.call.report_rejection(Use::Watches);
        STREAMS_EXHAUSTED
    }

    /// The line that tells an error.
    pub(super) fn error_line(&self, status: &Status) -> Bytes {
        let mut out =
            if self.format.is_stream { self.errors.in_stream(status) } else { self.errors.whole(status) };
        out.push(b'\n');
        out.into()
    }

    /// Returns a line that was already taken to the beginning.
    pub(super) fn begin_with(mut self, first: Bytes) -> Lines {
        self.first = Some(first);
        self
    }
}

impl HttpBody for Lines {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        let line = ready!(self.poll_line(cx));
        let line = line.map(|line| line.unwrap_or_else(|status| self.error_line(&status)));
        Poll::Ready(line.map(|line| Ok(Frame::data(line))))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// The refusal of a long text came while the client was still sending. So the connection broke, and many
    /// clients never saw the reason.
    #[tokio::test]
    async fn a_text_that_is_too_long_is_refused_when_all_of_it_has_come() {
        let sent = Arc::new(AtomicUsize::new(0));
        let counted = sent.clone();
        let pieces = (0..10).map(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            Ok::<_, Infallible>(Bytes::from_static(b"[0,"))
        });
        let body = Body::from_stream(futures_util::stream::iter(pieces));
        let refused = whole(body, 10).await.unwrap_err();
        assert_eq!(refused.message, "grpc: received message larger than max (12 vs. 10)");
        assert_eq!(sent.load(Ordering::Relaxed), 10);
    }
}
