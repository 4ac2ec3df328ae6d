//! Timely renewals keep a lease, whatever is slow; abandoned leases end on time.

use std::cell::Cell;
use std::time::Duration;

use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::{
    AlarmRequest, AlarmType, AuthDisableRequest, AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    InternalRaftRequest, LeaseRevokeRequest, PutRequest,
};
use kvorum_api::raftpb::MessageType;
use kvorum_api::{EtcdError, LeaseId, LogIndex, MemberId, RenewalOutcome, WhileUndecided};
use kvorum_replica::{ApplyBudget, MachineOutput};
use kvorum_store::Caller;

use crate::cluster::{Answer, Cluster, isolates};
use crate::support::CHECKPOINT_INTERVAL;
use crate::support::config;
use kvorum_replica::ReplicaConfig;

/// In place of a TTL: the leader must be asked again.
const UNDECIDED: i64 = -1;

fn renewed(ttls: &[i64]) -> Option<Answer> {
    Some(Answer::Renewed(Ok(ttls.iter().copied().map(RenewalOutcome::from_wire).collect())))
}

impl Cluster {
    fn revoke(&mut self, member: u64, id: i64) {
        let lease_revoke = Some(LeaseRevokeRequest { id });
        self.propose(member, InternalRaftRequest { lease_revoke, ..InternalRaftRequest::default() });
    }

    /// The answer that needs no time to pass.
    fn renew_now(&mut self, member: u64, ids: &[i64]) -> Option<Answer> {
        let renewal = self.renew(member, ids);
        self.answer(renewal)
    }

    /// Returns the new leader.
    fn move_leader_on(&mut self) -> u64 {
        let leader = self.leader(1);
        self.move_leader(leader, leader % 3 + 1);
        leader % 3 + 1
    }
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
        assert_eq!(cluster.answer(renewal), None, "the leader is not confirmed");
        cluster.holds = |_, _| false;
        cluster.settle();
        assert_eq!(cluster.answer(renewal), renewed(&[2]), "round {round}");
    }
    assert_eq!([7, 8].map(|lease| cluster.has_lease(2, lease)), [true, false]);
}

#[test]
fn a_committed_grant_is_renewed_before_the_leader_has_stored_it() {
    let mut cluster = Cluster::new(3);
    cluster.stalls = |member, _| member == 1;
    cluster.grant(2, 7, 5);
    cluster.grant(2, 9, 0);
    assert_eq!(cluster.renew_now(1, &[7, 8, 9]), renewed(&[5, 0, 1]));
    cluster.heal();
    cluster.pass(4_900);
    assert!(cluster.has_lease(2, 7));
    cluster.pass(100);
    assert!(!cluster.has_lease(2, 7));
}

#[test]
fn a_deposed_leader_acknowledges_no_renewal() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 10);
    cluster.holds = isolates::<1>;
    cluster.paused = vec![1];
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
    cluster.now += Duration::from_millis(900);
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
    cluster.pass(CHECKPOINT_INTERVAL);
    assert_eq!(cluster.renew_now(1, &[7]), renewed(&[UNDECIDED]));
    assert_eq!(cluster.renew_now(1, &[7]), renewed(&[32]), "the others have committed the entry that clears it");
    cluster.holds = isolates::<1>;
    cluster.pass(31_000);
    assert!(cluster.has_lease(2, 7));
}

#[test]
fn late_renewals_hold_up_no_timely_one() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 2);
    cluster.grant(1, 8, 5);
    cluster.stalls = |_, _| true;
    cluster.pass(3_000);
    cluster.grant(1, 9, 5);
    assert_eq!(cluster.renew_now(1, &[7, 8, 9, 10]), renewed(&[UNDECIDED, 5, UNDECIDED, 0]));
    cluster.heal();
    assert_eq!(cluster.renew_now(1, &[7, 8, 9]), renewed(&[0, 5, 5]));
}

