//! The proxies in front of members that hang, return or lose quorum.

use std::time::{Duration, Instant};

use api::etcdserverpb::WatchRequest;
use harness::{Cluster, Member, Options, go_release, ours};
use parity::http::{port_of, request};
use parity::semantics::request::{create, put, range, watch};
use parity::semantics::target::{Metadata, ask_on, ask_on_with, connect};
use parity::semantics::{Received, Stream};

use super::cluster::run;
use super::{LIMIT, Proxy, scratch};

/// Linux's numbers.
const SIGCONT: i32 = 18;
const SIGSTOP: i32 = 19;

#[test]
fn a_grpc_proxy_leaves_a_member_that_hangs_and_returns_to_it() {
    run(async {
        let dir = scratch();
        let cluster = Cluster::start(&[&ours(); 3], dir.path(), &[]);
        let hung = (cluster.leader() + 1) % 3;
        let hung_id = cluster.id(hung);
        let proxy = Proxy::start(
            &ours(),
            "grpc-proxy",
            dir.path(),
            &[format!("--endpoints={}", cluster.endpoints())],
        );
        let channel = connect(&format!("http://{}", proxy.address)).await;
        let mut stream = Stream::<WatchRequest>::open(channel.clone(), &Metadata(&[]));
        let deadline = Instant::now() + LIMIT;
        // Watch new keys until the watch of one is served by the member that is going to hang.
        let mut key = 0;
        loop {
            key += 1;
            assert!(Instant::now() < deadline, "no watch reaches the member");
            stream.send(create(watch(key.to_string(), "", 0)));
            assert!(stream.message().await.expect("the watch is created").created);
            // Members take turns, and a fixed number of calls per round could skip one of them each time.
            for _ in 0..key % 2 {
                ask_on(&channel, range("k")).await.expect("it is read");
            }
            ask_on(&channel, put(key.to_string(), "before")).await.expect("it is written");
            if stream.message().await.expect("an event").header.unwrap_or_default().member_id == hung_id {
                break;
            }
        }
        cluster.member(hung).signal(SIGSTOP);
        cluster.ctl_on((hung + 1) % 3, &["put", &key.to_string(), "after"]).ok();
        let Received::Message(moved) = stream.receive(LIMIT).await else {
            panic!("the watch stays on the member")
        };
        assert_eq!(
            moved.events.iter().map(|event| &event.kv.as_ref().unwrap().value).collect::<Vec<_>>(),
            ["after"]
        );
        for _ in 0..9 {
            ask_on_with(&channel, put("k", "v"), Metadata(&[("grpc-timeout", b"10S")]))
                .await
                .expect("it is avoided");
        }
        cluster.member(hung).signal(SIGCONT);
        let deadline = Instant::now() + LIMIT;
        while ask_on(&channel, range("k"))
            .await
            .ok()
            .and_then(|read| read.header)
            .unwrap_or_default()
            .member_id
            != hung_id
        {
            assert!(Instant::now() < deadline, "the member is not used again");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}

#[test]
fn with_authentication_a_grpc_proxy_is_healthy_as_long_as_there_is_quorum() {
    for binaries in go_release("3.7").into_iter().chain([ours()]) {
        let dir = scratch();
        let mut cluster = Cluster::start(&[&binaries; 2], dir.path(), &["--bcrypt-cost=4"]);
        cluster.retry(&["user", "add", "root:secret"]);
        cluster.retry(&["user", "grant-role", "root", "root"]);
        cluster.ctl_on(0, &["auth", "enable"]).ok();
        let flags = [
            format!("--endpoints={}", cluster.member(0).endpoint()),
            "--experimental-serializable-ordering".into(),
        ];
        let proxy = Proxy::start(&ours(), "grpc-proxy", dir.path(), &flags);
        let statuses = || {
            ["/health", "/proxy/health"]
                .map(|path| request(port_of(&proxy.address), "GET", path, &[], &[]).status)
        };
        cluster.until("the proxy is healthy", |_| statuses() == [200; 2]);
        cluster.member_mut(1).kill();
        assert_eq!(statuses(), [503; 2], "{}", binaries.label);
    }
}

#[test]
fn a_gateway_serves_as_soon_as_its_only_member_is_back() {
    let dir = scratch();
    let mut member = Member::start(&ours(), &dir.path().join("m"), Options::default());
    let flags = [format!("--endpoints={}", member.endpoint()), "--retry-delay=1h".into()];
    let mut proxy = Proxy::start(&ours(), "gateway", dir.path(), &flags);
    let port = port_of(&proxy.address);
    let status = || request(port, "GET", "/version", &[], &[]).status;
    member.kill();
    assert_eq!([status(), status()], [0; 2]);
    member.start_again();
    assert_eq!(status(), 200);
    proxy.process.wait_for("\"activated\"", LIMIT);
    assert_eq!(proxy.process.log().matches("deactivated endpoint").count(), 1);
}
