//! `backup REPOSITORY`: starts the writer, with its metrics listener and signal handling.

use std::time::Duration;

use backup::metrics::Metrics;
use backup::{Job, keep};
use cli::{Exit, Invocation, Outcome};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::flags;
use crate::command::lock::Signals;
use crate::global::{Session, block_on};

/// How long the writer may take to exit after a signal. With the time to abort uploads, this stays within the 30 s
/// that Kubernetes allows by default.
const STOP_WAIT: Duration = Duration::from_secs(15);

pub(super) fn run(invocation: &Invocation) -> Outcome {
    flags::reject_unknown_command(invocation)?;
    flags::reject_unused_s3_flags(invocation)?;
    let wanted = flags::keep(invocation)?;
    let session = Session::open(invocation)?;
    block_on(async {
        let metrics = Metrics::new(wanted.full_every);
        if invocation.is_given("metrics-addr") {
            tokio::spawn(metrics.clone().serve(listen(invocation.text("metrics-addr")).await?));
        }
        let store = super::store(invocation)?;
        let client = session.client().await?;
        let (mut signals, (stop_sender, stop)) = (Signals::new()?, watch::channel(false));
        let deadline = async {
            signals.any().await;
            stop_sender.send_replace(true);
            tokio::time::sleep(STOP_WAIT).await;
        };
        let job = Job { client: &client, store: &store, wanted: &wanted, metrics: &metrics, stop: &stop };
        let outcome = tokio::select! {
            outcome = keep(job) => outcome.map_err(super::exit),
            () = deadline => Err(Exit::error("the repository did not respond; the last changes may not be saved")),
        };
        store.abort_uploads().await;
        outcome
    })
}

async fn listen(address: &str) -> Result<TcpListener, Exit> {
    let host_and_port = address.strip_prefix("http://").unwrap_or(address);
    // As in Go, an address without a host means all interfaces.
    let all = if host_and_port.starts_with(':') { "0.0.0.0" } else { "" };
    TcpListener::bind(format!("{all}{host_and_port}")).await.map_err(|error| {
        let why = gotext::os_words(&error);
        Exit::arguments(format!(
            "--metrics-addr {address}: {why}; expected a free HOST:PORT, such as 127.0.0.1:2382"
        ))
    })
}
