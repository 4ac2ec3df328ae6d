//! Reads and changes the cluster's records through the running member.

use std::sync::Arc;
use std::time::SystemTime;

use kvorum_api::EtcdError;
use kvorum_api::authpb::Permission;
use kvorum_api::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, InternalRaftRequest,
};
use kvorum_auth::Identity;
use kvorum_authority::issuing::unix_seconds;
use kvorum_authority::keyring::Keyring;
use kvorum_authority::records::{ROLE, Record, Records};
use kvorum_member::core::Core;
use kvorum_peer::Dialer;
use kvorum_store::auth::ROOT;

/// The member once it has caught up with its cluster.
pub struct Member {
    pub core: Arc<Core>,
    pub dialer: Dialer,
}

impl Member {
    /// The records as far as this member has applied them.
    pub fn records(&self) -> Records {
        Records::of_keys(self.core.reader.auth().permission_keys(ROLE).into_iter().flatten())
    }

    pub async fn add(&self, record: &Record) -> Result<(), EtcdError> {
        if self.core.reader.auth().permission_keys(ROLE).is_none() {
            let auth_role_add = Some(AuthRoleAddRequest { name: ROLE.to_owned() });
            self.propose_as_root(InternalRaftRequest { auth_role_add, ..InternalRaftRequest::default() }).await?;
        }
        let perm = Some(Permission { key: record.to_key().into(), ..Permission::default() });
        let auth_role_grant_permission = Some(AuthRoleGrantPermissionRequest { name: ROLE.to_owned(), perm });
        self.propose_as_root(InternalRaftRequest { auth_role_grant_permission, ..InternalRaftRequest::default() }).await
    }

    /// Removes the records that have no use beside this keyring.
    pub async fn remove_outdated(&self, keyring: &Keyring) -> Result<(), EtcdError> {
        let now = unix_seconds(SystemTime::now());
        for record in self.records().0.iter().filter(|record| record.is_outdated(keyring.fingerprint(), now)) {
            let (role, key) = (ROLE.to_owned(), record.to_key().into());
            let auth_role_revoke_permission = Some(AuthRoleRevokePermissionRequest { role, key, ..Default::default() });
            self.propose_as_root(InternalRaftRequest { auth_role_revoke_permission, ..Default::default() }).await?;
        }
        Ok(())
    }

    async fn propose_as_root(&self, request: InternalRaftRequest) -> Result<(), EtcdError> {
        let root = Identity { user: ROOT.into(), revision: self.core.reader.auth().revision() };
        self.core.propose_for(Some(&root), None, request).await.map(drop)
    }
}
