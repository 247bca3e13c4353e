//! HTTP/1.1 requests, for the members' HTTP endpoints and for backups in object storage.

use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::client::TlsStream;

use crate::connection::{Stream, io_text};
use crate::proxy::{self, Proxy, Target};
use crate::{TlsSettings, tcp};

/// The answer to a request.
#[derive(Debug)]
pub struct Answer {
    /// Head and body. The body is a stream.
    pub response: Response<Incoming>,
    /// Expiry of the server's certificate as Unix time in seconds, if the connection used TLS.
    pub certificate_end: Option<i64>,
}

/// How a connection reaches its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Through the proxy that `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` select for the URL, if any.
    Environment,
    /// The same way as gRPC calls to that address. For the HTTP endpoints on a member's client port.
    LikeGrpc,
    /// Never through a proxy. For link-local credential endpoints, which a proxy cannot reach and must not see.
    Direct,
}

/// Sends a request to the host of its absolute URI, on a connection of its own and by [`Route::Environment`]. The
/// deadline applies until the head of the answer has arrived.
///
/// # Errors
/// The connection failed, or there was no answer in time. The text is Go's if Go has one.
pub async fn send<B>(tls: &TlsSettings, request: Request<B>, until: Instant) -> Result<Answer, String>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    send_via(Route::Environment, tls, request, until).await
}

/// Like [`send`], by the given route.
///
/// # Errors
/// As for [`send`].
pub async fn send_via<B>(
    route: Route,
    tls: &TlsSettings,
    request: Request<B>,
    until: Instant,
) -> Result<Answer, String>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let uri = request.uri().clone();
    let mut connection = Connection::open(route, tls, &uri, until).await?;
    timeout_at(until, connection.send(request)).await.map_err(|_| "i/o timeout")?
}

/// A connection to one server, which carries one request at a time.
#[derive(Debug)]
pub struct Connection<B> {
    sender: SendRequest<B>,
    server: Server,
    /// The proxy that requests must be adapted to.
    proxy: Option<&'static Proxy>,
    certificate_end: Option<i64>,
}

impl<B> Connection<B>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    /// Connects to the host of an absolute URI.
    ///
    /// # Errors
    /// The connection failed, or was not established before the deadline. The text is Go's if Go has one.
    pub async fn open(route: Route, tls: &TlsSettings, uri: &Uri, until: Instant) -> Result<Self, String> {
        timeout_at(until, Self::establish(route, tls, uri, until)).await.map_err(|_| "i/o timeout")?
    }

    async fn establish(route: Route, tls: &TlsSettings, uri: &Uri, until: Instant) -> Result<Self, String> {
        let host = uri.host().ok_or_else(|| format!("{uri}: no host"))?;
        let is_tls = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let server = Server { address: format!("{host}:{port}"), is_tls };
        let address = server.address.as_str();
        let proxy = if route == Route::Environment { Proxy::for_http(server.target()) } else { None };
        let mut stream: Box<dyn Stream> = match proxy {
            Some(proxy) => connect_proxy(proxy, tls, server.target(), until).await.map_err(proxy::failure)?,
            None if route == Route::LikeGrpc => {
                Box::new(proxy::connect_grpc(Proxy::for_grpc(address), address, until).await?)
            }
            None => Box::new(tcp::connect(address, until, None).await?),
        };
        let mut certificate_end = None;
        if is_tls {
            let name = tls.server_name.as_deref().unwrap_or_else(|| host.trim_matches(['[', ']']));
            let secured = handshake(tls, name, stream).await?;
            let certificate = secured.get_ref().1.peer_certificates().and_then(|chain| chain.first());
            certificate_end = certificate.and_then(|certificate| pki::leaf::end(certificate));
            stream = Box::new(secured);
        }
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
        // The task ends when the sender and the last answer have been dropped. An error of the connection also
        // appears in that answer.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Connection { sender, server, proxy, certificate_end })
    }

    /// Sends a request with an absolute URI of this connection's server, and waits for the head of the answer.
    ///
    /// # Errors
    /// The connection failed or was closed.
    pub async fn send(&mut self, mut request: Request<B>) -> Result<Answer, String> {
        let uri = request.uri().clone();
        let authority = uri.authority().ok_or_else(|| format!("{uri}: no host"))?;
        let value = HeaderValue::from_str(authority.as_str()).map_err(|error| error.to_string())?;
        request.headers_mut().entry(HOST).or_insert(value);
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = path.parse::<Uri>().map_err(|error| error.to_string())?;
        if let Some(proxy) = self.proxy {
            proxy.adapt(&mut request, self.server.target());
        }
        self.sender.ready().await.map_err(|error| error.to_string())?;
        let response = self.sender.send_request(request).await.map_err(|error| error.to_string())?;
        Ok(Answer { response, certificate_end: self.certificate_end })
    }

    /// Whether the connection is open and the previous answer has been read to its end.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.sender.is_ready()
    }

    /// Whether the connection can carry no further request.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

/// An owned [`Target`].
#[derive(Debug)]
struct Server {
    address: String,
    is_tls: bool,
}

impl Server {
    fn target(&self) -> Target<'_> {
        Target { address: &self.address, is_tls: self.is_tls }
    }
}

async fn connect_proxy(
    proxy: &Proxy,
    tls: &TlsSettings,
    target: Target<'_>,
    until: Instant,
) -> Result<Box<dyn Stream>, String> {
    let mut stream: Box<dyn Stream> = Box::new(tcp::connect(&proxy.address()?, until, None).await?);
    if let Some(name) = proxy.tls_name() {
        stream = Box::new(handshake(tls, name, stream).await?);
    }
    proxy.prepare(&mut stream, target, until).await.map_err(|error| error.to_string())?;
    Ok(stream)
}

async fn handshake(
    tls: &TlsSettings,
    name: &str,
    stream: Box<dyn Stream>,
) -> Result<TlsStream<Box<dyn Stream>>, String> {
    let config = tls.client_config("http/1.1").map_err(|error| error.to_string())?;
    let name = pki::verify::server_name(name).map_err(|error| error.to_string())?;
    tokio_rustls::TlsConnector::from(config).connect(name, stream).await.map_err(|error| io_text(&error))
}

/// Decodes the percent-escapes in a part of a URL. `None` if a `%` is not followed by two hexadecimal digits, which Go
/// rejects as well.
#[must_use]
pub fn percent_decode(text: &str) -> Option<Vec<u8>> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        let mut digit = || char::from(bytes.next()?).to_digit(16);
        decoded.push(if byte == b'%' { (digit()? * 16 + digit()?) as u8 } else { byte });
    }
    Some(decoded)
}
