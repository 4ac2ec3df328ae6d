//! What clients do that slows the cluster down, and who does it.

use std::net::SocketAddr;
use std::time::Duration;

use kvorum_api::kvorumpb::{Condition, LaggingWatcher, SlowRequest, Stage};
use kvorum_api::{EtcdError, GrpcMethod, MemberId};
use kvorum_base::golang::quote;
use kvorum_base::units::{count, size};
use kvorum_telemetry::findings::words::{lasted, took, who};
use kvorum_telemetry::findings::{Cause, Finding, Subject, warning_if};
use kvorum_telemetry::outlook::processors::measured;

use super::causers;
use super::cluster::{Cluster, Member, peak_age, stage_time};

/// A reply of this size, or a delete of so many keys, is huge.
const HUGE_REPLY_BYTES: u64 = 1_000_000;
const HUGE_DELETE_KEYS: u64 = 10_000;

/// Huge ranges are reported from this share of all bytes sent on.
const RANGES_PERCENT: u64 = 50;
/// Less in a minute is a notice: many programs list their keys once, when they start.
const RANGES_WARNING_BYTES: u64 = 20_000_000;

/// So many watchers on a member may be a leak, if there are so many for each connection. A Kubernetes API server with
/// its watch cache has about one for each type of resource.
const MANY_WATCHERS: u64 = 20_000;
const MANY_WATCHERS_PER_CONNECTION: u64 = 200;

/// A watcher does not keep up if it is behind by this many revisions, and by more than there are requests in a second.
const BEHIND_REVISIONS_MIN: u64 = 50;

/// A watcher waits for the future if it is ahead by this many revisions, and by the requests of so many seconds.
const AHEAD_REVISIONS_MIN: u64 = 10;
const AHEAD_SECONDS_MIN: u64 = 3;

/// Each lease costs memory, renewals and an expiry.
const LEASES_MAX: u64 = 100_000;
const LEASES_PER_SECOND_MAX: u64 = 100;
/// In the first seconds after a start, a few grants are a high rate.
const GRANTED_LEASES_MIN: u64 = 1_000;

/// Steps of a compaction normally hold the store for less than a millisecond.
const SLOW_COMPACTION_STEP_MICROSECONDS: u64 = 20_000;

/// The share of one processor that checks of passwords may use.
const LOGINS_PERCENT: u64 = 20;
/// Setting up a few users right after a start takes more than that share.
const LOGINS_MIN: u64 = 15;

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let rules = [huge_ranges, huge_delete, slow_watcher, future_watcher, too_many_leases, expensive_logins];
    let mut found: Vec<Finding> = rules.iter().filter_map(|rule| rule(cluster)).collect();
    found.extend(cluster.answering().filter_map(many_watchers));
    found.extend(lock_queues(cluster));
    found.extend(cluster.conditions().filter_map(|(member, condition)| slow_compaction(member, condition)));
    found
}

/// Whether a request is evidence of huge ranges or of a huge delete.
pub fn is_huge(request: &SlowRequest) -> bool {
    request.sent_bytes >= HUGE_REPLY_BYTES || request.keys >= HUGE_DELETE_KEYS
}

fn is_one_of(path: &str, methods: &[GrpcMethod]) -> bool {
    methods.iter().any(|method| method.path() == path)
}

/// Usage is counted by IP address, but slow requests name the port, too.
fn ip_of(client: &str) -> String {
    client.parse::<SocketAddr>().map_or_else(|_| client.to_owned(), |address| address.ip().to_string())
}

