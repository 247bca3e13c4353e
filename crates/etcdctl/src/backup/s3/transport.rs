//! The HTTP transport for buckets.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use client::{TlsSettings, http};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use tokio::time::{Instant, Sleep};

/// Longest wait for the head of an answer, and for anything more of it.
pub(super) const ANSWER_WAIT: Duration = Duration::from_secs(60);
/// Bytes of a request that must get through in a second. Four large ones can share a slow line.
const PACE: usize = 32 << 10;

/// Reaches buckets through our own HTTP client, so that TLS works as it does for clusters.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    pub(super) tls: TlsSettings,
    /// Longest wait for the head of an answer to a small request, and for anything more of any answer.
    pub(super) wait: Duration,
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let failed = |why: String| HttpError::new(HttpErrorKind::Connect, std::io::Error::other(why));
        let sending = Duration::from_secs((request.body().content_length() / PACE) as u64);
        let until = Instant::now() + self.wait + sending;
        let answer = http::send(&self.tls, request, until).await.map_err(failed)?;
        let (head, body) = answer.response.into_parts();
        let body = Answer { body, wait: self.wait, silence: None };
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

/// The body of an answer. It fails when nothing more comes: a connection that was cut off in silence would be waited
/// for for hours.
struct Answer {
    body: Incoming,
    wait: Duration,
    /// Ends when there has been nothing for too long.
    silence: Option<Pin<Box<Sleep>>>,
}

impl Body for Answer {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            self.silence = None;
            let failed = |error| HttpError::new(HttpErrorKind::Interrupted, error);
            return Poll::Ready(frame.map(|frame| frame.map_err(failed)));
        }
        let wait = self.wait;
        let silence = self.silence.get_or_insert_with(|| Box::pin(tokio::time::sleep(wait)));
        silence.as_mut().poll(cx).map(|()| {
            let why = std::io::Error::other("nothing more of the answer comes");
            Some(Err(HttpError::new(HttpErrorKind::Timeout, why)))
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use object_store::client::HttpRequestBody;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// A connection that was cut off in the middle of an answer stopped the backup for two hours.
    #[tokio::test]
    async fn an_answer_that_stops_in_the_middle_is_not_waited_for() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = hyper::Request::get(format!("http://{}/", listener.local_addr().unwrap()));
        let request = request.body(HttpRequestBody::empty()).unwrap();
        let answering = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            assert_ne!(socket.read(&mut [0; 1024]).await.unwrap(), 0);
            socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf").await.unwrap();
            socket
        };
        let connector = Connector { tls: TlsSettings::default(), wait: Duration::from_secs(2) };
        let (answer, _open) = tokio::join!(connector.call(request), answering);
        let error = answer.unwrap().into_body().bytes().await.unwrap_err();
        assert_eq!(error.kind(), HttpErrorKind::Timeout);
    }
}
