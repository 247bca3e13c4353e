//! Tests of reading and counting verdicts, and the records that other tests build on.

use super::Verdict::{Fail, Pass, Skip};
use super::*;

pub(in super::super) fn test(name: &str) -> Test {
    let (suite, name) = name.split_once('/').unwrap();
    Test { suite: Suite::of(suite).unwrap(), name: name.to_owned() }
}

/// Each case is the suffix of its name, its verdict and its message.
pub(in super::super) fn record(name: &str, cases: &[(&str, Verdict, &str)]) -> Record {
    let test = test(name);
    let case = |&(suffix, verdict, message)| Case::new(&format!("{}{suffix}", test.name), verdict, message);
    Record { cases: cases.iter().map(case).collect(), test, attempts: 1 }
}

/// In these logs, `|` separates lines and `^` stands for Go's mark.
fn read(log: &str, succeeded: bool) -> Vec<Case> {
    parse("T", &log.replace('|', "\n").replace('^', &MARK.to_string()), succeeded)
}

#[test]
fn subtests_have_their_own_verdicts_and_messages() {
    let log = "^=== RUN   T|^=== RUN   T/a|server: --- FAIL: T/a (1s)|unfinished line^--- PASS: T/a (0.1s)|^=== NAME  T|\
               ^=== RUN   T/b|    x_test.go:7: no failpoints|    logger.go:146: closing|^--- SKIP: T/b (0.0s)|\
               ^=== RUN   T/c|    x_test.go:9: |  \tError:      \tReceived unexpected error:|  \t  \tEOF|\
                   x_test.go:3: cleanup|^--- FAIL: T/c (0.0s)|^--- FAIL: T (0.1s)|^=== NAME  |^FAIL";
    let expected =
        [Case::new("T/a", Pass, ""), Case::new("T/b", Skip, "no failpoints"), Case::new("T/c", Fail, "EOF")];
    assert_eq!(read(log, false), expected);
}

#[test]
fn the_log_of_an_api_server_does_not_replace_a_message() {
    let log = "^=== RUN   T|    x_test.go:7: Expected 1 item|    etcd.go:9: I0131 10:00:00.000001] stopping|\
               E0131 10:00:00.000002    12 watcher.go:3] closed|^--- FAIL: T (1s)|^FAIL";
    assert_eq!(read(log, false), [Case::new("T", Fail, "Expected 1 item")]);
}

#[test]
fn a_test_with_only_skipped_subtests_is_skipped() {
    let cases = read("^=== RUN   T|^=== RUN   T/a|^--- SKIP: T/a (0s)|^--- PASS: T (0s)|^PASS", true);
    assert_eq!(Verdict::of(&cases), Skip);
}

#[test]
fn a_test_can_fail_after_its_subtests_have_passed() {
    let log =
        "^=== RUN   T|^=== RUN   T/a|^--- PASS: T/a (0s)|^=== NAME  T|  x.go:1: leak|^--- FAIL: T (0s)|^FAIL";
    assert_eq!(read(log, false), [Case::new("T", Fail, "leak"), Case::new("T/a", Pass, "")]);
}

#[test]
fn a_timeout_fails_the_running_subtest_and_the_test() {
    let cases = read("^=== RUN   T|^=== RUN   T/a|panic: test timed out", false);
    assert_eq!(cases, [Case::new("T/a", Fail, "no verdict"), Case::new("T", Fail, "panic: test timed out")]);
}

#[test]
fn a_crash_a_missing_verdict_and_an_exit_code_are_failures() {
    let passed = "^=== RUN   T|^--- PASS: T (0s)|^PASS";
    assert_eq!(read(passed, true), [Case::new("T", Pass, "")]);
    assert_eq!(read(&format!("{passed}|{LEAK_CHECK}"), false), [Case::new("T", Pass, "")]);
    for (log, succeeded) in [
        (passed, false),
        ("", true),
        ("testing: warning: no tests to run|^PASS", true),
        ("^=== RUN   T|^PASS", true),
        ("^=== RUN   T|^--- PASS: T (0s)", true),
        ("^=== RUN   T2|^--- PASS: T2 (0s)|^PASS", true),
    ] {
        assert_eq!(
            Tally::of(read(log, succeeded).iter().map(|it| it.verdict)).to_string(),
            "0 passed, 1 failed, 0 skipped",
            "{log}"
        );
    }
}

#[test]
fn a_scenario_does_not_inherit_the_pass_of_its_function() {
    let log = format!("{MARK}=== RUN   T\n{MARK}--- PASS: T (0s)\n{MARK}PASS\n");
    assert_eq!(parse("T/renamed", &log, true), [Case::new("T/renamed", Fail, "the test did not run")]);
}

#[test]
fn tests_and_cases_are_counted_separately() {
    let records = [
        record("e2e/A", &[("/a", Pass, ""), ("/b", Skip, "")]),
        record("e2e/B", &[("/a", Pass, ""), ("/b", Fail, "")]),
        record("e2e/C", &[("/a", Skip, ""), ("/b", Skip, "")]),
    ];
    assert_eq!(Tally::of_tests(&records), Tally { passed: 1, failed: 1, skipped: 1 });
    assert_eq!(Tally::of_cases(&records), Tally { passed: 2, failed: 1, skipped: 3 });
}

#[test]
fn only_failures_outside_the_robustness_suite_are_retried() {
    let failed = |name| record(name, &[("", Fail, "")]);
    assert!(failed("e2e/A").may_retry(1));
    assert!(!Record { attempts: 2, ..failed("e2e/A") }.may_retry(1));
    assert!(!failed("robustness/A").may_retry(1));
    assert!(!record("e2e/A", &[("", Skip, "")]).may_retry(1));
}
