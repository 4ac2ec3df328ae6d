//! What a restarted member does before it helps a candidate or a leader.

use super::*;

/// Member 1 has stored a write with member 2 alone. Member 2 has then restarted without it, and member 3 is back.
fn cluster_with_forgotten_write(seed: u64, pre_vote: bool) -> Cluster {
    let mut cluster = Cluster::new();
    let start = cluster.restart_of(2);
    cluster.isolated = vec![3];
    cluster.propose(1, 1);
    assert_eq!(cluster.applied[0].last().expect("an entry").data, "1/0");

    // Member 1 stops leading before a tick lets it record what member 2 has confirmed.
    let term = cluster.member(1).term();
    cluster.member(1).raw.raft.become_follower(term.0, raft::INVALID_ID);
    cluster.member(1).follow_term_and_role();
    cluster.isolated = vec![1, 2, 3];
    for _ in 0..40 + seed {
        cluster.tick_all();
    }
    cluster.restart(2, start, pre_vote, seed);
    cluster
}

#[test]
fn a_restarted_member_lets_the_voter_with_the_newest_log_go_first() {
    for seed in 0..50 {
        let mut cluster = cluster_with_forgotten_write(seed, seed.is_multiple_of(2));
        // The time that the member spends alone uses up no patience, and raises no term.
        let term = cluster.member(2).term();
        for _ in 0..100 {
            cluster.tick_all();
        }
        assert_eq!(cluster.member(2).term(), term);

        // The member with the write is the last to be reachable.
        cluster.isolated = vec![1];
        for _ in 0..seed % 15 {
            cluster.tick_all();
        }
        cluster.isolated.clear();
        // After a skip of terms, its first campaign only tells it the new term.
        let campaigns = if cluster.member(2).term() > term { 2 } else { 1 };
        assert!(cluster.ticks_until_led(3) <= 20 * campaigns, "seed {seed}");
        assert_eq!(cluster.member(3).leader(), Some(MemberId(1)), "seed {seed}");
    }
}

/// The member has no list of voters if it has restarted before its first entry, and an outdated one if the peer that
/// answered has missed its promotion.
#[test]
fn a_member_that_joins_on_an_emptied_disk_lets_the_voter_with_the_newest_log_go_first() {
    for (seed, voters) in (0..60).zip([&[1, 2, 3][..], &[], &[1, 3]].into_iter().cycle()) {
        let mut cluster = cluster_with_forgotten_write(seed, true);
        cluster.join(2, voters, seed);
        cluster.isolated = vec![1];
        (0..19).for_each(|_| cluster.tick_all());
        assert_eq!(cluster.member(3).leader(), None, "seed {seed}");

        // Without the member that has the write, the cluster still gets a leader: after the first campaign, one
        // election timeout until terms are skipped, and two further campaigns.
        assert!(19 + cluster.ticks_until_led(3) <= 70, "seed {seed}");
    }
}

/// The member 2, restarted with these voters and learners, and with a log that ends at entry 9 of term 2.
fn restarted_member(voters: &[u64], learners: &[u64]) -> Consensus {
    let start = Start::Restart {
        hard_state: HardState { term: Term(2), vote: None, commit: LogIndex(9) },
        conf_state: raftpb::ConfState { voters: voters.to_vec(), learners: learners.to_vec(), ..Default::default() },
        snapshot: kvorum_api::Position { index: LogIndex(9), term: Term(2) },
        entries: Vec::new(),
        applied: LogIndex(9),
    };
    let config = ConsensusConfig { member_id: MemberId(2), election_ticks: 10, pre_vote: true, seed: 1 };
    let mut member = Consensus::new(&config, start).expect("a valid start");
    member.compare_logs_before_voting(Vec::new());
    member
}

/// What Kvorum says about itself if it has committed the entries of term 2 up to `committed`.
fn kvorum(voters: &[u64], committed: u64) -> raftpb::History {
    raftpb::History {
        voters: voters.to_vec(),
        commit_index: Some(committed),
        commit_term: Some(2),
        ..Default::default()
    }
}

fn etcd() -> raftpb::History {
    raftpb::History { not_kept: Some(true), ..Default::default() }
}

