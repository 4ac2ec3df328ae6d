//! Finds the ranges of a role about whose rights members could come to disagree, if some run etcd. It only gives
//! advice: applying an entry must never depend on it, because a start forgets a part of it.
//!
//! In etcd, a grant replaces only the first permission with its start key, and is otherwise added as a
//! duplicate. In a role with more than 12 permissions, Go's sort decides which is the first. For example, such a role
//! may write the key `a` and the prefix `a`, and is granted `read` for the prefix. This member removes the right to
//! write. An etcd member keeps it if the key comes first, and then applies puts that this member refuses.
//!
//! So the size of a role is no risk by itself. A grant has the same effect everywhere if no member has another
//! permission with its start key, or if it includes all rights that the range has. A revocation removes all duplicates.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_api::authpb::Permission;
use kvorum_api::authpb::permission::Type;
use kvorum_api::etcdserverpb::AuthRoleGrantPermissionRequest;
use kvorum_api::kvorumpb::RoleAtRisk;

use super::AuthState;
use super::grants::ORDERED_PERMISSIONS_MAX;

/// The ranges of one role that are at risk, by key and range end.
#[derive(Clone, Debug, Default)]
pub(super) struct Risks(BTreeMap<(Bytes, Bytes), Risk>);

/// From the least to the most serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Risk {
    /// Another permission has the same start key, and members may have the two in different orders.
    SharedKey,
    /// The range was granted again, so other members may have duplicates that this member lacks.
    Regranted,
    /// Such a grant left out a right, which other members may have kept.
    Narrowed,
}

impl AuthState {
    /// Whether a member of etcd could have other rights than this member after the grant.
    pub fn is_ambiguous(&self, grant: &AuthRoleGrantPermissionRequest) -> bool {
        let name = grant.name.as_str();
        let (Some(role), Some(risks), Some(new)) = (self.roles.get(name), self.risks.get(name), &grant.perm) else {
            return false;
        };
        risks.is_ambiguous(&role.record.key_permission, new)
    }

    /// Whether the grant takes a right from a large role. Such a grant may be ambiguous for a reason that this member
    /// has forgotten in a start: a duplicate that only other members have.
    pub fn narrows_large_role(&self, grant: &AuthRoleGrantPermissionRequest) -> bool {
        let (Some(role), Some(new)) = (self.roles.get(grant.name.as_str()), &grant.perm) else { return false };
        role.record.key_permission.len() > ORDERED_PERMISSIONS_MAX && takes_right(&role.record.key_permission, new)
    }

    /// The roles for which an ambiguous grant exists, each with its most serious range.
    pub fn roles_at_risk(&self) -> impl Iterator<Item = RoleAtRisk> {
        self.risks.iter().filter_map(|(name, risks)| risks.most_serious(name))
    }
}

/// As [`AuthState::roles_at_risk`], for one stored role.
pub fn role_at_risk(name: &str, permissions: &[Permission]) -> Option<RoleAtRisk> {
    let mut risks = Risks::default();
    risks.update(permissions);
    risks.most_serious(name)
}

impl Risks {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes in the role's permissions after a change. A role that has shrunk keeps the order that it had while it was
    /// large, so it stays at risk while that order matters for any range.
    pub(super) fn update(&mut self, permissions: &[Permission]) {
        if self.is_empty() && permissions.len() <= ORDERED_PERMISSIONS_MAX {
            return;
        }

        let before = std::mem::take(&mut self.0);
        for with_same_key in permissions.chunk_by(|left, right| left.key == right.key) {
            for range in with_same_key.iter().map(range_of) {
                let remembered = before.get(&range).copied().filter(|risk| *risk > Risk::SharedKey);
                if let Some(risk) = remembered.or((with_same_key.len() > 1).then_some(Risk::SharedKey)) {
                    self.0.insert(range, risk);
                }
            }
        }
    }

    /// Takes in a grant that is about to be applied to `permissions`.
    pub(super) fn record_grant(&mut self, permissions: &[Permission], new: &Permission) {
        let is_ambiguous = self.is_ambiguous(permissions, new);
        if let Some(risk) = self.0.get_mut(&range_of(new)) {
            let may_differ = is_ambiguous || (*risk == Risk::Narrowed && new.perm_type() != Type::Readwrite);
            *risk = if may_differ { Risk::Narrowed } else { Risk::Regranted };
        }
    }

    fn is_ambiguous(&self, permissions: &[Permission], new: &Permission) -> bool {
        self.0.contains_key(&range_of(new)) && takes_right(permissions, new)
    }

    fn most_serious(&self, role: &str) -> Option<RoleAtRisk> {
        let ((key, range_end), risk) = self.0.iter().rev().max_by_key(|(_, risk)| **risk)?;
        let was_narrowed = *risk == Risk::Narrowed;
        Some(RoleAtRisk { role: role.to_owned(), key: key.clone(), range_end: range_end.clone(), was_narrowed })
    }
}

