//! Lagging watchers, memory pressure, limits and the audit log.

use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;

use api::etcdserverpb as pb;
use e2e::rpc::{Link, runtime};
use e2e::small_disk::{FileSystem, Small};
use harness::{Beside, Killed, ours};
use prost::Message;

use super::fixture::{Fixture, eventually};
use super::skip;
use crate::serving::{pipeline, with_memory};

pub(crate) fn lagging_watcher() {
    let mut fixture = Fixture::start(1, &[]);
    // Nobody reads its output, so the client stops reading events.
    let mut watch = Command::new(ours().etcdctl);
    watch.args(["--endpoints", &fixture.members[0].endpoint(), "watch", "--prefix", "bulk/"]);
    let mut client = Some(Killed(watch.stdout(Stdio::piped()).spawn().expect("etcdctl starts")));
    eventually(|| {
        let (_, usage) = fixture.members[0].http(::usage::report::PATH).unwrap_or_default();
        assert!(fixture.fill(0, [0; 100], 100_000));
        let report: ::usage::report::Report = serde_json::from_str(&usage).expect("JSON");
        report.watchers.iter().any(|watcher| watcher.lag > 0).then_some(()).ok_or(usage)
    });
    assert!(fixture.doctor().find("watcher-lag").is_none(), "a small lag is no finding");
    assert!(fixture.fill(0, [0; 1000], 1));
    let finding = fixture.finding("watcher-lag").about("m0").explains("on \"bulk/\" is");
    fixture.resolve_with(&finding, 0, |_| drop(client.take()));
}

pub(crate) fn memory_pressure() {
    let scratch = tempfile::tempdir().unwrap();
    let Some(binaries) = with_memory(256, scratch.path()) else { return skip(&["memory"]) };
    let mut fixture = Fixture::place(&binaries, 1, None).launch_all(&[]);
    assert!(fixture.fill(0, [0], 1_000_000));
    let list = pb::RangeRequest { key: "bulk/".into(), range_end: "bulk0".into(), ..Default::default() };
    let (endpoint, list) = (fixture.members[0].endpoint(), e2e::raw::message(&list.encode_to_vec()));
    let leave_unread = |calls| pipeline(&endpoint, "KV/Range", calls, &list);
    for remedy in 0..2 {
        let _modest = [10; 6].map(leave_unread);
        let greedy = leave_unread(100);
        let named = format!(r#"that others need","remote-addr":"{}""#, greedy.local_address());
        crate::limits::until("the largest holder", || fixture.members[0].log().contains(&named));
        let finding = fixture.finding("memory").about("m0").says("mostly in responses");
        let mut greedy = Some(greedy);
        fixture.resolve_with(&finding, remedy, |_| match remedy {
            0 => drop(greedy.take()),
            _ => std::fs::write(scratch.path().join("etcd.meminfo"), "MemTotal: 1048576 kB\n").unwrap(),
        });
    }
}

pub(crate) fn limits() {
    let fixture = Fixture::place(&ours(), 1, None);
    let file = fixture.scratch().join("limits.yaml");
    let set = |limits: &str| std::fs::write(&file, limits).expect("scratch is writable");
    let keys = |max| format!("prefixes:\n  - name: bulk\n    prefix: bulk/\n    max-keys: {max}\n");
    set(&keys(10));
    let mut fixture = fixture.launch_all(&[&format!("--limits-file={}", file.display())]);
    assert!(fixture.fill(0, 0..8, 1));
    fixture.assert_clean();
    assert!(fixture.fill(0, 0..9, 1));
    let finding = fixture.only(&["limit", "alone"]).says("\"bulk\" (9 of 10 keys) is nearly reached");
    fixture.resolve_with(&finding, 0, |fixture| drop(fixture.ctl(0, "del --prefix bulk/")));
    assert!(!fixture.fill(0, 0..11, 1));
    let finding = fixture.only(&["limit", "alone"]).says("is reached");
    fixture.resolve_with(&finding, 1, |_| set(&keys(100)));

    set("clients:\n  - name: rate\n    requests-per-second: 20\n");
    let url = fixture.members[0].client_url();
    let mut flood = Some(Beside::start("reads", move |stop| {
        runtime().block_on(async {
            let link = Link::new(&url);
            while !stop.load(Ordering::Relaxed) {
                let _may_be_rejected =
                    link.call(pb::RangeRequest { key: "a".into(), ..Default::default() }).await;
                tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            }
        });
    }));
    let finding = fixture.only(&["limit", "alone"]).says("(20 requests per second) rejected");
    fixture.resolve_with(&finding, 0, |_| flood.take().into_iter().for_each(Beside::end));
    fixture.assert_clean();
}

pub(crate) fn limits_on_some_members() {
    let mut fixture = Fixture::place(&ours(), 3, None);
    let file = fixture.scratch().join("limits.yaml");
    std::fs::write(&file, "prefixes: [{name: a, prefix: /a/, max-keys: 100}]").expect("scratch is writable");
    let flags = [format!("--limits-file={}", file.display())];
    (0..2).for_each(|i| fixture.add_flags(i, &flags));
    let mut fixture = fixture.launch_all(&[]);
    let finding = fixture.assert_tools_agree("settings", 3).says("none on m2");
    fixture.resolve_with(&finding, 0, |fixture| fixture.restart(2, &flags));
}

pub(crate) fn dropped_audit_records() {
    let fixture = Fixture::place(&ours(), 1, None);
    let dir = fixture.scratch().join("audit");
    let Some(disk) = Small::mount(FileSystem::Tmpfs, dir.clone(), 4) else {
        return skip(&["audit-dropped"]);
    };
    disk.fill_up();
    let mut fixture = fixture.launch_all(&[&format!("--audit-log-path={}/audit.log", dir.display())]);
    let finding = fixture.only(&["audit-dropped", "alone"]).about("m0");
    fixture.resolve_with(&finding, 0, |_| disk.leave(2));
    fixture.assert_clean();
    fixture.members[0].kill();
    drop(disk);
}
