//! What a member keeps only while it leads. It is made anew for each term that the member wins, and dropped with the
//! leadership, so that nothing of one term counts in another.

use std::collections::BTreeMap;

use raft::eraftpb;

/// The state of a leader in its term.
#[derive(Debug)]
pub(super) struct Leading {
    /// Index of the first entry of the term. If all others left since then, that of the last entry that they may
    /// know to be committed.
    pub(super) first_of_term: u64,
    /// Whether an entry of the term has been committed, and what waited for that has been started again.
    pub(super) has_committed: bool,
    /// Read index requests of followers that came before that commit.
    pub(super) early_reads: Vec<eraftpb::Message>,
    /// The entry that removes this leader from the cluster is in its log and has not been applied yet.
    pub(super) is_leaving: bool,
    /// When this leader noticed a pause, as long as it has not confirmed since then that it still leads.
    pub(super) unconfirmed_since_ns: Option<u64>,
    /// Followers that get a snapshot, or go on from one. They need the entries that come after it.
    pub(super) catching_up: BTreeMap<u64, CatchUp>,
    /// More leases have expired than one batch revokes. The next one follows once this index is applied.
    pub(super) next_revokes_at: Option<u64>,
}

/// A follower that gets a snapshot, or goes on from one.
#[derive(Debug)]
pub(super) struct CatchUp {
    /// The last entry that it has, or will have with the snapshot.
    pub(super) has: u64,
    /// Until when later entries are kept if it makes no progress.
    pub(super) until_ns: u64,
}

impl Leading {
    pub(super) fn new(first_of_term: u64, is_leaving: bool) -> Leading {
        Leading {
            first_of_term,
            has_committed: false,
            early_reads: Vec::new(),
            is_leaving,
            unconfirmed_since_ns: None,
            catching_up: BTreeMap::new(),
            next_revokes_at: None,
        }
    }
}
