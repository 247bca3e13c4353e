//! Opens and reads a log at start.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::raftpb::{Entry, HardState};
use api::walpb;
use api::wire::{self, Fields, Value};
use bytes::Bytes;
use disk::{Disk, OpenMode};

use crate::ahead::{Ahead, Tail, prepared_path};
use crate::encoder::Encoder;
use crate::reader::{LogReader, Source, open_sources};
use crate::record::{Kind, Record};
use crate::scrub::{End, LogEnd};
use crate::segment::{self, SegmentName};
use crate::wal::Segment;
use crate::{Error, Options, Repair, Result, Wal, repair};

/// What a log holds after a snapshot.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Replay {
    /// Ids of member and cluster, encoded as `etcdserverpb.Metadata`.
    pub metadata: Bytes,
    /// The last hard state written; all zero if there was none.
    pub hard_state: HardState,
    /// Entries after the snapshot, without gaps. Of several with the same index, the one written last.
    pub entries: Vec<Entry>,
    /// Whether the log holds a record of the snapshot it was opened at.
    pub snapshot_found: bool,
    /// The incomplete last write that was cut off. ([`read`] only reports it and changes nothing.)
    pub repaired: Option<Repair>,
}

/// Collects a [`Replay`] record by record.
#[derive(Debug)]
struct Collector {
    start: u64,
    start_term: u64,
    replay: Replay,
    has_metadata: bool,
    /// Term of the entry at the snapshot's index, if the log has one.
    term_at_start: Option<u64>,
    /// What followed the snapshot until something before it was replaced.
    replaced: Vec<Entry>,
}

impl Collector {
    fn new(start: &walpb::Snapshot) -> Collector {
        Collector {
            start: start.index.unwrap_or(0),
            start_term: start.term.unwrap_or(0),
            replay: Replay::default(),
            has_metadata: false,
            term_at_start: None,
            replaced: Vec::new(),
        }
    }

    /// Adds a record. The error is a sentence that says what is wrong with it.
    fn take(&mut self, record: &Record<'_>) -> std::result::Result<(), String> {
        match record.kind {
            Kind::Crc => {}
            Kind::Metadata => {
                if self.has_metadata && self.replay.metadata != record.data {
                    return Err("metadata differs from the metadata at the start of the WAL".to_owned());
                }
                self.has_metadata = true;
                self.replay.metadata = Bytes::copy_from_slice(record.data);
            }
            Kind::Entry => self.take_entry(decode(record.data, "entry")?)?,
            Kind::State => self.take_state(decode(record.data, "hard state")?)?,
            Kind::Snapshot => {
                let snapshot: walpb::Snapshot = decode(record.data, "snapshot record")?;
                let (index, term) = (snapshot.index.unwrap_or(0), snapshot.term.unwrap_or(0));
                if index == self.start {
                    if term != self.start_term {
                        return Err(format!(
                            "the snapshot record at index {index} has term {term}, but the snapshot file has \
                             term {}",
                            self.start_term
                        ));
                    }
                    self.replay.snapshot_found = true;
                    // The leader's snapshot has replaced another history.
                    if self.term_at_start.is_some_and(|term| term != self.start_term) {
                        self.replace_all();
                    }
                }
            }
        }
        Ok(())
    }

    /// The checksum does not cover a record's type, and one flipped bit turns an entry into a hard state. The entry's type,
    /// 0 or 1, is then read as the term.
    fn take_state(&mut self, state: HardState) -> std::result::Result<(), String> {
        if state.term() <= 1 && state.term() < self.replay.hard_state.term() {
            return Err(format!("the term decreases to {}", state.term()));
        }
        self.replay.hard_state = state;
        Ok(())
    }

