//! Every error that a client can see, with its gRPC code and its exact text. Clients compare both.
//!
//! Most are errors of etcd's API, whose texts begin with `etcdserver: `. Two of those (`TooManyRequests`,
//! `MemberNotEnoughStarted`) are sent with the code Unknown, as by Go, although the client libraries declare
//! other codes for them. The others are errors of Go's internal packages, which reach clients unchanged.

use std::borrow::Cow;
use std::fmt;

// Why a Mainstay member rejects requests. Its status lists these among the errors, where the tools find them.

/// Its disk is full, and a quorum has continued without it.
pub const DISK_FULL: &str = "etcdserver: the disk of this member is full; ask another member";
/// It has returned to raft, but is still behind.
pub const CATCHING_UP: &str = "etcdserver: this member is catching up; use another member";
/// Its WAL or database no longer has its name.
pub const FILES_LOST: &str = "etcdserver: the data files of this member were deleted or replaced; do not restart it, and run etcdctl doctor";
/// It is isolated.
pub const DATA_DIFFERS: &str = "etcdserver: the data of this member differs from that of a majority; use another member, and run etcdctl doctor";

macro_rules! codes {
    ($($name:ident = $number:literal, $http:literal;)*) => {
        /// The status codes of gRPC.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Code {
            $(#[doc = concat!("Number ", stringify!($number), "; the JSON gateway answers HTTP ", stringify!($http), ".")]
            $name = $number,)*
        }

        impl Code {
            /// All codes in the order of their numbers.
            pub const ALL: &[Code] = &[$(Code::$name,)*];

            /// The name as Go prints it (`rpc error: code = NAME desc = ...`).
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Code::$name => stringify!($name),)* }
            }

            /// The HTTP status that the JSON gateway sends for this code.
            #[must_use]
            pub const fn http_status(self) -> u16 {
                match self { $(Code::$name => $http,)* }
            }

            /// The number on the wire.
            #[must_use]
            pub const fn number(self) -> i32 {
                self as i32
            }

            /// The code with this number on the wire. Undefined numbers count as Unknown, as gRPC requires.
            #[must_use]
            pub fn of(number: i32) -> Code {
                usize::try_from(number).ok().and_then(|n| Self::ALL.get(n)).copied().unwrap_or(Code::Unknown)
            }
        }
    };
}

codes! {
    Ok = 0, 200;
    Canceled = 1, 499;
    Unknown = 2, 500;
    InvalidArgument = 3, 400;
    DeadlineExceeded = 4, 504;
    NotFound = 5, 404;
    AlreadyExists = 6, 409;
    PermissionDenied = 7, 403;
    ResourceExhausted = 8, 429;
    FailedPrecondition = 9, 400;
    Aborted = 10, 409;
    OutOfRange = 11, 400;
    Unimplemented = 12, 501;
    Internal = 13, 500;
    Unavailable = 14, 503;
    DataLoss = 15, 500;
    Unauthenticated = 16, 401;
}

macro_rules! errors {
    ($($name:ident = $code:ident, $message:literal;)*) => {
        /// An error with a fixed text.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum ErrorCode {
            $(#[doc = concat!(stringify!($code), ": `", $message, "`")] $name,)*
        }

        impl ErrorCode {
            /// All errors, in the order of the table.
            pub const ALL: &[ErrorCode] = &[$(ErrorCode::$name,)*];

            /// The gRPC code on the wire.
            #[must_use]
            pub const fn grpc(self) -> Code {
                match self { $(ErrorCode::$name => Code::$code,)* }
            }

            /// The text on the wire.
            #[must_use]
            pub const fn message(self) -> &'static str {
                match self { $(ErrorCode::$name => $message,)* }
            }
        }
    };
}

