//! Zero-filling ahead of the log, on a thread of its own.
//!
//! A sync that only overwrites blocks written before is a flush of the device; one that touches blocks for
//! the first time is a commit of the file system's journal, which takes twice as long. So zeros are written
//! ahead of the log, in a window that continues into the next segment, whose space is reserved in full. If no thread
//! runs the job, the log still works, only more slowly.
//!
//! The window moves in small steps, because the syncs of the WAL wait for the zeros that are being written. All members
//! write the same entries, so a burst of zeros would slow down a quorum at once.
//!
//! While the log is written in large runs or large entries, no zeros are written. They would double what the disk has to
//! write, and the journal is then a small part of a sync. Afterwards the window opens gradually, to avoid a burst.
//!
//! # Invariants
//!
//! 1. In the current segment the job writes only at or after `zeroed_to`, and only under the lock. The log
//!    writes before `zeroed_to` without the lock. To write beyond it, the log first takes the lock and moves
//!    `zeroed_to` to the end of its own write. So the two never write the same bytes at once.
//! 2. `next` is created under the lock, so there is never more than one.
//! 3. At most one job exists at a time, and asking for one takes the lock only if there is none.
//! 4. A failed write or sync of the current segment sets `failed`, and the log refuses everything from then on.
//!    The job opens each segment for itself, so that the kernel reports such an error to the log, too: until
//!    `failed` is set, no sync of the log may succeed. A next segment with a failed write or sync is not used.
//!    If the disk was full although room had been reserved (a file system that writes to other blocks than it
//!    reserved), the segment is given up like one that could not be created.
//! 5. No room for the next segment is not an error while the log has enough room without it. It is reported
//!    when little is left: early enough for the writes that come before the alarm takes effect, and after them
//!    for the entries that free space.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use disk::{Disk, File};
use parking_lot::Mutex;

use crate::segment::{self, PREPARED_SUFFIX};
use crate::{Error, Result};

/// How far ahead of the log zeros are written.
const WINDOW: u64 = 4 << 20;
/// The window moves by this much at a time. Each move ends with a sync, so smaller ones would cost throughput.
const STRIDE: u64 = 1 << 20;
/// After a failure to create the next segment for lack of room, the log must grow by this before another
/// attempt. Otherwise every append on a full disk would try.
const RETRY: u64 = 1 << 20;
/// Room for the entries that free space, in the current segment and on the disk together: an eighth of a
/// segment of etcd's length. What is left is reported before it falls to this.
const LOW: u64 = 8 << 20;
/// So many large runs of writes may follow the last look at the room that found enough: one after which the next look
/// is due, one during that look, one with the alarm, and one with what arrived before the alarm was applied.
const RUNS_BEFORE_ALARM: u64 = 4;
/// Zeros written by one step.
const STEP: u64 = 256 << 10;

/// No zeros are written while the runs are larger than this on average. A disk that writes 125 MiB/s needs about as long
/// for so many zeros as they save in a sync.
const LARGE_RUN: u64 = 64 << 10;
/// The same for entries. The zeros for one of this size are more than the metadata that its sync would write.
const LARGE_ENTRY: u64 = 8 << 10;

/// The state that the log and its job share.
#[derive(Debug)]
pub(crate) struct Ahead {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    offset: AtomicU64,
    zeroed_to: AtomicU64,
    /// Where the log was when it last asked for a job.
    asked_at: AtomicU64,
    /// The most bytes written to the current segment between two such questions.
    largest_run: AtomicU64,
    /// A moving average of those bytes.
    average_run: AtomicU64,
    average_entry: AtomicU64,
    /// The current size of the window, from `STRIDE` to `WINDOW`.
    window: AtomicU64,
    failed: AtomicBool,
    job_is_out: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The current segment, as the job has opened it.
    tail: Arc<dyn File>,
    /// End of the room reserved in the current segment. The job writes nothing beyond it.
    limit: u64,
    next_sequence: u64,
    next: Option<Prepared>,
    /// Before the log reaches this offset, no job tries to create `next`.
    retry_at: u64,
}

/// The next segment, still under its preliminary name.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) file: Arc<dyn File>,
    pub(crate) path: PathBuf,
    /// The same file, opened once more for the job.
    again: Arc<dyn File>,
    zeroed_to: u64,
}

