//! What clients of the other members notice when the leader's process is killed, or told to stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use e2e::rpc::Link;
use harness::{Cluster, Member, ours};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::Status;

const ENDS: usize = 3;
/// Between two requests of a client.
const PACE: Duration = Duration::from_millis(20);
/// How long clients go on at least.
const AFTER: Duration = Duration::from_secs(2);
/// Writes that a client sends at least, even if a slow machine takes longer than `AFTER` for them.
const WRITES: usize = 60;
/// Renewals that a client gets at least, in the same way.
const RENEWALS: usize = 21;
/// Far more than an election takes, far less than etcd's time-out of 7 s.
const PATIENCE: Duration = Duration::from_secs(5);

/// Writes at a steady pace. While `overlaps` is set, it does not wait for answers. Returns how many writes were taken,
/// and the errors of the others.
async fn write(
    link: Link,
    name: &'static str,
    until: Instant,
    overlaps: Arc<AtomicBool>,
) -> (usize, Vec<String>) {
    let mut writes = Vec::new();
    while Instant::now() < until || writes.len() < WRITES {
        let key = format!("{name}/{}", writes.len());
        let put = pb::PutRequest { key: key.into(), value: "x".into(), ..pb::PutRequest::default() };
        let link = link.clone();
        writes.push(tokio::spawn(async move {
            match tokio::time::timeout(PATIENCE, link.call(put)).await {
                Ok(Ok(_)) => None,
                Ok(Err(status)) => Some(status.to_string()),
                Err(_) => Some(format!("no answer within {PATIENCE:?}")),
            }
        }));
        tokio::time::sleep(PACE).await;
        while !overlaps.load(Ordering::Relaxed) && !writes.last().is_some_and(JoinHandle::is_finished) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    let mut failed = Vec::new();
    let count = writes.len();
    for write in writes {
        failed.extend(write.await.expect("writing does not panic"));
    }
    (count - failed.len(), failed)
}

/// Renews a lease on one stream. Each answer must come within `PATIENCE`.
async fn renew(link: Link, until: Instant) -> Result<(), Status> {
    let granted = link.call(pb::LeaseGrantRequest { ttl: 5, id: 0 }).await?;
    let (requests, queue) = mpsc::channel(1);
    // The answer's head comes with the first answer.
    let ask = || requests.try_send(pb::LeaseKeepAliveRequest { id: granted.id });
    ask().map_err(|_| Status::internal("a new queue has room"))?;
    let mut answers = link.duplex(queue).await?;
    let mut count = 0;
    while Instant::now() < until || count < RENEWALS {
        let answer = tokio::time::timeout(PATIENCE, answers.message()).await;
        let answer = answer.map_err(|_| Status::internal(format!("no renewal within {PATIENCE:?}")))??;
        let answer = answer.ok_or_else(|| Status::internal("the stream has ended"))?;
        if answer.ttl != 5 {
            return Err(Status::internal(format!("renewed for {} s", answer.ttl)));
        }
        count += 1;
        tokio::time::sleep(PACE).await;
        ask().map_err(|_| Status::internal("the stream takes no more"))?;
    }
    Ok(())
}

/// Waits for this many events of all keys, on one stream that requires a leader.
async fn watch(link: Link, events: usize) -> Result<(), Status> {
    let (_requests, mut answers) = link.with_leader().watch_all(0).await?;
    let mut seen = 0;
    while seen < events {
        let answer = answers.message().await?.ok_or_else(|| Status::internal("the stream has ended"))?;
        if answer.canceled {
            return Err(Status::cancelled(answer.cancel_reason));
        }
        seen += answer.events.len();
    }
    Ok(())
}

struct Client {
    writes: JoinHandle<(usize, Vec<String>)>,
    renewals: JoinHandle<Result<(), Status>>,
    watch: JoinHandle<Result<(), Status>>,
}

#[test]
fn killing_the_leader_fails_only_writes_under_way() {
    // Writes that were under way may or may not have taken effect, so they may fail.
    go_on_without_the_leader(2, Member::kill);
}

#[test]
fn stopping_the_leader_fails_no_request_at_other_members() {
    go_on_without_the_leader(0, |leader| {
        leader.stop();
    });
}

/// Ends the leader several times while clients of the others write, renew and watch. At most `failures`
/// writes of each client may fail.
fn go_on_without_the_leader(failures: usize, end: impl Fn(&mut Member)) {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let ours = ours();
    let mut cluster = Cluster::start(&[&ours; 3], scratch.path(), &[]);
    let runtime = e2e::rpc::runtime();
    for _ in 0..ENDS {
        let leader = cluster.leader();
        let others: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
        let until = Instant::now() + AFTER;
        // On a slow disk, more writes than may fail would be under way when the leader is killed.
        let overlaps = Arc::new(AtomicBool::new(failures == 0));
        runtime.block_on(async {
            let clients: Vec<Client> = [(others[0], "a"), (others[1], "b")]
                .into_iter()
                .map(|(i, name)| {
                    let link = Link::new(&cluster.member(i).client_url());
                    Client {
                        watch: tokio::spawn(watch(link.clone(), 50)),
                        renewals: tokio::spawn(renew(link.clone(), until)),
                        writes: tokio::spawn(write(link, name, until, overlaps.clone())),
                    }
                })
                .collect();
            tokio::time::sleep(Duration::from_millis(300)).await;
            end(cluster.member_mut(leader));
            overlaps.store(true, Ordering::Relaxed);
            for client in clients {
                client.renewals.await.expect("renewing does not panic").expect("no error");
                let watched = tokio::time::timeout(PATIENCE, client.watch).await.expect("events come");
                watched.expect("watching does not panic").expect("no error");
                let (taken, failed) = client.writes.await.expect("writing does not panic");
                assert!(failed.len() <= failures, "{taken} writes were taken, others not: {failed:#?}");
            }
        });
        cluster.member_mut(leader).start_again();
        cluster.agree();
    }
}
