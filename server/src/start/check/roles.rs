//! Names the stored roles about whose rights this member could come to disagree with members of etcd.

use kvorum_api::kvorumpb::RoleAtRisk;
use kvorum_base::golang::quote;
use kvorum_store::RecordError;
use kvorum_store::auth::risks::role_at_risk;
use kvorum_store::keyspace::auth::{parse_name, parse_role};

use super::Findings;

/// Judges one record of the bucket of roles.
pub(super) fn judge(key: &[u8], value: &[u8]) -> Result<Option<RoleAtRisk>, RecordError> {
    Ok(role_at_risk(parse_name(key)?, &parse_role(value)?.key_permission))
}

/// A cluster's only member has nobody to disagree with.
pub(super) fn report(roles: impl IntoIterator<Item = RoleAtRisk>, members: usize, findings: &mut Findings<'_>) {
    for RoleAtRisk { role, key, .. } in roles.into_iter().filter(|_| members > 1) {
        findings.warn(format!(
            "the role {} has more than 12 permissions, and several start at the key {}. While other members run \
             etcd, a grant that reduces its rights can make the data diverge: run `role revoke-permission` before each \
             such grant, or move permissions with the same start key to separate roles",
            quote(role),
            quote(key),
        ));
    }
}
