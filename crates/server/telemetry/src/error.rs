//! Why a facility of the process could not be set up.

use std::{fmt, io};

/// A failure while logging, tracing or a runtime is being set up.
#[derive(Debug)]
pub enum SetupError {
    /// A log output cannot be opened. It holds etcd's text.
    LogOutput(String),
    /// `--log-rotation-config-json` is malformed. It holds etcd's text.
    LogRotation(String),
    /// The tracing settings are not valid, or the exporter cannot start.
    Tracing(String),
    /// The process is out of file descriptors.
    Runtime(io::Error),
    /// The operating system provides no random bytes.
    Random(getrandom::Error),
}

impl fmt::Display for SetupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LogOutput(text) | Self::LogRotation(text) | Self::Tracing(text) => f.write_str(text),
            Self::Runtime(error) => write!(f, "cannot create an event loop: {error}"),
            Self::Random(error) => write!(f, "cannot get random bytes from the operating system: {error}"),
        }
    }
}

impl std::error::Error for SetupError {}

impl From<SetupError> for String {
    fn from(error: SetupError) -> String {
        error.to_string()
    }
}
