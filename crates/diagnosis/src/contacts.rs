//! Who reaches whom and who follows whom: no leader, members that do not answer or are cut off, connections that fail.
//!
//! A member that does not answer may be running, and its data may be the newest. Nothing that members can observe
//! proves the contrary, so no advice here removes a member that has run. [`super::recovery`] says how to replace the
//! cluster.

use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_api::kvorumpb::{Contact, FailureKind, LastError, SilentEndpoint, incident};
use kvorum_base::ids::to_hex;
use kvorum_base::units::time;
use kvorum_telemetry::findings::words::{excerpt, lasted, listed, plain, sentences, steps};
use kvorum_telemetry::findings::{Cause, Finding, Subject, warning_if};
use kvorum_telemetry::limits::DISCONNECTIONS_AGE_MAX;

use super::cluster::{Cluster, Member, names};
use super::connections::{Target, rank, remedy};
use super::{addresses, recovery};

/// Members find each other again within this time after a start, or after a connection has ended.
const FAILING_MILLISECONDS_MIN: u64 = 2_000;
const STARTING_SECONDS: u64 = 3;

/// An election, once begun, or a handover takes less.
const ELECTION_MILLISECONDS: u64 = 1_000;

/// A restart ends each connection once.
const DISCONNECTIONS_MIN: u32 = 3;

/// A finding quotes the errors of at most this many connections, and so many words of them in total, whatever the size
/// of the cluster. Other quotations get a share or a multiple of these words.
const QUOTED_ERRORS_MAX: usize = 3;
const QUOTED_WORDS_MAX: usize = 60;

/// One direction between two members that both run.
#[derive(Clone, Copy)]
struct BrokenLink<'a> {
    from: &'a Member,
    to: &'a Member,
    kind: FailureKind,
    error: &'a str,
    /// No other member reaches `to` either.
    is_unanimous: bool,
}

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let broken = broken_links(cluster);
    let is_unreached = |member: &&Member| broken.iter().any(|link| link.to.id == member.id && link.is_unanimous);
    let mut found: Vec<Finding> =
        cluster.answering().filter(is_unreached).filter_map(|member| addresses::moved(cluster, member)).collect();
    match cluster.leader() {
        Some(leader) => found.extend(with_leader(cluster, leader, broken)),
        None => found.push(no_leader(cluster, &broken)),
    }
    found.extend(cluster.members.iter().filter_map(|member| failed_member(cluster, member)));
    found
}

/// Each broken link is named by one finding.
fn with_leader(cluster: &Cluster, leader: MemberId, mut broken: Vec<BrokenLink>) -> Vec<Finding> {
    broken.retain(|link| !(link.is_unanimous && addresses::has_moved(link.to)));
    let cut_off: Vec<&Member> = cluster.answering().filter(|member| is_cut_off(member, leader, &broken)).collect();
    let mut found: Vec<Finding> = cluster.members.iter().filter_map(|member| unreachable(cluster, member)).collect();
    found.extend(cut_off.iter().map(|member| without_leader(cluster, member, leader, &broken)));
    broken.retain(|link| cut_off.iter().all(|member| !link.touches(member.id)));
    found.extend(broken_link(&broken));
    found.extend(flapping_member(cluster));
    found
}

/// Why connections fail, unless the reason is that one of their ends has just started.
pub fn lasting_failure(from: &Member, to: &Member, contact: &Contact) -> Option<FailureKind> {
    let kind = from.failure_of(contact)?;
    let is_starting = to.answers() && to.activity.uptime_seconds < STARTING_SECONDS;
    // A timeout has lasted before it occurs.
    let has_lasted = contact.failing_milliseconds >= FAILING_MILLISECONDS_MIN || kind == FailureKind::TimedOut;
    (to.is_down() || (has_lasted && !is_starting)).then_some(kind)
}

impl BrokenLink<'_> {
    fn touches(&self, id: MemberId) -> bool {
        self.from.id == id || self.to.id == id
    }
}

