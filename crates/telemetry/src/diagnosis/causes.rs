//! What makes requests slow, and who does it.

use std::time::Duration;

use kvorum_api::kvorumpb::{
    Condition, LaggingWatcher, MemberActivity, MemberReport, Severity, SlowRequest, Stage, Usage,
};
use kvorum_base::golang::quote;
use kvorum_base::units::{count, size, time};

use super::cluster::{Cluster, ip_of, plain, stage_time_of, who};
use super::{Suspicion, pauses};

/// A sync of the log should take less than 10 ms; an average above this is felt by clients. Few syncs say little, unless
/// they took long together: those of a start create files.
const SLOW_SYNC_MICROSECONDS: u64 = 25_000;
const SLOW_RECENT_SYNC_MICROSECONDS: u64 = 75_000;
const SYNCS_MIN: u64 = 15;
const FEW_SYNCS_MICROSECONDS_MIN: u64 = 1_000_000;

/// This long after a single pause, the last syncs of a member that writes are later ones.
const RECENT_SYNCS_AGE_MAX: Duration = Duration::from_secs(3);

/// Commits take longer under load, so they are compared with those of the fastest member.
const SLOW_COMMIT_MICROSECONDS: u64 = 150_000;
const COMMITS_MICROSECONDS_MIN: u64 = 3_000_000;
const COMMITS_MIN: u64 = 4;

/// A member's network is slow if its fastest connection is this slow, and this many times slower than others in the cluster.
const SLOW_ROUND_TRIP_MICROSECONDS: u64 = 25_000;
const SLOWER_THAN_OTHERS: u64 = 4;
/// The same for the connection between two members whose other connections are fast.
const SLOW_PAIR_MICROSECONDS: u64 = 100_000;

/// A network loses packets if so many probes from and to a member are delayed, and this share of them.
const DELAYED_PROBES_MIN: u64 = 5;
const DELAYED_PROBES_PERCENT: u64 = 20;

/// A reply of this size, or a delete of so many keys, is huge.
const HUGE_REPLY_BYTES: u64 = 1_000_000;
const HUGE_DELETE_KEYS: u64 = 10_000;

/// Huge ranges are reported from this share of all bytes sent on.
const RANGES_PERCENT: u64 = 50;

/// The methods that read ranges.
const READING_METHODS: [&str; 3] = ["/Range", "/RangeStream", "/Txn"];

/// So many watchers on a member may be a leak, if there are so many for each connection. A Kubernetes API server with its
/// watch cache has about one for each type of resource.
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

/// Threads that wait longer for a processor than this share of the time during which they want to run, and at least so much
/// of the last minute, slow down requests.
const WAITING_PERCENT: u64 = 25;
const WAITING_OF_MINUTE_PERCENT: u64 = 10;
const USED_PERCENT: u64 = 85;
/// Requests that need less than this on average for what needs a processor are not slow because of it.
const DELAY_MICROSECONDS_MIN: u64 = 5_000;
/// A few requests say little, and may be the diagnosis's own.
const DELAYED_CALLS_MIN: u64 = 20;
/// Every process is busy while it starts.
const BUSY_MILLISECONDS_MIN: u32 = 3_000;

/// A prefix is hot if this share of all requests is for it.
const HOT_PERCENT: u64 = 50;
/// If a member uses less of the busy processor, its requests are not the reason.
const OWN_PERCENT: u64 = 15;

pub fn suspicions(cluster: &Cluster) -> Vec<Suspicion> {
    let mut found = Vec::new();
    found.extend(slow_disks(cluster));
    found.extend(slow_database_disks(cluster));
    found.extend(slow_network(cluster).or_else(|| lossy_network(cluster)));
    found.extend(huge_ranges(cluster));
    found.extend(huge_deletes(cluster));
    found.extend(slow_watchers(cluster));
    found.extend(cluster.reporting().filter_map(|member| many_watchers(cluster, member)));
    found.extend(future_watcher(cluster));
    found.extend(too_many_leases(cluster));
    found.extend(slow_compactions(cluster));
    found.extend(expensive_logins(cluster));
    found.extend(busy_processors(cluster));
    found.extend(hot_prefix(cluster));
    found
}

