//! What state the cluster is in: stalls, alarms, space, history, versions, settings, learners, clocks.

use std::time::Duration;

use kvorum_api::etcdserverpb::AlarmType;
use kvorum_api::kvorumpb::{MemberActivity, MemberReport, Severity, Stall};
use kvorum_base::units::{count, size, time};

use super::Suspicion;
use super::cluster::{Cluster, is_down, listed, percent_of_quota, plain};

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
/// From this difference on, fresh tokens and certificates may be refused.
const CLOCK_WARNING_MILLISECONDS: u64 = 30_000;

/// Leaders are also elected when members start. Handovers count only if there are that many more than members: a rolling
/// restart may cause one for each.
const LEADER_CHANGES_MIN: u64 = 3;

/// A member may need this long after its start to catch up.
const CATCH_UP_SECONDS: u64 = 30;

/// A history that is never compacted is reported from this length on, if it is that many times longer than the list of keys.
const HISTORY_REVISIONS_MIN: i64 = 100_000;
const HISTORY_PER_KEY: u64 = 10;
/// A shorter one is reported from this share of the quota on.
const HISTORY_PERCENT: i64 = 25;

pub fn suspicions(cluster: &Cluster) -> Vec<Suspicion> {
    let mut found = stalls(cluster);
    found.extend(no_space(cluster));
    found.extend(cluster.answering().filter_map(|member| failing_audit(cluster, member)));
    found.extend(nearly_full(cluster));
    found.extend(free_space(cluster));
    found.extend(lagging_members(cluster));
    found.extend(leader_changes(cluster));
    found.extend(endless_history(cluster));
    found.extend(promotable_learners(cluster));
    found.extend(versions(cluster));
    found.extend(settings(cluster));
    found.extend(local_client_urls(cluster).or_else(|| copied_client_url(cluster)));
    found.extend(clocks(cluster));
    found
}

pub fn state(severity: Severity, cause: &'static str, summary: String, advice: impl Into<String>) -> Suspicion {
    Suspicion { severity, cause, summary, advice: advice.into(), member_id: 0, cost: 0, explains: &[] }
}

