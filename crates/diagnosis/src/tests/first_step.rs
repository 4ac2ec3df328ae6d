//! In an outage, the first finding has the cause and a step that works, and is short.

use kvorum_api::kvorumpb::{FailureKind, LastError, Outlook, reserve};
use kvorum_telemetry::outlook::reserves::reserve;

use super::partitions::{REFUSED, cluster, found, silence};
use super::*;

const WORDS_MAX: usize = 200;
const NESTED: &str = "the start fails: run `kvorumctl member replace 2`";

/// A cluster without a leader, whose last members fail in these ways.
fn outage(size: u64, kinds: &[FailureKind], error: &str) -> Vec<MemberReport> {
    let down = size + 1 - kinds.len() as u64..=size;
    let mut reports = cluster(&vec![0; size as usize], &Vec::from_iter(down.clone().map(|id| (1, id))));
    reports.iter_mut().for_each(|report| (report.last_log_index, report.data_dir) = (9, "/data".into()));
    for (id, kind) in down.zip(kinds) {
        silence(&mut reports, &[id], (*kind, error));
    }
    reports
}

fn endpoint(id: u64, kind: FailureKind, reason: &str) -> SilentEndpoint {
    SilentEndpoint { endpoint: format!("m{id}:2379"), reason: reason.into(), kind: kind.into(), ..Default::default() }
}

fn assert_short(finding: &Finding) {
    let words = [&finding.summary, &finding.advice].into_iter().flat_map(|text| text.split(' ')).count();
    assert!(words < WORDS_MAX, "{words} words: {finding:?}");
}

#[test]
fn a_majority_without_data_gets_the_recovery_once_whether_it_waits_or_has_ended() {
    let waiting = outage(3, &[FailureKind::NoData; 2], "empty");
    let mut ended = outage(3, &[FailureKind::Refused; 2], "refused");
    let error = |member_id| LastError { member_id, error: NESTED.into(), has_lost_data: true, ..Default::default() };
    ended[0].last_errors = vec![error(2), error(3)];

    let starting = [2, 3].map(|id| endpoint(id, FailureKind::Starting, NESTED));
    for answer in [examine(0, waiting, &starting), examine(0, ended.clone(), &[])] {
        expect(&answer.findings[..1], "lost-majority", &["m2 and m3 is empty", "recover --data-dir /data`"]);
        assert_short(&answer.findings[0]);
        assert_eq!((&*answer.findings[1].cause, answer.findings[1].severity()), ("no-leader", Severity::Critical));
        let all = format!("{answer:?}");
        assert_eq!(["kvorumutl", "member replace", "Wait"].map(|word| all.matches(word).count()), [1, 0, 0], "{all}");
    }

    // The volume of m2 is back, so its last error no longer counts.
    let returning = examine(0, ended, &[endpoint(2, FailureKind::Starting, "reading")]).findings;
    expect(&returning[..1], "no-leader", &["Begin with m2. Wait"]);
}

#[test]
fn an_error_is_quoted_without_the_steps_that_its_member_has_proposed() {
    let error = "/data is not usable. Wrong --data-dir? If not, use --force-new-cluster";
    for (leader, has_lost_data) in [(0, false), (0, true), (1, false), (1, true)] {
        let mut reports = cluster(&[leader; 3], &[(1, 3), (2, 3)]);
        silence(&mut reports, &[3], REFUSED);
        let mut waiting = reports.clone();
        waiting[2].set_unavailable_kind(FailureKind::NoData);
        let waiting = format!("{:?}", examine(0, waiting, &[endpoint(3, FailureKind::Starting, error)]).findings);
        assert!(!waiting.contains("--force"), "{waiting}");

        // The advice of an error about lost data may be in any of its sentences.
        let error = if has_lost_data { "data loss: use --force-new-cluster" } else { error };
        reports[0].last_errors =
            vec![LastError { member_id: 3, error: error.into(), has_lost_data, ..Default::default() }];
        let all = format!("{:?}", found(reports));
        let reason = if has_lost_data { "missing or damaged." } else { "/data is not usable." };
        assert!(all.contains(reason) && !all.contains("--force"), "{all}");
        assert_eq!(all.contains("`kvorumctl member replace 3`"), leader == 1 && has_lost_data, "{all}");
    }
}

