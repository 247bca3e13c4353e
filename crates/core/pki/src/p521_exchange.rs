//! The key exchange secp521r1 (RFC 8446, section 4.2.8.2), which upstream etcd accepts and ring lacks.

use p521::ecdh::diffie_hellman;
use p521::elliptic_curve::sec1::ToSec1Point;
use p521::{PublicKey, SecretKey};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved};

const SCALAR_BYTES: usize = 66;
/// The first byte of an uncompressed point, which is the only form that TLS allows.
const UNCOMPRESSED: u8 = 4;

#[derive(Debug)]
pub(crate) struct Secp521r1;

impl SupportedKxGroup for Secp521r1 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let mut scalar = [0; SCALAR_BYTES];
        SystemRandom::new().fill(&mut scalar).map_err(|_| Error::FailedToGetRandomBytes)?;
        // Of all numbers with 521 bits, only one in 2^260 is not a valid key.
        scalar[0] &= 1;
        let key = SecretKey::from_slice(&scalar).map_err(|_| Error::FailedToGetRandomBytes)?;
        let share = key.public_key().to_sec1_point(false).as_bytes().to_vec();
        Ok(Box::new(Exchange { key, share }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

struct Exchange {
    key: SecretKey,
    share: Vec<u8>,
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, share: &[u8]) -> Result<SharedSecret, Error> {
        let peer = PublicKey::from_sec1_bytes(share).ok().filter(|_| share.first() == Some(&UNCOMPRESSED));
        let peer = peer.ok_or(PeerMisbehaved::InvalidKeyShare)?;
        Ok(diffie_hellman(self.key.to_nonzero_scalar(), peer.as_affine()).raw_secret_bytes()[..].into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_derive_the_same_secret() {
        let client = Secp521r1.start().unwrap();
        let server = Secp521r1.start_and_complete(client.pub_key()).unwrap();
        let secret = client.complete(&server.pub_key).unwrap();
        assert_eq!((secret.secret_bytes(), server.pub_key.len()), (server.secret.secret_bytes(), 133));
    }

    #[test]
    fn invalid_shares_are_rejected() {
        let valid = Secp521r1.start().unwrap().pub_key().to_vec();
        let compressed = [&[2], &valid[1..=SCALAR_BYTES]].concat();
        let mut off_the_curve = valid.clone();
        off_the_curve[100] ^= 1;
        for share in [&[][..], &[0], &valid[..132], &compressed, &off_the_curve] {
            assert_eq!(
                Secp521r1.start_and_complete(share).err(),
                Some(PeerMisbehaved::InvalidKeyShare.into())
            );
        }
    }
}
