//! Finds out whether the process of a peer has ended. Then all its streams are closed, and all its addresses
//! refuse connections. A TCP relay in front of it, such as a sidecar or a load balancer, accepts a connection and closes
//! it again, which counts as a refusal. A member keeps a new connection open until its first request.
//!
//! Timeouts and TLS errors say nothing, because the process may still be alive.

use std::sync::Arc;
use std::time::Duration;

use ::client::tcp::ConnectError;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout};

use super::peer::Peer;
use super::transport::Inner;

/// How many checks are made, and the time between them. When a process ends, the system closes its sockets
/// one after the other, and the listener is not always the first.
const LOOKS: u32 = 20;
const LOOK_EACH: Duration = Duration::from_millis(5);
/// Longest wait for an answer; a refusal comes at once.
const ANSWER_WAIT: Duration = Duration::from_millis(200);

/// What became of a peer whose stream has ended.
enum Found {
    /// Every address refuses.
    Nobody,
    /// Somebody listens, or it cannot be checked.
    Somebody,
    /// The connection has failed for another reason, such as a reset.
    Unknown,
    /// No answer in time: a firewall, or a machine that is gone.
    Silence,
}

/// Called when a stream has ended. Checks whether the process of the peer has ended, too, and tells the
/// member thread if so.
pub(super) async fn look(inner: Arc<Inner>, peer: Arc<Peer>) {
    for _ in 0..LOOKS {
        if peer.is_stopped() {
            return;
        }
        if peer.is_cut_off() {
            match ask(&peer).await {
                Found::Nobody if peer.is_cut_off() => return inner.gone(peer.id),
                Found::Silence | Found::Somebody => return,
                Found::Nobody | Found::Unknown => {}
            }
        }
        tokio::time::sleep(LOOK_EACH).await;
    }
}

async fn ask(peer: &Peer) -> Found {
    let hosts = peer.urls.lock().hosts().filter(|hosts| !hosts.is_empty());
    let Some(hosts) = hosts else { return Found::Somebody };
    for host in hosts {
        // One silent address among several fails only after the wait, so that a refusal is one by all of them.
        let until = Instant::now() + 2 * ANSWER_WAIT;
        match timeout(ANSWER_WAIT, ::client::tcp::connect(&host, until, None)).await {
            Ok(Err(ConnectError::Refused(_))) => {}
            // A listener that is being closed may also accept a connection, and then resets it.
            Ok(Ok(mut stream)) => match timeout(ANSWER_WAIT, stream.read(&mut [0])).await {
                Ok(Ok(0) | Err(_)) => {}
                Ok(Ok(_)) | Err(_) => return Found::Somebody,
            },
            Ok(Err(_)) => return Found::Unknown,
            Err(_) => return Found::Silence,
        }
    }
    Found::Nobody
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use telemetry::metrics;

    use super::*;

    #[tokio::test]
    async fn a_process_has_ended_when_its_addresses_refuse() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let peer = Peer::new(2, &[url], false, metrics::Peers::default().of(2));
        assert!(matches!(ask(&peer).await, Found::Somebody));
        drop(listener);
        assert!(matches!(ask(&peer).await, Found::Nobody));
    }

    /// Behind a relay, the end of the leader's process was noticed only after the election timeout.
    #[tokio::test]
    async fn a_process_has_ended_when_its_relay_closes_connections() {
        let relay = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", relay.local_addr().unwrap());
        let peer = Peer::new(2, &[url], false, metrics::Peers::default().of(2));
        let (found, ()) = tokio::join!(ask(&peer), async { drop(relay.accept().await.unwrap()) });
        assert!(matches!(found, Found::Nobody));
    }
}
