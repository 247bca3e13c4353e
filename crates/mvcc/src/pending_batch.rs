//! The batch of a frozen write buffer, before its records have been listed.
//!
//! Listing them takes time in proportion to their number, and one deletion can leave millions. So the thread that
//! writes the database file does it, and apply continues.

use bolt::{Batch, Op, Reserve};
use bytes::{BufMut, Bytes, BytesMut};

use crate::schema::{Bucket, FINISHED_COMPACT_REV};
use crate::write_buf::{DeadRecord, Log, Record};
use crate::{Revision, revision};

/// Changes for the database file, from which any thread can build the [`Batch`].
#[derive(Debug)]
pub struct PendingBatch {
    /// Everything but the changes of the key bucket.
    pub(crate) rest: Batch,
    pub(crate) keys: Option<KeyChanges>,
}

impl PendingBatch {
    /// How much of the reserved disk space the commit may use.
    pub fn reserve_mut(&mut self) -> &mut Reserve {
        &mut self.rest.reserve
    }

    /// The complete batch.
    pub fn build(&self) -> Batch {
        let mut batch = self.rest.clone();
        if let Some(keys) = &self.keys {
            batch.bucket(Bucket::Key.name()).changes = keys.list();
        }
        batch
    }

    /// Writes the batch; see [`bolt::Db::commit_watched`]. A corrupt leaf of the key bucket does not make it fail.
    pub fn commit(&self, db: &mut bolt::Db, built: &mut dyn FnMut()) -> Result<(), bolt::Error> {
        if !db.is_corrupt() {
            match db.commit_watched(&self.build(), built) {
                Err(bolt::Error::Corrupt(_)) if db.is_corrupt() => {}
                result => return result.map(drop),
            }
        }
        db.commit_watched(&self.build_for_corrupt_file(), built).map(drop)
    }

    /// Compacted records stay in a corrupt leaf. Should it be read again, by upstream etcd or after a transient fault,
    /// their keys must not reappear. So all tombstones stay too, and the next start resumes the compaction.
    fn build_for_corrupt_file(&self) -> Batch {
        let mut batch = self.rest.clone();
        batch.bucket(Bucket::Meta.name()).changes.retain(|(key, _)| key != FINISHED_COMPACT_REV);
        if let Some(KeyChanges { records, deletes, unwritten }) = &self.keys {
            let puts = |dead: &[DeadRecord]| dead.iter().copied().filter(|dead| !dead.tombstone).collect();
            let keys =
                KeyChanges { records: records.clone(), deletes: puts(deletes), unwritten: puts(unwritten) };
            let bucket = batch.bucket(Bucket::Key.name());
            (bucket.changes, bucket.keeps_corrupt_leaves) = (keys.list(), true);
        }
        batch
    }
}

/// The changes of the key bucket. All fields are sorted by revision.
#[derive(Debug)]
pub(crate) struct KeyChanges {
    pub(crate) records: Log<Record>,
    /// Older records, which are deleted from the file.
    pub(crate) deletes: Vec<DeadRecord>,
    /// Those of `records` that a compaction has removed already.
    pub(crate) unwritten: Vec<DeadRecord>,
}

impl KeyChanges {
    fn written(&self) -> impl Iterator<Item = &Record> {
        let mut unwritten = self.unwritten.iter().peekable();
        self.records
            .iter()
            .filter(move |record| unwritten.next_if(|dead| dead.revision() == record.revision()).is_none())
    }

    /// Whether a record other than a tombstone is written.
    pub(crate) fn has_puts(&self) -> bool {
        self.written().any(|record| !record.tombstone)
    }

    /// The changes in key order: the deletes are of older records, so they come first.
    fn list(&self) -> Vec<(Bytes, Op)> {
        let count = self.deletes.len() + self.records.len() - self.unwritten.len();
        let mut keys = BytesMut::with_capacity(count * revision::TOMBSTONE_KEY_LEN);
        let mut key = |revision: Revision, tombstone: bool| {
            if tombstone {
                keys.put_slice(&revision.tombstone_key());
            } else {
                keys.put_slice(&revision.key());
            }
            keys.split().freeze()
        };
        let mut changes = Vec::with_capacity(count);
        for dead in &self.deletes {
            changes.push((key(dead.revision(), dead.tombstone), Op::Delete));
        }
        for record in self.written() {
            changes.push((key(record.revision(), record.tombstone), Op::Put(record.value.clone())));
        }
        assert_eq!(changes.len(), count, "a dead record that is nowhere");
        changes
    }
}
