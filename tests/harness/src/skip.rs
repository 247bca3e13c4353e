//! Reports a test that cannot run, or can run only in part, on this machine.

/// Set by `cargo xtask test`, which reads the captured output of each test and lists the skips in its summary.
const RUNNER: &str = "MAINSTAY_TEST_RUNNER";

/// Whether the loopback interface has an IPv6 address. If not, the current test is reported as skipped.
pub fn has_ipv6_loopback() -> bool {
    std::net::TcpListener::bind("[::1]:0")
        .inspect_err(|error| {
            skip(&format!("cannot bind ::1 ({error}); enable IPv6 on the loopback interface"));
        })
        .is_ok()
}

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
