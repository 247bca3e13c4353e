//! The shape of a tree: its height, and how children are divided among branch pages.

use super::Child;
use crate::error::Result;
use crate::page::{COUNT_MAX, ELEMENT, HEADER, HEIGHT_MAX, Pages};

pub(super) fn child_bytes(child: &Child<'_>) -> usize {
    ELEMENT + child.0.len()
}

/// How many levels of branches the tree at `root` has.
pub(crate) fn height(pages: &Pages, root: u64) -> Result<usize> {
    let mut page = pages.page(root)?;
    for height in 0..HEIGHT_MAX {
        if page.is_leaf() {
            return Ok(height);
        }
        if page.count() == 0 {
            let id = page.offset() / pages.page_size as u64;
            return Err(pages.corrupt(page.offset(), format!("branch page {id} has no children")));
        }
        // Any child shows the height, so a corrupt one must not fail a commit that does not change it. The file
        // remembers the corruption.
        let child = |i: usize| pages.page(page.child(i)?.1);
        page = child(0).or_else(|error| (1..page.count()).find_map(|i| child(i).ok()).ok_or(error))?;
    }
    Err(pages.corrupt(pages.offset(root), format!("tree has more than {HEIGHT_MAX} levels")))
}

/// Cuts `children` into branch pages and returns where each one ends. Every page gets at least two children,
/// and overflow pages if their keys do not fit one page. With `share`, the last two pages are made about
/// equal.
pub(crate) fn cut_branches(children: &[Child<'_>], page_size: usize, share: bool) -> Vec<usize> {
    let mut ends = Vec::new();
    let (mut start, mut bytes) = (0, HEADER);
    for (i, child) in children.iter().enumerate() {
        let full = bytes + child_bytes(child) > page_size || i - start == COUNT_MAX - 1;
        if full && i - start >= 2 {
            ends.push(i);
            (start, bytes) = (i, HEADER);
        }
        bytes += child_bytes(child);
    }
    if start == children.len() {
        return ends;
    }
    let alone = children.len() - start == 1;
    ends.push(children.len());
    if ends.len() < 2 || !(alone || share) {
        return ends;
    }
    let first = if ends.len() > 2 { ends[ends.len() - 3] } else { 0 };
    let both = &children[first..];
    let middle = ends.len() - 2;
    if both.len() < 4 {
        ends.remove(middle);
        return ends;
    }
    if !share {
        ends[middle] -= 1;
        return ends;
    }
    let total: usize = both.iter().map(child_bytes).sum();
    let mut sum = 0;
    let half = both.iter().position(|child| {
        sum += child_bytes(child);
        sum * 2 >= total
    });
    let at = half.map_or(2, |i| i + 1).clamp(2, both.len() - 2);
    ends[middle] = first + at;
    ends
}
