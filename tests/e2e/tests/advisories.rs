//! Regression tests for the security advisories of upstream etcd. SECURITY.md lists the advisories, and also names the tests
//! of other suites that cover some of them.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use api::etcdserverpb as pb;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::watch_request::RequestUnion;
use e2e::raw::{self, Raw, flag, kind};
use e2e::rpc::Link;
use harness::{
    Authority, CLIENT, LOOPBACK, Member, Options, Owner, PATIENCE, Process, connect, free_port, lone_member,
    ours, run,
};
use memchr::memmem;
use prost::Message;
use tempfile::TempDir;
use tonic::Status;

const DENIED: &str = "etcdserver: permission denied";
const NO_USER: &str = "etcdserver: user name is empty";
/// The password of root. Every other password that must stay secret starts with it.
const SECRET: &str = "hunter2";
/// The lease of the key `z`.
const LEASE: i64 = 7;
/// A put of `a` = `1` for the JSON API.
const JSON_PUT: &str = r#"{"key":"YQ==","value":"MQ=="}"#;

fn scratch() -> TempDir {
    tempfile::tempdir().expect("scratch is writable")
}

fn options(flags: &[&str]) -> Options {
    let flags = flags.iter().chain(&["--bcrypt-cost=4"]).map(ToString::to_string).collect();
    Options { flags, ..Options::default() }
}

fn start(flags: &[&str]) -> (TempDir, Member) {
    let dir = scratch();
    let member = Member::start(&ours(), &dir.path().join("member"), options(flags));
    (dir, member)
}

/// The output of an `etcdctl` command that must succeed. Spaces separate its arguments.
fn ctl(endpoint: &str, command: &str) -> String {
    let line = format!("--endpoints={endpoint} --dial-timeout=60s --command-timeout=60s {command}");
    run(&ours().etcdctl, &line.split(' ').collect::<Vec<_>>()).ok()
}

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: "1".into(), ..Default::default() }
}

/// Enables authentication, and returns a connection without a login. The user `alice`, whose password is `p`, may read and
/// write `a`, may only write `w`, and has no permission for `z`.
async fn enable_auth(member: &Member) -> Link {
    let add_root = format!("user add root:{SECRET}");
    for command in [
        add_root.as_str(),
        "user grant-role root root",
        "user add alice:p",
        "role add alice",
        "role grant-permission alice readwrite a",
        "role grant-permission alice write w",
        "user grant-role alice alice",
    ] {
        ctl(&member.endpoint(), command);
    }
    let link = Link::new(&member.client_url());
    link.call(pb::LeaseGrantRequest { ttl: 3600, id: LEASE }).await.unwrap();
    for request in [put("a"), put("w"), pb::PutRequest { lease: LEASE, ..put("z") }] {
        link.call(request).await.unwrap();
    }
    link.call(pb::AuthEnableRequest {}).await.unwrap();
    link
}

/// The error message of a request, or `OK`.
fn outcome<T>(result: Result<T, Status>) -> String {
    result.map_or_else(|status| status.message().to_owned(), |_| "OK".to_owned())
}

/// Sends [`JSON_PUT`] as a browser does for a page of another origin, without a preflight request. Returns the response.
fn post_from_a_page(member: &Member, host: &str, path: &str) -> String {
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: {host}\r\nOrigin: http://page.example\r\nContent-Type: text/plain\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n{JSON_PUT}",
        JSON_PUT.len()
    );
    respond(member, &request)
}

fn respond(member: &Member, request: &str) -> String {
    let mut stream = connect(member.endpoint());
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            files.extend(files_below(&entry.path()));
        } else {
            files.push(entry.path());
        }
    }
    files
}

