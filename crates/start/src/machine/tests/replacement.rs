//! Starts of a member that has begun to replace itself.

use kvorum_cluster::repair::Stage;

use super::*;

/// A start on these contents that has just proposed the removal of m1.
fn removing(contents: Contents) -> (Scene, Process) {
    let mut scene = Scene { has_met_cluster: true, ..Scene::new(contents).with_auto_repair() };
    let mut process = scene.begin();
    assert!(matches!(scene.step(&mut process), Some(Action::Change(Change::SaveRepair(_)))));
    assert!(matches!(scene.step(&mut process), Some(Action::Send(_))));
    (scene, process)
}

fn pending(scene: &Scene) -> Replacement {
    scene.note.clone().and_then(|note| note.pending).expect("a repair is pending")
}

/// Commits the removal, and lets the member move its files aside.
fn commit_removal(scene: &mut Scene, process: &mut Process) {
    scene.list.members.retain(|listed| *listed != member(1));
    let mut changes = std::iter::from_fn(|| scene.step(process)).take(3);
    assert!(changes.any(|action| matches!(action, Action::Change(Change::MoveMember(_)))));
}

fn assert_proposes_addition(scene: &mut Scene, process: &mut Process) {
    let Some(Action::Send(letter)) = scene.step(process) else { panic!("it proposes nothing") };
    assert_eq!(letter.message.sender(), pending(scene).new_id);
}

#[test]
fn a_proposal_is_repeated_only_after_a_pause() {
    let (mut scene, mut process) = removing(Contents::Empty);
    assert!(matches!(scene.step(&mut process), Some(Action::Send(_))));
    assert!(process.now - MemberTime::START >= ROUND_INTERVAL);
    assert_eq!(process.start.startup_disk(), StartupDisk::Unusable);
}

#[test]
fn files_that_become_readable_do_not_end_a_removal() {
    let (mut scene, mut process) = removing(damaged(Rebuild::Impossible));
    (scene.disk, scene.has_late_log) = (vec![(0, Contents::Sound(data()))], true);
    for _ in 0..3 {
        assert!(matches!(scene.step(&mut process), Some(Action::Send(_))));
    }
}

#[test]
fn an_interrupted_replacement_goes_on_without_the_flag_and_without_a_rebuild() {
    let (mut scene, _) = removing(Contents::Empty);
    scene.flags.repairs_itself = false;
    scene.note.as_mut().expect("it is saved").began_unix_seconds = 1_000_000;
    for contents in [Contents::Empty, damaged(Rebuild::Possible)] {
        scene.disk = vec![(0, contents)];
        let mut process = scene.begin();
        assert!(matches!(scene.step(&mut process), Some(Action::Send(_))));
        assert!(process.start.loss().is_some());
    }
}

#[test]
fn a_log_of_the_new_member_corrects_an_outdated_note() {
    let (mut scene, _) = removing(Contents::Empty);
    scene.disk = vec![(0, Contents::Sound(Data { member_id: pending(&scene).new_id, ..data() }))];
    scene.step(&mut scene.begin());
    assert_eq!(pending(&scene).stage, Stage::Joining);
}

#[test]
fn only_the_removal_of_the_new_id_ends_the_repair() {
    let (mut scene, mut process) = removing(Contents::Empty);
    scene.delivery = Delivery::SenderRemoved;
    assert!(matches!(scene.step(&mut process), Some(Action::Send(_))));

    commit_removal(&mut scene, &mut process);
    assert_proposes_addition(&mut scene, &mut process);
    assert!(matches!(scene.step(&mut process), Some(Action::Exit(Exit::Refusal(_)))));
}

#[test]
fn a_member_that_knows_of_no_other_exits() {
    let scene = Scene { configured_urls: Vec::new(), ..Scene::new(damaged(Rebuild::Impossible)).with_auto_repair() };
    assert_eq!(scene.action(), Action::Exit(Exit::Refusal("damaged".to_owned())));
}

#[test]
fn a_volume_that_is_mounted_during_or_after_the_removal_is_moved_aside() {
    for is_committed in [false, true] {
        let (mut scene, mut process) = removing(Contents::Empty);
        if is_committed {
            commit_removal(&mut scene, &mut process);
        }
        scene.mount(Contents::Sound(data()), None);
        commit_removal(&mut scene, &mut process);
        assert_proposes_addition(&mut scene, &mut process);
    }
}

#[test]
fn a_volume_that_is_mounted_during_the_removal_is_used_if_the_others_have_no_quorum() {
    let (mut scene, mut process) = removing(Contents::Empty);
    scene.running.pop();
    scene.mount(Contents::Sound(data()), None);
    assert_eq!(scene.step(&mut process), Some(Action::Run(Permit::Restart)));
}

#[test]
fn a_volume_of_another_member_is_never_moved_aside() {
    let (mut scene, mut process) = removing(Contents::Empty);
    commit_removal(&mut scene, &mut process);
    scene.mount(Contents::Sound(Data { member_id: member(2).id, ..data() }), None);
    assert!(matches!(scene.step(&mut process), Some(Action::Exit(Exit::Refusal(_)))));
}
