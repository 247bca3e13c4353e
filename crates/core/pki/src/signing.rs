//! Signatures of JSON web tokens: the signing methods, and their keys from PEM files. Errors have Go's words.
//!
//! - A key is made for one method, and signs and verifies with that method alone. The method that a token
//!   names in its header changes nothing.
//! - A signature on an elliptic curve is two numbers of fixed length. TLS encodes the same numbers in DER.

use std::sync::Arc;

use ring::hmac;
use rustls::SignatureAlgorithm;
use rustls::SignatureScheme as Scheme;
use rustls::sign::SigningKey;

use crate::certificate::Certificate;
use crate::der::Der;
use crate::signature::{Algorithm, PublicKey};
use crate::{keys, pem};

/// Neither half of the key was given.
pub const MISSING_KEY: &str = "auth: missing key data";
const NOT_PEM: &str = "invalid key: Key must be a PEM encoded PKCS1 or PKCS8 key";
const MISMATCH: &str = "auth: public and private keys don't match";

/// What kind of key a method takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Rsa,
    /// With the length of each of the two numbers of a signature.
    Ecdsa(usize),
    Ed25519,
}

impl Kind {
    /// As Go's errors name it.
    fn name(self) -> &'static str {
        match self {
            Kind::Rsa => "RSA",
            Kind::Ecdsa(_) => "ECDSA",
            Kind::Ed25519 => "Ed25519",
        }
    }

    fn algorithm(self) -> SignatureAlgorithm {
        match self {
            Kind::Rsa => SignatureAlgorithm::RSA,
            Kind::Ecdsa(_) => SignatureAlgorithm::ECDSA,
            Kind::Ed25519 => SignatureAlgorithm::ED25519,
        }
    }
}

/// How a method signs.
#[derive(Clone, Copy)]
enum How {
    Secret(hmac::Algorithm),
    Pair(Kind, Scheme),
}

/// The methods by the names that tokens carry.
const METHODS: &[(&str, How)] = &[
    ("RS256", How::Pair(Kind::Rsa, Scheme::RSA_PKCS1_SHA256)),
    ("RS384", How::Pair(Kind::Rsa, Scheme::RSA_PKCS1_SHA384)),
    ("RS512", How::Pair(Kind::Rsa, Scheme::RSA_PKCS1_SHA512)),
    ("PS256", How::Pair(Kind::Rsa, Scheme::RSA_PSS_SHA256)),
    ("PS384", How::Pair(Kind::Rsa, Scheme::RSA_PSS_SHA384)),
    ("PS512", How::Pair(Kind::Rsa, Scheme::RSA_PSS_SHA512)),
    ("ES256", How::Pair(Kind::Ecdsa(32), Scheme::ECDSA_NISTP256_SHA256)),
    ("ES384", How::Pair(Kind::Ecdsa(48), Scheme::ECDSA_NISTP384_SHA384)),
    ("ES512", How::Pair(Kind::Ecdsa(66), Scheme::ECDSA_NISTP521_SHA512)),
    ("EdDSA", How::Pair(Kind::Ed25519, Scheme::ED25519)),
    ("HS256", How::Secret(hmac::HMAC_SHA256)),
    ("HS384", How::Secret(hmac::HMAC_SHA384)),
    ("HS512", How::Secret(hmac::HMAC_SHA512)),
];

/// A way to sign tokens.
#[derive(Clone, Copy)]
pub struct Method {
    name: &'static str,
    how: How,
}

impl std::fmt::Debug for Method {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Method {
    /// The method with exactly this name.
    pub fn of_name(name: &str) -> Option<Method> {
        METHODS.iter().find(|(known, _)| *known == name).map(|(name, how)| Method { name, how: *how })
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        self.name
    }

    /// Reads the key from these files, either of which may be missing. A private key signs and verifies, a
    /// public key only verifies. If both are given, they must match.
    pub fn key(self, private: Option<&[u8]>, public: Option<&[u8]>) -> Result<Key, String> {
        let (private, public) =
            (private.filter(|file| !file.is_empty()), public.filter(|file| !file.is_empty()));
        let (kind, scheme) = match self.how {
            How::Secret(algorithm) => {
                let secret = private.ok_or(MISSING_KEY)?;
                return Ok(Key(Halves::Secret(hmac::Key::new(algorithm, secret))));
            }
            How::Pair(kind, scheme) => (kind, scheme),
        };
        let private = private.map(|file| private_key(kind, file)).transpose()?;
        let public = public.map(|file| public_key(kind, file)).transpose()?;
        let own = match &private {
            Some(key) => {
                let info = key.public_key().ok_or(MISMATCH)?;
                Some(
                    key_of_kind(kind, &info)
                        .ok_or_else(|| format!("key is not a valid {} private key", kind.name()))?,
                )
            }
            None => None,
        };
        if own.is_some() && public.is_some() && own != public {
            return Err(MISMATCH.into());
        }
        let public = own.or(public).ok_or(MISSING_KEY)?;
        Ok(Key(Halves::Pair { kind, scheme, private, public }))
    }
}

/// The key of one method.
#[derive(Clone)]
pub struct Key(Halves);

#[derive(Clone)]
enum Halves {
    Secret(hmac::Key),
    Pair { kind: Kind, scheme: Scheme, private: Option<Arc<dyn SigningKey>>, public: PublicKey },
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

impl Key {
    /// Whether there is only a public key, which cannot sign.
    pub fn only_verifies(&self) -> bool {
        matches!(self.0, Halves::Pair { private: None, .. })
    }

