use http::HeaderValue;

use super::*;

const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

fn ended(trace: Box<CallTrace>, request: &[u8], request_bytes: usize) -> TracedCall {
    TracedCall {
        trace,
        error: None,
        ended: SystemTime::UNIX_EPOCH + Duration::from_secs(1),
        took: Duration::from_micros(30),
        stages: vec![(Stage::Disk, Duration::from_micros(20)), (Stage::Reply, Duration::from_micros(10))],
        request: Bytes::copy_from_slice(request),
        request_bytes,
        user: None,
        client: None,
    }
}

/// Traces for a collector that does not exist.
fn traces(sampling_rate_per_million: i64) -> Traces {
    let config =
        TracesConfig { address: "127.0.0.1:1".to_owned(), sampling_rate_per_million, ..TracesConfig::default() };
    let member = MemberNames { id: 1, name: "a".to_owned() };
    Traces::start(&config, &member, &Arc::new(Metrics::new())).expect("it needs no collector")
}

#[test]
fn about_as_many_calls_are_sampled_as_configured() {
    let traces = traces(250_000);
    let sampled = (0..10_000).filter(|_| traces.begin(GrpcMethod::Put, &HeaderMap::new()).is_some()).count();
    assert!((2_000..3_000).contains(&sampled), "{sampled}");
}

/// Clients that want all their calls traced cannot make the queue grow, and no call waits.
#[test]
fn a_full_queue_drops_traces_and_counts_them() {
    let traces = traces(0);
    let headers =
        HeaderMap::from_iter([(http::HeaderName::from_static("traceparent"), HeaderValue::from_static(PARENT))]);
    // The thread may take as many as fit into one message before it waits for the collector.
    let calls = TRACED_CALLS_QUEUED_MAX + 2 * crate::limits::TRACED_CALLS_PER_MESSAGE_MAX;
    for _ in 0..calls {
        if let Some(trace) = traces.begin(GrpcMethod::Put, &headers) {
            ended(trace, b"", 0).queue();
        }
    }
    assert!(traces.queue.metrics.traces_dropped_total.value() > 0);
    assert!(traces.begin(GrpcMethod::Put, &headers).is_none());
}

#[test]
fn an_invalid_address_is_refused() {
    let config = TracesConfig { address: "a b".to_owned(), ..TracesConfig::default() };
    let member = MemberNames { id: 1, name: "a".to_owned() };
    assert!(Traces::start(&config, &member, &Arc::new(Metrics::new())).is_err());
}

/// The attributes of the operation, as text.
fn operation(method: GrpcMethod, request: &[u8], request_bytes: usize) -> String {
    let trace = traces(1_000_000).begin(method, &HeaderMap::new()).expect("all are sampled");
    let described = operations::Operation::of(&ended(trace, request, request_bytes)).expect("an operation");
    let attributes = described.attributes.iter().map(|pair| format!(" {}={}", pair.key, pair.value));
    format!("{}{}", described.name, attributes.collect::<String>())
}

#[test]
fn operations_have_etcds_names_and_attributes() {
    use kvorum_api::etcdserverpb::request_op::Request;
    use kvorum_api::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
    use prost::Message;

    let put = PutRequest { key: "key".into(), value: "secret".into(), lease: 1234, ..PutRequest::default() };
    let message = put.encode_to_vec();
    assert_eq!(operation(GrpcMethod::Put, &message, message.len()), "put key=key");
    assert_eq!(operation(GrpcMethod::Put, &message[..6], message.len()), "put key=key");
    let range = RangeRequest { key: "key".into(), count_only: true, ..RangeRequest::default() }.encode_to_vec();
    let expected = "range range_begin=key range_end= rev=0 limit=0 count_only=true keys_only=false";
    assert_eq!(operation(GrpcMethod::Range, &range, range.len()), expected);
    let get = RangeRequest { key: "other".into(), ..RangeRequest::default() };
    let operations = [Request::RequestPut(put), Request::RequestRange(get)];
    let txn = TxnRequest {
        compare: vec![Compare { key: "compared".into(), ..Compare::default() }],
        success: operations.map(|request| RequestOp { request: Some(request) }).into(),
        failure: Vec::new(),
    };
    let txn = txn.encode_to_vec();
    let expected = "txn compare_first_key=compared success_first_key=key success_first_type=put \
                    success_first_lease=1234 compare_len=1 success_len=2 failure_len=0 read_only=false";
    assert_eq!(operation(GrpcMethod::Txn, &txn, txn.len()), expected);
    assert_eq!(operation(GrpcMethod::Txn, &txn[..9], txn.len()), "txn");
}

#[test]
fn a_long_trace_state_is_ignored() {
    for (bytes, is_read) in [(512, true), (513, false)] {
        let value = "s".repeat(bytes).parse().expect("a header");
        let headers = HeaderMap::from_iter([(http::HeaderName::from_static("tracestate"), value)]);
        assert_eq!(Headers(&headers).get("tracestate").is_some(), is_read);
    }
}
