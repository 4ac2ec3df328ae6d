use kvorum_api::{LogIndex, Position, Term};

use super::*;
use crate::successor::promotes_itself;

const CLUSTER_ID: u64 = 77;
const OWN: MemberId = MemberId(1);

fn member(id: u64) -> Member {
    let (peer_urls, client_urls) = (vec![format!("http://m{id}:2380")], vec![format!("http://m{id}:2379")]);
    Member { id: MemberId(id), name: format!("m{id}"), peer_urls, client_urls, is_learner: false }
}

/// All of `members` but the first answer, and have a quorum.
fn survey_of(members: &[Member]) -> Survey {
    let cluster = PeerMembers {
        cluster_id: CLUSTER_ID,
        members: members.to_vec(),
        history: Some(HistoryName::ORIGINAL),
        ..PeerMembers::default()
    };
    let witness = |member: &Member| {
        let standing = Some(Standing { member_id: member.id, ..Standing::default() });
        (member.peer_urls[0].clone(), Witness { cluster: cluster.clone(), is_current: true, standing })
    };
    Survey(members.iter().filter(|other| other.peer_urls != member(1).peer_urls).map(witness).collect())
}

fn three() -> Survey {
    survey_of(&[1, 2, 3].map(member))
}

fn third(survey: &mut Survey) -> &mut Standing {
    survey.0.get_mut("http://m3:2380").and_then(|witness| witness.standing.as_mut()).expect("it answers")
}

fn local() -> Local {
    Local {
        flags: Flags { name: "m1".to_owned(), peer_urls: member(1).peer_urls, ..Flags::default() },
        remains: Remains::of(CLUSTER_ID, OWN),
        note: None,
        unix_seconds: 10 * PAUSE_SECONDS,
        learners_max: 1,
        room: Room::default(),
        reached_as: [(CLUSTER_ID, OWN)].into(),
    }
}

fn begun(local: &Local, survey: &Survey) -> RepairNote {
    let Step::Save(note) = next_step(local, survey) else { panic!("{:?}", next_step(local, survey)) };
    note
}

#[test]
fn the_files_move_only_after_the_removal_and_the_member_joins_under_its_new_id() {
    let mut local = Local { note: Some(begun(&local(), &three())), ..local() };
    let Step::Propose(removal) = next_step(&local, &three()) else { panic!("no removal") };
    assert_eq!(removal.change, reconfiguration::remove_change(OWN));

    // A list without the member proves nothing unless it is current.
    let mut removed = survey_of(&[2, 3].map(member));
    removed.0.values_mut().for_each(|witness| witness.is_current = false);
    assert_eq!(next_step(&local, &removed), Step::Wait(Obstacle::NoQuorum));

    let removed = survey_of(&[2, 3].map(member));
    local.note = Some(begun(&local, &removed));
    let Step::MoveAside(note) = next_step(&local, &Survey::default()) else { panic!("no move") };
    local = Local { note: Some(note), remains: Remains::Nothing, ..local };

    let Step::Propose(addition) = next_step(&local, &removed) else { panic!("no addition") };
    let learner = Member::from_json(addition.change.context()).expect("a member");
    assert!(learner.is_learner && learner.id != OWN && promotes_itself(learner.id));
    let step = next_step(&local, &survey_of(&[learner.clone(), member(2), member(3)]));
    assert!(matches!(step, Step::Join { member_id, .. } if member_id == learner.id), "{step:?}");
}

#[test]
fn an_empty_member_keeps_its_id_only_if_it_is_a_learner_that_has_never_run() {
    let local = Local { remains: Remains::Nothing, ..local() };
    let listed =
        |is_learner| survey_of(&[Member { client_urls: Vec::new(), is_learner, ..member(1) }, member(2), member(3)]);
    assert_eq!(begun(&local, &listed(false)).pending.expect("a replacement").old_id, OWN);

    let mut survey = listed(true);
    assert!(matches!(next_step(&local, &survey), Step::Join { member_id: OWN, .. }));
    survey.0.last_entry().expect("it answers").get_mut().cluster.log_holders.insert(OWN);
    assert_eq!(begun(&local, &survey).pending.expect("a replacement").old_id, OWN);
}

