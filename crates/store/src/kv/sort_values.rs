//! Fetches the values by which a range is sorted.
//!
//! Copying long values out of the backend costs more than sorting them, and their first bytes usually decide their
//! order. So only these bytes are kept. If two values turn out to begin alike, the range starts again with whole
//! values.

use std::collections::HashSet;

use super::matches::{Match, lend_values};
use super::sort_buffer::SortBuffer;
use super::steps::{STEP_BYTES, STEP_KEYS, VISIT_COST_BYTES};
use crate::backend::BackendError;
use crate::keyspace::key_value::KeyValueParts;
use crate::revision::KvBytes;
use crate::shared::SharedStore;

/// A shorter value is copied as a whole, which is cheaper than a second lookup for the reply.
const LONG_VALUE_BYTES: usize = 32 * 1024;

/// How much of a long value is kept.
const BEGINNING_BYTES: usize = 1024;

#[derive(Clone, Default)]
pub(super) struct SortValues {
    /// How many leading matches have their value, and the size of these values.
    fetched: usize,
    bytes: usize,
    /// The checksums of the beginnings of those values, unless `needs_whole_values` is set.
    beginnings: HashSet<u32>,
    needs_whole_values: bool,
}

impl SortValues {
    /// Starts at the first match again, as is needed after the matches have changed.
    pub(super) fn rewind(&mut self) {
        *self = Self { needs_whole_values: self.needs_whole_values, ..Self::default() };
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_all_of(&self, matches: &SortBuffer) -> bool {
        self.fetched == matches.len()
    }

    /// Fetches the values of the next matches, and charges that to `effort`. Returns false if that needs the backend
    /// and `use_backend` is false.
    pub(super) fn step(
        &mut self,
        shared: &SharedStore,
        matches: &mut SortBuffer,
        effort: &mut usize,
        use_backend: bool,
    ) -> Result<bool, BackendError> {
        let next = matches.some_from(self.fetched, STEP_KEYS);
        let (mut kept, mut read_bytes) = (Vec::new(), 0);
        lend_values(shared, next, STEP_BYTES, effort, use_backend, &mut |values| {
            read_bytes = values.iter().map(|(_, value)| value.len() + VISIT_COST_BYTES).sum();
            kept = values.iter().map(|(found, value)| self.part_to_keep(found, value)).collect();
        })?;
        *effort += read_bytes;
        let has_advanced = !kept.is_empty() || next.is_empty();

        let mut is_ambiguous = false;
        for (found, (value, is_shortened)) in next.iter_mut().zip(kept) {
            found.value = Some(value);
            found.is_shortened = is_shortened;
            self.fetched += 1;
            self.bytes += found.find_sort_value();
            if let Some(beginning) = found.sort_value().get(..BEGINNING_BYTES).filter(|_| !self.needs_whole_values) {
                is_ambiguous |= !self.beginnings.insert(crc32c::crc32c(beginning));
            }
        }

        if is_ambiguous {
            matches.iter_mut().for_each(Match::forget_shortened_value);
            self.needs_whole_values = true;
            self.rewind();
        }
        Ok(has_advanced)
    }

    /// What `found` keeps of its encoded `KeyValue`, and whether that is shortened.
    fn part_to_keep(&self, found: &Match, encoded: &[u8]) -> (KvBytes, bool) {
        if let Some(in_memory) = &found.value {
            return (in_memory.clone(), found.is_shortened);
        }
        match KeyValueParts::parse(encoded) {
            Some(parts) if parts.value.len() >= LONG_VALUE_BYTES && !self.needs_whole_values => {
                let mut shortened = Vec::new();
                KeyValueParts { value: &parts.value[..BEGINNING_BYTES], ..parts }.encode(&mut shortened);
                (shortened.into(), true)
            }
            _ => (encoded.into(), false),
        }
    }
}
