//! A unary call that ends: what it waited for, in the metrics, the log and the member's records.

use std::cell::{OnceCell, RefCell};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use kvorum_api::kvorumpb::{SlowRequest, Stage};
use kvorum_api::status::Status;
use kvorum_api::{Code, GrpcMethod};
use kvorum_base::calendar::utc_text;
use kvorum_base::clock::microseconds;
use kvorum_base::golang::duration_text;
use kvorum_base::repeats::RepeatLimit;
use kvorum_member::core::Core;
use kvorum_store::RequestKind;
use kvorum_telemetry::activity::{CallNames, Load, StageTimes, ThreadActivity, failures, interventions};
use kvorum_telemetry::limits::SLOW_REQUEST_LINES_PER_SECOND_MAX;
use kvorum_telemetry::metrics::{RequestDurations, RequestType, is_proposal_failure};
use kvorum_telemetry::slow_requests::{SlowReason, shortened, warn_of_slow_apply};
use kvorum_telemetry::timeline::{Slow, Wait};
use kvorum_telemetry::traces::{TracedCall, is_described};
use kvorum_telemetry::unix_now;

use crate::limits::TRACED_REQUEST_BYTES_MAX;
use crate::transport::CallRecord;

/// Faster requests are not among the slowest of the day.
const REMEMBERED_TIME_MIN: Duration = Duration::from_millis(10);

/// With fewer keys, their number does not explain why a request was slow.
const EXPLAINING_KEYS_MIN: i64 = 1_000;

pub struct EndedCall<'a> {
    core: &'a Core,
    method: GrpcMethod,
    record: &'a CallRecord,
    took: Duration,
    /// The size of the response, or the error.
    result: Result<usize, &'a Status>,
    /// What the call waited for, longest first.
    waits: OnceCell<Vec<(Wait, Duration)>>,
    reason: OnceCell<SlowReason>,
}

impl<'a> EndedCall<'a> {
    /// A call that ends now.
    pub fn new(core: &'a Core, method: GrpcMethod, record: &'a CallRecord, result: Result<usize, &'a Status>) -> Self {
        let took = record.began.elapsed();
        Self { core, method, record, took, result, waits: OnceCell::new(), reason: OnceCell::new() }
    }

    pub fn observe(&self, durations: &RequestDurations) {
        durations.observe_call(self.method, self.took);
        if let Some(request_type) = self.record.measured_as {
            // As in etcd, a request that was refused when it was applied has succeeded.
            let is_failure = |status: &Status| request_type.is_read() || is_proposal_failure(status.code);
            durations.observe(request_type, !self.result.is_err_and(is_failure), self.took);
        }
    }

    /// Logs a slow call, with etcd's messages and fields.
    pub fn log_if_slow(&self) {
        let core = self.core;
        let took = self.took;
        let prefix = match self.record.measured_as {
            Some(RequestType::Kind(RequestKind::Range)) => "read-only range ",
            Some(RequestType::ReadOnlyTxn) => "read-only txn ",
            _ => "",
        };
        let expected = core.config.requests.warning_apply_duration;
        if !prefix.is_empty() && took > expected {
            core.metrics.slow_apply_total.increment();
            let content = self.record.content(self.method);
            warn_of_slow_apply(took, expected, prefix, &content, self.result.ok(), self.reason());
        }
        if took > core.config.requests.warning_unary_request_duration {
            self.warn();
        }
    }

