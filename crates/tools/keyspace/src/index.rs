//! Sorts the keys of a file with bounded memory, by an external merge sort.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use bytes::Bytes;

use crate::Error;
use crate::spool::Spool;

/// Memory for the entries of one run.
const RUN_BYTES: usize = 16 << 20;

/// A key in a file, without its value. Entries are ordered by key, and then by their position in the file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Entry {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The main revision in a snapshot, or the number of the entry in an export.
    #[prost(int64, tag = "2")]
    pub(crate) position: i64,
    /// The sub revision in a snapshot, or where the value of an export is spooled.
    #[prost(uint64, tag = "3")]
    pub(crate) offset: u64,
    #[prost(bool, tag = "4")]
    pub(crate) is_tombstone: bool,
    /// For an undo, the `mod_revision` that the range has left, or 0 after a deletion. `None` if a later change is known.
    #[prost(int64, optional, tag = "7")]
    pub(crate) guard: Option<i64>,
    /// For an undo, whether the key was deleted after its first change, in a revision that is not undone.
    #[prost(bool, tag = "8")]
    pub is_deleted_later: bool,
    /// The lease ID, or 0.
    #[prost(int64, tag = "5")]
    pub lease: i64,
    /// In bytes.
    #[prost(uint64, tag = "6")]
    pub value_size: u64,
}

/// Sorted runs of entries.
#[derive(Default)]
pub(crate) struct Index {
    spool: Spool,
    runs: Vec<Range<u64>>,
}

#[derive(Default)]
pub(crate) struct Builder {
    index: Index,
    run: Vec<Entry>,
    run_bytes: usize,
}

impl Builder {
    pub(crate) fn add(&mut self, entry: Entry) -> Result<(), Error> {
        self.run_bytes += size_of::<Entry>() + entry.key.len();
        self.run.push(entry);
        if self.run_bytes > RUN_BYTES { self.end_run() } else { Ok(()) }
    }

    fn end_run(&mut self) -> Result<(), Error> {
        let Index { spool, runs } = &mut self.index;
        let start = spool.len();
        self.run.sort_unstable();
        self.run.drain(..).try_for_each(|entry| spool.push(&entry))?;
        runs.push(start..spool.len());
        self.run_bytes = 0;
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Result<Index, Error> {
        self.end_run()?;
        Ok(self.index)
    }
}

impl Index {
    /// All entries in order.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Result<Entry, Error>> {
        let mut runs: Vec<_> = self.runs.iter().map(|run| self.spool.records::<Entry>(run.clone())).collect();
        let mut heads = BinaryHeap::new();
        // The runs whose next entry is not in the heap.
        let mut lacking: Vec<usize> = (0..runs.len()).collect();
        std::iter::from_fn(move || {
            while let Some(run) = lacking.pop() {
                match runs[run].next() {
                    Some(Ok(entry)) => heads.push(Reverse((entry, run))),
                    Some(Err(error)) => return Some(Err(error)),
                    None => {}
                }
            }
            let Reverse((entry, run)) = heads.pop()?;
            lacking.push(run);
            Some(Ok(entry))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_of_several_runs_are_merged_by_key_and_position() {
        let entry = |position: i64| {
            let key = vec![(position * 37 % 101) as u8; 100_000];
            Entry { key: key.into(), position, ..Entry::default() }
        };
        let (mut builder, mut expected) = (Builder::default(), (0..400).map(entry).collect::<Vec<_>>());
        expected.iter().for_each(|entry| builder.add(entry.clone()).unwrap());
        let index = builder.finish().unwrap();
        expected.sort_by_key(|entry| (entry.key[0], entry.position));
        assert_eq!(index.runs.len(), 3);
        assert!(index.entries().map(Result::unwrap).eq(expected));
    }
}