fn broken_links(cluster: &Cluster) -> Vec<BrokenLink<'_>> {
    let mut links = Vec::new();
    for (from, to, contact) in cluster.contacts().filter(|(_, to, _)| !to.is_down()) {
        let kind = lasting_failure(from, to, contact);
        links.extend(kind.map(|kind| BrokenLink { from, to, kind, error: &contact.failure, is_unanimous: false }));
    }
    for member in &cluster.members {
        let callers = cluster.contacts().filter(|(_, to, _)| to.id == member.id).count();
        let is_unanimous = links.iter().filter(|link| link.to.id == member.id).count() == callers;
        links.iter_mut().filter(|link| link.to.id == member.id).for_each(|link| link.is_unanimous = is_unanimous);
    }
    links.sort_by(|one, other| (&one.from.name, &one.to.name).cmp(&(&other.from.name, &other.to.name)));
    links
}

/// `m1 cannot reach m3 (reason); m3 cannot reach m1 and m2 (reason)`
fn describe(links: &[BrokenLink]) -> String {
    let clause = |alike: &[BrokenLink]| {
        let error = excerpt(alike[0].error, QUOTED_WORDS_MAX / QUOTED_ERRORS_MAX);
        format!("{} cannot reach {} ({error})", alike[0].from.name, names(alike.iter().map(|link| link.to)))
    };
    let mut groups = links.chunk_by(|one, other| one.from.id == other.from.id && one.kind == other.kind);
    let mut clauses: Vec<String> = groups.by_ref().take(QUOTED_ERRORS_MAX).map(clause).collect();

    let further = names(groups.map(|alike| alike[0].from));
    clauses.extend((!further.is_empty()).then(|| format!("further connections of {further} fail too")));
    clauses.join("; ")
}

fn link_remedy(links: &[BrokenLink]) -> String {
    let Some(link) = links.iter().min_by_key(|link| rank(link.kind)) else { return String::new() };
    let may_be_misled = link.kind != FailureKind::Tls;
    let resolution = if may_be_misled { addresses::resolution(link.from, link.to) } else { String::new() };
    sentences(&[&resolution, remedy(link.kind, Target::Running)])
}

/// Advice about a member that nobody reaches, and that listens at another address than the member list has.
fn listener_hint(links: &[BrokenLink]) -> String {
    let is_unresolved = |to: &Member| links.iter().any(|link| link.to.id == to.id && link.kind == FailureKind::Lookup);
    let mut unreached: Vec<&Member> = links.iter().filter(|link| link.is_unanimous).map(|link| link.to).collect();
    unreached.sort_by_key(|member| member.id);
    unreached.dedup_by_key(|member| member.id);
    unreached.retain(|member| !is_unresolved(member));
    unreached.into_iter().find_map(addresses::listens_elsewhere).unwrap_or_default()
}

fn no_leader(cluster: &Cluster, broken: &[BrokenLink]) -> Finding {
    let is_election = broken.is_empty()
        && !cluster.members.iter().any(Member::is_down)
        && cluster.answering().next().is_some()
        && cluster.answering().all(|member| member.report.leaderless_milliseconds < ELECTION_MILLISECONDS);
    if is_election {
        let summary = "An election is under way.".to_owned();
        return Finding::notice(Cause::NoLeader, Subject::Cluster, summary).with_advice("Ask again in a second.");
    }
    let down: Vec<&Member> = cluster.voters().filter(|member| member.is_down()).collect();
    let (summary, advice) =
        if cluster.has_majority() { no_election(cluster, &down, broken) } else { no_majority(cluster, &down) };
    Finding::critical(Cause::NoLeader, Subject::Cluster, summary).with_advice(advice)
}

