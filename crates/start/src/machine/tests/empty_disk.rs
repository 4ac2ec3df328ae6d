//! Starts on an empty disk, until the member runs or sets out to replace itself.

use kvorum_api::MemberId;
use kvorum_cluster::bootstrap::{BootstrapError, BootstrapPlan};
use kvorum_cluster::start_mark::StartMark;
use kvorum_cluster::verdict::Answer;
use kvorum_store::Member;

use super::*;

fn beside(running: &[u64]) -> Scene {
    Scene { running: running.to_vec(), ..Scene::new(Contents::Empty) }
}

/// The cluster lists m1 as never having run.
fn newcomer_beside(running: &[u64]) -> Scene {
    let mut scene = Scene { has_met_cluster: true, ..beside(running) };
    scene.list.members[0].client_urls.clear();
    scene
}

fn plan_to_join(scene: &Scene) -> BootstrapPlan {
    let members = scene.list.members.clone();
    BootstrapPlan::Join { cluster_id: CLUSTER, member_id: MemberId(1), remotes: members.clone(), members }
}

fn no_peer_answers() -> BootstrapError {
    BootstrapError::UnconfirmedMembers { reason: "no peer answers".to_owned(), remedy: String::new() }
}

fn founds(action: Option<Action>) -> bool {
    matches!(action, Some(Action::Run(Permit::First { plan: BootstrapPlan::New { .. }, .. })))
}

#[test]
fn a_founder_waits_ten_seconds_for_a_peer_whose_port_is_open() {
    assert!(matches!(beside(&[]).outcome(), Some((Action::Run(_), 0))));
    let scene = Scene { starting: vec![(2, 0, Answer::Starting)], ..beside(&[]) };
    assert!(matches!(scene.outcome(), Some((Action::Run(_), 10_000..10_300))));
}

#[test]
fn a_member_that_has_run_exits_unless_something_will_replace_it() {
    let scene = || Scene { waits_for_founders: true, ..beside(&[2, 3]) };
    assert!(matches!(scene().action(), Action::Exit(Exit::Loss(_))));
    assert_eq!(Scene { awaits_admission: true, ..scene() }.outcome(), None);

    let mut scene = beside(&[2, 3]).with_auto_repair();
    let process = &mut scene.begin();
    assert_eq!(scene.step(process), Some(Action::Change(Change::NoteCluster)));
    assert!(matches!(scene.step(process), Some(Action::Change(Change::SaveRepair(_)))));
}

#[test]
fn a_founder_tells_its_peers_whether_it_has_heard_of_the_cluster() {
    for (answer, knows_cluster) in [(Answer::Empty, false), (Answer::Joining, true)] {
        let mut scene = Scene { starting: vec![(2, 0, answer)], waits_for_founders: true, ..beside(&[]) };
        let process = &mut scene.begin();
        assert_eq!(scene.step(process), None);
        assert_eq!(process.start.startup_disk(), StartupDisk::Empty { knows_cluster });
    }
}

#[test]
fn a_founder_that_met_its_cluster_in_an_earlier_start_waits_for_a_silent_founder() {
    let scene = || Scene { starting: vec![(2, 0, Answer::Empty)], ..beside(&[]) };
    assert!(founds(Some(scene().action())));
    assert_eq!(Scene { has_met_cluster: true, ..scene() }.outcome(), None);
}

#[test]
fn a_founder_waits_until_the_members_of_its_former_cluster_are_empty() {
    let mut scene = Scene { waits_for_founders: true, ..beside(&[2]) };
    scene.list.cluster_id += 1;
    let process = &mut scene.begin();
    assert_eq!(scene.step(process), None);

    scene.running.clear();
    assert_eq!(scene.step(process), None, "the silent members may have the data");
    scene.starting = vec![(2, 0, Answer::Empty), (3, 0, Answer::Empty)];
    assert!(founds(scene.step(process)));
}

#[test]
fn a_late_founder_joins_once_the_others_have_committed_its_start_mark() {
    let mut scene = newcomer_beside(&[2, 3]);
    let process = &mut scene.begin();
    assert!(matches!(scene.step(process), Some(Action::Send(_))));

    scene.list.members[0].client_urls = vec![StartMark(0).add_to("http://m1:2379")];
    let Some(Action::Run(Permit::First { plan, .. })) = scene.step(process) else { panic!("it does not run") };
    assert!(matches!(plan, BootstrapPlan::Join { member_id: MemberId(1), remotes, .. } if remotes.is_empty()));
}

