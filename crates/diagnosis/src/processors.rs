//! Members that lack processor time: their process is paused, or their processors are busy, perhaps with one prefix.

use std::time::Duration;

use kvorum_api::kvorumpb::{Condition, Severity, Stage, Usage};
use kvorum_base::golang::quote;
use kvorum_base::units::{count, time};
use kvorum_telemetry::findings::words::took;
use kvorum_telemetry::findings::{Cause, Finding, Subject};
use kvorum_telemetry::outlook::processors::{is_busy, measured, uses_all_processors};

use super::cluster::{Cluster, Member, peak_age, stage_time};

/// Requests that need less than this on average for what needs a processor are not slow because of it.
const DELAY_MICROSECONDS_MIN: u64 = 5_000;
/// A few requests say little, and may be the diagnosis's own.
const DELAYED_CALLS_MIN: u64 = 20;

/// A prefix is hot if this share of all requests is for it.
const HOT_PERCENT: u64 = 50;
/// If a member uses less of the busy processor, its requests are not the reason.
const OWN_PERCENT: u64 = 15;

const STAGES_ON_PROCESSOR: &[Stage] = &[Stage::Reply, Stage::Turn, Stage::Apply, Stage::Reader];

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let mut found: Vec<Finding> = cluster.answering().filter_map(paused).collect();
    found.extend(cluster.conditions().filter_map(|(member, condition)| busy_processor(member, condition)));
    found.extend(hot_prefix(cluster));
    found
}

fn paused(member: &Member) -> Option<Finding> {
    let paused = Some(member.paused).filter(|paused| paused.is_repeated())?;
    let summary = format!(
        "The process of {} did not run {} times in the last minute, for {} or more in total, most recently {} ago.",
        member.name,
        count(paused.count),
        time(paused.total),
        time(paused.age.max(Duration::from_secs(1)))
    );
    let finding = Finding::warning(Cause::PausedMember, member.subject(), summary);
    Some(finding.with_cost(paused.microseconds_max()).last_seen(paused.age))
}

/// `None` if the processor is not busy, or if requests do not notice.
fn severity(member: &Member, condition: &Condition) -> Option<Severity> {
    let calls = member.calls();
    if !is_busy(condition) {
        None
    } else if calls >= DELAYED_CALLS_MIN && member.stage_time(STAGES_ON_PROCESSOR) / calls >= DELAY_MICROSECONDS_MIN {
        Some(Severity::Warning)
    } else {
        uses_all_processors(condition).then_some(Severity::Notice)
    }
}

fn busy_processor(member: &Member, condition: &Condition) -> Option<Finding> {
    let severity = severity(member, condition)?;
    let name = &member.name;
    let own = condition.processor_microseconds;
    let others = condition.machine_processor_microseconds.saturating_sub(own);
    let is_machine_idle = (own + others) * 2 < measured(condition) * u64::from(condition.machine_processors);
    let processors = |microseconds: u64| format!("{:.1}", microseconds as f64 / measured(condition) as f64);
    let summary = format!(
        "The processor of {name} is busy: its threads waited {} for a turn in the last minute. It uses {} of {} \
         processors, and other programs on the machine use {}.",
        took(condition.processor_wait_microseconds),
        processors(own),
        condition.processors,
        processors(others)
    );
    // A member whose own load is the reason comes first. No request explains what other programs use.
    let cost = if others > own { 0 } else { member.stage_time(STAGES_ON_PROCESSOR) };
    let finding = Finding::new(severity, Cause::BusyProcessor, member.subject(), summary)
        .with_cost(cost)
        .independent_if(others > own)
        .last_seen(peak_age([member], |interval| stage_time(interval, STAGES_ON_PROCESSOR)));
    Some(if is_machine_idle && condition.processor_wait_microseconds > own {
        finding.with_advice(
            "Its machine has idle processors, so the member is throttled or bound to a busy one: raise its limit (the \
             container's CPU limit, CPUQuota=, taskset).",
        )
    } else if others > own {
        finding.with_advice("Stop or move the other programs on its machine (`top` shows them), or add processors.")
    } else {
        finding
    })
}

/// Reported only if the cluster is busy: that most requests are for one prefix is normal for many applications.
fn hot_prefix(cluster: &Cluster) -> Option<Finding> {
    let share = |own: &Condition| own.processor_microseconds * 100 / own.machine_processor_microseconds.max(1);
    let loaded = cluster.conditions().filter(|(_, condition)| share(condition) >= OWN_PERCENT);
    let severity = loaded.filter_map(|(member, condition)| severity(member, condition)).max()?;
    let calls = cluster.calls();
    let hot = |usages: Vec<Usage>| {
        usages.into_iter().max_by_key(|usage| usage.calls).filter(|usage| usage.calls * 100 >= calls * HOT_PERCENT)
    };
    let (what, hottest) = match hot(cluster.usage(|member| &member.keys)) {
        Some(key) => ("key", key),
        None => ("prefix", hot(cluster.usage(|member| &member.prefixes))?),
    };
    let summary = format!(
        "Hot {what}: {} of {} requests of the last minute were for {}{}.",
        count(hottest.calls.min(calls)),
        count(calls),
        quote(&*hottest.name),
        cluster
            .main_caller(|usage| usage.calls)
            .map_or(String::new(), |caller| format!(", most of them from {caller}"))
    );
    let finding = Finding::new(severity, Cause::HotPrefix, Subject::Cluster, summary).with_cost(hottest.microseconds);
    Some(finding.last_seen(peak_age(cluster.answering(), |interval| interval.calls)))
}
