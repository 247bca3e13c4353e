//! Connections as the network leaves them: hosts with a dead address, clients that fall silent, ping, or
//! break off. Where Go's server is available, it is tested first.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use e2e::raw::{PREFACE, Raw, flag, frame, kind, message, request_headers};
use harness::{
    Authority, Binaries, Deaf, Fabric, Files, LOOPBACK, Process, free_port, go_release, lone_member, ours,
    run, run_with_input, with_names,
};
use prost::Message;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::client::TlsStream;

const READY: &str = "ready to serve client requests";
const LIMIT: Duration = Duration::from_secs(30);

/// Go's server first, if it is available.
fn servers() -> impl Iterator<Item = Binaries> {
    go_release("3.7").into_iter().chain([ours()])
}

fn scratch() -> tempfile::TempDir {
    tempfile::tempdir().expect("scratch is writable")
}

/// A lone member and its ports: for clients, for peers, for metrics, and for HTTP alone, where that was asked for.
struct Server {
    process: Process,
    client: u16,
    peer: u16,
    metrics: u16,
    http: u16,
}

impl Server {
    fn start(
        binaries: &Binaries,
        dir: &Path,
        tls: Option<&Files>,
        http_is_apart: bool,
        flags: &[&str],
    ) -> Server {
        let [client, peer, metrics, http] = [(); 4].map(|()| free_port());
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = |port: u16| format!("{scheme}://127.0.0.1:{port}");
        let data = dir.join(format!("data-{client}"));
        let mut arguments = lone_member(&data, &url(client), &format!("http://127.0.0.1:{peer}"));
        arguments.push(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"));
        if http_is_apart {
            arguments.push(format!("--listen-client-http-urls={}", url(http)));
        }
        if let Some(files) = tls {
            arguments.extend([format!("--cert-file={}", files.cert), format!("--key-file={}", files.key)]);
        }
        arguments.extend(flags.iter().map(ToString::to_string));
        let mut process = Process::start(&binaries.etcd, &arguments, &dir.join(format!("log-{client}")));
        process.wait_for(READY, LIMIT);
        Server { process, client, peer, metrics, http }
    }

    /// Connections that it holds on its port for clients.
    fn held(&self) -> usize {
        sockets(self.client).len()
    }

    fn wait_until_it_holds(&self, count: usize, limit: Duration) {
        let begun = Instant::now();
        while self.held() != count {
            assert!(
                begun.elapsed() < limit,
                "{} connections instead of {count} after {limit:?}",
                self.held()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// The timers of the open connections to a port of 127.0.0.1, as the kernel lists them:
/// the kind, and the time left.
fn sockets(port: u16) -> Vec<(u8, Duration)> {
    let table = std::fs::read_to_string("/proc/thread-self/net/tcp").expect("Linux has it");
    let local = format!("0100007F:{port:04X}");
    let open = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let open = open
        .filter(|row| row.get(1) == Some(&local.as_str()) && matches!(row[3], "01" | "08") && row[9] != "0");
    let timer = |row: Vec<&str>| {
        let (kind, left) = row[5].split_once(':').expect("kind and time");
        let hex = |text: &str| u64::from_str_radix(text, 16).expect("hexadecimal");
        (hex(kind) as u8, Duration::from_millis(hex(left) * 10))
    };
    open.map(timer).collect()
}

#[test]
fn silent_connections_are_looked_after_by_the_kernel() {
    let dir = scratch();
    for binaries in servers() {
        let server = Server::start(&binaries, dir.path(), None, true, &[]);
        for port in [server.client, server.http, server.peer, server.metrics] {
            let silent = Raw::connect(&format!("127.0.0.1:{port}"));
            let begun = Instant::now();
            // Kind 2 is a keepalive timer. Go sets a shorter one first.
            let is_looked_after =
                |(kind, left): &(u8, Duration)| *kind == 2 && (25..=30).contains(&left.as_secs());
            loop {
                let found = sockets(port);
                if found.iter().any(is_looked_after) {
                    break;
                }
                assert!(begun.elapsed() < LIMIT, "{} on {port}: {found:?}", binaries.label);
            }
            drop(silent);
        }
    }
}

#[test]
fn clients_that_answer_no_ping_are_closed_and_forgotten() {
    let dir = scratch();
    for binaries in servers() {
        let flags = ["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=1s"];
        let server = Server::start(&binaries, dir.path(), None, false, &flags);
        let endpoint = format!("127.0.0.1:{}", server.client);
        let before = server.held();
        let (begun, mut silent): (Vec<Instant>, Vec<Raw>) =
            (0..60).map(|_| (Instant::now(), Raw::open(&endpoint))).unzip();
        // On a slow machine the first ones may have been closed already, two seconds after they were opened.
        let held = server.held();
        let young = begun.iter().filter(|begun| begun.elapsed() < Duration::from_secs(2)).count();
        assert!(held >= before + young, "{held} connections are held, {young} of them must be");
        // Without the flags, the first ping comes after two hours, and its answer is waited for for 20 seconds.
        assert!(silent[0].wait_for(kind::PING, Duration::from_secs(15)).is_some());
        // The clients keep their own ends open.
        server.wait_until_it_holds(before, Duration::from_secs(15));
        assert!(
            silent.iter_mut().all(|silent| silent.is_closed_within(Duration::from_secs(1))),
            "{}",
            binaries.label
        );
    }
}

/// Sends pings faster than allowed, without any call. Returns `answered`, or why the connection ended.
async fn pings<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(io: S) -> String {
    let (_sender, mut connection) = h2::client::handshake(io).await.expect("HTTP/2");
    let mut ping_pong = connection.ping_pong().expect("nobody took it");
    let ended = tokio::spawn(connection);
    for _ in 0..12 {
        if ping_pong.ping(h2::Ping::opaque()).await.is_err() {
            break;
        }
    }
    match tokio::time::timeout(Duration::from_millis(500), ended).await {
        Err(_) => "answered".into(),
        Ok(ended) => match ended.expect("no panic") {
            Err(error) if error.is_go_away() => format!("{:?}", error.reason().expect("GOAWAY has one")),
            other => format!("{other:?}"),
        },
    }
}

async fn dial(port: u16) -> tokio::net::TcpStream {
    tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("the port is open")
}

/// A connection on which both sides have agreed on TLS and HTTP/2.
async fn dial_tls(port: u16, ca: &str) -> TlsStream<tokio::net::TcpStream> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca).expect("a certificate")).expect("an authority");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let mut config = config.expect("versions").with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let name = ServerName::try_from("127.0.0.1").expect("an address");
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    connector.connect(name, dial(port).await).await.expect("the certificate is good")
}

async fn pings_to(port: u16, ca: Option<&str>) -> String {
    match ca {
        Some(ca) => pings(dial_tls(port, ca).await).await,
        None => pings(dial(port).await).await,
    }
}

#[tokio::test]
async fn pings_of_idle_clients_count_where_grpc_is_alone() {
    let dir = scratch();
    let ca = Authority::new(dir.path(), "ca");
    let files = ca.sign("server", LOOPBACK);
    let cert = ca.cert();
    for binaries in servers() {
        let refused = "ENHANCE_YOUR_CALM";
        for (tls, apart, on_client, on_http) in [
            (false, false, refused, None),
            (true, false, "answered", None),
            (false, true, refused, None),
            (true, true, refused, Some("answered")),
        ] {
            let server = Server::start(&binaries, dir.path(), tls.then_some(&files), apart, &[]);
            let ca = tls.then_some(cert.as_str());
            let what = format!("{}: through TLS {tls}, HTTP apart {apart}", binaries.label);
            let said = async |port: u16| {
                let pings = tokio::time::timeout(LIMIT, pings_to(port, ca)).await;
                pings.unwrap_or_else(|_| format!("nothing in {LIMIT:?}"))
            };
            assert_eq!(said(server.client).await, on_client, "{what}");
            if let Some(on_http) = on_http {
                assert_eq!(said(server.http).await, on_http, "{what}, on the port for HTTP");
            }
        }
    }
}

/// Reads up to the header fields that end a stream.
async fn read_to_end_of(stream: u32, io: &mut (impl AsyncRead + Unpin)) {
    loop {
        let mut head = [0; 9];
        io.read_exact(&mut head).await.expect("the connection stays open");
        let [a, b, c, what, flags, of @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        io.read_exact(&mut payload).await.expect("frames are whole");
        if (what, u32::from_be_bytes(of)) == (kind::HEADERS, stream) && flags & flag::END_STREAM != 0 {
            return;
        }
    }
}

/// Through TLS, a call that came together with reads of large values was answered only once the client sent more.
#[tokio::test]
async fn a_call_that_comes_behind_large_answers_is_answered() {
    let dir = scratch();
    let ca = Authority::new(dir.path(), "ca");
    let files = ca.sign("server", LOOPBACK);
    for binaries in servers() {
        let server = Server::start(&binaries, dir.path(), Some(&files), false, &[]);
        let endpoints = format!("--endpoints=https://127.0.0.1:{}", server.client);
        let cacert = format!("--cacert={}", ca.cert());
        let words: [&str; 4] = [&endpoints, &cacert, "put", "big"];
        let put = run_with_input(&ours().etcdctl, &words, &"v".repeat(1 << 20));
        assert_eq!(put.code, 0, "{put:?}");
        // The client has no room for any message. An error needs none.
        let mut calls = [PREFACE, &frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])].concat();
        for (stream, key) in [(1, "big"), (3, "big"), (5, "big"), (7, "big"), (9, "big"), (11, "")] {
            let range = pb::RangeRequest { key: key.into(), ..Default::default() }.encode_to_vec();
            let fields = request_headers("/etcdserverpb.KV/Range");
            calls.extend(frame(kind::HEADERS, flag::END_HEADERS, stream, &fields));
            calls.extend(frame(kind::DATA, flag::END_STREAM, stream, &message(&range)));
        }
        let mut client = dial_tls(server.client, &ca.cert()).await;
        client.write_all(&calls).await.expect("a new connection takes bytes");
        let answered = tokio::time::timeout(LIMIT, read_to_end_of(11, &mut client)).await;
        assert!(answered.is_ok(), "{}: no answer in {LIMIT:?}", binaries.label);
    }
}

#[test]
fn a_tls_handshake_that_never_completes_is_ended() {
    let dir = scratch();
    let ca = Authority::new(dir.path(), "ca");
    let files = ca.sign("server", LOOPBACK);
    for binaries in servers() {
        let server = Server::start(&binaries, dir.path(), Some(&files), false, &[]);
        let mut silent = Raw::connect(&format!("127.0.0.1:{}", server.client));
        server.wait_until_it_holds(1, Duration::from_secs(5));
        server.wait_until_it_holds(0, LIMIT);
        assert!(silent.is_closed_within(Duration::from_secs(1)), "{}", binaries.label);
    }
}

#[test]
fn a_tls_client_that_breaks_off_is_logged_with_its_address() {
    let dir = scratch();
    let ca = Authority::new(dir.path(), "ca");
    let files = ca.sign("server", LOOPBACK);
    for binaries in servers() {
        let mut server = Server::start(&binaries, dir.path(), Some(&files), false, &[]);
        for first in [&b""[..], b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"] {
            let socket =
                std::net::TcpStream::connect(("127.0.0.1", server.client)).expect("the port is open");
            let from = socket.local_addr().expect("it is connected");
            std::io::Write::write_all(&mut &socket, first).expect("it is open");
            server.wait_until_it_holds(1, LIMIT);
            std::thread::sleep(Duration::from_millis(200));
            // Closing it now is a reset.
            socket2::SockRef::from(&socket).set_linger(Some(Duration::ZERO)).expect("a socket option");
            drop(socket);
            let error =
                format!("read tcp 127.0.0.1:{}->{from}: read: connection reset by peer", server.client);
            server.process.wait_for(&error, LIMIT);
            let log = server.process.log();
            let line = log.lines().find(|line| line.contains(&error)).expect("it was found");
            assert!(line.contains("rejected connection on client endpoint"), "{line}");
            assert!(line.contains(&format!("\"remote-addr\":\"{from}\"")), "{line}");
        }
    }
}

/// Two members that know each other by a host name with one dead address, and a
/// client that uses the same name.
fn meet_by_name(server: &Binaries, tool: &Binaries) {
    let dir = scratch();
    let ports: Vec<[u16; 2]> = (0..2).map(|_| [free_port(), free_port()]).collect();
    let _deaf: Vec<Deaf> =
        ports.iter().flatten().map(|port| Deaf::at(([0, 0, 0, 0, 0, 0, 0, 1], *port).into())).collect();
    let initial: Vec<String> =
        ports.iter().enumerate().map(|(i, [_, peer])| format!("m{i}=http://node.test:{peer}")).collect();
    let start = |(i, [client, peer]): (usize, &[u16; 2])| {
        let arguments = [
            format!("--name=m{i}"),
            format!("--data-dir=data{i}"),
            format!("--listen-client-urls=http://127.0.0.1:{client}"),
            format!("--advertise-client-urls=http://node.test:{client}"),
            format!("--listen-peer-urls=http://127.0.0.1:{peer}"),
            format!("--initial-advertise-peer-urls=http://node.test:{peer}"),
            format!("--initial-cluster={}", initial.join(",")),
        ];
        Process::start(&server.etcd, &arguments, &dir.path().join(format!("log{i}")))
    };
    let mut members: Vec<Process> = ports.iter().enumerate().map(start).collect();
    members.iter_mut().for_each(|member| member.wait_for(READY, LIMIT));
    for [client, _] in &ports {
        let endpoints = format!("--endpoints=http://node.test:{client}");
        // The dead address delays every client alike, a busy machine only some.
        let is_quick = (0..3).any(|_| {
            let begun = Instant::now();
            run(&tool.etcdctl, &[&endpoints, "put", "a", "1"]).ok();
            begun.elapsed() < Duration::from_secs(3)
        });
        assert!(is_quick, "each write through port {client} takes three seconds and more");
    }
}

#[test]
fn a_host_name_with_one_dead_address_works() {
    with_names(|names| {
        names.know_hosts("::1 node.test\n127.0.0.1 node.test\n");
        let (go, ours) = (go_release("3.7"), ours());
        if let Some(go) = &go {
            meet_by_name(go, go);
            meet_by_name(&ours, go);
        }
        meet_by_name(&ours, &ours);
    });
}

/// The addresses from which a member dials another one.
fn sources(binaries: &Binaries, own: &str, flags: &[&str]) -> BTreeSet<String> {
    let dir = scratch();
    let other = TcpListener::bind(("10.0.0.254", 0)).expect("it is an address of this network");
    other.set_nonblocking(true).expect("it can be set");
    let at = other.local_addr().expect("it listens");
    let (client, peer) = (free_port(), free_port());
    let mut arguments = lone_member(
        &dir.path().join("data"),
        &format!("http://127.0.0.1:{client}"),
        &format!("http://{own}:{peer}"),
    );
    arguments.push(format!("--initial-cluster=m0=http://{own}:{peer},m1=http://{at}"));
    arguments.extend(flags.iter().map(ToString::to_string));
    let _member = Process::start(&binaries.etcd, &arguments, &dir.path().join("log"));
    let (begun, mut found, mut count) = (Instant::now(), BTreeSet::new(), 0);
    // The other member is asked for the members of the cluster, for streams, and by probes.
    while begun.elapsed() < Duration::from_secs(6) || count <= 10 && begun.elapsed() < LIMIT {
        match other.accept() {
            Ok((_, from)) => {
                found.insert(from.ip().to_string());
                count += 1;
            }
            Err(_) => std::thread::sleep(Duration::from_millis(5)),
        }
    }
    assert!(count > 10, "{count} connections of {}", binaries.label);
    found
}

#[test]
fn members_dial_from_the_address_that_they_advertise() {
    if harness::ran_in_a_namespace() {
        return;
    }
    Fabric::with(0, |_| {
        let added = Command::new("ip").args(["addr", "add", "10.0.0.253/24", "dev", "br0"]).status();
        assert!(added.expect("`ip` is there").success());
        let gate = "--feature-gates=SetMemberLocalAddr=true";
        for binaries in servers() {
            let from = |flags: &[&str]| {
                sources(&binaries, "10.0.0.253", flags).into_iter().collect::<Vec<_>>().join(" ")
            };
            assert_eq!(from(&[gate]), "10.0.0.253", "{}", binaries.label);
            assert_eq!(from(&[]), "10.0.0.254", "{}: the system's choice", binaries.label);
        }
    });
}
