use std::path::PathBuf;

use super::*;
use crate::survey::{Survey, Witness};

/// The id that the flags give the cluster, and that of another cluster.
const OWN: u64 = 0xb;
const OTHER: u64 = 0xa;

const ARCHIVED: Archived = Archived { timeline: 2, revision: 21 };

fn url(number: u64) -> String {
    format!("http://b{number}:2380")
}

/// The member with this number as its id, in its name and in its URL, before its first start.
fn founder(number: u64) -> Member {
    Member { id: MemberId(number), name: format!("m{number}"), peer_urls: vec![url(number)], ..Member::default() }
}

fn started(number: u64) -> Member {
    Member { client_urls: vec![format!("http://b{number}:2379")], ..founder(number) }
}

/// What `member replace m1` adds.
fn replacement() -> Member {
    Member { id: MemberId(9), name: String::new(), is_learner: true, ..founder(1) }
}

fn cluster(cluster_id: u64, members: &[Member]) -> PeerMembers {
    PeerMembers { cluster_id, members: members.to_vec(), ..PeerMembers::default() }
}

fn list(cluster_id: u64, members: &[Member]) -> Answer {
    Answer::Cluster(cluster(cluster_id, members))
}

fn caller(cluster_id: u64, number: u64) -> Caller {
    Caller { cluster_id, member_id: MemberId(number), peer_urls: url(number) }
}

/// The evidence of m1, with the answers of m2, m3 and so on. It has listened for long.
fn evidence(disk: Disk, intent: Intent, answers: &[Answer]) -> Evidence {
    let flags = Flags {
        name: "m1".to_owned(),
        data_dir: PathBuf::from("/data"),
        peer_urls: vec![url(1)],
        exposure: Exposure::Network,
        intent,
        ..Flags::default()
    };
    let mut evidence = Evidence::of_files(flags, disk);
    for (url, answer) in (2..).map(url).zip(answers) {
        evidence.record(url, answer.clone());
    }
    evidence.peer_port.listened = Duration::from_secs(60);
    evidence
}

fn founding(founders: u64, waits_for_all: bool, answers: &[Answer]) -> Evidence {
    let others = (2..=founders).map(founder).collect();
    let founding = Founding { cluster_id: OWN, member_id: MemberId(1), others, waits_for_all, awaits_admission: false };
    evidence(Disk::Empty, Intent::Found(founding), answers)
}

fn data(members: u64) -> Data {
    let members = (1..=members).map(|number| (MemberId(number), started(number))).collect();
    Data { cluster_id: OWN, member_id: MemberId(1), members, ..Data::default() }
}

fn running(data: Data, running: Running, answers: &[Answer]) -> Evidence {
    Evidence { running: Some(running), ..evidence(Disk::Data(data), Intent::Join, answers) }
}

fn led() -> Running {
    Running { has_leader: true, ..Running::default() }
}

fn lost(cluster_id: u64, member: Member) -> Verdict {
    Verdict::Replace(Loss::Everything { member, cluster_id })
}

/// The verdict after the members with these numbers have completed a linearizable read.
fn after_reads(mut evidence: Evidence, current: &[u64]) -> Verdict {
    let witnesses = evidence.clusters().map(|(at, cluster)| {
        let is_current = current.iter().any(|number| url(*number) == at);
        (at.to_owned(), Witness { cluster: cluster.clone(), is_current, standing: None })
    });
    let survey = Survey(witnesses.collect());
    evidence.record_survey(survey);
    decide(&evidence)
}

fn explained(evidence: &Evidence) -> String {
    decide(evidence).explain(evidence)
}

#[test]
fn a_founder_that_has_run_is_replaced_whichever_ids_its_cluster_has_now() {
    let with_other_id = Member { id: MemberId(7), ..started(1) };
    for (cluster_id, own) in
        [(OWN, started(1)), (OTHER, started(1)), (OWN, with_other_id.clone()), (OTHER, with_other_id)]
    {
        for founders in [1, 3] {
            let evidence = founding(founders, false, &[Answer::Silent, list(cluster_id, &[own.clone(), started(3)])]);
            assert_eq!(decide(&evidence), lost(cluster_id, own.clone()));
            let text = explained(&evidence);
            assert!(text.starts_with(&format!("member {:x} has already been bootstrapped: ", own.id)), "{text}");
        }
    }
}

