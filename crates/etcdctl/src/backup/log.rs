//! The writer's log, on standard error.

use etcdutl::cli::{Exit, err};

use super::feed::now;
use super::past::shown;

/// Logs a message with the time in UTC.
pub(super) fn log(text: &str) {
    err(&format!("{} {text}\n", shown(now())));
}

/// The text of an error.
pub(super) fn reason(exit: &Exit) -> &str {
    exit.message.as_deref().unwrap_or_default()
}

/// A step that is repeated every few seconds. Only the first of consecutive failures is logged.
#[derive(Default)]
pub(super) struct Recurring {
    is_failing: bool,
}

impl Recurring {
    pub(super) fn report(&mut self, what: &str, failure: Option<&Exit>) {
        if let Some(exit) = failure.filter(|_| !self.is_failing) {
            log(&format!("{what}: {}", reason(exit)));
        }
        self.is_failing = failure.is_some();
    }
}
