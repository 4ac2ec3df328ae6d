//! Problems that have ended follow those that last, and do not hide them.

use kvorum_api::kvorumpb::incident::Kind;
use kvorum_api::kvorumpb::{Incident, Outlook};

use super::*;

const NOW: i64 = 1_000_000;

fn incident(kind: Kind, age_seconds: i64) -> Incident {
    let at = NOW - age_seconds * 1_000;
    Incident { kind: kind.into(), began_milliseconds: at, ended_milliseconds: at, count: 1, ..Incident::default() }
}

fn failing(error: &str, age_milliseconds: u64, lasted_milliseconds: u64) -> Vec<FailedCalls> {
    let calls = 30_000;
    vec![FailedCalls { error: error.to_owned(), calls, age_milliseconds, lasted_milliseconds, ..Default::default() }]
}

/// The causes of what is wrong now, and of what has ended, after a change to the second member.
fn causes(incidents: &[Incident], change: impl FnOnce(&mut MemberReport)) -> [String; 2] {
    let mut reports = reports(&healthy());
    reports[1].outlook = Some(Outlook { now_milliseconds: NOW, incidents: incidents.to_vec(), ..Outlook::default() });
    change(&mut reports[1]);
    let answer = examine(0, reports, &[]);
    let causes: Vec<String> = answer.findings.into_iter().map(|finding| finding.cause).collect();
    let (present, ended) = causes.split_at(causes.len() - answer.ended_findings as usize);
    [present.join(" "), ended.join(" ")]
}

#[test]
fn what_is_wrong_now_comes_first_and_then_the_latest() {
    let incidents = [Kind::Pause; 3].map(|kind| incident(kind, 100));
    let found = causes(&[&incidents[..], &[incident(Kind::DiskStall, 30)]].concat(), |report| {
        report.contacts[0].disconnections = 5;
        report.disconnection_ages_milliseconds = vec![50_000, 100];
        report.failed_calls = failing(EtcdError::AuthFailed.text(), 100, 15_000);
    });
    assert_eq!(found, ["failing-requests", "recent-disk-stall flapping-member recent-pause"]);
}

#[test]
fn a_crash_loop_lasts_between_its_crashes() {
    assert_eq!(causes(&[2].map(|age| incident(Kind::Crash, age)), |_| ()), ["", "recent-crash"]);
    assert_eq!(causes(&[8, 5, 2].map(|age| incident(Kind::Crash, age)), |_| ()), ["recent-crash", ""]);
}

#[test]
fn a_disk_that_is_fast_again_does_not_explain_present_timeouts() {
    let after_slow_disk = |recent_sync_microseconds| {
        causes(&[incident(Kind::SlowDisk, 20)], |report| {
            of(activity(report)).log_sync_microseconds = 2_000_000_000;
            report.recent_sync_microseconds = recent_sync_microseconds;
            report.failed_calls = failing(EtcdError::Timeout.text(), 100, 15_000);
        })
    };
    assert_eq!(after_slow_disk(100_000), ["slow-disk", ""]);
    assert_eq!(after_slow_disk(1_000), ["failing-requests", "slow-disk"]);
}

#[test]
fn a_load_has_ended_ten_seconds_after_its_peak() {
    let with_logins_in = |index: usize| {
        causes(&[], |report| {
            let condition = of(activity(report));
            (condition.logins, condition.login_microseconds) = (300, 20_000_000);
            activity(report).intervals[index] = interval(6_000, &[(Stage::Login, 20_000_000)]);
        })
    };
    assert_eq!(with_logins_in(8), ["expensive-logins", ""]);
    assert_eq!(with_logins_in(7), ["", "expensive-logins"]);
}

#[test]
fn the_failures_of_one_command_are_no_warning() {
    for (lasted_milliseconds, severity) in [(200, Severity::Notice), (5_000, Severity::Warning)] {
        let failed = failing(EtcdError::AuthFailed.text(), 100, lasted_milliseconds);
        assert_eq!(findings_after(|reports| reports[1].failed_calls = failed)[0].severity(), severity);
    }
}