fn message(kind: raftpb::MessageType, from: u64, term: u64, history: raftpb::History) -> raftpb::Message {
    let (kind, history) = (Some(kind as i32), Some(history));
    raftpb::Message { r#type: kind, from: Some(from), to: Some(2), term: Some(term), history, ..Default::default() }
}

/// A request for a pre-vote in term 3, from a member whose log ends in term 2.
fn pre_vote(from: u64, last_index: u64, history: raftpb::History) -> raftpb::Message {
    let request = message(raftpb::MessageType::MsgPreVote, from, 3, history);
    raftpb::Message { log_term: Some(2), index: Some(last_index), ..request }
}

fn heartbeat(history: raftpb::History) -> raftpb::Message {
    raftpb::Message { context: Some("a read".into()), ..message(raftpb::MessageType::MsgHeartbeat, 1, 2, history) }
}

fn report_of_loss() -> raftpb::Message {
    let confirmations = vec![raftpb::Confirmation { member_id: Some(2), index: Some(50) }];
    pre_vote(4, 50, raftpb::History { confirmations, unverified: Some(true), ..Default::default() })
}

/// Delivers the messages before each tick, and returns after how many ticks the member first helps the member 1.
/// Candidates take over the member's term.
fn ticks_until_help(mut member: Consensus, messages: &[raftpb::Message]) -> Option<usize> {
    use raftpb::MessageType::{MsgHeartbeatResp, MsgPreVote, MsgPreVoteResp, MsgVote, MsgVoteResp};
    (1..400).find(|_| {
        for mut message in messages.iter().cloned() {
            if message.r#type() == MsgPreVote {
                message.term = message.term.max(Some(member.term().0 + 1));
            }
            let is_report = message.history == report_of_loss().history;
            assert_eq!(member.handle_message(message).is_err(), is_report);
        }
        member.tick();
        settle(&mut member);
        member.take_messages().iter().any(|sent| {
            let confirms_read = sent.r#type() == MsgHeartbeatResp && !sent.context().is_empty();
            let is_help = confirms_read || matches!(sent.r#type(), MsgPreVoteResp | MsgVoteResp | MsgVote);
            is_help && sent.to() == 1 && !sent.reject()
        })
    })
}

#[test]
fn a_member_counts_the_silent_among_the_candidates_voters() {
    let ticks = |voters: &[u64], learners: &[u64], history: raftpb::History| {
        let requests = [1, 3].into_iter().filter(|id| voters.contains(id)).map(|id| pre_vote(id, 10, history.clone()));
        ticks_until_help(restarted_member(voters, learners), &requests.collect::<Vec<_>>())
    };
    assert_eq!(ticks(&[1, 2], &[4], kvorum(&[1, 2, 4], 9)), Some(20));
    assert_eq!(ticks(&[1, 2, 3], &[4], kvorum(&[1, 2, 3, 4], 9)), Some(20));
    assert_eq!(ticks(&[1, 2, 3], &[], kvorum(&[1, 2, 3, 4, 5], 9)), Some(20));
    assert_eq!(ticks(&[1, 3], &[2], kvorum(&[1, 2, 3, 4, 5], 9)), Some(20));

    // These candidates have newer logs, and do not say which voters are in them.
    assert_eq!(ticks(&[1, 2, 3], &[], kvorum(&[], 9)), Some(20));
    assert_eq!(ticks(&[1, 2, 3], &[], etcd()), Some(20));
    assert_eq!(ticks(&[1, 3], &[2], kvorum(&[], 9)), Some(20));

    assert_eq!(ticks(&[1, 2, 3], &[4], kvorum(&[1, 2, 3], 9)), Some(1));
    assert_eq!(ticks(&[1, 2], &[], kvorum(&[1, 2], 9)), Some(1));
}

#[test]
fn a_candidate_that_lacks_a_running_members_committed_entry_gets_no_help() {
    let ticks = |candidates_log: u64, forgotten_voter: raftpb::History| {
        let messages = [pre_vote(4, 50, forgotten_voter), pre_vote(1, candidates_log, etcd())];
        ticks_until_help(restarted_member(&[1, 2, 3], &[]), &messages)
    };
    assert_eq!(ticks(20, kvorum(&[2, 3, 4, 5], 21)), None);
    // The entry that has added the voter is committed, and not among the first nine.
    assert_eq!(ticks(9, etcd()), None);

    // The voter's newer entries may be uncommitted, and the cluster must survive that it cannot win.
    assert_eq!(ticks(20, kvorum(&[1, 2, 3, 4, 5], 20)), Some(300));
    assert_eq!(ticks(20, etcd()), Some(300));
}

#[test]
fn a_leader_that_a_forgotten_voter_contradicts_gets_no_help() {
    use raftpb::MessageType::MsgTimeoutNow;
    let ticks = |messages: &[raftpb::Message]| ticks_until_help(restarted_member(&[1, 2, 3], &[]), messages);
    let of_later_term = raftpb::Message { term: Some(4), log_term: Some(3), ..pre_vote(4, 50, etcd()) };

    assert_eq!(ticks(&[heartbeat(kvorum(&[1, 2, 3], 9))]), Some(4));
    assert_eq!(ticks(&[heartbeat(kvorum(&[1, 2, 3], 9)), report_of_loss()]), None);
    assert_eq!(ticks(&[heartbeat(kvorum(&[1, 2, 3], 9)), of_later_term]), None);
    assert_eq!(ticks(&[message(MsgTimeoutNow, 1, 2, etcd()), report_of_loss()]), None);
}

#[test]
fn a_leader_waits_for_no_member_that_cannot_have_formed_another_majority() {
    let ticks = |voters: &[u64], learners: &[u64]| {
        ticks_until_help(restarted_member(voters, learners), &[heartbeat(kvorum(voters, 9))])
    };
    assert_eq!(ticks(&[1, 2], &[]), Some(1));
    assert_eq!(ticks(&[1, 3, 4], &[2]), Some(1));
}

#[test]
fn a_member_asks_its_learners_its_callers_and_the_voters_that_a_candidate_names() {
    let mut member = restarted_member(&[1, 2], &[3]);
    member.report_unknown_caller(MemberId(5));
    member.handle_message(pre_vote(1, 10, kvorum(&[1, 2, 4], 9))).expect("a valid message");
    member.tick();
    settle(&mut member);
    let asked: std::collections::BTreeSet<u64> = member.take_messages().iter().map(raftpb::Message::to).collect();
    assert_eq!(asked, [1, 3, 4, 5].into());
}

#[test]
fn a_learners_newer_log_counts_only_as_far_as_it_is_committed() {
    let ticks = |committed| {
        let answer = message(raftpb::MessageType::MsgPreVoteResp, 3, 2, kvorum(&[1, 2], committed));
        let messages = [raftpb::Message { reject: Some(true), ..answer }, pre_vote(1, 10, kvorum(&[1, 2], 9))];
        ticks_until_help(restarted_member(&[1, 2], &[3]), &messages)
    };
    assert_eq!([ticks(10), ticks(11)], [Some(1), None]);
}

#[test]
fn a_member_skips_no_terms_while_it_hears_a_leader() {
    let messages = [pre_vote(3, 10, etcd()), heartbeat(etcd())];
    assert_eq!(ticks_until_help(restarted_member(&[1, 2, 3], &[]), &messages), Some(4));
}

fn vote_request(from: u64, term: u64) -> raftpb::Message {
    let request = raftpb::Message { term: Some(term), ..pre_vote(from, 9, etcd()) };
    raftpb::Message { r#type: Some(raftpb::MessageType::MsgVote as i32), ..request }
}

/// The candidate has led a later term with a vote that a disk has lost, and the others have committed entries since.
#[test]
fn a_candidate_whose_log_ends_before_the_committed_entries_gets_no_vote() {
    for (last_index, vote) in [(8, None), (9, None), (10, Some(MemberId(1)))] {
        let mut member = restarted_member(&[1, 2, 3], &[]);
        member.log_comparison = None;
        let request = raftpb::Message { log_term: Some(3), index: Some(last_index), ..vote_request(1, 4) };
        member.handle_message(request).expect("a valid message");
        assert_eq!(member.vote(), vote, "a log that ends at {last_index}");
    }
}

/// The candidate has appended many entries in a term that it has won with a lost vote, and has committed none.
#[test]
fn a_candidate_whose_last_term_begins_among_the_committed_entries_gets_no_vote() {
    for (last_term_index, vote) in [(9, None), (10, Some(MemberId(1)))] {
        let mut member = restarted_member(&[1, 2, 3], &[]);
        member.log_comparison = None;
        let history = raftpb::History { last_term_index: Some(last_term_index), ..kvorum(&[1, 2, 3], 8) };
        let request =
            raftpb::Message { log_term: Some(3), index: Some(50), history: Some(history), ..vote_request(1, 4) };
        member.handle_message(request).expect("a valid message");
        assert_eq!(member.vote(), vote, "a last term from {last_term_index}");
    }
}

#[test]
fn a_candidate_says_where_its_last_term_begins() {
    let mut cluster = Cluster::new();
    cluster.propose(1, 5);
    let candidate = cluster.member(2);
    candidate.campaign();
    settle(candidate);
    let request = candidate.take_messages().pop().expect("a request for a vote");
    assert_eq!(request.history.expect("its state").last_term_index, Some(4), "after three bootstrap entries");
}

/// Another restarted voter, which this member cannot hear, answers each skip with one of its own.
#[test]
fn two_members_do_not_skip_terms_in_turn_for_ever() {
    let mut member = restarted_member(&[1, 2, 3], &[]);
    member.handle_message(pre_vote(1, 9, etcd())).expect("a valid message");
    let mut term = 3;
    let has_voted = |_: &usize| {
        if member.term().0 > term {
            term = member.term().0 + 5_000;
        }
        member.handle_message(vote_request(1, term)).expect("a valid message");
        member.tick();
        member.vote() == Some(MemberId(1))
    };
    assert!((0..100).find(has_voted).is_some());
}

/// Lets the member 1 campaign from the term `first` on, and returns the term in which it gets the member's vote.
fn term_of_first_vote(member: &mut Consensus, first: u64) -> Term {
    let mut term = first;
    while member.vote() != Some(MemberId(1)) || member.term() < Term(first) {
        term = term.max(member.term().0 + u64::from(member.term().0 > term));
        let own = member.last_position();
        let request = raftpb::Message { log_term: Some(own.term.0), index: Some(own.index.0), ..vote_request(1, term) };
        member.handle_message(request).expect("a valid message");
        member.tick();
    }
    member.term()
}

/// The silent member 3 may lead the term 3, with a vote from the disk that was emptied.
#[test]
fn a_joining_member_skips_terms_while_a_voter_of_its_list_is_silent() {
    let mut cluster = Cluster::new();
    cluster.join(2, &[1, 2, 3], 1);
    let member = cluster.member(2);
    let pre_vote = raftpb::Message { log_term: Some(0), index: Some(0), ..pre_vote(1, 0, etcd()) };
    member.handle_message(pre_vote).expect("a valid message");
    assert!(term_of_first_vote(member, 3) > Term(1_000));
}

/// The member itself may have made that jump, and have voted for the silent member 3 after it.
#[test]
fn a_jump_of_the_term_that_another_member_only_passes_on_is_no_skip() {
    let mut member = restarted_member(&[1, 2, 3], &[]);
    member.handle_message(pre_vote(1, 9, etcd())).expect("a valid message");
    assert!(term_of_first_vote(&mut member, 500_000) > Term(501_000));

    // The old jump may also arrive after the member has followed a leader for a while.
    let term = member.term().0;
    let entry = raftpb::Entry { term: Some(term), index: Some(10), ..Default::default() };
    let append = raftpb::Message { term: Some(term), entries: vec![entry], ..append_after(9) };
    member.handle_message(append).expect("a valid message");
    settle(&mut member);
    (0..25).for_each(|_| member.tick());
    assert!(term_of_first_vote(&mut member, 900_000) > Term(901_000));
}

#[test]
fn a_member_gives_no_vote_in_a_term_that_began_before_its_start() {
    let mut member = restarted_member(&[1, 2, 3], &[]);
    // The member 3 has reached term 3, and may have got this member's vote in it.
    let earlier = [pre_vote(1, 9, etcd()), raftpb::Message { term: Some(4), ..pre_vote(3, 9, etcd()) }];
    earlier.into_iter().for_each(|message| member.handle_message(message).expect("a valid message"));

    for (term, vote) in [(3, None), (4, Some(MemberId(1)))] {
        member.handle_message(vote_request(1, term)).expect("a valid message");
        assert_eq!((member.term(), member.vote()), (Term(term), vote));
    }
}

/// The member 2 of five, which has heard these voters, and follows the member 1.
fn follower_that_has_heard(voters: &[u64]) -> Consensus {
    let mut member = restarted_member(&[1, 2, 3, 4, 5], &[]);
    for voter in voters {
        let answer = message(raftpb::MessageType::MsgPreVoteResp, *voter, 2, etcd());
        member.handle_message(raftpb::Message { reject: Some(true), ..answer }).expect("a valid message");
    }
    let is_led = |_: &usize| {
        member.handle_message(heartbeat(kvorum(&[1, 2, 3, 4, 5], 9))).expect("a valid message");
        member.tick();
        member.leader().is_some()
    };

    // A silent voter gets three heartbeats to answer.
    assert_eq!((0..100).find(is_led), Some(if voters.len() == 3 { 0 } else { 3 }));
    member
}

fn append_after(index: u64) -> raftpb::Message {
    raftpb::Message { index: Some(index), log_term: Some(2), ..message(raftpb::MessageType::MsgApp, 1, 2, etcd()) }
}

/// The member 5 asks for a vote, because the leader has told it to take over.
fn transfer_request(term: u64) -> raftpb::Message {
    raftpb::Message { context: Some("CampaignTransfer".into()), ..vote_request(5, term) }
}

#[test]
fn a_transferee_that_cannot_skip_gets_the_vote_unless_silent_voters_may_have_won_its_term() {
    for (heard, term, has_voted) in [(&[4, 5][..], 3, true), (&[5], 3, false), (&[4, 5], 5_000, false)] {
        let mut member = follower_that_has_heard(heard);
        for message in [append_after(9), transfer_request(term)] {
            member.handle_message(message).expect("a valid message");
        }
        assert_eq!(member.vote().is_some(), has_voted, "{heard:?} {term}");
    }
}

/// The silent member 3 may be a candidate in term 3, with the vote that this member has lost.
#[test]
fn a_transfer_gets_no_vote_in_a_term_that_a_silent_voter_may_win() {
    for (heard, term, skipped_to, has_voted) in [
        (&[4, 5][..], 3, None, false),
        (&[4, 5], 5_000, Some(4_999), true),
        (&[4, 5], 5_000, None, false),
        (&[3, 4, 5], 3, None, true),
    ] {
        let mut member = follower_that_has_heard(heard);
        member.handle_message(append_after(9)).expect("a valid message");
        let history = Some(raftpb::History { skipped_to, ..kvorum(&[1, 2, 3, 4, 5], 9) });
        let request =
            raftpb::Message { history, reject_hint: Some(Mark::SkipsOnRequest as u64), ..transfer_request(term) };
        member.handle_message(request).expect("a valid message");
        assert_eq!(member.vote().is_some(), has_voted, "{heard:?} {term}");
    }

    let mut transferee = follower_that_has_heard(&[4, 5]);
    for message in [append_after(9), message(raftpb::MessageType::MsgTimeoutNow, 1, 2, etcd())] {
        transferee.handle_message(message).expect("a valid message");
    }
    settle(&mut transferee);
    for voter in [1, 4] {
        let vote = message(raftpb::MessageType::MsgVoteResp, voter, transferee.term().0, etcd());
        transferee.handle_message(vote).expect("a valid message");
    }
    assert!(transferee.role() == Role::Leader && transferee.term() > Term(1_000));
}

/// The leader may still count a confirmation from before the restart, and commit an entry that this member has lost.
#[test]
fn the_comparison_ends_only_after_an_append_that_continues_the_log() {
    let mut member = follower_that_has_heard(&[3, 4, 5]);
    for (index, is_comparing) in [(10, true), (9, false)] {
        member.handle_message(append_after(index)).expect("a valid message");
        member.tick();
        assert_eq!(member.log_comparison.is_some(), is_comparing);
    }
}

#[test]
fn the_comparison_ends_without_an_append_if_the_leader_has_no_further_entry() {
    let mut member = follower_that_has_heard(&[3, 4, 5]);
    for (last_index, is_comparing) in [(10, true), (9, false)] {
        let state = raftpb::History { last_index: Some(last_index), ..kvorum(&[1, 2, 3, 4, 5], 9) };
        member.handle_message(heartbeat(state)).expect("a valid message");
        member.tick();
        assert_eq!(member.log_comparison.is_some(), is_comparing);
    }
}

/// Raft also grants a pre-vote to the member that it has already voted for in that term.
#[test]
fn a_voter_that_grants_a_pre_vote_may_have_voted_in_its_term() {
    let mut member = restarted_member(&[1, 2, 3], &[]);
    let grant = message(raftpb::MessageType::MsgPreVoteResp, 3, 3, etcd());
    for message in [pre_vote(1, 9, etcd()), grant, vote_request(1, 3)] {
        member.handle_message(message).expect("a valid message");
    }
    assert_eq!(member.vote(), None);
}

/// The term in which the member first votes for itself, if the others' first answers grant it a pre-vote for `granted`.
fn term_of_first_campaign(granted: u64) -> Term {
    let mut member = restarted_member(&[1, 2, 3], &[]);
    (0..25).for_each(|_| member.tick());
    let mut term = granted;
    while member.vote().is_none() {
        for voter in [1, 3] {
            let grant = message(raftpb::MessageType::MsgPreVoteResp, voter, term, etcd());
            member.handle_message(grant).expect("a valid message");
        }
        member.tick();
        term = member.term().0 + 1;
    }
    member.term()
}

#[test]
fn a_member_does_not_campaign_in_a_term_that_it_may_have_won_before() {
    assert_eq!(term_of_first_campaign(3), Term(4));
    assert_eq!(term_of_first_campaign(2), Term(3));
}

#[test]
fn a_members_first_question_reveals_its_term() {
    let mut asker = restarted_member(&[1, 2, 3], &[]);
    asker.enter_term(Term(3));
    asker.tick();
    settle(&mut asker);
    let question = asker.take_messages().into_iter().next().expect("a question");

    let mut member = restarted_member(&[1, 2, 3], &[]);
    let question = raftpb::Message { from: Some(3), to: Some(2), ..question };
    for message in [question, pre_vote(1, 9, etcd()), vote_request(1, 3)] {
        member.handle_message(message).expect("a valid message");
    }
    assert_eq!((member.term(), member.vote()), (Term(3), None));
}

#[test]
fn a_learner_asks_the_voters_because_it_may_have_forgotten_its_promotion() {
    let mut member = restarted_member(&[1, 3], &[2]);
    member.tick();
    settle(&mut member);
    let asked: std::collections::BTreeSet<u64> = member.take_messages().iter().map(raftpb::Message::to).collect();
    assert_eq!(asked, [1, 3].into());
}

#[test]
fn a_forgotten_vote_elects_no_second_leader_of_its_term() {
    for seed in 0..20 {
        let mut cluster = Cluster::new();
        let start = cluster.restart_of(2);
        cluster.isolated = vec![3];
        cluster.member(1).transfer_leader(MemberId(2));
        cluster.run();
        cluster.member(2).transfer_leader(MemberId(1));
        cluster.run();
        let silent_leaders_term = cluster.member(1).term();

        cluster.isolated = vec![1];
        cluster.restart(2, start, seed % 2 == 0, seed);
        cluster.member(3).raw.raft.pre_vote = seed % 4 < 2;
        cluster.ticks_until_led(2);
        assert!(cluster.member(2).term() > silent_leaders_term, "seed {seed}");
    }
}

#[test]
fn a_member_helps_to_elect_nobody_while_a_forgotten_voter_reports_its_loss() {
    let mut cluster = cluster_with_forgotten_write(1, true);
    cluster.isolated = vec![1];
    let term = cluster.member(2).term().0;
    let confirmations = vec![raftpb::Confirmation { member_id: Some(2), index: Some(50) }];
    let request = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgPreVote as i32),
        from: Some(4),
        to: Some(2),
        term: Some(term + 1),
        log_term: Some(term),
        index: Some(50),
        history: Some(raftpb::History { confirmations, unverified: Some(true), ..Default::default() }),
        ..Default::default()
    };

    for _ in 0..10 {
        let handled = cluster.member(2).handle_message(request.clone());
        assert!(matches!(handled, Err(MessageError::DataLoss(DataLoss::Here { .. }))));
        (0..19).for_each(|_| cluster.tick_all());
        assert_eq!(cluster.member(3).leader(), None);
    }

    // The reports end, as they do when an operator stops their sender.
    assert!(cluster.ticks_until_led(3) <= 60);
}

