//! The versions of a key that snapshots and backups have recorded, and their combination with those of a cluster.
//!
//! Both must tell the same history wherever they overlap. Otherwise a restore has made them diverge, and the times and
//! older versions of the backup would be those of other writes.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use api::mvccpb::KeyValue;
use datadir::snapshot_db::SnapshotDb;
use datadir::versions::KeyVersion;

use crate::Error;
use crate::history::{FIRST_WRITE, History, Step};
use crate::spool::Spool;

/// When a backup received a change, in Unix milliseconds. The more informative one is less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Time {
    /// It was watching when the change was made.
    At(i64),
    /// It was catching up, so the change is older by an unknown time.
    Before(i64),
}

struct Slot {
    /// Where the key-value is spooled. A deletion has none.
    record: Range<u64>,
    time: Option<Time>,
}

/// Versions of one key, whose values stay on disk.
#[derive(Default)]
pub struct Recorded {
    versions: BTreeMap<i64, Slot>,
    spool: Spool,
    /// The revisions whose changes are all known, by their first. No two ranges touch.
    complete: BTreeMap<i64, i64>,
}

impl Recorded {
    /// Adds a version, which replaces an earlier change in the same revision.
    pub fn add(&mut self, version: &KeyVersion, time: Option<Time>) -> Result<(), Error> {
        let start = self.spool.len();
        version.kv.iter().try_for_each(|kv| self.spool.push(kv))?;
        let known = self.versions.get(&version.revision).and_then(|slot| slot.time);
        let slot = Slot { record: start..self.spool.len(), time: known.into_iter().chain(time).min() };
        self.versions.insert(version.revision, slot);
        Ok(())
    }

    /// Adds the history that a snapshot has of the key.
    pub fn add_snapshot(&mut self, db: &SnapshotDb, key: &[u8]) -> Result<(), Error> {
        let oldest = db.oldest_revision()?;
        let mut first = oldest + 1;
        db.visit_versions(key, 0, |version| {
            // Compaction keeps the version that was current, so nothing after that one is lost.
            if version.revision <= oldest {
                first = version.revision;
            }
            self.add(&version, None)
        })?;
        self.mark_complete(first..=db.revision()?);
        Ok(())
    }

    /// Records that every version in these revisions has been added.
    pub fn mark_complete(&mut self, range: RangeInclusive<i64>) {
        let (mut first, mut last) = range.into_inner();
        while first <= last {
            let before = self.complete.range(..=last.saturating_add(1)).next_back();
            let Some((&start, &end)) = before.filter(|(_, end)| **end >= first - 1) else {
                self.complete.insert(first, last);
                return;
            };
            self.complete.remove(&start);
            (first, last) = (first.min(start), last.max(end));
        }
    }

    /// The newest part of a range that may have further versions.
    pub fn newest_gap(&self, range: RangeInclusive<i64>) -> Option<RangeInclusive<i64>> {
        let (first, mut last) = range.into_inner();
        for (start, end) in self.complete.range(..=last).rev() {
            if *end < last {
                return Some(first.max(end + 1)..=last).filter(|gap| !gap.is_empty());
            }
            last = start - 1;
        }
        Some(first..=last).filter(|gap| !gap.is_empty())
    }

    fn newest_before(&self, revision: i64) -> Option<i64> {
        self.versions.range(..revision).next_back().map(|(revision, _)| *revision)
    }

    fn get(&self, revision: i64) -> Result<Option<(KeyVersion, Option<Time>)>, Error> {
        let Some(slot) = self.versions.get(&revision) else { return Ok(None) };
        let kv = self.spool.records::<KeyValue>(slot.record.clone()).next().transpose()?;
        Ok(Some((KeyVersion { revision, kv }, slot.time)))
    }
}

/// What [`Versions`] yields.
pub enum Item {
    /// The next older version, and its time if a backup knows it.
    Version(KeyVersion, Option<Time>),
    /// So many revisions of the cluster do not have the key.
    Searched(u64),
    /// Nothing is known about these revisions.
    Missing(RangeInclusive<i64>),
}

/// The versions of a key, newest first: those of a cluster, and then older recorded ones.
pub struct Versions<'a> {
    live: Option<History<'a>>,
    recorded: &'a Recorded,
    /// This revision and all later ones are done.
    done: i64,
    compact_revision: Option<i64>,
}

impl<'a> Versions<'a> {
    /// Starts at a revision, which must be that of `live`.
    pub fn new(live: Option<History<'a>>, recorded: &'a Recorded, revision: i64) -> Versions<'a> {
        Versions { live, recorded, done: revision.saturating_add(1), compact_revision: None }
    }

    /// The cluster's compaction revision, once that has been reached.
    pub fn compact_revision(&self) -> Option<i64> {
        self.compact_revision
    }

    /// `None` at the first revision.
    pub async fn next_item(&mut self) -> Result<Option<Item>, Error> {
        if let Some(live) = &mut self.live {
            match live.step().await? {
                Step::Searched(revisions) => return Ok(Some(Item::Searched(revisions))),
                Step::Found { version, .. } => return self.confirm(version).map(Some),
                Step::Complete => self.skip_to(FIRST_WRITE)?,
                Step::Compacted(oldest) => {
                    self.compact_revision = Some(oldest);
                    self.skip_to(self.done.min(oldest + 1))?;
                }
            }
            self.live = None;
        }
        let next = self.recorded.newest_before(self.done);
        let between = next.map_or(FIRST_WRITE, |revision| revision + 1)..=self.done - 1;
        if let Some(gap) = self.recorded.newest_gap(between) {
            self.done = *gap.start();
            return Ok(Some(Item::Missing(gap)));
        }
        let Some(revision) = next else { return Ok(None) };
        self.done = revision;
        Ok(self.recorded.get(revision)?.map(|(version, time)| Item::Version(version, time)))
    }

    /// The cluster has no further version down to this revision.
    fn skip_to(&mut self, revision: i64) -> Result<(), Error> {
        if let Some(other) = self.recorded.newest_before(self.done).filter(|other| *other >= revision) {
            return Err(Error::Diverged(other));
        }
        self.done = revision;
        Ok(())
    }

    fn confirm(&mut self, version: KeyVersion) -> Result<Item, Error> {
        let revision = version.revision;
        self.skip_to(revision + 1)?;
        self.done = revision;
        match self.recorded.get(revision)? {
            Some((recorded, time)) if recorded == version => Ok(Item::Version(version, time)),
            None if self.recorded.newest_gap(revision..=revision).is_some() => {
                Ok(Item::Version(version, None))
            }
            _ => Err(Error::Diverged(revision)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_exactly_the_revisions_that_no_range_covers() {
        let ranges: Vec<_> = (1..7).flat_map(|first| (first - 1..7).map(move |last| first..=last)).collect();
        for (one, two) in ranges.iter().flat_map(|one| ranges.iter().map(move |two| (one, two))) {
            let (mut recorded, all) = (Recorded::default(), [one.clone(), 4..=4, two.clone()]);
            all.iter().for_each(|range| recorded.mark_complete(range.clone()));
            let (mut found, mut last) = (Vec::new(), 7);
            while let Some(gap) = recorded.newest_gap(2..=last) {
                last = gap.start() - 1;
                found.extend(gap.rev());
            }
            let missing = (2..=7).rev().filter(|at| !all.iter().any(|range| range.contains(at)));
            assert_eq!(found, missing.collect::<Vec<_>>(), "{all:?}");
        }
    }
}
