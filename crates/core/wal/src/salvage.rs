//! Reads whatever is left of a corrupt WAL, for offline tools. A server never does this.
//!
//! Invariants:
//! 1. Every record that is used has a correct checksum. Each record stores the running checksum, so the chain can
//!    be picked up again after unreadable bytes.
//! 2. A value may contain bytes that look like records. Records that were found by searching are therefore used
//!    only if they continue to the end of their segment, or for longer than any request.
//! 3. Nothing is locked or written.

use std::collections::BTreeMap;
use std::ops::{Range, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::raftpb::{self, HardState};
use api::walpb;
use api::wire::{self, Fields, Value};
use bytes::Bytes;
use disk::{Disk, File, Mapping, OpenMode, Unreadable};

use crate::Result;
use crate::decoder::{Decoder, Fault, Frame};
use crate::encoder::LENGTH_FIELD;
use crate::open::is_zero;
use crate::record::{Kind, RawRecord};
use crate::segment::{self, SegmentName};

/// A sequence of records that is this long cannot be part of a value.
const TRUSTED_RUN_BYTES: usize = 10 << 20;
/// Limits the search in a segment: checksums are computed over at most this multiple of its length.
const SEARCH_EFFORT: usize = 16;

/// Bytes of the WAL that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The segment.
    pub path: PathBuf,
    /// The offset of the first unreadable record.
    pub offset: u64,
    /// What is wrong there.
    pub what: String,
    /// The previous segment, if the damage is a gap between it and this one.
    pub gap_after: Option<PathBuf>,
}

/// How the newest segment ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum End {
    /// With a valid record followed by preallocated zeros, as a member leaves it.
    Intact,
    /// Without preallocated space: the segment was truncated, or its successor is missing.
    Abrupt,
    /// With bytes that are no valid record, or without any record.
    #[default]
    Unreadable,
}

/// An entry that was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundEntry<'a> {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// Whether it changes the membership.
    pub is_conf_change: bool,
    /// Whether a new leader may have replaced it with an entry that is now unreadable.
    pub may_be_replaced: bool,
    /// Its payload.
    pub data: &'a [u8],
}

impl FoundEntry<'_> {
    /// An owned copy.
    pub fn to_entry(&self) -> raftpb::Entry {
        raftpb::Entry {
            r#type: Some(i32::from(self.is_conf_change)),
            term: Some(self.term),
            index: Some(self.index),
            data: Some(Bytes::copy_from_slice(self.data)),
        }
    }
}

#[derive(Debug)]
struct Location {
    term: u64,
    is_conf_change: bool,
    may_be_replaced: bool,
    segment: usize,
    data: Range<usize>,
}

/// The readable contents of a WAL.
#[derive(Debug, Default)]
pub struct Salvage {
    /// Names of the segments, oldest first. Empty if there is no WAL.
    pub segments: Vec<SegmentName>,
    /// The encoded ids of member and cluster.
    pub metadata: Option<Bytes>,
    /// The last readable hard state.
    pub hard_state: HardState,
    /// Whether unreadable bytes follow that hard state. They may have held a later vote.
    pub may_lack_hard_state: bool,
    /// All readable snapshot records.
    pub snapshots: Vec<walpb::Snapshot>,
    /// Whether the WAL was created by a snapshot restore, so that its entries are not the whole history.
    pub is_restored: bool,
    /// All unreadable places, in order.
    pub damage: Vec<Damage>,
    /// How the newest segment ends.
    pub end: End,
    contents: Vec<Bytes>,
    entries: BTreeMap<u64, Location>,
    /// Whether unreadable bytes follow the last entry.
    is_after_damage: bool,
    /// A snapshot from a leader that is not known to have been installed yet.
    received: Option<u64>,
}

/// A mapped segment. It is empty if it has an unreadable block.
struct Mapped {
    mapping: Arc<dyn Mapping>,
    len: usize,
}

impl AsRef<[u8]> for Mapped {
    fn as_ref(&self) -> &[u8] {
        self.mapping.bytes(0, self.len).unwrap_or_default()
    }
}

/// The bytes of a segment. One with unreadable blocks is copied into memory, with zeros in their place.
fn load(file: &dyn File) -> Result<(Bytes, Vec<Unreadable>)> {
    let len = file.len()? as usize;
    let mapped = Bytes::from_owner(Mapped { mapping: file.map(len as u64)?, len });
    if mapped.len() == len {
        return Ok((mapped, Vec::new()));
    }
    let mut copy = vec![0; len];
    let unreadable = disk::read_skipping_unreadable(file, &mut copy, 0)?;
    Ok((copy.into(), unreadable))
}

