//! Measures the distance to an endpoint, and finds out for how long the client's CA file will verify it.

use std::time::Duration;

use pki::verify::{Allowed, ServerVerifier, Trust};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::UnixTime;
use tokio::time::{Instant, timeout_at};

use super::Probe;
use crate::TlsSettings;
use crate::connection::Stream;
use crate::endpoint::{Endpoint, Target};
use crate::proxy::Proxy;

/// What one connection shows about the way to an endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// How long connecting took. The server's kernel accepts connections, so a slow server does not add to it.
    pub round_trip: Duration,
    /// When the last of those CAs in the client's file expires that verify the server, in Unix seconds.
    pub ca_expiry: Option<i64>,
}

/// Makes one connection. `None` if that fails.
pub async fn route(endpoint: &Endpoint, tls: Option<&TlsSettings>, until: Instant) -> Option<Route> {
    let probe = Probe { endpoint, first: endpoint, until, protocol: "h2" };
    // A slow name server is no distance.
    let resolved = match &endpoint.target {
        Target::Tcp(address) if Proxy::for_grpc(address).is_none() => {
            Some(crate::tcp::resolve(address, until).await.ok()?)
        }
        _ => None,
    };
    let started = Instant::now();
    let stream: Box<dyn Stream> = match resolved {
        Some(resolved) => Box::new(resolved.connect(until, None).await.ok()?),
        None => probe.connect().await.ok()?,
    };
    let round_trip = started.elapsed();
    let ca_expiry = match endpoint.tls(tls) {
        Some(tls) => ca_expiry(&probe, stream, &tls).await,
        None => None,
    };
    Some(Route { round_trip, ca_expiry })
}

/// A bundle may also have the CAs of other clusters, which say nothing about this server.
async fn ca_expiry(probe: &Probe<'_>, stream: Box<dyn Stream>, tls: &TlsSettings) -> Option<i64> {
    let name = pki::verify::server_name(&probe.server_name(tls)).ok()?;
    let connector = tokio_rustls::TlsConnector::from(tls.client_config(probe.protocol).ok()?);
    let stream = timeout_at(probe.until, connector.connect(name.clone(), stream)).await.ok()?.ok()?;
    let (leaf, intermediates) = stream.get_ref().1.peer_certificates()?.split_first()?;
    let file = tls.ca.as_ref().filter(|_| !tls.skip_verify)?;
    let mut cas = pki::files::bundle(&file.display().to_string()).ok()?;
    cas.retain(|ca| {
        let verifier = ServerVerifier::new(Trust::new(std::slice::from_ref(ca)), Allowed::default());
        verifier.verify_server_cert(leaf, intermediates, &name, &[], UnixTime::now()).is_ok()
    });
    cas.iter().filter_map(|ca| pki::leaf::end(ca)).max()
}
