use kvorum_api::{Fork, HistoryName, Term, raftpb};

use super::*;
use crate::survey::Witness;
use crate::verdict::Caller;

fn member(id: u64) -> Member {
    Member { id: MemberId(id), peer_urls: vec![format!("http://m{id}:2380")], ..Member::default() }
}

fn cluster() -> PeerMembers {
    let members = [1, 2, 3].map(member).into();
    PeerMembers { cluster_id: 77, members, history: Some(HistoryName::ORIGINAL), ..PeerMembers::default() }
}

/// The log of a member in which the term 2 began at entry 5, and the term 3, if it has reached that, at entry 25.
fn standing(id: u64, term: u64, index: u64, waits: bool) -> Standing {
    let last = Position { index: LogIndex(index), term: Term(term) };
    Standing {
        member_id: MemberId(id),
        term: Term(term),
        last,
        committed: last,
        terms: [[2, 5, 22, 1], [3, 25, 33, 2]]
            .into_iter()
            .filter(|[begun, ..]| *begun <= term)
            .map(Into::into)
            .collect(),
        ticket: waits.then_some(Ticket(id)),
        ..Standing::default()
    }
}

fn step_after(change: impl FnOnce(&mut Witness, &mut Witness)) -> Step {
    step_with(&PeerPort { listened: LATE_CALLS_TIME, ..PeerPort::default() }, change)
}

/// Member 1 asks. Member 2 waits too, and has the longest log. Member 3 runs, and has the newest.
fn step_with(port: &PeerPort, change: impl FnOnce(&mut Witness, &mut Witness)) -> Step {
    let witness = |standing| Witness { cluster: cluster(), is_current: false, standing: Some(standing) };
    let (mut second, mut third) = (witness(standing(2, 2, 40, true)), witness(standing(3, 3, 30, false)));
    change(&mut second, &mut third);
    let survey = Survey([("http://m2:2380".to_owned(), second), ("http://m3:2380".to_owned(), third)].into());
    next_step(&standing(1, 2, 10, true), &cluster(), &survey, port, &BTreeMap::new())
}

fn report(sender: u64, confirmed: u64) -> Report {
    Report { sender: MemberId(sender), confirmed: LogIndex(confirmed) }
}

fn of(witness: &mut Witness) -> &mut Standing {
    witness.standing.as_mut().expect("it runs Kvorum")
}

#[test]
fn the_conditions_cover_all_that_any_voter_remembers() {
    let step = step_after(|second, third| {
        of(second).term = Term(7);
        of(third).confirmed.insert(MemberId(1), LogIndex(35));
    });
    let newest = Position { index: LogIndex(30), term: Term(3) };
    let tickets = [Ticket(1), Ticket(2)].into();
    assert_eq!(step, Step::Resume(Resumption { tickets, term: Term(8), newest, lost_until: LogIndex(35) }));
}

#[test]
fn nobody_resumes_while_a_voter_may_have_newer_data() {
    assert_eq!(step_after(|_, third| third.cluster.cluster_id = 78), Step::Wait(Obstacle::Silent(member(3))));
    assert_eq!(step_after(|_, third| third.standing = None), Step::Wait(Obstacle::Unknown(member(3))));
    assert_eq!(step_after(|_, third| third.cluster.members.push(member(4))), Step::Wait(Obstacle::Silent(member(4))));
    let other_history = step_after(|_, third| third.cluster.history = Some(HistoryName(5)));
    assert_eq!(other_history, Step::Wait(Obstacle::OtherHistory(member(3))));
}

#[test]
fn a_member_does_not_wait_for_its_own_successor() {
    let step = step_after(|_, third| third.cluster.members[0].id = MemberId(9));
    assert_eq!(step, Step::Wait(Obstacle::Election));
}

#[test]
fn a_member_that_the_others_do_not_need_is_replaced() {
    assert_eq!(step_after(|second, _| of(second).ticket = None), Step::Wait(Obstacle::Election));
    assert_eq!(step_after(|_, third| third.is_current = true), Step::Replace);
}

