//! What a diagnosis says about the reserves and incidents that a member has recorded.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kvorum_api::kvorumpb::Severity::{Critical, Notice, Warning};
use kvorum_api::kvorumpb::incident::Kind as Happened;
use kvorum_api::kvorumpb::reserve::Kind;
use kvorum_api::kvorumpb::{Condition, ExamineRequest, Finding, MemberActivity, MemberReport, Outlook, Reserve};
use kvorum_net::tls::{CertificateSource, Lifetime};
use kvorum_telemetry::outlook::forecast::Forecast;
use kvorum_telemetry::outlook::incidents::Incidents;
use kvorum_telemetry::outlook::journal::Journal;
use kvorum_telemetry::outlook::reserves::{reserve, severity};
use kvorum_telemetry::outlook::system::disk_space;
use kvorum_telemetry::outlook::{OutlookRecords, certificates};
use kvorum_testkit::Folder;
use parking_lot::Mutex;

const MB: i64 = 1_000_000;
const GB: i64 = 1_000 * MB;

/// Reserves count seconds, and incidents milliseconds.
const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const SECOND: i64 = 1_000;

/// The findings for members m1, m2, … with these outlooks.
fn found(outlooks: &[Outlook]) -> Vec<Finding> {
    let report = |(member_id, outlook): (u64, &Outlook)| {
        let activity =
            MemberActivity { member_id, member_name: format!("m{member_id}"), leader: 1, ..Default::default() };
        MemberReport { activity: Some(activity), outlook: Some(outlook.clone()), ..MemberReport::default() }
    };
    let reports = (1..).zip(outlooks).map(report).collect();
    crate::examine(0, ExamineRequest { reports, ..ExamineRequest::default() }).findings
}

fn said(outlooks: &[Outlook]) -> Vec<String> {
    found(outlooks).iter().map(|found| format!("{:?} {}: {}", found.severity(), found.cause, found.summary)).collect()
}

fn with(reserve: Reserve) -> Outlook {
    Outlook { reserves: vec![reserve], ..Outlook::default() }
}

#[test]
fn steady_growth_is_told_with_the_time_left() {
    let mut forecast = Forecast::default();
    let measure = |now: i64| {
        let mut all = [reserve(Kind::Quota, "flag", (GB + now * 2 * MB) as u64, 2 * GB as u64)];
        forecast.update(now, &mut all, None);
        all[0].clone()
    };
    let last = Vec::from_iter((0..=MINUTE).step_by(2).map(measure)).pop().expect("measured");
    assert_eq!(
        said(&[with(last.clone()), with(last)]),
        ["Warning database-fills-up: m1 is running out of quota (flag): 880 MB of 2.0 GB are left, which lasts 7 min \
            at the current rate. At the quota, nothing can be written, only deleted. This also concerns m2."]
    );
}

#[test]
fn certificates_are_judged_by_their_time_left_and_their_validity() {
    let dated = |origin, validity: i64, left: i64| {
        let lifetime = Lifetime { origin, description: "certificate \"a\"".to_owned(), valid: (left - validity, left) };
        certificates::dated(lifetime, false, 0).expect("it is watched")
    };
    for (origin, validity, left, expected) in [
        (CertificateSource::CertFile, 365 * DAY, 31 * DAY, None),
        (CertificateSource::CertFile, 365 * DAY, 29 * DAY, Some(Warning)),
        (CertificateSource::CertFile, 365 * DAY, 23 * HOUR, Some(Critical)),
        // Not due for its automatic renewal.
        (CertificateSource::CertFile, 90 * DAY, 29 * DAY, None),
        (CertificateSource::CertFile, DAY, 9 * HOUR, Some(Notice)),
        (CertificateSource::CertFile, HOUR, HOUR, Some(Warning)),
        (CertificateSource::TrustedCaFile, DAY, 2 * DAY, Some(Critical)),
        (CertificateSource::SelfSigned, 365 * DAY, -1, Some(Warning)),
        (CertificateSource::CrlFile, 7 * DAY, 3 * DAY, None),
        (CertificateSource::CrlFile, 7 * DAY, -DAY, Some(Warning)),
        (CertificateSource::Presented(0), 365 * DAY, 3 * DAY, Some(Warning)),
        // It was fresh when it was presented.
        (CertificateSource::Presented(-50 * MINUTE), HOUR, 5 * MINUTE, Some(Notice)),
    ] {
        assert_eq!(severity(&dated(origin, validity, left)), expected, "{origin:?}: {left} of {validity}");
    }
    for (left, start) in [
        (
            12 * DAY,
            "Warning certificate-expires: m1 uses the certificate \"a\" (--cert-file), which expires in 12 days.",
        ),
        (
            -3 * HOUR,
            "Critical certificate-expired: m1 uses the certificate \"a\" (--cert-file), which expired 3 h ago.",
        ),
        (
            368 * DAY,
            "Critical certificate-not-yet-valid: m1 uses the certificate \"a\" (--cert-file), which becomes valid only \
             in 3 days.",
        ),
    ] {
        let found = said(&[with(dated(CertificateSource::CertFile, 365 * DAY, left))]);
        assert!(found[0].starts_with(start), "{found:?}");
    }
    // Replacing an authority would refuse all that it signed.
    let authority = found(&[with(dated(CertificateSource::TrustedCaFile, 365 * DAY, DAY))]).remove(0);
    assert!(authority.advice.starts_with("Append") && !authority.advice.contains("replace"), "{}", authority.advice);
}

