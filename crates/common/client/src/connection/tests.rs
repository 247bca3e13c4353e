//! Connections whose other end is in the hands of the test, frame by frame.

use api::etcdserverpb::{RangeRequest, RangeResponse};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

use super::*;

pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
/// The bytes before the first frame of a client.
const PREFACE: usize = 24;
const LIMIT: Duration = Duration::from_secs(10);

pub(crate) fn frame(kind: u8, flags: u8, call: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    let mut bytes = vec![length[1], length[2], length[3], kind, flags];
    bytes.extend(call.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// A short header field, as an HPACK literal.
pub(crate) fn field(name: &str, value: &str) -> Vec<u8> {
    [&[0, name.len() as u8][..], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
}

/// Accepts a connection as a server with these settings, and leaves its other end to the test.
pub(crate) async fn accept(listener: &TcpListener, settings: &[u8]) -> TcpStream {
    let (mut server, _) = listener.accept().await.unwrap();
    server.read_exact(&mut [0; PREFACE]).await.unwrap();
    server.write_all(&frame(FRAME_SETTINGS, 0, 0, settings)).await.unwrap();
    server
}

/// A connection, and its other end in the hands of the test.
pub(crate) async fn connected() -> (Connection, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string());
    let keepalive_timeout = Duration::from_secs(20);
    let settings = Dial {
        tls: None,
        server_name: None,
        keepalive_time: None,
        keepalive_while_idle: false,
        keepalive_timeout,
        may_use_proxy: false,
        window: Window::Largest,
    };
    let (connection, server) = tokio::join!(dial(&endpoint, &settings), accept(&listener, &[]));
    (connection.unwrap(), server)
}

/// Reads the frames of a client up to the first of a kind, and returns the payload of that one.
pub(crate) async fn next(server: &mut TcpStream, kind: u8) -> Vec<u8> {
    let found = async {
        loop {
            let mut head = [0; FRAME_HEAD];
            server.read_exact(&mut head).await.unwrap();
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            server.read_exact(&mut payload).await.unwrap();
            if head[3] == kind {
                return payload;
            }
        }
    };
    tokio::time::timeout(LIMIT, found).await.expect("there is one")
}

/// A request to a member that had vanished waited for the time of a ping, and then for that of its answer.
#[tokio::test]
async fn the_system_ends_connections_with_keepalives_that_are_not_acknowledged() {
    let (listener, limit) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Duration::from_secs(6));
    for (keepalive_time, expected) in [(None, None), (Some(limit), Some(limit))] {
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let settings = Dial {
            tls: None,
            server_name: None,
            keepalive_time,
            keepalive_while_idle: false,
            keepalive_timeout: limit,
            may_use_proxy: false,
            window: Window::Largest,
        };
        limit_silence(&stream, &settings);
        assert_eq!(SockRef::from(&stream).tcp_user_timeout().unwrap(), expected);
    }
}

/// Makes a call, whose answer does not matter.
async fn call(channel: Channel) {
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.unwrap();
    let codec = ProstCodec::<RangeRequest, RangeResponse>::default();
    let path = PathAndQuery::from_static("/etcdserverpb.KV/Range");
    drop(grpc.unary(tonic::Request::new(RangeRequest::default()), path, codec).await);
}

#[test]
fn a_farewell_is_found_however_the_bytes_arrive() {
    let data = frame(0, 0, 1, &[FRAME_GOAWAY; 300]);
    let before = [frame(FRAME_SETTINGS, 0, 0, &[]), data].concat();
    let all = [&before[..], &frame(FRAME_GOAWAY, 0, 0, &[0; 8]), &frame(PING, 0, 0, &[0; 8])].concat();
    for size in [1, 4, 9, 10, 400] {
        let told = |bytes: &[u8]| {
            let mut frames = Frames::default();
            bytes.chunks(size).filter(|part| frames.take(part) == Some(State::Leaving)).count()
        };
        assert_eq!((told(&before), told(&all)), (0, 1), "{size}");
    }
}

#[test]
fn the_number_of_calls_at_a_time_is_found_however_the_bytes_arrive() {
    let setting = |name: u8, value: u32| [&[0, name][..], &value.to_be_bytes()].concat();
    let settings = [setting(4, 65_535), setting(3, 100), setting(6, 3)].concat();
    let none = setting(3, 0);
    for (payload, places) in [(&settings[..], 100), (&none[..], 1), (&[][..], PLACES_MAX as usize)] {
        let bytes = frame(FRAME_SETTINGS, 0, 0, payload);
        for size in 1..=bytes.len() {
            let mut frames = Frames::default();
            let told: Vec<State> = bytes.chunks(size).filter_map(|part| frames.take(part)).collect();
            assert_eq!(told, [State::Open(places)], "{size}");
        }
    }
}

/// A member that stops lets its clients finish their calls. As long as a proxy had a watch there, it went on to
/// send new calls to that member as well, and all of them failed.
#[tokio::test]
async fn a_server_that_leaves_gets_no_new_calls() {
    let (connection, mut server) = connected().await;
    assert!(connection.is_open());
    let last = tokio::spawn(call(connection.channel()));
    next(&mut server, HEADERS).await;
    server.write_all(&frame(FRAME_GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0])).await.unwrap();
    let left = async {
        while connection.is_open() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(LIMIT, left).await.expect("it is still in use");
    assert!(!last.is_finished() && connection.closed_why().is_none(), "the last call goes on");
}

/// Numbers of calls are not used twice. After 2^30 calls all further ones failed for as long as there was a watch
/// on the connection.
#[tokio::test]
async fn a_connection_is_replaced_before_its_numbers_run_out() {
    let (connection, _server) = connected().await;
    connection.calls.store(CALLS_MAX - 1, Ordering::Relaxed);
    assert!(connection.is_open());
    connection.enter(false);
    assert!(!connection.is_open() && connection.closed_why().is_none());
}

/// Four slow downloads of snapshots through a proxy filled the window of its connection, and no other answer
/// came through.
#[tokio::test]
async fn answers_that_nobody_reads_leave_room_for_others() {
    let (_connection, mut server) = connected().await;
    let room = next(&mut server, WINDOW_UPDATE).await;
    assert!(
        u32::from_be_bytes(room.try_into().unwrap())
            > 1000 * Window::ByDistance.bytes(Duration::from_millis(1))
    );
}

/// Clients of a proxy gave up a thousand calls at a time, and the answers came all the same. Then the connection
/// broke, and with it the calls of everybody else.
#[tokio::test]
async fn late_answers_do_not_break_the_connection() {
    const CALLS: u32 = 1200;
    let (connection, mut server) = connected().await;
    let calls: Vec<_> = (0..CALLS).map(|_| tokio::spawn(call(connection.channel()))).collect();
    for _ in 0..CALLS {
        next(&mut server, HEADERS).await;
    }
    calls.iter().for_each(tokio::task::JoinHandle::abort);
    for _ in 0..CALLS {
        next(&mut server, RST_STREAM).await;
    }
    // `:status: 200`, and the end of the headers.
    let answers: Vec<u8> = (0..CALLS).flat_map(|nth| frame(HEADERS, 4, 2 * nth + 1, &[0x88])).collect();
    server.write_all(&answers).await.unwrap();
    server.write_all(&frame(PING, 0, 0, &[0; 8])).await.unwrap();
    next(&mut server, PING).await;
    assert!(connection.is_open());
}

/// With a fixed window of 1 MiB, a download over a round trip of 150 ms was limited to a few megabytes per second.
#[test]
fn the_window_of_a_call_covers_a_distant_link() {
    let mebibytes =
        |window: Window| [0, 20, 150, u64::MAX].map(|ms| window.bytes(Duration::from_millis(ms)) >> 20);
    assert_eq!((mebibytes(Window::Largest), mebibytes(Window::ByDistance)), ([16; 4], [1, 5, 16, 16]));
}

/// Behind a sidecar or tunnel, the TCP handshake is local. A proxy took a distant member for a near one.
#[tokio::test]
async fn the_window_follows_the_time_until_the_server_responds() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string());
    let settings = Dial {
        tls: None,
        server_name: None,
        keepalive_time: None,
        keepalive_while_idle: false,
        keepalive_timeout: LIMIT,
        may_use_proxy: false,
        window: Window::ByDistance,
    };
    let mut servers = Vec::new();
    let distant = async {
        loop {
            let (mut server, _) = listener.accept().await.unwrap();
            server.read_exact(&mut [0; PREFACE]).await.unwrap();
            let announced = next(&mut server, FRAME_SETTINGS).await;
            let window = announced.chunks(SETTING).find(|setting| setting.starts_with(&[0, 4])).unwrap();
            let window = u32::from_be_bytes(window[2..].try_into().unwrap());
            tokio::time::sleep(Duration::from_millis(70)).await;
            server.write_all(&frame(FRAME_SETTINGS, 0, 0, &[])).await.unwrap();
            servers.push((window, server));
        }
    };
    tokio::select! { connection = dial(&endpoint, &settings) => assert!(connection.is_ok()), () = distant => {} }
    assert!(servers.len() <= 2 && servers.last().unwrap().0 >= CALL_WINDOW_MAX / 2);
}

/// `grpc-proxy --permit-without-stream` had no effect, so the first call after a NAT had dropped the connection failed.
#[tokio::test]
async fn an_idle_connection_is_pinged_on_request() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string());
    let settings = Dial {
        tls: None,
        server_name: None,
        keepalive_time: Some(Duration::ZERO),
        keepalive_while_idle: true,
        keepalive_timeout: LIMIT,
        may_use_proxy: false,
        window: Window::Largest,
    };
    let (connection, mut server) = tokio::join!(dial(&endpoint, &settings), accept(&listener, &[]));
    let _open = connection.unwrap();
    tokio::time::sleep(keepalive::interval(Duration::ZERO)).await;
    assert_eq!(next(&mut server, PING).await.len(), 8);
}
