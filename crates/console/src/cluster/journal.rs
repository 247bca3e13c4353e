//! What the console has observed since it started. This is the only history of members without a flight recorder.

use std::collections::{BTreeMap, VecDeque};

use usage::history::{Event, EventKind, Sample};

use super::{Cluster, Member, MemberId};

/// An hour of polls per member. The oldest samples and events are dropped.
const SAMPLES_MAX: usize = 1800;
const EVENTS_MAX: usize = 500;

#[derive(Default)]
pub(super) struct Journal {
    pub(super) samples: BTreeMap<MemberId, VecDeque<Sample>>,
    pub(super) events: VecDeque<Event>,
    last_leader: Option<MemberId>,
    last_unix_seconds: u64,
}

impl Journal {
    pub(super) fn record(&mut self, before: &Cluster, now: &Cluster, unix_ms: u64) {
        let unix_seconds = unix_ms / 1000;
        let seconds = unix_seconds.saturating_sub(self.last_unix_seconds);
        self.last_unix_seconds = unix_seconds;
        self.samples.retain(|id, _| now.member(*id).is_some());
        for member in &now.members {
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
                self.events.extend(texts.into_iter().map(|text| Event { unix_ms, kind, text }));
            }
            self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX));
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
        let cause = match self.last_leader.filter(|id| *id != leader).and_then(|id| now.member(id)) {
            Some(old) if old.status.is_err() => {
                format!(" The previous leader, {}, does not respond.", old.name)
            }
            Some(old) => format!(" The previous leader, {}, still responds.", old.name),
            None => String::new(),
        };
        vec![format!("{} is the leader{term}.{cause}", now.name_of(leader))]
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
