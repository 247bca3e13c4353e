//! One call: chooses a connection, sends the request, classifies failures, and retries.
//!
//! Invariants:
//! - A request that may have been executed is sent again only if that does no harm.
//! - Every failed attempt of a unary call is logged once, in the same words as Go's client, because people
//!   search for that line.

use std::fmt::Debug;
use std::marker::PhantomData;
use std::pin::Pin;
use std::time::Duration;

use api::error::{Code, Status};
use api::etcdserverpb as pb;
use api::metadata;
use api::methods::Method;
use api::{ErrorCode, v3electionpb, v3lockpb};
use bytes::Bytes;
use prost::Message;
use tokio::time::Instant;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::Stream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Streaming};
use tonic_prost::{ProstDecoder, ProstEncoder};

use crate::client::{Client, Field};
use crate::connection::{Connection, Place};
use crate::encoded::{BytesCodec, EncodedRequest};
use crate::error::Error;

/// Maximum number of attempts for one call, including the first.
const ATTEMPTS_MAX: u32 = 100;
/// For how long a call is repeated that the only endpoint declines. That suffices for several reconnections through a load balancer, and
/// returns the member's reason before the default dial timeout.
const DECLINED_PATIENCE: Duration = Duration::from_secs(1);
/// Wait after each quorum of attempts.
const BACKOFF: Duration = Duration::from_millis(25);
/// The error of a call that nobody has begun to execute. After this text Go's client repeats writes, too.
pub const NOT_TAKEN: &str = "there is no connection available";
/// The trailer in which a Mainstay member gives its reason for [`NOT_TAKEN`].
pub const REASON_TRAILER: &str = "mainstay-reason";
/// How a server says that it has not looked at a call, because it stops or has too much to do.
const REFUSED: &str = "stream error received: refused stream before processing any application logic";
/// The beginning of the error of a call that comes after the last one that a leaving server has taken. Those before it
/// go on, and end with other errors.
const BEHIND_THE_LAST: &str = "connection error received: ";
/// The beginning of the error for a stream that was reset without a reason, and so ends without a status.
const CUT_OFF: &str = "protocol error: missing grpc-status trailer";
/// The client's API version, sent with every call.
const API_VERSION: &str = "3.7";

/// Options of a call.
#[derive(Clone, Copy, Debug, Default)]
pub struct Context {
    /// When to give up. `None` means never.
    pub deadline: Option<Instant>,
    /// Fail if the server has no leader, instead of waiting for one.
    pub require_leader: bool,
    /// Do not send the deadline to the server, so that the reader of a stream can extend it.
    pub is_deadline_local: bool,
}

impl Context {
    /// No deadline.
    #[must_use]
    pub fn none() -> Context {
        Context::default()
    }

    /// A deadline after this time.
    #[must_use]
    pub fn timeout(after: Duration) -> Context {
        Context { deadline: Some(Instant::now() + after), ..Context::none() }
    }

    /// The same, with [`Context::require_leader`] set.
    #[must_use]
    pub fn with_leader(self) -> Context {
        Context { require_leader: true, ..self }
    }

    fn is_over(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }
}

/// A request with one answer.
pub trait Rpc: Message + Clone + Debug + 'static {
    /// The answer.
    type Response: Message + Default + Debug + 'static;
    /// The method.
    const METHOD: Method;
    /// Whether the request may be sent again after it may have been executed.
    const REPEATABLE: bool;
}

/// A request with a stream of answers, or a message of a stream of requests.
pub trait StreamRpc: Message + Clone + Debug + 'static {
    /// One answer.
    type Response: Message + Default + Debug + 'static;
    /// The method.
    const METHOD: Method;
}

macro_rules! rpcs {
    ($($module:ident::$request:ident => $response:ident = $method:ident, $repeatable:literal;)*) => {$(
        impl Rpc for $module::$request {
            type Response = $module::$response;
            const METHOD: Method = Method::$method;
            const REPEATABLE: bool = $repeatable;
        }
    )*};
}

