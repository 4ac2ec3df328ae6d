//! Findings that name who causes a problem, that pass on what members have logged, and that give the way to recover.

use kvorum_api::GrpcMethod;
use kvorum_api::kvorumpb::{
    ContactFailure, DuplicateMember, FailureKind, Intervention, LockQueue, LoggedWarning, Misconfiguration, Repair,
};

use super::*;

fn causes(found: &[Finding]) -> Vec<&str> {
    found.iter().map(|finding| &*finding.cause).collect()
}

#[test]
fn a_logged_line_is_a_notice_unless_it_is_a_recent_error() {
    let once = LoggedWarning {
        message: "failed to purge files".into(),
        details: "error=\"denied\"".into(),
        lines: 1,
        ..Default::default()
    };
    let repeated = LoggedWarning { lines: 3, lasted_milliseconds: 10_000, ..once.clone() };
    for (warning, severity) in [
        (once.clone(), Severity::Notice),
        (repeated, Severity::Notice),
        (LoggedWarning { is_error: true, ..once.clone() }, Severity::Warning),
        (LoggedWarning { is_error: true, age_milliseconds: 301_000, ..once }, Severity::Notice),
    ] {
        let found = findings_after(|reports| {
            for report in &mut reports[1..] {
                report.warnings = vec![warning.clone()];
            }
        });
        expect(
            &found,
            "logged-warning",
            &["m2 logged \"failed to purge files\"", "error=\"denied\"", "also concerns m3"],
        );
        assert_eq!(found[0].severity(), severity, "{warning:?}");
    }
}

#[test]
fn advice_in_a_logged_line_is_not_passed_on() {
    let advice = "run `kvorumctl member replace`";
    let line = LoggedWarning { message: "it happened".into(), hint: advice.into(), lines: 1, ..Default::default() };
    let found = findings_after(|reports| reports[1].warnings = vec![line]);
    expect(&found, "logged-warning", &["it happened"]);
    assert!(!format!("{found:?}").contains(advice), "{found:?}");
}

#[test]
fn a_repair_is_described_by_its_present_state() {
    let after = |age_milliseconds, awaits_promotion| {
        findings_after(|reports| reports[1].last_repair = Some(Repair { age_milliseconds, awaits_promotion }))
    };
    expect(&after(5_000, true), "repaired-member", &["m2 began to repair itself", "Keep it running"]);
    expect(&after(5_000, false), "repaired-member", &["m2 was repaired", "no further step"]);
    assert_eq!(after(5_000, false)[0].severity(), Severity::Notice);
    assert_eq!(after(86_400_000, false), []);
}

#[test]
fn the_job_that_compacts_is_named_beside_its_victims() {
    let compactions = |user: &str, calls, age_milliseconds| Intervention {
        method: GrpcMethod::Compact.path().into(),
        client: "10.0.0.9".into(),
        user: user.into(),
        calls,
        lasted_milliseconds: 30_000,
        age_milliseconds,
    };
    let found = findings_after(|reports| {
        let error = EtcdError::Compacted.text().into();
        reports[0].failed_calls =
            vec![FailedCalls { error, calls: 50, client: "10.0.0.7".into(), ..Default::default() }];
        reports[0].interventions = vec![compactions("earlier", 900, 600_000)];
        reports[1..].iter_mut().for_each(|one| one.interventions = vec![compactions("job", 20, 1_000)]);
    });
    expect(&found, "failing-requests", &["mostly from 10.0.0.7", "the user job from 10.0.0.9 called Compact 40 times"]);
}

#[test]
fn timeouts_that_do_not_fit_together_explain_elections() {
    let with_timeouts = |heartbeat: u64| {
        findings_after(|reports| {
            for (report, heartbeat) in reports.iter_mut().zip([100, 100, heartbeat]) {
                report.settings =
                    vec![format!("--heartbeat-interval={heartbeat}"), format!("--election-timeout={}", 10 * heartbeat)];
                of(activity(report)).leader_changes = 5;
            }
        })
    };
    for heartbeat in [10, 2_000] {
        assert_eq!(causes(&with_timeouts(heartbeat)), ["incompatible-timeouts", "different-settings"]);
    }
    assert_eq!(causes(&with_timeouts(250)), ["leader-changes", "different-settings"]);
}

#[test]
fn a_misconfiguration_is_one_warning_for_all_members_that_have_it() {
    let reported = Misconfiguration { problem: "A is ignored".into(), remedy: "rename it to B".into() };
    let found = findings_after(|reports| {
        reports[1..].iter_mut().for_each(|one| one.misconfigurations = vec![reported.clone()])
    });
    expect(&found, "misconfiguration", &["On m2, A is ignored. This also concerns m3."]);
    assert!(found.len() == 1 && found[0].severity() == Severity::Warning && found[0].advice.contains("rename it to B"));
}

#[test]
fn a_setting_that_a_release_does_not_report_is_no_difference() {
    let with = |values: &[&str]| {
        findings_after(|reports| {
            let setting = |value| vec![format!("--auth-token-ttl={value}")];
            reports.iter_mut().zip(values).for_each(|(report, value)| report.further_settings = setting(value));
        })
    };
    assert_eq!(with(&["300", "300"]), []);
    expect(&with(&["300", "5"]), "different-settings", &["m1 has --auth-token-ttl=300, m2 has --auth-token-ttl=5."]);
}

