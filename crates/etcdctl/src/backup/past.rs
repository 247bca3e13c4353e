//! Finds the files of a backup from which a revision or a moment can be restored.

use etcdutl::cli::{Exit, err};

use super::changes::{self, Change};
use super::{Changes, Full, Life, Store, are_of_several, lives};
use crate::checksum::Check;

/// A place that several clusters share does not say which of them is meant.
const SEVERAL: &str = "several clusters have their backups here, and the newest that fits is taken; to be sure of one, \
                       copy the folders whose names end with its id to a place of their own, and restore from there";

/// What to go back to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// The newest there is.
    Newest,
    Revision(i64),
    /// A time, in Unix milliseconds.
    Moment(i64),
}

/// A full copy and the changes that follow it, up to the revision that is wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Past {
    /// The file of the copy.
    pub(crate) full: String,
    /// When the copy was made, in Unix milliseconds.
    pub(crate) full_at: i64,
    /// The revision to restore; `None` to take the copy as it is.
    pub(crate) revision: Option<i64>,
    /// Files of changes, in order.
    pub(crate) changes: Vec<String>,
}

impl Past {
    /// What can be tried, the best first. Only a copy itself tells whether the revision was compacted before it
    /// was made, so there can be more than one.
    pub(crate) async fn find(store: &Store, wanted: Wanted) -> Result<Vec<Past>, Exit> {
        let lives = lives(&store.list().await?);
        if are_of_several(&lives) {
            err(&format!("{SEVERAL}\n"));
        }
        let (past, doubts) = match wanted {
            Wanted::Newest => newest(&lives)?,
            Wanted::Revision(revision) => return of_revision(&lives, revision),
            Wanted::Moment(moment) => of_moment(store, &lives, moment).await?,
        };
        doubts.iter().for_each(|doubt| err(&format!("{doubt}: what is restored is the state before that\n")));
        Ok(vec![past])
    }
}

/// What to restore, and why it may not be all that somebody expects.
type Doubtful = (Past, Vec<String>);

fn newest(lives: &[Life]) -> Result<Doubtful, Exit> {
    let life = lives.iter().rev().find(|life| !life.full.is_empty());
    let life = life.ok_or_else(|| Exit::error("there is no full copy in this backup"))?;
    let full = life.full.last().expect("there is one");
    let last = reach(life, full);
    let missing = missing_after(life, last).map(|(first, last)| {
        format!("revisions {first} to {last} are not in this backup, and there is no full copy after them")
    });
    let doubts = missing.into_iter().chain(without_copy(lives, life, i64::MAX)).collect();
    Ok((past(life, full, (last > full.revision).then_some(last), i64::MAX), doubts))
}

/// Tells of a life that is later than the one to restore and had begun by then, but has no full copy that could be
/// used.
fn without_copy(lives: &[Life], restored: &Life, moment: i64) -> Option<String> {
    let later = lives.iter().rev().take_while(|life| life.name != restored.name);
    let begun = later.filter_map(|life| life.changes.first()).map(|changes| changes.at);
    let begun = begun.filter(|at| *at <= moment).min()?;
    Some(format!("there is no full copy of the history that the cluster has since {}", shown(begun)))
}

/// The way to a revision, as it was at a moment.
fn past(life: &Life, full: &Full, revision: Option<i64>, moment: i64) -> Past {
    let last = revision.unwrap_or(0);
    let needed = |changes: &&Changes| {
        let goes_on = last > full.revision && changes.last > full.revision;
        // What was saved after the copy was begun tells whether that has something from before the cluster was
        // restored. Until then, what the copy has was right.
        changes.first <= last && (goes_on || (full.at..=moment).contains(&changes.at))
    };
    Past {
        full: life.path(&full.name()),
        full_at: full.at,
        revision,
        changes: life.changes.iter().filter(needed).map(|changes| life.path(&changes.name())).collect(),
    }
}

/// The newest revision to which changes lead from a full copy without a gap.
pub(super) fn reach(life: &Life, full: &Full) -> i64 {
    let mut last = full.revision;
    for changes in &life.changes {
        if changes.first <= last + 1 {
            last = last.max(changes.last);
        }
    }
    last
}

