//! Members that are down, cut off, or do not belong to the cluster.

use kvorum_api::kvorumpb::{ContactFailure, FailureKind, Incident, LastError, LateFollower, Outlook, incident};

use super::*;

/// Why a connection fails: the kind, and the text.
type Failure<'a> = (FailureKind, &'a str);

const TIMEOUT: Failure = (FailureKind::TimedOut, "dial: i/o timeout");
pub const REFUSED: Failure = (FailureKind::Refused, "Connection refused (os error 111)");

/// Members with the ids 1, 2, … that follow these leaders. Each pair in `cuts` is a member that does not reach another.
pub fn cluster(leaders: &[u64], cuts: &[(u64, u64)]) -> Vec<MemberReport> {
    let member = |(id, leader): (u64, &u64)| MemberActivity {
        member_id: id,
        member_name: format!("m{id}"),
        leader: *leader,
        links: Vec::new(),
        ..healthy().remove(0)
    };
    let mut reports = reports(&(1..).zip(leaders).map(member).collect::<Vec<_>>());
    for (from, to) in cuts {
        fail(&mut reports, *from, *to, TIMEOUT);
        contact(&mut reports, *from, *to).failing_milliseconds = 8_000;
    }
    reports
}

fn contact(reports: &mut [MemberReport], from: u64, to: u64) -> &mut Contact {
    reports[from as usize - 1].contacts.iter_mut().find(|contact| contact.member_id == to).expect("a contact")
}

fn fail(reports: &mut [MemberReport], from: u64, to: u64, (kind, text): Failure) {
    contact(reports, from, to).failure = text.to_owned();
    let failures = &mut reports[from as usize - 1].contact_failures;
    failures.retain(|failure| failure.member_id != to);
    failures.push(ContactFailure { member_id: to, kind: kind.into(), ..ContactFailure::default() });
}

fn refusing(endpoint: &str) -> SilentEndpoint {
    let (kind, reason) = REFUSED;
    SilentEndpoint { endpoint: endpoint.into(), reason: reason.into(), kind: kind.into(), ..Default::default() }
}

pub fn silence(reports: &mut [MemberReport], ids: &[u64], (kind, reason): Failure) {
    for id in ids {
        let activity = MemberActivity { member_id: *id, unavailable: reason.to_owned(), ..MemberActivity::default() };
        reports[*id as usize - 1] =
            MemberReport { activity: Some(activity), unavailable_kind: kind.into(), ..Default::default() };
    }
}

/// The same in each order of the reports.
pub fn found(mut reports: Vec<MemberReport>) -> Vec<Finding> {
    let first = examine(0, reports.clone(), &[]);
    for _ in 0..reports.len() {
        reports.rotate_left(1);
        assert_eq!(examine(0, reports.clone(), &[]), first);
    }
    first.findings
}

fn is_harmless(text: &str) -> bool {
    ["force-new-cluster", "remove", "restore", "empty"].iter().all(|word| !text.contains(word))
}

const ISOLATED: [(u64, u64); 4] = [(3, 1), (3, 2), (1, 3), (2, 3)];

#[test]
fn an_isolated_member_and_an_isolated_old_leader() {
    let words =
        ["m3 has had no leader for 9.0 s", "m1 leads the others", "m3 cannot reach m1 and m2 (dial: i/o timeout)"];
    expect(&found(cluster(&[1, 1, 0], &ISOLATED)), "member-without-leader", &words);
    let mut reports = cluster(&[1, 1, 3], &ISOLATED);
    reports[2].term = 3;
    expect(&found(reports), "member-without-leader", &["m3 still takes m3 for the leader", "m1 leads"]);
}

#[test]
fn an_isolated_learner() {
    let mut reports = cluster(&[1, 1, 1], &ISOLATED);
    reports.iter_mut().for_each(|report| report.members[2].is_learner = true);
    expect(&found(reports), "member-without-leader", &["m3 is a learner that is cut off"]);
}

#[test]
fn a_minority_says_what_it_cannot_know() {
    // Its leader may not have stepped down yet.
    for (leader, reason) in [(0, TIMEOUT), (3, TIMEOUT), (1, TIMEOUT), (0, REFUSED)] {
        let mut reports = cluster(&[1, 1, leader], &ISOLATED);
        silence(&mut reports, &[1, 2], reason);
        let words = ["1 of 3 voting members answer", "m3 cannot know what m1 and m2 do"];
        let text = expect(&found(reports.clone()), "no-leader", &words);
        assert!(is_harmless(&text) && !text.contains("nothing can be written"), "{text}");
        let answer = examine(0, reports, &[]);
        assert!(answer.summary.contains("no leader is known") && answer.not_checked[0] == "m1, which does not answer");
    }
}

