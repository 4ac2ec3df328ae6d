//! Checks entries that anyone may have posted to a peer port. An entry that members cannot apply must not get into the
//! log: it would stop all of them, at every start.

use bytes::Bytes;
use kvorum_api::MemberId;

use crate::decode::decode_request;
use crate::member::Membership;
use crate::request_kind::RequestKind;
use crate::version::{CLUSTER_VERSION_MAX, Version};

/// Checks that every member can apply the entry.
///
/// # Errors
/// The reason why not.
pub fn check_untrusted(data: &Bytes, membership: &Membership) -> Result<(), String> {
    let request = decode_request(data).map_err(|error| format!("it cannot be read: {error}"))?;
    if let Some(version) = &request.cluster_version_set
        && !version.ver.parse::<Version>().is_ok_and(|version| version <= CLUSTER_VERSION_MAX)
    {
        return Err(format!("it sets the cluster version {:?}", version.ver));
    }
    if let Some(attributes) = &request.cluster_member_attr_set {
        let id = MemberId(attributes.member_id);
        if !membership.members.contains_key(&id) && !membership.removed.contains(&id) {
            return Err(format!("it describes member {id:x}, which is unknown"));
        }
    }
    if RequestKind::of(&request).is_none() {
        return Err("it contains no known request".to_owned());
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
        check_untrusted(&request.encode_to_vec().into(), &Membership::default())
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
        let stranger = ClusterMemberAttrSetRequest { member_id: 7, ..ClusterMemberAttrSetRequest::default() };
        assert!(check(InternalRaftRequest { cluster_member_attr_set: Some(stranger), ..put() }).is_err());
        assert!(check_untrusted(&Bytes::from_static(&[0xff; 4]), &Membership::default()).is_err());
    }
}
