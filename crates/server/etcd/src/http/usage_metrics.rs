//! The metrics of `--usage-metrics`, which are labelled with prefixes and clients.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use telemetry::metrics::Page;
use usage::Key;
use usage::report::Report;

/// How many prefixes, and how many clients, have series.
const ROWS_MAX: usize = 200;

/// Adds the largest prefixes, the busiest clients and the slowest requests.
pub(super) fn put(page: &mut Page, mut report: Report) {
    report.prefixes.sort_by_key(|row| Reverse(row.history_bytes));
    for row in report.prefixes.iter().take(ROWS_MAX) {
        let prefix = row.prefix.to_string();
        for (name, value) in [
            ("mainstay_prefix_history_bytes", row.history_bytes),
            ("mainstay_prefix_keys", row.keys),
            ("mainstay_prefix_live_bytes", row.live_bytes),
            ("mainstay_prefix_reads_total", row.reads),
            ("mainstay_prefix_watchers", row.watchers),
            ("mainstay_prefix_writes_total", row.writes),
        ] {
            page.labelled(name, &[("prefix", &prefix)], value as f64);
        }
    }
    report.clients.sort_by_key(|row| Reverse(row.requests));
    for row in report.clients.iter().take(ROWS_MAX) {
        let [certificate, user] =
            [&row.id.certificate, &row.id.user].map(|name| Key::from(name.as_bytes()).to_string());
        let labels = [("address", row.id.address.as_str()), ("certificate", &certificate), ("user", &user)];
        for (name, value) in [
            ("mainstay_client_lease_grants_total", row.lease_grants),
            ("mainstay_client_received_bytes_total", row.received_bytes),
            ("mainstay_client_requests_total", row.requests),
            ("mainstay_client_sent_bytes_total", row.sent_bytes),
            ("mainstay_client_watcher_lag_revisions", row.watcher_lag),
            ("mainstay_client_watchers", row.watchers),
            ("mainstay_client_work_total", row.work),
            ("mainstay_client_writes_total", row.writes),
        ] {
            page.labelled(name, &labels, value as f64);
        }
    }
    // The requests are sorted, so the first of each method and stage is the slowest.
    let mut seen = BTreeSet::new();
    for request in &report.slow_requests {
        let labels = [("method", request.method.as_str()), ("stage", request.stage.name())];
        if seen.insert(labels) {
            page.labelled("mainstay_slowest_request_seconds", &labels, request.duration_us as f64 / 1e6);
        }
    }
}
