//! Finds neighbouring leaves that fit into fewer pages, so that a defragmentation can write them anew.
//!
//! A leaf that deletions leave half empty is joined to its neighbour only once next to nothing is left in it, or when
//! one commit changes both. How full it is, only its element table says. Of a file that is larger than memory, reading
//! all tables takes longer than moving a few leaves. So a few leaves are looked at here and there, and all of them only
//! where there is something to join.
//!
//! Only the bucket with the leaf directory is looked at. In etcd's files it has nearly all pages.

use std::num::NonZeroUsize;
use std::ops::Range;

use bytes::Bytes;
use disk::Advice;

use crate::batch::{Batch, Op, Reserve};
use crate::directory::Place;
use crate::error::Result;
use crate::page::{HEADER, LEAF_SPAN, Page};
use crate::rebuild::LeafShape;
use crate::view::State;

/// Leaves of one look, and looks of one step.
const LOOK: usize = 8;
const LOOKS_PER_STEP: usize = 8;
/// While nothing is found, up to one in this many of all leaves are left out between two looks.
const SKIP_ONE_IN: usize = 64;
/// Leaves are joined when that frees this many pages, and one in so many of theirs. Where records die one by one, less
/// would mean that each defragmentation rewrites the whole file for a little room.
const GAIN_MIN: u64 = 4;
const GAIN_ONE_IN: u64 = 4;

/// Leaves that are read to estimate what those of a single element waste. A smaller bucket is not worth the effort.
const SAMPLE: usize = 128;
/// They are merged if they waste more than one in this many of all bytes.
const SINGLES_WASTE_ONE_IN: usize = 20;

/// How far the search has come. It goes from the last leaf to the first, as joining leaves changes only the numbers of
/// those behind them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Joins {
    /// Leaves before the place that was reached.
    left: usize,
    /// Leaves that are left out after the next look if it finds nothing.
    skip: usize,
}

/// Neighbouring leaves to be joined.
#[derive(Default)]
pub(crate) struct Joined {
    /// Rewrites all of them in one commit, which fills the new leaves one after the other.
    pub(crate) batch: Batch,
    /// Their pages; none when nothing was found.
    pub(crate) pages: u64,
}

impl Joins {
    /// A search through a bucket of so many leaves.
    pub(crate) fn new(leaves: usize) -> Joins {
        Joins { left: leaves, skip: 0 }
    }

    /// Whether all leaves have been looked at or left out.
    pub(crate) fn is_done(&self) -> bool {
        self.left == 0
    }

    /// Does the next few looks, until one finds leaves to join, of `pages_max` pages at most.
    pub(crate) fn find(&mut self, state: &State, leaf_pages: u32, pages_max: u64) -> Result<Joined> {
        let (leaf_pages, page_size) = (u64::from(leaf_pages), state.pages.page_size);
        let leaves = state.directory.len();
        // Other commits may have removed some since the last step.
        self.left = self.left.min(leaves);
        for _ in 0..LOOKS_PER_STEP {
            if self.is_done() {
                break;
            }
            let few = leaves_before(state, self.left, LOOK, pages_max)?;
            let is_sparse = sparsest(&few, leaf_pages, page_size)?.is_worth_it();
            if is_sparse {
                // Each has one page or more.
                let many = leaves_before(state, self.left, pages_max as usize, pages_max)?;
                let best = sparsest(&many, leaf_pages, page_size)?;
                if best.gain >= GAIN_MIN && best.is_worth_it() {
                    *self = Joins::new(self.left - (many.len() - best.leaves.start));
                    return Ok(Joined { batch: rewrite(state, &many[best.leaves])?, pages: best.pages });
                }
            }
            self.left = self.left.saturating_sub(few.len() + self.skip);
            self.skip = (2 * self.skip + LOOK).min(leaves / SKIP_ONE_IN);
            if is_sparse {
                // Enough was read for one step.
                break;
            }
        }
        Ok(Joined::default())
    }
}

/// Whether much space is wasted by leaves of a single element. [`Joins`] does not find them, because they take fewer pages
/// only in a long run of free ones. Earlier releases wrote them under scattered updates, and moves into short runs do.
pub(crate) fn has_sparse_singles(state: &State, leaf_pages: u32) -> Result<bool> {
    let Some(step) = NonZeroUsize::new(state.directory.len() / SAMPLE) else { return Ok(false) };
    let shape = LeafShape { page_size: state.pages.page_size, usual_pages: leaf_pages as usize };
    let (mut length, mut waste) = (0, 0);
    for leaf in read_leaves(state, state.directory.places().step_by(step.get()).collect())? {
        let leaf_length = leaf.span() as usize * shape.page_size;
        length += leaf_length;
        if leaf.count() == 1 && shape.is_sparse(1, leaf.element(0)?.size()) {
            waste += leaf_length - leaf.element(0)?.size();
        }
    }
    Ok(waste * SINGLES_WASTE_ONE_IN > length)
}

