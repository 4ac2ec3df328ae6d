//! The interface between the transport and the local member: the events that the transport reports, and the requests on
//! the peer port that the member answers. This module contains no logic.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{HashKvResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use kvorum_api::raftpb;
use kvorum_api::{EtcdError, Fork, HistoryName, LeaseId, MemberId, RenewalOutcome, Term, WhileUndecided};
use kvorum_store::Member;
use serde::{Deserialize, Serialize};

use crate::database::IncomingSnapshot;
use kvorum_cluster::survey::Standing;
use kvorum_cluster::versions::Versions;

/// How a raft message arrived, which determines how far its sender can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The message came over a stream that this member opened to one of the sender's peer URLs.
    Stream,
    /// The message was posted to the peer port. Unless client certificates are required, anybody can post a message in
    /// a member's name.
    Post,
}

/// Events that the transport reports to the local member. The methods must not block.
///
/// They are called on the `peers` thread, never while the transport holds a lock, and never from within a call into the
/// transport.
pub trait PeerEvents: Send + Sync + 'static {
    /// Delivers messages that arrived together, in order. The transport has checked that each message is addressed to
    /// this member, and that its sender was not removed from the cluster.
    fn receive(&self, messages: Vec<raftpb::Message>, arrival: Arrival);

    /// The bytes of received entries that wait for the log, for the store, or for the next commit of the database.
    fn waiting_entry_bytes(&self) -> usize;

    /// Whether more received entries wait for the log than the member has memory for.
    fn is_log_full(&self) -> bool {
        false
    }

    /// The size of index that the member can hold, which it tells its peers.
    fn own_index_bytes_max(&self) -> Option<u64> {
        None
    }

    /// Whether the member is nearly out of memory while a compaction runs, or while log entries wait to be applied.
    fn is_making_room(&self) -> bool {
        false
    }

    /// Delivers a `MsgSnap` whose database is still arriving. The member must start reading `database` on another
    /// thread, without waiting for the returned future to be polled.
    ///
    /// The future completes when the database has replaced the member's store, or with the reason for a failure. The
    /// snapshot's sender gets its response only then.
    fn receive_snapshot(&self, message: raftpb::Message, database: IncomingSnapshot) -> Answer<Result<(), String>>;

    /// Whether the member is still receiving or importing an earlier snapshot. If so, the transport refuses a new
    /// snapshot before it receives the database.
    fn is_importing(&self) -> bool {
        false
    }

    /// The member's current term.
    fn term(&self) -> Term;

    /// Whether `member_id` was permanently removed from the cluster.
    fn is_removed(&self, member_id: MemberId) -> bool;

    /// Whether this member is the only one of its cluster. The transport then answers no caller's stream request or
    /// lease request, and connects to no caller.
    fn has_no_peers(&self) -> bool {
        false
    }

    /// Whether a message that was posted to the peer port may be [received](Self::receive).
    fn admits_posted(&self, _message: &raftpb::Message) -> bool {
        true
    }

    /// A member that is not in the local member list has asked for a stream. Messages can be sent to it.
    fn unknown_caller(&self, _member_id: MemberId) {}

    /// A client has sent a client request to the peer port by mistake.
    fn misdirected_client(&self, _address: Option<std::net::IpAddr>) {}

    /// Messages to `member_id` were lost (raft's `ReportUnreachable`).
    fn unreachable(&self, member_id: MemberId);

    /// The peer's process has ended: no stream from or to the peer is open, and all its URLs refuse connections, or
    /// it [has not reconnected](crate::disconnection). The event is repeated while this lasts, and for at least an
    /// election timeout.
    fn gone(&self, member_id: MemberId);

    /// The result of sending a snapshot (raft's `ReportSnapshot`).
    fn snapshot_sent(&self, member_id: MemberId, ok: bool);

    /// A peer refused a stream or a message because `sender` was removed from the cluster. `sender` is the local
    /// member, or a member whose message the local member forwarded. May be reported more than once.
    ///
    /// `fork` is set if the peer belongs to a forced new cluster, which may be the one that has removed `sender`.
    fn removed_by_peer(&self, sender: MemberId, fork: Option<Fork>);
}

/// The request body of `/members/hashkv`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct HashKvQuestion {
    /// The revision to hash. 0 means the current revision.
    #[serde(default)]
    pub revision: i64,
    /// Asks only for the hash that was computed for the compaction at `revision`. The peer should not read its data to
    /// compute a new hash. etcd ignores this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub of_compaction: bool,
    /// The peer's hash has differed from the majority's. A peer that can withdraw by itself gives no hash, and compares
    /// its data instead. etcd and releases before 0.5 ignore this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_suspected: bool,
}

