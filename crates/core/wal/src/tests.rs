//! Tests of the whole log on a disk in memory: against a model, with failing operations, through power cuts.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use api::raftpb::{ConfState, Entry, HardState};
use api::walpb;
use bytes::Bytes;
use disk::mem::MemDisk;
use disk::{Disk, OpenMode};
use prost::Message;

use crate::{EncodedEntry, Error, Options, PrepareJob, Replay, Wal};

mod faults;
mod hostile;
mod model;
mod record_types;
mod snapshots;
mod unreadable;
mod zero_fill;

const DIR: &str = "/data/member/wal";
const METADATA: &[u8] = b"\x08\x01\x10\x02";
const SMALL: Options = Options { segment_bytes: 4096, sync: true };

fn dir() -> &'static Path {
    Path::new(DIR)
}

fn handle(disk: &MemDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

fn create(disk: &MemDisk) -> Wal {
    Wal::create_with(&handle(disk), dir(), METADATA, SMALL).unwrap()
}

fn open(disk: &MemDisk, start: &walpb::Snapshot) -> crate::Result<(Wal, Replay)> {
    Wal::open_with(&handle(disk), dir(), start, SMALL)
}

fn beginning() -> walpb::Snapshot {
    walpb::Snapshot::default()
}

fn snapshot(index: u64, term: u64) -> walpb::Snapshot {
    let conf_state = ConfState { voters: vec![1], auto_leave: Some(false), ..ConfState::default() };
    walpb::Snapshot { index: Some(index), term: Some(term), conf_state: Some(conf_state) }
}

fn entry(index: u64, term: u64, data: &[u8]) -> Entry {
    Entry { index: Some(index), term: Some(term), r#type: Some(0), data: Some(Bytes::copy_from_slice(data)) }
}

fn encoded(entry: &Entry) -> EncodedEntry {
    EncodedEntry {
        index: entry.index.unwrap(),
        term: entry.term.unwrap(),
        bytes: entry.encode_to_vec().into(),
    }
}

fn state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term: Some(term), vote: Some(vote), commit: Some(commit) }
}

/// Appends entries of `size` bytes each, one per batch. Each batch commits the entry before it.
fn fill(wal: &mut Wal, from: u64, to: u64, size: usize) {
    for index in from..=to {
        let entry = entry(index, 1, &vec![index as u8; size]);
        wal.append(&[encoded(&entry)], Some(&state(1, 1, index - 1)), true).unwrap();
    }
}

fn names(disk: &MemDisk) -> Vec<String> {
    disk.read_dir(dir()).unwrap()
}

fn indexes(replay: &Replay) -> Vec<u64> {
    replay.entries.iter().map(|entry| entry.index.unwrap()).collect()
}

#[test]
fn a_new_log_is_empty_and_durable() {
    let disk = MemDisk::new();
    let wal = create(&disk);
    assert_eq!(names(&disk), ["0000000000000000-0000000000000000.wal"]);
    drop(wal);
    let after = disk.snapshot_after_crash(0);
    let (_, replay) = open(&after, &beginning()).unwrap();
    let expected = Replay { metadata: METADATA.into(), snapshot_found: true, ..Replay::default() };
    assert_eq!(replay, expected);
    let again = Wal::create(&handle(&after), dir(), METADATA).unwrap_err();
    assert_eq!(again.to_string(), "wal: /data/member/wal already contains a WAL");
}

