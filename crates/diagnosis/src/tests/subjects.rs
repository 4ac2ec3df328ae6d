//! What a finding names, and which other findings it hides.

use kvorum_api::kvorumpb::{ContactFailure, FailureKind, Outlook, PrefixShare, Reserve, reserve::Kind};
use kvorum_telemetry::outlook::reserves::{INDEX, QUOTA, reserve};

use super::*;

fn causes(found: &[Finding]) -> Vec<(&str, u64)> {
    found.iter().map(|finding| (&*finding.cause, finding.member_id)).collect()
}

fn slow_down_disk(report: &mut MemberReport) {
    of(activity(report)).log_sync_microseconds = 2_000_000_000;
}

fn stop(report: &mut MemberReport, kind: FailureKind, reason: &str) {
    activity(report).unavailable = reason.to_owned();
    report.set_unavailable_kind(kind);
}

#[test]
fn a_cause_on_one_member_hides_nothing_on_another() {
    let lagging = |index: usize| {
        findings_after(|reports| {
            slow_down_disk(&mut reports[1]);
            activity(&mut reports[index]).applied_index = 10_000;
        })
    };
    assert_eq!(causes(&lagging(1)), [("slow-disk", 2)]);
    assert_eq!(causes(&lagging(2)), [("slow-disk", 2), ("lagging-member", 3)]);
}

#[test]
fn a_learner_explains_nothing_about_the_cluster() {
    let with_slow_third = |is_learner: bool| {
        findings_after(|reports| {
            reports.iter_mut().for_each(|report| report.members[2].is_learner = is_learner);
            slow_down_disk(&mut reports[2]);
            of(activity(&mut reports[0])).leader_changes = 5;
        })
    };
    assert_eq!(causes(&with_slow_third(false)), [("slow-disk", 3)]);
    assert!(causes(&with_slow_third(true)).contains(&("leader-changes", 0)));
}

#[test]
fn a_member_that_is_down_explains_only_its_own_endpoint() {
    let mut reports = reports(&healthy());
    stop(&mut reports[2], FailureKind::Refused, "no");
    let kind = FailureKind::Refused.into();
    let silent = ["m2:2379", "m3:2379"].map(|at| SilentEndpoint { endpoint: at.into(), kind, ..Default::default() });
    let found = examine(0, reports, &silent).findings;
    assert_eq!(causes(&found), [("unreachable-member", 3), ("unreachable-endpoint", 2)]);
    assert!(found[0].summary.contains("the process does not run"), "{found:?}");
}

#[test]
fn the_kind_of_a_failure_counts_and_not_its_text() {
    const MISLEADING: &str = "certificate tls lookup";
    let found = findings_after(|reports| stop(&mut reports[2], FailureKind::Refused, MISLEADING));
    assert!(!expect(&found, "unreachable-member", &["Start the member"]).contains("TLS"));
    let found = findings_after(|reports| {
        reports[0].contacts[1].failure = "Connection refused".to_owned();
        reports[0].contacts[1].failing_milliseconds = 8_000;
        reports[0].contact_failures =
            vec![ContactFailure { member_id: 3, kind: FailureKind::Tls.into(), ..ContactFailure::default() }];
    });
    expect(&found, "broken-link", &["--peer-trusted-ca-file"]);
}

#[test]
fn the_quota_has_one_finding_which_names_the_largest_prefixes() {
    const NAMED: &str = r#"most space is used by "/big\x1b/" (80 %) and "/b/" (15 %)."#;
    let at = |has_end: bool, alarms: &[AlarmMember]| {
        findings_after(|reports| {
            for report in reports.iter_mut() {
                let quota = reserve(Kind::Quota, QUOTA, 1_700_000_000, 2_000_000_000);
                let reserves = vec![Reserve { has_end, seconds_left: 9_000, ..quota }];
                report.outlook = Some(Outlook { reserves, ..Outlook::default() });
                activity(report).db_size_in_use = 1_700_000_000;
                activity(report).alarms = alarms.to_vec();
            }
            let shares = [("/big\x1b/", 80), ("/b/", 15), ("/c/", 1)];
            reports[2].largest_prefixes =
                shares.map(|(prefix, percent)| PrefixShare { prefix: prefix.into(), percent }).into();
        })
    };
    expect(&at(false, &[]), "database-nearly-full", &[NAMED, "This also concerns m2 and m3."]);
    expect(&at(true, &[]), "database-fills-up", &[NAMED]);
    expect(&at(true, &[AlarmMember { member_id: 2, alarm: AlarmType::Nospace.into() }]), "no-space", &[NAMED]);
}

#[test]
fn a_full_index_is_that_of_the_smallest_voter_whoever_has_raised_the_alarm() {
    let findings = findings_after(|reports| {
        for (report, limit) in reports.iter_mut().zip([1_000_000_000, 1_000_000_000, 170_000_000]) {
            let reserves = vec![reserve(Kind::Memory, INDEX, 168_000_000, limit)];
            report.outlook = Some(Outlook { reserves, ..Outlook::default() });
            activity(report).alarms = vec![AlarmMember { member_id: 1, alarm: AlarmType::Nospace.into() }];
        }
    });
    expect(&findings[..1], "no-space", &["Or allow m3 more memory."]);
}

#[test]
fn findings_about_load_name_the_user() {
    let by_app = |change: fn(&mut Condition)| {
        findings_after(|reports| {
            let member = activity(&mut reports[0]);
            member.users = vec![usage("app", 900, 0, 54_000_000), usage("root", 4, 0, 9_000)];
            change(of(member));
        })
    };
    expect(&by_app(|own| own.leases_granted = 30_000), "too-many-leases", &["(user app)"]);
    let logins = |own: &mut Condition| *own = Condition { logins: 900, login_microseconds: 54_000_000, ..*own };
    expect(&by_app(logins), "expensive-logins", &["10.0.0.8 (user app)"]);
}

#[test]
fn each_certificate_is_named_and_a_shared_one_once() {
    let found = findings_after(|reports| {
        for (report, name) in reports.iter_mut().zip(["shared", "shared", "own"]) {
            let ending = reserve(Kind::Certificate, "--cert-file", 360 * 86_400, 365 * 86_400);
            let reserves = vec![Reserve { detail: format!("certificate {name}"), seconds_left: 5 * 86_400, ..ending }];
            report.outlook = Some(Outlook { reserves, ..Outlook::default() });
        }
    });
    expect(&found[..1], "certificate-expires", &["m1 uses the certificate shared", "also concerns m2."]);
    expect(&found[1..], "certificate-expires", &["m3 uses the certificate own"]);
}
