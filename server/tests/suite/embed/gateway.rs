//! The JSON gateway, and the Lock and Election services, which most of their users call through it. That all routes
//! answer like etcd's is tested in `interop`.

use futures_util::{SinkExt, StreamExt};
use kvorum_api::framing::frame_of;
use kvorum_api::v3lockpb::{LockRequest, UnlockRequest};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Message, Role};

use super::raw::{Http2, begin_http1, exchange, http1_with};
use super::*;

/// The example of RFC 6455.
const WEB_SOCKET_KEY: &str = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";

/// Status code and JSON of the response.
async fn post(member: &Member, path: &str, body: &str) -> (u16, serde_json::Value) {
    post_with(member, path, &[], body).await
}

async fn post_with(member: &Member, path: &str, headers: &[&str], body: &str) -> (u16, serde_json::Value) {
    let (code, head, json) = http1_with(&member.client().address, "POST", path, headers, body).await;
    assert!(head.contains("content-type: application/json"), "{head}");
    (code, serde_json::from_str(&json).unwrap_or_else(|error| panic!("{error}: {json}")))
}

/// A call whose response is read line by line.
async fn stream(member: &Member, path: &str, body: &str) -> BufReader<TcpStream> {
    BufReader::new(begin_http1(&member.client().address, "POST", path, &["Connection: close"], body).await)
}

/// The next JSON line of a response; skips its headers and the lengths of chunks.
async fn next_json(response: &mut BufReader<TcpStream>) -> serde_json::Value {
    let mut line = String::new();
    while !line.starts_with('{') {
        line.clear();
        assert_ne!(response.read_line(&mut line).await.expect("a response"), 0, "the response ended");
    }
    serde_json::from_str(&line).expect("a line is JSON")
}

