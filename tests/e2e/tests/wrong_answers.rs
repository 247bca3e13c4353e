//! Requests for which upstream etcd reports a success that is not true.

use e2e::process::Running;
use harness::{Cluster, Member, Options, Output, PATIENCE, Process, ours, run, run_with_input};
use tempfile::tempdir;

fn ctl(cluster: &Cluster, command: &str) -> Output {
    cluster.ctl(&command.split(' ').collect::<Vec<_>>())
}

/// A member without quorum confirmed that a client still owned a key.
#[test]
fn a_transaction_with_only_comparisons_needs_quorum() {
    let (dir, ours) = (tempdir().unwrap(), ours());
    let mut cluster = Cluster::start(&[&ours, &ours], dir.path(), &[]);
    cluster.retry(&["put", "owner", "me"]);
    let endpoint = format!("--endpoints={}", cluster.member(0).endpoint());
    let compare = || run_with_input(&ours.etcdctl, &[&endpoint, "txn"], "value(\"owner\") = \"me\"\n\n\n\n");
    cluster.until("the comparison holds", |_| compare().stdout == "SUCCESS\n");
    cluster.member_mut(1).kill();
    let output = compare();
    assert!(output.code != 0 && output.stdout.is_empty(), "{}", output.stdout);
}

/// A role kept its write access if another of its permissions started at the same key.
#[test]
fn a_permission_is_narrowed_or_the_error_names_a_remedy() {
    let (dir, ours) = (tempdir().unwrap(), ours());
    let cluster = Cluster::start(&[&ours, &ours], dir.path(), &["--bcrypt-cost=4"]);
    for command in ["user add root:p", "user add u:p", "role add r", "user grant-role u r", "auth enable"] {
        ctl(&cluster, command).ok();
    }
    let grant = |what: &str| ctl(&cluster, &format!("--user=root:p role grant-permission r {what}"));
    // The first permission of a key can be narrowed, and any can be repeated or widened.
    for what in ["readwrite /a", "read /a --prefix", "read /a", "read /a --prefix", "readwrite /a --prefix"] {
        grant(what).ok();
    }
    for what in ["read /a --prefix", "write /a --prefix"] {
        assert!(grant(what).stderr.contains("etcdctl role revoke-permission"), "{what}");
    }
    assert!(
        ctl(&cluster, "--user=u:p role grant-permission r read /a --prefix")
            .stderr
            .contains("permission denied")
    );
    ctl(&cluster, "--user=u:p put /a/x 1").ok();
    ctl(&cluster, "--user=root:p role revoke-permission r /a --prefix").ok();
    grant("read /a --prefix").ok();
    assert_eq!(ctl(&cluster, "--user=u:p get /a/x").ok(), "/a/x\n1\n");
    assert!(ctl(&cluster, "--user=u:p put /a/x 2").stderr.contains("permission denied"));
}

/// A waiter won although its key had been deleted, or created again behind those of others.
#[test]
fn a_waiter_that_has_lost_its_place_does_not_win() {
    let (dir, ours) = (tempdir().unwrap(), ours());
    let cluster = Cluster::start(&[&ours], dir.path(), &[]);
    for (command, error) in [("elect", "election: not leader"), ("lock", "mutex: session is expired")] {
        for is_recreated in [false, true] {
            let name = format!("{command}-{is_recreated}");
            ctl(&cluster, &format!("put {name}/ holder")).ok();
            let words = ["--endpoints", &cluster.endpoints(), command, &name, "true"].map(String::from);
            let mut waiter = Process::start(&ours.etcdctl, &words, &dir.path().join(&name));
            let queued =
                || ctl(&cluster, &format!("get {name}/0 {name}/g --keys-only")).ok().trim().to_owned();
            cluster.until("the waiter has a key", |_| !queued().is_empty());
            let key = queued();
            cluster.ctl(&["del", &key]).ok();
            ctl(&cluster, &format!("put {name}/successor next")).ok();
            if is_recreated {
                cluster.ctl(&["put", &key, "last"]).ok();
            }
            ctl(&cluster, &format!("del {name}/")).ok();
            assert_ne!(waiter.wait(PATIENCE), 0, "{name}");
            assert!(waiter.log().contains(error), "{}", waiter.log());
        }
    }
}

/// `5m` in revision mode silently kept 300 billion revisions.
#[test]
fn a_duration_as_the_retention_of_revision_mode_is_logged() {
    for (mode, retention, warns) in
        [("revision", "5m", true), ("revision", "5", false), ("periodic", "5m", false)]
    {
        let dir = tempdir().unwrap();
        let flags = ["--auto-compaction-mode", mode, "--auto-compaction-retention", retention];
        let log = Cluster::start(&[&ours()], dir.path(), &flags).member(0).log();
        assert_eq!(log.contains("--auto-compaction-retention is a duration"), warns, "{mode} {retention}");
    }
}

/// With `--rev`, keys lost their prefix, and overwrote unrelated keys of the destination.
#[test]
fn a_resumed_mirror_keeps_the_prefix() {
    let scratch = tempdir().unwrap();
    let [from, to] =
        ["from", "to"].map(|name| Member::start(&ours(), &scratch.path().join(name), Options::default()));
    let [source, destination] = [&from, &to].map(|member| format!("--endpoints={}", member.endpoint()));
    for (endpoint, key, value) in
        [(&destination, "limit", "unrelated"), (&source, "/shop/old", "1"), (&source, "/shop/limit", "2")]
    {
        run(&ours().etcdctl, &[endpoint, "put", key, value]).ok();
    }
    let watch = Running::start(&ours().etcdctl, &[&destination, "watch", "", "--prefix", "--rev=3"]);
    let mirror = [&source, "make-mirror", &to.endpoint(), "--prefix=/shop/", "--rev=3"];
    let _mirror = Running::start(&ours().etcdctl, &mirror);
    assert_eq!([watch.line(), watch.line(), watch.line()], ["PUT", "/shop/limit", "2"]);
}