    /// An entry replaces all that the log had from its index on, also if the snapshot covers it. What a deposed leader
    /// had left behind would otherwise come back after the snapshot: with its old term, this member would vote for
    /// somebody who lacks committed entries.
    fn take_entry(&mut self, entry: Entry) -> std::result::Result<(), String> {
        let index = entry.index.unwrap_or(0);
        // This is how a hard state looks if a bit of its record's type has flipped. It would replace a committed entry.
        if let (Some(kind @ 1..), None) = (entry.r#type, &entry.data) {
            return Err(format!("entry {index} has type {kind}, but no data"));
        }
        if index <= self.start {
            self.replace_all();
            self.term_at_start = (index == self.start).then(|| entry.term.unwrap_or(0));
            return Ok(());
        }
        if self.replay.entries.is_empty() && index > self.start + 1 {
            // Etcd lets them come back, and this log was continued after them.
            self.replay.entries = std::mem::take(&mut self.replaced);
        }
        let last = self.last_index();
        if index > last + 1 {
            return Err(format!("entry {index} follows entry {last}: entries are missing between them"));
        }
        self.replay.entries.truncate((index - self.start - 1) as usize);
        self.replay.entries.push(entry);
        Ok(())
    }

    fn replace_all(&mut self) {
        if !self.replay.entries.is_empty() {
            self.replaced = std::mem::take(&mut self.replay.entries);
        }
    }

    /// Index of the last entry, or of the snapshot if there is none after it.
    fn last_index(&self) -> u64 {
        self.start + self.replay.entries.len() as u64
    }
}

fn decode<M>(bytes: &[u8], what: &str) -> std::result::Result<M, String>
where
    M: prost::Message + prost::Name + Default,
{
    wire::decode(Bytes::copy_from_slice(bytes)).map_err(|error| format!("{what}: {error}"))
}

/// The result of reading a log to its end.
struct Outcome {
    collector: Collector,
    crc: u32,
    end: u64,
}

fn replay(sources: Vec<Source>, start: &walpb::Snapshot, may_be_torn: bool) -> Result<Outcome> {
    let mut reader = LogReader::new(sources)?;
    let mut collector = Collector::new(start);
    loop {
        let taken = match reader.next() {
            Ok(None) => break,
            Ok(Some((position, record))) => collector.take(&record).map_err(|what| (position.offset, what)),
            Err(Error::Torn { path, offset, what }) if may_be_torn => {
                collector.replay.repaired = Some(Repair { path, offset, what, copy: None });
                break;
            }
            Err(error) => return Err(error),
        };
        if let Err((offset, what)) = taken {
            return Err(Error::corrupt(&reader.source().path, offset, what));
        }
    }
    if !collector.has_metadata {
        return Err(Error::corrupt(&reader.source().path, 0, "the WAL has no metadata record"));
    }
    Ok(Outcome { collector, crc: reader.crc(), end: reader.offset() })
}

/// Reads what a log holds after a snapshot, without locking or changing it. An incomplete last write is left
/// out.
///
/// # Errors
/// There is no log, part of it is missing, or it is damaged.
pub fn read(disk: &dyn Disk, dir: &Path, start: &walpb::Snapshot) -> Result<Replay> {
    let names = segment::needed(dir, &segment::list(disk, dir)?, start.index.unwrap_or(0))?;
    Ok(replay(open_sources(disk, dir, &names)?, start, true)?.collector.replay)
}

/// The snapshot records of a log, as far as it has been read.
#[derive(Debug, Default)]
struct Snapshots {
    records: Vec<walpb::Snapshot>,
    commit: u64,
    /// Whether no entry has followed the last record yet.
    is_last: bool,
    highest_entry: u64,
    /// No entry up to this index is missing.
    contiguous_to: u64,
}

impl Snapshots {
    fn take(&mut self, record: &Record<'_>) -> std::result::Result<(), String> {
        match record.kind {
            Kind::Snapshot => {
                self.records.push(decode(record.data, "snapshot record")?);
                self.is_last = true;
            }
            Kind::State => {
                let state: HardState = decode(record.data, "hard state")?;
                self.commit = self.commit.max(state.commit.unwrap_or(0));
            }
            Kind::Entry => self.take_entry(record.data),
            Kind::Crc | Kind::Metadata => {}
        }
        Ok(())
    }

