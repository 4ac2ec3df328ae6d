//! One test for each rule, with made-up reports. Those about who reaches whom are in [`partitions`], those about the
//! errors of one client or method in [`failing`], causes that look like others in [`lookalikes`],
//! what a finding names and hides in [`subjects`], and logged warnings, causers and recovery in [`evidence`].
//! [`first_step`] checks what an operator reads first in an outage, and [`ended`] after one. [`outlook`] begins with
//! what a member records.

mod ended;
mod evidence;
mod failing;
mod first_step;
mod lookalikes;
mod outlook;
mod partitions;
mod subjects;

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::{AlarmMember, AlarmType, Member};
use kvorum_api::kvorumpb::{
    Condition, Contact, FailedCalls, Finding, Interval, LaggingWatcher, Link, MemberActivity, Severity, SilentEndpoint,
    SlowRequest, Stage, StageTime, Stall, Usage,
};

use super::*;

const MEMBERS: [&str; 3] = ["m1", "m2", "m3"];

fn examine(id: u64, reports: Vec<MemberReport>, silent: &[SilentEndpoint]) -> ExamineResponse {
    super::examine(id, ExamineRequest { reports, silent_endpoints: silent.to_vec(), ..ExamineRequest::default() })
}

/// Three members with some load and nothing wrong. The first one leads.
fn healthy() -> Vec<MemberActivity> {
    let links = |own: u64| (1..=3).filter(move |id| *id != own).map(|id| link(id, 300)).collect();
    let member = |(id, name): (u64, &str)| MemberActivity {
        member_id: id,
        member_name: name.to_owned(),
        version: "Kvorum 0.1.0".to_owned(),
        leader: 1,
        uptime_seconds: 600,
        commit_index: 70_000,
        applied_index: 70_000,
        db_size: 300_000_000,
        db_size_in_use: 240_000_000,
        db_size_quota: 2_000_000_000,
        leases: 20,
        intervals: vec![interval(6_000, &[(Stage::Disk, 4_000_000), (Stage::Reply, 200_000)]); 10],
        prefixes: vec![usage("/app/", 40_000, 90_000, 3_000_000), usage("/other/", 20_000, 8_000, 1_200_000)],
        clients: vec![usage("10.0.0.7", 30_000, 50_000, 2_000_000), usage("10.0.0.8", 30_000, 48_000, 2_200_000)],
        condition: Some(condition()),
        links: links(id),
        ..MemberActivity::default()
    };
    (1..).zip(MEMBERS).map(member).collect()
}

/// The reports of members that reach each other.
fn reports(members: &[MemberActivity]) -> Vec<MemberReport> {
    let listed = |member: &MemberActivity| Member {
        id: member.member_id,
        name: member.member_name.clone(),
        client_urls: vec![format!("http://{}:2379", member.member_name)],
        is_learner: member.is_learner,
        ..Member::default()
    };
    let report = |member: &MemberActivity| {
        let others = members.iter().filter(|other| other.member_id != member.member_id);
        MemberReport {
            activity: Some(member.clone()),
            term: 4,
            members: members.iter().map(listed).collect(),
            contacts: others.map(|other| Contact { member_id: other.member_id, ..Contact::default() }).collect(),
            leaderless_milliseconds: if member.leader == 0 { 9_000 } else { 0 },
            settings: vec!["--election-timeout=1000".to_owned()],
            ..MemberReport::default()
        }
    };
    members.iter().map(report).collect()
}

fn findings(members: &[MemberActivity], slow: &[SlowRequest]) -> Vec<Finding> {
    let mut reports = reports(members);
    reports[0].slow_requests = slow.to_vec();
    examine(0, reports, &[]).findings
}

fn summary(members: &[MemberActivity]) -> String {
    examine(0, reports(members), &[]).summary
}

/// Changes the reports of a healthy cluster.
fn findings_after(change: impl FnOnce(&mut Vec<MemberReport>)) -> Vec<Finding> {
    let mut reports = reports(&healthy());
    change(&mut reports);
    examine(0, reports, &[]).findings
}

