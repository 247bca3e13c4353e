//! Parses private keys. PKCS#1, PKCS#8 and SEC 1 are tried in turn, as in Go, whatever the PEM label says.
//!
//! ring signs with most keys. It takes them only if they are complete and in one particular form, so they are
//! encoded anew for it. The crates of RustCrypto sign with keys on P-521, and with RSA keys that ring does
//! not take.

use std::sync::Arc;

use rsa::BoxedUint;
use rsa::sha2::{Sha256, Sha384, Sha512};
use rustls::crypto::ring::sign::{any_ecdsa_type, any_eddsa_type, any_supported_type};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

use crate::der::{self, Der};
use crate::p521;
use crate::signature::{Curve, check_rsa_size};

const FAILED: &str = "tls: failed to parse private key";

/// The algorithm field of an Ed25519 key in PKCS#8.
const ED25519: [u8; 7] = [0x30, 5, 6, 3, 0x2b, 0x65, 0x70];

/// Parses a key; the error is Go's text.
pub(crate) fn parse(bytes: &[u8]) -> Result<Arc<dyn SigningKey>, String> {
    let read = rsa_key(bytes).or_else(|| pkcs8(bytes)).or_else(|| ec_key(None, bytes));
    read.unwrap_or_else(|| Err(if is_encrypted(bytes) { encrypted() } else { FAILED.into() }))
}

/// The error for a key with a passphrase: there is nobody to enter it.
pub(crate) fn encrypted() -> String {
    format!("{FAILED}: the key is encrypted; use a key without a passphrase")
}

/// Whether these are the bytes of an encrypted PKCS#8 key.
fn is_encrypted(bytes: &[u8]) -> bool {
    let name = || Der(bytes).sequence()?.sequence()?.read(der::OBJECT_IDENTIFIER).map(der::dotted);
    name().is_some_and(|name| {
        name.starts_with("1.2.840.113549.1.5.") || name.starts_with("1.2.840.113549.1.12.")
    })
}

/// `None`: the bytes do not have this format. An error: they do, but the key cannot be used.
type Read = Option<Result<Arc<dyn SigningKey>, String>>;

fn pkcs8(bytes: &[u8]) -> Read {
    let mut fields = Der(bytes).sequence()?;
    fields.small(der::INTEGER)?;
    let mut algorithm = fields.sequence()?;
    let name = der::dotted(algorithm.read(der::OBJECT_IDENTIFIER)?);
    let key = fields.read(der::OCTET_STRING)?;
    match name.as_str() {
        "1.2.840.113549.1.1.1" => rsa_key(key),
        "1.2.840.10045.2.1" => ec_key(algorithm.read(der::OBJECT_IDENTIFIER), key),
        "1.3.101.112" if algorithm.is_empty() => {
            let seed = Der(key).read(der::OCTET_STRING).filter(|seed| seed.len() == 32)?;
            let seed = der::write(der::OCTET_STRING, &[&der::write(der::OCTET_STRING, &[seed])]);
            let whole = der::write(der::SEQUENCE, &[&der::write(der::INTEGER, &[&[0]]), &ED25519, &seed]);
            any_eddsa_type(&PrivatePkcs8KeyDer::from(whole)).ok().map(Ok)
        }
        "1.3.101.110" => Some(Err("tls: found unknown private key type in PKCS#8 wrapping".into())),
        _ => None,
    }
}

/// Parses a SEC 1 key. Its public half may be missing, and is always computed anew.
fn ec_key(curve: Option<&[u8]>, bytes: &[u8]) -> Read {
    let mut fields = Der(bytes).sequence()?;
    if fields.small(der::INTEGER)? != 1 {
        return None;
    }
    let number = fields.read(der::OCTET_STRING)?;
    let own = fields.optional(0xa0)?.and_then(|name| Der(name).read(der::OBJECT_IDENTIFIER));
    let curve = Curve::of(curve.or(own)?)?;
    // Some programs write too many leading zeros, or leave them out.
    let zeros = number.len().saturating_sub(curve.size());
    let (extra, number) = number.split_at(zeros);
    if extra.iter().any(|byte| *byte != 0) {
        return None;
    }
    let mut padded = vec![0; curve.size() - number.len()];
    padded.extend_from_slice(number);
    let point = match curve {
        Curve::P224 => {
            return Some(p224::ecdsa::SigningKey::from_slice(&padded).map_or_else(
                |_| Err(FAILED.into()),
                |_| Err("tls: unsupported certificate curve (P-224)".into()),
            ));
        }
        Curve::P256 => p256::ecdsa::SigningKey::from_slice(&padded)
            .ok()?
            .verifying_key()
            .to_sec1_point(false)
            .as_bytes()
            .to_vec(),
        Curve::P384 => p384::ecdsa::SigningKey::from_slice(&padded)
            .ok()?
            .verifying_key()
            .to_sec1_point(false)
            .as_bytes()
            .to_vec(),
        Curve::P521 => return Some(Ok(Arc::new(p521::Key::new(&padded)?))),
    };
    let point = der::write(0xa1, &[&der::write(der::BIT_STRING, &[&[0], &point])]);
    let whole = [&der::write(der::INTEGER, &[&[1]])[..], &der::write(der::OCTET_STRING, &[&padded]), &point];
    any_ecdsa_type(&PrivateKeyDer::Sec1(der::write(der::SEQUENCE, &whole).into())).ok().map(Ok)
}

