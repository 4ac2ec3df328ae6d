mod failover;
mod log_comparison;
mod rollback;

use prost::Message as _;
use raft::eraftpb::ConfChangeType;

use super::*;
use crate::bootstrap::BootstrapMember;

pub(super) fn single_member(start: Start) -> Consensus {
    let config = ConsensusConfig { member_id: MemberId(7), election_ticks: 10, pre_vote: true, seed: 1 };
    Consensus::new(&config, start).expect("a valid start")
}

pub(super) fn bootstrap() -> Start {
    Start::Bootstrap {
        members: vec![BootstrapMember {
            id: MemberId(7),
            name: "default".to_owned(),
            peer_urls: vec!["http://localhost:2380".to_owned()],
        }],
    }
}

/// Persists and applies all output; returns what was persisted and what was applied.
fn settle(consensus: &mut Consensus) -> (Vec<LogEntry>, Vec<LogEntry>) {
    let mut persisted = Vec::new();
    let mut applied = Vec::new();
    loop {
        let persist = consensus.poll_persist();
        while let Some(entry) = consensus.next_committed() {
            consensus.handle_applied(entry.index);
            applied.push(entry);
        }
        let Some(persist) = persist else { return (persisted, applied) };
        persisted.extend(persist.entries);
        consensus.handle_persisted(persist.number);
    }
}

#[test]
fn a_new_member_writes_etcds_first_entries_and_leads_at_term_2() {
    let mut consensus = single_member(bootstrap());
    let (persisted, applied) = settle(&mut consensus);
    assert_eq!(persisted.len(), 1);
    assert_eq!(applied, persisted);
    assert_eq!(consensus.role(), Role::Follower);
    consensus.campaign();
    let (persisted, applied) = settle(&mut consensus);
    assert_eq!(consensus.role(), Role::Leader);
    assert_eq!((consensus.term(), consensus.leader()), (Term(2), Some(MemberId(7))));
    assert_eq!(applied.len(), 1);
    assert!(applied[0].data.is_empty());
    assert_eq!(persisted[0].index, LogIndex(2));
}

