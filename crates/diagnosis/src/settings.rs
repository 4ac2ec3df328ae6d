//! What should agree between the members, or should not: versions, flags, client URLs and clocks.

use std::time::Duration;

use kvorum_api::kvorumpb::MemberReport;
use kvorum_base::units::time;
use kvorum_telemetry::findings::words::plain;
use kvorum_telemetry::findings::{Cause, Finding, Subject, warning_if};

use super::cluster::{Cluster, Member, names, value_of};

/// etcd logs a warning from this difference on.
const CLOCK_DIFFERENCE_MILLISECONDS_MIN: u64 = 1_000;
/// From this difference on, fresh tokens and certificates may be refused.
const CLOCK_WARNING_MILLISECONDS: u64 = 30_000;

/// An election timeout must span more heartbeats than this. Otherwise one late heartbeat starts an election.
const HEARTBEATS_PER_TIMEOUT_MIN: u64 = 2;

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let client_urls = local_client_urls(cluster).or_else(|| copied_client_url(cluster));
    [versions(cluster), timeouts(cluster), flags(cluster), client_urls, clocks(cluster)].into_iter().flatten().collect()
}

fn versions(cluster: &Cluster) -> Option<Finding> {
    let running: Vec<&Member> = cluster.members.iter().filter(|member| !member.is_down()).collect();
    running.windows(2).find(|pair| pair[0].activity.version != pair[1].activity.version)?;
    let described = |Member { name, activity, .. }: &Member| {
        format!("{name} runs {}", if activity.has_no_diagnostics { "etcd" } else { &activity.version })
    };
    let all: Vec<String> = running.into_iter().map(described).collect();
    let summary = format!("The members run different versions: {}.", all.join(", "));
    Some(Finding::notice(Cause::DifferentVersions, Subject::Cluster, summary))
}

/// A follower gives up its leader if it hears no heartbeat for its own election timeout.
fn timeouts(cluster: &Cluster) -> Option<Finding> {
    let with = |flag: &'static str| {
        cluster.answering().filter_map(move |member| Some((member, member.setting(flag)?.parse::<u64>().ok()?)))
    };
    let (sender, interval) = with("--heartbeat-interval").max_by_key(|(_, interval)| *interval)?;
    let (receiver, timeout) = with("--election-timeout").min_by_key(|(_, timeout)| *timeout)?;
    if sender.id == receiver.id || timeout > interval.saturating_mul(HEARTBEATS_PER_TIMEOUT_MIN) {
        return None;
    }

    let summary = format!(
        "{} has --election-timeout={timeout}, but {} has --heartbeat-interval={interval}. Whenever {} leads, {} misses \
         its heartbeats, loses its leader and starts elections.",
        receiver.name, sender.name, sender.name, receiver.name
    );
    // The cost puts it before disks and networks, which such short timeouts make look slow.
    Some(Finding::warning(Cause::IncompatibleTimeouts, Subject::Cluster, summary).with_cost(u64::MAX))
}

/// The settings of a member for which another member reports another value. Releases differ in the flags that they
/// report.
fn differing(members: &[&Member], member: &Member, list: fn(&MemberReport) -> &Vec<String>) -> Vec<String> {
    let differs = |setting: &&String| {
        let Some((flag, own)) = setting.split_once('=') else { return false };
        members.iter().filter_map(|other| value_of(list(&other.report), flag)).any(|value| value != own)
    };
    list(&member.report).iter().filter(differs).map(|setting| plain(setting)).collect()
}

fn flags(cluster: &Cluster) -> Option<Finding> {
    let telling: Vec<&Member> = cluster.answering().collect();
    let mut differences = Vec::new();
    for member in &telling {
        let mut own = differing(&telling, member, |report| &report.settings);
        own.extend(differing(&telling, member, |report| &report.further_settings));
        differences.extend((!own.is_empty()).then(|| format!("{} has {}", member.name, own.join(" "))));
    }
    differences.first()?;

    let refuses_tokens = telling.iter().any(|member| member.report.auth_revision != 0)
        && telling.windows(2).any(|pair| pair[0].setting("--auth-token") != pair[1].setting("--auth-token"));
    let summary = format!("The members have different settings: {}.", differences.join(", "));
    Some(match refuses_tokens {
        true => Finding::warning(Cause::DifferentSettings, Subject::Cluster, summary).with_advice(
            "The members refuse each other's tokens with \"invalid auth token\": give all the same --auth-token and \
             the same keys.",
        ),
        false => Finding::notice(Cause::DifferentSettings, Subject::Cluster, summary),
    })
}

/// Members on different machines that all advertise the default host.
fn local_client_urls(cluster: &Cluster) -> Option<Finding> {
    let is_local = |url: &&String| ["//localhost:", "//127.0.0.1:", "//0.0.0.0:"].iter().any(|host| url.contains(host));
    let is_shared = |url: &String| cluster.members.iter().filter(|one| one.client_urls().contains(url)).count() > 1;
    let has_one = |member: &&Member| member.client_urls().first().filter(is_local).is_some_and(is_shared);
    let members: Vec<&Member> = cluster.members.iter().filter(has_one).collect();
    members.get(1)?;
    let summary = format!("{} advertise the same client URL, which only works on their own machines.", names(members));
    Some(Finding::notice(Cause::LocalClientUrls, Subject::Cluster, summary))
}

/// All members may advertise one load balancer. If only some have the same URLs, one has the flag of another.
fn copied_client_url(cluster: &Cluster) -> Option<Finding> {
    let started: Vec<&Member> = cluster.members.iter().filter(|member| !member.client_urls().is_empty()).collect();
    let alike = |member: &&Member| -> Vec<&Member> {
        started.iter().copied().filter(|other| other.client_urls() == member.client_urls()).collect()
    };
    let members = started.iter().map(alike).find(|alike| (2..started.len()).contains(&alike.len()))?;
    let url = plain(&members[0].client_urls()[0]);
    let summary = format!("{} advertise the same client URL, {url}.", names(members));
    Some(Finding::warning(Cause::WrongClientUrl, Subject::Cluster, summary))
}

/// How far a member's clock is behind those of most others, in milliseconds. Half of them may be wrong themselves.
fn clock_behind(cluster: &Cluster, member: &Member) -> i64 {
    let links =
        cluster.answering().flat_map(|other| &other.activity.links).filter(|link| link.member_id == member.id.0);
    let own = member.activity.links.iter().map(|link| link.clock_behind_milliseconds.saturating_neg());
    let mut differences: Vec<i64> = links.map(|link| link.clock_behind_milliseconds).chain(own).collect();
    differences.sort_by_key(|difference| difference.unsigned_abs());
    differences.get(differences.len().saturating_sub(1) / 2).copied().unwrap_or(0)
}

fn clocks(cluster: &Cluster) -> Option<Finding> {
    let worst = cluster.answering().max_by_key(|member| clock_behind(cluster, member).unsigned_abs())?;
    let behind = clock_behind(cluster, worst);
    let apart = Some(behind.unsigned_abs()).filter(|apart| *apart >= CLOCK_DIFFERENCE_MILLISECONDS_MIN)?;
    let summary = format!(
        "The clock of {} is {} {} those of other members.",
        worst.name,
        time(Duration::from_millis(apart)),
        if behind > 0 { "behind" } else { "ahead of" }
    );
    Some(Finding::new(
        warning_if(apart >= CLOCK_WARNING_MILLISECONDS),
        Cause::ClockDifference,
        worst.subject(),
        summary,
    ))
}
