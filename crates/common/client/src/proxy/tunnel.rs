//! The handshakes that turn a connection to a proxy into a connection to the target.
//!
//! Neither reads past the proxy's response, because the target's first bytes may follow in the same packet.

use std::net::IpAddr;
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::Credentials;
use crate::connection::io_text;
use crate::endpoint::split_host_port;

/// Maximum length of the head of a response to `CONNECT`.
const HEAD_MAX: usize = 64 << 10;

// RFC 1928 and, for the password method, RFC 1929.
const SOCKS_VERSION: u8 = 5;
const SOCKS_NO_AUTHENTICATION: u8 = 0;
const SOCKS_PASSWORD: u8 = 2;
const SOCKS_PASSWORD_VERSION: u8 = 1;
const SOCKS_CONNECT: u8 = 1;
const SOCKS_IPV4: u8 = 1;
const SOCKS_NAME: u8 = 3;
const SOCKS_IPV6: u8 = 4;
const SOCKS_SUCCESS: u8 = 0;

/// Why a proxy did not open a tunnel.
#[derive(Debug)]
pub enum TunnelError {
    /// The connection to the proxy failed.
    Io(io::Error),
    /// The proxy did not respond before the deadline.
    TimedOut,
    /// The target cannot be written in a request.
    InvalidTarget(String),
    /// The response is not in the protocol that the proxy's URL names.
    Malformed,
    /// The response to `CONNECT` was not 200.
    Rejected {
        /// The status line and the header fields.
        head: String,
    },
    /// The SOCKS5 proxy requires other credentials.
    SocksAuthentication,
    /// The SOCKS5 proxy returned this reply code.
    SocksRejected(u8),
}

impl fmt::Display for TunnelError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TunnelError::Io(error) => f.write_str(&io_text(error)),
            TunnelError::TimedOut => f.write_str("i/o timeout"),
            TunnelError::InvalidTarget(address) => write!(f, "address {address:?} is not a valid HOST:PORT"),
            TunnelError::Malformed => {
                f.write_str("malformed response from the proxy; check the scheme and port of its URL")
            }
            TunnelError::Rejected { head } => {
                write!(f, "the proxy rejected CONNECT: {:?}", head.lines().next().unwrap_or_default())
            }
            TunnelError::SocksAuthentication => {
                f.write_str("SOCKS5 authentication failed; check the user and password in the proxy's URL")
            }
            TunnelError::SocksRejected(code) => {
                let reason = match code {
                    2 => "connection not allowed by ruleset",
                    3 => "network unreachable",
                    4 => "host unreachable",
                    5 => "connection refused",
                    _ => "general failure",
                };
                write!(f, "the SOCKS5 proxy returned code {code}: {reason}")
            }
        }
    }
}

impl std::error::Error for TunnelError {}

impl From<io::Error> for TunnelError {
    fn from(error: io::Error) -> TunnelError {
        TunnelError::Io(error)
    }
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

async fn receive<const N: usize>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Opens a tunnel with `CONNECT` (RFC 9110, 9.3.6).
pub(super) async fn http_connect(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    address: &str,
    credentials: Option<&Credentials>,
) -> Result<(), TunnelError> {
    if !address.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(TunnelError::InvalidTarget(address.to_owned()));
    }
    let authorization =
        credentials.map(|it| format!("Proxy-Authorization: {}\r\n", it.basic())).unwrap_or_default();
    let request = format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n{authorization}\r\n");
    send(stream, request.as_bytes()).await?;
    let mut head = receive::<5>(stream).await?.to_vec();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if !head.starts_with(b"HTTP/") || head.len() == HEAD_MAX {
            return Err(TunnelError::Malformed);
        }
        head.push(stream.read_u8().await?);
    }
    let head = String::from_utf8_lossy(&head).into_owned();
    match head.split_ascii_whitespace().nth(1) {
        Some("200") => Ok(()),
        _ => Err(TunnelError::Rejected { head }),
    }
}

/// Opens a tunnel with SOCKS5.
pub(super) async fn socks5(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    address: &str,
    credentials: Option<&Credentials>,
) -> Result<(), TunnelError> {
    let request = socks_request(address).ok_or_else(|| TunnelError::InvalidTarget(address.to_owned()))?;
    socks_authenticate(stream, credentials).await?;
    send(stream, &request).await?;
    let bound_address_len = match receive(stream).await? {
        [SOCKS_VERSION, SOCKS_SUCCESS, _, SOCKS_IPV4] => 4,
        [SOCKS_VERSION, SOCKS_SUCCESS, _, SOCKS_IPV6] => 16,
        [SOCKS_VERSION, SOCKS_SUCCESS, _, SOCKS_NAME] => usize::from(stream.read_u8().await?),
        [SOCKS_VERSION, code, ..] if code != SOCKS_SUCCESS => return Err(TunnelError::SocksRejected(code)),
        _ => return Err(TunnelError::Malformed),
    };
    stream.read_exact(&mut vec![0; bound_address_len + size_of::<u16>()]).await?;
    Ok(())
}

