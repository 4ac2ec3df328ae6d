//! Detects damaged databases. LMDB has no checksums and trusts its pages: one flipped bit in the wrong place can kill
//! the process, or make LMDB overwrite a page that is in use. So before a database is opened, every page that belongs
//! to a tree is checked, without mapping the file and without changing it. Values are not checked.
//!
//! Properties of an intact file (`lmdb.h`; `mdb.c`, "Each non-metapage up to mm_last_pg is reachable exactly once"):
//! each page contains its own number and type; its nodes lie within the page; keys ascend within the page and stay
//! between the keys of its parent; all leaves have the same depth; no page is used twice, or both used and free.

use std::cmp::Ordering;
use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::truncation::{
    HAS_OVERFLOW_VALUE, IS_BRANCH, IS_LEAF, LAST_PAGE_AT, META_BYTES, META_PAGES, NO_PAGE, NODE_FLAGS_AT,
    NODE_HEADER_BYTES, NODE_KEY_LENGTH_AT, NODES_END_AT, PAGE_BYTES_MAX, PAGE_BYTES_MIN, PAGE_FLAGS_AT,
    PAGE_HEADER_BYTES, PAGE_NUMBER_BYTES, PAGE_SIZE_AT, TRANSACTION_AT, TREE_DEPTH_MAX, last_committed_meta, live_file,
    u16_at, u32_at, u64_at,
};
use crate::DiskError;
use crate::error::REPLACE;
use kvorum_store::backend::BackendError;

/// Mask of the page types: branch, leaf, overflow, meta, and two for several values of one key, which we do not use.
const PAGE_KINDS: u16 = 0x6f;
const IS_OVERFLOW: u16 = 0x04;

/// Offsets of the position where a page's nodes begin, and of the number of an overflow value's pages.
const NODES_BEGIN_AT: usize = 14;
const OVERFLOW_PAGES_AT: usize = 12;

/// Flag of a node in the tree of names that contains the record of another tree.
const IS_TREE: u16 = 0x02;

/// A meta page begins with magic and version. The map size after them may differ between the two meta pages.
const VERSION_END_AT: usize = 24;

/// The tree records in a meta page (`MDB_db`): flags, depth, three page counts, the number of entries, and the root.
/// The first record is that of the free pages.
const FREE_TREE_AT: usize = 40;
pub(super) const NAMES_TREE_AT: usize = 88;
const TREE_BYTES: usize = 48;
const TREE_FLAGS_AT: usize = 4;
const TREE_DEPTH_AT: usize = 6;
const TREE_COUNTS_AT: [usize; 4] = [8, 16, 24, 32];
pub(super) const TREE_ROOT_AT: usize = 40;

/// Mask of the flags for the comparison of keys and values, and for a map at a fixed address.
const TREE_FLAGS: u16 = 0x7f;
const HAS_NUMBERS_AS_KEYS: u16 = 0x08;

/// A database file that LMDB must not read. The `Display` text says what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub path: PathBuf,
    pub page: u64,
    pub what: &'static str,
}

impl fmt::Display for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, page, what } = self;
        let path = path.display();
        write!(formatter, "{path} is damaged: page {page} {what}. Nothing was changed. {REPLACE}")
    }
}

/// Checks the live environment's file, which nobody may write to meanwhile. Call [`super::find_truncation`] first: this
/// function assumes an LMDB file with all its pages.
///
/// # Errors
/// If the file cannot be read.
pub fn find_damage(directory: &Path) -> Result<Option<Damage>, BackendError> {
    live_file(directory)?.map_or(Ok(None), damage_of)
}

/// Like [`find_damage`], for any data file.
pub(super) fn damage_of(path: PathBuf) -> Result<Option<Damage>, BackendError> {
    let failed = |cause| BackendError(DiskError::new("read", &path, cause).to_string());
    let file = File::open(&path).map_err(failed)?;
    match check_file(&file) {
        Ok(()) => Ok(None),
        Err(CheckError::Io(error)) => Err(failed(error)),
        Err(CheckError::Damaged { page, what }) => Ok(Some(Damage { path, page, what })),
    }
}

