//! What the core knows of its connections to the other members. It opens none itself.

use std::sync::{Arc, OnceLock};

use kvorum_api::{MemberId, raftpb};
use kvorum_disk::Wal;
use kvorum_node::WantedEntries;
use kvorum_peer::PeerRelease;
use kvorum_peer::metrics::PeerMetrics;
use kvorum_replica::durable::{Append, Install};
use kvorum_store::Membership;

use super::fatal::Fatal;
use super::unreachable::unreachable_members;

/// What the core needs from the connections to other members. `PeerBridge` implements it.
pub trait Peers: Send + Sync {
    /// Sends messages without blocking. Messages that cannot be queued are dropped, and the peer is later reported as
    /// unreachable.
    fn send(&self, messages: Vec<raftpb::Message>);

    /// Sends a database snapshot to a peer. The message contains the log position at which raft noticed that the peer
    /// needs it.
    fn send_snapshot(&self, message: raftpb::Message);

    /// Begins to read entries that are only in the log files, for a follower that catches up.
    fn fetch_entries(&self, wanted: WantedEntries);

    /// Replaces store and log with a database from the leader. The caller holds the log's lock and no other.
    fn install_snapshot(&self, log: &mut Wal, install: Install) -> Result<Append, Fatal>;

    /// Called when the log record of [`Self::install_snapshot`] is durable.
    fn snapshot_installed(&self) -> Result<(), Fatal>;

    /// Called after members were added, removed or changed.
    fn membership_changed(&self);

    /// How long the connection with a member has been working; `None` if it is not.
    fn up_milliseconds(&self, member_id: MemberId) -> Option<u64>;

    /// Whether another member expects a hash of every compaction, as etcd does.
    fn has_etcd_peer(&self) -> bool;

    /// The peer whose release calls for the most caution; `None` without peers.
    fn oldest_peer(&self) -> Option<(PeerRelease, MemberId)>;

    /// The bytes of unapplied writes that a peer wants from this member while it leads, if it has said so.
    fn write_bytes_max(&self, member_id: MemberId) -> Option<usize>;

    /// The size of index that a peer can hold, if it has said so.
    fn index_bytes_max(&self, member_id: MemberId) -> Option<u64>;

    /// Metrics of the connections to each peer.
    fn metrics(&self) -> Vec<Arc<PeerMetrics>>;
}

/// The member's [`Peers`]. Until they are set during the start, no peer counts as connected.
pub struct PeerLinks {
    own_id: MemberId,
    peers: OnceLock<Arc<dyn Peers>>,
}

impl PeerLinks {
    pub(super) fn new(own_id: MemberId) -> Self {
        Self { own_id, peers: OnceLock::new() }
    }

    pub(super) fn set(&self, peers: Arc<dyn Peers>) {
        assert!(self.peers.set(peers).is_ok(), "peers are set once");
    }

    pub(super) fn get(&self) -> Option<&Arc<dyn Peers>> {
        self.peers.get()
    }

    /// Says what keeps this member from having a leader.
    pub fn reason_for_no_leader(&self, membership: &Membership) -> String {
        match self.unreachable(membership) {
            Some(members) => format!("waiting for a leader: no connection to {members}"),
            None => "waiting for a leader: all members are connected, but none is elected yet".to_owned(),
        }
    }

    /// Lists the members without a working connection to this one, with their addresses, for log lines.
    pub(crate) fn unreachable(&self, membership: &Membership) -> Option<String> {
        unreachable_members(membership, |id| id == self.own_id || self.up_milliseconds(id).is_some())
    }

    /// How long the connection with a member has been working; `None` if it is not.
    pub(crate) fn up_milliseconds(&self, member_id: MemberId) -> Option<u64> {
        self.get()?.up_milliseconds(member_id)
    }

    pub(crate) fn metrics(&self) -> Vec<Arc<PeerMetrics>> {
        self.get().map(|peers| peers.metrics()).unwrap_or_default()
    }

    /// Whether any peer last identified itself as etcd, which expects this member to hash every compaction.
    pub(crate) fn has_etcd(&self) -> bool {
        self.get().is_some_and(|peers| peers.has_etcd_peer())
    }

    /// The peer whose release calls for the most caution; `None` without peers.
    pub(crate) fn oldest(&self) -> Option<(PeerRelease, MemberId)> {
        self.get()?.oldest_peer()
    }

    /// The bytes of unapplied writes that a leader has memory for from this member, if it has said so.
    pub(crate) fn write_bytes_max(&self, leader: MemberId) -> Option<usize> {
        self.get()?.write_bytes_max(leader)
    }

    /// The sizes of index that the other connected voters can hold, as far as they have said so.
    pub(crate) fn voters_index_limits(&self, membership: &Membership) -> Vec<u64> {
        let Some(peers) = self.get() else { return Vec::new() };
        let connected = membership.voters().filter(|voter| peers.up_milliseconds(voter.id).is_some());
        connected.filter_map(|voter| peers.index_bytes_max(voter.id)).collect()
    }
}
