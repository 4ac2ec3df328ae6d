//! Checks proposals that arrive at the peer port, where anyone may have posted them. An entry that members cannot apply
//! must never enter the log: it would stop every member, and stop it again at each restart.

use bytes::Bytes;
use kvorum_api::MemberId;

use crate::decode::decode_request;
use crate::member::Membership;
use crate::request_kind::RequestKind;
use crate::version::{CLUSTER_VERSION_MAX, Version};

/// Why some member could not apply an entry.
#[derive(Debug, thiserror::Error)]
pub enum UntrustedEntry {
    #[error("it cannot be read: {0}")]
    Unreadable(crate::DecodeError),
    #[error("it sets the cluster version {0:?}")]
    ClusterVersion(String),
    #[error("it describes member {0:x}, which is unknown")]
    UnknownMember(MemberId),
    #[error("it contains no known request")]
    UnknownRequest,
    #[error("it is a revision jump, which only a leader makes")]
    RevisionJump,
}

/// Checks that every member can apply the entry.
pub fn check_untrusted(data: &Bytes, membership: &Membership) -> Result<(), UntrustedEntry> {
    let request = decode_request(data).map_err(UntrustedEntry::Unreadable)?;
    if let Some(version) = &request.cluster_version_set
        && !version.ver.parse::<Version>().is_ok_and(|version| version <= CLUSTER_VERSION_MAX)
    {
        return Err(UntrustedEntry::ClusterVersion(version.ver.clone()));
    }
    if let Some(attributes) = &request.cluster_member_attr_set {
        let id = MemberId(attributes.member_id);
        if !membership.members.contains_key(&id) && !membership.removed.contains(&id) {
            return Err(UntrustedEntry::UnknownMember(id));
        }
    }
    if request.revision_jump.is_some() {
        return Err(UntrustedEntry::RevisionJump);
    }
    if RequestKind::of(&request).is_none() {
        return Err(UntrustedEntry::UnknownRequest);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kvorum_api::etcdserverpb::{InternalRaftRequest, PutRequest};
    use kvorum_api::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
    use prost::Message;

    use super::*;

    fn check(request: InternalRaftRequest) -> Result<(), String> {
        check_untrusted(&request.encode_to_vec().into(), &Membership::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn entries_that_members_cannot_apply_are_refused() {
        let put = || InternalRaftRequest { put: Some(PutRequest::default()), ..InternalRaftRequest::default() };
        assert_eq!(check(put()), Ok(()));
        assert!(check(InternalRaftRequest::default()).is_err());
        for version in ["9.9.0", "none"] {
            let set = ClusterVersionSetRequest { ver: version.to_owned() };
            assert!(check(InternalRaftRequest { cluster_version_set: Some(set), ..put() }).is_err(), "{version}");
        }
        assert!(check(InternalRaftRequest { revision_jump: Some(Default::default()), ..put() }).is_err());
        let stranger = ClusterMemberAttrSetRequest { member_id: 7, ..ClusterMemberAttrSetRequest::default() };
        assert!(check(InternalRaftRequest { cluster_member_attr_set: Some(stranger), ..put() }).is_err());
        assert!(check_untrusted(&Bytes::from_static(&[0xff; 4]), &Membership::default()).is_err());
    }
}
