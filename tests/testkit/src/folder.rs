//! Temporary folders that are kept when a test fails, so that one can look at the data of its members.

use std::cell::RefCell;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};

use tempfile::{Builder, TempDir};

/// Prefix of the folders' names.
const PREFIX: &str = "kvorum-test-";

thread_local! {
    static PARENT: RefCell<PathBuf> = RefCell::new(std::env::temp_dir());
}

/// A folder for one test. Dropping it removes it, unless the test panics: then the path is printed.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
    /// None if this value does not remove the folder.
    temporary: Option<TempDir>,
}

impl Folder {
    /// Creates a folder in the system's temporary directory.
    ///
    /// # Panics
    /// If that fails.
    #[allow(clippy::new_without_default)] // `new` creates a folder on disk.
    pub fn new() -> Folder {
        PARENT.with_borrow(|parent| Folder::below(parent)).expect("a temporary folder can be created")
    }

    /// Lets [`Self::new`] use this directory from now on, in the current thread only.
    pub fn set_parent(parent: &Path) {
        PARENT.set(parent.to_owned());
    }

    /// Creates a folder in `parent`, which is created if it is missing.
    pub fn below(parent: &Path) -> io::Result<Folder> {
        std::fs::create_dir_all(parent)?;
        let temporary = Builder::new().prefix(PREFIX).tempdir_in(parent)?;
        Ok(Folder { path: temporary.path().to_owned(), temporary: Some(temporary) })
    }

    /// Creates a subfolder of another temporary folder; it is removed or kept together with that one.
    pub fn part_of(parent: &Path, name: &str) -> io::Result<Folder> {
        let path = parent.join(name);
        std::fs::create_dir(&path)?;
        Ok(Folder { path, temporary: None })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The path of a file in this folder, as text for flags.
    pub fn file(&self, name: &str) -> String {
        self.path.join(name).display().to_string()
    }

    /// Keeps the folder permanently.
    pub fn keep(mut self) -> PathBuf {
        self.temporary.take().map(TempDir::keep);
        std::mem::take(&mut self.path)
    }
}

impl Deref for Folder {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

impl AsRef<Path> for Folder {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(temporary) = self.temporary.take()
        {
            eprintln!("folder kept for inspection: {}", temporary.keep().display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_are_removed_except_after_a_panic() {
        let folder = Folder::new();
        let path = folder.to_path_buf();
        let part = Folder::part_of(&folder, "part").expect("a folder");
        drop(part);
        assert!(path.join("part").is_dir(), "a subfolder is removed with its parent");
        drop(folder);
        assert!(!path.exists());
        let failed = std::thread::spawn(|| {
            let folder = Folder::new();
            std::panic::panic_any(folder.to_path_buf());
        });
        let path = failed.join().expect_err("it fails").downcast::<PathBuf>().expect("a path");
        assert!(path.is_dir());
        std::fs::remove_dir(*path).expect("the folder is empty");
    }
}
