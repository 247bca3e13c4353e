//! All stored records as one ordered whole: file, then frozen buffer, then active buffer.

use crate::error::{Error, Result};
use crate::schema::Bucket;
use crate::write_buf::BufView;
use crate::{Revision, event::Arena};
use bolt::{Near, VerifiedLeaves};
use bytes::Bytes;

/// The records of one moment, borrowed from a view or from the store.
#[derive(Clone, Copy)]
pub(crate) struct Records<'a> {
    pub(crate) active: &'a BufView,
    pub(crate) frozen: Option<&'a BufView>,
    pub(crate) file: &'a bolt::View,
}

/// One record of the key bucket.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub(crate) revision: Revision,
    pub(crate) tombstone: bool,
    /// Encoded `mvccpb.KeyValue`.
    pub(crate) value: &'a [u8],
}

impl<'a> Records<'a> {
    /// The buffer that would hold `revision`; `None` when it would be in the file.
    fn buffer(&self, revision: Revision) -> Option<&'a BufView> {
        let holds = |buffer: &&BufView| buffer.first().is_some_and(|first| first <= revision);
        Some(self.active).filter(holds).or_else(|| self.frozen.filter(holds))
    }

    /// The record of a put, borrowed.
    pub(crate) fn get(&self, revision: Revision) -> Result<Option<&'a [u8]>> {
        match self.buffer(revision) {
            Some(buffer) => Ok(buffer.get(revision).map(|value| &value[..])),
            None => Ok(self.file.get_by_directory(&revision.key())?),
        }
    }

    /// The record of a put that the index knows.
    pub(crate) fn must_get(&self, revision: Revision) -> Result<&'a [u8]> {
        self.get(revision)?.ok_or_else(|| Error::missing(revision))
    }

    /// Like [`Records::must_get`], but does not rely on a verification that an earlier request has made.
    pub(crate) fn must_get_verified(
        &self,
        revision: Revision,
        verified: &VerifiedLeaves,
    ) -> Result<&'a [u8]> {
        match self.buffer(revision) {
            Some(_) => self.must_get(revision),
            None => {
                self.file.get_verified(&revision.key(), verified)?.ok_or_else(|| Error::missing(revision))
            }
        }
    }

    /// [`Records::must_get_verified`] for a record to keep, as with [`Records::get_owned`].
    pub(crate) fn must_get_verified_owned(
        &self,
        revision: Revision,
        verified: &VerifiedLeaves,
        arena: &mut Arena,
    ) -> Result<Bytes> {
        match self.buffer(revision) {
            Some(buffer) => buffer.get(revision).cloned().ok_or_else(|| Error::missing(revision)),
            None => Ok(arena.copy(self.must_get_verified(revision, verified)?)),
        }
    }

    /// The record of a put, to keep: shared if a buffer holds it, else copied out of the file.
    pub(crate) fn get_owned(&self, revision: Revision, arena: &mut Arena) -> Result<Option<Bytes>> {
        match self.buffer(revision) {
            Some(buffer) => Ok(buffer.get(revision).cloned()),
            None => Ok(self.file.get_by_directory(&revision.key())?.map(|value| arena.copy(value))),
        }
    }

    /// Prefetches a record that will be read soon. Returns its place in the file; `None` if a buffer holds
    /// it.
    pub(crate) fn prefetch(&self, revision: Revision) -> Option<Near> {
        self.buffer(revision).is_none().then(|| self.file.prefetch(&revision.key()))
    }

    /// Whether a record can be read without waiting for the disk. See [`bolt::View::is_cached`].
    pub(crate) fn is_cached(&self, revision: Revision, loads: bool) -> bool {
        self.buffer(revision).is_some() || self.file.is_cached(&revision.key(), loads)
    }

    /// [`Records::must_get`] for a record whose place is known.
    pub(crate) fn must_get_near(&self, revision: Revision, near: Option<Near>) -> Result<&'a [u8]> {
        let Some(near) = near else { return self.must_get(revision) };
        self.file.get_near(&revision.key(), near)?.ok_or_else(|| Error::missing(revision))
    }

    /// Visits all records from `from` on in revision order, including dead ones that are not deleted yet,
    /// until the visitor returns false.
    pub(crate) fn walk(&self, from: Revision, visit: &mut dyn FnMut(Stored<'a>) -> bool) -> Result<()> {
        let cursor = self.file.bucket(Bucket::Key.name())?.map(|bucket| bucket.cursor());
        self.walk_with(cursor, from, visit)
    }

    /// [`Records::walk`] with read-ahead, for records that are not in the page cache.
    pub(crate) fn walk_uncached(
        &self,
        from: Revision,
        visit: &mut dyn FnMut(Stored<'a>) -> bool,
    ) -> Result<()> {
        let cursor = self.file.bucket(Bucket::Key.name())?.map(|bucket| bucket.cursor().reading_ahead());
        self.walk_with(cursor, from, visit)
    }

    /// [`Records::walk`] for a hash. It verifies every page, so that corruption does not look like divergence.
    pub(crate) fn walk_verified(
        &self,
        from: Revision,
        visit: &mut dyn FnMut(Stored<'a>) -> bool,
    ) -> Result<()> {
        let cursor = self.file.verified_bucket(Bucket::Key.name())?.map(|bucket| bucket.cursor());
        self.walk_with(cursor, from, visit)
    }

    /// [`Records::walk_verified`] from the first record, with read-ahead: a start from the index checkpoint leaves the
    /// file uncached.
    pub(crate) fn walk_all(&self, visit: &mut dyn FnMut(Stored<'a>) -> bool) -> Result<()> {
        let cursor =
            self.file.verified_bucket(Bucket::Key.name())?.map(|bucket| bucket.cursor().reading_ahead());
        self.walk_with(cursor, Revision::default(), visit)
    }

    fn walk_with(
        &self,
        cursor: Option<bolt::Cursor<'a>>,
        from: Revision,
        visit: &mut dyn FnMut(Stored<'a>) -> bool,
    ) -> Result<()> {
        if let Some(cursor) = cursor
            && !walk_file(cursor, from, visit)?
        {
            return Ok(());
        }
        for buffer in self.frozen.into_iter().chain([self.active]) {
            for at in buffer.lower_bound(from)..buffer.records.len() {
                let record = buffer.records.get(at);
                for (revision, value) in record.changes().filter(|(revision, _)| *revision >= from) {
                    if !visit(Stored { revision, tombstone: record.tombstone, value: &record.value[value] }) {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }
}

/// Visits all entries of the key bucket of a file, with read-ahead, because the file may be larger than
/// memory.
pub(crate) fn walk_whole_file(file: &bolt::View, visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<()> {
    let Some(bucket) = file.bucket(Bucket::Key.name())? else { return Ok(()) };
    let mut cursor = bucket.cursor().reading_ahead();
    let mut entry = cursor.first()?;
    while let Some((key, value)) = entry {
        visit(key, value);
        entry = cursor.next()?;
    }
    Ok(())
}

/// An entry of the key bucket as a record.
pub(crate) fn stored<'a>(key: &[u8], value: &'a [u8]) -> Result<Stored<'a>> {
    let Some((revision, tombstone)) = Revision::from_key(key) else {
        return Err(Error::Corrupt(format!("key {key:02x?} in the key bucket is not a revision")));
    };
    Ok(Stored { revision, tombstone, value })
}

/// Visits the records of a file from `from` on; false when the visitor returned false.
fn walk_file<'a>(
    mut cursor: bolt::Cursor<'a>,
    from: Revision,
    visit: &mut dyn FnMut(Stored<'a>) -> bool,
) -> Result<bool> {
    let mut entry = cursor.seek(&from.key())?;
    while let Some((key, value)) = entry {
        if !visit(stored(key, value)?) {
            return Ok(false);
        }
        entry = cursor.next()?;
    }
    Ok(true)
}
