//! Commands that work on the data directory of a stopped member: `defrag` and `migrate`, on Kvorum's and on etcd's, and
//! `export`.

use std::fs::File;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_api::LogIndex;
use kvorum_api::etcdserverpb::InternalRaftRequest;
use kvorum_api::raftpb::EntryType;
use kvorum_disk::bolt::{BoltFile, FileBackend};
use kvorum_disk::directory::{self, MemberPaths, StorageVersion};
use kvorum_disk::lmdb::{LmdbBackend, LmdbOptions, Shrink};
use kvorum_disk::{RealFileSystem, wal};
use kvorum_store::keyspace::meta;
use kvorum_store::{Backend, BackendError, Bucket, CommitBatch, Operation, Version};
use prost::Message;
use rustix::fs::FlockOperation;

use super::{check_exists, log_info, to_failure, wait_for_lock};
use crate::command::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure, Flag, Parsed};

/// Bytes of keys and values that are copied at a time.
const SHRINK_SLICE_BYTES: usize = 4 << 20;

/// Bytes of the log that are read at a time.
const LOG_READ_BYTES: usize = 16 << 20;

const DEFRAG_DIRECTORY: Flag = Flag::text("data-dir", "data directory of the stopped member (required)");
pub(super) const DEFRAG_FLAGS: &[Flag] = &[DEFRAG_DIRECTORY];

const MIGRATE_DIRECTORY: Flag = Flag::text("data-dir", "data directory of the stopped member (required)");
const TARGET_VERSION: Flag =
    Flag::text("target-version", "minor version of etcd to prepare the data for, such as 3.6; at least 3.5 (required)");
const FORCE: Flag = Flag::switch("force", "write the version even if the data is not ready for it; not recommended");
pub(super) const MIGRATE_FLAGS: &[Flag] = &[MIGRATE_DIRECTORY, TARGET_VERSION, FORCE];

const EXPORT_DIRECTORY: Flag = Flag::text("data-dir", "data directory of the stopped member (required)");
const EXPORT_WAL: Flag = Flag::text("wal-dir", "its log directory, if it was started with --wal-dir");
const EXPORT_TARGET: Flag =
    Flag::text("to", "new data directory to write, for etcd of the cluster's version (required)");
pub(super) const EXPORT_FLAGS: &[Flag] = &[EXPORT_DIRECTORY, EXPORT_WAL, EXPORT_TARGET];

pub(super) fn required<'p>(parsed: &'p Parsed, flags: &[&Flag]) -> Result<Vec<&'p str>, Failure> {
    let missing: Vec<String> =
        flags.iter().filter(|flag| parsed.value(flag).is_empty()).map(|flag| format!("{:?}", flag.name)).collect();
    if missing.is_empty() {
        return Ok(flags.iter().map(|flag| parsed.value(flag)).collect());
    }
    Err(Failure::new(EXIT_ERROR, format!("required flag(s) {} not set", missing.join(", "))))
}

/// The database of a stopped member, and locks that prevent the member from starting.
struct StoppedMember {
    /// `None` in a directory of etcd.
    backend: Option<Arc<LmdbBackend>>,
    paths: MemberPaths,
    _locks: Vec<File>,
}

fn open_stopped_member(data: &str, parsed: &Parsed) -> Result<StoppedMember, Failure> {
    let paths = MemberPaths::new(Path::new(data), None);
    kvorum_disk::directory::check_format(&paths.member).map_err(|error| to_failure(&error))?;
    let has_backend = || LmdbBackend::exists(&paths.backend()).map_err(|error| to_failure(&error));
    if !has_backend()? {
        check_exists(&paths.database())?;
    }
    let lock = |path: &Path| wait_for_lock(path, FlockOperation::NonBlockingLockExclusive, parsed);
    let mut locks = vec![lock(Path::new(data))?];
    // After a downgrade of the cluster, there can be an obsolete backend beside etcd's database.
    if !has_backend()? || directory::is_given_back(&RealFileSystem, &paths).map_err(|error| to_failure(&error))? {
        locks.push(lock(&paths.database())?);
        return Ok(StoppedMember { backend: None, paths, _locks: locks });
    }
    // NFS shares the locks of files between machines, but not that of the directory.
    if LmdbBackend::is_in_use(&paths.backend()) {
        return Err(Failure::new(EXIT_ERROR, format!("{data} is in use: stop the member that runs on it first")));
    }
    let backend = LmdbBackend::open(&paths.backend(), LmdbOptions::default()).map_err(|error| to_failure(&error))?;
    Ok(StoppedMember { backend: Some(Arc::new(backend)), paths, _locks: locks })
}