#[test]
fn the_only_voter_follows_no_leader_that_it_does_not_know() {
    let mut consensus = single_member(bootstrap());
    settle(&mut consensus);
    consensus.campaign();
    settle(&mut consensus);

    let kind = Some(raftpb::MessageType::MsgHeartbeat as i32);
    let heartbeat = raftpb::Message { r#type: kind, from: Some(8), to: Some(7), term: Some(3), ..Default::default() };
    assert_eq!(consensus.handle_message(heartbeat), Ok(()));
    assert_eq!((consensus.term(), consensus.leader()), (Term(2), Some(MemberId(7))));
}

#[test]
fn proposals_commit_only_after_they_are_persisted() {
    let mut consensus = single_member(bootstrap());
    settle(&mut consensus);
    consensus.campaign();
    settle(&mut consensus);
    assert!(consensus.propose([Bytes::from_static(b"one"), Bytes::from_static(b"two")].into_iter()));
    let persist = consensus.poll_persist().expect("entries to persist");
    assert_eq!(persist.entries.len(), 2);
    assert!(consensus.next_committed().is_none());
    assert_eq!(consensus.read_index(1), ReadIndex::At(LogIndex(2)));
    consensus.handle_persisted(persist.number);
    let (_, applied) = settle(&mut consensus);
    assert_eq!(applied.iter().map(|entry| entry.data.as_ref()).collect::<Vec<_>>(), [b"one", b"two"]);
    assert_eq!(consensus.read_index(2), ReadIndex::At(LogIndex(4)));
}

#[test]
fn without_a_leader_nothing_is_proposed_or_read() {
    let mut consensus = single_member(bootstrap());
    assert!(!consensus.propose([Bytes::from_static(b"one")].into_iter()));
    assert_eq!(consensus.read_index(1), ReadIndex::Unavailable);
}

#[test]
fn a_restart_applies_again_what_the_backend_does_not_hold() {
    let mut first = single_member(bootstrap());
    let (mut log, _) = settle(&mut first);
    first.campaign();
    log.extend(settle(&mut first).0);
    assert!(first.propose([Bytes::from_static(b"one"), Bytes::from_static(b"two")].into_iter()));
    log.extend(settle(&mut first).0);
    let mut second = single_member(Start::Restart {
        hard_state: HardState { term: Term(2), vote: Some(MemberId(7)), commit: LogIndex(3) },
        conf_state: first.conf_state(),
        snapshot: Default::default(),
        entries: log,
        applied: LogIndex(2),
    });
    let (_, applied) = settle(&mut second);
    assert_eq!(applied.iter().map(|entry| entry.index.0).collect::<Vec<_>>(), [3]);
    second.campaign();
    let (_, applied) = settle(&mut second);
    assert_eq!(applied.iter().map(|entry| entry.index.0).collect::<Vec<_>>(), [4, 5]);
    assert_eq!(second.term(), Term(3));
}

#[test]
fn election_timeouts_follow_the_seed() {
    let draw = |seed| {
        let config = ConsensusConfig { member_id: MemberId(7), election_ticks: 10, pre_vote: true, seed };
        let mut consensus = Consensus::new(&config, bootstrap()).expect("a valid start");
        let mut drawn = Vec::new();
        for _ in 0..20 {
            consensus.draw_election_timeout();
            drawn.push(consensus.election_timeout_ticks);
        }
        drawn
    };
    assert_eq!(draw(3), draw(3));
    assert_ne!(draw(3), draw(4));
    assert!(draw(3).iter().all(|ticks| (10..20).contains(ticks)));
}

#[test]
fn conf_changes_keep_etcds_numbers_and_odd_encodings_are_read() {
    let change = |kind: raftpb::ConfChangeType| raftpb::ConfChange {
        r#type: Some(kind as i32),
        node_id: Some(9),
        ..raftpb::ConfChange::default()
    };
    let learner = translate_conf_change(&change(raftpb::ConfChangeType::ConfChangeAddLearnerNode)).expect("known");
    assert_eq!(learner.get_change_type(), ConfChangeType::AddLearnerNode);
    assert!(translate_conf_change(&change(raftpb::ConfChangeType::ConfChangeUpdateNode)).is_none());
    let canonical = change(raftpb::ConfChangeType::ConfChangeAddNode).encode_to_vec();
    let decoded = decode_conf_change(&canonical.clone().into());
    // An unknown field, and the member's id as a string.
    for odd in [&[0x98, 0x06, 0x01][..], &[0x1a, 0x01, b'9']] {
        assert_eq!(decode_conf_change(&[&canonical, odd].concat().into()), decoded);
    }
}

/// Members from 1 on, which persist and apply at once. The network delivers at once, except for isolated members.
struct Cluster {
    members: Vec<Consensus>,
    logs: Vec<Vec<LogEntry>>,
    applied: Vec<Vec<LogEntry>>,
    snapshots: Vec<Option<SnapshotPosition>>,
    isolated: Vec<u64>,
    drops_appends: bool,
    /// Members whose disk hangs. Their writes are in `unfinished_writes`, as member id and number.
    slow: Vec<u64>,
    unfinished_writes: Vec<(u64, u64)>,
    snapshot_messages: Vec<raftpb::Message>,
}

impl Cluster {
    fn new() -> Self {
        Self::of(3)
    }

    fn of(size: u64) -> Self {
        let members: Vec<BootstrapMember> = (1..=size)
            .map(|id| BootstrapMember {
                id: MemberId(id),
                name: id.to_string(),
                peer_urls: vec![format!("http://m{id}:2380")],
            })
            .collect();
        let start = |id| {
            let config = ConsensusConfig { member_id: id, election_ticks: 10, pre_vote: true, seed: id.0 };
            Consensus::new(&config, Start::Bootstrap { members: members.clone() }).expect("a valid start")
        };
        let mut cluster = Self {
            members: (1..=size).map(MemberId).map(start).collect(),
            logs: vec![Vec::new(); members.len()],
            applied: vec![Vec::new(); members.len()],
            snapshots: vec![None; members.len()],
            isolated: Vec::new(),
            drops_appends: false,
            slow: Vec::new(),
            unfinished_writes: Vec::new(),
            snapshot_messages: Vec::new(),
        };
        cluster.run();
        cluster.member(1).campaign();
        cluster.run();
        assert_eq!(cluster.member(1).role(), Role::Leader);
        cluster
    }

    fn member(&mut self, id: u64) -> &mut Consensus {
        &mut self.members[usize::try_from(id - 1).expect("small")]
    }

    /// Runs until no member has anything left to do.
    fn run(&mut self) {
        loop {
            let mut messages = Vec::new();
            for index in 0..self.members.len() {
                let id = index as u64 + 1;
                let member = &mut self.members[index];
                loop {
                    let persist = member.poll_persist();
                    while let Some(entry) = member.next_committed() {
                        member.handle_applied(entry.index);
                        self.applied[index].push(entry);
                    }
                    let Some(persist) = persist else { break };
                    self.logs[index].extend(persist.entries);
                    self.snapshots[index] = persist.snapshot.or(self.snapshots[index].take());
                    if self.slow.contains(&id) {
                        self.unfinished_writes.push((id, persist.number));
                    } else {
                        member.handle_persisted(persist.number);
                    }
                }
                messages.extend(member.take_messages());
            }
            if messages.is_empty() {
                return;
            }
            for message in messages {
                let from = message.from.unwrap_or(0);
                let to = message.to.unwrap_or(0);
                let is_dropped = self.drops_appends && message.r#type() == raftpb::MessageType::MsgApp;
                if message.snapshot.is_some() {
                    self.snapshot_messages.push(message);
                } else if !is_dropped && !self.isolated.contains(&from) && !self.isolated.contains(&to) {
                    self.member(to).handle_message(message).expect("our own messages are valid");
                }
            }
        }
    }

    /// What the member `id` would start from if it restarted now.
    fn restart_of(&mut self, id: u64) -> Start {
        Start::Restart {
            hard_state: self.member(id).hard_state(),
            conf_state: self.member(id).conf_state(),
            snapshot: Default::default(),
            entries: self.logs[usize::try_from(id - 1).expect("small")].clone(),
            applied: self.member(id).applied_index(),
        }
    }

    fn restart(&mut self, id: u64, start: Start, pre_vote: bool, seed: u64) {
        let config = ConsensusConfig { member_id: MemberId(id), election_ticks: 10, pre_vote, seed };
        *self.member(id) = Consensus::new(&config, start).expect("a valid start");
        self.member(id).compare_logs_before_voting(Vec::new());
    }

    /// Starts the member `id` on an empty disk. `voters` is the list that a peer has given it.
    fn join(&mut self, id: u64, voters: &[u64], seed: u64) {
        let start = Start::Restart {
            hard_state: HardState::default(),
            conf_state: Default::default(),
            snapshot: Default::default(),
            entries: Vec::new(),
            applied: LogIndex(0),
        };
        self.restart(id, start, true, seed);
        self.member(id).compare_logs_before_voting(voters.iter().copied().map(MemberId).collect());
    }

    fn tick_all(&mut self) {
        self.members.iter_mut().for_each(Consensus::tick);
        self.run();
    }

    /// Ticks all members until the member `id` knows a leader.
    fn ticks_until_led(&mut self, id: u64) -> usize {
        let is_led = |_: &usize| {
            self.tick_all();
            self.member(id).leader().is_some()
        };
        (1..200).find(is_led).expect("a leader in the end")
    }

    fn propose(&mut self, id: u64, count: usize) {
        for number in 0..count {
            assert!(self.member(id).propose(std::iter::once(Bytes::from(format!("{id}/{number}")))));
        }
        self.run();
    }
}

#[test]
fn any_member_takes_proposals_and_reads() {
    let mut cluster = Cluster::new();
    cluster.propose(2, 3);
    assert_eq!(cluster.applied[0], cluster.applied[2]);
    let commit = cluster.member(1).commit_index();
    assert_eq!(cluster.member(3).read_index(7), ReadIndex::Pending);
    cluster.run();
    assert_eq!(cluster.member(3).take_read_states(), [ReadState { context: 7, index: commit }]);
    assert_eq!(cluster.member(1).read_index(8), ReadIndex::Pending);
    cluster.run();
    assert_eq!(cluster.member(1).take_read_states(), [ReadState { context: 8, index: commit }]);
    // Without a quorum there is no answer.
    cluster.isolated = vec![1];
    assert_eq!(cluster.member(1).read_index(9), ReadIndex::Pending);
    cluster.run();
    assert!(cluster.member(1).take_read_states().is_empty());
}

#[test]
fn the_ends_of_the_committed_terms_are_found_in_the_log() {
    let mut cluster = Cluster::new();
    cluster.propose(1, 9);
    cluster.member(1).transfer_leader(MemberId(2));
    cluster.run();
    let ends = cluster.member(3).committed_term_ends();
    assert_eq!(ends.iter().map(|end| (end.term.0, end.index.0)).collect::<Vec<_>>(), [(3, 14), (2, 13), (1, 3)]);
}

#[test]
fn of_three_members_a_follower_that_requests_a_read_index_confirms_the_leader() {
    let mut cluster = Cluster::new();
    let commit = cluster.member(1).commit_index();
    assert_eq!(cluster.member(2).read_index(7), ReadIndex::Pending);
    assert!(cluster.member(2).poll_persist().is_none());
    let request = cluster.member(2).take_messages().pop().expect("the request");
    let stranger = raftpb::Message { from: Some(9), ..request.clone() };
    cluster.member(1).handle_message(request).expect("a valid request");
    let answers = cluster.member(1).take_messages();
    assert_eq!(answers.len(), 1);
    assert_eq!(answers[0].r#type(), raftpb::MessageType::MsgReadIndexResp);
    assert_eq!((answers[0].to(), answers[0].index()), (2, commit.0));
    // A sender without a vote confirms nothing.
    cluster.member(1).handle_message(stranger).expect("a valid request");
    assert!(cluster.member(1).poll_persist().is_none());
    let sent: Vec<_> = cluster.member(1).take_messages().iter().map(|message| message.r#type()).collect();
    assert_eq!(sent, [raftpb::MessageType::MsgHeartbeat; 2]);
}

#[test]
fn a_repeated_request_for_a_read_index_sends_no_heartbeats() {
    let mut cluster = Cluster::new();
    let leader = cluster.member(1);
    let request = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgReadIndex as i32),
        from: Some(9),
        to: Some(1),
        entries: vec![raftpb::Entry { data: Some(Bytes::from_static(b"request8")), ..Default::default() }],
        ..Default::default()
    };
    for attempt in 0..3 {
        assert_eq!(leader.read_index(7), ReadIndex::Pending);
        leader.handle_message(request.clone()).expect("a valid request");
        assert!(leader.poll_persist().is_none());
        // One round serves both requests. Its heartbeats are lost.
        assert_eq!(leader.take_messages().len(), if attempt == 0 { 2 } else { 0 });
    }
    leader.tick();
    cluster.isolated = vec![9];
    cluster.run();
    assert_eq!(cluster.member(1).take_read_states().len(), 1, "the next heartbeats confirm the leader");
}

#[test]
fn the_commit_index_is_sent_separately_once_nothing_is_in_flight() {
    let mut cluster = Cluster::new();
    let leader = cluster.member(1);
    assert!(leader.propose(std::iter::once(Bytes::from("a"))));
    let first = leader.poll_persist().expect("an entry");
    assert!(leader.propose(std::iter::once(Bytes::from("b"))));
    let second = leader.poll_persist().expect("another entry");
    leader.handle_persisted(second.number);
    leader.take_messages();
    let acknowledge = |index| raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgAppResp as i32),
        from: Some(2),
        to: Some(1),
        index: Some(index),
        ..raftpb::Message::default()
    };
    let a = first.entries[0].index;
    let b = second.entries[0].index;
    let term = leader.term();
    for (index, expected) in [(a, vec![]), (b, vec![(2, b.0), (3, b.0)]), (b, vec![])] {
        let acknowledgement = raftpb::Message { term: Some(term.0), ..acknowledge(index.0) };
        leader.handle_message(acknowledgement).expect("an acknowledgement");
        assert!(leader.poll_persist().is_none());
        assert_eq!(leader.commit_index(), index.max(a));
        let mut messages: Vec<(u64, u64)> =
            leader.take_messages().iter().map(|message| (message.to(), message.commit())).collect();
        messages.sort_unstable();
        assert_eq!(messages, expected);
    }
}

