//! A running member whose database is corrupt: polls its peers until it may stop for a repair.

use std::collections::BTreeMap;

use super::{Effect, Notice, Step, Topic};
use crate::repair::decision::{Action, Agreement, Database, Evidence, decide};
use crate::repair::quarantine::{Health, may_quarantine};
use crate::repair::report::Report;
use crate::repair::{Delay, Refusal};

/// Time between two checks for a finding.
const CHECK_MS: u64 = 250;
/// Time between two polls of the peers.
const POLL_MS: u64 = 1_000;

enum Stage {
    Idle { due_ns: u64 },
    CheckingArchive,
    Polling { obstacle: Option<Refusal> },
    CheckingWal,
    Quarantined { finding: String },
}

pub(super) struct Corruption {
    stage: Stage,
    refusal: Option<Refusal>,
    delay: Option<Delay>,
    is_reported: bool,
    is_wal_complete: bool,
    /// The last term in which it has transferred leadership.
    handed_over_in: Option<u64>,
}

impl Corruption {
    pub(super) fn new(refusal: Option<Refusal>, now_ns: u64) -> Corruption {
        Corruption {
            stage: Stage::Idle { due_ns: now_ns },
            refusal,
            delay: None,
            is_reported: false,
            is_wal_complete: false,
            handed_over_in: None,
        }
    }

    pub(super) fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    pub(super) fn delay(&self) -> Option<Delay> {
        self.delay
    }

    /// The finding, once the member may stop for it.
    pub(super) fn quarantined_for(&self) -> Option<&str> {
        match &self.stage {
            Stage::Quarantined { finding } => Some(finding),
            _ => None,
        }
    }

    pub(super) fn deadline_ns(&self) -> u64 {
        match self.stage {
            Stage::Idle { due_ns } => due_ns,
            _ => u64::MAX,
        }
    }

    pub(super) fn tick(&mut self, step: &mut Step<'_>) {
        if step.now_ns < self.deadline_ns() {
            return;
        }
        // A snapshot from the leader also ends a finding.
        let Some(finding) = step.facts.corruption.clone() else {
            (self.is_reported, self.delay) = (false, None);
            self.stage = Stage::Idle { due_ns: step.after(CHECK_MS) };
            return;
        };
        if !std::mem::replace(&mut self.is_reported, true) {
            let needs_operator = self.refusal.is_some() || step.facts.cluster.is_sole_voter();
            step.notice(Notice::Corrupt { finding, needs_operator });
        }
        if self.refusal.is_some() {
            self.poll(step, None);
        } else {
            self.stage = Stage::CheckingArchive;
            step.effects.push(Effect::CheckArchive);
        }
    }

    pub(super) fn archive_checked(&mut self, step: &mut Step<'_>, allows_repair: Result<bool, String>) {
        match allows_repair {
            Ok(allows) => self.poll(step, (!allows).then_some(Refusal::TooManyRepairs)),
            Err(error) => {
                self.refuse(step, Refusal::Failed, Some(error));
                self.poll(step, None);
            }
        }
    }

    fn poll(&mut self, step: &mut Step<'_>, obstacle: Option<Refusal>) {
        self.stage = Stage::Polling { obstacle };
        step.effects.push(Effect::Poll(Topic::Corruption));
    }

    pub(super) fn polled(
        &mut self,
        step: &mut Step<'_>,
        reports: &BTreeMap<u64, Report>,
        agreement: Agreement,
    ) {
        let Stage::Polling { obstacle } = self.stage else { return };
        self.stage = Stage::Idle { due_ns: step.after(POLL_MS) };
        let Some(finding) = step.facts.corruption.clone() else { return };
        let peers = reports.iter().map(|(id, report)| (*id, report.health)).collect();
        let has_sender = reports.values().any(|it| it.can_send && it.health == Health::Healthy);
        // A refusal from the start stays, because the restart that led to it would only be repeated.
        if has_sender && step.settings.refusal.is_none() && self.refusal == Some(Refusal::NoCapablePeer) {
            // The peers must see that this member wants a repair before it relies on their reports.
            self.refusal = None;
            return;
        }
        if self.refusal.is_some() {
            return self.hand_over(step, &peers);
        }
        let needed = may_quarantine(&step.facts.cluster, &peers).err();
        let database = Database::Degraded;
        match decide(&Evidence { database, agreement, obstacle, needed, ..Evidence::default() }) {
            Action::Quarantine if has_sender || self.is_wal_complete || step.settings.may_rejoin => {
                self.stage = Stage::Quarantined { finding };
            }
            Action::Quarantine => {
                self.stage = Stage::CheckingWal;
                step.effects.push(Effect::CheckWal(Topic::Corruption));
            }
            Action::Wait(delay) => {
                self.postpone(step, delay);
                self.hand_over(step, &peers);
            }
            Action::Isolate => self.postpone(step, Delay::Disagreement),
            Action::Refuse(refusal) => self.refuse(step, refusal, None),
            _ => {}
        }
    }

    /// If the WAL cannot rebuild the database, the member would stop and be unable to start again. The check takes a
    /// while, so the peers are polled again afterwards.
    pub(super) fn wal_checked(&mut self, step: &mut Step<'_>, can_rebuild: Result<bool, String>) {
        self.stage = Stage::Idle { due_ns: step.after(POLL_MS) };
        match can_rebuild {
            Ok(true) => self.is_wal_complete = true,
            Ok(false) => self.refuse(step, Refusal::NoCapablePeer, None),
            Err(error) => self.refuse(step, Refusal::Failed, Some(error)),
        }
    }

    fn refuse(&mut self, step: &mut Step<'_>, refusal: Refusal, error: Option<String>) {
        if self.refusal.replace(refusal) != Some(refusal) {
            step.notice(Notice::Refused(refusal, error));
        }
    }

    fn postpone(&mut self, step: &mut Step<'_>, delay: Delay) {
        if self.delay.replace(delay) != Some(delay) {
            step.notice(Notice::Postponed(delay));
        }
    }

    /// Transfers leadership to a healthy voter, at most once per term. A corrupt leader sends no snapshot, so it would
    /// wait forever for a member that needs one.
    fn hand_over(&mut self, step: &mut Step<'_>, peers: &BTreeMap<u64, Health>) {
        let (role, members) = (step.facts.role, step.facts.cluster.members());
        let mut voters = members.filter(|member| !member.is_learner);
        if role.is_leader
            && let Some(successor) = voters.find(|member| peers.get(&member.id) == Some(&Health::Healthy))
            && self.handed_over_in.replace(role.term) != Some(role.term)
        {
            step.effects.push(Effect::HandOver(successor.id));
        }
    }
}