fn huge_ranges(cluster: &Cluster) -> Option<Finding> {
    const READING: &[GrpcMethod] = &[GrpcMethod::Range, GrpcMethod::RangeStream, GrpcMethod::Txn];
    let client = cluster.usage(|member| &member.clients).into_iter().max_by_key(|client| client.sent_bytes)?;
    let sent: u64 = cluster.intervals().map(|interval| interval.sent_bytes).sum();
    let is_much = |bytes: u64| bytes * 100 >= sent * RANGES_PERCENT && bytes > HUGE_REPLY_BYTES;
    // What a client gets also includes events and snapshots.
    let mut reading = cluster.usage(|member| &member.methods);
    reading.retain(|method| is_one_of(&method.name, READING));
    let read = client.sent_bytes.min(reading.iter().map(|method| method.sent_bytes).sum());

    // Small calls lower the client's mean reply, so the means of the methods and of the largest prefix count too. They
    // do not count if most bytes are those of a single key, which cannot be read in pages.
    let prefix = cluster.usage(|member| &member.prefixes).into_iter().max_by_key(|prefix| prefix.sent_bytes);
    let is_single_key = cluster.usage(|member| &member.keys).iter().any(|key| is_much(key.sent_bytes));
    let parts = reading.iter().chain(&prefix).filter(|_| !is_single_key).map(|part| (part.sent_bytes, part.calls));
    let has_huge_mean = |&(bytes, calls): &(u64, u64)| is_much(bytes) && bytes / calls.max(1) >= HUGE_REPLY_BYTES;
    let huge_calls = parts.chain([(read, client.calls)]).filter(has_huge_mean).map(|(_, calls)| calls).min();

    let is_example = |one: &&SlowRequest| one.method == GrpcMethod::Range.path() && one.sent_bytes >= HUGE_REPLY_BYTES;
    let example = cluster.slow_requests.iter().filter(is_example).find(|request| ip_of(&request.client) == client.name);
    if !is_much(read) || (huge_calls.is_none() && example.is_none()) {
        return None;
    }

    let user = example.map_or_else(|| cluster.main_user(|usage| usage.sent_bytes), |example| example.user.clone());
    let keys = match example {
        Some(example) => format!(", for example {} ({})", example.content, size(example.sent_bytes)),
        None => prefix.map_or(String::new(), |prefix| format!(", mostly under {}", quote(&*prefix.name))),
    };
    let summary = format!(
        "Huge ranges: {} read {} in {} requests of the last minute{keys}.",
        who(&user, &client.name),
        size(read),
        count(huge_calls.unwrap_or(client.calls))
    );
    let severity = warning_if(read >= RANGES_WARNING_BYTES);
    let finding = Finding::new(severity, Cause::HugeRanges, Subject::Cluster, summary).with_cost(client.microseconds);
    Some(finding.last_seen(peak_age(cluster.answering(), |interval| interval.sent_bytes)))
}

fn huge_delete(cluster: &Cluster) -> Option<Finding> {
    const DELETING: &[GrpcMethod] = &[GrpcMethod::DeleteRange, GrpcMethod::Txn];
    let is_huge_delete =
        |request: &&SlowRequest| is_one_of(&request.method, DELETING) && request.keys >= HUGE_DELETE_KEYS;
    let delete = cluster.slow_requests.iter().filter(is_huge_delete).max_by_key(|request| request.keys)?;
    let age = |one: &SlowRequest| Some(cluster.member(MemberId(one.member_id))?.age_of(one.ended_milliseconds));
    let age = cluster.slow_requests.iter().filter(is_huge_delete).filter_map(age).min().unwrap_or_default();
    let cost = cluster.stage_time(&[Stage::Turn, Stage::Apply]).max(delete.microseconds);
    let summary = format!(
        "Huge delete: {} deleted {} keys in one request ({}), which took {}. Other writes wait meanwhile.",
        who(&delete.user, &delete.client),
        count(delete.keys),
        delete.content,
        took(delete.microseconds)
    );
    Some(Finding::warning(Cause::HugeDelete, Subject::Cluster, summary).with_cost(cost).last_seen(age))
}

fn slow_watcher(cluster: &Cluster) -> Option<Finding> {
    let per_second = cluster.calls_per_second();
    // Just after a start, the rate says more than has happened.
    let tolerated = per_second.min(cluster.calls() / 2).max(BEHIND_REVISIONS_MIN);
    let watchers = cluster.answering().flat_map(|member| &member.activity.lagging_watchers);
    let watchers: Vec<&LaggingWatcher> = watchers.filter(|one| one.behind.unsigned_abs() >= tolerated).collect();
    let slowest = watchers.iter().max_by_key(|watcher| watcher.behind)?;
    let behind = slowest.behind.unsigned_abs();
    let summary = format!(
        "Slow watcher: {} is {} revisions behind on its watch of {}.{}",
        who(&slowest.user, &slowest.client),
        count(behind),
        keys(&slowest.key, &slowest.range_end),
        if watchers.len() > 1 { format!(" {} other watchers lag, too.", watchers.len() - 1) } else { String::new() }
    );
    let waited = behind.saturating_mul(1_000_000) / per_second.max(1);
    Some(Finding::warning(Cause::SlowWatcher, Subject::Cluster, summary).with_cost(waited))
}

