//! A database from the leader replaces store and log: what happens to requests that wait meanwhile.

use crate::support::Member;
use kvorum_api::raftpb::{self, MessageType};
use kvorum_api::{LogIndex, MemberId, Term};
use kvorum_base::clock::MemberTime;
use kvorum_node::{HardState, LeaseTimers, Start};
use kvorum_replica::durable::Write;
use kvorum_replica::requests::Proposal;
use kvorum_replica::{RaftOutput, SharedReplica};

/// The index of the database, which the read waits for too.
const INDEX: u64 = 50;

fn from_leader(kind: MessageType, index: u64) -> raftpb::Message {
    let from = Some(2);
    let to = Some(1);
    let term = Some(2);
    raftpb::Message { r#type: Some(kind.into()), from, to, term, index: Some(index), ..raftpb::Message::default() }
}

/// The store has the database before the log does. Raft must not block, and answers the read once both have it.
#[test]
fn a_read_that_waits_for_a_database_does_not_block_raft() {
    let conf_state = raftpb::ConfState { voters: vec![1, 2, 3], ..raftpb::ConfState::default() };
    let hard_state = HardState { term: Term(2), vote: Some(MemberId(2)), commit: LogIndex(0) };
    let start = Start::Restart {
        hard_state,
        conf_state: conf_state.clone(),
        snapshot: Default::default(),
        entries: Vec::new(),
        applied: LogIndex(0),
    };
    let mut member = Member::new(start);
    assert_eq!(member.machine.conf_state().voters, conf_state.voters, "both halves start with the same members");
    member.step(|raft, output| raft.handle_message(from_leader(MessageType::MsgHeartbeat, 0), output));

    let sent = member.step(|raft, _| raft.read(MemberTime::START, 7)).messages;
    let request = sent.into_iter().find(|message| message.r#type() == MessageType::MsgReadIndex).expect("a request");
    let answer = raftpb::Message { entries: request.entries, ..from_leader(MessageType::MsgReadIndexResp, INDEX) };
    assert!(member.step(|raft, output| raft.handle_message(answer, output)).reads.is_empty(), "nothing is applied yet");

    let metadata = raftpb::SnapshotMetadata { conf_state: Some(conf_state), index: Some(INDEX), term: Some(2) };
    let snapshot = raftpb::Snapshot { metadata: Some(metadata), data: None };
    let message = raftpb::Message { snapshot: Some(snapshot), ..from_leader(MessageType::MsgSnap, 0) };
    let mut output = RaftOutput::default();
    let taken = member
        .raft
        .step(MemberTime::START, &member.shared, &mut output, |raft, output| raft.handle_message(message, output));
    taken.expect("raft continues");
    let writes = member.raft.take_writes();
    let [Write::Install(install)] = &writes[..] else { panic!("expected a database to install: {writes:?}") };
    let number = writes[0].persist().number;
    assert_eq!(install.position().index, LogIndex(INDEX));

    let shared = SharedReplica::new(LeaseTimers::new(None), LogIndex(INDEX));
    member.raft.step(MemberTime::START, &shared, &mut output, |_, _| {}).expect("raft continues");
    assert!(output.reads.is_empty(), "a crash may still bring the old store back");
    let synced = member
        .raft
        .step(MemberTime::START, &shared, &mut output, |raft, _| raft.consensus_mut().handle_persisted(number));
    synced.expect("raft continues");
    assert_eq!(output.reads, [(7, Ok(()))]);
}

/// A leader of etcd sends a database again if it did not get the response.
#[test]
fn a_database_that_the_member_has_or_that_a_former_leader_sent_is_not_installed() {
    for (index, term, is_needed) in [(INDEX, 2, false), (INDEX + 1, 1, false), (INDEX + 1, 2, true)] {
        let conf_state = raftpb::ConfState { voters: vec![1, 2, 3], ..raftpb::ConfState::default() };
        let metadata =
            raftpb::SnapshotMetadata { conf_state: Some(conf_state.clone()), index: Some(index), term: Some(term) };
        let snapshot = Some(raftpb::Snapshot { metadata: Some(metadata), data: None });
        let message = raftpb::Message { snapshot, term: Some(term), ..from_leader(MessageType::MsgSnap, 0) };
        let hard_state = HardState { term: Term(2), vote: Some(MemberId(2)), commit: LogIndex(INDEX) };
        let mut member = Member::new(Start::Restart {
            hard_state,
            conf_state,
            snapshot: kvorum_api::Position { index: LogIndex(INDEX), term: Term(2) },
            entries: Vec::new(),
            applied: LogIndex(INDEX),
        });
        let output = member.step(|raft, output| assert_eq!(raft.offer_database(message, output).is_some(), is_needed));
        assert_eq!(output.messages.first().map(raftpb::Message::index), (index == INDEX).then_some(INDEX));
        assert_eq!(member.raft.consensus().commit_index(), LogIndex(INDEX));
    }
}

/// The database may contain the write, although no entry has told the member so.
#[test]
fn a_write_that_a_database_overtakes_is_not_repeated() {
    let conf_state = raftpb::ConfState { voters: vec![1, 2, 3], ..raftpb::ConfState::default() };
    let mut member = Member::new(Start::Restart {
        hard_state: HardState { term: Term(2), vote: Some(MemberId(2)), commit: LogIndex(0) },
        conf_state: conf_state.clone(),
        snapshot: Default::default(),
        entries: Vec::new(),
        applied: LogIndex(0),
    });
    let proposal_terms = |output: RaftOutput<_>| -> Vec<u64> {
        assert!(output.not_executed.is_empty());
        output.messages.iter().filter(|one| one.r#type() == MessageType::MsgProp).map(raftpb::Message::term).collect()
    };
    let heartbeat = raftpb::Message { log_term: Some(2), ..from_leader(MessageType::MsgHeartbeat, 0) };
    member.step(|raft, output| raft.handle_message(heartbeat, output));
    let write = Proposal { id: 9, data: "write".into(), deadline: MemberTime::from_millis(7_000), waiter: 0 };
    assert_eq!(proposal_terms(member.step(|raft, output| raft.propose(std::iter::once(write), output))), [2]);

    let metadata = raftpb::SnapshotMetadata { conf_state: Some(conf_state), index: Some(INDEX), term: Some(3) };
    let snapshot = Some(raftpb::Snapshot { metadata: Some(metadata), data: None });
    let message = raftpb::Message { snapshot, term: Some(3), ..from_leader(MessageType::MsgSnap, 0) };
    let Member { raft, shared, .. } = &mut member;
    let mut output = RaftOutput::default();
    let taken = raft.step(MemberTime::START, shared, &mut output, |raft, output| raft.handle_message(message, output));
    taken.expect("raft continues");
    let number = raft.take_writes()[0].persist().number;
    let synced =
        raft.step(MemberTime::START, shared, &mut output, |raft, _| raft.consensus_mut().handle_persisted(number));
    synced.expect("raft continues");

    assert_eq!(raft.consensus().applied_index(), LogIndex(INDEX));
    assert!(proposal_terms(output).is_empty());
    assert_eq!(shared.expected(), 1);
}