#[test]
fn a_member_follows_only_conditions_that_were_made_for_its_present_wait() {
    let Step::Resume(made) = step_after(|_, _| {}) else { panic!("all have answered") };
    let with_leader = |resumption: Resumption| {
        step_after(|second, _| {
            second.is_current = true;
            of(second).resumption = Some(resumption);
        })
    };
    assert_eq!(with_leader(made.clone()), Step::Resume(made.clone()));
    assert_eq!(with_leader(Resumption { tickets: [Ticket(2), Ticket(9)].into(), ..made }), Step::Replace);
}

#[test]
fn conditions_from_another_member_do_not_replace_the_answer_of_a_silent_voter() {
    let Step::Resume(made) = step_after(|_, _| {}) else { panic!("all have answered") };
    let step = step_after(|second, third| {
        *of(second) = Standing { resumption: Some(made), ..standing(2, 2, 40, false) };
        third.cluster.cluster_id = 78;
    });
    assert_eq!(step, Step::Wait(Obstacle::Silent(member(3))));
}

#[test]
fn a_voter_that_no_list_has_is_found_by_its_calls() {
    assert_eq!(step_with(&PeerPort::default(), |_, _| {}), Step::Wait(Obstacle::Callers));
    let caller = Caller { cluster_id: 77, member_id: MemberId(4), peer_urls: "http://m4:2380".to_owned() };
    let port = PeerPort { listened: LATE_CALLS_TIME, strangers: vec![caller], ..PeerPort::default() };
    assert_eq!(step_with(&port, |_, _| {}), Step::Wait(Obstacle::Silent(member(4))));
}

#[test]
fn nobody_waits_for_a_removed_voter() {
    let step = step_after(|second, third| {
        second.cluster.members.push(member(4));
        of(third).removed.insert(MemberId(4));
    });
    assert!(matches!(step, Step::Resume(_)), "{step:?}");
}

#[test]
fn a_member_stays_out_if_the_quorum_went_on_without_its_entries() {
    let step = step_after(|_, third| {
        third.is_current = true;
        of(third).terms[1] = [3, 8, 33, 2].into();
    });
    assert_eq!(step, Step::StayOut);
}

#[test]
fn a_member_is_replaced_only_if_the_quorum_is_known_to_have_its_entries() {
    let runs_etcd = |witness: &mut Witness| (witness.is_current, witness.standing) = (true, None);
    assert_eq!(step_after(|_, third| runs_etcd(third)), Step::Wait(Obstacle::Unproven));
    let with_heartbeat = |sender, commit| {
        let mut heartbeat = raftpb::Message { from: Some(sender), commit: Some(commit), ..Default::default() };
        heartbeat.set_type(raftpb::MessageType::MsgHeartbeat);
        step_with(&PeerPort { report: Report::in_heartbeat(&heartbeat), ..PeerPort::default() }, |_, third| {
            runs_etcd(third)
        })
    };
    assert_eq!(with_heartbeat(3, 11), Step::Replace);
    assert_eq!(with_heartbeat(3, 10), Step::Wait(Obstacle::Unproven));
    assert_eq!(with_heartbeat(2, 11), Step::Wait(Obstacle::Unproven));

    let has_only_heard_of_the_entries = step_after(|second, third| {
        runs_etcd(second);
        third.is_current = true;
        *of(third) = Standing { confirmed: [(MemberId(1), LogIndex(20))].into(), ..standing(3, 2, 6, false) };
    });
    assert_eq!(has_only_heard_of_the_entries, Step::Wait(Obstacle::Unproven));

    let has_hearsay_among_members_of_kvorum = step_after(|second, third| {
        (second.is_current, third.is_current) = (true, true);
        *of(second) = standing(2, 2, 6, false);
        *of(third) = Standing { confirmed: [(MemberId(1), LogIndex(20))].into(), ..standing(3, 2, 6, false) };
    });
    assert_eq!(has_hearsay_among_members_of_kvorum, Step::Wait(Obstacle::Unproven));

    let has_forgotten_the_term = step_after(|_, third| {
        third.is_current = true;
        *of(third) = Standing { terms: vec![[200, 900, 44, 199].into()], ..standing(3, 200, 950, false) };
    });
    assert_eq!(has_forgotten_the_term, Step::Wait(Obstacle::Unproven));
}

