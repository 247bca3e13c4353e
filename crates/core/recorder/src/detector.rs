//! Derives events from the differences between two observations of a member.
//!
//! A member is observed a few times a second, so a shorter state can be missed. Terms and counters still show that
//! something happened in between.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gotext::quantity;
use usage::Key;
use usage::history::{Event, EventKind};

use crate::sampler::Timed;

/// Disk operations are a stall if they take this long between two observations. Upstream etcd warns of a sync after as long.
const SLOW_DISK: Duration = Duration::from_secs(1);
/// Many operations that are faster than this on average are load, not a stall.
const SLOW_OPERATION: Duration = Duration::from_millis(100);
/// A pause of the process, or of apply, that is worth an event.
const PAUSE: Duration = Duration::from_secs(2);
/// A difference between the two clocks that is worth an event.
const CLOCK_JUMP: Duration = Duration::from_secs(5);
/// Most bytes of a member's name in an event.
const NAME_MAX: usize = 64;

/// A member of the cluster, as the observed member sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// Empty until it has started.
    pub name: String,
    /// Whether it is a learner.
    pub is_learner: bool,
    /// Whether there is a connection to it. True for the observed member.
    pub is_reachable: bool,
}

/// An alarm that is raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ActiveAlarm {
    /// `NOSPACE` or `CORRUPT`.
    pub name: &'static str,
    /// The member that it names.
    pub member: u64,
}

/// The state of a member at one moment. Counts are those since the process started.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The system clock.
    pub unix_ms: u64,
    /// The monotonic clock.
    pub uptime: Duration,
    /// The raft term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<u64>,
    /// All members by id, including this one.
    pub members: BTreeMap<u64, Peer>,
    /// The alarms.
    pub alarms: BTreeSet<ActiveAlarm>,
    /// Whether the disk is full.
    pub is_disk_full: bool,
    /// The index of the last applied entry.
    pub applied: u64,
    /// Whether proposals or committed entries wait to be applied.
    pub has_pending: bool,
    /// Syncs of the WAL.
    pub wal_syncs: Timed,
    /// Commits of the database file.
    pub commits: Timed,
    /// Completed defragmentations.
    pub defragmentations: Timed,
    /// The size of the database file.
    pub db_bytes: u64,
    /// The revision up to which history is compacted.
    pub compact_revision: i64,
    /// Snapshots received from a leader.
    pub snapshots_received: u64,
    /// The corruption that is known in the database.
    pub corruption: Option<String>,
    /// Why its repair is postponed or impossible.
    pub repair_obstacle: Option<String>,
    /// Files that were found corrupt, by their kind.
    pub corrupt_files: BTreeMap<&'static str, u64>,
}

/// The texts of the events that one observation has shown, causes before effects.
type Found = Vec<(EventKind, String)>;

/// Remembers what is needed to explain the next change.
#[derive(Debug)]
pub struct Detector {
    local_id: u64,
    last: Observation,
    /// The most recent leader, even if it has been lost since.
    last_leader: Option<u64>,
    /// Since when no leader is known.
    leaderless_since: Duration,
    /// The peers that were reachable once and are not now.
    lost_peers: BTreeSet<u64>,
    /// When apply last advanced or had nothing to do.
    progressed_at: Duration,
    is_apply_stalled: bool,
}

impl Detector {
    /// Begins with the state at startup. A leader or corruption that is already known then still gets its event.
    pub fn new(local_id: u64, first: Observation) -> Detector {
        Detector {
            local_id,
            last_leader: None,
            leaderless_since: first.uptime,
            lost_peers: BTreeSet::new(),
            progressed_at: first.uptime,
            is_apply_stalled: false,
            last: Observation { leader: None, corruption: None, repair_obstacle: None, ..first },
        }
    }

    /// The events since the last observation. Their times differ by a millisecond, which preserves their order.
    pub fn observe(&mut self, now: Observation) -> Vec<Event> {
        let mut found = Found::new();
        self.clocks(&now, &mut found);
        self.stalls(&now, &mut found);
        self.peers(&now, &mut found);
        self.elections(&now, &mut found);
        self.space(&now, &mut found);
        self.repairs(&now, &mut found);
        let times = now.unix_ms..;
        self.last = now;
        times.zip(found).map(|(unix_ms, (kind, text))| Event { unix_ms, kind, text }).collect()
    }