fn read_leaves(state: &State, places: Vec<Place>) -> Result<Vec<Page<'_>>> {
    // The disk reads all of them at the same time.
    for place in &places {
        let (offset, len) = (state.pages.offset(place.page), state.pages.offset(LEAF_SPAN));
        state.pages.mapping.advise(offset, len, Advice::WillNeed);
    }
    let mut leaves = Vec::with_capacity(places.len());
    for place in places {
        let page = state.pages.page(place.page)?;
        if !page.is_leaf() {
            let what = format!("page {} is no longer a leaf", place.page);
            return Err(state.pages.corrupt(page.offset(), what));
        }
        leaves.push(page);
    }
    Ok(leaves)
}

/// The last of the first `end` leaves, in key order: at least one, else at most `leaves_max` with `pages_max` pages.
fn leaves_before(state: &State, end: usize, leaves_max: usize, pages_max: u64) -> Result<Vec<Page<'_>>> {
    let start = end.saturating_sub(leaves_max);
    let mut leaves = read_leaves(state, state.directory.places().skip(start).take(end - start).collect())?;
    let mut pages = 0;
    let fits = |leaf: &&Page<'_>| {
        pages += leaf.span();
        pages <= pages_max
    };
    let count = leaves.iter().rev().take_while(fits).count().max(1);
    leaves.drain(..leaves.len() - count);
    Ok(leaves)
}

/// Neighbouring leaves that fit into fewer pages.
#[derive(Default)]
struct Sparse {
    leaves: Range<usize>,
    pages: u64,
    /// How many fewer.
    gain: u64,
}

impl Sparse {
    fn is_worth_it(&self) -> bool {
        self.gain > 0 && self.gain * GAIN_ONE_IN >= self.pages
    }
}