fn at(seconds: i64, incidents: &mut Incidents) -> Vec<String> {
    incidents.forget_old(seconds * SECOND);
    said(&[Outlook { now_milliseconds: seconds * SECOND, incidents: incidents.list().to_vec(), ..Outlook::default() }])
}

#[test]
fn an_incident_is_a_notice_once_it_has_ended_and_a_warning_if_it_repeats() {
    let mut incidents = Incidents::default();
    let mut expected = [
        "Notice recent-no-leader: m1 had no leader 60 s ago, for 20 s.",
        "Notice recent-no-leader: m1 had no leader 2 times in the last hour, most recently 60 s ago, for 40 s in \
         total.",
        "Warning recent-no-leader: m1 had no leader 3 times in the last hour, most recently 60 s ago, for 60 s in \
         total.",
    ]
    .into_iter();
    for start in [0, 600, 1_200] {
        for second in start + 3..=start + 20 {
            incidents.observe(Happened::NoLeader, second * SECOND, Some((start * SECOND, "")));
        }
        assert!(start > 0 || at(20, &mut incidents).is_empty(), "it continues");
        incidents.observe(Happened::NoLeader, (start + 21) * SECOND, None);
        assert_eq!(at(start + 80, &mut incidents), [expected.next().expect("three")]);
    }
    assert!(at(3_700, &mut incidents)[0].starts_with("Notice"));
    assert_eq!(at(4_820, &mut incidents), [""; 0]);
}

#[test]
fn the_retries_of_mistyped_commands_are_no_warning() {
    let mut incidents = Incidents::default();
    for start in [0, 100, 200] {
        (start..=start + 5)
            .for_each(|second| incidents.add_refusals(Happened::ClientTls, second * SECOND, 9, "no TLS"));
        assert!(at(start + 6, &mut incidents)[0].starts_with("Notice"));
    }
}

#[test]
fn many_refusals_are_a_warning_only_while_they_continue() {
    let mut incidents = Incidents::default();
    (0..100).for_each(|second| incidents.add_refusals(Happened::ClientTls, second * SECOND, 5, "expired"));
    let text =
        "recent-tls-failures: m1 had a failed TLS handshake with a client 500 times in the last hour, most recently";
    assert_eq!(at(100, &mut incidents), [format!("Warning {text} 1.0 s ago: expired.")]);
    assert_eq!(at(399, &mut incidents), [format!("Notice {text} 5 min ago: expired.")]);
}

#[test]
fn rollouts_are_no_warning_but_a_peer_that_stays_refused_and_endless_restarts_are() {
    let mut incidents = Incidents::default();
    let warnings =
        |second, incidents: &mut _| at(second, incidents).iter().filter(|one| one.starts_with("Warning")).count();
    for rollout in 0..9 {
        incidents.add(Happened::Restart, (rollout * 40 * SECOND, rollout * 40 * SECOND), "");
        for second in rollout * 40..rollout * 40 + 30 {
            incidents.add_refusals(Happened::PeerTls, second * SECOND, 20, "unknown address");
            assert_eq!(warnings(second, &mut incidents), 0, "at {second} s");
        }
    }

    (400..530).for_each(|second| incidents.add_refusals(Happened::PeerTls, second * SECOND, 20, "expired"));
    assert_eq!([530, 540].map(|second| warnings(second, &mut incidents)), [1, 0]);
    incidents.add(Happened::Restart, (550 * SECOND, 550 * SECOND), "");
    assert_eq!(warnings(550, &mut incidents), 1);
}

