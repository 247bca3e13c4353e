//! Reports a test that cannot run, or can run only in part, on this machine.

/// Set by `cargo xtask test`, which reads the captured output of each test and lists the skips in its summary.
const RUNNER: &str = "MAINSTAY_TEST_RUNNER";

/// Reports that the current test lacks a prerequisite. The reason names it, and says how to provide it.
///
/// Panics in CI (`CI=true`), where every test must run.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(std::env::var_os("CI").is_none_or(|ci| ci != "true"), "a skip is a failure in CI: {reason}");
    let line = format!("SKIPPED: {}", reason.trim().replace('\n', " "));
    if std::env::var_os(RUNNER).is_some() {
        println!("\n{line}");
    } else {
        crate::say(&line);
    }
}
