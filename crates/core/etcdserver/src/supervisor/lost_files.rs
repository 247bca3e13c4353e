//! A running member whose WAL or database is deleted, moved or replaced.
//!
//! A restart would lose whatever it acknowledged from then on, so it leaves raft at once. Its open files may be the last
//! copy of the data, and a service manager starts it again on whatever is at their paths. So it ends only if those files
//! have its data or can regain it, or if a quorum has it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use planted::Fault;

use super::proofs::Proofs;
use super::{Effect, Exit, Facts, HashOutcome, Loss, Notice, Step, Topic};
use crate::repair::quarantine::Health;
use crate::repair::report::Report;

/// Long enough for a recursive deletion to finish, and for peers to notice that their files are lost too.
const POLL_MS: u64 = 2_000;
/// Reports that are older prove nothing. The process may have been paused while the peers were restored.
const REPORT_AGE_MAX_MS: u64 = 15_000;
/// How long a quorum must have worked without this member before it exits.
pub const QUORUM_PERIOD_MS: u64 = 30_000;
const REMINDER_MS: u64 = 60_000;

/// How a member with lost files may end.
pub(super) enum Verdict {
    Repair { finding: String },
    Exit(Exit),
}

/// Whether the WAL can rebuild the database.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wal {
    Unchecked,
    Checking,
    Checked { can_rebuild: bool },
}

pub(super) struct LostFiles {
    path: PathBuf,
    loss: Loss,
    /// `None` while a poll is in progress.
    poll_due_ns: Option<u64>,
    /// When the last poll that has finished began, and when the one in progress did.
    polled_ns: Option<u64>,
    poll_began_ns: u64,
    reports: BTreeMap<u64, Report>,
    proofs: Proofs,
    wal: Wal,
    reminder_due_ns: u64,
}

impl LostFiles {
    pub(super) fn begin(step: &mut Step<'_>, path: PathBuf, loss: Loss) -> LostFiles {
        step.effects.push(Effect::LeaveRaft);
        LostFiles {
            path,
            loss,
            poll_due_ns: Some(step.after(POLL_MS)),
            polled_ns: None,
            poll_began_ns: 0,
            reports: BTreeMap::new(),
            proofs: Proofs::default(),
            wal: Wal::Unchecked,
            reminder_due_ns: step.now_ns,
        }
    }

    pub(super) fn loss(&self) -> Loss {
        self.loss
    }

    pub(super) fn has_healthy_peer(&self) -> bool {
        self.reports.values().any(is_healthy)
    }

    pub(super) fn is_superseded(&self) -> bool {
        self.proofs.quorum_since_ns().is_some()
    }

    pub(super) fn deadline_ns(&self) -> u64 {
        self.poll_due_ns.unwrap_or(u64::MAX).min(self.reminder_due_ns)
    }

    pub(super) fn tick(&mut self, step: &mut Step<'_>) {
        if step.now_ns >= self.reminder_due_ns {
            self.reminder_due_ns = step.after(REMINDER_MS);
            step.notice(Notice::FilesLost { path: self.path.clone(), loss: self.loss });
        }
        if self.poll_due_ns.take_if(|due_ns| step.now_ns >= *due_ns).is_some() {
            self.poll_began_ns = step.now_ns;
            step.effects.push(Effect::Poll(Topic::LostFiles));
        }
    }

    pub(super) fn inspected(&mut self, loss: Loss) {
        // A move is often followed by a copy into the old place, which needs other advice.
        if loss == Loss::Replaced && self.loss != loss && self.loss != Loss::Unknown {
            self.reminder_due_ns = 0;
        }
        self.loss = loss;
    }

    pub(super) fn polled(&mut self, step: &mut Step<'_>, reports: BTreeMap<u64, Report>, may_repair: bool) {
        if !self.has_recent_reports(step) {
            self.proofs.lapse();
        }
        (self.reports, self.polled_ns) = (reports, Some(self.poll_began_ns));
        self.poll_due_ns = Some(step.after(POLL_MS));
        let (wants_repair, facts) = (may_repair && self.loss == Loss::Database, step.facts);
        let mut relevant = self.reports.clone();
        relevant.retain(|_, peer| is_healthy(peer) || (wants_repair && is_source(peer, facts)));
        self.proofs.update(step, &relevant);
        if wants_repair && self.wal == Wal::Unchecked {
            self.wal = Wal::Checking;
            step.effects.push(Effect::CheckWal(Topic::LostFiles));
        }
    }

