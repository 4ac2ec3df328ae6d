//! What state the cluster is in: members that do not answer, no leader, alarms, space, versions, learners, clocks.

use std::time::Duration;

use kvorum_api::etcdserverpb::AlarmType;
use kvorum_api::kvorumpb::{MemberActivity, Severity};
use kvorum_base::units::{count, size, time};

use super::Suspicion;
use super::cluster::{Cluster, percent_of_quota};

/// The share of the quota from which on an operator should act.
const FULL_PERCENT: i64 = 80;

/// Free space in a database file that is worth a defragmentation: that many bytes, and at least half of the file.
const FREE_BYTES_MIN: i64 = 1_000_000_000;

/// A member is behind if it needs more than this time to apply what is committed, at the current rate of requests.
const BEHIND_SECONDS: u64 = 5;
const BEHIND_ENTRIES_MIN: u64 = 5_000;

/// A learner may be promoted when it has this share of the leader's entries, as in etcd.
const READY_PERCENT: u64 = 90;

/// etcd logs a warning from this difference on.
const CLOCK_DIFFERENCE_MILLISECONDS_MIN: u64 = 1_000;

/// Leaders are also elected when members start.
const LEADER_CHANGES_MIN: u64 = 3;

/// Failures are reported from this share of all requests on, and only if there are several.
const FAILURES_PERCENT: u64 = 5;
const FAILURES_MIN: u64 = 10;

pub fn suspicions(cluster: &Cluster) -> Vec<Suspicion> {
    let mut found = Vec::new();
    found.extend(no_leader(cluster));
    found.extend(unreachable_members(cluster));
    found.extend(corrupt(cluster));
    found.extend(no_space(cluster));
    found.extend(cluster.answering().filter_map(|member| failing_audit(cluster, member)));
    found.extend(nearly_full(cluster));
    found.extend(free_space(cluster));
    found.extend(lagging_members(cluster));
    found.extend(leader_changes(cluster));
    found.extend(failing_requests(cluster));
    found.extend(promotable_learners(cluster));
    found.extend(versions(cluster));
    found.extend(clocks(cluster));
    found
}

fn state(severity: Severity, cause: &'static str, summary: String, advice: impl Into<String>) -> Suspicion {
    Suspicion { severity, cause, summary, advice: advice.into(), member_id: 0, cost: 0, explains: &[] }
}

/// Members that neither answer nor run a program without diagnostics.
fn is_down(member: &MemberActivity) -> bool {
    !member.unavailable.is_empty() && !member.has_no_diagnostics
}

fn no_leader(cluster: &Cluster) -> Option<Suspicion> {
    if cluster.leader().is_some() {
        return None;
    }
    let voters = cluster.voters().count();
    let down: Vec<&MemberActivity> = cluster.voters().filter(|member| is_down(member)).collect();
    let needed = voters / 2 + 1;
    let (summary, advice) = if voters - down.len() < needed {
        let mut reasons: Vec<String> =
            down.iter().map(|member| format!("{}: {}", cluster.name(member.member_id), member.unavailable)).collect();
        // By name, not in the order of ids.
        reasons.sort();
        let answering = voters - down.len();
        (
            format!(
                "There is no leader, so nothing can be written: {answering} of {voters} voting members answer, and \
                 {needed} are needed ({}).",
                reasons.join("; ")
            ),
            "Start the members that do not answer; their logs say why they stopped. If their data are lost, restore a \
             majority with --force-new-cluster or from a backup.",
        )
    } else {
        (
            format!("There is no leader, although {} of {voters} voting members answer.", voters - down.len()),
            "Wait a few seconds for an election. If there is still no leader, the members cannot reach each other: check \
             their peer URLs, the firewall and the certificates between them; their logs name the connections that fail.",
        )
    };
    let explains = &["unreachable-member", "failing-requests", "lagging-member", "leader-changes", "slow-network"];
    Some(Suspicion { explains, ..state(Severity::Critical, "no-leader", summary, advice) })
}

fn failing_audit(cluster: &Cluster, member: &MemberActivity) -> Option<Suspicion> {
    let condition = member.condition.as_ref().filter(|condition| condition.is_audit_failing)?;
    let (severity, effect, explains): (_, _, &[&str]) = match condition.audit_refuses_writes {
        true => (Severity::Critical, "it refuses writes", &["failing-requests"]),
        false => (Severity::Warning, "lines will be lost", &[]),
    };
    let summary = format!("{} cannot write its audit file, so {effect}.", cluster.name(member.member_id));
    let advice = "Free space on the disk of --audit-log. The log line \"cannot write the audit file\" has the error.";
    Some(Suspicion { member_id: member.member_id, explains, ..state(severity, "audit-failing", summary, advice) })
}