    /// The signature of a message; the error is Go's text.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, String> {
        match &self.0 {
            Halves::Secret(key) => Ok(hmac::sign(key, message).as_ref().to_vec()),
            Halves::Pair { kind, scheme, private, .. } => {
                // This happens if the key is on another curve than that of the method.
                let invalid = || "key is invalid".to_string();
                let signer =
                    private.as_ref().and_then(|key| key.choose_scheme(&[*scheme])).ok_or_else(invalid)?;
                let signature = signer.sign(message).map_err(|error| error.to_string())?;
                match kind {
                    Kind::Ecdsa(len) => fixed(&signature, *len).ok_or_else(invalid),
                    _ => Ok(signature),
                }
            }
        }
    }

    /// Whether the signature is that of the message.
    pub fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.0 {
            Halves::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Halves::Pair { kind, scheme, public, .. } => {
                let Some((algorithm, curve)) = Algorithm::of_scheme(*scheme) else { return false };
                if curve.is_some() && curve != public.curve() {
                    return false;
                }
                let numbers = match kind {
                    Kind::Ecdsa(len) if signature.len() != 2 * len => return false,
                    Kind::Ecdsa(len) => {
                        let (r, s) = signature.split_at(*len);
                        Some(der(r, s))
                    }
                    _ => None,
                };
                public.check(algorithm, message, numbers.as_deref().unwrap_or(signature)).is_ok()
            }
        }
    }
}

/// The contents of the first PEM block of a file. As in Go, its label does not matter.
fn section(file: &[u8]) -> Result<Vec<u8>, String> {
    let first = pem::blocks(file).into_iter().next();
    first.map(|block| block.bytes).ok_or_else(|| NOT_PEM.into())
}

fn private_key(kind: Kind, file: &[u8]) -> Result<Arc<dyn SigningKey>, String> {
    let key = keys::parse(&section(file)?).ok().filter(|key| key.algorithm() == kind.algorithm());
    key.ok_or_else(|| format!("key is not a valid {} private key", kind.name()))
}

/// The public half in a `PUBLIC KEY`, a certificate or, for RSA, in PKCS #1.
fn public_key(kind: Kind, file: &[u8]) -> Result<PublicKey, String> {
    let der = section(file)?;
    let in_certificate = || key_of_kind(kind, &Certificate::parse(&der).ok()?.key_info);
    let in_pkcs1 = || PublicKey::rsa(&der).ok().filter(|_| kind == Kind::Rsa);
    let key = key_of_kind(kind, &der).or_else(in_certificate).or_else(in_pkcs1);
    key.ok_or_else(|| format!("key is not a valid {} public key", kind.name()))
}

/// The public key in a `SubjectPublicKeyInfo` of this kind.
fn key_of_kind(kind: Kind, info: &[u8]) -> Option<PublicKey> {
    let key = PublicKey::parse(Der(info).sequence()?).ok()?;
    let is_wanted = match kind {
        Kind::Rsa => key.rsa_bits().is_some(),
        Kind::Ecdsa(_) => key.curve().is_some(),
        Kind::Ed25519 => matches!(key, PublicKey::Ed25519(_)),
    };
    is_wanted.then_some(key)
}

const INTEGER: u8 = 0x02;
const SEQUENCE: u8 = 0x30;

/// Two numbers as a sequence in DER. Those of P-521 need a length of two bytes.
fn der(r: &[u8], s: &[u8]) -> Vec<u8> {
    let mut body = Vec::with_capacity(r.len() + s.len() + 6);
    for number in [r, s] {
        let number = &number[number.iter().take_while(|byte| **byte == 0).count()..];
        let pad = number.first().is_none_or(|byte| byte & 0x80 != 0);
        body.extend([INTEGER, (number.len() + usize::from(pad)) as u8]);
        body.extend(pad.then_some(0));
        body.extend_from_slice(number);
    }
    let mut out = vec![SEQUENCE];
    if body.len() >= 0x80 {
        out.push(0x81);
    }
    out.push(body.len() as u8);
    out.append(&mut body);
    out
}

