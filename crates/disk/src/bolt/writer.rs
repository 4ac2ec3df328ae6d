//! Writes a new file in bbolt's format in a single pass, from the leaves up.
//!
//! A leaf is written as soon as it is full; of each level above, only the page being filled is in memory. Pages are
//! written in sequence, the two meta pages last, so an unfinished file is not a valid bbolt file. The caller must pass
//! everything in key order. The file is synced only on request.
//!
//! A stream cannot seek back, so it needs the meta pages first. For a stream, the caller therefore passes the same
//! records twice: [`BoltWriter::measure`] only computes the [`Layout`], and [`BoltWriter::stream`] writes the file.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::format::{self, ELEMENT_BYTES, HEADER_BYTES, Header, Meta, PAGE_BYTES};
use super::{BUCKET_DEPTH_MAX, BoltError, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::{DiskError, File, FileSystem, OpenMode};

/// Size of the write buffer.
const WRITE_BYTES: usize = 256 << 10;

/// Minimum number of children of a branch page. When bbolt deletes a key, it treats a branch with fewer children as
/// corrupt.
const CHILDREN_MIN: usize = 2;

/// A leaf that has no room for the next entry is written only if at most `1 / UNUSED_DIVISOR` of its bytes stay unused;
/// otherwise the leaf grows into overflow pages. Dense leaves matter because etcd's quota counts the whole file.
const UNUSED_DIVISOR: usize = 8;

/// An entry of at least this size gets a leaf of its own, since it fills its pages well enough alone.
const LONG_ENTRY_BYTES: usize = UNUSED_DIVISOR * PAGE_BYTES;

const META_PAGES: u64 = 2;

pub struct BoltWriter<'s> {
    output: Output<'s>,
    /// The open buckets, beginning with the root bucket.
    trees: Vec<Tree>,
}

/// A file's size and meta pages, which are known only after its last record.
#[derive(Debug, PartialEq, Eq)]
pub struct Layout {
    pub file_bytes: u64,
    meta_pages: Vec<u8>,
}

impl<'s> BoltWriter<'s> {
    /// Creates a writer for the file at `path`. An existing file is truncated.
    pub fn create(file_system: &dyn FileSystem, path: &Path) -> Result<Self, BoltError> {
        let file = file_system.open(path, OpenMode::CreateEmpty).map_err(DiskError::at("create", path))?;
        Ok(Self::new(Target::File(file), path))
    }

    /// Creates a writer that only computes the file's layout: it writes nothing, and does not read values. `path` is
    /// only for error messages.
    pub fn measure(path: &Path) -> Self {
        Self::new(Target::Nowhere, path)
    }

    /// Creates a writer that sends the file to `stream`, from its first byte to its last. `layout` must come from a
    /// measuring pass over the same records. `path` is only for error messages.
    pub fn stream(stream: &'s mut dyn Write, layout: &Layout, path: &Path) -> Result<Self, BoltError> {
        stream.write_all(&layout.meta_pages).map_err(DiskError::at("write", path))?;
        Ok(Self::new(Target::Stream(stream), path))
    }

    fn new(target: Target<'s>, path: &Path) -> Self {
        let offset = META_PAGES * PAGE_BYTES as u64;
        let output = Output { target, path: path.to_owned(), offset, buffer: Vec::with_capacity(WRITE_BYTES) };
        Self { output, trees: vec![Tree::new(Vec::new(), 0)] }
    }

    /// Begins a bucket. Everything up to [`Self::end_bucket`] belongs to it. Buckets may be nested.
    pub fn begin_bucket(&mut self, name: &[u8], sequence: u64) -> Result<(), BoltError> {
        if self.trees.len() > BUCKET_DEPTH_MAX {
            return Err(BoltError::unwritable(&self.output.path, "too many levels of nested buckets"));
        }
        let parent = self.trees.last_mut().expect("the root bucket stays open");
        parent.check_order(&self.output.path, name)?;
        self.trees.push(Tree::new(name.to_owned(), sequence));
        Ok(())
    }

