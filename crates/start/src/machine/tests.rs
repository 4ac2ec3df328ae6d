//! The choices of the machine itself, beside a scripted disk and cluster. The simulator tests whole starts.

mod empty_disk;
mod lost_majority;
mod replacement;
mod scene;

use kvorum_api::HistoryName;
use kvorum_cluster::repair::RepairNote;
use kvorum_cluster::survey::Standing;
use kvorum_cluster::verdict::Answer;

use self::scene::*;
use super::*;
use crate::reading::{OlderCopy, Rebuild};

#[test]
fn a_sound_disk_restarts_without_a_question() {
    let scene = Scene { running: Vec::new(), ..Scene::new(Contents::Sound(data())) };
    assert_eq!(scene.with_auto_repair().outcome(), Some((Action::Run(Permit::Restart), 0)));
}

#[test]
fn damage_is_refused_rebuilt_or_replaced() {
    assert_eq!(Scene::new(damaged(Rebuild::Possible)).action(), Action::Exit(Exit::Loss("damaged".to_owned())));

    let action = |rebuild| Scene::new(damaged(rebuild)).with_auto_repair().action();
    assert!(matches!(action(Rebuild::Possible), Action::Change(Change::MoveDatabase(_))));
    for rebuild in [Rebuild::OtherRules, Rebuild::Impossible] {
        assert!(matches!(action(rebuild), Action::Change(Change::SaveRepair(_))), "{rebuild:?}");
    }
}

#[test]
fn a_database_is_rebuilt_only_once_a_day() {
    let note = Some(RepairNote { began_unix_seconds: 0, pending: None, is_rebuild: true });
    assert_eq!(Scene { note, ..Scene::new(damaged(Rebuild::Possible)).with_auto_repair() }.outcome(), None);
}

#[test]
fn a_repair_that_waits_ends_when_a_read_error_has_passed() {
    let mut scene = Scene { running: vec![2], ..Scene::new(damaged(Rebuild::Impossible)).with_auto_repair() };
    assert_eq!(scene.outcome(), None);

    scene.disk.push((5_000, Contents::Sound(data())));
    assert!(matches!(scene.outcome(), Some((Action::Run(Permit::Restart), 5_000..5_600))), "{:?}", scene.outcome());
}

#[test]
fn a_log_that_appears_during_or_after_a_long_reading_is_used_at_once() {
    for (mounted, running) in [(1_000, vec![2, 3]), (6_000, vec![2])] {
        let mut scene = Scene::new(damaged(Rebuild::Impossible)).with_auto_repair();
        scene.disk.push((mounted, Contents::Sound(data())));
        let scene = Scene { running, has_late_log: true, reading_time: Duration::from_secs(5), ..scene };
        let outcome = scene.outcome();
        assert!(matches!(outcome, Some((Action::Run(Permit::Restart), ..12_000))), "{outcome:?}");
    }
}

#[test]
fn the_force_flag_is_ignored_only_in_place_and_beside_a_quorum() {
    let scene = || Scene::new(Contents::Sound(data())).forced();
    assert_eq!(scene().action(), Action::Run(Permit::Restart));
    assert_eq!(Scene { quorum_from: 3_000, ..scene() }.action(), Action::Run(Permit::Restart));
    assert_eq!(Scene { damaged_peer: Some(2), quorum_from: 3_000, ..scene() }.action(), Action::Run(Permit::Restart));

    for running in [vec![], vec![2]] {
        assert!(matches!(Scene { running, ..scene() }.outcome(), Some((Action::Run(Permit::Force), 1_200..1_450))));
    }
    assert_eq!(Scene { is_in_place: false, ..scene() }.outcome(), Some((Action::Run(Permit::Force), 0)));
    assert_eq!(Scene { quorum_from: u64::MAX, ..scene() }.action(), Action::Run(Permit::Force));
}

#[test]
fn a_force_flag_that_the_last_run_had_is_ignored_without_a_question() {
    let scene = |contents| Scene { running: Vec::new(), has_used_force_flag: true, ..Scene::new(contents).forced() };
    let alone = Data { members: [(member(1).id, member(1))].into(), ..data() };
    for data in [data(), alone] {
        assert_eq!(scene(Contents::Sound(data)).outcome(), Some((Action::Run(Permit::Restart), 0)));
    }
    let action = scene(damaged(Rebuild::Possible)).with_auto_repair().action();
    assert!(matches!(action, Action::Change(Change::MoveDatabase(_))), "{action:?}");
}

#[test]
fn a_force_flag_is_ignored_at_the_first_start_after_a_restore_of_several_members() {
    let restored = Data { is_just_restored: true, ..data() };
    let scene = Scene { running: Vec::new(), ..Scene::new(Contents::Sound(restored)).forced() };
    assert_eq!(scene.outcome(), Some((Action::Run(Permit::Restart), 0)));
}