#[test]
fn members_that_refuse_on_both_ports_are_down() {
    let mut reports = cluster(&[0, 0, 0], &[]);
    silence(&mut reports, &[2, 3], REFUSED);
    let found = examine(0, reports, &[refusing("m2:2379"), refusing("http://m3:2379")]).findings;
    let words = ["nothing can be written: 1 of 3 voting members answer", "m2: Connection refused", "Start the member"];
    assert!(is_harmless(&expect(&found, "no-leader", &words)));
}

#[test]
fn the_only_member_waits_for_one_that_was_added() {
    let mut reports = cluster(&[0, 0], &[]);
    silence(&mut reports, &[2], REFUSED);
    reports[0].members[1] = Member { id: 2, ..Member::default() };
    assert!(is_harmless(&expect(&found(reports), "no-leader", &["Start it at exactly that peer URL"])));
}

#[test]
fn two_against_three() {
    let cuts: Vec<(u64, u64)> = [4, 5].into_iter().flat_map(|a| (1..=3).flat_map(move |b| [(a, b), (b, a)])).collect();
    let mut reports = cluster(&[1, 1, 1, 0, 0], &cuts);
    let all = found(reports.clone());
    expect(&all, "member-without-leader", &["m4 has had no leader", "also concerns m5"]);
    assert!(all[0].summary.contains("if one more voting member fails"), "{all:?}");
    silence(&mut reports, &[1, 2, 3], TIMEOUT);
    expect(&found(reports), "no-leader", &["m4 and m5 cannot know what m1, m2 and m3 do"]);
}

#[test]
fn cuts_that_leave_everybody_a_leader() {
    expect(
        &found(cluster(&[1, 1, 1], &[(3, 1)])),
        "broken-link",
        &["m3 cannot reach m1 (dial: i/o timeout). There is"],
    );
    expect(
        &found(cluster(&[1, 1, 1], &[(3, 2), (2, 3)])),
        "broken-link",
        &["m2 cannot reach m3", "m3 cannot reach m2"],
    );
    let mut reports = cluster(&[1, 1, 1], &[(1, 3), (2, 3)]);
    fail(&mut reports, 1, 3, (FailureKind::Tls, "invalid peer certificate: UnknownIssuer"));
    let found = found(reports);
    expect(&found, "broken-link", &["UnknownIssuer", "--peer-trusted-ca-file"]);
    assert_eq!(found[0].member_id, 3);
}

#[test]
fn connections_of_a_member_that_has_just_started_are_no_alarm() {
    let mut reports = cluster(&[1, 1, 0], &[(1, 3), (2, 3)]);
    activity(&mut reports[2]).uptime_seconds = 0;
    assert_eq!(found(reports.clone()), []);
    assert!(examine(0, reports, &[]).members[0].contacts.iter().all(|contact| contact.failure.is_empty()));
}

#[test]
fn elections() {
    expect(&found(cluster(&[0, 0, 0], &[])), "no-leader", &["although 3 of 3 voting members answer", "firewall"]);
    expect(&found(cluster(&[0, 0, 0], &ISOLATED)), "no-leader", &["m1 cannot reach m3"]);
    // The leader has stepped down, and m2 does not know it yet.
    let mut reports = cluster(&[0, 1, 0], &[]);
    reports.iter_mut().for_each(|report| report.leaderless_milliseconds = 5);
    assert_eq!(found(reports).iter().map(Finding::severity).collect::<Vec<_>>(), [Severity::Notice]);
}

#[test]
fn only_a_member_that_never_started_may_be_removed() {
    let mut reports = cluster(&[1, 1, 1], &[(1, 3), (2, 3)]);
    silence(&mut reports, &[3], REFUSED);
    let words = ["m3 does not answer (Connection refused", "if one more voting member fails"];
    assert!(is_harmless(&expect(&found(reports.clone()), "unreachable-member", &words)));
    for (is_learner, severity) in [(false, Severity::Warning), (true, Severity::Notice)] {
        reports[..2]
            .iter_mut()
            .for_each(|report| report.members[2] = Member { id: 3, is_learner, ..Member::default() });
        let found = found(reports.clone());
        expect(&found, "unreachable-member", &["3 was added, but has not started yet", "member remove 3"]);
        assert_eq!(found[0].severity(), severity);
    }
}

