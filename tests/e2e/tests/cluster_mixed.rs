//! Clusters of Go's members and ours: any mix serves, and members change sides one at a time on their directories,
//! under load.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use api::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, RangeRequest};
use e2e::raw::Raw;
use e2e::rpc::{Link, runtime};
use harness::{Beside, Binaries, Cluster, Options, PATIENCE, go_release, ours, run};

/// Time between two writes of the load.
const PACE: Duration = Duration::from_millis(20);

/// The number of an acknowledged write, and its revision.
type Write = (u64, i64);

/// Keeps writing through any member that is up, and remembers what was acknowledged.
struct Load {
    /// Number of the last write that was acknowledged.
    acknowledged: Arc<AtomicU64>,
    work: Beside<(Vec<Write>, u64)>,
}

impl Load {
    fn start(etcdctl: &Path, endpoints: String) -> Load {
        let acknowledged = Arc::new(AtomicU64::new(0));
        let (last, etcdctl) = (acknowledged.clone(), etcdctl.to_path_buf());
        let work = Beside::start("the load", move |ends| {
            let (mut number, mut writes, mut failed) = (0u64, Vec::new(), 0);
            while !ends.load(Ordering::Acquire) {
                number += 1;
                let (key, value) = (key_of(number), number.to_string());
                let all = format!("--endpoints={endpoints}");
                let put = run(&etcdctl, &[&all, "--command-timeout=10s", "put", &key, &value, "-w", "json"]);
                if put.code == 0 {
                    let answer: serde_json::Value = serde_json::from_str(&put.stdout).expect("it is JSON");
                    writes.push((number, answer["header"]["revision"].as_i64().expect("it has a revision")));
                    last.store(number, Ordering::Release);
                } else {
                    failed += 1;
                }
                std::thread::sleep(PACE);
            }
            (writes, failed)
        });
        Load { acknowledged, work }
    }

    /// Ends it. Returns the acknowledged writes, and how many others failed.
    fn stop(self) -> (Vec<Write>, u64) {
        self.work.end()
    }
}

/// The load writes to the same few keys again and again.
fn key_of(number: u64) -> String {
    format!("/load/{}", number % 50)
}

/// Every acknowledged write is found at its revision.
fn all_are_there(cluster: &Cluster, writes: &[Write]) {
    runtime().block_on(async {
        let link = Link::new(&cluster.member(0).client_url());
        for &(number, revision) in writes {
            let read = RangeRequest { key: key_of(number).into(), revision, ..RangeRequest::default() };
            let kvs = link.call(read).await.expect("nothing was compacted").kvs;
            let found = kvs.first().map(|kv| (&kv.value[..], kv.mod_revision));
            let written = number.to_string();
            assert_eq!(found, Some((written.as_bytes(), revision)), "write {number}, which was acknowledged");
        }
    });
}

/// Every member, reading and writing through every other.
fn everybody_serves(cluster: &Cluster, round: &str) {
    for i in 0..cluster.len() {
        cluster.ctl_on(i, &["put", &format!("/{round}/{i}"), &format!("{round} {i}")]).ok();
        for j in 0..cluster.len() {
            let read = cluster.ctl_on(j, &["get", &format!("/{round}/{i}"), "--print-value-only"]).ok();
            assert_eq!(read.trim(), format!("{round} {i}"), "{round}: written through {i}, read through {j}");
        }
    }
    let granted = cluster.ctl_on(0, &["lease", "grant", "600"]).ok();
    let lease = granted.split(' ').nth(1).expect("the id is the second word").to_string();
    for i in 0..cluster.len() {
        let renewed = cluster.ctl_on(i, &["lease", "keep-alive", "--once", &lease]).ok();
        assert!(renewed.contains("TTL(600)"), "{round}: through {i}: {renewed}");
        let left = cluster.ctl_on(i, &["lease", "timetolive", &lease]).ok();
        assert!(left.contains("granted with TTL(600s)"), "{round}: through {i}: {left}");
    }
    cluster.agree();
}

/// Every member leads once, and every one is killed once.
fn all_lead_and_die(cluster: &mut Cluster, round: &str) {
    for i in 0..cluster.len() {
        let leader = cluster.leader();
        if leader != i {
            let id = format!("{:x}", cluster.id(i));
            cluster.retry(&["move-leader", &id]);
        }
        assert_eq!(cluster.leader(), i, "{round}");
        everybody_serves(cluster, &format!("{round}/{i}"));
        cluster.member_mut(i).kill();
        cluster.leader();
        for n in 0..20 {
            cluster.retry(&["put", &format!("/{round}/away/{i}/{n}"), "x"]);
        }
        cluster.member_mut(i).start_again();
        cluster.agree();
    }
}