/// Grants leases with these ids.
async fn grant(member: &Member, ids: &[i64]) {
    for id in ids {
        assert_eq!(post(member, "/v3/lease/grant", &format!(r#"{{"ID":"{id}","TTL":"600"}}"#)).await.0, 200);
    }
}

fn running_watches(member: &Member) -> i64 {
    member.core().publisher.statistics().watchers
}

#[test]
fn calls_and_their_errors() {
    run(async {
        let member = start();
        assert_eq!(post(&member, "/v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#).await.0, 200);
        let (code, range) = post(&member, "/v3beta/kv/range", r#"{"key":"YQ=="}"#).await;
        assert_eq!((code, &range["kvs"][0]["value"]), (200, &"Yg==".into()));
        assert_eq!(range["header"]["revision"], "2", "64-bit numbers are strings");
        for (path, body, code, error) in [
            ("/v3/kv/range", "", 400, "etcdserver: key is not provided"),
            ("/v3/kv/range", "{", 400, "unexpected EOF"),
            ("/v3/nothing", "{}", 404, "Not Found"),
            ("/v3/lock/lock", r#"{"name":"YQ==","lease":"5"}"#, 500, "etcdserver: requested lease not found"),
        ] {
            let (found, json) = post(&member, path, body).await;
            assert_eq!((found, &json["message"]), (code, &error.into()), "{path} {body}");
        }
    });
}

/// A range of many slices is converted while it is sent.
#[test]
fn a_long_reply_is_complete() {
    run(async {
        let member = start();
        let value = "v".repeat(10_000);
        for number in 0..50 {
            member.client().put(&format!("key-{number}"), &value).await;
        }
        let (code, range) = post(&member, "/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#).await;
        assert_eq!((code, &range["count"], range["kvs"].as_array().map(Vec::len)), (200, &"50".into(), Some(50)));
    });
}

#[test]
fn a_watch_ends_with_its_client() {
    run(async {
        let member = start();
        let mut watch = stream(&member, "/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#).await;
        assert_eq!(next_json(&mut watch).await["result"]["created"], true);
        member.client().put("a", "<b>").await;
        assert_eq!(next_json(&mut watch).await["result"]["events"][0]["kv"]["value"], "PGI+");
        assert_eq!(running_watches(&member), 1);
        drop(watch);
        until_value("no watch runs", || running_watches(&member), |count| *count == 0).await;
    });
}

#[test]
fn all_calls_share_the_limit_of_streams() {
    run(async {
        let member = start_with(|config| config.requests.max_concurrent_streams = 1);
        let mut watch = stream(&member, "/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#).await;
        next_json(&mut watch).await;
        let range = r#"{"key":"YQ=="}"#;
        let (code, error) = post_with(&member, "/v3/kv/range", &["Grpc-Timeout: 50m"], range).await;
        assert_eq!((code, &error["message"]), (504, &"context deadline exceeded".into()));
        drop(watch);
        assert_eq!(post(&member, "/v3/kv/range", range).await.0, 200);
    });
}

/// etcd 3.7.1 answers with the same codes.
#[test]
fn timeouts_are_read_as_by_the_gateway_of_etcd() {
    run(async {
        let member = start_with(|_| {});
        for (timeout, code) in [("0S", 200), ("", 200), ("60000000000n", 200), ("-1S", 504), ("S", 400), ("1x", 400)] {
            let header = format!("Grpc-Timeout: {timeout}");
            assert_eq!(post_with(&member, "/v3/kv/range", &[&header], r#"{"key":"YQ=="}"#).await.0, code, "{timeout}");
        }
    });
}

#[test]
fn the_gateway_can_be_disabled() {
    run(async {
        let member = start_with(|config| config.requests.enable_grpc_gateway = false);
        let (code, _, body) = http1_with(&member.client().address, "POST", "/v3/kv/range", &[], "{}").await;
        assert_eq!((code, body.as_str()), (404, "404 page not found\n"));
    });
}

#[test]
fn a_token_identifies_the_caller() {
    run(async {
        let member = start();
        for (path, body) in [
            ("user/add", r#"{"name":"root","password":"secret"}"#),
            ("role/add", r#"{"name":"root"}"#),
            ("user/grant", r#"{"user":"root","role":"root"}"#),
            ("enable", "{}"),
        ] {
            assert_eq!(post(&member, &format!("/v3/auth/{path}"), body).await.0, 200, "{path}");
        }
        let (_, login) = post(&member, "/v3/auth/authenticate", r#"{"name":"root","password":"secret"}"#).await;
        let token = login["token"].as_str().expect("a token");
        for (authorization, name, code) in [
            (token.to_owned(), "YQ==", 200),
            (format!("Bearer {token}"), "Yg==", 200),
            ("wrong".to_owned(), "Yw==", 401),
        ] {
            let header = format!("Authorization: {authorization}");
            let (found, _) = post_with(&member, "/v3/kv/put", &[&header], r#"{"key":"YQ=="}"#).await;
            assert_eq!(found, code, "{header}");
            // The parts of a call are made with the same identity.
            let (found, _) = post_with(&member, "/v3/lock/lock", &[&header], &format!(r#"{{"name":"{name}"}}"#)).await;
            assert_eq!(found == 200, code == 200, "{header}");
        }
        assert_eq!(post(&member, "/v3/kv/range", r#"{"key":"YQ=="}"#).await.0, 400);
        assert_eq!(
            post(&member, "/v3/lock/lock", r#"{"name":"bQ=="}"#).await.1["message"],
            "etcdserver: user name is empty"
        );
    });
}

#[test]
fn a_lock_has_one_owner() {
    run(async {
        let member = start();
        grant(&member, &[1, 2, 3]).await;
        let lock = |lease| format!(r#"{{"name":"bQ==","lease":"{lease}"}}"#);
        let (code, first) = post(&member, "/v3/lock/lock", &lock(1)).await;
        assert_eq!((code, &first["key"]), (200, &"bS8x".into()));

        // One caller leaves while it waits, and its key with it. The other gets its turn.
        let leaving = stream(&member, "/v3/lock/lock", &lock(2)).await;
        let mut waiting = stream(&member, "/v3/lock/lock", &lock(3)).await;
        let revision = || member.core().reader.revision();
        until_value("the revision is 4", revision, |seen| *seen == 4).await;
        drop(leaving);
        until_value("the revision is 5", revision, |seen| *seen == 5).await;
        let (code, _) = post(&member, "/v3/lock/unlock", r#"{"key":"bS8x"}"#).await;
        assert_eq!(code, 200);
        assert_eq!(next_json(&mut waiting).await["key"], "bS8z");
    });
}

/// A member on which lease 1 holds the lock `m`, and lease 2 exists.
async fn start_locked() -> Member {
    let member = start();
    grant(&member, &[1, 2]).await;
    post(&member, "/v3/lock/lock", r#"{"name":"bQ==","lease":"1"}"#).await;
    member
}

const SECOND_LOCK: &str = r#"{"name":"bQ==","lease":"2"}"#;

#[test]
fn a_caller_that_has_just_left_does_not_get_the_lock() {
    run(async {
        let member = start_locked().await;
        let leaving = stream(&member, "/v3/lock/lock", SECOND_LOCK).await;
        until_value("two watches run", || running_watches(&member), |count| *count == 2).await;
        drop(leaving);
        post(&member, "/v3/lock/unlock", r#"{"key":"bS8x"}"#).await;
        until_value("the lease has no keys", || member.core().reader.lease_keys(LeaseId(2)), Vec::is_empty).await;
    });
}

#[test]
fn a_repeated_call_that_gives_up_deletes_the_key_of_the_first() {
    run(async {
        let member = start_locked().await;
        member.client().try_put(leased("m/2", 2)).await.expect("the key of a call to a member that was killed");
        let leaving = stream(&member, "/v3/lock/lock", SECOND_LOCK).await;
        until_value("two watches run", || running_watches(&member), |count| *count == 2).await;
        drop(leaving);
        until_value("the lease has no keys", || member.core().reader.lease_keys(LeaseId(2)), Vec::is_empty).await;
    });
}

#[test]
fn a_member_that_stops_deletes_the_keys_of_waiting_callers() {
    run(async {
        let mut member = start_locked().await;
        let _waiting = stream(&member, "/v3/lock/lock", SECOND_LOCK).await;
        until_value("two watches run", || running_watches(&member), |count| *count == 2).await;
        member.stop();
        member.restart();
        assert_eq!([1, 2].map(|lease| member.core().reader.lease_keys(LeaseId(lease)).len()), [1, 0]);
    });
}

#[test]
fn a_caller_whose_key_is_deleted_with_the_owners_does_not_get_the_lock() {
    run(async {
        loop {
            let member = start_locked().await;
            let connection = Http2::connect(&member.client().address).await;
            let lock = frame_of(&LockRequest { name: "m".into(), lease: 2 });
            // A task answers each of the three, so their entries usually follow each other in one batch.
            let delete = |key: &'static str| {
                connection.call("/v3lockpb.Lock/Unlock", frame_of(&UnlockRequest { key: key.into() }), |_| {})
            };
            let (locked, ..) = tokio::join!(
                biased;
                connection.call("/v3lockpb.Lock/Lock", lock, |_| {}),
                delete("m/2"),
                delete("m/1"),
            );
            let has_lock = locked.expect("an answer").status().0 == 0;
            // Concurrent calls may overtake each other: the key remains if its deletion came first.
            assert_eq!(has_lock, member.client().get("m/2").await.is_some());
            if !has_lock {
                break;
            }
        }
    });
}

/// Go's server would wait until the owner has left, although the lock can no longer be had.
#[test]
fn a_caller_whose_lease_ends_stops_waiting() {
    run(async {
        let member = start_locked().await;
        let mut waiting = stream(&member, "/v3/lock/lock", SECOND_LOCK).await;
        until_value("two watches run", || running_watches(&member), |count| *count == 2).await;
        assert_eq!(post(&member, "/v3/lease/revoke", r#"{"ID":"2"}"#).await.0, 200);
        assert_eq!(next_json(&mut waiting).await["message"], "mutex: session is expired");
    });
}

#[test]
fn an_election_is_observed() {
    run(async {
        let member = start();
        grant(&member, &[1]).await;
        let mut values = stream(&member, "/v3/election/observe", r#"{"name":"ZQ=="}"#).await;
        let campaign = r#"{"name":"ZQ==","lease":"1","value":"YQ=="}"#;
        let (code, won) = post(&member, "/v3/election/campaign", campaign).await;
        assert_eq!((code, &won["leader"]["key"]), (200, &"ZS8x".into()));
        assert_eq!(next_json(&mut values).await["result"]["kv"]["value"], "YQ==");
        let leader = &won["leader"];
        let proclaim = format!(r#"{{"leader":{leader},"value":"Yg=="}}"#);
        assert_eq!(post(&member, "/v3/election/proclaim", &proclaim).await.0, 200);
        assert_eq!(next_json(&mut values).await["result"]["kv"]["value"], "Yg==");
        assert_eq!(post(&member, "/v3/election/resign", &format!(r#"{{"leader":{leader}}}"#)).await.0, 200);
        let (_, error) = post(&member, "/v3/election/leader", r#"{"name":"ZQ=="}"#).await;
        assert_eq!(error["message"], "election: no leader");
        let (_, error) = post(&member, "/v3/election/proclaim", &proclaim).await;
        assert_eq!(error["message"], "election: not leader");
    });
}

#[test]
fn a_web_socket_carries_a_watch() {
    run(async {
        let member = start();
        let address = member.client().address;
        let headers = [
            "Connection: keep-alive, Upgrade",
            "Upgrade: websocket",
            "Sec-WebSocket-Version: 13",
            WEB_SOCKET_KEY,
            "Sec-WebSocket-Protocol: Bearer, token",
        ];
        let mut response = BufReader::new(begin_http1(&address, "GET", "/v3/watch", &headers, "").await);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            response.read_line(&mut head).await.expect("a response");
        }
        assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
        assert!(head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{head}");
        assert!(head.contains("Bearer\r\n"), "{head}");
        assert!(response.buffer().is_empty());

        let mut socket = WebSocketStream::from_raw_socket(response.into_inner(), Role::Client, None).await;
        for key in ["YQ==", "Yg=="] {
            let create = format!(r#"{{"create_request":{{"key":"{key}"}}}}"#);
            socket.send(Message::text(create)).await.expect("the member reads");
            let created = socket.next().await.expect("a message").expect("a message").into_text().expect("text");
            assert!(created.contains(r#""created":true"#) && !created.contains('\n'), "{created}");
        }
        assert_eq!(running_watches(&member), 2);
        socket.close(None).await.expect("the member is there");
        until_value("no watch runs", || running_watches(&member), |count| *count == 0).await;
        let (code, _, _) = http1_with(&address, "GET", "/v3/watch", &["Connection: Upgrade", headers[1]], "").await;
        assert_eq!(code, 400, "a key is missing");
    });
}

/// A port for metrics serves nothing else, whatever the request looks like.
#[test]
fn a_metrics_port_has_no_web_sockets() {
    run(async {
        let member = start_with(|config| config.listen.listen_metrics_urls = vec![url("http://127.0.0.1:0")]);
        let address = member.metrics_urls()[0].trim_start_matches("http://").to_owned();
        let headers = ["Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", WEB_SOCKET_KEY];
        assert_eq!(http1_with(&address, "GET", "/v3/watch", &headers, "").await.0, 404);
    });
}

/// A client that sends pings and reads no answers once made the member buffer them all.
#[test]
fn unread_answers_to_pings_are_limited() {
    run(async {
        let member = start();
        let headers = ["Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", WEB_SOCKET_KEY];
        let mut socket = begin_http1(&member.client().address, "GET", "/v3/watch", &headers, "").await;
        // A masked ping of 125 bytes.
        let pings = [&[0x89, 0xfd, 0, 0, 0, 0][..], &[0; 125]].concat().repeat(8_000);
        let mut sent = 0;
        while tokio::time::timeout(Duration::from_millis(500), socket.write_all(&pings)).await.is_ok() {
            sent += pings.len();
            assert!(sent < 100_000_000, "the member reads on");
        }
    });
}

/// Half of a request once counted as an empty one, which `defragment` and others accept.
#[test]
fn a_request_that_was_cut_off_is_not_executed() {
    run(async {
        let member = start();
        for body in ["", r#"{"TTL":"100","ID":"7"}"#] {
            let request = format!("POST /v3/lease/grant HTTP/1.1\r\nHost: member\r\nContent-Length: 100\r\n\r\n{body}");
            let response = exchange(&member.client().address, request.as_bytes()).await;
            let response = String::from_utf8(response).expect("text");
            assert!(response.is_empty() || response.contains("unexpected EOF"), "{response}");
        }
        assert_eq!(post(&member, "/v3/lease/leases", "{}").await.1["leases"], serde_json::Value::Null);
    });
}

#[test]
fn the_console_gets_only_the_first_leases_and_keys() {
    run(async {
        let member = start();
        let client = member.client();
        grant(&member, &(1..=51).collect::<Vec<_>>()).await;
        let puts = (0..201).map(|number| client.try_put(leased(&format!("key{number}"), 1)));
        futures_util::future::try_join_all(puts).await.expect("writes");
        let (_, leases) = post(&member, "/v3/keys/leases", "{}").await;
        assert_eq!((leases["leases"].as_array().map(Vec::len), &leases["count"]), (Some(50), &"51".into()));
        let (_, keys) = post(&member, "/v3/keys/of-lease", r#"{"lease":"1"}"#).await;
        assert_eq!((keys["keys"].as_array().map(Vec::len), &keys["count"]), (Some(200), &"201".into()));
    });
}
