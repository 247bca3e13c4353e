//! Simulates the log thread: jobs are written when they begin, and synced when their time is over. As in the
//! process, the batches that have gathered meanwhile share one sync.

use etcdserver::effect::{Append, RaftInput};
use etcdserver::now::MILLISECOND;
use etcdserver::{Now, member, snapshot};

use super::{Counted, Died, Input, Local, Out, Running, commit, last_of};
use crate::model::Model;

/// How long to wait before a job that found no room is tried again.
pub(crate) const RETRY_NS: u64 = 500 * MILLISECOND;
/// Log segments and snapshot files that are kept, as by etcd's flags.
const FILES_KEPT: usize = 5;

/// A job for the log thread.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every job is an append")]
pub(crate) enum LogJob {
    Append(Append),
    Snapshot(Local),
}

impl LogJob {
    /// A batch of entries, which may share a sync with others.
    fn batch(&self) -> Option<&Append> {
        match self {
            LogJob::Append(append) if append.snapshot.is_none() => Some(append),
            _ => None,
        }
    }

    /// Whether nobody may rely on it before a sync.
    fn needs_sync(&self) -> bool {
        self.batch().is_none_or(|append| append.must_sync || !append.entries.is_empty())
    }
}

impl Running {
    pub(super) fn push_log(&mut self, job: LogJob, out: &mut Vec<Out>) {
        self.log_jobs.push_back(job);
        if self.log_now.is_empty() {
            out.push(Out::Log);
        }
    }

    /// Begins the next jobs, if none are under way: one, or several batches. Returns whether they need a sync;
    /// `None` if there is nothing to do, or no room for the next job, which then stays the next one.
    pub(crate) fn begin_log(&mut self, now: Now) -> Result<Option<bool>, Died> {
        if !self.log_now.is_empty() || self.log_waits {
            return Ok(None);
        }
        if let Some((_, local)) = self.postponed.take_if(|(due, _)| *due <= now.mono_ns) {
            self.log_jobs.push_back(LogJob::Snapshot(local));
        }
        while let Some(job) = self.log_jobs.pop_front() {
            let is_first = self.log_now.is_empty();
            let Some(append) = job.batch() else {
                if is_first {
                    self.log_now.push(job);
                } else {
                    self.log_jobs.push_front(job);
                }
                break;
            };
            // A power cut may leave any part of these entries in place of those that they replace.
            let first = append.entries.first().map_or(u64::MAX, |entry| entry.index);
            self.promise.last = self.promise.last.map(|last| last.min((first - 1, 0)));
            match self.wal.write(&append.entries, append.hard_state.as_ref()) {
                Ok(_) => self.log_now.push(job),
                Err(wal::Error::NoSpace(_)) if is_first => {
                    self.wait_for_room(job);
                    break;
                }
                Err(wal::Error::NoSpace(_)) => {
                    // What comes before it need not wait.
                    self.log_jobs.push_front(job);
                    break;
                }
                Err(error) => return Err(error.into()),
            }
            if self.wal.is_full() {
                break;
            }
        }
        Ok((!self.log_now.is_empty()).then(|| self.log_now.iter().any(LogJob::needs_sync)))
    }

    /// Index of the first entry that is not durable yet.
    pub(super) fn first_unwritten(&self) -> u64 {
        let first = |job: &LogJob| match job {
            LogJob::Append(append) => append.entries.first().map(|entry| entry.index),
            LogJob::Snapshot(_) => None,
        };
        self.log_now.iter().chain(&self.log_jobs).filter_map(first).min().unwrap_or(u64::MAX)
    }

    /// Whether a snapshot from the leader is being recorded, or its database about to replace the present one.
    pub(crate) fn takes_over(&self) -> bool {
        let is_recorded =
            matches!(self.log_now.first(), Some(LogJob::Append(append)) if append.snapshot.is_some());
        is_recorded || matches!(self.file_jobs.front(), Some(commit::Job::Install { .. }))
    }

    fn no_room_for(&mut self, what: &str) {
        self.inbox.push_back(Input::Member(member::Input::DiskFull(what.to_owned())));
    }

    /// Puts a job back that found no room. Later ones cannot be written before it, and it is tried again
    /// after a while.
    fn wait_for_room(&mut self, job: LogJob) {
        self.no_room_for("the log");
        self.log_jobs.push_front(job);
        self.log_waits = true;
    }

