//! The errors of the client, printed as by Go's client.

use std::fmt;

use api::ErrorCode;
use api::error::{Code, Status};

/// Why a call, or the client itself, failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The status that the server returned, or one that describes a broken connection.
    Status(Status),
    /// The caller's deadline passed.
    DeadlineExceeded,
    /// An invalid setting, such as an endpoint or a file.
    Config(String),
    /// The server cancelled a watch, for a reason that is not an [`ErrorCode`].
    Canceled(String),
    /// The lease of a session has expired while it waited for a lock.
    SessionExpired,
    /// The caller is not the leader of the election.
    NotLeader,
}

impl Error {
    /// The gRPC code.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Error::Status(status) => Code::of(status.code),
            Error::DeadlineExceeded => Code::DeadlineExceeded,
            Error::Config(_) => Code::InvalidArgument,
            Error::Canceled(_) => Code::FailedPrecondition,
            Error::SessionExpired | Error::NotLeader => Code::Aborted,
        }
    }

    /// Whether the same request may succeed once the cluster has recovered.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        matches!(self.code(), Code::Unavailable | Code::DeadlineExceeded)
    }

    /// Whether this is the given error. Compares texts, because codes differ between releases.
    #[must_use]
    pub fn is(&self, error: ErrorCode) -> bool {
        matches!(self, Error::Status(status) if status.message == error.message())
    }

    /// Converts the cancel reason of a watch, into an [`ErrorCode`] if its text is known.
    #[must_use]
    pub fn of_cancel_reason(reason: &str) -> Error {
        match ErrorCode::of_message(reason) {
            Some(error) => error.into(),
            None => Error::Canceled(reason.to_owned()),
        }
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Error {
        Error::Status(Status::new(Code::Unavailable, message.into()))
    }
}

/// Errors of etcd are printed as their text only, others in gRPC's format.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Status(status) if is_of_etcd(&status.message) => f.write_str(&status.message),
            Error::Status(status) => write!(f, "{status}"),
            Error::DeadlineExceeded => f.write_str("context deadline exceeded"),
            Error::Config(text) | Error::Canceled(text) => f.write_str(text),
            Error::SessionExpired => f.write_str(ErrorCode::SessionExpired.message()),
            Error::NotLeader => f.write_str("election: not leader"),
        }
    }
}

fn is_of_etcd(message: &str) -> bool {
    message.starts_with("etcdserver: ") && ErrorCode::of_message(message).is_some()
}

impl std::error::Error for Error {}

impl From<ErrorCode> for Error {
    fn from(error: ErrorCode) -> Error {
        Error::Status(error.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_printed_as_by_gos_client() {
        for (error, text) in [
            (Error::from(ErrorCode::EmptyKey), "etcdserver: key is not provided"),
            (Error::unavailable("x"), "rpc error: code = Unavailable desc = x"),
            (Error::SessionExpired, "mutex: session is expired"),
        ] {
            assert_eq!(error.to_string(), text);
        }
    }
}
