//! Sorts the changes from the first revision of an undo up to now by key, and derives what the undo needs of each key.

use std::ops::RangeInclusive;

use bytes::Bytes;
use cli::progress::Progress;

use super::{Obstacle, Request};
use crate::changes::Change;
use crate::diff::merge;
use crate::index::{Builder, Index};
use crate::revisions::Revisions;
use crate::{Entry, Error};

pub(super) struct Events<'a> {
    request: Request<'a>,
    index: Builder,
    /// Orders the changes of one revision, which arrive newest first.
    countdown: u64,
    unsearched: Revisions,
    gaps: Revisions,
    progress: Progress,
}

impl<'a> Events<'a> {
    pub(super) fn new(request: Request<'a>) -> Events<'a> {
        let (index, unsearched) = (Builder::default(), Revisions::default());
        let progress = Progress::counting("reading the history", "changes");
        Events { request, index, countdown: u64::MAX, unsearched, gaps: Revisions::default(), progress }
    }

    pub(super) fn add(&mut self, change: &Change) -> Result<(), Error> {
        self.push(&change.kv.key, change.kv.mod_revision, change.is_deletion)
    }

    fn push(&mut self, key: &[u8], position: i64, is_tombstone: bool) -> Result<(), Error> {
        self.countdown -= 1;
        self.progress.add(1);
        // Copied, because a slice would keep the values of its message in memory.
        let key = Bytes::copy_from_slice(key);
        self.index.add(Entry { key, position, offset: self.countdown, is_tombstone, ..Entry::default() })
    }

    /// The states on both sides of a gap show the last change of each key in it.
    pub(super) fn add_gap(&mut self, gap: RangeInclusive<i64>) -> Result<(), Error> {
        let (Request { prefix, revisions, files }, (first, last)) =
            (self.request, (*gap.start(), *gap.end()));
        let mut overlapping = revisions.ranges().iter().filter(|range| first <= *range.end());
        let Some(range) = overlapping.next() else {
            self.unsearched.insert(gap);
            return Ok(());
        };
        let files = files.ok_or(Error::Undo(Obstacle::Compacted))?;
        // A compaction keeps the changes of its own revision, but not the state before them.
        let new = files.state_from(prefix, last)?;
        let last = new.revision;
        if last < *range.start() {
            self.unsearched.insert(gap);
        } else if [range.start() - 1, *range.end()].iter().any(|bound| (first..last).contains(bound)) {
            let has_start = files.state(prefix, first - 1).is_ok();
            let obstacle = if has_start {
                Obstacle::InsideGap((first..=last).into())
            } else {
                Obstacle::NoState(range.start() - 1)
            };
            return Err(Error::Undo(obstacle));
        } else {
            self.gaps.insert(gap);
        }
        let old = files.state(prefix, first - 1)?;
        for pair in merge(old.key_values(), new.key_values()) {
            match pair? {
                (_, Some(new)) if new.mod_revision >= first => {
                    self.push(&new.key, new.mod_revision, false)?;
                }
                (Some(old), None) => self.push(&old.key, last, true)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Also returns the revisions whose changes are unknown: those that are not undone, and those that are.
    pub(super) fn finish(self) -> Result<(Changed<'a>, Revisions, Revisions), Error> {
        Ok((
            Changed { index: self.index.finish()?, revisions: self.request.revisions },
            self.unsearched,
            self.gaps,
        ))
    }
}

pub(super) struct Changed<'a> {
    index: Index,
    revisions: &'a Revisions,
}

impl Changed<'_> {
    /// An entry for each key that the revisions changed, with its `guard`. Its `position` is the revision to return to.
    pub(super) fn keys(&self) -> impl Iterator<Item = Result<Entry, Error>> {
        let mut events = self.index.entries().peekable();
        let mut next = move || {
            let mut found: Option<Entry> = None;
            while let Some(event) = events.next_if(|next| {
                next.as_ref().map_or(true, |next| found.as_ref().is_none_or(|found| found.key == next.key))
            }) {
                let Entry { key, position, is_tombstone, .. } = event?;
                let range = self.revisions.range_of(position);
                let guard = range.map(|_| if is_tombstone { 0 } else { position });
                found = match found {
                    Some(found) => Some(Entry {
                        guard: found.guard.and(guard),
                        is_deleted_later: found.is_deleted_later || (is_tombstone && range.is_none()),
                        ..found
                    }),
                    None => range.map(|range| Entry {
                        key,
                        position: range.start() - 1,
                        guard,
                        ..Entry::default()
                    }),
                };
            }
            Ok(found)
        };
        std::iter::from_fn(move || next().transpose())
    }
}
