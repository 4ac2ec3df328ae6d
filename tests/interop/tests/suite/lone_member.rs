//! A member that has no peers accepts nothing from its peer port that changes its data or ends it.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use kvorum_api::etcdserverpb as pb;
use kvorum_api::raftpb::{self, MessageType};
use kvorum_testkit::client::put;
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::{LONG, run};
use kvorum_testkit::{ports, tools};
use prost::Message as _;

const STRANGER: u64 = 0x1234;

/// Sends a request as the member `from` of this cluster would, and returns the status.
fn request(member: &Member, cluster_id: u64, from: u64, line: &str, body: &[u8]) -> u16 {
    let head = format!(
        "{line} HTTP/1.1\r\nHost: peer\r\nX-Etcd-Cluster-ID: {cluster_id:x}\r\nX-Server-From: {from:x}\r\n\
         X-Server-Version: 3.7.0\r\nX-Min-Cluster-Version: 3.0.0\r\nX-PeerURLs: {}\r\nContent-Length: {}\r\n\r\n",
        ports::free_url(),
        body.len()
    );
    let mut socket = TcpStream::connect(member.peer_url().trim_start_matches("http://")).expect("it listens");
    socket.set_read_timeout(Some(LONG)).expect("a timeout");
    socket.write_all(&[head.as_bytes(), body].concat()).expect("it reads");

    let mut start = [0; "HTTP/1.1 200".len()];
    socket.read_exact(&mut start).expect("it answers");
    String::from_utf8_lossy(&start["HTTP/1.1 ".len()..]).parse().expect("a status")
}

#[test]
fn a_member_without_peers_rejects_raft_messages_and_lease_requests() {
    run(async {
        let mut member = Member::start(&tools::server_under_test(), &[]).expect("it starts");
        member.client().put("key", "old").await;
        let lease = member.client().grant(600).await;
        let before = member.client().status().await;
        let pb::ResponseHeader { cluster_id, member_id, .. } = before.header.expect("a header");

        let write = pb::InternalRaftRequest {
            header: Some(pb::RequestHeader::default()),
            put: Some(put("key", "new")),
            ..pb::InternalRaftRequest::default()
        };
        let entries = vec![raftpb::Entry { data: Some(write.encode_to_vec().into()), ..raftpb::Entry::default() }];
        for from in [member_id, STRANGER] {
            let message = |kind: MessageType| raftpb::Message {
                r#type: Some(kind.into()),
                from: Some(from),
                to: Some(member_id),
                term: (kind != MessageType::MsgProp).then_some(before.raft_term + 1),
                ..raftpb::Message::default()
            };
            let proposal = raftpb::Message { entries: entries.clone(), ..message(MessageType::MsgProp) };
            let others = [MessageType::MsgHeartbeat, MessageType::MsgApp, MessageType::MsgVote].map(message);
            for message in others.into_iter().chain([proposal]) {
                assert_eq!(request(&member, cluster_id, from, "POST /raft", &message.encode_to_vec()), 412);
            }

            let metadata = Some(raftpb::SnapshotMetadata { index: Some(1_000), ..Default::default() });
            let snapshot = Some(raftpb::Snapshot { metadata, ..Default::default() });
            let snapshot = raftpb::Message { snapshot, ..message(MessageType::MsgSnap) }.encode_to_vec();
            let body = [&(snapshot.len() as u64).to_be_bytes()[..], &snapshot].concat();
            assert_eq!(request(&member, cluster_id, from, "POST /raft/snapshot", &body), 412);

            let renewal = pb::LeaseKeepAliveRequest { id: lease }.encode_to_vec();
            assert_eq!(request(&member, cluster_id, from, "POST /leases", &renewal), 400);
            assert_eq!(request(&member, cluster_id, from, &format!("GET /raft/stream/message/{from:x}"), &[]), 404);
        }

        assert_eq!(member.client().status().await.raft_term, before.raft_term);
        assert!(!member.log().contains("added new remote peer"), "{}", member.log());
        member.stop();
        member.restart().expect("it starts again");
        assert_eq!(member.client().get("key").await.as_deref(), Some("old"));
    });
}
