//! The keys of a cache: a B-tree that is cheap to clone, since a change copies only the nodes on its path. A leaf holds
//! its keys and values in one buffer, so a key costs about 20 bytes more than its data, and no allocation of its own.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};

use crate::response::KeyValue;

/// A larger leaf is split, unless it has only one key.
const LEAF_BYTES_MAX: usize = 4096;

/// A branch with more children is split.
const CHILDREN_MAX: usize = 64;

/// What a leaf costs besides its buffer and a copy of its first key: its place in a branch, its reference count, and
/// the allocator's headers.
const LEAF_OVERHEAD_BYTES: usize = 128;

/// Keys in order, with their values.
#[derive(Clone, Default)]
pub struct Tree {
    root: Option<Node>,
    size: Size,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub keys: usize,
    pub bytes: usize,
}

impl Tree {
    pub fn size(&self) -> Size {
        self.size
    }

    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Branch(branch) => node = &branch.children[branch.child_for(key)],
                Node::Leaf(leaf) => return leaf.search(key).ok().map(|index| leaf.key_value(index)),
            }
        }
    }

    /// The keys from `first` on.
    pub fn iter_from<'a>(&'a self, first: &[u8]) -> impl Iterator<Item = KeyValue> + use<'a> {
        // For each level, the nodes that are not visited yet.
        let mut pending = vec![self.root.as_slice().iter()];
        let mut current = None;
        while let Some(node) = pending.last_mut().and_then(Iterator::next) {
            match node {
                Node::Branch(branch) => pending.push(branch.children[branch.child_for(first)..].iter()),
                Node::Leaf(leaf) => {
                    current = Some((leaf, leaf.search(first).unwrap_or_else(|next| next)));
                    break;
                }
            }
        }

        let later = std::iter::from_fn(move || {
            loop {
                match pending.last_mut()?.next() {
                    Some(Node::Branch(branch)) => pending.push(branch.children.iter()),
                    Some(Node::Leaf(leaf)) => return Some((leaf, 0)),
                    None => drop(pending.pop()),
                }
            }
        });
        current.into_iter().chain(later).flat_map(|(leaf, from)| (from..leaf.len()).map(|index| leaf.key_value(index)))
    }

    /// Stores a copy of `kv` under the key, or removes the key.
    pub fn set(&mut self, key: &[u8], kv: Option<&KeyValue>) {
        let record = kv.map(record);
        let replacement = match &mut self.root {
            Some(root) => root.set(key, record.as_deref(), &mut self.size),
            None => record.map(|record| leaves(&[(key, &record)], &mut self.size)),
        };
        if let Some(nodes) = replacement {
            self.root = root_of(nodes);
        }
    }
}

/// Builds a tree from keys in ascending order.
#[derive(Default)]
pub struct Builder {
    leaves: Vec<Node>,
    size: Size,
}

impl Builder {
    pub fn extend(&mut self, kvs: &[KeyValue]) -> Size {
        let records: Vec<Vec<u8>> = kvs.iter().map(record).collect();
        let entries: Vec<Entry<'_>> = kvs.iter().zip(&records).map(|(kv, record)| (&kv.key[..], &record[..])).collect();
        self.leaves.extend(leaves(&entries, &mut self.size));
        self.size
    }

    pub fn finish(self) -> Tree {
        Tree { root: root_of(self.leaves), size: self.size }
    }
}

/// A node of the tree, which is never empty. Small nodes are not merged; [`Size`] counts their overhead.
#[derive(Clone)]
enum Node {
    Leaf(Leaf),
    Branch(Arc<Branch>),
}

impl Node {
    /// Sets or removes a key below this node. Returns the nodes that replace this node if it was split or became empty.
    fn set(&mut self, key: &[u8], record: Option<&[u8]>, size: &mut Size) -> Option<Vec<Node>> {
        let mut nodes = match self {
            Node::Leaf(leaf) => {
                let place = leaf.search(key).map_or_else(|next| next..next, |index| index..index + 1);
                let mut entries: Vec<Entry<'_>> = (0..leaf.len()).map(|index| leaf.entry(index)).collect();
                entries.splice(place, record.map(|record| (key, record)));
                size.keys -= leaf.len();
                size.bytes -= leaf.bytes();
                leaves(&entries, size)
            }
            Node::Branch(branch) => {
                let branch = Arc::make_mut(branch);
                let index = branch.child_for(key);
                let nodes = branch.children[index].set(key, record, size)?;
                branch.children.splice(index..=index, nodes);
                branches(std::mem::take(&mut branch.children))
            }
        };
        if nodes.len() != 1 {
            return Some(nodes);
        }
        *self = nodes.remove(0);
        None
    }

