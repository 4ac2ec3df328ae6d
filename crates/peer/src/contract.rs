//! The interface between the transport and its member: events for received messages, and answers to requests on the
//! peer port. No logic.

use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{HashKvResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use kvorum_api::raftpb;
use kvorum_api::{EtcdError, HistoryName, MemberId, Term};
use kvorum_store::Member;
use serde::{Deserialize, Serialize};

use crate::database::IncomingSnapshot;
use kvorum_cluster::versions::Versions;

/// How messages were received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// On a stream that this member dialed, at one of the sender's addresses.
    Stream,
    /// Posted to the peer port. Without client certificates, anybody can do so in a member's name.
    Post,
}

/// Events that the transport reports to the member. Called on the `peers` thread, never while the transport holds a
/// lock, and never from within a call into the transport. These methods must not block.
pub trait PeerEvents: Send + Sync + 'static {
    /// Messages that arrived together, in order. Their senders are not removed members, and they are addressed to this
    /// one.
    fn receive(&self, messages: Vec<raftpb::Message>, arrival: Arrival);

    /// A `MsgSnap` whose database is arriving. The member must begin to read that on another thread, before the answer is polled.
    ///
    /// Completes when the store has been replaced by the database, or with the reason why not; the sender waits for
    /// this.
    fn receive_snapshot(&self, message: raftpb::Message, database: IncomingSnapshot) -> Answer<Result<(), String>>;

    /// Whether an earlier database is still being imported. Another is then refused before its contents are received.
    fn is_importing(&self) -> bool {
        false
    }

    /// The member's current term.
    fn term(&self) -> Term;

    /// Whether the member was permanently removed from the cluster.
    fn is_removed(&self, member_id: MemberId) -> bool;

    /// A client has sent its request to the peer port.
    fn misdirected_client(&self, _address: Option<std::net::IpAddr>) {}

    /// Messages to the member were lost (raft's `ReportUnreachable`).
    fn unreachable(&self, member_id: MemberId);

    /// The member's process has ended: both its streams ended, and connections to all of its URLs are refused. Reported
    /// repeatedly while this lasts.
    fn gone(&self, member_id: MemberId);

    /// The result of sending a snapshot (raft's `ReportSnapshot`).
    fn snapshot_sent(&self, member_id: MemberId, ok: bool);

    /// A peer refused a stream or a message because `sender` was removed from the cluster. That is this member, or one
    /// whose message it passed on. May be reported more than once.
    fn removed_by_peer(&self, sender: MemberId);
}

/// The request body of `/members/hashkv`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct HashKvQuestion {
    /// 0 for the current one.
    #[serde(default)]
    pub revision: i64,
    /// Only the hash that the compaction at this revision has made is of use, so no data should be read. etcd ignores this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub of_compaction: bool,
}

impl HashKvQuestion {
    pub fn at(revision: i64) -> Self {
        Self { revision, of_compaction: false }
    }
}

/// An asynchronous answer.
pub type Answer<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Answers requests from other members. Called on the `peers` thread; the methods must not block, but their answers may
/// take a while.
pub trait PeerAnswers: Send + Sync + 'static {
    /// The members by id, as applied so far (`/members`).
    fn members(&self) -> Vec<Member>;

    /// The name of this member's history, which `/members` has in a header.
    fn history_name(&self) -> Option<HistoryName> {
        None
    }

    /// The number that the cluster's first leader drew, which `/members` has in another header.
    fn first_election(&self) -> Option<u64> {
        None
    }

    /// `/version`.
    fn versions(&self) -> Versions;

    /// Renews leases as the leader. Returns the time to live of each in seconds, 0 if it does not exist (`/leases`,
    /// `/kvorum/leases`).
    fn renew_leases(&self, ids: Vec<i64>) -> Answer<Result<Vec<i64>, LeaseRefusal>>;

    /// Like [`Self::renew_leases`], but returns `None` for a lease instead of waiting for it (`/kvorum/renewals`).
    fn try_renew_leases(&self, ids: Vec<i64>) -> Answer<Result<Vec<Option<i64>>, LeaseRefusal>>;

    /// The remaining time of a lease, and its keys if requested; as the leader (`/leases/internal`).
    fn lease_times(&self, request: LeaseTimeToLiveRequest) -> Answer<Result<LeaseTimeToLiveResponse, LeaseRefusal>>;

    /// Promotes a learner to a voting member, as the leader. Returns the members afterwards (`/members/promote/`).
    /// `token` is the client's.
    fn promote(&self, member_id: MemberId, token: Option<String>) -> Answer<Result<Vec<Member>, EtcdError>>;

    /// The hash of the store at a revision.
    fn hash_kv(&self, question: HashKvQuestion) -> Answer<Result<HashKvResponse, HashRefusal>>;

    /// Whether a downgrade is in progress, after a linearizable wait.
    fn downgrade_enabled(&self) -> Answer<Result<bool, EtcdError>>;

    /// What this member tells about itself: `method` and messages are those of the gRPC service Diagnostics. `None` for a
    /// method or a request that this version does not know.
    fn diagnostics(&self, method: &str, request: Bytes) -> Answer<Option<Vec<u8>>>;
}

/// etcd's text for the hash of a compacted revision.
pub const HASH_COMPACTED: &str = "mvcc: required revision has been compacted";

/// etcd's text for the hash of a future revision.
pub const HASH_FUTURE: &str = "mvcc: required revision is a future revision";

/// Why a member has no hash for a revision.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashRefusal {
    #[error("{HASH_COMPACTED}")]
    Compacted,
    #[error("{HASH_FUTURE}")]
    FutureRevision,
    #[error("{0}")]
    Other(String),
}

/// Why a lease was not renewed or looked up. `Display` is etcd's text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseRefusal {
    #[error("lease not found")]
    NotFound,
    /// This member did not apply all committed entries in time.
    #[error("waiting for node to catch up its applied index has timed out")]
    Timeout,
    /// This member is no longer the leader.
    #[error("not a primary lessor")]
    NotPrimary,
    #[error("{0}")]
    Other(String),
}
