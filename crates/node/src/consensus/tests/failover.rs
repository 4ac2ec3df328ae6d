//! How the followers replace a leader that is gone or silent. No test here lets a tick pass, unless it says so.

use super::*;

impl Cluster {
    /// Lets each of the members find the port of the member 1 closed, `times` times in turn.
    pub(super) fn refuse(&mut self, members: &[u64], times: usize) {
        for id in members.iter().cycle().take(times * members.len()) {
            self.member(*id).report_gone(MemberId(1));
            self.run();
        }
    }

    /// The leader that the member `id` knows, and its term.
    fn leadership(&mut self, id: u64) -> (u64, u64) {
        (MemberId::to_wire(self.member(id).leader()), self.member(id).term().0)
    }
}

fn without_leader(size: u64) -> Cluster {
    let mut cluster = Cluster::of(size);
    cluster.isolated = vec![1];
    cluster
}

#[test]
fn the_first_in_the_order_wins_the_next_term_whoever_notices_first() {
    for order in [&[2, 3][..], &[3, 2], &[2, 3, 4], &[5, 4, 3, 2], &[3, 4, 2, 5], &[2, 3, 4, 5]] {
        for pre_vote in [true, false] {
            let mut cluster = without_leader(order.len() as u64 + 1);
            cluster.members.iter_mut().for_each(|member| member.raw.raft.pre_vote = pre_vote);
            cluster.refuse(order, 2);
            assert_eq!(cluster.leadership(3), (2, 3), "{order:?}");
            assert!(cluster.member(3).has_committed_in_term());
        }
    }
}

#[test]
fn a_newer_log_goes_first_and_a_member_that_avoids_leadership_last() {
    for (avoiding, lagging, winner) in [(0, 2, 3), (2, 0, 3), (2, 3, 2)] {
        let mut cluster = Cluster::new();
        [2, 3].into_iter().for_each(|id| cluster.member(id).set_avoids_leadership(id == avoiding));
        cluster.isolated = vec![lagging];
        cluster.propose(1, 1);
        cluster.isolated = vec![1];
        cluster.refuse(&[2, 3], 2);
        assert_eq!(cluster.leadership(2), (winner, 3));
    }
}

#[test]
fn a_majority_waits_only_a_few_refusals_for_a_voter_that_is_dead_or_notices_nothing() {
    for isolated in [vec![1, 2], vec![1]] {
        let mut cluster = Cluster::of(5);
        cluster.isolated = isolated;
        cluster.refuse(&[3, 4, 5], 9);
        assert_eq!(cluster.leadership(4), (1, 2));
        cluster.refuse(&[3, 4, 5], 1);
        assert_eq!(cluster.leadership(4), (3, 3));
    }
}

#[test]
fn the_others_campaign_within_one_election_timeout_if_the_first_dies_too() {
    let mut cluster = without_leader(5);
    cluster.refuse(&[2], 1);
    cluster.isolated = vec![1, 2];
    cluster.refuse(&[3, 4, 5], 30);
    assert_eq!(cluster.member(3).raw.raft.election_elapsed, 0, "no timer disturbs the first");
    cluster.refuse(&[3, 4, 5], 1);
    (0..10).for_each(|_| cluster.tick_all());
    assert!((3..=5).contains(&cluster.leadership(3).0));
}

#[test]
fn refusals_at_a_minority_or_at_different_times_depose_no_leader() {
    let mut cluster = Cluster::of(5);
    for _ in 0..50 {
        for minority in [[2, 3], [4, 5]] {
            cluster.refuse(&minority, 20);
            cluster.tick_all();
        }
    }
    assert_eq!(cluster.leadership(2), (1, 2));
}

