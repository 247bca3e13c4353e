//! Reads whatever is left of a corrupt file, for offline tools. Only [`Salvage::suspects`] uses checksums, so the caller
//! must judge the entries: this only guarantees that they lie within well-formed pages.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use disk::{Disk, OpenMode};

use crate::alloc::Extent;
use crate::checksums::{self, Checksums};
use crate::db::Options;
use crate::error::{Error, Result};
use crate::meta;
use crate::page::{HEIGHT_MAX, Page, Pages, Root};
use crate::read::Entry;

/// Each leaf that fails its checksum costs another pass over the rest of the bucket, so the search ends after this many.
const CORRUPT_LEAVES_MAX: usize = 16;

/// A file that is opened without any check of its trees.
#[derive(Debug)]
pub struct Salvage {
    pages: Pages,
    /// The root that the newest valid meta page names.
    root: Option<u64>,
}

/// The readable part of a bucket.
#[derive(Clone, Debug, Default)]
pub struct PartialBucket<'a> {
    /// The entries.
    pub entries: BTreeMap<&'a [u8], &'a [u8]>,
    /// For each unreadable place, the key before it; empty if there is none.
    pub holes: BTreeSet<&'a [u8]>,
}

/// The contents of the leaves that are well-formed, but do not match their checksums.
#[derive(Clone, Debug, Default)]
pub struct Suspects<'a> {
    /// The entries. Any of their keys and values may be wrong.
    pub entries: Vec<Entry<'a>>,
    /// Whether there are more such leaves than were collected.
    pub is_partial: bool,
}

/// The buckets of one state of the file, by name.
pub type Buckets<'a> = BTreeMap<&'a [u8], PartialBucket<'a>>;