#[test]
fn a_cluster_that_has_another_member_at_this_address_is_no_former_cluster() {
    let other = Member { id: MemberId(7), name: "other".to_owned(), ..started(1) };
    assert_eq!(decide(&founding(3, false, &[list(OTHER, &[other, started(2)]), Answer::Empty])), Verdict::Found);
}

#[test]
fn a_peer_that_waits_for_the_data_of_its_cluster_shows_that_a_silent_founder_may_have_them() {
    let verdict = |third| decide(&founding(3, false, &[list(OWN, &[]), third]));
    assert_eq!(verdict(Answer::Silent), Verdict::Wait(Pending::Founders(vec![founder(3)])));
    assert_eq!(verdict(Answer::Empty), Verdict::Found);
}

#[test]
fn a_peer_that_lags_behind_does_not_hide_that_a_member_has_run() {
    let answers = [list(OWN, &[founder(1), started(2)]), list(OWN, &[started(1), started(2)])];
    assert!(matches!(decide(&founding(3, false, &answers[..1])), Verdict::Join { .. }));
    assert_eq!(decide(&founding(3, false, &answers)), lost(OWN, started(1)));

    let joining = |answers| evidence(Disk::Empty, Intent::JoinAs(MemberId(1)), answers);
    assert!(matches!(decide(&joining(&answers[..1])), Verdict::Join { member_id: MemberId(1), .. }));
    let text = explained(&joining(&answers));
    assert!(text.contains("member m1 (http://b1:2380) has run in this cluster before"), "{text}");
    assert!(text.contains("kvorumctl member replace 1`"), "{text}");
}

/// The silent voter and this member may have acknowledged writes while the voter that answers was down.
#[test]
fn a_member_does_not_believe_a_minority_that_it_has_never_run() {
    let stale = list(OWN, &[founder(1), started(2), started(3)]);
    let joining = |answers: &[Answer]| evidence(Disk::Empty, Intent::JoinAs(MemberId(1)), answers);
    for start in [joining as fn(&[Answer]) -> Evidence, |answers| founding(3, false, answers)] {
        let decided = |third| decide(&start(&[stale.clone(), third]));
        assert_eq!(decided(Answer::Silent), Verdict::Wait(Pending::Witnesses(vec![started(3)])));
        assert_eq!(decided(list(OWN, &[started(1)])), lost(OWN, started(1)));
        assert!(matches!(decided(Answer::Empty), Verdict::Wait(_)), "two empty voters could elect a leader");
    }
}

#[test]
fn a_member_also_waits_for_a_restored_voter_and_one_that_its_flags_lack() {
    let awaited = |evidence: Evidence| {
        let Verdict::Wait(Pending::Witnesses(awaited)) = decide(&evidence) else { panic!("{:?}", decide(&evidence)) };
        awaited
    };
    let restored = PeerMembers { history: Some(HistoryName(7)), ..cluster(OWN, &[1, 2, 3].map(founder)) };
    let answers = [Answer::Cluster(restored), Answer::Silent];
    assert_eq!(awaited(founding(3, true, &answers)), [founder(3)]);
    assert_eq!(awaited(evidence(Disk::Empty, Intent::JoinAs(MemberId(1)), &answers)), [founder(3)]);

    let grown = list(OWN, &[founder(1), started(2), started(7)]);
    assert_eq!(awaited(founding(2, false, &[grown])), [started(7)]);
}

#[test]
fn no_outdated_list_and_no_early_start_avoids_that_wait() {
    let decided = |founders, answers: &[Answer]| decide(&founding(founders, true, answers));
    let old = [founder(1), started(2), started(3)];
    let grown = [&old[..], &[started(4), started(5)]].concat();
    let waits = Verdict::Wait(Pending::Witnesses(vec![started(4), started(5)]));
    assert_eq!(decided(3, &[list(OWN, &old), list(OWN, &grown)]), waits);

    let silent = Answer::Silent;
    let waits = Verdict::Wait(Pending::Founders(vec![founder(2), founder(3)]));
    assert_eq!(decided(3, &[silent.clone(), silent.clone()]), waits);
    assert_eq!(decided(3, &[silent, Answer::Empty]), Verdict::Wait(Pending::Founders(vec![founder(2)])));
    assert_eq!(decided(1, &[]), Verdict::Found);
}