    /// Adds an entry to the open bucket. Keys must ascend.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), BoltError> {
        if self.trees.len() == 1 {
            return Err(BoltError::unwritable(&self.output.path, "no bucket is open"));
        }
        let tree = self.trees.last_mut().expect("the root bucket stays open");
        tree.check_order(&self.output.path, key)?;
        tree.add_leaf(&mut self.output, 0, key, value)
    }

    pub fn end_bucket(&mut self) -> Result<(), BoltError> {
        if self.trees.len() == 1 {
            return Err(BoltError::unwritable(&self.output.path, "no bucket is open"));
        }
        let tree = self.trees.pop().expect("the number of open buckets was checked");
        let name = tree.name.clone();
        let sequence = tree.sequence;
        let root = tree.finish(&mut self.output)?;
        let parent = self.trees.last_mut().expect("the root bucket stays open");
        parent.add_leaf(&mut self.output, format::BUCKET_FLAG, &name, &format::bucket_header(root, sequence))
    }

    /// Ends all open buckets, and writes an empty freelist and the meta pages. Returns the file's length in bytes.
    pub fn finish(self, sync: bool) -> Result<u64, BoltError> {
        self.finish_with_layout(sync).map(|layout| layout.file_bytes)
    }

    /// Completes the file like [`Self::finish`], but returns its meta pages as well as its length.
    pub fn finish_with_layout(mut self, sync: bool) -> Result<Layout, BoltError> {
        while self.trees.len() > 1 {
            self.end_bucket()?;
        }
        let root = self.trees.pop().expect("the root bucket stays open").finish(&mut self.output)?;

        let freelist = self.output.next_page();
        let mut page = Vec::with_capacity(PAGE_BYTES);
        Header { id: freelist, flags: format::FREELIST, count: 0, overflow: 0 }.write(&mut page);
        page.resize(PAGE_BYTES, 0);
        self.output.write(&page)?;
        self.output.flush()?;

        let page_count = self.output.next_page();
        let page_bytes = u32::try_from(PAGE_BYTES).expect("a page is small");
        let mut metas = Vec::with_capacity(2 * PAGE_BYTES);
        for transaction in 0..META_PAGES {
            metas.extend(Meta { page_bytes, root, sequence: 0, freelist, page_count, transaction }.page());
        }

        let Output { target, path, offset, .. } = self.output;
        if let Target::File(file) = target {
            file.write_at(0, &metas).map_err(DiskError::at("write", &path))?;
            if sync {
                file.sync_all().map_err(DiskError::at("sync", &path))?;
            }
        }
        Ok(Layout { file_bytes: offset, meta_pages: metas })
    }
}

enum Target<'s> {
    File(Box<dyn File>),
    Stream(&'s mut dyn Write),
    Nowhere,
}

impl Target<'_> {
    /// Writes `bytes` at `offset`. A stream ignores the offset, so each call must continue where the previous call
    /// ended.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::File(file) => file.write_at(offset, bytes),
            Self::Stream(stream) => stream.write_all(bytes),
            Self::Nowhere => Ok(()),
        }
    }
}

/// Buffers pages and writes them in sequence.
struct Output<'s> {
    target: Target<'s>,
    path: PathBuf,
    /// The file offset of the next byte, counting the bytes that are still in `buffer`.
    offset: u64,
    buffer: Vec<u8>,
}

