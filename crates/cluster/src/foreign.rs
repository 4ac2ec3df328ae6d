//! Detects a member that runs with the data of another cluster: directories of two clusters were swapped, a volume was
//! attached to the wrong machine, or a snapshot was restored next to a cluster that is still running. Its clients would
//! get data from the wrong cluster.
//!
//! Two things prove it, and a member that finds either serves no clients:
//!
//! - With a leader (or alone): it runs at another cluster's address. Members of that cluster expect one of theirs at
//!   this peer port, while the member list in its own data has it elsewhere, and no member of its own cluster reaches
//!   it here.
//! - Without a leader: its cluster can no longer have a majority, because members of another cluster answer at too many
//!   addresses of the list.
//!
//! It stops, except that the second is also what members see while they are restored in place one by one: first the new
//! ones, then the last old ones. These keep running.
//!
//! Members that do not answer prove nothing: after a power cut one has to be the first. And if another cluster has
//! taken over an address, the members that still have a majority continue.
//!
//! This module only decides; the transport supplies what is known about the other members.

use std::fmt;
use std::path::PathBuf;

use kvorum_api::MemberId;
use kvorum_store::Member;

use kvorum_base::ids::to_hex;

/// What answers at the address of another member in the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    Silent,
    Connected,
    /// A member of the cluster with this id answers there.
    OtherCluster(u64),
}

/// A member of another cluster that expects one of its own at this member's peer port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub cluster_id: u64,
    pub member_id: MemberId,
    /// The peer URLs that it announces; may be empty.
    pub peer_urls: String,
}

/// What a member knows about itself and the other members.
#[derive(Clone, Debug)]
pub struct MemberView {
    pub data_dir: PathBuf,
    pub cluster_id: u64,
    /// This member's entry in the member list of its data; `None` until its log has reached it.
    pub own: Option<Member>,
    /// All peer URLs it listens on or advertises.
    pub configured_urls: Vec<String>,
    /// The other voters in the list, and what answers at their addresses.
    pub voters: Vec<(Member, ProbeResult)>,
    pub has_leader: bool,
    /// A member of its own cluster has reached it at its peer port.
    pub is_reached: bool,
    pub callers: Vec<Caller>,
    /// It has served clients since it was started.
    pub has_served: bool,
}

/// Why a member must not serve. `Display` says what happened, to which directory, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misplaced {
    text: String,
    /// Otherwise the member keeps running, and serves again if its cluster comes back.
    pub must_stop: bool,
}

impl MemberView {
    /// Whether its own cluster expects this member where it runs. Then no further proof is needed.
    pub fn is_at_home(&self) -> bool {
        let Some(own) = &self.own else { return true };
        self.is_reached || own.peer_urls.iter().any(|url| self.configured_urls.contains(url))
    }

    /// The check for a running member.
    pub fn judge(&self) -> Result<(), Misplaced> {
        if self.has_leader { self.check_address() } else { self.check_majority() }
    }

    /// Whether another cluster expects one of its members here, and its own does not.
    pub fn check_address(&self) -> Result<(), Misplaced> {
        match (&self.own, self.callers.first()) {
            (Some(own), Some(caller)) if !self.is_at_home() => Err(self.at_address_of(own, caller)),
            _ => Ok(()),
        }
    }

    fn check_majority(&self) -> Result<(), Misplaced> {
        let foreign = self.foreign();
        let is_voter = self.own.as_ref().is_some_and(|own| !own.is_learner);
        let voters = self.voters.len() + usize::from(is_voter);
        if foreign.is_empty() || voters - foreign.len() > voters / 2 {
            return Ok(());
        }
        Err(self.without_majority(&foreign, voters))
    }

    /// The voters at whose addresses another cluster answers, each with the id of that cluster.
    pub fn foreign(&self) -> Vec<(Member, u64)> {
        let foreign = self.voters.iter().filter_map(|(member, contact)| match contact {
            ProbeResult::OtherCluster(cluster_id) => Some((member.clone(), *cluster_id)),
            ProbeResult::Silent | ProbeResult::Connected => None,
        });
        foreign.collect()
    }

    fn at_address_of(&self, own: &Member, caller: &Caller) -> Misplaced {
        let other = to_hex(caller.cluster_id);
        let text = format!(
            "data directory {} belongs to cluster {}, but this is the address of a member of cluster {other}: its member {} ({}) \
             connects here, and the member list in the directory has this member at {}, not at {}. Wrong --data-dir? If this \
             member was moved here on purpose, remove the member that was here before from cluster {other}",
            self.data_dir.display(),
            to_hex(self.cluster_id),
            to_hex(caller.member_id),
            caller.peer_urls,
            own.peer_urls.join(","),
            self.configured_urls.join(",")
        );
        Misplaced { text, must_stop: true }
    }

