//! Runs tools to their end.

use std::path::Path;
use std::process::Command;

use crate::waits::{PATIENCE, output_with_input};

/// The start of the line in which Mainstay's `etcdctl` names why it has no connection. Upstream's has no such line.
pub const CONNECTION_CAUSE: &str = "Cannot connect to ";

/// The result of a tool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    /// Exit code; -1 when a signal ended it.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Output {
    /// Standard output of a run that must have worked.
    ///
    /// Panics, showing standard error, when it did not.
    pub fn ok(self) -> String {
        assert_eq!(self.code, 0, "stdout: {}\nstderr: {}", self.stdout, self.stderr);
        self.stdout
    }
}

/// Runs a tool without input.
pub fn run(program: &Path, arguments: &[&str]) -> Output {
    run_with_input(program, arguments, "")
}

/// Runs a tool with text on its standard input.
///
/// Panics when it has not ended after [`PATIENCE`].
pub fn run_with_input(program: &Path, arguments: &[&str], input: &str) -> Output {
    let mut command = Command::new(program);
    command.args(arguments).env_remove("ETCDCTL_ENDPOINTS");
    let output = output_with_input(&mut command, input, PATIENCE);
    Output {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// A length of time as Go prints one that was measured: `2.5ms`, `17µs`, `1.5s`, but not `1000s`.
pub fn is_duration(word: &str) -> bool {
    let unit = word.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let number = &word[..word.len() - unit.len()];
    !number.is_empty() && (["ns", "µs", "ms"].contains(&unit) || (unit == "s" && number.contains('.')))
}

#[cfg(test)]
mod tests {
    #[test]
    fn measured_times_are_told_from_other_words() {
        for time in ["2.5ms", "855.653µs", "900ns", "1.5s", "12ms"] {
            assert!(super::is_duration(time), "{time}");
        }
        for word in ["1000s", "ms", "items", "3.7.4", "", "µs"] {
            assert!(!super::is_duration(word), "{word}");
        }
    }
}