    /// Like `m1 (8e9e05c52164694d)`, without control characters.
    fn name(&self, now: &Observation, id: u64) -> String {
        let known = now.members.get(&id).or_else(|| self.last.members.get(&id));
        match known.map(|peer| peer.name.as_str()) {
            None | Some("") => format!("{id:x}"),
            Some(name) => {
                format!("{} ({id:x})", Key::from(&name.as_bytes()[..name.floor_char_boundary(NAME_MAX)]))
            }
        }
    }

    fn clocks(&self, now: &Observation, found: &mut Found) {
        let elapsed = now.uptime.saturating_sub(self.last.uptime);
        let expected = self.last.unix_ms.saturating_add(elapsed.as_millis() as u64);
        let jump = Duration::from_millis(now.unix_ms.abs_diff(expected));
        if jump >= CLOCK_JUMP {
            let direction = if now.unix_ms > expected { "forward" } else { "back" };
            found.push((
                EventKind::Process,
                format!("The system clock jumped {direction} by {}.", rounded(jump)),
            ));
        }
        if elapsed >= PAUSE {
            let text = format!("The process was paused or got no CPU time for about {}.", rounded(elapsed));
            found.push((EventKind::Stall, text));
        }
    }

    fn stalls(&mut self, now: &Observation, found: &mut Found) {
        for (what, done) in [
            ("Syncing the WAL", now.wal_syncs.since(self.last.wal_syncs)),
            ("Writing the database file", now.commits.since(self.last.commits)),
        ] {
            if done.total >= SLOW_DISK && done.total.div_f64(done.count.max(1) as f64) >= SLOW_OPERATION {
                found.push((EventKind::Stall, format!("{what} took {}.", rounded(done.total))));
            }
        }
        let waited = now.uptime.saturating_sub(self.progressed_at);
        let has_advanced = now.applied != self.last.applied;
        if has_advanced && std::mem::take(&mut self.is_apply_stalled) {
            found.push((EventKind::Stall, "Entries are being applied again.".into()));
        }
        // Without a leader, the election's events explain the wait.
        if has_advanced || !now.has_pending || !self.last.has_pending || now.leader.is_none() {
            self.progressed_at = now.uptime;
        } else if waited >= PAUSE && !std::mem::replace(&mut self.is_apply_stalled, true) {
            let text =
                format!("No entry has been applied for {}, although writes are waiting.", rounded(waited));
            found.push((EventKind::Stall, text));
        }
    }

    fn peers(&mut self, now: &Observation, found: &mut Found) {
        for (&id, peer) in &now.members {
            let mut changes = Vec::new();
            match self.last.members.get(&id) {
                None if peer.is_learner => changes.push("was added as a learner"),
                None => changes.push("was added"),
                Some(before) => {
                    if before.is_learner && !peer.is_learner {
                        changes.push("was promoted to a voting member");
                    }
                    if before.is_reachable && !peer.is_reachable {
                        self.lost_peers.insert(id);
                        changes.push("became unreachable");
                    } else if peer.is_reachable && self.lost_peers.remove(&id) {
                        changes.push("is reachable again");
                    }
                }
            }
            for change in changes {
                found.push((EventKind::Peer, format!("Member {} {change}.", self.name(now, id))));
            }
        }
        for &id in self.last.members.keys().filter(|id| !now.members.contains_key(id)) {
            self.lost_peers.remove(&id);
            found.push((EventKind::Peer, format!("Member {} was removed.", self.name(now, id))));
        }
    }

