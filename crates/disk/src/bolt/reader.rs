//! Reads files in bbolt's format with positioned reads.
//!
//! Each page of a tree is checked when it is loaded: it must contain its own number, its elements must lie within it,
//! and its keys must ascend within the range given by its parent. So a cursor returns strictly ascending keys, keeps at
//! most [`TREE_DEPTH_MAX`] pages in memory, and always terminates, whatever the file contains. [`BoltFile::walk`] also
//! detects pages that are used twice, or both used and free.

use std::borrow::Cow;
use std::cell::RefCell;
use std::path::{Path, PathBuf};

use super::format::{self, Element, Header, Meta};
use super::page_set::PageSet;
use super::{BUCKET_DEPTH_MAX, BoltError, KEY_BYTES_MAX, TREE_DEPTH_MAX, VALUE_BYTES_MAX};
use crate::{DiskError, File, FileSystem, OpenMode};

/// How many bytes of a node (a page with its overflow pages) stay in memory, unless its element table is longer. The
/// rest is read on demand.
const NODE_BYTES_KEPT: usize = 64 << 10;

/// Bytes of the freelist that are read at once.
const FREELIST_STEP_BYTES: usize = 64 << 10;

/// An open bbolt file. The file may be longer than all its pages together: bbolt grows files in advance, and a snapshot
/// has its checksum after the last page.
pub struct BoltFile {
    file: Box<dyn File>,
    path: PathBuf,
    length: u64,
    meta: Meta,
}

/// A handle to a bucket of a bbolt file, from which a cursor can be created.
#[derive(Clone, Debug)]
pub struct BoltBucket {
    root: Root,
    /// The sequence counter that bbolt keeps for each bucket. etcd does not use it.
    pub sequence: u64,
    depth: usize,
}

#[derive(Clone, Debug)]
enum Root {
    Page(u64),
    /// A small bucket: its only page is stored in the parent's value, on the page `within`.
    Inline {
        within: u64,
        page: Vec<u8>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoltEntry<'c> {
    pub key: &'c [u8],
    /// The value; for a bucket, the header that says where its tree is.
    pub value: &'c [u8],
    pub is_bucket: bool,
}

/// A step of [`BoltFile::walk`], which visits all buckets and their entries, depth first and in key order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Walk<'c> {
    /// Begins a bucket, which contains everything up to its [`Walk::End`].
    Begin {
        name: &'c [u8],
        sequence: u64,
    },
    /// An entry. The value is empty if the walk does not read values.
    Entry {
        key: &'c [u8],
        value: &'c [u8],
    },
    End,
}

impl BoltFile {
    /// Opens a file and uses the newer of its valid meta pages.
    pub fn open(file_system: &dyn FileSystem, path: &Path) -> Result<Self, BoltError> {
        let file = file_system.open(path, OpenMode::Read).map_err(DiskError::at("open", path))?;
        Self::of(file, path)
    }

    /// As [`Self::open`], for a file that is open already. `path` names it in errors.
    pub(crate) fn of(file: Box<dyn File>, path: &Path) -> Result<Self, BoltError> {
        let length = file.length().map_err(DiskError::at("read", path))?;
        let meta = read_meta(&*file, path, length)?;
        Ok(Self { file, path: path.to_owned(), length, meta })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Total size of all pages. Bytes after the last page do not belong to the database.
    pub fn size_bytes(&self) -> u64 {
        self.meta.page_count * u64::from(self.meta.page_bytes)
    }

    /// Size of the file, including anything after its pages.
    pub fn file_bytes(&self) -> u64 {
        self.length
    }

    pub fn page_bytes(&self) -> u32 {
        self.meta.page_bytes
    }

    /// The root bucket, which contains all other buckets.
    pub fn root(&self) -> BoltBucket {
        BoltBucket { root: Root::Page(self.meta.root), sequence: self.meta.sequence, depth: 0 }
    }

    /// Finds a top-level bucket.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<BoltBucket>, BoltError> {
        let mut cursor = self.cursor(&self.root());
        if !cursor.seek(name)? || cursor.entry()?.is_none_or(|entry| entry.key != name) {
            return Ok(None);
        }
        cursor.bucket()
    }

