//! Backup files as `snapshot save` writes them: a bbolt file followed by the SHA-256 of its pages, called the digest.
//! Also computes the output of `snapshot status`.

use std::collections::HashSet;
use std::io::{self, Write};
use std::path::Path;

use kvorum_base::ids::bytes_to_hex;

use prost::Message;
use sha2::{Digest, Sha256};

use super::{BoltError, BoltFile, Walk};
use crate::file::{BlockChecksums, VerifiedFile};
use crate::{DiskError, File, FileSystem, OpenMode};

pub const DIGEST_BYTES: usize = 32;

/// Every page size is a multiple of this size. So a snapshot file ends with a digest (the SHA-256 of its pages) if
/// dividing its length by this size leaves a remainder of [`DIGEST_BYTES`].
const SECTOR_BYTES: u64 = 512;

const STEP_BYTES: usize = 256 << 10;

/// Whether a snapshot file of this length ends with a digest, the SHA-256 of its pages.
pub fn has_digest(file_bytes: u64) -> bool {
    file_bytes % SECTOR_BYTES == DIGEST_BYTES as u64
}

/// Computes a snapshot's digest (SHA-256) from bytes that arrive in pieces.
#[derive(Clone, Default)]
pub struct RunningDigest(Sha256);

impl RunningDigest {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> [u8; DIGEST_BYTES] {
        self.0.finalize().into()
    }
}

/// Passes bytes on to `inner`, and computes their digest.
pub(crate) struct Digesting<W> {
    pub(crate) inner: W,
    pub(crate) digest: RunningDigest,
}

