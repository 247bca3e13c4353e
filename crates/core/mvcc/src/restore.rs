//! Builds the store from a file, at start and when a snapshot has been received.
//!
//! The current revision is the largest one found, but never below the compaction marks: if the newest record
//! was a tombstone and compaction removed it, only the marks still say how far the store had come.

use crate::Revision;
use crate::compaction::Compactor;
use crate::error::{Error, Result};
use crate::event::Arena;
use crate::key_index::{Restorer, ValueInfo};
use crate::kv::{KeyValue, put_varint, take_varint};
use crate::range::decode;
use crate::records::{Stored, stored, walk_whole_file};
use crate::schema::{self, Bucket};
use crate::side::SideBuckets;
use crate::store::{Applied, Store};
use crate::write_buf::WriteBuf;
use bytes::Bytes;
use planted::Fault;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// A store beyond this revision is refused, because it could not go on counting. No real store gets this far.
const REVISION_MAX: i64 = i64::MAX >> 8;

/// The tag of a protobuf field that `mvccpb.KeyValue` lacks. An abridged record begins with it and the length of its value.
const ABRIDGED: u8 = 15 << 3;

/// What was found in the file besides the keys.
#[derive(Debug, Default)]
pub struct Restored {
    /// Keys and the leases they are attached to, in key order.
    pub attachments: Vec<(i64, Bytes)>,
    /// The store's revision; 1 for a fresh one.
    pub current_revision: i64,
    /// The revision of the last compaction that was finished; -1 for none.
    pub compact_revision: i64,
    /// The revision of a compaction that was interrupted and will be continued.
    pub scheduled: Option<i64>,
    /// Index of the last raft entry in the file; 0 for a fresh one.
    pub consistent_index: u64,
    /// Its term; 0 before 3.5.
    pub term: u64,
    /// JSON of the conf state, if there is one. It can be stale: the members bucket decides.
    pub conf_state: Option<Bytes>,
    /// Number of keys that exist.
    pub live_keys: usize,
    /// Number of records in the file.
    pub records: u64,
}

impl Store {
    /// Reads a file into a store. A fresh or older file gets the buckets it lacks with the first batch; an
    /// interrupted compaction continues with [`Store::compaction_step`].
    pub fn restore(file: bolt::View) -> Result<(Store, Restored)> {
        let mut keys = KeyReader::default();
        walk_whole_file(&file, &mut |key, value| keys.read(key, value))?;
        Store::restore_with(file, keys)
    }

    /// The same for a file whose keys were read when it was opened.
    pub fn restore_with(file: bolt::View, keys: KeyReader) -> Result<(Store, Restored)> {
        let mut create = Vec::new();
        let mut side = SideBuckets::default();
        for bucket in Bucket::ALL {
            if file.bucket(bucket.name())?.is_none() {
                create.push(bucket);
            } else if bucket != Bucket::Key {
                load_side(&file, bucket, &mut side)?;
            }
        }
        if let Some(error) = keys.failed {
            return Err(error);
        }
        let index = keys.restorer.finish();
        let keys = keys.keys;
        let meta = |key: &[u8]| side.map(Bucket::Meta).get(key);
        let mark = |key| compaction_mark(meta(key));
        let finished = mark(schema::FINISHED_COMPACT_REV)?;
        let scheduled = mark(schema::SCHEDULED_COMPACT_REV)?;
        let marks = if Fault::RevisionFromRecords.is_on() { 1 } else { finished.max(scheduled) };
        let current_revision = keys.last.max(marks).max(1);
        check_revision(current_revision)?;
        let number = |key| meta(key).and_then(|value| schema::read_u64(value)).unwrap_or(0);
        let restored = Restored {
            attachments: keys.attachments(),
            current_revision,
            compact_revision: finished,
            scheduled: (scheduled > finished).then_some(scheduled),
            consistent_index: number(schema::CONSISTENT_INDEX),
            term: number(schema::TERM),
            conf_state: meta(schema::CONF_STATE).cloned(),
            live_keys: index.live_keys(),
            records: keys.records,
        };
        let mut store = Store {
            index,
            active: WriteBuf::default(),
            frozen: None,
            deletes_max: usize::MAX,
            file,
            side: Arc::new(side),
            revision: restored.current_revision,
            compact_revision: finished,
            compactor: Compactor::default(),
            hashes: Arc::default(),
            arena: Arena::default(),
            create,
            applied: Applied { index: restored.consistent_index, term: restored.term, changed: false },
            counts: crate::store::Counts::default(),
        };
        if let Some(scheduled) = restored.scheduled {
            store.schedule_compaction(scheduled)?;
        }
        Ok((store, restored))
    }
}

