//! Who reaches whom and who follows whom: no leader, members that do not answer or are cut off, connections that fail.
//!
//! A member that does not answer may be running, and its data may be the newest. Nothing that members can observe proves
//! the contrary, so no advice here removes a member that has run, or replaces the cluster.

use std::time::Duration;

use kvorum_api::kvorumpb::{Contact, LateFollower, MemberActivity, MemberReport, Severity, SilentEndpoint, Stall};
use kvorum_base::ids::to_hex;
use kvorum_base::units::{count, time};

use super::Suspicion;
use super::addresses;
use super::causes::slow_syncs;
use super::cluster::{Cluster, is_down, is_foreign, listed, plain};
use super::states::state;

/// Members find each other again within this time after a start, or after a connection has ended.
const FAILING_MILLISECONDS_MIN: u64 = 2_000;
const STARTING_SECONDS: u64 = 3;

/// An election, once begun, or a handover takes less.
const ELECTION_MILLISECONDS: u64 = 1_000;

/// A restart ends each connection once.
const DISCONNECTIONS_MIN: u32 = 3;

/// A follower gets an entry within milliseconds; a database may take minutes.
const LATE_MILLISECONDS_MIN: u64 = 3_000;
/// A report may be too large to arrive. But one that has stopped also counts as connected, for up to 7 s.
const SILENT_LATE_MILLISECONDS_MIN: u64 = 9_000;
const DATABASE_MILLISECONDS_MAX: u64 = 120_000;

/// A member that has just started may need longer for more entries than this.
const NEW_MEMBER_ENTRIES_MIN: u64 = 5_000;

/// A member with a leader has caught up and serves clients within this time after its start.
const READY_SECONDS: u64 = 15;

/// What follows from members that cannot work together.
const CONSEQUENCES: &[&str] = &[
    "leader-changes",
    "failing-requests",
    "slow-network",
    "unreachable-endpoint",
    "flapping-member",
    "lagging-member",
    "promotable-learner",
    "member-not-serving",
];

pub fn suspicions(cluster: &Cluster) -> Vec<Suspicion> {
    let mut found = Vec::new();
    let mut broken = broken_links(cluster);
    let (mut moved, mut hints) = (Vec::new(), Vec::new());
    for (member, report) in cluster.reporting() {
        let id = member.member_id;
        let callers = cluster.contacts().filter(|(_, contact)| contact.member_id == id).count();
        if callers > 0 && broken.iter().filter(|link| link.contact.member_id == id).count() == callers {
            match addresses::moved(cluster, id, report) {
                Some(suspicion) => moved.push(suspicion),
                None if broken
                    .iter()
                    .any(|link| link.contact.member_id == id && link.contact.failure.contains("lookup")) => {}
                None => hints.extend(addresses::listens_elsewhere(cluster, id, report)),
            }
        }
    }
    match cluster.leader() {
        None => found.push(no_leader(cluster, &broken)),
        Some(leader) => {
            let down = cluster.members.iter().filter(|member| is_down(member));
            found.extend(down.map(|member| unreachable_member(cluster, member)));
            broken.retain(|link| moved.iter().all(|moved| moved.member_id != link.contact.member_id));
            let cut_off: Vec<Suspicion> =
                cluster.reporting().filter_map(|member| without_leader(cluster, member, leader, &broken)).collect();
            broken.retain(|link| cut_off.iter().all(|cut_off| !link.touches(cut_off.member_id)));
            found.extend(cut_off);
            found.extend(broken_link(cluster, &broken));
            found.extend(flapping_member(cluster));
            found.extend(late_followers(cluster, leader));
        }
    }
    let is_about_links =
        |one: &&mut Suspicion| ["no-leader", "member-without-leader", "broken-link"].contains(&one.cause);
    if let Some(first) = found.iter_mut().find(is_about_links).filter(|_| !hints.is_empty()) {
        first.advice = format!("{} {}", hints.join(" "), first.advice);
    }
    found.splice(..0, moved);
    found.extend(
        cluster.members.iter().filter(|member| is_down(member)).filter_map(|down| failed_member(cluster, down)),
    );
    found.extend(cluster.reporting().filter_map(|member| not_serving(cluster, member)));
    found.extend(unreachable_endpoints(cluster));
    found
}

