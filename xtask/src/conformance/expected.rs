//! The list of tests that Mainstay may fail, with the reasons.

use super::outcome::{Record, Verdict, is_within};
use super::project::Project;
use super::suites::{Suite, Test};
use crate::shell::{Failure, Result};

pub(super) const FILE: &str = "tests/conformance/expected.txt";

/// Tests or subtests that fail for the same reason.
#[derive(Default)]
struct Entry {
    names: Vec<String>,
    reason: String,
}

pub(super) struct Expected(Vec<Entry>);

impl Expected {
    /// An entry is one name per line, followed by the indented lines of its reason.
    pub(super) fn parse(text: &str) -> Result<Expected> {
        let mut entries: Vec<Entry> = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match (entries.last_mut(), line.starts_with(' ')) {
                (None, true) => return Err(Failure::new(format!("{FILE} starts with a reason, not a test"))),
                (Some(entry), true) => {
                    entry.reason = format!("{} {}", entry.reason, line.trim()).trim().into();
                }
                (Some(entry), false) if entry.reason.is_empty() => entry.names.push(line.to_owned()),
                (_, false) => entries.push(Entry { names: vec![line.to_owned()], ..Entry::default() }),
            }
        }
        match entries.iter().find(|entry| entry.reason.is_empty()) {
            Some(entry) => Err(Failure::new(format!("{FILE}: {} needs a reason", entry.names[0]))),
            None => Ok(Expected(entries)),
        }
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        self.0.iter().flat_map(|entry| &entry.names)
    }

    /// Rejects a name that is misspelled, or that covers more than one test. `tests` are all those of `project`.
    pub(super) fn check_names(&self, project: Project, tests: &[Test]) -> Result<()> {
        let mut names = self.names().filter(|name| Suite::of(name).is_none_or(|it| it.project() == project));
        match names.find(|name| !tests.iter().any(|test| is_within(name, &test.to_string()))) {
            Some(name) => Err(Failure::new(format!("{FILE}: there is no test {name}"))),
            None => Ok(()),
        }
    }

    pub(super) fn reason(&self, case: &str) -> Option<&str> {
        let entry = self.0.iter().find(|entry| entry.names.iter().any(|name| is_within(case, name)))?;
        Some(&entry.reason)
    }

    /// The unlisted cases that Mainstay fails, or that it skips although upstream etcd passes them.
    pub(super) fn unexpected(&self, ours: &[Record], upstream: &[Record]) -> Vec<String> {
        let passed_upstream = names_with(upstream, Verdict::Pass);
        let mut names = names_with(ours, Verdict::Skip);
        names.retain(|skipped| passed_upstream.iter().any(|name| is_within(name, skipped)));
        names.extend(names_with(ours, Verdict::Fail));
        names.retain(|name| self.reason(name).is_none());
        names
    }

    /// The listed names that have passed. That is no error, because some tests depend on the machine's speed.
    pub(super) fn passed(&self, ours: &[Record]) -> Vec<&String> {
        let (passed, failed) = (names_with(ours, Verdict::Pass), names_with(ours, Verdict::Fail));
        let covers = |cases: &[String], name: &str| cases.iter().any(|case| is_within(case, name));
        self.names().filter(|name| covers(&passed, name) && !covers(&failed, name)).collect()
    }
}

fn names_with(records: &[Record], verdict: Verdict) -> Vec<String> {
    records.iter().flat_map(|record| record.with(verdict).map(|case| record.name_of(case))).collect()
}

#[cfg(test)]
mod tests {
    use super::super::outcome::Verdict::{Fail, Pass, Skip};
    use super::super::outcome::tests::{record, test};
    use super::*;

    const LIST: &str = "# comment\ne2e/A\ne2e/B/x\n  First\n  reason.\n\ncommon/C\n  Second.\n";

    #[test]
    fn a_name_covers_its_subtests_and_nothing_else() {
        let expected = Expected::parse(LIST).unwrap();
        assert_eq!(expected.reason("e2e/A/y"), Some("First reason."));
        assert_eq!(expected.reason("e2e/B/x"), Some("First reason."));
        assert_eq!(expected.reason("common/C"), Some("Second."));
        for name in ["e2e/AB", "e2e/B", "e2e/B/y", "e2e/C"] {
            assert_eq!(expected.reason(name), None, "{name}");
        }
    }

    #[test]
    fn an_entry_needs_an_existing_test_and_a_reason() {
        assert!(Expected::parse("e2e/A\n").is_err());
        assert!(Expected::parse("  Reason.\n").is_err());
        let tests = ["e2e/A", "e2e/B", "common/C"].map(test);
        let check = |list, tests| Expected::parse(list).unwrap().check_names(Project::Etcd, tests);
        assert!(check(LIST, &tests).is_ok());
        assert!(check(LIST, &tests[1..]).is_err());
        assert!(check("e2e\n  All.\n", &tests).is_err());
        assert!(check("storage-etcd3/A\n  Of the other project.\n", &tests).is_ok());
        assert!(check("storage/A\n  Of no project.\n", &tests).is_err());
        Expected::parse(&super::super::read(FILE).unwrap()).unwrap();
    }

    #[test]
    fn other_failures_and_skips_of_mainstay_alone_are_unexpected() {
        let ours = [
            record("e2e/A", &[("", Pass, "")]),
            record("e2e/B", &[("/x", Fail, ""), ("/y", Fail, "")]),
            record("e2e/D", &[("/x", Skip, ""), ("/y", Skip, "")]),
        ];
        let upstream =
            [record("e2e/B", &[("/y", Fail, "")]), record("e2e/D", &[("/x/1", Pass, ""), ("/y", Skip, "")])];
        let expected = Expected::parse(LIST).unwrap();
        assert_eq!(expected.unexpected(&ours, &upstream), ["e2e/D/x", "e2e/B/y"]);
        assert_eq!(expected.passed(&ours), ["e2e/A"]);
    }
}
