//! Opens an LMDB data file that nobody writes to, whatever its name. Opening changes nothing and creates no lock file,
//! so the data file may be on a read-only volume.

use std::path::Path;

use heed::{EnvFlags, EnvOpenOptions};
use kvorum_api::LogIndex;
use kvorum_store::backend::{BackendError, Bucket, ReadTransaction};
use kvorum_store::keyspace::meta;

use super::damage::damage_of;
use super::truncation::truncation_of;
use super::{Generation, OTHER, PAGE_BYTES_MAX, map_size};

impl Generation {
    /// Checks the file for truncation and damage, and opens it for reading; commits fail. The caller must ensure that
    /// no member runs on the file.
    pub fn open_read_only(file: &Path) -> Result<Self, BackendError> {
        let path = file.display();
        if let Some(truncation) = truncation_of(file.to_owned())? {
            let has = truncation.file_bytes;
            let needs = truncation.pages_bytes;
            return Err(BackendError(format!(
                "{path} was cut off: it has {has} bytes, but should have at least {needs}"
            )));
        }
        if let Some(damage) = damage_of(file.to_owned(), &mut |_| {})? {
            return Err(BackendError(format!("{path} is damaged: page {} {}", damage.page, damage.what)));
        }
        Self::open_checked(file)
    }

    /// Like [`Self::open_read_only`], for a file that was checked for truncation and damage.
    #[allow(unsafe_code)]
    pub(super) fn open_checked(file: &Path) -> Result<Self, BackendError> {
        let path = file.display();
        let fail = |error| BackendError(format!("cannot open {path}: {error}{}", map_size::advice(&error)));

        let mut builder = EnvOpenOptions::new().read_txn_without_tls();
        // The smallest map size is enough, since LMDB raises it to the size of the file.
        builder.map_size(PAGE_BYTES_MAX).max_dbs(Bucket::ALL.len() as u32 + 1);
        // SAFETY: the pages were checked, and nobody writes to the file, so it needs no lock.
        let opened =
            unsafe { builder.flags(EnvFlags::READ_ONLY | EnvFlags::NO_LOCK | EnvFlags::NO_SUB_DIR).open(file) };
        let environment = opened.map_err(fail)?;

        let transaction = environment.read_txn().map_err(fail)?;
        let open = |name| {
            let database = environment.open_database(&transaction, Some(name)).map_err(fail)?;
            database
                .ok_or_else(|| BackendError(format!("{path} is not a database of Kvorum: it has no bucket {name:?}")))
        };
        let databases = Bucket::ALL.into_iter().map(|bucket| open(bucket.name())).collect::<Result<_, _>>()?;
        let other = open(OTHER)?;
        // LMDB keeps database handles open only if the transaction that opened them commits.
        transaction.commit().map_err(fail)?;
        Ok(Self::from_parts(environment, databases, other, file.parent().unwrap_or(file)))
    }

    /// The index of the last log entry whose effects the database contains.
    pub(super) fn consistent_index(&self) -> Result<LogIndex, BackendError> {
        let mut index = Ok(0);
        self.reader()?.fetch(Bucket::Meta, meta::CONSISTENT_INDEX, &mut |value| index = meta::parse_number(value))?;
        index
            .map(LogIndex)
            .map_err(|reason| BackendError(format!("{}: consistent_index: {reason}", self.path().display())))
    }
}