/// Whether connections fail for another reason than that one of their ends has just started.
pub fn is_broken(cluster: &Cluster, contact: &Contact) -> bool {
    let is_starting = |other: &MemberActivity| other.unavailable.is_empty() && other.uptime_seconds < STARTING_SECONDS;
    // A timeout has lasted before it occurs.
    let has_lasted = contact.failing_milliseconds >= FAILING_MILLISECONDS_MIN || contact.failure.contains("timeout");
    let other = cluster.member(contact.member_id);
    !contact.failure.is_empty() && other.is_some_and(|other| is_down(other) || (has_lasted && !is_starting(other)))
}

/// One direction between two members that both answer.
struct BrokenLink<'a> {
    from: u64,
    contact: &'a Contact,
}

impl BrokenLink<'_> {
    fn touches(&self, id: u64) -> bool {
        self.from == id || self.contact.member_id == id
    }
}

fn broken_links<'a>(cluster: &Cluster<'a>) -> Vec<BrokenLink<'a>> {
    let mut links: Vec<BrokenLink> = cluster.contacts().map(|(from, contact)| BrokenLink { from, contact }).collect();
    let answers = |id| cluster.member(id).is_some_and(|member| !is_down(member));
    links.retain(|link| answers(link.contact.member_id) && is_broken(cluster, link.contact));
    links.sort_by_key(|link| (cluster.name(link.from), cluster.name(link.contact.member_id)));
    links
}

/// `m1 cannot reach m3 (reason); m3 cannot reach m1 and m2 (reason)`, and what to do about it.
fn describe(cluster: &Cluster, links: &[&BrokenLink]) -> (String, String) {
    let is_alike =
        |one: &&BrokenLink, other: &&BrokenLink| one.from == other.from && one.contact.failure == other.contact.failure;
    let clause = |alike: &[&BrokenLink]| {
        let others = cluster.names(alike.iter().map(|link| link.contact.member_id));
        format!("{} cannot reach {others} ({})", cluster.name(alike[0].from), alike[0].contact.failure)
    };
    let clauses: Vec<String> = links.chunk_by(is_alike).map(clause).collect();
    let remedies = remedies(links.iter().map(|link| &*link.contact.failure));
    (clauses.join("; "), remedies.replace(START_IT, "").replace(IS_IT_UP, ""))
}

/// What to do about connections to a peer port that fail with these errors.
fn remedies<'a>(errors: impl Iterator<Item = &'a str>) -> String {
    let mut remedies: Vec<&str> = errors.map(remedy).collect();
    remedies.sort_unstable();
    remedies.dedup();
    remedies.join(" ")
}

/// The parts of remedies that do not apply to a member which answers.
const START_IT: &str = "Start the member if it does not run; its log says why it stopped. ";
const IS_IT_UP: &str = "that the machines are up and the processes not paused, and ";

fn remedy(error: &str) -> &'static str {
    let error = error.to_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| error.contains(word));
    if has(&["certificate", "fatal alert", "tls", "plain http", "invalid http version", "corrupt message"]) {
        "TLS between the members fails: check --peer-cert-file, --peer-trusted-ca-file, --peer-crl-file, allowed names, \
         https in the peer URLs, and the clocks. The member that refuses a certificate logs the reason as \"rejected connection\"."
    } else if has(&["cluster id mismatch"]) {
        "A member of another cluster answers at that peer URL: check which data directory it was started with. Both keep \
         their data. If one of them was just added with `member add`, it has founded a cluster of its own: stop only that new \
         member, move its data directory aside, and start it with --initial-cluster-state=existing."
    } else if has(&["another member answers", "precondition failed"]) {
        "Compare the peer URLs in `kvorumctl member list` with the address and data directory of each member."
    } else if has(&["lookup"]) {
        "The name in the peer URL cannot be resolved: check the name service, and `kvorumctl member list`."
    } else if has(&["refused"]) {
        "Start the member if it does not run; its log says why it stopped. If a running member refuses connections, compare \
         --listen-peer-urls with its peer URL in `kvorumctl member list`, and look for a firewall that rejects them."
    } else {
        "Check that the machines are up and the processes not paused, and the network and firewalls between the peer ports, \
         in both directions."
    }
}