    /// Returns a cursor positioned before the first entry of a bucket.
    pub fn cursor(&self, bucket: &BoltBucket) -> BoltCursor<'_> {
        self.marking_cursor(bucket, None)
    }

    /// Visits all buckets and entries in the file. If `values` is false, values are not read. Stops at the first error.
    ///
    /// In addition to what a cursor checks, the walk finds pages that are used twice, both used and free, or neither
    /// used nor free.
    pub fn walk<E: From<BoltError>>(
        &self,
        values: bool,
        mut visit: impl FnMut(Walk<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let marks = RefCell::new(self.read_free_pages()?);
        let mut cursors = vec![self.marking_cursor(&self.root(), Some(&marks))];
        while let Some(cursor) = cursors.last_mut() {
            if !cursor.advance()? {
                cursors.pop();
                if !cursors.is_empty() {
                    visit(Walk::End)?;
                }
                continue;
            }
            if let Some(bucket) = cursor.bucket()? {
                visit(Walk::Begin { name: cursor.key()?, sequence: bucket.sequence })?;
                let inner = self.marking_cursor(&bucket, Some(&marks));
                cursors.push(inner);
            } else if values {
                let BoltEntry { key, value, .. } = cursor.entry()?.expect("the cursor has just advanced");
                visit(Walk::Entry { key, value })?;
            } else {
                visit(Walk::Entry { key: cursor.key()?, value: &[] })?;
            }
        }

        drop(cursors);
        // Every page must be used or free. That can be checked only if the file stores its freelist.
        let marks = marks.into_inner();
        if self.meta.freelist == format::NO_FREELIST {
            return Ok(());
        }
        match (0..self.meta.page_count).find(|page| !marks.used.contains(*page) && !marks.free.contains(*page)) {
            Some(page) => Err(self.malformed(page, "neither used nor free").into()),
            None => Ok(()),
        }
    }

    fn marking_cursor<'f>(&'f self, bucket: &BoltBucket, marks: Option<&'f RefCell<Marks>>) -> BoltCursor<'f> {
        BoltCursor { file: self, bucket: bucket.clone(), marks, stack: Vec::new(), item: Vec::new(), started: false }
    }

    fn read_free_pages(&self) -> Result<Marks, BoltError> {
        let page_count = self.meta.page_count;
        let mut marks = Marks { used: PageSet::new(page_count), free: PageSet::new(page_count) };
        marks.used.insert(0);
        marks.used.insert(1);

        let page = self.meta.freelist;
        if page == format::NO_FREELIST {
            return Ok(marks);
        }
        let (header, offset, size) = self.read_header(page)?;
        if header.flags != format::FREELIST {
            return Err(self.malformed(page, "not a freelist"));
        }
        self.mark(&mut marks, page, header.overflow)?;

        let mut begin = format::HEADER_BYTES as u64;
        let mut count = u64::from(header.count);
        if header.count == format::FREELIST_LONG {
            count = format::u64_at(&self.read(offset + begin, 8)?, 0);
            begin += 8;
        }
        if count > (size - begin) / 8 {
            return Err(self.malformed(page, "more free pages than fit into it"));
        }

        let mut done = 0;
        while done < count {
            let step = (count - done).min(FREELIST_STEP_BYTES as u64 / 8);
            let numbers = self.read(offset + begin + done * 8, step as usize * 8)?;
            for number in numbers.as_chunks::<8>().0 {
                let free = format::u64_at(number, 0);
                if free < 2 || free >= page_count || !marks.free.insert(free) {
                    return Err(self.malformed(page, format!("page {free} cannot be free, or is listed twice")));
                }
                if marks.used.contains(free) {
                    return Err(self.malformed(free, "used and free"));
                }
            }
            done += step;
        }
        Ok(marks)
    }

    fn mark(&self, marks: &mut Marks, page: u64, overflow: u32) -> Result<(), BoltError> {
        for page in page..=page + u64::from(overflow) {
            if marks.free.contains(page) {
                return Err(self.malformed(page, "used and free"));
            }
            if !marks.used.insert(page) {
                return Err(self.malformed(page, "used twice"));
            }
        }
        Ok(())
    }

    /// Reads a page's header. Also returns the offset and length of the page, including its overflow pages.
    fn read_header(&self, page: u64) -> Result<(Header, u64, u64), BoltError> {
        if page < 2 || page >= self.meta.page_count {
            return Err(self.malformed(page, format!("no such page, there are {}", self.meta.page_count)));
        }
        let page_bytes = u64::from(self.meta.page_bytes);
        let offset = page * page_bytes;
        let header = Header::parse(&self.read(offset, format::HEADER_BYTES)?);

        if header.id != page {
            return Err(self.malformed(page, format!("its header names page {}", header.id)));
        }
        let pages = u64::from(header.overflow) + 1;
        if pages > self.meta.page_count - page {
            return Err(self.malformed(page, "it extends beyond the last page"));
        }
        Ok((header, offset, pages * page_bytes))
    }

    fn read(&self, offset: u64, count: usize) -> Result<Vec<u8>, BoltError> {
        let mut bytes = vec![0; count];
        self.fill(offset, &mut bytes)?;
        Ok(bytes)
    }

    fn fill(&self, offset: u64, target: &mut [u8]) -> Result<(), BoltError> {
        let read = self.file.read_at(offset, target).map_err(DiskError::at("read", &self.path))?;
        if read < target.len() {
            return Err(self.malformed(offset / u64::from(self.meta.page_bytes), "the file is cut off"));
        }
        Ok(())
    }

    fn load(&self, page: u64, marks: Option<&RefCell<Marks>>) -> Result<Node, BoltError> {
        let (header, offset, size) = self.read_header(page)?;
        if let Some(marks) = marks {
            self.mark(&mut marks.borrow_mut(), page, header.overflow)?;
        }
        let size = usize::try_from(size).map_err(|_| self.malformed(page, "too long"))?;
        let table_end = table_end(header.count);
        let kept = size.min(table_end.max(NODE_BYTES_KEPT));
        let head = self.read(offset, kept)?;
        self.node(page, header, Some(offset), size, head)
    }

    fn load_inline(&self, within: u64, page: &[u8]) -> Result<Node, BoltError> {
        if page.len() < format::HEADER_BYTES {
            return Err(self.malformed(within, "a nested bucket is cut off"));
        }
        let header = Header::parse(page);
        if header.id != 0 || header.overflow != 0 || header.flags != format::LEAF {
            return Err(self.malformed(within, "a nested bucket is not a leaf page"));
        }
        self.node(within, header, None, page.len(), page.to_vec())
    }

    fn node(
        &self,
        page: u64,
        header: Header,
        offset: Option<u64>,
        size: usize,
        head: Vec<u8>,
    ) -> Result<Node, BoltError> {
        let leaf = match header.flags {
            format::LEAF => true,
            format::BRANCH => false,
            flags => return Err(self.malformed(page, format!("neither leaf nor branch: {flags:#x}"))),
        };

        let count = usize::from(header.count);
        if table_end(header.count) > size {
            return Err(self.malformed(page, format!("it is too small for {count} elements")));
        }
        if !leaf && count == 0 {
            return Err(self.malformed(page, "a branch without elements"));
        }
        Ok(Node { page, leaf, offset, size, count, head, position: 0, upper: None })
    }

    /// Checks the elements of a node, whose keys must be at least `lower` and less than the node's `upper`.
    fn check(&self, node: &Node, lower: Option<&[u8]>) -> Result<(), BoltError> {
        let fail = |reason: &str, position: usize| self.malformed(node.page, format!("element {position} {reason}"));
        let mut data_end = table_end(u16::try_from(node.count).expect("the count was read from two bytes"));
        let mut previous: Option<Cow<'_, [u8]>> = lower.map(Cow::Borrowed);

        for position in 0..node.count {
            let element = node.element(position);
            if element.key_begin < data_end || element.end() > node.size {
                return Err(fail("lies outside of the page", position));
            }
            data_end = element.end();
            if element.key_bytes == 0 || element.key_bytes > KEY_BYTES_MAX {
                return Err(fail("has an empty key, or one too long", position));
            }
            if element.value_bytes > VALUE_BYTES_MAX {
                return Err(fail("has a value too long", position));
            }
            if element.flags & !format::BUCKET_FLAG != 0 {
                return Err(fail("has unknown flags", position));
            }

            let key = self.key(node, &element)?;
            let in_order = match &previous {
                None => true,
                // A node's first key may equal the lower bound that its parent gives.
                Some(lower) if position == 0 => **lower <= *key,
                Some(previous) => **previous < *key,
            };
            if !in_order || node.upper.as_ref().is_some_and(|upper| *key >= **upper) {
                return Err(fail("is out of order", position));
            }
            previous = Some(key);
        }
        Ok(())
    }

    fn key<'n>(&self, node: &'n Node, element: &Element) -> Result<Cow<'n, [u8]>, BoltError> {
        let end = element.key_begin + element.key_bytes;
        match (node.head.get(element.key_begin..end), node.offset) {
            (Some(key), _) => Ok(Cow::Borrowed(key)),
            (None, Some(offset)) => self.read(offset + element.key_begin as u64, element.key_bytes).map(Cow::Owned),
            (None, None) => Err(self.malformed(node.page, "a nested bucket is cut off")),
        }
    }

    fn malformed(&self, page: u64, reason: impl Into<String>) -> BoltError {
        BoltError::malformed(&self.path, page, reason)
    }
}

