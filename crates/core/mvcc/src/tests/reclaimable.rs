//! The survey of reclaimable history, compared with what compactions remove.

use super::Member;
use crate::{Revision, Survey};

/// Overwrites, a deletion, a key that is created again, and keys that never change. Part of it is only in memory.
fn member() -> Member {
    let mut member = Member::fresh();
    for round in 0..30 {
        member.put(&format!("stable{round}"), "value");
        member.put(&format!("hot{}", round % 3), &"x".repeat(100 + round));
        if round % 7 == 6 {
            member.delete("hot1");
        }
        if round == 20 {
            member.flush();
        }
    }
    member
}

fn stored_bytes(member: &Member) -> u64 {
    let mut bytes = 0;
    let mut add = |stored: crate::records::Stored<'_>| {
        bytes += 33 + stored.value.len() as u64;
        true
    };
    member.store.records().walk(Revision::default(), &mut add).unwrap();
    bytes
}

fn survey(member: &Member, wanted: u64, last_revision: i64) -> Survey {
    let mut survey = Survey::new(wanted, last_revision);
    while !survey.is_complete() {
        member.store.view().survey(&mut survey, 200).unwrap();
    }
    survey
}

fn freed_by_compaction(mut member: Member, revision: i64) -> u64 {
    let before = stored_bytes(&member);
    member.compact(revision);
    member.flush();
    before - stored_bytes(&member)
}

#[test]
fn the_survey_finds_the_earliest_compaction_that_frees_enough() {
    let compacted = || {
        let mut member = member();
        member.compact(16);
        member.flush();
        member
    };
    for start in [&member as &dyn Fn() -> Member, &compacted] {
        for wanted in [1, 500, 2_000] {
            let found = survey(&start(), wanted, i64::MAX).at_least(wanted).unwrap();
            assert_eq!(freed_by_compaction(start(), found.revision), found.bytes);
            assert!(found.bytes >= wanted);
            let earlier = found.revision - 1;
            assert!(earlier == 16 || freed_by_compaction(start(), earlier) < wanted, "{found:?}");
        }
    }
}

#[test]
fn the_survey_stops_at_its_last_revision() {
    let found = survey(&member(), u64::MAX, 40).most().unwrap();
    assert!(found.revision <= 40);
    assert_eq!(freed_by_compaction(member(), 40), found.bytes);

    let (member, mut counting) = (member(), Survey::new(u64::MAX, 40).counting_all());
    while !counting.is_complete() {
        member.store.view().survey(&mut counting, 200).unwrap();
    }
    assert_eq!((counting.most(), counting.total_bytes()), (Some(found), Some(stored_bytes(&member))));
}

#[test]
fn keys_that_were_written_once_have_no_reclaimable_history() {
    let mut member = Member::fresh();
    (0..20).for_each(|key| _ = member.put(&format!("k{key}"), "value"));
    assert_eq!(survey(&member, 1, i64::MAX).most(), None);
}