fn no_leader(cluster: &Cluster, broken: &[BrokenLink]) -> Suspicion {
    let (summary, advice) = if cluster.has_majority() { no_election(cluster, broken) } else { no_majority(cluster) };
    let is_brief = |(_, report): (_, &MemberReport)| report.leaderless_milliseconds < ELECTION_MILLISECONDS;
    let is_election = broken.is_empty()
        && !cluster.members.iter().any(is_down)
        && cluster.reporting().any(|(_, report)| !report.is_partial)
        && cluster.reporting().all(is_brief);
    if is_election {
        return state(Severity::Notice, "no-leader", "An election is under way.".to_owned(), "Ask again in a second.");
    }
    Suspicion { explains: CONSEQUENCES, ..state(Severity::Critical, "no-leader", summary, advice) }
}

/// `m2: reason; m3: reason`
fn reasons(cluster: &Cluster, down: &[&MemberActivity]) -> String {
    let reason = |member: &&MemberActivity| match cluster.has_never_started(member.member_id) {
        true => {
            format!("{}: it was added, but has not started yet: {}", cluster.name(member.member_id), member.unavailable)
        }
        false => format!("{}: {}", cluster.name(member.member_id), member.unavailable),
    };
    down.iter().map(reason).collect::<Vec<_>>().join("; ")
}

fn no_majority(cluster: &Cluster) -> (String, String) {
    let (voters, needed) = (cluster.voters().count(), cluster.majority());
    let down: Vec<&MemberActivity> = cluster.voters().filter(|member| is_down(member)).collect();
    let counts = format!(
        "{} of {voters} voting members answer, and {needed} are needed ({})",
        voters - down.len(),
        reasons(cluster, &down)
    );
    let remedies = if down.iter().all(|member| cluster.has_never_started(member.member_id) && !is_foreign(member)) {
        "A member was added and has not started yet. Start it at exactly that peer URL, with \
         --initial-cluster-state=existing; the list of members can be corrected only after that."
            .to_owned()
    } else {
        remedies(down.iter().map(|member| &*member.unavailable))
    };
    if !cluster.may_have_unseen_majority() {
        let advice = format!("{remedies} The cluster continues by itself as soon as a majority is connected.");
        return (format!("There is no leader, so nothing can be written: {counts}."), advice);
    }
    let answering = cluster.names(cluster.answering().map(|member| member.member_id));
    let others = cluster.names(down.iter().map(|member| member.member_id));
    let summary = format!(
        "There is no leader for {answering}: {counts}. {answering} cannot know what {others} do: they may be down, or may \
         have a leader and take writes."
    );
    (summary, format!("Ask {others} before you change anything: give `kvorumctl why` their endpoints. {remedies}"))
}

fn no_election(cluster: &Cluster, broken: &[BrokenLink]) -> (String, String) {
    let voters = cluster.voters().count();
    let down: Vec<&MemberActivity> = cluster.voters().filter(|member| is_down(member)).collect();
    let silent = cluster.voters().filter(|member| member.has_no_diagnostics).map(|member| member.member_id);
    let mut summary = match cluster.names(silent) {
        silent if silent.is_empty() => "There is no leader".to_owned(),
        silent => format!("There is no leader (whether {silent} have one cannot be asked)"),
    };
    summary += &format!(", although {} of {voters} voting members answer", voters - down.len());
    let mut advice =
        "Wait a few seconds for an election. If there is still no leader, check the peer URLs, the firewall and \
                      the certificates between the members, and their disks."
            .to_owned();
    if !down.is_empty() {
        summary += &format!(" (not {})", reasons(cluster, &down));
        advice += &format!(" {}", remedies(down.iter().map(|member| &*member.unavailable)));
    }
    if !broken.is_empty() {
        let (links, remedies) = describe(cluster, &broken.iter().collect::<Vec<_>>());
        (summary, advice) = (format!("{summary}: {links}"), remedies);
    }
    (summary + ".", advice)
}

