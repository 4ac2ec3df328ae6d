//! Version rules, as pure functions over the members' answers: which versions may run in one cluster, and which cluster
//! version the members agree on.

use std::fmt::Display;
use std::time::Duration;

use kvorum_api::{EtcdError, MemberId};
use kvorum_store::version::CLUSTER_VERSION_MAX;
use kvorum_store::{Downgrade, Member, Version};
use serde::{Deserialize, Serialize};

use super::Peers;

/// The oldest cluster version that this release supports. A new cluster also starts with this version while some
/// member's version is unknown.
pub const CLUSTER_VERSION_MIN: Version = Version::of(3, 0);

/// The content of a member's `/version` page. The fields are in etcd's order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Versions {
    #[serde(rename = "etcdserver")]
    pub server: String,
    /// The cluster version; `not_decided` until the cluster has agreed on one.
    #[serde(rename = "etcdcluster")]
    pub cluster: String,
    /// The storage version; empty in the answers of etcd before 3.6.
    pub storage: String,
}

impl Versions {
    pub fn from_json(body: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(body)
    }

    /// This member's own versions, for decisions as the leader. As in etcd, there is no storage version.
    pub fn own(cluster_version: Option<&Version>) -> Self {
        Self {
            server: kvorum_api::ETCD_VERSION.to_owned(),
            cluster: cluster_version.map_or_else(|| "not_decided".to_owned(), Version::to_string),
            storage: String::new(),
        }
    }
}

/// A member's answer to a query for its versions; `versions` is `None` if the member did not answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub member_id: MemberId,
    /// The member's name and URLs, for log messages.
    pub member: String,
    pub versions: Option<Versions>,
}

/// Why a member did not return its versions.
#[derive(Debug, thiserror::Error)]
pub enum NoVersions<E> {
    #[error("it has no peer URL")]
    NoUrl,
    #[error("{0}")]
    Unanswered(E),
}

/// Asks a member for its versions, trying its peer URLs in order. If none answers, the error is that of the last URL.
pub async fn ask<P: Peers>(member: &Member, timeout: Duration, peers: &P) -> Result<Versions, NoVersions<P::Error>> {
    let mut last = NoVersions::NoUrl;
    for url in &member.peer_urls {
        match peers.versions_of(url, timeout).await {
            Ok(versions) => return Ok(versions),
            Err(error) => last = NoVersions::Unanswered(error),
        }
    }
    Err(last)
}

/// Logs that a member did not return its version.
pub fn warn_unanswered(member: &Member, error: &NoVersions<impl Display>) {
    let error = error.to_string();
    tracing::warn!(for_why = false, remote_member_id = %format!("{:x}", member.id), member = %member, error,
        "failed to get version");
}

/// Asks a member whether its cluster is being downgraded; `None` if none of its peer URLs answers.
pub async fn ask_downgrade_enabled(member: &Member, timeout: Duration, peers: &impl Peers) -> Option<bool> {
    for url in &member.peer_urls {
        match peers.downgrade_enabled_of(url, timeout).await {
            Ok(enabled) => return Some(enabled),
            Err(error) => warn_unreachable(url, super::DOWNGRADE_ENABLED_PATH, member, &error.to_string()),
        }
    }
    let id = format!("{:x}", member.id);
    tracing::warn!(for_why = false, remote_member_id = %id, member = %member, "failed to get downgrade enabled status");
    None
}

fn warn_unreachable(url: &str, path: &str, member: &Member, error: &str) {
    let address = format!("{url}{path}");
    let id = format!("{:x}", member.id);
    tracing::warn!(for_why = false, address = %address, remote_member_id = %id, member = %member, error,
        "failed to reach the peer URL");
}

/// The lowest and highest cluster version that this release can join. Normally that is from the oldest supported
/// version up to its own. During a downgrade, it is only the minor version above its own.
pub fn allowed_range(downgrade_enabled: bool) -> (Version, Version) {
    if downgrade_enabled {
        let above = Version::of(CLUSTER_VERSION_MAX.major, CLUSTER_VERSION_MAX.minor + 1);
        return (above.clone(), above);
    }
    (CLUSTER_VERSION_MIN, CLUSTER_VERSION_MAX)
}

/// Whether this release may join a cluster: at least one other member has reported a cluster version, and no reported
/// version is out of range.
pub fn is_compatible(others: &[Answer], (lowest, highest): &(Version, Version)) -> bool {
    let mut any_reported = false;
    for Answer { member_id, member, versions } in others {
        let Some(versions) = versions else { continue };
        let id = format!("{member_id:x}");
        let Ok(cluster) = versions.cluster.parse::<Version>() else {
            tracing::warn!(remote_member_id = %id, member, remote_member_cluster_version = %versions.cluster,
                "failed to parse cluster version of remote member");
            continue;
        };

        if cluster < *lowest {
            tracing::warn!(
                remote_member_id = %id,
                member,
                remote_member_cluster_version = %cluster,
                minimum_cluster_version_supported = %lowest,
                "cluster version of remote member is not compatible; too low"
            );
            return false;
        }
        if cluster > *highest {
            tracing::warn!(
                remote_member_id = %id,
                member,
                remote_member_cluster_version = %cluster,
                maximum_cluster_version_supported = %highest,
                "cluster version of remote member is not compatible; too high"
            );
            return false;
        }
        any_reported = true;
    }
    any_reported
}

