//! Transports that talk to each other, to members that answer oddly, and to nobody.

use std::cell::RefCell;
use std::convert::Infallible;
use std::io::{Read, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use ::transport::http::client::{self, Dialer};
use api::raftpb::{Entry, Message, MessageType};
use axum::body::Body;
use axum::http::{Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use telemetry::logging::Logger;
use telemetry::metrics;

use super::*;
use crate::event::Events;

mod snapshots;

/// Long enough for everything that happens on one machine.
const PATIENCE: Duration = Duration::from_secs(20);

/// A transport with its mailbox, and a peer port that knows streams and posts.
struct Node {
    id: u64,
    transport: Arc<Transport>,
    member: Arc<Events>,
    counts: Arc<metrics::Peers>,
    url: String,
    runtime: tokio::runtime::Handle,
}

/// A runtime that runs on a thread of its own until the test process ends.
fn background() -> tokio::runtime::Handle {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let handle = runtime.handle().clone();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    handle
}

/// Answers requests on a port of its own; gives the URL.
fn port<F>(
    runtime: &tokio::runtime::Handle,
    answer: impl Fn(hyper::Request<Incoming>) -> F + Clone + Send + 'static,
) -> String
where
    F: Future<Output = Response<Body>> + Send,
{
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    runtime.spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let answer = answer.clone();
            let service = hyper::service::service_fn(move |request| {
                let answer = answer(request);
                async move { Ok::<_, Infallible>(answer.await) }
            });
            tokio::spawn(async move {
                drop(
                    hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(socket), service)
                        .await,
                );
            });
        }
    });
    url
}

fn status(code: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = code;
    response.headers_mut().insert("x-server-version", HeaderValue::from_static("3.7.4"));
    response
}

/// The part of the peer port that the transport needs.
async fn serve(transport: Arc<Transport>, request: hyper::Request<Incoming>) -> Response<Body> {
    let path = request.uri().path().to_string();
    if let Some(rest) = path.strip_prefix("/raft/stream/") {
        let (kind, from) = rest.split_once('/').unwrap();
        let body = transport.attach(api::ids::parse_hex(from).unwrap(), Kind::of_path(kind).unwrap());
        let mut response = status(if body.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND });
        *response.body_mut() = body.unwrap_or_default();
        return response;
    }
    assert_eq!(path, "/raft");
    let body = client::whole(request.into_body(), 1 << 20, PATIENCE).await.unwrap();
    let message = prost::Message::decode(body).unwrap();
    status(if transport.accept(message, 1).is_ok() {
        StatusCode::NO_CONTENT
    } else {
        StatusCode::INTERNAL_SERVER_ERROR
    })
}

impl Node {
    fn new(id: u64) -> Node {
        let runtime = background();
        let (member, counts) = (Arc::new(Events::default()), Arc::new(metrics::Peers::default()));
        let transport = Arc::new(Transport::new(Local {
            member_id: id,
            cluster_id: 7,
            version: api::version::SERVER,
            peer_urls: vec!["http://127.0.0.1:1".into()],
            dialer: Dialer::new(Duration::from_secs(1), ::transport::tls::ClientTls::for_tests()),
            logger: Logger::silent(),
            counts: counts.clone(),
            member: member.clone(),
            lacks_memory: Box::new(|| false),
        }));
        let served = transport.clone();
        let url = port(&runtime, move |request| serve(served.clone(), request));
        Node { id, transport, member, counts, url, runtime }
    }

    fn knows(&self, other: &Node) {
        self.transport.add_peer(other.id, vec![other.url.clone()]);
    }

    /// Messages and other inputs that have arrived, once there are `count` of them. News about connections do
    /// not count. Fails if that takes too long.
    fn inputs(&self, count: usize) -> Vec<PeerEvent> {
        let deadline = Instant::now() + PATIENCE;
        let mut all = Vec::new();
        while all.len() < count && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
            let mut batch = self.member.take();
            batch.retain(|input| {
                !matches!(input, PeerEvent::Connected { .. } | PeerEvent::SnapshotTooLarge(_))
            });
            all.append(&mut batch);
        }
        assert!(all.len() >= count, "{} of {count} inputs arrived", all.len());
        all
    }

    fn messages(&self, count: usize) -> Vec<Message> {
        let inputs = self.inputs(count).into_iter();
        inputs
            .filter_map(|input| if let PeerEvent::Message(message) = input { Some(message) } else { None })
            .collect()
    }

    fn message(&self, to: &Node, kind: MessageType, index: u64) -> Message {
        let entry = Entry { index: Some(index), data: Some(vec![b'x'; 100].into()), ..Entry::default() };
        let entries = if kind == MessageType::MsgApp { vec![entry] } else { Vec::new() };
        let (from, to) = (Some(self.id), Some(to.id));
        Message {
            r#type: Some(kind as i32),
            from,
            to,
            term: Some(2),
            log_term: Some(2),
            index: Some(index),
            entries,
            ..Message::default()
        }
    }
}

