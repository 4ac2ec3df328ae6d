//! A member, or a proxy at its URL, that answers with redirects (3.5.11: "redirects of peer URLs"). The transport must
//! not follow them: the target may be a host that no configuration names, and it would see certificates, tokens and the
//! log. etcd 3.7.1 follows none either.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_api::etcdserverpb::LeaseTimeToLiveRequest;
use kvorum_api::{LeaseId, MemberId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::snapshots::snapshot;
use super::world::{CLUSTER, Node, dialer, heartbeat};
use crate::HashKvQuestion;
use crate::questions::{
    HashUnanswered, LeaseUnanswered, Unanswered, downgrade_enabled, hash_kv, lease_times, members_of, promote,
    renew_lease, version_of,
};
use crate::{LeaseRefusal, SnapshotSource};
use kvorum_base::urls::Url;
use kvorum_cluster::reconfiguration::Promotion;

const DEADLINE: Duration = Duration::from_secs(120);
const REDIRECTS: [u16; 5] = [301, 302, 303, 307, 308];

/// The target of the redirects, which must get no connection.
struct RedirectTarget(TcpListener);

impl RedirectTarget {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        Self(listener)
    }

    fn assert_unvisited(&self) {
        let error = self.0.accept().expect_err("a redirect was followed");
        assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
    }
}

/// Starts a member that answers every request with a redirect to `target`, followed by `answer`. Returns its URL,
/// and the request lines that it received.
async fn redirecting(
    status: u16,
    target: &RedirectTarget,
    answer: &'static str,
) -> (Url, Arc<watch::Sender<Vec<String>>>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = Url::parse(&format!("http://{}", listener.local_addr().expect("bound"))).expect("a URL");
    let to = target.0.local_addr().expect("bound");
    let answer = format!("HTTP/1.1 {status} Moved\r\nLocation: http://{to}/members\r\n{answer}");
    let requests = Arc::new(watch::Sender::new(Vec::new()));
    let received_requests = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, answer.clone(), Arc::clone(&received_requests)));
        }
    });
    (url, requests)
}

async fn serve(mut stream: TcpStream, answer: String, requests: Arc<watch::Sender<Vec<String>>>) {
    let mut received = Vec::new();
    loop {
        let Some(head) = super::read_head(&mut stream, &mut received).await else { return };
        let text = String::from_utf8_lossy(&received[..head]).to_lowercase();
        let body = text.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).unwrap_or(0);
        while received.len() < head + body {
            match stream.read_buf(&mut received).await {
                Ok(1..) => {}
                Ok(0) | Err(_) => return,
            }
        }
        received.drain(..head + body);
        requests.send_modify(|lines| lines.push(text.lines().next().unwrap_or_default().to_owned()));
        if stream.write_all(answer.as_bytes()).await.is_err() {
            return;
        }
    }
}

#[tokio::test]
async fn etcd_3_5_11_questions_follow_no_redirect() {
    let target = RedirectTarget::new();
    for status in REDIRECTS {
        let (url, requests) = redirecting(status, &target, "Content-Length: 0\r\n\r\n").await;
        let dialer = dialer();
        let urls = [url.clone()];
        let unclear =
            |answer: Result<(), Unanswered>| assert!(matches!(answer, Err(Unanswered::Unclear(_))), "{answer:?}");
        unclear(members_of(&dialer, &url, DEADLINE).await.map(drop));
        unclear(version_of(&dialer, &url, DEADLINE).await.map(drop));
        unclear(downgrade_enabled(&dialer, &url, DEADLINE).await.map(drop));
        let other = || LeaseUnanswered::Refused(LeaseRefusal::Other("lease: unknown error()".to_owned()));
        assert_eq!(renew_lease(&dialer, &urls, LeaseId(7), DEADLINE).await, Err(other()));
        let request = LeaseTimeToLiveRequest { id: 7, keys: true };
        assert_eq!(lease_times(&dialer, &urls, request, DEADLINE).await, Err(other()));
        let hash = hash_kv(&dialer, &url, CLUSTER, HashKvQuestion::at(5), DEADLINE).await;
        assert!(matches!(hash, Err(HashUnanswered::Unanswered(Unanswered::Unclear(_)))), "{hash:?}");
        let promotion = promote(&dialer, &url, MemberId(3), Some("a token"), DEADLINE).await;
        assert!(matches!(promotion, Ok(Promotion::Unknown(_))), "{promotion:?}");
        assert_eq!(
            *requests.borrow(),
            [
                "get /members http/1.1",
                "get /version http/1.1",
                "get /downgrade/enabled http/1.1",
                "post /leases http/1.1",
                "post /leases/internal http/1.1",
                "get /members/hashkv http/1.1",
                "post /members/promote/3 http/1.1",
            ]
        );
    }
    target.assert_unvisited();
}

/// A redirect with an endless body takes until the deadline, but no longer.
#[tokio::test]
async fn an_endless_redirect_ends_at_the_deadline() {
    let target = RedirectTarget::new();
    let (url, _) = redirecting(307, &target, "\r\nno length, no end").await;
    let dialer = dialer();
    let asked = tokio::time::timeout(DEADLINE, members_of(&dialer, &url, Duration::from_millis(50)));
    // Either the timeout of the whole request or that of the next piece may fire first.
    let unanswered = asked.await.expect("the request ends in time").expect_err("the body never ends");
    assert!(matches!(unanswered, Unanswered::Timeout | Unanswered::Rejected(_)), "{unanswered:?}");
    target.assert_unvisited();
}

/// Covers streams, posted messages, databases and probes.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn etcd_3_5_11_the_log_follows_no_redirect() {
    let target = RedirectTarget::new();
    let members = join_all(REDIRECTS.map(|status| redirecting(status, &target, "Content-Length: 0\r\n\r\n"))).await;
    let node = Node::start(1);
    for (id, (url, _)) in (2..).zip(&members) {
        node.transport.add_peer(MemberId(id), &[url.to_string()]).expect("a URL");
        // No stream is open, so the message is posted.
        node.transport.send(vec![heartbeat(1, id, 1)]);
        node.recorder
            .wait("a report that the member is unreachable", |notes| notes.unreachable.contains(&id).then_some(()));
        node.transport.send_snapshot(snapshot(1, id, 1), SnapshotSource::new(&b"a database"[..], 10));
        assert_eq!(node.recorder.wait("the result", |notes| notes.snapshots_sent.pop()), (id, false));
    }
    let paths = ["/raft/stream/msgapp/1 ", "/raft/stream/message/1 ", "/raft ", "/raft/snapshot ", "/raft/probing "];
    for (_, requests) in &members {
        let asked = |lines: &Vec<String>| paths.iter().all(|path| lines.iter().any(|line| line.contains(path)));
        let mut lines = requests.subscribe();
        let all_requests = tokio::time::timeout(DEADLINE, lines.wait_for(asked)).await.expect("all requests arrived");
        drop(all_requests.expect("the sender lives"));
    }
    assert!(!node.recorder.wait("the current notes", |notes| Some(notes.removed_by_peer.is_some())));
    for id in 2..7 {
        assert!(!node.transport.is_active(MemberId(id)));
    }
    target.assert_unvisited();
}