fn socks_request(address: &str) -> Option<Vec<u8>> {
    let (host, port) = split_host_port(address)?;
    let (kind, host) = match host.parse() {
        Ok(IpAddr::V4(ip)) => (SOCKS_IPV4, ip.octets().to_vec()),
        Ok(IpAddr::V6(ip)) => (SOCKS_IPV6, ip.octets().to_vec()),
        Err(_) => (SOCKS_NAME, length_prefixed(host.as_bytes())?),
    };
    Some([&[SOCKS_VERSION, SOCKS_CONNECT, 0, kind][..], &host, &port.to_be_bytes()].concat())
}

async fn socks_authenticate(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    credentials: Option<&Credentials>,
) -> Result<(), TunnelError> {
    let greeting: &[u8] = match credentials {
        Some(_) => &[SOCKS_VERSION, 2, SOCKS_NO_AUTHENTICATION, SOCKS_PASSWORD],
        None => &[SOCKS_VERSION, 1, SOCKS_NO_AUTHENTICATION],
    };
    send(stream, greeting).await?;
    let credentials = match (receive(stream).await?, credentials) {
        ([SOCKS_VERSION, SOCKS_NO_AUTHENTICATION], _) => return Ok(()),
        ([SOCKS_VERSION, SOCKS_PASSWORD], Some(credentials)) => credentials,
        ([SOCKS_VERSION, _], _) => return Err(TunnelError::SocksAuthentication),
        _ => return Err(TunnelError::Malformed),
    };
    let fields = length_prefixed(&credentials.user).zip(length_prefixed(&credentials.password));
    let (user, password) = fields.ok_or(TunnelError::SocksAuthentication)?;
    send(stream, &[&[SOCKS_PASSWORD_VERSION][..], &user, &password].concat()).await?;
    match receive(stream).await? {
        [_, SOCKS_SUCCESS] => Ok(()),
        _ => Err(TunnelError::SocksAuthentication),
    }
}

/// `None` if the field is longer than 255 bytes.
fn length_prefixed(field: &[u8]) -> Option<Vec<u8>> {
    Some([&[u8::try_from(field.len()).ok()?], field].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials() -> Credentials {
        Credentials { user: b"u".to_vec(), password: b"pw".to_vec() }
    }

    #[tokio::test]
    async fn connect_leaves_the_first_bytes_of_the_target_unread() {
        let mut stream = tokio::io::join(&b"HTTP/1.0 200 OK\r\nVia: x\r\n\r\nfirst"[..], Vec::new());
        http_connect(&mut stream, "a:1", Some(&credentials())).await.unwrap();
        let (unread, sent) = stream.into_inner();
        assert_eq!(unread, b"first");
        assert_eq!(sent, b"CONNECT a:1 HTTP/1.1\r\nHost: a:1\r\nProxy-Authorization: Basic dTpwdw==\r\n\r\n");
    }

    #[tokio::test]
    async fn connect_reports_each_kind_of_failure() {
        let endless = format!("HTTP/1.1 200 OK\r\n{}", "a".repeat(HEAD_MAX));
        for (address, response, expected) in [
            ("a:1", "HTTP/1.1 407 Log in\n\n", "the proxy rejected CONNECT: \"HTTP/1.1 407 Log in\""),
            ("a:1", "HTTP/1.1 200", "EOF"),
            ("a:1", "SSH-2.0-x\r\n", "malformed response"),
            ("a:1", &endless, "malformed response"),
            ("a\r\nb:1", "", "address \"a\\r\\nb:1\" is not"),
        ] {
            let mut stream = tokio::io::join(response.as_bytes(), Vec::new());
            let error = http_connect(&mut stream, address, None).await.unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[tokio::test]
    async fn socks5_sends_the_password_and_the_unresolved_name() {
        let mut stream =
            tokio::io::join(&b"\x05\x02\x01\x00\x05\x00\x00\x03\x01x\x00\x09first"[..], Vec::new());
        socks5(&mut stream, "db:258", Some(&credentials())).await.unwrap();
        let (unread, sent) = stream.into_inner();
        assert_eq!(unread, b"first");
        assert_eq!(sent, b"\x05\x02\x00\x02\x01\x01u\x02pw\x05\x01\x00\x03\x02db\x01\x02");
    }

    #[tokio::test]
    async fn socks5_reports_each_kind_of_failure() {
        for (response, expected) in [
            (&b"\x05\xff"[..], "SOCKS5 authentication failed"),
            (b"\x05\x02\x01\x01", "SOCKS5 authentication failed"),
            (b"\x05\x00\x05\x05\x00\x01", "the SOCKS5 proxy returned code 5: connection refused"),
            (b"HTTP/1.1 400", "malformed response"),
        ] {
            let mut stream = tokio::io::join(response, Vec::new());
            let error = socks5(&mut stream, "[::2]:1", Some(&credentials())).await.unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
