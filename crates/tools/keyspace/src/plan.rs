//! Compares stored keys with a running cluster, and decides what a restore, an import or an undo would do with each.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api::ErrorCode;
use api::etcdserverpb::LeaseTimeToLiveRequest;
use api::mvccpb::KeyValue;
use bytes::Bytes;
use cli::progress::Progress;
use futures_util::{StreamExt, stream};

use crate::cluster::Cluster;
use crate::lookup::Reader;
use crate::spool::Spool;
use crate::stored::Stored;
use crate::{Entry, Error};

const LEASE_REQUESTS_IN_FLIGHT: usize = 64;
/// Beyond this, leases are looked up again.
const KNOWN_LEASES_MAX: usize = 100_000;
/// How much of a value is kept for display.
pub const PREVIEW_BYTES: usize = 200;

/// What to do with keys that exist in another state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExistingKeys {
    /// The cluster's value stays.
    Keep,
    /// The stored value replaces it.
    Overwrite,
    /// The stored state, which may be a deletion, replaces it if the key is as the entry's guard expects.
    Guarded,
}

/// What the lease of an existing key means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leases {
    /// It is part of the state, so another lease is a difference.
    Restored,
    /// Only values are compared, and a leased key never becomes permanent.
    Retained,
}

/// How differences are resolved.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// Whether they are.
    pub existing: ExistingKeys,
    /// What counts as one.
    pub leases: Leases,
}

/// What happens to a key that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Action {
    /// The cluster's value stays.
    Keep = 0,
    /// The cluster lacks the key, so it is written.
    Create = 1,
    /// The stored value replaces the cluster's.
    Overwrite = 2,
    /// The cluster lacks its lease, without which the key would never expire.
    SkipMissingLease = 3,
    /// The stored state lacks the key, so it is deleted.
    Delete = 4,
}

/// A key as the cluster has it now.
#[derive(Clone, prost::Message)]
pub struct LiveKey {
    /// Guards a write against concurrent changes.
    #[prost(int64, tag = "1")]
    pub mod_revision: i64,
    /// The lease ID, or 0.
    #[prost(int64, tag = "2")]
    pub lease: i64,
    /// In bytes.
    #[prost(uint64, tag = "3")]
    pub value_size: u64,
    /// The first [`PREVIEW_BYTES`] of the value.
    #[prost(bytes = "bytes", tag = "4")]
    pub preview: Bytes,
    /// Whether it is a Kubernetes object. This is checked only for a key that the stored state lacks.
    #[prost(bool, tag = "5")]
    pub(crate) is_object: bool,
}

/// A key that the cluster lacks or has in another state.
#[derive(Clone, prost::Message)]
pub struct Difference {
    /// The stored key, with the lease that it would get.
    #[prost(message, required, tag = "1")]
    pub stored: Entry,
    /// `None` if the cluster lacks the key.
    #[prost(message, optional, tag = "2")]
    pub live: Option<LiveKey>,
    #[prost(enumeration = "Action", tag = "3")]
    action: i32,
}

impl Difference {
    /// Whether the stored state is that the key does not exist.
    pub fn lacks_key(&self) -> bool {
        self.stored.is_tombstone
    }

    /// Whether the key is to be written.
    pub fn is_write(&self) -> bool {
        matches!(self.action(), Action::Create | Action::Overwrite | Action::Delete)
    }
}

/// The result of the comparison.
#[derive(Default)]
pub struct Plan {
    differences: Spool,
    counts: BTreeMap<Action, usize>,
    /// Keys that are the same on both sides.
    pub identical: usize,
    /// Stored keys that the cluster has, in any state.
    pub existing: usize,
    /// Those of them that have a lease only in the cluster.
    pub newly_leased: usize,
}

impl Plan {
    /// Reads the cluster's keys. The reads need not see one revision, because each write has its own guard.
    pub async fn new(cluster: Cluster<'_>, stored: &Stored, rules: Rules) -> Result<Plan, Error> {
        let mut progress = Progress::counting("comparing with the cluster", "keys");
        let (mut plan, mut known_leases) = (Plan::default(), BTreeMap::new());
        let entries: Box<dyn Iterator<Item = _>> = match rules.existing {
            ExistingKeys::Guarded => Box::new(stored.index.entries()),
            ExistingKeys::Keep | ExistingKeys::Overwrite => Box::new(stored.entries()),
        };
        let mut reader = Reader::new(cluster, entries, |_| 0);
        while let Some(read) = reader.next_batch().await? {
            let len = read.len();
            let mut batch = Vec::new();
            for (entry, mut response) in read {
                plan.existing += response.kvs.len();
                plan.newly_leased +=
                    response.kvs.iter().filter(|kv| kv.lease != 0 && entry.lease == 0).count();
                batch.extend(compare(stored, entry, response.kvs.pop(), rules)?);
            }
            plan.identical += len - batch.len();
            skip_missing_leases(cluster, &mut batch, &mut known_leases).await.map_err(Error::Compare)?;
            for difference in batch {
                *plan.counts.entry(difference.action()).or_default() += 1;
                plan.differences.push(&difference)?;
            }
            progress.add(len as u64);
        }
        Ok(plan)
    }