/// CVE-2018-1098: a web page could write keys through the v2 API. Upstream's JSON API lets it write and read them.
#[test]
fn web_pages_are_served_only_with_cors() {
    let (_dir, member) = start(&[]);
    for (path, status) in
        [("/v2/keys/a", 404), ("/v3/kv/put", 403), ("/v3beta/kv/put", 403), ("/%763/kv/put", 403)]
    {
        let response = post_from_a_page(&member, "localhost", path);
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {response}");
    }
    assert_eq!(ctl(&member.endpoint(), "get a"), "");
    let (own, peer) = (member.endpoint(), member.peer_url().replace("http://", ""));
    assert_eq!(open_websocket(&own, "/v3/watch", "http://page.example"), "HTTP/1.1 403");
    assert_eq!(open_websocket(&own, "/v3/watch", &member.client_url()), "HTTP/1.1 101");
    assert_eq!(open_websocket(&peer, "/members", "http://page.example"), "HTTP/1.1 403");

    let (_dir, member) = start(&["--cors=http://page.example:80"]);
    let accepted = post_from_a_page(&member, "localhost", "/v3/kv/put").to_lowercase();
    assert!(
        accepted.starts_with("http/1.1 200") && accepted.contains("origin: http://page.example"),
        "{accepted}"
    );
}

/// The start of the status line of the handshake of a browser that hides its name.
fn open_websocket(address: &str, path: &str, origin: &str) -> String {
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {address}\r\nOrigin: {origin}\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
         Accept-Encoding: gzip\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    );
    let (mut stream, mut status) = (connect(address.to_owned()), [0; 12]);
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_exact(&mut status).unwrap();
    String::from_utf8_lossy(&status).into_owned()
}

/// CVE-2018-1099: a web page could reach a member through a DNS name of its own.
#[test]
fn a_rebound_name_is_rejected() {
    for (flags, status) in [(&[][..], 403), (&["--host-whitelist=localhost"], 421)] {
        let (_dir, member) = start(flags);
        let rejected = post_from_a_page(&member, "page.example", "/v3/kv/put");
        assert!(rejected.starts_with(&format!("HTTP/1.1 {status}")), "{rejected}");
        assert_eq!(ctl(&member.endpoint(), "get a"), "");
    }
    let (_dir, member) = start(&["--host-whitelist=localhost,page.example"]);
    let accepted = post_from_a_page(&member, "page.example", "/v3/kv/put");
    assert!(accepted.starts_with("HTTP/1.1 200"), "{accepted}");
}

/// A page with a rebound name read the names of keys by replacing `User-Agent`.
#[test]
fn a_rebound_name_reads_no_usage() {
    let (_dir, member) = start(&[]);
    for path in ["/mainstay/usage", "/mainstay/usage/history?seconds=1"] {
        for (headers, status) in [
            ("Host: page.example\r\nAccept-Encoding: gzip, deflate", 403),
            ("Host: page.example\r\nAccept-Encoding: identity", 403),
            ("Host: page.example", 200),
            ("Host: 127.0.0.1\r\nAccept-Encoding: gzip, deflate", 200),
        ] {
            let request = format!(
                "GET {path} HTTP/1.1\r\n{headers}\r\nUser-Agent: curl/8\r\nConnection: close\r\n\r\n"
            );
            let response = respond(&member, &request);
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{request}: {response}");
        }
    }
}

/// CVE-2018-16886: requests to the JSON API ran as the user that the server's own certificate names. Until
/// etcd-io/etcd#23150, those without an `Accept` header still did.
#[test]
fn json_requests_get_no_user_from_a_certificate() {
    let curl = Path::new("/usr/bin/curl");
    if !curl.exists() {
        harness::skip("curl is not installed");
        return;
    }
    let dir = scratch();
    let ca = Authority::new(dir.path(), "ca");
    let root = ca.sign("root", Owner { name: "root", ..LOOPBACK });
    let nameless = ca.sign("nameless", Owner { name: "", ..CLIENT });
    let (cacert, url) = (ca.cert(), format!("https://127.0.0.1:{}", free_port()));
    let mut flags = lone_member(&dir.path().join("data"), &url, &format!("http://127.0.0.1:{}", free_port()));
    flags.extend([
        "--client-cert-auth".to_owned(),
        "--bcrypt-cost=4".to_owned(),
        format!("--trusted-ca-file={cacert}"),
        format!("--cert-file={}", root.cert),
        format!("--key-file={}", root.key),
    ]);
    let mut server = Process::start(&ours().etcd, &flags, &dir.path().join("log"));
    server.wait_for("ready to serve client requests", PATIENCE);
    let tls = format!("--cacert={cacert} --cert={} --key={}", root.cert, root.key);
    for command in ["user add root:p", "user grant-role root root", "auth enable"] {
        ctl(&url, &format!("{tls} {command}"));
    }
    let put_url = format!("{url}/v3/kv/put");
    for (files, reason) in [(&root, "CommonName of client sending a request"), (&nameless, NO_USER)] {
        // The second form makes curl omit the header.
        for accept in ["Accept: */*", "Accept:"] {
            let identity: [&str; 6] = ["--cacert", &cacert, "--cert", &files.cert, "--key", &files.key];
            let request: [&str; 8] = ["-sS", "--noproxy", "*", "-H", accept, "-d", JSON_PUT, &put_url];
            let response = run(curl, &[&identity[..], &request[..]].concat()).ok();
            assert!(response.contains(reason), "{files:?} {accept}: {response}");
        }
    }
    assert_eq!(ctl(&url, &format!("{tls} get a")), "");
}