/// What the loss of further members would mean.
fn reserve(cluster: &Cluster) -> String {
    let working = |member: &&MemberActivity| member.has_no_diagnostics || member.leader != 0;
    match cluster.voters().filter(working).count().checked_sub(cluster.majority()) {
        None => "it may still be connected to the leader".to_owned(),
        Some(0) => "if one more voting member fails, nothing can be written any more".to_owned(),
        Some(spare) => format!("the cluster survives the loss of {spare} more"),
    }
}

fn unreachable_member(cluster: &Cluster, member: &MemberActivity) -> Suspicion {
    let (id, name, reason) = (member.member_id, cluster.name(member.member_id), &member.unavailable);
    let effect =
        if member.is_learner { "it is a learner, so writes do not need it".to_owned() } else { reserve(cluster) };
    let suspicion = if cluster.has_never_started(id) && is_foreign(member) {
        let summary = format!(
            "The member {name} was added, but what runs at its peer URL belongs to another cluster ({reason}); {effect}."
        );
        let advice = "It was started without --initial-cluster-state=existing, or on an old data directory, and that directory \
                      keeps it in the other cluster. Unless the peer URL is wrong: stop it, move its data directory aside, and \
                      start it with the settings that `member add` printed. What clients wrote to it is only in that directory.";
        state(Severity::Warning, "unreachable-member", summary, advice)
    } else if cluster.has_never_started(id) {
        let summary = format!("The member {name} was added, but has not started yet ({reason}); {effect}.");
        let advice = format!(
            "Start it with --initial-cluster-state=existing and the other settings that `member add` printed. It has never \
             served, so if it was added by mistake, `kvorumctl member remove {}` loses nothing.",
            to_hex(id)
        );
        state(
            if member.is_learner { Severity::Notice } else { Severity::Warning },
            "unreachable-member",
            summary,
            advice,
        )
    } else {
        let runs = cluster.silent_endpoint(id).is_some_and(|silent| silent.is_connected);
        let evidence = if runs { " It runs: its client port accepts connections." } else { "" };
        let mut summary = format!("{name} does not answer ({reason}); {effect}.{evidence}");
        let contacts = || cluster.contacts().map(|(_, contact)| contact).filter(|contact| contact.member_id == id);
        if let Some(ends @ DISCONNECTIONS_MIN..) = contacts().map(|contact| contact.disconnections).max() {
            summary += &format!(" It comes and goes: its connections ended {ends} times in the last five minutes.");
        }
        let has_failed = !runs && reason.contains("refused") && cluster.last_error(id).is_some();
        let advice = if has_failed {
            "The finding failed-member has the error with which it stopped. Fix that, then start it again."
        } else {
            remedy(reason)
        };
        state(Severity::Warning, "unreachable-member", summary, advice)
    };
    Suspicion { member_id: id, explains: if member.is_learner { &[] } else { CONSEQUENCES }, ..suspicion }
}

/// The error is the member's own, and may name a remedy whose precondition only that member can establish.
fn failed_member(cluster: &Cluster, member: &MemberActivity) -> Option<Suspicion> {
    let (error, name) = (cluster.last_error(member.member_id)?, cluster.name(member.member_id));
    let age = time(Duration::from_millis(error.age_milliseconds.max(1000)));
    let summary = format!("{name} ended {age} ago with this error: {}.", error.error.trim_end_matches('.'));
    let advice =
        format!("Remove that cause before you start {name} again; `kvorum --check` with its flags tests its machine.");
    Some(Suspicion {
        member_id: member.member_id,
        cost: 1,
        ..state(Severity::Warning, "failed-member", summary, advice)
    })
}

fn not_serving(cluster: &Cluster, (member, report): (&MemberActivity, &MemberReport)) -> Option<Suspicion> {
    let summary = format!(
        "{} runs, but serves no clients: it has not caught up since its start.",
        cluster.name(member.member_id)
    );
    let advice =
        "Use the other members meanwhile. The line \"failed to publish local member\" in its log has the reason.";
    (report.is_not_serving && member.uptime_seconds >= READY_SECONDS).then(|| Suspicion {
        member_id: member.member_id,
        ..state(Severity::Warning, "member-not-serving", summary, advice)
    })
}