rpcs! {
    pb::RangeRequest => RangeResponse = KvRange, true;
    pb::PutRequest => PutResponse = KvPut, false;
    pb::DeleteRangeRequest => DeleteRangeResponse = KvDeleteRange, false;
    pb::TxnRequest => TxnResponse = KvTxn, false;
    pb::CompactionRequest => CompactionResponse = KvCompact, false;
    pb::LeaseGrantRequest => LeaseGrantResponse = LeaseGrant, true;
    pb::LeaseRevokeRequest => LeaseRevokeResponse = LeaseRevoke, true;
    pb::LeaseTimeToLiveRequest => LeaseTimeToLiveResponse = LeaseTimeToLive, true;
    pb::LeaseLeasesRequest => LeaseLeasesResponse = LeaseLeases, true;
    pb::MemberAddRequest => MemberAddResponse = MemberAdd, false;
    pb::MemberRemoveRequest => MemberRemoveResponse = MemberRemove, false;
    pb::MemberUpdateRequest => MemberUpdateResponse = MemberUpdate, false;
    pb::MemberListRequest => MemberListResponse = MemberList, true;
    pb::MemberPromoteRequest => MemberPromoteResponse = MemberPromote, false;
    pb::AlarmRequest => AlarmResponse = MaintenanceAlarm, true;
    pb::StatusRequest => StatusResponse = MaintenanceStatus, true;
    pb::DefragmentRequest => DefragmentResponse = MaintenanceDefragment, false;
    pb::HashRequest => HashResponse = MaintenanceHash, true;
    pb::HashKvRequest => HashKvResponse = MaintenanceHashKv, true;
    pb::MoveLeaderRequest => MoveLeaderResponse = MaintenanceMoveLeader, true;
    pb::DowngradeRequest => DowngradeResponse = MaintenanceDowngrade, false;
    pb::AuthEnableRequest => AuthEnableResponse = AuthEnable, false;
    pb::AuthDisableRequest => AuthDisableResponse = AuthDisable, false;
    pb::AuthStatusRequest => AuthStatusResponse = AuthStatus, false;
    pb::AuthenticateRequest => AuthenticateResponse = Authenticate, false;
    pb::AuthUserAddRequest => AuthUserAddResponse = AuthUserAdd, false;
    pb::AuthUserGetRequest => AuthUserGetResponse = AuthUserGet, true;
    pb::AuthUserListRequest => AuthUserListResponse = AuthUserList, true;
    pb::AuthUserDeleteRequest => AuthUserDeleteResponse = AuthUserDelete, false;
    pb::AuthUserChangePasswordRequest => AuthUserChangePasswordResponse = AuthUserChangePassword, false;
    pb::AuthUserGrantRoleRequest => AuthUserGrantRoleResponse = AuthUserGrantRole, false;
    pb::AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse = AuthUserRevokeRole, false;
    pb::AuthRoleAddRequest => AuthRoleAddResponse = AuthRoleAdd, false;
    pb::AuthRoleGetRequest => AuthRoleGetResponse = AuthRoleGet, true;
    pb::AuthRoleListRequest => AuthRoleListResponse = AuthRoleList, true;
    pb::AuthRoleDeleteRequest => AuthRoleDeleteResponse = AuthRoleDelete, false;
    pb::AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse = AuthRoleGrantPermission, false;
    pb::AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse = AuthRoleRevokePermission, false;
    v3lockpb::LockRequest => LockResponse = Lock, false;
    v3lockpb::UnlockRequest => UnlockResponse = Unlock, false;
    v3electionpb::CampaignRequest => CampaignResponse = ElectionCampaign, false;
    v3electionpb::ProclaimRequest => ProclaimResponse = ElectionProclaim, false;
    v3electionpb::LeaderRequest => LeaderResponse = ElectionLeader, true;
    v3electionpb::ResignRequest => ResignResponse = ElectionResign, false;
}

macro_rules! streams {
    ($($module:ident::$request:ident => $response:ident = $method:ident;)*) => {$(
        impl StreamRpc for $module::$request {
            type Response = $module::$response;
            const METHOD: Method = Method::$method;
        }
    )*};
}

streams! {
    pb::RangeRequest => RangeStreamResponse = KvRangeStream;
    pb::SnapshotRequest => SnapshotResponse = MaintenanceSnapshot;
    pb::WatchRequest => WatchResponse = Watch;
    pb::LeaseKeepAliveRequest => LeaseKeepAliveResponse = LeaseKeepAlive;
    v3electionpb::LeaderRequest => LeaderResponse = ElectionObserve;
}

