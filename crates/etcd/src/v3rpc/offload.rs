//! Moves reads that are expensive, or that must wait for the disk, from a network thread to workers.
//!
//! Every read is first tried on the network thread, with a small budget. If that does not suffice, the read waits here
//! for a worker. Each [`Class`] has its own workers, and within a class connections take turns. Workers run at a low
//! priority, and stop when the call ends.
//!
//! Switching threads costs more than reading one key from a fast disk. So a worker takes several such gets, starts all
//! their reads, and then waits for them.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::Status;
use api::error::ErrorCode;
use bytes::Bytes;
use etcdserver::apply::deferred::Deferred;
use etcdserver::effect::ReplyTo;
use etcdserver::fair::FairQueue;
use etcdserver::limits::{INLINE_READ_WORK, READS_MAX};
use etcdserver::read::RangeStream;
use mvcc::{Budget, DiskAccess, Interruption, Revision};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::client::Calls;
use super::memory::{RESPONSE_TOO_LARGE, TXN_RESPONSE_TOO_LARGE};
use super::reads::{Request, Response};
use super::thread::{Connections, Thread};
use super::{Clients, Read, Services, Waiting, range_stream, unread};
use crate::mail::Door;
use crate::member::handle::Shared;
use crate::member::workers::readers;

/// The budget of a read once its iteration of the event loop has done enough. Reads of a few keys still fit.
const CROWDED_READ_WORK: u64 = 256;
/// A read within that budget that takes longer has probably waited for the disk.
const CACHED_READ_MAX: Duration = Duration::from_micros(60);
/// How many small reads check the page cache after a slow one, and after one that has missed it.
const CHECKS_AFTER_SLOW: u32 = 32;
const CHECKS_AFTER_MISS: u32 = 1 << 16;
/// A larger read checks each of its records, so it counts as one more for every so much work.
const WORK_PER_CHECK: u64 = 32;
/// While clients are busy reading more than this, further bulk responses would only wait in memory.
const BULK_AHEAD_BYTES: usize = 64 << 20;
/// Clients that read less than this in such an interval are not worth waiting for.
const DRAIN_MIN_BYTES: usize = 2 << 20;
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);

const DEFERRED_TXNS_MAX: usize = 4_096;

/// Reads that wait for the same workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// It looks at many keys, and returns a limited number.
    Scan,
    /// It may return any number of keys.
    Bulk,
    /// It reads a few keys that are not in the page cache.
    Disk,
    /// It reads one key that is not in the page cache.
    Get,
}

impl Class {
    const ALL: [Class; 4] = [Class::Scan, Class::Bulk, Class::Disk, Class::Get];

    pub(super) fn of(request: &Request<'_>, why: Interruption) -> Class {
        let any = |wanted| match request {
            Request::Range(range) => unread::is_range_of(range, wanted),
            Request::Txn(txn) => unread::has_range_of(txn, wanted),
        };
        match why {
            _ if any(unread::Size::Bulk) => Class::Bulk,
            Interruption::Uncached(_) if request.is_single_key() => Class::Get,
            Interruption::Uncached(_) if !any(unread::Size::List) => Class::Disk,
            _ => Class::Scan,
        }
    }

    /// Workers for each network thread, of which there is one for two cores. A disk needs many requests at once.
    fn workers(self) -> usize {
        match self {
            Class::Scan | Class::Bulk => 2,
            Class::Disk | Class::Get => 32,
        }
    }

    /// The work of one read. It limits the responses that many workers hold at once to about 32 MiB in each class.
    fn work_max(self) -> u64 {
        match self {
            Class::Scan | Class::Bulk => u64::MAX,
            Class::Disk => 8 << 10,
            Class::Get => 512,
        }
    }

    /// How many waiting reads a worker takes at once. Their responses are sent together.
    fn batch_max(self) -> usize {
        if self == Class::Get { 16 } else { 1 }
    }
}

/// What a worker does for a call.
pub(crate) enum Work {
    /// A read, and why it was interrupted on the network thread.
    Read(Read, Interruption),
    /// Makes the next message of a stream.
    Stream(Box<RangeStream>),
    /// Completes the response to a write that has been applied.
    Txn { txn: Box<Deferred>, _counted: Arc<()> },
}

/// Stops a worker when it is dropped, which is when its call ends.
pub(crate) struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Job {
    to: ReplyTo,
    work: Work,
    budget: Budget,
}

