//! The reports of all members, arranged as the facts that rules ask for. It judges nothing.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_api::etcdserverpb::{self, AlarmType};
use kvorum_api::kvorumpb::{
    Condition, Contact, FailureKind, Interval, LastError, MemberActivity, MemberReport, SilentEndpoint, SlowRequest,
    Stage, Usage, incident,
};
use kvorum_base::ids::to_hex;
use kvorum_telemetry::findings::Subject;
use kvorum_telemetry::findings::words::{listed, plain};
use kvorum_telemetry::outlook::pauses::Paused;
use kvorum_telemetry::outlook::{before, incidents};

use super::considered_requests;

/// The connections of a member may end this long after it has sent its last error.
const ENDING_MILLISECONDS: u64 = 3_000;

/// An interval belongs to a peak of load if it has the highest interval's load divided by this number.
const PEAK_PARTS: u64 = 4;

pub struct Cluster {
    pub id: u64,
    /// All members, also those that do not answer, sorted by name.
    pub members: Vec<Member>,
    /// Those who gave a report, but are not in the member list.
    pub strangers: Vec<Member>,
    /// Slowest first.
    pub slow_requests: Vec<SlowRequest>,
    pub silent_endpoints: Vec<SilentEndpoint>,
}

pub struct Member {
    pub id: MemberId,
    /// Whom it takes for the leader.
    pub leader: Option<MemberId>,
    /// How sentences call it: by its name, or by its id before it has published one.
    pub name: String,
    /// Its entry in the newest member list.
    pub listing: Option<etcdserverpb::Member>,
    pub activity: MemberActivity,
    /// Without the activity.
    pub report: MemberReport,
    /// Why it gives no answer. `None` also if it runs a program without diagnostics.
    pub failure: Option<FailureKind>,
    pub paused: Paused,
}

impl Member {
    fn new(mut report: MemberReport, listing: Option<etcdserverpb::Member>) -> Self {
        let unavailable = "the member that was asked does not know of it yet".to_owned();
        let mut activity = report.activity.take().unwrap_or(MemberActivity { unavailable, ..Default::default() });
        if let Some(listing) = &listing {
            activity.member_id = listing.id;
            activity.is_learner = listing.is_learner;
            activity.member_name.clone_from(&listing.name);
        }
        let id = MemberId(activity.member_id);
        let leader = MemberId::from_wire(activity.leader);
        let name = if activity.member_name.is_empty() { to_hex(id) } else { plain(&activity.member_name) };
        let is_down = !activity.unavailable.is_empty() && !activity.has_no_diagnostics;
        let failure = is_down.then(|| report.unavailable_kind());
        let paused = report.outlook.as_ref().map(Paused::of).unwrap_or_default();
        Self { id, leader, name, listing, activity, report, failure, paused }
    }

    pub fn subject(&self) -> Subject {
        Subject::Member(self.id)
    }

    pub fn answers(&self) -> bool {
        self.activity.unavailable.is_empty()
    }

    pub fn is_down(&self) -> bool {
        self.failure.is_some()
    }

    /// How many incidents of this kind have ended at most `age` ago.
    pub fn incidents_within(&self, kind: incident::Kind, age: Duration) -> usize {
        let Some(outlook) = &self.report.outlook else { return 0 };
        let since = before(outlook.now_milliseconds, age);
        incidents::of_kind(outlook, kind).iter().filter(|incident| incident.ended_milliseconds >= since).count()
    }

    /// How long ago this time on the member's clock was; zero if the member does not report its clock.
    pub fn age_of(&self, unix_milliseconds: i64) -> Duration {
        let now = self.report.outlook.as_ref().map_or(unix_milliseconds, |outlook| outlook.now_milliseconds);
        Duration::from_millis(now.saturating_sub(unix_milliseconds).max(0).unsigned_abs())
    }

    /// The time since the latest incident of this kind.
    pub fn incident_age(&self, kind: incident::Kind) -> Option<Duration> {
        let latest = incidents::of_kind(self.report.outlook.as_ref()?, kind).pop()?;
        Some(self.age_of(latest.ended_milliseconds))
    }

    pub fn waits_without_data(&self) -> bool {
        self.failure == Some(FailureKind::NoData)
    }

