//! The plain HTTP pages of the client port: `/health`, `/livez`, `/readyz`, `/version`, `/metrics`, `/debug/vars`.
//! Bodies, status codes and headers are those of etcd 3.7.1. A page is a function of the request and a
//! [`HealthSource`]; this module uses no sockets.
//!
//! The only state that pages change are the counters of health checks.

use std::borrow::Cow;
use std::future::Future;
use std::sync::LazyLock;

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use kvorum_api::ETCD_VERSION;
use kvorum_base::repeats::RepeatLimits;
use kvorum_base::urls::parse_query;
use kvorum_net::pages::{METRICS_TEXT, TEXT, answer, failure, health_body, set_nosniff};
use kvorum_telemetry::metrics::Metrics;

/// Why a check of a member's health failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Unhealthy {
    #[error("alarm activated: CORRUPT")]
    Corrupt,
    #[error("not supported for learner")]
    Learner,
    #[error("this member cannot take writes: {0}")]
    Stuck(String),
    /// The message of the status that a client would get.
    #[error("{0}")]
    ReadFailed(Cow<'static, str>),
}

/// Supplies a member's state to the pages.
pub trait HealthSource {
    /// Whether a leader is known.
    fn has_leader(&self) -> bool;
    fn is_learner(&self) -> bool;
    /// What to tell an operator if the member's files have lost their paths, or its database is damaged.
    fn unusable_files(&self) -> Option<String> {
        None
    }
    /// The kinds of the active alarms: `NOSPACE`, `CORRUPT` or `UNKNOWN`.
    fn alarms(&self) -> Vec<&'static str>;
    /// Does a linearizable read of one key, within the request timeout; its error is etcd's text. Also fails while the
    /// member is stuck and cannot take writes.
    fn linearizable_read(&self) -> impl Future<Output = Result<(), Unhealthy>>;
    /// Does a serializable read, from this member alone.
    fn serializable_read(&self) -> impl Future<Output = Result<(), Unhealthy>>;
    /// The cluster version such as `3.7.0`, once decided.
    fn cluster_version(&self) -> Option<String>;
    /// The storage version such as `3.7.0`, once known.
    fn storage_version(&self) -> Option<String>;
    /// The body of `/debug/vars`.
    fn variables(&self) -> String;
    /// The body of `/metrics`.
    fn metrics_page(&self, metrics: &Metrics) -> String;
}

/// The checks of `/livez` and `/readyz`, in the order of their verbose output (etcd's order is random).
const LIVEZ: &[Check] = &[Check::SerializableRead];
const READYZ: &[Check] = &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }

    async fn run(self, source: &impl HealthSource) -> Result<(), Unhealthy> {
        match self {
            Check::DataCorruption if source.alarms().contains(&"CORRUPT") => Err(Unhealthy::Corrupt),
            Check::NonLearner if source.is_learner() => Err(Unhealthy::Learner),
            Check::DataCorruption | Check::NonLearner => Ok(()),
            Check::SerializableRead => source.serializable_read().await,
            Check::LinearizableRead => source.linearizable_read().await,
        }
    }
}

/// Answers one request on a port of `--listen-metrics-urls`, which has fewer pages.
pub async fn respond_to_metrics_port(
    source: &impl HealthSource,
    metrics: &Metrics,
    method: &Method,
    target: &str,
) -> Response<Bytes> {
    if matches!(target.split('?').next(), Some("/version" | "/debug/vars")) {
        return failure(StatusCode::NOT_FOUND, "404 page not found");
    }
    respond(source, metrics, method, target).await
}

/// Answers one request. `target` is path and query as in the request line. The HTTP layer drops the body for HEAD
/// requests and adds `Date` and `Content-Length`.
pub async fn respond(source: &impl HealthSource, metrics: &Metrics, method: &Method, target: &str) -> Response<Bytes> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let page = match path {
        "/health" | "/version" | "/debug/vars" => Page::Single,
        "/livez" => Page::Checks("livez", LIVEZ),
        "/readyz" => Page::Checks("readyz", READYZ),
        "/metrics" => return answer(StatusCode::OK, METRICS_TEXT, source.metrics_page(metrics)),
        _ => match sub_page(path) {
            Some(page) => page,
            None => return failure(StatusCode::NOT_FOUND, "404 page not found"),
        },
    };
    if method != Method::GET {
        let mut response = failure(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        response.headers_mut().insert(http::header::ALLOW, http::HeaderValue::from_static("GET"));
        return response;
    }
    let query = parse_query(query);
    match page {
        Page::Single if path == "/version" => version(source),
        Page::Single if path == "/debug/vars" => {
            answer(StatusCode::OK, "application/json; charset=utf-8", source.variables())
        }
        Page::Single => health(source, metrics, &query).await,
        Page::Checks(kind, checks) => {
            let excluded: Vec<&str> = if path[1..] == *kind { excluded(&query).collect() } else { Vec::new() };
            let checks = checks.iter().copied().filter(|check| !excluded.contains(&check.name()));
            run_checks(source, metrics, kind, checks, query.iter().any(|(name, _)| name == "verbose")).await
        }
    }
}