fn stalls(cluster: &Cluster) -> Vec<Suspicion> {
    let stores = |(member, report): &(&MemberActivity, &MemberReport)| {
        !is_down(member) && !member.is_learner && report.stall() != Stall::LogStalled
    };
    let can_write = cluster.members.iter().zip(cluster.reports).filter(stores).count() >= cluster.majority();
    let suspicion = |(member, report): (&MemberActivity, &MemberReport)| {
        let name = cluster.name(member.member_id);
        let (severity, what) = match report.stall() {
            Stall::LogStalled if !can_write && cluster.has_majority() => {
                (Severity::Critical, "a write to its log does not end. Too few disks work, so nothing can be written")
            }
            Stall::LogStalled => (Severity::Warning, "a write to its log does not end. Its clients wait"),
            Stall::DatabaseStalled => {
                (Severity::Warning, "a commit of its database does not end. Changes pile up in memory")
            }
            Stall::ApplyStalled => {
                let summary = format!("{name} has applied no committed entry for several seconds. Its clients wait.");
                let advice = "Look for a huge delete or transaction in its log, and check the disk of its database.";
                let explains = &["lagging-member", "failing-requests"];
                let suspicion = state(Severity::Warning, "stalled-member", summary, advice);
                return Some(Suspicion { member_id: member.member_id, explains, ..suspicion });
            }
            Stall::ReplicationStalled if can_write && cluster.leader() == Some(member.member_id) => {
                let summary = format!("{name} leads, but no majority has stored its new entries for several seconds.");
                let advice =
                    "Writes wait. Check the disks of the other members, and whether large packets reach them (MTU).";
                let explains = &["lagging-member", "failing-requests"];
                return Some(Suspicion { explains, ..state(Severity::Critical, "stalled-writes", summary, advice) });
            }
            Stall::ReplicationStalled | Stall::NotStalled => return None,
        };
        let summary = format!("The disk of {name} has been stalled for several seconds: {what}.");
        let advice = format!(
            "Look at the disk of {name}: `dmesg`, `iostat -x 1`, a frozen file system, or a volume that has lost its \
             connection. The member continues by itself when the disk answers."
        );
        let explains = &["lagging-member", "failing-requests", "leader-changes"];
        Some(Suspicion { member_id: member.member_id, explains, ..state(severity, "stalled-disk", summary, advice) })
    };
    cluster.reporting().filter_map(suspicion).collect()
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

/// Names of the members with this alarm, as any member knows them.
pub fn alarmed(cluster: &Cluster, kind: AlarmType) -> Vec<u64> {
    let alarms = cluster.answering().flat_map(|member| &member.alarms);
    let mut members: Vec<u64> = alarms.filter(|alarm| alarm.alarm() == kind).map(|alarm| alarm.member_id).collect();
    members.sort_unstable();
    members.dedup();
    members
}

fn no_space(cluster: &Cluster) -> Option<Suspicion> {
    let full = alarmed(cluster, AlarmType::Nospace);
    let suspicion = |id: u64| {
        let member = cluster.answering().find(|member| member.member_id == id);
        let space = member.map_or(String::new(), |member| {
            let (used, quota) = (bytes(member.db_size_in_use), bytes(member.db_size_quota));
            format!(": its data use {used} of {quota}")
        });
        let name = cluster.name(id);
        let mut summary =
            format!("The alarm NOSPACE is raised for {name}{space}. Nothing can be written, only deleted.");
        if full.len() > 1 {
            summary +=
                &format!(" This also concerns {}.", cluster.names(full.iter().copied().filter(|other| *other != id)));
        }
        let is_history = cluster.reporting().any(|(member, report)| {
            let revisions = member.revision.saturating_sub(report.compact_revision).max(0).unsigned_abs();
            !report.is_partial && revisions / 2 > report.keys
        });
        let mut advice = if is_history {
            "Most revisions are history: run `kvorumctl compaction` with the current revision, and the alarm ends by itself. \
             --auto-compaction-retention does that regularly. If it is not enough, delete what is not needed and compact again."
        } else {
            "Delete what is not needed, then run `kvorumctl compaction` with the current revision: the alarm ends by itself."
        }
        .to_owned();
        advice += " `kvorumctl endpoint status` names the largest prefixes. Or raise --quota-backend-bytes";
        let own = member.map_or(0, |member| member.db_size_quota);
        let larger =
            cluster.answering().filter(|other| own > 0 && (other.db_size_quota > own || other.db_size_quota < 0));
        advice += &match larger.max_by_key(|other| other.db_size_quota) {
            Some(other) => format!(
                " on {name}: its quota of {} is smaller than that of {} ({}), and stops the whole cluster.",
                bytes(own),
                cluster.name(other.member_id),
                if other.db_size_quota < 0 { "no limit".to_owned() } else { bytes(other.db_size_quota) }
            ),
            None => ".".to_owned(),
        };
        let explains = &["database-nearly-full", "failing-requests", "free-space"];
        Suspicion { member_id: id, explains, ..state(Severity::Critical, "no-space", summary, advice) }
    };
    let quota = |id: &u64| cluster.member(*id).map(|member| member.db_size_quota).filter(|quota| *quota > 0);
    full.iter().copied().min_by_key(|id| (quota(id).unwrap_or(i64::MAX), cluster.name(*id))).map(suspicion)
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
        let severity = if member.uptime_seconds < CATCH_UP_SECONDS { Severity::Notice } else { Severity::Warning };
        Suspicion { member_id: member.member_id, ..state(severity, "lagging-member", summary, advice) }
    };
    let lags = |member: &&MemberActivity| {
        let is_new_learner = member.is_learner && member.uptime_seconds < CATCH_UP_SECONDS;
        !is_new_learner && committed > member.applied_index + tolerated
    };
    cluster.answering().filter(lags).map(suspicion).collect()
}

fn leader_changes(cluster: &Cluster) -> Option<Suspicion> {
    let too_many = |(member, report): (&MemberActivity, &MemberReport)| {
        let changes = member.condition?.leader_changes;
        // A learner does not vote, so it sees no handover.
        let planned = if member.is_learner { changes } else { report.leader_transfers };
        (changes >= LEADER_CHANGES_MIN + planned.min(cluster.members.len() as u64)).then_some(changes)
    };
    let changes = cluster.reporting().filter_map(too_many).max()?;
    let summary =
        format!("The leader changed {changes} times in the last minute; each time, writes wait for an election.");
    let advice = "Usually a disk, a processor or the network is too slow for the election timeout: raise --heartbeat-interval and \
                  --election-timeout on all members, and look for `no leader` in their logs.";
    Some(state(Severity::Warning, "leader-changes", summary, advice))
}

fn endless_history(cluster: &Cluster) -> Option<Suspicion> {
    let (member, report) =
        cluster.reporting().filter(|(_, report)| !report.is_partial).max_by_key(|(m, _)| m.revision)?;
    let is_automatic = cluster.reporting().any(|(_, report)| report.has_auto_compaction);
    let revisions = member.revision.saturating_sub(report.compact_revision).max(0);
    // A program that compacts, as Kubernetes does, may keep many revisions.
    let is_long = revisions >= HISTORY_REVISIONS_MIN * if report.compact_revision > 0 { 20 } else { 1 };
    let is_large =
        report.compact_revision == 0 && percent_of_quota(member).is_some_and(|percent| percent >= HISTORY_PERCENT);
    let revisions = revisions.unsigned_abs();
    if is_automatic || !(is_long || is_large) || revisions / HISTORY_PER_KEY < report.keys.max(1) {
        return None;
    }
    let summary = format!(
        "The history {}: {} revisions are kept for {} {}, in {}. It grows until the quota is reached.",
        if report.compact_revision > 0 { "was not compacted for long" } else { "was never compacted" },
        count(revisions),
        count(report.keys),
        if report.keys == 1 { "key" } else { "keys" },
        bytes(member.db_size_in_use)
    );
    let advice = "Decide how much history the clients need, and set that on all members, such as --auto-compaction-retention=1h.";
    Some(state(Severity::Notice, "history-not-compacted", summary, advice))
}

