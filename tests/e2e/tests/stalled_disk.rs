//! A disk that takes writes, and then stalls for seconds: a small file system of its own that is
//! frozen, which only root may do.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use e2e::load::revision_of;
use e2e::rpc::Link;
use harness::{Beside, Cluster, Member, Options, ours};

/// The default election timeout.
const ELECTION: Duration = Duration::from_secs(1);
/// How long a disk stands still.
const STALL: Duration = Duration::from_secs(5);
/// How long a request for the status may take on a busy machine.
const LOOK: Duration = Duration::from_secs(2);

/// A file system in a file. It is unmounted when dropped, after the member on it.
struct Disk(PathBuf);

impl Disk {
    fn mount(dir: &Path) -> Option<Disk> {
        let (image, path) = (dir.join("image"), dir.join("disk"));
        std::fs::create_dir_all(&path).expect("scratch is writable");
        let file = std::fs::File::create(&image).expect("scratch is writable");
        file.set_len(400 << 20).expect("files may have holes");
        let works = |command: &mut Command| command.output().is_ok_and(|output| output.status.success());
        let is_there = works(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&image))
            && works(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&path));
        if is_there {
            return Some(Disk(path));
        }
        harness::skip("mounting a loop device requires root and mkfs.ext4");
        None
    }

    /// Nothing is written from now on, until the guard is dropped.
    fn freeze(&self) -> Frozen<'_> {
        let frozen =
            Command::new("fsfreeze").arg("--freeze").arg(&self.0).status().expect("util-linux has it");
        assert!(frozen.success(), "{frozen}");
        // A frozen file system that nobody thaws would block every process that syncs the machine's disks.
        let thaw = format!("sleep 30; fsfreeze --unfreeze '{}'", self.0.display());
        let watchdog = Command::new("sh").args(["-c", &thaw]).stderr(std::process::Stdio::null()).spawn();
        Frozen { disk: self, watchdog: watchdog.expect("there is a shell") }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // If it is still in use, it is unmounted once nobody uses it.
        drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
    }
}

struct Frozen<'a> {
    disk: &'a Disk,
    watchdog: Child,
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        drop(Command::new("fsfreeze").arg("--unfreeze").arg(&self.disk.0).status());
        drop(self.watchdog.kill());
        drop(self.watchdog.wait());
    }
}

/// Writes through some members until the end: the revision of each number that was acknowledged.
struct Writer {
    acknowledged: Arc<AtomicU64>,
    work: Beside<BTreeMap<u64, i64>>,
}

impl Writer {
    fn start(urls: Vec<String>) -> Writer {
        Writer::start_at(urls, "k")
    }

