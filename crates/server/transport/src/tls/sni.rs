//! Accepts a ClientHello whose server name is not a DNS name, such as the `HOST:PORT` that some proxies send.
//!
//! A member ignores the name, as upstream etcd does, but rustls rejects it and has no setting for that. So the
//! `server_name` extension is masked with a type that rustls does not know. The handshake authenticates the ClientHello,
//! so the original type is restored wherever the transcript is used: in its hash, and in a TLS 1.2 client's signature.
//!
//! Invariants:
//! - Only handshakes that rustls has rejected for their server name use this module.
//! - [`swap_types`] is its own inverse and changes nothing else. Thus the transcript consists of exactly the bytes that
//!   were received, and any tampering still fails the handshake.

use std::sync::{Arc, LazyLock};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme, SupportedCipherSuite, Tls12CipherSuite,
    Tls13CipherSuite,
};

const RECORD_ALERT: u8 = 21;
const RECORD_HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;
/// Extension types. The second is reserved for private use (RFC 8446, section 11).
const SERVER_NAME: [u8; 2] = [0, 0];
const MASKED: [u8; 2] = [0xff, 0x53];

/// Masks the server name of the first handshake message in these TLS records. Returns `false`, and changes nothing, if
/// more bytes are needed.
pub(super) fn mask(records: &mut [u8]) -> bool {
    let (mut message, mut fragments, mut at) = (Vec::new(), Vec::new(), 0);
    while vector_end(&message, 1, 3).is_none() {
        let Some(end) = vector_end(records, at + 3, 2) else { return false };
        match records[at] {
            RECORD_ALERT => return true,
            RECORD_HANDSHAKE => {
                message.extend_from_slice(&records[at + 5..end]);
                fragments.push(at + 5..end);
            }
            // ChangeCipherSpec may precede the second ClientHello.
            _ => {}
        }
        at = end;
    }
    swap_types(&mut message);
    for (at, byte) in fragments.into_iter().flatten().zip(message) {
        records[at] = byte;
    }
    true
}

/// The end of a vector whose length is in `width` bytes at `at`; `None` if it is incomplete.
fn vector_end(bytes: &[u8], at: usize, width: usize) -> Option<usize> {
    let length = bytes.get(at..at + width)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
    Some(at + width + length).filter(|end| *end <= bytes.len())
}

/// Exchanges the two extension types in the ClientHello that `messages` begins with, if any (RFC 8446, section 4.1.2).
fn swap_types(messages: &mut [u8]) {
    let Some(end) = vector_end(messages, 1, 3).filter(|_| messages[0] == CLIENT_HELLO) else { return };
    let hello = &mut messages[..end];
    // The header, the version and the random precede the session id, the cipher suites and the compression methods.
    let extensions = [1, 2, 1].into_iter().try_fold(4 + 2 + 32, |at, width| vector_end(hello, at, width));
    let Some(mut at) = extensions.map(|at| at + 2) else { return };
    while let Some(next) = vector_end(hello, at + 2, 2) {
        match [hello[at], hello[at + 1]] {
            SERVER_NAME => hello[at..at + 2].copy_from_slice(&MASKED),
            MASKED => hello[at..at + 2].copy_from_slice(&SERVER_NAME),
            _ => {}
        }
        at = next;
    }
}

fn unmasked(messages: &[u8]) -> Vec<u8> {
    let mut messages = messages.to_vec();
    swap_types(&mut messages);
    messages
}

/// The same provider for handshakes with a masked server name.
pub(super) fn provider(base: &CryptoProvider) -> Arc<CryptoProvider> {
    // rustls requires static suites, so they are made once.
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> =
        LazyLock::new(|| pki::provider().cipher_suites.iter().copied().map(leak_unmasking_suite).collect());
    let mut cipher_suites = SUITES.clone();
    cipher_suites.retain(|suite| base.cipher_suites.iter().any(|allowed| allowed.suite() == suite.suite()));
    Arc::new(CryptoProvider { cipher_suites, ..base.clone() })
}

fn leak_unmasking_suite(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    fn leak<T>(value: T) -> &'static T {
        Box::leak(Box::new(value))
    }
    let wrap = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: leak(Unmasking(common.hash_provider)),
        ..*common
    };
    match suite {
        SupportedCipherSuite::Tls12(suite) => {
            leak(Tls12CipherSuite { common: wrap(&suite.common), ..*suite }).into()
        }
        SupportedCipherSuite::Tls13(suite) => {
            leak(Tls13CipherSuite { common: wrap(&suite.common), ..*suite }).into()
        }
    }
}

/// Restores the server name before it passes the transcript to a hash or a verifier.
#[derive(Debug)]
pub(super) struct Unmasking<T>(pub(super) T);

impl Hash for Unmasking<&'static dyn Hash> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Unmasking(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(&unmasked(data))
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl Context for Unmasking<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Unmasking(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    /// rustls passes each ClientHello in a call of its own. Otherwise the hashes of the two sides would differ.
    fn update(&mut self, data: &[u8]) {
        self.0.update(&unmasked(data));
    }
}

impl ClientCertVerifier for Unmasking<Arc<dyn ClientCertVerifier>> {
    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        transcript: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(&unmasked(transcript), cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn hello(extensions: &[u8]) -> Vec<u8> {
        let length = extensions.len() as u8;
        [&[CLIENT_HELLO, 0, 0, 43 + length][..], &[3; 34], &[0, 0, 2, 0x13, 1, 1, 0, 0, length], extensions]
            .concat()
    }

    #[test]
    fn a_fragmented_hello_is_masked_once_it_is_complete() {
        for size in 1..60 {
            let records = |kind: [u8; 2]| -> Vec<u8> {
                let record = |part: &[u8]| [&[RECORD_HANDSHAKE, 3, 3, 0, part.len() as u8], part].concat();
                hello(&[0, 23, 0, 0, kind[0], kind[1], 0, 2, 0, 0]).chunks(size).flat_map(record).collect()
            };
            let mut received = records(SERVER_NAME);
            assert!((0..received.len()).all(|end| !mask(&mut received[..end])));
            assert!(mask(&mut received));
            assert_eq!(received, records(MASKED));
        }
    }

    proptest! {
        #![proptest_config(property::config(256))]
        #[test]
        fn any_message_is_restored(
            mut bytes in proptest::collection::vec(proptest::sample::select(&[0, 0, 0, 1, 22, 0x53, 0xff][..]), 0..200)
        ) {
            for message in [hello(&bytes), bytes.clone()] {
                prop_assert_eq!(unmasked(&unmasked(&message)), message);
            }
            mask(&mut bytes);
        }
    }
}