/// CVE-2020-15113: a data directory that other users could read was used without notice.
#[test]
fn an_open_data_directory_is_reported() {
    let dir = scratch();
    let data = dir.path().join("data");
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).unwrap();
    let member = Member::start(&ours(), &data, options(&[]));
    let log = member.log();
    assert!(log.contains("drwxr-xr-x") && log.contains("The recommended permission is"), "{log}");
    for (path, mode) in [("member", 0o700), ("member/wal", 0o700), ("member/snap/db", 0o600)] {
        assert_eq!(fs::metadata(data.join(path)).unwrap().permissions().mode() & 0o777, mode, "{path}");
    }
}

/// CVE-2020-15115: passwords have no minimum length. Mainstay accepts every password that upstream etcd does.
#[tokio::test]
async fn a_password_may_have_one_character() {
    let (_dir, member) = start(&[]);
    let alice = enable_auth(&member).await.as_user("alice", "p").await;
    assert_eq!(outcome(alice.call(put("a")).await), "OK");
}

/// CVE-2020-15136: `etcd gateway` only forwards TCP, so its `--trusted-ca-file` does not apply to `--endpoints`.
#[test]
fn the_tcp_gateway_does_not_authenticate_members() {
    let (dir, member) = start(&[]);
    let address = format!("127.0.0.1:{}", free_port());
    let arguments = [
        "gateway".to_owned(),
        "start".to_owned(),
        format!("--listen-addr={address}"),
        format!("--endpoints={}", member.endpoint()),
        format!("--trusted-ca-file={}", Authority::new(dir.path(), "ca").cert()),
    ];
    let mut gateway = Process::start(&ours().etcd, &arguments, &dir.path().join("gateway.log"));
    gateway.wait_for("ready to proxy client requests", PATIENCE);
    assert_eq!(ctl(&address, "put a 1"), "OK\n");
}

/// GHSA-528j-9r78-wffx and CVE-2021-28235: the password of a login was written to the WAL, and shown in `/debug/requests`.
#[tokio::test]
async fn passwords_reach_no_file_log_or_debug_page() {
    let user = format!("--discovery-user=root:{SECRET}");
    let url = format!("--listen-metrics-urls=http://user:{SECRET}@127.0.0.1:{}", free_port());
    let (_dir, mut member) = start(&["--log-level=debug", "--enable-pprof", &user, &url]);
    let link = enable_auth(&member).await;
    let root = link.as_user("root", SECRET).await;
    let password = format!("{SECRET}-changed");
    let change = pb::AuthUserChangePasswordRequest {
        name: "alice".into(),
        password: password.clone(),
        ..Default::default()
    };
    root.call(change).await.unwrap();
    link.as_user("alice", &password).await;
    let wrong = pb::AuthenticateRequest { name: "alice".into(), password: format!("{SECRET}-wrong") };
    assert_eq!(
        outcome(link.call(wrong).await),
        "etcdserver: authentication failed, invalid user ID or password"
    );
    for (path, expected) in [("/debug/requests", 501), ("/debug/events", 501), ("/debug/vars", 200)] {
        let (status, body) = member.http(path).unwrap();
        assert!(status == expected && !body.contains(SECRET), "{path}: {status} {body}");
    }
    member.kill();
    assert!(!member.log().contains(SECRET), "{}", member.log());
    let mut has_user_name = false;
    for file in files_below(member.data_dir()) {
        let bytes = fs::read(&file).unwrap();
        assert_eq!(memmem::find(&bytes, SECRET.as_bytes()), None, "{}", file.display());
        has_user_name = has_user_name || memmem::find(&bytes, b"alice").is_some();
    }
    assert!(has_user_name, "the files that were searched contain the requests");
}

