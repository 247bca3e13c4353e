//! Work on the database file: batches of applied changes, snapshots and compaction steps.

use std::sync::Arc;

use api::raftpb;
use mvcc::{CompactionProgress, Revision, Store};
use planted::Fault;

use super::{Absence, Commit, Effect, Error, FileState, Member, ReadAhead, Report};
use crate::limits::FLUSH_BYTES;
use crate::membership::Cluster;
use crate::now::{MILLISECOND, Now};
use crate::snapshot::{self, LocalSnapshot};

/// The database file, and the work that waits for it.
#[derive(Debug)]
pub(super) struct File {
    pub(super) sizes: bolt::Sizes,
    /// Since when changes have been waiting to be committed.
    pub(super) unflushed_since: Option<u64>,
    /// The batch that is being written.
    pub(super) out: Option<BatchOut>,
    /// That batch, while it has entries that the WAL does not have yet. The file must never get ahead of the WAL.
    pub(super) deferred: Option<Commit>,
    /// Somebody waits until the file holds everything up to this index.
    pub(super) wanted: Option<u64>,
    /// Snapshot messages to followers that need the database. They are sent once a batch with everything
    /// applied is in the file.
    pub(super) building: Vec<raftpb::Message>,
    pub(super) snapshot: SnapshotStep,
    /// Index of the newest snapshot in the log; 0 before the first.
    pub(super) snapshot_index: u64,
    /// Index and term of the last entry in the file.
    pub(super) at: (u64, u64),
}

/// What will be true of the file once the batch under way is committed.
#[derive(Debug)]
pub(super) struct BatchOut {
    at: (u64, u64),
    cluster: Arc<Cluster>,
    has_changes: bool,
    is_forced: bool,
    pub(super) building: Vec<raftpb::Message>,
    /// Revision of a compaction that is complete with this batch.
    pub(super) compacted: Option<i64>,
}

/// The progress of a snapshot on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SnapshotStep {
    /// No snapshot is under way.
    None,
    /// A snapshot is due: everything applied must first be in the file, durably.
    Due,
    /// The batch that the snapshot needs is being written.
    Committing,
    /// The snapshot is being recorded in the log.
    Recording,
}

/// How long a compaction pauses after each step.
#[derive(Clone, Copy, Debug)]
pub enum Pause {
    /// This many nanoseconds, whether or not there is other work.
    Always(u64),
    /// In proportion to the step while there is other work, but at most this many nanoseconds.
    WhenBusy(u64),
}

/// While there is other work, the pause after a compaction step is this many times as long as the step.
const PAUSE_SHARE: u64 = 24;
/// The pause after a step while there is no other work.
const PAUSE_AT_REST: u64 = MILLISECOND / 10;
/// How long a step is postponed while the file is behind or being replaced.
const PAUSE_BEHIND: u64 = 10 * MILLISECOND;
/// A compaction pauses while this many of its deletions wait for a batch, because each batch sorts all of them.
const GATHERED_DELETES_MAX: usize = 1 << 15;

/// The state of the running compaction.
#[derive(Debug)]
pub(super) struct Compaction {
    /// When the next step is due; `None` if there is none, or while it waits for [`ReadAhead`].
    pub(super) due: Option<u64>,
    /// A compaction that is complete in memory. It is reported once a batch with all of it is in the file.
    pub(super) ended: Option<i64>,
    /// Which records the next steps will find in memory.
    ahead: Ahead,
    /// The applied index at the last step.
    applied: u64,
}

/// How far the file has been read ahead of a compaction.
///
/// A compaction that computes a hash reads all old records. Those written long ago may no longer be in
/// memory, and reading them page by page would make the member wait for the disk and take no requests
/// meanwhile. So another thread touches each piece first, and the compaction steps wait for that.
/// Without a hash, the commit of the deletions would wait for the disk instead, and writes would queue behind it.
#[derive(Clone, Copy, Debug)]
enum Ahead {
    Nothing,
    /// A piece is being read; the next step waits for it.
    Asked,
    /// Everything before this record is in memory.
    To(Revision),
    /// Everything to the end is in memory.
    All,
}

impl File {
    pub(super) fn new(at: (u64, u64), sizes: bolt::Sizes, snapshot_index: u64) -> File {
        File {
            sizes,
            unflushed_since: None,
            out: None,
            deferred: None,
            wanted: None,
            building: Vec::new(),
            snapshot: SnapshotStep::None,
            snapshot_index,
            at,
        }
    }

    pub(super) fn snapshot_saved(&mut self, index: u64) {
        self.snapshot = SnapshotStep::None;
        self.snapshot_index = index;
    }
}

impl Compaction {
    pub(super) fn new(store: &Store) -> Compaction {
        let due = store.is_compacting().then_some(0);
        Compaction { due, ended: None, ahead: Ahead::Nothing, applied: 0 }
    }
}

