//! How a request has ended.

use api::error::{Code, ErrorCode};

/// How a request has ended, and the error that its client got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub(crate) kind: Kind,
    pub(crate) code: Option<Code>,
    pub(crate) error: Option<Box<str>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Ok,
    Denied,
    Limited,
    Failed,
    /// The request may have taken effect, or may still do so.
    Unknown,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Ok => "ok",
            Kind::Denied => "denied",
            Kind::Limited => "limited",
            Kind::Failed => "failed",
            Kind::Unknown => "unknown",
        }
    }
}

impl Outcome {
    /// The request has succeeded.
    pub const OK: Outcome = Outcome { kind: Kind::Ok, code: None, error: None };
    /// The request has not ended, or its end was not observed.
    pub const UNKNOWN: Outcome = Outcome { kind: Kind::Unknown, code: None, error: None };

    /// Of a gRPC status. Only fixed messages are kept, because others can quote the request.
    pub fn of_status(code: i32, message: &str) -> Outcome {
        if code == Code::Ok.number() {
            return Outcome::OK;
        }
        if limits::is_rejection(code, message) {
            return Outcome { kind: Kind::Limited, code: Some(Code::of(code)), error: Some(message.into()) };
        }
        // The lock and election services send every error with the code Unknown, so the message identifies it.
        let (code, known) = (Code::of(code), ErrorCode::of_message(message));
        let kind = match (known, known.map_or(code, ErrorCode::grpc)) {
            (_, Code::PermissionDenied | Code::Unauthenticated) => Kind::Denied,
            (Some(ErrorCode::UserEmpty | ErrorCode::AuthOldRevision), _) => Kind::Denied,
            (Some(ErrorCode::AuthFailed | ErrorCode::NoPasswordUser), _) => Kind::Denied,
            (_, Code::Canceled | Code::DeadlineExceeded | Code::Unavailable) => Kind::Unknown,
            (Some(ErrorCode::TimeoutLeaderTransfer), _) | (None, Code::Unknown) => Kind::Unknown,
            _ => Kind::Failed,
        };
        Outcome { kind, code: Some(code), error: known.map(|error| error.message().into()) }
    }

    /// Of the status of an HTTP response.
    pub fn of_http(status: u16) -> Outcome {
        let kind = match status {
            200..300 => Kind::Ok,
            401 | 403 | 421 => Kind::Denied,
            _ => Kind::Failed,
        };
        Outcome { kind, code: None, error: None }
    }

    /// Whether authentication, a permission or a limit has stopped the request.
    pub fn is_denial(&self) -> bool {
        matches!(self.kind, Kind::Denied | Kind::Limited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_leave_the_effect_open_are_unknown() {
        for (error, kind) in [
            (ErrorCode::Timeout, Kind::Unknown),
            (ErrorCode::LeaderChanged, Kind::Unknown),
            (ErrorCode::AuthFailed, Kind::Denied),
            (ErrorCode::InvalidAuthToken, Kind::Denied),
            (ErrorCode::NoSpace, Kind::Failed),
            (ErrorCode::LeaseNotFound, Kind::Failed),
        ] {
            for code in [error.code(), Code::Unknown.number()] {
                assert_eq!(Outcome::of_status(code, error.message()).kind, kind, "{error:?}");
            }
        }
        assert_eq!(Outcome::of_status(Code::Canceled.number(), "").kind, Kind::Unknown);
        assert_eq!(Outcome::of_status(Code::Internal.number(), "cannot parse \"secret\"").error, None);
    }
}