fn cause(cause: &'static str, cost: u64, summary: String, advice: impl Into<String>) -> Suspicion {
    let advice = advice.into();
    Suspicion { severity: Severity::Warning, cause, summary, advice, member_id: 0, cost, explains: &[] }
}

fn took(microseconds: u64) -> String {
    time(Duration::from_micros(microseconds))
}

/// How much of the last minute was measured, in microseconds; never 0.
fn measured(condition: &Condition) -> u64 {
    u64::from(condition.milliseconds.max(1)) * 1000
}

/// How long the syncs of a member take, if that is too long. On a busy member, the average of the minute follows late.
pub fn slow_syncs((member, report): (&MemberActivity, &MemberReport)) -> Option<String> {
    let condition = member.condition?;
    let (syncs, total) = (condition.log_syncs, condition.log_sync_microseconds);
    let (recent, paused) = (report.recent_sync_microseconds, pauses::of_report(report));
    let has_stayed_slow =
        !pauses::are_repeated(paused) && paused.age >= RECENT_SYNCS_AGE_MAX && recent >= SLOW_SYNC_MICROSECONDS;
    let running = if has_stayed_slow { total } else { total.saturating_sub(paused.microseconds_max()) };
    let (average, is_long) = (total.checked_div(syncs)?, running >= FEW_SYNCS_MICROSECONDS_MIN);
    if running / syncs >= SLOW_SYNC_MICROSECONDS && (syncs >= SYNCS_MIN || is_long) {
        return Some(format!(
            "a sync of its log took {} on average in the last minute ({} syncs)",
            took(average),
            count(syncs)
        ));
    }
    (is_long && recent >= SLOW_RECENT_SYNC_MICROSECONDS && (paused.count == 0 || has_stayed_slow))
        .then(|| format!("the last syncs of its log took {} on average", took(recent)))
}

fn slow_disks(cluster: &Cluster) -> Vec<Suspicion> {
    let leader = cluster.leader();
    let is_successor =
        |own: &(&MemberActivity, &MemberReport)| !own.0.is_learner && own.0.leader != 0 && slow_syncs(*own).is_none();
    // Otherwise writes would wait for a slow disk whoever leads.
    let has_fast_majority = cluster.reporting().filter(is_successor).count() >= cluster.majority();
    let suspicion = |(member, report): (&MemberActivity, &MemberReport)| {
        let (syncs, condition) = (slow_syncs((member, report))?, member.condition?);
        let name = cluster.name(member.member_id);
        let cost = stage_time_of(member, &[Stage::Disk]);
        let mut summary = format!("The disk of {name} is slow: {syncs}; less than 10 ms is normal.");
        // Writes need only a majority of the disks.
        if cost >= SLOW_SYNC_MICROSECONDS {
            summary += &format!(" Requests waited {} for it.", took(cost));
        }
        let mut advice =
            "Look for what else uses this disk (`iostat -x 1`): backups, log files, other programs, or a limit of \
                          the cloud provider. A disk of its own for the log helps: --wal-dir."
                .to_owned();
        if condition.is_defragmenting {
            advice = format!("A defragmentation is running on {name}; wait until it ends. {advice}");
        } else if leader == Some(member.member_id) && has_fast_majority {
            advice += " For now, `kvorumctl move-leader` transfers leadership to a member with a faster disk.";
        }
        let explains = &["leader-changes", "failing-requests", "lagging-member"];
        Some(Suspicion { member_id: member.member_id, explains, ..cause("slow-disk", cost, summary, advice) })
    };
    cluster.reporting().filter_map(suspicion).collect()
}