#[test]
fn a_revoked_lease_is_not_renewed_by_a_leader_that_lags() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 60);
    cluster.grant(1, 8, 60);
    cluster.stalls = |member, _| member == 1;
    cluster.revoke(2, 7);
    cluster.revoke(2, 8);
    cluster.grant(2, 8, 5);
    assert!(!cluster.has_lease(2, 7));
    assert_eq!(cluster.renew_now(1, &[7, 8]), renewed(&[0, UNDECIDED]));
    cluster.heal();
    assert_eq!(cluster.renew_now(1, &[7, 8]), renewed(&[0, 5]));
}

/// An undecided renewal holds up its stream at a member of etcd, so only a revocation that the store may refuse causes
/// one.
#[test]
fn a_committed_revocation_decides_a_renewal_unless_the_store_may_refuse_it() {
    let request = InternalRaftRequest::default;
    let alarm = AlarmRequest { action: AlarmAction::Activate.into(), member_id: 2, alarm: AlarmType::Corrupt.into() };
    let corrupt = InternalRaftRequest { alarm: Some(alarm), ..request() };
    let enable = InternalRaftRequest { auth_enable: Some(AuthEnableRequest {}), ..request() };
    let root = Caller { user: "root", revision: 1 };
    for (before, caller, ttls) in
        [(&corrupt, root, [UNDECIDED, 60]), (&enable, Caller::NOBODY, [UNDECIDED, 60]), (&enable, root, [0, 0])]
    {
        for is_applied in [false, true] {
            let mut cluster = Cluster::new(3);
            let user = AuthUserAddRequest { name: "root".into(), hashed_password: "eA==".into(), ..Default::default() };
            let role = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
            let put = PutRequest { key: "lock".into(), lease: 7, ..PutRequest::default() };
            cluster.grant(1, 7, 60);
            cluster.propose(1, InternalRaftRequest { put: Some(put), ..request() });
            cluster.propose(1, InternalRaftRequest { auth_user_add: Some(user), ..request() });
            cluster.propose(1, InternalRaftRequest { auth_user_grant_role: Some(role), ..request() });
            cluster.stalled_stores = if is_applied { vec![] } else { vec![1] };
            cluster.propose(2, before.clone());
            cluster.stalled_stores = vec![1];
            let lease_revoke = Some(LeaseRevokeRequest { id: 7 });
            cluster.propose_as(2, caller, InternalRaftRequest { lease_revoke, ..request() });
            let early = if is_applied { ttls[0] } else { UNDECIDED };
            assert_eq!(cluster.renew_now(1, &[7]), renewed(&[early]), "{before:?} {caller:?} {is_applied}");
            cluster.heal();
            assert_eq!(cluster.renew_now(1, &[7]), renewed(&[ttls[1]]), "{before:?} {caller:?} {is_applied}");
        }
    }
}

#[test]
fn a_leader_that_was_deposed_just_now_does_not_renew_what_its_successor_has_revoked() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 60);
    cluster.holds = |_, message| message.to() == 1;
    cluster.move_leader(1, 2);
    cluster.revoke(2, 7);
    let renewal = cluster.renew(1, &[7]);
    cluster.heal();
    assert_eq!(cluster.answer(renewal), Some(Answer::Renewed(Err(EtcdError::NoLeader))));
}

/// The store's rules may be those after that entry, while raft does not know yet that it is applied.
#[test]
fn no_revocation_is_foreseen_while_authentication_is_being_disabled() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 60);
    cluster.stalled_stores = vec![1];
    cluster.revoke(2, 7);
    cluster.propose(2, InternalRaftRequest { auth_disable: Some(AuthDisableRequest {}), ..Default::default() });
    assert_eq!(cluster.renew_now(1, &[7]), renewed(&[UNDECIDED]));
}

#[test]
fn a_grant_that_an_alarm_will_refuse_is_not_renewed() {
    for is_alarm_applied in [false, true] {
        let mut cluster = Cluster::new(3);
        cluster.stalled_stores = if is_alarm_applied { vec![] } else { vec![1] };
        let action = AlarmAction::Activate.into();
        let alarm = Some(AlarmRequest { action, member_id: 2, alarm: AlarmType::Nospace.into() });
        cluster.propose(2, InternalRaftRequest { alarm, ..InternalRaftRequest::default() });
        cluster.stalled_stores = vec![1];
        cluster.grant(1, 7, 5);
        assert_eq!(cluster.renew_now(1, &[7]), renewed(&[if is_alarm_applied { 0 } else { UNDECIDED }]));
    }
}

