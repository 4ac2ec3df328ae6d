//! A store that cannot keep up: its backlog is bounded on the leader and on a follower, and both continue afterwards.

use crate::support::{Member, config};
use bytes::Bytes;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest,
};
use kvorum_api::{LogIndex, MemberId, Term, raftpb};
use kvorum_base::clock::MemberTime;
use kvorum_node::bootstrap::BootstrapMember;
use kvorum_node::{HardState, Start};
use kvorum_replica::limits::{COMMIT_APPLY_GAP_MAX, UNAPPLIED_BYTES_MAX};
use kvorum_replica::requests::Proposal;
use kvorum_replica::{ApplyBudget, MachineOutput, NotExecuted, ReplicaConfig};
use prost::Message;

const ENTRY_BYTES: usize = 32 * 1024 * 1024;

/// The number of entries that fit into the backlog.
const ENTRIES: usize = UNAPPLIED_BYTES_MAX / ENTRY_BYTES;

fn apply(member: &mut Member) -> usize {
    let mut output = MachineOutput::default();
    let progress =
        member.machine.apply(MemberTime::START, &member.shared, ApplyBudget::All, &mut output).expect("valid entries");
    assert!(!progress.is_left);
    output.events.len()
}

fn large_put() -> Bytes {
    let put = PutRequest { key: "k".into(), value: vec![b'v'; ENTRY_BYTES].into(), ..PutRequest::default() };
    InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() }.encode_to_vec().into()
}

#[test]
fn a_leader_refuses_proposals_while_its_backlog_is_full() {
    let initial_member =
        BootstrapMember { id: MemberId(1), name: "one".to_owned(), peer_urls: vec!["http://one:2380".to_owned()] };
    let mut member = Member::new(Start::Bootstrap { members: vec![initial_member] });
    member.step(|_, _| {});
    apply(&mut member);
    member.step(|raft, _| raft.campaign_if_alone());
    let data = large_put();
    let propose = |member: &mut Member, waiter| {
        let proposal = Proposal { id: 0, data: data.clone(), deadline: MemberTime::from_millis(7_000), waiter };
        let output = member.step(|raft, output| raft.propose([proposal].into_iter(), output));
        output.not_executed
    };
    for waiter in 0..ENTRIES {
        assert_eq!(propose(&mut member, waiter), [], "there is room for {waiter}");
    }
    assert_eq!(propose(&mut member, ENTRIES), [(ENTRIES, NotExecuted::Overloaded)]);
    assert_eq!(apply(&mut member), ENTRIES);
    assert_eq!(propose(&mut member, ENTRIES), []);
}

/// Revocations may take up to twice the distance with the feature gate PriorityRequest. Leases that expire are always
/// revoked.
#[test]
fn revocations_are_accepted_longer_than_other_requests() {
    let initial_member =
        BootstrapMember { id: MemberId(1), name: "one".to_owned(), peer_urls: vec!["http://one:2380".to_owned()] };
    let mut member = Member::new(Start::Bootstrap { members: vec![initial_member] });
    member.step(|_, _| {});
    apply(&mut member);
    member.step(|raft, _| raft.campaign_if_alone());
    apply(&mut member);
    let encoded = |request: InternalRaftRequest| Bytes::from(request.encode_to_vec());
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    let put = encoded(InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() });
    let revoke = LeaseRevokeRequest { id: 7 };
    let revoke = encoded(InternalRaftRequest { lease_revoke: Some(revoke), ..InternalRaftRequest::default() });
    let mut refused = |data: &[&Bytes], times: u64| {
        let data: Vec<Bytes> = (0..times).flat_map(|_| data.iter().map(|data| (*data).clone())).collect();
        let proposals = data.into_iter().enumerate().map(|(waiter, data)| Proposal {
            id: 0,
            data,
            deadline: MemberTime::from_millis(7_000),
            waiter,
        });
        let output = member.step(|raft, output| raft.propose(proposals, output));
        output.not_executed.into_iter().map(|(waiter, _)| waiter).collect::<Vec<usize>>()
    };
    const NONE: [usize; 0] = [];
    assert_eq!(refused(&[&put], COMMIT_APPLY_GAP_MAX), NONE);
    assert_eq!(refused(&[&put, &revoke], 1), NONE, "the limit is not exceeded yet");
    assert_eq!(refused(&[&put, &revoke], 1), [0]);
    assert_eq!(refused(&[&revoke], COMMIT_APPLY_GAP_MAX), NONE);
    assert_eq!(refused(&[&put, &revoke], 1), [0, 1]);
}

#[test]
fn a_follower_drops_appends_while_its_backlog_is_full() {
    check_backlog_of_follower(config(), ENTRIES);
    check_backlog_of_follower(ReplicaConfig { unapplied_bytes_max: ENTRY_BYTES, ..config() }, 1);
}

fn check_backlog_of_follower(config: ReplicaConfig, entries: usize) {
    let conf_state = raftpb::ConfState { voters: vec![1, 2, 3], ..raftpb::ConfState::default() };
    let hard_state = HardState { term: Term(2), vote: Some(MemberId(2)), commit: LogIndex(0) };
    let start = Start::Restart {
        hard_state,
        conf_state,
        snapshot: Default::default(),
        entries: Vec::new(),
        applied: LogIndex(0),
    };
    let mut member = Member::with_id(1, start, config);
    let data = large_put();
    // Each append commits its own entry too. Returns the acknowledged index, if there is a response.
    let append = |member: &mut Member, index: u64| {
        let term = Some(if index == 1 { 0 } else { 2 });
        let entry = raftpb::Entry { index: Some(index), term: Some(2), data: Some(data.clone()), r#type: None };
        let message = raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgApp.into()),
            from: Some(2),
            to: Some(1),
            term: Some(2),
            index: Some(index - 1),
            log_term: term,
            commit: Some(index),
            entries: vec![entry],
            ..raftpb::Message::default()
        };
        let output = member.step(|raft, output| raft.handle_message(message, output));
        assert_eq!(output.refused_messages, []);
        output.messages.last().and_then(|message| message.index)
    };
    let last = entries as u64;
    for index in 1..=last {
        assert_eq!(append(&mut member, index), Some(index));
    }
    assert_eq!(append(&mut member, last + 1), None);
    assert_eq!(apply(&mut member), entries);
    assert_eq!(append(&mut member, last + 1), Some(last + 1));
}

