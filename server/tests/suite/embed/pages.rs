//! Plain HTTP on the client port.

use std::io::{BufRead as _, read_to_string};

use flate2::read::GzDecoder;

use super::raw::http1;
use super::*;
use kvorum_testkit::wait::until;

#[test]
fn pages_return_etcds_responses() {
    run(async {
        let member = start();
        let client = member.client();
        for (target, body) in [
            ("/health", "{\"health\":\"true\",\"reason\":\"\"}"),
            ("/health?serializable=true", "{\"health\":\"true\",\"reason\":\"\"}"),
            ("/livez", "ok\n"),
            ("/readyz", "ok\n"),
            ("/livez?verbose", "[+]serializable_read ok\nok\n"),
            ("/readyz/linearizable_read", "ok\n"),
            ("/version", "{\"etcdserver\":\"3.7.5\",\"etcdcluster\":\"3.7.0\",\"storage\":\"3.7.0\"}"),
        ] {
            let (code, head, found) = http1(&client.address, "GET", target).await;
            assert_eq!((code, found.as_str()), (200, body), "{target}");
            assert!(!head.contains("access-control-allow-origin"), "{head}");
        }
        for (method, target, code) in [
            ("POST", "/health", 405),
            ("PUT", "/version", 405),
            ("GET", "/nothing", 404),
            ("GET", "/", 404),
            ("OPTIONS", "/health", 200),
            ("HEAD", "/metrics", 200),
        ] {
            assert_eq!(http1(&client.address, method, target).await.0, code, "{method} {target}");
        }
    });
}

/// The value of a metric; `name` includes the labels.
fn value(page: &str, name: &str) -> f64 {
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("{name} is missing")).parse().expect("a number")
}

#[test]
fn metrics_count_requests_and_events() {
    run(async {
        let member = start();
        let client = member.client();
        let puts = "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Put\",\
                    grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}";
        let (_, head, before) = http1(&client.address, "GET", "/metrics").await;
        assert!(head.contains("content-type: text/plain; version=0.0.4"), "{head}");
        assert_eq!(value(&before, puts), 0.0);
        for number in 0..5 {
            client.put(&format!("key-{number}"), "1").await;
        }
        let mut watch = client.watch(watch_all()).await;
        client.put("seen", "1").await;
        watch.events().await;
        let (_, _, after) = http1(&client.address, "GET", "/metrics").await;
        assert_eq!(value(&after, puts), 6.0);
        for (name, expected) in [
            ("etcd_server_has_leader", 1.0),
            ("etcd_server_is_leader", 1.0),
            ("etcd_server_leader_changes_seen_total", 1.0),
            ("etcd_server_is_learner", 0.0),
            ("etcd_server_proposals_pending", 0.0),
            ("etcd_debugging_mvcc_keys_total", 6.0),
            ("etcd_debugging_mvcc_current_revision", 7.0),
            ("etcd_debugging_mvcc_watcher_total", 1.0),
            ("etcd_debugging_mvcc_watch_stream_total", 1.0),
        ] {
            assert_eq!(value(&after, name), expected, "{name}");
        }
        let fsyncs = "etcd_disk_wal_fsync_duration_seconds_count";
        assert!(value(&after, fsyncs) > value(&before, fsyncs));
        assert!(value(&after, "etcd_mvcc_db_total_size_in_bytes") > 0.0);
    });
}

/// A large response is sent in slices, and the metric must count all of them.
#[test]
fn sent_bytes_include_every_slice_of_a_large_range() {
    run(async {
        let member = start();
        let client = member.client();
        let large = "v".repeat(2_000);
        for number in 0..250 {
            client.put(&format!("key-{number}"), &large).await;
        }
        let sent = "etcd_network_client_grpc_sent_bytes_total";
        let (_, _, before) = http1(&client.address, "GET", "/metrics").await;
        client.kv().range(whole_range()).await.expect("a range");
        let (_, _, after) = http1(&client.address, "GET", "/metrics").await;
        assert!(value(&after, sent) - value(&before, sent) > 500_000.0);
    });
}

