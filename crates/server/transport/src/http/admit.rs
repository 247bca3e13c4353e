//! What Go's server does with a request before any handler sees it. All ports share this.

use std::fmt::Write;

use ::client::http::percent_decode;
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, Uri, Version, header};
use axum::response::{IntoResponse, Response};

use super::response::{plain, set};

/// Prepares a request for routing. Returns the response if the request must not be routed.
pub fn admit(request: &mut Request) -> Option<Response> {
    if request.version() == Version::HTTP_11 && !request.headers().contains_key(header::HOST) {
        return Some(bad_request("400 Bad Request: missing required Host header"));
    }
    if request.uri().path() == "*" {
        // `OPTIONS *` asks about the server as a whole.
        return (request.method() == Method::OPTIONS).then(|| StatusCode::OK.into_response());
    }
    // The host of an absolute URI takes precedence over the header (RFC 9112, 3.2.2).
    let host = request.uri().authority().and_then(|authority| authority.as_str().rsplit('@').next());
    if let Some(Ok(host)) = host.map(HeaderValue::from_str) {
        request.headers_mut().insert(header::HOST, host);
    }
    match canonical(request.uri()) {
        Some(uri) => *request.uri_mut() = uri,
        None => return Some(bad_request("400 Bad Request")),
    }
    None
}

fn bad_request(text: &'static str) -> Response {
    let mut response = plain(StatusCode::BAD_REQUEST, text);
    set(&mut response, "connection", "close");
    response
}

/// The URI with the needless escapes of its path decoded, so that routes can be compared as text. `None` if the path
/// is malformed.
///
/// Escaped slashes and dots stay escaped: Go's multiplexer does not take them for separators or for `..`.
fn canonical(uri: &Uri) -> Option<Uri> {
    let mut pieces = uri.path().split('%');
    let mut target = pieces.next().filter(|first| first.starts_with('/'))?.to_owned();
    if target.len() == uri.path().len() {
        return Some(uri.clone());
    }
    for piece in pieces {
        let escaped = format!("%{piece}");
        match *percent_decode(&escaped)?.first()? {
            byte if byte.is_ascii_alphanumeric() || b"-_~".contains(&byte) => {
                target.push(char::from(byte));
                target.push_str(&piece[2..]);
            }
            _ => target.push_str(&escaped),
        }
    }
    if let Some(query) = uri.query() {
        write!(target, "?{query}").ok()?;
    }
    target.parse().ok()
}

/// The rest of a path below a subtree, fully decoded. That is how upstream's handlers of subtrees see it.
pub fn below(path: &str, subtree: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&percent_decode(path.strip_prefix(subtree)?)?).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded_once_and_never_into_separators() {
        for (given, expected) in [
            ("/%76ersio%6e?a=%76", Some("/version?a=%76")),
            ("/readyz/non%5Flearner", Some("/readyz/non_learner")),
            ("/a%2Fb/%2e%2e/%2576", Some("/a%2Fb/%2e%2e/%2576")),
            ("/a%", None),
            ("/a%7%36", None),
            ("/a%zz", None),
        ] {
            let uri = canonical(&given.parse().unwrap());
            assert_eq!(uri.map(|uri| uri.to_string()).as_deref(), expected, "{given}");
        }
        assert_eq!(below("/v3/kv%2Frange", "/v3/").as_deref(), Some("kv/range"));
    }
}