fn table_end(count: u16) -> usize {
    format::HEADER_BYTES + usize::from(count) * format::ELEMENT_BYTES
}

/// Reads the newer of the valid meta pages. The offset of the second meta page depends on the page size, so if the
/// first meta page is damaged, all page sizes are tried.
fn read_meta(file: &dyn File, path: &Path, length: u64) -> Result<Meta, BoltError> {
    let meta_at = |offset: u64| -> Result<Result<Meta, &'static str>, BoltError> {
        let mut bytes = [0; format::HEADER_BYTES + format::META_BYTES];
        let read = file.read_at(offset, &mut bytes).map_err(DiskError::at("read", path))?;
        if read < bytes.len() {
            return Ok(Err("the file is cut off"));
        }
        if Header::parse(&bytes).flags != format::META {
            return Ok(Err("not a meta page"));
        }
        Ok(Meta::parse(&bytes[format::HEADER_BYTES..]))
    };

    let first = meta_at(0)?;
    let mut best = first.ok();
    let mut page_bytes = format::PAGE_BYTES_MIN;
    while page_bytes <= format::PAGE_BYTES_MAX {
        if first.map_or(true, |meta| meta.page_bytes as usize == page_bytes)
            && let Ok(second) = meta_at(page_bytes as u64)?
            && second.page_bytes as usize == page_bytes
            && best.is_none_or(|best| best.transaction < second.transaction)
        {
            best = Some(second);
        }
        page_bytes *= 2;
    }

    let Some(meta) = best else {
        let reason = first.err().unwrap_or("not a bbolt file");
        return Err(BoltError::malformed(path, 0, reason));
    };

    let page = meta.transaction % 2;
    let page_bytes = meta.page_bytes as usize;
    if !page_bytes.is_power_of_two() || !(format::PAGE_BYTES_MIN..=format::PAGE_BYTES_MAX).contains(&page_bytes) {
        return Err(BoltError::malformed(path, page, format!("pages of {page_bytes} bytes")));
    }
    // A file needs two meta pages, and at least one page for the root bucket.
    if meta.page_count < 3 {
        return Err(BoltError::malformed(path, page, format!("{} pages", meta.page_count)));
    }
    if meta.page_count > length / u64::from(meta.page_bytes) {
        let reason = format!("{} pages of {page_bytes} bytes do not fit into {length} bytes", meta.page_count);
        return Err(BoltError::malformed(path, page, reason));
    }
    Ok(meta)
}