fn activity(report: &mut MemberReport) -> &mut MemberActivity {
    report.activity.as_mut().expect("an activity")
}

fn link(member_id: u64, round_trip_microseconds: u64) -> Link {
    Link { member_id, is_connected: true, round_trip_microseconds, clock_behind_milliseconds: 3 }
}

fn condition() -> Condition {
    Condition {
        milliseconds: 60_000,
        processors: 4,
        machine_processors: 4,
        processor_microseconds: 30_000_000,
        machine_processor_microseconds: 50_000_000,
        processor_wait_microseconds: 900_000,
        log_syncs: 20_000,
        log_sync_microseconds: 24_000_000,
        leases_granted: 20,
        ..Condition::default()
    }
}

fn interval(calls: u64, stages: &[(Stage, u64)]) -> Interval {
    let stage =
        |(stage, microseconds): &(Stage, u64)| StageTime { stage: (*stage).into(), microseconds: *microseconds };
    let sent_bytes = calls * 100;
    let slowest_microseconds = 12_000;
    let stages = stages.iter().map(stage).collect();
    Interval { milliseconds: 6_000, calls, sent_bytes, slowest_microseconds, stages, ..Interval::default() }
}

fn usage(name: &str, calls: u64, sent_bytes: u64, microseconds: u64) -> Usage {
    Usage { name: name.to_owned(), calls, sent_bytes, microseconds, received_bytes: 0 }
}

fn slow(method: &str, microseconds: u64) -> SlowRequest {
    SlowRequest {
        member_id: 1,
        microseconds,
        method: format!("/etcdserverpb.KV/{method}"),
        user: "alice".to_owned(),
        client: "10.0.0.9:40123".to_owned(),
        content: r#"key:"/logs/" range_end:"/logs0""#.to_owned(),
        ..SlowRequest::default()
    }
}

/// As with many clients at once: requests wait for a processor.
fn delay(member: &mut MemberActivity) {
    member.intervals = vec![interval(6_000, &[(Stage::Turn, 60_000_000)]); 10];
}

/// Changes a healthy cluster, and expects exactly one finding with this cause and these words.
fn check(cause: &str, words: &[&str], change: impl FnOnce(&mut Vec<MemberActivity>)) {
    check_with(&[], cause, words, change);
}

fn check_with(slow: &[SlowRequest], cause: &str, words: &[&str], change: impl FnOnce(&mut Vec<MemberActivity>)) {
    let mut members = healthy();
    change(&mut members);
    expect(&findings(&members, slow), cause, words);
}

/// Returns the summary and the advice of the only finding.
fn expect(found: &[Finding], cause: &str, words: &[&str]) -> String {
    let [finding] = found else { panic!("not one finding of {cause}: {found:#?}") };
    assert_eq!(finding.cause, cause);
    let text = format!("{} {}", finding.summary, finding.advice);
    words.iter().for_each(|word| assert!(text.contains(word), "{word:?} is not in {text}"));
    assert!(finding.summary.ends_with('.') && finding.advice.ends_with('.'), "{finding:?}");
    text
}

fn of(member: &mut MemberActivity) -> &mut Condition {
    member.condition.as_mut().expect("a condition")
}

#[test]
fn a_healthy_cluster_has_no_findings_and_says_why() {
    assert_eq!(findings(&healthy(), &[slow("Put", 12_000)]), []);
    let expected = "All 3 members answer, m1 leads; in the last minute there were 3,000 requests per second, which \
        took 0.70 ms on average and 12 ms at most; the database uses 12 % of its quota.";
    assert_eq!(summary(&healthy()), expected);
    let idle = MemberActivity { member_id: 31, ..MemberActivity::default() };
    let expected = "The only member answers, there is no leader; there were no requests in the last minute.";
    assert_eq!(summary(&[idle]), expected);
}