#[test]
fn a_new_commit_index_alone_is_answered_only_if_it_is_repeated() {
    let mut cluster = Cluster::new();
    let mut answers = |message: &raftpb::Message| {
        let follower = cluster.member(2);
        follower.handle_message(message.clone()).expect("a valid append");
        settle(follower);
        (follower.take_messages().iter().map(raftpb::Message::index).collect::<Vec<_>>(), follower.commit_index().0)
    };
    let term = 2;
    let last = 4;
    let empty = |index, commit| raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgApp as i32),
        from: Some(1),
        to: Some(2),
        term: Some(term),
        log_term: Some(term),
        index: Some(index),
        commit: Some(commit),
        ..raftpb::Message::default()
    };
    let entry = raftpb::Entry { term: Some(term), index: Some(last + 1), ..raftpb::Entry::default() };
    assert_eq!(answers(&raftpb::Message { entries: vec![entry], ..empty(last, last) }), (vec![last + 1], last));
    assert_eq!(answers(&empty(last + 1, last + 1)), (vec![], last + 1));
    // The leader has not got the acknowledgement, and asks again.
    assert_eq!(answers(&empty(last + 1, last + 1)), (vec![last + 1], last + 1));
}

#[test]
fn a_member_that_lost_confirmed_entries_does_not_get_them_again() {
    let mut cluster = Cluster::new();
    cluster.propose(1, 5);
    cluster.members[2] = Cluster::new().members.remove(2);
    // An append reaches it before a heartbeat does.
    cluster.member(1).report_unreachable(MemberId(3));
    cluster.propose(1, 1);
    assert_eq!(cluster.member(3).last_index(), LogIndex(4));
    cluster.member(1).tick();
    settle(cluster.member(1));
    let heartbeat = cluster.member(1).take_messages().into_iter().find(|message| message.to() == 3);
    let refusal = cluster.member(3).handle_message(heartbeat.expect("a heartbeat"));
    assert_eq!(refusal, Err(MessageError::DataLoss(DataLoss::Here { confirmed: LogIndex(9), last: LogIndex(4) })));
}