/// A log without the entries that found a cluster is of no use to Go's members: they never elect a leader.
#[test]
fn a_log_is_never_found_without_its_first_entries() {
    let entries = [1, 2, 3].map(|index| encoded(&entry(index, 1, b"founder")));
    for nth in 1.. {
        let disk = MemDisk::new();
        disk.fail_from(nth, ErrorKind::Other);
        let made =
            Wal::create_with_entries(&handle(&disk), dir(), METADATA, SMALL, (&entries, &state(1, 0, 3)));
        disk.clear_fault();
        let is_made = made.is_ok();
        drop(made);
        for left in [disk.snapshot_after_kill(), disk.snapshot_after_crash(nth)] {
            if !is_made && !crate::exists(&left, dir()).unwrap() {
                continue;
            }
            let (mut wal, replay) = open(&left, &beginning()).unwrap();
            assert_eq!((indexes(&replay), replay.hard_state), (vec![1, 2, 3], state(1, 0, 3)), "{nth}");
            fill(&mut wal, 4, 5, 10);
        }
        if is_made {
            return;
        }
    }
}

#[test]
fn a_fresh_segment_is_reserved_in_full() {
    let disk = MemDisk::new();
    Wal::create(&handle(&disk), dir(), METADATA).unwrap();
    let path = dir().join("0000000000000000-0000000000000000.wal");
    let found = disk.metadata(&path).unwrap().unwrap();
    assert_eq!((found.len, found.mode), (64_000_000, 0o600));
    assert_eq!(disk.used_bytes(), 64_000_000_u64.next_multiple_of(4096));
    assert_eq!(disk.metadata(dir()).unwrap().unwrap().mode, 0o700);
}

#[test]
fn leftovers_of_an_interrupted_creation_are_replaced() {
    let disk = MemDisk::new();
    disk.create_dir_all(&dir().with_extension("tmp"), 0o700).unwrap();
    disk.create_dir_all(dir(), 0o700).unwrap();
    disk.open(&dir().join("0.tmp"), OpenMode::Create, 0o600).unwrap();
    drop(create(&disk));
    assert_eq!(disk.read_dir(Path::new("/data/member")).unwrap(), ["wal"]);

    let disk = MemDisk::new();
    disk.create_dir_all(dir().parent().unwrap(), 0o700).unwrap();
    disk.open(dir(), OpenMode::Create, 0o600).unwrap();
    let error = Wal::create(&handle(&disk), dir(), METADATA).unwrap_err();
    assert!(error.to_string().contains("/data/member/wal is in the way"), "{error}");
}

/// Regression: a member did not start when its log had a file system of its own. The directory, a mount
/// point, could not be replaced by another one, and was refused because of the `lost+found` in it.
#[test]
fn a_log_is_created_in_a_directory_that_is_not_empty() {
    let disk = MemDisk::new();
    disk::create_dir_durable(&disk, dir().parent().unwrap(), 0o700).unwrap();
    disk.create_dir_all(&dir().join("lost+found"), 0o700).unwrap();
    disk.open(&dir().join("thesis.tmp"), OpenMode::Create, 0o600).unwrap();
    let mut wal = create(&disk);
    fill(&mut wal, 1, 40, 500);
    wal.save_snapshot(&snapshot(39, 1)).unwrap();
    drop(wal);
    let (mut wal, replay) = open(&disk.snapshot_after_crash(0), &beginning()).unwrap();
    assert_eq!(replay.entries.len(), 40);
    wal.release_to(39);
    assert!(!crate::purge(&disk, dir(), 1, 39).unwrap().is_empty());
    let strangers: Vec<String> = names(&disk).into_iter().filter(|name| !name.ends_with(".wal")).collect();
    assert_eq!(strangers, ["lost+found", "thesis.tmp"]);
}

#[test]
fn entries_come_back_across_segments() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    fill(&mut wal, 1, 40, 500);
    let segments: Vec<String> = wal.segments().map(|name| name.to_string()).collect();
    assert_eq!(segments.len(), 6);
    assert_eq!(segments[1], "0000000000000001-0000000000000009.wal");
    let report = crate::verify(&disk, dir()).unwrap();
    assert_eq!(report.problems, []);
    for segment in &report.segments[..5] {
        assert_eq!(segment.len, segment.data_end, "a closed segment is cut to its records");
    }
    assert_eq!(report.segments[5].len, 4096);
    drop(wal);

    let (mut wal, replay) = open(&disk, &beginning()).unwrap();
    assert_eq!(indexes(&replay), (1..=40).collect::<Vec<_>>());
    assert_eq!(replay.entries[16], entry(17, 1, &[17; 500]));
    assert_eq!(replay.hard_state, state(1, 1, 39));
    fill(&mut wal, 41, 50, 500);
    drop(wal);
    let read = crate::read(&disk, dir(), &beginning()).unwrap();
    assert_eq!(indexes(&read), (1..=50).collect::<Vec<_>>());
    assert_eq!(read.repaired, None);
}