#[test]
fn a_second_process_explains_the_connections_that_end() {
    let found = findings_after(|reports| {
        reports[0].duplicates =
            vec![DuplicateMember { member_id: 3, addresses: vec!["10.0.0.3".into(), "10.0.0.4".into()] }];
        reports[2].contacts.iter_mut().for_each(|contact| contact.disconnections = 100);
    });
    expect(&found, "duplicate-member", &["Two processes run as m3", "from 10.0.0.3 and 10.0.0.4", "Stop the copy"]);
}

#[test]
fn a_long_queue_is_reported_once_with_its_holder() {
    let queue = LockQueue { name: "/jobs".into(), holder_lease: 0xab, waiters: 20, waited_milliseconds: 75_000 };
    let found =
        findings_after(|reports| reports.iter_mut().for_each(|report| report.lock_queues = vec![queue.clone()]));
    expect(&found, "long-lock-queue", &["20 clients", "\"/jobs\"", "lease revoke 00000000000000ab"]);
}

/// Five members without a leader, of which only the first two answer.
fn minority(kind: FailureKind) -> Vec<MemberReport> {
    let member = |id| MemberActivity { member_id: id, member_name: format!("m{id}"), leader: 0, ..healthy().remove(0) };
    let mut reports = reports(&(1..=5).map(member).collect::<Vec<_>>());
    for (report, (term, index)) in reports.iter_mut().zip([(3, 900), (4, 800)]) {
        (report.last_log_term, report.last_log_index) = (term, index);
        report.data_dir = "/my data".into();
    }
    for report in &mut reports[2..] {
        activity(report).unavailable = "no answer".into();
        report.set_unavailable_kind(kind);
    }
    reports
}

#[test]
fn a_lost_majority_is_recovered_from_the_newest_sound_log() {
    let mut reports = minority(FailureKind::TimedOut);
    let found = examine(0, reports.clone(), &[]).findings;
    assert_eq!(causes(&found), ["no-leader", "lost-majority"]);
    let words = [
        "Only if m3, m4 and m5 cannot come back",
        "in the pod of m2, while it runs: `kvorumutl recover --data-dir '/my data'`",
    ];
    expect(&found[1..], "lost-majority", &words);

    reports[1].damage = "a flipped bit".into();
    let found = examine(0, reports, &[]).findings;
    expect(&found[found.len() - 1..], "lost-majority", &["in the pod of m1"]);
}

#[test]
fn members_that_refuse_a_certificate_are_not_gone() {
    assert_eq!(causes(&examine(0, minority(FailureKind::Tls), &[]).findings), ["no-leader"]);

    let refusing = |id| SilentEndpoint {
        endpoint: format!("m{id}:2379"),
        reason: "unknown authority".into(),
        kind: FailureKind::Tls.into(),
        ..SilentEndpoint::default()
    };
    let found = examine(0, minority(FailureKind::TimedOut), &[3, 4, 5].map(refusing)).findings;
    assert_eq!(causes(&found), ["no-leader", "unreachable-endpoint"]);
    expect(&found[1..], "unreachable-endpoint", &["m3:2379 (unknown authority)", "also concerns m4 and m5"]);
    let text = expect(&found[..1], "no-leader", &["could not ask m3 at m3:2379 either: unknown authority."]);
    assert!(!text.contains("their endpoints"), "{text}");
}

#[test]
fn a_host_name_that_leads_to_an_old_address() {
    let found = findings_after(|reports| {
        let contact = &mut reports[0].contacts[1];
        (contact.failure, contact.failing_milliseconds) = ("dial: i/o timeout".into(), 8_000);
        let failure = ContactFailure {
            member_id: 3,
            kind: FailureKind::TimedOut.into(),
            resolved: vec!["10.0.0.3".into()],
            caller: "10.0.0.33".into(),
        };
        reports[0].contact_failures = vec![failure];
    });
    expect(&found, "broken-link", &["of m3 resolves to 10.0.0.3, but m3 connects from 10.0.0.33", "/etc/hosts on m1"]);
}

#[test]
fn a_slow_network_names_what_loads_it() {
    for (own, words) in [(1_000_000, "another program there"), (50_000_000, "the busiest client is 10.0.0.7")] {
        let found = findings_after(|reports| {
            (reports[0].machine_network_bytes, reports[0].network_bytes) = (60_000_000, own);
            activity(&mut reports[0]).links.iter_mut().for_each(|link| link.round_trip_microseconds = 400_000);
        });
        expect(
            &found,
            "slow-network",
            &["The machine of m1 moves 1.0 MB a second", words, "`kvorumctl move-leader 2`"],
        );
    }
}

#[test]
fn expensive_logins_that_fail_need_the_right_password() {
    let found = findings_after(|reports| {
        let condition = of(activity(&mut reports[0]));
        (condition.logins, condition.login_microseconds) = (400, 30_000_000);
        let error = EtcdError::AuthFailed.text().into();
        reports[0].failed_calls = vec![FailedCalls { error, calls: 390, user: "app".into(), ..Default::default() }];
    });
    expect(&found[..1], "expensive-logins", &["wrong password, mostly those of the user app", "the current password"]);
}