/// Whether the grant leaves out a right that its range has.
fn takes_right(permissions: &[Permission], new: &Permission) -> bool {
    let differs = |old: &Permission| range_of(old) == range_of(new) && old.perm_type != new.perm_type;
    new.perm_type() != Type::Readwrite && permissions.iter().any(differs)
}

fn range_of(permission: &Permission) -> (Bytes, Bytes) {
    (permission.key.clone(), permission.range_end.clone())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::super::grants;
    use super::*;

    /// A role as this member keeps it.
    #[derive(Default)]
    struct Own {
        permissions: Vec<Permission>,
        risks: Risks,
    }

    impl Own {
        /// Has `count` permissions with start keys of their own.
        fn with(count: u8) -> Self {
            let mut own = Self::default();
            (0..count).for_each(|number| own.grant(&permission(Type::Readwrite, b'k' + number, 0)));
            own
        }

        fn grant(&mut self, new: &Permission) {
            self.risks.record_grant(&self.permissions, new);
            grants::apply(&mut self.permissions, new);
            self.risks.update(&self.permissions);
        }

        fn revoke(&mut self, old: &Permission) {
            self.permissions.retain(|other| range_of(other) != range_of(old));
            self.risks.update(&self.permissions);
        }

        fn refuses(&self, new: &Permission) -> bool {
            self.risks.is_ambiguous(&self.permissions, new)
        }

        /// `None` if the role is not at risk.
        fn was_narrowed(&self) -> Option<bool> {
            self.risks.most_serious("role").map(|risk| risk.was_narrowed)
        }
    }

    fn permission(kind: Type, key: u8, width: u8) -> Permission {
        let range_end = if width == 0 { vec![] } else { vec![key + width] };
        Permission { perm_type: kind.into(), key: vec![key].into(), range_end: range_end.into() }
    }

    /// etcd's grant, with a sort that reverses ties wherever Go's sort may do so and `reverses` says so.
    fn grant_as_etcd(permissions: &mut Vec<Permission>, new: &Permission, reverses: bool) {
        match permissions.iter_mut().find(|old| old.key == new.key) {
            Some(old) if old.range_end == new.range_end => old.perm_type = new.perm_type,
            _ => {
                permissions.push(new.clone());
                if reverses && permissions.len() > 12 {
                    permissions.reverse();
                }
                permissions.sort_by_key(|permission| permission.key.clone());
            }
        }
    }

    fn rights(permissions: &[Permission]) -> BTreeSet<((Bytes, Bytes), Type)> {
        let with = |right| {
            let granting = permissions.iter().filter(move |one| [right, Type::Readwrite].contains(&one.perm_type()));
            granting.map(move |one| (range_of(one), right))
        };
        with(Type::Read).chain(with(Type::Write)).collect()
    }

    #[test]
    fn only_a_large_role_with_a_shared_start_key_is_at_risk() {
        let [key, prefix] = [0, 1].map(|width| permission(Type::Readwrite, b'a', width));
        let narrower = permission(Type::Read, b'a', 1);
        assert_eq!(Own::with(40).was_narrowed(), None);

        let mut own = Own::with(10);
        [&key, &prefix].into_iter().for_each(|new| own.grant(new));
        assert_eq!(own.was_narrowed(), None);
        own.grant(&permission(Type::Read, b'b', 0));
        assert_eq!(own.was_narrowed(), Some(false));
        assert!(own.refuses(&narrower) && !own.refuses(&prefix) && !own.refuses(&permission(Type::Read, b'k', 0)));

        // A member that refuses nothing has proposed the grant.
        own.grant(&narrower);
        own.revoke(&key);
        assert_eq!(own.was_narrowed(), Some(true));
        own.revoke(&prefix);
        own.grant(&narrower);
        assert_eq!(own.was_narrowed(), None);
    }

    proptest! {
        #[test]
        fn members_agree_unless_a_grant_is_ambiguous(
            others in 8..13u8,
            steps in proptest::collection::vec((0..4i32, b'a'..b'd', 0..3u8, any::<bool>()), 0..120),
        ) {
            let mut own = Own::with(others);
            let mut of_etcd = own.permissions.clone();
            for (kind, key, width, reverses) in steps {
                // The fourth kind of step is a revocation.
                let new = permission(Type::try_from(kind).unwrap_or_default(), key, width);
                if Type::try_from(kind).is_err() {
                    own.revoke(&new);
                    of_etcd.retain(|old| range_of(old) != range_of(&new));
                } else if !own.refuses(&new) {
                    own.grant(&new);
                    grant_as_etcd(&mut of_etcd, &new, reverses);
                }
                prop_assert_eq!(rights(&own.permissions), rights(&of_etcd));
            }
        }
    }
}
