//! The hybrid key exchange X25519MLKEM768 of TLS 1.3 (draft-ietf-tls-ecdhe-mlkem), which ring lacks.
//!
//! Each key share, and the shared secret, is the ML-KEM part followed by the X25519 part. The connection stays
//! confidential as long as either is unbroken.

use ml_kem::ml_kem_768::{Ciphertext, DecapsulationKey, EncapsulationKey};
use ml_kem::{B32, Decapsulate, KeyExport, Seed};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

const X25519_SHARE_BYTES: usize = 32;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

#[derive(Debug)]
pub(crate) struct X25519MlKem768;

impl SupportedKxGroup for X25519MlKem768 {
    /// The client's first step.
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let mut seed = Seed::default();
        fill_random(&mut seed)?;
        let (key, classical) = (DecapsulationKey::from_seed(seed), X25519.start()?);
        let share = [&key.encapsulation_key().to_bytes()[..], classical.pub_key()].concat();
        Ok(Box::new(Offer { key, classical, share }))
    }

    /// The server's only step.
    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (key, classical) = split(client_share)?;
        let key =
            EncapsulationKey::new(key.try_into().map_err(|_| INVALID_SHARE)?).map_err(|_| INVALID_SHARE)?;
        let classical = X25519.start_and_complete(classical)?;
        // This is ML-KEM.Encaps of FIPS 203, with a failure of the random source as an error instead of a panic.
        let mut message = B32::default();
        fill_random(&mut message)?;
        let (ciphertext, secret) = key.encapsulate_deterministic(&message);
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [&ciphertext[..], &classical.pub_key].concat(),
            secret: combine(&secret, &classical.secret),
        })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

/// The private keys of a client that waits for the server's share.
struct Offer {
    key: DecapsulationKey,
    classical: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl ActiveKeyExchange for Offer {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, classical) = split(server_share)?;
        let ciphertext = <&Ciphertext>::try_from(ciphertext).map_err(|_| INVALID_SHARE)?;
        Ok(combine(&self.key.decapsulate(ciphertext), &self.classical.complete(classical)?))
    }

    /// The X25519 share is also offered by itself, so that an older server needs no additional round trip.
    fn hybrid_component(&self) -> Option<(NamedGroup, &[u8])> {
        Some((self.classical.group(), self.classical.pub_key()))
    }

    fn complete_hybrid_component(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        self.classical.complete(server_share)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

fn split(share: &[u8]) -> Result<(&[u8], &[u8]), Error> {
    Ok(share.split_at(share.len().checked_sub(X25519_SHARE_BYTES).ok_or(INVALID_SHARE)?))
}

fn combine(post_quantum: &[u8], classical: &SharedSecret) -> SharedSecret {
    [post_quantum, classical.secret_bytes()].concat().into()
}

fn fill_random(bytes: &mut [u8]) -> Result<(), Error> {
    SystemRandom::new().fill(bytes).map_err(|_| Error::FailedToGetRandomBytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_derive_the_same_secret() {
        let client = X25519MlKem768.start().unwrap();
        let server = X25519MlKem768.start_and_complete(client.pub_key()).unwrap();
        assert_eq!((client.pub_key().len(), server.pub_key.len()), (1_216, 1_120));
        let secret = client.complete(&server.pub_key).unwrap();
        assert_eq!((secret.secret_bytes(), secret.secret_bytes().len()), (server.secret.secret_bytes(), 64));
    }

    #[test]
    fn invalid_shares_are_rejected() {
        let valid = X25519MlKem768.start().unwrap().pub_key().to_vec();
        let beyond_the_modulus = [&[0xff; 3], &valid[3..]].concat();
        let low_order_point = [&valid[..1_184], &[0; 32]].concat();
        for share in [&[], &valid[..31], &valid[1..], &beyond_the_modulus, &low_order_point] {
            assert_eq!(X25519MlKem768.start_and_complete(share).err(), Some(INVALID_SHARE));
            assert_eq!(X25519MlKem768.start().unwrap().complete(share).err(), Some(INVALID_SHARE));
        }
    }
}
