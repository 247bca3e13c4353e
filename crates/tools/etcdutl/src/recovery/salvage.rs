//! Makes a valid database from the readable pages of a corrupt one.
//!
//! A record never changes once it is written, so a copy in a page that the tree no longer reaches is as good as the
//! original. Such copies fill the holes, except for those that a compaction has visibly made obsolete.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bolt::bulk::BulkWriter;
use bolt::salvage::{Buckets, PartialBucket, Salvage};
use bolt::{Batch, Db, Op};
use bytes::Bytes;
use cli::Exit;
use mvcc::Revision;
use mvcc::schema::{self, Bucket};

use super::REVISION_MAX;
use super::align::{self, Puts};
use super::base::{Base, Origin, scratch};
use super::database::{self, Continuity, Record};
use super::refill::{self, Salvaged};
use super::{Directory, Loss};
use datadir::database::disk;

/// The number of records that an unreadable place is assumed to have held, where revisions do not tell.
const RECORDS_PER_HOLE: u64 = 20;

/// `None` if nothing is readable. The entries up to `foreign_until` belong to another history than the database.
pub(super) fn readable_pages(directory: &Directory, foreign_until: u64) -> Result<Option<Base>, Exit> {
    let file = Salvage::open(&*disk(), &directory.config.db_path()).map_err(Exit::error)?;
    let mut buckets = file.buckets();
    let has_root = buckets.contains_key(Bucket::Key.name()) && consistent_index(&buckets) > 0;
    if !has_root {
        buckets = file.best_buckets(Bucket::Meta.name(), |meta| number(meta, schema::CONSISTENT_INDEX));
    }
    let incomplete = drop_invalid_records(&mut buckets);
    let (applied, compacted) = (consistent_index(&buckets), compacted(&buckets));
    let keys = buckets.entry(Bucket::Key.name()).or_default();
    if !has_root {
        // An earlier root reaches pages that may have been reused since, and lacks those that were added.
        keys.holes.insert(&[]);
        keys.holes.extend(keys.entries.keys().copied());
    }
    let unreadable = keys.holes.len() as u64;
    fill_holes(&file, keys, compacted);
    if keys.entries.is_empty() && applied == 0 {
        return Ok(None);
    }
    let keys_applied =
        if has_root { applied } else { entry_of_newest_put(directory, keys, applied).max(foreign_until) };
    let records: Vec<Record<'_>> = keys.entries.iter().filter_map(|(key, value)| parse(key, value)).collect();
    let has_permissions =
        [Bucket::Auth, Bucket::AuthUsers, Bucket::AuthRoles].iter().all(|b| !incomplete.contains(b));
    let first_uncompacted = Revision::new(compacted.unwrap_or(REVISION_MAX) + 1, 0).key();
    let in_compacted =
        compacted != Some(0) && keys.holes.first().is_some_and(|hole| *hole < &first_uncompacted[..]);
    let intact_compacted = compacted.filter(|_| !in_compacted).unwrap_or(0);
    let salvaged = Salvaged { records: &records, keys_applied, compacted: intact_compacted, has_permissions };
    let gaps = missing_revisions(keys, compacted);
    let mut lost_changes = refill::unrecoverable_revisions(&directory.log, &salvaged, &gaps);
    let mut losses = Vec::from_iter((!gaps.is_empty()).then_some(Loss::Revisions(gaps)));
    let last = keys.entries.keys().next_back().copied().unwrap_or_default();
    if in_compacted {
        losses.push(Loss::CompactedPages);
        lost_changes += if has_root { unreadable } else { 1 } * RECORDS_PER_HOLE;
    }
    if keys.holes.contains(last) {
        losses
            .push(Loss::NewestPages { revision: Revision::from_key(last).map_or(1, |(last, _)| last.main) });
        lost_changes += RECORDS_PER_HOLE;
    }
    let refill =
        if losses.is_empty() { BTreeSet::new() } else { refill::lost_writes(&directory.log, &salvaged) };
    lost_changes += incomplete.len() as u64 * RECORDS_PER_HOLE;
    losses.extend(incomplete.into_iter().filter_map(Loss::of_bucket));
    losses.push(Loss::UnverifiedPages);
    losses.extend(suspect_keys(directory, &file)?);
    let mut db = write(&buckets)?;
    // A key whose tombstone is lost may name a revoked lease, and would never expire without it.
    datadir::leases::grant_missing(&mut db)?;
    correct(directory, &mut db)?;
    let base = Base::new(Origin::ReadablePages, db.reader().view(), applied);
    Ok(Some(Base { keys_applied, losses, lost_changes, refill, ..base }))
}

