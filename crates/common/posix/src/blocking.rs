//! Standard streams that another process has made non-blocking, as Node.js and ssh do. Go waits for them
//! (`os/file_unix.go`). The flag cannot be cleared, because that process shares it.

use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(2);

/// Waits where the stream would fail with `EAGAIN`.
#[derive(Debug)]
pub struct Blocking<T>(pub T);

#[allow(clippy::disallowed_methods, reason = "the caller expects to block")]
fn retry<T>(mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match operation() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(RETRY_INTERVAL),
            result => return result,
        }
    }
}

impl<T: Read> Read for Blocking<T> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        retry(|| self.0.read(bytes))
    }
}

impl<T: Write> Write for Blocking<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        retry(|| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        retry(|| self.0.flush())
    }
}