#[test]
fn an_old_timer_neither_ends_nor_checkpoints_the_next_lease_with_its_id() {
    for old_ttl_seconds in [25, 32] {
        let mut cluster = Cluster::new(3);
        cluster.grant(1, 7, old_ttl_seconds);
        cluster.pass(24_000);
        cluster.stalled_stores = vec![1];
        cluster.revoke(2, 7);
        cluster.grant(2, 7, 60);
        cluster.pass(CHECKPOINT_INTERVAL - 23_000);
        assert_eq!(cluster.members[&2].reader.lease(LeaseId(7)).map(|lease| lease.remaining_ttl_seconds), Some(0));
    }
}

#[test]
fn a_timer_starts_when_its_grant_is_applied_however_long_the_entries_before_took() {
    let mut cluster = Cluster::new(3);
    cluster.stalled_stores = vec![1];
    cluster.put(2);
    cluster.grant(2, 7, 5);
    let clock = Cell::new(cluster.now);
    let member = cluster.members.get_mut(&1).expect("a member");
    let output = &mut MachineOutput::default();
    let applied = member.machine.apply_each(
        || clock.get(),
        &member.shared,
        ApplyBudget::All,
        output,
        |_, _, _| {
            clock.set(cluster.now + Duration::from_secs(4));
        },
    );
    assert!(!applied.expect("valid entries").is_left);
    assert_eq!(member.shared.leases().time_to_live(clock.get(), LeaseId(7)), Some((5, 5)));
}

#[test]
fn handovers_keep_no_abandoned_lease_and_end_no_renewed_one() {
    // With a store that stalls, member 3 leads without ever starting its timers.
    for (pause, stalled_stores) in [(200, vec![]), (1_500, vec![]), (700, vec![3])] {
        let mut cluster = Cluster::new(3);
        cluster.grant(1, 7, 10);
        cluster.grant(1, 8, 2);
        cluster.stalled_stores = stalled_stores;
        let granted = cluster.now;
        while cluster.has_lease(2, 7) {
            assert!(
                cluster.now <= granted + Duration::from_secs(13) + Duration::from_millis(pause),
                "a handover every {pause} ms keeps the lease"
            );
            let leader = cluster.move_leader_on();
            assert_eq!(cluster.renew_now(leader, &[8]), renewed(&[2]));
            cluster.pass(pause);
        }
        assert!(cluster.now >= granted + Duration::from_secs(10));
    }
}

#[test]
fn remaining_times_that_arrive_late_undo_no_renewal() {
    for renewer in [2, 3] {
        let mut cluster = Cluster::new(3);
        cluster.grant(1, 7, 10);
        cluster.pass(8_000);
        cluster.holds =
            |from, message| from == 1 && message.r#type() == MessageType::MsgTimeoutNow && message.context.is_some();
        cluster.move_leader(1, 2);
        cluster.move_leader(2, renewer);
        assert_eq!(cluster.renew_now(renewer, &[7]), renewed(&[10]));
        cluster.move_leader(renewer, 2);
        assert_eq!(cluster.network.len(), 1);
        cluster.heal();
        cluster.pass(9_900);
        assert!(cluster.has_lease(2, 7));
    }
}

#[test]
fn the_remaining_time_of_a_revoked_lease_is_not_handed_over() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 2);
    cluster.stalled_stores = vec![1];
    cluster.revoke(2, 7);
    cluster.grant(2, 7, 10);
    cluster.move_leader(1, 2);
    cluster.pass(9_900);
    assert!(cluster.has_lease(2, 7));
}