fn unreachable_members(cluster: &Cluster) -> Vec<Suspicion> {
    let voters = cluster.voters().count();
    let running = cluster.voters().filter(|member| !is_down(member)).count();
    let outlook = match running.saturating_sub(voters / 2 + 1) {
        0 => "if one more voting member fails, nothing can be written any more".to_owned(),
        spare => format!("the cluster survives the loss of {spare} more"),
    };
    let suspicion = |member: &MemberActivity| {
        let name = cluster.name(member.member_id);
        let summary = format!("{name} does not answer ({}); {outlook}.", member.unavailable);
        let advice = format!(
            "Start {name} again, or repair its network. If its machine is lost, remove it with `kvorumctl member remove` and \
             add a new member."
        );
        let explains = &["leader-changes", "failing-requests", "slow-network"];
        let state = state(Severity::Warning, "unreachable-member", summary, advice);
        Suspicion { member_id: member.member_id, explains, ..state }
    };
    cluster.members.iter().filter(|member| is_down(member)).map(suspicion).collect()
}

/// Names of the members with this alarm, as any member knows them.
fn alarmed(cluster: &Cluster, kind: AlarmType) -> Vec<u64> {
    let alarms = cluster.answering().flat_map(|member| &member.alarms);
    let mut members: Vec<u64> = alarms.filter(|alarm| alarm.alarm() == kind).map(|alarm| alarm.member_id).collect();
    members.sort_unstable();
    members.dedup();
    members
}

fn corrupt(cluster: &Cluster) -> Vec<Suspicion> {
    let suspicion = |id: u64| {
        // Without a majority that agrees, no single member is blamed.
        let which = match id {
            0 => "the members differ from each other".to_owned(),
            id => format!("{} differ from those of the other members", cluster.name(id)),
        };
        let summary = format!("The alarm CORRUPT is raised: the data of {which}.");
        let advice = "Stop the member whose data differ, remove it from the cluster, and add it again with an empty data \
                      directory. `kvorumctl endpoint hashkv --cluster` compares the members.";
        let state = state(Severity::Critical, "corrupt", summary, advice);
        Suspicion { member_id: id, explains: &["failing-requests"], ..state }
    };
    alarmed(cluster, AlarmType::Corrupt).into_iter().map(suspicion).collect()
}

fn no_space(cluster: &Cluster) -> Vec<Suspicion> {
    let suspicion = |id: u64| {
        let member = cluster.answering().find(|member| member.member_id == id);
        let space = member.map_or(String::new(), |member| {
            let (used, quota) = (bytes(member.db_size_in_use), bytes(member.db_size_quota));
            format!(": its data use {used} of {quota}")
        });
        let name = cluster.name(id);
        let summary = format!("The alarm NOSPACE is raised for {name}{space}. Nothing can be written, only deleted.");
        let advice = "Delete what is not needed, then run `kvorumctl compaction` with the current revision: the alarm ends by \
                      itself. `kvorumctl endpoint status` names the largest prefixes. Or raise --quota-backend-bytes.";
        let explains = &["database-nearly-full", "failing-requests", "free-space"];
        Suspicion { member_id: id, explains, ..state(Severity::Critical, "no-space", summary, advice) }
    };
    alarmed(cluster, AlarmType::Nospace).into_iter().map(suspicion).collect()
}

fn bytes(number: i64) -> String {
    size(u64::try_from(number).unwrap_or(0))
}

fn nearly_full(cluster: &Cluster) -> Option<Suspicion> {
    let fullest = cluster.answering().max_by_key(|member| percent_of_quota(member))?;
    let percent = percent_of_quota(fullest).filter(|percent| *percent >= FULL_PERCENT)?;
    let summary = format!(
        "The data of {} use {percent} % of their quota ({} of {}). At 100 %, nothing can be written.",
        cluster.name(fullest.member_id),
        bytes(fullest.db_size_in_use),
        bytes(fullest.db_size_quota)
    );
    let advice = "Compact the history (--auto-compaction-retention does it regularly) and delete what is not needed, or raise \
                  --quota-backend-bytes on all members.";
    let state = state(Severity::Warning, "database-nearly-full", summary, advice);
    Some(Suspicion { member_id: fullest.member_id, ..state })
}

fn free_space(cluster: &Cluster) -> Option<Suspicion> {
    let free = |member: &MemberActivity| member.db_size - member.db_size_in_use;
    let has_much = |member: &&MemberActivity| free(member) >= FREE_BYTES_MIN.max(member.db_size / 2);
    let members: Vec<&MemberActivity> = cluster.answering().filter(has_much).collect();
    let most = members.iter().max_by_key(|member| free(member))?;
    let summary = format!(
        "The database file of {} has {} of free space ({} in total){}.",
        cluster.name(most.member_id),
        bytes(free(most)),
        bytes(most.db_size),
        if members.len() > 1 { format!(", as do {} other members", members.len() - 1) } else { String::new() }
    );
    let advice = "The space is used again for new data. To return it to the file system: `kvorumctl defrag --cluster`.";
    Some(state(Severity::Notice, "free-space", summary, advice))
}

