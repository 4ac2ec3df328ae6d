//! The names of the folders that hold environments: `<backend>` for the first, then `<backend>.1`, `<backend>.2` and so
//! on. The environment with the highest number is live. Nothing here changes a file.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_store::backend::BackendError;

use super::DATA_FILE;
use crate::file::RealFileSystem;
use crate::{DiskError, FileSystem};

/// The suffix of an environment's folder while it is incomplete. It contains "kvorum" because a start removes such
/// folders, and operators use plain `.tmp` for data that they move aside.
pub(super) const TEMPORARY_SUFFIX: &str = ".kvorum.tmp";

/// Finds the live environment's folder, which has the highest number. `None` if there is no folder. Changes nothing.
pub(super) fn newest(first: &Path) -> Result<Option<PathBuf>, BackendError> {
    newest_in(&RealFileSystem, first)
}

/// Whether any environment has a data file. If the newest has none, it may then be just a folder of the operator's.
pub(super) fn has_any_data_file(first: &Path) -> Result<bool, BackendError> {
    let folders = siblings(&RealFileSystem, first)?;
    Ok(folders.iter().any(|folder| is_generation(first, folder) && folder.join(DATA_FILE).exists()))
}

pub(super) fn newest_in(file_system: &dyn FileSystem, first: &Path) -> Result<Option<PathBuf>, BackendError> {
    let numbers = siblings(file_system, first)?.into_iter().filter_map(|path| number_of(first, &path));
    Ok(numbers.max().map(|number| generation_directory(first, number)))
}

/// Lists the folder that contains `first`, the folder of the first environment. The list includes `first`, if it
/// exists.
pub(super) fn siblings(file_system: &dyn FileSystem, first: &Path) -> Result<Vec<PathBuf>, BackendError> {
    let parent = first.parent().unwrap_or(Path::new(""));
    match file_system.list(if parent.as_os_str().is_empty() { Path::new(".") } else { parent }) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => {
            Ok(names.map_err(|cause| failed("list", parent, cause))?.iter().map(|name| parent.join(name)).collect())
        }
    }
}

/// The folder of the environment with this number while the environment is incomplete.
pub(super) fn temporary_directory(first: &Path, number: u64) -> PathBuf {
    let mut name = first.as_os_str().to_owned();
    name.push(format!(".{number}{TEMPORARY_SUFFIX}"));
    PathBuf::from(name)
}

pub(super) fn generation_directory(first: &Path, number: u64) -> PathBuf {
    if number == 0 {
        return first.to_owned();
    }
    let mut name = first.as_os_str().to_owned();
    name.push(format!(".{number}"));
    PathBuf::from(name)
}

/// Whether `path` is the folder of a complete environment, of which `first` is the first.
pub(crate) fn is_generation(first: &Path, path: &Path) -> bool {
    number_of(first, path).is_some()
}

pub(super) fn number_of(first: &Path, path: &Path) -> Option<u64> {
    if path == first {
        return Some(0);
    }
    let number = suffix(first, path)?.parse().ok()?;
    (generation_directory(first, number) == path).then_some(number)
}

/// Whether `path` has the form `<first>.<n><ending>`, where `<n>` is a number.
pub(super) fn has_number_and(ending: &str, first: &Path, path: &Path) -> bool {
    let number = suffix(first, path).and_then(|suffix| suffix.strip_suffix(ending));
    number.is_some_and(|number| number.parse::<u64>().is_ok())
}

/// The part of `path` after `<first>.`, or `None` if `path` does not begin with that.
fn suffix<'p>(first: &Path, path: &'p Path) -> Option<&'p str> {
    path.to_str()?.strip_prefix(first.to_str()?)?.strip_prefix('.')
}

pub(super) fn failed(operation: &'static str, path: &Path, cause: io::Error) -> BackendError {
    BackendError(DiskError::new(operation, path, cause).to_string())
}
