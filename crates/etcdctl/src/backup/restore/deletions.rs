//! Finds the revisions at which keys were deleted, so that the user can restore the revision before.

use std::cmp::Reverse;

use api::mvccpb::event::EventType;
use bytes::Bytes;

use super::reader::{Reader, Timeline};
use super::target::end_time;
use super::warn;
use crate::backup::changes::Change;

/// How many of the most recent deletions are listed.
const RECENT: usize = 10;
/// How many of the largest deletions are listed. Routine deletions would soon push an accident out of the recent ones.
const LARGEST: usize = 5;

/// The keys under the prefix that one revision deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Deletion {
    pub(crate) revision: i64,
    /// When the backup recorded it, in Unix milliseconds.
    pub(crate) time: i64,
    pub(crate) keys: usize,
    pub(crate) first_key: Bytes,
}

/// The notable deletions of a timeline.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    /// In revision order.
    recent: Vec<Deletion>,
    /// Largest first, and the more recent among equals.
    largest: Vec<Deletion>,
    /// How many there are in all.
    pub(crate) total: usize,
    /// The last revision that was searched.
    pub(crate) end_revision: i64,
    /// When the timeline was last up to date, in Unix milliseconds.
    pub(crate) end_time: i64,
}

impl Deletions {
    /// Searches all change files of a timeline.
    pub(crate) fn find(reader: &Reader, timeline: &Timeline, prefix: &[u8]) -> Deletions {
        let life = &timeline.life;
        let mut found =
            Deletions { end_revision: life.last(), end_time: end_time(timeline), ..Deletions::default() };
        for (_, read) in reader.change_files(life, &life.changes, "searching for deletions") {
            match read {
                Ok(changes) => changes.iter().for_each(|change| found.add(change, prefix)),
                Err(bad) => warn(&format!("{}; its deletions are not listed", bad.message)),
            }
        }
        found
    }

    fn add(&mut self, change: &Change, prefix: &[u8]) {
        let (revision, time) = (change.revision(), change.at);
        // Files of two writers overlap.
        if self.most_recent().is_some_and(|last| last.revision >= revision) {
            return;
        }
        let deletes = change.events.iter().filter(|event| event.r#type == EventType::Delete as i32);
        let mut keys = deletes.filter_map(|event| event.kv.as_ref()).filter(|kv| kv.key.starts_with(prefix));
        let Some(first) = keys.next() else { return };
        // Copied, because a slice would keep the entire file in memory.
        let first_key = Bytes::copy_from_slice(&first.key);
        let deletion = Deletion { revision, time, keys: 1 + keys.count(), first_key };
        self.total += 1;
        self.largest.push(deletion.clone());
        self.largest.sort_by_key(|deletion| Reverse((deletion.keys, deletion.revision)));
        self.largest.truncate(LARGEST);
        self.recent.push(deletion);
        if self.recent.len() > RECENT {
            self.recent.remove(0);
        }
    }

    pub(crate) fn most_recent(&self) -> Option<&Deletion> {
        self.recent.last()
    }

    pub(crate) fn largest(&self) -> Option<&Deletion> {
        self.largest.first()
    }

    /// The most recent and the largest deletions, in revision order.
    pub(crate) fn listed(&self) -> Vec<&Deletion> {
        let mut listed: Vec<_> = self.recent.iter().chain(&self.largest).collect();
        listed.sort_by_key(|deletion| deletion.revision);
        listed.dedup();
        listed
    }
}

#[cfg(test)]
mod tests {
    use api::mvccpb::{Event, KeyValue};

    use super::*;

    #[test]
    fn a_large_deletion_stays_listed_among_many_small_ones() {
        let mut found = Deletions::default();
        for revision in (2..100).chain(90..100) {
            let delete = |key: &'static str| Event {
                r#type: EventType::Delete as i32,
                kv: Some(KeyValue { key: key.into(), mod_revision: revision, ..KeyValue::default() }),
                ..Event::default()
            };
            let mut events = vec![delete("/app/a"); if revision == 7 { 40 } else { 1 }];
            events.push(delete("/other"));
            found.add(&Change { at: 0, is_older: false, events }, b"/app/");
        }
        let listed: Vec<_> =
            found.listed().iter().map(|deletion| (deletion.revision, deletion.keys)).collect();
        let expected: Vec<_> = [(7, 40)].into_iter().chain((90..100).map(|revision| (revision, 1))).collect();
        assert_eq!((listed, found.total), (expected, 98));
    }
}
