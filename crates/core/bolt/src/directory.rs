//! The leaf directory of one bucket. It maps the beginning of each leaf's first key to the leaf's page, in
//! memory, so that a get reads one leaf and no branch. It takes 32 bytes per leaf.
//!
//! A directory is immutable and shared by the views of its transaction; a commit makes the next one, which shares
//! all chunks that did not change.
//!
//! Invariants:
//! 1. One entry per leaf of the tree, in key order. Its head is the first 24 bytes of the key that the leaf's
//!    parent has for it, zeros where the key is shorter; so heads never descend.
//! 2. Equal heads are told apart by the first keys of the leaves themselves, which lie between the parent's key and
//!    the next one.
//! 3. No chunk is empty.

use std::sync::Arc;

use crate::error::Result;
use crate::page::{Page, Pages};
use crate::rebuild::LeafChanges;

/// Most entries of a chunk.
const CHUNK_MAX: usize = 512;
/// A chunk below this is joined to its left neighbour when there is room.
const CHUNK_MIN: usize = 128;
/// The bits of a head that follow a revision, which has 17 bytes.
const PADDING_BITS: u32 = 7 * 8;

/// The first 24 bytes of a key, as big-endian numbers. That covers every key of etcd's `key` bucket, where all changes
/// of one transaction share the first eight. Each comparison of equal heads reads a leaf, which may not be cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Head(u64, u64, u64);

impl Head {
    /// The distance to a head that is not below this one, as far as the first eight bytes show it.
    #[inline]
    fn distance_to(self, other: Head) -> u64 {
        other.0 - self.0
    }

    /// The same for a head with equal first eight bytes. In the `key` bucket, it is the difference of the sub-revisions.
    #[inline]
    fn sub_distance_to(self, other: Head) -> u64 {
        let rest = |head: Head| u128::from(head.1) << u64::BITS | u128::from(head.2);
        u64::try_from((rest(other) - rest(self)) >> PADDING_BITS).unwrap_or(u64::MAX)
    }
}

/// A leaf: the head of its key, and its page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) head: Head,
    pub(crate) page: u64,
}

/// The leaf to search for a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub(crate) page: u64,
    /// Whether the leaf's head equals the key's.
    is_tie: bool,
    /// Distance from the leaf's head to the key's head (`from`) and to the next leaf's head (`width`).
    from: u64,
    width: u64,
}

impl Target {
    fn of(place: Place) -> Target {
        Target { page: place.page, is_tie: false, from: 0, width: 0 }
    }

    /// The probable position of the key among the `count` entries of the leaf. It is exact when the heads are
    /// consecutive numbers, as they mostly are.
    #[inline]
    pub(crate) fn position(&self, count: usize) -> usize {
        let at = if self.width == 0 { count / 2 } else { share(self.from, self.width, count) };
        at.min(count.saturating_sub(1))
    }
}

/// About `count * from / width`, for `from` up to `width`: the position in a list whose ends are `width`
/// apart of an element that is `from` away from the first.
#[inline]
fn share(from: u64, width: u64, count: usize) -> usize {
    // No list here has more than 65,535 elements. With 48 bits of the heads there is room for the product.
    let shift = (u64::BITS - width.leading_zeros()).saturating_sub(48);
    ((from >> shift) * (count as u64 & 0xffff) / (width >> shift).max(1)) as usize
}

/// Number of places whose head is not above `head`. There must be at least one. Heads are mostly spread
/// evenly over the leaves, so the search begins where the head should be and widens from there.
#[inline]
fn rank_by_head(places: &[Place], head: Head) -> usize {
    let (first, last) = (places[0].head, places[places.len() - 1].head);
    if last <= head {
        return places.len();
    }
    // Invariant: the head at `low` is not above `head`, the one at `high` is.
    let guess =
        share(first.distance_to(head), first.distance_to(last), places.len() - 1).min(places.len() - 2);
    let (mut low, mut high, mut step) = (0, places.len() - 1, 1);
    if places[guess].head <= head {
        low = guess;
        while low + step < high && places[low + step].head <= head {
            low += step;
            step *= 2;
        }
        high = high.min(low + step);
    } else {
        high = guess;
        while high > low + step && places[high - step].head > head {
            high -= step;
            step *= 2;
        }
        low = high.saturating_sub(step);
    }
    low + 1 + places[low + 1..high].partition_point(|place| place.head <= head)
}

/// Leaves by first key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Directory {
    /// Head of each chunk's first entry.
    heads: Vec<Head>,
    chunks: Vec<Arc<[Place]>>,
}

/// The head of a key. A smaller key never has a larger head.
#[inline]
pub(crate) fn head(key: &[u8]) -> Head {
    let mut words = [[0; 8]; 3];
    let len = key.len().min(size_of::<Head>());
    words.as_flattened_mut()[..len].copy_from_slice(&key[..len]);
    let [first, second, third] = words.map(u64::from_be_bytes);
    Head(first, second, third)
}

