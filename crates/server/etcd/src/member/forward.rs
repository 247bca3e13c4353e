//! Forwards keepalives and questions about lease times to the peer port of the leader, because only the
//! leader can answer them. The answers go to the network threads as if they came from the member thread.
//!
//! Forwarding does not hold up the member thread. A bounded number of requests is under way at a time, each
//! with the usual request timeout. While no leader answers, they are tried again, as in etcd: a newly elected
//! leader refuses them only for a short time.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use api::Status;
use api::error::ErrorCode;
use api::etcdserverpb::LeaseTimeToLiveRequest;
use etcdserver::effect::{Asker, LeaseQuestion, LeaseTimes, Renewal, ReplyTo};
use rafthttp::call::{self, LeaseError, LeaseReport};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::mail::{Mail, MemberInput};
use crate::member::handle::Shared;

/// Most requests under way at once. The time that a request waits for a place counts towards its timeout.
const UNDER_WAY_MAX: usize = 256;
/// A request for the keys of a lease takes a further place for each so many keys, because its response is buffered.
const KEYS_PER_PLACE: usize = 1_024;
/// Most requests that may wait or be under way. Further ones are refused with "too many requests".
const WAITING_MAX: usize = 1 << 14;
/// Pause before the leader is looked up and asked again.
const RETRY: Duration = Duration::from_millis(50);
/// Longest wait for a read index when the leader does not know a lease that this member has.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// After such a wait in vain, the leader is trusted for this many times as long.
const BACKOFF_FACTOR: u32 = 10;

/// A request for the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Forward {
    Renew(Renewal),
    Times(LeaseQuestion),
}

impl Forward {
    fn reply_to(&self) -> ReplyTo {
        match self {
            Forward::Renew(renewal) => renewal.reply_to,
            Forward::Times(question) => question.reply_to,
        }
    }
}

/// Forwards what the member thread hands over, for as long as the process runs. Must run on a `LocalSet`.
pub(crate) async fn run(shared: Arc<Shared>) {
    let places = Arc::new(Semaphore::new(UNDER_WAY_MAX));
    // Separate, so that keepalives do not wait behind large responses.
    let key_places = Arc::new(Semaphore::new(UNDER_WAY_MAX));
    let waiting = Arc::new(Semaphore::new(WAITING_MAX));
    let catch_up = Rc::new(CatchUp::default());
    let mut batch = Vec::new();
    loop {
        shared.forwards.waker().0.notified().await;
        shared.forwards.take(&mut batch);
        for forward in batch.drain(..) {
            // A peer that takes this member for the leader will look for the leader again by itself.
            if forward.reply_to().asker == Asker::Peer {
                shared.peer_calls.refuse(forward.reply_to());
                continue;
            }
            let Ok(ticket) = waiting.clone().try_acquire_owned() else {
                refuse(&shared, forward, ErrorCode::TooManyRequests);
                continue;
            };
            let (places, count) = match forward {
                Forward::Times(LeaseQuestion { lease: Some(lease), keys: true, .. }) => {
                    let keys = shared.published.load().store.leases.key_count(lease);
                    (key_places.clone(), (1 + keys / KEYS_PER_PLACE).min(UNDER_WAY_MAX / 2))
                }
                _ => (places.clone(), 1),
            };
            let (shared, catch_up) = (shared.clone(), catch_up.clone());
            tokio::task::spawn_local(async move {
                let deadline = Instant::now() + shared.request_timeout();
                let place = tokio::time::timeout_at(deadline, places.acquire_many_owned(count as u32)).await;
                let leader = || shared.published.load().role.leader;
                if let Err(why) = in_time(deadline, leader, pass_on(&shared, &catch_up, forward)).await {
                    refuse(&shared, forward, why);
                }
                drop((place, ticket));
            });
        }
    }
}

