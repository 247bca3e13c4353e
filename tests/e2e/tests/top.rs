//! `etcdctl top` against real clusters, and the flight recorder.

mod recorder;
mod terminal;

use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use e2e::rpc::{Link, runtime};
use harness::{Beside, Cluster, Member, Options, Output, go_release, ours};
use serde_json::Value;

/// It would set the window's title.
const HOSTILE_KEY: &[u8] = b"/\x1b]0;<b>\x07/\xff\xe6\x97\xa5\xe6\x9c\xac/key";
const HOSTILE_PREFIX_ESCAPED: &str = r"/\x1b]0;<b>\a/\xff日本/";

/// Polls until there is a result. The error of the last attempt explains a timeout.
fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(result) => return result,
            Err(why) => assert!(start.elapsed() < Duration::from_secs(30), "timed out: {why}"),
        }
        std::thread::sleep(Duration::from_millis(30));
    }
}

fn single_member(flags: &[&str]) -> (tempfile::TempDir, Member) {
    let dir = tempfile::tempdir().unwrap();
    let options =
        Options { flags: flags.iter().map(|flag| (*flag).to_owned()).collect(), ..Options::default() };
    let member = Member::start(&ours(), &dir.path().join("m"), options);
    (dir, member)
}

fn ctl(member: &Member, arguments: &[&str]) -> Output {
    harness::run(&ours().etcdctl, &[&["--endpoints", &member.endpoint()], arguments].concat())
}

fn top(member: &Member, flags: &[&str]) -> Output {
    ctl(member, &[&["top", "--interval=200ms"], flags].concat())
}

fn put_at(url: &str, key: &[u8], times: usize) {
    runtime().block_on(async {
        let link = Link::new(url);
        for _ in 0..times {
            let request =
                pb::PutRequest { key: key.to_vec().into(), value: "v".into(), ..Default::default() };
            link.call(request).await.unwrap();
        }
    });
}

fn put(member: &Member, key: &[u8], times: usize) {
    put_at(&member.client_url(), key, times);
}

#[test]
fn one_endpoint_shows_the_whole_cluster_and_a_member_that_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&[&ours(); 3], dir.path(), &[]);
    put(cluster.member(0), HOSTILE_KEY, 1);
    let url = cluster.member(1).client_url();
    let load = Beside::start("writes", move |stop| {
        while !stop.load(std::sync::atomic::Ordering::Relaxed) {
            put_at(&url, b"/busy/jobs/1", 5);
        }
    });
    eventually(|| {
        let json: Value = serde_json::from_str(&top(cluster.member(0), &["-w", "json"]).ok()).unwrap();
        let rows = |name: &str| json[name].as_array().unwrap().iter();
        let is_busy = |row: &&Value| row["writes_per_second"].as_f64() > Some(0.0);
        let is_shown = rows("members").filter(|member| member["state"] == "ok").count() == 3
            && rows("prefixes")
                .find(is_busy)
                .is_some_and(|row| row["prefix"] == "/busy/jobs/" && row["keys"] == 1)
            && rows("clients").find(is_busy).is_some_and(|row| row["top_prefix"] == "/busy/jobs/");
        is_shown.then_some(()).ok_or(json.to_string())
    });
    load.end();

    cluster.member_mut(1).kill();
    cluster.member_mut(2).kill();
    let text = top(cluster.member(0), &[]).ok();
    assert!(text.starts_with("1 of 3 members") && text.contains("m1, m2: unreachable ("), "{text}");
    assert!(text.contains(HOSTILE_PREFIX_ESCAPED) && !text.contains('\x1b'), "{text}");
    let largest = top(cluster.member(0), &["--view=prefixes", "--sort=prefix", "--rows=1"]).ok();
    assert_eq!(largest.lines().skip_while(|line| !line.ends_with("PREFIX*")).count(), 2, "{largest}");
    let nobody = top(cluster.member(1), &[]);
    assert!(nobody.code == 2 && nobody.stdout.contains("refused"), "{nobody:?}");
    for flag in ["--view=pods", "--sort=size", "--interval=0"] {
        assert_eq!(top(cluster.member(0), &[flag]).code, 128, "{flag}");
    }
}

#[test]
fn usage_needs_the_root_role() {
    let (_dir, member) = single_member(&["--bcrypt-cost=4"]);
    for command in
        [&["user", "add", "root:secret"][..], &["user", "add", "alice:secret"], &["auth", "enable"]]
    {
        ctl(&member, command).ok();
    }
    for (flags, reason) in [(&[][..], "use --user"), (&["--user=alice:secret"], "usage needs the root role")]
    {
        let denied = top(&member, flags);
        assert!(denied.code == 1 && denied.stdout.contains(reason), "{denied:?}");
    }
    assert!(top(&member, &["--user=root:secret", "--view=clients"]).ok().contains("root@127.0.0.1"));
}

#[test]
fn an_upstream_member_shows_its_status_only() {
    let Some(upstream) = go_release("3.5") else { return };
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(&upstream, &dir.path().join("m"), Options::default());
    let shown = top(&member, &[]);
    assert!(shown.code == 1 && shown.stdout.contains("do not report usage"), "{shown:?}");
    assert!(shown.stdout.contains("unsupported  leader"), "{shown:?}");
}

#[test]
fn a_peer_port_and_a_login_without_a_member_are_explained() {
    let (_dir, mut member) = single_member(&[]);
    let peer =
        harness::run(&ours().etcdctl, &["top", "--endpoints", &member.peer_url(), "--command-timeout=2s"]);
    assert!(peer.code == 2 && peer.stdout.contains("peer port"), "{peer:?}");
    member.kill();
    let login = top(&member, &["--user=root:pw", "--dial-timeout=200ms"]);
    assert!(login.code == 2 && login.stderr.contains("no quorum to log in"), "{login:?}");
}