fn wait(what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < deadline, "{what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn two_transports_talk_both_ways_over_streams() {
    let (one, two) = (Node::new(1), Node::new(2));
    one.knows(&two);
    // The other transport does not know this one yet. A post still arrives.
    one.transport.send(vec![one.message(&two, MessageType::MsgVote, 1)]);
    assert_eq!(two.messages(1)[0].r#type(), MessageType::MsgVote);
    two.knows(&one);
    wait("streams stand", || {
        one.transport.active_since(2).is_some() && two.transport.active_since(1).is_some()
    });
    // The first heartbeat on each of the four streams.
    wait("link heartbeats pass", || {
        one.counts.of(2).received_bytes.get() >= 11 && two.counts.of(1).received_bytes.get() >= 11
    });
    let appends: Vec<Message> =
        (1..=500).map(|index| one.message(&two, MessageType::MsgApp, index)).collect();
    for batch in appends.chunks(50) {
        one.transport.send(batch.to_vec());
    }
    one.transport.send(vec![one.message(&two, MessageType::MsgHeartbeat, 0)]);
    two.transport.send(vec![two.message(&one, MessageType::MsgAppResp, 9)]);
    let (heartbeats, received): (Vec<_>, Vec<_>) =
        two.messages(501).into_iter().partition(|message| message.r#type() == MessageType::MsgHeartbeat);
    assert_eq!(heartbeats.len(), 1);
    assert!(received.iter().map(Message::index).eq(1..=500), "appends keep their order");
    assert!(received[499].entries == appends[499].entries);
    assert_eq!(one.messages(1)[0].index(), 9);
    assert!(one.counts.of(2).sent_bytes.get() > 50_000 && two.counts.of(1).received_bytes.get() > 50_000);
    two.transport.stop();
    wait("the loss is seen", || one.transport.active_since(2).is_none());
    one.transport.stop();
}

/// Requests that time out name a lost connection as the reason. For that raft must know of it.
#[test]
fn raft_learns_of_connections() {
    let (one, two) = (Node::new(1), Node::new(2));
    one.knows(&two);
    two.knows(&one);
    wait("the connection is seen", || one.transport.active_since(2).is_some());
    two.transport.stop();
    wait("the loss is seen", || one.transport.active_since(2).is_none());
    let news = RefCell::new(Vec::new());
    // Raft is told a moment after the loss can be seen.
    wait("raft is told of the loss", || {
        let inputs = one.member.take();
        let mut news = news.borrow_mut();
        news.extend(inputs.into_iter().filter_map(|input| match input {
            PeerEvent::Connected { id: 2, is_connected } => Some(is_connected),
            _ => None,
        }));
        news.last() == Some(&false)
    });
    let news = news.into_inner();
    assert!(news.len() > 1 && news.iter().zip([true, false].iter().cycle()).all(|(a, b)| a == b), "{news:?}");
    assert_eq!(news.last(), Some(&false));
    one.transport.stop();
}

/// A new member is connected to the others before it has the list of members. By then that may name other addresses, or
/// one of them may have left.
#[test]
fn a_peer_that_is_there_already_follows_the_list() {
    let (one, two) = (Node::new(1), Node::new(2));
    let former = port(&one.runtime, |_| async { status(StatusCode::NOT_FOUND) });
    one.transport.add_peer(2, vec![former.clone()]);
    two.transport.add_peer(1, vec![former]);
    one.transport.add_peer(2, vec![two.url.clone()]);
    wait("the present address is tried", || one.transport.active_since(2).is_some());
    one.transport.set_removed([2]);
    assert!(!one.transport.is_peer(2));
    one.transport.stop();
    two.transport.stop();
}

/// Regression test: answers on their way to a remote were dropped when it became a peer. A new member answers
/// the first entries of the leader before it knows the leader as a peer. So the leader took the new member
/// for one that lags, until the next heartbeat.
#[test]
fn messages_on_their_way_to_a_remote_arrive_even_if_it_becomes_a_peer() {
    let (one, two) = (Node::new(1), Node::new(2));
    assert!(one.transport.add_remote(2, vec![two.url.clone()]));
    let answers: Vec<Message> =
        (1..=4).map(|index| one.message(&two, MessageType::MsgAppResp, index)).collect();
    one.transport.send(answers);
    one.knows(&two);
    let mut indexes: Vec<u64> = two.messages(4).iter().map(Message::index).collect();
    indexes.sort_unstable();
    assert_eq!(indexes, [1, 2, 3, 4]);
    one.transport.stop();
    two.transport.stop();
}

/// Regression test: a remote's idle workers, woken by both a message and the stop, chose one of them at random.
#[test]
fn messages_that_wait_for_a_remote_arrive_if_it_becomes_a_peer() {
    let two = Node::new(2);
    for index in 1..=20 {
        let one = Node::new(1);
        assert!(one.transport.add_remote(2, vec![two.url.clone()]));
        // Blocks the thread that runs the workers, from the first wait to the second.
        let pause = Arc::new(Barrier::new(2));
        let paused = pause.clone();
        one.transport.spawn(async move {
            paused.wait();
            paused.wait();
        });
        pause.wait();
        one.transport.send(vec![one.message(&two, MessageType::MsgAppResp, index)]);
        one.transport.inner().route_all();
        one.knows(&two);
        pause.wait();
        assert_eq!(two.messages(1)[0].index(), index);
        one.transport.stop();
    }
    two.transport.stop();
}

#[test]
fn messages_from_removed_members_and_for_others_are_refused() {
    let (one, two) = (Node::new(1), Node::new(2));
    let message = two.message(&one, MessageType::MsgVote, 1);
    assert_eq!(one.transport.accept(message.clone(), 1), Ok(()));
    assert!(one.transport.accept(Message { to: Some(9), ..message.clone() }, 1).is_err());
    one.knows(&two);
    one.transport.remove_peer(2);
    assert!(one.transport.accept(message, 1).is_err());
    assert!(one.transport.attach(2, Kind::Append).is_none());
    assert!(one.transport.add_remote(2, vec![two.url.clone()]));
    one.transport.send(vec![one.message(&two, MessageType::MsgVote, 1)]);
    assert_eq!(one.inputs(1).len(), 1, "only the first message is there");
    one.transport.stop();
    two.transport.stop();
}

#[test]
fn messages_that_wait_for_the_member_thread_are_bounded() {
    let (one, two) = (Node::new(1), Node::new(2));
    let entry = Entry { data: Some(vec![0; 8 << 20].into()), ..Entry::default() };
    let big = Message { entries: vec![entry], ..two.message(&one, MessageType::MsgApp, 1) };
    for _ in 0..20 {
        one.transport.accept(big.clone(), 1).unwrap();
    }
    let taken = one.inputs(1);
    assert_eq!(taken.len(), 8, "64 MiB and no more");
    assert_eq!(one.counts.of(2).received_failures.get(), 12);
    one.transport.taken(&big);
    one.transport.accept(big.clone(), 1).unwrap();
    assert_eq!(one.inputs(1).len(), 1, "room that was given back is used");
    one.transport.stop();
    two.transport.stop();
}

#[test]
fn a_peer_that_is_not_there_is_reported_and_costs_nothing() {
    let (one, gone) = (Node::new(1), Node::new(2));
    one.transport.add_peer(2, vec!["http://127.0.0.1:9".into()]);
    for _ in 0..10 {
        one.transport.send((0..100).map(|index| one.message(&gone, MessageType::MsgApp, index)).collect());
    }
    assert!(one.inputs(2).iter().all(|input| matches!(input, PeerEvent::Unreachable(2))));
    assert!(one.transport.active_since(2).is_none());
    // 64 messages wait, and 4 are under way.
    wait("what does not fit is dropped", || one.counts.of(2).sent_failures.get() > 900);
    one.transport.update_peer(2, vec![gone.url.clone()]);
    gone.knows(&one);
    wait("another address is tried", || one.transport.active_since(2).is_some());
    one.transport.stop();
    gone.transport.stop();
}

/// A post whose answer did not come was once sent again, and the writes in it were applied twice.
#[test]
fn a_post_is_not_repeated_once_it_was_sent() {
    let runtime = background();
    let posts = Arc::new(AtomicUsize::new(0));
    let counted = posts.clone();
    let url = port(&runtime, move |_| {
        let has_answer = counted.fetch_add(1, Ordering::SeqCst) != 1;
        async move {
            if !has_answer {
                std::future::pending::<()>().await;
            }
            status(StatusCode::NO_CONTENT)
        }
    });
    let url = config::value::parse_url(&url).unwrap();
    let dialer = Dialer::new(PATIENCE, ::transport::tls::ClientTls::for_tests());
    let make = || client::request(axum::http::Method::POST, &url, "/raft", Body::empty());
    let mut kept = client::Kept::default();
    let mut post = |timeout| {
        let posted = runtime.block_on(kept.request(&dialer, &url, make, (0, timeout)));
        posted.map(|answer| answer.status())
    };
    assert_eq!(post(PATIENCE), Ok(StatusCode::NO_CONTENT));
    assert_eq!(post(Duration::from_secs(2)), Err(::transport::RequestError::TimedOut));
    assert_eq!(posts.load(Ordering::SeqCst), 2);
    assert_eq!(post(PATIENCE), Ok(StatusCode::NO_CONTENT));
}

/// Each keepalive that a follower passed on to the leader cost a connection. Beyond some hundred a second the
/// system had no port left for the next one, and leases ended although their clients kept them alive.
#[test]
fn requests_share_a_connection() {
    let runtime = background();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        // There is no second connection.
        let (mut socket, _) = listener.accept().unwrap();
        let mut request = [0; 4096];
        while socket.read(&mut request).is_ok_and(|bytes| bytes > 0) {
            socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nroom\n").unwrap();
        }
    });
    let dialer = Dialer::new(PATIENCE, ::transport::tls::ClientTls::for_tests());
    for _ in 0..3 {
        assert!(runtime.block_on(call::get_standing(&dialer, &url, PATIENCE)).is_some());
    }
}