#[test]
fn a_learner_needs_a_current_list_because_it_may_have_been_promoted() {
    let members = [Member { is_learner: true, ..founder(1) }, started(2), started(3)];
    let joining = || evidence(Disk::Empty, Intent::JoinAs(MemberId(1)), &[Answer::Silent, list(OWN, &members)]);
    assert_eq!(after_reads(joining(), &[]), Verdict::Wait(Pending::Witnesses(vec![started(2)])));
    assert!(matches!(after_reads(joining(), &[3]), Verdict::Wait(Pending::Publication(_))));
}

#[test]
fn a_voter_waits_until_a_majority_has_all_writes_without_it() {
    let decided = |voters: u64, current: &[u64]| {
        let members: Vec<Member> = (2..=voters).map(started).chain([founder(1)]).collect();
        after_reads(founding(voters, false, &vec![list(OWN, &members); members.len() - 1]), current)
    };
    let waits_for = |numbers: &[u64]| Verdict::Wait(Pending::Witnesses(numbers.iter().copied().map(started).collect()));
    assert_eq!(decided(3, &[]), waits_for(&[2, 3]));
    assert_eq!(decided(3, &[2]), waits_for(&[3]));
    assert!(matches!(decided(3, &[2, 3]), Verdict::Wait(Pending::Publication(_))));
    assert_eq!(decided(5, &[2, 3]), waits_for(&[4, 5]));
    assert!(matches!(decided(5, &[2, 3, 5]), Verdict::Wait(Pending::Publication(_))));
    assert!(matches!(decided(2, &[]), Verdict::Join { .. }), "the other voter has every write, and no quorum");
}

#[test]
fn a_voter_joins_once_its_own_publication_is_committed() {
    let marked = |number| Member { client_urls: vec![StartMark(number).add_to("http://b1:2379")], ..founder(1) };
    let decided = |own, current: &[u64]| {
        let answer = list(OWN, &[own, started(2), started(3)]);
        after_reads(Evidence { mark: StartMark(7), ..founding(3, false, &[answer.clone(), answer]) }, current)
    };
    assert!(matches!(decided(marked(7), &[]), Verdict::Join { .. }));
    assert_eq!(decided(started(1), &[2, 3]), lost(OWN, started(1)));

    // The mark of an interrupted start neither admits the member, nor costs it its id.
    assert!(matches!(decided(marked(6), &[2, 3]), Verdict::Wait(Pending::Publication(_))));
}

#[test]
fn a_learner_waits_if_only_another_learner_answers() {
    let members = [Member { is_learner: true, ..founder(1) }, Member { is_learner: true, ..started(2) }, started(3)];
    let joining = evidence(Disk::Empty, Intent::JoinAs(MemberId(1)), &[list(OWN, &members)]);
    assert_eq!(after_reads(joining, &[2]), Verdict::Wait(Pending::Witnesses(vec![started(3)])));
}

#[test]
fn a_voter_that_needs_other_flags_publishes_nothing() {
    let added = list(OWN, &[Member { is_learner: false, ..replacement() }, started(2), started(3)]);
    let verdict = after_reads(founding(3, false, &[added.clone(), added]), &[2, 3]);
    assert!(matches!(verdict, Verdict::StayOut(Objection::ExpectedToJoin { .. })), "{verdict:?}");
}

#[test]
fn a_member_takes_no_id_that_only_an_outdated_list_has() {
    let successor = Member { id: MemberId(9), ..started(1) };
    let answers = [founder(1), successor.clone()].map(|own| list(OWN, &[own, started(2), started(3)]));
    assert_eq!(after_reads(founding(3, false, &answers), &[3]), lost(OWN, successor));
}

#[test]
fn a_cluster_that_was_seen_is_founded_again_only_when_all_founders_are_empty() {
    for sign in [Answer::Joining, Answer::Repairing, list(OWN, &[]), list(OWN, &[founder(1), started(2), started(3)])] {
        let mut evidence = founding(3, false, &[sign, Answer::Silent]);
        evidence.record(url(2), Answer::Empty);
        assert!(evidence.has_met_cluster);
        for verdict in [decide(&evidence), after_reads(evidence.clone(), &[])] {
            assert_eq!(verdict, Verdict::Wait(Pending::Founders(vec![founder(3)])));
        }

        evidence.record(url(3), Answer::Joining);
        assert_eq!(decide(&evidence), Verdict::Found);
        assert_eq!(after_reads(evidence, &[]), Verdict::Found);
    }
}

