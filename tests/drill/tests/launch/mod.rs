//! Runs the `drill` binary.

use std::path::Path;
use std::process::Command;

use harness::{BUILD_LIMIT, go_release, output, run, skip};

/// Returns the exit code and the output, or `None` if this machine cannot run drills.
pub(crate) fn drill(arguments: &[&str]) -> Option<(i32, String)> {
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
