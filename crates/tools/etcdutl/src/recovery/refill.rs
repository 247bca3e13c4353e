//! Finds the WAL entries that restore keys whose records were in unreadable pages.
//!
//! The WAL does not record results, so only requests with a single possible outcome are used: a put, the deletion
//! of one key, and the revocation of a lease. Such a request is applied again if it is the last one that concerns a key
//! and the salvaged records lack its effect. It passes the permission checks again, so a denied request stays denied.

use std::collections::{BTreeMap, BTreeSet};

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmRequest, LeaseGrantRequest, LeaseRevokeRequest};
use etcdserver::apply::nesting::LoggedTxn;
use etcdserver::apply::policy::field;
use etcdserver::apply::request::{DeleteRange, Envelope, Op, Put, Txn};
use wal::salvage::Salvage;

use super::align::Puts;
use super::database::Record;
use super::replay::requests;

/// A request with a single possible outcome.
#[derive(Clone, Copy)]
struct Write<'a> {
    index: u64,
    /// `None` for a deletion.
    value: Option<&'a [u8]>,
    lease: i64,
    user: &'a str,
}

#[derive(Default)]
struct LastWrites<'a> {
    /// For each key, the last request that concerns it, if that is a [`Write`].
    by_key: BTreeMap<&'a [u8], Write<'a>>,
    /// The last revocation of each lease, which deletes its keys.
    revocations: BTreeMap<i64, Write<'a>>,
    /// The index of the last grant of each lease. Clients may reuse an id.
    grants: BTreeMap<i64, u64>,
}

impl<'a> LastWrites<'a> {
    fn take(&mut self, index: u64, request: Envelope<'a>) {
        let deletion = Write { index, value: None, lease: 0, user: request.caller.name };
        if let (field::PUT, Ok(put)) = (request.field, Put::parse(request.body)) {
            let write = Write { value: Some(put.value), lease: put.lease, ..deletion };
            self.by_key.remove(put.key);
            self.by_key.extend((!put.needs_previous()).then_some((put.key, write)));
        } else if let (field::DELETE_RANGE, Ok(delete)) = (request.field, DeleteRange::parse(request.body)) {
            self.forget_range(&delete);
            self.by_key.extend(delete.end.is_empty().then_some((delete.key, deletion)));
        } else if let (field::TXN, Ok(txn)) = (request.field, LoggedTxn::parse(request.body)) {
            self.forget_txn(&txn);
        } else if request.field == field::LEASE_REVOKE {
            self.revocations
                .extend(request.decode::<LeaseRevokeRequest>().map(|revoke| (revoke.id, deletion)));
        } else if request.field == field::LEASE_GRANT {
            self.grants.extend(request.decode::<LeaseGrantRequest>().map(|grant| (grant.id, index)));
        } else if request.field == field::ALARM && changes_alarm(request) {
            // Puts before an alarm was cleared may have failed because of it. An active one rejects them again.
            self.by_key.clear();
        }
    }

    /// Whether the lease of a put was revoked after it, or did not exist yet.
    fn has_outlived_its_lease(&self, write: &Write<'_>) -> bool {
        let revoked = self.revocations.get(&write.lease).map(|revocation| revocation.index);
        write.lease != 0 && revoked.max(self.grants.get(&write.lease).copied()) > Some(write.index)
    }

    /// The revocation of a lease that has not been granted again since.
    fn revocation(&self, lease: i64) -> Option<&Write<'a>> {
        self.revocations
            .get(&lease)
            .filter(|found| lease != 0 && Some(&found.index) > self.grants.get(&lease))
    }

    fn forget_range(&mut self, delete: &DeleteRange<'a>) {
        let is_inside = |key: &&[u8]| match delete.end {
            [] => *key == delete.key,
            [0] => true,
            end => *key < end,
        };
        let keys: Vec<&[u8]> =
            self.by_key.range(delete.key..).map(|(key, _)| *key).take_while(is_inside).collect();
        for key in keys {
            self.by_key.remove(key);
        }
    }

    fn forget_txn(&mut self, txn: &Txn<'a>) {
        for op in txn.all_ops() {
            match op {
                Op::Put(put) => drop(self.by_key.remove(put.key)),
                Op::DeleteRange(delete) => self.forget_range(delete),
                Op::Txn(_) | Op::Empty | Op::Range(_) => {}
            }
        }
    }
}

