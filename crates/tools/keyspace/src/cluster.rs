//! Single requests to a running cluster.

use std::time::{Duration, Instant};

use api::ErrorCode;
use api::error::{Code, Status};
use api::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, TxnRequest, request_op, response_op};
use api::mvccpb::KeyValue;
use client::{Client, Context, Error, Rpc};

/// The default of the server's `--max-txn-ops`.
pub(crate) const TXN_OPS: usize = 128;
/// Keys and values in one transaction. It is below the default of the server's `--max-request-bytes`.
pub const TXN_BYTES: usize = 1 << 20;
const RATE_LIMIT_PAUSE: Duration = Duration::from_millis(100);

/// How current a read is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// It sees every acknowledged write, and needs quorum.
    Linearizable,
    /// It sees what one member has applied.
    Serializable,
}

/// A running cluster, and how requests are sent to it. In all requests, revision 0 is the current one.
#[derive(Clone, Copy)]
pub struct Cluster<'a> {
    /// Sends the requests.
    pub client: &'a Client,
    /// Applies to each request separately.
    pub timeout: Duration,
    /// Applies to all reads.
    pub consistency: Consistency,
}

impl Cluster<'_> {
    /// Sends any request. One that a rate limit has rejected had no effect, and is repeated within the timeout.
    pub async fn call<R: Rpc>(self, request: R) -> Result<R::Response, Error> {
        let started = Instant::now();
        loop {
            match self.client.call(request.clone(), Context::timeout(self.timeout)).await {
                Err(Error::Status(status))
                    if limits::is_rate_rejection(status.code, &status.message)
                        && started.elapsed() < self.timeout =>
                {
                    tokio::time::sleep(RATE_LIMIT_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// The request for a range, or for one key if `end` is empty.
    pub fn range(self, key: &[u8], end: &[u8], revision: i64) -> RangeRequest {
        RangeRequest {
            key: key.to_vec().into(),
            range_end: end.to_vec().into(),
            revision,
            serializable: self.consistency == Consistency::Serializable,
            ..RangeRequest::default()
        }
    }

    /// Reads one key.
    pub async fn get(self, key: &[u8], revision: i64) -> Result<Option<KeyValue>, Error> {
        Ok(self.call(self.range(key, &[], revision)).await?.kvs.pop())
    }

    /// Counts the keys in a range.
    pub async fn count(self, key: &[u8], end: &[u8], revision: i64) -> Result<RangeResponse, Error> {
        self.call(RangeRequest { count_only: true, ..self.range(key, end, revision) }).await
    }

    /// The store's revision. Unlike a status request, this needs only the permission to read the key.
    pub async fn revision(self, key: &[u8]) -> Result<i64, Error> {
        Ok(self.count(key, &[], 0).await?.header.unwrap_or_default().revision)
    }

    /// Returns fewer keys than the request's limit if the response would be too large.
    pub(crate) async fn page(self, mut request: RangeRequest) -> Result<RangeResponse, Error> {
        loop {
            match self.call(request.clone()).await {
                Err(error) if is_too_large(&error) && request.limit > 1 => {
                    request.limit = (request.limit / 16).max(1);
                }
                result => return result,
            }
        }
    }

    /// Sends several reads as one transaction, and returns a response for each.
    pub(crate) async fn ranges(self, ranges: Vec<RangeRequest>) -> Result<Vec<RangeResponse>, Error> {
        let expected = ranges.len();
        let operation = |range| RequestOp { request: Some(request_op::Request::RequestRange(range)) };
        let txn =
            TxnRequest { success: ranges.into_iter().map(operation).collect(), ..TxnRequest::default() };
        let responses: Vec<RangeResponse> = (self.call(txn).await?.responses.into_iter())
            .filter_map(|op| match op.response? {
                response_op::Response::ResponseRange(range) => Some(range),
                _ => None,
            })
            .collect();
        if responses.len() != expected {
            let text = "the cluster returned an incomplete transaction response";
            return Err(Error::Status(Status::new(Code::Internal, text)));
        }
        Ok(responses)
    }
}

/// Whether a message exceeded a size limit of the server, of gRPC or of this client.
pub fn is_too_large(error: &Error) -> bool {
    // etcd uses gRPC's code for message sizes for two conditions of its own as well, and so do usage limits.
    let is_limit =
        matches!(error, Error::Status(status) if limits::is_rejection(status.code, &status.message));
    let is_other = is_limit || error.is(ErrorCode::NoSpace) || error.is(ErrorCode::TooManyRequests);
    error.is(ErrorCode::RequestTooLarge) || (error.code() == Code::ResourceExhausted && !is_other)
}

/// Whether a transaction may succeed with fewer operations.
pub(crate) fn needs_smaller_txn(error: &Error) -> bool {
    error.is(ErrorCode::TooManyOps) || is_too_large(error)
}

/// The first possible key after this one.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
