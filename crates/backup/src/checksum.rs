//! Verifies saved databases, whose last bytes are the SHA-256 of everything before them, also during a
//! download.

use api::etcdserverpb::SnapshotResponse;
use cli::progress::Progress;
use sha2::{Digest, Sha256};

use crate::{Disruption, Error};

/// Bytes of the checksum.
pub const LENGTH: usize = 32;

/// Verifies a saved database that arrives in pieces.
#[derive(Default)]
pub(crate) struct Check {
    hash: Sha256,
    tail: Vec<u8>,
}

impl Check {
    pub(crate) fn take(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
        let known = self.tail.len().saturating_sub(LENGTH);
        self.hash.update(&self.tail[..known]);
        self.tail.drain(..known);
    }

    pub(crate) fn verify(self) -> Result<(), Error> {
        if self.hash.finalize()[..] == self.tail[..] {
            return Ok(());
        }
        Err(Error::Disrupted(Disruption::SnapshotCorrupt))
    }
}

/// A database that a member is sending: its checksum, its size, and a progress line on a terminal.
pub struct Download {
    check: Check,
    progress: Progress,
    size: u64,
}

impl Default for Download {
    fn default() -> Download {
        Download { check: Check::default(), progress: Progress::new("saving", None), size: 0 }
    }
}

impl Download {
    /// Adds the next piece.
    pub fn take(&mut self, part: &SnapshotResponse) {
        let bytes = part.blob.len() as u64;
        if self.size == 0 {
            self.progress.of(bytes + part.remaining_bytes);
        }
        self.size += bytes;
        self.progress.add(bytes);
        self.check.take(&part.blob);
    }

    /// Verifies the checksum. Returns the number of bytes received, including the checksum.
    pub fn finish(self) -> Result<u64, Error> {
        self.check.verify().map(|()| self.size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_over_any_pieces() {
        let body: Vec<u8> = (0..1000_u32).map(|n| n as u8).collect();
        let whole = [body.clone(), Sha256::digest(&body).to_vec()].concat();
        for piece in [1, 7, 31, 32, 33, 999, 2000] {
            let mut check = Check::default();
            whole.chunks(piece).for_each(|part| check.take(part));
            assert_eq!(check.verify(), Ok(()));
        }
        let mut check = Check::default();
        check.take(&whole[1..]);
        assert!(check.verify().is_err());
        assert!(Check::default().verify().is_err());
    }
}