#[test]
fn a_batch_that_is_written_in_several_pieces_comes_back_whole() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    let entries: Vec<_> = (1..=10).map(|index| entry(index, 1, &vec![index as u8; 1 << 20])).collect();
    let written = wal.write(&Vec::from_iter(entries.iter().map(encoded)), Some(&state(1, 1, 10))).unwrap();
    assert_eq!(written.bytes >> 20, 10);
    wal.sync().unwrap();
    drop(wal);
    let (_, replay) = open(&disk, &beginning()).unwrap();
    assert!(replay.entries == entries && replay.hard_state == state(1, 1, 10));
}

#[test]
fn a_later_entry_replaces_those_from_its_index_on() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    fill(&mut wal, 1, 5, 10);
    wal.append(&[encoded(&entry(3, 2, b"new"))], Some(&state(2, 0, 2)), true).unwrap();
    let (_, replay) = open(&disk.snapshot_after_kill(), &beginning()).unwrap();
    assert_eq!(indexes(&replay), [1, 2, 3]);
    assert_eq!(replay.entries[2], entry(3, 2, b"new"));
    assert_eq!(wal.last_index(), 3);
}

#[test]
fn entries_votes_and_snapshots_are_synced_but_not_a_commit_index() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    let syncs = |disk: &MemDisk, act: &mut dyn FnMut()| {
        let before = disk.syncs();
        act();
        disk.syncs() - before
    };
    let one = [encoded(&entry(1, 1, b"x"))];
    assert_eq!(syncs(&disk, &mut || wal.append(&one, Some(&state(1, 1, 0)), false).unwrap()), 1);
    assert_eq!(
        syncs(&disk, &mut || wal.append(&[], Some(&state(1, 1, 1)), false).unwrap()),
        0,
        "commit only"
    );
    assert_eq!(syncs(&disk, &mut || wal.append(&[], Some(&state(1, 1, 1)), true).unwrap()), 1, "asked for");
    assert_eq!(syncs(&disk, &mut || wal.append(&[], Some(&state(2, 0, 1)), false).unwrap()), 1, "term");
    assert_eq!(syncs(&disk, &mut || wal.append(&[], Some(&state(2, 3, 1)), false).unwrap()), 1, "vote");
    assert_eq!(syncs(&disk, &mut || wal.append(&[], Some(&state(0, 0, 0)), false).unwrap()), 0, "empty");
    assert_eq!(syncs(&disk, &mut || wal.save_snapshot(&snapshot(1, 1)).unwrap()), 1);
    assert_eq!(syncs(&disk, &mut || wal.sync().unwrap()), 1);
    let (_, replay) = open(&disk.snapshot_after_crash(0), &beginning()).unwrap();
    assert_eq!(replay.hard_state, state(2, 3, 1));
}

#[test]
fn the_sync_option_turns_off_all_syncs() {
    let disk = MemDisk::new();
    let options = Options { sync: false, ..SMALL };
    let mut wal = Wal::create_with(&handle(&disk), dir(), METADATA, options).unwrap();
    let before = disk.syncs();
    fill(&mut wal, 1, 3, 10);
    wal.sync().unwrap();
    assert_eq!(disk.syncs(), before);
}

