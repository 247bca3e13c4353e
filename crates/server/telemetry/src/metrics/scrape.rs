//! The parts of `/metrics` that members and proxies have in common.

use api::methods::{self, Kind};

use super::{CLIENT_VERSIONS_MAX, CODES, Counter, Page, Process, Snapshot, Thread};

/// The page of a proxy: the calls of its clients, and numbers of its own by name.
pub fn page_of_proxy(clients: &Thread, numbers: &[(&str, f64)]) -> String {
    let mut page = Page::default();
    calls(&mut page, std::slice::from_ref(clients));
    process(&mut page);
    numbers.iter().for_each(|(name, value)| page.value(name, *value));
    page.render()
}

/// The total of a counter over all network threads.
pub fn sum(threads: &[Thread], of: impl Fn(&Thread) -> &Counter) -> f64 {
    threads.iter().map(|thread| of(thread).get()).sum::<u64>() as f64
}

/// Adds the metrics of gRPC calls.
pub fn calls(page: &mut Page, threads: &[Thread]) {
    for (at, row) in methods::TABLE.iter().enumerate() {
        let (service, name) = row.method.service_and_name();
        let started = sum(threads, |thread| &thread.started[at]);
        // etcd registers these services after the others, so their methods appear only once they were called.
        let is_late = service.starts_with("v3electionpb.") || service.starts_with("v3lockpb.");
        if is_late && started == 0.0 {
            continue;
        }
        let kind = match row.kind {
            Kind::Unary => "unary",
            Kind::ServerStream => "server_stream",
            Kind::BidiStream => "bidi_stream",
        };
        let labels = [("grpc_method", name), ("grpc_service", service), ("grpc_type", kind)];
        page.labelled("grpc_server_started_total", &labels, started);
        let received = sum(threads, |thread| &thread.received[at]);
        page.labelled("grpc_server_msg_received_total", &labels, received);
        page.labelled("grpc_server_msg_sent_total", &labels, sum(threads, |thread| &thread.sent[at]));
        let times = threads.iter().filter_map(|thread| Some(thread.handling.as_ref()?[at].snapshot()));
        if let Some(times) = times.reduce(Snapshot::merge) {
            page.histogram("grpc_server_handling_seconds", &labels, &times);
        }
        for (code, name) in CODES.iter().enumerate() {
            let handled = sum(threads, |thread| &thread.handled[at][code]);
            let [method, service, kind] = labels;
            if is_late && handled == 0.0 {
                continue;
            }
            page.labelled(
                "grpc_server_handled_total",
                &[("grpc_code", name), method, service, kind],
                handled,
            );
        }
    }
    client_versions(page, threads);
}

fn client_versions(page: &mut Page, threads: &[Thread]) {
    let mut rows = std::collections::BTreeMap::<(String, usize), u64>::new();
    for thread in threads {
        let names = thread.clients.names.lock().clone();
        for (at, calls) in thread.clients.calls.iter().enumerate() {
            let name = match names.get(at) {
                Some(name) if at < CLIENT_VERSIONS_MAX => String::from_utf8_lossy(name).into_owned(),
                _ => "unknown".to_string(),
            };
            for (kind, counter) in calls.iter().enumerate() {
                *rows.entry((name.clone(), kind)).or_default() += counter.get();
            }
        }
    }
    for ((version, kind), count) in rows.into_iter().filter(|(_, count)| *count > 0) {
        let labels = [("client_api_version", version.as_str()), ("type", ["unary", "stream"][kind])];
        page.labelled("etcd_server_client_requests_total", &labels, count as f64);
    }
}

/// Adds the metrics of this process.
pub fn process(page: &mut Page) {
    page.value("mainstay_log_dropped_total", crate::logging::dropped() as f64);
    let process = Process::read();
    for (name, value) in [
        ("process_cpu_seconds_total", process.cpu_seconds),
        ("process_max_fds", process.max_files),
        ("process_network_receive_bytes_total", process.received_bytes),
        ("process_network_transmit_bytes_total", process.sent_bytes),
        ("process_open_fds", process.open_files),
        ("process_resident_memory_bytes", process.resident_bytes),
        ("process_start_time_seconds", process.start_seconds),
        ("process_virtual_memory_bytes", process.virtual_bytes),
        ("process_virtual_memory_max_bytes", process.max_virtual_bytes),
        ("os_fd_used", process.open_files),
        ("os_fd_limit", process.max_files),
        ("go_threads", process.threads),
    ] {
        if let Some(value) = value {
            page.value(name, value);
        }
    }
}
