//! The HTTP pages of a member, such as `/metrics`.

use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::{Body, Bytes};
use hyper::{Request, Response, StatusCode};
use tokio::time::{Instant, timeout_at};
use tower::ServiceExt;

use crate::{Client, Context, Endpoint, Scheme, TlsSettings, http};

/// Most bytes that are read of a page.
const PAGE_MAX: usize = 8 << 20;

/// Requests `/metrics`.
pub async fn ask(endpoint: &str, tls: Option<&TlsSettings>, until: Instant) -> Result<http::Answer, String> {
    get(endpoint, "/metrics", tls, until).await
}

/// Requests a path, with TLS where calls to this endpoint use it.
pub async fn get(
    endpoint: &str,
    path: &str,
    tls: Option<&TlsSettings>,
    until: Instant,
) -> Result<http::Answer, String> {
    get_with_token(endpoint, path, tls, None, until).await
}

/// Requests a path with the credentials of `client`. If the token is rejected, this logs in again, once. If that fails,
/// as it does without quorum, the rejection is returned.
pub async fn get_as(
    client: &Client,
    endpoint: &str,
    path: &str,
    until: Instant,
) -> Result<http::Answer, String> {
    let tls = client.config().tls.as_ref();
    let first = get_with_token(endpoint, path, tls, client.token(), until).await?;
    if first.response.status() != StatusCode::UNAUTHORIZED || !client.can_log_in() {
        return Ok(first);
    }
    match client.log_in(Context::timeout(until.saturating_duration_since(Instant::now()))).await {
        Ok(()) => get_with_token(endpoint, path, tls, client.token(), until).await,
        Err(_) => Ok(first),
    }
}

async fn get_with_token(
    endpoint: &str,
    path: &str,
    tls: Option<&TlsSettings>,
    token: Option<String>,
    until: Instant,
) -> Result<http::Answer, String> {
    let target = Endpoint::parse(endpoint);
    let scheme = match target.scheme() {
        Scheme::Https => "https",
        Scheme::None if tls.is_some() => "https",
        Scheme::None | Scheme::Http => "http",
        Scheme::Unix | Scheme::Unixs => return Err("there is no page of metrics behind a socket file".into()),
    };
    let url = format!("{scheme}://{}{path}", target.authority());
    let request =
        token.iter().fold(Request::get(url), |request, token| request.header("authorization", token));
    let request = request.body(Empty::<Bytes>::new()).map_err(|error| error.to_string())?;
    http::send_via(http::Route::LikeGrpc, &tls.cloned().unwrap_or_default(), request, until).await
}

/// Requests a path on the client's gRPC connection, without credentials, and returns the body.
pub async fn get_over_http2(client: &Client, path: &str, until: Instant) -> Result<String, String> {
    let (connection, _place) =
        client.pool().pick(Some(until), false).await.map_err(|error| error.to_string())?;
    let request = Request::get(path).body(tonic::body::Body::empty()).map_err(|error| error.to_string())?;
    let response =
        timeout_at(until, connection.channel().oneshot(request)).await.map_err(|_| "i/o timeout")?;
    match response.map_err(|error| error.to_string())? {
        response if response.status().is_success() => text(response, until).await,
        response => Err(format!("HTTP status {}", response.status())),
    }
}

/// The text of an answer.
pub async fn text<B>(answer: Response<B>, until: Instant) -> Result<String, String>
where
    B: Body<Error: std::error::Error + Send + Sync + 'static>,
{
    let body = timeout_at(until, Limited::new(answer.into_body(), PAGE_MAX).collect());
    let body = body.await.map_err(|_| "i/o timeout")?.map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
}

/// The value of a metric without labels.
pub fn value(text: &str, name: &str) -> Option<f64> {
    let mut values = text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    values.next()?.trim().parse().ok()
}