#[test]
fn the_only_founder_waits_for_a_cluster_that_it_has_seen_but_not_for_another() {
    let renamed = Member { id: MemberId(7), name: "other".to_owned(), ..started(1) };
    for (answer, expected) in [
        (list(OWN, &[started(1), started(2)]), Verdict::Wait(Pending::Cluster)),
        (list(OTHER, &[renamed, started(2)]), Verdict::Found),
        (list(OTHER, &[]), Verdict::Found),
        (Answer::Repairing, Verdict::Found),
    ] {
        let has_met_cluster = founding(1, false, &[answer]).has_met_cluster;
        assert_eq!(after_reads(Evidence { has_met_cluster, ..founding(1, false, &[]) }, &[]), expected);
    }

    let advice = Verdict::Wait(Pending::Cluster).explain(&founding(1, false, &[]));
    assert!(advice.contains("delete the file `cluster-exists`"), "{advice}");
}

#[test]
fn no_cluster_is_founded_beside_a_peer_that_is_still_getting_the_data() {
    let decided = |peer| after_reads(founding(3, false, &[Answer::Cluster(peer), Answer::Silent]), &[]);
    let founded = cluster(OWN, &[1, 2, 3].map(founder));
    assert_eq!(decided(founded.clone()), Verdict::Found);

    let with_first_entry = PeerMembers { log_holders: [MemberId(2)].into(), ..founded };
    assert_eq!(decided(with_first_entry), Verdict::Wait(Pending::Witnesses(vec![founder(3)])));
    assert_eq!(decided(cluster(OWN, &[])), Verdict::Wait(Pending::Founders(vec![founder(3)])));
}

#[test]
fn empty_founders_join_the_only_restored_one() {
    let restored = PeerMembers { history: Some(HistoryName(7)), ..cluster(OWN, &[1, 2, 3].map(founder)) };
    let verdict = after_reads(founding(3, false, &[Answer::Cluster(restored), Answer::Empty]), &[]);
    assert!(matches!(verdict, Verdict::Join { .. }), "{verdict:?}");
}

#[test]
fn a_member_that_has_acknowledged_entries_has_run_although_it_has_published_nothing() {
    let known = PeerMembers { log_holders: [MemberId(1)].into(), ..cluster(OWN, &[founder(1), started(2)]) };
    assert_eq!(decide(&founding(2, false, &[Answer::Cluster(known)])), lost(OWN, founder(1)));
}

#[test]
fn a_replaced_member_does_not_found_its_cluster_again() {
    let replaced = cluster(OWN, &[started(2), replacement()]);
    let answers = [Answer::Cluster(replaced), list(OWN, &[started(1), started(2)])];
    let expected = Objection::ExpectedToJoin { member: replacement(), cluster_id: OWN };
    assert_eq!(after_reads(founding(3, true, &answers), &[2]), Verdict::StayOut(expected));

    let mut admitted = founding(3, true, &answers);
    let Intent::Found(founding_flags) = &mut admitted.flags.intent else { unreachable!("it is a founder") };
    founding_flags.awaits_admission = true;
    let verdict = after_reads(admitted, &[2]);
    assert!(matches!(&verdict, Verdict::Wait(Pending::Publication(sent)) if sent.own == replacement()), "{verdict:?}");

    let added_elsewhere = founding(1, false, &[list(OTHER, &[started(2), replacement()])]);
    assert!(
        after_reads(added_elsewhere.clone(), &[2])
            .explain(&added_elsewhere)
            .contains("--initial-cluster-state=existing")
    );
    assert_eq!(decide(&founding(3, false, &[list(OWN, &[started(2), started(3)])])), Verdict::Add);
}

#[test]
fn founders_that_wait_for_all_take_only_an_answer_for_an_empty_disk() {
    let just_founded = list(OWN, &[founder(1), founder(2), founder(3)]);
    for answer in [Answer::Empty, just_founded] {
        assert_eq!(decide(&founding(3, true, &[Answer::Empty, answer])), Verdict::Found);
    }
    for answer in [Answer::Silent, Answer::Starting, list(OWN, &[]), list(OTHER, &[started(3)])] {
        let evidence = Evidence { archived: Some(ARCHIVED), ..founding(3, true, &[Answer::Empty, answer]) };
        assert_eq!(decide(&evidence), Verdict::Wait(Pending::Founders(vec![founder(3)])));
    }
}