#[test]
fn the_force_flag_waits_while_voters_that_reject_requests_could_be_part_of_a_quorum() {
    let rejecting = |number| (number, 0, Answer::Rejected("alert".to_owned()));
    let scene = |contents, starting| Scene { running: Vec::new(), starting, ..Scene::new(contents).forced() };
    assert_eq!(scene(Contents::Sound(data()), vec![rejecting(2), rejecting(3)]).outcome(), None);
    assert_eq!(scene(Contents::Sound(data()), vec![rejecting(3)]).outcome(), None);
    assert_eq!(scene(Contents::Refused("data loss".to_owned()), vec![rejecting(2)]).outcome(), None);

    let mut of_five = data();
    of_five.members.extend([4, 5].map(|number| (member(number).id, member(number))));
    assert_eq!(scene(Contents::Sound(of_five), vec![rejecting(2)]).action(), Action::Run(Permit::Force));

    let mut copy_elsewhere = scene(Contents::Sound(data()), vec![rejecting(2), rejecting(3)]);
    copy_elsewhere.flags.peer_urls = member(9).peer_urls;
    assert_eq!(copy_elsewhere.action(), Action::Run(Permit::Force));
}

#[test]
fn members_that_restart_together_ignore_the_force_flag() {
    let action = |running, answer| {
        Scene { running, starting: vec![(3, 1_000, answer)], ..Scene::new(Contents::Sound(data())).forced() }.action()
    };
    for running in [vec![], vec![2]] {
        assert_eq!(action(running.clone(), Answer::Cluster(data().to_list())), Action::Run(Permit::Restart));
        assert_eq!(action(running, Answer::Joining), Action::Run(Permit::Force));
    }
}

#[test]
fn a_recovered_cluster_is_forced_again_only_if_it_has_lost_its_majority() {
    // The voters in the list of m2, which is the only other member that runs.
    let cases: [(&[u64], _); 4] = [
        (&[1, 2], Permit::Restart),
        (&[1, 2, 3], Permit::Restart),
        (&[2], Permit::Restart),
        (&[1, 2, 3, 4], Permit::Force),
    ];
    for (voters, permit) in cases {
        let mut scene = Scene { running: vec![2], ..Scene::new(Contents::Sound(data())).forced() };
        scene.list.members = voters.iter().copied().map(member).collect();
        assert_eq!(scene.action(), Action::Run(Permit::Force), "{voters:?}");

        scene.list.history = Some(HistoryName(99));
        assert_eq!(scene.action(), Action::Run(permit), "{voters:?}");
    }
}

#[test]
fn an_ignored_force_flag_neither_overrides_a_refusal_nor_prevents_a_repair() {
    let refused = Scene::new(Contents::Refused("data loss".to_owned())).forced();
    assert_eq!(refused.action(), Action::Exit(Exit::Refusal("data loss".to_owned())));

    let scene = Scene::new(damaged(Rebuild::Impossible)).with_auto_repair().forced();
    assert!(matches!(scene.action(), Action::Change(Change::SaveRepair(_))));
    assert_eq!(Scene { running: Vec::new(), ..scene }.action(), Action::Exit(Exit::Loss("damaged".to_owned())));
}

#[test]
fn a_forced_start_reads_once_and_waits_for_dead_machines_once() {
    let (reading_time, asking_time) = (Duration::from_secs(10), Duration::from_secs(2));
    let alone = Data { members: [(member(1).id, member(1))].into(), ..data() };
    for (data, milliseconds) in [(alone, 10_000), (data(), 12_000)] {
        let scene = Scene { running: Vec::new(), reading_time, asking_time, ..Scene::new(Contents::Sound(data)) };
        assert_eq!(scene.forced().outcome(), Some((Action::Run(Permit::Force), milliseconds)));
    }
}

#[test]
fn files_that_name_no_members_are_forced_only_after_the_time_for_callers() {
    let scene = Scene { configured_urls: Vec::new(), ..Scene::new(damaged(Rebuild::Impossible)).forced() };
    assert!(matches!(scene.outcome(), Some((Action::Exit(_), 1_200..1_450))));
}

#[test]
fn data_of_etcd_at_another_address_are_refused_after_the_time_for_callers() {
    let mut scene = Scene::new(Contents::Sound(Data { needs_conversion: true, ..data() }));
    scene.flags.peer_urls = member(9).peer_urls;
    assert!(matches!(scene.outcome(), Some((Action::Exit(Exit::Refusal(_)), 1_200..1_450))));
}

#[test]
fn an_older_copy_that_cannot_resume_counts_as_damaged() {
    let otherwise = damaged(Rebuild::Impossible);
    let copy = OlderCopy { data: data(), standing: Standing::default(), cluster: data().to_list(), otherwise };
    let action = Scene::new(Contents::OlderCopy(Box::new(copy))).action();
    assert_eq!(action, Action::Exit(Exit::Loss("damaged".to_owned())));
}