#[test]
fn a_slow_transfer_ends_no_lease_whose_renewal_waited_for_the_new_leader() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 2);
    cluster.stalls = |member, _| member != 2;
    cluster.ask_to_move(1, Some(2));
    cluster.pass(5_500);
    assert_eq!([1, 2, 3].map(|id| cluster.leader(id)), [0; 3], "nobody could take a renewal");
    cluster.heal();
    while cluster.leader(1) == 0 {
        cluster.pass(100);
    }
    let renewal = cluster.renew(cluster.leader(1), &[7]);
    assert_eq!(cluster.answer(renewal), renewed(&[2]));
}

#[test]
fn a_successor_that_has_not_applied_the_grant_ends_no_lease_that_is_renewed() {
    let mut cluster = Cluster::new(3);
    cluster.stalled_stores = vec![2];
    cluster.grant(1, 7, 2);
    cluster.move_leader(1, 2);
    for _ in 0..55 {
        let renewal = cluster.renew(2, &[7]);
        assert_ne!(cluster.answer(renewal), renewed(&[0]));
        cluster.pass(100);
    }
    cluster.heal();
    cluster.renew(2, &[7]);
    cluster.pass(200);
    assert!(cluster.has_lease(3, 7), "it was renewed at the leader every 100 ms");
}

/// A stream at a member of etcd reads its next renewal only when the leader has answered the one before.
#[test]
fn a_successor_that_commits_late_ends_no_lease_whose_renewal_waited_in_its_stream() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 2);
    cluster.grant(1, 8, 2);
    cluster.stalls = |_, persist| !persist.entries.is_empty();
    cluster.move_leader(1, 2);
    let first = cluster.renew(2, &[7]);
    cluster.pass(5_500);
    assert_eq!((cluster.leader(3), cluster.answer(first)), (2, None));
    cluster.heal();
    assert_eq!(cluster.answer(first), renewed(&[2]));
    let second = cluster.renew(2, &[8]);
    cluster.pass(100);
    assert_eq!((cluster.answer(second), cluster.has_lease(3, 8)), (renewed(&[2]), true));
}

#[test]
fn a_successor_that_never_starts_its_timers_hands_over_no_deadline_that_it_could_not_renew() {
    let mut cluster = Cluster::new(3);
    cluster.stalled_stores = vec![2];
    cluster.grant(1, 7, 2);
    cluster.move_leader(1, 2);
    for _ in 0..55 {
        cluster.renew(2, &[7]);
        cluster.pass(100);
    }
    cluster.move_leader(2, 3);
    let renewal = cluster.renew(3, &[7]);
    assert_eq!(cluster.answer(renewal), renewed(&[2]));
}

#[test]
fn a_renewal_that_waited_for_the_store_counts_from_its_answer() {
    let mut cluster = Cluster::with_config(3, ReplicaConfig { fast_lease_keep_alive: false, ..config() });
    cluster.grant(1, 7, 2);
    cluster.stalled_stores = vec![1];
    cluster.put(2);
    let renewal = cluster.renew(1, &[7]);
    cluster.pass(4_000);
    cluster.heal();
    assert_eq!(cluster.answer(renewal), renewed(&[2]));
    cluster.pass(1_900);
    assert!(cluster.has_lease(2, 7));
}

/// A stream at a member of etcd reads its next renewal only when the leader has decided the one before.
#[test]
fn a_successor_that_applies_late_ends_no_lease_whose_renewal_waited_behind_a_new_lease() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 2);
    cluster.stalled_stores = vec![2];
    cluster.move_leader(1, 2);
    cluster.grant(3, 8, 60);
    for _ in 0..55 {
        assert_eq!(cluster.renew_now(2, &[8]), renewed(&[UNDECIDED]));
        cluster.pass(100);
    }
    cluster.heal();
    assert_eq!(cluster.renew_now(2, &[8]), renewed(&[60]));
    assert_eq!(cluster.renew_now(2, &[7]), renewed(&[2]));
}

