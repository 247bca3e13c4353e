//! What one commit changes.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::page::{ELEMENT, KEY_MAX, VALUE_MAX};

/// What happens to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// The key gets this value.
    Put(Bytes),
    /// The key is removed, if it is there.
    Delete,
    /// The content stays as it is, but the leaf that covers the key is rewritten, which moves it towards the
    /// front of the file.
    Touch,
    /// Several puts, the first of which has this key. They must be above all keys of the bucket.
    Append(Box<PackedPuts>),
}

impl Op {
    /// The keys and values that it puts as the change of `key`.
    #[inline]
    pub fn puts<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let single = if let Op::Put(value) = self { Some((key, &value[..])) } else { None };
        single.into_iter().chain(self.packed().into_iter().flat_map(PackedPuts::iter))
    }

    /// The last key that it affects as the change of `key`.
    #[inline]
    pub(crate) fn last_key<'a>(&'a self, key: &'a [u8]) -> &'a [u8] {
        self.packed().map_or(key, |puts| &puts.keys[puts.keys.len() - key.len()..])
    }

    #[inline]
    fn packed(&self) -> Option<&PackedPuts> {
        if let Op::Append(puts) = self { Some(puts) } else { None }
    }
}

/// Small puts in a form that needs far less memory than an [`Op::Put`] for each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedPuts {
    /// At least one key. They have equal lengths, and ascend.
    pub keys: Bytes,
    /// The bytes that contain the values.
    pub data: Bytes,
    /// Where the value of each key is in `data`.
    pub values: Vec<Range<u32>>,
}

impl PackedPuts {
    fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let values = self.values.iter().map(|at| &self.data[at.start as usize..at.end as usize]);
        self.keys.chunks_exact(self.keys.len() / self.values.len()).zip(values)
    }
}

/// What happens to one bucket, in this order: delete, create, changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketChange {
    /// Create the bucket if it is not there (after `delete`).
    pub create: bool,
    /// Remove the bucket and everything in it.
    pub delete: bool,
    /// Changes of keys, sorted by key, each key once.
    pub changes: Vec<(Bytes, Op)>,
    /// Leaves a corrupt leaf in the tree, with its checksum, instead of failing. Deletions from it are skipped. Its keys
    /// cannot be read, so the caller promises that every put is above all keys of the bucket.
    pub keeps_corrupt_leaves: bool,
}

/// How much of the reserve a commit may use when there is no other room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reserve {
    /// Nothing: after the commit the whole reserve is still there.
    #[default]
    Keep,
    /// All but a part that is enough for deletions. This is for commits that deletions have to wait for.
    Most,
    /// All: for commits that only delete, compact, or record an alarm, so that a full device can be emptied.
    All,
}

impl Reserve {
    /// How many of `reserve` bytes must be left.
    pub(crate) fn left(self, reserve: u64) -> u64 {
        match self {
            Reserve::Keep => reserve,
            Reserve::Most => reserve / 8,
            Reserve::All => 0,
        }
    }
}

/// One transaction: changes per bucket, all of them or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Changes by bucket name.
    pub buckets: BTreeMap<Bytes, BucketChange>,
    /// Whether this commit may use the room that is held in reserve.
    pub reserve: Reserve,
}

impl Batch {
    /// The change of bucket `name`, empty at first.
    pub fn bucket(&mut self, name: &[u8]) -> &mut BucketChange {
        self.buckets.entry(Bytes::copy_from_slice(name)).or_default()
    }

    /// About the size of the pages that its [`PackedPuts`] need.
    pub(crate) fn packed_bytes(&self) -> usize {
        let packed =
            self.buckets.values().flat_map(|bucket| &bucket.changes).filter_map(|(_, op)| op.packed());
        packed.map(|puts| puts.keys.len() + puts.data.len() + puts.values.len() * ELEMENT).sum()
    }

    /// Lengths come from outside, so a wrong one is an error. The order is the caller's promise, so it is
    /// asserted.
    pub(crate) fn check(&self) -> Result<()> {
        for (name, change) in &self.buckets {
            check_key(name)?;
            let changes = &change.changes;
            assert!(
                changes.is_sorted_by(|a, b| *a.1.last_key(&a.0) < *b.0),
                "changes not sorted by unique keys"
            );
            assert!(!change.delete || change.create || changes.is_empty(), "changes to a deleted bucket");
            for (key, op) in changes {
                match op {
                    Op::Put(value) if value.len() > VALUE_MAX => {
                        return Err(Error::ValueLength { len: value.len() });
                    }
                    Op::Put(_) => check_key(key)?,
                    Op::Append(puts) => {
                        check_key(key)?;
                        assert!(
                            puts.keys.starts_with(key) && puts.keys.len() == puts.values.len() * key.len(),
                            "packed keys do not match their change"
                        );
                        if puts.data.len() > VALUE_MAX {
                            return Err(Error::ValueLength { len: puts.data.len() });
                        }
                    }
                    Op::Delete | Op::Touch => {}
                }
            }
        }
        Ok(())
    }
}

fn check_key(key: &[u8]) -> Result<()> {
    if (1..=KEY_MAX).contains(&key.len()) { Ok(()) } else { Err(Error::KeyLength { len: key.len() }) }
}
