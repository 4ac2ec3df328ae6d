//! What `top` shows, as lines of text: the members, then who and what used them most.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_base::golang::{printable, quote};
use kvorum_base::ids::to_hex;
use kvorum_base::units::{count, size, time};
use kvorum_client::diagnostics::{Interval, LaggingWatcher, MemberActivity, Period, Stage, Usage};

use crate::print::columns;

/// Rows of each list when the window does not limit them.
const ROWS: usize = 10;

/// Longer names are cut, so that the numbers stay visible.
const NAME_CHARACTERS_MAX: usize = 48;

/// The stages with the longest times that are shown for each member.
const STAGES_SHOWN: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Time,
    Calls,
    Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View {
    pub period: Period,
    pub order: Order,
}

impl Order {
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Time, Self::Calls, Self::Bytes].into_iter().find(|order| order.name().eq_ignore_ascii_case(name))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Time => "time",
            Self::Calls => "calls",
            Self::Bytes => "bytes",
        }
    }

    fn value(self, usage: &Usage) -> u64 {
        match self {
            Self::Time => usage.microseconds,
            Self::Calls => usage.calls,
            Self::Bytes => usage.received_bytes + usage.sent_bytes,
        }
    }
}

impl View {
    /// Other keys do nothing.
    pub fn press(&mut self, key: u8) {
        match key.to_ascii_lowercase() {
            b't' => self.order = Order::Time,
            b'c' => self.order = Order::Calls,
            b'b' => self.order = Order::Bytes,
            b'm' => self.period = Period::Minute,
            b'h' => self.period = Period::Hour,
            _ => {}
        }
    }

    fn title(self, is_live: bool) -> String {
        let period = if self.period == Period::Hour { "hour" } else { "minute" };
        let keys = if is_live { "   [t]ime [c]alls [b]ytes  [m]inute [h]our  [q]uit" } else { "" };
        format!("The last {period}, by {}{keys}", self.order.name())
    }
}

/// With a window of so many columns and rows, the lists are as long as it has space for.
pub fn lines(members: &[MemberActivity], view: &View, window: Option<(usize, usize)>) -> Vec<String> {
    let mut lines = vec![view.title(window.is_some()), String::new()];
    lines.extend(member_lines(members));
    let seconds = members.iter().map(seconds_of).fold(1.0, f64::max);
    let lists: [(&str, fn(&MemberActivity) -> &Vec<Usage>); 5] = [
        ("PREFIX", |member| &member.prefixes),
        ("KEY", |member| &member.keys),
        ("USER", |member| &member.users),
        ("CLIENT", |member| &member.clients),
        ("METHOD", |member| &member.methods),
    ];
    let lists = lists.map(|(title, list)| (title, total(members, list, view.order)));
    let mut watchers: Vec<&LaggingWatcher> = members.iter().flat_map(|member| &member.lagging_watchers).collect();
    watchers.sort_by_key(|watcher| Reverse(watcher.behind));
    let shown = lists.iter().filter(|(_, list)| !list.is_empty()).count() + usize::from(!watchers.is_empty());
    // Each list has an empty line and a heading.
    let rows =
        window.map_or(ROWS, |(_, rows)| (rows.saturating_sub(lines.len()) / shown.max(1)).saturating_sub(2).max(1));
    for (title, list) in lists.iter().filter(|(_, list)| !list.is_empty()) {
        lines.push(String::new());
        let headings = [title, "CALLS/S", "RECEIVED/S", "SENT/S", "TIME/CALL", "TIME"];
        let rows: Vec<Vec<String>> = list.iter().take(rows).map(|usage| usage_row(usage, seconds)).collect();
        lines.extend(columns(&headings, &rows));
    }
    if !watchers.is_empty() {
        lines.push(String::new());
        let rows: Vec<Vec<String>> = watchers.iter().take(rows).map(|watcher| watcher_row(watcher)).collect();
        lines.extend(columns(&["SLOW WATCHER", "USER", "KEY", "REVISIONS BEHIND"], &rows));
    }
    lines
}

fn member_lines(members: &[MemberActivity]) -> Vec<String> {
    let headings =
        ["MEMBER", "ROLE", "VERSION", "DATABASE", "WATCHERS", "LEASES", "CALLS/S", "TIME/CALL", "SLOWEST", "WAITS FOR"];
    let rows: Vec<Vec<String>> =
        members.iter().filter(|member| member.unavailable.is_empty()).map(member_row).collect();
    let mut lines = columns(&headings, &rows);
    for member in members.iter().filter(|member| !member.unavailable.is_empty()) {
        lines.push(format!("{}  no answer: {}", name_of(member), printable(&member.unavailable)));
    }
    lines
}

