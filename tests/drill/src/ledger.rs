//! What clients were promised, and whether a member's data keeps those promises.
//!
//! Write number `n` creates a key of its own and overwrites [`LATEST`], in one revision. The keys of a member therefore
//! show its entire history, even after a compaction or a restore.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use api::mvccpb::{Event, KeyValue};
use e2e::history::History;

use crate::plan::MACHINES;

pub(crate) const LATEST: &str = "latest";
/// The writes before the first step. Their values are large, so that the database has several pages.
pub(crate) const INITIAL_WRITES: u64 = 24;
/// The values of this many initial writes are compared by transactions, and changed by faults.
pub(crate) const TARGETS: u64 = 3;
/// The write whose superseded value of [`LATEST`] is changed by faults.
pub(crate) const HISTORY_TARGET: u64 = 12;

pub(crate) fn key(write: u64) -> String {
    format!("key/{write:06}")
}

pub(crate) fn value(write: u64) -> String {
    format!("value-{write:06}{}", ".".repeat(if write < INITIAL_WRITES { 700 } else { 20 }))
}

pub(crate) fn latest_value(write: u64) -> String {
    format!("latest-{write:06}")
}

fn write_of(kv: &KeyValue) -> Option<u64> {
    str::from_utf8(&kv.key).ok()?.strip_prefix("key/")?.parse().ok()
}

/// What steps may have made wrong in a member's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Doubt {
    #[default]
    Nothing,
    TargetValues,
    Everything,
}

#[derive(Clone, Copy)]
struct Acknowledgement {
    at: Instant,
    /// Unknown if the member that responded may be wrong about it.
    revision: Option<i64>,
}

/// What a backup must contain, and from which write on it contains nothing.
#[derive(Clone, Default)]
pub(crate) struct BackupContents {
    acknowledged: BTreeMap<u64, Acknowledgement>,
    end: u64,
}

#[derive(Default)]
pub(crate) struct Ledger {
    issued: u64,
    acknowledged: BTreeMap<u64, Acknowledgement>,
    /// Acknowledged writes that a restore has undone.
    undone: BTreeSet<u64>,
    /// When a step last discarded writes. Responses to earlier requests promise nothing.
    timeline_start: Option<Instant>,
    /// Steps have given members different histories, or taken the log from a quorum. Raft promises nothing then.
    is_forked: bool,
    pub(crate) doubts: [Doubt; MACHINES],
}

impl Ledger {
    pub(crate) fn next_write(&mut self) -> u64 {
        self.issued += 1;
        self.issued - 1
    }

    pub(crate) fn is_forked(&self) -> bool {
        self.is_forked
    }

    /// Whether a request that was sent at this time belongs to the current timeline.
    pub(crate) fn covers(&self, sent: Instant) -> bool {
        !self.is_forked && self.timeline_start.is_none_or(|start| start < sent)
    }

    pub(crate) fn acknowledge(&mut self, write: u64, sent: Instant, revision: i64) {
        if self.covers(sent) {
            let revision = (!self.doubts.contains(&Doubt::Everything)).then_some(revision);
            self.acknowledged.insert(write, Acknowledgement { at: Instant::now(), revision });
        }
    }

    /// For a backup that was begun at `begun`, and is complete now.
    pub(crate) fn backup_contents(&self, begun: Instant) -> BackupContents {
        let mut acknowledged = self.acknowledged.clone();
        acknowledged.retain(|_, one| one.at < begun);
        BackupContents { acknowledged, end: self.issued }
    }

    pub(crate) fn restore(&mut self, backup: &BackupContents) {
        self.undone.extend(self.acknowledged.range(backup.end..).map(|(write, _)| write));
        self.acknowledged = backup.acknowledged.clone();
        (self.timeline_start, self.is_forked) = (Some(Instant::now()), false);
        self.doubts = Default::default();
    }

    pub(crate) fn fork(&mut self) {
        self.is_forked = true;
    }

