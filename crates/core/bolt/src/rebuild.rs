//! Builds a new tree from an old one and a sorted list of changes, in one pass from left to right.
//!
//! Each level packs entries into new pages. Level 0 packs elements into leaves; level h packs references to
//! pages of height h - 1 into branches of height h. Unchanged pages are not read; only references to them are
//! passed on.
//!
//! Invariants:
//! 1. At each level, what was emitted upwards lies left of `held`, and `held` lies left of `open`. `held` is an
//!    unchanged page of that level's height that may still be opened if what follows it is too small for a page.
//! 2. When an unchanged page of height h arrives, all levels below h are empty and level h has no open entries:
//!    otherwise its content would overtake theirs.
//! 3. A branch page gets two children or more. (Go asserts this when it rebalances.) A level that ends with
//!    one child opens its left neighbour; `borrow_left` explains why that is always an old page.
//! 4. Keys leave each level in strictly ascending order; an old file that breaks this is refused.
//! 5. Every old page is either referenced by the new tree or recorded as freed, once.

mod leaf_cut;
mod shape;

use bytes::Bytes;

pub(crate) use self::leaf_cut::LeafShape;
use self::leaf_cut::{Cut, Flush, LONG_LEAF_COUNT_MAX};
use self::shape::child_bytes;
pub(crate) use self::shape::{cut_branches, height};
use crate::alloc::Extent;
use crate::batch::Op;
use crate::error::{Error, Result};
use crate::new_pages::{NewPages, Placement};
use crate::page::{BUCKET_HEADER, ELEMENT, Element, HEADER, Page, Pages, Root, write_branch, write_leaf};

/// Entries are written out once this many pages' worth is waiting.
const OPEN_PAGES: usize = 8;

/// The result of a rebuild.
pub(crate) enum NewRoot {
    /// A tree below this page.
    Tree(u64),
    /// Small enough to live in the parent: the image of a leaf, after room for a bucket header.
    Inline(Vec<u8>),
}

/// A reference to a page: the key its parent has for it, and its id.
pub(crate) type Child<'a> = (&'a [u8], u64);

/// Leaves that a rebuild added and removed, each list in key order. The leaf directory is updated from them.
#[derive(Default)]
pub(crate) struct LeafChanges<'a> {
    pub(crate) added: Vec<Child<'a>>,
    pub(crate) removed: Vec<Child<'a>>,
    /// Set when the old tree was a single leaf, which has no key in a parent.
    pub(crate) removed_root: Option<u64>,
}

#[derive(Default)]
struct Leaves<'a> {
    held: Option<Child<'a>>,
    open: Vec<Element<'a>>,
    bytes: usize,
}

#[derive(Default)]
struct Branches<'a> {
    held: Option<Child<'a>>,
    open: Vec<Child<'a>>,
    bytes: usize,
    last_key: Option<&'a [u8]>,
}

/// One tree being rebuilt.
pub(crate) struct Rebuild<'n, 'a> {
    old: &'a Pages,
    new: &'n mut NewPages,
    shape: LeafShape,
    /// Whether the tree is the bucket of buckets, in which every put is a bucket.
    puts_are_buckets: bool,
    /// See [`crate::BucketChange::keeps_corrupt_leaves`].
    pub(crate) keeps_corrupt_leaves: bool,
    leaves: Leaves<'a>,
    branches: Vec<Branches<'a>>,
    last_key: Option<&'a [u8]>,
    /// Whether the last element came from a put.
    last_is_new: bool,
    /// File offset of the old page that is being read, for errors.
    at: u64,
    changes: LeafChanges<'a>,
}

impl<'n, 'a> Rebuild<'n, 'a> {
    pub(crate) fn new(
        old: &'a Pages,
        new: &'n mut NewPages,
        leaf_pages: u32,
        puts_are_buckets: bool,
    ) -> Self {
        let shape = LeafShape { page_size: new.page_size(), usual_pages: leaf_pages.max(1) as usize };
        Rebuild {
            old,
            new,
            shape,
            puts_are_buckets,
            keeps_corrupt_leaves: false,
            leaves: Leaves::default(),
            branches: Vec::new(),
            last_key: None,
            last_is_new: false,
            at: 0,
            changes: LeafChanges::default(),
        }
    }