/// What `why` says 70 s after the events, which end at the second 100.
fn remembered(events: impl FnOnce(&OutlookRecords)) -> Vec<String> {
    let records = OutlookRecords::default();
    events(&records);
    said(&[records.report_with_pauses(170 * SECOND)])
}

#[test]
fn a_long_sync_is_remembered_unless_a_pause_explains_it() {
    let after = |sync_milliseconds, pause_milliseconds, led_until| {
        remembered(|records| {
            records.record_sync(Duration::from_millis(sync_milliseconds), || 100 * SECOND);
            records.judge_long_sync(100 * SECOND, None);
            records.record_pause(100 * SECOND, Duration::from_millis(pause_milliseconds), Duration::from_secs(1));
            records.judge_long_sync(101 * SECOND, led_until);
        })
    };
    let stall =
        "Notice recent-disk-stall: m1 had a stalled disk 70 s ago, for 3.0 s: a sync of the write-ahead log took 3.0 s";
    assert_eq!(after(3_000, 0, None), [format!("{stall}.")]);
    assert_eq!(after(3_000, 0, Some(20 * SECOND)), [format!("{stall}.")]);
    assert_eq!(after(3_000, 0, Some(98 * SECOND)), [format!("{stall}, and it lost the leadership.")]);
    assert_eq!([after(700, 0, None).len(), after(700, 0, Some(100 * SECOND)).len()], [0, 1]);
    assert_eq!(after(3_000, 2_900, Some(98 * SECOND)), ["Notice recent-pause: m1 was paused 70 s ago, for 2.9 s."]);
}

#[test]
fn long_syncs_in_a_row_are_one_stall_that_keeps_its_effect() {
    let found = remembered(|records| {
        for second in [97, 100] {
            records.record_sync(Duration::from_secs(3), || second * SECOND);
            records.judge_long_sync((second + 1) * SECOND, Some(96 * SECOND));
        }
    });
    let expected = "70 s ago, for 6.0 s: a sync of the write-ahead log took 3.0 s, and it lost the leadership.";
    assert!(found.len() == 1 && found[0].ends_with(expected), "{found:?}");
}

#[test]
fn short_pauses_that_repeated_and_a_slow_disk_are_remembered() {
    let paused = remembered(|records| {
        let pause = Duration::from_millis(800);
        (95..=100).for_each(|second| records.record_pause(second * SECOND, pause, Duration::from_secs(1)));
    });
    assert!(paused.len() == 1 && paused[0].starts_with("Notice recent-pause: m1 was paused 70 s ago"), "{paused:?}");
    let slow = remembered(|records| {
        let condition = Condition { log_syncs: 100, log_sync_microseconds: 30_000_000, ..Condition::default() };
        for (second, recent_milliseconds) in [(90, 300), (95, 300), (100, 300), (105, 1)] {
            let recent = Duration::from_millis(recent_milliseconds);
            records.record_condition(second * SECOND, Duration::from_secs(5), &condition, recent);
        }
    });
    let expected =
        "Notice recent-slow-disk: m1 had a slow disk 70 s ago, for 15 s: a sync of its log took 300 ms on average.";
    assert_eq!(slow, [expected]);
}

#[test]
fn a_slow_network_is_remembered_once_it_has_ended_unless_the_timeouts_suit_it() {
    let after = |last_milliseconds, tolerated_milliseconds| {
        remembered(|records| {
            for (second, milliseconds) in [(85, 1), (90, 300), (100, 300), (105, last_milliseconds)] {
                let slowest = Some((Duration::from_millis(milliseconds), "m3".to_owned()));
                records.record_round_trip(second * SECOND, slowest, Duration::from_millis(tolerated_milliseconds));
            }
        })
    };
    let expected =
        "Notice recent-slow-network: m1 had a slow network 70 s ago, for 10 s: a round trip to m3 took 300 ms.";
    assert_eq!(after(1, 100), [expected]);
    assert_eq!([after(300, 100).len(), after(1, 500).len()], [0, 0]);
}

