//! Online defragmentation: live pages at the end of the file move to its front, a few leaves per commit, then the
//! end is given back. Reads and other commits go on between the steps.
//!
//! Rewriting a leaf moves it, because new pages take the lowest free run. So a step is an ordinary commit of
//! `Touch` operations on the next leaves that lie above the target. No list of pages is kept between steps,
//! only the key that was reached; leaves that other commits move meanwhile are found in their new place.
//!
//! Before that, neighbouring leaves that deletions have left half empty are joined (`join.rs`). This takes no more than
//! touching all of them in one commit, which fills its leaves one after the other.
//!
//! Leaves with large values leave gaps that are too short for another such leaf. If these gaps add up, the
//! file is cleared window by window: all leaves of a window move to the space of the previous one, or to wherever there
//! is room, and leaves from the end of the file then fill the last one. If leaves of a single element waste much space,
//! all windows are cleared, and those leaves are merged on their way.
//!
//! A small file is then packed more tightly (`pack.rs`).
//!
//! The file is cut only where no durable meta and no pinned view reaches (`Db::cut_excess`).

use bytes::Bytes;

use std::ops::Range;

use crate::alloc::Extent;
use crate::batch::{Batch, BucketChange, Op, Reserve};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::join::{Joins, has_sparse_singles};
use crate::new_pages::Placement;
use crate::page::{Page, Pages, Root};
use crate::read::Bucket;
use crate::rebuild::height;

/// Leaves moved by one step: with leaves of 16 KB half a megabyte, well under a millisecond of work.
const LEAVES_PER_STEP: usize = 32;
/// Pages of the leaves that one step joins: as many as there are free ones, within these limits.
const JOINED_MIN: u64 = 32;
const JOINED_MAX: u64 = 128;
/// References that one step looks at in search of leaves to move.
const SEARCH_PER_STEP: usize = 16 << 10;
/// Passes over the file; one is enough unless other commits undo much of it.
const ROUNDS_MAX: u32 = 4;
/// Commits that pack a small file.
const PACKS_MAX: u32 = 8;
/// Empty commits after a pass: the first frees what the last step left, two make both metas point below the new
/// end, and in lazy mode freeing takes one more.
const SETTLE_COMMITS: u32 = 4;

/// Pages of a window that is cleared at once: 16 MB, several leaves of the largest values that etcd accepts.
const WINDOW_PAGES: u64 = 4096;
/// When all windows are cleared, a small file has about this many, so that it grows only a little meanwhile.
const MERGE_WINDOWS: u64 = 32;
const MERGE_WINDOW_PAGES_MIN: u64 = 128;
/// Clearing gaps is worth it when more than one in this many pages lies in them.
const GAPS_ONE_IN: u64 = 40;

/// What one step did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Nothing is left to do, or the rest waits for views to be dropped and happens with later commits.
    pub done: bool,
    /// Pages of the leaves that were rewritten.
    pub moved_pages: u64,
}

/// A defragmentation under way.
#[derive(Debug)]
pub(crate) struct Moves {
    phase: Phase,
    /// Leaves on these pages are moved.
    pages: Range<u64>,
    /// Whether these pages are a window to be cleared, and not the end of the file.
    is_window: bool,
    /// All windows before this page are done.
    cleared: u64,
    sweep: Sweep,
    round: u32,
    moved: u64,
    /// Whether some leaves could not be moved in this round for want of room. There may be room in the next
    /// one, once the freed pages can be reused.
    left: bool,
    /// Commits that have packed the file. No round follows them.
    packs: u32,
}

impl Moves {
    fn round(round: u32, target: u64, cleared: u64) -> Moves {
        let pages = target..u64::MAX;
        Moves {
            phase: Phase::Move(None),
            pages,
            is_window: false,
            cleared,
            sweep: Sweep::Undecided,
            round,
            moved: 0,
            left: false,
            packs: 0,
        }
    }

    /// What comes before the first round, in a bucket of so many leaves.
    fn join(leaves: usize) -> Moves {
        Moves { phase: Phase::Join(Joins::new(leaves)), ..Moves::round(0, 0, 0) }
    }

    fn window(pages: Range<u64>) -> Moves {
        Moves { is_window: true, cleared: pages.end, pages, ..Moves::round(ROUNDS_MAX - 2, 0, 0) }
    }
}

