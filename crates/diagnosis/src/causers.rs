//! Sentences that name who has caused a problem, for the findings about those who suffer from it.

use std::cmp::Reverse;

use kvorum_api::GrpcMethod;
use kvorum_api::kvorumpb::Intervention;
use kvorum_base::units::{count, size};
use kvorum_telemetry::findings::words::{lasted, plain, who};

use super::cluster::{Cluster, Member};

/// A caller who is active now matters more than one who made more calls earlier.
const ACTIVE_MILLISECONDS_MAX: u64 = 60_000;

/// A sentence about the main caller of these methods in the last hour, after a space. Empty if there is none.
pub fn caller_of(cluster: &Cluster, methods: &[GrpcMethod]) -> String {
    let all = cluster.answering().flat_map(|member| &member.report.interventions);
    let all: Vec<&Intervention> = all.filter(|one| methods.iter().any(|method| method.path() == one.method)).collect();

    // A client may spread its calls over all members.
    let of_all_members = |one: &&Intervention| {
        let alike = all
            .iter()
            .filter(|other| (&other.method, &other.client, &other.user) == (&one.method, &one.client, &one.user));
        alike.fold(Intervention { calls: 0, ..(*one).clone() }, |sum, other| Intervention {
            calls: sum.calls.saturating_add(other.calls),
            lasted_milliseconds: sum.lasted_milliseconds.max(other.lasted_milliseconds),
            age_milliseconds: sum.age_milliseconds.min(other.age_milliseconds),
            ..sum
        })
    };
    let rank = |one: &Intervention| {
        let active_calls = if one.age_milliseconds <= ACTIVE_MILLISECONDS_MAX { one.calls } else { 0 };
        (active_calls, Reverse(one.age_milliseconds))
    };
    let Some(main) = all.iter().map(of_all_members).max_by_key(rank) else { return String::new() };

    let times = match main.calls {
        1 => String::new(),
        calls => format!(" {} times within {}, most recently", count(calls), lasted(main.lasted_milliseconds)),
    };
    format!(
        " Possible cause: {} called {}{times} {} ago.",
        who(&main.user, &main.client),
        plain(main.method.rsplit('/').next().unwrap_or_default()),
        lasted(main.age_milliseconds)
    )
}

/// A sentence about the leader's automatic compaction, after a space. Empty if it has none.
pub fn automatic_compaction(cluster: &Cluster) -> String {
    let leader = cluster.leader().and_then(|id| cluster.member(id));
    let found = leader.and_then(|leader| Some((leader, leader.further_setting("--auto-compaction-retention")?)));
    found.map_or(String::new(), |(leader, retention)| {
        format!(
            " The leader {} compacts automatically, with --auto-compaction-retention={}.",
            leader.name,
            plain(retention)
        )
    })
}

/// A sentence about the client that has sent the most bytes in the last minute, after a space. Empty if that client has
/// sent little.
pub fn main_writer(cluster: &Cluster) -> String {
    const BYTES_MIN: u64 = 100_000;
    let clients = cluster.usage(|member| &member.clients);
    let caller = cluster.main_caller(|usage| usage.received_bytes);
    let caller = caller.filter(|_| clients.iter().any(|client| client.received_bytes >= BYTES_MIN));
    caller.map_or(String::new(), |caller| format!(" In the last minute, most data came from {caller}."))
}

/// A sentence about the client that has most of a member's connections, after a space. Empty if none has half of them.
pub fn most_connected(member: &Member) -> String {
    let (client, connections) = (&member.report.most_connected_client, member.report.most_connections);
    if connections < 2 || connections < member.activity.connections / 2 {
        return String::new();
    }
    format!(" {} of its client connections come from {}, which may leak them.", count(connections), plain(client))
}

/// A sentence about what loads the network of a member's machine, after a space. Empty if little does.
pub fn network_load(cluster: &Cluster, member: &Member) -> String {
    const BYTES_PER_SECOND_MIN: u64 = 200_000;
    /// Headers and TLS add to the bytes that a member counts, so it blames others only for a multiple of its own.
    const FACTOR_MIN: u64 = 4;

    let milliseconds = member.activity.condition.map_or(0, |condition| u64::from(condition.milliseconds));
    let per_second = |bytes: u64| bytes.saturating_mul(1_000) / milliseconds.max(1_000);
    let (machine, own) = (per_second(member.report.machine_network_bytes), per_second(member.report.network_bytes));
    if machine < BYTES_PER_SECOND_MIN {
        return String::new();
    }

    let cause = if machine / FACTOR_MIN > own {
        "another program there, such as a backup, may saturate the link".to_owned()
    } else {
        let caller = cluster.main_caller(|usage| usage.received_bytes.saturating_add(usage.sent_bytes));
        format!("that may saturate the link; the busiest client is {}", caller.as_deref().unwrap_or("unknown"))
    };
    format!(
        " The machine of {0} moves {1} a second, and {0} itself {2}: {cause}.",
        member.name,
        size(machine),
        size(own)
    )
}
