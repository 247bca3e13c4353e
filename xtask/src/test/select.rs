//! Decides which tests a command line selects.

use super::catalog::{Catalog, Suite};
use super::sets::{NIGHTLY, NOT_QUICK, QUICK};
use crate::shell::{Failure, Result};

/// `CRATE`, `SUITE` or `CRATE/SUITE`, optionally followed by `::TEXT` for the tests whose names contain the text.
#[derive(Clone, Copy)]
pub(super) struct Pattern<'a>(pub(super) &'a str);

impl<'a> Pattern<'a> {
    /// The part that names suites, and the text, which is empty for whole suites.
    fn parts(self) -> (&'a str, &'a str) {
        self.0.split_once("::").unwrap_or((self.0, ""))
    }

    pub(super) fn names(self, suite: &Suite) -> bool {
        let (suites, _) = self.parts();
        match suites.split_once('/') {
            Some((package, name)) => package == suite.package && name == suite.name,
            None => suites == suite.package || suites == suite.name,
        }
    }

    pub(super) fn matches(self, suite: &Suite, test: &str) -> bool {
        self.names(suite) && test.contains(self.parts().1)
    }
}

/// Whether one of the patterns matches every test of the suite.
pub(super) fn covers(patterns: &[&str], suite: &Suite) -> bool {
    patterns.iter().any(|pattern| Pattern(pattern).matches(suite, ""))
}

pub(super) enum Selection {
    Quick,
    /// Everything that is in neither the quick nor the nightly set.
    Rest,
    /// The quick set and the rest.
    All,
    Nightly,
    Named(Vec<String>),
}

impl Selection {
    pub(super) fn parse(arguments: &[String], catalog: &Catalog) -> Result<Selection> {
        match arguments {
            [] => return Ok(Selection::Quick),
            [flag] if flag == "--all" => return Ok(Selection::All),
            [flag] if flag == "--rest" => return Ok(Selection::Rest),
            [flag] if flag == "--nightly" => return Ok(Selection::Nightly),
            _ => {}
        }
        if arguments.iter().any(|argument| argument.starts_with('-')) {
            return Err(Failure::new("expected either names or one of --all, --rest, --nightly and --list"));
        }
        match arguments.iter().find(|name| !catalog.suites().any(|suite| Pattern(name).names(suite))) {
            None => Ok(Selection::Named(arguments.to_vec())),
            Some(name) => Err(Failure::new(format!(
                "{name:?} is neither a crate nor a suite. These are the crates, each with its suites:\n{}",
                catalog.names().trim_end()
            ))),
        }
    }

    /// Whether the suite must be built, because some of its tests may be selected.
    pub(super) fn needs(&self, suite: &Suite) -> bool {
        let names = |pattern: &str| Pattern(pattern).names(suite);
        match self {
            Selection::Quick => QUICK.iter().copied().any(names) && !covers(NOT_QUICK, suite),
            Selection::Nightly => NIGHTLY.iter().copied().any(names),
            Selection::Rest | Selection::All if covers(NIGHTLY, suite) => false,
            Selection::Rest => !covers(QUICK, suite) || NOT_QUICK.iter().copied().any(names),
            Selection::All => true,
            Selection::Named(patterns) => patterns.iter().map(String::as_str).any(names),
        }
    }

    pub(super) fn includes(&self, suite: &Suite, test: &str) -> bool {
        let matches = |pattern: &str| Pattern(pattern).matches(suite, test);
        match self {
            Selection::Quick => QUICK.iter().copied().any(matches) && !NOT_QUICK.iter().copied().any(matches),
            Selection::Rest => {
                Selection::All.includes(suite, test) && !Selection::Quick.includes(suite, test)
            }
            Selection::All => !Selection::Nightly.includes(suite, test),
            Selection::Nightly => NIGHTLY.iter().copied().any(matches),
            Selection::Named(patterns) => patterns.iter().map(String::as_str).any(matches),
        }
    }

    /// The patterns that must match a test. One that does not is a typo, or refers to a renamed test.
    pub(super) fn required_patterns(&self) -> Vec<Pattern<'_>> {
        match self {
            Selection::Quick => QUICK.iter().copied().map(Pattern).collect(),
            Selection::Nightly => NIGHTLY.iter().copied().map(Pattern).collect(),
            Selection::Rest | Selection::All => NOT_QUICK.iter().copied().map(Pattern).collect(),
            Selection::Named(patterns) => patterns.iter().map(|pattern| Pattern(pattern)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suite(package: &str, name: &str) -> Suite {
        Suite { package: package.into(), name: name.into() }
    }

    #[test]
    fn patterns_name_crates_suites_and_tests() {
        let matches = |pattern| Pattern(pattern).matches(&suite("e2e", "tls"), "peers::a_test");
        for pattern in ["e2e", "tls", "e2e/tls", "tls::a_test", "tls::peers::a", "e2e/tls::peers", "tls::"] {
            assert!(matches(pattern), "{pattern}");
        }
        for pattern in ["", "tl", "parity/tls", "e2e/", "tls::other", "a_test", "::a_test"] {
            assert!(!matches(pattern), "{pattern}");
        }
    }

    #[test]
    fn every_test_is_built_and_run_by_exactly_one_set() {
        let listed = QUICK.iter().chain(NOT_QUICK).chain(NIGHTLY).map(|pattern| Pattern(pattern).parts().1);
        let tests: Vec<&str> = listed.chain(["a_new_test"]).collect();
        for suite in Catalog::load().unwrap().suites().chain([&suite("e2e", "new"), &suite("new", "unit")]) {
            for test in &tests {
                let runs = |set: &&Selection| set.needs(suite) && set.includes(suite, test);
                assert_eq!(
                    [Selection::Quick, Selection::Rest, Selection::Nightly].iter().filter(runs).count(),
                    1,
                    "{suite} {test}"
                );
            }
        }
        assert!(!Selection::Quick.needs(&suite("parity", "unit")));
    }

    #[test]
    fn an_unknown_name_is_an_error_that_lists_the_names() {
        let catalog = Catalog::load().unwrap();
        let parse = |words: &[&str]| {
            let words: Vec<String> = words.iter().map(ToString::to_string).collect();
            Selection::parse(&words, &catalog).err().map(|failure| failure.to_string())
        };
        assert_eq!(parse(&["faults", "bolt", "cluster::any"]), None);
        let error = parse(&["faults", "fault"]).unwrap();
        assert!(error.starts_with("\"fault\" is neither") && error.contains(" faults "), "{error}");
        assert!(parse(&["--all", "faults"]).unwrap().contains("either names or"));
    }
}
