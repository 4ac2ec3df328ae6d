//! Metrics of gRPC calls by method, under the names of the common Prometheus interceptor for gRPC. As in etcd, every
//! method and code is listed from the start with value 0, so that alerts can compute rates from the first call on.

use kvorum_api::GrpcMethod;
use kvorum_base::instruments::{Counter, Page, labels};

/// gRPC's status codes, numbered as on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrpcCode(usize);

const CODE_NAMES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

const CANONICAL_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

impl GrpcCode {
    pub const OK: GrpcCode = GrpcCode(0);
    pub const CANCELED: GrpcCode = GrpcCode(1);

    /// Converts the number used on the wire; numbers without a name become Unknown.
    pub fn from_number(number: i32) -> GrpcCode {
        let index = usize::try_from(number).ok().filter(|index| *index < CODE_NAMES.len());
        GrpcCode(index.unwrap_or(2))
    }

    pub fn as_str(self) -> &'static str {
        CODE_NAMES[self.0]
    }

    /// The name in gRPC's specification, which traces use: `DEADLINE_EXCEEDED`.
    pub fn canonical_name(self) -> &'static str {
        CANONICAL_NAMES[self.0]
    }

    /// Whether the code tells of a problem of the server and not of the request, by OpenTelemetry's conventions.
    pub fn is_server_failure(self) -> bool {
        ["Unknown", "DeadlineExceeded", "Unimplemented", "Internal", "Unavailable", "DataLoss"].contains(&self.as_str())
    }
}

/// The counters of all methods.
pub struct GrpcMetrics(Vec<MethodMetrics>);

#[derive(Default)]
struct MethodMetrics {
    started: Counter,
    handled: [Counter; CODE_NAMES.len()],
    /// Complete unary calls by code. They are counted once here instead of once in each other counter, because they are
    /// the most frequent calls.
    unary: [Counter; CODE_NAMES.len()],
    received: Counter,
    sent: Counter,
}

impl MethodMetrics {
    fn handled_by_code(&self) -> impl Iterator<Item = u64> {
        self.handled.iter().zip(&self.unary).map(|(streams, unary)| streams.value() + unary.value())
    }

    fn total_unary(&self) -> u64 {
        self.unary.iter().map(Counter::value).sum()
    }

    fn total_started(&self) -> u64 {
        self.started.value() + self.total_unary()
    }

    fn total_received(&self) -> u64 {
        self.received.value() + self.total_unary()
    }

    fn total_sent(&self) -> u64 {
        // As in etcd, failed calls count too.
        self.sent.value() + self.total_unary()
    }
}

impl GrpcMetrics {
    pub(super) fn new() -> GrpcMetrics {
        GrpcMetrics(GrpcMethod::ALL.iter().map(|_| MethodMetrics::default()).collect())
    }

    /// Counts the start of a call.
    pub fn started(&self, method: GrpcMethod) {
        self.0[method as usize].started.increment();
    }

    /// Counts the end of a call, with its code.
    pub fn handled(&self, method: GrpcMethod, code: GrpcCode) {
        self.0[method as usize].handled[code.0].increment();
    }

    /// Counts a received message.
    pub fn received(&self, method: GrpcMethod) {
        self.0[method as usize].received.increment();
    }

    /// Counts sent messages.
    pub fn sent(&self, method: GrpcMethod, messages: u64) {
        self.0[method as usize].sent.add(messages);
    }

    /// Counts a complete unary call: its start, one message received, its end, and one message sent.
    /// This takes one atomic operation; a running call does not appear in the metrics.
    pub fn unary(&self, method: GrpcMethod, code: GrpcCode) {
        self.0[method as usize].unary[code.0].increment();
    }

    /// Range calls that read keys, as opposed to those that were refused before.
    pub fn ranges(&self) -> u64 {
        const OUT_OF_RANGE: usize = 11;
        let codes = &self.0[GrpcMethod::Range as usize].unary;
        codes[GrpcCode::OK.0].value() + codes[OUT_OF_RANGE].value()
    }

    pub(super) fn render(&self, page: &mut Page) {
        page.family("grpc_server_handled_total", "counter", "Finished calls, by code.");
        for (metrics, method) in self.0.iter().zip(GrpcMethod::ALL) {
            let [method, service, kind] = method.labels();
            for (code, value) in CODE_NAMES.iter().zip(metrics.handled_by_code()) {
                let pairs = [("grpc_code", *code), method, service, kind];
                page.sample("grpc_server_handled_total", &labels(&pairs), value as f64);
            }
        }
        let mut family = |name: &str, help: &str, value: fn(&MethodMetrics) -> u64| {
            page.family(name, "counter", help);
            for (metrics, method) in self.0.iter().zip(GrpcMethod::ALL) {
                page.sample(name, &labels(&method.labels()), value(metrics) as f64);
            }
        };
        family("grpc_server_msg_received_total", "Messages received.", MethodMetrics::total_received);
        family("grpc_server_msg_sent_total", "Messages sent.", MethodMetrics::total_sent);
        family("grpc_server_started_total", "Started calls.", MethodMetrics::total_started);
    }
}
