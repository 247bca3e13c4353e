//! The space that a compaction needs in the file, and the defragmentation after it.

use super::Member;
use crate::{Defragmentation, DefragmentationStep};

const KEYS: usize = 4000;

/// A store in which every tenth key has an old version, which is not compacted yet.
fn with_scattered_history() -> Member {
    let mut member = Member::fresh();
    let value = "v".repeat(1000);
    for key in (0..KEYS).chain((0..KEYS).step_by(10)) {
        member.put(&format!("key-{key}"), &value);
    }
    member.flush();
    member
}

/// One commit rewrote every leaf, and the file grew to twice its size.
#[test]
fn scattered_deletions_are_written_without_making_the_file_much_longer() {
    let mut member = with_scattered_history();
    let before = member.db.sizes().total;
    member.compact(member.store.revision());
    while let Some(batch) = member.store.freeze_pending() {
        batch.commit(&mut member.db, &mut || ()).unwrap();
        member.store.committed(member.db.reader().view());
    }
    assert_eq!(member.file_keys().len(), KEYS);
    assert!(member.db.sizes().total < before + (512 << 10), "{:?}, before {before}", member.db.sizes());
}

fn run_until_not_working(member: &mut Member, defragmentation: &mut Defragmentation) -> DefragmentationStep {
    loop {
        let step = defragmentation.step(&mut member.db).unwrap();
        member.store.moved(member.db.reader().view());
        if step != DefragmentationStep::Working {
            return step;
        }
    }
}

#[test]
fn a_defragmentation_waits_for_the_compaction_and_then_for_its_readers() {
    let mut member = with_scattered_history();
    member.store.schedule_compaction(member.store.revision()).unwrap();
    let mut defragmentation = Defragmentation::new(member.store.revision());
    assert_eq!(run_until_not_working(&mut member, &mut defragmentation), DefragmentationStep::Waiting);
    let reader = member.db.reader().view();
    member.finish_compaction();
    member.flush();
    assert_eq!(run_until_not_working(&mut member, &mut defragmentation), DefragmentationStep::Waiting);
    drop(reader);
    assert_eq!(run_until_not_working(&mut member, &mut defragmentation), DefragmentationStep::Done);
    assert!(!member.db.has_gaps(), "{:?}", member.db.sizes());
}