enum Output {
    Read {
        read: Read,
        response: Response,
        took: Duration,
        work: u64,
    },
    /// The read needs more than its class allows.
    Exhausted(Read),
    Encoded([Bytes; 2]),
    Stream(Box<RangeStream>, Option<Bytes>),
}

/// Runs the jobs of one worker.
fn run_batch(shared: &Shared, jobs: Vec<Job>) -> Vec<(ReplyTo, Result<Output, Status>)> {
    if jobs.len() > 1 {
        let state = shared.published.load_full();
        for revision in jobs.iter().filter_map(|job| job.work.uncached()) {
            state.store.view.start_loading(revision);
        }
    }
    jobs.into_iter().map(|Job { to, work, budget }| (to, work.run_within_memory(shared, &budget))).collect()
}

impl Work {
    /// The record that was not in the page cache.
    fn uncached(&self) -> Option<Revision> {
        match self {
            Work::Read(_, Interruption::Uncached(revision)) => Some(*revision),
            _ => None,
        }
    }

    fn run_within_memory(self, shared: &Shared, budget: &Budget) -> Result<Output, Status> {
        let too_large =
            if matches!(self, Work::Txn { .. }) { TXN_RESPONSE_TOO_LARGE } else { RESPONSE_TOO_LARGE };
        let output = self.run(shared, budget);
        if budget.interruption() != Some(Interruption::OutOfMemory) {
            return output;
        }
        drop(output);
        telemetry::system::memory::give_back(true);
        shared.logger.warn("rejected a read whose response does not fit into memory", &[]);
        Err(too_large)
    }

    /// A read uses the newest state, which is at least as new as the one that it has waited for.
    fn run(self, shared: &Shared, budget: &Budget) -> Result<Output, Status> {
        let began = Instant::now();
        let state = shared.published.load().store.clone();
        match self {
            Work::Read(read, _) => {
                let identity = shared.auth.identify(&state.auth, &read.who)?;
                let caller = authn::caller(identity.as_deref());
                let response =
                    Request::parse(read.method, &read.request)?.execute(&state, caller, budget, Vec::new());
                if budget.interruption() == Some(Interruption::Exhausted) {
                    return Ok(Output::Exhausted(read));
                }
                Ok(Output::Read { read, response, took: began.elapsed(), work: budget.spent() })
            }
            Work::Stream(mut stream) => {
                let mut message = Vec::new();
                let has_message = stream.next(&state, budget, &mut message)?;
                Ok(Output::Stream(stream, has_message.then(|| message.into())))
            }
            Work::Txn { txn, .. } => Ok(Output::Encoded(txn.finish(budget)?.into_pieces(&state.ids))),
        }
    }
}

/// The reads of one network thread that wait for a worker, or have one.
pub(super) struct Offload {
    /// Both by [`Class`]. The flows are connections.
    queues: [FairQueue<u32, ReplyTo>; Class::ALL.len()],
    running: [usize; Class::ALL.len()],
    /// Each deferred transaction holds a reference.
    deferred: Arc<()>,
    pub(super) wake: Rc<Notify>,
    /// How many of the next reads check the page cache.
    checks: u32,
    /// Bytes that clients have read since `drain_since`.
    drained: usize,
    drain_since: Instant,
    /// Whether they have read quickly in the interval before.
    is_draining: bool,
}

impl Offload {
    pub(super) fn new() -> Offload {
        Offload {
            queues: Class::ALL.map(|_| FairQueue::new(1)),
            running: Default::default(),
            deferred: Arc::default(),
            wake: Rc::default(),
            checks: 0,
            drained: 0,
            drain_since: Instant::now(),
            is_draining: true,
        }
    }

    /// Whether a further transaction that may defer its ranges must be rejected. Each pins a view while it waits.
    pub(super) fn is_backlogged(&self) -> bool {
        Arc::strong_count(&self.deferred) > DEFERRED_TXNS_MAX
    }

    pub(super) fn push_txn(&mut self, to: ReplyTo, txn: Box<Deferred>, calls: &mut Calls) {
        let work = Work::Txn { txn, _counted: self.deferred.clone() };
        self.push(to, Class::Bulk, work, calls).expect("a transaction is never rejected");
    }

    pub(super) fn has_bulk(&self) -> bool {
        !self.queues[Class::Bulk as usize].is_empty()
    }

