//! Records: the content of a frame, and the content of each type of record.
//!
//! The encoding is written by hand because the generated types would leave out some zeros that Go writes, and
//! the log must match Go's byte for byte. It also avoids copying an entry just to wrap it.

use api::raftpb::{ConfState, HardState};
use api::walpb;
use api::wire::{self, Fields, Malformed, Value};

/// Type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Ids of member and cluster (`etcdserverpb.Metadata`).
    Metadata,
    /// A log entry (`raftpb.Entry`).
    Entry,
    /// Term, vote and commit (`raftpb.HardState`).
    State,
    /// The checksum so far; begins every segment.
    Crc,
    /// A snapshot was taken or received (`walpb.Snapshot`).
    Snapshot,
}

impl Kind {
    /// The type's number on disk.
    pub const fn number(self) -> u8 {
        match self {
            Kind::Metadata => 1,
            Kind::Entry => 2,
            Kind::State => 3,
            Kind::Crc => 4,
            Kind::Snapshot => 5,
        }
    }

    /// The type with this number.
    pub const fn of(number: i64) -> Option<Kind> {
        match number {
            1 => Some(Kind::Metadata),
            2 => Some(Kind::Entry),
            3 => Some(Kind::State),
            4 => Some(Kind::Crc),
            5 => Some(Kind::Snapshot),
            _ => None,
        }
    }
}

/// A record as found in a frame. Only its form has been checked. Fields that are missing read as zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RawRecord<'a> {
    /// Number of its type.
    pub kind: i64,
    /// The checksum that it carries.
    pub crc: u32,
    /// Content.
    pub data: &'a [u8],
}

impl<'a> RawRecord<'a> {
    /// Parses the content of a frame.
    ///
    /// # Errors
    /// The bytes are not a `walpb.Record`.
    pub fn parse(bytes: &'a [u8]) -> Result<RawRecord<'a>, Malformed> {
        let mut record = RawRecord::default();
        for field in Fields::new(bytes) {
            let field = field?;
            match (field.number, field.value) {
                (1, Value::Varint(kind)) => record.kind = kind.cast_signed(),
                (2, Value::Varint(crc)) => record.crc = crc as u32,
                (3, Value::Bytes(data)) => record.data = data,
                (1..=3, _) => return Err(Malformed::Wire),
                _ => {}
            }
        }
        Ok(record)
    }
}

/// A record whose checksum was correct.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// Its type.
    pub kind: Kind,
    /// The running checksum after it.
    pub crc: u32,
    /// Content.
    pub data: &'a [u8],
}

/// Encodes term, vote and commit as Go does: zeros included.
pub(crate) fn put_hard_state(state: &HardState, out: &mut Vec<u8>) {
    put_always(1, state.term.unwrap_or(0), out);
    put_always(2, state.vote.unwrap_or(0), out);
    put_always(3, state.commit.unwrap_or(0), out);
}

/// Encodes a snapshot record: always index and term, and the configuration if there is one.
pub(crate) fn put_snapshot(snapshot: &walpb::Snapshot, out: &mut Vec<u8>) {
    put_always(1, snapshot.index.unwrap_or(0), out);
    put_always(2, snapshot.term.unwrap_or(0), out);
    if let Some(conf_state) = &snapshot.conf_state {
        let mut inner = Vec::new();
        put_conf_state(conf_state, &mut inner);
        wire::put_message(3, &inner, out);
    }
}

/// Encodes a configuration: lists are not packed, and `auto_leave` is written if it is present, even if
/// false. (Go up to 3.6 always writes it; 3.7 leaves it out of what `snapshot restore` creates.)
pub(crate) fn put_conf_state(state: &ConfState, out: &mut Vec<u8>) {
    let lists = [&state.voters, &state.learners, &state.voters_outgoing, &state.learners_next];
    for (number, list) in (1..).zip(lists) {
        for &id in list {
            put_always(number, id, out);
        }
    }
    if let Some(flag) = state.auto_leave {
        put_always(5, u64::from(flag), out);
    }
}

/// Encodes a number field, even if it is zero.
pub(crate) fn put_always(number: u32, value: u64, out: &mut Vec<u8>) {
    wire::put_varint(u64::from(number) << 3, out);
    wire::put_varint(value, out);
}

/// Whether all fields are zero. Such a state is not written.
pub(crate) fn is_empty(state: &HardState) -> bool {
    [state.term, state.vote, state.commit].iter().all(|field| field.unwrap_or(0) == 0)
}

/// Whether two states differ in term or vote, which a member must never forget.
pub(crate) fn differs_in_promise(one: &HardState, other: &HardState) -> bool {
    one.term.unwrap_or(0) != other.term.unwrap_or(0) || one.vote.unwrap_or(0) != other.vote.unwrap_or(0)
}
