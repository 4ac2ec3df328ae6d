//! The answers of all members, in the form in which rules ask for them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use kvorum_api::etcdserverpb::Member;
use kvorum_api::kvorumpb::{
    Condition, Contact, Interval, LastError, MemberActivity, MemberReport, SilentEndpoint, SlowRequest, Stage, Usage,
};
use kvorum_base::golang::quote;
use kvorum_base::ids::to_hex;

#[derive(Clone, Copy, Default)]
pub struct Cluster<'a> {
    pub id: u64,
    /// All members, also those that do not answer, sorted by name; and their reports, in the same order.
    pub members: &'a [MemberActivity],
    pub reports: &'a [MemberReport],
    pub slow_requests: &'a [SlowRequest],
    /// Reports of those who are not in the member list.
    pub strangers: &'a [MemberReport],
    pub silent_endpoints: &'a [SilentEndpoint],
}

/// The member list of the member that has applied the most.
fn newest_list<'a>(reports: impl Iterator<Item = &'a MemberReport>) -> &'a [Member] {
    let rank = |report: &&MemberReport| report.activity.as_ref().map(|own| (own.applied_index, own.member_id));
    reports.filter(|report| !report.members.is_empty()).max_by_key(rank).map_or(&[], |report| &report.members)
}

/// One report for each member of the cluster, sorted by name, and the reports of others.
pub fn sort_out(cluster_id: u64, mut reports: Vec<MemberReport>) -> (Vec<MemberReport>, Vec<MemberReport>) {
    reports.retain(|report| report.activity.is_some());
    let list = newest_list(reports.iter().filter(|report| report.cluster_id == cluster_id)).to_vec();
    let mut own = Vec::new();
    for member in &list {
        let is_its = |report: &MemberReport| {
            report.cluster_id == cluster_id && report.activity.as_ref().is_some_and(|own| own.member_id == member.id)
        };
        let mut report = reports.extract_if(.., |report| is_its(report)).last().unwrap_or_default();
        let unavailable = "the member that was asked does not know of it yet".to_owned();
        let activity = report.activity.get_or_insert(MemberActivity { unavailable, ..MemberActivity::default() });
        (activity.member_id, activity.is_learner) = (member.id, member.is_learner);
        activity.member_name.clone_from(&member.name);
        own.push(report);
    }
    if list.is_empty() {
        own.extend(reports.extract_if(.., |report| report.cluster_id == cluster_id));
    }
    own.sort_by_key(|report| report.activity.as_ref().map(|own| (own.member_name.clone(), own.member_id)));
    reports.sort_by(|one, other| one.endpoint.cmp(&other.endpoint));
    (own, reports)
}

/// Members that neither answer nor run a program without diagnostics.
pub fn is_down(member: &MemberActivity) -> bool {
    !member.unavailable.is_empty() && !member.has_no_diagnostics
}

/// Whether a member of another cluster answers at its peer URL.
pub fn is_foreign(member: &MemberActivity) -> bool {
    member.unavailable.contains("cluster ID mismatch")
}