#[test]
fn opening_at_a_snapshot_returns_the_later_entries() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    fill(&mut wal, 1, 20, 500);
    wal.save_snapshot(&snapshot(15, 1)).unwrap();
    fill(&mut wal, 21, 30, 500);
    drop(wal);
    let (wal, replay) = open(&disk, &snapshot(15, 1)).unwrap();
    assert!(replay.snapshot_found);
    assert_eq!(indexes(&replay), (16..=30).collect::<Vec<_>>());
    assert_eq!(wal.segments().next().unwrap().index, 9, "the newest that begins at or below it");
    drop(wal);

    let error = open(&disk, &snapshot(15, 2)).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("the snapshot record at index 15 has term 1, but the snapshot file has term 2"),
        "{error}"
    );
    let (_, replay) = open(&disk, &snapshot(16, 1)).unwrap();
    assert!(!replay.snapshot_found, "tolerated, as Go does, but said");

    let records = crate::snapshot_records(&disk, dir()).unwrap();
    assert_eq!(
        records,
        [walpb::Snapshot { index: Some(0), term: Some(0), conf_state: None }, snapshot(15, 1)]
    );
}

#[test]
fn a_snapshot_record_beyond_the_commit_index_does_not_count() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    fill(&mut wal, 1, 3, 10);
    wal.save_snapshot(&snapshot(100, 2)).unwrap();
    assert_eq!(crate::snapshot_records(&disk, dir()).unwrap().len(), 1);
    wal.append(&[encoded(&entry(101, 2, b"behind it"))], Some(&state(2, 0, 100)), true).unwrap();
    assert_eq!(crate::snapshot_records(&disk, dir()).unwrap()[1], snapshot(100, 2));
    drop(wal);
    assert_eq!(indexes(&open(&disk, &snapshot(100, 2)).unwrap().1), [101]);
    let error = open(&disk, &beginning()).unwrap_err();
    assert!(error.to_string().contains("entries are missing between them"), "{error}");
}

/// The power failed while the first entry behind a snapshot of the leader was written, and took the commit index at the
/// end of that write. The log then had a gap, and the member did not start.
#[test]
fn the_entry_behind_a_snapshot_makes_its_record_count() {
    for (term, counts) in [(2, true), (1, false)] {
        let disk = MemDisk::new();
        let mut wal = create(&disk);
        fill(&mut wal, 1, 3, 10);
        wal.save_snapshot(&snapshot(100, 2)).unwrap();
        wal.append(&[encoded(&entry(101, term, b"behind it"))], None, true).unwrap();
        assert_eq!(crate::snapshot_records(&disk, dir()).unwrap().len() == 2, counts, "term {term}");
    }
}

#[test]
fn a_snapshot_record_of_another_history_does_not_count() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    fill(&mut wal, 1, 3, 10);
    wal.save_snapshot(&snapshot(5, 1)).unwrap();
    let entries = [4, 5, 6].map(|index| encoded(&entry(index, 2, b"alone")));
    wal.append(&entries, Some(&state(2, 1, 6)), true).unwrap();
    assert_eq!(crate::snapshot_records(&disk, dir()).unwrap().len(), 1);
}

/// Found by the simulator: a member restarted with its database ahead of the commit index in the log. It
/// recorded a snapshot that did not count, and purged the ones that did.
#[test]
fn raise_commit_makes_a_snapshot_record_count() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    fill(&mut wal, 1, 3, 10);
    let known = crate::snapshot_records(&disk, dir()).unwrap().len();
    wal.append(&[encoded(&entry(4, 1, b"not yet committed here"))], None, true).unwrap();
    wal.raise_commit(4).unwrap();
    wal.save_snapshot(&snapshot(4, 1)).unwrap();
    wal.raise_commit(2).unwrap();
    assert_eq!(crate::snapshot_records(&disk, dir()).unwrap()[known..], [snapshot(4, 1)]);
    let after = disk.snapshot_after_crash(0);
    assert_eq!(crate::snapshot_records(&after, dir()).unwrap()[known..], [snapshot(4, 1)]);
}