/// A failed attempt.
pub(crate) struct Failure {
    pub(crate) error: Error,
    peer: Option<String>,
    /// A member has rejected the call without executing it, and the error is its reason.
    is_declined: bool,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure { error, peer: None, is_declined: false }
    }
}

impl Failure {
    fn of_status(status: &tonic::Status, connection: &Connection) -> Failure {
        match status.metadata().get(REASON_TRAILER).and_then(|reason| reason.to_str().ok()) {
            Some(reason) if status.message() == NOT_TAKEN => {
                Failure { is_declined: true, ..Error::unavailable(reason).into() }
            }
            _ => judge(status, connection).into(),
        }
    }
}

impl Client {
    /// Makes a call with one answer. Retries as far as that is safe.
    ///
    /// # Errors
    /// The error of the last attempt, or [`Error::DeadlineExceeded`] once the deadline has passed.
    pub async fn call<R: Rpc>(&self, request: R, context: Context) -> Result<R::Response, Error> {
        let encoded = EncodedRequest::new(&request);
        drop(request);
        let response = self.call_boxed(encoded, context).await?;
        R::Response::decode(response)
            .map_err(|error| Error::Status(Status::new(Code::Internal, error.to_string())))
    }

    /// The box keeps the future's code in this crate; see [`crate::encoded`].
    #[inline(never)]
    fn call_boxed(
        &self,
        request: EncodedRequest,
        context: Context,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, Error>> + Send + '_>> {
        Box::pin(self.call_with_retries(request, context))
    }

