//! One test for each rule, with messages written by hand.

use kvorum_api::etcdserverpb::{AlarmMember, AlarmType};
use kvorum_api::kvorumpb::{Condition, Interval, LaggingWatcher, Link, Stage, StageTime, Usage};

use super::*;

const MEMBERS: [&str; 3] = ["m1", "m2", "m3"];

/// Three members with some load and nothing wrong. The first one leads.
fn healthy() -> Vec<MemberActivity> {
    let links = |own: u64| (1..=3).filter(move |id| *id != own).map(|id| link(id, 300)).collect();
    let member = |(id, name): (u64, &str)| MemberActivity {
        member_id: id,
        member_name: name.to_owned(),
        version: "Kvorum 0.1.0".to_owned(),
        leader: 1,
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
    let (sent_bytes, slowest_microseconds) = (calls * 100, 12_000);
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
    let found = findings(&members, slow);
    let [finding] = &found[..] else { panic!("not one finding of {cause}: {found:#?}") };
    assert_eq!(finding.cause, cause);
    let text = format!("{} {}", finding.summary, finding.advice);
    words.iter().for_each(|word| assert!(text.contains(word), "{word:?} is not in {text}"));
    assert!(finding.summary.ends_with('.') && finding.advice.ends_with('.'), "{finding:?}");
}

fn of(member: &mut MemberActivity) -> &mut Condition {
    member.condition.as_mut().expect("a condition")
}

#[test]
fn a_healthy_cluster_has_no_findings_and_says_why() {
    assert_eq!(findings(&healthy(), &[slow("Put", 12_000)]), []);
    let expected = "All 3 members answer, m1 leads; in the last minute there were 3,000 requests per second, which took 0.70 ms \
                    on average and 12 ms at most; the database uses 12 % of its quota.";
    assert_eq!(summary(&healthy()), expected);
    let idle = MemberActivity { member_id: 31, ..MemberActivity::default() };
    let expected = "The only member answers, there is no leader; there were no requests in the last minute.";
    assert_eq!(summary(&[idle]), expected);
}

#[test]
fn no_leader() {
    let lose = |members: &mut Vec<MemberActivity>| {
        members[0].leader = 0;
        for member in &mut members[1..] {
            *member = MemberActivity {
                member_id: member.member_id,
                member_name: member.member_name.clone(),
                unavailable: "connection refused".to_owned(),
                ..MemberActivity::default()
            };
        }
    };
    check("no-leader", &["1 of 3 voting members answer", "m2: connection refused"], lose);
    let elect = |members: &mut Vec<MemberActivity>| members.iter_mut().for_each(|member| member.leader = 0);
    check("no-leader", &["although 3 of 3 voting members answer", "firewall"], elect);
}

#[test]
fn unreachable_members() {
    let stop = |member: &mut MemberActivity| {
        let (member_id, member_name) = (member.member_id, member.member_name.clone());
        let unavailable = "connection refused".to_owned();
        *member = MemberActivity { member_id, member_name, unavailable, ..MemberActivity::default() };
    };
    let words = ["m3 does not answer (connection refused)", "if one more voting member fails", "member remove"];
    check("unreachable-member", &words, |members| stop(&mut members[2]));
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
fn space() {
    check("database-nearly-full", &["m2 use 85 % of their quota (1.7 GB of 2.0 GB)"], |members| {
        (members[1].db_size, members[1].db_size_in_use) = (1_800_000_000, 1_700_000_000);
    });
    let words = ["m1 has 5.8 GB of free space (6.0 GB in total), as do 1 other members", "defrag --cluster"];
    check("free-space", &words, |members| (members[0].db_size, members[1].db_size) = (6_000_000_000, 5_000_000_000));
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
fn failing_requests() {
    let failed = SlowRequest { error: "etcdserver: request timed out".to_owned(), ..slow("Put", 7_000_000) };
    let words = ["18,000 of 180,000 requests", "request timed out"];
    check_with(&[failed], "failing-requests", &words, |members| {
        members.iter_mut().flat_map(|member| &mut member.intervals).for_each(|interval| interval.failures = 600);
    });
}

#[test]
fn a_slow_disk() {
    let words = ["disk of m1 is slow: a sync of its log took 300 ms", "waited 40 s for it", "move-leader"];
    check("slow-disk", &words, |members| {
        (of(&mut members[0]).log_syncs, of(&mut members[0]).log_sync_microseconds) = (180, 54_000_000);
        of(&mut members[0]).leader_changes = 4;
    });
}

#[test]
fn a_slow_network() {
    let words = ["network to m3 is slow: a round trip takes 80 ms, and 0.30 ms between other members"];
    check("slow-network", &words, |members| {
        // A proxy in front of m3: it reaches the others quickly.
        members[0].links[1].round_trip_microseconds = 80_000;
        members[1].links[1].round_trip_microseconds = 81_000;
    });
    check("slow-network", &["network between the members is slow: a round trip takes at least 90 ms"], |members| {
        members.iter_mut().flat_map(|member| &mut member.links).for_each(|link| link.round_trip_microseconds = 90_000);
    });
}

#[test]
fn huge_ranges() {
    let range = SlowRequest { sent_bytes: 40_000_000, keys: 100_000, ..slow("Range", 900_000) };
    let words = ["the user alice from 10.0.0.9 read 4.0 GB in 100 requests", r#"key:"/logs/""#, "40 MB", "limit"];
    let add = |members: &mut Vec<MemberActivity>| {
        members[0].clients.push(usage("10.0.0.9", 100, 4_000_000_000, 90_000_000));
        members[0].intervals[0].sent_bytes = 4_000_000_000;
        of(&mut members[0]).processor_wait_microseconds = 60_000_000;
    };
    check_with(&[range], "huge-ranges", &words, add);
    let words = ["the client 10.0.0.9 read 4.0 GB", "mostly under \"/app/\""];
    check("huge-ranges", &words, add);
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
    check("slow-watcher", &words, |members| members[1].lagging_watchers = vec![watcher]);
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
            (condition.compaction_steps, condition.compaction_microseconds) = (40, 10_000_000);
            condition.is_compacting = true;
        },
    );
}

#[test]
fn a_busy_processor() {
    let words = ["processor of m1 is busy: its threads waited 90 s", "uses 3.0 of 4 processors", "kvorumctl top"];
    check("busy-processor", &words, |members| {
        let condition = of(&mut members[0]);
        (condition.processor_microseconds, condition.processor_wait_microseconds) = (180_000_000, 90_000_000);
        condition.machine_processor_microseconds = 230_000_000;
        delay(&mut members[0]);
        members.iter_mut().for_each(|member| member.prefixes.clear());
    });
    check("busy-processor", &["other programs on the machine use 3.5", "move the other programs"], |members| {
        let condition = of(&mut members[0]);
        (condition.processor_wait_microseconds, condition.machine_processor_microseconds) = (30_000_000, 240_000_000);
        delay(&mut members[0]);
    });
    // Requests are as fast as ever.
    let mut members = healthy();
    of(&mut members[0]).processor_wait_microseconds = 30_000_000;
    assert_eq!(findings(&members, &[]), []);
    of(&mut members[0]).processor_microseconds = 230_000_000;
    assert_eq!(findings(&members, &[])[0].severity(), Severity::Notice);
}

#[test]
fn expensive_logins() {
    let words = ["m1 checked 900 passwords in the last minute, each for 60 ms", "use their token"];
    check("expensive-logins", &words, |members| {
        let condition = of(&mut members[0]);
        (condition.logins, condition.login_microseconds) = (900, 54_000_000);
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
        (condition.processor_microseconds, condition.processor_wait_microseconds) = (180_000_000, 90_000_000);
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