/// Members that hear their leader, but do not get or store its entries.
fn late_followers(cluster: &Cluster, leader: u64) -> Vec<Suspicion> {
    let suspicion = |late: &LateFollower| {
        let (member, report) =
            cluster.members.iter().zip(cluster.reports).find(|(own, _)| own.member_id == late.member_id)?;
        // Other rules name a disk that is stalled or slow, and a member without a leader.
        let is_explained = member.unavailable.is_empty()
            && (member.leader != leader
                || report.stall() == Stall::LogStalled
                || slow_syncs((member, report)).is_some());
        let milliseconds_min = if is_down(member) { SILENT_LATE_MILLISECONDS_MIN } else { LATE_MILLISECONDS_MIN };
        if late.milliseconds < milliseconds_min || is_explained {
            return None;
        }
        let (name, lasted) = (cluster.name(late.member_id), time(Duration::from_millis(late.milliseconds)));
        let is_new = member.unavailable.is_empty() && member.uptime_seconds < READY_SECONDS;
        let (summary, is_normal) = match late.needs_database {
            true => (
                format!("{name} has been behind for {lasted}, and is being sent the leader's whole database."),
                late.milliseconds < DATABASE_MILLISECONDS_MAX,
            ),
            false => (
                format!(
                    "{name} is connected to the leader {}, but does not catch up: it lacks {} entries, the oldest for at least \
                     {lasted}. Its clients wait, or read old data.",
                    cluster.name(leader),
                    count(late.entries)
                ),
                is_new && late.entries > NEW_MEMBER_ENTRIES_MIN,
            ),
        };
        let advice = format!(
            "If this lasts, the network to {name} may drop large packets (MTU: `ping -M do -s 1472` from the leader), lose \
             packets, or lack bandwidth. Otherwise check its disk and its log."
        );
        let severity = if is_normal { Severity::Notice } else { Severity::Warning };
        let explains: &[&str] = if is_normal {
            &["promotable-learner"]
        } else {
            &["lagging-member", "promotable-learner", "member-not-serving"]
        };
        Some(Suspicion { member_id: late.member_id, explains, ..state(severity, "late-follower", summary, advice) })
    };
    let leading = cluster.reporting().filter(|(member, _)| member.member_id == leader);
    leading.flat_map(|(_, report)| &report.late_followers).filter_map(suspicion).collect()
}

fn without_leader(
    cluster: &Cluster,
    (member, report): (&MemberActivity, &MemberReport),
    leader: u64,
    broken: &[BrokenLink],
) -> Option<Suspicion> {
    let links: Vec<&BrokenLink> = broken.iter().filter(|link| link.touches(member.member_id)).collect();
    let has_lasted = member.leader == 0
        && member.uptime_seconds >= STARTING_SECONDS
        && (report.is_partial || report.leaderless_milliseconds >= ELECTION_MILLISECONDS);
    let directions = links.iter().filter(|link| member.member_id != leader && link.touches(leader)).count();
    // A learner never campaigns, so it keeps the name of a leader that it no longer hears.
    let is_deaf = member.is_learner && directions == 2;
    if !is_deaf && (member.leader == leader || (!has_lasted && directions == 0)) {
        return None;
    }
    let state_of_member = match (member.leader, report.leaderless_milliseconds) {
        (0, 0) => "has no leader".to_owned(),
        (0, since) => format!("has had no leader for {}", time(Duration::from_millis(since))),
        _ if is_deaf => "is a learner that is cut off from the leader".to_owned(),
        (former, _) => format!("still takes {} for the leader", cluster.name(former)),
    };
    let name = cluster.name(member.member_id);
    let (links, remedies) = match describe(cluster, &links) {
        (links, _) if links.is_empty() => (links, remedy("").to_owned()),
        (links, remedies) => (format!(" {links}."), remedies),
    };
    let summary = format!(
        "{name} {state_of_member}, so its clients cannot write, and what they read may be old. {} leads the others; {}.{links}",
        cluster.name(leader),
        reserve(cluster)
    );
    let advice =
        format!("{remedies} {name} catches up by itself once it is connected; until then, use the other members.");
    let suspicion = state(Severity::Warning, "member-without-leader", summary, advice);
    Some(Suspicion { member_id: member.member_id, explains: CONSEQUENCES, ..suspicion })
}

