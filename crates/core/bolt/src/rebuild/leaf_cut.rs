//! Where a leaf ends. Every leaf leaves a part of its last page unused, so the choice decides the size of the file.
//!
//! bbolt keeps two to four elements in a leaf however large they are (`splitTwo` and `rebalance` in its `node.go`). The
//! rules here waste no more than that under lasting updates, which `tests/e2e/tests/store_size.rs` checks. The exception
//! is values above 16 KiB that alternate with small ones: see `docs/internals/differences.md`.
//!
//! Every deletion copies the rest of its leaf. So, as in bbolt, a large element has few small ones beside it.

use crate::new_pages::Placement;
use crate::page::{COUNT_MAX, HEADER};

/// A leaf may be longer than usual up to this size. Two larger elements would save little by sharing a page, and leaves
/// of very different lengths leave long runs of free pages unused.
const LONG_LEAF_BYTES_MAX: usize = 88 << 10;
/// The most elements of a leaf that is longer than usual.
pub(super) const LONG_LEAF_COUNT_MAX: usize = 4;
/// The most elements of a leaf with one that exceeds the usual length and one that is much smaller. With only one,
/// alternating sizes would give each small element a page.
const MIXED_LEAF_COUNT_MAX: usize = 2;
/// The same if the larger one exceeds half a page. A defragmentation ignores this limit, because it costs space. So does
/// a leaf of one page, because a shorter one would be no cheaper to copy.
const MEDIUM_MIXED_LEAF_COUNT_MAX: usize = 8;
/// Sizes that differ by more than this factor count as much smaller and much larger.
const MIXED_FACTOR: usize = 4;

/// The fill of pages without an unused byte.
const FULL: usize = 1000;
/// Fills that differ by no more than this count as equal.
const FILL_TOLERANCE: usize = 15;
/// A shorter leaf is dense if its fill is at most this far below that of the best one.
const DENSE_TOLERANCE: usize = 30;
/// A leaf is sparse if more than one in this many of its bytes is unused.
const SPARSE_ONE_IN: usize = 16;

/// The lengths that leaves may have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeafShape {
    pub(crate) page_size: usize,
    /// The usual limit. Only a few large elements make a longer leaf.
    pub(crate) usual_pages: usize,
}

/// What follows the elements that are being divided among leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flush {
    /// More follows: hold enough back that the rest is never too small.
    KeepTail,
    /// Nothing follows: the last two pages share what is left.
    Close,
    /// Nothing follows, and the tree grows at its end: fill the pages, as the next commit will rewrite the
    /// last one.
    CloseFull,
}

/// A leaf of the first elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cut {
    pub(super) count: usize,
    pub(super) bytes: usize,
    pub(super) pages: u64,
    /// The used share of the pages, up to [`FULL`].
    fill: usize,
    /// Whether it is longer than usual.
    pub(super) is_long: bool,
}

/// The fullest leaf of each possible length, shortest first. There is at least one.
pub(super) struct Cuts(Vec<Cut>);

impl LeafShape {
    /// Bytes of elements that a leaf of the usual length holds.
    pub(super) fn capacity(self) -> usize {
        self.usual_pages * self.page_size - HEADER
    }

    fn pages_for(self, bytes: usize) -> usize {
        (HEADER + bytes).div_ceil(self.page_size)
    }

    /// Whether elements should be merged with the next leaf, because they are too few to fill pages of their own.
    pub(crate) fn is_sparse(self, count: usize, bytes: usize) -> bool {
        let length = self.pages_for(bytes) * self.page_size;
        let is_few = count < 2 || bytes < self.usual_pages / 2 * self.page_size;
        is_few && 2 * bytes <= LONG_LEAF_BYTES_MAX && (length - bytes) * SPARSE_ONE_IN > length
    }

