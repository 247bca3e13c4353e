//! The messages that other threads send to a network thread.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use accounting::Summary;
use api::Status;
use bytes::Bytes;
use etcdserver::apply::reply::Reply;
use etcdserver::effect::{LeaseQuestion, LeaseTimes, Renewal, ReplyTo};
use tokio::sync::oneshot;
use transport::http::plain::PlainAnswer;
use usage::report::Stage;

use super::Order;

/// A message to a network thread.
pub(crate) enum Mail {
    /// Answers to requests that were applied.
    Replies(Vec<(ReplyTo, Result<Reply, Status>)>),
    /// Linearizable reads that may be answered from the published state.
    ReadReady(Vec<ReplyTo>),
    /// Answers to keepalives.
    Renewed(Vec<(Renewal, i64)>),
    /// Answers about leases.
    LeaseTimes(Vec<(LeaseQuestion, LeaseTimes)>),
    /// The leader's answer about a lease, with its keys. The caller's permission to read them has not been checked.
    LeaseKeys(LeaseQuestion, LeaseTimes, Vec<bytes::Bytes>),
    /// Requests that the member refused.
    Refused(Vec<(ReplyTo, Status)>),
    /// Changes of keys, in order. The published view already has them.
    Events(Arc<Vec<Arc<mvcc::EventBatch>>>),
    /// There has been no leader for long: streams that require one are ended.
    NoLeader,
    /// This member is degraded: the calls that it no longer serves are ended.
    Degraded,
    /// All clients are asked to connect again, so that a load balancer can choose another member.
    Disconnect,
    /// The store was replaced by one received from the leader; the published view is of the new one.
    Replaced,
    /// The physical part of a compaction ended at this revision.
    CompactionFinished(i64),
    /// What a task or a thread beside this one did for a call.
    Done(ReplyTo, Done),
    /// A request that its token, the NOSPACE alarm or a limit has delayed may proceed.
    Admitted(ReplyTo),
    /// For the audit log: a call fails, although its client is going to see a success.
    HiddenError(ReplyTo, Status),
    /// Calls that took long. This comes before their answers.
    Slow(Vec<(ReplyTo, CallStats)>),
    /// Calls that belong to the slowest ones. This comes before their answers too.
    Slowest(Vec<(ReplyTo, SlowCall)>),
    /// A usage report, to be returned with this thread's part.
    Usage(Box<Summary>, oneshot::Sender<Box<Summary>>),
    /// The answer to a request that is not gRPC.
    Plain(ReplyTo, PlainAnswer),
    /// An order of a caller inside this process.
    Inside(Order),
    /// Say goodbye to the clients and end the thread.
    Stop,
}

/// What was done for a call elsewhere.
pub(crate) enum Done {
    /// The answer, or why there is none.
    Answer(Result<Bytes, Status>),
    /// The next message of a stream.
    Chunk(Bytes),
    /// The end of a stream.
    End(Result<(), Status>),
}

/// A call for the list of the slowest requests, except for its client.
pub(crate) struct SlowCall {
    pub(crate) method: &'static str,
    pub(crate) key: usage::Key,
    /// Together they are the whole call.
    pub(crate) stages: [(Stage, Duration); 2],
}

/// What is logged about a slow call, except for its client.
pub(crate) struct CallStats {
    pub(crate) start: SystemTime,
    pub(crate) took: Duration,
    pub(crate) method: &'static str,
    pub(crate) request_count: i64,
    pub(crate) request_size: i64,
    pub(crate) response_count: i64,
    pub(crate) response_size: i64,
    pub(crate) content: String,
}

impl CallStats {
    /// A call that has just ended, without its counts, sizes and content.
    pub(crate) fn untold(method: &'static str, took: Duration) -> CallStats {
        CallStats {
            start: SystemTime::now().checked_sub(took).unwrap_or(SystemTime::UNIX_EPOCH),
            took,
            method,
            request_count: -1,
            request_size: -1,
            response_count: -1,
            response_size: -1,
            content: String::new(),
        }
    }
}
