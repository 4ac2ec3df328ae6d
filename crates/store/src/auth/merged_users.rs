//! A cache for users with many roles: the permissions of all roles of such a user, merged. A check then takes one
//! search, and not one for each role. The results are the same with and without it.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvorum_api::authpb::Role;
use parking_lot::RwLock;

use super::memory::{RECORD_BYTES, role_bytes};
use super::permissions::Permissions;

/// Searching fewer roles one by one costs about as much as finding a user in the cache.
pub(super) const MERGED_ROLES_MIN: usize = 8;

/// The size of the cache. A copy of the permissions for every user would take memory that no limit counts, so the users
/// that do not fit have their roles searched one by one.
const BYTES_MAX: usize = 4 << 20;

/// Its owner must replace it by an empty one whenever a user or role changes.
#[derive(Debug, Default)]
pub(super) struct MergedUsers(RwLock<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// `None` for a user whose permissions did not fit.
    by_user: BTreeMap<Box<str>, Option<Arc<Permissions>>>,
    bytes: usize,
}

impl MergedUsers {
    /// The permissions of the user with these roles, if the cache has them or has room for them.
    pub(super) fn get<'a>(
        &self,
        user: &str,
        roles: impl Iterator<Item = &'a Role> + Clone,
    ) -> Option<Arc<Permissions>> {
        {
            let entries = self.0.read();
            match entries.by_user.get(user) {
                Some(merged) => return merged.clone(),
                None if entries.bytes >= BYTES_MAX => return None,
                None => {}
            }
        }

        let Entries { by_user, bytes } = &mut *self.0.write();
        let merge = || {
            let merged_bytes: usize = roles.clone().map(role_bytes).sum();
            let fits = *bytes + merged_bytes <= BYTES_MAX;
            *bytes += RECORD_BYTES + user.len() + if fits { merged_bytes } else { 0 };
            fits.then(|| Arc::new(Permissions::merge(roles.flat_map(|role| &role.key_permission))))
        };
        by_user.entry(user.into()).or_insert_with(merge).clone()
    }
}

/// The users and roles are copied only to be changed, so a copy begins empty.
impl Clone for MergedUsers {
    fn clone(&self) -> Self {
        Self::default()
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::authpb::Permission;

    use super::*;

    #[test]
    fn the_cache_stays_within_its_size_however_many_users_ask() {
        let permission = Permission { key: vec![7; 100_000].into(), ..Permission::default() };
        let role = Role { name: "role".into(), key_permission: vec![permission] };
        let cache = MergedUsers::default();
        let merged = (0..20_000).filter_map(|user| cache.get(&user.to_string(), [&role].into_iter())).count();
        assert_eq!(merged, BYTES_MAX / role_bytes(&role));
        assert!(cache.0.read().bytes < BYTES_MAX + 2 * RECORD_BYTES);
    }
}