    /// The time of the jobs under way is over.
    pub(crate) fn finish_log(
        &mut self,
        now: Now,
        disk: &dyn disk::Disk,
        model: &Model,
        out: &mut Vec<Out>,
    ) -> Result<(), Died> {
        self.log_waits = false;
        let mut jobs = std::mem::take(&mut self.log_now);
        match jobs.pop() {
            None => Ok(()),
            Some(LogJob::Snapshot(local)) => self.finish_snapshot(now, disk, model, local, out),
            Some(LogJob::Append(append)) if append.snapshot.is_some() => {
                self.finish_received(disk, model, append)
            }
            Some(last) => {
                jobs.push(last);
                self.finish_batches(&jobs)
            }
        }
    }

    fn finish_snapshot(
        &mut self,
        now: Now,
        disk: &dyn disk::Disk,
        model: &Model,
        local: Local,
        out: &mut Vec<Out>,
    ) -> Result<(), Died> {
        match snapshot::save(disk, &self.config.snap_dir(), &mut self.wal, &local) {
            Ok(()) => {}
            Err(wal::Error::NoSpace(_)) => {
                // Appends continue meanwhile.
                self.no_room_for("the log");
                self.postponed = Some((now.mono_ns + RETRY_NS, local));
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        super::boot::check_snap_files(disk, &self.config, model);
        wal::purge(disk, &self.config.wal_path(), FILES_KEPT, local.index)?;
        wal::snap::purge(disk, &self.config.snap_dir(), FILES_KEPT, local.index)?;
        wal::snap::release_dbs(disk, &self.config.snap_dir(), local.index)?;
        out.push(Out::Count(Counted::SnapshotSaved));
        self.inbox.push_back(Input::Member(member::Input::SnapshotSaved(local.index)));
        Ok(())
    }

    /// Records a snapshot from the leader, and writes the entries after it.
    fn finish_received(
        &mut self,
        disk: &dyn disk::Disk,
        model: &Model,
        mut append: Append,
    ) -> Result<(), Died> {
        let last = last_of(&append);
        if let Some(received) = &append.snapshot {
            match snapshot::save_received(disk, &self.config.snap_dir(), &mut self.wal, received) {
                Ok(()) => {}
                Err(wal::Error::NoSpace(_)) => {
                    self.wait_for_room(LogJob::Append(append));
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
            super::boot::check_snap_files(disk, &self.config, model);
        }
        match self.wal.append(&append.entries, append.hard_state.as_ref(), append.must_sync) {
            Ok(()) => {}
            Err(wal::Error::NoSpace(_)) => {
                append.snapshot = None;
                self.wait_for_room(LogJob::Append(append));
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        self.promised(&append, last);
        self.persisted(append.ready);
        Ok(())
    }

    /// Makes batches durable with one sync. One report is enough for all of them.
    fn finish_batches(&mut self, jobs: &[LogJob]) -> Result<(), Died> {
        self.sync_log(jobs.iter().any(LogJob::needs_sync))?;
        for append in jobs.iter().filter_map(LogJob::batch) {
            self.promised(append, last_of(append));
        }
        self.persisted(jobs.iter().rev().filter_map(LogJob::batch).find_map(|append| append.ready));
        Ok(())
    }

    /// Tells raft that everything up to this ready is durable.
    fn persisted(&mut self, ready: Option<u64>) {
        self.inbox.extend(ready.map(|ready| Input::Raft(RaftInput::Persisted { ready })));
    }

    /// Writes and syncs at once, without an event, as a sole voter with nothing else to do does on its member
    /// thread. Returns false if there is no room.
    pub(super) fn append_inline(&mut self, append: &Append) -> Result<bool, Died> {
        match self.wal.write(&append.entries, append.hard_state.as_ref()) {
            Ok(_) => {}
            Err(wal::Error::NoSpace(_)) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        self.sync_log(append.must_sync || !append.entries.is_empty())?;
        self.promised(append, last_of(append));
        Ok(true)
    }

    fn sync_log(&mut self, is_needed: bool) -> Result<(), Died> {
        if is_needed {
            self.wal.sync()?;
        }
        self.wal.cut_if_full()?;
        match self.wal.prepare_next().map(wal::PrepareJob::run) {
            // The present segment still has a little room, so this only raises the alarm.
            Some(Err(wal::Error::NoSpace(_))) => self.no_room_for("the log"),
            Some(Err(error)) => return Err(error.into()),
            Some(Ok(())) | None => {}
        }
        Ok(())
    }

    fn promised(&mut self, append: &Append, last: Option<(u64, u64)>) {
        if !append.must_sync {
            return;
        }
        if last.is_some() {
            self.promise.last = last;
        }
        if let Some(hard_state) = &append.hard_state {
            self.promise.term = hard_state.term();
            self.promise.vote = hard_state.vote();
        }
    }
}
