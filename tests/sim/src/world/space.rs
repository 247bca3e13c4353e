//! The checker for automatic space management, and an operator who raises and disarms NOSPACE alarms.

use std::collections::BTreeMap;

use api::etcdserverpb as pb;
use api::mvccpb::{KeyValue, event::EventType};
use api::raftpb;
use bytes::Bytes;
use etcdserver::apply::policy::field;
use etcdserver::apply::request::Envelope;
use etcdserver::now::MILLISECOND;
use etcdserver::space::{Report, Usage};
use prost::Message;

use super::World;
use super::requests::Request;
use super::rights::Who;
use crate::failure::ensure;
use crate::random::Random;

const NOSPACE: i32 = 1;
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;
/// What a record takes in the database besides its value.
const RECORD_OVERHEAD: u64 = 33;
/// The size of each value with which clients exhaust the quota.
const FLOOD_BYTES: usize = 8_000;

/// An active NOSPACE alarm.
#[derive(Clone, Copy, Debug)]
struct Alarm {
    since: u64,
    is_operators: bool,
    /// Its member has seen it raised for the quota, after all faults had ended. So it must clear it.
    must_clear_itself: bool,
}

/// What the checker and the operator know.
#[derive(Debug)]
pub(super) struct Space {
    random: Random,
    /// The last entry that was checked.
    checked: u64,
    /// When each revision was first applied.
    revision_times: Vec<u64>,
    alarms: BTreeMap<u64, Alarm>,
}

impl Space {
    pub(super) fn new(seed: u64) -> Space {
        Space {
            random: Random::new(seed, 21),
            checked: 0,
            revision_times: Vec::new(),
            alarms: BTreeMap::new(),
        }
    }
}

/// The request about a NOSPACE alarm in an entry, and the name of its sender.
fn alarm_request(data: &[u8]) -> Option<(pb::AlarmRequest, &str)> {
    let envelope = Envelope::parse(data).ok().filter(|envelope| envelope.field == field::ALARM)?;
    let request = pb::AlarmRequest::decode(envelope.body).ok()?;
    (request.alarm == NOSPACE).then_some((request, envelope.caller.name))
}

fn record_bytes(kv: &KeyValue) -> u64 {
    RECORD_OVERHEAD + kv.encoded_len() as u64
}

impl World {
    /// Checks the new entries: no member clears an alarm that the operator has raised.
    pub(super) fn check_alarms(&mut self) {
        self.space.revision_times.resize(self.model.keys.revision as usize + 1, self.now);
        for index in self.space.checked + 1..=self.model.last() {
            let entry = self.model.entry(index).expect("it is not after the last");
            let Some((request, sender)) = alarm_request(&entry.data) else { continue };
            let (id, is_operators) = (request.member_id, !sender.starts_with("mainstay/"));
            if request.action == ACTIVATE {
                let must_clear_itself = self.is_healed && sender.starts_with("mainstay/quota/");
                let new = Alarm { since: self.now, is_operators, must_clear_itself };
                self.space.alarms.entry(id).or_insert(new).is_operators |= is_operators;
            } else if request.action == DEACTIVATE
                && let Some(alarm) = self.space.alarms.remove(&id)
            {
                ensure!(
                    is_operators || !alarm.is_operators,
                    Space,
                    "entry {index} of {sender} clears the alarm that the operator raised for member {id:x}"
                );
            }
        }
        self.space.checked = self.model.last();
    }

    /// A member that installs a snapshot cannot know who raised its alarm.
    pub(super) fn excuse_alarm(&mut self, member: usize) {
        if let Some(alarm) = self.space.alarms.get_mut(&self.members[member].id) {
            alarm.must_clear_itself = false;
        }
    }

    /// Checks an action of a member whose history is compacted at `compacted`.
    pub(super) fn check_space_report(&mut self, member: usize, report: &Report, compacted: i64) {
        self.check_alarms();
        match report {
            Report::Compacting { plan, usage } => {
                self.trace.note(
                    self.now,
                    member,
                    "compacts for space",
                    plan.revision.cast_unsigned(),
                    plan.bytes,
                );
                self.check_compaction(member, (compacted, plan.revision), *usage);
                self.counts.space_compactions += 1;
            }
            Report::Disarmed(_) => self.counts.space_disarms += 1,
            Report::Defragmenting(usage) => {
                self.trace.note(self.now, member, "defragments", usage.total, usage.in_use);
            }
            _ => {}
        }
    }