    fn first_key(&self) -> &[u8] {
        match self {
            Node::Leaf(leaf) => leaf.entry(0).0,
            Node::Branch(branch) => branch.children[0].first_key(),
        }
    }
}

#[derive(Clone)]
struct Branch {
    /// For each child but the first, a key that separates that child from the previous child.
    separators: Strings,
    children: Vec<Node>,
}

impl Branch {
    fn child_for(&self, key: &[u8]) -> usize {
        self.separators.search(self.children.len() - 1, key).map_or_else(|next| next, |index| index + 1)
    }
}

/// A key, and its encoded revisions, version, lease and value (see [`record`]).
type Entry<'a> = (&'a [u8], &'a [u8]);

/// A leaf in one buffer: first all keys, then all records, so that a search touches little memory.
#[derive(Clone)]
struct Leaf(Strings);

impl Leaf {
    fn len(&self) -> usize {
        self.0.len() / 2
    }

    fn bytes(&self) -> usize {
        self.0.0.len() + self.0.get(0).len() + LEAF_OVERHEAD_BYTES
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.0.search(self.len(), key)
    }

    fn entry(&self, index: usize) -> Entry<'_> {
        (self.0.get(index), self.0.get(self.len() + index))
    }

    fn key_value(&self, index: usize) -> KeyValue {
        let (key, mut record) = self.entry(index);
        let [create_revision, mod_revision, version, lease] =
            std::array::from_fn(|_| decode_varint(&mut record).expect("`record` wrote it").cast_signed());
        let buffer = &self.0.0;
        let key = buffer.slice_ref(key);
        let value = buffer.slice_ref(record);
        KeyValue { key, create_revision, mod_revision, version, value, lease }
    }
}

/// Encodes a *record*, which is a key-value pair without its key: four varints, then the value.
fn record(kv: &KeyValue) -> Vec<u8> {
    let mut record = Vec::with_capacity(kv.value.len() + 16);
    for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
        encode_varint(number.cast_unsigned(), &mut record);
    }
    record.extend_from_slice(&kv.value);
    record
}