#[test]
fn a_renewal_does_not_lengthen_the_log_of_a_leader_of_two_that_inherits_its_own_removal() {
    for renews in [false, true] {
        let mut cluster = Cluster::new(2);
        cluster.grant(1, 7, 600);
        cluster.pass(CHECKPOINT_INTERVAL + 100);
        assert_eq!(cluster.members[&1].raft.consensus().last_index(), LogIndex(5), "the checkpoint");
        cluster.stalls = |member, _| member == 1;
        cluster.remove(1, 2);
        cluster.act(1, |raft, _| raft.consensus_mut().transfer_leader(MemberId(2)));
        // Member 2 wins and commits its removal, entry 6. Member 1 does not hear of that.
        cluster.holds = |from, message| from == 2 && message.commit() >= 6;
        cluster.stalls = |_, _| false;
        cluster.settle();
        assert_eq!((cluster.leader(2), cluster.members[&2].raft.consensus().commit_index().0), (2, 7));
        if renews {
            cluster.renew(2, &[7]);
        }
        cluster.holds = |from, message| from == 2 && message.term() == 3 && message.commit() >= 6;
        cluster.pass(6_000);
        cluster.network.clear();
        cluster.heal();
        cluster.pass(60_000);
        let put = cluster.put(1);
        let states =
            [1, 2].map(|id| cluster.members[&id].raft.consensus()).map(|c| (c.role(), c.term(), c.last_index()));
        assert_eq!(cluster.answer(put), Some(Answer::Applied), "renews: {renews}, {states:?}");
    }
}

/// Each undecided answer stops a stream at a member of etcd until it asks again, however soon the entry is applied.
#[test]
fn waits_of_any_length_at_a_member_that_blocks_count_against_no_lease() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 2);
    cluster.grant(1, 8, 60);
    for _ in 0..60 {
        cluster.stalled_stores = vec![1];
        cluster.revoke(2, 8);
        cluster.grant(2, 8, 60);
        assert_eq!(cluster.renew_now(1, &[8]), renewed(&[UNDECIDED]));
        cluster.heal();
        cluster.pass(100);
    }
    assert_eq!(cluster.renew_now(1, &[7]), renewed(&[2]));
}

/// A member of etcd reads no further renewal of a stream until the one before is decided.
#[test]
fn a_stalled_leader_that_cannot_decide_a_renewal_ends_no_lease_that_may_wait_behind_it() {
    for successor in [1, 3] {
        let mut cluster = Cluster::new(3);
        cluster.grant(1, 7, 2);
        cluster.grant(1, 8, 2);
        cluster.stalled_stores = vec![1];
        cluster.revoke(2, 8);
        cluster.grant(2, 8, 60);
        for _ in 0..65 {
            let renewal = cluster.renew(1, &[8]);
            assert_eq!(cluster.answer(renewal), renewed(&[UNDECIDED]));
            cluster.pass(100);
        }
        cluster.move_leader(1, successor);
        cluster.heal();
        cluster.pass(200);
        assert_eq!(cluster.renew_now(successor, &[7]), renewed(&[2]));
    }
}

/// A member of etcd reads no further renewal of a stream while one waits.
#[test]
fn time_in_which_a_renewal_waits_for_an_uncommitted_expiry_counts_against_no_lease() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 2);
    cluster.grant(1, 8, 3);
    cluster.stalls = |_, _| true;
    cluster.pass(2_200);
    for _ in 0..50 {
        assert_eq!(cluster.renew_now(1, &[7]), renewed(&[UNDECIDED]));
        cluster.pass(100);
    }
    cluster.heal();
    assert_eq!(cluster.renew_now(1, &[7, 8]), renewed(&[0, 3]));
}

/// Revokes the leases and grants them again, one after another. The leader needs so long to apply that, and a renewal
/// waits for it.
fn revoke_slowly(cluster: &mut Cluster, leases: std::ops::Range<i64>, milliseconds: u64) {
    for id in leases {
        cluster.stalled_stores = vec![1];
        cluster.revoke(2, id);
        cluster.grant(2, id, 60);
        for _ in 0..milliseconds / 100 {
            assert_eq!(cluster.renew_now(1, &[id]), renewed(&[UNDECIDED]));
            cluster.pass(100);
        }
        cluster.heal();
    }
}

