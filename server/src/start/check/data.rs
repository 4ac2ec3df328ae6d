//! Reads the data directory as a start or a take-over would, without its lock. A running etcd reuses pages and appends to its log
//! meanwhile, so what cannot be read is tried again, and counts as damaged only if nobody writes.

use std::convert::Infallible;
use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};

use kvorum_base::units;
use kvorum_cluster::{bootstrap, versions};
use kvorum_disk::bolt::{BoltError, BoltFile};
use kvorum_disk::directory::{self, DirectoryContents, DirectoryError, MemberPaths};
use kvorum_disk::lmdb::LiveDatabase;
use kvorum_disk::{ExchangeError, Generation, LmdbBackend, REPLACE, RealFileSystem, ReopenError, WalOpenError};
use kvorum_node::restart;
use kvorum_store::backend::Bucket;
use kvorum_store::keyspace::{alarm, cluster, members};
use kvorum_store::{Backend, Member, Version};

use super::resources::Sizes;
use super::{Findings, Verdict, check_writable};
use crate::member::data_loss;
use crate::start::folders;
use crate::start::stored_log::{self, Refusal, Warning};
use crate::start::stored_versions::check_stored_versions;
use crate::start::take_over::{check_entry, check_store};
use crate::start::{StartError, is_first_start, recovery};
use kvorum_config::{ClusterState, Config};

/// How often files are read that etcd is changing.
const READ_ATTEMPTS: usize = 5;

/// What the other checks need to know about etcd's data.
pub(super) struct Stored {
    pub members: usize,
    pub sizes: Option<Sizes>,
}

/// What the small buckets of a database say.
#[derive(Default)]
struct Facts {
    cluster_version: Option<Version>,
    members: Vec<Member>,
    alarms: Vec<&'static str>,
}

/// Why etcd's files could not be read. The cause may be that etcd is writing them.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    File(#[from] BoltError),
    #[error(transparent)]
    Database(#[from] ExchangeError),
    #[error("{path}: bucket {}: {reason}", .bucket.name())]
    Record { path: PathBuf, bucket: Bucket, reason: String },
    #[error(transparent)]
    Position(kvorum_store::OpenError),
    #[error("write-ahead log: {0}")]
    Log(WalOpenError),
}

pub(super) fn check(config: &Config, findings: &mut Findings<'_>) -> Option<Stored> {
    let places = config.member_paths();
    let data_dir = &config.files.data_dir;
    if data_dir.exists() && !data_dir.is_dir() {
        findings.refuse(format!("{} is no directory", data_dir.display()));
        return None;
    }
    let log_files = std::fs::read_dir(&places.wal).into_iter().flatten().flatten().map(|file| file.path());
    let log_files = log_files.filter(|path| path.extension().is_some_and(|extension| extension == "wal"));
    let mut paths = [places.member.clone(), places.snapshots(), places.wal.clone()].into_iter().chain(log_files);
    if let Err(reason) = paths.try_for_each(|path| check_writable(&path)) {
        // What cannot be read would look damaged.
        findings.refuse(reason);
        return None;
    }
    if let Err(error) = kvorum_disk::directory::check_format(&places.member) {
        findings.refuse(error);
        return None;
    }
    if let Ok(Some(note)) = data_loss::read_note(&RealFileSystem, &places.member)
        && !config.cluster.force_new_cluster
    {
        findings.refuse(note);
    }
    match directory::find(&places) {
        Ok(DirectoryContents::Etcd) => check_etcd(config, &places, findings),
        Ok(DirectoryContents::Nothing | DirectoryContents::TakenOver) => {
            if let Err(reason) = check_own(config, &places, findings) {
                findings.refuse(reason);
            }
            None
        }
        Err(error) => {
            findings.refuse(error);
            None
        }
    }
}