    /// Whether a leaf of so many pages is too long to be copied for a merge with elements of so many bytes, which saves
    /// a page at most.
    pub(super) fn is_too_long_to_merge(self, pages: usize, bytes: usize, placement: Placement) -> bool {
        (placement == Placement::Dense || pages > self.usual_pages)
            && (pages - 1) * self.page_size > MIXED_FACTOR * bytes
    }

    /// The most elements of a leaf that has so many `bytes`, in elements of these sizes.
    fn count_max(self, bytes: usize, smallest: usize, largest: usize, placement: Placement) -> usize {
        let has_medium = largest > self.page_size / 2 && HEADER + bytes > self.page_size;
        if largest <= MIXED_FACTOR * smallest {
            COUNT_MAX
        } else if largest > self.capacity() {
            MIXED_LEAF_COUNT_MAX
        } else if has_medium && placement == Placement::Dense {
            MEDIUM_MIXED_LEAF_COUNT_MAX
        } else {
            COUNT_MAX
        }
    }

    /// The leaves that can be made of the first of some elements, which have these `sizes` and `total` bytes.
    pub(super) fn cuts(
        self,
        sizes: impl Iterator<Item = usize>,
        total: usize,
        flush: Flush,
        placement: Placement,
    ) -> Cuts {
        // A full leaf beside a nearly empty one would split again with the next key that is inserted.
        let is_shared = flush == Flush::Close && total > self.capacity() && total <= 2 * self.capacity();
        let usual_pages = if is_shared { self.pages_for(total / 2) } else { self.usual_pages };
        let mut cuts = Vec::with_capacity(usual_pages + LONG_LEAF_COUNT_MAX);
        let mut cut = Cut { count: 0, bytes: 0, pages: 0, fill: 0, is_long: false };
        let mut capacity = 0;
        let (mut smallest, mut largest) = (usize::MAX, 0);
        for size in sizes {
            (smallest, largest) = (smallest.min(size), largest.max(size));
            let bytes = cut.bytes + size;
            if cut.count >= self.count_max(bytes, smallest, largest, placement) {
                break;
            }
            if bytes > capacity {
                let pages = self.pages_for(bytes);
                if cut.count > 0 {
                    let may_be_long = cut.count < LONG_LEAF_COUNT_MAX && bytes <= LONG_LEAF_BYTES_MAX;
                    if pages > usual_pages && !may_be_long {
                        break;
                    }
                    cuts.push(cut);
                }
                (cut.pages, cut.is_long) = (pages as u64, pages > usual_pages);
                capacity = pages * self.page_size - HEADER;
            }
            (cut.count, cut.bytes) = (cut.count + 1, bytes);
        }
        assert!(cut.count > 0, "a leaf needs an element");
        cuts.push(cut);
        // Before the last leaf, a cut also decides how full that one is. A rest that needs two leaves costs another page.
        let longest = cut.bytes;
        let decides_last = flush == Flush::Close && total <= 2 * longest;
        for cut in &mut cuts {
            let (pages, rest) = (cut.pages as usize, total - cut.bytes);
            cut.fill = match (rest, flush) {
                // Later commits will fill it.
                (0, Flush::CloseFull) => FULL - FILL_TOLERANCE,
                (1.., _) if decides_last => {
                    let rest_pages = self.pages_for(rest) + usize::from(rest > longest);
                    total * FULL / ((pages + rest_pages) * self.page_size)
                }
                _ => cut.bytes * FULL / (pages * self.page_size),
            };
        }
        Cuts(cuts)
    }
}

impl Cuts {
    /// The fullest leaf of at most `pages_max` pages, which must suffice for the shortest. Among equals, it is the
    /// one whose length is closest to the usual limit.
    pub(super) fn best(&self, pages_max: u64) -> Cut {
        let fitting = self.0.iter().filter(|cut| cut.pages <= pages_max);
        let fill = fitting.clone().map(|cut| cut.fill).max().expect("the shortest leaf fits");
        let mut equals = fitting.filter(|cut| cut.fill + FILL_TOLERANCE >= fill);
        let usual = equals.clone().rfind(|cut| !cut.is_long);
        *usual.or_else(|| equals.next()).expect("one leaf has that fill")
    }