/// Packs entries into leaves, and adds the size of these leaves to `size`.
fn leaves(entries: &[Entry<'_>], size: &mut Size) -> Vec<Node> {
    let bytes: usize = entries.iter().map(|(key, record)| key.len() + record.len() + 2 * OFFSET_BYTES).sum();
    if entries.len() > 1 && bytes > LEAF_BYTES_MAX {
        let (left, right) = entries.split_at(entries.len() / 2);
        let mut nodes = leaves(left, size);
        nodes.extend(leaves(right, size));
        return nodes;
    }
    if entries.is_empty() {
        return Vec::new();
    }
    let leaf = Leaf(Strings::new(entries.iter().map(|entry| entry.0).chain(entries.iter().map(|entry| entry.1))));
    size.keys += leaf.len();
    size.bytes += leaf.bytes();
    vec![Node::Leaf(leaf)]
}

/// Distributes nodes evenly over as few branches as possible.
fn branches(nodes: Vec<Node>) -> Vec<Node> {
    let count = nodes.len().div_ceil(CHILDREN_MAX);
    let mut nodes = nodes.into_iter();
    let branch = |branches_left: usize| {
        let share = nodes.len().div_ceil(branches_left);
        let children: Vec<Node> = nodes.by_ref().take(share).collect();
        let separators = Strings::new(children[1..].iter().map(Node::first_key));
        Node::Branch(Arc::new(Branch { separators, children }))
    };
    (1..=count).rev().map(branch).collect()
}

fn root_of(mut nodes: Vec<Node>) -> Option<Node> {
    while nodes.len() > 1 {
        nodes = branches(nodes);
    }
    nodes.pop()
}

const OFFSET_BYTES: usize = size_of::<u32>();

/// A list of byte strings in one buffer. The buffer begins with the offset of each string, and the end offset of the
/// last string.
#[derive(Clone)]
struct Strings(Bytes);

impl Strings {
    fn new<'a>(strings: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        let (count, bytes) = strings.clone().fold((0, 0), |(count, bytes), string| (count + 1, bytes + string.len()));
        let mut offset = (count + 1) * OFFSET_BYTES;
        let mut buffer = Vec::with_capacity(offset + bytes);
        for length in strings.clone().map(<[u8]>::len).chain([0]) {
            buffer.extend(u32::try_from(offset).expect("requests are limited to far less than 4 GiB").to_ne_bytes());
            offset += length;
        }
        strings.for_each(|string| buffer.extend_from_slice(string));
        Self(buffer.into())
    }

    fn len(&self) -> usize {
        self.offset(0) / OFFSET_BYTES - 1
    }

    fn offset(&self, index: usize) -> usize {
        u32::from_ne_bytes(*self.0[index * OFFSET_BYTES..].first_chunk().expect("`new` wrote it")) as usize
    }

    fn get(&self, index: usize) -> &[u8] {
        &self.0[self.offset(index)..self.offset(index + 1)]
    }

    /// A binary search in the first `count` strings, with the result of [`slice::binary_search`].
    fn search(&self, count: usize, wanted: &[u8]) -> Result<usize, usize> {
        let mut low = 0;
        let mut high = count;
        while low < high {
            let middle = low.midpoint(high);
            match self.get(middle).cmp(wanted) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    use super::*;

    fn kv(number: u64, value_bytes: u64, revision: i64) -> KeyValue {
        let key = if number == 0 { Bytes::new() } else { format!("{number:05}").into() };
        let value = vec![number.to_le_bytes()[0]; value_bytes as usize].into();
        KeyValue { key, create_revision: 1, mod_revision: revision, version: i64::MAX, value, lease: -revision }
    }

    fn assert_equal(tree: &Tree, model: &BTreeMap<Bytes, KeyValue>) {
        assert!(tree.iter_from(b"").eq(model.values().cloned()));
        assert_eq!(tree.size().keys, model.len());
        assert!(tree.size().bytes >= model.values().map(|kv| kv.key.len() + kv.value.len()).sum());
    }

    /// With values of a leaf's size, the tree grows to three levels of branches. Then it shrinks to nothing.
    #[test]
    fn a_tree_and_its_clones_behave_like_maps() {
        const KEYS: u64 = 12_000;
        let random = |step: i64, bound: u64| BuildHasherDefault::<DefaultHasher>::new().hash_one((step, bound)) % bound;
        let first: Vec<KeyValue> = (0..KEYS).step_by(3).map(|number| kv(number, 2_100, 1)).collect();
        let mut builder = Builder::default();
        for page in first.chunks(700).chain([&[][..]]) {
            builder.extend(page);
        }
        let mut tree = builder.finish();
        let mut model: BTreeMap<Bytes, KeyValue> = first.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        let earlier = (tree.clone(), model.clone());
        for step in 0..10_000 {
            let kv = kv(random(step, KEYS), [0, 10, 300, 2_100, 5_000][random(step, 5) as usize], step);
            assert_eq!(tree.get(&kv.key).as_ref(), model.get(&kv.key));
            assert!(
                tree.iter_from(&kv.key).take(3).eq(model.range(kv.key.clone()..).take(3).map(|(_, kv)| kv.clone()))
            );
            if random(step, 4) == 0 {
                tree.set(&kv.key, None);
                model.remove(&kv.key);
            } else {
                tree.set(&kv.key, Some(&kv));
                model.insert(kv.key.clone(), kv);
            }
        }
        assert_equal(&tree, &model);
        model.keys().for_each(|key| tree.set(key, None));
        assert_eq!((tree.size(), tree.iter_from(b"").count()), (Size::default(), 0));
        tree.set(b"", Some(&kv(0, 0, 1)));
        assert_eq!(tree.get(b""), Some(kv(0, 0, 1)));
        assert_equal(&earlier.0, &earlier.1);
    }
}
