//! Public keys and their signatures: every kind that Go accepts in certificates, and no other.
//!
//! ring checks the usual ones. It lacks P-224 and P-521, digests that are unusual for a curve, and RSA keys
//! below 2048 or above 8192 bits. The crates of RustCrypto check those.

use ring::digest;
use ring::signature::{self as usual, UnparsedPublicKey, VerificationAlgorithm};
use rsa::BoxedUint;
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::signature::hazmat::PrehashVerifier;
use rustls::SignatureScheme;

use crate::der::{self, Der};

/// Smallest RSA key that is accepted, in bits.
pub(crate) const RSA_MIN_BITS: usize = 1024;
/// Largest RSA key that a peer may present, in bits.
pub(crate) const RSA_SHOWN_MAX_BITS: usize = 8192;
/// Largest RSA key at all, in bits. The keys of authorities may be this large, because they come from our own
/// files.
const RSA_MAX_BITS: usize = 1 << 16;
/// Sizes of the RSA keys that ring takes, in bits.
const RSA_USUAL_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;
/// Largest public exponent.
const EXPONENT_MAX: i64 = (1 << 31) - 1;

const NULL: [u8; 2] = [5, 0];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Curve {
    P224,
    P256,
    P384,
    P521,
}

impl Curve {
    /// The curve of an object identifier.
    pub(crate) fn of(oid: &[u8]) -> Option<Curve> {
        Some(match der::dotted(oid).as_str() {
            "1.3.132.0.33" => Curve::P224,
            "1.2.840.10045.3.1.7" => Curve::P256,
            "1.3.132.0.34" => Curve::P384,
            "1.3.132.0.35" => Curve::P521,
            _ => return None,
        })
    }

