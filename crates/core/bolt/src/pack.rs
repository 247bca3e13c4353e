//! The last part of the defragmentation of a small file.
//!
//! The rounds in `moves.rs` estimate how many free pages a move needs, and leave a margin. In a file of a few leaves,
//! that margin can be all of the free space. There it is cheap to build several commits without writing them, and to
//! choose the one that leaves the shortest file. None of them makes the file longer, so none can exceed a quota.

use std::cmp::Reverse;
use std::ops::Range;

use crate::alloc::FreePages;
use crate::batch::Batch;
use crate::db::Db;
use crate::error::Result;

/// Files with more live pages are not packed. It covers five of the largest values that etcd accepts by default.
const LIVE_PAGES_MAX: u64 = 2048;
/// Gaps at the front of the file that one step tries to close.
const GAPS_MAX: usize = 8;

/// How well a file is packed; less is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Layout {
    /// The page after the last one in use.
    end: u64,
    /// The sum of the free pages' numbers. As they move towards the end, they merge into runs for long leaves.
    free_position: Reverse<u64>,
}

impl Layout {
    fn of(free: &FreePages, high_water: u64) -> Layout {
        let end = high_water - free.trailing(high_water);
        Layout { end, free_position: Reverse((0..end).filter(|page| free.is_free(*page)).sum()) }
    }
}

impl Db {
    /// Whether the file is small, and has more unused pages than the next commit will need anyway.
    pub(crate) fn is_worth_packing(&self) -> bool {
        let live = self.live_pages();
        live <= LIVE_PAGES_MAX && self.state.meta.high_water > live + live / 16 + 2
    }

    /// The batch that improves the layout most, if any does.
    pub(crate) fn best_packing(&self) -> Result<Option<Batch>> {
        let high_water = self.state.meta.high_water;
        let (mut best, mut layout) = (None, Layout::of(&self.free, high_water));
        for pages in self.packing_candidates() {
            let batch = self.rewrite_of(pages)?;
            let mut trial = self.build_only(&batch)?;
            if trial.high_water > high_water {
                continue;
            }
            trial.freed.iter().for_each(|extent| trial.free.release(*extent));
            let after = Layout::of(&trial.free, high_water);
            if after < layout {
                (best, layout) = (Some(batch), after);
            }
        }
        Ok(best)
    }

    /// Ever longer ends of the file, and the single leaves that follow its first gaps.
    fn packing_candidates(&self) -> impl Iterator<Item = Range<u64>> {
        let end = self.state.meta.high_water;
        let starts = (0..=end.ilog2()).map(move |power| end - (1 << power)).chain([self.live_pages(), 0]);
        let after_gaps = (1..end).filter(|page| self.free.is_free(page - 1) && !self.free.is_free(*page));
        starts.map(move |start| start..end).chain(after_gaps.take(GAPS_MAX).map(|page| page..page + 1))
    }
}

#[cfg(test)]
mod tests {
    use disk::mem::MemDisk;
    use rand::Rng;

    use crate::tests::support::{check, dump, open, puts, revision_key, rng, small};
    use crate::{Batch, Op, Options, SyncMode};

    /// After a compaction and a defragmentation, a file of 13 pages had its old size, and writes still exceeded the quota.
    #[test]
    fn a_file_of_few_leaves_shrinks() {
        for seed in property::seeds(0..200) {
            let mut rng = rng(seed);
            let sync = if seed % 2 == 0 { SyncMode::Full } else { SyncMode::Lazy };
            let mut db = open(&MemDisk::new(), &Options { sync, ..small() }).unwrap();
            let value = vec![1; [1500, 4096, 4096, 20_000, 200_000][rng.random_range(0..5)]];
            let last = rng.random_range(2..9);
            let mut compaction = Batch::default();
            for revision in 0..=last {
                let key = revision_key(revision, 0);
                db.commit(&puts(b"key", &[(&key, if revision == 0 { b"small" } else { &value })])).unwrap();
                if revision == 0 || rng.random_bool(0.5) {
                    db.commit(&puts(b"meta", &[(b"index", &key)])).unwrap();
                }
                if (1..last).contains(&revision) {
                    compaction.bucket(b"key").changes.push((key.into(), Op::Delete));
                }
            }
            db.commit(&compaction).unwrap();
            let (content, before) = (dump(&db.reader().view()), db.sizes());
            // With this limit, the file may not grow even for a moment.
            while !db.defragment_step_below(0).unwrap().done {
                assert!(db.sizes().total <= before.total, "seed {seed}");
            }
            check(&db, "packed");
            assert!(dump(&db.reader().view()) == content);
            let after = db.sizes();
            assert!(
                after.total <= after.live + after.live / 16 + 4 * 4096,
                "seed {seed}: {before:?} to {after:?}"
            );
        }
    }
}