    fn without_majority(&self, foreign: &[(Member, u64)], voters: usize) -> Misplaced {
        let found =
            foreign.iter().map(|(member, cluster_id)| format!("{member} (now of cluster {})", to_hex(*cluster_id)));
        let text = format!(
            "data directory {} belongs to cluster {}, which cannot have a majority: of its {voters} voting members, another \
             cluster answers for {}. Wrong --data-dir? Start each member with the directory of its own cluster. If \
             the members are being restored from a snapshot, restore the remaining ones too",
            self.data_dir.display(),
            to_hex(self.cluster_id),
            found.collect::<Vec<_>>().join(", ")
        );
        // A member publishes its client URLs when its cluster first has a leader.
        let is_new = self.own.as_ref().is_none_or(|own| own.client_urls.is_empty());
        Misplaced { text, must_stop: !is_new && !self.has_served }
    }
}

impl fmt::Display for Misplaced {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: u64 = 0xb;
    const OTHER: u64 = 0xa;

    fn member(id: MemberId) -> Member {
        Member { id, peer_urls: vec![format!("http://b{id:x}:2380")], ..Member::default() }
    }

    /// Member 1 of cluster b, at its address in the member list.
    fn at_home(contacts: &[ProbeResult]) -> MemberView {
        MemberView {
            data_dir: PathBuf::from("/data"),
            cluster_id: OWN,
            own: Some(member(MemberId(1))),
            configured_urls: member(MemberId(1)).peer_urls,
            voters: (2..).map(MemberId).map(member).zip(contacts.iter().copied()).collect(),
            has_leader: false,
            is_reached: false,
            callers: Vec::new(),
            has_served: false,
        }
    }

    fn caller() -> Caller {
        Caller { cluster_id: OTHER, member_id: MemberId(7), peer_urls: "http://a1:2380".to_owned() }
    }

    #[test]
    fn silent_members_prove_nothing_while_a_majority_is_possible() {
        use ProbeResult::{Connected, OtherCluster, Silent};
        let foreign = OtherCluster(OTHER);
        for (contacts, is_fine) in [
            (&[][..], true),
            (&[Silent, Silent], true),
            (&[Connected, foreign], true),
            (&[Silent, foreign], true),
            (&[foreign, foreign], false),
            (&[foreign], false),
            (&[Connected, Silent, foreign, foreign], true),
            (&[Connected, foreign, foreign, foreign], false),
        ] {
            assert_eq!(at_home(contacts).judge().is_ok(), is_fine, "{contacts:?}");
            let led = MemberView { has_leader: true, ..at_home(contacts) };
            assert_eq!(led.judge(), Ok(()), "{contacts:?}: a leader has a majority");
        }
        let mut learner = at_home(&[Connected, foreign]);
        learner.own = Some(Member { is_learner: true, ..member(MemberId(1)) });
        assert!(learner.judge().is_err(), "a learner is no part of a majority");
        let text = at_home(&[foreign, foreign]).judge().expect_err("no majority").to_string();
        assert!(
            text.starts_with("data directory /data belongs to cluster b, which cannot have a majority: of its 3 "),
            "{text}"
        );
        assert!(
            text.contains("2 (http://b2:2380) (now of cluster a), 3 (http://b3:2380) (now of cluster a)"),
            "{text}"
        );
    }

    #[test]
    fn members_keep_running_while_their_cluster_is_restored_in_place() {
        let restored = at_home(&[ProbeResult::OtherCluster(OTHER); 2]);
        let own = Some(Member { client_urls: vec!["http://b1:2379".to_owned()], ..member(MemberId(1)) });
        let swapped = MemberView { own, ..restored.clone() };
        let last_old = MemberView { has_served: true, ..swapped.clone() };
        let must_stop = [restored, last_old, swapped].map(|view| view.judge().expect_err("no majority").must_stop);
        assert_eq!(must_stop, [false, false, true]);
    }

    /// What counts is which cluster expects the member here, not whether it is alone or has a majority.
    #[test]
    fn a_member_at_the_address_of_another_cluster_stops() {
        for contacts in
            [&[][..], &[ProbeResult::Connected, ProbeResult::Connected], &[ProbeResult::Silent, ProbeResult::Silent]]
        {
            let elsewhere = MemberView {
                configured_urls: vec!["http://a3:2380".to_owned()],
                has_leader: true,
                callers: vec![caller()],
                ..at_home(contacts)
            };
            let text = elsewhere.judge().expect_err("the member is misplaced").to_string();
            assert!(text.contains("member 7 (http://a1:2380) connects here"), "{text}");
            assert!(text.contains("at http://b1:2380, not at http://a3:2380"), "{text}");
            // The member has moved, and no other cluster claims the address.
            assert_eq!(MemberView { callers: Vec::new(), ..elsewhere.clone() }.judge(), Ok(()));
            // Its flags are outdated, but its own cluster reaches it here: the other cluster is wrong.
            assert_eq!(MemberView { is_reached: true, ..elsewhere.clone() }.judge(), Ok(()));
            assert_eq!(MemberView { own: None, ..elsewhere.clone() }.judge(), Ok(()), "it is still joining");
            // Without a leader it serves no client, and its own cluster may still reach it.
            assert_eq!(MemberView { has_leader: false, ..elsewhere }.judge(), Ok(()));
            assert_eq!(MemberView { has_leader: true, callers: vec![caller()], ..at_home(contacts) }.judge(), Ok(()));
        }
    }
}
