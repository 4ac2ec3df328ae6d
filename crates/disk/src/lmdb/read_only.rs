//! Opens an LMDB data file that nobody writes to, whatever its name. Opening changes nothing and creates no lock file,
//! so the data file may be on a read-only volume.

use std::path::Path;

use heed::{EnvFlags, EnvOpenOptions};
use kvorum_api::LogIndex;
use kvorum_store::backend::{BackendError, Bucket, ReadTransaction};
use kvorum_store::keyspace::meta;

use super::checksums::TREES;
use super::finding::{Damage, Flaw};
use super::trees::Trees;
use super::truncation::truncation_of;
use super::verify::{Found, damage_of};
use super::{Generation, PAGE_BYTES_MAX, map_size};

impl Generation {
    /// Checks the file for truncation and damage, and opens it for reading; commits fail. The caller must ensure that
    /// no member runs on the file.
    pub fn open_read_only(file: &Path) -> Result<Self, BackendError> {
        check_not_truncated(file)?;
        match damage_of(file.to_owned(), &mut |_| {})? {
            Some(damage) => Err(BackendError(damage.to_string())),
            None => Self::open_checked(file),
        }
    }

    /// Like [`Self::open_read_only`], but also opens a file whose records are damaged. Each flaw is passed to `report`,
    /// and reads then omit the damaged records. A file with a damaged page is still refused, since LMDB cannot read it.
    pub fn open_for_salvage(file: &Path, report: &mut dyn FnMut(&Flaw)) -> Result<Self, BackendError> {
        check_not_truncated(file)?;
        let damage = damage_of(file.to_owned(), &mut |found| {
            if let Found::Flaw(flaw) = found {
                report(flaw);
            }
        })?;
        match damage {
            Some(damage @ Damage { flaw: Flaw::Page { .. }, .. }) => Err(BackendError(damage.to_string())),
            _ => Ok(Self { omits_damage: true, ..Self::open_checked(file)? }),
        }
    }

    /// Like [`Self::open_read_only`], for a file that was checked for truncation and damage.
    #[allow(unsafe_code)]
    pub(super) fn open_checked(file: &Path) -> Result<Self, BackendError> {
        let path = file.display();
        let fail = |error| BackendError(format!("cannot open {path}: {error}{}", map_size::advice(&error)));

        let mut builder = EnvOpenOptions::new().read_txn_without_tls();
        // The smallest map size is enough, since LMDB raises it to the size of the file.
        builder.map_size(PAGE_BYTES_MAX).max_dbs(TREES as u32);
        // SAFETY: the pages were checked, and nobody writes to the file, so it needs no lock.
        let opened =
            unsafe { builder.flags(EnvFlags::READ_ONLY | EnvFlags::NO_LOCK | EnvFlags::NO_SUB_DIR).open(file) };
        let environment = opened.map_err(fail)?;

        let missing = |name| BackendError(format!("{path} is not a database of Kvorum: it has no bucket {name:?}"));
        let trees = Trees::open_read_only(&environment).map_err(fail)?.map_err(missing)?;
        Ok(Self::from_parts(environment, trees, file.parent().unwrap_or(file)))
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

fn check_not_truncated(file: &Path) -> Result<(), BackendError> {
    let Some(truncation) = truncation_of(file.to_owned())? else { return Ok(()) };
    let has = truncation.file_bytes;
    let needs = truncation.pages_bytes;
    Err(BackendError(format!("{} was cut off: it has {has} bytes, but should have at least {needs}", file.display())))
}
