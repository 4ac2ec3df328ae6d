//! What a log entry requests.

use kvorum_api::etcdserverpb::InternalRaftRequest;

macro_rules! kinds {
    ($($kind:ident = $field:ident,)*) => {
        /// The kind of a request: which of its fields is set.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum RequestKind { $($kind,)* }

        impl RequestKind {
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// `None` for a request that this version does not know.
            #[must_use]
            pub fn of(request: &InternalRaftRequest) -> Option<Self> {
                $(
                    if request.$field.is_some() {
                        return Some(Self::$kind);
                    }
                )*
                None
            }

            /// The name of the request's field in `InternalRaftRequest`, such as `lease_grant`.
            #[must_use]
            pub fn field(self) -> &'static str {
                match self { $(Self::$kind => stringify!($field),)* }
            }

            /// The name of the request in etcd's metrics, such as `LeaseGrant`.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => stringify!($kind),)* }
            }
        }
    };
}

// The kinds are listed in the order in which etcd checks the fields of a request.
kinds! {
    ClusterVersionSet = cluster_version_set,
    ClusterMemberAttrSet = cluster_member_attr_set,
    DowngradeInfoSet = downgrade_info_set,
    DowngradeVersionTest = downgrade_version_test,
    RevisionJump = revision_jump,
    Range = range,
    Put = put,
    DeleteRange = delete_range,
    Txn = txn,
    Compaction = compaction,
    LeaseGrant = lease_grant,
    LeaseRevoke = lease_revoke,
    LeaseCheckpoint = lease_checkpoint,
    Alarm = alarm,
    Authenticate = authenticate,
    AuthEnable = auth_enable,
    AuthDisable = auth_disable,
    AuthStatus = auth_status,
    AuthUserAdd = auth_user_add,
    AuthUserDelete = auth_user_delete,
    AuthUserChangePassword = auth_user_change_password,
    AuthUserGrantRole = auth_user_grant_role,
    AuthUserGet = auth_user_get,
    AuthUserRevokeRole = auth_user_revoke_role,
    AuthRoleAdd = auth_role_add,
    AuthRoleGrantPermission = auth_role_grant_permission,
    AuthRoleGet = auth_role_get,
    AuthRoleRevokePermission = auth_role_revoke_permission,
    AuthRoleDelete = auth_role_delete,
    AuthUserList = auth_user_list,
    AuthRoleList = auth_role_list,
}