#[test]
fn alarms() {
    let raise = |members: &mut Vec<MemberActivity>, alarm: AlarmType| {
        let alarm = AlarmMember { member_id: 2, alarm: alarm.into() };
        members.iter_mut().for_each(|member| member.alarms = vec![alarm]);
    };
    check("corrupt", &["the data of m2 differ"], |members| raise(members, AlarmType::Corrupt));
    check("no-space", &["NOSPACE is raised for m2: its data use 2.0 GB of 2.0 GB"], |members| {
        members.iter_mut().for_each(|member| member.db_size_in_use = 1_999_000_000);
        raise(members, AlarmType::Nospace);
    });
}

#[test]
fn a_corrupt_member_is_replaced_only_if_the_others_suffice() {
    let advice = |suspects: &[u64], down: &[usize]| {
        let found = findings_after(|reports| {
            let alarm = |id: &u64| AlarmMember { member_id: *id, alarm: AlarmType::Corrupt.into() };
            activity(&mut reports[0]).alarms = suspects.iter().map(alarm).collect();
            down.iter().for_each(|index| activity(&mut reports[*index]).unavailable = "refused".to_owned());
        });
        found.into_iter().find(|finding| finding.cause == "corrupt").expect("a finding").advice
    };
    assert!(advice(&[2], &[]).contains("If it confirms that only m2 differs, run `kvorumctl member replace 2`"));
    for advice in [advice(&[0], &[]), advice(&[2], &[2]), advice(&[2, 3], &[])] {
        assert!(advice.contains("keep all of them"), "{advice}");
        assert!(!advice.contains("remove") && !advice.contains("replace"), "{advice}");
    }
    assert!(advice(&[9], &[]).starts_with("That member has left the cluster."));
}

#[test]
fn stalls() {
    let stalled = |stalls: [Stall; 3]| {
        findings_after(|reports| reports.iter_mut().zip(stalls).for_each(|(report, stall)| report.set_stall(stall)))
    };
    let none = Stall::NotStalled;
    let log = Stall::LogStalled;
    let waits = Stall::ReplicationStalled;
    expect(&stalled([none, log, none]), "stalled-disk", &["disk of m2", "its log"]);
    expect(&stalled([none, none, Stall::DatabaseStalled]), "stalled-disk", &["disk of m3", "its database"]);
    expect(&stalled([Stall::ApplyStalled, none, none]), "stalled-member", &["m1 has applied no"]);
    expect(&stalled([waits, waits, none]), "stalled-writes", &["m1 leads"]);
    let found = stalled([waits, log, log]);
    expect(&found, "stalled-disk", &["disk of m2", "also concerns m3"]);
    assert_eq!(found[0].severity(), Severity::Critical);
}

#[test]
fn settings_and_history() {
    let words = ["m2 has --election-timeout=1000, m3 has --election-timeout=5000"];
    let found = findings_after(|reports| reports[2].settings = vec!["--election-timeout=5000".to_owned()]);
    expect(&found, "different-settings", &words);
    let found = findings_after(|reports| {
        let listed = reports.iter_mut().flat_map(|report| &mut report.members);
        listed.for_each(|member| member.client_urls = vec!["http://localhost:2379".to_owned()]);
    });
    expect(&found, "local-client-urls", &["m1, m2 and m3"]);
    let history = |keys: u64, has_auto_compaction: bool| {
        findings_after(|reports| {
            activity(&mut reports[0]).revision = 500_000;
            reports[0].keys = keys;
            reports[1].has_auto_compaction = has_auto_compaction;
        })
    };
    expect(&history(30, false), "history-not-compacted", &["500,000 revisions are kept for 30 keys"]);
    assert_eq!([history(30, true), history(400_000, false)], [[], []]);
}

#[test]
fn starts_and_handovers_are_no_alarm() {
    let changes = |leader_changes: u64, leader_transfers: u64| {
        findings_after(|reports| {
            of(activity(&mut reports[1])).leader_changes = leader_changes;
            reports[1].leader_transfers = leader_transfers;
        })
    };
    assert_eq!(changes(4, 3), []);
    expect(&changes(8, 8), "leader-changes", &["8 times"]);
    assert_eq!([8, 5].map(|planned| changes(8, planned)[0].severity()), [Severity::Notice, Severity::Warning]);
    let found = findings_after(|reports| {
        let started =
            Condition { milliseconds: 400, log_syncs: 4, log_sync_microseconds: 300_000, ..Default::default() };
        *of(activity(&mut reports[0])) =
            Condition { logins: 2, login_microseconds: 200_000, leases_granted: 50, ..started };
        // A learner that has nothing yet cannot be promoted.
        reports.iter_mut().for_each(|report| {
            activity(report).commit_index = 60;
            report.members[2].is_learner = true;
        });
        activity(&mut reports[2]).applied_index = 0;
        activity(&mut reports[2]).uptime_seconds = 1;
    });
    assert_eq!(found, []);
}

