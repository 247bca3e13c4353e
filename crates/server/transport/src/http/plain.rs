//! HTTP/2 requests that are not gRPC. They are served through TLS only, by the same functions as those of
//! HTTP/1.1.

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{Method, Version, header};
use axum::response::Response;
use bytes::Bytes;
use grpc::{PlainRequest, Replies};
use http_body_util::BodyExt;
use time::OffsetDateTime;
use time::macros::format_description;
use tokio::sync::Semaphore;

/// Header fields that only concern a connection of HTTP/1.1.
const OF_A_CONNECTION: [&str; 4] = ["connection", "transfer-encoding", "keep-alive", "upgrade"];

/// A part of the answer to a request that is not gRPC.
pub enum PlainAnswer {
    /// Status and header fields.
    Head(u16, Vec<(String, String)>),
    /// A part of the body.
    Data(Bytes),
    End,
}

impl PlainAnswer {
    /// Writes this part to the stream; returns how many bytes wait there to be sent.
    pub fn tell(self, replies: &mut Replies, stream: u32) -> usize {
        match self {
            PlainAnswer::Head(status, headers) => {
                let headers: Vec<(&str, &str)> =
                    headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
                replies.plain_head(stream, status, &headers);
                0
            }
            PlainAnswer::Data(data) => replies.plain_data(stream, data),
            PlainAnswer::End => {
                replies.plain_end(stream);
                0
            }
        }
    }
}

/// The request as the router takes it; `None` when its method or path is malformed.
pub fn request(plain: &PlainRequest<'_>) -> Option<Request> {
    let mut request = Request::new(Body::from(plain.body.to_vec()));
    *request.version_mut() = Version::HTTP_2;
    *request.method_mut() = Method::from_bytes(plain.method).ok()?;
    *request.uri_mut() = std::str::from_utf8(plain.path).ok()?.parse().ok()?;
    for (name, value) in plain.headers.iter().filter(|(name, _)| !name.starts_with(b":")) {
        let name = header::HeaderName::from_bytes(name).ok()?;
        request.headers_mut().append(name, header::HeaderValue::from_bytes(value).ok()?);
    }
    if let Some(host) = plain.headers.authority().and_then(|host| header::HeaderValue::from_bytes(host).ok())
    {
        request.headers_mut().entry(header::HOST).or_insert(host);
    }
    Some(request)
}

/// Passes an answer of the router to `tell`, in the parts that HTTP/2 sends.
pub async fn send(response: Response, is_head: bool, permits: &Semaphore, tell: &impl Fn(PlainAnswer)) {
    let (head, mut body) = response.into_parts();
    let fields = head.headers.iter().filter(|(name, _)| !OF_A_CONNECTION.contains(&name.as_str()));
    let mut headers: Vec<(String, String)> = fields
        .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_string())))
        .collect();
    let len = body.size_hint().exact().filter(|_| !head.headers.contains_key(header::CONTENT_LENGTH));
    headers.extend(len.map(|len| ("content-length".into(), len.to_string())));
    headers.push(("date".into(), date(OffsetDateTime::now_utc())));
    tell(PlainAnswer::Head(head.status.as_u16(), headers));
    while let Some(Ok(frame)) = body.frame().await {
        let Ok(data) = frame.into_data() else { continue };
        // The permits are withdrawn when the client has gone.
        let Ok(permit) = permits.acquire().await else { return };
        permit.forget();
        if !is_head {
            tell(PlainAnswer::Data(data));
        }
    }
    tell(PlainAnswer::End);
}

/// A date in the form of HTTP.
fn date(time: OffsetDateTime) -> String {
    let form = format_description!(
        "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
    );
    time.format(&form).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_those_of_http() {
        let time = OffsetDateTime::from_unix_timestamp(784_111_777).unwrap();
        assert_eq!(date(time), "Sun, 06 Nov 1994 08:49:37 GMT");
    }
}
