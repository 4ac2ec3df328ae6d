use kvorum_api::MemberId;
use kvorum_api::raftpb::{History, Message, MessageType};
use prost::Message as _;

use super::world::{CLUSTER, Node, RawAnswer, ask, heartbeat};
use kvorum_base::ids::to_hex;

const NOT_FOUND: &str = "404 page not found\n";

fn get(node: &Node, path: &str, headers: &[&str]) -> RawAnswer {
    ask(node.address, "GET", path, headers, b"")
}

fn cluster_header() -> String {
    format!("X-Etcd-Cluster-ID: {}", to_hex(CLUSTER))
}

/// The status and body of an answer, and whether it has the expected cluster id and version.
fn seen(answer: &RawAnswer) -> (u16, &str, bool, bool) {
    let cluster = answer.header("X-Etcd-Cluster-ID") == Some(to_hex(CLUSTER).as_str());
    (answer.status, &answer.body, cluster, answer.header("X-Server-Version") == Some("3.7.5"))
}

#[test]
fn streams_are_refused_with_etcds_texts() {
    let node = Node::start(1);
    node.recorder.change(|notes| notes.removed.push(5));
    node.transport.add_peer(MemberId(2), &["http://127.0.0.1:1".to_owned()]).expect("a URL");
    let cluster = cluster_header();
    let good = [cluster.as_str(), "X-Server-Version: 3.6.4", "X-Min-Cluster-Version: 3.0.0"];
    let app = "/raft/stream/msgapp/2";
    let message = "/raft/stream/message/2";
    let to = "X-Raft-To: 1";

    let wrong_method = ask(node.address, "POST", app, &good, b"");
    assert_eq!(seen(&wrong_method), (405, "Method Not Allowed\n", false, false));
    assert_eq!(wrong_method.header("Allow"), Some("GET"));

    let incompatible: &[&[&str]] = &[
        // Without a version header, 2.0.0 is assumed.
        &[cluster.as_str()],
        &[cluster.as_str(), "X-Server-Version: 2.3.7", "X-Min-Cluster-Version: 2.3.0"],
        &[cluster.as_str(), "X-Server-Version: 3.8.0", "X-Min-Cluster-Version: 3.8.0"],
        &[cluster.as_str(), "X-Server-Version: nonsense", "X-Min-Cluster-Version: 3.0.0"],
    ];
    for headers in incompatible {
        let answer = get(&node, app, headers);
        assert_eq!(seen(&answer), (412, "incompatible version\n", true, true), "{headers:?}");
        assert_eq!(answer.header("X-Content-Type-Options"), Some("nosniff"));
        assert_eq!(answer.header("Content-Type"), Some("text/plain; charset=utf-8"));
    }
    for other in ["X-Etcd-Cluster-ID: 1", "X-Nothing: 1"] {
        let answer = get(&node, app, &[other, good[1], good[2]]);
        assert_eq!(seen(&answer), (412, "cluster ID mismatch\n", true, true));
    }
    let with = |path: &str, more: &[&str]| {
        let headers: Vec<&str> = good.iter().chain(more).copied().collect();
        get(&node, path, &headers)
    };
    assert_eq!(seen(&with("/raft/stream/other/2", &[to])), (404, "invalid path\n", true, true));
    assert_eq!(seen(&with("/raft/stream/msgapp/x/2", &[to])), (404, "invalid path\n", true, true));
    assert_eq!(seen(&with("/raft/stream/msgapp/xyz", &[to])), (404, "invalid from\n", true, true));
    assert_eq!(seen(&with("/raft/stream/message/5", &[to])), (410, "removed member\n", true, true));
    assert_eq!(seen(&with(message, &[])), (412, "to field mismatch\n", true, true));
    assert_eq!(seen(&with(app, &["X-Raft-To: 2"])), (412, "to field mismatch\n", true, true));
    assert_eq!(seen(&with("/raft/stream/message/9", &[to])), (404, "error sender not found\n", true, true));
    assert!(!node.transport.shared.members.read().remotes.contains_key(&MemberId(9)));
    let urls = "X-PeerURLs: http://127.0.0.1:1,http://127.0.0.1:2";
    assert_eq!(seen(&with("/raft/stream/message/9", &[to, urls])), (404, "error sender not found\n", true, true));
    assert!(node.transport.shared.members.read().remotes.contains_key(&MemberId(9)));
    for bad in ["X-PeerURLs: nonsense", "X-PeerURLs: ,"] {
        assert_eq!(seen(&with("/raft/stream/message/a", &[to, bad])).0, 404);
        assert!(!node.transport.shared.members.read().remotes.contains_key(&MemberId(10)));
    }
}