    async fn call_with_retries(&self, request: EncodedRequest, context: Context) -> Result<Bytes, Error> {
        let size = request.message.len();
        let limit = self.config().max_request_bytes;
        let mut logins = 0;
        let mut attempt = 0;
        let mut declined_at = None;
        loop {
            if attempt > 0 {
                self.back_off(attempt, context).await;
            }
            let tried = if size > limit {
                let text = format!("trying to send message larger than max ({size} vs. {limit})");
                let error = Error::Status(Status::new(Code::ResourceExhausted, text));
                Err(error.into())
            } else {
                self.attempt(&request, context).await
            };
            let failure = match tried {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            self.log_failure(request.method, attempt, &failure);
            let error = failure.error;
            if matches!(error.code(), Code::DeadlineExceeded | Code::Canceled) && context.is_over() {
                return Err(Error::DeadlineExceeded);
            }
            if self.can_log_in() && logins < 2 && token_is_refused(&error, request.method) {
                logins += 1;
                self.renew_token(context).await.inspect_err(|error| {
                    let text = "retrying of unary invoker failed to fetch new auth token";
                    let fields = [("target", self.target()), ("error", error.to_string())];
                    self.log(
                        "warn",
                        line!(),
                        text,
                        fields.map(|(name, text)| (name, Field::Text(text))).into(),
                    );
                })?;
            } else if !failure.is_declined
                && !passes(&error, request.is_repeatable, self.pool().count(), self.token().is_some())
            {
                return Err(error);
            }
            attempt += 1;
            let may_move = !failure.is_declined
                || self.pool().count() > 1
                || declined_at.get_or_insert_with(Instant::now).elapsed() < DECLINED_PATIENCE;
            if attempt == ATTEMPTS_MAX || !may_move {
                return Err(error);
            }
        }
    }

    /// Waits before another attempt, but only after each quorum of attempts. The others follow at once, on
    /// the next endpoint.
    async fn back_off(&self, attempt: u32, context: Context) {
        let quorum = u32::try_from(self.pool().count() / 2 + 1).unwrap_or(u32::MAX);
        if attempt.is_multiple_of(quorum) {
            let until = Instant::now() + BACKOFF;
            tokio::time::sleep_until(context.deadline.map_or(until, |deadline| deadline.min(until))).await;
        }
    }

    fn log_failure(&self, method: Method, attempt: u32, failure: &Failure) {
        let no_peer = "Peer{Addr: <nil>, LocalAddr: <nil>, AuthInfo: <nil>}";
        let error = form_of_grpc(&failure.error);
        let fields = vec![
            ("target", Field::Text(self.target())),
            ("peer", Field::Text(failure.peer.clone().unwrap_or_else(|| no_peer.to_owned()))),
            ("method", Field::Text(method.path().to_owned())),
            ("attempt", Field::Number(u64::from(attempt))),
            ("error", Field::Text(error)),
        ];
        self.log("warn", line!(), "retrying of unary invoker failed", fields);
    }

    async fn attempt(&self, request: &EncodedRequest, context: Context) -> Result<Bytes, Failure> {
        // These two wait until somebody else gives something up.
        let lasts = matches!(request.method, Method::Lock | Method::ElectionCampaign);
        let (connection, _place) = self.pick(context, lasts).await?;
        let _expected_pause =
            (request.method == Method::MaintenanceDefragment).then(|| connection.expect_pause());
        let answer = self.call_on(&connection, request, context).await;
        answer.map_err(|failure| Failure { peer: Some(connection.peer().to_owned()), ..failure })
    }

    /// Makes a call once, on the given connection.
    pub(crate) async fn call_on(
        &self,
        connection: &Connection,
        request: &EncodedRequest,
        context: Context,
    ) -> Result<Bytes, Failure> {
        let mut message = Request::new(request.message.clone());
        self.describe(&mut message, request.method, context)?;
        let call = async {
            let mut grpc = self.grpc(connection);
            grpc.ready().await.map_err(|error| Error::unavailable(error.to_string()))?;
            let path = PathAndQuery::from_static(request.method.path());
            let answer = grpc.unary(message, path, BytesCodec).await;
            answer.map(tonic::Response::into_inner).map_err(|status| Failure::of_status(&status, connection))
        };
        match context.deadline {
            None => call.await,
            Some(deadline) => tokio::time::timeout_at(deadline, call)
                .await
                .unwrap_or_else(|_| Err(Error::from(ErrorCode::ContextDeadlineExceeded).into())),
        }
    }

    fn grpc(&self, connection: &Connection) -> tonic::client::Grpc<tonic::transport::Channel> {
        tonic::client::Grpc::new(connection.channel())
            .max_decoding_message_size(self.config().max_answer_bytes)
    }

    /// Adds the metadata that every request carries.
    fn describe<T>(&self, request: &mut Request<T>, method: Method, context: Context) -> Result<(), Error> {
        if let Some(deadline) = context.deadline.filter(|_| !context.is_deadline_local) {
            // The client's own timer ends the call. The server gets a slightly later deadline, so that it
            // does not answer first.
            let left = deadline.saturating_duration_since(Instant::now()) + Duration::from_millis(100);
            request.set_timeout(left);
        }
        let map = request.metadata_mut();
        map.insert(metadata::CLIENT_API_VERSION, MetadataValue::from_static(API_VERSION));
        if context.require_leader {
            map.insert(metadata::HAS_LEADER, MetadataValue::from_static(metadata::HAS_LEADER_TRUE));
        }
        // Some servers refuse even a login if it comes with an old token.
        if method != Method::Authenticate
            && let Some(token) = self.token()
        {
            let value = MetadataValue::try_from(token).map_err(|_| {
                Error::Config("the auth token contains characters that are invalid in a header".into())
            })?;
            map.insert(metadata::TOKEN, value);
        }
        Ok(())
    }

    async fn begin_stream(&self, context: Context) -> Result<(), Error> {
        self.renew_token(context).await.inspect_err(|error| {
            let fields = vec![("error", Field::Text(error.to_string()))];
            self.log("error", line!(), "clientv3/retry_interceptor: getToken failed", fields);
        })
    }

    /// Makes a call with a stream of answers. As in gRPC, it is repeated once if the server has refused it.
    ///
    /// # Errors
    /// The stream could not be opened.
    pub async fn stream<R: StreamRpc>(
        &self,
        request: R,
        context: Context,
    ) -> Result<Streaming<R::Response>, Error> {
        self.begin_stream(context).await?;
        match self.open_stream(request.clone(), context).await {
            Err(error) if error == Error::unavailable(NOT_TAKEN) => self.open_stream(request, context).await,
            opened => opened,
        }
    }

    async fn open_stream<R: StreamRpc>(
        &self,
        request: R,
        context: Context,
    ) -> Result<Streaming<R::Response>, Error> {
        let (connection, place) = self.pick(context, true).await.map_err(|error| {
            // Go's client retries only this one of the calls with a stream of answers, and logs its failures.
            if R::METHOD == Method::MaintenanceSnapshot {
                let fields = vec![("error", Field::Text(form_of_grpc(&error)))];
                self.log("error", line!(), "streamer failed to create ClientStream", fields);
            }
            over(error, context)
        })?;
        let mut message = Request::new(request);
        self.describe(&mut message, R::METHOD, context)?;
        let mut grpc = self.grpc(&connection);
        grpc.ready().await.map_err(|error| Error::unavailable(error.to_string()))?;
        let path = PathAndQuery::from_static(R::METHOD.path());
        let codec = Holding::<R, R::Response> { place, messages: PhantomData };
        let answer = grpc.server_streaming(message, path, codec).await;
        answer.map(tonic::Response::into_inner).map_err(|status| over(judge(&status, &connection), context))
    }

    /// Makes a call with streams in both directions. It is not retried once a connection was chosen.
    ///
    /// # Errors
    /// The stream could not be opened.
    pub async fn duplex<R: StreamRpc, S>(
        &self,
        requests: S,
        context: Context,
    ) -> Result<Streaming<R::Response>, Error>
    where
        S: Stream<Item = R> + Send + 'static,
    {
        self.begin_stream(context).await?;
        let picked = self.pick(context, true).await;
        let (connection, place) = picked.map_err(|error| over(error, context))?;
        let mut message = Request::new(requests);
        self.describe(&mut message, R::METHOD, context)?;
        let mut grpc = self.grpc(&connection);
        grpc.ready().await.map_err(|error| Error::unavailable(error.to_string()))?;
        let path = PathAndQuery::from_static(R::METHOD.path());
        let codec = Holding::<R, R::Response> { place, messages: PhantomData };
        let answer = grpc.streaming(message, path, codec).await;
        answer.map(tonic::Response::into_inner).map_err(|status| over(judge(&status, &connection), context))
    }
}

/// The buffers of a stream start small and grow with its messages. With tonic's default of 8 KiB in each direction, they
/// would be the largest part of a proxy's memory for each watch.
fn stream_buffers() -> BufferSettings {
    const INITIAL_BYTES: usize = 256;
    const YIELD_BYTES: usize = 32 << 10;
    BufferSettings::new(INITIAL_BYTES, YIELD_BYTES)
}

/// A codec that holds the place of a stream on its connection until the answers are dropped.
struct Holding<T, U> {
    place: Place,
    messages: PhantomData<(T, U)>,
}

struct HoldingDecoder<D> {
    decoder: D,
    _place: Place,
}

impl<T: Message + 'static, U: Message + Default + 'static> Codec for Holding<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = HoldingDecoder<ProstDecoder<U>>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(stream_buffers())
    }

    fn decoder(&mut self) -> Self::Decoder {
        HoldingDecoder { decoder: ProstDecoder::new(stream_buffers()), _place: self.place.take() }
    }
}