#[test]
fn members_of_etcd_count_as_running_and_as_not_checked() {
    let mut reports = cluster(&[1, 1, 1], &[]);
    silence(&mut reports, &[1, 2], (FailureKind::Protocol, "it runs etcd"));
    reports[..2].iter_mut().for_each(|report| activity(report).has_no_diagnostics = true);
    let answer = examine(0, reports, &[]);
    expect(&answer.findings, "different-versions", &["m1 runs etcd"]);
    assert!(answer.summary.starts_with("All 3 members answer, m1 leads"), "{answer:?}");
    assert_eq!(answer.not_checked[1], "m2, except that it answers: it runs etcd");
}

#[test]
fn a_flapping_member() {
    let ended = |times: u32| {
        let mut reports = cluster(&[1, 1, 1], &[]);
        ISOLATED.iter().for_each(|(from, to)| contact(&mut reports, *from, *to).disconnections = times);
        found(reports)
    };
    expect(&ended(4), "flapping-member", &["with m3 come and go", "4 times"]);
    assert_eq!(ended(2), []);
}

#[test]
fn clean_restarts_are_no_flapping() {
    let after = |kind: incident::Kind, now_milliseconds| {
        let mut reports = cluster(&[1, 1, 1], &[]);
        contact(&mut reports, 1, 3).disconnections = 4;
        let incidents = vec![Incident { kind: kind.into(), count: 1, ..Incident::default() }; 4];
        reports[2].outlook = Some(Outlook { incidents, now_milliseconds, ..Outlook::default() });
        found(reports)
    };
    assert_eq!(after(incident::Kind::Restart, 60_000), []);
    assert_eq!(after(incident::Kind::Restart, 900_000)[0].cause, "flapping-member");
    assert_eq!(after(incident::Kind::Crash, 60_000)[0].cause, "flapping-member");
}

#[test]
fn leaders_that_crash_need_no_longer_timeouts() {
    let advice = |now_milliseconds| {
        let mut reports = cluster(&[1, 1, 1], &[]);
        of(activity(&mut reports[0])).leader_changes = 5;
        let incidents = vec![Incident { kind: incident::Kind::Crash.into(), count: 1, ..Incident::default() }];
        reports[2].outlook = Some(Outlook { incidents, now_milliseconds, ..Outlook::default() });
        found(reports).remove(0).advice
    };
    assert!(advice(30_000).starts_with("Find out what ended"), "{}", advice(30_000));
    assert!(advice(900_000).contains("--election-timeout"), "{}", advice(900_000));
}

#[test]
fn a_member_that_a_repair_has_added_needs_no_removal() {
    let mut reports = cluster(&[1, 1, 1], &[(1, 3), (2, 3)]);
    silence(&mut reports, &[3], REFUSED);
    for report in &mut reports[..2] {
        report.members[2].name.clear();
        report.members[2].client_urls.clear();
        report.repairing_members = vec![3];
    }
    activity(&mut reports[2]).member_name.clear();
    let text = expect(&found(reports), "unreachable-member", &["added by a repair", "joins by itself"]);
    assert!(!text.contains("member remove"), "{text}");
}

#[test]
fn lost_packets() {
    let delayed = |delayed_probes: u32, processor_wait_microseconds: u64| {
        let mut reports = cluster(&[1, 1, 1], &[]);
        for (from, to) in ISOLATED {
            *contact(&mut reports, from, to) =
                Contact { member_id: to, probes: 15, delayed_probes, ..Default::default() };
        }
        of(activity(&mut reports[2])).processor_wait_microseconds = processor_wait_microseconds;
        found(reports)
    };
    expect(&delayed(6, 0), "slow-network", &["m3 loses packets", "24 of 60 probes"]);
    assert_eq!([delayed(1, 0), delayed(1, 30_000_000)], [[], []]);
    expect(&delayed(6, 30_000_000), "slow-network", &["m3 loses packets", "Processors are busy too"]);
    assert_eq!([0, 30_000_000].map(|wait| delayed(6, wait)[0].severity()), [Severity::Warning, Severity::Notice]);
}