fn lagging_members(cluster: &Cluster) -> Vec<Suspicion> {
    let committed = cluster.answering().map(|member| member.commit_index).max().unwrap_or(0);
    let tolerated = (cluster.calls_per_second() * BEHIND_SECONDS).max(BEHIND_ENTRIES_MIN);
    let suspicion = |member: &MemberActivity| {
        let (name, behind) = (cluster.name(member.member_id), committed - member.applied_index);
        let summary =
            format!("{name} lags behind: {} log entries are committed that it has not applied.", count(behind));
        let advice = format!(
            "Reads from `{name}` are delayed or stale until it has caught up. If the number does not shrink, its disk, \
             processor or network is too slow for this load."
        );
        Suspicion { member_id: member.member_id, ..state(Severity::Warning, "lagging-member", summary, advice) }
    };
    let lags = |member: &&MemberActivity| !member.is_learner && committed > member.applied_index + tolerated;
    cluster.answering().filter(lags).map(suspicion).collect()
}

fn leader_changes(cluster: &Cluster) -> Option<Suspicion> {
    let changes = cluster.conditions().map(|(_, condition)| condition.leader_changes).max().unwrap_or(0);
    let summary =
        format!("The leader changed {changes} times in the last minute; each time, writes wait for an election.");
    let advice = "Usually a disk, a processor or the network is too slow for the election timeout: raise --heartbeat-interval and \
                  --election-timeout on all members, and look for `no leader` in their logs.";
    (changes >= LEADER_CHANGES_MIN).then(|| state(Severity::Warning, "leader-changes", summary, advice))
}

fn failing_requests(cluster: &Cluster) -> Option<Suspicion> {
    let (calls, failures) = (cluster.sum(|interval| interval.calls), cluster.sum(|interval| interval.failures));
    if failures < FAILURES_MIN || failures * 100 < calls * FAILURES_PERCENT {
        return None;
    }
    let error = cluster.slow_requests.iter().map(|request| &*request.error).find(|error| !error.is_empty());
    let example = error.map_or(String::new(), |error| format!(", for example with {}", super::cluster::plain(error)));
    let summary = format!("{} of {} requests of the last minute failed{example}.", count(failures), count(calls));
    let advice = "The clients' logs have the errors; `kvorumctl top` shows which clients and methods are affected.";
    Some(state(Severity::Warning, "failing-requests", summary, advice))
}

fn promotable_learners(cluster: &Cluster) -> Vec<Suspicion> {
    let committed = cluster.answering().map(|member| member.commit_index).max().unwrap_or(0);
    let suspicion = |member: &MemberActivity| {
        let name = cluster.name(member.member_id);
        let summary = format!("The learner {name} has caught up, but does not vote yet.");
        let advice = format!("Promote it: `kvorumctl member promote {}`.", kvorum_base::ids::to_hex(member.member_id));
        Suspicion { member_id: member.member_id, ..state(Severity::Notice, "promotable-learner", summary, advice) }
    };
    let is_ready =
        |member: &&MemberActivity| member.is_learner && member.applied_index >= committed / 100 * READY_PERCENT;
    cluster.answering().filter(is_ready).map(suspicion).collect()
}

fn versions(cluster: &Cluster) -> Option<Suspicion> {
    let described = |member: &MemberActivity| {
        let version = if member.has_no_diagnostics { "etcd, or an older Kvorum" } else { &*member.version };
        format!("{} runs {version}", cluster.name(member.member_id))
    };
    let running: Vec<&MemberActivity> = cluster.members.iter().filter(|member| !is_down(member)).collect();
    let differ = running.windows(2).any(|pair| pair[0].version != pair[1].version);
    let summary = format!(
        "The members run different versions: {}.",
        running.iter().map(|m| described(m)).collect::<Vec<_>>().join(", ")
    );
    let advice =
        "This is expected during an upgrade. Finish it: new features stay off until all members have the new version.";
    differ.then(|| state(Severity::Notice, "different-versions", summary, advice))
}

/// A member whose clock differs from those of most others is the one to correct.
fn clocks(cluster: &Cluster) -> Option<Suspicion> {
    let difference = |member: &MemberActivity| {
        let links = cluster.answering().flat_map(|other| {
            other
                .links
                .iter()
                .filter(|link| link.member_id == member.member_id)
                .map(|link| link.clock_behind_milliseconds)
        });
        let own = member.links.iter().map(|link| -link.clock_behind_milliseconds);
        let mut differences: Vec<i64> = links.chain(own).collect();
        differences.sort_by_key(|difference| difference.unsigned_abs());
        // Half of the others may be wrong themselves.
        differences.get(differences.len().saturating_sub(1) / 2).copied().unwrap_or(0)
    };
    let worst = cluster.answering().max_by_key(|member| difference(member).unsigned_abs())?;
    let behind = difference(worst);
    if behind.unsigned_abs() < CLOCK_DIFFERENCE_MILLISECONDS_MIN {
        return None;
    }
    let name = cluster.name(worst.member_id);
    let (apart, direction) =
        (time(Duration::from_millis(behind.unsigned_abs())), if behind > 0 { "behind" } else { "ahead of" });
    let summary = format!("The clock of {name} is {apart} {direction} those of other members.");
    let advice = format!(
        "Check the time service on the machine of {name}, such as chrony. Certificates, tokens and logs depend on it."
    );
    Some(Suspicion { member_id: worst.member_id, ..state(Severity::Notice, "clock-difference", summary, advice) })
}