impl<D: Decoder> Decoder for HoldingDecoder<D> {
    type Item = D::Item;
    type Error = D::Error;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<D::Item>, D::Error> {
        self.decoder.decode(from)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.decoder.buffer_settings()
    }
}

/// The next message of a stream; `None` if the stream has ended without an error.
pub(crate) async fn next<T>(stream: &mut Streaming<T>) -> Result<Option<T>, Error> {
    stream.message().await.map_err(|status| judge_stream(&status))
}

impl Error {
    /// Converts the status with which a stream of answers has ended.
    #[must_use]
    pub fn of_stream(status: &tonic::Status) -> Error {
        judge_stream(status)
    }
}

/// The error with its gRPC code and description, as in log lines.
fn form_of_grpc(error: &Error) -> String {
    match error {
        Error::Status(status) => status.to_string(),
        other => other.to_string(),
    }
}

fn over(error: Error, context: Context) -> Error {
    match error.code() {
        Code::DeadlineExceeded | Code::Canceled if context.is_over() => Error::DeadlineExceeded,
        _ => error,
    }
}

pub(crate) fn token_is_refused(error: &Error, method: Method) -> bool {
    method != Method::Authenticate
        && (error.is(ErrorCode::InvalidAuthToken)
            || error.is(ErrorCode::AuthOldRevision)
            || error.is(ErrorCode::UserEmpty))
}

