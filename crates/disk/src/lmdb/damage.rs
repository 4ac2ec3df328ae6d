//! Checks LMDB's structure. LMDB has no checksums and trusts its pages: one flipped bit in the wrong place can kill the
//! process, or make LMDB overwrite a page that is in use. So before a database is opened, every page that belongs to a
//! tree is checked, without mapping the file and without changing it.
//!
//! The check reads each level of a tree, and then the tree's long values, in the order of their offsets in the file. It
//! passes the records that it meets to `verify`, which checks their contents, so that a start reads the file only once.
//!
//! An intact file has these properties (see `lmdb.h` and `mdb.c`):
//! - Each page contains its own number and type, and its nodes fill the page's end without gaps.
//! - Keys ascend within a page, and stay between the keys that the parent page has for it.
//! - All leaves of a tree have the same depth.
//! - No page is used twice, or is both used and free.

use std::cmp::Ordering;
use std::fs::File;
use std::io;
use std::num::NonZero;
use std::ops::Range;
use std::path::Path;

use super::sweep::{READ_BYTES_MAX, ReadAt, sweep};
use super::truncation::{
    HAS_OVERFLOW_VALUE, IS_BRANCH, IS_LEAF, LAST_PAGE_AT, META_BYTES, META_PAGES, NO_PAGE, NODE_FLAGS_AT,
    NODE_HEADER_BYTES, NODE_KEY_LENGTH_AT, NODES_END_AT, PAGE_BYTES_MAX, PAGE_BYTES_MIN, PAGE_FLAGS_AT,
    PAGE_HEADER_BYTES, PAGE_NUMBER_BYTES, PAGE_SIZE_AT, TRANSACTION_AT, TREE_DEPTH_MAX, last_committed_meta, u16_at,
    u32_at, u64_at,
};

/// Page types. A page in the file has no flag besides its type. LMDB's other flags are for pages in memory: it would
/// write into its read-only map if a page claimed to be dirty.
const IS_OVERFLOW: u16 = 0x04;
const IS_META: u16 = 0x08;

/// Offsets in a page's header. `NODES_BEGIN_AT` holds where the page's nodes begin. In an overflow page,
/// `OVERFLOW_PAGES_AT` holds how many pages the value has.
const NODES_BEGIN_AT: usize = 14;
const OVERFLOW_PAGES_AT: usize = 12;

/// Node flag in the tree of names (LMDB's unnamed database): the node's value is the tree record of a named database.
const IS_TREE: u16 = 0x02;

/// The offset at which magic and version end in a meta page. Both meta pages must agree up to here; the map size that
/// follows may differ.
const VERSION_END_AT: usize = 24;

/// Offsets of the two tree records (`MDB_db`) in a meta page: for the tree of free pages, and for the tree of names. A
/// tree record has flags, depth, three page counts, the number of entries, and the root page.
const FREE_TREE_AT: usize = 40;
pub(super) const NAMES_TREE_AT: usize = 88;
const TREE_BYTES: usize = 48;
const TREE_FLAGS_AT: usize = 4;
const TREE_DEPTH_AT: usize = 6;
const TREE_COUNTS_AT: [usize; 4] = [8, 16, 24, 32];
pub(super) const TREE_ROOT_AT: usize = 40;

/// LMDB's flag `MDB_INTEGERKEY`. The tree of free pages has this flag, and all other trees have no flags.
const HAS_NUMBERS_AS_KEYS: u16 = 0x08;

/// What the check meets in the file. The check may still find damage after any of these.
pub(super) enum Met<'f> {
    /// A record of LMDB's unnamed database. All of these come before the first tree.
    Name { key: &'f [u8], value: &'f [u8] },
    /// The following records belong to the tree with this name.
    Tree { name: &'f [u8] },
    /// A record as LMDB stores it. The records of a tree come in no particular order.
    Record { key: &'f [u8], value: &'f [u8] },
    /// How many bytes of the used pages have been checked, and how many there are in total.
    Progress { done_bytes: u64, total_bytes: u64 },
}

