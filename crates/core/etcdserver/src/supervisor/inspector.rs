//! Schedules the inspections of the member's files, and classifies their results.

use std::path::PathBuf;

use disk::Disk;
use disk::guard::LostFile;

use super::{Effect, Step};
use crate::config::Config;
use crate::now::Now;
use crate::repair::archive::Archive;

/// Time between two inspections. It bounds how long a member with lost files acknowledges writes.
pub const INSPECTION_MS: u64 = 500;
/// How long an end waits for an inspection. A disk that has failed may never respond.
const PATIENCE_MS: u64 = 2_000;

/// The result of an inspection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inspection {
    /// No file has been found lost.
    Intact,
    /// A file has been lost, now or earlier.
    Lost {
        /// The first one.
        path: PathBuf,
        /// The present state of the files.
        loss: Loss,
    },
}

/// What a start would find in place of the open files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The same files, which are back.
    Undone,
    /// Only the database is missing, and the limit of repairs allows another one.
    Database,
    /// Nothing, but the files still exist under other names.
    Moved,
    /// Nothing.
    Deleted,
    /// Other files.
    Replaced,
    /// The inspection has failed.
    Unknown,
}

impl Loss {
    /// The name in the member's status.
    pub fn name(self) -> &'static str {
        match self {
            Loss::Undone => "back",
            Loss::Database => "database",
            Loss::Moved => "moved",
            Loss::Deleted => "deleted",
            Loss::Replaced => "replaced",
            Loss::Unknown => "unknown",
        }
    }

    /// Classifies the guarded files that are lost now. This may wait for the disk.
    pub fn of(lost: &[LostFile], disk: &dyn Disk, config: &Config, now: Now) -> Loss {
        let allows_repair = || {
            disk.metadata(&config.snap_dir()).is_ok_and(|dir| dir.is_some())
                && Archive::of(disk, config).allows_repair(now).is_ok_and(|allows| allows)
        };
        match lost {
            [] => Loss::Undone,
            _ if lost.iter().any(|file| file.is_replaced) => Loss::Replaced,
            [file] if file.path == config.db_path() && allows_repair() => Loss::Database,
            _ if lost.iter().all(|file| file.is_linked) => Loss::Moved,
            _ => Loss::Deleted,
        }
    }
}

#[derive(Clone, Copy)]
enum Stage {
    Idle {
        due_ns: u64,
    },
    /// `is_outdated` if an end has been wanted since it began.
    Running {
        is_outdated: bool,
    },
}

/// Keeps at most one inspection in progress.
pub(super) struct Inspector {
    stage: Stage,
    /// While an end waits for an inspection: the end of its patience.
    wanted_until_ns: Option<u64>,
}

impl Inspector {
    pub(super) fn new(due_ns: u64) -> Inspector {
        Inspector { stage: Stage::Idle { due_ns }, wanted_until_ns: None }
    }

    /// Requests an inspection that begins from now on.
    pub(super) fn confirm(&mut self, step: &Step<'_>) {
        self.wanted_until_ns.get_or_insert(step.after(PATIENCE_MS));
        self.stage = match self.stage {
            Stage::Idle { .. } => Stage::Idle { due_ns: step.now_ns },
            Stage::Running { .. } => Stage::Running { is_outdated: true },
        };
    }

    pub(super) fn tick(&mut self, step: &mut Step<'_>) {
        if step.now_ns >= self.deadline_ns() {
            self.stage = Stage::Running { is_outdated: false };
            step.effects.push(Effect::InspectFiles);
        }
    }

    /// Returns whether this was the inspection that [`Inspector::confirm`] has requested.
    pub(super) fn finish(&mut self, step: &Step<'_>) -> bool {
        let is_outdated = matches!(self.stage, Stage::Running { is_outdated: true });
        self.stage = Stage::Idle { due_ns: step.after(if is_outdated { 0 } else { INSPECTION_MS }) };
        !is_outdated && self.wanted_until_ns.take().is_some()
    }

    /// Whether an end has waited long enough. It then waits no more.
    pub(super) fn gives_up(&mut self, step: &Step<'_>) -> bool {
        self.wanted_until_ns.take_if(|until_ns| step.now_ns >= *until_ns).is_some()
    }

    pub(super) fn gives_up_at_ns(&self) -> u64 {
        self.wanted_until_ns.unwrap_or(u64::MAX)
    }

    pub(super) fn deadline_ns(&self) -> u64 {
        match self.stage {
            Stage::Idle { due_ns } => due_ns,
            Stage::Running { .. } => u64::MAX,
        }
    }
}
