//! The hashes by which members are compared: `HashKV`, the compaction hash, and `Hash` of the whole file.
//!
//! `HashKV` at revision R, with compact revision C: CRC-32C of the word `key` and then, in revision order, of
//! bucket key and value of every record with main <= R, leaving out
//! - records with main <= C that are not among the kept ones. The kept ones are, of each key that exists at
//!   R, its newest revision not after R. If no key exists at R, they are those that the compaction keeps: of
//!   each key that exists at C, its newest revision not after C. (Go then takes all that it finds, which is
//!   the same once the compaction has ended). A key that transaction R itself has deleted and put again does not
//!   count as one that exists, because Go overlooks it;
//! - a tombstone with main = C, since versions before 3.4.34 and 3.5.16 remove it.
//!
//! The compaction hash is the same walk with C the previous compact revision, R the new one and the kept ones
//! those the compaction keeps, tombstones included.

use crate::Revision;
use crate::error::{Error, Result};
use crate::key_index::RangeEnd;
use crate::records::{Records, Stored};
use crate::schema::Bucket;
use crate::view::State;
use crate::write_buf::DeadRecord;

/// How many compaction hashes are remembered.
pub(crate) const REMEMBERED: usize = 10;

/// The answer to `HashKV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C.
    pub hash: u32,
    /// The compact revision the hash was made with; -1 for none.
    pub compact_revision: i64,
    /// The revision it covers.
    pub revision: i64,
}

/// What a compaction leaves behind for members to compare: its revision and, as `compact_revision`, that of the
/// compaction before it.
pub type CompactionHash = HashKv;

/// A hash in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KvHasher(u32);

impl KvHasher {
    pub(crate) fn new() -> KvHasher {
        KvHasher(crc32c::crc32c(Bucket::Key.name()))
    }

    pub(crate) fn add(&mut self, stored: &Stored<'_>) {
        self.0 = if stored.tombstone {
            crc32c::crc32c_append(self.0, &stored.revision.tombstone_key())
        } else {
            crc32c::crc32c_append(self.0, &stored.revision.key())
        };
        self.0 = crc32c::crc32c_append(self.0, stored.value);
    }

    pub(crate) fn finish(self) -> u32 {
        self.0
    }
}

pub(crate) fn hash_kv(state: &State, asked: i64) -> Result<HashKv> {
    // Go finds "compaction 0" of a fresh store here even when the current revision is asked for; we do not.
    if asked != 0
        && let Some(remembered) = state.hashes.iter().find(|hash| hash.revision == asked)
    {
        return Ok(*remembered);
    }
    let compact_revision = state.compact_revision;
    if asked > 0 && asked < compact_revision {
        return Err(Error::Compacted);
    }
    if asked > state.revision {
        return Err(Error::FutureRevision);
    }
    let revision = if asked == 0 { state.revision } else { asked };
    let kept = kept(state, revision);
    let records = state.records();
    let mut hasher = KvHasher::new();
    records.walk_all(&mut |stored| {
        if stored.revision.main > revision {
            return false;
        }
        let old = stored.revision.main <= compact_revision;
        let is_left_out = old
            && (kept.binary_search(&stored.revision).is_err()
                || is_compacted_tombstone(&stored, compact_revision));
        if !is_left_out {
            hasher.add(&stored);
        }
        true
    })?;
    Ok(HashKv { hash: hasher.finish(), compact_revision, revision })
}

/// The hash that a compaction at the latest revision leaves, if `own` is the hash at that revision before it.
/// Where Go finds no key, `own` has old records. The compaction leaves out all but the changes since the last one.
pub(crate) fn hash_if_compacted(state: &State, own: &HashKv) -> Result<u32> {
    if finds_a_key(state, state.revision) {
        return Ok(own.hash);
    }
    let mut hasher = KvHasher::new();
    state.records().walk_verified(Revision::new(state.compact_revision + 1, 0), &mut |stored| {
        hasher.add(&stored);
        true
    })?;
    Ok(hasher.finish())
}

pub(crate) fn is_compacted_tombstone(stored: &Stored<'_>, compact_revision: i64) -> bool {
    stored.tombstone && stored.revision.main == compact_revision
}

/// Which records not above the compact revision belong to the hash, sorted.
///
/// If no key exists at `revision`, Go takes every record that is in the file. After a compaction these are
/// the records that it keeps. During a compaction there are also those that it has not reached yet, so that
/// the hashes of members differ although all of them are sound. What the compaction keeps is the same at all
/// times, so it is used here.
fn kept(state: &State, revision: i64) -> Vec<Revision> {
    if state.compact_revision <= 0 {
        return Vec::new();
    }
    let at = if finds_a_key(state, revision) { revision } else { state.compact_revision };
    let mut kept = Vec::new();
    state.index.keep(at, &mut |modified| {
        if modified.main <= state.compact_revision {
            kept.push(modified);
        }
    });
    kept.sort_unstable();
    kept
}

/// Whether Go finds a key that exists at `revision`. It overlooks those that this very transaction has deleted, with a
/// range without end, and put again. Nobody can look behind the compact revision.
fn finds_a_key(state: &State, revision: i64) -> bool {
    let is_complete = state.index.range(&[], &RangeEnd::Unbounded, revision, &mut |key, found| {
        revision > state.compact_revision
            && found.created == revision
            && state.index.get(key, revision - 1).is_some()
    });
    !is_complete
}

/// Records that compactions have removed and that a walk may still meet, sorted.
pub(crate) fn taken_away(records: Records<'_>) -> Vec<Revision> {
    let buffers = records.frozen.into_iter().chain([records.active]);
    let mut gone: Vec<Revision> =
        buffers.flat_map(|buffer| buffer.deletes.iter().map(DeadRecord::revision)).collect();
    gone.sort_unstable();
    gone
}

/// The hash of a whole file: of each bucket in name order its name, then all keys and values. `leave_out` names
/// keys of the `meta` bucket that do not count, see [`crate::schema::hash_leaves_out`].
///
/// Members agree on it only if they wrote the same bytes everywhere; it also covers buckets that etcd does not
/// know. What has not been committed to the file is not in it.
pub fn hash_file(file: &bolt::View, leave_out: &[&[u8]]) -> Result<u32> {
    let mut crc = 0;
    for name in file.bucket_names()? {
        crc = crc32c::crc32c_append(crc, name);
        let Some(bucket) = file.verified_bucket(name)? else { continue };
        let ignored = if name[..] == *Bucket::Meta.name() { leave_out } else { &[] };
        let mut cursor = bucket.cursor();
        let mut entry = cursor.first()?;
        while let Some((key, value)) = entry {
            if !ignored.contains(&key) {
                crc = crc32c::crc32c_append(crc, key);
                crc = crc32c::crc32c_append(crc, value);
            }
            entry = cursor.next()?;
        }
    }
    Ok(crc)
}
