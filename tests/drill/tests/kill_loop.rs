//! A short run of the plan `kills`.

mod launch;
#[path = "launch/stress.rs"]
mod stress;

fn ten_kills(arguments: &[&str]) {
    for counts in stress::counts(&[&["--plan=kills", "--rounds=10"], arguments].concat()) {
        assert!(counts["reads"] > 20, "{counts:?}");
    }
}

#[test]
fn ten_kills_lose_nothing() {
    ten_kills(&["--seed=1"]);
}

#[test]
fn ten_kills_in_turns_with_upstream_lose_nothing() {
    ten_kills(&["--seed=2", "--upstream=1"]);
}
