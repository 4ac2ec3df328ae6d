//! `snapshot restore`: makes a new data directory for Kvorum from a snapshot file of Kvorum or etcd, or from the database
//! of a stopped member.
//!
//! It verifies the snapshot, builds the new directory under a temporary name, and renames it at the end, followed by the log
//! directory if that is separate. So a member cannot start on an incomplete restore. It never removes or overwrites the
//! operator's files.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::raftpb::{ConfState, Entry};
use kvorum_base::{golang, ids, urls};
use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::bootstrap::{self, ClusterState, InitialCluster};
use kvorum_disk::bolt::{BoltError, snapshot};
use kvorum_disk::database_file::{self, DatabaseFile, DatabaseFileError};
use kvorum_disk::directory::{MemberPaths, StagedMember, is_vacant};
use kvorum_disk::lmdb::{ExchangeError, LmdbOptions, import};
use kvorum_disk::wal::WalSnapshot;
use kvorum_disk::{
    FileSystem, Generation, HardState, RealFileSystem, SnapDirectory, SnapshotFile, Wal, WalMetadata, WalOptions,
    create_durable_directories,
};
use kvorum_node::bootstrap::{BOOTSTRAP_TERM, BootstrapMember, bootstrap_entries};
use kvorum_node::conf_state;
use kvorum_store::keyspace::{members, meta};
use kvorum_store::{Bucket, CommitBatch, Member, Membership, Operation, Revision, membership_v2_json};

use super::{log_info, refuse_pipe, replay, to_failure};
use crate::command::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure, Flag, Parsed};

pub(super) const DATA_DIRECTORY: Flag = Flag::text("data-dir", "new data directory to write; without it, <name>.etcd");
const WAL_DIRECTORY: Flag = Flag::text("wal-dir", "new log directory to write; without it, below --data-dir");
const INITIAL_CLUSTER: Flag =
    Flag::text("initial-cluster", "all members of the new cluster, name=peer URL, separated by commas")
        .or("default=http://localhost:2380");
const CLUSTER_TOKEN: Flag =
    Flag::text("initial-cluster-token", "name of the new cluster; the same for all its members").or("etcd-cluster");
const PEER_URLS: Flag =
    Flag::text("initial-advertise-peer-urls", "this member's peer URLs, as in --initial-cluster, separated by commas")
        .or("http://localhost:2380");
const NAME: Flag = Flag::text("name", "name of this member, as in --initial-cluster").or("default");
const SKIP_HASH: Flag =
    Flag::switch("skip-hash-check", "do not verify the checksum; needed for a file copied from a data directory");
const MAP_SIZE: Flag =
    Flag::count("initial-memory-map-size", "accepted for etcdutl's sake; has no effect").or("10737418240");
const BUMP_REVISION: Flag =
    Flag::count("bump-revision", "raise the revision by this much, above what clients have seen").or("0");
const MARK_COMPACTED: Flag = Flag::switch(
    "mark-compacted",
    "remove the history up to the new revision; needed with --bump-revision, and only then",
);

pub(super) const FLAGS: &[Flag] = &[
    DATA_DIRECTORY,
    WAL_DIRECTORY,
    INITIAL_CLUSTER,
    CLUSTER_TOKEN,
    PEER_URLS,
    NAME,
    SKIP_HASH,
    MAP_SIZE,
    BUMP_REVISION,
    MARK_COMPACTED,
];

