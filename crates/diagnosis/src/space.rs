//! The space of the database: the alarm NOSPACE, the quota, free pages, and a history that is never compacted.

use kvorum_api::MemberId;
use kvorum_api::etcdserverpb::AlarmType;
use kvorum_api::kvorumpb::reserve::Kind;
use kvorum_api::kvorumpb::{HistorySize, MemberActivity, PrefixShare, Reserve};
use kvorum_base::units::count;
use kvorum_telemetry::findings::words::{bytes, largest_clause, listed};
use kvorum_telemetry::findings::{Cause, Finding, Subject, catalog};
use kvorum_telemetry::limits::JUDGED_RESERVES_MAX;
use kvorum_telemetry::outlook::reserves;

use super::causers;
use super::cluster::{Cluster, Member};

/// Free space in a database file that is worth a defragmentation: that many bytes, and at least half of the file.
const FREE_BYTES_MIN: i64 = 1_000_000_000;

/// A history that is never compacted is reported from this length on, if it is that many times longer than the list of
/// keys.
const HISTORY_REVISIONS_MIN: u64 = 100_000;
const HISTORY_PER_KEY: u64 = 10;
/// A shorter one is reported from this share of the quota on.
const HISTORY_PERCENT: i64 = 25;

/// A stored revision takes at least this much, even without a key and a value.
const REVISION_BYTES_MIN: u64 = 32;

/// A compaction costs the operator all history. So it is the first advice only if it frees this share of a limit, and
/// leaves that much room. An alarm ends with a tenth, and the rest is for the error of the estimate.
const WORTHWHILE_PERCENT: i64 = 15;

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let mut found = Vec::from_iter(no_space(cluster));
    found.extend(cluster.answering().filter_map(|member| low_quota(cluster, member)));
    let writer = causers::main_writer(cluster);
    let mut found: Vec<Finding> = found.into_iter().map(|finding| finding.with_evidence(&writer)).collect();

    found.extend(free_space(cluster));
    found.extend(endless_history(cluster));
    found
}

