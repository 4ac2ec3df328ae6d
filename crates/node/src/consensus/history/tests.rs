use super::*;
use crate::bootstrap::BootstrapMember;
use crate::consensus::{ConsensusConfig, HardState, Start};

const RESTORED: HistoryName = HistoryName(0xabc);
const LEADER: u64 = 2;
/// The founder that was not restored.
const ABSENT: u64 = 3;

fn member(start: Start) -> Consensus {
    let config = ConsensusConfig { member_id: MemberId(1), election_ticks: 10, pre_vote: true, seed: 1 };
    Consensus::new(&config, start).expect("a valid start")
}

/// Writes and applies all that is due.
fn settle(member: &mut Consensus) {
    loop {
        let persist = member.poll_persist();
        while let Some(entry) = member.next_committed() {
            member.handle_applied(entry.index);
        }
        let Some(persist) = persist else { return };
        member.handle_persisted(persist.number);
    }
}

fn restored_founder() -> Consensus {
    let founder = |id| BootstrapMember { id: MemberId(id), name: String::new(), peer_urls: Vec::new() };
    let mut restored = member(Start::Bootstrap { members: [1, LEADER, ABSENT].map(founder).into() });
    restored.history.name = Some(RESTORED);
    restored.history.confirmed = restored.voters().into_iter().map(|founder| (founder, NO_ENTRY_STORED)).collect();
    restored
}

