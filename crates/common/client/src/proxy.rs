//! Connections through the proxy that `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` select.
//!
//! Upstream etcd has two sets of rules, and a deployment may depend on either:
//!
//! | | HTTP requests (Go's `net/http`) | gRPC (grpc-go) |
//! |---|---|---|
//! | variable | the one of the URL's scheme | always `HTTPS_PROXY` |
//! | plaintext target | the proxy forwards each request | `CONNECT` |
//! | TLS target | `CONNECT` | `CONNECT` |
//! | `https://` proxy | TLS to the proxy | plaintext to the proxy |
//! | proxy without a port | the port of its scheme | 443 |
//!
//! A `socks5://` proxy works for both. The proxy resolves the target's name, which may be unknown on this machine.
//!
//! Reading order: `environment.rs` (which proxy applies), `no_proxy.rs`, `url.rs`, `tunnel.rs` (the handshakes).

mod environment;
mod no_proxy;
mod tunnel;
mod url;

use std::fmt;

use base64::Engine;
use hyper::header::{HeaderValue, PROXY_AUTHORIZATION};
use hyper::{Request, Uri};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use self::environment::Environment;
pub use self::tunnel::TunnelError;
use crate::tcp;

/// The server that a connection is meant for.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// `host:port`.
    pub address: &'a str,
    /// Whether the server expects TLS.
    pub is_tls: bool,
}

/// The protocol that a proxy speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Http,
    Https,
    Socks5,
    /// The URL is malformed, so every connection fails.
    Invalid,
}

/// The user and password of a proxy's URL, percent-decoded.
#[derive(Clone, PartialEq, Eq)]
struct Credentials {
    user: Vec<u8>,
    password: Vec<u8>,
}

impl fmt::Debug for Credentials {
    // The password stays out of debug output.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// The value of `Proxy-Authorization` (RFC 7617).
    fn basic(&self) -> String {
        let pair = [&self.user[..], b":", &self.password].concat();
        format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(pair))
    }
}

/// A proxy from the environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proxy {
    protocol: Protocol,
    /// An IPv6 address keeps its brackets.
    host: String,
    /// Decimal digits. A number that is too large is reported when the proxy is dialled.
    port: Option<String>,
    credentials: Option<Credentials>,
}

impl Proxy {
    /// The proxy for HTTP requests to a server; `None` for a direct connection.
    #[must_use]
    pub fn for_http(target: Target<'_>) -> Option<&'static Proxy> {
        Environment::of_process().select(target)
    }

    /// The proxy for gRPC calls to `host:port`; `None` for a direct connection.
    #[must_use]
    pub fn for_grpc(address: &str) -> Option<&'static Proxy> {
        Proxy::for_http(Target { address, is_tls: true })
    }

    /// The `host:port` to dial for HTTP requests.
    ///
    /// # Errors
    /// The variable's value is malformed. The text does not repeat it, because it may contain a password.
    pub fn address(&self) -> Result<String, String> {
        self.address_or(match self.protocol {
            Protocol::Http | Protocol::Invalid => "80",
            Protocol::Https => "443",
            Protocol::Socks5 => "1080",
        })
    }

    fn grpc_address(&self) -> Result<String, String> {
        if self.protocol == Protocol::Socks5 { self.address() } else { self.address_or("443") }
    }

    fn address_or(&self, default_port: &str) -> Result<String, String> {
        if self.protocol == Protocol::Invalid {
            return Err("invalid proxy URL: set HTTPS_PROXY and HTTP_PROXY to [SCHEME://][USER:PASSWORD@]HOST:PORT, or unset them".into());
        }
        Ok(format!("{}:{}", self.host, self.port.as_deref().unwrap_or(default_port)))
    }

    /// The name in the proxy's certificate, if HTTP requests reach the proxy itself over TLS.
    #[must_use]
    pub fn tls_name(&self) -> Option<&str> {
        (self.protocol == Protocol::Https).then(|| self.host.trim_matches(['[', ']']))
    }

    /// Whether the proxy forwards each HTTP request to this target, instead of opening a tunnel.
    fn forwards(&self, target: Target<'_>) -> bool {
        !target.is_tls && self.protocol != Protocol::Socks5
    }

