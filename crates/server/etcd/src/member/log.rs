//! The log thread: writes and syncs the write-ahead log while the member thread goes on.
//!
//! The log is behind a lock because the member thread writes it inline when no job is under way. While
//! [`Lane::is_idle`] is true nobody else holds the lock, so the member thread never waits for it. Appends are
//! written in the order of their jobs. A second thread fills the log with zeros ahead of the writes, so that
//! a sync overwrites existing blocks and needs no commit of the file system's journal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use api::raftpb;
use etcdserver::effect::Append;
use etcdserver::member::Input;
use etcdserver::snapshot::{self, LocalSnapshot};
use etcdserver::supervisor::Failure;
use parking_lot::{Mutex, MutexGuard};

use crate::mail::MemberInput;
use crate::mail::ThreadMailbox;
use crate::member::handle::Shared;
use crate::member::lines::fields_of_end;

/// A job for the log thread.
#[allow(
    clippy::large_enum_variant,
    reason = "nearly every job is a batch: a box would be an allocation for each"
)]
pub(crate) enum Job {
    /// Write a batch.
    Append(Append),
    /// Record a snapshot whose state is already durable in the database file, and drop what only older ones
    /// needed.
    Snapshot(Box<LocalSnapshot>),
    /// End the thread.
    Stop,
}

/// A sync that takes longer is logged, as in etcd.
const SLOW_SYNC: Duration = Duration::from_secs(1);
/// A disk is quick if a sync takes no longer: then it costs less to wait for it than to wake another thread.
const QUICK_SYNC: Duration = Duration::from_millis(1);
/// How long to wait before a batch or a snapshot that found no space is tried again. While the log lacks room,
/// the member is told so at this interval, because it takes the lack to be over after a second of silence.
const NO_SPACE_RETRY: Duration = Duration::from_millis(500);

/// After this many bytes a run of batches is synced even if more batches wait. A disk writes this much in a
/// few milliseconds, so the first batches do not wait for the last ones.
const RUN_BYTES_MAX: u64 = 4 << 20;

/// Tells the member that something found no space.
fn no_space(what: String) -> MemberInput {
    MemberInput::Member(Input::DiskFull(what))
}

/// What a run of batches wrote.
#[derive(Default)]
struct RunWritten {
    bytes: u64,
    needs_sync: bool,
}

impl RunWritten {
    fn add(&mut self, batch: &wal::Written, append: &Append) {
        self.bytes += batch.bytes;
        self.needs_sync |= batch.needs_sync || append.must_sync;
    }
}

/// A snapshot that found no space, and when to try it again.
struct Postponed {
    local: Box<LocalSnapshot>,
    due: Instant,
    /// What found no space, in words.
    what: String,
}

/// The log and its queues.
pub(crate) struct Lane {
    wal: Mutex<wal::Wal>,
    jobs: ThreadMailbox<Job>,
    /// Jobs handed in and not yet done.
    under_way: AtomicU64,
    /// Whether the last sync was quick.
    is_quick: AtomicBool,
    /// Jobs for the thread that works ahead of the log; `None` ends it.
    ahead: ThreadMailbox<Option<wal::PrepareJob>>,
}

/// Exclusive use of the WAL. It counts as a job, and later jobs wait until it is dropped.
pub(crate) struct Claim<'a> {
    log: &'a Lane,
    wal: MutexGuard<'a, wal::Wal>,
}

