//! Starts on a directory that has lost some of its files.

use super::*;

const DB: &str = "/data/member/snap/db";

fn snapshotting() -> Config {
    Config { snapshot_count: 10, ..named("server") }
}

/// The disk of a stopped member with 30 keys and several WAL segments if `value_len` is large.
fn stopped(config: &Config, value_len: usize) -> MemDisk {
    let disk = MemDisk::new();
    let mut machine = start(&disk, config);
    for i in 0..30 {
        assert!(machine.put(&format!("key{i}"), &"v".repeat(value_len)).unwrap());
    }
    machine.commit().unwrap();
    disk.snapshot_after_kill()
}

fn without_database(disk: MemDisk) -> MemDisk {
    disk.remove_file(Path::new(DB)).unwrap();
    disk
}

fn error_of(disk: &MemDisk, config: &Config) -> Error {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let error = bootstrap(&disk, config, &options()).unwrap_err();
    assert!(error.is_data_fault(), "{error}");
    error
}

fn survey(disk: &MemDisk) -> wal::Survey {
    wal::survey(disk, &config().wal_path()).unwrap()
}

#[test]
fn a_lost_database_is_rebuilt_from_the_wal_of_every_release() {
    for release in ["single-3.4.23", "single-3.5.30", "single-3.6.14", "single-3.7.1", "v2wal-3.5.30"] {
        let name = format!("datadir-{release}");
        let state = |machine: &Machine| {
            let store = machine.applier.store();
            let side = [Bucket::Lease, Bucket::Alarm, Bucket::AuthUsers, Bucket::AuthRoles, Bucket::Members]
                .map(|bucket| store.side_iter(bucket).map(|(key, _)| key.clone()).collect::<Vec<_>>());
            let view = store.view();
            (view.revision(), view.hash_kv(0).unwrap().hash, side, machine.report.member_id)
        };
        let disk = unpack(&name);
        let intact = start(&disk, &config());
        // 3.4 hashes a password on each member, with a salt that a replay cannot know.
        let mismatch = crate::bootstrap::baseline::check(&disk, &config()).unwrap();
        assert!(mismatch.is_none() || release == "single-3.4.23", "{name}: {mismatch:?}");
        let rebuilt = start(&without_database(unpack(&name)), &config());
        assert_eq!(state(&rebuilt), state(&intact), "{name}");
        assert!(rebuilt.report.warnings.iter().any(|warning| warning.contains("rebuilt")), "{name}");
    }
}

#[test]
fn an_interrupted_rebuild_starts_over() {
    let lost = without_database(stopped(&snapshotting(), 10));
    for nth in 1.. {
        let disk = lost.snapshot_after_kill();
        disk.fail_from(nth, io::ErrorKind::Other);
        let handle: Arc<dyn Disk> = Arc::new(disk.clone());
        let is_started = bootstrap(&handle, &snapshotting(), &options()).is_ok();
        disk.clear_fault();
        let again = start(&disk.snapshot_after_kill(), &snapshotting());
        assert_eq!(again.applier.store().view().live_keys(), 30, "operation {nth}");
        if is_started {
            assert!(nth > 5, "only {nth} operations");
            break;
        }
    }
}

#[test]
fn a_database_from_a_restore_or_a_leader_is_not_rebuilt() {
    for name in ["datadir-restored-3.5.1", "datadir-restored-bump-3.7.1", "datadir-learner-by-snapshot-3.5.1"]
    {
        let disk = without_database(unpack(name));
        for _attempt in 0..2 {
            let why = error_of(&disk, &config()).to_string();
            assert!(why.starts_with("failed to recover v3 backend from snapshot"), "{name}: {why}");
        }
    }
}

#[test]
fn a_survey_shows_missing_entries_without_loading_the_others() {
    assert!(!survey(&unpack("datadir-learner-by-snapshot-3.5.1")).has_every_entry);
    assert!(survey(&stopped(&snapshotting(), 20_000)).has_every_entry);
}

#[test]
fn a_database_is_not_rebuilt_from_a_wal_that_has_lost_entries() {
    type Damage = fn(&MemDisk, &wal::Survey);
    fn last(disk: &MemDisk, survey: &wal::Survey) -> Box<dyn disk::File> {
        disk.open(&survey.last_segment, OpenMode::ReadWrite, 0).unwrap()
    }
    let damages: [Damage; 5] = [
        |disk, survey| last(disk, survey).set_len(survey.end - 1000).unwrap(),
        |disk, survey| last(disk, survey).set_len(0).unwrap(),
        |disk, survey| last(disk, survey).write_all_at(&[0; 2048], 4096).unwrap(),
        |disk, survey| disk.remove_file(&survey.last_segment).unwrap(),
        |disk, _| disk.remove_file(&config().wal_path().join(format!("{0:016x}-{0:016x}.wal", 0))).unwrap(),
    ];
    for config in [named("server"), snapshotting()] {
        for damage in damages {
            let disk = without_database(stopped(&config, 20_000));
            damage(&disk, &survey(&disk));
            // The first attempt must leave nothing behind that lets the second one succeed.
            error_of(&disk, &config);
            error_of(&disk, &config);
        }
    }
}

#[test]
fn a_member_does_not_start_empty_next_to_old_snapshot_files() {
    let disk = without_database(stopped(&snapshotting(), 10));
    disk.remove_dir_all(&config().wal_path()).unwrap();
    assert!(matches!(error_of(&disk, &snapshotting()), Error::SnapshotWithoutLog { .. }));
}