/// `m2: reason, likewise m3; m4: reason`
fn reasons(down: &[&Member]) -> String {
    let state = |member: &&Member| (member.failure, member.has_never_started());
    let mut down = down.to_vec();
    down.sort_by_key(state);
    let groups: Vec<&[&Member]> = down.chunk_by(|one, other| state(one) == state(other)).collect();

    let reason = |alike: &&[&Member]| {
        let added = if alike[0].has_never_started() { "it was added, but has not started yet: " } else { "" };
        let error = excerpt(&alike[0].activity.unavailable, (QUOTED_WORDS_MAX / 2).div_ceil(groups.len()));
        let others = names(alike[1..].iter().copied());
        let others = if others.is_empty() { others } else { format!(", likewise {others}") };
        format!("{}: {added}{error}{others}", alike[0].name)
    };
    groups.iter().map(reason).collect::<Vec<_>>().join("; ")
}

/// The one remedy with which to begin. It names its members if the other missing members need another.
fn member_remedy(cluster: &Cluster, down: &[&Member]) -> String {
    let kind_of =
        |member: &Member| if cluster.has_lost_data(member) { Some(FailureKind::NoData) } else { member.failure };
    let Some(kind) = down.iter().filter_map(|member| kind_of(member)).min_by_key(|kind| rank(*kind)) else {
        return String::new();
    };

    let first: Vec<&Member> = down.iter().copied().filter(|member| kind_of(member) == Some(kind)).collect();
    let whom = if first.len() < down.len() { format!("Begin with {}.", names(first)) } else { String::new() };
    sentences(&[&whom, remedy(kind, Target::Missing)])
}

/// The summary and the advice.
fn no_majority(cluster: &Cluster, down: &[&Member]) -> (String, String) {
    let voters = cluster.voters().count();
    let counts = format!(
        "{} of {voters} voting members answer, and {} are needed ({})",
        voters - down.len(),
        cluster.majority(),
        reasons(down)
    );
    let is_awaited = |member: &&Member| member.has_never_started() && member.failure != Some(FailureKind::OtherCluster);
    let remedy = if cluster.has_lost_majority() {
        recovery::SEE_STEPS.to_owned()
    } else if down.iter().all(is_awaited) {
        "A member was added and has not started yet. Start it at exactly that peer URL, with \
         --initial-cluster-state=existing; the list of members can be corrected only after that."
            .to_owned()
    } else {
        format!("{} The cluster continues as soon as a majority is connected.", member_remedy(cluster, down))
    };
    if !cluster.may_have_unseen_majority() {
        return (format!("There is no leader, so nothing can be written: {counts}."), remedy);
    }

    let answering = names(cluster.answering());
    let others = names(down.iter().copied());
    let summary = format!(
        "There is no leader for {answering}: {counts}. {answering} cannot know what {others} do: they may be down, or \
         may have a leader and take writes."
    );

    // Endpoints that the caller has tried are not asked for again.
    let given = |member: &Member| cluster.silent_endpoint(member).filter(|silent| !silent.is_advertised);
    let tried = down.iter().find_map(|member| {
        let SilentEndpoint { endpoint, reason, .. } = given(member)?;
        let reason = excerpt(reason.trim_end_matches(['.', '?']), QUOTED_WORDS_MAX / QUOTED_ERRORS_MAX);
        Some(format!("`why` could not ask {} at {} either: {reason}.", member.name, plain(endpoint)))
    });
    let question = match names(down.iter().copied().filter(|member| given(member).is_none())) {
        none if none.is_empty() => none,
        untried => format!("Ask {untried} before you change anything: give `kvorumctl why` their endpoints."),
    };
    (sentences(&[&summary, &tried.unwrap_or_default()]), steps(&[&question, &remedy]))
}

/// The summary and the advice.
fn no_election(cluster: &Cluster, down: &[&Member], broken: &[BrokenLink]) -> (String, String) {
    const WAIT: &str = "Wait a few seconds for an election. If there is still no leader, check the peer URLs, the \
        firewall and the certificates between the members, and their disks.";
    let voters = cluster.voters().count();
    let of_etcd = names(cluster.voters().filter(|member| member.activity.has_no_diagnostics));
    let doubt = if of_etcd.is_empty() { of_etcd } else { format!(" (whether {of_etcd} have one cannot be asked)") };
    let missing = if down.is_empty() { String::new() } else { format!(" (not {})", names(down.iter().copied())) };
    let state = format!(
        "There is no leader{doubt}, although {} of {voters} voting members answer{missing}",
        voters - down.len()
    );
    match broken {
        [] => (format!("{state}."), steps(&[WAIT, &member_remedy(cluster, down)])),
        _ => (format!("{state}: {}.", describe(broken)), sentences(&[&listener_hint(broken), &link_remedy(broken)])),
    }
}

