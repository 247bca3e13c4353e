//! HTTP/1.1 on the ports of clients, peers and metrics: hyper on sockets whose first bytes were read already.
//!
//! Paths are matched as by Go's multiplexer, because clients can see the difference: an unclean path is
//! redirected, and so is one that is known only with a slash at its end. Any other path is not found.
//!
//! Reading order: this file (sockets, ports, paths, answers), `normalize.rs`, `admit.rs`, `client.rs`, `health.rs`,
//! `version.rs`, `metrics.rs`, `debug.rs`, `gateway/`, `peer.rs`, `peer_raft.rs`, `peer_lease.rs`.

mod admit;
mod client;
mod debug;
mod gateway;
mod health;
mod io;
mod metrics;
mod normalize;
mod peer;
mod peer_accept;
mod peer_lease;
mod peer_raft;
mod plain;
mod query;
mod scrape;
mod status;
mod unread;
mod version;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::sync::mpsc;

use crate::member::handle::Shared;
use crate::net::io::Stream;
pub(crate) use io::Prefixed;

pub(crate) use admit::admit;
pub(crate) use debug::no_profiles;
pub(crate) use health::verdict;
pub(crate) use metrics::page;
pub(crate) use peer_accept::accept as accept_peers;
pub(crate) use plain::{answer as answer_plain, request as plain_request, send as send_plain};
pub(crate) use scrape::page_of_proxy;
pub(crate) use unread::{Account, Share};

/// Longest wait for the headers of a request.
const HEADER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(300);
/// Maximum number of header fields in a request. Beyond 6,553, a `HeaderMap` can panic on names whose hashes collide.
const HEADER_FIELDS_MAX: usize = 6000;

/// What a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    Client,
    /// For clients, through TLS. A browser has checked the certificate, so the `Host` header needs no check.
    SecureClient,
    /// The same, and the client has shown a certificate with a common name.
    NamedClient,
    Peer,
    Metrics,
}

/// How a request arrived.
#[derive(Clone)]
pub(crate) struct Arrival {
    pub(crate) port: Port,
    /// The network thread that serves it.
    pub(crate) thread: u16,
    /// Held by the task that keeps using the socket after its last request: that of a websocket.
    pub(crate) goes_on: Option<mpsc::Sender<()>>,
    /// Counts the answers of the JSON gateway until the client has read them.
    pub(crate) unread: Arc<Share>,
}

impl Arrival {
    /// A request on a port that is not for clients.
    pub(crate) fn of(port: Port) -> Arrival {
        let unread = Share::new(Account::new(usize::MAX, Arc::default()));
        Arrival { port, thread: 0, goes_on: None, unread }
    }
}

/// Serves one connection of a client that does not speak HTTP/2. Once `stops` is over, the answer under way
/// is the last one.
pub(crate) async fn serve_client(
    stream: Stream,
    first: Vec<u8>,
    shared: Arc<Shared>,
    thread: u16,
    unread: Arc<Share>,
    stops: impl Future<Output = ()>,
) {
    let port = match stream.common_name() {
        Some(name) if !name.is_empty() => Port::NamedClient,
        _ if stream.is_secure() => Port::SecureClient,
        _ => Port::Client,
    };
    let (goes_on, mut is_over) = mpsc::channel(1);
    let stream = Prefixed::new(stream, first).counted(unread.clone());
    let arrival = Arrival { port, thread, goes_on: Some(goes_on), unread };
    serve(stream, shared, arrival, stops).await;
    // If the connection has become a websocket, it counts as a connection until that ends.
    let _nobody_holds_it = is_over.recv().await;
}

/// Serves one connection of a peer or of a metrics listener.
pub(crate) async fn serve_other(stream: Stream, shared: Arc<Shared>, port: Port) {
    serve(Prefixed::new(stream, Vec::new()), shared, Arrival::of(port), std::future::pending()).await;
}

async fn serve(stream: Prefixed, shared: Arc<Shared>, arrival: Arrival, stops: impl Future<Output = ()>) {
    let router = Router::new().fallback(answer).with_state((shared, arrival));
    serve_until(stream, TowerToHyperService::new(router), stops).await;
}

/// Serves one connection of HTTP/1.1.
pub(crate) async fn serve_connection<S>(stream: Prefixed, service: S)
where
    S: hyper::service::Service<hyper::Request<hyper::body::Incoming>, Response = Response>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    serve_until(stream, service, std::future::pending()).await;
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

async fn serve_until<S>(stream: Prefixed, service: S, stops: impl Future<Output = ()>)
where
    S: hyper::service::Service<hyper::Request<hyper::body::Incoming>, Response = Response>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let connection = server().serve_connection(transport(stream), service).with_upgrades();
    let mut connection = std::pin::pin!(connection);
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

