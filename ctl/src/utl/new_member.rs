//! Turns a restored database into the data directory of a member of a new cluster.
//!
//! The directory is built under a temporary name and renamed at the end, followed by the log directory if that is
//! separate. If a target directory exists, the files and folders are instead moved into it one by one, the log last. A
//! member refuses a database without a log, so it cannot start on an incomplete restore. A restore never removes or
//! overwrites the operator's files.
//!
//! The data directory also gets an *origin* ([`OriginMark`]): a file that records the restored revision, and the
//! timeline if the source was an archive. The archiver uses the origin to tell the restored history from earlier ones.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_archive::OriginMark;
use kvorum_base::{ids, urls};
use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::bootstrap::{self, ClusterState, InitialCluster};
use kvorum_disk::directory::{MemberPaths, StagedMember, is_vacant};
use kvorum_disk::file::sync_name;
use kvorum_disk::format::DataFormat;
use kvorum_disk::{
    DiskError, FileSystem, Generation, Marker, MemberFiles, OpenMode, RealFileSystem, WalMetadata,
    create_durable_directories,
};
use kvorum_replica::restore::{NewCluster, Revisions};
use kvorum_store::keyspace::meta;
use kvorum_store::{Bucket, Member, Operation, Revision};

use super::{log_info, to_failure};
use crate::command::{EXIT_ERROR, Failure, Flag, Parsed};

pub(super) const DATA_DIRECTORY: Flag = Flag::text("data-dir", "new data directory to write; without it, <name>.etcd");
pub(super) const WAL_DIRECTORY: Flag =
    Flag::text("wal-dir", "new log directory to write; without it, below --data-dir");
pub(super) const INITIAL_CLUSTER: Flag =
    Flag::text("initial-cluster", "all members of the new cluster, name=peer URL, separated by commas")
        .or("default=http://localhost:2380");
pub(super) const CLUSTER_TOKEN: Flag =
    Flag::text("initial-cluster-token", "name of the new cluster; the same for all its members").or("etcd-cluster");
pub(super) const PEER_URLS: Flag =
    Flag::text("initial-advertise-peer-urls", "this member's peer URLs, as in --initial-cluster, separated by commas")
        .or("http://localhost:2380");
pub(super) const NAME: Flag = Flag::text("name", "name of this member, as in --initial-cluster").or("default");

/// The member that a restore creates, as the flags describe it.
pub(super) struct NewMember {
    name: String,
    /// The members of `--initial-cluster`, this member included, sorted by id.
    initial_members: Vec<Member>,
    pub(super) cluster_id: u64,
    pub(super) data: PathBuf,
    wal: Option<PathBuf>,
}

impl NewMember {
    /// Reads the member from the flags, and derives the member ids and the cluster id. Fails if the flags are invalid,
    /// or if the data directory or the log directory is not empty.
    pub(super) fn read(parsed: &Parsed) -> Result<Self, Failure> {
        let name = parsed.value(&NAME).to_owned();
        let data = match parsed.value(&DATA_DIRECTORY) {
            "" => PathBuf::from(format!("{name}.etcd")),
            path => PathBuf::from(path),
        };
        let wal = Some(parsed.value(&WAL_DIRECTORY)).filter(|path| !path.is_empty()).map(PathBuf::from);
        let initial_members = initial_members(parsed)?;
        let ids: Vec<u64> = initial_members.iter().map(|member| member.id.0).collect();
        let member = Self { name, initial_members, cluster_id: ids::cluster_id(&ids), data, wal };
        member.check_targets()?;
        Ok(member)
    }

    pub(super) fn paths(&self) -> MemberPaths {
        MemberPaths::new(&self.data, self.wal.as_deref())
    }

    /// Creates the member's directories under temporary names, ready for the database to be imported.
    pub(super) fn stage(&self) -> Result<StagedMember, Failure> {
        let staged = StagedMember::begin(&self.data, self.wal.as_deref()).map_err(|error| to_failure(&error))?;
        let paths = staged.paths();
        create_durable_directories(&RealFileSystem, &paths.snapshots()).map_err(|error| to_failure(&error))?;
        kvorum_disk::format::record(&RealFileSystem, &paths.member, DataFormat::Checksums)
            .map_err(|error| to_failure(&error))?;
        Ok(staged)
    }