    /// The budget of a read on the network thread.
    pub(super) fn budget(&self, is_crowded: bool) -> Budget {
        let disk = if self.checks > 0 { DiskAccess::Avoid } else { DiskAccess::Unchecked };
        Budget::of(if is_crowded { CROWDED_READ_WORK } else { INLINE_READ_WORK }).with_disk(disk)
    }

    /// Learns from a read on the network thread whether the database is in the page cache.
    pub(super) fn observe(&mut self, budget: &Budget, took: Duration) {
        if matches!(budget.interruption(), Some(Interruption::Uncached(_))) {
            self.checks = CHECKS_AFTER_MISS;
        } else if self.checks > 0 {
            // The checks themselves make a read slow, so its duration says nothing about the disk.
            self.checks = self.checks.saturating_sub((1 + budget.spent() / WORK_PER_CHECK) as u32);
        } else if took > CACHED_READ_MAX * (1 + budget.spent() / CROWDED_READ_WORK) as u32 {
            self.checks = CHECKS_AFTER_SLOW;
        }
    }

    /// Notes that a client has read so many bytes of its responses.
    pub(super) fn client_has_read(&mut self, bytes: usize) {
        if bytes > 0 && self.has_bulk() {
            self.drained += bytes;
            self.wake.notify_one();
        }
    }

    /// Whether a further bulk read should wait for the `unread` bytes of earlier ones.
    fn is_ahead(&mut self, unread: usize) -> bool {
        if self.drain_since.elapsed() >= DRAIN_INTERVAL || unread <= BULK_AHEAD_BYTES {
            self.is_draining =
                std::mem::take(&mut self.drained) >= DRAIN_MIN_BYTES || unread <= BULK_AHEAD_BYTES;
            self.drain_since = Instant::now();
        }
        self.is_draining && unread > BULK_AHEAD_BYTES
    }

    /// Lets a call wait for a worker.
    pub(super) fn push(
        &mut self,
        to: ReplyTo,
        class: Class,
        work: Work,
        calls: &mut Calls,
    ) -> Result<(), Status> {
        let queue = &mut self.queues[class as usize];
        // A transaction has had its effect, so it must not look rejected. Proposals have their own limit.
        if queue.len() >= READS_MAX && matches!(work, Work::Read(..)) {
            return Err(ErrorCode::TooManyRequests.into());
        }
        calls.insert(to.stream, Waiting::Queued(work));
        queue.push(to.connection, 1, to);
        self.wake.notify_one();
        Ok(())
    }
}

impl Services {
    /// Takes the next reads of a class, if a worker is free for them.
    fn next_batch(&mut self, class: Class, clients: &mut Clients) -> Option<Vec<Job>> {
        let running = self.offload.running[class as usize];
        // Responses count as unread only once they are complete. Those in progress probably resemble the last one.
        let is_busy = running >= class.workers()
            || (class == Class::Bulk && running > 0 && !self.unread.has_space_for(running * self.list_bytes));
        let is_full = self.unread.is_full();
        if is_busy || (class == Class::Bulk && !is_full && self.offload.is_ahead(self.unread.bytes())) {
            return None;
        }
        let jobs: Vec<Job> =
            std::iter::from_fn(|| self.next_job(class, is_full, clients)).take(class.batch_max()).collect();
        if jobs.is_empty() {
            return None;
        }
        self.offload.running[class as usize] += 1;
        Some(jobs)
    }

