//! The log open for writing.
//!
//! # Invariants
//!
//! 1. Everything before `offset` in the last segment is whole records; everything after it is zeros, or the
//!    file ends. So a reader stops where the log stops.
//! 2. A batch is one contiguous write: entries, then the hard state. The log adopts the new checksum, offset
//!    and last index only after that write. Entries right behind a snapshot that does not count yet follow a hard
//!    state that makes it count, so that no beginning of the batch leaves a gap.
//! 3. Disk space is reserved before it is written to: a segment's when the segment is created, and growth
//!    beyond that before the write. On a full disk the log switches early to the next segment if one is
//!    prepared. A write without room is refused and changes nothing.
//! 4. After a failed write, truncation, rename or sync nothing more is written (`Error::Failed`): what the
//!    disk holds is unknown, and a second attempt could make a lost write look durable.
//! 5. A cut is complete before anything is appended after it: the old segment is truncated to its records and
//!    synced, then the new one gets checksum, metadata and hard state, is synced, renamed, and its directory
//!    synced. So every segment but the last is whole, whatever happens.
//! 6. Every segment that may still be needed is locked; `release_to` gives locks back, and only unlocked segments are
//!    purged.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::raftpb::HardState;
use api::walpb;
use bytes::Bytes;
use disk::{Disk, File, OpenMode};

use crate::ahead::{Ahead, PrepareJob, Tail, prepared_path};
use crate::encoder::Encoder;
use crate::record::{self, Kind};
use crate::scrub::{End, LogEnd};
use crate::segment::{self, DIR_MODE, FILE_MODE, SegmentName};
use crate::{Error, Result};
use planted::Fault;

/// The write buffer shrinks back to this after a large batch. Batches of a few mebibytes are usual under a heavy load.
const BUFFER_KEPT: usize = 4 << 20;
/// Step in which room is reserved when a segment grows beyond its length.
const GROW: u64 = 64 << 10;
/// Upper bound of what a frame adds to its content: length field, tags, checksum, length, padding.
const FRAME_OVERHEAD: usize = 40;
/// Upper bound of the length of an encoded hard state.
const STATE_MAX: usize = 3 * (1 + api::wire::VARINT_LEN_MAX);

/// Length of a fresh segment, as in etcd.
pub const SEGMENT_BYTES: u64 = 64_000_000;

/// How a log is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Length of a fresh segment; a cut follows the write that reaches it.
    pub segment_bytes: u64,
    /// Whether writes are synced. If not, a power cut can lose or damage everything.
    pub sync: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options { segment_bytes: SEGMENT_BYTES, sync: true }
    }
}

/// A log entry as it goes to disk and to peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedEntry {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The encoded `raftpb.Entry`.
    pub bytes: Bytes,
}

/// What [`Wal::write`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// Bytes added to the log.
    pub bytes: u64,
    /// Whether a sync must follow before anything may rely on the batch.
    pub needs_sync: bool,
}

/// A segment held open.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) name: SegmentName,
    pub(crate) file: Arc<dyn File>,
}

/// The raft log, open for writing.
#[derive(Debug)]
pub struct Wal {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) options: Options,
    pub(crate) metadata: Bytes,
    /// Locked segments, oldest first; the last one is written to.
    pub(crate) segments: Vec<Segment>,
    pub(crate) encoder: Encoder,
    pub(crate) offset: u64,
    /// End of the room reserved in the last segment.
    pub(crate) reserved: u64,
    /// Whether the last segment is known to hold only its header.
    pub(crate) is_fresh: bool,
    /// Index of the last entry or snapshot written.
    pub(crate) last_index: u64,
    /// Index of the newest snapshot that counts or was recorded since the start.
    pub(crate) newest_snapshot: u64,
    pub(crate) hard_state: HardState,
    pub(crate) buffer: Vec<u8>,
    pub(crate) ahead: Arc<Ahead>,
    pub(crate) end: LogEnd,
}

impl Wal {
    /// Creates a log with etcd's segment length; see [`Wal::create_with`].
    ///
    /// # Errors
    /// As [`Wal::create_with`].
    pub fn create(disk: &Arc<dyn Disk>, dir: &Path, metadata: &[u8]) -> Result<Wal> {
        Wal::create_with(disk, dir, metadata, Options::default())
    }

