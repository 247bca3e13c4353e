//! Repairs of a corrupt database. Copies of one member's disk at different times serve as its peers.

use super::*;
use crate::now::Now;
use crate::repair::archive::Archive;
use crate::repair::decision::{Action, Evidence, decide};
use crate::repair::diagnosis::{Symptom, diagnose};
use crate::repair::{self, Refusal, Repair, Repaired};

fn settings() -> Config {
    Config { snapshot_count: 10, ..named("server") }
}

/// The disk after one more run, in a new term, that puts these keys.
fn after_puts(disk: &MemDisk, keys: std::ops::Range<u32>) -> MemDisk {
    let disk = disk.snapshot_after_kill();
    let mut machine = start(&disk, &settings());
    for key in keys {
        assert!(machine.put(&format!("key{key}"), "value").unwrap());
    }
    machine.commit().unwrap();
    disk.snapshot_after_kill()
}

fn database(disk: &MemDisk) -> Vec<u8> {
    let file = disk.open(&settings().db_path(), OpenMode::Read, 0).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

/// A copy in which both meta pages of the database are overwritten.
fn corrupted(disk: &MemDisk) -> MemDisk {
    let disk = disk.snapshot_after_kill();
    let file = disk.open(&settings().db_path(), OpenMode::ReadWrite, 0).unwrap();
    file.write_all_at(&[0xaa; 8192], 0).unwrap();
    file.sync_all().unwrap();
    disk
}

fn begin(disk: &MemDisk) -> Result<Repair, repair::Error> {
    Repair::begin(&(Arc::new(disk.clone()) as Arc<dyn Disk>), &settings(), &options(), Now::default())
}

fn install(disk: &MemDisk, bytes: &[u8], term: u64) -> Result<Repaired, repair::Error> {
    let mut repair = begin(disk)?;
    let mut received = wal::snap::ReceivedDb::create(disk, &settings().snap_dir())?;
    received.write(bytes)?;
    repair.install(received, repair::Sender { term, origin: 2 }, Now::default())
}

fn open(disk: &MemDisk) -> Result<Recovered, Error> {
    bootstrap(&(Arc::new(disk.snapshot_after_kill()) as Arc<dyn Disk>), &settings(), &options())
}

/// What a member with autopilot does first after its start has failed.
fn action(disk: &MemDisk) -> Action {
    let evidence = diagnose(disk, &settings(), Symptom::StartFailed(&open(disk).unwrap_err())).unwrap();
    decide(&Evidence { may_rejoin: true, ..evidence })
}

fn live_keys(disk: &MemDisk) -> u64 {
    start(disk, &settings()).applier.store().view().live_keys() as u64
}

#[test]
fn a_corrupt_database_is_rebuilt_from_a_complete_wal_and_kept() {
    for keys in [2, 30] {
        let disk = corrupted(&after_puts(&MemDisk::new(), 0..keys));
        let old = database(&disk);
        assert_eq!(action(&disk), Action::Rebuild);
        begin(&disk).unwrap().rebuild(Now::default()).unwrap().unwrap();
        assert_eq!(live_keys(&disk), u64::from(keys));
        assert!(Archive::of(&disk, &settings()).entries().unwrap()[0].bytes >= old.len() as u64);
    }
}

#[test]
fn a_database_that_the_wal_covers_leaves_entries_term_and_vote() {
    let peer = after_puts(&MemDisk::new(), 0..20);
    let own = after_puts(&peer, 20..21);
    let (disk, before) = (corrupted(&own), open(&own).unwrap().start);
    install(&disk, &database(&peer), 2).unwrap();
    let after = open(&disk).unwrap().start;
    assert!(after.applied < before.applied && before.hard_state.vote() != 0);
    assert_eq!((after.entries, after.hard_state), (before.entries, before.hard_state));
    assert_eq!(live_keys(&disk), 21);
}

#[test]
fn a_database_ahead_of_the_wal_becomes_a_snapshot_in_the_senders_term() {
    let own = after_puts(&MemDisk::new(), 0..20);
    let disk = corrupted(&own);
    let index = install(&disk, &database(&after_puts(&own, 20..50)), 7).unwrap().index;
    let after = open(&disk).unwrap().start;
    assert_eq!((after.log_start, after.applied), ((index, 3), index));
    assert_eq!((after.hard_state.term(), after.hard_state.vote()), (7, 0));
    assert_eq!(wal::verify(&disk, &settings().wal_path()).unwrap().problems, []);
    assert_eq!(live_keys(&disk), 50);
}

#[test]
fn an_outdated_foreign_or_incomplete_database_changes_nothing() {
    let old = after_puts(&MemDisk::new(), 0..5);
    let own = after_puts(&old, 5..40);
    let foreign = MemDisk::new();
    let elsewhere = Config { initial_cluster_token: "other".to_owned(), ..settings() };
    start(&foreign, &elsewhere).commit().unwrap();
    let disk = corrupted(&own);
    let before = database(&disk);
    assert!(matches!(install(&disk, &database(&old), 3), Err(repair::Error::Outdated { .. })));
    for invalid in [&database(&foreign)[..], &database(&own)[..9000], &[]] {
        assert!(matches!(install(&disk, invalid, 3), Err(repair::Error::Invalid(_))));
    }
    assert!(database(&disk) == before && Archive::of(&disk, &settings()).entries().unwrap().is_empty());
}

#[test]
fn a_repair_that_is_killed_at_any_step_is_finished_or_repeated() {
    let own = after_puts(&MemDisk::new(), 0..20);
    let peer = database(&after_puts(&own, 20..50));
    for nth in 1.. {
        let disk = corrupted(&own);
        disk.fail_from(nth, io::ErrorKind::Other);
        let is_done = install(&disk, &peer, 3).is_ok();
        disk.clear_fault();
        let disk = disk.snapshot_after_kill();
        match open(&disk) {
            // The database was already moved aside, and the start has rebuilt it from the WAL.
            Ok(recovered) if recovered.start.hard_state.term() == 2 => assert_eq!(live_keys(&disk), 20),
            Ok(_) => assert_eq!(live_keys(&disk), 50, "operation {nth}"),
            Err(error) => {
                assert_eq!(action(&disk), Action::Rebuild, "operation {nth}: {error}");
                install(&disk, &peer, 3).unwrap_or_else(|error| panic!("operation {nth}: {error}"));
                assert_eq!(live_keys(&disk), 50, "operation {nth}");
            }
        }
        if is_done {
            assert!(nth > 20, "only {nth} operations");
            break;
        }
    }
}

#[test]
fn a_member_whose_wal_may_have_lost_records_is_not_repaired() {
    let old = after_puts(&MemDisk::new(), 0..2);
    let own = after_puts(&old, 2..40);
    let survey = wal::survey(&own, &settings().wal_path()).unwrap();
    let with_hole = corrupted(&own);
    let segment = with_hole.open(&survey.last_segment, OpenMode::ReadWrite, 0).unwrap();
    segment.write_all_at(&[0; 512], (survey.end - 600) / 512 * 512).unwrap();
    // This WAL ends cleanly, but before the entries that the database has applied.
    let file = old.open(&settings().db_path(), OpenMode::Truncate, 0).unwrap();
    file.write_all_at(&database(&own), 0).unwrap();
    for disk in [with_hole, old] {
        assert!(matches!(begin(&disk), Err(repair::Error::Refused(Refusal::WalNotIntact))));
    }
}

#[test]
fn a_single_member_has_no_peer_and_few_repairs_per_hour() {
    let mut disk = after_puts(&MemDisk::new(), 0..20);
    assert!(matches!(begin(&disk).unwrap().peers(), Err(repair::Error::Refused(Refusal::NoOtherVoter))));
    for _ in 0..repair::archive::REPAIRS_PER_HOUR {
        disk = corrupted(&disk);
        begin(&disk).unwrap().rebuild(Now::default()).unwrap().unwrap();
    }
    assert!(matches!(begin(&disk), Err(repair::Error::Refused(Refusal::TooManyRepairs))));
}

#[test]
fn a_valid_database_that_does_not_fit_the_wal_is_kept() {
    // Two runs, so that both meta pages describe a state with keys.
    let old = after_puts(&after_puts(&MemDisk::new(), 0..1), 1..2);
    let new = after_puts(&old, 2..40);
    let with_database = |disk: &MemDisk, bytes: &[u8]| {
        let disk = disk.snapshot_after_kill();
        disk.open(&settings().db_path(), OpenMode::Truncate, 0).unwrap().write_all_at(bytes, 0).unwrap();
        action(&disk)
    };
    assert_eq!(with_database(&new, &database(&old)), Action::Refuse(Refusal::Placed));
    let snapshot_file = [database(&new), vec![7; 32]].concat();
    assert_eq!(with_database(&old, &snapshot_file), Action::Refuse(Refusal::Placed));
    assert_eq!(
        with_database(&old, &database(&new)),
        Action::Rejoin(Refusal::WalNotIntact),
        "a truncated WAL"
    );
    let mut without_meta = database(&old);
    without_meta[..4096].fill(0);
    assert_eq!(with_database(&new, &without_meta), Action::Rebuild);
}

#[test]
fn a_member_keeps_its_id_if_a_repair_fails_on_its_own_disk() {
    let own = after_puts(&MemDisk::new(), 0..20);
    for (kind, refusal) in
        [(io::ErrorKind::StorageFull, Refusal::NoSpace), (io::ErrorKind::Other, Refusal::Failed)]
    {
        let disk = corrupted(&own);
        let mut evidence =
            diagnose(&disk, &settings(), Symptom::StartFailed(&open(&disk).unwrap_err())).unwrap();
        let mut repair = begin(&disk).unwrap();
        disk.fail_from(1, kind);
        evidence.add_failure(&repair.rebuild(Now::default()).unwrap_err());
        assert_eq!(decide(&Evidence { may_rejoin: true, ..evidence }), Action::Refuse(refusal));
    }
}

#[test]
fn a_repair_does_not_begin_on_a_wal_that_ends_before_the_newest_snapshot() {
    let disk = corrupted(&after_puts(&MemDisk::new(), 0..5));
    let newer = settings().snap_dir().join(wal::snap::file_name(2, 1000));
    disk.open(&newer, OpenMode::Create, 0o600).unwrap();
    assert!(matches!(begin(&disk), Err(repair::Error::Refused(Refusal::WalNotIntact))));
}