/// The log may be on another disk, or idle while the member waits for a database.
fn slow_database_disks(cluster: &Cluster) -> Vec<Suspicion> {
    let average = |report: &MemberReport| {
        (report.database_commits >= COMMITS_MIN).then(|| report.database_commit_microseconds / report.database_commits)
    };
    let fastest = cluster.reporting().filter_map(|(_, report)| average(report)).min();
    let suspicion = |(member, report): (&MemberActivity, &MemberReport)| {
        let (own, fastest) = (average(report)?, fastest?);
        let running = report.database_commit_microseconds.saturating_sub(pauses::of_report(report).microseconds_max());
        let is_slow = running / report.database_commits
            >= SLOW_COMMIT_MICROSECONDS.max(fastest.saturating_mul(SLOWER_THAN_OTHERS))
            && running >= COMMITS_MICROSECONDS_MIN;
        let summary = format!(
            "The disk of {} is slow: a commit of its database took {} on average in the last minute, and {} on another member.",
            cluster.name(member.member_id),
            took(own),
            took(fastest)
        );
        let advice =
            "Look for what else uses the disk of --data-dir (`iostat -x 1`), or a limit of the cloud provider.";
        (is_slow && slow_syncs((member, report)).is_none())
            .then(|| Suspicion { member_id: member.member_id, ..cause("slow-disk", 0, summary, advice) })
    };
    cluster.reporting().filter_map(suspicion).collect()
}

/// Probes go over both directions of a connection, so a slow member is slow from and to all others.
fn slow_network(cluster: &Cluster) -> Option<Suspicion> {
    let is_paused = |member: &&MemberActivity| pauses::spoil_round_trips(pauses::of_member(cluster, member.member_id));
    let paused: Vec<u64> = cluster.answering().filter(is_paused).map(|member| member.member_id).collect();
    let links = || {
        let links = cluster.answering().flat_map(|member| member.links.iter().map(|link| (member.member_id, link)));
        let links = links.filter(|(from, link)| !paused.contains(from) && !paused.contains(&link.member_id));
        links.filter(|(_, link)| link.is_connected && link.round_trip_microseconds > 0)
    };
    // A delay in one direction appears in the probes of both members, or only in those of one if a proxy causes it.
    let between = |one: u64, other: u64| {
        let ends = |(from, link): &(u64, &kvorum_api::kvorumpb::Link)| {
            (*from, link.member_id) == (one, other) || (*from, link.member_id) == (other, one)
        };
        links().filter(ends).map(|(_, link)| link.round_trip_microseconds).max()
    };
    let fastest_of = |member: &MemberActivity| {
        cluster.members.iter().filter_map(|other| between(member.member_id, other.member_id)).min()
    };
    let fastest = cluster.members.iter().filter_map(fastest_of).min()?;
    let (slowest, round_trip) = cluster
        .members
        .iter()
        .filter_map(|member| Some((member, fastest_of(member)?)))
        .max_by_key(|(_, time)| *time)?;
    let cost = cluster.stage_time(&[Stage::Replication, Stage::Confirmation]);
    let explains = &["lagging-member", "leader-changes", "failing-requests"];
    if round_trip < SLOW_ROUND_TRIP_MICROSECONDS {
        let (from, link) = links().max_by_key(|(_, link)| link.round_trip_microseconds)?;
        let summary = format!(
            "The network between {} is slow: a round trip takes {}, and {} between other members.",
            cluster.names([from, link.member_id].into_iter()),
            took(link.round_trip_microseconds),
            took(fastest)
        );
        let advice = "Check the route between these two: `ping` and `mtr` from one to the other.";
        let is_slow = link.round_trip_microseconds >= SLOW_PAIR_MICROSECONDS;
        return is_slow.then(|| Suspicion { explains, ..cause("slow-network", cost, summary, advice) });
    }
    if round_trip < fastest * SLOWER_THAN_OTHERS {
        // Members that wait for a processor answer all probes a little late.
        if round_trip < SLOW_PAIR_MICROSECONDS && cluster.conditions().all(|(_, condition)| is_busy(condition)) {
            return None;
        }
        let summary =
            format!("The network between the members is slow: a round trip takes at least {}.", took(fastest));
        let advice = "Each write waits for a round trip to a majority. If the members are in different regions, that is the \
                      price; keep --heartbeat-interval above the round trip and --election-timeout at ten times that.";
        return Some(Suspicion { explains, ..cause("slow-network", cost, summary, advice) });
    }
    let name = cluster.name(slowest.member_id);
    let summary = format!(
        "The network to {name} is slow: a round trip takes {}, and {} between other members. Requests waited {} for other \
         members.",
        took(round_trip),
        took(fastest),
        took(cost)
    );
    let advice = if cluster.leader() == Some(slowest.member_id) && cluster.voters().count() > 2 {
        format!(
            "{name} leads, so every write waits for its network: `kvorumctl move-leader` transfers leadership to another \
             member. Then check the network of {name}: `ping` and `mtr` from another member."
        )
    } else {
        format!(
            "Check the network of {name}: `ping` and `mtr` from another member. Writes do not wait for {name} while the others \
             are a majority."
        )
    };
    Some(Suspicion { member_id: slowest.member_id, explains, ..cause("slow-network", cost, summary, advice) })
}