    /// A compaction for space is enabled, keeps the minimum history, helps, and takes no more than is needed.
    fn check_compaction(&self, member: usize, (from, to): (i64, i64), usage: Usage) {
        let settings = self.settings.space;
        ensure!(settings.compacts, Space, "member {member} compacts, although that is not enabled");
        let age = self.now - self.space.revision_times[to as usize];
        ensure!(
            age >= settings.min_history_ns,
            Space,
            "member {member} compacts revision {to}, which is only {} ms old",
            age / MILLISECOND
        );
        let quota = self.settings.quota_bytes.cast_unsigned();
        let left = |revision| usage.in_use.saturating_sub(self.freed_bytes(from, revision));
        // While the file is too large for the alarm to be cleared, the unused half of the freed pages may count too.
        let unused = if usage.total > quota * 85 / 100 { self.freed_bytes(from, to) } else { 0 };
        ensure!(
            left(to).saturating_sub(unused) <= quota * 81 / 100,
            Space,
            "member {member} compacts revision {to} in vain: {} of {quota} bytes stay in use",
            left(to)
        );
        ensure!(
            left(to - 1) >= quota * 59 / 100,
            Space,
            "member {member} compacts revision {to}, but an earlier one would leave only {} of {quota} bytes in use",
            left(to - 1)
        );
    }

    /// Whether records that a compaction could remove take more than half of the quota.
    pub(super) fn history_fills_quota(&self) -> bool {
        self.freed_bytes(self.model.compact, self.model.keys.revision)
            > self.settings.quota_bytes.cast_unsigned() / 2
    }

    /// The bytes of the records that a compaction at `to` removes after one at `from`.
    fn freed_bytes(&self, from: i64, to: i64) -> u64 {
        let (keys, from) = (&self.model.keys, from.max(1));
        let current = |revision| keys.range(b"", &[0], revision).into_iter().map(record_bytes).sum::<u64>();
        let written = |revision, kind| {
            let changes = keys.events_of(revision).iter().filter(move |change| change.kind == kind);
            changes.map(|change| &change.kv)
        };
        let puts = (from + 1..=to).flat_map(|revision| written(revision, EventType::Put)).map(record_bytes);
        let tombstones = (from..to).flat_map(|revision| written(revision, EventType::Delete));
        let tombstones = tombstones.map(|kv| RECORD_OVERHEAD + 2 + kv.key.len() as u64);
        (current(from) + puts.chain(tombstones).sum::<u64>()).saturating_sub(current(to))
    }

    /// The alarm that the operator disarms next. Members that clear their own alarms get some time for that, and after
    /// all faults have ended they get no help.
    pub(super) fn alarm_to_disarm(&self) -> Option<u64> {
        let patience = 1_500 * MILLISECOND + 60 * self.tick_ns();
        let is_due = |id: &u64| {
            let Some(alarm) = self.space.alarms.get(id) else { return false };
            let is_left = alarm.must_clear_itself && !alarm.is_operators;
            self.now >= alarm.since + patience && !(is_left && self.model.cluster.member(*id).is_some())
        };
        self.model.no_space_alarms().into_iter().find(|id| !self.settings.space.disarms || is_due(id))
    }

    /// Whether the operator raises alarms. A member that has withdrawn clears the alarm of its disk without seeing the log.
    fn operator_raises_alarms(&self) -> bool {
        self.settings.space.disarms && !self.settings.fills_disks && !self.is_healed
    }

    /// Now and then clients exhaust the quota, or the operator makes the cluster read-only.
    pub(super) fn space_client(&mut self, member: usize) {
        if self.settings.space.disarms && !self.is_healed && self.space.random.per_mille(2) {
            self.exhaust_quota(member);
        }
        if self.operator_raises_alarms() && self.space.random.per_mille(2) {
            let active = self.model.no_space_alarms().first().copied();
            self.raise_alarm(member, active.unwrap_or(self.members[member].id));
        }
    }

    /// Sometimes the operator raises an alarm while its member's request to clear it is on its way to the leader.
    pub(super) fn race_with_disarm(&mut self, to: usize, message: &raftpb::Message) {
        if message.r#type() != raftpb::MessageType::MsgProp || !self.operator_raises_alarms() {
            return;
        }
        for (request, sender) in message.entries.iter().filter_map(|entry| alarm_request(entry.data())) {
            if request.action == DEACTIVATE
                && sender.starts_with("mainstay/")
                && self.space.random.per_mille(300)
            {
                self.raise_alarm(to, request.member_id);
            }
        }
    }

    fn raise_alarm(&mut self, member: usize, member_id: u64) {
        let body = pb::AlarmRequest { action: ACTIVATE, member_id, alarm: NOSPACE }.encode_to_vec().into();
        self.request_of(member, Request::Write { field: field::ALARM, body }, Some(Who::root()));
    }

    /// Overwrites one key with as many bytes as the quota allows, all at once.
    pub(super) fn exhaust_quota(&mut self, member: usize) {
        for _ in 0..self.settings.quota_bytes as usize / FLOOD_BYTES {
            let mut value = format!("flood{}.", self.counts.operations).into_bytes();
            value.resize(FLOOD_BYTES, b'.');
            let put = pb::PutRequest {
                key: Bytes::from_static(b"k000"),
                value: value.into(),
                ..Default::default()
            };
            let request = Request::Write { field: field::PUT, body: put.encode_to_vec().into() };
            self.request_of(member, request, Some(Who::root()));
        }
    }
}