impl Salvage {
    /// Reads all segments in `dir`, which need not exist.
    ///
    /// # Errors
    /// A file cannot be opened or mapped. Corruption is not an error.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Salvage> {
        let mut salvage = Salvage { segments: segment::list(disk, dir)?, ..Salvage::default() };
        let mut crc = 0;
        for name in salvage.segments.clone() {
            let path = dir.join(name.to_string());
            let file = disk.open(&path, OpenMode::Read, 0)?;
            let (bytes, unreadable) = load(&*file)?;
            salvage.contents.push(bytes.clone());
            crc = salvage.read_segment(&path, &bytes, &unreadable, crc);
        }
        Ok(salvage)
    }

    /// The entries in a range of indexes. There may be gaps between them.
    pub fn entries(&self, range: impl RangeBounds<u64>) -> impl DoubleEndedIterator<Item = FoundEntry<'_>> {
        self.entries.range(range).map(|(&index, found)| FoundEntry {
            index,
            term: found.term,
            is_conf_change: found.is_conf_change,
            may_be_replaced: found.may_be_replaced,
            data: &self.contents[found.segment][found.data.clone()],
        })
    }

    /// Whether every entry from `first` to `last` is present.
    pub fn covers(&self, first: u64, last: u64) -> bool {
        first > last || self.entries.range(first..=last).count() as u64 == last - first + 1
    }

    /// The term at an index, according to an entry or a snapshot record.
    pub fn term(&self, index: u64) -> Option<u64> {
        let recorded = || self.snapshots.iter().rfind(|record| record.index() == index);
        self.entries.get(&index).map(|found| found.term).or_else(|| recorded().map(walpb::Snapshot::term))
    }

    /// The index of the last readable entry or committed snapshot.
    pub fn last_index(&self) -> u64 {
        let snapshots = self.snapshots.iter().map(walpb::Snapshot::index);
        let committed = snapshots.filter(|index| *index <= self.hard_state.commit());
        committed.chain(self.entries.keys().next_back().copied()).max().unwrap_or(0)
    }

    /// Reads one segment. `crc` is the checksum that it should continue, or 0. Returns the one for the next segment.
    fn read_segment(&mut self, path: &Path, bytes: &[u8], unreadable: &[Unreadable], crc: u32) -> u32 {
        let used = used_len(bytes);
        let mut run = Run::decode(bytes, 0, 0);
        if run.first_crc.is_some_and(|first| crc != 0 && first != crc) {
            self.note_damage(path, 0, "the records before this segment are missing".to_owned());
            // A checksum other than 0 comes from a previous segment.
            let previous = path.with_file_name(self.segments[self.contents.len() - 2].to_string());
            self.damage.last_mut().expect("it was just noted").gap_after = Some(previous);
        }
        let mut effort = bytes.len().saturating_mul(SEARCH_EFFORT);
        loop {
            for (kind, data) in &run.records {
                if !self.take(*kind, bytes, data.clone()) {
                    self.note_damage(path, data.start, format!("invalid {kind:?} record"));
                }
            }
            // Only zeros that were really read mark the end of the records.
            let is_unreadable = unreadable.iter().any(|block| block.contains(run.end as u64));
            if run.end >= used && !run.records.is_empty() && !is_unreadable {
                self.end = if run.end < bytes.len() { End::Intact } else { End::Abrupt };
                return run.crc;
            }
            let what = match run.fault.take() {
                Some(Fault::Torn(what) | Fault::Corrupt(what)) => what,
                None if used == 0 => "the segment contains no records".to_owned(),
                None => "zeros instead of a record".to_owned(),
            };
            let what = match unreadable.iter().find(|block| block.offset >= run.end as u64) {
                Some(block) => format!("{what}; at byte {}: {block}", block.offset),
                None => what,
            };
            self.note_damage(path, run.end, what);
            let Some(next) = run.resume(bytes, used, &mut effort) else {
                self.end = End::Unreadable;
                return 0;
            };
            run = next;
        }
    }

    fn note_damage(&mut self, path: &Path, offset: usize, what: String) {
        self.damage.push(Damage { path: path.to_path_buf(), offset: offset as u64, what, gap_after: None });
        self.may_lack_hard_state = true;
        self.is_after_damage = true;
    }

    /// Returns whether the record makes sense. The checksum does not cover its type, so it may be of another one.
    fn take(&mut self, kind: Kind, segment: &[u8], range: Range<usize>) -> bool {
        let data = &segment[range];
        match kind {
            Kind::Crc => data.is_empty(),
            Kind::Metadata => *self.metadata.get_or_insert_with(|| Bytes::copy_from_slice(data)) == data,
            Kind::Entry => self.take_entry(segment, data),
            Kind::State => {
                wire::decode(Bytes::copy_from_slice(data)).is_ok_and(|state| self.take_state(state))
            }
            Kind::Snapshot => {
                wire::decode(Bytes::copy_from_slice(data)).map(|record| self.take_snapshot(record)).is_ok()
            }
        }
    }

    fn take_entry(&mut self, segment: &[u8], encoded: &[u8]) -> bool {
        let (mut kind, mut term, mut index, mut data) = (0, 0, 0, 0..0);
        for field in Fields::new(encoded) {
            match field.map(|field| (field.number, field.value)) {
                Ok((1, Value::Varint(value))) => kind = value,
                Ok((2, Value::Varint(value))) => term = value,
                Ok((3, Value::Varint(value))) => index = value,
                Ok((4, Value::Bytes(value))) => data = range_in(segment, value),
                Ok(_) => {}
                Err(_) => return false,
            }
        }
        if kind > 1 || term == 0 || index == 0 || index > u64::MAX / 2 {
            return false;
        }
        if self.received.is_some_and(|snapshot| snapshot + 1 == index) {
            self.install_received();
        }
        let last_term = self.entries.values().next_back().map(|last| last.term);
        if std::mem::take(&mut self.is_after_damage) && last_term != Some(term) {
            let uncommitted = self.entries.range_mut(self.hard_state.commit().saturating_add(1)..);
            uncommitted.for_each(|(_, found)| found.may_be_replaced = true);
        }
        self.truncate(index);
        let segment = self.contents.len() - 1;
        let found = Location { term, is_conf_change: kind == 1, may_be_replaced: false, segment, data };
        self.entries.insert(index, found);
        true
    }

    fn take_state(&mut self, state: HardState) -> bool {
        if state.term() == 0 || state.term() < self.hard_state.term() {
            return false;
        }
        if self.received.is_some_and(|snapshot| snapshot <= state.commit()) {
            self.install_received();
        }
        // Initial members begin in term 1 without a vote. A restore records one.
        self.is_restored |= state.term() == 1 && state.vote() != 0;
        self.hard_state = state;
        self.may_lack_hard_state = false;
        true
    }

    fn take_snapshot(&mut self, record: walpb::Snapshot) {
        let (index, term) = (record.index(), record.term());
        self.is_restored |= index > 0 && term == 1;
        let matches_log = match self.entries.range(index..).next() {
            Some((&found, entry)) => found > index || entry.term == term,
            // A leader never replaces its own entries, so the snapshot contains all earlier ones of its term.
            None => self.entries.last_key_value().is_some_and(|(_, last)| last.term == term),
        };
        if index > self.hard_state.commit() && index <= u64::MAX / 2 && !matches_log {
            self.received = Some(index);
        }
        self.snapshots.push(record);
    }

    /// A snapshot from a leader replaces the uncommitted entries, which may be those of a deposed leader.
    fn install_received(&mut self) {
        self.received = None;
        self.truncate(self.hard_state.commit().saturating_add(1));
    }

    fn truncate(&mut self, from: u64) {
        while self.entries.last_key_value().is_some_and(|(last, _)| *last >= from) {
            self.entries.pop_last();
        }
    }
}

