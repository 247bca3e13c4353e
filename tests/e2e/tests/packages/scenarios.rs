//! Real dpkg and rpm install the packages over the distribution's, with a real member running.
//!
//! The scenarios are shell functions in `machine/deb.sh` and `machine/rpm.sh`. Each gets a scratch root of its own.

use std::path::Path;
use std::process::Command;

use e2e::dist::made;

use super::{has, repository, skip};

const NAMESPACES: [&str; 5] = ["--mount", "--net", "--pid", "--fork", "--kill-child"];
/// The scenarios spend most of their time waiting for elections.
const CONCURRENT: usize = 3;

fn can_make_a_machine() -> bool {
    let unshared = Command::new("unshare").args(NAMESPACES).arg("true").output();
    if !unshared.is_ok_and(|output| output.status.success()) {
        skip("a scratch root needs root privileges");
        return false;
    }
    let has_package = Path::new("/var/lib/dpkg/info/etcd-server.prerm").exists();
    if !has_package {
        skip("Debian's etcd-server is not installed");
    }
    has_package && has("systemctl")
}

/// Runs a scenario. Returns how many checks it made, or its output if it failed.
fn run(dist: &Path, format: &str, scenario: &str) -> Result<usize, String> {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let enter = repository("tests/e2e/tests/packages/machine/enter");
    let mut command = Command::new("unshare");
    command.args(NAMESPACES).arg("bash").args([&enter, scratch.path(), dist]).args([format, scenario]);
    count_checks(&mut command, scenario)
}

fn count_checks(command: &mut Command, scenario: &str) -> Result<usize, String> {
    let output = harness::output(command, harness::BUILD_LIMIT);
    let stdout = String::from_utf8_lossy(&output.stdout);
    let checks = stdout.lines().last().and_then(|line| line.strip_prefix("checks: ")?.parse().ok());
    checks
        .filter(|checks| output.status.success() && *checks > 0)
        .ok_or_else(|| format!("{scenario}:\n{stdout}{}", String::from_utf8_lossy(&output.stderr)))
}

fn run_all(package: &Path, format: &str) {
    let dist = package.parent().expect("it is in a directory");
    let source =
        std::fs::read_to_string(repository(&format!("tests/e2e/tests/packages/machine/{format}.sh")));
    let source = source.expect("the scenarios exist");
    let names: Vec<&str> =
        source.lines().filter_map(|line| line.strip_prefix("scenario_")?.strip_suffix("() {")).collect();
    assert!(!names.is_empty());
    let mut results = Vec::new();
    for batch in names.chunks(CONCURRENT) {
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                batch.iter().map(|name| scope.spawn(move || run(dist, format, name))).collect();
            results.extend(threads.into_iter().map(|thread| thread.join().expect("the scenario ends")));
        });
    }
    let failures: Vec<String> = results.iter().filter_map(|result| result.clone().err()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    let checks: usize = results.into_iter().flatten().sum();
    harness::say(&format!("{format} packages: {} scenarios and {checks} checks passed", names.len()));
}

#[test]
fn dpkg_replaces_upgrades_and_removes() {
    let Some(package) = made("mainstay-etcd_", ".deb") else { return };
    if can_make_a_machine() {
        run_all(&package, "deb");
    }
}

#[test]
fn rpm_replaces_upgrades_and_removes() {
    let Some(package) = made("mainstay-etcd-", ".rpm") else { return };
    if can_make_a_machine() {
        run_all(&package, "rpm");
    }
}

#[test]
fn the_services_repair_rejoin_and_back_up_under_systemd() {
    let Some(package) = made("mainstay-etcd_", ".deb") else { return };
    if can_make_a_machine() {
        let scratch = tempfile::tempdir().unwrap();
        let mut command = Command::new(repository("tests/e2e/tests/packages/machine/boot"));
        let checks = count_checks(command.args([scratch.path(), package.parent().unwrap()]), "systemd");
        harness::say(&format!(
            "systemd: {} checks passed",
            checks.unwrap_or_else(|output| panic!("{output}"))
        ));
    }
}