    /// Prepares a connection to the proxy for HTTP requests to `target`: opens a tunnel if one is needed. Each
    /// request on the connection must then pass through [`Proxy::adapt`].
    ///
    /// # Errors
    /// The proxy rejected the tunnel, or did not respond before the deadline.
    pub async fn prepare<S>(
        &self,
        stream: &mut S,
        target: Target<'_>,
        until: Instant,
    ) -> Result<(), TunnelError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        if self.forwards(target) { Ok(()) } else { self.tunnel(stream, target.address, until).await }
    }

    /// Gives a request that the proxy forwards its absolute URI (RFC 9112, 3.2.2) and the proxy's credentials.
    /// Requests in a tunnel stay as they are, so the server never sees those credentials.
    pub fn adapt<B>(&self, request: &mut Request<B>, target: Target<'_>) {
        if !self.forwards(target) {
            return;
        }
        // Proxies replace `Host` by the authority of the URI, and a signature may cover that header.
        let host = request.headers().get(hyper::header::HOST).and_then(|host| host.to_str().ok());
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        // If the host is invalid in a URI, the proxy rejects the request and the caller sees its response.
        if let Ok(uri) = format!("http://{}{path}", host.unwrap_or(target.address)).parse::<Uri>() {
            *request.uri_mut() = uri;
        }
        if let Some(Ok(mut value)) = self.credentials.as_ref().map(|it| HeaderValue::try_from(it.basic())) {
            value.set_sensitive(true);
            request.headers_mut().insert(PROXY_AUTHORIZATION, value);
        }
    }

    async fn tunnel<S>(&self, stream: &mut S, address: &str, until: Instant) -> Result<(), TunnelError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let credentials = self.credentials.as_ref();
        let handshake = async {
            match self.protocol {
                Protocol::Socks5 => tunnel::socks5(stream, address, credentials).await,
                _ => tunnel::http_connect(stream, address, credentials).await,
            }
        };
        timeout_at(until, handshake).await.unwrap_or(Err(TunnelError::TimedOut))
    }
}

/// Go's text for a failure on the way to a proxy.
#[must_use]
pub fn failure(why: impl fmt::Display) -> String {
    format!("proxyconnect tcp: {why}")
}

/// Connects to the gRPC server at `host:port`, through `proxy` if there is one.
///
/// # Errors
/// The server or the proxy cannot be reached, or the proxy rejected the tunnel. The text is grpc-go's.
pub async fn connect_grpc(proxy: Option<&Proxy>, address: &str, until: Instant) -> Result<TcpStream, String> {
    let Some(proxy) = proxy else { return Ok(tcp::connect(address, until, None).await?) };
    let mut stream = tcp::connect(&proxy.grpc_address()?, until, None).await?;
    match proxy.tunnel(&mut stream, address, until).await {
        Ok(()) => Ok(stream),
        Err(TunnelError::Rejected { head }) => {
            Err(format!("failed to do connect handshake, response: {}", gotext::quote(head.as_bytes())))
        }
        Err(error) => Err(failure(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adapted(proxy: &str, is_tls: bool) -> (String, Option<HeaderValue>) {
        let mut request = Request::get("/bucket/a%20b?x=1").header("host", "s3.test").body(()).unwrap();
        url::parse(proxy).unwrap().adapt(&mut request, Target { address: "s3.test:80", is_tls });
        (request.uri().to_string(), request.headers().get(PROXY_AUTHORIZATION).cloned())
    }

    #[test]
    fn only_forwarded_requests_carry_the_absolute_uri_and_the_credentials() {
        let basic = Some(HeaderValue::from_static("Basic dTpwQA=="));
        assert_eq!(adapted("http://u:p%40@proxy", false), ("http://s3.test/bucket/a%20b?x=1".into(), basic));
        assert_eq!(adapted("http://u:p%40@proxy", true), ("/bucket/a%20b?x=1".into(), None));
        assert_eq!(adapted("socks5://u:p%40@proxy", false), ("/bucket/a%20b?x=1".into(), None));
    }

    #[test]
    fn default_ports_differ_between_http_and_grpc() {
        for (proxy, http, grpc) in [
            ("proxy", "proxy:80", "proxy:443"),
            ("https://proxy", "proxy:443", "proxy:443"),
            ("socks5h://proxy", "proxy:1080", "proxy:1080"),
            ("[::1]:3128", "[::1]:3128", "[::1]:3128"),
        ] {
            let proxy = url::parse(proxy).unwrap();
            assert_eq!((proxy.address(), proxy.grpc_address()), (Ok(http.into()), Ok(grpc.into())));
        }
    }
}