fn lossy_network(cluster: &Cluster) -> Option<Suspicion> {
    // A member that waits for a processor delays probes too.
    let is_calm = |id: u64| cluster.member(id).and_then(|member| member.condition).is_none_or(|own| !is_busy(&own));
    let probes_of = |id: u64| {
        let contacts = cluster.contacts().filter(|(from, to)| [*from, to.member_id].contains(&id));
        let contacts = contacts.filter(|(from, to)| is_calm(*from) && is_calm(to.member_id));
        contacts.fold((0, 0), |(delayed, all), (from, to)| {
            // A pause at either end delays the probe that is under way.
            let paused =
                pauses::of_member(cluster, from).count.saturating_add(pauses::of_member(cluster, to.member_id).count);
            (delayed + u64::from(to.delayed_probes).saturating_sub(paused), all + u64::from(to.probes))
        })
    };
    let ((delayed, all), id) =
        cluster.members.iter().map(|member| (probes_of(member.member_id), member.member_id)).max()?;
    if delayed < DELAYED_PROBES_MIN || delayed * 100 < all * DELAYED_PROBES_PERCENT {
        return None;
    }
    let name = cluster.name(id);
    let summary = format!(
        "The network of {name} loses packets, or pauses: {delayed} of {all} probes from and to it in the last minute took at \
         least 200 ms longer than usual."
    );
    let advice =
        format!("Check `mtr` to {name} from another member, and `ip -s link`, the name service and swapping on it.");
    let cost = cluster.stage_time(&[Stage::Replication, Stage::Confirmation]);
    let explains = &["lagging-member", "leader-changes", "failing-requests"];
    Some(Suspicion { member_id: id, explains, ..cause("slow-network", cost, summary, advice) })
}

