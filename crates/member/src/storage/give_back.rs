//! Converts the data directory back to etcd's format when the member stops during a downgrade of the cluster. The
//! target version of etcd can then start on it with the same flags. `kvorum_disk` does the work; this module decides
//! and logs.

use std::time::{Duration, Instant};

use kvorum_disk::directory::{self, GiveBack, MemberPaths};
use kvorum_disk::{LmdbBackend, RealFileSystem};
use kvorum_store::version::{CLUSTER_VERSION_MAX, FIRST_STORAGE_VERSION};
use kvorum_store::{Membership, Version};

use crate::process::service_manager;

/// Time between two log lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The state of a downgrade, which decides whether a stop converts the data directory for etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Downgrade {
    /// There is no downgrade.
    None,
    /// There is no downgrade, but the cluster still has this older version, as halfway through a migration. A stop
    /// converts nothing, because most stops are restarts.
    Unneeded { version: Version },
    /// The cluster is being downgraded to this version, but still has a newer one, so etcd would refuse the data.
    Pending { target: String },
    /// The cluster version has been lowered to `target`, so members can be replaced by etcd of that version.
    Ready { target: Version },
}

impl Downgrade {
    pub fn of(membership: &Membership) -> Self {
        let downgrade = &membership.downgrade;
        let cluster = membership.cluster_version.as_deref().and_then(|text| text.parse::<Version>().ok());
        if !downgrade.enabled {
            let older = cluster.filter(|cluster| (FIRST_STORAGE_VERSION..CLUSTER_VERSION_MAX).contains(cluster));
            return older.map_or(Self::None, |version| Self::Unneeded { version });
        }
        match downgrade.target_version.parse::<Version>() {
            Ok(target) if cluster.is_some_and(|cluster| cluster.cluster() == target.cluster()) => {
                Self::Ready { target }
            }
            _ => Self::Pending { target: downgrade.target_version.clone() },
        }
    }
}

/// Converts the data directory of a stopped member for etcd. If the conversion fails, the directory remains Kvorum's.
///
/// The caller holds the directory's lock, and ensures that nothing writes to the backend any more, and that the log has
/// a snapshot at the backend's position.
pub fn give_back(backend: &LmdbBackend, places: &MemberPaths, target: &Version) {
    let began = Instant::now();
    let mut last_report = Instant::now();
    let etcd_version = target.major_minor_text();
    tracing::info!(
        etcd_version,
        path = %places.member.display(),
        "the cluster is being downgraded: converting the data directory for etcd; starting Kvorum on it also remains \
         possible"
    );

    service_manager::extend_timeout();
    let mut progress = |percent| {
        if last_report.elapsed() >= PROGRESS_INTERVAL {
            last_report = Instant::now();
            service_manager::extend_timeout();
            tracing::info!(percent, "converting the data directory for etcd");
        }
    };

    let request = GiveBack { file_system: &RealFileSystem, places, backend, progress: &mut progress };
    match directory::give_back(request) {
        Ok(exported) => tracing::info!(
            etcd_version,
            database_bytes = exported.file_bytes,
            consistent_index = exported.consistent_index.0,
            took = ?began.elapsed(),
            "converted the data directory: etcd of this version can be started on it"
        ),
        Err(error) => tracing::error!(
            etcd_version,
            error = %error,
            "cannot convert the data directory for etcd: start Kvorum on it again, remove the cause, and stop it once \
             more"
        ),
    }
}

/// Names the way back to etcd for a cluster that cannot be downgraded, because it has the older version already.
pub fn mention_export(version: &Version) {
    tracing::info!(
        cluster_version = version.major_minor_text(),
        "the data directory remains Kvorum's: to go back to etcd of the cluster's version, run `kvorumutl export`, and \
         start etcd on the exported directory"
    );
}

/// Explains why a stop did not convert the directory.
pub fn warn_of_pending_downgrade(target: &str) {
    tracing::warn!(
        target_version = target,
        "the data directory is not converted for etcd, because the cluster still has its old version: start Kvorum \
         again, and stop it after the log line \"The server is ready to downgrade\""
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lowered_cluster_version_makes_members_ready() {
        let membership = |enabled: bool, target: &str, cluster: Option<&str>| Membership {
            cluster_version: cluster.map(str::to_owned),
            downgrade: kvorum_store::Downgrade { enabled, target_version: target.to_owned() },
            ..Membership::default()
        };
        let pending = |target: &str| Downgrade::Pending { target: target.to_owned() };
        for (membership, expected) in [
            (membership(false, "", Some("3.7.0")), Downgrade::None),
            // Cancelled, or a cluster that also has members of etcd 3.6.
            (membership(false, "", Some("3.6.0")), Downgrade::Unneeded { version: Version::of(3, 6) }),
            (membership(false, "", Some("3.0.0")), Downgrade::None),
            (membership(true, "3.6.0", Some("3.7.0")), pending("3.6.0")),
            (membership(true, "3.6.0", None), pending("3.6.0")),
            (membership(true, "?", Some("3.6.0")), pending("?")),
            (membership(true, "3.6.0", Some("3.6.0")), Downgrade::Ready { target: Version::of(3, 6) }),
        ] {
            assert_eq!(Downgrade::of(&membership), expected);
        }
    }
}
