//! Auth that was turned on through Go's members, in a cluster in which ours lead, and tokens that no member knows.

use api::etcdserverpb::AlarmRequest;
use e2e::rpc::{Link, runtime};
use harness::{Cluster, go_release, ours};

const ROOT: &str = "--user=root:secret";
/// Turns auth on.
const RIGHTS: [&[&str]; 3] =
    [&["user", "add", "root:secret"], &["user", "grant-role", "root", "root"], &["auth", "enable"]];

/// When a leader of ours ends an expired lease, its request must carry root's identity. Otherwise, with auth
/// on, every member refuses to revoke a lease that has keys, and the lease never ends.
#[test]
fn leases_end_under_a_leader_of_ours() {
    let Some(go) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let mut cluster = Cluster::start(&[&go, &ours(), &go], scratch.path(), &[]);
    let leader = cluster.leader();
    let id = cluster.id(1);
    if leader != 1 {
        cluster.ctl_on(leader, &["move-leader", &format!("{id:x}")]).ok();
    }
    // A member of Go's that does not know yet who leads drops what it is asked to change.
    assert_eq!(cluster.leader(), 1);
    for arguments in RIGHTS {
        cluster.ctl_on(0, arguments).ok();
    }
    let a_lease_ends = |cluster: &Cluster, key: &str| {
        let granted = cluster.ctl_on(0, &[ROOT, "lease", "grant", "6"]).ok();
        let lease = granted.split(' ').nth(1).expect("the id is the second word");
        cluster.ctl_on(0, &[ROOT, "put", key, "v", &format!("--lease={lease}")]).ok();
        cluster.until("the lease ends", |cluster| {
            let left = cluster.ctl_on(2, &[ROOT, "get", key, "--count-only", "--write-out=fields"]).ok();
            left.contains("\"Count\" : 0")
        });
        let status = cluster.ctl_on(0, &[ROOT, "endpoint", "status", "--write-out=fields"]).ok();
        assert!(status.contains(&format!("\"Leader\" : {id}\n")), "it is ours that leads: {status}");
    };
    a_lease_ends(&cluster, "first");
    // After a restart it knows this only from its log and its database.
    cluster.member_mut(1).kill();
    cluster.member_mut(1).start_again();
    cluster.until("ours leads again", |cluster| {
        let knows = |i: usize| {
            let status = cluster.ctl_on(i, &[ROOT, "endpoint", "status", "--write-out=fields"]);
            status.stdout.contains(&format!("\"Leader\" : {id}\n"))
        };
        let hands_over = |i: usize| cluster.ctl_on(i, &[ROOT, "move-leader", &format!("{id:x}")]).code == 0;
        // It may have won the election by itself, and then nobody is left who could hand over to it.
        (knows(1) || hands_over(0) || hands_over(2)) && (0..3).all(knows)
    });
    a_lease_ends(&cluster, "second");
}

/// After a restore from a backup the log begins anew. Clients with tokens from before, whose entries it did not have
/// yet, waited until they gave up, and were never told to log in again.
#[test]
fn a_token_from_before_a_restore_is_refused_at_once() {
    let (ours, scratch) = (ours(), tempfile::tempdir().expect("scratch is writable"));
    let cluster = Cluster::start(&[&ours, &ours, &ours], scratch.path(), &["--bcrypt-cost=4"]);
    for arguments in RIGHTS {
        cluster.ctl_on(0, arguments).ok();
    }
    let old = ["--auth-jwt-token=QwErTyUiOpAsDfGh.999999999", "--command-timeout=3s", "get", "a"];
    for i in 0..cluster.len() {
        let output = cluster.ctl_on(i, &old);
        assert!(output.stderr.contains("etcdserver: invalid auth token"), "{i}: {output:?}");
    }
}

/// Members of 3.5 check no permissions while an alarm is on. What a user without any right deleted through ours was
/// gone there, and still there on ours.
#[test]
fn members_of_3_5_delete_nothing_under_an_alarm_that_ours_keep() {
    let Some(go) = go_release("3.5.37") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let mut cluster = Cluster::place(&[&go, &ours(), &go], scratch.path(), &[]);
    let mut flags = cluster.flags(1);
    flags.push("--emulated-version=3.5".to_owned());
    cluster.member_mut(1).set_flags(flags);
    cluster.launch();
    cluster.until("the version is decided", |cluster| {
        let version = cluster.member(1).http("/version");
        version.is_some_and(|(_, body)| body.contains("\"etcdcluster\":\"3.5.0\""))
    });
    cluster.ctl_on(0, &["put", "kept", "v"]).ok();
    let alarm = AlarmRequest { action: 1, member_id: 1, alarm: 1 };
    runtime().block_on(async {
        let link = Link::new(&cluster.member(1).client_url());
        link.call(alarm).await.expect("an alarm can be raised");
    });
    cluster.ctl_on(0, &["user", "add", "guest:guest"]).ok();
    for arguments in RIGHTS {
        cluster.ctl_on(0, arguments).ok();
    }
    let tries: [&[&str]; 2] = [&["del", "kept"], &["role", "add", "mine"]];
    for arguments in tries {
        let mut all = vec!["--user=guest:guest"];
        all.extend(arguments);
        let output = cluster.ctl_on(1, &all);
        assert!(output.stderr.contains("etcdserver: permission denied"), "{output:?}");
    }
    for i in 0..cluster.len() {
        let kept = cluster.ctl_on(i, &[ROOT, "get", "kept", "--print-value-only"]).ok();
        assert_eq!(kept.trim(), "v", "member {i}");
        let roles = cluster.ctl_on(i, &[ROOT, "role", "list"]).ok();
        assert!(!roles.contains("mine"), "member {i}: {roles}");
    }
}
