//! The results of the checks that precede a change. A check that fails ends the command with an [`crate::Error`] instead.

use std::cell::RefCell;

use cli::check::{self, Check, Status};

const PASSED: &str =
    "All checks have passed, and nothing was changed. Next, repeat the command without --dry-run.\n";

/// The results of one command.
#[derive(Default)]
pub(crate) struct Checks(RefCell<Vec<Check>>);

impl Checks {
    pub(crate) fn add(&self, check: Check) {
        self.0.borrow_mut().push(check);
    }

    /// The summary, unless every check has passed.
    fn gaps(&self) -> Option<String> {
        let checks = self.0.borrow();
        checks.iter().any(|it| it.status != Status::Passed).then(|| check::summary(&checks))
    }

    /// The output of a dry run.
    pub(crate) fn dry_run(&self) -> String {
        match self.gaps() {
            Some(gaps) => {
                format!("{gaps}Nothing was changed. To continue, repeat the command without --dry-run.\n")
            }
            None => PASSED.into(),
        }
    }

    /// Reports what was not checked. This precedes the first change, because a gap may explain a later failure.
    pub(crate) fn report(&self) {
        if let Some(gaps) = self.gaps() {
            cli::err(&gaps);
        }
    }
}
