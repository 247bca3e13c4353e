//! A standby that works: its data, hashes, users and metrics, from every kind of source and repository.

use std::process::Command;

use harness::{Binaries, PATIENCE, Process, free_port, go_release, ours, output, output_with_input};

use super::{
    BUMP, CATCH_UP, PROMOTE, await_revision, everything, on, save, start_follower, start_promoted, status,
    with_standby,
};
use crate::backup::bucket::seaweed::Seaweed;
use crate::backup::writer::{Site, eventually, in_project, is_installed};

/// Follows a source through compactions, a lease and a change of users, and starts the same server on the result.
fn follow_and_promote(server: &Binaries) {
    let mut site = Site::with(server);
    site.log_of("put a first");
    let mut backup = site.service("--flush-every=100ms --hash-every=1s");
    let mut follower = start_follower(&site, "bk");
    let matched = |site: &Site| status(site)["hashes_matched"].as_u64().unwrap_or(0);
    let lease = site.ctl("lease grant 900").ok().split(' ').nth(1).expect("it prints the id").to_owned();
    for round in 1..=2 {
        site.log_of(&format!("put a {round}"));
        site.log_of(&format!("put lock {round} --lease={lease}"));
        site.log_of(&format!("compact {} --physical", 1 + 3 * round));
        site.log_of(&format!("put b{round} x"));
        let line = format!("the hash at revision {} equals the source's", 2 + 3 * round);
        follower.wait_for(&line, PATIENCE);
    }
    eventually("the status counts the hashes", || matched(&site) >= 2);
    let root = "--user=root:secret";
    site.log_of("user add root:secret");
    site.log_of("user grant-role root root");
    site.log_of("auth enable");
    backup.end(libc::SIGTERM);
    site.log_of(&format!("backup bk --once {root}"));
    eventually("the standby has the users", || status(&site)["auth_enabled"] == true);
    await_revision(&site, 8);

    let before = everything(&site, &site.member, root);
    site.member.kill();
    let report = site.ctl(PROMOTE).ok();
    assert!(
        report.ends_with(&format!("revision 8 into new; the cluster starts at revision {}\n", BUMP + 8)),
        "{report}"
    );
    assert_eq!(follower.wait(PATIENCE), 0, "systemd must not restart it");
    let promoted = start_promoted(&site, server);
    let after = everything(&site, &promoted, root);
    assert_eq!((&after["kvs"], after["header"]["revision"].as_i64()), (&before["kvs"], Some(BUMP + 8)));
    assert_ne!(after["header"]["cluster_id"], before["header"]["cluster_id"]);
    assert_ne!(on(&site, &promoted, "get a").code, 0, "authentication is enabled");
    assert!(on(&site, &promoted, &format!("get a --rev=8 {root}")).stderr.contains("compacted"));
    let ttl = on(&site, &promoted, &format!("lease timetolive {lease} {root}")).ok();
    assert!(ttl.contains("granted with TTL(900s)"), "{ttl}");
}

#[test]
fn a_promoted_standby_has_the_keys_leases_and_users_of_its_source() {
    follow_and_promote(&ours());
}

#[test]
fn the_source_and_the_new_cluster_may_run_upstream_etcd() {
    let Some(upstream) = go_release("3.6") else { return };
    follow_and_promote(&upstream);
}

#[test]
fn a_gap_is_crossed_with_the_next_snapshot() {
    let site = with_standby();
    for value in 2..6 {
        site.log_of(&format!("put a {value}"));
    }
    save(&site, "compact 5");
    assert_eq!(site.timelines().len(), 1);
    site.log_of(CATCH_UP);
    await_revision(&site, 6);
    assert!(!site.path("sb/tmp").exists());
}

/// The follower had seen the gap but not the snapshot after it, and the promotion offered only `--force`.
#[test]
fn a_promotion_crosses_a_gap_that_the_follower_still_reports() {
    let site = with_standby();
    for command in ["put a 2", "put a 3", "compact 4"] {
        site.log_of(command);
    }
    let timeline =
        std::fs::read_dir(site.path("bk")).unwrap().flatten().find(|it| it.path().is_dir()).unwrap().path();
    let files = || std::fs::read_dir(&timeline).unwrap().map(|file| file.unwrap().path());
    let before: Vec<_> = files().collect();
    site.log_of("backup bk --once");
    save(&site, "put a 4");
    let is_snapshot =
        |path: &std::path::PathBuf| path.file_name().unwrap().to_str().unwrap().starts_with("full");
    let snapshot = files().find(|path| is_snapshot(path) && !before.contains(path)).unwrap();
    std::fs::rename(&snapshot, site.path("hidden")).unwrap();
    let _follower = start_follower(&site, "bk --poll-every=1h");
    super::await_problem(&site, "changes");
    site.rejects(PROMOTE, "the repository lacks");
    std::fs::rename(site.path("hidden"), snapshot).unwrap();
    site.log_of(PROMOTE);
    assert_eq!(on(&site, &start_promoted(&site, &ours()), "get a").stdout, "a\n4\n");
}

