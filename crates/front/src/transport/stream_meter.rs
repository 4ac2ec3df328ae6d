//! Counts streaming calls in the metrics, as etcd does: their start, their messages, their end and how long they took.

use std::sync::Arc;
use std::time::Instant;

use kvorum_api::GrpcMethod;
use kvorum_telemetry::metrics::{GrpcCode, Metrics, RequestDurations};

/// A streaming call in progress. It ends when this is dropped.
pub struct StreamMeter {
    metrics: Arc<Metrics>,
    durations: Arc<RequestDurations>,
    method: GrpcMethod,
    began: Instant,
    /// With which code it ends. A client that is gone has canceled the call.
    pub code: GrpcCode,
}

impl StreamMeter {
    pub fn begin(metrics: &Arc<Metrics>, durations: &Arc<RequestDurations>, method: GrpcMethod) -> Self {
        metrics.grpc.started(method);
        let metrics = Arc::clone(metrics);
        let durations = Arc::clone(durations);
        Self { metrics, durations, method, began: Instant::now(), code: GrpcCode::CANCELED }
    }

    pub fn record_sent(&self, messages: usize) {
        self.metrics.grpc.sent(self.method, messages as u64);
    }
}

impl Drop for StreamMeter {
    fn drop(&mut self) {
        self.metrics.grpc.handled(self.method, self.code);
        self.durations.observe_call(self.method, self.began.elapsed());
    }
}