/// The only member that is at one end of all these pairs; 0 if there is none, or two.
fn common_member(pairs: &[(u64, u64)]) -> u64 {
    let is_in_all = |id: &u64| pairs.iter().all(|(one, other)| one == id || other == id);
    let common: Vec<u64> = pairs.iter().take(1).flat_map(|(one, other)| [*one, *other]).filter(is_in_all).collect();
    if let [only] = common[..] { only } else { 0 }
}

fn broken_link(cluster: &Cluster, broken: &[BrokenLink]) -> Option<Suspicion> {
    broken.first()?;
    let (links, mut advice) = describe(cluster, &broken.iter().collect::<Vec<_>>());
    let target = broken[0].contact.member_id;
    let urls: Vec<String> = cluster.peer_urls(target).iter().map(|url| plain(url)).collect();
    if !urls.is_empty() && broken.iter().all(|link| link.contact.member_id == target) {
        advice = format!("Only connections to {} fail, at {}. {advice}", cluster.name(target), listed(&urls));
    }
    let summary = format!("{links}. There is a leader, but requests or the next election may need these connections.");
    let pairs: Vec<(u64, u64)> = broken.iter().map(|link| (link.from, link.contact.member_id)).collect();
    let explains = &["leader-changes", "failing-requests", "slow-network", "lagging-member", "flapping-member"];
    let suspicion = state(Severity::Warning, "broken-link", summary, advice);
    Some(Suspicion { member_id: common_member(&pairs), explains, ..suspicion })
}

fn flapping_member(cluster: &Cluster) -> Option<Suspicion> {
    let flapping = || cluster.contacts().filter(|(_, contact)| contact.disconnections >= DISCONNECTIONS_MIN);
    let most = flapping().map(|(_, contact)| contact.disconnections).max()?;
    let pairs: Vec<(u64, u64)> = flapping().map(|(from, contact)| (from, contact.member_id)).collect();
    let member_id = common_member(&pairs);
    let which = match member_id {
        0 => format!("between {}", cluster.names(pairs.iter().flat_map(|(one, other)| [*one, *other]))),
        id => format!("with {}", cluster.name(id)),
    };
    let summary =
        format!("The connections {which} come and go: they ended up to {most} times in the last five minutes.");
    let advice = "Look in the logs for restarts, and for the reasons in \"lost TCP streaming connection\": a process that is \
                  killed or paused, packet loss, or a proxy or firewall that ends long connections.";
    let suspicion = state(Severity::Warning, "flapping-member", summary, advice);
    Some(Suspicion { member_id, explains: &["leader-changes"], ..suspicion })
}

/// Reported only if nothing else explains it: the members reach each other, but a client does not reach one of them.
fn unreachable_endpoints(cluster: &Cluster) -> Option<Suspicion> {
    let failed = || cluster.silent_endpoints.iter().filter(|silent| !silent.is_advertised && !silent.is_connected);
    let described = |silent: &SilentEndpoint| {
        let owner = cluster.answering().find(|member| cluster.silent_endpoint(member.member_id) == Some(silent));
        let owner =
            owner.map_or(String::new(), |member| format!(", the client URL of {}", cluster.name(member.member_id)));
        format!("{} ({}){owner}", plain(&silent.endpoint), silent.reason)
    };
    let endpoints: Vec<String> = failed().map(described).collect();
    let summary = format!("There is no connection to {}.", listed(&endpoints));
    let advice = "Compare the endpoints with the client URLs in `kvorumctl member list`: a member that was removed stops. Otherwise \
                  check --listen-client-urls, the firewall and the certificate of that member's client port.";
    // It may only have been slower than the others.
    let is_certain = failed().any(|silent| !silent.reason.starts_with("no answer"));
    let severity = if is_certain { Severity::Warning } else { Severity::Notice };
    (!endpoints.is_empty()).then(|| state(severity, "unreachable-endpoint", summary, advice))
}
