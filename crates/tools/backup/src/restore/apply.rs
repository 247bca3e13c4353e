//! Writes the keys of a diff to a running cluster.
//!
//! Each put is guarded by the revision that the diff saw, so a concurrent write is never overwritten. Keys are written
//! in batches. A batch that is rejected has no effect, and is halved until it fits or the offending key is isolated.

use std::fmt;

use api::ErrorCode;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest, request_op};
use cli::progress::Busy;
use datadir::snapshot_db::SnapshotDb;

use super::diff::{Action, Cluster, Diff, Difference, batch_len, is_too_large};
use crate::Error;

/// The default of the server's `--max-txn-ops`.
const KEYS_PER_TXN: usize = 128;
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

/// What was written.
#[derive(Default)]
pub struct Applied<'a> {
    /// The number of keys that the cluster lacked.
    pub created: usize,
    /// The number of keys that were replaced.
    pub overwritten: usize,
    /// The keys that were not written.
    pub rejected: Vec<(&'a Difference, Rejection)>,
    /// The error that stopped the restore early.
    pub failure: Option<Error>,
}

/// Writes the keys that the diff marks for it.
pub async fn apply<'a>(cluster: Cluster<'_>, db: &SnapshotDb, diff: &'a Diff) -> Applied<'a> {
    let _busy = Busy::new("writing keys");
    let mut applied = Applied::default();
    applied.failure = write_all(cluster, db, &diff.writes().collect::<Vec<_>>(), &mut applied).await.err();
    applied
}

async fn write_all<'a>(
    cluster: Cluster<'_>,
    db: &SnapshotDb,
    mut rest: &[&'a Difference],
    applied: &mut Applied<'a>,
) -> Result<(), Error> {
    // The server does not publish its limits, so they are learned from rejections.
    let (mut keys_max, mut bytes_max) = (KEYS_PER_TXN, BYTES_PER_TXN);
    let mut window = keys_max;
    let size = |write: &&Difference| 2 * write.stored.key.len() + write.stored.value_size;
    while !rest.is_empty() {
        let (batch, after) = rest.split_at(batch_len(rest.iter().take(window).map(size), bytes_max));
        let rejection = match cluster.call(transaction(db, batch)?).await {
            Ok(response) if response.succeeded => {
                let created = batch.iter().filter(|write| write.action == Action::Create).count();
                applied.created += created;
                applied.overwritten += batch.len() - created;
                (rest, window) = (after, keys_max.min(window * 2));
                continue;
            }
            Ok(_) => Rejection::Modified,
            Err(error) if error.is(ErrorCode::LeaseNotFound) => Rejection::LeaseExpired,
            Err(error) if is_too_large(&error) => Rejection::TooLarge,
            Err(error) if error.is(ErrorCode::TooManyOps) && batch.len() > 1 => {
                keys_max = batch.len() / 2;
                window = keys_max;
                continue;
            }
            Err(error) => return Err(Error::Incomplete(error)),
        };
        if let [write] = batch {
            applied.rejected.push((write, rejection));
            rest = after;
        } else if rejection == Rejection::TooLarge {
            bytes_max = batch.iter().map(size).sum::<usize>() / 2;
        } else {
            window = batch.len() / 2;
        }
    }
    Ok(())
}

fn transaction(db: &SnapshotDb, batch: &[&Difference]) -> Result<TxnRequest, Error> {
    let mut txn = TxnRequest::default();
    for Difference { stored, live, .. } in batch {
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
            value: db.value(stored)?,
            lease: stored.lease,
            ..Default::default()
        };
        txn.success.push(RequestOp { request: Some(request_op::Request::RequestPut(put)) });
    }
    Ok(txn)
}
