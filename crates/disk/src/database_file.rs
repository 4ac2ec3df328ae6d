//! Opens a database file that an operator gives to a tool: a backup, etcd's database, or the database of a stopped
//! Kvorum member. The format is recognized by the file's first bytes, not by its name. The file is never changed.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use kvorum_store::{Backend, BackendError};
use rustix::fs::{FlockOperation, flock};

use crate::bolt::snapshot::{self, SnapshotStatus, StatusCounter};
use crate::bolt::{BoltError, BoltFile};
use crate::directory::{self, DirectoryContents, DirectoryError, MemberPaths};
use crate::format::FormatError;
use crate::lmdb::{LiveDatabase, LmdbBackend, Records, format_record, is_lmdb};
use crate::{DiskError, ExchangeError, Generation, RealFileSystem};

/// How many bytes are read from the beginning of a file to recognize its format.
const HEAD_BYTES: u64 = 512;

/// Compression and archive formats in which operators store backups. Each row has a description for the error message,
/// the offset and bytes of the format's signature, and the command that unpacks the file.
const PACKED: [(&str, usize, &[u8], &str); 9] = [
    ("compressed with gzip", 0, b"\x1f\x8b", "gzip -dc FILE > backup.db"),
    ("compressed with zstd", 0, b"\x28\xb5\x2f\xfd", "zstd -dc FILE > backup.db"),
    ("compressed with xz", 0, b"\xfd7zXZ\0", "xz -dc FILE > backup.db"),
    ("compressed with pzstd", 0, b"\x50\x2a\x4d\x18", "zstd -dc FILE > backup.db"),
    ("compressed with lzma", 0, b"\x5d\0\0", "xz -dc FILE > backup.db"),
    ("compressed with bzip2", 0, b"BZh", "bzip2 -dc FILE > backup.db"),
    ("compressed with lz4", 0, b"\x04\x22\x4d\x18", "lz4 -dc FILE > backup.db"),
    ("a compressed zip archive", 0, b"PK\x03\x04", "unzip FILE"),
    ("a tar archive", 257, b"ustar", "tar -xf FILE"),
];

pub struct DatabaseFile {
    pub format: Format,
    /// Set if the file is the database that a Kvorum member would start from, and not a copy.
    pub member: Option<(MemberPaths, LiveDatabase)>,
    /// The lock of the data directory, if the file is an LMDB database inside one. No member can start on that
    /// directory while this database file is open.
    _lock: Option<File>,
}