impl Member {
    pub(super) fn snapshot_due(&mut self, applied: u64) {
        if self.file.snapshot == SnapshotStep::None {
            self.file.snapshot = SnapshotStep::Due;
            let newest = self.file.snapshot_index;
            self.report(Report::SnapshotDue { applied, newest });
        }
    }

    /// When the gathered changes must go into the file.
    pub(super) fn flush_due(&self) -> u64 {
        match self.file.unflushed_since {
            Some(since) if self.file.out.is_none() && !self.is_installing => {
                (since + self.settings.batch_interval_ns).max(self.room.retry_at().unwrap_or(0))
            }
            _ => u64::MAX,
        }
    }

    /// Hands the gathered changes to the writer of the file, if they are due or somebody waits for them.
    pub fn flush(&mut self, now: Now) {
        if self.file.out.is_some() {
            return self.look_for_room();
        }
        if self.is_installing || self.room.retry_at().is_some_and(|at| now.mono_ns < at) {
            return;
        }
        let store = self.applier.store();
        let is_due = self.file.unflushed_since.is_some_and(|since| {
            now.mono_ns >= since + self.settings.batch_interval_ns
                || store.unflushed_bytes() >= FLUSH_BYTES.min(self.unflushed_max())
                || store.unflushed_ops() as u64 >= self.settings.batch_ops
                || store.gathered_deletes() >= GATHERED_DELETES_MAX
        });
        // What is sent to a follower must be durable here first.
        let force = self.file.snapshot == SnapshotStep::Due || !self.file.building.is_empty();
        if is_due || force || self.is_awaited() {
            self.hand_batch(now, force);
        }
    }

    /// Whether somebody waits for the file to hold what is applied.
    fn is_awaited(&self) -> bool {
        self.file.wanted.is_some() || self.compaction.ended.is_some() || !self.file.building.is_empty()
    }

    /// Hands over everything, durably, before the process ends. Wait for the answer before closing the file.
    pub fn flush_all(&mut self, now: Now) {
        if self.file.out.is_none() {
            self.hand_batch(now, true);
        }
    }

    /// Whether a batch is being written.
    pub fn is_flushing(&self) -> bool {
        self.file.out.is_some() && self.file.deferred.is_none()
    }

    /// Makes a batch of the gathered changes. With `force` the commit must be durable and record the
    /// consistent index, even if nothing else has changed.
    ///
    /// Does nothing while a received database replaces the present one: the batch would be written after the
    /// exchange and put old state into the new file.
    pub(super) fn hand_batch(&mut self, now: Now, force: bool) {
        if self.is_installing {
            return;
        }
        self.room.begin(now.mono_ns);
        let is_awaited = force || self.is_awaited();
        let store = self.applier.store_mut();
        // Whoever waits relies on the consistent index in the file, so it is written even if no key has
        // changed.
        let mut batch = if is_awaited || store.has_changes() { store.freeze_pending() } else { None };
        // Some deletions of a compaction may be left for a later batch.
        let is_whole = store.unflushed_ops() == 0;
        self.file.unflushed_since = (!is_whole).then_some(now.mono_ns);
        if batch.is_none() && !is_awaited {
            return;
        }
        if let Some(batch) = &mut batch {
            let reserve = batch.reserve_mut();
            *reserve = self.room.admit(*reserve);
        }
        if self.file.snapshot == SnapshotStep::Due && force {
            self.file.snapshot = SnapshotStep::Committing;
        }
        let has_changes = batch.is_some();
        let commit = Commit::new(batch, force, self.applier.applied().0, self.applier.cluster().clone());
        self.file.out = Some(BatchOut {
            at: self.applier.applied(),
            cluster: self.applier.cluster().clone(),
            has_changes,
            is_forced: commit.is_forced(),
            building: std::mem::take(&mut self.file.building),
            compacted: self.compaction.ended.take_if(|_| is_whole),
        });
        self.is_dirty = true;
        self.store_alarm_record();
        self.file.deferred = Some(commit);
        self.release_batch();
    }

    /// Hands the batch to the writer of the file, once the WAL has all of its entries.
    pub(super) fn release_batch(&mut self) {
        // The WAL of a member whose files are lost may never advance, and a snapshot must have every committed entry.
        let is_rescue = self.file.wanted.is_some() && self.absence() == Some(Absence::FilesLost);
        let durable =
            if is_rescue || Fault::DatabaseAheadOfWal.is_on() { u64::MAX } else { self.node.durable() };
        if let Some(commit) = self.file.deferred.take_if(|commit| commit.index() <= durable) {
            self.effects.push(Effect::Commit(commit));
        }
    }

