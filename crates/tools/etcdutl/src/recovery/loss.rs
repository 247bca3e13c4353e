//! What a repair loses, or cannot prove that it keeps.

use std::collections::BTreeSet;
use std::fmt;

use mvcc::schema::Bucket;

/// At most this many ranges are listed in one message.
const RANGES_SHOWN: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Ranges of raft indexes that are in neither the base nor the WAL.
    Entries(Vec<(u64, u64)>),
    /// The number of conditional transactions after a gap.
    Transactions(u64),
    /// The number of entries after a gap, when the user wants none of them.
    AfterGap(u64),
    /// The number of writes after a gap that failed in the replay.
    Rejected(u64),
    /// The end of the WAL is lost or may be.
    Tail,
    RestoredKeys,
    /// The database was copied into the directory, so its data is in no entry.
    CopiedKeys,
    /// The database had the keys of the WAL, but with other values.
    OtherValues,
    /// No repair carries the v2 store over.
    V2Data,
    /// Ranges of revisions whose records are unreadable.
    Revisions(Vec<(i64, i64)>),
    /// Unreadable pages before the compact revision, where gaps between revisions are normal.
    CompactedPages,
    NewestPages {
        revision: i64,
    },
    /// Records of a small bucket, by the name that users know them by.
    Records(&'static str),
    UnverifiedPages,
    /// Keys with a record in a page that is kept although it fails its checksum. All are listed, because the user must
    /// check each; the search for such pages has a limit.
    SuspectKeys {
        keys: BTreeSet<Vec<u8>>,
        is_partial: bool,
    },
    /// The member's ids, term, vote or view of the membership cannot be proven.
    RaftState,
    /// The other members are given up.
    Quorum,
    /// Authentication is off in the result, and may have been enabled by something that is lost.
    AuthUnknown,
    /// Authentication was on, and the root user is lost.
    AuthDisabled,
}

impl Loss {
    /// `None` for a bucket that a new cluster fills anew.
    pub(super) fn of_bucket(bucket: Bucket) -> Option<Loss> {
        match bucket {
            Bucket::Lease => Some(Loss::Records("leases")),
            Bucket::AuthUsers => Some(Loss::Records("users")),
            Bucket::AuthRoles => Some(Loss::Records("roles")),
            _ => None,
        }
    }
}

fn ranges<T: fmt::Display + PartialEq>(ranges: &[(T, T)]) -> String {
    let show =
        |(first, last): &(T, T)| if first == last { first.to_string() } else { format!("{first} to {last}") };
    let mut shown: Vec<String> = ranges.iter().take(RANGES_SHOWN).map(show).collect();
    if ranges.len() > RANGES_SHOWN {
        shown.push(format!("and {} more ranges", ranges.len() - RANGES_SHOWN));
    }
    shown.join(", ")
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const EFFECT: &str =
            "the keys that they changed are missing or outdated, and deleted keys may reappear";
        match self {
            Loss::Entries(gaps) => write!(f, "the raft entries at index {}: {EFFECT}", ranges(gaps)),
            Loss::Transactions(count) => {
                write!(f, "{count} later transactions, because their conditions may depend on the lost entries")
            }
            Loss::AfterGap(count) => write!(f, "{count} later entries, because of --stop-at-gap"),
            Loss::Rejected(count) => {
                write!(f, "up to {count} later writes, which fail without a lease, key or permission that is lost")
            }
            Loss::Tail => f.write_str(
                "any newer write; the end of the WAL is missing, so the files cannot show whether there was one",
            ),
            Loss::RestoredKeys => {
                f.write_str("all keys, users and leases of the snapshot from which this cluster was restored")
            }
            Loss::CopiedKeys => {
                f.write_str("all keys, users and leases of a database that was copied into this directory")
            }
            Loss::OtherValues => f.write_str(
                "values, passwords or permissions in which the database differed from the WAL, because it was \
                 corrupt or was copied into this directory",
            ),
            Loss::V2Data => f.write_str("all keys and users of the v2 API"),
            Loss::Revisions(gaps) => write!(f, "revisions {}, which are in unreadable pages: {EFFECT}", ranges(gaps)),
            Loss::CompactedPages => f.write_str(
                "keys in unreadable pages that were last changed before the last compaction; keys that were deleted \
                 before it may reappear",
            ),
            Loss::NewestPages { revision } => {
                write!(f, "any change after revision {revision} that was only in an unreadable page")
            }
            Loss::Records(what) => write!(f, "the {what} that are in unreadable pages"),
            Loss::UnverifiedPages => f.write_str(
                "possibly the correct keys and values in a corrupt page that is still readable: it is kept as it is, except \
                 where the WAL still has the original. Prefer a backup if you have one",
            ),
            Loss::SuspectKeys { keys, is_partial } => write!(
                f,
                "possibly the correct names or values of these keys, which are in pages that fail their checksums; \
                 check them after the repair: {}{}",
                keys.iter().map(|key| gotext::quote(key)).collect::<Vec<_>>().join(", "),
                if *is_partial { ", and the keys of further corrupt pages" } else { "" }
            ),
            Loss::RaftState => f.write_str("the member's raft state (its ids, vote or membership), but no keys"),
            Loss::Quorum => f.write_str("any write that only the other members had received"),
            Loss::AuthUnknown => f.write_str(
                "authentication, if it was enabled by a write that cannot be recovered; it is off in the recovered data",
            ),
            Loss::AuthDisabled => f.write_str(
                "AUTHENTICATION: it was enabled, but the root user is lost. The repaired member accepts every client \
                 until you create the users and enable authentication again",
            ),
        }
    }
}
