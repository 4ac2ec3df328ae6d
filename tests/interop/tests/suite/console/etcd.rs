//! On etcd, `kvorumctl console` answers the calls of the `Keys` service as a member of Kvorum does on the same data.

use std::path::Path;

use kvorum_testkit::process::Member;
use kvorum_testkit::tools;
use serde_json::{Value, json};

use super::all_etcd;
use super::tool::{Tool, base64, command};

const KEYS: &[&[u8]] = &[
    b"\0",
    b"/",
    b"//",
    b"//a",
    b"a",
    b"a\0",
    b"a.b",
    b"a/",
    b"a//b",
    b"a/b",
    b"a/b/c",
    b"a0",
    b"a::b::c",
    b"a:::",
    b"b/\xff",
    b"b/\xff/",
    b"b/\xff\xff/c",
    b"\xff",
    b"\xff/a",
    b"\xff\xff",
    b"\xff\xff\xffa",
];

#[test]
fn answers_are_those_of_kvorum() {
    let expected = answers(&tools::kvorum(), &[]);
    let has = |text: &str| expected.iter().any(|(_, answer)| answer.to_string().contains(text));
    assert!(has("is_folder") && has(r#""version":"12""#) && has(r#""count":"60""#) && has(r#""count":"250""#));
    std::thread::scope(|scope| {
        for (etcd, operations) in all_etcd().into_iter().zip(["128", "50"].into_iter().cycle()) {
            let expected = &expected;
            scope.spawn(move || {
                let found = answers(&etcd, &["--max-txn-ops", operations]);
                assert_eq!(found.len(), expected.len());
                found.iter().zip(expected).for_each(|(found, expected)| assert_eq!(found, expected, "{etcd:?}"));
            });
        }
    });
}

/// Fills a new member, and returns requests with their answers.
fn answers(program: &Path, flags: &[&str]) -> Vec<(Value, Value)> {
    let member = Member::start(program, &[flags, &["--unsafe-no-fsync"]].concat()).expect("the member starts");
    let tool = Tool::open(&mut command(member.url()));
    let compacted = fill(&tool);
    let mut answers = Vec::new();
    for prefix in [&b""[..], b"a", b"a/", b"b/", b"\xff", b"many/", b"many/1", b"leased/", b"none"] {
        for (separator, limit) in [(&b""[..], 0), (b"/", 40), (b"::", 5000), (b"\xff", 1000)] {
            let request = json!({ "prefix": base64(prefix), "separator": base64(separator), "limit": limit });
            answers.push((request.clone(), whole_folder(&tool, request)));
        }
    }
    answers.push((json!("one by one"), whole_folder(&tool, json!({ "limit": 1 }))));
    let mut ask = |path: &str, request: Value| answers.push((json!([path, request]), tool.call(path, &request)));
    ask("keys/folder", json!({ "separator": base64([b'-'; 17]) }));
    ask("keys/folder", json!({ "prefix": base64("a/"), "start": base64("b") }));
    ask("keys/leases", json!({}));
    for lease in [1, 2, 99] {
        ask("keys/of-lease", json!({ "lease": lease }));
    }
    for is_compacted in [false, true] {
        if is_compacted {
            tool.must("kv/compaction", &json!({ "revision": compacted, "physical": true }));
        }
        for key in ["lives", "brief", "old", "a", "none"] {
            for (before, limit) in [(0, 0), (0, 3), (0, 1000), (compacted + 1, 0), (i64::MAX, 2), (-1, 0)] {
                if before != compacted + 1 || key == "lives" {
                    ask("keys/revisions", json!({ "key": base64(key), "before": before.to_string(), "limit": limit }));
                }
            }
        }
    }
    answers
}

/// Returns a revision in the middle of the history of `lives`.
fn fill(tool: &Tool) -> i64 {
    let delete = |key: &str| tool.must("kv/deleterange", &json!({ "key": base64(key) }));
    let put_all = |keys: Vec<Vec<u8>>, lease: i64| {
        for keys in keys.chunks(50) {
            let puts = keys.iter().map(|key| json!({ "request_put": { "key": base64(key), "lease": lease } }));
            tool.must("kv/txn", &json!({ "success": puts.collect::<Vec<_>>() }));
        }
    };
    tool.put("old");
    for id in (1..=60).rev() {
        tool.must("lease/grant", &json!({ "ID": id, "TTL": 6000 - id }));
    }
    put_all(KEYS.iter().map(|key| key.to_vec()).collect(), 0);
    put_all((0..1100).map(|number| format!("many/{}/{number}", number % 110).into()).collect(), 0);
    put_all((0..250).map(|number| format!("leased/{number}").into()).collect(), 1);
    tool.put("brief");
    delete("brief");
    let mut middle = 0;
    for versions in [2, 1, 12] {
        delete("lives");
        for version in 1..=versions {
            let reply = tool.must("kv/put", &json!({ "key": base64("lives") }));
            if version == 5 {
                middle = reply["header"]["revision"].as_str().and_then(|text| text.parse().ok()).expect("a number");
            }
        }
    }
    // The search for its earlier life reaches this deletion by samples.
    delete("old");
    (0..750).for_each(|_| tool.put("noise"));
    tool.put("old");
    delete("lives");
    middle
}

/// Where a list is interrupted may differ.
fn whole_folder(tool: &Tool, mut request: Value) -> Value {
    let mut entries = Vec::new();
    let limit = request["limit"].as_u64().map_or(0, |limit| if limit == 0 { 100 } else { limit.min(1000) });
    loop {
        let reply = tool.must("keys/folder", &request);
        let listed = reply["entries"].as_array().cloned().unwrap_or_default();
        assert!(listed.len() as u64 <= limit, "{request}");
        entries.extend(listed);
        if reply["next"].is_null() {
            return entries.into();
        }
        assert_ne!(reply["next"], request["start"]);
        request["start"] = reply["next"].clone();
    }
}