/// `"/a/"` or `"/a/" to "/b/"`; a prefix is named as such.
fn keys(key: &[u8], range_end: &[u8]) -> String {
    let is_prefix = key.split_last().is_some_and(|(last, front)| {
        range_end.split_last().is_some_and(|(end, other)| front == other && last.checked_add(1) == Some(*end))
    });
    match (range_end, is_prefix) {
        ([], _) => quote(key),
        (_, true) => format!("the prefix {}", quote(key)),
        ([0], _) if key == [0] => "all keys".to_owned(),
        ([0], _) => format!("all keys from {}", quote(key)),
        _ => format!("{} to {}", quote(key), quote(range_end)),
    }
}

/// A notice, because a report tells neither whether the number grows nor whether the watchers are needed.
fn many_watchers(member: &Member) -> Option<Finding> {
    let watchers = member.activity.watchers;
    let per_connection = watchers / member.activity.connections.max(1);
    let most = member.report.most_watching.as_ref().filter(|most| most.watchers >= watchers / 2);
    if watchers < MANY_WATCHERS || (per_connection < MANY_WATCHERS_PER_CONNECTION && most.is_none()) {
        return None;
    }
    let whose = match most {
        Some(most) => format!(
            "{} of them for {}, which may leak them. Its newest is for {}",
            count(most.watchers),
            who(&most.user, &most.client),
            quote(&*most.newest_key)
        ),
        None => format!("{} for each client connection on average: a client may leak them", count(per_connection)),
    };
    let summary = format!("{} has {} watchers, {whose}.", member.name, count(watchers));
    Some(Finding::notice(Cause::ManyWatchers, member.subject(), summary))
}

/// A notice, because a program may wait for such a revision on purpose.
fn future_watcher(cluster: &Cluster) -> Option<Finding> {
    let revision = cluster.answering().map(|member| member.activity.revision).max()?;
    let waiting = cluster.answering().filter_map(|member| Some((member, member.report.furthest_ahead.as_ref()?)));
    let (member, watcher) = waiting.max_by_key(|(member, watcher)| (watcher.start_revision, member.id))?;
    // The reports are not from one moment, and a member that does not answer may be further.
    let tolerance = AHEAD_REVISIONS_MIN + AHEAD_SECONDS_MIN * cluster.calls_per_second();
    let leader = cluster.member(cluster.leader()?)?;
    if watcher.start_revision <= revision.saturating_add_unsigned(tolerance) || !leader.answers() {
        return None;
    }
    let summary = format!(
        "A watcher of {} on {} gets no events before revision {}, but the cluster is at {}. It belongs to {}.",
        quote(&*watcher.key),
        member.name,
        count(watcher.start_revision.unsigned_abs()),
        count(revision.unsigned_abs()),
        who(&watcher.user, &watcher.client)
    );
    Some(Finding::notice(Cause::FutureWatcher, member.subject(), summary))
}

/// Notices, because standbys wait for a lock or an election on purpose. All members have the same keys, but one that
/// has just started cannot tell their age.
fn lock_queues(cluster: &Cluster) -> impl Iterator<Item = Finding> {
    let known = cluster.answering().filter(|member| !member.report.lock_queues.is_empty());
    let witness = known.max_by_key(|member| (member.activity.applied_index, member.activity.uptime_seconds));
    witness.into_iter().flat_map(|member| &member.report.lock_queues).map(|queue| {
        let lease = format!("{:016x}", queue.holder_lease);
        let summary = format!(
            "{} clients have waited for the lock or election {} for over a minute, the first for at least {}. Its \
             holder has the lease {lease}, and keeps that alive.",
            count(queue.waiters),
            quote(&*queue.name),
            lasted(queue.waited_milliseconds)
        );
        Finding::notice(Cause::LongLockQueue, Subject::Cluster, summary).with_advice(format!(
            "That is normal if they are standbys. Otherwise the holder probably hangs: `kvorumctl lease timetolive \
             --keys {lease}` shows its keys. End that program. `kvorumctl lease revoke {lease}` also passes the lock \
             on, but the holder may not notice, and all its keys with that lease are deleted."
        ))
    })
}