#[test]
fn other_founders_begin_without_one_that_is_down_but_not_without_one_that_is_starting() {
    assert_eq!(decide(&founding(3, false, &[Answer::Empty, Answer::Silent])), Verdict::Found);
    let waits = Verdict::Wait(Pending::Founders(vec![founder(3)]));
    assert_eq!(decide(&founding(3, false, &[Answer::Empty, Answer::Starting])), waits);
}

#[test]
fn an_empty_founder_joins_a_restored_one() {
    let restored =
        PeerMembers { history: Some(HistoryName(77)), ..cluster(OWN, &[founder(1), founder(2), founder(3)]) };
    for waits_for_all in [false, true] {
        let evidence = founding(3, waits_for_all, &[Answer::Empty, Answer::Cluster(restored.clone())]);
        assert_eq!(decide(&evidence), Verdict::Join { member_id: MemberId(1), cluster: restored.clone() });
    }
}

#[test]
fn the_data_of_another_member_start_only_if_forced() {
    let mut swapped = evidence(Disk::Data(Data { member_id: MemberId(2), ..data(3) }), Intent::Join, &[]);
    assert_eq!(decide(&swapped), Verdict::StayOut(Objection::DataOfOtherMember(started(1))));
    assert!(explained(&swapped).contains("kvorumctl member replace 1`"));
    swapped.flags.is_forced = true;
    assert_eq!(decide(&swapped), Verdict::Serve);

    let members = [started(2), replacement()].map(|member| (member.id, member)).into();
    let cloned = evidence(Disk::Data(Data { member_id: MemberId(2), members, ..data(0) }), Intent::Join, &[]);
    assert_eq!(decide(&cloned), Verdict::StayOut(Objection::DataOfOtherMember(replacement())));
}

#[test]
fn silence_does_not_take_back_a_member_list() {
    let mut evidence = founding(1, false, &[list(OWN, &[started(1), started(2)])]);
    evidence.record(url(2), Answer::Silent);
    assert_eq!(decide(&evidence), lost(OWN, started(1)));
}

#[test]
fn founders_listen_only_if_others_could_call() {
    for (exposure, milliseconds) in [(Exposure::Private, 0), (Exposure::Loopback, 200), (Exposure::Network, 1200)] {
        let mut evidence = founding(3, true, &[Answer::Empty, Answer::Empty]);
        evidence.flags.exposure = exposure;
        evidence.peer_port.listened = Duration::from_millis(milliseconds);
        assert_eq!(decide(&evidence), Verdict::Found);
        if milliseconds > 0 {
            evidence.peer_port.listened -= Duration::from_millis(1);
            assert_eq!(decide(&evidence), Verdict::Wait(Pending::Callers));
        }
    }
}

#[test]
fn a_caller_of_the_same_cluster_that_is_no_founder_needs_to_answer_nothing() {
    let called_by = |caller| {
        let mut evidence = founding(2, false, &[]);
        evidence.peer_port.strangers = vec![caller];
        decide(&evidence)
    };
    assert_eq!(called_by(caller(OWN, 3)), Verdict::StayOut(Objection::CalledByCluster(caller(OWN, 3))));
    assert_eq!(called_by(caller(OWN, 2)), Verdict::Found);
    assert_eq!(called_by(caller(OTHER, 3)), Verdict::Found);
}

#[test]
fn an_archive_with_data_refuses_founders_until_its_timeline_is_abandoned() {
    let beside_archive = |abandoned_timeline, answers: &[Answer]| {
        let mut evidence = Evidence { archived: Some(ARCHIVED), ..founding(3, false, answers) };
        evidence.flags.abandoned_timeline = abandoned_timeline;
        decide(&evidence)
    };
    assert_eq!(beside_archive(1, &[Answer::Empty]), Verdict::StayOut(Objection::Archive(ARCHIVED)));
    assert_eq!(beside_archive(2, &[Answer::Empty]), Verdict::Found);
    // The other founders have filled the archive.
    let running_cluster = list(OWN, &[founder(1), started(2), started(3)]);
    assert!(matches!(beside_archive(0, &[running_cluster]), Verdict::Wait(Pending::Witnesses(_))));

    let late = Evidence { archived: Some(ARCHIVED), ..running(data(3), led(), &[]) };
    assert_eq!(decide(&late), Verdict::StayOut(Objection::LateArchive(ARCHIVED)));
}