/// GHSA-vjg6-93fv-qv64: a login of a user who has no password failed with a misleading error.
#[tokio::test]
async fn a_user_without_a_password_cannot_log_in() {
    let (_dir, member) = start(&[]);
    ctl(&member.endpoint(), "user add cert --no-password");
    let link = enable_auth(&member).await;
    for password in ["", "x"] {
        let login = pb::AuthenticateRequest { name: "cert".into(), password: password.into() };
        assert_eq!(
            outcome(link.call(login).await),
            "auth: authentication failed, password was given for no password user"
        );
    }
}

/// GHSA-pm3m-32r3-7mfh: a negative retention made a member compact in a loop.
#[test]
fn a_negative_retention_starts_no_compaction() {
    for mode in ["--auto-compaction-mode=periodic", "--auto-compaction-mode=revision"] {
        let dir = scratch();
        let number = options(&[mode, "--auto-compaction-retention=-1"]);
        let mut rejected = Member::spawn(&ours(), &dir.path().join("member"), number);
        assert_eq!(rejected.wait(PATIENCE), Some(1));
        assert!(rejected.log().contains("error parsing CompactionRetention"), "{}", rejected.log());
        let (_dir, disabled) = start(&[mode, "--auto-compaction-retention=-1h"]);
        assert!(disabled.log().contains(r#""auto-compaction-retention":"0s""#), "{}", disabled.log());
    }
}

/// CVE-2023-32082: `LeaseTimeToLive` returned the names of keys that the user may not read.
#[tokio::test]
async fn the_keys_of_a_lease_need_read_permission() {
    let (_dir, member) = start(&[]);
    let link = enable_auth(&member).await;
    let request = || pb::LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let (alice, root) = (link.as_user("alice", "p").await, link.as_user("root", SECRET).await);
    assert_eq!(outcome(alice.call(request()).await), DENIED);
    assert_eq!(root.call(request()).await.unwrap().keys, ["z"]);
}

/// CVE-2026-33343 and CVE-2026-44283: nested transactions, and `prev_kv` and leases in any transaction, escaped the permission check.
#[tokio::test]
async fn transactions_need_permissions_at_every_depth() {
    let (_dir, member) = start(&[]);
    let alice = enable_auth(&member).await.as_user("alice", "p").await;
    let delete = |key: &'static str, prev_kv: bool| {
        Request::RequestDeleteRange(pb::DeleteRangeRequest { key: key.into(), prev_kv, ..Default::default() })
    };
    let then = |request: Request| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(request) }],
        ..Default::default()
    };
    let cases = [
        (Request::RequestPut(put("w")), "OK"),
        (Request::RequestRange(pb::RangeRequest { key: "z".into(), ..Default::default() }), DENIED),
        (Request::RequestPut(put("z")), DENIED),
        (delete("z", false), DENIED),
        (Request::RequestPut(pb::PutRequest { prev_kv: true, ..put("w") }), DENIED),
        (delete("w", true), DENIED),
        (Request::RequestPut(pb::PutRequest { lease: LEASE, ..put("w") }), DENIED),
    ];
    for (request, expected) in cases {
        let mut txn = then(request);
        for _ in 0..3 {
            assert_eq!(outcome(alice.call(txn.clone()).await), expected, "{txn:?}");
            txn = then(Request::RequestTxn(txn));
        }
    }
}

/// CVE-2026-73499: the permission to read one key allowed a watch of all keys from that one on.
#[tokio::test]
async fn an_open_ended_watch_needs_the_whole_range() {
    let (_dir, member) = start(&[]);
    let alice = enable_auth(&member).await.as_user("alice", "p").await;
    for (end, is_denied) in [("", false), ("\0", true)] {
        let create = pb::WatchCreateRequest { key: "a".into(), range_end: end.into(), ..Default::default() };
        let (requests, queue) = tokio::sync::mpsc::channel(1);
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.try_send(request).unwrap();
        let mut responses = alice.duplex(queue).await.unwrap();
        let response = responses.message().await.unwrap().expect("a watch request has a response");
        assert_eq!(response.canceled, is_denied, "{response:?}");
        assert_eq!(response.cancel_reason.ends_with(DENIED), is_denied, "{response:?}");
    }
}

