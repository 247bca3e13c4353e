//! Finds out why an endpoint cannot be used. A gRPC call retries until its deadline and then reports only that; a
//! probe connects once and classifies the failure. It sends no request and no credentials.

mod accepted;
mod route;

use std::sync::Arc;
use std::{fmt, io};

use pki::leaf::Leaf;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{AlertDescription, Error as TlsError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, timeout_at};

use crate::TlsSettings;
use crate::connection::{FRAME_SETTINGS, Stream, io_text};
use crate::endpoint::{Endpoint, Target};
use crate::proxy::{self, Proxy};
pub use accepted::{AcceptedCas, accepted_cas};
pub use route::{Route, route};

/// The client's connection preface and an empty SETTINGS frame (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// An endpoint that speaks HTTP/2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reached {
    /// When the server's certificate expires, in Unix seconds. `None` without TLS.
    pub certificate_expiry: Option<i64>,
}

/// Why an endpoint cannot be used. Texts are the underlying errors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The client's own certificate files cannot be used.
    Settings(String),
    /// The address is malformed, or its host name does not resolve.
    Address(String),
    /// Nothing listens there.
    Refused,
    /// No connection could be established.
    Unreachable(String),
    /// The connection was accepted, and then nothing arrived.
    Silent,
    /// The client used TLS and the server does not.
    ServerIsPlaintext,
    /// The server uses TLS and the client did not.
    ServerRequiresTls,
    /// The server's certificate is expired or not yet valid.
    ServerCertificateExpired(String),
    /// The server's certificate is for other hosts.
    ServerCertificateName(String),
    /// The server's certificate does not lead to a trusted CA.
    ServerCertificateUntrusted(String),
    /// The server requires a client certificate, and none is configured.
    ClientCertificateMissing,
    /// The client's certificate is expired or not yet valid.
    ClientCertificateExpired,
    /// The server rejected the client's certificate.
    ClientCertificateRejected(String),
    /// The handshake failed for another reason.
    Handshake(String),
    /// The server closed the connection, or responded in a protocol other than HTTP/2.
    NotGrpc,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Failure::Refused => "connection refused",
            Failure::Silent => "the connection is accepted, but there is no response",
            Failure::ServerIsPlaintext => "the server does not use TLS",
            Failure::ServerRequiresTls => "the server requires TLS",
            Failure::ClientCertificateMissing => "the server requires a client certificate",
            Failure::ClientCertificateExpired => "the client certificate has expired or is not yet valid",
            Failure::NotGrpc => "the server does not speak gRPC",
            Failure::Settings(text)
            | Failure::Address(text)
            | Failure::Unreachable(text)
            | Failure::ServerCertificateExpired(text)
            | Failure::ServerCertificateName(text)
            | Failure::ServerCertificateUntrusted(text)
            | Failure::ClientCertificateRejected(text)
            | Failure::Handshake(text) => text,
        })
    }
}

/// Connects to an endpoint as a client with these settings would.
///
/// # Errors
/// The reason why that client would fail.
pub async fn probe(
    endpoint: &Endpoint,
    tls: Option<&TlsSettings>,
    until: Instant,
) -> Result<Reached, Failure> {
    probe_after(endpoint, endpoint, tls, until).await
}

/// Like [`probe`], for a client with several endpoints. Its `first` one decides on TLS and the proxy for all.
///
/// # Errors
/// The reason why that client would fail.
pub async fn probe_after(
    first: &Endpoint,
    endpoint: &Endpoint,
    tls: Option<&TlsSettings>,
    until: Instant,
) -> Result<Reached, Failure> {
    let probe = Probe { endpoint, first, until, protocol: "h2" };
    let Some(tls) = first.tls(tls) else { return probe.plaintext().await };
    match probe.with_tls(&tls).await {
        // A member that waits for a repair offers only HTTP/1.1, and ends the handshake before any certificate is sent.
        Err(Failure::NotGrpc) => match (Probe { protocol: "http/1.1", ..probe }).with_tls(&tls).await {
            Ok(_) | Err(Failure::Silent) => Err(Failure::NotGrpc),
            Err(failure) => Err(failure),
        },
        result => result,
    }
}