#[test]
fn a_voter_that_an_operator_has_added_during_the_repair_waits_for_a_lagging_one() {
    let note = Some(begun(&local(), &three()).at(Stage::Joining));
    let local = Local { remains: Remains::Nothing, note, ..local() };
    let mut survey =
        survey_of(&[Member { id: MemberId(9), client_urls: Vec::new(), ..member(1) }, member(2), member(3)]);
    assert!(matches!(next_step(&local, &survey), Step::Join { member_id: MemberId(9), .. }));

    survey.0.last_entry().expect("it answers").get_mut().is_current = false;
    let too_few = Obstacle::TooFewVoters { needed: 2, healthy: 1, unfit: vec![member(3)] };
    assert_eq!(next_step(&local, &survey), Step::Wait(too_few));
}

#[test]
fn a_log_of_the_new_member_shows_that_the_note_is_outdated() {
    let pending = begun(&local(), &three()).pending.expect("a replacement");
    let stages = [None, Some(pending.old_id), Some(pending.new_id)].map(|owner| pending.stage_beside(owner));
    assert_eq!(stages, [Stage::Removing, Stage::Removing, Stage::Joining]);
}

#[test]
fn no_repair_begins_that_could_cost_the_quorum_or_get_stuck() {
    let obstacle = |change: fn(&mut Local, &mut Survey)| {
        let (mut local, mut survey) = (local(), three());
        change(&mut local, &mut survey);
        match next_step(&local, &survey) {
            Step::Wait(obstacle) | Step::StayOut(obstacle) => obstacle,
            step => panic!("{step:?}"),
        }
    };
    let without = |unfit| Obstacle::TooFewVoters { needed: 2, healthy: 1, unfit: vec![unfit] };
    assert_eq!(obstacle(|_, survey| survey.0.clear()), Obstacle::NoQuorum);
    assert_eq!(obstacle(|_, survey| drop(survey.0.pop_last())), without(member(3)));
    assert_eq!(obstacle(|_, survey| third(survey).is_damaged = true), without(member(3)));
    let new_voter = Member { name: String::new(), ..member(3) };
    let with_new_voter = survey_of(&[member(1), member(2), new_voter.clone()]);
    assert_eq!(next_step(&local(), &with_new_voter), Step::Wait(without(new_voter)));
    assert_eq!(obstacle(|_, survey| third(survey).connected = [OWN].into()), Obstacle::RunsElsewhere(member(1)));
    assert_eq!(obstacle(|local, _| local.reached_as.clear()), Obstacle::NotReached(member(1)));
    assert_eq!(obstacle(|local, _| local.flags.name = "other".to_owned()), Obstacle::NotListed);
    assert_eq!(
        obstacle(|local, _| local.remains = Remains::of(CLUSTER_ID, MemberId(2))),
        Obstacle::FilesOfOtherMember(member(1))
    );
    fn after_repair(local: &mut Local, is_rebuild: bool) {
        local.note = Some(RepairNote { began_unix_seconds: local.unix_seconds - 1, pending: None, is_rebuild });
    }
    assert_eq!(obstacle(|local, _| after_repair(local, false)), Obstacle::TooSoon);
    assert_eq!(obstacle(|local, _| after_repair(local, true)), Obstacle::TooSoon);
    assert_eq!(
        obstacle(|local, _| local.room = Room { free_bytes: Some(SPARE_BYTES), database_bytes: 1, ..Room::default() }),
        Obstacle::NoRoom { needed: SPARE_BYTES + 1, free: SPARE_BYTES }
    );
    assert_eq!(
        obstacle(|local, survey| (local.room.free_bytes, third(survey).database_bytes) = (Some(SPARE_BYTES), 2)),
        Obstacle::NoRoom { needed: SPARE_BYTES + 2, free: SPARE_BYTES }
    );
    assert_eq!(
        obstacle(|local, _| local.room.log_free_bytes = Some(0)),
        Obstacle::NoRoom { needed: SPARE_BYTES, free: 0 }
    );
    assert_eq!(obstacle(|local, _| local.room.unmovable = Some("wal".into())), Obstacle::Unmovable("wal".into()));
    fn beside_etcd(local: &mut Local, survey: &mut Survey) {
        local.room = Room { free_bytes: Some(0), database_bytes: 1, ..Room::default() };
        survey.0.values_mut().for_each(|witness| witness.standing = None);
    }
    assert_eq!(obstacle(beside_etcd), Obstacle::NoRoom { needed: SPARE_BYTES + 2, free: 0 });
    assert_eq!(
        obstacle(|_, survey| survey.0.last_entry().expect("it answers").get_mut().cluster.cluster_id += 1),
        Obstacle::SeveralClusters
    );

    let learner = Member { is_learner: true, ..member(4) };
    let survey = survey_of(&[member(1), member(2), member(3), learner.clone()]);
    assert_eq!(next_step(&local(), &survey), Step::Wait(Obstacle::TooManyLearners(learner)));
}

