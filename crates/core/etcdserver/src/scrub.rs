//! The scrubber: reads the database, the WAL and the `.snap` files again at intervals, to find corruption in data that
//! nobody has read since it was written.
//!
//! The driver calls [`Scrubber::step`] when [`Scrubber::due_ns`] has come, on a thread that may wait for the disk.
//!
//! Invariants:
//! 1. A step reads a bounded amount, and a pause follows it.
//! 2. No view is held between steps, so the scrubber does not keep pages from being reused.
//! 3. A corrupt file is reported once, for as long as it stays corrupt.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use disk::{Disk, OpenMode};
use wal::scrub::{LogEnd, Scrub};
use wal::segment::{self, SegmentName};

use crate::now::SECOND;
use crate::{Config, Now};

const STEP_BYTES: u64 = 256 << 10;
/// With the step size, this limits reading to 8 MiB/s, which covers 675 GiB in a day.
const PAUSE_NS: u64 = SECOND / 32;

/// The kinds of files that are scrubbed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// `member/snap/db`.
    Database,
    /// A WAL segment.
    Wal,
    /// A `.snap` file.
    Snapshot,
}

impl FileKind {
    /// All kinds, in the order of their values.
    pub const ALL: [FileKind; 3] = [FileKind::Database, FileKind::Wal, FileKind::Snapshot];

    /// The name in metrics and log messages.
    pub fn name(self) -> &'static str {
        match self {
            FileKind::Database => "database",
            FileKind::Wal => "wal",
            FileKind::Snapshot => "snap",
        }
    }
}

/// A corrupt file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What kind of file it is.
    pub kind: FileKind,
    /// The file.
    pub path: PathBuf,
    /// What is wrong, and where.
    pub detail: String,
    /// Whether a newer snapshot has superseded the file, so that no data depends on it.
    pub is_obsolete: bool,
}

/// The member's files as they are now.
#[derive(Clone, Copy)]
pub struct Files<'a> {
    /// The disk that holds them.
    pub disk: &'a dyn Disk,
    /// Their paths.
    pub config: &'a Config,
    /// The newest state of the database.
    pub database: &'a bolt::View,
    /// The end of the WAL.
    pub wal_end: &'a LogEnd,
    /// The index of the newest snapshot that the WAL has recorded.
    pub snapshot_index: u64,
}

/// The outcome of a step.
#[derive(Debug)]
pub enum Step {
    /// So many bytes were read, and there is nothing new to report.
    Read(u64),
    /// A WAL segment or `.snap` file is corrupt. For the database, see [`Scrubber::database_finding`].
    Found(Finding),
    /// A file could not be read, but not because of a bad block. The pass continues with the next one.
    Failed(String),
    /// The pass has ended.
    Finished {
        /// Whether every file could be read.
        is_complete: bool,
    },
}

#[derive(Debug)]
enum Phase {
    Database { offset: u64 },
    ListSegments,
    Segments(Box<Scrub>),
    ListSnapshots,
    Snapshots(Vec<String>),
}

#[derive(Debug)]
struct Pass {
    began_ns: u64,
    phase: Phase,
    corrupt: BTreeSet<PathBuf>,
    is_complete: bool,
}

/// The schedule of the scrubber, and its place in the current pass.
#[derive(Debug)]
pub struct Scrubber {
    interval_ns: u64,
    due_ns: u64,
    pass: Option<Pass>,
    /// The files that the last pass found corrupt.
    reported: BTreeSet<PathBuf>,
    is_database_reported: bool,
}

impl Scrubber {
    /// A scrubber that begins a pass every `interval_ns`, or never if that is 0. Startup has just verified the files,
    /// so the first pass comes after half an interval or more. The seed chooses when, so that members take turns.
    pub fn new(interval_ns: u64, seed: u64, now: Now) -> Scrubber {
        let first = interval_ns - seed % (interval_ns / 2 + 1);
        let due_ns = if interval_ns == 0 { u64::MAX } else { now.plus(first).mono_ns };
        Scrubber { interval_ns, due_ns, pass: None, reported: BTreeSet::new(), is_database_reported: false }
    }

    /// Makes the first pass due at once, unless the scrubber is off. This is for a startup that has skipped data.
    pub fn begin_now(&mut self, now: Now) {
        if self.interval_ns > 0 {
            self.due_ns = now.mono_ns;
        }
    }

    /// When the next step is due, on the monotonic clock.
    pub fn due_ns(&self) -> u64 {
        self.due_ns
    }

    /// The corruption that a step, a request or a commit has found in the database; once per database file.
    pub fn database_finding(&mut self, database: &bolt::View) -> Option<Finding> {
        let corruption = database.corruption();
        let is_reported = std::mem::replace(&mut self.is_database_reported, corruption.is_some());
        corruption.filter(|_| !is_reported).map(|corruption| Finding {
            kind: FileKind::Database,
            path: corruption.path.clone(),
            detail: corruption.to_string(),
            is_obsolete: false,
        })
    }

