//! `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, for upstream's binaries and ours.
//!
//! Targets are written as `0.0.0.0`: that is this machine, but unlike `127.0.0.1` it is not exempt from proxies.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

use harness::{Binaries, Member, Options, free_port, go_release, ours, output};
use parity::Ctl;
use parity::http::port_of;

use super::{LIMIT, scratch};

const VARIABLES: [&str; 6] =
    ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy"];
/// `user:pa@ss` in `Proxy-Authorization`.
const BASIC: &str = "Basic dXNlcjpwYUBzcw==";

/// An HTTP and SOCKS5 proxy that leads every connection to one loopback port.
struct Relay {
    address: String,
    /// For each connection, its first request line and its credentials.
    seen: Arc<Mutex<Vec<String>>>,
}

impl Relay {
    fn to(port: u16) -> Relay {
        let listener = TcpListener::bind(("127.0.0.1", free_port())).expect("the port is free");
        let address = listener.local_addr().expect("it is bound").to_string();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let shared = seen.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let seen = shared.clone();
                // A connection that fails is closed, which its client notices.
                std::thread::spawn(move || relay(client, port, &seen));
            }
        });
        Relay { address, seen }
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.seen.lock().expect("no thread panics"))
    }
}

fn relay(mut client: TcpStream, port: u16, seen: &Mutex<Vec<String>>) -> io::Result<()> {
    let mut input = BufReader::new(client.try_clone()?);
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let note = |line: String| seen.lock().expect("no thread panics").push(line);
    if input.fill_buf()?.first() == Some(&5) {
        let mut request = [0; 10];
        input.read_exact(&mut [0; 3])?;
        client.write_all(&[5, 0])?;
        input.read_exact(&mut request)?;
        note(format!("SOCKS5 {}", u16::from_be_bytes([request[8], request[9]])));
        client.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])?;
    } else {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && input.read_line(&mut head)? > 0 {}
        let is_credentials = |line: &&str| line.to_lowercase().starts_with("proxy-authorization");
        let credentials = head.lines().find(is_credentials).and_then(|line| line.split_once(": "));
        note(format!("{} {}", head.lines().next().unwrap_or_default(), credentials.unwrap_or_default().1));
        match head.starts_with("CONNECT") {
            true => client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?,
            false => server.write_all(head.as_bytes())?,
        }
    }
    let mut responses = server.try_clone()?;
    std::thread::spawn(move || io::copy(&mut responses, &mut client).and(client.shutdown(Shutdown::Both)));
    io::copy(&mut input, &mut server).and(server.shutdown(Shutdown::Both))
}

/// The given variables, and the other proxy variables empty.
fn environment(given: &[(&str, &str)]) -> Vec<(String, String)> {
    let all = VARIABLES.iter().map(|name| (*name, "")).chain(given.iter().copied());
    all.map(|(name, value)| (name.into(), value.into())).collect()
}

fn etcdctl(binaries: &Binaries, variables: &[(&str, &str)], arguments: &[&str]) -> std::process::Output {
    let mut command = Command::new(&binaries.etcdctl);
    output(command.env_clear().envs(environment(variables)).args(arguments), LIMIT)
}

#[test]
fn etcdctl_chooses_the_proxy_as_upstream_does() {
    let dir = scratch();
    let member = Member::start(&ours(), &dir.path().join("m"), Options::default());
    let port = port_of(&member.client_url());
    let relay = Relay::to(port);
    let (far, near, proxy) = (format!("0.0.0.0:{port}"), member.endpoint(), relay.address.as_str());
    let (with_user, misnamed) = (format!("http://user:pa%40ss@{proxy}/"), format!("https://{proxy}"));
    let (plain_url, near_first) = (format!("http://{far}"), format!("{near},{far}"));
    let check = |endpoints: &str, variables: &[(&str, &str)], credentials: Option<&str>| {
        let expected = credentials.map(|credentials| format!("CONNECT {far} HTTP/1.1 {credentials}"));
        for binaries in go_release("3.7").into_iter().chain([ours()]) {
            let ran = etcdctl(
                &binaries,
                variables,
                &["--endpoints", endpoints, "--dial-timeout=20s", "put", "k", "v"],
            );
            assert!(ran.status.success(), "{} {variables:?}: {ran:?}", binaries.label);
            assert_eq!(relay.take().pop(), expected, "{} {endpoints} {variables:?}", binaries.label);
        }
    };
    check(&far, &[("HTTPS_PROXY", proxy)], Some(""));
    check(&far, &[("https_proxy", &with_user)], Some(BASIC));
    check(&far, &[("HTTPS_PROXY", &misnamed)], Some(""));
    check(&plain_url, &[("HTTPS_PROXY", proxy), ("https_proxy", &with_user)], Some(""));
    check(&plain_url, &[("HTTP_PROXY", proxy)], None);
    check(&near, &[("HTTPS_PROXY", proxy)], None);
    check(&near_first, &[("HTTPS_PROXY", proxy)], None);
    check(&far, &[("HTTPS_PROXY", "%zz")], None);
    for list in ["*", "a.test, 0.0.0.0", "0.0.0.0/8", &far] {
        check(&far, &[("HTTPS_PROXY", proxy), ("no_proxy", list)], None);
    }
    check(&far, &[("HTTPS_PROXY", proxy), ("NO_PROXY", "0.0.0.0:1,.0"), ("no_proxy", "*")], Some(""));

    let malformed = etcdctl(
        &ours(),
        &[("HTTPS_PROXY", "not a URL")],
        &["--endpoints", &far, "--command-timeout=1s", "get", "k"],
    );
    assert!(String::from_utf8_lossy(&malformed.stderr).contains("invalid proxy URL"), "{malformed:?}");
    let socks = format!("socks5://{proxy}");
    assert!(
        etcdctl(&ours(), &[("HTTPS_PROXY", &socks)], &["--endpoints", &far, "get", "k"]).status.success()
    );
    assert_eq!(relay.take(), [format!("SOCKS5 {port}")]);
}