    /// Completes the temporary directories around the imported database `generation`: puts the new cluster's members
    /// into the database, and writes `origin`, `revisions`, the log and the snapshot file. Everything is durable
    /// afterwards.
    pub(super) fn complete(
        &self,
        generation: Generation,
        paths: &MemberPaths,
        origin: OriginMark,
        revisions: Revisions,
    ) -> Result<(), Failure> {
        let cluster = NewCluster { founders: &self.initial_members };
        cluster.rewrite_database(&generation).map_err(|error| to_failure(&error))?;
        generation.repeat_commit().map_err(|error| to_failure(&error))?;
        let database = generation.path();
        drop(generation);
        let synced = RealFileSystem.open(&database, OpenMode::ReadWrite).and_then(|file| file.sync_all());
        synced.map_err(|cause| to_failure(&DiskError::new("sync", &database, cause)))?;
        sync_name(&RealFileSystem, &database).map_err(|error| to_failure(&error))?;

        let files = MemberFiles::real(paths.clone());
        revisions.write(&files).map_err(|error| to_failure(&error))?;
        if matches!(origin, OriginMark::Restored { timeline: Some(_), .. }) {
            files.write(Marker::Archived, &[]).map_err(|error| to_failure(&error))?;
        }
        origin.write(&paths.member).map_err(|error| to_failure(&error))?;

        let owner = WalMetadata { node_id: self.own_id(), cluster_id: self.cluster_id };
        cluster.write_log(Arc::new(RealFileSystem), paths, owner).map_err(|error| to_failure(&error))
    }

    fn check_targets(&self) -> Result<(), Failure> {
        let wal = self.paths().wal;
        let data_in_use = || format!("data-dir {:?} not empty or could not be read", self.data.display().to_string());
        let log_in_use = || {
            self.wal.as_ref().map_or_else(data_in_use, |wal| format!("wal-dir {:?} exists", wal.display().to_string()))
        };
        for (path, other, message) in [(&*self.data, &*wal, data_in_use()), (&wal, &self.data, log_in_use())] {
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

    /// Logs one line for each member of the new cluster, with the fields that etcd logs when it adds one.
    pub(super) fn log_members(&self) {
        for member in &self.initial_members {
            let fields = [
                ("cluster-id", ids::to_hex(self.cluster_id).into()),
                // etcdutl also logs 0 as the local member's id.
                ("local-member-id", "0".into()),
                ("added-peer-id", ids::to_hex(member.id).into()),
                ("added-peer-peer-urls", member.peer_urls.clone().into()),
                ("added-peer-is-learner", false.into()),
            ];
            log_info::<serde_json::Value>("added member", &fields);
        }
    }

    fn own_id(&self) -> MemberId {
        let own = self.initial_members.iter().find(|member| member.name == self.name);
        own.expect("`configured_members` rejects a name that is not in the cluster").id
    }
}

/// Adds the value of `--bump-revision` to `revision`. Fails if the sum overflows.
pub(super) fn add_to_revision(revision: i64, bump: u64) -> Result<i64, Failure> {
    let sum = i64::try_from(bump).ok().and_then(|bump| revision.checked_add(bump));
    sum.ok_or_else(|| Failure::usage(format!("--bump-revision {bump}: revisions do not reach so far")))
}

/// The database writes that raise the revision to `main`. As in etcdutl, they add an empty record at that revision and
/// schedule a compaction at it.
pub(super) fn raise_revision(main: i64) -> Vec<Operation> {
    vec![
        Operation::AppendRevision { revision: Revision::new(main, 0), tombstone: false, value: Vec::new().into() },
        Operation::Put { bucket: Bucket::Meta, key: meta::SCHEDULED_COMPACTION.into(), value: meta::compaction(main) },
    ]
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
        // The timeout is unused, because a restore contacts no other member.
        request_timeout: Duration::ZERO,
    };
    bootstrap::configured_members(&cluster, &SystemResolver)
        .map(|configured| configured.members)
        .map_err(|error| to_failure(&error))
}