    /// Creates a log. Its first segment gets its final name once it is complete. The directory is created if
    /// it is missing. An existing one keeps its contents, since it may be a file system of its own, with
    /// `lost+found` in it.
    ///
    /// # Errors
    /// There is a log already ([`Error::Exists`]), or a file has the name of the directory
    /// ([`Error::Foreign`]); the disk is full; a disk operation fails.
    pub fn create_with(disk: &Arc<dyn Disk>, dir: &Path, metadata: &[u8], options: Options) -> Result<Wal> {
        Wal::create_with_entries(disk, dir, metadata, options, (&[], &HardState::default()))
    }

    /// Creates a log that begins with these entries and this hard state. They are in it before it gets its name, so
    /// nobody ever finds it without them.
    ///
    /// # Errors
    /// As [`Wal::create_with`].
    pub fn create_with_entries(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        metadata: &[u8],
        options: Options,
        (entries, hard_state): (&[EncodedEntry], &HardState),
    ) -> Result<Wal> {
        assert!(options.segment_bytes > 0, "a segment has room");
        check_free(&**disk, dir)?;
        remove_preliminary(&**disk, dir)?;
        disk::create_dir_durable(&**disk, dir, DIR_MODE)?;

        let first = SegmentName { sequence: 0, index: 0 };
        let preliminary = prepared_path(dir, first.sequence);
        let file = segment::create(&**disk, &preliminary, options.segment_bytes)?;
        let again = segment::open_again(&**disk, &preliminary)?;
        let mut encoder = Encoder::default();
        let mut header = Vec::new();
        encoder.put_crc(&mut header);
        encoder.put(Kind::Metadata, metadata, &mut header);
        let mut snapshot = Vec::new();
        record::put_snapshot(&walpb::Snapshot::default(), &mut snapshot);
        encoder.put(Kind::Snapshot, &snapshot, &mut header);
        for entry in entries {
            encoder.put(Kind::Entry, &entry.bytes, &mut header);
        }
        if !record::is_empty(hard_state) {
            put_state(&mut encoder, hard_state, &mut header);
        }
        file.write_all_at(&header, 0)?;
        file.sync_data()?;
        disk.rename(&preliminary, &dir.join(first.to_string()))?;
        disk.sync_dir(dir)?;

        let offset = header.len() as u64;
        let limit = options.segment_bytes.max(offset);
        let tail = Tail { file: again, sequence: 0, offset, limit };
        Ok(Wal {
            ahead: Ahead::new(Arc::clone(disk), dir.to_path_buf(), options.segment_bytes, tail),
            disk: Arc::clone(disk),
            dir: dir.to_path_buf(),
            options,
            metadata: Bytes::copy_from_slice(metadata),
            segments: vec![Segment { name: first, file }],
            encoder,
            offset,
            reserved: limit,
            is_fresh: entries.is_empty(),
            last_index: entries.last().map_or(0, |entry| entry.index),
            newest_snapshot: 0,
            hard_state: *hard_state,
            buffer: Vec::new(),
            end: LogEnd::new(End { sequence: first.sequence, offset }),
        })
    }

    /// The log's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Index of the last entry or snapshot written.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    /// Index of the newest snapshot: the one that the log was opened at, or one recorded since then.
    pub fn newest_snapshot(&self) -> u64 {
        self.newest_snapshot
    }

    /// The same, if its record counts already. That of a snapshot of the leader does so once the hard state behind it
    /// is written, see [`crate::snapshot_records`].
    pub fn counting_snapshot(&self) -> Option<u64> {
        (self.hard_state.commit() >= self.newest_snapshot).then_some(self.newest_snapshot)
    }

    /// Where the next record goes in the last segment.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// A handle that follows the end of the log, for [`crate::scrub::Scrub`].
    pub fn end(&self) -> LogEnd {
        self.end.clone()
    }