/// The keys that are kept although their page fails its checksum, if there are any.
fn suspect_keys(directory: &Directory, file: &Salvage) -> Result<Option<Loss>, Exit> {
    let suspects =
        file.suspects(&disk(), &directory.config.derived_dir(), Bucket::Key.name()).map_err(Exit::error)?;
    let records = suspects.entries.iter().filter_map(|(key, value)| parse(key, value));
    let keys: BTreeSet<Vec<u8>> =
        records.map(|record| record.kv.key.to_vec()).filter(|key| !key.is_empty()).collect();
    Ok((!keys.is_empty()).then_some(Loss::SuspectKeys { keys, is_partial: suspects.is_partial }))
}

fn number(bucket: &PartialBucket<'_>, key: &[u8]) -> u64 {
    bucket.entries.get(key).and_then(|value| schema::read_u64(value)).unwrap_or(0)
}

fn consistent_index(buckets: &Buckets<'_>) -> u64 {
    buckets.get(Bucket::Meta.name()).map_or(0, |meta| number(meta, schema::CONSISTENT_INDEX))
}

/// The compact revision, or `None` if it is lost.
fn compacted(buckets: &Buckets<'_>) -> Option<i64> {
    let meta = buckets.get(Bucket::Meta.name()).filter(|meta| meta.holes.is_empty())?;
    let marks = [schema::SCHEDULED_COMPACT_REV, schema::FINISHED_COMPACT_REV];
    let marks = marks.iter().filter_map(|mark| schema::read_compact_rev(meta.entries.get(mark)?));
    Some(marks.max().unwrap_or(0).clamp(0, REVISION_MAX))
}

fn parse<'a>(key: &[u8], value: &'a [u8]) -> Option<Record<'a>> {
    let is_possible = |record: &Record<'_>| {
        (1..REVISION_MAX).contains(&record.revision.main) && u32::try_from(record.revision.sub).is_ok()
    };
    Record::parse(key, value).filter(is_possible)
}

/// Turns invalid records into holes, and returns the small buckets that are incomplete.
fn drop_invalid_records(buckets: &mut Buckets<'_>) -> Vec<Bucket> {
    buckets.retain(|name, _| Bucket::ALL.iter().any(|bucket| bucket.name() == *name));
    let mut incomplete = Vec::new();
    for bucket in Bucket::ALL {
        let lost = || PartialBucket { holes: [&[][..]].into(), ..PartialBucket::default() };
        let PartialBucket { entries, holes } = buckets.entry(bucket.name()).or_insert_with(lost);
        let mut previous: &[u8] = &[];
        entries.retain(|key, value| {
            let is_valid = match bucket {
                Bucket::Key => parse(key, value).is_some(),
                _ => database::is_valid(bucket, key, value),
            };
            if is_valid {
                previous = key;
            } else {
                holes.insert(previous);
            }
            is_valid
        });
        if bucket != Bucket::Key && !holes.is_empty() {
            incomplete.push(bucket);
        }
    }
    incomplete
}