#[test]
fn a_joining_member_votes_at_once_for_the_only_other_voter() {
    for history in [kvorum(&[1, 2], 9), etcd()] {
        let mut cluster = Cluster::new();
        cluster.join(2, &[1, 2], 1);
        assert_eq!(ticks_until_help(cluster.members.remove(1), &[pre_vote(1, 9, history.clone())]), Some(1));

        let mut cluster = Cluster::new();
        cluster.join(2, &[1, 2], 1);
        for request in [pre_vote(1, 9, history), vote_request(1, 3)] {
            cluster.member(2).handle_message(request).expect("a valid message");
        }
        assert_eq!(cluster.member(2).vote(), Some(MemberId(1)));
    }
}

#[test]
fn a_restarted_member_waits_two_election_timeouts_for_a_silent_voter() {
    for seed in 0..50 {
        let mut cluster = cluster_with_forgotten_write(seed, true);
        cluster.isolated = vec![1];
        let ticks = cluster.ticks_until_led(2);
        // Terms are skipped after ten ticks, and the first campaign in the new term may split the vote.
        assert!((20..=50).contains(&ticks), "seed {seed}: {ticks}");
    }
}

#[test]
fn a_restarted_member_waits_five_election_timeouts_for_a_newer_log_that_falls_silent() {
    for seed in 0..50 {
        let mut cluster = cluster_with_forgotten_write(seed, true);
        cluster.isolated = vec![3];
        cluster.member(2).tick();
        cluster.run();
        cluster.isolated = vec![1];
        let ticks = cluster.ticks_until_led(2);
        assert!((50..=70).contains(&ticks), "seed {seed}: {ticks}");
    }
}

