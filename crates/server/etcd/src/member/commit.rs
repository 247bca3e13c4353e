//! The commit thread: the only writer of the database file.
//!
//! It does one job at a time. A defragmentation is split into steps, and waiting jobs are done between them,
//! so a commit is never delayed by more than one step. Only snapshots wait for a commit.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdserver::bootstrap;
use etcdserver::install;
use etcdserver::member::{Commit, FileState, Input};
use etcdserver::membership::Cluster;
use etcdserver::space::{self, AlarmRecord, DefragError};
use etcdserver::supervisor::Failure;
use mvcc::{Defragmentation, DefragmentationError, DefragmentationStep};
use tokio::sync::oneshot;

use crate::mail::MemberInput;
use crate::member::checksums;
use crate::member::handle::Shared;
use crate::member::lines::{fields_of_end, say_defragmented, say_defragmenting};

/// A job for the commit thread.
pub(crate) enum Job {
    /// Write to the file.
    Commit(Commit),
    /// Give the network threads time to free the memory for a commit of so many bytes.
    AwaitMemory(usize),
    /// Move pages until the file is as small as it can be.
    Defragment {
        /// The values that were compacted at this revision are erased.
        compact_revision: i64,
        /// Receives the result.
        done: oneshot::Sender<Result<(), String>>,
    },
    /// Defragment because the member has decided to, keeping the file below this size.
    AutoDefragment { size_limit: u64 },
    /// Update the record of the NOSPACE alarms.
    StoreAlarmRecord(Option<AlarmRecord>),
    /// Replace the database with the one received with a snapshot.
    Install {
        /// Index of the snapshot.
        index: u64,
        /// The members before the snapshot.
        before: Arc<Cluster>,
    },
    /// Close the file and end.
    Close,
}

/// How long a step of a defragmentation waits for readers to move on to the view after the last step, and how
/// often it checks. Active readers move on in their next turn, which a slow disk can delay.
const HAND_OVER: Duration = Duration::from_millis(500);
const HAND_OVER_POLL: Duration = Duration::from_micros(100);
/// After this many waits in vain, some reader is likely to keep its view for long, and each further step
/// waits only for the shorter time.
const HAND_OVERS_IN_VAIN: u32 = 4;
const HAND_OVER_SHORT: Duration = Duration::from_millis(20);
/// How often a defragmentation checks whether the compaction or the long read that it waits for has ended.
const BLOCKED_POLL: Duration = Duration::from_millis(20);
/// Requests that can wait for one defragmentation. Further ones are rejected.
const WAITING_MAX: usize = 1024;
/// How long the memory of a large commit is kept for the next one.
const BUFFER_IDLE: Duration = Duration::from_millis(500);
/// How long a commit waits for clients to be disconnected, and how often it checks. Small holders keep their memory.
const EVICTION_WAIT: Duration = Duration::from_millis(500);
const EVICTION_POLL: Duration = Duration::from_millis(2);
/// How often a file that another process has locked is tried again, as in bbolt.
const LOCK_POLL: Duration = Duration::from_millis(50);

/// A defragmentation that clients have requested, and their responses.
struct Requested {
    defragmentation: Defragmentation,
    /// The highest compact revision of the requests.
    compact_revision: i64,
    waiting: Vec<oneshot::Sender<Result<(), String>>>,
    /// Whether its last step found nothing to do.
    is_blocked: bool,
}

/// A defragmentation that the member has decided on.
#[derive(Clone, Copy)]
struct Automatic {
    size_limit: u64,
    has_begun: bool,
}

struct Committer {
    shared: Arc<Shared>,
    db: bolt::Db,
    reader: bolt::Reader,
    requested: Option<Requested>,
    automatic: Option<Automatic>,
    defragment_start: Instant,
    /// Sizes of the file when the defragmentation began.
    before: bolt::Sizes,
    /// When readers last got a new view to move on to.
    handed_over: Instant,
    /// Steps of this defragmentation before which readers did not move on in time.
    in_vain: u32,
}

