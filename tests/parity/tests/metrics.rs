//! What `/metrics` shows: the same names, labels and types as etcd at start, and after the same operations the same
//! counts where a count says what clients did.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use api::prometheus::MetricFamily;
use harness::{Binaries, Cluster, Member, Options, PATIENCE, connect, free_port, go_release, ours};
use parity::Ctl;
use parity::http::{port_of, request};
use prost::Message;

const GOLDEN: &str = include_str!("../../data/golden/metrics-series.txt");

/// Ids follow from URLs: with these on both sides answers have the same length.
fn options() -> Options {
    let flags =
        ["--initial-advertise-peer-urls=http://127.0.0.1:9", "--initial-cluster=m0=http://127.0.0.1:9"];
    Options { flags: flags.iter().map(ToString::to_string).collect(), ..Options::default() }
}

fn page(member: &Member) -> String {
    let answer = request(port_of(&member.client_url()), "GET", "/metrics", &[], &[]);
    assert_eq!(answer.status, 200);
    answer.body
}

/// Waits until the cluster has a version, which it gets a moment after the member serves.
fn wait_for_version(member: &Member) {
    let start = Instant::now();
    while !page(member).contains("etcd_cluster_version") {
        assert!(start.elapsed() < PATIENCE, "the cluster has no version");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Types and series of a page in its order, without values, and with the labels of the golden file in place of those
/// that differ between members.
fn series(page: &str) -> Vec<String> {
    let mut seen = Vec::new();
    for line in page.lines().filter(|line| !line.starts_with("# HELP")) {
        let name = if line.starts_with('#') { line } else { line.rsplit_once(' ').expect("a value").0 };
        let masked = mask(name);
        if !seen.contains(&masked) {
            seen.push(masked);
        }
    }
    seen
}

/// Puts a placeholder for ids, versions and gRPC codes.
fn mask(name: &str) -> String {
    let mut out = String::new();
    for (i, part) in name.split('"').enumerate() {
        let label = out.trim_end_matches('=').rsplit([',', '{']).next().unwrap_or_default().to_string();
        let replaced = match label.as_str() {
            "Local" | "Remote" | "server_id" if i % 2 == 1 => "ID",
            "server_go_version" if i % 2 == 1 => "GO",
            "server_version" if i % 2 == 1 => "VERSION",
            "grpc_code" if i % 2 == 1 => "*",
            _ => part,
        };
        if i > 0 {
            out.push('"');
        }
        out.push_str(replaced);
    }
    out
}

#[test]
fn a_fresh_member_shows_every_series_of_etcd() {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let member = Member::start(&ours(), &scratch.path().join("m"), options());
    wait_for_version(&member);
    let ours = series(&page(&member));
    // Left out: `go_threads` of the Go runtime, and two that appear only once they were used.
    let expected: Vec<&str> = GOLDEN.lines().collect();
    let missing: Vec<&&str> =
        expected.iter().filter(|line| !ours.iter().any(|have| have == **line)).collect();
    let extra: Vec<&String> = ours
        .iter()
        .filter(|line| !expected.contains(&line.as_str()) && !line.contains("mainstay_"))
        .filter(|line| {
            !line.contains("go_threads") && !USED_BY_THE_START.iter().any(|name| line.contains(name))
        })
        .collect();
    assert!(missing.is_empty() && extra.is_empty(), "missing: {missing:#?}\nextra: {extra:#?}");
    assert_eq!(page(&member).matches("grpc_server_handled_total{").count(), 45 * 17);
    let in_order: Vec<&str> =
        ours.iter().map(String::as_str).filter(|line| expected.contains(line)).collect();
    assert_eq!(in_order, expected, "families and series come in etcd's order");
}

/// The harness asks `/health` until the member serves, which reads a key.
const USED_BY_THE_START: &[&str] = &["etcd_server_range_duration_seconds", "type=\"Range\""];

/// Values by series, of those that count what was asked for.
fn counts(page: &str) -> BTreeMap<String, f64> {
    let is_wanted = |name: &str| {
        (name.starts_with("grpc_server_")
            || name.starts_with("etcd_mvcc_") && name.ends_with("_total")
            || name.starts_with("etcd_server_client_requests_total")
            || name.starts_with("etcd_network_client_grpc_")
            || name.starts_with("etcd_debugging_lease_")
            || name.starts_with("etcd_server_proposals_") && !name.contains("pending")
            || name.starts_with("etcd_server_health")
            || name.contains("_duration_seconds_count{") && name.starts_with("etcd_server_")
            || name.starts_with("etcd_mvcc_hash_") && name.ends_with("_count")
            || name.starts_with("etcd_disk_backend_defrag_duration_seconds_count")
            || matches!(
                name,
                "etcd_debugging_mvcc_events_total"
                    | "etcd_debugging_mvcc_keys_total"
                    | "etcd_debugging_mvcc_total_put_size_in_bytes"
                    | "etcd_debugging_mvcc_current_revision"
                    | "etcd_debugging_mvcc_compact_revision"
                    | "etcd_debugging_mvcc_db_compaction_keys_total"
                    | "etcd_debugging_mvcc_watcher_total"
                    | "etcd_debugging_mvcc_watch_stream_total"
            ))
            && !name.contains("_bucket")
            && !name.contains("lease_ttl_total_bucket")
    };
    page.lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.rsplit_once(' '))
        .filter(|(name, _)| is_wanted(name))
        .map(|(name, value)| (name.to_string(), value.parse().expect("a number")))
        .collect()
}

/// A client that has its answer closes its stream. Whether the server counts that as a regular end or a
/// cancellation is a race.
fn is_chance(name: &str) -> bool {
    name.starts_with("grpc_server_handled_total") && name.contains("LeaseKeepAlive")
}

/// Twenty operations, some of which fail.
fn work(ctl: &Ctl<'_>) {
    ctl.ok("put a 1");
    ctl.ok("put b 22");
    ctl.ok("put a 333 --prev-kv");
    ctl.ok("get a");
    ctl.ok("get a --consistency=s");
    ctl.ok("get a --prefix --keys-only --limit=1");
    ctl.ok("del a --prev-kv");
    ctl.ok("del nothing");
    ctl.ok_with(
        "txn",
        "version(\"b\") = \"1\"\nmod(\"b\") > \"0\"\n\nput b 3\nput c 4\nget b\n\nput d 1\n\n",
    );
    ctl.ok_with("txn", "version(\"b\") = \"9\"\n\nget b\n\nget c\nget d\n\n");
    ctl.ok("lease grant 60");
    // Ids differ between the servers, so one is chosen here: 7b is 123.
    let lease = ctl.ok("lease grant 77").split(' ').nth(1).expect("etcdctl prints the id second").to_string();
    ctl.ok(&format!("lease keep-alive --once {lease}"));
    ctl.ok(&format!("put k v --lease={lease}"));
    ctl.ok(&format!("lease revoke {lease}"));
    assert_ne!(ctl.run("put k v --lease=77").code, 0);
    assert_ne!(ctl.run("get a --rev=1000").code, 0);
    ctl.ok("compaction 4");
    assert_ne!(ctl.run("compaction 4").code, 0);
    ctl.ok("member list");
    ctl.ok("endpoint hashkv");
    ctl.ok("endpoint health");
    ctl.ok("defrag");
}

/// The counts once they have stopped changing.
fn settled(member: &Member) -> BTreeMap<String, f64> {
    let mut last = counts(&page(member));
    for _ in 0..20 {
        std::thread::sleep(std::time::Duration::from_millis(500));
        let next = counts(&page(member));
        if next == last {
            break;
        }
        last = next;
    }
    last
}

/// What changed by the operations.
fn difference(binaries: &Binaries, ctl: &Path, dir: &Path) -> BTreeMap<String, f64> {
    let member = Member::start(binaries, dir, options());
    // Otherwise the request that sets it may be counted with the operations.
    wait_for_version(&member);
    let before = settled(&member);
    work(&Ctl::new(ctl, &member));
    // A compaction ends, and streams are noticed to be gone, a moment after the answers.
    let after = settled(&member);
    let change = |(name, value): (String, f64)| {
        let was = before.get(&name).copied().unwrap_or(0.0);
        (name, value - was)
    };
    after.into_iter().map(change).filter(|(_, change)| *change != 0.0).collect()
}

const PROTOBUF: &str =
    "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited";

/// The page in protobuf.
fn families(port: u16) -> Vec<MetricFamily> {
    let mut stream = connect(("127.0.0.1", port));
    // HTTP/1.0 has no chunks, and ends with the connection.
    write!(stream, "GET /metrics HTTP/1.0\r\nHost: 127.0.0.1\r\nAccept: {PROTOBUF}\r\n\r\n")
        .expect("it is read");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("the answer ends");
    let head = answer.windows(4).position(|end| end == b"\r\n\r\n").expect("a head") + 4;
    let mut body = &answer[head..];
    let mut families = Vec::new();
    while !body.is_empty() {
        families.push(MetricFamily::decode_length_delimited(&mut body).expect("a family"));
    }
    families
}

/// What of a family does not change with time.
fn shape(family: &MetricFamily) -> Vec<String> {
    let shape = |metric: &api::prometheus::Metric| {
        let labels: Vec<_> = metric.label.iter().map(|pair| (pair.name(), pair.value())).collect();
        let gauge = metric.gauge.is_some();
        let counter = metric.counter.as_ref().map(|counter| counter.created_timestamp.is_some());
        let histogram = metric.histogram.as_ref().map(|histogram| {
            let bounds: Vec<_> = histogram.bucket.iter().map(api::prometheus::Bucket::upper_bound).collect();
            (bounds, histogram.created_timestamp.is_some())
        });
        format!("{:?} {labels:?} {gauge} {counter:?} {histogram:?}", family.r#type())
    };
    family.metric.iter().map(shape).collect()
}

#[test]
fn the_page_comes_in_the_form_that_is_asked_for() {
    let Some(go) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let ports = [free_port(), free_port()];
    let [theirs, ours] = [(&go, 0), (&ours(), 1)].map(|(binaries, at)| {
        let mut options = options();
        options.flags.push(format!("--listen-metrics-urls=http://127.0.0.1:{}", ports[at]));
        Member::start(binaries, &scratch.path().join(at.to_string()), options)
    });
    let [their_client, our_client] = [&theirs, &ours].map(|member| port_of(&member.client_url()));
    let openmetrics = "application/openmetrics-text";
    for accepted in [
        // Prometheus of today, that of some years ago, and one that wants native histograms.
        format!(
            "{openmetrics};version=1.0.0;escaping=allow-utf-8;q=0.6,text/plain;version=1.0.0;q=0.4,*/*;q=0.1"
        ),
        format!(
            "{openmetrics};version=1.0.0;q=0.5,{openmetrics};version=0.0.1;q=0.4,text/plain;version=0.0.4;q=0.3"
        ),
        format!("{PROTOBUF};q=0.7,{openmetrics};version=1.0.0;escaping=allow-utf-8;q=0.6,*/*;q=0.1"),
        format!("{PROTOBUF};q=0.2,text/plain;version=0.0.4;escaping=dots;q=0.6"),
        "application/json".into(),
        "*/*".into(),
        "text/plain;escaping=values".into(),
        "nonsense;;=,/".into(),
    ] {
        for (go, we) in [(their_client, our_client), (ports[0], ports[1])] {
            let [go, we] = [go, we].map(|port| {
                let answer = request(port, "GET", "/metrics", &[&format!("Accept: {accepted}")], &[]);
                (answer.status, answer.header("content-type").map(str::to_string))
            });
            assert_eq!(go, we, "{accepted}");
        }
    }
    let [theirs, ours] = [their_client, our_client].map(|port| {
        let families = families(port).into_iter();
        families.map(|family| (family.name().to_string(), shape(&family))).collect::<BTreeMap<_, _>>()
    });
    assert!(ours.len() > 100, "only {} families", ours.len());
    for (name, ours) in ours.iter().filter(|(name, _)| *name != "etcd_server_go_version") {
        // Both show the same series, but some of them only after the first count, which is a matter of time.
        let Some(theirs) = theirs.get(name) else { continue };
        let differ: Vec<_> = ours.iter().filter(|row| !theirs.contains(row)).collect();
        assert!(differ.is_empty(), "{name}: {differ:#?}\nGo: {theirs:#?}");
    }
}

#[test]
fn extensive_metrics_measure_every_call() {
    let Some(go) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let [theirs, ours] = [(&go, "go"), (&ours(), "ours")].map(|(binaries, name)| {
        let mut options = options();
        options.flags.push("--metrics=extensive".into());
        let member = Member::start(binaries, &scratch.path().join(name), options);
        let ctl = Ctl::new(&go.etcdctl, &member);
        ctl.ok("put a 1");
        ctl.ok("get a");
        ctl.ok("get a");
        let page = page(&member);
        let lines = page
            .lines()
            .filter(|line| line.contains("grpc_server_handling_seconds") && !line.starts_with("# HELP"));
        // Bounds and counts are the same; how long it took, and so the buckets, are not.
        let lines = lines.map(|line| {
            if line.contains("_count{") { line } else { line.rsplit_once(' ').unwrap_or_default().0 }
        });
        lines.map(str::to_string).collect::<Vec<_>>()
    });
    assert_eq!(theirs, ours);
    assert!(
        ours.iter().any(|line| line.contains("_count{grpc_method=\"Range\"") && line.ends_with(" 2")),
        "{ours:#?}"
    );
}

#[test]
fn the_same_operations_are_counted_alike() {
    let Some(go) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let theirs = difference(&go, &go.etcdctl, &scratch.path().join("go"));
    let ours = difference(&ours(), &go.etcdctl, &scratch.path().join("ours"));
    let names: std::collections::BTreeSet<&String> = theirs.keys().chain(ours.keys()).collect();
    let differ: Vec<String> = names
        .into_iter()
        .filter(|name| !is_chance(name) && !name.starts_with("mainstay_"))
        .filter(|name| {
            // Ids of leases are random, and their lengths differ by a byte.
            let slack = if name.contains("_grpc_") && name.ends_with("_bytes_total") { 4.0 } else { 0.0 };
            let value = |counts: &BTreeMap<String, f64>| counts.get(*name).copied().unwrap_or(0.0);
            (value(&theirs) - value(&ours)).abs() > slack
        })
        .map(|name| format!("{name}: Go {:?}, ours {:?}", theirs.get(name), ours.get(name)))
        .collect();
    assert!(differ.is_empty(), "{differ:#?}");
    assert!(theirs.len() > 80, "only {} series moved", theirs.len());
}

/// SIGSTOP and SIGCONT.
const PAUSE: i32 = 19;
const RESUME: i32 = 18;

/// Whether a member has counted something in a metric that began at 0.
fn has_counted(cluster: &Cluster, i: usize, name: &str) -> bool {
    let page = page(cluster.member(i));
    let line = page.lines().find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(' ')));
    line.expect("the metric is there").rsplit_once(' ').is_some_and(|(_, value)| value != "0")
}

