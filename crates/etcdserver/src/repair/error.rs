//! Why a database was not replaced.

use std::fmt;

use super::archive::REPAIRS_PER_HOUR;
use crate::bootstrap;

/// Why a member does not repair itself. Its files are unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The member may have forgotten entries or its vote, so it must not continue under its id.
    WalNotIntact,
    /// The limit of repairs per hour is reached.
    TooManyRepairs,
    /// The other voters cannot form a quorum, even if all of them run.
    NeededForQuorum,
    /// Every other member runs a release that cannot send its database.
    NoCapablePeer,
    /// The other members do not know this member.
    NotAMember,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::WalNotIntact => f.write_str("the WAL may have lost its most recent records"),
            Refusal::TooManyRepairs => {
                write!(f, "the member was repaired {REPAIRS_PER_HOUR} times in the last hour; check its disk")
            }
            Refusal::NeededForQuorum => f.write_str(
                "the WAL does not hold the entire history, and the cluster has no quorum without this member",
            ),
            Refusal::NoCapablePeer => f.write_str(
                "the WAL does not hold the entire history, and no other member supports sending its database",
            ),
            Refusal::NotAMember => f.write_str("the member has been removed from the cluster"),
        }
    }
}

/// Why a step of a repair failed.
#[derive(Debug)]
pub enum Error {
    /// The repair is not safe or not possible.
    Refused(Refusal),
    /// A peer's database is not valid. Nothing was changed, and another one can be tried.
    Invalid(bootstrap::Error),
    /// A peer's database lacks entries that are committed here, or contradicts them. Nothing was changed, and another one
    /// can be tried.
    Outdated {
        /// Its consistent index.
        index: u64,
        /// The commit index of this member.
        commit: u64,
    },
    /// This member's own files or disk failed. The repair must begin again.
    Failed(bootstrap::Error),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Refused(refusal) => refusal.fmt(f),
            Error::Invalid(error) => write!(f, "the received database is not valid: {error}"),
            Error::Outdated { index, commit } => write!(
                f,
                "the received database (index {index}) does not include the committed entries up to index {commit}"
            ),
            Error::Failed(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Error {}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        Error::Refused(refusal)
    }
}

impl From<bootstrap::Error> for Error {
    fn from(error: bootstrap::Error) -> Error {
        Error::Failed(error)
    }
}

impl From<disk::Error> for Error {
    fn from(error: disk::Error) -> Error {
        Error::Failed(error.into())
    }
}

impl From<wal::Error> for Error {
    fn from(error: wal::Error) -> Error {
        Error::Failed(error.into())
    }
}