impl HashKvQuestion {
    pub fn at(revision: i64) -> Self {
        Self { revision, of_compaction: false, is_suspected: false }
    }
}

/// The future with which the member answers a request of the transport.
pub type Answer<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The local member's answers to requests from its peers. The methods are called on the `peers` thread and must not
/// block, but the futures that they return may take a while.
pub trait PeerAnswers: Send + Sync + 'static {
    /// The member list as applied so far, ordered by id (`/members`).
    fn members(&self) -> Vec<Member>;

    /// The name of this member's history: an id that changes with a restore or a forced new cluster. Sent in a header
    /// of the response to `/members`.
    fn history_name(&self) -> Option<HistoryName> {
        None
    }

    /// Where this member's history began, if a forced new cluster began it. Sent in a header of the response to
    /// `/members`, and to removed members.
    fn fork(&self) -> Option<Fork> {
        None
    }

    /// The random nonce that the first leader after the cluster's bootstrap or restore chose for its term, if known.
    /// Sent in a header of the response to `/members`.
    fn first_election(&self) -> Option<u64> {
        None
    }

    /// The members that are known to have acknowledged log entries. Sent in a header of the response to `/members`.
    fn log_holders(&self) -> BTreeSet<MemberId> {
        BTreeSet::new()
    }

    /// The state of this member, for another one that has lost data (`/kvorum/standing`).
    fn standing(&self) -> Standing {
        Standing::default()
    }

    /// The server and cluster versions (`/version`).
    fn versions(&self) -> Versions;

    /// Renews leases as the leader (`/leases`, `/kvorum/renewals`), and returns one outcome for each.
    /// If `sender` is `Blocks`, the answer waits until no outcome depends on a log entry that is not applied yet.
    fn renew_leases(
        &self,
        ids: Vec<LeaseId>,
        sender: WhileUndecided,
    ) -> Answer<Result<Vec<RenewalOutcome>, LeaseRefusal>>;

    /// Returns, as the leader, the remaining TTL of a lease, and its keys if requested (`/leases/internal`).
    fn lease_times(&self, request: LeaseTimeToLiveRequest) -> Answer<Result<LeaseTimeToLiveResponse, LeaseRefusal>>;

    /// Promotes a learner to a voting member, as the leader (`/members/promote/`). Returns the member list after the
    /// promotion. `token` is the auth token of the client that asked for the promotion.
    fn promote(&self, member_id: MemberId, token: Option<String>) -> Answer<Result<Vec<Member>, EtcdError>>;

    /// The hash of the store at a revision.
    fn hash_kv(&self, question: HashKvQuestion) -> Answer<Result<HashKvResponse, HashRefusal>>;

    /// Whether a downgrade is in progress, as of a linearizable read (`/downgrade/enabled`).
    fn downgrade_enabled(&self) -> Answer<Result<bool, EtcdError>>;

    /// Answers a peer's request for diagnostics about this member. `method` and the encoded messages are those of the
    /// gRPC service Diagnostics. Returns `None` for a method or a request that this version does not know.
    fn diagnostics(&self, method: &str, request: Bytes) -> Answer<Option<Vec<u8>>>;
}

/// etcd's error text for a request to hash a compacted revision.
pub const HASH_COMPACTED: &str = "mvcc: required revision has been compacted";

/// etcd's error text for a request to hash a future revision.
pub const HASH_FUTURE: &str = "mvcc: required revision is a future revision";

/// The answer of a suspected member that compares its data with the others', and withdraws if they differ.
pub const HASH_CHECKS_ITSELF: &str = "this member compares its data itself";

/// Why a member has no hash for a revision.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashRefusal {
    #[error("{HASH_COMPACTED}")]
    Compacted,
    #[error("{HASH_FUTURE}")]
    FutureRevision,
    #[error("{HASH_CHECKS_ITSELF}")]
    ChecksItself,
    #[error("{0}")]
    Other(String),
}

/// Why a lease was not renewed or looked up. `Display` gives etcd's error text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseRefusal {
    #[error("lease not found")]
    NotFound,
    /// The member that was asked did not apply all committed entries in time.
    #[error("waiting for node to catch up its applied index has timed out")]
    Timeout,
    /// The member that was asked is not the leader.
    #[error("not a primary lessor")]
    NotPrimary,
    #[error("{0}")]
    Other(String),
}
