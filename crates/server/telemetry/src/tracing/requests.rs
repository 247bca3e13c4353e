//! Names, attributes and events of spans, as in etcd.

use api::ErrorCode;
use api::error::Code;
use api::etcdserverpb as pb;
use api::methods::Method;
use api::otlp::any_value::Value;
use api::otlp::{AnyValue, Event, KeyValue, SpanStatus, StatusCode};
use etcdserver::apply::request::Txn;
use pb::downgrade_request::DowngradeAction;
use pb::request_op::Request;
use prost::Message;

/// Longest text of an attribute; keys may be as long as a request.
const TEXT_MAX_BYTES: usize = 4096;

/// gRPC's codes as its documents spell them.
const CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Errors of checks that come before the part of etcd that creates spans.
const EARLY: [ErrorCode; 16] = [
    ErrorCode::EmptyKey,
    ErrorCode::ValueProvided,
    ErrorCode::LeaseProvided,
    ErrorCode::TooManyOps,
    ErrorCode::DuplicateKey,
    ErrorCode::InvalidSortOption,
    ErrorCode::NoSpace,
    ErrorCode::NotSupportedForLearner,
    ErrorCode::InvalidClientApiVersion,
    ErrorCode::NoLeader,
    ErrorCode::AuthFailed,
    ErrorCode::AuthNotEnabled,
    ErrorCode::WrongDowngradeVersionFormat,
    ErrorCode::InvalidDowngradeTargetVersion,
    ErrorCode::ClusterVersionUnavailable,
    ErrorCode::DowngradeInProcess,
];

/// Errors that refuse a request before it is proposed.
const UNPROPOSED: [ErrorCode; 3] =
    [ErrorCode::TooManyRequests, ErrorCode::RequestTooLarge, ErrorCode::InvalidAuthToken];

/// What the server does for a call.
pub struct Work {
    pub(super) name: &'static str,
    pub(super) attributes: Vec<KeyValue>,
    /// Whether it goes through the log.
    pub(super) is_proposed: bool,
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.into(), value: Some(AnyValue { value: Some(value) }) }
}

fn text(key: &str, bytes: &[u8]) -> KeyValue {
    let shown = &bytes[..bytes.len().min(TEXT_MAX_BYTES)];
    attribute(key, Value::StringValue(String::from_utf8_lossy(shown).into_owned()))
}

/// The name of a service.
pub(super) fn name(key: &str, value: &str) -> KeyValue {
    text(key, value.as_bytes())
}

pub(super) fn number(key: &str, value: i64) -> KeyValue {
    attribute(key, Value::IntValue(value))
}

fn flag(key: &str, value: bool) -> KeyValue {
    attribute(key, Value::BoolValue(value))
}

/// The work that a message asks for; `None` where etcd has no span for it, or the message cannot be read.
pub(super) fn of_message(method: Method, message: &[u8]) -> Option<Work> {
    let read = |name, attributes| Some(Work { name, attributes, is_proposed: false });
    let write = |name, attributes| Some(Work { name, attributes, is_proposed: true });
    match method {
        Method::KvRange | Method::KvRangeStream => {
            let mut attributes = of_range(&pb::RangeRequest::decode(message).ok()?);
            if method == Method::KvRange {
                return read("range", attributes);
            }
            // etcd leaves out this attribute, `keys_only`, for streams.
            attributes.pop();
            read("range_streaming", attributes)
        }
        Method::KvPut => write("put", vec![text("key", &pb::PutRequest::decode(message).ok()?.key)]),
        Method::KvDeleteRange => {
            let request = pb::DeleteRangeRequest::decode(message).ok()?;
            write("delete_range", range(&request.key, &request.range_end))
        }
        Method::KvTxn => txn(message),
        Method::KvCompact => {
            let request = pb::CompactionRequest::decode(message).ok()?;
            write("compact", vec![flag("is_physical", request.physical), number("rev", request.revision)])
        }
        Method::LeaseGrant => {
            let request = pb::LeaseGrantRequest::decode(message).ok()?;
            write("lease_grant", vec![number("id", request.id), number("ttl", request.ttl)])
        }
        Method::LeaseRevoke => {
            write("lease_revoke", vec![number("id", pb::LeaseRevokeRequest::decode(message).ok()?.id)])
        }
        _ => None,
    }
}