enum CheckError {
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

fn check_file(file: &File) -> CheckResult {
    let mut metas = [vec![0; META_BYTES], vec![0; META_BYTES]];
    file.read_exact_at(&mut metas[0], 0)?;
    let page_bytes = u32_at(&metas[0], PAGE_SIZE_AT).unwrap_or_default();
    if !page_bytes.is_power_of_two() || !(PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&u64::from(page_bytes)) {
        return damaged(0, "does not state the page size");
    }
    let page_bytes = page_bytes as usize;
    file.read_exact_at(&mut metas[1], page_bytes as u64)?;
    let [first, second] = metas;
    if first[PAGE_HEADER_BYTES..VERSION_END_AT] != second[PAGE_HEADER_BYTES..VERSION_END_AT]
        || u32_at(&second, PAGE_SIZE_AT) != u32_at(&first, PAGE_SIZE_AT)
    {
        return damaged(1, "differs from page 0");
    }
    let commits = [u64_at(&first, TRANSACTION_AT), u64_at(&second, TRANSACTION_AT)].map(Option::unwrap_or_default);
    let number = u64::from(commits[0] < commits[1]);
    if commits[0].abs_diff(commits[1]) > 1 {
        return damaged(number, "has a commit number that does not follow the other meta page's");
    }
    let meta = last_committed_meta(first, second);
    let pages = u64_at(&meta, LAST_PAGE_AT).unwrap_or_default().saturating_add(1);
    let words = usize::try_from(pages / 64 + 1).ok().filter(|words| *words <= WORDS_MAX);
    let Some(words) = words.filter(|_| pages >= META_PAGES) else {
        return damaged(number, "has an invalid number of pages");
    };
    let mut checker = TreeChecker { file, page_bytes, pages, seen: vec![0; words], spare: Vec::new(), counts: [0; 4] };
    checker.check_tree(number, &meta[FREE_TREE_AT..FREE_TREE_AT + TREE_BYTES], TreeKind::Free)?;
    checker.check_tree(number, &meta[NAMES_TREE_AT..NAMES_TREE_AT + TREE_BYTES], TreeKind::Names)
}

/// Enough bits for all pages in the reserved address space.
const WORDS_MAX: usize = super::map_size::MAP_SIZE_BYTES_MAX / 512 / 64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum TreeKind {
    Free,
    Names,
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

/// The range of the keys on a page: from `low` (included) to `high` (excluded).
#[derive(Clone, Copy, Default)]
struct KeyRange<'k> {
    low: Option<&'k [u8]>,
    high: Option<&'k [u8]>,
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
    /// In a branch: the page below.
    pub(super) fn child(&self) -> u64 {
        u64::from(self.low) | u64::from(self.flags) << 32
    }
}

struct TreeChecker<'f> {
    file: &'f File,
    page_bytes: usize,
    pages: u64,
    /// One bit for each page that belongs to a tree or is free.
    seen: Vec<u64>,
    /// Page buffers for reuse.
    spare: Vec<Vec<u8>>,
    /// For the current tree: the numbers of branch, leaf and overflow pages, and of entries.
    counts: [u64; 4],
}