/// One proxy carries all connections. When it is back, the followers hear each other before they hear the leader.
#[test]
fn refusals_while_the_followers_cannot_reach_each_other_depose_no_leader() {
    let mut cluster = Cluster::new();
    cluster.isolated = vec![1, 2, 3];
    for _ in 0..4 {
        cluster.refuse(&[2, 3], 5);
        cluster.tick_all();
    }
    cluster.isolated = vec![1];
    (0..5).for_each(|_| cluster.tick_all());
    cluster.isolated.clear();
    cluster.tick_all();
    assert_eq!([2, 3].map(|id| cluster.leadership(id)), [(1, 2); 2]);
}

/// Each member has a proxy, and all restart. The leader's is back last.
#[test]
fn voters_whose_ports_were_closed_together_with_the_leaders_depose_no_leader() {
    let mut cluster = without_leader(3);
    cluster.member(2).report_gone(MemberId(3));
    cluster.member(3).report_gone(MemberId(2));
    cluster.refuse(&[2, 3], 50);
    assert_eq!([2, 3].map(|id| cluster.leadership(id)), [(1, 2); 2]);

    cluster.isolated.clear();
    cluster.tick_all();
    cluster.isolated = vec![1];
    cluster.refuse(&[2, 3], 2);
    assert_eq!(cluster.leadership(3), (2, 3), "the leader's next message ends the doubt");
}

/// Like etcd, this survivor announces nothing. It only grants pre-votes, or campaigns by its timer.
#[test]
fn a_survivor_that_announces_nothing_elects_and_is_elected() {
    let mut cluster = without_leader(3);
    cluster.member(2).give_up_leader();
    cluster.refuse(&[3], 2);
    assert_eq!(cluster.leadership(2), (3, 3));

    let mut cluster = Cluster::new();
    cluster.isolated = vec![3];
    cluster.propose(1, 1);
    cluster.isolated = vec![1];
    cluster.member(2).campaign();
    cluster.run();
    cluster.refuse(&[3], 1);
    assert_eq!(cluster.leadership(3), (2, 3));
}

#[test]
fn a_survivor_without_a_majority_votes_as_soon_as_the_killed_leader_is_back() {
    let mut cluster = without_leader(2);
    let start = cluster.restart_of(1);
    cluster.refuse(&[2], 20);
    cluster.restart(1, start, true, 1);
    cluster.isolated.clear();
    (0..10).for_each(|_| cluster.tick_all());
    assert_eq!(cluster.leadership(1), (2, 3));
}

