//! Lists members without a working connection to this one, for log lines.

use kvorum_api::MemberId;
use kvorum_store::Membership;

/// Lists the unreachable members, for example `b (http://10.0.0.2:2380), c (http://10.0.0.3:2380)`. `None` if all
/// members are reachable.
pub fn unreachable_members(membership: &Membership, is_reachable: impl Fn(MemberId) -> bool) -> Option<String> {
    let others = membership.members.iter().filter(|(id, _)| !is_reachable(**id));
    let described: Vec<String> = others.map(|(_, member)| member.to_string()).collect();
    (!described.is_empty()).then(|| described.join(", "))
}

#[cfg(test)]
mod tests {
    use kvorum_store::Member;

    use super::*;

    #[test]
    fn members_are_named_with_their_addresses() {
        let mut membership = Membership::default();
        for (id, name) in [(0xa, "a"), (0xb, "b"), (0xc, "")] {
            let peer_urls = vec![format!("http://host-{id:x}:2380")];
            let member = Member { id: MemberId(id), name: name.to_owned(), peer_urls, ..Member::default() };
            membership.members.insert(MemberId(id), member);
        }
        let unreachable = unreachable_members(&membership, |id| id == MemberId(0xa));
        assert_eq!(unreachable.as_deref(), Some("b (http://host-b:2380), c (http://host-c:2380)"));
        assert_eq!(unreachable_members(&membership, |_| true), None);
    }
}