impl<'a> Cluster<'a> {
    pub fn member(&self, id: u64) -> Option<&'a MemberActivity> {
        self.members.iter().find(|member| member.member_id == id)
    }

    /// The members that answer, with their reports.
    pub fn reporting(&self) -> impl Iterator<Item = (&'a MemberActivity, &'a MemberReport)> + use<'a> {
        self.members.iter().zip(self.reports).filter(|(member, _)| member.unavailable.is_empty())
    }

    /// The connections between members, each with the member that opens them.
    pub fn contacts(&self) -> impl Iterator<Item = (u64, &'a Contact)> {
        let all = self.reporting().flat_map(|(member, report)| report.contacts.iter().map(|to| (member.member_id, to)));
        all.filter(|(_, contact)| self.member(contact.member_id).is_some())
    }

    fn listing(&self, id: u64) -> Option<&'a Member> {
        newest_list(self.reports.iter()).iter().find(|member| member.id == id)
    }

    pub fn client_urls(&self, id: u64) -> &'a [String] {
        self.listing(id).map_or(&[], |member| &member.client_urls)
    }

    pub fn peer_urls(&self, id: u64) -> &'a [String] {
        self.listing(id).map_or(&[], |member| &member.peer_urls)
    }

    /// What the caller found at the client URL of a member.
    pub fn silent_endpoint(&self, id: u64) -> Option<&'a SilentEndpoint> {
        let is_at = |url: &String, endpoint: &str| url == endpoint || url.ends_with(&format!("/{endpoint}"));
        self.silent_endpoints.iter().find(|silent| self.client_urls(id).iter().any(|url| is_at(url, &silent.endpoint)))
    }

    /// Why a member that does not answer has stopped or did not start, unless it has been connected since it said so.
    pub fn last_error(&self, id: u64) -> Option<&'a LastError> {
        /// Its connections may end a moment after its message.
        const ENDING_MILLISECONDS: u64 = 3_000;
        let told = |(_, report): (_, &'a MemberReport)| {
            let contact =
                report.contacts.iter().find(|contact| contact.member_id == id && !contact.failure.is_empty())?;
            let error = report.last_errors.iter().find(|error| error.member_id == id)?;
            (error.age_milliseconds <= contact.failing_milliseconds.saturating_add(ENDING_MILLISECONDS))
                .then_some(error)
        };
        self.reporting().filter_map(told).min_by_key(|error| error.age_milliseconds)
    }

    /// A member that was added publishes its name before it serves.
    pub fn has_never_started(&self, id: u64) -> bool {
        self.listing(id).is_some_and(|member| member.name.is_empty() && member.client_urls.is_empty())
    }

    pub fn answering(&self) -> impl Iterator<Item = &'a MemberActivity> {
        self.members.iter().filter(|member| member.unavailable.is_empty())
    }

    /// The members that answer, with what they measured about themselves.
    pub fn conditions(&self) -> impl Iterator<Item = (&'a MemberActivity, &'a Condition)> {
        self.answering().filter_map(|member| Some((member, member.condition.as_ref()?)))
    }

    pub fn voters(&self) -> impl Iterator<Item = &'a MemberActivity> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    pub fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    pub fn has_majority(&self) -> bool {
        self.voters().filter(|member| !is_down(member)).count() >= self.majority()
    }

    /// Whether the members that do not answer could be working together. One whose peer port and client port both refuse
    /// connections does not run.
    pub fn may_have_unseen_majority(&self) -> bool {
        let has_ended = |member: &MemberActivity| {
            member.unavailable.contains("refused")
                && self.silent_endpoint(member.member_id).is_some_and(|silent| silent.reason.contains("refused"))
        };
        self.voters().filter(|member| is_down(member) && !has_ended(member)).count() >= self.majority()
    }

    /// The leader of the newest term. `None` if no member knows one, if it has stepped down, or if it reaches no majority.
    pub fn leader(&self) -> Option<u64> {
        let following = self.reporting().filter(|(member, _)| member.leader != 0);
        let (term, leader) = following.map(|(member, report)| (report.term, member.leader)).max()?;
        let own = self.reporting().find(|(member, _)| member.member_id == leader);
        if own.is_some_and(|(member, report)| member.leader != leader && report.term >= term) {
            return None;
        }
        // A leader of this version would have passed on the reports of a majority.
        let is_older = own.is_some_and(|(_, report)| report.is_partial)
            || self.member(leader).is_some_and(|member| member.has_no_diagnostics);
        (self.has_majority() || is_older).then_some(leader)
    }

    /// `m1, m2 and m3`, each once.
    pub fn names(&self, ids: impl Iterator<Item = u64>) -> String {
        let mut names: Vec<String> = ids.map(|id| self.name(id)).collect();
        names.sort();
        names.dedup();
        listed(&names)
    }

    /// How messages call a member: by its name, or by its id before it has published one.
    pub fn name(&self, id: u64) -> String {
        match self.member(id).map(|member| &*member.member_name) {
            None | Some("") => to_hex(id),
            Some(name) => plain(name),
        }
    }

    pub fn intervals(&self) -> impl Iterator<Item = &'a Interval> {
        self.answering().flat_map(|member| &member.intervals)
    }

    pub fn sum(&self, count: fn(&Interval) -> u64) -> u64 {
        self.intervals().map(count).sum()
    }

    pub fn calls_per_second(&self) -> u64 {
        let milliseconds = self.answering().map(milliseconds_of).max().unwrap_or(0).max(1);
        (self.sum(|interval| interval.calls) * 1000).div_ceil(milliseconds)
    }

    /// How long all requests of the last minute together spent in these stages, in microseconds.
    pub fn stage_time(&self, stages: &[Stage]) -> u64 {
        self.answering().map(|member| stage_time_of(member, stages)).sum()
    }

    /// How long all requests of the last minute took together, in microseconds.
    pub fn request_time(&self) -> u64 {
        self.intervals().flat_map(|interval| &interval.stages).map(|stage| stage.microseconds).sum()
    }

    /// One list of usage, added over all members, by time.
    pub fn usage(&self, list: fn(&MemberActivity) -> &Vec<Usage>) -> Vec<Usage> {
        let mut sums: BTreeMap<&str, Usage> = BTreeMap::new();
        for usage in self.answering().flat_map(list) {
            let sum = sums.entry(&usage.name).or_insert_with(|| Usage { name: usage.name.clone(), ..Usage::default() });
            sum.calls += usage.calls;
            sum.received_bytes += usage.received_bytes;
            sum.sent_bytes += usage.sent_bytes;
            sum.microseconds += usage.microseconds;
        }
        let mut sums: Vec<Usage> = sums.into_values().collect();
        sums.sort_by_key(|usage| std::cmp::Reverse(usage.microseconds));
        sums
    }
}