#[test]
fn a_restarted_member_waits_anew_after_a_time_without_a_quorum() {
    for seed in 0..50 {
        let mut cluster = cluster_with_forgotten_write(seed, true);
        cluster.isolated = vec![1];
        cluster.member(2).tick();
        cluster.run();
        cluster.isolated = vec![1, 3];
        (0..100).for_each(|_| cluster.tick_all());
        cluster.isolated = vec![1];
        assert!(cluster.ticks_until_led(2) >= 20, "seed {seed}");
    }
}

#[test]
fn a_restarted_member_keeps_comparing_until_it_has_caught_up() {
    for seed in 0..50 {
        let mut cluster = cluster_with_forgotten_write(seed, true);
        cluster.isolated.clear();
        cluster.drops_appends = true;
        cluster.ticks_until_led(2);
        assert_eq!(cluster.member(2).leader(), Some(MemberId(1)));

        // The leader fails before it has sent any entry.
        cluster.drops_appends = false;
        cluster.isolated = vec![1];
        let entries = cluster.member(2).last_index();
        (0..28).for_each(|_| cluster.tick_all());
        assert_eq!(cluster.member(2).last_index(), entries, "seed {seed}");
    }
}

#[test]
fn a_restarted_member_that_has_forgotten_a_term_confirms_no_deposed_leader() {
    let mut cluster = Cluster::new();
    let start = cluster.restart_of(2);
    cluster.isolated = vec![1];
    cluster.refuse(&[2, 3], 2);
    assert_eq!(cluster.member(3).leader(), Some(MemberId(2)));

    cluster.restart(2, start, true, 1);

    // The old leader reaches member 2 before member 3 does.
    cluster.isolated = vec![3];
    assert_eq!(cluster.member(1).read_index(9), ReadIndex::Pending);
    cluster.run();
    assert!(cluster.member(1).take_read_states().is_empty());

    cluster.isolated = vec![1];
    cluster.member(2).tick();
    cluster.run();
    assert_eq!(cluster.member(2).term(), cluster.member(3).term());
}

