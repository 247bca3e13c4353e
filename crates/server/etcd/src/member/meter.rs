//! Measures, on the member thread, how long requests that go through the log take: histograms, and log lines
//! about slow requests.
//!
//! Nothing is stored per request. Requests that arrive together are appended together. So a batch has one
//! time of arrival, which its entries find by their index.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use api::error::ErrorCode;
use etcdserver::apply::policy::field;
use etcdserver::apply::reply::{HeaderIds, Reply};
use etcdserver::apply::request::{DeleteRange, Put, Txn};
use etcdserver::apply::{Applied, alarm};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use telemetry::logging::{requests, users};
use usage::report::Stage;

use crate::mail::{CallStats, SlowCall};
use crate::member::handle::Shared;

/// Measures requests from their arrival to their end.
pub(super) struct Meter {
    /// Last index of each append under way, and when its oldest request arrived.
    appends: VecDeque<(u64, Instant)>,
    /// When the oldest request arrived that is not in the log yet.
    proposed: Option<Instant>,
    /// When the last request was applied.
    lap: Instant,
    slow_apply: Duration,
    /// Calls that take longer are reported to their network thread; zero reports all of them.
    slow_call: Duration,
    /// Calls to report, by request id.
    calls: HashMap<u64, CallStats, FixedState>,
    /// Calls for the list of the slowest ones, by request id.
    slowest: HashMap<u64, SlowCall, FixedState>,
}

/// Most appends that are tracked. A sole voter has one or two under way.
const APPENDS_MAX: usize = 1024;

impl Meter {
    pub(super) fn new(shared: &Shared) -> Meter {
        Meter {
            appends: VecDeque::new(),
            proposed: None,
            lap: Instant::now(),
            slow_apply: shared.config.slow_apply,
            slow_call: shared.slow_call(),
            calls: HashMap::default(),
            slowest: HashMap::default(),
        }
    }

    /// Notes that requests have arrived.
    pub(super) fn proposed(&mut self, at: Instant) {
        self.proposed = Some(self.proposed.map_or(at, |before| before.min(at)));
    }

    /// Notes that everything that has arrived is being written to the log, up to this index.
    pub(super) fn appended(&mut self, last_index: u64) {
        let arrived = self.proposed.take().unwrap_or_else(Instant::now);
        if self.appends.len() == APPENDS_MAX {
            self.appends.pop_front();
        }
        self.appends.push_back((last_index, arrived));
    }

    /// Notes that a batch of entries is about to be applied.
    pub(super) fn begin(&mut self) {
        self.lap = Instant::now();
    }

    /// Measures a request that has just been applied.
    pub(super) fn applied(&mut self, shared: &Shared, applied: &Applied<'_>) {
        let now = Instant::now();
        let took = now - std::mem::replace(&mut self.lap, now);
        let success = matches!(applied.result, Ok(_) | Err(ErrorCode::Compacted));
        let arrived = self.arrived(applied.index).filter(|_| applied.is_own);
        let whole = arrived.map(|arrived| now.saturating_duration_since(arrived));
        let lane = &shared.metrics.lane;
        lane.applied(applied.envelope.field, success, took, whole);
        match applied.result {
            Ok(Reply::LeaseGrant { ttl, .. }) => {
                lane.lease_granted.bump(1);
                lane.lease_ttl.observe(Duration::from_secs(ttl.unsigned_abs()));
            }
            Ok(Reply::LeaseRevoke { .. }) => lane.lease_revoked.bump(1),
            _ => {}
        }
        if took > self.slow_apply {
            lane.slow.bump(1);
            self.slow_line(shared, applied, took);
        }
        if !success {
            failed_line(shared, applied, took);
            if matches!(applied.result, Err(ErrorCode::NoSpace)) {
                quota_line(shared);
            }
        } else if (field::AUTH_ENABLE..field::CLUSTER_VERSION_SET).contains(&applied.envelope.field) {
            users::say_changed(&shared.logger, &shared.published.load().store.auth, &applied.envelope);
        }
        if let Some(whole) = whole.filter(|whole| *whole > self.slow_call) {
            self.note_call(shared, applied, whole);
        }
        if let Some(whole) = whole.filter(|whole| shared.is_among_slowest(*whole)) {
            self.note_slowest(applied, took, whole);
        }
        // Writing the log lines must not count towards the next request.
        if took > self.slow_apply || !success {
            self.lap = Instant::now();
        }
    }