#[test]
fn member_start_adds_replaces_or_joins() {
    let verdict = |answers: &[Answer]| decide(&evidence(Disk::Empty, Intent::Join, answers));
    assert_eq!(verdict(&[Answer::Silent]), Verdict::Wait(Pending::Cluster));
    assert_eq!(verdict(&[list(OWN, &[started(1), started(2)])]), lost(OWN, started(1)));
    assert_eq!(verdict(&[list(OWN, &[started(2)])]), Verdict::Add);
    assert!(matches!(
        verdict(&[list(OWN, &[started(2), replacement()])]),
        Verdict::Join { member_id: MemberId(9), .. }
    ));
}

#[test]
fn data_of_etcd_are_converted_only_where_the_member_can_work() {
    let moved = |members| {
        let data = Data { needs_conversion: true, ..data(members) };
        let mut evidence = evidence(Disk::Data(data), Intent::Join, &[]);
        evidence.flags.peer_urls = vec!["http://elsewhere:2380".to_owned()];
        evidence
    };
    assert_eq!(decide(&moved(3)), Verdict::StayOut(Objection::Unreachable));
    assert_eq!(decide(&moved(1)), Verdict::Serve);
    let changes: [fn(&mut Evidence); 3] = [
        |evidence| evidence.peer_port.is_reached = true,
        |evidence| evidence.flags.peer_urls.push(url(1)),
        |evidence| evidence.flags.is_forced = true,
    ];
    for change in changes {
        let mut evidence = moved(3);
        change(&mut evidence);
        assert_eq!(decide(&evidence), Verdict::Serve);
    }
}

#[test]
fn a_cluster_of_its_own_stops_when_its_real_cluster_answers() {
    let stops = |data, running_member, answer| decide(&running(data, running_member, &[answer])).must_outlast_restart();
    let real = || list(OWN, &[started(1), started(2)]);
    assert!(stops(data(1), led(), real()));
    assert!(stops(data(1), led(), list(OWN, &[replacement(), started(2)])));

    let mut with_learner = data(2);
    with_learner.members.insert(MemberId(2), Member { is_learner: true, ..started(2) });
    assert!(stops(with_learner.clone(), led(), real()), "the learner was promoted after this copy");
    assert!(!stops(with_learner.clone(), led(), list(OWN, &Vec::from_iter(with_learner.members.into_values()))));

    let with_other_ids = || list(OTHER, &[Member { id: MemberId(7), ..started(1) }, started(2)]);
    assert!(stops(data(1), Running { is_first_run: true, ..led() }, with_other_ids()));
    assert!(!stops(data(1), led(), with_other_ids()), "etcd may have restored these data");
    assert!(stops(data(1), Running { first_election: Some(1), ..led() }, with_other_ids()), "Kvorum has founded it");

    let history = Some(HistoryName(77));
    let restored = |is_first_run| Running { history, is_first_run, ..led() };
    let grown = || Answer::Cluster(PeerMembers { history, ..cluster(OWN, &[started(1), started(2)]) });
    assert!(!stops(data(1), restored(false), real()), "the operator has left that cluster");
    assert!(stops(data(1), restored(false), grown()), "the restored cluster has grown since this copy");
    assert!(!stops(data(1), restored(true), grown()), "the restore was repeated");
    let elected = |number| Running { first_election: Some(number), ..restored(false) };
    let grown_after = PeerMembers { history, first_election: Some(1), ..cluster(OWN, &[started(1), started(2)]) };
    assert!(stops(data(1), elected(1), Answer::Cluster(grown_after.clone())));
    assert!(!stops(data(1), elected(2), Answer::Cluster(grown_after)), "the repeated restore has been restarted");
    assert!(!stops(Data { removed: [MemberId(2)].into(), ..data(1) }, led(), real()), "a removed member calls");
    assert!(!stops(data(1), led(), list(OWN, &[started(2), started(3)])), "that cluster has nobody here");
    assert!(!stops(data(3), led(), list(OWN, &[started(1), started(4)])), "one forgotten machine ends no cluster");
}

