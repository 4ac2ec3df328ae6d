//! Distributed tracing: which calls are traced, and the queue from which [`collector`] sends them to an OpenTelemetry
//! collector. [`spans`] describes a call as spans, with its operation from [`operations`].
//!
//! A connection thread only decides, and queues what it knows of a call when the call ends. The spans are made on the
//! thread `traces`. They do not pass through the batch processor of the OpenTelemetry SDK: its queue of single spans
//! would tear traces apart when it is full, and it needs a thread besides that of the connection.

mod collector;
mod operations;
mod spans;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc as threads;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http::HeaderMap;
use kvorum_api::Code;
use kvorum_api::kvorumpb::Stage;
use kvorum_base::random::Random;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{IdGenerator, RandomIdGenerator};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::limits::{TRACE_STATE_BYTES_MAX, TRACED_CALLS_QUEUED_MAX, TRACES_FLUSH_TIME_MAX};
use crate::metrics::Metrics;
use collector::Collector;
use kvorum_api::GrpcMethod;
use kvorum_net::headers::header;

/// The header in which W3C's trace context begins.
const TRACE_PARENT: &str = "traceparent";

const SAMPLING_RATE_MAX: i64 = 1_000_000;

thread_local! {
    /// Chooses the calls to trace. OpenTelemetry's sampler needs a new trace id for every call, traced or not.
    static DICE: RefCell<Random> =
        RefCell::new(Random::new(u64::from_le_bytes(RandomIdGenerator::default().new_span_id().to_bytes())));
}

/// Where traces go, and which calls are traced.
#[derive(Clone, Debug, PartialEq)]
pub struct TracesConfig {
    /// Host and port of a collector that accepts OTLP over gRPC, without TLS.
    pub address: String,
    pub service_name: String,
    /// May be empty.
    pub instance_id: String,
    /// How many calls of a million are traced, of those that the client did not decide about.
    pub sampling_rate_per_million: i64,
    /// How long ended calls wait for others, to be sent together. There is no flag for it.
    pub gathering_time: Duration,
    /// How long the collector may take for a batch; by default as in OpenTelemetry's exporters. There is no flag for
    /// it.
    pub export_time_max: Duration,
}

impl Default for TracesConfig {
    fn default() -> Self {
        Self {
            address: "localhost:4317".to_owned(),
            service_name: "etcd".to_owned(),
            instance_id: String::new(),
            sampling_rate_per_million: 0,
            gathering_time: Duration::from_secs(1),
            export_time_max: Duration::from_secs(10),
        }
    }
}

/// With etcd's texts.
#[derive(Debug, thiserror::Error)]
pub enum SamplingRateError {
    #[error("tracing sampling rate must be positive")]
    Negative,
    #[error("tracing sampling rate must be less than {SAMPLING_RATE_MAX}")]
    TooHigh,
}

/// Why a member sends no traces.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Address(#[from] kvorum_client::Error),
    /// The system allows no thread or runtime.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

impl TracesConfig {
    pub fn check_sampling_rate(&self) -> Result<(), SamplingRateError> {
        match self.sampling_rate_per_million {
            ..0 => Err(SamplingRateError::Negative),
            0..=SAMPLING_RATE_MAX => Ok(()),
            _ => Err(SamplingRateError::TooHigh),
        }
    }
}

/// The member, as it is named in traces.
pub struct MemberNames {
    pub id: u64,
    pub name: String,
}

/// A call that is traced: the span that describes it, and where it goes when the call ends.
#[derive(Clone)]
pub struct CallTrace {
    method: GrpcMethod,
    span: SpanContext,
    /// The client's span; invalid if there is none.
    parent: SpanId,
    queue: Arc<TraceSender>,
}

/// A traced call that has ended.
pub struct TracedCall {
    pub trace: Box<CallTrace>,
    /// gRPC's code and message; `None` for success.
    pub error: Option<(Code, String)>,
    pub ended: SystemTime,
    pub took: Duration,
    /// What the call did one after the other, and how long.
    pub stages: Vec<(Stage, Duration)>,
    /// The request, if spans [describe](is_described) it.
    pub request: Bytes,
    /// The length of the request, of which `request` may be only the beginning.
    pub request_bytes: usize,
    pub user: Option<Arc<str>>,
    pub client: Option<SocketAddr>,
}

impl TracedCall {
    /// Queues the call for the collector, or drops its trace if the queue is full: nothing here waits.
    pub fn queue(self) {
        let queue = Arc::clone(&self.trace.queue);
        let is_queued = queue.sender.lock().as_ref().is_some_and(|sender| sender.try_send(self).is_ok());
        if !is_queued {
            queue.metrics.traces_dropped_total.increment();
        }
    }
}

/// Whether the spans of this method name what its request names. Those of others may contain secrets.
pub fn is_described(method: GrpcMethod) -> bool {
    operations::name(method).is_some()
}

