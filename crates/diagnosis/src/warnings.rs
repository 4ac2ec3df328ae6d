//! The warnings and errors that members have logged about themselves, and for which no other rule exists.
//!
//! A line tells what was true when it was logged. So it is quoted as evidence, and none of its text becomes advice.

use std::time::Duration;

use kvorum_api::kvorumpb::LoggedWarning;
use kvorum_base::golang::quote;
use kvorum_base::units::count;
use kvorum_telemetry::findings::words::lasted;
use kvorum_telemetry::findings::{Cause, Finding, Subject, warning_if};

use super::cluster::{Cluster, Member};

/// A logged error is a warning of the diagnosis for this long, and then a notice. A logged warning is always a notice:
/// it may be about something outside a healthy cluster, and scripts take the exit code of `why` for its health.
const ERROR_AGE_MILLISECONDS_MAX: u64 = 300_000;

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let all = cluster.answering().flat_map(|member| member.report.warnings.iter().map(move |one| (member, one)));
    all.map(|(member, warning)| finding(member, warning)).collect()
}

fn finding(member: &Member, warning: &LoggedWarning) -> Finding {
    let LoggedWarning { message, details, is_error, lines, age_milliseconds, .. } = warning;
    let severity = warning_if(*is_error && *age_milliseconds <= ERROR_AGE_MILLISECONDS_MAX);

    let times = if *lines > 1 { format!(" {} times, most recently", count(*lines)) } else { String::new() };
    let details = if details.is_empty() { String::new() } else { format!(": {details}") };
    let summary =
        format!("{} logged {}{times} {} ago{details}.", member.name, quote(message), lasted(*age_milliseconds));
    let finding = Finding::new(severity, Cause::LoggedWarning, Subject::Member(member.id), summary);
    finding.with_topic(message).last_seen(Duration::from_millis(*age_milliseconds))
}