#[test]
fn a_caller_stops_the_only_voter_only_if_its_member_list_confirms_it() {
    let called = |cluster_id, own_url: u64, answers: &[Answer]| {
        let mut evidence = running(data(1), led(), answers);
        (evidence.flags.peer_urls, evidence.peer_port.strangers) = (vec![url(own_url)], vec![caller(cluster_id, 2)]);
        decide(&evidence)
    };
    assert_eq!(called(OWN, 1, &[Answer::Silent]), Verdict::Serve);
    assert!(called(OWN, 1, &[list(OWN, &[started(1), started(2)])]).must_outlast_restart());

    // The flags give the member another address than its data.
    assert_eq!(called(OTHER, 7, &[]), Verdict::Wait(Pending::Callers));
    assert_eq!(called(OTHER, 7, &[Answer::Silent]), Verdict::Serve);
    let objection = Objection::AddressOfOtherCluster(caller(OTHER, 2));
    assert_eq!(called(OTHER, 7, &[list(OTHER, &[started(2)])]), Verdict::StayOut(objection));
}

#[test]
fn a_rejected_founder_holds_up_the_others_unless_it_has_told_of_its_empty_disk() {
    let (unknown, empty) = (Answer::Rejected("alert".to_owned()), Answer::EmptyButRejected("alert".to_owned()));
    let waits = Verdict::Wait(Pending::Rejection("alert".to_owned()));
    assert_eq!(decide(&founding(3, true, &[Answer::Empty, unknown.clone()])), waits);
    assert_eq!(decide(&founding(3, false, &[Answer::Empty, unknown])), Verdict::Found);
    assert_eq!(decide(&founding(3, true, &[Answer::Empty, empty.clone()])), Verdict::Found);
    assert_eq!(decide(&founding(3, true, &[empty.clone(), empty])), waits, "it is the one that all others reject");
}

#[test]
fn only_a_founder_that_knows_of_no_cluster_is_told_how_not_to_wait() {
    let advises = |answer| explained(&founding(3, true, &[answer, Answer::Silent])).contains("founders=false");
    assert!(advises(Answer::Empty) && !advises(Answer::Joining));
}

/// m1 of a cluster without a leader. Another cluster answers at the addresses of the last `taken` members.
fn leaderless(data: Data, taken: usize) -> Evidence {
    let taken_addresses = data.members.keys().rev().take(taken).map(|id| (*id, OTHER)).collect();
    running(data, Running { taken_addresses, ..Running::default() }, &[])
}

#[test]
fn silent_members_prove_nothing_while_a_majority_is_possible() {
    for (members, taken, is_fine) in
        [(1, 0, true), (3, 0, true), (3, 1, true), (3, 2, false), (2, 1, false), (5, 2, true), (5, 3, false)]
    {
        let mut evidence = leaderless(data(members), taken);
        assert_eq!(decide(&evidence) == Verdict::Serve, is_fine, "{taken} of {members}");
        evidence.running.as_mut().expect("it runs").has_leader = true;
        assert_eq!(decide(&evidence), Verdict::Serve, "{taken} of {members}: a leader has a majority");
    }
    let mut learner = data(3);
    learner.members.insert(MemberId(1), Member { is_learner: true, ..started(1) });
    assert_ne!(decide(&leaderless(learner, 1)), Verdict::Serve, "a learner is no part of a majority");

    let text = explained(&leaderless(data(3), 2));
    assert!(
        text.starts_with("data directory /data belongs to cluster b, which cannot have a majority: of its 3 "),
        "{text}"
    );
    assert!(text.contains("m2 (http://b2:2380) (now of cluster a), m3 (http://b3:2380) (now of cluster a)"), "{text}");
}

#[test]
fn members_keep_running_while_their_cluster_is_restored_in_place() {
    let mut restored = data(3);
    restored.members.insert(MemberId(1), founder(1));
    let swapped = leaderless(data(3), 2);
    let mut last_old = swapped.clone();
    last_old.running.as_mut().expect("it runs").has_served = true;

    let waits = Verdict::Wait(Pending::Majority);
    let expected = [waits.clone(), waits, Verdict::StayOut(Objection::NoMajority)];
    assert_eq!([leaderless(restored, 2), last_old, swapped].each_ref().map(decide), expected);
}

