//! An entry that takes long to apply stops no heartbeat.

use std::fmt::Write;
use std::path::Path;
use std::time::Instant;

use harness::{Binaries, Cluster, ours, run_with_input};

const KEYS: usize = 400_000;
const PER_TXN: usize = 20_000;

/// Puts many keys with a common prefix, [`PER_TXN`] in each transaction.
fn fill(etcdctl: &Path, endpoint: &str) {
    let endpoint = format!("--endpoints={endpoint}");
    for first in (0..KEYS).step_by(PER_TXN) {
        let mut script = String::from("\n");
        for key in first..first + PER_TXN {
            let _ = writeln!(script, "put /many/{key:07} x");
        }
        script.push_str("\n\n");
        let arguments = [endpoint.as_str(), "--command-timeout=30s", "txn"];
        // An election may come between.
        let is_done = (0..3).any(|_| run_with_input(etcdctl, &arguments, &script).code == 0);
        assert!(is_done, "the keys from {first} on are not taken");
    }
}

/// Puts many keys and deletes them. Returns whether no member saw an election meanwhile.
fn is_calm(cluster: &Cluster, etcdctl: &Path) -> bool {
    fill(etcdctl, &cluster.member(cluster.leader()).endpoint());
    let leader = cluster.leader();
    let term = cluster.field(leader, "RaftTerm");
    let from = Instant::now();
    let deleted = cluster.ctl_on(leader, &["del", "/many/", "--prefix", "--command-timeout=60s"]);
    println!("{KEYS} keys deleted in {:?}: {}", from.elapsed(), deleted.stderr);
    // An election may fail the request.
    if deleted.code == 0 {
        assert_eq!(deleted.stdout.trim(), KEYS.to_string());
    }
    cluster.agree();
    cluster.leader() == leader && (0..3).all(|i| cluster.field(i, "RaftTerm") == term)
}

/// As in etcd, a deletion of a million keys is applied in one piece. If raft waited for it, the
/// leader would send no heartbeats for that time, and an election would follow, whose winner has
/// the same deletion to apply.
#[test]
fn a_large_deletion_causes_no_election() {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let ours = ours();
    let releases: [&Binaries; 3] = [&ours, &ours, &ours];
    let flags = ["--max-txn-ops=100000", "--heartbeat-interval=50", "--election-timeout=400"];
    let cluster = Cluster::start(&releases, scratch.path(), &flags);
    // With so short a time-out, a busy machine may cause an election by itself, but not each time.
    assert!((0..3).any(|_| is_calm(&cluster, &ours.etcdctl)), "each deletion causes an election");
}