struct Probe<'a> {
    endpoint: &'a Endpoint,
    /// The client's first endpoint.
    first: &'a Endpoint,
    until: Instant,
    /// What it offers in a TLS handshake (ALPN).
    protocol: &'static str,
}

/// How one connection failed.
enum Attempt {
    /// The cause is already known.
    Failed(Failure),
    Tls(TlsError),
    /// The server closed or reset the connection without a reason.
    Closed,
}

impl From<io::Error> for Attempt {
    fn from(error: io::Error) -> Attempt {
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<TlsError>());
        tls.map_or(Attempt::Closed, |error| Attempt::Tls(error.clone()))
    }
}

/// What a server sent in response to the preface.
#[derive(PartialEq, Eq)]
enum Protocol {
    Http2,
    Http1,
    Other,
}

impl Probe<'_> {
    async fn plaintext(&self) -> Result<Reached, Failure> {
        match self.greet(self.connect().await?).await {
            Ok(Protocol::Http2) => return Ok(Reached { certificate_expiry: None }),
            Err(Attempt::Failed(failure)) => return Err(failure),
            _ => {}
        }
        let unverified = TlsSettings { skip_verify: true, ..TlsSettings::default() };
        match self.handshake(&unverified).await {
            Ok(_) | Err(Attempt::Tls(TlsError::AlertReceived(_))) => Err(Failure::ServerRequiresTls),
            Err(_) => Err(Failure::NotGrpc),
        }
    }

    async fn with_tls(&self, tls: &TlsSettings) -> Result<Reached, Failure> {
        let (stream, certificate) = match self.handshake(tls).await {
            Ok(established) => established,
            Err(Attempt::Failed(failure)) => return Err(failure),
            Err(Attempt::Closed | Attempt::Tls(TlsError::InvalidMessage(_))) => {
                return Err(match self.greet(self.connect().await?).await {
                    Ok(Protocol::Http2 | Protocol::Http1) => Failure::ServerIsPlaintext,
                    _ => Failure::NotGrpc,
                });
            }
            Err(Attempt::Tls(error)) => return Err(self.explain(&error, tls).await),
        };
        // In TLS 1.3 the client learns only from its first read that its certificate was rejected.
        match self.greet(stream).await {
            Ok(Protocol::Http2) => {
                Ok(Reached { certificate_expiry: certificate.and_then(|der| pki::leaf::end(&der)) })
            }
            Ok(_) | Err(Attempt::Closed) => Err(Failure::NotGrpc),
            Err(Attempt::Failed(failure)) => Err(failure),
            Err(Attempt::Tls(error)) => Err(self.explain(&error, tls).await),
        }
    }

    async fn explain(&self, error: &TlsError, tls: &TlsSettings) -> Failure {
        let text = pki::text::of(error);
        let is_current = |der: &[u8]| pki::leaf::is_in_time(der, UnixTime::now().as_secs());
        match error {
            TlsError::InvalidCertificate(_) => {
                // The verifier reports only a text, so the certificate is fetched again and examined.
                let unverified = TlsSettings { skip_verify: true, ..tls.clone() };
                let certificate = self.handshake(&unverified).await.ok().and_then(|(_, der)| der);
                let has_other_name = |leaf: Leaf| leaf.check_host(&self.server_name(tls)).is_err();
                match certificate {
                    Some(der) if !is_current(&der) => Failure::ServerCertificateExpired(text),
                    Some(der) if Leaf::parse(&der).is_some_and(has_other_name) => {
                        Failure::ServerCertificateName(text)
                    }
                    _ => Failure::ServerCertificateUntrusted(text),
                }
            }
            TlsError::AlertReceived(AlertDescription::NoApplicationProtocol) => Failure::NotGrpc,
            TlsError::AlertReceived(alert) if is_about_client_certificate(*alert) => match tls.pair() {
                Ok(None) => Failure::ClientCertificateMissing,
                Ok(Some(pair)) if pair.cert.first().is_some_and(|der| !is_current(der)) => {
                    Failure::ClientCertificateExpired
                }
                Ok(Some(_)) => Failure::ClientCertificateRejected(text),
                Err(text) => Failure::Settings(text),
            },
            _ => Failure::Handshake(text),
        }
    }

    fn server_name(&self, tls: &TlsSettings) -> String {
        tls.server_name.clone().unwrap_or_else(|| self.endpoint.server_name())
    }

    /// Returns the TLS stream and the server's certificate.
    async fn handshake(
        &self,
        tls: &TlsSettings,
    ) -> Result<(Box<dyn Stream>, Option<CertificateDer<'static>>), Attempt> {
        let config = tls
            .client_config(self.protocol)
            .map_err(|error| Attempt::Failed(Failure::Settings(error.to_string())))?;
        let (stream, chain) = self.handshake_with(config, tls).await?;
        Ok((stream, chain.into_iter().next()))
    }

    async fn handshake_with(
        &self,
        config: Arc<rustls::ClientConfig>,
        tls: &TlsSettings,
    ) -> Result<(Box<dyn Stream>, Vec<CertificateDer<'static>>), Attempt> {
        let stream = self.connect().await.map_err(Attempt::Failed)?;
        let name = pki::verify::server_name(&self.server_name(tls))
            .map_err(|error| Attempt::Failed(Failure::Address(error.to_string())))?;
        let handshake = tokio_rustls::TlsConnector::from(config).connect(name, stream);
        let stream =
            timeout_at(self.until, handshake).await.map_err(|_| Attempt::Failed(Failure::Silent))??;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        Ok((Box::new(stream), chain))
    }

    async fn greet(&self, mut stream: Box<dyn Stream>) -> Result<Protocol, Attempt> {
        let mut head = [0; 4];
        let exchange = async {
            // If the server has already closed the connection, the read still finds its TLS alert.
            let written = async { stream.write_all(PREFACE).await.and(stream.flush().await) }.await;
            stream.read_exact(&mut head).await.and(written)
        };
        timeout_at(self.until, exchange).await.map_err(|_| Attempt::Failed(Failure::Silent))??;
        Ok(match &head {
            [0, _, _, FRAME_SETTINGS] => Protocol::Http2,
            b"HTTP" => Protocol::Http1,
            _ => Protocol::Other,
        })
    }

    async fn connect(&self) -> Result<Box<dyn Stream>, Failure> {
        match &self.endpoint.target {
            Target::Tcp(address) => {
                let proxy = Proxy::for_grpc(&self.first.authority()).and(Proxy::for_grpc(address));
                match proxy::connect_grpc(proxy, address, self.until).await {
                    Ok(stream) => Ok(Box::new(stream)),
                    Err(text) if proxy.is_some() => {
                        Err(Failure::Unreachable(format!("through the proxy in HTTPS_PROXY: {text}")))
                    }
                    Err(text) => Err(self.explain_tcp(address, text).await),
                }
            }
            Target::Unix(path) => match UnixStream::connect(path).await {
                Ok(stream) => Ok(Box::new(stream)),
                Err(error) => Err(match error.kind() {
                    io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => Failure::Refused,
                    _ => Failure::Unreachable(io_text(&error)),
                }),
            },
        }
    }

    /// A failed connection reports only a text, so its steps are repeated to find the one that fails.
    async fn explain_tcp(&self, address: &str, text: String) -> Failure {
        let addresses = match crate::tcp::resolve(address, self.until).await {
            Ok(resolved) => resolved.addresses,
            Err(_) if Instant::now() < self.until => return Failure::Address(text),
            Err(_) => return Failure::Unreachable(text),
        };
        for address in addresses {
            if let Ok(Err(error)) = timeout_at(self.until, TcpStream::connect(address)).await
                && error.kind() == io::ErrorKind::ConnectionRefused
            {
                return Failure::Refused;
            }
        }
        Failure::Unreachable(text)
    }
}

fn is_about_client_certificate(alert: AlertDescription) -> bool {
    matches!(
        alert,
        AlertDescription::CertificateRequired
            | AlertDescription::BadCertificate
            | AlertDescription::UnknownCA
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::DecryptError
            | AlertDescription::AccessDenied
    )
}
