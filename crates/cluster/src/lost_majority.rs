//! Decides whether a survivor may continue its cluster after the majority of the voters is lost (`kvorumutl recover`).
//!
//! The survivor [forces](crate::forced) a new cluster, and keeps a *seat* for each other member: a learner at the old
//! peer URLs, with the id that a [repair](crate::repair) would have given it. To that member, the recovery looks like a
//! repair whose membership changes are done, so it joins and asks for its promotion by the usual rules.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use kvorum_api::{MemberId, Position};
use kvorum_store::Member;
use serde::{Deserialize, Serialize};

use crate::PeerMembers;
use crate::reconfiguration::majority;
use crate::successor::successor_id;
use crate::survey::{Standing, Survey};
use crate::verdict::{Answer, rejection_of};

/// What is left of each member, as one survivor sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Census {
    pub rows: Vec<CensusRow>,
    /// Why this survivor must not continue alone. `None` if it may.
    pub veto: Option<Veto>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CensusRow {
    /// The member's name and peer URLs.
    pub member: String,
    pub is_own: bool,
    pub is_voter: bool,
    pub fate: Fate,
}

/// What has become of a member. A position is that of its last log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    Sound(Position),
    OlderCopy(Position),
    /// It runs and votes, but its database is damaged.
    Damaged(Position),
    /// It runs etcd, which does not tell where its log ends.
    Running,
    /// Its port is open, but it has not said what it has.
    Starting,
    /// It runs, but requests to it fail, usually over a certificate.
    Rejecting,
    EmptyDisk,
    UnusableFiles,
    /// It runs on the data of another cluster, or of another restore.
    OtherData,
    Silent,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Veto {
    #[error(
        "enough members run for a quorum, so the majority is not lost. If the cluster does not work, run `kvorumctl \
         why`. If the other members have the wrong data, stop them first"
    )]
    Quorum,
    #[error(
        "this member has no intact data. Run the command at a member that has; `kvorumctl why` names it. If there is \
         none, restore a backup"
    )]
    NoData,
    #[error("{0} has newer data: run the command there. To give those data up, stop that member first")]
    NewerSurvivor(String),
    #[error("{0} is starting or frozen, and may have newer data. Try again when it answers, or stop it")]
    UnknownSurvivor(String),
    #[error(
        "{member} runs, and may have newer data or a quorum, but this member cannot ask it: {reason}. Correct that, \
         and the cluster may work again. To give that member's data up, stop it first"
    )]
    RejectingSurvivor { member: String, reason: String },
    #[error(
        "{0} runs etcd, which does not say how new its data are. Compare the members' raft terms and indexes with \
         `kvorumctl endpoint status`. If that member is ahead, start it with --force-new-cluster instead. Otherwise \
         stop it first"
    )]
    UncomparableSurvivor(String),
    #[error("the log of this member has changed since you were asked. Run the command again")]
    LogHasChanged,
    #[error("cannot keep a copy of the data: {0}. Make room, or copy the data elsewhere and add --no-copy")]
    CopyFailed(String),
}

impl Fate {
    /// The end of the log, if a cluster can continue from the member's data.
    pub fn usable_log(self) -> Option<Position> {
        if let Self::Sound(last) | Self::OlderCopy(last) = self { Some(last) } else { None }
    }

    fn of_standing(standing: &Standing) -> Self {
        match standing {
            Standing { is_damaged: true, last, .. } => Self::Damaged(*last),
            Standing { ticket: Some(_), last, .. } => Self::OlderCopy(*last),
            Standing { last, .. } => Self::Sound(*last),
        }
    }

    fn of_peer(member: &Member, cluster: &PeerMembers, survey: &Survey, lists: &BTreeMap<String, Answer>) -> Self {
        if let Some(witness) = survey.witness(cluster.cluster_id, member) {
            let is_other = witness.cluster.history.zip(cluster.history).is_some_and(|(its, own)| its != own);
            let fate = witness.standing.as_ref().map_or(Self::Running, Self::of_standing);
            return if is_other { Self::OtherData } else { fate };
        }

        // Among the answers at several URLs, a failure says less than any other sign of life.
        let answers = member.peer_urls.iter().filter_map(|url| lists.get(url));
        match answers.min_by_key(|answer| (**answer == Answer::Silent, matches!(answer, Answer::Rejected(_)))) {
            None | Some(Answer::Silent) => Self::Silent,
            Some(Answer::Rejected(_)) => Self::Rejecting,
            Some(Answer::Cluster(list)) if list.cluster_id != cluster.cluster_id => Self::OtherData,
            Some(Answer::Cluster(_) | Answer::Starting) => Self::Starting,
            Some(Answer::Empty | Answer::EmptyButRejected(_) | Answer::Joining) => Self::EmptyDisk,
            Some(Answer::Repairing) => Self::UnusableFiles,
        }
    }
}

