//! `doctor --can-stop` guards a rolling restart.

use harness::{Binaries, Output, go_release, ours};

use super::fixture::{Fixture, NO_FLAGS};

fn can_stop(fixture: &Fixture, arguments: &str) -> Output {
    fixture.shell(&format!("{} doctor --can-stop {arguments}", fixture.etcdctl))
}

/// `status` is the result for a healthy cluster.
fn guards_a_restart(binaries: &Binaries, status: &str) {
    let mut fixture = Fixture::place(binaries, 3, None).launch_all(&[]);
    fixture.use_endpoints(&[0, 1, 2], "");
    let approved = can_stop(&fixture, "m1 --wait -w json").ok();
    assert!(approved.contains(&format!("\"status\":\"{status}\"")), "{approved}");
    let unknown = can_stop(&fixture, "m3 --wait");
    assert!(unknown.code == 2 && unknown.stderr.contains("m2 ("), "{unknown:?}");
    assert_ne!(can_stop(&fixture, "''").code, 0);

    fixture.members[1].kill();
    fixture.write(0, 20);
    assert_eq!(can_stop(&fixture, "m1 --wait").code, 0);
    let rejected = can_stop(&fixture, "m2 --wait --wait-timeout=1s -w json");
    assert!(rejected.code == 1 && rejected.stdout.contains("\"m1: "), "{rejected:?}");

    fixture.launch(1, NO_FLAGS);
    assert_eq!(can_stop(&fixture, "m2 --wait").code, 0);
    fixture.members[2].kill();
    fixture.write(1, 1);
    fixture.check_writes();
}

#[test]
fn a_restart_waits_for_the_previous_member() {
    guards_a_restart(&ours(), "passed");
}

#[test]
fn a_restart_waits_for_the_previous_upstream_member() {
    for binaries in ["3.5", "3.7"].into_iter().filter_map(go_release) {
        guards_a_restart(&binaries, "not-checked");
    }
}