pub(super) fn restore(parsed: &Parsed) -> Result<String, Failure> {
    let [file] = &parsed.operands[..] else {
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, "snapshot restore requires exactly one argument"));
    };
    let bump = parsed.count(&BUMP_REVISION);
    let mark_compacted = parsed.is_set(&MARK_COMPACTED);
    if (bump > 0) != mark_compacted {
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, "--mark-compacted required if --revision-bump > 0"));
    }
    let name = parsed.value(&NAME);
    let data = match parsed.value(&DATA_DIRECTORY) {
        "" => PathBuf::from(format!("{name}.etcd")),
        path => PathBuf::from(path),
    };
    let wal = Some(parsed.value(&WAL_DIRECTORY)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let initial_members = initial_members(parsed)?;
    let request = Restore {
        file: Path::new(file.os_text()),
        skip_hash: parsed.is_set(&SKIP_HASH),
        bump,
        name,
        initial_members,
        data: &data,
        wal: wal.as_deref(),
    };
    let paths = MemberPaths::new(&data, wal.as_deref());
    let fields = [
        ("path", file.to_string()),
        ("wal-dir", paths.wal.display().to_string()),
        ("data-dir", data.display().to_string()),
    ];
    request.check_targets()?;
    refuse_pipe(request.file)?;
    log_info("restoring snapshot", &fields);
    request.run()?;
    request.log_members();
    log_info("restored snapshot", &fields);
    Ok(String::new())
}

/// The members that the flags name, checked like those of a new cluster.
fn initial_members(parsed: &Parsed) -> Result<Vec<Member>, Failure> {
    let advertised = urls::parse_list(parsed.value(&PEER_URLS)).map_err(|error| to_failure(&error))?;
    let cluster = InitialCluster {
        name: parsed.value(&NAME).to_owned(),
        data_dir: PathBuf::new(),
        state: ClusterState::New,
        members: parsed.value(&INITIAL_CLUSTER).to_owned(),
        token: parsed.value(&CLUSTER_TOKEN).to_owned(),
        advertised_peer_urls: advertised,
        max_learners: 1,
        // Unused: no other member is asked.
        request_timeout: Duration::ZERO,
    };
    bootstrap::configured_members(&cluster, &SystemResolver)
        .map(|configured| configured.members)
        .map_err(|error| to_failure(&error))
}

struct Restore<'a> {
    file: &'a Path,
    skip_hash: bool,
    /// How much to add to the revision, which is then marked as compacted; 0 keeps the revision.
    bump: u64,
    name: &'a str,
    /// Sorted by id.
    initial_members: Vec<Member>,
    data: &'a Path,
    wal: Option<&'a Path>,
}

