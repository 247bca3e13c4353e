//! One connection and its calls, without any retry: tests that count acknowledged
//! writes must see every failure.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::watch_request::RequestUnion;
use client::{Rpc, StreamRpc};
use harness::PATIENCE;
use tokio::sync::mpsc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::Stream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// Longest answer that is taken.
const ANSWER_MAX: usize = 1 << 30;

/// A connection; clones share it. It is made with the first call.
#[derive(Clone, Debug)]
pub struct Link {
    channel: Channel,
    /// Whether requests go to a member only while it knows a leader.
    wants_leader: bool,
    /// Whether requests carry the header by which a member recognizes etcd's Go client.
    is_etcd_client: bool,
    /// The auth token that requests carry.
    token: Option<MetadataValue<Ascii>>,
}

/// The runtime of a client with a thread of its own.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be made")
}

/// The requests of a stream, taken from a queue.
pub struct Requests<T>(pub mpsc::Receiver<T>);

impl<T> Stream for Requests<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.poll_recv(cx)
    }
}

/// The answers of a stream.
#[derive(Debug)]
pub struct Answers<T>(Streaming<T>);

impl<T> Answers<T> {
    /// The next answer; `None` at the end.
    ///
    /// # Errors
    /// How the stream failed, or that it has been silent for too long.
    pub async fn message(&mut self) -> Result<Option<T>, Status> {
        limited(self.0.message()).await
    }
}

/// Ends a wait for a server that says nothing: its test has to fail, not to go on for ever.
async fn limited<T>(answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(PATIENCE, answer).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded(format!("no answer within {PATIENCE:?}"))))
}

impl Link {
    /// To `http://HOST:PORT`. Needs a runtime.
    pub fn new(url: &str) -> Link {
        Link::to(Endpoint::from_shared(url.to_owned()).expect("a URL made by a test is valid"))
    }

    /// To an endpoint with settings of its own, such as TLS. Needs a runtime.
    pub fn to(endpoint: Endpoint) -> Link {
        let channel = endpoint.connect_timeout(Duration::from_secs(2)).connect_lazy();
        Link { channel, wants_leader: false, is_etcd_client: false, token: None }
    }

    /// The same connection for requests and streams that the member ends when it knows no leader.
    pub fn with_leader(&self) -> Link {
        Link { wants_leader: true, ..self.clone() }
    }

    /// The same connection for requests that a degraded member rejects as it rejects those of etcd's Go client.
    pub fn as_etcd_client(&self) -> Link {
        Link { is_etcd_client: true, ..self.clone() }
    }

    /// Logs in, and returns the same connection for requests with the new token.
    pub async fn as_user(&self, name: &str, password: &str) -> Link {
        let request = api::etcdserverpb::AuthenticateRequest { name: name.into(), password: password.into() };
        let token = self.call(request).await.expect("the password is right").token;
        Link { token: Some(token.parse().expect("a token is ASCII")), ..self.clone() }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if self.wants_leader {
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        }
        if self.is_etcd_client {
            let version = MetadataValue::from_static("3.7");
            request.metadata_mut().insert(api::metadata::CLIENT_API_VERSION, version);
        }
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    fn grpc(&self) -> tonic::client::Grpc<Channel> {
        tonic::client::Grpc::new(self.channel.clone()).max_decoding_message_size(ANSWER_MAX)
    }

    /// A call with one answer.
    ///
    /// # Errors
    /// What the server answered, or what the transport made of its silence.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, Status> {
        limited(async move {
            let mut grpc = self.grpc();
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let path = PathAndQuery::from_static(R::METHOD.path());
            let codec = ProstCodec::<R, R::Response>::default();
            Ok(grpc.unary(self.request(request), path, codec).await?.into_inner())
        })
        .await
    }

    /// A call with a stream of answers.
    ///
    /// # Errors
    /// As [`Link::call`].
    pub async fn stream<R: StreamRpc>(&self, request: R) -> Result<Answers<R::Response>, Status> {
        limited(async move {
            let mut grpc = self.grpc();
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let path = PathAndQuery::from_static(R::METHOD.path());
            let codec = ProstCodec::<R, R::Response>::default();
            Ok(Answers(grpc.server_streaming(self.request(request), path, codec).await?.into_inner()))
        })
        .await
    }

    /// A call with streams both ways.
    ///
    /// # Errors
    /// As [`Link::call`].
    pub async fn duplex<R: StreamRpc>(
        &self,
        requests: mpsc::Receiver<R>,
    ) -> Result<Answers<R::Response>, Status> {
        limited(async move {
            let mut grpc = self.grpc();
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let path = PathAndQuery::from_static(R::METHOD.path());
            let codec = ProstCodec::<R, R::Response>::default();
            Ok(Answers(grpc.streaming(self.request(Requests(requests)), path, codec).await?.into_inner()))
        })
        .await
    }

    /// Opens a watch of all keys from a revision on. The sender keeps it open.
    ///
    /// # Errors
    /// As [`Link::call`].
    pub async fn watch_all(
        &self,
        start_revision: i64,
    ) -> Result<(mpsc::Sender<pb::WatchRequest>, Answers<pb::WatchResponse>), Status> {
        self.watch_below("\0", start_revision).await
    }

    /// Like [`Link::watch_all`], for the keys before `end`.
    pub async fn watch_below(
        &self,
        end: &'static str,
        start_revision: i64,
    ) -> Result<(mpsc::Sender<pb::WatchRequest>, Answers<pb::WatchResponse>), Status> {
        let (requests, queue) = mpsc::channel(4);
        let create = pb::WatchCreateRequest {
            key: "\0".into(),
            range_end: end.into(),
            start_revision,
            prev_kv: true,
            progress_notify: true,
            ..pb::WatchCreateRequest::default()
        };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.try_send(request).map_err(|_| Status::internal("a new queue has room"))?;
        Ok((requests, self.duplex(queue).await?))
    }

    /// Renews a lease: the seconds it has now, 0 when there is no such lease.
    ///
    /// # Errors
    /// As [`Link::call`], and when the stream ends or answers for another lease.
    pub async fn renew(&self, id: i64) -> Result<i64, Status> {
        let (requests, queue) = mpsc::channel(1);
        requests
            .try_send(pb::LeaseKeepAliveRequest { id })
            .map_err(|_| Status::internal("a new queue has room"))?;
        let answer = self.duplex(queue).await?.message().await?;
        let answer = answer
            .filter(|answer| answer.id == id)
            .ok_or_else(|| Status::internal("no answer for the lease"))?;
        Ok(answer.ttl)
    }
}