fn first_key<'a>(page: &Page<'a>) -> Result<&'a [u8]> {
    if page.count() == 0 { Ok(&[]) } else { page.key(0) }
}

impl Directory {
    /// From all leaves of a tree in key order.
    pub(crate) fn new(places: &[Place]) -> Directory {
        let mut directory = Directory::default();
        for chunk in places.chunks(CHUNK_MAX) {
            directory.push(chunk.to_vec());
        }
        directory
    }

    fn push(&mut self, mut chunk: Vec<Place>) {
        if chunk.len() < CHUNK_MIN
            && let Some(last) = self.chunks.last()
            && last.len() + chunk.len() <= CHUNK_MAX
        {
            chunk.splice(0..0, last.iter().copied());
            self.chunks.pop();
            self.heads.pop();
        }
        if let Some(first) = chunk.first() {
            self.heads.push(first.head);
            self.chunks.push(chunk.into());
        }
    }

    /// Number of leaves.
    pub(crate) fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len()).sum()
    }

    pub(crate) fn places(&self) -> impl Iterator<Item = Place> + '_ {
        self.chunks.iter().flat_map(|chunk| chunk.iter().copied())
    }

    /// The leaf that covers `key`, given what [`Directory::guess`] has answered. A leaf is read from `pages`
    /// only to decide between equal heads.
    #[inline]
    pub(crate) fn settle(&self, guess: Target, key: &[u8], pages: &Pages) -> Result<Target> {
        // The last leaf whose head is not above the key's covers the key, unless its own key has the same head and is
        // above.
        if guess.is_tie && first_key(&pages.page(guess.page)?)? > key {
            return self.find_equal(key, head(key), pages);
        }
        Ok(guess)
    }

    /// The leaf that covers `key`, found without reading a leaf. It can be wrong only when heads are equal,
    /// for keys below the leaf's first one. `None` when there is no tree.
    #[inline]
    pub(crate) fn guess(&self, key: &[u8]) -> Option<Target> {
        let head = head(key);
        let Some(chunk) = self.heads.partition_point(|first| *first <= head).checked_sub(1) else {
            return self.chunks.first().map(|chunk| Target::of(chunk[0]));
        };
        let places = &self.chunks[chunk];
        let index = rank_by_head(places, head) - 1;
        let place = places[index];
        let next = places.get(index + 1).map(|next| next.head).or_else(|| self.heads.get(chunk + 1).copied());
        // How far into the leaf the key is, if keys are spread evenly.
        let (from, width) = match next {
            Some(next) if next.0 == place.head.0 => {
                (place.head.sub_distance_to(head), place.head.sub_distance_to(next))
            }
            _ => (place.head.distance_to(head), next.map_or(0, |next| place.head.distance_to(next))),
        };
        Some(Target { page: place.page, is_tie: place.head == head, from, width })
    }

    /// The covering leaf when heads equal to the key's exist: the last of them whose first key is not above `key`,
    /// else the leaf before them.
    #[cold]
    fn find_equal(&self, key: &[u8], head: Head, pages: &Pages) -> Result<Target> {
        let low = self.rank(|place| place.head < head);
        let high = self.rank(|place| place.head <= head);
        let (mut from, mut to) = (low, high);
        while from < to {
            let middle = usize::midpoint(from, to);
            let leaf = pages.page(self.at(middle).page)?;
            if first_key(&leaf)? <= key { from = middle + 1 } else { to = middle }
        }
        Ok(Target::of(self.at(from.saturating_sub(1))))
    }

    /// Number of places for which `below` holds. It must hold for a prefix of them.
    fn rank(&self, below: impl Fn(&Place) -> bool) -> usize {
        let full = self.chunks.partition_point(|chunk| below(&chunk[chunk.len() - 1]));
        let before: usize = self.chunks[..full].iter().map(|chunk| chunk.len()).sum();
        before + self.chunks.get(full).map_or(0, |chunk| chunk.partition_point(below))
    }

    fn at(&self, mut index: usize) -> Place {
        for chunk in &self.chunks {
            if index < chunk.len() {
                return chunk[index];
            }
            index -= chunk.len();
        }
        unreachable!("index within the directory")
    }

    /// The directory after a commit that changed these leaves. `pages` is the old state, in which the leaves that
    /// stay can be read. An error means the old file contradicts itself.
    pub(crate) fn apply(&self, changes: &LeafChanges<'_>, pages: &Pages) -> Result<Directory> {
        let mut gone: Vec<u64> =
            changes.removed.iter().map(|child| child.1).chain(changes.removed_root).collect();
        gone.sort_unstable();
        let mut touched: Vec<usize> = Vec::new();
        let all = changes.removed.iter().chain(&changes.added);
        for (key, _) in all {
            touched.extend(self.chunks_of(head(key)));
        }
        if changes.removed_root.is_some() && !self.chunks.is_empty() {
            touched.push(0);
        }
        touched.sort_unstable();
        touched.dedup();

        let mut next = Directory::default();
        let mut added = changes.added.as_slice();
        let mut removed = 0;
        let mut touched = touched.into_iter().peekable();
        let mut chunk = 0;
        while chunk < self.chunks.len() {
            if touched.next_if_eq(&chunk).is_none() {
                next.heads.push(self.heads[chunk]);
                next.chunks.push(self.chunks[chunk].clone());
                chunk += 1;
                continue;
            }
            let start = chunk;
            chunk += 1;
            while touched.next_if_eq(&chunk).is_some() {
                chunk += 1;
            }
            // Leaves added below the head of the next untouched chunk belong here. One with an equal head
            // would have touched that chunk.
            let end = self.heads.get(chunk).copied();
            let here = added.partition_point(|child| end.is_none_or(|end| head(child.0) < end));
            let (mine, rest) = added.split_at(here);
            added = rest;
            let old: Vec<Place> =
                self.chunks[start..chunk].iter().flat_map(|chunk| chunk.iter().copied()).collect();
            let kept: Vec<Place> =
                old.iter().copied().filter(|place| gone.binary_search(&place.page).is_err()).collect();
            removed += old.len() - kept.len();
            next.extend(&merge(&kept, mine, pages)?, chunk == self.chunks.len());
        }
        if self.chunks.is_empty() {
            next.extend(&merge(&[], added, pages)?, true);
            added = &[];
        }
        if removed != gone.len() || !added.is_empty() || !next.heads.is_sorted() {
            return Err(pages.corrupt(0, "the keys of a bucket are out of order"));
        }
        Ok(next)
    }

    /// The chunks in which a place with this head lies or would lie.
    fn chunks_of(&self, head: Head) -> std::ops::Range<usize> {
        if self.chunks.is_empty() {
            return 0..0;
        }
        let end = self.heads.partition_point(|first| *first <= head).max(1);
        let start =
            self.chunks[..end].partition_point(|chunk| chunk[chunk.len() - 1].head < head).min(end - 1);
        start..end
    }

    /// Adds the places as chunks; `is_end` says that no others follow.
    fn extend(&mut self, places: &[Place], is_end: bool) {
        // At the end the full chunks come first, because the bucket mostly grows there. Elsewhere all get the same
        // share. A full chunk would split again with the next leaf that it gets, each time into itself and a tiny one,
        // and every commit goes through all chunks.
        let parts = places.len().div_ceil(CHUNK_MAX).max(1);
        let most = if is_end { CHUNK_MAX } else { places.len().div_ceil(parts).max(1) };
        for chunk in places.chunks(most) {
            self.push(chunk.to_vec());
        }
    }
}

