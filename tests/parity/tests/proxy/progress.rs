//! Watch progress through `etcd grpc-proxy`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use harness::{Binaries, Cluster, Member, Options, go_release, ours};
use parity::semantics::answer::rev;
use parity::semantics::request::{compact, create, put, watch};
use parity::semantics::streams::Watchers;
use parity::semantics::target::{Metadata, ask_on, connect};
use parity::semantics::{Received, Stream};
use tonic::transport::Channel;

use super::cluster::run;
use super::{LIMIT, Proxy, scratch};

async fn open(proxy: &Proxy, watches: &[WatchCreateRequest]) -> Watchers {
    let channel = connect(&format!("http://{}", proxy.address)).await;
    let mut stream = Stream::<WatchRequest>::open(channel, &Metadata(&[]));
    watches.iter().for_each(|watch| stream.send(create(watch.clone())));
    for _ in watches {
        assert!(next(&mut stream).await.created);
    }
    stream
}

async fn next(stream: &mut Watchers) -> WatchResponse {
    match stream.receive(LIMIT).await {
        Received::Message(response) => response,
        other => panic!("expected a response, got {other:?}"),
    }
}

/// The watch id and revision of the next response, which must report progress.
async fn progress(stream: &mut Watchers) -> (i64, i64) {
    let response = next(stream).await;
    assert!(response.events.is_empty() && !response.canceled, "{response:?}");
    (response.watch_id, rev(&response.header))
}

async fn write(channel: &Channel, key: &str) -> i64 {
    rev(&ask_on(channel, put(key, "v")).await.expect("the cluster takes writes").header)
}

fn releases() -> impl Iterator<Item = Binaries> {
    go_release("3.7").into_iter().chain([ours()])
}

/// The proxy's own watch began after the current revision, and members report no progress to such a watch.
#[test]
fn progress_notifications_arrive_on_an_idle_cluster() {
    for binaries in releases() {
        run(async {
            let dir = scratch();
            let flags = vec!["--watch-progress-notify-interval=200ms".to_owned()];
            let mut member =
                Member::start(&binaries, &dir.path().join("m"), Options { flags, ..Options::default() });
            let direct = connect(&member.client_url()).await;
            let revision = write(&direct, "k").await;
            ask_on(&direct, compact(revision)).await.expect("the revision exists");
            let proxy = Proxy::start(
                &ours(),
                "grpc-proxy",
                dir.path(),
                &[format!("--endpoints={}", member.endpoint())],
            );
            let notified = WatchCreateRequest { progress_notify: true, ..watch("k", "", 0) };
            let mut stream = open(&proxy, &[watch("k", "", 0), notified]).await;
            for _ in 0..2 {
                assert_eq!(progress(&mut stream).await, (1, revision), "{}", binaries.label);
            }
            member.kill();
            while let Received::Message(_) = stream.receive(Duration::from_millis(300)).await {}
            member.start_again();
            assert_eq!(progress(&mut stream).await, (1, revision), "after the watch was resumed");
        });
    }
}

/// The Kubernetes watch cache serves consistent reads only once such a request has been answered.
#[test]
fn a_progress_request_is_answered_as_by_a_member() {
    for binaries in releases() {
        run(async {
            let dir = scratch();
            let member = Member::start(&binaries, &dir.path().join("m"), Options::default());
            let direct = connect(&member.client_url()).await;
            let first = write(&direct, "a").await;
            let proxy = Proxy::start(
                &ours(),
                "grpc-proxy",
                dir.path(),
                &[format!("--endpoints={}", member.endpoint())],
            );
            let mut bystander =
                open(&proxy, &[WatchCreateRequest { progress_notify: true, ..watch("a", "", 0) }]).await;
            let mut stream = open(&proxy, &[watch("a", "", 0), watch("b", "c", 0)]).await;
            stream.ask_progress();
            assert_eq!(progress(&mut stream).await, (-1, first));
            let second = write(&direct, "unwatched").await;
            stream.ask_progress();
            assert_eq!(progress(&mut stream).await, (-1, second));
            bystander.quiet().await.expect("it has not asked");

            let mut replaying = open(&proxy, &[watch("a", "", first)]).await;
            replaying.ask_progress();
            assert_eq!(next(&mut replaying).await.events.len(), 1, "history comes first");
            assert_eq!(progress(&mut replaying).await, (-1, second));

            for watches in [&[][..], &[watch("a", "", 0), watch("a", "", second + 5)]] {
                let mut unanswered = open(&proxy, watches).await;
                unanswered.ask_progress();
                unanswered.quiet().await.expect("no watcher, or one that starts in the future");
            }
        });
    }
}

/// The watchers of one stream are served by different members, which are at different revisions under load.
#[test]
fn under_load_progress_separates_earlier_events_from_later_ones() {
    run(async {
        let dir = scratch();
        let cluster = Cluster::start(&[&ours(); 3], dir.path(), &["--unsafe-no-fsync"]);
        let direct = connect(&cluster.member(cluster.leader()).client_url()).await;
        let proxy = Proxy::start(
            &ours(),
            "grpc-proxy",
            dir.path(),
            &[format!("--endpoints={}", cluster.endpoints())],
        );
        let start = write(&direct, "unwatched").await + 1;
        let keys = ["a", "b", "c", "idle"];
        let mut stream = open(&proxy, &keys.map(|key| watch(key, "", start))).await;
        let writers = ["a", "b", "c"].map(|key| {
            let direct = direct.clone();
            tokio::spawn(async move {
                // A write fails if a busy machine causes an election. The checks below do not depend on its fate.
                loop {
                    drop(ask_on(&direct, put(key, "v")).await);
                }
            })
        });
        // Every revision from `start` on has exactly one event.
        let mut events = BTreeSet::new();
        let mut headers = std::collections::BTreeMap::new();
        let (mut answered, mut announced) = (0, start - 1);
        stream.ask_progress();
        let (began, mut asked) = (Instant::now(), Instant::now());
        while answered < 100 || events.len() < 100 {
            assert!(began.elapsed() < LIMIT, "only {answered} progress responses");
            // Like a member, the proxy may drop a request, so clients repeat theirs.
            if asked.elapsed() > Duration::from_secs(2) {
                stream.ask_progress();
                asked = Instant::now();
            }
            let response = next(&mut stream).await;
            let header = headers.insert(response.watch_id, rev(&response.header)).unwrap_or(0);
            for kv in response.events.iter().filter_map(|event| event.kv.as_ref()) {
                assert!(kv.mod_revision > header, "event {} after header {header}", kv.mod_revision);
                assert!(kv.mod_revision > announced, "event {} after progress {announced}", kv.mod_revision);
                assert!(events.insert(kv.mod_revision), "event {} came twice", kv.mod_revision);
            }
            if response.events.is_empty() {
                announced = rev(&response.header);
                assert_eq!(response.watch_id, -1);
                assert!(
                    events.iter().copied().eq(start..=announced),
                    "progress {announced} after {events:?}"
                );
                answered += 1;
                stream.ask_progress();
            }
        }
        writers.iter().for_each(tokio::task::JoinHandle::abort);
    });
}
