//! Saves a snapshot to a file. The file gets its name only after its checksum is verified and it is on disk.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Maintenance;
use crate::backoff::random;
use crate::error::{Code, Error, ErrorKind};
use crate::runtime;

impl Maintenance {
    /// Saves a snapshot of a member's database, for `kvorumutl snapshot restore` or `etcdutl`, and returns its size in
    /// bytes. It has every write that was acknowledged before this call, as in [`Self::snapshot`].
    ///
    /// The download goes to a new file beside `path`, which replaces `path` once it is complete, verified and synced.
    /// The new file is deleted after an error and when the future is dropped. On Unix only its owner may read the file,
    /// since it has all keys and the password hashes.
    ///
    /// # Errors
    /// After an error, `path` has its old content, or the whole new snapshot if only its folder could not be synced.
    pub async fn save_snapshot(&self, path: impl AsRef<Path>) -> Result<u64, SaveError> {
        runtime::check()?;
        let path = path.as_ref().to_owned();
        let failed = |error| SaveError::File { path: path.clone(), error };
        let target = path.clone();
        let part = Arc::new(blocking(move || PartFile::create(target)).await.map_err(failed)?);
        let mut snapshot = self.snapshot().await?;
        let mut bytes = 0;
        while let Some(piece) = snapshot.next().await? {
            bytes += piece.len() as u64;
            let part = Arc::clone(&part);
            blocking(move || (&part.file).write_all(&piece)).await.map_err(failed)?;
        }
        blocking(move || part.finish()).await.map_err(failed)?;
        Ok(bytes)
    }
}

/// Why a snapshot was not saved.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SaveError {
    /// The download failed, or its checksum is wrong.
    #[error("cannot download the snapshot: {0}")]
    Download(Error),
    /// The file could not be written.
    #[error("cannot save the snapshot as {path}: {error}")]
    File {
        /// Where the snapshot was to be saved.
        path: PathBuf,
        /// What the operating system reported.
        error: io::Error,
    },
}

impl From<Error> for SaveError {
    fn from(error: Error) -> Self {
        Self::Download(error)
    }
}

impl From<SaveError> for Error {
    fn from(error: SaveError) -> Self {
        match error {
            SaveError::Download(error) => error,
            SaveError::File { .. } => Self::new(ErrorKind::File, Code::Unknown, error.to_string()),
        }
    }
}

/// Runs file operations on tokio's blocking pool, so that a slow disk does not delay other tasks, such as the renewal
/// of leases.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// The incomplete file, which is deleted when dropped. Its random name keeps downloads to the same target apart.
struct PartFile {
    file: File,
    path: PathBuf,
    target: PathBuf,
}

impl PartFile {
    fn create(target: PathBuf) -> io::Result<Self> {
        if target.metadata().is_ok_and(|existing| !existing.is_file()) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "it exists and is not a regular file"));
        }
        let mut path = target.clone();
        path.as_mut_os_string().push(format!(".{:016x}.part", random()));
        let mut options = File::options();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        Ok(Self { file: options.write(true).create_new(true).open(&path)?, path, target })
    }

    fn finish(&self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, &self.target)?;
        // Windows cannot sync a folder.
        if cfg!(unix) {
            let folder = self.target.parent().filter(|folder| !folder.as_os_str().is_empty());
            File::open(folder.unwrap_or(Path::new(".")))?.sync_all()?;
        }
        Ok(())
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        // After a successful rename no file has this name, so the removal does nothing.
        drop(fs::remove_file(&self.path));
    }
}
