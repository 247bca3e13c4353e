//! TLS of connections to other members.

use std::sync::Arc;
use std::time::Duration;

use ::client::file_thread::FileThread;
use config::security::Security;
use parking_lot::Mutex;
use pki::crl::Serials;
use pki::files::{self, FileError, Stamp};
use pki::suites::Policy;
use pki::verify::{ServerVerifier, Trust};
use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use telemetry::logging::Logger;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::revocation::{Revocable, RevocationList};
use super::{allowed, check_client_pair, pair, trust};
use crate::{Cause, ConnectionError};

/// Longest handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// TLS settings of connections to other members.
#[derive(Clone)]
pub struct ClientTls {
    inner: Arc<Inner>,
    /// The name that certificates must have, instead of the host that is dialled.
    server_name: Option<Arc<str>>,
}

struct Inner {
    security: Security,
    policy: Policy,
    logger: Logger,
    files: FileThread,
    /// A member sends its raft messages on connections that the others have dialled, so these must end too.
    crl: Option<Arc<RevocationList>>,
    /// The settings, and the state of their files. That is `None` until the system's CA certificates have been read.
    current: Mutex<(Option<Stamp>, Arc<ClientConfig>)>,
}

impl ClientTls {
    /// Reads the files; the error is Go's text.
    pub fn new(
        security: &Security,
        policy: &Policy,
        logger: &Logger,
    ) -> Result<ClientTls, crate::ListenError> {
        // The system's CA certificates take more than a megabyte, and a member without TLS files rarely needs them. They
        // are read for the first handshake; until then, these settings are only validated.
        let is_deferred = paths(security).iter().all(|path| path.is_empty());
        let stamp = (!is_deferred).then(|| Stamp::of(paths(security)));
        let trusted = |security: &Security| if is_deferred { Ok(Trust::new(&[])) } else { trust(security) };
        let config =
            build(security, policy, trusted).map_err(|error| crate::ListenError::Tls(error.to_string()))?;
        let current = Mutex::new((stamp, Arc::new(config)));
        let crl = RevocationList::new(&security.crl, logger);
        let (security, policy, logger) = (security.clone(), policy.clone(), logger.clone());
        Ok(ClientTls {
            inner: Arc::new(Inner { security, policy, logger, files: FileThread::default(), crl, current }),
            server_name: None,
        })
    }

    /// The same settings, but certificates must have this name, whichever host is dialled.
    pub fn checking(&self, host: &str) -> ClientTls {
        ClientTls { inner: self.inner.clone(), server_name: Some(host.into()) }
    }

    /// Settings without any files.
    #[doc(hidden)] // for tests; a feature would make them compile the crate again
    pub fn for_tests() -> ClientTls {
        ClientTls::new(&Security::default(), &Policy::default(), &Logger::silent()).unwrap()
    }

    /// Performs the handshake with the server at `host`.
    pub async fn connect<S>(&self, host: &str, io: S) -> Result<Revocable<TlsStream<S>>, ConnectionError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let host = self.server_name.as_deref().unwrap_or(host);
        let name = pki::verify::server_name(host)
            .map_err(|_| Cause::Tls.with(format!("tls: invalid server name {host:?}")))?;
        let this = self.clone();
        let config = self.inner.files.run(move || this.config());
        let handshake = async { TlsConnector::from(config.await).connect(name, io).await };
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => self.check_revoked(host, stream).await,
            Ok(Err(error)) => Err(Cause::of_io(&error).with(
                match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
                    Some(error) => pki::text::of(error),
                    None if error.kind() == std::io::ErrorKind::UnexpectedEof => "EOF".into(),
                    None => gotext::os_words(&error),
                },
            )),
            Err(_) => Err(Cause::TimedOut.with("net/http: TLS handshake timeout")),
        }
    }

    /// A list that cannot be read rejects no server, because upstream etcd does not read it for them at all.
    async fn check_revoked<S>(
        &self,
        host: &str,
        io: TlsStream<S>,
    ) -> Result<Revocable<TlsStream<S>>, ConnectionError> {
        let Some(crl) = self.inner.crl.clone() else { return Ok(Revocable { io, registration: None }) };
        let chain = io.get_ref().1.peer_certificates().unwrap_or_default();
        let (serials, remote) = (Serials::of(chain.iter().map(AsRef::as_ref)), host.to_owned());
        match self.inner.files.run(move || crl.register(serials, remote)).await {
            (registration, Err(error)) if registration.check().is_err() => Err(Cause::Other.with(error)),
            (registration, _) => Ok(Revocable { io, registration: Some(registration) }),
        }
    }

    /// The settings for the next handshake. While changed files cannot be used, the previous ones stay in
    /// use.
    fn config(&self) -> Arc<ClientConfig> {
        let Inner { security, policy, logger, current, .. } = &*self.inner;
        let stamp = Some(Stamp::of(paths(security)));
        let mut current = current.lock();
        if current.0 != stamp {
            let built = build(security, policy, trust);
            match built.and_then(|config| files::check_renewed(&security.trusted_ca).map(|()| config)) {
                Ok(config) => *current = (stamp, Arc::new(config)),
                Err(error) => say_unusable(logger, security, &error),
            }
        }
        current.1.clone()
    }
}