/// The pages that a walk has found to be used or free so far, to detect a page that is claimed twice.
struct Marks {
    used: PageSet,
    free: PageSet,
}

/// A loaded page, including its overflow pages.
struct Node {
    /// The page number for error messages. For an inline bucket, this is the page that contains the bucket.
    page: u64,
    leaf: bool,
    /// The node's offset in the file. `None` for an inline bucket, which is stored in a value; `head` then holds the
    /// whole node.
    offset: Option<u64>,
    size: usize,
    count: usize,
    /// The beginning of the page, with at least the whole element table.
    head: Vec<u8>,
    position: usize,
    /// The exclusive upper bound that the parent sets for this node's keys, if any.
    upper: Option<Vec<u8>>,
}

impl Node {
    fn element(&self, position: usize) -> Element {
        Element::parse(&self.head, position, self.leaf)
    }
}

/// A position in a bucket.
pub struct BoltCursor<'f> {
    file: &'f BoltFile,
    bucket: BoltBucket,
    marks: Option<&'f RefCell<Marks>>,
    /// The path from the root to a leaf. Each branch is positioned at the element that leads to the next node, and the
    /// leaf at the cursor's current entry.
    stack: Vec<Node>,
    /// A buffer for the current key, or key and value, if they lie beyond the part of their node that is in memory.
    item: Vec<u8>,
    started: bool,
}

