//! Reads the verdicts from the log of a Go test, and counts them.

use std::fmt;

use super::suites::{Suite, Test};

/// With `-test.v=test2json`, Go starts its own lines with this byte, which distinguishes them from a server's output.
const MARK: char = '\u{16}';

/// After the last test, a suite checks its own process for goroutines. Some tests do not wait for the member that they
/// stop, and fail that check with either server when they run alone.
const LEAK_CHECK: &str = "Unexpected goroutines running after all test(s).";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Pass,
    Fail,
    Skip,
}

impl Verdict {
    pub(super) fn name(self) -> &'static str {
        match self {
            Verdict::Pass => "PASS",
            Verdict::Fail => "FAIL",
            Verdict::Skip => "SKIP",
        }
    }

    pub(super) fn parse(name: &str) -> Option<Verdict> {
        [Verdict::Pass, Verdict::Fail, Verdict::Skip].into_iter().find(|verdict| verdict.name() == name)
    }

    /// The verdict of a whole test. Go reports a pass if all subtests were skipped, but this does not.
    pub(super) fn of(cases: &[Case]) -> Verdict {
        let occurs = |verdict: &Verdict| cases.iter().any(|case| case.verdict == *verdict);
        [Verdict::Fail, Verdict::Pass, Verdict::Skip].into_iter().find(occurs).unwrap_or(Verdict::Fail)
    }
}

/// A test or subtest that has no subtests, or that failed for a reason of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Case {
    pub(super) name: String,
    pub(super) verdict: Verdict,
    /// Why it was skipped, or a hint at why it failed.
    pub(super) message: String,
}

impl Case {
    pub(super) fn new(name: &str, verdict: Verdict, message: &str) -> Case {
        Case { name: name.to_owned(), verdict, message: message.chars().take(200).collect() }
    }
}

/// Whether `name` is `parent` or one of its subtests.
pub(super) fn is_within(name: &str, parent: &str) -> bool {
    name.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// A test or subtest that the log has announced.
struct Started<'a> {
    name: &'a str,
    verdict: Option<Verdict>,
    /// The first failed assertion, or else the last message.
    message: &'a str,
    has_assertion: bool,
}

impl<'a> Started<'a> {
    fn read(&mut self, line: &'a str) {
        let line = line.trim();
        if self.has_assertion {
            // testify prints the error on the line after this text.
            if self.message == "Received unexpected error:" {
                self.message = line;
            }
        } else if let Some(assertion) = line.strip_prefix("Error:      \t") {
            (self.message, self.has_assertion) = (assertion, true);
        } else if let Some((file, rest)) = line.split_once(".go:")
            && let Some((number, message)) = rest.split_once(':')
            // The suites' loggers write through `t.Log` too.
            && !(file.contains(' ') || file == "logger")
            && number.parse::<u32>().is_ok()
            && !is_klog(message.trim())
        {
            self.message = message.trim();
        }
    }
}

/// Whether a message begins with the severity and date of Kubernetes' logger, such as `I0131`.
fn is_klog(message: &str) -> bool {
    let date = message.strip_prefix(['I', 'W', 'E']).and_then(|rest| rest.split_once(' '));
    date.is_some_and(|(date, _)| date.len() == 4 && date.bytes().all(|it| it.is_ascii_digit()))
}

