//! The Prometheus metrics of a running backup, and the HTTP listener that serves them.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::parts::{self, PartStatus};
use super::status::RecoveryPoint;
use super::survey::Survey;

/// Further connections wait in the listen queue.
const CONNECTIONS_MAX: usize = 32;
/// A connection serves one request, within this time.
const REQUEST_WAIT: Duration = Duration::from_secs(10);
/// The pause after a failed accept, such as when file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// The current values.
#[derive(Clone, Debug, Default)]
pub(super) struct Values {
    pub(super) recovery_point: Option<RecoveryPoint>,
    /// When the newest full snapshot was taken, in Unix milliseconds; 0 if there is none.
    pub(super) snapshot_ms: i64,
    pub(super) has_unsaved_auth: bool,
    is_in_doubt: bool,
    is_unchecked: bool,
    pub(super) has_failed_survey: bool,
    pub(super) parts: Vec<PartStatus>,
    pub(super) written_bytes: u64,
    pub(super) deleted_files: u64,
    pub(super) errors: u64,
    full_every: Duration,
}

/// A handle on the values.
#[derive(Clone, Debug)]
pub struct Metrics(Arc<Mutex<Values>>);

impl Metrics {
    /// `full_every` is exported, so that alerts can tell when a snapshot is overdue.
    pub fn new(full_every: Duration) -> Metrics {
        Metrics(Arc::new(Mutex::new(Values { full_every, ..Values::default() })))
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Values) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Serves `/metrics` until the runtime is dropped.
    pub async fn serve(self, listener: TcpListener) {
        serve(listener, move || self.update(|values| values.page())).await;
    }
}

/// The lines that precede the samples of a metric. Its name decides whether it is a counter.
pub fn header(name: &str, help: &str) -> String {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")
}

/// Serves a page at `/metrics` until the runtime is dropped.
pub async fn serve(listener: TcpListener, page: impl Fn() -> String + Clone + Send + 'static) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let page = page.clone();
        let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
            std::future::ready(Ok::<_, Infallible>(respond(request.uri().path(), &page)))
        });
        let mut server = hyper::server::conn::http1::Builder::new();
        let connection = server.keep_alive(false).serve_connection(TokioIo::new(socket), service);
        tokio::spawn(async move {
            // A client that disconnects or stalls is no error of the backup.
            drop(tokio::time::timeout(REQUEST_WAIT, connection).await);
            drop(slot);
        });
    }
}

fn respond(path: &str, page: impl Fn() -> String) -> Response<Full<Bytes>> {
    let (status, body) = match path {
        "/metrics" => (StatusCode::OK, page()),
        _ => (StatusCode::NOT_FOUND, "metrics are at /metrics\n".to_owned()),
    };
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    let text = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, text);
    response
}

impl Values {
    /// Takes the decision between the timelines, if there are any.
    pub(super) fn note(&mut self, survey: Option<&Survey>) {
        self.is_in_doubt = survey.is_some_and(|survey| !survey.candidates().is_empty());
        self.is_unchecked = !self.is_in_doubt && survey.is_some_and(|survey| survey.unchecked.is_some());
    }

    /// The text exposition format.
    fn page(&self) -> String {
        let point = self.recovery_point.unwrap_or_default();
        let seconds = |milliseconds: i64| milliseconds as f64 / 1000.0;
        let metric = |name: &str, help: &str, value: f64| {
            let name = format!("mainstay_backup_{name}");
            format!("{}{name} {value}\n", header(&name, help))
        };
        [
            metric(
                "recovery_point_timestamp_seconds",
                "Time up to which the backup can restore the cluster; 0 if it can restore nothing.",
                seconds(point.time_ms),
            ),
            metric("recovery_point_revision", "Newest revision that can be restored.", point.revision as f64),
            metric(
                "snapshot_timestamp_seconds",
                "Time of the newest full snapshot.",
                seconds(self.snapshot_ms),
            ),
            metric("snapshot_interval_seconds", "The value of --full-every.", self.full_every.as_secs_f64()),
            metric(
                "auth_unsaved",
                "1 if authentication, users or roles changed after the newest full snapshot.",
                f64::from(self.has_unsaved_auth),
            ),
            metric(
                "timeline_in_doubt",
                "1 if the records show that a restore needs --timeline.",
                f64::from(self.is_in_doubt),
            ),
            metric(
                "timeline_unchecked",
                "1 if only the data can show whether a restore needs --timeline, or the records cannot be read.",
                f64::from(self.is_unchecked || self.has_failed_survey),
            ),
            metric("written_bytes_total", "Bytes of snapshots and changes saved.", self.written_bytes as f64),
            metric("deleted_files_total", "Files deleted by the retention.", self.deleted_files as f64),
            metric("errors_total", "Failed requests to the cluster or the repository.", self.errors as f64),
            parts::metrics("mainstay_backup_", &self.parts),
        ]
        .concat()
    }
}
