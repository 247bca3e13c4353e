//! The drill for two hosts and a distant arbiter, `setup/arbiter.sh`. Each test takes minutes.

use std::path::Path;
use std::process::Command;

use crate::setup::{run_isolated, script};

fn run_drill(round_trip_ms: &str) {
    let scratch = tempfile::tempdir().unwrap();
    let wire = scratch.path().join("drill-clients");
    let mut go = Command::new("go");
    go.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/go/drill")).env("CGO_ENABLED", "0");
    go.args(["build", "-trimpath", "-buildvcs=false", "-o"]).arg(&wire);
    let built = harness::output(&mut go, harness::BUILD_LIMIT);
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    run_isolated(&[&script("arbiter.sh"), &wire, Path::new(round_trip_ms)]);
}

#[test]
fn an_arbiter_100_ms_away() {
    run_drill("100");
}

#[test]
fn an_arbiter_300_ms_away() {
    run_drill("300");
}