    /// A member that was added publishes its name before it serves.
    pub fn has_never_started(&self) -> bool {
        self.listing.as_ref().is_some_and(|listing| listing.name.is_empty() && listing.client_urls.is_empty())
    }

    pub fn client_urls(&self) -> &[String] {
        self.listing.as_ref().map_or(&[], |listing| &listing.client_urls)
    }

    pub fn peer_urls(&self) -> &[String] {
        self.listing.as_ref().map_or(&[], |listing| &listing.peer_urls)
    }

    /// An endpoint may lack the scheme.
    pub fn is_at(&self, endpoint: &str) -> bool {
        self.client_urls().iter().any(|url| url == endpoint || url.ends_with(&format!("/{endpoint}")))
    }

    /// Why one of its contacts fails, if it does.
    pub fn failure_of(&self, contact: &Contact) -> Option<FailureKind> {
        let given = self.report.contact_failures.iter().find(|failure| failure.member_id == contact.member_id);
        (!contact.failure.is_empty()).then(|| given.map_or(FailureKind::Unclassified, |failure| failure.kind()))
    }

    /// The value of a flag that should be equal on all members.
    pub fn setting(&self, flag: &str) -> Option<&str> {
        value_of(&self.report.settings, flag)
    }

    /// As [`Self::setting`], for the flags in the report's second list.
    pub fn further_setting(&self, flag: &str) -> Option<&str> {
        value_of(&self.report.further_settings, flag)
    }

    /// In the last minute.
    pub fn calls(&self) -> u64 {
        self.activity.intervals.iter().map(|interval| interval.calls).sum()
    }

    /// How long its requests of the last minute together spent in these stages, in microseconds.
    pub fn stage_time(&self, stages: &[Stage]) -> u64 {
        self.activity.intervals.iter().map(|interval| stage_time(interval, stages)).sum()
    }

    /// How much of its quota its data use; `None` without a quota.
    pub fn percent_of_quota(&self) -> Option<i64> {
        let MemberActivity { db_size_in_use, db_size_quota, .. } = self.activity;
        (db_size_quota > 0).then(|| db_size_in_use.saturating_mul(100) / db_size_quota)
    }
}

/// Finds a flag among settings of the form `--flag=value`.
pub fn value_of<'a>(settings: &'a [String], flag: &str) -> Option<&'a str> {
    settings.iter().find_map(|setting| setting.strip_prefix(flag)?.strip_prefix('='))
}

/// The member list of the member that has applied the most.
fn newest_list(cluster_id: u64, reports: &[MemberReport]) -> Vec<etcdserverpb::Member> {
    let rank = |report: &&MemberReport| report.activity.as_ref().map(|own| (own.applied_index, own.member_id));
    let with_list = reports.iter().filter(|report| report.cluster_id == cluster_id && !report.members.is_empty());
    with_list.max_by_key(rank).map(|report| report.members.clone()).unwrap_or_default()
}

