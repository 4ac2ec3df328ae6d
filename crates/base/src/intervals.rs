//! An interval tree, which finds all ranges of keys that contain a key, or overlap another range.
//!
//! The tree is a treap ordered by (start, end), in which every node knows the greatest end in its subtree. Equal ranges
//! share a node, and its value.

use std::cmp::Ordering;
use std::ops::Deref;

use crate::random::Random;

const NIL: u32 = u32::MAX;

/// The index of a node in the tree; valid until the node is removed.
pub type NodeIndex = u32;

/// Compares the ends of two ranges; `None` (no end) is the greatest.
#[must_use]
#[inline]
pub fn compare_ends(left: Option<&[u8]>, right: Option<&[u8]>) -> Ordering {
    match (left, right) {
        (None, None) => Ordering::Equal,
        (None, Some(_)) => Ordering::Greater,
        (Some(_), None) => Ordering::Less,
        (Some(left), Some(right)) => left.cmp(right),
    }
}

#[derive(Debug)]
struct Node<K, V> {
    start: K,
    /// `None` if the range has no end.
    end: Option<K>,
    value: V,
    priority: u32,
    left: u32,
    right: u32,
    /// The node with the greatest end in this subtree.
    greatest: u32,
}

/// Ranges whose bounds are of the type `K`, which should be cheap to clone, each with a value.
#[derive(Debug)]
pub struct Intervals<K, V> {
    nodes: Vec<Node<K, V>>,
    free: Vec<u32>,
    root: u32,
    /// The source of the treap's priorities. A fixed seed is enough, because priorities only balance the tree.
    priorities: Random,
}

impl<K, V> Default for Intervals<K, V> {
    fn default() -> Self {
        Self { nodes: Vec::new(), free: Vec::new(), root: NIL, priorities: Random::new(0) }
    }
}

impl<K: Deref<Target = [u8]> + Clone + Default, V: Default> Intervals<K, V> {
    /// Finds the node of a range, or inserts a node that stores `value`. Returns the node and, if the range already
    /// existed, the value that the node stores.
    pub fn find_or_insert(&mut self, start: &K, end: Option<&K>, value: V) -> (NodeIndex, Option<&V>) {
        let mut index = self.root;
        while index != NIL {
            match self.compare(start, end.map(|end| &end[..]), index) {
                Ordering::Equal => return (index, Some(&self.nodes[index as usize].value)),
                Ordering::Less => index = self.nodes[index as usize].left,
                Ordering::Greater => index = self.nodes[index as usize].right,
            }
        }

        let new = self.allocate(start.clone(), end.cloned(), value);
        self.root = self.insert_below(self.root, new);
        (new, None)
    }

    pub fn value_mut(&mut self, node: NodeIndex) -> &mut V {
        &mut self.nodes[node as usize].value
    }

    pub fn remove(&mut self, node: NodeIndex) {
        self.root = self.remove_below(self.root, node);
        let removed = &mut self.nodes[node as usize];
        (removed.start, removed.end, removed.value) = Default::default();
        self.free.push(node);
    }

    /// Calls `found` with the value of every range that contains the key.
    pub fn stab(&self, key: &[u8], found: impl FnMut(&V)) {
        self.overlapping(key, |start| start <= key, found);
    }

    /// Calls `found` with the value of every range that overlaps the keys from `first` on. `reaches` says whether those
    /// keys reach up to the given key.
    pub fn overlapping(&self, first: &[u8], reaches: impl Fn(&[u8]) -> bool, mut found: impl FnMut(&V)) {
        self.overlapping_below(self.root, first, &reaches, &mut found);
    }

    fn overlapping_below(
        &self,
        index: u32,
        first: &[u8],
        reaches: &impl Fn(&[u8]) -> bool,
        found: &mut impl FnMut(&V),
    ) {
        if index == NIL {
            return;
        }
        let node = &self.nodes[index as usize];
        let ends_after_first = |end: &Option<K>| end.as_deref().is_none_or(|end| first < end);
        if !ends_after_first(&self.nodes[node.greatest as usize].end) {
            return;
        }

        self.overlapping_below(node.left, first, reaches, found);
        if reaches(&node.start) {
            if ends_after_first(&node.end) {
                found(&node.value);
            }
            self.overlapping_below(node.right, first, reaches, found);
        }
    }

