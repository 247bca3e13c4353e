//! Clients of other people, with everything that programs do: the same script against Go's server, which proves the
//! script, and against ours, in the clear and through TLS with users. The scripts are in `tests/clients`, each with a
//! `setup` for what it needs.
//!
//! Go: the client of etcd 3.7.5. Python: the packages `etcd3` and `etcd3gw`, which speaks with the JSON gateway. Node: the
//! package `etcd3`. Java: jetcd. Rust: the crate `etcd-client`, and tonic on our messages.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::watch_request::RequestUnion;
use e2e::rpc::Link;
use harness::{
    Authority, BUILD_LIMIT, Binaries, CLIENT, LOOPBACK, Member, Options, Owner, Process, free_port,
    go_release, lone_member, ours, output, run,
};
use tokio::sync::mpsc;
use tonic::Code;

/// Longest run of a script, and longest start of a server.
const LIMIT: Duration = Duration::from_secs(120);

/// Go's server first, if it is available.
fn servers() -> impl Iterator<Item = Binaries> {
    go_release("3.7").into_iter().chain([ours()])
}

fn with_each_server(script: impl Fn(&Member)) {
    for binaries in servers() {
        let scratch = tempfile::tempdir().expect("scratch is writable");
        println!("== {}", binaries.label);
        script(&Member::start(&binaries, &scratch.path().join("member"), Options::default()));
    }
}

pub(crate) fn clients() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients")
}

/// What a `setup` of `tests/clients` has made.
pub(crate) fn made(name: &str) -> Option<PathBuf> {
    let home = || std::env::var_os("HOME").map(|home| Path::new(&home).join(".cache"));
    let cache =
        std::env::var_os("XDG_CACHE_HOME").filter(|dir| !dir.is_empty()).map(PathBuf::from).or_else(home);
    cache.map(|cache| cache.join("etcd-peers").join(name)).filter(|made| made.exists())
}

/// A server of its own for one run of a script, and what the script must know of it.
struct Server {
    _process: Process,
    url: String,
    settings: Vec<String>,
}

impl Server {
    /// With users it asks for certificates too, and tokens are soon over.
    fn start(binaries: &Binaries, dir: &Path, has_users: bool) -> Server {
        let scheme = if has_users { "https" } else { "http" };
        let url = format!("{scheme}://127.0.0.1:{}", free_port());
        let mut flags = lone_member(&dir.join("data"), &url, &format!("http://127.0.0.1:{}", free_port()));
        let ca = Authority::new(dir, "ca");
        // The gateway refuses clients whose certificate has a name.
        let (own, nameless) = (ca.sign("server", LOOPBACK), ca.sign("client", Owner { name: "", ..CLIENT }));
        if has_users {
            flags.extend([
                format!("--cert-file={}", own.cert),
                format!("--key-file={}", own.key),
                "--client-cert-auth".into(),
                format!("--trusted-ca-file={}", ca.cert()),
                "--auth-token-ttl=3".into(),
                "--bcrypt-cost=4".into(),
            ]);
        }
        let mut process = Process::start(&binaries.etcd, &flags, &dir.join("server.log"));
        process.wait_for("ready to serve client requests", LIMIT);
        let mut settings = Vec::new();
        if has_users {
            let trust = [
                format!("--endpoints={url}"),
                format!("--cacert={}", ca.cert()),
                format!("--cert={}", nameless.cert),
                format!("--key={}", nameless.key),
            ];
            for words in [
                &["user", "add", "root:secret"][..],
                &["user", "grant-role", "root", "root"],
                &["auth", "enable"],
            ] {
                let words: Vec<&str> =
                    trust.iter().map(String::as_str).chain(words.iter().copied()).collect();
                run(&binaries.etcdctl, &words).ok();
            }
            settings.extend([
                format!("ETCD_CA={}", ca.cert()),
                format!("ETCD_CERT={}", nameless.cert),
                format!("ETCD_KEY={}", nameless.key),
                "ETCD_USER=root".into(),
                "ETCD_PASSWORD=secret".into(),
            ]);
        }
        Server { _process: process, url, settings }
    }

    fn host_and_port(&self) -> [String; 2] {
        ["127.0.0.1", self.url.rsplit(':').next().expect("a URL with a port")].map(ToString::to_string)
    }
}

