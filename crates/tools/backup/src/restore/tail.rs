//! Lists only the end of a repository, for a reader that polls it. A week of change files takes more than a hundred
//! requests to list.

use serde::{Deserialize, Serialize};

use super::reader::{Reader, Timeline};
use crate::checkpoint::{Checkpoint, Loaded};
use crate::store::NameRange;
use crate::{Error, Life, lives};

/// The revisions in the names of the first files that a reader still needs. The default lists everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    changes: i64,
    states: i64,
}

impl Cursor {
    /// For a database that has applied a timeline up to `revision`.
    pub fn after(timeline: &Timeline, revision: i64) -> Cursor {
        let life = &timeline.life;
        let changes = life.changes.iter().filter(|file| file.first <= revision);
        let changes = changes.max_by_key(|file| file.last).map_or(0, |file| file.first);
        // State files build on a base. The previous base serves if the newest is corrupt.
        let reached = || life.states.iter().filter(|file| file.revision <= revision);
        let newest = reached().map(|file| file.base).max();
        let oldest = reached().map(|file| file.base).filter(|base| Some(*base) < newest).max().or(newest);
        let states = reached().filter(|file| Some(file.base) >= oldest).map(|file| file.revision).min();
        Cursor { changes, states: states.unwrap_or(0) }
    }

    /// Names sort as `changes-`, `checkpoint.json`, `full-`, `hash-`, `state-`, and then come later timelines. The
    /// ranges are listed from last to first, so that no record is seen without the changes that were saved before it.
    fn ranges(self, timeline: &str) -> [NameRange; 4] {
        let all = |kind: &str| NameRange { prefix: format!("{timeline}/{kind}-"), after: String::new() };
        [
            NameRange { prefix: String::new(), after: format!("{timeline}/state-{:020}", self.states) },
            all("hash"),
            all("full"),
            NameRange { after: format!("{timeline}/changes-{:020}", self.changes), ..all("changes") },
        ]
    }
}

impl Reader {
    /// The timeline `name` without the files before `cursor`, and all later timelines. If that timeline is missing, all
    /// timelines.
    pub fn timelines_since(&self, name: &str, cursor: Cursor) -> Result<Vec<Timeline>, Error> {
        if cursor == Cursor::default() {
            return self.timelines();
        }
        let (store, own) = (&self.store, Life { name: name.into(), ..Life::default() });
        // Before the listing: a newer checkpoint would make files seem missing.
        let Loaded { checkpoint, is_corrupt } = self.runtime.block_on(Checkpoint::load(store, &own))?;
        let mut lives = lives(&self.runtime.block_on(store.list_ranges(&cursor.ranges(name)))?).into_iter();
        let Some(life) = lives.next().filter(|life| life.name == name) else { return self.timelines() };
        let later = lives.map(|life| Timeline { life, checkpoint: None, is_checkpoint_corrupt: false });
        Ok([Timeline { life, checkpoint, is_checkpoint_corrupt: is_corrupt }]
            .into_iter()
            .chain(later)
            .collect())
    }
}

impl Timeline {
    /// The last time at which the cluster is known to have had nothing after `revision`, in Unix milliseconds.
    pub fn time_at(&self, revision: i64) -> i64 {
        let snapshots = self.life.full.iter().map(|full| (full.revision, full.at));
        let changes = self.life.changes.iter().map(|file| (file.last, file.at));
        let polled = self.checkpoint.iter().map(|checkpoint| (checkpoint.revision, checkpoint.time_ms));
        let reached = snapshots.chain(changes).chain(polled).filter(|(last, _)| *last <= revision);
        reached.map(|(_, time)| time).max().unwrap_or(0)
    }

    /// Whether authentication, users or roles changed after the newest full snapshot.
    pub fn has_unsaved_auth(&self) -> bool {
        self.checkpoint.as_ref().is_some_and(Checkpoint::has_unsaved_auth)
    }
}

#[cfg(test)]
mod tests {
    use super::super::reader::tests::{Fixture, change};
    use super::*;

    #[test]
    fn a_listing_skips_applied_changes_and_finds_later_timelines() {
        let mut backup = Fixture::new();
        let name = backup.life.name.clone();
        for revision in 2..=9 {
            backup.write(revision * 10, [change(revision, 0, 1)]);
        }
        let cursor = Cursor::after(&backup.reader.timelines().unwrap()[0], 7);
        for begun in [50, 200] {
            backup.life = Life::new(begun, 8);
            backup.write(300, [change(2, 0, 1)]);
        }
        let listed = backup.reader.timelines_since(&name, cursor).unwrap();
        let firsts =
            |timeline: &Timeline| timeline.life.changes.iter().map(|file| file.first).collect::<Vec<_>>();
        assert_eq!(listed.iter().map(firsts).collect::<Vec<_>>(), [vec![7, 8, 9], vec![2]]);
        assert_eq!([1, 8, 20].map(|revision| listed[0].time_at(revision)), [0, 80, 90]);
        assert_eq!(backup.reader.timelines_since(&Life::new(70, 9).name, cursor).unwrap().len(), 3);
    }
}
