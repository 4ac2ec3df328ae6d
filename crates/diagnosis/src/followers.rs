//! How the members follow their leader: those that are late, lag or do not serve yet, learners, and leaders that keep
//! changing. Also their long tasks, which are often the reason.

use std::time::Duration;

use kvorum_api::kvorumpb::{LateFollower, Progress, Stall, TaskKind, incident};
use kvorum_api::{GrpcMethod, MemberId};
use kvorum_base::ids::to_hex;
use kvorum_base::units::{count, time};
use kvorum_telemetry::findings::{Cause, Finding, Subject, catalog, warning_if};
use kvorum_telemetry::progress;

use super::causers;
use super::cluster::{Cluster, Member, names};
use super::disks::slow_syncs;

/// A follower gets an entry within milliseconds; a database may take minutes.
const LATE_MILLISECONDS_MIN: u64 = 3_000;
/// A report may be too large to arrive. But one that has stopped also counts as connected, for up to 7 s.
const SILENT_LATE_MILLISECONDS_MIN: u64 = 9_000;
const DATABASE_MILLISECONDS_MAX: u64 = 120_000;

/// A member is behind if it needs more than this time to apply what is committed, at the current rate of requests.
const BEHIND_SECONDS: u64 = 5;
const BEHIND_ENTRIES_MIN: u64 = 5_000;

/// A member with a leader serves clients within this time after its start. It may need longer to catch up.
const READY_SECONDS: u64 = 15;
const CATCH_UP_SECONDS: u64 = 30;

/// A shorter task has no speed to speak of.
const SHOWN_TASK_TIME_MIN: Duration = Duration::from_secs(3);

/// A learner may be promoted when it has this share of the leader's entries, as in etcd.
const READY_PERCENT: u64 = 90;

/// Leaders are also elected when members start. Handovers count only if there are that many more than members: a
/// rolling restart may cause one for each. They never make a warning.
const LEADER_CHANGES_MIN: u64 = 3;

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some(leader) = cluster.leader().and_then(|id| cluster.member(id)) {
        found.extend(leader.report.late_followers.iter().filter_map(|late| late_follower(cluster, leader, late)));
    }
    let committed = cluster.answering().map(|member| member.activity.commit_index).max().unwrap_or(0);
    found.extend(cluster.answering().filter_map(not_serving));
    found.extend(cluster.answering().filter_map(|member| lagging(cluster, member, committed)));
    found.extend(cluster.answering().flat_map(long_tasks));
    found.extend(leader_changes(cluster));
    found.extend(cluster.answering().filter_map(|member| promotable(member, committed)));
    found
}

/// A member that hears its leader and has a working disk, but does not get or store the entries.
fn late_follower(cluster: &Cluster, leader: &Member, late: &LateFollower) -> Option<Finding> {
    let member = cluster.member(MemberId(late.member_id))?;
    let is_hindered = member.answers()
        && (member.leader != Some(leader.id)
            || member.report.stall() == Stall::LogStalled
            || slow_syncs(member).is_some());
    let milliseconds_min = if member.is_down() { SILENT_LATE_MILLISECONDS_MIN } else { LATE_MILLISECONDS_MIN };
    if late.milliseconds < milliseconds_min || is_hindered {
        return None;
    }
    let is_normal = match late.needs_database {
        true => late.milliseconds < DATABASE_MILLISECONDS_MAX || is_getting_database(member),
        false => {
            member.answers() && member.activity.uptime_seconds < READY_SECONDS && late.entries > BEHIND_ENTRIES_MIN
        }
    };
    let name = &member.name;
    let lasted = time(Duration::from_millis(late.milliseconds));
    let summary = match late.needs_database {
        true => format!("{name} has been behind for {lasted}, and is being sent the leader's whole database."),
        false => format!(
            "{name} is connected to the leader {}, but does not catch up: it lacks {} entries, the oldest for at least \
             {lasted}. Its clients wait, or read old data.",
            leader.name,
            count(late.entries)
        ),
    };
    Some(Finding::new(warning_if(!is_normal), Cause::LateFollower, member.subject(), summary))
}

