//! What the console has observed since it started. This is the only history of members without a flight recorder.

use std::collections::{BTreeMap, VecDeque};

use tokio::time::Instant;
use usage::history::{Event, EventKind, Sample};

use super::load::LoadHistory;
use super::{Cluster, Member, MemberId, Unavailable};

/// An hour of polls per member. The oldest samples and events are dropped.
const SAMPLES_MAX: usize = 1800;
const EVENTS_MAX: usize = 500;
/// After this time, the state of the previous leader no longer explains an election.
const EXPLANATION_WAIT_MS: u64 = 60_000;

struct Entry {
    event: Event,
    /// For an election, until it is known whether the previous leader responds.
    unexplained: Option<Election>,
}

#[derive(Clone, Copy)]
struct Election {
    previous: MemberId,
    term: Option<u64>,
    /// The arrival of the newest status of the round that showed it.
    noticed: Option<Instant>,
}

impl Election {
    /// `None` while the previous leader's status may predate the election, as it does if it crashed during a poll.
    fn explanation(self, now: &Cluster) -> Option<String> {
        let previous = now.member(self.previous)?;
        let state = match &previous.status {
            Err(reason) if reason.is_unobserved() => return None,
            Err(_) => "does not respond",
            Ok(status) if status.received > self.noticed => "still responds",
            Ok(status) if self.term.is_some() && status.term >= self.term => "still responds",
            Ok(_) => return None,
        };
        Some(format!(" The previous leader, {}, {state}.", previous.name))
    }
}

#[derive(Default)]
pub(super) struct Journal {
    pub(super) samples: BTreeMap<MemberId, VecDeque<Sample>>,
    pub(super) loads: BTreeMap<MemberId, LoadHistory>,
    entries: VecDeque<Entry>,
    last_leader: Option<MemberId>,
    last_unix_seconds: u64,
}

impl Journal {
    /// The oldest first.
    pub(super) fn events(&self) -> impl Iterator<Item = &Event> {
        self.entries.iter().map(|entry| &entry.event)
    }

    pub(super) fn record(&mut self, before: &Cluster, now: &Cluster, unix_ms: u64) {
        let unix_seconds = unix_ms / 1000;
        let seconds = unix_seconds.saturating_sub(self.last_unix_seconds);
        self.last_unix_seconds = unix_seconds;
        self.samples.retain(|id, _| now.member(*id).is_some());
        self.loads.retain(|id, _| now.member(*id).is_some());
        for member in &now.members {
            if let (Some(Ok(earlier)), Ok(status)) =
                (before.member(member.id).map(|one| &one.status), &member.status)
            {
                self.loads.entry(member.id).or_default().record(earlier, status, unix_seconds);
            }
            let samples = self.samples.entry(member.id).or_default();
            let counts = before.member(member.id).and_then(|earlier| sample(earlier, member));
            samples.extend(counts.map(|counts| Sample { unix_seconds, seconds, ..counts }));
            samples.drain(..samples.len().saturating_sub(SAMPLES_MAX));
        }
        if before.is_polled() {
            let changes =
                [member_changes(before, now), self.leader_change(before, now), alarm_changes(before, now)];
            let kinds = [EventKind::Peer, EventKind::Election, EventKind::Alarm];
            for (kind, texts) in kinds.into_iter().zip(changes) {
                let unexplained = self.election(now).filter(|_| kind == EventKind::Election);
                let entry = |text| Entry { event: Event { unix_ms, kind, text }, unexplained };
                self.entries.extend(texts.into_iter().map(entry));
            }
            self.entries.drain(..self.entries.len().saturating_sub(EVENTS_MAX));
            self.explain_elections(now, unix_ms);
        }
        // Followers name a dead leader until their election timeout, so it is kept until it has a successor.
        self.last_leader = now.leader.or(self.last_leader);
    }

    fn leader_change(&self, before: &Cluster, now: &Cluster) -> Vec<String> {
        if before.has_leader() && !now.has_leader() && now.responding().next().is_some() {
            return vec!["The cluster has no leader.".to_owned()];
        }
        let is_new = |id: &MemberId| Some(*id) != self.last_leader || !before.has_leader();
        let Some(leader) = now.leader.filter(is_new) else { return Vec::new() };
        let term = now.term().map(|term| format!(" in term {term}")).unwrap_or_default();
        vec![format!("{} is the leader{term}.", now.name_of(leader))]
    }

    fn election(&self, now: &Cluster) -> Option<Election> {
        let leader = now.leader?;
        Some(Election {
            previous: self.last_leader.filter(|id| *id != leader)?,
            term: now
                .responding()
                .filter(|(_, one)| one.leader == now.leader)
                .filter_map(|(_, one)| one.term)
                .max(),
            noticed: now.responding().filter_map(|(_, status)| status.received).max(),
        })
    }

    fn explain_elections(&mut self, now: &Cluster, unix_ms: u64) {
        let is_recent = |entry: &&mut Entry| entry.event.unix_ms.abs_diff(unix_ms) <= EXPLANATION_WAIT_MS;
        for entry in self.entries.iter_mut().rev().take_while(is_recent) {
            if let Some(explanation) = entry.unexplained.and_then(|election| election.explanation(now)) {
                entry.event.text.push_str(&explanation);
                entry.unexplained = None;
            }
        }
    }
}

