//! The findings about a data directory.

use std::path::Path;

use cli::Exit;
use cli::progress::Busy;
use etcdserver::bootstrap::v2_data::{self, V2Data};
use etcdserver::membership::Member;
use wal::salvage::End;
use wal::segment::SegmentName;

use super::database::Condition;
use super::start::{self, Failure, Start};
use super::{Directory, compare};
use datadir::database::disk;

/// Declares the kinds together with their ids, so that no kind can be missing from the list that tests go by.
macro_rules! kinds {
    ($($kind:ident = $id:literal,)*) => {
        /// The kinds of findings.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Kind {
            $($kind,)*
        }

        /// The ids of all findings of `etcdutl check`.
        pub const FINDING_IDS: &[&str] = &[$($id,)*];
    };
}

kinds! {
    DatabaseMissing = "database-missing",
    DatabaseCorrupt = "database-corrupt",
    DatabaseMismatch = "database-mismatch",
    DatabaseStale = "database-stale",
    WalMissing = "wal-missing",
    WalCorrupt = "wal-corrupt",
    WalTruncated = "wal-truncated",
    WalTorn = "wal-torn",
    SnapCorrupt = "snap-corrupt",
    SnapshotCorrupt = "snapshot-corrupt",
    V2Data = "v2-data",
}

impl Kind {
    /// The name that scripts read.
    pub(crate) fn id(self) -> &'static str {
        FINDING_IDS[self as usize]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Severity {
    /// The member starts, and a repair would recover nothing more.
    Note,
    /// The member does not start, or would serve wrong data or discard entries.
    Error,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) kind: Kind,
    pub(crate) severity: Severity,
    pub(crate) message: String,
}

/// Whether a start skips this segment. If that is unknown, it counts as needed.
fn is_superseded(dir: &Path, segment: &Path, start: &Start) -> bool {
    let Start::Succeeds { snapshot_index, .. } = start else { return false };
    let name = segment.file_name().and_then(|name| SegmentName::parse(name.to_str()?));
    name.is_some_and(|name| wal::segment::is_obsolete(&*disk(), dir, name, *snapshot_index).unwrap_or(false))
}

/// What is wrong with a data directory.
pub(crate) struct Diagnosis {
    pub(crate) findings: Vec<Finding>,
    /// The members that a start would know; `None` if it fails.
    pub(crate) started_with: Option<Vec<Member>>,
    /// It prevents a start, but is no damage, so the other fields do not consider it.
    pub(crate) v2_data: Option<V2Data>,
}

impl Diagnosis {
    pub(crate) fn of(directory: &Directory) -> Result<Diagnosis, Exit> {
        let start = start::rehearse(&directory.config)?;
        let started_with = match &start {
            Start::Succeeds { members, .. } => Some(members.clone()),
            Start::Fails(_) => None,
        };
        let v2_data = v2_data::find(&*disk(), &directory.config).map_err(Exit::error)?;
        let mut diagnosis = Diagnosis { findings: Vec::new(), started_with, v2_data };
        diagnosis.examine_database(directory, &start)?;
        diagnosis.examine_wal(directory, &start);
        diagnosis.examine_snap_files(directory)?;
        // Whatever stops the server is an error, even if no file looks wrong by itself.
        match start {
            Start::Fails(Failure::Wal(message)) if diagnosis.is_ok() => {
                diagnosis.error(Kind::WalCorrupt, message);
            }
            Start::Fails(Failure::Database(message)) if diagnosis.is_ok() => {
                diagnosis.error(Kind::DatabaseCorrupt, message);
            }
            _ => {}
        }
        Ok(diagnosis)
    }

