//! Counts the operations on keys as etcd's `mvcc` metrics do. That includes implied operations, such as the read of the
//! previous value for a put.

use std::sync::atomic::{AtomicU64, Ordering};

/// Operations on keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationCounts {
    /// Range reads, except for calls of [`Reader::range`](crate::Reader::range). Those are too frequent for one shared
    /// counter, so the server counts them itself.
    pub ranges: u64,
    pub puts: u64,
    /// Bytes of keys and values that were put.
    pub put_bytes: u64,
    pub deletes: u64,
    /// Requests that consisted of several operations.
    pub txns: u64,
    /// Revisions that compactions have removed.
    pub removed_revisions: u64,
}

/// The operations since the store was opened.
#[derive(Default)]
pub(crate) struct OperationTotals {
    ranges: AtomicU64,
    puts: AtomicU64,
    put_bytes: AtomicU64,
    deletes: AtomicU64,
    txns: AtomicU64,
    removed_revisions: AtomicU64,
}

impl OperationTotals {
    /// Adds the ranges, puts, put bytes and deletes of `counts`, which belong to one request. Also counts one
    /// transaction if they are more than one operation.
    pub(crate) fn add(&self, counts: &OperationCounts) {
        let is_txn = counts.ranges + counts.puts + counts.deletes > 1;
        for (total, count) in [
            (&self.ranges, counts.ranges),
            (&self.puts, counts.puts),
            (&self.put_bytes, counts.put_bytes),
            (&self.deletes, counts.deletes),
            (&self.txns, u64::from(is_txn)),
        ] {
            if count > 0 {
                total.fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    pub(crate) fn add_removed_revisions(&self, count: u64) {
        self.removed_revisions.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn counts(&self) -> OperationCounts {
        OperationCounts {
            ranges: self.ranges.load(Ordering::Relaxed),
            puts: self.puts.load(Ordering::Relaxed),
            put_bytes: self.put_bytes.load(Ordering::Relaxed),
            deletes: self.deletes.load(Ordering::Relaxed),
            txns: self.txns.load(Ordering::Relaxed),
            removed_revisions: self.removed_revisions.load(Ordering::Relaxed),
        }
    }
}