/// The steps of [`crate::start::recovery::open`] that can refuse data of Kvorum, on files that are only read.
fn check_own(config: &Config, places: &MemberPaths, findings: &mut Findings<'_>) -> Result<(), StartError> {
    let data_dir = shown(&config.files.data_dir);
    for warning in folders::misplaced_logs(config) {
        findings.warn(warning);
    }
    if LmdbBackend::is_in_use(&places.backend()) {
        if is_first_start(config)? {
            let log = places.wal.display();
            let text =
                format!("there is no write-ahead log in {log} for the database: name its directory with --wal-dir");
            return Err(StartError::of(text));
        }
        findings.confirm(format!("{data_dir} holds data of Kvorum, which were not read because a member runs on them"));
        return Ok(());
    }
    let live = LmdbBackend::find_live(&places.backend()).map_err(StartError::of)?;
    let database = live.as_ref().map(|live| open_own(config, live)).transpose()?;
    let database = database.as_ref().map(|database| database as &dyn Backend);
    let restored = database.map(restart::read_position).transpose().map_err(StartError::of)?.unwrap_or_default();
    recovery::check_membership(&restored.membership, config)?;
    if is_first_start(config)? {
        folders::check_room_for_first_start(config)?;
        recovery::check_without_log(&restored, config)?;
        findings.warn(match config.cluster.initial_cluster_state {
            ClusterState::Existing => format!("{data_dir} holds no data: the member would join as a new one"),
            ClusterState::New => format!("{data_dir} holds no data: the member would start with an empty store"),
        });
        return Ok(());
    }
    let is_received = live.as_ref().is_some_and(|live| live.is_received);
    if live.is_none() {
        findings.warn(format!("{} holds a log, but {data_dir} no database: check --data-dir", places.wal.display()));
    }
    report(stored_log::foresee(config, database, is_received).map_err(StartError::of)?, findings);
    if live.is_some() {
        findings.confirm(format!("{data_dir} holds data of Kvorum (members: {})", restored.membership.members.len()));
    }
    Ok(())
}

/// A removed member starts, but only to stop again.
fn report(warnings: Vec<Warning>, findings: &mut Findings<'_>) {
    for warning in warnings {
        findings.add(if matches!(warning, Warning::Removed) { Verdict::Refused } else { Verdict::Warning }, warning);
    }
}

fn open_own(config: &Config, live: &LiveDatabase) -> Result<Generation, StartError> {
    [&live.file, &live.lock_file].into_iter().try_for_each(|file| check_writable(file)).map_err(StartError::of)?;
    let database = Generation::open_read_only(&live.file);
    let database = database.map_err(|error| StartError::of(format_args!("{error}. {REPLACE}")))?;
    check_stored_versions(&database, &live.file).map_err(StartError::of)?;
    check_store(config, &database).map_err(StartError::of)?;
    Ok(database)
}

/// A relative path depends on where the check runs.
fn shown(path: &Path) -> String {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string()
}

fn check_etcd(config: &Config, places: &MemberPaths, findings: &mut Findings<'_>) -> Option<Stored> {
    let path = places.database();
    let mut reading = Reading { path: &path, findings };
    let facts = reading.repeat(|| read_facts(&open(&path)?))?;
    let sizes = reading.repeat(|| measure(&open(&path)?));
    let sizes = sizes.or_else(|| open(&path).ok().map(|file| Sizes::of_unread_file(file.size_bytes())));
    let examined = reading.repeat(|| examine(config, places));
    let examined = examined.and_then(|examined| examined.map_err(|reason| findings.refuse(reason)).ok());
    if let Err(reason) = versions::check_cluster_version(facts.cluster_version.as_ref()) {
        findings.refuse(format!("{}: {reason}: downgrade the cluster first", path.display()));
    }
    let learners = facts.members.iter().filter(|member| member.is_learner).count();
    if let Err(error) = bootstrap::check_learners(learners, config.cluster.max_learners) {
        findings.refuse(format!("{error}: set --max-learners to {learners}"));
    }
    for alarm in &facts.alarms {
        findings.warn(format!("the alarm {alarm} is active; resolve it before the migration"));
    }
    if let Some((release, warnings)) = examined {
        report(warnings, findings);
        let size = units::size(sizes.map_or(0, |sizes| sizes.file_bytes));
        let members = facts.members.len();
        findings.confirm(format!("{} was written by etcd {release} ({size}, members: {members})", path.display()));
    }
    Some(Stored { members: facts.members.len(), sizes })
}

