//! A few fixed drills, and some that must fail. None of them needs the previous release.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use harness::{BUILD_LIMIT, go_release, ours, output, run, skip};

const SEEDS: &str = "3,61,129,770";
/// No watcher races with a compaction in these, and no load comes near a limit.
const COMPARED_SEEDS: &str = "19,44,53";

/// Returns the exit code and the output, or `None` if this machine cannot run drills.
fn drill(arguments: &[&str]) -> Option<(i32, String)> {
    go_release("3.7")?;
    let probe =
        ["--map-root-user", "--net", "--pid", "--fork", "--mount-proc", "sh", "-c", "ip link <>/dev/fuse"];
    if run(Path::new("unshare"), &probe).code != 0 {
        skip("drills need user namespaces, /dev/fuse and iproute2");
        return None;
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_drill"));
    let done = output(command.args(["--logs", env!("CARGO_TARGET_TMPDIR")]).args(arguments), BUILD_LIMIT);
    Some((done.status.code().unwrap(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap()))
}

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
fn fixed_seeds_are_clean() {
    let Some((code, text)) = drill(&["--seed", SEEDS, "--shrink=0"]) else { return };
    assert_eq!(code, 0, "{text}");
}

/// Compares only what timing cannot affect.
fn compare(arguments: &[&str]) -> Option<(i32, String)> {
    go_release("3.6")?;
    if run(Path::new("sh"), &["-c", "command -v go && command -v nft"]).code != 0 {
        skip("comparisons need Go and nftables");
        return None;
    }
    drill(&[&["--compare", "--untimed", "--shrink=0", "--jobs=2"], arguments].concat())
}

/// This is one test, because two would build the clients at the same time.
#[test]
fn comparisons_pass_on_fixed_seeds_and_catch_a_server_that_rejects_more() {
    let Some((code, text)) = compare(&["--seed", COMPARED_SEEDS]) else { return };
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
    assert!(text.contains("FAILED [advice]") && text.contains("--keep-identity"), "{text}");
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