enum Page {
    Single,
    Checks(&'static str, &'static [Check]),
}

/// The page of a single check, such as `/readyz/linearizable_read`.
fn sub_page(path: &str) -> Option<Page> {
    let (kind, name) = path.strip_prefix('/')?.split_once('/')?;
    let (kind, checks) = match kind {
        "livez" => ("livez", LIVEZ),
        "readyz" => ("readyz", READYZ),
        _ => return None,
    };
    let index = checks.iter().position(|check| check.name() == name)?;
    Some(Page::Checks(kind, &checks[index..=index]))
}

fn version(source: &impl HealthSource) -> Response<Bytes> {
    let cluster = source.cluster_version().unwrap_or_else(|| "not_decided".to_owned());
    let storage = source.storage_version().unwrap_or_else(|| "unknown".to_owned());
    let body = format!(r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{cluster}","storage":"{storage}"}}"#);
    answer(StatusCode::OK, "application/json", body)
}

/// Probes ask every few seconds, and anybody may ask: each failure is logged once a minute.
static FAILED_CHECKS: LazyLock<RepeatLimits> = LazyLock::new(|| RepeatLimits::per_minute(1));

async fn health(source: &impl HealthSource, metrics: &Metrics, query: &[(String, String)]) -> Response<Bytes> {
    let excluded: Vec<&str> = excluded(query).collect();
    let first_serializable = query.iter().find(|(name, _)| name == "serializable");
    let serializable = first_serializable.is_some_and(|(_, value)| value == "true");
    let alarm = source.alarms().into_iter().find(|alarm| !excluded.contains(alarm));
    let reason = if let Some(alarm) = alarm {
        Some(format!("ALARM {alarm}"))
    } else if let Some(text) = source.unusable_files().filter(|_| !serializable) {
        // Liveness probes ask with `serializable`, and a restart would destroy the data.
        Some(Unhealthy::Stuck(text).to_string())
    } else if !serializable && !source.has_leader() {
        Some("RAFT NO LEADER".to_owned())
    } else {
        let read = if serializable { source.serializable_read().await } else { source.linearizable_read().await };
        read.err().map(|error| format!("RANGE ERROR:{error}"))
    };
    match reason {
        None => {
            metrics.health_success.increment();
            answer(StatusCode::OK, TEXT, health_body(None))
        }
        Some(reason) => {
            metrics.health_failures.increment();
            let body = health_body(Some(&reason));
            FAILED_CHECKS.report(&reason, |repeated| {
                tracing::warn!(for_why = false, output = body.as_str(), "status-code" = 503, repeated, "/health error");
            });
            failure(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}

async fn run_checks(
    source: &impl HealthSource,
    metrics: &Metrics,
    kind: &str,
    checks: impl Iterator<Item = Check>,
    verbose: bool,
) -> Response<Bytes> {
    let mut report = String::new();
    let mut healthy = true;
    for check in checks {
        let result = check.run(source).await;
        metrics.record_health_check(kind, check.name(), result.is_ok());
        match result {
            Ok(()) => report.push_str(&format!("[+]{} ok\n", check.name())),
            Err(error) => {
                healthy = false;
                report.push_str(&format!("[-]{} failed: {error}\n", check.name()));
            }
        }
    }
    if !healthy {
        FAILED_CHECKS.report(&report, |repeated| {
            tracing::error!(
                for_why = false,
                path = format!("/{kind}").as_str(),
                reason = report.as_str(),
                "status-code" = 503,
                repeated,
                "Health check error"
            );
        });
        return failure(StatusCode::SERVICE_UNAVAILABLE, &report);
    }
    let body = if verbose { format!("{report}ok\n") } else { "ok\n".to_owned() };
    let mut response = answer(StatusCode::OK, TEXT, body);
    set_nosniff(&mut response);
    response
}

fn excluded(query: &[(String, String)]) -> impl Iterator<Item = &str> {
    query.iter().filter(|(name, value)| name == "exclude" && !value.is_empty()).map(|(_, value)| value.as_str())
}

#[cfg(test)]
mod tests;
