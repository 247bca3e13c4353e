//! TLS settings as files and flags, and their conversion for rustls.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use pki::files::{self, Stamp};
use pki::leaf::Leaf;
use pki::verify::{Allowed, ServerVerifier, Trust};
use rustls::ClientConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::Error;
use crate::file_thread::FileThread;

/// The certificate files, and how the server is verified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// File with the trusted CA certificates. `None` for those of the system.
    pub ca: Option<PathBuf>,
    /// File with the client's certificate.
    pub cert: Option<PathBuf>,
    /// File with the key of the client's certificate.
    pub key: Option<PathBuf>,
    /// Accept any certificate from the server.
    pub skip_verify: bool,
    /// The name expected in the server's certificate, instead of the endpoint's host.
    pub server_name: Option<String>,
    /// Refuse a client's certificate with a common name. The cluster takes such a name for the user who calls, and a
    /// proxy calls for others.
    pub is_nameless: bool,
}

impl Settings {
    /// The rustls configuration for connections with this ALPN protocol: `h2` or `http/1.1`.
    pub(crate) fn client_config(&self, protocol: &str) -> Result<Arc<ClientConfig>, Error> {
        let provider = pki::provider();
        let verifier = if self.skip_verify {
            ServerVerifier::any()
        } else {
            ServerVerifier::new(self.trust().map_err(Error::Config)?, Allowed::default())
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::Config(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match self.pair().map_err(Error::Config)? {
            Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        Ok(Arc::new(config))
    }

    /// Reads the client's certificate and its key, if there are any; the error is Go's text.
    pub fn pair(&self) -> Result<Option<Arc<CertifiedKey>>, String> {
        let (cert, key) = (shown(self.cert.as_deref()), shown(self.key.as_deref()));
        let pair = match (&self.cert, &self.key) {
            (Some(_), Some(_)) => files::pair(&cert, &key)?,
            (None, None) => return Ok(None),
            _ => return Err(format!("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")),
        };
        let leaf = pair.cert.first().and_then(|der| Leaf::parse(der)).unwrap_or_default();
        if self.is_nameless && !leaf.common_name.is_empty() {
            return Err(format!("cert has non empty Common Name ({}): {cert}", leaf.common_name));
        }
        Ok(Some(pair))
    }

    fn trust(&self) -> Result<Trust, String> {
        Ok(Trust::new(&match &self.ca {
            Some(file) => files::bundle(&file.display().to_string())?,
            None => files::system_bundle(),
        }))
    }

    fn stamp(&self) -> Stamp {
        let files = [&self.ca, &self.cert, &self.key].map(|file| shown(file.as_deref()));
        Stamp::of(files.iter().map(String::as_str))
    }
}

fn shown(path: Option<&Path>) -> String {
    path.map(|path| path.display().to_string()).unwrap_or_default()
}

/// The configuration for gRPC, made of the files as they are at each handshake. Certificates are renewed while a
/// proxy runs, and it connects anew at any time.
#[derive(Debug)]
pub(crate) struct Current {
    settings: Settings,
    config: Mutex<(Stamp, Arc<ClientConfig>)>,
    files: FileThread,
}

impl Current {
    pub(crate) fn new(settings: Settings) -> Result<Current, Error> {
        let read = (settings.stamp(), settings.client_config("h2")?);
        Ok(Current { settings, config: Mutex::new(read), files: FileThread::default() })
    }

    /// Like [`Current::config`], without blocking the event loop.
    pub(crate) async fn load(self: &Arc<Self>) -> Arc<ClientConfig> {
        let this = self.clone();
        self.files.run(move || this.config()).await
    }

    /// The configuration for the next handshake. While changed files cannot be used, the one before stays in use:
    /// certificate and key are written one after the other.
    fn config(&self) -> Arc<ClientConfig> {
        let stamp = self.settings.stamp();
        let mut current = self.config.lock().unwrap_or_else(PoisonError::into_inner);
        if current.0 != stamp
            && let Ok(config) = self.settings.client_config("h2")
            && files::check_renewed(&shown(self.settings.ca.as_deref())).is_ok()
        {
            *current = (stamp, config);
        }
        Arc::clone(&current.1)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    /// Every few months the certificate of a proxy is replaced. A proxy that went on with the old one was refused
    /// by all members once that had expired.
    #[test]
    fn renewed_certificates_are_used_without_a_restart() {
        let dir = std::env::temp_dir().join(format!("client-tls-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        // Renaming gives each file another inode, however quickly one follows the other.
        let write = |name: &str, text: &str| {
            std::fs::write(dir.join("new"), text).unwrap();
            std::fs::rename(dir.join("new"), dir.join(name)).unwrap();
        };
        let renew = || {
            let day = Duration::from_secs(86_400);
            let made = pki::own::make(&["127.0.0.1:1"], SystemTime::UNIX_EPOCH, day, true).unwrap();
            write("cert", &made.certificate);
            write("key", &made.key);
        };
        renew();
        let file = |name: &str| Some(dir.join(name));
        let settings =
            Settings { ca: file("cert"), cert: file("cert"), key: file("key"), ..Settings::default() };
        let current = Current::new(settings).unwrap();
        let first = current.config();
        assert!(Arc::ptr_eq(&first, &current.config()));
        renew();
        let second = current.config();
        assert!(!Arc::ptr_eq(&first, &second));
        write("key", "half");
        assert!(Arc::ptr_eq(&second, &current.config()));
        std::fs::remove_dir_all(&dir).unwrap();
    }

    /// A full disk left nothing of the file but its name. The proxy took it, and trusted no member any more.
    #[test]
    fn a_file_that_has_lost_its_authorities_is_not_used() {
        let dir = std::env::temp_dir().join(format!("client-authorities-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let day = Duration::from_secs(86_400);
        let made = pki::own::make(&["127.0.0.1:1"], SystemTime::UNIX_EPOCH, day, true).unwrap();
        let file = dir.join("ca");
        std::fs::write(&file, made.certificate).unwrap();
        let current = Current::new(Settings { ca: Some(file.clone()), ..Settings::default() }).unwrap();
        let before = current.config();
        std::fs::write(&file, "").unwrap();
        assert!(Arc::ptr_eq(&before, &current.config()));
        std::fs::remove_dir_all(&dir).unwrap();
    }

    /// The cluster would treat everybody who calls through the proxy as the user that the certificate names.
    #[test]
    fn a_proxy_does_not_take_a_renewed_certificate_that_names_a_user() {
        let dir = std::env::temp_dir().join(format!("client-nameless-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let file = |name: &str| dir.join(name);
        // The files are of another length each time, so that they count as changed.
        let write = |certificate: &str, key: &str, length: usize| {
            std::fs::write(file("cert"), format!("{certificate}{}", "\n".repeat(length))).unwrap();
            std::fs::write(file("key"), key).unwrap();
        };
        let day = Duration::from_secs(86_400);
        let nameless = pki::own::make(&["127.0.0.1:1"], SystemTime::UNIX_EPOCH, day, true).unwrap();
        write(&nameless.certificate, &nameless.key, 0);
        let settings = |is_nameless| Settings {
            cert: Some(file("cert")),
            key: Some(file("key")),
            skip_verify: true,
            is_nameless,
            ..Settings::default()
        };
        let (proxy, user) = (Current::new(settings(true)).unwrap(), Current::new(settings(false)).unwrap());
        let (of_proxy, of_user) = (proxy.config(), user.config());

        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "root");
        let key = KeyPair::generate().unwrap();
        write(&params.self_signed(&key).unwrap().pem(), &key.serialize_pem(), 1_000);
        assert!(Arc::ptr_eq(&of_proxy, &proxy.config()));
        assert!(!Arc::ptr_eq(&of_user, &user.config()));
        let refused = settings(true).pair().unwrap_err();
        assert_eq!(refused, format!("cert has non empty Common Name (root): {}", file("cert").display()));

        write(&nameless.certificate, &nameless.key, 2_000);
        assert!(!Arc::ptr_eq(&of_proxy, &proxy.config()));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
