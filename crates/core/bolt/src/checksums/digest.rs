//! Makes the meta pages identify the contents of a database, within bbolt's format.
//!
//! With consecutive transaction ids, two members often have identical meta pages, so a page that differs from its
//! checksum may belong to a copy of the other's database. bbolt only needs the ids to increase and to alternate between
//! the two meta pages. Each commit therefore skips a number of ids that depends on all page checksums so far.

use crate::meta::Found;

/// Ids are skipped in multiples of this, so their low bits, which choose the meta page, still count commits.
const SKIP_UNIT: u64 = 8;
/// The number of different skips. The ids then last for about 10^12 commits.
const SKIPS: u64 = 1 << 20;
/// From this id on, none are skipped, so that they never leave the range that opening accepts.
const SKIPPING_END: u64 = 1 << 62;

/// A hash of the checksums at opening, and of all that were computed since.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Digest(u64);

impl Digest {
    pub(super) fn add(&mut self, checksums: impl Iterator<Item = u32>) {
        // Fibonacci hashing. The rotation brings the well-mixed high bits to the bottom.
        const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
        for checksum in checksums {
            self.0 = (self.0 ^ u64::from(checksum)).wrapping_mul(MULTIPLIER).rotate_left(SKIPS.ilog2());
        }
    }

    /// The id of a commit that would otherwise get `consecutive`.
    pub(super) fn transaction_id(self, consecutive: u64) -> u64 {
        if consecutive >= SKIPPING_END {
            return consecutive;
        }
        consecutive + SKIP_UNIT * (1 + self.0 % SKIPS)
    }
}

/// Whether the newest transaction id of a file was chosen by a [`Digest`].
pub(super) fn identifies_contents(found: &Found) -> bool {
    found.other.is_some_and(|other| found.meta.txid - other.txid > SKIP_UNIT)
}
