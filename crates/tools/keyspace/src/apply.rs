//! Writes the keys of a plan to a running cluster.
//!
//! Each write is guarded by the revision that the plan saw, so a concurrent write is never overwritten. Keys are written
//! in batches, which overlap at a distance. A batch that is rejected has no effect, and is halved until it fits or the
//! offending key is isolated.

use std::collections::VecDeque;
use std::fmt;

use api::ErrorCode;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse, request_op,
};
use cli::progress::Progress;

use crate::Error;
use crate::cluster::{Cluster, TXN_BYTES, TXN_OPS, is_too_large};
use crate::pipeline::Pipeline;
use crate::plan::{Action, Difference, Plan, batch_len, refill};
use crate::revisions::Revisions;
use crate::stored::Stored;

/// Why a key was not written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// It changed after the comparison.
    Modified,
    /// Its lease no longer exists.
    LeaseExpired,
    /// It exceeds the request size limit of the server or the client.
    TooLarge,
    /// An undo restored it after a later deletion, and has taken that write back.
    Deleted,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Rejection::Modified => "it was modified after the comparison",
            Rejection::LeaseExpired => "its lease has expired",
            Rejection::TooLarge => "it exceeds --max-request-bytes of the server or of etcdctl",
            Rejection::Deleted => "another client created and deleted it during the undo",
        })
    }
}

/// Is called for each key that is rejected.
pub type OnRejection = fn(&[u8], Rejection);

/// What was written.
#[derive(Default)]
pub struct Applied {
    /// The number of keys that the cluster lacked.
    pub created: usize,
    /// The number of keys that were replaced.
    pub overwritten: usize,
    /// The number of keys that were deleted.
    pub deleted: usize,
    /// Those of the transactions, as far as they were confirmed.
    pub revisions: Revisions,
    /// The number of keys whose lease expired after the comparison.
    pub expired: usize,
    /// The number of keys that were rejected for another reason.
    pub rejected: usize,
    /// The error that stopped the work early.
    pub failure: Option<Error>,
}

/// Writes the keys that a plan marks for it.
pub async fn apply(cluster: Cluster<'_>, stored: &Stored, plan: &Plan, on_rejection: OnRejection) -> Applied {
    let mut writer = Writer::new(cluster, stored, plan);
    loop {
        let next = writer.next_rejection().await;
        writer.progress.clear();
        let Ok(Some((write, rejection))) = next else {
            return Applied { failure: next.err(), ..writer.applied };
        };
        on_rejection(&write.stored.key, rejection);
        match rejection {
            Rejection::LeaseExpired => writer.applied.expired += 1,
            _ => writer.applied.rejected += 1,
        }
    }
}

/// A transaction that was sent.
struct Batch {
    writes: Vec<Difference>,
    response: Result<TxnResponse, client::Error>,
}

/// Why a batch had no effect.
#[derive(Clone, Copy)]
enum Setback {
    Rejected(Rejection),
    TooManyOps,
}

struct Writer<'a> {
    cluster: Cluster<'a>,
    stored: &'a Stored,
    writes: Box<dyn Iterator<Item = Result<Difference, Error>> + 'a>,
    queue: VecDeque<Difference>,
    pipeline: Pipeline<'a, Batch>,
    /// The server does not publish its limits, so they are learned from rejections.
    keys_max: usize,
    bytes_max: usize,
    /// The length of the next batch.
    window: usize,
    progress: Progress,
    applied: Applied,
}

