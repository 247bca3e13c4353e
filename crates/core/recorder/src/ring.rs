//! The rings and their sizes. Each has its own place in the file, so a flood of records evicts only those of its kind.

use std::ops::Range;

use usage::history::EventKind;

/// The unit in which a ring is overwritten. No record crosses a block.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// The checksum, length and sequence number of a record.
pub(crate) const HEADER_BYTES: usize = 14;
/// The longest payload, with which a block holds ten records.
pub(crate) const PAYLOAD_MAX: usize = BLOCK_BYTES / 10 - HEADER_BYTES;
/// The interval of a coarse sample.
pub(crate) const COARSE_SECONDS: u64 = 300;
/// How far the samples of one second reach back.
pub(crate) const FINE_SPAN_SECONDS: u64 = 3600;

/// The kinds of events, in the order of their rings in the file.
pub(crate) const KINDS: [EventKind; 8] = [
    EventKind::Process,
    EventKind::Election,
    EventKind::Peer,
    EventKind::Alarm,
    EventKind::Stall,
    EventKind::Compaction,
    EventKind::Repair,
    EventKind::Other,
];

/// The number of rings.
pub(crate) const RINGS: usize = KINDS.len() + 2;

/// One ring, by its position in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ring(pub(crate) usize);

impl Ring {
    pub(crate) const FINE: Ring = Ring(KINDS.len());
    pub(crate) const COARSE: Ring = Ring(KINDS.len() + 1);

    pub(crate) fn all() -> impl Iterator<Item = Ring> {
        (0..RINGS).map(Ring)
    }

    pub(crate) fn of(kind: EventKind) -> Ring {
        Ring(KINDS.iter().position(|known| *known == kind).unwrap_or(KINDS.len() - 1))
    }

    /// How many records are kept. A further one evicts the oldest.
    pub(crate) fn capacity(self) -> usize {
        match self {
            Ring::FINE => FINE_SPAN_SECONDS as usize,
            Ring::COARSE => (7 * 24 * 3600 / COARSE_SECONDS) as usize,
            _ => 150,
        }
    }

    /// Enough blocks for that many records of the largest size, and one that is being overwritten.
    pub(crate) fn block_count(self) -> usize {
        self.capacity().div_ceil(10) + 1
    }

    /// Its blocks in the file.
    pub(crate) fn blocks(self) -> Range<usize> {
        let first = Ring::all().take(self.0).map(Ring::block_count).sum();
        first..first + self.block_count()
    }
}