#[test]
fn a_busy_processor_is_remembered_unless_the_member_was_starting() {
    let after = |milliseconds: u32| {
        let busy = Condition {
            milliseconds,
            processors: 2,
            processor_microseconds: u64::from(milliseconds) * 500,
            processor_wait_microseconds: u64::from(milliseconds) * 500,
            machine_processor_microseconds: u64::from(milliseconds) * 2_000,
            ..Condition::default()
        };
        remembered(|records| {
            records.record_processors(100 * SECOND, &busy);
            records.record_processors(105 * SECOND, &Condition { processor_wait_microseconds: 0, ..busy });
        })
    };
    let expected = "Notice recent-busy-processor: m1 had a busy processor 70 s ago: it used 0.5 of 2 processors, and \
        other programs on the machine 1.5.";
    assert_eq!(after(60_000), [expected]);
    assert_eq!(after(5_000).len(), 0);
}

/// Starts a member at this second and ends it: with a stop, a failure, or neither. Returns what `why` says after the
/// start.
fn run(folder: &Path, member_id: u64, second: i64, end: Option<Option<&str>>) -> Vec<String> {
    let incidents = Mutex::new(Incidents::default());
    let mut journal = Journal::open(folder, (member_id, 7), second * SECOND, &mut incidents.lock());
    journal.save(&incidents).expect("writable");
    let found = at(second, &mut incidents.lock());
    if let Some(failure) = end {
        journal.close(&incidents, second * SECOND, failure);
        journal.save(&incidents).expect("it does nothing");
    }
    found
}

#[test]
fn the_journal_tells_how_earlier_runs_ended() {
    let folder = Folder::new();
    let run = |second, end| run(folder.path(), 1, second, end);
    for second in 0..4 {
        assert_eq!(run(second, Some(None)), [""; 0]);
    }
    assert_eq!(run(10, Some(Some("the disk is full"))), [""; 0]);
    assert_eq!(
        run(20, Some(None)),
        ["Notice recent-failure: m1 stopped after a fatal error 10 s ago: the disk is full."]
    );
    assert!(run(30, None)[0].starts_with("Notice recent-restarts: m1 was stopped and restarted 5 times"));
    let crash =
        "Notice recent-crash: m1 restarted after an unclean stop 1.0 s ago: the process was killed, or crashed.";
    assert_eq!(run(4_000, None), [crash]);
    run(4_001, None);
    assert!(run(4_002, None)[0].starts_with("Warning recent-crash: m1 restarted after an unclean stop 3 times"));
}

#[test]
fn a_journal_that_is_copied_foreign_or_damaged_counts_as_empty() {
    let folder = Folder::new();
    let copy = Folder::new();
    let path = folder.join("incidents");
    run(folder.path(), 1, 0, None);
    fs::copy(&path, copy.join("incidents")).expect("writable");
    assert_eq!(run(copy.path(), 1, 1, None), [""; 0]);
    assert_eq!(run(folder.path(), 2, 1, None), [""; 0]);
    let good = fs::read(&path).expect("readable");
    let flipped = |place: usize| good.iter().enumerate().map(|(at, byte)| byte ^ u8::from(at == place)).collect();
    for damaged in (0..20).map(flipped).chain([vec![], good[..12].to_vec(), vec![0xff; 100_000]]) {
        fs::write(&path, damaged).expect("writable");
        assert_eq!(run(folder.path(), 2, 2, None), [""; 0]);
        assert_eq!(run(folder.path(), 2, 3, None).len(), 1, "it works again");
    }
    fs::remove_file(&path).and_then(|()| fs::create_dir(&path)).expect("writable");
    let incidents = Mutex::new(Incidents::default());
    let mut journal = Journal::open(folder.path(), (1, 7), 0, &mut incidents.lock());
    assert!(journal.save(&incidents).is_err_and(|error| error.to_string().contains("incidents: ")));
    journal.close(&incidents, 0, None);
}

#[test]
fn only_64_reserves_of_a_member_are_judged() {
    let disk = |free: i64| disk_space("--data-dir", (100 * GB - free) as u64, free as u64, 0);
    for (healthy, findings) in [(63, 1), (64, 0)] {
        let reserves = [vec![disk(50 * GB); healthy], vec![disk(0)]].concat();
        assert_eq!(said(&[Outlook { reserves, ..Outlook::default() }]).len(), findings);
    }
}