    fn start_at(urls: Vec<String>, prefix: &'static str) -> Writer {
        let acknowledged = Arc::new(AtomicU64::new(0));
        let count = acknowledged.clone();
        let work = Beside::start("the writer", move |ends| {
            block(async {
                let links: Vec<Link> = urls.iter().map(|url| Link::new(url)).collect();
                let mut known = BTreeMap::new();
                for number in 0.. {
                    if ends.load(Ordering::SeqCst) {
                        break;
                    }
                    let link = &links[number as usize % links.len()];
                    let put = pb::PutRequest {
                        key: format!("{prefix}/{number:06}").into(),
                        value: number.to_string().into(),
                        ..pb::PutRequest::default()
                    };
                    if let Ok(Ok(answer)) = tokio::time::timeout(ELECTION, link.call(put)).await {
                        known.insert(number, revision_of(answer.header.as_ref()));
                        count.fetch_add(1, Ordering::SeqCst);
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                known
            })
        });
        Writer { acknowledged, work }
    }

    fn count(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Waits until a disk that was frozen at `start` has stalled for long enough, and more than `count` writes have
    /// been acknowledged meanwhile. The limit ends before the watchdog thaws the disk.
    fn goes_on(&self, start: Instant, count: u64) {
        let before = self.count();
        while start.elapsed() < STALL || self.count() <= before + count {
            assert!(start.elapsed() < 4 * STALL, "the others go on: {} writes", self.count() - before);
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn stop(self) -> BTreeMap<u64, i64> {
        self.work.end()
    }
}

fn block<T>(future: impl Future<Output = T>) -> T {
    e2e::rpc::runtime().block_on(future)
}

async fn status(link: &Link) -> Option<pb::StatusResponse> {
    tokio::time::timeout(STALL, link.call(pb::StatusRequest {})).await.ok()?.ok()
}

/// Three members, of which the first has its data on the disk and leads.
fn led_from(disk: &Disk, dir: &Path) -> Cluster {
    let ours = ours();
    let mut cluster = Cluster::place(&[&ours, &ours, &ours], dir, &[]);
    let mut flags = cluster.flags(0);
    flags.push(format!("--data-dir={}", disk.0.join("data").display()));
    cluster.member_mut(0).set_flags(flags);
    cluster.launch();
    lead(&cluster, 0);
    cluster
}

fn lead(cluster: &Cluster, i: usize) {
    if cluster.leader() != i {
        cluster.retry(&["move-leader", &format!("{:x}", cluster.id(i))]);
    }
    assert_eq!(cluster.leader(), i);
}

/// The leader's log sync takes five seconds: it lets go of the leadership within two election timeouts, the others go
/// on, and when its disk is back it follows. A follower's sync that takes as long disturbs nobody. In both
/// cases its own clients can write all the time.
#[test]
fn a_leader_whose_disk_stalls_lets_go() {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let Some(disk) = Disk::mount(scratch.path()) else { return };
    let cluster = led_from(&disk, scratch.path());
    let urls: Vec<String> = (0..3).map(|i| cluster.member(i).client_url()).collect();
    let id = cluster.id(0);
    let writer = Writer::start(urls[1..].to_vec());
    let own_writer = Writer::start_at(urls[..1].to_vec(), "own");
    cluster.until("writes begin", |_| writer.count() > 20);

    let frozen = disk.freeze();
    let start = Instant::now();
    let successor = block(async {
        let (stalled, other) = (Link::new(&urls[0]), Link::new(&urls[1]));
        let mut let_go = None;
        loop {
            // A member answers, whatever its disk does.
            let own = status(&stalled).await.expect("a member whose disk stalls says how it is");
            if own.leader != id && let_go.is_none() {
                let_go = Some(start.elapsed());
            }
            let seen = status(&other).await.map_or(0, |status| status.leader);
            if seen != 0 && seen != id && let_go.is_some() {
                println!("it let go after {let_go:?}, the next one led after {:?}", start.elapsed());
                assert!(let_go < Some(2 * ELECTION + LOOK), "{let_go:?}");
                return seen;
            }
            assert!(start.elapsed() < 2 * STALL, "it lets go after {let_go:?}, the others follow {seen:x}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    writer.goes_on(start, 20);
    own_writer.goes_on(start, 20);
    let read = pb::RangeRequest { key: "k/000001".into(), serializable: true, ..pb::RangeRequest::default() };
    let answer = block(async { tokio::time::timeout(STALL, Link::new(&urls[0]).call(read)).await });
    assert!(matches!(&answer, Ok(Ok(answer)) if answer.count == 1), "it reads what it has: {answer:?}");
    drop(frozen);
    cluster.in_step(0);
    let leader = cluster.leader();
    assert_eq!(cluster.id(leader), successor, "it takes nothing back");

    // The same disk stalls again, now that its member is a follower.
    let term = cluster.field(leader, "RaftTerm");
    let frozen = disk.freeze();
    let start = Instant::now();
    writer.goes_on(start, 100);
    own_writer.goes_on(start, 20);
    drop(frozen);
    cluster.in_step(0);
    assert_eq!((cluster.leader(), cluster.field(0, "RaftTerm")), (leader, term), "nobody was elected");

    let acknowledged = writer.stop();
    own_writer.stop();
    cluster.agree();
    block(async {
        for url in &urls {
            let link = Link::new(url);
            let all =
                pb::RangeRequest { key: "k/".into(), range_end: "k0".into(), ..pb::RangeRequest::default() };
            let kvs = link.call(all).await.expect("all can be read").kvs;
            let there: BTreeMap<u64, i64> = kvs
                .iter()
                .map(|kv| (String::from_utf8_lossy(&kv.value).parse().expect("a number"), kv.mod_revision))
                .collect();
            for (number, revision) in &acknowledged {
                assert_eq!(there.get(number), Some(revision), "write {number}, which was acknowledged");
            }
        }
    });
    println!("{} writes acknowledged", acknowledged.len());
}

/// A sole member synced on the thread that responds to keepalives, so clients gave up their leases during a stall.
#[test]
fn a_sole_member_renews_leases_while_its_disk_stalls() {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let Some(disk) = Disk::mount(scratch.path()) else { return };
    let member = Member::start(&ours(), &disk.0.join("data"), Options::default());
    block(async {
        let link = Link::new(&member.client_url());
        let lease = link.call(pb::LeaseGrantRequest { ttl: 2, id: 0 }).await.expect("it grants").id;
        let frozen = disk.freeze();
        let put = pb::PutRequest { key: "k".into(), lease, ..pb::PutRequest::default() };
        let write = tokio::spawn({
            let link = link.clone();
            async move { link.call(put).await }
        });
        for _ in 0..12 {
            tokio::time::sleep(Duration::from_millis(250)).await;
            assert!(matches!(tokio::time::timeout(STALL, link.renew(lease)).await, Ok(Ok(2))));
        }
        assert!(!write.is_finished(), "the write has not waited for the disk");
        drop(frozen);
        write.await.expect("writing does not panic").expect("the lease is still there");
    });
}

fn page(member: &Member, path: &str) -> (u16, String) {
    member.http(path).unwrap_or_else(|| panic!("{path} does not respond"))
}

fn metric(member: &Member, name: &str) -> f64 {
    let (_, metrics) = page(member, "/metrics");
    metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).expect(name)
}

/// Waits until member `i` reports a hung disk, and checks every place that shows it.
fn expect_hang(cluster: &Cluster, i: usize) {
    let member = cluster.member(i);
    cluster.until("the hang is logged", |_| member.log().contains("the disk is hung"));
    for (path, text) in
        [("/readyz", "[-]disk failed"), ("/readyz/disk", "[-]disk failed"), ("/health", "DISK HUNG")]
    {
        let (code, body) = page(member, path);
        assert!(code == 503 && body.contains(text), "{path}: {code} {body}");
    }
    for path in ["/livez", "/health?serializable=true", "/readyz?exclude=disk", "/health?exclude=disk"] {
        assert_eq!(page(member, path).0, 200, "{path}");
    }
    let report: serde_json::Value = serde_json::from_str(&page(member, "/mainstay/status").1).expect("JSON");
    assert!(
        report["disk"]["hung"] == true && report["disk"]["stalled_seconds"].as_f64() > Some(7.0),
        "{report}"
    );
    assert!(metric(member, "mainstay_disk_stalled_seconds") > 7.0);
    assert_eq!(cluster.ctl_on(i, &["endpoint", "health", "--command-timeout=1s"]).code, 1);
    cluster.ctl_on(i, &["endpoint", "status"]).ok();
}

fn expect_recovery(cluster: &Cluster, i: usize) {
    let member = cluster.member(i);
    cluster.until("the recovery is logged", |_| member.log().contains("the disk responds again"));
    let (code, checks) = page(member, "/readyz?verbose");
    assert!(code == 200 && !checks.contains("disk"), "{checks}");
    assert_eq!(metric(member, r#"etcd_server_healthcheck{name="disk",type="readyz"}"#), 1.0);
    cluster.ctl_on(i, &["endpoint", "health"]).ok();
}

fn set_directories(cluster: &mut Cluster, i: usize, data: &Path, wal: &Path) {
    let mut flags = cluster.flags(i);
    flags.extend([format!("--data-dir={}", data.display()), format!("--wal-dir={}", wal.display())]);
    cluster.member_mut(i).set_flags(flags);
}

/// Members with a hung disk passed every probe, so a rolling restart could stop all writes.
#[test]
fn a_member_whose_wal_or_database_hangs_is_not_ready() {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let Some(disk) = Disk::mount(scratch.path()) else { return };
    let ours = ours();
    let mut cluster = Cluster::place(&[&ours, &ours, &ours], scratch.path(), &["--flight-recorder=false"]);
    set_directories(&mut cluster, 0, &scratch.path().join("data"), &disk.0.join("wal"));
    set_directories(&mut cluster, 1, &disk.0.join("data"), &scratch.path().join("wal"));
    cluster.launch();
    lead(&cluster, 2);
    cluster.ctl(&["endpoint", "health"]).ok();

    let frozen = disk.freeze();
    let first_check = cluster.ctl_on(0, &["endpoint", "health", "--command-timeout=2s"]);
    assert_eq!(first_check.code, 1, "upstream notices it on an idle cluster");
    cluster.ctl_on(2, &["put", "k", "v"]).ok();
    for i in [0, 1] {
        expect_hang(&cluster, i);
        cluster.ctl_on(i, &["put", "k", "still served"]).ok();
    }
    assert_eq!(page(cluster.member(2), "/readyz").0, 200);
    drop(frozen);
    expect_recovery(&cluster, 0);
    expect_recovery(&cluster, 1);
    cluster.agree();
}

/// A sole member synced on the thread that enforces timeouts, so clients without a deadline waited forever.
#[test]
fn requests_to_a_sole_member_time_out_while_its_disk_hangs() {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let Some(disk) = Disk::mount(scratch.path()) else { return };
    let mut cluster = Cluster::place(&[&ours()], scratch.path(), &[]);
    set_directories(&mut cluster, 0, &disk.0.join("data"), &disk.0.join("wal"));
    cluster.launch();
    let member = cluster.member(0);
    let frozen = block(async {
        let link = Link::new(&member.client_url());
        let id = link.call(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.expect("it grants").id;
        let frozen = disk.freeze();
        let put = link.call(pb::PutRequest { key: "k".into(), ..pb::PutRequest::default() });
        let behind_the_put = async {
            let start = Instant::now();
            while metric(member, "etcd_server_proposals_pending") == 0.0 {
                assert!(start.elapsed() < STALL, "the put is not pending");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            assert!(
                link.call(pb::LeaseTimeToLiveRequest { id, keys: false }).await.expect("it is served").ttl
                    > 0
            );
            link.call(pb::LeaseRevokeRequest { id }).await
        };
        let (put, revoke) = tokio::join!(put, behind_the_put);
        for error in [put.unwrap_err(), revoke.unwrap_err()] {
            assert_eq!(error.message(), "etcdserver: request timed out");
        }
        frozen
    });
    assert_eq!(metric(member, "etcd_server_proposals_failed_total"), 2.0);
    expect_hang(&cluster, 0);
    drop(frozen);
    expect_recovery(&cluster, 0);

    // Two threads have written the WAL, which is only valid if they kept the order.
    cluster.ctl(&["put", "k", "last"]).ok();
    cluster.member_mut(0).kill();
    cluster.member_mut(0).start_again();
    assert_eq!(cluster.ctl(&["get", "k"]).ok(), "k\nlast\n");
}