/// Returns the cases of `test`. `succeeded` is whether its process exited with 0.
pub(super) fn parse(test: &str, log: &str, succeeded: bool) -> Vec<Case> {
    let mut started: Vec<Started<'_>> = Vec::new();
    let (mut current, mut finished) = (None::<usize>, false);
    for line in log.lines() {
        let Some((_, line)) = line.rsplit_once(MARK) else {
            current.into_iter().for_each(|at| started[at].read(line));
            continue;
        };
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["===", "RUN", name] if is_within(name, test) => {
                current = Some(started.len());
                started.push(Started { name, verdict: None, message: "", has_assertion: false });
            }
            ["===", _, name] => current = started.iter().position(|it| it.name == name),
            ["---", verdict, name, _] => {
                if let Some(it) = started.iter_mut().find(|it| it.name == name) {
                    it.verdict = Verdict::parse(verdict.trim_end_matches(':'));
                }
            }
            ["PASS" | "FAIL"] => finished = true,
            _ => {}
        }
    }
    let mut cases = cases(&started);
    // These failures belong to the whole test, so that the expected failure of a subtest does not cover them.
    let failure = if !finished {
        Some(log.lines().find(|line| line.starts_with("panic: ")).unwrap_or("the test crashed or timed out"))
    } else if cases.is_empty() {
        Some("the test did not run")
    } else {
        let is_explained = Verdict::of(&cases) == Verdict::Fail || log.contains(LEAK_CHECK);
        (!succeeded && !is_explained).then_some("the process failed after the test")
    };
    if let Some(message) = failure {
        cases.retain(|case| case.name != test);
        cases.push(Case::new(test, Verdict::Fail, message));
    }
    cases
}

fn cases(started: &[Started<'_>]) -> Vec<Case> {
    let verdict = |it: &Started<'_>| it.verdict.unwrap_or(Verdict::Fail);
    let is_case = |it: &&Started<'_>| {
        let mut subtests = started.iter().filter(|sub| sub.name != it.name && is_within(sub.name, it.name));
        match verdict(it) {
            Verdict::Fail => it.has_assertion || subtests.all(|sub| verdict(sub) != Verdict::Fail),
            Verdict::Skip => true,
            Verdict::Pass => subtests.next().is_none(),
        }
    };
    let case = |it: &Started<'_>| match it.verdict {
        None => Case::new(it.name, Verdict::Fail, "no verdict"),
        Some(Verdict::Pass) => Case::new(it.name, Verdict::Pass, ""),
        Some(verdict) => Case::new(it.name, verdict, it.message),
    };
    started.iter().filter(is_case).map(case).collect()
}

/// The last attempt of a test on one server.
pub(super) struct Record {
    pub(super) test: Test,
    pub(super) attempts: u32,
    pub(super) cases: Vec<Case>,
}

impl Record {
    pub(super) fn verdict(&self) -> Verdict {
        Verdict::of(&self.cases)
    }

    /// A robustness test injects random faults, so a second attempt could hide a lost write.
    pub(super) fn may_retry(&self, retries: u32) -> bool {
        self.verdict() == Verdict::Fail && self.attempts <= retries && self.test.suite != Suite::Robustness
    }

    pub(super) fn passed_on_retry(&self) -> bool {
        self.attempts > 1 && self.verdict() == Verdict::Pass
    }

    pub(super) fn with(&self, verdict: Verdict) -> impl Iterator<Item = &Case> {
        self.cases.iter().filter(move |case| case.verdict == verdict)
    }

    /// The name of a case with its suite.
    pub(super) fn name_of(&self, case: &Case) -> String {
        format!("{}/{}", self.test.suite.name(), case.name)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) passed: usize,
    pub(super) failed: usize,
    pub(super) skipped: usize,
}

impl Tally {
    pub(super) fn of_tests<'a>(records: impl IntoIterator<Item = &'a Record>) -> Tally {
        Tally::of(records.into_iter().map(Record::verdict))
    }

    pub(super) fn of_cases<'a>(records: impl IntoIterator<Item = &'a Record>) -> Tally {
        Tally::of(records.into_iter().flat_map(|record| &record.cases).map(|case| case.verdict))
    }

    fn of(verdicts: impl Iterator<Item = Verdict>) -> Tally {
        let mut tally = Tally::default();
        for verdict in verdicts {
            match verdict {
                Verdict::Pass => tally.passed += 1,
                Verdict::Fail => tally.failed += 1,
                Verdict::Skip => tally.skipped += 1,
            }
        }
        tally
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped)
    }
}

#[cfg(test)]
pub(super) mod tests;