#[test]
fn old_entries_stay_in_memory_only_while_a_peer_lacks_them() {
    let mut cluster = Cluster::new();
    let pass_time = |cluster: &mut Cluster, ticking: &[u64]| {
        for _ in 0..2 * 10 * crate::limits::LOG_WINDOW_ELECTION_TIMEOUTS {
            ticking.iter().for_each(|id| cluster.member(*id).tick());
            cluster.run();
        }
    };
    let kept = |cluster: &mut Cluster, id| {
        let member = cluster.member(id);
        member.last_index().0 + 1 - member.raw.store().first_in_memory()
    };
    cluster.propose(1, 30);
    cluster.isolated = vec![3];
    cluster.propose(1, 20);
    assert!(kept(&mut cluster, 2) >= 50);
    pass_time(&mut cluster, &[1, 2]);
    assert_eq!((kept(&mut cluster, 1), kept(&mut cluster, 2)), (20, 0));
    cluster.isolated.clear();
    pass_time(&mut cluster, &[1, 2, 3]);
    assert_eq!(cluster.applied[2], cluster.applied[0]);
    assert_eq!([1, 2, 3].map(|id| kept(&mut cluster, id)), [0; 3]);
}

#[test]
fn a_slow_disk_delays_acknowledgements_but_no_heartbeat() {
    let mut cluster = Cluster::new();
    cluster.slow = vec![2];
    cluster.isolated = vec![3];
    let commit = cluster.member(1).commit_index();
    cluster.propose(1, 1);
    assert_eq!(cluster.member(1).commit_index(), commit, "the only reachable follower has not written it");
    assert_eq!(cluster.member(1).read_index(7), ReadIndex::Pending);
    cluster.run();
    assert_eq!(cluster.member(1).take_read_states().len(), 1, "heartbeats are answered while the disk is busy");
    let (id, number) = cluster.unfinished_writes.pop().expect("the write is unfinished");
    cluster.member(id).handle_persisted(number);
    cluster.run();
    assert_eq!(cluster.member(1).commit_index(), commit + 1);
}