/// Those neighbours among `leaves` that have the most pages too many.
fn sparsest(leaves: &[Page<'_>], leaf_pages: u64, page_size: usize) -> Result<Sparse> {
    let mut best = Sparse::default();
    let (mut start, mut pages, mut packed) = (0, 0, Packed::default());
    for (i, leaf) in leaves.iter().enumerate() {
        pages += leaf.span();
        for element in 0..leaf.count() {
            packed.add(leaf.element(element)?.size(), page_size);
        }
        // A leaf of more pages than others has a single large value.
        if leaf.span() > leaf_pages || packed.pages > pages {
            (start, pages, packed) = (i + 1, 0, Packed::default());
        } else if pages - packed.pages > best.gain {
            best = Sparse { leaves: start..i + 1, pages, gain: pages - packed.pages };
        }
    }
    Ok(best)
}

/// Counts the pages that elements need where no two free pages lie side by side, so that each leaf is only as long as
/// its first element. Elsewhere they need no more. So whatever room there was for joined leaves, the next
/// defragmentation finds nothing to join in them.
#[derive(Default)]
struct Packed {
    pages: u64,
    /// Bytes left in the last leaf.
    room: usize,
}

impl Packed {
    fn add(&mut self, size: usize, page_size: usize) {
        if size > self.room {
            let pages = (HEADER + size).div_ceil(page_size);
            self.pages += pages as u64;
            self.room = pages * page_size - HEADER;
        }
        self.room -= size;
    }
}

/// A batch that rewrites these leaves.
fn rewrite(state: &State, leaves: &[Page<'_>]) -> Result<Batch> {
    let mut batch = Batch { reserve: Reserve::All, ..Batch::default() };
    let Some(bucket) = state.directory_bucket else { return Ok(batch) };
    let changes = &mut batch.bucket(bucket).changes;
    for leaf in leaves.iter().filter(|leaf| leaf.count() > 0) {
        let key = leaf.key(0)?;
        if changes.last().is_some_and(|last| last.0 >= key) {
            let what = "keys are out of order in this page or an adjacent one";
            return Err(state.pages.corrupt(leaf.offset(), what));
        }
        changes.push((Bytes::copy_from_slice(key), Op::Touch));
    }
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use disk::mem::MemDisk;
    use rand::Rng;

    use super::*;
    use crate::new_pages::Placement;
    use crate::tests::support::{check, dump, open, puts, revision_key, rng, small};
    use crate::{Db, Options};

    type Record = (Vec<u8>, Vec<u8>);

    fn records() -> Vec<Record> {
        let mut rng = rng(1);
        (0..12_000).map(|n| (revision_key(n, 0), vec![n as u8; rng.random_range(400..1400)])).collect()
    }

    fn filled(disk: &MemDisk, options: &Options, records: &[Record]) -> Db {
        let mut db = open(disk, options).unwrap();
        for part in records.chunks(1000) {
            let entries: Vec<(&[u8], &[u8])> =
                part.iter().map(|(key, value)| (&key[..], &value[..])).collect();
            db.commit(&puts(b"key", &entries)).unwrap();
        }
        db
    }

    /// Deletes every second record from leaves of one page, which is what Go writes. No commit changes two
    /// neighbours, or merges sparse leaves, because that would join them.
    fn half_emptied(disk: &MemDisk, records: &[Record]) -> Db {
        let mut db = filled(disk, &Options { leaf_pages: 1, ..small() }, records);
        let mut deletes = [Batch::default(), Batch::default()];
        let view = db.reader().view();
        let mut leaves = view.bucket(b"key").unwrap().unwrap().leaves();
        let mut nth = 0;
        while let Some(leaf) = leaves.next().unwrap() {
            for i in 0..leaf.len() {
                let key = leaf.entry(i).unwrap().0;
                if key[7] % 2 == 1 {
                    let change = deletes[nth % 2].bucket(b"key");
                    change.changes.push((Bytes::copy_from_slice(key), Op::Delete));
                }
            }
            nth += 1;
        }
        drop(view);
        for batch in &deletes {
            db.commit_with(Placement::Lowest, batch).unwrap();
        }
        db
    }

    /// Returns how many pages were rewritten.
    fn defragment(db: &mut Db) -> u64 {
        let mut moved = 0;
        loop {
            let progress = db.defragment_step().unwrap();
            moved += progress.moved_pages;
            if progress.done {
                return moved;
            }
        }
    }

    /// They stayed half empty, and the file stayed twice as long as Go's.
    #[test]
    fn leaves_that_deletions_left_half_empty_are_joined() {
        let records = records();
        let rest: Vec<Record> = records.iter().step_by(2).cloned().collect();
        for leaf_pages in [1, 4] {
            let options = Options { leaf_pages, ..small() };
            let full = filled(&MemDisk::new(), &options, &rest).sizes().live;
            let disk = MemDisk::new();
            half_emptied(&disk, &records).close().unwrap();
            let mut db = open(&disk, &options).unwrap();
            let before = dump(&db.reader().view());
            assert_eq!(before[&b"key"[..]].len(), rest.len());
            assert!(db.sizes().live * 2 > full * 3, "{:?}, full {full}", db.sizes());
            defragment(&mut db);
            check(&db, "joined");
            assert!(dump(&db.reader().view()) == before);
            let sizes = db.sizes();
            assert!(sizes.total * 100 <= full * 115, "{sizes:?}, full {full}, {leaf_pages} pages");
            assert_eq!(defragment(&mut db), 0, "{leaf_pages} pages");
            assert_eq!(db.sizes().total, sizes.total);
        }
    }

    /// What is joined while somebody holds a view frees nothing before the view is dropped.
    #[test]
    fn joining_beside_a_view_does_not_make_the_file_longer() {
        let mut db = half_emptied(&MemDisk::new(), &records());
        let view = db.reader().view();
        let (before, total) = (dump(&view), db.sizes().total);
        defragment(&mut db);
        check(&db, "beside a view");
        assert!(db.sizes().total <= total, "{:?}, before {total}", db.sizes());
        assert!(dump(&view) == before && dump(&db.reader().view()) == before);
    }

    /// Joining took all free pages. None were left for moving the end of the file, which stayed as long as it was.
    #[test]
    fn joining_beside_a_view_leaves_most_free_pages_to_the_moves() {
        let mut db = half_emptied(&MemDisk::new(), &records());
        db.commit(&Batch::default()).unwrap();
        let view = db.reader().view();
        let free = db.free.count();
        let mut steps = 0;
        while db.defragment_step().unwrap().moved_pages > 0 {
            steps += 1;
        }
        assert!(steps > 0 && db.free.count() * 2 > free, "{} of {free} after {steps} steps", db.free.count());
        drop(view);
    }

    /// Where one record in five was gone, a defragmentation wrote the whole file anew. An hour later it did so again.
    #[test]
    fn leaves_that_are_nearly_full_stay() {
        let records: Vec<Record> = (0..6000).map(|n| (revision_key(n, 0), vec![n as u8; 780])).collect();
        let mut db = filled(&MemDisk::new(), &Options { leaf_pages: 1, ..small() }, &records);
        for part in 0..2 {
            let mut batch = Batch::default();
            // Leaves of five records, of which one is deleted.
            let gone = records.iter().skip(5 * part).step_by(10);
            batch.bucket(b"key").changes =
                gone.map(|(key, _)| (Bytes::copy_from_slice(key), Op::Delete)).collect();
            db.commit(&batch).unwrap();
        }
        let mut joins = Joins::new(db.state.directory.len());
        while !joins.is_done() {
            assert_eq!(joins.find(&db.state, 1, 128).unwrap().pages, 0);
        }
    }

    #[test]
    fn few_leaves_are_read_where_there_is_nothing_to_join() {
        let db = filled(&MemDisk::new(), &small(), &records());
        let leaves = db.state.directory.len();
        let mut joins = Joins::new(leaves);
        let mut steps = 0;
        while !joins.is_done() {
            assert_eq!(joins.find(&db.state, 4, 128).unwrap().pages, 0);
            steps += 1;
        }
        assert!(steps * LOOKS_PER_STEP * LOOK < leaves * 2 / 3, "{steps} steps for {leaves} leaves");
    }
}
