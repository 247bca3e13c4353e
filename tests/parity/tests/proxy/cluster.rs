//! `etcd grpc-proxy` in front of a cluster whose members change or lag behind.

use std::time::{Duration, Instant};

use api::etcdserverpb::{RangeRequest, StatusRequest, WatchRequest};
use harness::{Cluster, Fabric, ours, ran_in_a_namespace};
use parity::semantics::Stream;
use parity::semantics::answer::rev;
use parity::semantics::request::{create, put, range, watch};
use parity::semantics::target::{Metadata, ask_on, ask_on_with, connect};

use super::{LIMIT, Proxy, scratch};

pub(crate) fn run(work: impl Future<Output = ()>) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime starts");
    runtime.block_on(work);
}

/// With `--endpoints-auto-sync-interval` not only new calls must go to the present members, but watches too.
/// They must not wait for ever for the members that there were when they began.
#[test]
fn a_watch_outlives_the_members_that_it_began_with() {
    run(async {
        let dir = scratch();
        let mut cluster = Cluster::start(&[&ours()], dir.path(), &[]);
        let flags =
            [format!("--endpoints={}", cluster.endpoints()), "--endpoints-auto-sync-interval=200ms".into()];
        let proxy = Proxy::start(&ours(), "grpc-proxy", dir.path(), &flags);
        let behind = connect(&format!("http://{}", proxy.address)).await;
        let mut stream = Stream::<WatchRequest>::open(behind.clone(), &Metadata(&[]));
        stream.send(create(watch("k", "", 0)));
        assert!(stream.message().await.expect("the watch is made").created);
        let first = format!("{:x}", cluster.id(0));
        cluster.join(&ours(), false);
        cluster.member_mut(1).wait_until_ready();
        // The proxy has learned of the new member once that one answers a call.
        let (new, deadline) = (cluster.id(1), Instant::now() + LIMIT);
        let answers = async || {
            let status = ask_on(&behind, StatusRequest {}).await.expect("every member tells its own");
            status.header.unwrap_or_default().member_id
        };
        while answers().await != new {
            assert!(Instant::now() < deadline, "the proxy does not learn of the new member");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        cluster.retry(&["member", "remove", &first]);
        cluster.member_mut(0).wait(LIMIT).expect("a removed member ends");
        let written = cluster.retry(&["put", "k", "v"]);
        assert_eq!(written, "OK\n");
        assert_eq!(stream.message().await.expect("there is an event").events.len(), 1);
    });
}

/// With `--experimental-serializable-ordering` writes must count as earlier answers, not only reads.
/// Otherwise a read after a write can be answered by a member that has not seen the write.
#[test]
fn an_ordered_read_is_not_older_than_a_write_before_it() {
    if ran_in_a_namespace() {
        return;
    }
    Fabric::with(3, |fabric| {
        let dir = scratch();
        let ours = ours();
        let mut cluster = Cluster::place_on(fabric, &[&ours; 3], dir.path(), &[]);
        cluster.launch();
        let cut = (cluster.leader() + 1) % 3;
        let flags = [
            format!("--endpoints={}", cluster.endpoints()),
            "--experimental-serializable-ordering".to_string(),
        ];
        let proxy = Proxy::start(&ours, "grpc-proxy", dir.path(), &flags);
        let others = [(cut + 1) % 3, (cut + 2) % 3];
        let cuts: Vec<(usize, usize)> =
            others.iter().flat_map(|other| [(cut, *other), (*other, cut)]).collect();
        run(async {
            let channel = connect(&format!("http://{}", proxy.address)).await;
            let soon = || Metadata(&[("grpc-timeout", b"500m")]);
            for number in 0..6 {
                fabric.heal();
                cluster.agree();
                fabric.cut(&cuts);
                // The member that is cut off does not answer writes.
                let deadline = Instant::now() + LIMIT;
                let written = loop {
                    match ask_on_with(&channel, put("k", "v"), soon()).await {
                        Ok(answer) => break rev(&answer.header),
                        Err(status) => assert!(Instant::now() < deadline, "no write is taken: {status:?}"),
                    }
                };
                // Members take turns. These calls make sure that the read reaches each of them once.
                for _ in 0..number % 3 {
                    ask_on(&channel, StatusRequest {}).await.expect("every member tells its own");
                }
                let request = RangeRequest { serializable: true, ..range(format!("{number}")) };
                let read = rev(&ask_on(&channel, request).await.expect("it is read").header);
                assert!(read >= written, "a read of revision {read} after a write of revision {written}");
            }
        });
    });
}