fn is_getting_database(member: &Member) -> bool {
    let is_transfer = |kind| matches!(kind, TaskKind::Receiving | TaskKind::Importing | TaskKind::Verifying);
    member.report.tasks.iter().any(|task| is_transfer(task.kind()) && !progress::is_stuck(task))
}

fn long_tasks(member: &Member) -> impl Iterator<Item = Finding> {
    let is_long = |task: &&Progress| Duration::from_millis(task.lasted_milliseconds) >= SHOWN_TASK_TIME_MIN;
    member.report.tasks.iter().filter(is_long).map(|task| {
        let summary = format!("{} has been {}.", member.name, progress::describe(task));
        Finding::new(warning_if(progress::is_stuck(task)), Cause::LongTask, member.subject(), summary)
            .with_topic(task.kind().as_str_name())
    })
}

fn not_serving(member: &Member) -> Option<Finding> {
    let is_late = member.report.is_not_serving && member.activity.uptime_seconds >= READY_SECONDS;
    let summary = format!("{} runs, but serves no clients: it has not caught up since its start.", member.name);
    is_late.then(|| {
        Finding::new(warning_if(!is_getting_database(member)), Cause::MemberNotServing, member.subject(), summary)
    })
}

fn lagging(cluster: &Cluster, member: &Member, committed: u64) -> Option<Finding> {
    let behind = committed.saturating_sub(member.activity.applied_index);
    let tolerated = (cluster.calls_per_second() * BEHIND_SECONDS).max(BEHIND_ENTRIES_MIN);
    let is_new = member.activity.uptime_seconds < CATCH_UP_SECONDS;
    if behind <= tolerated || (is_new && member.activity.is_learner) {
        return None;
    }
    let summary =
        format!("{} lags behind: {} log entries are committed that it has not applied.", member.name, count(behind));
    Some(Finding::new(
        warning_if(!is_new && !is_getting_database(member)),
        Cause::LaggingMember,
        member.subject(),
        summary,
    ))
}

fn leader_changes(cluster: &Cluster) -> Option<Finding> {
    // The most changes that a member has seen, if they are too many even without so many of its handovers.
    let too_many = |handovers_max: u64| {
        let counts = cluster.conditions().filter_map(|(member, condition)| {
            // A learner does not vote, so it sees no handover.
            let planned = if member.activity.is_learner { u64::MAX } else { member.report.leader_transfers };
            let unplanned = condition.leader_changes.saturating_sub(planned.min(handovers_max));
            (unplanned >= LEADER_CHANGES_MIN).then_some(condition.leader_changes)
        });
        counts.max()
    };
    let changes = too_many(cluster.members.len() as u64)?;
    let severity = warning_if(too_many(u64::MAX).is_some());

    let summary =
        format!("The leader changed {changes} times in the last minute; each time, writes wait for an election.");
    // Handovers are no incidents, so only the time of elections is known.
    let ages = cluster.answering().filter_map(|member| member.incident_age(incident::Kind::LeaderChange));
    let age = ages.min().filter(|_| too_many(u64::MAX).is_some());
    let finding = Finding::new(severity, Cause::LeaderChanges, Subject::Cluster, summary)
        .with_evidence(&causers::caller_of(cluster, &[GrpcMethod::MoveLeader]))
        .last_seen(age.unwrap_or_default());

    let has_crashed = |member: &&Member| member.incidents_within(incident::Kind::Crash, Duration::from_secs(60)) > 0;
    Some(match names(cluster.answering().filter(has_crashed)) {
        none if none.is_empty() => finding,
        crashed => finding
            .with_evidence(&format!(" Meanwhile, {crashed} restarted after an unclean stop."))
            .with_advice(catalog::entry(Cause::RecentCrash).remedy),
    })
}

fn promotable(member: &Member, committed: u64) -> Option<Finding> {
    let activity = &member.activity;
    let needs_operator = activity.is_learner && !member.report.repairing_members.contains(&member.id.0);
    if !needs_operator || member.leader.is_none() || activity.applied_index * 100 < committed * READY_PERCENT {
        return None;
    }
    let summary = format!("The learner {} has caught up, but does not vote yet.", member.name);
    let advice = format!("Promote it: `kvorumctl member promote {}`.", to_hex(member.id));
    Some(Finding::notice(Cause::PromotableLearner, member.subject(), summary).with_advice(advice))
}