impl Salvage {
    /// Opens a file for reading, without a lock. It may be truncated or lack both meta pages.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Salvage> {
        let file = disk.open(path, OpenMode::Read, 0)?;
        let len = file.len()?;
        let meta = match meta::find(&*file, path, u64::MAX) {
            Ok(found) => Some(found.meta),
            Err(Error::Corrupt(_)) => None,
            Err(error) => return Err(error),
        };
        let page_size = meta.map_or(Options::default().page_size, |meta| meta.page_size);
        let high_water = meta.map_or(u64::MAX, |meta| meta.high_water).min(len / u64::from(page_size)).max(2);
        let pages = Pages::new(file.map(len)?, path, page_size, high_water);
        Ok(Salvage { pages, root: meta.map(|meta| meta.root) })
    }

    /// The buckets of the current state. Empty if its root is lost.
    pub fn buckets(&self) -> Buckets<'_> {
        self.root.map(|root| self.buckets_below(root, None)).unwrap_or_default()
    }

    /// The buckets below the root that `rank` gives the highest number, among all roots in the file. Free pages often
    /// still hold roots of earlier states. `rank` sees only the bucket `name` of each.
    pub fn best_buckets(&self, name: &[u8], rank: impl Fn(&PartialBucket<'_>) -> u64) -> Buckets<'_> {
        let roots = self.leaves().filter(|leaf| leaf.count() > 0 && leaf.element(0).is_ok_and(|e| e.bucket));
        let best = roots.max_by_key(|root| self.buckets_below(root.id(), Some(name)).get(name).map(&rank));
        best.map(|root| self.buckets_below(root.id(), None)).unwrap_or_default()
    }

    /// The plain entries of every leaf in the file, whichever bucket it belongs to and whether or not it is free.
    pub fn all_entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let elements = self.leaves().flat_map(|leaf| {
            (0..leaf.count()).filter(move |i| !is_zeroed(leaf, *i)).filter_map(move |i| leaf.element(i).ok())
        });
        elements.filter(|element| !element.bucket).map(|element| (element.key, element.value))
    }

    /// Compares the current leaves of the bucket `name` with the checksum files in `dir`. Finds nothing if those do not
    /// cover this state of the file, or if the file is truncated.
    pub fn suspects(&self, disk: &Arc<dyn Disk>, dir: &Path, name: &[u8]) -> Result<Suspects<'_>> {
        let mut suspects = Suspects::default();
        let file = disk.open(&self.pages.path, OpenMode::Read, 0)?;
        let found = match meta::find(&*file, &self.pages.path, file.len()?) {
            Err(Error::Corrupt(_)) => return Ok(suspects),
            found => found?,
        };
        let leaves = self.stored_leaves(found.meta.root, name);
        let mut rest = &leaves[..];
        for nth in 0..=CORRUPT_LEAVES_MAX {
            let mut audit = checksums::audit(&**disk, dir, &*file, &found)?;
            rest.iter().try_for_each(|(extent, _)| audit.visit(&self.pages, *extent))?;
            // An audit reports only the first mismatch among the leaves that it has visited.
            let page = match Checksums::open(disk, dir, audit, &self.pages, &found, None) {
                Ok(_) => break,
                Err(Error::Corrupt(corruption)) => corruption.offset / self.pages.page_size as u64,
                Err(error) => return Err(error),
            };
            let at = rest.iter().position(|(extent, _)| (extent.start..extent.end()).contains(&page));
            let Some(at) = at.filter(|_| nth < CORRUPT_LEAVES_MAX) else {
                suspects.is_partial = true;
                break;
            };
            suspects.entries.extend(collect(vec![Some(rest[at].1)]).entries);
            rest = &rest[at + 1..];
        }
        Ok(suspects)
    }

    /// The readable leaves of a bucket, each with the pages that hold it. An inline bucket lies in its parent's leaf.
    fn stored_leaves(&self, root: u64, name: &[u8]) -> Vec<(Extent, Page<'_>)> {
        let extent = |page: Page<'_>| Extent { start: page.id(), pages: page.span() };
        let bucket = self.tree(root).into_iter().flatten().find_map(|parent| {
            let index = (0..parent.count()).find(|i| parent.key(*i).is_ok_and(|key| key == name))?;
            Some((parent, parent.bucket(index).ok()?.root))
        });
        match bucket {
            Some((_, Root::Tree(root))) => {
                self.tree(root).into_iter().flatten().map(|leaf| (extent(leaf), leaf)).collect()
            }
            Some((parent, Root::Inline(leaf))) => vec![(extent(parent), leaf)],
            None => Vec::new(),
        }
    }

    fn leaves(&self) -> impl Iterator<Item = Page<'_>> {
        let mut next = 2;
        let pages = std::iter::from_fn(move || {
            (next < self.pages.high_water).then(|| {
                let page = self.pages.page(next).ok();
                // Overflow pages hold values, which may look like pages.
                next += page.map_or(1, |page| page.span());
                page
            })
        });
        pages.flatten().filter(Page::is_leaf)
    }

    fn buckets_below(&self, root: u64, only: Option<&[u8]>) -> Buckets<'_> {
        let mut buckets = Buckets::new();
        for leaf in self.tree(root).into_iter().flatten() {
            for i in 0..leaf.count() {
                let Ok(name) = leaf.key(i) else { continue };
                if only.is_some_and(|only| only != name) {
                    continue;
                }
                let leaves = match leaf.bucket(i).map(|bucket| bucket.root) {
                    Ok(Root::Tree(root)) => self.tree(root),
                    Ok(Root::Inline(page)) => vec![Some(page)],
                    Err(_) => vec![None],
                };
                buckets.insert(name, collect(leaves));
            }
        }
        buckets
    }

    /// The leaves of a tree in order, with `None` for each subtree that cannot be read.
    fn tree(&self, root: u64) -> Vec<Option<Page<'_>>> {
        let (mut leaves, mut seen) = (Vec::new(), BTreeSet::new());
        let mut stack = vec![(Some(root), 0)];
        while let Some((id, level)) = stack.pop() {
            let id = id.filter(|id| level <= HEIGHT_MAX && seen.insert(*id));
            match id.and_then(|id| self.pages.page(id).ok()) {
                Some(page) if page.is_leaf() => leaves.push(Some(page)),
                Some(page) if page.count() > 0 => {
                    let children =
                        (0..page.count()).rev().map(|i| page.child(i).ok().map(|(_, child)| child));
                    stack.extend(children.map(|child| (child, level + 1)));
                }
                _ => leaves.push(None),
            }
        }
        leaves
    }
}

/// Whether an element lies in an overflow page that was zeroed. A key of zeros sorts first, so anywhere else it gives
/// that away. The zeros may begin in the value before it.
fn is_zeroed(leaf: Page<'_>, i: usize) -> bool {
    let has_zero_key =
        |i| i > 0 && i < leaf.count() && leaf.key(i).is_ok_and(|key| key.iter().all(|byte| *byte == 0));
    has_zero_key(i)
        || (has_zero_key(i + 1) && leaf.element(i).is_ok_and(|element| element.value.ends_with(&[0])))
}