    fn arrived(&mut self, index: u64) -> Option<Instant> {
        while self.appends.front().is_some_and(|(last, _)| *last < index) {
            self.appends.pop_front();
        }
        self.appends.front().map(|(_, arrived)| *arrived)
    }

    fn slow_line(&self, shared: &Shared, applied: &Applied<'_>, took: Duration) {
        let mut fields = vec![
            ("took", took.into()),
            ("expected-duration", self.slow_apply.into()),
            ("prefix", "".into()),
            ("request", requests::entry(&applied.envelope).into()),
            ("response", response(shared, applied.result).into()),
        ];
        if let Err(error) = applied.result {
            fields.push(("error", error.inner().into()));
        }
        shared.logger.warn("apply request took too long", &fields);
    }

    fn note_call(&mut self, shared: &Shared, applied: &Applied<'_>, took: Duration) {
        let Some(method) = method_of(applied.envelope.field) else { return };
        let told = matches!(applied.envelope.field, field::PUT | field::DELETE_RANGE | field::TXN);
        let mut stats = CallStats::untold(method, took);
        if told {
            let ids = shared.published.load().store.ids;
            let deleted = match applied.result.map(Reply::known_part) {
                Ok(Reply::DeleteRange { deleted, .. }) => *deleted,
                _ => 0,
            };
            stats.request_count = i64::from(applied.envelope.field != field::DELETE_RANGE);
            stats.request_size = applied.envelope.body.len() as i64;
            let succeeded = match applied.result.map(Reply::known_part) {
                Ok(Reply::Txn { succeeded, .. }) => Some(*succeeded),
                _ => None,
            };
            if let Some(succeeded) = succeeded {
                (stats.request_count, stats.request_size) =
                    requests::branch(applied.envelope.body, succeeded);
            }
            stats.response_count = deleted;
            stats.response_size = applied.result.map_or(0, |reply| encoded_len(reply, &ids));
            stats.content = requests::content(applied.envelope.field, applied.envelope.body);
        }
        self.calls.insert(applied.envelope.id, stats);
    }

    fn note_slowest(&mut self, applied: &Applied<'_>, took: Duration, whole: Duration) {
        let (field, body) = (applied.envelope.field, applied.envelope.body);
        let Some(method) = method_of(field) else { return };
        let key = match field {
            field::PUT => Put::parse(body).ok().map(|put| put.key),
            field::DELETE_RANGE => DeleteRange::parse(body).ok().map(|delete| delete.key),
            field::TXN => Txn::parse(body).ok().map(|txn| accounting::first_key(&txn)),
            _ => None,
        };
        let key = accounting::abbreviate(key.unwrap_or_default());
        let stages = [(Stage::Consensus, whole.saturating_sub(took)), (Stage::Apply, took)];
        self.slowest.insert(applied.envelope.id, SlowCall { method, key, stages });
    }

    /// Takes the call with this request id, if it belongs to the slowest ones.
    pub(super) fn take_slowest(&mut self, id: u64) -> Option<SlowCall> {
        if self.slowest.is_empty() { None } else { self.slowest.remove(&id) }
    }

    /// Takes the statistics of the call with this request id, if it was slow.
    pub(super) fn take_call(&mut self, id: u64) -> Option<CallStats> {
        self.calls.remove(&id)
    }

    /// Drops what nobody waits for at the end of a turn: the statistics of calls, and, if no request is on its way
    /// any more (`waiting` counts them), the time of arrival of those that were refused.
    pub(super) fn end(&mut self, waiting: usize) {
        self.calls.clear();
        self.slowest.clear();
        if waiting == 0 {
            self.proposed = None;
        }
    }
}