/// Whether the next attempt may succeed, with the token that there is.
fn passes(error: &Error, is_repeatable: bool, endpoints: usize, has_token: bool) -> bool {
    is_repeatable && error.code() == Code::Unavailable
        || is_of_learner(error, endpoints)
        // Somebody changes users or roles at this moment. Nothing was written, and a certificate is looked at anew.
        || error.is(ErrorCode::AuthOldRevision) && !has_token
        // A member without a leader never proposed it.
        || error.is(ErrorCode::ContextDeadlineExceeded)
        || matches!(error, Error::Status(status) if status.message == NOT_TAKEN)
}

/// Whether a learner has refused a call, and another endpoint may take it.
pub(crate) fn is_of_learner(error: &Error, endpoints: usize) -> bool {
    error.is(ErrorCode::NotSupportedForLearner) && endpoints > 1
}

/// Converts the status of a failed call. A status from the server is kept. One that the transport created
/// means that the connection broke.
fn judge(status: &tonic::Status, connection: &Connection) -> Error {
    match connection.closed_why() {
        _ if is_not_taken(status) => Error::unavailable(NOT_TAKEN),
        Some(why) if is_of_transport(status) => {
            Error::unavailable(format!("error reading from server: {why}"))
        }
        _ => judge_stream(status),
    }
}

/// Whether a call was still waiting here when its connection took no more, or was refused unseen.
fn is_not_taken(status: &tonic::Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        let text = error.to_string();
        if error.is::<tonic::ConnectError>()
            || error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled)
            || text == REFUSED
            || text.starts_with(BEHIND_THE_LAST)
        {
            return true;
        }
        source = error.source();
    }
    false
}

fn judge_stream(status: &tonic::Status) -> Error {
    // The transport has a timer of its own. It is set slightly later than the client's, but may still fire
    // first.
    if is_of_transport(status) && status.message() == "Timeout expired" {
        return ErrorCode::ContextDeadlineExceeded.into();
    }
    // Proxies do this to a stream when they have lost its member, or after a long silence. In Go's client it is an
    // internal error as well, after which watches go on.
    if status.message().starts_with(CUT_OFF) {
        let text = "stream terminated by RST_STREAM with error code: NO_ERROR";
        return Error::Status(Status::new(Code::Internal, text));
    }
    let code = i32::from(status.code());
    if is_of_transport(status) && matches!(status.code(), tonic::Code::Unknown | tonic::Code::Cancelled) {
        return Error::unavailable(format!("error reading from server: {}", status.message()));
    }
    if let Some(text) = too_long(status.message()) {
        return Error::Status(Status::new(Code::ResourceExhausted, text));
    }
    Error::Status(Status::new(Code::of(code), status.message().to_owned()))
}

/// Translates tonic's error text for an answer over the limit into that of Go's gRPC.
fn too_long(message: &str) -> Option<String> {
    let rest = message.strip_prefix("Error, decoded message length too large: found ")?;
    let (found, limit) = rest.strip_suffix(" bytes")?.split_once(" bytes, the limit is: ")?;
    Some(format!("grpc: received message larger than max ({found} vs. {limit})"))
}