async fn answer(State((shared, arrival)): State<(Arc<Shared>, Arrival)>, mut request: Request) -> Response {
    if let Some(response) = admit(&mut request) {
        return response;
    }
    match arrival.port {
        Port::Client | Port::SecureClient | Port::NamedClient => {
            client::answer(&shared, &arrival, request).await
        }
        Port::Peer => peer::answer(&shared, request).await,
        Port::Metrics => metrics_port(&shared, request).await,
    }
}

/// Answers on the listeners for metrics: no check of the host, no CORS, and no other paths.
async fn metrics_port(shared: &Arc<Shared>, request: Request) -> Response {
    if let Some(elsewhere) = redirect(&request, &[]) {
        return elsewhere;
    }
    measured(shared, request).await.unwrap_or_else(not_found)
}

/// Health checks and metrics, which client ports serve, too. `None` for any other path.
async fn measured(shared: &Arc<Shared>, request: Request) -> Option<Response> {
    if request.uri().path() == "/metrics" {
        return Some(metrics::metrics(shared, request.headers()));
    }
    let answer = health::answer(shared, &request);
    answer.await
}

/// The answer to a method that a path does not support.
fn not_allowed(allow: &'static str) -> Response {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allow));
    response
}

/// The refusal of any method but `GET`; `None` for `GET`.
pub(crate) fn unless_get(request: &Request) -> Option<Response> {
    (request.method() != Method::GET).then(|| not_allowed("GET"))
}

pub(crate) fn not_found() -> Response {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// The redirection of an unclean path, or of one that lacks the slash of a known subtree.
pub(crate) fn redirect(request: &Request, subtrees: &[&str]) -> Option<Response> {
    let path = request.uri().path();
    let mut target = clean(path);
    if subtrees.iter().any(|subtree| subtree.strip_suffix('/') == Some(target.as_str())) {
        target.push('/');
    }
    if target == path || !path.starts_with('/') {
        return None;
    }
    if let Some(query) = request.uri().query() {
        target = format!("{target}?{query}");
    }
    let location = HeaderValue::from_str(&target).ok()?;
    let mut response = StatusCode::TEMPORARY_REDIRECT.into_response();
    response.headers_mut().insert(header::LOCATION, location);
    if matches!(*request.method(), Method::GET | Method::HEAD) {
        let escaped =
            target.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&#34;");
        *response.body_mut() = format!("<a href=\"{escaped}\">Temporary Redirect</a>.\n\n").into();
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    }
    Some(response)
}

/// A path without `.`, `..` and doubled slashes.
fn clean(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let mut cleaned = format!("/{}", parts.join("/"));
    if path.ends_with('/') && cleaned != "/" {
        cleaned.push('/');
    }
    cleaned
}

/// A plain text answer with the headers that Go's `http.Error` sets.
pub(crate) fn text(status: StatusCode, body: impl Into<Body>) -> Response {
    let mut response = plain(status, body);
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// A plain text answer whose type Go guesses from its content.
fn plain(status: StatusCode, body: impl Into<Body>) -> Response {
    typed(status, "text/plain; charset=utf-8", body)
}

/// A JSON answer.
fn json(body: impl Into<Body>) -> Response {
    typed(StatusCode::OK, "application/json", body)
}

pub(crate) fn typed(status: StatusCode, content_type: &'static str, body: impl Into<Body>) -> Response {
    (status, [(header::CONTENT_TYPE, content_type)], body.into()).into_response()
}

/// The value of a header field; empty when it is missing.
fn field<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Adds a header field whose value is made of plain characters.
fn set(response: &mut Response, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(HeaderName::from_static(name), value);
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;

    use super::*;
    use crate::net::io::Socket;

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

    #[test]
    fn paths_are_cleaned_as_in_go() {
        for (path, cleaned) in [
            ("/", "/"),
            ("//version", "/version"),
            ("/a/../version", "/version"),
            ("/a/./b/", "/a/b/"),
            ("/../..", "/"),
        ] {
            assert_eq!(clean(path), cleaned, "{path}");
        }
    }

    #[test]
    fn a_subtree_without_its_slash_is_redirected() {
        let request = |path: &str| Request::builder().uri(path).body(Body::empty()).unwrap();
        let location = |path: &str| {
            let response = redirect(&request(path), &["/v3/"])?;
            Some(response.headers()[header::LOCATION].to_str().unwrap().to_string())
        };
        assert_eq!(location("/v3").as_deref(), Some("/v3/"));
        assert_eq!(location("//x?y=1").as_deref(), Some("/x?y=1"));
        assert_eq!(location("/v3/kv"), None);
    }
}
