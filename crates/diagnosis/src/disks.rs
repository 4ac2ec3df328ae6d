//! Disks that are stalled, slow or cannot be written, and other stages of a write that make no progress.

use kvorum_api::GrpcMethod;
use kvorum_api::kvorumpb::{Severity, Stage, Stall, incident};
use kvorum_base::ids::to_hex;
use kvorum_telemetry::findings::words::took;
use kvorum_telemetry::findings::{Cause, Finding, Subject, catalog};
use kvorum_telemetry::outlook::syncs::{SLOW_SYNC_MICROSECONDS, SlowSyncs};

use super::causers;
use super::cluster::{Cluster, Member};

/// Commits take longer under load, so they must also be this many times slower than those of the fastest member.
const SLOW_COMMIT_MICROSECONDS: u64 = 150_000;
const SLOWER_THAN_OTHERS: u64 = 4;
const COMMITS_MICROSECONDS_MIN: u64 = 3_000_000;
const COMMITS_MIN: u64 = 4;

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let mut found: Vec<Finding> = cluster.answering().filter_map(|member| stall(cluster, member)).collect();
    found.extend(cluster.answering().filter_map(lost_files));
    found.extend(cluster.answering().filter_map(damage));
    found.extend(cluster.answering().filter_map(failing_audit));
    found.extend(
        cluster.answering().filter_map(|member| slow_log(cluster, member).or_else(|| slow_database(cluster, member))),
    );
    found
}

pub fn slow_syncs(member: &Member) -> Option<SlowSyncs> {
    SlowSyncs::of(member.activity.condition.as_ref()?, member.report.recent_sync_microseconds, member.paused)
}

fn stall(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let stores = |voter: &&Member| !voter.is_down() && voter.report.stall() != Stall::LogStalled;
    let can_write = cluster.voters().filter(stores).count() >= cluster.majority();
    let name = &member.name;
    let (severity, what) = match member.report.stall() {
        Stall::LogStalled if !can_write && cluster.has_majority() => {
            (Severity::Critical, "a write to its log does not end. Too few disks work, so nothing can be written")
        }
        Stall::LogStalled => (Severity::Warning, "a write to its log does not end. Its clients wait"),
        Stall::DatabaseStalled => {
            (Severity::Warning, "a commit of its database does not end. Changes pile up in memory")
        }
        Stall::ApplyStalled => {
            let summary = format!("{name} has applied no committed entry for several seconds. Its clients wait.");
            return Some(Finding::warning(Cause::StalledMember, member.subject(), summary));
        }
        Stall::ReplicationStalled if can_write && cluster.leader() == Some(member.id) => {
            let summary = format!("{name} leads, but no majority has stored its new entries for several seconds.");
            return Some(Finding::critical(Cause::StalledWrites, Subject::Cluster, summary));
        }
        Stall::ReplicationStalled | Stall::NotStalled => return None,
    };
    let summary = format!("The disk of {name} has been stalled for several seconds: {what}.");
    Some(Finding::new(severity, Cause::StalledDisk, member.subject(), summary).with_topic(what))
}

fn lost_files(member: &Member) -> Option<Finding> {
    let loss = &member.report.lost_files;
    let summary =
        format!("{} has lost files of its data directory, and refuses writes and reads: {loss}.", member.name);
    (!loss.is_empty()).then(|| Finding::critical(Cause::LostFiles, member.subject(), summary))
}

/// Damage that a member has found, or else the lack of the checksums with which it would find any.
fn damage(member: &Member) -> Option<Finding> {
    let (name, damage) = (&member.name, &member.report.damage);
    if !damage.is_empty() {
        let summary = format!("{name} refuses clients, but still votes: {damage}.");
        return Some(Finding::critical(Cause::DamagedDatabase, member.subject(), summary));
    }
    let summary = format!("The database of {name} has no checksums, so {name} would serve a damaged value.");
    member.report.lacks_checksums.then(|| Finding::notice(Cause::NoChecksums, member.subject(), summary))
}

fn failing_audit(member: &Member) -> Option<Finding> {
    let condition = member.activity.condition.filter(|condition| condition.is_audit_failing)?;
    let (severity, effect) = match condition.audit_refuses_writes {
        true => (Severity::Critical, "it refuses writes"),
        false => (Severity::Warning, "lines will be lost"),
    };
    let summary = format!("{} cannot write its audit file, so {effect}.", member.name);
    Some(Finding::new(severity, Cause::AuditFailing, member.subject(), summary))
}

fn slow_log(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let syncs = slow_syncs(member)?;
    let name = &member.name;
    let cost = member.stage_time(&[Stage::Disk]);
    let is_successor = |voter: &&Member| voter.answers() && voter.leader.is_some() && slow_syncs(voter).is_none();
    // Otherwise writes would wait for a slow disk whoever leads.
    let has_fast_majority = cluster.voters().filter(is_successor).count() >= cluster.majority();
    let successor = cluster.voters().find(is_successor);
    let remedy = catalog::entry(Cause::SlowDisk).remedy;
    let advice = if member.activity.condition?.is_defragmenting {
        format!("A defragmentation is running on {name}; wait until it ends. {remedy}")
    } else if let Some(successor) = successor.filter(|_| cluster.leader() == Some(member.id) && has_fast_majority) {
        let id = to_hex(successor.id);
        format!("{remedy} For now, `kvorumctl move-leader {id}` transfers leadership to a member with a faster disk.")
    } else {
        remedy.to_owned()
    };
    // Writes need only a majority of the disks.
    let waited =
        if cost >= SLOW_SYNC_MICROSECONDS { format!(" Requests waited {} for it.", took(cost)) } else { String::new() };
    let summary = format!("The disk of {name} is slow: {syncs}; less than 10 ms is normal.{waited}");
    let finding = Finding::warning(Cause::SlowDisk, member.subject(), summary).with_advice(advice).with_cost(cost);
    let is_fast_again = member.report.recent_sync_microseconds < SLOW_SYNC_MICROSECONDS;
    let age = member.incident_age(incident::Kind::SlowDisk).filter(|_| is_fast_again);
    let finding = finding.last_seen(age.unwrap_or_default());
    Some(finding.with_evidence(&causers::caller_of(cluster, &[GrpcMethod::Defragment])))
}

fn average_commit(Member { report, .. }: &Member) -> Option<u64> {
    (report.database_commits >= COMMITS_MIN).then(|| report.database_commit_microseconds / report.database_commits)
}

/// The log may be on another disk, or idle while the member waits for a database.
fn slow_database(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let own = average_commit(member)?;
    let fastest = cluster.answering().filter_map(average_commit).min()?;
    let running = member.report.database_commit_microseconds.saturating_sub(member.paused.microseconds_max());
    let tolerated = SLOW_COMMIT_MICROSECONDS.max(fastest.saturating_mul(SLOWER_THAN_OTHERS));
    if running / member.report.database_commits < tolerated || running < COMMITS_MICROSECONDS_MIN {
        return None;
    }
    let summary = format!(
        "The disk of {} is slow: a commit of its database took {} on average in the last minute, and {} on another \
         member.",
        member.name,
        took(own),
        took(fastest)
    );
    let advice = "Look for what else uses the disk of --data-dir (`iostat -x 1`), or a limit of the cloud provider.";
    Some(Finding::warning(Cause::SlowDisk, member.subject(), summary).with_advice(advice))
}