    pub(super) fn hashed(&mut self, step: &mut Step<'_>, peer: u64, outcome: HashOutcome) {
        if self.proofs.hashed(step, peer, outcome) {
            self.poll_now(step);
        }
    }

    pub(super) fn wal_checked(&mut self, step: &mut Step<'_>, result: Result<bool, String>) {
        self.wal = Wal::Checked { can_rebuild: result == Ok(true) };
        match result {
            Ok(_) => self.poll_now(step),
            Err(error) => step.notice(Notice::WalUnreadable(error)),
        }
    }

    /// Decisions follow polls, so that they never rest on reports from before a long check.
    fn poll_now(&mut self, step: &Step<'_>) {
        self.poll_due_ns = self.poll_due_ns.map(|_| step.now_ns);
    }

    fn has_recent_reports(&self, step: &Step<'_>) -> bool {
        self.polled_ns.is_some_and(|polled_ns| !step.has_passed(REPORT_AGE_MAX_MS, polled_ns))
    }

    /// How the member may end now, if it may.
    pub(super) fn verdict(&self, step: &Step<'_>, may_repair: bool) -> Option<Verdict> {
        let exit = |reason: fn(PathBuf) -> Exit| Some(Verdict::Exit(reason(self.path.clone())));
        // The first poll marks the end of a recursive deletion.
        self.polled_ns?;
        let wants_repair = self.loss == Loss::Database && may_repair;
        match self.loss {
            Loss::Unknown => None,
            Loss::Undone => exit(Exit::FilesBack),
            Loss::Moved | Loss::Replaced if Fault::MovedFilesExit.is_on() => exit(Exit::FilesBack),
            _ if !wants_repair && step.facts.has_stored_nothing(step.settings) => exit(Exit::NothingStored),
            _ if !self.has_recent_reports(step) => None,
            _ if wants_repair && self.can_regain_database(step.facts) => {
                Some(Verdict::Repair { finding: format!("{} was deleted", self.path.display()) })
            }
            // On an older copy, it would return under its id without the votes and entries that others count on.
            Loss::Replaced => None,
            _ => {
                let since_ns = self.proofs.quorum_since_ns()?;
                exit(Exit::Superseded).filter(|_| step.has_passed(QUORUM_PERIOD_MS, since_ns))
            }
        }
    }

    /// Whether the next start gets a database with all of this member's data, and keeps it.
    fn can_regain_database(&self, facts: &Facts) -> bool {
        let is_proven = |(id, _): (&u64, &Report)| self.proofs.has_data(*id, facts);
        // The next start chooses among all sources, and can no longer compare their data with this member's.
        let mut sources = self.reports.iter().filter(|(_, peer)| is_source(peer, facts)).peekable();
        let has_source = sources.peek().is_some();
        if has_source && Fault::RepairsFromOtherHistory.is_on() {
            return true;
        }
        let can_rebuild = self.wal == Wal::Checked { can_rebuild: true };
        // A leader with another history would overwrite the repaired database with its snapshot.
        let is_unopposed = self.proofs.is_unopposed()
            && self.reports.iter().filter(|(_, peer)| is_healthy(peer)).all(is_proven);
        (can_rebuild && Fault::RebuildsBesideOtherHistory.is_on())
            || (is_unopposed && (can_rebuild || (has_source && sources.all(is_proven))))
    }
}

fn is_healthy(peer: &Report) -> bool {
    peer.health == Health::Healthy
}

/// Whether a peer could send a database that is up to date.
fn is_source(peer: &Report, facts: &Facts) -> bool {
    let is_current = peer.database.is_some_and(|it| !it.is_outvoted && it.revision >= facts.revision);
    peer.can_send && (is_healthy(peer) || (peer.health == Health::Unhealthy && is_current))
}