#[test]
fn leadership_is_transferred_on_request() {
    let mut cluster = Cluster::new();
    cluster.member(1).transfer_leader(MemberId(3));
    cluster.run();
    assert_eq!((cluster.member(3).role(), cluster.member(1).leader()), (Role::Leader, Some(MemberId(3))));
}

#[test]
fn a_slow_peer_gets_older_entries_from_the_log_or_else_a_snapshot() {
    let mut cluster = Cluster::new();
    cluster.isolated = vec![3];
    cluster.propose(1, crate::limits::LOG_WINDOW_ENTRIES_MAX + 200);
    cluster.isolated.clear();
    cluster.member(1).tick();
    cluster.run();
    let WantedEntries { low, high, .. } =
        cluster.member(1).wanted_entries().expect("the peer's next entries are no longer in memory");
    let log = cluster.logs[0].clone();
    let older: Vec<LogEntry> = log.iter().filter(|entry| (low..high).contains(&entry.index)).cloned().collect();
    cluster.member(1).provide_entries(low, &older);
    cluster.run();
    assert_eq!(cluster.applied[2], cluster.applied[0]);

    cluster.isolated = vec![2];
    cluster.propose(1, crate::limits::LOG_WINDOW_ENTRIES_MAX + 200);
    cluster.isolated.clear();
    cluster.member(1).tick();
    cluster.run();
    let WantedEntries { low, .. } = cluster.member(1).wanted_entries().expect("not in memory");
    cluster.member(1).provide_entries(low, &[]);
    cluster.run();
    let applied = cluster.member(1).applied_index();
    let message = cluster.snapshot_messages.pop().expect("the log was purged");
    cluster.member(2).handle_message(message).expect("a snapshot");
    cluster.run();
    let position = cluster.snapshots[1].clone().expect("a snapshot to persist");
    assert_eq!((position.index, position.conf_state.voters), (applied, vec![1, 2, 3]));
    assert_eq!(cluster.member(2).applied_index(), applied);
    cluster.member(1).report_snapshot(MemberId(2), true);
    cluster.propose(2, 5);
    assert_eq!(cluster.member(2).applied_index(), cluster.member(1).applied_index());
}

/// Member 3 has been sent ten entries, its link has broken, and the leader has purged them.
fn purge_what_is_in_flight(cluster: &mut Cluster) {
    cluster.propose(1, 10);
    cluster.member(1).report_unreachable(MemberId(3));
    cluster.member(1).release_applied_log();
    cluster.propose(1, 1);
}

