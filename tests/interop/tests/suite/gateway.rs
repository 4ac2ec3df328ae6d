//! The JSON gateway beside etcd's: the same requests to every route, valid and invalid, must get the same status and
//! the same JSON.

use std::io::BufRead;

use kvorum_gateway::routes;
use kvorum_testkit::http::{begin, read_body};
use kvorum_testkit::process::Member;
use kvorum_testkit::tools;
use serde_json::Value;

/// Values that differ between two servers with the same data.
const OWN: &[&str] = &[
    "cluster_id",
    "member_id",
    "raft_term",
    "raftTerm",
    "raftIndex",
    "raftAppliedIndex",
    "dbSize",
    "dbSizeInUse",
    "hash",
    "leader",
    "token",
    "blob",
    "remaining_bytes",
    "peerURLs",
    "clientURLs",
];

/// Requests in this order, each with the number of lines to read from the response if it is a stream.
const REQUESTS: &[(&str, &str, usize)] = &[
    ("kv/put", r#"{"key":"YQ==","value":"PGI+Jg=="}"#, 0),
    ("kv/put", r#"{"key":"YQ==","value":"Yw==","prev_kv":true}"#, 0),
    ("kv/put", r#"{"key":"YQ==","prevKv":true,"ignore_value":true}"#, 0),
    ("kv/put", r#"{"key":"YQ==","lease":5}"#, 0),
    ("kv/put", r#"{"value":"Yw=="}"#, 0),
    ("kv/put", "", 0),
    ("kv/put", "null", 0),
    ("kv/put", "5", 0),
    ("kv/put", "[]", 0),
    ("kv/put", r#"{"key":"YQ==""#, 0),
    ("kv/put", r#"{"key":"YQ==" "#, 0),
    ("kv/put", r#"{"key":"YQ==",}"#, 0),
    ("kv/put", r#"{"key":"Y"}"#, 0),
    ("kv/put", r#"{"key":"YQ"}"#, 0),
    ("kv/put", r#"{"key":"_-8="}"#, 0),
    ("kv/put", r#"{"key":5}"#, 0),
    ("kv/put", r#"{"key":null}"#, 0),
    ("kv/put", r#"{"key":"YQ==","key":"Yg=="}"#, 0),
    ("kv/put", r#"{"key":"YQ==","lease":"9223372036854775808"}"#, 0),
    ("kv/put", r#"{"key":"YQ==","lease":1e400}"#, 0),
    ("kv/put", r#"{"key":"YQ==","lease":0.5}"#, 0),
    ("kv/put", r#"{"key":"YQ==","lease":"0"}"#, 0),
    ("kv/put", r#"{"key":"YQ==","prev_kv":"true"}"#, 0),
    ("kv/put", r#"{"key":"YQ==","unknown":{"a":[1,2.5,"x",null]}}"#, 0),
    ("kv/put", r#"{"key":"Yg=="} {"key":"Yw=="}"#, 0),
    ("kv/put", r#"{"key":"Yg=="} nonsense"#, 0),
    ("kv/range", r#"{"key":"AA==","range_end":"AA=="}"#, 0),
    ("kv/range", r#"{"key":"AA==","rangeEnd":"AA==","sort_order":"DESCEND","sort_target":1,"limit":"1"}"#, 0),
    ("kv/range", r#"{"key":"AA==","range_end":"AA==","count_only":true}"#, 0),
    ("kv/range", r#"{"key":"YQ==","sort_order":"SIDEWAYS"}"#, 0),
    ("kv/range", r#"{"key":"YQ==","revision":"1000"}"#, 0),
    ("kv/range", "{}", 0),
    (
        "kv/txn",
        r#"{"compare":[{"key":"YQ==","result":"GREATER","target":"CREATE","create_revision":"0"}],
        "success":[{"request_put":{"key":"dA==","value":"MQ=="}},{"requestRange":{"key":"YQ=="}}],
        "failure":[{"request_delete_range":{"key":"dA=="}}]}"#,
        0,
    ),
    (
        "kv/txn",
        r#"{"success":[{"request_txn":{"success":[{"request_delete_range":{"key":"dA==","prev_kv":true}}]}}]}"#,
        0,
    ),
    ("kv/txn", r#"{"success":[{"request_put":{"key":"dA=="},"request_range":{"key":"dA=="}}]}"#, 0),
    ("kv/txn", r#"{"success":[{"request_put":{"key":"dA=="}},{"request_put":{"key":"dA=="}}]}"#, 0),
    ("kv/txn", "{}", 0),
    ("kv/deleterange", r#"{"key":"Yg==","prev_kv":true}"#, 0),
    ("kv/deleterange", "{}", 0),
    ("kv/compaction", r#"{"revision":"3"}"#, 0),
    ("kv/compaction", r#"{"revision":"3"}"#, 0),
    ("kv/compaction", r#"{"revision":"3000"}"#, 0),
    ("watch", r#"{"create_request":{"key":"YQ==","start_revision":"4"}}"#, 2),
    ("watch", r#"{"create_request":{"key":"YQ==","start_revision":"1"}}"#, 2),
    (
        "watch",
        r#"{"create_request":{"key":"YQ=="}}{"create_request":{"key":"Yg==","watch_id":"7"}}{"cancel_request":{"watch_id":"7"}}"#,
        3,
    ),
    ("watch", r#"{"create_request":{"key":"Yg==","range_end":"YQ=="}}"#, 1),
    ("watch", r#"{"create_request":{"key":"YQ=="}} nonsense"#, 1),
    ("lease/grant", r#"{"TTL":"600","ID":"7"}"#, 0),
    ("lease/grant", r#"{"TTL":"600","ID":"7"}"#, 0),
    ("lease/grant", r#"{"TTL":"600","ID":"8"}"#, 0),
    ("lease/grant", r#"{"TTL":"600","ID":"9"}"#, 0),
    ("lease/grant", r#"{"TTL":"99999999999"}"#, 0),
    ("lease/keepalive", r#"{"ID":"7"}{"ID":"700"}"#, 2),
    ("lease/timetolive", r#"{"ID":"700"}"#, 0),
    ("kv/lease/timetolive", r#"{"ID":"700","keys":true}"#, 0),
    ("lease/leases", "{}", 0),
    ("kv/lease/leases", "{}", 0),
    ("lease/revoke", r#"{"ID":"8"}"#, 0),
    ("kv/lease/revoke", r#"{"ID":"8"}"#, 0),
    ("cluster/member/list", r#"{"linearizable":true}"#, 0),
    ("cluster/member/add", r#"{"peerURLs":["nonsense"]}"#, 0),
    ("cluster/member/add", r#"{"peerURLs":"http://a:1"}"#, 0),
    ("cluster/member/remove", r#"{"ID":"5"}"#, 0),
    ("cluster/member/update", r#"{"ID":"5","peerURLs":["http://127.0.0.1:1"]}"#, 0),
    ("cluster/member/promote", r#"{"ID":"5"}"#, 0),
    ("maintenance/alarm", r#"{"action":"ACTIVATE","memberID":"5","alarm":"CORRUPT"}"#, 0),
    ("maintenance/alarm", r#"{"action":"DEACTIVATE","memberID":"5","alarm":"CORRUPT"}"#, 0),
    ("maintenance/alarm", "{}", 0),
    ("maintenance/status", "{}", 0),
    ("maintenance/defragment", "{}", 0),
    ("maintenance/hash", "{}", 0),
    ("maintenance/hashkv", r#"{"revision":"5"}"#, 0),
    ("maintenance/hashkv", r#"{"revision":"5000"}"#, 0),
    ("maintenance/snapshot", "{}", 1),
    ("maintenance/transfer-leadership", r#"{"targetID":"5"}"#, 0),
    ("maintenance/downgrade", r#"{"action":"VALIDATE","version":"3.6"}"#, 0),
    ("maintenance/downgrade", r#"{"action":"VALIDATE","version":"x"}"#, 0),
    ("maintenance/downgrade", r#"{"action":"CANCEL"}"#, 0),
    ("lock/lock", r#"{"name":"bQ==","lease":"7"}"#, 0),
    ("lock/lock", r#"{"name":"bQ==","lease":"7"}"#, 0),
    ("lock/lock", r#"{"name":"bQ==","lease":"8"}"#, 0),
    ("lock/unlock", r#"{"key":"bS83"}"#, 0),
    ("lock/unlock", r#"{"key":"bS83"}"#, 0),
    ("lock/unlock", "{}", 0),
    ("election/leader", r#"{"name":"ZQ=="}"#, 0),
    ("election/campaign", r#"{"name":"ZQ==","lease":"7","value":"YQ=="}"#, 0),
    ("election/campaign", r#"{"name":"ZQ==","lease":"7","value":"Yg=="}"#, 0),
    ("election/campaign", r#"{"name":"ZQ==","lease":"8","value":"Yg=="}"#, 0),
    ("election/observe", r#"{"name":"ZQ=="}"#, 1),
    ("election/proclaim", r#"{"value":"Yg=="}"#, 0),
    ("election/proclaim", r#"{"leader":{"name":"ZQ==","key":"ZS83","rev":"2","lease":"7"},"value":"Yg=="}"#, 0),
    ("election/resign", r#"{"leader":{"name":"ZQ==","key":"ZS83","rev":"2","lease":"7"}}"#, 0),
    ("election/resign", "{}", 0),
    ("election/leader", r#"{"name":"ZQ=="}"#, 0),
    ("auth/status", "{}", 0),
    ("auth/disable", "{}", 0),
    ("auth/enable", "{}", 0),
    ("auth/authenticate", r#"{"name":"root","password":"secret"}"#, 0),
    ("auth/user/add", r#"{"name":"root","password":"secret"}"#, 0),
    ("auth/user/add", r#"{"name":"root","password":"secret"}"#, 0),
    ("auth/user/add", r#"{"name":"\ud800","options":{"no_password":true}}"#, 0),
    ("auth/user/add", r#"{"name":"\u00e4\t<","options":{"no_password":true}}"#, 0),
    ("auth/user/changepw", r#"{"name":"root","password":"secret2"}"#, 0),
    ("auth/user/list", "{}", 0),
    ("auth/role/add", r#"{"name":"root"}"#, 0),
    ("auth/role/add", r#"{"name":"reader"}"#, 0),
    ("auth/role/grant", r#"{"name":"reader","perm":{"permType":"WRITE","key":"YQ==","range_end":"Yg=="}}"#, 0),
    ("auth/role/grant", r#"{"name":"reader","perm":{"permType":"OWN","key":"YQ=="}}"#, 0),
    ("auth/role/get", r#"{"role":"reader"}"#, 0),
    ("auth/role/revoke", r#"{"role":"reader","key":"YQ==","range_end":"Yg=="}"#, 0),
    ("auth/role/list", "{}", 0),
    ("auth/role/delete", r#"{"role":"reader"}"#, 0),
    ("auth/user/grant", r#"{"user":"root","role":"root"}"#, 0),
    ("auth/user/grant", r#"{"user":"root","role":"nobody"}"#, 0),
    ("auth/user/get", r#"{"name":"root"}"#, 0),
    ("auth/enable", "{}", 0),
    ("kv/range", r#"{"key":"YQ=="}"#, 0),
    ("lock/lock", r#"{"name":"bQ==","lease":"7"}"#, 0),
    ("lease/keepalive", r#"{"ID":"7"}"#, 1),
    ("maintenance/snapshot", "{}", 1),
    ("watch", r#"{"create_request":{"key":"YQ=="}}"#, 1),
    ("auth/status", "{}", 0),
    ("auth/user/revoke", r#"{"name":"root","role":"root"}"#, 0),
    ("auth/user/delete", r#"{"name":"root"}"#, 0),
    ("nothing", "{}", 0),
    ("kv", "{}", 0),
    ("kv/range/", "{}", 0),
];

/// Sends a request and returns status code and JSON values, without what belongs to the server alone.
fn post(member: &Member, path: &str, body: &str, lines: usize) -> (u16, Vec<Value>) {
    let (code, mut response) = begin(member.url(), "POST", path, body);
    let json = match lines {
        0 => read_body(&mut response),
        // Streams do not end by themselves.
        _ => response.lines().take(lines).map(|line| line.expect("a line") + "\n").collect(),
    };
    let values = serde_json::Deserializer::from_str(&json).into_iter().map(|value| {
        let mut value = value.unwrap_or_else(|error| panic!("{path} {body}: {error}: {json}"));
        remove_own(&mut value);
        value
    });
    (code, values.collect())
}

fn remove_own(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, value| !OWN.contains(&name.as_str()) || value.is_object());
            // The ID of a member; those of leases are short.
            fields.retain(|name, value| name != "ID" || value.as_str().is_none_or(|id| id.len() < 10));
            fields.values_mut().for_each(remove_own);
        }
        Value::Array(values) => {
            values.iter_mut().for_each(remove_own);
            // Go lists leases in random order.
            values.sort_by_key(|value| value["ID"].as_str().map(str::to_owned));
        }
        // Go's protobuf library varies the spaces in its errors, so that nobody compares them.
        Value::String(text) => *text = text.replace('\u{a0}', " "),
        _ => {}
    }
}

#[test]
fn every_route_answers_like_etcds() {
    let server = tools::server_under_test();
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let start = |program| Member::start(program, &[]).expect("the member starts");
    let etcd = start(&etcd);
    let member = start(&server);
    let mut differences = Vec::new();
    for (route, body, lines) in REQUESTS {
        let path = format!("{}{route}", routes::PREFIX);
        let expected = post(&etcd, &path, body, *lines);
        let found = post(&member, &path, body, *lines);
        if expected != found {
            differences.push(format!("{path} {body}\n  etcd: {expected:?}\n  here: {found:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    let is_tested = |path: &String| REQUESTS.iter().any(|(route, _, _)| path.ends_with(&format!("/v3/{route}")));
    let is_etcds = |path: &String| routes::find(path).is_some_and(|method| !method.starts_with("/kvorumpb."));
    assert_eq!(routes::paths().find(|path| is_etcds(path) && !is_tested(path)), None, "a route without a request here");
}