/// A leader that pauses for a moment, one that stays away while a follower reads, and a read without a quorum.
fn troubles(binaries: &Binaries, dir: &Path) {
    let mut cluster = Cluster::start(&[binaries, binaries, binaries], dir, &[]);
    // On a busy machine the pause may last until another member leads, and then there are no late heartbeats.
    cluster.until("a leader counts late heartbeats", |cluster| {
        let leader = cluster.leader();
        cluster.member(leader).signal(PAUSE);
        std::thread::sleep(Duration::from_millis(400));
        cluster.member(leader).signal(RESUME);
        std::thread::sleep(Duration::from_millis(400));
        has_counted(cluster, leader, "etcd_server_heartbeat_send_failures_total")
    });

    // A busy machine may begin to read only when another member leads.
    let mut follower = 0;
    cluster.until("a follower counts reads that have failed", |cluster| {
        let leader = cluster.leader();
        follower = (leader + 1) % 3;
        cluster.member(leader).signal(PAUSE);
        cluster.ctl_on(follower, &["get", "k", "--command-timeout=20s"]).ok();
        cluster.member(leader).signal(RESUME);
        has_counted(cluster, follower, "etcd_server_read_indexes_failed_total")
    });

    for i in (0..3).filter(|i| *i != follower) {
        cluster.member_mut(i).kill();
    }
    assert_ne!(cluster.ctl_on(follower, &["get", "k", "--command-timeout=8s"]).code, 0);
    cluster.until("a follower counts slow reads", |cluster| {
        has_counted(cluster, follower, "etcd_server_slow_read_indexes_total")
    });
}

#[test]
fn late_heartbeats_and_failed_reads_are_counted() {
    let Some(go) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    std::thread::scope(|scope| {
        for binaries in [go, ours()] {
            let dir = scratch.path().join(&binaries.label);
            scope.spawn(move || troubles(&binaries, &dir));
        }
    });
}
