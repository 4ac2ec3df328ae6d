//! Remembers that a database may have wrong keys although its checksums match. Only other members can settle that.
//!
//! The marker files lie in the environment's folder, so they end when a received or rebuilt database replaces it.

use std::path::{Path, PathBuf};

use kvorum_store::backend::BackendError;

use super::finding::{Damage, Flaw};
use super::generations::{COPIED_MARK, LiveDatabase, OUTVOTED_MARK, UNCONFIRMED_MARK, remove_mark, write_mark};
use super::{Generation, LmdbBackend};

const MARKS: [&str; 3] = [UNCONFIRMED_MARK, COPIED_MARK, OUTVOTED_MARK];

impl Generation {
    /// Whether the database came from etcd, or was outvoted, and no other member has confirmed it since.
    pub fn is_in_doubt(&self) -> bool {
        MARKS.iter().any(|mark| self.directory().join(mark).exists())
    }

    /// Whether the database is in doubt, and shares any damage with the member of etcd that sent it.
    pub fn is_copied_from_etcd(&self) -> bool {
        self.directory().join(COPIED_MARK).exists()
    }

    pub fn was_outvoted(&self) -> bool {
        self.directory().join(OUTVOTED_MARK).exists()
    }

    /// Records that other members agree on other keys. From now on [`Self::damage`] reports that, even after an error.
    pub fn record_outvoted(&self) -> Result<(), BackendError> {
        // The mark comes first, because the damage may lead to a restart at once.
        let marked = write_mark(self.directory(), OUTVOTED_MARK);
        self.damaged(Flaw::Outvoted);
        marked
    }

    /// Records that another member has the same keys.
    pub fn record_confirmed(&self) -> Result<(), BackendError> {
        remove_marks(self.directory()).map(drop)
    }

    /// A copy is no more trustworthy than its source.
    pub(super) fn pass_doubts_to(&self, copy: &Generation) -> Result<(), BackendError> {
        present_marks(self.directory()).try_for_each(|mark| write_mark(copy.directory(), mark))
    }
}

impl LiveDatabase {
    /// The damage that [`Generation::record_outvoted`] has recorded in an earlier run.
    pub fn outvoted(&self) -> Option<Damage> {
        let is_outvoted = self.file.with_file_name(OUTVOTED_MARK).exists();
        is_outvoted.then(|| Damage { path: self.file.clone(), flaw: Flaw::Outvoted })
    }
}

impl LmdbBackend {
    /// Accepts the keys of the live environment in `directory` on an operator's word. Returns the removed marker files.
    pub fn discard_doubts(directory: &Path) -> Result<Vec<PathBuf>, BackendError> {
        super::folders::newest(directory)?.map_or(Ok(Vec::new()), |folder| remove_marks(&folder))
    }
}

fn present_marks(folder: &Path) -> impl Iterator<Item = &'static str> {
    MARKS.into_iter().filter(|mark| folder.join(mark).exists())
}

fn remove_marks(folder: &Path) -> Result<Vec<PathBuf>, BackendError> {
    present_marks(folder).map(|mark| remove_mark(folder, mark).map(|()| folder.join(mark))).collect()
}
