//! Errors that one client or method keeps getting, in a cluster with many other requests.

use kvorum_telemetry::activity::failures::{CANCELED, OTHER, UNIMPLEMENTED, UNKNOWN_RENEWAL};

use super::*;

const PUT: &str = "/etcdserverpb.KV/Put";

/// 100 failures within ten seconds, of so many calls of their client and of their method.
fn failing(error: &str, (of_client, of_method): (u64, u64), change: impl FnOnce(&mut FailedCalls)) -> Vec<Finding> {
    let mut failed = FailedCalls {
        error: error.to_owned(),
        calls: 100,
        client: "10.0.0.9".to_owned(),
        client_calls: 100,
        method: PUT.to_owned(),
        method_calls: 100,
        lasted_milliseconds: 10_000,
        ..FailedCalls::default()
    };
    change(&mut failed);
    findings_after(|reports| {
        activity(&mut reports[1]).clients.push(usage("10.0.0.9", of_client, 0, 0));
        activity(&mut reports[1]).methods.push(usage(&failed.method, of_method, 0, 0));
        reports[1].failed_calls = vec![failed];
    })
}

#[test]
fn every_error_is_reported_if_a_client_or_method_mostly_gets_it() {
    let errors = EtcdError::ALL.iter().map(|error| error.text());
    for error in errors.chain([UNKNOWN_RENEWAL, CANCELED, UNIMPLEMENTED, OTHER]) {
        for calls in [(110, 50_000), (50_000, 110)] {
            expect(&failing(error, calls, |_| ()), "failing-requests", &[error, "10.0.0.9", "in Put"]);
        }
        let rare = failing(error, (50_000, 50_000), |_| ());
        assert!(rare.iter().all(|finding| finding.severity() == Severity::Notice), "{rare:?}");
    }
}

#[test]
fn lost_leases_are_a_warning_only_if_they_are_used_again_and_again() {
    for error in [EtcdError::LeaseNotFound.text(), UNKNOWN_RENEWAL] {
        let found = failing(error, (110, 110), |_| ());
        expect(&found, "failing-requests", &["grant a new one"]);
        assert_eq!(found[0].severity(), Severity::Warning);
        assert_eq!(failing(error, (5_000, 5_000), |_| ()), []);
        assert_eq!(failing(error, (9, 9), |one| (one.calls, one.client_calls, one.method_calls) = (9, 9, 9)), []);
        assert_eq!(failing(error, (110, 110), |one| one.lasted_milliseconds = 200)[0].severity(), Severity::Notice);
    }
    let revoking = |one: &mut FailedCalls| one.method = "/etcdserverpb.Lease/LeaseRevoke".to_owned();
    assert_eq!(failing(EtcdError::LeaseNotFound.text(), (110, 110), revoking)[0].severity(), Severity::Notice);
}

#[test]
fn a_denied_user_is_named_and_not_told_to_log_in() {
    let found = failing(EtcdError::PermissionDenied.text(), (110, 110), |one| one.user = "app".to_owned());
    assert!(!expect(&found, "failing-requests", &["the user app from 10.0.0.9", "user get"]).contains("log in"));
    expect(&failing(EtcdError::UserEmpty.text(), (110, 110), |_| ()), "failing-requests", &["log in"]);
}

#[test]
fn failures_that_have_stopped_get_their_age_and_no_remedy() {
    for (error, age, words) in [(EtcdError::AuthFailed, 40_000, "40 s ago"), (EtcdError::NoSpace, 12_000, "12 s ago")] {
        let found = failing(error.text(), (110, 110), |one| one.age_milliseconds = age);
        assert!(!expect(&found, "failing-requests", &[words, "have stopped"]).contains("--"));
        assert_eq!(found[0].severity(), Severity::Notice);
    }
}

#[test]
fn a_member_that_does_not_answer_blocks_an_addition() {
    let refused = |is_down: bool| {
        findings_after(|reports| {
            let error = EtcdError::Unhealthy.text().to_owned();
            let method = "/etcdserverpb.Cluster/MemberAdd".to_owned();
            reports[0].failed_calls = vec![FailedCalls { error, method, calls: 1, ..FailedCalls::default() }];
            if is_down {
                activity(&mut reports[2]).unavailable = "no answer in 2 s".to_owned();
            }
        })
    };
    expect(&refused(true)[1..], "failing-requests", &["No member can be added without m3", "member replace"]);
    assert_eq!(refused(false), []);
}

#[test]
fn only_a_removed_member_that_keeps_calling_is_reported() {
    let calling = |lasted_milliseconds| {
        let caller =
            kvorum_api::kvorumpb::RemovedCaller { member_id: 0xab, lasted_milliseconds, age_milliseconds: 2_000 };
        findings_after(|reports| reports[1].removed_caller = Some(caller))
    };
    expect(&calling(5_000), "removed-member", &["ab was removed", "2.0 s ago", "member add"]);
    assert_eq!(calling(4_999), []);
    assert_eq!([90_000, 600_000].map(|time| calling(time)[0].severity()), [Severity::Notice, Severity::Warning]);
}

#[test]
fn more_frequent_harmless_failures_hide_no_warning() {
    use kvorum_api::GrpcMethod::{LeaseRevoke, Put};
    use kvorum_base::clock::MemberTime;

    use kvorum_telemetry::activity::failures::{Caller, Failures};

    // Revocations of missing leases at the same or another member, and a short burst of puts at another one.
    for (member, method, seconds) in [(1, LeaseRevoke, 0..10), (2, LeaseRevoke, 0..10), (2, Put, 9..10)] {
        let mut failures = [(); 3].map(|()| Failures::default());
        let mut add = |member: usize, method, second: u64, calls| {
            let caller = Caller::new(method, None, None);
            failures[member].add(
                MemberTime::from_millis(second * 1_000),
                EtcdError::LeaseNotFound.text(),
                caller,
                calls,
            );
        };
        (0..10).for_each(|second| add(1, Put, second, 10));
        seconds.for_each(|second| add(member, method, second, 500));
        let found = findings_after(|reports| {
            activity(&mut reports[1]).methods.push(usage(PUT, 100, 0, 0));
            for (report, failures) in reports.iter_mut().zip(&mut failures) {
                report.failed_calls = failures.of_last_minute(MemberTime::from_millis(10_000));
            }
        });
        expect(&found, "failing-requests", &["in Put"]);
        assert_eq!(found[0].severity(), Severity::Warning, "{method:?} at {member}");
    }
}
