//! Compares what the members store with the history, and the history with what the clients were told.

use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use client::Rpc;
use e2e::ledger::{LONG_TTL, LeaseFate};
use e2e::load::{revision_of, says_no};
use e2e::rpc::Link;
use harness::PATIENCE;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::record::{Hash, Record};
use super::watchers::{Cursor, request_progress};
use crate::verdict::{Check, Checked, Failure};

const POLL: Duration = Duration::from_millis(20);
/// How many leases, and how many old revisions, are examined each time.
const SAMPLES: usize = 6;
/// The errors of a member that leave the outcome of a request open.
const EXPECTED_ERRORS: &[&str] = &[
    "etcdserver: request timed out",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "etcdserver: request timed out, possibly due to connection lost",
    "etcdserver: leader changed",
    "etcdserver: no leader",
    "etcdserver: server stopped",
];

fn wrong(detail: String) -> Failure {
    Failure { check: Check::Data, detail }
}

fn unanswered<T>(what: &str, error: &Status) -> Checked<T> {
    Check::Progress.fail(format!("{what}: {}", error.message()))
}

/// Repeats a request while it fails in a way that an election can cause.
async fn call<R: Rpc + Clone>(link: &Link, request: R) -> Checked<R::Response> {
    let started = Instant::now();
    loop {
        let response = timeout(PATIENCE, link.call(request.clone())).await;
        match response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response"))) {
            Err(error) if !says_no(&error) && started.elapsed() < PATIENCE => sleep(POLL).await,
            response => return response.or_else(|error| unanswered(R::METHOD.path(), &error)),
        }
    }
}

pub(super) fn all_keys(revision: i64) -> pb::RangeRequest {
    pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() }
}

/// Revision 0 is the current one.
pub(super) async fn hash(link: &Link, revision: i64) -> Checked<Hash> {
    let response = call(link, pb::HashKvRequest { revision }).await?;
    // Upstream 3.5 does not return the revision.
    Ok(Hash {
        revision: revision.max(response.hash_revision),
        compacted: response.compact_revision,
        value: response.hash,
    })
}

