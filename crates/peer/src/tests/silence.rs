//! Which failures of a question count as silence, and which show a running process.

use std::time::Duration;

use kvorum_cluster::verdict::Answer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::world::dialer;
use crate::questions::ask_for_evidence;

/// A TLS record with the fatal alert `certificate_expired`.
const ALERT: &[u8] = &[0x15, 3, 3, 0, 2, 2, 45];

/// The answer at a port that reads the first bytes of each connection, sends `reply`, and closes the connection.
async fn answer_to(scheme: &str, reply: &[u8]) -> Answer {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("{scheme}://{}", listener.local_addr().expect("bound"));
    let serve = async {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        assert!(stream.read(&mut [0; 8192]).await.expect("it is open") > 0);
        stream.write_all(reply).await.expect("it is open");
    };

    let dialer = dialer();
    let (mut answers, ()) = tokio::join!(ask_for_evidence(&dialer, [url.as_str()], Duration::from_secs(120)), serve);
    answers.remove(&url).expect("each URL has an answer")
}

fn status(code: u16) -> Vec<u8> {
    format!("HTTP/1.1 {code} Failed\r\nContent-Length: 0\r\n\r\n").into_bytes()
}

#[tokio::test]
async fn a_proxy_without_a_backend_is_silent() {
    for scheme in ["http", "https"] {
        assert_eq!(answer_to(scheme, b"").await, Answer::Silent, "{scheme}");
    }
    for code in 502..=504 {
        assert_eq!(answer_to("http", &status(code)).await, Answer::Silent, "{code}");
    }
}

#[tokio::test]
async fn every_other_reply_shows_a_running_process() {
    let truncated = b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n[".to_vec();
    let mut replies = vec![("https", ALERT.to_vec()), ("https", status(400)), ("http", ALERT.to_vec())];
    replies.extend([200, 400, 403, 412, 500].map(|code| ("http", status(code))));
    replies.push(("http", truncated));

    for (scheme, reply) in replies {
        let answer = answer_to(scheme, &reply).await;
        assert!(
            matches!(answer, Answer::Rejected(_)),
            "{answer:?} for {scheme} {:?}",
            reply.escape_ascii().to_string()
        );
    }
}
