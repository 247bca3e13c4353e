//! Tells the server which commit it is built from, and whether it is optimized.
#![allow(clippy::disallowed_methods, reason = "it runs on the developer's machine")]

use std::path::Path;
use std::process::Command;

fn main() {
    // Git appends to this file with every commit and checkout, so the commit is then read again.
    let moves = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|path| Path::new(path).exists());
    println!("cargo:rerun-if-changed={}", moves.as_deref().unwrap_or("build.rs"));
    // If the source was copied into another repository, that repository's commit says nothing about it.
    let commit = git(&["ls-files", "src/main.rs"]).and_then(|_| git(&["rev-parse", "--short=7", "HEAD"]));
    println!(
        "cargo:rustc-env=MAINSTAY_COMMIT={}",
        commit.as_deref().unwrap_or("Not provided (built outside git)")
    );
    println!("cargo:rustc-env=MAINSTAY_OPT_LEVEL={}", std::env::var("OPT_LEVEL").expect("cargo sets it"));
}

/// The output of a git command; `None` if git is missing, fails or prints nothing.
fn git(arguments: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}
