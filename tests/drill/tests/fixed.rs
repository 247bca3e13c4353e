//! A few fixed drills, and some that must fail. None of them needs the previous release.

mod launch;

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use harness::{go_release, ours, run, skip};
use launch::drill;

const SEQUENCES: [&str; 6] = [
    "--replay=voters=3 +snapshot-count fill-disk:2 age",
    "--replay=voters=1 drop-caches stall-log compact",
    "--replay=voters=1 +autopilot +snapshot-count +limits-file restore isolate:0 check \
     toggle-interrupted:0@snapshot-count compact toggle-interrupted@quota",
    "--replay=voters=1 +autopilot restore change-value:0@16 fill-disk:0 add-learner:1 change-history:1 join:2 add-learner:3",
    "--replay=voters=3 +autopilot +snapshot-count +max-txn-ops restore stalled-watcher:0 change-value:2@60 promote \
     change-history:2",
    "--replay=voters=1 +autopilot +max-learners add-learner:1 lose-wal:1 join:2 wait fail-syncs:0 heal lose-dir:1 join:3 \
     replace:2 wait",
];
/// No watcher races with a compaction in these, and no load comes near a limit.
const COMPARED_SEQUENCES: [&str; 4] = [
    "--replay=voters=3 +names stop-dns kill:1 idle@4943 blip:1@126",
    "--replay=voters=1 contend@2 watchers@497 bulk-load@4022 drop-caches poll mirror@2262",
    "--replay=voters=3 +peer-3.6 blip:0@254 idle@1601 blip:0@254 idle@1032 blip:0@254 idle@1773 blip:0@254",
    "--replay=voters=1 +auth +gzip bulk-load@300 delay-clients@40 limit-clients@20 new-watches ctl-calls go-list@1 \
     json-list@1 proxy-list@1 proxy-put@1 ctl-list@1 ctl-put@1 ctl-save@1",
];

/// Our binaries, of which one is replaced by a shell script. `$real` is the original.
fn binaries_with(replaced: &str, script: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for name in ["etcd", "etcdctl", "etcdutl"] {
        let (real, path) = (ours().etcd.with_file_name(name), dir.path().join(name));
        if name == replaced {
            std::fs::write(&path, format!("#!/bin/sh\nreal='{}'\n{script}\n", real.display())).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        } else {
            symlink(real, path).unwrap();
        }
    }
    dir
}

#[test]
fn fixed_sequences_are_clean() {
    let Some((code, text)) = drill(&[&SEQUENCES[..], &["--shrink=0"]].concat()) else { return };
    assert_eq!(code, 0, "{text}");
}

/// Compares only what timing cannot affect.
fn compare(arguments: &[&str]) -> Option<(i32, String)> {
    go_release("3.6")?;
    if run(Path::new("sh"), &["-c", "command -v go && command -v nft && : <>/dev/net/tun"]).code != 0 {
        skip("comparisons need Go, nftables and /dev/net/tun");
        return None;
    }
    drill(&[&["--compare", "--untimed", "--shrink=0", "--jobs=2"], arguments].concat())
}

/// This is one test, because two would build the clients at the same time.
#[test]
fn comparisons_pass_on_fixed_sequences_and_catch_a_server_that_rejects_more() {
    let Some((code, text)) = compare(&COMPARED_SEQUENCES) else { return };
    assert_eq!(code, 0, "{text}");
    let strict = binaries_with("etcd", r#"exec "$real" "$@" --max-request-bytes=1500000"#);
    let plan = "--replay=voters=1 large-puts@1";
    let (code, text) = compare(&[plan, "--binaries", strict.path().to_str().unwrap()]).unwrap();
    assert_eq!(code, 1, "{text}");
    assert!(text.contains("large-puts rejected-calls [1, 1, 1] against [0, 0, 0]"), "{text}");
}

#[test]
fn a_server_that_forgets_its_data_is_caught_and_the_sequence_is_shrunk() {
    let dir = binaries_with("etcd", r#"exec "$real" "$@" --data-dir=/dev/shm/$$"#);
    let dir = dir.path().to_str().unwrap();
    let Some((code, text)) = drill(&["--binaries", dir, "--replay=voters=1 compact restart"]) else { return };
    assert_eq!(code, 1, "{text}");
    assert!(
        text.contains("FAILED [data]") && text.contains("shrunk to --replay 'voters=1 restart'"),
        "{text}"
    );
}

#[test]
fn the_repair_that_etcdutl_check_advises_must_succeed() {
    let plan = "--replay=voters=2 +no-auto-repair change-unchecked:0";
    let Some((code, text)) = drill(&[plan, "--shrink=0"]) else { return };
    assert_eq!(code, 0, "{text}");
    let broken = binaries_with("etcdutl", r#"[ "$1" != repair ] && exec "$real" "$@""#);
    let (code, text) = drill(&[plan, "--shrink=0", "--binaries", broken.path().to_str().unwrap()]).unwrap();
    assert_eq!(code, 1, "{text}");
    // The member has served the changed value, so no repair is lossless.
    assert!(text.contains("FAILED [advice]") && text.contains("--new-cluster"), "{text}");
}

/// A new member with a lower `--max-learners` rejected a learner while it replayed the history, and counted too few voters.
#[test]
fn a_new_member_with_a_lower_learner_limit_counts_all_voters() {
    let plan = "--replay=voters=1 +max-learners add-learner:1,2 promote toggle:0@max-learners replace:0";
    let Some((code, text)) = drill(&[plan, "--shrink=0"]) else { return };
    assert_eq!(code, 0, "{text}");
}

/// The copy has applied more than the original, which is down for a while.
#[test]
fn advice_goes_to_a_member_and_not_to_its_copy() {
    let plan = "--replay=voters=1 add-learner:1 heal clone-dir:1 kill:0";
    let Some((code, text)) = drill(&[plan, "--shrink=0"]) else { return };
    assert_eq!(code, 0, "{text}");
}

/// These have found a second failover that served old data, a restore on each host that split the cluster, a standby
/// that trusted a future time, and joins that blocked all writes.
#[test]
fn lives_of_two_sites_are_clean() {
    if run(Path::new("sh"), &["-c", "command -v faketime"]).code != 0 {
        skip("drills of two sites need faketime");
        return;
    }
    let Some((code, text)) = drill(&["--plan=sites", "--seed=87,10,50,22,66", "--shrink=0"]) else { return };
    assert_eq!(code, 0, "{text}");
}

#[test]
fn a_restore_that_lacks_saved_writes_is_caught() {
    let script = r#"case "$*" in *--restore*) set -- "$@" --revision=3;; esac; exec "$real" "$@""#;
    let dir = binaries_with("etcdctl", script);
    let plan = "--replay=voters=1 +sites backup-once write backup-once lose-site restore:3";
    let Some((code, text)) = drill(&[plan, "--shrink=0", "--binaries", dir.path().to_str().unwrap()]) else {
        return;
    };
    assert_eq!(code, 1, "{text}");
    assert!(text.contains("FAILED [data]") && text.contains("lacks k1 of revision 10"), "{text}");
}