impl Output<'_> {
    fn next_page(&self) -> u64 {
        self.offset / PAGE_BYTES as u64
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), BoltError> {
        if self.buffer.len() + bytes.len() > WRITE_BYTES {
            self.flush()?;
        }
        if bytes.len() >= WRITE_BYTES || matches!(self.target, Target::Nowhere) {
            self.target.write(self.offset, bytes).map_err(DiskError::at("write", &self.path))?;
        } else {
            self.buffer.extend(bytes);
        }
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn flush(&mut self) -> Result<(), BoltError> {
        let begin = self.offset - self.buffer.len() as u64;
        self.target.write(begin, &self.buffer).map_err(DiskError::at("write", &self.path))?;
        self.buffer.clear();
        Ok(())
    }

    /// Pads the current page with zeros.
    fn end_page(&mut self) -> Result<(), BoltError> {
        let rest = (self.offset % PAGE_BYTES as u64) as usize;
        if rest > 0 { self.write(&[0; PAGE_BYTES][rest..]) } else { Ok(()) }
    }

    /// Begins a page with `size` bytes of content, and returns its number.
    fn begin_page(&mut self, flags: u16, count: usize, size: usize) -> Result<u64, BoltError> {
        let id = self.next_page();
        let overflow = size.div_ceil(PAGE_BYTES).max(1) - 1;
        let fit = "the size of a page is limited while it is filled";
        let mut header = Vec::with_capacity(HEADER_BYTES);
        let count = u16::try_from(count).expect(fit);
        let overflow = u32::try_from(overflow).expect(fit);
        Header { id, flags, count, overflow }.write(&mut header);
        self.write(&header)?;
        Ok(id)
    }
}

/// An element of a page that is not written yet. In a branch, the value is empty.
struct Pending {
    flags: u32,
    child: u64,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Pending {
    fn bytes(&self) -> usize {
        ELEMENT_BYTES + self.key.len() + self.value.len()
    }
}

/// The page of one tree level that is being filled.
#[derive(Default)]
struct Level {
    pending: Vec<Pending>,
    /// Size of the pending elements.
    bytes: usize,
    /// Number of pages of this level already written.
    written: usize,
}

struct Tree {
    name: Vec<u8>,
    sequence: u64,
    last_key: Vec<u8>,
    leaf: Level,
    /// Branch levels, beginning with the parents of the leaves.
    branches: Vec<Level>,
}

impl Tree {
    fn new(name: Vec<u8>, sequence: u64) -> Self {
        Self { name, sequence, last_key: Vec::new(), leaf: Level::default(), branches: Vec::new() }
    }

    /// Checks that `key` has a valid length and is higher than the bucket's previous key, and remembers it.
    fn check_order(&mut self, path: &Path, key: &[u8]) -> Result<(), BoltError> {
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Err(BoltError::unwritable(path, format!("a key of {} bytes", key.len())));
        }
        // Keys are never empty, so a bucket's first key is always higher than the initial `last_key`.
        if key <= self.last_key.as_slice() {
            return Err(BoltError::unwritable(path, "keys out of order"));
        }
        self.last_key.clear();
        self.last_key.extend(key);
        Ok(())
    }

    fn add_leaf(&mut self, output: &mut Output<'_>, flags: u32, key: &[u8], value: &[u8]) -> Result<(), BoltError> {
        if value.len() > VALUE_BYTES_MAX {
            return Err(BoltError::unwritable(&output.path, format!("a value of {} bytes", value.len())));
        }

        let bytes = ELEMENT_BYTES + key.len() + value.len();
        let used = HEADER_BYTES + self.leaf.bytes;
        let unused = used.next_multiple_of(PAGE_BYTES) - used;
        let is_full = bytes > unused && unused * UNUSED_DIVISOR <= used + unused;
        if !self.leaf.pending.is_empty() && (is_full || bytes >= LONG_ENTRY_BYTES) {
            self.write_leaf(output)?;
        }

        if bytes >= LONG_ENTRY_BYTES {
            // A long entry is written directly from the caller's memory, to avoid a copy.
            let id = output.begin_page(format::LEAF, 1, HEADER_BYTES + bytes)?;
            output.write(&leaf_element(flags, ELEMENT_BYTES, key.len(), value.len()))?;
            output.write(key)?;
            output.write(value)?;
            output.end_page()?;
            self.leaf.written += 1;
            return self.add_child(output, 0, key.to_owned(), id);
        }

        let value = if matches!(output.target, Target::Nowhere) { vec![0; value.len()] } else { value.to_owned() };
        self.leaf.pending.push(Pending { flags, child: 0, key: key.to_owned(), value });
        self.leaf.bytes += bytes;
        Ok(())
    }