#[test]
fn a_log_is_locked_against_a_second_process() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    fill(&mut wal, 1, 10, 1000);
    assert!(matches!(open(&disk, &beginning()).unwrap_err(), Error::Locked(_)));
    crate::read(&disk, dir(), &beginning()).unwrap();
    drop(wal);
    open(&disk, &beginning()).unwrap();
}

#[test]
fn released_segments_are_purged_oldest_first() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    fill(&mut wal, 1, 40, 500);
    let starts: Vec<u64> = wal.segments().map(|name| name.index).collect();
    assert_eq!(starts, [0, 9, 17, 25, 33, 41]);
    assert_eq!(crate::purge(&disk, dir(), 2, 1000).unwrap(), [""; 0], "all are locked");

    wal.release_to(22);
    assert_eq!(wal.segments().map(|name| name.index).collect::<Vec<_>>(), [17, 25, 33, 41]);
    assert_eq!(crate::purge(&disk, dir(), 0, 1000).unwrap(), [""; 0], "0 keeps all");
    assert_eq!(crate::purge(&disk, dir(), 5, 1000).unwrap(), ["0000000000000000-0000000000000000.wal"]);
    assert_eq!(crate::purge(&disk, dir(), 1, 1000).unwrap(), ["0000000000000001-0000000000000009.wal"]);
    wal.release_to(1000);
    assert_eq!(wal.segments().map(|name| name.index).collect::<Vec<_>>(), [41]);
    assert_eq!(crate::purge(&disk, dir(), 1, 1000).unwrap().len(), 3);
    fill(&mut wal, 41, 43, 10);
    drop(wal);
    let (_, replay) = open(&disk, &snapshot(41, 1)).unwrap();
    assert_eq!(indexes(&replay), [42, 43]);
    assert!(matches!(open(&disk, &snapshot(20, 1)).unwrap_err(), Error::NoSegment { index: 20, .. }));
}

#[test]
fn a_missing_segment_is_named() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    fill(&mut wal, 1, 20, 500);
    drop(wal);
    disk.remove_file(&dir().join("0000000000000001-0000000000000009.wal")).unwrap();
    let error = open(&disk, &beginning()).unwrap_err();
    assert!(error.to_string().starts_with("wal: segment 0000000000000001 is missing"), "{error}");
    assert_eq!(crate::verify(&disk, dir()).unwrap().problems.len(), 2, "the gap, and the broken chain");
    assert!(matches!(crate::verify(&MemDisk::new(), dir()), Err(Error::NotFound(_))));
    assert!(matches!(open(&MemDisk::new(), &beginning()), Err(Error::NotFound(_))));
}

/// A lack of room for the next segment is reported when it begins to matter, and not before.
#[test]
fn no_room_for_the_next_segment_is_reported_when_little_is_left() {
    let disk = MemDisk::new();
    let options = Options { segment_bytes: 64 << 10, sync: true };
    let mut wal = Wal::create_with(&handle(&disk), dir(), METADATA, options).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    let mut index = 1;
    let left = loop {
        match wal.prepare_next().map(PrepareJob::run) {
            Some(Err(Error::NoSpace(_))) => break (64 << 10) - wal.offset(),
            None | Some(Ok(())) => fill(&mut wal, index, index, 500),
            Some(Err(error)) => panic!("{error}"),
        }
        index += 1;
    };
    // An eighth of the segment, and room for four more writes.
    assert!((9 << 10..11 << 10).contains(&left), "{left} bytes left");
    // The disk has room for the current segment to grow, but not for a whole new one.
    disk.set_capacity(Some(disk.used_bytes() + (32 << 10)));
    fill(&mut wal, index, index + 3, 500);
    wal.prepare_next().unwrap().run().unwrap();
    assert_eq!(wal.segments().count(), 1);
}