#[test]
fn a_learner_stays_one_unless_it_was_about_to_replace_a_voter() {
    let learner = Member { is_learner: true, ..member(1) };
    assert!(!promotes_itself(learner.id) && !promotes_itself(successor_id(&learner)));
    let unpromoted = Member { id: successor_id(&member(1)), ..learner };
    assert!(promotes_itself(successor_id(&unpromoted)) && successor_id(&unpromoted) != unpromoted.id);
}

#[test]
fn a_damaged_voter_keeps_running_while_the_quorum_needs_it() {
    for (voters, may_stop) in [(1, true), (2, false), (3, true)] {
        let members: Vec<Member> = (1..=voters).map(member).collect();
        let cluster = PeerMembers { cluster_id: CLUSTER_ID, members: members.clone(), ..PeerMembers::default() };
        assert_eq!(check_stop(&local(), OWN, &cluster, &survey_of(&members)).is_ok(), may_stop, "{voters} voters");
    }
}

#[test]
fn files_without_a_log_stay_if_they_show_another_cluster_or_restore() {
    let step = |origin| next_step(&Local { remains: Remains::Files(origin), ..local() }, &three());
    let foreign = FileIdentity { members: [MemberId(9)].into(), ..FileIdentity::default() };
    assert_eq!(step(foreign), Step::StayOut(Obstacle::FilesOfOtherMember(member(1))));
    let restored = FileIdentity { history: Some(HistoryName(5)), ..FileIdentity::default() };
    assert_eq!(step(restored), Step::StayOut(Obstacle::OtherHistory));
    assert!(matches!(step(FileIdentity { members: [OWN].into(), ..FileIdentity::default() }), Step::Save(_)));
}

#[test]
fn a_repair_does_not_join_a_cluster_that_was_forced_anew_since_it_began() {
    let local = Local { note: Some(begun(&local(), &three())), ..local() };
    let mut forced = survey_of(&[member(2)]);
    for history in [Some(HistoryName(5)), None] {
        forced.0.values_mut().for_each(|witness| witness.cluster.history = history);
        assert_eq!(next_step(&local, &forced), Step::Wait(Obstacle::ClusterHasChanged));
    }
}

#[test]
fn damaged_files_stay_if_the_quorum_went_on_without_their_entries() {
    let committed = Position { index: LogIndex(10), term: Term(2) };
    let standing = Some(Standing { committed, terms: vec![[2, 5, 22, 1].into()], ..Standing::default() });
    let local = Local { remains: Remains::Files(FileIdentity { standing, ..FileIdentity::default() }), ..local() };
    let step_if_term_began_at = |index| {
        let mut survey = three();
        third(&mut survey).terms = vec![[2, 5, 22, 1].into(), [3, index, 33, 2].into()];
        next_step(&local, &survey)
    };
    assert_eq!(step_if_term_began_at(10), Step::StayOut(Obstacle::NewerData));
    assert!(matches!(step_if_term_began_at(11), Step::Save(_)));
}

#[test]
fn a_repair_ends_if_the_quorum_loses_entries_before_the_removal() {
    let at = |index| Position { index: LogIndex(index), term: Term(2) };
    let standing = Some(Standing { committed: at(10), ..Standing::default() });
    let mut local = Local { remains: Remains::Files(FileIdentity { standing, ..FileIdentity::default() }), ..local() };
    let mut survey = three();
    third(&mut survey).last = at(10);
    local.note = Some(begun(&local, &survey));
    assert!(matches!(next_step(&local, &survey), Step::Propose(_)));

    third(&mut survey).last = at(9);
    assert_eq!(next_step(&local, &survey), Step::StayOut(Obstacle::NewerData));
}

#[test]
fn a_copy_from_before_a_repair_is_recognized_without_a_quorum() {
    let successor = Member { id: successor_id(&member(1)), ..member(1) };
    let mut survey = survey_of(&[successor.clone(), member(2), member(3)]);
    survey.0.values_mut().for_each(|witness| witness.is_current = false);
    assert_eq!(find_successor(CLUSTER_ID, OWN, &local().flags, &survey), Some(&successor));
}

#[test]
fn a_damaged_voter_keeps_running_if_its_next_start_would_not_find_its_entry() {
    let cluster = PeerMembers { cluster_id: CLUSTER_ID, members: [1, 2, 3].map(member).into(), ..Default::default() };
    let local = Local { flags: Flags { peer_urls: member(4).peer_urls, ..local().flags }, ..local() };
    assert_eq!(check_stop(&local, OWN, &cluster, &three()), Err(Obstacle::NotListed));
}

