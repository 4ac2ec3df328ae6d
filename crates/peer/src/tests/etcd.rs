//! Runs a real etcd in a cluster of two, whose other member is this transport with a minimal follower. Skipped if there
//! is no etcd.

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use kvorum_api::raftpb::{Message, MessageType, Snapshot, SnapshotMetadata};
use kvorum_api::{LeaseId, MemberId};
use kvorum_testkit::process::Member;
use kvorum_testkit::tools;
use parking_lot::Mutex;

use super::world::{Node, append, dialer, entry};
use crate::HashKvQuestion;
use crate::framing::StreamKind;
use crate::questions::{
    HashUnanswered, LeaseUnanswered, downgrade_enabled, hash_kv, members_of, renew_lease, renew_leases, version_of,
};
use crate::{LeaseRefusal, SnapshotSource};
use kvorum_base::ids::{cluster_id, member_id};
use kvorum_base::urls::Url;

const TOKEN: &str = "peer-test";
const DEADLINE: Duration = Duration::from_secs(120);

/// Stops the follower's thread, even if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_real_etcd_wins_our_vote_and_replicates_to_us() {
    let Some(binary) = tools::or_skip(tools::etcd()) else { return };
    let mut etcd = Member::prepare(&binary, &["--initial-cluster-token", TOKEN]);
    etcd.name = "theirs".to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let ours = format!("http://{}", listener.local_addr().expect("an address"));
    let theirs = etcd.peer_url().to_owned();
    let our_id = member_id(&[&ours], TOKEN, None);
    let their_id = member_id(&[&theirs], TOKEN, None);
    let cluster = cluster_id(&[our_id, their_id]);
    let node = Node::start_on(cluster, our_id, listener);
    etcd.set_initial_cluster(format!("ours={ours},theirs={theirs}"), false);
    etcd.launch().expect("etcd starts");
    node.transport.add_peer(MemberId(their_id), std::slice::from_ref(&theirs)).expect("a URL");

    let follower = Mutex::new(Follower::new(our_id, their_id));
    let done = AtomicBool::new(false);
    let (commits, committed) = mpsc::channel();
    std::thread::scope(|scope| {
        let done = &done;
        let follower = &follower;
        let node = &node;
        scope.spawn(move || {
            while !done.load(Ordering::Relaxed) {
                let received = node.recorder.wait_for(Duration::from_millis(50), |notes| {
                    (!notes.messages.is_empty()).then(|| std::mem::take(&mut notes.messages))
                });
                for message in received.unwrap_or_default() {
                    node.transport.send(follower.lock().answer(&message).into_iter().collect());
                }
                // Two membership changes, the election's entry, the member's attributes, and the cluster version.
                if follower.lock().commit >= 5 {
                    // Sent repeatedly; the receiver takes only the first, and may be gone.
                    commits.send(()).ok();
                }
            }
        });
        let _end = StopOnDrop(done);
        if committed.recv_timeout(Duration::from_secs(60)).is_err() {
            let log = etcd.log();
            panic!("{:?}\n{log}", follower.lock().seen);
        }
        send_all_requests(&Url::parse(&theirs).expect("a URL"), cluster, our_id, their_id);
    });
    let follower = follower.into_inner();
    println!("messages seen from etcd: {:?}", follower.seen);
    let peer = node.transport.shared.peer(MemberId(their_id)).expect("added");
    for kind in StreamKind::ALL {
        assert!(peer.outbox(kind).expect("it has streams").is_attached(), "etcd must read our {}", kind.name());
    }
    assert!(follower.voted && node.transport.is_active(MemberId(their_id)));
    lead(&node, &follower);
    send_outdated_snapshot(&node, &follower, &etcd.folder().join("data/member/snap"));

    drop(etcd);
    node.recorder
        .wait("a report that etcd is unreachable", |notes| notes.unreachable.contains(&their_id).then_some(()));
}

/// Sends the requests that a member can answer without any data.
fn send_all_requests(url: &Url, cluster: u64, our_id: u64, their_id: u64) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let members = members_of(&dialer(), url, DEADLINE).await.expect("answered");
        assert_eq!(members.cluster_id, cluster);
        let mut ids: Vec<u64> = members.members.iter().map(|member| member.id.0).collect();
        ids.sort_unstable();
        let mut expected = [our_id, their_id];
        expected.sort_unstable();
        assert_eq!(ids, expected);
        let versions = version_of(&dialer(), url, DEADLINE).await.expect("answered");
        assert!(versions.server.starts_with("3."), "{versions:?}");
        if versions.server.starts_with("3.4.") {
            return;
        }
        let downgrade = downgrade_enabled(&dialer(), url, DEADLINE).await;
        assert_eq!(downgrade, Ok(false));
        assert_eq!(
            renew_lease(&dialer(), std::slice::from_ref(url), LeaseId(99), DEADLINE).await,
            Err(LeaseUnanswered::Refused(LeaseRefusal::NotFound))
        );
        let renewed = renew_leases(&dialer(), std::slice::from_ref(url), &[LeaseId(98), LeaseId(99)], DEADLINE).await;
        assert_eq!(renewed, Err(LeaseUnanswered::Refused(LeaseRefusal::NotFound)));
        let hash = hash_kv(&dialer(), url, cluster, HashKvQuestion::at(0), DEADLINE).await.expect("answered");
        assert_eq!(hash.header.map(|header| header.revision), Some(1));
        assert_eq!(
            hash_kv(&dialer(), url, cluster, HashKvQuestion::at(1000), DEADLINE).await,
            Err(HashUnanswered::FutureRevision)
        );
        assert_eq!(
            hash_kv(&dialer(), url, 1, HashKvQuestion::at(0), DEADLINE).await,
            Err(HashUnanswered::ClusterIdMismatch)
        );
    });
}

