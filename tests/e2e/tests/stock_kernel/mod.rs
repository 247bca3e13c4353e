//! Members on Debian's kernel, which has cgroup v2 and transparent huge pages. Each test runs itself again under QEMU.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use e2e::raw::Raw;
use e2e::rpc::{Link, runtime};
use harness::{Binaries, Member, Options, ours, run, skip};
use tonic::transport::Endpoint;

use crate::limits::until;
use crate::memory::{delete_all, fill, idle_connections, process_status, send_queues, stalled_watchers};
use crate::serving::{metric, put, range};

const GUEST_LIMIT: Duration = Duration::from_secs(2_400);

/// Runs the body of the current test in the guest.
fn in_guest(body: fn()) {
    // Guests would disturb each other's times.
    static ONE_AT_A_TIME: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    if std::env::var_os("MAINSTAY_GUEST").is_some() {
        return body();
    }
    let probe = "command -v qemu-system-x86_64 && apt-cache show linux-image-cloud-amd64";
    if run(Path::new("sh"), &["-c", probe]).code != 0 {
        return skip("needs Debian on x86-64 with qemu-system-x86, e2fsprogs and iproute2");
    }
    let (_turn, scratch) = (ONE_AT_A_TIME.lock(), tempfile::tempdir().unwrap());
    let mut boot = Command::new("bash");
    boot.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stock_kernel/boot.sh")).arg(scratch.path());
    boot.args([ours().etcd, std::env::current_exe().unwrap()]).arg(std::thread::current().name().unwrap());
    let output = harness::output(&mut boot, GUEST_LIMIT);
    let console = String::from_utf8_lossy(&output.stdout);
    println!("{console}");
    assert!(console.contains("test result: ok. 1 passed"), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Starts a member in a cgroup of this name.
fn start(name: &str, memory_max: &str, threads: u32) -> Member {
    let (group, etcd) = (format!("/sys/fs/cgroup/{name}"), Path::new("/opt").join(name));
    std::fs::create_dir(&group).unwrap();
    std::fs::write(format!("{group}/memory.max"), memory_max).unwrap();
    std::fs::write(&etcd, format!("#!/bin/sh\necho $$ > {group}/cgroup.procs && exec /opt/etcd \"$@\"\n"))
        .unwrap();
    std::fs::set_permissions(&etcd, std::fs::Permissions::from_mode(0o755)).unwrap();
    let binaries =
        Binaries { label: name.into(), etcd, etcdctl: Default::default(), etcdutl: None, bbolt: None };
    // The election timeout also lengthens the request timeout, which emulation would exceed.
    let flags = vec![
        format!("--network-threads={threads}"),
        "--election-timeout=50000".into(),
        "--unsafe-no-fsync".into(),
    ];
    Member::start(&binaries, &Path::new("/tmp").join(name), Options { flags, ..Options::default() })
}

/// A figure of the cgroup's `memory.stat`, in MiB.
fn charged(name: &str, label: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/sys/fs/cgroup/{name}/memory.stat")).unwrap();
    let bytes: u64 = text.lines().find_map(|line| line.strip_prefix(label)?.trim().parse().ok()).unwrap();
    println!("{name}: {} MiB of {label}", bytes >> 20);
    bytes >> 20
}

/// With huge pages, it took three times the memory of upstream etcd.
#[test]
fn an_empty_member_with_many_threads_is_small() {
    in_guest(|| {
        assert!(
            std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled")
                .unwrap()
                .contains("[always]")
        );
        let member = start("empty", "max", 16);
        let _on_every_thread = [(); 16].map(|()| Raw::open(&member.endpoint()));
        assert!(charged("empty", "anon") < 20 && charged("empty", "anon_thp") <= 4);
        assert_eq!(process_status(&member, "THP_enabled:"), 0);
    });
}

/// Socket buffers got a member killed, and the buffers of idle connections kept new clients out.
#[test]
fn stalled_and_idle_clients_fit_into_the_limit() {
    in_guest(|| {
        let member = start("stalled", "128M", 1);
        let watchers = stalled_watchers(&member, 200);
        until("full sockets", || send_queues(&member).len() >= 190);
        assert!((4..64).contains(&charged("stalled", "sock")));
        assert_eq!(metric(&member, "etcd_debugging_mvcc_watcher_total"), 200.0);
        drop((member, watchers));

        let member = start("idle", "96M", 1);
        let _idle = idle_connections(&member, 1_150);
        assert!(charged("idle", "anon") < 72);
    });
}

/// It killed the member, and then every restart.
#[test]
fn a_large_deletion_fits_into_the_limit() {
    in_guest(|| {
        let mut member = start("deletion", "128M", 1);
        fill(&member, 350_000);
        delete_all(&member, 350_000);
        member.kill();
        member.start_again();
        assert_eq!(metric(&member, "etcd_debugging_mvcc_keys_total"), 0.0);
    });
}

/// The seconds that a range and a snapshot take, on a connection whose congestion window has grown.
async fn transfer_times(member: &Member) -> [f64; 2] {
    let endpoint = Endpoint::from_shared(member.client_url()).unwrap();
    let link =
        Link::to(endpoint.initial_stream_window_size(16 << 20).initial_connection_window_size(16 << 20));
    let mut best = [f64::MAX; 2];
    for _ in 0..3 {
        let began = Instant::now();
        assert_eq!(link.call(range("k", "l")).await.unwrap().kvs.len(), 10);
        best[0] = best[0].min(began.elapsed().as_secs_f64());
        let began = Instant::now();
        let mut parts = link.stream(pb::SnapshotRequest {}).await.unwrap();
        while parts.message().await.unwrap().is_some() {}
        best[1] = best[1].min(began.elapsed().as_secs_f64());
    }
    best
}

#[test]
fn the_smallest_socket_allowance_does_not_slow_a_distant_client() {
    in_guest(|| {
        let members = [start("unbounded", "max", 1), start("bounded", "128M", 1)];
        let _others = [(); 64].map(|()| Raw::open(&members[1].endpoint()));
        runtime().block_on(async {
            for link in members.iter().map(|member| Link::new(&member.client_url())) {
                for number in 0..10 {
                    link.call(put(&format!("k{number}"), 1_000_000)).await.unwrap();
                }
            }
        });
        run(
            Path::new("/opt/tc"),
            &Vec::from_iter("qdisc add dev lo root netem delay 400ms limit 100000".split(' ')),
        )
        .ok();
        // Both at once, so that a busy host slows them alike.
        let (unbounded, bounded) = runtime()
            .block_on(async { tokio::join!(transfer_times(&members[0]), transfer_times(&members[1])) });
        println!("range and snapshot: {unbounded:.2?} s without a bound, {bounded:.2?} s with it");
        assert!(bounded.iter().zip(unbounded).all(|(bounded, unbounded)| *bounded < 1.5 * unbounded));
    });
}
