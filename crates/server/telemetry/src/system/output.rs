//! Standard output and standard error of commands that print something and end. Neither may be there.

use std::io::{ErrorKind, Write};
use std::process::ExitCode;

/// The exit code that shells report for a process that wrote to a pipe without a reader.
const BROKEN_PIPE: u8 = 141;

/// Writes to standard output, and returns the exit code. As in `etcdctl`, a reader that has left ends the
/// command without a word, and other output that is lost is an error.
pub fn print(text: &str) -> ExitCode {
    let mut stdout = posix::Blocking(std::io::stdout().lock());
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.kind() == ErrorKind::BrokenPipe => ExitCode::from(BROKEN_PIPE),
        Err(error) => {
            complain(&format!("Error: write standard output: {error}\n"));
            ExitCode::FAILURE
        }
    }
}

/// Writes to standard error, in order with log messages and without waiting for a reader.
pub fn complain(text: &str) {
    crate::logging::STDERR.write(text);
}
