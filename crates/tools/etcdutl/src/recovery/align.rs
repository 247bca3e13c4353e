//! Finds corrupt records by matching the database's history with the puts in a WAL that lacks its beginning.
//!
//! Such a WAL cannot be replayed, and it does not say which requests succeeded. But the newest records are a
//! subsequence of its puts, so both are walked backwards. A record without a matching put is either corrupt or
//! older than the WAL. It is reported only if the WAL has its original, a put with the same key and length of value
//! or the same value and length of key, at the right place, and if one of these proves that place:
//! 1. Several older records match as well, in order.
//! 2. The put cannot have failed, and its value differs in at most a few bytes.

use std::collections::BTreeMap;

use etcdserver::apply::nesting::LoggedTxn;
use etcdserver::apply::policy::field;
use etcdserver::apply::request::{Op, Put, Txn};
use mvcc::schema::Bucket;
use mvcc::{KeyValue, Revision};
use wal::salvage::Salvage;

use super::database::{Database, Record};
use super::replay::requests;

/// Older records that must match to prove that the WAL covers a record.
const ANCHORS: usize = 3;
/// After this many records in a row without a match, the rest is taken to be older than the WAL.
const MISSES_IN_A_ROW_MAX: usize = 8;
/// Limits the work on a database that has little to do with the WAL.
const MISSES_MAX: usize = 1_000;
/// Bytes in which a value may differ from its original when nothing else proves that it is the original.
const FLIPPED_BYTES_MAX: usize = 2;

/// The right contents of a corrupt record.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Correction {
    pub(super) revision: Revision,
    pub(super) key: Vec<u8>,
    /// The encoded record.
    pub(super) record: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Alignment {
    pub(super) corrections: Vec<Correction>,
    /// Whether the WAL has puts from just before the database was written, but not that of its newest record.
    pub(super) is_foreign: bool,
}

/// A put in any branch of a request.
struct LoggedPut<'a> {
    index: u64,
    put: Put<'a>,
    /// Whether it is a request by itself that depends on no lease and no earlier value.
    is_unconditional: bool,
}

/// The puts of the WAL in order, and their positions in that list by key.
pub(super) struct Puts<'a> {
    all: Vec<LoggedPut<'a>>,
    by_key: BTreeMap<&'a [u8], Vec<usize>>,
}

impl<'a> Puts<'a> {
    pub(super) fn of(log: &'a Salvage) -> Puts<'a> {
        let mut puts = Puts { all: Vec::new(), by_key: BTreeMap::new() };
        for (index, request) in requests(log, ..) {
            if let (field::PUT, Ok(put)) = (request.field, Put::parse(request.body)) {
                puts.push(LoggedPut {
                    index,
                    put,
                    is_unconditional: put.lease == 0 && !put.needs_previous(),
                });
            } else if let (field::TXN, Ok(txn)) = (request.field, LoggedTxn::parse(request.body)) {
                puts.push_txn(index, &txn);
            }
        }
        puts
    }

    fn push(&mut self, logged: LoggedPut<'a>) {
        self.by_key.entry(logged.put.key).or_default().push(self.all.len());
        self.all.push(logged);
    }

    fn push_txn(&mut self, index: u64, txn: &Txn<'a>) {
        for op in txn.all_ops() {
            if let Op::Put(put) = op {
                self.push(LoggedPut { index, put: *put, is_unconditional: false });
            }
        }
    }

    /// The indexes of the entries up to `last` that may have written this key and value, in order.
    pub(super) fn matching(&self, kv: KeyValue<'_>, last: u64) -> impl DoubleEndedIterator<Item = u64> {
        let positions = self.by_key.get(kv.key).map_or(&[][..], Vec::as_slice);
        let end = positions.partition_point(|at| self.all[*at].index <= last);
        let puts = positions[..end].iter().map(|at| &self.all[*at]);
        puts.filter(move |logged| logged.put.ignore_value || logged.put.value == kv.value)
            .map(|logged| logged.index)
    }

    fn between(&self, first: u64, last: u64) -> &[LoggedPut<'a>] {
        let end = self.all.partition_point(|logged| logged.index <= last);
        &self.all[self.all[..end].partition_point(|logged| logged.index < first)..end]
    }
}

/// A record without a matching put.
struct Suspect<'a> {
    record: Record<'a>,
    /// The entries that may have written it. The first is known once an older record has matched.
    first: Option<u64>,
    last: u64,
    /// How many records had matched before it.
    matched: usize,
}

