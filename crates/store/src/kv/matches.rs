//! The keys that a range has found in the index, and how their values are fetched if they are not in memory.

use std::ops::Range;

use super::index::Stamp;
use crate::backend::BackendError;
use crate::keyspace::key_value::KeyValueParts;
use crate::revision::{KvBytes, Revision};
use crate::shared::SharedStore;

/// What each value that is looked up in the backend is charged, besides its size.
const LOOKUP_COST_BYTES: usize = 512;

/// A matching key that is not in the reply yet.
#[derive(Clone)]
pub(super) struct Match {
    pub(super) stamp: Stamp,
    /// The encoded `KeyValue`.
    pub(super) value: Option<KvBytes>,
    /// The key, if the reply needs no values. Otherwise the key is part of `value`.
    pub(super) key: Option<Box<[u8]>>,
    /// The position of `KeyValue.value` within the encoded `KeyValue`. A sort by value compares these bytes.
    sort_value: Range<u32>,
}

impl Match {
    pub(super) fn new(stamp: Stamp, value: Option<KvBytes>, key: Option<Box<[u8]>>) -> Self {
        Self { stamp, value, key, sort_value: 0..0 }
    }

    /// Locates `KeyValue.value` in the fetched `KeyValue`, so that a sort parses it only once. Returns its length.
    pub(super) fn find_sort_value(&mut self) -> usize {
        let encoded = self.value.as_deref().expect("fetched before sorting");
        let Some(parts) = KeyValueParts::parse(encoded).filter(|parts| !parts.value.is_empty()) else { return 0 };
        let start = parts.value.as_ptr().addr() - encoded.as_ptr().addr();
        let offset = |offset| u32::try_from(offset).expect("a message has less than 4 GiB");
        self.sort_value = offset(start)..offset(start + parts.value.len());
        parts.value.len()
    }

    pub(super) fn sort_value(&self) -> &[u8] {
        let encoded = self.value.as_deref().expect("fetched before sorting");
        &encoded[self.sort_value.start as usize..self.sort_value.end as usize]
    }
}

/// Fills in the missing values of `items` in order, from the overlay and, if allowed, the backend, up to about
/// `bytes_max`. Charges the lookups to `effort`. Returns how many leading items have their value.
pub(super) fn fetch_values(
    shared: &SharedStore,
    items: &mut [Match],
    bytes_max: usize,
    effort: &mut usize,
    use_backend: bool,
) -> Result<usize, BackendError> {
    fill_from_overlay(shared, items);
    let (ready, bytes) = leading_values(items, bytes_max);
    if ready == items.len() || bytes >= bytes_max || !use_backend {
        return Ok(ready);
    }

    let missing: Vec<Revision> =
        items.iter().filter(|found| found.value.is_none()).map(|found| found.stamp.revision).collect();
    shared.backend.read(&mut |transaction| {
        let values = transaction.fetch_revisions(&missing, bytes_max - bytes)?;
        *effort += values.len() * LOOKUP_COST_BYTES;
        for (found, value) in items.iter_mut().filter(|found| found.value.is_none()).zip(values) {
            found.value = Some(value.ok_or_else(|| shared.missing(found.stamp.revision))?);
        }
        Ok(())
    })?;
    Ok(leading_values(items, bytes_max).0)
}

/// The lengths of the items' values, for which the backend reads none of them. Charges the lookups to `effort`.
pub(super) fn measure_values(
    shared: &SharedStore,
    items: &mut [Match],
    effort: &mut usize,
) -> Result<Vec<usize>, BackendError> {
    fill_from_overlay(shared, items);
    let mut lengths = Vec::with_capacity(items.len());
    shared.backend.read(&mut |transaction| {
        for Match { stamp, value, .. } in &*items {
            lengths.push(match value {
                Some(value) => value.len(),
                None => {
                    *effort += LOOKUP_COST_BYTES;
                    transaction.revision_length(stamp.revision)?.ok_or_else(|| shared.missing(stamp.revision))?
                }
            });
        }
        Ok(())
    })?;
    Ok(lengths)
}

/// Must precede the backend's read transaction. A value that has left the overlay by then is certain to be visible in
/// the transaction.
fn fill_from_overlay(shared: &SharedStore, items: &mut [Match]) {
    if items.iter().any(|found| found.value.is_none()) {
        let overlay = shared.overlay.read();
        for found in items.iter_mut().filter(|found| found.value.is_none()) {
            found.value = overlay.value(found.stamp.revision);
        }
    }
}

/// The number and the size of the leading items that have their value, up to the one that reaches `bytes_max`.
fn leading_values(items: &[Match], bytes_max: usize) -> (usize, usize) {
    let (mut count, mut bytes) = (0, 0);
    for value in items.iter().map_while(|found| found.value.as_ref()) {
        count += 1;
        bytes += value.len();
        if bytes >= bytes_max {
            break;
        }
    }
    (count, bytes)
}
