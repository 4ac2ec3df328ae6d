//! The thread that sends traces to an OpenTelemetry collector, with OTLP over gRPC, in batches. A missing, slow or
//! broken collector costs traces and nothing else.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_base::repeats::RepeatLimit;
use kvorum_client::{Config, Connection};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use prost::Message;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::Receiver;

use super::{MemberNames, StartError, TracedCall, TracesConfig, spans};
use crate::limits::{TRACED_CALLS_PER_MESSAGE_MAX, TRACES_PAUSE_FACTOR};
use crate::metrics::Metrics;

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// Why traces were dropped.
#[derive(Debug, thiserror::Error)]
enum Dropped {
    #[error("calls end faster than the collector takes them")]
    QueueFull,
    #[error(transparent)]
    Call(kvorum_client::Error),
    #[error(transparent)]
    Answer(#[from] prost::DecodeError),
    #[error("the collector refused {spans} spans: {message}")]
    Refused { spans: i64, message: String },
}

pub struct Collector {
    runtime: Runtime,
    link: Link,
}

/// The connection to the collector, and what is sent with every batch.
struct Link {
    address: String,
    connection: Connection,
    resource: ResourceAttributesWithSchema,
    gathering_time: Duration,
    metrics: Arc<Metrics>,
    /// Limits the log lines about dropped traces.
    warnings: RepeatLimit,
}

impl Collector {
    /// Fails if the address is invalid. Connects later.
    pub fn new(config: &TracesConfig, member: &MemberNames, metrics: Arc<Metrics>) -> Result<Self, StartError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let options =
            Config::new(config.address.as_str()).require_leader(false).request_timeout(config.export_time_max);
        let options = options.proxy_from_environment(true);
        let connection = {
            let _context = runtime.enter();
            Connection::lazy(options)?
        };
        let link = Link {
            address: config.address.clone(),
            connection,
            resource: (&spans::resource(config, member)).into(),
            gathering_time: config.gathering_time,
            metrics,
            warnings: RepeatLimit::per_minute(1),
        };
        Ok(Self { runtime, link })
    }

    /// Sends calls until the queue is closed and empty.
    pub fn run(self, calls: Receiver<TracedCall>) {
        self.runtime.block_on(self.link.send_all(calls));
    }
}

impl Link {
    async fn send_all(&self, mut calls: Receiver<TracedCall>) {
        let mut batch = Vec::new();
        let mut reported = 0;
        while calls.recv_many(&mut batch, TRACED_CALLS_PER_MESSAGE_MAX).await > 0 {
            let fill = async {
                while batch.len() < TRACED_CALLS_PER_MESSAGE_MAX {
                    let room = TRACED_CALLS_PER_MESSAGE_MAX - batch.len();
                    if calls.recv_many(&mut batch, room).await == 0 {
                        break;
                    }
                }
            };
            // An error means that no more calls ended in this time.
            drop(tokio::time::timeout(self.gathering_time, fill).await);
            let failure = self.send(std::mem::take(&mut batch)).await.err();
            let dropped = self.metrics.traces_dropped_total.value();
            if dropped > reported {
                self.warnings.report(|_| {
                    let reason = failure.unwrap_or(Dropped::QueueFull).to_string();
                    let address = self.address.as_str();
                    tracing::warn!(address, reason, dropped = dropped - reported, "dropped traces of calls");
                    reported = dropped;
                });
            }
        }
    }

    /// Sends the spans of these calls.
    async fn send(&self, batch: Vec<TracedCall>) -> Result<(), Dropped> {
        let count = batch.len() as u64;
        let began = Instant::now();
        let spans = batch.into_iter().flat_map(spans::of_call).collect();
        let request =
            ExportTraceServiceRequest { resource_spans: group_spans_by_resource_and_scope(spans, &self.resource) };
        let message = request.encode_to_vec();
        let worked = began.elapsed();
        let sent = self.connection.forward(EXPORT, message.into()).await;
        tokio::time::sleep(worked * TRACES_PAUSE_FACTOR).await;
        let accepted = sent.map_err(Dropped::Call).and_then(check_answer);
        accepted.inspect_err(|_| self.metrics.traces_dropped_total.add(count))
    }
}

/// Fails if the collector refused spans.
fn check_answer(answer: Bytes) -> Result<(), Dropped> {
    let answer = ExportTraceServiceResponse::decode(answer)?;
    match answer.partial_success {
        Some(refusal) if refusal.rejected_spans > 0 => {
            Err(Dropped::Refused { spans: refusal.rejected_spans, message: refusal.error_message })
        }
        _ => Ok(()),
    }
}