/// Regression: a few large writes in a row filled the log before the alarm was raised. Then neither the alarm
/// nor a deletion found room.
#[test]
fn after_large_writes_a_lack_of_room_is_reported_while_more_of_them_fit() {
    let disk = MemDisk::new();
    let options = Options { segment_bytes: 256 << 10, sync: true };
    let mut wal = Wal::create_with(&handle(&disk), dir(), METADATA, options).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    let mut index = 1;
    while !matches!(wal.prepare_next().map(PrepareJob::run), Some(Err(Error::NoSpace(_)))) {
        fill(&mut wal, index, index + 2, 10_000);
        index += 3;
    }
    fill(&mut wal, index, index + 8, 10_000);
    let left = options.segment_bytes - wal.offset();
    assert!(left >= 16 << 10, "{left} bytes are left for deletions");
}

/// Regression: with a disk of its own for the log, the alarm was taken back a second after it had been raised,
/// because the disk of the database had room.
#[test]
fn a_job_knows_whether_the_lack_that_it_reported_lasts() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    disk.set_capacity(Some(disk.used_bytes()));
    fill(&mut wal, 1, 6, 500);
    let mut job = wal.prepare_next().unwrap();
    let error = loop {
        match job.step() {
            Ok(is_more) => assert!(is_more, "no lack of room is reported"),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, Error::NoSpace(_)), "{error}");
    assert!(job.is_short().unwrap());
    disk.set_capacity(None);
    assert!(!job.is_short().unwrap());
}

/// Regression: the room of a segment that was given up counted as used while it was still open. So an alarm was
/// raised for want of room that was free a moment later, or for as long as the job went on.
#[test]
fn the_room_of_a_next_segment_that_is_given_up_counts_as_free() {
    let disk = MemDisk::new();
    let options = Options { segment_bytes: 1 << 20, sync: true };
    let mut wal = Wal::create_with(&handle(&disk), dir(), METADATA, options).unwrap();
    fill(&mut wal, 1, 9, 100_000);
    disk.set_capacity(Some(disk.used_bytes() + options.segment_bytes));
    let mut job = wal.prepare_next().unwrap();
    // The rest of this segment, then the first part of the next one.
    assert!(job.step().unwrap() && job.step().unwrap());
    disk.fail_after(1, ErrorKind::StorageFull);
    assert!(job.step().unwrap());
    assert!(!job.is_short().unwrap());
}

#[test]
fn a_write_finds_the_room_that_was_reserved_for_it() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    let large = [encoded(&entry(1, 1, &[1; 100_000]))];
    disk.set_capacity(Some(disk.used_bytes()));
    assert!(matches!(wal.reserve(&large), Err(Error::NoSpace(_))));
    disk.set_capacity(None);
    wal.reserve(&large).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    wal.append(&large, Some(&state(1, 1, 0)), true).unwrap();
    assert_eq!(wal.last_index(), 1);
}

/// Some file systems need more room even for a write to a reserved range. The next segment is then given up,
/// and the log goes on without it.
#[test]
fn a_next_segment_whose_reserved_room_is_refused_is_given_up() {
    let mut given_up = 0;
    for nth in 1.. {
        let disk = MemDisk::new();
        let mut wal = create(&disk);
        let before = disk.used_bytes();
        disk.fail_after(nth, ErrorKind::StorageFull);
        let done = wal.prepare_next().unwrap().run();
        if !disk.clear_fault() {
            done.unwrap();
            break;
        }
        match done {
            Ok(()) => {
                assert_eq!(disk.used_bytes(), before, "operation {nth}");
                given_up += 1;
                fill(&mut wal, 1, 20, 500);
            }
            Err(Error::Disk(error)) => {
                assert!(error.is_no_space());
                assert!(error.path.ends_with("0.tmp") || error.path.ends_with("1.tmp"));
            }
            Err(error) => panic!("{error}"),
        }
        drop(wal);
        open(&disk, &beginning()).unwrap();
    }
    assert!(given_up >= 3, "created, reserved, written: {given_up}");
}

