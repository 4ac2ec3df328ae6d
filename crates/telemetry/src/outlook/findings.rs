//! The outlooks of all members together, for the diagnosis of the cluster.

use kvorum_api::kvorumpb::{Outlook, incident, reserve};

use super::{Verdict, incidents, reserves};
use crate::limits::JUDGED_RESERVES_MAX;

pub struct MemberOutlook<'a> {
    pub id: u64,
    /// How sentences call the member.
    pub name: String,
    pub outlook: &'a Outlook,
}

/// Verdicts with the id of their member. What usually concerns all members alike, such as their authority or a time without leader, is
/// told once, for the member where it is worst.
pub fn verdicts(members: &[MemberOutlook<'_>]) -> Vec<(u64, Verdict)> {
    let mut members: Vec<&MemberOutlook> = members.iter().collect();
    members.sort_by_key(|member| &member.name);
    let mut topics: Vec<(Option<String>, Vec<(&MemberOutlook, Verdict)>)> = Vec::new();
    for member in members {
        for (topic, verdict) in of_member(member) {
            match topics.iter_mut().find(|(known, _)| topic.is_some() && *known == topic) {
                Some((_, verdicts)) => verdicts.push((member, verdict)),
                None => topics.push((topic, vec![(member, verdict)])),
            }
        }
    }
    let once = |(_, mut verdicts): (_, Vec<(&MemberOutlook, Verdict)>)| {
        verdicts.sort_by_key(|(_, verdict)| std::cmp::Reverse(verdict.severity));
        let (member, mut worst) = verdicts.remove(0);
        if !verdicts.is_empty() {
            let others: Vec<&str> = verdicts.iter().map(|(other, _)| &*other.name).collect();
            worst.summary += &format!(" This also concerns {}.", others.join(", "));
        }
        (member.id, worst)
    };
    topics.into_iter().map(once).collect()
}

/// Each verdict with its topic, if other members may share that.
fn of_member(member: &MemberOutlook<'_>) -> Vec<(Option<String>, Verdict)> {
    let MemberOutlook { name, outlook, .. } = member;
    let mut found = Vec::new();
    for reserve in outlook.reserves.iter().take(JUDGED_RESERVES_MAX) {
        let kind = reserve.kind();
        // The rules about the cluster's state report a database that is full, or nearly full without growing.
        if kind == reserve::Kind::Quota && (!reserve.has_end || has_no_space(outlook)) {
            continue;
        }
        let Some(verdict) = reserves::verdict(reserve, name) else { continue };
        let is_shared = kind == reserve::Kind::Quota || !reserves::is_consumed(reserve);
        found.push((is_shared.then(|| format!("{kind:?} {} {}", reserve.name, verdict.cause)), verdict));
    }
    for kind in incidents::kinds() {
        use incident::Kind::{Alarm, ClientTls, LargeRequests, LeaderChange, NoLeader, Overload};
        // The rules about failing requests report these, with their clients.
        if matches!(kind, Overload | LargeRequests) && incidents::is_flood(outlook, kind) {
            continue;
        }
        let topic =
            matches!(kind, NoLeader | LeaderChange | Alarm | ClientTls | LargeRequests).then(|| format!("{kind:?}"));
        found.extend(incidents::verdict(outlook, kind, name).map(|verdict| (topic, verdict)));
    }
    found
}

fn has_no_space(outlook: &Outlook) -> bool {
    incidents::of_kind(outlook, incident::Kind::Alarm).iter().any(|alarm| alarm.is_ongoing && alarm.detail == "NOSPACE")
}
