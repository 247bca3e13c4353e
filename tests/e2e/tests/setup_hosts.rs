//! `etcdctl setup` and `etcdctl certs` on three scratch machines with systemd. Each test takes minutes.

use std::path::Path;

use crate::setup::{run_isolated, script};

fn run_on_hosts(name: &str) {
    let Some(package) = e2e::dist::made("mainstay-etcd_", ".deb") else { return };
    run_isolated(&[
        &script("hosts"),
        Path::new("."),
        package.parent().unwrap(),
        Path::new("bash"),
        &script(name),
    ]);
}

#[test]
fn the_production_guide_runs_as_printed() {
    run_on_hosts("production.sh");
}

#[test]
fn the_disaster_guide_runs_as_printed_twice() {
    run_on_hosts("disaster.sh");
}

#[test]
fn a_client_loses_nothing_through_renewals_and_a_rotation() {
    run_on_hosts("lifetimes.sh");
}

#[test]
fn hosts_are_upgraded_moved_and_retired() {
    run_on_hosts("moves.sh");
}