/// Consecutive revisions that can each be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RestorableRange {
    pub(crate) first: i64,
    pub(crate) last: i64,
    /// When the first full snapshot of the range was taken, in Unix milliseconds.
    pub(crate) since: i64,
    /// When the newest file of the range was written, in Unix milliseconds.
    pub(crate) until: i64,
}

/// The revisions that can be restored if all files are intact, in ascending order. A snapshot may also hold
/// uncompacted revisions before its own, which its name does not show.
pub(crate) fn restorable_ranges(life: &Life) -> Vec<RestorableRange> {
    restorable_ranges_with_history(life, |full| full.revision)
}

/// Like [`restorable_ranges`], for callers that know the oldest revision that each snapshot holds.
pub(crate) fn restorable_ranges_with_history(
    life: &Life,
    oldest_revision: impl Fn(&Full) -> i64,
) -> Vec<RestorableRange> {
    let from_snapshot = |full: &Full| {
        let last = reach(life, full);
        let applied = life.changes.iter().filter(|changes| (full.revision..=last).contains(&changes.last));
        let until = applied.map(|changes| changes.at).fold(full.at, i64::max);
        RestorableRange { first: oldest_revision(full), last, since: full.at, until }
    };
    let mut ranges: Vec<_> = life.full.iter().map(from_snapshot).collect();
    ranges.retain(|range| range.first <= range.last);
    ranges.sort_by_key(|range| (range.first, range.since));
    ranges.dedup_by(|next, merged| {
        let is_adjacent = next.first <= merged.last.saturating_add(1);
        if is_adjacent {
            merged.last = merged.last.max(next.last);
            merged.until = merged.until.max(next.until);
        }
        is_adjacent
    });
    ranges
}

fn of_revision(lives: &[Life], revision: i64) -> Result<Vec<Past>, Exit> {
    let mut found = Vec::new();
    // The newest life that had this revision comes first. If changes do not lead to the revision, a later full
    // copy may still hold it; if it does not, an older life can have a revision of this number.
    for life in lives.iter().rev() {
        let before = life.full.iter().rev().find(|full| full.revision <= revision);
        if let Some(full) = before.filter(|full| reach(life, full) >= revision) {
            found.push(past(life, full, Some(revision), i64::MAX));
            return Ok(found);
        }
        if let Some(after) = life.full.iter().find(|full| full.revision > revision) {
            found.push(past(life, after, Some(revision), i64::MAX));
        }
    }
    if found.is_empty() {
        let last = lives.iter().map(Life::last).max().unwrap_or(0);
        return Err(Exit::error(format!(
            "revision {revision} is not in this backup, whose newest is {last}"
        )));
    }
    Ok(found)
}

async fn of_moment(store: &Store, lives: &[Life], moment: i64) -> Result<Doubtful, Exit> {
    let life = lives.iter().rev().find(|life| life.full.first().is_some_and(|full| full.at <= moment));
    let Some(life) = life else {
        let oldest = lives.iter().filter_map(|life| life.full.first()).map(|full| full.at).min();
        let oldest = oldest.map_or("it is empty".into(), |at| format!("it begins at {}", shown(at)));
        return Err(Exit::error(format!("{} is before this backup: {oldest}", shown(moment))));
    };
    let full = life.full.iter().rev().find(|full| full.at <= moment).expect("the first one is");
    let (revision, next) = revision_at(store, life, full, moment).await?;
    let then = shown(moment);
    let missing = missing_after(life, revision).map(|(first, last)| {
        format!("revisions {first} to {last} are not in this backup, and some may be older than {then}")
    });
    let late = next.filter(|next| next.is_older).map(|next| {
        let (revision, seen) = (next.revision(), shown(next.at));
        format!(
            "revision {revision} was saved at {seen}, when the backup ran again, and may be older than {then}"
        )
    });
    let doubts = missing.into_iter().chain(late).chain(without_copy(lives, life, moment)).collect();
    Ok((past(life, full, Some(revision), moment), doubts))
}