errors! {
    EmptyKey = InvalidArgument, "etcdserver: key is not provided";
    KeyNotFound = InvalidArgument, "etcdserver: key not found";
    ValueProvided = InvalidArgument, "etcdserver: value is provided";
    LeaseProvided = InvalidArgument, "etcdserver: lease is provided";
    TooManyOps = InvalidArgument, "etcdserver: too many operations in txn request";
    DuplicateKey = InvalidArgument, "etcdserver: duplicate key given in txn request";
    InvalidClientApiVersion = InvalidArgument, "etcdserver: invalid client api version";
    InvalidSortOption = InvalidArgument, "etcdserver: invalid sort option";
    Compacted = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FutureRev = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    NoSpace = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    LeaseNotFound = NotFound, "etcdserver: requested lease not found";
    LeaseExist = FailedPrecondition, "etcdserver: lease already exists";
    LeaseTtlTooLarge = OutOfRange, "etcdserver: too large lease TTL";
    WatchCanceled = Canceled, "etcdserver: watch canceled";
    MemberExist = FailedPrecondition, "etcdserver: member ID already exist";
    PeerUrlExist = FailedPrecondition, "etcdserver: Peer URLs already exists";
    MemberNotEnoughStarted = Unknown, "etcdserver: re-configuration failed due to not enough started members";
    MemberBadUrls = InvalidArgument, "etcdserver: given member URLs are invalid";
    MemberNotFound = NotFound, "etcdserver: member not found";
    MemberNotLearner = FailedPrecondition, "etcdserver: can only promote a learner member";
    LearnerNotReady = FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    TooManyLearners = FailedPrecondition, "etcdserver: too many learner members in cluster";
    ClusterIdMismatch = FailedPrecondition, "etcdserver: cluster ID mismatch";
    RequestTooLarge = InvalidArgument, "etcdserver: request is too large";
    TooManyRequests = Unknown, "etcdserver: too many requests";
    RootUserNotExist = FailedPrecondition, "etcdserver: root user does not exist";
    RootRoleNotExist = FailedPrecondition, "etcdserver: root user does not have root role";
    UserAlreadyExist = FailedPrecondition, "etcdserver: user name already exists";
    UserEmpty = InvalidArgument, "etcdserver: user name is empty";
    UserNotFound = FailedPrecondition, "etcdserver: user name not found";
    RoleAlreadyExist = FailedPrecondition, "etcdserver: role name already exists";
    RoleNotFound = FailedPrecondition, "etcdserver: role name not found";
    RoleEmpty = InvalidArgument, "etcdserver: role name is empty";
    AuthFailed = InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    PermissionNotGiven = InvalidArgument, "etcdserver: permission not given";
    PermissionDenied = PermissionDenied, "etcdserver: permission denied";
    RoleNotGranted = FailedPrecondition, "etcdserver: role is not granted to the user";
    PermissionNotGranted = FailedPrecondition, "etcdserver: permission is not granted to the role";
    AuthNotEnabled = FailedPrecondition, "etcdserver: authentication is not enabled";
    InvalidAuthToken = Unauthenticated, "etcdserver: invalid auth token";
    InvalidAuthMgmt = InvalidArgument, "etcdserver: invalid auth management";
    AuthOldRevision = InvalidArgument, "etcdserver: revision of auth store is old";
    NoLeader = Unavailable, "etcdserver: no leader";
    NotLeader = FailedPrecondition, "etcdserver: not leader";
    LeaderChanged = Unavailable, "etcdserver: leader changed";
    NotCapable = FailedPrecondition, "etcdserver: not capable";
    Stopped = Unavailable, "etcdserver: server stopped";
    Timeout = Unavailable, "etcdserver: request timed out";
    TimeoutDueToLeaderFail = Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    TimeoutDueToConnectionLost = Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    TimeoutWaitAppliedIndex = Unavailable, "etcdserver: request timed out, waiting for the applied index took too long";
    Unhealthy = Unavailable, "etcdserver: unhealthy cluster";
    Corrupt = DataLoss, "etcdserver: corrupt cluster";
    NotSupportedForLearner = FailedPrecondition, "etcdserver: rpc not supported for learner";
    BadLeaderTransferee = FailedPrecondition, "etcdserver: bad leader transferee";
    WrongDowngradeVersionFormat = InvalidArgument, "etcdserver: wrong downgrade target version format";
    InvalidDowngradeTargetVersion = InvalidArgument, "etcdserver: invalid downgrade target version";
    ClusterVersionUnavailable = FailedPrecondition, "etcdserver: cluster version not found during downgrade";
    DowngradeInProcess = FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    NoInflightDowngrade = FailedPrecondition, "etcdserver: no inflight downgrade job";
    Canceled = Canceled, "etcdserver: request canceled";
    DeadlineExceeded = DeadlineExceeded, "etcdserver: context deadline exceeded";
    TimeoutLeaderTransfer = Unknown, "etcdserver: request timed out, leader transfer took too long";
    UnknownMethod = Unknown, "etcdserver: unknown method";
    NotPrimary = Unknown, "not a primary lessor";
    LeaseHttpTimeout = Unknown, "waiting for node to catch up its applied index has timed out";
    NoPasswordUser = Unknown, "auth: authentication failed, password was given for no password user";
    VerifyOnly = Unknown, "auth: token signing attempted with verify-only key";
    PasswordTooLong = Unknown, "bcrypt: password length exceeds 72 bytes";
    MissingLeaderKey = Unknown, "\"leader\" field must be provided";
    ElectionNoLeader = Unknown, "election: no leader";
    ElectionNotLeader = Unknown, "election: not leader";
    SessionExpired = Unknown, "mutex: session is expired";
    RangeStreamSorted = Unimplemented, "RangeStream does not support custom sort orders";
    RangeStreamFiltered = Unimplemented, "RangeStream does not support revision filters";
    ContextDeadlineExceeded = DeadlineExceeded, "context deadline exceeded";
    ContextCanceled = Canceled, "context canceled";
    UnknownHealthService = NotFound, "unknown service";
    GatewayMethodNotAllowed = Unimplemented, "Method Not Allowed";
    GatewayNotFound = NotFound, "Not Found";
}

impl ErrorCode {
    /// The number of the gRPC code on the wire.
    #[must_use]
    pub const fn code(self) -> i32 {
        self.grpc().number()
    }

