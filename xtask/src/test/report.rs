//! Parses libtest's output, and prints the result of each suite and the summary.
//!
//! With `--show-output`, libtest prints the captured output of the passed tests under `successes:`, then that of the failed
//! tests under `failures:`, their names under a second `failures:`, and the `test result:` line.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::catalog::Suite;
use crate::shell::Finished;

/// How much of a panic the summary repeats.
const PANIC_LINES_MAX: usize = 4;
const PANIC_LINE_CHARS_MAX: usize = 300;

/// What one process did.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// Not counting the skipped tests, which libtest reports as passed.
    passed: usize,
    failed: Vec<String>,
    /// The reasons that each test gave to `harness::skip`.
    skipped: BTreeMap<String, BTreeSet<String>>,
    /// A failure of the process as a whole, such as a crash or a timeout.
    aborted: Option<String>,
    /// The part of the output that is worth reading.
    output: String,
}

impl Outcome {
    pub(super) fn not_run(why: String) -> Outcome {
        Outcome { aborted: Some(why), ..Outcome::default() }
    }

    pub(super) fn parse(process: &Finished, expected_tests: usize) -> Outcome {
        let Finished { stdout, stderr, failure } = process;
        let (progress, after) = stdout.split_once("\nsuccesses:\n").unwrap_or((stdout, ""));
        let result = after.lines().rfind(|line| line.starts_with("test result: "));
        let (successes, failures) = after.split_once("\nfailures:\n").unwrap_or((after, ""));
        let names = failures.rsplit_once("\nfailures:\n").map_or("", |(_, names)| names);
        let failed: Vec<String> =
            names.lines().map_while(|line| line.strip_prefix("    ")).map(str::to_owned).collect();
        let passed = result.and_then(|line| line.split(' ').nth(3)?.parse().ok()).unwrap_or(0_usize);
        let reported = passed + failed.len();
        let aborted = match failure {
            Some(status) if failed.is_empty() => Some(format!("the process failed ({status})")),
            _ => {
                (reported != expected_tests).then(|| format!("only {reported} of {expected_tests} tests ran"))
            }
        };
        let output = if aborted.is_some() {
            format!("{stderr}{stdout}")
        } else if failed.is_empty() {
            format!("{stderr}{}", result.unwrap_or_default())
        } else {
            format!("{stderr}{progress}\nfailures:\n{failures}")
        };
        let skipped = skips(successes);
        Outcome { passed: passed.saturating_sub(skipped.len()), failed, skipped, aborted, output }
    }

    pub(super) fn render(&self, suite: &Suite, time: Duration) -> String {
        let verdict = match self.skipped.len() {
            _ if self.aborted.is_some() || !self.failed.is_empty() => "FAILED".to_owned(),
            0 => "ok".to_owned(),
            skipped => format!("{skipped} skipped"),
        };
        format!("{suite}: {verdict} ({})\n{}\n\n", format_time(time), self.output.trim())
    }
}

fn skips(successes: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut skipped: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut test = "";
    for line in successes.lines() {
        if let Some(name) = line.strip_prefix("---- ").and_then(|rest| rest.strip_suffix(" stdout ----")) {
            test = name;
        } else if let Some(reason) = line.strip_prefix("SKIPPED: ") {
            skipped.entry(test.to_owned()).or_default().insert(reason.to_owned());
        }
    }
    skipped
}

/// The location and first lines of a failed test's first panic, each on a new, indented line. The summary repeats them
/// because CI systems truncate long logs.
fn panic_excerpt(output: &str, test: &str) -> String {
    let header = format!("---- {test} stdout ----");
    let section = output.lines().skip_while(|line| *line != header).skip(1);
    section
        .take_while(|line| !line.starts_with("---- "))
        .skip_while(|line| !line.contains(" panicked at "))
        .take_while(|line| {
            !["stack backtrace:", "note: run with", "failures:"].iter().any(|end| line.starts_with(end))
        })
        .filter(|line| !line.is_empty())
        .take(PANIC_LINES_MAX)
        .map(|line| line.split_once(" panicked at ").map_or(line, |(_thread, location)| location))
        .flat_map(|line| "\n        ".chars().chain(line.chars().take(PANIC_LINE_CHARS_MAX)))
        .collect()
}

fn format_time(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds => format!("{} min {} s", seconds / 60, seconds % 60),
    }
}

/// The totals of a run. Tests are named so that `cargo xtask test` accepts the name.
#[derive(Default)]
pub(super) struct Summary {
    passed: usize,
    failed: Vec<String>,
    skipped: Vec<String>,
}

impl Summary {
    pub(super) fn add(&mut self, suite: &Suite, outcome: Outcome) {
        let module = format!("{}::", suite.name);
        let name = |test: &str| format!("{suite}::{}", test.strip_prefix(&module).unwrap_or(test));
        self.passed += outcome.passed;
        self.failed
            .extend(outcome.failed.iter().map(|test| name(test) + &panic_excerpt(&outcome.output, test)));
        self.failed.extend(outcome.aborted.map(|why| format!("{suite}: {why}")));
        for (test, reasons) in outcome.skipped {
            self.skipped.push(format!("{}: {}", name(&test), Vec::from_iter(reasons).join("; ")));
        }
    }

