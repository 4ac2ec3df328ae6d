//! A network between the members that is slow, or loses packets. Distance alone is no fault: it is a warning only if
//! the timeouts are too short for it.

use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_api::kvorumpb::{Severity, Stage};
use kvorum_base::ids::to_hex;
use kvorum_telemetry::findings::words::{sentences, took};
use kvorum_telemetry::findings::{Cause, Finding, Subject, warning_if};
use kvorum_telemetry::outlook::processors::is_busy;
use kvorum_telemetry::outlook::round_trips::{SLOW_ROUND_TRIP_MICROSECONDS, tolerated};

use super::causers;
use super::cluster::{Cluster, Member, names};

/// A member's network is slow if its fastest connection is slow, and this many times slower than others in the cluster.
const SLOWER_THAN_OTHERS: u64 = 4;
/// The connection between two members whose other connections are fast is slow from this round trip on.
const SLOW_PAIR_MICROSECONDS: u64 = 100_000;

/// The defaults, for members that do not report their settings.
const HEARTBEAT_MILLISECONDS: u64 = 100;
const ELECTION_TIMEOUT_MILLISECONDS: u64 = 1_000;

/// A network loses packets if so many probes from and to a member are delayed, and this share of them.
const DELAYED_PROBES_MIN: u64 = 5;
const DELAYED_PROBES_PERCENT: u64 = 20;

/// What the probes from one member to another have measured.
#[derive(Clone, Copy)]
struct RoundTrip<'a> {
    ends: [&'a Member; 2],
    microseconds: u64,
}

/// Between which members probes count. A member that waits for a processor delays probes too, so only the probes
/// between calm members prove a loss of packets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ends {
    Calm,
    Any,
}

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let cost = cluster.stage_time(&[Stage::Replication, Stage::Confirmation]);
    let found = match slow_network(cluster, cost) {
        Some(slow) if slow.severity > Severity::Notice => Some(slow),
        distant => lossy_network(cluster, Ends::Calm).or_else(|| lossy_network(cluster, Ends::Any)).or(distant),
    };
    let with_load = |finding: Finding| {
        let members = finding.subject.members().iter().filter_map(|id| cluster.member(*id));
        let load: String = members.map(|member| causers::network_load(cluster, member)).collect();
        finding.with_evidence(&load)
    };
    Vec::from_iter(found.map(|finding| with_load(finding).with_cost(cost)))
}

fn round_trips(cluster: &Cluster) -> Vec<RoundTrip<'_>> {
    let mut all = Vec::new();
    for from in cluster.answering() {
        for link in from.activity.links.iter().filter(|link| link.is_connected && link.round_trip_microseconds > 0) {
            let to = cluster.member(MemberId(link.member_id));
            all.extend(to.map(|to| RoundTrip { ends: [from, to], microseconds: link.round_trip_microseconds }));
        }
    }
    all.retain(|trip| trip.ends.iter().all(|end| !end.paused.spoils_round_trips()));
    all
}

/// A member's fastest connection. A delay in one direction appears in the probes of both its ends, or only in those of
/// one if a proxy causes it.
fn fastest_of(cluster: &Cluster, trips: &[RoundTrip], member: &Member) -> Option<u64> {
    let touches = |trip: &RoundTrip, id: MemberId| trip.ends.iter().any(|end| end.id == id);
    let own: Vec<&RoundTrip> = trips.iter().filter(|trip| touches(trip, member.id)).collect();
    let with = |other: &Member| own.iter().filter(|trip| touches(trip, other.id)).map(|trip| trip.microseconds).max();
    cluster.members.iter().filter(|other| other.id != member.id).filter_map(with).min()
}

/// The longest round trip that a member's timeouts suit, in microseconds.
fn tolerated_by(member: &Member) -> u64 {
    let milliseconds = |flag, default: u64| member.setting(flag).and_then(|text| text.parse().ok()).unwrap_or(default);
    let heartbeat = milliseconds("--heartbeat-interval", HEARTBEAT_MILLISECONDS);
    let election_timeout = milliseconds("--election-timeout", ELECTION_TIMEOUT_MILLISECONDS);
    let longest = tolerated(Duration::from_millis(heartbeat), Duration::from_millis(election_timeout));
    u64::try_from(longest.as_micros()).unwrap_or(u64::MAX)
}

