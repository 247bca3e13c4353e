//! Names the reason why a command has no connection. Upstream's error is only `context deadline exceeded`.
//!
//! The line goes to standard error, before the `Error:` line. A command without a deadline, such as `watch`, gets it
//! while it keeps retrying.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::probe::{Failure, probe};
use client::{Config, Endpoint, TlsSettings};
use tokio::time::Instant;

/// By how much a probe can delay the exit. It covers the two TLS handshakes of a probe at a round trip of 300 ms.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Further endpoints are left out, so that the line stays readable.
const ENDPOINTS_MAX: usize = 9;
/// Further clients are not observed. `endpoint health` has one for each endpoint.
const CLIENTS_MAX: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many polls in a row must find a client without a connection. This is longer than the default timeouts of a
/// short command, and than a member's restart.
const POLLS_BEFORE_REPORT: u32 = 10;

/// The clients of this process that have not been reported yet.
static CLIENTS: Mutex<Vec<ObservedClient>> = Mutex::new(Vec::new());

struct ObservedClient {
    endpoints: Vec<String>,
    tls: Option<TlsSettings>,
    lacks_connection: Arc<AtomicBool>,
}

impl ObservedClient {
    fn lacks_connection(&self) -> bool {
        self.lacks_connection.load(Ordering::Relaxed)
    }
}

fn clients() -> MutexGuard<'static, Vec<ObservedClient>> {
    CLIENTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Includes the client with these settings in the report, unless it must not write to standard error.
pub(crate) fn observe(config: &mut Config) {
    let mut clients = clients();
    if config.log.is_some() && clients.len() < CLIENTS_MAX {
        let lacks_connection = Arc::clone(config.lacks_connection.insert(Arc::default()));
        let (endpoints, tls) = (config.endpoints.clone(), config.tls.clone());
        clients.push(ObservedClient { endpoints, tls, lacks_connection });
    }
}

/// Reports clients that keep waiting for a connection. It never returns.
pub(crate) async fn report_long_waits() {
    let mut polls = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        polls = if clients().iter().any(ObservedClient::lacks_connection) { polls + 1 } else { 0 };
        if polls == POLLS_BEFORE_REPORT {
            report().await;
            polls = 0;
        }
    }
}

/// Prints one line about the clients whose last call found no connection, if there are any.
pub(crate) async fn report() {
    let waiting: Vec<ObservedClient> = clients().extract_if(.., |client| client.lacks_connection()).collect();
    let until = Instant::now() + PROBE_TIMEOUT;
    let endpoints =
        waiting.iter().flat_map(|client| client.endpoints.iter().map(|given| (given, &client.tls)));
    let probes: Vec<_> = (endpoints.take(ENDPOINTS_MAX))
        .map(|(given, tls)| {
            let (endpoint, tls) = (Endpoint::parse(given), tls.clone());
            (given, tokio::spawn(async move { probe(&endpoint, tls.as_ref(), until).await }))
        })
        .collect();
    let mut failures = Vec::new();
    for (endpoint, probe) in probes {
        if let Err(failure) = probe.await.expect("a probe neither panics nor is cancelled") {
            failures.push((endpoint.as_str(), failure));
        }
    }
    if let Some(line) = line(&failures) {
        cli::err(&line);
    }
}

/// Endpoints that fail for the same reason are named together.
fn line(failures: &[(&str, Failure)]) -> Option<String> {
    let mut groups: Vec<(Vec<&str>, &Failure)> = Vec::new();
    for (endpoint, failure) in failures {
        match groups.iter_mut().find(|(_, other)| *other == failure) {
            Some((endpoints, _)) => endpoints.push(endpoint),
            None => groups.push((vec![endpoint], failure)),
        }
    }
    let describe = |(endpoints, failure): &(Vec<&str>, &Failure)| {
        format!("Cannot connect to {}: {}.", endpoints.join(", "), cause(failure))
    };
    let text = groups.iter().map(describe).collect::<Vec<_>>().join(" ");
    // The names in a server's certificate must neither add lines nor control the terminal.
    (!text.is_empty()).then(|| text.replace(char::is_control, "\u{fffd}") + "\n")
}

fn cause(failure: &Failure) -> String {
    let remedy = match failure {
        Failure::Refused => return "nothing listens there. Start the member, or correct --endpoints".into(),
        Failure::Settings(_) => "Check the files of --cacert, --cert and --key",
        Failure::Address(_) => "Correct --endpoints, or the DNS record of the host",
        Failure::Unreachable(_) => "Check --endpoints, the host and the firewall",
        Failure::Silent => "The member may be starting or hung; run `etcdctl doctor`",
        Failure::NotGrpc => "Check that this is a client port, or run `etcdctl doctor`",
        Failure::ServerIsPlaintext => "Use http:// in --endpoints, which is not encrypted",
        Failure::ServerRequiresTls => "Use https:// in --endpoints, with --cacert for a private CA",
        Failure::ServerCertificateExpired(_) => {
            "Renew the server's certificate, or correct this host's clock"
        }
        Failure::ServerCertificateName(_) => "Use a name from the server's certificate in --endpoints",
        Failure::ServerCertificateUntrusted(_) => "Pass the server's CA certificate with --cacert",
        Failure::ClientCertificateMissing => "Pass one with --cert and --key",
        Failure::ClientCertificateExpired => "Pass a renewed one with --cert and --key",
        Failure::ClientCertificateRejected(text) => {
            return format!(
                "the server rejects the client certificate ({text}). Check that this is a client port, and that --cert is from the cluster's CA"
            );
        }
        Failure::Handshake(text) => {
            return format!("the TLS handshake failed ({text}). Run `etcdctl doctor`");
        }
    };
    format!("{failure}. {remedy}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_endpoints_are_described_in_one_line() {
        assert_eq!(line(&[]), None);
        let name = Failure::ServerCertificateName("valid for x\n\x1b[2J".into());
        assert_eq!(
            line(&[("a:1", Failure::Refused), ("b:1", name), ("c:1", Failure::Refused)]).unwrap(),
            "Cannot connect to a:1, c:1: nothing listens there. Start the member, or correct --endpoints. \
             Cannot connect to b:1: valid for x\u{fffd}\u{fffd}[2J. Use a name from the server's certificate in --endpoints.\n"
        );
    }
}