/// The last revision that had been seen at a moment, and the change after it, if that is saved. Two backups may have
/// saved the same change, and only one of them when it was made.
async fn revision_at(
    store: &Store,
    life: &Life,
    full: &Full,
    moment: i64,
) -> Result<(i64, Option<Change>), Exit> {
    let (mut revision, mut next) = (full.revision, None::<Change>);
    for changes in &life.changes {
        if changes.last <= revision {
            continue;
        }
        if changes.first > revision + 1 {
            break;
        }
        if changes.at <= moment {
            revision = changes.last;
            continue;
        }
        for change in read(store, &life.path(&changes.name())).await? {
            if change.revision() <= revision {
                continue;
            }
            if change.at > moment {
                next = next.filter(|next| next.revision() > revision && !next.is_older).or(Some(change));
                break;
            }
            revision = change.revision();
        }
    }
    Ok((revision, next.filter(|next| next.revision() > revision)))
}

/// The revisions that were compacted before they were saved, if they come next after this one. Nobody knows when they
/// were made.
fn missing_after(life: &Life, revision: i64) -> Option<(i64, i64)> {
    let next = life.changes.iter().find(|changes| changes.last > revision)?;
    (next.first > revision + 1).then_some((revision + 1, next.first - 1))
}

/// A moment in UTC.
pub(crate) fn shown(milliseconds: i64) -> String {
    format!("{}Z", etcdutl::text::date_and_time((milliseconds / 1000).unsigned_abs()))
}

/// The changes of one file.
pub(crate) async fn read(store: &Store, file: &str) -> Result<Vec<Change>, Exit> {
    changes::read(&store.read(file).await?).map_err(|why| Exit::error(format!("{file}: {why}")))
}

/// Reads a file to its end and verifies its checksum.
pub(crate) async fn verify(store: &Store, file: &str) -> Result<(), Exit> {
    if !file.contains("/full-") {
        return read(store, file).await.map(drop);
    }
    let mut check = Check::default();
    store
        .pieces(file, |piece| {
            check.take(&piece);
            Ok(())
        })
        .await?;
    check.verify().map_err(|_| Exit::error(format!("{file}: its checksum does not match")))
}

#[cfg(test)]
mod tests {
    use api::mvccpb::{Event, KeyValue};

    use super::super::Settings;
    use super::super::changes::Writer;
    use super::*;

    fn life() -> Life {
        let changes = |first, last| Changes { first, last, at: last * 10, term: 2 };
        Life {
            full: vec![Full { revision: 10, at: 100 }, Full { revision: 50, at: 500 }],
            changes: vec![changes(11, 20), changes(21, 30), changes(51, 60)],
            ..Life::new(100, 7)
        }
    }

    fn found(lives: &[Life], revision: i64) -> Vec<(i64, usize)> {
        let found = of_revision(lives, revision).expect("there is one").into_iter();
        found.map(|past| (past.full_at, past.changes.len())).collect()
    }

    /// A restored cluster goes on from an older revision: the same numbers stand for two states.
    #[test]
    fn an_older_life_is_tried_after_a_copy_that_may_have_lost_the_revision() {
        let restored = Life { full: vec![Full { revision: 58, at: 700 }], ..Life::new(600, 7) };
        let lives = [life(), restored];
        assert_eq!(found(&lives, 58), [(700, 0)]);
        assert_eq!(found(&lives, 55), [(700, 0), (500, 1)]);
        assert_eq!(found(&lives, 40), [(700, 0), (500, 0)]);
        assert_eq!(found(&lives, 59), [(500, 1)]);
    }

    /// The cluster was restored to revision 9, when the copy had 12 already.
    #[test]
    fn what_was_saved_after_a_copy_is_compared_with_it() {
        let changes = |first, last, at| Changes { first, last, at, term: 2 };
        let changes = vec![changes(5, 9, 90), changes(10, 12, 200), changes(13, 20, 300)];
        let life = Life { full: vec![Full { revision: 12, at: 100 }], changes, ..Life::new(100, 7) };
        let compared = |moment| past(&life, &life.full[0], Some(12), moment).changes.len();
        assert_eq!((compared(150), compared(250)), (0, 1), "at 150 it was not restored yet");
        assert_eq!(found(&[life], 15), [(100, 2)]);
    }