pub fn stage_time_of(member: &MemberActivity, stages: &[Stage]) -> u64 {
    let times = member.intervals.iter().flat_map(|interval| &interval.stages);
    times.filter(|time| stages.contains(&time.stage())).map(|time| time.microseconds).sum()
}

fn milliseconds_of(member: &MemberActivity) -> u64 {
    member.intervals.iter().map(|interval| u64::from(interval.milliseconds)).sum()
}

/// How much of its quota a member's data uses; `None` without a quota.
pub fn percent_of_quota(member: &MemberActivity) -> Option<i64> {
    (member.db_size_quota > 0).then(|| member.db_size_in_use.saturating_mul(100) / member.db_size_quota)
}

/// `a, b and c`
pub fn listed(items: &[String]) -> String {
    match items {
        [most @ .., last] if !most.is_empty() => format!("{} and {last}", most.join(", ")),
        _ => items.concat(),
    }
}

/// A name as it is if it has only ordinary characters, otherwise quoted, so that it cannot be confused with the sentence.
pub fn plain(name: &str) -> String {
    let is_ordinary = |character: char| character.is_ascii_graphic() && !"\"'\\`".contains(character);
    if !name.is_empty() && name.chars().all(is_ordinary) { name.to_owned() } else { quote(name) }
}

/// Usage is counted by IP address, but slow requests and watchers name the port, too.
pub fn ip_of(client: &str) -> String {
    client.parse::<SocketAddr>().map_or_else(|_| client.to_owned(), |address| address.ip().to_string())
}

/// `user alice from 10.0.0.7`, as far as they are known.
pub fn who(user: &str, client: &str) -> String {
    match (user, client) {
        ("", "") => "an unknown client".to_owned(),
        ("", client) => format!("the client {}", plain(client)),
        (user, "") => format!("the user {}", plain(user)),
        (user, client) => format!("the user {} from {}", plain(user), plain(client)),
    }
}