    /// Reads the next piece, and begins a pass if none is under way.
    pub fn step(&mut self, now: Now, files: Files<'_>) -> Step {
        let pass = self.pass.get_or_insert_with(|| Pass {
            began_ns: now.mono_ns,
            phase: Phase::Database { offset: 0 },
            corrupt: BTreeSet::new(),
            is_complete: true,
        });
        self.due_ns = now.plus(PAUSE_NS).mono_ns;
        let step = pass.advance(files);
        match &step {
            Step::Read(_) => {}
            Step::Found(finding) => {
                if !pass.corrupt.insert(finding.path.clone()) || self.reported.contains(&finding.path) {
                    return Step::Read(0);
                }
            }
            Step::Failed(_) => pass.is_complete = false,
            Step::Finished { .. } => {
                self.due_ns = self.due_ns.max(pass.began_ns.saturating_add(self.interval_ns));
                self.reported = std::mem::take(&mut pass.corrupt);
                self.pass = None;
            }
        }
        step
    }
}

impl Pass {
    fn advance(&mut self, files: Files<'_>) -> Step {
        let read = match &mut self.phase {
            Phase::Database { offset } => {
                let offset = *offset;
                return self.read_database(offset, files);
            }
            Phase::ListSegments => {
                self.phase = Phase::ListSnapshots;
                let begun = Scrub::begin(files.disk, &files.config.wal_path(), files.wal_end);
                begun.map(|scrub| self.phase = Phase::Segments(Box::new(scrub))).map(|()| 0)
            }
            Phase::Segments(scrub) => {
                let read = scrub.step(files.disk, STEP_BYTES);
                if scrub.is_done() {
                    self.phase = Phase::ListSnapshots;
                }
                read
            }
            Phase::ListSnapshots => {
                let names = files.disk.read_dir(&files.config.snap_dir());
                let snapshots =
                    names.iter().flatten().filter(|name| wal::snap::parse_file_name(name).is_some());
                self.phase = Phase::Snapshots(snapshots.cloned().collect());
                names.map(|_| 0).map_err(wal::Error::from)
            }
            Phase::Snapshots(names) => match names.pop() {
                Some(name) => read_snapshot(files.disk, &files.config.snap_dir().join(name)),
                None => return Step::Finished { is_complete: self.is_complete },
            },
        };
        let step = read.map(Step::Read).or_else(|error| finding(error, files).map(Step::Found));
        step.unwrap_or_else(|error| Step::Failed(error.to_string()))
    }

    fn read_database(&mut self, offset: u64, files: Files<'_>) -> Step {
        let len = files.database.stream_len();
        let end = len.min(offset + STEP_BYTES);
        let read = files.database.scrub(offset..end);
        let goes_on = read.is_ok() && end < len;
        self.phase = if goes_on { Phase::Database { offset: end } } else { Phase::ListSegments };
        match read {
            // The database remembers its corruption, whoever has found it.
            Ok(()) | Err(bolt::Error::Corrupt(_)) => Step::Read(end.saturating_sub(offset)),
            Err(error) => Step::Failed(error.to_string()),
        }
    }
}

/// A `.snap` file is complete before it gets its name, but it may have been purged since it was listed.
fn read_snapshot(disk: &dyn Disk, path: &Path) -> wal::Result<u64> {
    let file = match disk.open(path, OpenMode::Read, 0) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        file => file?,
    };
    let len = file.len()?;
    let mut bytes = vec![0; len as usize];
    file.read_uncached(&mut bytes, 0).map_err(|error| wal::Error::of_read(error, 0))?;
    let corrupt = |what| wal::Error::Corrupt { path: path.to_path_buf(), offset: 0, what };
    wal::snap::decode(&bytes.into()).map(|_| len).map_err(corrupt)
}

/// Describes the corruption of a segment or `.snap` file. Any other error is passed on.
fn finding(error: wal::Error, files: Files<'_>) -> wal::Result<Finding> {
    let wal::Error::Corrupt { path, .. } = &error else { return Err(error) };
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let (kind, is_obsolete) = match SegmentName::parse(&name) {
        Some(name) => (
            FileKind::Wal,
            segment::is_obsolete(files.disk, &files.config.wal_path(), name, files.snapshot_index)?,
        ),
        None => {
            (FileKind::Snapshot, wal::snap::index_of(&name).is_some_and(|index| index < files.snapshot_index))
        }
    };
    Ok(Finding { kind, path: path.clone(), detail: error.to_string(), is_obsolete })
}

#[cfg(test)]
mod tests;