/// Listing the alarms is logged too.
fn changes_alarm(request: Envelope<'_>) -> bool {
    !request.decode::<AlarmRequest>().is_ok_and(|alarm| alarm.action == AlarmAction::Get as i32)
}

/// What was read from a corrupt database.
pub(super) struct Salvaged<'a> {
    /// In the order of their revisions.
    pub(super) records: &'a [Record<'a>],
    /// The last entry whose changes of keys the database held.
    pub(super) keys_applied: u64,
    /// The revision up to which records may be absent because of a compaction. It is 0 if pages from that range are
    /// unreadable too, so that any absent record may be a lost one.
    pub(super) compacted: i64,
    /// Whether users, roles and the authentication setting are complete.
    pub(super) has_permissions: bool,
}

/// The indexes of the entries to apply again.
pub(super) fn lost_writes(log: &Salvage, salvaged: &Salvaged<'_>) -> BTreeSet<u64> {
    let (mut last_writes, mut saw_auth) = (LastWrites::default(), false);
    for (index, request) in requests(log, ..) {
        // A member marks its own alarm requests with a name, also while authentication is disabled.
        let is_marked = request.field == field::ALARM && request.caller.revision == 0;
        saw_auth |= !request.caller.name.is_empty() && !is_marked;
        last_writes.take(index, request);
    }
    let newest: BTreeMap<&[u8], &Record<'_>> =
        salvaged.records.iter().map(|record| (record.kv.key, record)).collect();
    let puts = Puts::of(log);
    let mut uncompacted = salvaged.records.iter().filter(|record| record.revision.main > salvaged.compacted);
    let first_uncompacted = match salvaged.compacted {
        0 => Some(0),
        _ => uncompacted.find_map(|record| puts.matching(record.kv, salvaged.keys_applied).next_back()),
    };
    // Where the WAL has a gap after the write, a lost entry may have superseded it.
    let last_gap = (log.entries(..=salvaged.keys_applied).rev().zip((0..=salvaged.keys_applied).rev()))
        .find_map(|(entry, expected)| (entry.index != expected).then_some(expected));
    let is_lost = |key: &[u8], write: &Write<'_>| {
        let record = newest.get(key);
        let is_older = record.is_none_or(|record| puts.matching(record.kv, write.index).next().is_some());
        let is_uncompacted = first_uncompacted.is_some_and(|first| write.index >= first);
        record.filter(|record| record.is_put()).map(|record| record.kv.value) != write.value
            && (last_gap.is_none_or(|gap| gap < write.index) || (is_older && is_uncompacted))
    };
    let is_checked = |write: &Write<'_>| salvaged.has_permissions || !saw_auth || write.user == "root";
    let writes = (last_writes.by_key.iter())
        .filter(|(key, write)| !last_writes.has_outlived_its_lease(write) && is_lost(key, write))
        .map(|(_, write)| write);
    let revocations = newest.values().filter_map(|record| last_writes.revocation(record.kv.lease));
    let lost =
        writes.chain(revocations).filter(|write| write.index <= salvaged.keys_applied && is_checked(write));
    lost.map(|write| write.index).collect()
}

/// The number of revisions in these gaps that [`lost_writes`] cannot be expected to make up for.
pub(super) fn unrecoverable_revisions(log: &Salvage, salvaged: &Salvaged<'_>, gaps: &[(i64, i64)]) -> u64 {
    let (puts, records) = (Puts::of(log), salvaged.records);
    let entry_of = |record: &Record<'_>| puts.matching(record.kv, salvaged.keys_applied).next_back();
    let is_recoverable = |(first, last): (i64, i64)| {
        let before = &records[..records.partition_point(|record| record.revision.main < first)];
        let after = &records[records.partition_point(|record| record.revision.main <= last)..];
        let from = entry_of(before.iter().rfind(|record| record.is_put())?)?;
        let to =
            after.iter().find(|record| record.is_put()).and_then(entry_of).unwrap_or(salvaged.keys_applied);
        Some(
            from <= to
                && log.covers(from, to)
                && requests(log, from..=to).all(|(_, request)| request.field != field::TXN),
        )
    };
    let lost = gaps.iter().filter(|gap| is_recoverable(**gap) != Some(true));
    lost.map(|(first, last)| last.abs_diff(*first) + 1).sum()
}
