//! Log lines about requests that take long, with etcd's messages and fields. They name keys, but never values.

use std::time::{Duration, Instant};

use kvorum_api::fields::{bytes_field, bytes_fields};
use kvorum_api::kvorumpb::Stage;
use kvorum_base::clock::ExactTime;
use kvorum_base::golang::{duration_text, quote};
use kvorum_base::repeats::RepeatLimit;
use kvorum_store::RequestKind;

use crate::activity::StageTimes;
use crate::limits::{SLOW_REQUEST_LINES_PER_SECOND_MAX, SLOW_REQUEST_TEXT_BYTES_MAX};
use crate::metrics::Metrics;
use crate::timeline::Timeline;

/// Times the entries of one round of applying.
pub struct ApplyTiming<'a> {
    metrics: &'a Metrics,
    expected: Duration,
    last: Instant,
    /// Duration and content of slow requests, to be logged once no lock is held.
    slow: Vec<(Duration, String)>,
}

impl<'a> ApplyTiming<'a> {
    pub fn new(metrics: &'a Metrics, expected: Duration) -> Self {
        Self { metrics, expected, last: Instant::now(), slow: Vec::new() }
    }

    /// An entry was applied: its kind and whether it succeeded, if it was a request, and its content.
    pub fn record(&mut self, request: Option<(RequestKind, bool)>, data: &[u8]) {
        let now = Instant::now();
        let took = now - std::mem::replace(&mut self.last, now);
        let Some((kind, has_succeeded)) = request else { return };
        self.metrics.durations.observe_apply(kind, has_succeeded, took);
        if took > self.expected && self.slow.len() < SLOW_REQUEST_LINES_PER_SECOND_MAX as usize {
            // Puts, deletes and transactions have the fields 4 to 6.
            let message = (4..=6).find_map(|field| bytes_field(data, field));
            self.slow.push((took, describe(kind, message.unwrap_or_default())));
        }
    }

    /// When the last entry was applied.
    pub fn last(&self) -> Instant {
        self.last
    }

    /// Logs the slow requests, and notes them in the timeline as a reason for others to be slow. `now` is the moment at
    /// which the round ended.
    pub fn log_slow(self, now: ExactTime, timeline: &Timeline) {
        for (took, request) in self.slow {
            timeline.record_background(now, took, || shortened(format!("the member applied {request}")));
            self.metrics.slow_apply_total.increment();
            warn_of_slow_apply(took, self.expected, "", &request, None, &SlowReason::default());
        }
    }
}

/// Why a request was slow, for the log.
#[derive(Default)]
pub struct SlowReason {
    pub sentence: Option<String>,
    pub stages: StageTimes,
}

impl SlowReason {
    /// The time spent in a stage; `None` if there was none.
    pub fn stage(&self, stage: Stage) -> Option<String> {
        let took = Duration::from_micros(self.stages.microseconds(stage));
        (!took.is_zero()).then(|| duration_text(took))
    }
}

/// Logs that a request took long to apply, or to read. `prefix` says which, as in etcd. `reason` says what it
/// waited for.
pub fn warn_of_slow_apply(
    took: Duration,
    expected: Duration,
    prefix: &str,
    request: &str,
    response_bytes: Option<usize>,
    reason: &SlowReason,
) {
    static LIMIT: RepeatLimit = RepeatLimit::per_second(SLOW_REQUEST_LINES_PER_SECOND_MAX);
    LIMIT.report(|repeated| {
        let response = response_bytes.map(|bytes| format!("size:{bytes}")).unwrap_or_default();
        tracing::warn!(
            for_why = false,
            took = duration_text(took).as_str(),
            "expected-duration" = duration_text(expected).as_str(),
            prefix,
            request,
            response = response.as_str(),
            reason = reason.sentence.as_deref(),
            login = reason.stage(Stage::Login),
            confirmation = reason.stage(Stage::Confirmation),
            reader = reason.stage(Stage::Reader),
            reply = reason.stage(Stage::Reply),
            repeated,
            "apply request took too long"
        );
    });
}

