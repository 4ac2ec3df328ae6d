//! What a member records about itself, for operators. In reading order:
//!
//! - [`metrics`] has the counters, [`log`] writes etcd's log lines, and [`audit`] records who changed what; both write
//!   a [`rotating_file`], and neither lets a control character through (`escapes`).
//! - [`activity`] counts what clients do. [`timeline`] remembers when each log entry passed each stage, with which
//!   [`slow_requests`] explains a slow request.
//! - [`condition`] tells how the process is doing, [`progress`] how far long work has come, and [`outlook`]
//!   what runs out or expires, and the incidents of the last hour.
//! - [`findings`] are what the rules of the outlook, and those of `kvorum-diagnosis`, return.
//! - [`traces`]: distributed tracing.
//!
//! This crate observes. It decides nothing about replicated state, and knows neither the server nor its connections.

pub mod activity;
pub mod audit;
pub mod condition;
mod escapes;
pub mod findings;
pub mod limits;
pub mod log;
pub mod metrics;
pub mod outlook;
pub mod progress;
pub mod rotating_file;
pub mod slow_requests;
pub mod timeline;
pub mod traces;

/// Milliseconds since 1970.
pub fn unix_now() -> i64 {
    let since_1970 = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(since_1970.as_millis()).unwrap_or(i64::MAX)
}
