//! Clients with several endpoints beside a member that cannot serve. A third of their writes used to fail, and their
//! watches stalled.

use std::path::Path;

use api::etcdserverpb as pb;
use e2e::corrupt::flip_stored_value;
use e2e::rpc::{Link, runtime};
use e2e::small_disk::{FileSystem, Small};
use harness::{Cluster, Fabric, PATIENCE, Process, free_port, go_release, ours, run};
use tonic::Code;

use crate::clients::{clients, made};

/// Clients list this member first.
const DEGRADED: usize = 0;
const OLD_VALUE: &str = "a value that only an old revision has";
const TIMEOUTS: [&str; 2] = ["--dial-timeout=30s", "--command-timeout=30s"];

fn write_history(cluster: &Cluster) {
    let filler = "v".repeat(20_000);
    // The old value and its neighbor get a leaf of their own. The first filler shares its leaf with the next record.
    for (key, value) in [
        ("a", &*filler),
        ("c", ""),
        ("key", OLD_VALUE),
        ("neighbor", "intact"),
        ("b", &filler),
        ("key", "new"),
    ] {
        cluster.retry(&["put", key, value]);
    }
    cluster.agree();
}

fn is_unready(cluster: &Cluster, check: &str) -> bool {
    cluster.member(DEGRADED).http(&format!("/readyz/{check}")).is_some_and(|(status, _)| status == 503)
}

/// Writes through each kind of client, and checks that each write is applied once.
fn assert_writes_move(cluster: &Cluster, dir: &Path) {
    cluster.until("another member leads", |it| it.leader() != DEGRADED);
    let addresses = (0..3).map(|i| cluster.member(i).client_url().replace("http://", ""));
    let addresses = addresses.collect::<Vec<_>>().join(",");
    let proxies =
        [("gateway", "ready to proxy"), ("grpc-proxy", "started gRPC proxy")].map(|(kind, ready)| {
            let address = format!("127.0.0.1:{}", free_port());
            let words =
                [kind, "start", "--endpoints", &addresses, "--listen-addr", &address].map(String::from);
            let mut process = Process::start(&ours().etcd, &words, &dir.join(kind));
            process.wait_for(ready, PATIENCE);
            (address, process)
        });
    let mut written = 0;
    for tools in ["3.5", "3.7"].into_iter().filter_map(go_release).chain([ours()]) {
        for endpoints in [&addresses, &proxies[0].0, &proxies[1].0].repeat(4) {
            run(
                &tools.etcdctl,
                &[&["--endpoints", endpoints, "put", "counter", "x"][..], &TIMEOUTS].concat(),
            )
            .ok();
            written += 1;
        }
    }
    let Some(python) = made("python-etcd3-0.12.0-etcd3gw-2.8.0") else {
        return harness::skip("Python's clients are missing: run tests/clients/python/setup");
    };
    run(&python.join("bin/python"), &[clients().join("python/failover.py").to_str().unwrap(), &addresses])
        .ok();
    let fields = cluster.ctl_on(1, &["get", "counter", "-w", "fields"]).ok();
    assert!(fields.contains(&format!("\"Version\" : {}\n", written + 1)), "{written}: {fields}");
}