impl TreeChecker<'_> {
    /// Checks a tree. `record` is its tree record, found on the page `referrer`.
    fn check_tree(&mut self, referrer: u64, record: &[u8], kind: TreeKind) -> CheckResult {
        let fields = u16_at(record, TREE_FLAGS_AT).zip(u16_at(record, TREE_DEPTH_AT)).zip(u64_at(record, TREE_ROOT_AT));
        let Some(((flags, depth), root)) = fields else { return damaged(referrer, "has an incomplete tree record") };
        let expected = if kind == TreeKind::Free { HAS_NUMBERS_AS_KEYS } else { 0 };
        if flags & TREE_FLAGS != expected || usize::from(depth) > TREE_DEPTH_MAX || (root == NO_PAGE) != (depth == 0) {
            return damaged(referrer, "has an invalid tree record");
        }
        // A nested tree has its own counts.
        let outer = std::mem::take(&mut self.counts);
        if root != NO_PAGE {
            self.check_page(root, depth, kind, KeyRange::default())?;
        }
        let counts = std::mem::replace(&mut self.counts, outer);
        // LMDB would later decrement a count that is too small below zero.
        if counts.iter().zip(TREE_COUNTS_AT).any(|(count, at)| u64_at(record, at) != Some(*count)) {
            return damaged(referrer, "has a tree record with wrong counts");
        }
        Ok(())
    }

    fn check_page(&mut self, number: u64, depth: u16, kind: TreeKind, key_range: KeyRange<'_>) -> CheckResult {
        self.mark_pages(number, 1, number)?;
        let mut page = self.spare.pop().unwrap_or_else(|| vec![0; self.page_bytes]);
        self.read(number, &mut page)?;
        self.check_nodes(number, &page, depth, kind, key_range)?;
        self.spare.push(page);
        Ok(())
    }

    fn check_nodes(
        &mut self,
        number: u64,
        page: &[u8],
        depth: u16,
        kind: TreeKind,
        key_range: KeyRange<'_>,
    ) -> CheckResult {
        let is_leaf = depth == 1;
        let [flags, end, begin] =
            [PAGE_FLAGS_AT, NODES_END_AT, NODES_BEGIN_AT].map(|at| u16_at(page, at).unwrap_or_default());
        if u64_at(page, 0) != Some(number) || flags & PAGE_KINDS != if is_leaf { IS_LEAF } else { IS_BRANCH } {
            return damaged(number, "is not the expected page");
        }
        let end = usize::from(end);
        let begin = usize::from(begin);
        if end <= PAGE_HEADER_BYTES || end > begin || begin > self.page_bytes || !end.is_multiple_of(2) {
            return damaged(number, "has an invalid number of nodes");
        }
        let count = (end - PAGE_HEADER_BYTES) / 2;
        let [branches, leaves, _, entries] = &mut self.counts;
        *if is_leaf { leaves } else { branches } += 1;
        *entries += if is_leaf { count as u64 } else { 0 };
        let node = |index: usize| {
            let offset = usize::from(u16_at(page, PAGE_HEADER_BYTES + index * 2).unwrap_or_default());
            node_at(page, offset, begin).map_or_else(|| damaged(number, "has a node outside the page"), Ok)
        };
        let mut newest: Option<&[u8]> = key_range.low;
        for index in 0..count {
            let current = node(index)?;
            let key = current.key;
            // LMDB ignores the first key of a branch.
            if is_leaf || index > 0 {
                let is_first = index == 0 || (!is_leaf && index == 1);
                let rises = newest.is_none_or(|newest| match kind.compare(newest, key) {
                    Ordering::Less => true,
                    Ordering::Equal => is_first,
                    Ordering::Greater => false,
                });
                let is_below = key_range.high.is_none_or(|high| kind.compare(key, high) == Ordering::Less);
                if (kind == TreeKind::Free && key.len() != PAGE_NUMBER_BYTES) || !rises || !is_below {
                    return damaged(number, "has a key in the wrong place");
                }
                newest = Some(key);
            }
            if is_leaf {
                self.check_value(number, &current, kind)?;
                continue;
            }
            let high = if index + 1 < count { Some(node(index + 1)?.key) } else { key_range.high };
            let low_key = if index == 0 { key_range.low } else { Some(key) };
            self.check_page(current.child(), depth - 1, kind, KeyRange { low: low_key, high })?;
        }
        Ok(())
    }

    /// Checks the value of a leaf's node.
    fn check_value(&mut self, number: u64, node: &Node<'_>, kind: TreeKind) -> CheckResult {
        let length = node.low as usize;
        let is_tree = kind == TreeKind::Names && node.flags & IS_TREE != 0;
        if node.flags & !(HAS_OVERFLOW_VALUE | if is_tree { IS_TREE } else { 0 }) != 0 {
            return damaged(number, "has a node of an unknown kind");
        }
        let long;
        let value = if node.flags & HAS_OVERFLOW_VALUE != 0 {
            let Some(first) = u64_at(node.rest, 0) else { return damaged(number, "has a node outside the page") };
            let count = self.overflow_page_count(first, length)?;
            self.mark_pages(first, count, number)?;
            self.counts[2] += count;
            let mut list = vec![0; if kind == TreeKind::Free { PAGE_HEADER_BYTES + length } else { 0 }];
            self.read(first, &mut list)?;
            long = list;
            long.get(PAGE_HEADER_BYTES..).unwrap_or_default()
        } else {
            let Some(value) = node.rest.get(..length) else {
                return damaged(number, "has a node outside the page");
            };
            value
        };
        match kind {
            TreeKind::Free => self.check_free_list(number, value),
            TreeKind::Names if is_tree => self.check_tree(number, value, TreeKind::Records),
            TreeKind::Names | TreeKind::Records => Ok(()),
        }
    }

    /// The number of pages of an overflow value. It may be higher than necessary: a value that was written twice within
    /// a commit keeps the pages of the longer version.
    fn overflow_page_count(&self, first: u64, length: usize) -> CheckResult<u64> {
        let mut head = [0; PAGE_HEADER_BYTES];
        self.read(first, &mut head)?;
        let needed = (PAGE_HEADER_BYTES + length).div_ceil(self.page_bytes) as u64;
        let is_overflow_page = u64_at(&head, 0) == Some(first)
            && u16_at(&head, PAGE_FLAGS_AT).is_some_and(|flags| flags & PAGE_KINDS == IS_OVERFLOW);
        match u32_at(&head, OVERFLOW_PAGES_AT).map(u64::from) {
            Some(count) if is_overflow_page && count >= needed => Ok(count),
            _ => damaged(first, "is not the expected page"),
        }
    }

    /// Checks the list of pages that a commit freed: their count, then their numbers in descending order.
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
        for free in numbers.chunks_exact(PAGE_NUMBER_BYTES).take(count).filter_map(|number| u64_at(number, 0)) {
            if free >= newest {
                return damaged(number, "has a free list out of order");
            }
            newest = free;
            self.mark_page(free, number)?;
        }
        Ok(())
    }

    /// Marks consecutive pages of a tree as used.
    fn mark_pages(&mut self, first: u64, count: u64, referrer: u64) -> CheckResult {
        for page in first..first.saturating_add(count) {
            self.mark_page(page, referrer)?;
        }
        Ok(())
    }

    /// Marks a page as used or free, and reports an error if it already was. `referrer` is the page that refers to it.
    fn mark_page(&mut self, page: u64, referrer: u64) -> CheckResult {
        if !(META_PAGES..self.pages).contains(&page) {
            return damaged(referrer, "points to a page that does not exist");
        }
        let word = &mut self.seen[(page / 64) as usize];
        let bit = 1 << (page % 64);
        if *word & bit != 0 {
            return damaged(page, "is used twice, or both used and free");
        }
        *word |= bit;
        Ok(())
    }

    fn read(&self, number: u64, bytes: &mut [u8]) -> CheckResult {
        if number >= self.pages {
            return damaged(number, "is beyond the last page");
        }
        match self.file.read_exact_at(bytes, number.saturating_mul(self.page_bytes as u64)) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => damaged(number, "is missing from the file"),
            read => Ok(read?),
        }
    }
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