impl<'a> Writer<'a> {
    fn new(cluster: Cluster<'a>, stored: &'a Stored, plan: &'a Plan) -> Writer<'a> {
        let writes = plan.differences().filter(|next| next.as_ref().map_or(true, Difference::is_write));
        let mut progress = Progress::counting("writing", "keys");
        progress.of(plan.writes() as u64);
        Writer {
            cluster,
            stored,
            writes: Box::new(writes),
            queue: VecDeque::new(),
            pipeline: Pipeline::new(),
            keys_max: TXN_OPS,
            bytes_max: TXN_BYTES,
            window: TXN_OPS,
            progress,
            applied: Applied::default(),
        }
    }

    /// Writes up to the next key that is rejected, and returns that. `None` when all keys are done.
    async fn next_rejection(&mut self) -> Result<Option<(Difference, Rejection)>, Error> {
        loop {
            // The batches that are still in flight may take effect, so they are counted even after an error.
            let (mut failed, mut outcome) = (Vec::new(), Ok(None));
            match self.send_until_failure().await {
                Ok(batch) => failed.extend(batch),
                Err(error) => outcome = Err(error),
            }
            while let Some(batch) = self.pipeline.next().await {
                failed.extend(self.count(batch));
            }
            // All of them are sent again, and the first one decides how.
            for Batch { writes, response } in failed.into_iter().rev() {
                let len = writes.len();
                outcome = outcome.and(setback(response, len).map(|setback| Some((setback, len))));
                writes.into_iter().rev().for_each(|write| self.queue.push_front(write));
            }
            match outcome? {
                None => return Ok(None),
                Some((Setback::TooManyOps, len)) => (self.keys_max, self.window) = (len / 2, len / 2),
                Some((Setback::Rejected(rejection), 1)) => {
                    return Ok(self.queue.pop_front().map(|write| (write, rejection)));
                }
                Some((Setback::Rejected(Rejection::TooLarge), len)) => {
                    self.bytes_max = self.queue.iter().take(len).map(size).sum::<usize>() / 2;
                }
                Some((Setback::Rejected(_), len)) => self.window = len / 2,
            }
        }
    }

    /// Returns the first batch that fails. `None` when all keys are written.
    async fn send_until_failure(&mut self) -> Result<Option<Batch>, Error> {
        loop {
            let has_more = refill(&mut self.queue, &mut self.writes, self.window)?;
            let next =
                if has_more { self.pipeline.next_or_vacancy().await } else { self.pipeline.next().await };
            match next.map(|batch| self.count(batch)) {
                None if has_more => self.send().await?,
                None => return Ok(None),
                Some(None) => self.window = self.keys_max.min(self.window * 2),
                Some(failed) => return Ok(failed),
            }
        }
    }

    async fn send(&mut self) -> Result<(), Error> {
        let cluster = self.pipeline.behind_others(self.cluster);
        self.pipeline.calibrate(cluster, &self.queue[0].stored.key).await.map_err(Error::Write)?;
        let len = batch_len(self.queue.iter().take(self.window).map(size), self.bytes_max);
        let txn = self.transaction(len)?;
        let writes = self.queue.drain(..len).collect();
        self.pipeline.send(async move { Batch { writes, response: cluster.call(txn).await } });
        Ok(())
    }

    /// Returns the batch if it has failed.
    fn count(&mut self, batch: Batch) -> Option<Batch> {
        let Ok(TxnResponse { succeeded: true, header, .. }) = batch.response else { return Some(batch) };
        let count = |action| batch.writes.iter().filter(|write| write.action() == action).count();
        self.applied.created += count(Action::Create);
        self.applied.overwritten += count(Action::Overwrite);
        self.applied.deleted += count(Action::Delete);
        let revision = header.unwrap_or_default().revision;
        self.applied.revisions.insert(revision..=revision);
        self.progress.add(batch.writes.len() as u64);
        None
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
            let key = stored.key.clone();
            let request = if stored.is_tombstone {
                request_op::Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
            } else {
                let (value, lease) = (self.stored.value(stored)?, stored.lease);
                request_op::Request::RequestPut(PutRequest { key, value, lease, ..Default::default() })
            };
            txn.success.push(RequestOp { request: Some(request) });
        }
        Ok(txn)
    }
}

/// The key is in both the guard and the put.
fn size(write: &Difference) -> usize {
    2 * write.stored.key.len() + write.stored.value_size as usize
}

/// Fails unless the response proves that the batch had no effect, and that another one may succeed.
fn setback(response: Result<TxnResponse, client::Error>, len: usize) -> Result<Setback, Error> {
    Ok(match response {
        Ok(_) => Setback::Rejected(Rejection::Modified),
        Err(error) if error.is(ErrorCode::LeaseNotFound) => Setback::Rejected(Rejection::LeaseExpired),
        Err(error) if is_too_large(&error) => Setback::Rejected(Rejection::TooLarge),
        Err(error) if error.is(ErrorCode::TooManyOps) && len > 1 => Setback::TooManyOps,
        Err(error) => return Err(Error::Write(error)),
    })
}