fn message(kind: MessageType, from: u64, history: Option<raftpb::History>) -> raftpb::Message {
    let header = raftpb::Message { from: Some(from), to: Some(1), term: Some(2), ..raftpb::Message::default() };
    raftpb::Message { r#type: Some(kind.into()), history, ..header }
}

fn refuses_old_data_of(member: &mut Consensus, candidate: u64) -> bool {
    let request = message(MessageType::MsgPreVote, candidate, Some(raftpb::History::default()));
    let request = raftpb::Message { term: Some(9), log_term: Some(8), index: Some(500), ..request };
    member.handle_message(request) == Err(InvalidMessage::OtherHistory.into())
}

#[test]
fn only_a_connection_of_etcd_ends_the_watch_for_data_without_a_name() {
    let mut restored = restored_founder();
    let of_etcd = raftpb::History { not_kept: Some(true), ..raftpb::History::default() };
    let posted = raftpb::History { unverified: Some(true), ..of_etcd.clone() };

    for (history, is_still_refused) in [(None, true), (Some(posted), true), (Some(of_etcd), false)] {
        restored
            .handle_message(message(MessageType::MsgHeartbeat, LEADER, history.clone()))
            .expect("a valid heartbeat");
        assert_eq!(refuses_old_data_of(&mut restored, ABSENT), is_still_refused, "{history:?}");
    }
}

#[test]
fn an_emptied_member_of_a_restored_cluster_has_lost_data_and_not_another_history() {
    let mut emptied = restored_founder();
    (emptied.history.name, emptied.history.began_blank) = (Some(HistoryName::ORIGINAL), true);
    let mut leader = restored_founder();
    leader.history.confirm(MemberId(1), LogIndex(20));

    let refusal = emptied.handle_message(message(MessageType::MsgHeartbeat, LEADER, Some(leader.history())));
    assert!(matches!(refusal, Err(MessageError::DataLoss(DataLoss::Here { .. }))), "{refusal:?}");
}

#[test]
fn a_lagging_member_does_not_defend_a_term_of_which_it_has_only_heard() {
    let heartbeat = |term: u64, index: u64| {
        let row = TermStart { index: LogIndex(index), nonce: term, previous: BOOTSTRAP_TERM }.to_row(Term(term));
        let history = raftpb::History { name: Some(RESTORED.0), terms: vec![row], ..raftpb::History::default() };
        raftpb::Message { term: Some(term), ..message(MessageType::MsgHeartbeat, LEADER, Some(history)) }
    };
    let mut lagging = restored_founder();
    lagging.handle_message(heartbeat(2, 50)).expect("a valid heartbeat");

    // The other disks went back to copies from before the term 2.
    lagging.handle_message(heartbeat(3, 40)).expect("this member has no entry of the term 2");
    assert_eq!(lagging.history.terms.keys().collect::<Vec<_>>(), [&Term(3)]);
}

fn with_confirmations(kind: MessageType, from: u64, rows: &[(u64, u64)]) -> raftpb::Message {
    let confirmations =
        rows.iter().map(|(id, index)| raftpb::Confirmation { member_id: Some(*id), index: Some(*index) }).collect();
    message(kind, from, Some(raftpb::History { name: Some(RESTORED.0), confirmations, ..raftpb::History::default() }))
}

/// How far `member` says that the absent founder has stored the log, if its own commit index is `committed`.
fn told_of_absent(member: &Consensus, committed: u64) -> u64 {
    confirmed_in(&member.history.to_message(0, LogIndex(committed)), MemberId(ABSENT)).0
}

#[test]
fn a_confirmation_that_the_leader_does_not_know_lasts_only_while_this_member_lags() {
    let heartbeat = |rows: &[(u64, u64)]| with_confirmations(MessageType::MsgHeartbeat, LEADER, rows);
    let mut lagging = restored_founder();
    lagging.handle_message(heartbeat(&[(LEADER, 100), (ABSENT, 100)])).expect("a valid heartbeat");
    lagging.handle_message(heartbeat(&[])).expect("a heartbeat with the name alone");
    assert_eq!(told_of_absent(&lagging, 100), 100);

    // The leader has lost its latest record in a power cut, or all other disks went back to older copies.
    lagging.handle_message(heartbeat(&[(LEADER, 20), (ABSENT, 10)])).expect("a valid heartbeat");
    assert_eq!(confirmed_in(&lagging.history(), MemberId(ABSENT)), LogIndex(100));
    assert_eq!([99, 100].map(|committed| told_of_absent(&lagging, committed)), [100, 10]);
}

#[test]
fn a_candidate_backs_confirmations_only_as_far_as_it_has_stored_the_log() {
    let mut voter = restored_founder();
    let request = with_confirmations(MessageType::MsgPreVote, LEADER, &[(LEADER, 10), (ABSENT, 100)]);
    voter.handle_message(raftpb::Message { log_term: Some(1), index: Some(10), ..request }).expect("a valid request");
    assert_eq!([99, 100].map(|committed| told_of_absent(&voter, committed)), [100, 10]);
}

#[test]
fn old_data_are_refused_under_an_id_that_only_the_old_cluster_knew() {
    assert!(refuses_old_data_of(&mut restored_founder(), 99));
}

#[test]
fn a_new_member_learns_the_name_and_the_absent_founders_from_a_posted_append() {
    let mut joiner = member(Start::Restart {
        hard_state: HardState::default(),
        conf_state: raftpb::ConfState::default(),
        snapshot: Default::default(),
        entries: Vec::new(),
        applied: LogIndex(0),
    });
    let posted = raftpb::History { unverified: Some(true), ..restored_founder().history.to_message(0, LogIndex::MAX) };

    joiner.handle_message(message(MessageType::MsgHeartbeat, LEADER, Some(posted.clone()))).expect("a valid heartbeat");
    assert_eq!(joiner.history_name(), None, "a heartbeat brings no data");

    joiner.handle_message(message(MessageType::MsgApp, LEADER, Some(posted))).expect("a valid append");
    joiner.tick();
    assert_eq!(joiner.history_name(), Some(RESTORED));
    assert!(refuses_old_data_of(&mut joiner, ABSENT));
}

#[test]
fn a_database_of_another_history_is_not_imported() {
    let restored = restored_founder();
    let is_needed = |name: HistoryName| {
        let metadata = raftpb::SnapshotMetadata { index: Some(50), term: Some(2), conf_state: None };
        let snapshot = Some(raftpb::Snapshot { metadata: Some(metadata), data: None });
        let history = raftpb::History { name: Some(name.0), unverified: Some(true), ..raftpb::History::default() };
        restored.needs_database(&raftpb::Message { snapshot, ..message(MessageType::MsgSnap, LEADER, Some(history)) })
    };
    assert_eq!([RESTORED, HistoryName::ORIGINAL].map(is_needed), [true, false]);
}

#[test]
fn a_copy_of_the_only_voter_stops_when_another_leader_knows_better() {
    let alone = BootstrapMember { id: MemberId(1), name: String::new(), peer_urls: Vec::new() };
    let mut copy = member(Start::Bootstrap { members: vec![alone] });
    settle(&mut copy);
    copy.campaign();
    settle(&mut copy);
    assert_eq!(copy.role(), Role::Leader);

    let confirmations = vec![raftpb::Confirmation { member_id: Some(1), index: Some(90) }];
    let history = raftpb::History { confirmations, ..raftpb::History::default() };
    let refusal = copy.handle_message(message(MessageType::MsgHeartbeat, LEADER, Some(history)));
    assert!(matches!(refusal, Err(MessageError::DataLoss(DataLoss::Here { .. }))), "{refusal:?}");
}

/// A copy whose entries 11 to 30 are of the term 6, and were overwritten by the leader of the term 7.
fn copy_with_overwritten_entries() -> Consensus {
    let entry = |index| kvorum_api::LogEntry {
        index: LogIndex(index),
        term: Term(6),
        kind: raftpb::EntryType::EntryNormal,
        data: Default::default(),
    };
    member(Start::Restart {
        hard_state: HardState { term: Term(6), vote: None, commit: LogIndex(10) },
        conf_state: raftpb::ConfState { voters: vec![1, 2, 3], ..raftpb::ConfState::default() },
        snapshot: kvorum_api::Position { index: LogIndex(10), term: Term(6) },
        entries: (11..=30).map(entry).collect(),
        applied: LogIndex(10),
    })
}

#[test]
fn a_heartbeat_of_etcd_commits_no_overwritten_entry_and_the_next_append_shows_the_loss() {
    let of_etcd = Some(raftpb::History { not_kept: Some(true), ..raftpb::History::default() });
    let of_leader =
        |kind| raftpb::Message { term: Some(7), commit: Some(20), ..message(kind, LEADER, of_etcd.clone()) };
    let append = raftpb::Message { index: Some(20), log_term: Some(7), ..of_leader(MessageType::MsgApp) };
    let mut copy = copy_with_overwritten_entries();
    copy.handle_message(append.clone()).expect("a member that has confirmed nothing just rejects the append");

    copy.handle_message(of_leader(MessageType::MsgHeartbeat)).expect("a valid heartbeat");
    assert_eq!((copy.commit_index(), copy.has_unverified_entries()), (LogIndex(10), true));
    let refusal = copy.handle_message(append);
    assert!(matches!(refusal, Err(MessageError::DataLoss(DataLoss::Here { .. }))), "{refusal:?}");
}

#[test]
fn overwritten_entries_do_not_hide_a_loss_from_a_candidate() {
    let request = |confirmed| {
        let row = TermStart { index: LogIndex(11), nonce: 1, previous: Term(6) }.to_row(Term(7));
        let confirmations = vec![raftpb::Confirmation { member_id: Some(1), index: Some(confirmed) }];
        let history = raftpb::History { confirmations, terms: vec![row], ..raftpb::History::default() };
        let request = message(MessageType::MsgPreVote, LEADER, Some(history));
        raftpb::Message { term: Some(8), index: Some(12), log_term: Some(7), ..request }
    };
    assert_eq!(copy_with_overwritten_entries().handle_message(request(10)), Ok(()));
    let refusal = copy_with_overwritten_entries().handle_message(request(20));
    assert!(matches!(refusal, Err(MessageError::DataLoss(DataLoss::Here { .. }))), "{refusal:?}");
}

/// Both logs end in term 6, and only the start of the leader's uncommitted term 7 tells them apart.
#[test]
fn newer_data_do_not_follow_a_leader_that_has_committed_nothing_yet() {
    let committed_until = |index| {
        member(Start::Restart {
            hard_state: HardState { term: Term(6), vote: None, commit: LogIndex(index) },
            conf_state: raftpb::ConfState { voters: vec![1, 2, 3], ..raftpb::ConfState::default() },
            snapshot: kvorum_api::Position { index: LogIndex(index), term: Term(6) },
            entries: Vec::new(),
            applied: LogIndex(index),
        })
    };
    let mut rolled_back = committed_until(11);
    rolled_back.campaign();
    for kind in [MessageType::MsgPreVoteResp, MessageType::MsgVoteResp] {
        settle(&mut rolled_back);
        rolled_back.handle_message(raftpb::Message { term: Some(7), ..message(kind, 3, None) }).expect("a valid vote");
    }
    rolled_back.tick();
    settle(&mut rolled_back);
    let heartbeat = rolled_back.take_messages().into_iter().find(|one| one.r#type() == MessageType::MsgHeartbeat);

    let heartbeat = raftpb::Message { from: Some(LEADER), to: Some(1), ..heartbeat.expect("it leads") };
    let refusal = committed_until(20).handle_message(heartbeat);
    assert_eq!(refusal, Err(MessageError::DataLoss(DataLoss::AtTheLeader { index: LogIndex(20) })));
}

/// Raft alone would accept the entry, and the member would apply it to its empty store.
#[test]
fn a_blank_founder_of_a_restored_cluster_rejects_entries() {
    for is_blank in [false, true] {
        let mut founder = restored_founder();
        founder.history.began_blank = is_blank;
        settle(&mut founder);

        let last = founder.last_index().0;
        let append = raftpb::Message {
            index: Some(last),
            log_term: Some(BOOTSTRAP_TERM.0),
            entries: vec![raftpb::Entry { index: Some(last + 1), term: Some(2), ..Default::default() }],
            ..message(MessageType::MsgApp, LEADER, None)
        };
        founder.handle_message(append).expect("a valid append");
        settle(&mut founder);
        assert_eq!(founder.take_messages().pop().map(|response| response.reject()), Some(is_blank));
    }
}

/// A blank founder has the entries of the bootstrap, so it would discard a database that ends with them.
#[test]
fn a_blank_founder_gets_no_database_before_the_leader_has_applied_more_than_the_bootstrap() {
    let mut leader = restored_founder();
    settle(&mut leader);
    leader.release_applied_log();
    let bootstrap_end = leader.last_index().0;
    leader.campaign();
    for kind in [MessageType::MsgPreVoteResp, MessageType::MsgVoteResp] {
        settle(&mut leader);
        leader.handle_message(message(kind, 2, None)).expect("a valid vote");
    }
    settle(&mut leader);

    // The indexes of the databases that the leader sends after an answer to an append.
    let mut databases_after = |answer: raftpb::Message| -> Vec<u64> {
        leader.handle_message(answer).expect("a valid answer");
        settle(&mut leader);
        leader.take_messages().into_iter().filter_map(|sent| sent.snapshot?.metadata?.index).collect()
    };
    let rejection = raftpb::Message {
        index: Some(bootstrap_end),
        reject: Some(true),
        reject_hint: Some(bootstrap_end),
        log_term: Some(BOOTSTRAP_TERM.0),
        ..message(MessageType::MsgAppResp, ABSENT, None)
    };
    let confirmation = raftpb::Message { index: Some(bootstrap_end + 1), ..message(MessageType::MsgAppResp, 2, None) };

    assert_eq!(databases_after(rejection.clone()), [0; 0]);
    assert_eq!(databases_after(confirmation), [0; 0]);
    assert_eq!(databases_after(rejection), [bootstrap_end + 1]);
}