/// What counts is which cluster expects the member here, not whether it is alone or has a majority.
#[test]
fn a_member_at_the_address_of_another_cluster_stops() {
    for members in [1, 3] {
        let expected_there = Member { id: MemberId(8), peer_urls: vec!["http://a3:2380".to_owned()], ..started(1) };
        let mut elsewhere = running(data(members), led(), &[]);
        elsewhere.record(url(7), list(OTHER, &[expected_there, started(7)]));
        elsewhere.flags.peer_urls = vec!["http://a3:2380".to_owned()];
        elsewhere.peer_port.strangers = vec![caller(OTHER, 7)];
        let text = explained(&elsewhere);
        assert!(text.contains("member 7 (http://b7:2380) connects here"), "{text}");
        assert!(text.contains("at http://b1:2380, not at http://a3:2380"), "{text}");
        assert!(!decide(&elsewhere).must_outlast_restart(), "the data are sound");

        let harmless: [fn(&mut Evidence); 5] = [
            // The member has moved, and no other cluster claims the address.
            |evidence| evidence.peer_port.strangers.clear(),
            // Its flags are outdated, but its own cluster reaches it here: the other cluster is wrong.
            |evidence| evidence.peer_port.is_reached = true,
            // It is still joining.
            |evidence| evidence.disk = Disk::Data(data(0)),
            // Without a leader it serves no client, and its own cluster may still reach it.
            |evidence| evidence.running = Some(Running::default()),
            |evidence| evidence.flags.peer_urls = vec![url(1)],
        ];
        for change in harmless {
            let mut evidence = Evidence { answers: Default::default(), ..elsewhere.clone() };
            change(&mut evidence);
            assert_eq!(decide(&evidence), Verdict::Serve, "{evidence:?}");
        }
    }
}

#[test]
fn a_founder_recognizes_a_member_that_was_added_in_its_place() {
    let answers = [list(OTHER, &[replacement(), started(2)])];
    assert!(matches!(
        after_reads(founding(3, false, &answers), &[2]),
        Verdict::StayOut(Objection::ExpectedToJoin { .. })
    ));

    // This start has begun to join as that member.
    let marked = Member { client_urls: vec![StartMark::default().add_to("http://b1:2379")], ..replacement() };
    let verdict = decide(&founding(3, false, &[list(OTHER, &[marked, started(2)])]));
    assert!(matches!(verdict, Verdict::Join { member_id: MemberId(9), .. }), "{verdict:?}");
}

#[test]
fn a_founder_joins_a_restored_cluster_that_has_entries_but_has_not_served() {
    let (history, log_holders) = (Some(HistoryName(5)), [MemberId(2)].into());
    let restored = PeerMembers { history, log_holders, ..cluster(OWN, &[1, 2, 3].map(founder)) };
    assert!(matches!(decide(&founding(3, false, &[Answer::Cluster(restored), Answer::Empty])), Verdict::Join { .. }));
}

#[test]
fn the_data_of_a_removed_member_are_neither_forced_nor_converted() {
    for is_forced in [true, false] {
        let removed = Data { removed: [MemberId(1)].into(), needs_conversion: !is_forced, ..data(3) };
        let mut evidence = evidence(Disk::Data(removed), Intent::Join, &[]);
        evidence.flags.is_forced = is_forced;
        assert_eq!(decide(&evidence), Verdict::StayOut(Objection::Removed));
    }
}

#[test]
fn only_a_lone_or_moved_member_listens_for_callers_before_it_serves() {
    let waits = Verdict::Wait(Pending::Callers);
    for (members, address, verdict) in [(1, 1, waits.clone()), (3, 7, waits), (3, 1, Verdict::Serve)] {
        let mut evidence = running(data(members), led(), &[]);
        (evidence.flags.peer_urls, evidence.peer_port.listened) = (vec![url(address)], Duration::ZERO);
        assert_eq!(decide(&evidence), verdict);
    }
}

#[test]
fn a_cluster_that_has_never_served_stops_no_only_voter() {
    assert_eq!(decide(&running(data(1), led(), &[list(OWN, &[1, 2].map(founder))])), Verdict::Serve);
}

#[test]
fn a_joining_member_that_knows_no_voters_has_lost_no_majority() {
    assert_eq!(decide(&running(data(0), Running::default(), &[])), Verdict::Serve);
}

#[test]
fn a_founder_that_has_run_under_another_name_is_replaced() {
    let renamed = Member { name: "other".to_owned(), ..started(1) };
    assert_eq!(decide(&founding(3, false, &[list(OWN, &[renamed.clone(), started(2)])])), lost(OWN, renamed));
}