/// The limits are checked before each batch, so the one that passes a limit is the last.
#[test]
fn proposals_that_wait_for_a_leader_or_for_the_disk_are_limited() {
    let small = Bytes::from_static(b"x");
    let large = Bytes::from(vec![0; 1 << 20]);
    for (voters, data, accepted) in [(3, &small, 5_000), (3, &large, 257), (1, &small, 100_001), (1, &large, 257)] {
        let conf_state = raftpb::ConfState { voters: (1..=voters).collect(), ..raftpb::ConfState::default() };
        let hard_state = HardState { term: Term(2), vote: None, commit: LogIndex(0) };
        let mut member = Member::new(Start::Restart {
            hard_state,
            conf_state,
            snapshot: Default::default(),
            entries: Vec::new(),
            applied: LogIndex(0),
        });
        member.step(|raft, _| raft.campaign_if_alone());
        // Nothing is written from here on.
        let refused = [accepted - 1, 1, 1].map(|count| {
            let proposals = (0..count).map(|waiter| Proposal {
                id: 0,
                data: data.clone(),
                deadline: MemberTime::from_millis(7_000),
                waiter,
            });
            let mut output = kvorum_replica::RaftOutput::default();
            member
                .raft
                .step(MemberTime::START, &member.shared, &mut output, |raft, output| raft.propose(proposals, output))
                .expect("raft continues");
            output.not_executed.len()
        });
        assert_eq!(refused, [0, 0, 1], "{voters} voters, {} bytes", data.len());
    }
}

/// Proposes `requests`, and returns how many of them are applied before each commit that the machine waits for. The
/// database's backlog may have 25,000 bytes.
fn applied_between_commits(requests: &[InternalRaftRequest]) -> Vec<usize> {
    let initial_member =
        BootstrapMember { id: MemberId(1), name: "one".to_owned(), peer_urls: vec!["http://one:2380".to_owned()] };
    let config = ReplicaConfig { database_backlog_bytes_max: 25_000, ..config() };
    let mut member = Member::with_id(1, Start::Bootstrap { members: vec![initial_member] }, config);
    member.step(|_, _| {});
    apply(&mut member);
    member.step(|raft, _| raft.campaign_if_alone());

    let deadline = MemberTime::from_millis(7_000);
    let proposals =
        requests.iter().map(|request| Proposal { id: 0, data: request.encode_to_vec().into(), deadline, waiter: 0 });
    member.step(|raft, output| raft.propose(proposals, output));

    let mut rounds = Vec::new();
    loop {
        let mut output = MachineOutput::default();
        let progress = member.machine.apply(MemberTime::START, &member.shared, ApplyBudget::All, &mut output);
        rounds.push(output.events.len());
        if !progress.expect("valid entries").is_left {
            return rounds;
        }
        drop(member.machine.take_commit());
    }
}

/// The entry of such a put is small, so no limit on proposals bounds what it writes.
#[test]
fn a_put_that_copies_a_stored_value_waits_while_the_database_is_behind() {
    let write = PutRequest { key: "k".into(), value: vec![b'v'; 10_000].into(), ..PutRequest::default() };
    let copy = PutRequest { key: "k".into(), ignore_value: true, ..PutRequest::default() };
    let put = |put: &PutRequest| InternalRaftRequest { put: Some(put.clone()), ..InternalRaftRequest::default() };
    let only = |request| TxnRequest { success: vec![RequestOp { request: Some(request) }], ..TxnRequest::default() };
    let nested = only(Request::RequestTxn(only(Request::RequestPut(copy.clone()))));
    let txn = InternalRaftRequest { txn: Some(nested), ..InternalRaftRequest::default() };
    let requests = [put(&write), put(&copy), txn.clone(), put(&write), put(&copy), put(&copy), put(&copy), txn];
    assert_eq!(applied_between_commits(&requests), [5, 3]);

    // A nested transaction waits too.
    let nested = requests[2].clone();
    assert_eq!(applied_between_commits(&[&requests[..], &[nested]].concat()), [5, 3, 1]);
}

/// The tombstone of a key has the whole key, while the entry has only its prefix.
#[test]
fn a_deletion_of_long_keys_waits_while_the_database_is_behind() {
    let put = |prefix: u8| PutRequest { key: vec![prefix; 10_000].into(), ..PutRequest::default() };
    let delete = |prefix: u8| DeleteRangeRequest {
        key: vec![prefix].into(),
        range_end: vec![prefix + 1].into(),
        prev_kv: false,
    };
    let puts = (1..=7).map(|prefix| InternalRaftRequest { put: Some(put(prefix)), ..Default::default() });
    let deletions =
        (1..=7).map(|prefix| InternalRaftRequest { delete_range: Some(delete(prefix)), ..Default::default() });
    assert_eq!(applied_between_commits(&Vec::from_iter(puts.chain(deletions))), [7 + 3, 3, 1]);
}