fn slow_network(cluster: &Cluster, waited: u64) -> Option<Finding> {
    let trips = round_trips(cluster);
    let longest = *trips.iter().max_by_key(|trip| trip.microseconds)?;
    let by_member: Vec<(&Member, u64)> =
        cluster.members.iter().filter_map(|member| Some((member, fastest_of(cluster, &trips, member)?))).collect();
    let fastest = by_member.iter().map(|(_, time)| *time).min()?;
    let (slowest, round_trip) = *by_member.iter().max_by_key(|(_, time)| *time)?;
    let known = cluster.answering().map(tolerated_by).min();
    let is_too_slow = longest.microseconds > known.unwrap_or(HEARTBEAT_MILLISECONDS * 1000);

    let timeouts = match is_too_slow {
        true => {
            "If the members are in different regions, keep --heartbeat-interval above the round trip and \
             --election-timeout at ten times the round trip, on all members."
        }
        false => "If the members are in different regions, nothing is to be done: their timeouts suit this round trip.",
    };
    let finding = |subject: Subject, summary: String, advice: &str| {
        Finding::new(warning_if(is_too_slow), Cause::SlowNetwork, subject, summary)
            .with_advice(sentences(&[advice, timeouts]))
    };
    if round_trip < SLOW_ROUND_TRIP_MICROSECONDS {
        let summary = format!(
            "The network between {} is slow: a round trip takes {}, and {} between other members.",
            names(longest.ends),
            took(longest.microseconds),
            took(fastest)
        );
        let subject = Subject::Between(longest.ends.map(|end| end.id).to_vec());
        let advice = "Check the route between these two: `ping` and `mtr` from one to the other.";
        return (longest.microseconds >= SLOW_PAIR_MICROSECONDS).then(|| finding(subject, summary, advice));
    }
    if round_trip < fastest.saturating_mul(SLOWER_THAN_OTHERS) {
        // Members that wait for a processor answer all probes a little late.
        let is_processor = round_trip < SLOW_PAIR_MICROSECONDS && cluster.conditions().all(|(_, own)| is_busy(own));
        let summary =
            format!("The network between the members is slow: a round trip takes at least {}.", took(fastest));
        let advice = "Each write waits for a round trip to a majority.";
        return (!is_processor).then(|| finding(Subject::Cluster, summary, advice));
    }
    let summary = format!(
        "The network to {} is slow: a round trip takes {}, and {} between other members. Requests waited {} for other \
         members.",
        slowest.name,
        took(round_trip),
        took(fastest),
        took(waited)
    );
    Some(finding(slowest.subject(), summary, &advice_for_distant(cluster, slowest)))
}

fn advice_for_distant(cluster: &Cluster, Member { id, name, .. }: &Member) -> String {
    let successor = cluster.voters().find(|voter| voter.answers() && voter.id != *id);
    if let Some(successor) = successor.filter(|_| cluster.leader() == Some(*id) && cluster.voters().count() > 2) {
        format!(
            "{name} leads, so every write waits for its network: `kvorumctl move-leader {}` transfers leadership to \
             {}. Then check the network of {name}: `ping` and `mtr` from another member, and what else uses it.",
            to_hex(successor.id),
            successor.name
        )
    } else {
        format!(
            "Check the network of {name}: `ping` and `mtr` from another member. Writes do not wait for {name} while \
             the others are a majority."
        )
    }
}

/// How many probes from and to a member were delayed, and how many there were.
fn probes_of(cluster: &Cluster, member: &Member, ends: Ends) -> (u64, u64) {
    let counts = |end: &Member| ends == Ends::Any || end.activity.condition.is_none_or(|own| !is_busy(&own));
    let mut delayed = 0;
    let mut all = 0;
    for (from, to, contact) in cluster.contacts().filter(|(from, to, _)| [from.id, to.id].contains(&member.id)) {
        if counts(from) && counts(to) && !to.is_down() {
            // A pause at either end delays the probe that is under way.
            delayed +=
                u64::from(contact.delayed_probes).saturating_sub(from.paused.count.saturating_add(to.paused.count));
            all += u64::from(contact.probes);
        }
    }
    (delayed, all)
}

fn lossy_network(cluster: &Cluster, ends: Ends) -> Option<Finding> {
    let member = cluster.members.iter().max_by_key(|member| (probes_of(cluster, member, ends), member.id))?;
    let (delayed, all) = probes_of(cluster, member, ends);
    if delayed < DELAYED_PROBES_MIN || delayed * 100 < all * DELAYED_PROBES_PERCENT {
        return None;
    }
    let name = &member.name;
    let summary = format!(
        "The network of {name} loses packets, or pauses: {delayed} of {all} probes from and to it in the last minute \
         took at least 200 ms longer than usual."
    );
    let advice =
        format!("Check `mtr` to {name} from another member, and `ip -s link`, the name service and swapping on it.");
    let doubt = if ends == Ends::Any { " Processors are busy too, which may be the reason instead." } else { "" };
    let finding = Finding::new(warning_if(ends == Ends::Calm), Cause::SlowNetwork, member.subject(), summary);
    Some(finding.with_evidence(doubt).with_advice(advice))
}