async fn await_watchers(record: &Record, revision: i64, position: impl Fn() -> i64) -> Checked {
    let started = Instant::now();
    while position() < revision {
        record.check()?;
        if started.elapsed() > PATIENCE {
            return Check::Watch
                .fail(format!("revision {revision} does not arrive: {:?}", record.state.lock().watched));
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// Checks a linearizable read of all keys that was sent after a client had `seen` a revision. Returns its revision.
pub(super) async fn current_keys(record: &Record, seen: i64, response: &pb::RangeResponse) -> Checked<i64> {
    let revision = revision_of(response.header.as_ref());
    if revision < seen {
        return Check::Data.fail(format!("the revision has gone back from {seen} to {revision}"));
    }
    await_watchers(record, revision, || record.book.history.lock().last()).await?;
    record.book.history.lock().check_range("read", b"\0", b"\0", revision, &response.kvs).map_err(wrong)?;
    Ok(revision)
}

/// The clients must have stopped. A request that takes effect after this check fails the next one.
pub(super) async fn everything(record: &Record, random: &mut SmallRng) -> Checked {
    let (links, book) = (record.links(), &record.book);
    // Leases keep expiring, so this is the revision that every member has reached.
    let mut last = i64::MAX;
    let mut lists = Vec::new();
    for link in &links {
        let seen = book.seen();
        let response = call(link, all_keys(0)).await?;
        last = last.min(current_keys(record, seen, &response).await?);
        leases(record, link).await?;
        lists.push(call(link, pb::MemberListRequest { linearizable: true }).await?.members);
    }
    if lists.iter().any(|list| *list != lists[0]) {
        return Check::Membership.fail(format!("the member lists differ: {lists:?}"));
    }
    await_watchers(record, last, || record.state.lock().watched.values().copied().min().unwrap_or(0)).await?;
    let requests = book.ledger.lock().len();
    book.ledger.lock().explain(&book.history.lock(), last, requests).map_err(wrong)?;
    let reads = book.compare_reads(last).map_err(wrong)?;
    record.state.lock().reads += reads;
    let oldest = (record.state.lock().compacting.max(1) + 1).min(last);
    for revision in (1..SAMPLES).map(|_| random.random_range(oldest..=last)).chain([last]) {
        old_revision(record, &links, revision).await?;
    }
    if record.is_single_member() {
        compaction(record, &links[0]).await?;
        let replayed = timeout(PATIENCE, replay_history(record, &links[0], last)).await;
        replayed.unwrap_or_else(|_| Check::Watch.fail("a new watch does not receive the history"))?;
    }
    record.check()
}

async fn leases(record: &Record, link: &Link) -> Checked {
    let requests = record.book.ledger.lock().len();
    let expected = record.book.ledger.lock().leases(requests);
    let listed: Vec<i64> =
        call(link, pb::LeaseLeasesRequest {}).await?.leases.iter().map(|one| one.id).collect();
    if let Some(id) = listed.iter().find(|id| !expected.contains_key(id)) {
        return Check::Data.fail(format!("no client has requested the lease {id:x}"));
    }
    // The keys are read after the list, so that a revocation in between does no harm.
    let kvs = call(link, all_keys(0)).await?.kvs;
    for (id, (ttl, fate)) in &expected {
        let problem = match (fate, listed.contains(id)) {
            (LeaseFate::Alive, false) => "is lost",
            (LeaseFate::Gone, true) => "is back after its revocation",
            (_, false) if *ttl >= LONG_TTL && kvs.iter().any(|kv| kv.lease == *id) => "has left a key behind",
            _ => continue,
        };
        return Check::Data.fail(format!("lease {id:x} {problem}"));
    }
    // In a cluster, the keys come from the leader and the revision from another member.
    let alive =
        expected.iter().filter(|(_, (_, fate))| *fate == LeaseFate::Alive && record.is_single_member());
    for (&id, &(ttl, _)) in alive.take(SAMPLES) {
        let mut lease = call(link, pb::LeaseTimeToLiveRequest { id, keys: true }).await?;
        lease.keys.sort();
        let keys = record.book.history.lock().attached_at(id, revision_of(lease.header.as_ref()));
        let renewed = link.renew(id).await.or_else(|error| unanswered("keepalive", &error))?;
        if lease.keys != keys || lease.granted_ttl != ttl || lease.ttl > ttl || renewed != ttl {
            return Check::Data
                .fail(format!("{lease:?}, renewed for {renewed} s, should have {ttl} s and {keys:?}"));
        }
    }
    Ok(())
}

async fn old_revision(record: &Record, links: &[Link], revision: i64) -> Checked {
    let mut hashes = Vec::new();
    for link in links {
        let kvs = call(link, all_keys(revision)).await?.kvs;
        record.book.history.lock().check_range("old read", b"\0", b"\0", revision, &kvs).map_err(wrong)?;
        hashes.push(hash(link, revision).await?);
    }
    if hashes.iter().any(|hash| *hash != hashes[0]) {
        return Check::Divergence.fail(format!("the members have different hashes: {hashes:?}"));
    }
    Ok(())
}

/// What was compacted stays so, and the rest keeps its hash.
async fn compaction(record: &Record, link: &Link) -> Checked {
    let (compacting, compacted, hashes) = {
        let mut state = record.state.lock();
        (state.compacting, state.compacted, std::mem::take(&mut state.hashes))
    };
    let is_compacted =
        |error: Status| error.code() == Code::OutOfRange && error.message().contains("compacted");
    if compacted > 1 && !link.call(all_keys(compacted - 1)).await.is_err_and(is_compacted) {
        return Check::Data.fail(format!("the compaction at revision {compacted} is lost"));
    }
    for before in hashes.into_iter().filter(|hash| hash.revision > compacting) {
        let after = hash(link, before.revision).await?;
        if after.compacted == before.compacted && after != before {
            return Check::Data.fail(format!("{before:?} has become {after:?} after a restart"));
        }
    }
    Ok(())
}

/// A watch from the oldest revision must receive the same events as the watchers did.
async fn replay_history(record: &Record, link: &Link, last: i64) -> Checked {
    let mut cursor = Cursor { last: record.state.lock().compacting.max(1), may_lack_prev_kv: true };
    let (requests, queue) = tokio::sync::mpsc::channel(2);
    let pb::RangeRequest { key, range_end, .. } = all_keys(0);
    let create = pb::WatchCreateRequest {
        key,
        range_end,
        prev_kv: true,
        start_revision: cursor.last + 1,
        ..Default::default()
    };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    requests.try_send(pb::WatchRequest { request_union }).expect("the queue is empty");
    // This arrives while the watcher is still behind.
    request_progress(&requests);
    let mut responses = link.duplex(queue).await.or_else(|error| unanswered("watch", &error))?;
    while cursor.last < last {
        match responses.message().await {
            Ok(Some(response)) => {
                cursor.advance(record, &response).or_else(|wrong| Check::Watch.fail(wrong))?;
            }
            end => return Check::Watch.fail(format!("a new watch ends with {end:?}")),
        }
    }
    Ok(())
}

/// Errors of the connection are not checked.
pub(super) fn error_messages(record: &Record) -> Checked {
    for text in record.book.doubts.lock().keys() {
        let (_code, message) = text.split_once(": ").unwrap_or_default();
        if message.starts_with("etcdserver:") && !EXPECTED_ERRORS.contains(&message) {
            return Check::Data.fail(format!("upstream etcd does not return this error here: {text}"));
        }
    }
    Ok(())
}
