//! HTTP as Go speaks it, for members and proxies: hyper on sockets whose first bytes were read already.
//!
//! Reading order: this file (serving a connection), `io.rs`, `normalize.rs`, `admit.rs`, `response.rs`,
//! `unread.rs`, `plain.rs` (HTTP/2 requests that are not gRPC), `client.rs` (outgoing requests).

pub mod admit;
pub mod client;
mod io;
mod normalize;
pub mod plain;
pub mod response;
pub mod slices;
pub mod unread;

use axum::response::Response;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;

pub use admit::admit;
pub use io::Prefixed;

/// Longest wait for the headers of a request.
const HEADER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(300);
/// Maximum number of header fields in a request. Beyond 6,553, a `HeaderMap` can panic on names whose hashes collide.
const HEADER_FIELDS_MAX: usize = 6000;

/// Serves one connection of HTTP/1.1.
pub async fn serve_connection<S>(stream: Prefixed, service: S)
where
    S: hyper::service::Service<hyper::Request<hyper::body::Incoming>, Response = Response>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    serve_until(stream, service, std::future::pending()).await;
}

/// Serves one connection of any kind, which cannot be upgraded to a websocket.
pub async fn serve_io<S, B>(io: impl client::Io + 'static, service: S)
where
    S: hyper::service::Service<hyper::Request<hyper::body::Incoming>, Response = Response<B>>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    B: hyper::body::Body<Error = axum::Error> + 'static,
{
    // An error needs no handling: hyper has sent what can be said to a peer that breaks off or sends
    // malformed requests.
    let _over = server().serve_connection(transport(io), service).await;
}

/// The HTTP/1 settings of all ports.
fn server() -> http1::Builder {
    let mut server = http1::Builder::new();
    server
        .timer(hyper_util::rt::TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_headers(HEADER_FIELDS_MAX)
        .max_buf_size(normalize::HEAD_MAX_BYTES)
        .title_case_headers(true);
    server
}

/// A connection as [`server`] needs it.
fn transport<S>(stream: S) -> TokioIo<io::Gentle<normalize::Normalized<S>>> {
    TokioIo::new(io::Gentle::new(normalize::Normalized::new(stream)))
}

/// The same. Once `stops` is over, the response in progress is the last one.
pub async fn serve_until<S>(stream: Prefixed, service: S, stops: impl Future<Output = ()>)
where
    S: hyper::service::Service<hyper::Request<hyper::body::Incoming>, Response = Response>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let mut connection =
        std::pin::pin!(server().serve_connection(transport(stream), service).with_upgrades());
    // An error needs no handling: hyper has sent what can be said to a client that breaks off or sends
    // malformed requests.
    tokio::select! {
        _over = connection.as_mut() => {}
        () = stops => {
            connection.as_mut().graceful_shutdown();
            let _over = connection.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;

    use super::response::not_found;
    use super::*;
    use crate::net::io::{Socket, Stream};

    /// The socket closed while much of the request was unread, so the system reset the connection, and many
    /// clients never saw the answer.
    #[tokio::test]
    async fn a_client_gets_its_answer_even_if_its_request_is_not_read() {
        let (mut client, socket) = UnixStream::pair().unwrap();
        let head = b"POST /x HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n";
        client.write_all(head).await.unwrap();
        client.write_all(&[0; 100_000]).await.unwrap();
        client.shutdown().await.unwrap();
        let stream = Prefixed::new(Stream::plain(Socket::Unix(socket)), Vec::new());
        let service = service_fn(|_: hyper::Request<Incoming>| async { Ok::<_, Infallible>(not_found()) });
        serve_connection(stream, service).await;
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 404 Not Found\r\n"), "{answer}");
    }
}