    /// Length of a number on this curve, in bytes.
    pub(crate) fn size(self) -> usize {
        match self {
            Curve::P224 => 28,
            Curve::P256 => 32,
            Curve::P384 => 48,
            Curve::P521 => 66,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PublicKey {
    /// Modulus and exponent.
    Rsa {
        modulus: Vec<u8>,
        exponent: i64,
    },
    Ec {
        curve: Curve,
        point: Vec<u8>,
    },
    Ed25519(Vec<u8>),
    /// DSA, which TLS does not use.
    Dsa,
    /// A kind that Go does not know.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

impl Hash {
    pub(crate) fn size(self) -> usize {
        match self {
            Hash::Sha256 => 32,
            Hash::Sha384 => 48,
            Hash::Sha512 => 64,
        }
    }

    fn of(self, message: &[u8]) -> digest::Digest {
        digest::digest(
            match self {
                Hash::Sha256 => &digest::SHA256,
                Hash::Sha384 => &digest::SHA384,
                Hash::Sha512 => &digest::SHA512,
            },
            message,
        )
    }
}

/// How something was signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    RsaPkcs1(Hash),
    RsaPss(Hash),
    Ecdsa(Hash),
    Ed25519,
    /// An algorithm that is too weak to be accepted, with Go's name for it.
    Insecure(&'static str),
    Unknown,
}

impl Algorithm {
    /// The algorithm of a TLS signature scheme, with the curve that TLS 1.3 and web tokens require for it.
    pub(crate) fn of_scheme(scheme: SignatureScheme) -> Option<(Algorithm, Option<Curve>)> {
        Some(match scheme {
            SignatureScheme::RSA_PSS_SHA256 => (Algorithm::RsaPss(Hash::Sha256), None),
            SignatureScheme::RSA_PSS_SHA384 => (Algorithm::RsaPss(Hash::Sha384), None),
            SignatureScheme::RSA_PSS_SHA512 => (Algorithm::RsaPss(Hash::Sha512), None),
            SignatureScheme::RSA_PKCS1_SHA256 => (Algorithm::RsaPkcs1(Hash::Sha256), None),
            SignatureScheme::RSA_PKCS1_SHA384 => (Algorithm::RsaPkcs1(Hash::Sha384), None),
            SignatureScheme::RSA_PKCS1_SHA512 => (Algorithm::RsaPkcs1(Hash::Sha512), None),
            SignatureScheme::ECDSA_NISTP256_SHA256 => (Algorithm::Ecdsa(Hash::Sha256), Some(Curve::P256)),
            SignatureScheme::ECDSA_NISTP384_SHA384 => (Algorithm::Ecdsa(Hash::Sha384), Some(Curve::P384)),
            SignatureScheme::ECDSA_NISTP521_SHA512 => (Algorithm::Ecdsa(Hash::Sha512), Some(Curve::P521)),
            SignatureScheme::ED25519 => (Algorithm::Ed25519, None),
            _ => return None,
        })
    }

    /// The algorithm with this identifier in a certificate.
    pub(crate) fn of(oid: &[u8], parameters: &[u8]) -> Algorithm {
        match der::dotted(oid).as_str() {
            "1.2.840.113549.1.1.4" => Algorithm::Insecure("MD5-RSA"),
            "1.2.840.113549.1.1.5" | "1.3.14.3.2.29" => Algorithm::Insecure("SHA1-RSA"),
            "1.2.840.10040.4.3" => Algorithm::Insecure("DSA-SHA1"),
            "1.2.840.10045.4.1" => Algorithm::Insecure("ECDSA-SHA1"),
            "1.2.840.113549.1.1.11" => Algorithm::RsaPkcs1(Hash::Sha256),
            "1.2.840.113549.1.1.12" => Algorithm::RsaPkcs1(Hash::Sha384),
            "1.2.840.113549.1.1.13" => Algorithm::RsaPkcs1(Hash::Sha512),
            "1.2.840.113549.1.1.10" => pss(parameters).map_or(Algorithm::Unknown, Algorithm::RsaPss),
            "1.2.840.10045.4.3.2" => Algorithm::Ecdsa(Hash::Sha256),
            "1.2.840.10045.4.3.3" => Algorithm::Ecdsa(Hash::Sha384),
            "1.2.840.10045.4.3.4" => Algorithm::Ecdsa(Hash::Sha512),
            "1.3.101.112" if parameters.is_empty() => Algorithm::Ed25519,
            _ => Algorithm::Unknown,
        }
    }
}

/// The digest of RSA-PSS, if the mask uses the same one and the salt has its length.
fn pss(parameters: &[u8]) -> Option<Hash> {
    let mut fields = Der(parameters).sequence()?;
    let hash = |mut der: Der<'_>| -> Option<Hash> {
        let mut algorithm = der.sequence()?;
        let hash = match der::dotted(algorithm.read(der::OBJECT_IDENTIFIER)?).as_str() {
            "2.16.840.1.101.3.4.2.1" => Hash::Sha256,
            "2.16.840.1.101.3.4.2.2" => Hash::Sha384,
            "2.16.840.1.101.3.4.2.3" => Hash::Sha512,
            _ => return None,
        };
        (algorithm.is_empty() || algorithm.0 == NULL).then_some(hash)
    };
    let digest = hash(Der(fields.read(0xa0)?))?;
    let mut mask = Der(fields.read(0xa1)?).sequence()?;
    let is_mask = der::dotted(mask.read(der::OBJECT_IDENTIFIER)?) == "1.2.840.113549.1.1.8";
    let salt = Der(fields.read(0xa2)?).small(der::INTEGER)?;
    let trailer = fields.optional(0xa3)?.map_or(Some(1), |trailer| Der(trailer).small(der::INTEGER))?;
    let is_usual = is_mask && hash(mask)? == digest && salt == digest.size() as i64 && trailer == 1;
    is_usual.then_some(digest)
}

impl PublicKey {
    /// Parses the contents of a `SubjectPublicKeyInfo`; the error is Go's text.
    pub(crate) fn parse(mut info: Der<'_>) -> Result<PublicKey, String> {
        let mut algorithm = info.sequence().ok_or("x509: malformed public key algorithm identifier")?;
        let oid = der::dotted(algorithm.read(der::OBJECT_IDENTIFIER).ok_or("x509: malformed OID")?);
        let parameters = algorithm.0;
        let key = info.bytes().ok_or("x509: malformed subjectPublicKey")?;
        match oid.as_str() {
            "1.2.840.113549.1.1.1" if parameters != NULL => {
                Err("x509: RSA key missing NULL parameters".into())
            }
            "1.2.840.113549.1.1.1" => PublicKey::rsa(key),
            "1.2.840.10045.2.1" => {
                let name =
                    Der(parameters).read(der::OBJECT_IDENTIFIER).ok_or("x509: invalid ECDSA parameters")?;
                let curve = Curve::of(name).ok_or("x509: unsupported elliptic curve")?;
                if key.len() != 1 + 2 * curve.size() || key[0] != 4 {
                    return Err("ecdsa: invalid uncompressed public key".into());
                }
                Ok(PublicKey::Ec { curve, point: key.to_vec() })
            }
            "1.3.101.112" if !parameters.is_empty() => {
                Err("x509: Ed25519 key encoded with illegal parameters".into())
            }
            "1.3.101.112" if key.len() != 32 => Err("x509: wrong Ed25519 public key size".into()),
            "1.3.101.112" => Ok(PublicKey::Ed25519(key.to_vec())),
            "1.2.840.10040.4.1" => Ok(PublicKey::Dsa),
            _ => Ok(PublicKey::Unknown),
        }
    }

    /// Parses an RSA key in PKCS#1; the error is Go's text.
    pub(crate) fn rsa(bytes: &[u8]) -> Result<PublicKey, String> {
        let mut fields = Der(bytes).sequence().ok_or("x509: invalid RSA public key")?;
        let modulus = fields.integer(der::INTEGER).ok_or("x509: invalid RSA modulus")?;
        let exponent = fields.small(der::INTEGER).ok_or("x509: invalid RSA public exponent")?;
        if exponent <= 0 {
            return Err("x509: RSA public exponent is not a positive number".into());
        }
        let modulus = match Der(&der::write(der::INTEGER, &[modulus])).positive() {
            Some(modulus) => modulus.to_vec(),
            None => return Err("x509: RSA modulus is not a positive number".into()),
        };
        Ok(PublicKey::Rsa { modulus, exponent })
    }

    pub(crate) fn curve(&self) -> Option<Curve> {
        let PublicKey::Ec { curve, .. } = self else { return None };
        Some(*curve)
    }

    /// Go's name of the type.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            PublicKey::Rsa { .. } => "*rsa.PublicKey",
            PublicKey::Ec { .. } => "*ecdsa.PublicKey",
            PublicKey::Ed25519(_) => "ed25519.PublicKey",
            PublicKey::Dsa => "*dsa.PublicKey",
            PublicKey::Unknown => "<nil>",
        }
    }

    /// Whether the key can be used in TLS.
    pub(crate) fn is_usable(&self) -> bool {
        !matches!(self, PublicKey::Dsa | PublicKey::Unknown)
    }

    /// Bits of an RSA key's modulus.
    pub(crate) fn rsa_bits(&self) -> Option<usize> {
        let PublicKey::Rsa { modulus, .. } = self else { return None };
        Some(bits(modulus))
    }

    /// Checks a signature; the error is Go's text.
    pub(crate) fn check(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> Result<(), String> {
        let of = match algorithm {
            Algorithm::Insecure(name) => {
                return Err(format!("x509: cannot verify signature: insecure algorithm {name}"));
            }
            Algorithm::Unknown => return Err("x509: cannot verify signature: algorithm unimplemented".into()),
            Algorithm::RsaPkcs1(_) | Algorithm::RsaPss(_) => "an RSA",
            Algorithm::Ecdsa(_) => "an ECDSA",
            Algorithm::Ed25519 => "an Ed25519",
        };
        let (is_signed, failure) = match (self, algorithm) {
            (PublicKey::Rsa { modulus, exponent }, Algorithm::RsaPkcs1(_) | Algorithm::RsaPss(_)) => {
                check_rsa_size(bits(modulus))?;
                (rsa(modulus, *exponent, algorithm, message, signature), "crypto/rsa: verification error")
            }
            (PublicKey::Ec { curve, point }, Algorithm::Ecdsa(hash)) => {
                (ecdsa(*curve, point, hash, message, signature), "x509: ECDSA verification failure")
            }
            (PublicKey::Ed25519(key), Algorithm::Ed25519) => {
                (usually(&usual::ED25519, key, message, signature), "x509: Ed25519 verification failure")
            }
            (PublicKey::Dsa | PublicKey::Unknown, _) => {
                return Err("x509: cannot verify signature: algorithm unimplemented".into());
            }
            _ => {
                let kind = self.kind();
                return Err(format!(
                    "x509: signature algorithm specifies {of} public key, but have public key of type {kind}"
                ));
            }
        };
        if is_signed { Ok(()) } else { Err(failure.into()) }
    }
}

/// Whether an RSA key is large enough; the error is Go's text.
pub(crate) fn check_rsa_size(bits: usize) -> Result<(), String> {
    if bits >= RSA_MIN_BITS {
        return Ok(());
    }
    Err(format!(
        "crypto/rsa: {bits}-bit keys are insecure (see https://go.dev/pkg/crypto/rsa#hdr-Minimum_key_size)"
    ))
}

/// The length in bits of a number without leading zero bytes.
pub(crate) fn bits(number: &[u8]) -> usize {
    number.first().map_or(0, |first| number.len() * 8 - first.leading_zeros() as usize)
}

fn usually(
    algorithm: &'static dyn VerificationAlgorithm,
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok()
}

fn rsa(modulus: &[u8], exponent: i64, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
    if !(3..=EXPONENT_MAX).contains(&exponent) {
        return false;
    }
    let exponent = exponent.to_be_bytes();
    let exponent = &exponent[exponent.iter().take_while(|byte| **byte == 0).count()..];
    if RSA_USUAL_BITS.contains(&bits(modulus)) {
        let key = der::write(der::SEQUENCE, &[&der::write_positive(modulus), &der::write_positive(exponent)]);
        let algorithm: &'static dyn VerificationAlgorithm = match algorithm {
            Algorithm::RsaPkcs1(Hash::Sha256) => &usual::RSA_PKCS1_2048_8192_SHA256,
            Algorithm::RsaPkcs1(Hash::Sha384) => &usual::RSA_PKCS1_2048_8192_SHA384,
            Algorithm::RsaPkcs1(Hash::Sha512) => &usual::RSA_PKCS1_2048_8192_SHA512,
            Algorithm::RsaPss(Hash::Sha256) => &usual::RSA_PSS_2048_8192_SHA256,
            Algorithm::RsaPss(Hash::Sha384) => &usual::RSA_PSS_2048_8192_SHA384,
            Algorithm::RsaPss(Hash::Sha512) => &usual::RSA_PSS_2048_8192_SHA512,
            _ => return false,
        };
        return usually(algorithm, &key, message, signature);
    }
    let (modulus, exponent) =
        (BoxedUint::from_be_slice_vartime(modulus), BoxedUint::from_be_slice_vartime(exponent));
    let Ok(key) = ::rsa::PublicKey::new_with_size_limits(modulus, exponent, RSA_MIN_BITS..=RSA_MAX_BITS)
    else {
        return false;
    };
    match algorithm {
        Algorithm::RsaPkcs1(Hash::Sha256) => key.pkcs1v15_verify::<Sha256>(message, signature),
        Algorithm::RsaPkcs1(Hash::Sha384) => key.pkcs1v15_verify::<Sha384>(message, signature),
        Algorithm::RsaPkcs1(Hash::Sha512) => key.pkcs1v15_verify::<Sha512>(message, signature),
        Algorithm::RsaPss(Hash::Sha256) => key.pss_verify::<Sha256>(message, signature),
        Algorithm::RsaPss(Hash::Sha384) => key.pss_verify::<Sha384>(message, signature),
        Algorithm::RsaPss(Hash::Sha512) => key.pss_verify::<Sha512>(message, signature),
        _ => return false,
    }
    .is_ok()
}

/// The same steps for each curve. It is a macro because each curve has types of its own.
macro_rules! check {
    ($curve:ident, $point:expr, $digest:expr, $signature:expr) => {{
        let key = $curve::ecdsa::VerifyingKey::from_sec1_bytes($point);
        let signature = $curve::ecdsa::Signature::from_der($signature);
        matches!((key, signature), (Ok(key), Ok(signature)) if key.verify_prehash($digest, &signature).is_ok())
    }};
}

fn ecdsa(curve: Curve, point: &[u8], hash: Hash, message: &[u8], signature: &[u8]) -> bool {
    let algorithm: &'static dyn VerificationAlgorithm = match (curve, hash) {
        (Curve::P256, Hash::Sha256) => &usual::ECDSA_P256_SHA256_ASN1,
        (Curve::P256, Hash::Sha384) => &usual::ECDSA_P256_SHA384_ASN1,
        (Curve::P384, Hash::Sha256) => &usual::ECDSA_P384_SHA256_ASN1,
        (Curve::P384, Hash::Sha384) => &usual::ECDSA_P384_SHA384_ASN1,
        _ => {
            let digest = hash.of(message);
            return match curve {
                Curve::P224 => check!(p224, point, digest.as_ref(), signature),
                Curve::P256 => check!(p256, point, digest.as_ref(), signature),
                Curve::P384 => check!(p384, point, digest.as_ref(), signature),
                Curve::P521 => check!(p521, point, digest.as_ref(), signature),
            };
        }
    };
    usually(algorithm, point, message, signature)
}