#[test]
fn successive_waits_of_renewals_count_against_no_lease_up_to_a_bound() {
    // The lease has its TTL and ten election timeouts.
    for (waits, milliseconds, ttl) in [(2, 3_000, 2), (4, 2_900, 2), (4, 3_100, 0), (40, 200, 2)] {
        let mut cluster = Cluster::new(3);
        for id in 1..=waits {
            cluster.grant(1, id, 60);
        }
        cluster.grant(1, 70, 2);
        revoke_slowly(&mut cluster, 1..waits + 1, milliseconds);
        assert_eq!(cluster.renew_now(1, &[70]), renewed(&[ttl]), "after {waits} waits");
    }
}

/// The stream works off the renewals that have piled up, so the last ones come well after the wait.
#[test]
fn a_wait_is_not_counted_later_either() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 1, 60);
    cluster.grant(1, 7, 5);
    revoke_slowly(&mut cluster, 1..2, 6_000);
    cluster.pass(4_500);
    assert!(cluster.has_lease(2, 7));
    cluster.pass(1_000);
    assert!(!cluster.has_lease(2, 7));
}

#[test]
fn waits_before_the_last_renewal_of_a_lease_use_up_none_of_its_bound() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 1, 60);
    cluster.grant(1, 7, 2);
    for _ in 0..9 {
        revoke_slowly(&mut cluster, 1..2, 1_000);
        assert_eq!(cluster.renew_now(1, &[7]), renewed(&[2]));
    }
    (0..9).for_each(|_| revoke_slowly(&mut cluster, 1..2, 1_000));
    assert_eq!(cluster.renew_now(1, &[7]), renewed(&[2]));
}

#[test]
fn waits_and_transfers_together_keep_no_abandoned_lease_alive_beyond_their_bounds() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 1, 60);
    cluster.grant(1, 7, 2);
    for _ in 0..4 {
        revoke_slowly(&mut cluster, 1..2, 4_000);
        cluster.move_leader(1, 3);
        cluster.move_leader(3, 1);
    }
    assert!(!cluster.has_lease(2, 7));
}

/// A client may await each answer, although its member does not.
#[test]
fn of_the_waits_at_a_member_that_reads_on_only_long_ones_count_against_no_lease() {
    for (waits, milliseconds, is_kept) in [(6, 500, false), (1, 3_000, true)] {
        let mut cluster = Cluster::new(3);
        cluster.renewals_caller = WhileUndecided::Continues;
        for id in 1..=waits {
            cluster.grant(1, id, 60);
        }
        cluster.grant(1, 7, 2);
        revoke_slowly(&mut cluster, 1..waits + 1, milliseconds);
        assert_eq!(cluster.has_lease(2, 7), is_kept, "{waits} waits of {milliseconds} ms");
    }
}

/// No client can know of that revocation, so the renewal comes before it.
#[test]
fn a_revocation_that_is_not_committed_delays_no_renewal() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 60);
    cluster.stalls = |_, _| true;
    cluster.revoke(1, 7);
    assert_eq!(cluster.renew_now(1, &[7]), renewed(&[60]));
    cluster.heal();
    assert_eq!(cluster.renew_now(1, &[7]), renewed(&[0]));
}

#[test]
fn a_new_leader_renews_no_lease_whose_revocation_its_predecessor_has_committed() {
    let mut cluster = Cluster::new(3);
    cluster.grant(1, 7, 60);
    cluster.holds = |member, message| member == 1 && message.entries.is_empty();
    cluster.revoke(1, 7);
    assert!(!cluster.has_lease(1, 7) && cluster.has_lease(2, 7));
    cluster.network.clear();
    cluster.holds = |member, message| isolates::<1>(member, message) || message.r#type() == MessageType::MsgApp;
    while !matches!(cluster.leader(2), 2 | 3) {
        cluster.pass(100);
    }
    let renewal = cluster.renew(cluster.leader(2), &[7]);
    cluster.holds = isolates::<1>;
    cluster.settle();
    assert_eq!(cluster.answer(renewal), renewed(&[UNDECIDED]));
}
