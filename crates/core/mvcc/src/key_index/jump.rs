//! Shortcuts along a version chain, with which finding a version takes logarithmic time.
//!
//! Besides its link, a record can have one jump to an older record of its key. The lengths form a skew-binary number, as in
//! E. W. Myers, "An applicative random-access stack" (1983): a jump of rank r passes 2^r - 1 records.
//!
//! Compaction does not update jumps, so a target may have been freed or used again. Revisions show that:
//! - a jump is set only to a record that has not been used again. If that happens later, the target gets a later revision
//!   than the record that jumps to it;
//! - a freed record keeps its revision until then, and a reader jumps only to records after the last compaction. A view
//!   knows of every compaction that began before it was made, and later ones free nothing while it lives.

use super::slab::{NONE, Record, Slab};
use crate::Revision;

/// The most that a record can store. Such a jump passes two billion records.
const RANK_MAX: u8 = 31;
/// Setting a jump reads old records, which misses the CPU cache. Most keys never have enough versions to need one.
const FIRST_VERSION_WITH_JUMP: i64 = 16;

/// The shortcut of a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Jump {
    /// 0 for a record without a jump.
    pub(super) rank: u8,
    /// Whether the target's jump has the same rank, so that the next record joins the two. Otherwise it need not read them.
    pub(super) is_paired: bool,
    /// [`NONE`] if a compaction has removed it.
    pub(super) target: u32,
}

impl Jump {
    const ABSENT: Jump = Jump { rank: 0, is_paired: false, target: NONE };

    /// The jump of a new record. Only the writer may call this.
    pub(super) fn of(slab: &Slab, record: &Record) -> Jump {
        let previous = record.previous;
        if previous == NONE {
            return Jump::ABSENT;
        }
        let rank = slab.rank(previous);
        // A deletion resets the version, so jumps also begin with the first one.
        if rank == 0 && (2..FIRST_VERSION_WITH_JUMP).contains(&record.version) {
            return Jump::ABSENT;
        }
        let target_of = |record: u32| {
            let target = slab.jump_target(record);
            (target != NONE && slab.revision(target) < slab.revision(record)).then_some(target)
        };
        let Some(middle) = slab.is_paired(previous).then(|| target_of(previous)).flatten() else {
            return Jump { rank: 1, is_paired: rank == 1, target: previous };
        };
        let (rank, target) = (rank + 1, target_of(middle));
        let is_paired = rank < RANK_MAX && target.is_some_and(|target| slab.rank(target) == rank);
        Jump { rank, is_paired, target: target.unwrap_or(NONE) }
    }
}

impl Slab {
    /// The oldest record of a chain that is after `at`, and the record behind it. `head` must be after `at`.
    pub(super) fn boundary(&self, head: u32, at: Revision) -> (u32, u32) {
        let mut record = head;
        loop {
            let next = self.step_towards(record, at);
            if next == NONE || !self.is_after(next, at) {
                return (record, next);
            }
            record = next;
        }
    }

    /// The target of the record's jump if that is after `at`, and otherwise the record behind it.
    pub(super) fn step_towards(&self, record: u32, at: Revision) -> u32 {
        let target = self.jump_target(record);
        let floor = at.main.max(self.compacted());
        // The target's revision is read once, because the writer may be filling that record.
        let may_jump = target != NONE && (floor + 1..self.main(record)).contains(&self.main(target));
        if may_jump { target } else { self.previous(record) }
    }
}