/// The follower is away for as long as the leader survives without a quorum.
#[test]
fn the_leader_of_two_running_voters_stays_when_its_follower_restarts() {
    let leader_after = |ticks_away: usize, compares: bool| {
        let mut cluster = Cluster::new();
        cluster.isolated = vec![3];
        cluster.tick_all();
        let start = cluster.restart_of(2);
        cluster.isolated = vec![2, 3];
        (0..ticks_away).for_each(|_| cluster.tick_all());
        cluster.restart(2, start, true, 1);
        cluster.member(2).log_comparison.take_if(|_| !compares);
        cluster.isolated = vec![3];
        (0..4).for_each(|_| cluster.tick_all());
        cluster.member(2).leader()
    };
    assert_eq!([0, 25].map(|ticks| leader_after(ticks, true)), [Some(MemberId(1)), None]);
    for ticks_away in 0..25 {
        assert_eq!(leader_after(ticks_away, true), leader_after(ticks_away, false), "{ticks_away}");
    }
}

/// The last members are dead. The `restarted` ones have caught up with the member 1 since their starts.
fn cluster_beside_dead_members(size: u64, dead: u64, restarted: &[u64]) -> Cluster {
    let mut cluster = Cluster::of(size);
    cluster.isolated = (size - dead + 1..=size).collect();
    for id in restarted {
        let start = cluster.restart_of(*id);
        cluster.restart(*id, start, true, *id);
        (0..6).for_each(|_| cluster.tick_all());
    }
    cluster
}