impl<W: Write> Write for Digesting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).inspect(|written| self.digest.update(&bytes[..*written]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// The SHA-256 of the first `count` bytes of a file.
pub fn digest(file: &dyn File, path: &Path, count: u64) -> Result<[u8; DIGEST_BYTES], DiskError> {
    digest_and_visit(file, path, count, |_| {})
}

fn digest_and_visit(
    file: &dyn File,
    path: &Path,
    count: u64,
    mut visit: impl FnMut(&[u8]),
) -> Result<[u8; DIGEST_BYTES], DiskError> {
    let mut hash = Sha256::new();
    let mut buffer = vec![0; STEP_BYTES];
    let mut offset = 0;
    while offset < count {
        let wanted = usize::try_from(count - offset).map_or(STEP_BYTES, |rest| rest.min(STEP_BYTES));
        let read = file.read_at(offset, &mut buffer[..wanted]).map_err(DiskError::at("read", path))?;
        if read == 0 {
            return Err(DiskError::new("read", path, io::ErrorKind::UnexpectedEof.into()));
        }
        hash.update(&buffer[..read]);
        visit(&buffer[..read]);
        offset += read as u64;
    }
    Ok(hash.finalize().into())
}

/// Appends the SHA-256 of a bbolt file to that file, and syncs it. This turns the file into a snapshot as
/// `etcdctl snapshot save` writes it.
pub fn append_digest(file_system: &dyn FileSystem, path: &Path) -> Result<(), BoltError> {
    let file = file_system.open(path, OpenMode::ReadWrite).map_err(DiskError::at("open", path))?;
    let length = file.length().map_err(DiskError::at("read", path))?;
    let digest = digest(&*file, path, length)?;
    file.write_at(length, &digest).map_err(DiskError::at("write", path))?;
    file.sync_all().map_err(DiskError::at("sync", path))?;
    Ok(())
}

/// Checks the SHA-256 at the end of a snapshot against the bytes before it. Also fails if the file has no digest.
pub fn verify_digest(file_system: &dyn FileSystem, path: &Path) -> Result<(), BoltError> {
    verified(file_system, path).map(drop)
}

/// Checks a snapshot like [`verify_digest`], and opens it. A later read fails if the disk returns other bytes than
/// those that were checked.
pub fn open_verified(file_system: &dyn FileSystem, path: &Path) -> Result<BoltFile, BoltError> {
    BoltFile::of(Box::new(verified(file_system, path)?), path)
}

fn verified(file_system: &dyn FileSystem, path: &Path) -> Result<VerifiedFile, BoltError> {
    let fail = |reason: String| BoltError::Checksum { path: path.to_owned(), reason };
    let file = file_system.open(path, OpenMode::Read).map_err(DiskError::at("open", path))?;
    let length = file.length().map_err(DiskError::at("read", path))?;
    if !has_digest(length) {
        return Err(fail("snapshot missing hash".to_owned()));
    }

    let count = length - DIGEST_BYTES as u64;
    let mut stored = [0; DIGEST_BYTES];
    let read = file.read_at(count, &mut stored).map_err(DiskError::at("read", path))?;
    let mut expected = BlockChecksums::default();
    let computed = digest_and_visit(&*file, path, count, |bytes| expected.add(bytes))?;
    if read < DIGEST_BYTES || computed != stored {
        // Print the digests as Go prints a byte slice, such as `[1 2 3]`.
        let text = |bytes: &[u8]| format!("{bytes:?}").replace(',', "");
        return Err(fail(format!("expected sha256 {}, got {}", text(&stored), text(&computed))));
    }
    expected.add(&stored);
    Ok(VerifiedFile { file, expected })
}

/// The output of `snapshot status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// CRC-32C of the names, keys and values of all buckets.
    pub hash: u32,
    pub revision: i64,
    /// The number of keys that exist at the last revision.
    pub total_keys: u64,
    /// Total size of all pages.
    pub total_bytes: u64,
    /// The storage version; empty in a file of etcd 3.5 or older.
    pub version: String,
}

/// Reads a whole file, checks its pages, and computes its status. Keeps all keys in memory.
///
/// # Errors
/// If the file is damaged, or if a record in the bucket `key` is not a revision with its `KeyValue`.
pub fn status(file: &BoltFile) -> Result<SnapshotStatus, BoltError> {
    let mut counter = StatusCounter::default();
    file.walk(true, |step| counter.add(step).map_err(|reason| BoltError::malformed(file.path(), 0, reason)))?;
    Ok(counter.finish(file.size_bytes()))
}

/// Computes the output of `snapshot status` while a walk visits all buckets and entries of a database.
#[derive(Default)]
pub(crate) struct StatusCounter {
    status: SnapshotStatus,
    keys: HashSet<Vec<u8>>,
    /// Number of open buckets: 1 inside a top-level bucket, more inside a nested bucket.
    depth: usize,
    bucket: Vec<u8>,
}

impl StatusCounter {
    pub(crate) fn add(&mut self, step: Walk<'_>) -> Result<(), String> {
        let Self { status, keys, depth, bucket } = self;
        match step {
            Walk::Begin { name, .. } => {
                *depth += 1;
                if *depth <= 2 {
                    status.hash = crc32c::crc32c_append(status.hash, name);
                }
                if *depth == 1 {
                    *bucket = name.to_owned();
                }
            }
            Walk::End => *depth = depth.saturating_sub(1),
            Walk::Entry { .. } if *depth == 0 => return Err("an entry outside of all buckets".to_owned()),
            Walk::Entry { key, value } if *depth == 1 => {
                status.hash = crc32c::crc32c_append(crc32c::crc32c_append(status.hash, key), value);
                match &bucket[..] {
                    b"key" => count_key(status, keys, key, value)?,
                    b"meta" if key == b"storageVersion" => {
                        status.version = canonical_version(&String::from_utf8_lossy(value)).unwrap_or_default();
                    }
                    _ => {}
                }
            }
            Walk::Entry { .. } => {}
        }
        Ok(())
    }

    pub(crate) fn finish(self, total_bytes: u64) -> SnapshotStatus {
        SnapshotStatus { total_keys: self.keys.len() as u64, total_bytes, ..self.status }
    }
}

/// Normalizes a semantic version as etcd does when it parses and prints one; `None` if it is invalid.
fn canonical_version(text: &str) -> Option<String> {
    let (text, metadata) = text.split_once('+').map_or((text, None), |(text, rest)| (text, Some(rest)));
    let (text, release) = text.split_once('-').map_or((text, None), |(text, rest)| (text, Some(rest)));
    let mut numbers = text.splitn(3, '.').map(|number| number.parse::<i64>().ok());
    let major = numbers.next()??;
    let minor = numbers.next()??;
    let patch = numbers.next()??;

    let mut version = format!("{major}.{minor}.{patch}");
    for (sign, part) in [('-', release), ('+', metadata)] {
        let Some(part) = part.filter(|part| !part.is_empty()) else { continue };
        if !part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte)) {
            return None;
        }
        version.push(sign);
        version.push_str(part);
    }
    Some(version)
}

fn count_key(status: &mut SnapshotStatus, keys: &mut HashSet<Vec<u8>>, key: &[u8], value: &[u8]) -> Result<(), String> {
    let hex = || bytes_to_hex(key);
    let (revision, tombstone) =
        kvorum_store::Revision::from_key(key).ok_or_else(|| format!("{} is not a revision", hex()))?;
    status.revision = revision.main;
    let record = kvorum_api::mvccpb::KeyValue::decode(value)
        .map_err(|error| format!("revision {}: not a KeyValue: {error}", hex()))?;
    if tombstone {
        keys.remove(&record.key[..]);
    } else {
        keys.insert(record.key.to_vec());
    }
    Ok(())
}