#[test]
fn an_encrypted_backup_is_followed_in_a_real_bucket() {
    let Some(server) = is_installed("age").then(Seaweed::start).flatten() else { return };
    let site = Site::new();
    site.run("age-keygen", "-o key").ok();
    let recipient = site.run("age-keygen", "-y key").ok();
    let ctl = format!("AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret {}", ours().etcdctl.display());
    let bucket = format!("s3://backups/site --s3-endpoint={}", server.url);
    let put_and_save = |value: i64| {
        site.log_of(&format!("put a {value}"));
        let flags = format!("--endpoints={} --recipient={}", site.member.endpoint(), recipient.trim());
        site.run("env", &format!("{ctl} backup {bucket} --once {flags}")).ok();
    };
    put_and_save(2);
    let follow = format!("{ctl} standby follow {bucket} --dir=sb --poll-every=100ms");
    let without_key = site.run("env", &follow);
    assert!(without_key.code == 128 && without_key.stderr.contains("--identity FILE"), "{without_key:?}");
    let arguments: Vec<String> = format!("{follow} --identity=key").split(' ').map(str::to_owned).collect();
    let mut follower = Process::start("env".as_ref(), &arguments, &site.path("standby.log"));
    follower.wait_for("the repository is encrypted, but the standby in sb is not", PATIENCE);
    for revision in 3..6 {
        put_and_save(revision);
        await_revision(&site, revision);
    }
    drop(follower);
    put_and_save(6);
    site.run("env", &format!("{ctl} {PROMOTE}")).ok();
    let promoted = start_promoted(&site, &ours());
    assert_eq!(on(&site, &promoted, "get a --print-value-only").ok(), "6\n");
}

#[test]
fn the_lag_stays_low_while_the_source_is_idle_and_grows_without_the_backup() {
    let site = Site::new();
    site.log_of("put a 1");
    let (backup, _follower) = (site.service("--flush-every=100ms"), start_follower(&site, "bk"));
    await_revision(&site, 2);
    let first = status(&site)["time"].clone();
    eventually("the time advances", || status(&site)["time"].as_str() > first.as_str());
    drop(backup);
    eventually("the standby lags", || site.ctl("standby status --dir=sb --max-lag=1s").code == 1);
    assert!(site.ctl("standby status --dir=sb --max-lag=1d").ok().contains("State:          following"));
}

#[test]
fn promtool_accepts_the_metrics_and_each_alert_fires() {
    if !is_installed("promtool") {
        return;
    }
    let (site, port) = (with_standby(), free_port());
    let _follower = start_follower(&site, &format!("missing --metrics-addr=127.0.0.1:{port}"));
    let scrape = || site.member.http_on(port, "/metrics").map(|(_, page)| page).unwrap_or_default();
    eventually("the problem is exported", || scrape().contains("problem{kind=\"repository\"} 1\n"));
    let page = scrape();
    assert!(page.contains("\nmainstay_standby_recovery_point_revision 2\n"), "{page}");
    let linted = output_with_input(Command::new("promtool").args(["check", "metrics"]), &page, PATIENCE);
    assert!(linted.status.success(), "{linted:?}");

    let read = |path: &str| std::fs::read_to_string(in_project(path)).expect("it exists");
    let (rules, guide) = (read("deploy/prometheus/standby.rules.yaml"), read("docs/operate/standby.md"));
    for word in rules.split([' ', '{', '(', ')', '[']).filter(|word| word.starts_with("mainstay_")) {
        assert!(page.contains(&format!("# TYPE {word} ")), "{word} is not exported");
    }
    let exported =
        page.lines().filter_map(|line| line.strip_prefix("# TYPE mainstay_standby_")?.split(' ').next());
    let kinds = page.split('"').skip(1).step_by(2);
    for name in exported.chain(kinds) {
        assert!(guide.contains(&format!("`{name}`")), "docs/operate/standby.md lacks {name}");
    }
    let mut test = Command::new("promtool");
    test.args(["test", "rules", "standby.rules.test.yaml"]).current_dir(in_project("deploy/prometheus"));
    let tested = output(&mut test, PATIENCE);
    assert!(tested.status.success(), "{tested:?}");
}

#[test]
fn mistakes_are_rejected_and_change_nothing() {
    let site = with_standby();
    site.rejects("standby follow bk", "--dir is required");
    site.rejects("standby follow bk --dir=m --once", "holds files that are not a standby's");
    site.rejects("standby follow bk --dir=sb --once --timeline=other", "this standby follows timeline");
    site.rejects("standby follow bk --dir=sb2 --once --timeline=other", "has no timeline \"other\"");
    site.rejects("standby promote --dir=sb2 --data-dir=new --yes", "has no data yet");
    site.rejects("standby status --dir=bk", "is not a standby");
    site.rejects("standby status sb", "give the standby with --dir");
    save(&site, "put a 2");
    let _follower = start_follower(&site, "bk");
    await_revision(&site, 3);
    site.rejects(CATCH_UP, "is in use by another");
}