/// `None` without metrics, or if the counters were reset by a restart.
fn sample(before: &Member, now: &Member) -> Option<Sample> {
    let status = now.status.as_ref().ok()?;
    let (earlier, metrics) = (before.status.as_ref().ok()?.metrics?, status.metrics?);
    Some(Sample {
        reads: metrics.reads.checked_sub(earlier.reads)?,
        writes: metrics.writes.checked_sub(earlier.writes)?,
        wal_syncs: metrics.wal_syncs.checked_sub(earlier.wal_syncs)?,
        wal_sync_us: metrics.wal_sync_us.checked_sub(earlier.wal_sync_us)?,
        db_bytes: status.db_bytes,
        db_bytes_in_use: status.db_bytes_in_use,
        keys: metrics.keys,
        watchers: metrics.watchers,
        memory_bytes: metrics.memory_bytes,
        ..Sample::default()
    })
}

fn member_changes(before: &Cluster, now: &Cluster) -> Vec<String> {
    let change = |member: &Member| match (before.member(member.id).map(|one| &one.status), &member.status) {
        (Some(Ok(_)), Err(reason)) if reason.is_unobserved() => {
            Some(format!("The console lost its connection to {}.", member.name))
        }
        (Some(Err(earlier)), Err(Unavailable::Unreachable(_))) if earlier.is_unobserved() => {
            Some(format!("{} is unavailable.", member.name))
        }
        (Some(Ok(_)), Err(reason)) => Some(format!("{} stopped responding: {reason}.", member.name)),
        (Some(Err(_)), Ok(_)) => Some(format!("{} responds again.", member.name)),
        (None, _) if before.has_member_list => Some(format!("{} was added to the cluster.", member.name)),
        _ => None,
    };
    let removed =
        before.members.iter().filter(|member| before.has_member_list && now.member(member.id).is_none());
    let removed = removed.map(|member| format!("{} was removed from the cluster.", member.name));
    now.members.iter().filter_map(change).chain(removed).collect()
}

fn alarm_changes(before: &Cluster, now: &Cluster) -> Vec<String> {
    // Only the Status RPC, which also has the term, reports alarms.
    if before.term().is_none() || now.term().is_none() {
        return Vec::new();
    }
    let (earlier, current) = (&before.alarms, &now.alarms);
    let changed = earlier.symmetric_difference(current).map(|alarm| {
        let verb = if current.contains(alarm) { "raised" } else { "disarmed" };
        format!("The {} alarm of {} was {verb}.", alarm.kind.as_str_name(), now.name_of(alarm.member))
    });
    changed.collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::cluster::Status;

    const ELECTED: &str = "m1 is the leader in term 4.";

    /// m0 leads in term 3, and m1 in term 4.
    fn status(term: u64, received: Instant) -> Status {
        Status {
            leader: Some(MemberId(term - 3)),
            term: Some(term),
            received: Some(received),
            ..Status::default()
        }
    }

    fn round(m0: Result<Status, Unavailable>, m1: Status) -> Cluster {
        let member = |id, status| Member {
            id: MemberId(id),
            name: format!("m{id}"),
            endpoint: String::new(),
            is_learner: false,
            is_available: true,
            status,
            usage: Err(Unavailable::Unsupported),
        };
        Cluster {
            health: Some(doctor::Health::default()),
            leader: m1.leader,
            members: vec![member(0, m0), member(1, Ok(m1))],
            ..Cluster::default()
        }
    }

    /// The elections in the journal, if m1 takes over a second after `start`, and polls of m0 then have these results.
    fn elections(start: Instant, polls: &[Result<Status, Unavailable>]) -> Vec<String> {
        let (mut journal, mut before) = (Journal::default(), round(Ok(status(3, start)), status(3, start)));
        journal.record(&Cluster::default(), &before, 0);
        for (m0, second) in polls.iter().zip(1..) {
            let now = round(m0.clone(), status(4, start + Duration::from_secs(second)));
            journal.record(&before, &now, second * 1000);
            before = now;
        }
        journal
            .events()
            .filter(|event| event.kind == EventKind::Election)
            .map(|event| event.text.clone())
            .collect()
    }

    /// A leader crashed during a poll, so the round repeated its last status, and it was said to respond.
    #[test]
    fn a_status_from_before_an_election_does_not_explain_it() {
        let start = Instant::now();
        let (stale, down) = (Ok(status(3, start)), Err(Unavailable::Unreachable("refused".into())));
        let polls = [stale.clone(), stale, down.clone(), down];
        assert_eq!(elections(start, &polls[..2]), [ELECTED]);
        assert_eq!(
            elections(start, &polls),
            [format!("{ELECTED} The previous leader, m0, does not respond.")]
        );
    }

    #[test]
    fn a_previous_leader_responds_if_its_status_has_the_new_term_or_arrives_later() {
        let (start, expected) =
            (Instant::now(), [format!("{ELECTED} The previous leader, m0, still responds.")]);
        assert_eq!(elections(start, &[Ok(status(4, start))]), expected);
        let partitioned = [Ok(status(3, start)), Ok(status(3, start + Duration::from_secs(2)))];
        assert_eq!(elections(start, &partitioned), expected);
    }
}