    /// Changes, each with its revision, when it was seen, and whether it had been made before.
    async fn save(store: &Store, life: &mut Life, at: i64, saved: &[(i64, i64, bool)]) {
        let change = |&(revision, at, is_older): &(i64, i64, bool)| {
            let kv = KeyValue { mod_revision: revision, ..KeyValue::default() };
            Change { at, is_older, events: vec![Event { kv: Some(kv), ..Event::default() }] }
        };
        let mut saved = saved.iter().map(change);
        let mut writer = Writer::new(saved.next().unwrap());
        saved.for_each(|change| writer.push(change));
        let changes = Changes { first: writer.first, last: writer.last, at, term: 2 };
        store.write(&life.path(&changes.name()), writer.finish()).await.unwrap();
        life.changes.push(changes);
        life.changes.sort();
    }

    /// A backup that runs once an hour does not know when within the hour something was changed. The state from an hour
    /// before came back without a word.
    #[tokio::test]
    async fn a_moment_at_which_no_backup_ran_is_doubtful() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path().to_str().unwrap(), &Settings::default()).unwrap();
        let mut life = Life { full: vec![Full { revision: 10, at: 100 }], ..Life::new(100, 7) };
        save(&store, &mut life, 300, &[(11, 210, false), (12, 220, false)]).await;
        save(&store, &mut life, 900, &[(13, 800, true), (14, 800, true), (15, 850, false)]).await;
        let of = async |life: &Life, moment| {
            let (past, doubts) = of_moment(&store, std::slice::from_ref(life), moment).await.unwrap();
            (past.revision.unwrap(), doubts.len())
        };
        let all = async |life: &Life| {
            let mut found = Vec::new();
            for moment in [150, 215, 500, 820, 1_000] {
                found.push(of(life, moment).await);
            }
            found
        };
        assert_eq!(all(&life).await, [(10, 0), (11, 0), (12, 1), (14, 0), (15, 0)]);
        // Another backup saw it.
        save(&store, &mut life, 600, &[(13, 450, false), (14, 550, false)]).await;
        assert_eq!(all(&life).await, [(10, 0), (11, 0), (13, 0), (14, 0), (15, 0)]);
    }

    /// One of two backups had ended after a file whose changes were within one of the other's.
    #[tokio::test]
    async fn files_within_others_do_not_lead_back() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path().to_str().unwrap(), &Settings::default()).unwrap();
        let changes = |first, last| Changes { first, last, at: 200, term: 2 };
        let life = Life {
            full: vec![Full { revision: 10, at: 100 }],
            changes: vec![changes(11, 30), changes(12, 20), changes(31, 40)],
            ..Life::new(100, 7)
        };
        let (past, _) = of_moment(&store, &[life], 300).await.unwrap();
        assert_eq!(past.revision, Some(40));
    }

    /// The end of the history before came back without a word.
    #[test]
    fn a_later_history_without_a_full_copy_is_told() {
        let next = |full| Life { full, changes: life().changes, ..Life::new(900, 7) };
        let doubts = |lives: &[Life]| newest(lives).unwrap().1.len();
        assert_eq!(doubts(&[life()]), 0);
        assert_eq!(doubts(&[life(), next(Vec::new())]), 1);
        assert_eq!(doubts(&[life(), next(vec![Full { revision: 50, at: 900 }])]), 0);
        assert_eq!(doubts(&[next(vec![Full { revision: 10, at: 900 }])]), 1, "30 is the last before a gap");
    }

    /// A state from long before the moment that was asked for came back without a word.
    #[test]
    fn revisions_that_a_moment_may_lack_are_known() {
        let missing = [15, 20, 30, 40, 50, 60].map(|revision| missing_after(&life(), revision));
        assert_eq!(missing, [None, None, Some((31, 50)), Some((41, 50)), None, None]);
    }

    #[test]
    fn revisions_are_found_from_the_copy_before_them_or_after_a_gap() {
        let lives = [life()];
        let find = |revision| found(&lives, revision);
        assert_eq!(find(10), [(100, 0)]);
        assert_eq!(find(20), [(100, 1)]);
        assert_eq!(find(25), [(100, 2)]);
        // Only the later copy can have it.
        assert_eq!(find(40), [(500, 0)]);
        assert_eq!(find(55), [(500, 1)]);
        let text = of_revision(&lives, 61).unwrap_err().message.unwrap();
        assert_eq!(text, "revision 61 is not in this backup, whose newest is 60");
    }
}
