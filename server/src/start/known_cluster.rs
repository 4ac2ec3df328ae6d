//! The file `cluster-exists`, which a member with an empty disk writes when it learns that its cluster is running.
//!
//! The flags of a founder always say "found a cluster". Without this note, a founder that restarts while it waits for
//! the cluster's data could found the cluster again, together with a member that has lost its disk.

use std::path::PathBuf;

use kvorum_config::{ClusterState, Config};
use kvorum_disk::directory::KNOWN_CLUSTER_FILE;
use kvorum_disk::{RealFileSystem, create_durable_directories, note};

use crate::start::StartError;

pub fn is_noted(config: &Config) -> bool {
    path(config).exists()
}

/// Durably saves the note, unless the member's flags never let it found a cluster.
pub fn save(config: &Config) -> Result<(), StartError> {
    if config.cluster.initial_cluster_state == ClusterState::Existing || is_noted(config) {
        return Ok(());
    }
    create_durable_directories(&RealFileSystem, &config.files.data_dir)
        .and_then(|()| note::write(&RealFileSystem, &path(config), &[]))
        .map_err(|error| StartError::new("data directory", error))
}

pub fn forget(config: &Config) -> Result<(), StartError> {
    note::remove(&RealFileSystem, &path(config)).map_err(StartError::of)
}

fn path(config: &Config) -> PathBuf {
    config.files.data_dir.join(KNOWN_CLUSTER_FILE)
}