/// etcd-io/etcd#23024: a `range_end` that was present but empty was authorized as one key, and served as all keys from it on.
#[tokio::test]
async fn an_explicitly_empty_range_end_selects_one_key() {
    let (_dir, member) = start(&[]);
    let login = pb::AuthenticateRequest { name: "alice".into(), password: "p".into() };
    let token = enable_auth(&member).await.call(login).await.unwrap().token;
    let call = |method: &str, request: &[u8]| {
        let path = format!("/etcdserverpb.KV/{method}");
        let headers = [raw::request_headers(&path), raw::field("token", token.as_bytes())].concat();
        let mut connection = Raw::open(&member.endpoint());
        assert!(connection.send(&raw::frame(kind::HEADERS, flag::END_HEADERS, 1, &headers)));
        assert!(connection.send(&raw::frame(kind::DATA, flag::END_STREAM, 1, &raw::message(request))));
        // The message follows gRPC's flag and length.
        connection.wait_for(kind::DATA, PATIENCE).expect("the request is permitted").payload.split_off(5)
    };
    // Encoders omit an empty field, so the key `a` and its `range_end` are written by hand.
    let range = b"\x0a\x01a\x12\x00";
    assert_eq!(pb::RangeResponse::decode(&call("Range", range)[..]).unwrap().count, 1);
    let txn = pb::TxnResponse::decode(&call("Txn", &[b"\x12\x07\x0a\x05", &range[..]].concat())[..]).unwrap();
    let nested = &txn.responses[0].response;
    assert!(matches!(nested, Some(pb::response_op::Response::ResponseRange(it)) if it.count == 1), "{txn:?}");
    assert_eq!(pb::DeleteRangeResponse::decode(&call("DeleteRange", range)[..]).unwrap().deleted, 1);
}

/// CVE-2026-33186: grpc-go served a path without its leading slash, which rules for the method's usual path did not match.
#[test]
fn a_grpc_path_needs_its_leading_slash() {
    let (_dir, member) = start(&[]);
    for (path, stored) in [("etcdserverpb.KV/Put", ""), ("/etcdserverpb.KV/Put", "a\n1\n")] {
        let end = Raw::open(&member.endpoint()).call(1, path, &put("a").encode_to_vec());
        assert!(end.is_some(), "{path} gets a response");
        assert_eq!(ctl(&member.endpoint(), "get a"), stored, "{path}");
    }
}

#[test]
fn every_test_that_security_md_names_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let page = fs::read_to_string(root.join("SECURITY.md")).unwrap();
    let section = page.split("\n## ").find(|it| it.starts_with("Advisories of upstream etcd")).unwrap();
    let mut names: Vec<&str> = Vec::new();
    for row in
        section.lines().filter(|line| ["| CVE-", "| GHSA-", "| [#"].iter().any(|it| line.starts_with(it)))
    {
        let cell = row.rsplit('|').nth(1).unwrap().trim();
        assert!(cell.starts_with('`') || cell == "None", "{row}");
        names.extend(cell.split('`').skip(1).step_by(2));
    }
    assert!(!names.is_empty(), "the section has a table");
    let sources: Vec<String> = ["crates", "tests/e2e", "tests/parity"]
        .into_iter()
        .flat_map(|dir| files_below(&root.join(dir)))
        .filter(|file| file.extension().is_some_and(|extension| extension == "rs"))
        .map(|file| fs::read_to_string(file).unwrap())
        .collect();
    for name in names {
        let signature = format!("fn {name}()");
        let is_test = |source: &String| {
            let Some((before, _)) = source.split_once(signature.as_str()) else { return false };
            before.trim_end_matches("async ").trim_end().ends_with("test]")
        };
        assert!(sources.iter().any(is_test), "SECURITY.md names {name}, but no test has that name");
    }
}
