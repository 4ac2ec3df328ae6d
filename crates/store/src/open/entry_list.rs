//! The list in which index entries wait between the steps that build the index.

use crate::kv::index::KeyEntry;
use crate::kv::key_table::CHUNK_KEYS;

/// A list of index entries in blocks of [`CHUNK_KEYS`] entries, which is how the finished index stores them too.
///
/// A step that moves the entries elsewhere frees each block as soon as it has emptied it. Allocators reuse freed memory
/// mainly for objects of the same size, so with larger blocks each step would take new memory for all entries.
#[derive(Default)]
pub(super) struct EntryList {
    blocks: Vec<Vec<KeyEntry>>,
}

impl EntryList {
    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(super) fn push(&mut self, entry: KeyEntry) {
        if self.blocks.last().is_none_or(|block| block.len() == CHUNK_KEYS) {
            self.blocks.push(Vec::with_capacity(CHUNK_KEYS));
        }
        self.blocks.last_mut().expect("a block has room").push(entry);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &KeyEntry> {
        self.blocks.iter().flatten()
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = KeyEntry> {
        self.blocks.into_iter().flatten()
    }

    /// Like [`Self::into_entries`], for a caller that reads every key. Loads the keys into the CPU cache ahead of it.
    pub(super) fn into_prefetched_entries(self) -> impl Iterator<Item = KeyEntry> {
        self.blocks.into_iter().inspect(|block| KeyEntry::prefetch(block)).flatten()
    }
}

impl FromIterator<KeyEntry> for EntryList {
    fn from_iter<Entries: IntoIterator<Item = KeyEntry>>(entries: Entries) -> Self {
        let mut list = Self::default();
        entries.into_iter().for_each(|entry| list.push(entry));
        list
    }
}
