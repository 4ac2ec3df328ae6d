//! Estimates what a compaction to each revision would free, from the [sample of the records](super::sample).
//!
//! A put is freed by a compaction to the next change of its key, and a tombstone by any compaction beyond it. The
//! work is one search in the index for each sampled record, whatever the size of the store.

use super::sample::Sampled;
use crate::backend::BackendError;
use crate::event::checked_key_of;
use crate::shared::SharedStore;

/// The space that a compaction frees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freed {
    /// Of the size that counts towards the quota.
    pub database_bytes: u64,
    /// Of [`crate::Resident::index_bytes`].
    pub index_bytes: u64,
}

/// What compactions would free, beyond the one that was last requested.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reclaimable {
    /// The revisions at which a compaction frees more, in ascending order, each with all that is freed up to there.
    ///
    /// The deletions of the current revision count as freed by a compaction to that revision, although their
    /// tombstones linger until the next one.
    pub steps: Vec<(i64, Freed)>,
}

impl Reclaimable {
    /// What a compaction to the current revision frees.
    pub fn total(&self) -> Freed {
        self.steps.last().map(|(_, freed)| *freed).unwrap_or_default()
    }
}

pub(crate) fn reclaimable(shared: &SharedStore, grain: u64) -> Result<Reclaimable, BackendError> {
    let (oldest, newest) = (shared.compact_revision(), shared.revision());
    let index = shared.index.read();
    let records = index.sample.records(grain.max(index.sample.grain()));
    drop(index);

    let mut steps = Vec::new();
    for record in records.iter().take_while(|record| record.revision.main <= newest) {
        let Some((freed_at, index_bytes)) = dropped_at(shared, &record)? else { continue };
        let freed_at = if record.is_tombstone { freed_at.min(newest) } else { freed_at };
        if oldest < freed_at && freed_at <= newest {
            let database_bytes = record.weight;
            let index_bytes = index_bytes.saturating_mul(database_bytes) / record.bytes;
            steps.push((freed_at, Freed { database_bytes, index_bytes }));
        }
    }

    steps.sort_unstable_by_key(|(revision, _)| *revision);
    let mut sum = Freed::default();
    for (_, freed) in &mut steps {
        sum.database_bytes += freed.database_bytes;
        sum.index_bytes += freed.index_bytes;
        *freed = sum;
    }
    Ok(Reclaimable { steps })
}

/// The lowest revision at which a compaction drops this record, and the memory of the index that goes with it. `None`
/// for the current value of a key.
fn dropped_at(shared: &SharedStore, record: &Sampled) -> Result<Option<(i64, u64)>, BackendError> {
    let revision = record.revision;
    let in_index = |key: &[u8]| shared.index.read().entry(key)?.dropped_at(revision);
    Ok(match (record.is_key_cut, record.is_tombstone) {
        (false, _) => in_index(record.key),
        (true, false) => shared.fetch(revision)?.and_then(|stored| in_index(checked_key_of(&stored)?)),
        // A tombstone consists of its key, which is also most of what a long key takes in the index.
        (true, true) => Some((revision.main + 1, record.bytes)),
    })
}