fn range(key: &[u8], end: &[u8]) -> Vec<KeyValue> {
    vec![text("range_begin", key), text("range_end", end)]
}

fn of_range(request: &pb::RangeRequest) -> Vec<KeyValue> {
    let mut attributes = range(&request.key, &request.range_end);
    attributes.extend([
        number("rev", request.revision),
        number("limit", request.limit),
        flag("count_only", request.count_only),
        flag("keys_only", request.keys_only),
    ]);
    attributes
}

fn key_of(operation: &Request) -> &[u8] {
    match operation {
        Request::RequestPut(put) => &put.key,
        Request::RequestRange(range) => &range.key,
        Request::RequestDeleteRange(delete) => &delete.key,
        Request::RequestTxn(_) => &[],
    }
}

fn txn(message: &[u8]) -> Option<Work> {
    let is_read_only = Txn::parse(message).ok()?.is_read_only();
    let request = pb::TxnRequest::decode(message).ok()?;
    let operations = || request.success.iter().filter_map(|op| op.request.as_ref());
    let first_kind = operations().next().map_or("", |op| match op {
        Request::RequestPut(_) => "put",
        Request::RequestRange(_) => "range",
        Request::RequestDeleteRange(_) => "delete_range",
        Request::RequestTxn(_) => "txn",
    });
    let lease =
        operations().find_map(|op| if let Request::RequestPut(put) = op { Some(put.lease) } else { None });
    let compared =
        request.compare.iter().map(|compare| compare.key.as_ref()).find(|key: &&[u8]| !key.is_empty());
    let attributes = vec![
        text("compare_first_key", compared.unwrap_or_default()),
        text("success_first_key", operations().map(key_of).find(|key| !key.is_empty()).unwrap_or_default()),
        text("success_first_type", first_kind.as_bytes()),
        number("success_first_lease", lease.unwrap_or(-1)),
        number("compare_len", request.compare.len() as i64),
        number("success_len", request.success.len() as i64),
        number("failure_len", request.failure.len() as i64),
        flag("read_only", is_read_only),
    ];
    Some(Work { name: "txn", attributes, is_proposed: !is_read_only })
}

/// Whether a call without work of its own goes through the log.
pub(super) fn is_proposed(method: Method, message: &[u8]) -> bool {
    match method {
        Method::MaintenanceAlarm => true,
        Method::MaintenanceDowngrade => pb::DowngradeRequest::decode(message)
            .is_ok_and(|request| request.action() != DowngradeAction::Validate),
        _ => method.path().starts_with("/etcdserverpb.Auth/"),
    }
}

/// A keepalive of a lease.
pub fn renewal(lease: i64) -> Work {
    Work { name: "lease_renew", attributes: vec![number("id", lease)], is_proposed: false }
}

/// The read of a health check.
pub(super) fn check() -> Work {
    let request = pb::RangeRequest { limit: 1, keys_only: true, ..Default::default() };
    Work { name: "range", attributes: of_range(&request), is_proposed: false }
}

/// The span of a watcher.
pub fn watcher(create: &pb::WatchCreateRequest) -> Work {
    // Normalized as in etcd: without a key it is the first one, and an end of one zero byte is no end.
    let key = if create.key.is_empty() { &[0][..] } else { &create.key };
    let end = if create.range_end.as_ref() == [0] { &[][..] } else { &create.range_end };
    let attributes = vec![
        text("key", key),
        text("range_end", end),
        number("start_rev", create.start_revision),
        flag("progress_notify", create.progress_notify),
        flag("prev_kv", create.prev_kv),
        flag("fragment", create.fragment),
    ];
    Work { name: "watch", attributes, is_proposed: false }
}

