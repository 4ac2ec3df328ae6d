//! The feature `opentelemetry`: the server continues the trace of the caller.

use std::time::Duration;

use kvorum_client::Client;
use kvorum_config::TracesConfig;
use kvorum_embedded::Member;
use kvorum_testkit::traces::Collector;
use opentelemetry::Context;
use opentelemetry::trace::{FutureExt, SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState};

#[tokio::test]
async fn the_active_span_is_the_parent_of_the_servers() {
    let mut collector = Collector::start().await;
    let member = Member::start_with(|config| {
        config.traces = Some(TracesConfig {
            address: collector.address().to_owned(),
            gathering_time: Duration::from_millis(1),
            ..TracesConfig::default()
        });
    });
    let client = Client::connect(member.client().address.as_str()).await.unwrap();
    client.put("outside", "1").await.unwrap();
    let state = TraceState::from_key_value([("vendor", "1")]).unwrap();
    let trace = TraceId::from(0x1234);
    let span = SpanId::from(0x56);
    let active = SpanContext::new(trace, span, TraceFlags::SAMPLED, false, state);
    let calls = async {
        client.put("inside", "1").await.unwrap();
        client.get("inside").await.unwrap();
    };
    calls.with_context(Context::new().with_remote_span_context(active)).await;
    client.put("outside", "2").await.unwrap();

    for method in ["etcdserverpb.KV/Put", "etcdserverpb.KV/Range"] {
        let traced = collector.next().await;
        let outermost = &traced.spans[0];
        assert_eq!(outermost.name, method);
        assert_eq!(
            (&outermost.trace_id[..], &outermost.parent_span_id[..]),
            (&trace.to_bytes()[..], &span.to_bytes()[..])
        );
        assert_eq!(outermost.trace_state, "vendor=1");
    }
}
