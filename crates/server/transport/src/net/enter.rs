//! Finds out which protocol a new connection speaks.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::net::io::{Socket, Stream};

/// What a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serves {
    GrpcAndHttp,
    GrpcOnly,
    HttpOnly,
}

/// The protocol that a client speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Greeting {
    Http1,
    Http2,
}

/// The first byte of every TLS connection: a handshake record.
const TLS_HANDSHAKE: u8 = 0x16;
/// Longest first line of HTTP/1, in bytes.
const FIRST_LINE_MAX: usize = 64 << 10;
/// Longest wait for that line, the same as for headers.
const FIRST_LINE_TIMEOUT: Duration = Duration::from_secs(300);
/// Longest wait for the HTTP/2 preface, if only gRPC is served or part of the preface has arrived.
const PREFACE_TIMEOUT: Duration = Duration::from_millis(grpc::limits::HANDSHAKE_MS);

/// Whether the first line is an HTTP/1 request; `None` while the line is incomplete. Anything else gets no
/// answer, as in Go, because an HTTP/2 client would take the answer for a frame.
fn is_http1(first: &[u8]) -> Option<bool> {
    let Some(end) = first.iter().position(|byte| *byte == b'\n') else {
        return (first.len() > FIRST_LINE_MAX).then_some(false);
    };
    let line = first[..end].strip_suffix(b"\r").unwrap_or(&first[..end]);
    let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
    let minor = words.last().and_then(|version| version.strip_prefix(b"HTTP/1."));
    Some(words.len() > 2 && matches!(minor, Some([b'0'..=b'9'])))
}

/// Reads until the protocol is known; `first` was read already. `None` if the client has closed the
/// connection, is too slow, or speaks something that is not served.
pub async fn first_bytes(stream: &Stream, serves: Serves, first: Vec<u8>) -> Option<(Greeting, Vec<u8>)> {
    // Both sides agreed on HTTP/2 during the TLS handshake.
    if stream.is_http2() {
        return Some((Greeting::Http2, first));
    }
    // With TLS, HTTP/2 is served only if both sides have agreed on it, as in etcd.
    if stream.is_secure() && serves == Serves::GrpcOnly {
        return None;
    }
    let http2_in_clear = !stream.is_secure() && serves != Serves::HttpOnly;
    let begun = Instant::now();
    let mut first = first;
    loop {
        let mut limit = if serves == Serves::GrpcOnly { PREFACE_TIMEOUT } else { FIRST_LINE_TIMEOUT };
        if !first.is_empty() {
            match grpc::preface(&first) {
                grpc::Preface::Incomplete => limit = PREFACE_TIMEOUT,
                grpc::Preface::Http2 => return http2_in_clear.then_some((Greeting::Http2, first)),
                grpc::Preface::Other if serves == Serves::GrpcOnly => return None,
                grpc::Preface::Other => match is_http1(&first) {
                    Some(true) => return Some((Greeting::Http1, first)),
                    Some(false) => return None,
                    None => {}
                },
            }
        }
        timeout_at(begun + limit, stream.ready(true, false)).await.ok()?.ok()?;
        let mut chunk = [0; 4096];
        match stream.read(&mut chunk) {
            Ok(Some(0)) | Err(_) => return None,
            Ok(Some(read)) => first.extend_from_slice(&chunk[..read]),
            Ok(None) => {}
        }
    }
}

/// Reads the first bytes of a connection, and says whether they begin a TLS handshake; `None` if none arrive
/// in time.
pub async fn is_tls(socket: &Socket, received: &mut Vec<u8>) -> Option<bool> {
    let mut chunk = [0; 1024];
    let until = Instant::now() + FIRST_LINE_TIMEOUT;
    loop {
        timeout_at(until, socket.ready(true, false)).await.ok()?.ok()?;
        match socket.read(&mut chunk) {
            Ok(Some(0)) | Err(_) => return None,
            Ok(Some(read)) => {
                received.extend_from_slice(&chunk[..read]);
                return Some(chunk[0] == TLS_HANDSHAKE);
            }
            Ok(None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_http1;

    #[test]
    fn only_a_request_line_is_http1() {
        assert_eq!(is_http1(b"GET /health HT"), None);
        assert_eq!(is_http1(b"GET /health HTTP/1.1\r\nHost: "), Some(true));
        assert_eq!(is_http1(b"POST /a b HTTP/1.0\n"), Some(true));
        assert_eq!(is_http1(b"INVALID CONNECTION PREFACE\r\n\r\n"), Some(false));
        assert_eq!(is_http1(b"GET /\r\n"), Some(false));
        assert_eq!(is_http1(b"\x16\x03\x01\n"), Some(false));
        assert_eq!(is_http1(&[b'a'; super::FIRST_LINE_MAX + 1]), Some(false));
    }
}