fn mixed(releases: &[&Binaries]) {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let mut cluster = Cluster::start(releases, scratch.path(), &[]);
    everybody_serves(&cluster, "first");
    all_lead_and_die(&mut cluster, "mix");
}

#[test]
fn two_of_go_3_7_and_one_of_ours() {
    let Some(go) = go_release("3.7") else { return };
    mixed(&[&go, &ours(), &go]);
}

#[test]
fn one_of_go_3_7_and_two_of_ours() {
    let Some(go) = go_release("3.7") else { return };
    mixed(&[&go, &ours(), &ours()]);
}

/// Three Go members become ours one at a time, and then Go members of the patch `next`, on their directories and under
/// load.
fn swap(go: &Binaries, next: &Binaries, our_flags: &[&str]) {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let mut cluster = Cluster::start(&[go, go, go], scratch.path(), &[]);
    let ours = ours();
    everybody_serves(&cluster, "before");
    let load = Load::start(&go.etcdctl, cluster.endpoints());
    // The leader settles for 3.0 until it has heard from all members.
    cluster.until("the members agree on a version", |cluster| {
        let version = version_of(cluster, 0);
        version.contains("\"3.") && !version.contains("\"3.0.")
    });
    let version = version_of(&cluster, 0);
    for to_ours in [true, false] {
        for i in 0..3 {
            // Some members are stopped in order, others are killed.
            if i == 1 {
                cluster.member_mut(i).kill();
            } else {
                cluster.member_mut(i).stop();
            }
            let mut flags = cluster.flags(i);
            if to_ours {
                flags.extend(our_flags.iter().map(ToString::to_string));
            }
            let binaries = if to_ours { &ours } else { next };
            cluster.member_mut(i).swap(binaries, Options { flags, ..Options::default() });
            cluster.member_mut(i).start_again();
            let began = Instant::now();
            cluster.until("the member is back in step", |cluster| {
                let applied = |j| cluster.field(j, "RaftAppliedIndex");
                let leader = cluster.leader();
                applied(i) >= applied(leader).map(|index| index.saturating_sub(20))
            });
            println!("{}: member {i} is {} again after {:?}", go.label, binaries.label, began.elapsed());
            assert_eq!(version_of(&cluster, i), version, "no version is skipped or raised");
            // The load goes on meanwhile.
            let (from, began) = (load.acknowledged.load(Ordering::Acquire), Instant::now());
            while load.acknowledged.load(Ordering::Acquire) < from + 20 {
                assert!(began.elapsed() < PATIENCE, "no write is acknowledged any more");
                std::thread::sleep(PACE);
            }
            // A different member leads each time.
            let id = format!("{:x}", cluster.id(i));
            if cluster.leader() != i {
                cluster.retry(&["move-leader", &id]);
            }
        }
    }
    let (writes, failed) = load.stop();
    let (hash, revision) = cluster.agree();
    println!("{}: {} writes, {failed} failed, hash {hash} at {revision} on all", go.label, writes.len());
    assert!(writes.len() > 100, "hardly any load");
    all_are_there(&cluster, &writes);
    let newest = (0..50).filter_map(|n| {
        let read = cluster.ctl(&["get", &format!("/load/{n}"), "--print-value-only"]).ok();
        read.trim().parse::<u64>().ok()
    });
    assert!(newest.max() >= writes.last().map(|write| write.0), "the newest value is an older one");
    everybody_serves(&cluster, "after");
}

/// `etcd3` of Node sends an empty `range_end` with each deletion of a single key. Found in the log, Go's members of 3.5
/// and 3.6 took it for a deletion of all keys from this one on.
#[test]
fn members_of_3_6_delete_one_key_at_an_empty_range_end() {
    let Some(go) = go_release("3.6") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let mut cluster = Cluster::place(&[&go, &ours(), &go], scratch.path(), &[]);
    let mut flags = cluster.flags(1);
    flags.push("--emulated-version=3.6".to_owned());
    cluster.member_mut(1).set_flags(flags);
    cluster.launch();
    for key in ["a", "b", "c"] {
        cluster.retry(&["put", key, "x"]);
    }
    let mut client = Raw::open(&cluster.member(1).endpoint());
    let answer = client.call(1, "/etcdserverpb.KV/DeleteRange", b"\x0a\x01a\x12\x00");
    assert!(answer.is_some(), "the deletion is answered");
    cluster.agree();
    for i in 0..cluster.len() {
        let keys = cluster.ctl_on(i, &["get", "a", "z", "--keys-only", "--consistency=s"]).ok();
        assert_eq!(keys.split_whitespace().collect::<Vec<_>>(), ["b", "c"], "member {i}");
    }
}

