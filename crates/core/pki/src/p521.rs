//! ECDSA on P-521 with SHA-512, as a private key for rustls. ring does not have this curve.
//!
//! etcd's `--auto-tls` and `--peer-auto-tls` create such keys. Without them we could neither take over a data
//! directory with such a key nor talk to a peer that has one.

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::{Signature, SigningKey};
use rustls::pki_types::{SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

/// A private key on the curve.
#[derive(Clone)]
pub(crate) struct Key(SigningKey);

impl Key {
    /// The key with this secret number, which has 66 bytes.
    pub(crate) fn new(number: &[u8]) -> Option<Key> {
        SigningKey::from_slice(number).ok().map(Key)
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(P-521)")
    }
}

impl rustls::sign::SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&SignatureScheme::ECDSA_NISTP521_SHA512)
            .then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point.as_bytes()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature =
            self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

/// A key in the form that Go writes, but without its public half. `label` goes before `PRIVATE KEY`.
#[cfg(test)]
pub(crate) fn pem(label: &str) -> String {
    use base64::Engine;

    use crate::der;

    let mut number = [7; 66];
    number[0] = 0;
    let curve = der::write(0xa0, &[&der::write(der::OBJECT_IDENTIFIER, &[&[0x2b, 0x81, 4, 0, 0x23]])]);
    let number = der::write(der::OCTET_STRING, &[&number]);
    let key = der::write(der::SEQUENCE, &[&der::write(der::INTEGER, &[&[1]]), &number, &curve]);
    let text = base64::engine::general_purpose::STANDARD.encode(key);
    format!("-----BEGIN {label}PRIVATE KEY-----\n{text}\n-----END {label}PRIVATE KEY-----\n")
}
