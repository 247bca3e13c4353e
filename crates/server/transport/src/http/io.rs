//! Connections for hyper: those whose first bytes were read already, and those that end gently.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop;
use tokio::time::Sleep;

use super::unread::Share;
use crate::net::io::{LINGER, LINGER_CHUNK_BYTES, Stream};

/// hyper doubles its buffer of 8 KiB whenever a read fills it, and keeps it while the connection is idle.
const CLIENT_READ_BYTES_MAX: usize = (8 << 10) - 1;

/// A connection that begins with bytes that were read already.
pub struct Prefixed {
    stream: Stream,
    first: Vec<u8>,
    at: usize,
    /// Told how much the socket takes.
    share: Option<Arc<Share>>,
}

impl Prefixed {
    pub fn new(stream: Stream, first: Vec<u8>) -> Prefixed {
        Prefixed { stream, first, at: 0, share: None }
    }

    /// The same, with its unread answers counted here.
    pub fn counted(self, share: Arc<Share>) -> Prefixed {
        Prefixed { share: Some(share), ..self }
    }
}

impl AsyncRead for Prefixed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.at < self.first.len() {
            let n = (self.first.len() - self.at).min(buf.remaining());
            buf.put_slice(&self.first[self.at..self.at + n]);
            self.at += n;
            if self.at == self.first.len() {
                (self.first, self.at) = (Vec::new(), 0);
            }
            return Poll::Ready(Ok(()));
        }
        let wanted =
            buf.remaining().min(if self.share.is_some() { CLIENT_READ_BYTES_MAX } else { usize::MAX });
        loop {
            if let Some(read) = self.stream.read(buf.initialize_unfilled_to(wanted))? {
                if self.share.as_ref().is_some_and(|share| !share.receive(read)) {
                    return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
                }
                buf.advance(read);
                return Poll::Ready(Ok(()));
            }
            ready!(self.stream.poll_ready(cx, false))?;
        }
    }
}

impl AsyncWrite for Prefixed {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        loop {
            if let Some(written) = self.stream.write(slices)? {
                if let Some(share) = &self.share {
                    share.took(written);
                }
                return Poll::Ready(Ok(written));
            }
            ready!(self.stream.poll_ready(cx, true))?;
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.stream.flush()? {
            ready!(self.stream.poll_ready(cx, true))?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        // What arrives from now on is discarded.
        self.share = None;
        self.stream.say_goodbye();
        Poll::Ready(self.stream.shut_down())
    }
}

/// A connection that lets the other side read the last answer:
/// - It lingers, as [`crate::net::io::Socket::linger`] does. An answer may come before the request was read, and the
///   other side may still be sending it.
/// - Some clients end their side as soon as they have sent their request. hyper gives up what it works at when it hears
///   of that, because mostly the client has gone. So it hears of it one poll later, and not while an answer is on its
///   way. Any answer that is ready at once arrives.
pub(super) struct Gentle<S> {
    io: S,
    /// Runs once our side has ended. What still arrives meanwhile is read and dropped.
    linger: Option<Pin<Box<Sleep>>>,
    /// The other side has ended.
    has_ended: bool,
    /// Something waits to be written.
    is_blocked: bool,
}

impl<S> Gentle<S> {
    pub(super) fn new(io: S) -> Gentle<S> {
        Gentle { io, linger: None, has_ended: false, is_blocked: false }
    }

    /// Notes whether a write has to wait.
    fn noted<T>(&mut self, cx: &mut Context<'_>, write: Poll<T>) -> Poll<T> {
        if std::mem::replace(&mut self.is_blocked, write.is_pending()) && write.is_ready() {
            // The other side may have ended meanwhile, and hyper has not heard of it.
            cx.waker().wake_by_ref();
        }
        write
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Gentle<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        if buf.filled().len() > before {
            return Poll::Ready(Ok(()));
        }
        if self.is_blocked {
            return Poll::Pending;
        }
        if !std::mem::replace(&mut self.has_ended, true) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Gentle<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, buf);
        self.noted(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, slices);
        self.noted(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        self.noted(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.linger.is_none() {
            ready!(Pin::new(&mut this.io).poll_shutdown(cx))?;
        }
        let linger = this.linger.get_or_insert_with(|| Box::pin(tokio::time::sleep(LINGER)));
        let mut chunk = [0; LINGER_CHUNK_BYTES];
        while linger.as_mut().poll(cx).is_pending() {
            // One that never stops sending must not keep others from having their turn.
            let turn = ready!(coop::poll_proceed(cx));
            let mut dropped = ReadBuf::new(&mut chunk);
            let read = ready!(Pin::new(&mut this.io).poll_read(cx, &mut dropped));
            turn.made_progress();
            if read.is_err() || dropped.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::http::StatusCode;
    use axum::response::Response;
    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;

    use super::*;
    use crate::http::response::text;
    use crate::http::serve_connection;
    use crate::net::io::Socket;

    fn page() -> Response {
        text(StatusCode::OK, vec![b'x'; 4 << 20])
    }

    /// `printf 'GET /metrics HTTP/1.0\r\n\r\n' | nc HOST 2379` printed nothing where `nc` ends its side once it has
    /// sent all.
    #[tokio::test]
    async fn a_client_that_has_said_all_gets_its_answer() {
        let (mut client, socket) = UnixStream::pair().unwrap();
        client.write_all(b"GET /x HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        client.shutdown().await.unwrap();
        let stream = Prefixed::new(Stream::plain(Socket::Unix(socket)), Vec::new());
        let service = service_fn(|_: hyper::Request<Incoming>| async { Ok::<_, Infallible>(page()) });
        let mut answer = Vec::new();
        let ((), read) = tokio::join!(serve_connection(stream, service), client.read_to_end(&mut answer));
        assert!(read.unwrap() > 4 << 20 && answer.starts_with(b"HTTP/1.1 200 OK\r\n"));
    }

    /// An answer used to count as read when hyper had it, so a slow reader was taken for one that does not
    /// read.
    #[tokio::test]
    async fn a_client_makes_progress_as_long_as_its_socket_takes_something() {
        let (mut client, socket) = UnixStream::pair().unwrap();
        let share = Share::new(budget::Budget::new(0));
        let _answer = share.hold(1);
        let mut io = Prefixed::new(Stream::plain(Socket::Unix(socket)), Vec::new()).counted(share.clone());
        let (answer, mut taken) = (vec![0; 4 << 20], 0);
        for _ in 0..3 {
            assert_eq!(share.holder((), budget::Use::Responses).transferred, taken as u64);
            let count = io.write(&answer).await.unwrap();
            assert!(count > 0 && count < answer.len());
            client.read_exact(&mut vec![0; count]).await.unwrap();
            taken += count;
        }
        assert_eq!(share.holder((), budget::Use::Responses).transferred, taken as u64);
    }
}
