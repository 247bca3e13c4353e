//! The decisions about defragmentation and the alarm. The simulator checks compaction against its model.

use disk::mem::MemDisk;
use disk::{Disk, OpenMode};

use super::alarm::OwnAlarm;
use super::defrag::{Conditions, Defrag};
use super::record::{AlarmSpan, Shortage};
use super::{AlarmRecord, DefragError, Usage};
use crate::Config;
use crate::apply::alarm::AlarmAction::{Activate, Deactivate};
use crate::apply::alarm::Proposer::{Api, Disk as FullDisk, Quota};
use crate::apply::alarm::{AlarmAction, AlarmEvent, Origin, Proposer};
use crate::now::SECOND;

const MIB: u64 = 1 << 20;
const ID: u64 = 7;

/// Sizes in MiB, under a quota of 1,000 MiB.
fn usage(total: u64, in_use: u64) -> Usage {
    Usage { total: total * MIB, in_use: in_use * MIB, quota: Some(1_000 * MIB) }
}

fn quiet(usage: Usage) -> Conditions {
    Conditions { usage, has_alarm: false, is_compacting: false }
}

/// The second, up to `limit`, at which a run is due.
fn due_at(defrag: &mut Defrag, from: u64, limit: u64, conditions: Conditions) -> Option<u64> {
    (from..=limit).find(|second| defrag.is_due(second * SECOND, conditions))
}

#[test]
fn defragmentation_is_due_when_it_pays_and_at_once_near_the_quota() {
    for (conditions, expected) in [
        (quiet(usage(90, 1)), None),
        (quiet(usage(700, 400)), None),
        (quiet(usage(700, 380)), Some(5)),
        (quiet(Usage { quota: None, ..usage(700, 380) }), Some(5)),
        (quiet(usage(810, 700)), Some(5)),
        (quiet(usage(950, 890)), Some(0)),
        (quiet(usage(999, 970)), None),
        (quiet(usage(870, 840)), None),
        (Conditions { has_alarm: true, ..quiet(usage(870, 840)) }, Some(0)),
        (Conditions { is_compacting: true, ..quiet(usage(950, 100)) }, Some(5)),
        (Conditions { is_compacting: true, ..quiet(usage(700, 100)) }, None),
    ] {
        assert_eq!(due_at(&mut Defrag::default(), 0, 60, conditions), expected, "{conditions:?}");
    }
}

#[test]
fn only_an_urgent_run_follows_another_at_once() {
    let mut defrag = Defrag::default();
    defrag.begin(quiet(usage(700, 100)), u64::MAX).unwrap();
    assert!(!defrag.is_due(0, quiet(usage(950, 100))), "one is running");
    defrag.finished(0, usage(100, 100));
    assert_eq!(due_at(&mut defrag, 0, 1_000, quiet(usage(950, 100))), Some(0));
    assert_eq!(due_at(&mut defrag, 0, 1_000, quiet(usage(700, 100))), Some(600));
}

#[test]
fn runs_that_release_nothing_become_rare_until_more_is_free() {
    let (mut defrag, stuck) = (Defrag::default(), usage(950, 850));
    let (mut runs, mut now) = (0, 0);
    while let Some(second) = due_at(&mut defrag, now, 3_600, quiet(stuck)) {
        defrag.begin(quiet(stuck), u64::MAX).unwrap();
        defrag.finished(second * SECOND, stuck);
        (runs, now) = (runs + 1, second);
    }
    assert_eq!(runs, 11);
    assert!(defrag.is_due(3_600 * SECOND, quiet(usage(950, 700))));
}

#[test]
fn during_an_alarm_a_futile_run_is_followed_at_once_by_one_without_a_size_limit() {
    let (mut defrag, stuck) = (Defrag::default(), usage(1_000, 500));
    let alarmed = Conditions { has_alarm: true, ..quiet(stuck) };
    assert!(defrag.begin(alarmed, u64::MAX).unwrap() < stuck.quota.unwrap());
    defrag.finished(0, stuck);
    assert!(!defrag.is_due(0, quiet(stuck)) && defrag.is_due(0, alarmed));
    assert_eq!(defrag.begin(alarmed, u64::MAX), Ok(u64::MAX));
    defrag.finished(0, stuck);
    assert!(!defrag.is_due(0, alarmed), "it is not repeated without a delay");
}

#[test]
fn earlier_futile_runs_do_not_delay_the_end_of_an_alarm() {
    let alarmed = |usage| Conditions { has_alarm: true, ..quiet(usage) };
    // The earlier runs have a size limit in the first case, and none in the second.
    for stuck in [usage(1_500, 950), usage(1_500, 800)] {
        let mut defrag = Defrag::default();
        for _ in 0..10 {
            defrag.begin(alarmed(stuck), u64::MAX).unwrap();
            defrag.finished(0, stuck);
        }
        assert_eq!(due_at(&mut defrag, 0, 500, alarmed(stuck)), None);

        let (compacted, partly_released) = (usage(1_500, 500), usage(1_200, 500));
        assert!(defrag.is_due(0, alarmed(compacted)));
        defrag.begin(alarmed(compacted), u64::MAX).unwrap();
        defrag.finished(0, partly_released);
        assert_eq!(due_at(&mut defrag, 0, 3_600, alarmed(partly_released)), Some(2));
    }
}

