//! The keys under a prefix in a snapshot or an export.

use std::fs::File;
use std::io::Read;
use std::iter::Peekable;
use std::path::Path;

use api::mvccpb::KeyValue;
use bytes::Bytes;
use cli::progress::Progress;
use datadir::restore::{has_checksum, has_wrong_checksum};
use datadir::snapshot_db::SnapshotDb;
use datadir::target::failed;
use datadir::versions::Revision;

use crate::export::file_type::{self, FileType};
use crate::index::{Builder, Index};
use crate::spool::Spool;
use crate::{Entry, Error};

pub(crate) enum Values {
    Snapshot(Box<SnapshotDb>),
    Spooled(Spool),
}

/// Keys in order, whose values stay on disk until they are needed.
pub struct Stored {
    /// The revision that it shows, or 0 if an export does not name one.
    pub revision: i64,
    pub(crate) index: Index,
    pub(crate) values: Values,
}

/// Whether a snapshot must have a valid checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksum {
    /// As `snapshot save` writes it.
    Required,
    /// For a copy of a member's database, which has none.
    Ignored,
}

/// Opens a snapshot that the user has named.
pub fn open_snapshot(path: &Path, checksum: Checksum) -> Result<SnapshotDb, Error> {
    let rejected = |cause: &str| Err(Error::Database(format!("{}: {cause}", path.display())));
    let file = File::open(path).map_err(|error| failed("open", path, &error))?;
    if !file.metadata().is_ok_and(|found| found.is_file()) {
        return rejected("this is not a regular file; --snapshot takes a file from etcdctl snapshot save");
    }
    let mut head = Vec::new();
    file.take(file_type::HEAD_BYTES).read_to_end(&mut head).map_err(|error| failed("read", path, &error))?;
    match FileType::of(&head) {
        Some(FileType::Other) if checksum == Checksum::Required => {
            return rejected(
                "this is not a snapshot, or its start is corrupt. If it is compressed, archived or \
                 encrypted, unpack or decrypt it first",
            );
        }
        None if head.trim_ascii_start().starts_with(b"{") => {
            return rejected(
                "this is JSON, not a snapshot; ls, diff and export read an export with --file, and import writes its keys",
            );
        }
        _ => {}
    }
    if checksum == Checksum::Required && !has_checksum(path)? {
        return rejected(
            "the file has no checksum, so it is truncated or not a snapshot. For a copy of a member's database, \
             add --skip-hash-check",
        );
    }
    if checksum == Checksum::Required && has_wrong_checksum(path)? {
        return rejected("the snapshot is corrupt: its checksum does not match. Use another copy");
    }
    Ok(SnapshotDb::open(path)?)
}

impl Stored {
    /// Finds the keys under a prefix at a revision; 0 is the snapshot's own.
    pub fn of_snapshot(db: SnapshotDb, prefix: &[u8], revision: i64) -> Result<Stored, Error> {
        let available = db.oldest_revision()?..=db.revision()?;
        let revision = if revision == 0 { *available.end() } else { revision };
        if !available.contains(&revision) {
            return Err(Error::RevisionOutside(available));
        }
        let (mut index, mut progress) = (Builder::default(), Progress::new("reading the snapshot", None));
        db.visit_records(revision, |record| {
            let kv = record.kv;
            progress.add((kv.key.len() + kv.value.len()) as u64);
            // A revision bump leaves a record without a key.
            if kv.key.is_empty() || !kv.key.starts_with(prefix) {
                return Ok(());
            }
            index.add(Entry {
                key: kv.key,
                position: record.revision.main,
                offset: record.revision.sub.cast_unsigned(),
                is_tombstone: record.is_tombstone,
                guard: None,
                is_deleted_later: false,
                lease: kv.lease,
                value_size: kv.value.len() as u64,
            })
        })?;
        Ok(Stored { revision, index: index.finish()?, values: Values::Snapshot(Box::new(db)) })
    }

    /// The keys that exist, in order.
    pub fn entries(&self) -> impl Iterator<Item = Result<Entry, Error>> {
        let mut all = self.index.entries().peekable();
        std::iter::from_fn(move || {
            loop {
                let Ok(entry) = all.peek()? else { return all.next() };
                let key = entry.key.clone();
                let mut newest = all.next()?;
                while let Some(newer) = all.next_if(|next| next.as_ref().map_or(true, |next| next.key == key))
                {
                    newest = newest.and(newer);
                }
                if !newest.as_ref().is_ok_and(|entry| entry.is_tombstone) {
                    return Some(newest);
                }
            }
        })
    }

    /// The keys that exist, in order, with their values and leases.
    pub(crate) fn key_values(&self) -> impl Iterator<Item = Result<KeyValue, Error>> {
        self.entries().map(|entry| self.key_value(entry?))
    }

    fn key_value(&self, entry: Entry) -> Result<KeyValue, Error> {
        // An export has no revisions.
        let mod_revision = if matches!(self.values, Values::Snapshot(_)) { entry.position } else { 0 };
        let (value, Entry { key, lease, .. }) = (self.value(&entry)?, entry);
        Ok(KeyValue { key, value, lease, mod_revision, ..KeyValue::default() })
    }

    pub(crate) fn finder(&self) -> Finder<'_, impl Iterator<Item = Result<Entry, Error>>> {
        Finder { stored: self, entries: self.entries().peekable() }
    }

    /// Replaces `prefix`, with which it must have been read, in every key.
    pub fn renamed(self, prefix: &[u8], replacement: &[u8]) -> Result<Stored, Error> {
        let mut index = Builder::default();
        for entry in self.entries() {
            let entry = entry?;
            let key = [replacement, entry.key.strip_prefix(prefix).unwrap_or(&entry.key)].concat().into();
            index.add(Entry { key, ..entry })?;
        }
        Ok(Stored { index: index.finish()?, ..self })
    }

    /// Whether no key exists.
    pub fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.entries().next().transpose()?.is_none())
    }

    /// Loads the value of one of its entries.
    pub fn value(&self, entry: &Entry) -> Result<Bytes, Error> {
        match &self.values {
            Values::Snapshot(db) => {
                Ok(db.value_at(Revision::new(entry.position, entry.offset.cast_signed()))?)
            }
            Values::Spooled(spool) => spool.read(entry.offset, entry.value_size as usize),
        }
    }
}

/// Looks up keys in ascending order.
pub(crate) struct Finder<'a, I: Iterator> {
    stored: &'a Stored,
    entries: Peekable<I>,
}

impl<I: Iterator<Item = Result<Entry, Error>>> Finder<'_, I> {
    pub(crate) fn find(&mut self, key: &[u8]) -> Result<Option<KeyValue>, Error> {
        while let Some(entry) =
            self.entries.next_if(|next| next.as_ref().map_or(true, |next| next.key <= key))
        {
            let entry = entry?;
            if entry.key == key {
                return self.stored.key_value(entry).map(Some);
            }
        }
        Ok(None)
    }
}
