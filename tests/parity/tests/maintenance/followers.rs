//! Leases, watches and keys where several members matter: each script on three Go members and on three of ours.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::ErrorCode;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{
    AlarmRequest, AlarmType, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveResponse, MoveLeaderRequest, TxnRequest, WatchRequest,
};
use client::Rpc;
use harness::{Binaries, Cluster, go_release, ours};
use parity::semantics::answer::holds;
use parity::semantics::request::{
    Op, PutOptions, RangeOptions, create, grant, put, range, then, time_to_live, watch,
};
use parity::semantics::target::{Metadata, ask_on, ask_on_with};
use parity::semantics::{Difference, Outcome, Received, Status, Stream, same};
use tonic::transport::Channel;

use super::run;
use super::several::{to, works};

/// SIGSTOP and SIGCONT.
const STOP: i32 = 19;
const CONTINUE: i32 = 18;

/// A renewal on a stream of its own.
async fn renew(at: &Channel, id: i64) -> Result<LeaseKeepAliveResponse, Difference> {
    let mut stream: Stream<LeaseKeepAliveRequest> = Stream::open(at.clone(), &Metadata(&[]));
    stream.send(LeaseKeepAliveRequest { id });
    stream.message().await
}

async fn times(at: &Channel, id: i64) -> Result<LeaseTimeToLiveResponse, Difference> {
    works("time to live", ask_on(at, time_to_live(id)).await)
}

/// LE-031, 032, 033, 035: leases used through a follower, and across a change of leaders.
async fn leases(cluster: &Cluster) -> Outcome {
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let (at_leader, at_follower) = (to(cluster, leader).await, to(cluster, follower).await);
    let begun = Instant::now();
    let granted = works("LE-031", ask_on(&at_follower, grant(77, 30)).await)?;
    same("LE-031, grant", (granted.id, granted.ttl), (77, 30))?;
    let seen = times(&at_follower, 77).await?;
    // The fewest whole seconds that can be left.
    let least = 29 - begun.elapsed().as_secs().cast_signed();
    same("LE-031, times", (seen.id, seen.granted_ttl, (least..=30).contains(&seen.ttl)), (77, 30, true))?;
    same("LE-031, renewal", renew(&at_follower, 77).await?.ttl, 30)?;
    same("LE-032, renewal", renew(&at_follower, 5).await?.ttl, 0)?;
    same("LE-032, times", times(&at_follower, 5).await?.ttl, -1)?;
    let listed = works("LE-035", ask_on(&at_follower, LeaseLeasesRequest {}).await)?;
    same("LE-035", listed.leases.iter().map(|lease| lease.id).collect::<Vec<_>>(), vec![77])?;

    tokio::time::sleep(Duration::from_secs(5)).await;
    let before = times(&at_leader, 77).await?.ttl;
    holds("LE-033, before", before <= 26, before)?;
    let (target_id, since) = (cluster.id(follower), Instant::now());
    works("LE-033", ask_on(&at_leader, MoveLeaderRequest { target_id }).await)?;
    cluster.until("the target leads", |cluster| cluster.leader() == follower);
    // A new leader gives leases their time when it applies the first entry of its term, which comes before this one.
    works("a put", ask_on(&at_follower, put("a", "1")).await)?;
    let after = times(&at_leader, 77).await?.ttl;
    // A slow machine may have used up some of the time that the new leader gave.
    let least = 29 - since.elapsed().as_secs().cast_signed();
    holds("LE-033, after", (least..=31).contains(&after), after)
}

