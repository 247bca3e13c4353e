//! The cryptography of TLS connections: that of ring, but with private keys parsed as in Go, with a post-quantum
//! key exchange, and without an end of connections with TLS 1.2.

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, KeyProvider, SupportedKxGroup, ring};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;
use rustls::{CipherSuiteCommon, Error, SupportedCipherSuite, Tls12CipherSuite};

use crate::hybrid::X25519MlKem768;
use crate::keys;
use crate::p521_exchange::Secp521r1;

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let ring = ring::default_provider();
    let cipher_suites = ring.cipher_suites.iter().copied().map(without_end).collect();
    let kx_groups =
        [&[&X25519MlKem768 as &dyn SupportedKxGroup], &ring.kx_groups[..], &[&Secp521r1]].concat();
    Arc::new(CryptoProvider { key_provider: &Keys, cipher_suites, kx_groups, ..ring })
});

/// The cryptography that every TLS connection of this workspace uses.
pub fn provider() -> Arc<CryptoProvider> {
    PROVIDER.clone()
}

/// The same suite without a limit of messages, as in Go. TLS 1.3 gets new keys at the limit, but TLS 1.2 cannot:
/// rustls says goodbye after 16 million messages and drops all further ones, without an error. Some clients do not
/// hear the goodbye, and would wait on that connection for ever. The limit is meant for messages of 16 KiB; most of
/// ours are a hundredth of that.
fn without_end(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let SupportedCipherSuite::Tls12(known) = suite else { return suite };
    let common = CipherSuiteCommon {
        suite: known.common.suite,
        hash_provider: known.common.hash_provider,
        confidentiality_limit: u64::MAX,
    };
    // rustls wants suites that live for ever. These are made once.
    SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite {
        common,
        prf_provider: known.prf_provider,
        kx: known.kx,
        sign: known.sign,
        aead_alg: known.aead_alg,
    })))
}

/// Parses private keys with `keys.rs` instead of ring's parser.
#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        keys::parse(key.secret_der()).map_err(Error::General)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After 16 million answers, clients that used TLS 1.2 got no more of them.
    #[test]
    fn connections_with_tls12_have_no_limit_of_messages() {
        let limits: Vec<u64> = provider()
            .cipher_suites
            .iter()
            .filter_map(|suite| match suite {
                SupportedCipherSuite::Tls12(suite) => Some(suite.common.confidentiality_limit),
                SupportedCipherSuite::Tls13(_) => None,
            })
            .collect();
        assert_eq!(limits, [u64::MAX; 6]);
    }
}
