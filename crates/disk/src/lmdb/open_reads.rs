//! Counts the open read transactions on a member's database, including those on generations that have been replaced.

use std::ops::Deref;
use std::sync::Arc;

use heed::{RoTxn, WithoutTls};
use kvorum_base::instruments::Gauge;

use super::{Generation, LmdbBackend};

impl LmdbBackend {
    /// The number of open read transactions.
    pub fn open_reads(&self) -> Arc<Gauge> {
        Arc::clone(&self.open_reads)
    }
}

impl Generation {
    /// Begins a read transaction. The transaction counts in the backend's gauge if this generation is or was live.
    pub(super) fn begin_read(&self) -> Result<OpenRead<'_>, heed::Error> {
        let transaction = self.trees.read(&self.environment)?;
        let count = self.open_reads.get().map(|count| &**count).inspect(|count| count.add(1));
        Ok(OpenRead { transaction, count })
    }
}

pub(super) struct OpenRead<'g> {
    transaction: RoTxn<'g, WithoutTls>,
    count: Option<&'g Gauge>,
}

impl<'g> Deref for OpenRead<'g> {
    type Target = RoTxn<'g, WithoutTls>;

    fn deref(&self) -> &Self::Target {
        &self.transaction
    }
}

impl Drop for OpenRead<'_> {
    fn drop(&mut self) {
        self.count.inspect(|count| count.add(-1));
    }
}

#[cfg(test)]
mod tests {
    use kvorum_store::backend::{Backend, BackendError};

    use super::*;
    use crate::lmdb::LmdbOptions;

    #[test]
    fn reads_are_counted_until_they_end_also_on_a_replaced_generation() {
        let folder = tempfile::tempdir().expect("a folder");
        let options = LmdbOptions { unsafe_no_fsync: true };
        let backend = LmdbBackend::open(&folder.path().join("store"), options).expect("a backend");
        let count = backend.open_reads();
        let mut seen = vec![count.value()];
        let failed = backend.read(&mut |_| {
            seen.push(count.value());
            backend.replace(Generation::open(&folder.path().join("next"), options)?);
            backend.read(&mut |_| {
                seen.push(count.value());
                Err(BackendError("a failed read ends too".to_owned()))
            })
        });
        assert!(failed.is_err());
        assert_eq!((seen, count.value()), (vec![0, 1, 2], 0));
    }
}