#[test]
fn entries_that_were_purged_in_flight_cost_a_copy_only_if_they_were_lost() {
    let mut slow = Cluster::new();
    slow.slow = vec![3];
    purge_what_is_in_flight(&mut slow);
    slow.slow.clear();
    for (id, number) in std::mem::take(&mut slow.unfinished_writes) {
        slow.member(id).handle_persisted(number);
    }
    let mut lost = Cluster::new();
    lost.isolated = vec![3];
    purge_what_is_in_flight(&mut lost);
    lost.isolated.clear();
    for cluster in [&mut slow, &mut lost] {
        cluster.run();
        cluster.member(1).tick();
        cluster.run();
    }
    assert_eq!(slow.snapshot_messages, []);
    assert_eq!(slow.applied[2], slow.applied[0]);
    assert_eq!(lost.snapshot_messages.len(), 1);
}

#[test]
fn messages_that_would_make_the_raft_crate_panic_are_refused() {
    let mut cluster = Cluster::new();
    cluster.propose(1, 2);
    let last = cluster.member(2).last_index();
    let message = |kind: raftpb::MessageType| raftpb::Message {
        r#type: Some(kind as i32),
        from: Some(1),
        to: Some(2),
        term: Some(2),
        ..raftpb::Message::default()
    };
    use raftpb::MessageType as Kind;
    let entry = |index, term| raftpb::Entry { index: Some(index), term: Some(term), ..raftpb::Entry::default() };
    let append =
        |index, entries| raftpb::Message { index: Some(index), log_term: Some(1), entries, ..message(Kind::MsgApp) };
    // Only a joint configuration can be left automatically.
    let state = raftpb::ConfState { voters: vec![1, 2], auto_leave: Some(true), ..raftpb::ConfState::default() };
    let metadata = raftpb::SnapshotMetadata { conf_state: Some(state), index: Some((last + 5).0), term: Some(2) };
    let leaving = raftpb::Snapshot { data: None, metadata: Some(metadata) };
    let refused = [
        message(Kind::MsgHup),
        raftpb::Message { term: None, ..message(Kind::MsgProp) },
        raftpb::Message { term: None, ..message(Kind::MsgReadIndex) },
        raftpb::Message { entries: vec![entry(0, 0)], ..message(Kind::MsgReadIndex) },
        raftpb::Message { term: Some(0), ..message(Kind::MsgVote) },
        raftpb::Message { term: None, ..message(Kind::MsgAppResp) },
        raftpb::Message { term: Some(u64::MAX), ..message(Kind::MsgTimeoutNow) },
        raftpb::Message { reject_hint: Some(u64::MAX), ..message(Kind::MsgAppResp) },
        raftpb::Message {
            history: Some(raftpb::History { skipped_to: Some(1 << 63), ..Default::default() }),
            ..message(Kind::MsgHeartbeat)
        },
        message(Kind::MsgSnap),
        raftpb::Message { snapshot: Some(leaving), ..message(Kind::MsgSnap) },
        raftpb::Message { r#type: Some(77), ..message(Kind::MsgApp) },
        raftpb::Message { commit: Some((last + 1).0), ..message(Kind::MsgHeartbeat) },
        raftpb::Message { from: None, ..message(Kind::MsgVote) },
        append(3, vec![entry(5, 2)]),
        append(3, vec![entry(4, 9)]),
        append(4, vec![entry(5, 1)]),
        raftpb::Message { log_term: Some(0), commit: Some((last + 9).0), ..append((last + 9).0, vec![]) },
        append(u64::MAX, vec![entry(0, 2)]),
        raftpb::Message { log_term: Some(0), ..append(0, vec![entry(1, 0)]) },
    ];
    for message in refused {
        let text = format!("{message:?}");
        assert!(cluster.member(2).handle_message(message).is_err(), "{text}");
    }
    let beyond = raftpb::Message { index: Some((last + 1).0), ..message(Kind::MsgAppResp) };
    let to_leader = raftpb::Message { from: Some(2), to: Some(1), ..beyond.clone() };
    assert!(cluster.member(1).handle_message(to_leader).is_err());
    // It may be a late message to this member as a former leader that lost the end of its log; it is ignored.
    assert!(cluster.member(2).handle_message(beyond).is_ok());
    // This one is ignored too: the crate would forward it with its term, and panic.
    assert!(cluster.member(2).handle_message(message(Kind::MsgTransferLeader)).is_ok());
    cluster.propose(1, 1);
    assert_eq!(cluster.applied[0], cluster.applied[1]);
}

/// The raft crate panics if a new leader's log is not on disk, and the only voter wins as soon as it campaigns.
#[test]
fn the_only_voter_campaigns_once_its_log_is_on_disk() {
    let config = ConsensusConfig { member_id: MemberId(2), election_ticks: 10, pre_vote: true, seed: 1 };
    let joining = crate::restart::<crate::RecoveryError>(Default::default(), &Default::default(), || Ok(Vec::new()))
        .expect("an empty log");
    let mut consensus = Consensus::new(&config, joining).expect("a valid start");
    let state = raftpb::ConfState { voters: vec![2], ..raftpb::ConfState::default() };
    let metadata = raftpb::SnapshotMetadata { conf_state: Some(state), index: Some(9), term: Some(3) };
    let snapshot = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgSnap as i32),
        from: Some(1),
        term: Some(3),
        snapshot: Some(raftpb::Snapshot { data: None, metadata: Some(metadata) }),
        ..raftpb::Message::default()
    };
    consensus.handle_message(snapshot.clone()).expect("a snapshot");
    let persist = consensus.poll_persist().expect("a snapshot to persist");
    (0..40).for_each(|_| consensus.tick());
    consensus.campaign();
    let now = raftpb::Message { r#type: Some(raftpb::MessageType::MsgTimeoutNow as i32), snapshot: None, ..snapshot };
    consensus.handle_message(now).expect("it is ignored");
    assert_eq!(consensus.role(), Role::Follower);
    consensus.handle_persisted(persist.number);
    (0..40).for_each(|_| consensus.tick());
    settle(&mut consensus);
    assert_eq!(consensus.role(), Role::Leader);
}

