//! Reads the data directory for `kvorum --check`, as a start or the conversion of etcd's data would, but without the
//! directory's lock.
//!
//! A running etcd reuses pages and appends to its log meanwhile. So a failed read is retried, and counts as damage only
//! if no process is writing the database.

use std::convert::Infallible;
use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_api::kvorumpb::RoleAtRisk;
use kvorum_base::units;
use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::bootstrap::BootstrapPlan;
use kvorum_cluster::verdict::{self, Disk, Evidence, Verdict};
use kvorum_cluster::{bootstrap, versions};
use kvorum_disk::bolt::{BoltError, BoltFile};
use kvorum_disk::directory::{self, DirectoryContents, DirectoryError, MemberPaths};
use kvorum_disk::{ExchangeError, LmdbBackend, MemberFiles, REPLACE, RealFileSystem, ReopenError, WalOpenError};
use kvorum_start::Settings;
use kvorum_start::log::{JudgedLog, UnusableLog};
use kvorum_start::machine::evidence_of_plan;
use kvorum_start::reading::check_data_loss;
use kvorum_store::backend::Bucket;
use kvorum_store::keyspace::{alarm, cluster, members};
use kvorum_store::{Member, Version};

use super::resources::{Sizes, Stored};
use super::{Findings, Severity, check_writable, roles};
use crate::start::decision::settings_of;
use crate::start::take_over::check_store;
use crate::start::warnings::{self, Warning};
use crate::start::{StartError, etcd_data, folders, inquiry, is_first_start, stored_data};
use kvorum_config::{ClusterState, Config};

/// How many times a read of etcd's files is tried. A running etcd may change them during a read.
const READ_ATTEMPTS: usize = 5;

/// What the buckets for the cluster, its members, alarms and roles hold in a database of etcd.
#[derive(Default)]
struct Facts {
    cluster_version: Option<Version>,
    members: Vec<Member>,
    alarms: Vec<&'static str>,
    roles_at_risk: Vec<RoleAtRisk>,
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

/// Checks the data directory. Returns `None` unless its database was read.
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
        // Stop here: the later checks would report files without permission as damaged.
        findings.refuse(reason);
        return None;
    }

    if let Err(error) = kvorum_disk::directory::check_format(&places.member) {
        findings.refuse(error);
        return None;
    }
    if let Err(note) = check_data_loss(&MemberFiles::real(places.clone()), &settings_of(config)) {
        findings.refuse(note);
    }

    match directory::find(&places) {
        Ok(DirectoryContents::Etcd) => check_etcd(config, &places, findings),
        Ok(DirectoryContents::Nothing | DirectoryContents::TakenOver) => {
            check_own(config, &places, findings).map_err(|reason| findings.refuse(reason)).ok()?
        }
        Err(error) => {
            findings.refuse(error);
            None
        }
    }
}

/// Checks a data directory that is Kvorum's or empty, as a start does, but without locking the log.
fn check_own(config: &Config, places: &MemberPaths, findings: &mut Findings<'_>) -> Result<Option<Stored>, StartError> {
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
        return Ok(None);
    }

    let backend = LmdbBackend::examine(&places.backend(), &mut |_| {}).map_err(StartError::of)?;
    if let Some(live) = &backend.live {
        [&live.file, &live.lock_file].into_iter().try_for_each(|file| check_writable(file)).map_err(StartError::of)?;
    }
    let files = MemberFiles::real(places.clone());
    let read_log = |applied| kvorum_disk::inspect(&files, applied);
    let Some(log) = stored_data::judge_own(config, &settings_of(config), &backend, read_log)? else {
        findings.warn(match config.cluster.initial_cluster_state {
            ClusterState::Existing => format!("{data_dir} holds no data: the member would join as a new one"),
            ClusterState::New => format!("{data_dir} holds no data: the member would start with an empty store"),
        });
        check_first_start(config, findings);
        return Ok(None);
    };
    let members = log.data.members.len();
    let mut stored = None;
    match backend.read_only().map_err(StartError::of)? {
        Some(database) => {
            let index_bytes = check_store(config, &database).map_err(StartError::of)?.index_bytes();
            stored = Some(Stored::Kvorum { index_bytes });
        }
        None => {
            findings.warn(format!("{} holds a log, but {data_dir} no database: check --data-dir", places.wal.display()))
        }
    }

    report(config, &log, findings);
    if backend.live.is_some() {
        findings.confirm(format!("{data_dir} holds data of Kvorum (members: {members})"));
    }
    Ok(stored)
}