/// Takes over leadership from etcd and sends it entries: the first append as a full message, the others as
/// continuations.
fn lead(node: &Node, follower: &Follower) {
    const APPENDS: u64 = 50;
    let term = follower.term + 5;
    let from = follower.id;
    let to = follower.leader;
    let vote = Message {
        r#type: Some(MessageType::MsgVote.into()),
        from: Some(from),
        to: Some(to),
        term: Some(term),
        log_term: Some(follower.last_term),
        index: Some(follower.last),
        // As if the leader had asked us to take over, so that etcd votes although it has a leader.
        context: Some("CampaignTransfer".into()),
        ..Message::default()
    };
    node.transport.send(vec![vote]);
    let voted = node.recorder.wait("etcd's vote", |notes| {
        let vote = notes.messages.iter().find(|m| m.r#type() == MessageType::MsgVoteResp && m.term() == term)?;
        Some(!vote.reject())
    });
    assert!(voted, "our log is as new as etcd's");
    let mut previous = (follower.last_term, follower.last);
    let mut appends = Vec::new();
    for number in 0..APPENDS {
        let index = previous.1 + 1;
        let entries = if number % 10 == 9 { vec![] } else { vec![entry(term, index, b"")] };
        let end = if entries.is_empty() { previous } else { (term, index) };
        appends.push(append(from, to, term, previous, follower.commit, entries));
        previous = end;
    }
    node.transport.send(appends);
    node.recorder.wait("etcd's acknowledgement of all entries", |notes| {
        let found = |m: &Message| {
            assert!(m.r#type() != MessageType::MsgAppResp || m.term() != term || !m.reject(), "{m:?}");
            m.r#type() == MessageType::MsgAppResp && m.index() == previous.1
        };
        notes.messages.iter().any(found).then_some(())
    });
}

/// Sends a snapshot of an old term. etcd's raft ignores it, but only after the database has been saved.
fn send_outdated_snapshot(node: &Node, follower: &Follower, folder: &std::path::Path) {
    let metadata = SnapshotMetadata { conf_state: None, index: Some(0x77), term: Some(1) };
    let message = Message {
        r#type: Some(MessageType::MsgSnap.into()),
        from: Some(follower.id),
        to: Some(follower.leader),
        term: Some(1),
        snapshot: Some(Snapshot { data: None, metadata: Some(metadata) }),
        ..Message::default()
    };
    let database: Vec<u8> = (0..3_000_000u32).map(|number| number.to_le_bytes()[1]).collect();
    let source = SnapshotSource::new(std::io::Cursor::new(database.clone()), database.len() as u64);
    node.transport.send_snapshot(message, source);
    let sent = node.recorder.wait("the result", |notes| notes.snapshots_sent.pop());
    assert_eq!(sent, (follower.leader, true));
    assert!(std::fs::read(folder.join("0000000000000077.snap.db")).expect("etcd saved it") == database);
}

/// A follower that grants every vote and accepts every entry.
struct Follower {
    id: u64,
    leader: u64,
    term: u64,
    last_term: u64,
    last: u64,
    commit: u64,
    voted: bool,
    seen: Vec<&'static str>,
}

impl Follower {
    fn new(id: u64, leader: u64) -> Follower {
        Follower { id, leader, term: 0, last_term: 0, last: 0, commit: 0, voted: false, seen: Vec::new() }
    }

    fn answer(&mut self, message: &Message) -> Option<Message> {
        assert_eq!((message.to(), message.from()), (self.id, self.leader));
        let name = message.r#type().as_str_name();
        if !self.seen.contains(&name) {
            self.seen.push(name);
        }
        let answer = |kind: MessageType| Message {
            r#type: Some(kind.into()),
            from: Some(self.id),
            to: Some(self.leader),
            term: message.term,
            context: message.context.clone(),
            ..Message::default()
        };
        match message.r#type() {
            MessageType::MsgPreVote => Some(answer(MessageType::MsgPreVoteResp)),
            MessageType::MsgVote => {
                let vote = answer(MessageType::MsgVoteResp);
                self.voted = true;
                Some(vote)
            }
            MessageType::MsgHeartbeat => Some(answer(MessageType::MsgHeartbeatResp)),
            MessageType::MsgApp => {
                let mut response = answer(MessageType::MsgAppResp);
                for (index, entry) in (message.index() + 1..).zip(&message.entries) {
                    assert_eq!(entry.index(), index, "entries follow each other");
                }
                let end = message.entries.last().map(|entry| (entry.index(), entry.term()));
                (self.last, self.last_term) = end.unwrap_or((message.index(), message.log_term()));
                self.term = message.term();
                self.commit = self.commit.max(message.commit());
                response.index = Some(self.last);
                Some(response)
            }
            _ => None,
        }
    }
}