impl StoppedMember {
    fn readable(&self) -> Result<Arc<dyn Backend>, Failure> {
        if let Some(backend) = &self.backend {
            return Ok(Arc::clone(backend) as Arc<dyn Backend>);
        }
        let file = BoltFile::open(&RealFileSystem, &self.paths.database()).map_err(|error| to_failure(&error))?;
        Ok(Arc::new(FileBackend(file)))
    }

    /// `None` removes it.
    fn set_storage_version(&self, version: Option<&str>) -> Result<(), Failure> {
        let Some(backend) = &self.backend else {
            let rewritten = directory::rewrite(&self.paths, StorageVersion::Set(version));
            return rewritten.map(drop).map_err(|error| to_failure(&error));
        };
        let bucket = Bucket::Meta;
        let key = meta::STORAGE_VERSION.into();
        let change = match version {
            Some(version) => Operation::Put { bucket, key, value: version.as_bytes().into() },
            None => Operation::Delete { bucket, key },
        };
        backend.commit(&CommitBatch { sequence: 1, operations: vec![change] }).map_err(|error| to_failure(&error))
    }
}

pub(super) fn defrag(parsed: &Parsed) -> Result<String, Failure> {
    let data = required(parsed, &[&DEFRAG_DIRECTORY])?[0];
    let wrap = |reason: String| Failure::new(EXIT_ERROR, format!("Failed to defragment etcd data[{data}] ({reason})"));
    let member = open_stopped_member(data, parsed).map_err(|failure| wrap(failure.message))?;
    let before = member.readable().map_err(|failure| wrap(failure.message))?.size_bytes();
    let (path, after) = match &member.backend {
        Some(backend) => {
            shrink(backend).map_err(|error| wrap(error.to_string()))?;
            give_to_owner_of(&member.paths.member, backend.generation().directory());
            (member.paths.backend(), backend.size_bytes())
        }
        None => {
            let rewritten = directory::rewrite(&member.paths, StorageVersion::Unchanged);
            (member.paths.database(), rewritten.map_err(|error| wrap(error.to_string()))?)
        }
    };
    log_info(
        "finished defragmenting directory",
        &[
            ("path", path.display().to_string()),
            ("previous-db-size-bytes", before.to_string()),
            ("current-db-size-bytes", after.to_string()),
        ],
    );
    Ok(String::new())
}

fn shrink(backend: &Arc<LmdbBackend>) -> Result<(), BackendError> {
    let mut shrink = Shrink::begin(backend)?;
    while !shrink.step(SHRINK_SLICE_BYTES)? {}
    shrink.sync()?;
    let prepared = shrink.seal(backend.options())?;
    backend.switch(prepared)?.remove().map(drop)
}

/// Only root can do this, and only root needs it: the member's user must be able to open the new files.
fn give_to_owner_of(member: &Path, folder: &Path) {
    let Ok(owner) = member.metadata() else { return };
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|file| file.path());
    for path in files.chain([folder.to_owned()]) {
        drop(lchown(path, Some(owner.uid()), Some(owner.gid())));
    }
}