    fn warn(&self) {
        static LIMIT: RepeatLimit = RepeatLimit::per_second(SLOW_REQUEST_LINES_PER_SECOND_MAX);
        LIMIT.report(|repeated| {
            let record = self.record;
            let reason = self.reason();
            let start_time = SystemTime::now().checked_sub(self.took).unwrap_or(SystemTime::UNIX_EPOCH);
            tracing::warn!(
                for_why = false,
                "start time" = utc_text(start_time).as_str(),
                "time spent" = duration_text(self.took).as_str(),
                remote = record.remote().map(|remote| remote.to_string()),
                "response type" = self.method.path(),
                "request count" = record.counts.operations,
                "request size" = record.request_bytes,
                "response count" = record.counts.keys,
                "response size" = self.result.unwrap_or(0),
                "request content" = record.content(self.method).as_str(),
                error = self.result.err().map(|status| &*status.message),
                reason = reason.sentence.as_deref(),
                login = reason.stage(Stage::Login),
                turn = reason.stage(Stage::Turn),
                disk = reason.stage(Stage::Disk),
                replication = reason.stage(Stage::Replication),
                apply = reason.stage(Stage::Apply),
                confirmation = reason.stage(Stage::Confirmation),
                reader = reason.stage(Stage::Reader),
                reply = reason.stage(Stage::Reply),
                repeated,
                "request stats"
            );
        });
    }

    /// The user that a login names, if there is one: strangers must not choose what administrators see.
    fn known_login(&self) -> Option<String> {
        let name = (self.method == GrpcMethod::Authenticate).then(|| self.record.login_name()).flatten()?;
        self.core.reader.auth().password_hash(&name).is_ok().then_some(name)
    }

    /// Whether this is the read of `etcdctl endpoint health`, which takes a missing permission for success.
    fn is_health_probe(&self, status: &Status) -> bool {
        self.method == GrpcMethod::Range
            && status.code == Code::PermissionDenied
            && self.record.first_key(self.method).is_some_and(|(key, is_single)| is_single && key == b"health")
    }

    /// Counts the call in the records of its thread and, if it was slow, of the member.
    pub fn count(&self, thread: &RefCell<ThreadActivity>) {
        let took = if waits_for_others(self.method) { Duration::ZERO } else { self.took };
        let load = Load {
            calls: 1,
            received_bytes: self.record.request_bytes as u64,
            sent_bytes: self.result.unwrap_or(0) as u64,
            microseconds: microseconds(took),
        };
        let failure = self.result.err().filter(|status| !self.is_health_probe(status));
        let weight = thread.borrow_mut().count(&load, failure.is_some());
        if self.result.is_ok() && interventions::affects_others(self.method) {
            let client = self.record.remote().map(|remote| remote.ip());
            let user = self.record.user.as_deref().unwrap_or_default();
            self.core.records.activity.interventions.record(self.core.now(), self.method, client, user);
        }
        if let Some(status) = failure {
            let login = self.known_login();
            let user = self.record.user.as_deref().or(login.as_deref()).map(str::as_bytes);
            let caller = failures::Caller::new(self.method, self.record.remote().map(|remote| remote.ip()), user);
            self.core.count_failures(failures::error_of(status), caller, 1);
        }
        if weight > 0 {
            // Callers without an account must not choose what administrators see.
            let is_stranger = self.record.user.is_none() && self.core.reader.auth_generation() != 0;
            let key = self.record.first_key(self.method).filter(|_| !is_stranger);
            let login = self.result.ok().and_then(|_| self.known_login());
            let names = CallNames {
                method: self.method,
                user: self.record.user.as_deref().or(login.as_deref()).map(str::as_bytes),
                client: self.record.remote().map(|remote| remote.ip()),
                key: key.map(|(key, _)| key),
                is_single_key: key.is_some_and(|(_, is_single)| is_single),
            };
            let stages = if took.is_zero() { StageTimes::default() } else { self.stages() };
            thread.borrow_mut().add_details(&names, &load, &stages, weight);
        }
        if took >= REMEMBERED_TIME_MIN {
            self.remember(&load);
        }
    }

