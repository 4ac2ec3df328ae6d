//! The benchmark's results as Markdown.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Add;

use super::comparison::{Comparison, Contender, Finding};
use super::cost::{CLIENTS, Cost, Criterion, Figure, Outcome};
use super::schedule::Situation;

/// The costs of a round's events in its first run, and its findings.
pub fn round(comparison: &Comparison) -> String {
    let mut lines = vec![format!("Seed {}, {}\n", comparison.seed, comparison.round), head("event")];
    for (position, step) in comparison.round.steps.iter().enumerate() {
        for (contender, costs) in &comparison.runs[0] {
            lines.extend(costs.get(position).map(|cost| row(step, *contender, &[cost])));
        }
    }
    lines.push(String::new());
    lines.extend(worse_events(comparison).chain(errors(comparison)));
    lines.join("\n")
}

/// The sums, by situation, over those events that all clusters have reached in the first run, and all findings.
pub fn summary(comparisons: &[Comparison]) -> String {
    let mut costs: BTreeMap<(Situation, Contender), Vec<&Cost>> = BTreeMap::new();
    for Comparison { round, runs, .. } in comparisons {
        let reached = runs[0].values().map(Vec::len).min().unwrap_or(0);
        for (contender, own) in &runs[0] {
            for (step, cost) in round.steps.iter().zip(&own[..reached]) {
                costs.entry((step.situation(round.members), *contender)).or_default().push(cost);
            }
        }
    }

    let mut lines = vec![head("events")];
    for ((situation, contender), costs) in &costs {
        lines.push(row(format!("{} {situation}", costs.len()), *contender, costs));
    }
    let worse: Vec<String> = comparisons.iter().flat_map(worse_events).collect();
    lines.push(format!("\nEvents in which this build is worse: {}\n", worse.len()));
    lines.extend(worse);
    lines.extend(comparisons.iter().flat_map(errors));
    lines.join("\n")
}

fn head(first: &str) -> String {
    let figures = Figure::ALL.map(|figure| figure.to_string()).join(" | ");
    let rule = "|---".repeat(Figure::ALL.len() + 4);
    format!("| {first} | cluster | {figures} | {} | {} |\n{rule}|", Outcome::Refused, Outcome::NeedsCommand)
}

fn row(first: impl fmt::Display, contender: Contender, costs: &[&Cost]) -> String {
    let figures = Figure::ALL.map(|figure| [0, 1].map(|client| sum(costs, client, figure)).join(" / ")).join(" | ");
    let count = |outcome| costs.iter().filter(|cost| cost.outcome == outcome).count();
    format!("| {first} | {contender} | {figures} | {} | {} |", count(Outcome::Refused), count(Outcome::NeedsCommand))
}

fn sum(costs: &[&Cost], client: usize, figure: Figure) -> String {
    let decimals = usize::from(figure == Figure::SecondsWithoutWrites);
    format!("{:.decimals$}", costs.iter().map(|cost| cost.clients[client].figure(figure)).fold(0.0, f64::add))
}

/// One list item for each event with findings.
fn worse_events(comparison: &Comparison) -> impl Iterator<Item = String> {
    comparison.findings.chunk_by(|one, next| one.position == next.position).map(|findings| {
        let position = findings[0].position;
        let step = comparison.round.steps[position];
        let details: String = findings.iter().map(|finding| describe(finding, comparison)).collect();
        format!("- WORSE: {step} (seed {}, event {})\n{details}", comparison.seed, position + 1)
    })
}

fn errors(comparison: &Comparison) -> impl Iterator<Item = String> {
    let seed = comparison.seed;
    comparison
        .errors
        .iter()
        .map(move |(contender, error)| format!("- NOT MEASURED: seed {seed}, {contender}: {error}\n"))
}

/// A line with the figures of all runs that have reached the event.
fn describe(finding: &Finding, comparison: &Comparison) -> String {
    let Finding { position, ours, theirs, criterion } = *finding;
    let values = |contender| {
        let costs = comparison.runs.iter().filter_map(|run| run[&contender].get(position));
        let values = costs.map(|cost| match criterion {
            Criterion::Client(client, figure) => sum(&[cost], client, figure),
            Criterion::Outcome => cost.outcome.to_string(),
            Criterion::FalseAlarms => format!("{:?}", cost.false_alarms),
        });
        format!("{contender}: {}", values.collect::<Vec<_>>().join(", "))
    };

    let mut line = format!("  - {criterion}; {}; {}", values(ours), values(theirs));
    if let Criterion::Client(client, Figure::FailedCalls) = criterion {
        let failures = &comparison.runs[0][&ours][position].clients[client].failures;
        line.extend(failures.iter().max_by_key(|(_, count)| **count).map(|(error, _)| format!("; mostly {error}")));
    }
    line + "\n"
}

impl fmt::Display for Contender {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Contender::Etcd => "etcd",
            Contender::Release => "last release",
            Contender::Build => "this build",
            Contender::ReleaseWithRepair => "last release with auto-repair",
            Contender::BuildWithRepair => "this build with auto-repair",
        })
    }
}

impl fmt::Display for Criterion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Criterion::Client(client, figure) => write!(formatter, "{figure} of {}", CLIENTS[*client]),
            Criterion::FalseAlarms => formatter.write_str("warnings after routine work"),
            Criterion::Outcome => write!(formatter, "outcome"),
        }
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Figure::SecondsWithoutWrites => "seconds without writes",
            Figure::FailedCalls => "failed calls",
            Figure::EndedWatches => "ended watches",
            Figure::LostLeases => "lost leases",
        })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Outcome::Recovered => "recovered",
            Outcome::Refused => "refused",
            Outcome::NeedsCommand => "needs a command",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_adds_up_comparable_events_and_names_the_worse_ones() {
        let comparison = Comparison::of(1, 2, |round, contender, run| {
            let mut cost = Cost::default();
            cost.clients[0]
                .failures
                .insert("put: refused".to_owned(), if contender == Contender::Build { 10 * run } else { 1 });
            Ok(vec![cost; if contender == Contender::Build { 1 } else { round.steps.len() }])
        });
        let text = summary(&[comparison]);
        for part in [
            "| 1 with a working majority | etcd | 0.0 / 0.0 | 1 / 0 | 0 / 0 | 0 / 0 | 0 | 0 |\n",
            "this build is worse: 1\n",
            " is killed and stays down (seed 1, event 1)\n",
            "  - failed calls of clientv3; this build: 10, 20; etcd: 1, 1; mostly put: refused\n",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
    }
}