/// A peer closes connections that were idle for long. A question that was on its way just then failed, and the member
/// counted as unreachable.
#[test]
fn a_question_that_meets_the_end_of_its_connection_is_asked_again() {
    let runtime = background();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for socket in listener.incoming() {
            let (mut socket, mut request) = (socket.unwrap(), [0; 4096]);
            if socket.read(&mut request).is_ok_and(|bytes| bytes > 0) {
                socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nroom\n").unwrap();
            }
            // The next one comes too late.
            let _unanswered = socket.read(&mut request);
        }
    });
    let dialer = Dialer::new(PATIENCE, ::transport::tls::ClientTls::for_tests());
    for _ in 0..3 {
        assert!(runtime.block_on(call::get_standing(&dialer, &url, PATIENCE)).is_some());
    }
}

#[test]
fn odd_answers_are_survived_and_an_expelled_member_learns_of_it() {
    let one = Node::new(1);
    let odd = |answer: fn() -> Response<Body>| port(&one.runtime, move |_| async move { answer() });
    let garbage =
        port(&one.runtime, |_| async { status(StatusCode::OK).map(|_| Body::from(vec![b'?'; 100_000])) });
    one.transport.add_peer(2, vec![garbage]);
    one.transport.add_peer(3, vec![odd(|| status(StatusCode::IM_A_TEAPOT))]);
    one.transport.add_peer(4, vec![odd(|| Response::new(Body::empty()))]);
    wait("garbage is counted", || one.counts.of(2).received_failures.get() > 2);
    std::thread::sleep(Duration::from_millis(300));
    assert!([3, 4].iter().all(|id| one.transport.active_since(*id).is_none()));
    assert!(!one.transport.inner().is_expelled());
    one.transport.add_peer(5, vec![odd(|| status(StatusCode::GONE))]);
    wait("410 is understood", || one.transport.inner().is_expelled());
    one.transport.stop();
}