pub(super) enum CheckError {
    Io(io::Error),
    Damaged { page: u64, what: &'static str },
}

impl From<io::Error> for CheckError {
    fn from(error: io::Error) -> Self {
        CheckError::Io(error)
    }
}

type CheckResult<T = ()> = Result<T, CheckError>;

fn damaged<T>(page: u64, what: &'static str) -> CheckResult<T> {
    Err(CheckError::Damaged { page, what })
}

/// What the two meta pages of a file say.
#[derive(PartialEq, Eq)]
pub(super) struct Metas {
    page_bytes: usize,
    /// The number and the contents of the meta page that describes the last commit.
    number: u64,
    meta: Vec<u8>,
}

impl Metas {
    /// `None` if the file cannot be read, or its meta pages are damaged.
    pub(super) fn of_file(path: &Path) -> Option<Self> {
        Self::read(&File::open(path).ok()?).ok()
    }

    /// Reads both meta pages, and checks that they agree.
    pub(super) fn read(file: &dyn ReadAt) -> CheckResult<Self> {
        let mut metas = [vec![0; META_BYTES], vec![0; META_BYTES]];
        file.fill(&mut metas[0], 0)?;
        let page_bytes = u32_at(&metas[0], PAGE_SIZE_AT).unwrap_or_default();
        if !page_bytes.is_power_of_two() || !(PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&u64::from(page_bytes)) {
            return damaged(0, "does not state the page size");
        }
        let page_bytes = page_bytes as usize;
        file.fill(&mut metas[1], page_bytes as u64)?;
        if let Some(number) = metas.iter().position(|meta| u16_at(meta, PAGE_FLAGS_AT) != Some(IS_META)) {
            return damaged(number as u64, "is not the expected page");
        }
        let [first, second] = metas;
        if first[PAGE_HEADER_BYTES..VERSION_END_AT] != second[PAGE_HEADER_BYTES..VERSION_END_AT]
            || u32_at(&second, PAGE_SIZE_AT) != u32_at(&first, PAGE_SIZE_AT)
        {
            return damaged(1, "differs from page 0");
        }

        // Page 0 has the even commits, and page 1 the odd ones. LMDB finds the last commit by the higher number when it
        // reads without a lock, and otherwise by that number's parity. The two ways must lead to the same page.
        let commits = [u64_at(&first, TRANSACTION_AT), u64_at(&second, TRANSACTION_AT)].map(Option::unwrap_or_default);
        let number = u64::from(commits[0] < commits[1]);
        let is_new_file = commits == [0, 0];
        if !is_new_file && (commits[0].abs_diff(commits[1]) != 1 || !commits[0].is_multiple_of(2)) {
            return damaged(number, "has a commit number that does not follow the other meta page's");
        }

        Ok(Self { page_bytes, number, meta: last_committed_meta(first, second) })
    }
}

/// Checks all pages of the commit that `metas` describes.
pub(super) fn check_trees(file: &dyn ReadAt, metas: &Metas, found: &mut dyn FnMut(Met<'_>)) -> CheckResult {
    let Metas { page_bytes, number, ref meta } = *metas;
    let pages = u64_at(meta, LAST_PAGE_AT).unwrap_or_default().saturating_add(1);
    let words = usize::try_from(pages / 64 + 1).ok().filter(|words| *words <= WORDS_MAX);
    let Some(words) = words.filter(|_| pages >= META_PAGES) else {
        return damaged(number, "has an invalid number of pages");
    };

    let seen = vec![0; words];
    let mut checker =
        FileChecker { file, page_bytes, pages, seen, used: 0, free: META_PAGES, named: Vec::new(), found };
    checker.check_tree(number, &meta[FREE_TREE_AT..FREE_TREE_AT + TREE_BYTES], TreeKind::Free)?;
    checker.check_tree(number, &meta[NAMES_TREE_AT..NAMES_TREE_AT + TREE_BYTES], TreeKind::Names)?;
    for NamedTree { referrer, name, record } in std::mem::take(&mut checker.named) {
        (checker.found)(Met::Tree { name: &name });
        checker.check_tree(referrer, &record, TreeKind::Records)?;
    }
    Ok(())
}

/// Pages between two reports of the progress.
const PROGRESS_PAGES: u64 = 1024;

/// Maximum number of 64-bit words in the bitmap of seen pages: enough for the largest memory map with the smallest
/// pages.
const WORDS_MAX: usize = super::map_size::MAP_SIZE_BYTES_MAX / 512 / 64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum TreeKind {
    Free,
    Names,
    /// The tree of one named database, such as a bucket.
    Records,
}

impl TreeKind {
    fn compare(self, left: &[u8], right: &[u8]) -> Ordering {
        match self {
            TreeKind::Free => u64_at(left, 0).cmp(&u64_at(right, 0)),
            TreeKind::Names | TreeKind::Records => left.cmp(right),
        }
    }
}

/// An arena of copied keys. Each key is preceded by its length in two bytes.
#[derive(Default)]
struct Keys(Vec<u8>);

/// Where a key begins in [`Keys`].
#[derive(Clone, Copy)]
struct KeyAt(NonZero<usize>);

impl Keys {
    fn add(&mut self, key: &[u8]) -> KeyAt {
        self.0.extend(u16::try_from(key.len()).expect("a node states the length in two bytes").to_le_bytes());
        let at = NonZero::new(self.0.len()).expect("the length precedes the key");
        self.0.extend(key);
        KeyAt(at)
    }

    fn key(&self, KeyAt(at): KeyAt) -> &[u8] {
        let (before, rest) = self.0.split_at(at.get());
        &rest[..u16::from_le_bytes(*before.last_chunk().expect("the length precedes the key")).into()]
    }
}

/// A page of a tree that is still to be read. The page's keys must lie between `low` (included) and `high` (excluded);
/// `None` means no bound.
#[derive(Clone, Copy)]
struct Child {
    number: u64,
    low: Option<KeyAt>,
    high: Option<KeyAt>,
}

/// A value that LMDB stores in overflow pages, beginning at the page `first`, and that is still to be read.
struct LongValue {
    first: u64,
    length: u32,
    key: KeyAt,
    /// The leaf page that refers to the value.
    referrer: u64,
}

struct NamedTree {
    referrer: u64,
    name: Vec<u8>,
    record: Vec<u8>,
}

/// What is known of a tree while it is checked.
struct Tree {
    kind: TreeKind,
    /// The height of the level that is being read. Leaves have height 1.
    depth: u16,
    keys: Keys,
    next_level: Vec<Child>,
    long_values: Vec<LongValue>,
    /// How many branch pages, leaf pages, overflow pages and entries have been found, in this order.
    counts: [u64; 4],
}

pub(super) struct Node<'p> {
    flags: u16,
    /// In a leaf: the value's length. In a branch: the lower half of the child's page number.
    pub low: u32,
    pub key: &'p [u8],
    /// The rest of the page after the key.
    pub rest: &'p [u8],
}

impl Node<'_> {
    /// The space that the node takes in its page.
    fn bytes(&self, is_in_leaf: bool) -> usize {
        let value_bytes = match self.flags {
            _ if !is_in_leaf => 0,
            HAS_OVERFLOW_VALUE => PAGE_NUMBER_BYTES,
            _ => self.low as usize,
        };
        (NODE_HEADER_BYTES + self.key.len() + value_bytes).next_multiple_of(2)
    }

