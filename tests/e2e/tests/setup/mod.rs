//! `etcdctl setup` and `etcdctl certs` with real members. The scenarios are the shell scripts in this directory.

use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/setup").join(name)
}

/// Runs a command in an empty directory and on a network of its own, with our binaries on the `PATH`.
pub(crate) fn run_isolated(arguments: &[&Path]) {
    if !Command::new("unshare").args(["--net", "true"]).output().is_ok_and(|it| it.status.success()) {
        return harness::skip("creating a network namespace requires root");
    }
    let (scratch, ours) = (tempfile::tempdir().unwrap(), harness::ours());
    let path = format!("{}:{}", ours.etcd.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("unshare");
    command.args(["--net", "bash"]).args(arguments).current_dir(&scratch).env("PATH", path);
    command.envs(harness::go_release("3.7").map(|upstream| ("UPSTREAM_ETCD", upstream.etcd)));
    let output = harness::output(&mut command, harness::BUILD_LIMIT);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stderr, output.stdout].concat()));
}

#[test]
fn a_cluster_is_restored_with_its_ca() {
    run_isolated(&[&script("restore.sh")]);
}

#[test]
fn a_site_fails_over_back_and_over_again() {
    run_isolated(&[&script("failover.sh")]);
}

#[test]
fn a_rotation_spares_clients_and_the_quorum() {
    run_isolated(&[&script("rotation.sh")]);
}

#[test]
fn a_rotation_survives_mistakes() {
    run_isolated(&[&script("rotation_mistakes.sh")]);
}

#[test]
fn a_cluster_is_set_up_and_its_ca_is_rotated() {
    run_isolated(&[&script("local.sh")]);
}

#[test]
fn a_new_host_gets_the_limits_and_addresses_that_it_needs() {
    run_isolated(&[&script("joining.sh")]);
}

#[test]
fn members_move_and_leave() {
    run_isolated(&[&script("addresses.sh")]);
}
