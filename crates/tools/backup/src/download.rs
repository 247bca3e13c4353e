//! The progress of a snapshot that a member is sending.

use api::etcdserverpb::SnapshotResponse;
use cli::progress::Progress;
use snapcopy::Verifier;

use crate::{Disruption, Error};

/// A snapshot that a member is sending: its size, and a progress line on a terminal.
pub struct Download {
    progress: Progress,
    size: u64,
}

impl Default for Download {
    fn default() -> Download {
        Download { progress: Progress::new("saving", None), size: 0 }
    }
}

impl Download {
    /// Counts the next piece.
    pub fn count(&mut self, part: &SnapshotResponse) {
        let bytes = part.blob.len() as u64;
        if self.size == 0 {
            self.progress.of(bytes + part.remaining_bytes);
        }
        self.size += bytes;
        self.progress.add(bytes);
    }

    /// Verifies the checksum, once `verifier` has all pieces. Returns the number of bytes received, including the checksum.
    pub fn finish(self, verifier: Verifier) -> Result<u64, Error> {
        verifier.verify().map(|()| self.size).map_err(|_| Error::Disrupted(Disruption::SnapshotCorrupt))
    }
}