impl BoltCursor<'_> {
    /// Moves to the next entry; the first call moves to the first entry. Returns false at the end.
    pub fn advance(&mut self) -> Result<bool, BoltError> {
        if !self.started {
            self.started = true;
            self.stack.clear();
            self.push_root()?;
            return self.descend(None);
        }

        while let Some(node) = self.stack.last_mut() {
            node.position += 1;
            if node.position < node.count {
                return self.descend(None);
            }
            self.stack.pop();
        }
        Ok(false)
    }

    /// Moves to the first entry whose key is `key` or higher. Returns false if there is none.
    pub fn seek(&mut self, key: &[u8]) -> Result<bool, BoltError> {
        self.started = true;
        self.stack.clear();
        self.push_root()?;
        if self.descend(Some(key))? {
            return Ok(true);
        }
        // All keys in this leaf are lower than `key`, so the entry is the first of the next leaf.
        self.advance()
    }

    /// Reads the current entry, if there is one.
    pub fn entry(&mut self) -> Result<Option<BoltEntry<'_>>, BoltError> {
        let Some(node) = self.stack.last() else { return Ok(None) };
        let element = node.element(node.position);
        let is_bucket = element.flags & format::BUCKET_FLAG != 0;
        let both = match (node.head.get(element.key_begin..element.end()), node.offset) {
            (Some(both), _) => both,
            (None, Some(offset)) => {
                self.item.clear();
                self.item.resize(element.key_bytes + element.value_bytes, 0);
                self.file.fill(offset + element.key_begin as u64, &mut self.item)?;
                &self.item
            }
            (None, None) => return Err(self.file.malformed(node.page, "a nested bucket is cut off")),
        };
        let (key, value) = both.split_at(element.key_bytes);
        Ok(Some(BoltEntry { key, value, is_bucket }))
    }

    /// The current key; empty if there is no current entry.
    pub fn key(&self) -> Result<&[u8], BoltError> {
        let Some(node) = self.stack.last() else { return Ok(&[]) };
        let element = node.element(node.position);
        match node.head.get(element.key_begin..element.key_begin + element.key_bytes) {
            Some(key) => Ok(key),
            // The key lies beyond `head`, the part of the page that is in memory, so `descend` has copied it to `item`.
            None => Ok(&self.item[..element.key_bytes]),
        }
    }

    /// Opens the current entry as a nested bucket. Returns `None` if the entry is not a bucket.
    pub fn bucket(&mut self) -> Result<Option<BoltBucket>, BoltError> {
        let file = self.file;
        let depth = self.bucket.depth + 1;
        let Some(within) = self.stack.last().map(|node| node.page) else { return Ok(None) };
        let inline = self.stack.last().is_some_and(|node| node.offset.is_none());
        let node = self.stack.last().expect("the stack was checked above");
        if node.element(node.position).flags & format::BUCKET_FLAG == 0 {
            return Ok(None);
        }

        let Some(BoltEntry { value, .. }) = self.entry()? else { return Ok(None) };
        if inline || depth > BUCKET_DEPTH_MAX {
            return Err(file.malformed(within, "too many levels of nested buckets"));
        }
        if value.len() < format::BUCKET_HEADER_BYTES {
            return Err(file.malformed(within, "a bucket's header is cut off"));
        }

        let root = format::u64_at(value, 0);
        let sequence = format::u64_at(value, 8);
        let root = match root {
            0 if value.len() - format::BUCKET_HEADER_BYTES > NODE_BYTES_KEPT => {
                return Err(file.malformed(within, "a nested bucket is too long"));
            }
            0 => Root::Inline { within, page: value[format::BUCKET_HEADER_BYTES..].to_vec() },
            page => Root::Page(page),
        };
        Ok(Some(BoltBucket { root, sequence, depth }))
    }

    fn push_root(&mut self) -> Result<(), BoltError> {
        let node = match &self.bucket.root {
            Root::Page(page) => self.file.load(*page, self.marks)?,
            Root::Inline { within, page } => self.file.load_inline(*within, page)?,
        };
        self.file.check(&node, None)?;
        self.stack.push(node);
        Ok(())
    }

    /// Moves from the node on top of the stack down to a leaf: to the first entry, or, with a `target`, to the leaf's
    /// first entry not below `target`. Returns false if the leaf has no such entry.
    fn descend(&mut self, target: Option<&[u8]>) -> Result<bool, BoltError> {
        loop {
            let file = self.file;
            let depth = self.stack.len();
            let node = self.stack.last_mut().expect("the root is on the stack");
            if let Some(target) = target {
                let not_below = lower_bound(file, node, target)?;
                let exact = not_below < node.count && *file.key(node, &node.element(not_below))? == *target;
                // A branch's element covers the keys from its own key up to the next element's key.
                node.position = if node.leaf || exact { not_below } else { not_below.saturating_sub(1) };
            }

            if node.leaf {
                if node.position >= node.count {
                    return Ok(false);
                }
                let element = node.element(node.position);
                if element.key_begin + element.key_bytes > node.head.len() {
                    let key = file.key(node, &element)?.into_owned();
                    self.item = key;
                }
                return Ok(true);
            }

            if depth >= TREE_DEPTH_MAX {
                return Err(file.malformed(node.page, "the tree is too deep"));
            }
            let element = node.element(node.position);
            let lower = file.key(node, &element)?.into_owned();
            let upper = match node.position + 1 < node.count {
                true => Some(file.key(node, &node.element(node.position + 1))?.into_owned()),
                false => node.upper.clone(),
            };

            let mut child = file.load(element.child, self.marks)?;
            if child.count == 0 {
                return Err(file.malformed(element.child, "a leaf without elements below a branch"));
            }
            child.upper = upper;
            file.check(&child, Some(&lower))?;
            self.stack.push(child);
        }
    }
}

/// Finds the first element whose key is not below `target`.
fn lower_bound(file: &BoltFile, node: &Node, target: &[u8]) -> Result<usize, BoltError> {
    let mut begin = 0;
    let mut end = node.count;
    while begin < end {
        let middle = begin + (end - begin) / 2;
        if *file.key(node, &node.element(middle))? < *target {
            begin = middle + 1;
        } else {
            end = middle;
        }
    }
    Ok(begin)
}
