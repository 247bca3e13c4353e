//! Calls as busy, slow and patient clients make them. Where Go's server is available, it is tested first.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use api::etcdserverpb::watch_request::RequestUnion;
use e2e::raw::{Raw, flag, frame, kind, message, request_headers};
use e2e::rpc::{Link, runtime};
use harness::{
    Binaries, Cluster, Member, Options, PATIENCE, connect, go_release, ours, ran_in_a_namespace, run,
};
use prost::Message;
use tokio::sync::mpsc;

use crate::memory::process_status;

/// Go's server first, if it is available.
fn servers() -> impl Iterator<Item = Binaries> {
    go_release("3.7").into_iter().chain([ours()])
}

fn scratch() -> tempfile::TempDir {
    tempfile::tempdir().expect("scratch is writable")
}

/// Sends a request to the JSON gateway, whose answer is the last one on the connection.
fn post(member: &Member, path: &str, json: &str) -> TcpStream {
    let mut stream = connect(member.endpoint());
    let head = format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n");
    write!(stream, "{head}Content-Length: {}\r\n\r\n{json}", json.len()).expect("it is read");
    stream
}

fn answer(mut stream: TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("the answer is whole");
    text
}

/// Go's client sends the keepalives of all its leases at once on one stream. With a limit of 4,096 per
/// stream, a client with more leases would get `too many requests` each time anew, and lose them.
#[test]
fn a_client_with_thousands_of_leases_keeps_them() {
    const COUNT: i64 = 10_000;
    // Only this one of the leases exists.
    const LEASE: i64 = COUNT / 2;
    for binaries in servers() {
        let scratch = scratch();
        let cluster = Cluster::start(&[&binaries, &binaries, &binaries], scratch.path(), &[]);
        let leader = cluster.leader();
        runtime().block_on(async {
            let link = Link::new(&cluster.member(leader).client_url());
            link.call(pb::LeaseGrantRequest { ttl: 600, id: LEASE }).await.expect("a lease");
            for member in [leader, (leader + 1) % 3] {
                let link = Link::new(&cluster.member(member).client_url());
                let (requests, queue) = mpsc::channel(COUNT as usize);
                (0..COUNT).for_each(|id| requests.try_send(pb::LeaseKeepAliveRequest { id }).expect("room"));
                drop(requests);
                let mut answers = link.duplex(queue).await.expect("a stream");
                for id in 0..COUNT {
                    let answer = answers.message().await.expect("no error").expect("one for each");
                    let ttl = if id == LEASE { 600 } else { 0 };
                    assert_eq!((answer.id, answer.ttl), (id, ttl), "{}", binaries.label);
                }
                assert_eq!(answers.message().await.expect("the end is no error"), None);
            }
        });
    }
}

