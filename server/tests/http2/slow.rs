//! Slow and idle connections: the member closes them, and they delay no other client.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use kvorum_config::{Config, ConnectionLimits};
use kvorum_embedded::Member;
use kvorum_server::start::Running;

use crate::frames::Client;
use crate::{expect_status, first_request, request};

/// How long the member waits for a connection to send its preface or request head.
const HEAD_TIMEOUT: Duration = Duration::from_millis(300);

/// Longer than that, but shorter than the default limits.
const WAIT_MAX: Duration = Duration::from_secs(8);

fn with_short_head_timeouts(config: &mut Config) {
    config.requests.connection_limits = ConnectionLimits {
        preface_time: HEAD_TIMEOUT,
        page_head_time: HEAD_TIMEOUT,
        peer_head_time: HEAD_TIMEOUT,
        ..ConnectionLimits::default()
    };
}

fn connect(url: &str) -> TcpStream {
    let stream = TcpStream::connect(url.trim_start_matches("http://")).expect("the member listens");
    stream.set_read_timeout(Some(WAIT_MAX)).expect("a read timeout can be set");
    stream
}

/// Reads until the member closes the connection, and returns the bytes and whether it was closed in time.
fn read_until_closed(stream: &mut TcpStream) -> (Vec<u8>, bool) {
    let mut bytes = Vec::new();
    let closed = match stream.read_to_end(&mut bytes) {
        Ok(_) => true,
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
    };
    (bytes, closed)
}

fn expect_served(member: &Running) {
    let mut client = Client::connect(member);
    request(&mut client, 1, &first_request("localhost"));
    expect_status(&mut client, 1, "beside slow connections");
}

fn expect_version(stream: &mut TcpStream) {
    stream.write_all(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n").expect("the member reads");
    let mut answer = Vec::new();
    while !answer.ends_with(b"}") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("an answer");
        answer.extend(byte);
    }
}

/// This attack is also known as slowloris.
#[test]
fn cve_2007_6750_slow_clients_are_let_go() {
    let member = Member::start_with(with_short_head_timeouts);
    let client = member.client_url();
    let peer = member.peer_url();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let slow: Vec<(&str, &[u8])> = vec![
        (&client, b""),
        (&client, b"P"),
        (&client, b"PRI * HTTP/2"),
        (&client, preface),
        (&client, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0"),
        (&client, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\0"),
        (&client, b"G"),
        (&client, b"GET /health HTTP/1.1\r\nHost: a\r\nX: "),
        (&peer, b""),
        (&peer, b"GET /version HTTP/1.1\r\nHost: a\r\nX: "),
        (&peer, b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n"),
        (&peer, preface),
    ];
    let begun = Instant::now();
    let mut connections: Vec<(TcpStream, &[u8])> = Vec::new();
    for (url, start) in &slow {
        let mut stream = connect(url);
        stream.write_all(start).expect("the member reads");
        connections.push((stream, start));
    }
    expect_served(&member);
    let mut idle = connect(&client);
    expect_version(&mut idle);
    // Sending a byte from time to time does not extend the limit.
    let mut slow_sender = connect(&client);
    slow_sender.write_all(b"GET /health HTTP/1.1\r\nX: ").expect("the member reads");
    let is_disconnected = std::thread::spawn(move || {
        slow_sender.set_read_timeout(Some(Duration::from_millis(50))).expect("a read timeout can be set");
        while begun.elapsed() < WAIT_MAX {
            match slow_sender.read(&mut [0; 100]) {
                Err(error) if matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut) => {
                    if slow_sender.write_all(b"a").is_err() {
                        return true;
                    }
                }
                Ok(0) | Err(_) => return true,
                Ok(_) => {}
            }
        }
        false
    });
    for (stream, start) in &mut connections {
        let (_, closed) = read_until_closed(stream);
        assert!(closed, "{:?} is still connected", String::from_utf8_lossy(start));
    }
    assert!(is_disconnected.join().expect("the thread does not panic"), "the slow sender is still connected");
    // As in etcd, an idle connection stays open: its client may be sending the next request.
    expect_version(&mut idle);
    expect_served(&member);
}

/// The requests of a watch continue after its response has begun.
#[test]
fn the_time_for_headers_does_not_apply_to_a_body() {
    let member = Member::start_with(with_short_head_timeouts);
    let mut watch = connect(&member.client_url());
    let mut lines = BufReader::new(watch.try_clone().expect("a second handle")).lines();
    watch
        .write_all(b"POST /v3/watch HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
        .expect("the member reads");
    for _ in 0..3 {
        watch.write_all(b"15\r\n{\"create_request\":{}}\r\n").expect("the member reads");
        assert!(lines.by_ref().any(|line| line.expect("a response").contains("created")));
        assert!(read_until_closed(&mut connect(&member.client_url())).1, "the time for headers passes");
    }
}

/// The log's files and connections of other members need file descriptors too, so client connections are limited;
/// further ones wait.
#[test]
fn connections_beyond_the_limit_wait() {
    let connection_limits = ConnectionLimits { client_connections: Some(5), ..ConnectionLimits::default() };
    let member = Member::start_with(|config| config.requests.connection_limits = connection_limits);
    let mut early = Client::connect(&member);
    request(&mut early, 1, &first_request("localhost"));
    expect_status(&mut early, 1, "the first");
    let mut idle: Vec<Client> = (0..4).map(|_| Client::connect(&member)).collect();
    for client in &mut idle {
        request(client, 1, &first_request("localhost"));
        expect_status(client, 1, "one of five");
    }
    let mut late = Client::connect(&member);
    request(&mut late, 1, &first_request("localhost"));
    late.stream.set_read_timeout(Some(Duration::from_millis(300))).expect("a read timeout can be set");
    assert!(late.stream.peek(&mut [0]).is_err(), "a connection beyond the limit is not accepted");
    request(&mut early, 3, &first_request("localhost"));
    expect_status(&mut early, 3, "an accepted connection is served");
    idle.pop();
    late.stream.set_read_timeout(Some(WAIT_MAX)).expect("a read timeout can be set");
    expect_status(&mut late, 1, "a waiting connection is accepted when another closes");
}

/// A thousand idle connections do not delay active clients, and are closed in the end.
#[test]
fn probes_pass_the_clients_that_wait_for_a_connection() {
    let probes = format!("http://{}", kvorum_testkit::ports::free_address());
    let member = Member::start_with(|config| {
        config.requests.connection_limits.client_connections = Some(4);
        config.listen.listen_metrics_urls = vec![kvorum_embedded::url(&probes)];
    });
    let _clients: Vec<Client> = (0..12).map(|_| Client::connect(&member)).collect();
    for _ in 0..20 {
        assert_eq!(kvorum_testkit::http::get(&probes, "/livez").0, 200);
    }
}

#[test]
fn a_thousand_idle_connections() {
    let member = Member::start_with(with_short_head_timeouts);
    // Both ends of each connection use a file descriptor of this process.
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX);
    let count = usize::try_from(limit / 4).unwrap_or(usize::MAX).min(1_000);
    let url = member.client_url();
    let mut idle: Vec<TcpStream> = (0..count).map(|_| connect(&url)).collect();
    expect_served(&member);
    for stream in &mut idle {
        assert!(read_until_closed(stream).1, "an idle connection is still open");
    }
    expect_served(&member);
}
