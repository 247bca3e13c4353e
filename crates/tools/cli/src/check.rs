//! The result of a check, shared by `doctor`, `certs`, `setup`, `backup` and `standby`.
//!
//! A check that could not be made has not passed. [`Status`] has no conversion to `bool` other than
//! [`Status::is_failure`], which decides exit codes, so a summary must handle all three values.

use crate::json::{Writer, quoted};

/// The three results of a check, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// The check was made, and found no problem.
    Passed,
    /// The check could not be made. This changes summaries and JSON output, but no exit code.
    NotChecked,
    /// The check was made, and found a problem.
    Failed,
}

impl Status {
    /// The worst of several results. If there are none, nothing was checked.
    pub fn worst(results: impl IntoIterator<Item = Status>) -> Status {
        results.into_iter().max().unwrap_or(Status::NotChecked)
    }

    /// Whether the command must exit with an error.
    #[must_use]
    pub fn is_failure(self) -> bool {
        self == Status::Failed
    }

    /// The value in JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Status::Passed => "passed",
            Status::NotChecked => "not-checked",
            Status::Failed => "failed",
        }
    }
}

/// One check and its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// What is checked, as a noun phrase, such as `the peer port`.
    pub subject: String,
    /// The result.
    pub status: Status,
    /// Why the check failed or could not be made. It is empty for a check that passed.
    pub reason: String,
}

impl Check {
    /// A check that found no problem.
    pub fn passed(subject: impl Into<String>) -> Check {
        Check { subject: subject.into(), status: Status::Passed, reason: String::new() }
    }

    /// A check that could not be made.
    pub fn not_checked(subject: impl Into<String>, reason: impl Into<String>) -> Check {
        Check { subject: subject.into(), status: Status::NotChecked, reason: reason.into() }
    }

    /// A check that found a problem.
    pub fn failed(subject: impl Into<String>, reason: impl Into<String>) -> Check {
        Check { subject: subject.into(), status: Status::Failed, reason: reason.into() }
    }
}

/// Like `Not checked: the peer port: it is in use`.
impl std::fmt::Display for Check {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Check { subject, status, reason } = self;
        match status {
            Status::Passed => write!(f, "Passed: {subject}"),
            Status::NotChecked => write!(f, "Not checked: {subject}: {reason}"),
            Status::Failed => write!(f, "Failed: {subject}: {reason}"),
        }
    }
}

/// The overall result of some checks.
#[must_use]
pub fn status(checks: &[Check]) -> Status {
    Status::worst(checks.iter().map(|check| check.status))
}

/// A line for each check that did not pass, and a line with the overall result.
#[must_use]
pub fn summary(checks: &[Check]) -> String {
    let shown = checks.iter().filter(|check| check.status != Status::Passed);
    let text: String = shown.map(|check| check.to_string() + "\n").collect();
    text + match status(checks) {
        Status::Passed => "All checks have passed.\n",
        Status::NotChecked => "No check has failed, but some could not be made.\n",
        Status::Failed => "Some checks have failed.\n",
    }
}

/// A JSON list with an object for each check.
#[must_use]
pub fn json(checks: &[Check]) -> String {
    let mut list = Writer::list();
    for check in checks {
        let mut object = Writer::object();
        object.text("subject", &check.subject).field("status", quoted(check.status.name()));
        list.item(object.text("reason", &check.reason).end());
    }
    list.end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_that_was_not_made_is_neither_a_pass_nor_a_failure() {
        let mut checks = vec![Check::passed("the disk")];
        assert_eq!(summary(&checks), "All checks have passed.\n");

        checks.push(Check::not_checked("the port", "it is in use"));
        assert_eq!(
            summary(&checks),
            "Not checked: the port: it is in use\nNo check has failed, but some could not be made.\n"
        );
        assert!(!status(&checks).is_failure());
        assert_eq!(
            json(&checks),
            r#"[{"subject":"the disk","status":"passed"},{"subject":"the port","status":"not-checked","reason":"it is in use"}]"#
        );

        checks.insert(0, Check::failed("the clock", "it is wrong"));
        assert!(status(&checks).is_failure());
        assert!(summary(&checks).contains("Not checked: the port"));
        assert_eq!(status(&[]), Status::NotChecked);
    }
}
