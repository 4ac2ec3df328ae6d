//! etcd's rules for clusters of several members: how a member bootstraps or joins one ([`bootstrap`]), which cluster
//! version the members agree on ([`versions`]), and when members may be changed ([`reconfiguration`]). [`verdict`] decides
//! what a member does with the disk that it finds.
//!
//! Nothing here opens a connection: peers are queried through [`Peers`]. Times are arguments, except for the deadline
//! of name lookups in [`addresses`].

pub mod addresses;
pub mod bootstrap;
pub mod flags;
pub mod forced;
pub mod monitor;
pub mod reconfiguration;
pub mod registry;
pub mod srv;
pub mod verdict;
pub mod versions;

use std::fmt;
use std::future::Future;
use std::num::ParseIntError;
use std::time::Duration;

use kvorum_api::{HistoryName, MemberId};
use kvorum_store::{Member, members_from_json};

use versions::Versions;

/// The header with the id of a peer's cluster.
pub const CLUSTER_ID_HEADER: &str = "X-Etcd-Cluster-ID";

/// The path of a peer's member list.
pub const MEMBERS_PATH: &str = "/members";

/// The path of a peer's versions.
pub const VERSION_PATH: &str = "/version";

/// The path at which a peer says whether its cluster is being downgraded.
pub const DOWNGRADE_ENABLED_PATH: &str = "/downgrade/enabled";

/// Queries to other members. `url` is one of their peer URLs, without a path; redirects are not followed.
pub trait Peers {
    /// Why there was no answer, for the log.
    type Error: fmt::Display;

    /// GET [`MEMBERS_PATH`], read with [`PeerMembers::read`].
    fn members_of(&self, url: &str, timeout: Duration) -> impl Future<Output = Result<PeerMembers, Self::Error>>;

    /// GET [`VERSION_PATH`], read with [`Versions::from_json`].
    fn versions_of(&self, url: &str, timeout: Duration) -> impl Future<Output = Result<Versions, Self::Error>>;

    /// GET [`DOWNGRADE_ENABLED_PATH`], parsed as Go parses booleans.
    fn downgrade_enabled_of(&self, url: &str, timeout: Duration) -> impl Future<Output = Result<bool, Self::Error>>;
}

/// A peer's answer about its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerMembers {
    pub cluster_id: u64,
    pub members: Vec<Member>,
    /// The name of the peer's history. `None` if it has none yet, or runs a program that does not say it.
    pub history: Option<HistoryName>,
    /// The number that the first leader after the bootstrap or restore drew. `None` if that leader was no Kvorum, or its term
    /// is too long ago.
    pub first_election: Option<u64>,
}

/// Why a peer's answer about its cluster cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMemberList {
    #[error("{0}")]
    Body(String),
    #[error("{CLUSTER_ID_HEADER} {value:?}: {error}")]
    ClusterId { value: String, error: ParseIntError },
}

impl PeerMembers {
    /// Reads an answer: the value of [`CLUSTER_ID_HEADER`] and the body.
    pub fn read(cluster_id: &str, body: &[u8]) -> Result<Self, InvalidMemberList> {
        let members = members_from_json(body).map_err(|error| InvalidMemberList::Body(error.to_string()))?;
        let cluster_id = u64::from_str_radix(cluster_id, 16)
            .map_err(|error| InvalidMemberList::ClusterId { value: cluster_id.to_owned(), error })?;
        Ok(Self { cluster_id, members, ..Self::default() })
    }

    /// Whether the member has published its client URLs, as it does at its first start.
    pub fn has_run(&self, member_id: MemberId) -> bool {
        self.members.iter().any(|member| member.id == member_id && member.has_started())
    }

    /// Whether the peer's history began with a restore or a forced new cluster.
    pub fn is_restored(&self) -> bool {
        self.history.is_some_and(|name| name != HistoryName::ORIGINAL)
    }

    /// Whether the cluster has had a leader, so that it may hold data.
    pub fn has_served(&self) -> bool {
        self.members.iter().any(Member::has_started)
    }
}

/// Shown as etcd shows its `RaftCluster` in errors.
impl fmt::Display for PeerMembers {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members: Vec<String> = self
            .members
            .iter()
            .map(|member| {
                format!(
                    "&{{ID:{:x} RaftAttributes:{{PeerURLs:[{}] IsLearner:{}}} Attributes:{{Name:{} ClientURLs:[{}]}}}}",
                    member.id,
                    member.peer_urls.join(" "),
                    member.is_learner,
                    member.name,
                    member.client_urls.join(" ")
                )
            })
            .collect();
        write!(formatter, "{{ClusterID:{:x} Members:[{}] RemovedMemberIDs:[]}}", self.cluster_id, members.join(" "))
    }
}

#[cfg(test)]
pub(crate) mod scripted;
