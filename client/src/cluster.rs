//! The members of a cluster: list, add, remove, update and promote them, and use their URLs as endpoints.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! for member in client.cluster().members().await?.members {
//!     println!("{:x} {} {:?}", member.id, member.name, member.client_urls);
//! }
//! # Ok(()) }
//! ```

use std::future::IntoFuture;

use kvorum_api::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
};

use crate::addresses::IntoAddresses;
use crate::connection::Connection;
use crate::error::Result;
use crate::method;
use crate::response::{
    MemberAddResponse, MemberId, MemberListResponse, MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse,
};
use crate::transport::BoxFuture;

/// The membership API of a cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    connection: Connection,
}

impl Cluster {
    /// Creates the membership API on a connection, which may be shared with other modules.
    #[must_use]
    pub fn new(connection: &Connection) -> Self {
        Self { connection: connection.clone() }
    }

    /// Lists the members as the leader knows them. [`MemberList::serializable`] lets any member answer.
    pub fn members(&self) -> MemberList {
        MemberList { connection: self.connection.clone(), linearizable: true }
    }

    /// Adds a voting member. Start its server afterwards.
    ///
    /// # Errors
    /// [`crate::EtcdError::PeerURLExist`], [`crate::EtcdError::MemberNotEnoughStarted`], and the errors common to all
    /// calls.
    pub async fn add<M>(&self, peer_urls: impl IntoAddresses<M>) -> Result<MemberAddResponse> {
        self.add_member(peer_urls.into_addresses(), false).await
    }

    /// Adds a learner: a member without a vote, to be promoted once it has caught up.
    ///
    /// # Errors
    /// As [`Self::add`], and [`crate::EtcdError::TooManyLearners`].
    pub async fn add_learner<M>(&self, peer_urls: impl IntoAddresses<M>) -> Result<MemberAddResponse> {
        self.add_member(peer_urls.into_addresses(), true).await
    }

    async fn add_member(&self, peer_urls: Vec<String>, is_learner: bool) -> Result<MemberAddResponse> {
        self.connection.call(method::MEMBER_ADD, &MemberAddRequest { peer_urls, is_learner }).await
    }

    /// Removes a member.
    ///
    /// # Errors
    /// [`crate::EtcdError::MemberNotFound`], and the errors common to all calls.
    pub async fn remove(&self, id: impl Into<MemberId>) -> Result<MemberRemoveResponse> {
        self.connection.call(method::MEMBER_REMOVE, &MemberRemoveRequest { id: id.into().0 }).await
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    /// [`crate::EtcdError::MemberNotFound`], [`crate::EtcdError::PeerURLExist`], and the errors common to all calls.
    pub async fn update<M>(
        &self,
        id: impl Into<MemberId>,
        peer_urls: impl IntoAddresses<M>,
    ) -> Result<MemberUpdateResponse> {
        let request = MemberUpdateRequest { id: id.into().0, peer_urls: peer_urls.into_addresses() };
        self.connection.call(method::MEMBER_UPDATE, &request).await
    }

    /// Promotes a learner to a voting member.
    ///
    /// # Errors
    /// [`crate::EtcdError::LearnerNotReady`], [`crate::EtcdError::MemberNotLearner`], and the errors common to all
    /// calls.
    pub async fn promote(&self, id: impl Into<MemberId>) -> Result<MemberPromoteResponse> {
        self.connection.call(method::MEMBER_PROMOTE, &MemberPromoteRequest { id: id.into().0 }).await
    }

    /// Replaces the endpoints with the client URLs of all members, except for learners and members that have not
    /// started (they have no name yet). This is clientv3's `Sync`.
    ///
    /// # Errors
    /// The errors of listing members. If no URL is found, nothing changes.
    pub async fn sync_endpoints(&self) -> Result<()> {
        self.connection.sync_endpoints().await
    }
}

/// A request for the list of members, created by [`Cluster::members`]. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "the members are not listed until this is awaited"]
pub struct MemberList {
    connection: Connection,
    linearizable: bool,
}

impl MemberList {
    /// Lets any member answer from its own data, which may be stale. The member needs no leader.
    pub fn serializable(mut self) -> Self {
        self.linearizable = false;
        self
    }
}

impl IntoFuture for MemberList {
    type Output = Result<MemberListResponse>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let method = if self.linearizable { method::MEMBER_LIST } else { method::MEMBER_LIST.without_leader() };
            self.connection.call(method, &MemberListRequest { linearizable: self.linearizable }).await
        })
    }
}