#[derive(Debug)]
enum Phase {
    /// Joining leaves.
    Join(Joins),
    /// Moving leaves from this position on: bucket and key. `None` is the beginning.
    Move(Option<(Bytes, Bytes)>),
    /// Making empty commits, so that freed pages can be reused and the lower high-water mark becomes durable.
    Settle(u32),
    /// Packing a small file.
    Pack,
    /// Cutting the file.
    Cut,
}

/// Why windows are cleared, from the front of the file to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sweep {
    Undecided,
    /// To merge leaves of one element. This clears all windows, and leaves some gaps for the next sweep.
    Merge,
    Gaps,
}

/// What is left to do after a defragmentation because a view still held pages that it had freed.
#[derive(Debug)]
pub(crate) struct Rest {
    /// The last transaction of the defragmentation.
    txid: u64,
    /// How many commits must follow once all of these pages are free.
    commits: u32,
}

/// The leaves that one step moves.
#[derive(Default)]
struct Group {
    /// Leaves on these pages are to be moved.
    within: Range<u64>,
    /// Whether branches on these pages are to be moved although no leaf below them is.
    with_branches: bool,
    /// Limits of one step.
    leaves_max: usize,
    pages_max: u64,
    batch: Batch,
    leaves: usize,
    pages: u64,
    searched: usize,
    /// Where to continue; `None` after the last bucket.
    resume: Option<(Bytes, Bytes)>,
}

impl Group {
    fn is_full(&self) -> bool {
        self.leaves >= self.leaves_max || self.pages >= self.pages_max || self.searched >= SEARCH_PER_STEP
    }

    /// Adds the leaf of `pages` pages that covers `key`.
    fn add(&mut self, key: &[u8], pages: u64, change: &mut BucketChange) {
        self.leaves += 1;
        self.pages += pages;
        change.changes.push((Bytes::copy_from_slice(key), Op::Touch));
    }
}

impl Db {
    /// Does the next bounded piece of a defragmentation, and begins one if none is under way. Call it until
    /// it says that it is done; other commits may come in between.
    pub fn defragment_step(&mut self) -> Result<Progress> {
        self.defragment_step_below(u64::MAX)
    }

    /// Like [`Db::defragment_step`], but omits the moves that could temporarily grow the file to `size_limit` bytes.
    /// Some gaps between large values then remain.
    pub fn defragment_step_below(&mut self, size_limit: u64) -> Result<Progress> {
        self.check_writable()?;
        let mut moves = match self.moves.take() {
            Some(moves) => moves,
            None => Moves::join(self.state.directory.len()),
        };
        // While set, every commit lowers the high-water mark as far as it can.
        self.lowering = true;
        self.rest = None;
        let progress = self.advance(&mut moves, size_limit);
        match &progress {
            Ok(progress) if progress.done => {
                self.rest = (self.has_gaps() && self.is_held_back())
                    .then(|| Rest { txid: self.txid(), commits: SETTLE_COMMITS });
                self.lowering = self.rest.is_some();
            }
            Ok(_) => self.moves = Some(moves),
            // The step changed nothing. A later call starts over.
            Err(_) => self.lowering = false,
        }
        if let Err(Error::NoSpaceToOverwrite(_)) = progress {
            // No page can move, but the space that the file took ahead of need can be released.
            self.cutting = true;
            while self.cut_excess()? {}
        }
        progress
    }

    /// Whether more of the file is unused than a defragmentation needs for its own work. Pages that only older views
    /// reach count as unused.
    pub fn has_gaps(&self) -> bool {
        self.is_above_target() || self.is_worth_packing()
    }

    fn is_above_target(&self) -> bool {
        self.state.meta.high_water > self.move_target()
    }

    /// Called by every commit: once views have let go of what the last defragmentation has freed, the next commits
    /// lower the high-water mark, and then the file is cut.
    pub(crate) fn settle_rest(&mut self) {
        let Some(rest) = &mut self.rest else { return };
        if self.pending.front().is_some_and(|(txid, _)| *txid <= rest.txid) {
            return;
        }
        rest.commits -= 1;
        if rest.commits == 0 {
            (self.rest, self.lowering, self.cutting) = (None, false, true);
        }
    }

    pub(crate) fn live_pages(&self) -> u64 {
        self.state.meta.high_water - self.free.count() - self.pending_pages
    }

    /// The first page whose leaves are moved: the number of live pages plus a little room for rewriting.
    fn move_target(&self) -> u64 {
        let live = self.live_pages();
        live + live / 64 + 16
    }