    /// Names of the segments held open, oldest first.
    pub fn segments(&self) -> impl Iterator<Item = SegmentName> + '_ {
        self.segments.iter().map(|segment| segment.name)
    }

    fn tail(&self) -> &Segment {
        self.segments.last().expect("a log has a segment")
    }

    fn check_alive(&self) -> Result<()> {
        if self.ahead.has_failed() { Err(Error::Failed) } else { Ok(()) }
    }

    /// Passes a result on. An error marks the log as failed first.
    fn or_fail<T>(&self, done: disk::Result<T>) -> Result<T> {
        done.map_err(|error| {
            self.ahead.fail();
            Error::Disk(error)
        })
    }

    /// Writes a batch, syncs it if it must be durable (entries, a new term or vote, or `must_sync`), and cuts the
    /// segment if it is full.
    ///
    /// # Errors
    /// [`Error::NoSpace`]: nothing was written. After any other error the log is unusable.
    pub fn append(
        &mut self,
        entries: &[EncodedEntry],
        hard_state: Option<&HardState>,
        must_sync: bool,
    ) -> Result<()> {
        let written = self.write(entries, hard_state)?;
        if written.needs_sync || must_sync {
            self.sync()?;
        }
        self.cut_if_full()?;
        Ok(())
    }

    /// The first step of [`Wal::append`]: writes a batch without a sync, so that several batches can share
    /// one.
    ///
    /// # Errors
    /// As [`Wal::append`].
    pub fn write(&mut self, entries: &[EncodedEntry], hard_state: Option<&HardState>) -> Result<Written> {
        self.check_alive()?;
        let hard_state = hard_state.filter(|state| !record::is_empty(state));
        if entries.is_empty() && hard_state.is_none() {
            return Ok(Written::default());
        }
        for pair in entries.windows(2) {
            assert_eq!(pair[0].index + 1, pair[1].index, "entries of a batch follow each other");
        }
        if let Some(first) = entries.first() {
            assert!(
                first.index <= self.last_index + 1,
                "entry {} after {} would leave a gap",
                first.index,
                self.last_index
            );
        }
        self.reserve(entries)?;
        let mut encoder = self.encoder;
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        if let Some(state) = hard_state
            && self.need_snapshot(entries)
            && state.commit() >= self.newest_snapshot
        {
            let counting = HardState { commit: Some(self.newest_snapshot), ..*state };
            put_state(&mut encoder, &counting, &mut buffer);
        }
        let start = self.offset;
        for entry in entries {
            // A copy of a whole large batch could exhaust the memory of a small member.
            if buffer.len() >= BUFFER_KEPT {
                self.write_frames(&buffer, encoder)?;
                buffer.clear();
            }
            encoder.put(Kind::Entry, &entry.bytes, &mut buffer);
        }
        if let Some(state) = hard_state {
            put_state(&mut encoder, state, &mut buffer);
        }
        let bytes = self.offset - start + buffer.len() as u64;
        let done = self.write_frames(&buffer, encoder);
        self.buffer = buffer;
        self.buffer.shrink_to(BUFFER_KEPT);
        done?;

        let is_promise = hard_state.is_some_and(|state| record::differs_in_promise(state, &self.hard_state));
        if let Some(last) = entries.last() {
            self.last_index = last.index;
            self.ahead.observe_entries(bytes / entries.len() as u64);
        }
        if let Some(state) = hard_state {
            self.hard_state = *state;
        }
        Ok(Written { bytes, needs_sync: !entries.is_empty() || is_promise })
    }

    /// Whether these entries begin right behind a snapshot whose record does not count yet. If a power cut then takes
    /// the hard state behind them, the log has a gap, and Go's releases never start on it again.
    fn need_snapshot(&self, entries: &[EncodedEntry]) -> bool {
        self.hard_state.commit() < self.newest_snapshot
            && entries.first().is_some_and(|first| first.index == self.newest_snapshot + 1)
    }

    /// Reserves the room that [`Wal::write`] needs for these entries and a hard state.
    ///
    /// # Errors
    /// As [`Wal::append`].
    pub fn reserve(&mut self, entries: &[EncodedEntry]) -> Result<()> {
        self.check_alive()?;
        let content: usize = entries.iter().map(|entry| entry.bytes.len() + FRAME_OVERHEAD).sum();
        let states = if self.need_snapshot(entries) { 2 } else { 1 };
        self.make_room((content + states * (STATE_MAX + FRAME_OVERHEAD)) as u64)
    }

    /// Writes frames after the last record. [`Wal::make_room`] has reserved the room.
    fn write_frames(&mut self, frames: &[u8], encoder: Encoder) -> Result<()> {
        let end = self.offset + frames.len() as u64;
        assert!(end <= self.reserved, "room was made for {end}, reserved is {}", self.reserved);
        self.ahead.claim(end);
        self.or_fail(self.tail().file.write_all_at(frames, self.offset))?;
        self.ahead.written(end);
        self.is_fresh = false;
        self.offset = end;
        self.end.set(End { sequence: self.tail().name.sequence, offset: end });
        self.encoder = encoder;
        Ok(())
    }

    /// Makes sure that the next `bytes` can be written: in the current segment, grown if necessary, or else
    /// in the next one.
    fn make_room(&mut self, bytes: u64) -> Result<()> {
        loop {
            let end = self.offset + bytes;
            if end <= self.reserved {
                return Ok(());
            }
            let grown = end.next_multiple_of(GROW);
            match self.ahead.grow(&*self.tail().file, self.reserved, grown) {
                Ok(()) => {
                    self.reserved = grown;
                    return Ok(());
                }
                Err(error) if Fault::NoRoomIsFatal.is_on() => return self.or_fail(Err(error)),
                // The segment is still empty, so switching to another one would gain nothing.
                Err(error) if error.is_no_space() && self.is_fresh => return Err(Error::NoSpace(error)),
                Err(error) if error.is_no_space() => self.cut_or_fail()?,
                Err(error) => return self.or_fail(Err(error)),
            }
        }
    }

    /// Makes everything written so far durable.
    ///
    /// # Errors
    /// The log is unusable.
    pub fn sync(&mut self) -> Result<()> {
        self.check_alive()?;
        if !self.options.sync || Fault::SyncSkipped.is_on() {
            return Ok(());
        }
        self.or_fail(self.tail().file.sync_data())?;
        // Before Linux 4.13 only one open file hears of an error, which may be the job's.
        self.check_alive()
    }

    /// Whether the current segment has reached its full size, so that [`Wal::cut_if_full`] would start the
    /// next one.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.offset >= self.options.segment_bytes
    }

    /// Starts the next segment if the current one is full, and returns whether it did. Without room for
    /// another segment the current one keeps growing, and the next call tries again.
    ///
    /// # Errors
    /// The log is unusable.
    pub fn cut_if_full(&mut self) -> Result<bool> {
        self.check_alive()?;
        if self.is_full() { self.start_segment() } else { Ok(false) }
    }

    /// Starts the next segment, however full the current one is, and returns whether there was room for it. A start at
    /// a snapshot behind what the log holds now then reads nothing of that.
    ///
    /// # Errors
    /// The log is unusable.
    pub fn start_segment(&mut self) -> Result<bool> {
        self.check_alive()?;
        match self.cut_or_fail() {
            Ok(()) => Ok(true),
            Err(Error::NoSpace(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// [`Error::NoSpace`] leaves the log as it was. Any other error makes it unusable.
    fn cut_or_fail(&mut self) -> Result<()> {
        let done = self.cut();
        if !matches!(done, Ok(()) | Err(Error::NoSpace(_))) {
            self.ahead.fail();
        }
        done
    }

    fn cut(&mut self) -> Result<()> {
        let (header, encoder) = self.header();
        let name = SegmentName { sequence: self.tail().name.sequence + 1, index: self.last_index + 1 };
        let next = self.ahead.switch(header.len() as u64)?;

        let old = &self.tail().file;
        old.set_len(self.offset)?;
        if !Fault::CutUnsynced.is_on() {
            old.sync_data()?;
        }
        next.file.write_all_at(&header, 0)?;
        next.file.sync_data()?;
        self.disk.rename(&next.path, &self.dir.join(name.to_string()))?;
        self.disk.sync_dir(&self.dir)?;

        self.segments.push(Segment { name, file: next.file });
        self.encoder = encoder;
        self.offset = header.len() as u64;
        self.end.set(End { sequence: name.sequence, offset: self.offset });
        self.reserved = self.options.segment_bytes.max(self.offset);
        self.is_fresh = true;
        Ok(())
    }

    /// The records that every segment but the first begins with.
    fn header(&self) -> (Vec<u8>, Encoder) {
        let mut encoder = self.encoder;
        let mut header = Vec::new();
        encoder.put_crc(&mut header);
        encoder.put(Kind::Metadata, &self.metadata, &mut header);
        if !record::is_empty(&self.hard_state) {
            put_state(&mut encoder, &self.hard_state, &mut header);
        }
        (header, encoder)
    }

    /// Writes the header of a segment that has none. A cut makes the header durable before the segment gets
    /// its name, so this is only needed on file systems that lose synced data. Without a header the segment
    /// could not be read on its own.
    pub(crate) fn begin_segment(&mut self) -> Result<()> {
        let (header, encoder) = self.header();
        self.make_room(header.len() as u64)?;
        self.write_frames(&header, encoder)?;
        self.is_fresh = true;
        self.sync()
    }

    /// Raises the commit index in the log to at least `index`, whose entry is known to be committed. A
    /// snapshot record counts only once the commit index covers it; see [`crate::snapshot_records`].
    ///
    /// # Errors
    /// As [`Wal::append`].
    pub fn raise_commit(&mut self, index: u64) -> Result<()> {
        if self.hard_state.commit() < index {
            let raised = HardState { commit: Some(index), ..self.hard_state };
            self.write(&[], Some(&raised))?;
        }
        Ok(())
    }

    /// Records that a snapshot was taken or received, durably. Its file must be durable already.
    ///
    /// # Errors
    /// As [`Wal::append`].
    pub fn save_snapshot(&mut self, snapshot: &walpb::Snapshot) -> Result<()> {
        self.check_alive()?;
        let index = snapshot.index.unwrap_or(0);
        assert!(
            index == 0 || snapshot.conf_state.is_some(),
            "snapshot {index}: upstream etcd rejects a record without a membership"
        );
        let mut data = Vec::new();
        record::put_snapshot(snapshot, &mut data);
        self.make_room((data.len() + FRAME_OVERHEAD) as u64)?;
        let mut encoder = self.encoder;
        let mut frame = Vec::new();
        encoder.put(Kind::Snapshot, &data, &mut frame);
        self.write_frames(&frame, encoder)?;
        self.last_index = self.last_index.max(index);
        self.newest_snapshot = self.newest_snapshot.max(index);
        self.sync()
    }

    /// Releases the locks of segments that a start at this index does not need, so that a [`crate::Purge`]
    /// may remove them.
    pub fn release_to(&mut self, index: u64) {
        let covered = segment::count_covered(self.segments(), index);
        self.segments.drain(..covered);
    }

    /// A job for another thread that zero-fills ahead of the log. `None` if there is nothing to do or a job
    /// is already out. Cheap enough to call after every append.
    pub fn prepare_next(&self) -> Option<PrepareJob> {
        self.ahead.job()
    }
}

/// Appends the record of a hard state.
fn put_state(encoder: &mut Encoder, state: &HardState, out: &mut Vec<u8>) {
    let mut data = Vec::with_capacity(STATE_MAX);
    record::put_hard_state(state, &mut data);
    encoder.put(Kind::State, &data, out);
}

/// Fails if the directory already holds a log, or if a file has its name.
fn check_free(disk: &dyn Disk, dir: &Path) -> Result<()> {
    match disk.metadata(dir)? {
        Some(found) if !found.is_dir => Err(Error::Foreign(dir.to_path_buf())),
        Some(_) if segment::exists(disk, dir)? => Err(Error::Exists(dir.to_path_buf())),
        _ => Ok(()),
    }
}

/// Removes `DIR.tmp`, which Go's etcd leaves behind when it is killed while it creates a log.
fn remove_preliminary(disk: &dyn Disk, dir: &Path) -> Result<()> {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(segment::PREPARED_SUFFIX);
    let preliminary = dir.with_file_name(name);
    if disk.metadata(&preliminary)?.is_some_and(|found| found.is_dir) {
        disk.remove_dir_all(&preliminary)?;
    }
    Ok(())
}

/// Copies a file's first `len` bytes to a new name, durably. Unreadable blocks become zeros.
pub(crate) fn copy(disk: &dyn Disk, from: &dyn File, len: u64, to: &Path) -> Result<()> {
    const STEP: u64 = 1 << 20;
    let copy = disk.open(to, OpenMode::Truncate, FILE_MODE)?;
    let mut buffer = vec![0; STEP.min(len) as usize];
    let mut at = 0;
    while at < len {
        let step = STEP.min(len - at) as usize;
        disk::read_skipping_unreadable(from, &mut buffer[..step], at)?;
        copy.write_all_at(&buffer[..step], at)?;
        at += step as u64;
    }
    copy.sync_data()?;
    Ok(())
}