#[test]
fn a_member_that_answers_need_not_be_started() {
    let mut reports = cluster(&[1, 1, 1], &[(1, 3)]);
    fail(&mut reports, 1, 3, REFUSED);
    assert!(!expect(&found(reports), "broken-link", &["--listen-peer-urls"]).contains("Start"));
}

#[test]
fn strangers_among_the_endpoints() {
    let stranger = |cluster_id: u64, leader: u64| {
        let mut reports = cluster(&[1, 1, 1], &[]);
        let mut stranger = MemberReport { cluster_id, endpoint: "there:2379".to_owned(), ..reports[0].clone() };
        let own = activity(&mut stranger);
        own.member_id = 9;
        own.member_name = "m9".to_owned();
        own.leader = leader;
        own.applied_index = 5;
        reports.push(stranger);
        found(reports)
    };
    expect(&stranger(0xbad, 9), "other-cluster", &["there:2379 to bad"]);
    expect(&stranger(0, 0), "removed-member", &["there:2379"]);
    assert!(is_harmless(&expect(&stranger(0, 9), "split-cluster", &["m1 and m9"])));
    let silent = refusing("m2:2379");
    expect(
        &examine(0, cluster(&[1, 1, 1], &[]), &[silent]).findings,
        "unreachable-endpoint",
        &["m2:2379 (Connection refused"],
    );
}

#[test]
fn empty_and_overlong_requests() {
    let empty = MemberReport { activity: Some(MemberActivity::default()), ..MemberReport::default() };
    assert_eq!(examine(0, vec![MemberReport::default(), empty.clone()], &[]).members.len(), 1);
    let of_length = |length| ExamineRequest { reports: vec![empty.clone(); length], ..ExamineRequest::default() };
    assert!(super::super::check(&of_length(EXAMINED_MEMBERS_MAX)).is_ok());
    assert!(super::super::check(&of_length(EXAMINED_MEMBERS_MAX + 1)).is_err());
}

#[test]
fn a_follower_that_hears_its_leader_but_gets_no_entries() {
    let late = |milliseconds, needs_database, change: fn(&mut Vec<MemberReport>)| {
        let mut reports = cluster(&[1, 1, 1], &[]);
        reports[0].late_followers = vec![LateFollower { member_id: 3, entries: 12, milliseconds, needs_database }];
        change(&mut reports);
        found(reports)
    };
    expect(&late(4_000, false, |_| ()), "late-follower", &["m3 is connected to the leader m1", "12 entries", "MTU"]);
    assert_eq!(late(2_000, false, |_| ()), []);
    assert_eq!(
        [9_000, 200_000].map(|time| late(time, true, |_| ())[0].severity()),
        [Severity::Notice, Severity::Warning]
    );
    expect(&late(4_000, false, |reports| reports[2].set_stall(Stall::LogStalled)), "stalled-disk", &["m3"]);
    expect(&late(4_000, false, |reports| silence(reports, &[3], TIMEOUT)), "unreachable-member", &["m3"]);
}

#[test]
fn the_last_error_of_a_member_counts_until_it_was_connected_again() {
    let told = |age_milliseconds| {
        let mut reports = cluster(&[1, 1, 1], &[(1, 3), (2, 3)]);
        silence(&mut reports, &[3], REFUSED);
        reports[1].last_errors =
            vec![LastError { member_id: 3, error: "no space left".to_owned(), age_milliseconds, ..Default::default() }];
        found(reports)
    };
    expect(&told(5_000)[..1], "failed-member", &["m3 ended 5.0 s ago with this error: no space left."]);
    expect(&told(60_000), "unreachable-member", &["m3"]);
}

#[test]
fn a_member_that_has_ended_with_another_history_is_critical_and_its_advice_is_not_copied() {
    let mut reports = cluster(&[1, 1, 1], &[(1, 3), (2, 3)]);
    silence(&mut reports, &[3], REFUSED);
    let error = "use --force-new-cluster".to_owned();
    reports[1].last_errors = vec![LastError { member_id: 3, error, has_other_history: true, ..Default::default() }];

    let found = found(reports);
    expect(&found[..1], "failed-member", &["another history", "Copy its data directory"]);
    assert!(found[0].severity() == Severity::Critical && !format!("{found:?}").contains("--force"), "{found:?}");
}

