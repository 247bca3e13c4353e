//! Finds members that hang, so that a long-running client stops using them.
//!
//! A frozen process keeps its connections open, and a member with a stalled disk or without contact to the leader
//! even answers pings. So the probe is a linearizable request, which only a working member can answer.
//!
//! On a saturated link, the probe waits behind other calls' data. So a late probe is followed by a request that any running
//! member answers at once. The probe is missed once that has been answered, or once no data flows any more.
//!
//! A member is only ever given up in favor of another one that answers. During an election or a loss of quorum all
//! probes fail, and nothing changes.

use std::time::Duration;

use api::ErrorCode;
use api::etcdserverpb::MemberListRequest;
use tokio::task::JoinSet;

use crate::call::Context;
use crate::client::Client;
use crate::connection::Connection;
use crate::encoded::EncodedRequest;
use crate::pool::Probe;

/// Pause between two rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for the response to a probe. An election with default settings takes less.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait behind other calls' data. The buffers of both sides drain sooner even at 3 Mbit/s.
const BUSY_LINK_TIMEOUT: Duration = Duration::from_secs(30);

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
                    if let Some(probe) = client.probe_member(&connection).await {
                        client.pool().record(&endpoint, probe);
                    }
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

    /// `None` for a learner, which is neither at fault nor an alternative to a member that hangs.
    async fn probe_member(&self, connection: &Connection) -> Option<Probe> {
        let request = |linearizable| async move {
            let request = EncodedRequest::new(&MemberListRequest { linearizable });
            let result = self.call_on(connection, &request, Context::timeout(BUSY_LINK_TIMEOUT)).await;
            result.err().map(|failure| failure.error)
        };
        let is_silent = async {
            loop {
                let before = connection.transfers();
                tokio::time::sleep(PROBE_TIMEOUT / 2).await;
                if !connection.transfers().has_advanced_since(before) {
                    return;
                }
            }
        };
        let is_overdue = async {
            tokio::time::sleep(PROBE_TIMEOUT / 2).await;
            let has_passed_the_link =
                async { tokio::join!(request(false), tokio::time::sleep(PROBE_TIMEOUT / 2)) };
            tokio::select! { _ = has_passed_the_link => {}, () = is_silent => {} }
        };
        let error = tokio::select! {
            biased;
            error = request(true) => error,
            () = is_overdue => return Some(Probe::Missed),
        };
        match error {
            Some(error) if error.is(ErrorCode::NotSupportedForLearner) => None,
            Some(error) if error.is_unreachable() => Some(Probe::Missed),
            // Any other error is a response too, for example because the probe has no token.
            _ => Some(Probe::Answered),
        }
    }

    /// Whether this endpoint, as it was given, missed its latest probe.
    #[must_use]
    pub fn is_unresponsive(&self, endpoint: &str) -> bool {
        self.pool().is_unresponsive(endpoint)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::connection::tests::{HEADERS, PING, connected, frame, next};

    /// Probes a member that keeps sending this frame. It counts as answered if the probe outlasts the traffic.
    async fn probe_beside(traffic: Vec<u8>, answers_locally: bool) -> Option<Probe> {
        let (connection, mut server) = connected().await;
        let client = Client::connect(crate::Config::default()).await.unwrap();
        let member = async {
            next(&mut server, HEADERS).await;
            next(&mut server, HEADERS).await;
            // `:status: 200` for the probe.
            server.write_all(&frame(HEADERS, 4, 1, &[0x88])).await.unwrap();
            if answers_locally {
                server.write_all(&frame(HEADERS, 5, 3, &[0x88])).await.unwrap();
            }
            for _ in 0..50 {
                server.write_all(&traffic).await.unwrap();
                tokio::time::sleep(PROBE_TIMEOUT / 40).await;
            }
        };
        tokio::select! { probe = client.probe_member(&connection) => probe, () = member => Some(Probe::Answered) }
    }

    /// A proxy closed its connection to a healthy member while a large response filled their slow link.
    #[tokio::test]
    async fn only_a_busy_link_excuses_a_late_probe() {
        // The data begins a message of 64 KiB, which never becomes complete.
        let (data, ping) = (|| frame(0, 0, 1, &[0, 0, 1, 0, 0]), frame(PING, 0, 0, &[0; 8]));
        let probes =
            tokio::join!(probe_beside(data(), false), probe_beside(ping, false), probe_beside(data(), true));
        assert_eq!(probes, (Some(Probe::Answered), Some(Probe::Missed), Some(Probe::Missed)));
    }
}