fn load_side(file: &bolt::View, bucket: Bucket, side: &mut SideBuckets) -> Result<()> {
    let Some(found) = file.bucket(bucket.name())? else { return Ok(()) };
    let map = side.map_mut(bucket);
    let mut cursor = found.cursor();
    let mut entry = cursor.first()?;
    while let Some((key, value)) = entry {
        map.set(Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)));
        entry = cursor.next()?;
    }
    Ok(())
}

fn check_revision(revision: i64) -> Result<()> {
    if revision > REVISION_MAX {
        return Err(Error::Corrupt(format!("revision {revision} is too large")));
    }
    Ok(())
}

/// A mark that is absent counts as -1.
fn compaction_mark(value: Option<&Bytes>) -> Result<i64> {
    let Some(value) = value else { return Ok(-1) };
    schema::read_compact_rev(value).ok_or_else(|| {
        Error::Corrupt(format!("invalid compaction revision in the meta bucket: {:02x?}", &value[..]))
    })
}

/// What was read from the key bucket besides the index.
#[derive(Default)]
struct Keys {
    last: i64,
    records: u64,
    /// Keys whose last put named a lease.
    leases: BTreeMap<Bytes, i64>,
}

impl Keys {
    fn attach(&mut self, key: &[u8], lease: i64) {
        if lease != 0 {
            if let Some(attached) = self.leases.get_mut(key) {
                *attached = lease;
            } else {
                self.leases.insert(Bytes::copy_from_slice(key), lease);
            }
        } else if !self.leases.is_empty() {
            self.leases.remove(key);
        }
    }

    fn attachments(&self) -> Vec<(i64, Bytes)> {
        self.leases.iter().map(|(key, lease)| (*lease, key.clone())).collect()
    }
}

/// Reads the entries of the key bucket, in order, into an index.
#[derive(Default)]
pub struct KeyReader {
    keys: Keys,
    restorer: Restorer,
    /// The first error; nothing is read after it.
    failed: Option<Error>,
}

impl fmt::Debug for KeyReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyReader").field("records", &self.keys.records).finish_non_exhaustive()
    }
}

impl KeyReader {
    /// Takes the next entry. An error in it is reported by [`Store::restore_with`].
    pub fn read(&mut self, key: &[u8], value: &[u8]) {
        if self.failed.is_none() {
            self.failed = stored(key, value).and_then(|stored| self.take(stored)).err();
        }
    }

    /// Appends what [`KeyReader::read`] needs of a record, for the index checkpoint: all but the value. An invalid
    /// record is kept as it is, so that it is still rejected.
    pub fn abridge(record: &[u8], out: &mut Vec<u8>) {
        match KeyValue::decode(record) {
            Ok(kv) => {
                out.push(ABRIDGED);
                put_varint(out, kv.value.len() as u64);
                KeyValue { value: &[], ..kv }.encode(out);
            }
            Err(_) => out.extend_from_slice(record),
        }
    }

    fn take(&mut self, stored: Stored<'_>) -> Result<()> {
        let Stored { revision, tombstone, value } = stored;
        // No record was ever written at transaction 0.
        if revision < Revision::new(1, 0) {
            return Ok(());
        }
        check_revision(revision.main)?;
        let kv = decode(value, revision)?;
        let keys = &mut self.keys;
        if !(tombstone && Fault::RevisionFromRecords.is_on()) {
            keys.last = revision.main;
        }
        keys.records += 1;
        keys.attach(kv.key, if tombstone { 0 } else { kv.lease });
        let abridged_len = value.strip_prefix(&[ABRIDGED]).and_then(|mut rest| take_varint(&mut rest).ok());
        let info = ValueInfo { len: abridged_len.unwrap_or(kv.value.len() as u64) as u32, lease: kv.lease };
        self.restorer
            .push(kv.key, revision, kv.create_revision, kv.version, (!tombstone).then_some(info))
            .map_err(|error| Error::Corrupt(format!("revision {revision}: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys were once in a hash map whose hasher everybody knows. With keys that collide, the time of a start grew
    /// with the square of their number. There is no clock here, but a hash map is known by its order.
    #[test]
    fn leased_keys_are_in_a_tree() {
        let mut keys = Keys::default();
        (0..100).for_each(|key| keys.attach(&[key], 1));
        assert!(keys.leases.len() == 100 && keys.leases.keys().is_sorted());
    }
}
