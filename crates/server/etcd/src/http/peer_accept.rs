//! Accepts the connections of peers.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Semaphore;
use tokio::time::{Instant, Sleep};
use transport::http::client::{BoxedIo, Timed};
use transport::listen::MaybeTlsListener;
use transport::net::accept::Acceptor;
use transport::net::io::Socket;

use super::{Prefixed, peer};
use crate::member::handle::Shared;

/// Connections that are served at one time; further ones are closed at once.
const CONNECTIONS_MAX: usize = 1024;
/// Longest time without a request, as in etcd.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// Serves one listener for as long as the runtime runs.
pub(crate) async fn accept(listening: MaybeTlsListener, shared: Arc<Shared>) {
    let MaybeTlsListener { listener, tls } = listening;
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let is_verified = tls.as_ref().is_some_and(transport::tls::ServerTls::verifies_clients);
    let serve = async |socket: Socket| {
        let Ok(place) = places.clone().try_acquire_owned() else {
            return shared.logger.warn(
                "rejected a peer connection because too many are open",
                &[("limit", CONNECTIONS_MAX.into())],
            );
        };
        let (shared, remote) =
            (shared.clone(), peer::Remote { address: socket.remote().into(), is_verified });
        let stall = shared.config.raft_write_timeout;
        let pass = match &tls {
            Some(tls) => Some((tls.clone(), tls.enter().await)),
            None => None,
        };
        tokio::spawn(async move {
            let io = match (pass, socket) {
                (Some((tls, pass)), socket) => tls
                    .accept(pass, socket, Vec::new())
                    .await
                    .map(|stream| boxed(Prefixed::new(stream, Vec::new()), stall)),
                (None, Socket::Tcp(socket, _)) => Some(boxed(socket, stall)),
                (None, Socket::Unix(socket)) => Some(boxed(socket, stall)),
            };
            if let Some(io) = io {
                let requests = Arc::new(AtomicUsize::new(0));
                peer::serve(Idle::new(io, requests.clone()), remote, shared, requests).await;
            }
            drop(place);
        });
    };
    let mut acceptor = Acceptor::new(listener, &shared.logger);
    loop {
        match acceptor.try_next().await {
            Ok(socket) => serve(socket).await,
            Err(error) => return shared.fail_listener(&error),
        }
    }
}

fn boxed(socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, stall: Duration) -> BoxedIo {
    Box::new(Timed::new(socket, stall))
}

/// A connection that ends after [`IDLE_MAX`] without a request: between two requests, or before the first.
pub(crate) struct Idle {
    io: BoxedIo,
    /// Requests that are being answered, streams included.
    requests: Arc<AtomicUsize>,
    idle: Option<Pin<Box<Sleep>>>,
}

impl Idle {
    fn new(io: BoxedIo, requests: Arc<AtomicUsize>) -> Idle {
        Idle { io, requests, idle: None }
    }
}

impl AsyncRead for Idle {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let poll = Pin::new(&mut this.io).poll_read(cx, buf);
        if poll.is_ready() || this.requests.load(Ordering::Relaxed) > 0 {
            this.idle = None;
            return poll;
        }
        let idle =
            this.idle.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(Instant::now() + IDLE_MAX)));
        match idle.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl AsyncWrite for Idle {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
