//! Verifies a whole database file in one pass: its pages (`damage`), the checksum of each record, and the totals.
//!
//! A start and the tools verify a file that nobody writes to. `scrub` verifies one commit of a live file.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use kvorum_store::backend::BackendError;

use super::checksums::{Checksum, TOTALS_KEY, TREES, Totals, Tree};
use super::damage::{CheckError, Met, Metas, check_trees};
use super::finding::{Damage, Flaw};
use super::format_record;
use super::sweep::ReadAt;
use super::trees::INCOMPLETE_KEY;
use super::truncation::live_file;
use crate::DiskError;
use crate::error::is_bad_block;

/// What a verification reports while it reads. It may still find damage after any of these reports.
pub(super) enum Found<'f> {
    /// A record that matches its checksum, if it has one. Records are reported in no particular order.
    Record { tree: Tree, key: &'f [u8], value: &'f [u8] },
    /// A flaw after which the verification continues: any but one in LMDB's structure.
    Flaw(&'f Flaw),
    /// How many bytes of the used pages have been checked, and how many there are in total.
    Progress { done_bytes: u64, total_bytes: u64 },
}

/// Checks the live environment's file for damage. Nobody may write to the file meanwhile. Call
/// [`super::find_truncation`] first: this function assumes an LMDB file with all its pages.
///
/// # Errors
/// If the file cannot be read.
pub fn find_damage(directory: &Path) -> Result<Option<Damage>, BackendError> {
    live_file(directory)?.map_or(Ok(None), |path| damage_of(path, &mut |_| {}))
}

/// Like [`find_damage`], for any data file. Returns damage of a page if there is any, and otherwise the first flaw.
pub(super) fn damage_of(path: PathBuf, found: &mut dyn FnMut(Found<'_>)) -> Result<Option<Damage>, BackendError> {
    let failed = |cause| BackendError(DiskError::new("read", &path, cause).to_string());
    let file = File::open(&path).map_err(failed)?;
    let flaw = verify(&file, Metas::read(&file), None, found).map_err(failed)?;
    Ok(flaw.map(|flaw| Damage { path, flaw }))
}

/// Verifies the commit that `metas` describes. If the caller knows which totals that commit must have, it passes them
/// as `expected`.
pub(super) fn verify(
    file: &dyn ReadAt,
    metas: Result<Metas, CheckError>,
    expected: Option<Totals>,
    found: &mut dyn FnMut(Found<'_>),
) -> io::Result<Option<Flaw>> {
    let mut verifier = Verifier { found, state: State::default() };
    match metas.and_then(|metas| check_trees(file, &metas, &mut |met| verifier.take(met))) {
        Ok(()) => Ok(verifier.finish(expected)),
        Err(CheckError::Damaged { page, what }) => Ok(Some(Flaw::Page { number: page, what })),
        Err(CheckError::Io(error)) if is_bad_block(&error) => Ok(Some(Flaw::Unreadable(error.to_string()))),
        Err(CheckError::Io(error)) => Err(error),
    }
}

struct Verifier<'f> {
    found: &'f mut dyn FnMut(Found<'_>),
    state: State,
}

#[derive(Default)]
struct State {
    /// The stored format number and totals. Both are read before the first record.
    format_number: Option<Vec<u8>>,
    stored_totals: Option<Vec<u8>>,
    has_checksums: bool,
    /// Whether the file has each tree, by the tree's number.
    has_tree: [bool; TREES],
    /// The tree whose records are being read; `None` if its name is unknown.
    tree: Option<Tree>,
    seen: Totals,
    /// The trees with a damaged record. Their totals must differ, so that difference is no further flaw.
    damaged_trees: Vec<Tree>,
    first_flaw: Option<Flaw>,
}

impl Verifier<'_> {
    fn take(&mut self, met: Met<'_>) {
        let state = &mut self.state;
        match met {
            Met::Name { key: INCOMPLETE_KEY, .. } => self.report(Flaw::Incomplete),
            Met::Name { key, value } => {
                if key == format_record::KEY {
                    state.format_number = Some(value.to_vec());
                } else if key == TOTALS_KEY {
                    state.stored_totals = Some(value.to_vec());
                }
                let format = format_record::format_of(state.format_number.as_deref(), state.stored_totals.is_some());
                state.has_checksums = format.has_checksums();
            }
            Met::Tree { name } => {
                state.tree = Tree::named(name);
                state.tree.inspect(|tree| state.has_tree[tree.number()] = true);
            }
            Met::Record { key, value } => self.take_record(key, value),
            Met::Progress { done_bytes, total_bytes } => (self.found)(Found::Progress { done_bytes, total_bytes }),
        }
    }

    fn take_record(&mut self, key: &[u8], stored: &[u8]) {
        let Some(tree) = self.state.tree else { return };
        if !self.state.has_checksums {
            return (self.found)(Found::Record { tree, key, value: stored });
        }

        if let Some((checksum, value)) = Checksum::verify(tree, key, stored) {
            self.state.seen.add(tree, checksum);
            (self.found)(Found::Record { tree, key, value });
        } else {
            if self.state.damaged_trees.last() != Some(&tree) {
                self.state.damaged_trees.push(tree);
            }
            self.report(Flaw::of_record(tree, key));
        }
    }

    /// Compares the records that were seen with the stored totals. Returns the first flaw of the whole verification.
    fn finish(mut self, expected: Option<Totals>) -> Option<Flaw> {
        if !self.state.has_checksums {
            return self.state.first_flaw;
        }

        let stored = self.state.stored_totals.as_deref().and_then(Totals::decode);
        let has_number = format_record::format_of(self.state.format_number.as_deref(), false).has_checksums();
        match stored.filter(|_| has_number && !self.state.has_tree.contains(&false)) {
            None => self.report(Flaw::Names),
            Some(stored) => {
                let stored = expected.unwrap_or(stored);
                for tree in Tree::all() {
                    if !stored.agree_on(&self.state.seen, tree) && !self.state.damaged_trees.contains(&tree) {
                        self.report(Flaw::Bucket { name: tree.name() });
                    }
                }
            }
        }
        self.state.first_flaw
    }

    fn report(&mut self, flaw: Flaw) {
        (self.found)(Found::Flaw(&flaw));
        self.state.first_flaw.get_or_insert(flaw);
    }
}

#[cfg(test)]
mod tests;