#[test]
fn a_new_voter_does_not_wait_for_one_that_was_removed_after_its_plan() {
    let mut scene = newcomer_beside(&[2]);
    scene.plan = Ok(plan_to_join(&scene));
    let process = &mut scene.begin();
    assert_eq!(scene.step(process), None);

    scene.list.members.pop();
    assert!(matches!(scene.step(process), Some(Action::Run(_))));
}

#[test]
fn flags_that_lead_to_no_plan_end_only_a_start_without_auto_repair() {
    let scene = || Scene { plan: Err(no_peer_answers()), ..beside(&[2, 3]) };
    assert_eq!(scene().action(), Action::Exit(Exit::Flags(no_peer_answers())));
    assert!(matches!(scene().with_auto_repair().action(), Action::Change(Change::SaveRepair(_))));
}

#[test]
fn a_new_voter_plans_again_when_its_only_peer_is_back() {
    let mut scene =
        Scene { plan: Err(no_peer_answers()), has_met_cluster: false, ..newcomer_beside(&[]).with_auto_repair() };
    scene.list.members.pop();
    let process = &mut scene.begin();
    assert_eq!(scene.step(process), None);
    assert_eq!(process.start.startup_disk(), StartupDisk::Empty { knows_cluster: true });

    (scene.plan, scene.running, scene.has_met_cluster) = (Ok(plan_to_join(&scene)), vec![2], true);
    assert!(matches!(scene.step(process), Some(Action::Run(_))));
}

#[test]
fn a_volume_that_is_mounted_while_the_repair_waits_is_used() {
    let mut scene = Scene { has_met_cluster: true, ..beside(&[2]).with_auto_repair() };
    let process = &mut scene.begin();
    assert_eq!(scene.step(process), None);

    scene.mount(Contents::Sound(data()), None);
    assert_eq!((scene.step(process), process.start.loss()), (Some(Action::Run(Permit::Restart)), None));
}

#[test]
fn a_late_volume_does_not_wait_for_the_answers_of_a_cluster_without_a_quorum() {
    let asking_time = Duration::from_secs(3);
    let mut scene = Scene { has_met_cluster: true, asking_time, ..beside(&[2]).with_auto_repair() };
    scene.disk.push((10_000, Contents::Sound(data())));
    assert_eq!(scene.outcome(), Some((Action::Run(Permit::Restart), 10_000)));
}

#[test]
fn a_founder_looks_at_its_disk_again_just_before_it_founds() {
    let mut scene = Scene { asking_time: Duration::from_millis(1), ..beside(&[]) };
    scene.disk.push((1, Contents::Sound(data())));
    assert_eq!(scene.action(), Action::Run(Permit::Restart));
}

#[test]
fn a_waiting_member_joins_as_the_learner_that_an_operator_adds_in_its_place() {
    for awaits_admission in [true, false] {
        let mut scene = Scene { awaits_admission, has_met_cluster: true, ..beside(&[2]) };
        scene.flags.repairs_itself = !awaits_admission;
        let process = &mut scene.begin();
        assert_eq!(scene.step(process), None);

        scene.running.push(3);
        let peer_urls = member(1).peer_urls;
        scene.list.members[0] = Member { id: MemberId(9), peer_urls, is_learner: true, ..Member::default() };
        let action = scene.step(process);
        assert!(matches!(&action, Some(Action::Send(letter)) if letter.message.sender() == MemberId(9)), "{action:?}");

        scene.list.members[0].client_urls = vec![StartMark(0).add_to("http://m1:2379")];
        let Some(Action::Run(Permit::First { plan, .. })) = scene.step(process) else { panic!("it does not run") };
        let BootstrapPlan::Join { member_id, remotes, .. } = plan else { panic!("it founds a cluster") };
        assert_eq!((member_id, remotes.len()), (MemberId(9), 3));
    }
}

#[test]
fn no_cluster_is_founded_beside_a_founder_that_rejects_requests() {
    let starting = vec![(2, 0, Answer::Empty), (3, 0, Answer::Rejected("alert".to_owned()))];
    assert_eq!(Scene { starting, waits_for_founders: true, ..beside(&[]) }.outcome(), None);
}

#[test]
fn a_rejected_caller_does_not_delay_founders_that_can_ask_each_other() {
    let starting = vec![(2, 0, Answer::Empty), (3, 0, Answer::Empty)];
    let scene = Scene { starting, rejected_caller: Some("alert".to_owned()), waits_for_founders: true, ..beside(&[]) };
    assert!(matches!(scene.action(), Action::Run(Permit::First { .. })));
}
