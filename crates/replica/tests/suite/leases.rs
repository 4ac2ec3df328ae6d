//! Timely renewals keep a lease, whatever is slow; abandoned leases end on time.

use kvorum_api::EtcdError;
use kvorum_api::raftpb::MessageType;

use crate::cluster::{Answer, Cluster, isolates};
use crate::support::CHECKPOINT_INTERVAL_MILLISECONDS;

fn renewed(ttls: &[i64]) -> Option<Answer> {
    Some(Answer::Renewed(Ok(ttls.to_vec())))
}

#[test]
fn renewals_need_neither_the_store_nor_a_short_round_trip() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 2);
    cluster.grant(1, 8, 2);
    cluster.stalled_stores = vec![1];
    for round in 1..=10 {
        cluster.holds = |_, message| message.r#type() == MessageType::MsgHeartbeatResp;
        cluster.put(2);
        cluster.pass(700);
        let renewal = cluster.renew(1, &[7]);
        assert_eq!(cluster.answer(renewal), None, "the last confirmation is too old");
        cluster.holds = |_, _| false;
        cluster.settle();
        assert_eq!(cluster.answer(renewal), renewed(&[2]), "round {round}");
    }
    assert_eq!([7, 8].map(|lease| cluster.has_lease(2, lease)), [true, false]);
}

#[test]
fn a_lease_is_missing_only_after_all_earlier_grants_are_applied() {
    let mut cluster = Cluster::new(3);
    cluster.stalled_stores = vec![1];
    cluster.grant(2, 7, 5);
    let renewal = cluster.renew(1, &[7, 8]);
    assert_eq!(cluster.answer(renewal), None);
    cluster.heal();
    assert_eq!(cluster.answer(renewal), renewed(&[5, 0]));
    cluster.pass(4_900);
    assert!(cluster.has_lease(2, 7));
    cluster.pass(100);
    assert!(!cluster.has_lease(2, 7));
}

#[test]
fn a_deposed_leader_acknowledges_no_renewal() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 10);
    (cluster.holds, cluster.paused) = (isolates::<1>, vec![1]);
    cluster.pass(3_000);
    let renewal = cluster.renew(1, &[7]);
    cluster.heal();
    assert_eq!(cluster.answer(renewal), Some(Answer::Renewed(Err(EtcdError::NoLeader))));
}

#[test]
fn a_leader_that_is_elected_again_ignores_its_old_timers() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 3);
    cluster.stalled_stores = vec![1];
    cluster.move_leader(1, 2);
    cluster.pass(2_500);
    cluster.renew(2, &[7]);
    cluster.move_leader(2, 1);
    cluster.pass(2_000);
    let renewal = cluster.renew(1, &[7]);
    cluster.heal();
    assert_eq!((cluster.answer(renewal), cluster.has_lease(2, 7)), (renewed(&[3]), true));
}

#[test]
fn after_a_pause_the_leader_reads_waiting_renewals_before_leases_expire() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 2);
    cluster.grant(1, 8, 2);
    cluster.pass(1_200);
    cluster.now += 900;
    cluster.pass(100);
    let renewal = cluster.renew(1, &[7]);
    cluster.pass(1_200);
    assert_eq!((cluster.answer(renewal), cluster.has_lease(2, 8)), (renewed(&[2]), false));
}

#[test]
fn a_revocation_that_the_leader_applies_late_does_not_end_the_next_lease_with_that_id() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 2);
    cluster.stalled_stores = vec![1];
    cluster.pass(2_000);
    cluster.grant(2, 7, 10);
    cluster.pass(5_000);
    assert!(cluster.has_lease(2, 7));
}

#[test]
fn a_renewal_clears_a_checkpoint_that_is_not_applied_yet() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 32);
    cluster.stalled_stores = vec![1];
    cluster.pass(CHECKPOINT_INTERVAL_MILLISECONDS);
    let renewal = cluster.renew(1, &[7]);
    cluster.heal();
    assert_eq!(cluster.answer(renewal), renewed(&[32]));
    cluster.move_leader(1, 2);
    cluster.pass(31_000);
    assert!(cluster.has_lease(2, 7));
}

/// The renewal of a new lease waits for the leader's log, and later renewals of its stream wait behind it.
#[test]
fn a_leader_hands_over_early_if_renewals_wait_for_its_disk_alone() {
    let mut cluster = Cluster::new(3);
    cluster.stalls = |member, _| member == 1;
    cluster.grant(2, 7, 2);
    let renewal = cluster.renew(1, &[7]);
    cluster.pass(400);
    assert_eq!((cluster.leader(2), cluster.answer(renewal)), (1, None));
    cluster.pass(200);
    assert_eq!((cluster.leader(2), cluster.answer(renewal)), (3, Some(Answer::Renewed(Err(EtcdError::NoLeader)))));
    let renewal = cluster.renew(3, &[7]);
    assert_eq!(cluster.answer(renewal), renewed(&[2]));
}

#[test]
fn a_slow_leader_stays_if_no_renewal_waits_or_the_others_are_slow_too() {
    for (lease, milliseconds_of_others) in [(7, 0), (8, 700)] {
        let mut cluster = Cluster::new(3);
        cluster.grant(1, 7, 5);
        cluster.stalls = |_, _| true;
        cluster.grant(2, 8, 5);
        cluster.pass(milliseconds_of_others);
        cluster.stalls = |member, _| member == 1;
        cluster.settle();
        let renewal = cluster.renew(1, &[lease]);
        cluster.pass(900);
        cluster.heal();
        assert_eq!((cluster.leader(2), cluster.answer(renewal)), (1, renewed(&[5])));
    }
}
