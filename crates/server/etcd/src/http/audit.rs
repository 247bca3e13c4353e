//! Audit records of HTTP requests that do not become gRPC calls.

use audit::{Class, Outcome, Record, Subject};
use authn::Credentials;
use axum::http::StatusCode;

use super::Arrival;
use crate::member::handle::Shared;

/// Records a request that changes nothing.
pub(super) fn record(
    shared: &Shared,
    arrival: &Arrival,
    caller: &Credentials,
    path: &str,
    status: StatusCode,
) {
    let Some(log) = &shared.audit else { return };
    let user = shared.auth.user_of(&shared.published.load().store.auth, caller);
    let client = arrival.source.with_user(&user.unwrap_or_default()).id;
    let mut record = Record::new(client, path, Subject::empty(Class::Read));
    record.ended(Outcome::of_http(status.as_u16()), 0);
    log.submit(record);
}