fn low_quota(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let quota = quota(member)?;
    let finding = reserves::finding(&quota, member.subject(), &member.name, largest_prefixes(cluster, Some(member)))?;
    if quota.detail == reserves::LIMITED_BY_MEMORY {
        return Some(finding);
    }

    if member.report.reclaims_history {
        return Some(finding.with_evidence(" These are live data, which --auto-reclaim cannot free.").with_advice(
            "Delete keys that are not needed, or raise --quota-backend-bytes on all members. `kvorumctl top` shows who \
             writes.",
        ));
    }

    let history = history_size(cluster).map(|history| signed(history.database_bytes));
    let Some(little) = history.filter(|history| *history < quota.used / 100 * WORTHWHILE_PERCENT) else {
        return Some(finding);
    };
    Some(finding.with_evidence(&format!(" A compaction alone would free only {}.", bytes(little))).with_advice(
        "Delete keys that are not needed and then compact, or raise --quota-backend-bytes on all members. `kvorumctl \
         top` shows who writes.",
    ))
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// All members have the same history, so any estimate will do. The smallest promises the least.
fn history_size(cluster: &Cluster) -> Option<HistorySize> {
    let estimates = cluster.answering().filter_map(|member| member.report.history_size);
    estimates.min_by_key(|history| (history.database_bytes, history.index_bytes))
}

/// Whether a compaction to the current revision would end the alarm of this member.
fn is_compaction_enough(member: &Member, history: HistorySize) -> bool {
    let quota = quota(member).map(|quota| (quota.used, quota.limit, signed(history.database_bytes)));
    let index = full_index(member).map(|index| (index.used, index.limit, signed(history.index_bytes)));
    let share = |limit: i64| limit / 100 * WORTHWHILE_PERCENT;

    let mut limits = quota.into_iter().chain(index);
    limits.clone().any(|(_, limit, freed)| freed >= share(limit))
        && limits.all(|(used, limit, freed)| used.saturating_sub(freed) <= limit - share(limit))
}

/// All members have the same keys, so the sample of another one will do.
fn largest_prefixes<'a>(cluster: &'a Cluster, member: Option<&'a Member>) -> &'a [PrefixShare] {
    let reports = member.into_iter().chain(cluster.answering()).map(|member| &member.report);
    let mut samples = reports.map(|report| &report.largest_prefixes);
    samples.find(|sample| !sample.is_empty()).map_or(&[], |sample| sample)
}

/// The reserve that the member's log and metrics judge too. Until it has measured one, its sizes are used.
fn quota(member: &Member) -> Option<Reserve> {
    let reported = member.report.outlook.iter().flat_map(|outlook| &outlook.reserves);
    reported.take(JUDGED_RESERVES_MAX).find(|reserve| reserve.kind() == Kind::Quota).cloned().or_else(|| {
        let limit = u64::try_from(member.activity.db_size_quota).ok().filter(|limit| *limit > 0)?;
        Some(reserves::reserve(Kind::Quota, reserves::QUOTA, member.activity.db_size_in_use.unsigned_abs(), limit))
    })
}

/// The memory of the member's index, if it is so full that an alarm stays.
fn full_index(member: &Member) -> Option<&Reserve> {
    let reported = member.report.outlook.iter().flat_map(|outlook| &outlook.reserves);
    let index =
        reported.take(JUDGED_RESERVES_MAX).find(|one| one.kind() == Kind::Memory && one.name == reserves::INDEX);
    index.filter(|index| is_nearly_full(index))
}

fn is_nearly_full(reserve: &Reserve) -> bool {
    reserves::left(reserve) <= reserve.limit / 10
}

fn kept_revisions(member: &Member) -> u64 {
    member.activity.revision.saturating_sub(member.report.compact_revision).max(0).unsigned_abs()
}

/// One finding, for the member with the smallest quota or memory.
fn no_space(cluster: &Cluster) -> Option<Finding> {
    let full = cluster.alarmed(AlarmType::Nospace);
    let quota_of =
        |id: MemberId| cluster.member(id).map(|member| member.activity.db_size_quota).filter(|quota| *quota > 0);
    let id = full.iter().copied().min_by_key(|id| (quota_of(*id).unwrap_or(i64::MAX), cluster.name(*id)))?;

    // Any member raises the alarm when the index of the smallest voter is full.
    let full_indexes =
        cluster.answering().filter_map(|member| Some((full_index(member)?.limit, &member.name, member.id)));
    let smallest = full_indexes.min().map(|(.., id)| id);
    let is_quota_full = cluster.member(id).and_then(quota).is_some_and(|quota| is_nearly_full(&quota));
    let id = smallest.filter(|_| !is_quota_full).unwrap_or(id);
    let member = cluster.answering().find(|member| member.id == id);
    let is_history = member.zip(history_size(cluster)).is_some_and(|(member, size)| is_compaction_enough(member, size));
    let others: Vec<String> = full.iter().filter(|other| **other != id).map(|other| cluster.name(*other)).collect();

    let index = member.and_then(full_index);
    let sizes = member.map_or(String::new(), |Member { activity, .. }| match index {
        Some(index) => format!(": its keys take {} of memory, and may take {}", bytes(index.used), bytes(index.limit)),
        None => format!(": its data use {} of {}", bytes(activity.db_size_in_use), bytes(activity.db_size_quota)),
    });
    // The prefixes with the largest values need not be those whose keys fill the index.
    let prefixes = if index.is_some() { &[] } else { largest_prefixes(cluster, member) };
    let summary = format!(
        "The alarm NOSPACE is raised for {}{sizes}{}. Nothing can be written, only deleted.{}",
        cluster.name(id),
        largest_clause(prefixes),
        if others.is_empty() { String::new() } else { format!(" This also concerns {}.", listed(&others)) }
    );
    let revision = cluster.answering().map(|member| member.activity.revision).max().unwrap_or_default();
    let remedy = if is_history {
        format!(
            "Old revisions take that room: run `kvorumctl compaction {revision}`, and the alarm ends by itself. \
             --auto-compaction-retention does that regularly. If it is not enough, delete what is not needed and \
             compact again."
        )
    } else {
        catalog::entry(Cause::NoSpace).remedy.to_owned()
    };
    let pointer = if prefixes.is_empty() { "" } else { " `kvorumctl endpoint status` names the largest prefixes." };
    let remedy = format!("{remedy}{pointer}");
    let advice = match member.and_then(|member| smaller_quota(cluster, member)) {
        _ if index.is_some() => format!("{remedy} Or allow {} more memory.", cluster.name(id)),
        _ if member.and_then(quota).is_some_and(|quota| quota.detail == reserves::LIMITED_BY_MEMORY) => {
            format!("{remedy} {}", reserves::TMPFS_ADVICE)
        }
        Some(smaller) => format!("Raise --quota-backend-bytes{smaller}. If that quota is intended: {remedy}"),
        None => format!("{remedy} Or raise --quota-backend-bytes."),
    };
    Some(Finding::critical(Cause::NoSpace, Subject::Member(id), summary).with_advice(advice))
}

/// The end of the advice to raise the quota, if another member has a larger one.
fn smaller_quota(cluster: &Cluster, member: &Member) -> Option<String> {
    let quota = |member: &Member| member.activity.db_size_quota;
    let own = Some(quota(member)).filter(|own| *own > 0)?;
    let larger = cluster.answering().filter(|other| quota(other) > own || quota(other) < 0);
    let other = larger.max_by_key(|other| quota(other))?;
    Some(format!(
        " on {}: its quota of {} is smaller than that of {} ({}), and stops the whole cluster",
        member.name,
        bytes(own),
        other.name,
        if quota(other) < 0 { "no limit".to_owned() } else { bytes(quota(other)) }
    ))
}

fn free_space(cluster: &Cluster) -> Option<Finding> {
    let free = |member: &MemberActivity| member.db_size.saturating_sub(member.db_size_in_use);
    let has_much = |member: &&Member| free(&member.activity) >= FREE_BYTES_MIN.max(member.activity.db_size / 2);
    let members: Vec<&Member> = cluster.answering().filter(has_much).collect();
    let most = members.iter().max_by_key(|member| free(&member.activity))?;
    let others = match members.len() - 1 {
        0 => String::new(),
        1 => " So does the file of one other member.".to_owned(),
        others => format!(" So do the files of {others} other members."),
    };
    let summary = format!(
        "The database file of {} has {} of free space ({} in total).{others}",
        most.name,
        bytes(free(&most.activity)),
        bytes(most.activity.db_size),
    );
    Some(Finding::notice(Cause::FreeSpace, Subject::Cluster, summary))
}

fn endless_history(cluster: &Cluster) -> Option<Finding> {
    let member = cluster.answering().max_by_key(|own| own.activity.revision)?;
    let keys = member.report.keys;
    // After a restore, the numbers of revisions have a gap, and only the bytes tell how many there can be.
    let history = history_size(cluster).map(|history| history.database_bytes);
    let revisions = kept_revisions(member).min(history.map_or(u64::MAX, |bytes| bytes / REVISION_BYTES_MIN));
    let is_mostly_live = history.is_some_and(|bytes| bytes < member.activity.db_size_in_use.unsigned_abs() / 2);
    let is_automatic = cluster.answering().any(|member| member.report.has_auto_compaction);
    let was_compacted = member.report.compact_revision > 0;
    // A program that compacts, as Kubernetes does, may keep many revisions.
    let is_long = revisions >= HISTORY_REVISIONS_MIN * if was_compacted { 20 } else { 1 };
    let is_large = !was_compacted && member.percent_of_quota().is_some_and(|percent| percent >= HISTORY_PERCENT);
    if is_automatic || is_mostly_live || !(is_long || is_large) || revisions / HISTORY_PER_KEY < keys.max(1) {
        return None;
    }

    let amount = match history.filter(|_| revisions < kept_revisions(member)) {
        Some(history) => format!("{} of old revisions", bytes(signed(history))),
        None => format!("{} revisions", count(revisions)),
    };
    let summary = format!(
        "The history {}: {amount} are kept for {} {}, in {}{}. It grows until the quota is reached.",
        if was_compacted { "was not compacted for long" } else { "was never compacted" },
        count(keys),
        if keys == 1 { "key" } else { "keys" },
        bytes(member.activity.db_size_in_use),
        largest_clause(largest_prefixes(cluster, Some(member)))
    );
    Some(Finding::notice(Cause::HistoryNotCompacted, Subject::Cluster, summary))
}
