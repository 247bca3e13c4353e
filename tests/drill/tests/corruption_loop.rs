//! Each kind of corruption under load, with TLS and authentication, as in the plan `corruption`.

mod launch;
#[path = "launch/stress.rs"]
mod stress;

#[test]
fn every_kind_of_corruption_is_repaired_under_load() {
    let plan = "--replay=voters=3 +stress +auth +autopilot +snapshot-count stop:0 age heal stop:1 age heal stop:2 age heal \
                corrupt-running:2@9 corrupt-stopped:0 corrupt-killed:1@1 corrupt-stopped:2@2 corrupt-killed:0@3 \
                corrupt-stopped:1@4 corrupt-killed:2@5 corrupt-stopped:0@6 corrupt-killed:1@7 corrupt-stopped:2@8";
    for counts in stress::counts(&[plan]) {
        assert!(counts["repairs"] >= 10, "{counts:?}");
    }
}