#[test]
fn another_history_stays_known_while_restarts_repeat_its_error() {
    let mut others = kvorum_telemetry::outlook::others::Others::default();
    let mut report = cluster(&[1], &[]).remove(0);
    let known = [("diverged", true), ("diverged", false), ("no space", false)].map(|(error, has_other_history)| {
        let error = LastError { member_id: 1, error: error.into(), has_other_history, ..Default::default() };
        others.record_last_error(Default::default(), &error);
        others.fill(Default::default(), &mut report);
        report.last_errors[0].has_other_history
    });
    assert_eq!(known, [true, true, false]);
}

#[test]
fn a_forced_cluster_is_critical_only_beside_former_members_that_ran() {
    for (removed_callers, severity) in [(0, Severity::Notice), (2, Severity::Critical)] {
        let found = found(vec![MemberReport { is_forced: true, removed_callers, ..cluster(&[1], &[]).remove(0) }]);
        expect(&found, "forced-new-cluster", &["Take the flag out"]);
        assert_eq!(found[0].severity(), severity);
    }
    assert_eq!(found(vec![MemberReport { removed_callers: 1, ..cluster(&[1], &[]).remove(0) }]), []);
}

#[test]
fn a_member_that_does_not_serve_yet() {
    let after = |uptime_seconds| {
        findings_after(|reports| {
            reports[2].is_not_serving = true;
            activity(&mut reports[2]).uptime_seconds = uptime_seconds;
        })
    };
    expect(&after(60), "member-not-serving", &["m3 runs, but serves no clients"]);
    assert_eq!(after(4), []);
}

#[test]
fn a_member_at_another_peer_url_is_told_from_a_firewall() {
    const LISTED: &str = "http://10.0.0.3:2380";
    let at = |advertised: &str, listen: &str, cuts: &[(u64, u64)]| {
        let mut reports = cluster(&[1, 1, 1], cuts);
        reports.iter_mut().for_each(|report| report.members[2].peer_urls = vec![LISTED.to_owned()]);
        reports[2].advertised_peer_urls = vec![advertised.to_owned()];
        reports[2].listen_peer_urls = vec![listen.to_owned()];
        found(reports)
    };
    let cuts = [(1, 3), (2, 3)];
    let any = "http://0.0.0.0:2380";
    let default = "http://localhost:2380";
    for new in ["http://10.0.0.33:2380", "https://10.0.0.3:2380", "http://10.0.0.3:2390"] {
        let update = format!("member update 3 --peer-urls={new}`");
        for advertised in [new, default] {
            assert_eq!(at(advertised, new, &[]), []);
            let found = at(advertised, new, &cuts);
            expect(&found[..1], "wrong-peer-url", &[LISTED, &update]);
            assert!(found.iter().all(|finding| !finding.advice.contains("firewall")), "{found:?}");
        }
        assert!(at(LISTED, new, &cuts)[0].advice.starts_with(&format!("m3 listens on {new}, but the member list has")));
    }
    assert_eq!(at("http://10.0.0.33:2380", any, &cuts)[0].cause, "wrong-peer-url");
    for (advertised, listen) in [(LISTED, any), (default, any), ("http://10.0.0.33:2380", LISTED)] {
        assert!(at(advertised, listen, &cuts).iter().all(|finding| !finding.advice.contains("member update")));
    }
}

#[test]
fn an_added_member_that_founded_its_own_cluster_is_the_only_suspect() {
    let mut reports = cluster(&[1, 1, 1], &[]);
    for report in &mut reports {
        report.members[2] = Member { id: 3, ..Member::default() };
        let incidents = vec![Incident { kind: incident::Kind::Stranger.into(), count: 9, ..Incident::default() }];
        report.outlook = Some(Outlook { incidents, ..Outlook::default() });
    }
    let mut repaired = reports.clone();
    silence(&mut reports, &[3], (FailureKind::OtherCluster, "http://m3:2380: cluster ID mismatch"));
    expect(&found(reports), "unreachable-member", &["another cluster", "move its data directory aside"]);
    repaired[1..].iter_mut().for_each(|report| report.outlook = None);
    expect(&found(repaired), "recent-strangers", &["look at the caller"]);
}

#[test]
fn a_host_name_does_not_choose_the_advice() {
    for host in ["etcd-tls-0", "certificate-store", "lookup-1"] {
        let mut reports = cluster(&[1, 1, 1], &[]);
        silence(&mut reports, &[3], (FailureKind::Refused, &format!("http://{host}:2380: connection refused")));
        let text = expect(&found(reports), "unreachable-member", &["Start the member"]);
        assert!(!text.contains("TLS"), "{text}");
    }
}