#[test]
fn the_console_is_served_unless_it_is_disabled() {
    run(async {
        let member = start();
        for target in ["/console", "/console/main.js"] {
            let (code, head, _) = http1(&member.client().address, "GET", target).await;
            assert!(code == 200 && head.contains("content-security-policy: default-src 'none'"), "{target}: {head}");
        }
        let without_console = start_with(|config| config.requests.console = false);
        let without_gateway = start_with(|config| config.requests.enable_grpc_gateway = false);
        for member in [without_console, without_gateway] {
            assert_eq!(http1(&member.client().address, "GET", "/console").await.0, 404);
        }
    });
}

#[test]
fn profiles_are_served_if_they_are_enabled() {
    run(async {
        let member = start();
        assert_eq!(http1(&member.client().address, "GET", "/debug/pprof/").await.0, 404);
        let member = start_with(|config| config.requests.enable_pprof = true);
        let address = member.client().address.clone();
        for (target, expected, text) in [
            ("/debug/pprof/", 200, "CPU time"),
            ("/debug/pprof/cmdline", 200, ""),
            ("/debug/pprof/goroutine?debug=1", 200, "connections-0"),
            ("/debug/pprof/symbol", 200, "num_symbols: 1\n"),
            ("/debug/pprof/heap", 501, "does not record which code allocates memory"),
            ("/debug/pprof/other", 404, "Unknown profile"),
            ("/debug/pprofile", 404, "404 page not found"),
            ("/debug/pprof/profile?seconds=121", 400, "at most 120 seconds"),
        ] {
            let (code, _, body) = http1(&address, "GET", target).await;
            assert!(code == expected && body.contains(text), "{target}: {code} {body}");
        }
        // A second CPU profile is refused, but no other page: profilers request several at once.
        let waiting = raw::begin_http1(&address, "GET", "/debug/pprof/profile?seconds=120", &[], "").await;
        let is_recording = async |awaited: bool| {
            let (code, _, threads) = http1(&address, "GET", "/debug/pprof/goroutine?debug=1").await;
            assert_eq!(code, 200, "{threads}");
            (threads.contains(" profiler\n") == awaited).then_some(()).ok_or(threads)
        };
        until("the profile has begun", async || is_recording(true).await).await;
        assert_eq!(http1(&address, "GET", "/debug/pprof/symbol").await.0, 200);
        let (code, _, body) = http1(&address, "GET", "/debug/pprof/profile?seconds=1").await;
        assert!(code == 500 && body.contains("already in use"), "{code} {body}");
        drop(waiting);
        until("the profile has ended", async || is_recording(false).await).await;
        assert_eq!(kvorum_testkit::http::begin(&address, "GET", "/debug/pprof/profile?seconds=1", "").0, 200);
    });
}

/// A large value is sent as a piece of its own.
#[test]
fn an_event_counts_as_one_message_whatever_its_size() {
    run(async {
        let member = start();
        let client = member.client();
        let mut watch = client.watch(watch_all()).await;
        client.put("large", vec![0; 100_000]).await;
        watch.events().await;
        let (_, _, page) = super::raw::http1(&client.address, "GET", "/metrics").await;
        let series = r#"grpc_server_msg_sent_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch""#;
        let line = page.lines().find(|line| line.starts_with(series)).expect("a series");
        assert!(line.ends_with(" 2"), "the creation and the event: {line}");
    });
}

#[test]
fn metrics_are_compressed_on_request() {
    run(async {
        let member = start();
        let address = member.client().address;
        for (accepted, is_compressed) in
            [("gzip", true), ("zstd, GZIP;q=0.5", true), ("gzip;q=0", false), ("br", false)]
        {
            let headers = ["Host: localhost", &format!("Accept-Encoding: {accepted}")];
            let (code, mut response) =
                kvorum_testkit::http::send(&address, "GET /metrics", &headers, "").expect("a page");
            let head: Vec<String> =
                (&mut response).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            assert_eq!(code, 200);
            assert_eq!(
                head.iter().any(|line| line.eq_ignore_ascii_case("content-encoding: gzip")),
                is_compressed,
                "{accepted}"
            );
            let page = if is_compressed { read_to_string(GzDecoder::new(response)) } else { read_to_string(response) };
            assert!(page.expect("the page is whole").contains("\netcd_server_has_leader 1\n"), "{accepted}");
        }
    });
}
