//! Compares keys from a backup with a running cluster, and decides what a restore would do with each.

use std::collections::BTreeSet;
use std::time::Duration;

use api::ErrorCode;
use api::etcdserverpb::{
    LeaseTimeToLiveRequest, RangeRequest, RequestOp, TxnRequest, request_op, response_op,
};
use api::mvccpb::KeyValue;
use bytes::Bytes;
use cli::progress::Busy;
use client::{Client, Context};
use datadir::snapshot_db::{SnapshotDb, StoredKey};
use futures_util::{StreamExt, stream};

use crate::{Disruption, Error};

/// Keys that one request reads. Their values can be of any size, so this also bounds the response.
const KEYS_PER_READ: usize = 64;
/// Total length of the keys in one request, well below the default `--max-request-bytes`.
const KEY_BYTES_PER_READ: usize = 64 << 10;
/// Total size of their values in the backup, which those in the cluster usually resemble.
const VALUE_BYTES_PER_READ: usize = 4 << 20;
const LEASE_REQUESTS_IN_FLIGHT: usize = 16;
/// How much of a value is kept for display.
pub const PREVIEW_BYTES: usize = 200;

/// A running cluster, and the timeout of each request to it.
#[derive(Clone, Copy)]
pub struct Cluster<'a> {
    /// Sends the requests.
    pub client: &'a Client,
    /// Applies to each request separately.
    pub timeout: Duration,
}

impl Cluster<'_> {
    pub(super) async fn call<R: client::Rpc>(&self, request: R) -> Result<R::Response, client::Error> {
        self.client.call(request, Context::timeout(self.timeout)).await
    }
}

/// What to do with keys that exist with another value or lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExistingKeys {
    /// The cluster's value stays.
    Keep,
    /// The backup's value replaces it.
    Overwrite,
}

/// What a restore does with a key that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The cluster lacks the key, so it is written.
    Create,
    /// The backup's value replaces the cluster's.
    Overwrite,
    /// The cluster's value stays.
    Keep,
    /// Without its lease the key would never expire.
    SkipExpiredLease,
}

/// A key as the cluster has it now.
pub struct LiveKey {
    /// Guards a write against concurrent changes.
    pub mod_revision: i64,
    /// The lease ID, or 0.
    pub lease: i64,
    /// In bytes.
    pub value_size: usize,
    /// The first [`PREVIEW_BYTES`] of the value.
    pub preview: Bytes,
}

/// A key that the cluster lacks or has in another state.
pub struct Difference {
    /// The key in the backup.
    pub stored: StoredKey,
    /// `None` if the cluster lacks the key.
    pub live: Option<LiveKey>,
    /// What a restore does with it.
    pub action: Action,
}

/// The result of the comparison.
pub struct Diff {
    /// In key order.
    pub differences: Vec<Difference>,
    /// Keys with the same value and lease on both sides.
    pub identical: usize,
    /// Keys under the prefix that the backup does not have. A restore never deletes them.
    pub only_in_cluster: usize,
    /// Of the running cluster.
    pub cluster_id: u64,
}

/// The keys to restore.
pub struct Selection {
    /// Holds the values.
    pub db: SnapshotDb,
    /// Empty for the entire keyspace.
    pub prefix: Vec<u8>,
    /// The keys under the prefix, in order.
    pub keys: Vec<StoredKey>,
}