pub enum Format {
    Bolt(BoltFile),
    Lmdb(Generation),
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseFileError {
    #[error("{0}")]
    Disk(DiskError),
    #[error("{path} is {what}: unpack it first, with `{command}`")]
    Packed { path: PathBuf, what: &'static str, command: &'static str },
    /// A running member has the file open.
    #[error("{path} is in use: stop its member, or use `kvorumctl snapshot save --own-copy`, which needs no quorum")]
    InUse { path: PathBuf },
    /// The file is damaged, or is not a database.
    #[error(transparent)]
    Invalid(ExchangeError),
}

/// Why `locate` could not resolve a path to a database file that may be opened.
#[derive(Debug, thiserror::Error)]
pub enum LocateError {
    /// The file, or the data directory whose database it is, has a format that this release does not know.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The data directory has several of Kvorum's databases and it is unclear which is current, or the newest is
    /// incomplete.
    #[error(transparent)]
    Unclear(#[from] BackendError),
    /// The data directory has a database of etcd beside Kvorum's database.
    #[error(transparent)]
    Ambiguous(#[from] DirectoryError),
}

/// Resolves a path that an operator gave to the database file to open. Instructions written for etcd name
/// `member/snap/db`; in Kvorum's data directory, that path resolves to the live LMDB file. Any other path is returned
/// unchanged. Fails if this release does not know the data's format.
pub fn locate(path: &Path) -> Result<PathBuf, LocateError> {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let is_as_in_etcd = absolute.ends_with("snap/db");
    let member = absolute.ancestors().nth(2);
    if let Some(member) = member.filter(|_| is_as_in_etcd || absolute.ends_with("data.mdb")) {
        crate::directory::check_format(member)?;
    }
    format_record::check(path)?;

    let Some(member) = member.filter(|_| is_as_in_etcd) else { return Ok(path.to_owned()) };
    let places = MemberPaths { member: member.to_owned(), wal: member.join("wal") };
    // Decide as a start would which database counts. An existing `snap/db` may be only the empty database that etcd
    // leaves when somebody runs it on Kvorum's data.
    let is_etcds = path.exists()
        && (!LmdbBackend::exists(&places.backend())?
            || !matches!(directory::find(&places)?, DirectoryContents::Nothing | DirectoryContents::TakenOver));
    let live = if is_etcds { None } else { LmdbBackend::find_live(&places.backend())? };
    Ok(live.map_or_else(|| path.to_owned(), |live| live.file))
}

/// Fails if the file is compressed, or an archive.
pub fn refuse_packed(path: &Path) -> Result<(), DatabaseFileError> {
    read_head(path).map(drop)
}

impl DatabaseFile {
    /// Opens a database in bbolt's or LMDB's format for reading. `path` must be the result of [`locate`].
    pub fn open(path: &Path) -> Result<Self, DatabaseFileError> {
        if !is_lmdb(&read_head(path)?) {
            let file =
                BoltFile::open(&RealFileSystem, path).map_err(|error| DatabaseFileError::Invalid(error.into()))?;
            return Ok(Self { format: Format::Bolt(file), member: None, _lock: None });
        }

        let lock = lock_data_directory(path)?;
        // Call `member_of` before opening the file: it may open the file itself, and LMDB cannot open a file twice.
        let member = member_of(path);
        let generation = Generation::open_read_only(path).map_err(|error| DatabaseFileError::Invalid(error.into()))?;
        Ok(Self { format: Format::Lmdb(generation), member, _lock: lock })
    }

    /// Opens a backup whose digest must be right; see [`snapshot::open_verified`].
    pub fn open_verified(path: &Path) -> Result<Self, BoltError> {
        Ok(Self { format: Format::Bolt(snapshot::open_verified(&RealFileSystem, path)?), member: None, _lock: None })
    }

    pub fn records(&self) -> &dyn Records {
        match &self.format {
            Format::Bolt(file) => file,
            Format::Lmdb(generation) => generation,
        }
    }

    /// Reads the whole database, and computes the output of `snapshot status`; see [`snapshot::status`].
    pub fn status(&self) -> Result<SnapshotStatus, ExchangeError> {
        let generation = match &self.format {
            Format::Bolt(file) => return Ok(snapshot::status(file)?),
            Format::Lmdb(generation) => generation,
        };

        let mut counter = StatusCounter::default();
        let damaged = |reason| BoltError::malformed(&generation.path(), 0, reason).into();
        generation.visit(&mut |step| counter.add(step).map_err(damaged))?;
        Ok(counter.finish(generation.size_bytes()))
    }
}

/// Returns the first bytes of a file. Fails if they show that the file is compressed, or an archive.
fn read_head(path: &Path) -> Result<Vec<u8>, DatabaseFileError> {
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
    read.map_err(|cause| DatabaseFileError::Disk(DiskError::new("read", path, cause)))?;
    let has = |offset: usize, signature| head.get(offset..).is_some_and(|rest| rest.starts_with(signature));
    match PACKED.into_iter().find(|(_, offset, signature, _)| has(*offset, signature)) {
        Some((what, _, _, command)) => Err(DatabaseFileError::Packed { path: path.to_owned(), what, command }),
        None => Ok(head),
    }
}

/// Finds the member that would start from the database at `path`. Tries the path as written, and with its symbolic
/// links resolved.
fn member_of(path: &Path) -> Option<(MemberPaths, LiveDatabase)> {
    [std::path::absolute(path), path.canonicalize()].into_iter().flatten().find_map(|path| {
        let member = path.ancestors().nth(2)?;
        let places = MemberPaths { member: member.to_owned(), wal: member.join("wal") };
        let live = LmdbBackend::find_live(&places.backend()).ok()?.filter(|live| live.file == path)?;
        Some((places, live))
    })
}

/// Takes a shared lock on the data directory, if the file is `<data-dir>/member/backend*/data.mdb`. Tries the path as
/// written, and with its symbolic links resolved. Fails if a member is running on the directory.
fn lock_data_directory(path: &Path) -> Result<Option<File>, DatabaseFileError> {
    let data_directory = |path: PathBuf| {
        let member =
            path.ancestors().nth(2).filter(|member| member.ends_with("member") && path.ends_with("data.mdb"))?;
        File::open(member.parent()?).ok()
    };
    let paths = [std::path::absolute(path), path.canonicalize()];
    let Some(directory) = paths.into_iter().flatten().find_map(data_directory) else { return Ok(None) };
    match flock(&directory, FlockOperation::NonBlockingLockShared) {
        Err(rustix::io::Errno::WOULDBLOCK) => Err(DatabaseFileError::InUse { path: path.to_owned() }),
        // Other errors are ignored: on a file system without locks, no member can be running.
        _ => Ok(Some(directory)),
    }
}