impl Restore<'_> {
    fn check_targets(&self) -> Result<(), Failure> {
        let wal = MemberPaths::new(self.data, self.wal).wal;
        let data_in_use = || format!("data-dir {:?} not empty or could not be read", self.data.display().to_string());
        let log_in_use =
            || self.wal.map_or_else(data_in_use, |wal| format!("wal-dir {:?} exists", wal.display().to_string()));
        for (path, other, message) in [(self.data, &*wal, data_in_use()), (&wal, self.data, log_in_use())] {
            let detail = match is_vacant(path, Some(other)) {
                Ok(true) => continue,
                Ok(false) => format!(
                    "A restore removes nothing. Move the contents of {} away, or name another directory.",
                    path.display()
                ),
                Err(error) => error.to_string(),
            };
            return Err(Failure { detail, ..Failure::new(EXIT_ERROR, message) });
        }
        Ok(())
    }

    /// One line for each member, with the fields that etcd logs when it adds one.
    fn log_members(&self) {
        let ids: Vec<u64> = self.initial_members.iter().map(|member| member.id).collect();
        for member in &self.initial_members {
            let fields = [
                ("cluster-id", ids::to_hex(ids::cluster_id(&ids)).into()),
                // As in etcdutl, which knows no local member here.
                ("local-member-id", "0".into()),
                ("added-peer-id", ids::to_hex(member.id).into()),
                ("added-peer-peer-urls", member.peer_urls.clone().into()),
                ("added-peer-is-learner", false.into()),
            ];
            log_info::<serde_json::Value>("added member", &fields);
        }
    }

    fn run(&self) -> Result<(), Failure> {
        let file = database_file::locate(self.file).map_err(|error| to_failure(&error))?;
        let database = self.open_snapshot(&file)?;
        let entries = replay::missing_entries(&file, &database);
        let staged = StagedMember::begin(self.data, self.wal).map_err(|error| to_failure(&error))?;
        self.build(&database, &entries, staged.paths())?;
        staged.finish().map_err(|error| to_failure(&error))
    }

    /// The first line of each error is etcdutl's.
    fn open_snapshot(&self, file: &Path) -> Result<DatabaseFile, Failure> {
        let path = file.display();
        let failed = |error| Failure::new(EXIT_ERROR, format!("open {path}: {}", golang::io_error_text(&error)));
        let length = std::fs::metadata(file).map_err(failed)?.len();
        database_file::refuse_packed(file).map_err(|error| to_failure(&error))?;
        if !self.skip_hash {
            if !snapshot::has_digest(length) {
                let detail =
                    format!("{path} is cut off, or is no backup. For the database of a member, add --skip-hash-check.");
                return Err(Failure { detail, ..to_failure("snapshot missing hash but --skip-hash-check=false") });
            }
            snapshot::verify_digest(&RealFileSystem, file).map_err(|error| match error {
                BoltError::Checksum { reason, .. } => Failure {
                    detail: format!("{path} is damaged or cut off: take another snapshot."),
                    ..to_failure(&reason)
                },
                error => to_failure(&error),
            })?;
        }
        DatabaseFile::open(file).map_err(|error| match error {
            DatabaseFileError::Invalid(_) => Failure {
                detail: "The file is no snapshot, or damaged or cut off: take another one.".to_owned(),
                ..to_failure(&error)
            },
            error => to_failure(&error),
        })
    }

    fn build(&self, database: &DatabaseFile, entries: &[Entry], paths: &MemberPaths) -> Result<(), Failure> {
        create_durable_directories(&RealFileSystem, &paths.snapshots()).map_err(|error| to_failure(&error))?;
        kvorum_disk::format::write_if_missing(&RealFileSystem, &paths.member).map_err(|error| to_failure(&error))?;
        let generation = import(database.records(), &paths.backend(), LmdbOptions::default()).map_err(|error| {
            let advice = match error {
                ExchangeError::Backend(_) => "check the free space of the data directory",
                _ => "take another snapshot",
            };
            Failure::new(EXIT_ERROR, format!("{error}. Nothing was restored: {advice}"))
        })?;
        let generation = Arc::new(generation);
        if !entries.is_empty() {
            let mut store = replay::open_store(Arc::clone(&generation) as _, entries)?;
            let changes = store.take_commit().expect("entries were applied");
            generation.commit(&changes).map_err(|error| to_failure(&error))?;
            let fields = [("entries", entries.len().to_string()), ("revision", store.revision().to_string())];
            log_info("applied the entries that were only in the member's log", &fields);
        }
        let operations = self.new_cluster_operations(&generation)?;
        generation.commit(&CommitBatch { sequence: 1, operations }).map_err(|error| to_failure(&error))?;
        drop(generation);
        self.write_log(paths)
    }

    /// The writes that turn the database into that of a new cluster: members, position in the new log, revision.
    fn new_cluster_operations(&self, generation: &Generation) -> Result<Vec<Operation>, Failure> {
        let mut operations = Vec::new();
        for bucket in [Bucket::Members, Bucket::MembersRemoved] {
            let read = generation.read(&mut |transaction| {
                transaction.scan(bucket, &[], None, &mut |key, _| {
                    operations.push(Operation::Delete { bucket, key: key.into() });
                    ControlFlow::Continue(())
                })
            });
            read.map_err(|error| to_failure(&error))?;
        }
        let mut put = |bucket, key: &[u8], value: Box<[u8]>| {
            operations.push(Operation::Put { bucket, key: key.into(), value });
        };
        for member in &self.initial_members {
            put(Bucket::Members, &members::key(member.id), members::value(member));
        }
        put(Bucket::Meta, meta::CONSISTENT_INDEX, meta::number(self.initial_members.len() as u64));
        put(Bucket::Meta, meta::TERM, meta::number(BOOTSTRAP_TERM));
        put(Bucket::Meta, meta::CONF_STATE, conf_state::to_json(&self.conf_state()).into());
        if self.bump > 0 {
            self.bump_revision(generation, &mut operations)?;
        }
        Ok(operations)
    }

    /// Like etcdutl, adds an empty revision and schedules a compaction at it.
    fn bump_revision(&self, generation: &Generation, operations: &mut Vec<Operation>) -> Result<(), Failure> {
        let latest = latest_revision(generation).map_err(|error| to_failure(&error))?;
        let bumped = i64::try_from(self.bump).ok().and_then(|bump| latest.checked_add(bump)).ok_or_else(|| {
            Failure::new(EXIT_BAD_ARGUMENTS, format!("--bump-revision {}: revisions do not reach so far", self.bump))
        })?;
        log_info(
            "bumping latest revision",
            &[("latest-revision", latest.to_string()), ("new-latest-revision", bumped.to_string())],
        );
        let value = Vec::new().into();
        operations.push(Operation::AppendRevision { revision: Revision::new(bumped, 0), tombstone: false, value });
        let (key, value) = (meta::SCHEDULED_COMPACTION.into(), meta::compaction(bumped));
        operations.push(Operation::Put { bucket: Bucket::Meta, key, value });
        log_info("marking revision compacted", &[("revision", bumped.to_string())]);
        Ok(())
    }

    fn conf_state(&self) -> ConfState {
        let voters = self.initial_members.iter().map(|member| member.id).collect();
        ConfState { voters, auto_leave: Some(false), ..ConfState::default() }
    }

    /// Writes the log of a new cluster: the committed entries that add its members, and a snapshot after them.
    fn write_log(&self, paths: &MemberPaths) -> Result<(), Failure> {
        let ids: Vec<u64> = self.initial_members.iter().map(|member| member.id).collect();
        let own = self.initial_members.iter().find(|member| member.name == self.name);
        let own = own.expect("`configured_members` rejects a name that is not in the cluster").id;
        let members: Vec<BootstrapMember> = self
            .initial_members
            .iter()
            .map(|Member { id, name, peer_urls, .. }| BootstrapMember {
                id: *id,
                name: name.clone(),
                peer_urls: peer_urls.clone(),
            })
            .collect();
        let entries = bootstrap_entries(&members);
        let (index, term) = (ids.len() as u64, BOOTSTRAP_TERM);
        let metadata = WalMetadata { node_id: own, cluster_id: ids::cluster_id(&ids) };
        let file_system: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
        let mut log = Wal::create(Arc::clone(&file_system), &paths.wal, metadata, WalOptions::default())
            .map_err(|error| to_failure(&error))?;
        let hard_state = HardState { term, vote: ids[0], commit: index };
        let written = log.append(&entries, Some(&hard_state)).and_then(|_| log.sync());
        written.map_err(|error| to_failure(&error))?;
        let members_by_id = self.initial_members.iter().map(|member| (member.id, member.clone())).collect();
        let membership = Membership { members: members_by_id, ..Membership::default() };
        let snap = SnapDirectory::open(file_system, &paths.snapshots()).map_err(|error| to_failure(&error))?;
        let conf_state = self.conf_state();
        let data = membership_v2_json(&membership).into();
        snap.save(&SnapshotFile { index, term, conf_state: conf_state.clone(), data })
            .map_err(|error| to_failure(&error))?;
        log.save_snapshot(&WalSnapshot { index, term, conf_state: Some(conf_state) })
            .map_err(|error| to_failure(&error))?;
        Ok(())
    }
}

/// The latest main revision; 0 if there is none.
fn latest_revision(generation: &Generation) -> Result<i64, kvorum_store::BackendError> {
    // A binary search, because the backend cannot look up the last key.
    let (mut low, mut high) = (0_i64, i64::MAX);
    while low < high {
        let middle = low + (high - low) / 2 + 1;
        let mut found = None;
        generation.read(&mut |transaction| {
            transaction.scan(Bucket::Key, &Revision::new(middle, 0).to_key(), None, &mut |key, _| {
                found = Revision::from_key(key).map(|(revision, _)| revision.main);
                ControlFlow::Break(())
            })
        })?;
        match found {
            Some(main) => low = main,
            None => high = middle - 1,
        }
    }
    Ok(low)
}
