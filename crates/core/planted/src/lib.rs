//! Deliberate faults. Tests turn them on to show that they would find such a bug.
//!
//! Product code asks [`Fault::is_on`], which is false unless a test on the same thread has turned that fault
//! on. Shipped programs are built without debug assertions. There it is always `false`, and the compiler
//! removes the check.
//!
//! What it must not know: any other crate of this project. It is only a list of names.

/// Defines `Fault` from a list of faults with their names.
macro_rules! faults {
    ($($(#[$doc:meta])+ $fault:ident = $name:literal,)+) => {
        /// A deliberate fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fault {
            $($(#[$doc])+ $fault,)+
        }

        impl Fault {
            /// Every fault.
            pub const ALL: &[Fault] = &[$(Fault::$fault,)+];

            /// The name that `cargo xtask sim --mutant` takes.
            pub fn name(self) -> &'static str {
                match self {
                    $(Fault::$fault => $name,)+
                }
            }
        }
    };
}

faults! {
    /// A member that has lost its data continues under its old id.
    RejoinKeepsId = "rejoin-keeps-id",
    /// An empty directory joins a cluster without checking its id.
    RejoinAnyCluster = "rejoin-any-cluster",
    /// A member moves its files aside although the others have no quorum.
    RejoinWithoutQuorum = "rejoin-without-quorum",
    /// A member that an operator has removed joins again once its WAL is corrupt.
    RejoinAfterRemoval = "rejoin-after-removal",
    /// An empty directory bootstraps when no initial member responds.
    GuardTrustsSilence = "guard-trusts-silence",
    /// An empty directory bootstraps after an election, as long as its member has not published itself.
    GuardIgnoresElection = "guard-ignores-election",
    /// A member is replaced for whoever claims its peer URL.
    ReplacesLiveMember = "replaces-live-member",
    /// A voter is replaced while another member is still rejoining.
    ReplacesTwoAtOnce = "replaces-two-at-once",
    /// Members are replaced any number of times per hour.
    ReplacesWithoutLimit = "replaces-without-limit",
    /// A member exits because its files still exist somewhere, although it is then started without them.
    MovedFilesExit = "moved-files-exit",
    /// A failed operation ends a member whose open files are the last copy of the data.
    FailureEndsLastCopy = "failure-ends-last-copy",
    /// A peer that has compacted a member's revision is taken to have its data.
    CompactionProvesData = "compaction-proves-data",
    /// A deleted database is repaired from any healthy peer.
    RepairsFromOtherHistory = "repairs-from-other-history",
    /// A peer that lacks a member's users and roles is taken to have its data.
    UsersUnproven = "users-unproven",
    /// A deleted database is rebuilt although a peer with another history will overwrite it.
    RebuildsBesideOtherHistory = "rebuilds-beside-other-history",
    /// A leader counts its own acknowledgement of an entry before the entry is durable.
    OwnVoteBeforeSync = "own-vote-before-sync",
    /// A follower acknowledges entries before they are durable.
    AckBeforeSync = "answer-before-sync",
    /// Entries are written to the database before the WAL has them.
    DatabaseAheadOfWal = "database-ahead-of-wal",
    /// A request that a former leader has got is proposed again.
    ProposedAgain = "write-applied-twice",
    /// A member appends or passes on a fenced write after its term.
    FenceIgnored = "fenced-write-applied-late",
    /// A write is proposed again although a snapshot may contain it.
    RepeatedAfterSnapshot = "write-repeated-after-snapshot",
    /// A leader hands over by itself right after a transfer.
    LeadershipFlaps = "leadership-flaps",
    /// Lease revokes of a deposed leader go into the log of the next leader.
    RevokePassedOn = "revoke-passed-on",
    /// After a pause, a leader does not check whether it still leads.
    PauseUnnoticed = "pause-unnoticed",
    /// A read joins a read index round that began before the read.
    JoinsRunningRound = "read-joins-round",
    /// The answer to a read index round also confirms the rounds that began after it.
    ConfirmsLaterRounds = "read-confirms-later-rounds",
    /// All read index rounds of a member use the same context.
    ContextReused = "read-context-reused",
    /// The promotion of a learner is not written to the members bucket.
    PromotionNotStored = "promotion-not-stored",
    /// Replaying a log of 3.5 also applies membership changes that were refused.
    ReplayUnchecked = "replay-unchecked",
    /// A replay of the WAL accepts or rejects learners by the current `--max-learners`.
    ReplayUsesCurrentLimit = "replay-uses-current-limit",
    /// Apply refuses a put because this member's own database has reached the quota.
    QuotaDecides = "local-state-decides",
    /// Expired leases are not revoked.
    LeaseNeverEnds = "lease-never-ends",
    /// A new leader gives leases only half of their time to live.
    LeaseEndsEarly = "lease-ends-early",
    /// A snapshot is recorded with a higher index than its database has reached.
    RecordAhead = "record-ahead",
    /// Apply does not check permissions for requests that this member proposed.
    OwnTrusted = "own-requests-trusted",
    /// Permissions on keys in nested transactions are not checked.
    NestedUnchecked = "nested-unchecked",
    /// The permission to read a previous value (`prev_kv`) is not checked.
    PrevKvUnchecked = "prev-kv-unchecked",
    /// A put may attach a key to a lease with keys that the caller may not write.
    LeaseUnchecked = "lease-unchecked",
    /// An identity from before the last change of permissions is still accepted.
    OldIdentity = "auth-old-identity",
    /// A permission check for a range looks only at the first key.
    EndIgnored = "auth-range-end-ignored",
    /// A change of a role does not reach users who already have the role.
    RightsKept = "auth-rights-kept",
    /// The auth revision is not written to its bucket.
    AuthRevisionLost = "auth-revision-not-stored",
    /// With auth enabled, a leader's lease revokes carry no identity.
    RevokesOfNobody = "auth-revokes-of-nobody",
    /// A membership change is applied and answered, but not passed to raft.
    RaftNotTold = "raft-not-told",
    /// A sole voter acts as leader of a term that is not durable yet.
    TermBeforeSync = "term-before-sync",
    /// A member that still hears the leader votes for one that does not.
    LoneComplainer = "lone-complainer",
    /// One member with a full disk stops the writes of the whole cluster.
    FullDiskStopsAll = "full-disk-stops-all",
    /// A member takes a NOSPACE alarm that an operator raised for its own, and clears it.
    OperatorAlarmCleared = "operator-alarm-cleared",
    /// A member takes a NOSPACE alarm that it finds in its database for its own, and clears it.
    FoundAlarmCleared = "found-alarm-cleared",
    /// A leader appends a member's request to clear its alarm after an operator has raised that alarm.
    StaleDisarmAppended = "stale-disarm-appended",
    /// A member never clears its own quota alarm.
    OwnAlarmStays = "own-alarm-stays",
    /// Compaction under pressure stops during a NOSPACE alarm, as kube-apiserver's does.
    AlarmStopsCompaction = "alarm-stops-compaction",
    /// Compaction under pressure ignores the minimum history.
    MinHistoryIgnored = "min-history-ignored",
    /// Compaction under pressure discards history although that cannot free enough.
    FutileCompaction = "futile-compaction",
    /// Compaction under pressure discards all history instead of the oldest part.
    GreedyCompaction = "greedy-compaction",
    /// Compaction under pressure runs although it is not enabled.
    CompactionUnasked = "compaction-unasked",
    /// The consistent index is not written in the same batch as the data that it describes.
    IndexApart = "index-apart",
    /// Defragmentation forgets that the consistent index has changed.
    IndexLostInMove = "index-lost-in-move",
    /// A progress notification overtakes events.
    ProgressOvertakes = "progress-overtakes",
    /// When the store is replaced by a snapshot, watchers count as up to date and miss the events in between.
    KeptAcrossRestore = "kept-across-restore",
    /// A watcher that is behind gets the last revision of a catch-up step twice.
    EventsTwice = "events-twice",
    /// The watchers of a full stream skip the events that they have not been sent yet.
    VictimsDropped = "victims-dropped",
    /// At start, the current revision is derived only from the puts that are left.
    RevisionFromRecords = "revision-from-records",
    /// Compaction removes a tombstone whose revision is the compact revision itself.
    TombstoneRemoved = "tombstone-removed",
    /// A transaction sees how far this member has physically compacted its store.
    TxnSeesProgress = "txn-sees-progress",
    /// A watcher with a start revision in the future gets earlier events.
    FutureStartIgnored = "future-start-ignored",
    /// A watcher without a start revision loses its option `prev_kv`.
    PrevKvMissing = "prev-kv-missing",
    /// A batch that did not fit on the disk loses everything but its changes of keys.
    SideLost = "full-disk-side-lost",
    /// A batch that did not fit on the disk is lost.
    BatchLost = "full-disk-batch-lost",
    /// A sync of the log does nothing.
    SyncSkipped = "sync-skipped",
    /// A new log segment begins before the end of the previous one is durable.
    CutUnsynced = "cut-unsynced",
    /// A full disk ends the process when the log has to grow.
    NoRoomIsFatal = "full-disk-ends-process",
    /// A membership change that was passed on while another one waits to be applied is lost.
    SecondChangeLost = "second-change-lost",
    /// A membership change counts a voter as running if it has responded within two election timeouts.
    RecentResponseCounts = "change-trusts-recent-response",
    /// A membership change counts a voter that has responded since the request, although it has stored nothing.
    ResponseCounts = "change-trusts-response",
    /// A founder does not complete founding entries that a power cut left in part.
    FoundingInPart = "founding-in-part",
    /// Permissions on one key keep the order in which they were granted, however many there are.
    GrantsInOrder = "grants-in-order",
    /// A repair keeps the member's identity although its WAL has lost records.
    RepairTrustsWal = "repair-trusts-wal",
    /// A repair installs a database that is ahead of the WAL without a snapshot record.
    RepairAheadOfWal = "repair-ahead-of-wal",
    /// A repair raises the commit index, but not the term.
    RepairKeepsOldTerm = "repair-keeps-old-term",
    /// A repair takes term and vote from the peer.
    RepairForgetsVote = "repair-forgets-vote",
    /// A corrupt member stops although the others need it for a quorum.
    QuarantineWithoutQuorum = "quarantine-without-quorum",
    /// A repair copies the database of a peer without comparing it with the others.
    RepairCopiesAnyPeer = "repair-spreads-wrong-data",
    /// A repair replaces a valid database that an operator has put in place.
    RepairDiscardsRestore = "repair-undoes-restore",
    /// A member whose data differs from the others' rebuilds its database from its own WAL.
    OutvotedRebuilds = "outvoted-rebuilds-same-data",
    /// A start accepts pages that do not match their checksums.
    ChecksumsIgnored = "checksums-ignored",
    /// A member takes its data for corrupt if any one voter has another hash.
    OneMismatchDecides = "one-mismatch-decides",
    /// A commit writes its meta page before its data pages are durable.
    SkipDataSync = "db-data-unsynced",
    /// Freed pages are reused before the state that freed them is durable.
    ReuseEarly = "db-reused-early",
    /// Pages are reused while a reader still needs them.
    IgnorePins = "db-pins-ignored",
    /// Opening the database relies on data that is only in the page cache.
    SkipOpenSync = "db-open-unsynced",
    /// The end of the database file is cut off while its pages are still in use.
    CutEarly = "db-cut-early",
    /// Each commit forgets one of the pages that it has freed.
    LosePages = "db-pages-lost",
    /// Checksums are enforced although the database has changed since they were recorded.
    StaleChecksumsEnforced = "db-stale-checksums-enforced",
    /// Checksums that were computed from whatever was on disk are trusted.
    RescanTrusted = "db-rescan-trusted",
    /// A commit copies a page that was verified earlier without verifying it again.
    CopyUnverified = "db-copied-unverified",
    /// The pages of a snapshot are sent without being verified.
    SendUnverified = "db-sent-unverified",
    /// Corruption of a page that is no longer in use is reported.
    FreePagesVerified = "db-free-pages-verified",
    /// The index checkpoint is used for a leaf that has been rewritten in the same place.
    StaleSummaryUsed = "db-stale-summary-used",
    /// A backup links a file without checking that the cluster holds the previous token.
    TokenUnchecked = "backup-token-unchecked",
    /// A backup grants a token before it has received the data of the file.
    TokenGrantedEarly = "backup-token-granted-early",
    /// A backup revokes the previous token before the next link is durable.
    TokenRevokedEarly = "backup-token-revoked-early",
    /// A restored cluster keeps the token of the backup.
    TokenSurvivesRestore = "backup-token-survives-restore",
    /// A backup links a file although the grant may have reached another process than the one that sent the data.
    ConnectionUnconfirmed = "backup-connection-unconfirmed",
}

#[cfg(debug_assertions)]
thread_local! {
    static CHOSEN: std::cell::Cell<Option<Fault>> = const { std::cell::Cell::new(None) };
}

impl Fault {
    /// Whether this fault is turned on for the current thread.
    #[cfg(debug_assertions)]
    pub fn is_on(self) -> bool {
        CHOSEN.get() == Some(self)
    }

    /// Always `false`: shipped programs have no deliberate faults.
    #[cfg(not(debug_assertions))]
    #[expect(clippy::unused_self, reason = "the other one looks")]
    pub const fn is_on(self) -> bool {
        false
    }
}

/// Turns one fault on for this thread, and all others off.
///
/// # Panics
/// In a build without debug assertions, which has no faults.
#[cfg_attr(not(debug_assertions), expect(unused_variables, reason = "there is nothing to choose"))]
pub fn choose(fault: Option<Fault>) {
    #[cfg(debug_assertions)]
    CHOSEN.set(fault);
    #[cfg(not(debug_assertions))]
    panic!("this build has no planted faults");
}

/// The fault that is on for this thread.
pub fn chosen() -> Option<Fault> {
    Fault::ALL.iter().copied().find(|fault| fault.is_on())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the question is what another thread sees")]
    fn one_fault_at_a_time_and_only_on_this_thread() {
        assert_eq!(chosen(), None);
        choose(Some(Fault::SyncSkipped));
        assert_eq!(chosen(), Some(Fault::SyncSkipped));
        assert!(std::thread::spawn(|| !Fault::SyncSkipped.is_on()).join().unwrap());
        choose(None);
        assert_eq!(chosen(), None);
    }

    #[test]
    fn names_are_unique() {
        let names: BTreeSet<&str> = Fault::ALL.iter().map(|fault| fault.name()).collect();
        assert_eq!(names.len(), Fault::ALL.len());
    }
}
