//! Large imports, and the cost of each command on a million keys of 1 kB.

use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use harness::{Beside, Binaries, Killed, PATIENCE, go_release, ours, say};

use super::importing::write_export;
use super::{Connection, Site, servers};

const MEMORY_KIB_MAX: u64 = 128 << 10;
const COMMAND_LIMIT: Duration = Duration::from_secs(1800);

#[test]
fn an_import_survives_a_kill_and_a_competing_writer() {
    for server in servers() {
        let site = Site::start(&server, &["--max-txn-ops=16"]);
        let key = |n: u32| format!("/k/{n:05}");
        write_export(&site, (0..40_000).map(|n| (key(n), "file")));
        let mut command = site.command("exec etcdctl import keys.json --yes");
        let (first, started) = (Killed(command.stdout(Stdio::null()).spawn().unwrap()), Instant::now());
        while site.store.revision() < 100 {
            assert!(started.elapsed() < PATIENCE);
        }
        drop(first);
        assert!(site.store.keys_at(0).len() < 40_000);

        let (endpoint, before) = (site.member.endpoint(), site.store.revision());
        let competing = move || (0..40_000).rev().step_by(400).map(key);
        let writer = Beside::start("the writer", move |stop| {
            let store = Connection::to(&endpoint);
            // Once the second import writes, its comparison is over.
            while store.revision() < before + 5 && !stop.load(Ordering::Relaxed) {}
            competing().for_each(|key| _ = store.put([(key, "writer")]));
        });
        let output = site.fails("etcdctl import keys.json --yes", 1, "could not be written");
        writer.end();
        assert!(output.contains("! skipped    \"/k/39999\" (it was modified after the comparison)"));
        let keys = site.store.keys_at(0);
        assert!(competing().all(|key| keys[key.as_bytes()] == b"writer"));
        assert_eq!(keys.values().filter(|value| *value == b"file").count(), 40_000 - 100);
    }
}

struct Cost {
    time: Duration,
    anonymous_kib: u64,
}

/// Runs a command beside a second client, and prints what both experience.
fn measure(site: &Site, name: &str, mut command: Command) -> Cost {
    let endpoint = site.member.endpoint();
    let neighbor = Beside::start("the second client", move |stop| {
        let (store, mut latencies) = (Connection::to(&endpoint), Vec::new());
        while latencies.is_empty() || !stop.load(Ordering::Relaxed) {
            let sent = Instant::now();
            store.put([("/neighbor", "")]);
            latencies.push(sent.elapsed());
            std::thread::sleep(Duration::from_millis(5));
        }
        latencies
    });
    let (mut child, started) = (Killed(command.stdout(Stdio::null()).spawn().unwrap()), Instant::now());
    let mut anonymous_kib = 0;
    while child.0.try_wait().unwrap().is_none() {
        assert!(started.elapsed() < COMMAND_LIMIT, "{name}");
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.0.id())).unwrap();
        let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
        anonymous_kib = anonymous_kib.max(kib.map_or(0, |kib| kib.parse().unwrap()));
        std::thread::sleep(Duration::from_millis(5));
    }
    let (time, mut latencies) = (started.elapsed(), neighbor.end());
    assert_eq!(child.wait(), Some(0), "{name}");
    latencies.sort();
    let [median, p99, max] = [50, 99, 100].map(|percent| latencies[(latencies.len() - 1) * percent / 100]);
    let (server, mib) = (&site.member.binaries().label, anonymous_kib >> 10);
    say(&format!(
        "{server}: {name}: {time:.1?}, {mib} MiB; other puts: {median:.1?}, p99 {p99:.1?}, max {max:.1?}"
    ));
    Cost { time, anonymous_kib }
}

fn a_gigabyte(server: Option<Binaries>) {
    let Some((server, upstream)) = server.zip(go_release("3.7")) else { return };
    // Two of these would distort each other's times, and upstream's `get` needs several gigabytes.
    static TURN: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _turn = TURN.lock();
    let site = Site::start(&server, &["--quota-backend-bytes=8589934592", "--max-txn-ops=1000"]);
    for directory in 0..1000 {
        site.store.put((0..1000).map(|n| (format!("/k/{directory:03}/object-{n:03}"), [n as u8; 1000])));
    }
    assert!(
        harness::output(
            &mut site.command("ETCDCTL_COMMAND_TIMEOUT=30m etcdctl snapshot save s.db"),
            COMMAND_LIMIT
        )
        .status
        .success()
    );
    let cost = |script: &str| measure(&site, script, site.command(&format!("exec {script}")));
    cost("sleep 3");
    let costs = [
        "etcdctl export --prefix /k/",
        "etcdctl ls /k/",
        "etcdctl history /k/999/object-000",
        "etcdctl export --prefix /k/ --snapshot s.db > k.json",
        "etcdctl diff --prefix /k/ --snapshot s.db",
        "etcdctl import k.json",
    ]
    .map(cost);
    assert!(costs.iter().all(|cost| cost.anonymous_kib < MEMORY_KIB_MAX));
    let dump =
        format!("ETCDCTL_COMMAND_TIMEOUT=30m exec {} get /k/ --prefix -w json", upstream.etcdctl.display());
    assert!(costs[0].time <= measure(&site, "upstream's get -w json", site.command(&dump)).time);
}

#[test]
fn a_gigabyte_in_mainstay() {
    a_gigabyte(Some(ours()));
}

#[test]
fn a_gigabyte_in_upstream_3_5() {
    a_gigabyte(go_release("3.5"));
}

#[test]
fn a_gigabyte_in_upstream_3_7() {
    a_gigabyte(go_release("3.7"));
}