fn fill_holes<'a>(file: &'a Salvage, keys: &mut PartialBucket<'a>, compacted: Option<i64>) {
    let compacted = compacted.unwrap_or(0);
    let records = || file.all_entries().filter_map(|(key, value)| Some((key, value, parse(key, value)?)));
    // A compaction keeps only the newest record of each key, and not even that if it is a tombstone.
    let mut newest: BTreeMap<&[u8], Revision> = BTreeMap::new();
    for (_, _, record) in records().filter(|(_, _, record)| record.revision.main <= compacted) {
        let known = newest.entry(record.kv.key).or_insert(record.revision);
        *known = record.revision.max(*known);
    }
    let mut found = Vec::new();
    for (key, value, record) in records() {
        let mut before = keys.entries.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        let previous = before.next_back().map_or(&[][..], |(previous, _)| previous);
        let is_in_hole = keys.holes.contains(previous);
        let is_wanted = if record.revision.main <= compacted {
            is_in_hole && !record.is_tombstone && newest.get(record.kv.key) == Some(&record.revision)
        } else {
            // Beyond the last record, copies may be from a commit that never finished.
            is_in_hole || keys.entries.keys().next_back().is_some_and(|last| key < *last)
        };
        if is_wanted && previous != key {
            found.push((key, value));
        }
    }
    let is_open_ended = keys.holes.contains(keys.entries.keys().next_back().copied().unwrap_or_default());
    keys.entries.extend(found);
    if is_open_ended {
        keys.holes.extend(keys.entries.keys().next_back().copied());
    }
    // A flipped mark can turn a revision into both a put and a tombstone.
    let mut previous = None;
    keys.entries.retain(|key, _| {
        let revision = Revision::from_key(key).map(|(revision, _)| revision);
        std::mem::replace(&mut previous, revision) != revision
    });
}

fn missing_revisions(keys: &PartialBucket<'_>, compacted: Option<i64>) -> Vec<(i64, i64)> {
    let Some(compacted) = compacted else { return Vec::new() };
    let mut continuity = Continuity::after(compacted);
    let revisions = keys.entries.keys().filter_map(|key| Revision::from_key(key));
    revisions.filter_map(|(revision, _)| continuity.gap_before(revision)).collect()
}

/// The entry that wrote the newest put, or `applied` if that is later or the WAL does not tell. Of several identical
/// puts the first is taken: applying a request twice loses less than skipping one.
fn entry_of_newest_put(directory: &Directory, keys: &PartialBucket<'_>, applied: u64) -> u64 {
    let newest = keys.entries.iter().filter_map(|(key, value)| parse(key, value)).rfind(Record::is_put);
    let puts = Puts::of(&directory.log);
    newest.and_then(|record| puts.matching(record.kv, u64::MAX).next()).unwrap_or(0).max(applied)
}

fn write(buckets: &Buckets<'_>) -> Result<Db, Exit> {
    let records = buckets.values().flat_map(|bucket| &bucket.entries);
    let bytes = records.map(|(key, value)| (key.len() + value.len()) as u64).sum();
    scratch(bytes, |disk, path| {
        let mut writer = BulkWriter::create(&**disk, path, &bolt::Options::default())?;
        for (name, bucket) in buckets {
            writer.bucket(name, 0, &mut |push| {
                bucket.entries.iter().try_for_each(|(key, value)| push(key, value))
            })?;
        }
        writer.finish(1).map(drop)
    })
}

/// Replaces the records whose original is still in the WAL.
fn correct(directory: &Directory, db: &mut Db) -> Result<(), Exit> {
    let database = database::describe(db.reader().view()).map_err(Exit::error)?;
    let corrections = align::align(&directory.log, &database).map_err(Exit::error)?.corrections;
    let mut batch = Batch::default();
    batch.bucket(Bucket::Key.name()).changes = (corrections.into_iter())
        .map(|right| (Bytes::copy_from_slice(&right.revision.key()), Op::Put(right.record.into())))
        .collect();
    db.commit(&batch).map(drop).map_err(Exit::error)
}
