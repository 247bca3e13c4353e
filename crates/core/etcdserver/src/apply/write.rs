//! Puts and deletions, alone or in a transaction, with the previous records that they return.
//!
//! `budget` limits those records. It is `None` if nobody waits for the response.

use api::error::ErrorCode;
use bytes::Bytes;
use mvcc::kv::KeyValue;
use mvcc::{Budget, Deleted, RangeEnd, RangeQuery, WriteTxn};

use super::deferred::DeferredRange;
use super::request::{DeleteRange, Put};
use super::{Failure, Shared};

/// The result of a put.
pub(crate) struct PutDone {
    pub(crate) revision: i64,
    pub(crate) prev: Option<Bytes>,
}

/// Executes a put. If it keeps the previous value or lease and the key does not exist, it fails and changes
/// nothing.
fn put_in(txn: &mut WriteTxn<'_>, put: &Put<'_>) -> Result<PutDone, Failure> {
    if !put.needs_previous() {
        let done = txn.put(put.key, put.value, put.lease, put.prev_kv)?;
        return Ok(PutDone { revision: done.revision.main, prev: done.previous });
    }
    let before = txn.current(put.key)?.ok_or(ErrorCode::KeyNotFound)?;
    let kv = KeyValue::decode(&before).map_err(|_| Failure::malformed_record(&before))?;
    let value = if put.ignore_value { kv.value } else { put.value };
    let lease = if put.ignore_lease { kv.lease } else { put.lease };
    let done = txn.put(put.key, value, lease, false)?;
    Ok(PutDone { revision: done.revision.main, prev: put.prev_kv.then(|| before.clone()) })
}

pub(super) fn put_within(
    txn: &mut WriteTxn<'_>,
    put: &Put<'_>,
    source: Shared<'_>,
    budget: Option<&Budget>,
) -> Result<(PutDone, Option<DeferredRange>), Failure> {
    let mut deferred = None;
    if let Some(budget) = budget.filter(|_| put.prev_kv) {
        let query = RangeQuery::new(source.bytes(put.key), RangeEnd::Single);
        deferred = DeferredRange::of_previous(txn, query, budget)?;
    }
    let prev_kv = put.prev_kv && budget.is_some() && deferred.is_none();
    if put.prev_kv && !prev_kv && !put.needs_previous() {
        txn.count_range();
    }
    Ok((put_in(txn, &Put { prev_kv, ..*put })?, deferred))
}

pub(super) fn delete_within(
    txn: &mut WriteTxn<'_>,
    delete: &DeleteRange<'_>,
    source: Shared<'_>,
    budget: Option<&Budget>,
    pulse: &mut dyn FnMut(),
) -> Result<(Deleted, Option<DeferredRange>), Failure> {
    let end = RangeEnd::from_wire(source.bytes(delete.end));
    let Some(budget) = budget.filter(|_| delete.prev_kv) else {
        return Ok((txn.delete_range_with(delete.key, &end, false, pulse)?, None));
    };
    let query = RangeQuery::new(source.bytes(delete.key), end.clone());
    let deferred = DeferredRange::of_previous(txn, query, budget)?;
    if deferred.is_some() {
        txn.count_range();
    }
    Ok((txn.delete_range_with(delete.key, &end, deferred.is_none(), pulse)?, deferred))
}