/// It wins without a write. After a crash it would lead the same term again, with other entries than the learner has.
#[test]
fn the_only_voter_sends_nothing_before_its_term_is_durable() {
    let mut consensus = single_member(Start::Restart {
        hard_state: HardState { term: Term(3), vote: None, commit: LogIndex(9) },
        conf_state: raftpb::ConfState { voters: vec![7], learners: vec![8], ..raftpb::ConfState::default() },
        snapshot: kvorum_api::Position { index: LogIndex(9), term: Term(3) },
        entries: Vec::new(),
        applied: LogIndex(9),
    });
    consensus.campaign();
    let persist = consensus.poll_persist().expect("the new term");
    consensus.tick();
    assert!(consensus.poll_persist().is_none());
    assert_eq!((consensus.role(), consensus.take_messages()), (Role::Leader, vec![]));
    consensus.handle_persisted(persist.number);
    assert_eq!(consensus.take_messages().pop().map(|message| (message.to(), message.term())), Some((8, 4)));
}

/// etcd has the same rule. The crate would look for entries that the snapshot has replaced.
#[test]
fn no_member_campaigns_while_it_writes_a_snapshot() {
    let mut cluster = Cluster::new();
    cluster.propose(1, 3);
    let last = cluster.member(2).last_index();
    let term = cluster.member(2).term();
    let state = raftpb::ConfState { voters: vec![1, 2, 3], ..raftpb::ConfState::default() };
    let metadata = raftpb::SnapshotMetadata { conf_state: Some(state), index: Some((last + 20).0), term: Some(term.0) };
    let snapshot = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgSnap as i32),
        from: Some(1),
        term: Some(term.0),
        snapshot: Some(raftpb::Snapshot { data: None, metadata: Some(metadata) }),
        ..raftpb::Message::default()
    };
    let member = cluster.member(2);
    member.handle_message(snapshot.clone()).expect("a snapshot");
    let persist = member.poll_persist().expect("a snapshot to persist");
    (0..40).for_each(|_| member.tick());
    member.campaign();
    let now = raftpb::Message { r#type: Some(raftpb::MessageType::MsgTimeoutNow as i32), snapshot: None, ..snapshot };
    member.handle_message(now.clone()).expect("it is ignored");
    assert_eq!(member.role(), Role::Follower);
    member.handle_persisted(persist.number);
    member.handle_message(now).expect("it may campaign now");
    assert_eq!(member.role(), Role::Candidate);
}

#[test]
fn an_append_from_before_the_snapshot_is_answered() {
    let config = ConsensusConfig { member_id: MemberId(2), election_ticks: 10, pre_vote: true, seed: 1 };
    let start = Start::Restart {
        hard_state: HardState { term: Term(3), vote: None, commit: LogIndex(9) },
        conf_state: raftpb::ConfState { voters: vec![1, 2, 3], ..raftpb::ConfState::default() },
        snapshot: kvorum_api::Position { index: LogIndex(9), term: Term(3) },
        entries: Vec::new(),
        applied: LogIndex(9),
    };
    let mut member = Consensus::new(&config, start).expect("a valid start");
    let entry = |index| raftpb::Entry { index: Some(index), term: Some(3), ..raftpb::Entry::default() };
    // The leader does not know of this member's snapshot up to 9, and continues after the last entry it confirmed.
    let append = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgApp as i32),
        from: Some(1),
        to: Some(2),
        term: Some(3),
        log_term: Some(3),
        index: Some(5),
        entries: (6..=8).map(entry).collect(),
        commit: Some(9),
        ..raftpb::Message::default()
    };
    member.handle_message(append).expect("a valid message");
    while let Some(persist) = member.poll_persist() {
        member.handle_persisted(persist.number);
    }
    let answer = member.take_messages().pop().expect("the leader learns what this member has");
    assert_eq!((answer.index, answer.reject.unwrap_or(false)), (Some(9), false));
}