#[test]
fn without_disk_space_for_a_copy_nothing_begins_and_attempts_back_off() {
    let (mut defrag, full) = (Defrag::default(), usage(950, 500));
    let refused = defrag.begin(quiet(full), 500 * MIB);
    assert_eq!(refused, Err(DefragError::DiskSpace { free: 500 * MIB, needed: 516 * MIB }));
    let delays: Vec<u64> = (0..11).map(|_| defrag.failed(0) / SECOND).collect();
    assert_eq!(delays, [2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600]);
    assert_eq!(due_at(&mut defrag, 0, 1_000, quiet(usage(950, 1))), Some(600));
}

/// The state after these requests at indexes 1, 2, ... A member's own requests have seen index 1.
fn after(requests: &[(AlarmAction, Proposer)]) -> OwnAlarm {
    let mut alarm = OwnAlarm::default();
    for (index, &(action, proposer)) in (1..).zip(requests) {
        alarm.applied(0, AlarmEvent { index, action, origin: Origin { proposer, applied: 1 } });
    }
    alarm
}

#[test]
fn only_an_alarm_that_nobody_else_has_raised_is_cleared() {
    for (requests, is_cleared) in [
        (&[(Activate, Quota)][..], true),
        (&[(Activate, FullDisk), (Activate, Quota)], true),
        (&[(Activate, Api), (Deactivate, Api), (Activate, Quota)], true),
        (&[(Activate, FullDisk)], false),
        (&[(Activate, Api)], false),
        (&[(Activate, Quota), (Activate, Api)], false),
        (&[(Activate, Api), (Activate, Quota)], false),
        (&[(Activate, Quota), (Deactivate, Api)], false),
    ] {
        assert_eq!(after(requests).may_disarm(SECOND, usage(850, 1)), is_cleared, "{requests:?}");
    }
    assert!(!after(&[(Activate, Quota)]).may_disarm(SECOND, usage(851, 1)), "the file is too large");
    assert!(!after(&[(Activate, Quota)]).may_disarm(SECOND - 1, usage(1, 1)), "it was only just raised");
}

#[test]
fn an_operators_alarm_that_was_cleared_by_a_late_request_is_raised_again() {
    let race = [(Activate, Quota), (Activate, Api), (Deactivate, Quota)];
    assert!(after(&race).must_rearm(0));
    for settled in [(Activate, Api), (Deactivate, Api)] {
        assert!(!after(&[&race[..], &[settled]].concat()).must_rearm(0));
    }
    assert!(!after(&[(Activate, Quota), (Deactivate, Quota)]).must_rearm(0));
}

#[test]
fn the_record_is_valid_only_for_its_member_and_the_indexes_that_it_covers() {
    let record =
        AlarmRecord(Vec::from_iter(after(&[(Deactivate, Api), (Activate, Quota)]).quota_span(ID, 9)));
    for (id, applied, is_own) in
        [(ID, 2, true), (ID, 9, true), (ID, 1, false), (ID, 10, false), (8, 9, false)]
    {
        let mut restarted = OwnAlarm::default();
        restarted.reset(true);
        restarted.restore(&record, id, applied);
        assert_eq!(restarted.may_disarm(0, usage(1, 1)), is_own, "member {id} at {applied}");
    }
}

#[test]
fn a_corrupt_or_missing_record_is_ignored() {
    let (disk, config) = (MemDisk::new(), Config { data_dir: "/data".into(), ..Config::default() });
    let record =
        Some(AlarmRecord(vec![AlarmSpan { shortage: Shortage::Quota, member_id: ID, since: 2, until: 9 }]));
    let path = config.member_dir().join("mainstay/quota-alarm");
    for offset in 0..99 {
        AlarmRecord::store(record.clone(), &disk, &config).unwrap();
        assert_eq!(AlarmRecord::load(&disk, &config).unwrap(), record);
        let (file, mut byte) = (disk.open(&path, OpenMode::ReadWrite, 0).unwrap(), [0]);
        file.read_exact_at(&mut byte, offset).unwrap();
        file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
        assert_eq!(AlarmRecord::load(&disk, &config).unwrap(), None, "byte {offset}");
    }
    disk.make_unreadable(&path, 0);
    assert!(AlarmRecord::load(&disk, &config).unwrap_err().is_unreadable());
    AlarmRecord::store(record.clone(), &disk, &config).unwrap();
    AlarmRecord::store(None, &disk, &config).unwrap();
    assert!(disk.metadata(&path).unwrap().is_none());
    assert_eq!(AlarmRecord::load(&disk, &config).unwrap(), None);
}

#[test]
fn the_record_covers_each_disk_alarm_from_its_first_batch() {
    let (disk, config) = (MemDisk::new(), Config { data_dir: "/data".into(), ..Config::default() });
    let mut record = AlarmRecord::default();
    for (members, until) in [(&[ID][..], 5), (&[ID, 8], 7), (&[8], 9)] {
        record = record.advance(None, members.iter().copied(), until);
        AlarmRecord::store(Some(record.clone()), &disk, &config).unwrap();
    }
    let loaded = AlarmRecord::load(&disk, &config).unwrap().unwrap();
    let covered =
        |shortage, id| Vec::from_iter((0..12).filter(|at| loaded.since(shortage, id, *at).is_some()));
    assert_eq!(covered(Shortage::Disk, 8), [7, 8, 9]);
    assert!(covered(Shortage::Disk, ID).is_empty() && covered(Shortage::Quota, 8).is_empty());
}
