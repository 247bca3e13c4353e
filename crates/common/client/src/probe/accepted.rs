//! Finds out which CAs a running server accepts. That may differ from its CA file, which upstream etcd reads only once.

use std::sync::{Arc, OnceLock};

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use tokio::time::Instant;

use super::Probe;
use crate::TlsSettings;
use crate::endpoint::Endpoint;

/// Records the CAs that a server names when it requests a certificate (RFC 8446, section 4.2.4).
#[derive(Debug)]
struct Recorder {
    inner: Arc<dyn ResolvesClientCert>,
    names: OnceLock<Vec<String>>,
}

impl ResolvesClientCert for Recorder {
    fn resolve(&self, subjects: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.names
            .get_or_init(|| subjects.iter().map(|subject| pki::inspect::common_name(subject)).collect());
        self.inner.resolve(subjects, schemes)
    }

    fn has_certs(&self) -> bool {
        self.inner.has_certs()
    }
}

/// The CAs whose client certificates a server accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptedCas {
    /// Their common names, in the order of its CA file.
    pub names: Vec<String>,
    /// Whether its own certificate comes with an intermediate or cross-signed CA.
    pub presents_chain: bool,
}

/// Makes one handshake. `None` if that fails, or if the server names no CA.
pub async fn accepted_cas(
    endpoint: &Endpoint,
    tls: Option<&TlsSettings>,
    until: Instant,
) -> Option<AcceptedCas> {
    let (probe, tls) = (Probe { endpoint, first: endpoint, until, protocol: "h2" }, endpoint.tls(tls)?);
    let mut config = Arc::unwrap_or_clone(tls.client_config(probe.protocol).ok()?);
    let recorder = Arc::new(Recorder { inner: config.client_auth_cert_resolver, names: OnceLock::new() });
    config.client_auth_cert_resolver = recorder.clone();
    let (_, chain) = probe.handshake_with(Arc::new(config), &tls).await.ok()?;
    let names = recorder.names.get().filter(|names| !names.is_empty())?.clone();
    Some(AcceptedCas { names, presents_chain: chain.len() > 1 })
}