    /// Queues the call for the collector of traces, if it is traced.
    pub fn trace(&self) {
        let Some(trace) = &self.record.trace else { return };
        let waits = self.core.records.timeline.waits_in_order(&self.times());
        let shown_bytes = if is_described(self.method) { TRACED_REQUEST_BYTES_MAX } else { 0 };
        let call = TracedCall {
            trace: trace.clone(),
            error: self.result.err().map(|status| (status.code, shortened(status.message.to_string()))),
            ended: SystemTime::now(),
            took: self.took,
            stages: waits.into_iter().map(|(wait, time)| (wait.stage(), time)).collect(),
            request: Bytes::copy_from_slice(self.record.request_start(shown_bytes)),
            request_bytes: self.record.request_bytes,
            user: self.record.user.clone(),
            client: self.record.remote(),
        };
        call.queue();
    }

    fn remember(&self, load: &Load) {
        let now = self.core.clock.exact_time(self.record.began + self.took).rounded_down();
        let slowest = &self.core.records.activity.slowest;
        if !slowest.lock().would_keep(now, self.method, load.microseconds) {
            return;
        }
        let sentence = self.reason().sentence.as_deref().unwrap_or("the cause is unknown");
        let request = SlowRequest {
            member_id: self.core.config.member_id.0,
            ended_milliseconds: unix_now(),
            microseconds: load.microseconds,
            method: self.method.path().to_owned(),
            user: shortened(self.record.user.as_deref().unwrap_or_default().to_owned()),
            client: self.record.remote().map(|remote| remote.to_string()).unwrap_or_default(),
            content: shortened(self.record.content(self.method)),
            received_bytes: load.received_bytes,
            sent_bytes: load.sent_bytes,
            error: shortened(self.result.err().map(|status| status.message.to_string()).unwrap_or_default()),
            stages: self.reason().stages.longest_first(),
            reason: shortened(sentence.to_owned()),
            keys: u64::try_from(self.record.counts.keys).unwrap_or(0),
        };
        slowest.lock().add(now, self.method, request);
    }

    fn times(&self) -> Slow {
        let record = self.record;
        let waited = &self.record.waited;
        let began = self.core.clock.exact_time(record.began);
        // In whole microseconds, as the others.
        let took = (began + self.took) - began;
        let is_login = self.method == GrpcMethod::Authenticate;
        Slow {
            began,
            ended: began + took,
            entry_index: record.entry_index,
            is_read: !record.is_in_log && record.measured_as.is_none_or(RequestType::is_read),
            login: if is_login { took } else { Duration::from_micros(waited.login.into()) },
            confirmation: Duration::from_micros(waited.confirmation.into()),
            database: Duration::from_micros(waited.database.into()),
            client: Duration::from_micros(waited.client.into()),
            leads: self.core.leader() == Some(self.core.config.member_id),
        }
    }

    fn waits(&self) -> &[(Wait, Duration)] {
        self.waits.get_or_init(|| self.core.records.timeline.waits(&self.times()))
    }

    fn stages(&self) -> StageTimes {
        let mut stages = StageTimes::default();
        self.waits().iter().for_each(|(wait, took)| stages.add(wait.stage(), microseconds(*took)));
        stages
    }

    fn reason(&self) -> &SlowReason {
        self.reason.get_or_init(|| {
            let sentence = self.core.records.timeline.explain(&self.times(), self.waits());
            SlowReason { sentence: sentence.map(|sentence| sentence + &self.size_text()), stages: self.stages() }
        })
    }

    /// Tells how much a request did, if that was much.
    fn size_text(&self) -> String {
        match (self.method, self.record.counts.keys) {
            (_, ..EXPLAINING_KEYS_MIN) => String::new(),
            (GrpcMethod::DeleteRange | GrpcMethod::Txn, keys) => format!("; it deleted {keys} keys"),
            (_, keys) => {
                format!("; {keys} keys are in its range, and the reply has {} bytes", self.result.unwrap_or(0))
            }
        }
    }
}

/// Whether a call normally lasts as long as other clients or members make it last, so that its time says nothing about
/// this member.
fn waits_for_others(method: GrpcMethod) -> bool {
    use GrpcMethod as M;
    matches!(method, M::Lock | M::Campaign | M::Activity | M::SlowRequests | M::Diagnose | M::Examine | M::Report)
}