    /// In key order.
    pub fn differences(&self) -> impl Iterator<Item = Result<Difference, Error>> {
        self.differences.records(0..self.differences.len())
    }

    /// The differences that are kept or skipped.
    pub fn unwritten(&self) -> impl Iterator<Item = Result<Difference, Error>> {
        self.differences().filter(|difference| !difference.as_ref().is_ok_and(Difference::is_write))
    }

    /// The number of keys with this action.
    pub fn count(&self, action: Action) -> usize {
        self.counts.get(&action).copied().unwrap_or(0)
    }

    /// The number of keys that are to be written.
    pub fn writes(&self) -> usize {
        self.count(Action::Create) + self.count(Action::Overwrite) + self.count(Action::Delete)
    }
}

fn compare(
    stored: &Stored,
    mut entry: Entry,
    live: Option<KeyValue>,
    rules: Rules,
) -> Result<Option<Difference>, Error> {
    let may_write = match rules.existing {
        ExistingKeys::Keep => live.is_none(),
        ExistingKeys::Overwrite => true,
        ExistingKeys::Guarded => entry.guard == Some(live.as_ref().map_or(0, |kv| kv.mod_revision)),
    };
    let action = match live {
        None if entry.is_tombstone => return Ok(None),
        _ if !may_write => Action::Keep,
        None => Action::Create,
        Some(_) if entry.is_tombstone => Action::Delete,
        Some(_) => Action::Overwrite,
    };
    let Some(kv) = live else {
        return Ok(Some(Difference { stored: entry, live: None, action: action.into() }));
    };
    let is_lease_equal = rules.leases == Leases::Retained || kv.lease == entry.lease;
    // A key that is back after a later deletion is listed, because an interrupted undo may have restored it wrongly.
    if !entry.is_tombstone && !entry.is_deleted_later && is_lease_equal && kv.value == stored.value(&entry)? {
        return Ok(None);
    }
    if rules.leases == Leases::Retained && entry.lease == 0 {
        entry.lease = kv.lease;
    }
    let live = LiveKey {
        mod_revision: kv.mod_revision,
        lease: kv.lease,
        value_size: kv.value.len() as u64,
        preview: kv.value.slice(..kv.value.len().min(PREVIEW_BYTES)),
        is_object: entry.is_tombstone && kubernetes::Encoding::of(&kv.value).is_some(),
    };
    Ok(Some(Difference { stored: entry, live: Some(live), action: action.into() }))
}

/// `known` remembers whether each lease exists.
async fn skip_missing_leases(
    cluster: Cluster<'_>,
    batch: &mut [Difference],
    known: &mut BTreeMap<i64, bool>,
) -> Result<(), client::Error> {
    if known.len() > KNOWN_LEASES_MAX {
        known.clear();
    }
    let leases = batch.iter().filter(|difference| difference.is_write()).map(|write| write.stored.lease);
    let unknown: BTreeSet<i64> = leases.filter(|id| *id != 0 && !known.contains_key(id)).collect();
    let query = |id| async move { (id, cluster.call(LeaseTimeToLiveRequest { id, keys: false }).await) };
    let mut responses = stream::iter(unknown).map(query).buffer_unordered(LEASE_REQUESTS_IN_FLIGHT);
    while let Some((id, response)) = responses.next().await {
        let exists = match response {
            Err(error) if error.is(ErrorCode::LeaseNotFound) => false,
            response => response?.ttl >= 0,
        };
        known.insert(id, exists);
    }
    for difference in batch {
        if difference.is_write() && known.get(&difference.stored.lease) == Some(&false) {
            difference.set_action(Action::SkipMissingLease);
        }
    }
    Ok(())
}

/// Fills a queue up to `len` items, and returns whether it has any.
pub(crate) fn refill<T>(
    queue: &mut VecDeque<T>,
    items: &mut impl Iterator<Item = Result<T, Error>>,
    len: usize,
) -> Result<bool, Error> {
    for item in items.take(len.saturating_sub(queue.len())) {
        queue.push_back(item?);
    }
    Ok(!queue.is_empty())
}

/// How many items fit into `limit` bytes, but at least one.
pub fn batch_len(sizes: impl Iterator<Item = usize>, limit: usize) -> usize {
    let mut total = 0;
    let fitting = sizes.take_while(|size| {
        total += size;
        total <= limit
    });
    fitting.count().max(1)
}