#[test]
fn the_log_proves_the_entries_when_the_record_of_the_next_term_is_lost() {
    let step_with_ends = |term_ends| {
        step_after(|_, third| {
            third.is_current = true;
            let terms = vec![[2, 5, 22, 1].into(), [4, 27, 44, 3].into()];
            *of(third) = Standing { terms, term_ends, ..standing(3, 4, 30, false) };
        })
    };
    let end = |index| vec![Position { index: LogIndex(index), term: Term(2) }];
    assert_eq!(step_with_ends(end(10)), Step::Replace);
    assert_eq!(step_with_ends(end(9)), Step::Wait(Obstacle::Unproven));
}

/// A leader may crash before anybody has recorded its term, and a copy may lack the record of its last term.
#[test]
fn among_members_of_kvorum_no_record_of_a_term_is_needed() {
    let step = step_after(|second, third| {
        (second.is_current, third.is_current) = (true, true);
        of(second).terms.clear();
        let confirmed = [(MemberId(1), LogIndex(20))].into();
        *of(third) = Standing { confirmed, terms: vec![[4, 25, 44, 3].into()], ..standing(3, 4, 30, false) };
    });
    assert_eq!(step, Step::Replace);
}

#[test]
fn a_report_of_loss_counts_only_if_a_listed_member_repeats_it() {
    let own = standing(1, 2, 10, false);
    let outdated = PeerMembers { members: [1, 2].map(member).into(), ..cluster() };
    let survey = |confirmed: u64| {
        let confirmed = [(MemberId(1), LogIndex(confirmed))].into();
        let standing = Some(Standing { confirmed, ..standing(3, 3, 30, false) });
        Survey([("http://m3:2380".to_owned(), Witness { cluster: cluster(), is_current: true, standing })].into())
    };
    assert_eq!(confirmed_loss(&own, &outdated, report(3, 99), &survey(11)), Some(LogIndex(11)));
    assert_eq!(confirmed_loss(&own, &outdated, report(3, 99), &survey(10)), None);
    assert_eq!(confirmed_loss(&own, &outdated, report(4, 99), &survey(11)), None);

    let with_overwritten_entries = Standing { last: Position { index: LogIndex(90), ..own.last }, ..own.clone() };
    assert_eq!(confirmed_loss(&with_overwritten_entries, &outdated, report(3, 99), &survey(24)), None);
    assert_eq!(confirmed_loss(&with_overwritten_entries, &outdated, report(3, 99), &survey(25)), Some(LogIndex(25)));

    let mut with_etcd = survey(0);
    with_etcd.0.values_mut().for_each(|witness| witness.standing = None);
    assert_eq!(confirmed_loss(&own, &outdated, report(3, 11), &with_etcd), Some(LogIndex(11)));
    assert_eq!(confirmed_loss(&own, &outdated, report(3, 10), &with_etcd), None);
    assert_eq!(confirmed_loss(&own, &outdated, report(4, 11), &with_etcd), None);

    let mut known = cluster();
    assert_eq!(confirmed_loss(&own, &known, report(3, 11), &with_etcd), None);
    known.members[2].peer_urls = vec!["http://former:2380".to_owned()];
    assert_eq!(confirmed_loss(&own, &known, report(3, 11), &with_etcd), Some(LogIndex(11)));
}

#[test]
fn the_note_of_release_0_2_keeps_its_format() {
    for stored in [
        r#"{"Waiting":{"ticket":7,"reason":"an older copy"}}"#,
        r#"{"Resumed":{"tickets":[7,8],"term":5,"newest":{"index":20,"term":3},"lost_until":30}}"#,
    ] {
        let note: RollbackNote = serde_json::from_str(stored).expect("the note is read");
        assert_eq!(serde_json::to_string(&note).expect("the note is written"), stored);
    }
}