fn promotable_learners(cluster: &Cluster) -> Vec<Suspicion> {
    let committed = cluster.answering().map(|member| member.commit_index).max().unwrap_or(0);
    let suspicion = |member: &MemberActivity| {
        let name = cluster.name(member.member_id);
        let summary = format!("The learner {name} has caught up, but does not vote yet.");
        let advice = format!("Promote it: `kvorumctl member promote {}`.", kvorum_base::ids::to_hex(member.member_id));
        Suspicion { member_id: member.member_id, ..state(Severity::Notice, "promotable-learner", summary, advice) }
    };
    let is_ready = |member: &&MemberActivity| {
        member.is_learner && member.leader != 0 && member.applied_index * 100 >= committed * READY_PERCENT
    };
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

fn settings(cluster: &Cluster) -> Option<Suspicion> {
    let telling = || cluster.reporting().filter(|(_, report)| !report.is_partial);
    let is_common = |setting: &String| telling().all(|(_, report)| report.settings.contains(setting));
    let described = |(member, report): (&MemberActivity, &MemberReport)| {
        let own: Vec<String> = report.settings.iter().filter(|own| !is_common(own)).map(|own| plain(own)).collect();
        (!own.is_empty()).then(|| format!("{} has {}", cluster.name(member.member_id), own.join(" ")))
    };
    let differences: Vec<String> = telling().filter_map(described).collect();
    let summary = format!("The members have different settings: {}.", differences.join(", "));
    let refuses_tokens = |(_, report): (_, &MemberReport)| {
        report.auth_revision != 0
            && report.settings.iter().any(|own| own.starts_with("--auth-token=") && !is_common(own))
    };
    let (severity, advice) = match telling().any(refuses_tokens) {
        true => (
            Severity::Warning,
            "The members refuse each other's tokens with \"invalid auth token\": give all the same --auth-token and the same keys.",
        ),
        false => (
            Severity::Notice,
            "Give all members the same values: otherwise elections, and which requests succeed, depend on the member.",
        ),
    };
    (differences.len() > 1).then(|| state(severity, "different-settings", summary, advice))
}

/// Members on different machines that all advertise the default host.
fn local_client_urls(cluster: &Cluster) -> Option<Suspicion> {
    let is_local = |url: &&String| ["//localhost:", "//127.0.0.1:", "//0.0.0.0:"].iter().any(|host| url.contains(host));
    let urls = |member: &MemberActivity| cluster.client_urls(member.member_id);
    let is_shared = |url: &String| cluster.members.iter().filter(|member| urls(member).contains(url)).count() > 1;
    let has_one = |member: &&MemberActivity| urls(member).first().filter(is_local).is_some_and(is_shared);
    let names: Vec<String> = cluster.members.iter().filter(has_one).map(|m| cluster.name(m.member_id)).collect();
    let summary = format!("{} advertise the same client URL, which only works on their own machines.", listed(&names));
    let advice = "Clients that take their endpoints from the member list cannot connect: set --advertise-client-urls.";
    (names.len() > 1).then(|| state(Severity::Notice, "local-client-urls", summary, advice))
}

/// All members may advertise one load balancer. If only some have the same URLs, one has the flag of another.
fn copied_client_url(cluster: &Cluster) -> Option<Suspicion> {
    let started =
        || cluster.members.iter().map(|member| member.member_id).filter(|id| !cluster.client_urls(*id).is_empty());
    let alike = |id: u64| started().filter(move |other| cluster.client_urls(*other) == cluster.client_urls(id));
    let id = started().find(|id| (2..started().count()).contains(&alike(*id).count()))?;
    let summary =
        format!("{} advertise the same client URL, {}.", cluster.names(alike(id)), plain(&cluster.client_urls(id)[0]));
    let advice =
        "Clients that take their endpoints from the member list miss a member: correct --advertise-client-urls.";
    Some(state(Severity::Warning, "wrong-client-url", summary, advice))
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
    let severity =
        if behind.unsigned_abs() < CLOCK_WARNING_MILLISECONDS { Severity::Notice } else { Severity::Warning };
    Some(Suspicion { member_id: worst.member_id, ..state(severity, "clock-difference", summary, advice) })
}
