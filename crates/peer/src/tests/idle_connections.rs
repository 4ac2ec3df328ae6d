//! Tests of idle connections, against a member that is a raw socket.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_api::{LeaseId, MemberId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use super::world::dialer;
use crate::limits::{PEER_IDLE_CONNECTIONS_MAX, PEER_IDLE_TIMEOUT};
use crate::questions::{LeaseUnanswered, Unanswered, members_of, promote, renew_lease, version_of};
use kvorum_base::urls::Url;

const DEADLINE: Duration = Duration::from_secs(120);
const VERSIONS: &str = r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0"}"#;

/// How the member behaves on one connection.
#[derive(Clone, Copy)]
enum Behavior {
    Patient,
    /// Closes the connection after this many responses, without announcing it.
    ClosesAfter(usize),
    /// After this many responses, reads one more request and closes the connection without answering it.
    ClosesUnansweredAfter(usize),
    /// After this many responses, reads one more request and neither answers nor closes the connection.
    StallsAfter(usize),
}

#[derive(Default)]
struct Counts {
    accepted: AtomicUsize,
    requests: AtomicUsize,
    ended: AtomicUsize,
    one_ended: Notify,
}

async fn member(behavior: Behavior) -> (Url, Arc<Counts>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = Url::parse(&format!("http://{}", listener.local_addr().expect("bound"))).expect("a URL");
    let counts = Arc::new(Counts::default());
    let counted = Arc::clone(&counts);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            counted.accepted.fetch_add(1, Ordering::SeqCst);
            let counts = Arc::clone(&counted);
            tokio::spawn(async move {
                serve(stream, behavior, &counts).await;
                counts.ended.fetch_add(1, Ordering::SeqCst);
                counts.one_ended.notify_one();
            });
        }
    });
    (url, counts)
}

/// Serves one connection until it ends.
async fn serve(mut stream: TcpStream, behavior: Behavior, counts: &Counts) {
    let mut received = Vec::new();
    for answered in 0.. {
        if matches!(behavior, Behavior::ClosesAfter(count) if count == answered) {
            return;
        }
        let Some(head) = super::read_head(&mut stream, &mut received).await else { return };
        let rest = received.split_off(head);
        let text = String::from_utf8_lossy(&received).to_lowercase();
        let body = text.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).unwrap_or(0);
        received = rest;
        while received.len() < body {
            stream.read_buf(&mut received).await.expect("a whole request");
        }
        received.drain(..body);
        counts.requests.fetch_add(1, Ordering::SeqCst);
        if matches!(behavior, Behavior::ClosesUnansweredAfter(count) if count == answered) {
            return;
        }
        if matches!(behavior, Behavior::StallsAfter(count) if count == answered) {
            return std::future::pending().await;
        }
        let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{VERSIONS}", VERSIONS.len());
        if stream.write_all(answer.as_bytes()).await.is_err() {
            return;
        }
    }
}

impl Counts {
    fn totals(&self) -> (usize, usize) {
        (self.accepted.load(Ordering::SeqCst), self.requests.load(Ordering::SeqCst))
    }

    async fn ended(&self, count: usize) {
        while self.ended.load(Ordering::SeqCst) < count {
            self.one_ended.notified().await;
        }
    }
}

#[tokio::test]
async fn requests_share_a_connection() {
    let (url, counts) = member(Behavior::Patient).await;
    let dialer = dialer();
    for _ in 0..10 {
        version_of(&dialer, &url, DEADLINE).await.expect("answered");
        version_of(&dialer.clone(), &url, DEADLINE).await.expect("answered");
    }
    // The response is invalid for this request, but it is complete, so the connection is reused.
    assert!(members_of(&dialer, &url, DEADLINE).await.is_err());
    version_of(&dialer, &url, DEADLINE).await.expect("answered");
    assert_eq!(counts.totals(), (1, 22));
}

