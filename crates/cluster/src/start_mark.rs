//! Lets a member with an empty disk recognize its own entry in the log, before it runs raft.
//!
//! At etcd's peer port, only the member list shows what was committed. So the member publishes its client URLs with a
//! random fragment, as in `http://10.0.0.3:2379#starting-9f3c`. Clients ignore the fragment, and the member's ordinary
//! publication removes it. Marked URLs do not show that the member has run, so an interrupted start can be repeated.

use kvorum_store::Member;

const FRAGMENT_PREFIX: &str = "#starting-";

/// A random number that tells one start of a member from all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StartMark(pub u64);

impl StartMark {
    /// The mark in the member's client URLs, if they have one.
    pub fn of(member: &Member) -> Option<Self> {
        let (_, digits) = member.client_urls.first()?.rsplit_once(FRAGMENT_PREFIX)?;
        u64::from_str_radix(digits, 16).ok().map(Self)
    }

    pub fn add_to(self, client_url: &str) -> String {
        format!("{client_url}{FRAGMENT_PREFIX}{:x}", self.0)
    }
}

/// Whether the member has published its client URLs without a mark, as only a running member does.
pub fn has_published(member: &Member) -> bool {
    member.has_started() && StartMark::of(member).is_none()
}