/// The reverse of `der`: both numbers, each in `len` bytes.
fn fixed(der: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut rest = match der {
        [SEQUENCE, 0x81, _, rest @ ..] => rest,
        [SEQUENCE, _, rest @ ..] => rest,
        _ => return None,
    };
    let mut out = Vec::with_capacity(2 * len);
    for _ in 0..2 {
        let [INTEGER, size, after @ ..] = rest else { return None };
        let (number, after) = after.split_at_checked(usize::from(*size))?;
        let number = &number[number.iter().take_while(|byte| **byte == 0).count()..];
        out.resize(out.len() + len.checked_sub(number.len())?, 0);
        out.extend_from_slice(number);
        rest = after;
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519};

    use super::*;

    fn method(name: &str) -> Method {
        Method::of_name(name).unwrap()
    }

    /// A private key for the method, and its public half.
    fn pair(name: &str) -> (String, Option<String>) {
        let made = |algorithm| {
            let pair = KeyPair::generate_for(algorithm).unwrap();
            (pair.serialize_pem(), Some(pair.public_key_pem()))
        };
        match name {
            "ES256" => made(&PKCS_ECDSA_P256_SHA256),
            "ES384" => made(&PKCS_ECDSA_P384_SHA384),
            "EdDSA" => made(&PKCS_ED25519),
            "ES512" => (crate::p521::pem("EC "), None),
            _ if name.starts_with("HS") => ("secret".into(), None),
            _ => {
                (include_str!("../testdata/rsa.pem").into(), Some(include_str!("../testdata/rsa.pub").into()))
            }
        }
    }

    #[test]
    fn every_method_verifies_what_it_has_signed_and_nothing_else() {
        for (name, _) in METHODS {
            let (private, public) = pair(name);
            let key =
                method(name).key(Some(private.as_bytes()), public.as_deref().map(str::as_bytes)).unwrap();
            for round in 0..20 {
                let message = format!("message {round}");
                let signature = key.sign(message.as_bytes()).unwrap();
                assert!(key.verifies(message.as_bytes(), &signature), "{name}");
                assert!(!key.verifies(b"another", &signature), "{name}");
                assert!(!key.verifies(message.as_bytes(), &signature[1..]), "{name}");
                assert!(!key.verifies(message.as_bytes(), b""), "{name}");
                if let Some(public) = &public {
                    let verifier = method(name).key(None, Some(public.as_bytes())).unwrap();
                    assert!(verifier.only_verifies() && !key.only_verifies());
                    assert!(verifier.verifies(message.as_bytes(), &signature), "{name}");
                }
            }
        }
    }

    #[test]
    fn keys_of_another_kind_are_refused_in_gos_words() {
        let refused = |name: &str, private: Option<&str>, public: Option<&str>| {
            let bytes = |file: Option<&str>| file.map(|file| file.as_bytes().to_vec());
            method(name).key(bytes(private).as_deref(), bytes(public).as_deref()).unwrap_err()
        };
        let (rsa, rsa_public) = pair("RS256");
        let (ec, ec_public) = pair("ES256");
        let (_, other_public) = pair("ES256");
        assert_eq!(refused("RS256", None, None), MISSING_KEY);
        assert_eq!(refused("HS256", Some(""), None), MISSING_KEY);
        assert_eq!(refused("RS256", Some("junk"), None), NOT_PEM);
        assert_eq!(refused("RS256", Some(&ec), None), "key is not a valid RSA private key");
        assert_eq!(refused("PS512", None, ec_public.as_deref()), "key is not a valid RSA public key");
        assert_eq!(refused("ES256", Some(&rsa), None), "key is not a valid ECDSA private key");
        assert_eq!(refused("ES256", None, rsa_public.as_deref()), "key is not a valid ECDSA public key");
        assert_eq!(refused("EdDSA", Some(&ec), None), "key is not a valid Ed25519 private key");
        assert_eq!(refused("ES256", Some(&ec), other_public.as_deref()), MISMATCH);
        let short = include_str!("../testdata/rsa-1024.pem");
        let key = method("RS256").key(Some(short.as_bytes()), None).unwrap();
        assert!(key.verifies(b"message", &key.sign(b"message").unwrap()), "short, and still in use");
        assert!(Method::of_name("none").is_none() && Method::of_name("rs256").is_none());
        // A key on the wrong curve is only noticed when it signs.
        let key = method("ES384").key(Some(ec.as_bytes()), None).unwrap();
        assert_eq!(key.sign(b"message").unwrap_err(), "key is invalid");
    }

    #[test]
    fn signatures_on_curves_keep_their_value_in_both_encodings() {
        for len in [32, 48, 66] {
            for (first, last) in [(0u8, 1u8), (0x7f, 0), (0x80, 9), (0xff, 0xff), (0, 0)] {
                let mut numbers = vec![0; 2 * len];
                (numbers[0], numbers[len - 1], numbers[len + 1], numbers[2 * len - 1]) =
                    (first, last, first, 1);
                let (r, s) = numbers.split_at(len);
                assert_eq!(fixed(&der(r, s), len).unwrap(), numbers);
            }
        }
        assert_eq!(fixed(&[0x30, 0x02, 0x02], 32), None);
        assert_eq!(fixed(&[0x30, 0x03, 0x02, 0x05, 0x01], 32), None);
    }
}
