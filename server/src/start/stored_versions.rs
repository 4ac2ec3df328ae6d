//! Checks whether this release may open data that another release wrote.

use std::path::{Path, PathBuf};

use kvorum_cluster::bootstrap;
use kvorum_cluster::versions::{self, NewerCluster};
use kvorum_config::Config;
use kvorum_node::restart::read_position;
use kvorum_start::reading::Fault;
use kvorum_store::backend::Bucket;
use kvorum_store::keyspace::cluster::CLUSTER_VERSION;
use kvorum_store::keyspace::meta;
use kvorum_store::version::CLUSTER_VERSION_MAX;
use kvorum_store::{Backend, BackendError, Restored, Version};

const DOWNGRADE_FIRST: &str = "Start the newer release on it, and downgrade the cluster first";

/// Why this release must not open a database.
#[derive(Debug, thiserror::Error)]
pub enum StoredVersionError {
    #[error(transparent)]
    Unreadable(#[from] BackendError),
    #[error("{error}: {path} was written by a newer cluster. {DOWNGRADE_FIRST}")]
    Cluster { path: PathBuf, error: NewerCluster },
    #[error(
        "the storage version of {path} is {version}, newer than {CLUSTER_VERSION_MAX}, the newest that this release \
         supports. {DOWNGRADE_FIRST}"
    )]
    Storage { path: PathBuf, version: Version },
}

/// Checks that the data directory has a format that this release knows.
pub fn check_format(config: &Config) -> Result<(), Fault> {
    let member = config.member_dir();
    kvorum_disk::directory::check_format(&member).map_err(|error| {
        if kvorum_disk::format::is_known_by_file(&member) {
            Fault::Database(error.to_string())
        } else if error.is_damage() {
            Fault::Loss(error.to_string())
        } else {
            Fault::refusal(error)
        }
    })
}

/// Checks the cluster in a database, as etcd does: it must not have a newer version than this member, or more learners
/// than allowed. Returns the database's position in the log, and its members.
pub fn check_database(config: &Config, database: &dyn Backend, path: &Path) -> Result<Restored, Fault> {
    check_stored_versions(database, path).map_err(Fault::refusal)?;
    let restored = read_position(database).map_err(Fault::refusal)?;

    let learners = bootstrap::count_learners(restored.membership.members.values());
    bootstrap::check_learners(learners, config.cluster.max_learners)
        .map_err(|error| Fault::Refusal(format!("{error}: set --max-learners to {learners}")))?;
    let version = restored.membership.cluster_version.as_ref().and_then(|text| text.parse::<Version>().ok());
    versions::check_cluster_version(version.as_ref()).map_err(Fault::refusal)?;
    Ok(restored)
}

/// Checks that the database was written by this release or an older one, before anything in it is changed. Errors
/// mention `path`.
pub fn check_stored_versions(database: &dyn Backend, path: &Path) -> Result<(), StoredVersionError> {
    let mut storage = None;
    let mut cluster = None;
    let version = |value: &[u8]| std::str::from_utf8(value).ok().and_then(|text| text.parse::<Version>().ok());
    database.read(&mut |transaction| {
        transaction.fetch(Bucket::Meta, meta::STORAGE_VERSION, &mut |value| storage = version(value))?;
        transaction.fetch(Bucket::Cluster, CLUSTER_VERSION, &mut |value| cluster = version(value))?;
        Ok(())
    })?;

    versions::check_cluster_version(cluster.as_ref())
        .map_err(|error| StoredVersionError::Cluster { path: path.to_owned(), error })?;
    match storage {
        Some(version) if version.cluster() > CLUSTER_VERSION_MAX => {
            Err(StoredVersionError::Storage { path: path.to_owned(), version })
        }
        _ => Ok(()),
    }
}
