//! Computes the length of a range reply before it is encoded.
//!
//! A message's length precedes its bytes, so a large reply can be sent piece by piece only if its length is known. No
//! value is read for this: the index has the lengths of the values that are in memory.

use std::sync::Arc;

use bytes::Bytes;

use super::index::Interval;
use crate::keyspace::key_value::{frame_len, int64_len};
use crate::revision::Revision;
use crate::shared::SharedStore;

/// How many keys are visited before the index lock is released.
const STEP_KEYS: usize = 100;

/// The part of a range request that a cursor has not encoded yet.
pub(super) struct RemainingRange {
    pub(super) before: Revision,
    pub(super) next_key: Vec<u8>,
    pub(super) range_end: Bytes,
    pub(super) limit: Option<usize>,
    pub(super) matched: usize,
}

/// Measures the rest of a range reply in steps. The measurement does not pin its revision against compaction, so it is
/// correct only while the `RangeCursor` that created it exists.
pub struct RangeMeasurement {
    shared: Arc<SharedStore>,
    rest: RemainingRange,
    bytes: usize,
    done: bool,
}

impl RangeMeasurement {
    pub(super) fn new(shared: Arc<SharedStore>, rest: RemainingRange) -> Self {
        Self { shared, rest, bytes: 0, done: false }
    }

    /// Visits up to about `keys_max` more keys. Returns `Some(true)` once all keys were visited, `Some(false)` if more
    /// are left, and `None` if the length cannot be computed because a value is not in memory.
    pub fn advance(&mut self, keys_max: usize) -> Option<bool> {
        for _ in 0..keys_max.div_ceil(STEP_KEYS) {
            if self.done {
                break;
            }
            self.step()?;
        }
        Some(self.done)
    }

    /// The encoded length of the rest of the `RangeResponse`: the remaining keys, `more` and `count`. Complete only
    /// after `advance` has returned `Some(true)`.
    pub fn bytes(&self) -> usize {
        let count = i64::try_from(self.rest.matched).unwrap_or(i64::MAX);
        self.bytes + int64_len(i64::from(self.has_more())) + int64_len(count)
    }

    fn has_more(&self) -> bool {
        self.rest.limit.is_some_and(|limit| self.rest.matched > limit)
    }

    fn step(&mut self) -> Option<()> {
        let index = self.shared.index.read();
        let from = std::mem::take(&mut self.rest.next_key);
        let interval = Interval::new(&from, &self.rest.range_end);

        // Beyond the limit, keys add nothing to the length, and only need to be counted.
        if self.has_more() {
            let counted = index.count(&interval, self.rest.before);
            self.rest.matched += counted.keys;
            self.rest.next_key = counted.resume.unwrap_or_default().to_vec();
            self.done = counted.resume.is_none();
            return Some(());
        }

        for (seen, entry) in index.range(&interval).enumerate() {
            if seen == STEP_KEYS {
                self.rest.next_key = entry.key().to_vec();
                return Some(());
            }
            let Some(stamp) = entry.live_before(self.rest.before) else { continue };
            self.rest.matched += 1;
            if self.has_more() {
                continue;
            }
            self.bytes += frame_len(entry.value_at(&stamp)?.len());
        }
        self.done = true;
        Some(())
    }
}