/// The method whose calls are measured here, by the field of their request.
fn method_of(field: u32) -> Option<&'static str> {
    Some(match field {
        field::PUT => "/etcdserverpb.KV/Put",
        field::DELETE_RANGE => "/etcdserverpb.KV/DeleteRange",
        field::TXN => "/etcdserverpb.KV/Txn",
        field::COMPACTION => "/etcdserverpb.KV/Compact",
        field::LEASE_GRANT => "/etcdserverpb.Lease/LeaseGrant",
        field::LEASE_REVOKE => "/etcdserverpb.Lease/LeaseRevoke",
        field::ALARM => "/etcdserverpb.Maintenance/Alarm",
        _ => return None,
    })
}

/// Logs that the database has reached its quota, for which this member raises the alarm.
fn quota_line(shared: &Shared) {
    let state = shared.published.load();
    if state.store.alarms.any(alarm::NOSPACE) {
        return;
    }
    let quota = state.store.quota.limit();
    let fields = [
        ("quota-size-bytes", quota.into()),
        ("quota-size", gotext::quantity::bytes(quota).into()),
        ("error", "etcdserver: no space".into()),
    ];
    shared.logger.warn("message exceeded backend quota; raising alarm", &fields);
}

fn failed_line(shared: &Shared, applied: &Applied<'_>, took: Duration) {
    let Err(error) = applied.result else { return };
    let fields = [
        ("took", took.into()),
        ("request", requests::entry(&applied.envelope).into()),
        ("response", "".into()),
        ("error", error.inner().into()),
    ];
    shared.logger.warn("failed to apply request", &fields);
}

fn encoded_len(reply: &Reply, ids: &HeaderIds) -> i64 {
    // Its size is not known yet.
    if matches!(reply, Reply::Deferred(_)) {
        return -1;
    }
    let mut out = Vec::new();
    reply.encode(ids, &mut out);
    out.len() as i64
}

/// The size of an answer, measured as apply produces it. Some answers have a complete header by then, some
/// only a revision, and some none.
fn response(shared: &Shared, result: Result<&Reply, ErrorCode>) -> String {
    let Ok(reply) = result else { return String::new() };
    let size = match reply {
        Reply::Nothing | Reply::Members { .. } | Reply::Deferred(_) => return String::new(),
        Reply::Put { .. }
        | Reply::Encoded { .. }
        | Reply::DeleteRange { .. }
        | Reply::Txn { .. }
        | Reply::Compaction { .. } => encoded_len(reply, &HeaderIds::default()),
        Reply::Alarm { alarms, .. } => {
            encoded_len(&Reply::Alarm { revision: 0, alarms: alarms.clone() }, &HeaderIds::default()) - 2
        }
        _ => encoded_len(reply, &shared.published.load().store.ids),
    };
    format!("size:{size}")
}

#[cfg(test)]
mod tests {
    use etcdserver::limits::WAITING_MAX;

    use super::*;

    fn meter() -> Meter {
        Meter {
            appends: VecDeque::new(),
            proposed: None,
            lap: Instant::now(),
            slow_apply: Duration::ZERO,
            slow_call: Duration::ZERO,
            calls: HashMap::default(),
            slowest: HashMap::default(),
        }
    }

    /// A request was measured from the arrival of one that had been refused before it: an hour later it was said to
    /// have taken an hour.
    #[test]
    fn a_refused_request_does_not_count_towards_the_next_one() {
        let mut meter = meter();
        let before = Instant::now();
        let later = before + Duration::from_secs(3600);
        meter.proposed(before);
        meter.end(0);
        meter.proposed(later);
        meter.appended(1);
        assert_eq!(meter.arrived(1), Some(later));
        // Another member leads, and appends it in a later turn.
        meter.proposed(before);
        meter.end(1);
        meter.proposed(later);
        meter.appended(2);
        assert_eq!(meter.arrived(2), Some(before));
    }

    /// When the disk had stalled, all requests that had waited were slow. The member looked for each among all
    /// others, which took seconds, and lost its leadership.
    #[test]
    fn one_of_many_slow_calls_is_found_at_once() {
        let mut meter = meter();
        let ids = 0..WAITING_MAX as u64;
        meter.calls.extend(ids.clone().map(|id| (id, CallStats::untold("", Duration::ZERO))));
        let start = Instant::now();
        for id in ids {
            assert!(meter.take_call(id).is_some());
        }
        assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    }
}