    fn write_leaf(&mut self, output: &mut Output<'_>) -> Result<(), BoltError> {
        let pending = std::mem::take(&mut self.leaf.pending);
        let id = write_page(output, format::LEAF, &pending)?;
        self.leaf.bytes = 0;
        self.leaf.written += 1;
        match pending.into_iter().next() {
            Some(first) => self.add_child(output, 0, first.key, id),
            None => Ok(()),
        }
    }

    /// Adds the page `child` to the branch page that is being filled at `level`. A full branch is written without its
    /// last two children. They begin the next branch, so that even the last branch has `CHILDREN_MIN` children.
    fn add_child(&mut self, output: &mut Output<'_>, level: usize, key: Vec<u8>, child: u64) -> Result<(), BoltError> {
        if self.branches.len() == level {
            self.branches.push(Level::default());
        }
        let branch = &mut self.branches[level];
        let new = Pending { flags: 0, child, key, value: Vec::new() };
        branch.bytes += new.bytes();
        branch.pending.push(new);
        if HEADER_BYTES + branch.bytes <= PAGE_BYTES || branch.pending.len() < 2 * CHILDREN_MIN {
            return Ok(());
        }

        let kept = branch.pending.split_off(branch.pending.len() - CHILDREN_MIN);
        let full = std::mem::replace(&mut branch.pending, kept);
        branch.bytes = branch.pending.iter().map(Pending::bytes).sum();
        branch.written += 1;
        let id = write_page(output, format::BRANCH, &full)?;
        let first = full.into_iter().next().expect("a full branch has at least two children");
        self.add_child(output, level + 1, first.key, id)
    }

    /// Writes the remaining pages and returns the root page's number.
    fn finish(mut self, output: &mut Output<'_>) -> Result<u64, BoltError> {
        if self.leaf.written == 0 {
            return write_page(output, format::LEAF, &self.leaf.pending);
        }
        if !self.leaf.pending.is_empty() {
            self.write_leaf(output)?;
        }

        let mut level = 0;
        loop {
            let branch = &mut self.branches[level];
            let pending = std::mem::take(&mut branch.pending);
            if branch.written == 0 {
                // This is the highest level, so its branch is the root. If the branch has only one child, that child is
                // the root instead.
                return match &pending[..] {
                    [only] => Ok(only.child),
                    _ => write_page(output, format::BRANCH, &pending),
                };
            }
            let id = write_page(output, format::BRANCH, &pending)?;
            let first = pending.into_iter().next().expect("two children were kept back");
            self.add_child(output, level + 1, first.key, id)?;
            level += 1;
        }
    }
}

fn write_page(output: &mut Output<'_>, flags: u16, elements: &[Pending]) -> Result<u64, BoltError> {
    let size = HEADER_BYTES + elements.iter().map(Pending::bytes).sum::<usize>();
    let id = output.begin_page(flags, elements.len(), size)?;

    let mut page = Vec::with_capacity(size);
    let mut data_begin = elements.len() * ELEMENT_BYTES;
    for (position, element) in elements.iter().enumerate() {
        // bbolt stores the offset of a key relative to the key's own element.
        let place = data_begin - position * ELEMENT_BYTES;
        if flags == format::LEAF {
            page.extend(leaf_element(element.flags, place, element.key.len(), element.value.len()));
        } else {
            page.extend(number(place).to_le_bytes());
            page.extend(number(element.key.len()).to_le_bytes());
            page.extend(element.child.to_le_bytes());
        }
        data_begin += element.key.len() + element.value.len();
    }

    for element in elements {
        page.extend(&element.key);
        page.extend(&element.value);
    }
    output.write(&page)?;
    output.end_page()?;
    Ok(id)
}

fn leaf_element(flags: u32, place: usize, key_bytes: usize, value_bytes: usize) -> [u8; ELEMENT_BYTES] {
    let mut bytes = [0; ELEMENT_BYTES];
    for (at, value) in [flags, number(place), number(key_bytes), number(value_bytes)].into_iter().enumerate() {
        bytes[at * 4..at * 4 + 4].copy_from_slice(&value.to_le_bytes());
    }
    bytes
}

fn number(value: usize) -> u32 {
    u32::try_from(value).expect("the lengths of keys and values have been checked")
}