/// Members of 3.6 end, and again at each start, when they find a field with a wrong wire type in the log.
#[test]
fn members_of_3_6_survive_odd_requests_to_ours() {
    let Some(go) = go_release("3.6") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let mut cluster = Cluster::place(&[&go, &ours(), &go], scratch.path(), &[]);
    let mut flags = cluster.flags(1);
    flags.push("--emulated-version=3.6".to_owned());
    cluster.member_mut(1).set_flags(flags);
    cluster.launch();
    cluster.retry(&["put", "a", "x"]);
    let mut client = Raw::open(&cluster.member(1).endpoint());
    let requests: [(&str, &[u8]); 5] = [
        ("/etcdserverpb.KV/Compact", b"\x08\x02\x12\x01x"),
        ("/etcdserverpb.Lease/LeaseGrant", b"\x08\x3c\x10\x07\x0a\x01x"),
        ("/etcdserverpb.Lease/LeaseRevoke", b"\x08\x07\x0a\x01x"),
        ("/etcdserverpb.Auth/RoleAdd", b"\x0a\x01r\x08\x01"),
        ("/etcdserverpb.Maintenance/Alarm", b"\x0a\x01x"),
    ];
    for (stream, (path, body)) in (1..).step_by(2).zip(requests) {
        assert!(client.call(stream, path, body).is_some(), "{path} is answered");
    }
    everybody_serves(&cluster, "odd");
}

/// The cluster version as a member shows it.
fn version_of(cluster: &Cluster, i: usize) -> String {
    let (_, body) = cluster.member(i).http("/version").expect("a member that serves says its version");
    let at = body.find("\"etcdcluster\":").expect("it says the cluster's too");
    body[at..].chars().take(22).collect()
}

#[test]
fn members_of_a_superseded_3_7_change_to_ours_and_then_to_the_newest_patch() {
    let (Some(go), Some(next)) = (go_release("3.7.4"), go_release("3.7")) else { return };
    swap(&go, &next, &[]);
}

#[test]
fn members_of_a_superseded_3_6_change_to_ours_and_then_to_the_newest_patch() {
    let (Some(go), Some(next)) = (go_release("3.6.17"), go_release("3.6")) else { return };
    swap(&go, &next, &["--emulated-version=3.6"]);
}

#[test]
fn three_members_of_3_7_change_to_ours_and_back_under_load() {
    let Some(go) = go_release("3.7") else { return };
    swap(&go, &go, &[]);
}

#[test]
fn three_members_of_3_6_change_to_ours_and_back_under_load() {
    let Some(go) = go_release("3.6") else { return };
    swap(&go, &go, &["--emulated-version=3.6"]);
}

#[test]
fn three_members_of_3_5_change_to_ours_and_back_under_load() {
    let Some(go) = go_release("3.5.37") else { return };
    swap(&go, &go, &["--emulated-version=3.5"]);
}

/// Snapshots in both directions: a member that joins late gets one from a leader of the other kind.
fn joins_by_snapshot(cluster_of: &Binaries, joiner: &Binaries, flags: &[&str]) {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let mut cluster = Cluster::start(&[cluster_of], scratch.path(), flags);
    for n in 0..300 {
        cluster.ctl(&["put", &format!("/k/{}", n % 60), &format!("{n} {}", "y".repeat(500))]).ok();
    }
    let granted = cluster.ctl(&["lease", "grant", "600"]).ok();
    let lease = granted.split(' ').nth(1).expect("the id is the second word").to_string();
    cluster.ctl(&["put", "/leased", "x", &format!("--lease={lease}")]).ok();
    cluster.ctl(&["compaction", "150"]).ok();
    let learner = cluster.join(joiner, true);
    cluster.in_step(learner);
    let id = format!("{:x}", cluster.id(learner));
    cluster.retry(&["member", "promote", &id]);
    cluster.member_mut(learner).wait_until_ready();
    everybody_serves(&cluster, "two");
    cluster.retry(&["move-leader", &id]);
    assert_eq!(cluster.leader(), learner);
    everybody_serves(&cluster, "led by the new one");
    let keys = cluster.ctl_on(learner, &["lease", "timetolive", &lease, "--keys"]).ok();
    assert!(keys.contains("/leased"), "{keys}");
    // Files do not tell: with so small a log, members save snapshots of their own.
    assert!(cluster.member(learner).log().contains("applied snapshot"), "it got no snapshot");
    let back = format!("{:x}", cluster.id(0));
    cluster.retry(&["move-leader", &back]);
    cluster.agree();
}

