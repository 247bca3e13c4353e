//! Answers the progress requests of one client's watch stream.
//!
//! The response names a revision. It promises that every watcher of the stream has been sent all its events up to
//! that revision, and none after it: clients resume from there. The watchers may be served by different watches of
//! the cluster, on different members, so a round has two steps:
//!
//! 1. Each of these watches is asked for its progress, until all have answered. As on a member, there is no response
//!    while a watcher replays history or starts in the future.
//! 2. If one watcher has been sent events beyond the position of another, later events are held back until all have
//!    reached that revision. Otherwise a busy key could stay ahead of an idle one for ever.

use std::rc::Rc;
use std::time::Duration;

use api::etcdserverpb::{ResponseHeader, WatchResponse};
use tokio::time::Instant;

use super::Proxy;
use super::watch::{Outlet, Watcher};

/// The watch id of a progress response for a whole stream.
pub(super) const WHOLE_STREAM: i64 = -1;
/// Members drop the requests that they cannot answer at once, so these are repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a round waits for a follower to reach the newest revision that the proxy's clients have seen.
const CATCH_UP_MAX: Duration = Duration::from_millis(200);
/// How long the first step may take. The requests are then dropped.
const CONFIRM_MAX: Duration = Duration::from_secs(10);
/// How long events may be held back.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// Maximum number of responses per round. Further requests share these.
const REQUESTS_MAX: usize = 64;

/// The unanswered progress requests of a stream.
#[derive(Default)]
pub(super) struct Progress {
    round: Option<Round>,
    /// Requests that wait for the next round, because this one may report a revision from before them.
    queued: usize,
}

struct Round {
    requests: usize,
    began: Instant,
    /// The newest revision that the proxy had returned to any client when the round began.
    newest: i64,
    retry_at: Instant,
    give_up_at: Instant,
}

impl Progress {
    pub(super) fn request(&mut self) {
        self.queued = (self.queued + 1).min(REQUESTS_MAX);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.round.is_none() && self.queued == 0
    }

    /// When [`Progress::advance`] must be called even if no watcher has moved.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.round.as_ref().map(|round| round.retry_at)
    }

    /// Continues the current round, or begins the next. `watchers` are all that the stream has now.
    pub(super) fn advance(&mut self, proxy: &Proxy, outlet: &Outlet, watchers: &[Rc<Watcher>]) {
        let now = Instant::now();
        while !self.is_idle() {
            let round = self.round.get_or_insert_with(|| {
                watchers.iter().for_each(|watcher| watcher.is_confirmed.set(false));
                let (requests, newest) = (std::mem::take(&mut self.queued), proxy.newest.get());
                Round { requests, began: now, newest, retry_at: now, give_up_at: now + CONFIRM_MAX }
            });
            if let Some(header) = round.agree(outlet, watchers, now) {
                let response =
                    WatchResponse { header: Some(header), watch_id: WHOLE_STREAM, ..Default::default() };
                (0..round.requests).for_each(|_| outlet.send_progress(&response));
            } else if !watchers.is_empty() && now < round.give_up_at {
                return round.retry(proxy, outlet, watchers, now);
            }
            self.round = None;
            outlet.release();
        }
    }
}

impl Round {
    /// The header to respond with, once all watchers have reached a common revision.
    fn agree(&mut self, outlet: &Outlet, watchers: &[Rc<Watcher>], now: Instant) -> Option<ResponseHeader> {
        if !watchers.iter().all(|watcher| watcher.is_confirmed.get()) {
            return None;
        }
        let slowest = watchers.iter().min_by_key(|watcher| watcher.position())?;
        if slowest.position() < self.newest && now < self.began + CATCH_UP_MAX {
            return None;
        }
        let revision = outlet.held_after().unwrap_or_else(|| {
            let sent = watchers.iter().map(|watcher| watcher.next.get() - 1);
            sent.fold(slowest.position().max(outlet.announced()), i64::max)
        });
        if slowest.position() >= revision {
            return Some(ResponseHeader { revision, ..slowest.header() });
        }
        if outlet.held_after().is_none() {
            outlet.hold_after(revision);
            self.retry_at = now;
            self.give_up_at = now + HOLD_MAX;
        }
        None
    }

    /// Asks the cluster about the watchers that the round waits for, if that is due.
    fn retry(&mut self, proxy: &Proxy, outlet: &Outlet, watchers: &[Rc<Watcher>], now: Instant) {
        if now < self.retry_at {
            return;
        }
        self.retry_at = now + RETRY_INTERVAL;
        let goal = outlet.held_after().unwrap_or(self.newest);
        let is_awaited = |watcher: &&Rc<Watcher>| !watcher.is_confirmed.get() || watcher.position() < goal;
        proxy.watches.request_progress(watchers.iter().filter(is_awaited).map(|watcher| &watcher.topic));
    }
}