    /// An entry tells what became of a snapshot that the leader had sent. The one right behind it was written because
    /// raft had taken the snapshot, even if a power cut took the commit index at the end of that write. An entry of
    /// another term at the snapshot's index is from another history: the snapshot was never installed, and the member
    /// was made to go on alone (`--force-new-cluster`).
    fn take_entry(&mut self, entry: &[u8]) {
        let (mut index, mut term) = (0, 0);
        // Whoever opens the log finds out whether the whole entry can be read.
        for field in Fields::new(entry).flatten() {
            match (field.number, field.value) {
                (2, Value::Varint(value)) => term = value,
                (3, Value::Varint(value)) => index = value,
                _ => {}
            }
        }
        self.highest_entry = self.highest_entry.max(index);
        if index == self.contiguous_to + 1 {
            self.contiguous_to = index;
        }
        let has_taken = |last: &walpb::Snapshot| {
            last.index.unwrap_or(0).checked_add(1) == Some(index) && last.term.unwrap_or(0) <= term
        };
        if std::mem::take(&mut self.is_last) && self.records.last().is_some_and(has_taken) {
            self.commit = self.commit.max(index - 1);
        }
        self.records.retain(|known| known.index.unwrap_or(0) != index || known.term.unwrap_or(0) == term);
    }
}

/// The snapshot records that count, oldest first: those that the last commit index covers. A record beyond it
/// may belong to a snapshot that was received but never installed.
///
/// # Errors
/// There is no log, or it is damaged.
pub fn snapshot_records(disk: &dyn Disk, dir: &Path) -> Result<Vec<walpb::Snapshot>> {
    Ok(survey(disk, dir)?.snapshots)
}

/// What one read-only pass over the segments finds.
#[derive(Clone, Debug, PartialEq)]
pub struct Survey {
    /// As returned by [`snapshot_records`], without those in skipped segments.
    pub snapshots: Vec<walpb::Snapshot>,
    /// The highest index of any entry or of these snapshots. The raft log ends at or below it.
    pub highest_index: u64,
    /// Whether the segments that were read have an entry for every index from 1 to `highest_index`.
    pub has_every_entry: bool,
    /// The newest segment.
    pub last_segment: PathBuf,
    /// The offset at which its last valid record ends.
    pub end: u64,
    /// Whether older segments were not read.
    pub is_partial: bool,
}

/// Reads all segments without locking or changing them.
///
/// # Errors
/// There is no WAL, or it is corrupt.
pub fn survey(disk: &dyn Disk, dir: &Path) -> Result<Survey> {
    survey_of(disk, dir, &segment::list(disk, dir)?, 0)
}

/// As [`survey`], but skips the segments that the snapshot at `index` has superseded, if its record counts.
///
/// # Errors
/// There is no WAL, or a segment that is read is corrupt.
pub fn survey_from(disk: &dyn Disk, dir: &Path, index: u64) -> Result<Survey> {
    let names = segment::list(disk, dir)?;
    let skipped = names.iter().rposition(|name| name.index <= index).unwrap_or(0);
    let found = survey_of(disk, dir, &names, skipped)?;
    if found.is_partial && found.snapshots.iter().all(|record| record.index() < index) {
        return survey_of(disk, dir, &names, 0);
    }
    Ok(found)
}

fn survey_of(disk: &dyn Disk, dir: &Path, names: &[SegmentName], skipped: usize) -> Result<Survey> {
    let (Snapshots { mut records, commit, highest_entry, contiguous_to, .. }, reader) =
        read_snapshots(disk, dir, &names[skipped..])?;
    records.retain(|snapshot| snapshot.index.unwrap_or(0) <= commit);
    let highest_index = records.iter().map(walpb::Snapshot::index).fold(highest_entry, u64::max);
    Ok(Survey {
        highest_index,
        has_every_entry: contiguous_to == highest_index,
        snapshots: records,
        last_segment: reader.source().path.clone(),
        end: reader.offset(),
        is_partial: skipped > 0,
    })
}