#[test]
fn a_full_disk_is_reported_and_the_log_stays_usable() {
    let disk = MemDisk::new();
    disk.set_capacity(Some(3 * 4096));
    let mut wal = create(&disk);
    wal.prepare_next().unwrap().run().unwrap();
    fill(&mut wal, 1, 7, 500);
    disk.set_capacity(Some(2 * 4096));
    fill(&mut wal, 8, 8, 500);
    assert_eq!(wal.segments().count(), 2, "no room to grow, so the prepared segment is taken early");
    disk.set_capacity(Some(2 * 4096 + (64 << 10)));
    // The second segment has room to grow, but there is none for a third one.
    let mut index = 9;
    let error = loop {
        let one = [encoded(&entry(index, 1, &[index as u8; 500]))];
        match wal.append(&one, Some(&state(1, 1, index - 1)), true) {
            Ok(()) => index += 1,
            Err(error) => break error,
        }
        assert!(index < 1000, "the disk is full some day");
    };
    assert!(matches!(error, Error::NoSpace(_)), "{error}");
    assert!(error.is_no_space());
    assert_eq!(wal.last_index(), index - 1, "nothing was written");
    let before = wal.offset();
    let large = entry(index, 1, &vec![1; 100_000]);
    assert!(matches!(wal.append(&[encoded(&large)], None, true), Err(Error::NoSpace(_))));
    assert_eq!(wal.offset(), before);
    assert!(
        matches!(wal.prepare_next().unwrap().run(), Err(Error::NoSpace(_))),
        "so that an alarm can be raised"
    );

    assert!(wal.prepare_next().is_none(), "not at every append");
    disk.set_capacity(None);
    fill(&mut wal, index, index + 20, 500);
    assert!(wal.prepare_next().is_some(), "a new segment is a new attempt");
    drop(wal);
    let (_, replay) = open(&disk, &beginning()).unwrap();
    assert_eq!(indexes(&replay), (1..=index + 20).collect::<Vec<_>>());
    assert_eq!(crate::verify(&disk, dir()).unwrap().problems, []);
}

/// `rsync -S` and `tar -S` leave holes where a segment has zeros.
#[test]
fn a_segment_with_holes_is_reserved_again_or_reported_as_full() {
    let options = Options { segment_bytes: 256 << 10, sync: true };
    let start = |disk: &MemDisk| Wal::open_with(&handle(disk), dir(), &beginning(), options).unwrap().0;
    let disk = MemDisk::new();
    let mut wal = Wal::create_with(&handle(&disk), dir(), METADATA, options).unwrap();
    fill(&mut wal, 1, 10, 500);
    let (path, end) = (dir().join(&names(&disk)[0]), wal.offset());
    drop(wal);
    let file = disk.open(&path, OpenMode::ReadWrite, 0).unwrap();
    file.set_len(end).unwrap();
    file.set_len(options.segment_bytes).unwrap();
    drop(file);
    assert!(disk.used_bytes() < 16 << 10, "the rest is a hole");

    let full = disk.snapshot_after_kill();
    full.set_capacity(Some(full.used_bytes()));
    let large = [encoded(&entry(11, 1, &[1; 10_000]))];
    assert!(matches!(start(&full).append(&large, None, true), Err(Error::NoSpace(_))));

    let mut wal = start(&disk);
    assert_eq!(disk.used_bytes(), options.segment_bytes);
    disk.set_capacity(Some(disk.used_bytes()));
    fill(&mut wal, 11, 400, 500);
}

