//! Distributed tracing (`--enable-distributed-tracing`).

use http::HeaderValue;
use kvorum_base::ids::bytes_to_hex;
use kvorum_config::TracesConfig;
use kvorum_testkit::traces::{Collector, Span, attribute};
use kvorum_testkit::wait::{LONG, in_time};
use prost::Message;

use super::raw::{Answer, Http2, frame};
use super::*;

const PUT: &str = "etcdserverpb.KV/Put";
const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CLIENT_SPAN: &str = "00f067aa0ba902b7";

fn start_traced(address: &str, sampling_rate_per_million: i64) -> Member {
    start_with(|config| config.traces = Some(traces_to(address, sampling_rate_per_million)))
}

fn traces_to(address: &str, sampling_rate_per_million: i64) -> TracesConfig {
    TracesConfig {
        address: address.to_owned(),
        instance_id: "instance 1".to_owned(),
        sampling_rate_per_million,
        gathering_time: Duration::from_millis(1),
        ..TracesConfig::default()
    }
}

/// Puts a key with these headers.
async fn put_with(member: &Member, key: &str, headers: &[(&'static str, &str)]) -> Answer {
    let connection = Http2::connect(&member.client().address).await;
    let body = frame(&put(key, "secret").encode_to_vec());
    let add_headers = |request: &mut http::Request<()>| {
        for (name, value) in headers {
            request.headers_mut().append(*name, HeaderValue::from_bytes(value.as_bytes()).expect("a valid header"));
        }
    };
    connection.call(&format!("/{PUT}"), body, add_headers).await.expect("an answer")
}

fn hex(id: &[u8]) -> String {
    bytes_to_hex(id)
}

#[test]
fn the_client_decides_and_its_span_is_the_parent() {
    run(async {
        let mut collector = Collector::start().await;
        let member = start_traced(collector.address(), 0);
        // Neither a client without trace nor one whose trace is not sampled causes spans.
        put_with(&member, "untraced", &[]).await;
        put_with(&member, "not sampled", &[("traceparent", &format!("00-{TRACE}-{CLIENT_SPAN}-00"))]).await;
        let parent = format!("00-{TRACE}-{CLIENT_SPAN}-01");
        put_with(&member, "traced", &[("traceparent", &parent), ("tracestate", "vendor=1")]).await;
        let trace = collector.next().await;
        let of_member = |key| attribute(&trace.resource.attributes, key);
        assert_eq!(of_member("service.name").as_deref(), Some("etcd"));
        assert_eq!(of_member("service.instance.id").as_deref(), Some("instance 1"));
        assert_eq!(of_member("etcd.member.id"), Some(format!("{:x}", member.id())));
        let [call, operation, stages @ ..] = &trace.spans[..] else { panic!("{trace:?}") };
        assert_eq!((call.name.as_str(), hex(&call.parent_span_id).as_str()), (PUT, CLIENT_SPAN));
        assert_eq!(attribute(&call.attributes, "rpc.response.status_code").as_deref(), Some("OK"));
        assert_eq!((operation.name.as_str(), &operation.parent_span_id), ("put", &call.span_id));
        assert_eq!(attribute(&operation.attributes, "key").as_deref(), Some("traced"));
        assert!(!stages.is_empty());
        let mut reached = call.start_time_unix_nano;
        for stage in stages {
            assert_eq!(stage.parent_span_id, operation.span_id, "{stage:?}");
            assert_eq!(stage.start_time_unix_nano, reached, "{stage:?}");
            reached = stage.end_time_unix_nano;
        }
        assert!(reached <= call.end_time_unix_nano);
        for span in &trace.spans {
            assert_eq!((hex(&span.trace_id).as_str(), span.trace_state.as_str()), (TRACE, "vendor=1"));
        }
        assert!(!format!("{trace:?}").contains("secret"));
    });
}

#[test]
fn malformed_headers_count_as_none_and_all_calls_may_be_sampled() {
    run(async {
        let mut collector = Collector::start().await;
        let member = start_traced(collector.address(), 1_000_000);
        let long = "x".repeat(60_000);
        for malformed in ["", "00", "00-0-0-01", &format!("00-{TRACE}-{CLIENT_SPAN}-zz"), "00-é-é-01", &long] {
            put_with(&member, malformed, &[("traceparent", malformed)]).await;
            let trace = collector.next().await;
            assert!(trace.spans[0].parent_span_id.is_empty(), "{malformed}");
            assert_ne!(hex(&trace.spans[0].trace_id), TRACE);
        }
        let parent = format!("00-{TRACE}-{CLIENT_SPAN}-01");
        put_with(&member, "", &[("traceparent", &parent), ("tracestate", &format!("vendor={}", "y".repeat(600)))])
            .await;
        let refused = collector.next().await;
        let call: &Span = &refused.spans[0];
        assert_eq!((hex(&call.trace_id).as_str(), call.trace_state.as_str()), (TRACE, ""));
        assert_eq!(attribute(&call.attributes, "rpc.response.status_code").as_deref(), Some("INVALID_ARGUMENT"));
    });
}

/// Leases, members and users once seemed to wait for their reply only.
#[test]
fn all_requests_in_the_log_have_the_stages_of_their_entry() {
    run(async {
        let mut collector = Collector::start().await;
        let member = start_traced(collector.address(), 1_000_000);
        let client = member.client();
        client.grant(60).await;
        let trace = collector.next().await;
        assert_eq!(trace.spans[0].name, "etcdserverpb.Lease/LeaseGrant");
        assert!(trace.spans.iter().any(|span| ["turn", "disk", "apply"].contains(&span.name.as_str())), "{trace:?}");
    });
}

/// It once seemed to wait for its reply.
#[test]
fn a_read_that_fails_without_a_leader_waited_for_its_confirmation() {
    run(async {
        let mut collector = Collector::start().await;
        let address = collector.address().to_owned();
        let mut cluster = Cluster::start_with(2, |config| {
            with_quick_elections(config);
            config.traces = Some(traces_to(&address, 0));
        });
        cluster.client(0).put("a", "1").await;
        cluster.members[1].stop();
        let connection = Http2::connect(&cluster.client(0).address).await;
        let range = pb::RangeRequest { key: "a".into(), ..Default::default() };
        // It takes five seconds.
        let answer = connection.call("/etcdserverpb.KV/Range", frame(&range.encode_to_vec()), |request| {
            let parent = format!("00-{TRACE}-{CLIENT_SPAN}-01");
            request.headers_mut().insert("traceparent", HeaderValue::from_str(&parent).expect("a valid header"));
        });
        assert_eq!(answer.await.expect("an answer").status().1, "etcdserver: request timed out");
        let trace = collector.next().await;
        let longest = trace.spans[2..].iter().max_by_key(|span| span.end_time_unix_nano - span.start_time_unix_nano);
        assert_eq!(longest.map(|span| span.name.as_str()), Some("confirmation"), "{trace:?}");
    });
}

#[test]
fn a_stream_is_one_span_that_ends_with_it() {
    run(async {
        let mut collector = Collector::start().await;
        let member = start_traced(collector.address(), 1_000_000);
        let client = member.client();
        let watch = client.watch(watch_all()).await;
        client.put("watched", "1").await;
        assert_eq!(collector.next().await.spans[0].name, PUT);
        drop(watch);
        let trace = collector.next().await;
        let [stream] = &trace.spans[..] else { panic!("{trace:?}") };
        assert_eq!(stream.name, "etcdserverpb.Watch/Watch");
        assert_eq!(attribute(&stream.attributes, "rpc.response.status_code").as_deref(), Some("CANCELLED"));
    });
}

/// A port that accepts connections and never answers, one that nobody listens on, and one that speaks another protocol.
#[test]
fn a_member_needs_no_working_collector() {
    run(async {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let silent = silent.local_addr().expect("a bound port").to_string();
        let other = start();
        for address in [silent.as_str(), "127.0.0.1:1", &other.client().address] {
            let traces = TracesConfig { export_time_max: 100 * LONG, ..traces_to(address, 1_000_000) };
            let mut member = start_with(|config| config.traces = Some(traces));
            let client = member.client();
            for number in 0..10 {
                client.put(&format!("key {number}"), "1").await;
            }
            let stop = tokio::task::spawn_blocking(move || member.stop());
            in_time(&format!("the member stops without waiting for {address}"), stop).await.expect("a clean stop");
        }
    });
}

/// Traces, metrics and the list of the slowest requests have the same times.
#[test]
fn a_call_begins_when_its_request_has_arrived() {
    run(async {
        let mut collector = Collector::start().await;
        let member = start_traced(collector.address(), 1_000_000);
        let connection = Http2::connect(&member.client().address).await;
        let path = format!("/{PUT}");
        let body = frame(&put("key", "").encode_to_vec());
        let late = async {
            connection.call(&path, body.clone(), |_| {}).await.expect("an answer");
            body.clone()
        };
        connection.call_with_late_body(&path, late, |_| {}).await.expect("an answer");
        let first = collector.next().await;
        let second = collector.next().await;
        assert!(second.spans[0].start_time_unix_nano > first.spans[0].end_time_unix_nano, "{first:?} {second:?}");
    });
}