fn collect(leaves: Vec<Option<Page<'_>>>) -> PartialBucket<'_> {
    let mut bucket = PartialBucket::default();
    let mut last: &[u8] = &[];
    for leaf in leaves {
        let Some(leaf) = leaf else {
            bucket.holes.insert(last);
            continue;
        };
        for i in 0..leaf.count() {
            match leaf.element(i) {
                Ok(element) if (1..=crate::KEY_MAX).contains(&element.key.len()) && !is_zeroed(leaf, i) => {
                    bucket.entries.insert(element.key, element.value);
                    last = element.key;
                }
                _ => drop(bucket.holes.insert(last)),
            }
        }
    }
    bucket
}

#[cfg(test)]
mod tests {
    use disk::mem::MemDisk;

    use super::*;
    use crate::bulk::BulkWriter;

    const KEYS: u32 = 600;
    const PAGE: u64 = 4096;

    #[test]
    fn suspects_are_the_entries_of_the_leaves_that_fail_their_checksums() {
        // An inline bucket, an intact file, two corrupt leaves, and more than the limit.
        for (keys, flipped) in
            [(1, vec![0]), (KEYS, vec![]), (KEYS, vec![5, 400]), (2 * KEYS, (0..2 * KEYS).collect())]
        {
            let (disk, path, dir): (Arc<dyn Disk>, _, _) =
                (Arc::new(MemDisk::new()), Path::new("/db"), Path::new("/sums"));
            let options = Options { leaf_pages: 1, checksums: Some(dir.into()), ..Options::default() };
            let value = |n: u32| format!("value {n:074}").into_bytes();
            let mut writer = BulkWriter::create(&*disk, path, &options).unwrap();
            writer
                .bucket(b"key", 0, &mut |push| (0..keys).try_for_each(|n| push(&n.to_be_bytes(), &value(n))))
                .unwrap();
            let mut bytes = vec![0; writer.finish(1).unwrap() as usize];
            crate::Db::open(&disk, path, options).unwrap().close().unwrap();
            let file = disk.open(path, OpenMode::ReadWrite, 0).unwrap();
            file.read_exact_at(&mut bytes, 0).unwrap();
            let places = bytes.windows(6).enumerate().filter(|(_, text)| text == b"value ");
            for (_, (at, _)) in (0..).zip(places).filter(|(n, _)| flipped.contains(n)) {
                file.write_all_at(b"V", at as u64).unwrap();
            }
            let salvage = Salvage::open(&*disk, path).unwrap();
            let Suspects { entries, is_partial } = salvage.suspects(&disk, dir, b"key").unwrap();
            assert_eq!(is_partial, keys > KEYS);
            if !is_partial {
                assert_eq!(entries.iter().filter(|(_, value)| value[0] == b'V').count(), flipped.len());
                assert!(entries.len() <= 41 * flipped.len());
            }
            assert!(salvage.suspects(&disk, Path::new("/none"), b"key").unwrap().entries.is_empty());
        }
    }

    #[test]
    fn a_zeroed_page_costs_only_its_own_entries() {
        let (disk, path) = (MemDisk::new(), Path::new("/db"));
        let mut writer =
            BulkWriter::create(&disk, path, &Options { leaf_pages: 1, ..Options::default() }).unwrap();
        writer
            .bucket(b"key", 0, &mut |push| (0..KEYS).try_for_each(|n| push(&n.to_be_bytes(), &[7; 80])))
            .unwrap();
        let len = writer.finish(1).unwrap();
        let file = disk.open(path, OpenMode::ReadWrite, 0).unwrap();
        for page in 0..len / PAGE {
            let mut saved = [0; PAGE as usize];
            file.read_exact_at(&mut saved, page * PAGE).unwrap();
            file.write_all_at(&[0; PAGE as usize], page * PAGE).unwrap();
            let salvage = Salvage::open(&disk, path).unwrap();
            assert!(salvage.all_entries().count() >= KEYS as usize - 41, "page {page}");
            if let Some(bucket) = salvage.buckets().get(&b"key"[..]) {
                assert_eq!(bucket.holes.is_empty(), bucket.entries.len() == KEYS as usize, "page {page}");
            }
            drop(salvage);
            file.write_all_at(&saved, page * PAGE).unwrap();
        }
        file.write_all_at(&[0; 2 * PAGE as usize], 0).unwrap();
        let salvage = Salvage::open(&disk, path).unwrap();
        assert!(salvage.buckets().is_empty());
        assert_eq!(salvage.best_buckets(b"key", |_| 0)[&b"key"[..]].entries.len(), KEYS as usize);
    }
}