/// Logs why changed files cannot be used, in etcd's words.
fn say_unusable(logger: &Logger, security: &Security, error: &FileError) {
    let text = match error {
        FileError::NotFound(_) => "failed to find client cert files",
        FileError::Unusable(_) => "failed to create client certificate",
    };
    let (cert, key) = match security.client_cert.is_empty() {
        true => (&security.cert, &security.key),
        false => (&security.client_cert, &security.client_key),
    };
    logger.warn(
        text,
        &[("cert-file", cert.into()), ("key-file", key.into()), ("error", error.to_string().into())],
    );
}

fn paths(security: &Security) -> [&str; 5] {
    let Security { cert, key, client_cert, client_key, trusted_ca, .. } = security;
    [cert.as_str(), key, client_cert, client_key, trusted_ca]
}

fn build(
    security: &Security,
    policy: &Policy,
    trust: impl FnOnce(&Security) -> Result<Trust, FileError>,
) -> Result<ClientConfig, FileError> {
    let provider = policy.provider()?;
    let own = match check_client_pair(security)? {
        Some(own) => Some(own),
        None if security.is_empty() => None,
        None => Some(pair(security)?),
    };
    let verifier = if security.is_self_signed {
        ServerVerifier::any()
    } else {
        ServerVerifier::new(trust(security)?, allowed(security)?)
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&policy.versions())
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::make_for_proxy;

    #[test]
    fn the_systems_certificates_are_read_once_for_the_first_handshake() {
        let tls = ClientTls::for_tests();
        let validated = tls.inner.current.lock().1.clone();
        let first = tls.config();
        assert!(!Arc::ptr_eq(&validated, &first) && Arc::ptr_eq(&first, &tls.config()));
    }

    /// Nothing was said of a renewed certificate that could not be used. Then the one before expired.
    #[test]
    fn the_log_tells_of_files_that_cannot_be_used() {
        let scratch = tempfile::tempdir().unwrap();
        let said = Logger::texts_of(|logger| {
            let own = make_for_proxy(scratch.path(), "127.0.0.1:1", "1", &Logger::silent()).unwrap();
            let tls = ClientTls::new(&own, &Policy::default(), logger).unwrap();
            std::fs::write(&own.cert, "x").unwrap();
            drop(tls.config());
            std::fs::remove_file(&own.cert).unwrap();
            drop(tls.config());
        });
        assert_eq!(said, ["failed to create client certificate", "failed to find client cert files"]);
    }

    /// The member took what a full disk had left of the file, and trusted no other member any more.
    #[test]
    fn a_file_that_has_lost_its_authorities_is_not_used() {
        let (scratch, logger) = (tempfile::tempdir().unwrap(), Logger::silent());
        let own = make_for_proxy(scratch.path(), "127.0.0.1:1", "1", &logger).unwrap();
        let trusted_ca = scratch.path().join("ca.pem").display().to_string();
        std::fs::copy(&own.cert, &trusted_ca).unwrap();
        let security = Security { trusted_ca, is_self_signed: false, ..own };
        let tls = ClientTls::new(&security, &Policy::default(), &logger).unwrap();
        let before = tls.config();
        std::fs::write(&security.trusted_ca, "").unwrap();
        assert!(Arc::ptr_eq(&before, &tls.config()));
    }
}