#[test]
fn space() {
    check("database-nearly-full", &["m2 uses 85 % of its quota (1.7 GB of 2.0 GB)"], |members| {
        members[1].db_size = 1_800_000_000;
        members[1].db_size_in_use = 1_700_000_000;
    });
    let words =
        ["m1 has 5.8 GB of free space (6.0 GB in total). So does the file of one other member.", "defrag --cluster"];
    check("free-space", &words, |members| {
        members[0].db_size = 6_000_000_000;
        members[1].db_size = 5_000_000_000;
    });
}

#[test]
fn members_that_lag_differ_or_learn() {
    check("lagging-member", &["m3 lags behind: 60,000 log entries"], |members| members[2].applied_index = 10_000);
    check("different-versions", &["m2 runs Kvorum 0.2.0"], |members| members[1].version = "Kvorum 0.2.0".to_owned());
    check("promotable-learner", &["learner m3", "member promote 3"], |members| members[2].is_learner = true);
    check("clock-difference", &["clock of m2 is 8.0 s behind"], |members| {
        members[1].links.iter_mut().for_each(|link| link.clock_behind_milliseconds = -8_000);
        members[0].links[0].clock_behind_milliseconds = 8_000;
        members[2].links[1].clock_behind_milliseconds = 8_000;
    });
    check("leader-changes", &["changed 5 times"], |members| of(&mut members[0]).leader_changes = 5);
}

