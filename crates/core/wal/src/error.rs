//! What can go wrong with a log or a snapshot file.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::Repair;

/// The result of an operation on the log.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation on the log or on a snapshot file failed.
#[derive(Debug)]
pub enum Error {
    /// A file system operation failed. After a failed write or sync the log cannot be used any more: see
    /// [`Error::Failed`].
    Disk(disk::Error),
    /// The disk is full. Nothing was changed, and the same call may be tried again later.
    NoSpace(disk::Error),
    /// An earlier write or sync failed, so what is on disk is unknown. The process must end; at the next start the
    /// log is read again.
    Failed,
    /// A log was to be created in a directory that already holds one.
    Exists(PathBuf),
    /// A log was to be created, but a file has the name of its directory.
    Foreign(PathBuf),
    /// There is no log.
    NotFound(PathBuf),
    /// No segment starts at or below the index asked for: the segments that held it are gone.
    NoSegment {
        /// The log's directory.
        dir: PathBuf,
        /// The index asked for.
        index: u64,
    },
    /// A segment in the middle is missing.
    Missing {
        /// The log's directory.
        dir: PathBuf,
        /// Sequence number of the missing segment.
        sequence: u64,
    },
    /// Another process has the log open.
    Locked(PathBuf),
    /// The last write before a power cut is incomplete. Opening for writing repairs it.
    Torn {
        /// The segment.
        path: PathBuf,
        /// Where its last good record ends.
        offset: u64,
        /// What is wrong there.
        what: String,
    },
    /// The end of the log was repaired, but the log still could not be used.
    AfterRepair {
        /// The repair that was made.
        repair: Repair,
        /// The error that came after it.
        error: Box<Error>,
    },
    /// Damage that no crash can explain.
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Offset of the damage in the file.
        offset: u64,
        /// What is wrong there.
        what: String,
    },
}

impl Error {
    /// An [`Error::Corrupt`].
    pub(crate) fn corrupt(path: &Path, offset: u64, what: impl Into<String>) -> Error {
        Error::Corrupt { path: path.to_path_buf(), offset, what: what.into() }
    }

    /// The error of a read that began at `offset`. An unreadable block is corruption.
    pub fn of_read(error: disk::Error, offset: u64) -> Error {
        if error.is_unreadable() {
            return Error::corrupt(
                &error.path,
                offset,
                format!("unreadable block at or after this offset: {}", error.source),
            );
        }
        Error::Disk(error)
    }

    /// Whether files are corrupt or missing.
    pub fn is_data_fault(&self) -> bool {
        match self {
            Error::AfterRepair { error, .. } => error.is_data_fault(),
            Error::NotFound(_)
            | Error::NoSegment { .. }
            | Error::Missing { .. }
            | Error::Torn { .. }
            | Error::Corrupt { .. } => true,
            Error::Disk(_)
            | Error::NoSpace(_)
            | Error::Failed
            | Error::Exists(_)
            | Error::Foreign(_)
            | Error::Locked(_) => false,
        }
    }

    /// Whether the disk was full.
    pub fn is_no_space(&self) -> bool {
        matches!(self, Error::NoSpace(_)) || matches!(self, Error::Disk(error) if error.is_no_space())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Disk(error) => write!(f, "wal: {error}"),
            Error::NoSpace(error) => write!(f, "wal: not enough disk space: {error}"),
            Error::Failed => f.write_str(
                "wal: an earlier write failed, so no further writes are possible; restart the member",
            ),
            Error::Exists(dir) => write!(f, "wal: {} already contains a WAL", dir.display()),
            Error::Foreign(path) => {
                write!(
                    f,
                    "wal: cannot create the WAL because {} is in the way; move it elsewhere",
                    path.display()
                )
            }
            Error::NotFound(dir) => write!(f, "wal: no WAL found in {}", dir.display()),
            Error::NoSegment { dir, index } => {
                write!(f, "wal: no segment in {} reaches back to index {index}", dir.display())
            }
            Error::Missing { dir, sequence } => {
                write!(f, "wal: segment {sequence:016x} is missing in {}", dir.display())
            }
            Error::Locked(path) => write!(f, "wal: {} is locked by another process", path.display()),
            Error::Torn { path, offset, what } => {
                write!(f, "wal: {}: last write incomplete at offset {offset}: {what}", path.display())
            }
            Error::AfterRepair { error, .. } => error.fmt(f),
            Error::Corrupt { path, offset, what } => {
                write!(f, "wal: {}: corrupt at offset {offset}: {what}", path.display())
            }
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Disk(error) | Error::NoSpace(error) => Some(error),
            Error::AfterRepair { error, .. } => Some(error),
            _ => None,
        }
    }
}

impl From<disk::Error> for Error {
    fn from(error: disk::Error) -> Error {
        Error::Disk(error)
    }
}
