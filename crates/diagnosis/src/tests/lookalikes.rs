//! Causes that look like others: watchers like ranges, and a paused process like a slow network or disk.

use kvorum_api::kvorumpb::{Incident, Outlook, incident::Kind};

use super::*;

/// The last of the pauses has just ended.
fn pause(report: &mut MemberReport, count: u64, milliseconds: i64) {
    let kind = Kind::Pause.into();
    let began_milliseconds = -milliseconds;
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
            member.watchers = watchers;
            member.connections = connections;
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
        of(member).log_syncs = 60;
        of(member).log_sync_microseconds = 4_000_000;
        of(member).leader_changes = 4;
        reports[0].recent_sync_microseconds = 90_000;
        for (report, seconds) in reports.iter_mut().zip([20, 1, 1]) {
            report.database_commits = 100;
            report.database_commit_microseconds = seconds * 1_000_000;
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
                for to in contacts {
                    to.probes = 8;
                    to.delayed_probes = 2;
                }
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
        condition.log_syncs = 180;
        condition.log_sync_microseconds = 54_000_000;
    });
    assert_eq!(found.iter().map(|one| &*one.cause).collect::<Vec<_>>(), ["slow-disk", "paused-member"]);
    // The syncs have stayed slow since a pause.
    let found = findings_after(|reports| {
        pause(&mut reports[0], 1, 4_000);
        reports[0].outlook.as_mut().expect("an outlook").now_milliseconds = 20_000;
        reports[0].recent_sync_microseconds = 100_000;
        let condition = of(activity(&mut reports[0]));
        condition.log_syncs = 30;
        condition.log_sync_microseconds = 3_000_000;
    });
    expect(&found, "slow-disk", &["disk of m1"]);
}

#[test]
fn a_remedy_that_drops_tls_says_so() {
    for (new, drops_tls) in [("http://10.0.0.3:2380", true), ("https://10.0.0.33:2380", false)] {
        let mut reports = reports(&healthy());
        reports.iter_mut().for_each(|report| report.members[2].peer_urls = vec!["https://10.0.0.3:2380".to_owned()]);
        reports[2].advertised_peer_urls = vec![new.to_owned()];
        reports[2].listen_peer_urls = vec![new.to_owned()];
        let cluster = Cluster::new(0, reports, Vec::new());
        let advice = addresses::moved(&cluster, &cluster.members[2]).expect("a finding").into_message(&[]).advice;
        assert_eq!(advice.contains("drops TLS for m3"), drops_tls, "{advice}");
    }
}

#[test]
fn one_key_is_singular() {
    let found = findings_after(|reports| {
        activity(&mut reports[0]).revision = 500_000;
        reports[0].keys = 1;
    });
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
        expect(
            &found,
            "different-data",
            &["data of m3 differ", "m1 has revision 50 after entry 100", "member replace 3"],
        );
        assert_eq!((found[0].severity(), found[0].member_id), (Severity::Critical, 3));
    }
    // In the second case, either of the first two may be right.
    for unclear in [[(100, 50), (100, 51), (100, 52)], [(100, 50), (100, 51), (110, 55)]] {
        expect(&at(unclear, 4), "different-data", &["differ from each other", "keep all of them"]);
    }
}

#[test]
fn members_of_different_histories() {
    let with = |names: [u64; 3]| {
        findings_after(|reports| reports.iter_mut().zip(names).for_each(|(report, name)| report.history_name = name))
    };
    assert_eq!([with([7, 7, 7]), with([0, 7, 7])], [[], []]);
    expect(
        &with([7, 0, 8]),
        "different-data",
        &["m1 has 0000000000000007", "m3 has 0000000000000008", "the same snapshot"],
    );
}

#[test]
fn a_notice_hides_no_warning_about_another_member() {
    let mut members = healthy();
    members.iter_mut().for_each(|member| member.prefixes.clear());
    of(&mut members[0]).processor_microseconds = 230_000_000;
    of(&mut members[1]).leader_changes = 5;
    members[2].applied_index = 10_000;
    let found = findings(&members, &[]);
    let found: Vec<_> = found.iter().map(|one| (&*one.cause, one.severity())).collect();
    let expected = [
        ("lagging-member", Severity::Warning),
        ("leader-changes", Severity::Warning),
        ("busy-processor", Severity::Notice),
    ];
    assert_eq!(found, expected);
}

/// `between` gives the round trip of each pair of members, in milliseconds.
fn severities_at_distance(between: fn(u64, u64) -> u64, heartbeat: u64, election_timeout: u64) -> Vec<Severity> {
    let found = findings_after(|reports| {
        for report in reports {
            report.settings =
                vec![format!("--heartbeat-interval={heartbeat}"), format!("--election-timeout={election_timeout}")];
            let MemberActivity { member_id, links, .. } = activity(report);
            links.iter_mut().for_each(|to| to.round_trip_microseconds = between(*member_id, to.member_id) * 1000);
        }
    });
    expect(&found, "slow-network", &["different regions"]);
    found.iter().map(Finding::severity).collect()
}

#[test]
fn distance_is_a_warning_only_if_the_timeouts_are_too_short() {
    let layouts: [fn(u64, u64) -> u64; 4] = [
        |_, _| 120,
        |from, to| if from == 3 || to == 3 { 120 } else { 1 },
        |from, to| if from == 1 || to == 1 { 120 } else { 1 },
        |from, to| if from + to == 4 { 120 } else { 20 },
    ];
    for between in layouts {
        assert_eq!(severities_at_distance(between, 500, 5_000), [Severity::Notice]);
        assert_eq!(severities_at_distance(between, 100, 1_000), [Severity::Warning]);
        assert_eq!(severities_at_distance(between, 200, 1_000), [Severity::Warning]);
    }
    assert_eq!(severities_at_distance(|_, _| 40, 100, 1_000), [Severity::Notice]);
}

#[test]
fn lost_packets_are_a_warning_between_distant_members_too() {
    let found = findings_after(|reports| {
        for report in reports {
            activity(report).links.iter_mut().for_each(|link| link.round_trip_microseconds = 40_000);
            report.contacts.iter_mut().for_each(|to| *to = Contact { probes: 15, delayed_probes: 6, ..to.clone() });
        }
    });
    expect(&found, "slow-network", &["loses packets"]);
    assert_eq!(found[0].severity(), Severity::Warning);
}

#[test]
fn many_leases_and_a_single_large_list_are_no_warning() {
    let found = findings_after(|reports| {
        let member = activity(&mut reports[0]);
        member.leases = 300_000;
        member.clients.push(usage("10.0.0.9", 1, 5_000_000, 90_000));
        member.methods = vec![usage("/etcdserverpb.KV/Range", 1, 5_000_000, 90_000)];
        reports.iter_mut().flat_map(|report| &mut activity(report).intervals).for_each(|one| one.sent_bytes = 0);
    });
    let found: Vec<_> = found.iter().map(|one| (&*one.cause, one.severity())).collect();
    assert_eq!(found, [("huge-ranges", Severity::Notice), ("too-many-leases", Severity::Notice)]);
}
