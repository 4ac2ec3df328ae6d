//! etcd and the server under test side by side, for tests that choose their own requests. Must not hide a difference:
//! [`both`] compares every outcome.

use std::path::Path;

use tonic::transport::Channel;

use crate::call::{Call, Outcome, Reply};
use crate::compare::{Identity, anonymous, difference};
use kvorum_testkit::process::Member;

/// A member with a connection and its identifiers.
#[derive(Debug)]
pub struct Half {
    pub member: Member,
    pub channel: Channel,
    pub identity: Identity,
}

impl Half {
    /// Starts a member with etcd's flags.
    ///
    /// # Panics
    /// If the member does not start or has no status.
    pub async fn start(program: &Path, flags: &[&str]) -> Half {
        let member = Member::start(program, flags).expect("the member must start");
        let channel = member.client().channel();
        let mut half = Half { member, channel, identity: Identity::default() };
        half.identify().await;
        half
    }

    /// Reconnects and reads the identifiers, which is necessary after a restart.
    ///
    /// # Panics
    /// If the member has no status.
    pub async fn identify(&mut self) {
        self.channel = self.member.client().channel();
        let status = Call::Status.send(&self.channel).await;
        let Ok(Reply::Status(status)) = status else { panic!("no status: {status:?}") };
        let header = status.header.expect("a status has a header");
        self.identity =
            Identity { cluster_id: header.cluster_id, member_id: header.member_id, raft_term: header.raft_term };
    }

    /// Sends one request and removes the identifiers from the outcome.
    pub async fn send(&self, call: &Call) -> Outcome {
        anonymous(call.send(&self.channel).await, self.identity)
    }

    /// The store's revision.
    ///
    /// # Panics
    /// If the range request fails.
    pub async fn revision(&self) -> i64 {
        let range = kvorum_api::etcdserverpb::RangeRequest { key: "a".into(), count_only: true, ..Default::default() };
        let reply = self.send(&Call::Range(range)).await.expect("a range succeeds");
        reply.revision().expect("a range has a revision")
    }
}

/// Sends one request to both servers and returns their common outcome.
///
/// # Panics
/// If the outcomes differ.
pub async fn both(left: &Half, right: &Half, call: &Call) -> Outcome {
    let (one, other) = tokio::join!(left.send(call), right.send(call));
    assert_eq!(difference(call, &one, &other), None, "{call:?}\netcd: {one:?}\nunder test: {other:?}");
    one
}
