//! Reads a member's backend for the archive. Transactions are short, and the member commits and compacts between them.

use std::ops::ControlFlow;
use std::time::Duration;

use kvorum_api::{LogIndex, Term};
use kvorum_base::random::mix;
use kvorum_store::keyspace::meta;
use kvorum_store::{Backend, BackendError, Bucket, Operation, ReadTransaction, Revision};

use crate::member::Member;

/// The records of the `Meta` bucket that are not archived: they differ between members, or a point already holds their
/// values.
const LOCAL: [&[u8]; 3] = [meta::CONSISTENT_INDEX, meta::TERM, meta::FINISHED_COMPACTION];

/// The size that a scan counts for each record in addition to its value. This bounds the number of records in one
/// transaction even if the values are tiny.
const RECORD_BYTES: usize = 16;

/// The comparison of a full copy with the index lets the archive's other tasks run after this many revisions.
const COMPARED_REVISIONS_MAX: usize = 20_000;

/// A consistent view of a backend, read in one transaction: its applied index, term and revision, and all buckets
/// except `Key`.
pub(crate) struct View {
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    /// The content of all buckets except `Key`, as puts in the order of bucket and key.
    pub(crate) records: Vec<Operation>,
}

impl View {
    pub(crate) fn read(member: &dyn Member) -> Result<Self, BackendError> {
        let stored = member.reader().stored_revision();
        let view = Self::of(member.backend())?;
        // A damaged last page can hide the newest records.
        if view.revision < stored && member.backend().suspect_loss() {
            return Err(BackendError::unexpected_records(stored));
        }
        Ok(view)
    }

    pub(crate) fn of(backend: &dyn Backend) -> Result<Self, BackendError> {
        in_transaction(backend, |transaction| {
            let Position { index, compacted } = Position::within(transaction)?;
            let term = fetch(transaction, meta::TERM, meta::parse_number)?.unwrap_or(0);
            let revision = transaction.last_revision()?.max(compacted).max(1);
            let mut records = Vec::new();
            for bucket in Bucket::ALL.into_iter().filter(|bucket| *bucket != Bucket::Key) {
                transaction.scan(bucket, &[], None, &mut |key, value| {
                    if bucket != Bucket::Meta || !LOCAL.contains(&key) {
                        records.push(Operation::Put { bucket, key: key.into(), value: value.into() });
                    }
                    ControlFlow::Continue(())
                })?;
            }
            Ok(Self { index, term: Term(term), revision, compacted, records })
        })
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Position {
    pub(crate) index: LogIndex,
    /// The revision of the last scheduled compaction, or 0 if there was none. The backend has all later revisions.
    pub(crate) compacted: i64,
}

impl Position {
    pub(crate) fn read(backend: &dyn Backend) -> Result<Self, BackendError> {
        in_transaction(backend, Self::within)
    }

    fn within(transaction: &dyn ReadTransaction) -> Result<Self, BackendError> {
        let index = fetch(transaction, meta::CONSISTENT_INDEX, meta::parse_number)?.unwrap_or(0);
        let compacted = fetch(transaction, meta::SCHEDULED_COMPACTION, meta::parse_compaction)?.unwrap_or(0);
        Ok(Self { index: LogIndex(index), compacted })
    }
}

pub(crate) struct Scanned {
    /// The revision at which the next scan continues. `None` if the scan reached the end of its range.
    pub(crate) next: Option<Revision>,
    pub(crate) compacted: i64,
}

/// Visits the revisions in `from..until` in one transaction, and stops after about `bytes_max`. At least one record is
/// visited if the range has any.
pub(crate) fn scan(
    backend: &dyn Backend,
    from: Revision,
    until: Revision,
    bytes_max: usize,
    mut visit: impl FnMut(Revision, bool, &[u8]),
) -> Result<Scanned, BackendError> {
    in_transaction(backend, |transaction| {
        let mut bytes = 0;
        let mut next = None;
        let mut is_malformed = false;
        if from < until {
            transaction.scan(Bucket::Key, &from.to_key(), Some(&until.to_key()), &mut |key, value| {
                match Revision::from_key(key) {
                    Some((revision, tombstone)) if bytes == 0 || bytes < bytes_max => {
                        bytes += value.len() + RECORD_BYTES;
                        visit(revision, tombstone, value);
                        return ControlFlow::Continue(());
                    }
                    Some((revision, _)) => next = Some(revision),
                    None => is_malformed = true,
                }
                ControlFlow::Break(())
            })?;
        }

        if is_malformed {
            return Err(BackendError("bucket key holds a key that is not a revision".to_owned()));
        }
        Ok(Scanned { next, compacted: Position::within(transaction)?.compacted })
    })
}

/// The revisions that a full copy has, as hashes of eight bytes. Their number would not do: a compaction drops
/// revisions from the index that were copied before, and that would make up for hidden ones.
#[derive(Default)]
pub(crate) struct CopiedRevisions(Vec<u64>);

impl CopiedRevisions {
    fn hash(revision: Revision) -> u64 {
        mix(mix(revision.main.cast_unsigned()) ^ revision.sub.cast_unsigned())
    }

    pub(crate) fn add(&mut self, revision: Revision) {
        self.0.push(Self::hash(revision));
    }

    /// Checks that the copy has every revision up to `last` that the index lists. A disk that returns an outdated
    /// page hides records, although all records that were read are valid.
    ///
    /// Call this after the scans. A compaction drops revisions from the index before it removes their records, so the
    /// index never has more than an earlier scan should have found.
    pub(crate) async fn check_complete(mut self, member: &dyn Member, last: i64) -> Result<(), BackendError> {
        self.0.sort_unstable();
        let mut missing = None;
        let mut compared = 0;
        let mut next = Some(Vec::new());
        while let Some(from) = next.filter(|_| missing.is_none()) {
            next = member.reader().visit_revisions(&from, &mut |revision| {
                compared += 1;
                if revision.main <= last && self.0.binary_search(&Self::hash(revision)).is_err() {
                    missing = Some(revision.main);
                }
            });
            if compared >= COMPARED_REVISIONS_MAX {
                compared = 0;
                member.sleep(Duration::from_millis(1)).await;
            }
        }

        match missing {
            Some(main) if member.backend().suspect_loss() => Err(BackendError::unexpected_records(main)),
            _ => Ok(()),
        }
    }
}

fn in_transaction<T>(
    backend: &dyn Backend,
    mut action: impl FnMut(&dyn ReadTransaction) -> Result<T, BackendError>,
) -> Result<T, BackendError> {
    let mut result = None;
    backend.read(&mut |transaction| action(transaction).map(|value| result = Some(value)))?;
    Ok(result.expect("a read that succeeds has run its action"))
}

/// Reads a record of the bucket `Meta`. Scans that small bucket, because only a scan of a whole bucket reveals an
/// outdated page.
fn fetch<T>(
    transaction: &dyn ReadTransaction,
    key: &[u8],
    parse: fn(&[u8]) -> Result<T, kvorum_store::RecordError>,
) -> Result<Option<T>, BackendError> {
    let mut parsed = None;
    transaction.scan(Bucket::Meta, &[], None, &mut |found, value| {
        if found == key {
            parsed = Some(parse(value));
        }
        ControlFlow::Continue(())
    })?;
    parsed.transpose().map_err(|reason| BackendError(format!("{}: {reason}", key.escape_ascii())))
}