/// Raft refuses its campaign if the change is committed, so the others must not wait for it.
#[test]
fn a_member_with_an_unapplied_membership_change_stays_out_of_the_order() {
    let mut cluster = Cluster::of(5);
    cluster.isolated = vec![3, 4, 5];
    let kind = Some(raftpb::ConfChangeType::ConfChangeAddLearnerNode.into());
    let change = raftpb::ConfChange { r#type: kind, node_id: Some(6), ..Default::default() };
    assert!(cluster.member(1).propose_conf_change(change.encode_to_vec().into()));
    cluster.run();

    cluster.isolated = vec![1];
    cluster.refuse(&[2, 3, 4, 5], 10);
    assert_eq!(cluster.leadership(3), (3, 3));
}

#[test]
fn the_first_of_two_candidates_that_split_the_vote_campaigns_again() {
    let mut cluster = without_leader(5);
    cluster.refuse(&[3, 4, 5], 9);
    // The member 2 notices so late that its announcement crosses the campaign of the member 3.
    for candidate in [2, 3] {
        cluster.slow.push(candidate);
        (0..10).for_each(|_| cluster.member(candidate).report_gone(MemberId(1)));
    }
    cluster.run();

    // Each reaches one voter first.
    cluster.slow.clear();
    for (id, number) in std::mem::take(&mut cluster.unfinished_writes) {
        cluster.member(id).handle_persisted(number);
    }
    let mut requests: Vec<_> = [2, 3].into_iter().flat_map(|id| cluster.member(id).take_messages()).collect();
    requests.sort_by_key(|request| ![(2, 4), (3, 5)].contains(&(request.from(), request.to())));
    for request in requests.into_iter().filter(|request| request.to() != 1) {
        cluster.member(request.to()).handle_message(request).expect("a valid request");
    }
    cluster.run();
    assert_eq!(cluster.leadership(5), (2, 4));
}

/// The first tick by which a whole election timeout has passed since the leader's last message.
const TICKS_UNTIL_CAMPAIGN: usize = 11;

impl Cluster {
    /// Lets the members tick `times` times in turn, so that their ticks are not aligned.
    fn tick_in_turn(&mut self, members: &[u64], times: usize) {
        for id in members.iter().cycle().take(times * members.len()) {
            self.member(*id).tick();
            self.run();
        }
    }

    /// Sets the random election timeout of a member.
    fn set_timer(&mut self, id: u64, ticks: usize) {
        self.member(id).election_timeout_ticks = ticks;
        self.member(id).follow_term_and_role();
    }
}

#[test]
fn the_first_in_the_order_replaces_a_silent_leader_after_one_election_timeout_whatever_the_timers_are() {
    for order in [&[2, 3][..], &[3, 2], &[5, 4, 3, 2], &[3, 4, 2, 5]] {
        for (pre_vote, timer) in [(true, 10), (true, 19), (false, 10), (false, 11), (false, 19)] {
            let mut cluster = without_leader(order.len() as u64 + 1);
            cluster.members.iter_mut().for_each(|member| member.raw.raft.pre_vote = pre_vote);
            order.iter().for_each(|id| cluster.set_timer(*id, timer));

            cluster.tick_in_turn(order, TICKS_UNTIL_CAMPAIGN - 1);
            assert_eq!(cluster.leadership(3), (1, 2), "{order:?}, {pre_vote}, {timer}");
            cluster.tick_in_turn(order, 1);
            assert_eq!(cluster.leadership(3), (2, 3), "{order:?}, {pre_vote}, {timer}");
        }
    }
}

#[test]
fn a_silent_leader_is_replaced_by_the_newest_log_and_without_waiting_for_a_dead_voter() {
    let mut cluster = Cluster::of(5);
    cluster.isolated = vec![3];
    cluster.propose(1, 1);
    cluster.isolated = vec![1, 2];
    cluster.tick_in_turn(&[3, 5, 4], TICKS_UNTIL_CAMPAIGN);
    assert_eq!(cluster.leadership(3), (4, 3));
}

#[test]
fn the_timers_replace_a_silent_leader_if_the_first_dies_after_its_announcement() {
    let mut cluster = without_leader(5);
    cluster.tick_in_turn(&[2, 3, 4, 5], TICKS_UNTIL_CAMPAIGN - 1);
    cluster.isolated = vec![1, 2];
    cluster.tick_in_turn(&[3, 4, 5], 9);
    assert!((3..=5).contains(&cluster.leadership(3).0));
}

/// etcd announces nothing. It grants a pre-vote once its own election timeout has passed.
#[test]
fn a_survivor_that_runs_etcd_helps_to_replace_a_silent_leader() {
    let mut cluster = without_leader(3);
    cluster.set_timer(3, 19);
    cluster.tick_in_turn(&[3], TICKS_UNTIL_CAMPAIGN);
    assert_eq!(cluster.leadership(3), (1, 2));
    cluster.member(2).give_up_leader();
    cluster.tick_in_turn(&[3], 2);
    assert_eq!(cluster.leadership(2), (3, 3));
}

#[test]
fn silence_at_a_minority_or_at_different_times_deposes_no_leader() {
    let mut cluster = without_leader(3);
    cluster.tick_in_turn(&[3], TICKS_UNTIL_CAMPAIGN);

    // The member 3 hears the leader again, and the member 2, which has its announcement, does not.
    cluster.isolated = vec![2];
    cluster.tick_in_turn(&[1], 1);
    cluster.isolated = vec![1];
    cluster.tick_in_turn(&[2], 50);
    assert_eq!([2, 3].map(|id| cluster.member(id).term()), [Term(2); 2]);
}
