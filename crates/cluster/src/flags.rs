//! Compares the cluster that a restarting member's flags describe with the cluster in its data. The data win, so a
//! difference causes only a warning.
//!
//! Operators write the flags once, while members are added, removed and moved later. A difference that such changes
//! explain is not reported. Neither is a different cluster token, which is common after a restore.

use std::collections::BTreeMap;

use kvorum_api::MemberId;
use kvorum_base::ids;
use kvorum_store::{Member, MemberChange, Membership};

use crate::bootstrap::InitialCluster;

/// How the flags differ from the data.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagsDiffer {
    #[error("they have the members {}, and no trace of {} in --initial-cluster", listed(.stored), listed(.unknown))]
    UnknownMembers { stored: Vec<Member>, unknown: Vec<Member> },
}

fn listed(members: &[Member]) -> String {
    let pairs = members.iter().flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    pairs.collect::<Vec<_>>().join(",")
}

/// The stored membership with `changes` applied: the changes in the log that the database does not have yet.
pub fn after_changes(stored: &Membership, changes: impl Iterator<Item = MemberChange>) -> Membership {
    let mut membership = stored.clone();
    for change in changes {
        if let MemberChange::Remove { id } = change {
            membership.removed.insert(id);
        }
        apply(&mut membership.members, change);
    }
    membership
}

/// Fails if `--initial-cluster` names members of which the data have no trace. `membership` is the result of
/// [`after_changes`].
pub fn compare(flags: &InitialCluster, own_id: MemberId, membership: &Membership) -> Result<(), FlagsDiffer> {
    let Membership { members, removed, .. } = membership;
    // There is nothing to compare if a joining member has not applied its own addition yet, or if `--initial-cluster`
    // is invalid, which is allowed after the first start.
    let Some((own, named)) = members.get(&own_id).zip(flags.named_members().ok()) else { return Ok(()) };

    let advertised: Vec<String> = flags.advertised_peer_urls.iter().map(ToString::to_string).collect();
    let is_at = |member: &Member, urls: &[String]| member.peer_urls.iter().any(|url| urls.contains(url));
    let configured = named.into_iter().map(|(name, urls)| {
        let peer_urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
        Member { id: MemberId(ids::member_id(&peer_urls, &flags.token, None)), name, peer_urls, ..Member::default() }
    });
    let configured: Vec<Member> = configured.collect();

    let is_known = |one: &Member| {
        members.contains_key(&one.id)
            || removed.contains(&one.id)
            || members.values().any(|member| is_at(member, &one.peer_urls))
    };
    let mut unknown: Vec<Member> = configured.iter().filter(|one| !is_known(one)).cloned().collect();

    // Different clusters often use the same member names. So a matching name counts only if an id or a URL also ties
    // the flags to the data.
    if unknown.len() < configured.len() || is_at(own, &advertised) {
        unknown.retain(|one| one.name != flags.name && members.values().all(|member| member.name != one.name));
        // A member that joined later and was removed leaves only an id, which cannot be derived from the flags. Each
        // such id may explain one unknown member.
        let nameless = removed.iter().filter(|id| configured.iter().all(|one| one.id != **id));
        if unknown.len() <= nameless.count() {
            return Ok(());
        }
    }

    match unknown.is_empty() {
        true => Ok(()),
        false => Err(FlagsDiffer::UnknownMembers { stored: members.values().cloned().collect(), unknown }),
    }
}

fn apply(members: &mut BTreeMap<MemberId, Member>, change: MemberChange) {
    match change {
        MemberChange::Add { id, name, peer_urls, learner, .. } => {
            members.entry(id).or_insert(Member { id, name, peer_urls, is_learner: learner, ..Member::default() });
        }
        MemberChange::Update { id, peer_urls } => {
            members.entry(id).and_modify(|member| member.peer_urls = peer_urls);
        }
        MemberChange::Remove { id } => drop(members.remove(&id)),
        MemberChange::Promote { id } => {
            members.entry(id).and_modify(|member| member.is_learner = false);
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_base::urls::Url;

    use super::*;
    use crate::bootstrap::ClusterState;

    fn url(host: &str) -> String {
        format!("http://{host}:2380")
    }

    fn founder(host: &str) -> MemberId {
        MemberId(ids::member_id(&[url(host)], "token", None))
    }

    fn add(id: MemberId, name: &str, host: &str) -> MemberChange {
        MemberChange::Add { id, name: name.to_owned(), peer_urls: vec![url(host)], learner: false, learners_max: None }
    }

    #[test]
    fn changes_in_the_log_make_learners_and_voters() {
        let id = MemberId(7);
        let name = String::new();
        let added =
            || MemberChange::Add { id, name: name.clone(), peer_urls: vec![], learner: true, learners_max: None };

        let with_learner = after_changes(&Membership::default(), [added()].into_iter());
        assert!(with_learner.members[&id].is_learner);

        let promoted = after_changes(&with_learner, [MemberChange::Promote { id }].into_iter());
        assert!(!promoted.members[&id].is_learner);
    }

    /// Starts the data of m1, of a cluster that m1 and m2 founded at a and b, as the first member in `pairs`.
    fn judged(pairs: &[(&str, &str)], changes: &[MemberChange]) -> Result<(), FlagsDiffer> {
        let flags = InitialCluster {
            name: pairs[0].0.to_owned(),
            data_dir: Default::default(),
            state: ClusterState::New,
            members: pairs.iter().map(|(name, host)| format!("{name}={},", url(host))).collect(),
            token: "token".to_owned(),
            advertised_peer_urls: vec![Url::parse(&url(pairs[0].1)).expect("a URL")],
            max_learners: 1,
            request_timeout: Default::default(),
        };
        let founders = [add(founder("a"), "m1", "a"), add(founder("b"), "m2", "b")];
        compare(&flags, founder("a"), &after_changes(&Membership::default(), founders.iter().chain(changes).cloned()))
    }

    #[test]
    fn changes_of_the_membership_explain_old_flags() {
        let founders = [("m1", "a"), ("m2", "b")];
        let three = [("m1", "a"), ("m2", "b"), ("m3", "c")];
        let moved = |id, host| MemberChange::Update { id, peer_urls: vec![url(host)] };
        let joined = add(MemberId(3), "m3", "c");
        assert_eq!(judged(&founders[..1], &[]), Ok(()));
        assert_eq!(judged(&founders, &[joined.clone(), MemberChange::Remove { id: founder("b") }]), Ok(()));
        assert_eq!(judged(&founders, &[moved(founder("a"), "x"), moved(founder("b"), "y")]), Ok(()));
        assert_eq!(judged(&three, &[joined.clone(), moved(MemberId(3), "z")]), Ok(()));
        assert_eq!(judged(&three, &[joined, MemberChange::Remove { id: MemberId(3) }]), Ok(()));
        assert_eq!(judged(&[("renamed", "a"), ("m2", "b")], &[]), Ok(()));
    }

    #[test]
    fn flags_of_another_cluster_are_noticed() {
        let unknown = |pairs, changes| match judged(pairs, changes) {
            Err(FlagsDiffer::UnknownMembers { unknown, .. }) => unknown.len(),
            other => panic!("{other:?}"),
        };
        assert_eq!(unknown(&[("m1", "x"), ("m2", "y")], &[]), 2);
        assert_eq!(unknown(&[("m1", "a"), ("m3", "c")], &[]), 1);
        let removal = [MemberChange::Remove { id: founder("b") }];
        assert_eq!(unknown(&[("m1", "a"), ("m2", "b"), ("m3", "c")], &removal), 1);
    }
}
