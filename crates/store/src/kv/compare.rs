//! Evaluates the compares of transactions, both read-only and writing. A compare over a range of keys runs in bounded
//! steps, with no lock held in between.

use bytes::Bytes;
use kvorum_api::etcdserverpb::Compare;
use kvorum_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use super::index::{Interval, Stamp};
use super::steps::STEP_KEYS;
use crate::backend::{BackendError, Bucket};
use crate::keyspace::key_value::KeyValueParts;
use crate::revision::Revision;
use crate::shared::SharedStore;

/// How many bytes of values are compared before the index lock is released; exceeded by at most one value.
const STEP_BYTES: usize = 64 * 1024;

/// The result of one step of evaluating a transaction's compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compared {
    Decided(bool),
    /// More keys are left to compare.
    More,
    /// A value to compare is only on disk, and the caller does not allow reading the backend.
    NeedsBackend,
}

/// A compare that is being evaluated. A compare over a range holds if it holds for every existing key in the range.
#[derive(Debug, Default)]
pub(crate) struct CompareWalk {
    /// The key at which the next step begins; `None` before the first step.
    next_key: Option<Vec<u8>>,
    any: bool,
    /// Number of keys visited so far.
    pub(crate) visited: usize,
}

impl CompareWalk {
    /// Evaluates the compare for at most [`STEP_KEYS`] further keys of its range, as of revision `at`. That revision
    /// must be the current one, or pinned against compaction.
    pub(crate) fn step(
        &mut self,
        shared: &SharedStore,
        compare: &Compare,
        at: i64,
        use_backend: bool,
    ) -> Result<Compared, BackendError> {
        let by_value = compares_value(compare);
        let mut any = self.any;
        let mut resume = None;
        let mut absent: Vec<Revision> = Vec::new();

        {
            let index = shared.index.read();
            let mut interval = Interval::new(&compare.key, &compare.range_end);
            interval.from = self.next_key.as_deref().unwrap_or(interval.from);
            let mut seen = 0;
            let mut bytes = 0;
            for entry in index.range(&interval) {
                if seen == STEP_KEYS || bytes >= STEP_BYTES {
                    resume = Some(entry.key().to_vec());
                    break;
                }
                seen += 1;

                let Some(stamp) = entry.live_at(at) else { continue };
                any = true;
                let holds = match (by_value, entry.value_at(&stamp)) {
                    (false, _) => holds_for_stamp(compare, &stamp),
                    (true, Some(value)) => {
                        bytes += value.len();
                        holds_for_value(compare, value)
                    }
                    (true, None) => {
                        absent.push(stamp.revision);
                        true
                    }
                };
                if !holds {
                    return Ok(Compared::Decided(false));
                }
            }
            self.visited += seen;
        }

        // Values that are not in the index are compared after the index lock is released, because that may read the
        // backend.
        match holds_for_absent(shared, compare, &absent, use_backend)? {
            Some(true) => {}
            Some(false) => return Ok(Compared::Decided(false)),
            None => return Ok(Compared::NeedsBackend),
        }

        self.any = any;
        if resume.is_some() {
            self.next_key = resume;
            return Ok(Compared::More);
        }
        Ok(Compared::Decided(any || holds_for_missing(compare)))
    }
}

/// Whether the compare holds for the revisions in `absent`, whose values the index does not keep in memory. Returns
/// `None` if a value must be read from the backend and `use_backend` is false.
fn holds_for_absent(
    shared: &SharedStore,
    compare: &Compare,
    absent: &[Revision],
    use_backend: bool,
) -> Result<Option<bool>, BackendError> {
    let mut stored = Vec::new();
    for revision in absent {
        match shared.overlay.read().value(*revision) {
            Some(value) if !holds_for_value(compare, &value) => return Ok(Some(false)),
            Some(_) => {}
            None => stored.push(*revision),
        }
    }
    if stored.is_empty() || !use_backend {
        return Ok(stored.is_empty().then_some(true));
    }

    let mut holds = true;
    shared.backend.read(&mut |transaction| {
        for revision in &stored {
            let key = revision.to_key();
            if !transaction.fetch(Bucket::Key, &key, &mut |value| holds = holds_for_value(compare, value))? {
                return Err(shared.missing(*revision));
            }
            if !holds {
                break;
            }
        }
        Ok(())
    })?;
    Ok(Some(holds))
}

/// Whether the compare needs the stored `KeyValue`, as compares of the value and of the lease do. For versions and
/// revisions, the index is enough.
fn compares_value(compare: &Compare) -> bool {
    compare.target == CompareTarget::Value as i32 || compare.target == CompareTarget::Lease as i32
}

/// Evaluates a compare of version, create revision or mod revision. As in etcd, an unknown target compares equal.
fn holds_for_stamp(compare: &Compare, stamp: &Stamp) -> bool {
    let parts = KeyValueParts {
        create_revision: stamp.create_revision,
        mod_revision: stamp.revision.main,
        version: stamp.version,
        ..KeyValueParts::default()
    };
    holds(compare, &parts)
}

fn holds_for_value(compare: &Compare, value: &[u8]) -> bool {
    holds(compare, &KeyValueParts::parse(value).unwrap_or_default())
}

/// Evaluates a compare for a key that does not exist. Its version, revisions and lease count as 0, and every compare of
/// its value fails, even "not equal".
fn holds_for_missing(compare: &Compare) -> bool {
    compare.target != CompareTarget::Value as i32 && holds(compare, &KeyValueParts::default())
}

fn holds(compare: &Compare, kv: &KeyValueParts<'_>) -> bool {
    let wanted = compare.target_union.as_ref();
    let order = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => {
            let wanted: &[u8] = match wanted {
                Some(TargetUnion::Value(value)) => value,
                _ => &Bytes::new(),
            };
            kv.value.cmp(wanted)
        }
        Ok(CompareTarget::Create) => kv.create_revision.cmp(match wanted {
            Some(TargetUnion::CreateRevision(revision)) => revision,
            _ => &0,
        }),
        Ok(CompareTarget::Mod) => kv.mod_revision.cmp(match wanted {
            Some(TargetUnion::ModRevision(revision)) => revision,
            _ => &0,
        }),
        Ok(CompareTarget::Version) => kv.version.cmp(match wanted {
            Some(TargetUnion::Version(version)) => version,
            _ => &0,
        }),
        Ok(CompareTarget::Lease) => kv.lease.cmp(match wanted {
            Some(TargetUnion::Lease(lease)) => lease,
            _ => &0,
        }),
        Err(_) => std::cmp::Ordering::Equal,
    };

    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}