fn huge_ranges(cluster: &Cluster) -> Option<Suspicion> {
    let is_huge = |request: &&SlowRequest| request.method.ends_with("/Range") && request.sent_bytes >= HUGE_REPLY_BYTES;
    let clients = cluster.usage(|member| &member.clients);
    let sent = cluster.sum(|interval| interval.sent_bytes);
    let client = clients.iter().max_by_key(|client| client.sent_bytes)?;
    // What a client gets also includes events and snapshots.
    let methods = cluster.usage(|member| &member.methods);
    let reading = methods.iter().filter(|method| READING_METHODS.iter().any(|name| method.name.ends_with(name)));
    let read = client.sent_bytes.min(reading.map(|method| method.sent_bytes).sum());
    let example = cluster.slow_requests.iter().filter(is_huge).find(|request| ip_of(&request.client) == client.name);
    let is_much = read * 100 >= sent * RANGES_PERCENT && read > HUGE_REPLY_BYTES;
    if !is_much || (read / client.calls.max(1) < HUGE_REPLY_BYTES && example.is_none()) {
        return None;
    }
    let user = example.map_or("", |example| &*example.user);
    let keys = match example {
        Some(example) => format!(", for example {} ({})", example.content, size(example.sent_bytes)),
        None => cluster
            .usage(|member| &member.prefixes)
            .iter()
            .max_by_key(|prefix| prefix.sent_bytes)
            .map_or(String::new(), |prefix| format!(", mostly under {}", quote(&*prefix.name))),
    };
    let summary = format!(
        "Huge ranges: {} read {} in {} requests of the last minute{keys}.",
        who(user, &client.name),
        size(read),
        count(client.calls)
    );
    let advice = "Let this client read in pages (`limit`, then from the last key on), only the keys (`keys_only`) or only their \
                  number (`count_only`), or watch the prefix instead of reading it again.";
    let explains = &["busy-processor", "hot-prefix"];
    Some(Suspicion { explains, ..cause("huge-ranges", client.microseconds, summary, advice) })
}

fn huge_deletes(cluster: &Cluster) -> Option<Suspicion> {
    let is_delete = |request: &&SlowRequest| {
        ["/DeleteRange", "/Txn"].iter().any(|method| request.method.ends_with(method))
            && request.keys >= HUGE_DELETE_KEYS
    };
    let delete = cluster.slow_requests.iter().filter(is_delete).max_by_key(|request| request.keys)?;
    let summary = format!(
        "Huge delete: {} deleted {} keys in one request ({}), which took {}. Other writes wait meanwhile.",
        who(&delete.user, &delete.client),
        count(delete.keys),
        delete.content,
        took(delete.microseconds)
    );
    let advice = "Delete in batches of a few thousand keys.";
    let cost = cluster.stage_time(&[Stage::Turn, Stage::Apply]).max(delete.microseconds);
    let explains = &["lagging-member", "busy-processor", "hot-prefix"];
    Some(Suspicion { explains, ..cause("huge-delete", cost, summary, advice) })
}