/// What the loss of further members would mean.
fn tolerance(cluster: &Cluster) -> String {
    let is_working = |member: &&Member| member.activity.has_no_diagnostics || member.leader.is_some();
    match cluster.voters().filter(is_working).count().checked_sub(cluster.majority()) {
        None => "it may still be connected to the leader".to_owned(),
        Some(0) => "if one more voting member fails, nothing can be written any more".to_owned(),
        Some(spare) => format!("the cluster survives the loss of {spare} more"),
    }
}

fn unreachable(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let kind = member.failure?;
    let Member { name, activity, .. } = member;
    let reason = excerpt(&activity.unavailable, QUOTED_WORDS_MAX);
    let effect =
        if activity.is_learner { "it is a learner, so writes do not need it".to_owned() } else { tolerance(cluster) };
    if member.has_never_started() {
        return Some(never_started(cluster, member, &effect));
    }
    let client_port = cluster.silent_endpoint(member);
    let runs = client_port.is_some_and(|silent| silent.is_connected);
    let progress = client_port.filter(|silent| silent.kind() == FailureKind::Starting);
    let progress = progress.map(|silent| format!(" It says: {}.", excerpt(&silent.reason, QUOTED_WORDS_MAX)));
    let evidence = match client_port.map(SilentEndpoint::kind) {
        _ if kind == FailureKind::Starting => "",
        _ if kind == FailureKind::NoData => progress.as_deref().unwrap_or_default(),
        _ if runs => " It runs: its client port accepts connections.",
        Some(FailureKind::Silent) if kind == FailureKind::TimedOut => {
            " Its client port accepts connections, so its machine is up: the process is probably paused, or hangs."
        }
        _ if cluster.has_ended(member) => " Its client port refuses connections too, so the process does not run.",
        _ => "",
    };
    let contacts = cluster.contacts().filter(|(_, to, _)| to.id == member.id);
    let flapping = match contacts.map(|(.., contact)| contact.disconnections).max() {
        Some(ends @ DISCONNECTIONS_MIN..) => {
            format!(" It comes and goes: its connections ended {ends} times in the last five minutes.")
        }
        _ => String::new(),
    };
    let advice = if !runs && kind == FailureKind::Refused && cluster.last_error(member).is_some() {
        "The finding failed-member has the error with which it stopped. Fix that, then start it again."
    } else {
        remedy(kind, Target::Missing)
    };
    let summary = format!("{name} does not answer ({reason}); {effect}.{evidence}{flapping}");
    let resolution = cluster.answering().map(|from| addresses::resolution(from, member)).find(|text| !text.is_empty());
    let summary = sentences(&[&summary, &resolution.unwrap_or_default()]);
    let finding = Finding::warning(Cause::UnreachableMember, member.subject(), summary);
    Some(finding.with_advice(advice).with_topic(effect + evidence))
}

