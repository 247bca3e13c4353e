//! Runs a named plan of the drill for the commands `kill-loop`, `partition-loop` and `corruption-loop`.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// Replaces this process with `cargo xtask drill --plan`. Of several values for a flag, the last one applies.
pub fn run(plan: &str, flags: Vec<(&str, String)>) -> ExitCode {
    let flags: BTreeMap<_, _> = [("--seed", "1".to_owned())].into_iter().chain(flags).collect();
    let error = Command::new("cargo")
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .args(["xtask", "drill", "--plan", plan])
        .args(flags.iter().map(|(flag, value)| format!("{flag}={value}")))
        .exec();
    eprintln!("cannot run cargo: {error}");
    ExitCode::FAILURE
}