/// Runs until it is told to close.
pub(crate) fn run(shared: &Arc<Shared>, db: bolt::Db) {
    let reader = db.reader();
    let before = db.sizes();
    let mut committer = Committer {
        shared: shared.clone(),
        db,
        reader,
        requested: None,
        automatic: None,
        defragment_start: Instant::now(),
        before,
        handed_over: Instant::now(),
        in_vain: 0,
    };
    let mut jobs = Vec::new();
    loop {
        if committer.requested.as_ref().is_some_and(|requested| requested.is_blocked) {
            committer.wait_for_jobs(BLOCKED_POLL, &mut jobs);
        } else if committer.is_defragmenting() {
            shared.commit.take(&mut jobs);
        } else if committer.db.has_large_buffer() {
            committer.wait_for_jobs(BUFFER_IDLE, &mut jobs);
        } else {
            shared.commit.take_any(&mut jobs);
        }
        for job in jobs.drain(..) {
            match job {
                Job::Close => return committer.close(),
                Job::Install { index, before } => match committer.install(index, &before) {
                    Some(next) => committer = next,
                    None => return,
                },
                job => committer.run_job(job),
            }
        }
        committer.defragment_step();
    }
}

impl Committer {
    /// If no job arrives within the timeout, the memory of a large commit is no longer needed.
    fn wait_for_jobs(&mut self, timeout: Duration, jobs: &mut Vec<Job>) {
        self.shared.commit.take_until(Instant::now() + timeout, jobs);
        if jobs.is_empty() {
            self.db.release_large_buffer();
        }
    }

    /// Does one job on the file.
    fn run_job(&mut self, job: Job) {
        match job {
            Job::Commit(commit) => self.commit(&commit),
            Job::AwaitMemory(bytes) => {
                let deadline = Instant::now() + EVICTION_WAIT;
                while self.shared.budget.crowds_out_entries(bytes) && Instant::now() < deadline {
                    std::thread::sleep(EVICTION_POLL);
                }
            }
            Job::Defragment { compact_revision, done } => {
                self.request_defragmentation(compact_revision, done);
            }
            Job::AutoDefragment { size_limit } => {
                self.begin_defragmentation();
                self.automatic = Some(Automatic { size_limit, has_begun: false });
                self.shared.metrics.defrag_inflight.set(1);
            }
            Job::StoreAlarmRecord(record) => super::space::store_record(&self.shared, record),
            Job::Install { .. } | Job::Close => unreachable!("they take the file away"),
        }
    }

    /// A request that joins others begins their defragmentation anew if more has been compacted since they were made.
    fn request_defragmentation(&mut self, compact_revision: i64, done: oneshot::Sender<Result<(), String>>) {
        self.begin_defragmentation();
        self.shared.metrics.defrag_inflight.set(1);
        let defragmentation = || Defragmentation::new(compact_revision);
        let requested = self.requested.get_or_insert_with(|| Requested {
            defragmentation: defragmentation(),
            compact_revision,
            waiting: Vec::new(),
            is_blocked: false,
        });
        if requested.waiting.len() >= WAITING_MAX {
            let _gone = done.send(Err("etcdserver: too many requests".into()));
            return;
        }
        if compact_revision > requested.compact_revision {
            (requested.defragmentation, requested.compact_revision) = (defragmentation(), compact_revision);
        }
        requested.waiting.push(done);
    }

    fn is_defragmenting(&self) -> bool {
        self.requested.is_some() || self.automatic.is_some()
    }

    /// Begins a defragmentation, unless one is under way.
    fn begin_defragmentation(&mut self) {
        if self.is_defragmenting() {
            return;
        }
        self.defragment_start = Instant::now();
        // Readers may not have moved on to the view after the last commit yet.
        self.handed_over = Instant::now();
        self.in_vain = 0;
        self.before = self.db.sizes();
        say_defragmenting(&self.shared.logger, &self.shared.core.db_path(), self.before);
    }

    /// Tells everybody who waits for the defragmentation its result.
    fn end_defragmentation(&mut self, result: Result<(), DefragError>) {
        self.respond(&result.as_ref().copied().map_err(ToString::to_string));
        if self.automatic.take().is_some() {
            super::space::deliver(&self.shared, space::Input::Defragmented(result));
        }
    }

    /// Sends the result to the clients. The gauge changes first, so that they find no defragmentation under way.
    fn respond(&mut self, result: &Result<(), String>) {
        self.shared.metrics.defrag_inflight.set(0);
        for done in self.requested.take().into_iter().flat_map(|requested| requested.waiting) {
            // The receiver may have been dropped.
            let _gone = done.send(result.clone());
        }
    }