fn never_started(cluster: &Cluster, member: &Member, effect: &str) -> Finding {
    let Member { name, activity, .. } = member;
    let reason = &activity.unavailable;
    if member.failure == Some(FailureKind::OtherCluster) {
        let summary = format!(
            "The member {name} was added, but what runs at its peer URL belongs to another cluster ({reason}); \
             {effect}."
        );
        return Finding::warning(Cause::UnreachableMember, member.subject(), summary).with_advice(
            "It was started without --initial-cluster-state=existing, or on an old data directory, and that directory \
             keeps it in the other cluster. Unless the peer URL is wrong: stop it, move its data directory aside, and \
             start it with the settings that `member add` printed. What clients wrote to it is only in that directory.",
        );
    }
    if cluster.is_repairing(member) {
        let summary = format!("The member {name} was added by a repair, and has not joined yet ({reason}); {effect}.");
        return Finding::notice(Cause::UnreachableMember, member.subject(), summary).with_advice(
            "It joins by itself while it runs with --auto-repair. If it does not run, start it with that flag and its \
             usual settings.",
        );
    }
    let summary = format!("The member {name} was added, but has not started yet ({reason}); {effect}.");
    let advice = format!(
        "Start it with --initial-cluster-state=existing and the other settings that `member add` printed. It has never \
         served, so if it was added by mistake, `kvorumctl member remove {}` loses nothing.",
        to_hex(member.id)
    );
    Finding::new(warning_if(!activity.is_learner), Cause::UnreachableMember, member.subject(), summary)
        .with_advice(advice)
}

fn failed_member(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let LastError { error, age_milliseconds, has_lost_data, has_other_history, .. } = cluster.last_error(member)?;
    if *has_other_history {
        let summary = format!(
            "{} ended {} ago, because it has data of another history than the cluster's. The cluster may lack \
             acknowledged writes that only this member has.",
            member.name,
            lasted(*age_milliseconds)
        );
        return Some(Finding::critical(Cause::FailedMember, member.subject(), summary).with_cost(1).with_advice(
            "Copy its data directory before you change anything. Then choose between its data and the cluster's: the \
             last line of its log has the steps for both.",
        ));
    }

    // An error about lost data has advice of its own, which ignores the cluster's present state.
    let reason = if *has_lost_data {
        "because its data are missing or damaged".to_owned()
    } else {
        format!("with this error: {}", excerpt(error, 2 * QUOTED_WORDS_MAX))
    };
    let summary = format!("{} ended {} ago {reason}.", member.name, lasted(*age_milliseconds));

    // The cost puts it before the finding that the member does not answer.
    let finding = Finding::warning(Cause::FailedMember, member.subject(), summary).with_cost(1);
    Some(match has_lost_data {
        true => finding.with_advice(remedy_for_lost_data(cluster, member)),
        false => finding.with_topic(reason),
    })
}

fn remedy_for_lost_data(cluster: &Cluster, member: &Member) -> String {
    let usual = remedy(FailureKind::NoData, Target::Missing);
    if cluster.has_lost_majority() {
        recovery::SEE_STEPS.to_owned()
    } else if cluster.leader().is_none() {
        usual.to_owned()
    } else {
        format!(
            "{usual} Without that flag, run `kvorumctl member replace {}`, and start the member on an empty data \
             directory with the settings that the command prints.",
            to_hex(member.id)
        )
    }
}

/// In how many directions a member and the leader do not reach each other.
fn broken_directions(member: &Member, leader: MemberId, broken: &[BrokenLink]) -> usize {
    broken.iter().filter(|link| member.id != leader && link.touches(member.id) && link.touches(leader)).count()
}

/// A learner never campaigns, so it keeps the name of a leader that it no longer hears.
fn is_deaf_learner(member: &Member, leader: MemberId, broken: &[BrokenLink]) -> bool {
    member.activity.is_learner && broken_directions(member, leader, broken) == 2
}

fn is_cut_off(member: &Member, leader: MemberId, broken: &[BrokenLink]) -> bool {
    let Member { activity, report, .. } = member;
    let has_lasted = member.leader.is_none()
        && activity.uptime_seconds >= STARTING_SECONDS
        && report.leaderless_milliseconds >= ELECTION_MILLISECONDS;
    is_deaf_learner(member, leader, broken)
        || (member.leader != Some(leader) && (has_lasted || broken_directions(member, leader, broken) > 0))
}

