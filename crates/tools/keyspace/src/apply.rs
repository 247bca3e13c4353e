//! Writes the keys of a plan to a running cluster.
//!
//! Each put is guarded by the revision that the plan saw, so a concurrent write is never overwritten. Keys are written
//! in batches. A batch that is rejected has no effect, and is halved until it fits or the offending key is isolated.

use std::collections::VecDeque;
use std::fmt;

use api::ErrorCode;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest, request_op};
use cli::progress::Progress;

use crate::Error;
use crate::cluster::{Cluster, TXN_OPS, is_too_large};
use crate::plan::{Action, Difference, Plan, batch_len, refill};
use crate::stored::Stored;

/// Below the default of the server's `--max-request-bytes`.
const BYTES_PER_TXN: usize = 1 << 20;

/// Why a key was not written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// It changed after the comparison.
    Modified,
    /// Its lease no longer exists.
    LeaseExpired,
    /// It exceeds the request size limit of the server or the client.
    TooLarge,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Rejection::Modified => "it was modified after the comparison",
            Rejection::LeaseExpired => "its lease has expired",
            Rejection::TooLarge => "it exceeds --max-request-bytes of the server or of etcdctl",
        })
    }
}

/// Writes the keys that a plan marks for it, in order.
pub struct Writer<'a> {
    cluster: Cluster<'a>,
    stored: &'a Stored,
    writes: Box<dyn Iterator<Item = Result<Difference, Error>> + 'a>,
    queue: VecDeque<Difference>,
    /// The server does not publish its limits, so they are learned from rejections.
    keys_max: usize,
    bytes_max: usize,
    /// The length of the next batch.
    window: usize,
    progress: Progress,
    /// The number of keys that the cluster lacked.
    pub created: usize,
    /// The number of keys that were replaced.
    pub overwritten: usize,
}

impl<'a> Writer<'a> {
    /// Writes nothing yet.
    pub fn new(cluster: Cluster<'a>, stored: &'a Stored, plan: &'a Plan) -> Writer<'a> {
        let writes = plan.differences().filter(|next| next.as_ref().map_or(true, Difference::is_write));
        let mut progress = Progress::counting("writing", "keys");
        progress.of(plan.writes() as u64);
        Writer {
            cluster,
            stored,
            writes: Box::new(writes),
            queue: VecDeque::new(),
            keys_max: TXN_OPS,
            bytes_max: BYTES_PER_TXN,
            window: TXN_OPS,
            progress,
            created: 0,
            overwritten: 0,
        }
    }

    /// Writes up to the next key that is rejected, and returns that. `None` when all keys are done.
    pub async fn next_rejection(&mut self) -> Result<Option<(Difference, Rejection)>, Error> {
        let result = self.write().await;
        self.progress.clear();
        result
    }

    async fn write(&mut self) -> Result<Option<(Difference, Rejection)>, Error> {
        let size = |write: &Difference| 2 * write.stored.key.len() + write.stored.value_size as usize;
        while refill(&mut self.queue, &mut self.writes, self.window)? {
            let len = batch_len(self.queue.iter().take(self.window).map(size), self.bytes_max);
            let rejection = match self.cluster.call(self.transaction(len)?).await {
                Ok(response) if response.succeeded => {
                    let created =
                        self.queue.drain(..len).filter(|write| write.action() == Action::Create).count();
                    self.created += created;
                    self.overwritten += len - created;
                    self.window = self.keys_max.min(self.window * 2);
                    self.progress.add(len as u64);
                    continue;
                }
                Ok(_) => Rejection::Modified,
                Err(error) if error.is(ErrorCode::LeaseNotFound) => Rejection::LeaseExpired,
                Err(error) if is_too_large(&error) => Rejection::TooLarge,
                Err(error) if error.is(ErrorCode::TooManyOps) && len > 1 => {
                    (self.keys_max, self.window) = (len / 2, len / 2);
                    continue;
                }
                Err(error) => return Err(Error::Write(error)),
            };
            if len == 1 {
                return Ok(self.queue.pop_front().map(|write| (write, rejection)));
            } else if rejection == Rejection::TooLarge {
                self.bytes_max = self.queue.iter().take(len).map(size).sum::<usize>() / 2;
            } else {
                self.window = len / 2;
            }
        }
        Ok(None)
    }

    fn transaction(&self, len: usize) -> Result<TxnRequest, Error> {
        let mut txn = TxnRequest::default();
        for Difference { stored, live, .. } in self.queue.iter().take(len) {
            // A key that does not exist has the modification revision 0.
            let seen = live.as_ref().map_or(0, |live| live.mod_revision);
            txn.compare.push(Compare {
                key: stored.key.clone(),
                target: CompareTarget::Mod as i32,
                result: CompareResult::Equal as i32,
                target_union: Some(TargetUnion::ModRevision(seen)),
                ..Compare::default()
            });
            let put = PutRequest {
                key: stored.key.clone(),
                value: self.stored.value(stored)?,
                lease: stored.lease,
                ..Default::default()
            };
            txn.success.push(RequestOp { request: Some(request_op::Request::RequestPut(put)) });
        }
        Ok(txn)
    }
}