#[test]
fn the_leadership_moves_without_a_tick_although_restarted_members_have_not_heard_a_dead_one() {
    for (size, dead, restarted) in [(3, 1, &[2][..]), (4, 1, &[3]), (5, 1, &[3, 4]), (5, 1, &[2, 3, 4]), (5, 2, &[3])] {
        let mut cluster = cluster_beside_dead_members(size, dead, restarted);
        // The members take turns, for longer than one skip lasts.
        let successors = || (1..=size - dead).cycle().take(120);
        for (leader, successor) in successors().zip(successors().skip(1)) {
            cluster.member(leader).transfer_leader(MemberId(successor));
            cluster.run();
            assert_eq!(cluster.member(leader).leader(), Some(MemberId(successor)), "{size} {restarted:?}");
            assert!(cluster.member(leader).term() > Term(1_000), "no vote is given in a term that may have one");
        }
    }
}

#[test]
fn a_failover_needs_no_tick_although_restarted_members_have_not_heard_a_dead_one() {
    for restarted in [&[2][..], &[3], &[2, 3, 4]] {
        let mut cluster = cluster_beside_dead_members(5, 1, restarted);
        cluster.isolated.push(1);
        cluster.refuse(&[2, 3, 4], 10);
        assert_eq!(cluster.member(4).leader(), Some(MemberId(2)), "{restarted:?}");
        assert!(cluster.member(4).term() > Term(1_000));
    }
}