fn without_leader(cluster: &Cluster, member: &Member, leader: MemberId, broken: &[BrokenLink]) -> Finding {
    let name = &member.name;
    let state = match (member.leader, member.report.leaderless_milliseconds) {
        (None, 0) => "has no leader".to_owned(),
        (None, since) => format!("has had no leader for {}", time(Duration::from_millis(since))),
        _ if is_deaf_learner(member, leader, broken) => "is a learner that is cut off from the leader".to_owned(),
        (Some(former), _) => format!("still takes {} for the leader", cluster.name(former)),
    };
    let links: Vec<BrokenLink> = broken.iter().copied().filter(|link| link.touches(member.id)).collect();
    let summary = format!(
        "{name} {state}, so its clients cannot write, and what they read may be old. {} leads the others; {}.{}",
        cluster.name(leader),
        tolerance(cluster),
        if links.is_empty() { String::new() } else { format!(" {}.", describe(&links)) }
    );
    let remedies =
        if links.is_empty() { remedy(FailureKind::Broken, Target::Missing).to_owned() } else { link_remedy(&links) };
    let outlook = "A member catches up by itself once it is connected; until then, use the other members.";
    Finding::warning(Cause::MemberWithoutLeader, member.subject(), summary).with_advice(sentences(&[
        &listener_hint(&links),
        &remedies,
        outlook,
    ]))
}

/// The only member that is at one end of all these connections; if there is none, or two, all their ends.
fn common_subject(pairs: &[[MemberId; 2]]) -> Subject {
    let is_in_all = |id: &MemberId| pairs.iter().all(|pair| pair.contains(id));
    let common: Vec<MemberId> = pairs.iter().take(1).flatten().copied().filter(is_in_all).collect();
    if let [only] = common[..] { Subject::Member(only) } else { Subject::Between(pairs.concat()) }
}

fn broken_link(broken: &[BrokenLink]) -> Option<Finding> {
    let target = broken.first()?.to;
    let pairs: Vec<[MemberId; 2]> = broken.iter().map(|link| [link.from.id, link.to.id]).collect();
    let urls: Vec<String> = target.peer_urls().iter().map(|url| plain(url)).collect();
    let scope = match !urls.is_empty() && broken.iter().all(|link| link.to.id == target.id) {
        true => format!("Only connections to {} fail, at {}.", target.name, listed(&urls)),
        false => String::new(),
    };
    let summary = format!(
        "{}. There is a leader, but requests or the next election may need these connections.",
        describe(broken)
    );
    let advice = sentences(&[&listener_hint(broken), &scope, &link_remedy(broken)]);
    Some(Finding::warning(Cause::BrokenLink, common_subject(&pairs), summary).with_advice(advice))
}

/// How many of the connections to a member have ended for another reason than its clean restarts.
fn unplanned_disconnections(to: &Member, contact: &Contact) -> u32 {
    let restarts = to.incidents_within(incident::Kind::Restart, DISCONNECTIONS_AGE_MAX);
    contact.disconnections.saturating_sub(restarts as u32)
}

fn disconnection_age_milliseconds(from: &Member, to: &Member) -> u64 {
    let mut ages = from.report.contacts.iter().zip(&from.report.disconnection_ages_milliseconds);
    ages.find(|(contact, _)| contact.member_id == to.id.0).map_or(0, |(_, age)| *age)
}

fn flapping_member(cluster: &Cluster) -> Option<Finding> {
    let flapping =
        || cluster.contacts().filter(|(_, to, contact)| unplanned_disconnections(to, contact) >= DISCONNECTIONS_MIN);
    let most = flapping().map(|(.., contact)| contact.disconnections).max()?;
    let subject = common_subject(&flapping().map(|(from, to, _)| [from.id, to.id]).collect::<Vec<_>>());
    let which = match subject {
        Subject::Member(id) => format!("with {}", cluster.name(id)),
        _ => format!("between {}", names(flapping().flat_map(|(from, to, _)| [from, to]))),
    };
    let summary =
        format!("The connections {which} come and go: they ended up to {most} times in the last five minutes.");
    let age = flapping().map(|(from, to, _)| disconnection_age_milliseconds(from, to)).min()?;
    Some(Finding::warning(Cause::FlappingMember, subject, summary).last_seen(Duration::from_millis(age)))
}