/// The lowest server version of all members; `None` if one of them is unknown.
pub fn lowest_server_version(answers: &[Answer]) -> Option<Version> {
    let own: Version = kvorum_api::ETCD_VERSION.parse().expect("our own version");
    let mut lowest: Option<Version> = None;
    for Answer { member_id, member, versions } in answers {
        let server = &versions.as_ref()?.server;
        let Ok(version) = server.parse::<Version>() else {
            tracing::warn!(remote_member_id = %format!("{member_id:x}"), member, remote_member_version = %server,
                "failed to parse server version of remote member");
            return None;
        };

        if version > own {
            tracing::warn!(for_why = false, local_member_version = %own, remote_member_id = %format!("{member_id:x}"),
                member,
                remote_member_version = %server, "leader found higher-versioned member");
        }
        if lowest.as_ref().is_none_or(|lowest| version < *lowest) {
            lowest = Some(version);
        }
    }
    lowest
}

/// The target of the active downgrade cannot be reached by the cluster and its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid downgrade target")]
pub struct InvalidDowngradeTarget;

/// The cluster version that the leader should propose now, as `major.minor.0`; `None` if the version stays as it is.
pub fn decide(
    cluster: Option<&Version>,
    downgrade: &Downgrade,
    lowest_server: Option<&Version>,
) -> Result<Option<Version>, InvalidDowngradeTarget> {
    let (cluster, lowest) = match (cluster, lowest_server) {
        (None, lowest) => return Ok(Some(lowest.map_or(CLUSTER_VERSION_MIN, Version::cluster))),
        (Some(_), None) => return Ok(None),
        (Some(cluster), Some(lowest)) => (cluster, lowest),
    };

    if downgrade.enabled {
        let target: Version = downgrade.target_version.parse().map_err(|_| InvalidDowngradeTarget)?;
        if target == *cluster {
            return Ok(None);
        }
        for from in [cluster, lowest] {
            if !is_downgrade(from, &target) {
                tracing::error!(downgrade_target = %target, from = %from, "Cannot downgrade to downgrade-target");
                return Err(InvalidDowngradeTarget);
            }
        }
        return Ok(Some(target.cluster()));
    }

    Ok((cluster < lowest && is_cluster_version_change(cluster, lowest)).then(|| lowest.cluster()))
}

/// Whether every member runs the target version of a downgrade, which is then complete.
pub fn all_members_run(target: &Version, answers: &[Answer]) -> bool {
    answers.iter().all(|Answer { member_id, member, versions }| {
        let Some(versions) = versions else { return false };
        let server = versions.server.parse::<Version>().ok().map(|version| version.cluster());
        if server.as_ref() != Some(&target.cluster()) {
            tracing::warn!(
                remote_member_id = %format!("{member_id:x}"),
                member,
                current_server_version = %versions.server,
                target_version = %target,
                "remotes server has mismatching etcd version"
            );
            return false;
        }
        true
    })
}

/// Whether `to` is exactly one minor version below `from`. The patch of `from` is ignored.
fn is_downgrade(from: &Version, to: &Version) -> bool {
    *to == Version::of(from.major, from.minor - 1)
}

fn is_cluster_version_change(from: &Version, to: &Version) -> bool {
    let from = from.cluster();
    let to = to.cluster();
    is_downgrade(&from, &to) || (from.major == to.major && from < to)
}

/// Parses the target of a `Downgrade` request: `major.minor`, or a full version, whose patch is dropped.
pub fn downgrade_target(text: &str) -> Result<Version, EtcdError> {
    let parsed = text.parse::<Version>().or_else(|_| format!("{text}.0").parse::<Version>());
    parsed.map(|version| version.cluster()).map_err(|_| EtcdError::WrongDowngradeVersionFormat)
}

/// Checks whether a downgrade may begin. Call this after a linearizable read, so that `cluster` and `downgrade` are up
/// to date.
///
/// This check also answers `Downgrade(VALIDATE)`, whose reply carries [`Version::major_minor_text`] of the cluster
/// version.
pub fn check_downgrade(cluster: Option<&Version>, downgrade: &Downgrade, target: &Version) -> Result<(), EtcdError> {
    let cluster = cluster.ok_or(EtcdError::ClusterVersionUnavailable)?;
    if !is_downgrade(cluster, target) {
        return Err(EtcdError::InvalidDowngradeTargetVersion);
    }
    if downgrade.enabled {
        return Err(EtcdError::DowngradeInProcess);
    }
    Ok(())
}

/// Checks whether there is a downgrade to cancel. Call this after a linearizable read.
///
/// etcd logs this error, yet answers the `Downgrade(CANCEL)` request with success and the cluster version. The caller
/// must do the same.
pub fn check_downgrade_cancel(downgrade: &Downgrade) -> Result<(), EtcdError> {
    if downgrade.enabled { Ok(()) } else { Err(EtcdError::NoInflightDowngrade) }
}

/// The cluster has agreed on this version, which is newer than this release.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid downgrade; server version is lower than determined cluster version (current-server-version \
     {CLUSTER_VERSION_MAX}, determined-cluster-version {})",
    .0.major_minor_text()
)]
pub struct NewerCluster(Version);

/// Refuses a restart if the cluster's agreed version is newer than this release.
pub fn check_cluster_version(cluster: Option<&Version>) -> Result<(), NewerCluster> {
    match cluster {
        Some(cluster) if *cluster > CLUSTER_VERSION_MAX => Err(NewerCluster(cluster.clone())),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