/// Consecutive valid records of a segment.
struct Run {
    records: Vec<(Kind, Range<usize>)>,
    first_crc: Option<u32>,
    /// The offset after the last record, and the running checksum there.
    end: usize,
    crc: u32,
    /// Why the run ends, unless it ends at zeros or at the end of the file.
    fault: Option<Fault>,
}

impl Run {
    fn decode(bytes: &[u8], start: usize, crc: u32) -> Run {
        let mut decoder = Decoder::new(crc, (bytes.len() - start) as u64, false);
        let mut run = Run { records: Vec::new(), first_crc: None, end: start, crc, fault: None };
        loop {
            let rest = &bytes[run.end..];
            let record = match decoder.frame(rest) {
                Ok(Frame::Whole { record, len }) => decoder.take(&rest[..len], record),
                Ok(Frame::End | Frame::More(_)) => return run,
                Err(fault) => Err(fault),
            };
            match record {
                Ok(record) => {
                    run.first_crc.get_or_insert(record.crc);
                    run.records.push((record.kind, range_in(bytes, record.data)));
                    (run.end, run.crc) = (start + decoder.offset() as usize, record.crc);
                }
                Err(fault) => return Run { fault: Some(fault), ..run },
            }
        }
    }

    /// Finds the next run after the unreadable bytes at which this one ends.
    fn resume(&self, bytes: &[u8], used: usize, effort: &mut usize) -> Option<Run> {
        let damaged = frame_at(bytes, self.end);
        // Either the damaged record's checksum or its content is usually intact, and continues the chain.
        let computed = damaged.and_then(|(_, raw)| raw).map(|raw| crc32c::crc32c_append(self.crc, raw.data));
        // If only the padding of the last valid frame is wrong, no record is damaged, but this offset is misaligned.
        let misalignment = self.end % LENGTH_FIELD;
        let seeds = [stored_crc(bytes, self.end), computed, (misalignment > 0).then_some(self.crc)];
        let successor = damaged.map(|(len, _)| self.end + len);
        let first = if misalignment > 0 { self.end - misalignment } else { self.end + LENGTH_FIELD };
        let searched = (first..used).step_by(LENGTH_FIELD);
        let mut rejected_to = 0;
        for at in successor.into_iter().chain(searched) {
            let Some((len, Some(raw))) = frame_at(bytes, at).filter(|_| at >= rejected_to) else { continue };
            if Kind::of(raw.kind).is_none() {
                continue;
            }
            *effort = effort.checked_sub(len)?;
            // Without a seed this record cannot be verified, but its checksum verifies those after it.
            let starts = seeds.iter().flatten().map(|crc| (at, *crc)).chain([(at + len, raw.crc)]);
            let mut runs = starts.map(|(start, crc)| Run::decode(bytes, start, crc));
            let Some(run) = runs.find(|run| !run.records.is_empty()) else { continue };
            if Some(at) == successor || run.end >= used || run.end - at >= TRUSTED_RUN_BYTES {
                return Some(run);
            }
            rejected_to = run.end;
        }
        None
    }
}

