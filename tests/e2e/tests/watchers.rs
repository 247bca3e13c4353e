//! Watchers of a member and of a gRPC proxy that have little memory.

use std::net::TcpStream;

use api::etcdserverpb as pb;
use e2e::process::Running;
use e2e::raw::{kind, message};
use e2e::rpc::{Link, runtime};
use harness::{Binaries, Cluster, PATIENCE, ours};
use pb::watch_request::RequestUnion;
use prost::Message;

use crate::serving::{next, peak_mebibytes, pipeline, put, watch, with_memory};

/// Each network thread made its own copy of the previous values, whatever their size.
#[test]
fn previous_values_are_shared_by_all_threads_or_cancel_their_watchers() {
    let scratch = tempfile::tempdir().unwrap();
    let Some(binaries) = with_memory(256, scratch.path()) else { return };
    let cluster =
        Cluster::start(&[&binaries], scratch.path(), &["--network-threads=16", "--unsafe-no-fsync"]);
    let member = cluster.member(0);
    runtime().block_on(async {
        let link = Link::new(&member.client_url());
        for number in 0..145 {
            link.call(put(&format!("{number:03}"), 1_000_000)).await.unwrap();
        }
        let mut streams = Vec::new();
        for _ in 0..16 {
            let (requests, mut responses) = Link::new(&member.client_url()).watch_all(0).await.unwrap();
            assert!(next(&mut responses).await.created);
            streams.push((requests, responses));
        }
        let before = peak_mebibytes(member.pid());
        for (end, expected) in [("020", (20, 0)), ("999", (0, 149))] {
            link.call(pb::DeleteRangeRequest { key: "0".into(), range_end: end.into(), prev_kv: false })
                .await
                .unwrap();
            for (_, responses) in &mut streams {
                let response = next(responses).await;
                assert_eq!((response.events.len(), response.compact_revision), expected);
            }
        }
        // This includes the mapped pages of the database.
        let growth = peak_mebibytes(member.pid()) - before;
        assert!(growth < 300, "{growth} MiB");
    });
}

fn start_proxy(binaries: &Binaries, cluster: &Cluster) -> (Running, String) {
    let (address, endpoint) = (format!("127.0.0.1:{}", harness::free_port()), cluster.member(0).endpoint());
    let line = format!(
        "grpc-proxy start --listen-addr {address} --advertise-client-url {address} --endpoints {endpoint}"
    );
    let proxy = Running::start(&binaries.etcd, &Vec::from_iter(line.split(' ')));
    crate::limits::until("the proxy", || TcpStream::connect(&address).is_ok());
    (proxy, address)
}

/// Writes values, and waits for the event of each.
async fn put_and_watch(link: &Link, count: i64, bytes: usize) {
    let (_requests, mut responses) = watch(link, &["key"]).await;
    for version in 1..=count {
        link.call(put("key", bytes)).await.unwrap();
        assert_eq!(next(&mut responses).await.events[0].kv.as_ref().unwrap().version, version);
    }
}

/// The proxy queued 64 MiB for every stream.
#[test]
fn the_proxy_closes_stalled_streams_and_keeps_serving_one_that_is_read() {
    let scratch = tempfile::tempdir().unwrap();
    let Some(binaries) = with_memory(256, scratch.path()) else { return };
    let cluster = Cluster::start(&[&ours()], scratch.path(), &[]);
    let (_proxy, address) = start_proxy(&binaries, &cluster);
    let create = pb::WatchCreateRequest { key: "key".into(), start_revision: 2, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut stalled = pipeline(&address, "Watch/Watch", 500, &message(&request.encode_to_vec()));
    runtime().block_on(async { put_and_watch(&Link::new(&format!("http://{address}")), 200, 3000).await });
    assert!(stalled.wait_for(kind::RST_STREAM, PATIENCE).is_some());
}

/// Its queues had fixed limits of 64 and 96 MiB.
#[test]
fn with_enough_memory_the_proxy_neither_closes_nor_waits_for_a_slow_watcher() {
    let scratch = tempfile::tempdir().unwrap();
    let Some(binaries) = with_memory(2048, scratch.path()) else { return };
    let cluster = Cluster::start(&[&ours()], scratch.path(), &["--unsafe-no-fsync"]);
    let (_proxy, address) = start_proxy(&binaries, &cluster);
    runtime().block_on(async {
        let [slow, fast] = [(); 2].map(|()| Link::new(&format!("http://{address}")));
        let (_requests, mut responses) = watch(&slow, &["key"]).await;
        put_and_watch(&fast, 110, 1_000_000).await;
        for _ in 0..110 {
            assert_eq!(next(&mut responses).await.events.len(), 1);
        }
    });
}

#[test]
fn streams_that_fail_are_counted() {
    use e2e::raw::{self, Raw, flag, kind};
    let scratch = tempfile::tempdir().unwrap();
    let member =
        harness::Member::start(&harness::ours(), &scratch.path().join("data"), harness::Options::default());
    let mut connection = Raw::open(&member.endpoint());
    let (malformed, oversized) = (raw::message(b"\x0a\x05"), vec![0, 0x7f, 0, 0, 0]);
    let paths = ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"];
    let calls = paths.into_iter().flat_map(|path| [(path, &malformed), (path, &oversized)]);
    for ((path, data), stream) in calls.zip((1..).step_by(2)) {
        connection.send(&raw::frame(kind::HEADERS, flag::END_HEADERS, stream, &raw::request_headers(path)));
        connection.send(&raw::frame(kind::DATA, 0, stream, data));
        assert!(connection.end_of(stream, harness::PATIENCE).is_some());
    }
    // A stream that its client closes has not failed.
    assert!(connection.call(9, paths[1], b"").is_some());
    let (_, page) = member.http("/metrics").unwrap();
    let series =
        page.lines().filter_map(|line| line.strip_prefix("etcd_network_server_stream_failures_total"));
    assert_eq!(
        Vec::from_iter(series),
        [r#"{API="lease-keepalive",Type="receive"} 2"#, r#"{API="watch",Type="receive"} 2"#]
    );
}
