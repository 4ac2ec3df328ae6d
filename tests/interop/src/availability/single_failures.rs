//! One machine of three fails, many times in each way. No call of our client or through our gRPC proxy may fail, and no
//! write may be executed twice.

use std::time::Duration;

use kvorum_testkit::profile::Profile;

use super::cost::{Cost, Losses, Outcome};
use super::schedule::{Event, Round, SINGLE_FAILURES, Step};

/// A round repeats one event this often, so that later failures meet members and connections that have a past.
const EVENTS_PER_ROUND: u64 = 8;

/// Rounds with at least this many events in all.
pub fn rounds(events: u64) -> Vec<Round> {
    let round = |event| {
        let steps = vec![Step { event, is_one_down: false }; EVENTS_PER_ROUND as usize];
        Round { members: 3, profile: Profile::LOCAL, steps }
    };
    SINGLE_FAILURES.into_iter().cycle().take(events.div_ceil(EVENTS_PER_ROUND) as usize).map(round).collect()
}

/// What an event has cost our client, or the client of our proxy, although it must not.
pub fn violations(cost: &Cost) -> Vec<String> {
    let mut found = Vec::from_iter((cost.outcome != Outcome::Recovered).then(|| cost.outcome.to_string()));
    let names = ["kvorum-client", "behind the proxy", "quiet, behind a proxy"];
    for (name, losses) in names.into_iter().zip(cost.clients[1..].iter().chain(&cost.behind_proxy)) {
        let Losses { failures, ended_watches, lost_leases, executed_twice, .. } = losses;
        let counts = [("ended watch", ended_watches), ("lost lease", lost_leases), ("executed twice", executed_twice)];
        let counts = failures.iter().map(|(error, count)| (error.as_str(), count)).chain(counts);
        found.extend(counts.filter(|(_, count)| **count > 0).map(|(what, count)| format!("{name}: {count} x {what}")));
    }
    found
}

/// A Markdown table with a row for each kind of event.
pub fn table(measured: &[(Event, Cost)]) -> String {
    let mut lines = vec![
        "| event | times | failed calls: clientv3 / kvorum-client / behind a proxy / the same, quiet | \
         executed twice | longest call of kvorum-client in ms: median / 19 of 20 / all |\n|---|--:|--:|--:|--:|"
            .to_owned(),
    ];
    for kind in SINGLE_FAILURES {
        let costs: Vec<&Cost> = measured.iter().filter(|(event, _)| *event == kind).map(|(_, cost)| cost).collect();
        if costs.is_empty() {
            continue;
        }
        let of_client =
            |client| costs.iter().filter_map(move |cost| cost.clients.iter().chain(&cost.behind_proxy).nth(client));
        let failed =
            [0, 1, 2, 3].map(|client| of_client(client).flat_map(|losses| losses.failures.values()).sum::<usize>());
        let twice: usize = (0..4).flat_map(of_client).map(|losses| losses.executed_twice).sum();

        let mut longest: Vec<Duration> = of_client(1).map(|losses| losses.longest_call).collect();
        longest.sort();
        let longest = [50, 95, 100].map(|percent| longest[(longest.len() * percent).div_ceil(100) - 1].as_millis());
        let failed = failed.map(|count| count.to_string()).join(" / ");
        let longest = longest.map(|milliseconds| milliseconds.to_string()).join(" / ");
        lines.push(format!("| {kind} | {} | {failed} | {twice} | {longest} |", costs.len()));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_client_and_our_proxy_must_lose_nothing() {
        let failures = [("put: refused".to_owned(), 2)].into();
        let lossy = Losses { failures, executed_twice: 1, longest_call: Duration::from_secs(1), ..Losses::default() };
        let of_go = Cost { clients: [lossy.clone(), Losses::default()], ..Cost::default() };
        let of_proxy = Cost { behind_proxy: vec![lossy], ..Cost::default() };

        assert_eq!(violations(&of_go), [""; 0]);
        assert_eq!(
            violations(&of_proxy),
            ["behind the proxy: 2 x put: refused", "behind the proxy: 1 x executed twice"]
        );
        let text = table(&[of_go, of_proxy].map(|cost| (SINGLE_FAILURES[0], cost)));
        assert!(text.ends_with("| a follower is killed | 2 | 2 / 0 / 2 / 0 | 2 | 0 / 0 / 0 |"), "{text}");
    }
}