impl Cluster {
    pub fn new(id: u64, mut reports: Vec<MemberReport>, silent_endpoints: Vec<SilentEndpoint>) -> Self {
        reports.retain(|report| report.activity.is_some());
        let mut members = Vec::new();
        for listing in newest_list(id, &reports) {
            let is_its = |report: &mut MemberReport| {
                report.cluster_id == id && report.activity.as_ref().is_some_and(|own| own.member_id == listing.id)
            };
            let report = reports.extract_if(.., is_its).last().unwrap_or_default();
            members.push(Member::new(report, Some(listing)));
        }
        let mut strangers: Vec<Member> = reports.into_iter().map(|report| Member::new(report, None)).collect();
        if members.is_empty() {
            members.extend(strangers.extract_if(.., |member| member.report.cluster_id == id));
        }
        members.sort_by_key(|member| (member.activity.member_name.clone(), member.id));
        strangers.sort_by(|one, other| one.report.endpoint.cmp(&other.report.endpoint));
        let slow_requests = considered_requests(members.iter().flat_map(|own| &own.report.slow_requests));
        // Only its client port tells what such a member does. If it has no data, that matters more.
        for starting in silent_endpoints.iter().filter(|silent| silent.kind() == FailureKind::Starting) {
            let unexplained = members.iter_mut().filter(|member| member.is_down() && !member.waits_without_data());
            for member in unexplained.filter(|member| member.is_at(&starting.endpoint)) {
                member.failure = Some(FailureKind::Starting);
                member.activity.unavailable.clone_from(&starting.reason);
            }
        }
        Self { id, members, strangers, slow_requests, silent_endpoints }
    }

    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    pub fn answering(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.answers())
    }

    /// The members that answer, with what they measured about themselves.
    pub fn conditions(&self) -> impl Iterator<Item = (&Member, &Condition)> {
        self.answering().filter_map(|member| Some((member, member.activity.condition.as_ref()?)))
    }

    /// The connections between members: from whom, to whom, and how they do.
    pub fn contacts(&self) -> impl Iterator<Item = (&Member, &Member, &Contact)> {
        let all = self.answering().flat_map(|from| from.report.contacts.iter().map(move |contact| (from, contact)));
        all.filter_map(|(from, contact)| Some((from, self.member(MemberId(contact.member_id))?, contact)))
    }

    /// What the caller found at the client URL of a member.
    pub fn silent_endpoint(&self, member: &Member) -> Option<&SilentEndpoint> {
        self.silent_endpoints.iter().find(|silent| member.is_at(&silent.endpoint))
    }

    /// Whether both the peer port and the client port of a member refuse connections.
    pub fn has_ended(&self, member: &Member) -> bool {
        member.failure == Some(FailureKind::Refused)
            && self.silent_endpoint(member).is_some_and(|silent| silent.kind() == FailureKind::Refused)
    }

    /// Why a member that does not answer has stopped or did not start, unless it has been connected since it said so,
    /// or is starting again.
    pub fn last_error(&self, member: &Member) -> Option<&LastError> {
        member.failure.filter(|kind| !matches!(kind, FailureKind::Starting | FailureKind::NoData))?;
        let failing = self.contacts().filter(|(_, to, contact)| to.id == member.id && !contact.failure.is_empty());
        let errors = failing.filter_map(|(from, _, contact)| {
            let error = from.report.last_errors.iter().find(|error| error.member_id == member.id.0)?;
            (error.age_milliseconds <= contact.failing_milliseconds.saturating_add(ENDING_MILLISECONDS))
                .then_some(error)
        });
        errors.min_by_key(|error| error.age_milliseconds)
    }

    /// Whether a repair has added this learner, which then needs nothing from an operator.
    pub fn is_repairing(&self, member: &Member) -> bool {
        self.answering().any(|other| other.report.repairing_members.contains(&member.id.0))
    }

    /// Whether a member has said that its data are missing or damaged. It cannot vote until it has data again.
    pub fn has_lost_data(&self, member: &Member) -> bool {
        member.waits_without_data() || self.last_error(member).is_some_and(|error| error.has_lost_data)
    }

    /// Whether so many voters have lost their data that all others together are no majority.
    pub fn has_lost_majority(&self) -> bool {
        let lost = self.voters().filter(|member| self.has_lost_data(member)).count();
        lost > 0 && self.voters().count() - lost < self.majority()
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.activity.is_learner)
    }

    pub fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    pub fn has_majority(&self) -> bool {
        self.voters().filter(|member| !member.is_down()).count() >= self.majority()
    }

    /// Whether the members that do not answer could be working together.
    pub fn may_have_unseen_majority(&self) -> bool {
        let is_out = |member: &Member| {
            self.has_ended(member) || self.has_lost_data(member) || member.failure == Some(FailureKind::Starting)
        };
        self.voters().filter(|member| member.is_down() && !is_out(member)).count() >= self.majority()
    }

    /// The leader of the newest term. `None` if no member knows one, if it has stepped down, or if it reaches no
    /// majority.
    pub fn leader(&self) -> Option<MemberId> {
        let (term, leader) = self.answering().filter_map(|member| Some((member.report.term, member.leader?))).max()?;
        let own = self.member(leader);
        if own.is_some_and(|own| own.answers() && own.leader != Some(leader) && own.report.term >= term) {
            return None;
        }
        // A leader that runs Kvorum would have passed on the reports of a majority.
        let runs_etcd = own.is_some_and(|own| own.activity.has_no_diagnostics);
        (self.has_majority() || runs_etcd).then_some(leader)
    }

    /// The ids of the members with this alarm, as any member knows them.
    pub fn alarmed(&self, kind: AlarmType) -> Vec<MemberId> {
        let alarms = self.answering().flat_map(|member| &member.activity.alarms);
        let mut ids: Vec<MemberId> =
            alarms.filter(|alarm| alarm.alarm() == kind).map(|alarm| MemberId(alarm.member_id)).collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    pub fn name(&self, id: MemberId) -> String {
        self.member(id).map_or_else(|| to_hex(id), |member| member.name.clone())
    }

    pub fn intervals(&self) -> impl Iterator<Item = &Interval> {
        self.answering().flat_map(|member| &member.activity.intervals)
    }

    /// In the last minute.
    pub fn calls(&self) -> u64 {
        self.answering().map(Member::calls).sum()
    }

    pub fn calls_per_second(&self) -> u64 {
        let measured = |member: &Member| member.activity.intervals.iter().map(|one| u64::from(one.milliseconds)).sum();
        let milliseconds: u64 = self.answering().map(measured).max().unwrap_or(0);
        (self.calls() * 1000).div_ceil(milliseconds.max(1))
    }

    pub fn stage_time(&self, stages: &[Stage]) -> u64 {
        self.answering().map(|member| member.stage_time(stages)).sum()
    }

    /// One list of usage, added over all members, by time.
    pub fn usage(&self, list: fn(&MemberActivity) -> &Vec<Usage>) -> Vec<Usage> {
        let mut sums: BTreeMap<&str, Usage> = BTreeMap::new();
        for usage in self.answering().flat_map(|member| list(&member.activity)) {
            let sum = sums.entry(&usage.name).or_insert_with(|| Usage { name: usage.name.clone(), ..Usage::default() });
            sum.calls += usage.calls;
            sum.received_bytes += usage.received_bytes;
            sum.sent_bytes += usage.sent_bytes;
            sum.microseconds += usage.microseconds;
        }
        let mut sums: Vec<Usage> = sums.into_values().collect();
        sums.sort_by_key(|usage| Reverse(usage.microseconds));
        sums
    }

    /// The user who has more than half of a measure; empty if there is none.
    pub fn main_user(&self, measure: fn(&Usage) -> u64) -> String {
        let users = self.usage(|member| &member.users);
        let total: u64 = users.iter().map(measure).sum();
        users.into_iter().find(|user| measure(user) > total / 2).map(|user| user.name).unwrap_or_default()
    }

    /// `10.0.0.7 (user alice)`: the client with the most of a measure.
    pub fn main_caller(&self, measure: fn(&Usage) -> u64) -> Option<String> {
        let client = plain(&self.usage(|member| &member.clients).into_iter().max_by_key(measure)?.name);
        let user = self.main_user(measure);
        Some(if user.is_empty() { client } else { format!("{client} (user {})", plain(&user)) })
    }
}