/// etcd before 3.5.14 accepted messages for other members, and messages with a false sender.
#[test]
fn etcd_3_5_14_messages_for_others_are_refused() {
    let node = Node::start(1);
    node.recorder.change(|notes| notes.removed.push(5));
    let cluster = cluster_header();
    let headers = [cluster.as_str(), "X-Server-Version: 3.7.5", "X-Min-Cluster-Version: 3.0.0"];
    for (from, to) in [(2, 7), (2, 0), (1, 2), (5, 1), (u64::MAX, u64::MAX)] {
        let answer = ask(node.address, "POST", "/raft", &headers, &heartbeat(from, to, 1).encode_to_vec());
        // etcd exits when it gets 403, so only a removed member may get that.
        assert_eq!(answer.status, if from == 5 { 403 } else { 412 }, "from {from} to {to}");
    }
    let other_cluster = ["X-Etcd-Cluster-ID: 1", "X-Server-Version: 3.7.5", "X-Min-Cluster-Version: 3.0.0"];
    let answer = ask(node.address, "POST", "/raft", &other_cluster, &heartbeat(2, 1, 1).encode_to_vec());
    assert_eq!(answer.status, 412);
    assert!(node.recorder.wait("the current notes", |notes| Some(notes.messages.is_empty())));
}

#[test]
fn messages_are_refused_with_etcds_texts() {
    let node = Node::start(1);
    node.recorder.change(|notes| notes.removed.push(5));
    let cluster = cluster_header();
    let good = [cluster.as_str(), "X-Server-Version: 3.7.5", "X-Min-Cluster-Version: 3.0.0"];
    let post = |headers: &[&str], body: &[u8]| ask(node.address, "POST", "/raft", headers, body);

    let wrong_method = get(&node, "/raft", &good);
    assert_eq!(seen(&wrong_method), (405, "Method Not Allowed\n", false, false));
    assert_eq!(wrong_method.header("Allow"), Some("POST"));
    assert_eq!(seen(&post(&[cluster.as_str()], b"")), (412, "incompatible version\n", true, false));
    assert_eq!(seen(&post(&good[1..], b"")), (412, "cluster ID mismatch\n", true, false));
    assert_eq!(seen(&post(&good, &[0xff; 9])), (400, "error unmarshalling raft message\n", true, false));
    let removed = post(&good, &heartbeat(5, 1, 1).encode_to_vec());
    let text = r#"{"message":"cannot process message from removed member"}"#;
    assert_eq!(seen(&removed), (403, text, true, false));
    assert_eq!(removed.header("Content-Type"), Some("application/json"));
    let text = r#"{"message":"cannot process message to mismatch member"}"#;
    assert_eq!(seen(&post(&good, &heartbeat(2, 7, 1).encode_to_vec())), (412, text, true, false));
    let mut snapshot = heartbeat(2, 1, 1);
    snapshot.set_type(MessageType::MsgSnap);
    assert_eq!(post(&good, &snapshot.encode_to_vec()).status, 412, "a snapshot must come with its database");
    assert_eq!(seen(&post(&good, &heartbeat(2, 1, 1).encode_to_vec())), (204, "", true, false));
    // The request has etcd's headers.
    let history = Some(History { not_kept: Some(true), unverified: Some(true), ..History::default() });
    let labelled = Message { history, ..heartbeat(2, 1, 1) };
    assert_eq!(node.recorder.wait("the message", |notes| notes.messages.pop()), labelled);
}

#[test]
fn other_paths_and_methods_are_answered_as_by_etcd() {
    let node = Node::start(1);
    for path in ["/", "/x", "/raft/", "/raft/x", "/members/", "/members/x", "/leases/", "/health", "/metrics"] {
        assert_eq!(seen(&get(&node, path, &[])), (404, NOT_FOUND, false, false), "{path}");
    }
    let table = [
        ("POST", "/members", Some("GET"), false),
        ("GET", "/members/promote/1", Some("POST"), false),
        ("POST", "/members/hashkv", Some("GET"), false),
        ("GET", "/leases", None, false),
        ("GET", "/leases/internal", None, false),
        ("POST", "/downgrade/enabled", Some("GET"), false),
        ("POST", "/version", Some("GET"), false),
        ("GET", "/raft/snapshot", Some("POST"), false),
    ];
    for (method, path, allow, cluster) in table {
        let answer = ask(node.address, method, path, &[], b"");
        assert_eq!(seen(&answer), (405, "Method Not Allowed\n", cluster, false), "{method} {path}");
        assert_eq!(answer.header("Allow"), allow, "{method} {path}");
    }
}

#[test]
fn all_ports_share_the_limit_of_connections() {
    use std::io::{Read, Write};
    let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let addresses = listeners.each_ref().map(|listener| listener.local_addr().expect("an address"));
    let _node = Node::start_on_all(CLUSTER, 1, listeners.into(), |config| {
        config.connections_max = 3;
        config.head_time = std::time::Duration::from_secs(3600);
    });
    let open = [0, 1, 0, 1, 0].map(|port| {
        let mut socket = std::net::TcpStream::connect(addresses[port]).expect("connected");
        let answered =
            socket.write_all(b"GET /raft/probing HTTP/1.1\r\n\r\n").and_then(|()| socket.read_exact(&mut [0]));
        answered.is_ok().then_some(socket)
    });
    assert_eq!(open.each_ref().map(Option::is_some), [true, true, true, false, false]);
}