    /// The error with this text. Clients identify errors by text, because codes differ between releases and
    /// texts do not.
    #[must_use]
    pub fn of_message(message: &str) -> Option<ErrorCode> {
        Self::ALL.iter().copied().find(|e| e.message() == message)
    }

    /// The text of this error inside etcd's server. Log lines, metrics and answers between members have it
    /// instead of the one for clients.
    #[must_use]
    pub const fn inner(self) -> &'static str {
        match self {
            ErrorCode::MemberExist => "membership: ID exists",
            ErrorCode::MemberNotFound => "membership: ID not found",
            ErrorCode::PeerUrlExist => "membership: peerURL exists",
            ErrorCode::MemberNotLearner => "membership: can only promote a learner member",
            ErrorCode::TooManyLearners => "membership: too many learner members in cluster",
            ErrorCode::Compacted => "mvcc: required revision has been compacted",
            ErrorCode::FutureRev => "mvcc: required revision is a future revision",
            ErrorCode::NoSpace => "etcdserver: no space",
            ErrorCode::LeaseNotFound => "lease not found",
            ErrorCode::LeaseExist => "lease already exists",
            ErrorCode::LeaseTtlTooLarge => "too large lease TTL",
            ErrorCode::RootUserNotExist => "auth: root user does not exist",
            ErrorCode::RootRoleNotExist => "auth: root user does not have root role",
            ErrorCode::UserAlreadyExist => "auth: user already exists",
            ErrorCode::UserEmpty => "auth: user name is empty",
            ErrorCode::UserNotFound => "auth: user not found",
            ErrorCode::RoleAlreadyExist => "auth: role already exists",
            ErrorCode::RoleNotFound => "auth: role not found",
            ErrorCode::RoleEmpty => "auth: role name is empty",
            ErrorCode::AuthFailed => "auth: authentication failed, invalid user ID or password",
            ErrorCode::PermissionNotGiven => "auth: permission not given",
            ErrorCode::PermissionDenied => "auth: permission denied",
            ErrorCode::RoleNotGranted => "auth: role is not granted to the user",
            ErrorCode::PermissionNotGranted => "auth: permission is not granted to the role",
            ErrorCode::AuthNotEnabled => "auth: authentication is not enabled",
            ErrorCode::AuthOldRevision => "auth: revision in header is old",
            ErrorCode::InvalidAuthToken => "auth: invalid auth token",
            ErrorCode::InvalidAuthMgmt => "auth: invalid auth management",
            ErrorCode::Canceled => "etcdserver: request cancelled",
            _ => self.message(),
        }
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for ErrorCode {}

/// The status of a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Number of the gRPC code.
    pub code: i32,
    /// The error text.
    pub message: Cow<'static, str>,
    /// Set if this process could not parse the request. It is not sent.
    pub malformed: Option<crate::wire::Malformed>,
}

impl Status {
    /// A status with any text.
    #[must_use]
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Status {
        Status { code: code.number(), message: message.into(), malformed: None }
    }

    /// A status with a constant text, for constants.
    pub const fn fixed(code: Code, message: &'static str) -> Status {
        Status { code: code.number(), message: Cow::Borrowed(message), malformed: None }
    }

    /// A status for an internal error that is not in the table: the code Unknown with the error's own text.
    #[must_use]
    pub fn unknown(message: impl Into<Cow<'static, str>>) -> Status {
        Status::new(Code::Unknown, message)
    }

    /// The text of the error inside etcd's server: see [`ErrorCode::inner`].
    #[must_use]
    pub fn inner(&self) -> &str {
        match ErrorCode::of_message(&self.message) {
            Some(code) => code.inner(),
            None => &self.message,
        }
    }

    /// The error for a message longer than the receive limit.
    #[must_use]
    pub fn message_too_large(size: usize, limit: usize) -> Status {
        Status::new(
            Code::ResourceExhausted,
            format!("grpc: received message larger than max ({size} vs. {limit})"),
        )
    }

    /// The error for a path with an unknown service.
    #[must_use]
    pub fn unknown_service(service: &str) -> Status {
        Status::new(Code::Unimplemented, format!("unknown service {service}"))
    }

    /// The error for a path with a known service but an unknown method.
    #[must_use]
    pub fn unknown_method(method: &str, service: &str) -> Status {
        Status::new(Code::Unimplemented, format!("unknown method {method} for service {service}"))
    }
}

impl From<ErrorCode> for Status {
    fn from(error: ErrorCode) -> Status {
        Status { code: error.code(), message: Cow::Borrowed(error.message()), malformed: None }
    }
}

/// The format in which Go prints a status. The cancel reason of a watch has this form when a permission is
/// missing.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rpc error: code = {} desc = {}", Code::of(self.code).name(), self.message)
    }
}

impl std::error::Error for Status {}

/// Cancel reasons of a watch that are not texts of an [`ErrorCode`].
pub mod cancel_reason {
    /// The end of the range is not after its key.
    pub const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
    /// The watch id is already in use on this stream.
    pub const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
}
