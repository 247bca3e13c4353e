//! An interval tree: finds which of many key ranges hold a key.
//!
//! An AVL tree ordered by (start, end) in which every node knows the furthest end below it, so that a search
//! leaves out whatever ends before the key. Clients choose the intervals and their order, so the tree must be
//! balanced whatever they choose: searches are recursive.
//!
//! Invariants:
//! - left of a node all intervals are less, right of it all are greater; an interval is in the tree once;
//! - the subtrees of a node differ in height by one at most;
//! - `furthest` of a node is the node with the greatest end in its subtree.

use std::cmp::Ordering;

use bytes::Bytes;

/// No node.
const NONE: u32 = u32::MAX;

struct Node {
    start: Bytes,
    /// The end of the interval, which is not part of it; `None` if it has no end.
    end: Option<Bytes>,
    value: u32,
    /// Levels of the subtree.
    height: u8,
    left: u32,
    right: u32,
    furthest: u32,
}

/// A set of key ranges that finds those which hold a key.
pub(super) struct IntervalTree {
    nodes: Vec<Node>,
    free: Vec<u32>,
    root: u32,
}

/// Compares ends: no end is the furthest.
fn compare_ends(a: Option<&[u8]>, b: Option<&[u8]>) -> Ordering {
    match (a, b) {
        (Some(a), Some(b)) => a.cmp(b),
        (a, b) => a.is_none().cmp(&b.is_none()),
    }
}

/// The way from the root to a place in the tree: the nodes passed, and whether it goes on to the left.
type Path = Vec<(u32, bool)>;

impl IntervalTree {
    pub(super) fn new() -> IntervalTree {
        IntervalTree { nodes: Vec::new(), free: Vec::new(), root: NONE }
    }

    fn node(&self, id: u32) -> &Node {
        &self.nodes[id as usize]
    }

    fn node_mut(&mut self, id: u32) -> &mut Node {
        &mut self.nodes[id as usize]
    }

    fn compare(&self, id: u32, start: &[u8], end: Option<&[u8]>) -> Ordering {
        let node = self.node(id);
        node.start[..].cmp(start).then_with(|| compare_ends(node.end.as_deref(), end))
    }

    /// The way to an interval, and its node; `NONE` if it is not in the tree.
    fn find(&self, start: &[u8], end: Option<&[u8]>) -> (Path, u32) {
        let mut path = Path::new();
        let mut id = self.root;
        while id != NONE {
            let is_left = match self.compare(id, start, end) {
                Ordering::Equal => break,
                Ordering::Greater => true,
                Ordering::Less => false,
            };
            path.push((id, is_left));
            id = self.child(id, is_left);
        }
        (path, id)
    }

    /// Adds an interval that is not in the tree.
    pub(super) fn insert(&mut self, start: Bytes, end: Option<Bytes>, value: u32) {
        let (path, known) = self.find(&start, end.as_deref());
        assert_eq!(known, NONE, "an interval is in the tree once");
        let id = self.free.pop().unwrap_or(self.nodes.len() as u32);
        let node = Node { start, end, value, height: 1, left: NONE, right: NONE, furthest: id };
        if id as usize == self.nodes.len() {
            self.nodes.push(node);
        } else {
            self.nodes[id as usize] = node;
        }
        self.put(path, id);
    }

    /// Removes an interval; false when it is not there.
    pub(super) fn remove(&mut self, start: &[u8], end: Option<&[u8]>) -> bool {
        let (mut path, id) = self.find(start, end);
        if id == NONE {
            return false;
        }
        let Node { left, right, .. } = *self.node(id);
        let (gone, below) = if left == NONE || right == NONE {
            (id, if left == NONE { right } else { left })
        } else {
            // The next interval in order takes its place. That one has nothing on its left.
            path.push((id, false));
            let mut next = right;
            while self.node(next).left != NONE {
                path.push((next, true));
                next = self.node(next).left;
            }
            let Node { start, end, value, .. } = self.node(next);
            let (start, end, value) = (start.clone(), end.clone(), *value);
            let node = self.node_mut(id);
            (node.start, node.end, node.value) = (start, end, value);
            (next, self.node(next).right)
        };
        self.put(path, below);
        let node = self.node_mut(gone);
        (node.start, node.end) = (Bytes::new(), None);
        self.free.push(gone);
        true
    }

    /// Calls `found` with the value of every interval that holds `key`.
    pub(super) fn stab(&self, key: &[u8], found: &mut dyn FnMut(u32)) {
        self.stab_below(self.root, key, found);
    }

    fn stab_below(&self, id: u32, key: &[u8], found: &mut dyn FnMut(u32)) {
        let mut id = id;
        while id != NONE {
            let node = self.node(id);
            let furthest = self.node(node.furthest).end.as_deref();
            if furthest.is_some_and(|end| end <= key) {
                return;
            }
            self.stab_below(node.left, key, found);
            if node.start[..] > *key {
                return;
            }
            if node.end.as_deref().is_none_or(|end| key < end) {
                found(node.value);
            }
            id = node.right;
        }
    }

    fn child(&self, id: u32, is_left: bool) -> u32 {
        let node = self.node(id);
        if is_left { node.left } else { node.right }
    }

    fn set_child(&mut self, id: u32, is_left: bool, child: u32) {
        let node = self.node_mut(id);
        *(if is_left { &mut node.left } else { &mut node.right }) = child;
    }

    fn height(&self, id: u32) -> u8 {
        if id == NONE { 0 } else { self.node(id).height }
    }

    /// Puts a subtree at the end of a path, and restores the balance of all nodes on the path.
    fn put(&mut self, mut path: Path, subtree: u32) {
        let mut below = subtree;
        while let Some((parent, is_left)) = path.pop() {
            self.set_child(parent, is_left, below);
            below = self.balance(parent);
        }
        self.root = below;
    }