fn name_of(member: &MemberActivity) -> String {
    if member.member_name.is_empty() { to_hex(member.member_id) } else { shortened(&printable(&member.member_name)) }
}

fn member_row(member: &MemberActivity) -> Vec<String> {
    let sum = |count: fn(&Interval) -> u64| member.intervals.iter().map(count).sum::<u64>();
    let calls = sum(|interval| interval.calls);
    let slowest = member.intervals.iter().map(|interval| interval.slowest_microseconds).max().unwrap_or(0);
    let mut stages: BTreeMap<i32, u64> = BTreeMap::new();
    for stage in member.intervals.iter().flat_map(|interval| &interval.stages) {
        *stages.entry(stage.stage).or_default() += stage.microseconds;
    }
    let all: u64 = stages.values().sum();
    let mut stages: Vec<(i32, u64)> = stages.into_iter().filter(|(_, time)| time * 100 >= all.max(1)).collect();
    stages.sort_by_key(|(_, time)| Reverse(*time));
    let share = |(stage, time): &(i32, u64)| format!("{} {} %", stage_name(*stage), time * 100 / all.max(1));
    let role = match member.leader {
        _ if member.is_learner => "learner",
        leader if leader == member.member_id => "leader",
        0 => "no leader",
        _ => "follower",
    };
    vec![
        name_of(member),
        role.to_owned(),
        printable(&member.version),
        size(u64::try_from(member.db_size).unwrap_or(0)),
        count(member.watchers),
        count(member.leases),
        per_second(calls, seconds_of(member)),
        time(Duration::from_micros(all / calls.max(1))),
        time(Duration::from_micros(slowest)),
        stages.iter().take(STAGES_SHOWN).map(share).collect::<Vec<_>>().join(", "),
    ]
}

fn stage_name(stage: i32) -> &'static str {
    match Stage::try_from(stage) {
        Ok(Stage::Reply) => "reply",
        Ok(Stage::Turn) => "turn",
        Ok(Stage::Disk) => "disk",
        Ok(Stage::Replication) => "replication",
        Ok(Stage::Apply) => "applying",
        Ok(Stage::Confirmation) => "leader's confirmation",
        Ok(Stage::Reader) => "reading",
        Ok(Stage::Client) => "client",
        Ok(Stage::Login) => "login",
        Err(_) => "other",
    }
}

fn seconds_of(member: &MemberActivity) -> f64 {
    member.intervals.iter().map(|interval| f64::from(interval.milliseconds)).sum::<f64>() / 1000.0
}

fn per_second(number: u64, seconds: f64) -> String {
    match number as f64 / seconds.max(1.0) {
        rate if rate > 0.0 && rate < 9.95 => format!("{rate:.1}"),
        rate => count(rate.round() as u64),
    }
}

/// Adds what each member reports for the same name.
fn total(members: &[MemberActivity], list: fn(&MemberActivity) -> &Vec<Usage>, order: Order) -> Vec<Usage> {
    let mut totals: BTreeMap<&str, Usage> = BTreeMap::new();
    for usage in members.iter().flat_map(list) {
        let total = totals.entry(&usage.name).or_default();
        total.name.clone_from(&usage.name);
        total.calls += usage.calls;
        total.received_bytes += usage.received_bytes;
        total.sent_bytes += usage.sent_bytes;
        total.microseconds += usage.microseconds;
    }
    let mut totals: Vec<Usage> = totals.into_values().collect();
    totals.sort_by_key(|usage| Reverse(order.value(usage)));
    totals
}

fn usage_row(usage: &Usage, seconds: f64) -> Vec<String> {
    let bytes = |bytes: u64| size((bytes as f64 / seconds).round() as u64);
    vec![
        if usage.name.is_empty() { "(unknown)".to_owned() } else { shortened(&printable(&usage.name)) },
        per_second(usage.calls, seconds),
        bytes(usage.received_bytes),
        bytes(usage.sent_bytes),
        time(Duration::from_micros(usage.microseconds / usage.calls.max(1))),
        time(Duration::from_micros(usage.microseconds)),
    ]
}