/// Starts two members whose advertised peer ports are closed, so that only each one's proxy leads to the other.
/// Returns what these proxies saw, with `PEER` for the address.
fn cluster_through_proxies(
    releases: [&Binaries; 2],
    scheme: &str,
    variable: &str,
    prefix: &str,
) -> [Vec<String>; 2] {
    let dir = scratch();
    let (advertised, listening) = ([free_port(), free_port()], [free_port(), free_port()]);
    let url = |i: usize| format!("{scheme}://0.0.0.0:{}", advertised[i]);
    let relays = [Relay::to(listening[1]), Relay::to(listening[0])];
    let mut members = [0, 1].map(|i| {
        let mut flags = vec![
            format!("--name=m{i}"),
            format!("--listen-peer-urls={scheme}://127.0.0.1:{}", listening[i]),
            format!("--initial-advertise-peer-urls={}", url(i)),
            format!("--initial-cluster=m0={},m1={}", url(0), url(1)),
        ];
        flags.extend((scheme == "https").then(|| "--peer-auto-tls".to_owned()));
        let environment = environment(&[(variable, &format!("{prefix}{}", relays[i].address))]);
        Member::spawn(releases[i], &dir.path().join(format!("m{i}")), Options { flags, environment })
    });
    members.iter_mut().for_each(Member::wait_until_ready);
    let etcdctl = ours().etcdctl;
    Ctl::new(&etcdctl, &members[0]).ok("put k v");
    assert_eq!(Ctl::new(&etcdctl, &members[1]).ok("get k"), "k\nv\n");
    [0, 1].map(|i| {
        let port = advertised[1 - i].to_string();
        relays[i].take().iter().map(|line| line.replace("0.0.0.0:", "").replacen(&port, "PEER", 1)).collect()
    })
}

#[test]
fn peers_reach_each_other_through_a_proxy_as_upstream_does() {
    let Some(go) = go_release("3.7") else { return };
    for (scheme, variable, prefix, (start, end)) in [
        ("http", "HTTP_PROXY", "user:pa%40ss@", ("GET http://PEER/raft/stream/message/", BASIC)),
        ("https", "https_proxy", "http://user:pa%40ss@", ("CONNECT PEER HTTP/1.1", BASIC)),
        ("http", "http_proxy", "socks5://", ("SOCKS5 PEER", "")),
    ] {
        for seen in cluster_through_proxies([&go, &ours()], scheme, variable, prefix) {
            assert!(seen.iter().any(|line| line.starts_with(start)), "{start}: {seen:?}");
            assert!(seen.iter().all(|line| line.ends_with(end)), "{end}: {seen:?}");
        }
    }
}

#[test]
fn requests_to_a_bucket_go_through_the_proxy() {
    let dir = scratch();
    // The member stands in for a server without such a bucket.
    let member = Member::start(&ours(), &dir.path().join("m"), Options::default());
    let relay = Relay::to(port_of(&member.client_url()));
    let endpoint = format!("http://0.0.0.0:{}", free_port());
    let variables = [
        ("HTTP_PROXY", relay.address.as_str()),
        ("AWS_ENDPOINT_URL", &endpoint),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    let ran = etcdctl(&ours(), &variables, &["backup", "verify", "s3://bucket/prefix"]);
    let seen = relay.take();
    assert!(seen.iter().any(|line| line.contains(&format!(" {endpoint}/bucket"))), "{seen:?} {ran:?}");
}