/// The start took the zeroed sector for a torn write, erased the rest of the segment, and only then failed.
#[test]
fn a_failed_start_keeps_the_entries_after_a_hole_in_the_wal() {
    let disk = stopped(&named("server"), 1000);
    let before = survey(&disk);
    let file = disk.open(&before.last_segment, OpenMode::ReadWrite, 0).unwrap();
    file.write_all_at(&[0; 512], 4096).unwrap();
    let contents = || {
        let mut bytes = vec![0; before.end as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    };
    let damaged = contents();
    assert!(matches!(error_of(&disk, &named("server")), Error::LogBehindDatabase { .. }));
    assert!(contents() == damaged);
}

/// Two clusters with the same flags have the same ids, so one starts with the other's database. After that file was
/// deleted or corrupted, the member rebuilt it from its own WAL, and silently served other keys.
#[test]
fn a_database_that_was_copied_in_is_not_rebuilt() {
    use crate::bootstrap::baseline::{Mismatch, check};

    let config = named("server");
    for (prefix, value_len) in [("other", 10), ("key", 11), ("key", 10)] {
        let (own, other) = (stopped(&config, 10), MemDisk::new());
        let mut machine = start(&other, &config);
        (0..20).for_each(|i| assert!(machine.put(&format!("{prefix}{i}"), &"v".repeat(value_len)).unwrap()));
        machine.commit().unwrap();
        let file = other.open(Path::new(DB), OpenMode::Read, 0).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        // The member has a baseline of its own data, and gets checksums that confirm the copy.
        drop(start(&own, &config));
        for name in ["checksums.0", "checksums.1"] {
            let (path, mut sums) = (config.derived_dir().join(name), Vec::new());
            if let Ok(file) = other.open(&path, OpenMode::Read, 0) {
                sums.resize(file.len().unwrap() as usize, 0);
                file.read_exact_at(&mut sums, 0).unwrap();
            }
            own.open(&path, OpenMode::Truncate, 0o600).unwrap().write_all_at(&sums, 0).unwrap();
        }
        own.open(Path::new(DB), OpenMode::Truncate, 0o600).unwrap().write_all_at(&bytes, 0).unwrap();
        let mut disk = own;
        for _start in 0..2 {
            let mut machine = start(&disk, &config);
            assert!(machine.put("later", "value").unwrap() && machine.get(&format!("{prefix}0")).is_some());
            machine.commit().unwrap();
            disk = disk.snapshot_after_kill();
        }
        let found = check(&disk, &config).unwrap();
        assert_eq!(matches!(found, Some(Mismatch::History { .. })), prefix == "other", "{found:?}");
        assert_eq!(matches!(found, Some(Mismatch::Values { .. })), value_len == 11);

        let corrupt = disk.snapshot_after_kill();
        corrupt.open(Path::new(DB), OpenMode::ReadWrite, 0).unwrap().write_all_at(&[0xaa; 8192], 0).unwrap();
        let (corrupt, now): (Arc<dyn Disk>, _) = (Arc::new(corrupt), crate::Now::default());
        let rebuilt = crate::repair::Repair::begin(&corrupt, &config, &options(), now).unwrap().rebuild(now);
        assert_eq!(rebuilt.unwrap().is_some(), found.is_none());
        let deleted = without_database(disk);
        if found.is_none() {
            assert_eq!(start(&deleted, &config).applier.store().view().live_keys(), 31);
        } else {
            assert!(matches!(error_of(&deleted, &config), Error::DatabaseMissing(_)));
        }
    }
}

#[test]
fn a_corrupt_segment_before_the_newest_snapshot_stops_a_rebuild_but_no_start() {
    let config = snapshotting();
    let disk = stopped(&config, 20_000);
    let rebuilt = start(&without_database(disk.snapshot_after_kill()), &config);
    assert!(rebuilt.report.has_skipped_segments && rebuilt.report.is_rebuilt);

    let first = config.wal_path().join(format!("{0:016x}-{0:016x}.wal", 0));
    disk.open(&first, OpenMode::ReadWrite, 0).unwrap().write_all_at(b"corrupt", 10_000).unwrap();
    assert!(wal::survey(&disk, &config.wal_path()).unwrap_err().is_data_fault());
    error_of(&without_database(disk.snapshot_after_kill()), &config);
    assert_eq!(start(&disk.snapshot_after_kill(), &config).applier.store().view().live_keys(), 30);

    // A crash can leave a `.snap` file without its record. The WAL must then be searched for an older snapshot.
    let unrecorded = stopped(&config, 20_000);
    let stray = config.snap_dir().join(wal::snap::file_name(2, survey(&unrecorded).highest_index));
    unrecorded.open(&stray, OpenMode::Truncate, 0o600).unwrap();
    let report = start(&unrecorded, &config).report;
    assert!(!report.has_skipped_segments && report.snapshot_index > 0, "{report:?}");
}

#[test]
fn a_new_member_discards_the_baseline_of_its_predecessor() {
    let config = named("server");
    let disk = stopped(&config, 10);
    drop(start(&disk, &config));
    [config.wal_path(), config.snap_dir()].iter().for_each(|dir| disk.remove_dir_all(dir).unwrap());
    assert!(start(&disk, &config).put("new", "value").unwrap());
    let rebuilt = start(&without_database(disk.snapshot_after_kill()), &config);
    assert_eq!(rebuilt.get("new").as_deref(), Some("value"));
}

#[test]
fn a_baseline_that_cannot_be_written_is_left_to_the_process() {
    let config = named("server");
    let (disk, blocked) = (stopped(&config, 10), config.derived_dir().join("baseline.tmp"));
    disk::create_dir_durable(&disk, &blocked, DIR_MODE).unwrap();
    let baseline = start(&disk, &config).report.unwritten_baseline.unwrap();
    disk.remove_dir_all(&blocked).unwrap();
    baseline.store(&disk, &config).unwrap();
    assert!(disk.metadata(&config.derived_dir().join("baseline")).unwrap().is_some());
}