/// LE-045: a leader that was paused while another one led revokes no lease that was renewed meanwhile.
async fn sleeper(cluster: &Cluster) -> Outcome {
    let leader = cluster.leader();
    let at = to(cluster, (leader + 1) % 3).await;
    works("a grant", ask_on(&at, grant(45, 3)).await)?;
    works("a put", ask_on(&at, put("kept", "1").lease(45)).await)?;
    // Requests that are forwarded to the paused leader are not answered.
    const LIMIT: Duration = Duration::from_millis(700);
    cluster.member(leader).signal(STOP);
    let start = Instant::now();
    let mut renewed = 0;
    while start.elapsed() < Duration::from_secs(8) {
        if start.elapsed() > Duration::from_secs(5) {
            cluster.member(leader).signal(CONTINUE);
        }
        // While there is no leader, no lease can be renewed.
        let mut stream: Stream<LeaseKeepAliveRequest> = Stream::open(at.clone(), &Metadata(&[]));
        stream.send(LeaseKeepAliveRequest { id: 45 });
        if matches!(stream.receive(LIMIT).await, Received::Message(answer) if answer.ttl == 3) {
            renewed += 1;
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    holds("LE-045, renewals", renewed > 3, renewed)?;
    same("LE-045", times(&at, 45).await?.granted_ttl, 3)?;
    // Otherwise its key would be deleted some time later, at a revision that later cases count on.
    works("a revocation", ask_on(&at, LeaseRevokeRequest { id: 45 }).await).map(drop)
}

/// KV-167: reads that wait while the leader changes are refused with `LeaderChanged`. Mainstay repeats them instead.
async fn transfers(cluster: &Cluster) -> Outcome {
    const READERS: usize = 9;
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let is_over = Arc::new(AtomicBool::new(false));
    let mut readers = Vec::new();
    for i in 0..READERS {
        let (at, is_over) = (to(cluster, i % 3).await, is_over.clone());
        readers.push(tokio::spawn(async move {
            let mut refused = Vec::new();
            while !is_over.load(Ordering::SeqCst) {
                refused.extend(ask_on(&at, range("a")).await.err());
            }
            refused
        }));
    }
    for (from, to_whom) in [(leader, follower), (follower, leader)].repeat(4) {
        let target_id = cluster.id(to_whom);
        // This is refused if the last transfer failed and the other member still leads.
        drop(ask_on(&to(cluster, from).await, MoveLeaderRequest { target_id }).await);
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    is_over.store(true, Ordering::SeqCst);
    let mut refused = Vec::new();
    for reader in readers {
        refused.extend(reader.await.map_err(|error| Difference(error.to_string()))?);
    }
    let is_ours = cluster.member(0).binaries().label == ours().label;
    holds("KV-167", refused.is_empty() == is_ours, refused.len())?;
    let others = refused.into_iter().find(|status| *status != Status::from(ErrorCode::LeaderChanged));
    same("KV-167", others, None)
}

/// The error of a call, if any, and after how many whole seconds it ended. Seven may become nine on a busy machine.
async fn timed<R: Rpc>(at: &Channel, request: R) -> (Option<Status>, u64) {
    let start = Instant::now();
    let answer = ask_on(at, request).await;
    let took = start.elapsed().as_secs();
    (answer.err(), if (7..=9).contains(&took) { 7 } else { took })
}

/// KV-152 to 156, LE-034, WA-054 to 056: one of three is left.
async fn alone(cluster: &mut Cluster) -> Outcome {
    let left = cluster.leader();
    let at = to(cluster, left).await;
    works("a grant", ask_on(&at, grant(34, 600)).await)?;
    let wanted = Metadata(&[("hasleader", b"true")]);
    let mut watched: Stream<WatchRequest> = Stream::open(at.clone(), &wanted);
    watched.send(create(watch("a", "", 0)));
    watched.message().await?;
    let mut unwatched: Stream<WatchRequest> = Stream::open(at.clone(), &Metadata(&[]));
    unwatched.send(create(watch("a", "", 0)));
    unwatched.message().await?;
    for i in (0..cluster.len()).filter(|i| *i != left) {
        cluster.member_mut(i).kill();
    }
    let start = Instant::now();
    same("WA-054", watched.end().await?, Status::from(ErrorCode::NoLeader))?;
    let took = start.elapsed();
    holds("WA-054, time", (2..=9).contains(&took.as_secs()), took)?;
    unwatched
        .silent(Duration::from_millis(300))
        .await
        .map_err(|what| Difference(format!("WA-055: {what}")))?;
    let mut late: Stream<WatchRequest> = Stream::open(at.clone(), &wanted);
    same("WA-056", late.end().await?, Status::from(ErrorCode::NoLeader))?;
    works("KV-152", ask_on(&at, range("a").serializable()).await)?;
    works("KV-156", ask_on(&at, TxnRequest::default()).await)?;
    let read = ask_on_with(&at, range("a").serializable(), wanted).await;
    same("KV-155", read.err(), Some(Status::from(ErrorCode::NoLeader)))?;
    let mut renewed: Stream<LeaseKeepAliveRequest> = Stream::open(at.clone(), &Metadata(&[]));
    renewed.send(LeaseKeepAliveRequest { id: 34 });
    let (read, written, times, end) = tokio::join!(
        timed(&at, range("a")),
        timed(&at, put("a", "1")),
        timed(&at, time_to_live(34)),
        renewed.end()
    );
    let refused = |why: ErrorCode| (Some(Status::from(why)), 7);
    same("KV-153", read, refused(ErrorCode::Timeout))?;
    same("KV-154", written, refused(ErrorCode::ContextDeadlineExceeded))?;
    same("LE-034, times", times, refused(ErrorCode::NoLeader))?;
    same("LE-034, renewal", end?, Status::from(ErrorCode::NoLeader))
}

/// WA-069: watches on a follower that was paused and then got a snapshot. One of them starts at a future
/// revision.
async fn snapshot(cluster: &Cluster) -> Outcome {
    const EVENTS: i64 = 300;
    const LATER: i64 = 200;
    let leader = cluster.leader();
    let asleep = (leader + 1) % 3;
    let (at, at_leader) = (to(cluster, asleep).await, to(cluster, leader).await);
    let mut watched: Stream<WatchRequest> = Stream::open(at, &Metadata(&[]));
    let first = works("a put", ask_on(&at_leader, put("before", "1")).await)?;
    let first = first.header.map_or(0, |header| header.revision) + 1;
    for start in [first, first + LATER] {
        watched.send(create(watch("w/", "w0", start)));
        watched.message().await?;
    }
    cluster.member(asleep).signal(STOP);
    // More than the buffers of the sockets hold.
    let value = "x".repeat(50_000);
    for _ in 0..EVENTS {
        works("a put", ask_on(&at_leader, put("w/k", &value)).await)?;
    }
    // Wait until the other members have closed their connections to it.
    tokio::time::sleep(Duration::from_secs(6)).await;
    cluster.member(asleep).signal(CONTINUE);
    let mut next = [first, first + LATER];
    while next != [first + EVENTS; 2] {
        let answer = watched.message().await?;
        let which = usize::try_from(answer.watch_id).unwrap_or_default();
        for event in &answer.events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            same("WA-069", (which, revision), (which, next[which]))?;
            next[which] += 1;
        }
    }
    watched.silent(Duration::from_millis(500)).await?;
    holds("WA-069, a snapshot", cluster.member(asleep).log().contains("applied snapshot"), asleep)
}

fn no_space(action: AlarmAction, member_id: u64) -> AlarmRequest {
    AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Nospace.into() }
}

/// Regression: a follower that had not yet applied an `alarm disarm` rejected writes that were sent after it.
async fn writes_after_a_disarm(cluster: &Cluster) -> Outcome {
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let (at_leader, at_follower) = (to(cluster, leader).await, to(cluster, follower).await);
    let member_id = cluster.id(leader);
    let write = async || {
        let (put, txn, grant) = tokio::join!(
            ask_on(&at_follower, put("a", "1")),
            ask_on(&at_follower, then([put("a", "2").op()])),
            ask_on(&at_follower, grant(0, 600))
        );
        [put.err(), txn.err(), grant.err()]
    };
    works("the alarm", ask_on(&at_follower, no_space(AlarmAction::Activate, member_id)).await)?;
    same("during the alarm", write().await, [ErrorCode::NoSpace; 3].map(|code| Some(code.into())))?;

    cluster.member(follower).signal(STOP);
    works("the disarm", ask_on(&at_leader, no_space(AlarmAction::Deactivate, member_id)).await)?;
    let resume = async {
        // The follower finds the writes together with the disarm. If they come later, they must succeed too.
        tokio::time::sleep(Duration::from_millis(50)).await;
        cluster.member(follower).signal(CONTINUE);
    };
    same("after the disarm", tokio::join!(write(), resume).0, [None, None, None])
}

/// An invalid token takes precedence over the alarm. Without a quorum, every write fails after one request timeout,
/// even if its read index is queued behind that of another.
async fn failures_during_an_alarm(cluster: &mut Cluster) -> Outcome {
    let leader = cluster.leader();
    let at = to(cluster, leader).await;
    works("the alarm", ask_on(&at, no_space(AlarmAction::Activate, cluster.id(leader))).await)?;
    for command in ["user add root:r", "user grant-role root root", "auth enable"] {
        cluster.ctl_on(leader, &command.split(' ').collect::<Vec<_>>()).ok();
    }
    let rejected = ask_on_with(&at, put("a", "1"), Metadata(&[("token", b"x.1")])).await;
    same("an invalid token", rejected.err(), Some(ErrorCode::InvalidAuthToken.into()))?;
    cluster.ctl_on(leader, &["--user=root:r", "auth", "disable"]).ok();

    (1..3).for_each(|i| cluster.member_mut((leader + i) % 3).kill());
    let later = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        timed(&at, put("a", "2")).await
    };
    let (first, second) = tokio::join!(timed(&at, put("a", "1")), later);
    same("without a quorum", [first, second].map(|(error, took)| (error.is_some(), took)), [(true, 7); 2])
}