    fn next_job(&mut self, class: Class, is_full: bool, clients: &mut Clients) -> Option<Job> {
        loop {
            let to = self.offload.queues[class as usize].pop()?;
            let Some(client) = clients.get_mut(&to.connection) else { continue };
            let must_wait = self.unread.is_overfull_with(0)
                && (unread::is_behind(client.connection.replies())
                    || (class == Class::Scan && self.memory.is_tight()));
            let calls = &mut client.calls;
            match calls.remove(&to.stream) {
                Some(Waiting::Queued(Work::Read(read, _)))
                    if must_wait || (is_full && unread::may_be_long(read.method, &read.request)) =>
                {
                    calls.insert(to.stream, Waiting::Read(read));
                    self.put_off(to);
                }
                Some(Waiting::Queued(Work::Stream(stream))) if self.unread.is_overfull_with(0) => {
                    calls.insert(to.stream, Waiting::RangeStream(stream));
                    self.put_off(to);
                }
                Some(Waiting::Queued(work)) => {
                    let cancelled = Arc::new(AtomicBool::new(false));
                    calls.insert(to.stream, Waiting::Running(CancelOnDrop(cancelled.clone())));
                    let disk = if self.offload.checks > CHECKS_AFTER_SLOW {
                        DiskAccess::Wait
                    } else {
                        DiskAccess::Unchecked
                    };
                    // The JSON gateway joins the pieces of a response. A stream grows its message, and then copies it.
                    let copies = match work {
                        Work::Stream(_) => 2,
                        _ => u64::from(to.connection == Door::Gateway.connection()),
                    };
                    let budget = Budget::until(cancelled)
                        .with_limit(class.work_max())
                        .with_disk(disk)
                        .with_guard(self.memory.guard(copies));
                    return Some(Job { to, work, budget });
                }
                // The call has ended.
                other => calls.extend(other.map(|other| (to.stream, other))),
            }
        }
    }

    fn finish_job(&mut self, to: ReplyTo, output: Result<Output, Status>, clients: &mut Clients) {
        let Some(client) = clients.get_mut(&to.connection) else { return };
        if client.calls.remove(&to.stream).is_none() {
            return;
        }
        let replies = client.connection.replies();
        let sent = output.and_then(|output| match output {
            Output::Read { read, response, took, work } => {
                self.work += work;
                (self.reading, self.lap) = (to.connection, Instant::now() - took);
                let request = Request::parse(read.method, &read.request)?;
                self.respond((&request, &read.request, read.since), response, replies, to.stream)
            }
            Output::Exhausted(read) => self.offload.push(
                to,
                Class::Scan,
                Work::Read(read, Interruption::Exhausted),
                &mut client.calls,
            ),
            Output::Stream(stream, message) => {
                let stream = range_stream::send(stream, message, to.stream, replies, &mut client.calls);
                stream.map_or(Ok(()), |stream| self.feed_range(stream, to, replies, &mut client.calls))
            }
            Output::Encoded([_, body]) if !self.admits_response(body.len(), replies) => {
                Err(TXN_RESPONSE_TOO_LARGE)
            }
            Output::Encoded(pieces) => {
                replies.reply_pieces(to.stream, pieces);
                Ok(())
            }
        });
        if let Err(status) = sent {
            replies.reply_status(to.stream, status.code, &status.message);
        }
        self.charge_work(client, to.stream);
        self.touch(to.connection, client);
    }
}

impl Thread {
    /// Starts workers, and sends their results.
    pub(super) async fn offload_worker(self: Rc<Thread>) {
        let wake = self.connections.borrow().services.offload.wake.clone();
        let mut running = JoinSet::new();
        loop {
            let has_bulk = {
                let Connections { clients, services, .. } = &mut *self.connections.borrow_mut();
                for class in Class::ALL {
                    while let Some(jobs) = services.next_batch(class, clients) {
                        let shared = services.shared.clone();
                        running
                            .spawn_blocking_on(move || (class, run_batch(&shared, jobs)), readers().handle());
                    }
                }
                services.offload.has_bulk()
            };
            let first = tokio::select! {
                Some(done) = running.join_next() => done,
                () = wake.notified() => continue,
                () = tokio::time::sleep(DRAIN_INTERVAL), if has_bulk => continue,
            };
            for done in std::iter::once(first).chain(std::iter::from_fn(|| running.try_join_next())) {
                let (class, outputs) =
                    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
                let Connections { clients, services, .. } = &mut *self.connections.borrow_mut();
                services.offload.running[class as usize] -= 1;
                for (to, output) in outputs {
                    services.finish_job(to, output, clients);
                }
            }
            self.flush_turn();
            // The JSON gateway must take over its responses before the next read starts, or they would not count.
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pages of a long range were slow because of the checks, which therefore never ended.
    #[test]
    fn checks_of_the_page_cache_end_unless_they_find_a_miss() {
        let (mut offload, slow) = (Offload::new(), Duration::from_secs(1));
        offload.observe(&Budget::of(1), slow);
        for _ in 0..CHECKS_AFTER_SLOW {
            assert!(offload.checks > 0);
            offload.observe(&Budget::of(1), slow);
        }
        assert_eq!(offload.checks, 0);
    }
}