#[test]
fn roles_at_risk() {
    let check = |has_older_peer, was_narrowed, words: &[&str]| {
        let found = findings_after(|reports| {
            let role = kvorum_api::kvorumpb::RoleAtRisk {
                role: "app".into(),
                key: "a".into(),
                range_end: "b".into(),
                was_narrowed,
            };
            reports[0].roles_at_risk.push(role.clone());
            reports[0].has_older_peer = has_older_peer;
            reports[1].roles_at_risk.push(kvorum_api::kvorumpb::RoleAtRisk { was_narrowed: false, ..role });
        });
        expect(&found, "role-at-risk", words);
        assert_eq!(found[0].severity(), kvorum_telemetry::findings::warning_if(has_older_peer));
    };
    check(true, false, &["A member runs etcd", r#"app (at the key "a")"#, "role revoke-permission"]);
    check(true, true, &[r#"already disagree about the range from "a" to "b" in app"#]);
    check(false, true, &["may run etcd", "role revoke-permission"]);
}

#[test]
fn failing_requests() {
    let failing = |error: EtcdError, calls: u64, age_milliseconds: u64| {
        let failed = FailedCalls {
            error: error.text().to_owned(),
            calls,
            client: "10.0.0.9".into(),
            age_milliseconds,
            lasted_milliseconds: 10_000,
            ..FailedCalls::default()
        };
        findings_after(|reports| reports[1].failed_calls = vec![failed])
    };
    expect(
        &failing(EtcdError::Timeout, 18_000, 0),
        "failing-requests",
        &["18,000 of 180,000 requests", "request timed out"],
    );
    assert_eq!(failing(EtcdError::Timeout, 18_000, 40_000)[0].severity(), Severity::Notice);
    assert_eq!([failing(EtcdError::LeaseNotFound, 5_000, 0), failing(EtcdError::InvalidAuthToken, 500, 0)], [[], []]);
    let words = ["Logins fail: 9,000 times in the last minute, on m2", "mostly from 10.0.0.9", "password"];
    expect(&failing(EtcdError::AuthFailed, 9_000, 0), "failing-requests", &words);
    let severities = [9_000, 20].map(|calls| failing(EtcdError::RequestTooLarge, calls, 0)[0].severity());
    assert_eq!(severities, [Severity::Warning, Severity::Notice]);
}

#[test]
fn a_slow_disk() {
    let words = ["disk of m1 is slow: a sync of its log took 300 ms", "waited 40 s for it", "move-leader"];
    check("slow-disk", &words, |members| {
        of(&mut members[0]).log_syncs = 180;
        of(&mut members[0]).log_sync_microseconds = 54_000_000;
        of(&mut members[0]).leader_changes = 4;
    });
    let found =
        findings_after(|reports| reports.iter_mut().for_each(|report| report.recent_sync_microseconds = 200_000));
    let text = expect(&found, "slow-disk", &["last syncs of its log took 200 ms", "also concerns m2 and m3"]);
    assert!(!text.contains("move-leader"), "{text}");
}

#[test]
fn a_slow_network() {
    let words = ["network to m3 is slow: a round trip takes 80 ms, and 0.30 ms between other members"];
    check("slow-network", &words, |members| {
        // A proxy in front of m3: it reaches the others quickly.
        members[0].links[1].round_trip_microseconds = 80_000;
        members[1].links[1].round_trip_microseconds = 81_000;
    });
    check("slow-network", &["network between m1 and m3 is slow"], |members| {
        members[0].links[1].round_trip_microseconds = 300_000;
    });
    check("slow-network", &["network between the members is slow: a round trip takes at least 90 ms"], |members| {
        members.iter_mut().flat_map(|member| &mut member.links).for_each(|link| link.round_trip_microseconds = 90_000);
    });
}

#[test]
fn busy_machines_are_no_slow_network() {
    let mut members = healthy();
    members.iter_mut().flat_map(|member| &mut member.links).for_each(|link| link.round_trip_microseconds = 40_000);
    members.iter_mut().for_each(|member| of(member).processor_wait_microseconds = 30_000_000);
    assert_eq!(findings(&members, &[]), []);
}

#[test]
fn huge_ranges() {
    let range = SlowRequest { sent_bytes: 40_000_000, keys: 100_000, ..slow("Range", 900_000) };
    let words = ["the user alice from 10.0.0.9 read 4.0 GB in 100 requests", r#"key:"/logs/""#, "40 MB", "limit"];
    let add = |members: &mut Vec<MemberActivity>| {
        members[0].clients.push(usage("10.0.0.9", 100, 4_000_000_000, 90_000_000));
        members[0].methods = vec![usage("/etcdserverpb.KV/Range", 100, 4_000_000_000, 90_000_000)];
        members[0].intervals[0].sent_bytes = 4_000_000_000;
        of(&mut members[0]).processor_wait_microseconds = 60_000_000;
    };
    check_with(&[range], "huge-ranges", &words, add);
    let words = ["the client 10.0.0.9 read 4.0 GB", "mostly under \"/app/\""];
    check("huge-ranges", &words, add);
}

#[test]
fn the_slow_requests_of_an_earlier_incident_hide_no_huge_request() {
    let flood = |method| vec![slow(method, 7_000_000); 2 * SLOW_REQUESTS_MAX as usize];
    let mut requests = ["Put", "Txn", "Range"].map(flood).concat();
    requests.push(SlowRequest { sent_bytes: 2_000_000, ..slow("Range", 20_000) });
    check_with(&requests, "huge-ranges", &["read 100 MB", "for example"], |members| {
        members[0].clients.push(usage("10.0.0.9", 1_000, 100_000_000, 1_000_000));
        members[0].methods = vec![usage("/etcdserverpb.KV/Range", 1_000, 100_000_000, 1_000_000)];
        members[0].intervals[0].sent_bytes = 100_000_000;
    });

    requests.push(SlowRequest { keys: 2_000_000, ..slow("Txn", 6_000_000) });
    check_with(&requests, "huge-delete", &["deleted 2,000,000 keys"], |_| {});
}

#[test]
fn the_small_calls_of_a_client_hide_no_huge_range_that_is_fast() {
    let ranges = |calls: u64, prefix_calls: u64, single_key_bytes: u64| {
        let mut members = healthy();
        members[0].clients.push(usage("10.0.0.9", 5_000, 100_000_000, 1_000_000));
        members[0].methods = vec![usage("/etcdserverpb.KV/Range", calls, 100_000_000, 1_000_000)];
        members[0].prefixes.push(usage("/logs/", prefix_calls, 100_000_000, 1_000_000));
        members[0].keys.push(usage("/logs/blob", 50, single_key_bytes, 1_000));
        members[0].intervals[0].sent_bytes = 100_000_000;
        findings(&members, &[])
    };
    let words = ["10.0.0.9 read 100 MB in 50 requests", r#"mostly under "/logs/""#];
    expect(&ranges(50, 5_000, 0), "huge-ranges", &words);
    expect(&ranges(5_000, 50, 0), "huge-ranges", &words);
    assert_eq!(ranges(5_000, 5_000, 0), []);
    assert_eq!(ranges(50, 50, 100_000_000), [], "a single key cannot be read in pages");
}

#[test]
fn a_huge_delete() {
    let delete = SlowRequest { keys: 2_000_000, ..slow("DeleteRange", 6_000_000) };
    let words = ["the user alice from 10.0.0.9:40123 deleted 2,000,000 keys in one request", "which took 6.0 s"];
    check_with(&[delete], "huge-delete", &words, |members| members[1].applied_index = 20_000);
}

#[test]
fn a_slow_watcher() {
    let watcher = LaggingWatcher {
        client: "10.0.0.9".to_owned(),
        user: "bob\x1b[2J".to_owned(),
        key: "/app/".into(),
        range_end: "/app0".into(),
        behind: 80_000,
    };
    let words = [r#"the user "bob\x1b[2J" from 10.0.0.9 is 80,000 revisions behind"#, r#"the prefix "/app/""#];
    check("slow-watcher", &words, |members| members[1].lagging_watchers = vec![watcher.clone()]);
    // The members have run for less than a second.
    check("slow-watcher", &["800 revisions behind"], |members| {
        members.iter_mut().for_each(|member| member.intervals.clear());
        members[1].intervals = vec![Interval { milliseconds: 300, ..interval(1_000, &[]) }];
        members[1].lagging_watchers = vec![LaggingWatcher { behind: 800, ..watcher }];
    });
}

#[test]
fn too_many_leases() {
    check("too-many-leases", &["there are 300,000"], |members| members[0].leases = 300_000);
    let words = ["clients created 500 per second", "most requests came from 10.0.0.7"];
    check("too-many-leases", &words, |members| of(&mut members[0]).leases_granted = 30_000);
}

#[test]
fn a_slow_compaction() {
    check(
        "slow-compaction",
        &["on m1", "held the store 40 times, for 250 ms on average; it is still running"],
        |members| {
            let condition = of(&mut members[0]);
            condition.compaction_steps = 40;
            condition.compaction_microseconds = 10_000_000;
            condition.is_compacting = true;
        },
    );
}

#[test]
fn a_busy_processor() {
    let words = ["processor of m1 is busy: its threads waited 90 s", "uses 3.0 of 4 processors", "kvorumctl top"];
    check("busy-processor", &words, |members| {
        let condition = of(&mut members[0]);
        condition.processor_microseconds = 180_000_000;
        condition.processor_wait_microseconds = 90_000_000;
        condition.machine_processor_microseconds = 230_000_000;
        delay(&mut members[0]);
        members.iter_mut().for_each(|member| member.prefixes.clear());
    });
    check("busy-processor", &["other programs on the machine use 3.5", "move the other programs"], |members| {
        let condition = of(&mut members[0]);
        condition.processor_wait_microseconds = 30_000_000;
        condition.machine_processor_microseconds = 240_000_000;
        delay(&mut members[0]);
    });
    // Requests are as fast as ever.
    let mut members = healthy();
    of(&mut members[0]).processor_wait_microseconds = 30_000_000;
    assert_eq!(findings(&members, &[]), []);
    // An idle member, which a few diagnoses have asked.
    members[0].intervals = vec![interval(4, &[(Stage::Reply, 400_000)])];
    assert_eq!(findings(&members, &[]), []);
    of(&mut members[0]).processor_microseconds = 230_000_000;
    assert_eq!(findings(&members, &[])[0].severity(), Severity::Notice);
}

#[test]
fn expensive_logins() {
    let words = ["m1 checked 900 passwords in the last minute, each for 60 ms", "use their token"];
    check("expensive-logins", &words, |members| {
        let condition = of(&mut members[0]);
        condition.logins = 900;
        condition.login_microseconds = 54_000_000;
        condition.processor_wait_microseconds = 60_000_000;
    });
}

#[test]
fn a_hot_prefix() {
    let words = [r#"Hot key: 150,000 of 180,000 requests of the last minute were for "/app/config""#, "from 10.0.0.8"];
    check("hot-prefix", &words, |members| {
        members[0].prefixes = vec![usage("/app/", 170_000, 1, 9_000_000)];
        members[0].keys = vec![usage("/app/config", 150_000, 1, 9_000_000)];
        members[0].clients.push(usage("10.0.0.8", 100_000, 1, 1));
        let condition = of(&mut members[0]);
        condition.processor_microseconds = 180_000_000;
        condition.processor_wait_microseconds = 90_000_000;
        condition.machine_processor_microseconds = 230_000_000;
        delay(&mut members[0]);
    });
}

#[test]
fn the_most_important_finding_comes_first() {
    let mut members = healthy();
    members[2].is_learner = true;
    of(&mut members[0]).log_sync_microseconds = 2_000_000_000;
    members[1].alarms = vec![AlarmMember { member_id: 1, alarm: AlarmType::Nospace.into() }];
    members[1].leases = 300_000;
    let found = findings(&members, &[]);
    let causes: Vec<&str> = found.iter().map(|finding| &*finding.cause).collect();
    assert_eq!(causes, ["no-space", "slow-disk", "too-many-leases", "promotable-learner"]);
}

#[test]
fn different_token_keys_are_a_warning_while_tokens_are_used() {
    for (auth_revision, severity) in [(0, Severity::Notice), (5, Severity::Warning)] {
        let found = findings_after(|reports| {
            for (report, key) in reports.iter_mut().zip(["aa", "aa", "bb"]) {
                report.auth_revision = auth_revision;
                report.settings = vec![format!("--auth-token=jwt,key-digest={key}")];
            }
        });
        expect(&found, "different-settings", &["m3 has --auth-token=jwt,key-digest=bb"]);
        assert_eq!(found[0].severity(), severity);
    }
}

#[test]
fn a_client_url_that_was_copied_from_another_member() {
    let shared_by = |members: usize| {
        findings_after(|reports| {
            let listed = reports.iter_mut().flat_map(|report| &mut report.members[..members]);
            listed.for_each(|member| member.client_urls = vec!["http://m1:2379".to_owned()]);
        })
    };
    expect(&shared_by(2), "wrong-client-url", &["m1 and m2 advertise the same client URL, http://m1:2379"]);
    assert_eq!(shared_by(3), []);
}

#[test]
fn histories_of_large_values_and_compactions_that_have_stopped() {
    let history = |revision, compact_revision, db_size_in_use| {
        findings_after(|reports| {
            activity(&mut reports[0]).revision = revision;
            activity(&mut reports[0]).db_size_in_use = db_size_in_use;
            reports[0].keys = 30;
            reports[0].compact_revision = compact_revision;
        })
    };
    expect(&history(900, 0, 900_000_000), "history-not-compacted", &["900 revisions"]);
    expect(&history(3_000_100, 100, 1), "history-not-compacted", &["not compacted for long: 3,000,000 revisions"]);
    assert_eq!([history(900, 0, 1), history(3_000_100, 2_700_000, 900_000_000)], [[], []]);
}

#[test]
fn a_slow_disk_that_has_only_the_database() {
    let commits = |seconds: [u64; 3]| {
        findings_after(|reports| {
            for (report, seconds) in reports.iter_mut().zip(seconds) {
                report.database_commits = 100;
                report.database_commit_microseconds = seconds * 1_000_000;
            }
        })
    };
    expect(&commits([2, 40, 2]), "slow-disk", &["m2 is slow: a commit of its database took 400 ms"]);
    assert_eq!([commits([20, 40, 30]), commits([1, 9, 1])], [[], []]);
}

#[test]
fn a_throttled_processor_and_a_clock_that_is_far_off() {
    check("busy-processor", &["processor of m1", "is throttled", "CPU limit"], |members| {
        of(&mut members[0]).processor_wait_microseconds = 90_000_000;
        delay(&mut members[0]);
        members.iter_mut().for_each(|member| member.prefixes.clear());
    });
    let mut members = healthy();
    members[1].links.iter_mut().for_each(|link| link.clock_behind_milliseconds = -90_000);
    members[0].links[0].clock_behind_milliseconds = 90_000;
    members[2].links[1].clock_behind_milliseconds = 90_000;
    assert_eq!(findings(&members, &[])[0].severity(), Severity::Warning);
}

#[test]
fn a_smaller_quota_is_raised_first_and_history_is_compacted_before_keys_are_deleted() {
    let advice = |history_bytes, quota| {
        let mut found = findings_after(|reports| {
            reports[2].keys = 1;
            reports[2].history_size = history_of(history_bytes);
            let member = activity(&mut reports[2]);
            member.revision = 84;
            (member.db_size_in_use, member.db_size_quota) = (quota, quota);
            member.alarms = vec![AlarmMember { member_id: 3, alarm: AlarmType::Nospace.into() }];
        });
        found.remove(0).advice
    };
    let history = advice(6_000_000, 8_000_000);
    let raise = "Raise --quota-backend-bytes on m3: its quota of 8.0 MB is smaller than that of m2 (2.0 GB)";
    assert!(history.starts_with(raise), "{history}");
    assert!(history.contains("Old revisions take that room: run `kvorumctl compaction 84`"), "{history}");

    // Most revisions are history here too, but they are small.
    for history_bytes in [0, 100_000_000] {
        let data = advice(history_bytes, 2_000_000_000);
        assert!(data.starts_with("Delete") && !data.contains("smaller"), "{data}");
    }
}

fn history_of(database_bytes: u64) -> Option<kvorum_api::kvorumpb::HistorySize> {
    Some(kvorum_api::kvorumpb::HistorySize { database_bytes, index_bytes: 0 })
}

#[test]
fn a_compaction_is_advised_for_the_bytes_of_the_history_and_not_for_the_numbers_of_its_revisions() {
    let found = |revision, in_use, history_bytes| {
        findings_after(|reports| {
            reports[0].keys = 30;
            reports[0].history_size = history_of(history_bytes);
            let member = activity(&mut reports[0]);
            (member.revision, member.db_size_in_use) = (revision, in_use);
        })
    };
    assert_eq!(found(1 << 41, 20_000, 15_000), [], "a restore has skipped the revisions");
    assert_eq!(found(500_000, 900_000_000, 30_000_000), []);
    expect(&found(500_000, 40_000_000, 30_000_000), "history-not-compacted", &["500,000 revisions"]);
    expect(&found(1 << 41, 40_000_000, 30_000_000), "history-not-compacted", &["30 MB of old revisions"]);

    let live = found(100, 1_700_000_000, 1_000);
    expect(&live, "database-nearly-full", &["would free only 1.0 kB"]);
    assert!(live[0].advice.starts_with("Delete"), "{live:?}");
}

#[test]
fn a_busy_processor_comes_after_other_warnings() {
    let found = findings_after(|reports| {
        let member = activity(&mut reports[0]);
        delay(member);
        of(member).processor_wait_microseconds = 50_000_000;
        member.db_size_in_use = 1_700_000_000;
        member.prefixes.clear();
    });
    assert_eq!(found.iter().map(|one| &*one.cause).collect::<Vec<_>>(), ["database-nearly-full", "busy-processor"]);
}
