//! How long requests take. Connection threads count for themselves, and the page shows the sum: counters that all
//! threads update with every request would slow them down.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::Code;
use kvorum_base::instruments::{Histogram, Page};
use kvorum_store::RequestKind;
use parking_lot::Mutex;

use super::APPLY_BUCKETS;
use kvorum_api::GrpcMethod;

/// `1ms * 2^n`, 14 buckets: etcd's for requests.
const REQUEST_BUCKETS: &[f64] = super::DISK_BUCKETS;
/// The default buckets of Prometheus' libraries.
const CALL_BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Whether this code says that a proposal had no result, as opposed to one that was refused when it was applied.
pub fn is_proposal_failure(code: Code) -> bool {
    matches!(code, Code::Canceled | Code::DeadlineExceeded | Code::Unavailable)
}

/// The type of a request in `etcd_server_request_duration_seconds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestType {
    Kind(RequestKind),
    ReadOnlyTxn,
}

impl RequestType {
    /// Whether the request only reads, and so needs no log entry.
    pub fn is_read(self) -> bool {
        matches!(self, Self::Kind(RequestKind::Range) | Self::ReadOnlyTxn)
    }

    fn all() -> impl Iterator<Item = Self> {
        RequestKind::ALL.iter().copied().map(Self::Kind).chain([Self::ReadOnlyTxn])
    }

    fn index(self) -> usize {
        match self {
            Self::Kind(kind) => kind as usize,
            Self::ReadOnlyTxn => RequestKind::ALL.len(),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Kind(kind) => kind.name(),
            Self::ReadOnlyTxn => "ReadonlyTxn",
        }
    }
}

/// Durations by type, of failures and of successes. One thread at a time observes them.
struct ByType(Vec<[Histogram; 2]>);

impl ByType {
    fn new(buckets: &'static [f64]) -> Self {
        Self(RequestType::all().map(|_| [Histogram::new(buckets), Histogram::new(buckets)]).collect())
    }

    fn observe(&self, of: RequestType, has_succeeded: bool, took: Duration) {
        self.0[of.index()][usize::from(has_succeeded)].observe_duration_alone(took);
    }

    fn add(&self, other: &Self) {
        self.0.iter().flatten().zip(other.0.iter().flatten()).for_each(|(sum, more)| sum.add(more));
    }

    /// As in etcd, there is no series before the first observation.
    fn render(&self, page: &mut Page, name: &str, type_label: &str, more: &[(&str, &str)]) {
        for of in RequestType::all() {
            for (success, histogram) in ["false", "true"].iter().zip(&self.0[of.index()]) {
                if histogram.count() > 0 {
                    let mut labels = [&[(type_label, of.name()), ("success", success)], more].concat();
                    labels.sort_unstable();
                    histogram.render_samples(page, name, &labels);
                }
            }
        }
    }
}

/// The durations that one thread has observed.
pub struct RequestDurations {
    requests: ByType,
    /// Unary calls by method, with `--metrics=extensive`.
    calls: Option<Vec<Histogram>>,
}

impl RequestDurations {
    fn new(is_extensive: bool) -> Self {
        let calls = || GrpcMethod::ALL.iter().map(|_| Histogram::new(CALL_BUCKETS)).collect();
        Self { requests: ByType::new(REQUEST_BUCKETS), calls: is_extensive.then(calls) }
    }

    pub fn observe(&self, of: RequestType, has_succeeded: bool, took: Duration) {
        self.requests.observe(of, has_succeeded, took);
    }

    pub fn observe_call(&self, method: GrpcMethod, took: Duration) {
        if let Some(calls) = &self.calls {
            calls[method as usize].observe_duration(took);
        }
    }

    fn add(&self, other: &Self) {
        self.requests.add(&other.requests);
        if let (Some(calls), Some(more)) = (&self.calls, &other.calls) {
            calls.iter().zip(more).for_each(|(sum, more)| sum.add(more));
        }
    }
}

/// The durations of all threads, and those of applying entries.
pub struct Durations {
    is_extensive: bool,
    threads: Mutex<Vec<Arc<RequestDurations>>>,
    /// Of requests that no connection thread proposed itself; these are rare.
    pub others: Mutex<Arc<RequestDurations>>,
    applies: ByType,
}

impl Durations {
    pub(super) fn new(is_extensive: bool) -> Self {
        let others = Arc::new(RequestDurations::new(is_extensive));
        let threads = Mutex::new(vec![Arc::clone(&others)]);
        Self { is_extensive, threads, others: Mutex::new(others), applies: ByType::new(APPLY_BUCKETS) }
    }

    /// For a new thread.
    pub fn for_thread(&self) -> Arc<RequestDurations> {
        let durations = Arc::new(RequestDurations::new(self.is_extensive));
        self.threads.lock().push(Arc::clone(&durations));
        durations
    }

    /// Only the thread that applies entries calls this.
    pub fn observe_apply(&self, kind: RequestKind, has_succeeded: bool, took: Duration) {
        self.applies.observe(RequestType::Kind(kind), has_succeeded, took);
    }

    pub(super) fn render(&self, page: &mut Page) {
        let name = "etcd_server_apply_duration_seconds";
        page.family(name, "histogram", "Time to apply an entry of the log, in seconds.");
        self.applies.render(page, name, "op", &[("version", "v3")]);
        let sum = RequestDurations::new(self.is_extensive);
        self.threads.lock().iter().for_each(|thread| sum.add(thread));
        let name = "etcd_server_request_duration_seconds";
        page.family(name, "histogram", "Time to answer a request, in seconds.");
        sum.requests.render(page, name, "type", &[]);
        let name = "etcd_server_range_duration_seconds";
        page.family(name, "histogram", "Time to answer a range, in seconds.");
        let ranges = &sum.requests.0[RequestType::Kind(RequestKind::Range).index()];
        for (success, histogram) in ["false", "true"].iter().zip(ranges) {
            if histogram.count() > 0 {
                histogram.render_samples(page, name, &[("success", success)]);
            }
        }
        let Some(calls) = &sum.calls else { return };
        let name = "grpc_server_handling_seconds";
        page.family(name, "histogram", "Time to answer a call, in seconds.");
        for (method, histogram) in GrpcMethod::ALL.iter().zip(calls) {
            histogram.render_samples(page, name, &method.labels());
        }
    }
}