#[test]
fn a_newer_connection_takes_the_stream_over() {
    let (one, two) = (Node::new(1), Node::new(2));
    one.transport.add_peer(2, vec!["http://127.0.0.1:9".into()]);
    let open = || {
        let url = config::value::parse_url(&one.url).unwrap();
        let mut request =
            client::request(axum::http::Method::GET, &url, "/raft/stream/message/2", Body::empty());
        one.transport.inner().identity.sign(request.headers_mut());
        one.runtime.block_on(one.transport.dialer().request(&url, request, PATIENCE)).unwrap().into_body()
    };
    let older = open();
    let mut newer = open();
    let rest = one.runtime.block_on(client::whole(older, 1 << 20, PATIENCE)).unwrap();
    assert!(rest.is_empty(), "the older one ends");
    one.transport.send(vec![one.message(&two, MessageType::MsgVote, 5)]);
    let frame = one.runtime.block_on(http_body_util::BodyExt::frame(&mut newer)).unwrap().unwrap();
    let bytes = frame.into_data().unwrap();
    assert_eq!(u64::from_be_bytes(bytes[..8].try_into().unwrap()) as usize, bytes.len() - 8);
    let frame = one.runtime.block_on(http_body_util::BodyExt::frame(&mut newer)).unwrap().unwrap();
    assert_eq!(
        frame.into_data().unwrap()[..],
        [0, 0, 0, 0, 0, 0, 0, 2, 8, 8],
        "silence is broken by link heartbeats"
    );
    one.transport.stop();
    two.transport.stop();
}

