//! Names the reason why a command has no connection. Upstream's error is only `context deadline exceeded`.
//!
//! The line goes to standard error, before the `Error:` line. A command without a deadline, such as `watch`, gets it
//! while it keeps retrying.
//!
//! It states only what a probe has observed. Each observation has several possible causes, and the endpoint may come from
//! a flag, a variable or the member list, so remedies are left to `etcdctl doctor`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::probe::{Failure, probe_after};
use client::{Config, Endpoint, TlsSettings};
use tokio::time::Instant;

/// By how much a probe can delay the exit. It covers the two TLS handshakes of a probe at a round trip of 300 ms.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Further endpoints are left out, so that the line stays readable.
const ENDPOINTS_MAX: usize = 9;
/// Further clients are not observed. `endpoint` and `defrag` have one for each endpoint.
const CLIENTS_MAX: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many polls in a row must find a client without a connection. This is longer than the default timeouts of a
/// short command, and than a member's restart.
const POLLS_BEFORE_REPORT: u32 = 10;
const FIRST_DECIDES: &str = "The first endpoint decides whether TLS is used for all of them.";
const ADVICE: &str = "For advice, run `etcdctl doctor` with that endpoint and the same TLS settings.";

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
        waiting.iter().flat_map(|client| client.endpoints.iter().map(move |given| (client, given)));
    let probes: Vec<_> = (endpoints.take(ENDPOINTS_MAX))
        .map(|(client, given)| {
            let (first, endpoint) = (Endpoint::parse(&client.endpoints[0]), Endpoint::parse(given));
            let (is_mixed, tls) = (first.scheme() != endpoint.scheme(), client.tls.clone());
            let probe = async move { probe_after(&first, &endpoint, tls.as_ref(), until).await };
            (given, is_mixed, tokio::spawn(probe))
        })
        .collect();
    let mut causes = Vec::new();
    for (endpoint, is_mixed, probe) in probes {
        if let Err(failure) = probe.await.expect("a probe neither panics nor is cancelled") {
            let mut cause = observation(&failure) + ".";
            if is_mixed && matches!(failure, Failure::ServerIsPlaintext | Failure::ServerRequiresTls) {
                cause = format!("{cause} {FIRST_DECIDES}");
            }
            causes.push((endpoint.as_str(), cause));
        }
    }
    if let Some(line) = line(&causes) {
        cli::err(&line);
    }
}

/// Endpoints that fail for the same reason are named together.
fn line(causes: &[(&str, String)]) -> Option<String> {
    let mut groups: Vec<(Vec<&str>, &str)> = Vec::new();
    for (endpoint, cause) in causes {
        match groups.iter_mut().find(|(_, other)| other == cause) {
            Some((endpoints, _)) => endpoints.push(endpoint),
            None => groups.push((vec![endpoint], cause)),
        }
    }
    let describe = |(endpoints, cause): &(Vec<&str>, &str)| {
        format!("Cannot connect to {}: {cause} ", endpoints.join(", "))
    };
    let text: String = groups.iter().map(describe).collect();
    // The names in a server's certificate must neither add lines nor control the terminal.
    (!text.is_empty()).then(|| format!("{}{ADVICE}\n", text.replace(char::is_control, "\u{fffd}")))
}

fn observation(failure: &Failure) -> String {
    match failure {
        Failure::Refused => "nothing listens there".into(),
        Failure::NotGrpc => "the connection is closed, or the response is not gRPC".into(),
        Failure::ServerCertificateExpired(text)
        | Failure::ServerCertificateName(text)
        | Failure::ServerCertificateUntrusted(text) => {
            format!("the server's certificate cannot be verified ({text})")
        }
        Failure::ClientCertificateRejected(text) => {
            format!("the server rejects the client certificate ({text})")
        }
        Failure::Handshake(text) => format!("the TLS handshake failed ({text})"),
        failure => failure.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_endpoints_are_described_in_one_line() {
        assert_eq!(line(&[]), None);
        let causes = [("a:1", "refused."), ("b:1", "valid for x\n\x1b[2J."), ("c:1", "refused.")];
        assert_eq!(
            line(&causes.map(|(endpoint, cause)| (endpoint, cause.to_owned()))).unwrap(),
            format!(
                "Cannot connect to a:1, c:1: refused. Cannot connect to b:1: valid for x\u{fffd}\u{fffd}[2J. {ADVICE}\n"
            )
        );
    }
}