    /// The page number of the child that this node points to. Only meaningful in a branch page.
    pub(super) fn child(&self) -> u64 {
        u64::from(self.low) | u64::from(self.flags) << 32
    }
}

struct FileChecker<'f> {
    file: &'f dyn ReadAt,
    page_bytes: usize,
    pages: u64,
    /// One bit for each page, set once the page was found in a tree or in a free list. `used` and `free` count the
    /// pages of each kind.
    seen: Vec<u64>,
    used: u64,
    free: u64,
    /// The named databases that were found in the tree of names, and are still to be checked.
    named: Vec<NamedTree>,
    found: &'f mut dyn FnMut(Met<'_>),
}

impl FileChecker<'_> {
    /// Checks a tree. `record` is its tree record, found on the page `referrer`.
    fn check_tree(&mut self, referrer: u64, record: &[u8], kind: TreeKind) -> CheckResult {
        let fields = u16_at(record, TREE_FLAGS_AT).zip(u16_at(record, TREE_DEPTH_AT)).zip(u64_at(record, TREE_ROOT_AT));
        let Some(((flags, depth), root)) = fields else { return damaged(referrer, "has an incomplete tree record") };
        let expected = if kind == TreeKind::Free { HAS_NUMBERS_AS_KEYS } else { 0 };
        if flags != expected || usize::from(depth) > TREE_DEPTH_MAX || (root == NO_PAGE) != (depth == 0) {
            return damaged(referrer, "has an invalid tree record");
        }

        let next_level = vec![Child { number: root, low: None, high: None }];
        let mut tree = Tree { kind, depth, keys: Keys::default(), next_level, long_values: Vec::new(), counts: [0; 4] };
        if root != NO_PAGE {
            self.check_exists(root, referrer)?;
        }

        let page_bytes = self.page_bytes as u64;
        while tree.depth > 0 {
            let mut level = std::mem::take(&mut tree.next_level);
            level.sort_unstable_by_key(|child| child.number);
            let piece = |child: &Child| piece_at(child.number, page_bytes, page_bytes);
            sweep(self.file, &level, piece, |child, page| self.check_page(&mut tree, child, page))?;
            tree.depth -= 1;
        }

        let mut values = std::mem::take(&mut tree.long_values);
        values.sort_unstable_by_key(|value| value.first);
        let piece = |value: &LongValue| piece_at(value.first, page_bytes, value.bytes().min(READ_BYTES_MAX));
        sweep(self.file, &values, piece, |value, bytes| self.check_long_value(&mut tree, value, bytes))?;

        // Wrong counts are damage too: LMDB would later decrement a count that is too small below zero.
        if tree.counts.iter().zip(TREE_COUNTS_AT).any(|(count, at)| u64_at(record, at) != Some(*count)) {
            return damaged(referrer, "has a tree record with wrong counts");
        }
        Ok(())
    }

    fn check_page(&mut self, tree: &mut Tree, child: &Child, page: &[u8]) -> CheckResult {
        let number = child.number;
        self.mark_used(number, 1, number)?;
        if page.len() < self.page_bytes {
            return damaged(number, "is missing from the file");
        }

        let is_leaf = tree.depth == 1;
        let [flags, end, begin] =
            [PAGE_FLAGS_AT, NODES_END_AT, NODES_BEGIN_AT].map(|at| u16_at(page, at).unwrap_or_default());
        if u64_at(page, 0) != Some(number) || flags != if is_leaf { IS_LEAF } else { IS_BRANCH } {
            return damaged(number, "is not the expected page");
        }
        let end = usize::from(end);
        let begin = usize::from(begin);
        if end <= PAGE_HEADER_BYTES || end > begin || begin > self.page_bytes || !end.is_multiple_of(2) {
            return damaged(number, "has an invalid number of nodes");
        }

        let count = (end - PAGE_HEADER_BYTES) / 2;
        let [branches, leaves, _, entries] = &mut tree.counts;
        *if is_leaf { leaves } else { branches } += 1;
        *entries += if is_leaf { count as u64 } else { 0 };

        let mut previous = None;
        let mut node_bytes = 0;
        for index in 0..count {
            let offset = usize::from(u16_at(page, PAGE_HEADER_BYTES + index * 2).unwrap_or_default());
            let Some(node) = node_at(page, offset, begin) else {
                return damaged(number, "has a node outside the page");
            };
            // LMDB ignores the first key of a branch.
            if (is_leaf || index > 0) && !tree.is_in_place(node.key, previous.replace(node.key), child) {
                return damaged(number, "has a key in the wrong place");
            }

            if is_leaf {
                self.check_leaf_node(tree, number, &node)?;
            } else {
                self.check_exists(node.child(), number)?;
                tree.add_child(node.child(), previous, child);
            }
            node_bytes += node.bytes(is_leaf);
        }

        // When LMDB removes a node, it moves the others by that node's size. The size of a record is left to its
        // checksum, so that the page's other records can still be salvaged.
        let has_records = is_leaf && tree.kind == TreeKind::Records;
        if !has_records && begin + node_bytes != self.page_bytes {
            return damaged(number, "has nodes of wrong sizes");
        }
        Ok(())
    }

    fn check_leaf_node(&mut self, tree: &mut Tree, number: u64, node: &Node<'_>) -> CheckResult {
        let is_tree = tree.kind == TreeKind::Names && node.flags == IS_TREE;
        if node.flags == HAS_OVERFLOW_VALUE {
            let Some(first) = u64_at(node.rest, 0) else { return damaged(number, "has a node outside the page") };
            self.check_exists(first, number)?;
            tree.long_values.push(LongValue {
                first,
                length: node.low,
                key: tree.keys.add(node.key),
                referrer: number,
            });
            return Ok(());
        }

        if node.flags != 0 && !is_tree {
            return damaged(number, "has a node of an unknown kind");
        }
        let Some(value) = node.rest.get(..node.low as usize) else {
            return damaged(number, "has a node outside the page");
        };

        if is_tree {
            self.named.push(NamedTree { referrer: number, name: node.key.to_vec(), record: value.to_vec() });
        }
        self.check_record(tree.kind, number, node.key, value)
    }

    /// Checks a value in overflow pages. `bytes` starts at the value's first page, and may end before the value does.
    ///
    /// The value may have more pages than it needs: a value that was written twice within a commit keeps the pages of
    /// the longer version.
    fn check_long_value(&mut self, tree: &mut Tree, value: &LongValue, bytes: &[u8]) -> CheckResult {
        let LongValue { first, referrer, .. } = *value;
        let is_overflow_page = u64_at(bytes, 0) == Some(first) && u16_at(bytes, PAGE_FLAGS_AT) == Some(IS_OVERFLOW);
        let count = u32_at(bytes, OVERFLOW_PAGES_AT).map_or(0, u64::from);
        if !is_overflow_page || count < value.bytes().div_ceil(self.page_bytes as u64) {
            return damaged(first, "is not the expected page");
        }

        self.mark_used(first, count, referrer)?;
        tree.counts[2] += count;

        let mut whole = Vec::new();
        if (bytes.len() as u64) < value.bytes() {
            whole = vec![0; value.bytes() as usize];
            if self.file.fill(&mut whole, first * self.page_bytes as u64)? < whole.len() {
                return damaged(first, "is missing from the file");
            }
        }
        let bytes = if whole.is_empty() { bytes } else { &whole };
        self.check_record(tree.kind, referrer, tree.keys.key(value.key), &bytes[PAGE_HEADER_BYTES..])
    }

    fn check_record(&mut self, kind: TreeKind, leaf: u64, key: &[u8], value: &[u8]) -> CheckResult {
        match kind {
            TreeKind::Free => return self.check_free_list(leaf, value),
            TreeKind::Names => (self.found)(Met::Name { key, value }),
            TreeKind::Records => (self.found)(Met::Record { key, value }),
        }
        Ok(())
    }

    /// Checks a list of pages that a commit freed, found in the leaf `number`. The list has a count, and then that many
    /// page numbers in descending order.
    fn check_free_list(&mut self, number: u64, list: &[u8]) -> CheckResult {
        let count = u64_at(list, 0);
        let numbers = list.get(PAGE_NUMBER_BYTES..).unwrap_or_default();
        let count = count
            .and_then(|count| usize::try_from(count).ok())
            .filter(|count| *count <= numbers.len() / PAGE_NUMBER_BYTES);
        let Some(count) = count else {
            return damaged(number, "has a free list longer than its node");
        };

        let mut newest = u64::MAX;
        for free in numbers.as_chunks::<PAGE_NUMBER_BYTES>().0.iter().take(count).filter_map(|number| u64_at(number, 0))
        {
            if free >= newest {
                return damaged(number, "has a free list out of order");
            }
            newest = free;
            self.mark_page(free, number)?;
            self.free += 1;
        }
        Ok(())
    }

    /// Marks consecutive pages of a tree as used.
    fn mark_used(&mut self, first: u64, count: u64, referrer: u64) -> CheckResult {
        for page in first..first + count {
            self.mark_page(page, referrer)?;
            self.used += 1;
            if self.used.is_multiple_of(PROGRESS_PAGES) {
                let bytes = |pages| pages * self.page_bytes as u64;
                (self.found)(Met::Progress {
                    done_bytes: bytes(self.used),
                    total_bytes: bytes(self.pages - self.free),
                });
            }
        }
        Ok(())
    }

    /// Marks `page` as seen, and reports damage if it was seen before. `referrer` is the page that refers to `page`.
    fn mark_page(&mut self, page: u64, referrer: u64) -> CheckResult {
        self.check_exists(page, referrer)?;
        let word = &mut self.seen[(page / 64) as usize];
        let bit = 1 << (page % 64);
        if *word & bit != 0 {
            return damaged(page, "is used twice, or both used and free");
        }
        *word |= bit;
        Ok(())
    }

    fn check_exists(&self, page: u64, referrer: u64) -> CheckResult {
        let exists = (META_PAGES..self.pages).contains(&page);
        if exists { Ok(()) } else { damaged(referrer, "points to a page that does not exist") }
    }
}

