//! Measures round trips and clock differences, by sending `GET /raft/probing` to every peer at intervals.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use ::transport::http::client::{self, Kept};
use axum::body::Body;
use axum::http::Method;
use gotext::quantity;

use super::peer::Peer;
use super::transport::Inner;

/// Time between two probes of a peer.
const EACH: Duration = Duration::from_secs(4);
/// Longest wait for an answer.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Time until the results of the probes are checked again, and the same while the peer is not known to be
/// healthy.
const LOOK_EACH: Duration = Duration::from_secs(30);
const LOOK_SOON: Duration = Duration::from_secs(5);
/// Clock differences above this are logged.
const DRIFT_MAX: Duration = Duration::from_secs(1);
/// Most bytes of an answer.
const ANSWER_MAX: usize = 4096;

/// etcd probes each peer over two kinds of connections, and logs and measures both.
pub(super) const ROUND_TRIPPERS: [&str; 2] = [REDIALING, "ROUND_TRIPPER_RAFT_MESSAGE"];
/// As in etcd, this one dials for every probe. Established connections outlive an expired certificate, a deleted DNS
/// record or a new firewall rule, so nothing else would report them.
const REDIALING: &str = "ROUND_TRIPPER_SNAPSHOT";

/// What the probes of a peer found.
#[derive(Debug, Default)]
struct Found {
    healthy: bool,
    error: String,
    /// A moving average, which begins with the first round trip.
    round_trip: Duration,
    /// How far the clock of the peer is behind. If it is ahead, the peer notices.
    drift: Duration,
}

impl Found {
    fn record(&mut self, probed: Result<(Duration, Duration), String>) {
        match probed {
            Ok((round_trip, behind)) => {
                self.healthy = true;
                self.error.clear();
                let before = if self.round_trip.is_zero() { round_trip } else { self.round_trip };
                self.round_trip = before.mul_f64(0.875) + round_trip.mul_f64(0.125);
                self.drift = behind.saturating_sub(self.round_trip / 2);
            }
            Err(why) => {
                self.healthy = false;
                self.error = why;
            }
        }
    }

    /// Time until this is checked again.
    fn look_after(&self) -> Duration {
        if self.healthy { LOOK_EACH } else { LOOK_SOON }
    }
}

/// Probes a peer until it is stopped.
pub(super) async fn run(inner: Arc<Inner>, peer: Arc<Peer>, round_tripper: &'static str) {
    let mut found = Found::default();
    let mut next = tokio::time::Instant::now() + EACH;
    let mut look = tokio::time::Instant::now() + found.look_after();
    let mut kept = Kept::default();
    loop {
        tokio::select! {
            () = peer.stopped() => return,
            () = tokio::time::sleep_until(look) => {
                say(&inner, &peer, round_tripper, &found);
                peer.counts.round_trip.observe(found.round_trip);
                look = tokio::time::Instant::now() + found.look_after();
                continue;
            }
            () = tokio::time::sleep_until(next) => {}
        }
        next = tokio::time::Instant::now() + EACH;
        let probed = async {
            if round_tripper != REDIALING {
                return probe(&inner, &peer, &mut kept).await;
            }
            // The second probe measures the round trip without the lookup and the handshakes.
            let mut fresh = Kept::default();
            probe(&inner, &peer, &mut fresh).await?;
            probe(&inner, &peer, &mut fresh).await
        };
        tokio::select! {
            () = peer.stopped() => return,
            probed = probed => found.record(probed),
        }
        look = look.min(tokio::time::Instant::now() + found.look_after());
    }
}

fn say(inner: &Inner, peer: &Peer, round_tripper: &str, found: &Found) {
    let head = [("round-tripper-name", round_tripper.into()), ("remote-peer-id", peer.field())];
    let round_trip = ("rtt", quantity::duration(found.round_trip).into());
    let error = (!found.error.is_empty()).then(|| ("error", (&found.error).into()));
    if !found.healthy {
        let mut fields = head.to_vec();
        fields.push(round_trip.clone());
        fields.extend(error.clone());
        inner.logger.warn("prober detected unhealthy status", &fields);
    }
    if found.drift > DRIFT_MAX {
        let mut fields = head.to_vec();
        fields.extend([("clock-drift", quantity::duration(found.drift).into()), round_trip]);
        fields.extend(error);
        inner.logger.warn("prober found high clock drift", &fields);
    }
}

/// Sends one probe. Returns the time until the answer, and how far the clock of the peer is behind the local
/// one.
async fn probe(inner: &Inner, peer: &Peer, kept: &mut Kept) -> Result<(Duration, Duration), String> {
    let url = peer.urls.lock().pick().ok_or("the peer has no address")?;
    let make = || client::request(Method::GET, &url, "/raft/probing", Body::empty());
    let start = Instant::now();
    let answer = kept.request(&inner.dialer, &url, make, (ANSWER_MAX, TIMEOUT)).await?;
    let took = start.elapsed();
    let shown: serde_json::Value =
        serde_json::from_slice(answer.body()).map_err(|error| error.to_string())?;
    let theirs =
        shown.get("Now").and_then(serde_json::Value::as_str).ok_or("the probe response has no timestamp")?;
    let format = &time::format_description::well_known::Rfc3339;
    let theirs = time::OffsetDateTime::parse(theirs, format).map_err(|error| error.to_string())?;
    let theirs = SystemTime::from(theirs);
    Ok((took, SystemTime::now().duration_since(theirs).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The average began at zero, so that the metric showed an eighth of the round trip at first, and less
    /// than two thirds of it after half a minute.
    #[test]
    fn the_average_begins_with_the_first_round_trip() {
        let mut found = Found::default();
        let averages = [8, 16].map(|millis| {
            found.record(Ok((Duration::from_millis(millis), Duration::from_secs(2))));
            found.round_trip
        });
        assert_eq!(averages, [8, 9].map(Duration::from_millis));
        assert_eq!(found.drift, Duration::from_secs(2) - averages[1] / 2);
    }

    /// A member that was down when this one started was first mentioned after half a minute.
    #[test]
    fn a_peer_is_looked_at_soon_until_it_answers() {
        let mut found = Found::default();
        assert_eq!(found.look_after(), LOOK_SOON);
        found.record(Ok((Duration::from_millis(1), Duration::ZERO)));
        assert_eq!(found.look_after(), LOOK_EACH);
        found.record(Err("EOF".into()));
        assert_eq!(found.look_after(), LOOK_SOON);
    }
}
