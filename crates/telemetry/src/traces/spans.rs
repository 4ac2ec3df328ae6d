//! The spans of a call, with etcd's names and attributes: one of kind `server`, in it one for the operation, and in
//! this one for each stage, which etcd does not have. They name keys, as in etcd, but never values.

use std::borrow::Cow;
use std::time::{Duration, SystemTime};

use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{IdGenerator, RandomIdGenerator, SpanData, SpanEvents, SpanLinks};

use super::operations::Operation;
use super::{CallTrace, MemberNames, TracedCall, TracesConfig};
use crate::metrics::GrpcCode;

/// What all spans of the member have in common.
pub fn resource(config: &TracesConfig, member: &MemberNames) -> Resource {
    let text = |key: &'static str, value: &str| KeyValue::new(key, value.to_owned());
    let mut attributes = vec![
        text("service.version", kvorum_base::KVORUM_VERSION),
        // As in logs and metrics.
        text("etcd.member.id", &format!("{:x}", member.id)),
        text("etcd.member.name", &member.name),
    ];
    if !config.instance_id.is_empty() {
        attributes.push(text("service.instance.id", &config.instance_id));
    }
    Resource::builder().with_service_name(config.service_name.clone()).with_attributes(attributes).build()
}

/// The spans of a call, outermost first.
pub fn of_call(call: TracedCall) -> Vec<SpanData> {
    let began = call.ended - call.took;
    let operation = Operation::of(&call);
    let CallTrace { method, span: context, parent, .. } = *call.trace;
    let method = method.path().trim_start_matches('/');
    let code = call.error.as_ref().map_or(GrpcCode::OK, |(code, _)| GrpcCode::from_number(*code as i32));
    let mut attributes = vec![
        KeyValue::new("rpc.system.name", "grpc"),
        KeyValue::new("rpc.method", method),
        KeyValue::new("rpc.response.status_code", code.canonical_name()),
    ];
    if let Some(user) = call.user {
        attributes.push(KeyValue::new("user.name", user));
    }
    if let Some(client) = call.client {
        attributes.push(KeyValue::new("client.address", client.ip().to_string()));
        attributes.push(KeyValue::new("client.port", i64::from(client.port())));
    }
    let mut spans = vec![SpanData {
        parent_span_is_remote: parent != SpanId::INVALID,
        span_kind: SpanKind::Server,
        attributes,
        status: match call.error {
            Some((_, message)) if code.is_server_failure() => Status::error(message),
            _ => Status::Unset,
        },
        ..span(context, parent, method.into(), began, call.took)
    }];
    if let Some(Operation { name, attributes }) = operation {
        spans.push(SpanData { attributes, ..child(&spans[0], name.into(), began, call.took) });
    }
    let parent = spans.len() - 1;
    let mut reached = began;
    for (stage, took) in call.stages {
        let name = stage.as_str_name().to_ascii_lowercase();
        spans.push(child(&spans[parent], name.into(), reached, took));
        reached += took;
    }
    spans
}

fn child(parent: &SpanData, name: Cow<'static, str>, began: SystemTime, took: Duration) -> SpanData {
    let outer = &parent.span_context;
    let id = RandomIdGenerator::default().new_span_id();
    let context = SpanContext::new(outer.trace_id(), id, outer.trace_flags(), false, outer.trace_state().clone());
    span(context, outer.span_id(), name, began, took)
}

fn span(
    span_context: SpanContext,
    parent_span_id: SpanId,
    name: Cow<'static, str>,
    began: SystemTime,
    took: Duration,
) -> SpanData {
    SpanData {
        span_context,
        parent_span_id,
        parent_span_is_remote: false,
        span_kind: SpanKind::Internal,
        name,
        start_time: began,
        end_time: began + took,
        attributes: Vec::new(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: Status::Unset,
        instrumentation_scope: InstrumentationScope::builder("kvorum")
            .with_version(kvorum_base::KVORUM_VERSION)
            .build(),
    }
}