/// The length of the frame at an offset, and its record if that can be parsed. The checksum is not verified.
fn frame_at(bytes: &[u8], at: usize) -> Option<(usize, Option<RawRecord<'_>>)> {
    let rest = bytes.get(at..)?;
    let Ok(Frame::Whole { record, len }) = Decoder::new(0, rest.len() as u64, false).frame(rest) else {
        return None;
    };
    Some((len, RawRecord::parse(&rest[LENGTH_FIELD..LENGTH_FIELD + record]).ok()))
}

/// The checksum field of the record at an offset. It precedes the content, so the frame's length is not needed.
fn stored_crc(bytes: &[u8], at: usize) -> Option<u32> {
    let field = Fields::new(bytes.get(at + LENGTH_FIELD..)?).nth(1)?.ok()?;
    match (field.number, field.value) {
        (2, Value::Varint(crc)) => u32::try_from(crc).ok(),
        _ => None,
    }
}

/// The length without trailing zeros.
fn used_len(bytes: &[u8]) -> usize {
    const STEP: usize = 4096;
    let Some(chunk) = bytes.chunks(STEP).rposition(|chunk| !is_zero(chunk)) else { return 0 };
    let head = &bytes[..bytes.len().min((chunk + 1) * STEP)];
    head.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Where `part`, which is a slice of `whole` or empty, lies in it.
fn range_in(whole: &[u8], part: &[u8]) -> Range<usize> {
    let start = if part.is_empty() { 0 } else { part.as_ptr().addr() - whole.as_ptr().addr() };
    start..start + part.len()
}

#[cfg(test)]
mod tests {
    use disk::mem::MemDisk;
    use prost::Message;

    use super::*;
    use crate::encoder::Encoder;

    const ENTRIES: u64 = 12;

    fn put_entry(encoder: &mut Encoder, out: &mut Vec<u8>, (index, term): (u64, u64), data: &[u8]) {
        let entry = FoundEntry { index, term, is_conf_change: false, may_be_replaced: false, data };
        encoder.put(Kind::Entry, &entry.to_entry().encode_to_vec(), out);
    }

    fn put_state(encoder: &mut Encoder, out: &mut Vec<u8>, term: u64, commit: u64) {
        let state = HardState { term: Some(term), vote: Some(77), commit: Some(commit) };
        encoder.put(Kind::State, &state.encode_to_vec(), out);
    }

    fn segment(write: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Vec<u8> {
        let (mut encoder, mut bytes) = (Encoder::default(), Vec::new());
        encoder.put_crc(&mut bytes);
        encoder.put(Kind::Metadata, b"ids", &mut bytes);
        write(&mut encoder, &mut bytes);
        bytes.extend([0; 64]);
        bytes
    }

    fn value(index: u64) -> Vec<u8> {
        format!("value {index} ").repeat(10).into_bytes()
    }

    fn healthy() -> Vec<u8> {
        segment(|encoder, out| {
            for index in 1..=ENTRIES {
                put_entry(encoder, out, (index, 2), &value(index));
                put_state(encoder, out, 2, index);
            }
        })
    }

    fn read(bytes: &[u8]) -> Salvage {
        let (disk, dir) = (MemDisk::new(), Path::new("/wal"));
        disk.create_dir_all(dir, 0o700).unwrap();
        let path = dir.join(SegmentName { sequence: 0, index: 0 }.to_string());
        disk.open(&path, OpenMode::Create, 0o600).unwrap().write_all_at(bytes, 0).unwrap();
        Salvage::read(&disk, dir).unwrap()
    }

    #[test]
    fn a_flipped_bit_costs_at_most_two_records_and_never_changes_an_entry() {
        let bytes = healthy();
        let intact = read(&bytes);
        assert!(intact.damage.is_empty() && intact.covers(1, ENTRIES) && intact.end == End::Intact);
        for at in 0..bytes.len() - 64 {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            let salvage = read(&flipped);
            assert!(salvage.entries(..).all(|entry| entry.data == value(entry.index)), "byte {at}");
            assert!(salvage.entries(..).count() as u64 >= ENTRIES - 1, "byte {at}");
            assert!(salvage.covers(1, ENTRIES) || !salvage.damage.is_empty(), "byte {at}");
        }
    }

    #[test]
    fn records_after_zeroed_bytes_are_found() {
        let mut bytes = healthy();
        bytes[512..1024].fill(0);
        let salvage = read(&bytes);
        assert_eq!((salvage.damage.len(), salvage.end, salvage.last_index()), (1, End::Intact, ENTRIES));
        assert!(!salvage.may_lack_hard_state && !salvage.covers(1, ENTRIES));
    }

    #[test]
    fn a_truncated_segment_never_ends_intact() {
        let bytes = healthy();
        for len in 0..=bytes.len() - 64 {
            assert_ne!(read(&bytes[..len]).end, End::Intact, "{len} bytes");
        }
    }

    #[test]
    fn records_inside_a_value_are_not_used() {
        let forged = segment(|encoder, out| put_entry(encoder, out, (1, 2), b"forged"));
        for padding in 0..8 {
            let value = [&vec![1; padding], &forged[..]].concat();
            let mut start = 0;
            let mut bytes = segment(|encoder, out| {
                start = out.len();
                put_entry(encoder, out, (1, 2), &value);
                put_state(encoder, out, 2, 1);
                put_entry(encoder, out, (2, 2), b"real");
            });
            bytes[start..start + 16].fill(0);
            let salvage = read(&bytes);
            assert_eq!(salvage.entries(..).map(|entry| entry.data).collect::<Vec<_>>(), [b"real"]);
        }
    }

    #[test]
    fn a_snapshot_from_a_leader_replaces_uncommitted_entries() {
        let salvage = read(&segment(|encoder, out| {
            (1..=3).for_each(|index| put_entry(encoder, out, (index, 2), b"old"));
            put_state(encoder, out, 2, 1);
            let snapshot = walpb::Snapshot { index: Some(3), term: Some(3), conf_state: None };
            encoder.put(Kind::Snapshot, &snapshot.encode_to_vec(), out);
            put_entry(encoder, out, (4, 3), b"new");
        }));
        assert_eq!(salvage.entries(..).map(|entry| entry.index).collect::<Vec<_>>(), [1, 4]);
    }

    /// Regression test: if a snapshot's own entry was unreadable, the last entry before the gap was discarded too.
    #[test]
    fn a_snapshot_of_the_same_term_replaces_no_entry() {
        let mut lost = 0..0;
        let mut bytes = segment(|encoder, out| {
            (1..=2).for_each(|index| put_entry(encoder, out, (index, 2), &value(index)));
            lost.start = out.len();
            put_entry(encoder, out, (3, 2), &value(3));
            lost.end = out.len();
            put_entry(encoder, out, (4, 2), &value(4));
            let snapshot = walpb::Snapshot { index: Some(4), term: Some(2), conf_state: None };
            encoder.put(Kind::Snapshot, &snapshot.encode_to_vec(), out);
            put_entry(encoder, out, (5, 2), &value(5));
            put_state(encoder, out, 2, 5);
        });
        bytes[lost].fill(0);
        assert_eq!(read(&bytes).entries(..).map(|entry| entry.index).collect::<Vec<_>>(), [1, 2, 5]);
    }
}
