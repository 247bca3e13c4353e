//! Measures how long reads take on a network thread, and logs calls that took long.
//!
//! A read is measured from the end of the previous one in the same batch of input, so each read needs only
//! one look at the clock.

use std::time::{Duration, Instant, SystemTime};

use api::Status;
use api::methods::{Kind, Method};
use etcdserver::apply::request::{Range, Txn};
use etcdserver::effect::ReplyTo;
use etcdserver::read::Served;
use telemetry::logging::{Level, requests};
use telemetry::metrics;
use usage::report::Stage;

use super::client::Client;
use super::{Services, method_of};
use crate::mail::{CallStats, Door, Mail, SlowCall};
use crate::member::handle::Shared;

impl Services {
    /// Input has arrived: reads begin now.
    pub(crate) fn begin_reads(&mut self) {
        self.lap = Instant::now();
    }

    /// Ends a read. Returns how long it took, and how long ago the request came.
    fn end_read(&mut self, since: Instant) -> (Duration, Duration) {
        let now = Instant::now();
        let took = now - std::mem::replace(&mut self.lap, now);
        (took, now.saturating_duration_since(since).max(took))
    }

    pub(super) fn range_served(
        &mut self,
        since: Instant,
        (call, request): (u32, &Range<'_>),
        request_bytes: usize,
        served: &Result<Served, Status>,
        (first, bytes): (&[u8], usize),
    ) {
        let (took, whole) = self.end_read(since);
        let metrics = self.metrics();
        metrics.ranges.bump(1);
        metrics::of(&metrics.range_seconds, served.is_ok()).observe_own(took);
        metrics::of(&metrics.range_requests, served.is_ok()).observe_own(whole);
        if self.shared.is_among_slowest(whole) {
            self.note_slow_read(call, Method::KvRange, request.key, took, whole);
        }
        if took <= self.limits.0 && whole <= self.limits.1 {
            return;
        }
        let keys = served.as_ref().map_or(0, |served| served.keys);
        if took > self.limits.0 {
            let response = match served {
                Ok(_) => format!("range_response_count:{keys} size:{}", bytes - added_len(first)),
                Err(_) => String::new(),
            };
            self.slow_read(
                "read-only range ",
                requests::range(request),
                response,
                served.as_ref().err(),
                took,
            );
        }
        if whole > self.limits.1 {
            self.tell(
                call,
                CallStats {
                    request_count: 0,
                    request_size: request_bytes as i64,
                    response_count: keys as i64,
                    response_size: bytes as i64,
                    content: requests::range(request),
                    ..CallStats::untold("/etcdserverpb.KV/Range", whole)
                },
            );
        }
        self.lap = Instant::now();
    }

    pub(super) fn txn_served(
        &mut self,
        since: Instant,
        (call, request): (u32, &Txn<'_>),
        encoded: &[u8],
        served: &Result<u64, Status>,
        answer: &[u8],
    ) {
        let (took, whole) = self.end_read(since);
        let metrics = self.metrics();
        let ranges = *served.as_ref().unwrap_or(&0);
        metrics.ranges.bump(ranges);
        metrics.txns.bump(u64::from(ranges > 1));
        metrics::of(&metrics.txn_requests, served.is_ok()).observe_own(whole);
        if self.shared.is_among_slowest(whole) {
            self.note_slow_read(call, Method::KvTxn, accounting::first_key(request), took, whole);
        }
        if took > self.limits.0 {
            let response = if served.is_ok() { txn_response(answer) } else { String::new() };
            self.slow_read("read-only txn ", requests::txn(request), response, served.as_ref().err(), took);
            self.lap = Instant::now();
        }
        if whole > self.limits.1 {
            let (request_count, request_size) = requests::branch(encoded, succeeded(answer));
            self.tell(
                call,
                CallStats {
                    request_count,
                    request_size,
                    response_count: 0,
                    response_size: answer.len() as i64,
                    content: requests::txn(request),
                    ..CallStats::untold("/etcdserverpb.KV/Txn", whole)
                },
            );
        }
    }

    /// Whether all calls are logged, however quick they are.
    pub(super) fn logs_all_calls(&self) -> bool {
        self.limits.1.is_zero()
    }

    /// Logs a call that was answered at once. Calls that get a line with details elsewhere are left out.
    pub(super) fn note_other(&mut self, connection: u32, call: u32, method: Method) {
        let stats = late(method, self.lap.elapsed(), self.limits.1);
        if let Some(stats) = stats.filter(|_| !is_told(method)) {
            self.reading = connection;
            self.tell(call, stats);
        }
    }

    /// The same for a call that is about to be answered, after others have worked on it. If it was refused,
    /// nobody else logs it, whatever its method.
    pub(super) fn note_answer(&self, to: ReplyTo, client: &mut Client, is_refused: bool) {
        let Some((method, begun_ms)) = client.connection.replies().begun(to.stream) else { return };
        let method = method_of(method);
        if to.connection == Door::Services.connection() || (is_told(method) && !is_refused) {
            return;
        }
        let took = Duration::from_millis(self.now_ms().saturating_sub(begun_ms));
        // Waiting is the purpose of a lock and of a campaign.
        let is_listed =
            method.row().kind == Kind::Unary && !matches!(method, Method::Lock | Method::ElectionCampaign);
        if is_listed && self.shared.is_among_slowest(took) {
            let stage = match method {
                Method::KvRange => Stage::Wait,
                _ if is_told(method) => Stage::Consensus,
                _ => Stage::Other,
            };
            let stages = [(Stage::Other, Duration::ZERO), (stage, took)];
            let call = SlowCall { method: method.path(), key: usage::Key::default(), stages };
            self.shared.record_slow(client.source_of(to.stream), call);
        }
        if let Some(stats) = late(method, took, self.limits.1) {
            line(&self.shared, &client.remote(), stats);
        }
    }

    /// Goes through the mail, because the line needs the client's address, which is at hand when mail is
    /// delivered.
    fn tell(&self, call: u32, stats: CallStats) {
        let to = self.address(self.reading, call);
        self.shared.networks[usize::from(self.thread)].push(Mail::Slow(vec![(to, stats)]));
    }

    #[cold]
    fn note_slow_read(&self, call: u32, method: Method, key: &[u8], took: Duration, whole: Duration) {
        let to = self.address(self.reading, call);
        let stages = [(Stage::Wait, whole - took), (Stage::Read, took)];
        let call = SlowCall { method: method.path(), key: accounting::abbreviate(key), stages };
        self.shared.networks[usize::from(self.thread)].push(Mail::Slowest(vec![(to, call)]));
    }

    fn slow_read(
        &self,
        prefix: &str,
        request: String,
        response: String,
        error: Option<&Status>,
        took: Duration,
    ) {
        self.metrics().slow.bump(1);
        let mut fields = vec![
            ("took", took.into()),
            ("expected-duration", self.limits.0.into()),
            ("prefix", prefix.into()),
            ("request", request.into()),
            ("response", response.into()),
        ];
        if let Some(error) = error {
            let text = error.message.strip_prefix("etcdserver: ").unwrap_or(&error.message);
            fields.push(("error", text.into()));
        }
        self.shared.logger.warn("apply request took too long", &fields);
    }
}

/// Whether calls of this method get a line with details elsewhere.
fn is_told(method: Method) -> bool {
    matches!(
        method,
        Method::KvRange
            | Method::KvPut
            | Method::KvDeleteRange
            | Method::KvTxn
            | Method::KvCompact
            | Method::LeaseGrant
            | Method::LeaseRevoke
            | Method::MaintenanceAlarm
    )
}

/// What is logged of a call of which only the method is known, if it took as long as this limit. Streams are not
/// logged, as in etcd.
fn late(method: Method, took: Duration, limit: Duration) -> Option<CallStats> {
    let is_wanted = took >= limit && method.row().kind == Kind::Unary;
    is_wanted.then(|| CallStats::untold(method.path(), took))
}

/// The answers of a read-only transaction in short: how many keys each of its ranges found.
fn txn_response(answer: &[u8]) -> String {
    // Decoding the response would copy it.
    fn embedded(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
        let fields = api::wire::Fields::new(message).map_while(Result::ok);
        fields.filter(move |field| field.number == number).filter_map(|field| field.value.bytes())
    }
    let count = |range| format!("range_response_count:{}", embedded(range, 2).count());
    let parts: Vec<String> =
        embedded(answer, 3).map(|op| embedded(op, 1).next().map(count).unwrap_or_default()).collect();
    format!("responses:<{}> size:{}", parts.join(" "), answer.len() - added_len(answer))
}

/// How many bytes ids and term add to an answer, given its first bytes. etcd measures answers without them.
fn added_len(answer: &[u8]) -> usize {
    use api::wire::{Fields, Value};
    let Some(Ok(header)) = Fields::new(answer).next() else { return 0 };
    let Value::Bytes(header) = header.value else { return 0 };
    let revision = Fields::new(header).filter_map(Result::ok).find(|field| field.number == 3);
    let kept = match revision.map(|field| field.value) {
        Some(Value::Varint(revision)) => 1 + api::wire::varint_len(revision),
        _ => 0,
    };
    // The tag and the length of a header take two bytes, whatever is in it.
    header.len() - kept
}

/// Whether the comparisons of an answered transaction held.
fn succeeded(answer: &[u8]) -> bool {
    use api::wire::{Fields, Value};
    let field = Fields::new(answer).filter_map(Result::ok).find(|field| field.number == 2);
    field.is_some_and(|field| matches!(field.value, Value::Varint(1)))
}

/// The line about a call that took long, or about any call at level debug.
pub(super) fn line(shared: &Shared, remote: &str, stats: CallStats) {
    let level = if shared.logger.admits(Level::Debug) { Level::Debug } else { Level::Warn };
    let start = stats.start.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_nanos());
    let fields = [
        ("start time", shared.logger.time(start).into()),
        ("time spent", stats.took.into()),
        ("remote", remote.into()),
        ("response type", stats.method.into()),
        ("request count", stats.request_count.into()),
        ("request size", stats.request_size.into()),
        ("response count", stats.response_count.into()),
        ("response size", stats.response_size.into()),
        ("request content", stats.content.into()),
    ];
    shared.logger.named("", level, "request stats", &fields);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nothing told of a slow login, hash or change of members: only reads and requests to the log were logged.
    #[test]
    fn slow_calls_of_every_kind_are_logged() {
        let (limit, method) = (Duration::from_millis(300), Method::MaintenanceHashKv);
        let stats = late(method, limit, limit).unwrap();
        assert_eq!((stats.method, stats.request_size), (method.path(), -1));
        assert!(late(method, Duration::from_millis(299), limit).is_none());
        assert!(late(Method::MaintenanceSnapshot, limit, limit).is_none());
        assert!(late(method, Duration::ZERO, Duration::ZERO).is_some());
        assert!(is_told(Method::KvPut) && !is_told(method));
    }
}