#[tokio::test]
async fn idle_connections_are_bounded() {
    const AT_ONCE: usize = PEER_IDLE_CONNECTIONS_MAX + 64;
    let (url, counts) = member(Behavior::Patient).await;
    let dialer = dialer();
    let asked = join_all((0..AT_ONCE).map(|_| version_of(&dialer, &url, DEADLINE))).await;
    assert!(asked.iter().all(Result::is_ok));
    assert_eq!(dialer.idle_connections.count(), PEER_IDLE_CONNECTIONS_MAX);
    counts.ended(counts.totals().0 - PEER_IDLE_CONNECTIONS_MAX).await;
}

#[tokio::test]
async fn a_closed_idle_connection_is_replaced() {
    let (url, counts) = member(Behavior::ClosesAfter(1)).await;
    let dialer = dialer();
    for asked in 1..=20 {
        version_of(&dialer, &url, DEADLINE).await.expect("answered");
        if asked % 2 == 0 {
            // Every other time, wait until the connection is closed. Otherwise this may be noticed only during the next
            // request.
            counts.ended(asked).await;
        }
    }
    assert_eq!(counts.totals(), (20, 20));
}

#[tokio::test]
async fn an_unanswered_request_is_sent_once_more_on_a_new_connection() {
    let (url, counts) = member(Behavior::ClosesUnansweredAfter(1)).await;
    let dialer = dialer();
    version_of(&dialer, &url, DEADLINE).await.expect("answered");
    version_of(&dialer, &url, DEADLINE).await.expect("answered by the second connection");
    assert_eq!(counts.totals(), (2, 3));
    let (url, counts) = member(Behavior::ClosesUnansweredAfter(0)).await;
    let unanswered = version_of(&dialer, &url, DEADLINE).await.expect_err("never answered");
    assert!(matches!(unanswered, Unanswered::Unreachable(_)), "{unanswered:?}");
    assert_eq!(counts.totals(), (1, 1));
}

#[tokio::test]
async fn a_request_that_must_not_repeat_gets_a_new_connection() {
    let (url, counts) = member(Behavior::ClosesUnansweredAfter(1)).await;
    let dialer = dialer();
    version_of(&dialer, &url, DEADLINE).await.expect("answered");
    promote(&dialer, &url, MemberId(3), None, DEADLINE).await.expect("answered");
    assert_eq!(counts.totals(), (2, 2));
    let (url, counts) = member(Behavior::ClosesUnansweredAfter(0)).await;
    promote(&dialer, &url, MemberId(3), None, DEADLINE).await.expect_err("not answered");
    assert_eq!(counts.totals(), (1, 1));
}

#[tokio::test]
async fn an_idle_connection_is_closed_after_a_timeout() {
    let (url, counts) = member(Behavior::Patient).await;
    let dialer = dialer();
    version_of(&dialer, &url, DEADLINE).await.expect("answered");
    assert_eq!(dialer.idle_connections.count(), 1);
    tokio::time::pause();
    tokio::time::advance(PEER_IDLE_TIMEOUT + Duration::from_secs(1)).await;
    counts.ended(1).await;
    assert_eq!(dialer.idle_connections.count(), 0);
}

#[tokio::test]
async fn after_an_unanswered_request_no_other_idle_connection_is_tried() {
    let (url, _) = member(Behavior::Patient).await;
    let dialer = dialer();
    join_all((0..3).map(|_| version_of(&dialer, &url, DEADLINE))).await;
    assert_eq!(dialer.idle_connections.count(), 3);
    // The member runs on this thread, so it cannot answer before the request is given up.
    assert!(futures_util::FutureExt::now_or_never(version_of(&dialer, &url, DEADLINE)).is_none());
    assert_eq!(dialer.idle_connections.count(), 0);
}

#[tokio::test]
async fn a_renewal_does_not_wait_for_a_stalled_idle_connection() {
    let (url, counts) = member(Behavior::StallsAfter(1)).await;
    let dialer = dialer();
    join_all((0..3).map(|_| version_of(&dialer, &url, DEADLINE))).await;
    let renewed = renew_lease(&dialer, &[url], LeaseId(7), DEADLINE / 4).await;
    // This member answers every request with its versions.
    assert!(matches!(renewed, Err(LeaseUnanswered::Unanswered(Unanswered::Unclear(_)))), "{renewed:?}");
    assert_eq!((counts.totals(), dialer.idle_connections.count()), ((4, 5), 1));
}