    /// Restores the invariants of a node whose subtrees keep them and differ in height by two at most.
    /// Returns the node that is in its place now.
    fn balance(&mut self, id: u32) -> u32 {
        self.update(id);
        for is_left in [true, false] {
            let high = self.child(id, is_left);
            if self.height(high) > self.height(self.child(id, !is_left)) + 1 {
                if self.height(self.child(high, !is_left)) > self.height(self.child(high, is_left)) {
                    let raised = self.raise(high, !is_left);
                    self.set_child(id, is_left, raised);
                }
                return self.raise(id, is_left);
            }
        }
        id
    }

    /// Puts a child in the place of its parent, which becomes a child of it. Returns the child.
    fn raise(&mut self, parent: u32, is_left: bool) -> u32 {
        let child = self.child(parent, is_left);
        self.set_child(parent, is_left, self.child(child, !is_left));
        self.set_child(child, !is_left, parent);
        self.update(parent);
        self.update(child);
        child
    }

    /// Computes from its children what a node knows about its subtree.
    fn update(&mut self, id: u32) {
        let node = self.node(id);
        let height = 1 + self.height(node.left).max(self.height(node.right));
        let mut furthest = id;
        for child in [node.left, node.right] {
            if child == NONE {
                continue;
            }
            let candidate = self.node(child).furthest;
            let ends = (self.node(candidate).end.as_deref(), self.node(furthest).end.as_deref());
            if compare_ends(ends.0, ends.1).is_gt() {
                furthest = candidate;
            }
        }
        let node = self.node_mut(id);
        (node.height, node.furthest) = (height, furthest);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl IntervalTree {
        /// Checks the invariants at the head of this file; returns the depth of the tree.
        fn check(&self) -> usize {
            fn walk(tree: &IntervalTree, id: u32, all: &mut Vec<u32>) -> usize {
                if id == NONE {
                    return 0;
                }
                let node = tree.node(id);
                let first = all.len();
                let left = walk(tree, node.left, all);
                all.push(id);
                let right = walk(tree, node.right, all);
                assert!(left.abs_diff(right) <= 1);
                assert_eq!(usize::from(node.height), 1 + left.max(right));
                let furthest = tree.node(node.furthest).end.as_deref();
                let greatest = all[first..].iter().map(|id| tree.node(*id).end.as_deref());
                assert_eq!(greatest.max_by(|a, b| compare_ends(*a, *b)), Some(furthest));
                1 + left.max(right)
            }
            let mut all = Vec::new();
            let depth = walk(self, self.root, &mut all);
            for pair in all.windows(2) {
                let next = self.node(pair[1]);
                assert!(self.compare(pair[0], &next.start, next.end.as_deref()).is_lt());
            }
            depth
        }
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(0_u8), Just(b'a'), Just(b'b'), Just(0xff)], 0..4)
    }

    proptest! {
        #![proptest_config(property::config(64))]

        #[test]
        fn finds_what_a_scan_finds(
            ops in prop::collection::vec((key(), prop::option::of(key()), any::<bool>(), key()), 1..120),
        ) {
            let mut tree = IntervalTree::new();
            let mut model: BTreeMap<(Vec<u8>, Option<Vec<u8>>), u32> = BTreeMap::new();
            for (number, (start, end, insert, asked)) in ops.into_iter().enumerate() {
                let known = model.contains_key(&(start.clone(), end.clone()));
                if insert && !known {
                    tree.insert(start.clone().into(), end.clone().map(Bytes::from), number as u32);
                    model.insert((start, end), number as u32);
                } else if !insert {
                    prop_assert_eq!(tree.remove(&start, end.as_deref()), known);
                    model.remove(&(start, end));
                }
                tree.check();
                let mut found = Vec::new();
                tree.stab(&asked, &mut |value| found.push(value));
                found.sort_unstable();
                let holds = |start: &[u8], end: Option<&[u8]>| {
                    start <= &asked[..] && end.is_none_or(|end| &asked[..] < end)
                };
                let mut expected: Vec<u32> =
                    model.iter().filter(|((s, e), _)| holds(s, e.as_deref())).map(|(_, v)| *v).collect();
                expected.sort_unstable();
                prop_assert_eq!(found, expected);
            }
        }
    }

    #[test]
    fn ascending_inserts_do_not_make_it_deep() {
        let mut tree = IntervalTree::new();
        for number in 0..4000_u32 {
            tree.insert(format!("{number:05}").into(), Some(format!("{number:05}x").into()), number);
        }
        assert!(tree.check() <= 13);
        for number in 0..4000_u32 {
            assert!(tree.remove(format!("{number:05}").as_bytes(), Some(format!("{number:05}x").as_bytes())));
        }
        assert_eq!((tree.root, tree.nodes.len()), (NONE, 4000));
    }

    /// The tree was once balanced by numbers that followed from the order of insertion. Keys in the order of
    /// these numbers made a list of it, 30,000 nodes long, and the next insertion overflowed the stack.
    #[test]
    fn keys_chosen_against_a_known_order_do_not_make_it_deep() {
        fn mix(number: u64) -> u64 {
            let mut mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            mixed ^ (mixed >> 31)
        }
        let mut tree = IntervalTree::new();
        for number in 1..=30_000 {
            let key = mix(u64::from(number)).to_be_bytes();
            tree.insert(Bytes::copy_from_slice(&key), None, number);
        }
        assert!(tree.check() <= 20);
        let mut found = 0;
        tree.stab(&[0xff; 9], &mut |_| found += 1);
        assert_eq!(found, 30_000);
    }
}