impl Claim<'_> {
    /// Writes one batch, as [`Lane::append`] does.
    pub(crate) fn append(&mut self, shared: &Shared, append: &Append) {
        self.log.write(shared, &mut self.wal, std::slice::from_ref(append));
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.log.under_way.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Lane {
    pub(crate) fn new(shared: &Shared, wal: wal::Wal) -> Arc<Lane> {
        // The first purge may run before the log thread does.
        note_snapshot(shared, &wal);
        Arc::new(Lane {
            wal: Mutex::new(wal),
            jobs: ThreadMailbox::default(),
            under_way: AtomicU64::new(0),
            is_quick: AtomicBool::new(false),
            ahead: ThreadMailbox::default(),
        })
    }

    /// Whether no job is under way, so that the member thread may write itself.
    pub(crate) fn is_idle(&self) -> bool {
        self.under_way.load(Ordering::Acquire) == 0
    }

    /// Whether the disk was quick the last time.
    pub(crate) fn is_quick(&self) -> bool {
        self.is_quick.load(Ordering::Relaxed)
    }

    /// Takes the WAL for a write on the member thread, which may call this only while [`Lane::is_idle`] is true.
    pub(crate) fn claim(&self) -> Claim<'_> {
        self.under_way.fetch_add(1, Ordering::AcqRel);
        Claim { log: self, wal: self.wal.lock() }
    }

    /// Hands a job to the thread.
    pub(crate) fn push(&self, job: Job) {
        self.under_way.fetch_add(1, Ordering::AcqRel);
        self.jobs.push(job);
    }

    /// Writes batches and makes them durable with one sync. Returns how many are done, at least one. A run
    /// ends early at its limit in bytes, at the end of a segment, and before a batch that finds no space, so
    /// that the batches before it need not wait.
    ///
    /// If the first batch finds no space, it is tried again until there is some. Any other failure ends the
    /// process, because it is unknown what a failed write or sync has left on disk.
    pub(crate) fn append(&self, shared: &Shared, batches: &[Append]) -> usize {
        self.write(shared, &mut self.wal.lock(), batches)
    }

    fn write(&self, shared: &Shared, wal: &mut wal::Wal, batches: &[Append]) -> usize {
        let mut written = RunWritten::default();
        let mut done = 0;
        let start = Instant::now();
        for append in batches {
            if let Some(received) = &append.snapshot {
                received_snapshot(shared, wal, received);
            }
            match wal.write(&append.entries, append.hard_state.as_ref()) {
                Ok(batch) => written.add(&batch, append),
                Err(wal::Error::NoSpace(_)) if done > 0 => break,
                Err(error @ wal::Error::NoSpace(_)) => {
                    let write = || wal.write(&append.entries, append.hard_state.as_ref());
                    written.add(&retry(shared, &error, write), append);
                }
                Err(error) => fail(shared, &error),
            }
            done += 1;
            if written.bytes >= RUN_BYTES_MAX || wal.is_full() {
                break;
            }
        }
        let written_at = Instant::now();
        shared.metrics.wal_write.observe(written_at - start);
        shared.metrics.wal_write_bytes.add(written.bytes);
        if written.needs_sync {
            if let Err(error) = wal.sync() {
                fail(shared, &error);
            }
            let took = written_at.elapsed();
            shared.metrics.wal_fsync.observe(took);
            self.is_quick.store(took <= QUICK_SYNC, Ordering::Relaxed);
            if took > SLOW_SYNC {
                let fields = [("took", took.into()), ("expected-duration", SLOW_SYNC.into())];
                shared.logger.warn("slow fdatasync", &fields);
            }
        }
        note_snapshot(shared, wal);
        self.cut_if_full(shared, wal);
        done
    }

    fn cut_if_full(&self, shared: &Shared, wal: &mut wal::Wal) {
        match wal.cut_if_full() {
            Ok(true) => {
                let name = wal.segments().last().map(|name| name.to_string()).unwrap_or_default();
                let path = wal.dir().join(name).display().to_string();
                shared.logger.info("created a new WAL segment", &[("path", path.into())]);
            }
            Ok(false) => {}
            Err(error) => fail(shared, &error),
        }
        if let Some(job) = wal.prepare_next() {
            self.ahead.push(Some(job));
        }
    }

    /// Runs the log thread until it is told to stop.
    pub(crate) fn run(&self, shared: &Arc<Shared>) {
        let mut jobs = Vec::new();
        let mut run = Vec::new();
        let mut postponed: Option<Postponed> = None;
        loop {
            match &postponed {
                Some(snapshot) => self.jobs.take_until(snapshot.due, &mut jobs),
                None => self.jobs.take_any(&mut jobs),
            }
            let mut rest = jobs.drain(..).peekable();
            while let Some(job) = rest.next() {
                match job {
                    Job::Append(append) => {
                        run.push(append);
                        while let Some(Job::Append(append)) =
                            rest.next_if(|job| matches!(job, Job::Append(_)))
                        {
                            run.push(append);
                        }
                        self.append_run(shared, &mut run);
                    }
                    Job::Snapshot(local) => {
                        postponed = self.snapshot(shared, local);
                        let what = postponed.as_ref().map(|postponed| postponed.what.clone());
                        self.done(shared, what.map(no_space));
                    }
                    Job::Stop => {
                        self.done(shared, None);
                        self.ahead.push(None);
                        return;
                    }
                }
            }
            if let Some(snapshot) = postponed.take_if(|snapshot| snapshot.due <= Instant::now()) {
                self.under_way.fetch_add(1, Ordering::AcqRel);
                postponed = self.snapshot(shared, snapshot.local);
                self.done(shared, postponed.as_ref().map(|postponed| no_space(postponed.what.clone())));
            }
        }
    }

    /// Writes the batches that gathered during the previous sync. They share one sync, and one report to the
    /// member thread, since a report covers everything before it.
    fn append_run(&self, shared: &Shared, run: &mut Vec<Append>) {
        while !run.is_empty() {
            let done = self.append(shared, run);
            let ready = run.drain(..done).filter_map(|append| append.ready).last();
            self.under_way.fetch_sub(done as u64 - 1, Ordering::AcqRel);
            self.done(shared, ready.map(MemberInput::Persisted));
        }
    }

    /// Finishes a job. The count is lowered first, so that the log already counts as idle when the member
    /// thread gets the answer.
    fn done(&self, shared: &Shared, answer: Option<MemberInput>) {
        self.under_way.fetch_sub(1, Ordering::AcqRel);
        if let Some(answer) = answer {
            shared.member.push(answer);
        }
    }

    /// Records a snapshot. If there is no space, the snapshot is returned to be tried again. Until then the
    /// log keeps what only older snapshots need, and appends go on. Nothing is left half done: the file was
    /// written under another name, and the record not at all.
    fn snapshot(&self, shared: &Shared, local: Box<LocalSnapshot>) -> Option<Postponed> {
        let mut wal = self.wal.lock();
        let start = Instant::now();
        let saved = snapshot::save(&*shared.disk, &shared.core.snap_dir(), &mut wal, &local);
        note_snapshot(shared, &wal);
        drop(wal);
        match saved {
            Ok(()) => {
                // Nearly all of this time is the sync of a small file.
                shared.metrics.snap_save.observe(start.elapsed());
                shared.metrics.snap_fsync.observe(start.elapsed());
                remove_unused_databases(shared, local.index);
                shared.member.push(MemberInput::Member(Input::SnapshotSaved(local.index)));
                None
            }
            Err(error @ wal::Error::NoSpace(_)) => {
                Some(Postponed { local, due: Instant::now() + NO_SPACE_RETRY, what: error.to_string() })
            }
            Err(error) => fail(shared, &error),
        }
    }

    /// Records the snapshots that were handed in after the thread had ended. Without room there is none.
    pub(crate) fn record_last(&self, shared: &Shared) {
        let mut jobs = Vec::new();
        self.jobs.take(&mut jobs);
        for job in jobs {
            if let Job::Snapshot(local) = job {
                self.snapshot(shared, local);
            }
        }
    }

    /// Runs the thread that works ahead of the log, until the log thread has ended.
    pub(crate) fn run_ahead(&self, shared: &Arc<Shared>) {
        if let Some(job) = self.wal.lock().prepare_next() {
            self.ahead.push(Some(job));
        }
        let mut jobs = Vec::new();
        loop {
            self.ahead.take_any(&mut jobs);
            for job in jobs.drain(..) {
                let Some(mut job) = job else { return };
                loop {
                    match job.step() {
                        Ok(true) if shared.stops() => break,
                        Ok(true) => {}
                        Ok(false) => break,
                        // The current segment still has a little room, so the alarm is raised and the process
                        // does not end.
                        Err(error @ wal::Error::NoSpace(_)) => tell_while_short(shared, &job, &error),
                        Err(error) => fail(shared, &error),
                    }
                }
            }
        }
    }
}

