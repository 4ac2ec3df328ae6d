//! etcd's rules for clusters of several members: how a member bootstraps or joins a cluster ([`bootstrap`]), which
//! cluster version the members agree on ([`versions`]), and when members may be changed ([`reconfiguration`]).
//! [`verdict`] decides whether a member may start on the data that it finds. If it has lost data, it takes a
//! [`survey`] of the other members, and returns through a [`repair`], or with them after a [`rollback`] of their disks.
//!
//! Nothing here opens a connection: peers are queried through [`Peers`]. Times are arguments, except for the deadlines
//! of name lookups in [`addresses`] and `srv`.
//!
//! `lost_majority` decides whether a survivor may continue its cluster alone, and [`lone_member`] what a member without
//! peers accepts.

pub mod addresses;
pub mod bootstrap;
pub mod flags;
pub mod forced;
pub mod joining;
pub mod lone_member;
pub mod lost_majority;
pub mod monitor;
pub mod reconfiguration;
pub mod registry;
pub mod repair;
pub mod rollback;
pub mod srv;
pub mod start_mark;
mod startup_disk;
pub mod successor;
pub mod survey;
pub mod verdict;
pub mod versions;

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::num::ParseIntError;
use std::time::Duration;

use kvorum_api::{Fork, HistoryName, MemberId};
use kvorum_store::{Member, members_from_json};

pub use startup_disk::StartupDisk;
use versions::Versions;

/// The header with the id of a peer's cluster.
pub const CLUSTER_ID_HEADER: &str = "X-Etcd-Cluster-ID";

/// The path of a peer's member list.
pub const MEMBERS_PATH: &str = "/members";

/// The path of a peer's versions.
pub const VERSION_PATH: &str = "/version";

/// The path at which a peer says whether its cluster is being downgraded.
pub const DOWNGRADE_ENABLED_PATH: &str = "/downgrade/enabled";

/// HTTP queries to other members. `url` is a peer URL without a path; redirects are not followed.
pub trait Peers {
    /// Why a query got no answer. The error is only logged.
    type Error: fmt::Display;

    /// Fetches the peer's member list from [`MEMBERS_PATH`], and parses it with [`PeerMembers::read`].
    fn members_of(&self, url: &str, timeout: Duration) -> impl Future<Output = Result<PeerMembers, Self::Error>>;

    /// Fetches the peer's versions from [`VERSION_PATH`], and parses them with [`Versions::from_json`].
    fn versions_of(&self, url: &str, timeout: Duration) -> impl Future<Output = Result<Versions, Self::Error>>;

    /// Fetches [`DOWNGRADE_ENABLED_PATH`] from the peer, and parses the body as Go parses a boolean.
    fn downgrade_enabled_of(&self, url: &str, timeout: Duration) -> impl Future<Output = Result<bool, Self::Error>>;
}

/// A peer's answer about its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerMembers {
    pub cluster_id: u64,
    pub members: Vec<Member>,
    /// The id of the peer's history, which changes with a restore or a forced new cluster. `None` if the peer has no id
    /// yet, or runs a program that does not report it.
    pub history: Option<HistoryName>,
    /// Where that history began, if the peer knows that a forced new cluster began it.
    pub fork: Option<Fork>,
    /// A random number that the first leader after the bootstrap or restore drew. It tells apart two restores of the
    /// same snapshot. `None` if that leader did not run Kvorum, or the peer has dropped the record of its term.
    pub first_election: Option<u64>,
    /// The members that the peer knows to have acknowledged log entries. etcd reports none.
    pub log_holders: BTreeSet<MemberId>,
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

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    pub fn member(&self, member_id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == member_id)
    }

    /// Whether the peer knows that `member_id` has run: it has acknowledged log entries, or published its client URLs.
    pub fn has_run(&self, member_id: MemberId) -> bool {
        self.log_holders.contains(&member_id) || self.member(member_id).is_some_and(start_mark::has_published)
    }

    /// Whether the peer's history began with a restore or a forced new cluster.
    pub fn is_restored(&self) -> bool {
        self.history.is_some_and(|name| name != HistoryName::ORIGINAL)
    }

    /// The peer's fork, if a member whose history has the name `own` is known not to have come along.
    pub fn fork_from(&self, own: Option<HistoryName>) -> Option<Fork> {
        self.fork.filter(|fork| own.is_some_and(|own| own != fork.history))
    }

    /// Whether the cluster may have taken writes since it was founded or restored. A peer that lags behind may have
    /// entries from a leader, but none of the publications yet.
    pub fn may_have_served(&self) -> bool {
        self.has_served() || !self.log_holders.is_empty()
    }

    /// Whether any member has published its client URLs. The cluster has then had a leader, and may hold data.
    pub fn has_served(&self) -> bool {
        self.members.iter().any(Member::has_started)
    }
}

/// Formats the member list as etcd prints its `RaftCluster` in error messages.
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