/// Reports if data in the archive would keep this member from founding a cluster. Only an archive in a folder is read.
/// Errors in `--initial-cluster` are ignored here, because `settings` reports them.
fn check_first_start(config: &Config, findings: &mut Findings<'_>) {
    let cluster = config.initial_cluster();
    let plan = bootstrap::plan_new_cluster(&cluster, &SystemResolver).ok();
    let Some(plan) = plan.filter(|_| cluster.state == ClusterState::New) else { return };
    // The check asks no founder, so the verdict must not wait for one.
    let settings = Settings { waits_for_founders: false, ..settings_of(config) };
    let mut evidence = evidence_of_plan(&settings, &plan);
    let is_alone = matches!(&plan, BootstrapPlan::New { members, .. } if members.len() == 1);
    evidence.archived = inquiry::data_in_archive_folder(config);

    let verdict = verdict::decide(&evidence);
    match verdict {
        Verdict::StayOut(_) if is_alone => findings.refuse(verdict.explain(&evidence)),
        // Only a warning: the other founders may already run, and the data in the archive may be theirs.
        Verdict::StayOut(_) => findings.warn(verdict.explain(&evidence)),
        _ => {}
    }
}

/// Reports the warnings that a start would log, and whether the files alone would make it refuse to start.
fn report(config: &Config, log: &JudgedLog, findings: &mut Findings<'_>) {
    for warning in warnings::of(config, log) {
        // A removed member would start and then stop again, so `--check` counts that as a refusal.
        findings.add(if matches!(warning, Warning::Removed) { Severity::Refused } else { Severity::Warning }, warning);
    }

    // A start may have to listen for other members before it decides. Assume that none would connect; a refusal that
    // depends on this assumption is only a warning.
    let mut evidence = Evidence::of_files(config.verdict_flags(), Disk::Data(log.data.clone()));
    let is_certain = !matches!(verdict::decide(&evidence), Verdict::Wait(_));
    evidence.peer_port.listened = Duration::MAX;
    match verdict::decide(&evidence) {
        Verdict::Serve => {}
        verdict if is_certain => findings.refuse(verdict.explain(&evidence)),
        verdict => findings.warn(format!("unless a start finds otherwise, {}", verdict.explain(&evidence))),
    }
}

/// The absolute form of `path`, for findings: a relative path depends on the directory in which the check runs.
fn shown(path: &Path) -> String {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string()
}

/// Checks whether a start could convert this data directory of etcd.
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
    let learners = bootstrap::count_learners(&facts.members);
    if let Err(error) = bootstrap::check_learners(learners, config.cluster.max_learners) {
        findings.refuse(format!("{error}: set --max-learners to {learners}"));
    }
    for alarm in &facts.alarms {
        findings.warn(format!("the alarm {alarm} is active; resolve it before the migration"));
    }
    roles::report(facts.roles_at_risk, facts.members.len(), findings);

    if let Some((release, log)) = examined {
        report(config, &log, findings);
        let size = units::size(sizes.map_or(0, |sizes| sizes.file_bytes));
        let members = facts.members.len();
        findings.confirm(format!("{} was written by etcd {release} ({size}, members: {members})", path.display()));
    }
    Some(Stored::Etcd { members: facts.members.len(), sizes })
}

/// Reads the database of an etcd that may be running.
struct Reading<'a, 'b> {
    path: &'a Path,
    findings: &'a mut Findings<'b>,
}

impl Reading<'_, '_> {
    /// Calls `read` until it succeeds, at most `READ_ATTEMPTS` times. If all attempts fail, adds a finding and returns
    /// `None`.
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

/// Calls `visit` for each record of a bucket. A missing bucket counts as empty.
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
    each_record(file, Bucket::AuthRoles, |key, value| {
        roles::judge(key, value).map(|role| facts.roles_at_risk.extend(role))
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

/// The release of etcd that wrote the data, and the checked log; or the reason why a start would not convert the data.
type Examined = Result<(&'static str, JudgedLog), StartError>;

/// Checks etcd's database and log as the conversion would. The outer error is a failed read, which may succeed when
/// retried; the inner error is a refusal.
fn examine(config: &Config, places: &MemberPaths) -> Result<Examined, ReadError> {
    let source = match directory::examine(places, &etcd_data::check_entry, 1) {
        Ok(source) => source,
        // Unwrap the cause: `DirectoryError` adds advice for damaged files, but etcd may only be writing them.
        Err(DirectoryError::Database(error)) => return Err(error.into()),
        Err(DirectoryError::Log(error)) => return Err(ReadError::Log(error)),
        Err(refusal) => return Ok(Err(StartError::of(refusal))),
    };

    match etcd_data::check_log(config, &settings_of(config), &source.database) {
        Ok(log) => Ok(Ok((source.release, log))),
        Err(UnusableLog::Database(error)) => Err(ReadError::Position(error)),
        Err(UnusableLog::Log(ReopenError::Wal(error))) => Err(ReadError::Log(error)),
        Err(refusal) => Ok(Err(StartError::of(refusal))),
    }
}