#[test]
fn endpoints_of_no_member_that_fail_alike_are_one_finding() {
    let kinds = [FailureKind::Refused, FailureKind::Lookup, FailureKind::Refused];
    let silent = Vec::from_iter((7..).zip(kinds).map(|(id, kind)| endpoint(id, kind, "no")));
    let found = examine(0, cluster(&[1; 3], &[]), &silent).findings;
    expect(&found[..1], "unreachable-endpoint", &["m7:2379 (no). This also concerns m9:2379."]);
    expect(&found[1..], "unreachable-endpoint", &["m8:2379"]);
}

#[test]
fn a_member_that_may_have_its_data_comes_before_a_recovery() {
    let found = found(outage(3, &[FailureKind::NoData, FailureKind::Refused], "no"));
    expect(&found[..1], "no-leader", &["Begin with m3. Start the member"]);
    expect(&found[1..], "lost-majority", &["Only if m2 and m3"]);
}

#[test]
fn no_recovery_names_a_damaged_survivor_or_a_garbled_directory() {
    let mut reports = outage(3, &[FailureKind::NoData; 2], "empty");
    for path in ["/a`b", "/a\nb"] {
        reports[0].data_dir = path.into();
        expect(&found(reports.clone())[..1], "lost-majority", &["--data-dir DIR`"]);
    }
    reports[0].damage = "a flipped bit".into();
    assert!(!expect(&found(reports)[..1], "lost-majority", &["restore a backup"]).contains("kvorumutl"));
}

#[test]
fn findings_stay_short_in_a_large_cluster_with_long_errors() {
    let error = "word ".repeat(300);
    let kinds = || (1..).map_while(|number| FailureKind::try_from(number).ok());
    for (one, other) in kinds().flat_map(|one| kinds().map(move |other| (one, other))) {
        let reports = outage(7, &[one, other, one, other], &error);
        let silent = Vec::from_iter((4..=7).map(|id| endpoint(id, one, &error)));
        [&silent[..], &[]].iter().for_each(|silent| assert_short(&examine(0, reports.clone(), silent).findings[0]));
    }

    let pairs = (1..=7).flat_map(|from| (1..=7).map(move |to| (from, to)));
    let mut reports = cluster(&[0; 7], &Vec::from_iter(pairs.filter(|(from, to)| from != to)));
    reports.iter_mut().flat_map(|report| &mut report.contacts).for_each(|contact| contact.failure.clone_from(&error));
    assert_short(&found(reports)[0]);
}

#[test]
fn the_archive_is_not_blamed_without_a_leader() {
    let mut reports = outage(3, &[FailureKind::Refused; 2], "refused");
    let reserves = vec![reserve(reserve::Kind::FollowerArchive, "--archive", 30, 10)];
    reports[0].outlook = Some(Outlook { reserves, ..Outlook::default() });
    assert_eq!(Vec::from_iter(found(reports).into_iter().map(|one| one.cause)), ["no-leader", "lost-majority"]);
}

#[test]
fn equal_findings_are_one_unless_the_caller_wants_each() {
    let mut reports = cluster(&[1; 5], &[]);
    silence(&mut reports, &[4, 5], REFUSED);
    expect(&found(reports.clone()), "unreachable-member", &["m4 does not answer", "also concerns m5"]);

    let each = super::super::examine(0, ExamineRequest { reports, lists_each_member: true, ..Default::default() });
    assert_eq!(Vec::from_iter(each.findings.iter().map(|one| one.member_id)), [4, 5]);
    assert_eq!(each.members[0].contacts[3].failure, each.members[4].unavailable);
}

#[test]
fn an_endpoint_of_another_cluster_or_history_is_critical() {
    for (cluster_id, cause) in [(0xbad, "other-cluster"), (0, "different-data")] {
        let mut recovered = MemberReport { history_name: 2, ..cluster(&[1], &[]).remove(0) };
        activity(&mut recovered).applied_index += 1;
        let former = cluster(&[0; 3], &[]).remove(1);
        let former = MemberReport { cluster_id, history_name: 1, endpoint: "m2:2379".into(), ..former };
        let first = found(vec![recovered, former]).remove(0);
        assert_eq!((&*first.cause, first.severity()), (cause, Severity::Critical));
    }
}