    fn elections(&mut self, now: &Observation, found: &mut Found) {
        if now.leader == self.last.leader && (now.leader.is_none() || now.term == self.last.term) {
            return;
        }
        let Some(leader) = now.leader else {
            self.leaderless_since = now.uptime;
            if let Some(lost) = self.last.leader {
                let (name, term) = (self.name(now, lost), self.last.term);
                let text =
                    format!("Lost the leader of term {term}, {name}, which {}.", self.cause(now, lost));
                found.push((EventKind::Election, text));
            }
            return;
        };
        let (name, term) = (self.name(now, leader), now.term);
        let gap = match self.last.leader {
            None => format!(
                ", after {} without a leader",
                rounded(now.uptime.saturating_sub(self.leaderless_since))
            ),
            Some(_) => String::new(),
        };
        let text = match self.last_leader.replace(leader) {
            None => format!("Member {name} is the leader in term {term}."),
            Some(previous) if previous == leader => {
                format!("Member {name} is the leader again in term {term}{gap}.")
            }
            Some(previous) => format!(
                "Member {name} was elected leader in term {term}{gap}; the previous leader, {}, {}.",
                self.name(now, previous),
                self.cause(now, previous)
            ),
        };
        found.push((EventKind::Election, text));
    }

    /// What this member knows about why `leader` no longer leads.
    fn cause(&self, now: &Observation, leader: u64) -> String {
        let voters = || now.members.values().filter(|peer| !peer.is_learner);
        let (all, reachable) = (voters().count(), voters().filter(|peer| peer.is_reachable).count());
        match now.members.get(&leader) {
            None => "was removed from the cluster".into(),
            Some(peer) if !peer.is_reachable => "became unreachable".into(),
            Some(_) if leader != self.local_id => {
                "is still connected, so it transferred leadership or its heartbeats stopped arriving".into()
            }
            Some(_) if reachable <= all / 2 => {
                format!("stepped down because it reached only {reachable} of {all} voting members")
            }
            Some(_) if now.is_disk_full => "stepped down while its disk was full".into(),
            Some(_) => "transferred leadership or lost contact with a quorum".into(),
        }
    }

    fn space(&self, now: &Observation, found: &mut Found) {
        let last = &self.last;
        if now.is_disk_full != last.is_disk_full {
            let text = if now.is_disk_full { "The disk is full." } else { "The disk has free space again." };
            found.push((EventKind::Alarm, text.into()));
        }
        if now.snapshots_received > last.snapshots_received {
            found.push((EventKind::Peer, "Received a snapshot of the database from another member.".into()));
        }
        if now.compact_revision > last.compact_revision.max(0) {
            let text = format!("History was compacted up to revision {}.", now.compact_revision);
            found.push((EventKind::Compaction, text));
        }
        let defragmented = now.defragmentations.since(last.defragmentations);
        if defragmented.count > 0 {
            let text = format!("The database was defragmented in {}.", rounded(defragmented.total));
            found.push((EventKind::Compaction, text));
        }
        for alarm in now.alarms.symmetric_difference(&last.alarms) {
            let change = if now.alarms.contains(alarm) { "raised" } else { "disarmed" };
            let (member, size) = (self.name(now, alarm.member), quantity::bytes(now.db_bytes));
            let text = format!(
                "Alarm {} of member {member} was {change}, at a database size of {size}.",
                alarm.name
            );
            found.push((EventKind::Alarm, text));
        }
    }

    fn repairs(&self, now: &Observation, found: &mut Found) {
        let mut add = |text: String| found.push((EventKind::Repair, text.replace(char::is_control, " ")));
        for (kind, count) in &now.corrupt_files {
            if count > self.last.corrupt_files.get(kind).unwrap_or(&0) {
                add(format!("Found a corrupt {kind} file."));
            }
        }
        match (&self.last.corruption, &now.corruption) {
            (None, Some(finding)) => add(format!("The database is corrupt: {finding}.")),
            (Some(_), None) => add("The database is no longer corrupt.".into()),
            _ => {}
        }
        if now.repair_obstacle != self.last.repair_obstacle
            && let Some(obstacle) = &now.repair_obstacle
        {
            add(format!("The database is not being repaired: {obstacle}."));
        }
    }
}

fn rounded(duration: Duration) -> String {
    quantity::duration(Duration::from_millis(duration.as_millis() as u64))
}