#[test]
fn a_member_that_has_not_caught_up_helps_no_failover_at_once() {
    let mut cluster = Cluster::new();
    let start = cluster.restart_of(2);
    cluster.restart(2, start, true, 1);
    cluster.isolated = vec![3];
    cluster.drops_appends = true;
    cluster.propose(1, 1);
    cluster.ticks_until_led(2);

    cluster.isolated = vec![1];
    cluster.refuse(&[2, 3], 20);
    assert!([2, 3].iter().all(|id| cluster.member(*id).role() != Role::Leader));
}

#[test]
fn a_member_that_has_not_caught_up_holds_up_no_failover_of_the_others() {
    let mut cluster = Cluster::of(5);
    let start = cluster.restart_of(2);
    cluster.restart(2, start, true, 1);
    cluster.drops_appends = true;
    cluster.propose(1, 1);
    cluster.ticks_until_led(2);

    cluster.isolated = vec![1];
    cluster.refuse(&[2, 3, 4, 5], 10);
    assert_eq!(cluster.member(3).role(), Role::Leader);
}

/// The member has campaigned for term 3 before the silent member 3 reveals that it has reached that term.
#[test]
fn a_member_that_has_caught_up_does_not_win_a_term_that_began_before_its_start() {
    let mut member = follower_that_has_heard(&[4, 5]);
    member.handle_message(append_after(9)).expect("a valid message");
    member.tick();
    member.campaign_at_once();
    settle(&mut member);
    for voter in [3, 4] {
        member.handle_message(message(raftpb::MessageType::MsgVoteResp, voter, 3, etcd())).expect("a valid message");
    }
    assert!(member.role() == Role::Candidate && member.term() > Term(1_000));
}