impl Tree {
    /// Whether `key` is greater than the previous key of its page, and lies within the bounds that the parent sets for
    /// `page`.
    fn is_in_place(&self, key: &[u8], previous: Option<&[u8]>, page: &Child) -> bool {
        let rises = match previous {
            Some(previous) => self.kind.compare(previous, key).is_lt(),
            None => page.low.is_none_or(|low| self.kind.compare(self.keys.key(low), key).is_le()),
        };
        let is_below = page.high.is_none_or(|high| self.kind.compare(key, self.keys.key(high)).is_lt());
        rises && is_below && (self.kind != TreeKind::Free || key.len() == PAGE_NUMBER_BYTES)
    }

    /// Queues the next child of `branch` for the next level. `key` is the child's lower bound, and the previous child's
    /// upper bound. The first child has no key.
    fn add_child(&mut self, number: u64, key: Option<&[u8]>, branch: &Child) {
        let key = key.map(|key| self.keys.add(key));
        if let Some(previous) = self.next_level.last_mut().filter(|_| key.is_some()) {
            previous.high = key;
        }
        self.next_level.push(Child { number, low: key.or(branch.low), high: branch.high });
    }
}

impl LongValue {
    /// The value's length, plus the header of its first page.
    fn bytes(&self) -> u64 {
        PAGE_HEADER_BYTES as u64 + u64::from(self.length)
    }
}

fn piece_at(page: u64, page_bytes: u64, length: u64) -> Range<u64> {
    page * page_bytes..page * page_bytes + length
}

/// Parses the node at `offset`. Returns `None` if it does not lie between `begin` and the end of the page.
pub(super) fn node_at(page: &[u8], offset: usize, begin: usize) -> Option<Node<'_>> {
    let node = page.get(offset..).filter(|_| offset >= begin)?;
    let key_length = usize::from(u16_at(node, NODE_KEY_LENGTH_AT)?);
    let key = node.get(NODE_HEADER_BYTES..NODE_HEADER_BYTES + key_length)?;
    let rest = &node[NODE_HEADER_BYTES + key_length..];
    Some(Node { flags: u16_at(node, NODE_FLAGS_AT)?, low: u32_at(node, 0)?, key, rest })
}

#[cfg(test)]
mod tests;