/// A traced streaming call, which ends when this is dropped.
pub struct StreamTrace {
    trace: Box<CallTrace>,
    began: Instant,
    client: Option<SocketAddr>,
    error: Option<(Code, String)>,
}

impl StreamTrace {
    pub fn new(trace: Box<CallTrace>, began: Instant, client: Option<SocketAddr>) -> Self {
        Self { trace, began, client, error: Some((Code::Canceled, "context canceled".to_owned())) }
    }

    /// Without a result, the client has canceled the call.
    pub fn set_result(&mut self, result: Result<(), (Code, String)>) {
        self.error = result.err();
    }
}

impl Drop for StreamTrace {
    fn drop(&mut self) {
        let call = TracedCall {
            trace: self.trace.clone(),
            error: self.error.take(),
            ended: SystemTime::now(),
            took: self.began.elapsed(),
            stages: Vec::new(),
            request: Bytes::new(),
            request_bytes: 0,
            user: None,
            client: self.client,
        };
        call.queue();
    }
}

/// The way to the thread that sends traces.
struct TraceSender {
    /// `None` once the member stops.
    sender: Mutex<Option<mpsc::Sender<TracedCall>>>,
    metrics: Arc<Metrics>,
}

impl TraceSender {
    fn is_full(&self) -> bool {
        self.sender.lock().as_ref().is_none_or(|sender| sender.capacity() == 0)
    }
}

/// Decides which calls are traced.
pub struct Traces {
    rate_per_million: u64,
    propagator: TraceContextPropagator,
    ids: RandomIdGenerator,
    queue: Arc<TraceSender>,
    /// Fails once the thread has ended.
    end: Mutex<threads::Receiver<()>>,
}

impl Traces {
    /// Starts the thread that sends traces. It needs no collector to start.
    ///
    /// # Errors
    /// Fails if the collector's address is invalid, or if the system allows no thread.
    pub fn start(config: &TracesConfig, member: &MemberNames, metrics: &Arc<Metrics>) -> Result<Self, StartError> {
        let (sender, calls) = mpsc::channel(TRACED_CALLS_QUEUED_MAX);
        let (running, end) = threads::channel();
        let collector = Collector::new(config, member, Arc::clone(metrics))?;
        let run = move || {
            collector.run(calls);
            drop(running);
        };
        std::thread::Builder::new().name("traces".to_owned()).spawn(run)?;
        Ok(Self {
            rate_per_million: u64::try_from(config.sampling_rate_per_million).unwrap_or(0),
            propagator: TraceContextPropagator::new(),
            ids: RandomIdGenerator::default(),
            queue: Arc::new(TraceSender { sender: Mutex::new(Some(sender)), metrics: Arc::clone(metrics) }),
            end: Mutex::new(end),
        })
    }

    /// Decides whether to trace a call with these headers. As in etcd, the client decides if it sends a trace, and
    /// otherwise the sampling rate. Malformed headers count as none.
    pub fn begin(&self, method: GrpcMethod, headers: &HeaderMap) -> Option<Box<CallTrace>> {
        // Looking for a client's trace costs more than the decision, and few clients send one.
        let parent = header(headers, TRACE_PARENT).and_then(|_| self.parent(headers));
        let is_chosen = || DICE.with_borrow_mut(|dice| dice.below(SAMPLING_RATE_MAX as u64)) < self.rate_per_million;
        if !parent.as_ref().map_or_else(is_chosen, SpanContext::is_sampled) {
            return None;
        }
        // Not to trace a call costs less than to drop its trace later.
        if self.queue.is_full() {
            self.queue.metrics.traces_dropped_total.increment();
            return None;
        }
        let trace_id = parent.as_ref().map_or_else(|| self.ids.new_trace_id(), SpanContext::trace_id);
        let parent = parent.unwrap_or(SpanContext::NONE);
        let state = parent.trace_state().clone();
        let span = SpanContext::new(trace_id, self.ids.new_span_id(), TraceFlags::SAMPLED, false, state);
        Some(Box::new(CallTrace { method, span, parent: parent.span_id(), queue: Arc::clone(&self.queue) }))
    }

    /// The client's span.
    fn parent(&self, headers: &HeaderMap) -> Option<SpanContext> {
        let context = self.propagator.extract_with_context(&opentelemetry::Context::new(), &Headers(headers));
        Some(context.span().span_context().clone()).filter(SpanContext::is_valid)
    }

    /// Sends what is queued, unless that takes too long.
    pub fn close(&self) {
        let sender = self.queue.sender.lock().take();
        if sender.is_some() {
            drop(sender);
            // Nothing is ever received: this waits until the thread has dropped its end.
            let _ended_or_late = self.end.lock().recv_timeout(TRACES_FLUSH_TIME_MAX);
        }
    }
}

/// The headers of a call that belong to W3C's trace context.
struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name)?.to_str().ok()?;
        // Each span has a copy of the trace state.
        (value.len() <= TRACE_STATE_BYTES_MAX).then_some(value)
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

#[cfg(test)]
mod tests;
