//! Quota, history and disk space.

use e2e::small_disk::{FileSystem, Small};
use harness::ours;

use super::fixture::{Fixture, eventually};
use super::skip;

pub(crate) const QUOTA: &str = "--quota-backend-bytes=8000000";
/// Without these, members would fix some of the problems before `doctor` sees them.
const NO_DEFRAG: &str = "--auto-defrag=false";
const NO_DISARM: &str = "--auto-disarm=false";
const VALUE_BYTES: usize = 100_000;

/// Overwrites one key until the database file has this size.
pub(crate) fn grow_history(fixture: &Fixture, bytes: u64) {
    while fixture.status(0)["dbSize"].as_u64() < Some(bytes) {
        fixture.fill(0, [0; 3], VALUE_BYTES);
        // Members write their files in batches. Without a pause the size could pass the quota unseen.
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
}

/// Writes until the NOSPACE alarm is raised.
pub(crate) fn exhaust_quota(fixture: &Fixture, key: impl Fn(usize) -> usize + Copy) {
    eventually(|| {
        fixture.fill(0, (0..100).map(key), VALUE_BYTES);
        fixture.ctl(0, "alarm list").contains("NOSPACE").then_some(()).ok_or_else(|| "an alarm".to_owned())
    });
}

/// `doctor` is given one endpoint, and all three members need to be defragmented.
pub(crate) fn quota_filled_with_history() {
    let mut fixture = Fixture::start(3, &[QUOTA, NO_DEFRAG, NO_DISARM]);
    exhaust_quota(&fixture, |_| 0);
    let finding = fixture.only(&["no-space"]).says("Discard the history");
    fixture.resolve(&finding, 0);
    fixture.assert_clean();

    // After a compaction, defragmenting is enough.
    exhaust_quota(&fixture, |_| 0);
    fixture.ctl(0, &format!("compact --physical {}", fixture.status(0)["header"]["revision"]));
    let report = fixture.report_where("no compaction", |report| {
        report.find("no-space").is_some_and(|finding| !finding.remedy.contains("compact"))
    });
    fixture.resolve(&report.findings[0], 0);
    fixture.assert_clean();
}

pub(crate) fn quota_filled_with_current_data() {
    let mut fixture = Fixture::start(1, &[QUOTA, NO_DEFRAG, NO_DISARM]);
    exhaust_quota(&fixture, |key| key);
    let finding = fixture.only(&["no-space", "alone"]).says("Raise the quota");
    let finding = finding.explains("The prefix \"bulk/\" has 100%").explains("came from 127.0.0.1 (");
    fixture.resolve(&finding, 0);
    fixture.assert_clean();

    exhaust_quota(&fixture, |key| key + 100);
    fixture.restart(0, &["--quota-backend-bytes=500000000"]);
    let finding = fixture.only(&["no-space", "alone"]).says("only the alarm is left");
    assert_eq!(finding.commands(0), [format!("{} alarm disarm", fixture.etcdctl)]);
    fixture.resolve(&finding, 0);
}

/// The status of etcd 3.5 has no quota.
pub(crate) fn uncompacted_history() {
    let mut fixture = Fixture::start(1, &[QUOTA, NO_DEFRAG, "--emulated-version=3.5"]);
    grow_history(&fixture, 6_500_000);
    let finding = fixture.only(&["quota", "alone"]);
    fixture.resolve(&finding, 0);
    grow_history(&fixture, 3_500_000);
    let finding = fixture.only(&["history", "alone"]).says("--auto-compaction-retention");
    fixture.resolve(&finding, 0);
    fixture.assert_clean();
}

pub(crate) fn fragmentation_and_growth() {
    let mut fixture = Fixture::start(1, &[NO_DEFRAG]);
    assert!(fixture.fill(0, [0; 115], 1_000_000));
    fixture.ctl(0, &format!("compact --physical {}", fixture.status(0)["header"]["revision"]));
    let finding = fixture.finding("fragmented");
    fixture.resolve(&finding, 0);

    // To doctor, the member has been running for two hours.
    fixture.etcdctl = format!("env FAKETIME_DONT_FAKE_MONOTONIC=1 faketime -f +2h {}", fixture.etcdctl);
    let finding = fixture.finding("growth");
    fixture.resolve(&finding, 0);
    assert!(fixture.fill(0, [0; 30], 1_000_000));
    assert!(fixture.doctor().find("growth").is_none(), "auto-compaction is on");
}

pub(crate) fn full_disk() {
    let fixture = Fixture::place(&ours(), 3, None);
    let Some(disk) = Small::mount(FileSystem::Tmpfs, fixture.members[1].data_dir().to_owned(), 400) else {
        return skip(&["disk-full"]);
    };
    let mut fixture = fixture.launch_all(&[]);
    disk.leave(1);
    disk.fill_up();
    let mut keys = 0..;
    eventually(|| {
        fixture.fill(0, keys.by_ref().take(30), VALUE_BYTES);
        let (_, metrics) = fixture.members[1].http("/metrics").unwrap_or_default();
        metrics.contains("\nmainstay_disk_full 1").then_some(()).ok_or_else(|| "a full disk".to_owned())
    });
    let finding = fixture.finding("disk-full").about("m1");
    fixture.resolve_with(&finding, 0, |_| disk.leave(600));
    fixture.assert_clean();
    fixture.members[1].kill();
    drop(disk);
}
