//! Metrics beside etcd's: the same operations must change them by the same amounts.

use std::collections::BTreeMap;

use kvorum_testkit::http::{get, post};
use kvorum_testkit::process::{Member, start_together};
use kvorum_testkit::tools;

/// Series that differ between the two for a reason, by the start of their names.
const OTHERS: &[&str] = &[
    // Times, sizes and the state of the process.
    "process_",
    "go_",
    "promhttp_",
    "os_",
    "kvorum_memory_",
    "kvorum_reserve_",
    "etcd_mvcc_db_total_size",
    "etcd_mvcc_db_open_read_transactions",
    "etcd_disk_wal_",
    "kvorum_db_file_size_bytes",
    "etcd_disk_backend_",
    "etcd_debugging_disk_backend_",
    "etcd_debugging_mvcc_db_compaction_last",
    "etcd_network_client_grpc_",
    // The version appears when the first leader has decided it, which may be after the first look.
    "etcd_cluster_version",
    // Members log different internal entries.
    "etcd_server_proposals_",
    "etcd_server_apply_duration_seconds_count{op=\"Cluster",
    "etcd_server_request_duration_seconds_count{success=\"true\",type=\"Cluster",
    // etcd takes and counts a compaction in batches.
    "etcd_debugging_mvcc_db_compaction_pause",
    "etcd_debugging_mvcc_index_compaction",
    // Explained in docs/differences.md.
    "etcd_debugging_server_watch_send_loop_",
    "etcd_debugging_snap_",
    "etcd_debugging_store_",
];

/// Requests through the JSON gateway.
const REQUESTS: &[(&str, &str)] = &[
    ("lease/grant", r#"{"TTL":"600","ID":"7"}"#),
    ("lease/grant", r#"{"TTL":"60","ID":"8"}"#),
    ("kv/put", r#"{"key":"YQ==","value":"Yg=="}"#),
    ("kv/put", r#"{"key":"YQ==","value":"Yg==","prev_kv":true}"#),
    ("kv/put", r#"{"key":"Yg==","value":"Yg==","lease":"7"}"#),
    ("kv/put", r#"{"key":"Yw==","lease":"9"}"#),
    ("kv/put", "{}"),
    ("kv/range", r#"{"key":"YQ=="}"#),
    ("kv/range", r#"{"key":"AA==","range_end":"AA==","serializable":true}"#),
    ("kv/range", r#"{"key":"YQ==","revision":"1000"}"#),
    ("kv/range", "{}"),
    (
        "kv/txn",
        r#"{"compare":[{"key":"YQ==","result":"GREATER","target":"CREATE","create_revision":"0"}],
        "success":[{"request_put":{"key":"dA==","value":"MQ=="}},{"request_range":{"key":"YQ=="}}]}"#,
    ),
    ("kv/txn", r#"{"success":[{"request_put":{"key":"dA==","value":"MQ=="}}]}"#),
    ("kv/txn", r#"{"compare":[{"key":"YQ=="}],"success":[{"request_range":{"key":"YQ=="}}]}"#),
    ("kv/deleterange", r#"{"key":"dA==","prev_kv":true}"#),
    ("kv/deleterange", r#"{"key":"dA=="}"#),
    ("lease/revoke", r#"{"ID":"7"}"#),
    ("lease/revoke", r#"{"ID":"7"}"#),
    ("lease/keepalive", r#"{"ID":"8"}"#),
    ("kv/compaction", r#"{"revision":"5","physical":true}"#),
    ("kv/compaction", r#"{"revision":"5"}"#),
    ("maintenance/hash", "{}"),
    ("maintenance/hashkv", "{}"),
    ("maintenance/status", "{}"),
    ("cluster/member/list", "{}"),
];

/// All series with their values. Of a histogram only the number of observations is kept.
fn series(member: &Member) -> BTreeMap<String, f64> {
    let page = get(member.url(), "/metrics").1;
    let samples = page.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    let samples = samples.filter(|(series, _)| !series.contains("_bucket{") && !series.contains("_sum"));
    samples.map(|(series, value)| (series.to_owned(), value.parse().expect("a number"))).collect()
}

/// By how much the requests change each series.
fn changes(program: &std::path::Path) -> BTreeMap<String, f64> {
    let member = Member::start(program, &["--metrics=extensive"]).expect("the member starts");
    let before = series(&member);
    for (route, body) in REQUESTS {
        post(member.url(), &format!("/v3/{route}"), body);
    }
    let mut changes = series(&member);
    for (series, value) in &mut changes {
        *value -= before.get(series).copied().unwrap_or(0.0);
    }
    changes.retain(|series, change| *change != 0.0 && !OTHERS.iter().any(|other| series.starts_with(other)));
    changes
}

#[test]
fn the_same_operations_change_the_same_metrics() {
    let server = tools::server_under_test();
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let expected = changes(&etcd);
    let found = changes(&server);
    let names: std::collections::BTreeSet<&String> = expected.keys().chain(found.keys()).collect();
    let differences: Vec<String> = names
        .into_iter()
        .filter(|name| expected.get(*name) != found.get(*name))
        .map(|name| format!("{name}: etcd {:?}, here {:?}", expected.get(name), found.get(name)))
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(expected["etcd_mvcc_put_total"] > 3.0, "{expected:?}");
}

/// What the alerts and dashboards of etcd's mixin ask for, and the members.
const DASHBOARD_SERIES: &[&str] = &[
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_known_peers",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_bucket",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
];

#[test]
fn dashboards_of_etcd_find_every_series() {
    let server = tools::server_under_test();
    let [mut first, mut second] = [(); 2].map(|()| Member::prepare(&server, &["--metrics=extensive"]));
    first.name = "first".to_owned();
    second.name = "second".to_owned();
    start_together(&mut [&mut first, &mut second]).expect("the members start");
    post(first.url(), "/v3/kv/put", r#"{"key":"YQ=="}"#);
    let page = get(first.url(), "/metrics").1;
    let missing: Vec<_> = DASHBOARD_SERIES
        .iter()
        .filter(|name| !page.lines().any(|line| line.split(['{', ' ']).next() == Some(name)))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}