impl Census {
    /// Judges for the member with the standing `own`, whose member list is `cluster`.
    ///
    /// Two survivors that reach each other never both continue. Each opens its port before it asks, so the later one
    /// finds the other starting, or with a quorum.
    pub fn take(own: &Standing, cluster: &PeerMembers, survey: &Survey, lists: &BTreeMap<String, Answer>) -> Self {
        let row_of = |member: &Member| {
            let is_own = member.id == own.member_id;
            let fate = if is_own { Fate::of_standing(own) } else { Fate::of_peer(member, cluster, survey, lists) };
            CensusRow { member: member.to_string(), is_own, is_voter: !member.is_learner, fate }
        };
        let mut census = Self { rows: cluster.members.iter().map(row_of).collect(), veto: None };
        census.rows.sort_by(|one, other| one.member.cmp(&other.member));

        let has_quorum = survey.current_list(cluster.cluster_id).is_some();
        let is_unheard_peer =
            |member: &&Member| member.id != own.member_id && survey.witness(cluster.cluster_id, member).is_none();
        let rejection = cluster.members.iter().filter(is_unheard_peer).find_map(|member| {
            let reason = rejection_of(member, lists)?.to_owned();
            Some(Veto::RejectingSurvivor { member: member.to_string(), reason })
        });
        census.veto = if has_quorum { Some(Veto::Quorum) } else { census.find_veto(rejection) };

        let may_be_newer = |row: &CensusRow| matches!(row.fate, Fate::Running | Fate::Starting | Fate::Rejecting);
        let is_informed = census.own_log().is_some() && !census.rows.iter().any(may_be_newer);
        assert!(is_informed || census.veto.is_some(), "a survivor continues only if it knows every running log");

        let mut logs = census.rows.iter().filter_map(|row| row.fate.usable_log());
        let is_newest = census.own_log().is_some_and(|own| !logs.any(|other| own.is_older_than(other)));
        assert!(is_newest || census.veto.is_some(), "only the survivor with the newest log continues");
        census
    }

    /// The end of the survivor's own log, if its data are usable.
    pub fn own_log(&self) -> Option<Position> {
        self.rows.iter().find(|row| row.is_own)?.fate.usable_log()
    }

    /// `rejection` is the veto of a member that runs but cannot be asked.
    fn find_veto(&self, rejection: Option<Veto>) -> Option<Veto> {
        let voters = self.rows.iter().filter(|row| row.is_voter);
        let voting = voters.clone().filter(|row| matches!(row.fate, Fate::Sound(_) | Fate::Damaged(_) | Fate::Running));
        if voting.count() >= majority(voters.count()) {
            return Some(Veto::Quorum);
        }
        if self.own_log().is_none() {
            return Some(Veto::NoData);
        }

        // A member that runs may have newer data unless it has said otherwise.
        let with = |fate: Fate| self.rows.iter().find(|row| row.fate == fate).map(|row| row.member.clone());
        let unknown = rejection.or_else(|| with(Fate::Starting).map(Veto::UnknownSurvivor));
        if let Some(veto) = unknown.or_else(|| with(Fate::Running).map(Veto::UncomparableSurvivor)) {
            return Some(veto);
        }

        let rank = |row: &&CensusRow| (row.fate.usable_log().map(|last| (last.term, last.index)), row.is_own);
        let newest = self.rows.iter().max_by_key(rank)?;
        (!newest.is_own).then(|| Veto::NewerSurvivor(newest.member.clone()))
    }
}

impl From<Veto> for Census {
    fn from(veto: Veto) -> Self {
        Self { rows: Vec::new(), veto: Some(veto) }
    }
}

/// The learners that the survivor `own` adds in the places of the other `members`.
pub fn seats<'m>(members: impl IntoIterator<Item = &'m Member>, own: MemberId) -> Vec<Member> {
    let seat_of = |old: &Member| Member {
        id: successor_id(old),
        peer_urls: old.peer_urls.clone(),
        is_learner: true,
        ..Member::default()
    };
    members.into_iter().filter(|member| member.id != own).map(seat_of).collect()
}