    /// Switches to a database that the leader sent. With many keys, reading it into memory takes long. So
    /// this is done here, while the member thread keeps ticking. `None` if the process stops before the new file
    /// can be opened; the next start opens it.
    fn install(mut self, index: u64, before: &Cluster) -> Option<Committer> {
        let start = Instant::now();
        let shared = self.shared.clone();
        let replaced = "the database was replaced by a snapshot from the leader";
        self.end_defragmentation(Err(DefragError::Interrupted(replaced.into())));
        let options = checksums::database_options(&shared.core);
        let mut is_told = false;
        let wait = || {
            if !std::mem::replace(&mut is_told, true) {
                let path = shared.core.db_path().display().to_string();
                let fields = [("path", path.into()), ("took", start.elapsed().into())];
                shared.logger.info("db file is flocked by another process, or taking too long", &fields);
            }
            std::thread::sleep(LOCK_POLL);
            !shared.stops()
        };
        let prepared = super::consistency::before_snapshot(&shared).map_err(Into::into);
        let taken = match prepared
            .and_then(|()| install::exchange(&*shared.disk, &shared.core, self.db, index))
        {
            Ok(snapshot) => {
                when_free(|| install::open(&shared.disk, &shared.core, &options, &snapshot, before), wait)?
            }
            Err(error) => Err(error),
        };
        let (mut db, installed) = taken.unwrap_or_else(|error| {
            shared.fail(
                Failure::Other,
                "failed to open snapshot backend",
                vec![("error", error.to_string().into())],
            )
        });
        checksums::log_opened(&shared.logger, &mut db);
        let (reader, sizes) = (db.reader(), installed.sizes);
        shared.logger.info(
            "restored the database from the leader's snapshot",
            &[("snapshot-index", index.into()), ("took", start.elapsed().into())],
        );
        shared.member.push(MemberInput::Member(Input::Installed(Box::new(installed))));
        Some(Committer { shared, db, reader, before: sizes, in_vain: 0, ..self })
    }

    /// Writes a batch. If there is no space, nothing is written and the member is told. It reacts to the full
    /// disk, and makes another batch of the same changes and those applied since. Any other failure ends the
    /// process, because it is unknown what a failed write or sync has left behind.
    fn commit(&mut self, commit: &Commit) {
        let start = Instant::now();
        let mut built_at = start;
        match commit.write(&mut self.db, &mut || built_at = Instant::now()) {
            Ok(()) => {}
            Err(error @ bolt::Error::NoSpace { .. }) => {
                return self.shared.member.push(MemberInput::Member(Input::CommitRefused(error.to_string())));
            }
            Err(error) => self.fail("failed to commit backend", &error),
        }
        if built_at > start {
            self.shared.metrics.backend_build.observe(built_at - start);
            self.shared.metrics.backend_write.observe(built_at.elapsed());
        }
        if let Err(error) = commit.sync(&mut self.db) {
            self.fail("failed to sync backend", &error);
        }
        if built_at > start {
            self.shared.metrics.backend_commit.observe(start.elapsed());
        }
        checksums::log_write_error(&self.shared.logger, &mut self.db);
        self.tell(Input::Committed);
    }

    fn tell(&self, input: fn(FileState) -> Input) {
        let file = FileState { view: self.reader.view(), sizes: self.db.sizes() };
        self.shared.member.push(MemberInput::Member(input(file)));
    }