/// The first attributes in the span of a call.
pub(super) fn of_call(name: &str) -> Vec<KeyValue> {
    vec![text("rpc.method", name.as_bytes()), text("rpc.system.name", b"grpc")]
}

/// The address that a call came to: host and port, or the path of a socket file.
pub(super) fn of_address(local: &str) -> Vec<KeyValue> {
    let Some((host, port)) = local.rsplit_once(':') else {
        return vec![text("server.address", local.as_bytes())];
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let mut attributes = vec![text("server.address", host.as_bytes())];
    attributes.extend(port.parse().ok().map(|port| number("server.port", port)));
    attributes
}

/// The status attribute of a call, and the status of its span. Only faults of the server mark the span as an
/// error.
pub(super) fn of_end(code: i32, message: &str) -> (KeyValue, SpanStatus) {
    let name = usize::try_from(code).ok().and_then(|code| CODES.get(code)).copied().unwrap_or("UNKNOWN");
    let is_fault = matches!(
        Code::of(code),
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    );
    let status = match is_fault {
        true => SpanStatus { message: message.into(), code: StatusCode::Error.into() },
        false => SpanStatus::default(),
    };
    (text("rpc.response.status_code", name.as_bytes()), status)
}

/// Whether a call was refused before any work began.
pub(super) fn is_refused_early(message: &str) -> bool {
    EARLY.iter().any(|error| error.message() == message)
}

/// The events in the span of a proposal.
pub(super) fn events(code: i32, message: &str, (begun, ended): (u64, u64)) -> Vec<Event> {
    let event =
        |time_unix_nano, name: &str| Event { time_unix_nano, name: name.into(), attributes: Vec::new() };
    let is_proposed = !UNPROPOSED.iter().any(|error| error.message() == message);
    let has_result =
        is_proposed && !matches!(Code::of(code), Code::Unavailable | Code::DeadlineExceeded | Code::Canceled);
    let mut events = Vec::new();
    if is_proposed {
        events.push(event(begun, "Send raft proposal"));
    }
    if has_result {
        events.push(event(ended, "Receive raft result"));
    } else {
        let attributes = vec![
            text("exception.type", b"*errors.errorString"),
            text("exception.message", message.as_bytes()),
        ];
        events.push(Event { attributes, ..event(ended, "exception") });
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(events: &[Event]) -> Vec<&str> {
        events.iter().map(|event| event.name.as_str()).collect()
    }

    #[test]
    fn events_tell_how_far_a_proposal_has_come() {
        let at = (1, 2);
        assert_eq!(names(&events(0, "", at)), ["Send raft proposal", "Receive raft result"]);
        let timeout = ErrorCode::Timeout;
        assert_eq!(
            names(&events(timeout.code(), timeout.message(), at)),
            ["Send raft proposal", "exception"]
        );
        let busy = ErrorCode::TooManyRequests;
        assert_eq!(names(&events(busy.code(), busy.message(), at)), ["exception"]);
    }

    #[test]
    fn only_faults_of_the_server_are_errors() {
        let status = |error: ErrorCode| of_end(error.code(), error.message()).1;
        assert_eq!(status(ErrorCode::EmptyKey), SpanStatus::default());
        assert_eq!(status(ErrorCode::Timeout).message, ErrorCode::Timeout.message());
        assert!(is_refused_early(ErrorCode::EmptyKey.message()) && !is_refused_early(""));
    }

    #[test]
    fn addresses_are_split_into_host_and_port() {
        let keys = |address| of_address(address).into_iter().map(|pair| pair.key).collect::<Vec<_>>();
        assert_eq!(keys("[::1]:2379"), ["server.address", "server.port"]);
        assert_eq!(of_address("[::1]:2379")[0], text("server.address", b"::1"));
        assert_eq!(
            (keys("/run/etcd"), keys("localhost:m0")),
            (vec!["server.address".into()], vec!["server.address".into()])
        );
    }
}
