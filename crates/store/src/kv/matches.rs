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
    /// `value` has only the beginning of `KeyValue.value`; see [`super::sort_values`].
    pub(super) is_shortened: bool,
}

impl Match {
    pub(super) fn new(stamp: Stamp, value: Option<KvBytes>, key: Option<Box<[u8]>>) -> Self {
        Self { stamp, value, key, sort_value: 0..0, is_shortened: false }
    }

    /// Drops a shortened value, so that it is fetched again as a whole.
    pub(super) fn forget_shortened_value(&mut self) {
        if std::mem::take(&mut self.is_shortened) {
            self.value = None;
        }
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

/// Calls `receive` once, with the values of the leading `items`, up to about `bytes_max`. Missing values come from the
/// overlay and, if allowed, from the backend, which lends them without a copy. Charges the lookups to `effort`.
pub(super) fn lend_values(
    shared: &SharedStore,
    items: &mut [Match],
    bytes_max: usize,
    effort: &mut usize,
    use_backend: bool,
    receive: &mut dyn FnMut(&[(&Match, &[u8])]),
) -> Result<(), BackendError> {
    fill_from_overlay(shared, items);
    let (in_memory, bytes) = leading_values(items, std::iter::empty(), bytes_max);
    if in_memory.len() == items.len() || bytes >= bytes_max || !use_backend {
        receive(&in_memory);
        return Ok(());
    }

    // Values in memory count towards the limit too, so keys that lie behind many of them are not looked up yet.
    let mut room = bytes_max;
    let reachable = items.iter().take_while(|found| {
        let has_room = room > 0;
        room = room.saturating_sub(found.value.as_ref().map_or(0, |value| value.len()));
        has_room
    });
    let items = &items[..reachable.count()];
    let missing: Vec<Revision> =
        items.iter().filter(|found| found.value.is_none()).map(|found| found.stamp.revision).collect();

    shared.backend.read(&mut |transaction| {
        let stored = transaction.fetch_revisions(&missing, bytes_max - bytes)?;
        *effort += stored.len() * LOOKUP_COST_BYTES;
        if let Some(position) = stored.iter().position(Option::is_none) {
            return Err(shared.missing(missing[position]));
        }
        receive(&leading_values(items, stored.iter().flatten().map(AsRef::as_ref), usize::MAX).0);
        Ok(())
    })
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

/// The leading items with their values, up to the one that reaches `bytes_max`, and the size of these values. An item
/// without a value takes the next one of `stored`.
fn leading_values<'a>(
    items: &'a [Match],
    mut stored: impl Iterator<Item = &'a [u8]>,
    bytes_max: usize,
) -> (Vec<(&'a Match, &'a [u8])>, usize) {
    let (mut values, mut bytes) = (Vec::with_capacity(items.len()), 0);
    for found in items {
        let Some(value) = found.value.as_deref().or_else(|| stored.next()) else { break };
        values.push((found, value));
        bytes += value.len();
        if bytes >= bytes_max {
            break;
        }
    }
    (values, bytes)
}
