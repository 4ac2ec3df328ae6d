//! Keeps a mixed cluster from disagreeing about a role: refuses ambiguous grants, and reports the roles at risk.
//! `kvorum_store::auth::risks` decides which those are. Nothing is refused or reported if all peers run Kvorum.

use kvorum_api::etcdserverpb::AuthRoleGrantPermissionRequest;
use kvorum_api::kvorumpb::MemberReport;
use kvorum_base::golang::quote;
use kvorum_base::ids::to_hex;
use kvorum_peer::PeerRelease;

use crate::core::Core;

/// A report names at most this many roles.
const REPORTED_ROLES_MAX: usize = 20;

/// Whether a peer may apply grants otherwise than this member.
pub fn may_be_mixed(core: &Core) -> bool {
    core.peers.oldest().is_some_and(|(release, _)| release != PeerRelease::Recent)
}

/// Why a grant is refused, if a peer might keep a right that this member would remove.
pub fn grant_refusal(core: &Core, grant: &AuthRoleGrantPermissionRequest) -> Option<String> {
    let (release, peer) = core.peers.oldest()?;
    let auth = core.reader.auth();
    let runs = match release {
        PeerRelease::Older if auth.is_ambiguous(grant) || auth.narrows_large_role(grant) => "runs",
        // Usually the peer is just down, so only a known risk is a reason to refuse.
        PeerRelease::Unknown if auth.is_ambiguous(grant) => "has not answered yet, and may run",
        _ => return None,
    };
    Some(format!(
        "member {} {runs} etcd, and might keep the former rights for this range, because the role {} has or had more \
         than 12 permissions; revoke the permission first, and then grant it again",
        to_hex(peer),
        quote(&grant.name),
    ))
}

pub fn fill(core: &Core, report: &mut MemberReport) {
    if !may_be_mixed(core) {
        return;
    }
    report.has_older_peer = core.peers.oldest().is_some_and(|(release, _)| release == PeerRelease::Older);
    report.roles_at_risk = core.reader.auth().roles_at_risk().collect();
    report.roles_at_risk.sort_by_key(|role| !role.was_narrowed);
    report.roles_at_risk.truncate(REPORTED_ROLES_MAX);
}