fn slow_watchers(cluster: &Cluster) -> Option<Suspicion> {
    let per_second = cluster.calls_per_second();
    let behind = |watcher: &LaggingWatcher| watcher.behind.unsigned_abs();
    let watchers = cluster.answering().flat_map(|member| &member.lagging_watchers);
    // Just after a start, the rate says more than has happened.
    let tolerated = per_second.min(cluster.sum(|interval| interval.calls) / 2).max(BEHIND_REVISIONS_MIN);
    let mut watchers: Vec<&LaggingWatcher> = watchers.filter(|watcher| behind(watcher) >= tolerated).collect();
    watchers.sort_by_key(|watcher| std::cmp::Reverse(watcher.behind));
    let slowest = watchers.first()?;
    let more = match watchers.len() {
        1 => String::new(),
        number => format!(" {} other watchers lag, too.", number - 1),
    };
    let summary = format!(
        "Slow watcher: {} is {} revisions behind on its watch of {}.{more}",
        who(&slowest.user, &slowest.client),
        count(behind(slowest)),
        keys(&slowest.key, &slowest.range_end)
    );
    let advice = "This client reads its events more slowly than they occur: let it handle them on another thread, or watch a \
                  smaller prefix. If the history is compacted meanwhile, its watch is cancelled.";
    let waited = behind(slowest) * 1_000_000 / per_second.max(1);
    Some(cause("slow-watcher", waited, summary, advice))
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
fn many_watchers(cluster: &Cluster, (member, report): (&MemberActivity, &MemberReport)) -> Option<Suspicion> {
    let per_connection = member.watchers / member.connections.max(1);
    let most = report.most_watching.as_ref().filter(|most| most.watchers >= member.watchers / 2);
    if member.watchers < MANY_WATCHERS || (per_connection < MANY_WATCHERS_PER_CONNECTION && most.is_none()) {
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
    let summary = format!("{} has {} watchers, {whose}.", cluster.name(member.member_id), count(member.watchers));
    let advice = "If etcd_debugging_mvcc_watcher_total keeps growing, a client does not cancel the watches that it has finished \
                  with. One watch of a prefix can replace many of single keys.";
    Some(Suspicion {
        severity: Severity::Notice,
        member_id: member.member_id,
        ..cause("many-watchers", 0, summary, advice)
    })
}

/// A notice, because a program may wait for such a revision on purpose.
fn future_watcher(cluster: &Cluster) -> Option<Suspicion> {
    let revision = cluster.answering().map(|member| member.revision).max()?;
    let waiting = cluster.reporting().filter_map(|(member, report)| Some((member, report.furthest_ahead.as_ref()?)));
    let (member, watcher) = waiting.max_by_key(|(member, watcher)| (watcher.start_revision, member.member_id))?;
    // The reports are not from one moment, and a member that does not answer may be further.
    let tolerance = AHEAD_REVISIONS_MIN + AHEAD_SECONDS_MIN * cluster.calls_per_second();
    let is_ahead = watcher.start_revision > revision.saturating_add_unsigned(tolerance);
    let has_leaders_report = cluster.answering().any(|member| Some(member.member_id) == cluster.leader());
    let summary = format!(
        "A watcher of {} on {} gets no events before revision {}, but the cluster is at {}. It belongs to {}.",
        quote(&*watcher.key),
        cluster.name(member.member_id),
        count(watcher.start_revision.unsigned_abs()),
        count(revision.unsigned_abs()),
        who(&watcher.user, &watcher.client)
    );
    let advice = "Unless that is intended, the client has its revision from before a restore, or from another cluster: restart such \
                  clients, so that they read their keys again. A restore with --bump-revision and --mark-compacted prevents this.";
    let suspicion = cause("future-watcher", 0, summary, advice);
    (is_ahead && has_leaders_report).then_some(Suspicion {
        severity: Severity::Notice,
        member_id: member.member_id,
        ..suspicion
    })
}

fn too_many_leases(cluster: &Cluster) -> Option<Suspicion> {
    let leases = cluster.answering().map(|member| member.leases).max()?;
    let rate = |(_, condition): (_, &Condition)| condition.leases_granted * 1_000_000 / measured(condition);
    let granting = cluster.conditions().filter(|(_, condition)| condition.leases_granted >= GRANTED_LEASES_MIN);
    let per_second = granting.map(rate).max().unwrap_or(0);
    if leases < LEASES_MAX && per_second < LEASES_PER_SECOND_MAX {
        return None;
    }
    let methods = cluster.usage(|member| &member.methods);
    let cost = methods.iter().filter(|method| method.name.contains("Lease")).map(|method| method.microseconds).sum();
    let expired = cluster.conditions().map(|(_, condition)| condition.leases_expired).max().unwrap_or(0);
    let clients = cluster.usage(|member| &member.clients);
    let client = clients.iter().max_by_key(|client| client.calls).filter(|_| per_second >= LEASES_PER_SECOND_MAX);
    let summary = format!(
        "Too many leases: in the last minute clients created {per_second} per second and {} expired; now there are {}{}.",
        count(expired),
        count(leases),
        client.map_or(String::new(), |client| format!("; most requests came from {}", plain(&client.name)))
    );
    let advice = "Let each client create one lease when it starts, renew it, and attach all its keys to it, instead of one lease \
                  for each key or request. `kvorumctl lease list` shows them.";
    Some(Suspicion { explains: &["busy-processor"], ..cause("too-many-leases", cost, summary, advice) })
}

fn slow_compactions(cluster: &Cluster) -> Vec<Suspicion> {
    let suspicion = |(member, condition): (&MemberActivity, &Condition)| {
        let held = condition.compaction_microseconds;
        let average = held / condition.compaction_steps.max(1);
        if average < SLOW_COMPACTION_STEP_MICROSECONDS {
            return None;
        }
        let name = cluster.name(member.member_id);
        let summary = format!(
            "A compaction delays requests on {name}: in the last minute it held the store {} times, for {} on average; {}.",
            count(condition.compaction_steps),
            took(average),
            if condition.is_compacting { "it is still running" } else { "it has ended" }
        );
        let advice = "Compact more often, so that each compaction removes less (--auto-compaction-mode=periodic \
                      --auto-compaction-retention=5m), or set a smaller --compaction-batch-limit.";
        let cost = stage_time_of(member, &[Stage::Apply, Stage::Turn, Stage::Reader]).max(held);
        let explains = &["lagging-member", "busy-processor", "hot-prefix"];
        Some(Suspicion { member_id: member.member_id, explains, ..cause("slow-compaction", cost, summary, advice) })
    };
    cluster.conditions().filter_map(suspicion).collect()
}

fn expensive_logins(cluster: &Cluster) -> Option<Suspicion> {
    let share = |condition: &Condition| condition.login_microseconds * 100 / measured(condition);
    let (member, condition) = cluster.conditions().max_by_key(|(_, condition)| share(condition))?;
    if share(condition) < LOGINS_PERCENT || condition.logins < LOGINS_MIN {
        return None;
    }
    let name = cluster.name(member.member_id);
    let waited = cluster.stage_time(&[Stage::Login]);
    let summary = format!(
        "Expensive logins: {name} checked {} passwords in the last minute, each for {} of processor time; callers waited {}.",
        count(condition.logins),
        took(condition.login_microseconds / condition.logins.max(1)),
        took(waited)
    );
    let advice = "Let clients log in once and use their token until it expires, instead of logging in for each request: check \
                  scripts with --user that run in a loop. Client certificates need no password. --bcrypt-cost sets how \
                  expensive a new password is.";
    let explains = &["busy-processor", "hot-prefix"];
    Some(Suspicion { explains, ..cause("expensive-logins", waited.max(condition.login_microseconds), summary, advice) })
}

/// Whether the member uses all its processors, or its threads often have to wait for one.
fn is_busy(condition: &Condition) -> bool {
    let waited = condition.processor_wait_microseconds;
    let wanted = waited + condition.processor_microseconds;
    if condition.milliseconds < BUSY_MILLISECONDS_MIN {
        return false;
    }
    let available = measured(condition) * u64::from(condition.processors.max(1));
    condition.processor_microseconds * 100 >= available * USED_PERCENT
        || waited * 100 >= wanted * WAITING_PERCENT && waited * 100 >= measured(condition) * WAITING_OF_MINUTE_PERCENT
}

/// How long the requests of a member spent where they need a processor, and what a busy one means for them: `None` if they do
/// not notice.
fn delayed_by_processor(member: &MemberActivity, condition: &Condition) -> Option<(u64, Severity)> {
    let delayed = stage_time_of(member, &[Stage::Reply, Stage::Turn, Stage::Apply, Stage::Reader]);
    let calls = member.intervals.iter().map(|interval| interval.calls).sum::<u64>();
    let available = measured(condition) * u64::from(condition.processors.max(1));
    if calls >= DELAYED_CALLS_MIN && delayed / calls >= DELAY_MICROSECONDS_MIN {
        Some((delayed, Severity::Warning))
    } else if condition.processor_microseconds * 100 >= available * USED_PERCENT {
        Some((delayed, Severity::Notice))
    } else {
        None
    }
}

/// How much of the processor time that all programs on its machine use is the member's, in percent.
fn share_of_machine(condition: &Condition) -> u64 {
    condition.processor_microseconds * 100 / condition.machine_processor_microseconds.max(1)
}

fn busy_processors(cluster: &Cluster) -> Vec<Suspicion> {
    let suspicion = |(member, condition): (&MemberActivity, &Condition)| {
        let (delayed, severity) = delayed_by_processor(member, condition)?;
        let name = cluster.name(member.member_id);
        let processors = |microseconds: u64| format!("{:.1}", microseconds as f64 / measured(condition) as f64);
        let own = condition.processor_microseconds;
        let others = condition.machine_processor_microseconds.saturating_sub(own);
        let summary = format!(
            "The processor of {name} is busy: its threads waited {} for a turn in the last minute. It uses {} of {} processors, \
             and other programs on the machine use {}.",
            took(condition.processor_wait_microseconds),
            processors(own),
            condition.processors,
            processors(others)
        );
        let is_machine_idle = (own + others) * 2 < measured(condition) * u64::from(condition.machine_processors);
        let advice = if is_machine_idle && condition.processor_wait_microseconds > own {
            format!(
                "Its machine has idle processors, so {name} is throttled or bound to a busy one: raise its limit (the \
                 container's CPU limit, CPUQuota=, taskset)."
            )
        } else if others > own {
            format!(
                "Stop or move the other programs on the machine of {name} (`top` shows them), or give it more processors."
            )
        } else {
            format!(
                "Give {name} more processors, or reduce the load: `kvorumctl top` shows which prefixes, users and clients \
                 cause it. Reads can be spread over all members."
            )
        };
        // A member whose own load is the reason comes first.
        let cost = if others > own { 0 } else { delayed };
        let explains = &["leader-changes", "lagging-member"];
        let cause = cause("busy-processor", cost, summary, advice);
        Some(Suspicion { severity, member_id: member.member_id, explains, ..cause })
    };
    cluster.conditions().filter(|(_, condition)| is_busy(condition)).filter_map(suspicion).collect()
}

/// Reported only if the cluster is busy: that most requests are for one prefix is normal for many applications.
fn hot_prefix(cluster: &Cluster) -> Option<Suspicion> {
    let busy = cluster.conditions().filter(|(_, condition)| is_busy(condition));
    let delayed = busy.filter_map(|(member, condition)| {
        let (_, severity) = delayed_by_processor(member, condition)?;
        Some((severity, share_of_machine(condition)))
    });
    let (severity, share) = delayed.filter(|(_, share)| *share >= OWN_PERCENT).max()?;
    let calls = cluster.sum(|interval| interval.calls);
    let most = |usages: Vec<Usage>| usages.into_iter().max_by_key(|usage| usage.calls);
    let is_hot = |usage: &Usage| usage.calls * 100 >= calls * HOT_PERCENT;
    let key = most(cluster.usage(|member| &member.keys)).filter(is_hot).map(|key| ("key", key));
    let prefix = || most(cluster.usage(|member| &member.prefixes)).filter(is_hot).map(|prefix| ("prefix", prefix));
    let (what, hottest) = key.or_else(prefix)?;
    let client = most(cluster.usage(|member| &member.clients));
    let summary = format!(
        "Hot {what}: {} of {} requests of the last minute were for {}{}.",
        count(hottest.calls.min(calls)),
        count(calls),
        quote(&*hottest.name),
        client.map_or(String::new(), |client| format!(", most of them from {}", plain(&client.name)))
    );
    let advice = "Let clients watch these keys instead of reading them again and again, keep a copy, or spread the writes over \
                  several keys. `kvorumctl top` shows who does it.";
    // If other programs use most of the processor, that is worth knowing, too.
    let explains: &[&str] = if share >= 50 { &["busy-processor"] } else { &[] };
    Some(Suspicion { severity, explains, ..cause("hot-prefix", hottest.microseconds, summary, advice) })
}