pub(super) fn align(log: &Salvage, database: &Database) -> bolt::Result<Alignment> {
    let mut alignment = Alignment::default();
    let Some(bucket) = database.view.bucket(Bucket::Key.name())? else { return Ok(alignment) };
    let (puts, applied) = (Puts::of(log), database.applied.index);
    let mut suspects: Vec<Suspect<'_>> = Vec::new();
    let (mut matched, mut misses_in_a_row) = (0, 0);
    // The revision and the entry of the last match.
    let mut place: Option<(i64, u64)> = None;
    // The records of entries that the WAL has lost cannot match, and must not end the search.
    let first_index = log.entries(..).next().map_or(applied, |entry| entry.index);
    let lost_entries = (applied + 1).saturating_sub(first_index + log.entries(..=applied).count() as u64);
    let misses_in_a_row_max = MISSES_IN_A_ROW_MAX + lost_entries.min(MISSES_MAX as u64) as usize;
    let mut cursor = bucket.cursor();
    let mut next = cursor.last()?;
    while let Some((key, value)) =
        next.filter(|_| misses_in_a_row < misses_in_a_row_max && suspects.len() < MISSES_MAX)
    {
        next = cursor.prev()?;
        let Some(record) = Record::parse(key, value).filter(Record::is_put) else { continue };
        let last = place.map_or(applied, |(main, index)| index - u64::from(main != record.revision.main));
        if let Some(index) = puts.matching(record.kv, last).next_back() {
            suspects.iter_mut().rev().take(misses_in_a_row).for_each(|suspect| suspect.first = Some(index));
            (matched, misses_in_a_row, place) = (matched + 1, 0, Some((record.revision.main, index)));
        } else {
            suspects.push(Suspect { record, first: None, last, matched });
            misses_in_a_row += 1;
        }
    }
    let newest_put = puts.between(0, applied).last();
    alignment.is_foreign = matched == 0
        && database.revision > database.compacted
        && newest_put.is_some_and(|logged| log.covers(logged.index, applied));
    let may_fail = may_puts_fail(log, database)?;
    let mut originals = Vec::new();
    for suspect in suspects.iter().rev() {
        let original = if matched - suspect.matched >= ANCHORS {
            anchored_original(log, &puts, suspect)
        } else if !may_fail && suspect.record.revision.main > database.compacted {
            unconditional_original(&puts, suspect)
        } else {
            None
        };
        originals.extend(original.map(|put| (suspect.record, put)));
    }
    if lost_entries > 0 && !originals.is_empty() {
        // A record of a lost entry may resemble an older put. That put then has a record of its own.
        let mut cursor = bucket.cursor();
        while let Some((key, value)) = cursor.next()? {
            let Some(Record { kv, .. }) = Record::parse(key, value) else { continue };
            originals.retain(|(_, put)| (put.key, put.value) != (kv.key, kv.value));
        }
    }
    alignment.corrections = originals.into_iter().map(|(record, put)| correction(record, put)).collect();
    Ok(alignment)
}

/// Whether authentication or an alarm may have rejected a put.
fn may_puts_fail(log: &Salvage, database: &Database) -> bolt::Result<bool> {
    let alarms = database.view.bucket(Bucket::Alarm.name())?;
    Ok(database.has_auth
        || requests(log, ..)
            .any(|(_, r)| matches!(r.field, field::ALARM | field::AUTH_ENABLE | field::AUTH_DISABLE))
        || alarms.map_or(Ok(None), |alarms| alarms.cursor().next())?.is_some())
}

fn anchored_original<'a>(log: &Salvage, puts: &'a Puts<'_>, suspect: &Suspect<'_>) -> Option<&'a Put<'a>> {
    let first = suspect.first.filter(|first| log.covers(*first, suspect.last))?;
    let kv = suspect.record.kv;
    let candidates = puts.between(first, suspect.last).iter().filter(|LoggedPut { put, index, .. }| {
        // The put that the older record has matched is taken.
        let is_taken = *index == first && suspect.record.revision.sub == 0;
        let fits = put.key.len() == kv.key.len() && put.value.len() == kv.value.len();
        !is_taken && fits && (put.key == kv.key || put.value == kv.value)
    });
    let distance = |put: &&Put<'_>| differing_bytes(put.key, kv.key) + differing_bytes(put.value, kv.value);
    candidates.map(|logged| &logged.put).min_by_key(distance)
}

fn unconditional_original<'a>(puts: &'a Puts<'_>, suspect: &Suspect<'_>) -> Option<&'a Put<'a>> {
    let kv = suspect.record.kv;
    let candidates = puts.between(suspect.first.unwrap_or(0), suspect.last).iter();
    let mut candidates =
        candidates.filter(|logged| logged.is_unconditional && Some(logged.index) != suspect.first);
    let original = candidates.rfind(|LoggedPut { put, .. }| {
        put.key == kv.key
            && put.value.len() == kv.value.len()
            && differing_bytes(put.value, kv.value) <= FLIPPED_BYTES_MAX
    })?;
    // A record of this put may have matched a later duplicate instead.
    let is_unique = puts.matching(KeyValue { value: original.put.value, ..kv }, u64::MAX).count() == 1;
    is_unique.then_some(&original.put)
}

fn differing_bytes(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).filter(|(a, b)| a != b).count()
}

fn correction(corrupt: Record<'_>, original: &Put<'_>) -> Correction {
    let mut record = Vec::new();
    KeyValue { key: original.key, value: original.value, ..corrupt.kv }.encode(&mut record);
    Correction { revision: corrupt.revision, key: original.key.to_vec(), record }
}