    /// Applies `changes` (sorted, unique keys) to the tree at `root`. With `may_inline`, a small result is returned
    /// as bytes, by Go's rule: one leaf without buckets, of at most a quarter page.
    pub(crate) fn run(
        mut self,
        root: Root<'a>,
        changes: &'a [(Bytes, Op)],
        may_inline: bool,
    ) -> Result<(NewRoot, LeafChanges<'a>)> {
        match root {
            Root::Inline(page) => self.merge_leaf(&page, changes)?,
            Root::Tree(id) => {
                let height = height(self.old, id)?;
                self.branches.resize_with(height, Branches::default);
                if height == 0 {
                    self.changes.removed_root = Some(id);
                }
                self.descend(id, height, changes)?;
            }
        }
        let root = self.finish(may_inline)?;
        Ok((root, self.changes))
    }

    /// Reads an old page that will not be part of the new tree, and frees it.
    fn consume(&mut self, id: u64, height: usize) -> Result<Page<'a>> {
        let page = self.old.page_to_replace(id)?;
        if page.is_leaf() != (height == 0) {
            return Err(self
                .old
                .corrupt(page.offset(), format!("page {id}: leaves are at different depths")));
        }
        self.at = page.offset();
        self.new.free(Extent { start: id, pages: page.span() });
        Ok(page)
    }

    /// Whether this old page is a corrupt leaf that must be neither changed nor merged with a small neighbor.
    fn must_keep(&self, id: u64, height: usize) -> bool {
        self.keeps_corrupt_leaves && height == 0 && self.old.page_to_replace(id).is_err()
    }

    /// Passes a corrupt leaf on unchanged, and starts a new leaf for the puts that follow its keys.
    fn keep_leaf(&mut self, (key, id): Child<'a>, changes: &'a [(Bytes, Op)]) -> Result<()> {
        self.unchanged(0, key, id)?;
        for (key, value) in changes.iter().flat_map(|(key, op)| op.puts(key)) {
            self.push(Element { bucket: self.puts_are_buckets, key, value })?;
            self.last_is_new = true;
        }
        Ok(())
    }

    fn descend(&mut self, id: u64, height: usize, mut changes: &'a [(Bytes, Op)]) -> Result<()> {
        let page = self.consume(id, height)?;
        if height == 0 {
            return self.merge_leaf(&page, changes);
        }
        for i in 0..page.count() {
            let (key, child) = page.child(i)?;
            let mine = if i + 1 < page.count() {
                let next = page.key(i + 1)?;
                let mine = changes.partition_point(|change| change.0[..] < *next);
                if changes[..mine].last().is_some_and(|(key, op)| op.last_key(key) >= next) {
                    return Err(self.unsorted());
                }
                mine
            } else {
                changes.len()
            };
            let (here, rest) = changes.split_at(mine);
            changes = rest;
            if here.is_empty() {
                self.unchanged(height - 1, key, child)?;
            } else if self.must_keep(child, height - 1) {
                self.keep_leaf((key, child), here)?;
            } else {
                if height == 1 {
                    self.changes.removed.push((key, child));
                }
                self.descend(child, height - 1, here)?;
            }
        }
        Ok(())
    }

    /// The elements of one old leaf with the changes that fall into it.
    fn merge_leaf(&mut self, page: &Page<'a>, changes: &'a [(Bytes, Op)]) -> Result<()> {
        let mut next = 0;
        for (key, op) in changes {
            match op {
                Op::Put(value) => next = self.merge_key(page, next, key, Some(value))?,
                Op::Delete => next = self.merge_key(page, next, key, None)?,
                Op::Touch => next += self.copy_below(page, next, key)?,
                Op::Append(_) => {
                    for (key, value) in op.puts(key) {
                        next = self.merge_key(page, next, key, Some(value))?;
                    }
                }
            }
        }
        for i in next..page.count() {
            self.push(page.element(i)?)?;
        }
        Ok(())
    }

    /// Copies the elements from `from` up to `key`, and puts or deletes that. Returns the index of the next old element.
    #[inline]
    fn merge_key(
        &mut self,
        page: &Page<'a>,
        from: usize,
        key: &'a [u8],
        value: Option<&'a [u8]>,
    ) -> Result<usize> {
        let found = from + self.copy_below(page, from, key)?;
        let exists = found < page.count() && page.key(found)? == key;
        if exists && !self.puts_are_buckets && page.element(found)?.bucket {
            return Err(Error::IncompatibleValue { key: Bytes::copy_from_slice(key) });
        }
        if let Some(value) = value {
            self.push(Element { bucket: self.puts_are_buckets, key, value })?;
            self.last_is_new = true;
        }
        Ok(found + usize::from(exists))
    }

    /// Copies elements from `from` on while their keys are below `key`; returns how many.
    fn copy_below(&mut self, page: &Page<'a>, from: usize, key: &[u8]) -> Result<usize> {
        let mut i = from;
        while i < page.count() {
            let element = page.element(i)?;
            if element.key >= key {
                break;
            }
            self.push(element)?;
            i += 1;
        }
        Ok(i - from)
    }

    #[inline]
    fn push(&mut self, element: Element<'a>) -> Result<()> {
        if self.last_key.is_some_and(|last| last >= element.key) {
            return Err(self.unsorted());
        }
        self.last_key = Some(element.key);
        self.last_is_new = false;
        self.leaves.bytes += element.size();
        self.leaves.open.push(element);
        if self.leaves.bytes > OPEN_PAGES * self.shape.capacity() {
            self.flush_leaves(Flush::KeepTail)?;
        }
        Ok(())
    }

    #[cold]
    fn unsorted(&self) -> Error {
        self.old.corrupt(self.at, "keys are out of order in this page or an adjacent one")
    }

    fn flush_leaves(&mut self, flush: Flush) -> Result<()> {
        if let Some((key, id)) = self.leaves.held.take() {
            self.emit(0, key, id)?;
        }
        let open = std::mem::take(&mut self.leaves.open);
        let mut left = self.leaves.bytes;
        let mut start = 0;
        // The last elements may share a long leaf with the next ones.
        let is_tail = |start: usize, left: usize, shape: LeafShape| {
            left <= 2 * shape.capacity() || start + LONG_LEAF_COUNT_MAX >= open.len()
        };
        while start < open.len() && !(flush == Flush::KeepTail && is_tail(start, left, self.shape)) {
            let (cut, id) = self.write_one_leaf(&open[start..], left, flush);
            self.changes.added.push((open[start].key, id));
            self.emit(0, open[start].key, id)?;
            left -= cut.bytes;
            start += cut.count;
        }
        self.leaves.bytes = left;
        self.leaves.open = open;
        self.leaves.open.drain(..start);
        Ok(())
    }

    /// Writes a leaf of the first of `elements`, which have `total` bytes, as the free pages allow. Returns its page too.
    fn write_one_leaf(&mut self, elements: &[Element<'a>], total: usize, flush: Flush) -> (Cut, u64) {
        let placement = self.new.placement;
        let cuts = self.shape.cuts(elements.iter().map(Element::size), total, flush, placement);
        let best = cuts.best(u64::MAX);
        let run = cuts.run_lengths(best, placement).find_map(|min| {
            if best.is_long && matches!(placement, Placement::Dense | Placement::Packed) {
                self.new.tightest_run(min)
            } else {
                self.new.next_run(min, best.pages)
            }
        });
        let cut = run.filter(|run| run.pages < best.pages).map_or(best, |run| cuts.best(run.pages));
        let write =
            |buffer: &mut Vec<u8>, id| write_leaf(buffer, id, cut.pages as u32 - 1, &elements[..cut.count]);
        (cut, self.new.add_in(run, cut.pages, write))
    }

    /// A page of `height` is complete: it becomes an entry one level up.
    fn emit(&mut self, height: usize, key: &'a [u8], id: u64) -> Result<()> {
        if self.branches.len() <= height {
            self.branches.push(Branches::default());
        }
        self.append(height + 1, key, id)?;
        if self.branches[height].bytes > OPEN_PAGES * self.new.page_size() {
            self.flush_branches(height + 1, Flush::KeepTail)?;
        }
        Ok(())
    }

    /// Adds a child to the open entries of branch level `height`.
    fn append(&mut self, height: usize, key: &'a [u8], id: u64) -> Result<()> {
        let level = &mut self.branches[height - 1];
        if level.last_key.is_some_and(|last| last >= key) {
            return Err(self.unsorted());
        }
        level.last_key = Some(key);
        level.bytes += ELEMENT + key.len();
        level.open.push((key, id));
        Ok(())
    }

    fn flush_branches(&mut self, height: usize, flush: Flush) -> Result<()> {
        if let Some((key, id)) = self.branches[height - 1].held.take() {
            self.emit(height, key, id)?;
        }
        let open = std::mem::take(&mut self.branches[height - 1].open);
        let mut ends = cut_branches(&open, self.new.page_size(), flush == Flush::Close);
        if flush == Flush::KeepTail {
            ends.pop();
            ends.pop();
        }
        let mut start = 0;
        for end in ends {
            let children = &open[start..end];
            if children.len() < 2 {
                return Err(self.old.corrupt(self.at, "branch pages do not form a valid tree"));
            }
            let bytes = HEADER + children.iter().map(child_bytes).sum::<usize>();
            let pages = bytes.div_ceil(self.new.page_size()) as u64;
            let id = self.new.add(pages, |buffer, id| write_branch(buffer, id, pages as u32 - 1, children));
            self.emit(height, children[0].0, id)?;
            start = end;
        }
        let level = &mut self.branches[height - 1];
        level.open = open;
        level.open.drain(..start);
        level.bytes = level.open.iter().map(child_bytes).sum();
        Ok(())
    }

    fn flush(&mut self, height: usize, flush: Flush) -> Result<()> {
        if height == 0 { self.flush_leaves(flush) } else { self.flush_branches(height, flush) }
    }

    /// Whether the open entries of a level may become pages of their own: they must fill a quarter of a page,
    /// as in Go.
    fn can_close(&self, height: usize) -> bool {
        let enough = self.new.page_size() / 4;
        if height == 0 {
            return self.leaves.open.is_empty() || self.leaves.bytes >= enough;
        }
        let level = &self.branches[height - 1];
        level.open.is_empty() || (level.open.len() >= 2 && level.bytes >= enough)
    }

    /// Whether the open entries of a level would waste so much of their pages that the next page is merged with them.
    fn is_sparse(&self, height: usize) -> bool {
        height == 0
            && self.new.placement != Placement::Lowest
            && self.has_open(0)
            && self.shape.is_sparse(self.leaves.open.len(), self.leaves.bytes)
    }

    /// Whether the open entries may be merged with this old page. If it cannot be read, the merge reports that.
    fn may_merge_with(&self, id: u64, height: usize) -> bool {
        let is_too_long = |leaf: Page<'_>| {
            self.shape.is_too_long_to_merge(leaf.span() as usize, self.leaves.bytes, self.new.placement)
        };
        height > 0 || !(self.must_keep(id, 0) || self.old.page(id).is_ok_and(is_too_long))
    }

    fn has_open(&self, height: usize) -> bool {
        if height == 0 { !self.leaves.open.is_empty() } else { !self.branches[height - 1].open.is_empty() }
    }

    fn held(&mut self, height: usize) -> &mut Option<Child<'a>> {
        if height == 0 { &mut self.leaves.held } else { &mut self.branches[height - 1].held }
    }

    /// Adds an unchanged page of `height` (invariant 2).
    fn unchanged(&mut self, height: usize, key: &'a [u8], id: u64) -> Result<()> {
        for below in 0..=height {
            let pending = self.has_open(below) || (below < height && self.held(below).is_some());
            if !pending {
                continue;
            }
            if (!self.can_close(below) || self.is_sparse(below)) && self.may_merge_with(id, height) {
                return self.open(height, key, id);
            }
            self.flush(below, Flush::Close)?;
        }
        if let Some((key, id)) = self.held(height).replace((key, id)) {
            self.emit(height, key, id)?;
        }
        self.last_is_new = false;
        Ok(())
    }

    /// Takes an old page apart and passes what it holds to the levels below it.
    fn open(&mut self, height: usize, key: &'a [u8], id: u64) -> Result<()> {
        let page = self.consume(id, height)?;
        if height == 0 {
            self.changes.removed.push((key, id));
            for i in 0..page.count() {
                self.push(page.element(i)?)?;
            }
        } else {
            for i in 0..page.count() {
                let (key, child) = page.child(i)?;
                self.unchanged(height - 1, key, child)?;
            }
        }
        Ok(())
    }

    /// Whether any level above `height` has entries.
    fn any_above(&self, height: usize) -> bool {
        self.branches.iter().skip(height).any(|level| !level.open.is_empty() || level.held.is_some())
    }

    fn finish(&mut self, may_inline: bool) -> Result<NewRoot> {
        let flush = if self.last_is_new { Flush::CloseFull } else { Flush::Close };
        if !self.any_above(0) && self.leaves.held.is_none() {
            if may_inline && self.fits_inline() {
                let mut value = vec![0; BUCKET_HEADER];
                write_leaf(&mut value, 0, 0, &self.leaves.open);
                return Ok(NewRoot::Inline(value));
            }
            if self.leaves.open.is_empty() {
                let id = self.new.add(1, |buffer, id| write_leaf(buffer, id, 0, &[]));
                self.changes.added.push((&[], id));
                return Ok(NewRoot::Tree(id));
            }
        }
        if !self.can_close(0) {
            self.borrow_left(0)?;
            self.prepend_held_leaf()?;
        }
        self.flush_leaves(flush)?;
        for height in 1.. {
            let above = self.any_above(height);
            let level = &mut self.branches[height - 1];
            if !above && level.held.is_none() && level.open.len() == 1 {
                return Ok(NewRoot::Tree(level.open[0].1));
            }
            if level.open.is_empty() {
                match level.held.take() {
                    Some((_, id)) if !above => return Ok(NewRoot::Tree(id)),
                    Some((key, id)) => self.emit(height, key, id)?,
                    None => assert!(above, "a tree with elements has a root"),
                }
                continue;
            }
            if !self.can_close(height) {
                self.borrow_left(height)?;
                self.prepend_held_branch(height)?;
            }
            self.flush_branches(height, flush)?;
        }
        unreachable!("each level has fewer pages than the one below")
    }

    fn fits_inline(&self) -> bool {
        HEADER + self.leaves.bytes <= self.new.page_size() / 4 && !self.leaves.open.iter().any(|e| e.bucket)
    }

    /// Makes sure that a level with too few open entries holds an unchanged page, if need be by opening the
    /// nearest unchanged page further up. Does nothing when there is nothing to the left.
    ///
    /// A branch level never ends with one child and a new page to its left. New pages are emitted by
    /// `KeepTail`, which leaves at least a full page's worth open, or by `Close`. `Close` happens only in
    /// front of an unchanged page. That page is then held at its level, or taken apart into unchanged pages,
    /// the last of which is held further down. A leaf level can end like that (after one huge value), but a
    /// small leaf is allowed.
    fn borrow_left(&mut self, height: usize) -> Result<()> {
        if self.held(height).is_some() {
            return Ok(());
        }
        let Some(mut from) =
            (height + 1..=self.branches.len()).find(|h| self.held(*h).is_some() || self.has_open(*h))
        else {
            return Ok(());
        };
        if self.has_open(from) {
            return Ok(());
        }
        while from > height {
            let Some((_, id)) = self.held(from).take() else { break };
            let page = self.consume(id, from)?;
            for i in 0..page.count() {
                let (key, child) = page.child(i)?;
                if i + 1 < page.count() {
                    self.append(from, key, child)?;
                } else {
                    *self.held(from - 1) = Some((key, child));
                }
            }
            from -= 1;
        }
        Ok(())
    }

    fn prepend_held_leaf(&mut self) -> Result<()> {
        let Some((key, id)) = self.leaves.held.filter(|(_, id)| !self.must_keep(*id, 0)) else {
            return Ok(());
        };
        self.leaves.held = None;
        let page = self.consume(id, 0)?;
        self.changes.removed.push((key, id));
        let mut elements = Vec::with_capacity(page.count() + self.leaves.open.len());
        for i in 0..page.count() {
            let element = page.element(i)?;
            self.leaves.bytes += element.size();
            elements.push(element);
        }
        elements.append(&mut self.leaves.open);
        if !elements.is_sorted_by(|a, b| a.key < b.key) {
            return Err(self.unsorted());
        }
        self.leaves.open = elements;
        Ok(())
    }

    fn prepend_held_branch(&mut self, height: usize) -> Result<()> {
        let Some((_, id)) = self.branches[height - 1].held.take() else { return Ok(()) };
        let page = self.consume(id, height)?;
        let mut children = Vec::with_capacity(page.count() + 8);
        for i in 0..page.count() {
            children.push(page.child(i)?);
        }
        children.append(&mut self.branches[height - 1].open);
        if !children.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(self.unsorted());
        }
        let level = &mut self.branches[height - 1];
        level.bytes = children.iter().map(child_bytes).sum();
        level.open = children;
        Ok(())
    }
}