#[cfg(test)]
mod tests {
    use p521::ecdsa::signature::hazmat::PrehashSigner;

    use super::*;

    #[test]
    fn curves_take_every_digest() {
        macro_rules! signed {
            ($curve:ident, $kind:expr, $hash:expr) => {{
                let mut number = vec![7; $kind.size()];
                number[0] = 0;
                let key = $curve::ecdsa::SigningKey::from_slice(&number).unwrap();
                let signature: $curve::ecdsa::Signature =
                    key.sign_prehash($hash.of(b"message").as_ref()).unwrap();
                let point = key.verifying_key().to_sec1_point(false).as_bytes().to_vec();
                (PublicKey::Ec { curve: $kind, point }, signature.to_der().as_bytes().to_vec())
            }};
        }
        for hash in [Hash::Sha256, Hash::Sha384, Hash::Sha512] {
            for (key, signature) in [
                signed!(p224, Curve::P224, hash),
                signed!(p256, Curve::P256, hash),
                signed!(p384, Curve::P384, hash),
                signed!(p521, Curve::P521, hash),
            ] {
                let check =
                    |message: &[u8], signature: &[u8]| key.check(Algorithm::Ecdsa(hash), message, signature);
                assert_eq!(check(b"message", &signature), Ok(()), "{key:?} {hash:?}");
                assert_eq!(check(b"massage", &signature).unwrap_err(), "x509: ECDSA verification failure");
                assert!(check(b"message", b"x").is_err());
                assert_eq!(
                    key.check(Algorithm::RsaPss(hash), b"message", &signature).unwrap_err(),
                    "x509: signature algorithm specifies an RSA public key, but have public key of type *ecdsa.PublicKey"
                );
            }
        }
    }

    #[test]
    fn weak_algorithms_and_keys_are_named() {
        let key = PublicKey::Rsa { modulus: vec![0x81; 64], exponent: 3 };
        let sha1 = Algorithm::of(&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 5], &NULL);
        assert_eq!(
            key.check(sha1, b"", b"").unwrap_err(),
            "x509: cannot verify signature: insecure algorithm SHA1-RSA"
        );
        let error = key.check(Algorithm::RsaPkcs1(Hash::Sha256), b"", b"").unwrap_err();
        assert!(error.starts_with("crypto/rsa: 512-bit keys are insecure"), "{error}");
    }
}
