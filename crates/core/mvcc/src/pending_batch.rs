//! The batch of a frozen write buffer, before its records have been listed.
//!
//! Listing them takes time in proportion to their number, and one deletion can leave millions. So the thread that
//! writes the database file does it, and apply continues.

use bolt::{Batch, Op, PackedPuts, Reserve};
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
    /// Whether a record other than a tombstone is written.
    pub(crate) fn has_puts(&self) -> bool {
        let dead_puts = self.unwritten.iter().filter(|dead| !dead.tombstone).count();
        self.records.iter().filter(|record| !record.tombstone).nth(dead_puts).is_some()
    }

    /// The changes in key order: the deletes are of older records, so they come first.
    fn list(&self) -> Vec<(Bytes, Op)> {
        let count = self.deletes.len() + self.records.len();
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
        let mut unwritten = self.unwritten.iter().peekable();
        let mut is_written =
            |revision: Revision| unwritten.next_if(|dead| dead.revision() == revision).is_none();
        for record in self.records.iter() {
            if record.count > 1 {
                changes.extend(pack(record, &mut is_written));
            } else if is_written(record.revision()) {
                changes.push((key(record.revision(), record.tombstone), Op::Put(record.value.clone())));
            }
        }
        assert!(unwritten.next().is_none(), "a dead record that is nowhere");
        changes
    }
}

/// The change that writes the selected tombstones of a run; `None` if there are none.
fn pack(run: &Record, mut is_written: impl FnMut(Revision) -> bool) -> Option<(Bytes, Op)> {
    let count = usize::from(run.count);
    let (mut keys, mut values) =
        (Vec::with_capacity(count * revision::TOMBSTONE_KEY_LEN), Vec::with_capacity(count));
    for (revision, value) in run.changes().filter(|(revision, _)| is_written(*revision)) {
        keys.extend_from_slice(&revision.tombstone_key());
        values.push(value.start as u32..value.end as u32);
    }
    let first = Bytes::copy_from_slice(keys.get(..revision::TOMBSTONE_KEY_LEN)?);
    Some((first, Op::Append(Box::new(PackedPuts { keys: keys.into(), data: run.value.clone(), values }))))
}