/// Their number alone is a notice: a large cluster may need that many.
fn too_many_leases(cluster: &Cluster) -> Option<Finding> {
    let leases = cluster.answering().map(|member| member.activity.leases).max()?;
    let granting = cluster.conditions().filter(|(_, condition)| condition.leases_granted >= GRANTED_LEASES_MIN);
    let per_second = granting.map(|(_, own)| own.leases_granted * 1_000_000 / measured(own)).max().unwrap_or(0);
    let is_fast = per_second >= LEASES_PER_SECOND_MAX;
    if leases < LEASES_MAX && !is_fast {
        return None;
    }
    let methods = cluster.usage(|member| &member.methods);
    let of_leases = methods.iter().filter(|method| method.name.starts_with("/etcdserverpb.Lease/"));
    let cost = of_leases.map(|method| method.microseconds).sum();
    let expired = cluster.conditions().map(|(_, condition)| condition.leases_expired).max().unwrap_or(0);
    let caller = cluster.main_caller(|usage| usage.calls).filter(|_| is_fast);
    let summary = format!(
        "Too many leases: in the last minute clients created {per_second} per second and {} expired; now there are \
         {}{}.",
        count(expired),
        count(leases),
        caller.map_or(String::new(), |caller| format!("; most requests came from {caller}"))
    );
    let finding = Finding::new(warning_if(is_fast), Cause::TooManyLeases, Subject::Cluster, summary).with_cost(cost);
    let age = if leases < LEASES_MAX { peak_age(cluster.answering(), |one| one.calls) } else { Duration::ZERO };
    Some(finding.last_seen(age))
}

fn slow_compaction(member: &Member, condition: &Condition) -> Option<Finding> {
    let held = condition.compaction_microseconds;
    let average = held / condition.compaction_steps.max(1);
    if average < SLOW_COMPACTION_STEP_MICROSECONDS {
        return None;
    }
    let cost = member.stage_time(&[Stage::Apply, Stage::Turn, Stage::Reader]).max(held);
    let summary = format!(
        "A compaction delays requests on {}: in the last minute it held the store {} times, for {} on average; {}.",
        member.name,
        count(condition.compaction_steps),
        took(average),
        if condition.is_compacting { "it is still running" } else { "it has ended" }
    );
    let finding = Finding::warning(Cause::SlowCompaction, member.subject(), summary).with_cost(cost);
    let age = peak_age([member], |interval| interval.slowest_microseconds);
    Some(if condition.is_compacting { finding } else { finding.last_seen(age) })
}

fn expensive_logins(cluster: &Cluster) -> Option<Finding> {
    let share = |condition: &Condition| condition.login_microseconds * 100 / measured(condition);
    let (member, condition) = cluster.conditions().max_by_key(|(_, condition)| share(condition))?;
    if share(condition) < LOGINS_PERCENT || condition.logins < LOGINS_MIN {
        return None;
    }
    let waited = cluster.stage_time(&[Stage::Login]);
    let caller = cluster.main_caller(|usage| usage.microseconds);
    let summary = format!(
        "Expensive logins: {} checked {} passwords in the last minute, each for {} of processor time; callers waited \
         {} in total{}.",
        member.name,
        count(condition.logins),
        took(condition.login_microseconds / condition.logins),
        took(waited),
        caller.map_or(String::new(), |caller| format!(". Most time went to requests from {caller}"))
    );
    // Clients log in at any member.
    let finding = Finding::warning(Cause::ExpensiveLogins, Subject::Cluster, summary);
    let age = peak_age(cluster.answering(), |interval| stage_time(interval, &[Stage::Login]));
    let finding = finding.with_cost(waited.max(condition.login_microseconds)).last_seen(age);

    let failed = member.report.failed_calls.iter().find(|failed| failed.error == EtcdError::AuthFailed.text());
    Some(match failed.filter(|failed| failed.calls >= condition.logins / 3) {
        Some(failed) => finding
            .with_evidence(&format!(
                " Many of these logins have a wrong password, mostly those of {}.",
                who(&failed.user, &failed.client)
            ))
            .with_evidence(&causers::caller_of(cluster, &[GrpcMethod::UserChangePassword, GrpcMethod::UserDelete]))
            .with_advice("Give that client the current password, or stop it: each attempt costs as much as a login."),
        None => finding,
    })
}