    /// Whether the member starts and serves the right data.
    pub(crate) fn is_ok(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity == Severity::Note)
    }

    /// The findings, including the one about v2 data.
    pub(crate) fn all_findings(&self) -> Vec<Finding> {
        let v2_data = self.v2_data.iter().map(|data| Finding {
            kind: Kind::V2Data,
            severity: Severity::Error,
            message: format!("{data}, which Mainstay would erase. {}", V2Data::REMEDY),
        });
        self.findings.iter().cloned().chain(v2_data).collect()
    }

    /// Whether the database cannot be used as it is.
    pub(super) fn distrusts_database(&self) -> bool {
        self.findings
            .iter()
            .any(|finding| matches!(finding.kind, Kind::DatabaseCorrupt | Kind::DatabaseMismatch))
    }

    fn error(&mut self, kind: Kind, message: String) {
        self.findings.push(Finding { kind, severity: Severity::Error, message });
    }

    fn note(&mut self, kind: Kind, message: String) {
        self.findings.push(Finding { kind, severity: Severity::Note, message });
    }

    fn examine_database(&mut self, directory: &Directory, start: &Start) -> Result<(), Exit> {
        let path = directory.config.db_path();
        let shown = path.display();
        match (&directory.database, start) {
            (Condition::Missing, Start::Fails(_)) => {
                self.error(Kind::DatabaseMissing, format!("{shown} is missing or empty"));
            }
            // A member that stopped before its first commit has a database without contents.
            (Condition::Missing, _) if path.metadata().is_ok_and(|file| file.len() > 0) => {}
            (Condition::Missing, _) => self.note(
                Kind::DatabaseMissing,
                format!("{shown} is missing or empty; the next start rebuilds it from the remaining files"),
            ),
            (Condition::Corrupt(what), _) => self.error(Kind::DatabaseCorrupt, what.clone()),
            (Condition::Intact(database), _) => {
                let _shown = Busy::new("comparing the database with the WAL");
                if let Some(what) = compare::contradiction(directory, database)? {
                    self.error(Kind::DatabaseMismatch, format!("{shown} is corrupt: {what}"));
                }
                if matches!(start, Start::Fails(Failure::DatabaseBehind)) {
                    let (index, last) = (database.applied.index, directory.log.last_index());
                    let message = format!(
                        "{shown} is an older copy: it ends at entry {index}, the WAL at {last}. If it is a backup that you want to return to, \
                         use `etcdutl snapshot restore` on every member instead of the steps below"
                    );
                    self.error(Kind::DatabaseStale, message);
                }
            }
        }
        Ok(())
    }

    fn examine_wal(&mut self, directory: &Directory, start: &Start) {
        let (log, dir) = (&directory.log, directory.config.wal_path());
        if log.segments.is_empty() {
            let hint = "if the member runs with --wal-dir, give the same flag here";
            return self.error(Kind::WalMissing, format!("{} contains no WAL; {hint}", dir.display()));
        }
        let applied = directory.database.intact().map_or(0, |database| database.applied.index);
        let (last, needed) = (log.last_index(), applied.max(log.hard_state.commit()));
        if last < needed {
            let message = format!("the WAL ends at entry {last}, but entry {needed} was already committed");
            self.error(Kind::WalTruncated, message);
        } else if let Start::Succeeds { members, .. } = start
            // With peers, a crash while a snapshot from the leader is saved leaves a newer .snap file too.
            && members.len() == 1
            && directory.highest_known_index() > last
        {
            let known = directory.highest_known_index();
            let message = format!("the WAL ends at entry {last}, but a snapshot was taken at entry {known}");
            self.error(Kind::WalTruncated, message);
        }
        let (superseded, damage): (Vec<_>, Vec<_>) = (log.damage.iter())
            .partition(|place| is_superseded(&dir, place.gap_after.as_ref().unwrap_or(&place.path), start));
        if let Some(newest) = superseded.last() {
            let problem = match &newest.gap_after {
                Some(path) => format!(
                    "the records after {} are missing, but a start does not need them",
                    path.display()
                ),
                None => format!("{} is corrupt, but a start does not need it", newest.path.display()),
            };
            let message = format!(
                "{problem}. Upstream etcd does not start until this segment and all older ones are purged or moved \
                 out of the directory"
            );
            self.note(Kind::WalCorrupt, message);
        }
        let Some(first) = damage.first() else { return };
        let place = format!("{} at byte {}: {}", first.path.display(), first.offset, first.what);
        let places = match damage.len() {
            1 => place,
            count => format!("{place} (the first of {count} unreadable places)"),
        };
        match start {
            Start::Succeeds { last_index, .. } if *last_index < last.min(log.hard_state.commit()) => {
                let message =
                    format!("{places}; a start would discard the committed entries after {last_index}");
                self.error(Kind::WalCorrupt, message);
            }
            Start::Succeeds { last_index, .. } => {
                let cause = if log.end == End::Intact {
                    "an interrupted write"
                } else {
                    "an interrupted or truncated write"
                };
                self.note(Kind::WalTorn, format!("{places}; this looks like {cause}, and the next start continues after entry {last_index}"));
            }
            Start::Fails(_) => self.error(Kind::WalCorrupt, places),
        }
    }

    fn examine_snap_files(&mut self, directory: &Directory) -> Result<(), Exit> {
        let mut corrupt = Vec::new();
        for name in directory.snap_names.iter().filter(|name| wal::snap::parse_file_name(name).is_some()) {
            match wal::snap::load(&*disk(), &directory.config.snap_dir().join(name)) {
                Ok(_) => {}
                Err(wal::Error::Corrupt { .. }) => corrupt.push(name.as_str()),
                Err(error) => return Err(Exit::error(error)),
            }
        }
        if !corrupt.is_empty() {
            let message = format!(
                "{} cannot be read; .snap files hold no v3 keys, and a start does not need them. Upstream etcd \
                 3.5 and 3.6 may not start without the newest one",
                corrupt.join(", ")
            );
            self.note(Kind::SnapCorrupt, message);
        }
        Ok(())
    }
}
