//! One cluster under systemd from its setup to a restore, beneath a kube-apiserver and a Go client. This suite is in the
//! nightly set. It needs root, Go and micromamba.
//!
//! Reading order: `run.sh`, `scenario.sh`, `clients.sh`.

use std::process::Command;
use std::time::Duration;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/setup_life/run.sh");
const LIMIT: Duration = Duration::from_secs(3600);

#[test]
fn clients_lose_nothing_in_the_life_of_a_cluster() {
    let Some(package) = e2e::dist::made("mainstay-etcd_", ".deb") else { return };
    let probe =
        Command::new("sh").args(["-c", "unshare --net true && go version && micromamba --version"]).output();
    if !probe.is_ok_and(|it| it.status.success()) {
        return harness::skip("this test requires root, Go and micromamba");
    }
    let scratch = tempfile::tempdir().unwrap();
    let mut command = Command::new("bash");
    command.arg(SCRIPT).arg(package.parent().unwrap()).current_dir(scratch.path());
    let output = harness::output(&mut command, LIMIT);
    let log = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{log}");
    log.lines().filter(|line| line.starts_with("=== ")).for_each(harness::say);
}