/// A member that is told to stop must first answer the calls that its clients wait for.
#[test]
fn calls_under_way_are_answered_before_a_member_stops() {
    for binaries in servers() {
        let scratch = scratch();
        let mut cluster =
            Cluster::start(&[&binaries, &binaries], scratch.path(), &["--election-timeout=3000"]);
        let leader = cluster.leader();
        let (stops, other) = (cluster.member(leader), cluster.member(1 - leader));
        runtime().block_on(async {
            let link = Link::new(&stops.client_url());
            let put = |key: &str| pb::PutRequest { key: key.to_owned().into(), ..pb::PutRequest::default() };
            link.call(put("before")).await.expect("a put");
            // Without its only follower the leader can commit nothing, and confirm no read.
            other.signal(libc::SIGSTOP);
            let read = pb::RangeRequest { key: "before".into(), ..pb::RangeRequest::default() };
            let through_json = post(stops, "/v3/kv/put", r#"{"key":"anNvbg=="}"#);
            let goes_on = async {
                tokio::time::sleep(Duration::from_millis(500)).await;
                stops.signal(libc::SIGTERM);
                tokio::time::sleep(Duration::from_millis(900)).await;
                other.signal(libc::SIGCONT);
            };
            let (put, read, ()) = tokio::join!(link.call(put("during")), link.call(read), goes_on);
            assert!(put.is_ok(), "{}: {put:?}", binaries.label);
            assert_eq!(read.map(|read| read.count).ok(), Some(1), "{}", binaries.label);
            let json = answer(through_json);
            assert!(json.starts_with("HTTP/1.1 200 OK"), "{}: {json}", binaries.label);
        });
        let code = cluster.member_mut(leader).wait(Duration::from_secs(20));
        assert!(code.is_none_or(|code| code == 0), "{}: {code:?}", binaries.label);
    }
}

/// A stopping member cut off a response unless its socket accepted more of it every half second.
#[test]
fn a_stop_waits_for_a_response_that_is_read_slowly() {
    let scratch = scratch();
    let mut member = Member::start(&ours(), &scratch.path().join("member"), Options::default());
    runtime().block_on(async {
        let link = Link::new(&member.client_url());
        for n in 0..12 {
            let put = pb::PutRequest {
                key: format!("a{n}").into(),
                value: vec![0; 1 << 20].into(),
                ..Default::default()
            };
            link.call(put).await.expect("a put");
        }
    });
    let mut list = post(&member, "/v3/kv/range", r#"{"key":"YQ==","range_end":"Yg=="}"#);
    list.read_exact(&mut [0]).expect("the response begins");
    member.signal(libc::SIGTERM);
    // The pause is the fault: it stands for a link that takes this long to drain the socket's buffer.
    std::thread::sleep(Duration::from_millis(1_200));
    assert!(answer(list).trim_end().ends_with(r#""count":"12"}"#));
    assert_eq!(member.wait(PATIENCE), Some(0));
}

/// A stopping member cut off a put that a slow link was still delivering.
#[test]
fn a_stop_waits_for_a_request_that_is_sent_slowly() {
    let scratch = scratch();
    let mut member = Member::start(&ours(), &scratch.path().join("member"), Options::default());
    let json = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(1_000_000));
    let mut put = connect(member.endpoint());
    write!(put, "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", json.len())
        .unwrap();
    for (n, part) in json.as_bytes().chunks(50_000).enumerate() {
        put.write_all(part).expect("the member keeps reading");
        if n == 6 {
            member.signal(libc::SIGTERM);
        }
        // The pauses stand for a link of 4 Mbit/s.
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(answer(put).contains(r#""revision":"2""#));
    assert_eq!(member.wait(PATIENCE), Some(0));
}

/// A put that waits for a leader must end with its client, who may have made another one through the next member.
#[test]
fn a_put_that_was_given_up_is_not_made_later() {
    let (scratch, server) = (scratch(), ours());
    let cluster = Cluster::start(&[&server; 2], scratch.path(), &[]);
    let leader = cluster.leader();
    let (stopped, asked) = (cluster.member(leader), cluster.member(1 - leader));
    stopped.signal(libc::SIGSTOP);
    cluster.until("the other one has no leader", |cluster| cluster.field(1 - leader, "Leader") == Some(0));
    runtime().block_on(async {
        let link = Link::new(&asked.client_url());
        let put = |key: &str| pb::PutRequest { key: key.to_owned().into(), ..pb::PutRequest::default() };
        let given_up = tokio::time::timeout(Duration::from_millis(300), link.call(put("given up"))).await;
        assert!(given_up.is_err(), "{given_up:?}");
        let goes_on = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            stopped.signal(libc::SIGCONT);
        };
        let (kept, ()) = tokio::join!(link.call(put("kept")), goes_on);
        kept.expect("there is a leader again");
        let mut found = Vec::new();
        for key in ["given up", "kept"] {
            let read = pb::RangeRequest { key: key.into(), ..pb::RangeRequest::default() };
            found.push(link.call(read).await.expect("an answer").count);
        }
        assert_eq!(found, [0, 1]);
    });
}

/// A client takes progress for that of all its watchers. When it came after the answer to a watcher that was created
/// later, the client missed older events of that one if the connection broke at that moment.
#[test]
fn progress_comes_before_the_answer_to_a_later_watcher() {
    let scratch = scratch();
    let member = Member::start(&ours(), &scratch.path().join("member"), Options::default());
    runtime().block_on(async {
        let link = Link::new(&member.client_url());
        link.call(pb::PutRequest { key: "a".into(), ..pb::PutRequest::default() }).await.expect("a put");
        let create = |start_revision| {
            let key = "a".into();
            let create = pb::WatchCreateRequest { key, start_revision, ..pb::WatchCreateRequest::default() };
            RequestUnion::CreateRequest(create)
        };
        let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        // What waits in the queue is sent in one piece.
        let (requests, queue) = mpsc::channel(3);
        for union in [create(0), progress, create(2)] {
            requests.try_send(pb::WatchRequest { request_union: Some(union) }).expect("room");
        }
        let mut answers = link.duplex(queue).await.expect("a stream");
        let mut said = Vec::new();
        for _ in 0..4 {
            let answer = answers.message().await.expect("no error").expect("the stream goes on");
            said.push((answer.watch_id, answer.created, answer.events.len()));
        }
        assert_eq!(said, [(0, true, 0), (-1, false, 0), (1, true, 0), (1, false, 1)]);
    });
}

/// Watches and calls that wait for a lock must not delay a stop: their clients go to another member.
#[test]
fn a_stop_does_not_wait_for_calls_without_an_end() {
    let scratch = scratch();
    let mut member = Member::start(&ours(), &scratch.path().join("member"), Options::default());
    let url = member.client_url();
    runtime().block_on(async {
        let link = Link::new(&url);
        let (_open, mut watch) = link.watch_all(0).await.expect("a watch");
        watch.message().await.expect("it is created");
        let lock = || api::v3lockpb::LockRequest { name: "one".into(), lease: 0 };
        link.call(lock()).await.expect("a lock");
        let told = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            member.signal(libc::SIGTERM);
        };
        let (waited, ()) = tokio::join!(link.call(lock()), told);
        assert_eq!(waited.expect_err("somebody else has it").code(), tonic::Code::Unavailable);
        let end = loop {
            match watch.message().await {
                Ok(Some(_)) => {}
                end => break end,
            }
        };
        assert_eq!(end.expect_err("it is broken off").code(), tonic::Code::Unavailable);
    });
    assert_eq!(member.wait(Duration::from_secs(6)), Some(0));
    // Nobody waits for the lock any more, so only its owner's key is left.
    member.start_again();
    let locks = pb::RangeRequest { key: "one/".into(), range_end: "one0".into(), ..Default::default() };
    let left = runtime().block_on(async { Link::new(&url).call(locks).await }).expect("a range");
    assert_eq!(left.count, 1);
}

/// Our server, made to believe that the machine has only this much memory.
fn on_a_small_machine(scratch: &Path, megabytes: u64) -> Binaries {
    let (script, meminfo) = (scratch.join("small-etcd"), scratch.join("meminfo"));
    std::fs::write(&meminfo, format!("MemTotal: {} kB\n", megabytes << 10)).expect("scratch is writable");
    let ours = ours();
    let inside = format!("mount --bind {} /proc/meminfo && exec \"$0\" \"$@\"", meminfo.display());
    let text = format!("#!/bin/sh\nexec unshare -m sh -c '{inside}' {} \"$@\"\n", ours.etcd.display());
    std::fs::write(&script, text).expect("scratch is writable");
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).expect("it is ours");
    Binaries { etcd: script, ..ours }
}

const SMALL_MACHINE_MIB: u64 = 256;

/// A member on a small machine, with so many keys of a megabyte. `None` if mount namespaces are not permitted.
fn small_member(scratch: &Path, keys: usize) -> Option<Member> {
    let small = on_a_small_machine(scratch, SMALL_MACHINE_MIB);
    if run(&small.etcd, &["--version"]).code != 0 {
        harness::skip("mount namespaces are not permitted");
        return None;
    }
    let member = Member::start(&small, &scratch.join("member"), Options::default());
    runtime().block_on(async {
        let link = Link::new(&member.client_url());
        for nth in 0..keys {
            let (key, value) = (format!("large{nth}").into(), vec![b'v'; 1 << 20].into());
            link.call(pb::PutRequest { key, value, ..pb::PutRequest::default() }).await.expect("a put");
        }
    });
    Some(member)
}

/// Checks for three seconds that a [`small_member`] stays below the level Full of `docs/internals/memory.md`. Up to that
/// level, it serves the first read of each connection.
fn assert_memory_is_not_full(member: &Member) {
    const FULL_MIB: u64 = SMALL_MACHINE_MIB * 15 / 16;
    let mut most = 0;
    for _ in 0..30 {
        std::thread::sleep(Duration::from_millis(100));
        most = most.max(process_status(member, "RssAnon:") >> 10);
    }
    println!("the member has used up to {most} MiB");
    assert!(most < FULL_MIB, "{most} MiB");
}

/// Answers of the JSON gateway must count against its memory limit until they are sent. Otherwise each client
/// that does not read keeps one in memory.
#[test]
fn clients_of_the_gateway_that_do_not_read_share_their_memory() {
    const KEYS: usize = 16;
    const CLIENTS: usize = 24;
    if ran_in_a_namespace() {
        return;
    }
    let scratch = scratch();
    let Some(member) = small_member(scratch.path(), KEYS) else { return };
    let all = r#"{"key":"AA==","range_end":"AA=="}"#;
    let silent: Vec<TcpStream> = (0..CLIENTS).map(|_| post(&member, "/v3/kv/range", all)).collect();
    assert_memory_is_not_full(&member);
    // They lose their connections after half a minute. Each list that had to wait used to put that off.
    let (mut asking, since) = (Vec::new(), Instant::now());
    while !member.log().contains("closing a connection whose client is not reading its responses") {
        assert!(since.elapsed() < Duration::from_secs(90), "nobody looks for clients that do not read");
        asking.push(post(&member, "/v3/kv/range", all));
        std::thread::sleep(Duration::from_secs(1));
    }
    // Those that waited for room are answered when the others have gone.
    drop((silent, asking));
    let text = answer(post(&member, "/v3/kv/range", all));
    assert!(text.len() > (KEYS << 20) && text.ends_with('}'), "{} bytes", text.len());
}

/// Lists that were streamed did not wait for room. So each client that did not read had ten megabytes in memory.
#[test]
fn clients_that_stream_lists_and_do_not_read_share_their_memory() {
    const CLIENTS: usize = 48;
    if ran_in_a_namespace() {
        return;
    }
    let scratch = scratch();
    let Some(member) = small_member(scratch.path(), 10) else { return };
    let list = pb::RangeRequest { key: "l".into(), range_end: "m".into(), ..pb::RangeRequest::default() };
    let headers = request_headers("/etcdserverpb.KV/RangeStream");
    let mut call = frame(kind::HEADERS, flag::END_HEADERS, 1, &headers);
    call.extend(frame(kind::DATA, flag::END_STREAM, 1, &message(&list.encode_to_vec())));
    let mut silent: Vec<Raw> = (0..CLIENTS).map(|_| Raw::open(&member.endpoint())).collect();
    assert!(silent.iter_mut().all(|raw| raw.send(&call)));
    assert_memory_is_not_full(&member);
}

/// While one client took its time for a long list, nobody else on its thread got any list.
#[test]
fn who_is_slow_to_read_a_long_list_keeps_nobody_waiting() {
    if ran_in_a_namespace() {
        return;
    }
    let scratch = scratch();
    let Some(member) = small_member(scratch.path(), 48) else { return };
    let list = pb::RangeRequest { key: "l".into(), range_end: "m".into(), ..pb::RangeRequest::default() };
    let mut call = frame(kind::HEADERS, flag::END_HEADERS, 1, &request_headers("/etcdserverpb.KV/Range"));
    call.extend(frame(kind::DATA, flag::END_STREAM, 1, &message(&list.encode_to_vec())));
    let mut slow = Raw::open(&member.endpoint());
    assert!(slow.send(&call));
    // All of its answer is in memory once the first part arrives.
    assert!(slow.wait_for(kind::DATA, PATIENCE).is_some(), "it is answered");
    let since = Instant::now();
    runtime().block_on(async {
        // Some of them meet it on its thread.
        for _ in 0..6 {
            let link = Link::new(&member.client_url());
            let few = link.call(pb::RangeRequest { limit: 2, ..list.clone() }).await.expect("a list");
            assert_eq!((few.kvs.len(), few.count), (2, 48));
        }
    });
    assert!(since.elapsed() < Duration::from_secs(20), "they waited {:?}", since.elapsed());
}

/// A write over the quota was refused before its alarm was applied, so that `/health` said next that all was well.
#[test]
fn whoever_is_refused_for_the_quota_finds_the_alarm() {
    const VALUE_BYTES: usize = 256 << 10;
    // One write is too large for the smaller quota, and is refused before the log. Of many at once each fits into
    // the larger one, and some are refused when they are applied.
    for (quota, writers) in [(VALUE_BYTES, 1), (4 * VALUE_BYTES, 16)] {
        for binaries in servers() {
            let scratch = scratch();
            let flag = format!("--quota-backend-bytes={quota}");
            // The file stays small, so ours would clear the alarm after a second.
            let flags = [flag.as_str(), "--auto-disarm=false"];
            let flags = if binaries.etcd == ours().etcd { &flags[..] } else { &flags[..1] };
            let cluster = Cluster::start(&[&binaries, &binaries, &binaries], scratch.path(), flags);
            let url = cluster.member((cluster.leader() + 1) % 3).client_url();
            let write_until_refused = |link: Link| async move {
                for _ in 0..100 {
                    let (key, value) = ("k".into(), vec![0; VALUE_BYTES].into());
                    if let Err(status) = link.call(pb::PutRequest { key, value, ..Default::default() }).await
                    {
                        assert_eq!(status.message(), "etcdserver: mvcc: database space exceeded");
                        return link.call(pb::StatusRequest {}).await.expect("a status").errors;
                    }
                }
                panic!("the quota is never reached");
            };
            runtime().block_on(async {
                let writers = (0..writers).map(|_| tokio::spawn(write_until_refused(Link::new(&url))));
                for writer in writers.collect::<Vec<_>>() {
                    let errors = writer.await.expect("the writer is refused");
                    assert!(errors.concat().contains("NOSPACE"), "{}: {errors:?}", binaries.label);
                }
            });
        }
    }
}

/// A follower that was catching up returned the keys of a lease without those whose puts had been acknowledged.
#[test]
fn a_lagging_follower_returns_all_keys_of_a_lease() {
    let (scratch, ours) = (scratch(), ours());
    let cluster = Cluster::start(&[&ours, &ours, &ours], scratch.path(), &[]);
    runtime().block_on(async {
        for id in 1..=8 {
            let leader = cluster.leader();
            let follower = cluster.member((leader + 1) % 3);
            let writer = Link::new(&cluster.member(leader).client_url());
            let reader = Link::new(&follower.client_url());
            reader.call(pb::LeaseGrantRequest { id, ttl: 600 }).await.expect("the lease is granted");
            follower.signal(libc::SIGSTOP);
            for key in ["a", "b", "c", "d"] {
                let value = vec![0; 500_000].into();
                let put = pb::PutRequest { key: key.into(), value, lease: id, ..pb::PutRequest::default() };
                writer.call(put).await.expect("two members are a quorum");
            }
            follower.signal(libc::SIGCONT);
            let lease = reader.call(pb::LeaseTimeToLiveRequest { id, keys: true }).await;
            assert_eq!(lease.expect("the follower responds").keys.len(), 4);
        }
    });
}
