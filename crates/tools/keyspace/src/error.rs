//! Why keys cannot be read or written, and what the user can do about it.

use std::fmt;

use api::ErrorCode;
use cli::Exit;

use crate::cluster::is_too_large;
use crate::export;
use crate::revisions::Revisions;
use crate::undo::Obstacle;

/// An error of this crate.
#[derive(Debug)]
pub enum Error {
    /// A read from the cluster failed.
    Cluster(client::Error),
    /// The comparison that precedes writes failed.
    Compare(client::Error),
    /// A write failed. Earlier ones have taken effect.
    Write(client::Error),
    /// A snapshot cannot be read, as described.
    Database(String),
    /// A temporary file cannot be used.
    Scratch(std::io::Error),
    /// The file with this name is not a valid export.
    Export(String, export::Problem),
    /// A snapshot does not have the requested revision, but only these.
    RevisionOutside(std::ops::RangeInclusive<i64>),
    /// The cluster and a backup disagree about what happened to a key at this revision.
    Diverged(i64),
    /// A plan may not fit into the quota. All are in bytes.
    Quota {
        /// What its keys take.
        needed: u64,
        /// That of the fullest database.
        size: u64,
        /// That database's quota.
        quota: u64,
    },
    /// An undo is not possible.
    Undo(Obstacle),
    /// An undo has restored keys, but these revisions were compacted before it had searched them for later deletions.
    Unchecked(Revisions),
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Error {
        Error::Cluster(error)
    }
}

impl From<Exit> for Error {
    fn from(exit: Exit) -> Error {
        Error::Database(exit.message.unwrap_or_default())
    }
}

impl From<Error> for Exit {
    fn from(error: Error) -> Exit {
        Exit::error(error)
    }
}

impl std::error::Error for Error {}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Cluster(error) if error.is(ErrorCode::Compacted) => write!(
                f,
                "{error}. Only a snapshot or backup from before the compaction has that revision. To read the \
                 current keys undisturbed by compactions, run etcdctl snapshot save, and use --snapshot without --rev"
            ),
            Error::Cluster(error) if is_too_large(error) => write!(f, "{error}. Increase --max-recv-bytes"),
            Error::Cluster(error) => write!(f, "{error}{}", advice(error, "read these keys")),
            Error::Compare(error) => write!(
                f,
                "cannot read from the cluster, and nothing was changed: {error}{}",
                advice(error, WRITE_ACCESS)
            ),
            Error::Write(error) => write!(f, "{error}{}", advice(error, WRITE_ACCESS)),
            Error::Database(text) => f.write_str(text),
            Error::Scratch(error) => write!(
                f,
                "cannot use a temporary file in {}: {}. Set TMPDIR to a directory with more free space",
                std::env::temp_dir().display(),
                gotext::os_words(error)
            ),
            Error::Export(name, problem) => write!(f, "{name}: {problem}"),
            Error::RevisionOutside(range) => {
                write!(f, "the snapshot has only revisions {} to {}", range.start(), range.end())
            }
            Error::Quota { needed, size, quota } => {
                let [needed, size, quota] = [*needed, *size, *quota].map(gotext::quantity::bytes);
                write!(
                    f,
                    "nothing was changed: the keys need about {needed}, and the database already takes {size} of its \
                     quota of {quota}. At the quota, the cluster rejects all writes. Release free space with etcdctl \
                     defrag --cluster, raise --quota-backend-bytes, or select fewer keys with --prefix"
                )
            }
            Error::Undo(obstacle) => write!(f, "nothing was changed: {obstacle}"),
            Error::Unchecked(revisions) => write!(
                f,
                "the keys were written, but the cluster compacted revisions {revisions} before the undo had checked \
                 them. If another client created and deleted a restored key in them, delete that key again"
            ),
            Error::Diverged(revision) => write!(
                f,
                "the backup and the cluster differ at revision {revision}, so they have different histories. \
                 Select another --timeline, or omit --backup"
            ),
        }
    }
}

const WRITE_ACCESS: &str = "read and write the prefix";

/// A sentence to append to an error.
fn advice(error: &client::Error, access: &str) -> String {
    if error.is(ErrorCode::UserEmpty) || error.is(ErrorCode::PermissionDenied) {
        format!(". Use --user with a user who may {access}")
    } else if error.is(ErrorCode::NoSpace) {
        ". Free space first; etcdctl doctor shows how".to_owned()
    } else if *error == client::Error::DeadlineExceeded {
        ". Check --endpoints and the cluster's health, or increase --command-timeout".to_owned()
    } else {
        String::new()
    }
}