/// Notes the newest snapshot whose record counts, for the thread that removes old files. After a snapshot of the
/// leader, the hard state with which it counts may have to wait for room. Until then a start needs the one before it.
fn note_snapshot(shared: &Shared, wal: &wal::Wal) {
    if let Some(index) = wal.counting_snapshot() {
        shared.snapshot_recorded.store(index, Ordering::Release);
    }
}

/// Removes databases that were received and that raft did not need any more. They are older than the snapshot
/// at `index`, and may be large.
fn remove_unused_databases(shared: &Shared, index: u64) {
    let dir = shared.core.snap_dir();
    match wal::snap::release_dbs(&*shared.disk, &dir, index) {
        Ok(names) => {
            for name in names {
                let path = dir.join(name).display().to_string();
                shared.logger.info("found orphaned .snap.db file; deleting", &[("path", path.into())]);
            }
        }
        Err(error) => {
            let fields = [("error", error.to_string().into())];
            shared.logger.warn("failed to remove orphaned .snap.db file", &fields);
        }
    }
}

/// Tells the member that the log has little room left, and again until there is more or the process is told to
/// stop. The member itself looks only at the disk of the database. If the log has another one, the member would
/// take the alarm back while the log is still short of room.
fn tell_while_short(shared: &Shared, job: &wal::PrepareJob, error: &wal::Error) {
    wait_for_space(shared, error, || match job.is_short() {
        Ok(is_short) => (!is_short || shared.stops()).then_some(()),
        Err(error) => fail(shared, &error),
    });
}

