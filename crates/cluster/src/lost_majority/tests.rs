use kvorum_api::{HistoryName, LogIndex, Term};

use super::Fate::*;
use super::*;
use crate::successor::{is_seat_of, promotes_itself};
use crate::survey::{Ticket, Witness};

const OLD: Position = Position { index: LogIndex(90), term: Term(2) };
const NEW: Position = Position { index: LogIndex(80), term: Term(3) };

fn member(number: u64) -> Member {
    let peer_urls = vec![format!("http://m{number}:2380")];
    Member { id: MemberId(number), name: format!("m{number}"), peer_urls, ..Member::default() }
}

fn standing(member_id: MemberId, fate: Fate) -> Option<Standing> {
    let (Sound(last) | OlderCopy(last) | Damaged(last)) = fate else { return None };
    let ticket = matches!(fate, OlderCopy(_)).then_some(Ticket(1));
    Some(Standing { member_id, last, ticket, is_damaged: matches!(fate, Damaged(_)), ..Standing::default() })
}

/// The veto at m1 if m1, m2 and so on have these fates.
fn veto(fates: &[Fate], is_current: bool) -> Option<Veto> {
    let members = (1..=fates.len() as u64).map(member).collect();
    let cluster = PeerMembers { members, history: Some(HistoryName::ORIGINAL), ..PeerMembers::default() };
    let mut survey = Survey::default();
    let mut lists = BTreeMap::new();
    for (member, &fate) in cluster.members.iter().zip(fates).skip(1) {
        let url = member.peer_urls[0].clone();
        let answer = match fate {
            Silent => Answer::Silent,
            Rejecting => Answer::Rejected("bad certificate".to_owned()),
            Starting => Answer::Cluster(cluster.clone()),
            EmptyDisk => Answer::Joining,
            UnusableFiles => Answer::Repairing,
            _ => {
                let history = if fate == OtherData { Some(HistoryName(77)) } else { cluster.history };
                let cluster = PeerMembers { history, ..cluster.clone() };
                let witness = Witness { cluster: cluster.clone(), is_current, standing: standing(member.id, fate) };
                survey.0.insert(url.clone(), witness);
                Answer::Cluster(cluster)
            }
        };
        lists.insert(url, answer);
    }

    let census = Census::take(&standing(MemberId(1), fates[0]).expect("m1 has a log"), &cluster, &survey, &lists);
    assert_eq!(census.rows.iter().map(|row| row.fate).collect::<Vec<_>>(), fates);
    census.veto
}

#[test]
fn only_the_newest_survivor_of_a_lost_majority_may_continue() {
    let m2 = || member(2).to_string();
    let rejecting = Veto::RejectingSurvivor { member: m2(), reason: "bad certificate".to_owned() };
    for (fates, expected) in [
        (&[Sound(OLD), Silent, EmptyDisk][..], None),
        (&[Sound(OLD), UnusableFiles, OtherData], None),
        (&[OlderCopy(NEW), Sound(OLD), Silent], None),
        (&[Sound(OLD), Sound(OLD), Silent, Silent], None),
        (&[Sound(OLD), Damaged(NEW), Silent, Silent], None),
        (&[Sound(OLD)], Some(Veto::Quorum)),
        (&[Sound(NEW), Sound(OLD), Silent], Some(Veto::Quorum)),
        (&[Sound(NEW), Running, Silent], Some(Veto::Quorum)),
        (&[Sound(NEW), Damaged(OLD), Silent], Some(Veto::Quorum)),
        (&[Damaged(NEW), Silent, Silent], Some(Veto::NoData)),
        (&[Sound(NEW), Starting, Silent], Some(Veto::UnknownSurvivor(m2()))),
        (&[Sound(NEW), Rejecting, Rejecting], Some(rejecting.clone())),
        (&[Sound(NEW), Rejecting, Silent, Silent, Silent], Some(rejecting)),
        (&[Sound(NEW), Running, Silent, Silent, Silent], Some(Veto::UncomparableSurvivor(m2()))),
        (&[Sound(OLD), Sound(NEW), Silent, Silent], Some(Veto::NewerSurvivor(m2()))),
        (&[Sound(OLD), OlderCopy(NEW), Silent], Some(Veto::NewerSurvivor(m2()))),
    ] {
        assert_eq!(veto(fates, false), expected, "{fates:?}");
    }
}

#[test]
fn a_survivor_that_has_continued_already_is_a_quorum() {
    assert_eq!(veto(&[Sound(NEW), OtherData, Silent, Silent], true), Some(Veto::Quorum));
}

#[test]
fn only_former_voters_promote_themselves_from_their_seats() {
    let members = [member(1), member(2), Member { is_learner: true, ..member(3) }];
    let [voter, learner] = &seats(&members, MemberId(1))[..] else { panic!("two seats are kept") };
    assert!(is_seat_of(voter, MemberId(2)) && promotes_itself(voter.id));
    assert!(is_seat_of(learner, MemberId(3)) && !promotes_itself(learner.id));
    assert!(!is_seat_of(voter, MemberId(3)));
}
