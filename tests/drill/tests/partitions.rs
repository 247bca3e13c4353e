//! Members that are cut off from each other, paused and killed under load, as in the plan `partitions`.

mod launch;
#[path = "launch/stress.rs"]
mod stress;

use harness::go_release;

/// Half of the clients wait 12 s for a response.
const STALL_MAX_MS: u64 = 20_000;

/// Returns how many snapshots the members have received.
fn run(arguments: &[&str]) -> Option<u64> {
    let all = stress::counts(arguments);
    for counts in &all {
        assert!(counts["reads"] > 50 && counts["renewals"] > 20, "{counts:?}");
        assert!(counts["leaderless-watches"] > 0 && counts["longest-stall-ms"] < STALL_MAX_MS, "{counts:?}");
    }
    all.iter().map(|counts| counts["snapshots"]).max()
}

/// The members lead in turns. The first fault lasts until the watches that require a leader are cancelled.
fn sequence(voters: usize, setup: &str, faults: &[&str]) -> String {
    let rounds = faults.iter().enumerate().map(|(round, fault)| {
        let millis = if round == 0 || *fault == "cut" { 5000 } else { 1400 };
        format!("move-leader:{} {fault} idle@{millis} heal", round % voters)
    });
    format!("--replay=voters={voters} +stress {setup} {}", rounds.collect::<Vec<_>>().join(" "))
}

#[test]
fn three_and_five_members_lose_nothing() {
    let bridge = "cut:2,0 cut:2,1 cut:3,0 cut:3,1";
    let five = sequence(
        5,
        "",
        &["isolate:0,1", "isolate:1", bridge, "deafen:3", "kill:4 age", "mute:2", "cut", "pause:2"],
    );
    assert_ne!(run(&["--plan=partitions", "--seed=1", "--rounds=13", &five]), Some(0));
}

/// One and two of three members run each upstream release.
#[test]
fn members_beside_upstream_lose_nothing() {
    if go_release("3.5").and(go_release("3.6")).is_none() {
        return;
    }
    let faults = ["isolate:0", "pause:1", "kill:2", "isolate:1", "deafen:1", "isolate:2", "mute:2"];
    let setups = ["swap:0", "swap:0,1", "+peer-3.6", "+peer-3.6 swap:1", "+peer-3.5", "+peer-3.5 swap:1"];
    run(&setups.map(|setup| sequence(3, setup, &faults)).each_ref().map(String::as_str));
}