/// The preliminary name of a segment: two names take turns, as in etcd.
pub(crate) fn prepared_path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{}{PREPARED_SUFFIX}", sequence % 2))
}

/// The current segment, as the log starts to use it.
pub(crate) struct Tail {
    /// Opened for the job alone: see [`segment::open_again`].
    pub(crate) file: Arc<dyn File>,
    pub(crate) sequence: u64,
    /// Where the next record goes.
    pub(crate) offset: u64,
    /// End of the reserved room.
    pub(crate) limit: u64,
}

impl Ahead {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf, segment_bytes: u64, tail: Tail) -> Arc<Ahead> {
        let state = State {
            tail: tail.file,
            limit: tail.limit,
            next_sequence: tail.sequence + 1,
            next: None,
            retry_at: 0,
        };
        Arc::new(Ahead {
            disk,
            dir,
            segment_bytes,
            offset: AtomicU64::new(tail.offset),
            zeroed_to: AtomicU64::new(tail.offset),
            asked_at: AtomicU64::new(tail.offset),
            largest_run: AtomicU64::new(0),
            average_run: AtomicU64::new(0),
            average_entry: AtomicU64::new(0),
            window: AtomicU64::new(WINDOW),
            failed: AtomicBool::new(false),
            job_is_out: AtomicBool::new(false),
            state: Mutex::new(state),
        })
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    pub(crate) fn fail(&self) {
        self.failed.store(true, Ordering::Release);
    }

    /// Must be called before the log writes up to `end` in the current segment.
    pub(crate) fn claim(&self, end: u64) {
        if end > self.zeroed_to.load(Ordering::Acquire) {
            let _no_step_now = self.state.lock();
            self.zeroed_to.fetch_max(end, Ordering::AcqRel);
        }
    }

    /// Must be called after the log has written up to `end`.
    pub(crate) fn written(&self, end: u64) {
        self.offset.store(end, Ordering::Release);
    }

    /// Extends the reserved space of the current segment. It holds the lock, because an attempt to create the next segment
    /// takes all free space for a moment before it fails, and the disk would then seem to be full.
    pub(crate) fn grow(&self, tail: &dyn File, from: u64, to: u64) -> disk::Result<()> {
        let mut state = self.state.lock();
        tail.allocate(from, to - from)?;
        state.limit = to;
        Ok(())
    }

    /// Makes the next segment the current one, and creates it first if no job has. The log is about to write
    /// `header` bytes at its beginning. If there is no room, nothing changes.
    pub(crate) fn switch(&self, header: u64) -> Result<Prepared> {
        let mut state = self.state.lock();
        let prepared = match state.next.take() {
            Some(prepared) => prepared,
            None => self.create(state.next_sequence)?,
        };
        state.tail = Arc::clone(&prepared.again);
        state.limit = self.segment_bytes;
        state.next_sequence += 1;
        state.retry_at = 0;
        self.asked_at.store(header, Ordering::Release);
        self.largest_run.store(0, Ordering::Release);
        self.offset.store(header, Ordering::Release);
        self.zeroed_to.store(prepared.zeroed_to.max(header), Ordering::Release);
        Ok(prepared)
    }

    fn create(&self, sequence: u64) -> Result<Prepared> {
        let path = prepared_path(&self.dir, sequence);
        let file = segment::create(&*self.disk, &path, self.segment_bytes)?;
        let again = segment::open_again(&*self.disk, &path)?;
        Ok(Prepared { file, path, again, zeroed_to: 0 })
    }

    fn wants_zeros(&self) -> bool {
        self.average_run.load(Ordering::Relaxed) <= LARGE_RUN
            && self.average_entry.load(Ordering::Relaxed) <= LARGE_ENTRY
    }

    /// Notes the average size of the entries in a batch.
    pub(crate) fn observe_entries(&self, bytes: u64) {
        let average = (self.average_entry.load(Ordering::Relaxed) * 63 + bytes.min(4 * LARGE_ENTRY)) / 64;
        self.average_entry.store(average, Ordering::Relaxed);
    }

    /// Where the window ends in the current segment, and in the next one.
    fn window_ends(&self, state: &State) -> (u64, u64) {
        let end =
            (self.offset.load(Ordering::Acquire) + self.window.load(Ordering::Relaxed)) / STRIDE * STRIDE;
        (end.min(state.limit), end.saturating_sub(self.segment_bytes).min(self.segment_bytes))
    }