    pub(super) fn is_success(&self) -> bool {
        self.failed.is_empty()
    }

    pub(super) fn render(&self, build_time: Duration, test_time: Duration) -> String {
        let skipped = self.skipped.iter().map(|test| format!("SKIPPED {test}\n"));
        let failed = self.failed.iter().map(|test| format!("FAILED  {test}\n"));
        format!(
            "{}summary: {} passed, {} failed, {} skipped in {} (build {}, tests {})\n",
            skipped.chain(failed).collect::<String>(),
            self.passed,
            self.failed.len(),
            self.skipped.len(),
            format_time(build_time + test_time),
            format_time(build_time),
            format_time(test_time)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROGRESS: &str = "\nrunning 3 tests\ntest docs::a ... ok\n";
    const SUCCESSES: &str = "\nsuccesses:\n\n---- docs::a stdout ----\nnoise\n\n---- docs::b stdout ----\n\n\
        SKIPPED: no root\n\nSKIPPED: no root\nSKIPPED: no curl\ntest result: ok. 1 passed; from a second run\n\n\
        successes:\n    docs::a\n    docs::b\n";
    const FAILURES: &str = "\nfailures:\n\n---- docs::c stdout ----\nSKIPPED: a part\npanicked\n\nfailures:\n    nested\n\n\
        \nfailures:\n    docs::c\n\ntest result: FAILED. 2 passed; 1 failed; 0 ignored\n\n";
    const PASSED: &str = "\ntest result: ok. 2 passed; 0 failed; 0 ignored\n\n";

    /// Whether the run succeeded, and all that is printed.
    fn report(stdout: &[&str], failure: Option<&str>, tests: usize) -> (bool, String) {
        let process = Finished {
            stdout: stdout.concat(),
            stderr: "said\n".into(),
            failure: failure.map(str::to_owned),
        };
        let (suite, time) = (Suite { package: "e2e".into(), name: "docs".into() }, Duration::from_secs(70));
        let (outcome, mut summary) = (Outcome::parse(&process, tests), Summary::default());
        let printed = outcome.render(&suite, time);
        summary.add(&suite, outcome);
        (summary.is_success(), printed + &summary.render(time, time))
    }

    #[test]
    fn a_skipped_test_is_named_and_not_counted_as_passed() {
        let expected = "e2e/docs: 1 skipped (70 s)\nsaid\ntest result: ok. 2 passed; 0 failed; 0 ignored\n\n\
            SKIPPED e2e/docs::b: no curl; no root\n\
            summary: 1 passed, 0 failed, 1 skipped in 2 min 20 s (build 70 s, tests 70 s)\n";
        assert_eq!(report(&[PROGRESS, SUCCESSES, PASSED], None, 2), (true, expected.to_owned()));
    }

    #[test]
    fn a_failure_is_printed_in_full_without_the_output_of_passed_tests() {
        let (is_success, text) = report(&[PROGRESS, SUCCESSES, FAILURES], Some("exit status: 101"), 3);
        assert!(!is_success && text.contains(FAILURES.trim()) && !text.contains("noise"), "{text}");
        assert!(text.contains("FAILED  e2e/docs::c\nsummary: 1 passed, 1 failed, 1 skipped"), "{text}");
    }

    #[test]
    fn the_summary_repeats_the_beginning_of_each_panic() {
        let (long, cut) = ("é".repeat(400), "é".repeat(PANIC_LINE_CHARS_MAX));
        let failures = format!(
            "\nfailures:\n\n---- docs::c stdout ----\nno panic\n\n\
             ---- docs::d stdout ----\nnoise\nthread 'docs::d' (7) panicked at d.rs:1:2:\nwhy\nstack backtrace:\n   0: f\n\n\
             ---- docs::e stdout ----\nthread 'docs::e' (8) panicked at e.rs:3:4:\n{long}\n\n2\n3\n4\n\n\
             \nfailures:\n    docs::c\n    docs::d\n    docs::e\n\ntest result: FAILED. 2 passed; 3 failed\n"
        );
        let (_, text) = report(&[PROGRESS, SUCCESSES, &failures], Some("exit status: 101"), 5);
        let expected = format!(
            "FAILED  e2e/docs::c\nFAILED  e2e/docs::d\n        d.rs:1:2:\n        why\n\
             FAILED  e2e/docs::e\n        e.rs:3:4:\n        {cut}\n        2\n        3\nsummary: "
        );
        assert!(text.contains(&expected), "{text}");
    }

    #[test]
    fn a_process_that_does_not_report_every_test_has_failed() {
        for (stdout, failure, why) in [
            (&[PROGRESS][..], Some("signal: 9"), "the process failed (signal: 9)"),
            (&[PROGRESS], None, "only 0 of 3 tests ran"),
            (&[PROGRESS, SUCCESSES, PASSED], None, "only 2 of 3 tests ran"),
        ] {
            let (is_success, text) = report(stdout, failure, 3);
            assert!(!is_success && text.contains(PROGRESS.trim()), "{text}");
            assert!(text.contains(&format!("FAILED  e2e/docs: {why}\n")), "{text}");
        }
    }
}