/// A small log, so that a joiner needs a snapshot. 3.5 knows the second flag by its old name.
const SMALL_LOG: &[&str] = &["--snapshot-count=50", "--snapshot-catchup-entries=10"];

#[test]
fn our_learner_joins_go_by_snapshot_is_promoted_and_leads() {
    let Some(go) = go_release("3.7") else { return };
    joins_by_snapshot(&go, &ours(), SMALL_LOG);
}

#[test]
fn gos_learner_joins_ours_by_snapshot_is_promoted_and_leads() {
    let Some(go) = go_release("3.7") else { return };
    joins_by_snapshot(&ours(), &go, SMALL_LOG);
}

/// Operators' tests set small values to force a snapshot. The raft log was only compacted every 100 entries.
#[test]
fn a_small_snapshot_count_forces_a_snapshot_as_upstream() {
    for binaries in [Some(ours()), go_release("3.7")].into_iter().flatten() {
        let scratch = tempfile::tempdir().expect("scratch is writable");
        let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=10"];
        let mut cluster = Cluster::start(&[&binaries; 3], scratch.path(), &flags);
        let leader = cluster.leader();
        let follower = (leader + 1) % 3;
        cluster.member_mut(follower).kill();
        for nth in 0..30 {
            cluster.ctl_on(leader, &["put", &format!("k{nth}"), "v"]).ok();
        }
        cluster.member_mut(follower).start_again();
        cluster.agree();
        cluster.until(&format!("{} sends a snapshot", binaries.label), |cluster| {
            (0..3).any(|i| cluster.member(i).log().contains("\"sent database snapshot\""))
        });
        assert!(cluster.member(follower).log().contains("applied snapshot"), "{}", binaries.label);
    }
}

/// An upstream leader that lagged behind large writes reported half of the leases that a follower had just granted as expired.
#[test]
fn a_new_lease_exists_although_an_upstream_leader_has_not_applied_it() {
    let Some(go) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(&[&go, &ours(), &ours()], scratch.path(), &[]);
    cluster.retry(&["move-leader", &format!("{:x}", cluster.id(0))]);
    runtime().block_on(async {
        let link = Link::new(&cluster.member(1).client_url());
        let seconds_left = async |id| {
            let (renewed, asked) =
                tokio::join!(link.renew(id), link.call(LeaseTimeToLiveRequest { id, keys: false }));
            Some((renewed.ok()?, asked.ok()?.ttl))
        };
        let grant = async || link.call(LeaseGrantRequest { id: 0, ttl: 600 }).await.map(|granted| granted.id);
        let id = grant().await.unwrap();
        link.call(LeaseRevokeRequest { id }).await.unwrap();
        assert_eq!(seconds_left(id).await, Some((0, -1)));
        let mut writes = tokio::task::JoinSet::new();
        for link in (0..15).map(|i| Link::new(&cluster.member(i % 3).client_url())) {
            writes.spawn(async move {
                for _ in 0..12 {
                    let _only_load = link.call(crate::serving::put("large", 1_400_000)).await;
                }
            });
        }
        let (deadline, mut checked) = (Instant::now() + 2 * PATIENCE, 0);
        while checked < 40 {
            assert!(Instant::now() < deadline, "only {checked} leases were checked");
            let Ok(id) = grant().await else { continue };
            let started = Instant::now();
            // A follower that lags by a second trusts the leader, so slower results prove nothing.
            if let Some((renewed, left)) = seconds_left(id).await
                && started.elapsed() < Duration::from_secs(1)
            {
                assert!(renewed == 600 && left > 0, "{renewed} {left}");
                checked += 1;
            } else {
                // Without large writes, the leader itself is right.
                while writes.join_next().await.is_some() {}
                cluster.agree();
            }
        }
    });
}