#[test]
fn the_no_space_alarm_rejects_the_same_writes_as_upstream() {
    for binaries in go_release("3.7").into_iter().chain([ours()]) {
        let scratch = tempfile::tempdir().expect("scratch is writable");
        let mut cluster = Cluster::start(&[&binaries; 3], scratch.path(), &["--bcrypt-cost=4"]);
        run(&binaries, writes_after_a_disarm(&cluster));
        run(&binaries, failures_during_an_alarm(&mut cluster));
    }
}

async fn all(binaries: &Binaries) -> Result<(), Difference> {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let flags = ["--snapshot-count=50", "--snapshot-catchup-entries=20"];
    let mut cluster = Cluster::start(&[binaries, binaries, binaries], scratch.path(), &flags);
    leases(&cluster).await?;
    // Go's members do not always behave as the table says: etcd issue 15247.
    if binaries.label == "ours" {
        sleeper(&cluster).await?;
    }
    transfers(&cluster).await?;
    snapshot(&cluster).await?;
    alone(&mut cluster).await
}

#[test]
fn leases_and_watches_of_ours() {
    let binaries = ours();
    run(&binaries, all(&binaries));
}

#[test]
fn leases_and_watches_of_go() {
    if let Some(go) = go_release("3.7") {
        run(&go, all(&go));
    }
}
