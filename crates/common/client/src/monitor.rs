//! Finds members that hang, so that a long-running client stops using them.
//!
//! A frozen process keeps its connections open, and a member with a stalled disk or without contact to the leader
//! even answers pings. So the probe is a linearizable request, which only a working member can answer.
//!
//! A member is only ever given up in favor of another one that answers. During an election or a loss of quorum all
//! probes fail, and nothing changes.

use std::time::Duration;

use api::ErrorCode;
use api::etcdserverpb::MemberListRequest;
use tokio::task::JoinSet;

use crate::call::Context;
use crate::client::Client;
use crate::encoded::EncodedRequest;
use crate::pool::Probe;

/// Pause between two rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for the response to a probe. An election with default settings takes less.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// Probes the endpoints until the future is dropped. A member that misses a probe gets no new calls. If it misses
    /// several in a row, its connections are closed: watches and reads move to another member, and writes in flight
    /// fail with `Unavailable`.
    pub async fn monitor_endpoints(self) {
        loop {
            let mut probes = JoinSet::new();
            for (endpoint, connection) in self.pool().connections_to_probe() {
                let client = self.clone();
                probes.spawn(async move {
                    let request = EncodedRequest::new(&MemberListRequest { linearizable: true });
                    let probe = match client
                        .call_on(&connection, &request, Context::timeout(PROBE_TIMEOUT))
                        .await
                        .map_err(|failure| failure.error)
                    {
                        // A learner is neither at fault nor an alternative to a member that hangs.
                        Err(error) if error.is(ErrorCode::NotSupportedForLearner) => return,
                        Err(error) if error.is_unreachable() => Probe::Missed,
                        // Any other error is a response too, for example because the probe has no token.
                        Ok(_) | Err(_) => Probe::Answered,
                    };
                    client.pool().record(&endpoint, probe);
                });
            }
            probes.join_all().await;
            for endpoint in self.pool().disconnect_unresponsive() {
                let fields = vec![("endpoint", crate::Field::Text(endpoint.given().to_owned()))];
                self.log("warn", line!(), "closed the connection to an unresponsive member", fields);
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Whether this endpoint, as it was given, missed its latest probe.
    #[must_use]
    pub fn is_unresponsive(&self, endpoint: &str) -> bool {
        self.pool().is_unresponsive(endpoint)
    }
}