#[test]
fn a_former_leader_learns_of_the_new_term() {
    let mut cluster = Cluster::new();
    cluster.propose(1, 2);
    let last = cluster.member(2).last_index();
    cluster.member(1).transfer_leader(MemberId(2));
    cluster.run();
    // A late message that the old leader sent before it knew: another entry at the index of the new leader's first one.
    let entry = raftpb::Entry { index: Some((last + 1).0), term: Some(2), ..raftpb::Entry::default() };
    let late = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgApp as i32),
        from: Some(1),
        to: Some(3),
        term: Some(2),
        log_term: Some(2),
        index: Some(last.0),
        entries: vec![entry],
        ..raftpb::Message::default()
    };
    let term = cluster.member(3).term();
    assert!(term > Term(2) && cluster.member(3).commit_index() > last);
    cluster.member(3).handle_message(late).expect("an outdated but valid message");
    while let Some(persist) = cluster.member(3).poll_persist() {
        cluster.member(3).handle_persisted(persist.number);
    }
    let answer = cluster.member(3).take_messages().pop().expect("the old leader learns of the new term");
    assert_eq!(answer.term, Some(term.0));
}

#[test]
fn every_type_of_configuration_change_can_be_proposed_on_any_member() {
    use raftpb::ConfChangeType::{
        ConfChangeAddLearnerNode, ConfChangeAddNode, ConfChangeRemoveNode, ConfChangeUpdateNode,
    };
    let mut cluster = Cluster::new();
    let kinds = [ConfChangeAddNode, ConfChangeRemoveNode, ConfChangeUpdateNode, ConfChangeAddLearnerNode];
    for (id, kind) in [1, 2].into_iter().flat_map(|id| kinds.map(|kind| (id, kind))) {
        let change = raftpb::ConfChange {
            id: Some(77),
            r#type: Some(kind as i32),
            node_id: Some(9),
            context: Some(Bytes::from_static(b"{}")),
        };
        let data = Bytes::from(change.encode_to_vec());
        assert!(cluster.member(id).propose_conf_change(data.clone()), "{kind:?} at member {id}");
        cluster.run();
        let last = cluster.applied[0].last().expect("something is applied");
        assert_eq!((last.kind, &last.data), (raftpb::EntryType::EntryConfChange, &data), "{kind:?} at member {id}");
        for member in &mut cluster.members {
            member.apply_conf_change(None).expect("a no-op");
        }
    }
}

/// Found by killing and replacing members of real clusters: once a leader had applied its own removal, responses to its
/// earlier messages and the completion of its own writes made the raft crate panic.
#[test]
fn a_removed_leader_steps_down() {
    for disk_is_slow in [false, true] {
        let mut cluster = Cluster::new();
        let change = raftpb::ConfChange {
            id: Some(77),
            r#type: Some(raftpb::ConfChangeType::ConfChangeRemoveNode as i32),
            node_id: Some(1),
            context: None,
        };
        assert!(cluster.member(1).propose_conf_change(Bytes::from(change.encode_to_vec())));
        cluster.run();
        assert!(cluster.member(1).propose(std::iter::once(Bytes::from_static(b"in flight"))));
        if disk_is_slow {
            cluster.slow = vec![1];
        }
        let written = cluster.member(1).poll_persist();
        for member in &mut cluster.members {
            member.apply_conf_change(Some(&change)).expect("a known member");
        }
        assert_eq!((cluster.member(1).role(), cluster.member(1).leader()), (Role::Follower, None));
        cluster.run();
        if let Some(persist) = written {
            cluster.member(1).handle_persisted(persist.number);
        }
        cluster.run();
        while cluster.member(2).role() != Role::Leader {
            cluster.member(2).tick();
            cluster.member(3).tick();
            cluster.run();
            assert!(cluster.member(3).role() != Role::Leader, "member 2 is the first in the order");
        }
        cluster.propose(2, 1);
        assert_eq!(cluster.applied[1], cluster.applied[2]);
        assert_eq!(cluster.applied[1].last().map(|entry| entry.data.as_ref()), Some(&b"2/0"[..]));
    }
}