fn assert_operators_learn(cluster: &Cluster, reason: &str) {
    assert!(cluster.ctl_on(DEGRADED, &["endpoint", "status"]).ok().contains(reason));
    let put = cluster.ctl_on(DEGRADED, &["put", "key", "lost", TIMEOUTS[1]]);
    assert!(put.code != 0 && put.stderr.contains(reason), "{put:?}");
    let url = format!("{}/v3/kv/put", cluster.member(DEGRADED).client_url());
    let json = run(Path::new("curl"), &["-si", "-d", r#"{"key": "YQ=="}"#, &url, &url]);
    assert!(json.stdout.contains("Connection: close") && json.stdout.contains(reason), "{json:?}");
    assert_eq!(json.code, 52, "the repetition gets no response: {json:?}");
}

#[test]
fn clients_leave_a_member_whose_disk_is_full() {
    let scratch = tempfile::tempdir().unwrap();
    let Some(disk) = Small::mount(FileSystem::Tmpfs, scratch.path().join("m0"), 160) else { return };
    let cluster = Cluster::start(&[&ours(); 3], scratch.path(), &[]);
    runtime().block_on(async {
        let [full, other] = [DEGRADED, 1].map(|i| Link::new(&cluster.member(i).client_url()));
        let (_requests, mut watch) = full.watch_all(0).await.unwrap();
        disk.fill_up();
        let fill = async {
            loop {
                let put =
                    pb::PutRequest { key: "big".into(), value: vec![0; 500_000].into(), ..<_>::default() };
                // tonic cancels a call that it has queued on a closing connection, without sending it.
                if let Err(error) = full.call(put).await
                    && error.code() != Code::Cancelled
                {
                    break error;
                }
            }
        };
        let drain = async {
            loop {
                match watch.message().await {
                    Ok(response) => assert!(response.is_some()),
                    Err(end) => break end,
                }
            }
        };
        for error in <[_; 2]>::from(tokio::join!(fill, drain)) {
            assert!(error.code() == Code::Unavailable && error.message().contains("is full"), "{error}");
        }
        cluster.until("another member leads", |it| it.leader() != DEGRADED);
        let lease = other.call(pb::LeaseGrantRequest { id: 0, ttl: 600 }).await.unwrap().id;
        assert_eq!(Link::new(&cluster.member(DEGRADED).client_url()).renew(lease).await.unwrap(), 600);
    });
    assert!(is_unready(&cluster, "disk_space"));
    assert_writes_move(&cluster, scratch.path());
    assert_operators_learn(&cluster, "the disk of this member is full");
    assert_eq!(
        cluster.ctl_on(DEGRADED, &["get", "big", "--keys-only", "--consistency=s"]).ok().trim(),
        "big"
    );
}

#[test]
fn a_full_member_behind_a_broken_link_raises_no_alarm_and_holds_no_keepalive() {
    Fabric::with(3, |fabric| {
        let scratch = tempfile::tempdir().unwrap();
        let Some(disk) = Small::mount(FileSystem::Tmpfs, scratch.path().join("m0"), 160) else { return };
        // No election may move the leader to the other side of the broken link.
        let mut cluster =
            Cluster::place_on(fabric, &[&ours(); 3], scratch.path(), &["--election-timeout=3000"]);
        cluster.launch();
        let lease = cluster.retry(&["lease", "grant", "600"]).split(' ').nth(1).unwrap().to_owned();
        cluster.ctl(&["move-leader", &format!("{:x}", cluster.id(1)), TIMEOUTS[1]]).ok();
        fabric.cut(&[(DEGRADED, 2), (2, DEGRADED)]);
        disk.fill_up();
        cluster.until("the others continue", |it| {
            it.ctl_on(1, &["put", "big", &"v".repeat(120_000), TIMEOUTS[1]]).ok();
            is_unready(it, "disk_space")
        });
        let renew = |it: &Cluster| it.ctl_on(DEGRADED, &["lease", "keep-alive", "--once", &lease]);
        renew(&cluster).ok();

        fabric.cut(&[(DEGRADED, 1), (1, DEGRADED), (DEGRADED, 2), (2, DEGRADED)]);
        let url = format!("{}/v3/lease/keepalive", cluster.member(DEGRADED).client_url());
        cluster.until("keepalives are rejected", |_| {
            run(Path::new("curl"), &["-s", "-m1", "-d", r#"{"ID": 1}"#, &url]).stdout.contains("is full")
        });
        fabric.heal();
        cluster.until("keepalives are served", |it| renew(it).code == 0);
        assert_eq!(cluster.ctl_on(1, &["alarm", "list"]).ok(), "");
    });
}

#[test]
fn clients_leave_an_isolated_member_and_doctor_names_the_way_back() {
    let scratch = tempfile::tempdir().unwrap();
    let flags = ["--hash-check-interval=300ms", "--snapshot-count=10", "--snapshot-catchup-entries=5"];
    let mut cluster = Cluster::start(&[&ours(); 3], scratch.path(), &flags);
    write_history(&cluster);
    cluster.member_mut(DEGRADED).stop();
    cluster.member(DEGRADED).alter_stored(OLD_VALUE);
    cluster.member_mut(DEGRADED).launch();
    cluster.until("it is isolated", |it| is_unready(it, "data_consistency"));
    assert_writes_move(&cluster, scratch.path());
    assert_operators_learn(&cluster, "differs from that of a majority");

    // Only the isolated member has the entries that the remaining one lacks.
    cluster.member_mut(1).stop();
    (0..40).for_each(|n| _ = cluster.retry(&["put", "key", &n.to_string()]));
    cluster.member_mut(2).kill();
    cluster.member_mut(1).launch();
    let remedy = "--hash-check-interval=0";
    cluster.until("doctor names the flag", |it| {
        it.ctl(&["doctor", "--command-timeout=1s"]).stdout.contains(remedy)
    });
    let flags = [cluster.flags(DEGRADED), vec![remedy.to_owned()]].concat();
    cluster.member_mut(DEGRADED).kill();
    cluster.member_mut(DEGRADED).set_flags(flags);
    cluster.member_mut(DEGRADED).launch();
    cluster.until("the member has caught up", |it| it.ctl_on(1, &["get", "key"]).stdout == "key\n39\n");
}

#[test]
fn a_member_that_the_quorum_needs_survives_a_corrupt_old_revision_and_reads_move() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&[&ours(); 3], scratch.path(), &[]);
    write_history(&cluster);
    cluster.member_mut(DEGRADED).stop();
    cluster.member_mut(DEGRADED).start_again();
    cluster.member_mut(2).stop();
    flip_stored_value(cluster.member(DEGRADED), OLD_VALUE);
    cluster.retry(&["put", "a", "1"]);
    let revision = cluster.field(1, "Revision").unwrap().to_string();
    cluster.ctl_on(DEGRADED, &["compact", &revision, "--physical", TIMEOUTS[1]]).ok();
    // It may fail, but must not stop the member.
    cluster.ctl_on(DEGRADED, &["defrag"]);
    cluster.until("the page is not served", |it| {
        it.ctl_on(DEGRADED, &["get", "neighbor", "--command-timeout=300ms"]).stderr.contains("its checksum")
    });
    for tools in go_release("3.7").into_iter().chain([ours()]) {
        cluster.use_etcdctl(&tools);
        for _ in 0..8 {
            assert_eq!(cluster.ctl(&["get", "neighbor", TIMEOUTS[1]]).ok(), "neighbor\nintact\n");
        }
    }
    // Only the responses to these need the page. The member that has no client for the last one does not read it.
    let conflict = r#"{"compare": [{"key": "YQ=="}], "success": [{"request_put": {"key": "YQ=="}}],
        "failure": [{"request_range": {"key": "bmVpZ2hib3I="}}]}"#;
    let url = format!("{}/v3/kv/txn", cluster.member(DEGRADED).client_url());
    let response = run(Path::new("curl"), &["-s", "-d", conflict, &url]).ok();
    assert!(response.contains(r#""code":2,"#) && response.contains("its checksum"), "{response}");
    assert!(cluster.ctl_on(1, &["put", "neighbor", "new", "--prev-kv"]).ok().contains("intact"));
    cluster.until("it takes writes", |it| it.ctl_on(DEGRADED, &["put", "a", "2"]).code == 0);
    assert!(!cluster.member(DEGRADED).log().contains("restarting in place"));
}

#[test]
fn a_call_does_not_wait_for_a_token_that_a_full_member_cannot_learn() {
    const ROOT: &str = "--user=root:secret";
    let scratch = tempfile::tempdir().unwrap();
    let Some(disk) = Small::mount(FileSystem::Tmpfs, scratch.path().join("m0"), 160) else { return };
    let cluster = Cluster::start(&[&ours(); 3], scratch.path(), &["--bcrypt-cost=4"]);
    cluster.retry(&["user", "add", "root:secret"]);
    cluster.retry(&["auth", "enable"]);
    disk.fill_up();
    runtime().block_on(async {
        let root = Link::new(&cluster.member(DEGRADED).client_url()).as_user("root", "secret").await;
        let put = pb::PutRequest { key: "big".into(), value: vec![0; 500_000].into(), ..<_>::default() };
        while root.call(put.clone()).await.is_ok() {}
    });
    cluster.until("the others continue", |it| {
        is_unready(it, "disk_space") && it.ctl_on(1, &["put", "a", "b", ROOT]).code == 0
    });
    for command in ["member", "alarm"].repeat(6) {
        let output = cluster.ctl(&[command, "list", ROOT, TIMEOUTS[0], TIMEOUTS[1]]);
        assert!(output.code == 0 && !output.stderr.contains("invalid auth token"), "{output:?}");
    }
    for doctor in [cluster.ctl(&["doctor", ROOT]), cluster.ctl_on(DEGRADED, &["doctor", ROOT])] {
        let says =
            ["disk is full", "member remove", "quorum is lost"].map(|text| doctor.stdout.contains(text));
        assert_eq!(says, [true, false, false], "{doctor:?}");
    }
}