fn watcher_row(watcher: &LaggingWatcher) -> Vec<String> {
    let user = if watcher.user.is_empty() { "-" } else { &watcher.user };
    vec![
        shortened(&printable(&watcher.client)),
        shortened(&printable(user)),
        shortened(&quote(&watcher.key)),
        count(watcher.behind.unsigned_abs()),
    ]
}

fn shortened(name: &str) -> String {
    if name.chars().count() <= NAME_CHARACTERS_MAX {
        return name.to_owned();
    }
    name.chars().take(NAME_CHARACTERS_MAX - 1).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use kvorum_client::diagnostics::StageTime;

    use super::*;

    fn usage(name: &str, calls: u64, sent_bytes: u64, microseconds: u64) -> Usage {
        Usage { name: name.to_owned(), calls, sent_bytes, microseconds, received_bytes: 0 }
    }

    fn members() -> Vec<MemberActivity> {
        let stage = |stage: Stage, microseconds| StageTime { stage: stage.into(), microseconds };
        let interval = Interval {
            milliseconds: 60_000,
            calls: 60_000,
            slowest_microseconds: 12_000,
            stages: vec![stage(Stage::Reply, 12_000_000), stage(Stage::Disk, 36_000_000)],
            ..Interval::default()
        };
        let leader = MemberActivity {
            member_id: 1,
            member_name: "m1".to_owned(),
            version: "Kvorum 0.1.0".to_owned(),
            leader: 1,
            db_size: 1_200_000_000,
            watchers: 12_000,
            intervals: vec![interval],
            prefixes: vec![usage("/app/", 50_000, 6_000_000, 40_000_000), usage("/b\x1b[2J/", 600, 90_000_000, 60_000)],
            users: vec![usage("", 60_000, 1, 40_000_000)],
            lagging_watchers: vec![LaggingWatcher {
                client: "10.0.0.7".to_owned(),
                behind: 4_000,
                key: "a\n".into(),
                ..Default::default()
            }],
            ..MemberActivity::default()
        };
        let follower =
            MemberActivity { member_id: 2, prefixes: vec![usage("/app/", 10_000, 0, 8_000_000)], ..leader.clone() };
        let follower =
            MemberActivity { member_name: String::new(), lagging_watchers: Vec::new(), users: Vec::new(), ..follower };
        let down = MemberActivity {
            member_id: 3,
            member_name: "m3".to_owned(),
            unavailable: "refused".to_owned(),
            ..Default::default()
        };
        vec![leader, follower, down]
    }

    #[test]
    fn the_screen_shows_members_and_who_uses_them() {
        let view = View { period: Period::Minute, order: Order::Time };
        let expected = r#"The last minute, by time

MEMBER      ROLE       VERSION  DATABASE  WATCHERS  LEASES  CALLS/S  TIME/CALL  SLOWEST              WAITS FOR
m1        leader  Kvorum 0.1.0    1.2 GB    12,000       0    1,000    0.80 ms    12 ms  disk 75 %, reply 25 %
2       follower  Kvorum 0.1.0    1.2 GB    12,000       0    1,000    0.80 ms    12 ms  disk 75 %, reply 25 %
m3  no answer: refused

PREFIX      CALLS/S  RECEIVED/S  SENT/S  TIME/CALL   TIME
/app/         1,000         0 B  100 kB    0.80 ms   48 s
/b\x1b[2J/       10         0 B  1.5 MB    0.10 ms  60 ms

USER       CALLS/S  RECEIVED/S  SENT/S  TIME/CALL  TIME
(unknown)    1,000         0 B     0 B    0.67 ms  40 s

SLOW WATCHER  USER    KEY  REVISIONS BEHIND
10.0.0.7         -  "a\n"             4,000"#;
        assert_eq!(lines(&members(), &view, None).join("\n"), expected);
    }

    #[test]
    fn keys_change_order_and_period_and_lists_fit_the_window() {
        let mut view = View { period: Period::Minute, order: Order::Time };
        b"xBh".iter().for_each(|key| view.press(*key));
        assert_eq!(view, View { period: Period::Hour, order: Order::Bytes });
        let shown = lines(&members(), &view, Some((80, 15)));
        assert!(shown[0].starts_with("The last hour, by bytes   [t]ime"), "{}", shown[0]);
        assert_eq!(shown.len(), 15);
        assert!(shown[8].starts_with(r"/b\x1b[2J/"), "{shown:#?}");
    }
}