/// Merges leaves that stay with leaves that are new, both in key order.
fn merge(kept: &[Place], added: &[(&[u8], u64)], pages: &Pages) -> Result<Vec<Place>> {
    let mut merged = Vec::with_capacity(kept.len() + added.len());
    let mut kept = kept.iter().copied().peekable();
    for (key, page) in added {
        let head = head(key);
        while let Some(place) = kept.peek() {
            let before = match place.head.cmp(&head) {
                std::cmp::Ordering::Less => true,
                std::cmp::Ordering::Greater => false,
                std::cmp::Ordering::Equal => first_key(&pages.page(place.page)?)? < *key,
            };
            if !before {
                break;
            }
            merged.push(*place);
            kept.next();
        }
        merged.push(Place { head, page: *page });
    }
    merged.extend(kept);
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use disk::mem::MemDisk;
    use rand::Rng;

    use super::*;
    use crate::tests::support::{open, rng, small};

    fn place(first: u64, page: u64) -> Place {
        Place { head: Head(first, 0, 0), page }
    }

    /// Heads keep the order of keys of any length, which is all that the directory asks of them.
    #[test]
    fn heads_never_descend() {
        let mut rng = rng(1);
        let mut keys: Vec<Vec<u8>> = (0..2000)
            .map(|_| (0..rng.random_range(0..30)).map(|_| u8::from(rng.random_ratio(1, 10))).collect())
            .collect();
        keys.sort();
        assert!(keys.is_sorted_by_key(|key| head(key)));
    }

    /// Compares with a plain search, for heads that are close together, far apart, equal, and from the whole
    /// range.
    #[test]
    fn a_rank_is_that_of_a_plain_search() {
        let mut rng = rng(7);
        for round in 0..400 {
            let len = rng.random_range(1..600);
            let mut heads: Vec<u64> = (0..len)
                .map(|_| match rng.random_range(0..if round % 2 == 0 { 2 } else { 5 }) {
                    0 => rng.random_range(0..40),
                    1 => rng.random_range(1_000..1_000_000),
                    2 => rng.random(),
                    3 => 0,
                    _ => u64::MAX,
                })
                .collect();
            heads.sort_unstable();
            let places: Vec<Place> = heads.iter().map(|head| place(*head, 0)).collect();
            let near = heads.iter().flat_map(|head| [head.saturating_sub(1), *head, head.saturating_add(1)]);
            for head in near.chain([rng.random()]).filter(|head| *head >= heads[0]) {
                let plain = heads.partition_point(|other| *other <= head);
                assert_eq!(rank_by_head(&places, Head(head, 0, 0)), plain, "{head} in {heads:?}");
            }
        }
    }

    #[test]
    fn a_share_is_within_the_list() {
        let mut rng = rng(8);
        for _ in 0..10_000 {
            let width = rng.random::<u64>() >> rng.random_range(0..64);
            let (width, count) = (width.max(1), rng.random_range(0..65_536));
            let from = rng.random_range(0..=width);
            assert!(share(from, width, count) <= count, "{from} of {width}, {count}");
        }
        assert_eq!((share(5, 10, 100), share(0, 1, 7), share(u64::MAX / 2, u64::MAX, 1_000)), (50, 0, 499));
    }

    #[test]
    fn a_position_within_a_transaction_follows_from_the_sub_revision() {
        let key = |sub: u64| [&7_u64.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat();
        let places: Vec<Place> =
            (0..40).map(|leaf| Place { head: head(&key(leaf * 15)), page: 2 + leaf }).collect();
        let directory = Directory::new(&places);
        for sub in 0..39 * 15 {
            let target = directory.guess(&key(sub)).unwrap();
            assert_eq!((target.page, target.position(15)), (2 + sub / 15, sub as usize % 15));
        }
    }

    /// The place in the leaf is within it, and exact where keys are consecutive.
    #[test]
    fn positions_are_within_the_leaf() {
        let places: Vec<Place> = (0..1000).map(|i| place(100 + i * 16, 2 + i)).collect();
        let directory = Directory::new(&places);
        for n in 100..100 + 1000 * 16 - 16 {
            let target = directory.guess(&u64::to_be_bytes(n)).unwrap();
            assert_eq!((target.page, target.position(16)), (2 + (n - 100) / 16, (n as usize - 100) % 16));
        }
        let last = directory.guess(&[0xff; 8]).unwrap();
        assert!(last.page == 1001 && last.position(16) < 16);
        let below = directory.guess(b"").unwrap();
        assert!(below.page == 2 && below.position(0) == 0);
        let far = Directory::new(&[place(0, 2), place(u64::MAX, 3)]);
        assert!(far.guess(&[0xff; 7]).unwrap().position(65_000) < 65_000);
    }

    /// A wrong guess costs several reads from the disk, and hides them from `View::is_cached`.
    #[test]
    fn the_leaves_of_one_transaction_are_told_apart_without_reading_them() {
        let key = |n: u64| [&(n / 3_000).to_be_bytes()[..], b"_", &(n % 3_000).to_be_bytes()].concat();
        let places: Vec<Place> = (0..2_000).map(|i| Place { head: head(&key(i * 7)), page: 2 + i }).collect();
        let directory = Directory::new(&places);
        for n in 0..2_000 * 7 {
            assert_eq!(directory.guess(&key(n)).unwrap().page, 2 + n / 7, "{n}");
        }
    }

    /// A compaction that deletes one old record rewrites its leaf, often as two, because most free pages are single
    /// ones. After months of that there was a chunk for almost every leaf.
    #[test]
    fn leaves_that_split_one_by_one_leave_few_chunks() {
        let db = open(&MemDisk::new(), &small()).unwrap();
        let leaves = 4 * CHUNK_MAX as u64;
        let places: Vec<Place> = (0..leaves).map(|i| place(i * 16, 10 + i)).collect();
        let mut directory = Directory::new(&places);
        for n in 0..300 {
            let old = CHUNK_MAX as u64 + n;
            let (left, right) = (u64::to_be_bytes(old * 16), u64::to_be_bytes(old * 16 + 8));
            let changes = LeafChanges {
                added: vec![(&left[..], 10_000 + 2 * n), (&right[..], 10_001 + 2 * n)],
                removed: vec![(&left[..], 10 + old)],
                removed_root: None,
            };
            directory = directory.apply(&changes, &db.state.pages).unwrap();
        }
        assert_eq!(directory.len(), places.len() + 300);
        assert!(directory.chunks.len() <= directory.len() / CHUNK_MIN, "{} chunks", directory.chunks.len());
    }
}