    /// The lengths in pages that a free run must have, in the order in which runs are searched for them.
    pub(super) fn run_lengths(&self, best: Cut, placement: Placement) -> impl Iterator<Item = u64> {
        let dense = self.0.iter().position(|cut| cut.fill + DENSE_TOLERANCE >= best.fill);
        let dense = dense.expect("the best leaf is dense");
        let (first, shorter) = match placement {
            Placement::Dense | Placement::Packed => (self.0[dense], &self.0[..dense]),
            Placement::DenseOnly => (self.0[dense], &[][..]),
            Placement::Lowest => (self.0[0], &[][..]),
        };
        let shorter = shorter.iter().rev().filter(|cut| cut.count >= 2);
        std::iter::once(first.pages).chain(shorter.map(|cut| cut.pages))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHAPE: LeafShape = LeafShape { page_size: 4096, usual_pages: 4 };

    /// The elements of each leaf, for `count` elements of one size and free runs of `pages_max` pages.
    fn leaves(size: usize, mut count: usize, flush: Flush, pages_max: u64) -> Vec<usize> {
        let mut leaves = Vec::new();
        while count > 0 {
            let cut = SHAPE
                .cuts(std::iter::repeat_n(size, count), size * count, flush, Placement::Dense)
                .best(pages_max);
            leaves.push(cut.count);
            count -= cut.count;
        }
        leaves
    }

    #[test]
    fn small_elements_fill_leaves_of_the_usual_length() {
        assert_eq!(leaves(1085, 34, Flush::CloseFull, u64::MAX), [15, 15, 4]);
        assert_eq!(leaves(1085, 13, Flush::Close, u64::MAX), [13]);
        assert_eq!(leaves(1085, 16, Flush::Close, u64::MAX), [11, 5]);
        assert_eq!(leaves(1085, 7, Flush::Close, 1), [3, 3, 1]);
    }

    #[test]
    fn large_elements_share_a_long_leaf_only_if_that_saves_pages() {
        assert_eq!(leaves(17_085, 8, Flush::Close, u64::MAX), [4, 4]);
        assert_eq!(leaves(64_085, 3, Flush::Close, u64::MAX), [1, 1, 1]);
        assert_eq!(leaves(140_000, 2, Flush::Close, u64::MAX), [1, 1]);
    }

    #[test]
    fn a_medium_element_has_few_small_ones_beside_it_until_a_defragmentation() {
        let sizes = || std::iter::once(6000).chain(std::iter::repeat_n(250, 100));
        let count =
            |placement| SHAPE.cuts(sizes(), sizes().sum(), Flush::KeepTail, placement).best(u64::MAX).count;
        assert_eq!([Placement::Dense, Placement::Packed].map(count), [8, 42]);
    }

    #[test]
    fn a_single_element_goes_into_a_short_run_only_as_a_last_resort() {
        let cuts = SHAPE.cuts(std::iter::repeat_n(4285, 20), 20 * 4285, Flush::Close, Placement::Dense);
        let lengths = |placement| cuts.run_lengths(cuts.best(u64::MAX), placement).collect::<Vec<_>>();
        assert_eq!(lengths(Placement::Dense), [5, 4, 3]);
        assert_eq!(lengths(Placement::DenseOnly), [5]);
        assert_eq!(lengths(Placement::Lowest), [2]);
    }

    #[test]
    fn few_elements_are_sparse_unless_they_fill_their_pages() {
        let sparse = [(1, 4285), (1, 33_085), (3, 3255), (5, 5425)];
        let dense = [(1, 4000), (1, 64_085), (2, 8570), (8, 8680)];
        assert!(sparse.into_iter().all(|(count, bytes)| SHAPE.is_sparse(count, bytes)));
        assert!(!dense.into_iter().any(|(count, bytes)| SHAPE.is_sparse(count, bytes)));
    }
}
