//! The writer's log, on standard error.

use cli::err;

use super::feed::now;
use super::past::shown;
use crate::Error;

/// Logs a message with the time in UTC.
pub fn log(text: &str) {
    err(&format!("{} {text}\n", shown(now())));
}

/// A step that is repeated every few seconds. Only the first of consecutive failures is logged.
#[derive(Default)]
pub(super) struct Recurring {
    is_failing: bool,
}

impl Recurring {
    pub(super) fn report(&mut self, what: &str, failure: Option<&Error>) {
        if let Some(error) = failure.filter(|_| !self.is_failing) {
            log(&format!("{what}: {error}"));
        }
        self.is_failing = failure.is_some();
    }
}
