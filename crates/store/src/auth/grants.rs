//! What a grant does to the permissions of a role.

use kvorum_api::authpb::Permission;

/// etcd sorts a role's permissions by start key. In a role with at most this many permissions, those with the same
/// start key stay in the order in which they were granted. In a larger role, etcd's sort may reorder them.
pub(super) const ORDERED_PERMISSIONS_MAX: usize = 12;

/// Changes the type (read, write or both) of the permission for the same range, or adds a permission. As in etcd, a
/// small role also gets an added permission if the one for the same range is not the first with its start key
/// ([`replaceable`]).
pub(super) fn apply(permissions: &mut Vec<Permission>, new: &Permission) {
    let mut replaced = false;
    for old in replaceable(permissions, &new.key).filter(|old| old.range_end == new.range_end) {
        old.perm_type = new.perm_type;
        replaced = true;
    }
    if !replaced {
        // Copy the keys: the request shares its buffer with other log entries, and the role would keep that buffer
        // alive.
        let key = new.key.to_vec().into();
        let range_end = new.range_end.to_vec().into();
        permissions.push(Permission { perm_type: new.perm_type, key, range_end });
        permissions.sort_by(|left, right| left.key.cmp(&right.key));
    }
}

/// The permissions of a role that a grant with the start key `key` replaces if their range ends match the grant's.
///
/// etcd considers only the first permission with that start key. If a role may write the key `a` and the prefix `a`,
/// granted in this order, then a grant of `read` for the prefix adds a third permission, and the prefix stays writable.
/// Up to [`ORDERED_PERMISSIONS_MAX`] permissions, Kvorum does the same, so that a mixed cluster agrees on the rights.
///
/// In a larger role, members may have stored these permissions in different orders, so all of them are considered. The
/// range then has exactly the rights of the latest grant, which are never more than etcd gives it.
fn replaceable<'a>(permissions: &'a mut [Permission], key: &[u8]) -> impl Iterator<Item = &'a mut Permission> {
    let count = if permissions.len() <= ORDERED_PERMISSIONS_MAX { 1 } else { permissions.len() };
    permissions.iter_mut().filter(move |permission| permission.key == key).take(count)
}