impl Diff {
    /// Reads the cluster's keys. The reads need not see one revision, because each write has its own guard.
    pub async fn new(
        cluster: Cluster<'_>,
        selection: &Selection,
        existing: ExistingKeys,
    ) -> Result<Diff, Error> {
        let _busy = Busy::new("comparing with the cluster");
        let (key, range_end) = client::prefix_range(&selection.prefix);
        let count = RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            count_only: true,
            ..Default::default()
        };
        let counted = cluster.call(count).await.map_err(Error::Compare)?;
        let mut diff = Diff {
            differences: Vec::new(),
            identical: 0,
            only_in_cluster: usize::try_from(counted.count).unwrap_or(0),
            cluster_id: counted.header.map_or(0, |header| header.cluster_id),
        };
        let (mut rest, mut keys_per_read) = (&selection.keys[..], KEYS_PER_READ);
        while !rest.is_empty() {
            let values = rest.iter().take(keys_per_read).map(|stored| stored.value_size);
            let sizes =
                rest.iter().take(batch_len(values, VALUE_BYTES_PER_READ)).map(|stored| stored.key.len());
            let (batch, after) = rest.split_at(batch_len(sizes, KEY_BYTES_PER_READ));
            match read(cluster, batch).await {
                Ok(live) if live.len() == batch.len() => {
                    for (stored, live) in batch.iter().zip(live) {
                        diff.add(&selection.db, stored, live, existing)?;
                    }
                    rest = after;
                }
                Ok(_) => return Err(Error::Disrupted(Disruption::IncompleteResponse)),
                Err(error)
                    if batch.len() > 1 && (error.is(ErrorCode::TooManyOps) || is_too_large(&error)) =>
                {
                    keys_per_read = batch.len() / 2;
                }
                Err(error) => return Err(Error::Compare(error)),
            }
        }
        diff.skip_expired_leases(cluster).await.map_err(Error::Compare)?;
        Ok(diff)
    }

    fn add(
        &mut self,
        db: &SnapshotDb,
        stored: &StoredKey,
        live: Option<KeyValue>,
        existing: ExistingKeys,
    ) -> Result<(), Error> {
        self.only_in_cluster = self.only_in_cluster.saturating_sub(usize::from(live.is_some()));
        let action = match &live {
            None => Action::Create,
            Some(kv) if kv.lease == stored.lease && kv.value == db.value(stored)? => {
                self.identical += 1;
                return Ok(());
            }
            Some(_) if existing == ExistingKeys::Overwrite => Action::Overwrite,
            Some(_) => Action::Keep,
        };
        let live = live.map(|kv| LiveKey {
            mod_revision: kv.mod_revision,
            lease: kv.lease,
            value_size: kv.value.len(),
            preview: Bytes::copy_from_slice(&kv.value[..kv.value.len().min(PREVIEW_BYTES)]),
        });
        self.differences.push(Difference { stored: stored.clone(), live, action });
        Ok(())
    }

    async fn skip_expired_leases(&mut self, cluster: Cluster<'_>) -> Result<(), client::Error> {
        let leases: BTreeSet<i64> =
            self.writes().map(|write| write.stored.lease).filter(|id| *id != 0).collect();
        let query = |id| async move { (id, cluster.call(LeaseTimeToLiveRequest { id, keys: false }).await) };
        let mut responses = stream::iter(leases).map(query).buffer_unordered(LEASE_REQUESTS_IN_FLIGHT);
        let mut expired = BTreeSet::new();
        while let Some((id, response)) = responses.next().await {
            match response {
                Ok(lease) if lease.ttl >= 0 => {}
                Err(error) if !error.is(ErrorCode::LeaseNotFound) => return Err(error),
                _ => _ = expired.insert(id),
            }
        }
        for difference in &mut self.differences {
            if difference.action != Action::Keep && expired.contains(&difference.stored.lease) {
                difference.action = Action::SkipExpiredLease;
            }
        }
        Ok(())
    }

    /// The keys that a restore writes.
    pub fn writes(&self) -> impl Iterator<Item = &Difference> {
        self.differences.iter().filter(|entry| matches!(entry.action, Action::Create | Action::Overwrite))
    }

    /// The number of keys with this action.
    pub fn count(&self, action: Action) -> usize {
        self.differences.iter().filter(|difference| difference.action == action).count()
    }
}

/// How many items fit into `limit` bytes, but at least one.
pub(super) fn batch_len(sizes: impl Iterator<Item = usize>, limit: usize) -> usize {
    let mut total = 0;
    let fitting = sizes.take_while(|size| {
        total += size;
        total <= limit
    });
    fitting.count().max(1)
}

/// Whether a message exceeded a size limit of the server, of gRPC or of this client.
pub(crate) fn is_too_large(error: &client::Error) -> bool {
    // etcd uses gRPC's code for message sizes for two conditions of its own as well.
    let is_other = error.is(ErrorCode::NoSpace) || error.is(ErrorCode::TooManyRequests);
    error.is(ErrorCode::RequestTooLarge) || (error.code() == api::error::Code::ResourceExhausted && !is_other)
}

async fn read(cluster: Cluster<'_>, keys: &[StoredKey]) -> Result<Vec<Option<KeyValue>>, client::Error> {
    let get = |stored: &StoredKey| {
        let range = RangeRequest { key: stored.key.clone(), ..RangeRequest::default() };
        RequestOp { request: Some(request_op::Request::RequestRange(range)) }
    };
    let txn = TxnRequest { success: keys.iter().map(get).collect(), ..TxnRequest::default() };
    let responses = cluster.call(txn).await?.responses.into_iter();
    let ranges = responses.filter_map(|op| match op.response? {
        response_op::Response::ResponseRange(mut range) => Some(range.kvs.pop()),
        _ => None,
    });
    Ok(ranges.collect())
}

/// What the user can do about an error, as a sentence to append.
pub(crate) fn advice(error: &client::Error) -> &'static str {
    if error.is(ErrorCode::UserEmpty) || error.is(ErrorCode::PermissionDenied) {
        ". Use --user with a user who may read and write the prefix"
    } else if error.is(ErrorCode::NoSpace) {
        ". Free space first; etcdctl doctor shows how"
    } else if *error == client::Error::DeadlineExceeded {
        ". Check --endpoints and the cluster's health, or increase --command-timeout"
    } else {
        ""
    }
}