#[test]
fn the_only_voter_and_a_log_without_an_election_cannot_resume() {
    let alone = PeerMembers { members: vec![member(1)], ..cluster() };
    for (term, cluster) in [(2, alone), (BOOTSTRAP_TERM.0, cluster())] {
        let step = next_step(
            &standing(1, term, 10, true),
            &cluster,
            &Survey::default(),
            &PeerPort::default(),
            &BTreeMap::new(),
        );
        assert_eq!(step, Step::Replace);
    }
}

#[test]
fn a_quorum_is_judged_only_once_it_knows_where_its_term_began() {
    let step = step_after(|_, third| (third.is_current, of(third).term) = (true, Term(4)));
    assert_eq!(step, Step::Wait(Obstacle::Election));
}

#[test]
fn nobody_resumes_before_a_running_voter_has_noticed_its_own_loss() {
    let step = step_after(|second, third| {
        *of(second) = standing(2, 2, 12, false);
        of(third).confirmed.insert(MemberId(2), LogIndex(20));
    });
    assert_eq!(step, Step::Wait(Obstacle::Unaware(member(2))));
}

#[test]
fn the_voters_do_not_resume_beside_a_learner_with_newer_data() {
    let mut cluster = cluster();
    cluster.members[2].is_learner = true;
    let answers = [standing(2, 2, 20, true), standing(3, 3, 30, false)].map(|standing| {
        let url = member(standing.member_id.0).peer_urls.remove(0);
        (url, Witness { cluster: cluster.clone(), is_current: false, standing: Some(standing) })
    });
    let port = PeerPort { listened: LATE_CALLS_TIME, ..PeerPort::default() };
    let step = next_step(&standing(1, 2, 10, true), &cluster, &Survey(answers.into()), &port, &BTreeMap::new());
    assert_eq!(step, Step::Wait(Obstacle::NewerLearner(cluster.members[2].clone())));
}

#[test]
fn a_learner_that_rejects_requests_is_not_given_up_like_a_silent_one() {
    let learner = Member { is_learner: true, ..member(4) };
    let mut listed = cluster();
    listed.members.push(learner.clone());
    let witness =
        |id| Witness { cluster: listed.clone(), is_current: false, standing: Some(standing(id, 2, 40, true)) };
    let survey = Survey([2, 3].map(|id| (member(id).peer_urls[0].clone(), witness(id))).into());
    let port = PeerPort { listened: LATE_CALLS_TIME, ..PeerPort::default() };
    let step = |answer| {
        next_step(&standing(1, 2, 10, true), &listed, &survey, &port, &[(learner.peer_urls[0].clone(), answer)].into())
    };

    assert!(matches!(step(Answer::Silent), Step::Resume(_)));
    let obstacle = Obstacle::Rejecting(learner.clone(), "alert".to_owned());
    assert_eq!(step(Answer::Rejected("alert".to_owned())), Step::Wait(obstacle));
}

#[test]
fn beside_a_recovered_cluster_only_a_write_after_its_fork_keeps_a_member_out() {
    let at = |index, term| Position { index: LogIndex(index), term: Term(term) };
    let fork =
        Fork { history: HistoryName(9), parent: cluster().history, shared: at(20, 2), shared_with_all: at(5, 2) };
    let recovered =
        PeerMembers { members: vec![member(2)], history: Some(fork.history), fork: Some(fork), ..cluster() };
    let witness = Witness { cluster: recovered, is_current: true, standing: Some(standing(2, 2, 24, false)) };
    let survey = Survey([("http://m2:2380".to_owned(), witness)].into());

    for (last_write, step) in [(at(20, 2), Step::Replace), (at(21, 2), Step::StayOut), (at(19, 3), Step::StayOut)] {
        let own = Standing { last_write: Some(last_write), ..standing(1, 3, 30, true) };
        assert_eq!(next_step(&own, &cluster(), &survey, &PeerPort::default(), &BTreeMap::new()), step);
    }
}
