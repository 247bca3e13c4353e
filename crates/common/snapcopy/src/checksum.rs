//! SHA-256, and the verification of a saved snapshot, whose last bytes are the SHA-256 of everything before them.

use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

use ring::digest::{Context, SHA256};

/// Length of a checksum.
pub const CHECKSUM_BYTES: usize = 32;
const READ_BYTES: usize = 256 << 10;

/// A hash in progress. It is ring's, which uses the SHA instructions of x86-64 and arm64, or else vector instructions.
#[derive(Clone)]
pub struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Sha256 {
        Sha256(Context::new(&SHA256))
    }
}

impl Sha256 {
    /// Starts a hash with these bytes.
    pub fn new_with_prefix(bytes: impl AsRef<[u8]>) -> Sha256 {
        let mut hash = Sha256::default();
        hash.update(bytes);
        hash
    }

    /// The hash of these bytes.
    pub fn digest(bytes: impl AsRef<[u8]>) -> [u8; CHECKSUM_BYTES] {
        Sha256::new_with_prefix(bytes).finalize()
    }

    /// Adds bytes.
    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    /// The hash of all bytes that were added.
    pub fn finalize(self) -> [u8; CHECKSUM_BYTES] {
        self.0.finish().as_ref().try_into().expect("SHA-256 has this length")
    }
}

/// A snapshot does not end with its checksum. It is displayed with upstream's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mismatch {
    stored: Vec<u8>,
    computed: [u8; CHECKSUM_BYTES],
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = |bytes: &[u8]| bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(" ");
        write!(f, "expected sha256 [{}], got [{}]", numbers(&self.stored), numbers(&self.computed))
    }
}

impl std::error::Error for Mismatch {}

/// Verifies a saved snapshot that arrives in pieces.
#[derive(Default)]
pub struct Verifier {
    hash: Sha256,
    /// The last [`CHECKSUM_BYTES`] so far, which are not hashed yet.
    tail: Vec<u8>,
}

impl Verifier {
    /// Adds the next piece.
    pub fn update(&mut self, bytes: &[u8]) {
        let (body, end) = bytes.split_at(bytes.len().saturating_sub(CHECKSUM_BYTES));
        let displaced = (self.tail.len() + end.len()).saturating_sub(CHECKSUM_BYTES);
        self.hash.update(self.tail.drain(..displaced));
        self.hash.update(body);
        self.tail.extend_from_slice(end);
    }

    /// Adds all that is left of `source`, and passes the length of each piece to `progress`.
    pub fn read_from(&mut self, source: impl Read, mut progress: impl FnMut(u64)) -> io::Result<()> {
        let mut source = BufReader::with_capacity(READ_BYTES, source);
        loop {
            let piece = match source.fill_buf() {
                Ok([]) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                piece => piece?,
            };
            self.update(piece);
            let len = piece.len();
            source.consume(len);
            progress(len as u64);
        }
    }

    /// Compares the end of the snapshot with the hash of the rest.
    pub fn verify(self) -> Result<(), Mismatch> {
        let computed = self.hash.finalize();
        if self.tail == computed { Ok(()) } else { Err(Mismatch { stored: self.tail, computed }) }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A snapshot with so many bytes before its checksum.
    pub(crate) fn snapshot(len: usize) -> Vec<u8> {
        let mut bytes: Vec<u8> = (0..len).map(|n| (n % 251) as u8).collect();
        bytes.extend(Sha256::digest(&bytes));
        bytes
    }

    fn verify(bytes: &[u8], piece: usize) -> Result<(), Mismatch> {
        let mut verifier = Verifier::default();
        bytes.chunks(piece).for_each(|piece| verifier.update(piece));
        verifier.verify()
    }

    #[test]
    fn pieces_of_any_length_are_verified() {
        let intact = snapshot(1000);
        for piece in [1, 7, 31, 32, 33, 999, 1000, 1001, 2000] {
            assert_eq!(verify(&intact, piece), Ok(()));
            for len in [0, 31, 32, 1000, 1031] {
                assert!(verify(&intact[..len], piece).is_err(), "truncated to {len}");
            }
            for at in [0, 999, 1000, 1031] {
                let mut corrupt = intact.clone();
                corrupt[at] ^= 1;
                assert!(verify(&corrupt, piece).is_err(), "corrupt at {at}");
            }
        }
    }

    #[test]
    fn a_file_is_read_to_its_end() {
        let (intact, mut verifier, mut read) = (snapshot(2 * READ_BYTES - 5), Verifier::default(), 0);
        verifier.read_from(&intact[..], |len| read += len).unwrap();
        assert_eq!((verifier.verify(), read), (Ok(()), intact.len() as u64));
    }

    /// The hash of "abc" is the example of FIPS 180-2.
    #[test]
    fn a_mismatch_has_upstreams_text() {
        let text = verify(&[&b"abc"[..], &[7; CHECKSUM_BYTES]].concat(), 5).unwrap_err().to_string();
        assert!(text.starts_with("expected sha256 [7 7 "), "{text}");
        assert!(text.contains(" 7], got [186 120 22 191 ") && text.ends_with(" 242 0 21 173]"), "{text}");
    }
}