    /// Does one step, once readers have released the pages that the last step freed. Only then can other
    /// pages move there, and can the end of the file be cut off. A view that is kept for long (while a
    /// snapshot is sent) is waited for only briefly. A requested defragmentation runs again after it.
    fn defragment_step(&mut self) {
        // A client's request lifts the limits of an automatic run.
        let (automatic, moves_pages) = match (&self.requested, self.automatic) {
            (Some(requested), _) => (None, requested.defragmentation.moves_pages()),
            (None, Some(automatic)) => (Some(automatic), true),
            (None, None) => return,
        };
        if moves_pages && self.db.is_held_back() {
            let patience = if self.in_vain < HAND_OVERS_IN_VAIN { HAND_OVER } else { HAND_OVER_SHORT };
            if self.handed_over.elapsed() < patience {
                std::thread::sleep(HAND_OVER_POLL);
                return;
            }
            if automatic.is_some_and(|run| !run.has_begun) {
                return self.end_defragmentation(Err(DefragError::PagesHeld));
            }
            self.in_vain += 1;
        }
        let result = match self.advance_defragmentation() {
            Ok(DefragmentationStep::Done) => Ok(()),
            Ok(DefragmentationStep::Waiting) => {
                // The second pass gives readers the full time again.
                self.in_vain = 0;
                return;
            }
            Ok(DefragmentationStep::Working) => {
                self.handed_over = Instant::now();
                return self.tell(Input::Moved);
            }
            // The database is unchanged, and the member can run without a defragmentation.
            Err(
                error @ (DefragmentationError::NoSpaceToErase
                | DefragmentationError::File(bolt::Error::NoSpace { .. } | bolt::Error::Corrupt(_))),
            ) => Err(DefragError::Interrupted(error.to_string())),
            Err(DefragmentationError::File(error)) => self.fail("failed to defragment backend", &error),
        };
        let took = self.defragment_start.elapsed();
        self.shared.metrics.backend_defrag.observe(took);
        let (path, after) = (self.shared.core.db_path(), self.db.sizes());
        say_defragmented(&self.shared.logger, &path, self.before, after, took);
        self.tell(Input::Moved);
        self.end_defragmentation(result);
    }

    /// An automatic run only moves pages.
    fn advance_defragmentation(&mut self) -> Result<DefragmentationStep, DefragmentationError> {
        if let Some(run) = &mut self.automatic {
            run.has_begun = true;
        }
        if let Some(requested) = &mut self.requested {
            let step = requested.defragmentation.step(&mut self.db)?;
            let was_blocked =
                std::mem::replace(&mut requested.is_blocked, step == DefragmentationStep::Waiting);
            if requested.is_blocked && !was_blocked {
                let message =
                    "defragmentation is waiting for a compaction to finish, or for a snapshot to be sent";
                self.shared.logger.info(message, &[]);
            }
            return Ok(step);
        }
        let progress =
            self.db.defragment_step_below(self.automatic.map_or(u64::MAX, |run| run.size_limit))?;
        Ok(if progress.done { DefragmentationStep::Done } else { DefragmentationStep::Working })
    }

    fn close(mut self) {
        if let Err(error) = self.db.save_checksums() {
            self.fail("failed to sync backend", &error);
        }
        checksums::log_write_error(&self.shared.logger, &mut self.db);
        self.respond(&Err("etcdserver: server stopped".into()));
        if let Err(error) = self.db.close() {
            self.shared.logger.error("failed to close backend", &[("error", error.to_string().into())]);
        }
    }

    fn fail(&self, what: &'static str, error: &bolt::Error) -> ! {
        let fields = match error {
            bolt::Error::Corrupt(_) => super::lines::fields_of_corruption(error, &self.shared.core),
            _ => fields_of_end(error, error.is_no_space()),
        };
        self.shared.fail(Failure::Database, what, fields)
    }
}

/// Opens a file once no other process has locked it. Calls `wait` before each further try; `None` if that says that
/// there is none.
///
/// A tool that waits for the database of a running member looks at its name again and again. So it may be the first
/// to lock a file that has just been put there.
fn when_free<T>(
    mut open: impl FnMut() -> Result<T, bootstrap::Error>,
    mut wait: impl FnMut() -> bool,
) -> Option<Result<T, bootstrap::Error>> {
    loop {
        match open() {
            Err(bootstrap::Error::Database(bolt::Error::Locked { .. })) => {
                if !wait() {
                    return None;
                }
            }
            done => return Some(done),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The member ended when a tool that waited for its database had locked the one that the leader sent.
    #[test]
    fn a_database_that_others_have_locked_is_waited_for() {
        let locked =
            || -> Result<i32, bootstrap::Error> { Err(bolt::Error::Locked { path: "/db".into() }.into()) };
        let (mut tries, mut waits) = (0, 0);
        let open = || {
            tries += 1;
            if tries < 4 { locked() } else { Ok(7) }
        };
        let opened = when_free(open, || {
            waits += 1;
            true
        });
        assert_eq!((opened.unwrap().unwrap(), waits), (7, 3));
        assert!(when_free(locked, || false).is_none(), "the process stops");
    }
}
