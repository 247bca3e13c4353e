//! What a member does with requests while it is out of raft, or catching up afterwards.

use api::Status;
use api::error::Code;

use super::{Effect, Member, Report, Standing};
use crate::raft::Participation;

/// Why a member does not follow the raft log. Its data is correct, but out of date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// Its disk is full, and a quorum has continued without it.
    DiskFull,
    /// Its disk has space again.
    CatchingUp,
    /// Its WAL or database was deleted or replaced.
    FilesLost,
}

impl Absence {
    /// Every reason.
    pub const ALL: [Absence; 3] = [Absence::DiskFull, Absence::CatchingUp, Absence::FilesLost];

    /// The error for requests that the member cannot serve.
    pub fn status(self) -> Status {
        let message = match self {
            Absence::DiskFull => api::error::DISK_FULL,
            Absence::CatchingUp => api::error::CATCHING_UP,
            Absence::FilesLost => api::error::FILES_LOST,
        };
        Status::fixed(Code::Unavailable, message)
    }
}

impl Member {
    /// Why this member does not follow the raft log, if it does not.
    pub fn absence(&self) -> Option<Absence> {
        match self.node.participation() {
            Participation::Active => None,
            Participation::Retired => Some(Absence::FilesLost),
            _ if self.standing() == Standing::Room => Some(Absence::CatchingUp),
            _ => Some(Absence::DiskFull),
        }
    }

    /// Passes a change of raft's participation on to the transport and to readers.
    pub(super) fn follow_participation(&mut self) {
        let present = self.node.participation();
        let before = std::mem::replace(&mut self.participation, present);
        if present == before {
            return;
        }
        self.is_dirty = true;
        if present.is_out() != before.is_out() {
            self.effects.push(if present.is_out() { Effect::CloseStreams } else { Effect::OpenStreams });
        }
        match self.absence() {
            None => self.report(Report::CaughtUp),
            Some(Absence::DiskFull) if present == Participation::CatchingUp => self.report(Report::Needed),
            Some(absence) => {
                let unconfirmed = self.node.take_reads();
                let reads = unconfirmed.into_iter().chain(self.reads.take_beyond(self.node.committed()));
                self.outbox.refused.extend(reads.map(|to| (to, absence.status())));
            }
        }
    }
}