    fn advance(&mut self, moves: &mut Moves, size_limit: u64) -> Result<Progress> {
        let mut progress = Progress { done: false, moved_pages: 0 };
        match &mut moves.phase {
            Phase::Join(joins) => {
                let joins = *joins;
                self.join_some(joins, size_limit, moves, &mut progress)?;
            }
            Phase::Move(from) => {
                let from = from.take();
                self.move_some(from, size_limit, moves, &mut progress)?;
            }
            Phase::Settle(left) => {
                self.commit(&Batch { reserve: Reserve::All, ..Batch::default() })?;
                *left -= 1;
                if *left == 0 {
                    *moves = self.after_round(moves, size_limit)?;
                }
            }
            Phase::Pack => self.pack_some(moves)?,
            Phase::Cut => progress.done = !self.cut_excess()?,
        }
        Ok(progress)
    }

    /// Joins the next leaves that fit into fewer pages. The first round follows when there are no more of them.
    fn join_some(
        &mut self,
        mut joins: Joins,
        size_limit: u64,
        moves: &mut Moves,
        progress: &mut Progress,
    ) -> Result<()> {
        self.release_pending();
        let free = self.free.count();
        // While an older view is held, what joining frees cannot be reused, and the moves need most of the free pages.
        let mut goes_on = !self.is_held_back() || self.pending_pages <= free / 4;
        if goes_on {
            // Without free pages the first step makes the file a little longer. The next ones use what it has freed.
            let pages_max = free.clamp(JOINED_MIN, JOINED_MAX);
            let joined = joins.find(&self.state, self.options.leaf_pages, pages_max)?;
            if joined.pages > 0 && self.stays_below(size_limit, Placement::Packed, &joined.batch)? {
                match self.commit_preferring(Placement::Packed, &joined.batch, &mut || ()) {
                    Ok(_) => {
                        progress.moved_pages = joined.pages;
                        moves.moved += joined.pages;
                    }
                    // The disk is full: the rest stays as it is.
                    Err(Error::NoSpace { .. }) => goes_on = false,
                    Err(error) => return Err(error),
                }
            }
        }
        if goes_on && !joins.is_done() {
            moves.phase = Phase::Join(joins);
        } else if moves.moved > 0 {
            moves.phase = Phase::Settle(SETTLE_COMMITS);
        } else {
            *moves = Moves::round(1, self.move_target(), 0);
        }
        Ok(())
    }