/// Does the work, or says why it was not done by then.
async fn in_time(
    deadline: Instant,
    leader: impl Fn() -> u64,
    work: impl Future<Output = ()>,
) -> Result<(), ErrorCode> {
    tokio::time::timeout_at(deadline, work).await.map_err(|_| unanswered(leader()))
}

/// The error for a request that no leader has answered in time. `leader` is the one that is known at its end, or 0.
/// Clients that want a leader give up a member only if it says that it has none.
pub(crate) fn unanswered(leader: u64) -> ErrorCode {
    if leader == 0 { ErrorCode::NoLeader } else { ErrorCode::Timeout }
}

fn refuse(shared: &Shared, forward: Forward, why: ErrorCode) {
    let to = forward.reply_to();
    let status = Status::from(why);
    shared.tell_call(to, Mail::Refused(vec![(to, status)]));
}

/// Asks the current leader until there is an answer. If this member has become the leader in the meantime,
/// the request goes back to the member thread.
async fn pass_on(shared: &Arc<Shared>, catch_up: &CatchUp, forward: Forward) {
    loop {
        let state = shared.published.load_full();
        if state.role.is_leader {
            // The published role may be old: a long apply holds it up, and the request would come back at once.
            tokio::time::sleep(RETRY).await;
            return shared.member.push(match forward {
                Forward::Renew(renewal) => MemberInput::Renew(vec![renewal]),
                Forward::Times(question) => MemberInput::LeaseTimes(vec![question]),
            });
        }
        let leader = state.store.cluster.member(state.role.leader).map(|member| member.peer_urls.clone());
        if let Some(urls) = leader {
            let present = || shared.published.load().role.leader;
            if let Some(mail) =
                while_leading(state.role.leader, present, ask(shared, catch_up, &urls, forward)).await
            {
                return shared.tell_call(forward.reply_to(), mail);
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// The answer of a leader, if it has one before there is another leader. One that stands still is replaced long
/// before the time-out, and a lease of a few seconds would end meanwhile.
async fn while_leading<T>(
    leader: u64,
    present: impl Fn() -> u64,
    answer: impl Future<Output = Option<T>>,
) -> Option<T> {
    let replaced = async {
        while [0, leader].contains(&present()) {
            tokio::time::sleep(RETRY).await;
        }
    };
    tokio::select! {
        answer = answer => answer,
        () = replaced => None,
    }
}

/// The answer of the member at these URLs, if it has one.
async fn ask(shared: &Arc<Shared>, catch_up: &CatchUp, urls: &[String], forward: Forward) -> Option<Mail> {
    let by = (shared.transport.dialer(), shared.request_timeout());
    let (lease, error, not_found) = match forward {
        Forward::Renew(renewal) => match call::renew_lease(by, urls, renewal.lease).await {
            Ok(ttl) => return Some(Mail::Renewed(vec![(renewal, ttl)])),
            Err(error) => (renewal.lease, error, Mail::Renewed(vec![(renewal, 0)])),
        },
        Forward::Times(question) => {
            let lease = question.lease?;
            match call::lease_times(by, urls, LeaseTimeToLiveRequest { id: lease, keys: question.keys }).await
            {
                Ok(report) => return Some(mail_of(shared, question, report).await),
                Err(error) => (lease, error, Mail::LeaseTimes(vec![(question, LeaseTimes::None)])),
            }
        }
    };
    let exists = move |shared: &Shared| shared.published.load().store.leases.get(lease).is_some();
    match error {
        LeaseError::NotFoundUnconfirmed if exists(shared) && !catch_up.is_lagging() => {
            // Either the leader has not applied the grant, or this member has not applied the revocation.
            let own = shared.clone();
            catch_up.wait(CATCH_UP_MAX, async move { own.read_index().await.is_ok() && exists(&own) }).await;
            (!exists(shared)).then_some(not_found)
        }
        LeaseError::NotFound | LeaseError::NotFoundUnconfirmed => Some(not_found),
        LeaseError::Other(_) => None,
    }
}

/// Passes the leader's report on. With older permissions than the leader's, this member would show keys that were written
/// after the access to them was revoked, so it then catches up first.
async fn mail_of(shared: &Shared, question: LeaseQuestion, report: LeaseReport) -> Mail {
    let LeaseReport { response, auth_revision } = report;
    let is_outdated = {
        let state = shared.published.load();
        auth_revision
            .map_or(state.absence.is_some(), |revision| revision != state.store.auth.enforced_revision())
    };
    if question.keys
        && is_outdated
        && let Err(status) = shared.read_index().await
    {
        return Mail::Refused(vec![(question.reply_to, status)]);
    }
    let times = LeaseTimes::One { granted: response.granted_ttl, left: response.ttl };
    Mail::LeaseKeys(question, times, response.keys)
}

/// Tells whether this member lags, and must therefore not contradict the leader. Keepalives are answered in order, so
/// waiting for each revoked lease would let the live ones on its stream expire.
#[derive(Default)]
struct CatchUp {
    /// Has one more reference for each check that is late or has recently failed.
    lagging: Rc<()>,
}

impl CatchUp {
    fn is_lagging(&self) -> bool {
        Rc::strong_count(&self.lagging) > 1
    }

    /// Waits up to `limit` for a check of whether this member is ahead of the leader.
    async fn wait(&self, limit: Duration, is_ahead: impl Future<Output = bool> + 'static) {
        let (started, mut is_ahead) = (Instant::now(), Box::pin(is_ahead));
        let verdict = tokio::time::timeout(limit, &mut is_ahead).await.ok();
        if verdict == Some(true) {
            return;
        }
        let (lagging, backoff) = (self.lagging.clone(), limit.max(BACKOFF_FACTOR * started.elapsed()));
        tokio::task::spawn_local(async move {
            if verdict == Some(false) || !is_ahead.await {
                tokio::time::sleep(backoff).await;
            }
            drop(lagging);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};

    use super::*;

    /// Keepalives that a follower had passed on waited seven seconds for a leader that stood still, although the
    /// next one had long been elected. Leases ended meanwhile.
    #[tokio::test]
    async fn nobody_waits_for_a_leader_that_was_replaced() {
        let looks = Cell::new(0);
        let present = || [1, 0, 2][looks.replace(looks.get() + 1)];
        assert_eq!(while_leading(1, present, pending::<Option<()>>()).await, None);
        assert_eq!(looks.get(), 3, "an election alone replaces nobody");
        assert_eq!(while_leading(1, || 1, ready(Some(7))).await, Some(7));
    }

    #[tokio::test]
    async fn a_member_lags_while_a_check_is_late_and_after_one_has_failed() {
        let test = async {
            let (catch_up, (finish, finished)) = (CatchUp::default(), tokio::sync::oneshot::channel());
            catch_up.wait(Duration::ZERO, ready(true)).await;
            assert!(!catch_up.is_lagging());
            catch_up.wait(Duration::ZERO, async { finished.await.unwrap() }).await;
            tokio::task::yield_now().await;
            assert!(catch_up.is_lagging());
            finish.send(true).unwrap();
            tokio::task::yield_now().await;
            assert!(!catch_up.is_lagging());
            catch_up.wait(Duration::from_hours(1), ready(false)).await;
            tokio::task::yield_now().await;
            assert!(catch_up.is_lagging());
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }

    /// A keepalive that was on its way to a leader when the quorum was lost got `request timed out`, where etcd says
    /// that there is no leader.
    #[tokio::test]
    async fn who_waits_in_vain_for_a_leader_is_told_that_there_is_none() {
        let now = Instant::now();
        assert_eq!(in_time(now, || 0, pending::<()>()).await, Err(ErrorCode::NoLeader));
        assert_eq!(in_time(now, || 7, pending::<()>()).await, Err(ErrorCode::Timeout));
        assert_eq!(in_time(now, || 0, ready(())).await, Ok(()));
    }
}
