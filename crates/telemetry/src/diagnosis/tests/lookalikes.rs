//! Causes that look like others: watchers like ranges, and a paused process like a slow network or disk.

use kvorum_api::kvorumpb::{Incident, Outlook, incident::Kind};

use super::*;

/// The last of the pauses has just ended.
fn pause(report: &mut MemberReport, count: u64, milliseconds: i64) {
    let (kind, began_milliseconds) = (Kind::Pause.into(), -milliseconds);
    let series = Incident { kind, began_milliseconds, count, is_ongoing: true, ..Incident::default() };
    report.outlook = Some(Outlook { incidents: vec![series], ..Outlook::default() });
}

#[test]
fn events_are_no_ranges() {
    let old_range = SlowRequest { sent_bytes: 2_000_000, ..slow("Range", 200_000) };
    for slow in [&[][..], &[old_range]] {
        let mut members = healthy();
        members[1].clients.push(usage("10.0.0.9", 170, 258_000_000, 7_000_000));
        members[1].methods = vec![usage("/etcdserverpb.Watch/Watch", 120, 258_000_000, 0)];
        members[1].intervals[0].sent_bytes = 258_000_000;
        assert_eq!(findings(&members, slow), []);
    }
}

#[test]
fn very_many_watchers_on_few_connections() {
    let watching = |watchers, connections| {
        findings_after(|reports| {
            let member = activity(&mut reports[1]);
            (member.watchers, member.connections) = (watchers, connections);
        })
    };
    let found = watching(30_000, 2);
    expect(&found, "many-watchers", &["m2 has 30,000 watchers, 15,000 for each client connection", "cancel"]);
    assert_eq!((found[0].severity(), found[0].member_id), (Severity::Notice, 2));
    assert_eq!([watching(5_000, 3), watching(50_000, 5_000)], [[], []]);
}

#[test]
fn repeated_pauses_are_named_instead_of_their_consequences() {
    let found = findings_after(|reports| {
        pause(&mut reports[0], 30, 18_000);
        let member = activity(&mut reports[0]);
        member.links.iter_mut().for_each(|link| link.round_trip_microseconds = 28_000);
        (of(member).log_syncs, of(member).log_sync_microseconds, of(member).leader_changes) = (60, 4_000_000, 4);
        reports[0].recent_sync_microseconds = 90_000;
        for (report, seconds) in reports.iter_mut().zip([20, 1, 1]) {
            (report.database_commits, report.database_commit_microseconds) = (100, seconds * 1_000_000);
        }
    });
    expect(&found, "paused-member", &["m1 did not run 30 times in the last minute, for 18 s", "SIGSTOP"]);
    assert_eq!((found[0].severity(), found[0].member_id), (Severity::Warning, 1));
}

#[test]
fn few_or_short_pauses_are_no_finding_and_no_lost_packets() {
    for (count, milliseconds) in [(2, 4_000), (4, 2_200)] {
        let found = findings_after(|reports| {
            pause(&mut reports[2], count, milliseconds);
            for (index, report) in reports.iter_mut().enumerate() {
                let contacts = report.contacts.iter_mut().filter(|to| index == 2 || to.member_id == 3);
                contacts.for_each(|to| (to.probes, to.delayed_probes) = (8, 2));
            }
        });
        assert_eq!(found, []);
    }
}

#[test]
fn pauses_do_not_hide_what_they_cannot_explain() {
    let found = findings_after(|reports| {
        pause(&mut reports[0], 4, 4_000);
        let condition = of(activity(&mut reports[0]));
        (condition.log_syncs, condition.log_sync_microseconds) = (180, 54_000_000);
    });
    assert_eq!(found.iter().map(|one| &*one.cause).collect::<Vec<_>>(), ["slow-disk", "paused-member"]);
    // The syncs have stayed slow since a pause.
    let found = findings_after(|reports| {
        pause(&mut reports[0], 1, 4_000);
        reports[0].outlook.as_mut().expect("an outlook").now_milliseconds = 20_000;
        reports[0].recent_sync_microseconds = 100_000;
        let condition = of(activity(&mut reports[0]));
        (condition.log_syncs, condition.log_sync_microseconds) = (30, 3_000_000);
    });
    expect(&found, "slow-disk", &["disk of m1"]);
}

#[test]
fn a_remedy_that_drops_tls_says_so() {
    for (new, drops_tls) in [("http://10.0.0.3:2380", true), ("https://10.0.0.33:2380", false)] {
        let mut reports = reports(&healthy());
        reports.iter_mut().for_each(|report| report.members[2].peer_urls = vec!["https://10.0.0.3:2380".to_owned()]);
        (reports[2].advertised_peer_urls, reports[2].listen_peer_urls) = (vec![new.to_owned()], vec![new.to_owned()]);
        let cluster = Cluster { members: &healthy(), reports: &reports, ..Cluster::default() };
        let advice = addresses::moved(&cluster, 3, &reports[2]).expect("a finding").advice;
        assert_eq!(advice.contains("drops TLS for m3"), drops_tls, "{advice}");
    }
}

#[test]
fn one_key_is_singular() {
    let found = findings_after(|reports| (activity(&mut reports[0]).revision, reports[0].keys) = (500_000, 1));
    expect(&found, "history-not-compacted", &["for 1 key, in"]);
}

#[test]
fn revisions_that_one_log_cannot_explain() {
    let at = |positions: [(u64, i64); 3], last_term: u64| {
        findings_after(|reports| {
            for (report, (index, revision)) in reports.iter_mut().zip(positions) {
                report.position = Some(kvorum_api::kvorumpb::Position { index, revision });
            }
            reports[2].term = last_term;
        })
    };
    assert_eq!([at([(100, 50), (110, 50), (120, 60)], 4), at([(100, 50), (100, 50), (100, 53)], 3)], [[], []]);
    for odd in [(100, 51), (100, 49), (110, 61), (90, 51), (110, 49)] {
        let found = at([(100, 50), (100, 50), odd], 4);
        expect(&found, "different-data", &["data of m3 differ", "m1 has revision 50 after entry 100", "add it again"]);
        assert_eq!((found[0].severity(), found[0].member_id), (Severity::Critical, 3));
    }
    // In the second case, either of the first two may be right.
    for unclear in [[(100, 50), (100, 51), (100, 52)], [(100, 50), (100, 51), (110, 55)]] {
        expect(&at(unclear, 4), "different-data", &["differ from each other", "keep all of them"]);
    }
}
