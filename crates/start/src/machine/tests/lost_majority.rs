//! Starts that find a request of `kvorumutl recover`.

use kvorum_api::{LogIndex, Position};
use kvorum_cluster::lost_majority::Veto;

use super::*;
use crate::recover_request::RecoverOrder;

/// m1 has these data, the others are silent, and the operator has confirmed the recovery of [`data`].
fn ordered(stored: Data, copy_unix_seconds: Option<u64>) -> Scene {
    let request = RecoverRequest {
        nonce: 1,
        is_abandoned: false,
        order: Some(RecoverOrder { last: data().last, copy_unix_seconds }),
    };
    Scene { running: Vec::new(), recover_request: Some(request), ..Scene::new(Contents::Sound(stored)) }
}

fn later_data() -> Data {
    Data { last: Position { index: LogIndex(9), ..data().last }, ..data() }
}

fn assert_replies_and_restarts(scene: &mut Scene, process: &mut Process, veto: Option<&Veto>) {
    let Some(Action::Change(Change::Reply(_, census))) = scene.step(process) else { panic!("it does not reply") };
    assert_eq!(census.veto.as_ref(), veto);
    assert_eq!(scene.step(process), Some(Action::Run(Permit::Restart)));
}

#[test]
fn the_copy_comes_first_and_a_voter_that_returns_meanwhile_ends_the_recovery() {
    for has_returned in [false, true] {
        let mut scene = ordered(data(), Some(5));
        let mut process = scene.begin();
        assert!(matches!(scene.step(&mut process), Some(Action::Change(Change::KeepCopy { unix_seconds: 5, .. }))));
        if has_returned {
            scene.running.push(2);
            assert_replies_and_restarts(&mut scene, &mut process, Some(&Veto::Quorum));
        } else {
            assert!(matches!(scene.step(&mut process), Some(Action::Run(Permit::Recover(_)))));
        }
    }
}

#[test]
fn neither_a_question_nor_a_forgotten_order_forces_a_cluster() {
    let asked = Scene {
        recover_request: Some(RecoverRequest { nonce: 1, is_abandoned: false, order: None }),
        ..ordered(data(), None)
    };
    let mut abandoned = ordered(data(), Some(5));
    abandoned.recover_request.as_mut().expect("it is ordered").is_abandoned = true;
    for (mut scene, veto) in
        [(asked, None), (abandoned, None), (ordered(later_data(), None), Some(&Veto::LogHasChanged))]
    {
        let mut process = scene.begin();
        assert_replies_and_restarts(&mut scene, &mut process, veto);
    }
}

#[test]
fn a_recovery_that_has_changed_the_log_is_completed() {
    let mut forced = later_data();
    forced.members.values_mut().skip(1).for_each(|member| member.is_learner = true);
    assert!(matches!(ordered(forced, Some(5)).action(), Action::Run(Permit::Recover(_))));
}