fn is_of_transport(status: &tonic::Status) -> bool {
    std::error::Error::source(status).is_some()
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::mpsc;

    use super::*;
    use crate::client::Config;
    use crate::connection::tests::{HEADERS, RST_STREAM, accept, field, frame, next};
    use crate::watch::Outgoing;

    /// A client, and its server in the hands of the test.
    async fn connected(settings: &[u8]) -> (Client, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = vec![listener.local_addr().unwrap().to_string()];
        let client = Client::connect(Config { endpoints, ..Config::default() }).await.unwrap();
        let (_, server) = tokio::join!(client.pool().pick(None, false), accept(&listener, settings));
        (client, server)
    }

    /// An answer that is only an error.
    fn refusal(call: u32, error: ErrorCode) -> Vec<u8> {
        let code = field("grpc-status", &error.code().to_string());
        frame(HEADERS, 5, call, &[vec![0x88], code, field("grpc-message", error.message())].concat())
    }

    /// Writes through a proxy failed whenever a member stopped or had too much to do, although it had only refused to
    /// look at them.
    #[tokio::test]
    async fn a_write_that_nobody_has_begun_is_sent_again_after_a_pause() {
        let (client, mut server) = connected(&[]).await;
        let began = Instant::now();
        let written =
            tokio::spawn(async move { client.call(pb::PutRequest::default(), Context::none()).await });
        let unseen = frame(RST_STREAM, 0, 1, &7_u32.to_be_bytes());
        let leaderless = refusal(3, ErrorCode::ContextDeadlineExceeded);
        // This one may still be made.
        let late = refusal(5, ErrorCode::Timeout);
        for answer in [unseen, leaderless, late] {
            next(&mut server, HEADERS).await;
            server.write_all(&answer).await.unwrap();
        }
        assert_eq!(written.await.unwrap(), Err(ErrorCode::Timeout.into()));
        assert!(began.elapsed() >= 2 * BACKOFF);
    }

    /// Whoever stops, and a proxy after each thousand calls, names the last call that it has taken. Writes that were on
    /// their way at that moment failed, although nobody had seen them.
    #[tokio::test]
    async fn a_write_that_a_leaving_server_has_not_taken_goes_to_the_next_connection() {
        const GOAWAY: u8 = 7;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = vec![listener.local_addr().unwrap().to_string()];
        let client = Client::connect(Config { endpoints, ..Config::default() }).await.unwrap();
        tokio::spawn(async move {
            let mut leaving = accept(&listener, &[]).await;
            next(&mut leaving, HEADERS).await;
            leaving.write_all(&frame(GOAWAY, 0, 0, &[0; 8])).await.unwrap();
            let mut server = accept(&listener, &[]).await;
            next(&mut server, HEADERS).await;
            server.write_all(&refusal(1, ErrorCode::Timeout)).await.unwrap();
            std::future::pending::<()>().await;
        });
        let written = client.call(pb::PutRequest::default(), Context::none()).await;
        assert_eq!(written, Err(ErrorCode::Timeout.into()));
    }

    #[tokio::test]
    async fn a_stream_takes_up_its_place_until_it_is_dropped() {
        let two_calls = [0, 3, 0, 0, 0, 2];
        let (client, mut server) = connected(&two_calls).await;
        let (_requests, outgoing) = mpsc::channel::<pb::WatchRequest>(1);
        let answer = async {
            next(&mut server, HEADERS).await;
            server.write_all(&frame(HEADERS, 4, 1, &[0x88])).await.unwrap();
        };
        let (answers, ()) = tokio::join!(client.duplex(Outgoing(outgoing), Context::none()), answer);
        let (connection, _) = client.pool().pick(None, false).await.unwrap();
        assert!(answers.is_ok() && !connection.has_room(true));
        drop(answers);
        assert!(connection.has_room(true));
    }

    /// With a learner among the endpoints every second write failed.
    #[test]
    fn what_a_learner_refuses_is_sent_to_the_next_endpoint() {
        let learner = ErrorCode::NotSupportedForLearner.into();
        assert!(passes(&learner, false, 2, true));
        assert!(!passes(&learner, true, 1, true), "there is nobody else");
    }

    /// Clients that log in with a certificate got an error whenever somebody added a user at the same moment.
    #[test]
    fn a_change_of_users_does_not_fail_the_calls_of_certificates() {
        let old = ErrorCode::AuthOldRevision.into();
        assert!(passes(&old, false, 1, false));
        assert!(!passes(&old, false, 1, true), "the token stays as old as it is");
    }

    #[test]
    fn a_write_that_may_have_been_made_is_not_sent_again() {
        let broken = Error::unavailable("error reading from server: EOF");
        assert!(passes(&broken, true, 3, false) && !passes(&broken, false, 3, false));
        assert!(!passes(&ErrorCode::Compacted.into(), true, 3, false));
    }
}