    /// Moves the next leaves of a round.
    fn move_some(
        &mut self,
        from: Option<(Bytes, Bytes)>,
        size_limit: u64,
        moves: &mut Moves,
        progress: &mut Progress,
    ) -> Result<()> {
        self.release_pending();
        let group = self.next_group(from, moves)?;
        // While views are pinned, freed pages cannot be reused, and moving more leaves would make the file
        // longer. Free pages count wherever they are: a leaf that is too long for the gaps below the target
        // still moves down. The leaves of a window move to wherever there is room, even to the end of the
        // file.
        let room = moves.is_window || self.free.count() >= 2 * group.pages + 8;
        let is_merge = moves.is_window && moves.sweep == Sweep::Merge;
        let placement = if is_merge { Placement::DenseOnly } else { Placement::Lowest };
        let is_moved = group.leaves > 0 && room && self.stays_below(size_limit, placement, &group.batch)?;
        if is_moved {
            match self.commit_with(placement, &group.batch) {
                Ok(_) => {}
                // The disk is full: the gaps stay, and the file is as long as it was.
                Err(Error::NoSpace { .. }) if moves.is_window => {
                    *moves = self.last_phase(moves)?;
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
            progress.moved_pages = group.pages;
            moves.moved += group.pages;
        }
        moves.left |= group.leaves > 0 && !is_moved;
        moves.phase = match group.resume {
            Some(position) if room => Phase::Move(Some(position)),
            _ => Phase::Settle(SETTLE_COMMITS),
        };
        Ok(())
    }

    /// Says what follows once the pages that a round has freed can be reused: another round, the next window,
    /// or the end.
    fn after_round(&mut self, moves: &Moves, size_limit: u64) -> Result<Moves> {
        let (target, is_long) = (self.move_target(), self.is_above_target() && moves.packs == 0);
        let round = |number: u32| Moves { sweep: moves.sweep, ..Moves::round(number, target, moves.cleared) };
        if !moves.is_window && is_long && (moves.moved > 0 || moves.left) && moves.round < ROUNDS_MAX {
            return Ok(round(moves.round + 1));
        }
        // Pages that were freed and still cannot be reused are held by a view. A window would stay full of
        // them.
        let is_held = self.pending_pages > WINDOW_PAGES / GAPS_ONE_IN;
        let (sweep, window) = self.next_window(moves)?;
        let fits = |window: &Range<u64>| {
            // Merging moves the neighbors of a window's leaves too.
            let growth = (window.end - window.start) * if sweep == Sweep::Merge { 2 } else { 1 };
            (self.state.meta.high_water + growth) * u64::from(self.page_size()) < size_limit
        };
        match window.filter(|_| is_long || sweep == Sweep::Merge) {
            // After its last window, a sweep has left one long gap for the end of the file.
            Some(_) if moves.is_window && sweep != moves.sweep => Ok(round(moves.round + 1)),
            Some(pages) if !is_held && fits(&pages) => Ok(Moves { sweep, ..Moves::window(pages) }),
            _ if moves.is_window => Ok(round(moves.round + 1)),
            _ if self.is_worth_packing() && moves.packs < PACKS_MAX => Ok(Moves {
                phase: Phase::Pack,
                packs: moves.packs,
                ..Moves::round(moves.round, 0, moves.cleared)
            }),
            _ => self.last_phase(moves),
        }
    }

    /// Makes the commit that packs the file best. The end follows when none improves it.
    fn pack_some(&mut self, moves: &mut Moves) -> Result<()> {
        self.release_pending();
        // While an older view is held, a move takes free pages and gives none back.
        let batch = if self.is_held_back() && self.pending_pages > 0 { None } else { self.best_packing()? };
        if let Some(batch) = batch {
            self.commit_with(Placement::Lowest, &batch)?;
            moves.packs += 1;
            moves.phase = Phase::Settle(SETTLE_COMMITS);
        } else {
            *moves = self.last_phase(moves)?;
        }
        Ok(())
    }

    /// A batch that rewrites all leaves that begin on these pages.
    pub(crate) fn rewrite_of(&self, pages: Range<u64>) -> Result<Batch> {
        Ok(self.next_group(None, &Moves::window(pages))?.batch)
    }

    fn last_phase(&mut self, moves: &Moves) -> Result<Moves> {
        self.force()?;
        self.cutting = true;
        Ok(Moves { phase: Phase::Cut, ..Moves::round(moves.round, 0, moves.cleared) })
    }

    /// The next window to clear, and the sweep that it belongs to.
    fn next_window(&self, moves: &Moves) -> Result<(Sweep, Option<Range<u64>>)> {
        let merges = match moves.sweep {
            Sweep::Undecided => moves.packs == 0 && has_sparse_singles(&self.state, self.options.leaf_pages)?,
            Sweep::Merge => true,
            Sweep::Gaps => return Ok((Sweep::Gaps, self.window_with_gaps(moves.cleared))),
        };
        let live = self.live_pages();
        if merges && moves.cleared < live {
            let pages = (live / MERGE_WINDOWS).clamp(MERGE_WINDOW_PAGES_MIN, WINDOW_PAGES);
            return Ok((Sweep::Merge, Some(moves.cleared..moves.cleared + pages)));
        }
        Ok((Sweep::Gaps, self.window_with_gaps(0)))
    }

    /// The next window from page `from` on that has gaps; `None` when there are few gaps in all.
    fn window_with_gaps(&self, from: u64) -> Option<Range<u64>> {
        let live = self.live_pages();
        let gaps = self.state.meta.high_water - live;
        let mut start = from;
        while gaps > live / GAPS_ONE_IN + 16 && start < live {
            let end = start + WINDOW_PAGES;
            let free = self.free.count_in(Extent { start, pages: WINDOW_PAGES });
            if free > WINDOW_PAGES.min(self.state.meta.high_water) / GAPS_ONE_IN {
                return Some(start..end);
            }
            start = end;
        }
        None
    }

    /// The next leaves to move, as a batch that rewrites them. They take no more than a quarter of the free
    /// pages, so that there is room for them whatever their size. The leaves of a window are moved all at
    /// once, or they would fill the gaps of that window.
    fn next_group(&self, from: Option<(Bytes, Bytes)>, moves: &Moves) -> Result<Group> {
        let pages = &self.state.pages;
        let meta = &self.state.meta;
        let top = Bucket::top(pages, meta.root, meta.sequence);
        let mut group = Group {
            within: moves.pages.clone(),
            // As long as leaves move, most branches move with them.
            with_branches: moves.moved == 0 && !moves.is_window,
            leaves_max: if moves.is_window { usize::MAX } else { LEAVES_PER_STEP },
            pages_max: if moves.is_window { u64::MAX } else { self.free.count() / 4 },
            ..Group::default()
        };
        group.batch.reserve = Reserve::All;
        let (start, mut after) = match from {
            Some((bucket, key)) => (bucket, Some(key)),
            None => (Bytes::new(), None),
        };
        let is_begin = after.is_none();
        // The last page of inline buckets that is moved.
        let mut moved = 0;
        let mut cursor = top.cursor();
        let mut entry = cursor.seek(&start)?;
        while let Some((name, _)) = entry {
            // The position counts only in its own bucket, which may have been deleted in between.
            let from = after.take().filter(|_| name == start);
            if let Some(bucket) = top.bucket(name)? {
                let mut change = BucketChange::default();
                match bucket.value().root {
                    Root::Tree(root) => {
                        let stopped = high_leaves(pages, root, from.as_deref(), &mut group, &mut change)?;
                        group.resume = stopped.map(|key| (Bytes::copy_from_slice(name), key));
                    }
                    // Any change rewrites the page that holds the inline bucket, and the branches above it.
                    Root::Inline(inline) => {
                        let page = inline.offset() / pages.page_size as u64;
                        let leads = is_begin && group.leaves == 0 && group.within.contains(&meta.root);
                        if leads || (page != moved && group.within.contains(&page)) {
                            moved = page;
                            // Other leaves that are moved change this tree in any case.
                            let pages = u64::from(group.leaves == 0);
                            group.add(&[], pages, &mut change);
                        }
                    }
                }
                if !change.changes.is_empty() {
                    group.batch.buckets.insert(Bytes::copy_from_slice(name), change);
                }
                if group.resume.is_some() {
                    return Ok(group);
                }
            }
            entry = cursor.next()?;
        }
        Ok(group)
    }
}

/// Adds to `change` a touch for each leaf of the tree that is to be moved, from the leaf that covers `from`
/// on. When the group is full, stops and returns the key to continue with.
fn high_leaves(
    pages: &Pages,
    root: u64,
    from: Option<&[u8]>,
    group: &mut Group,
    change: &mut BucketChange,
) -> Result<Option<Bytes>> {
    let levels = height(pages, root)?;
    if levels == 0 {
        group.searched += 1;
        if group.within.contains(&root) {
            touch(pages, &[], root, group, change)?;
        }
        return Ok(None);
    }
    search(pages, root, levels, from, group, change)
}

fn touch(pages: &Pages, key: &[u8], leaf: u64, group: &mut Group, change: &mut BucketChange) -> Result<()> {
    if change.changes.last().is_some_and(|last| last.0 == key) {
        return Ok(());
    }
    group.add(key, pages.page(leaf)?.span(), change);
    Ok(())
}

/// `high_leaves` below one branch page `levels` above the leaves.
fn search(
    pages: &Pages,
    id: u64,
    levels: usize,
    from: Option<&[u8]>,
    group: &mut Group,
    change: &mut BucketChange,
) -> Result<Option<Bytes>> {
    let page = pages.page(id)?;
    if page.is_leaf() {
        return Err(pages.corrupt(page.offset(), format!("page {id}: leaves are at different depths")));
    }
    let start = from.map_or(Ok(0), |key| page.child_for(key))?;
    let before = change.changes.len();
    for i in start..page.count() {
        let (key, child) = page.child(i)?;
        if group.is_full() {
            return Ok(Some(Bytes::copy_from_slice(key)));
        }
        let from = from.filter(|_| i == start);
        if levels > 1 {
            let stopped = search(pages, child, levels - 1, from, group, change)?;
            if stopped.is_some() {
                return Ok(stopped);
            }
            continue;
        }
        group.searched += 1;
        // Rewriting any leaf of a branch moves the branch as well. If only the branch is to be moved, its
        // first leaf is touched.
        if group.within.contains(&child) || (i == 0 && group.within.contains(&id)) {
            touch(pages, key, child, group, change)?;
        }
    }
    let moves_anyway = levels == 1 || change.changes.len() > before;
    if group.with_branches && !moves_anyway && group.within.contains(&id) {
        let (key, leaf) = first_leaf(pages, page, levels)?;
        touch(pages, key, leaf, group, change)?;
    }
    Ok(None)
}

/// The first leaf below a branch page `levels` above the leaves, and its key.
fn first_leaf<'v>(pages: &'v Pages, mut branch: Page<'v>, levels: usize) -> Result<(&'v [u8], u64)> {
    for _ in 1..levels {
        branch = pages.page(branch.child(0)?.1)?;
    }
    branch.child(0)
}