struct Reading<'a, 'b> {
    path: &'a Path,
    findings: &'a mut Findings<'b>,
}

impl Reading<'_, '_> {
    /// `None`, with a finding, if no attempt succeeds.
    fn repeat<T>(&mut self, read: impl Fn() -> Result<T, ReadError>) -> Option<T> {
        let modified = || std::fs::metadata(self.path).and_then(|metadata| metadata.modified()).ok();
        let before = modified();
        let mut result = read();
        for _ in 1..READ_ATTEMPTS {
            result = result.or_else(|_| read());
        }
        let file = File::open(self.path);
        let is_in_use = modified() != before || file.as_ref().is_ok_and(|file| directory::lock_holder(file).is_some());
        let report = |reason| match file {
            Err(_) => self.findings.refuse(format!("{reason}. Run the check as the user of the member")),
            Ok(_) if is_in_use => {
                self.findings.warn(format!("not everything could be read while etcd writes; check again: {reason}"));
            }
            Ok(_) => self.findings.refuse(format!("{reason}. {REPLACE}")),
        };
        result.map_err(report).ok()
    }
}

fn open(path: &Path) -> Result<BoltFile, ReadError> {
    Ok(BoltFile::open(&RealFileSystem, path)?)
}

/// Visits the records of a bucket; a missing one has none.
fn each_record<E: Display>(
    file: &BoltFile,
    bucket: Bucket,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
) -> Result<(), ReadError> {
    let Some(found) = file.bucket(bucket.name().as_bytes())? else { return Ok(()) };
    let mut cursor = file.cursor(&found);
    while cursor.advance()? {
        if let Some(entry) = cursor.entry()? {
            let invalid =
                |error: E| ReadError::Record { path: file.path().to_owned(), bucket, reason: error.to_string() };
            visit(entry.key, entry.value).map_err(invalid)?;
        }
    }
    Ok(())
}

fn read_facts(file: &BoltFile) -> Result<Facts, ReadError> {
    let mut facts = Facts::default();
    each_record(file, Bucket::Cluster, |key, value| {
        if key == cluster::CLUSTER_VERSION {
            facts.cluster_version = String::from_utf8_lossy(value).parse().ok();
        }
        Ok::<(), Infallible>(())
    })?;
    each_record(file, Bucket::Members, |_, value| {
        members::parse_value(value).map(|member| facts.members.push(member))
    })?;
    each_record(file, Bucket::Alarm, |key, _| {
        alarm::parse(key).map(|alarm| facts.alarms.push(alarm.alarm().as_str_name()))
    })?;
    Ok(facts)
}

fn measure(file: &BoltFile) -> Result<Sizes, ReadError> {
    let mut sizes = Sizes::of_empty_file(file.size_bytes());
    for bucket in Bucket::ALL {
        each_record(file, bucket, |key, value| sizes.add(bucket, key, value))?;
    }
    Ok(sizes)
}

/// The release of etcd that wrote the data and the warnings of a start, or why a take-over would refuse them.
type Examined = Result<(&'static str, Vec<Warning>), StartError>;

/// The error may be temporary.
fn examine(config: &Config, places: &MemberPaths) -> Result<Examined, ReadError> {
    let source = match directory::examine(places, &check_entry, 1) {
        Ok(source) => source,
        // Without the advice for damage, which this may not be.
        Err(DirectoryError::Database(error)) => return Err(error.into()),
        Err(DirectoryError::Log(error)) => return Err(ReadError::Log(error)),
        Err(refusal) => return Ok(Err(StartError::of(refusal))),
    };
    match stored_log::foresee(config, Some(&source.database), false) {
        Ok(warnings) => Ok(Ok((source.release, warnings))),
        Err(Refusal::Database(error)) => Err(ReadError::Position(error)),
        Err(Refusal::Log(ReopenError::Wal(error))) => Err(ReadError::Log(error)),
        Err(refusal) => Ok(Err(StartError::of(refusal))),
    }
}