#[test]
fn after_a_failed_write_or_sync_every_call_fails() {
    for operation in 1..=2 {
        let disk = MemDisk::new();
        let mut wal = create(&disk);
        fill(&mut wal, 1, 1, 10);
        disk.fail_after(operation, ErrorKind::Other);
        assert!(wal.append(&[encoded(&entry(2, 1, b"x"))], None, true).is_err());
        assert!(disk.clear_fault());
        let error = wal.append(&[encoded(&entry(2, 1, b"x"))], None, true).unwrap_err();
        assert!(matches!(error, Error::Failed));
        assert!(matches!(wal.sync(), Err(Error::Failed)));
        assert!(matches!(wal.save_snapshot(&snapshot(1, 1)), Err(Error::Failed)));
        assert!(wal.prepare_next().is_none());
    }
}

#[test]
fn a_disk_error_in_the_prepare_job_stops_the_log() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    let mut job = wal.prepare_next().unwrap();
    disk.fail_after(1, ErrorKind::Other);
    assert!(job.step().is_err());
    assert!(matches!(wal.append(&[], Some(&state(1, 1, 0)), true), Err(Error::Failed)));

    // An error in the next segment does not stop the log: the segment is created again.
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    for operation in 3.. {
        let job = wal.prepare_next().expect("the next segment is not ready");
        disk.fail_after(operation, ErrorKind::Other);
        let done = job.run();
        let struck = disk.clear_fault();
        assert_eq!(done.is_err(), struck);
        if !struck {
            break;
        }
        if matches!(wal.append(&[], Some(&state(1, 1, 0)), true), Err(Error::Failed)) {
            wal = open(&disk.snapshot_after_kill(), &beginning()).unwrap().0;
        }
    }
}

/// Regression: the job and the log had one open file in common, and the kernel reports a failed write once to each.
/// If the job received the report, a sync of the log succeeded until the job had marked the log as failed.
#[test]
fn a_sync_fails_even_if_the_prepare_job_has_heard_of_the_error_first() {
    let disk = MemDisk::new();
    drop(create(&disk));
    let reopened = open(&disk, &beginning()).unwrap().0;
    let (disk_of_new, disk_of_next) = (MemDisk::new(), MemDisk::new());
    let mut in_next_segment = create(&disk_of_next);
    fill(&mut in_next_segment, 1, 9, 450);
    assert_eq!(in_next_segment.segments().count(), 2);
    for (disk, wal) in
        [(disk, reopened), (disk_of_new.clone(), create(&disk_of_new)), (disk_of_next, in_next_segment)]
    {
        // The first step writes zeros, and then waits until the device has them.
        disk.fail_after(2, ErrorKind::Other);
        assert!(wal.prepare_next().unwrap().step().is_err());
        assert!(wal.segments.last().unwrap().file.sync_data().is_err());
    }
}

/// Regression: the job received the error of a failed write while the log was syncing. That sync reported
/// success, and the batch counted as durable.
#[test]
fn a_sync_fails_if_the_prepare_job_hears_of_an_error_meanwhile() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    let mut job = wal.prepare_next().unwrap();
    wal.write(&[encoded(&entry(1, 1, b"x"))], None).unwrap();
    let device = disk.clone();
    disk.during_sync(move || {
        device.fail_after(1, ErrorKind::Other);
        assert!(job.step().is_err());
    });
    assert!(matches!(wal.sync(), Err(Error::Failed)));
}

#[test]
#[should_panic(expected = "entry 7 after 3 would leave a gap")]
fn a_gap_is_never_written() {
    let mut wal = create(&MemDisk::new());
    fill(&mut wal, 1, 3, 10);
    let _ = wal.append(&[encoded(&entry(7, 1, b""))], None, true);
}

#[test]
fn opening_a_log_syncs_what_it_returns() {
    let disk = MemDisk::new();
    let mut wal = create(&disk);
    wal.write(&[encoded(&entry(1, 1, b"in the page cache"))], None).unwrap();
    drop(wal);
    let (_, replay) = open(&disk, &beginning()).unwrap();
    assert_eq!(indexes(&replay), [1]);
    let (_, replay) = open(&disk.snapshot_after_crash(0), &beginning()).unwrap();
    assert_eq!(indexes(&replay), [1], "raft was told of it, so it must stay");
}