    fn allocate(&mut self, start: K, end: Option<K>, value: V) -> u32 {
        let priority = self.priorities.number() as u32;
        let node = Node { start, end, value, priority, left: NIL, right: NIL, greatest: NIL };
        let index = match self.free.pop() {
            Some(index) => {
                self.nodes[index as usize] = node;
                index
            }
            None => {
                self.nodes.push(node);
                u32::try_from(self.nodes.len() - 1).expect("a tree has fewer than 2^32 ranges")
            }
        };
        self.nodes[index as usize].greatest = index;
        index
    }

    fn compare(&self, start: &[u8], end: Option<&[u8]>, index: u32) -> Ordering {
        let node = &self.nodes[index as usize];
        start.cmp(&node.start[..]).then_with(|| compare_ends(end, node.end.as_deref()))
    }

    fn compare_nodes(&self, left: u32, right: u32) -> Ordering {
        let node = &self.nodes[left as usize];
        self.compare(&node.start, node.end.as_deref(), right)
    }

    /// Recomputes the greatest end after the children changed.
    fn refresh(&mut self, index: u32) {
        let left = self.nodes[index as usize].left;
        let right = self.nodes[index as usize].right;
        let mut greatest = index;
        for child in [left, right] {
            if child == NIL {
                continue;
            }
            let candidate = self.nodes[child as usize].greatest;
            let candidate_end = self.nodes[candidate as usize].end.as_deref();
            if compare_ends(candidate_end, self.nodes[greatest as usize].end.as_deref()) == Ordering::Greater {
                greatest = candidate;
            }
        }
        self.nodes[index as usize].greatest = greatest;
    }

    fn insert_below(&mut self, root: u32, new: u32) -> u32 {
        if root == NIL {
            return new;
        }
        if self.nodes[new as usize].priority > self.nodes[root as usize].priority {
            let (left, right) = self.split(root, new);
            self.nodes[new as usize].left = left;
            self.nodes[new as usize].right = right;
            self.refresh(new);
            return new;
        }

        if self.compare_nodes(new, root) == Ordering::Less {
            let child = self.insert_below(self.nodes[root as usize].left, new);
            self.nodes[root as usize].left = child;
        } else {
            let child = self.insert_below(self.nodes[root as usize].right, new);
            self.nodes[root as usize].right = child;
        }
        self.refresh(root);
        root
    }

    /// Splits a subtree into the nodes below the pivot and those above it; the pivot itself is not in the subtree.
    fn split(&mut self, root: u32, pivot: u32) -> (u32, u32) {
        if root == NIL {
            return (NIL, NIL);
        }
        if self.compare_nodes(root, pivot) == Ordering::Less {
            let (left, right) = self.split(self.nodes[root as usize].right, pivot);
            self.nodes[root as usize].right = left;
            self.refresh(root);
            (root, right)
        } else {
            let (left, right) = self.split(self.nodes[root as usize].left, pivot);
            self.nodes[root as usize].left = right;
            self.refresh(root);
            (left, root)
        }
    }

    fn remove_below(&mut self, root: u32, target: u32) -> u32 {
        assert_ne!(root, NIL, "the range to remove must be in the tree");
        if root == target {
            let left = self.nodes[root as usize].left;
            let right = self.nodes[root as usize].right;
            return self.join(left, right);
        }

        if self.compare_nodes(target, root) == Ordering::Less {
            let child = self.remove_below(self.nodes[root as usize].left, target);
            self.nodes[root as usize].left = child;
        } else {
            let child = self.remove_below(self.nodes[root as usize].right, target);
            self.nodes[root as usize].right = child;
        }
        self.refresh(root);
        root
    }

    /// Joins two subtrees. All ranges in `left` must sort before all ranges in `right`.
    fn join(&mut self, left: u32, right: u32) -> u32 {
        if left == NIL || right == NIL {
            return if left == NIL { right } else { left };
        }
        if self.nodes[left as usize].priority > self.nodes[right as usize].priority {
            let child = self.join(self.nodes[left as usize].right, right);
            self.nodes[left as usize].right = child;
            self.refresh(left);
            left
        } else {
            let child = self.join(left, self.nodes[right as usize].left);
            self.nodes[right as usize].left = child;
            self.refresh(right);
            right
        }
    }
}