/// Parses a PKCS#1 key.
fn rsa_key(bytes: &[u8]) -> Read {
    let mut rest = Der(bytes);
    let mut fields = rest.sequence()?;
    if fields.small(der::INTEGER)? > 1 || !rest.is_empty() {
        return None;
    }
    let (modulus, exponent, own) = (fields.positive()?, fields.positive()?, fields.positive()?);
    let mut primes = vec![fields.positive()?, fields.positive()?];
    // Two exponents and a coefficient, which can be computed from the other numbers.
    for _ in 0..3 {
        if fields.is_next(der::INTEGER) {
            fields.positive()?;
        }
    }
    let mut more = fields.sequence().unwrap_or(Der(&[]));
    while !more.is_empty() {
        primes.push(more.sequence()?.positive()?);
    }
    if let Err(why) = check_rsa_size(crate::signature::bits(modulus)) {
        return Some(Err(why));
    }
    if let Ok(key) = any_supported_type(&PrivateKeyDer::Pkcs1(bytes.to_vec().into())) {
        return Some(Ok(key));
    }
    let bits = u32::try_from(modulus.len() * 8).ok()?;
    let number = |bytes: &[u8]| BoxedUint::from_be_slice(bytes, bits).ok();
    let primes: Option<Vec<BoxedUint>> = primes.into_iter().map(number).collect();
    let (modulus, own, primes) = (number(modulus)?, number(own)?, primes?);
    let exponent = BoxedUint::from_be_slice_vartime(exponent);
    let key =
        rsa::PrivateKey::from_components(modulus.clone(), exponent.clone(), own.clone(), primes.clone())
            .or_else(|_| rsa::PrivateKey::from_components_with_wide_primes(modulus, exponent, own, primes));
    key.ok().map(|key| Ok(Arc::new(RsaKey(Arc::new(key))) as Arc<dyn SigningKey>))
}

/// An RSA key that ring does not take, because of its size or exponent.
#[derive(Clone)]
struct RsaKey(Arc<rsa::PrivateKey>);

/// Signature schemes of RSA keys, with the least number of bytes that the modulus must have.
const RSA_SCHEMES: [(SignatureScheme, usize); 6] = [
    (SignatureScheme::RSA_PSS_SHA256, 32 * 2 + 2),
    (SignatureScheme::RSA_PSS_SHA384, 48 * 2 + 2),
    (SignatureScheme::RSA_PSS_SHA512, 64 * 2 + 2),
    (SignatureScheme::RSA_PKCS1_SHA256, 19 + 32 + 11),
    (SignatureScheme::RSA_PKCS1_SHA384, 19 + 48 + 11),
    (SignatureScheme::RSA_PKCS1_SHA512, 19 + 64 + 11),
];

impl RsaKey {
    fn numbers(&self) -> (Vec<u8>, Vec<u8>) {
        use rsa::traits::PublicKeyParts;
        let trimmed = |bytes: &[u8]| bytes.iter().copied().skip_while(|byte| *byte == 0).collect();
        (trimmed(&self.0.n().to_be_bytes()), trimmed(&self.0.e().to_be_bytes()))
    }
}

impl std::fmt::Debug for RsaKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RsaKey")
    }
}

impl SigningKey for RsaKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let size = self.numbers().0.len();
        let fitting = RSA_SCHEMES.iter().find(|(scheme, least)| size >= *least && offered.contains(scheme));
        fitting.map(|(scheme, _)| {
            Box::new(RsaSigner { key: self.0.clone(), scheme: *scheme }) as Box<dyn Signer>
        })
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let (modulus, exponent) = self.numbers();
        let key =
            der::write(der::SEQUENCE, &[&der::write_positive(&modulus), &der::write_positive(&exponent)]);
        Some(public_key_to_spki(&alg_id::RSA_ENCRYPTION, key))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

struct RsaSigner {
    key: Arc<rsa::PrivateKey>,
    scheme: SignatureScheme,
}

impl std::fmt::Debug for RsaSigner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RsaSigner({:?})", self.scheme)
    }
}

impl Signer for RsaSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let key = &self.key;
        match self.scheme {
            SignatureScheme::RSA_PSS_SHA256 => key.pss_sign::<Sha256>(message),
            SignatureScheme::RSA_PSS_SHA384 => key.pss_sign::<Sha384>(message),
            SignatureScheme::RSA_PSS_SHA512 => key.pss_sign::<Sha512>(message),
            SignatureScheme::RSA_PKCS1_SHA256 => key.pkcs1v15_sign::<Sha256>(message),
            SignatureScheme::RSA_PKCS1_SHA384 => key.pkcs1v15_sign::<Sha384>(message),
            _ => key.pkcs1v15_sign::<Sha512>(message),
        }
        .map_err(|error| Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
