//! Caches what is loaded from files, and reloads it when a file changed. A file counts as unchanged while its device,
//! inode, size, mtime and ctime are the same. If it was read so soon after its last change that another change might
//! have the same times, it is read again.

use std::fmt;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvorum_base::repeats::RepeatLimit;
use parking_lot::Mutex;
use tokio_rustls::rustls::sign::CertifiedKey;

use super::SetupError;
use crate::identity::{IdentityError, certified_key};
use crate::pem::{is_cut, remedy_for_unreadable};

/// Coarsest resolution of file times: some file systems store them in steps of two seconds.
const TIME_GRANULARITY: Duration = Duration::from_secs(2);

/// Larger files are rejected: no certificate or usable revocation list is that large.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Why a file is unusable. The message names the file, but never quotes its content.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{path}: {reason}")]
pub struct FileError {
    path: PathBuf,
    reason: String,
}

impl FileError {
    pub fn new(path: &Path, reason: impl fmt::Display) -> Self {
        Self { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// Identifies the version of a file that was read.
#[derive(Debug, PartialEq, Eq)]
struct FileVersion {
    path: PathBuf,
    identity: (u64, u64, u64, (i64, i64), (i64, i64)),
    /// Whether the file was read long enough after its last change for its times to detect the next one.
    has_reliable_times: bool,
}

impl FileVersion {
    fn of(path: &Path, metadata: &Metadata) -> Self {
        let modified = (metadata.mtime(), metadata.mtime_nsec());
        let changed = (metadata.ctime(), metadata.ctime_nsec());
        let identity = (metadata.dev(), metadata.ino(), metadata.size(), modified, changed);
        let newest = u64::try_from(modified.0.max(changed.0)).unwrap_or_default();
        let newest = SystemTime::UNIX_EPOCH + Duration::from_secs(newest) + TIME_GRANULARITY;
        Self { path: path.to_owned(), identity, has_reliable_times: newest < SystemTime::now() }
    }

    fn is_current(&self) -> bool {
        self.has_reliable_times
            && std::fs::metadata(&self.path).is_ok_and(|metadata| FileVersion::of(&self.path, &metadata) == *self)
    }
}

/// Reads files, and records which versions were read.
#[derive(Default)]
pub struct FileReader {
    versions: Vec<FileVersion>,
    /// A start skips an unfinished PEM block, as Go does. Later, it means that the file is still being written.
    refuses_cut_files: bool,
}

impl FileReader {
    pub fn read(&mut self, path: &Path) -> Result<Vec<u8>, FileError> {
        let read = || -> io::Result<(Metadata, Vec<u8>)> {
            let file = File::open(path)?;
            let metadata = file.metadata()?;
            let mut content = Vec::new();
            file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content)?;
            Ok((metadata, content))
        };
        let (metadata, content) =
            read().map_err(|error| FileError::new(path, format!("{error}: {}", remedy_for_unreadable(&error))))?;
        if content.len() as u64 > FILE_BYTES_MAX {
            return Err(FileError::new(path, format!("is longer than {FILE_BYTES_MAX} bytes")));
        }
        if self.refuses_cut_files && is_cut(&content) {
            let reason = "ends in the middle of a PEM block: write it again under another name, and then rename it";
            return Err(FileError::new(path, reason));
        }
        self.versions.push(FileVersion::of(path, &metadata));
        Ok(content)
    }
}

/// A value loaded from files, and reloaded when one of them changes.
pub struct Cached<T> {
    current: Mutex<Option<(Vec<FileVersion>, Arc<T>)>>,
}

impl<T> Cached<T> {
    pub const fn new() -> Self {
        Self { current: Mutex::new(None) }
    }

    /// Returns the cached value if its files are unchanged, and otherwise the result of `load`.
    pub fn get<E>(&self, load: impl FnOnce(&mut FileReader) -> Result<T, E>) -> Result<Arc<T>, E> {
        let mut current = self.current.lock();
        if let Some((versions, value)) = &*current
            && versions.iter().all(FileVersion::is_current)
        {
            return Ok(Arc::clone(value));
        }
        let mut reader = FileReader::default();
        let value = Arc::new(load(&mut reader)?);
        *current = Some((reader.versions, Arc::clone(&value)));
        Ok(value)
    }
}

/// Like [`Cached`], for handshakes: while a file is missing or half written, the last good value stays.
pub struct LastGood<T> {
    cached: Cached<T>,
    warnings: RepeatLimit,
}

impl<T> LastGood<T> {
    pub const fn new() -> Self {
        Self { cached: Cached::new(), warnings: RepeatLimit::per_minute(1) }
    }

    /// Fails only if `load` has never succeeded.
    pub fn get<E: fmt::Display>(&self, load: impl FnOnce(&mut FileReader) -> Result<T, E>) -> Result<Arc<T>, E> {
        let is_reload = self.cached.current.lock().is_some();
        let loaded = self.cached.get(|reader| {
            reader.refuses_cut_files = is_reload;
            load(reader)
        });
        loaded.or_else(|error| {
            let Some(last) = self.cached.current.lock().as_ref().map(|(_, last)| Arc::clone(last)) else {
                return Err(error);
            };
            self.warnings.report(|repeated| {
                tracing::warn!(
                    for_why = false,
                    %error,
                    repeated,
                    "cannot reload a TLS file; using the last good one until it is repaired"
                );
            });
            Ok(last)
        })
    }
}

/// Loads a certificate chain and its private key, which must match.
pub fn load_certified_key(
    reader: &mut FileReader,
    (certificate_file, key_file): (&Path, &Path),
) -> Result<CertifiedKey, SetupError> {
    certified_key(&reader.read(certificate_file)?, &reader.read(key_file)?).map_err(|error| match error {
        IdentityError::Certificate(_) => FileError::new(certificate_file, error).into(),
        IdentityError::Key(_) => FileError::new(key_file, error).into(),
        IdentityError::Mismatch { .. } => {
            SetupError::Mismatch { certificate: certificate_file.to_owned(), key: key_file.to_owned(), error }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn text(cached: &Cached<String>, path: &Path) -> Result<Arc<String>, FileError> {
        cached.get(|reader| reader.read(path).map(|content| String::from_utf8_lossy(&content).into_owned()))
    }

    #[test]
    fn changes_are_detected_even_within_one_tick_of_the_file_clock() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("file");
        let cached = Cached::new();
        assert!(text(&cached, &path).expect_err("missing").to_string().contains("file: No such file"));
        for content in ["one", "two", "six"] {
            fs::write(&path, content).expect("write");
            assert_eq!(*text(&cached, &path).expect("there"), content);
        }
        fs::remove_file(&path).expect("remove");
        assert!(text(&cached, &path).is_err());
    }
}