/// A message or snapshot from before the streams, which failed once they stood, left the peer inactive for as
/// long as they did. The cluster then counted as unhealthy, and took no new members.
#[test]
fn a_late_failure_does_not_hide_a_peer_that_has_its_stream() {
    let one = Node::new(1);
    let inner = one.transport.inner();
    let peer = peer::Peer::new(2, &[], false, inner.counts.of(2));
    peer.attach(Kind::Message, 1);
    peer.activate(inner);
    peer.request_failed(inner, "pipeline", "write", "i/o timeout");
    assert!(peer.active_since().is_some());
    assert_eq!(peer.detach(Kind::Message, 1), Some(0));
    peer.request_failed(inner, "pipeline", "write", "i/o timeout");
    assert!(peer.active_since().is_none());
    one.transport.stop();
}

/// Regression test: the leader dropped the message that tells a follower that its own removal is committed.
#[test]
fn messages_that_were_sent_before_a_removal_arrive() {
    let (one, two) = (Node::new(1), Node::new(2));
    one.knows(&two);
    two.knows(&one);
    wait("link heartbeats pass on both streams", || two.counts.of(1).received_bytes.get() >= 11);
    let appends = (1..=500).map(|index| one.message(&two, MessageType::MsgApp, index)).collect();
    one.transport.send(appends);
    one.transport.remove_peer(2);
    assert!(two.messages(500).iter().map(Message::index).eq(1..=500));
    let peer = two.transport.inner().known(1).unwrap();
    wait("the streams end", || peer.reading.load(Ordering::Relaxed) == 0);
    one.transport.stop();
    two.transport.stop();
}

#[test]
fn a_stopped_peer_retains_no_backlog() {
    let one = Node::new(1);
    let inner = one.transport.inner();
    let peer = peer::Peer::new(2, &[], false, inner.counts.of(2));
    assert_eq!(peer.attach(Kind::Append, 1), Some(false));
    let mut append = one.message(&one, MessageType::MsgApp, 1);
    append.entries[0].data = Some(vec![0; 8 << 20].into());
    assert!(peer.send(append, usize::MAX).is_none());
    peer.stop(inner);
    let taken = peer.take(Kind::Append, 1, 1, &mut Vec::new(), std::task::Waker::noop());
    assert_eq!(taken, peer::Taken::Replaced);
    one.transport.stop();
}

/// A member that was removed while it asked for a stream kept it, and got nothing but heartbeats.
#[test]
fn a_member_that_is_just_being_removed_gets_no_stream() {
    let one = Node::new(1);
    let inner = one.transport.inner();
    let peer = peer::Peer::new(2, &[], false, inner.counts.of(2));
    assert_eq!(peer.attach(Kind::Append, 1), Some(false));
    peer.stop(inner);
    assert_eq!(peer.attach(Kind::Append, 2), None);
    one.transport.stop();
}

/// Behind a proxy that refused everything with 403, members took themselves for removed, and ended.
#[test]
fn only_a_member_of_the_cluster_can_say_that_this_one_was_removed() {
    let one = Node::new(1);
    let inner = one.transport.inner();
    let peer = peer::Peer::new(2, &[], false, inner.counts.of(2));
    let url = config::value::parse_url("http://127.0.0.1:9").unwrap();
    let check =
        |cluster| pipeline::check(inner, &peer, (&url, "/raft"), StatusCode::FORBIDDEN, cluster, b"no");
    assert_eq!(
        check(""),
        Err("unexpected http status Forbidden while posting to \"http://127.0.0.1:9/raft\"".into())
    );
    assert!(!inner.is_expelled());
    assert_eq!(check("7"), Err(REMOVED.into()));
    assert!(inner.is_expelled());
    one.transport.stop();
}

/// `etcd_network_active_peers` stayed at 1 after the peer had gone, so `doctor` took a stopped member for a running one.
#[test]
fn a_remote_that_is_replaced_no_longer_counts_as_active() {
    let (one, two) = (Node::new(1), Node::new(2));
    assert!(one.transport.add_remote(2, vec![two.url.clone()]));
    one.transport.send(vec![one.message(&two, MessageType::MsgAppResp, 1)]);
    let (counts, began) = (one.counts.of(2), Instant::now());
    while counts.connected.get() == 0 {
        assert!(began.elapsed() < Duration::from_secs(60));
        std::thread::yield_now();
    }
    one.knows(&two);
    one.transport.stop();
    two.transport.stop();
    assert_eq!(counts.connected.get(), counts.disconnected.get());
}
