//! Estimates the memory of users and roles, and of the replies about them. No replicated state depends on it.

use kvorum_api::authpb::{Permission, Role, User};
use kvorum_api::etcdserverpb::InternalRaftRequest;

use super::AuthState;

/// A user or role without its strings: the record, its allocations, and its part of a tree's node.
pub(super) const RECORD_BYTES: usize = 256;

/// A role has each permission as it was granted, and as an interval for reading and another for writing.
const PERMISSION_COPIES: usize = 3;

impl AuthState {
    /// The memory of all users and roles.
    pub fn memory_bytes(&self) -> u64 {
        self.bytes as u64
    }

    /// The memory of the reply, if `request` were applied now.
    pub fn reply_bytes(&self, request: &InternalRaftRequest) -> usize {
        let user = request.auth_user_get.as_ref().and_then(|get| self.users.get(get.name.as_str()));
        let role = request.auth_role_get.as_ref().and_then(|get| self.roles.get(get.role.as_str()));
        user.map_or(0, |user| names_bytes(&user.record.roles))
            + role.map_or(0, |role| permissions_bytes(&role.record))
            + request.auth_user_list.map_or(0, |_| names_bytes(self.users.keys()))
            + request.auth_role_list.map_or(0, |_| names_bytes(self.roles.keys()))
    }
}

/// The name is in the record, and is also its key in the tree.
pub(super) fn user_bytes(user: &User) -> usize {
    RECORD_BYTES + 2 * user.name.len() + user.password.len() + names_bytes(&user.roles)
}

pub(super) fn role_bytes(role: &Role) -> usize {
    RECORD_BYTES + 2 * role.name.len() + PERMISSION_COPIES * permissions_bytes(role)
}

fn names_bytes(names: impl IntoIterator<Item = impl AsRef<str>>) -> usize {
    names.into_iter().map(|name| size_of::<String>() + name.as_ref().len()).sum()
}

/// The interval of a single key ends at a copy of that key.
fn permissions_bytes(role: &Role) -> usize {
    let bytes = |Permission { key, range_end, .. }: &Permission| key.len() + key.len().max(range_end.len());
    role.key_permission.iter().map(|permission| size_of::<Permission>() + bytes(permission)).sum()
}