pub(super) fn export(parsed: &Parsed) -> Result<String, Failure> {
    let [data, target] = required(parsed, &[&EXPORT_DIRECTORY, &EXPORT_TARGET])?[..] else {
        unreachable!("`required` returns one value for each flag");
    };
    let [data, target] = [data, target].map(kvorum_base::shell::unquoted);
    let wal = Some(parsed.value(&EXPORT_WAL)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let paths = MemberPaths::new(Path::new(data), wal.as_deref());
    let check_log = |database: &_| super::replay::check_log(&paths, database, false);
    let exported =
        directory::export(Path::new(data), &paths, Path::new(target), check_log).map_err(|error| to_failure(&error))?;
    log_info(
        "exported data directory",
        &[
            ("data-dir", data.to_owned()),
            ("to", target.to_owned()),
            ("consistent-index", exported.consistent_index.to_string()),
            ("db-size-bytes", exported.file_bytes.to_string()),
            ("storage-version", exported.storage_version),
        ],
    );
    Ok(String::new())
}

pub(super) fn migrate(parsed: &Parsed) -> Result<String, Failure> {
    let [data, target] = required(parsed, &[&MIGRATE_DIRECTORY, &TARGET_VERSION])?[..] else {
        unreachable!("`required` returns one value for each flag");
    };
    let target = parse_target_version(target)?;
    let member = open_stopped_member(data, parsed)?;
    let current = storage_version(&*member.readable()?)?;
    if current == target {
        log_info("storage version up-to-date", &[("storage-version", minor_text(target))]);
        return Ok(String::new());
    }
    if let Err(failure) = check_migration(&member, current, target) {
        if !parsed.is_set(&FORCE) {
            return Err(failure);
        }
        log_info("normal migrate failed, trying with force", &[("error", failure.message)]);
    }
    // Releases before 3.6 do not store it.
    member.set_storage_version((target >= (3, 6)).then(|| format!("{}.0", minor_text(target))).as_deref())?;
    log_info("updated storage version", &[("new-storage-version", format!("{}.0", minor_text(target)))]);
    Ok(String::new())
}

/// Major and minor version.
type MinorVersion = (i64, i64);

fn minor_text(version: MinorVersion) -> String {
    format!("{}.{}", version.0, version.1)
}

fn parse_target_version(text: &str) -> Result<MinorVersion, Failure> {
    let invalid = |reason: String| Failure::new(EXIT_BAD_ARGUMENTS, reason);
    let [major, minor] = text.split('.').collect::<Vec<_>>()[..] else {
        return Err(invalid(format!("wrong target version format, expected \"X.Y\", got {text:?}")));
    };
    let parse = |part: &str| {
        part.parse::<i64>().map_err(|_| invalid(format!("failed to parse target version: {text:?} is no version")))
    };
    let version = (parse(major)?, parse(minor)?);
    if version < (3, 5) {
        return Err(invalid(format!("target version {:?} not supported. Minimal \"3.5\"", minor_text(version))));
    }
    Ok(version)
}

fn storage_version(backend: &dyn Backend) -> Result<MinorVersion, Failure> {
    let mut version = None;
    let mut has_term = false;
    let read = backend.read(&mut |transaction| {
        transaction.fetch(Bucket::Meta, meta::STORAGE_VERSION, &mut |value| {
            version = Some(String::from_utf8_lossy(value).into_owned());
        })?;
        has_term = transaction.fetch(Bucket::Meta, meta::TERM, &mut |_| {})?;
        Ok(())
    });
    read.map_err(|error| to_failure(&error))?;
    match version {
        Some(text) => {
            let parsed: Result<Version, _> = text.parse();
            let parsed = parsed.map_err(|_| Failure::new(EXIT_ERROR, format!("storage version {text:?} is none")))?;
            Ok((parsed.major, parsed.minor))
        }
        None if has_term => Ok((3, 5)),
        None => Err(Failure::new(EXIT_ERROR, "cannot detect storage schema version: missing term information")),
    }
}

/// etcd's rules: no version newer than the current release, and a downgrade only if no log entry needs a newer version.
fn check_migration(member: &StoppedMember, current: MinorVersion, target: MinorVersion) -> Result<(), Failure> {
    const NEWEST: MinorVersion = (3, 7);
    for version in [current, target] {
        if version > NEWEST {
            let text = format!("cannot create migration plan: version \"{}.{}.0\" is not supported", 3, NEWEST.1 + 1);
            return Err(Failure::new(EXIT_ERROR, text));
        }
    }
    let required_version = match target < current {
        true => version_required_by_log(&member.paths)?,
        false => None,
    };
    match required_version.filter(|required_version| target < *required_version) {
        Some(required_version) => Err(Failure::new(
            EXIT_ERROR,
            format!(
                "cannot downgrade storage, WAL contains newer entries, as the target version ({}.0) is lower than the \
                 version ({}.0) detected from WAL logs",
                minor_text(target),
                minor_text(required_version)
            ),
        )),
        None => Ok(()),
    }
}

/// The oldest version that can read the log entries after the newest snapshot; None if no entry requires one.
fn version_required_by_log(paths: &MemberPaths) -> Result<Option<MinorVersion>, Failure> {
    let snapshots = wal::valid_snapshot_entries(&RealFileSystem, &paths.wal).map_err(|error| to_failure(&error))?;
    let mut next = snapshots.iter().map(|snapshot| snapshot.index).max().unwrap_or(LogIndex(0)) + 1;
    let mut required_version = None;
    loop {
        let entries = wal::read_entries(&RealFileSystem, &paths.wal, next, LogIndex::MAX, LOG_READ_BYTES)
            .map_err(|error| to_failure(&error))?;
        let Some(last) = entries.last() else { return Ok(required_version) };
        next = LogIndex(last.index() + 1);
        for entry in &entries {
            required_version = required_version.max(version_required_by_entry(entry));
        }
    }
}

fn version_required_by_entry(entry: &kvorum_api::raftpb::Entry) -> Option<MinorVersion> {
    if entry.r#type() != EntryType::EntryNormal || entry.data().is_empty() {
        return None;
    }
    let request = InternalRaftRequest::decode(entry.data()).ok()?;
    if let Some(set) = &request.cluster_version_set {
        let version: Version = set.ver.parse().ok()?;
        return Some((version.major, version.minor));
    }
    if request.downgrade_version_test.is_some() || request.downgrade_info_set.is_some() {
        return Some((3, if request.downgrade_version_test.is_some() { 6 } else { 5 }));
    }
    if request.cluster_member_attr_set.is_some() {
        return Some((3, 5));
    }
    Some((3, 4))
}