    /// The batch under way has been committed.
    pub(super) fn committed(&mut self, file: FileState) {
        let out = self.file.out.take().expect("an answer has a batch");
        let FileState { view, sizes } = file;
        let store = self.applier.store_mut();
        if out.has_changes {
            store.committed(view.clone());
            self.batch_fitted();
        } else {
            store.moved(view.clone());
        }
        self.is_dirty = true;
        self.file.sizes = sizes;
        self.file.at = out.at;
        if let Some(revision) = out.compacted {
            self.effects.push(Effect::Compacted(revision));
        }
        let (index, term) = out.at;
        if self.file.wanted.is_some() {
            self.file.wanted = self.file.wanted.filter(|wanted| *wanted > index);
            self.effects.push(Effect::InFile(index, view.clone()));
        }
        for mut message in out.building {
            // The pinned view keeps this state of the file readable until it has been sent.
            message.snapshot = Some(snapshot::contents(&out.cluster, index, term));
            self.effects.push(Effect::SendDatabase(message, view.clone()));
        }
        if self.file.snapshot == SnapshotStep::Committing && out.is_forced {
            self.file.snapshot = SnapshotStep::Recording;
            self.effects.push(Effect::Record(Box::new(LocalSnapshot::new(&out.cluster, index, term))));
        }
    }

    /// Takes one bounded step of a compaction, if it is due. After a step, call [`Member::compacted`].
    pub fn compact(&mut self, now: Now) -> Result<Option<CompactionProgress>, Error> {
        let is_due = self.compaction.due.is_some_and(|due| due <= now.mono_ns);
        if !is_due {
            return Ok(None);
        }
        if self.is_installing || self.is_behind() || self.awaits_deletes() {
            self.compaction.due = Some(now.mono_ns + PAUSE_BEHIND);
            return Ok(None);
        }
        if !self.is_read_ahead() {
            return Ok(None);
        }
        let step = self.settings.compaction_step;
        let end = if let Ahead::To(end) = self.compaction.ahead { Some(end) } else { None };
        let progress = self.applier.store_mut().compaction_step_before(step, end).map_err(Error::Compact)?;
        if let CompactionProgress::Finished(revision) = progress {
            self.compaction.ended = Some(revision);
        }
        self.is_dirty = true;
        self.file.unflushed_since.get_or_insert(now.mono_ns);
        Ok(Some(progress))
    }

    /// Whether the compaction must let its deletions, or those of the one before it, reach the file. On a full disk it
    /// continues, because it may make the batch smaller.
    fn awaits_deletes(&self) -> bool {
        let deletes = self.applier.store().gathered_deletes();
        let is_due = deletes >= GATHERED_DELETES_MAX || (deletes > 0 && self.compaction.ended.is_some());
        is_due && self.room.retry_at().is_none()
    }

    /// Schedules the next step of a compaction after one that took `took_ns`.
    ///
    /// Go pauses because a step holds a lock. Ours holds none and only takes a turn. So the next step comes
    /// almost at once when nothing else waits, and takes a small share of the time when something does.
    pub fn compacted(&mut self, now: Now, took_ns: u64) {
        let applied = self.applier.applied().0;
        let is_busy = std::mem::replace(&mut self.compaction.applied, applied) != applied;
        let pause = match self.settings.compaction_pause {
            Pause::Always(pause) => pause,
            Pause::WhenBusy(most) if is_busy => (took_ns * PAUSE_SHARE).min(most),
            Pause::WhenBusy(_) => PAUSE_AT_REST,
        };
        self.compaction.due = self.applier.store().is_compacting().then_some(now.mono_ns + pause);
    }

    /// Whether the next step of the compaction will find its records in memory; if not, requests a
    /// read-ahead.
    fn is_read_ahead(&mut self) -> bool {
        let Some(from) = self.applier.store().compaction_reads_from() else {
            self.compaction.ahead = Ahead::Nothing;
            return true;
        };
        match self.compaction.ahead {
            Ahead::All => return true,
            Ahead::To(to) if from < to => return true,
            Ahead::Asked => {}
            Ahead::Nothing | Ahead::To(_) => {
                self.compaction.ahead = Ahead::Asked;
                self.effects.push(Effect::ReadAhead(ReadAhead { view: self.applier.store().view(), from }));
            }
        }
        // [`Member::read_ahead`] sets it again. A compaction that was scheduled in the meantime waits for
        // that, too.
        self.compaction.due = None;
        false
    }

    /// The requested records are in memory, so the compaction goes on. If they are evicted again before the
    /// step, or a received database has replaced the file, the step waits for the disk.
    pub(super) fn read_ahead(&mut self, now: Now, to: Option<Revision>) {
        self.compaction.ahead = to.map_or(Ahead::All, Ahead::To);
        self.compaction.due = Some(now.mono_ns);
    }
}