/// Runs a script on all servers. `command` makes its command line.
fn works(command: impl Fn(&Server) -> Vec<String> + Sync) {
    let on = |binaries: &Binaries, has_users: bool| {
        let scratch = tempfile::tempdir().expect("scratch is writable");
        let server = Server::start(binaries, scratch.path(), has_users);
        let words = [server.settings.clone(), command(&server)].concat();
        let mut script = Process::start(Path::new("env"), &words, &scratch.path().join("script.log"));
        let code = script.wait(LIMIT);
        let is_done = ["maintenance ok\n", "users ok\n"].iter().all(|step| script.log().contains(step));
        assert!(code == 0 && is_done, "{}, users: {has_users}: {code}\n{}", binaries.label, script.log());
    };
    for binaries in servers() {
        std::thread::scope(|scope| {
            for has_users in [false, true] {
                let (on, binaries) = (&on, &binaries);
                scope.spawn(move || on(binaries, has_users));
            }
        });
    }
}

/// Runs a compiler in a folder.
fn compile(command: &mut Command) {
    let output = output(command, BUILD_LIMIT);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn the_go_client_works() {
    if Command::new("go").arg("version").output().is_err() {
        return harness::skip("Go is not installed: its client is not tried");
    }
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("go-client");
    // The flags with which the Go servers are built, so that their compiled packages are reused.
    let arguments = ["build", "-trimpath", "-buildvcs=false", "-o"];
    let mut go = Command::new("go");
    compile(
        go.current_dir(clients().join("go")).args(arguments).arg(&program).arg(".").env("CGO_ENABLED", "0"),
    );
    works(|server| vec![program.display().to_string(), server.url.clone()]);
}

/// A script of `tests/clients/python`.
fn python(script: &str) {
    let Some(made) = made("python-etcd3-0.12.0-etcd3gw-2.8.0") else {
        return harness::skip("Python's clients are missing: run tests/clients/python/setup");
    };
    let words = [made.join("bin/python"), clients().join("python").join(script)]
        .map(|path| path.display().to_string());
    works(|server| [&words[..], &server.host_and_port()].concat());
}

#[test]
fn the_python_client_works() {
    python("client.py");
}

#[test]
fn the_python_client_of_the_gateway_works() {
    python("gateway.py");
}

#[test]
fn the_node_client_works() {
    let Some(made) = made("node-etcd3-1.1.2") else {
        return harness::skip("Node's etcd3 is missing: run tests/clients/node/setup");
    };
    let path = format!("NODE_PATH={}", made.join("node_modules").display());
    let script = clients().join("node/client.js").display().to_string();
    works(|server| [&[path.clone(), "node".into(), script.clone()][..], &server.host_and_port()].concat());
}

#[test]
fn the_java_client_works() {
    let Some(made) = made("java-jetcd-0.8.5") else {
        return harness::skip("jetcd is missing: run tests/clients/java/setup");
    };
    let classes = Path::new(env!("CARGO_TARGET_TMPDIR")).join("java-client");
    let jars = format!("{}/*", made.display());
    let mut javac = Command::new("javac");
    compile(javac.args(["-cp", &jars, "-d"]).arg(&classes).arg(clients().join("java/Client.java")));
    let path = format!("{}:{jars}", classes.display());
    // It runs for seconds: Java's second compiler would cost more than it saves.
    let java = ["java", "-XX:TieredStopAtLevel=1", "-cp", &path, "Client"].map(ToString::to_string);
    works(|server| [&java[..], std::slice::from_ref(&server.url)].concat());
}

#[test]
fn the_rust_client_works() {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("rust-client");
    compile(Command::new(clients().join("rust/build")).arg(&folder));
    let program = folder.join("debug/rust-client").display().to_string();
    works(|server| vec![program.clone(), server.url.clone()]);
}

#[test]
fn a_tonic_client_works() {
    let runtime = e2e::rpc::runtime();
    with_each_server(|member| {
        let limit = Duration::from_secs(60);
        let script =
            async { tokio::time::timeout(limit, tonic_script(&Link::new(&member.client_url()))).await };
        runtime.block_on(script).expect("no call hangs");
    });
}

async fn tonic_script(link: &Link) {
    let put = |key: &str, value: &str, lease| pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease,
        prev_kv: true,
        ..pb::PutRequest::default()
    };
    let get = |key: &str| pb::RangeRequest { key: key.to_owned().into(), ..pb::RangeRequest::default() };
    let first = link.call(put("a", "1", 0)).await.expect("put").header.expect("a header").revision;
    let second = link.call(put("a", "2", 0)).await.expect("put");
    assert_eq!(second.prev_kv.expect("there was one").value, "1");

    let compare = pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Version as i32,
        key: "a".into(),
        range_end: "".into(),
        target_union: Some(TargetUnion::Version(2)),
    };
    let op = |request| pb::RequestOp { request: Some(request) };
    let txn = pb::TxnRequest {
        compare: vec![compare],
        success: vec![op(Request::RequestPut(pb::PutRequest { prev_kv: false, ..put("b", "x", 0) }))],
        failure: vec![],
    };
    assert!(link.call(txn).await.expect("txn").succeeded);

    watch_script(link, first).await;

    let granted = link.call(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await.expect("grant");
    link.call(put("leased", "x", granted.id)).await.expect("put");
    let (requests, queue) = mpsc::channel(4);
    // Go's server says nothing, not even its headers, before it was asked something.
    let ask = || requests.try_send(pb::LeaseKeepAliveRequest { id: granted.id }).expect("the stream is open");
    ask();
    let mut alive = link.duplex(queue).await.expect("keepalive");
    for _ in 0..3 {
        ask();
        let answer = alive.message().await.expect("keepalive").expect("an answer");
        assert_eq!((answer.id, answer.ttl), (granted.id, 60));
    }
    link.call(pb::LeaseRevokeRequest { id: granted.id }).await.expect("revoke");
    assert_eq!(link.call(get("leased")).await.expect("get").count, 0);

    let revision = second.header.expect("a header").revision;
    link.call(pb::CompactionRequest { revision, physical: true }).await.expect("compaction");
    let old = pb::RangeRequest { revision: first, ..get("a") };
    let refused = link.call(old).await.expect_err("a compacted revision");
    assert_eq!(refused.code(), Code::OutOfRange);
    assert_eq!(refused.message(), "etcdserver: mvcc: required revision has been compacted");

    let all = pb::RangeRequest { range_end: "\0".into(), ..get("\0") };
    let whole = link.call(all.clone()).await.expect("range").kvs;
    let mut streamed = Vec::new();
    let mut pieces = link.stream(all).await.expect("range stream");
    while let Some(piece) = pieces.message().await.expect("range stream") {
        streamed.extend(piece.range_response.expect("a piece").kvs);
    }
    assert_eq!(streamed, whole);

    let status = link.call(pb::StatusRequest {}).await.expect("status");
    assert!(status.version.starts_with("3.7.") && status.leader != 0, "{status:?}");
    let mut snapshot = link.stream(pb::SnapshotRequest {}).await.expect("snapshot");
    let mut len = 0;
    while let Some(piece) = snapshot.message().await.expect("snapshot") {
        len += piece.blob.len();
    }
    assert_eq!(len % 512, 32, "a file and its hash");
}

async fn watch_script(link: &Link, start_revision: i64) {
    let (requests, queue) = mpsc::channel(4);
    let create =
        pb::WatchCreateRequest { key: "a".into(), start_revision, ..pb::WatchCreateRequest::default() };
    let union = Some(RequestUnion::CreateRequest(create));
    requests.send(pb::WatchRequest { request_union: union }).await.expect("a new queue has room");
    let mut answers = link.duplex(queue).await.expect("watch");
    let mut values = Vec::new();
    let mut id = 0;
    while values.len() < 2 {
        let answer = answers.message().await.expect("watch").expect("an answer");
        id = answer.watch_id;
        values.extend(answer.events.into_iter().filter_map(|event| event.kv).map(|kv| kv.value));
    }
    assert_eq!(values, ["1", "2"]);
    let union = Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: id }));
    requests.send(pb::WatchRequest { request_union: union }).await.expect("the stream is open");
    assert!(answers.message().await.expect("watch").expect("an answer").canceled);
}
