//! What a start needs to know of the member's configuration.

use std::time::Duration;

use kvorum_cluster::bootstrap::ClusterState;
use kvorum_cluster::verdict::Flags;

#[derive(Clone, Debug)]
pub struct Settings {
    pub flags: Flags,
    /// `--initial-cluster-state`.
    pub state: ClusterState,
    /// `--wait-for-founders`.
    pub waits_for_founders: bool,
    /// See [`kvorum_cluster::verdict::Founding::awaits_admission`].
    pub awaits_admission: bool,
    /// The peer URLs of the other members in `--initial-cluster`.
    pub configured_urls: Vec<String>,
    /// The URLs at which clients will reach this member.
    pub client_urls: Vec<String>,
    pub learners_max: usize,
    pub election_timeout: Duration,
    /// False with `--unsafe-no-fsync`.
    pub syncs_log: bool,
    /// Names everything outside the log on which the effect of an entry depends; see [`crate::replay`].
    pub replay_rules: String,
    /// Drawn at random for each start. The member recognizes its own start mark and rollback ticket by it.
    pub nonce: u64,
}