/// Retries a write that found no space, until there is some or the process is told to stop.
fn retry<T>(shared: &Shared, error: &wal::Error, mut write: impl FnMut() -> Result<T, wal::Error>) -> T {
    wait_for_space(shared, error, || match write() {
        Ok(written) => Some(written),
        Err(wal::Error::NoSpace(_)) if !shared.stops() => None,
        Err(error) => fail(shared, &error),
    })
}

/// Reports a shortage to the member until `attempt` returns a result.
fn wait_for_space<T>(shared: &Shared, error: &wal::Error, mut attempt: impl FnMut() -> Option<T>) -> T {
    shared.member.push(MemberInput::Member(Input::WalWaitBegan));
    loop {
        shared.member.push(no_space(error.to_string()));
        std::thread::sleep(NO_SPACE_RETRY);
        if let Some(result) = attempt() {
            shared.member.push(MemberInput::Member(Input::WalWaitEnded));
            return result;
        }
    }
}

fn fail(shared: &Shared, error: &wal::Error) -> ! {
    if matches!(error, wal::Error::Failed) {
        // The log failed on another thread, which gets time to report the reason.
        std::thread::sleep(Duration::from_secs(1));
    }
    let fields = fields_of_end(error, error.is_no_space());
    shared.fail(Failure::Other, "failed to save Raft hard state and entries", fields)
}

/// Records a snapshot that the leader sent, before the entries that follow it.
fn received_snapshot(shared: &Shared, wal: &mut wal::Wal, received: &raftpb::Snapshot) {
    let mut save = || snapshot::save_received(&*shared.disk, &shared.core.snap_dir(), wal, received);
    match save() {
        Ok(()) => {}
        Err(error @ wal::Error::NoSpace(_)) if !shared.stops() => retry(shared, &error, save),
        Err(error) => fail(shared, &error),
    }
}