    /// Checks the response to a linearizable read of all keys.
    pub(crate) fn check(&self, kvs: &[KeyValue], sent: Instant, doubt: Doubt) -> Result<(), String> {
        if doubt == Doubt::Everything || !self.covers(sent) {
            return Ok(());
        }
        let found = check_values(kvs, doubt)?;
        if let Some(write) = self.undone.iter().find(|write| found.contains_key(write)) {
            return Err(format!("write {write} is back, although a restore has undone it"));
        }
        for (write, promised) in self.acknowledged.iter().filter(|(_, one)| one.at < sent) {
            match (found.get(write), promised.revision) {
                (None, _) => return Err(format!("the acknowledged write {write} is missing")),
                (Some(is), Some(was)) if *is != was => {
                    return Err(format!(
                        "write {write} was acknowledged at revision {was}, but has revision {is}"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Checks what holds on every timeline. Returns the revision of each write.
pub(crate) fn check_values(kvs: &[KeyValue], doubt: Doubt) -> Result<BTreeMap<u64, i64>, String> {
    let mut found = BTreeMap::new();
    for kv in kvs.iter().filter(|kv| kv.key != LATEST) {
        let write = write_of(kv).ok_or_else(|| format!("no client has written the key {:?}", kv.key))?;
        if kv.value != value(write) && (doubt == Doubt::Nothing || write >= TARGETS) {
            return Err(format!("write {write} has a changed value"));
        }
        if kv.version != 1 {
            return Err(format!("write {write} was applied {} times", kv.version));
        }
        found.insert(write, kv.mod_revision);
    }
    match (0..INITIAL_WRITES).find(|write| !found.contains_key(write)) {
        Some(write) => Err(format!("the initial write {write} is missing")),
        None => Ok(found),
    }
}

/// Checks the events of watches against the history that a correct read of all keys shows.
pub(crate) fn check_watches<'a>(
    kvs: &[KeyValue],
    watches: impl Iterator<Item = &'a [Event]>,
) -> Result<(), String> {
    let mut writes: Vec<(&KeyValue, u64)> = kvs.iter().filter_map(|kv| Some((kv, write_of(kv)?))).collect();
    writes.sort_by_key(|(kv, _)| kv.mod_revision);
    // A restore can bump the revision, and `History` expects no gaps.
    let rank = |revision: i64| writes.partition_point(|(kv, _)| kv.mod_revision < revision) as i64 + 2;
    let renumber = |kv: &KeyValue| KeyValue {
        create_revision: rank(kv.create_revision),
        mod_revision: rank(kv.mod_revision),
        ..kv.clone()
    };
    let mut history = History::default();
    for ((kv, write), version) in writes.iter().zip(1..) {
        let (own, value) = (renumber(kv), latest_value(*write).into());
        let latest = KeyValue { key: LATEST.into(), value, version, create_revision: 2, ..own.clone() };
        history.push(&[own, latest].map(|kv| Event { kv: Some(kv), ..Event::default() }), true)?;
    }
    let last = history.last();
    history.check_range("read", b"\0", b"\0", last, &kvs.iter().map(renumber).collect::<Vec<_>>())?;
    let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    for events in watches {
        let events = events.iter().map(|event| Event {
            r#type: event.r#type,
            kv: event.kv.as_ref().map(renumber),
            prev_kv: event.prev_kv.as_ref().map(renumber),
        });
        let events: Vec<Event> = events.take_while(|event| revision(event) <= last).collect();
        history.take(events.first().map_or(0, revision), &events, true)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(write: u64) -> [KeyValue; 2] {
        let revision = write as i64 + 2;
        let kv = |key: String, value: String, create_revision, version| KeyValue {
            key: key.into(),
            value: value.into(),
            create_revision,
            mod_revision: revision,
            version,
            lease: 0,
        };
        [kv(key(write), value(write), revision, 1), kv(LATEST.into(), latest_value(write), 2, revision - 1)]
    }

    fn keys_after(writes: u64) -> Vec<KeyValue> {
        (0..writes - 1).map(|write| changes(write)[0].clone()).chain(changes(writes - 1)).collect()
    }

    fn write(ledger: &mut Ledger, count: u64) {
        for _ in 0..count {
            let write = ledger.next_write();
            ledger.acknowledge(write, Instant::now(), write as i64 + 2);
        }
    }

    #[test]
    fn only_a_restore_discards_writes() {
        let accepted = |ledger: &Ledger| {
            [29, 30, 31]
                .map(|writes| ledger.check(&keys_after(writes), Instant::now(), Doubt::TargetValues).is_ok())
        };
        let mut ledger = Ledger::default();
        write(&mut ledger, 30);
        assert_eq!(accepted(&ledger), [false, true, true]);
        let backup = ledger.backup_contents(Instant::now());
        write(&mut ledger, 1);
        assert_eq!(accepted(&ledger), [false, false, true]);
        ledger.restore(&backup);
        assert_eq!(accepted(&ledger), [false, true, false]);
    }

    #[test]
    fn a_changed_value_is_excused_only_where_a_step_changed_it() {
        let mut kvs = keys_after(30);
        kvs[0].value = "other".into();
        assert!(check_values(&kvs, Doubt::Nothing).is_err());
        assert!(check_values(&kvs, Doubt::TargetValues).is_ok());
        kvs[20].value = "other".into();
        assert!(check_values(&kvs, Doubt::TargetValues).is_err());
    }

    #[test]
    fn a_watch_must_not_skip_or_repeat_a_revision() {
        let check = |writes: [u64; 3]| {
            let events =
                writes.into_iter().flat_map(changes).map(|kv| Event { kv: Some(kv), ..Event::default() });
            check_watches(&keys_after(30), [&events.collect::<Vec<_>>()[..]].into_iter())
        };
        assert_eq!(check([28, 29, 30]), Ok(()));
        assert!(check([25, 26, 28]).is_err() && check([25, 26, 25]).is_err());
    }
}