/// The text, or its beginning if it is too long to be remembered.
pub fn shortened(mut text: String) -> String {
    if text.len() > SLOW_REQUEST_TEXT_BYTES_MAX {
        let end = (0..=SLOW_REQUEST_TEXT_BYTES_MAX).rev().find(|end| text.is_char_boundary(*end));
        text.truncate(end.unwrap_or(0));
        text.push('…');
    }
    text
}

/// Describes a request in the log by its kind and keys.
fn describe(kind: RequestKind, message: &[u8]) -> String {
    format!("{}:<{}>", kind.field(), describe_content(kind, message))
}

/// Describes a request by its keys. `message` may be cut off: then the keys may be too.
pub fn describe_content(kind: RequestKind, message: &[u8]) -> String {
    let text = |field| bytes_field(message, field).map(|bytes| quote(&*String::from_utf8_lossy(bytes)));
    let key = || text(1).unwrap_or_else(|| "\"\"".to_owned());
    match kind {
        RequestKind::Put => format!("key:{}", key()),
        RequestKind::Range | RequestKind::DeleteRange => match text(2) {
            Some(end) => format!("key:{} range_end:{end}", key()),
            None => format!("key:{}", key()),
        },
        RequestKind::Txn => first_txn_key(message)
            .map_or_else(String::new, |key| format!("first key:{}", quote(&*String::from_utf8_lossy(key)))),
        _ => String::new(),
    }
}

/// The first key of a request, and whether it has no others.
pub fn first_key(kind: RequestKind, message: &[u8]) -> Option<(&[u8], bool)> {
    match kind {
        RequestKind::Put => Some((bytes_field(message, 1)?, true)),
        RequestKind::Range | RequestKind::DeleteRange => {
            Some((bytes_field(message, 1)?, bytes_field(message, 2).is_none()))
        }
        RequestKind::Txn => Some((first_txn_key(message)?, true)),
        _ => None,
    }
}

/// The key of the first comparison of a transaction, or else of its first operation.
fn first_txn_key(txn: &[u8]) -> Option<&[u8]> {
    const COMPARE_KEY: u64 = 3;
    if let Some(compare) = bytes_fields(txn, 1).next() {
        return bytes_field(compare, COMPARE_KEY);
    }
    let operation = bytes_fields(txn, 2).next()?;
    (1..=3).find_map(|kind| bytes_field(operation, kind)).and_then(|operation| bytes_field(operation, 1))
}

#[cfg(test)]
mod tests {
    use kvorum_api::etcdserverpb::request_op::Request;
    use kvorum_api::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
    use prost::Message;

    use super::*;

    #[test]
    fn requests_are_described_by_their_keys() {
        let range = RangeRequest { key: "a\n".into(), range_end: "b".into(), ..Default::default() };
        assert_eq!(describe(RequestKind::Range, &range.encode_to_vec()), r#"range:<key:"a\n" range_end:"b">"#);
        let put = PutRequest { key: "long key".into(), value: "secret".into(), ..Default::default() };
        let message = put.encode_to_vec();
        assert_eq!(describe(RequestKind::Put, &message), r#"put:<key:"long key">"#);
        assert_eq!(describe(RequestKind::Put, &message[..6]), r#"put:<key:"long">"#);
        let twice = [&b"\x0a\x05decoy\x7d1234"[..], &message].concat();
        assert_eq!(describe(RequestKind::Put, &twice), r#"put:<key:"long key">"#);
        let op = RequestOp { request: Some(Request::RequestPut(put)) };
        let mut txn = TxnRequest { success: vec![op], ..Default::default() };
        assert_eq!(describe(RequestKind::Txn, &txn.encode_to_vec()), r#"txn:<first key:"long key">"#);
        txn.compare = vec![Compare { result: 1, key: "compared".into(), ..Default::default() }];
        assert_eq!(describe(RequestKind::Txn, &txn.encode_to_vec()), r#"txn:<first key:"compared">"#);
        assert_eq!(describe(RequestKind::LeaseGrant, b""), "lease_grant:<>");
    }
}