/// Indexes of all snapshots that count or may still do so, once the log has gone on that far. Another thread may be
/// writing to the log.
///
/// # Errors
/// There is no log, it is damaged, or it was changed in the meantime.
pub fn recorded_snapshots(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>> {
    let records = read_snapshots(disk, dir, &segment::list(disk, dir)?)?.0.records;
    Ok(records.iter().map(|snapshot| snapshot.index.unwrap_or(0)).collect())
}

fn read_snapshots(disk: &dyn Disk, dir: &Path, names: &[SegmentName]) -> Result<(Snapshots, LogReader)> {
    if names.is_empty() {
        return Err(Error::NotFound(dir.to_path_buf()));
    }
    let mut reader = LogReader::new(open_sources(disk, dir, names)?)?;
    let mut snapshots = Snapshots::default();
    loop {
        let taken = match reader.next() {
            Ok(None) | Err(Error::Torn { .. }) => break,
            Ok(Some((position, record))) => snapshots.take(&record).map_err(|what| (position.offset, what)),
            Err(error) => return Err(error),
        };
        if let Err((offset, what)) = taken {
            return Err(Error::corrupt(&reader.source().path, offset, what));
        }
    }
    Ok((snapshots, reader))
}

impl Wal {
    /// Opens a log with etcd's segment length; see [`Wal::open_with`].
    ///
    /// # Errors
    /// As [`Wal::open_with`].
    pub fn open(disk: &Arc<dyn Disk>, dir: &Path, start: &walpb::Snapshot) -> Result<(Wal, Replay)> {
        Wal::open_with(disk, dir, start, Options::default())
    }

    /// Opens a log for writing and reads what it holds after a snapshot. Locks the segments, repairs an
    /// incomplete last write (once), makes sure that only zeros follow the last record, and syncs. So
    /// everything it returns is durable, even if the previous process had not synced it yet.
    ///
    /// # Errors
    /// There is no log, part of it is missing, another process has it open, it is damaged, or a disk
    /// operation fails.
    pub fn open_with(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        start: &walpb::Snapshot,
        options: Options,
    ) -> Result<(Wal, Replay)> {
        let names = segment::needed(dir, &segment::list(&**disk, dir)?, start.index.unwrap_or(0))?;
        let mut sources = Vec::with_capacity(names.len());
        for name in names {
            let path = dir.join(name.to_string());
            let file = segment::open_locked(&**disk, &path, OpenMode::ReadWrite)?;
            sources.push(Source { name, path, file });
        }
        let mut repaired = None;
        let outcome = match replay(sources.clone(), start, false) {
            Err(Error::Torn { path, offset, what }) => {
                let last = sources.last().expect("a log has a segment");
                let copy = repair::cut_torn_tail(&**disk, &path, &*last.file, offset)?;
                let repair = Repair { path, offset, what, copy };
                repaired = Some(repair.clone());
                replay(sources.clone(), start, false)
                    .map_err(|error| Error::AfterRepair { repair, error: Box::new(error) })?
            }
            outcome => outcome?,
        };
        remove_prepared(&**disk, dir)?;

        let tail = sources.last().expect("a log has a segment");
        let reserved = zero_tail(tail, outcome.end, options.segment_bytes)?;
        if options.sync {
            tail.file.sync_data()?;
            // The name of the last segment may not be durable either.
            disk.sync_dir(dir)?;
        }
        let state = Tail {
            file: segment::open_again(&**disk, &tail.path)?,
            sequence: tail.name.sequence,
            offset: outcome.end,
            limit: reserved,
        };
        let last_index = outcome.collector.last_index();
        let mut replay = outcome.collector.replay;
        replay.repaired = repaired;
        let mut wal = Wal {
            end: LogEnd::new(End { sequence: state.sequence, offset: outcome.end }),
            ahead: Ahead::new(Arc::clone(disk), dir.to_path_buf(), options.segment_bytes, state),
            disk: Arc::clone(disk),
            dir: dir.to_path_buf(),
            options,
            metadata: replay.metadata.clone(),
            segments: sources.into_iter().map(|s| Segment { name: s.name, file: s.file }).collect(),
            encoder: Encoder::new(outcome.crc),
            offset: outcome.end,
            reserved,
            is_fresh: outcome.end == 0,
            last_index,
            newest_snapshot: start.index.unwrap_or(0),
            hard_state: replay.hard_state,
            buffer: Vec::new(),
        };
        if wal.offset == 0 {
            wal.begin_segment()?;
        }
        Ok((wal, replay))
    }
}

/// Whether all bytes are zero. Compares with a constant, which is many times faster than checking byte by byte.
pub fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

/// Removes segments that a previous process had prepared: their contents are unknown.
fn remove_prepared(disk: &dyn Disk, dir: &Path) -> Result<()> {
    for path in [0, 1].map(|sequence| prepared_path(dir, sequence)) {
        if disk.metadata(&path)?.is_some() {
            disk.remove_file(&path)?;
        }
    }
    Ok(())
}

/// Zeroes everything after `end`, and reserves the rest of the segment if the disk has room for it. Returns
/// where the reserved room ends. Zeros are written only over bytes that are not zero: overwriting in place
/// keeps the blocks, and reading a hole needs no disk access.
fn zero_tail(tail: &Source, end: u64, segment_bytes: u64) -> Result<u64> {
    const STEP: usize = 1 << 20;
    let len = tail.file.len()?;
    let mut buffer = vec![0; STEP.min((len - end) as usize)];
    let mut at = end;
    while at < len {
        // Steps are aligned, because an unreadable block can only be overwritten as a whole.
        let step = (len - at).min(STEP as u64 - at % STEP as u64) as usize;
        let unreadable = disk::read_skipping_unreadable(&*tail.file, &mut buffer[..step], at)?;
        if !unreadable.is_empty() || !is_zero(&buffer[..step]) {
            buffer[..step].fill(0);
            tail.file.write_all_at(&buffer[..step], at)?;
        }
        at += step as u64;
    }
    // A tool that copied the log may have left holes instead of zeros, so that there is room to reserve inside
    // the file, too.
    let whole = len.max(segment_bytes);
    match tail.file.allocate(end, whole - end) {
        Ok(()) => Ok(whole),
        // Nothing has to be written yet. The first write that needs the room will report that there is none.
        // Some file systems refuse this even if there are no holes.
        Err(error) if error.is_no_space() => Ok(if tail.file.allocated_bytes()? < len { end } else { len }),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index: Some(index), term: Some(term), ..Entry::default() }
    }

    /// Etcd had let replaced entries come back, and had gone on after them.
    #[test]
    fn a_log_that_goes_on_after_replaced_entries_has_them() {
        let start = walpb::Snapshot { index: Some(4), term: Some(2), conf_state: None };
        let mut collector = Collector::new(&start);
        for (index, term, last) in [(4, 1, 4), (5, 1, 5), (6, 1, 6), (4, 2, 4), (7, 3, 7)] {
            collector.take_entry(entry(index, term)).unwrap();
            assert_eq!(collector.last_index(), last);
        }
        let terms: Vec<u64> = collector.replay.entries.iter().map(Entry::term).collect();
        assert_eq!(terms, [1, 1, 3]);
    }

    /// `etcdutl backup` of etcd 3.5 writes the entries after a snapshot first, and then the record of the snapshot.
    #[test]
    fn a_snapshot_may_be_recorded_after_the_entries_that_follow_it() {
        let start = walpb::Snapshot { index: Some(4), term: Some(1), conf_state: None };
        let mut collector = Collector::new(&start);
        for index in [5, 6] {
            collector.take_entry(entry(index, 1)).unwrap();
        }
        let data = prost::Message::encode_to_vec(&start);
        collector.take(&Record { kind: Kind::Snapshot, data: &data, crc: 0 }).unwrap();
        assert!(collector.replay.snapshot_found);
        assert_eq!(collector.last_index(), 6);
    }
}
