//! Why a database was not replaced.

use std::fmt;

use super::archive::REPAIRS_PER_HOUR;
use crate::bootstrap;

/// Why a member does not repair itself. Its files are unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Repairs are turned off.
    Disabled,
    /// A restart with the present flags would remove all other members.
    ForcedNewCluster,
    /// An operator has put the database in place.
    Placed,
    /// The database differs from those of other members, so it may be the only copy of its data.
    Divergent,
    /// The member can run with its own database, and no peer has one that is known to be better.
    NoBetterCopy,
    /// The new database does not fit beside the old one.
    NoSpace,
    /// An attempt has failed on this machine.
    Failed,
    /// The member may have forgotten entries or its vote, so it must not continue under its id.
    WalNotIntact,
    /// The limit of repairs per hour is reached.
    TooManyRepairs,
    /// The cluster has no other voter.
    NoOtherVoter,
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
            Refusal::Disabled => f.write_str("--auto-repair is off"),
            Refusal::ForcedNewCluster => f.write_str("--force-new-cluster is set"),
            Refusal::Placed => {
                f.write_str("the database seems to come from a restore or a copy, which a repair would undo")
            }
            Refusal::Divergent => f.write_str(
                "the database differs from those of other members, so it may be the only copy of its data",
            ),
            Refusal::NoBetterCopy => f.write_str("no peer has sent a database that is known to be better"),
            Refusal::NoSpace => {
                f.write_str("there is not enough free space for a second copy of the database")
            }
            Refusal::Failed => f.write_str("an attempt has failed; check the disk"),
            Refusal::NoOtherVoter => {
                f.write_str("the WAL does not hold the entire history, and the cluster has no other voter")
            }
            Refusal::NoCapablePeer => f.write_str(
                "the WAL cannot rebuild the database, and no other member supports sending its database",
            ),
            Refusal::NotAMember => f.write_str("the member has been removed from the cluster"),
        }
    }
}

/// Why a repair has to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// The healthy voters among the others are no quorum.
    NoQuorum,
    /// This member is being repaired, or goes first.
    OtherMember(u64),
    /// The peer is sending its database to another member.
    Busy,
    /// Members have different data.
    Disagreement,
    /// No peer can send its database.
    NoSource,
    /// A peer could send its database, but others may still respond.
    Unconfirmed,
    /// The requested database is corrupt or disputed.
    InDoubt,
}

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Delay::NoQuorum => "the other members do not form a healthy quorum",
            Delay::OtherMember(id) => return write!(f, "member {id:x} is repaired first"),
            Delay::Busy => "another member is repaired first",
            Delay::Disagreement => "members have different data, and it is not known which is right",
            Delay::NoSource => "no running member can send its database",
            Delay::Unconfirmed => "no second member has confirmed the database that is available",
            Delay::InDoubt => "its database is corrupt too, or differs from that of another member",
        })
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