    /// A job, if there is work and no other job exists. The log asks after every run of writes that share a
    /// sync.
    pub(crate) fn job(self: &Arc<Ahead>) -> Option<PrepareJob> {
        let offset = self.offset.load(Ordering::Acquire);
        let run = offset.saturating_sub(self.asked_at.swap(offset, Ordering::AcqRel));
        self.largest_run.fetch_max(run, Ordering::AcqRel);
        // One very large run does not count for much.
        let average = (self.average_run.load(Ordering::Relaxed) * 15 + run.min(4 * LARGE_RUN)) / 16;
        self.average_run.store(average, Ordering::Relaxed);
        let widened = WINDOW.min(self.window.load(Ordering::Relaxed) + run);
        self.window.store(if self.wants_zeros() { widened } else { STRIDE }, Ordering::Relaxed);
        if self.has_failed() || self.job_is_out.load(Ordering::Acquire) {
            return None;
        }
        let state = self.state.lock();
        let (end, next_end) = self.window_ends(&state);
        let is_low = self.wants_zeros() && self.zeroed_to.load(Ordering::Acquire) < end;
        let wants_next = match &state.next {
            Some(next) => self.wants_zeros() && next.zeroed_to < next_end,
            None => self.offset.load(Ordering::Acquire) >= state.retry_at,
        };
        if !is_low && !wants_next {
            return None;
        }
        self.job_is_out.store(true, Ordering::Release);
        Some(PrepareJob { ahead: Arc::clone(self), unsynced: Vec::new() })
    }

    /// Handles a failed write or sync of this file, which the kernel reports only once. Returns the error to
    /// report, if any.
    fn heard_error(&self, file: &Arc<dyn File>, error: disk::Error) -> Result<()> {
        let mut state = self.state.lock();
        let Some(next) = state.next.take_if(|next| Arc::ptr_eq(&next.again, file)) else {
            self.fail();
            return Err(Error::Disk(error));
        };
        if !error.is_no_space() {
            return Err(Error::Disk(error));
        }
        // The log may need the room that the file takes. It becomes free when nobody has the file open any more.
        let taken = next.file.allocated_bytes()?;
        self.disk.remove_file(&next.path)?;
        self.without_next(&mut state, error, taken)
    }

    /// Handles the lack of room for the next segment. It is an error only if little room is left without it.
    /// `freed` bytes are about to become free.
    fn without_next(&self, state: &mut State, error: disk::Error, freed: u64) -> Result<()> {
        state.retry_at = self.offset.load(Ordering::Acquire) + RETRY.min(self.segment_bytes / 64);
        if self.is_short(state, freed)? { Err(Error::NoSpace(error)) } else { Ok(()) }
    }

    /// Whether there is no next segment, and little room without it, although `freed` bytes are about to become
    /// free.
    fn is_short(&self, state: &State, freed: u64) -> Result<bool> {
        if state.next.is_some() {
            return Ok(false);
        }
        let beside = self.disk.free_bytes(&self.dir)?.saturating_add(freed);
        let left = state.limit.saturating_sub(self.offset.load(Ordering::Acquire)).saturating_add(beside);
        let runs = RUNS_BEFORE_ALARM * self.largest_run.load(Ordering::Acquire);
        // On a disk that never has room for two segments, one burst must not make most of the first useless.
        Ok(left < LOW.min(self.segment_bytes / 8) + runs.min(self.segment_bytes / 2))
    }
}

/// Zeros written by one step.
struct Step {
    file: Arc<dyn File>,
    offset: u64,
    len: u64,
    written: disk::Result<()>,
}

/// Zero-fills ahead of the log, on a thread that may wait for the disk. At most one job exists at a time.
/// Dropping it early does no harm.
#[derive(Debug)]
pub struct PrepareJob {
    ahead: Arc<Ahead>,
    unsynced: Vec<Arc<dyn File>>,
}

