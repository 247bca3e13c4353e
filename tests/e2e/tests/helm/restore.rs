//! The restore Jobs: their flags, and the data directories that their commands write.

use serde_json::{Value, json};

use super::chart::Helm;
use super::{items, of_kind, text};

/// The command line of each Job, for a restore from a claim with these further values.
fn commands(helm: &Helm, mut restore: Value) -> Vec<Vec<String>> {
    restore["enabled"] = json!(true);
    restore["existingClaim"] = json!("old");
    let objects = helm.render("etcd", &json!({"restore": restore}));
    let command = |job: &Value| {
        let container = &job["spec"]["template"]["spec"]["containers"][0];
        let words = items(&container["command"]).iter().chain(items(&container["args"]));
        words.map(|word| text(word).to_owned()).collect()
    };
    of_kind(&objects, "Job").into_iter().map(command).collect()
}

/// Any flag in `extraArgs` replaced the bump, which was that list's default.
#[test]
fn the_revision_is_bumped_unless_the_values_turn_that_off() {
    const DEFAULT: &[&str] = &["--bump-revision=1000000000", "--mark-compacted"];
    const SEVEN: &[&str] = &["--bump-revision=7", "--mark-compacted"];
    let Some(helm) = Helm::find() else { return };
    for (mut values, expected) in [
        (json!({"extraArgs": ["--identity=key"]}), DEFAULT),
        (json!({"extraArgs": null, "bumpRevision": null}), DEFAULT),
        (json!({"extraArgs": DEFAULT}), DEFAULT),
        (json!({"extraArgs": ["--mark-compacted"]}), DEFAULT),
        (json!({"extraArgs": SEVEN, "snapshot": "a.db"}), SEVEN),
        (json!({"extraArgs": ["--bump-revision=7"]}), SEVEN),
        (json!({"bumpRevision": 7, "snapshot": "a.db"}), SEVEN),
        (json!({"bumpRevision": 30_000_000_000_u64}), &["--bump-revision=30000000000", "--mark-compacted"]),
        (json!({"bumpRevision": 0}), &[]),
        (json!({"extraArgs": ["--bump-revision=0"]}), &["--bump-revision=0"]),
        (json!({"extraArgs": ["--mark-compacted=false"]}), &["--mark-compacted=false"]),
    ] {
        if values["snapshot"].is_null() {
            values["revision"] = json!(5);
        }
        let mut flags = commands(&helm, values.clone()).remove(0);
        flags.retain(|flag| flag.starts_with("--bump") || flag.starts_with("--mark"));
        flags.sort();
        assert_eq!(flags, expected, "{values}");
    }
}

fn token(command: &[String]) -> &str {
    command.iter().find_map(|flag| flag.strip_prefix("--initial-cluster-token=")).expect("it is set")
}

/// Under the lost release's name, the cluster got its old id, and would have accepted an old member.
#[test]
fn a_restored_cluster_has_a_token_of_its_own() {
    let Some(helm) = Helm::find() else { return };
    let [first, repeated, later] = [5, 5, 6].map(|revision| commands(&helm, json!({"revision": revision})));
    assert_eq!(first, repeated, "the pod of a Job cannot be changed");
    assert!(first.iter().all(|command| token(command) == token(&first[0])), "{first:?}");
    assert_ne!(token(&first[0]), token(&later[0]));
    assert_ne!(
        token(&first[0]),
        super::rendering::member_flag(&helm.render("etcd", &json!({})), "initial-cluster-token")
    );
}
