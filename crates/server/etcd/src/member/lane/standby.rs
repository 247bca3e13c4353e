//! The member thread's loop, and the standby thread that continues it while a sole member's WAL write stalls.
//!
//! A sole member writes its WAL on the member thread, which saves two wake-ups. It unlocks the [`Lane`] meanwhile. If
//! the write takes long, the standby thread runs the lane as if the log thread were writing, so requests still time
//! out and queries are still served.
//!
//! Invariants:
//! 1. The member thread claims the WAL before it unlocks the lane, and keeps it until the write is reported. So later
//!    batches are written and reported after this one.
//! 2. Whoever locks the lane first takes back the lent leases.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use etcdserver::effect::Append;
use parking_lot::{Mutex, MutexGuard};

use super::{Lane, STACK_BYTES};
use crate::mail::MemberInput;
use crate::member::handle::Shared;
use crate::member::log;

/// The standby thread takes over when two consecutive checks find the same write.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

struct Driver<'a> {
    lane: Mutex<Lane>,
    shared: &'a Shared,
    log: &'a log::Lane,
    /// Incremented before and after each write of the member thread, so it is odd during one.
    writes: AtomicU64,
}

impl Lane {
    /// Runs until told to stop, then writes everything applied to the database file, durably.
    pub(crate) fn run(self) {
        self.shared.transport.set_removed(self.member.applier().cluster().removed());
        let (shared, log) = (self.shared.clone(), self.log.clone());
        let driver = Driver { lane: Mutex::new(self), shared: &shared, log: &log, writes: AtomicU64::new(0) };
        thread::scope(|scope| driver.run(scope));
        driver.lane.into_inner().finish();
    }

    /// Lends the leases to the network threads. Returns false if keepalives are already waiting for this thread.
    fn lend_leases(&mut self) -> bool {
        if !self.member.outbox().renewed.is_empty() {
            return false;
        }
        let rejected = self.member.lend_leases().and_then(|leases| self.shared.keepalives.lend(leases));
        let Some(leases) = rejected else { return true };
        self.member.return_leases(leases);
        false
    }

    fn reclaim_leases(&mut self) {
        if let Some((leases, renewed)) = self.shared.keepalives.reclaim() {
            self.member.return_leases(leases);
            self.shared.metrics.lane.lease_renewed.bump(renewed);
        }
    }
}

impl Driver<'_> {
    fn run<'scope>(&'scope self, scope: &'scope thread::Scope<'scope, '_>) {
        // Dropping the sender stops the standby thread. Members of a larger cluster never start it.
        let mut standby: Option<mpsc::Sender<()>> = None;
        let (mut lane, mut batch) = (self.lane.lock(), Vec::new());
        while !lane.stopping {
            lane.begin_turn(&mut batch);
            while let Some(append) = lane.settle_until_inline() {
                standby = standby.or_else(|| {
                    let (running, stopped) = mpsc::channel();
                    let builder = thread::Builder::new().name("standby".into()).stack_size(STACK_BYTES);
                    // Without a standby thread, the log thread writes.
                    builder.spawn_scoped(scope, move || self.stand_by(&stopped)).is_ok().then_some(running)
                });
                if standby.is_some() && lane.lend_leases() {
                    lane = self.write(lane, &append);
                } else {
                    self.log.push(log::Job::Append(append));
                }
            }
            lane.end_turn();
        }
    }

    fn write<'a>(&'a self, lane: MutexGuard<'a, Lane>, append: &Append) -> MutexGuard<'a, Lane> {
        let mut wal = self.log.claim();
        self.writes.fetch_add(1, Ordering::AcqRel);
        drop(lane);
        wal.append(self.shared, append);
        self.writes.fetch_add(1, Ordering::AcqRel);
        let mut persisted = append.ready.map(MemberInput::Persisted);
        let lane = self.lane.try_lock();
        if lane.is_none() {
            // This also wakes the standby thread, which then gives the lane back.
            self.shared.member.extend(persisted.take().into_iter());
        }
        drop(wal);
        let mut lane = lane.unwrap_or_else(|| self.lane.lock());
        lane.reclaim_leases();
        if let Some(persisted) = persisted {
            lane.input(persisted);
        }
        lane
    }

    fn stand_by(&self, stopped: &Receiver<()>) {
        let (mut seen, mut batch) = (0, Vec::new());
        while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let write = self.writes.load(Ordering::Acquire);
            if std::mem::replace(&mut seen, write) != write || write.is_multiple_of(2) {
                continue;
            }
            let Some(mut lane) = self.lane.try_lock() else { continue };
            lane.reclaim_leases();
            // The member thread has left in the middle of a turn, and also resumes there.
            while !lane.stopping && self.writes.load(Ordering::Acquire) == write {
                lane.settle();
                lane.end_turn();
                lane.begin_turn(&mut batch);
            }
        }
    }
}
