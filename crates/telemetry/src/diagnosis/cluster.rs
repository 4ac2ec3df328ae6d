//! The answers of all members, in the form in which rules ask for them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use kvorum_api::kvorumpb::{Condition, Interval, MemberActivity, SlowRequest, Stage, Usage};
use kvorum_base::golang::quote;
use kvorum_base::ids::to_hex;

pub struct Cluster<'a> {
    pub members: &'a [MemberActivity],
    pub slow_requests: &'a [SlowRequest],
}

impl<'a> Cluster<'a> {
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

    /// The id of the leader that most members follow, or `None` if no member knows one.
    pub fn leader(&self) -> Option<u64> {
        let leaders = || self.answering().map(|member| member.leader).filter(|leader| *leader != 0);
        leaders().max_by_key(|leader| leaders().filter(|other| other == leader).count())
    }

    /// How messages call a member: by its name, or by its id before it has published one.
    pub fn name(&self, id: u64) -> String {
        let member = self.members.iter().find(|member| member.member_id == id);
        match member.map(|member| &*member.member_name) {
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
