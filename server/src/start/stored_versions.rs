//! Checks whether this release may open data that another release wrote.

use std::path::Path;

use kvorum_cluster::versions;
use kvorum_config::Config;
use kvorum_store::backend::Bucket;
use kvorum_store::keyspace::cluster::CLUSTER_VERSION;
use kvorum_store::keyspace::meta;
use kvorum_store::version::CLUSTER_VERSION_MAX;
use kvorum_store::{Backend, Version};

use crate::start::StartError;

/// Checks that the data directory has a format that this release knows.
pub fn check_format(config: &Config) -> Result<(), StartError> {
    kvorum_disk::directory::check_format(&config.member_dir()).map_err(|error| StartError(error.to_string()))
}

/// Checks that the database was written by this release or an older one, before anything in it is changed. Errors
/// mention `path`.
pub fn check_stored_versions(database: &dyn Backend, path: &Path) -> Result<(), String> {
    let (mut storage, mut cluster) = (None, None);
    let version = |value: &[u8]| std::str::from_utf8(value).ok().and_then(|text| text.parse::<Version>().ok());
    let read = database.read(&mut |transaction| {
        transaction.fetch(Bucket::Meta, meta::STORAGE_VERSION, &mut |value| storage = version(value))?;
        transaction.fetch(Bucket::Cluster, CLUSTER_VERSION, &mut |value| cluster = version(value))?;
        Ok(())
    });
    read.map_err(|error| error.to_string())?;
    let path = path.display();
    versions::check_cluster_version(cluster.as_ref()).map_err(|reason| {
        format!(
            "{reason}: {path} was written by a newer cluster. Start the newer release on it, and downgrade the cluster first"
        )
    })?;
    match storage {
        Some(storage) if storage.cluster() > CLUSTER_VERSION_MAX => Err(format!(
            "the storage version of {path} is {storage}, newer than {CLUSTER_VERSION_MAX}, the newest that this release \
             supports. Start the newer release on it, and downgrade the cluster first"
        )),
        _ => Ok(()),
    }
}