/// `m1, m2 and m3`, each once.
pub fn names<'a>(members: impl IntoIterator<Item = &'a Member>) -> String {
    let mut names: Vec<String> = members.into_iter().map(|member| member.name.clone()).collect();
    names.sort();
    names.dedup();
    listed(&names)
}

/// How long the requests of an interval together spent in these stages, in microseconds.
pub fn stage_time(interval: &Interval, stages: &[Stage]) -> u64 {
    interval.stages.iter().filter(|time| stages.contains(&time.stage())).map(|time| time.microseconds).sum()
}

/// The time since one of these members last had a load near the peak of the last minute.
pub fn peak_age<'a>(members: impl IntoIterator<Item = &'a Member>, load: impl Fn(&Interval) -> u64) -> Duration {
    let series: Vec<&[Interval]> = members.into_iter().map(|member| &member.activity.intervals[..]).collect();
    let peak = series.iter().copied().flatten().map(&load).max().unwrap_or(0);
    let age = |intervals: &[Interval]| {
        let last = intervals.iter().rposition(|interval| load(interval) >= peak / PEAK_PARTS)?;
        Some(intervals[last + 1..].iter().map(|interval| u64::from(interval.milliseconds)).sum())
    };
    Duration::from_millis(series.into_iter().filter_map(age).min().unwrap_or(0))
}