#[test]
fn files_are_newer_than_a_quorum_whose_log_ends_before_their_last_commit() {
    let at = |term, index| Position { index: LogIndex(index), term: Term(term) };
    let origin = FileIdentity {
        standing: Some(Standing { committed: at(900, 13), ..Standing::default() }),
        ..FileIdentity::default()
    };
    for (last, is_newer) in [(at(170, 50), true), (at(900, 12), true), (at(900, 13), false), (at(0, 0), false)] {
        assert_eq!(origin.is_newer_than(&Standing { last, ..Standing::default() }), is_newer, "{last:?}");
    }
}

/// A note that cannot be parsed counts as missing, so a renamed field would abandon a repair without an error.
#[test]
fn the_note_of_release_0_2_keeps_its_format() {
    let stored = concat!(
        r#"{"began_unix_seconds":9,"pending":{"stage":"STAGE","cluster_id":77,"history":5,"other_voters":[2,3],"#,
        r#""old_id":1,"new_id":4,"peer_urls":["http://m1:2380"],"other_urls":["http://m2:2380"]},"is_rebuild":false}"#,
    );
    for stored in ["Removing", "Moving", "Joining"].map(|stage| stored.replace("STAGE", stage)) {
        let note: RepairNote = serde_json::from_str(&stored).expect("the note is read");
        assert_eq!(serde_json::to_string(&note).expect("the note is written"), stored);
    }
}

#[test]
fn each_step_checks_again_that_the_cluster_can_take_it() {
    let note = begun(&local(), &three());
    let at = |stage| Local { note: Some(note.at(stage)), remains: Remains::Nothing, ..local() };
    let mut weakened = three();
    third(&mut weakened).is_damaged = true;
    assert!(matches!(next_step(&at(Stage::Removing), &weakened), Step::Wait(Obstacle::TooFewVoters { .. })));
    weakened.0.values_mut().for_each(|witness| witness.cluster.cluster_id += 1);
    assert_eq!(next_step(&at(Stage::Removing), &weakened), Step::Wait(Obstacle::ClusterHasChanged));

    let learner = Member { is_learner: true, ..member(4) };
    let no_room = Obstacle::TooManyLearners(learner.clone());
    let members = [member(1), member(2), member(3), learner.clone()];
    assert_eq!(next_step(&at(Stage::Joining), &survey_of(&members[1..])), Step::Wait(no_room.clone()));
    let mut survey = survey_of(&members);
    assert_eq!(check_stop(&local(), OWN, survey.current_list(CLUSTER_ID).expect("a list"), &survey), Err(no_room));

    third(&mut survey).is_damaged = true;
    assert!(matches!(promotion(CLUSTER_ID, learner.id, &survey), Err(Obstacle::TooFewVoters { .. })));
}

#[test]
fn a_learner_is_replaced_beside_a_single_healthy_voter() {
    let mut survey = survey_of(&[Member { is_learner: true, ..member(1) }, member(2), member(3), member(4)]);
    survey.0.pop_last();
    third(&mut survey).is_damaged = true;
    assert!(matches!(next_step(&local(), &survey), Step::Save(_)));
}

#[test]
fn damage_to_the_files_of_the_new_member_ends_the_repair() {
    let local = Local { note: Some(begun(&local(), &three()).at(Stage::Joining)), ..local() };
    assert_eq!(begun(&local, &three()).pending, None);
}

#[test]
fn an_old_log_that_a_rebuild_has_revealed_is_repaired_on_the_same_day() {
    let origin = FileIdentity { owner: Some((CLUSTER_ID, OWN)), members: [OWN].into(), ..FileIdentity::default() };
    let note = Some(RepairNote { began_unix_seconds: local().unix_seconds, pending: None, is_rebuild: true });
    let local = Local { remains: Remains::Files(origin), note, ..local() };
    assert_eq!(begun(&local, &three()).began_unix_seconds, local.unix_seconds + 1);
}

#[test]
fn files_of_a_former_id_replace_its_successor_but_join_as_a_member_that_has_never_run() {
    let old_id = |listed: Member| {
        let local = Local { reached_as: [(CLUSTER_ID, listed.id)].into(), ..local() };
        begun(&local, &survey_of(&[listed, member(2), member(3)])).pending.expect("a replacement").old_id
    };
    let successor = successor_id(&member(1));
    assert_eq!(old_id(Member { id: successor, ..member(1) }), successor);
    assert_eq!(old_id(Member { id: MemberId(9), client_urls: Vec::new(), ..member(1) }), OWN);
}