impl PrepareJob {
    /// Does one bounded step: a write of 256 KiB or a sync. Returns whether there is more to do.
    ///
    /// # Errors
    /// [`Error::NoSpace`]: there is no room for the next segment, and little in the current one and on the
    /// disk. The log goes on as long as that lasts; ask for a job again later. After any other error that
    /// concerns the current segment, the log is unusable.
    pub fn step(&mut self) -> Result<bool> {
        if self.ahead.has_failed() {
            return Err(Error::Failed);
        }
        if let Some(Step { file, offset, len, written }) = self.write_zeros()? {
            let done = written.and_then(|()| file.start_write_back(offset, len));
            if let Err(error) = done {
                return self.heard_error(&file, error);
            }
            if !self.unsynced.iter().any(|known| Arc::ptr_eq(known, &file)) {
                self.unsynced.push(file);
            }
            return Ok(true);
        }
        if let Some(file) = self.unsynced.pop() {
            if let Err(error) = file.sync_data() {
                return self.heard_error(&file, error);
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// Does all steps.
    ///
    /// # Errors
    /// As [`PrepareJob::step`].
    pub fn run(mut self) -> Result<()> {
        while self.step()? {}
        Ok(())
    }

    /// Whether the lack of room lasts that a step has reported with [`Error::NoSpace`].
    ///
    /// # Errors
    /// The disk does not tell how much space is free.
    pub fn is_short(&self) -> Result<bool> {
        self.ahead.is_short(&self.ahead.state.lock(), 0)
    }

    /// Returns `true`, since there may be more to do, unless the error must be reported.
    fn heard_error(&mut self, file: &Arc<dyn File>, error: disk::Error) -> Result<bool> {
        // First, because the job may go on after the error: a file that is given up must not keep its room.
        self.unsynced.retain(|known| !Arc::ptr_eq(known, file));
        self.ahead.heard_error(file, error)?;
        Ok(true)
    }

    /// Writes one step of zeros where they are needed first. `None` if none are missing.
    fn write_zeros(&mut self) -> Result<Option<Step>> {
        let ahead = &self.ahead;
        let mut state = ahead.state.lock();
        let at = ahead.zeroed_to.load(Ordering::Acquire);
        let (end, next_end) = ahead.window_ends(&state);
        if at < end && ahead.wants_zeros() {
            let len = STEP.min(end - at);
            let written = state.tail.write_zeros_at(len as usize, at);
            ahead.zeroed_to.store(at + len, Ordering::Release);
            return Ok(Some(Step { file: Arc::clone(&state.tail), offset: at, len, written }));
        }
        if state.next.is_none() {
            let offset = ahead.offset.load(Ordering::Acquire);
            if offset < state.retry_at {
                return Ok(None);
            }
            match ahead.create(state.next_sequence) {
                Ok(next) => state.next = Some(next),
                Err(Error::NoSpace(error)) => return ahead.without_next(&mut state, error, 0).map(|()| None),
                Err(error) => return Err(error),
            }
        }
        let Some(next) = state.next.as_mut().filter(|next| next.zeroed_to < next_end && ahead.wants_zeros())
        else {
            return Ok(None);
        };
        let (at, len) = (next.zeroed_to, STEP.min(next_end - next.zeroed_to));
        let written = next.again.write_zeros_at(len as usize, at);
        next.zeroed_to += len;
        Ok(Some(Step { file: Arc::clone(&next.again), offset: at, len, written }))
    }
}

impl Drop for PrepareJob {
    fn drop(&mut self) {
        self.ahead.job_is_out.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use disk::mem::MemDisk;

    use super::*;

    /// The WAL found no space while an attempt to create the next segment held all of it, and NOSPACE was raised.
    #[test]
    #[allow(clippy::disallowed_methods, reason = "the race needs two threads")]
    fn growth_waits_for_an_attempt_to_create_the_next_segment() {
        let disk = Arc::new(MemDisk::new());
        let file = segment::create(&*disk, Path::new("/0.wal"), STEP).unwrap();
        let tail = Tail { file: file.clone(), sequence: 0, offset: 0, limit: STEP };
        let ahead = Ahead::new(disk.clone(), "/".into(), STEP, tail);
        let (attempt, started) = (ahead.state.lock(), std::sync::Barrier::new(2));
        disk.set_capacity(Some(disk.used_bytes()));
        std::thread::scope(|scope| {
            let growth = scope.spawn(|| {
                started.wait();
                ahead.grow(&*file, STEP, 2 * STEP)
            });
            started.wait();
            (0..100).for_each(|_| std::thread::yield_now());
            disk.set_capacity(None);
            drop(attempt);
            growth.join().unwrap().unwrap();
        });
    }
}
